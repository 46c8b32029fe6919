//! A node's side of its peer connections: the production logic of [`engine::node::links`], run over virtual connections.

use engine::node::links::{Answered, Call, LinkAction, Stage};
use engine::replica::{Control, Input};
use engine::time::{Span, Time};
use protocol::format::{Hello, HelloReply};
use protocol::message::Envelope;
use protocol::{split, Group, NodeId};

use crate::connections::FRAME_BYTES_MAX;
use crate::network::ConnectionNumber;
use crate::node::{listens_at, Node, Process};
use crate::world::{Event, World};

/// An item in a raft thread's inbox. Items are processed in order of arrival.
pub enum Arrived {
    Input(Input),
    Opened(ConnectionNumber),
    Frame(ConnectionNumber, Vec<u8>),
    Lost(ConnectionNumber),
}

impl World {
    /// Returns the node with this number in the network. The number after the last node is the process that runs on a copied disk.
    fn machine(&mut self, id: u32) -> Option<&mut Node> {
        self.nodes.get_mut(id as usize).or(self.drills.copy_mut())
    }

    /// Returns the process of a node that is known to be running.
    pub fn process(&mut self, id: u32) -> &mut Process {
        self.machine(id).and_then(|node| node.process.as_mut()).expect("it runs")
    }

    fn runs(&mut self, id: u32, life: u32) -> bool {
        self.machine(id).is_some_and(|node| node.life == life && node.process.is_some())
    }

    /// Delivers an item to a node's inbox, if process generation `life` is still running.
    pub fn arrive(&mut self, id: u32, life: u32, arrived: Arrived) {
        if !self.runs(id, life) {
            return;
        }
        self.process(id).inbox.push(arrived);
        if id != self.drill_machine() {
            let delay = Span(self.random.below(20_000));
            self.wake(id, self.queue.now() + delay);
        }
    }

    /// Processes one inbox item on the node's raft thread. `now` is the node's local time.
    pub fn take_arrived(&mut self, id: u32, now: Time, arrived: Arrived) {
        if matches!(arrived, Arrived::Opened(connection) if self.drills.has_ended(connection)) {
            return;
        }
        let process = self.process(id);
        match arrived {
            Arrived::Input(input) => process.replica.step(now, input),
            Arrived::Opened(connection) => match process.links.connected(connection, &process.replica) {
                Some(hello) => self.greet(id, connection, |out| hello.encode(out)),
                None => process.links.accepted(now, connection),
            },
            Arrived::Lost(connection) => drop(process.links.closed(now, connection, &mut process.replica)),
            Arrived::Frame(connection, bytes) => self.frame(id, now, connection, &bytes),
        }
    }

    /// Dials the connections that are due, and closes those whose handshake has timed out.
    pub fn run_links(&mut self, id: u32, now: Time) {
        let late = self.process(id).links.late(now);
        for connection in late {
            let process = self.process(id);
            let answered = process.links.time_out(now, connection, &mut process.replica);
            self.answer(id, now, connection, answered);
        }
        while let Some(Call { target, attempt }) = self.process(id).links.call(now) {
            let to = (0..self.profile.nodes).find(|to| listens_at(*to, &attempt.address));
            // If no node listens at the address, the attempt fails. This happens when some node is misconfigured (C-37).
            let ends = [id, to.unwrap_or(id)].map(|id| (id, self.machine(id).expect("it is there").life));
            // A node without a cluster would admit a copy, because it does not know the member's address.
            let is_copy = id == self.drill_machine();
            let answers = |node: &Node| if is_copy { node.has_cluster() } else { node.process.is_some() };
            let is_there = to.is_some_and(|to| answers(&self.nodes[to as usize]));
            let connection = self.network.dial(&mut self.queue, ends, is_there);
            if is_copy && is_there {
                self.drills.dialled(connection, ends[1]);
            }
            let process = self.process(id);
            process.links.dialled(now, connection, target);
        }
    }

    /// Sends a frame if the receiver is connected.
    pub fn transmit(&mut self, from: u32, to: NodeId, encode: impl FnOnce(&mut Vec<u8>)) {
        let process = self.nodes[from as usize].process.as_ref();
        let Some(connection) = process.and_then(|process| process.links.of(to)) else { return };
        let mut frame = Vec::new();
        encode(&mut frame);
        self.network.send(&mut self.queue, from, connection, frame);
    }

    fn greet(&mut self, from: u32, connection: ConnectionNumber, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut frame = Vec::new();
        encode(&mut frame);
        self.network.send_first(&mut self.queue, from, connection, frame);
    }

    fn frame(&mut self, id: u32, now: Time, connection: ConnectionNumber, bytes: &[u8]) {
        let (frame, _) = split(bytes, FRAME_BYTES_MAX).expect("undamaged").expect("whole");
        let process = self.process(id);
        let (links, replica) = (&mut process.links, &mut process.replica);
        let stage = links.stage(connection);
        if frame.kind().is_ok_and(|kind| kind.group() == Group::Hello) {
            let answered = match (stage, HelloReply::decode(&frame)) {
                (Some(Stage::HelloSent(_)), Ok(answer)) => links.answer(now, connection, answer, replica),
                (Some(Stage::Accepted), _) => {
                    links.hello(now, connection, Hello::decode(&frame).expect("nodes understand each other"), replica)
                }
                (Some(_), Ok(HelloReply::Refused(refusal))) => {
                    (None, links.turned_away(now, connection, &refusal, replica))
                }
                // This node has already closed the connection.
                _ => return,
            };
            return self.answer(id, now, connection, answered);
        }
        if stage == Some(Stage::Doubted) {
            let action = links.trusted(now, connection, replica);
            self.carry_out(id, now, connection, action);
        }
        let process = self.process(id);
        let stage = process.links.stage(connection);
        if let Some(message) = Control::decode(&frame) {
            let message = message.expect("nodes understand each other");
            if let Some(Stage::Up(from)) = stage {
                process.replica.step(now, Input::Control { from, message });
            }
        } else if matches!(stage, Some(Stage::Up(_))) || self.network.are_late_bytes_taken(id) {
            let envelope =
                Envelope::decode(&frame, bytes::Bytes::copy_from_slice).expect("nodes understand each other");
            self.note_received(id, &envelope);
            self.check_rollback(id, &envelope);
            let process = self.process(id);
            process.replica.step(now, Input::Peer(envelope));
        }
    }

    fn answer(
        &mut self,
        id: u32,
        now: Time,
        connection: ConnectionNumber,
        (reply, action): Answered<ConnectionNumber>,
    ) {
        if let Some(reply) = reply {
            self.check_refusal(id, connection, &reply);
            self.greet(id, connection, |out| reply.encode(out));
        }
        self.carry_out(id, now, connection, action);
    }

    fn carry_out(&mut self, id: u32, now: Time, connection: ConnectionNumber, action: LinkAction<ConnectionNumber>) {
        if let (LinkAction::Up { node, .. }, false) = (&action, id == self.drill_machine()) {
            self.check_not_a_copy(id, connection);
            self.check_disk(id, connection, node.0);
        }
        match action {
            LinkAction::Wait => {}
            LinkAction::Up { instead_of: None, .. } => {}
            LinkAction::Up { instead_of: Some(old), .. } => {
                engine::mark!("simulation: a connection took another one's place");
                self.network.close(&mut self.queue, old, false);
            }
            // The simulator sends snapshots over separate connections. This one is an address probe, which the caller closes.
            LinkAction::Snapshot(_) => {}
            LinkAction::Close | LinkAction::Drop(_) => {
                let process = self.process(id);
                process.links.closed(now, connection, &mut process.replica);
                self.network.close(&mut self.queue, connection, false);
            }
        }
    }

    /// Closes the connection to a peer at the replica's request.
    pub fn disconnect(&mut self, id: u32, now: Time, peer: NodeId) {
        let process = self.process(id);
        if let Some((connection, answered)) = process.links.dismiss(now, peer, &mut process.replica) {
            self.answer(id, now, connection, answered);
        }
    }

    /// Notifies a node that a connection was established, or closes the connection if the process has stopped.
    pub fn opened(&mut self, at: u32, life: u32, connection: ConnectionNumber) {
        if self.runs(at, life) {
            self.arrive(at, life, Arrived::Opened(connection));
        } else {
            self.network.close(&mut self.queue, connection, false);
        }
    }
}

impl Event {
    /// Returns the event for a refused connection.
    pub fn refused(at: (u32, u32), connection: ConnectionNumber) -> Self {
        Event::Lost { at: at.0, life: at.1, connection }
    }
}
