//! A node's side of its peer connections: the production logic of [`engine::node::links`], run over virtual connections.

use base::time::{Span, Time};
use engine::node::links::{Answered, Call, LinkAction, Stage};
use engine::replica::{Control, Input, PeerMessage};
use protocol::format::{Hello, HelloReply};
use protocol::message::Envelope;
use protocol::{Frame, Group, NodeId, split};

use crate::connections::FRAME_BYTES_MAX;
use crate::network::{ConnectionNumber, Delivery, Packet, Thread};
use crate::node::{Node, Process, listens_at};
use crate::world::World;

/// An item in a raft thread's inbox. Items are processed in order of arrival.
pub enum Arrived {
    Input(Input),
    Packet(ConnectionNumber, Packet),
}

impl World {
    /// Delivers an item to the inbox of a running node.
    pub fn arrive(&mut self, id: u32, arrived: Arrived) {
        self.process(id).inbox.push(arrived);
        if id != self.drill_machine() {
            let delay = Span(self.random.below(20_000));
            self.wake(id, self.queue.now() + delay);
        }
    }

    /// Processes the inbox, closes the connections whose handshake has timed out, and dials those that are due. `now`
    /// is the node's local time.
    pub fn read_peers(&mut self, id: u32, now: Time) {
        for arrived in std::mem::take(&mut self.process(id).inbox) {
            match arrived {
                Arrived::Input(input) => self.process(id).replica.step(now, input),
                Arrived::Packet(connection, packet) => self.take_packet(id, now, connection, packet),
            }
        }
        for connection in self.process(id).links.late(now) {
            let process = self.process(id);
            let answered = process.links.time_out(now, connection, &mut process.replica);
            self.answer(id, now, connection, answered);
        }
        while let Some(Call { target, attempt, .. }) = self.process(id).links.call(now) {
            let connection = self.dial(id, &attempt.address, Thread::Raft);
            self.process(id).links.dialled(now, connection, target);
        }
    }

    /// Opens a connection to the host at a peer address. The attempt is refused if no other process listens there, as
    /// when a node is misconfigured (C-37), or dials its own predecessor.
    pub fn dial(&mut self, id: u32, address: &str, thread: Thread) -> ConnectionNumber {
        let to = (0..self.profile.nodes).find(|to| *to != id && listens_at(*to, address));
        let ends = [id, to.unwrap_or(id)].map(|id| (id, self.machine(id).expect("it is there").life));
        // A node without a cluster would admit a copy, because it does not know the member's address.
        let is_copy = id == self.drill_machine();
        let answers = |node: &Node| if is_copy { node.has_cluster() } else { node.process.is_some() };
        let is_there = to.is_some_and(|to| answers(&self.nodes[to as usize]));
        let connection = self.network.dial(&mut self.queue, ends, thread, is_there);
        if is_copy && is_there {
            self.drills.dialled(connection, ends[1]);
        }
        connection
    }

    /// Sends a message if its receiver is connected.
    pub fn send(&mut self, from: u32, message: PeerMessage) {
        let mut frame = Vec::new();
        let (to, delivery) = match message {
            PeerMessage::Envelope(envelope) => {
                self.observe_sent(from, &envelope);
                envelope.encode(&mut frame);
                (envelope.to, Delivery::Unreliable)
            }
            PeerMessage::Control { to, message } => {
                message.encode(&mut frame);
                if let Control::Disk(report) = message {
                    let own = self.process(from).writer.wal().meta().node;
                    self.watch.reports(own, to).sent = report;
                }
                // A deployer relies on TCP: a call must not be executed twice, and a rollback is found only by nodes
                // that have received the report of a later start.
                (to, if self.profile.deploys { Delivery::Reliable } else { Delivery::Unreliable })
            }
        };
        if let Some(connection) = self.process(from).links.of(to) {
            self.network.send(&mut self.queue, from, connection, frame, delivery);
        }
    }

    /// Sends a frame of the handshake.
    pub fn greet(&mut self, from: u32, connection: ConnectionNumber, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut frame = Vec::new();
        encode(&mut frame);
        self.network.send(&mut self.queue, from, connection, frame, Delivery::Reliable);
    }

    fn take_packet(&mut self, id: u32, now: Time, connection: ConnectionNumber, packet: Packet) {
        let is_of_ended_drill = self.drills.has_ended(connection);
        let Process { links, replica, .. } = self.process(id);
        match packet {
            Packet::Opened if is_of_ended_drill => {}
            Packet::Opened => match links.connected(now, connection, replica) {
                Some(hello) => self.greet(id, connection, |out| hello.encode(out)),
                None => links.accepted(now, connection),
            },
            Packet::Refused => {
                if let Some(Stage::Connecting(target)) = links.stage(connection) {
                    links.connection_refused(now, target);
                }
                links.closed(now, connection, replica);
            }
            Packet::Closed => drop(links.closed(now, connection, replica)),
            Packet::Part(bytes) => {
                if let Some(Stage::Up(from)) = links.stage(connection) {
                    replica.receiving(now, from, &bytes);
                    self.note_contact(id, from);
                }
            }
            Packet::Frames(bytes) => {
                let frame = whole(&bytes);
                if frame.kind().is_ok_and(|kind| kind.group() == Group::Hello) {
                    self.take_greeting(id, now, connection, &frame);
                } else {
                    self.take_message(id, now, connection, &frame);
                }
            }
        }
    }

    fn take_greeting(&mut self, id: u32, now: Time, connection: ConnectionNumber, frame: &Frame<'_>) {
        let Process { links, replica, .. } = self.process(id);
        let answered = match (links.stage(connection), HelloReply::decode(frame)) {
            (Some(Stage::HelloSent(_)), Ok(answer)) => links.answer(now, connection, answer, replica),
            (Some(Stage::Accepted), _) => {
                let hello = Hello::decode(frame).expect("nodes understand each other");
                self.note_claim(id, &hello);
                let Process { links, replica, .. } = self.process(id);
                links.hello(now, connection, hello, replica)
            }
            (Some(_), Ok(HelloReply::Refused(refusal))) => {
                (None, links.turned_away(now, connection, &refusal, replica))
            }
            // This node has already closed the connection.
            _ => return,
        };
        self.answer(id, now, connection, answered);
    }

    fn take_message(&mut self, id: u32, now: Time, connection: ConnectionNumber, frame: &Frame<'_>) {
        let Process { links, replica, .. } = self.process(id);
        if links.stage(connection) == Some(Stage::Doubted) {
            let action = links.trusted(now, connection, replica);
            self.carry_out(id, now, connection, action);
        }
        let takes_late_bytes = self.network.are_late_bytes_taken(id);
        let process = self.process(id);
        let stage = process.links.stage(connection);
        if let Some(message) = Control::decode(frame) {
            let message = message.expect("nodes understand each other");
            let Some(Stage::Up(from)) = stage else { return };
            if matches!(message, Control::Member(_)) && process.memory.is_short() {
                base::mark!("deployment: a member call met scarce memory");
            }
            if let Control::Disk(report) = message {
                let own = process.writer.wal().meta().node;
                self.watch.reports(from, own).received = report;
            }
            self.process(id).replica.step(now, Input::Control { from, message });
        } else if matches!(stage, Some(Stage::Up(_))) || takes_late_bytes {
            let envelope = Envelope::decode(frame, bytes::Bytes::copy_from_slice).expect("nodes understand each other");
            self.observe_received(id, &envelope);
            self.process(id).replica.step(now, Input::Peer(envelope));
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
        if matches!(action, LinkAction::Up { .. }) && id != self.drill_machine() {
            self.check_not_a_copy(id, connection);
            self.check_disk(id, connection);
        }
        match action {
            LinkAction::Wait => {}
            LinkAction::Up { instead_of: None, .. } => {}
            LinkAction::Up { instead_of: Some(old), .. } => {
                base::mark!("simulation: a connection took another one's place");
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
}

/// Returns the first frame of bytes that a node has sent.
pub fn whole(bytes: &[u8]) -> Frame<'_> {
    split(bytes, FRAME_BYTES_MAX).expect("undamaged").expect("whole").0
}
