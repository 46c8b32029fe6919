//! Expensive checks that run rarely: durability on copies of the disks, and the final state.

use std::collections::BTreeSet;

use base::disk::VirtualDisk;
use engine::node::startup::Storage;
use kv::Pinned;
use protocol::configuration::Configuration;
use protocol::message::{Envelope, Message};
use protocol::{Entry, Index, Position};
use storage::wal::{LogReader, ReadResult};

use crate::connections::Connections;
use crate::model::Stored;
use crate::node::open;
use crate::oracle::violated;
use crate::runs::Summary;
use crate::world::World;

impl World {
    /// Simulates a power cut on copies of all disks and checks that a majority still holds the committed entry (I-8).
    pub fn check_durable(&mut self, seen_by: u32, index: u64) {
        let entry = self.oracle.committed(index).clone();
        let mut holders = Vec::new();
        for id in 0..self.profile.nodes {
            if self.oracle.held_before_copy(id, index) {
                holders.push(id);
                continue;
            }
            if self.nodes[id as usize].damage.is_harmed() || self.has_lost_disk(id) {
                holders.extend(self.oracle.held(id, &entry).then_some(id));
                continue;
            }
            let disk = self.nodes[id as usize].disk.duplicate();
            disk.power_cut(self.random.next());
            disk.set_free_space(None);
            holders.extend(self.holds_after_boot(id, disk, &entry).then_some(id));
        }
        // A leader uses its newest configuration, which may be uncommitted. Its majorities overlap those of the committed configuration.
        let committed = self.oracle.configuration().expect("something is committed");
        let raft = self.nodes[seen_by as usize].raft();
        let in_force = raft.map(|raft| (**raft.configuration()).clone());
        let is_held = |members: &Configuration| {
            let held = members.voters.iter().filter(|voter| holders.contains(&voter.id.0)).count();
            held > members.voters.len() / 2
        };
        if !is_held(&committed) && !in_force.is_some_and(|members| is_held(&members)) {
            violated(
                "what is committed is durable on a majority",
                seen_by,
                format!("{:?} on {holders:?}", entry.header.id),
            );
        }
    }

    pub fn holds_after_boot(&mut self, id: u32, disk: VirtualDisk, entry: &Entry) -> bool {
        let options = self.nodes[id as usize].wal_options(&self.profile);
        let Storage { wal, recovered, .. } = match open(disk, options) {
            Ok(opened) => opened,
            Err(error) => violated("a node finds its disk as it left it", id, format!("{error:?}")),
        };
        let index = entry.header.id.index;
        // The contents of a snapshot are compared with the committed state when the snapshot is loaded.
        let covered = recovered.snapshot.is_some_and(|file| file.position.id.index >= index);
        covered || whole_log(&wal.reader(), recovered.log.base).iter().any(|held| held == entry)
    }

    /// Checks that the term, vote and log position in a message would survive a power cut at its sender right now (I-7, I-23).
    pub fn check_promise_on_disk(&mut self, envelope: &Envelope) {
        let id = envelope.from.0;
        if self.nodes[id as usize].damage.is_harmed() {
            return;
        }
        let (vote, matched) = match &envelope.message {
            Message::RequestVoteReply { granted: true } => (Some(envelope.to), Index(0)),
            Message::RequestVote { .. } => (Some(envelope.from), Index(0)),
            Message::AppendReply(reply) => (None, reply.matched),
            _ => return,
        };
        let disk = self.nodes[id as usize].disk.duplicate();
        disk.power_cut(self.random.next());
        disk.set_free_space(None);
        let options = self.nodes[id as usize].wal_options(&self.profile);
        let Storage { recovered, .. } = match open(disk, options) {
            Ok(opened) => opened,
            Err(error) => violated("a node finds its disk as it left it", id, format!("{error:?}")),
        };
        base::mark!("simulation: promise compared with the disk");
        let held = recovered.log.hard_state;
        if held.term < envelope.term || (held.term == envelope.term && vote.is_some() && held.vote != vote) {
            violated("I-7: terms and votes are durable when they are told", id, format!("{held:?}, {envelope:?}"));
        }
        if recovered.log.last.id.index < matched {
            let text = format!("{matched:?} told, {:?} held", recovered.log.last.id);
            violated("I-23: what is acknowledged is durable", id, text);
        }
    }

    /// Checks that a node's state equals the result of applying the committed log, with each session sequence number executed once (I-13).
    pub fn check_state(&self, id: u32) {
        let process = self.nodes[id as usize].running();
        let mut reader = process.replica.store().reader();
        let pinned = reader.pin();
        let applied = pinned.applied().0;
        let mut expected = self.oracle.model.range_at(b"", applied);
        for item in pinned.range(b"", None) {
            let (key, stored) = expected.next().unzip();
            let versioned = item.versioned;
            let same = |stored: &Stored| {
                let theirs = (versioned.revision.0, versioned.create_revision.0, versioned.version);
                stored.value == versioned.value && (stored.revision, stored.create_revision, stored.version) == theirs
            };
            if key.is_none_or(|key| key != item.key) || !stored.is_some_and(same) {
                violated("I-13: a snapshot is the state at its index", id, format!("{item:?} at {applied}"));
            }
        }
        if let Some((key, _)) = expected.next() {
            violated("I-13: a snapshot is the state at its index", id, format!("{key:?} is missing at {applied}"));
        }
        self.check_history(id, &pinned, crate::memory::shed(process.replica.store()));
    }

    /// Checks that a node's history has the model's bounds, its state at the compaction revision, and its changes since then (C-80).
    /// The history of a node that has discarded changes for lack of memory begins at `shed` instead (C-99).
    fn check_history(&self, id: u32, pinned: &Pinned<'_>, shed: u64) {
        let (model, applied) = (&self.oracle.model, pinned.applied().0);
        let is_right = match (pinned.history(), model.history.at(applied)) {
            (Some(history), Some(mut bounds)) => {
                bounds.compacted = bounds.compacted.max(shed);
                let oldest = history.at(history.bounds().compacted).ok().map(|state| state.range(b"", None).collect());
                let changes: BTreeSet<_> = history.changes().map(|change| (change.key(), change.revision.0)).collect();
                history.bounds().compacted.0 == bounds.compacted
                    && oldest == bounds.items(model, b"", bounds.compacted)
                    && changes == model.changed(b"", b"", bounds.first() - 1, applied).collect()
            }
            (history, bounds) => history.is_none() && bounds.is_none(),
        };
        if !is_right {
            violated(
                "C-80: a node's history is that of the log",
                id,
                format!("at {applied}, {:?}", model.history.at(applied)),
            );
        }
    }

    pub fn check_the_end(&mut self) {
        self.oracle.check_never();
        self.oracle.check_history();
        for id in 0..self.profile.nodes {
            if self.nodes[id as usize].process.is_some() {
                self.check_state(id);
            }
        }
        if !self.profile.beyond {
            self.check_equal();
        }
    }

    fn check_equal(&mut self) {
        self.check_counters();
        let able = self.nodes.iter().filter(|node| self.can_run(node.id));
        let digests: Vec<u64> =
            able.filter_map(|node| node.process.as_ref()).map(|process| process.replica.store().digest()).collect();
        if digests.iter().any(|digest| *digest != digests[0]) {
            violated("equal logs make equal digests", u32::MAX, format!("{digests:?}"));
        }
        let all: Vec<(Vec<u8>, u64)> =
            self.oracle.model.all().map(|(key, stored)| (key.clone(), stored.revision)).collect();
        for node in self.nodes.iter().filter(|node| self.can_run(node.id)) {
            let process = node.process.as_ref().expect("all that can run do so at the end");
            let mut reader = process.replica.store().reader();
            let pinned = reader.pin();
            let held: Vec<(Vec<u8>, u64)> =
                pinned.range(b"", None).map(|item| (item.key.to_vec(), item.versioned.revision.0)).collect();
            if held != all || process.replica.store().keys() != all.len() as u64 {
                violated(
                    "equal logs make equal states",
                    node.id,
                    format!("{} keys, expected {}", held.len(), all.len()),
                );
            }
            for (key, _) in &all {
                let (found, stored) = (pinned.get(key), self.oracle.model.at(key, u64::MAX));
                if found.map(|found| found.value.to_vec()) != stored.map(|stored| stored.value.clone()) {
                    violated("equal logs make equal states", node.id, String::from_utf8_lossy(key));
                }
            }
        }
        let index = self.oracle.commit_index();
        self.check_durable(0, index);
    }

    pub fn connections(&self) -> Vec<Option<&Connections>> {
        self.nodes.iter().map(|node| node.process.as_ref().map(|process| &process.connections)).collect()
    }

    pub fn summary(&self) -> Summary {
        let mut summary = Summary {
            trace: self.trace,
            events: self.events,
            simulated: self.elapsed(),
            safety: self.safety,
            completed_in_safety: self.completed_in_safety,
            committed: self.oracle.commit_index(),
            leader_changes: self.oracle.leaders().saturating_sub(1),
            features: self.features(),
            ..Summary::default()
        };
        for client in &self.clients {
            summary.executed += client.tally.executed;
            summary.read += client.tally.read;
            summary.unknown += client.tally.unknown;
            summary.not_executed += client.tally.not_executed;
            summary.copies += client.tally.copies;
            summary.asked_about += client.tally.asked_about;
            summary.told += client.tally.told;
            summary.resets += client.tally.resets;
        }
        let counters = self.counters();
        (summary.increments, summary.counters_exact) = (counters.times(), counters.is_exact());
        summary
    }
}

/// Reads all log entries after `base`, using the code path that serves lagging peers.
pub fn whole_log(reader: &LogReader, base: Position) -> Vec<Entry> {
    let mut log: Vec<Entry> = Vec::new();
    loop {
        let previous = log.last().map_or(base.id, |entry| entry.header.id);
        let chain = Some(log.last().map_or(base.chain, |entry| entry.header.chain));
        match reader.read(previous.index.next(), 1 << 20, previous, chain) {
            Ok(ReadResult::Entries(entries)) if !entries.is_empty() => log.extend(entries),
            _ => return log,
        }
    }
}
