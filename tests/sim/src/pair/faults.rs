//! The faults that only a pair has. They follow from the seed, and are not part of a schedule.

use base::time::Span;
use protocol::pair::{Composition, Ticket};
use protocol::{Incarnation, NodeId};

use super::{configuration, PairEvent};
use crate::damage::{Damage, Out};
use crate::nemesis::links_of;
use crate::world::{Event, World};

/// The rate (per mille) of polls with a fault.
const FAULTS: u64 = 120;
/// The rate (per mille) of changes of the configuration whose leader is hit at once.
const STRUCK_CHANGES: u64 = 200;
/// The time after which a node is back with another disk.
const SWAP: Span = Span::millis(400);

/// A copy of a data directory.
pub struct Backup {
    node: u32,
    incarnation: Incarnation,
    configuration: Composition,
    disk: base::disk::VirtualDisk,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    ErraticBucket,
    BucketFails,
    BucketEmptied,
    NewWitness,
    Vouch,
    Stop,
    Freeze,
    Unreachable,
    Priority,
    CutLink,
    HealLink,
    LoseDisk,
    BackUp,
    Restore,
}

const ALL: [Fault; 19] = {
    use Fault::*;
    [
        ErraticBucket,
        BucketFails,
        BucketEmptied,
        NewWitness,
        NewWitness,
        Vouch,
        Stop,
        Freeze,
        Unreachable,
        Priority,
        CutLink,
        CutLink,
        HealLink,
        HealLink,
        HealLink,
        LoseDisk,
        BackUp,
        Restore,
        Restore,
    ]
};

impl World {
    pub(super) fn strike_pair(&mut self) {
        let id = self.random.below(self.profile.nodes.into()) as u32;
        // A time alone is short, and a random fault would seldom take a copy of it.
        if configuration(&self.nodes[id as usize]).is_some_and(|it| it.voters.len() == 1 && it.is_voter(NodeId(id))) {
            self.copy_directory(id);
        }
        if !self.random.chance(FAULTS) {
            return;
        }
        let fault = self.random.pick(&ALL);
        self.log(|| format!("fault of the pair: {fault:?} at node {id}"));
        let is_on = self.random.chance(300);
        match fault {
            Fault::ErraticBucket => self.pair.bucket.is_erratic = !self.pair.bucket.is_erratic,
            Fault::BucketFails => {
                let until = self.queue.now() + Span::millis(self.random.pick(&[300, 3_000]));
                self.pair.bucket.fails_until.insert(id, until);
            }
            // The survivor of a lost disk depends on the ticket.
            Fault::BucketEmptied | Fault::NewWitness if self.is_any_disk_harmed() => {}
            Fault::BucketEmptied => {
                base::mark!("pair: bucket emptied");
                self.pair.bucket.empty();
            }
            Fault::NewWitness => (0..self.profile.nodes).for_each(|id| self.set_witness(id)),
            Fault::Vouch => self.vouch(id),
            Fault::Stop => self.stop(id, Span::millis(400)),
            // The simulated Redis client does not know the answer of a frozen node.
            Fault::Freeze if self.profile.redis => {}
            Fault::Freeze => self.operate(id, |replica, _| replica.set_frozen(is_on)),
            Fault::Unreachable => self.operate(id, |replica, _| replica.set_reachable(!is_on)),
            Fault::Priority => self.operate(id, |replica, _| replica.set_leader_priority(50 + u8::from(is_on))),
            Fault::CutLink => self.isolate(id),
            Fault::HealLink => self.network.partition(&mut self.queue, Default::default()),
            Fault::LoseDisk => self.lose_voter(id),
            Fault::BackUp => self.copy_directory(id),
            Fault::Restore => self.restore_voter(),
        }
    }

    /// Hits a leader that has just appended a configuration, so that only one of the members may get it.
    pub(super) fn strike_change(&mut self, id: u32) {
        if !self.random.chance(STRUCK_CHANGES) {
            return;
        }
        match self.random.chance(500) {
            true => self.isolate(id),
            false => self.nodes[id as usize].power_goes_in_sync = Some(Span::millis(self.random.pick(&[1, 700]))),
        }
    }

    /// A copy that has caught up is like any other disk.
    pub(super) fn forget_harmless_copies(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| node.damage.out == Some(Out::Forgetful)) {
            if node.raft().is_some_and(raft::Raft::is_current) {
                base::mark!("pair: a copy has caught up");
                node.damage = Damage::default();
            }
        }
    }

    pub(super) fn isolate(&mut self, id: u32) {
        self.network.partition(&mut self.queue, links_of(id, self.profile.nodes));
    }

    /// Begins an orderly stop, which ends after `span`.
    pub(super) fn stop(&mut self, node: u32, span: Span) {
        self.operate(node, |replica, now| replica.about_to_stop(now));
        self.queue.after(span, Event::Pair(PairEvent::Exit { node, life: self.nodes[node as usize].life }));
    }

    fn lose_voter(&mut self, id: u32) {
        if self.tolerant_pair().is_some_and(|voters| voters.contains(&id)) {
            base::mark!("pair: disk lost");
            let former = self.former(id).filter(|_| self.random.chance(500));
            self.start_anew(id, SWAP);
            self.nodes[id as usize].former = former;
        }
    }

    fn copy_directory(&mut self, id: u32) {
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
        let configuration = Composition::clone(raft.configuration());
        self.pair.backups.retain(|old| (old.node, &old.configuration) != (id, &configuration));
        self.pair.backups.push(Backup { node: id, incarnation, configuration, disk });
    }

    /// Restarts a voter from a copy that the rules cover. A copy of a sole voter is covered only once the epoch after
    /// it has ended (C-388).
    fn restore_voter(&mut self) {
        let Some(voters) = self.tolerant_pair().filter(|_| self.profile.nodes == 2) else { return };
        let is_alone = |backup: &Backup| {
            backup.configuration.voters.len() == 1 && backup.configuration.is_voter(NodeId(backup.node))
        };
        let has_next_epoch_ended = |Backup { configuration, .. }: &Backup| {
            let next = |witness| Ticket { witness, epoch: configuration.pairing.epoch + 1 };
            configuration.pairing.witness.as_ref().is_some_and(|witness| !self.pair.bucket.can_be_won(next(witness.id)))
        };
        let is_covered = |backup: &Backup| {
            let is_of_voter = voters.contains(&backup.node)
                && self.nodes[backup.node as usize].incarnation() == Some(backup.incarnation);
            is_of_voter && (!is_alone(backup) || has_next_epoch_ended(backup))
        };
        let Some(position) = self.pair.backups.iter().position(is_covered) else { return };
        if is_alone(&self.pair.backups[position]) {
            base::mark!("pair: a copy of a sole voter is put back");
        } else {
            base::mark!("pair: a copy of a member is put back");
        }
        let Backup { node: id, disk, .. } = self.pair.backups.remove(position);
        // The other copies are of a history that this disk no longer has.
        self.pair.backups.retain(|backup| backup.node != id);
        self.crash(id, true, Span::millis(1));
        let node = &mut self.nodes[id as usize];
        node.disk = disk;
        node.empty_disk();
        node.damage.out = Some(Out::Forgetful);
        self.oracle.forgets(id);
        self.oracle.forgets_votes(id);
        if self.random.chance(500) {
            self.isolate(id);
        }
    }
}
