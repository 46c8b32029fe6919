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
//! * [`Pipeline`] keeps many requests in flight, sends them in batches and accepts replies in any order. Use it for bulk work
//!   and load generators.
//! * [`Access`] adds TLS, a client certificate or a login to any of these.
//! * [`machine`] is the state machine that follows redirects, tries other endpoints, enforces deadlines, and distinguishes "not
//!   applied" from "outcome unknown". The state machine has no sockets, clock or random source, so a simulator can drive it too.
//!
//! Writes are numbered within a session and retried until their outcome is known or their deadline passes. A retry never executes
//! a write twice. Every error states whether the operation can have taken effect ([`Error::effect`]). If the outcome is unknown,
//! [`Error::more`] has the write's number for [`Client::outcome`].
//!
//! The client reports failed connections, lost leases and its work in the background through the crate `log`. No record
//! contains a value or a credential.
//!
//! The types used in arguments, results and errors are re-exported here. All other wire types are in [`protocol`].
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod access;
mod address;
mod async_client;
mod background;
mod blocking;
mod caller;
mod client;
mod clock;
mod coordination;
mod denial;
mod driver;
mod environment;
mod error;
mod fetch;
mod history;
#[cfg(feature = "json")]
mod json;
mod lease;
mod limits;
mod link;
mod lock;
pub mod machine;
mod names;
mod opened_leases;
mod pipeline;
mod queue;
mod reachability;
mod roles;
mod scan;
mod socket;
mod text;
mod timeline;
mod tls;
mod transaction;
mod transport;
mod users;
mod watch;

pub use access::Access;
pub use address::{check_endpoint, socket_path};
pub use async_client::{
    AsyncClient, AsyncElection, AsyncJob, AsyncLease, AsyncLock, AsyncQueue, AsyncScan, AsyncTransaction, AsyncWatch,
    Draft, Entries, Items, KeyWrite, Leader, Mirror, Registration,
};
pub use background::ConnectionState;
pub use client::{Client, Entry, Explained, NodeReport, Written};
pub use denial::Denial;
pub use error::{Cause, Error, More};
pub use fetch::{FetchError, SnapshotFetch, SnapshotFile};
pub use history::{Version, Versions};
#[cfg(feature = "json")]
pub use json::{from_json, to_json};
pub use lease::Lease;
pub use lock::{Election, Lock, holder};
pub use machine::{EndpointId, Number, Token};
pub use pipeline::{Completion, Pipeline, Settings, Submission};
pub use queue::{Job, Queue};
pub use scan::{Scan, ScanItem, ScanOptions};
pub use timeline::{Difference, Differences, PastKey, Revisions};
pub use tls::{Tls, TlsError};
pub use transaction::Decision;
pub use transport::Transport;
pub use watch::{Event, Removal, Watch, WatchOptions};

pub use protocol;
pub use protocol::address::{Address, check_address};
pub use protocol::command::{Batch, BatchBuilder, Command, Operation};
pub use protocol::history::{HistoryAction, HistoryStatus};
pub use protocol::receipt::{MemberTimes, Receipt, Stage};
pub use protocol::reply::{
    Answer, Build, Detail, Effect, Fate, KeyExpiry, MemberStatus, NodeStatus, OpenLease, Reason, RefusedOperation,
    Reply, ReplyBody, Role, Status, TakenSnapshot,
};
pub use protocol::request::{LogLevel, ReadMode, Request};
pub use protocol::roles::{KeyRange, Permission, Role as UserRole};
pub use protocol::timeline::{RevisionAt, RevisionSummary, Span, Stamp};
pub use protocol::transaction::{
    Action, CompareTarget, Comparison, Condition, Expiry, RangeRead, Results, Step, StepResult, Transaction,
    TransactionBuilder, Ttl,
};
pub use protocol::users::{Grant, Rights, User, UserList};
pub use protocol::watch::Start;
pub use protocol::{ClusterId, EntryId, Index, NodeId, Sequence, SessionId, Term, UserId};
