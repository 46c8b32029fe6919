//! Data directories that are copied file by file while their nodes run, and later put back (C-280).
//!
//! A copy has the segments and snapshots of the moment at which the copying began, and the end mark of the moment at
//! which it is put back. Any number of nodes may be replaced by their copies, as long as each committed entry stays on
//! some disk. Every committed entry is then one that the rule covers, so the oracle's usual checks demand them all.

use std::path::Path;

use base::disk::{Disk, VirtualDisk};
use base::time::Span;
use engine::node::startup::Storage;
use protocol::Index;

use crate::node::{DATA, open};
use crate::oracle::violated;
use crate::world::World;

const END_MARK: &str = "log-end.mark";

impl World {
    /// Reads a node's log and snapshots, as the first part of a copy.
    pub fn begin_copy(&mut self, id: u32, seed: u64) {
        if self.nodes[id as usize].has_cluster() {
            self.back_up(id, seed);
        }
    }

    /// Completes the copies of the `nodes`, one bit for each, and restarts those nodes from them.
    pub fn put_copies_back(&mut self, nodes: u64, leader_back_after: Span) {
        // A leader would refuse a copy that lacks what the original has acknowledged to it (C-78).
        let leaders = Vec::from_iter(self.nodes.iter().filter(|node| node.leads()).map(|node| node.id));
        let has_copy = |id: &u32| nodes >> id & 1 == 1 && self.nodes[*id as usize].damage.backup.is_some();
        let copied = Vec::from_iter((0..self.profile.nodes).filter(has_copy));
        if copied.is_empty() {
            return;
        }
        for id in leaders {
            self.crash(id, false, leader_back_after);
        }
        for id in copied {
            let back_after = Span::millis(self.random.between(1, 500));
            self.crash(id, false, back_after);
            self.put_copy_back(id);
        }
    }

    /// Returns a copy of a stopped node's directory whose log and snapshots were read from `early`.
    pub fn complete_copy(&mut self, id: u32, early: &VirtualDisk) -> VirtualDisk {
        let late = self.nodes[id as usize].disk.duplicate();
        self.open_stopped(id, late.clone()).wal.mark_end().expect("the disk works");
        let has_early_meta = self.random.chance(300);
        let is_early = |name: &str| {
            name.starts_with("log-0") || name.starts_with("snapshot-") || has_early_meta && name.starts_with("meta-")
        };
        let copy = VirtualDisk::new();
        copy_files(early, &copy, is_early);
        copy_files(&late, &copy, |name| !is_early(name) && name != END_MARK);
        // A virtual disk tells files apart only by their numbers, so this one must not get the original's.
        let original =
            Disk::virtual_(late.clone()).open_to_read(&Path::new(DATA).join(END_MARK)).and_then(|file| file.id());
        let original = original.expect("the mark was just written");
        while copy_files(&late, &copy, |name| name == END_MARK) == Some(original.inode) {}
        copy
    }

    fn put_copy_back(&mut self, id: u32) {
        let early = self.nodes[id as usize].damage.backup.take().expect("the copying has begun");
        let copy = self.complete_copy(id, &early);
        let Storage { recovered, .. } = self.open_stopped(id, copy.duplicate());
        let log = recovered.log;
        // Terms and votes after the mark are not covered.
        let keeps_vote = self.oracle.keeps_vote(id, log.hard_state.term.0, log.hard_state.vote)
            || log.mark.is_some_and(|mark| self.oracle.promised(id) <= mark.term.0);
        if !keeps_vote || !self.stays_somewhere(id, &copy) {
            return;
        }
        base::mark!("simulation: a live copy is put back");
        if log.mark.is_some_and(|mark| log.last.id.index < mark.index.min(Index(self.oracle.commit_index()))) {
            base::mark!("simulation: a copy lacks committed entries");
        }
        self.nodes[id as usize].disk = copy;
        self.oracle.copied(id);
    }

    /// Whether the last committed entry, and so every earlier one, is in the copy or on another node's disk.
    fn stays_somewhere(&mut self, id: u32, copy: &VirtualDisk) -> bool {
        let index = self.oracle.commit_index();
        if index == 0 {
            return false;
        }
        let entry = self.oracle.committed(index).clone();
        (0..self.profile.nodes).any(|holder| {
            let disk = if holder == id { copy.duplicate() } else { self.nodes[holder as usize].disk.duplicate() };
            disk.power_cut(self.random.next());
            self.holds_after_boot(holder, disk, &entry)
        })
    }

    pub fn open_stopped(&mut self, id: u32, disk: VirtualDisk) -> Storage {
        let options = self.nodes[id as usize].wal_options(&self.profile);
        open(disk, options).unwrap_or_else(|error| violated("C-225: a live copy starts", id, format!("{error:?}")))
    }
}

/// Durably copies the selected files of the data directory. Returns the number of the last file that it has created.
fn copy_files(from: &VirtualDisk, to: &VirtualDisk, is_wanted: impl Fn(&str) -> bool) -> Option<u64> {
    let target = Disk::virtual_(to.clone());
    target.create_dir(Path::new(DATA)).expect("the disk works");
    let mut last = None;
    for (path, _) in from.files() {
        let name = path.file_name().and_then(|name| name.to_str()).expect("it is a file's");
        // Files that only hold space are large, and are made again.
        if !is_wanted(name) || engine::node::only_holds_space(name) {
            continue;
        }
        let _ = target.unlink(&path);
        let file = target.create(&path).expect("the disk works");
        file.write_at(0, &from.contents(&path).expect("it is listed"))
            .and_then(|()| file.sync())
            .expect("it has space");
        last = file.id().ok().map(|id| id.inode);
    }
    target.sync_dir(Path::new(DATA)).expect("the disk works");
    last
}
