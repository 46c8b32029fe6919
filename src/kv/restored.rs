//! The state machine at one log position, as it is written to a snapshot and as it is loaded from one.

use std::sync::Arc;

use protocol::configuration::Configuration;
use protocol::downtime::KeyClock;
use protocol::format::ClusterIdentity;
use protocol::{LogTime, Position};

use super::{Bounds, Built, CapturedSessions, Stamps, Users};

/// The feature level from which the state records whether it has had a large transaction.
pub const LARGE_RECORDED_LEVEL: u32 = 12;

/// The properties of a state that decide the format version of its snapshot, and how its keys are to be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features {
    /// Some keys expire, or some sessions hold data that snapshot versions below 3 cannot represent.
    pub has_expiry: bool,
    /// The feature level that the state needs, or 0 if that is below the level of history. The state reaches the level
    /// of history when it first uses it, and a higher one when the log records it.
    pub level: u32,
    /// The bounds of the history, if it is on.
    pub history: Option<Bounds>,
    /// See [`crate::Store::downtime_ms`].
    pub downtime_ms: u64,
    /// From [`LARGE_RECORDED_LEVEL`]: whether [`crate::Store::may_have_large_values`].
    pub has_large: bool,
}

impl Features {
    /// See [`crate::Store::clock`].
    pub fn clock(&self, log_time: LogTime) -> KeyClock {
        KeyClock { log_time, downtime_ms: self.downtime_ms }
    }
}

/// Everything in a snapshot except the keys, captured when the snapshot's view was opened (C-22).
#[derive(Clone, Debug)]
pub struct Contents {
    /// The log position of the snapshot. Its index is the view's revision.
    pub position: Position,
    /// The cluster's id and initial members.
    pub identity: ClusterIdentity,
    /// The members at this position, or `None` if they are still the initial members in `identity`.
    pub configuration: Option<Arc<Configuration>>,
    pub sessions: CapturedSessions,
    pub users: Arc<Users>,
    pub features: Features,
    pub stamps: Stamps,
}

/// The state loaded from a verified snapshot.
pub struct Restored {
    /// The log position of the snapshot.
    pub position: Position,
    /// The cluster's id and initial members.
    pub identity: ClusterIdentity,
    /// The members at this position, or `None` if they are still the initial members in `identity`.
    pub configuration: Option<Arc<Configuration>>,
    pub users: Arc<Users>,
    /// The keys and sessions as of `position`.
    pub built: Built,
}
