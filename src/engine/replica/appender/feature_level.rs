//! Raises the cluster's feature level before the log holds an entry that older versions cannot read (C-36, C-49).

use base::sabotage;
use base::time::Time;
use protocol::command::{Command, KEEP_LEASES_LEVEL};
use protocol::configuration::Configuration;
use protocol::format::Member;
use protocol::reply::Reason;
use protocol::timeline::STAMPS_LEVEL;
use protocol::users::{UserAction, UserChange, TOKEN_TTL_LEVEL, USERS_LEVEL};
use raft::{ChangeRefused, Raft};

use super::Appender;
use crate::replica::{NotChanged, Published};

/// The level that a cluster with history or the etcd port reaches by itself. A higher level waits for its first use, so
/// that an upgrade alone does not prevent a downgrade.
const AUTOMATIC_LEVEL: u32 = STAMPS_LEVEL;

/// The result of an attempt to raise the feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Raised {
    /// The log has an entry that raises the level. That entry need not be committed, because every node reads it before
    /// any later entry.
    Recorded,
    /// The level cannot be raised yet. Retry after the next commit.
    NotYet,
}

impl Appender<'_> {
    /// Raises the feature level if this node leads and no request would do so. Returns whether it has appended an
    /// entry.
    pub fn raise_level_if_due(&mut self, now: Time, published: &Published) -> bool {
        if !self.raft.is_leader() {
            return false;
        }
        let current = self.raft.configuration();
        // A history needs the automatic level for its times and authors, and an archive for its times.
        let is_archived = || published.archive.is_expected();
        let is_wanted = || self.rules.is_newest_level_wanted || self.store.history_bounds().is_some() || is_archived();
        let may_be_reached = || is_wanted() && !self.rules.is_level_held && self.all_support(AUTOMATIC_LEVEL);
        let level = if current.level < AUTOMATIC_LEVEL && may_be_reached() {
            AUTOMATIC_LEVEL
        } else {
            // A restored cluster begins at level 0, whatever its state needs.
            self.store.level()
        };
        let is_recorded = |appender: &Raft| appender.configuration().level >= level;
        !is_recorded(self.raft) && self.raise_level(now, level).is_ok() && is_recorded(self.raft)
    }

    /// Whether every member is connected and supports `level`. A level that no request needs waits for this, because a
    /// disconnected member may run an older version, and would be locked out.
    pub fn all_support(&self, level: u32) -> bool {
        let supports = |member: &Member| {
            member.id == self.formation.id()
                || self.formation.is_disk_connected(member) && self.formation.supports_level(member.id, level)
        };
        self.raft.configuration().members().all(supports)
    }

    /// Whether the write is a login that would raise the level while a member may be older. A login can fall back on an
    /// older entry, so it is no reason to lock that member out (C-92).
    #[cold]
    pub fn is_premature_login(&self, body: &[u8]) -> bool {
        let would_raise = self.raft.is_leader() && self.raft.configuration().level < TOKEN_TTL_LEVEL;
        let is_login = matches!(
            Command::decode(body),
            Ok(Command::ChangeUsers(UserChange { action: UserAction::AddTokenWithTtl(..), .. }))
        );
        would_raise && is_login && !self.all_support(TOKEN_TTL_LEVEL)
    }

    /// Leader only: ensures that the log records `level` before it holds an entry that needs that level (C-36, C-49).
    /// An error is the reason why the write that needs the level is not executed.
    pub fn raise_level(&mut self, now: Time, level: u32) -> Result<Raised, Reason> {
        let current = self.raft.configuration();
        if sabotage!(LevelNotRaised, current.level >= level, true) || !self.raft.is_leader() {
            return Ok(Raised::Recorded); // a node that is not the leader proposes nothing
        }
        let mut next = Configuration::clone(current);
        next.level = level;
        self.check_versions(current, &next).map_err(|_| Reason::Version)?;
        match self.raft.change(now, next) {
            Ok(_) => Ok(Raised::Recorded),
            Err(ChangeRefused::Busy | ChangeRefused::Armed) => Ok(Raised::NotYet),
            Err(ChangeRefused::NotLeader { .. }) => Ok(Raised::Recorded),
        }
    }

    /// Checks that all connected members support the new level, ignoring a member that the change removes (C-36).
    /// Disconnected members need no check, because one that runs an older version cannot win an election. It would need
    /// the vote of a node that has the change, and such a node refuses older versions and has a longer log.
    pub fn check_versions(&self, current: &Configuration, next: &Configuration) -> Result<(), NotChanged> {
        // A restored state may already need a higher level: its keys must still expire, its users must be able to
        // write, and its history must be compacted.
        let is_needed = next.level <= KEEP_LEASES_LEVEL && self.store.next_expiry().is_some()
            || next.level <= USERS_LEVEL && !self.store.users().are_initial()
            || next.level <= self.store.level();
        if self.rules.is_level_held && !is_needed {
            return Err(NotChanged::LevelHeld);
        }
        let stays = |member: &&Member| next.names(member.id, member.incarnation) && member.id != self.formation.id();
        let is_old = |member: &&Member| {
            self.formation.is_disk_connected(member) && !self.formation.supports_level(member.id, next.level)
        };
        match current.members().filter(stays).find(is_old) {
            Some(member) => Err(NotChanged::OldVersion(member.id)),
            None => Ok(()),
        }
    }
}
