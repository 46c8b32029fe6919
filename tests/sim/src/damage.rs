//! Damage that outlives processes: rot, pages that went astray, disks that were wiped, disks that come back from a backup.
//!
//! In normal mode no more disks are harmed than a cluster can lose, so that the last good copy of nothing is among them. What
//! nobody can notice, the rot of a log's last write (C-3) and an old disk, only happens while a majority of the others holds
//! all that is forgotten, and no vote is. Beyond the promise (`--beyond`) any disk may be harmed, but not all are wiped: then
//! nobody would know that there was a cluster.

use std::collections::BTreeSet;
use std::path::Path;

use engine::disk::{Disk, VirtualDisk};
use engine::node::start::Storage;
use engine::time::Span;
use engine::wal;
use protocol::configuration::Configuration;
use protocol::format::{Life, Member};
use protocol::{ClusterId, Incarnation, NodeId};

use crate::node::{open, DATA};
use crate::oracle::{violated, Memory};
use crate::phases::Phase;
use crate::world::{Event, World};

/// What is wrong with a node's disk.
#[derive(Default)]
pub struct Damage {
    /// Something on it is, or may be, not what was written: it may be refused.
    pub harmed: bool,
    /// The files that were harmed since a start found them good; snapshots, since ever.
    files: BTreeSet<String>,
    /// One snapshot is all that covers the log, and none was taken since: the log restarted behind it, or another one was set
    /// aside.
    pub is_covered_once: bool,
    /// A start has made both meta files: before, a first start may have lost its power between the two.
    has_meta_twins: bool,
    /// A page has gone astray, or will: older bytes that look good may be there, so nothing else goes wrong with this disk.
    astray: bool,
    /// Bytes that the log had written when its last write was harmed: a start takes it for a torn end until there is a Batch
    /// behind it (C-3).
    uncovered: Option<u64>,
    pub out: Option<Out>,
    backup: Option<VirtualDisk>,
    /// The disk that the node had before, which may be found again.
    lost: Option<LostDisk>,
}

/// A disk that its node does not find, and what it has promised.
struct LostDisk {
    disk: VirtualDisk,
    memory: Memory,
}

/// Why a node has no part in its cluster any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Out {
    /// It does not start: its disk was refused (78), or would have forgotten what the others need.
    Off,
    /// Its disk is a new one: whoever was formed with the one before refuses it (C-17).
    Wiped,
    /// It runs, and does not hold any more what it acknowledged: its leader does not bring it up to date.
    Forgetful,
}

impl Damage {
    /// Whether it counts as lost.
    pub fn is_harmed(&self) -> bool {
        self.harmed || self.out.is_some()
    }

    /// Whether a start may say that it cannot believe this disk: one meta file has its twin once both were made, one snapshot
    /// the one before it and the log.
    pub fn excuses_refusal(&self) -> bool {
        let harmed = |kind: &str| self.files.iter().filter(|file| file.starts_with(kind)).count();
        harmed("log-") > 0
            || harmed("meta-") > usize::from(self.has_meta_twins)
            || harmed("snapshot-") > usize::from(!self.is_covered_once)
    }

    /// A start has believed it: the log is good, and the meta files were made equal. Where a harmed snapshot was set aside, or a
    /// harmed file of the log dropped because a snapshot covers it (C-34), one is left until the next is taken.
    pub fn started(&mut self, disk: &VirtualDisk) {
        let there = |file: &String| disk.files().iter().any(|(path, _)| path == &Path::new(DATA).join(file));
        self.is_covered_once |= self.files.iter().any(|file| file.starts_with("log-"));
        self.files.retain(|file| file.starts_with("snapshot-"));
        let before = self.files.len();
        self.files.retain(there);
        self.is_covered_once |= self.files.len() < before;
        self.has_meta_twins = true;
    }

    /// Notes a harmed file; snapshots by the name that they will have.
    fn harm(&mut self, file: &str) {
        let name = file.strip_suffix(".taking").or(file.strip_suffix(".receiving")).unwrap_or(file);
        self.files.insert(name.to_owned());
        self.harmed = true;
    }

    pub fn is_off(&self) -> bool {
        self.out == Some(Out::Off)
    }
}

impl World {
    /// Whether a node's disk may be harmed, or is already.
    pub fn may_harm(&self, id: u32) -> bool {
        if self.profile.changes {
            return self.may_lose(id);
        }
        let lost = self.nodes.iter().filter(|node| node.id != id && node.damage.is_harmed()).count();
        let is_one_too_many = lost + 1 > (self.nodes.len() - 1) / 2;
        self.nodes[id as usize].damage.out.is_none() && (self.profile.beyond || !is_one_too_many)
    }

    /// Whether a node belongs to the cluster and can start.
    pub fn can_run(&self, id: u32) -> bool {
        let node = &self.nodes[id as usize];
        if self.profile.changes {
            let members = self.oracle.configuration();
            return match (members, node.incarnation()) {
                (None, _) => id < self.profile.founders,
                (Some(members), Some(own)) => members.names(NodeId(id), own),
                (Some(members), None) => members.member(NodeId(id)).is_some() && !self.has_lost_disk(id),
            };
        }
        match node.damage.out {
            None => true,
            Some(Out::Wiped) => {
                let incarnation = node.process.as_ref().map(|process| process.writer.wal().meta().incarnation);
                self.oracle.formed.is_none() || incarnation.is_some_and(|own| self.oracle.is_member(id, own))
            }
            Some(Out::Off | Out::Forgetful) => false,
        }
    }

    pub fn rot(&mut self, id: u32, file: &str, offset: u64, seed: u64) {
        let may = self.may_harm(id);
        let node = &mut self.nodes[id as usize];
        if !may || node.damage.astray {
            return;
        }
        let Some(in_last_write) = node.disk.rot(&Path::new(DATA).join(file), offset, seed) else { return };
        engine::mark!("simulation: rot");
        node.damage.harm(file);
        if in_last_write && is_log(file) {
            node.damage.uncovered = Some(node.written());
        }
    }

    pub fn misdirect(&mut self, id: u32, seed: u64) {
        let may = self.may_harm(id);
        let node = &mut self.nodes[id as usize];
        if may && !node.damage.harmed {
            node.disk.misdirect(seed);
            (node.damage.harmed, node.damage.astray) = (true, true);
        }
    }

    /// A node's disk has been written to.
    pub fn note_written_pages(&mut self, id: u32) {
        let node = &mut self.nodes[id as usize];
        if let Some(path) = node.disk.take_astray() {
            engine::mark!("simulation: page astray");
            let file = path.file_name().expect("it is a file's").to_string_lossy().into_owned();
            node.damage.harm(&file);
            if is_log(&file) {
                node.damage.uncovered = Some(node.written());
            }
        } else if node.damage.uncovered.is_some_and(|written| node.written() > written) {
            node.damage.uncovered = None;
        }
    }

    /// The cluster counts with a disk of this node that is no more.
    pub fn has_lost_disk(&self, id: u32) -> bool {
        self.profile.changes && self.nodes[id as usize].damage.out == Some(Out::Wiped)
    }

    /// Where lost disks are replaced: a member's disk may be lost while all others are whole and nobody comes or goes.
    fn may_lose(&self, id: u32) -> bool {
        let Some(members) = self.oracle.configuration().filter(|members| members.voters.len() >= 3) else {
            return false;
        };
        let is_here = |voter: &Member| self.nodes[voter.id.0 as usize].incarnation() == Some(voter.incarnation);
        members.learners.is_empty()
            && members.is_voter(NodeId(id))
            && self.is_settled(&members)
            && members.voters.iter().all(|voter| is_here(voter) && !self.has_lost_disk(voter.id.0))
    }

    /// Whether these are the members to every node.
    fn is_settled(&self, members: &Configuration) -> bool {
        let mut rafts = self.nodes.iter().filter_map(|node| node.process.as_ref()?.replica.raft());
        rafts.all(|raft| **raft.configuration() == *members)
    }

    /// Whether some lost disk may be found.
    pub fn has_lost_and_kept(&self) -> bool {
        self.nodes.iter().any(|node| node.damage.lost.is_some())
    }

    /// A disk that was lost is found, and its node starts with it again. It is a member still, or was replaced by now.
    pub fn find_lost_disk(&mut self) {
        let is_settled = self.oracle.configuration().is_some_and(|members| self.is_settled(&members));
        let Some(node) = self.nodes.iter_mut().find(|node| is_settled && node.damage.lost.is_some()) else { return };
        let (id, LostDisk { disk, memory }) = (node.id, node.damage.lost.take().expect("just seen"));
        engine::mark!("simulation: a lost disk is back");
        self.crash(id, true, Span::millis(100));
        let node = &mut self.nodes[id as usize];
        (node.disk, node.damage, node.former) = (disk, Damage::default(), None);
        node.empty_disk();
        self.oracle.remembers(id, memory);
    }

    /// A node that was removed, or whose disk is lost, has a new one.
    pub fn start_anew(&mut self, id: u32, back_after: Span) {
        self.crash(id, true, back_after);
        self.replace_disk(id);
        self.oracle.replaced(id);
        // Who names nobody that knows the cluster would form another one with them (C-17, C-40).
        let founders = &self.nodes[..self.profile.founders as usize];
        let knows = |node: &crate::node::Node| node.id != id && node.damage.out != Some(Out::Wiped);
        let must_join = id >= self.profile.founders || !founders.iter().any(knows);
        let node = &mut self.nodes[id as usize];
        node.former = None;
        node.joins = must_join || node.random.chance(500);
    }

    /// A new disk has become a member: the node counts again.
    pub fn note_replaced(&mut self, id: u32) {
        let node = &self.nodes[id as usize];
        let members = self.oracle.changed.as_ref();
        let votes = |own| members.is_some_and(|members| members.names(NodeId(id), own) && members.is_voter(NodeId(id)));
        if self.has_lost_disk(id) && node.incarnation().is_some_and(votes) {
            engine::mark!("simulation: a new disk votes");
            self.nodes[id as usize].damage = Damage::default();
        }
    }

    pub fn wipe(&mut self, id: u32, back_after: Span) {
        if self.profile.changes {
            if self.may_lose(id) {
                let former = self.former(id).filter(|_| self.random.chance(500));
                let lost = LostDisk { disk: self.nodes[id as usize].disk.clone(), memory: self.oracle.memory(id) };
                self.start_anew(id, back_after);
                if former.is_none() {
                    self.nodes[id as usize].damage.lost = Some(lost);
                } else {
                    // A start has found its data damaged, and set it aside: the cluster gives it a new copy at once (C-34).
                    engine::mark!("simulation: damage set aside");
                    self.nodes[id as usize].former = former;
                }
            }
            return;
        }
        if self.may_harm(id) && self.may_replace(id) {
            self.crash(id, true, back_after);
            self.replace_disk(id);
        }
    }

    pub fn back_up(&mut self, id: u32, seed: u64) {
        let node = &mut self.nodes[id as usize];
        let copy = node.disk.duplicate();
        copy.power_cut(seed);
        copy.set_free_space(None);
        node.damage.backup = Some(copy);
    }

    /// Whether it may be that a node starts again with the disk of its backup.
    pub fn may_restore(&self, id: u32) -> bool {
        let damage = &self.nodes[id as usize].damage;
        damage.backup.is_some() && !damage.harmed && self.may_harm(id) && self.others_hold(id)
    }

    /// The node starts again with the disk of its backup, unless that breaks what no cluster can bear.
    pub fn restore(&mut self, id: u32, back_after: Span) {
        self.roll_back(id, back_after, false);
    }

    /// The same without a new start: the machine is reverted with its memory (C-78).
    pub fn revert(&mut self, id: u32) {
        if self.phase == Phase::Safety {
            self.roll_back(id, Span::millis(1), true);
        }
    }

    fn roll_back(&mut self, id: u32, back_after: Span, resumes: bool) {
        let may = self.may_restore(id);
        let Some(backup) = self.nodes[id as usize].damage.backup.take().filter(|_| may) else { return };
        let options = self.nodes[id as usize].wal_options(&self.profile);
        let opened = open(backup.duplicate(), options);
        let Storage { recovered, starts, .. } = opened.unwrap_or_else(|error| {
            violated("a node finds its disk as it left it", id, format!("in a backup: {error:?}"))
        });
        let hard_state = recovered.log.hard_state;
        let keeps_vote = self.oracle.keeps_vote(id, hard_state.term.0, hard_state.vote);
        let running = self.nodes[id as usize].process.as_ref().and_then(|process| process.starts.own().now());
        let is_bearable = match resumes {
            true => keeps_vote && running == starts.own().now(),
            false => keeps_vote || self.is_outrun(id, starts.own()),
        };
        if recovered.format.is_some() && is_bearable {
            engine::mark!("simulation: disk restored from a backup");
            self.crash(id, true, back_after);
            let node = &mut self.nodes[id as usize];
            (node.disk, node.resumes) = (backup, resumes);
            if resumes {
                engine::mark!("simulation: machine reverted within a start");
            }
            self.forgets(id);
            if !keeps_vote {
                self.oracle.forgets_votes(id);
            }
        }
    }

    /// Whether all others know of a later start of the node than its disk: they refuse it, so that it cannot vote again (C-38).
    fn is_outrun(&self, id: u32, life: &Life) -> bool {
        let knows = |node: &crate::node::Node| {
            let seen = node.process.as_ref().map_or(&[][..], |process| process.starts.seen());
            seen.iter().any(|seen| seen.node == NodeId(id) && !life.includes(seen.start))
        };
        self.nodes.iter().filter(|node| node.id != id).all(knows)
    }

    /// Before a start: what the last write of the log brought may be gone, and the node cannot notice.
    pub fn examine(&mut self, id: u32) {
        if self.nodes[id as usize].damage.uncovered.take().is_none() {
            return;
        }
        let options = self.nodes[id as usize].wal_options(&self.profile);
        let disk = self.nodes[id as usize].disk.duplicate();
        disk.set_free_space(None);
        let Ok(Storage { recovered, .. }) = open(disk, options) else { return };
        let hard_state = recovered.log.hard_state;
        let keeps_vote = self.oracle.keeps_vote(id, hard_state.term.0, hard_state.vote);
        if keeps_vote && recovered.log.last.id.index.0 >= self.oracle.durable(id) {
            return;
        }
        engine::mark!("simulation: the last write of a log is lost");
        if keeps_vote && self.others_hold(id) {
            self.forgets(id);
        } else {
            self.nodes[id as usize].damage.out = Some(Out::Off);
        }
    }

    /// A start has refused the disk of a node that was harmed.
    pub fn refused(&mut self, id: u32) {
        engine::mark!("simulation: damage refused");
        self.nodes[id as usize].damage.out = Some(Out::Off);
        let is_forming = self.oracle.formed.is_none();
        if self.may_replace(id) && (is_forming || self.random.chance(500)) {
            self.replace_disk(id);
            self.queue.after(Span::millis(self.random.between(10, 1_000)), Event::Boot { node: id });
        }
    }

    /// Whose disk this was, if a file still says it.
    pub fn former(&self, id: u32) -> Option<(ClusterId, Incarnation)> {
        wal::whose(&Disk::virtual_(self.nodes[id as usize].disk.clone()), Path::new(DATA))
    }

    /// Some disk must know that there is a cluster.
    fn may_replace(&self, id: u32) -> bool {
        let wiped = |node: &&crate::node::Node| node.id != id && node.damage.out == Some(Out::Wiped);
        self.nodes.iter().filter(wiped).count() + 1 < self.nodes.len()
    }

    fn replace_disk(&mut self, id: u32) {
        engine::mark!("simulation: disk replaced");
        let node = &mut self.nodes[id as usize];
        node.disk = VirtualDisk::new();
        node.empty_disk();
        node.damage = Damage { out: Some(Out::Wiped), ..Damage::default() };
        self.oracle.wiped(id);
    }

    fn forgets(&mut self, id: u32) {
        self.nodes[id as usize].damage.out = Some(Out::Forgetful);
        self.oracle.forgets(id);
    }

    /// Whether a majority, without this node, holds all that it does.
    fn others_hold(&self, id: u32) -> bool {
        let holds = |node: &&crate::node::Node| {
            node.id != id && !node.damage.is_harmed() && self.oracle.holds_all_of(node.id, id)
        };
        self.nodes.iter().filter(holds).count() > self.nodes.len() / 2
    }
}

fn is_log(file: &str) -> bool {
    file.starts_with("log-")
}
