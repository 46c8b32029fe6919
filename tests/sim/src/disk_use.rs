//! Checks the rule for disk space (C-41b) against the files on the simulated disks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use base::time::{Span, Time};
use engine::limits;
use protocol::Index;
use storage::snapshot::verify_stream;
use storage::space::Sizes;
use storage::wal::RECORDS_AT;

use crate::node::{DATA, Node};
use crate::oracle::violated;
use crate::profile::Profile;
use crate::world::World;

/// The number of checks in a row for which the files may exceed a bound. The rule acts only at a check, and a snapshot
/// takes a few more. It is also longer than the pause after which an idle node takes a snapshot.
const CHECKS_TOLERATED: u32 = 20;
/// The meta files, the start history, and the headers of the snapshots.
const SMALL_FILES_BYTES: u64 = 48 * 1024;

/// The state that the checks keep for one process.
#[derive(Default)]
pub struct DiskUse {
    checks_above_bound: u32,
    /// The end of the log when the files last exceeded their bound with an excuse, or because the bound had dropped.
    /// The bound drops when the state shrinks, and when the node comes to rest.
    excused_through: Option<Index>,
    /// The bytes that the log had written at the last check.
    written: u64,
    /// The bound at the last check.
    bound: u64,
    checks_at_rest: u32,
    /// The snapshot that is being read back.
    reading_back: Option<Index>,
    /// A snapshot that was damaged before its read-back began.
    damaged: Option<Index>,
    /// The bytes that the log wrote while each snapshot on the disk was being taken, by the snapshot's final path.
    written_during: BTreeMap<PathBuf, u64>,
    /// When the last snapshot failed, by the node's clock, and the pause that follows.
    failure: Option<(Time, Span)>,
}

impl DiskUse {
    pub fn note_failed_snapshot(&mut self, now: Time) {
        self.failure = Some((now, Span::millis(limits::SNAPSHOT_RETAKE_MS)));
    }

    pub fn note_space_is_back(&mut self) {
        if let Some((_, pause)) = &mut self.failure {
            *pause = Span::millis(limits::SNAPSHOT_RETAKE_WITH_SPACE_MS);
        }
    }

    /// Whether the node is at work on an excess that arose with an excuse. Freeing it takes a snapshot past those
    /// entries and a read-back, for which a slow worker needs any number of checks. This ends with the last snapshot
    /// that is not past them, so it does not cover the cycles that follow.
    fn is_clearing_backlog(&self, files: &[(PathBuf, u64)], is_fetching: bool) -> bool {
        let Some(excused_through) = self.excused_through else { return false };
        let first_and_last = snapshot_path(Index(0))..=snapshot_path(excused_through);
        let has_backlog = files.iter().any(|(path, _)| first_and_last.contains(path));
        let is_at_work = self.reading_back.is_some() || files.iter().any(|(path, _)| is_being_taken(path));
        // The next snapshot waits for the end of a fetch, even of one that the log has overtaken.
        has_backlog && (is_at_work || is_fetching)
    }

    /// Notes the growth of the log since the last check. Returns by how much the log has outrun the snapshots in
    /// `files`. The bounds assume that a snapshot is written twice as fast as the log, which `Pace` sees to. A
    /// simulated worker has a fixed rate and may stall, so it can be slower.
    fn outrun(&mut self, files: &[(PathBuf, u64)], growth: u64, state: u64) -> u64 {
        self.written_during.retain(|snapshot, _| files.iter().any(|(path, _)| path.with_extension("") == *snapshot));
        for (path, _) in files.iter().filter(|(path, _)| is_being_taken(path)) {
            *self.written_during.entry(path.with_extension("")).or_default() += growth;
        }
        self.written_during.values().map(|bytes| bytes.saturating_sub(state / 2)).sum()
    }
}

/// These paths sort as their indexes do.
fn snapshot_path(last: Index) -> PathBuf {
    Path::new(DATA).join(format!("snapshot-{:016x}", last.0))
}

fn is_being_taken(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "taking")
}

/// The last index and the full size of the snapshot, if `path` names one that is partly received.
fn offer_of(path: &Path) -> Option<(Index, u64)> {
    let name = path.file_name()?.to_str()?.strip_prefix("snapshot-")?.strip_suffix(".receiving")?;
    let mut numbers = name.split('-').map(|digits| u64::from_str_radix(digits, 16).ok());
    Some((Index(numbers.next()??), numbers.next()??))
}

/// The settings of the rule, in the proportions of the defaults as far as the profile allows.
pub fn sizes(profile: &Profile) -> Sizes {
    Sizes {
        segment: profile.segment_bytes,
        snapshot_log: profile.snapshot_log_bytes,
        log_reserve: profile.segment_bytes,
    }
}

/// The part of the bounds that does not depend on the state. With the default settings, it is about 256 MiB.
pub fn fixed_allowance(profile: &Profile) -> u64 {
    let Sizes { segment, snapshot_log, log_reserve } = sizes(profile);
    2 * snapshot_log + 4 * segment + log_reserve + SMALL_FILES_BYTES
}

impl World {
    /// Checks the size of a node's files. Call this whenever the node has checked them itself.
    pub fn check_disk_use(&mut self, id: u32) {
        let is_excused = self.may_exceed_bounds(id);
        let node = &mut self.nodes[id as usize];
        let files = node.disk.files();
        let own = files.iter().filter(|(path, _)| path.parent() == Some(Path::new(DATA)));
        let used: u64 = own.map(|(_, bytes)| bytes).sum();
        let written = node.written();
        let last = node.raft().map(|raft| raft.last().index);
        let process = node.process.as_mut().expect("it runs");
        // A node that lags behind must have space for the cluster's state, however small its own still is.
        let applied = process.replica.store().applied();
        let offers = files.iter().filter_map(|(path, _)| offer_of(path)).chain(process.bulk.fetched_offer());
        let newer_states = offers.filter(|(last, _)| *last > applied).map(|(_, bytes)| bytes);
        let state = newer_states.fold(process.replica.published().state().snapshot_bytes, u64::max);
        let seen = &mut process.disk_use;
        let growth = written - std::mem::replace(&mut seen.written, written);
        // The bound is on files, and the header takes a good part of a simulated segment.
        let growth_of_files = growth * self.profile.segment_bytes / (self.profile.segment_bytes - RECORDS_AT);
        let outrun = seen.outrun(&files, growth_of_files, state);
        seen.checks_at_rest = if growth == 0 { seen.checks_at_rest + 1 } else { 0 };
        let is_at_rest = seen.checks_at_rest > 0;
        let bound = fixed_allowance(&self.profile) + if is_at_rest { 3 * state } else { 4 * state + outrun };
        let is_above = used > bound;
        let fits_former_bound = used <= std::mem::replace(&mut seen.bound, bound);
        if is_above && (is_excused || fits_former_bound) {
            seen.excused_through = last;
        }
        if !is_above || is_excused {
            seen.checks_above_bound = 0;
        } else if !seen.is_clearing_backlog(&files, process.bulk.is_fetching()) {
            seen.checks_above_bound += 1;
        }
        if seen.checks_above_bound > CHECKS_TOLERATED {
            violated("C-41b: files stay within their bound", id, format!("{used} bytes for {state}: {files:?}"));
        }
    }

    /// Whether a fault keeps the node from freeing files, or it rightly holds them for a follower.
    fn may_exceed_bounds(&self, id: u32) -> bool {
        let node = &self.nodes[id as usize];
        let Some(raft) = node.raft() else { return true };
        let replica = &node.running().replica;
        let is_disk_faulty = node.disk_is_full
            || node.disk_fails
            || node.damage.harmed
            || node.slow_disk > Span::ZERO
            || self.queue.now() < node.disk_hangs_until;
        // A snapshot frees only entries that are applied, and a start of a process can begin a segment.
        let applied = replica.store().applied();
        let snapshot = replica.published().state().snapshot;
        let is_waiting = applied < raft.last().index && node.running().disk_use.checks_at_rest > 0;
        // Until a leader ends its replay, a node keeps the space for the state that it had before its start.
        let awaits_leader = raft.leader().is_none() && replica.published().replayed_at().is_none();
        // No snapshot begins within an entry, and a long one can take seconds.
        let is_in_long_entry = self.profile.slice > Span::ZERO && replica.store().is_unfinished();
        let is_stuck = is_waiting
            || is_in_long_entry
            || awaits_leader
            || applied == snapshot
            || replica.store().has_shed_history();
        let is_running = |follower: u32| self.profile.deploys || self.nodes[follower as usize].process.is_some();
        let holds_log = raft.peers().iter().any(|peer| peer.matched < snapshot && is_running(peer.id.0));
        let failure = node.running().disk_use.failure;
        let awaits_retry = failure.is_some_and(|(at, pause)| node.local(self.queue.now()) < at + pause);
        is_disk_faulty || awaits_retry || is_stuck || holds_log
    }
}

impl Node {
    /// Notes which snapshot the node is reading back. Call this after each iteration of the bulk worker.
    pub fn note_read_back(&mut self, index: Option<Index>) {
        let before = std::mem::replace(&mut self.process.as_mut().expect("it runs").disk_use.reading_back, index);
        let Some(index) = index.filter(|_| index != before) else { return };
        let is_damaged = self.damage.harmed && !self.is_intact(index);
        self.process.as_mut().expect("it runs").disk_use.damaged = is_damaged.then_some(index);
        if !is_damaged {
            // The other snapshots may go at any time from now on.
            self.damage.is_covered_once = true;
            self.damage.only_snapshot = index;
        }
    }

    /// Checks the snapshot for which the node has given up all others.
    pub fn check_verified(&self, verified: Index) {
        let seen = &self.running().disk_use;
        if seen.damaged == Some(verified) && seen.reading_back == Some(verified) {
            violated("C-41b: a fallback yields only to an intact snapshot", self.id, format!("at {verified}"));
        }
    }

    fn is_intact(&self, snapshot: Index) -> bool {
        let disk = self.disk.duplicate();
        disk.power_cut(0);
        let path = snapshot_path(snapshot);
        disk.contents(&path).is_some_and(|bytes| verify_stream(&bytes[..], &path).is_ok())
    }
}
