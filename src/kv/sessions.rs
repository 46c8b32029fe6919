//! Sessions, which ensure that a retried write is executed only once (C-24).
//!
//! A session stores the results of its last [`limits::SESSION_WINDOW`] sequence numbers. The window ends at the highest number that was
//! executed, or marked as never executed. A retry gets the original result. The session table is part of the state machine: only entries
//! change it, and sessions expire by log time, so it is the same on every node that has applied the same entries.
//!
//! Results are stored in a ring that grows up to the window size; after that, writes do not allocate. A queue holds
//! each session's earliest possible expiry time. Using a session does not update the queue. When the queued time
//! arrives, a session that has been used since is queued again with its new expiry time.

mod captured;
mod leases;
mod record;
mod singles;
mod step_results;

use std::sync::Arc;

use base::pool::{CountedHeap, CowVec};
use protocol::{Index, LogTime, Sequence, SessionId, UserId};

use super::digest;
use super::expiries::OWNER_BYTES;
use super::outcome::{Executed, Fate, Outcome};
use super::table::{Key, Movable, Row, Table, TableMemory};
use super::transaction::Results;
use crate::limits;

pub use captured::CapturedSessions;
pub(super) use leases::Lease;
pub use leases::LeaseTimes;
pub use record::SessionError;
use singles::Singles;
use step_results::StepResults;

/// The size of the result ring. The lowest bits of a sequence number select its slot.
const WINDOW: u64 = limits::SESSION_WINDOW as u64;
const _: () = assert!(limits::SESSION_WINDOW.is_power_of_two());

/// The most memory that an open session or lease takes, without its results and its keys.
pub const SESSION_BYTES: u64 =
    (Table::<Session>::ROW_BYTES + Table::<(LogTime, SessionId)>::ROW_BYTES + OWNER_BYTES) as u64;
/// The most memory that storing the result of one write takes, in a session or as a single write.
pub const RESULT_BYTES_MAX: u64 =
    SESSION_BYTES + (CowVec::<Kept>::bytes_for(limits::SESSION_WINDOW) + StepResults::GROWTH_BYTES_MAX) as u64;

/// The key of a session: its id, plus the sequence number for single writes, which can share an id.
pub type Number = (SessionId, Sequence);

/// The request that an entry came from, as recorded in the entry's header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The request's session, or 0 if it has none.
    pub session: SessionId,
    /// The request's sequence number within the session.
    pub sequence: Sequence,
    /// The user who sent the request.
    pub user: UserId,
    /// The log time of the entry.
    pub log_time: LogTime,
}

/// All open sessions.
#[derive(Debug, Default)]
pub struct Sessions {
    open: Table<Session>,
    /// The ordinary sessions, ordered by [`Session::due`].
    due: Table<(LogTime, SessionId)>,
    /// The leases, ordered by the last log time at which each is still valid.
    leases: Table<(LogTime, SessionId)>,
    /// The number of named leases among `open`.
    named: usize,
    counts: SessionCounts,
    singles: Singles,
    /// Each capture holds a clone, so that it is known whether one exists.
    captures: Arc<()>,
    /// Whether a session may hold a transaction result, which earlier versions cannot read.
    has_transacted: bool,
    /// The sum of the sessions' hashes.
    digest: u64,
}

/// Session statistics for the node's status. Unlike the sessions, they are local to this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionCounts {
    pub open: u64,
    /// The leases among the open sessions.
    pub leases: u64,
    /// The named leases among those.
    pub named: u64,
    pub expired: u64,
    /// Retried requests that were answered with their original result.
    pub repeated: u64,
}

#[derive(Clone, Debug)]
pub struct Session {
    id: SessionId,
    /// The user who opened it (C-59).
    user: UserId,
    last_use: LogTime,
    /// For an ordinary session, its earliest possible expiry time, under which it is queued. It is not replicated.
    due: LogTime,
    /// The highest sequence number that has a result.
    highest: Sequence,
    /// A ring indexed by sequence number modulo the window size. Empty slots have sequence number 0.
    results: CowVec<Kept>,
    /// The sum of the hashes of the results within the window.
    digest: u64,
    lease: Option<Lease>,
    /// The step results of recent transactions, kept for retries (C-48).
    step_results: StepResults,
}

/// A stored result and its sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Kept {
    sequence: Sequence,
    executed: Executed,
}

impl Sessions {
    pub(super) fn new(heap: &CountedHeap) -> Self {
        Self {
            open: Table::new(heap),
            due: Table::new(heap),
            leases: Table::new(heap),
            singles: Singles::new(heap),
            ..Self::default()
        }
    }

    /// Adds a session of a snapshot, and copies its results into the heap.
    pub(super) fn load(&mut self, mut session: Session) {
        session.relocate(self.open.heap());
        if session.id.is_single() {
            return self.singles.load(session);
        }
        self.has_transacted |= session.kept_results().any(|kept| kept.executed.outcome.is_of_transaction());
        self.insert(session);
    }

    /// Replaces the table with a snapshot's, and returns the old one. The statistics are preserved.
    pub(super) fn replace(&mut self, loaded: Self) -> Self {
        let counts = self.counts;
        std::mem::replace(self, Self { counts, ..loaded })
    }

    /// The sessions' part of the state's digest.
    pub fn digest(&self) -> u64 {
        self.digest.wrapping_add(self.singles.digest())
    }

    /// The memory of the sessions and leases.
    pub(super) fn memory(&self) -> TableMemory {
        self.open.memory() + self.due.memory() + self.leases.memory()
    }

    /// The memory of the single-write sessions, which have their own limit.
    pub(super) fn memory_of_singles(&self) -> TableMemory {
        self.singles.memory()
    }

    pub(super) fn tables(&mut self) -> [&mut dyn Movable; 5] {
        let [kept, order] = self.singles.tables();
        [&mut self.open, &mut self.due, &mut self.leases, kept, order]
    }

    /// The user of an open session, or of a single write that has a result.
    pub fn owner(&self, id: SessionId, sequence: Sequence) -> Option<UserId> {
        match id.is_single() {
            true => self.singles.owner((id, sequence)),
            false => self.session(id).map(|session| session.user),
        }
    }

    /// Whether the user may refer to this session in a command: to renew, close or query it, or to attach keys to it.
    pub fn is_open_to(&self, user: UserId, id: SessionId, sequence: Sequence) -> bool {
        self.owner(id, sequence).is_none_or(|owner| is_shared(owner, user))
    }

    pub fn is_named_lease(&self, id: SessionId) -> bool {
        self.session(id).is_some_and(|session| session.id == id && session.lease_name() != 0)
    }

    /// Whether the request uses another user's session.
    pub(super) fn is_foreign(&self, origin: Origin) -> bool {
        origin.user != UserId::LOCAL
            && self.owner(origin.session, origin.sequence).is_some_and(|owner| owner != origin.user)
    }

    pub fn counts(&self) -> SessionCounts {
        SessionCounts {
            open: self.open.len() as u64,
            leases: self.leases.len() as u64,
            named: self.named as u64,
            ..self.counts
        }
    }

    /// The number of sessions and leases that count towards [`limits::SESSIONS_MAX`].
    pub fn places_taken(&self) -> usize {
        self.open.len() - self.named
    }

    /// The number of sessions that the next entry removes, if it has this log time.
    pub fn expired_at(&self, log_time: LogTime) -> usize {
        let due = self.due.iter().take_while(|(due, _)| *due < log_time);
        due.filter_map(|(_, id)| self.session(*id)).filter(|session| session.expiry() < log_time).count()
    }

    /// Removes sessions that have been idle for longer than [`limits::SESSION_TTL_MS`]. Called before each entry is applied.
    #[inline]
    pub(super) fn expire(&mut self, log_time: LogTime) {
        if self.singles.has_expired(log_time) || self.due.first().is_some_and(|(due, _)| *due < log_time) {
            self.remove_expired(log_time);
        }
    }

    #[inline(never)]
    fn remove_expired(&mut self, log_time: LogTime) {
        self.singles.expire(log_time);
        while let Some(&(_, id)) = self.due.first().filter(|(due, _)| *due < log_time) {
            let expiry = self.session(id).expect("a queued session is open").expiry();
            if expiry < log_time {
                self.remove(id);
                self.counts.expired += 1;
            } else {
                self.due.pop_first();
                self.due.insert((expiry, id));
                self.open.update(number_of(id), |session, _| session.due = expiry);
            }
        }
    }

    /// Opens the session of the entry at `revision`, in a state of this feature level.
    pub(super) fn open(&mut self, revision: Index, origin: Origin, lease: Option<Lease>, level: u32) -> Outcome {
        let is_named = lease.is_some_and(|lease| lease.name != 0);
        let is_full = match is_named {
            true => self.named >= limits::named_leases_max(level),
            false => self.places_taken() >= limits::SESSIONS_MAX,
        };
        if is_full {
            return Outcome::SessionsFull;
        }
        let user = if is_named { UserId::ANONYMOUS } else { origin.user };
        self.insert(Session { lease, user, ..Session::new(SessionId(revision.0), origin.log_time) });
        lease.map_or(Outcome::SessionOpened, |lease| Outcome::LeaseOpened { ttl_ms: lease.ttl_ms() })
    }

    pub(super) fn close(&mut self, id: SessionId) -> Outcome {
        if self.remove(id) { Outcome::SessionClosed } else { Outcome::SessionExpired }
    }

    /// Whether any session may hold a transaction result.
    pub(super) fn has_transacted(&self) -> bool {
        self.has_transacted
    }

    /// Records a use of the session, which postpones its expiry.
    fn renew(leases: &mut Table<(LogTime, SessionId)>, session: &mut Session, log_time: LogTime) {
        if let Some(lease) = &mut session.lease {
            lease.is_extended = false;
            if session.last_use != log_time {
                leases.remove((session.expiry(), session.id));
                session.last_use = log_time;
                leases.insert((session.expiry(), session.id));
            }
        }
        session.last_use = log_time;
    }

    #[inline]
    fn session(&self, id: SessionId) -> Option<&Session> {
        self.open.get(number_of(id))
    }

    fn insert(&mut self, mut session: Session) {
        session.due = session.expiry();
        let queue = if session.is_lease() { &mut self.leases } else { &mut self.due };
        queue.insert((session.due, session.id));
        self.named += usize::from(session.lease_name() != 0);
        self.digest = self.digest.wrapping_add(session.hash());
        let is_new = self.open.insert(session);
        assert!(is_new, "no two sessions have the same id");
    }

    fn remove(&mut self, id: SessionId) -> bool {
        let Some(session) = self.open.remove(number_of(id)) else { return false };
        let queued = match session.is_lease() {
            true => self.leases.remove((session.expiry(), id)),
            false => self.due.remove((session.due, id)),
        };
        assert!(queued.is_some(), "every session is queued");
        self.named -= usize::from(session.lease_name() != 0);
        self.digest = self.digest.wrapping_sub(session.hash());
        true
    }

    pub(super) fn keep(&mut self, origin: Origin) -> Outcome {
        let kept = self.open.update(number_of(origin.session), |session, _| {
            let before = session.hash();
            Self::renew(&mut self.leases, session, origin.log_time);
            self.digest = self.digest.wrapping_sub(before).wrapping_add(session.hash());
            Outcome::SessionKept
        });
        kept.unwrap_or(Outcome::SessionExpired)
    }

    /// Whether [`Sessions::execute_once`] would execute this write.
    pub(super) fn is_new(&self, origin: Origin, revision: Index) -> bool {
        let is_unused =
            |session: &Session| session.kept(origin.sequence).is_none() && !session.has_forgotten(origin.sequence);
        match origin.session {
            SessionId(0) => true,
            id if id.is_single() => self.singles.known(origin, revision).is_none(),
            id => self.session(id).is_some_and(is_unused),
        }
    }

    /// Runs `execute` for the write in the entry at `revision`, and stores its result. A retry gets the original result instead (C-24).
    #[inline]
    pub(super) fn execute_once(
        &mut self,
        origin: Origin,
        revision: Index,
        execute: impl FnOnce() -> (Outcome, Option<Results>),
    ) -> (Executed, Option<Results>) {
        let execute = || {
            let (outcome, results) = execute();
            (Executed { outcome, revision }, results)
        };
        if origin.session == SessionId(0) {
            return execute();
        }
        if origin.session.is_single() {
            if let Some(known) = self.singles.known(origin, revision) {
                self.counts.repeated += u64::from(known.0.revision != revision);
                return known;
            }
            let (executed, results) = execute();
            self.singles.keep(origin, executed, results.as_deref());
            return (executed, results);
        }
        let sequence = origin.sequence;
        let result = self.open.update(number_of(origin.session), |session, heap| {
            self.digest = self.digest.wrapping_sub(session.hash());
            Self::renew(&mut self.leases, session, origin.log_time);
            let result = match session.kept(sequence) {
                Some(executed) => {
                    self.counts.repeated += 1;
                    (executed, session.step_results.of(sequence))
                }
                None if session.has_forgotten(sequence) => {
                    (Executed { outcome: Outcome::Forgotten, revision }, session.step_results.of(sequence))
                }
                None => {
                    let (executed, results) = execute();
                    session.keep(heap, sequence, executed);
                    self.has_transacted |= executed.outcome.is_of_transaction();
                    if let Some(results) = &results {
                        session.step_results.keep(heap, sequence, results);
                    }
                    (executed, results)
                }
            };
            self.digest = self.digest.wrapping_add(session.hash());
            result
        });
        result.unwrap_or((Executed { outcome: Outcome::SessionExpired, revision }, None))
    }

    /// Answers the query in the entry at `revision` with the outcome of an earlier request. If that request has not arrived yet, it is marked
    /// so that it never executes (C-24). The query does not renew the session.
    pub(super) fn query(&mut self, asked: Origin, revision: Index) -> Fate {
        let Origin { session: id, sequence, .. } = asked;
        if id.is_single() {
            return self.singles.query(asked, revision);
        }
        let Some(session) = self.session(id) else { return Fate::SessionExpired };
        match session.kept(sequence) {
            Some(Executed { outcome: Outcome::Never, .. }) => Fate::Never,
            Some(executed) => Fate::Executed(executed),
            // No correct client is more than a window ahead. Marking such a sequence number would evict the session's current results.
            None if session.has_forgotten(sequence) || sequence.0.saturating_sub(session.highest.0) > WINDOW => {
                Fate::Forgotten
            }
            None => {
                let never = Executed { outcome: Outcome::Never, revision };
                self.open.update(number_of(id), |session, heap| {
                    let before = session.hash();
                    session.keep(heap, sequence, never);
                    self.digest = self.digest.wrapping_sub(before).wrapping_add(session.hash());
                });
                Fate::Never
            }
        }
    }

    /// Enables single writes for entries after `revision`.
    pub(super) fn enable_singles(&mut self, revision: Index) {
        self.singles.enable(revision);
    }

    /// Whether single writes are enabled.
    pub fn has_singles(&self) -> bool {
        self.singles.is_enabled()
    }

    /// Whether a client may be offered a single-write session.
    pub fn has_capacity_for_single(&self) -> bool {
        self.singles.has_capacity()
    }
}

impl Session {
    fn new(id: SessionId, log_time: LogTime) -> Self {
        Self {
            id,
            user: UserId::ANONYMOUS,
            last_use: log_time,
            due: log_time,
            highest: Sequence(0),
            results: CowVec::default(),
            digest: 0,
            lease: None,
            step_results: StepResults::default(),
        }
    }

    /// Whether the session is a lease, which has its own TTL and may own keys.
    pub fn is_lease(&self) -> bool {
        self.lease.is_some()
    }

    /// Returns the lease without the results of its writes, or `None` if the session is no lease.
    pub fn lease_without_results(&self) -> Option<Session> {
        self.lease.map(|lease| Session { lease: Some(lease), user: self.user, ..Session::new(self.id, self.last_use) })
    }

    /// The name of a named lease, or 0.
    pub fn lease_name(&self) -> u64 {
        self.lease.map_or(0, |lease| lease.name)
    }

    /// Whether the session is a lease that an election has extended since its last renewal.
    pub(super) fn is_extended(&self) -> bool {
        self.lease.is_some_and(|lease| lease.is_extended)
    }

    /// The session's id: the index of the entry that opened it.
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// The session's key, by which tables and snapshots are sorted.
    #[inline]
    pub fn number(&self) -> Number {
        (self.id, if self.id.is_single() { self.highest } else { Sequence(0) })
    }

    /// The most memory that the session takes in a store, without its keys.
    pub fn memory(&self) -> u64 {
        SESSION_BYTES + self.bytes() as u64
    }

    /// Stores the result of a sequence number within or above the window.
    #[inline(always)]
    fn keep(&mut self, heap: &CountedHeap, sequence: Sequence, executed: Executed) {
        let place = place(sequence);
        if self.results.len() <= place {
            self.grow(heap, place);
        }
        self.forget_up_to(sequence.0.saturating_sub(WINDOW));
        let kept = Kept { sequence, executed };
        let replaced = std::mem::replace(&mut self.results.to_mut()[place], kept);
        if replaced.sequence == sequence {
            self.digest = self.digest.wrapping_sub(replaced.hash());
        }
        self.digest = self.digest.wrapping_add(kept.hash());
        self.highest = self.highest.max(sequence);
    }

    /// Extends the ring to `place`. It grows in powers of two, so that a session that is used once stays small.
    #[cold]
    fn grow(&mut self, heap: &CountedHeap, place: usize) {
        self.results.set_capacity(heap, (place + 1).next_power_of_two());
        (self.results.len()..self.results.capacity()).for_each(|_| self.results.push(Kept::EMPTY));
    }

    /// Removes the results up to sequence number `last` from the digest, as they leave the window. Usually there is at most one.
    #[inline(always)]
    fn forget_up_to(&mut self, last: u64) {
        let first = self.highest.0.saturating_sub(WINDOW) + 1;
        let end = last.min(self.highest.0) + 1;
        for sequence in first..end {
            if let Some(kept) = self.results.get(place(Sequence(sequence))).filter(|kept| kept.sequence.0 == sequence) {
                self.digest = self.digest.wrapping_sub(kept.hash());
            }
        }
    }

    /// The session's contribution to the state digest.
    pub(super) fn hash(&self) -> u64 {
        let hash = digest::hash([self.id.0, self.last_use.0, self.highest.0, self.digest]);
        if !self.has_more() {
            return hash;
        }
        digest::hash([
            hash ^ self.lease_name(),
            self.lease.map_or(0, Lease::word),
            self.step_results.digest(),
            self.user.0.into(),
        ])
    }

    /// The stored result of a sequence number.
    fn kept(&self, sequence: Sequence) -> Option<Executed> {
        if self.has_forgotten(sequence) {
            return None;
        }
        self.results.get(place(sequence)).filter(|kept| kept.sequence == sequence).map(|kept| kept.executed)
    }

    /// Whether the sequence number is 0, or so far below the highest number that it has left the window.
    fn has_forgotten(&self, sequence: Sequence) -> bool {
        sequence.0 == 0 || self.highest.0.saturating_sub(sequence.0) >= WINDOW
    }

    /// The last log time at which the session is still valid.
    fn expiry(&self) -> LogTime {
        let ttl_ms = self.lease.map_or(limits::SESSION_TTL_MS, Lease::ttl_ms);
        LogTime(self.last_use.0.saturating_add(ttl_ms))
    }
}

impl Row for Session {
    type Number = Number;

    #[inline]
    fn key(&self) -> Key<'_, Number> {
        self.number().into()
    }

    #[inline]
    fn bytes(&self) -> usize {
        self.results.bytes() + self.step_results.memory()
    }

    fn relocate(&mut self, heap: &CountedHeap) {
        self.results.relocate(heap);
        self.step_results.relocate(heap);
    }
}

/// Sessions are equal if they give the same answers. Ring slots outside the window are ignored.
impl PartialEq for Session {
    fn eq(&self, other: &Self) -> bool {
        let head = |session: &Self| (session.id, session.user, session.last_use, session.highest, session.lease);
        head(self) == head(other)
            && self.step_results == other.step_results
            && self.kept_results().eq(other.kept_results())
    }
}

impl Eq for Session {}

impl Kept {
    const EMPTY: Self =
        Self { sequence: Sequence(0), executed: Executed { outcome: Outcome::Never, revision: Index(0) } };
}

/// Whether the user `with` may use a session opened by `owner`. Sessions opened without a login are open to all users, so that a client
/// keeps its locks when it logs in (C-60).
fn is_shared(owner: UserId, with: UserId) -> bool {
    owner == with || owner == UserId::ANONYMOUS || with == UserId::LOCAL
}

/// The key of a session that is not a single write.
fn number_of(id: SessionId) -> Number {
    (id, Sequence(0))
}

fn place(sequence: Sequence) -> usize {
    (sequence.0 % WINDOW) as usize
}

#[cfg(test)]
mod tests;
