//! The key-value state machine: an ordered, multi-version map with one writer and lock-free readers.
//!
//! The raft thread owns the [`Store`] and applies committed entries; each io thread owns a [`Reader`]. Revisions are
//! log indexes. Nothing that an entry wrote is seen before [`Store::publish`] names it (C-19).
//!
//! ```text
//!  raft thread                                  io thread
//!  store.execute(revision, origin, &command)     let pinned = reader.pin();
//!  store.publish(revision)                      if pinned.applied() >= read_index { pinned.get(key) }
//! ```

mod access;
mod changes;
mod digest;
#[cfg(all(test, not(loom)))]
mod digest_tests;
mod expiries;
#[cfg(all(test, not(loom)))]
mod expiry_tests;
mod fifo;
#[cfg(all(test, loom))]
mod loom_tests;
#[cfg(all(test, not(loom)))]
mod model_tests;
mod numbers;
mod operations;
mod outcome;
mod program;
pub mod provisional;
#[cfg(all(test, not(loom)))]
mod replace_tests;
mod restored;
pub mod sessions;
mod skiplist;
pub mod snapshot;
#[cfg(all(test, not(loom)))]
mod stress_tests;
mod sync;
#[cfg(all(test, not(loom)))]
mod tests;
mod transaction;
mod users;
mod view;

use std::sync::Arc;

use changes::Cause;
pub use expiries::Deadlines;
use expiries::Expiries;
use operations::Applying;
use protocol::command::{Command, SINGLE_WRITE_LEVEL};
use protocol::reply::OpenLease;
pub use protocol::reply::{Item, Versioned};
use protocol::request::ViewId;
use protocol::transaction::Expiry;
use protocol::{Index, LogTime, SessionId, UserId};
use sessions::{Lease, Origin, Sessions};
use view::Purpose;

pub use changes::{Changes, RecordedChange};
pub use numbers::integer;
pub use operations::Found;
pub use outcome::{Executed, Fate, Outcome, Refusal, Reply};
pub use program::property;
pub use restored::{Contents, Restored};
pub use sessions::{Session, SessionError};
pub use skiplist::{
    Builder, Built, OutOfOrder, Pinned, Range, Reader, ReplacedList as Retired, ViewPinned, WithExpiry,
};
pub use users::{Users, UsersRefusal};
pub use view::{ViewCounts, ViewsFull};

/// The state machine's writer; owned by the raft thread.
pub struct Store {
    list: skiplist::Writer,
    keys: u64,
    /// When keys end by themselves.
    expiries: Expiries,
    sessions: Sessions,
    users: Arc<Users>,
    /// What the steps of the last transaction brought, until somebody takes it.
    results: Option<Arc<[u8]>>,
}

impl Default for Store {
    fn default() -> Self {
        Self::new()
    }
}

impl Store {
    /// An empty store, applied up to index 0.
    pub fn new() -> Self {
        Self::over(Builder::new().finish(Index(0)), Sessions::default(), Arc::default())
    }

    /// The state that a snapshot holds, at start. Its position is beyond the file's if that is [`provisional`].
    pub fn restore(restored: Restored) -> Self {
        let mut store = Self::over(restored.built, Sessions::restore(restored.sessions), restored.users);
        if restored.position.id.index > store.applied() {
            store.publish(restored.position.id.index);
        }
        store
    }

    /// Puts the state of a snapshot in place of this one, in one step (C-19): readers see the old state or the new one, and
    /// the new one's revision with it. All views end. The snapshot must be newer than what is published. The old list is
    /// given back, to be freed elsewhere (C-20).
    pub fn replace(&mut self, restored: Restored) -> Retired {
        let index = restored.position.id.index;
        assert!(index == restored.built.applied(), "a list of {} at position {index}", restored.built.applied());
        let mut built = restored.built;
        self.keys = built.keys();
        self.expiries = built.take_expiries();
        self.sessions.replace(restored.sessions);
        self.open_leases();
        self.users = restored.users;
        self.list.users().put(&self.users);
        self.list.replace(built)
    }

    /// Executes the command of the entry at `revision`, which must be above what is published, unless its session has
    /// its result already: then that is the answer, and nothing is done (C-24). Sessions that have expired by the entry's
    /// log time are removed first. Readers see what it writes once [`Store::publish`] has named the revision. What a transaction
    /// brings is for [`Store::take_results`].
    pub fn execute(&mut self, revision: Index, origin: Origin, command: &Command<'_>) -> Reply {
        self.sessions.expire(origin.log_time);
        if self.sessions.is_overdue_lease(origin.session, origin.log_time) {
            self.expire_lease(revision, origin);
        }
        if !self.users.are_initial() || matches!(command, Command::ChangeUsers(_)) {
            if let Some(executed) = self.guard(revision, origin, command) {
                return Reply::Executed(executed);
            }
        }
        let outcome = match command {
            Command::OpenSession | Command::OfferSession => self.sessions.open(revision, origin, None),
            Command::OpenLease { ttl_ms } => {
                let outcome = self.sessions.open(revision, origin, Some(Lease::new(*ttl_ms)));
                if outcome != Outcome::SessionsFull {
                    self.expiries.open(SessionId(revision.0));
                }
                outcome
            }
            Command::CloseSession => {
                self.remove_owned(revision, origin.log_time, origin.session);
                self.sessions.close(origin.session)
            }
            Command::RemoveEnded => self.remove_expired(revision, origin.log_time),
            Command::KeepLeases(leases) => {
                let kept = leases.map(|lease| u8::from(self.sessions.keep_lease(lease, origin.log_time)));
                self.results = Some(kept.collect());
                Outcome::SessionKept
            }
            Command::CloseLease { lease } => {
                let is_open = self.expiries.owned_by(*lease).is_some();
                self.remove_owned(revision, origin.log_time, *lease);
                if is_open {
                    self.sessions.close(*lease)
                } else {
                    Outcome::SessionExpired
                }
            }
            Command::KeepAlive => self.sessions.keep(origin),
            Command::QueryOutcome { session, sequence } => {
                let asked = Origin { session: *session, sequence: *sequence, ..origin };
                return Reply::Fate(self.sessions.query(asked, revision));
            }
            _ => return Reply::Executed(self.execute_once(revision, origin, |keys, _| keys.execute(command))),
        };
        Reply::Executed(Executed { outcome, revision })
    }

    /// An entry that is no command was committed: only log time has moved.
    pub fn pass(&mut self, log_time: LogTime) {
        self.sessions.expire(log_time);
    }

    /// The configuration at `revision` has this feature level.
    pub fn reach_level(&mut self, revision: Index, level: u32) {
        if level >= SINGLE_WRITE_LEVEL {
            self.sessions.enable_singles(revision);
        }
    }

    /// One page of the leases with ids above `after`, as of `log_time`: those that the user may use, all for an administrator.
    pub fn leases(&self, user: UserId, after: SessionId, log_time: LogTime) -> Vec<OpenLease> {
        let lease = |(id, ttl_ms, expiry): (SessionId, u64, LogTime)| OpenLease {
            id,
            ttl_ms,
            left_ms: expiry.0.saturating_sub(log_time.0).min(ttl_ms),
            keys: self.expiries.owned_by(id).unwrap_or(0) as u64,
        };
        let user = if self.users.is_admin(user) { UserId::LOCAL } else { user };
        self.sessions.leases_after(user, after).take(crate::limits::LEASES_PER_PAGE).map(lease).collect()
    }

    /// Says which keys the commands that are executed next will look for, at most [`crate::limits::WARM_KEYS`] of them:
    /// finding them then costs less waiting for memory. Changes nothing that can be seen.
    pub fn warm<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) {
        self.list.warm(keys);
    }

    /// Applies a command's operations, whatever its session, at log time 0. Panics if it has none.
    pub fn apply(&mut self, revision: Index, command: &Command<'_>) -> Outcome {
        self.execute_once(revision, Origin::default(), |keys, _| keys.execute(command)).outcome
    }

    fn count(&mut self, keys: i64) {
        self.keys = self.keys.checked_add_signed(keys).expect("only keys that exist are removed");
    }

    /// What the steps of the transaction that was executed last brought, encoded as in a reply.
    pub fn take_results(&mut self) -> Option<Arc<[u8]>> {
        self.results.take()
    }

    /// Notes what is done to keys from now on, for [`Store::take_changes`].
    pub fn record(&mut self) {
        self.list.record();
    }

    /// What was done to keys since this was called last, all of it published. Empty if it is not recorded.
    pub fn take_changes(&mut self) -> Changes {
        self.list.take_changes()
    }

    /// When the next key or lease comes to its end, if nobody uses it: then [`Command::RemoveEnded`] is due (C-50).
    pub fn next_expiry(&self) -> Option<LogTime> {
        let first = self.expiries.first().map(|(time, _)| time);
        [first, self.sessions.first_lease_expiry()].into_iter().flatten().min()
    }

    /// The keys that expire at a deadline.
    pub fn deadlines(&self) -> Deadlines {
        self.expiries.summary()
    }

    /// Whether more keys are past their deadline than one entry removes.
    pub fn has_expiry_backlog(&self, log_time: LogTime) -> bool {
        self.expiries
            .deadlines()
            .take_while(|time| *time <= log_time)
            .nth(crate::limits::KEYS_EXPIRED_PER_ENTRY)
            .is_some()
    }

    /// Whether there is a key or a session that earlier versions of raftkv cannot read.
    pub fn has_expiry(&self) -> bool {
        !self.expiries.is_empty() || self.sessions.has_transacted() || self.sessions.has_singles()
    }

    /// Removes what has come to its end, in order, as much as one entry may (C-50).
    fn remove_expired(&mut self, revision: Index, log_time: LogTime) -> Outcome {
        let mut applying = Applying::new(&mut self.list, &mut self.expiries, revision, log_time);
        let mut left = crate::limits::KEYS_EXPIRED_PER_ENTRY - applying.remove_expired();
        let keys = applying.keys;
        self.count(keys);
        while let Some(lease) = self.sessions.overdue_lease(log_time) {
            // All of a lease's keys go at one revision (C-52), and the first lease always finds room.
            let owned = self.expiries.owned_by(lease).unwrap_or(0).max(1);
            if owned > left {
                break;
            }
            left -= owned;
            self.expire_lease(revision, Origin { session: lease, log_time, ..Origin::default() });
        }
        Outcome::Ended
    }

    /// The lease of this origin was not used in time.
    fn expire_lease(&mut self, revision: Index, origin: Origin) {
        self.remove_owned(revision, origin.log_time, origin.session);
        self.sessions.expire_lease(origin.session);
    }

    fn remove_owned(&mut self, revision: Index, log_time: LogTime, owner: SessionId) {
        if self.expiries.owned_by(owner).is_none() {
            return;
        }
        let owned = self.expiries.close(owner);
        let mut applying = Applying::new(&mut self.list, &mut self.expiries, revision, log_time);
        owned.iter().skip(sabotage!(OwnedKeyStays, 0, 1)).for_each(|key| applying.remove(key, Cause::OwnerEnded));
        let keys = applying.keys;
        self.count(keys);
    }

    /// Leases that own nothing are known only from the sessions.
    fn open_leases(&mut self) {
        self.sessions.leases().for_each(|lease| self.expiries.open(lease));
    }

    /// Several commands at one revision.
    #[cfg(test)]
    pub fn apply_all(&mut self, revision: Index, commands: &[Command<'_>], outcomes: &mut Vec<Outcome>) {
        outcomes.extend(commands.iter().map(|command| self.apply(revision, command)));
    }

    /// All sessions as they are now, by id: a snapshot's other half (C-22).
    pub fn capture_sessions(&self) -> Vec<Arc<Session>> {
        self.sessions.capture()
    }

    /// The session table.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Publishes everything up to `applied` (C-19); call it after every entry, also after those that write nothing.
    /// Then frees a bounded number of old versions (C-20): more than the entry can have left, so that a backlog shrinks.
    pub fn publish(&mut self, applied: Index) {
        self.list.users().put(&self.users);
        self.list.publish(applied.0);
    }

    /// Frees a bounded number of old versions (C-20), as [`Store::publish`] does; for when nothing is written.
    pub fn reclaim(&mut self) {
        self.list.reclaim(crate::limits::RECLAIM_IDLE_STEPS);
    }

    /// Whether there is anything to free that no open view holds: call [`Store::reclaim`] again in a while.
    pub fn is_reclaiming(&self) -> bool {
        self.list.is_reclaiming()
    }

    /// The published revision.
    pub fn applied(&self) -> Index {
        Index(self.list.applied())
    }

    /// Keys that exist, published or not.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// The state in one number, as of the last entry that was executed, published or not (C-43). Equal states have equal ones,
    /// whether they came from the log or from a snapshot; of 2^64 others one has the same, of 2^32 that differ in one value.
    pub fn digest(&self) -> u64 {
        self.list.digest().wrapping_add(self.sessions.digest()).wrapping_add(self.users.digest())
    }

    /// Bytes of the blocks of nodes and versions, those that wait to be freed included; the pages that the blocks lie in
    /// are some percent more. A key of 16 bytes with a value of 64 takes 154.7 on average (measured: see `tests::bytes_per_key`).
    pub fn bytes(&self) -> u64 {
        self.list.bytes() as u64 + self.expiries.bytes()
    }

    /// Old versions and nodes that wait to be unlinked or freed, because readers may need them or their turn has not
    /// come. What views hold back is not in it.
    pub fn backlog(&self) -> u64 {
        self.list.backlog() as u64
    }

    /// The newest value of `key`, published or not.
    pub fn get(&self, key: &[u8]) -> Option<Versioned<'_>> {
        self.list.found(key).map(|found| found.versioned)
    }

    /// When `key` ends by itself, if it exists.
    pub fn ends(&self, key: &[u8]) -> Option<Expiry> {
        self.list.found(key).map(|found| found.ends)
    }

    /// A reader for another thread. It may outlive the store. Panics beyond [`crate::limits::READERS_MAX`] readers.
    pub fn reader(&self) -> Reader {
        self.list.reader().expect("READERS_MAX counts all threads that read")
    }

    /// Opens a view of the published revision (C-21). `boot` is the random number of this process.
    pub fn open_view(&mut self, boot: u64) -> Result<ViewId, ViewsFull> {
        self.list.open_view(boot, Purpose::Client)
    }

    /// Opens a view for a snapshot of the published revision: it has places and a limit of its own. A `blocking` one has no
    /// limit and is never abandoned: whoever opens it holds writes back while [`Store::snapshot_held_bytes`] is above
    /// [`crate::limits::SNAPSHOT_VIEW_BYTES_MAX`] (C-21).
    pub fn open_snapshot_view(&mut self, boot: u64, blocking: bool) -> Result<ViewId, ViewsFull> {
        self.list.open_view(boot, if blocking { Purpose::BlockingSnapshot } else { Purpose::Snapshot })
    }

    /// Whether a view is open: not closed, not abandoned, and its list was not replaced.
    pub fn view_is_open(&self, view: ViewId) -> bool {
        self.list.view_is_open(view)
    }

    /// Bytes of old versions that only open views for snapshots hold back.
    pub fn snapshot_held_bytes(&self) -> u64 {
        self.list.snapshot_held_bytes() as u64
    }

    /// Closes a view; false if it was not open (closed before, or abandoned because it held too many bytes). Readers
    /// that found it open keep reading at it until their pin ends.
    pub fn close_view(&mut self, view: ViewId) -> bool {
        self.list.close_view(view)
    }

    /// Numbers about the views.
    pub fn views(&self) -> ViewCounts {
        self.list.view_counts()
    }

    fn over(mut built: Built, sessions: Sessions, users: Arc<Users>) -> Self {
        let (keys, expiries) = (built.keys(), built.take_expiries());
        let mut store = Self { list: skiplist::Writer::over(built), keys, expiries, sessions, users, results: None };
        store.list.users().put(&store.users);
        store.open_leases();
        store
    }

    /// Lets `execute` change keys or users, unless the write's session already has a result for it.
    #[inline]
    fn execute_once(
        &mut self,
        revision: Index,
        origin: Origin,
        execute: impl FnOnce(&mut Applying<'_>, &mut Arc<Users>) -> (Outcome, Option<transaction::Results>),
    ) -> Executed {
        let mut applying = Applying::new(&mut self.list, &mut self.expiries, revision, origin.log_time);
        let executed;
        (executed, self.results) =
            self.sessions.execute_once(origin, revision, || execute(&mut applying, &mut self.users));
        let keys = applying.keys;
        self.count(keys);
        executed
    }

    /// While memory is scarce: no view may hold more than so many bytes, whatever its own bound is.
    pub fn restrict_views(&mut self, bytes: usize) {
        self.list.restrict_views(bytes);
    }

    /// Sets how many bytes of old versions a view of a client may hold, and one of a snapshot: for those who want to reach the
    /// bounds ([`crate::limits::VIEW_BYTES_MAX`], [`crate::limits::SNAPSHOT_VIEW_BYTES_MAX`]) with little memory.
    pub fn set_view_bytes_max(&mut self, bytes: usize) {
        self.list.set_view_bytes_max(bytes);
    }
}
