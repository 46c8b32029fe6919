//! Rollbacks to a copy that was taken while a host ran as the only voter (C-38).
//!
//! Such a copy elects itself, and its start history may be complete. It acknowledges writes until it meets the others.
//! They must keep their own history, and the deployer must get its cluster back.

use std::collections::BTreeMap;

use base::disk::VirtualDisk;
use base::time::Span;
use protocol::configuration::Configuration;
use protocol::{Incarnation, Index, RequestId};

use super::deployer::Step;
use super::{Action, host_at};
use crate::node::Node;
use crate::oracle::violated;
use crate::world::World;

#[derive(Default)]
pub(super) struct LiveCopies {
    /// The latest copy, with its host and disk id.
    copy: Option<(u32, Incarnation, VirtualDisk)>,
    /// The disks whose copies were put back.
    reverted: Vec<Incarnation>,
    /// For each disk at the last rollback: an index that it had stored and applied, and the last write in its state.
    held: BTreeMap<Incarnation, (Index, RequestId)>,
    /// The first write that a rolled-back host has acknowledged since the last rollback.
    pub(super) forked: Option<RequestId>,
}

impl World {
    /// Whether this run takes live copies. They are of use only if clusters of one grow often.
    pub(super) fn takes_live_copies(&self) -> bool {
        self.profile.favoured & Action::set_of(&[Action::Revert]) != 0
    }

    /// Sometimes copies the disk of the only voter.
    pub(super) fn copy_sole_voter(&mut self) {
        let is_sole = |node: &&Node| {
            let is_current = node.cluster() == self.observed.cluster && node.history.rolled_back.is_none();
            is_current && node.raft().is_some_and(|raft| raft.is_leader() && raft.configuration().voters.len() == 1)
        };
        let Some(node) = self.nodes.iter().find(is_sole).filter(|node| !node.has_files_aside()) else { return };
        if self.random.chance(500) {
            let disk = node.incarnation().expect("it runs");
            self.deployer.live_copies.copy = Some((node.id, disk, node.disk.duplicate()));
        }
    }

    /// Puts the copy back, if its cluster has grown since. Most other members restart, and so find an earlier
    /// commit index.
    pub(super) fn revert_to_live_copy(&mut self, membership: &Configuration, can_be_forced: bool) -> Option<Step> {
        let (host, disk, _) = *self.deployer.live_copies.copy.as_ref()?;
        let others = membership.voters.iter().filter(|voter| voter.incarnation != disk);
        let others = Vec::from_iter(others.map(|voter| host_at(&voter.peer_address)));
        let is_voter = others.len() < membership.voters.len();
        let step = match others[..] {
            _ if !is_voter => return None,
            [] => return None,
            [_] if !can_be_forced => return None,
            [best] => Step::Stuck { best, rolled_back: host },
            _ => Step::Settle,
        };
        base::mark!("deployment: a sole voter came back");
        // The copy does not know that its cluster has grown.
        self.stop_strangers_with_own_token();
        self.note_held_writes(|member| member != host);
        for member in self.deployer.wanted.clone().into_keys() {
            if member == host || self.random.chance(700) {
                self.restart(member);
            }
        }
        let node = &mut self.nodes[host as usize];
        (_, _, node.disk) = self.deployer.live_copies.copy.take()?;
        node.history.rolled_back = Some(disk);
        self.deployer.live_copies.reverted.push(disk);
        self.update_obsolete_flags(host);
        // Alone, the copy gets a longer log, later terms and snapshots.
        let alone_for = Span::secs(self.random.pick(&[0, 4, 25]));
        self.cut_off(&[host], alone_for);
        let faults_for = self.random.pick(&[Span::ZERO, Span::secs(3), alone_for + Span::secs(3)]);
        self.deployer.faults_until = self.queue.now() + faults_for;
        Some(step)
    }

    /// Whether the host was rolled back to a live copy, and has not replaced that disk yet.
    pub(super) fn runs_on_live_copy(&self, host: u32) -> bool {
        let rolled_back = self.nodes[host as usize].history.rolled_back;
        rolled_back.is_some_and(|disk| self.deployer.live_copies.reverted.contains(&disk))
    }

    pub(super) fn note_held_writes(&mut self, is_intact: impl Fn(u32) -> bool) {
        self.deployer.live_copies.held.clear();
        self.deployer.live_copies.forked = None;
        for host in self.deployer.wanted.keys().filter(|host| is_intact(**host)) {
            let node = &self.nodes[*host as usize];
            let (Some(raft), Some(disk)) = (node.raft(), node.incarnation()) else { continue };
            let last_write = self.deployer.acknowledged.iter().rev().find(|write| node.has_applied(&[**write]));
            let applied = node.running().replica.store().applied();
            if let Some(write) = last_write.filter(|_| applied <= raft.durable_index()) {
                self.deployer.live_copies.held.insert(disk, (applied, *write));
            }
        }
    }

    /// Checks that a member has kept its own history, and has taken nothing from the copy's.
    pub(super) fn check_history_kept(&self, host: u32) {
        let node = &self.nodes[host as usize];
        let LiveCopies { held, forked, .. } = &self.deployer.live_copies;
        let Some((index, write)) = node.incarnation().and_then(|disk| held.get(&disk)) else { return };
        let has_reapplied = node.running().replica.store().applied() >= *index;
        let is_truncated = node.raft().is_some_and(|raft| raft.last().index < *index);
        if is_truncated || has_reapplied && !node.has_applied(&[*write]) {
            violated("C-38: a member keeps the acknowledged writes that it holds", host, format!("{write:?} is gone"));
        }
        if let Some(write) = forked.filter(|write| node.has_applied(&[*write])) {
            violated("C-38: a member takes no write of a rolled-back node", host, format!("it has {write:?}"));
        }
    }
}
