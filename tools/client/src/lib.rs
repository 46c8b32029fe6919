//! The client of raftkv, a strongly consistent key-value store on Raft.
//!
//! ```
//! use raftkv_client::{Client, Settings, Status};
//!
//! # mod node { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/store.rs")); }
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let node = node::start();
//! // Any nodes of the cluster; one that answers is enough.
//! let endpoints = vec!["127.0.0.1:7400".to_owned(), "127.0.0.1:7410".to_owned()];
//! # let endpoints = vec![node];
//! let mut client = Client::new(Settings::new(endpoints))?;
//!
//! client.put(b"config", b"a = 1")?;
//! let entry = client.get(b"config")?.expect("just created");
//! assert_eq!(entry.value, b"a = 1");
//!
//! // Replaces what was read, unless somebody else has changed it meanwhile.
//! client.compare_and_set(b"config", entry.revision, b"a = 2")?;
//! let late = client.compare_and_set(b"config", entry.revision, b"a = 3").expect_err("it has changed");
//! assert_eq!(late.status, Status::ConditionFailed);
//! # Ok(())
//! # }
//! ```
//!
//! * [`Client`] is the simple face: one call, one answer, one thread.
//! * [`Session`] owns keys that go when it ends; [`Lock`], [`Election`] and [`Queue`] are built on it, and on [`Watch`],
//!   which tells of every change of a range.
//! * [`Pipeline`] has many requests in flight, takes replies in any order, and writes many requests at once. Load generators and
//!   bulk work use it directly.
//! * [`Access`] gives any of them TLS, a certificate or a login.
//! * [`machine`] decides: it follows redirects, tries other endpoints, keeps deadlines, and tells "not applied" from "outcome
//!   unknown". It has no socket, clock or random source of its own, so a simulator can drive the same code.
//!
//! Writes are numbered in a session, and repeated until their end is known: each is executed once. Every error says whether the
//! operation can have taken effect ([`Error::effect`]), and what to ask about where that is unknown ([`Error::more`]).
//!
//! What errors, arguments and answers consist of is re-exported here; [`protocol`] has the rest.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

/// The examples of the manual compile.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/recipes.md")]
struct Recipes;

mod access;
mod address;
mod blocking;
mod client;
mod clock;
mod denial;
mod driver;
mod error;
mod fetch;
mod link;
mod lock;
pub mod machine;
mod names;
#[doc(hidden)]
pub mod pem;
mod queue;
#[cfg(all(feature = "sabotage", debug_assertions))]
pub mod sabotage;
mod session;
mod socket;
mod tls;
mod transaction;
mod transport;
mod users;
mod watch;

pub use access::Access;
pub use address::{check_address, check_endpoint, socket_path, Address};
pub use client::{Client, Entry, Explained, NodeReport, Scan, ScanItem, ScanOptions, Written};
pub use denial::Denial;
pub use driver::{Completion, Pipeline, Settings, Submission};
pub use error::{Cause, Error, More};
pub use fetch::{FetchError, SnapshotFetch, SnapshotFile};
pub use lock::{holder, Election, Lock};
pub use machine::{EndpointId, Number, Token};
pub use queue::{Job, Queue};
pub use session::Session;
pub use tls::{Tls, TlsError};
pub use transaction::Decision;
pub use transport::Transport;
pub use watch::{Event, Removal, Watch, WatchOptions};

pub use protocol;
pub use protocol::command::{Batch, BatchBuilder, Command, Operation};
pub use protocol::receipt::{MemberTimes, Receipt, Stage};
pub use protocol::reply::{
    Answer, Build, Detail, Effect, Fate, KeyEnd, MemberStatus, NodeStatus, OpenLease, Reason, RefusedOperation, Reply,
    ReplyBody, Role, Status, TakenSnapshot,
};
pub use protocol::request::{LogLevel, ReadMode, Request};
pub use protocol::transaction::{
    Action, Comparison, Condition, Ends, Fact, Lasts, Results, Step, StepResult, Transaction, TransactionBuilder,
};
pub use protocol::users::{Grant, Rights, User, UserList};
pub use protocol::watch::Start;
pub use protocol::{ClusterId, EntryId, Index, NodeId, Sequence, SessionId, Term, UserId};
