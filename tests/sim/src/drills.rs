//! Drills: a second process starts on a copy of a running node's disk, on another machine (C-77).
//!
//! The copy runs the real replica and the real connection logic. No node may admit the copy, and the original must keep running. A
//! drill stops within five seconds, or when the original's process stops. After that, the other nodes could mistake the copy for the
//! original at a new address.

use std::collections::{BTreeMap, BTreeSet};

use base::time::{Span, Time};
use engine::replica::{Effect, Effects, Input};
use protocol::NodeId;

use crate::network::ConnectionNumber;
use crate::node::Node;
use crate::oracle::violated;
use crate::random::Random;
use crate::world::{Event, World};

/// How long the copy runs. This is too short, on any node's clock, for peers to decide that the original has left its address.
const DURATION: Span = Span::secs(4);
const TURN_EVERY: Span = Span::millis(5);

#[derive(Default)]
pub struct Drills {
    /// The running copy and the time at which it stops.
    running: Option<(Node, Time)>,
    /// The number of drills so far, used to number the copies' processes.
    count: u32,
    /// The running copy's connections, each with the node and process generation that it dialled.
    connections: BTreeMap<ConnectionNumber, (u32, u32)>,
    /// The connections of copies that have stopped.
    ended: BTreeSet<ConnectionNumber>,
}

impl Drills {
    pub fn copy(&self) -> Option<&Node> {
        self.running.as_ref().map(|(copy, _)| copy)
    }

    pub fn copy_mut(&mut self) -> Option<&mut Node> {
        self.running.as_mut().map(|(copy, _)| copy)
    }

    /// Records that the copy has dialled the given process of a node.
    pub fn dialled(&mut self, connection: ConnectionNumber, (node, life): (u32, u32)) {
        self.connections.insert(connection, (node, life));
    }

    pub fn is_of_copy(&self, connection: ConnectionNumber) -> bool {
        self.connections.contains_key(&connection)
    }

    pub fn has_ended(&self, connection: ConnectionNumber) -> bool {
        self.ended.contains(&connection)
    }
}

impl World {
    /// The copy's node number in the simulated network.
    pub fn drill_machine(&self) -> u32 {
        self.profile.nodes
    }

    /// Starts a copy of node `id`. The copy is configured with its own address if `has_own_address`, and otherwise with the original's.
    pub fn begin_drill(&mut self, id: u32, has_own_address: bool, seed: u64) {
        let original = &self.nodes[id as usize];
        if self.drills.running.is_some() || !original.has_cluster() || original.damage.is_harmed() {
            return;
        }
        let mut copy = Node::new(&self.profile, id);
        copy.disk = original.disk.duplicate();
        copy.disk.power_cut(seed);
        copy.disk.set_free_space(None);
        copy.random = Random::of(seed, "drill");
        copy.life = self.drills.count;
        copy.own_address = has_own_address.then(|| "drill:7401".to_owned());
        let now = self.queue.now();
        if copy.boot(now, &self.profile).is_ok() && copy.has_cluster() {
            base::mark!("simulation: a copy runs beside its original");
            self.drills.count = copy.life;
            self.queue.after(TURN_EVERY, Event::DrillTurn { life: copy.life });
            self.drills.running = Some((copy, now + DURATION));
        }
    }

    /// Runs one iteration of the copy's raft thread. The copy has no peers, so its writes and messages are discarded.
    pub fn drill_turn(&mut self, life: u32) {
        if let Some(id) = self.drills.copy().filter(|copy| !self.is_address_known(copy)).map(|copy| copy.id) {
            return self.end_drill_of(id);
        }
        let (machine, now) = (self.drill_machine(), self.queue.now());
        let Some((copy, ends)) = self.drills.running.as_mut().filter(|(copy, _)| copy.life == life) else { return };
        let (id, local, is_over) = (copy.id, copy.local(now), now >= *ends);
        self.read_peers(machine, local);
        let process = self.process(machine);
        let mut effects = Effects::default();
        process.replica.step(local, Input::Tick);
        process.replica.effects(local, &mut effects);
        let is_refused = effects.stop.is_some();
        effects.deliver(|effect| {
            if let Effect::Members(members) = effect {
                process.links.set_members(local, &members, &process.replica);
            }
        });
        if is_refused {
            base::mark!("simulation: a copy is refused");
        }
        match is_over || is_refused {
            true => self.end_drill_of(id),
            false => self.queue.after(TURN_EVERY, Event::DrillTurn { life }),
        }
    }

    /// Whether the other nodes have an address at which to look for the original. A pair's other member is often a
    /// backup or a new disk, whose log may not name the copied disk (C-77).
    fn is_address_known(&self, copy: &Node) -> bool {
        let names = |raft: &raft::Raft| {
            copy.incarnation().is_some_and(|disk| raft.configuration().names(NodeId(copy.id), disk))
        };
        let knows = |node: &Node| node.raft().map_or(!node.damage.is_harmed(), names);
        !self.profile.pair || self.nodes.iter().all(knows)
    }

    /// Stops the copy of node `id`, if one is running. The other nodes notice at once.
    pub fn end_drill_of(&mut self, id: u32) {
        if self.drills.running.take_if(|(copy, _)| copy.id == id).is_none() {
            return;
        }
        for (connection, (peer, life)) in std::mem::take(&mut self.drills.connections) {
            self.drills.ended.insert(connection);
            self.network.close(&mut self.queue, connection, false);
            let node = &mut self.nodes[peer as usize];
            let now = node.local(self.queue.now());
            if let Some(process) = node.process.as_mut().filter(|_| node.life == life) {
                process.links.closed(now, connection, &mut process.replica);
            }
        }
    }

    /// Checks that the connection that node `id` has just admitted does not come from a copy.
    pub fn check_not_a_copy(&self, id: u32, connection: ConnectionNumber) {
        if let Some(copy) = self.drills.copy().filter(|_| self.drills.is_of_copy(connection)) {
            violated("C-77: a copy is not admitted beside its original", id, format!("a copy of node {}", copy.id));
        }
    }
}
