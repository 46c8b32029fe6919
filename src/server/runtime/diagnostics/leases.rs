//! Lists leases and locks. Only the raft thread knows which keys a lease owns, so it is asked for a few leases at a time.

use std::collections::BTreeMap;

use base::time::{Span, Time};
use diagnostics::{Contender, Lease, LeasePage, Lock, Locks, Text};
use engine::replica::Replica;
use engine::service::Refusal;
use kv::Reader;
use protocol::locks::{self, LockKey};
use protocol::reply::{OpenLease, Reason};
use protocol::{SessionId, UserId};

use super::access::Asker;
use super::thread_is_busy;
use crate::limits::diagnostics::{LEASE_SEARCH_MS, LEASE_VISITS_PER_STEP, PAGE_BYTES};
use crate::runtime::plumbing::errands::Errands;
use crate::system;

const FIRST_KEYS: usize = 4;
const WAITERS_MAX: usize = 20;
const VALUE_BYTES: usize = 200;

/// A lease with some of its keys.
struct LeaseWithKeys {
    lease: OpenLease,
    user: UserId,
    etcd_id: u64,
    keys: Vec<Text>,
}

/// The keys of a lease that a search returns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeySelection {
    First,
    Contenders,
}

/// Returns the next leases of all users. Runs on the raft thread.
fn step(replica: &Replica, after: u64, selection: KeySelection) -> Vec<LeaseWithKeys> {
    let (store, log_time) = (replica.store(), replica.published().log_time(system::now()));
    let (mut leases, mut visits, mut bytes) = (Vec::new(), 0, 0);
    for lease in store.leases(UserId::LOCAL, SessionId(after), log_time) {
        let (user, etcd_id, keys) = store.lease_details(lease.id);
        let keys = keys
            .take(if selection == KeySelection::First { FIRST_KEYS } else { LEASE_VISITS_PER_STEP })
            .inspect(|_| visits += 1);
        let is_contender = |key| LockKey::of(key).is_some_and(|lock_key| lock_key.is_made_by(lease.id, etcd_id));
        let keys = keys.filter(|key| selection == KeySelection::First || is_contender(key));
        let keys = keys.take_while(|key| {
            let fits = bytes < 2 * PAGE_BYTES;
            bytes += key.len();
            fits
        });
        leases.push(LeaseWithKeys { lease, user, etcd_id, keys: keys.map(Text::from).collect() });
        visits += 1;
        if visits >= LEASE_VISITS_PER_STEP || bytes >= PAGE_BYTES {
            break;
        }
    }
    leases
}

/// A search through all leases, which gives up when it has kept other reports waiting for too long.
struct Search<'p> {
    raft: &'p Errands<Replica>,
    after: u64,
    selection: KeySelection,
    deadline: Time,
}

impl Search<'_> {
    fn new(raft: &Errands<Replica>, after: u64, selection: KeySelection) -> Search<'_> {
        Search { raft, after, selection, deadline: system::now() + Span::millis(LEASE_SEARCH_MS) }
    }

    /// Returns the next few leases, or `None` after the last.
    fn step(&mut self) -> Result<Option<Vec<LeaseWithKeys>>, Refusal> {
        let Search { raft, after, selection, deadline } = *self;
        if system::now() > deadline {
            return Err(Refusal::not_now(
                Reason::Overload,
                "the leases and their keys are too many to search in time: try again when the node is less busy",
            ));
        }
        let found = raft.run(move |replica| step(replica, after, selection)).ok_or_else(thread_is_busy)?;
        self.after = found.last().map_or(after, |last| last.lease.id.0);
        Ok(Some(found).filter(|found| !found.is_empty()))
    }
}

/// Returns a page of the leases that the asker may see, without their hosts.
pub(super) fn page(
    raft: &Errands<Replica>,
    reader: &mut Reader,
    asker: &mut Asker,
    after: u64,
) -> Result<LeasePage, Refusal> {
    asker.check_knows_users()?;
    let (mut search, mut leases) = (Search::new(raft, after, KeySelection::First), Vec::new());
    let is_usable = |found: &LeaseWithKeys| {
        [asker.user, UserId::ANONYMOUS].contains(&found.user) || asker.users.is_admin(asker.user)
    };
    while let Some(found) = search.step()? {
        leases.extend(found.into_iter().filter(is_usable));
        if !leases.is_empty() {
            break;
        }
    }
    let has_more = !matches!(search.step(), Ok(None));
    let pinned = reader.pin();
    let lease = |LeaseWithKeys { lease, user, etcd_id, keys }| Lease {
        id: lease.id.0,
        etcd_id: (etcd_id != 0).then(|| format!("{etcd_id:016x}")),
        ttl_ms: lease.ttl_ms,
        left_ms: lease.left_ms,
        user: asker.users.name_of(user).to_owned(),
        host: None,
        keys: lease.keys,
        first_keys: keys.into_iter().filter(|key| asker.may_read(pinned.users(), &key.0)).collect(),
    };
    Ok(LeasePage { leases: leases.into_iter().map(lease).collect(), has_more })
}

/// Returns the locks whose keys the asker may read, without their hosts. All leases are searched, because a lock is listed with its true
/// holder or not at all.
pub(super) fn locks(raft: &Errands<Replica>, reader: &mut Reader, asker: &mut Asker) -> Result<Locks, Refusal> {
    asker.check_knows_users()?;
    let (mut queues, mut search) = (Queues::default(), Search::new(raft, 0, KeySelection::Contenders));
    while let Some(leases) = search.step()? {
        let pinned = reader.pin();
        for LeaseWithKeys { lease, user, keys, .. } in leases {
            let is_visible = (user == asker.user && user != UserId::ANONYMOUS) || asker.users.is_admin(asker.user);
            for key in keys {
                let name = LockKey::of(&key.0).expect("only contenders were selected").name();
                let (from, to) = locks::range(name);
                let is_readable = asker.check_read(pinned.users(), &from, &to).is_ok();
                let Some(found) = pinned.get(&key.0).filter(|_| is_readable) else { continue };
                let (value, user) = (
                    Text::start_of(found.value, VALUE_BYTES),
                    is_visible.then(|| asker.users.name_of(user).to_owned()),
                );
                queues.add(
                    name.into(),
                    Contender { key, value, token: found.create_revision.0, lease: lease.id.0, user, host: None },
                );
            }
        }
    }
    Ok(queues.into_locks())
}

/// The first contenders of the first locks by name, within about [`PAGE_BYTES`].
#[derive(Default)]
struct Queues {
    /// For each lock, its first contenders by token, and the number of all.
    by_name: BTreeMap<Text, (Vec<Contender>, u64)>,
    bytes: usize,
    /// The first name that was dropped for lack of space.
    dropped: Option<Text>,
}

impl Queues {
    fn add(&mut self, name: Text, contender: Contender) {
        if self.dropped.as_ref().is_some_and(|dropped| name >= *dropped) {
            return;
        }
        let size = |contender: &Contender| contender.key.0.len() + contender.value.0.len() + size_of::<Contender>();
        let (queue, count) = self.by_name.entry(name).or_default();
        *count += 1;
        self.bytes += size(&contender);
        queue.insert(queue.partition_point(|other| other.token < contender.token), contender);
        self.bytes -= queue.drain(queue.len().min(1 + WAITERS_MAX)..).map(|dropped| size(&dropped)).sum::<usize>();
        while let Some((name, (queue, _))) = (self.bytes > PAGE_BYTES).then(|| self.by_name.pop_last()).flatten() {
            self.bytes -= queue.iter().map(size).sum::<usize>();
            self.dropped = Some(name);
        }
    }

    fn into_locks(self) -> Locks {
        let lock = |(name, (mut waiters, count)): (Text, (Vec<Contender>, u64))| Lock {
            name,
            holder: waiters.remove(0),
            waiters,
            waiting: count - 1,
        };
        Locks { locks: self.by_name.into_iter().map(lock).collect(), has_more: self.dropped.is_some() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_listed_with_its_true_holder_or_not_at_all() {
        let mut queues = Queues::default();
        for token in (1..=30).rev() {
            for name in (0..1_000_u16).rev() {
                queues.add(name.to_be_bytes()[..].into(), Contender { token, ..Contender::default() });
            }
        }
        let Locks { locks, has_more } = queues.into_locks();
        assert!(has_more && (10..1_000).contains(&locks.len()), "{}", locks.len());
        for (lock, name) in locks.iter().zip(0_u16..) {
            assert_eq!((&lock.name.0[..], lock.holder.token, lock.waiting), (&name.to_be_bytes()[..], 1, 29));
            assert!(lock.waiters.iter().map(|waiter| waiter.token).eq(2..2 + WAITERS_MAX as u64));
        }
    }
}
