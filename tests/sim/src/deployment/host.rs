//! A host: its disk, its flags, its process, and the supervisor that restarts the process.

use std::path::Path;

use engine::disk::{Disk, VirtualDisk};
use engine::exit::{self, StartError};
use engine::metrics::Metrics;
use engine::node::links::Links;
use engine::node::log_writer::LogWriter;
use engine::node::snapshot_worker::{SnapshotOptions, SnapshotWorker};
use engine::node::start_history::Starts;
use engine::node::startup::{self, Storage, StorageError};
use engine::node::{enrolment, log_reads};
use engine::raft::{Append, Tuning};
use engine::replica::{Effects, Enrolment, FetchSnapshot, Input, Mark, PeerMessage, Replica, Settings, Stop};
use engine::snapshot::{self, Taker};
use engine::time::{Span, Time};
use engine::wal::Options;
use protocol::format::{ClusterIdentity, Life};
use protocol::roster::Description;
use protocol::{ClusterId, Incarnation, LogTime};
use raftkv::data_directory::{DataDirectory, FormerIdentity};
use raftkv::enrol::{self, Flags, Place};

use super::network::Connection;
use super::{host_at, peer_url, Event, World};
use crate::node::DATA;
use crate::oracle::violated;

#[derive(Default)]
pub(super) struct Host {
    pub(super) disk: VirtualDisk,
    /// The supervisor starts the program with these flags. Without them, it leaves the host alone.
    pub(super) flags: Option<Flags>,
    pub(super) life: u32,
    pub(super) process: Option<Process>,
    /// The program has exited because it was removed.
    pub(super) has_left: bool,
}

pub(super) struct Process {
    pub(super) replica: Replica,
    pub(super) links: Links<Connection>,
    pub(super) started: Time,
    writer: LogWriter,
    snapshots: SnapshotWorker,
    starts: Starts,
    /// The writes that the next sync makes durable.
    appends: Vec<Append>,
    record: Option<Enrolment>,
    is_syncing: bool,
    /// The node's damaged files are still in its directory.
    has_set_aside: bool,
    next_run: Time,
}

pub(super) fn dir() -> &'static Path {
    Path::new(DATA)
}

impl Host {
    pub(super) fn files(&self) -> Disk {
        Disk::virtual_(self.disk.clone())
    }

    /// The cluster of the running process, once that is durable.
    pub(super) fn cluster(&self) -> Option<ClusterId> {
        let replica = &self.process.as_ref()?.replica;
        replica.raft().map(|_| replica.published().cluster())
    }
}

impl World {
    pub(super) fn process(&mut self, host: usize) -> &mut Process {
        self.hosts[host].process.as_mut().expect("it runs")
    }

    pub(super) fn boot(&mut self, host: usize) {
        let Some(flags) = self.hosts[host].flags.clone().filter(|_| self.hosts[host].process.is_none()) else { return };
        let disk = self.hosts[host].disk.clone();
        let is_unlucky = self.are_faults_on() && self.random.chance(if flags.forces_new_cluster { 600 } else { 100 });
        if is_unlucky {
            disk.crash_at(disk.operations() + 1 + self.random.below(if flags.forces_new_cluster { 70 } else { 30 }));
        }
        self.trace(|| format!("h{host} starts with {flags:?}"));
        match self.start(host, &flags) {
            _ if is_unlucky => {
                disk.power_cut(self.random.next());
                if disk.files().iter().any(|(path, _)| path.ends_with("FORCING") || path.ends_with("FORCED")) {
                    engine::mark!("deployment: a forced swap was interrupted");
                }
                self.after(1, 500, Event::Boot(host));
            }
            Ok(process) => {
                let started = &mut self.hosts[host];
                started.life += 1;
                started.process = Some(process);
                self.note_start(host, &flags);
                self.wake(host, self.now());
            }
            Err(error) => violated("C-134: a node starts whatever its flags say", host as u32, error.text),
        }
    }

    /// Stops the host's process. Its supervisor starts it again within `most_ms`.
    pub(super) fn stop(&mut self, host: usize, loses_power: bool, most_ms: u64) {
        self.trace(|| format!("h{host} stops{}", if loses_power { " for lack of power" } else { "" }));
        self.hosts[host].process = None;
        if loses_power {
            self.hosts[host].disk.power_cut(self.random.next());
        }
        self.close_all_of(host, if loses_power { 500 } else { 1 });
        self.after(1, most_ms, Event::Boot(host));
    }

    /// Ensures that the process runs at `time` or earlier.
    pub(super) fn wake(&mut self, host: usize, time: Time) {
        let (life, time) = (self.hosts[host].life, time.max(self.now()));
        if let Some(process) = self.hosts[host].process.as_mut().filter(|process| time < process.next_run) {
            process.next_run = time;
            self.queue.at(time, Event::Run(host, life));
        }
    }

    /// Runs one iteration of the raft thread.
    pub(super) fn turn(&mut self, host: usize) {
        let now = self.now();
        if self.process(host).next_run != now {
            return;
        }
        self.process(host).next_run = Time::NEVER;
        self.process(host).replica.set_wall_clock(now, LogTime(1_700_000_000_000 + now.0 / 1_000_000));
        self.run_links(host);
        self.process(host).replica.step(now, Input::Tick);
        let mut effects = Effects::default();
        for round in 0.. {
            assert!(round < 1_000, "effects come to an end");
            self.process(host).replica.effects(now, &mut effects);
            effects.notices.iter().chain(&effects.warnings).for_each(|text| self.trace(|| format!("h{host}: {text}")));
            self.observe(host);
            effects.completions.drain(..).for_each(|(_, completion)| self.complete(host, completion));
            if let Some(stop) = effects.stop.take() {
                return self.exit(host, &stop, effects.enrolment);
            }
            if !self.dispatch(host, &mut effects) {
                break;
            }
        }
        let process = self.process(host);
        let deadline = process.replica.next_deadline().min(process.links.next_deadline());
        self.wake(host, deadline.max(now + Span::micros(100)));
    }

    /// Makes the queued writes durable.
    pub(super) fn synced(&mut self, host: usize) {
        let (now, disk) = (self.now(), self.hosts[host].files());
        let process = self.process(host);
        process.is_syncing = false;
        if let Some(record) = process.record.take() {
            enrolment::write(&disk, dir(), &record).expect("the disk works");
        }
        let appends = std::mem::take(&mut process.appends);
        for append in &appends {
            process.writer.join(append).and_then(|()| process.writer.commit()).expect("the disk works");
        }
        process.writer.shorten().expect("the disk works");
        self.note_synced(host);
        for Append { sequence, waiting, .. } in appends {
            waiting.iter().for_each(|envelope| self.send_to(host, envelope.to, |out| envelope.encode(out)));
            self.process(host).replica.step(now, Input::Persisted { sequence, queue_us: 0, sync_us: 0 });
        }
        self.wake(host, now);
    }

    /// Has the process sync soon, whether or not it has anything to write.
    pub(super) fn sync_soon(&mut self, host: usize) {
        if !std::mem::replace(&mut self.process(host).is_syncing, true) {
            let most_ms = if self.random.chance(20) { 200 } else { 3 };
            self.after(0, most_ms, Event::Synced(host, self.hosts[host].life));
        }
    }

    /// Does what the server's threads do with the effects. Returns whether the replica may have more.
    fn dispatch(&mut self, host: usize, effects: &mut Effects) -> bool {
        let (now, disk) = (self.now(), self.hosts[host].files());
        for message in effects.messages.drain(..) {
            match message {
                PeerMessage::Envelope(envelope) => self.send_to(host, envelope.to, |out| envelope.encode(out)),
                PeerMessage::Control { to, message } => self.send_to(host, to, |out| message.encode(out)),
            }
        }
        let mut inputs = Vec::from_iter(effects.fetch_snapshot.take().map(|wanted| self.fetch(host, &wanted)));
        let process = self.process(host);
        for wanted in effects.read_log.drain(..) {
            let read = log_reads::read(&process.writer.wal().reader(), wanted);
            inputs.push(Input::LogRead(read.expect("the disk works")));
        }
        if let Some(wanted) = effects.take_snapshot.take() {
            let worker = &mut process.snapshots;
            worker.writer.begin(wanted, &mut worker.shared);
            let mut due = now;
            while worker.shared.inputs.is_empty() {
                due = worker.step(due).max(due);
            }
            inputs.append(&mut worker.shared.inputs);
        }
        effects.seen.take().into_iter().for_each(|seen| process.starts.remember(seen));
        if let Some(members) = effects.members.take() {
            process.links.set_members(now, &members);
            if process.replica.is_committed_voter() && std::mem::take(&mut process.has_set_aside) {
                DataDirectory::new(&disk, dir()).forget_damaged();
            }
        }
        process.appends.extend(effects.append.take());
        process.record = effects.enrolment.take().or(process.record.take());
        let has_more = effects.more || !inputs.is_empty() || !effects.disconnect.is_empty();
        inputs.into_iter().for_each(|input| process.replica.step(now, input));
        if !process.appends.is_empty() || process.record.is_some() {
            self.sync_soon(host);
        }
        for node in effects.disconnect.drain(..) {
            let process = self.process(host);
            if let Some((connection, answered)) = process.links.dismiss(now, node, &mut process.replica) {
                self.answer(host, connection, answered);
            }
        }
        has_more
    }

    /// Copies a snapshot file in one step. The other simulation covers the transfer itself.
    fn fetch(&mut self, host: usize, wanted: &FetchSnapshot) -> Input {
        let (from, disk) = (host_at(&wanted.address), self.hosts[host].files());
        let path = dir().join(format!("snapshot-{:016x}", wanted.last.index.0));
        let Some(bytes) = self.hosts[from].disk.contents(&path).filter(|_| self.can_reach(host, from)) else {
            return Input::SnapshotFetched(Err("the snapshot is out of reach".to_owned()));
        };
        engine::mark!("deployment: a snapshot was fetched");
        let _ = disk.unlink(&path); // left by an earlier process
        let file = disk.create(&path).expect("the disk works");
        file.write_at(0, &bytes)
            .and_then(|()| file.sync())
            .and_then(|()| disk.sync_dir(dir()))
            .expect("the disk works");
        let restored = snapshot::load(&disk, &path).expect("the snapshot is whole");
        Input::SnapshotFetched(Ok((Box::new(restored), bytes.len() as u64)))
    }

    /// Ends the process at its own request, as the server does.
    fn exit(&mut self, host: usize, stop: &Stop, record: Option<Enrolment>) {
        self.trace(|| format!("h{host} exits: {}", stop.text));
        let disk = self.hosts[host].files();
        match stop.mark {
            Some(Mark::Enrolled) => {
                engine::mark!("deployment: a node was told its id");
                enrolment::write(&disk, dir(), &record.expect("the record has changed")).expect("the disk works");
            }
            Some(Mark::Replaced) => {
                self.check_outdated(host, stop);
                let own = self.process(host).replica.hello();
                let former = FormerIdentity { cluster: own.cluster, incarnation: own.incarnation };
                DataDirectory::new(&disk, dir()).mark_damaged(former, &stop.text).expect("nothing is set aside yet");
            }
            Some(Mark::Removed) => {
                self.check_removed(host, stop);
                self.hosts[host].flags = None;
                self.hosts[host].has_left = true;
            }
            _ => violated("C-136: a node repairs itself, and does not give up", host as u32, &stop.text),
        }
        self.stop(host, false, 5);
    }

    /// Starts a process as the server does.
    fn start(&mut self, host: usize, flags: &Flags) -> Result<Process, StartError> {
        let (now, disk) = (self.now(), self.hosts[host].files());
        let place = enrol::prepare(&disk, dir(), flags, &mut || Ok(self.random.next()))?;
        let options =
            Options { segment_bytes: 64 << 10, may_renumber: true, ..Options::new(place.id, self.random.next()) };
        let (storage, former) = open(&disk, &place, &options)?;
        let Storage { wal, snapshots, store, recovered, incarnation, mut starts, beginning, .. } = storage;
        starts.begin(self.random.next(), now.0 / 1_000_000_000)?;
        let formation = match beginning {
            Some(beginning) => {
                raftkv::restore::formation(dir(), &place.members, &beginning).expect("it was restored alone")
            }
            None => ClusterIdentity { cluster: ClusterId(self.random.next() | 1), members: place.members.clone() },
        };
        let settings = Settings {
            id: place.id,
            incarnation,
            initial_members: formation.members,
            cluster_if_formed: former.map_or(formation.cluster, |former| former.cluster),
            joins: place.joins,
            life: Life { former: former.map_or(Incarnation(0), |former| former.incarnation), ..starts.own().clone() },
            seen: starts.seen().to_vec(),
            replace_lost_after: Some(Span::secs(5)),
            admits_new_nodes: false,
            learners_max: 1,
            // All members advertise the same client URL, as those of k0s do.
            description: Description {
                name: format!("h{host}"),
                peer_urls: vec![peer_url(host)],
                client_urls: vec!["https://127.0.0.1:2379".to_owned()],
            },
            enrolment: Some(place.record),
            boot: self.random.next(),
            seed: self.random.next(),
            tuning: Tuning {
                election_timeout_min: Span::millis(800),
                heartbeat: Span::millis(250),
                ..Tuning::default()
            },
            budgets: Default::default(),
            snapshot_log_bytes_min: self.random.pick(&[2_000, 20_000, u64::MAX]),
            snapshot_state_percent: 0,
        };
        let taker = Taker { node: place.id, incarnation };
        let options = SnapshotOptions { taker, bytes_per_second: Some(1 << 40), chunk_bytes: 4_000 };
        let snapshots = SnapshotWorker::new(snapshots, store.reader(), options, Metrics::default().recorder());
        let mut replica = Replica::new(now, settings, recovered, store);
        replica.serve_etcd();
        Ok(Process {
            replica,
            links: Links::new(place.id, place.members, &place.dials, self.random.next()),
            started: now,
            writer: LogWriter::new(wal),
            snapshots,
            starts,
            appends: Vec::new(),
            record: None,
            is_syncing: false,
            has_set_aside: former.is_some(),
            next_run: Time::NEVER,
        })
    }
}

/// Opens the node's files, and sets them aside if they are damaged and another node may have a copy.
fn open(disk: &Disk, place: &Place, options: &Options) -> Result<(Storage, Option<FormerIdentity>), StartError> {
    let open = || startup::open(disk, disk, dir(), options.clone(), Default::default(), engine::snapshot::in_turn);
    let unopened = |error: StorageError| StartError { exit_code: exit::REFUSED, text: error.to_string() };
    let former = DataDirectory::new(disk, dir()).finish_setting_aside()?;
    match open() {
        Err(error) if error.is_loss() && place.has_others => {
            let former = DataDirectory::new(disk, dir()).set_aside(&error.to_string())?;
            Ok((open().map_err(unopened)?, Some(former)))
        }
        opened => Ok((opened.map_err(unopened)?, former)),
    }
}
