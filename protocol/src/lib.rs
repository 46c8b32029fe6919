//! The wire formats of raftkv: identifiers, log entries, frames, requests, replies and peer messages.
//!
//! This crate only encodes and decodes: it uses no clock, thread, socket or file. All integers are little endian.
//! `protocol/spec/README.md` has the byte layouts and test vectors for writing a client in another language. Most Rust
//! programs should use the crate `raftkv-client` instead, which handles connections, redirects and retries.
//!
//! The specification is stable. The Rust API of this crate is not, and may change in any release.
//!
//! ```
//! use raftkv_protocol::request::{Request, RequestHeader};
//! use raftkv_protocol::{split, RequestId};
//!
//! // Encode a request for a connection that has completed the HELLO handshake.
//! let mut bytes = Vec::new();
//! let header = RequestHeader { request: RequestId(1), deadline_ms: 5_000, ..RequestHeader::default() };
//! Request::Get { key: b"hello" }.encode(&header, &mut bytes);
//!
//! // Split the received bytes into frames, without copying.
//! let frame_bytes_max = 1 << 20;
//! let (frame, taken) = split(&bytes, frame_bytes_max)?.expect("a whole frame");
//! assert_eq!(taken, bytes.len());
//! let incoming = Request::decode(&frame)?;
//! assert_eq!((incoming.header, incoming.request), (header, Request::Get { key: b"hello" }));
//!
//! // An incomplete frame needs more bytes.
//! assert!(split(&bytes[..20], frame_bytes_max)?.is_none());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod accesses;
pub mod address;
pub mod cause;
mod codec;
pub mod command;
pub mod configuration;
pub mod disk;
pub mod downtime;
pub mod entry;
pub mod error;
pub mod fitness;
pub mod format;
pub mod forward;
pub mod frame;
pub mod history;
pub mod ids;
pub mod keys;
pub mod kind;
pub mod locks;
pub mod log_fetch;
pub mod member_calls;
pub mod member_list;
pub mod members;
pub mod memory;
pub mod message;
pub mod pair;
pub mod password;
pub mod phrases;
pub mod program;
pub mod receipt;
pub mod repeated;
pub mod reply;
pub mod request;
pub mod roles;
pub mod roster;
pub mod snapshot;
pub mod starts;
mod text;
pub mod timeline;
#[cfg(feature = "tls")]
#[doc(hidden)]
pub mod tls;
pub mod transaction;
pub mod users;
#[doc(hidden)]
pub mod varint;
pub mod watch;
mod wire;

pub use entry::{Chain, Entry, EntryHeader, EntryId, EntryKind, Position};
pub use error::{ChainError, DecodeError, FrameError, VersionError};
pub use frame::{Frame, Out, split};
pub use ids::{ClusterId, Incarnation, Index, LogTime, NodeId, RequestId, Round, Sequence, SessionId, Term, UserId};
pub use kind::{Group, Kind};

/// The oldest protocol version that this crate supports.
pub const VERSION_MIN: u16 = 1;
/// The newest protocol version that this crate supports.
pub const VERSION_MAX: u16 = 1;
/// The highest feature level that this crate supports. Each level adds to the previous ones:
///
/// 1. Leadership transfer: TIMEOUT_NOW makes a member start an election.
/// 2. Membership changes.
/// 3. Key expiry, transactions and single-write sessions.
/// 4. Read leases, users and the commands of the Redis port.
/// 5. Nodes report which runs of a server process a leader has accepted ([`starts`]), forward programs with Unix times and choose a
///    random id for a restored cluster. No log entry requires this level.
/// 6. History, transactions over ranges, nested transactions and named leases.
/// 7. The state records its level ([`configuration::RECORDED_LEVEL`]). Named leases are extended after an election, and
///    attaching a key to one needs permission to write its other keys. There are [`roles`] and bcrypt passwords, and
///    adjacent permissions add up. Members have names and URLs ([`roster`]). Revisions in the history have a
///    [time and an author](timeline).
/// 8. Every cluster has this level ([`BASE_LEVEL`]).
///    - A login token has [a lifetime](users::UserAction::AddTokenWithTtl).
///    - The times of revisions [follow a clock that is set back](timeline::CLOCK_CORRECTION_LEVEL).
/// 9. [Large transactions](transaction::Transaction::is_large), and the longer values that they write. A cluster reaches
///    this level only with the first of them.
/// 10. Two voters can have a [witness](pair). A cluster reaches this level only when one is set.
/// 11. The TTLs of keys count a [downtime]. A cluster reaches this level only after an outage, and with a Redis port.
/// 12. A new cluster begins at this level, and any other reaches it some days after its upgrade.
///     - A transaction's TTLs [count no downtime](downtime::TTL_RULES_LEVEL), unless they ask for that.
///     - The state records whether it has had a large transaction.
pub const FEATURE_LEVEL: u32 = 12;
/// The lowest feature level at which a leader logs a command. Lower levels occur only in stored data.
pub const BASE_LEVEL: u32 = 8;
/// The lowest feature level that a peer must support. Version 0.10.0 is the first to announce it.
pub const PEER_LEVEL_MIN: u32 = 11;
