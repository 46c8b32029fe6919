//! What a snapshot is made of, and what it becomes: the state machine at one position of the log.

use std::sync::Arc;

use protocol::configuration::Configuration;
use protocol::format::ClusterIdentity;
use protocol::Position;

use super::{Built, Session, Users};

/// The part of a snapshot that is no key, captured when its view was opened (C-22).
#[derive(Clone, Debug)]
pub struct Contents {
    /// Where in the log; the view's revision is its index.
    pub position: Position,
    /// The cluster and its first members.
    pub identity: ClusterIdentity,
    /// The members at this position; none: those of the Format, which have never changed.
    pub configuration: Option<Arc<Configuration>>,
    /// The table of sessions.
    pub sessions: Vec<Arc<Session>>,
    /// The users.
    pub users: Arc<Users>,
    /// Some keys end by themselves, or some sessions have what earlier versions do not know.
    pub has_expiry: bool,
}

/// What a verified snapshot became.
pub struct Restored {
    /// Where in the log.
    pub position: Position,
    /// The cluster and its first members.
    pub identity: ClusterIdentity,
    /// The members at this position; none: those of the Format, which have never changed.
    pub configuration: Option<Arc<Configuration>>,
    /// The table of sessions.
    pub sessions: Vec<Session>,
    /// The users.
    pub users: Arc<Users>,
    /// The keys, applied up to the position.
    pub built: Built,
}
