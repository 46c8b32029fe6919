//! The sockets registered with one thread's poll: the listeners and a slab of connections. Keys include a generation, so a reply
//! for a closed connection never reaches a new connection in the same slot.

use std::io;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

pub use engine::replica::ConnectionId as Key;
use mio::event::Event;
use mio::{Interest, Registry, Token};
use slab::Slab;

use super::accept::Listeners;
use super::keepalive::Keepalive;
use super::stream::Stream;

/// The token shared by all listeners.
const LISTENERS: Token = Token(0);
/// The token of the thread's waker, if the poll has a waker.
pub const WAKER: Token = Token(1);
/// The connection in slot `n` has `Token(n + FIRST)`.
const FIRST: usize = 2;

/// A connection type that owns a stream.
pub trait Socket {
    fn stream(&mut self) -> &mut Stream;
}

/// A readiness event for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ready {
    pub key: Key,
    /// Whether a read may return data, EOF or an error.
    pub readable: bool,
    /// Whether a write may succeed.
    pub writable: bool,
    /// Whether the other side has closed the connection or an error occurred. The poll reports this only once.
    pub ends: bool,
}

/// The listeners and connections of one poll.
#[derive(Debug)]
pub struct Sockets<C> {
    registry: Arc<Registry>,
    pub listeners: Listeners,
    slots: Slab<(u32, C)>,
    /// The generation of the newest connection. The counter wraps after four billion connections; by then, no old key is still in use.
    generation: u32,
}

impl<C: Socket> Sockets<C> {
    /// Creates a set without connections, and registers `listeners` with `registry`.
    pub fn new(registry: Registry, mut listeners: Listeners) -> io::Result<Self> {
        let registry = Arc::new(registry);
        listeners.register(&registry, LISTENERS)?;
        Ok(Self { registry, listeners, slots: Slab::new(), generation: 0 })
    }

    /// Translates a poll event. Returns `None` if the event is not for a current connection.
    pub fn ready(&mut self, event: &Event) -> Option<Ready> {
        if event.token() == LISTENERS {
            self.listeners.ready();
            return None;
        }
        let slot = event.token().0.checked_sub(FIRST)?;
        let (generation, _) = self.slots.get(slot)?;
        let key = Key { slot: slot as u32, generation: *generation };
        let ends = event.is_read_closed() || event.is_error();
        Some(Ready { key, readable: event.is_readable() || ends, writable: event.is_writable(), ends })
    }

    /// Sets the socket options of a connected or connecting stream and registers it. On failure, returns the connection with the error.
    pub fn insert(&mut self, keepalive: Option<Keepalive>, mut connection: C) -> Result<Key, (io::Error, C)> {
        let vacant = self.slots.vacant_entry();
        let slot = u32::try_from(vacant.key()).expect("fewer than four billion sockets are open");
        let (stream, token) = (connection.stream(), Token(vacant.key() + FIRST));
        let prepared = keepalive.map_or(Ok(()), |keepalive| keepalive.apply(stream));
        let interests = Interest::READABLE | Interest::WRITABLE;
        if let Err(error) = prepared.and_then(|()| self.registry.register(stream.source(), token, interests)) {
            return Err((error, connection));
        }
        self.generation = self.generation.wrapping_add(1);
        vacant.insert((self.generation, connection));
        Ok(Key { slot, generation: self.generation })
    }

    /// Makes the next poll report a connection again if it still has input. The connection must have no more to send.
    pub fn poll_again(&mut self, key: Key) -> io::Result<()> {
        let Some((_, connection)) = self.slots.get_mut(key.slot as usize) else { return Ok(()) };
        let token = Token(key.slot as usize + FIRST);
        self.registry.reregister(connection.stream().source(), token, Interest::READABLE)
    }

    /// Removes a connection and deregisters it. A caller that keeps using the connection must check the deregistration result.
    pub fn take(&mut self, key: Key) -> Option<(C, io::Result<()>)> {
        self.get(key)?;
        let (_, mut connection) = self.slots.remove(key.slot as usize);
        let taken_out = self.registry.deregister(connection.stream().source());
        Some((connection, taken_out))
    }
}

impl<C> Sockets<C> {
    /// Returns the connection for `key`, unless it has been removed.
    pub fn get(&self, key: Key) -> Option<&C> {
        self.slots
            .get(key.slot as usize)
            .and_then(|(generation, value)| (*generation == key.generation).then_some(value))
    }

    /// Returns the connection for `key` mutably, unless it has been removed.
    pub fn get_mut(&mut self, key: Key) -> Option<&mut C> {
        match self.slots.get_mut(key.slot as usize) {
            Some((generation, value)) if *generation == key.generation => Some(value),
            _ => None,
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (Key, &C)> {
        self.slots.iter().map(|(slot, (generation, value))| (Key { slot: slot as u32, generation: *generation }, value))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (Key, &mut C)> {
        self.slots
            .iter_mut()
            .map(|(slot, (generation, value))| (Key { slot: slot as u32, generation: *generation }, value))
    }

    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}

impl<C> Index<Key> for Sockets<C> {
    type Output = C;

    /// Panics if the connection has been removed. Use only for keys seen in the current iteration of the event loop.
    fn index(&self, key: Key) -> &C {
        self.get(key).expect("a connection that is here")
    }
}

impl<C> IndexMut<Key> for Sockets<C> {
    fn index_mut(&mut self, key: Key) -> &mut C {
        self.get_mut(key).expect("a connection that is here")
    }
}

impl Socket for Stream {
    fn stream(&mut self) -> &mut Stream {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mio::{Events, Poll};

    use super::*;

    #[test]
    fn a_slot_that_is_used_again_has_another_key_and_an_event_names_the_new_one() {
        let others = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let mut poll = Poll::new().expect("a poll");
        let registry = poll.registry().try_clone().expect("a registry");
        let mut sockets = Sockets::new(registry, Listeners::default()).expect("nothing to register");
        let connect = |sockets: &mut Sockets<Stream>| {
            let stream = Stream::dial(others.local_addr().expect("bound")).expect("a socket");
            (
                sockets.insert(Some(Keepalive::CLIENT), stream).expect("it is good"),
                others.accept().expect("it connects"),
            )
        };
        let (first, _other) = connect(&mut sockets);
        assert!(sockets.take(first).is_some_and(|(_, taken_out)| taken_out.is_ok()));
        let (second, other) = connect(&mut sockets);
        assert_eq!(first.slot, second.slot);
        assert!(sockets.get(first).is_none() && sockets.take(first).is_none());
        assert_eq!(sockets.iter().map(|(key, _)| key).collect::<Vec<_>>(), [second]);
        drop(other);
        let mut events = Events::with_capacity(8);
        loop {
            poll.poll(&mut events, Some(Duration::from_secs(10))).expect("it waits");
            assert!(!events.is_empty(), "nobody tells of the end");
            if let Some(ended) = events.iter().filter_map(|event| sockets.ready(event)).find(|ready| ready.ends) {
                assert!(ended.readable && ended.key == second);
                return;
            }
        }
    }
}
