//! Persistent disk damage: bit rot, misdirected writes, wiped disks and disks restored from a backup.
//!
//! In normal mode, no more disks are damaged than the cluster can tolerate, so the last good copy of any data is never lost. A node
//! cannot detect two kinds of damage: rot in its log's last write (C-3) and a stale disk. These are injected only if no vote is lost
//! and the other nodes that hold all the lost entries form a majority. With `--beyond`, any disk may be damaged. Even then at least
//! one disk is not wiped, because otherwise no node would know that a cluster existed.

use std::collections::BTreeSet;
use std::path::Path;

use base::disk::VirtualDisk;
use base::time::{Span, Time};
use engine::limits::WAITING_KEPT_MS;
use engine::node::startup::Storage;
use protocol::configuration::Configuration;
use protocol::format::{Life, Member};
use protocol::{ClusterId, Incarnation, Index, NodeId};
use storage::wal;

use crate::node::{DATA, Node, open};
use crate::oracle::{Memory, violated};
use crate::phases::Phase;
use crate::world::{Event, World};

#[derive(Default)]
pub struct Damage {
    /// Some data on the disk may differ from what was written, so the node may refuse to start.
    pub harmed: bool,
    /// Files damaged since the node last started successfully. Damaged snapshots stay listed for as long as they exist.
    files: BTreeSet<String>,
    /// Only one snapshot holds the state that precedes the log, so there is no fallback. Set when the log is restarted
    /// at a snapshot, a damaged snapshot is set aside, or the fallback yields. Cleared when the next snapshot is taken.
    pub is_covered_once: bool,
    /// The last snapshot for which the node has begun to give up all others.
    pub only_snapshot: Index,
    /// The node has started successfully, so both meta files exist. Before that, a power cut may have come between writing the two files.
    has_meta_twins: bool,
    /// A write went, or will go, to the wrong offset. Stale bytes may then look valid, so this disk gets no further damage.
    astray: bool,
    /// The number of bytes written to the log when its last write was damaged. Until another `Batch` record is written, recovery treats
    /// the damage as a torn tail (C-3).
    uncovered: Option<u64>,
    pub out: Option<Out>,
    pub backup: Option<VirtualDisk>,
    /// The node's previous disk, which may be found again later.
    lost: Option<LostDisk>,
    /// A lost disk has returned, but until this time a leader may still replace it with the disk that stood in for it
    /// (C-33).
    may_be_replaced_until: Time,
}

/// A disk that its node has lost, with the oracle's record of that disk.
struct LostDisk {
    disk: VirtualDisk,
    memory: Memory,
}

/// The reason why a node no longer participates in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Out {
    /// The node stays down: its disk was refused (exit code 78), or has lost data that the other nodes rely on.
    Off,
    /// The node has a new disk. Peers that know its previous disk refuse it (C-17).
    Wiped,
    /// The node runs but has lost entries that it acknowledged, so its leader does not catch it up.
    Forgetful,
}

impl Damage {
    /// The state of a disk that has been replaced by a copy, which may have only one snapshot.
    pub fn of_copy() -> Damage {
        Damage { out: Some(Out::Forgetful), is_covered_once: true, ..Damage::default() }
    }

    /// Whether a start has repaired or dropped every damaged file.
    pub fn is_repaired(&self) -> bool {
        self.files.is_empty() && !self.astray
    }

    /// Whether the disk counts as one of the failures that the cluster must tolerate.
    pub fn is_harmed(&self) -> bool {
        self.harmed || self.out.is_some()
    }

    /// Whether the damage justifies the node's refusal to start. A node must tolerate one damaged meta file once both copies exist. It
    /// must also tolerate one damaged snapshot, if the previous snapshot and the log can replace it.
    pub fn excuses_refusal(&self) -> bool {
        let harmed = |kind: &str| self.files.iter().filter(|file| file.starts_with(kind)).count();
        harmed("log-") > 0
            || harmed("meta-") > usize::from(self.has_meta_twins)
            || harmed("snapshot-") > usize::from(!self.is_covered_once)
    }

    /// Records a successful startup, after which the log is valid and the meta files are equal. If recovery set aside a damaged snapshot or
    /// dropped a damaged log segment (C-34), the node has no fallback snapshot until it takes the next one.
    pub fn started(&mut self, disk: &VirtualDisk) {
        let there = |file: &String| disk.files().iter().any(|(path, _)| path == &Path::new(DATA).join(file));
        self.is_covered_once |= self.files.iter().any(|file| file.starts_with("log-"));
        self.files.retain(|file| file.starts_with("snapshot-"));
        let before = self.files.len();
        self.files.retain(there);
        self.is_covered_once |= self.files.len() < before;
        self.has_meta_twins = true;
    }

    /// Notes a damaged file. An unfinished snapshot is recorded under its final name.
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
    /// Whether a node's disk may be damaged, or damaged further.
    pub fn may_harm(&self, id: u32) -> bool {
        if self.profile.pair {
            return self.can_spare(id);
        }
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
                self.oracle.formed.is_none() || node.incarnation().is_some_and(|own| self.oracle.is_member(id, own))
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
        base::mark!("simulation: rot");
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

    /// Checks for a misdirected write after a node has written to its disk.
    pub fn note_written_pages(&mut self, id: u32) {
        let node = &mut self.nodes[id as usize];
        if let Some(path) = node.disk.take_misdirected() {
            base::mark!("simulation: page astray");
            let file = path.file_name().expect("it is a file's").to_string_lossy().into_owned();
            if crate::verbose() {
                println!("             a write to {file} of node {id} was misdirected");
            }
            node.damage.harm(&file);
            if is_log(&file) {
                node.damage.uncovered = Some(node.written());
            }
        } else if node.damage.uncovered.is_some_and(|written| node.written() > written) {
            node.damage.uncovered = None;
        }
    }

    /// Whether the cluster's configuration still names a disk that this node has lost.
    pub fn has_lost_disk(&self, id: u32) -> bool {
        self.profile.changes && self.nodes[id as usize].damage.out == Some(Out::Wiped)
    }

    /// Whether a member may lose its disk in a run with membership changes. All other disks must be intact and no change in progress.
    fn may_lose(&self, id: u32) -> bool {
        let Some(members) = self.oracle.configuration().filter(|members| members.voters.len() >= 3) else {
            return false;
        };
        let is_here = |voter: &Member| {
            let node = &self.nodes[voter.id.0 as usize];
            node.incarnation() == Some(voter.incarnation) && node.damage.may_be_replaced_until <= self.queue.now()
        };
        members.learners.is_empty()
            && members.is_voter(NodeId(id))
            && self.is_settled(&members)
            && members.voters.iter().all(|voter| is_here(voter) && !self.has_lost_disk(voter.id.0))
    }

    /// Whether every running node has `members` as its configuration.
    fn is_settled(&self, members: &Configuration) -> bool {
        let mut rafts = self.nodes.iter().filter_map(Node::raft);
        rafts.all(|raft| **raft.configuration() == *members)
    }

    /// Whether any node has a lost disk that can be found again.
    pub fn has_lost_and_kept(&self) -> bool {
        self.nodes.iter().any(|node| node.damage.lost.is_some())
    }

    /// Restarts a node with the disk that it lost earlier. That disk may still be a member, or may have been replaced meanwhile.
    pub fn find_lost_disk(&mut self) {
        let is_settled = self.oracle.configuration().is_some_and(|members| self.is_settled(&members));
        let Some(node) = self.nodes.iter_mut().find(|node| is_settled && node.damage.lost.is_some()) else { return };
        let (id, LostDisk { disk, memory }) = (node.id, node.damage.lost.take().expect("just seen"));
        base::mark!("simulation: a lost disk is back");
        self.crash(id, true, Span::millis(100));
        let node = &mut self.nodes[id as usize];
        let may_be_replaced_until = self.queue.now() + Span::millis(WAITING_KEPT_MS);
        (node.disk, node.damage, node.former) = (disk, Damage { may_be_replaced_until, ..Damage::default() }, None);
        node.empty_disk();
        self.oracle.remembers(id, memory);
    }

    /// Gives an empty disk to a node that was removed or has lost its disk.
    pub fn start_anew(&mut self, id: u32, back_after: Span) {
        self.crash(id, true, back_after);
        self.replace_disk(id);
        self.oracle.replaced(id);
        // If no configured peer knows the cluster, start in join mode. Otherwise these nodes would form a second cluster (C-17, C-40).
        let founders = &self.nodes[..self.profile.founders as usize];
        let knows = |node: &Node| node.id != id && node.damage.out != Some(Out::Wiped);
        let must_join = id >= self.profile.founders || !founders.iter().any(knows);
        let node = &mut self.nodes[id as usize];
        node.former = None;
        node.joins = must_join || node.random.chance(500);
    }

    /// Clears a node's damage once the node has become a voter with its new disk.
    pub fn note_replaced(&mut self, id: u32) {
        let node = &self.nodes[id as usize];
        let members = self.oracle.changed.as_ref();
        let votes = |own| members.is_some_and(|members| members.names(NodeId(id), own) && members.is_voter(NodeId(id)));
        if self.has_lost_disk(id) && node.incarnation().is_some_and(votes) {
            base::mark!("simulation: a new disk votes");
            // The new disk still has only the snapshots that it has got since.
            let Damage { is_covered_once, only_snapshot, .. } = node.damage;
            self.nodes[id as usize].damage = Damage { is_covered_once, only_snapshot, ..Damage::default() };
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
                    // Models a node that found its data damaged at startup and set it aside. The cluster then sends it a new copy at once
                    // (C-34).
                    base::mark!("simulation: damage set aside");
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

    /// Whether a node may be restarted from its backup.
    pub fn may_restore(&self, id: u32) -> bool {
        let damage = &self.nodes[id as usize].damage;
        damage.backup.is_some() && !damage.harmed && self.may_harm(id) && self.others_hold(id)
    }

    /// Restarts a node from its backup, unless the rollback could lose a committed entry or let the node vote twice in a term.
    pub fn restore(&mut self, id: u32, back_after: Span) {
        self.roll_back(id, back_after, false);
    }

    /// Like [`Self::restore`], but the node records no restart, as if a VM were reverted together with its memory (C-78).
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
        if recovered.identity.is_some() && is_bearable {
            base::mark!("simulation: disk restored from a backup");
            self.crash(id, true, back_after);
            let node = &mut self.nodes[id as usize];
            (node.disk, node.resumes) = (backup, resumes);
            if resumes {
                base::mark!("simulation: machine reverted within a start");
            }
            self.forgets(id);
            if !keeps_vote {
                self.oracle.forgets_votes(id);
            }
        }
    }

    /// Whether `life`, a backup's list of this node's restarts, lacks a restart known to each other node. If so, they all refuse the backup
    /// as stale, and the node cannot vote twice (C-38).
    fn is_outrun(&self, id: u32, life: &Life) -> bool {
        let knows = |node: &Node| {
            let seen = node.process.as_ref().map_or(&[][..], |process| process.starts.seen());
            seen.iter().any(|seen| seen.node == NodeId(id) && !life.includes(seen.start))
        };
        self.nodes.iter().filter(|node| node.id != id).all(knows)
    }

    /// Checks, before a node starts, whether rot has destroyed its log's last write. The node itself cannot detect this.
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
        base::mark!("simulation: the last write of a log is lost");
        if keeps_vote && self.others_hold(id) {
            self.forgets(id);
        } else if self.profile.pair {
            // The other member has every committed entry, and no vote counts without its own.
            self.forgets(id);
            self.oracle.forgets_votes(id);
        } else {
            self.nodes[id as usize].damage.out = Some(Out::Off);
        }
    }

    /// Handles a node that refused to start on its damaged disk.
    pub fn refused(&mut self, id: u32) {
        base::mark!("simulation: damage refused");
        if self.profile.pair {
            return self.renew_member(id);
        }
        self.nodes[id as usize].damage.out = Some(Out::Off);
        let is_forming = self.oracle.formed.is_none();
        if self.may_replace(id) && (is_forming || self.random.chance(500)) {
            self.replace_disk(id);
            self.queue.after(Span::millis(self.random.between(10, 1_000)), Event::Boot { node: id });
        }
    }

    /// Returns the cluster id and disk id of a node's disk, if any file still records them.
    pub fn former(&self, id: u32) -> Option<(ClusterId, Incarnation)> {
        wal::directory_identity(&self.nodes[id as usize].files(), Path::new(DATA)).ok().flatten()
    }

    /// Whether a node's disk may be wiped. At least one disk must keep a record of the cluster.
    fn may_replace(&self, id: u32) -> bool {
        let wiped = |node: &&Node| node.id != id && node.damage.out == Some(Out::Wiped);
        self.nodes.iter().filter(wiped).count() + 1 < self.nodes.len()
    }

    fn replace_disk(&mut self, id: u32) {
        base::mark!("simulation: disk replaced");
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

    /// Whether a majority that excludes this node holds all of this node's entries.
    fn others_hold(&self, id: u32) -> bool {
        let holds = |node: &&Node| node.id != id && !node.damage.is_harmed() && self.oracle.holds_all_of(node.id, id);
        self.nodes.iter().filter(holds).count() > self.nodes.len() / 2
    }
}

fn is_log(file: &str) -> bool {
    file.starts_with("log-")
}
