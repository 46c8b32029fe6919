//! The byte stream beneath every connection: TCP, TLS over TCP, or a Unix socket. None of them blocks.

use std::fmt;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{Shutdown, SocketAddr};

pub use front::Received;
use mio::event::Source;
use mio::net::{TcpStream, UnixStream};

use super::hosts::{Hosts, Stay};
use super::port::Port;
use super::tls::Session;

/// A connected, or connecting, stream.
///
/// Bytes that a write did not take must be the first that are offered next: TLS may have encrypted them already. They count as
/// written only when the socket has all their ciphertext, so pending TLS output is part of what the caller has not sent (C-55).
#[derive(Debug)]
pub struct Stream {
    transport: Transport,
    port: Port,
    remote: Remote,
    stay: Option<Stay>,
}

#[derive(Debug)]
enum Transport {
    Plain(TcpStream),
    Tls(Box<Session>),
    Local(UnixStream),
}

/// What the transport proves about the other side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin<'a> {
    /// TCP without TLS: nothing.
    Plain,
    /// TLS without a certificate: nothing, but nobody else reads along.
    Tls,
    /// TLS with a verified certificate. Its names: the common name, then the DNS, URI and email alternative names; maybe none.
    Certified(&'a [String]),
    /// The socket in the data directory: the other side may open the node's files.
    Local,
}

/// The other side's address, for display.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remote {
    /// Over TCP.
    At(SocketAddr),
    /// Over the socket in the data directory.
    Local,
}

impl Stream {
    /// A TCP connection with `remote`.
    pub fn plain(socket: TcpStream, port: Port, remote: SocketAddr) -> Stream {
        Stream { transport: Transport::Plain(socket), port, remote: Remote::At(remote), stay: None }
    }

    /// A client's connection to the socket in the data directory.
    pub fn local(socket: UnixStream) -> Stream {
        Stream { transport: Transport::Local(socket), port: Port::Clients, remote: Remote::Local, stay: None }
    }

    /// Begins to connect to another node; see [`Stream::establish`].
    pub fn dial(address: SocketAddr) -> io::Result<Stream> {
        Ok(Stream::plain(TcpStream::connect(address)?, Port::Peers, address))
    }

    /// Puts TLS on a plain stream that has carried nothing yet; see [`Stream::establish`].
    pub fn secure(self, session: impl FnOnce(TcpStream) -> io::Result<Session>) -> io::Result<Stream> {
        let Transport::Plain(socket) = self.transport else { return Err(ErrorKind::Unsupported.into()) };
        Ok(Stream { transport: Transport::Tls(Box::new(session(socket)?)), ..self })
    }

    /// Returns true once TCP has answered and the handshake, if any, is complete. Until then, call it after each event.
    pub fn establish(&mut self) -> io::Result<bool> {
        match &mut self.transport {
            Transport::Plain(socket) => is_connected(socket),
            Transport::Tls(session) => session.handshake(),
            Transport::Local(_) => Ok(true),
        }
    }

    /// The port that it belongs to.
    pub fn port(&self) -> Port {
        self.port
    }

    /// The other side's address.
    pub fn remote(&self) -> Remote {
        self.remote
    }

    /// Counts a TCP connection among those of its address, once. False: these are too many.
    pub fn count_among(&mut self, hosts: &Hosts) -> bool {
        let (Remote::At(address), None) = (self.remote, &self.stay) else { return true };
        self.stay = hosts.admit(address.ip());
        self.stay.is_some()
    }

    /// What is proved about the other side.
    pub fn origin(&self) -> Origin<'_> {
        match &self.transport {
            Transport::Plain(_) => Origin::Plain,
            Transport::Tls(session) => session.names().map_or(Origin::Tls, Origin::Certified),
            Transport::Local(_) => Origin::Local,
        }
    }

    /// The TCP socket, for its options.
    pub fn tcp(&self) -> Option<&TcpStream> {
        match &self.transport {
            Transport::Plain(socket) => Some(socket),
            Transport::Tls(session) => Some(&session.socket),
            Transport::Local(_) => None,
        }
    }

    /// The TLS session, if there is one.
    pub fn tls(&self) -> Option<&Session> {
        match &self.transport {
            Transport::Tls(session) => Some(session),
            Transport::Plain(_) | Transport::Local(_) => None,
        }
    }

    /// The socket, for registration with a poll.
    pub fn source(&mut self) -> &mut dyn Source {
        match &mut self.transport {
            Transport::Plain(socket) => socket,
            Transport::Tls(session) => &mut session.socket,
            Transport::Local(socket) => socket,
        }
    }

    /// Reads the socket at most once.
    #[inline]
    pub fn receive(&mut self, into: &mut [u8]) -> io::Result<Received> {
        match &mut self.transport {
            Transport::Plain(socket) => read_once(socket, into),
            Transport::Tls(session) => session.receive(into),
            Transport::Local(socket) => read_once(socket, into),
        }
    }

    /// Closes this side's direction.
    pub fn finish(&mut self) -> io::Result<()> {
        match &mut self.transport {
            Transport::Plain(socket) => socket.shutdown(Shutdown::Write),
            Transport::Tls(session) => {
                session.notify_close();
                session.socket.shutdown(Shutdown::Write)
            }
            Transport::Local(socket) => socket.shutdown(Shutdown::Write),
        }
    }
}

impl Write for Stream {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.transport {
            Transport::Plain(socket) => socket.write(bytes),
            Transport::Tls(session) => session.send(&[IoSlice::new(bytes)]),
            Transport::Local(socket) => socket.write(bytes),
        }
    }

    #[inline]
    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.transport {
            Transport::Plain(socket) => socket.write_vectored(slices),
            Transport::Tls(session) => session.send(slices),
            Transport::Local(socket) => socket.write_vectored(slices),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Remote::At(address) => address.fmt(f),
            Remote::Local => f.write_str(super::local::NAME),
        }
    }
}

/// One read of a socket.
#[inline]
pub fn read_once(mut socket: impl Read, into: &mut [u8]) -> io::Result<Received> {
    loop {
        return match socket.read(into) {
            Ok(0) => Ok(Received::End),
            // Of a stream, less than there was room for is all there was (epoll(7), edge-triggered).
            Ok(n) if n < into.len() => Ok(Received::All(n)),
            Ok(n) => Ok(Received::More(n)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(Received::Nothing),
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => Err(error),
        };
    }
}

fn is_connected(socket: &TcpStream) -> io::Result<bool> {
    if let Some(error) = socket.take_error()? {
        return Err(error);
    }
    match socket.peer_addr() {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotConnected => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
impl Stream {
    /// A connected socket that does not block, as if accepted at the port for clients.
    pub fn from_std(socket: std::net::TcpStream) -> Stream {
        let remote = socket.peer_addr().expect("it is connected");
        Stream::plain(TcpStream::from_std(socket), Port::Clients, remote)
    }
}
