//! Single-write sessions (C-53). The write opens its own session, so it needs only one entry and is still executed at most once.
//!
//! A single write is identified by a random sequence number and a session id. The id contains a revision that was committed before the
//! write was first sent. The result is kept for [`limits::SESSION_TTL_MS`]. The table remembers the highest session id of any evicted
//! result, called the `floor`. A write that has no stored result and an id at or below the `floor` is refused, because it may be a late
//! retry of a write whose result was evicted.

use base::pool::{CountedHeap, CowVec};
use protocol::{Index, LogTime, SessionId, UserId};

use super::{Kept, Number, Origin, Session};
use crate::limits;
use crate::outcome::{Executed, Fate, Outcome};
use crate::table::{Movable, Table, TableMemory};
use crate::transaction::Results;

/// The results of single writes.
#[derive(Debug, Default)]
pub(super) struct Singles {
    /// New writes with an id at or below this are refused. `None` until the cluster reaches the required feature level, and until then all
    /// single writes are refused. Older releases refuse them too, and all releases must apply an entry in the same way (C-49).
    floor: Option<SessionId>,
    /// One immutable session per write, each with one result.
    kept: Table<Session>,
    /// The keys of `kept`, ordered by expiry time.
    order: Table<(LogTime, Number)>,
    /// The first expiry time in `order`, cached because every entry checks it.
    first_expiry: Option<LogTime>,
    result_bytes: usize,
    /// The sum of the hashes of `kept`.
    digest: u64,
}

impl Singles {
    pub(super) fn new(heap: &CountedHeap) -> Self {
        Self { kept: Table::new(heap), order: Table::new(heap), ..Self::default() }
    }

    /// Loads a snapshot record. The id of the record without a result becomes the `floor`.
    pub(super) fn load(&mut self, session: Session) {
        if session.results.is_empty() {
            self.floor = Some(session.id);
        } else {
            self.insert(session);
        }
    }

    pub(super) fn kept(&self) -> &Table<Session> {
        &self.kept
    }

    pub(super) fn memory(&self) -> TableMemory {
        self.kept.memory() + self.order.memory()
    }

    pub(super) fn tables(&mut self) -> [&mut dyn Movable; 2] {
        [&mut self.kept, &mut self.order]
    }

    pub(super) fn digest(&self) -> u64 {
        self.floor_record().map_or(0, |floor| self.digest.wrapping_add(floor.hash()))
    }

    /// Enables single writes, because the entry at `revision` reached the required feature level.
    pub(super) fn enable(&mut self, revision: Index) {
        self.floor.get_or_insert(SessionId::single(revision.previous()));
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.floor.is_some()
    }

    /// Whether clients may be offered more single-write sessions. Offers stop when the table is three quarters full, so that the writes still
    /// in flight fit without evicting unexpired results.
    pub(super) fn has_capacity(&self) -> bool {
        self.is_enabled()
            && self.kept.len() < limits::SINGLES_MAX / 4 * 3
            && self.result_bytes < limits::SINGLES_RESULTS_BYTES_MAX / 4 * 3
    }

    #[inline]
    pub(super) fn expire(&mut self, log_time: LogTime) {
        for _ in 0..limits::SINGLES_EXPIRED_PER_ENTRY {
            if !self.has_expired(log_time) {
                return;
            }
            self.evict_oldest();
        }
    }

    #[inline]
    pub(super) fn has_expired(&self, log_time: LogTime) -> bool {
        self.first_expiry.is_some_and(|expiry| expiry < log_time)
    }

    /// The user of an executed write. A "never executed" mark has no owner, because it applies to every user.
    pub(super) fn owner(&self, number: Number) -> Option<UserId> {
        let session = self.kept.get(number)?;
        (session.results[0].executed.outcome != Outcome::Never).then_some(session.user)
    }

    /// The original result or the refusal for the write in the entry at `revision`. Returns `None` if the write is new.
    pub(super) fn known(&self, origin: Origin, revision: Index) -> Option<(Executed, Option<Results>)> {
        let Origin { session: id, sequence, .. } = origin;
        if let Some(session) = self.kept.get((id, sequence)) {
            return Some((session.results[0].executed, session.step_results.of(sequence)));
        }
        // An id with a future revision would raise the floor above all valid ids.
        let is_new = self.floor.is_some_and(|floor| id > floor) && id.revision() < revision && sequence.0 != 0;
        (!is_new).then_some((Executed { outcome: Outcome::SessionExpired, revision }, None))
    }

    /// Stores the result of a new write, and evicts the oldest results if the table is full. The table can fill up if clients write without
    /// first asking for a session id.
    pub(super) fn keep(&mut self, origin: Origin, executed: Executed, results: Option<&[u8]>) {
        let heap = self.kept.heap();
        let kept = Kept { sequence: origin.sequence, executed };
        let empty = Session { user: origin.user, ..Session::new(origin.session, origin.log_time) };
        let mut session = Session {
            highest: kept.sequence,
            results: CowVec::from_slice(heap, &[kept]),
            digest: kept.hash(),
            ..empty
        };
        if let Some(results) = results {
            session.step_results.keep(heap, origin.sequence, results);
        }
        self.insert(session);
        while self.kept.len() > limits::SINGLES_MAX || self.result_bytes > limits::SINGLES_RESULTS_BYTES_MAX {
            self.evict_oldest();
        }
    }

    /// Looks up the outcome of a write. If the write has not arrived yet, it is marked so that it never executes (C-24).
    pub(super) fn query(&mut self, origin: Origin, revision: Index) -> Fate {
        match self.known(origin, revision).map(|(executed, _)| executed) {
            Some(Executed { outcome: Outcome::SessionExpired, .. }) => Fate::SessionExpired,
            Some(Executed { outcome: Outcome::Never, .. }) => Fate::Never,
            Some(executed) => Fate::Executed(executed),
            None => {
                self.keep(origin, Executed { outcome: Outcome::Never, revision }, None);
                Fate::Never
            }
        }
    }

    fn insert(&mut self, session: Session) {
        self.digest = self.digest.wrapping_add(session.hash());
        self.result_bytes += session.step_results.bytes();
        self.order.insert((session.expiry(), session.number()));
        self.first_expiry = self.order.first().map(|(expiry, _)| *expiry);
        self.kept.insert(session);
    }

    #[cold]
    fn evict_oldest(&mut self) {
        let (_, number) = self.order.pop_first().expect("the table is not empty");
        let session = self.kept.remove(number).expect("both trees hold the same");
        self.first_expiry = self.order.first().map(|(expiry, _)| *expiry);
        self.digest = self.digest.wrapping_sub(session.hash());
        self.result_bytes -= session.step_results.bytes();
        self.floor = self.floor.max(Some(session.id));
    }

    /// The snapshot record that stands for the `floor`.
    pub(super) fn floor_record(&self) -> Option<Session> {
        self.floor.map(|floor| Session::new(floor, LogTime(0)))
    }
}
