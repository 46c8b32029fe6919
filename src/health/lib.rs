//! The health model. A node reports [`Finding`]s about itself, which `/status`, `/readyz` and `/metrics` show. [`judge`] merges the reports of
//! all nodes for `raftkv status` and `raftkv member list`, so that each problem is stated once.
#![forbid(unsafe_code)]

mod cluster;
mod finding;
mod freeze;
mod pair;
mod peers;
mod probe;
mod revocations;
#[cfg(test)]
mod rewording_tests;
mod settings;
mod summary;
mod voters;
mod waiting_log;

pub use cluster::{
    ARCHIVE_LAG_MS_MAX, ARCHIVE_LAG_PREFIX, CANNOT_COMMIT_COUNTER, LAST_TERM_COUNTER, LEADER_COMMIT_COUNTER,
    LIMITED_COUNTER, LOG_TIME_COUNTER, Node, OPEN_COUNTER, PRIORITY_COUNTER, QUOTA_COUNTER, RESTORED_COUNTER,
    archive_lags, behind, judge, stale_archive, unreachable_counter,
};
pub use finding::{Finding, Kind, STALLED, named};
pub use freeze::WRITABLE_AGAIN;
pub use pair::{PairStatus, Side};
pub use peers::{Peer, peer, peers_difference, unheeded_settings};
pub use probe::{CANNOT_COMMIT, HEALTHY, NO_LEADER, NO_SPACE, Probe, Question, Vitals};
pub use revocations::Revoked;
pub use settings::text_setting_counter;
pub use summary::{Topic, summarise, topics};
pub use voters::{Voters, impaired_counter, learner_counter, voters_of};
pub use waiting_log::{LOG_WRITTEN_COUNTER, WaitingLog};
