//! The record layer of one TLS connection, built on rustls' unbuffered API (C-55).
//!
//! Ciphertext passes through one buffer per thread, and plaintext goes into the caller's buffer. A connection buffers bytes itself
//! only while a record is incomplete, or while the caller's buffer or the socket is full.
//!
//! The buffered API would queue data where it escapes the limit on requests in flight (C-26). Sessions are not resumed,
//! so that every connection is checked against the current revocation lists.

use std::cell::RefCell;
use std::io::{self, ErrorKind, IoSlice, Read as _, Write as _};
use std::sync::Arc;
use std::{fmt, mem};

use front::limits::HANDSHAKE_BYTES_MAX;
use mio::net::TcpStream;
use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, UnbufferedStatus};
use rustls::{ClientConfig, CommonState, ServerConfig};

use super::certificate;
use crate::limits::tls::{CHUNK_BYTES, RECORD_BYTES_MAX};
use crate::net::stream::{Received, read_once};

thread_local! {
    /// A scratch buffer for incoming or outgoing records.
    static CIPHERTEXT: RefCell<Vec<u8>> = RefCell::new(vec![0; CHUNK_BYTES + RECORD_BYTES_MAX]);
    /// The slices of a vectored write, joined so that they share records.
    static GATHERED: RefCell<Vec<u8>> = RefCell::new(vec![0; CHUNK_BYTES]);
}

/// A TLS connection over a TCP socket. Protocol errors wrap a [`rustls::Error`].
pub struct Session {
    pub(in crate::net) socket: TcpStream,
    side: Side,
    /// Ciphertext of an incomplete record or handshake message. rustls keeps offsets into it.
    partial: Vec<u8>,
    pending: Pending,
    /// Plaintext bytes that are encrypted, and not yet reported as written.
    encrypted: usize,
    /// Bytes that the other side may still send in the handshake.
    allowance: usize,
    /// The user names in the other side's verified certificate.
    names: Option<Vec<String>>,
    /// The trusted CAs that have name constraints. They are kept here because the other side need not send them in its chain.
    constrained: Arc<[CertificateDer<'static>]>,
    user_names: certificate::UserNames,
    /// See [`Stream::restrict_to_pages`](crate::net::stream::Stream::restrict_to_pages).
    pub(in crate::net) why_no_node: Option<Box<str>>,
    has_failed: bool,
}

enum Side {
    Accepts(UnbufferedServerConnection),
    Dials(UnbufferedClientConnection),
}

/// Output of rustls that could not be delivered yet.
#[derive(Default)]
struct Pending {
    /// Decrypted bytes that did not fit into the caller's buffer.
    plaintext: Vec<u8>,
    /// Records that the socket has not accepted yet.
    ciphertext: Vec<u8>,
    /// Whether a `close_notify` was received after the plaintext.
    is_closed: bool,
}

/// Evaluates one expression for either side, since the two rustls types share no trait.
macro_rules! either {
    ($side:expr, $connection:ident => $body:expr) => {
        match $side {
            Side::Accepts($connection) => $body,
            Side::Dials($connection) => $body,
        }
    };
}

impl Session {
    /// Creates the server side of a session on an accepted socket.
    pub fn accept(socket: TcpStream, config: Arc<ServerConfig>) -> io::Result<Session> {
        Ok(Session::new(socket, Side::Accepts(UnbufferedServerConnection::new(config).map_err(invalid)?)))
    }

    /// Creates the client side of a session on a connected or connecting socket.
    pub fn dial(socket: TcpStream, config: Arc<ClientConfig>, name: ServerName<'static>) -> io::Result<Session> {
        let side = Side::Dials(UnbufferedClientConnection::new(config, name).map_err(invalid)?);
        let mut session = Session::new(socket, side);
        session.decrypt(&mut [], &mut [])?; // queues the ClientHello
        Ok(session)
    }

    fn new(socket: TcpStream, side: Side) -> Session {
        let (partial, pending, allowance) = (Vec::new(), Pending::default(), HANDSHAKE_BYTES_MAX);
        Session {
            socket,
            side,
            partial,
            pending,
            encrypted: 0,
            allowance,
            names: None,
            constrained: Arc::default(),
            user_names: Default::default(),
            why_no_node: None,
            has_failed: false,
        }
    }

    /// Sets the name-constrained CAs that may have issued the other side's certificate, and which of its names count.
    pub(super) fn trusting(
        mut self,
        constrained: Arc<[CertificateDer<'static>]>,
        names: certificate::UserNames,
    ) -> Session {
        self.user_names = names;
        self.constrained = constrained;
        self
    }

    /// Returns the other side's certificate chain, leaf first.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        self.state().peer_certificates().unwrap_or_default()
    }

    /// Returns the names in the other side's certificate, once the handshake has verified it.
    pub fn names(&self) -> Option<&[String]> {
        self.names.as_deref()
    }

    /// Returns the memory of the input and of the output that the session holds.
    pub fn buffered(&self) -> [usize; 2] {
        [self.partial.capacity() + self.pending.plaintext.capacity(), self.pending.ciphertext.capacity()]
    }

    /// Returns true if a record has arrived only in part.
    pub fn is_inside_record(&self) -> bool {
        !self.partial.is_empty()
    }

    /// Advances the handshake as far as the socket allows. Returns true once it is complete; application data may already be buffered.
    pub(in crate::net) fn handshake(&mut self) -> io::Result<bool> {
        while self.flush()? {
            if !self.state().is_handshaking() {
                self.names = certificate::user_names(self.chain(), &self.constrained, self.user_names);
                return Ok(true);
            }
            if self.allowance == 0 {
                return Err(invalid(format!("the handshake is longer than {HANDSHAKE_BYTES_MAX} bytes")));
            }
            match self.read(self.allowance, &mut [])?.0 {
                Received::More(n) | Received::All(n) => self.allowance -= n,
                Received::Nothing => break,
                Received::End => return Err(io::Error::new(ErrorKind::UnexpectedEof, "closed during the handshake")),
            }
        }
        Ok(false)
    }

    /// Returns previously decrypted bytes if there are any, and otherwise reads the socket once.
    pub(in crate::net) fn receive(&mut self, into: &mut [u8]) -> io::Result<Received> {
        let kept = &mut self.pending.plaintext;
        if !kept.is_empty() {
            let n = kept.as_slice().read(into)?;
            consume(kept, n);
            return Ok(Received::More(n));
        }
        if self.pending.is_closed {
            return Ok(Received::End);
        }
        // Read at least enough to complete a record. Read little more than fits in `into`, so that at most one record is left to buffer.
        let wanted = into.len().clamp(RECORD_BYTES_MAX - self.partial.len(), CHUNK_BYTES);
        let (read, n) = self.read(wanted, into)?;
        let has_more = !self.pending.plaintext.is_empty() || self.pending.is_closed;
        Ok(match read {
            Received::All(_) if !has_more => Received::All(n),
            Received::All(_) | Received::More(_) => Received::More(n),
            // Frames carry their length, so truncation is detected even without `close_notify`.
            Received::Nothing | Received::End => read,
        })
    }

    /// Writes the first chunk of `slices`. After `WouldBlock` the next call must begin with the same bytes.
    pub(in crate::net) fn send(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut is_sent = self.flush()?;
        if is_sent && self.encrypted == 0 {
            match slices {
                [only] => self.encrypt(&only[..only.len().min(CHUNK_BYTES)])?,
                _ => GATHERED.with_borrow_mut(|gathered| {
                    let n = gathered.as_mut_slice().write_vectored(slices)?;
                    self.encrypt(&gathered[..n])
                })?,
            }
            is_sent = self.pending.ciphertext.is_empty();
        }
        if !is_sent {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(mem::take(&mut self.encrypted))
    }

    /// Sends `close_notify` at most once, and only if the socket accepts it immediately.
    pub(in crate::net) fn notify_close(&mut self) {
        if self.state().is_handshaking() || !matches!(self.flush(), Ok(true)) {
            return;
        }
        let mut alert = [0; 128];
        let len = either!(&mut self.side, connection => match connection.process_tls_records(&mut self.partial).state {
            Ok(ConnectionState::WriteTraffic(mut traffic)) => traffic.queue_close_notify(&mut alert).unwrap_or(0),
            _ => 0,
        });
        let _ = write_some(&self.socket, &alert[..len]); // the other side may be gone
    }

    fn state(&self) -> &CommonState {
        either!(&self.side, connection => connection)
    }

    /// Reads up to `wanted` bytes of ciphertext. Returns the socket's result and the number of bytes decrypted into `into`.
    fn read(&mut self, wanted: usize, into: &mut [u8]) -> io::Result<(Received, usize)> {
        self.check()?;
        CIPHERTEXT.with_borrow_mut(|records| {
            let kept = self.partial.len();
            let read = read_once(&self.socket, &mut records[kept..kept + wanted])?;
            let (Received::More(n) | Received::All(n)) = read else { return Ok((read, 0)) };
            records[..kept].copy_from_slice(&self.partial);
            Ok((read, self.decrypt(&mut records[..kept + n], into)?))
        })
    }

    /// Processes all complete records and keeps the remainder. Returns the number of bytes written to `into`.
    fn decrypt(&mut self, mut records: &mut [u8], mut into: &mut [u8]) -> io::Result<usize> {
        let capacity = into.len();
        loop {
            let (discard, has_more) = self.step(records, &mut into).inspect_err(|_| self.fail())?;
            records = &mut records[discard..];
            if !has_more {
                break;
            }
        }
        if records.len() >= RECORD_BYTES_MAX {
            self.fail();
            return Err(invalid("a TLS message is longer than a record"));
        }
        self.partial = records.to_vec();
        Ok(capacity - into.len())
    }

    fn step(&mut self, records: &mut [u8], into: &mut &mut [u8]) -> io::Result<(usize, bool)> {
        either!(&mut self.side, connection => self.pending.take(connection.process_tls_records(records), into))
    }

    fn encrypt(&mut self, plaintext: &[u8]) -> io::Result<()> {
        CIPHERTEXT.with_borrow_mut(|records| {
            let len = either!(&mut self.side, connection => match connection.process_tls_records(&mut self.partial).state {
                Ok(ConnectionState::WriteTraffic(mut traffic)) => traffic.encrypt(plaintext, records).map_err(invalid),
                _ => Err(ErrorKind::BrokenPipe.into()),
            })?;
            let sent = write_some(&self.socket, &records[..len]).inspect_err(|_| self.has_failed = true)?;
            self.pending.ciphertext.extend_from_slice(&records[sent..len]);
            self.encrypted = plaintext.len();
            Ok(())
        })
    }

    /// Writes pending ciphertext. Returns true if none is left.
    fn flush(&mut self) -> io::Result<bool> {
        self.check()?;
        let sent = write_some(&self.socket, &self.pending.ciphertext)?;
        consume(&mut self.pending.ciphertext, sent);
        Ok(self.pending.ciphertext.is_empty())
    }

    /// Marks the session as failed, and sends the TLS alert if the socket accepts it immediately.
    fn fail(&mut self) {
        while self.state().wants_write() && self.step(&mut [], &mut &mut [][..]).is_ok() {}
        let _ = self.flush(); // the first error is the one to report
        self.has_failed = true;
    }

    /// Returns an error if the session has failed. rustls must not be called then, because its offsets into `partial` are invalid.
    fn check(&self) -> io::Result<()> {
        if self.has_failed {
            return Err(ErrorKind::BrokenPipe.into());
        }
        Ok(())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.notify_close();
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("socket", &self.socket).field("names", &self.names).finish_non_exhaustive()
    }
}

impl Pending {
    /// Handles one output of rustls. Returns the number of input bytes to discard, and whether another output may follow.
    fn take<D>(&mut self, status: UnbufferedStatus<'_, '_, D>, into: &mut &mut [u8]) -> io::Result<(usize, bool)> {
        let mut discard = status.discard;
        match status.state.map_err(invalid)? {
            ConnectionState::ReadTraffic(mut traffic) => {
                while let Some(record) = traffic.next_record().transpose().map_err(invalid)? {
                    let n = into.write(record.payload)?;
                    self.plaintext.extend_from_slice(&record.payload[n..]);
                    discard += record.discard;
                }
            }
            ConnectionState::EncodeTlsData(record) => self.queue(record)?,
            ConnectionState::TransmitTlsData(queued) => queued.done(),
            ConnectionState::PeerClosed => self.is_closed = true,
            _ => return Ok((discard, false)),
        }
        Ok((discard, true))
    }

    fn queue<D>(&mut self, mut record: EncodeTlsData<'_, D>) -> io::Result<()> {
        let start = self.ciphertext.len();
        if let Err(EncodeError::InsufficientSize(size)) = record.encode(&mut []) {
            self.ciphertext.resize(start + size.required_size, 0);
            record.encode(&mut self.ciphertext[start..]).map_err(invalid)?;
        }
        Ok(())
    }
}

/// Writes until the socket would block. Returns the number of bytes written.
fn write_some(mut socket: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    let mut sent = 0;
    while sent < bytes.len() {
        match socket.write(&bytes[sent..]) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(n) => sent += n,
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(sent)
}

/// Removes the first `n` bytes, and frees the allocation if none remain.
fn consume(bytes: &mut Vec<u8>, n: usize) {
    if n == bytes.len() {
        *bytes = Vec::new();
    } else {
        bytes.drain(..n);
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}
