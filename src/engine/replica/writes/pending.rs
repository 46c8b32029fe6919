//! Proposed writes that wait for their log index to be applied, in a deque aligned with the log (C-23, C-26).
//!
//! | event | reply | credit is returned |
//! |---|---|---|
//! | the entry is applied | done, with the outcome | with the reply |
//! | another term's entry is committed at the write's index | not executed: replaced | with the reply |
//! | a snapshot that covers the index is installed | unknown: leader changed | with the reply |
//! | the leader steps down, and the index is not committed | unknown: leader changed | with the reply |
//! | the deadline passes | unknown: deadline | later, on one of the four events above |

use std::collections::VecDeque;

use base::time::Time;
use protocol::{EntryId, Index, Term};

use crate::replica::Requester;

/// The waiting writes. Slot `i` belongs to index `base + i`; an index that no client waits for has an empty slot.
#[derive(Debug)]
pub(super) struct Pending {
    base: Index,
    slots: VecDeque<Option<Write>>,
    /// A lower bound for the deadlines of all unanswered writes.
    deadline_floor: Time,
    /// The number of occupied slots.
    count: usize,
}

#[derive(Clone, Copy, Debug)]
struct Write {
    term: Term,
    reply_to: Requester,
    deadline: Time,
    /// The client was answered "unknown" at the deadline, and only the credit remains to be returned.
    answered: bool,
}

/// The action to take when a write leaves the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Release {
    /// The client is still waiting. Reply, and return the credit with the reply.
    Answer(Requester),
    /// The client was answered at its deadline. Only return the credit.
    Credit(Requester),
}

/// Whether a committed entry is the write that was proposed at its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Committed {
    /// The entry is the write's own.
    Own(Release),
    /// The entry is from another term, so the write will never be executed.
    Other(Release),
}

impl Pending {
    pub(super) fn new() -> Self {
        Self { base: Index(1), slots: VecDeque::new(), deadline_floor: Time::NEVER, count: 0 }
    }

    /// Adds a write that was proposed as entry `id`.
    pub(super) fn push(&mut self, id: EntryId, reply_to: Requester, deadline: Time) {
        if self.count == 0 {
            self.slots.clear();
            self.base = id.index;
        }
        let end = self.base.0 + self.slots.len() as u64;
        assert!(id.index.0 >= end, "a leader appends above all that waits: {} below {end}", id.index);
        for _ in end..id.index.0 {
            self.slots.push_back(None);
        }
        self.slots.push_back(Some(Write { term: id.term, reply_to, deadline, answered: false }));
        self.deadline_floor = self.deadline_floor.min(deadline);
        self.count += 1;
    }

    /// Removes the write that waited for the index of the applied entry `id`. Must be called in index order.
    pub(super) fn pop(&mut self, id: EntryId) -> Option<Committed> {
        if id.index < self.base || self.slots.is_empty() {
            return None;
        }
        assert_eq!(id.index, self.base, "entries are applied in order");
        self.base = self.base.next();
        let write = self.slots.pop_front().flatten()?;
        self.count -= 1;
        let committed = if write.term == id.term { Committed::Own } else { Committed::Other };
        Some(committed(write.end()))
    }

    /// Removes the writes up to `index`, where an installed snapshot ends. The snapshot may or may not include them.
    pub(super) fn cover(&mut self, index: Index, ends: &mut Vec<Release>) {
        while self.base <= index && !self.slots.is_empty() {
            self.base = self.base.next();
            if let Some(write) = self.slots.pop_front().flatten() {
                self.count -= 1;
                ends.push(write.end());
            }
        }
    }

    /// Removes the writes above `commit` after the leader has stepped down. Committed writes stay, because their
    /// outcome will be known.
    pub(super) fn step_down(&mut self, commit: Index, ends: &mut Vec<Release>) {
        let keep = (commit.0 + 1).saturating_sub(self.base.0).min(self.slots.len() as u64);
        let keep = usize::try_from(keep).expect("not more than the deque holds");
        for write in self.slots.drain(keep..).flatten() {
            self.count -= 1;
            ends.push(write.end());
        }
    }

    /// Collects the writes whose deadline has passed. They must be answered "unknown", and keep their credits.
    pub(super) fn expire(&mut self, now: Time, expired: &mut Vec<Requester>) {
        if now < self.deadline_floor {
            return;
        }
        self.deadline_floor = Time::NEVER;
        for write in self.slots.iter_mut().flatten().filter(|write| !write.answered) {
            if write.deadline <= now {
                write.answered = true;
                expired.push(write.reply_to);
            } else {
                self.deadline_floor = self.deadline_floor.min(write.deadline);
            }
        }
    }

    /// The earliest time at which [`Pending::expire`] may find a write.
    pub(super) fn next_deadline(&self) -> Time {
        if self.count == 0 { Time::NEVER } else { self.deadline_floor }
    }

    /// The term of the newest pending write, if any.
    pub(super) fn newest_term(&self) -> Option<Term> {
        self.slots.iter().rev().flatten().next().map(|write| write.term)
    }

    /// `leads` is the term that this node leads, if any.
    pub(super) fn assert_invariants(&self, applied: Index, commit: Index, leads: Option<Term>) {
        assert_eq!(self.count, self.slots.iter().flatten().count(), "the pending writes are counted");
        for (index, write) in (self.base.0..).zip(&self.slots) {
            let Some(write) = write else { continue };
            assert!(index > applied.0, "an applied write is not pending");
            assert!(index <= commit.0 || leads == Some(write.term), "only its leader awaits the commit of a write");
            assert!(write.answered || self.deadline_floor <= write.deadline, "a timer covers each pending write");
        }
    }
}

impl Write {
    fn end(&self) -> Release {
        if self.answered { Release::Credit(self.reply_to) } else { Release::Answer(self.reply_to) }
    }
}

#[cfg(test)]
mod tests {
    use protocol::RequestId;

    use super::*;
    use crate::replica::ReplyTo;

    fn id(term: u64, index: u64) -> EntryId {
        EntryId { term: Term(term), index: Index(index) }
    }

    fn who(n: u64) -> Requester {
        Requester::Client(ReplyTo { request: RequestId(n), ..ReplyTo::default() })
    }

    /// Writes 1, 2, 4 wait at indexes 5, 6, 8 of term 1. No write waits at index 7.
    fn three() -> Pending {
        let mut pending = Pending::new();
        pending.push(id(1, 5), who(1), Time(100));
        pending.push(id(1, 6), who(2), Time(200));
        pending.push(id(1, 8), who(4), Time(50));
        pending
    }

    #[test]
    fn each_index_finds_its_own_write() {
        let mut pending = three();
        assert_eq!(pending.pop(id(1, 4)), None, "below all that waits");
        assert_eq!(pending.pop(id(1, 5)), Some(Committed::Own(Release::Answer(who(1)))));
        assert_eq!(pending.pop(id(1, 6)), Some(Committed::Own(Release::Answer(who(2)))));
        assert_eq!(pending.pop(id(1, 7)), None, "nobody waits there");
        assert_eq!(pending.pop(id(1, 8)), Some(Committed::Own(Release::Answer(who(4)))));
        assert_eq!(pending.pop(id(1, 9)), None);
        assert_eq!(pending.newest_term(), None);
    }

    #[test]
    fn another_terms_entry_at_the_index_means_not_executed_c23() {
        let mut pending = three();
        assert_eq!(pending.pop(id(2, 5)), Some(Committed::Other(Release::Answer(who(1)))));
    }

    #[test]
    fn step_down_releases_only_uncommitted_writes_c23() {
        let mut pending = three();
        let mut ends = Vec::new();
        pending.step_down(Index(5), &mut ends);
        assert_eq!(ends, [Release::Answer(who(2)), Release::Answer(who(4))]);
        assert_eq!(pending.pop(id(1, 5)), Some(Committed::Own(Release::Answer(who(1)))));
        // The same node leads again and writes at an index that had been waited for.
        pending.push(id(3, 6), who(7), Time(300));
        assert_eq!(pending.pop(id(3, 6)), Some(Committed::Own(Release::Answer(who(7)))));
    }

    #[test]
    fn a_snapshot_releases_only_the_writes_that_it_covers_c23() {
        let mut pending = three();
        let mut ends = Vec::new();
        pending.cover(Index(7), &mut ends);
        assert_eq!(ends, [Release::Answer(who(1)), Release::Answer(who(2))]);
        assert_eq!(pending.pop(id(1, 8)), Some(Committed::Own(Release::Answer(who(4)))));
        ends.clear();
        pending.cover(Index(100), &mut ends);
        assert_eq!((ends.len(), pending.next_deadline()), (0, Time::NEVER));
        pending.push(id(2, 101), who(9), Time(300));
        assert_eq!(pending.pop(id(2, 101)), Some(Committed::Own(Release::Answer(who(9)))));
    }

    #[test]
    fn the_deadline_answers_but_keeps_the_credit_until_the_index_is_settled_c26() {
        let mut pending = three();
        let mut expired = Vec::new();
        assert_eq!(pending.next_deadline(), Time(50));
        pending.expire(Time(49), &mut expired);
        assert_eq!(expired, []);
        pending.expire(Time(100), &mut expired);
        assert_eq!(expired, [who(1), who(4)]);
        expired.clear();
        pending.expire(Time(150), &mut expired);
        assert_eq!(expired, [], "nobody is answered twice");
        assert_eq!(pending.next_deadline(), Time(200));
        assert_eq!(pending.pop(id(1, 5)), Some(Committed::Own(Release::Credit(who(1)))));
        let mut ends = Vec::new();
        pending.step_down(Index(5), &mut ends);
        assert_eq!(ends, [Release::Answer(who(2)), Release::Credit(who(4))]);
        assert_eq!(pending.next_deadline(), Time::NEVER);
    }

    #[test]
    fn deadline_floor_stays_low_when_a_later_write_is_pushed() {
        let mut pending = Pending::new();
        pending.push(id(1, 1), who(1), Time(10));
        pending.push(id(1, 2), who(2), Time(20));
        assert_eq!(pending.next_deadline(), Time(10));
    }
}
