//! The log of a node that has had no leader since its start.
//!
//! Only a leader tells a node which entries are committed. Until then, its commit index and its keys are those of its
//! last end mark or snapshot. An operator who must judge the data directory needs the end of the log instead.

use protocol::reply::NodeStatus;
use serde::Serialize;

use crate::LAST_TERM_COUNTER;

/// The status counter of such a node. Its value is [`WaitingLog::last_written_ms`], or 0.
pub const LOG_WRITTEN_COUNTER: &str = "log_written_ms";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct WaitingLog {
    pub last_index: u64,
    pub last_term: u64,
    /// The entries that the node's commit index and keys do not reflect.
    pub unapplied: u64,
    /// The Unix time of the last entry, by the clock of the leader that appended it.
    pub last_written_ms: Option<u64>,
}

impl WaitingLog {
    /// Returns `None` if the node has a leader, or has learnt of a commit since its start.
    pub fn of(status: &NodeStatus) -> Option<WaitingLog> {
        let counter = |wanted| status.counters.iter().find(|(name, _)| name == wanted).map(|(_, value)| *value);
        Some(WaitingLog {
            last_index: status.durable_index.0,
            last_term: counter(LAST_TERM_COUNTER)?,
            unapplied: status.durable_index.0.saturating_sub(status.applied_index.0),
            last_written_ms: Some(counter(LOG_WRITTEN_COUNTER)?).filter(|ms| *ms > 0),
        })
    }
}
