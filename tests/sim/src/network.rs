//! All connections between hosts, those of snapshot transfers included. Like TCP, a connection delivers in order and
//! without loss: a partition holds bytes back until it heals or the connection times out. A profile can also enable
//! loss, duplication, reordering, and bytes from an old connection that arrive after a new connection is up.

use std::collections::{BTreeMap, BTreeSet};

use base::time::{Span, Time};

use crate::profile::Profile;
use crate::queue::Queue;
use crate::random::Random;
use crate::world::{Event, ProcessEvent};

pub type NodeNumber = u32;
/// A connection id. Ids are never reused.
pub type ConnectionNumber = u64;
/// A process: its host, and its generation there.
pub type End = (NodeNumber, u32);

/// How long bytes may stay unacknowledged before the kernel closes the connection.
const USER_TIMEOUT: Span = Span::secs(2);

/// Maximum extra delay of the few messages that are chosen to arrive very late.
const STRAGGLER: Span = Span::secs(2);

/// On a narrow link, the receiver reads a part of a long frame at this interval.
const PART_INTERVAL: Span = Span::millis(40);
/// The bytes of an incomplete frame that a [`Packet::Part`] carries at most. A receiver looks only at the head.
const PART_BYTES_MAX: usize = 256;

/// An event at one end of a connection.
#[derive(Debug, Hash)]
pub enum Packet {
    Opened,
    /// No process listens at the address that was dialled.
    Refused,
    Frames(Vec<u8>),
    /// More bytes of a frame have arrived, but not all. Holds the beginning of the frame.
    Part(Vec<u8>),
    Closed,
}

/// The threads at the two ends of a connection.
#[derive(Clone, Copy, Debug, Hash)]
pub enum Thread {
    Raft,
    Bulk,
}

/// The faults that a frame may suffer, apart from delays and the loss of its connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// None, because the frame's protocol relies on TCP.
    Reliable,
    /// Loss, duplication and reordering, as far as the profile has them.
    Unreliable,
}

/// The lasting slowness of all connections of a node, in both directions.
#[derive(Clone, Copy)]
pub struct SlowLink {
    /// Bytes per second, or 0 for no limit. Connections get their share independently, as with TCP's fairness.
    pub rate: u64,
    pub delay: Span,
}

pub struct Network {
    profile: Profile,
    random: Random,
    opened: ConnectionNumber,
    connections: BTreeMap<ConnectionNumber, Connection>,
    /// The blocked links, as (from, to).
    blocked: BTreeSet<(NodeNumber, NodeNumber)>,
    /// For each link, the last time at which a partition or a straggler held it up.
    held_up: BTreeMap<(NodeNumber, NodeNumber), Time>,
    slow: BTreeMap<NodeNumber, SlowLink>,
    /// Healed nodes. Messages between two of them suffer no more faults.
    pub healed: BTreeSet<NodeNumber>,
}

struct Connection {
    /// The dialling and the accepting process.
    ends: [End; 2],
    thread: Thread,
    /// The latest arrival time at each end.
    last_arrival: [Time; 2],
    /// The frames for each end that a partition is holding back.
    held: [Vec<(Vec<u8>, Delivery)>; 2],
}

impl Connection {
    /// Returns the index in `ends` of the end that `node` sends to.
    fn far_end(&self, node: NodeNumber) -> usize {
        usize::from(self.ends[0].0 == node)
    }
}

fn arrival((node, life): End, thread: Thread, connection: ConnectionNumber, packet: Packet) -> Event {
    Event::Process { node, life, event: ProcessEvent::Packet(thread, connection, packet) }
}

impl Network {
    pub fn new(profile: &Profile) -> Self {
        Self {
            profile: profile.clone(),
            random: Random::of(profile.seed, "network"),
            opened: 0,
            connections: BTreeMap::new(),
            blocked: BTreeSet::new(),
            held_up: BTreeMap::new(),
            slow: BTreeMap::new(),
            healed: BTreeSet::new(),
        }
    }

    /// Opens a connection from the first of `ends` to the second, which refuses it unless it `is_there`. If either
    /// direction is blocked, the attempt gets no response.
    pub fn dial(
        &mut self,
        queue: &mut Queue<Event>,
        ends: [End; 2],
        thread: Thread,
        is_there: bool,
    ) -> ConnectionNumber {
        self.opened += 1;
        let connection = self.opened;
        let [from, to] = ends;
        if self.is_blocked(from.0, to.0) || self.is_blocked(to.0, from.0) {
            return connection;
        }
        if !is_there {
            let delay = self.delay();
            queue.after(delay, arrival(from, thread, connection, Packet::Refused));
            return connection;
        }
        let there = queue.now() + self.delay();
        let back = there + self.delay();
        // No frame may overtake the news that its connection is open.
        let last_arrival = [back + Span(1), there + Span(1)];
        self.connections.insert(connection, Connection { ends, thread, last_arrival, held: Default::default() });
        queue.at(there, arrival(to, thread, connection, Packet::Opened));
        queue.at(back, arrival(from, thread, connection, Packet::Opened));
        connection
    }

    /// Returns the node at the other end, if the connection is open.
    pub fn peer(&self, at: NodeNumber, connection: ConnectionNumber) -> Option<NodeNumber> {
        let open = self.connections.get(&connection)?;
        Some(open.ends[open.far_end(at)].0)
    }

    /// Whether the node also processes bytes from closed connections.
    pub fn are_late_bytes_taken(&self, at: NodeNumber) -> bool {
        self.profile.reorder && !self.healed.contains(&at)
    }

    /// Sends frames, if the connection is open.
    pub fn send(
        &mut self,
        queue: &mut Queue<Event>,
        from: NodeNumber,
        connection: ConnectionNumber,
        frames: Vec<u8>,
        delivery: Delivery,
    ) {
        let Some(to) = self.peer(from, connection) else { return };
        if self.is_blocked(from, to) {
            let open = self.connections.get_mut(&connection).expect("it has a peer");
            let held = &mut open.held[open.far_end(from)];
            if held.is_empty() {
                queue.after(USER_TIMEOUT, Event::UserTimeout { from, connection });
            }
            return held.push((frames, delivery));
        }
        let is_unreliable = delivery == Delivery::Unreliable && !self.are_healed(from, to);
        if is_unreliable && self.random.chance(self.profile.loss) {
            return;
        }
        let may_overtake = is_unreliable && self.profile.reorder;
        if is_unreliable && self.random.chance(self.profile.duplicates) {
            self.transmit(queue, from, connection, frames.clone(), may_overtake);
        }
        self.transmit(queue, from, connection, frames, may_overtake);
    }

    /// Closes a connection. Each end notices after a network delay, or only after the TCP timeout if `silent`.
    pub fn close(&mut self, queue: &mut Queue<Event>, connection: ConnectionNumber, silent: bool) {
        let Some(closed) = self.connections.remove(&connection) else { return };
        for (end, last_arrival) in closed.ends.into_iter().zip(closed.last_arrival) {
            let timeout = if silent { USER_TIMEOUT.0 } else { 0 };
            let delay = Span(timeout + self.random.around(self.profile.delay.0));
            let time = (queue.now() + delay).max(last_arrival);
            queue.at(time, arrival(end, closed.thread, connection, Packet::Closed));
        }
    }

    /// Closes all connections between two nodes.
    pub fn close_between(&mut self, queue: &mut Queue<Event>, a: NodeNumber, b: NodeNumber) {
        self.close_those(queue, false, |ends| ends == [a, b] || ends == [b, a]);
    }

    pub fn close_all_of(&mut self, queue: &mut Queue<Event>, node: NodeNumber, silent: bool) {
        self.close_those(queue, silent, |ends| ends.contains(&node));
    }

    fn close_those(&mut self, queue: &mut Queue<Event>, silent: bool, ends: impl Fn([NodeNumber; 2]) -> bool) {
        let of = |connection: &Connection| connection.ends.map(|(node, _)| node);
        let those: Vec<_> =
            self.connections.iter().filter(|(_, open)| ends(of(open))).map(|(connection, _)| *connection).collect();
        those.into_iter().for_each(|connection| self.close(queue, connection, silent));
    }

    /// Blocks exactly the given directed links and heals all others.
    pub fn partition(&mut self, queue: &mut Queue<Event>, blocked: BTreeSet<(NodeNumber, NodeNumber)>) {
        for &link in std::mem::replace(&mut self.blocked, blocked).iter() {
            self.note_held_up(link, queue.now());
        }
        let mut released = Vec::new();
        for (connection, open) in &mut self.connections {
            for end in 0..2 {
                let from = open.ends[1 - end].0;
                if !self.blocked.contains(&(from, open.ends[end].0)) {
                    released.extend(open.held[end].drain(..).map(|held| (from, *connection, held)));
                }
            }
        }
        for (from, connection, (frames, delivery)) in released {
            self.send(queue, from, connection, frames, delivery);
        }
    }

    /// Closes a connection whose bytes have been held back for too long.
    pub fn time_out(&mut self, queue: &mut Queue<Event>, from: NodeNumber, connection: ConnectionNumber) {
        if self.peer(from, connection).is_some_and(|to| self.is_blocked(from, to)) {
            self.close(queue, connection, false);
        }
    }

    pub fn set_slow(&mut self, node: NodeNumber, link: Option<SlowLink>) {
        match link {
            Some(link) => self.slow.insert(node, link),
            None => self.slow.remove(&node),
        };
    }

    /// The longest time that a message between two raft threads would now wait after earlier ones.
    pub fn longest_backlog(&self, now: Time) -> Span {
        let of_raft = self.connections.values().filter(|open| matches!(open.thread, Thread::Raft));
        of_raft.flat_map(|open| open.last_arrival).max().map_or(Span::ZERO, |last| last.max(now).since(now))
    }

    pub fn blocked(&self) -> &BTreeSet<(NodeNumber, NodeNumber)> {
        &self.blocked
    }

    /// Whether nothing has held up the frames between two nodes since this time.
    pub fn is_clear_since(&self, a: NodeNumber, b: NodeNumber, since: Time) -> bool {
        let is_clear = |link| !self.blocked.contains(link) && self.held_up.get(link).is_none_or(|last| *last < since);
        [(a, b), (b, a)].iter().all(is_clear)
    }

    pub fn are_healed(&self, a: NodeNumber, b: NodeNumber) -> bool {
        self.healed.contains(&a) && self.healed.contains(&b)
    }

    fn is_blocked(&self, from: NodeNumber, to: NodeNumber) -> bool {
        self.blocked.contains(&(from, to))
    }

    fn note_held_up(&mut self, link: (NodeNumber, NodeNumber), until: Time) {
        let last = self.held_up.entry(link).or_insert(until);
        *last = until.max(*last);
    }

    fn delay(&mut self) -> Span {
        Span(20_000 + self.random.around(self.profile.delay.0))
    }

    /// Decides when frames arrive.
    fn transmit(
        &mut self,
        queue: &mut Queue<Event>,
        from: NodeNumber,
        connection: ConnectionNumber,
        frames: Vec<u8>,
        may_overtake: bool,
    ) {
        let mut time = queue.now() + self.delay();
        let to = self.peer(from, connection).expect("the caller has seen it");
        if !self.are_healed(from, to) && self.random.chance(self.profile.stragglers) {
            time += Span(self.random.below(STRAGGLER.0));
            self.note_held_up((from, to), time);
        }
        let slow = self.slow.get(&from).or(self.slow.get(&to)).copied();
        time += slow.map_or(Span::ZERO, |link| link.delay);
        let open = self.connections.get_mut(&connection).expect("the caller has seen it");
        let end = open.far_end(from);
        let last = &mut open.last_arrival[end];
        if !may_overtake {
            time = time.max(*last);
        }
        if let Some(SlowLink { rate: rate @ 1.., .. }) = slow {
            let transmission = Span(Span::secs(frames.len() as u64).0 / rate);
            for part in 1..transmission.0.div_ceil(PART_INTERVAL.0) {
                let passed = PART_INTERVAL.times(part);
                let bytes = (passed.0 * rate / Span::secs(1).0) as usize;
                let packet = Packet::Part(frames[..bytes.min(PART_BYTES_MAX)].to_vec());
                queue.at(time + passed, arrival(open.ends[end], open.thread, connection, packet));
            }
            time += transmission;
        }
        *last = time.max(*last) + Span(1);
        queue.at(time, arrival(open.ends[end], open.thread, connection, Packet::Frames(frames)));
    }
}
