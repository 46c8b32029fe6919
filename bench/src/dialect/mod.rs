//! Client protocols ("dialects"). Each is a small per-connection state machine over bytes, without sockets or clocks.

pub(crate) mod baseline;
mod etcd;
pub(crate) mod grpc;
mod http2;
mod keep_alive;
mod listener;
mod raftkv;
mod redis;

pub(crate) use baseline::Baseline;
pub(crate) use etcd::Etcd;
pub(crate) use keep_alive::{EtcdKeepAlive, RaftkvKeepAlive};
pub(crate) use listener::{EtcdListener, Listener, RaftkvListener, WatchCounts};
pub(crate) use raftkv::Raftkv;
pub(crate) use redis::Redis;

use crate::workload::Kind;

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

/// The result of parsing the start of the received bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The next message is incomplete.
    More,
    /// A message was consumed that is not the reply to a request.
    Consumed { bytes: usize },
    /// The reply to the request in `slot` was consumed.
    Answered { bytes: usize, slot: u32, answer: Answer },
}

/// A protocol error, which makes the connection unusable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProtocolError(pub(crate) String);

/// The client side of a protocol on one connection.
pub(crate) trait Dialect {
    /// The largest value that this dialect can write.
    const VALUE_BYTES_MAX: u32;

    fn new() -> Self;

    /// Appends the handshake, if the protocol has one.
    fn greet(&mut self, _out: &mut Vec<u8>) {}

    /// Appends the handshake and, if the protocol supports it, the login from `access`.
    fn greet_as(&mut self, _access: &client::Access, out: &mut Vec<u8>) {
        self.greet(out);
    }

    /// Whether requests may be sent yet.
    fn is_ready(&self) -> bool {
        true
    }

    /// Appends a request. `slot` must be free, and identifies the reply.
    fn ask(&mut self, slot: u32, request: &Request<'_>, out: &mut Vec<u8>);

    /// Parses the next message in `input`. Protocol messages to send, such as acknowledgements, go to `out`.
    fn next(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<Step, ProtocolError>;

    fn supports(kind: Kind) -> bool;
}
