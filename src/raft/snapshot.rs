//! Snapshots in the Raft core: log compaction (C-5), offering a snapshot to a lagging follower, and handling the offer
//! and the installed snapshot on that follower.

use std::collections::VecDeque;
use std::sync::Arc;

use base::time::{Span, Time};
use protocol::configuration::Configuration;
use protocol::message::{Message, SnapshotOffer};
use protocol::{Index, NodeId, Position};

use super::progress::{Progress, State};
use super::ready::{FetchSnapshot, Installed};
use super::{Raft, Role};
use crate::limits;
use crate::safety::{digests, rollbacks};

/// This node's snapshots, and the state of its snapshot fetch.
#[derive(Clone, Debug, Default)]
pub(super) struct Snapshots {
    /// The end positions of this node's durable snapshots, oldest first: the newest snapshot, and older ones up to
    /// which the log may still be compacted. At most [`limits::SNAPSHOTS_HELD_MAX`].
    ends: VecDeque<Position>,
    /// The offer for the newest snapshot, or `None` once its file is known to be damaged.
    newest: Option<SnapshotOffer>,
    fetch: Fetch,
    retention: Retention,
}

/// How much of the log the disk has space for (C-41b).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// The last index of a snapshot that was read back. The log may be compacted up to it, even if it is the newest.
    pub verified: Index,
    pub held_for: HeldFor,
    /// The index after which an archiver still needs the entries.
    pub archived: Option<Index>,
}

/// The lagging followers for which a leader keeps entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HeldFor {
    /// Entries are kept for the followers that have made progress lately, even if they are restarting now.
    #[default]
    Progressing,
    /// Such a follower must also answer, unless it may be restarting to load a snapshot.
    Answering,
    Nobody,
}

/// The state of a snapshot fetch, including the backoff after a failure.
#[derive(Clone, Debug, Default)]
struct Fetch {
    running: bool,
    /// The request that has yet to be passed to the driver.
    request: Option<FetchSnapshot>,
    failures: u32,
    not_before: Time,
}

impl Snapshots {
    pub(super) fn newest(&self) -> Option<SnapshotOffer> {
        self.newest
    }

    fn note(&mut self, end: Position, bytes: u64) {
        self.ends.push_back(end);
        self.newest = Some(SnapshotOffer { last: end.id, chain: end.chain, bytes });
        if self.ends.len() > limits::SNAPSHOTS_HELD_MAX {
            self.ends.pop_front();
        }
    }

    /// The position up to which the log may be compacted, which is the end of one of the snapshots. Followers still
    /// need the entries after `floor`.
    ///
    /// Among the [`Snapshots::candidates`], the newest that ends at or below `floor` is chosen. If all end above
    /// `floor` and the list of snapshots is full, the oldest is chosen, and compaction stops waiting for lagging
    /// followers.
    ///
    /// The result may equal `base` and still free segments. This happens when recovery could not verify the entries
    /// before a snapshot: it then moved the base to that snapshot, but left the older segments on disk.
    fn compaction_point(&self, base: Index, floor: Index) -> Option<Position> {
        let candidates = self.ends.range(..self.candidates());
        let is_list_full = self.ends.len() == limits::SNAPSHOTS_HELD_MAX;
        let point = match candidates.clone().rfind(|end| end.id.index <= floor) {
            Some(end) => end,
            None if is_list_full => candidates.clone().next()?,
            None => return None,
        };
        if point.id.index < base {
            return None;
        }
        Some(*point)
    }

    /// The number of snapshots up to which the log may be compacted. The newest counts only once it has been read
    /// back: if its file is damaged, the previous snapshot and the log must be able to replace it.
    fn candidates(&self) -> usize {
        let is_unverified = self.ends.back().is_some_and(|newest| newest.id.index != self.retention.verified);
        self.ends.len() - usize::from(is_unverified)
    }
}

impl Raft {
    /// Records a durable snapshot of this node's state machine, with a file size of `bytes`. The snapshot may now be
    /// offered, and the log may be compacted up to the previous snapshot. A snapshot that is not newer than the known
    /// ones is ignored.
    pub fn snapshot_taken(&mut self, end: Position, bytes: u64) {
        assert!(end.id.index <= self.applied, "a snapshot holds what was applied");
        if self.peers().iter().any(|peer| peer.matched < end.id.index) {
            base::mark!("raft: snapshot taken while a follower lags behind it");
        }
        if self.snapshots.ends.back().is_none_or(|newest| newest.id.index < end.id.index) {
            self.snapshots.note(end, bytes);
        }
    }

    pub fn set_retention(&mut self, retention: Retention) {
        self.snapshots.retention = retention;
    }

    /// Records that the snapshot ending at `last` is damaged. If it is the newest one, the node stops offering
    /// snapshots and postpones compacting the log up to the previous snapshot. Both resume once a new snapshot is
    /// taken.
    pub fn snapshot_damaged(&mut self, last: Index) {
        let Some(newest) = self.snapshots.newest else { return };
        if newest.last.index == last {
            self.snapshots.newest = None;
            self.snapshots.ends.pop_back();
        }
    }

    /// Installs the snapshot requested by [`Ready::fetch_snapshot`](super::Ready::fetch_snapshot), once it is fetched,
    /// verified and durable. `bytes` is its file size and `configuration` is the membership that it records. Unless the
    /// result is [`Installed::Ignored`], the state machine is at `end` from now on.
    pub fn install(&mut self, now: Time, end: Position, bytes: u64, configuration: Arc<Configuration>) -> Installed {
        self.snapshots.fetch = Fetch::default();
        let index = end.id.index;
        if let Some(text) = self.contradiction(end) {
            // The file is durable, and a start would prefer it to the log.
            digests::halt_diverged(self, index, text);
            return Installed::Ignored;
        }
        if index <= self.applied {
            return Installed::Ignored;
        }
        let kept = self.log.term_at(index) == Some(end.id.term);
        if !kept {
            self.log.restart(end, self.commit);
            self.snapshots.ends.clear();
        }
        // The sender may be in a later term by now. The leader of an earlier term would mistake these entries for a
        // rollback (C-78).
        if end.id.term > self.term() {
            self.follow(now, end.id.term, None);
        }
        self.cover_configurations(now, index, configuration, kept);
        self.snapshots.note(end, bytes);
        self.applied = index;
        self.delivered = index;
        self.fetched.clear();
        digests::forget(self);
        self.commit_up_to(index.max(self.commit));
        // Committed entries are in the log of every leader of this or a later term.
        self.note_committed_matched();
        if kept { Installed::KeptTail } else { Installed::Restarted }
    }

    /// The reason why a snapshot that ends at `end` cannot belong to the same history as the log, if there is one.
    fn contradiction(&self, Position { id, chain, .. }: Position) -> Option<String> {
        let is_committed = id.index <= self.commit;
        match self.log.term_at(id.index) {
            Some(term) if term == id.term => {
                if self.log.is_chain_different(id.index, chain) {
                    return Some(format!("chains differ at {id:?}: the log or the snapshot is damaged"));
                }
                None
            }
            Some(term) if is_committed => {
                Some(format!("the snapshot at {id:?} contradicts a committed entry of term {term}"))
            }
            _ if !is_committed && self.is_leader() => {
                Some(format!("the leader lacks committed entries that the snapshot at {id:?} contains"))
            }
            _ => None,
        }
    }

    /// Records that the requested snapshot was not fetched. The next offer is accepted after a backoff that grows with
    /// each such call (T-87).
    pub fn fetch_failed(&mut self, now: Time) {
        let fetch = &mut self.snapshots.fetch;
        let pause = limits::SNAPSHOT_RETRY_MS_MIN << fetch.failures.min(16);
        fetch.running = false;
        fetch.failures += 1;
        fetch.not_before = now + Span::millis(pause.min(limits::SNAPSHOT_RETRY_MS_MAX));
    }

    /// Leader: records that `to` was sent part of the snapshot that ends at `last`. The entries after `last` are kept
    /// for a while longer, so that a slow follower can continue from the log.
    pub fn snapshot_served(&mut self, now: Time, to: NodeId, last: Index) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress(to) else { return };
        if let State::Snapshot { needs, is_served, .. } = &mut progress.state {
            *needs = last;
            *is_served = true;
            progress.advanced = now;
        }
    }

    /// Follower: handles a snapshot offer, which the leader sends when it has compacted entries that this node lacks.
    pub(super) fn snapshot_offered(&mut self, now: Time, from: NodeId, offer: SnapshotOffer) {
        let is_accepted = self.accept_leader(now, from);
        if !is_accepted {
            return;
        }
        let SnapshotOffer { last, chain, .. } = offer;
        if last.index <= self.commit {
            return self.note_committed_matched();
        }
        if self.log.term_at(last.index) == Some(last.term) {
            if self.log.is_chain_different(last.index, chain) {
                return self.halt(format!("chains differ at {last:?}: one of the logs is damaged"));
            }
            // The log has the snapshot's last entry, and so all earlier ones. They are committed, since a snapshot
            // holds only committed entries.
            self.note_matched(last.index);
            self.commit = last.index;
            return;
        }
        let Role::Follower(follower) = &mut self.role else { unreachable!("follows since above") };
        follower.leader_commit = follower.leader_commit.max(last.index);
        follower.needs_snapshot = true;
        self.heard_commit = self.heard_commit.max(last.index);
        let fetch = &mut self.snapshots.fetch;
        if !fetch.running && now >= fetch.not_before {
            fetch.running = true;
            fetch.request = Some(FetchSnapshot { from, offer });
        }
    }

    /// Returns the pending fetch request, but only once the term of the offer is durable. Otherwise, after a crash, the
    /// snapshot file and the log that continues from it could have a later term than the hard state.
    pub(super) fn take_fetch_request(&mut self) -> Option<FetchSnapshot> {
        if !self.is_term_durable() {
            return None;
        }
        self.snapshots.fetch.request.take()
    }

    /// Follower: counts all committed entries as matching, since they are in the log of every leader of this or a later
    /// term (C-11).
    pub(super) fn note_committed_matched(&mut self) {
        if let Role::Follower(_) = &self.role {
            self.note_matched(self.commit);
        }
    }

    /// Leader: the index that a follower must have to do without a snapshot. One without space for the entries gets the
    /// newest snapshot, which may fit if the state has shrunk (C-41e).
    pub(super) fn base_for(&self, peer: &Progress) -> Index {
        match self.snapshots.newest {
            Some(newest) if self.is_paused(peer) => newest.last.index,
            _ => self.log.base().id.index,
        }
    }

    /// Leader: offers the newest snapshot to a follower that needs one, once per heartbeat.
    pub(super) fn offer_snapshot(&mut self, progress: &mut Progress) {
        let Role::Leader(leader) = &self.role else { return };
        let State::Snapshot { offered, is_served, .. } = &mut progress.state else { return };
        if *offered >= Some(leader.heartbeat_round) {
            return;
        }
        *offered = Some(leader.heartbeat_round);
        if let Some(offer) = self.snapshots.newest() {
            if !*is_served {
                rollbacks::name_compacted_terms(self, progress.id);
            }
            self.send(progress.id, Message::InstallSnapshot(offer));
        }
    }

    /// Compacts the log as far as allowed. Returns the new base, if there was anything to compact.
    pub(super) fn compact(&mut self, now: Time) -> Option<Position> {
        if self.snapshots.candidates() == 0 {
            return None;
        }
        let base = self.log.base().id.index;
        let durable = self.log.durable();
        let archived = self.snapshots.retention.archived.unwrap_or(Index(u64::MAX));
        // A snapshot beyond the durable log must not hide an earlier one, whose space the log may be waiting for.
        let floor = self.needed_by_followers(now).min(archived).min(durable);
        let compaction_point = self.snapshots.compaction_point(base, floor)?;
        if compaction_point.id.index > durable {
            return None;
        }
        self.log.compact(compaction_point);
        self.snapshots.ends.retain(|end| end.id.index > compaction_point.id.index);
        Some(compaction_point)
    }

    /// The index after which entries are kept for followers that are making progress. A stalled follower does not delay
    /// compaction.
    fn needed_by_followers(&self, now: Time) -> Index {
        let Role::Leader(leader) = &self.role else { return Index(u64::MAX) };
        let timeout = self.settings.tuning.snapshot_timeout;
        let is_held = |peer: &Progress| match self.snapshots.retention.held_for {
            HeldFor::Progressing => true,
            HeldFor::Answering if matches!(peer.state, State::Snapshot { is_served: true, .. }) => true,
            HeldFor::Answering => now.since(peer.contacted) < self.settings.tuning.election_timeout_min,
            HeldFor::Nobody => false,
        };
        let progressing = leader.peers.iter().filter(|peer| now.since(peer.advanced) < timeout && is_held(peer));
        let needs = progressing.map(|peer| match peer.state {
            State::Snapshot { needs, .. } => needs,
            State::Probe { .. } | State::Replicate(_) => peer.matched,
        });
        needs.min().unwrap_or(Index(u64::MAX))
    }
}
