//! The bulk worker: an event loop for work that blocks on the disk or takes long. Reads of old log entries come first. Then each task
//! in progress gets one step per iteration: preparing and recycling segments, writing snapshots, and transferring them.

mod disk_space;
mod fetching;
mod restart_files;
mod serving;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base::exit;
use base::mailbox::{Receiver, Sender};
use base::metrics::{Counter, Measure, Metrics};
use base::time::{Span, Time};
use engine::node::clock_record;
use engine::node::pace::LogTotals;
use engine::node::snapshot_worker::SnapshotWorker;
use engine::node::start_history::Starts;
use engine::node::suspected_copy;
use engine::node::{enrolment, log_reads};
use engine::replica::{ClockRecord, Enrolment, Input, NotTaken, Seen, Stop, TakeSnapshot};
use engine::service::Caller;
use kv::{Restored, Retired};
use log::warn;
use mio::{Events, Poll};
use raft::LogReadRequest;
use storage::space::Space;
use storage::wal::{LogReader, Preparer, Wal};

use super::wal_loop;
use crate::background::{Background, Task};
use crate::logging::throttle::LogThrottle;
use crate::net::peer::PeerConnection;
use crate::net::sockets::WAKER;
use crate::runtime::connections::peers::Fetcher;
use crate::runtime::connections::revoked::Revoked;
use crate::runtime::lifecycle::stop;
use crate::runtime::plumbing::threads::{ThreadHandle, spawn};
use crate::runtime::shared::process::Process;
use crate::runtime::shared::time_alone::AloneRecord;
use crate::{limits, system};
use disk_space::SpaceMonitor;
pub(super) use fetching::Fetch;
use fetching::Fetching;
pub(super) use serving::PartRequest;
use serving::{Requester, Serving};

/// A job that the raft thread sends to the bulk worker.
pub(super) enum Job {
    /// Read old entries (C-9).
    ReadLog(LogReadRequest),
    /// Write a snapshot from a point-in-time view of the state.
    Take(Box<TakeSnapshot>),
    /// Fetch another node's snapshot.
    Fetch(Box<Fetch>),
    /// Let a member fetch a snapshot over this connection.
    Serve(Box<Fetcher>),
    /// Free a replaced state once all readers have left it (C-20).
    Free(Retired),
    /// Free a restored state that was never published.
    Drop(Box<Restored>),
    /// Persist the latest known restart of each other member's data directory (C-38).
    Remember(Vec<Seen>),
    /// Store the record by which the next process measures an outage (C-366).
    StoreClock(ClockRecord),
    /// Store since when this member of a pair has been alone.
    StoreAlone(AloneRecord),
    /// Store whether the data directory is suspected to be a copy (C-383).
    StoreSuspicion(bool),
    /// Store the record of a node under etcd's flags (C-134).
    Enrol(Enrolment),
    /// Remove the damaged files that were set aside, now that this node is a voter again (C-34).
    Forget,
    /// Write snapshots without a rate limit, because the stop waits for a safety copy (C-201).
    Hurry,
}

/// The two ways in which a client saves a snapshot.
pub(super) enum Download {
    /// A native client's connection is handed over.
    Connection(PeerConnection, Caller),
    /// An etcd client's connection has other calls too, so its io thread asks for one part at a time.
    Part(PartRequest),
}

pub(super) struct BulkWorker {
    reader: LogReader,
    preparer: Preparer,
    snapshots: SnapshotWorker,
    starts: Starts,
    /// The node's newest record, until it is durable.
    unstored: Option<Enrolment>,
    throttle: LogThrottle,
    space_monitor: SpaceMonitor,
    /// When the data directory is checked next.
    directory_due: Time,
    backups_sent: u64,
    serving: Serving,
    fetching: Fetching,
    revoked: Revoked,
    links: Links,
    handle: ThreadHandle<Poll>,
    process: Arc<Process>,
}

/// The thread's ends of its links.
pub(super) struct Links {
    pub(super) jobs: Receiver<Vec<Job>>,
    /// From each io thread: the downloads of clients that save a snapshot.
    pub(super) clients: Vec<Receiver<Vec<Download>>>,
    /// Results for the replica.
    pub(super) done: Sender<Vec<Input>>,
}

impl BulkWorker {
    /// Creates a worker that prepares and reads the segments of `wal`, and manages the reserves in `space`.
    pub(super) fn new(
        handle: ThreadHandle<Poll>,
        wal: &Wal,
        space: Space,
        (snapshots, starts): (SnapshotWorker, Starts),
        links: Links,
        process: Arc<Process>,
    ) -> io::Result<BulkWorker> {
        let registry = || handle.wait.registry().try_clone();
        Ok(BulkWorker {
            reader: wal.reader(),
            preparer: wal.preparer(),
            snapshots,
            starts,
            unstored: None,
            throttle: LogThrottle::default(),
            space_monitor: SpaceMonitor::new(space, wal, process.clone()),
            directory_due: Time(0),
            backups_sent: 0,
            serving: Serving::new(registry()?)?.with_log(wal.reader()),
            fetching: Fetching::new(registry()?, process.certificates.clone()),
            revoked: Revoked::new(&process),
            links,
            handle,
            process,
        })
    }

    /// Starts the thread. It is never joined: unfinished work starts over after a restart.
    pub(super) fn spawn(self) -> io::Result<()> {
        spawn("bulk", self.handle.stop.clone(), move || self.run()).map(drop)
    }

    /// Runs until the thread is asked to stop.
    fn run(mut self) {
        let mut events = Events::with_capacity(64);
        let mut next = Time(0);
        while !self.handle.stop.is_asked() {
            self.sleep(&mut events, next);
            for event in events.iter().filter(|event| event.token() != WAKER) {
                self.serving.ready(event);
                self.fetching.ready(event);
            }
            let now = system::now();
            self.take_jobs(now);
            self.take_clients(now);
            self.close_revoked();
            self.store_record();
            self.prepare();
            next = self.turn(now).min(self.check_directory(now));
            self.send_inputs();
        }
    }

    /// Sleeps until `next`, until a socket is ready, or until another thread wakes this one.
    fn sleep(&mut self, events: &mut Events, next: Time) {
        let left = next.since(system::now());
        let timeout = if left > Span::ZERO && self.may_sleep() {
            Duration::from(left).min(Duration::from_secs(60))
        } else {
            Duration::ZERO
        };
        self.handle.poll(events, Some(timeout), "the bulk worker");
    }

    fn may_sleep(&self) -> bool {
        let (Links { jobs, clients, done }, stop, preparer) = (&self.links, &self.handle.stop, &self.preparer);
        self.handle.parking.may_sleep(|| {
            let is_idle = jobs.is_empty() && clients.iter().all(Receiver::is_empty);
            is_idle && !done.can_flush() && !stop.is_asked() && !preparer.needed()
        })
    }

    fn take_clients(&mut self, now: Time) {
        for clients in &mut self.links.clients {
            while let Some(mut batch) = clients.take() {
                for download in batch.drain(..) {
                    match download {
                        Download::Connection(socket, caller) => {
                            let client = Requester::Client(caller, self.process.published.clone());
                            self.serving.add(now, client, socket, &mut self.snapshots);
                        }
                        Download::Part(wanted) => self.serving.add_part(wanted),
                    }
                }
            }
        }
    }

    fn take_jobs(&mut self, now: Time) {
        let Self { snapshots, .. } = self;
        while let Some(mut batch) = self.links.jobs.take() {
            for job in batch.drain(..) {
                match job {
                    Job::ReadLog(wanted) => {
                        snapshots.shared.recorder.count(Counter::LogReads);
                        let read = log_reads::read(&self.reader, wanted);
                        let read = read.unwrap_or_else(|error| wal_loop::fail(&error));
                        snapshots.shared.inputs.push(Input::LogRead(read));
                    }
                    Job::Take(wanted) if wanted.is_copy => snapshots.writer.begin(*wanted, &mut snapshots.shared),
                    Job::Take(wanted) => match self.space_monitor.check_snapshot(now, snapshots) {
                        Ok(()) => snapshots.writer.begin(*wanted, &mut snapshots.shared),
                        Err(why) => {
                            let end = Err(NotTaken::NoSpace(why));
                            snapshots.shared.inputs.push(Input::SnapshotTaken(end));
                        }
                    },
                    Job::Fetch(wanted) => self.fetching.begin(now, *wanted, snapshots),
                    Job::Serve(fetcher) => {
                        let Fetcher { node, socket } = *fetcher;
                        self.serving.add(now, Requester::Node(node), socket, snapshots);
                    }
                    Job::Free(state) => snapshots.free(state),
                    Job::Drop(state) => drop(state),
                    Job::Remember(seen) => self.starts.remember(seen),
                    Job::StoreClock(record) => {
                        let written = clock_record::write(&self.process.disk, &self.process.config.data, record);
                        written.unwrap_or_else(|error| log::warn!("keys may expire late after a restart: {error}"));
                    }
                    Job::StoreAlone(record) => {
                        let written = record.write(&self.process.disk, &self.process.config.data);
                        written.unwrap_or_else(|error| log::warn!("a restart will reset the time alone: {error}"));
                    }
                    Job::StoreSuspicion(is_suspected) => {
                        let written =
                            suspected_copy::write(&self.process.disk, &self.process.config.data, is_suspected);
                        written.unwrap_or_else(|error| {
                            log::warn!("`witness-claim-after` may misjudge this node: {error}")
                        });
                    }
                    Job::Enrol(record) => self.unstored = Some(record),
                    Job::Forget => self.process.directory().forget_damaged(),
                    Job::Hurry => snapshots.writer.hurry(),
                }
            }
        }
    }

    /// The worker has few connections, so each iteration checks all of them, which covers the new ones too.
    fn close_revoked(&mut self) {
        self.revoked.refresh();
        self.serving.close_revoked(&self.revoked, &mut self.snapshots);
        self.fetching.close_revoked(&self.revoked, &mut self.snapshots);
    }

    /// Stores the node's record. After a failure, each iteration tries again, which is at least once a second.
    fn store_record(&mut self) {
        let Some(record) = &self.unstored else { return };
        match enrolment::write(&self.process.disk, &self.process.config.data, record) {
            Ok(()) => self.unstored = None,
            Err(failed) => self.throttle.warn(system::now(), format!("cannot store the member list: {failed}")),
        }
    }

    fn prepare(&self) {
        if !self.preparer.needed() {
            return;
        }
        match self.preparer.step() {
            Ok(()) => self.process.background.succeeded(Task::PrepareSegment),
            Err(error) if error.is_no_space() => {
                if self.process.background.failure(Task::PrepareSegment).is_none() {
                    warn!("the log's next segment could not be prepared: {error}");
                }
                self.process.background.failed(Task::PrepareSegment, error);
            }
            Err(error) => wal_loop::fail(&error),
        }
    }

    /// Exits the process if the data directory or a log file was removed or replaced (C-76). Returns the time of the next check.
    fn check_directory(&mut self, now: Time) -> Time {
        if now >= self.directory_due {
            self.directory_due = now + Span::millis(limits::DIRECTORY_CHECK_MS);
            // The deployer of a removed node deletes its data without waiting for it to exit.
            if let Some(path) = self.process.disk.displaced().filter(|_| self.process.removal.get().is_none()) {
                let text = format!(
                    "{} was removed, replaced or hidden by a mount while this node used it. This node's copy of the last \
                     second's writes may be lost; start the node again",
                    path.display()
                );
                stop::end(&Stop { exit_code: exit::TRY_AGAIN, text, mark: None });
            }
        }
        self.directory_due
    }

    /// Advances every task in progress by one step. Returns when the next step is due.
    fn turn(&mut self, now: Time) -> Time {
        let Self { snapshots, space_monitor, serving, fetching, process, reader, .. } = self;
        snapshots.shared.pace.observe(now, || log_totals(&process.metrics));
        let published = &process.published;
        snapshots.fetcher.review(
            now,
            published.applied(),
            published.leader(),
            published.for_another_state(),
            &mut snapshots.shared,
        );
        let turns = [
            space_monitor.turn(now, snapshots),
            serving.read_part(now, reader, snapshots),
            serving.turn(now, snapshots),
            fetching.turn(now, snapshots),
            snapshots.step(now), // processes the data just received
        ];
        turns.into_iter().fold(Time::NEVER, Time::min)
    }

    fn send_inputs(&mut self) {
        let inputs = &mut self.snapshots.shared.inputs;
        record_results(&self.process.background, inputs);
        let (Process { config, events, gauges, metrics, .. }, kind) =
            (&*self.process, diagnostics::EventKind::Snapshot);
        for input in inputs.iter() {
            if let Input::SnapshotTaken(Ok(file)) = input {
                events.add(kind, format!("node {} took a snapshot at index {}", config.id, file.position.id.index));
            }
        }
        if std::mem::replace(&mut self.backups_sent, metrics.total(Counter::BackupsSent)) < self.backups_sent {
            gauges.set_last_backup(system::wall_clock_ms() / 1_000);
            events.add(kind, format!("node {} sent a backup", config.id));
        }
        self.links.done.batch().append(inputs);
        self.links.done.flush();
    }
}

fn log_totals(metrics: &Metrics) -> LogTotals {
    let commits = metrics.histogram(Measure::SyncUs, None);
    let committed_appends = metrics.histogram(Measure::GroupAppends, None).sum;
    LogTotals {
        commits: commits.count,
        commit_us: commits.sum,
        bytes: metrics.total(Counter::BytesAppended),
        is_committing: metrics.total(Counter::Appends) > committed_appends,
    }
}

/// Records the results of snapshot tasks. Call this before sending the results to the replica, because the replica's replies quote
/// the recorded cause of a failure.
fn record_results(background: &Background, inputs: &[Input]) {
    for input in inputs {
        match input {
            Input::SnapshotTaken(Ok(_)) => background.succeeded(Task::TakeSnapshot),
            Input::SnapshotTaken(Err(NotTaken::NoSpace(why) | NotTaken::Failed(why))) => {
                background.failed(Task::TakeSnapshot, why);
            }
            // A fetched snapshot replaces the retry of an own one that has failed.
            Input::SnapshotFetched(Ok(_)) => {
                background.succeeded(Task::FetchSnapshot);
                background.succeeded(Task::TakeSnapshot);
            }
            Input::FetchOvertaken => background.succeeded(Task::FetchSnapshot),
            Input::SnapshotFetched(Err(why)) => background.failed(Task::FetchSnapshot, why),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests;
