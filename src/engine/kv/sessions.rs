//! Sessions, which ensure that a retried write is executed only once (C-24).
//!
//! A session stores the results of its last [`limits::SESSION_WINDOW`] sequence numbers. The window ends at the highest number that was
//! executed, or marked as never executed. A retry gets the original result. The session table is part of the state machine: only entries
//! change it, and sessions expire by log time, so it is the same on every node that has applied the same entries.
//!
//! Results are stored in a ring that grows up to the window size; after that, writes do not allocate. A priority queue holds each
//! session's earliest possible expiry time. Using a session does not update the queue. When the queued time arrives, a session that has
//! been used since is queued again with its new expiry time.

mod leases;
mod record;
mod singles;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::sync::Arc;

use protocol::{Index, LogTime, Sequence, SessionId, UserId};

use super::digest;
use super::outcome::{Executed, Fate, Outcome};
use super::transaction::Results;
use crate::limits;

pub(super) use leases::Lease;
pub use record::SessionError;
use singles::Singles;

/// The size of the result ring. The lowest bits of a sequence number select its slot.
const WINDOW: u64 = limits::SESSION_WINDOW as u64;
const _: () = assert!(limits::SESSION_WINDOW.is_power_of_two());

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
#[derive(Clone, Debug, Default)]
pub struct Sessions {
    open: BTreeMap<SessionId, Arc<Session>>,
    /// The earliest possible expiry time of each ordinary session. May contain stale records of closed sessions.
    due: BinaryHeap<Reverse<(LogTime, SessionId)>>,
    /// The leases, ordered by the last log time at which each is still valid.
    leases: BTreeSet<(LogTime, SessionId)>,
    /// The number of named leases among `open`.
    named: usize,
    counts: SessionCounts,
    singles: Singles,
    /// Total number of slots in all result rings.
    places: usize,
    /// Total size of the stored transaction results.
    result_bytes: usize,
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
    /// The highest sequence number that has a result.
    highest: Sequence,
    /// A ring indexed by sequence number modulo the window size. Empty slots have sequence number 0.
    results: Vec<Kept>,
    /// The sum of the hashes of the results within the window.
    digest: u64,
    lease: Option<Lease>,
    /// The step results of recent transactions, kept for retries (C-48).
    step_results: StepResults,
}

/// Transaction results, oldest first, limited to [`limits::SESSION_RESULTS_BYTES_MAX`] in total.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct StepResults {
    results: VecDeque<(Sequence, Results)>,
    bytes: usize,
    /// The sum of the hashes of `results`.
    digest: u64,
}

/// A stored result and its sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Kept {
    sequence: Sequence,
    executed: Executed,
}

impl Sessions {
    /// Builds the table from a snapshot's sessions.
    pub fn restore(sessions: Vec<Session>) -> Self {
        let mut restored = Self::default();
        for session in sessions {
            if session.id.is_single() {
                restored.singles.restore(session);
                continue;
            }
            restored.places += session.results.len();
            restored.result_bytes += session.step_results.bytes;
            restored.digest = restored.digest.wrapping_add(session.hash());
            restored.has_transacted |= session.kept_results().any(|kept| kept.executed.outcome.is_of_transaction());
            if session.is_lease() {
                restored.leases.insert((session.expiry(), session.id));
                restored.named += usize::from(session.lease_name() != 0);
            }
            restored.open.insert(session.id, Arc::new(session));
        }
        restored.rebuild_due();
        restored
    }

    /// Replaces the table with a snapshot's sessions. The statistics are preserved.
    pub(super) fn replace(&mut self, sessions: Vec<Session>) {
        *self = Self { counts: self.counts, ..Self::restore(sessions) };
    }

    /// Captures all sessions, ordered by id. Later entries do not affect the returned sessions (C-22).
    pub fn capture(&self) -> Vec<Arc<Session>> {
        let mut sessions = self.open.values().cloned().collect();
        self.singles.capture(&mut sessions);
        sessions
    }

    /// The sessions' part of the state's digest.
    pub fn digest(&self) -> u64 {
        self.digest.wrapping_add(self.singles.digest())
    }

    /// Approximate memory use in bytes. Single-write sessions have their own limit and do not count towards the size of the state.
    pub fn bytes(&self) -> u64 {
        (self.open.len() * size_of::<Session>() + self.places * size_of::<Kept>() + self.result_bytes) as u64
    }

    /// The user of an open session, or of a single write that has a result.
    pub fn owner(&self, id: SessionId, sequence: Sequence) -> Option<UserId> {
        match id.is_single() {
            true => self.singles.owner((id, sequence)),
            false => self.open.get(&id).map(|session| session.user),
        }
    }

    /// Whether the user may refer to this session in a command: to renew, close or query it, or to attach keys to it.
    pub fn is_open_to(&self, user: UserId, id: SessionId, sequence: Sequence) -> bool {
        self.owner(id, sequence).is_none_or(|owner| is_shared(owner, user))
    }

    /// Whether the request uses another user's session.
    pub(super) fn is_foreign(&self, origin: Origin) -> bool {
        origin.user != UserId::LOCAL
            && self.owner(origin.session, origin.sequence).is_some_and(|owner| owner != origin.user)
    }

    pub fn counts(&self) -> SessionCounts {
        SessionCounts { open: self.open.len() as u64, leases: self.leases.len() as u64, ..self.counts }
    }

    /// Removes sessions that have been idle for longer than [`limits::SESSION_TTL_MS`]. Called before each entry is applied.
    pub(super) fn expire(&mut self, log_time: LogTime) {
        self.singles.expire(log_time);
        while let Some(&Reverse((due, id))) = self.due.peek() {
            if due >= log_time {
                return;
            }
            self.due.pop();
            match self.open.get(&id).map(|session| session.expiry()) {
                Some(expiry) if expiry >= log_time => self.due.push(Reverse((expiry, id))),
                Some(_) => {
                    self.remove(id);
                    self.counts.expired += 1;
                }
                None => {}
            }
        }
    }

    /// Opens the session of the entry at `revision`, in a state of this feature level.
    pub(super) fn open(&mut self, revision: Index, origin: Origin, lease: Option<Lease>, level: u32) -> Outcome {
        let is_named = lease.is_some_and(|lease| lease.name != 0);
        let is_full = match is_named {
            true => self.named >= limits::named_leases_max(level),
            false => self.open.len() - self.named >= limits::SESSIONS_MAX,
        };
        if is_full {
            return Outcome::SessionsFull;
        }
        self.named += usize::from(is_named);
        let user = if is_named { UserId::ANONYMOUS } else { origin.user };
        let session = Session { lease, user, ..Session::new(SessionId(revision.0), origin.log_time) };
        self.digest = self.digest.wrapping_add(session.hash());
        if let Some(lease) = lease {
            self.leases.insert((session.expiry(), session.id));
            self.open.insert(session.id, Arc::new(session));
            return Outcome::LeaseOpened { ttl_ms: lease.ttl_ms() };
        }
        self.due.push(Reverse((session.expiry(), session.id)));
        self.open.insert(session.id, Arc::new(session));
        // Closed sessions leave stale records in the heap until those are due.
        if self.due.len() > 2 * limits::SESSIONS_MAX {
            self.rebuild_due();
        }
        Outcome::SessionOpened
    }

    pub(super) fn close(&mut self, id: SessionId) -> Outcome {
        if self.remove(id) {
            Outcome::SessionClosed
        } else {
            Outcome::SessionExpired
        }
    }

    /// Whether any session may hold a transaction result.
    pub(super) fn has_transacted(&self) -> bool {
        self.has_transacted
    }

    /// Records a use of the session, which postpones its expiry.
    fn renew(leases: &mut BTreeSet<(LogTime, SessionId)>, session: &mut Session, log_time: LogTime) {
        if let Some(lease) = &mut session.lease {
            lease.is_extended = false;
            if session.last_use != log_time {
                leases.remove(&(session.expiry(), session.id));
                session.last_use = log_time;
                leases.insert((session.expiry(), session.id));
            }
        }
        session.last_use = log_time;
    }

    fn remove(&mut self, id: SessionId) -> bool {
        let Some(session) = self.open.remove(&id) else { return false };
        if session.is_lease() {
            self.leases.remove(&(session.expiry(), id));
            self.named -= usize::from(session.lease_name() != 0);
        }
        self.places -= session.results.len();
        self.result_bytes -= session.step_results.bytes;
        self.digest = self.digest.wrapping_sub(session.hash());
        true
    }

    pub(super) fn keep(&mut self, origin: Origin) -> Outcome {
        let Some(session) = self.open.get_mut(&origin.session) else { return Outcome::SessionExpired };
        let session = Arc::make_mut(session);
        let before = session.hash();
        Self::renew(&mut self.leases, session, origin.log_time);
        self.digest = self.digest.wrapping_sub(before).wrapping_add(session.hash());
        Outcome::SessionKept
    }

    /// Whether [`Sessions::execute_once`] would execute this write.
    pub(super) fn is_new(&self, origin: Origin, revision: Index) -> bool {
        let is_unused =
            |session: &Arc<Session>| session.kept(origin.sequence).is_none() && !session.has_forgotten(origin.sequence);
        match origin.session {
            SessionId(0) => true,
            id if id.is_single() => self.singles.known(origin, revision).is_none(),
            id => self.open.get(&id).is_some_and(is_unused),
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
            self.singles.keep(origin, executed, results.clone());
            return (executed, results);
        }
        let Some(session) = self.open.get_mut(&origin.session) else {
            return (Executed { outcome: Outcome::SessionExpired, revision }, None);
        };
        let (session, sequence) = (Arc::make_mut(session), origin.sequence);
        self.digest = self.digest.wrapping_sub(session.hash());
        Self::renew(&mut self.leases, session, origin.log_time);
        let result = match sabotage!(NoDedupe, session.kept(sequence), None) {
            Some(executed) => {
                self.counts.repeated += 1;
                (executed, session.step_results.of(sequence))
            }
            None if session.has_forgotten(sequence) => {
                (Executed { outcome: Outcome::Forgotten, revision }, session.step_results.of(sequence))
            }
            None => {
                let (executed, results) = execute();
                self.places += session.keep(sequence, executed);
                self.has_transacted |= executed.outcome.is_of_transaction();
                if let Some(results) = &results {
                    self.result_bytes -= session.step_results.bytes;
                    session.step_results.keep(sequence, Arc::clone(results));
                    self.result_bytes += session.step_results.bytes;
                }
                (executed, results)
            }
        };
        self.digest = self.digest.wrapping_add(session.hash());
        result
    }

    /// Answers the query in the entry at `revision` with the outcome of an earlier request. If that request has not arrived yet, it is marked
    /// so that it never executes (C-24). The query does not renew the session.
    pub(super) fn query(&mut self, asked: Origin, revision: Index) -> Fate {
        let Origin { session: id, sequence, .. } = asked;
        if id.is_single() {
            return self.singles.query(asked, revision);
        }
        let Some(session) = self.open.get_mut(&id) else { return Fate::SessionExpired };
        match session.kept(sequence) {
            Some(Executed { outcome: Outcome::Never, .. }) => Fate::Never,
            Some(executed) => Fate::Executed(executed),
            // No correct client is more than a window ahead. Marking such a sequence number would evict the session's current results.
            None if session.has_forgotten(sequence) || sequence.0.saturating_sub(session.highest.0) > WINDOW => {
                Fate::Forgotten
            }
            None => {
                let never = Executed { outcome: Outcome::Never, revision };
                let before = session.hash();
                self.places += Arc::make_mut(session).keep(sequence, never);
                self.digest = self.digest.wrapping_sub(before).wrapping_add(session.hash());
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

    fn rebuild_due(&mut self) {
        self.due.clear();
        let sessions = self.open.values().filter(|session| !session.is_lease());
        self.due.extend(sessions.map(|session| Reverse((session.expiry(), session.id))));
    }
}

impl Session {
    fn new(id: SessionId, log_time: LogTime) -> Self {
        let (highest, step_results) = (Sequence(0), StepResults::default());
        Self {
            id,
            user: UserId::ANONYMOUS,
            last_use: log_time,
            highest,
            results: Vec::new(),
            digest: 0,
            lease: None,
            step_results,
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

    /// The session's sort key in a snapshot: its id, plus the sequence number for single writes, which can share an id.
    pub fn number(&self) -> (SessionId, Sequence) {
        (self.id, if self.id.is_single() { self.highest } else { Sequence(0) })
    }

    /// Stores the result of a sequence number within or above the window. Returns the number of slots by which the ring grew.
    pub(super) fn keep(&mut self, sequence: Sequence, executed: Executed) -> usize {
        let (place, before) = (place(sequence), self.results.len());
        if self.results.len() <= place {
            // Grow in powers of two, so that a session that is used once stays small.
            self.results.resize((place + 1).next_power_of_two(), Kept::EMPTY);
        }
        self.forget_up_to(sequence.0.saturating_sub(WINDOW));
        let kept = Kept { sequence, executed };
        let replaced = std::mem::replace(&mut self.results[place], kept);
        if replaced.sequence == sequence {
            self.digest = self.digest.wrapping_sub(replaced.hash());
        }
        self.digest = self.digest.wrapping_add(kept.hash());
        self.highest = self.highest.max(sequence);
        self.results.len() - before
    }

    /// Removes the results up to sequence number `last` from the digest, as they leave the window. Usually there is at most one.
    fn forget_up_to(&mut self, last: u64) {
        let first = self.highest.0.saturating_sub(WINDOW) + 1;
        for sequence in first..=last.min(self.highest.0) {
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
            self.step_results.digest,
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

impl StepResults {
    fn keep(&mut self, sequence: Sequence, results: Results) {
        if results.len() > limits::SESSION_RESULTS_BYTES_MAX {
            return;
        }
        self.bytes += results.len();
        self.digest = self.digest.wrapping_add(Self::hash(sequence, &results));
        self.results.push_back((sequence, results));
        while self.bytes > limits::SESSION_RESULTS_BYTES_MAX || self.results.len() > limits::SESSION_WINDOW {
            let (sequence, oldest) = self.results.pop_front().expect("a list over its limit is not empty");
            self.bytes -= oldest.len();
            self.digest = self.digest.wrapping_sub(Self::hash(sequence, &oldest));
        }
    }

    fn of(&self, sequence: Sequence) -> Option<Results> {
        self.results
            .iter()
            .rev()
            .find(|(kept, _)| sabotage!(CopyBringsNewest, *kept == sequence, true))
            .map(|(_, results)| Results::clone(results))
    }

    fn hash(sequence: Sequence, results: &Results) -> u64 {
        digest::hash([sequence.0, digest::of_bytes(results), 1, 0])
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

fn place(sequence: Sequence) -> usize {
    (sequence.0 % WINDOW) as usize
}

#[cfg(test)]
mod tests;
