//! The bytes of one connection, plain or through TLS, over a socket that blocks or does not.

use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::ops::Range;

use rustls::ClientConnection;

use crate::access::Access;
use crate::denial::Denied;

/// A socket with the encryption that an [`Access`] asks for: for programs with an event loop of their own.
///
/// Reads and flushes carry the handshake along. Written bytes may stay inside until [`Write::flush`] succeeds, so call that after
/// writing and after every event of the socket.
pub struct Transport<S> {
    socket: S,
    tls: Option<Box<Encrypted>>,
    is_drained: bool,
}

struct Encrypted {
    connection: ClientConnection,
    /// Ciphertext from the socket. rustls alone would read 4 KiB with each system call.
    received: Vec<u8>,
    /// The part of `received` that rustls has not taken.
    unread: Range<usize>,
    progress: Progress,
}

/// How far a TLS connection has come; it decides what a failure means.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    Dialled,
    HelloSent,
    Heard,
    /// The node has sent data. Only that shows in TLS 1.3 that it accepts the client's certificate.
    Accepted,
}

const RECEIVE_BYTES: usize = 32 * 1024;

impl<S: Read + Write> Transport<S> {
    /// Connects to `address` with `dial`, unless that would expose a password. The node's certificate must name `host`.
    pub fn connect(
        access: &Access,
        host: &str,
        address: SocketAddr,
        dial: impl FnOnce(SocketAddr) -> io::Result<S>,
    ) -> io::Result<Self> {
        access.check_route(address.ip())?;
        let tls = access.tls().map(|tls| tls.connect(host)).transpose()?.map(|connection| {
            let received = vec![0; RECEIVE_BYTES];
            Box::new(Encrypted { connection, received, unread: 0..0, progress: Progress::Dialled })
        });
        Ok(Self { socket: dial(address)?, tls, is_drained: false })
    }

    pub(crate) fn plain(socket: S) -> Self {
        Self { socket, tls: None, is_drained: false }
    }

    /// The socket, to register it or to set its options.
    pub fn socket(&mut self) -> &mut S {
        &mut self.socket
    }

    /// Whether the last read took all that had arrived, so that an event announces anything more. With TLS a short read does not
    /// tell.
    pub fn is_drained(&self) -> bool {
        self.is_drained
    }
}

impl<S: Read + Write> Read for Transport<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.is_drained = false;
        let Some(tls) = &mut self.tls else {
            return self.socket.read(buffer).inspect(|bytes| self.is_drained = *bytes < buffer.len());
        };
        let mut is_socket_empty = false;
        loop {
            if let Some(bytes) = tls.decrypt(&mut self.socket, buffer)? {
                self.is_drained = is_socket_empty && bytes < buffer.len();
                return Ok(bytes);
            }
            // The node may be waiting for the next step of the handshake.
            match tls.send(&mut self.socket) {
                Err(error) if !is_not_yet(&error) => return Err(error),
                _ => {}
            }
            match tls.receive(&mut self.socket)? {
                0 => return Ok(0),
                bytes => is_socket_empty = bytes < RECEIVE_BYTES,
            }
        }
    }
}

impl<S: Read + Write> Write for Transport<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.socket.write(bytes) };
        // First, so that an error means that none of `bytes` can arrive (C-23).
        tls.send(&mut self.socket)?;
        match tls.connection.writer().write(bytes)? {
            0 if !bytes.is_empty() => Err(ErrorKind::WouldBlock.into()),
            taken => Ok(taken),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.tls.as_mut().map_or(Ok(()), |tls| tls.send(&mut self.socket))
    }
}

impl Encrypted {
    /// Decrypts what was received until `buffer` is full. None: more must be received; 0: the node has closed.
    fn decrypt(&mut self, socket: &mut impl Write, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let mut filled = 0;
        loop {
            match self.connection.reader().read(&mut buffer[filled..]) {
                Ok(0) => return Ok(Some(filled)),
                Ok(bytes) => (filled, self.progress) = (filled + bytes, Progress::Accepted),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            if filled == buffer.len() || self.unread.is_empty() {
                return Ok((filled > 0).then_some(filled));
            }
            self.unread.start += self.connection.read_tls(&mut &self.received[self.unread.clone()])?;
            if let Err(error) = self.connection.process_new_packets() {
                // The alert tells the node's log why.
                let _ = self.connection.write_tls(socket);
                return Err(match self.progress {
                    Progress::Accepted => io::Error::other(error),
                    _ => Denied::of_handshake(&error).into(),
                });
            }
        }
    }

    /// One read of the socket. An end without `close_notify` is an ordinary end: frames carry their lengths.
    fn receive(&mut self, socket: &mut impl Read) -> io::Result<usize> {
        let read = socket.read(&mut self.received);
        let has_ended =
            read.as_ref().map_or_else(|error| error.kind() == ErrorKind::ConnectionReset, |bytes| *bytes == 0);
        if has_ended && self.progress == Progress::HelloSent {
            return Err(Denied::unanswered().into());
        }
        self.unread = 0..read?;
        self.progress = self.progress.max(Progress::Heard);
        Ok(self.unread.end)
    }

    /// Writes all pending ciphertext.
    fn send(&mut self, socket: &mut impl Write) -> io::Result<()> {
        while self.connection.wants_write() {
            match self.connection.write_tls(socket) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(_) => self.progress = self.progress.max(Progress::HelloSent),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Whether a socket is not ready, which includes one that is still connecting.
pub(crate) fn is_not_yet(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::NotConnected)
}

impl<S: fmt::Debug> fmt::Debug for Transport<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tls = self.tls.as_ref().map(|tls| tls.progress);
        f.debug_struct("Transport").field("socket", &self.socket).field("tls", &tls).finish_non_exhaustive()
    }
}
