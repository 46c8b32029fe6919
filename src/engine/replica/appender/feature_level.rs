//! Raises the cluster's feature level before the log holds an entry that needs it (C-36, C-49).

use base::time::Time;
use protocol::BASE_LEVEL;
use protocol::configuration::Configuration;

use super::Appender;

impl Appender<'_> {
    /// Leader only: ensures that the log records the level that the cluster has without any request. Returns false if
    /// that must wait for the next commit.
    #[inline]
    pub fn ensure_base_level(&mut self, now: Time) -> bool {
        self.ensure_level(now, BASE_LEVEL)
    }

    /// Like [`Appender::ensure_base_level`], for a level that [`Appender::is_held_below`] allows. Above
    /// [`protocol::PEER_LEVEL_MIN`], all members must be known to support it. The entry need not be committed,
    /// because every node reads it before any later entry.
    pub fn ensure_level(&mut self, now: Time, level: u32) -> bool {
        // The log of a restored cluster begins at level 0, whatever its state needs.
        let level = level.max(self.store.level());
        let current = self.raft.configuration();
        if current.level >= level || !self.raft.is_leader() {
            return true;
        }
        let next = Configuration { level, ..Configuration::clone(current) };
        self.raft.change(now, next).is_ok()
    }

    /// Whether `cluster-level = hold` keeps the cluster from reaching this level.
    pub fn is_held_below(&self, level: u32) -> bool {
        let reached = self.raft.configuration().level.max(self.store.level()).max(BASE_LEVEL);
        self.rules.is_level_held && level > reached
    }
}
