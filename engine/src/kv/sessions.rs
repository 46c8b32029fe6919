//! Sessions: what makes a write that is sent often be executed once (C-24).
//!
//! A session keeps the results of its last [`limits::SESSION_WINDOW`] sequences; the highest that was executed, or marked,
//! is the last of them. A copy gets the first result. The table is part of the state machine: it changes by entries alone,
//! expires by their log time, and is the same on every node that has applied the same entries.
//!
//! A session's results lie in a ring that grows with its use up to the window; from then on a write allocates nothing.
//! When sessions expire is kept in a heap with one record per session, which says when it may expire at the earliest and is
//! put right when that time comes; so using a session costs no order.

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

/// The ring's size; sequences find their place by their lowest bits.
const WINDOW: u64 = limits::SESSION_WINDOW as u64;
const _: () = assert!(limits::SESSION_WINDOW.is_power_of_two());

/// From which request an entry comes: what its header says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// Its session, or 0.
    pub session: SessionId,
    /// Its sequence within the session.
    pub sequence: Sequence,
    /// Its user.
    pub user: UserId,
    /// The log time of the entry.
    pub log_time: LogTime,
}

/// All open sessions.
#[derive(Clone, Debug, Default)]
pub struct Sessions {
    open: BTreeMap<SessionId, Arc<Session>>,
    /// When a session may expire, at the earliest; one record for each, and some of sessions that were closed.
    due: BinaryHeap<Reverse<(LogTime, SessionId)>>,
    /// The leases, each with the last log time at which it is there for certain.
    leases: BTreeSet<(LogTime, SessionId)>,
    counts: SessionCounts,
    singles: Singles,
    /// Places of all rings together.
    places: usize,
    /// Of all results of transactions.
    result_bytes: usize,
    /// There may be a result that earlier versions do not know.
    has_transacted: bool,
    /// The sum of the sessions' hashes.
    digest: u64,
}

/// Numbers for status; unlike the sessions themselves they are this process's own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionCounts {
    /// Sessions that are open.
    pub open: u64,
    /// Sessions that have expired.
    pub expired: u64,
    /// Requests that were answered with their first result.
    pub repeated: u64,
}

/// One session.
#[derive(Clone, Debug)]
pub struct Session {
    id: SessionId,
    /// The user who opened it (C-59).
    user: UserId,
    last_use: LogTime,
    /// The highest sequence that has a result.
    highest: Sequence,
    /// A ring: a sequence's place is its remainder by the window. Empty places have sequence 0.
    results: Vec<Kept>,
    /// The sum of the hashes of the results that count.
    digest: u64,
    lease: Option<Lease>,
    /// What the steps of its last transactions brought, for copies (C-48).
    step_results: StepResults,
}

/// Results of transactions, the newest last, of at most [`limits::SESSION_RESULTS_BYTES_MAX`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct StepResults {
    results: VecDeque<(Sequence, Results)>,
    bytes: usize,
    /// The sum of their hashes.
    digest: u64,
}

/// A result, and whose it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Kept {
    sequence: Sequence,
    executed: Executed,
}

impl Sessions {
    /// The table of a snapshot.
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
            }
            restored.open.insert(session.id, Arc::new(session));
        }
        restored.rebuild_due();
        restored
    }

    /// Puts the table of a snapshot in place of this one; the counts go on.
    pub(super) fn replace(&mut self, sessions: Vec<Session>) {
        *self = Self { counts: self.counts, ..Self::restore(sessions) };
    }

    /// All sessions, by id. What is returned does not change any more (C-22).
    pub fn capture(&self) -> Vec<Arc<Session>> {
        let mut sessions = self.open.values().cloned().collect();
        self.singles.capture(&mut sessions);
        sessions
    }

    /// The sessions' part of the state's digest.
    pub fn digest(&self) -> u64 {
        self.digest.wrapping_add(self.singles.digest())
    }

    /// About as many bytes as the sessions take. Single writes have a bound of their own, and never make the state full.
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

    /// Whether the user may name this session in a command: to keep it, close it, query it or own keys with it.
    pub fn is_open_to(&self, user: UserId, id: SessionId, sequence: Sequence) -> bool {
        self.owner(id, sequence).is_none_or(|owner| is_shared(owner, user))
    }

    /// Whether the request is numbered in another user's session.
    pub(super) fn is_foreign(&self, origin: Origin) -> bool {
        origin.user != UserId::LOCAL
            && self.owner(origin.session, origin.sequence).is_some_and(|owner| owner != origin.user)
    }

    /// Numbers for status.
    pub fn counts(&self) -> SessionCounts {
        SessionCounts { open: self.open.len() as u64, ..self.counts }
    }

    /// Removes what has not been used for longer than [`limits::SESSION_TTL_MS`]. Every entry does it first.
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

    /// Opens the session of the entry at `revision`.
    pub(super) fn open(&mut self, revision: Index, origin: Origin, lease: Option<Lease>) -> Outcome {
        if self.open.len() >= limits::SESSIONS_MAX {
            return Outcome::SessionsFull;
        }
        let session = Session { lease, user: origin.user, ..Session::new(SessionId(revision.0), origin.log_time) };
        self.digest = self.digest.wrapping_add(session.hash());
        if let Some(lease) = lease {
            self.leases.insert((session.expiry(), session.id));
            self.open.insert(session.id, Arc::new(session));
            return Outcome::LeaseOpened { ttl_ms: lease.ttl_ms() };
        }
        self.due.push(Reverse((session.expiry(), session.id)));
        self.open.insert(session.id, Arc::new(session));
        // Those that were closed leave their records behind until these are due.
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

    /// Whether one may keep the result of a transaction.
    pub(super) fn has_transacted(&self) -> bool {
        self.has_transacted
    }

    /// It is used: a lease lasts longer.
    fn renew(leases: &mut BTreeSet<(LogTime, SessionId)>, session: &mut Session, log_time: LogTime) {
        if session.is_lease() && session.last_use != log_time {
            leases.remove(&(session.expiry(), session.id));
            session.last_use = log_time;
            leases.insert((session.expiry(), session.id));
        }
        session.last_use = log_time;
    }

    fn remove(&mut self, id: SessionId) -> bool {
        let Some(session) = self.open.remove(&id) else { return false };
        if session.is_lease() {
            self.leases.remove(&(session.expiry(), id));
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

    /// Runs `execute` for the write in the entry at `revision`, and stores its result. A repeated write gets its first result instead (C-24).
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

    /// Says what became of a request, in the entry at `revision`; one that has not come is refused from now on (C-24).
    /// Asking does not use the session.
    pub(super) fn query(&mut self, asked: Origin, revision: Index) -> Fate {
        let Origin { session: id, sequence, .. } = asked;
        if id.is_single() {
            return self.singles.query(asked, revision);
        }
        let Some(session) = self.open.get_mut(&id) else { return Fate::SessionExpired };
        match session.kept(sequence) {
            Some(Executed { outcome: Outcome::Never, .. }) => Fate::Never,
            Some(executed) => Fate::Executed(executed),
            // Marking what is further ahead than any honest client can be would make the session forget what it is at.
            None if session.has_forgotten(sequence) || sequence.0.saturating_sub(session.highest.0) > WINDOW => {
                Fate::Forgotten
            }
            None => {
                let never = Executed { outcome: Outcome::Never, revision };
                let before = session.hash();
                self.places += sabotage!(NeverNotKept, Arc::make_mut(session).keep(sequence, never), 0);
                self.digest = self.digest.wrapping_sub(before).wrapping_add(session.hash());
                Fate::Never
            }
        }
    }

    /// Single writes are taken behind the entry at `revision`.
    pub(super) fn enable_singles(&mut self, revision: Index) {
        self.singles.enable(revision);
    }

    /// Whether single writes are taken.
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

    /// Whether it has a time of its own and may own keys.
    pub fn is_lease(&self) -> bool {
        self.lease.is_some()
    }

    /// Its id: the index of the entry that opened it.
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// Its place in a snapshot: the id, and of single writes, which share ids, the sequence.
    pub fn number(&self) -> (SessionId, Sequence) {
        (self.id, if self.id.is_single() { self.highest } else { Sequence(0) })
    }

    /// Keeps the result of a sequence that is not forgotten; gives the number of places that the ring has grown by.
    pub(super) fn keep(&mut self, sequence: Sequence, executed: Executed) -> usize {
        let (place, before) = (place(sequence), self.results.len());
        if self.results.len() <= place {
            // In powers of two: a session that is used once stays small.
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

    /// The results up to `last` will not count any more. As a rule that is one, or none.
    fn forget_up_to(&mut self, last: u64) {
        let first = self.highest.0.saturating_sub(WINDOW) + 1;
        for sequence in first..=last.min(self.highest.0) {
            if let Some(kept) = self.results.get(place(Sequence(sequence))).filter(|kept| kept.sequence.0 == sequence) {
                self.digest = self.digest.wrapping_sub(kept.hash());
            }
        }
    }

    /// What the state's digest has of it.
    pub(super) fn hash(&self) -> u64 {
        let hash = digest::hash([self.id.0, self.last_use.0, self.highest.0, self.digest]);
        if !self.has_more() {
            return hash;
        }
        digest::hash([hash, self.lease.map_or(0, Lease::ttl_ms), self.step_results.digest, self.user.0.into()])
    }

    /// The result of a sequence.
    fn kept(&self, sequence: Sequence) -> Option<Executed> {
        if self.has_forgotten(sequence) {
            return None;
        }
        self.results.get(place(sequence)).filter(|kept| kept.sequence == sequence).map(|kept| kept.executed)
    }

    /// Whether the sequence is a window or more behind the highest, or no sequence at all.
    fn has_forgotten(&self, sequence: Sequence) -> bool {
        let window = sabotage!(WindowOffByOne, WINDOW, WINDOW + 1);
        sequence.0 == 0 || self.highest.0.saturating_sub(sequence.0) >= window
    }

    /// The last log time at which it is still there.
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
            let (sequence, oldest) = self.results.pop_front().expect("what is too much is something");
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

/// Equal are sessions that answer equally: what lies forgotten in the ring does not count.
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

/// A session that was opened without a login is anybody's, so its locks survive when its client becomes a user (C-60).
fn is_shared(owner: UserId, with: UserId) -> bool {
    owner == with || owner == UserId::ANONYMOUS || with == UserId::LOCAL
}

fn place(sequence: Sequence) -> usize {
    (sequence.0 % WINDOW) as usize
}

#[cfg(test)]
mod tests;
