//! Which connections of a loop have replies to send, and what all of them owe together.

use engine::limits;

use super::clients::Client;
use crate::net::sockets::Key;

/// Counted whenever a connection's replies grow, are sent, or are given up with it.
pub(super) struct Unsent {
    /// Connections that may have something to send, each once.
    pub(super) keys: Vec<Key>,
    /// Memory that the replies of all connections hold.
    bytes: usize,
    bytes_max: usize,
}

impl Unsent {
    pub(super) fn new(bytes_max: usize) -> Unsent {
        Unsent { keys: Vec::new(), bytes: 0, bytes_max }
    }

    /// The loop's clients have left so much untaken that nobody's further requests are taken.
    pub(super) fn is_spent(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    /// The unsent bytes at which a Redis client's commands wait. Only half of the loop's budget is for long pipelines.
    pub(super) fn pipeline_bytes_max(&self) -> usize {
        match self.bytes {
            _ if self.is_spent() => 0,
            bytes if bytes >= self.bytes_max / 2 => limits::CLIENT_OUT_BYTES_MAX,
            _ => limits::redis::OUT_BYTES_MAX,
        }
    }

    /// A connection has, or may have, something to send.
    pub(super) fn note(&mut self, key: Key, client: &mut Client) {
        self.count(client);
        if !std::mem::replace(&mut client.is_unsent, true) {
            self.keys.push(key);
        }
    }

    /// What a connection owes has changed.
    pub(super) fn count(&mut self, client: &mut Client) {
        let held = client.connection.outgoing.held();
        self.bytes = self.bytes + held - std::mem::replace(&mut client.counted, held);
    }

    /// A connection is closed.
    pub(super) fn forget(&mut self, client: &Client) {
        self.bytes -= client.counted;
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use engine::time::Time;
    use mio::net::TcpListener;

    use super::*;
    use crate::net::accept::Listeners;
    use crate::net::port::Port;
    use crate::net::sockets::Sockets;
    use crate::net::stream::Stream;

    #[test]
    fn what_is_owed_is_counted_until_it_is_sent_or_given_up() {
        let listener = TcpListener::bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
        let reply = vec![7; 1 << 20];
        let poll = mio::Poll::new().expect("a poll");
        let registry = poll.registry().try_clone().expect("a registry");
        let mut clients = Sockets::new(registry, Listeners::default()).expect("nothing to register");
        let mut unsent = Unsent::new(2 * reply.len());
        let connect = |_| {
            let other = std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("it waits");
            let (socket, from) = listener.accept().expect("it has connected");
            let stream = Stream::plain(socket, Port::Clients, from);
            (clients.insert(None, Client::new(Time(0), stream)).map_err(|(error, _)| error).expect("a socket"), other)
        };
        let others: Vec<_> = (0..2).map(connect).collect();
        for (key, _) in &others {
            assert!(!unsent.is_spent());
            let client = clients.get_mut(*key).expect("it is there");
            client.connection.outgoing.out().extend_from_slice(&reply);
            unsent.note(*key, client);
            unsent.note(*key, client);
        }
        assert!(unsent.is_spent());
        assert_eq!(unsent.keys.len(), 2, "each once");
        let client = clients.get_mut(others[0].0).expect("it is there");
        std::thread::scope(|scope| {
            let mut other = &others[0].1;
            scope.spawn(move || other.read_exact(&mut vec![0; 1 << 20]).expect("a reply"));
            while !client.connection.flush().expect("the socket takes something") {
                std::thread::yield_now();
            }
        });
        unsent.count(client);
        assert!(!unsent.is_spent());
        assert_eq!(unsent.bytes, clients.get_mut(others[1].0).expect("it is there").connection.outgoing.held());
        for (key, _) in &others {
            unsent.forget(&clients.take(*key).expect("it is there").0);
        }
        assert_eq!(unsent.bytes, 0);
    }
}
