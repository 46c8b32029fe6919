//! The non-blocking byte stream under every connection: TCP, TLS over TCP, or a Unix socket.

use std::fmt;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use crate::limits;
pub use front::Received;
use mio::event::Source;
use mio::net::{TcpStream, UnixStream};
use socket2::{Domain, SockRef, Socket, Type};

use super::hosts::{HostGuard, Hosts};
use super::port::Port;
use super::tls::Session;

/// A connected or connecting stream.
///
/// After a partial or blocked write, the next write must start with the unwritten bytes, because TLS may have encrypted them already.
/// A byte is reported as written once the socket has accepted its ciphertext. A caller with nothing left to write therefore knows that no
/// encrypted data is still buffered (C-55).
#[derive(Debug)]
pub struct Stream {
    transport: Transport,
    port: Port,
    remote: Remote,
    host_guard: Option<HostGuard>,
}

#[derive(Debug)]
enum Transport {
    Plain(TcpStream),
    Tls(Box<Session>),
    Local(UnixStream),
}

/// The identity of the other side, as established by the transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin<'a> {
    /// TCP without TLS. The other side is unauthenticated.
    Plain,
    /// TLS without a certificate. The other side is unauthenticated, but the traffic is encrypted.
    Tls,
    /// TLS with a verified certificate. Holds the common name, then the DNS, URI and email alternative names; the list may be empty.
    Certified(&'a [String]),
    /// The Unix socket in the data directory. The other side has access to the node's files.
    Local,
}

/// The other side's address, for display.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remote {
    /// A TCP address.
    At(SocketAddr),
    /// The Unix socket in the data directory.
    Local,
}

impl Stream {
    /// Wraps a TCP connection to `remote`.
    pub fn plain(socket: TcpStream, port: Port, mut remote: SocketAddr) -> Stream {
        // A socket for both families reports an IPv4 client as `::ffff:a.b.c.d`.
        remote.set_ip(remote.ip().to_canonical());
        Stream { transport: Transport::Plain(socket), port, remote: Remote::At(remote), host_guard: None }
    }

    /// Wraps a client's connection to the Unix socket in the data directory.
    pub fn local(socket: UnixStream) -> Stream {
        Stream { transport: Transport::Local(socket), port: Port::Clients, remote: Remote::Local, host_guard: None }
    }

    /// Starts connecting to another node; see [`Stream::establish`].
    pub fn dial(address: SocketAddr) -> io::Result<Stream> {
        Ok(Stream::plain(TcpStream::connect(address)?, Port::Peers, address))
    }

    /// Like [`Stream::dial`], from the address `source` of this machine.
    pub fn dial_from(source: IpAddr, address: SocketAddr) -> io::Result<Stream> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
        socket.bind(&SocketAddr::new(source, 0).into())?;
        match socket.connect(&address.into()) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
            _ => Ok(Stream::plain(TcpStream::from_std(socket.into()), Port::Peers, address)),
        }
    }

    /// Upgrades an unused plain stream to TLS; see [`Stream::establish`].
    pub fn secure(self, session: impl FnOnce(TcpStream) -> io::Result<Session>) -> io::Result<Stream> {
        let Transport::Plain(socket) = self.transport else { return Err(ErrorKind::Unsupported.into()) };
        Ok(Stream { transport: Transport::Tls(Box::new(session(socket)?)), ..self })
    }

    /// Returns true once TCP is connected and the TLS handshake, if any, is complete. Until then, call this after each event.
    pub fn establish(&mut self) -> io::Result<bool> {
        match &mut self.transport {
            Transport::Plain(socket) => is_connected(socket),
            Transport::Tls(session) => session.handshake(),
            Transport::Local(_) => Ok(true),
        }
    }

    pub fn port(&self) -> Port {
        self.port
    }

    pub fn remote(&self) -> Remote {
        self.remote
    }

    /// Counts a TCP connection against the limit of its address, at most once. Returns false if the limit has been reached.
    pub fn count_among(&mut self, hosts: &Hosts) -> bool {
        let (Remote::At(address), None) = (self.remote, &self.host_guard) else { return true };
        self.host_guard = hosts.admit(address.ip());
        self.host_guard.is_some()
    }

    /// Returns the other side's identity as established by the transport.
    pub fn origin(&self) -> Origin<'_> {
        match &self.transport {
            Transport::Plain(_) => Origin::Plain,
            Transport::Tls(session) => session.names().map_or(Origin::Tls, Origin::Certified),
            Transport::Local(_) => Origin::Local,
        }
    }

    /// Returns the TCP socket, for setting options.
    pub fn tcp(&self) -> Option<&TcpStream> {
        match &self.transport {
            Transport::Plain(socket) => Some(socket),
            Transport::Tls(session) => Some(&session.socket),
            Transport::Local(_) => None,
        }
    }

    pub fn tls(&self) -> Option<&Session> {
        match &self.transport {
            Transport::Tls(session) => Some(session),
            Transport::Plain(_) | Transport::Local(_) => None,
        }
    }

    /// Marks a TLS caller at the peer port as one that is no node, for this reason, and may only read pages (C-253).
    pub fn restrict_to_pages(&mut self, why: String) {
        if let Transport::Tls(session) = &mut self.transport {
            session.why_no_node = Some(why.into());
        }
    }

    /// The reason that was given to [`Stream::restrict_to_pages`].
    pub fn why_no_node(&self) -> Option<&str> {
        self.tls()?.why_no_node.as_deref()
    }

    /// Returns the socket, for registration with a poll.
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

    /// Bounds the kernel's buffers of a client's socket, for a node whose clients have `account_bytes`.
    pub fn bound_buffers(&self, account_bytes: u64) -> io::Result<()> {
        let bytes = (account_bytes / limits::SOCKET_BUFFER_PARTS).max(limits::SOCKET_BUFFER_BYTES.start);
        // A large node keeps the kernel's own bound, within which it adapts the window to the path.
        if bytes < limits::SOCKET_BUFFER_BYTES.end {
            self.bound_unread(bytes)?;
        }
        // Bytes in flight are charged like all output, so only those that the client cannot take yet are bounded.
        self.bound_unsent(bytes.min(limits::SOCKET_BUFFER_BYTES.end))
    }

    /// Fixes the size of the kernel's receive buffer.
    pub fn bound_unread(&self, bytes: u64) -> io::Result<()> {
        // The kernel doubles this figure.
        self.tcp().map_or(Ok(()), |socket| SockRef::from(socket).set_recv_buffer_size(bytes as usize / 2))
    }

    /// Bounds the output that the kernel takes although it cannot send it yet.
    pub fn bound_unsent(&self, bytes: u64) -> io::Result<()> {
        let bytes = u32::try_from(bytes.max(limits::SOCKET_BUFFER_BYTES.start)).unwrap_or(u32::MAX);
        self.tcp().map_or(Ok(()), |socket| SockRef::from(socket).set_tcp_notsent_lowat(bytes))
    }

    /// Makes the kernel drop the unsent output when the stream is closed, and reset the connection.
    pub fn abort(&self) -> io::Result<()> {
        self.tcp().map_or(Ok(()), |socket| SockRef::from(socket).set_linger(Some(Duration::ZERO)))
    }

    /// Shuts down the sending side of a TCP stream, and frees its TLS session. Its input can then only be discarded.
    pub fn into_finished(self) -> io::Result<Stream> {
        let socket = match self.transport {
            Transport::Plain(socket) => socket,
            // Dropping the session sends its `close_notify`.
            Transport::Tls(session) => TcpStream::from_std(session.socket.as_fd().try_clone_to_owned()?.into()),
            Transport::Local(_) => return Err(ErrorKind::Unsupported.into()),
        };
        socket.shutdown(Shutdown::Write)?;
        Ok(Stream { transport: Transport::Plain(socket), ..self })
    }

    /// Shuts down the sending side.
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

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.transport {
            Transport::Plain(socket) => socket.as_fd(),
            Transport::Tls(session) => session.socket.as_fd(),
            Transport::Local(socket) => socket.as_fd(),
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

/// Reads a socket once, retrying only if interrupted.
#[inline]
pub fn read_once(mut socket: impl Read, into: &mut [u8]) -> io::Result<Received> {
    loop {
        return match socket.read(into) {
            Ok(0) => Ok(Received::End),
            // A short read means that a stream socket is empty (epoll(7), edge-triggered).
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
    /// Wraps a connected non-blocking socket, as if accepted on the client port.
    pub fn from_std(socket: std::net::TcpStream) -> Stream {
        let remote = socket.peer_addr().expect("it is connected");
        Stream::plain(TcpStream::from_std(socket), Port::Clients, remote)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::socket_memory;

    /// Writes until the socket would block, and returns the number of bytes.
    fn fill(mut socket: impl Write) -> usize {
        std::iter::from_fn(|| socket.write(&[0; 16 * 1024]).ok()).sum()
    }

    #[test]
    fn a_node_can_choose_the_address_that_it_dials_from_c127() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let source = IpAddr::from([127, 0, 0, 9]);
        let _stream = Stream::dial_from(source, listener.local_addr().expect("bound")).expect("it connects");
        assert_eq!(listener.accept().expect("it connects").1.ip(), source);
    }

    #[test]
    fn a_socket_that_nobody_reads_holds_little_and_reports_it_c180() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let client = std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("it connects");
        let (server, _) = listener.accept().expect("it connects");
        [&client, &server].into_iter().for_each(|socket| socket.set_nonblocking(true).expect("an option"));
        let mut stream = Stream::from_std(server);
        stream.bound_buffers(base::account::BYTES_MIN).expect("the options exist");
        assert_eq!(socket_memory(stream.as_fd()).expect("the option exists"), [0, 0]);

        assert!(fill(&client) > 0 && fill(&mut stream) > 0);
        let bound = limits::SOCKET_BUFFER_BYTES.start as usize;
        for bytes in socket_memory(stream.as_fd()).expect("the option exists") {
            assert!((1..3 * bound).contains(&bytes), "{bytes} bytes");
        }
    }
}
