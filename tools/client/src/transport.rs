//! The byte stream of one connection, with or without TLS, over a blocking or non-blocking socket.

use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::ops::Range;

use rustls::ClientConnection;

use crate::access::Access;
use crate::denial::Denied;

/// A socket wrapped in the encryption that an [`Access`] specifies, for programs that have their own event loop.
///
/// Reads and flushes drive the TLS handshake. Written bytes may stay buffered until [`Write::flush`] succeeds, so flush after
/// writing and after every socket event.
pub struct Transport<S> {
    socket: S,
    tls: Option<Box<Encrypted>>,
    is_drained: bool,
}

struct Encrypted {
    connection: ClientConnection,
    /// Ciphertext read from the socket. Without this buffer, rustls would read only 4 KiB per system call.
    received: Vec<u8>,
    /// The part of `received` that rustls has not consumed.
    unread: Range<usize>,
    progress: Progress,
}

/// The progress of a TLS connection, which determines how a failure is classified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    Dialled,
    HelloSent,
    Received,
    /// The node has sent application data. In TLS 1.3, this is the only sign that it accepted the client's certificate.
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

    /// Returns the underlying socket, for registering it with a poller or setting options.
    pub fn socket(&mut self) -> &mut S {
        &mut self.socket
    }

    /// Returns whether the last read consumed all available data, so that it is safe to wait for the next socket event. With TLS, a
    /// short read alone does not prove this.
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
        // Send pending data first, so that an error guarantees that none of `bytes` can reach the node.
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
    /// Decrypts received data into `buffer`. Returns `None` if more ciphertext is needed, and `Some(0)` if the node has closed the connection.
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
                // Send the TLS alert, so that the node can log the reason.
                let _ = self.connection.write_tls(socket);
                return Err(match self.progress {
                    Progress::Accepted => io::Error::other(error),
                    _ => Denied::of_handshake(&error).into(),
                });
            }
        }
    }

    /// Reads from the socket once. EOF without `close_notify` counts as a normal close, because frame lengths reveal truncation.
    fn receive(&mut self, socket: &mut impl Read) -> io::Result<usize> {
        let read = socket.read(&mut self.received);
        let has_ended =
            read.as_ref().map_or_else(|error| error.kind() == ErrorKind::ConnectionReset, |bytes| *bytes == 0);
        if has_ended && self.progress == Progress::HelloSent {
            return Err(Denied::unanswered().into());
        }
        self.unread = 0..read?;
        self.progress = self.progress.max(Progress::Received);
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

/// Returns whether `error` means that the socket is not ready or is still connecting.
pub(crate) fn is_not_yet(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::NotConnected)
}

impl<S: fmt::Debug> fmt::Debug for Transport<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tls = self.tls.as_ref().map(|tls| tls.progress);
        f.debug_struct("Transport").field("socket", &self.socket).field("tls", &tls).finish_non_exhaustive()
    }
}
