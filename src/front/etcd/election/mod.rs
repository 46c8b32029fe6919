//! The Lock and Election services. They use the keys of etcd's client recipes, so both kinds of client can compete for one name.
//!
//! [`protocol::locks`] describes the keys. Every contender but the first watches the key that was created just before its
//! own. As in etcd, it waits for every key under the name, whatever its form.

pub mod observer;
pub mod search;

use engine::service::{Refusal, Response};
use etcd_wire::messages::{
    CampaignRequest, CampaignResponse, HeaderResponse, LeaderKey, LeaderRequest, LeaderResponse, LockRequest,
    LockResponse, ProclaimRequest, ResignRequest, UnlockRequest,
};
use kv::Found;
use protocol::command::{Command, Operation as Change};
use protocol::reply::Reason;
use protocol::transaction::{CompareTarget, Comparison, Condition, Step, TransactionBuilder, Ttl};
use protocol::{Index, UserId, locks};

use self::search::{Search, Wanted};
use super::call::context::{Context, Halt, Operation};
use super::call::reply::{List, Reply};
use super::call::work::{Task, Work};
use super::kv::keys::{KeyRange, Span, StoredKey};
use super::kv::listing::{Listed, Listing};
use super::kv::transaction::{check_sizes, run};
use super::lease;
use super::limits::DEFAULT_LEASE_SECONDS;
use super::status::Status;

/// The number of a call's one watch.
pub const WATCH: u32 = 1;

/// A call that contends for a name, or asks for its leader.
#[derive(Default)]
pub struct Waiter {
    prefix: Span,
    lease: u64,
    has_lease: bool,
    /// The contender's key and user, while the call must remove the key if it fails. That is never the key of an earlier call that holds the lock.
    claim: Option<(Vec<u8>, UserId)>,
    /// The revision at which the contender's key was created.
    revision: Option<Index>,
    /// A search that takes several turns.
    search: Option<Search>,
    /// The call waits for a change of the range that it watches.
    is_waiting: bool,
    /// The call has had to wait, so it may stay for any time.
    pub has_waited: bool,
}

pub fn lock(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = LockRequest::decode(request)?;
    let (key, ..) = contend(context, request.name, request.lease, None, work)?;
    LockResponse::write(&mut reply.bytes).header(&context.header()).key(&key);
    Ok(())
}

pub fn unlock(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let key = UnlockRequest::decode(request)?.key;
    change(context, key, work, reply, |builder| builder.then(Step::change(Change::Remove { key }).or_not())).map(drop)
}

pub fn campaign(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = CampaignRequest::decode(request)?;
    let (key, revision, lease) = contend(context, request.name, request.lease, Some(request.value), work)?;
    let leader = LeaderKey::build(|out| out.name(request.name).key(&key).rev(revision).lease(lease));
    CampaignResponse::write(&mut reply.bytes).header(&context.header()).leader(&leader);
    Ok(())
}

pub fn proclaim(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = ProclaimRequest::decode(request)?;
    let still_leads @ Condition { key, .. } = leader_key(request.leader)?;
    let value = request.value;
    check_sizes(context, key, value)?;
    let build = |builder: &mut TransactionBuilder| {
        builder.condition(still_leads) && builder.then(Step::change(Change::Update { key, value }))
    };
    change(context, key, work, reply, build)?.then_some(()).ok_or(Status::NOT_ELECTED.into())
}

pub fn resign(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let still_leads @ Condition { key, .. } = leader_key(ResignRequest::decode(request)?.leader)?;
    change(context, key, work, reply, |builder| {
        builder.condition(still_leads) && builder.then(Step::change(Change::Remove { key }))
    })
    .map(drop)
}

pub fn leader(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    work.confirm(context)?;
    let waiter = Waiter::of(&mut work.task, LeaderRequest::decode(request)?.name);
    let (key, found) = waiter.find(context, Wanted::Leader)?.ok_or(Status::NOBODY_ELECTED)?;
    let revision = context.revision();
    report_leader(context, StoredKey { key: &key, found }, revision, reply)
}

/// A large value stays in the store until the client can take it, because one change wakes all observers (C-180).
fn report_leader(
    context: &mut Context<'_>,
    leader: StoredKey<'_>,
    revision: Index,
    reply: &mut Reply,
) -> Result<(), Halt> {
    LeaderResponse::write(&mut reply.bytes).header(&context.header_at(revision));
    let listing = Listing::single(leader, revision, Listed::Leader);
    reply.append(context, List::Keys(listing))
}

/// Creates the contender's key and waits for its turn. Returns the key, the revision of its creation, and its lease.
fn contend(
    context: &mut Context<'_>,
    name: &[u8],
    lease: i64,
    value: Option<&[u8]>,
    work: &mut Work,
) -> Result<(Vec<u8>, Index, u64), Halt> {
    work.confirm(context)?;
    let waiter = Waiter::of(&mut work.task, name);
    if waiter.lease == 0 {
        (waiter.lease, waiter.has_lease) =
            if lease == 0 { (lease::random_name(context), false) } else { (lease.cast_unsigned(), true) };
    }
    if !waiter.has_lease {
        lease::open(context, &mut work.operation, waiter.lease, DEFAULT_LEASE_SECONDS, None)?;
        waiter.has_lease = true;
    }
    let key = locks::key_of_named_lease(name, waiter.lease);
    let own = match waiter.revision {
        Some(revision) => revision,
        None => waiter.claim(context, &mut work.operation, &key, value)?,
    };
    if waiter.is_waiting {
        return Err(Halt::Wait);
    }
    context.check_password_unchanged()?;
    context.check_credit()?;
    let before = waiter.find(context, Wanted::Before(own))?;
    context.pinned.found(&key).filter(|found| found.versioned.create_revision == own).ok_or(Status::SESSION_EXPIRED)?;
    if let Some((before, _)) = before {
        waiter.wait_for(context, &KeyRange::single(&before).span())?;
        waiter.claim = Some((key, context.user()));
        return Err(Halt::Wait);
    }
    if waiter.has_waited {
        confirm_turn(context, &mut work.operation)?;
    }
    waiter.claim = None;
    Ok((key, own, waiter.lease))
}

/// Waits for a read permit, for any time (C-91). A node that is behind may show a waiter's turn long after its lease
/// has expired. The handler runs again with the permit, and so checks the waiter's key in the current state.
fn confirm_turn(context: &mut Context<'_>, operation: &mut Operation) -> Result<(), Halt> {
    if let Operation::Refused(Refusal::Unavailable { reason: Reason::NoLeader | Reason::Deadline, .. }) = operation {
        *operation = Operation::None;
    }
    context.confirm(operation)
}

/// Executes a transaction on one key, and writes the header of the reply. Returns whether the conditions held.
fn change(
    context: &mut Context<'_>,
    key: &[u8],
    work: &mut Work,
    reply: &mut Reply,
    build: impl FnOnce(&mut TransactionBuilder) -> bool,
) -> Result<bool, Halt> {
    check_sizes(context, key, &[])?;
    let executed = run(context, &mut work.operation, |_, builder| {
        (!key.is_empty() && build(builder)).then_some(None).ok_or(Status::EMPTY_KEY)
    })?;
    HeaderResponse::write(&mut reply.bytes).header(&context.header_of_entry(executed.revision));
    Ok(executed.held)
}

fn prefix_of(name: &[u8]) -> Span {
    let (from, to) = locks::range(name);
    Span { from, to }
}

/// Decodes a `LeaderKey` into the condition that its key still exists.
fn leader_key(bytes: Option<&[u8]>) -> Result<Condition<'_>, Status> {
    let leader = LeaderKey::decode(bytes.ok_or(Status::NO_LEADER_KEY)?)?;
    let created = Index(if leader.rev > 0 { leader.rev.cast_unsigned() } else { u64::MAX });
    Ok(Condition { key: leader.key, fact: CompareTarget::CreateRevision(created), is: Comparison::Equal })
}

impl Waiter {
    fn of<'t>(task: &'t mut Task, name: &[u8]) -> &'t mut Waiter {
        if let Task::New = task {
            *task = Task::Waiting(Box::new(Waiter { prefix: prefix_of(name), ..Waiter::default() }));
        }
        let Task::Waiting(waiter) = task else { unreachable!("set above") };
        waiter
    }

    /// The memory of the name, which the bounds of the range and the contender's key each have.
    pub fn held(&self) -> usize {
        size_of::<Waiter>() + 3 * self.prefix.from.len()
    }

    /// Takes a response for the watch. Returns whether the call must look again.
    pub fn respond(&mut self, response: &Response<'_>) -> bool {
        self.is_waiting &= matches!(response, Response::Events(events) if events.changed.is_none());
        !self.is_waiting
    }

    /// Drops the claim if the call has not written the key, which then belongs to another call with this lease.
    pub fn note_result(&mut self, result: &Operation) {
        if result.is_refused_write() || matches!(result, Operation::Transaction(executed) if !executed.held) {
            self.claim = None;
        }
    }

    /// The command that withdraws a contender whose call has failed or was cancelled, with its user.
    pub fn withdrawal(&self) -> Option<(Vec<u8>, UserId)> {
        let ((key, user), mut command) = (self.claim.as_ref()?, Vec::new());
        let mut builder = TransactionBuilder::default();
        if let Some(created) = self.revision {
            builder.condition(Condition { key, fact: CompareTarget::CreateRevision(created), is: Comparison::Equal });
        }
        builder.then(Step::change(Change::Remove { key }).or_not());
        Command::Transaction(builder.transaction()).encode(&mut command);
        Some((command, *user))
    }

    /// Writes the contender's key, unless it exists with the wanted value. Returns the revision of its creation.
    fn claim(
        &mut self,
        context: &mut Context<'_>,
        operation: &mut Operation,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<Index, Halt> {
        check_sizes(context, key, value.unwrap_or_default())?;
        context.check_read(self.prefix.key_range())?;
        let is_new = matches!(operation, Operation::None) && context.pinned.found(key).is_none();
        let written = run(context, operation, |_, builder| {
            let differs =
                value.map(|value| Condition { key, fact: CompareTarget::Value(value), is: Comparison::Unequal });
            builder.condition(differs.unwrap_or(Condition::missing(key)));
            builder.then(
                Step::change(Change::Update { key, value: value.unwrap_or_default() }).with_ttl(Ttl::Named(self.lease)),
            );
            Ok(None)
        });
        // Withdrawals queue without a charge while writes are paused, so a write that has to wait must not leave one.
        if is_new && matches!(operation, Operation::Started) {
            self.claim = Some((key.to_vec(), context.user()));
        }
        written?;
        Ok(*self.revision.insert(context.pinned.found(key).ok_or(Status::SESSION_EXPIRED)?.versioned.create_revision))
    }

    /// Finds the wanted key in the current state.
    fn find<'x>(&mut self, context: &mut Context<'x>, wanted: Wanted) -> Result<Option<(Vec<u8>, Found<'x>)>, Halt> {
        context.check_read(self.prefix.key_range())?;
        let current = context.revision();
        let search = self.search.get_or_insert_with(|| Search::new(&self.prefix, wanted, current));
        match search.complete(context, &self.prefix) {
            Err(Halt::Failed(status)) if status == Status::COMPACTED => {
                self.search = None;
                return Err(Halt::Yield);
            }
            other => other?,
        }
        // A search that took several turns shows an earlier state, and is repeated if its result may no longer hold.
        let search = self.search.take().expect("inserted above");
        let Some((created, key)) = search.found() else {
            let may_have_leader_now = wanted == Wanted::Leader && search.revision < current;
            return if may_have_leader_now { Err(Halt::Yield) } else { Ok(None) };
        };
        let found = context.pinned.found(key).filter(|found| found.versioned.create_revision == created);
        Ok(Some((key.to_vec(), found.ok_or(Halt::Yield)?)))
    }

    fn wait_for(&mut self, context: &mut Context<'_>, span: &Span) -> Result<(), Halt> {
        // A new watch replaces the earlier one with the same tag.
        context.subscribe(WATCH, &span.from, &span.to)?;
        (self.is_waiting, self.has_waited) = (true, true);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use engine::replica::WriteResult;

    use super::*;
    use crate::etcd::call::context::{Executed, Results};

    #[test]
    fn a_call_withdraws_only_a_key_that_it_may_have_written_c91() {
        let executed = |held| {
            Operation::Transaction(Executed { held, revision: Index(1), results: Results::Long(Box::default()) })
        };
        for (result, may_have_written) in [
            (executed(true), true),
            (executed(false), false),
            (Operation::Written(WriteResult::Unknown { reason: Reason::Deadline }), true),
            (Operation::Written(WriteResult::NotExecuted { reason: Reason::Overload, leader: None }), false),
        ] {
            let mut waiter = Waiter { claim: Some((b"lock/1".to_vec(), UserId::ANONYMOUS)), ..Waiter::default() };
            waiter.note_result(&result);
            assert_eq!(waiter.withdrawal().is_some(), may_have_written);
        }
    }
}
