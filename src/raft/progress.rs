//! The leader's replication state for one follower.

use std::collections::VecDeque;

use base::time::{Span, Time};
use protocol::message::Capacity;
use protocol::{Chain, Entry, EntryId, Incarnation, Index, NodeId, Round};

use crate::liveness::lag::{Lag, Pauses};
use crate::liveness::pacing::Pacing;

/// The replication progress of one follower. The driver can read the public fields, through
/// [`Raft::peers`](crate::Raft::peers).
///
/// Invariant: `matched < next`.
#[derive(Clone, Debug)]
pub struct Progress {
    pub id: NodeId,
    /// The follower's disk id. The progress is valid only for that data directory.
    pub(super) incarnation: Incarnation,
    /// The follower counts towards a majority.
    pub votes: bool,
    /// The highest index known to be durable on the follower and to match the leader's log.
    pub matched: Index,
    /// The leader's round when `matched` last rose.
    pub(super) matched_in: Round,
    /// The follower has lost entries that it had acknowledged in this term, and has not connected again since (C-78).
    pub is_rolled_back: bool,
    /// The follower's last reply said that this leader lacks its settled entries (C-284).
    pub has_refuted: bool,
    /// The next entry to send.
    pub(super) next: Index,
    pub(super) state: State,
    pub(super) pacing: Pacing,
    /// The highest round that the follower has echoed.
    pub(super) echoed: Round,
    /// The follower's echo was among those that confirmed the last read, so it gets the next round for reads at once.
    pub(super) is_asked: bool,
    /// The time, on the leader's clock, until which the leader may rely on this follower's promise not to vote (read
    /// lease, C-14).
    pub(super) promised_until: Option<Time>,
    /// The highest round sent to the follower.
    pub(super) sent_round: Round,
    /// The highest commit index sent to the follower.
    pub(super) sent_commit: Index,
    /// When to send the commit index in a message without entries. `Time::NEVER` if the follower already has it.
    pub(super) commit_notice_at: Time,
    /// When the follower was last in contact in this term (CheckQuorum).
    pub contacted: Time,
    /// How long the follower's last sync took, as of its last reply.
    pub sync_time: Span,
    /// When the follower last made progress, by acknowledging a new entry or fetching part of a snapshot.
    pub advanced: Time,
    pub lag: Lag,
    pub pauses: Pauses,
    /// The id and chain value of the last entry sent, or of the entry known to precede `next`. The next AppendEntries
    /// needs this chain value.
    pub(super) sent: Option<(EntryId, Chain)>,
    /// Old entries read back from the log for this follower.
    pub(super) fetched: VecDeque<Entry>,
    /// A read of old entries is in flight.
    pub fetching: bool,
    /// The time since which this learner has kept up with the leader's log.
    pub near_since: Option<Time>,
    /// The capacity that the follower last reported, or `None` if it has reported none in this term.
    pub capacity: Option<Capacity>,
}

/// How the leader replicates to a follower. The states are named as in etcd.
#[derive(Clone, Debug)]
pub(super) enum State {
    /// The leader is searching for the index up to which the logs match. It keeps one AppendEntries outstanding, and
    /// repeats that message with each heartbeat (C-12).
    Probe {
        /// The round in which the outstanding probe was last sent, or `None` if no probe is outstanding.
        outstanding: Option<Round>,
        /// The index of the last entry that the probe carried.
        sent_to: Index,
    },
    /// The logs match. The leader pipelines AppendEntries up to the window's limits.
    Replicate(Window),
    /// The follower lacks entries that have been compacted. The leader offers a snapshot with each heartbeat, until the
    /// follower has acknowledged the base of the leader's log.
    Snapshot {
        /// The heartbeat round in which a snapshot was last offered.
        offered: Option<Round>,
        /// The last index of the snapshot that was offered first or is being served. The follower will need the entries
        /// after this index.
        needs: Index,
        /// The follower has fetched a part of a snapshot.
        is_served: bool,
    },
}

/// The unacknowledged messages to a follower, each with its last index and its size in bytes.
#[derive(Clone, Debug, Default)]
pub(super) struct Window {
    messages: VecDeque<(Index, usize)>,
    bytes: usize,
}

impl Window {
    pub(super) fn is_full(&self, messages_max: usize, bytes_max: usize) -> bool {
        self.messages.len() >= messages_max || self.bytes >= bytes_max
    }

    pub(super) fn add(&mut self, last: Index, bytes: usize) {
        assert!(self.messages.back().is_none_or(|(newest, _)| *newest < last), "the window moves forward");
        self.messages.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// Removes the messages that an acknowledgement of `matched` covers.
    pub(super) fn free(&mut self, matched: Index) {
        while let Some(&(last, bytes)) = self.messages.front()
            && last <= matched
        {
            self.messages.pop_front();
            self.bytes -= bytes;
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }
}

impl Progress {
    /// Whether the logs match, so that new entries are sent as soon as they are appended.
    #[inline]
    pub fn follows_closely(&self) -> bool {
        matches!(self.state, State::Replicate(_))
    }

    /// Creates the progress of a voter, starting with a probe at `last`.
    pub(super) fn new(id: NodeId, incarnation: Incarnation, last: Index, now: Time) -> Self {
        Self {
            id,
            incarnation,
            votes: true,
            matched: Index(0),
            matched_in: Round(0),
            is_rolled_back: false,
            has_refuted: false,
            next: last.next(),
            state: State::Probe { outstanding: None, sent_to: last },
            pacing: Pacing::new(),
            echoed: Round(0),
            is_asked: false,
            promised_until: None,
            sent_round: Round(0),
            sent_commit: Index(0),
            commit_notice_at: Time::NEVER,
            contacted: now,
            sync_time: Span::ZERO,
            advanced: now,
            lag: Lag::new(now, last),
            pauses: Pauses::default(),
            sent: None,
            fetched: VecDeque::new(),
            fetching: false,
            near_since: None,
            capacity: None,
        }
    }

    /// Whether the follower is in the replicate state and has not been sent `commit` yet.
    fn lacks_commit(&self, commit: Index) -> bool {
        matches!(self.state, State::Replicate(_)) && self.sent_commit < commit
    }

    /// Starts the timer for a new commit index. That is normally piggybacked on the next entries, and is sent
    /// separately only if none are sent within `timeout`. Under load, this halves the number of messages to a follower.
    pub(super) fn start_commit_notice(&mut self, now: Time, commit: Index, timeout: Span) {
        if self.lacks_commit(commit) && self.commit_notice_at == Time::NEVER {
            self.commit_notice_at = now + timeout;
        }
    }

    /// Whether to send the commit index in a message of its own now.
    pub(super) fn is_commit_notice_due(&self, now: Time, commit: Index) -> bool {
        self.lacks_commit(commit) && self.commit_notice_at <= now
    }

    /// Ends the wait for entries to carry `commit`, because a read at the follower waits for it.
    pub(super) fn hasten_commit_notice(&mut self, now: Time, commit: Index) {
        if self.lacks_commit(commit) {
            self.commit_notice_at = now;
        }
    }

    /// Stops the commit notice timer once the follower has been sent `commit`. Call this after sending. A notice that
    /// was due but not sent, because the entry before `next` is still being read from disk, is retried after a
    /// heartbeat interval.
    pub(super) fn end_commit_notice(&mut self, now: Time, commit: Index, heartbeat: Span) {
        if !self.lacks_commit(commit) {
            self.commit_notice_at = Time::NEVER;
        } else if self.commit_notice_at <= now {
            self.commit_notice_at = now + heartbeat;
        }
    }

    /// Starts searching for the point where the logs match, beginning with `next`.
    pub(super) fn probe(&mut self, next: Index) {
        self.next = next.max(self.matched.next());
        self.state = State::Probe { outstanding: None, sent_to: self.next.previous() };
        self.pacing.restart();
        self.fetched.clear();
    }

    /// Switches to the snapshot state because the next entry has been compacted. The newest snapshot ends at `newest`.
    pub(super) fn need_snapshot(&mut self, now: Time, newest: Index) {
        self.advanced = now;
        self.state = State::Snapshot { offered: None, needs: newest, is_served: false };
        self.fetched.clear();
    }

    /// Stores old entries read from the log. If `next` has moved back in the meantime and the entries start after it,
    /// they are discarded, because sending them would leave a gap.
    pub(super) fn fetched(&mut self, entries: Vec<Entry>) {
        self.fetching = false;
        let serves = entries.first().is_some_and(|first| first.header.id.index <= self.next);
        self.fetched = if serves { entries.into() } else { VecDeque::new() };
    }

    /// Restarts replication after the last acknowledged entry, because messages in flight on the old connection may
    /// have been lost.
    pub(super) fn link_changed(&mut self) {
        // The time without a connection, such as that of a restart, is no pause.
        self.pauses = Pauses::default();
        if let State::Snapshot { offered, .. } = &mut self.state {
            *offered = None;
            return;
        }
        let known = self.matched > Index(0);
        self.probe(if known { self.matched.next() } else { self.next });
    }

    /// Records that the follower holds all entries up to `matched`. `base` is the base of the leader's log. Returns
    /// true if `matched` has risen.
    pub(super) fn acknowledge(&mut self, now: Time, matched: Index, base: Index) -> bool {
        let news = matched > self.matched;
        if news {
            self.matched = matched;
            self.advanced = now;
        }
        match &mut self.state {
            State::Replicate(window) => {
                window.free(self.matched);
                self.next = self.next.max(self.matched.next());
            }
            State::Probe { sent_to, .. } if self.matched >= self.next.previous() => {
                self.next = self.next.max(sent_to.next()).max(self.matched.next());
                self.state = State::Replicate(Window::default());
            }
            State::Probe { .. } => {}
            State::Snapshot { .. } => {
                self.next = self.next.max(self.matched.next());
                if self.matched >= base {
                    self.next = self.matched.next();
                    self.state = State::Replicate(Window::default());
                }
            }
        }
        // Keep the entry before `next`, because its chain value is needed.
        let next = self.next;
        while self.fetched.front().is_some_and(|entry| entry.header.id.index.next() < next) {
            self.fetched.pop_front();
        }
        assert!(self.matched < self.next, "what is acknowledged is not sent again");
        news
    }
}

#[cfg(test)]
mod tests {
    use protocol::{EntryKind, Position, Term};

    use super::*;

    #[test]
    fn the_window_counts_messages_and_bytes() {
        let mut window = Window::default();
        window.add(Index(3), 100);
        window.add(Index(5), 100);
        assert!(window.is_full(2, 1000) && window.is_full(9, 200) && !window.is_full(3, 201));
        window.free(Index(4));
        assert_eq!(window.len(), 1);
        window.free(Index(5));
        assert_eq!((window.len(), window.bytes), (0, 0));
    }

    #[test]
    fn fetched_entries_that_start_after_next_are_dropped() {
        let entry = |index: u64| {
            let id = EntryId { term: Term(1), index: Index(index - 1) };
            Entry::after(&Position { id, ..Position::default() }, Term(1), EntryKind::Noop, "")
        };
        let mut progress = Progress::new(NodeId(1), Incarnation(1), Index(1), Time(0));
        progress.fetching = true;
        progress.probe(Index(1));
        progress.fetched(vec![entry(2), entry(3)]);
        assert!(progress.fetched.is_empty() && !progress.fetching, "entry 1 was refused while they were read");
        progress.fetched(vec![entry(1), entry(2)]);
        assert_eq!(progress.fetched.len(), 2);
    }

    #[test]
    fn an_acknowledged_probe_starts_replication_after_its_entries() {
        let mut progress = Progress::new(NodeId(1), Incarnation(1), Index(10), Time(0));
        progress.state = State::Probe { outstanding: Some(Round(1)), sent_to: Index(12) };
        assert!(!progress.acknowledge(Time(0), Index(0), Index(0)), "a mark below the probed entry proves nothing");
        assert!(matches!(progress.state, State::Probe { .. }));
        assert!(progress.acknowledge(Time(0), Index(10), Index(0)));
        assert!(matches!(progress.state, State::Replicate(_)));
        assert_eq!(progress.next, Index(13));
    }
}
