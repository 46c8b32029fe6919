//! The listening sockets of one endpoint. One thread accepts on them, and another may add and close sockets as the
//! machine's addresses change.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use mio::net::TcpListener;
use mio::{Interest, Registry, Token};

use super::listen::Endpoint;
use super::stream::Stream;
use crate::logging::lock;

#[derive(Debug)]
pub struct Bound {
    pub endpoint: Endpoint,
    /// No call that can block is made under this lock.
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// Each socket with its address. The first has the next turn.
    sockets: VecDeque<(SocketAddr, TcpListener)>,
    /// The poll of the accepting thread, once it has one. A later socket is put straight into that poll, so the thread
    /// learns of it as of any other: by the event of its first connection.
    poll: Option<(Arc<Registry>, Token)>,
}

impl Bound {
    pub(super) fn new(endpoint: Endpoint) -> Bound {
        Bound { endpoint, state: Mutex::new(State { sockets: VecDeque::new(), poll: None }) }
    }

    /// Adds a socket that is already listening.
    pub(super) fn add(&self, mut socket: TcpListener) -> io::Result<()> {
        let address = socket.local_addr()?;
        let mut state = lock(&self.state);
        if let Some((registry, token)) = &state.poll {
            registry.register(&mut socket, *token, Interest::READABLE)?;
        }
        state.sockets.push_back((address, socket));
        Ok(())
    }

    /// Closes the socket at `address`. The connections that it has accepted stay open.
    pub fn close(&self, address: SocketAddr) {
        lock(&self.state).sockets.retain(|(own, _)| *own != address);
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        lock(&self.state).sockets.iter().map(|(address, _)| *address).collect()
    }

    /// Registers the present and all later sockets for read readiness.
    pub(super) fn register(&self, registry: &Arc<Registry>, token: Token) -> io::Result<()> {
        let mut state = lock(&self.state);
        state.poll = Some((registry.clone(), token));
        state.sockets.iter_mut().try_for_each(|(_, socket)| registry.register(socket, token, Interest::READABLE))
    }

    /// Accepts one connection. The sockets take turns, and `WouldBlock` means that none of them has a connection.
    pub(super) fn accept(&self) -> io::Result<Stream> {
        let sockets = &mut lock(&self.state).sockets;
        for _ in 0..sockets.len() {
            let accepted = sockets[0].1.accept();
            sockets.rotate_left(1);
            if !accepted.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
                return accepted.map(|(socket, from)| Stream::plain(socket, self.endpoint.port, from));
            }
        }
        Err(ErrorKind::WouldBlock.into())
    }
}
