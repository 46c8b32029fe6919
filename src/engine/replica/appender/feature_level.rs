//! Raises the cluster's feature level: before the log holds an entry that needs it, and after an upgrade (C-36, C-49).

use std::collections::BTreeMap;

use base::time::{Span, Time};
use protocol::configuration::Configuration;
use protocol::format::{Hello, Member};
use protocol::{BASE_LEVEL, EntryId, FEATURE_LEVEL, NodeId};
use raft::ChangeRefused;

use super::{Appender, LogRules};
use crate::replica::formation::Formation;

/// The time for which an operator can go back to the previous version.
const WAY_BACK: Span = Span::secs(3 * 24 * 60 * 60);

/// Since when this process has seen the members support [`FEATURE_LEVEL`]. Followers note it too, so that a change of
/// the leader does not begin the wait again.
#[derive(Debug)]
pub(super) struct Upgrade {
    pub(super) started: Time,
    /// A peer keeps its time through a restart, unless it returns with an older version.
    peers: BTreeMap<NodeId, Time>,
    /// When this leader raises the level, if that is in the future.
    pub(super) next: Time,
}

impl Default for Upgrade {
    fn default() -> Self {
        Upgrade { started: Time(0), peers: BTreeMap::new(), next: Time::NEVER }
    }
}

impl Upgrade {
    pub(super) fn connected(&mut self, now: Time, hello: &Hello) {
        if hello.feature_level >= FEATURE_LEVEL {
            self.peers.entry(hello.node).or_insert(now);
        } else {
            self.peers.remove(&hello.node);
        }
    }
}

impl LogRules {
    /// When this node, as the leader, raises the level by itself. `None` if nothing is left to raise, or while a member
    /// is not known to be upgraded.
    pub fn level_rises_at(&self, configuration: &Configuration, formation: &Formation) -> Option<Time> {
        if configuration.level >= FEATURE_LEVEL || self.is_level_held || self.is_read_only {
            return None;
        }
        let Upgrade { started, peers, .. } = &self.upgrade;
        let mut others = configuration.members().filter(|member| member.id != formation.id());
        let since = others.try_fold(*started, |since, member| Some(since.max(*peers.get(&member.id)?)))?;
        Some(since + WAY_BACK)
    }
}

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
        let current = self.raft.configuration();
        if current.level >= level.max(self.store.level()) || !self.raft.is_leader() {
            return true;
        }
        let next = Configuration { level, ..Configuration::clone(current) };
        self.change(now, next).is_ok()
    }

    /// Leader only: appends a configuration, with at least the level that the cluster has without any request.
    pub fn change(&mut self, now: Time, mut next: Configuration) -> Result<EntryId, ChangeRefused> {
        // The log of a restored cluster begins at level 0 too, whatever its state needs.
        let is_new = self.raft.configuration().level == 0;
        let has_older_member = self.others().any(|member| self.supports_newest_level(member) == Some(false));
        let begins_at_newest = is_new && !has_older_member && !self.rules.is_level_held;
        let least = if begins_at_newest { FEATURE_LEVEL } else { BASE_LEVEL };
        next.level = next.level.max(least).max(self.store.level());
        self.raft.change(now, next)
    }

    /// Leader only: finishes an upgrade if the time for going back is over.
    pub fn raise_level_if_due(&mut self, now: Time) {
        let due = self.rules.level_rises_at(self.raft.configuration(), self.formation);
        self.rules.upgrade.next = due.filter(|due| *due > now).unwrap_or(Time::NEVER);
        if due.is_some_and(|due| due <= now) && self.member_without_newest_level().is_none() {
            self.ensure_level(now, FEATURE_LEVEL);
        }
    }

    /// A member that runs an older version, or is not connected. It may be on its way back to one.
    pub fn member_without_newest_level(&self) -> Option<NodeId> {
        self.others().find(|member| self.supports_newest_level(member) != Some(true)).map(|member| member.id)
    }

    /// Whether the entries that are appended from now on have this level.
    pub fn has_level(&self, level: u32) -> bool {
        level <= self.raft.configuration().level.max(self.store.level()).max(BASE_LEVEL)
    }

    /// Whether `cluster-level = hold` keeps the cluster from reaching this level.
    pub fn is_held_below(&self, level: u32) -> bool {
        self.rules.is_level_held && !self.has_level(level)
    }

    fn others(&self) -> impl Iterator<Item = &Member> {
        self.raft.configuration().members().filter(|member| member.id != self.formation.id())
    }

    /// `None` if the member is not connected.
    fn supports_newest_level(&self, member: &Member) -> Option<bool> {
        self.formation.level_of(member).map(|level| level >= FEATURE_LEVEL)
    }
}
