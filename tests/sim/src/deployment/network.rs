//! The connections between hosts, and each process's side of them.

use std::collections::BTreeMap;

use engine::node::links::{Answered, Call, LinkAction, Stage};
use engine::replica::{Control, Input};
use engine::time::{Span, Time};
use protocol::format::{Hello, HelloReply};
use protocol::message::Envelope;
use protocol::{split, Frame, Group, NodeId};

use super::{host_at, Event, World, HOSTS};
use crate::connections::FRAME_BYTES_MAX;

pub(super) type Connection = u64;

#[derive(Debug)]
pub(super) enum Arrival {
    Opened(Connection),
    /// No process listens at the address that was dialled.
    Refused(Connection),
    Frame(Connection, Vec<u8>),
    Closed(Connection),
}

#[derive(Default)]
pub(super) struct Network {
    dialled: Connection,
    wires: BTreeMap<Connection, [End; 2]>,
    /// Until this time, nothing reaches or leaves the host.
    pub(super) cut_until: [Time; HOSTS],
}

#[derive(Clone, Copy)]
struct End {
    host: usize,
    life: u32,
    last_arrival: Time,
}

impl World {
    pub(super) fn can_reach(&self, from: usize, to: usize) -> bool {
        [from, to].iter().all(|host| self.network.cut_until[*host] <= self.now())
    }

    pub(super) fn cut_off(&mut self, host: usize, span: Span) {
        self.trace(|| format!("h{host} is cut off for {} ms", span.as_millis()));
        self.network.cut_until[host] = self.network.cut_until[host].max(self.now() + span);
        self.close_all_of(host, 3_000);
    }

    /// Closes a host's connections. Each end notices that within `most_ms`.
    pub(super) fn close_all_of(&mut self, host: usize, most_ms: u64) {
        let wires = self.network.wires.iter().filter(|(_, ends)| ends.iter().any(|end| end.host == host));
        for connection in Vec::from_iter(wires.map(|(connection, _)| *connection)) {
            self.close(connection, most_ms);
        }
    }

    /// Sends a frame, if the node is connected.
    pub(super) fn send_to(&mut self, from: usize, to: NodeId, encode: impl FnOnce(&mut Vec<u8>)) {
        if let Some(connection) = self.process(from).links.of(to) {
            self.send(from, connection, encode);
        }
    }

    /// Handles the timeouts of a process's connections, and dials.
    pub(super) fn run_links(&mut self, host: usize) {
        let now = self.now();
        for connection in self.process(host).links.late(now) {
            let process = self.process(host);
            let answered = process.links.time_out(now, connection, &mut process.replica);
            self.answer(host, connection, answered);
        }
        while let Some(Call { target, attempt }) = self.process(host).links.call(now) {
            let connection = self.dial(host, host_at(&attempt.address));
            self.process(host).links.dialled(now, connection, target);
        }
    }

    pub(super) fn arrive(&mut self, host: usize, arrival: Arrival) {
        let now = self.now();
        let process = self.process(host);
        let (links, replica) = (&mut process.links, &mut process.replica);
        match arrival {
            Arrival::Opened(connection) => match links.connected(connection, replica) {
                Some(hello) => self.send(host, connection, |out| hello.encode(out)),
                None => links.accepted(now, connection),
            },
            Arrival::Refused(connection) => {
                if let Some(Stage::Connecting(target)) = links.stage(connection) {
                    links.connection_refused(now, target);
                }
                links.closed(now, connection, replica);
            }
            Arrival::Closed(connection) => drop(links.closed(now, connection, replica)),
            Arrival::Frame(connection, bytes) => {
                let (frame, _) = split(&bytes, FRAME_BYTES_MAX).expect("undamaged").expect("whole");
                match frame.kind().is_ok_and(|kind| kind.group() == Group::Hello) {
                    true => self.take_greeting(host, connection, &frame),
                    false => self.take_message(host, connection, &frame),
                }
            }
        }
        self.wake(host, now);
    }

    pub(super) fn answer(&mut self, host: usize, connection: Connection, (reply, action): Answered<Connection>) {
        if let Some(reply) = reply {
            self.send(host, connection, |out| reply.encode(out));
        }
        match action {
            LinkAction::Wait | LinkAction::Up { instead_of: None, .. } | LinkAction::Snapshot(_) => {}
            LinkAction::Up { instead_of: Some(old), .. } => self.close(old, 1),
            LinkAction::Close | LinkAction::Drop(_) => {
                let now = self.now();
                let process = self.process(host);
                process.links.closed(now, connection, &mut process.replica);
                self.close(connection, 1);
            }
        }
    }

    fn take_greeting(&mut self, host: usize, connection: Connection, frame: &Frame<'_>) {
        let now = self.now();
        let stage = self.process(host).links.stage(connection);
        let hello = Hello::decode(frame).ok().filter(|_| stage == Some(Stage::Accepted));
        hello.iter().for_each(|hello| self.note_hello(host, hello));
        let process = self.process(host);
        let (links, replica) = (&mut process.links, &mut process.replica);
        let answered = match (stage, hello, HelloReply::decode(frame)) {
            (_, Some(hello), _) => links.hello(now, connection, hello, replica),
            (Some(Stage::HelloSent(_)), _, Ok(answer)) => links.answer(now, connection, answer, replica),
            (Some(_), _, Ok(HelloReply::Refused(refusal))) => {
                (None, links.turned_away(now, connection, &refusal, replica))
            }
            _ => return,
        };
        self.answer(host, connection, answered);
    }

    fn take_message(&mut self, host: usize, connection: Connection, frame: &Frame<'_>) {
        let now = self.now();
        let process = self.process(host);
        if process.links.stage(connection) == Some(Stage::Doubted) {
            let action = process.links.trusted(now, connection, &mut process.replica);
            self.answer(host, connection, (None, action));
        }
        let process = self.process(host);
        let Some(Stage::Up(from)) = process.links.stage(connection) else { return };
        let input = match Control::decode(frame) {
            Some(message) => message.map(|message| Input::Control { from, message }),
            None => Envelope::decode(frame, bytes::Bytes::copy_from_slice).map(Input::Peer),
        };
        process.replica.step(now, input.expect("nodes understand each other"));
    }

    /// Across a cut, the attempt stays unanswered.
    fn dial(&mut self, from: usize, to: usize) -> Connection {
        self.network.dialled += 1;
        let connection = self.network.dialled;
        let end = |host: usize| End { host, life: self.hosts[host].life, last_arrival: self.now() };
        let mut ends = [end(from), end(to)];
        match (self.can_reach(from, to), self.hosts[to].process.is_some()) {
            (false, _) => {}
            (true, false) => self.deliver(&mut ends[0], 2, Arrival::Refused(connection)),
            (true, true) => {
                ends.iter_mut().for_each(|end| self.deliver(end, 2, Arrival::Opened(connection)));
                self.network.wires.insert(connection, ends);
            }
        }
        connection
    }

    fn send(&mut self, from: usize, connection: Connection, encode: impl FnOnce(&mut Vec<u8>)) {
        let Some(mut ends) = self.network.wires.get(&connection).copied() else { return };
        let mut frame = Vec::new();
        encode(&mut frame);
        let most_ms = if self.random.chance(5) { 200 } else { 3 };
        let receiver = usize::from(ends[0].host == from);
        self.deliver(&mut ends[receiver], most_ms, Arrival::Frame(connection, frame));
        self.network.wires.insert(connection, ends);
    }

    fn close(&mut self, connection: Connection, most_ms: u64) {
        for mut end in self.network.wires.remove(&connection).into_iter().flatten() {
            self.deliver(&mut end, most_ms, Arrival::Closed(connection));
        }
    }

    /// Delivers after everything that is already on its way to that end.
    fn deliver(&mut self, to: &mut End, most_ms: u64, arrival: Arrival) {
        let delay = Span::micros(self.random.between(50, 1_000 * most_ms));
        to.last_arrival = (to.last_arrival + Span(1)).max(self.now() + delay);
        self.queue.at(to.last_arrival, Event::Arrive(to.host, to.life, arrival));
    }
}
