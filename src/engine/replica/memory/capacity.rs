//! Decides which writes are accepted while disk space or memory is low (C-41e). Only the leader checks: an entry in the
//! log is applied regardless of its effect on the state size.
//!
//! With a limit of 700 MiB, all writes are accepted until the keys reach it. The store is then full: it refuses new
//! keys, but still lets a value grow a little. At a thirty-second above the limit, it accepts only writes that enlarge
//! nothing. It stops being full once removals have brought the keys a thirty-second below the limit, so that it does
//! not alternate between the two states.
//!
//! Invariant: `state-bytes-max` alone never refuses an update that keeps the size of the keys.

use std::collections::BTreeSet;

use base::limits::memory::Budgets;
use base::limits::thresholds::{RESULTS_SHARE, SHORT_DISK_RESULT_BYTES_MAX};
use base::time::{Span, Time};
use kv::Store;
use protocol::SessionId;
use protocol::accesses::{Access, AccessKind};
use protocol::command::Command;
use protocol::memory::MemoryReport;
use protocol::message::Capacity;
use protocol::program::Op;
use protocol::roles::AuthChange;
use protocol::transaction::{Expiry, Ttl};
use protocol::users::UserAction;
use raft::{Proposal, Raft};

use super::Memory;
use crate::limits;
use crate::replica::ConditionChange;
use crate::replica::formation::Formation;
use crate::replica::states::MemberStates;

/// A store that has just become full still accepts updates that enlarge a value by this many bytes, such as the
/// heartbeats of Kubernetes.
const SMALL_GROWTH_BYTES: i64 = 1024;

/// How far the keys are above a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Fullness {
    #[default]
    Below,
    /// By less than a thirty-second.
    Full,
    /// By a thirty-second or more. Nothing may make them larger.
    Beyond,
    /// By two thirty-seconds or more. For the limit of memory, this leaves no space for old versions.
    Exhausted,
}

/// The time that the history gets to yield when the disks become short, before a write is refused (C-41d).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum HistoryYield {
    #[default]
    NotBegun,
    Until(Time),
    Over,
}

/// This node's own capacity for writes.
#[derive(Clone, Copy, Debug, Default)]
pub struct OwnCapacity {
    /// The capacity according to free disk space.
    disk: Capacity,
    /// The size limit of the state, in bytes, once it is set.
    state_bytes_max: Option<u64>,
    of_state: Fullness,
    /// `of_state` if another leader would be full too, because all members have this limit or it is the default for
    /// this node's memory. Otherwise `Below`.
    of_shared_limit: Fullness,
    of_own_memory: Fullness,
    /// On a leader, the fullness of the smallest member's memory. On other nodes, that of their own.
    of_memory: Fullness,
    history_yield: HistoryYield,
    /// The number of writes that were refused for lack of capacity.
    refused: u64,
}

impl Fullness {
    /// The fullness that follows this one at a size of `bytes`. A full store must shrink by a thirty-second before it
    /// stops being full.
    fn at(self, bytes: u64, limit: u64) -> Fullness {
        let step = limit / 32;
        match bytes.checked_sub(limit) {
            Some(excess) if excess >= 2 * step => Fullness::Exhausted,
            Some(excess) if excess >= step => Fullness::Beyond,
            Some(_) => Fullness::Full,
            None if self > Fullness::Below && bytes >= limit - step => Fullness::Full,
            None => Fullness::Below,
        }
    }

    /// Like [`Fullness::at`], for a node's memory. Keys that leave a fifth of it free can be updated, even if an
    /// earlier version has admitted more keys than the limit allows.
    fn within(self, bytes: u64, limits: &MemoryReport) -> Fullness {
        let most = if bytes < limits.memory / 5 * 4 { Fullness::Beyond } else { Fullness::Exhausted };
        self.at(bytes, limits.keys).min(most)
    }

    fn capacity(self) -> Capacity {
        match self {
            Fullness::Below => Capacity::Enough,
            Fullness::Full | Fullness::Beyond => Capacity::NoGrowth,
            Fullness::Exhausted => Capacity::Removals,
        }
    }
}

impl OwnCapacity {
    pub fn state_bytes_max(&self) -> u64 {
        self.state_bytes_max.unwrap_or(u64::MAX)
    }

    /// Whether the keys have reached their size limit, or fill the memory.
    pub fn is_full(&self) -> bool {
        self.of_state.max(self.of_memory) > Fullness::Below
    }

    pub fn next_deadline(&self) -> Time {
        match self.history_yield {
            HistoryYield::Until(end) => end,
            HistoryYield::NotBegun | HistoryYield::Over => Time::NEVER,
        }
    }

    /// Whether the disk restricts writes.
    pub fn is_disk_short(&self) -> bool {
        self.disk != Capacity::Enough
    }

    /// Whether all writes are accepted, and were at the last [`OwnCapacity::update`]. Another update then changes
    /// nothing, unless the memory plan, the disk or the size limit has changed.
    #[inline]
    pub fn is_unrestricted(&self, raft: &Raft, states: &MemberStates) -> bool {
        let is_full = self.is_full() || self.of_own_memory > Fullness::Below;
        !is_full
            && states.capacity(raft) == Capacity::Enough
            && !self.is_disk_short()
            && self.history_yield == HistoryYield::NotBegun
    }

    /// The capacity for writes, given the members'. A majority decides about disk space and `state-bytes-max`, but a member
    /// that runs out of memory would stop, so the smallest decides about memory.
    #[inline]
    pub fn for_writes(&self, of_members: Capacity) -> Capacity {
        of_members.max(self.of_memory.max(self.of_shared_limit).capacity())
    }

    /// Sets the capacity that the free disk space allows.
    pub fn set_disk(&mut self, capacity: Capacity) {
        self.disk = capacity;
    }

    pub fn count_refused_write(&mut self) {
        self.refused += 1;
    }

    pub fn refused_writes(&self) -> u64 {
        self.refused
    }

    pub fn set_state_bytes_max(&mut self, bytes: u64) {
        self.state_bytes_max = Some(bytes);
    }

    /// Whether the keys have reached a `state-bytes-max` that was set by hand. Its default only follows the memory.
    pub fn is_setting_reached(&self, budgets: &Budgets) -> bool {
        self.of_state > Fullness::Below && self.state_bytes_max() != budgets.state
    }

    /// Recomputes the capacity and passes it to `states`. Called after each memory plan. Returns whether the store has
    /// become full, or has ceased to be.
    pub fn update(
        &mut self,
        now: Time,
        raft: &mut Raft,
        states: &mut MemberStates,
        formation: &Formation,
        memory: &Memory,
        budgets: &Budgets,
    ) -> bool {
        let used = memory.readings().store;
        let was_full = self.is_full();
        self.of_state = self.of_state.at(used.keys, self.state_bytes_max()).min(Fullness::Beyond);
        self.of_own_memory = self.of_own_memory.within(used.fixed(), &memory.plan().own);
        self.of_memory = self.of_memory.within(used.fixed(), memory.binding());
        // The default follows this node's memory, within which any other leader would have to stay too (C-98).
        let is_limit_shared = self.of_state > Fullness::Below
            && (!self.is_setting_reached(budgets) || memory.is_state_limit_shared(self.state_bytes_max(), formation));
        self.of_shared_limit = if is_limit_shared { self.of_state } else { Fullness::Below };
        let of_own_limit = if is_limit_shared { Fullness::Below } else { self.of_state };
        states.set_capacity(raft, self.disk.lower(of_own_limit.capacity()));
        if !self.is_unrestricted(raft, states) {
            // The writes and the report of this batch must know whether the others have more, or a shortage has ended.
            states.update_capacities(now, raft);
        }
        self.history_yield = match self.history_yield {
            _ if states.capacity(raft) == Capacity::Enough => HistoryYield::NotBegun,
            HistoryYield::Until(end) if now >= end => HistoryYield::Over,
            unchanged => unchanged,
        };
        // A leader compares a follower's memory report with its own keys. Those of the follower may be long gone.
        if !raft.leader().is_some_and(|leader| formation.is_connected(leader)) {
            states.share_limit(raft, self.of_own_memory.max(self.of_shared_limit).capacity());
        }
        self.is_full() != was_full
    }

    #[cold]
    pub fn describe_fullness(&self, store: &Store, memory: &Memory, budgets: &Budgets) -> ConditionChange {
        let mib = |bytes: u64| format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20));
        let used = memory.readings().store;
        let keys = mib(used.keys);
        if !self.is_full() {
            return ConditionChange::Ended(format!("the store is no longer full: the keys take {keys}"));
        }
        let limit = if self.is_setting_reached(budgets) {
            format!("state-bytes-max is {}", mib(self.state_bytes_max()))
        } else {
            let for_users = store.users().charge();
            let more = mib((used.reserve + used.overhead).saturating_sub(for_users));
            let users = (for_users > 0).then(|| format!(" and {} for the users and roles,", mib(for_users)));
            let users = users.unwrap_or_default();
            let memory = mib(memory.binding().memory);
            format!(
                "{more} more are needed for their expiry and their search,{users} in a member with {memory} of memory"
            )
        };
        ConditionChange::Begun(format!(
            "the store is full: the keys take {keys}, and {limit}. Writes that enlarge it are refused until keys are \
             removed"
        ))
    }

    /// Whether there is capacity for this command. Costs two comparisons while writes are unrestricted.
    #[inline]
    pub fn has_capacity_for(
        &self,
        proposal: &Proposal,
        raft: &Raft,
        states: &MemberStates,
        store: &Store,
        memory: &Memory,
    ) -> bool {
        let capacity = self.for_writes(states.capacity(raft));
        if capacity == Capacity::Enough || !raft.is_leader() {
            return true;
        }
        Command::decode(&proposal.body).is_ok_and(|command| {
            fits(capacity, self.fullness(states, memory), &command, store)
                && self.result_fits(proposal.session, &command, store, memory)
        })
    }

    /// Whether a node that restricts writes can keep the command's result. On a short disk, only values need a bound:
    /// other results come from removals, or from updates, which stop before the next snapshot ceases to fit.
    fn result_fits(&self, session: SessionId, command: &Command<'_>, store: &Store, memory: &Memory) -> bool {
        let kept = store.result_bytes();
        let binding = memory.binding();
        let lacks_memory = self.of_memory >= Fullness::Beyond && kept > binding.memory / RESULTS_SHARE;
        let lacks_disk = binding.is_disk_short && kept > SHORT_DISK_RESULT_BYTES_MAX;
        match command {
            Command::OpenSession | Command::OfferSession => !lacks_memory,
            _ if session == SessionId(0) || command.accesses().next().is_none() => true,
            _ => !(lacks_memory || lacks_disk && returns_values_without_removing(command, store)),
        }
    }

    /// Whether a write without capacity waits instead of being refused (C-41d, C-41e). A new leader may yield to voters
    /// that have yet to report. The history yields to a short disk, but that takes a commit and a new measurement. Both
    /// may fail to help, so the wait is short.
    pub fn awaits_yield(&mut self, now: Time, raft: &Raft, states: &MemberStates, store: &Store) -> bool {
        if states.awaits_first_replies(now, raft) {
            return true;
        }

        if self.is_full() || store.history_bounds().is_none() {
            return false;
        }
        if self.history_yield == HistoryYield::NotBegun {
            self.history_yield = HistoryYield::Until(now + Span::millis(limits::HISTORY_YIELD_WAIT_MS));
        }
        self.history_yield != HistoryYield::Over
    }

    /// How full the store is, on a leader that restricts writes. A short disk counts as not full, because it leaves no
    /// margin.
    fn fullness(&self, states: &MemberStates, memory: &Memory) -> Fullness {
        // Another member's size limit counts only if a majority restricts writes. The keys may be far above it.
        let of_state = if states.is_restricted_by_majority() {
            Fullness::Full.at(memory.readings().store.keys, memory.binding().state)
        } else {
            self.of_state
        };
        match of_state.max(self.of_memory) {
            Fullness::Full if memory.binding().is_disk_short => Fullness::Below,
            fullness => fullness,
        }
    }

    pub fn assert_invariants(&self) {
        assert!(self.of_state.max(self.of_shared_limit) < Fullness::Exhausted, "a size limit leaves updates possible");
    }
}

fn fits(capacity: Capacity, fullness: Fullness, command: &Command<'_>, store: &Store) -> bool {
    let grows_at_most =
        |bytes: i64| command.accesses().all(|access| growth(&access, store).is_some_and(|growth| growth <= bytes));
    let only_updates = || command.accesses().all(|access| !access.kind.may_create() || store.get(access.key).is_some());
    // Only a store that has just become full has a margin for growth. A short disk has none.
    let has_margin = (capacity, fullness) == (Capacity::NoGrowth, Fullness::Full);
    match (capacity, fullness) {
        (Capacity::Enough, _) => true,
        (Capacity::None, _) => false,
        _ if !has_margin && grows_beside_keys(command, store) => false,
        (Capacity::Removals, _) => {
            command.accesses().all(|access| access.kind == AccessKind::Remove || !access.kind.writes())
        }
        (Capacity::NoGrowth, Fullness::Below) => frees_what_it_adds(command, store),
        (Capacity::NoGrowth, Fullness::Full) => {
            frees_what_it_adds(command, store) || only_updates() && grows_at_most(SMALL_GROWTH_BYTES)
        }
        (Capacity::NoGrowth, _) => grows_at_most(0) && !adds_expiry(command, store),
    }
}

/// Whether the command returns values, and removes no key that exists. A conditional removal returns the value to
/// report a mismatch.
fn returns_values_without_removing(command: &Command<'_>, store: &Store) -> bool {
    command.accesses().any(|access| matches!(access.kind, AccessKind::Read | AccessKind::Copy))
        && !command.accesses().any(|access| access.kind == AccessKind::Remove && store.get(access.key).is_some())
}

/// Whether the command enlarges the state in a way that its accesses do not show. Without accesses, it would pass for
/// a removal, and could use up the space that real removals need.
fn grows_beside_keys(command: &Command<'_>, store: &Store) -> bool {
    // Users and roles count only once they are large enough to be charged.
    let are_users_charged = || store.users().charge() > 0;
    match command {
        Command::OpenLease { .. } | Command::OpenNamedLease { .. } => true,
        Command::ChangeUsers(change) => {
            matches!(change.action, UserAction::Add(_) | UserAction::Grant(..)) && are_users_charged()
        }
        Command::ChangeAuth(
            AuthChange::AddRole { .. } | AuthChange::GrantPermission { .. } | AuthChange::GrantRole { .. },
        ) => are_users_charged(),
        // A native client needs a session for its removals. Sessions are few, and their results have their own bound.
        _ => false,
    }
}

/// Whether the command removes as many bytes as it writes. Each group must do so on its own, because the removals of
/// another group may be skipped.
fn frees_what_it_adds(command: &Command<'_>, store: &Store) -> bool {
    let mut accesses = command.accesses().peekable();
    while let Some(group) = accesses.peek().map(|access| access.group) {
        let mut sum = 0;
        let mut removed = BTreeSet::new();
        while let Some(access) = accesses.next_if(|access| access.group == group) {
            let Some(bytes) = growth(&access, store) else { return false };
            let is_repeated = access.kind == AccessKind::Remove && access.to.is_none() && !removed.insert(access.key);
            sum += if is_repeated { 0 } else { bytes };
        }
        if sum > 0 {
            return false;
        }
    }
    true
}

fn growth(access: &Access<'_>, store: &Store) -> Option<i64> {
    kv::size::added(access, store.get(access.key).map(|found| found.value.len()))
}

/// Whether the command gives a deadline or a lease to a key that has neither. That takes a place in an index, and a
/// reserve.
fn adds_expiry(command: &Command<'_>, store: &Store) -> bool {
    let has_none = |key: &[u8]| store.ends(key) == Some(Expiry::Never);
    match command {
        Command::Program(program) => {
            program.keys().any(|(key, op)| matches!(op, Op::Set(_, 1..) | Op::Expire(1..)) && has_none(key))
        }
        _ => {
            command.accesses().any(|access| !matches!(access.ttl, Ttl::AsBefore | Ttl::Forever) && has_none(access.key))
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::Index;
    use protocol::command::{BatchBuilder, Operation};
    use protocol::program::{Instruction, Op};
    use protocol::users::Rights;

    use super::*;

    fn execute(store: &mut Store, command: &Command<'_>) {
        let revision = store.applied().next();
        store.execute(revision, Default::default(), command);
        store.publish(revision);
    }

    fn store() -> Store {
        let mut store = Store::new();
        store.apply(Index(1), &Command::Put { key: b"here", value: b"12345" });
        store.publish(Index(1));
        store
    }

    #[test]
    fn commands_are_accepted_according_to_their_growth_c41e() {
        let store = store();
        let key = b"here".as_slice();
        let new = b"new".as_slice();
        let five = b"54321".as_slice();
        let six = b"654321".as_slice();
        let batch = |operations: &[Operation<'_>]| {
            let mut builder = BatchBuilder::default();
            assert!(operations.iter().all(|operation| builder.push(*operation)));
            builder
        };
        let grows = Operation::Put { key: new, value: b"1" };
        let remove = Operation::Remove { key };
        let both = batch(&[grows, remove]);
        let only = batch(&[grows]);
        let two = batch(&[remove, remove]);
        // Each command, with the first capacity level at which it is refused.
        let table = [
            (Command::Put { key: new, value: b"" }, Capacity::NoGrowth),
            (Command::Put { key, value: six }, Capacity::Removals),
            (Command::Update { key, value: six }, Capacity::NoGrowth),
            (Command::Update { key, value: five }, Capacity::Removals),
            (Command::CompareAndSet { key, expected: Index(1), value: five }, Capacity::Removals),
            (Command::CompareAndSet { key: new, expected: Index(0), value: b"" }, Capacity::NoGrowth),
            (Command::Increment { key, by: 1 }, Capacity::Removals),
            (Command::Increment { key: new, by: 1 }, Capacity::NoGrowth),
            (Command::Remove { key }, Capacity::None),
            (Command::OpenSession, Capacity::None),
            (Command::OpenLease { ttl_ms: 1_000 }, Capacity::NoGrowth),
            (Command::KeepAlive, Capacity::None),
            (Command::CloseSession, Capacity::None),
            (Command::Batch(both.batch().expect("two")), Capacity::Removals),
            (Command::Batch(only.batch().expect("one")), Capacity::NoGrowth),
            (Command::Batch(two.batch().expect("two")), Capacity::None),
        ];
        for (command, refused_from) in table {
            for capacity in [Capacity::Enough, Capacity::NoGrowth, Capacity::Removals, Capacity::None] {
                assert_eq!(
                    fits(capacity, Fullness::Below, &command, &store),
                    capacity < refused_from,
                    "{command:?} with {capacity:?}"
                );
            }
        }
    }

    /// Counterexample: clients go on opening leases on a full disk, until neither a snapshot nor a removal fits.
    #[test]
    fn a_lease_is_opened_only_within_the_margin_of_a_full_store_c41e() {
        let opens = |(capacity, fullness)| fits(capacity, fullness, &Command::OpenLease { ttl_ms: 1_000 }, &store());
        let limits = [Fullness::Below, Fullness::Full, Fullness::Beyond];
        assert_eq!(limits.map(|fullness| (Capacity::NoGrowth, fullness)).map(opens), [false, true, false]);
        assert_eq!(limits.map(|fullness| (Capacity::Removals, fullness)).map(opens), [false; 3]);
    }

    #[test]
    fn a_program_is_accepted_if_each_instruction_fits_c41e() {
        let table = [
            (Op::Remove, Capacity::None),
            (Op::Test(protocol::program::Test::Exists), Capacity::None),
            (Op::Set(b"54321", 0), Capacity::Removals),
            (Op::Add(1), Capacity::Removals),
            (Op::Expire(1), Capacity::Removals),
            (Op::Set(b"654321", 0), Capacity::NoGrowth),
            (Op::Append(b"6", 9), Capacity::NoGrowth),
            (Op::Rename(b"k"), Capacity::NoGrowth),
        ];
        for (op, refused_from) in table {
            let mut builder = protocol::program::ProgramBuilder::default();
            builder.push(Instruction { key: b"here", op, when: protocol::program::When::Always, reports: true });
            let command = Command::Program(builder.program().expect("one"));
            for capacity in [Capacity::Enough, Capacity::NoGrowth, Capacity::Removals, Capacity::None] {
                assert_eq!(
                    fits(capacity, Fullness::Below, &command, &store()),
                    capacity < refused_from,
                    "{op:?} with {capacity:?}"
                );
            }
        }
    }

    #[test]
    fn large_roles_are_charged_and_grow_no_further_in_a_full_store_c185() {
        let mut store = Store::new();
        let role = "app";
        let end = [0xFF; 4_000].as_slice();
        let add = Command::ChangeAuth(AuthChange::AddRole { role });
        assert!(fits(Capacity::NoGrowth, Fullness::Beyond, &add, &store), "a small table is not charged");
        execute(&mut store, &add);
        for byte in 2..40 {
            let grant = AuthChange::GrantPermission { role, rights: Rights::READ, key: &[byte; 4_000], end };
            execute(&mut store, &Command::ChangeAuth(grant));
        }
        let charge = store.users().charge();
        assert!(charge > 0 && store.memory().fixed() >= charge, "C-185: {:?}", store.memory());
        assert_eq!(store.unmapped(), charge, "no step waits for the charge");
        let remove = Command::ChangeAuth(AuthChange::RemoveRole { role });
        let accepted = [add, remove].map(|command| fits(Capacity::NoGrowth, Fullness::Beyond, &command, &store));
        assert_eq!(accepted, [false, true]);
    }

    /// Earlier versions admitted keys of three quarters of the memory, and their indexes beside that.
    #[test]
    fn a_store_that_an_earlier_version_has_filled_still_takes_updates_c41e() {
        let limits = MemoryReport { memory: 256, keys: 162, ..MemoryReport::default() };
        let capacities = [200, 210].map(|bytes| Fullness::Below.within(bytes, &limits).capacity());
        assert_eq!(capacities, [Capacity::NoGrowth, Capacity::Removals]);
    }

    #[test]
    fn a_full_state_must_shrink_by_a_margin() {
        use Fullness::*;
        let mut fullness = Below;
        let levels = [3_199, 3_200, 3_299, 3_300, 3_400, 3_100, 3_099, 3_199].map(|bytes| {
            fullness = fullness.at(bytes, 3_200);
            fullness
        });
        assert_eq!(levels, [Below, Full, Full, Beyond, Exhausted, Full, Below, Below]);
    }
}
