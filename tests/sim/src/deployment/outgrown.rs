//! Rollbacks of a majority of the voters to a time before their cluster grew (C-136).
//!
//! The copies elect a leader beside the real one, and acknowledge writes. Their start histories give them away once the
//! real leader reaches them. They must keep their files until the deployer gives them up.

use base::disk::VirtualDisk;
use base::time::Span;
use protocol::Incarnation;
use protocol::configuration::Configuration;

use super::deployer::Step;
use super::host_at;
use crate::oracle::violated;
use crate::world::World;

/// A snapshot of a voter's volume.
pub(super) struct Volume {
    host: u32,
    incarnation: Incarnation,
    disk: VirtualDisk,
}

impl World {
    /// Copies a majority of a small cluster, or puts the copies back once they are a minority.
    pub(super) fn outgrow(&mut self, membership: &Configuration) -> Option<Step> {
        let volumes = &self.deployer.volumes;
        let still_votes = |volume: &Volume| membership.voters.iter().any(|it| it.incarnation == volume.incarnation);
        if volumes.is_empty() || !volumes.iter().all(still_votes) {
            return self.copy_volumes(membership);
        }
        if 2 * volumes.len() >= membership.voters.len() {
            return None;
        }
        Some(self.put_volumes_back())
    }

    fn copy_volumes(&mut self, membership: &Configuration) -> Option<Step> {
        let voters = &membership.voters;
        let majority = &voters[..voters.len() / 2 + 1];
        let nodes = Vec::from_iter(majority.iter().map(|voter| &self.nodes[host_at(&voter.peer_address) as usize]));
        let is_plain = nodes.iter().all(|node| node.has_cluster() && !node.has_files_aside());
        // The cluster grows to five members at most.
        if voters.len() > 3 || !is_plain {
            return None;
        }
        let copies = nodes.iter().zip(majority).map(|(node, voter)| Volume {
            host: node.id,
            incarnation: voter.incarnation,
            disk: node.disk.duplicate(),
        });
        self.deployer.volumes = copies.collect();
        // The copies lack the record of this start.
        majority.iter().for_each(|voter| self.restart(host_at(&voter.peer_address)));
        Some(Step::Settle)
    }

    fn put_volumes_back(&mut self) -> Step {
        let volumes = std::mem::take(&mut self.deployer.volumes);
        let hosts = Vec::from_iter(volumes.iter().map(|volume| volume.host));
        self.stop_strangers();
        self.note_held_writes(|host| !hosts.contains(&host));
        for Volume { host, incarnation, disk } in volumes {
            self.restart(host);
            self.nodes[host as usize].disk = disk;
            self.nodes[host as usize].history.rolled_back = Some(incarnation);
        }
        let apart_for = Span::secs(self.random.pick(&[0, 4, 25]));
        self.cut_off(&hosts, apart_for);
        let faults_for = self.random.pick(&[Span::ZERO, Span::secs(3), apart_for + Span::secs(3)]);
        self.deployer.faults_until = self.queue.now() + faults_for;
        Step::Outgrown(hosts)
    }

    /// Gives all copies up, once each has exited or reports the fork. A leader that was elected with a copy's vote does
    /// not stop it (C-38), and the copy then refutes that leader (C-284).
    pub(super) fn continue_outgrown(&mut self, hosts: Vec<u32>) -> Step {
        let is_unnoticed = |host: &u32| self.nodes[*host as usize].flags.is_some() && !self.names_fork(*host);
        if hosts.iter().any(is_unnoticed) {
            return Step::Outgrown(hosts);
        }
        if hosts.len() > 1 && self.deployer.live_copies.forked.is_some() {
            base::mark!("deployment: copies that had served together were given up");
        }
        for host in hosts {
            self.clear_host(host);
            self.install(host, self.joiner_flags(host));
        }
        Step::Settle
    }

    pub(super) fn is_outgrown(&self, host: u32) -> bool {
        matches!(&self.deployer.step, Some(Step::Outgrown(hosts)) if hosts.contains(&host))
    }

    /// Checks a host that is about to set its files aside.
    pub(super) fn check_not_outgrown(&self, host: u32) {
        if self.is_outgrown(host) {
            let first = self.deployer.live_copies.forked;
            violated("C-136: copies that can commit keep their files", host, format!("their first write: {first:?}"));
        }
    }
}
