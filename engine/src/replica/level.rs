//! The cluster's feature level rises before the log holds anything that older versions do not know (C-36, C-49).

use protocol::command::KEEP_LEASES_LEVEL;
use protocol::configuration::Configuration;
use protocol::format::Member;
use protocol::reply::Reason;
use protocol::users::USERS_LEVEL;

use super::effects::NotChanged;
use super::{Phase, Replica};
use crate::raft::ChangeRefused;
use crate::time::Time;

/// Whether the members have a feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Raised {
    /// The log says so, if only in an entry that is not committed: what follows it is read by those who have read that.
    IsThere,
    /// It can be tried again when something is committed.
    Soon,
}

impl Replica {
    /// With `cluster-level = hold` this node does not raise the level, so that an upgrade can be taken back.
    pub fn set_level_held(&mut self, is_held: bool) {
        self.is_level_held = is_held;
    }

    /// Leader: makes sure that the log says that its members need this feature level, before it holds anything that only those know
    /// (C-36, C-49). Err: why a write that needs it is not executed.
    pub(super) fn raise_level(&mut self, now: Time, level: u32) -> Result<Raised, Reason> {
        let Phase::Member(raft) = &self.phase else { return Ok(Raised::IsThere) };
        let current = raft.configuration();
        if sabotage!(LevelNotRaised, current.level >= level, true) || !raft.is_leader() {
            return Ok(Raised::IsThere); // who does not lead proposes nothing
        }
        let next = Configuration { level, ..Configuration::clone(current) };
        self.check_versions(current, &next).map_err(|_| Reason::Version)?;
        let Phase::Member(raft) = &mut self.phase else { unreachable!("seen above") };
        match raft.change(now, next) {
            Ok(_) => Ok(Raised::IsThere),
            Err(ChangeRefused::Busy) => Ok(Raised::Soon),
            Err(ChangeRefused::NotLeader { .. }) => Ok(Raised::IsThere),
        }
    }

    /// C-36: a change that raises the level needs all members that are here to know of it, except one that it takes out. Those that are not can
    /// elect nobody: of any majority that they have, one has the change, refuses their version, and has the longer log.
    pub(super) fn check_versions(&self, current: &Configuration, next: &Configuration) -> Result<(), NotChanged> {
        // A restored state may be beyond older versions already; its keys must still expire, and its users must write.
        let is_needed = next.level <= KEEP_LEASES_LEVEL && self.store.next_end().is_some()
            || next.level <= USERS_LEVEL && !self.store.users().are_initial();
        if self.is_level_held && !is_needed {
            return Err(NotChanged::LevelHeld);
        }
        let stays = |member: &&Member| next.names(member.id, member.incarnation) && member.id != self.settings.id;
        let is_old =
            |member: &&Member| self.formation.is_here(member) && !self.formation.knows_level(member.id, next.level);
        match current.members().filter(stays).find(is_old) {
            Some(member) => Err(NotChanged::OldVersion(member.id)),
            None => Ok(()),
        }
    }
}
