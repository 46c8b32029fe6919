//! Rollbacks of all voters but one to snapshots of their volumes (C-284).
//!
//! The others elect a leader, and serve without the later writes. The intact member must keep those writes, and say
//! so, until the deployer gives it an empty disk.
//!
//! A restart makes a node forget its compacted terms. If the intact member then won an election, the others could take
//! its snapshot for their own history, which C-284 does not cover. It is therefore restarted only if it cannot win.

use base::disk::VirtualDisk;
use base::time::{Span, Time};
use protocol::Term;
use protocol::configuration::Configuration;

use super::deployer::Step;
use crate::oracle::violated;
use crate::world::World;

pub(super) struct Fork {
    intact: u32,
    /// The term of the intact member's last entry when the copies were made.
    copied_in: Term,
    stage: Stage,
    /// The earliest end of the stage.
    until: Time,
}

enum Stage {
    /// The cluster acknowledges writes that these copies lack, and may change its leader and compact its logs.
    Copied(Vec<(u32, VirtualDisk)>),
    /// The intact member is cut off, and the others change their leader and compact their logs.
    Apart,
    /// It has met their leader. No fault has struck yet, so that leader knows where the histories part.
    Met,
    /// Faults have restarted any of the nodes.
    Struck,
}

impl World {
    /// Copies the disks of all members except `intact`, if those are a majority.
    pub(super) fn copy_majority(&mut self, intact: u32, membership: &Configuration) -> Option<Step> {
        let members = Vec::from_iter(self.deployer.wanted.keys().map(|host| &self.nodes[*host as usize]));
        let is_plain = members.iter().all(|node| node.has_cluster() && !node.has_files_aside());
        if !is_plain || members.len() < 3 || membership.voters.len() < members.len() {
            return None;
        }
        let others = members.into_iter().filter(|node| node.id != intact);
        let copies = Vec::from_iter(others.map(|node| (node.id, node.disk.duplicate())));
        self.stop_strangers();
        // A restart would give a copy away by its start history.
        self.deployer.faults_until = self.queue.now();
        let until = self.queue.now() + Span::secs(self.random.pick(&[2, 2, 30]));
        Some(Step::Fork(Fork { intact, copied_in: self.last_term(intact)?, stage: Stage::Copied(copies), until }))
    }

    pub(super) fn continue_fork(&mut self, fork: Fork) -> Step {
        let Fork { intact, copied_in, stage, until } = fork;
        let now = self.queue.now();
        let (stage, lasts) = match stage {
            stage if now < until => {
                // A term that both histories begin at one index would hide the fork from a snapshot's offer.
                let may_move =
                    matches!(stage, Stage::Copied(_) | Stage::Apart) && self.deployer.has_written_since_faults;
                if may_move && self.random.chance(15) {
                    self.hand_over_anywhere();
                }
                (stage, until - now)
            }
            Stage::Copied(copies) if self.has_all_writes(intact) && self.deployer.has_written_since_faults => {
                let may_restart = self.last_term(intact) == Some(copied_in);
                (Stage::Apart, self.put_majority_back(intact, may_restart, copies))
            }
            Stage::Apart => (Stage::Met, Span::secs(8)),
            // The others may have split their votes until the intact member was back, so that there is no fork.
            Stage::Met if self.deployer.wanted.keys().all(|host| self.has_all_writes(*host)) => return Step::Settle,
            Stage::Met if !self.has_lost_race(intact) => {
                self.hand_over_anywhere();
                (Stage::Met, Span::secs(1))
            }
            Stage::Met => {
                self.deployer.faults_until = now + Span::secs(self.random.pick(&[3, 30]));
                self.deployer.has_written_since_faults = false;
                (Stage::Struck, self.deployer.faults_until - now + Span::secs(5))
            }
            Stage::Struck if self.deployer.has_written_since_faults && self.names_fork(intact) => {
                base::mark!("deployment: an intact member was given up");
                self.deployer.acknowledged.truncate(self.deployer.kept);
                self.replace_directory(intact);
                return Step::Settle;
            }
            stage => (stage, Span::ZERO),
        };
        Step::Fork(Fork { intact, copied_in, stage, until: now + lasts })
    }

    /// Whether two histories may be running, which can use the same terms.
    pub(super) fn is_forked(&self) -> bool {
        matches!(self.deployer.step, Some(Step::Fork(_) | Step::Outgrown(_)))
    }

    /// Returns how long the intact member is cut off.
    fn put_majority_back(&mut self, intact: u32, may_restart: bool, copies: Vec<(u32, VirtualDisk)>) -> Span {
        self.note_held_writes(|host| host == intact);
        for (host, copy) in copies {
            self.restart(host);
            self.nodes[host as usize].disk = copy;
        }
        if self.random.chance(500) && may_restart {
            let mut process = self.nodes[intact as usize].process.take().expect("it has all writes");
            process.writer.note_committed(self.queue.now(), process.replica.published().durable_commit());
            process.writer.close(None).unwrap_or_else(|error| violated("a healthy disk is closed", intact, error));
            self.restart(intact);
        }
        let apart_for = Span::secs(self.random.pick(&[5, 40]));
        self.cut_off(&[intact], apart_for);
        apart_for
    }

    fn last_term(&self, host: u32) -> Option<Term> {
        self.nodes[host as usize].raft().map(|raft| raft.last().term)
    }

    /// Whether all other members have entries of a later term, and therefore never vote for the intact one.
    fn has_lost_race(&self, intact: u32) -> bool {
        let mut others = self.deployer.wanted.keys().filter(|host| **host != intact);
        others.all(|host| self.last_term(*host) > self.last_term(intact))
    }

    fn hand_over_anywhere(&mut self) {
        let leader = self.nodes.iter().find(|node| node.leads());
        if let Some(host) = leader.map(|node| node.id) {
            self.hand_over(host);
        }
    }

    pub(super) fn names_fork(&self, host: u32) -> bool {
        self.has_finding(host, "has writes that a leader lacks")
    }
}
