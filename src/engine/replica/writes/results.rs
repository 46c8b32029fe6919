//! Answers the writes whose entry was applied or given up, or whose deadline has passed, and returns their credits.

use std::sync::Arc;

use base::time::Time;
use kv::Outcome;
use protocol::reply::Reason;
use protocol::{EntryId, Index};
use raft::Raft;

use super::Writes;
use super::pending::{Committed, Release};
use crate::replica::{Completion, Effects, Requester, WriteResult};

impl Writes {
    /// Answers the requests that have waited for the index of the applied entry `id`.
    #[inline]
    pub fn applied(
        &mut self,
        id: EntryId,
        executed: Option<WriteResult>,
        results: Option<Arc<[u8]>>,
        raft: &Raft,
        effects: &mut Effects,
    ) {
        self.renewals.applied(id, results.as_deref(), effects);
        let end = match self.pending.pop(id) {
            Some(Committed::Own(end)) => end,
            Some(Committed::Other(end)) => {
                let replaced = WriteResult::NotExecuted { reason: Reason::Replaced, leader: raft.leader() };
                return self.end(end, replaced, effects);
            }
            None => return,
        };
        let Some(executed) = executed else { panic!("a client waited for entry {id:?}, which is no command") };
        match (end, executed, results) {
            (
                Release::Answer(reply_to),
                WriteResult::Done(Outcome::TransactionResult { held }, revision),
                Some(results),
            ) => effects.answer_transaction(reply_to, held, revision, results),
            _ => self.end(end, executed, effects),
        }
    }

    /// Answers "unknown" for the writes that this node left uncommitted when it lost leadership (C-23). Call this after
    /// Raft's `Ready` is processed.
    pub fn abandon_uncommitted(&mut self, raft: &Raft, effects: &mut Effects) {
        let leads = raft.is_leader().then(|| raft.term());
        self.renewals.abandon(leads, raft.commit_index(), Index(0), effects);
        // All pending writes above the commit index were proposed in the same term, the newest.
        if self.pending.newest_term().is_some_and(|term| leads != Some(term)) {
            self.pending.step_down(raft.commit_index(), &mut self.ends);
            self.end_as_unknown(effects);
        }
    }

    /// Answers "unknown" for the writes that an installed snapshot covers, because they may have been executed (C-23).
    pub fn abandon_covered(&mut self, last: Index, effects: &mut Effects) {
        self.pending.cover(last, &mut self.ends);
        self.renewals.abandon(None, Index(u64::MAX), last, effects);
        self.end_as_unknown(effects);
    }

    fn end_as_unknown(&mut self, effects: &mut Effects) {
        let mut ends = std::mem::take(&mut self.ends);
        for end in ends.drain(..) {
            self.end(end, WriteResult::Unknown { reason: Reason::LeaderChanged }, effects);
        }
        self.ends = ends;
    }

    /// Answers a write that waited for an index, or only returns its credit.
    fn end(&mut self, end: Release, result: WriteResult, effects: &mut Effects) {
        match end {
            Release::Answer(reply_to) => effects.answer_write(reply_to, result),
            Release::Credit(Requester::Relay(_)) => {}
            Release::Credit(Requester::Client(reply_to)) => {
                let io_loop = usize::from(reply_to.io_loop);
                if self.credits.len() <= io_loop {
                    self.credits.resize(io_loop + 1, 0);
                }
                self.credits[io_loop] += 1;
            }
        }
    }

    pub fn return_credits(&mut self, effects: &mut Effects) {
        for (io_loop, credits) in (0..).zip(&mut self.credits) {
            if *credits > 0 {
                effects.completions.push((io_loop, Completion::Credit(std::mem::take(credits))));
            }
        }
    }

    /// Answers the writes whose deadline has passed.
    pub fn expire(&mut self, now: Time, effects: &mut Effects) {
        self.pending.expire(now, &mut self.expired);
        for reply_to in self.expired.drain(..) {
            let result = WriteResult::Unknown { reason: Reason::Deadline };
            effects.send_result(reply_to, result, false);
        }

        self.expire_waiting(now, effects);
    }

    /// Answers "not executed" for queued writes whose deadline has passed. They were never in the log.
    pub(super) fn expire_waiting(&mut self, now: Time, effects: &mut Effects) {
        let reason = if self.waiting.is_blocked() { Reason::Overload } else { Reason::Deadline };
        self.waiting.expire(now, &mut self.expired);
        for reply_to in self.expired.drain(..) {
            effects.not_executed(reply_to, reason, None);
        }
    }
}
