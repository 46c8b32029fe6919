//! Members that lose their disks, or are replaced by the copies that the rules cover (C-383, C-388, C-389).
//!
//! These faults, like the nemesis's damage, hit only a pair that tolerates a failure. The exception is the copy of a
//! survivor, which must stop the pair until the latest disk is back. The rules do not cover a machine that is reverted
//! together with its memory, because its process is still current. A *revert* here hides the restart from the start
//! history (C-78), but begins a new process.
//!
//! A copy of a sole voter whose next epoch is unknown to the bucket is left out too, because C-388 does not cover it.

use base::disk::VirtualDisk;
use base::time::{Span, Time};
use protocol::configuration::Configuration;
use protocol::{Incarnation, NodeId};
use raft::safety::pair;

use super::{configuration, next_ticket_of_sole_voter};
use crate::damage::{Damage, Out};
use crate::oracle::Memory;
use crate::world::World;

/// The time after which a node is back with another disk.
const SWAP: Span = Span::millis(400);
/// How long a survivor runs on a copy. That outlasts the wait for the witness, and an election after it.
const REVERTED: Span = Span::secs(5);

/// The latest disk of a survivor that runs on a copy.
pub struct Latest {
    node: u32,
    disk: VirtualDisk,
    memory: Memory,
    returns_at: Time,
}

/// A copy of a data directory.
pub struct Backup {
    node: u32,
    incarnation: Incarnation,
    /// The generation of the process that ran at the time.
    life: u32,
    configuration: Configuration,
    disk: VirtualDisk,
}

impl Backup {
    fn is_of_sole_voter(&self) -> bool {
        self.configuration.voters.len() == 1 && self.configuration.is_voter(NodeId(self.node))
    }
}

impl World {
    /// Whether the pair would survive the loss of this node's disk now.
    pub fn can_spare(&self, id: u32) -> bool {
        self.tolerant_pair().is_some_and(|voters| voters.contains(&id))
    }

    /// Gives a member an empty disk. Its node may report the loss itself (C-34).
    pub fn renew_member(&mut self, id: u32) {
        let former = self.former(id).filter(|_| self.random.chance(500));
        self.start_anew(id, SWAP);
        self.nodes[id as usize].former = former;
    }

    pub(super) fn lose_voter(&mut self, id: u32) {
        base::mark!("pair: disk lost");
        self.renew_member(id);
    }

    /// A copy that has caught up, or a disk that a start has repaired, is like any other disk.
    pub(super) fn forget_past_harm(&mut self) {
        for node in &mut self.nodes {
            if node.damage.out == Some(Out::Forgetful) && node.raft().is_some_and(pair::is_current) {
                base::mark!("pair: a copy has caught up");
                node.damage.out = None;
            }
            node.damage.harmed &= !node.damage.is_repaired();
        }
    }

    /// A time alone is short, and a random fault would seldom take a copy of it.
    pub(super) fn copy_if_alone(&mut self, id: u32) {
        if configuration(&self.nodes[id as usize]).is_some_and(|it| it.voters.len() == 1 && it.is_voter(NodeId(id))) {
            self.copy_directory(id);
        }
    }

    pub(super) fn copy_directory(&mut self, id: u32) {
        let node = &self.nodes[id as usize];
        // The configuration in force is that of the copy only while nothing waits for the disk.
        let Some(raft) = node.raft().filter(|raft| raft.waiting_since().is_none()) else { return };
        if raft.durable_index() < raft.last().index || node.damage.is_harmed() {
            return;
        }
        let disk = node.disk.duplicate();
        disk.power_cut(self.random.next());
        disk.set_free_space(None);
        let incarnation = node.incarnation().expect("it runs");
        let configuration = Configuration::clone(raft.configuration());
        self.pair.backups.retain(|old| (old.node, &old.configuration) != (id, &configuration));
        self.pair.backups.push(Backup { node: id, incarnation, life: node.life, configuration, disk });
    }

    /// Restarts a voter from a copy. One of a sole voter is covered once the bucket knows of the next epoch, under the
    /// id that the copy has (C-388).
    pub(super) fn restore_voter(&mut self) {
        let Some(voters) = self.tolerant_pair().filter(|_| self.profile.nodes == 2) else { return };
        let is_covered = |backup: &Backup| {
            let is_of_voter = voters.contains(&backup.node)
                && self.nodes[backup.node as usize].incarnation() == Some(backup.incarnation);
            let next = next_ticket_of_sole_voter(&backup.configuration, backup.node);
            let bucket = &self.pair.bucket;
            let is_stopped = next.is_some_and(|next| bucket.knows_of(next) || !bucket.has_marker(next.witness));
            is_of_voter && (!backup.is_of_sole_voter() || is_stopped)
        };
        let covered = Vec::from_iter((0..self.pair.backups.len()).filter(|at| is_covered(&self.pair.backups[*at])));
        if covered.is_empty() {
            return;
        }
        let backup = self.pair.backups.remove(self.random.pick(&covered));
        if backup.is_of_sole_voter() {
            base::mark!("pair: a copy of a sole voter is put back");
        } else {
            base::mark!("pair: a copy of a member is put back");
        }
        self.put_back(backup);
    }

    /// Restarts both members, and the one that is alone from a copy of their last epoch, if the bucket shows its time
    /// alone. At least one of them gets the witness's answer in time (C-389).
    pub(super) fn revert_survivor(&mut self) {
        let is_covered = |backup: &Backup| {
            let is_alone = configuration(&self.nodes[backup.node as usize])
                .is_some_and(|it| it.voters.len() == 1 && it.pairing.epoch == backup.configuration.pairing.epoch);
            let holder = backup.configuration.pairing.ticket().and_then(|ticket| self.pair.bucket.alone_in(ticket));
            is_alone && holder == Some(backup.incarnation)
        };
        let Some(position) = self.pair.backups.iter().position(is_covered) else { return };
        // The healing expects a pair that can serve.
        if self.elapsed() + REVERTED + SWAP >= self.profile.turmoil {
            return;
        }
        let now = self.queue.now();
        let returns_at = now + REVERTED;
        base::mark!("pair: a survivor is reverted");
        let Backup { node: id, disk, .. } = self.pair.backups.remove(position);
        let (without_bucket, until, other_returns) = match self.random.below(3) {
            0 => (id, returns_at, SWAP),
            1 => (1 - id, returns_at, SWAP),
            // The operator's claim is the copy's first request that gets through.
            _ => (id, now + SWAP.times(3), REVERTED + SWAP),
        };
        self.pair.bucket.fails_until.insert(without_bucket, until);
        self.pair.bucket.is_slow = true;
        self.crash(1 - id, true, other_returns);
        self.crash(id, true, SWAP.times(2));
        let node = &mut self.nodes[id as usize];
        let disk = std::mem::replace(&mut node.disk, disk);
        node.damage = Damage::of_copy();
        self.pair.latest = Some(Latest { node: id, disk, memory: self.oracle.memory(id), returns_at });
        self.oracle.forgets(id);
        self.oracle.forgets_votes(id);
    }

    /// The operator wrongly vouches for the copy while the other member is down, and later puts the latest disk back.
    pub(super) fn tend_reverted_survivor(&mut self) {
        let now = self.queue.now();
        let Some(id) = self.pair.latest.as_ref().map(|latest| latest.node) else { return };
        if self.nodes[1 - id as usize].process.is_none() {
            self.operate(id, |replica, now| _ = replica.vouch_for_directory(now));
        }
        let Some(Latest { disk, memory, .. }) = self.pair.latest.take_if(|it| now >= it.returns_at) else { return };
        self.crash(id, true, SWAP);
        let node = &mut self.nodes[id as usize];
        node.disk = disk;
        node.damage = Damage::default();
        self.oracle.remembers(id, memory);
        self.pair.bucket.is_slow = false;
    }

    /// Restores a backup as it is, as a revert, or as the first part of a file-by-file copy (C-280).
    fn put_back(&mut self, Backup { node: id, life, mut disk, .. }: Backup) {
        // The other copies are of a history that this disk no longer has.
        self.pair.backups.retain(|backup| backup.node != id);
        self.crash(id, true, Span::millis(1));
        self.nodes[id as usize].empty_disk();
        match self.random.below(3) {
            0 => {
                base::mark!("pair: a file-by-file copy is put back");
                disk = self.complete_copy(id, &disk);
            }
            1 if self.nodes[id as usize].life == life => {
                base::mark!("pair: a machine is reverted within a start");
                self.nodes[id as usize].resumes = true;
            }
            _ => {}
        }
        let node = &mut self.nodes[id as usize];
        node.disk = disk;
        node.damage = Damage::of_copy();
        self.oracle.forgets(id);
        self.oracle.forgets_votes(id);
        if self.random.chance(500) {
            self.isolate(id);
        }
    }
}
