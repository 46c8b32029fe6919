//! The client library for raftkv, a strongly consistent key-value store on Raft.
//!
//! ```
//! use raftkv_client::{Client, Settings, Status};
//!
//! # mod node { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/store.rs")); }
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let node = node::start();
//! // Any nodes of the cluster. One reachable node is enough.
//! let endpoints = vec!["127.0.0.1:7400".to_owned(), "127.0.0.1:7410".to_owned()];
//! # let endpoints = vec![node];
//! let mut client = Client::new(Settings::new(endpoints))?;
//!
//! client.put(b"config", b"a = 1")?;
//! let entry = client.get(b"config")?.expect("just created");
//! assert_eq!(entry.value, b"a = 1");
//!
//! // Replace the value, unless another client has changed it since it was read.
//! client.compare_and_set(b"config", entry.revision, b"a = 2")?;
//! let late = client.compare_and_set(b"config", entry.revision, b"a = 3").expect_err("it has changed");
//! assert_eq!(late.status, Status::ConditionFailed);
//! # Ok(())
//! # }
//! ```
//!
//! * [`AsyncClient`] is one handle that async tasks share, on any runtime. It has keys, scans, transactions, history,
//!   watches, mirrors, leases, registrations, locks, elections and queues. With the feature `json`, its values can be
//!   of any serde type. The other types below are for programs without a runtime.
//! * [`Client`] is the simple, blocking interface: one request at a time, on one thread.
//! * [`Watch`] reports every change to a range of keys.
//! * [`Lease`] is a lease that is renewed in the background. Its keys are removed when it expires or is dropped. [`Lock`],
//!   [`Election`] and [`Queue`] are built on leases and watches.
//! * [`Access`] adds TLS, a client certificate or a login to any of these.
//! * [`admin`] has the calls for users, roles, members and backups.
//!
//! Writes are numbered within a session and retried until their outcome is known or their deadline passes. A retry never executes
//! a write twice. Every error states whether the operation can have taken effect ([`Error::effect`]). If the outcome is unknown,
//! [`Error::more`] has the write's number for [`Client::outcome`].
//!
//! The client reports failed connections, lost leases and its work in the background through the crate `log`. No record
//! contains a value or a credential.
//!
//! The stable API is what this documentation shows outside [`admin`]. The hidden items serve raftkv's own programs.
//!
//! | feature | effect |
//! |---|---|
//! | `json` | values can be of any serde type |
//! | `p521` | TLS accepts keys on the curve P-521, and ECDSA with SHA-512 |
//! | `passwords` | [`admin`] can add users and set their passwords; a login does not need it |
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod access;
mod address;
pub mod admin;
mod async_client;
mod background;
mod caller;
mod client;
mod clock;
mod coordination;
mod denial;
mod driver;
mod environment;
mod error;
mod history;
#[doc(hidden)]
pub mod internal;
#[cfg(feature = "json")]
mod json;
mod lease;
mod limits;
mod link;
mod lock;
mod machine;
mod names;
mod opened_leases;
mod pipeline;
mod queue;
mod reachability;
mod scan;
mod socket;
mod text;
mod timeline;
mod tls;
mod transaction;
mod transport;
mod watch;

pub use access::Access;
pub use async_client::{
    AsyncClient, AsyncElection, AsyncJob, AsyncLease, AsyncLock, AsyncQueue, AsyncScan, AsyncTransaction, AsyncWatch,
    Draft, Entries, Items, KeyWrite, Leader, Mirror, Registration,
};
pub use background::ConnectionState;
pub use client::{Client, Entry, Written};
pub use denial::Denial;
pub use error::{Cause, Error, More};
pub use history::Version;
#[cfg(feature = "json")]
pub use json::{from_json, to_json};
pub use lease::Lease;
pub use lock::{Election, Lock};
pub use machine::Number;
pub use pipeline::{Pipeline, Settings};
pub use queue::{Job, Queue};
pub use scan::ScanItem;
pub use tls::{Tls, TlsError};
pub use transaction::Decision;
pub use watch::{Event, Removal, Watch, WatchOptions};

// A `Pipeline` takes and returns the wire's types, which are outside the stable API.
#[doc(hidden)]
pub use {
    machine::Token,
    pipeline::{Completion, Submission},
    protocol::{
        command::Command,
        reply::{Reply, ReplyBody},
        request::{ReadMode, Request},
    },
};

#[doc(inline)]
pub use protocol::{
    ids::{Index, SessionId},
    reply::{Answer, Detail, Effect, Fate, KeyExpiry, Reason, RefusedOperation, SessionTerms, Status},
    transaction::Expiry,
    watch::Start,
};
