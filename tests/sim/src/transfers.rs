//! Simulated bulk workers, which write and transfer snapshots. They run the production code, driven by events instead of threads and sockets.

use std::collections::{BTreeMap, VecDeque};

use engine::kv::Reader;
use engine::metrics::Metrics;
use engine::node::greeting::greet_node;
use engine::node::snapshot_fetcher::Wanted;
use engine::node::snapshot_server;
use engine::node::snapshot_worker::{SnapshotOptions, SnapshotWorker};
use engine::replica::{Effects, Input};
use engine::snapshot::{Snapshots, Taker};
use engine::time::{Span, Time};
use protocol::format::{Hello, HelloReply};
use protocol::{split, Frame};

use crate::connections::FRAME_BYTES_MAX;
use crate::wires::in_order;
use crate::world::{stepping, Event, World};

/// Chunks are small so that a transfer needs many frames.
const CHUNK_BYTES: usize = 4_000;
const BYTES_PER_SECOND: u64 = 1 << 20;
/// Time until both ends notice that their connection has broken.
const SILENCE: Span = Span::secs(3);
/// Rate (per mille) of sends that break their connection, unless both nodes are healed.
const CUTS: u64 = 20;

/// The id of a connection over which one node fetches another's snapshot. Ids are never reused.
pub type TransferNumber = u64;

pub struct Bulk {
    worker: SnapshotWorker,
    /// The connection over which this node fetches a snapshot, and the frames received on it.
    fetching: Option<(TransferNumber, VecDeque<Vec<u8>>)>,
    /// The connections over which other nodes fetch snapshots from this node.
    serving: BTreeMap<TransferNumber, Serving>,
    /// The time of the worker's next iteration. Events for any other time are stale.
    next_turn: Time,
}

struct Serving {
    connection: snapshot_server::Connection,
    arrived: VecDeque<Vec<u8>>,
}

/// The frames sent and the connections closed in one iteration of a bulk worker.
#[derive(Default)]
struct Sent {
    frames: Vec<(TransferNumber, Vec<u8>)>,
    closed: Vec<TransferNumber>,
}

/// All open connections between bulk workers.
#[derive(Default)]
pub struct Transfers {
    opened: TransferNumber,
    wires: BTreeMap<TransferNumber, TransferWire>,
}

struct TransferWire {
    /// The fetching node and the serving node, each with its process generation.
    ends: [(u32, u32); 2],
    /// The latest arrival time at each end.
    last_arrival: [Time; 2],
}

impl Bulk {
    pub fn new(snapshots: Snapshots, reader: Reader, taker: Taker) -> Self {
        let options = SnapshotOptions { taker, bytes_per_second: Some(BYTES_PER_SECOND), chunk_bytes: CHUNK_BYTES };
        Self {
            worker: SnapshotWorker::new(snapshots, reader, options, Metrics::default().recorder()),
            fetching: None,
            serving: BTreeMap::new(),
            next_turn: Time::NEVER,
        }
    }

    /// Runs a few more steps during a power cut, as far as the disk allows. Their results are never delivered.
    pub fn run_on(&mut self, now: Time) {
        for second in 0..4 {
            self.worker.step(now + Span::secs(second)); // The rate limit allows one step per second.
        }
    }

    /// Runs one iteration of the worker, assuming that all earlier output has been sent. Returns the time of the next iteration.
    fn turn(&mut self, now: Time, sent: &mut Sent) -> Time {
        let mut next = Time::NEVER;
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
    fn disconnected(&mut self, number: TransferNumber) {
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
    pub fn hand_to_bulk(&mut self, id: u32, effects: &mut Effects) {
        let now = self.nodes[id as usize].local(self.queue.now());
        let process = self.nodes[id as usize].process.as_mut().expect("it runs");
        let SnapshotWorker { writer, fetcher, shared, .. } = &mut process.bulk.worker;
        let installed = effects.retired.is_some();
        let mut fetches_from = None;
        let is_idle = effects.take_snapshot.is_none() && effects.fetch_snapshot.is_none() && !installed;
        if let Some(wanted) = effects.take_snapshot.take() {
            writer.begin(wanted, shared);
        }
        if let Some(wanted) = effects.fetch_snapshot.take() {
            fetcher.begin(now, Wanted::new(&wanted, process.replica.hello()));
            fetches_from = Some(wanted.from.0);
        }
        if let Some(retired) = effects.retired.take() {
            process.bulk.worker.free(retired);
        }
        drop(effects.discarded.take());
        if let Some(from) = fetches_from {
            self.open_transfer(id, from);
        }
        if !is_idle {
            self.wake_bulk(id, self.queue.now());
        }
        if installed {
            self.check_state(id);
        }
    }

    /// Runs one iteration of a node's bulk worker.
    pub fn bulk_turn(&mut self, id: u32, life: u32) {
        stepping(id);
        let now = self.queue.now();
        let node = &mut self.nodes[id as usize];
        let (local, paused_until) = (node.local(now), node.paused_until);
        let Some(process) = node.process.as_mut().filter(|_| node.life == life) else { return };
        if process.bulk.next_turn != now {
            return;
        }
        process.bulk.next_turn = Time::NEVER;
        if now < paused_until {
            return self.wake_bulk(id, paused_until);
        }
        let mut sent = Sent::default();
        let next = process.bulk.turn(local, &mut sent);
        self.note_written_pages(id);
        for (number, frames) in sent.frames {
            self.send_transfer(id, number, frames);
        }
        for number in sent.closed {
            self.nodes[id as usize].process.as_mut().expect("it runs").bulk.disconnected(number);
            self.end_transfer(number, Span::ZERO);
        }
        self.take_bulk_inputs(id);
        let next = self.nodes[id as usize].global(next);
        self.wake_bulk(id, next);
    }

    /// Delivers frames from another node's bulk worker.
    pub fn transfer(&mut self, to: u32, to_life: u32, number: TransferNumber, frames: Vec<u8>) {
        stepping(to);
        let node = &mut self.nodes[to as usize];
        let Some(process) = node.process.as_mut().filter(|_| node.life == to_life) else { return };
        match (&mut process.bulk.fetching, process.bulk.serving.get_mut(&number)) {
            (Some((fetching, arrived)), _) if *fetching == number => arrived.push_back(frames),
            (_, Some(serving)) => {
                // The server handles one frame at a time.
                let mut rest = &frames[..];
                while let Some((_, len)) = split(rest, FRAME_BYTES_MAX).expect("undamaged") {
                    serving.arrived.push_back(rest[..len].to_vec());
                    rest = &rest[len..];
                }
            }
            // Drop frames that were in flight on a connection that this node has closed.
            (_, None) if self.transfers.wires.get(&number).is_none_or(|wire| wire.ends[0].0 == to) => return,
            (_, None) => return self.greet_fetcher(to, number, &frames),
        }
        self.wake_bulk(to, self.queue.now());
    }

    /// Notifies one end of a transfer connection that it has closed.
    pub fn transfer_cut(&mut self, id: u32, life: u32, number: TransferNumber) {
        let node = &mut self.nodes[id as usize];
        let Some(process) = node.process.as_mut().filter(|_| node.life == life) else { return };
        process.bulk.disconnected(number);
        self.take_bulk_inputs(id);
    }

    /// Closes all transfer connections of a node whose process has stopped.
    pub fn end_transfers_of(&mut self, id: u32, after: Span) {
        let is_its = |wire: &TransferWire| wire.ends.iter().any(|(node, _)| *node == id);
        let wires = self.transfers.wires.iter().filter(|(_, wire)| is_its(wire));
        let numbers: Vec<TransferNumber> = wires.map(|(number, _)| *number).collect();
        numbers.into_iter().for_each(|number| self.end_transfer(number, after));
    }

    fn open_transfer(&mut self, id: u32, from: u32) {
        let ends = [id, from].map(|id| (id, self.nodes[id as usize].life));
        let now = self.queue.now();
        self.transfers.opened += 1;
        let number = self.transfers.opened;
        self.transfers.wires.insert(number, TransferWire { ends, last_arrival: [now; 2] });
        let bulk = &mut self.nodes[id as usize].process.as_mut().expect("it runs").bulk;
        bulk.worker.fetcher.connected();
        if let Some((before, _)) = bulk.fetching.replace((number, VecDeque::new())) {
            self.end_transfer(before, Span::ZERO);
        }
        if self.nodes[from as usize].process.is_none() {
            self.end_transfer(number, Span::millis(1));
        }
    }

    /// Does the raft thread's part of a transfer: answers the HELLO and hands the connection to the bulk worker.
    fn greet_fetcher(&mut self, id: u32, number: TransferNumber, bytes: &[u8]) {
        let now = self.nodes[id as usize].local(self.queue.now());
        let process = self.nodes[id as usize].process.as_mut().expect("the caller has seen it");
        let hello = Hello::decode(&whole(bytes)).expect("nodes understand each other");
        let answer = greet_node(&hello, &process.replica);
        let is_refused = answer.is_err();
        let mut frames = Vec::new();
        answer.map_or_else(HelloReply::Refused, HelloReply::Accepted).encode(&mut frames);
        if !is_refused {
            let connection = process.bulk.worker.server.open(now, Some(hello.node), &mut frames);
            process.bulk.serving.insert(number, Serving { connection, arrived: VecDeque::new() });
        }
        self.send_transfer(id, number, frames);
        if is_refused {
            self.end_transfer(number, Span::ZERO);
        }
        self.wake_bulk(id, self.queue.now());
    }

    fn send_transfer(&mut self, from: u32, number: TransferNumber, frames: Vec<u8>) {
        let Some(wire) = self.transfers.wires.get_mut(&number).filter(|_| !frames.is_empty()) else { return };
        let receiver = usize::from(wire.ends[0].0 == from);
        let (to, to_life) = wire.ends[receiver];
        let delay = Span(20_000 + self.random.around(self.profile.delay.0));
        let time = in_order(&mut wire.last_arrival[receiver], self.queue.now() + delay);
        let faulty = !self.is_healed(from) || !self.is_healed(to);
        let cut = faulty && self.random.chance(CUTS);
        let is_blocked = |a, b| self.network.blocked().contains(&(a, b));
        if cut || is_blocked(from, to) || is_blocked(to, from) {
            engine::mark!("simulation: transfer cut");
            return self.end_transfer(number, SILENCE);
        }
        self.queue.at(time, Event::Transfer { to, to_life, number, frames });
    }

    /// Closes a transfer connection. Each end notices after it has received all frames in flight.
    fn end_transfer(&mut self, number: TransferNumber, after: Span) {
        let Some(TransferWire { ends, last_arrival }) = self.transfers.wires.remove(&number) else { return };
        for ((node, life), last_arrival) in ends.into_iter().zip(last_arrival) {
            let time = last_arrival.max(self.queue.now() + after) + Span(1);
            self.queue.at(time, Event::TransferCut { node, life, number });
        }
    }

    fn take_bulk_inputs(&mut self, id: u32) {
        let process = self.nodes[id as usize].process.as_mut().expect("the caller has seen it");
        for input in std::mem::take(&mut process.bulk.worker.shared.inputs) {
            if matches!(input, Input::SnapshotTaken(Ok(_))) {
                self.nodes[id as usize].damage.is_covered_once = false;
            }
            self.input(id, input);
        }
    }

    /// Schedules an iteration of the bulk worker for `time`, but no sooner than one random step duration from now. Does nothing if an
    /// earlier iteration is already scheduled.
    fn wake_bulk(&mut self, id: u32, time: Time) {
        let soon = self.queue.now() + Span(self.random.between(20_000, self.profile.bulk_step.0));
        let node = &mut self.nodes[id as usize];
        let (life, time) = (node.life, time.max(soon));
        let bulk = &mut node.process.as_mut().expect("the caller has seen it").bulk;
        if time < bulk.next_turn {
            bulk.next_turn = time;
            self.queue.at(time, Event::Bulk { node: id, life });
        }
    }
}

fn whole(bytes: &[u8]) -> Frame<'_> {
    split(bytes, FRAME_BYTES_MAX).expect("undamaged").expect("whole").0
}
