//! The thread that owns the log's files ([`LogWriter`]). Messages that depend on a sync travel inside their append, and leave this thread
//! only after the sync (C-10). A failed sync exits the process (C-6).

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use base::mailbox::{Parking, Sender, ThreadPark};
use base::metrics::{Counter, Measure, Recorder};
use base::time::{Span, Time};
use crossbeam_channel::Receiver;
use engine::node::log_writer::LogWriter;
use engine::replica::Published;
use log::{info, warn};
use migration_node::takeover::Takeover;
use protocol::message::Envelope;
use protocol::reply::Role;
use protocol::{Entry, Index};
use raft::{Append, AppendSequence};
use storage::wal::{Preparer, Wal, WalError, WriteStats, Writes};

use crate::background::{Background, Task};
use crate::logging::throttle::EventThrottle;
use crate::runtime::plumbing::threads::{Running, ThreadHandle, spawn};
use crate::runtime::shared::log_rate::LogRate;
use crate::runtime::shared::process::Process;
use crate::{limits, logging, system};

/// An append queued for the wal thread.
pub(super) struct Queued {
    append: Append,
    /// When the raft thread handed it over.
    at: Time,
}

/// The raft thread's end of the queue of appends.
///
/// A mailbox would not do: during a sync the wal thread returns no batch, so later appends would stay with the sender
/// and miss the next sync. This queue is lock-free too, and Raft bounds what is in it (C-26, C-27).
pub(super) struct Appends {
    sender: crossbeam_channel::Sender<Queued>,
    wal_thread: Arc<Parking>,
}

/// A durable append, returned to the raft thread.
pub(super) struct Persisted {
    pub(super) sequence: AppendSequence,
    /// Messages that waited for the sync and may now be sent.
    pub(super) waiting: Vec<Envelope>,
    /// The append's emptied vector, for reuse.
    pub(super) entries: Vec<Entry>,
    /// The time from being queued until its group commit began, in microseconds.
    pub(super) queue_us: u32,
    /// The duration of the group commit, in microseconds.
    pub(super) sync_us: u32,
}

pub(super) struct WalLoop {
    writer: LogWriter,
    /// A group is copied into a buffer that is kept, which the window of a larger leader must not enlarge (C-27).
    group_bytes_max: usize,
    appends: Receiver<Queued>,
    persisted: Sender<Vec<Persisted>>,
    handle: ThreadHandle<Arc<ThreadPark>>,
    /// Wakes the bulk worker when a segment must be prepared or recycled.
    bulk_worker: Arc<Parking>,
    recorder: Recorder,
    background: Background,
    log_rate: Arc<LogRate>,
    /// Throttles the warning about the pauses that `log_rate` causes.
    pauses: EventThrottle,
    /// How long the last group commit took.
    last_sync: Span,
    /// Present until the node stores its cluster identity, if it has converted etcd's data.
    takeover: Option<Takeover>,
}

/// An append whose data was added to the current group commit. Holds the fields that are still needed after the sync.
struct InGroup {
    sequence: AppendSequence,
    waiting: Vec<Envelope>,
    entries: Vec<Entry>,
    at: Time,
}

impl Appends {
    /// Creates the queue to the thread that sleeps in `wal_thread`.
    pub(super) fn to(wal_thread: Arc<Parking>) -> (Appends, Receiver<Queued>) {
        let (sender, receiver) = crossbeam_channel::unbounded();
        (Appends { sender, wal_thread }, receiver)
    }

    pub(super) fn send(&self, append: Append) {
        self.sender.send(Queued { append, at: system::now() }).expect("the wal thread stops after the raft thread");
        self.wal_thread.notify();
    }
}

impl WalLoop {
    /// Creates the loop. `bulk_worker` wakes the thread that prepares segments.
    pub(super) fn new(
        handle: ThreadHandle<Arc<ThreadPark>>,
        wal: Wal,
        (appends, persisted): (Receiver<Queued>, Sender<Vec<Persisted>>),
        bulk_worker: Arc<Parking>,
        process: &Process,
    ) -> WalLoop {
        let (recorder, background) = (process.recorder(), process.background.clone());
        WalLoop {
            writer: LogWriter::new(wal),
            group_bytes_max: process.config.budgets.uncommitted,
            appends,
            persisted,
            handle,
            bulk_worker,
            recorder,
            background,
            log_rate: process.log_rate.clone(),
            pauses: EventThrottle::default(),
            last_sync: Span::ZERO,
            takeover: None,
        }
    }

    pub(super) fn with_takeover(self, takeover: Option<Takeover>) -> WalLoop {
        WalLoop { takeover, ..self }
    }

    /// `is_removed` says whether the node has been removed from its cluster.
    pub(super) fn spawn(
        mut self,
        published: Arc<Published>,
        is_removed: impl FnOnce() -> bool + Send + 'static,
    ) -> io::Result<Running> {
        spawn("wal", self.handle.stop.clone(), move || {
            self.writer.begin_run().unwrap_or_else(|error| fail(&error));
            self.run(|| published.durable_commit());
            self.writer.note_committed(system::now(), published.durable_commit());
            // The raft thread has ended, so the role and the term belong together.
            let led = (published.role() == Role::Leader).then(|| published.term());
            match self.writer.close(led) {
                Ok(()) => {}
                // The deployer of a removed node deletes its data without waiting for it to exit.
                Err(error) if is_removed() => info!("the log of this removed node was not closed: {error}"),
                Err(error) => fail(&error),
            }
        })
    }

    /// Runs until the thread is asked to stop and has written all queued appends that it can.
    fn run(&mut self, committed: impl Fn() -> Index) {
        let mut written = WriteAmplification::new(self.writer.write_stats());
        let preparer = self.writer.preparer();
        let mut group = Vec::new();
        let mut queue = VecDeque::new();
        let mut last_commit = system::now();
        let mut logged = None;
        loop {
            self.log_write_mode(&mut logged);
            self.take(&mut queue, &mut group);
            // This follows the appends, because a refusal must be stored with the index that it protects (C-284).
            self.writer.note_committed(system::now(), committed());
            if group.is_empty() {
                if self.handle.stop.is_asked() {
                    return;
                }
                self.rest(last_commit, &mut written);
                continue;
            }
            let Some((committed, bytes)) = self.commit(&mut group) else {
                if self.handle.stop.is_asked() {
                    return; // nothing in the group has been acknowledged
                }
                self.wait_for_space(&mut queue);
                continue;
            };
            last_commit = committed;
            if self.writer.note_commit(committed, self.last_sync) {
                self.persisted.flush();
                self.writer.mark_end().unwrap_or_else(|error| fail(&error));
            }
            self.wake_preparer(&preparer);
            written.check(&mut self.recorder, &self.writer, last_commit, false);
            self.log_rate.count(bytes);
            self.keep_rate(bytes);
            self.await_check();
        }
    }

    /// Waits while the log has used up what the last check of the disk has granted. A long wait counts as a stall.
    fn await_check(&mut self) {
        while self.log_rate.awaits_check() && !self.handle.stop.is_asked() {
            self.persisted.flush();
            if self.pauses.record(system::now(), 1).is_some() {
                warn!("writes wait for the next check of the free disk space: the disk is slow, or nearly full");
            }
            self.sleep_before_retry();
        }
    }

    /// Pauses after a commit of `bytes` if the log's rate is limited.
    #[allow(clippy::disallowed_methods, reason = "the pause waits for no condition, and no append may end it")]
    fn keep_rate(&mut self, bytes: u64) {
        let pause = self.log_rate.pause_after(bytes, self.last_sync);
        if pause > Span::ZERO {
            self.persisted.flush();
            if self.pauses.record(system::now(), 1).is_some() {
                warn!(
                    "disk space is short, so writes are slowed down until the next snapshot is complete; slow \
                     requests show this as stage=sync: give the data directory more space"
                );
            }
            std::thread::sleep(pause.into());
        }
    }

    /// Logs whether direct I/O is used, once the first segment exists and whenever that changes.
    fn log_write_mode(&self, logged: &mut Option<Writes>) {
        let writes = self.writer.wal().writes();
        match writes.filter(|_| std::mem::replace(logged, writes) != writes) {
            Some(Writes::Direct) => info!("the log is written with direct I/O"),
            Some(Writes::Cached) => info!("the log is written through the page cache"),
            None => {}
        }
    }

    /// Moves queued appends into the group, up to the limit for one sync.
    fn take(&mut self, queue: &mut VecDeque<Queued>, group: &mut Vec<InGroup>) {
        queue.extend(self.appends.try_iter());
        self.writer.limit_group(self.group_limit(queue));
        while !self.writer.is_full() {
            let Some(Queued { append, at }) = queue.pop_front() else { return };
            self.recorder.add(Counter::Appends, (!append.is_probe()).into());
            self.recorder.add(Counter::EntriesAppended, append.entries.len() as u64);
            if let Some(takeover) = self.takeover.take_if(|_| append.identity.is_some()) {
                crate::runtime::lifecycle::takeover::finish(takeover);
            }
            self.writer.join(&append).unwrap_or_else(|error| fail(&error));
            let Append { sequence, mut entries, waiting, .. } = append;
            entries.clear();
            group.push(InGroup { sequence, waiting, entries, at });
        }
    }

    /// A limited rate needs small groups. These empty the queue too slowly for a vote or a stop.
    fn group_limit(&self, queue: &VecDeque<Queued>) -> usize {
        let is_urgent = || self.handle.stop.is_asked() || queue.iter().any(|queued| queued.append.hard_state.is_some());
        let paced = self.log_rate.group_bytes_max(self.last_sync).filter(|_| !is_urgent());
        paced.map_or(self.group_bytes_max, |paced| paced.min(self.group_bytes_max))
    }

    /// Commits the group, returns its appends to the raft thread, and returns the completion time and the bytes
    /// appended. If the disk is full, returns `None` and leaves the group unchanged.
    fn commit(&mut self, group: &mut Vec<InGroup>) -> Option<(Time, u64)> {
        let start = system::now();
        let synced = match self.writer.commit() {
            Ok(synced) => synced,
            Err(error) => {
                self.is_full_or_fail(&error);
                return None;
            }
        };
        let end = system::now();
        self.background.succeeded(Task::WriteLog);
        self.last_sync = end - start;
        let sync_us = micros(self.last_sync);
        self.recorder.add(Counter::Syncs, u64::from(synced.syncs));
        self.recorder.add(Counter::BytesAppended, synced.bytes);
        self.recorder.measure(Measure::SyncUs, u64::from(sync_us));
        self.recorder.measure(Measure::GroupAppends, group.len() as u64);
        for InGroup { sequence, waiting, entries, at } in group.drain(..) {
            let queue_us = micros(start - at);
            self.recorder.measure(Measure::QueueUs, u64::from(queue_us));
            self.persisted.batch().push(Persisted { sequence, waiting, entries, queue_us, sync_us });
        }
        self.persisted
            .flush_deferrable(|batch| batch.iter().all(|persisted| persisted.waiting.is_empty()).then_some(0));
        self.writer.shorten().unwrap_or_else(|error| fail(&error));
        Some((end, synced.bytes))
    }

    /// Records a full disk, which the node treats like a stalled disk (C-41a). Any other error exits the process.
    fn is_full_or_fail(&self, error: &WalError) {
        if !error.is_no_space() {
            fail(error);
        }
        if self.background.failure(Task::WriteLog).is_none() {
            warn!("log writes are waiting for free disk space: {error}");
        }
        self.background.failed(Task::WriteLog, error);
    }

    /// Removes segments that snapshots cover, then sleeps before the write is retried.
    fn wait_for_space(&mut self, queue: &mut VecDeque<Queued>) {
        self.persisted.flush();
        if let Err(error) = self.writer.free_space(queue.iter_mut().map(|queued| &mut queued.append)) {
            self.is_full_or_fail(&error);
        }
        self.sleep_before_retry();
    }

    fn sleep_before_retry(&mut self) {
        let stop = &self.handle.stop;
        if self.handle.parking.may_sleep(|| !stop.is_asked()) {
            self.handle.wait.sleep(Some(Duration::from_millis(limits::NO_SPACE_RETRY_MS)));
        }
        self.handle.parking.awake();
    }

    /// Handles an idle log. After a quiet period, records that earlier writes were synced (C-3, C-200).
    /// Otherwise sleeps.
    fn rest(&mut self, last_commit: Time, written: &mut WriteAmplification) {
        self.persisted.flush();
        let now = system::now();
        // A write that arrives during the confirmation waits for it, so a slow disk must be idle for longer.
        let confirm_due = self.writer.confirm_due(last_commit).map(|due| due.max(last_commit + self.last_sync));
        if confirm_due.is_some_and(|end| now >= end) {
            if let Err(error) = self.writer.confirm() {
                self.is_full_or_fail(&error);
                return self.wait_for_space(&mut VecDeque::new());
            }
            return written.check(&mut self.recorder, &self.writer, now, true);
        }
        let due = confirm_due.into_iter().chain(self.writer.update_due()).min();
        let timeout = due.map(|end| Duration::from(end.since(now)));
        let (appends, persisted, stop) = (&self.appends, &self.persisted, &self.handle.stop);
        if self.handle.parking.may_sleep(|| appends.is_empty() && !persisted.can_flush() && !stop.is_asked()) {
            self.handle.wait.sleep(timeout);
        }
        self.handle.parking.awake();
    }

    fn wake_preparer(&self, preparer: &Preparer) {
        if preparer.needed() {
            self.bulk_worker.notify();
        }
    }
}

/// Exits immediately after a fatal log error, before the process can send anything else (C-6).
pub(super) fn fail(error: &WalError) -> ! {
    logging::write_stderr(format_args!("the log cannot be written: {error}"));
    logging::exit_process_immediately(error.exit_code())
}

fn micros(span: Span) -> u32 {
    u32::try_from(span.as_micros()).unwrap_or(u32::MAX)
}

/// Compares the bytes written to the disk with the bytes appended. A page cache with large folios turns a small append into a
/// megabyte of writes. A change of kernel or file system can bring this problem back at any time.
struct WriteAmplification {
    counted: WriteStats,
    checked_at: Time,
    warned: bool,
}

impl WriteAmplification {
    fn new(stats: WriteStats) -> WriteAmplification {
        WriteAmplification { counted: stats, checked_at: Time(0), warned: false }
    }

    /// Counts the bytes written since the last check. Runs at most a few times per second, because it needs a system call.
    fn check(&mut self, recorder: &mut Recorder, writer: &LogWriter, now: Time, quiet: bool) {
        if !quiet && now - self.checked_at < Span::millis(500) {
            return;
        }
        self.checked_at = now;
        let stats = writer.write_stats();
        let since = |now: Option<u64>, before: Option<u64>| now.zip(before).map_or(0, |(now, before)| now - before);
        let written = since(stats.disk_bytes, self.counted.disk_bytes);
        let syncs = stats.syncs - self.counted.syncs;
        let appended = stats.appended_bytes - self.counted.appended_bytes;
        self.counted = stats;
        recorder.add(Counter::BytesWritten, written);
        let expected = appended + syncs * storage::limits::DISK_BYTES_PER_SYNC;
        if syncs >= 16 && written > expected * 4 && !self.warned {
            self.warned = true;
            warn!(
                "{syncs} syncs of {appended} appended bytes made the disk write {written} bytes, where {expected} were \
                 expected: this kernel and file system handle small appends inefficiently"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use base::disk::{Disk, VirtualDisk};
    use base::metrics::Metrics;
    use protocol::format::{ClusterIdentity, HardState, Member};
    use protocol::message::Message;
    use protocol::{ClusterId, EntryKind, Incarnation, NodeId, Position, Term};
    use storage::wal::Options;

    use super::*;
    use crate::runtime::plumbing::threads;

    fn vote(term: u64) -> Queued {
        let envelope = Envelope {
            cluster: ClusterId(1),
            incarnation: Incarnation(1),
            from: NodeId(0),
            to: NodeId(1),
            term: Term(term),
            message: Message::RequestVoteReply { granted: true },
        };
        let hard_state = HardState { term: Term(term), vote: Some(NodeId(1)), lease_span_us: 0 };
        let append =
            Append { hard_state: Some(hard_state), waiting: vec![envelope], ..Append::empty(AppendSequence(term)) };
        Queued { append, at: system::now() }
    }

    fn wal_loop(
        handle: ThreadHandle<Arc<ThreadPark>>,
        wal: Wal,
        (appends, persisted): (Receiver<Queued>, Sender<Vec<Persisted>>),
        metrics: &Metrics,
    ) -> WalLoop {
        WalLoop {
            log_rate: Arc::new(LogRate::new(Span::millis(base::limits::ELECTION_TIMEOUT_MIN_MS))),
            pauses: EventThrottle::default(),
            last_sync: Span::ZERO,
            takeover: None,
            writer: LogWriter::new(wal),
            group_bytes_max: usize::MAX,
            appends,
            persisted,
            handle,
            bulk_worker: ThreadHandle::in_park().parking,
            recorder: metrics.recorder(),
            background: Background::default(),
        }
    }

    /// The appends are sent one by one, as they are while the thread is in a sync.
    #[test]
    fn queued_appends_form_one_group_and_return_in_order_with_their_messages_c10() {
        let disk = Disk::virtual_(VirtualDisk::new());
        let dir = Path::new("/data");
        let (wal, _) = Wal::open(&disk, dir, Options::new(NodeId(0), 7)).expect("a new directory");
        let (handle, raft) = (ThreadHandle::in_park(), ThreadHandle::in_park());
        let (appends, appends_in) = Appends::to(handle.parking.clone());
        let (persisted, mut persisted_in) = handle.link_to::<Vec<Persisted>, _>(&raft);
        for term in 1..=50 {
            appends.send(vote(term).append);
        }
        let metrics = Metrics::default();
        handle.stop.ask(); // exits once the queue is empty
        wal_loop(handle, wal, (appends_in, persisted), &metrics).run(Index::default);

        let batch = persisted_in.take().expect("all came back");
        let came_back: Vec<(u64, Term)> =
            batch.iter().map(|persisted| (persisted.sequence.0, persisted.waiting[0].term)).collect();
        assert_eq!(came_back, (1..=50).map(|term| (term, Term(term))).collect::<Vec<_>>());
        assert!(metrics.quantiles(Measure::GroupAppends, &[1.0])[0] >= 48, "one group");
        drop(batch);
        let (_, recovered) = Wal::open(&disk, dir, Options::new(NodeId(0), 8)).expect("the directory again");
        assert_eq!(recovered.meta.hard_state.term, Term(50));
    }

    fn formed_wal() -> Wal {
        let disk = Disk::virtual_(VirtualDisk::new());
        let options = Options { segment_bytes: 64 * 1024, ..Options::new(NodeId(0), 7) };
        let (mut wal, _) = Wal::open(&disk, Path::new("/data"), options).expect("a new directory");
        let member = Member {
            id: NodeId(0),
            incarnation: Incarnation(1),
            client_address: "node:7400".to_owned(),
            peer_address: "node:7401".to_owned(),
        };
        let identity = ClusterIdentity { cluster: ClusterId(1), members: vec![member] };
        wal.push(None, Some(&identity), &[]).expect("the first identity");
        wal.commit().expect("the disk works");
        wal
    }

    /// Counterexample: groups are larger than the longest pause makes up for, so the log outruns a slow snapshot.
    #[test]
    fn a_limited_rate_limits_the_size_of_a_group_c41c() {
        let handle = ThreadHandle::in_park();
        let raft = ThreadHandle::in_park();
        let (appends, appends_in) = Appends::to(handle.parking.clone());
        let (persisted, _persisted_in) = handle.link_to::<Vec<Persisted>, _>(&raft);
        let mut last = Position::origin(ClusterId(1));
        for sequence in 1..=10 {
            let entry = Entry::after(&last, Term(1), EntryKind::Command, vec![7; 1_000]);
            last = entry.header.position();
            let append = Append { entries: vec![entry], ..Append::empty(AppendSequence(sequence)) };
            appends.send(append);
        }
        let mut wal_loop = wal_loop(handle, formed_wal(), (appends_in, persisted), &Metrics::default());
        let mut queue = VecDeque::new();
        let mut group = Vec::new();
        wal_loop.log_rate.limit(Some(1));
        let longest_pause = wal_loop.log_rate.pause_after(1, Span::ZERO);
        wal_loop.log_rate.limit(Some(3_000 * 1_000 / longest_pause.as_millis()));
        wal_loop.take(&mut queue, &mut group);
        assert_eq!(group.len(), 3);
        queue.push_back(vote(11));
        wal_loop.take(&mut queue, &mut group);
        assert_eq!(group.len(), 11, "a vote does not wait for small groups");
    }

    /// The second append wakes the thread, which must not end the pause. A slow machine only lengthens the time.
    #[test]
    fn a_limited_rate_delays_the_next_commit_until_the_pause_is_over_c41c() {
        let handle = ThreadHandle::in_park();
        let raft = ThreadHandle::in_park();
        let (appends, appends_in) = Appends::to(handle.parking.clone());
        let (persisted, mut persisted_in) = handle.link_to::<Vec<Persisted>, _>(&raft);
        let metrics = Metrics::default();
        let wal_loop = wal_loop(handle, formed_wal(), (appends_in, persisted), &metrics);
        // At this rate, every commit is followed by the longest pause.
        wal_loop.log_rate.limit(Some(1));
        let pause = wal_loop.log_rate.pause_after(1, Span::ZERO);
        assert!(pause > Span::ZERO);
        let running = wal_loop.spawn(Arc::new(Published::new(Time(0))), || false).expect("a thread");

        let start = system::now();
        let mut last = Position::origin(ClusterId(1));
        for term in 1..=2 {
            let entry = Entry::after(&last, Term(term), EntryKind::Command, vec![7; 100]);
            let mut queued = vote(term);
            last = entry.header.position();
            queued.append.entries.push(entry);
            appends.send(queued.append);
            while persisted_in.is_empty() {
                assert!(system::now() < start + Span::secs(30), "append {term} has not come back");
                if raft.parking.may_sleep(|| persisted_in.is_empty()) {
                    raft.wait.sleep(Some(Duration::from_secs(1)));
                }
                raft.parking.awake();
            }
            assert_eq!(persisted_in.take().expect("it has come back")[0].sequence, AppendSequence(term));
        }
        let elapsed = system::now() - start;
        threads::end(vec![running]);
        assert!(elapsed >= pause, "two commits took {elapsed:?}, and the pause between them is {pause:?}");
    }
}
