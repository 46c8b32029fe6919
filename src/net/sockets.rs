//! The sockets of one thread's poll: those that listen, and the connections, each in a slot. A slot's key knows which of its lives
//! it means: an answer for a connection that is gone finds nothing, even if its slot is used again.

use std::io;
use std::ops::{Index, IndexMut};

pub use engine::replica::ConnectionId as Key;
use mio::event::Event;
use mio::{Interest, Registry, Token};
use slab::Slab;

use super::accept::Listeners;
use super::patience::Patience;
use super::stream::Stream;

/// Readiness of the listeners.
const LISTENERS: Token = Token(0);
/// Readiness of a thread's waker, in each poll that has one.
pub const WAKER: Token = Token(1);
/// Readiness of the connection in slot `n` is `Token(n + FIRST)`.
const FIRST: usize = 2;

/// Something with a socket.
pub trait Socket {
    /// The socket.
    fn stream(&mut self) -> &mut Stream;
}

/// What the poll says of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ready {
    /// Which.
    pub key: Key,
    /// There may be something to read, an end or an error included.
    pub readable: bool,
    /// There may be room for what is to be sent.
    pub writable: bool,
    /// It has ended on the other side, or has an error: no further event tells of that.
    pub ends: bool,
}

/// See the module's head.
#[derive(Debug)]
pub struct Sockets<C> {
    registry: Registry,
    /// Those that listen.
    pub listeners: Listeners,
    slots: Slab<(u32, C)>,
    /// Of the next connection in any slot; wraps after four billion connections, when nothing old is left.
    generation: u32,
}

impl<C: Socket> Sockets<C> {
    /// With `listeners` in the poll of `registry`, and no connection.
    pub fn new(registry: Registry, mut listeners: Listeners) -> io::Result<Self> {
        listeners.register(&registry, LISTENERS)?;
        Ok(Self { registry, listeners, slots: Slab::new(), generation: 0 })
    }

    /// An event of the poll. None: it is none of a connection that is here.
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

    /// Adds a connection, which is connected or connecting, and sets its socket's options. Err: it cannot be used.
    pub fn insert(&mut self, patience: Option<Patience>, mut connection: C) -> Result<Key, (io::Error, C)> {
        let vacant = self.slots.vacant_entry();
        let slot = u32::try_from(vacant.key()).expect("fewer than four billion sockets are open");
        let (stream, token) = (connection.stream(), Token(vacant.key() + FIRST));
        let prepared = patience.map_or(Ok(()), |patience| patience.apply(stream));
        let interests = Interest::READABLE | Interest::WRITABLE;
        if let Err(error) = prepared.and_then(|()| self.registry.register(stream.source(), token, interests)) {
            return Err((error, connection));
        }
        self.generation = self.generation.wrapping_add(1);
        vacant.insert((self.generation, connection));
        Ok(Key { slot, generation: self.generation })
    }

    /// Takes a connection out of here and of the poll. Whoever means to go on with it looks whether the latter succeeded.
    pub fn take(&mut self, key: Key) -> Option<(C, io::Result<()>)> {
        self.get(key)?;
        let (_, mut connection) = self.slots.remove(key.slot as usize);
        let taken_out = self.registry.deregister(connection.stream().source());
        Some((connection, taken_out))
    }
}

impl<C> Sockets<C> {
    /// The connection with this very key.
    pub fn get(&self, key: Key) -> Option<&C> {
        self.slots
            .get(key.slot as usize)
            .and_then(|(generation, value)| (*generation == key.generation).then_some(value))
    }

    /// The same, to be changed.
    pub fn get_mut(&mut self, key: Key) -> Option<&mut C> {
        match self.slots.get_mut(key.slot as usize) {
            Some((generation, value)) if *generation == key.generation => Some(value),
            _ => None,
        }
    }

    /// All connections.
    pub fn iter(&self) -> impl Iterator<Item = (Key, &C)> {
        self.slots.iter().map(|(slot, (generation, value))| (Key { slot: slot as u32, generation: *generation }, value))
    }

    /// The same, to be changed.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (Key, &mut C)> {
        self.slots
            .iter_mut()
            .map(|(slot, (generation, value))| (Key { slot: slot as u32, generation: *generation }, value))
    }

    /// How many connections there are.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// None at all.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}

impl<C> Index<Key> for Sockets<C> {
    type Output = C;

    /// For a connection that the caller has seen in this turn.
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
            (sockets.insert(Some(Patience::CLIENT), stream).expect("it is good"), others.accept().expect("it connects"))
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
