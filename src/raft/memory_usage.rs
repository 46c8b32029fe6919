//! Memory usage of the Raft core, for checking against the configured limits.

use super::progress::{Progress, State};
use super::replication::HEADER_BYTES;
use super::{Raft, Role};

/// The bytes and messages that the Raft core currently holds in memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    /// Bytes of the newest entries of the log.
    pub tail_bytes: usize,
    /// Bytes of a leader's uncommitted proposals.
    pub uncommitted_bytes: usize,
    /// Bytes of entries sent and not yet acknowledged, for the follower with the most.
    pub window_bytes: usize,
    /// Messages sent and not yet acknowledged, for the follower with the most.
    pub window_messages: usize,
    /// Bytes of old entries read back from the log, for the follower with the most.
    pub fetched_bytes: usize,
}

impl Raft {
    /// The current memory usage. Each figure can exceed its limit by at most one entry or message of maximum size.
    pub fn memory_usage(&self) -> MemoryUsage {
        let mut memory_usage = MemoryUsage { tail_bytes: self.log.tail_bytes(), ..MemoryUsage::default() };
        let Role::Leader(leader) = &self.role else { return memory_usage };
        memory_usage.uncommitted_bytes = leader.uncommitted_bytes;
        for peer in &leader.peers {
            if let State::Replicate(window) = &peer.state {
                memory_usage.window_bytes = memory_usage.window_bytes.max(window.bytes());
                memory_usage.window_messages = memory_usage.window_messages.max(window.len());
            }
            memory_usage.fetched_bytes = memory_usage.fetched_bytes.max(fetched_bytes(peer));
        }
        memory_usage
    }

    /// The bytes of entries that this node keeps in memory only for other nodes. They grow with the number of followers
    /// that are served from the log's files, and on a follower with the window of a larger leader.
    pub fn bytes_for_peers(&self) -> usize {
        let Role::Leader(leader) = &self.role else {
            return self.log.undurable_bytes().saturating_sub(self.settings.tuning.uncommitted_bytes_max);
        };
        let of_follower = |peer: &Progress| match &peer.state {
            State::Replicate(window) if self.log.entry(peer.matched.next()).is_none() => {
                window.bytes() + fetched_bytes(peer)
            }
            _ => fetched_bytes(peer),
        };
        leader.peers.iter().map(of_follower).sum()
    }
}

fn fetched_bytes(peer: &Progress) -> usize {
    peer.fetched.iter().map(|entry| HEADER_BYTES + entry.body.len()).sum()
}
