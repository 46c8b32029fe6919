//! Backups: a node takes a snapshot, and the client downloads its file over a dedicated connection.

use std::time::Duration;
use std::{fmt, io};

use protocol::format::{Hello, HelloReply, Purpose};
use protocol::frame::Frame;
use protocol::kind::Kind;
use protocol::log_fetch::{LogFetch, LogPage};
use protocol::reply::{Reply, ReplyBody, TakenSnapshot};
use protocol::request::Request;
use protocol::snapshot::{Fetch, GoneReason, Transfer};
use protocol::{Chain, EntryId, Index, Term};

use super::Admin;
use super::connection::Connection;
use crate::access::Access;
use crate::caller::Call;
use crate::denial::{Denial, Denied};
use crate::error::Error;

/// The number of bytes per request, which is the largest chunk that a node sends.
const CHUNK_BYTES: u32 = 256 * 1024;
/// The maximum number of bytes that are requested but not yet received.
const WINDOW_BYTES: u64 = 4 * CHUNK_BYTES as u64;

/// The metadata of a node's snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotFile {
    /// The last log index that the snapshot covers.
    pub index: Index,
    /// The size of the file in bytes.
    pub bytes: u64,
    /// The hash at the end of the file, which identifies the file. Two nodes' snapshots of the same state are different files.
    pub hash: u64,
}

/// A blocking connection for downloading snapshots from one node.
#[derive(Debug)]
pub struct SnapshotFetch {
    connection: Connection,
    timeout: Duration,
    /// The offset up to which the file has been requested.
    asked: Option<u64>,
}

/// An error while downloading a snapshot. The connection is unusable after any of these errors.
#[derive(Debug)]
#[non_exhaustive]
pub enum FetchError {
    /// The connection could not be opened or was lost. The download can resume on a new connection.
    Broken(io::Error),
    /// The node refused the connection with this message.
    Refused(String),
    /// Access was denied. Contains the kind of denial and a description.
    Denied(Denial, String),
    /// The node cannot serve this file.
    Gone {
        /// The machine-readable reason.
        reason: GoneReason,
        /// The node's message.
        text: String,
    },
    /// The node sent an invalid or unexpected reply.
    Senseless(String),
}

impl Admin<'_> {
    /// Makes a node take a snapshot and waits until the snapshot is durable. Without an `address`, the request goes to
    /// the node that this client believes to be the leader.
    pub fn take_snapshot(&mut self, address: Option<&str>) -> Result<TakenSnapshot, Error> {
        let only = address.and_then(|address| self.client.pipeline().endpoint(address));
        let call = Call { only, repeatable: true, ..Call::default() };
        self.client.call(Request::TakeSnapshot, call, |reply| match &reply.body {
            ReplyBody::Snapshot(taken) => *taken,
            _ => TakenSnapshot::default(),
        })
    }
}

impl SnapshotFetch {
    /// Connects to the node with this client address. `timeout` limits how long the node may be silent, here and in all later calls.
    pub fn open(address: &str, timeout: Duration) -> Result<Self, FetchError> {
        Self::open_with(address, &Access::default(), timeout)
    }

    /// Like [`SnapshotFetch::open`], but with TLS or a login.
    pub fn open_with(address: &str, access: &Access, timeout: Duration) -> Result<Self, FetchError> {
        let hello = Hello { purpose: Purpose::Snapshot, ..Hello::client() };
        match Connection::open(address, access, &hello, timeout)? {
            (connection, HelloReply::Accepted(_)) => Ok(Self { connection, timeout, asked: None }),
            (_, HelloReply::Refused(refusal)) => Err(FetchError::Refused(refusal.text)),
        }
    }

    /// Changes how long the node may be silent in later calls.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Returns the metadata of the node's snapshot at `index`, or of its newest snapshot if `index` is 0.
    pub fn describe(&mut self, index: Index) -> Result<SnapshotFile, FetchError> {
        self.ask(index, 0, 0)?;
        self.asked = None;
        let chunk = chunk(&self.connection.receive_unless_silent(self.timeout)?)?;
        Ok(SnapshotFile { index: chunk.index, bytes: chunk.total, hash: chunk.hash })
    }

    /// Returns the chunk of the file that starts at `offset`, or no bytes at the end of the file. Each call must continue where the
    /// previous chunk ended.
    pub fn read(&mut self, file: &SnapshotFile, offset: u64) -> Result<Vec<u8>, FetchError> {
        let mut asked = self.asked.unwrap_or(offset);
        while asked < file.bytes && asked < offset + WINDOW_BYTES {
            self.ask(file.index, asked, CHUNK_BYTES)?;
            asked = file.bytes.min(asked + u64::from(CHUNK_BYTES));
        }
        self.asked = Some(asked);
        if offset >= file.bytes {
            return Ok(Vec::new());
        }
        let chunk = chunk(&self.connection.receive_unless_silent(self.timeout)?)?;
        let expected = (file.bytes - offset).min(CHUNK_BYTES.into());
        if (chunk.total, chunk.hash) != (file.bytes, file.hash) {
            let text = "the file was replaced by another snapshot".to_owned();
            return Err(FetchError::Gone { reason: GoneReason::NotHere, text });
        }
        if chunk.offset != offset || chunk.bytes.len() as u64 != expected {
            let (at, bytes) = (chunk.offset, chunk.bytes.len());
            return Err(FetchError::Senseless(format!("{bytes} bytes at {at} instead of {expected} at {offset}")));
        }
        Ok(chunk.bytes.to_vec())
    }

    /// Reads committed log entries. A connection that has asked for any can no longer download a snapshot.
    #[doc(hidden)]
    pub fn log(&mut self, fetch: &LogFetch<'_>) -> Result<LogPage, FetchError> {
        let mut out = Vec::new();
        fetch.encode(&mut out);
        self.connection.send(&out)?;
        let frame = self.connection.receive_unless_silent(self.timeout)?;
        if frame.kind() != Ok(protocol::Kind::LogPage) {
            chunk(&frame)?;
        }
        LogPage::decode(&frame).map_err(unexpected)
    }

    /// Sends a fetch request. The term and chain hash are 0, which matches any snapshot at `index`.
    fn ask(&mut self, index: Index, offset: u64, bytes_max: u32) -> Result<(), FetchError> {
        let last = EntryId { term: Term(0), index };
        let mut out = Vec::new();
        Transfer::Fetch(Fetch { last, chain: Chain(0), offset, bytes_max }).encode(&mut out);
        Ok(self.connection.send(&out)?)
    }
}

fn chunk<'a>(frame: &Frame<'a>) -> Result<protocol::snapshot::Chunk<'a>, FetchError> {
    if frame.kind() == Ok(Kind::Reply) {
        return Err(refusal(&Reply::decode(frame).map_err(unexpected)?));
    }
    match Transfer::decode(frame).map_err(unexpected)? {
        Transfer::Chunk(chunk) => Ok(chunk),
        Transfer::Gone(gone) => Err(FetchError::Gone { reason: gone.reason, text: gone.text.to_owned() }),
        other => Err(FetchError::Senseless(format!("an unexpected {}", other.kind()))),
    }
}

/// Converts a reply that arrived instead of a chunk, which means that the node refused the transfer.
fn refusal(reply: &Reply<'_>) -> FetchError {
    let reason = reply.header.reason;
    let text = if let ReplyBody::Message(text) = reply.body { text.to_owned() } else { reason.to_string() };
    match Denial::of(reason) {
        Some(denial) => FetchError::Denied(denial, text),
        None => FetchError::Refused(text),
    }
}

fn unexpected(error: impl fmt::Display) -> FetchError {
    FetchError::Senseless(error.to_string())
}

impl From<io::Error> for FetchError {
    fn from(error: io::Error) -> Self {
        match Denied::within(&error) {
            Some(denied) if !denied.is_guess => FetchError::Denied(denied.denial, denied.text.clone()),
            _ if error.kind() == io::ErrorKind::InvalidData => unexpected(error),
            _ => FetchError::Broken(error),
        }
    }
}

impl fmt::Display for FetchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FetchError::Broken(error) => match error.kind() {
                io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => write!(f, "it was silent for too long"),
                io::ErrorKind::UnexpectedEof => write!(f, "it has closed the connection"),
                _ => write!(f, "the connection failed: {error}"),
            },
            FetchError::Refused(text) => write!(f, "it refuses: {text}"),
            FetchError::Denied(denial, text) => write!(f, "no access: {text}; {}", denial.remedy()),
            FetchError::Gone { text, .. } => write!(f, "it does not send the snapshot: {text}"),
            FetchError::Senseless(what) => write!(f, "it sent an invalid reply: {what}"),
        }
    }
}

impl std::error::Error for FetchError {}
