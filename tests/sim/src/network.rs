//! Connections between nodes. Like TCP, a connection delivers in order and without loss: a partition holds bytes back until it heals or
//! the connection times out. A profile can also enable loss, duplication, reordering, and bytes from an old connection that arrive
//! after a new connection is up.

use std::collections::{BTreeMap, BTreeSet};

use engine::time::{Span, Time};

use crate::profile::Profile;
use crate::queue::Queue;
use crate::random::Random;
use crate::world::Event;

pub type NodeNumber = u32;
/// A connection id. Ids are never reused.
pub type ConnectionNumber = u64;

/// How long bytes may stay unacknowledged before the kernel closes the connection.
const USER_TIMEOUT: Span = Span::secs(2);

/// Maximum extra delay of the few messages that are chosen to arrive very late.
const STRAGGLER: Span = Span::secs(2);

pub struct Network {
    profile: Profile,
    random: Random,
    opened: ConnectionNumber,
    connections: BTreeMap<ConnectionNumber, Connection>,
    /// The blocked links, as (from, to).
    blocked: BTreeSet<(NodeNumber, NodeNumber)>,
    /// Healed nodes. Messages between two of them suffer no more faults.
    pub healed: BTreeSet<NodeNumber>,
}

struct Connection {
    /// The dialling and the accepting node, each with its process generation.
    ends: [(NodeNumber, u32); 2],
    /// The latest arrival time at each end.
    last_arrival: [Time; 2],
    /// The frames for each end that a partition is holding back.
    held: [Vec<Vec<u8>>; 2],
}

impl Connection {
    /// Returns the index of `node` in `ends`.
    fn end(&self, node: NodeNumber) -> usize {
        usize::from(self.ends[1].0 == node)
    }
}

impl Network {
    pub fn new(profile: &Profile) -> Self {
        Self {
            profile: profile.clone(),
            random: Random::of(profile.seed, "network"),
            opened: 0,
            connections: BTreeMap::new(),
            blocked: BTreeSet::new(),
            healed: BTreeSet::new(),
        }
    }

    /// Opens a connection from the first node of `ends` to the second. If either direction is blocked, the attempt gets no response.
    pub fn dial(&mut self, queue: &mut Queue<Event>, ends: [(NodeNumber, u32); 2], is_there: bool) -> ConnectionNumber {
        self.opened += 1;
        let (connection, [from, to]) = (self.opened, ends);
        if self.is_blocked(from.0, to.0) || self.is_blocked(to.0, from.0) {
            return connection;
        }
        if !is_there {
            let delay = self.delay();
            queue.after(delay, Event::refused(from, connection));
            return connection;
        }
        let there = queue.now() + self.delay();
        let back = there + self.delay();
        let opened = Connection { ends, last_arrival: [back, there], held: Default::default() };
        self.connections.insert(connection, opened);
        queue.at(there, Event::Opened { at: to.0, life: to.1, connection });
        queue.at(back, Event::Opened { at: from.0, life: from.1, connection });
        connection
    }

    /// Returns the node at the other end, if the connection is open.
    pub fn peer(&self, at: NodeNumber, connection: ConnectionNumber) -> Option<NodeNumber> {
        let open = self.connections.get(&connection)?;
        Some(open.ends[1 - open.end(at)].0)
    }

    /// Whether the given process of a node is at one end of the connection.
    pub fn is_open_to(&self, connection: ConnectionNumber, node: NodeNumber, life: u32) -> bool {
        self.connections.get(&connection).is_some_and(|open| open.ends.contains(&(node, life)))
    }

    /// Whether the node also processes bytes from closed connections.
    pub fn are_late_bytes_taken(&self, at: NodeNumber) -> bool {
        self.profile.reorder && !self.healed.contains(&at)
    }

    /// Sends a handshake frame. Handshake frames establish the connection, so they are never lost or duplicated.
    pub fn send_first(
        &mut self,
        queue: &mut Queue<Event>,
        from: NodeNumber,
        connection: ConnectionNumber,
        frame: Vec<u8>,
    ) {
        if self.connections.contains_key(&connection) {
            self.transmit(queue, from, connection, frame);
        }
    }

    pub fn send(&mut self, queue: &mut Queue<Event>, from: NodeNumber, connection: ConnectionNumber, frame: Vec<u8>) {
        let Some(to) = self.peer(from, connection) else { return };
        if self.is_blocked(from, to) {
            return self.hold(queue, from, connection, frame);
        }
        let (loss, duplicates) =
            if self.are_healed(from, to) { (0, 0) } else { (self.profile.loss, self.profile.duplicates) };
        if self.random.chance(loss) {
            return;
        }
        if self.random.chance(duplicates) {
            self.transmit(queue, from, connection, frame.clone());
        }
        self.transmit(queue, from, connection, frame);
    }

    /// Closes a connection. Each end notices after a network delay, or only after the TCP timeout if `silent`.
    pub fn close(&mut self, queue: &mut Queue<Event>, connection: ConnectionNumber, silent: bool) {
        let Some(closed) = self.connections.remove(&connection) else { return };
        for (end, (at, life)) in closed.ends.into_iter().enumerate() {
            let timeout = if silent { USER_TIMEOUT.0 } else { 0 };
            let delay = Span(timeout + self.random.around(self.profile.delay.0));
            let time = (queue.now() + delay).max(closed.last_arrival[end] + Span(1));
            queue.at(time, Event::Lost { at, life, connection });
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
        self.blocked = blocked;
        let connections: Vec<ConnectionNumber> = self.connections.keys().copied().collect();
        for connection in connections {
            for to in 0..2 {
                let open = self.connections.get_mut(&connection).expect("none is closed here");
                let (from, blocks) = (open.ends[1 - to].0, (open.ends[1 - to].0, open.ends[to].0));
                if self.blocked.contains(&blocks) {
                    continue;
                }
                let held = std::mem::take(&mut open.held[to]);
                held.into_iter().for_each(|frame| self.transmit(queue, from, connection, frame));
            }
        }
    }

    /// Closes a connection whose bytes have been held back for too long.
    pub fn time_out(&mut self, queue: &mut Queue<Event>, from: NodeNumber, connection: ConnectionNumber) {
        if self.peer(from, connection).is_some_and(|to| self.is_blocked(from, to)) {
            self.close(queue, connection, false);
        }
    }

    pub fn blocked(&self) -> &BTreeSet<(NodeNumber, NodeNumber)> {
        &self.blocked
    }

    fn are_healed(&self, a: NodeNumber, b: NodeNumber) -> bool {
        self.healed.contains(&a) && self.healed.contains(&b)
    }

    fn is_blocked(&self, from: NodeNumber, to: NodeNumber) -> bool {
        self.blocked.contains(&(from, to))
    }

    fn delay(&mut self) -> Span {
        Span(20_000 + self.random.around(self.profile.delay.0))
    }

    fn hold(&mut self, queue: &mut Queue<Event>, from: NodeNumber, connection: ConnectionNumber, frame: Vec<u8>) {
        let open = self.connections.get_mut(&connection).expect("the caller has seen it");
        let held = &mut open.held[1 - open.end(from)];
        if held.is_empty() {
            queue.after(USER_TIMEOUT, Event::UserTimeout { from, connection });
        }
        held.push(frame);
    }

    fn transmit(&mut self, queue: &mut Queue<Event>, from: NodeNumber, connection: ConnectionNumber, frame: Vec<u8>) {
        let mut delay = self.delay();
        let to = self.peer(from, connection).expect("the caller has seen it");
        if !self.are_healed(from, to) && self.random.chance(self.profile.stragglers) {
            delay = Span(delay.0 + self.random.below(STRAGGLER.0));
        }
        let in_order = !self.profile.reorder || self.are_healed(from, to);
        let open = self.connections.get_mut(&connection).expect("the caller has seen it");
        let end = 1 - open.end(from);
        let (mut time, life) = (queue.now() + delay, open.ends[end].1);
        let last = &mut open.last_arrival[end];
        if in_order {
            time = time.max(*last);
        }
        *last = time.max(*last) + Span(1);
        queue.at(time, Event::Frame { to, to_life: life, connection, frame });
    }
}
