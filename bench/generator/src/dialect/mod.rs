//! Client protocols ("dialects"). Each is a small per-connection state machine over bytes, without sockets or clocks.

pub(crate) mod baseline;
mod etcd;
mod keep_alive;
mod listener;
mod raftkv;
mod redis;

use client::Access;
use net::ProtocolError;

pub use baseline::BASELINE;
pub use etcd::ETCD;
pub use keep_alive::{ETCD_KEEP_ALIVE, RAFTKV_KEEP_ALIVE};
pub(crate) use listener::{EtcdListener, Listener, RaftkvListener, WatchCounts};
pub use raftkv::RAFTKV;
pub use redis::REDIS;

use crate::load::workload::Kind;

/// The features of a protocol, and the way in which a connection begins to speak it.
#[derive(Debug)]
pub struct Protocol {
    pub(crate) kinds: &'static [Kind],
    pub(crate) value_bytes_max: u32,
    /// Creates the state of a new connection. Appends its handshake and, if the protocol has one, its login.
    pub(crate) open: fn(&Access, &mut Vec<u8>) -> Box<dyn Dialect>,
}

/// The client side of a protocol on one connection.
pub(crate) trait Dialect {
    /// Whether requests may be sent yet.
    fn is_ready(&self) -> bool {
        true
    }

    /// Appends a request. `slot` must be free, and identifies the reply.
    fn ask(&mut self, slot: u32, request: &Request<'_>, out: &mut Vec<u8>);

    /// Parses the first message of `input` and returns its length, or 0 if it is incomplete. Appends the slots and the
    /// outcomes of the requests that it answers to `replies`, and messages such as acknowledgements to `out`.
    fn take(&mut self, input: &[u8], out: &mut Vec<u8>, replies: &mut Replies) -> Result<usize, ProtocolError>;

    /// Like [`Self::take`], for all complete messages.
    fn take_all(&mut self, input: &[u8], out: &mut Vec<u8>, replies: &mut Replies) -> Result<usize, ProtocolError> {
        let mut taken = 0;
        while let bytes @ 1.. = self.take(&input[taken..], out, replies)? {
            taken += bytes;
        }
        Ok(taken)
    }
}

pub(crate) type Replies = Vec<(u32, Answer)>;

/// The kinds of requests that have only one key.
const SINGLE_KEY_KINDS: &[Kind] = &[Kind::Create, Kind::Update, Kind::Read, Kind::ReadThenUpdate];

/// A request, ready to be encoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request<'a> {
    /// The operation; never [`Kind::ReadThenUpdate`], which is sent as two requests.
    pub(crate) kind: Kind,
    pub(crate) key: &'a [u8],
    /// Empty unless the request is a write.
    pub(crate) value: &'a [u8],
    /// The number of keys to scan.
    pub(crate) keys: u32,
}

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Done,
    /// The key that was read does not exist.
    Missing,
    /// The request failed or its outcome is unknown. Holds the error message.
    Failed(String),
    /// This server does not accept requests. `leader` is the leader's address, if the server reported it.
    Redirect {
        why: String,
        leader: Option<String>,
    },
}
