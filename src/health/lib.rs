//! The health model. A node reports [`Finding`]s about itself, which `/status`, `/readyz` and `/metrics` show. [`judge`] merges the reports of
//! all nodes for `raftkv status` and `raftkv member list`, so that each problem is stated once.
#![forbid(unsafe_code)]

mod advice;
mod cluster;
mod finding;
mod freeze;
mod pair;
mod peers;
mod probe;
mod revocations;
mod summary;
mod voters;
mod waiting_log;

pub use advice::NO_CURRENT_MAJORITY;
pub use cluster::{
    archive_lags, behind, judge, stale_archive, unreachable_counter, Node, ARCHIVE_LAG_MS_MAX, ARCHIVE_LAG_PREFIX,
    CANNOT_COMMIT_COUNTER, LAST_TERM_COUNTER, LEADER_COMMIT_COUNTER, LIMITED_COUNTER, OPEN_COUNTER, PRIORITY_COUNTER,
    QUOTA_COUNTER, RESTORED_COUNTER,
};
pub use finding::{named, Finding, Kind, STALLED};
pub use pair::{Pair, Side, NO_LEADER_IN_PAIR};
pub use peers::{peer, peers_difference, unheeded_settings, Peer};
pub use probe::{Probe, Question, Vitals, CANNOT_COMMIT, HEALTHY, NO_LEADER, NO_SPACE};
pub use revocations::Revoked;
pub use summary::summarise;
pub use voters::{impaired_counter, learner_counter, Voters};
pub use waiting_log::{WaitingLog, LOG_WRITTEN_COUNTER};
