//! The records of one TLS connection, on rustls' unbuffered interface (C-55).
//!
//! Ciphertext passes through one buffer per thread, and plaintext goes to the caller's. A connection holds bytes of its own only
//! while a record is incomplete, the caller's buffer is full, or the socket is.

use std::cell::RefCell;
use std::io::{self, ErrorKind, IoSlice, Read as _, Write as _};
use std::sync::Arc;
use std::{fmt, mem};

use engine::limits::tls::{CHUNK_BYTES, HANDSHAKE_BYTES_MAX, RECORD_BYTES_MAX};
use mio::net::TcpStream;
use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, UnbufferedStatus};
use rustls::{ClientConfig, CommonState, ServerConfig};

use super::certificate;
use crate::net::stream::{read_once, Received};

thread_local! {
    /// Records on their way in or out.
    static CIPHERTEXT: RefCell<Vec<u8>> = RefCell::new(vec![0; CHUNK_BYTES + RECORD_BYTES_MAX]);
    /// The slices of a vectored write, joined so that they share records.
    static GATHERED: RefCell<Vec<u8>> = RefCell::new(vec![0; CHUNK_BYTES]);
}

/// A socket with TLS on it. Errors of the protocol wrap a [`rustls::Error`].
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
    /// Of the other side's verified certificate.
    names: Option<Vec<String>>,
    /// Trusted authorities with name constraints: the other side need not send them.
    confined: Arc<[CertificateDer<'static>]>,
    has_failed: bool,
}

enum Side {
    Accepts(UnbufferedServerConnection),
    Dials(UnbufferedClientConnection),
}

/// Output of rustls that has not found its place yet.
#[derive(Default)]
struct Pending {
    /// Decrypted bytes for which the caller had no room.
    plaintext: Vec<u8>,
    /// Records for which the socket had no room.
    ciphertext: Vec<u8>,
    /// A `close_notify` follows the plaintext.
    is_closed: bool,
}

/// The same expression for both sides, which share no trait.
macro_rules! either {
    ($side:expr, $connection:ident => $body:expr) => {
        match $side {
            Side::Accepts($connection) => $body,
            Side::Dials($connection) => $body,
        }
    };
}

impl Session {
    /// The server's side of an accepted socket.
    pub fn accept(socket: TcpStream, config: Arc<ServerConfig>) -> io::Result<Session> {
        Ok(Session::new(socket, Side::Accepts(UnbufferedServerConnection::new(config).map_err(invalid)?)))
    }

    /// The client's side of a socket that is connected or connecting.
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
            confined: Arc::default(),
            has_failed: false,
        }
    }

    /// The same session, whose other side may have a certificate from one of these authorities with name constraints.
    pub(super) fn trusting(mut self, confined: Arc<[CertificateDer<'static>]>) -> Session {
        self.confined = confined;
        self
    }

    /// The other side's certificates, its own first.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        self.state().peer_certificates().unwrap_or_default()
    }

    /// The names in the other side's certificate, once the handshake has verified one.
    pub fn names(&self) -> Option<&[String]> {
        self.names.as_deref()
    }

    /// Whether a record has begun and is incomplete.
    pub fn is_inside_record(&self) -> bool {
        !self.partial.is_empty()
    }

    /// Goes on as far as the socket allows. Returns true when the handshake is complete; data may have come with its end.
    pub(in crate::net) fn handshake(&mut self) -> io::Result<bool> {
        while self.flush()? {
            if !self.state().is_handshaking() {
                self.names = certificate::user_names(self.chain(), &self.confined);
                return Ok(true);
            }
            if self.allowance == 0 {
                return Err(invalid(format!("the handshake is longer than {HANDSHAKE_BYTES_MAX} bytes")));
            }
            match self.read(self.allowance, &mut [])?.0 {
                Received::More(n) | Received::All(n) => self.allowance -= engine::sabotage!(HandshakeUnbounded, n, 0),
                Received::Nothing => break,
                Received::End => return Err(io::Error::new(ErrorKind::UnexpectedEof, "closed during the handshake")),
            }
        }
        Ok(false)
    }

    /// Gives what was decrypted before, or else reads the socket once.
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
        // Enough to complete a record, and so little that at most one record's worth is left over.
        let wanted = into.len().clamp(RECORD_BYTES_MAX - self.partial.len(), CHUNK_BYTES);
        let (read, n) = self.read(wanted, into)?;
        let has_more = engine::sabotage!(DecryptedIsForgotten, !self.pending.plaintext.is_empty(), false)
            || self.pending.is_closed;
        Ok(match read {
            Received::All(_) if !has_more => Received::All(n),
            Received::All(_) | Received::More(_) => Received::More(n),
            // Frames tell their own length, so an end without `close_notify` cuts nothing off unnoticed.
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

    /// Sends `close_notify`, once, if the socket takes it now.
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

    /// Reads up to `wanted` bytes of ciphertext. Returns the socket's result, and the bytes that were decrypted `into`.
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

    /// Processes all whole `records` and keeps the rest. Returns the bytes that were written `into`.
    fn decrypt(&mut self, mut records: &mut [u8], mut into: &mut [u8]) -> io::Result<usize> {
        let room = into.len();
        loop {
            let (discard, goes_on) = self.step(records, &mut into).inspect_err(|_| self.fail())?;
            records = &mut records[discard..];
            if !goes_on {
                break;
            }
        }
        if records.len() >= RECORD_BYTES_MAX {
            self.fail();
            return Err(invalid("a TLS message is longer than a record"));
        }
        self.partial = records.to_vec();
        Ok(room - into.len())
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

    /// Returns true if no ciphertext is left.
    fn flush(&mut self) -> io::Result<bool> {
        self.check()?;
        let sent = write_some(&self.socket, &self.pending.ciphertext)?;
        consume(&mut self.pending.ciphertext, sent);
        Ok(self.pending.ciphertext.is_empty())
    }

    /// Sends the alert that tells the other side why, if the socket takes it now.
    fn fail(&mut self) {
        while self.state().wants_write() && self.step(&mut [], &mut &mut [][..]).is_ok() {}
        let _ = self.flush(); // the first error is the one to report
        self.has_failed = true;
    }

    /// rustls must not be called after a failure: `partial` is no longer what its offsets mean.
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
    /// Takes one output of rustls. Returns the input bytes that are done with, and whether another output may follow.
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

/// Writes until the socket is full. Returns how much it took.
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

/// Removes the first `n` bytes, and with the last ones the memory.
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
