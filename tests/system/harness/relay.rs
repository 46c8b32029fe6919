//! A relay in front of a node's client port that passes each write only once, however often a client repeats it.
//!
//! The log then has the same entries on a slow machine as on a fast one. The relay waits for the reply to each request
//! before it reads the next, so it cannot carry a watch.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use protocol::reply::{Reply, Status};
use protocol::request::{Incoming, Request};

use super::raw;

pub struct Relay {
    address: String,
    shared: Arc<Shared>,
    acceptor: Option<JoinHandle<()>>,
}

/// A write's session, sequence number and encoded command.
type WriteId = (u64, u64, Vec<u8>);

struct Shared {
    node: String,
    /// The replies to the executed writes. It stays locked during a write, so that a repetition waits for the reply.
    replies: Mutex<BTreeMap<WriteId, Vec<u8>>>,
    is_closed: AtomicBool,
}

impl Relay {
    /// Listens on `address`, which the node should advertise, so that no client bypasses the relay.
    pub fn start(address: &str, node: &str) -> Relay {
        let listener = TcpListener::bind(address).expect("the port is free");
        let shared = Arc::new(Shared { node: node.to_owned(), replies: Mutex::default(), is_closed: false.into() });
        let own = Arc::clone(&shared);
        let acceptor = std::thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !own.is_closed.load(Ordering::Relaxed)) {
                let own = Arc::clone(&own);
                std::thread::spawn(move || own.serve(client));
            }
        });
        Relay { address: address.to_owned(), shared, acceptor: Some(acceptor) }
    }

    /// Forgets the writes so far. Call this between two clients, whose requests for a session look the same.
    pub fn forget(&self) {
        self.shared.replies.lock().expect("no panic").clear();
    }
}

impl Drop for Relay {
    /// Closes the port, which another test may get next.
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Ordering::Relaxed);
        if TcpStream::connect(&self.address).is_ok() {
            let _ = self.acceptor.take().map(JoinHandle::join);
        }
    }
}

impl Shared {
    fn serve(&self, mut client: TcpStream) -> Option<()> {
        let mut node = TcpStream::connect(&self.node).ok()?;
        client.set_nodelay(true).ok()?;
        loop {
            let request = raw::read_frame(&mut client)?;
            let mut ask = || node.write_all(&request).ok().and_then(|()| raw::read_frame(&mut node));
            let reply = match Request::decode(&raw::parsed(&request)) {
                Ok(write @ Incoming { request: Request::Write(_), .. }) => self.once(&write, ask)?,
                _ => ask()?,
            };
            client.write_all(&reply).ok()?;
        }
    }

    /// Returns the reply to a write, and calls `ask` for it unless the write has been executed.
    fn once(&self, write: &Incoming<'_>, ask: impl FnOnce() -> Option<Vec<u8>>) -> Option<Vec<u8>> {
        // A single-write session has a random sequence number, which differs if a command is run again.
        let sequence = if write.header.session.is_single() { 0 } else { write.header.sequence.0 };
        let id = (write.header.session.0, sequence, write.command.to_vec());
        let mut replies = self.replies.lock().expect("no panic");
        let bytes = replies.remove(&id).or_else(ask)?;
        let mut reply = Reply::decode(&raw::parsed(&bytes)).expect("the node's reply is valid");
        reply.header.request = write.header.request;
        let mut addressed = Vec::new();
        reply.encode(&mut addressed);
        if !matches!(reply.header.status, Status::NotExecuted | Status::Unknown) {
            replies.insert(id, addressed.clone());
        }
        Some(addressed)
    }
}
