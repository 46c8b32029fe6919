//! Fetching the file of a node's snapshot, on a connection of its own.

use std::time::Duration;
use std::{fmt, io};

use protocol::format::{Hello, HelloReply, Purpose};
use protocol::frame::Frame;
use protocol::kind::Kind;
use protocol::reply::{Reason, Reply, ReplyBody};
use protocol::snapshot::{Fetch, GoneReason, Transfer};
use protocol::{Chain, EntryId, Index, Term};

use crate::access::Access;
use crate::blocking::Connection;
use crate::denial::{Denial, Denied};

/// Bytes that are asked for at a time: as many as a node sends.
const CHUNK_BYTES: u32 = 256 * 1024;
/// Bytes that are asked for and not here.
const WINDOW_BYTES: u64 = 4 * CHUNK_BYTES as u64;

/// The file of a node's snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// It has the state after this entry of the log.
    pub index: Index,
    /// Its length.
    pub bytes: u64,
    /// What it ends with; two nodes' snapshots of one state are different files.
    pub hash: u64,
}

/// A connection over which one node sends snapshots. Blocks.
#[derive(Debug)]
pub struct SnapshotFetch {
    connection: Connection,
    patience: Duration,
    /// All bytes of the file up to here are asked for.
    asked: Option<u64>,
}

/// Why there is no file, or no more of it. After any of these the connection is of no use.
#[derive(Debug)]
#[non_exhaustive]
pub enum FetchError {
    /// There is no connection, or it has ended: on another one the file can be gone on with.
    Broken(io::Error),
    /// The node is of a version that gives its snapshots to other nodes only.
    Unsupported,
    /// The node refuses the connection, in its own words.
    Refused(String),
    /// The client has no access: the kind of denial, and its cause in words.
    Denied(Denial, String),
    /// The node does not send this file.
    Gone {
        /// Why, for a program.
        reason: GoneReason,
        /// Why, in the node's words.
        text: String,
    },
    /// What was received makes no sense.
    Senseless(String),
}

impl SnapshotFetch {
    /// Connects with the node whose address for clients this is. `patience`: how long it may be silent, now and later.
    pub fn open(address: &str, patience: Duration) -> Result<Self, FetchError> {
        Self::open_with(address, &Access::default(), patience)
    }

    /// The same with TLS or a login.
    pub fn open_with(address: &str, access: &Access, patience: Duration) -> Result<Self, FetchError> {
        let hello = Hello { purpose: Purpose::Snapshot, ..Hello::client() };
        match Connection::open(address, access, &hello, patience)? {
            (connection, HelloReply::Accepted(_)) => Ok(Self { connection, patience, asked: None }),
            (_, HelloReply::Refused(refusal)) if refusal.reason == Reason::Unsupported => Err(FetchError::Unsupported),
            (_, HelloReply::Refused(refusal)) => Err(FetchError::Refused(refusal.text)),
        }
    }

    /// Which file the node has: that of the snapshot at `index`, or of its newest one if that is 0.
    pub fn describe(&mut self, index: Index) -> Result<SnapshotFile, FetchError> {
        self.ask(index, 0, 0)?;
        self.asked = None;
        let chunk = chunk(&self.connection.receive_unless_silent(self.patience)?)?;
        Ok(SnapshotFile { index: chunk.index, bytes: chunk.total, hash: chunk.hash })
    }

    /// The file's bytes from `offset` on, some of them; none at its end. Call it with rising offsets.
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
        let chunk = chunk(&self.connection.receive_unless_silent(self.patience)?)?;
        let expected = (file.bytes - offset).min(CHUNK_BYTES.into());
        if (chunk.total, chunk.hash) != (file.bytes, file.hash) {
            let text = "another file has taken its place".to_owned();
            return Err(FetchError::Gone { reason: GoneReason::NotHere, text });
        }
        if chunk.offset != offset || chunk.bytes.len() as u64 != expected {
            let (at, bytes) = (chunk.offset, chunk.bytes.len());
            return Err(FetchError::Senseless(format!("{bytes} bytes at {at} instead of {expected} at {offset}")));
        }
        Ok(chunk.bytes.to_vec())
    }

    /// Term and chain are 0: any.
    fn ask(&mut self, index: Index, offset: u64, bytes_max: u32) -> Result<(), FetchError> {
        let last = EntryId { term: Term(0), index };
        let mut out = Vec::new();
        Transfer::Fetch(Fetch { last, chain: Chain(0), offset, bytes_max }).encode(&mut out);
        Ok(self.connection.send(&out)?)
    }
}

fn chunk<'a>(frame: &Frame<'a>) -> Result<protocol::snapshot::Chunk<'a>, FetchError> {
    if frame.kind() == Ok(Kind::Reply) {
        return Err(refusal(&Reply::decode(frame).map_err(senseless)?));
    }
    match Transfer::decode(frame).map_err(senseless)? {
        Transfer::Chunk(chunk) => Ok(chunk),
        Transfer::Gone(gone) => Err(FetchError::Gone { reason: gone.reason, text: gone.text.to_owned() }),
        other => Err(FetchError::Senseless(format!("an unexpected {}", other.kind()))),
    }
}

/// A reply in place of a chunk: the node does not begin the transfer.
fn refusal(reply: &Reply<'_>) -> FetchError {
    let reason = reply.header.reason;
    let text = if let ReplyBody::Message(text) = reply.body { text.to_owned() } else { reason.to_string() };
    match Denial::of(reason) {
        Some(denial) => FetchError::Denied(denial, text),
        None => FetchError::Refused(text),
    }
}

fn senseless(error: impl fmt::Display) -> FetchError {
    FetchError::Senseless(error.to_string())
}

impl From<io::Error> for FetchError {
    fn from(error: io::Error) -> Self {
        match Denied::within(&error) {
            Some(denied) if !denied.is_guess => FetchError::Denied(denied.denial, denied.text.clone()),
            _ if error.kind() == io::ErrorKind::InvalidData => senseless(error),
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
            FetchError::Unsupported => write!(f, "its version gives snapshots to other nodes only"),
            FetchError::Refused(text) => write!(f, "it refuses: {text}"),
            FetchError::Denied(denial, text) => write!(f, "no access: {text}; {}", denial.remedy()),
            FetchError::Gone { text, .. } => write!(f, "it does not send the snapshot: {text}"),
            FetchError::Senseless(what) => write!(f, "it sent what makes no sense: {what}"),
        }
    }
}

impl std::error::Error for FetchError {}
