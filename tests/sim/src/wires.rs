//! Connections between clients and nodes.

use base::time::{Span, Time};
use client::internal::machine::ConnectionId as ClientConnection;

use crate::clients::{Client, Wire};
use crate::connections::{Outgoing, Socket};
use crate::oracle::Oracle;
use crate::tenant::Tenant;
use crate::world::{Event, World};

#[derive(Debug, Hash)]
pub enum ClientEvent {
    Run,
    /// The client's attempt to connect reaches this node.
    Connect(ClientConnection, u32),
    /// A request reaches the node.
    Request(ClientConnection, Vec<u8>),
    Reply(ClientConnection, Vec<u8>),
    Closed(ClientConnection),
}

/// A client's connection to a node's running process.
pub struct ClientWire {
    pub client: u32,
    pub connection: ClientConnection,
    pub node: u32,
    server: Socket,
    last_arrival: [Time; 2],
}

type MachineTime = client::internal::machine::Time;

impl World {
    pub fn handle_for_client(&mut self, number: u32, event: ClientEvent) {
        let now = client::internal::machine::Time(self.queue.now().0);
        let client = &mut self.clients[number as usize];
        // A sleeping client notices nothing until it wakes, but its requests still arrive.
        if let Some(until) = client.asleep(now).filter(|_| !matches!(event, ClientEvent::Request(..))) {
            return self.queue.at(Time(until.0), Event::Client(number, event));
        }
        match event {
            ClientEvent::Run if client.next_run <= now || client.next_run.0 == u64::MAX => {
                client.next_run = client::internal::machine::Time(u64::MAX);
                self.client(number, |_, _, _, _| {});
            }
            ClientEvent::Run => {}
            ClientEvent::Connect(connection, node) => self.client_connect(number, connection, node),
            ClientEvent::Request(connection, frame) => self.client_frame(number, connection, frame),
            ClientEvent::Reply(connection, frame) => {
                self.client(number, |client, now, oracle, wires| client.reply(now, connection, &frame, oracle, wires));
            }
            ClientEvent::Closed(connection) => {
                self.drop_wire(number, connection);
                self.client(number, |client, now, oracle, wires| client.closed(now, connection, oracle, wires));
            }
        }
    }

    fn client(&mut self, number: u32, f: impl FnOnce(&mut Client, MachineTime, &mut Oracle, &mut Vec<Wire>)) {
        let now = client::internal::machine::Time(self.queue.now().0);
        let mode = self.mode();
        let mut wires = Vec::new();
        let client = &mut self.clients[number as usize];
        f(client, now, &mut self.oracle, &mut wires);
        client.run(now, &mut self.oracle, mode, &mut wires);
        if let Some(time) = client.next_deadline(mode) {
            let time = time.max(client::internal::machine::Time(now.0 + 1));
            if time < client.next_run {
                client.next_run = time;
                self.queue.at(Time(time.0), Event::Client(number, ClientEvent::Run));
            }
        }
        for wire in wires {
            self.wire(number, wire);
        }
    }

    fn wire(&mut self, client: u32, wire: Wire) {
        let delay = Span(20_000 + self.random.around(self.profile.delay.0));
        match wire {
            Wire::Connect { connection, node } => {
                self.queue.after(delay, Event::Client(client, ClientEvent::Connect(connection, node)));
            }
            Wire::Disconnect { connection } => self.drop_wire(client, connection),
            Wire::Break { connection, seen } => {
                self.drop_wire(client, connection);
                self.queue.at(Time(seen.0), Event::Client(client, ClientEvent::Closed(connection)));
            }
            Wire::Send { connection, frame } => {
                let time = self.queue.now() + delay;
                if let Some(wire) = self.find_wire(client, connection) {
                    let time = in_order(&mut wire.last_arrival[0], time);
                    self.queue.at(time, Event::Client(client, ClientEvent::Request(connection, frame)));
                }
            }
        }
    }

    fn client_connect(&mut self, client: u32, connection: ClientConnection, id: u32) {
        if self.is_out_of_reach(client, connection, id) {
            // A firewall refuses the connections of even clients, and drops those of odd ones.
            if client.is_multiple_of(2) {
                self.queue.after(Span::millis(1), Event::Client(client, ClientEvent::Closed(connection)));
            }
            return;
        }
        let Some(process) = &mut self.nodes[id as usize].process else {
            return self.queue.after(Span::millis(1), Event::Client(client, ClientEvent::Closed(connection)));
        };
        let caller = self.profile.users.then(|| Tenant::caller(connection));
        let server = process.connections.accept(caller.unwrap_or_default());
        let last_arrival = [self.queue.now(); 2];
        self.wires.push(ClientWire { client, connection, node: id, server, last_arrival });
        self.client(client, |client, now, oracle, wires| client.connected(now, connection, oracle, wires));
    }

    fn client_frame(&mut self, client: u32, connection: ClientConnection, frame: Vec<u8>) {
        let Some(&mut ClientWire { node, server, .. }) = self.find_wire(client, connection) else { return };
        if self.is_out_of_reach(client, connection, node) {
            self.drop_wire(client, connection);
            return self.queue.after(Span::millis(1), Event::Client(client, ClientEvent::Closed(connection)));
        }
        self.process(node).connections.receive(server, frame);
        let delay = Span(self.random.below(20_000));
        self.wake(node, self.queue.now() + delay);
    }

    fn is_out_of_reach(&self, client: u32, connection: ClientConnection, id: u32) -> bool {
        let raft = self.nodes[id as usize].process.as_ref().and_then(|process| process.replica.raft());
        self.clients[client as usize].is_kept_from_leader(connection) && raft.is_some_and(|raft| raft.is_leader())
    }

    pub fn send_reply(&mut self, id: u32, outgoing: Outgoing) {
        let delay = Span(20_000 + self.random.around(self.profile.delay.0));
        let time = self.queue.now() + delay;
        let wire = self.wires.iter_mut().find(|wire| wire.node == id && wire.server == outgoing.connection);
        if let Some(wire) = wire {
            let time = in_order(&mut wire.last_arrival[1], time);
            self.queue.at(time, Event::Client(wire.client, ClientEvent::Reply(wire.connection, outgoing.frame)));
        }
    }

    /// Closes all client connections to a node. The clients notice that after `silence` and a network delay.
    pub fn reset_clients_of(&mut self, id: u32, silence: Span) {
        for wire in self.wires.iter().filter(|wire| wire.node == id) {
            let delay = silence + Span(self.random.around(self.profile.delay.0));
            self.queue.after(delay, Event::Client(wire.client, ClientEvent::Closed(wire.connection)));
        }
    }

    fn drop_wire(&mut self, client: u32, connection: ClientConnection) {
        let Some(at) = self.wires.iter().position(|wire| wire.client == client && wire.connection == connection) else {
            return;
        };
        let wire = self.wires.swap_remove(at);
        self.process(wire.node).connections.close(wire.server);
    }

    fn find_wire(&mut self, client: u32, connection: ClientConnection) -> Option<&mut ClientWire> {
        self.wires.iter_mut().find(|wire| wire.client == client && wire.connection == connection)
    }
}

/// Returns an arrival time no earlier than `time` that keeps the frames of one connection in order.
fn in_order(last: &mut Time, time: Time) -> Time {
    *last = time.max(*last + Span(1));
    *last
}
