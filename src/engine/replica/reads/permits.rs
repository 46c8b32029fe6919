//! Pending read permits (C-18). A permit lets linearizable reads proceed, and is issued once Raft's read index for them
//! has been applied.
//!
//! A read has no side effects, so a refused request is retried until its deadline.

use std::collections::BTreeMap;

use base::time::{Span, Time};
use protocol::reply::Reason;
use protocol::{Index, NodeId};

use crate::limits::READ_RETRY_MS;

/// An entry that takes this long to apply can be the reason why a permit is late.
const LARGE_ENTRY: Span = Span::secs(1);

/// Identifies a request for a read permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// The linearizable reads of an io loop.
    IoLoop { io_loop: u16, token: u64 },
    /// The lease renewals with a number below `token`, whose entry is late.
    LateRenewals { token: u64 },
    /// The queries about leases with a number below `token`.
    LeaseQueries { token: u64 },
}

/// A request for a read permit that reached its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Refused {
    pub(super) reader: Reader,
    pub(super) reason: Reason,
    pub(super) leader: Option<NodeId>,
}

/// All pending read permits. The io loops' credits bound their number.
#[derive(Debug, Default)]
pub(super) struct Permits {
    /// The requests by Raft token. Tokens are never reused within a process.
    waiting: BTreeMap<u64, Read>,
    next_token: u64,
    /// The number of granted requests in `waiting`.
    granted: usize,
    /// The index of the entry that is partly applied, and since when it is.
    partly_applied: Option<(Index, Time)>,
}

#[derive(Debug)]
struct Read {
    reader: Reader,
    deadline: Time,
    state: State,
    /// The permit only confirms that the node's watches are in touch with the cluster (C-45).
    is_for_watches: bool,
    /// This request has waited for an entry that took at least [`LARGE_ENTRY`].
    has_met_large_entry: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The request is new or was refused, and is passed to Raft at this time.
    AskAt(Time),
    /// Raft has the request and will grant or refuse it. Raft resends lost messages itself.
    Asked,
    /// The read may proceed once this index is applied.
    Granted(Index),
}

impl Permits {
    /// Adds a request, which the next call to [`Permits::ask`] returns.
    pub(super) fn add(&mut self, now: Time, reader: Reader, deadline: Time, is_for_watches: bool) {
        let read = Read { reader, deadline, state: State::AskAt(now), is_for_watches, has_met_large_entry: false };
        self.waiting.insert(self.next_token, read);
        self.next_token += 1;
    }

    /// Collects the tokens of the requests to pass to Raft now.
    pub(super) fn ask(&mut self, now: Time, tokens: &mut Vec<u64>) {
        for (token, read) in &mut self.waiting {
            if matches!(read.state, State::AskAt(at) if at <= now) {
                tokens.push(*token);
                read.state = State::Asked;
            }
        }
    }

    /// Makes refused requests due at once, because there is a new leader.
    pub(super) fn leader_changed(&mut self, now: Time) {
        for read in self.waiting.values_mut().filter(|read| matches!(read.state, State::AskAt(_))) {
            read.state = State::AskAt(now);
        }
    }

    /// Records Raft's answer: a read index, or `None` for a refusal.
    pub(super) fn answered(&mut self, now: Time, token: u64, index: Option<Index>) {
        let Some(read) = self.waiting.get_mut(&token) else { return };
        read.state = match index {
            Some(index) => State::Granted(index),
            None => State::AskAt(now + Span::millis(READ_RETRY_MS)),
        };
        self.granted += usize::from(index.is_some());
    }

    /// Whether a request waits only for its read index to be applied.
    pub(super) fn has_granted(&self) -> bool {
        self.granted > 0
    }

    /// Removes and collects the granted requests whose read index is at most `applied`. The state at `applied` must
    /// already be published.
    pub(super) fn take_ready(&mut self, applied: Index, ready: &mut Vec<(Reader, Index)>) {
        if self.granted == 0 {
            return;
        }
        self.waiting.retain(|_, read| match read.state {
            State::Granted(index) if index <= applied => {
                ready.push((read.reader, index));
                false
            }
            _ => true,
        });
        self.count_granted();
    }

    /// Makes the overdue permits of watches ready if a majority has answered and an entry has delayed them that is
    /// large or waits for memory. The other nodes have to apply that entry too, and the watches could not resume there
    /// if it is trimmed from the history at once.
    pub(super) fn excuse_watches(&mut self, now: Time, partly_applied: Option<Index>) {
        let same = self.partly_applied.filter(|(index, _)| Some(*index) == partly_applied);
        self.partly_applied = same.or(partly_applied.map(|index| (index, now)));
        let is_in_large_entry = same.is_some_and(|(_, since)| now.since(since) >= LARGE_ENTRY);
        for read in self.waiting.values_mut().filter(|read| read.is_for_watches) {
            read.has_met_large_entry |= is_in_large_entry;
            if read.deadline <= now && read.has_met_large_entry && matches!(read.state, State::Granted(_)) {
                read.state = State::Granted(Index(0));
                read.deadline = Time::NEVER;
            }
        }
    }

    /// Removes and collects the requests whose deadline has passed.
    pub(super) fn expire(&mut self, now: Time, leader: Option<NodeId>, refused: &mut Vec<Refused>) {
        if !self.waiting.values().any(|read| read.deadline <= now) {
            return;
        }
        let reason = if leader.is_some() { Reason::Deadline } else { Reason::NoLeader };
        self.waiting.retain(|_, read| {
            if read.deadline <= now {
                refused.push(Refused { reader: read.reader, reason, leader });
            }
            read.deadline > now
        });
        self.count_granted();
    }

    pub(super) fn next_deadline(&self) -> Time {
        let due = |read: &Read| match read.state {
            State::AskAt(at) => read.deadline.min(at),
            State::Asked | State::Granted(_) => read.deadline,
        };
        self.waiting.values().map(due).min().unwrap_or(Time::NEVER)
    }

    fn count_granted(&mut self) {
        self.granted = self.waiting.values().filter(|read| matches!(read.state, State::Granted(_))).count();
    }

    pub(super) fn assert_invariants(&self) {
        let has_granted = self.waiting.values().any(|read| matches!(read.state, State::Granted(_)));
        assert!(!has_granted || self.has_granted(), "a granted permit is counted");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(token: u64) -> Reader {
        Reader::IoLoop { io_loop: 0, token }
    }

    fn asked(reads: &mut Permits, now: Time) -> Vec<u64> {
        let mut tokens = Vec::new();
        reads.ask(now, &mut tokens);
        tokens
    }

    #[test]
    fn waits_until_the_read_index_is_applied_c18() {
        let mut reads = Permits::default();
        reads.add(Time(0), reader(7), Time(1_000), false);
        assert_eq!(asked(&mut reads, Time(0)), [0]);
        let mut ready = Vec::new();
        reads.take_ready(Index(9), &mut ready);
        assert_eq!(ready, [], "not granted yet");
        reads.answered(Time(0), 0, Some(Index(5)));
        reads.take_ready(Index(4), &mut ready);
        assert_eq!(ready, [], "not applied yet");
        reads.take_ready(Index(5), &mut ready);
        assert_eq!(ready, [(reader(7), Index(5))]);
        reads.take_ready(Index(6), &mut ready);
        assert_eq!(ready.len(), 1, "answered once");
    }

    #[test]
    fn a_refused_read_is_retried_until_the_deadline() {
        let mut reads = Permits::default();
        let deadline = Time(0) + Span::millis(READ_RETRY_MS * 4);
        reads.add(Time(0), reader(1), deadline, false);
        assert_eq!(asked(&mut reads, Time(0)), [0]);
        assert!(asked(&mut reads, deadline).is_empty(), "raft has it");
        reads.answered(Time(0), 0, None);
        let again = reads.next_deadline();
        assert_eq!(again, Time(0) + Span::millis(READ_RETRY_MS));
        assert_eq!(asked(&mut reads, again), [0]);
        reads.answered(again, 0, None);
        reads.leader_changed(again);
        assert_eq!(asked(&mut reads, again), [0], "a new leader is asked at once");
        let mut refused = Vec::new();
        reads.expire(deadline, None, &mut refused);
        assert_eq!(refused, [Refused { reader: reader(1), reason: Reason::NoLeader, leader: None }]);
        assert_eq!(reads.next_deadline(), Time::NEVER);
    }

    #[test]
    fn a_granted_read_that_is_never_applied_times_out() {
        let mut reads = Permits::default();
        reads.add(Time(0), reader(1), Time(50), false);
        assert_eq!(asked(&mut reads, Time(0)), [0]);
        reads.answered(Time(0), 0, Some(Index(10)));
        assert_eq!(reads.next_deadline(), Time(50));
        let mut refused = Vec::new();
        reads.expire(Time(50), Some(NodeId(2)), &mut refused);
        assert_eq!(refused, [Refused { reader: reader(1), reason: Reason::Deadline, leader: Some(NodeId(2)) }]);
    }

    #[test]
    fn a_large_entry_closes_no_watch_of_a_node_that_a_majority_has_answered_c45() {
        let mut reads = Permits::default();
        let at = |seconds| Time(0) + Span::secs(seconds);
        // A read, watches that a majority has answered, and watches that it has not.
        for (token, is_for_watches) in [(0, false), (1, true), (2, true)] {
            reads.add(Time(0), reader(token), at(3), is_for_watches);
        }
        asked(&mut reads, Time(0));
        [0, 1].into_iter().for_each(|seconds| reads.excuse_watches(at(seconds), Some(Index(8))));
        // These watches meet only entries that are soon finished.
        reads.add(at(1), reader(3), at(3), true);
        [0, 1, 3].into_iter().for_each(|token| reads.answered(at(1), token, Some(Index(10))));
        [2, 3].into_iter().for_each(|seconds| reads.excuse_watches(at(seconds), Some(Index(7 + seconds))));
        let mut ready = Vec::new();
        let mut refused = Vec::new();
        reads.expire(at(3), None, &mut refused);
        reads.take_ready(Index(9), &mut ready);
        assert_eq!(ready, [(reader(1), Index(0))]);
        assert_eq!(refused.iter().map(|refused| refused.reader).collect::<Vec<_>>(), [0, 2, 3].map(reader));
    }
}
