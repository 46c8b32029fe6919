//! A node's ends of its connections with other nodes: the shipped decisions ([`engine::node::links`]) over virtual connections.

use engine::node::links::{Answered, Call, Stage, Verdict};
use engine::replica::Input;
use engine::time::{Span, Time};
use protocol::format::{Hello, HelloReply};
use protocol::message::Envelope;
use protocol::starts::StartReport;
use protocol::{split, Group, NodeId};

use crate::connections::FRAME_BYTES_MAX;
use crate::network::ConnectionNumber;
use crate::node::listens_at;
use crate::world::{Event, World};

/// What a raft thread finds when it runs, in the order in which it came.
pub enum Arrived {
    Input(Input),
    Opened(ConnectionNumber),
    Frame(ConnectionNumber, Vec<u8>),
    Lost(ConnectionNumber),
}

impl World {
    /// Something has come for a life of a node.
    pub fn arrive(&mut self, id: u32, life: u32, arrived: Arrived) {
        let node = &mut self.nodes[id as usize];
        let Some(process) = node.process.as_mut().filter(|_| node.life == life) else { return };
        process.inbox.push(arrived);
        let delay = Span(self.random.below(20_000));
        self.wake(id, self.queue.now() + delay);
    }

    /// The node's raft thread takes it. `now`: by the node's clock.
    pub fn take_arrived(&mut self, id: u32, now: Time, arrived: Arrived) {
        let process = self.nodes[id as usize].process.as_mut().expect("it runs");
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

    /// Opens the connections that are due, and ends those that took too long.
    pub fn run_links(&mut self, id: u32, now: Time) {
        let late = self.nodes[id as usize].process.as_ref().expect("it runs").links.late(now);
        for connection in late {
            let process = self.nodes[id as usize].process.as_mut().expect("it runs");
            let answered = process.links.time_out(now, connection, &mut process.replica);
            self.answer(id, now, connection, answered);
        }
        while let Some(Call { target, attempt }) =
            self.nodes[id as usize].process.as_mut().expect("it runs").links.call(now)
        {
            let to = (0..self.profile.nodes).find(|to| listens_at(*to, &attempt.address));
            // Where nobody is, nobody answers: the settings of some node are wrong (C-37).
            let ends = [id, to.unwrap_or(id)].map(|id| (id, self.nodes[id as usize].life));
            let is_there = to.is_some_and(|to| self.nodes[to as usize].process.is_some());
            let connection = self.network.dial(&mut self.queue, ends, is_there);
            let process = self.nodes[id as usize].process.as_mut().expect("it runs");
            process.links.dialled(now, connection, target);
        }
    }

    /// A frame leaves, if its receiver is connected.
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
        let process = self.nodes[id as usize].process.as_mut().expect("it runs");
        let (links, replica) = (&mut process.links, &mut process.replica);
        let stage = links.stage(connection);
        if frame.kind().is_ok_and(|kind| kind.group() == Group::Hello) {
            let answered = match (stage, HelloReply::decode(&frame)) {
                (Some(Stage::Asked(_)), Ok(answer)) => links.answer(now, connection, answer, replica),
                (Some(Stage::Accepted), _) => {
                    links.hello(now, connection, Hello::decode(&frame).expect("nodes understand each other"), replica)
                }
                (Some(_), Ok(HelloReply::Refused(refusal))) => {
                    (None, links.turned_away(now, connection, &refusal, replica))
                }
                // The connection has ended here.
                _ => return,
            };
            return self.answer(id, now, connection, answered);
        }
        if stage == Some(Stage::Doubted) {
            let verdict = links.trusted(now, connection, replica);
            self.carry_out(id, now, connection, verdict);
        }
        let process = self.nodes[id as usize].process.as_mut().expect("it runs");
        let stage = process.links.stage(connection);
        if frame.number() == StartReport::NUMBER {
            let report = StartReport::decode(&frame).expect("nodes understand each other");
            if let Some(Stage::Up(from)) = stage {
                process.replica.step(now, Input::StartReported { from, report });
            }
        } else if matches!(stage, Some(Stage::Up(_))) || self.network.are_late_bytes_taken(id) {
            let envelope =
                Envelope::decode(&frame, bytes::Bytes::copy_from_slice).expect("nodes understand each other");
            self.note_heard(id, &envelope);
            let process = self.nodes[id as usize].process.as_mut().expect("it runs");
            process.replica.step(now, Input::Peer(envelope));
        }
    }

    fn answer(
        &mut self,
        id: u32,
        now: Time,
        connection: ConnectionNumber,
        (reply, verdict): Answered<ConnectionNumber>,
    ) {
        if let Some(reply) = reply {
            self.greet(id, connection, |out| reply.encode(out));
        }
        self.carry_out(id, now, connection, verdict);
    }

    fn carry_out(&mut self, id: u32, now: Time, connection: ConnectionNumber, verdict: Verdict<ConnectionNumber>) {
        if let Verdict::Up { node, .. } = &verdict {
            self.check_disk(id, connection, node.0);
        }
        match verdict {
            Verdict::Wait => {}
            Verdict::Up { instead_of: None, .. } => {}
            Verdict::Up { instead_of: Some(old), .. } => {
                engine::mark!("simulation: a connection took another one's place");
                self.network.close(&mut self.queue, old, false);
            }
            // Snapshots have connections of their own here: somebody looks where this node is, and ends it.
            Verdict::Snapshot(_) => {}
            Verdict::Close | Verdict::Drop(_) => {
                let process = self.nodes[id as usize].process.as_mut().expect("it runs");
                process.links.closed(now, connection, &mut process.replica);
                self.network.close(&mut self.queue, connection, false);
            }
        }
    }

    /// Ends the connection with a node, because its replica wants that.
    pub fn disconnect(&mut self, id: u32, now: Time, peer: NodeId) {
        let process = self.nodes[id as usize].process.as_mut().expect("it runs");
        if let Some(connection) = process.links.of(peer) {
            self.carry_out(id, now, connection, Verdict::Drop("it does not belong to this cluster"));
        }
    }

    /// An end of a connection has come to be.
    pub fn opened(&mut self, at: u32, life: u32, connection: ConnectionNumber) {
        let node = &self.nodes[at as usize];
        if node.process.is_some() && node.life == life {
            self.arrive(at, life, Arrived::Opened(connection));
        } else {
            self.network.close(&mut self.queue, connection, false);
        }
    }
}

impl Event {
    /// A connection was refused.
    pub fn refused(at: (u32, u32), connection: ConnectionNumber) -> Self {
        Event::Lost { at: at.0, life: at.1, connection }
    }
}
