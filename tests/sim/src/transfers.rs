//! Simulated bulk workers, which write and transfer snapshots. They run the production code, driven by events instead of threads and sockets.

use std::collections::{BTreeMap, VecDeque};

use base::metrics::Metrics;
use base::time::{Span, Time};
use engine::node::greeting::greet_node;
use engine::node::snapshot_fetcher::Wanted;
use engine::node::snapshot_server;
use engine::node::snapshot_worker::{SnapshotOptions, SnapshotWorker};
use engine::node::space_keeper::SpaceKeeper;
use engine::replica::{Enrolment, FetchSnapshot, Input, NotTaken, Published, TakeSnapshot};
use kv::{Reader, Retired};
use protocol::Index;
use protocol::format::{Hello, HelloReply};
use protocol::message::Capacity;
use protocol::split;
use storage::snapshot::{Snapshots, Taker};

use crate::connections::FRAME_BYTES_MAX;
use crate::network::{ConnectionNumber, Delivery, Packet, Thread};
use crate::oracle::violated;
use crate::peers::whole;
use crate::world::{ProcessEvent, World};

/// Chunks are small so that a transfer needs many frames.
const CHUNK_BYTES: usize = 4_000;
const BYTES_PER_SECOND: u64 = 1 << 20;
/// Rate (per mille) of sends that break their connection, unless both nodes are healed.
const CUTS: u64 = 20;
/// The time after which the worker tries again to store a record.
const RECORD_RETRY: Span = Span::secs(1);

pub struct Bulk {
    worker: SnapshotWorker,
    pub keeper: SpaceKeeper,
    /// The connection over which this node fetches a snapshot, and the frames received on it.
    fetching: Option<(ConnectionNumber, VecDeque<Vec<u8>>)>,
    /// The last index and the size of the snapshot whose fetch began last.
    offer: Option<(Index, u64)>,
    /// The connections over which other nodes fetch snapshots from this node.
    serving: BTreeMap<ConnectionNumber, Serving>,
    /// The time of the worker's next iteration. Events for any other time are stale.
    next_turn: Time,
    /// The record of a node under etcd's flags that the next iteration writes.
    pub unstored: Option<Enrolment>,
    /// The last index of the snapshot that is being written.
    pub taking: Option<Index>,
}

struct Serving {
    connection: snapshot_server::Connection,
    arrived: VecDeque<Vec<u8>>,
}

/// The frames sent and the connections closed in one iteration of a bulk worker.
#[derive(Default)]
struct Sent {
    frames: Vec<(ConnectionNumber, Vec<u8>)>,
    closed: Vec<ConnectionNumber>,
    has_checked_space: bool,
}

impl Bulk {
    pub fn is_fetching(&self) -> bool {
        self.fetching.is_some()
    }

    /// The last index and the size of the snapshot that is being fetched. It has no file until its server answers.
    pub fn fetched_offer(&self) -> Option<(Index, u64)> {
        self.offer.filter(|_| self.is_fetching())
    }

    pub fn new(snapshots: Snapshots, reader: Reader, taker: Taker, keeper: SpaceKeeper) -> Self {
        let options = SnapshotOptions { taker, bytes_per_second: Some(BYTES_PER_SECOND), chunk_bytes: CHUNK_BYTES };
        Self {
            worker: SnapshotWorker::new(snapshots, reader, options, Metrics::default().recorder()),
            keeper,
            fetching: None,
            offer: None,
            serving: BTreeMap::new(),
            next_turn: Time::NEVER,
            unstored: None,
            taking: None,
        }
    }

    pub fn take_snapshot(&mut self, wanted: TakeSnapshot) {
        self.taking = (!wanted.is_copy).then_some(wanted.view.revision);
        self.worker.writer.begin(wanted, &mut self.worker.shared);
    }

    pub fn free(&mut self, state: Retired) {
        self.worker.free(state);
    }

    /// Runs a few more steps during a power cut, as far as the disk allows. Their results are never delivered.
    pub fn run_on(&mut self, now: Time) {
        for second in 0..4 {
            self.worker.step(now + Span::secs(second)); // The rate limit allows one step per second.
        }
    }

    /// Runs one iteration of the worker, assuming that all earlier output has been sent. Returns the time of the next iteration.
    fn turn(&mut self, now: Time, published: &Published, sent: &mut Sent) -> Time {
        let (mut next, has_checked_space) = self.keeper.turn(now, published.state(), &mut self.worker);
        if has_checked_space {
            self.keeper.record_needs(now, published.volumes(), &self.worker);
        }
        sent.has_checked_space = has_checked_space;
        for (number, Serving { connection, arrived }) in &mut self.serving {
            let SnapshotWorker { server, shared, .. } = &mut self.worker;
            match server.next(now, connection, true) {
                Ok(due) if due > now => next = next.min(due),
                Ok(_) => {
                    let Some(bytes) = arrived.pop_front() else { continue };
                    let mut frames = Vec::new();
                    match server.answer(now, connection, &whole(&bytes), shared, &mut frames) {
                        Ok(()) => sent.frames.push((*number, frames)),
                        Err(why) => panic!("nodes understand each other: {why}"),
                    }
                    next = now;
                }
                Err(_) => sent.closed.push(*number),
            }
        }
        let SnapshotWorker { fetcher, shared, .. } = &mut self.worker;
        fetcher.review(now, published.applied(), published.leader(), published.for_another_state(), shared);
        if let Some((_, arrived)) = &mut self.fetching {
            for bytes in arrived.drain(..) {
                let (mut rest, bytes_max) = (&bytes[..], FRAME_BYTES_MAX);
                while let Some((frame, len)) = split(rest, bytes_max).expect("undamaged") {
                    fetcher.receive(now, &frame, shared);
                    rest = &rest[len..];
                }
            }
        }
        next = next.min(self.worker.step(now));
        let SnapshotWorker { fetcher, .. } = &mut self.worker;
        if let Some((number, _)) = self.fetching.as_ref() {
            sent.frames.push((*number, fetcher.take_output()));
            if !fetcher.needs_connection() {
                sent.closed.push(*number);
            }
        }
        next
    }

    /// Notifies the worker that a connection has closed.
    fn disconnected(&mut self, number: ConnectionNumber) {
        let SnapshotWorker { server, fetcher, shared, .. } = &mut self.worker;
        if let Some(Serving { connection, .. }) = self.serving.remove(&number) {
            server.close(connection);
        }
        if self.fetching.take_if(|(fetching, _)| *fetching == number).is_some() {
            fetcher.disconnected("the connection broke", shared);
        }
    }
}

impl World {
    /// Gives the node's bulk worker something to do.
    pub fn bulk_job(&mut self, id: u32, job: impl FnOnce(&mut Bulk)) {
        job(&mut self.process(id).bulk);
        self.wake_bulk(id, self.queue.now());
    }

    pub fn fetch_snapshot(&mut self, id: u32, now: Time, wanted: &FetchSnapshot) {
        let connection = self.dial(id, &wanted.address, Thread::Bulk);
        let process = self.process(id);
        process.bulk.offer = Some((wanted.last.index, wanted.bytes));
        process.bulk.worker.fetcher.begin(now, Wanted::new(wanted, process.replica.hello()));
        if let Some((abandoned, _)) = process.bulk.fetching.replace((connection, VecDeque::new())) {
            self.network.close(&mut self.queue, abandoned, false);
        }
        self.wake_bulk(id, self.queue.now());
    }

    /// Runs one iteration of a node's bulk worker.
    pub fn bulk_turn(&mut self, id: u32) {
        let now = self.queue.now();
        let local = self.nodes[id as usize].local(now);
        let paused_until = self.nodes[id as usize].paused_until;
        let published = self.process(id).replica.published();
        let bulk = &mut self.process(id).bulk;
        if bulk.next_turn != now {
            return;
        }
        bulk.next_turn = Time::NEVER;
        if now < paused_until {
            return self.wake_bulk(id, paused_until);
        }
        let mut sent = Sent::default();
        let mut next = bulk.turn(local, &published, &mut sent);
        let reading_back = bulk.keeper.reading_back();
        if !self.nodes[id as usize].store_record() {
            next = next.min(local + RECORD_RETRY);
        }
        if sent.has_checked_space {
            self.prepare_while_idle(id);
        }
        self.note_written_pages(id);
        for (connection, frames) in sent.frames {
            self.send_transfer(id, connection, frames);
        }
        for connection in sent.closed {
            self.process(id).bulk.disconnected(connection);
            self.network.close(&mut self.queue, connection, false);
        }
        self.take_bulk_inputs(id);
        self.nodes[id as usize].note_read_back(reading_back);
        if sent.has_checked_space {
            self.check_disk_use(id);
        }
        let next = self.nodes[id as usize].global(next);
        self.wake_bulk(id, next);
    }

    /// Lets the preparer delete spare files also at a node that syncs nothing. Its failures are simulated after syncs.
    fn prepare_while_idle(&mut self, id: u32) {
        const STEPS: u64 = 4;
        let node = &self.nodes[id as usize];
        if node.disk_fails || node.damage.harmed || self.queue.now() < node.disk_hangs_until {
            return;
        }
        if let Err(error) = self.process(id).prepare_segment(STEPS) {
            violated("a healthy disk takes what it is given", id, error);
        }
    }

    pub fn take_transfer_packet(&mut self, id: u32, connection: ConnectionNumber, packet: Packet) {
        let now = self.nodes[id as usize].local(self.queue.now());
        let bulk = &mut self.process(id).bulk;
        let fetching = bulk.fetching.as_mut().filter(|(own, _)| *own == connection);
        match (packet, fetching, bulk.serving.get_mut(&connection)) {
            (Packet::Opened, Some(_), _) => bulk.worker.fetcher.connected(now),
            (Packet::Opened, None, _) | (Packet::Part(_), ..) => return,
            (Packet::Refused | Packet::Closed, ..) => {
                bulk.disconnected(connection);
                return self.take_bulk_inputs(id);
            }
            (Packet::Frames(frames), Some((_, arrived)), _) => arrived.push_back(frames),
            (Packet::Frames(frames), None, Some(serving)) => {
                // The server handles one frame at a time.
                let mut rest = &frames[..];
                while let Some((_, len)) = split(rest, FRAME_BYTES_MAX).expect("undamaged") {
                    serving.arrived.push_back(rest[..len].to_vec());
                    rest = &rest[len..];
                }
            }
            (Packet::Frames(frames), None, None) => self.greet_fetcher(id, connection, &frames),
        }
        self.wake_bulk(id, self.queue.now());
    }

    /// Does the raft thread's part of a transfer: answers the HELLO and hands the connection to the bulk worker.
    fn greet_fetcher(&mut self, id: u32, number: ConnectionNumber, bytes: &[u8]) {
        // The frames may have been in flight when their connection was closed.
        if self.network.peer(id, number).is_none() {
            return;
        }
        let now = self.nodes[id as usize].local(self.queue.now());
        let process = self.process(id);
        let hello = Hello::decode(&whole(bytes)).expect("nodes understand each other");
        let answer = greet_node(&hello, &process.replica);
        let is_refused = answer.is_err();
        let mut frames = Vec::new();
        answer.map_or_else(|refusal| HelloReply::Refused(refusal.frame()), HelloReply::Accepted).encode(&mut frames);
        if !is_refused {
            let connection = process.bulk.worker.server.open(now, Some(hello.node), &mut frames);
            process.bulk.serving.insert(number, Serving { connection, arrived: VecDeque::new() });
        }
        self.send_transfer(id, number, frames);
        if is_refused {
            self.network.close(&mut self.queue, number, false);
        }
    }

    fn send_transfer(&mut self, from: u32, connection: ConnectionNumber, frames: Vec<u8>) {
        let Some(to) = self.network.peer(from, connection).filter(|_| !frames.is_empty()) else { return };
        if !self.network.are_healed(from, to) && self.random.chance(CUTS) {
            base::mark!("simulation: transfer cut");
            return self.network.close(&mut self.queue, connection, true);
        }
        self.network.send(&mut self.queue, from, connection, frames, Delivery::Reliable);
    }

    fn take_bulk_inputs(&mut self, id: u32) {
        for mut input in std::mem::take(&mut self.process(id).bulk.worker.shared.inputs) {
            self.process(id).bulk.taking.take_if(|_| matches!(input, Input::SnapshotTaken(_)));
            let node = &mut self.nodes[id as usize];
            match &mut input {
                Input::SnapshotTaken(Ok(file)) => {
                    node.damage.is_covered_once = file.position.id.index == node.damage.only_snapshot;
                }
                Input::SpaceLimits(limits) => node.check_verified(limits.retention.verified),
                Input::SnapshotTaken(Err(NotTaken::NoSpace(_) | NotTaken::Failed(_))) => {
                    let now = node.local(self.queue.now());
                    self.process(id).disk_use.note_failed_snapshot(now);
                }
                Input::Capacity(capacity) => {
                    *capacity = capacity.lower(node.capacity);
                    if *capacity == Capacity::Enough {
                        self.process(id).disk_use.note_space_is_back();
                    }
                }
                _ => {}
            }
            self.input(id, input);
        }
    }

    /// Schedules an iteration of the bulk worker for `time`, but no sooner than one random step duration from now. Does nothing if an
    /// earlier iteration is already scheduled.
    pub fn wake_bulk(&mut self, id: u32, time: Time) {
        let soon = self.queue.now() + Span(self.random.between(20_000, self.profile.bulk_step.0));
        let time = time.max(soon);
        let bulk = &mut self.process(id).bulk;
        if time < bulk.next_turn {
            bulk.next_turn = time;
            self.schedule(id, time, ProcessEvent::Bulk);
        }
    }
}
