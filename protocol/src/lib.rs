//! raftkv's formats: identifiers, log entries, frames, requests, replies and peer messages.
//!
//! Pure: nothing here has a clock, a thread, a socket or a file. All integers are little endian. `docs/protocol.md`
//! has the byte tables and test vectors from which a client in another language can be written. A Rust program wants the
//! crate `raftkv-client` instead, which has the sockets and the decisions.
//!
//! ```
//! use raftkv_protocol::request::{Request, RequestHeader};
//! use raftkv_protocol::{split, RequestId};
//!
//! // A request, to be written to a connection that HELLO has opened.
//! let mut bytes = Vec::new();
//! let header = RequestHeader { request: RequestId(1), deadline_ms: 5_000, ..RequestHeader::default() };
//! Request::Get { key: b"hello" }.encode(&header, &mut bytes);
//!
//! // What has arrived is cut into frames, without a copy.
//! let frame_bytes_max = 1 << 20;
//! let (frame, taken) = split(&bytes, frame_bytes_max)?.expect("a whole frame");
//! assert_eq!(taken, bytes.len());
//! let incoming = Request::decode(&frame)?;
//! assert_eq!((incoming.header, incoming.request), (header, Request::Get { key: b"hello" }));
//!
//! // More bytes are needed.
//! assert!(split(&bytes[..20], frame_bytes_max)?.is_none());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod accesses;
mod codec;
pub mod command;
pub mod configuration;
pub mod entry;
pub mod error;
pub mod format;
pub mod forward;
pub mod frame;
pub mod ids;
pub mod kind;
pub mod members;
pub mod message;
pub mod password;
pub mod program;
pub mod receipt;
pub mod repeated;
pub mod reply;
pub mod request;
pub mod snapshot;
pub mod starts;
mod text;
pub mod transaction;
pub mod users;
pub mod watch;
mod wire;

pub use entry::{Chain, Entry, EntryHeader, EntryId, EntryKind, Position};
pub use error::{ChainError, DecodeError, FrameError, VersionError};
pub use frame::{split, Frame, Out};
pub use ids::{ClusterId, Incarnation, Index, LogTime, NodeId, RequestId, Round, Sequence, SessionId, Term, UserId};
pub use kind::{Group, Kind};

/// Oldest protocol version that this code speaks.
pub const VERSION_MIN: u16 = 1;
/// Newest protocol version that this code speaks.
pub const VERSION_MAX: u16 = 1;
/// Optional features that this code knows. 1: TIMEOUT_NOW lets a member campaign (C-39). 2: members change (C-28 to C-36). 3: keys
/// end by themselves, transactions, single-write sessions (C-44 to C-53). 4: read leases, users, commands of the Redis port.
/// 5: nodes report accepted starts (C-38), forward programs with Unix times (C-72) and draw the id of a restored cluster (C-42); the log
/// never requires it.
pub const FEATURE_LEVEL: u32 = 5;
