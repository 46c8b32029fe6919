//! The queries and reports that show what a cluster holds and does.
//!
//! A node answers a [`Query`] with a report in JSON. The dashboard asks over HTTP, and the command line over the client port, so both show the
//! same numbers. During an upgrade, this release and the last one read each other's reports. So a field stays while the last release
//! needs it, and a field that the last release lacks has a default.
#![forbid(unsafe_code)]

mod activity;
mod clients;
mod control;
mod doctor;
mod freeze;
mod json;
mod keys;
mod leases;
mod memory;
mod outages;
mod overview;
mod query;
mod slow;
mod text;
mod usage;
mod witness;

use serde::{Deserialize, Serialize};

pub use activity::{Activity, BusyClient, HotKey, Top};
pub use clients::{ClientGroup, Clients};
pub use control::{ClientId, Limit, NodeOrdered, Order, Ordered, Selection, Subject};
pub use doctor::{DoctorFacts, Machine, PeerDistance, Unsupported};
pub use freeze::{Freeze, FreezeStep, FrozenLeader, NodeFreeze};
pub use json::{FromJson, ToJson};
pub use keys::{
    Change, ChangePage, ChangedKey, Folder, KeyDetails, KeyEntry, KeyPage, ObjectText, Revision, RevisionList,
    ValueForm, ValuePart, Version,
};
pub use leases::{Contender, Lease, LeasePage, Lock, Locks};
pub use memory::{MemoryMeter, memory_limit};
pub use outages::{Outage, judge_outages};
pub use overview::{
    Event, EventKind, LogEnd, NodeDetails, NodeOverview, Overview, Percentiles, Problem, Sample, WriteStages,
};
pub use query::Query;
pub use slow::{SlowRequest, SlowRequests};
pub use text::Text;
pub use usage::{Group, LargeKey, Usage, UsageCounter};
pub use witness::{NodeWitness, Trial, WitnessPlace, WitnessRefusal, WitnessReport, WitnessStep};

/// The statuses of all members that answer, for a client that has access to only one of them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Statuses {
    /// Each member's reply to STATUS, as a frame of the native protocol.
    pub replies: Vec<Text>,
}

/// A member that did not answer, and is therefore missing from a report about the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missing {
    pub node: u32,
    pub why: String,
}

/// The amount to add to another node's times. A difference below two seconds may be the delay of its report, and
/// correcting it would make the times differ from one report to the next.
fn skew_ms(own_ms: u64, theirs_ms: u64) -> i64 {
    own_ms.wrapping_sub(theirs_ms).cast_signed() / 2_000 * 2_000
}
