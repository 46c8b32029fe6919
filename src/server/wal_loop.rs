//! The thread that owns the log's files ([`LogWriter`]). What waits for a sync rides in its append and leaves this thread only after it
//! (C-10). A failed sync ends the process (C-6).

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use engine::limits;
use engine::mailbox::{Parking, Receiver, Sender, ThreadPark};
use engine::metrics::{Counter, Measure, Recorder};
use engine::node::log_writer::LogWriter;
use engine::raft::{Append, AppendSequence};
use engine::time::{Span, Time};
use engine::wal::{Preparer, Wal, WalError, WriteStats, Writes};
use log::{info, warn};
use protocol::message::Envelope;
use protocol::Entry;

use super::process::Process;
use super::slow_disk::SlowDisk;
use super::threads::{spawn, Place, Running};
use crate::background::{Background, Task};
use crate::logging;
use crate::system;

/// An append on its way to the wal.
pub(super) struct Queued {
    /// What to append.
    pub(super) append: Append,
    /// When the raft thread handed it over.
    pub(super) at: Time,
}

/// An append on its way back: durable.
pub(super) struct Persisted {
    /// Which append.
    pub(super) sequence: AppendSequence,
    /// May be sent now.
    pub(super) waiting: Vec<Envelope>,
    /// The append's vector, empty, to be used again.
    pub(super) entries: Vec<Entry>,
    /// From its hand-over to the start of its group, in microseconds.
    pub(super) queue_us: u32,
    /// The group's commit, in microseconds.
    pub(super) sync_us: u32,
}

/// What the thread is made of.
pub(super) struct WalLoop {
    writer: LogWriter,
    appends: Receiver<Vec<Queued>>,
    persisted: Sender<Vec<Persisted>>,
    place: Place<Arc<ThreadPark>>,
    /// Prepares segments; woken when the next one is wanted.
    bulk_worker: Arc<Parking>,
    recorder: Recorder,
    background: Background,
    slow_disk: Arc<SlowDisk>,
}

/// Part of an append that has joined the group.
struct InGroup {
    sequence: AppendSequence,
    waiting: Vec<Envelope>,
    entries: Vec<Entry>,
    at: Time,
}

impl WalLoop {
    /// `bulk_worker` prepares segments.
    pub(super) fn new(
        place: Place<Arc<ThreadPark>>,
        wal: Wal,
        (appends, persisted): (Receiver<Vec<Queued>>, Sender<Vec<Persisted>>),
        bulk_worker: Arc<Parking>,
        process: &Process,
    ) -> WalLoop {
        let (recorder, background) = (process.recorder(), process.background.clone());
        let (writer, slow_disk) = (LogWriter::new(wal), process.slow_disk.clone());
        WalLoop { writer, appends, persisted, place, bulk_worker, recorder, background, slow_disk }
    }

    /// Starts the thread.
    pub(super) fn spawn(self) -> io::Result<Running> {
        spawn("wal", self.place.stop.clone(), move || self.run())
    }

    /// Until it is asked to stop and nothing is queued that can be written.
    fn run(mut self) {
        let mut written = WriteAmplification::new(self.writer.write_stats());
        let preparer = self.writer.preparer();
        let mut group = Vec::new();
        let mut queue = VecDeque::new();
        let mut last_commit = system::now();
        let mut told = None;
        loop {
            self.tell_writes(&mut told);
            self.take(&mut queue, &mut group);
            if group.is_empty() {
                if self.place.stop.is_asked() {
                    return;
                }
                self.rest(last_commit, &mut written);
                continue;
            }
            let Some(committed) = self.commit(&mut group) else {
                if self.place.stop.is_asked() {
                    return; // nobody was told of what is in the group
                }
                self.wait_for_space();
                continue;
            };
            last_commit = committed;
            self.wake_preparer(&preparer);
            written.look(&mut self.recorder, &self.writer, last_commit, false);
        }
    }

    /// Logs how the segments are written: once there is one, and if that changes.
    fn tell_writes(&self, told: &mut Option<Writes>) {
        let writes = self.writer.wal().writes();
        match writes.filter(|_| std::mem::replace(told, writes) != writes) {
            Some(Writes::Direct) => info!("the log is written with direct I/O"),
            Some(Writes::Cached) => info!("the log is written through the page cache"),
            None => {}
        }
    }

    /// Moves what is queued into the group, as much as one sync should carry. The batch vectors go back before the sync,
    /// so that they fill during it.
    fn take(&mut self, queue: &mut VecDeque<Queued>, group: &mut Vec<InGroup>) {
        while let Some(mut batch) = self.appends.take() {
            queue.extend(batch.drain(..));
        }
        while !self.writer.is_full() {
            let Some(Queued { append, at }) = queue.pop_front() else { return };
            self.recorder.count(Counter::Appends);
            self.recorder.add(Counter::EntriesAppended, append.entries.len() as u64);
            self.writer.join(&append).unwrap_or_else(|error| fail(&error));
            let Append { sequence, mut entries, waiting, .. } = append;
            entries.clear();
            group.push(InGroup { sequence, waiting, entries, at });
        }
    }

    fn shorten(&mut self) {
        if let Err(error) = self.writer.shorten() {
            self.is_full_or_fail(&error);
        }
    }

    /// One commit for the group; everything that waited for it goes back to the raft thread. None: the disk is full, and the
    /// group stays as it is.
    fn commit(&mut self, group: &mut Vec<InGroup>) -> Option<Time> {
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
        self.slow_disk.synced(start, end);
        let sync_us = micros(end - start);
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
        self.shorten();
        Some(end)
    }

    /// A full disk is waited for: the node goes on as one whose disk hangs (C-41). Everything else ends the process.
    fn is_full_or_fail(&self, error: &WalError) {
        if !error.is_no_space() {
            fail(error);
        }
        if self.background.failure(Task::WriteLog).is_none() {
            warn!("the log waits for space: {error}");
        }
        self.background.failed(Task::WriteLog, error);
    }

    /// Until there may be some again. What snapshots cover leaves meanwhile.
    fn wait_for_space(&mut self) {
        self.persisted.flush();
        self.shorten();
        let stop = &self.place.stop;
        if self.place.parking.may_sleep(|| !stop.is_asked()) {
            self.place.wait.sleep(Some(Duration::from_millis(limits::NO_SPACE_RETRY_MS)));
        }
        self.place.parking.awake();
    }

    /// Nothing is queued: the empty Batch after a quiet while (C-3), else sleep.
    fn rest(&mut self, last_commit: Time, written: &mut WriteAmplification) {
        self.persisted.flush();
        let now = system::now();
        let quiet_end = self.writer.quiet_end(last_commit);
        if quiet_end.is_some_and(|end| now >= end) {
            if let Err(error) = self.writer.confirm() {
                self.is_full_or_fail(&error);
                return self.wait_for_space();
            }
            return written.look(&mut self.recorder, &self.writer, now, true);
        }
        let timeout = quiet_end.map(|end| Duration::from(end - now));
        let (appends, persisted, stop) = (&self.appends, &self.persisted, &self.place.stop);
        if self.place.parking.may_sleep(|| appends.is_empty() && !persisted.can_flush() && !stop.is_asked()) {
            self.place.wait.sleep(timeout);
        }
        self.place.parking.awake();
    }

    fn wake_preparer(&self, preparer: &Preparer) {
        if preparer.needed() {
            self.bulk_worker.notify();
        }
    }
}

/// The log cannot go on: the process ends before anything else leaves it (C-6).
pub(super) fn fail(error: &WalError) -> ! {
    logging::say(format_args!("the log cannot be written: {error}"));
    logging::end_process_at_once(error.exit_code())
}

fn micros(span: Span) -> u32 {
    u32::try_from(span.as_micros()).unwrap_or(u32::MAX)
}

/// Watches how many bytes the disk is made to write for those that were appended: a page cache with large folios turns
/// a small append into a megabyte, and a change of kernel or file system can bring that back at any time.
struct WriteAmplification {
    counted: WriteStats,
    looked: Time,
    warned: bool,
}

impl WriteAmplification {
    fn new(stats: WriteStats) -> WriteAmplification {
        WriteAmplification { counted: stats, looked: Time(0), warned: false }
    }

    /// Counts what was written since the last look, a few times a second at most (it takes a system call).
    fn look(&mut self, recorder: &mut Recorder, writer: &LogWriter, now: Time, quiet: bool) {
        if !quiet && now - self.looked < Span::millis(500) {
            return;
        }
        self.looked = now;
        let stats = writer.write_stats();
        let since = |now: Option<u64>, before: Option<u64>| now.zip(before).map_or(0, |(now, before)| now - before);
        let written = since(stats.disk_bytes, self.counted.disk_bytes);
        let syncs = stats.syncs - self.counted.syncs;
        let appended = stats.appended_bytes - self.counted.appended_bytes;
        self.counted = stats;
        recorder.add(Counter::BytesWritten, written);
        let expected = appended + syncs * limits::DISK_BYTES_PER_SYNC;
        if syncs >= 16 && written > expected * 4 && !self.warned {
            self.warned = true;
            warn!(
                "{syncs} syncs of {appended} appended bytes made the disk write {written} bytes, where {expected} were \
                 expected: this kernel and file system are a bad pair for small appends"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use engine::disk::{Disk, VirtualDisk};
    use engine::metrics::Metrics;
    use engine::wal::Options;
    use protocol::format::HardState;
    use protocol::message::Message;
    use protocol::{ClusterId, Incarnation, NodeId, Term};

    use super::*;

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

    #[test]
    fn c10_what_is_queued_is_one_group_and_comes_back_in_order_with_what_waited() {
        let disk = Disk::virtual_(VirtualDisk::new());
        let dir = Path::new("/data");
        let (wal, _) = Wal::open(&disk, dir, Options::new(NodeId(0), 7)).expect("a new directory");
        let (place, raft) = (Place::in_park(), Place::in_park());
        let (mut appends, appends_in) = raft.link_to::<Vec<Queued>, _>(&place);
        let (persisted, mut persisted_in) = place.link_to::<Vec<Persisted>, _>(&raft);
        for term in 1..=3 {
            appends.batch().push(vote(term));
        }
        appends.flush();
        let metrics = Metrics::default();
        place.stop.ask(); // ends once nothing is queued
        WalLoop {
            slow_disk: Arc::default(),
            writer: LogWriter::new(wal),
            appends: appends_in,
            persisted,
            place,
            bulk_worker: Place::in_park().parking,
            recorder: metrics.recorder(),
            background: Background::default(),
        }
        .run();

        let batch = persisted_in.take().expect("all came back");
        let came_back: Vec<(u64, Term)> =
            batch.iter().map(|persisted| (persisted.sequence.0, persisted.waiting[0].term)).collect();
        assert_eq!(came_back, [(1, Term(1)), (2, Term(2)), (3, Term(3))]);
        assert_eq!(metrics.quantiles(Measure::GroupAppends, &[1.0]), [3], "one group");
        drop(batch);
        let (_, recovered) = Wal::open(&disk, dir, Options::new(NodeId(0), 8)).expect("the directory again");
        assert_eq!(recovered.meta.hard_state.term, Term(3));
    }
}
