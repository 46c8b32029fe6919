//! The key-value state machine: an ordered, multi-version map with one writer and lock-free readers.
//!
//! Every node applies the same committed entries to its own [`Store`], and must get the same results. The store
//! therefore reads no clock and no setting: time comes with each entry. A key's *revision* is the log index of the
//! entry that wrote it last.
//!
//! # A write and a read
//!
//! ```text
//!  raft thread                                   io thread
//!  store.execute_slice(revision, .., &command)   let pinned = reader.pin();
//!  store.publish(revision)                       if pinned.applied() >= read_index { pinned.get(key) }
//! ```
//!
//! 1. The raft thread owns the [`Store`]. [`Store::execute_slice`] checks the user's permission, and returns the stored
//!    result if the write's session has sent it before. Otherwise it links a new version of the key into the skip list.
//!    An entry that visits many keys pauses, and takes several calls (C-85).
//! 2. [`Store::publish`] makes all versions up to a revision visible at once, so no reader sees half an entry (C-19).
//! 3. Each io thread owns a [`Reader`]. It *pins* the published revision, and then reads without a lock.
//! 4. The writer frees a replaced version once no pin, no *view* and no history needs it. A view is a pin that lasts
//!    for a scan or a snapshot (C-21).
//!
//! # Where to read on
//!
//! | modules | subject |
//! |---|---|
//! | `execute`, `operations`, `transaction`, `program` | Applying a command. Begin here. |
//! | `skiplist`, `view` | The map, its versions and its readers. |
//! | [`sessions`], `expiries`, `named_leases` | Writes that are executed once, TTLs and leases. |
//! | `history`, `changes`, `cursor`, `timeline` | Old revisions, and the changes that watches deliver. |
//! | `users`, `access` | Users, roles and permissions, which are replicated like keys. |
//! | [`snapshot`], `digest` | The state as a file, and as a number that nodes compare. |
//! | `memory`, [`memory_policy`], `cost`, `defragment` | Keeping the state within the node's memory. |
//!
//! The rules are in the folder `contracts`.

mod access;
mod changes;
mod cost;
mod cursor;
mod defragment;
mod digest;
#[cfg(all(test, not(loom)))]
mod digest_tests;
mod execute;
mod expiries;
#[cfg(all(test, not(loom)))]
mod expiry_tests;
mod fifo;
#[cfg(test)]
#[cfg_attr(loom, allow(dead_code, reason = "most tests that use them are left out"))]
mod for_tests;
mod history;
#[cfg(all(test, not(loom)))]
mod history_tests;
pub mod limits;
#[cfg(all(test, loom))]
mod loom_tests;
mod memory;
pub mod memory_policy;
#[cfg(all(test, not(loom), not(feature = "global-memory")))]
mod memory_tests;
#[cfg(all(test, not(loom)))]
mod model_tests;
mod named_leases;
mod numbers;
mod operations;
mod outcome;
mod outcome_codec;
mod program;
pub mod provisional;
#[cfg(all(test, not(loom)))]
mod replace_tests;
mod restored;
pub mod sessions;
pub mod size;
mod skiplist;
pub mod snapshot;
mod stamps;
#[cfg(all(test, not(loom)))]
mod stress_tests;
mod sync;
mod table;
mod tables;
#[cfg(all(test, not(loom)))]
mod tests;
mod timeline;
mod transaction;
mod users;
mod view;

use std::sync::Arc;

use base::pool::CountedHeap;
use defragment::Defragmentation;
use execute::Unfinished;
use expiries::Expiries;
pub use expiries::{Deadlines, expiry_bytes};
use protocol::command::SINGLE_WRITE_LEVEL;
use protocol::configuration::RECORDED_LEVEL;
use protocol::downtime::KeyClock;
use protocol::reply::OpenLease;
pub use protocol::reply::{Item, Versioned};
use protocol::request::ViewId;
use protocol::transaction::Expiry;
use protocol::transaction::LARGE_LEVEL;
use protocol::{Index, LogTime, SessionId, UserId};

use sessions::Sessions;
use tables::Tables;
use view::Purpose;

pub use changes::{ChangeCounts, Changes, Gap, RecordedChange};
pub use cursor::{Cursor, Revised, Window};
pub use defragment::MOVE_RESERVE_BYTES;
pub use history::{Bounds, HistoryLimit, HistorySize, KeyChange, OmittedValue};
pub use memory::{Hold, REMOVAL_BYTES, ReaderLimits, RemovalCount, StoreMemory, UNCOUNTED_BYTES};
pub use named_leases::{NamedLeaseQuery, NamedLeases};
pub use numbers::integer;
pub use operations::Found;
pub use outcome::{Executed, Fate, Outcome, Refusal, Reply};
pub use program::property;
pub use restored::{Contents, Features, LARGE_RECORDED_LEVEL, Restored};
pub use sessions::{CapturedSessions, RESULT_BYTES_MAX, SESSION_BYTES, Session, SessionError};
pub use skiplist::{
    Builder, Built, History, LoggedChange, OutOfOrder, Pinned, Range, Reader, ReplacedList as Retired, ViewPinned,
    WithExpiry, write_bytes_max,
};
pub use stamps::{Jump, Run, StampRecord, StampRecords, Stamps};
pub use timeline::{Timeline, expiry_at};
pub use transaction::{Paused, PausedRun, RangeCounts, read, upper_bound};
pub use users::{Prediction, Users, UsersRefusal};
pub use view::{ViewCounts, ViewsFull};

/// The state machine's writer; owned by the raft thread.
pub struct Store {
    list: skiplist::Writer,
    keys: u64,
    /// The number of keys before the last entry that has begun to be applied.
    keys_before_entry: u64,
    /// The index of expiring keys.
    expiries: Expiries,
    sessions: Sessions,
    /// The memory of `expiries` and `sessions`.
    table_heap: CountedHeap,
    defragmentation: Defragmentation,
    users: Arc<Users>,
    stamps: stamps::Recorder,
    /// The step results of the last transaction, kept until [`Store::take_results`] is called.
    results: Option<Arc<[u8]>>,
    /// The entry that is partly applied, if any.
    unfinished: Option<Box<Unfinished>>,
    /// The number of keys that ranges and closed leases may visit between two publications, and how many of those are left.
    slice_keys: u64,
    allowance: u64,
    /// The memory that the steps of the current entry may take.
    grant: cost::Grant,
    /// See [`Features::level`].
    level: u32,
    /// See [`Features::has_large`].
    has_large: bool,
    downtime_ms: u64,
    /// The part of it that was counted after the last entry with the time.
    undated_downtime_ms: u64,
}

impl Default for Store {
    fn default() -> Self {
        Self::new()
    }
}

impl Store {
    /// An empty store, applied up to index 0.
    pub fn new() -> Self {
        Self::over(Builder::new().finish(Index(0)), Arc::default())
    }

    /// Creates a store from a snapshot at startup. A snapshot restored from a backup has a [`provisional`] position that precedes the start of
    /// the cluster's log. In that case, the store's revision advances to the start of the log.
    pub fn restore(restored: Restored) -> Self {
        let mut store = Self::over(restored.built, restored.users);
        store.begin_at(restored.position.id.index, restored.position.log_time);
        store
    }

    /// Atomically replaces the state with that of a snapshot (C-19). Readers see either the old state or the new state with its
    /// revision. All views are closed, and a partly applied entry is dropped. The snapshot must be newer than the published revision. Returns the old list, to be freed on
    /// another thread (C-20).
    pub fn replace(&mut self, restored: Restored) -> Retired {
        let index = restored.position.id.index;
        assert!(index == restored.built.applied(), "a list of {} at position {index}", restored.built.applied());
        let mut built = restored.built;
        (self.keys, self.level, self.unfinished) = (built.keys(), built.level, None);
        (self.has_large, self.downtime_ms, self.undated_downtime_ms) = (built.has_large, built.downtime_ms, 0);
        self.stop_moving_tables();
        let loaded = built.take_tables();
        let old_tables = Tables {
            heap: std::mem::replace(&mut self.table_heap, loaded.heap),
            expiries: std::mem::replace(&mut self.expiries, loaded.expiries),
            sessions: self.sessions.replace(loaded.sessions),
        };
        let before = std::mem::replace(&mut self.users, restored.users);
        Arc::make_mut(&mut self.users).follow_after_gap(&before);
        self.list.users().put(&self.users);
        let stamps = std::mem::take(&mut built.stamps);
        // Readers of the new list need its stamps, but only that list has the bounds to trim them to.
        *self.list.stamps().lock() = stamps.clone();
        let retired = self.list.replace(built, old_tables);
        self.replace_stamps(stamps);
        retired
    }

    pub fn change_counts(&self) -> ChangeCounts {
        self.list.counts
    }

    /// Advances log time for a committed entry that has no command.
    pub fn pass(&mut self, log_time: LogTime) {
        self.sessions.expire(log_time);
    }

    /// Enables the features of `level`, the feature level of the configuration at `revision`.
    pub fn reach_level(&mut self, revision: Index, level: u32) {
        if level >= SINGLE_WRITE_LEVEL {
            self.sessions.enable_singles(revision);
        }
        if level >= RECORDED_LEVEL {
            self.has_large = self.may_have_large_values() && level.max(self.level) >= LARGE_RECORDED_LEVEL;
            self.level = self.level.max(level);
            self.stamps.end_run();
        }
    }

    /// See [`Features::level`]. A rule that changes the result of an entry applies only from the level that has it.
    pub fn level(&self) -> u32 {
        self.level
    }

    /// Whether the memory for a copy of a value must suffice for a large one (C-260). The state does not record that
    /// below [`LARGE_RECORDED_LEVEL`].
    #[inline]
    pub fn may_have_large_values(&self) -> bool {
        self.has_large || (LARGE_LEVEL..LARGE_RECORDED_LEVEL).contains(&self.level)
    }

    /// The length that no value of this state exceeds.
    #[inline]
    pub fn value_bytes_max(&self) -> usize {
        limits::value_bytes_max(if self.may_have_large_values() { LARGE_LEVEL } else { 0 })
    }

    /// The sum of the outages that the TTLs of keys have counted (C-366).
    pub fn downtime_ms(&self) -> u64 {
        self.downtime_ms
    }

    /// The clocks of the keys' deadlines at a log time.
    #[inline]
    pub fn clock(&self, log_time: LogTime) -> KeyClock {
        KeyClock { log_time, downtime_ms: self.downtime_ms }
    }

    /// Lists one page of the leases with ids above `after`, as of `log_time`. Administrators see all leases; other users see the leases
    /// that they may use.
    pub fn leases(&self, user: UserId, after: SessionId, log_time: LogTime) -> impl Iterator<Item = OpenLease> + '_ {
        let lease = move |(id, ttl_ms, expiry): (SessionId, u64, LogTime)| OpenLease {
            id,
            ttl_ms,
            left_ms: expiry.0.saturating_sub(log_time.0).min(ttl_ms),
            keys: self.expiries.owned_by(id).unwrap_or(0) as u64,
        };
        let user = if self.users.is_admin(user) { UserId::LOCAL } else { user };
        let is_visible = move |(id, ..): &(SessionId, u64, LogTime)| self.may_see_lease(user, *id);
        self.sessions.leases_after(user, after).filter(is_visible).take(crate::limits::LEASES_PER_PAGE).map(lease)
    }

    /// The user who opened a lease, its name or 0, and its keys in ascending order.
    pub fn lease_details(&self, lease: SessionId) -> (UserId, u64, impl Iterator<Item = &[u8]>) {
        let (name, keys) = self.expiries.name_and_keys(lease);
        (self.sessions.owner(lease, protocol::Sequence(0)).unwrap_or(UserId::ANONYMOUS), name, keys)
    }

    /// Prefetches up to [`crate::limits::WARM_KEYS`] keys that the next commands will look up, to reduce cache misses. Has no visible
    /// effect.
    pub fn warm<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) {
        self.list.warm(keys);
    }

    /// Takes the step results of the last executed transaction, encoded as in a reply.
    pub fn take_results(&mut self) -> Option<Arc<[u8]>> {
        self.results.take()
    }

    /// Starts recording key changes for [`Store::take_changes`].
    pub fn record(&mut self) {
        self.list.record();
    }

    /// Makes the recorded changes include their values from now on. Until then they do so only while history is off, because
    /// the history has the values, and copying them would take a good part of the time of a write.
    pub fn record_values(&mut self) {
        self.list.are_values_wanted = true;
    }

    /// Leaves out of the recorded changes each revision that has more than this many bytes of them.
    pub fn limit_recording(&mut self, revision_bytes_max: usize) {
        self.list.limit_recording(revision_bytes_max);
    }

    /// Limits the growth of the writer's cache of rewritten keys, which is outside the counted heap.
    pub fn limit_shortcuts(&mut self, bytes_max: usize) {
        self.list.shortcut_bytes_max = bytes_max;
    }

    /// Takes the key changes since the previous call. All of them are published. The list is empty if recording is off.
    pub fn take_changes(&mut self) -> Changes {
        self.list.take_changes()
    }

    /// The log time at which the next key or lease expires unless it is renewed. A [`Command::RemoveEnded`] is due then (C-50).
    pub fn next_expiry(&self) -> Option<LogTime> {
        [self.next_deadline(), self.sessions.first_lease_expiry()].into_iter().flatten().min()
    }

    /// The same for the keys that have a TTL of their own.
    pub fn next_deadline(&self) -> Option<LogTime> {
        self.expiries.next_deadline(self.downtime_ms)
    }

    /// Whether a key has a TTL that counts outages.
    pub fn has_deadlines_in_key_time(&self) -> bool {
        self.expiries.has_deadlines_in_key_time()
    }

    pub fn deadlines(&self) -> Deadlines {
        self.expiries.summary(self.downtime_ms)
    }

    /// Whether more keys are past their deadline than a single entry can remove.
    pub fn has_expiry_backlog(&self, log_time: LogTime) -> bool {
        self.expiries.expired(self.clock(log_time)).nth(crate::limits::KEYS_EXPIRED_PER_ENTRY).is_some()
    }

    /// The properties that decide which versions of raftkv can read this state.
    pub fn features(&self) -> Features {
        let has_expiry = !self.expiries.is_empty() || self.sessions.has_transacted() || self.sessions.has_singles();
        let Store { level, downtime_ms, has_large, .. } = *self;
        Features { has_expiry, level, history: self.history_bounds(), downtime_ms, has_large }
    }

    /// Captures all sessions for a snapshot, in constant time (C-22).
    pub fn capture_sessions(&self) -> CapturedSessions {
        self.sessions.capture()
    }

    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Publishes all writes up to `applied` (C-19). Call this after every entry, including entries that write nothing, and between the
    /// slices of an entry. Also frees a bounded
    /// number of old versions (C-20). Each call can free more versions than the entry created, so any backlog shrinks.
    pub fn publish(&mut self, applied: Index) {
        self.list.users().put(&self.users);
        self.share_stamps();
        self.allowance = self.slice_keys;
        let keys = if self.is_unfinished() { self.keys_before_entry } else { self.keys };
        self.list.publish(applied.0, keys, self.is_unfinished());
    }

    /// Frees a bounded number of old versions (C-20), as [`Store::publish`] does. Call this while there are no writes.
    pub fn reclaim(&mut self) {
        self.list.reclaim(crate::limits::RECLAIM_IDLE_STEPS);
    }

    /// Whether some old versions still have to be freed, not counting those that open views hold. If so, call [`Store::reclaim`] again later.
    pub fn is_reclaiming(&self) -> bool {
        self.list.is_reclaiming()
    }

    /// The published revision.
    pub fn applied(&self) -> Index {
        Index(self.list.applied())
    }

    /// The number of keys, including unpublished writes.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// The state digest as of the last executed entry, published or not (C-43). Equal states have equal digests, whether they came
    /// from the log or from a snapshot. Different states collide with probability 2^-64, or 2^-32 if they differ in only one value.
    pub fn digest(&self) -> u64 {
        let parts = [self.list.digest(), self.sessions.digest(), self.users.digest(), self.stamps.digest()];
        let of_downtime = if self.downtime_ms == 0 { 0 } else { digest::hash([self.downtime_ms, 0, 0, 1]) };
        parts.into_iter().fold(of_downtime, u64::wrapping_add)
    }

    /// The charges for all allocated blocks: nodes, versions and tables, including those that are waiting to be freed.
    /// A 16-byte key with a 64-byte value takes 159 bytes on average (measured by `tests::bytes_per_key`).
    pub fn bytes(&self) -> u64 {
        (self.list.bytes() + self.table_heap.bytes()) as u64 + self.stamps.bytes()
    }

    /// The number of old versions and nodes that [`Store::reclaim`] will unlink or free once the current pins have ended. What views,
    /// snapshots and readers hold is not counted.
    pub fn backlog(&self) -> u64 {
        self.list.backlog() as u64
    }

    /// The newest value of `key`, published or not.
    pub fn get(&self, key: &[u8]) -> Option<Versioned<'_>> {
        self.list.found(key).map(|found| found.versioned)
    }

    /// The expiry of `key`, or `None` if the key does not exist.
    pub fn ends(&self, key: &[u8]) -> Option<Expiry> {
        self.list.found(key).map(|found| found.ends)
    }

    /// Creates a reader for another thread. The reader may outlive the store. Panics beyond [`crate::limits::READERS_MAX`] readers.
    pub fn reader(&self) -> Reader {
        self.list.reader().expect("READERS_MAX counts all threads that read")
    }

    /// Opens a view of the published revision (C-21). `boot` is the random number that identifies this process.
    pub fn open_view(&mut self, boot: u64) -> Result<ViewId, ViewsFull> {
        self.list.open_view(boot, Purpose::Client)
    }

    /// Opens a view of the published revision for a snapshot. Snapshot views have their own slots, and no byte limit: the caller delays
    /// writes instead (C-21).
    pub fn open_snapshot_view(&mut self, boot: u64) -> Result<ViewId, ViewsFull> {
        self.list.open_view(boot, Purpose::Snapshot)
    }

    /// Whether a view is open: not closed, not abandoned, and its list was not replaced.
    pub fn view_is_open(&self, view: ViewId) -> bool {
        self.list.view_is_open(view)
    }

    /// Bytes of old versions that are retained only for open snapshot views.
    pub fn snapshot_held_bytes(&self) -> u64 {
        let of_sessions = if self.are_sessions_shared() { self.memory_of_tables().held } else { 0 };
        self.list.snapshot_held_bytes() + of_sessions
    }

    /// Bytes of old versions that are retained for all other views.
    pub fn client_held_bytes(&self) -> u64 {
        self.list.client_held_bytes()
    }

    /// Closes a view. Returns false if it was already closed, or abandoned for holding too many bytes. Readers that found the view
    /// open can keep using it until they release their pin.
    pub fn close_view(&mut self, view: ViewId) -> bool {
        self.list.close_view(view)
    }

    pub fn views(&self) -> ViewCounts {
        self.list.view_counts()
    }

    fn over(mut built: Built, users: Arc<Users>) -> Self {
        let keys = built.keys();
        let (level, has_large, downtime_ms) = (built.level, built.has_large, built.downtime_ms);
        let Tables { heap: table_heap, expiries, sessions } = built.take_tables();
        let stamps = std::mem::take(&mut built.stamps);
        let (list, slice_keys) = (skiplist::Writer::over(built), crate::limits::SLICE_KEYS);
        let mut store = Self {
            list,
            keys,
            keys_before_entry: keys,
            expiries,
            sessions,
            table_heap,
            defragmentation: Defragmentation::default(),
            users,
            stamps: stamps::Recorder::default(),
            results: None,
            unfinished: None,
            slice_keys,
            allowance: slice_keys,
            grant: cost::Grant::default(),
            level,
            has_large,
            downtime_ms,
            undated_downtime_ms: 0,
        };
        store.list.users().put(&store.users);
        store.replace_stamps(stamps);
        store
    }

    /// Sets how many bytes of old versions a client view may hold. This lets tests reach [`crate::limits::VIEW_BYTES_MAX`] with little
    /// memory.
    pub fn set_view_bytes_max(&mut self, bytes: usize) {
        self.list.set_view_bytes_max(bytes);
    }
}
