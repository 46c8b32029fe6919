//! Writes that are not in the log yet, in order, with their credits out and their deadlines running.
//!
//! Each group of writes that is proposed costs a sync on every node, two messages for every follower and a turn of every
//! thread on the way. Under many clients with one write each, whose answers come a few at a time, and so their next writes,
//! the groups would stay as small as these. So while a group is under way what comes waits for it to be committed, and makes
//! one group then; but not for long, and not once it is many. A write that comes alone waits for nothing.
//!
//! While the leader's uncommitted bytes are at their bound Raft takes none (C-26): then they wait until something commits, and
//! soon no client of any loop is read. Nothing is refused for lack of space, and the queue is bounded by the credits there are.

use std::collections::VecDeque;

use protocol::Index;

use super::effects::ReplyTo;
use crate::limits;
use crate::raft::Proposal;
use crate::time::{Span, Time};

/// A write that was not proposed yet.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) reply_to: ReplyTo,
    pub(super) proposal: Proposal,
    pub(super) deadline: Time,
}

/// First come, first proposed.
#[derive(Debug)]
pub(super) struct WaitingWrites {
    queue: VecDeque<Waiting>,
    /// Of their commands.
    bytes: usize,
    /// No deadline is before this.
    next_deadline: Time,
    /// Raft has no room for the first of them.
    is_blocked: bool,
    /// The last entry of each group that is not committed.
    groups: VecDeque<Index>,
    /// When the last group was proposed.
    proposed: Time,
}

impl Default for WaitingWrites {
    fn default() -> Self {
        let (queue, groups) = (VecDeque::new(), VecDeque::new());
        Self { queue, bytes: 0, next_deadline: Time::NEVER, is_blocked: false, groups, proposed: Time(0) }
    }
}

impl WaitingWrites {
    /// `commit`: a leader's; none if this node does not lead, and nothing waits for company.
    #[inline]
    pub(super) fn note_commit(&mut self, commit: Option<Index>) {
        match commit {
            Some(commit) => {
                while self.groups.front().is_some_and(|last| *last <= commit) {
                    self.groups.pop_front();
                }
            }
            None => self.groups.clear(),
        }
    }

    /// A group that ends at this entry was proposed.
    pub(super) fn note_group(&mut self, now: Time, last: Index) {
        self.groups.push_back(last);
        self.proposed = now;
    }

    /// Whether writes that come now wait for the group that is under way.
    #[inline]
    pub(super) fn are_held(&self, now: Time) -> bool {
        let are_many =
            self.queue.len() >= limits::PROPOSALS_WAITING_MAX || self.bytes >= limits::PROPOSALS_WAITING_BYTES_MAX;
        self.groups.len() >= limits::PROPOSED_GROUPS_MAX && now < self.held_until() && !are_many
    }

    pub(super) fn push(&mut self, write: Waiting) {
        self.bytes += write.proposal.body.len();
        self.next_deadline = self.next_deadline.min(write.deadline);
        self.queue.push_back(write);
    }

    pub(super) fn pop(&mut self) -> Option<Waiting> {
        let write = self.queue.pop_front();
        self.bytes -= write.as_ref().map_or(0, |write| write.proposal.body.len());
        self.is_blocked = false;
        write
    }

    /// Raft has no room for it, the first of all.
    pub(super) fn block(&mut self, write: Waiting) {
        self.bytes += write.proposal.body.len();
        self.next_deadline = self.next_deadline.min(write.deadline);
        self.queue.push_front(write);
        self.is_blocked = true;
    }

    /// Raft has had no room for the first of them.
    pub(super) fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Takes out what has waited until its deadline; it was never in the log.
    pub(super) fn expire(&mut self, now: Time, expired: &mut Vec<ReplyTo>) {
        if now < self.next_deadline {
            return;
        }
        self.next_deadline = Time::NEVER;
        self.queue.retain(|write| {
            if write.deadline <= now {
                expired.push(write.reply_to);
                self.bytes -= write.proposal.body.len();
                return false;
            }
            self.next_deadline = self.next_deadline.min(write.deadline);
            true
        });
        self.is_blocked &= !self.queue.is_empty();
    }

    /// When one of them expires, or those that wait for company are proposed at the latest.
    pub(super) fn next_deadline(&self) -> Time {
        match (self.queue.is_empty(), self.is_blocked) {
            (true, _) => Time::NEVER,
            (false, true) => self.next_deadline,
            (false, false) => self.next_deadline.min(self.held_until()),
        }
    }

    pub(super) fn held_until(&self) -> Time {
        self.proposed + Span::micros(limits::PROPOSALS_WAIT_US)
    }
}

#[cfg(test)]
mod tests {
    use protocol::{EntryKind, RequestId, Sequence, SessionId};

    use super::*;

    const AT: Time = Time(1_000_000_000);

    fn write(request: u64, bytes: usize) -> Waiting {
        let proposal = Proposal {
            user: protocol::UserId::ANONYMOUS,
            kind: EntryKind::Command,
            session: SessionId(0),
            sequence: Sequence(0),
            body: vec![0; bytes].into(),
            body_checksum: 0,
        };
        let reply_to = ReplyTo { request: RequestId(request), ..ReplyTo::default() };
        Waiting { reply_to, proposal, deadline: AT + Span::secs(request) }
    }

    /// With a group up to entry 5 under way, and two writes that wait.
    fn waiting() -> WaitingWrites {
        let mut writes = WaitingWrites::default();
        writes.note_commit(Some(Index(3)));
        assert!(!writes.are_held(AT), "nothing is under way");
        writes.note_group(AT, Index(5));
        for request in [1, 2] {
            assert!(writes.are_held(AT));
            writes.push(write(request, 0));
        }
        writes
    }

    #[test]
    fn what_comes_while_a_group_is_under_way_goes_when_it_is_committed() {
        let mut writes = waiting();
        writes.note_commit(Some(Index(4)));
        assert!(writes.are_held(AT), "a part of the group is not the group");
        writes.note_commit(Some(Index(5)));
        assert!(!writes.are_held(AT));
        let order = std::iter::from_fn(|| writes.pop()).map(|write| write.reply_to.request.0);
        assert_eq!(order.collect::<Vec<_>>(), [1, 2]);
        assert_eq!(writes.next_deadline(), Time::NEVER);
    }

    #[test]
    fn nobody_waits_long() {
        let writes = waiting();
        let latest = AT + Span::micros(limits::PROPOSALS_WAIT_US);
        assert_eq!(writes.next_deadline(), latest);
        assert!(!writes.are_held(latest));
    }

    #[test]
    fn enough_do_not_wait() {
        let mut writes = waiting();
        (2..limits::PROPOSALS_WAITING_MAX as u64).for_each(|request| {
            assert!(writes.are_held(AT), "{request} wait");
            writes.push(write(request, 0));
        });
        assert!(!writes.are_held(AT));
        let mut writes = waiting();
        writes.push(write(3, limits::PROPOSALS_WAITING_BYTES_MAX - 1));
        assert!(writes.are_held(AT));
        writes.push(write(4, 1));
        assert!(!writes.are_held(AT), "large ones are many sooner");
        assert_eq!(std::iter::from_fn(|| writes.pop()).count(), 4);
        assert!(writes.are_held(AT), "and none are left");
    }

    /// What waits is answered by where the leader is, at once.
    #[test]
    fn nothing_waits_for_a_leader_that_is_none_any_more() {
        let mut writes = waiting();
        writes.note_commit(None);
        assert!(!writes.are_held(AT));
        // Nor do the groups of its last term count when it leads again.
        writes.note_commit(Some(Index(3)));
        assert!(!writes.are_held(AT));
    }

    #[test]
    fn a_blocked_write_stays_the_first_and_only_its_deadline_counts() {
        let mut writes = waiting();
        let first = writes.pop().expect("two wait");
        writes.block(first);
        assert!(writes.is_blocked());
        assert_eq!(writes.next_deadline(), AT + Span::secs(1));
        let mut expired = Vec::new();
        writes.expire(AT + Span::secs(1), &mut expired);
        assert_eq!((expired.len(), writes.next_deadline(), writes.is_blocked()), (1, AT + Span::secs(2), true));
        writes.expire(AT + Span::secs(2), &mut expired);
        assert_eq!((expired.len(), writes.is_empty(), writes.is_blocked()), (2, true, false));
    }
}
