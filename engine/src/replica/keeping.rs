//! Batches lease renewals (C-44). The requests of a tenth of a second become one entry, so that thousands of leases cost at most ten
//! syncs a second. Each request gets the result for its own leases.

use std::collections::VecDeque;

use protocol::command::{Command, Leases, LEASES_KEPT_MAX};
use protocol::message::Room;
use protocol::reply::Reason;
use protocol::{EntryId, EntryKind, Index, SessionId, Term, UserId};

use super::effects::{Completion, ReplyTo, WriteResult};
use super::{Phase, Replica};
use crate::kv::Outcome;
use crate::limits;
use crate::raft::Proposal;
use crate::time::{Span, Time};

/// Pending lease renewals.
#[derive(Debug)]
pub(super) struct Keeping {
    /// The requests that are not in the log yet.
    gathered: Vec<Asker>,
    /// The leases of those requests.
    leases: Vec<SessionId>,
    /// When the collected requests must be proposed.
    pub(super) due: Time,
    /// The entries that are in the log but not applied, in log order, each with its requests.
    under_way: VecDeque<(EntryId, Vec<Asker>)>,
}

#[derive(Clone, Copy, Debug)]
struct Asker {
    reply_to: ReplyTo,
    deadline: Time,
    /// The number of the entry's leases that belong to this request. The entry lists leases in request order.
    leases: usize,
}

impl Default for Keeping {
    fn default() -> Self {
        Self { gathered: Vec::new(), leases: Vec::new(), due: Time::NEVER, under_way: VecDeque::new() }
    }
}

impl Keeping {
    /// The number of leading requests that fit into the next entry, and the number of their leases. A single request always fits.
    fn next_entry(&self) -> (usize, usize) {
        let (mut askers, mut leases) = (0, 0);
        for asker in &self.gathered {
            if leases + asker.leases > LEASES_KEPT_MAX {
                break;
            }
            (askers, leases) = (askers + 1, leases + asker.leases);
        }
        (askers, leases)
    }

    fn is_full(&self) -> bool {
        self.leases.len() >= LEASES_KEPT_MAX
    }
}

impl Replica {
    /// Handles a client's request to renew leases.
    pub(super) fn keep_asked(
        &mut self,
        now: Time,
        reply_to: ReplyTo,
        user: UserId,
        deadline: Time,
        leases: Leases<'_>,
    ) {
        // This precedes the permission check, because a follower's io threads may have resolved the user with an outdated table.
        if let Some(result) = self.refusal_to_keep() {
            return self.answer_keeper(&Asker { reply_to, deadline, leases: 0 }, result);
        }
        if !self.may_keep(user, leases) {
            let result = WriteResult::Done(Outcome::Denied, Index(0));
            return self.answer_keeper(&Asker { reply_to, deadline, leases: 0 }, result);
        }
        let before = self.keeping.leases.len();
        if before >= limits::LEASES_GATHERED_MAX {
            let result = WriteResult::NotExecuted { reason: Reason::Overload, leader: None };
            return self.answer_keeper(&Asker { reply_to, deadline, leases: 0 }, result);
        }
        if self.keeping.gathered.is_empty() {
            self.keeping.due = now + Span::millis(limits::LEASES_GATHERED_MS);
        }
        self.keeping.leases.extend(leases);
        let leases = self.keeping.leases.len() - before;
        self.keeping.gathered.push(Asker { reply_to, deadline, leases });
    }

    /// Proposes the collected renewals if they are due, or refuses them if this node cannot renew leases.
    pub(super) fn keep_gathered(&mut self, now: Time) {
        while self.keep_some(now) {}
    }

    /// The refusal to send if this node cannot renew leases now.
    fn refusal_to_keep(&self) -> Option<WriteResult> {
        let (reason, leader) = match &self.phase {
            Phase::Forming => (Reason::Forming, None),
            Phase::Member(raft) if raft.leader().is_none() => (Reason::NoLeader, None),
            Phase::Member(raft) if !raft.is_leader() => (Reason::NotLeader, raft.leader()),
            Phase::Member(raft) if raft.room() == Room::None => (Reason::NoSpace, None),
            Phase::Member(_) => return None,
        };
        Some(WriteResult::NotExecuted { reason, leader })
    }

    /// Proposes one entry of renewals. Returns false if there is nothing more to do now.
    fn keep_some(&mut self, now: Time) -> bool {
        let leads = matches!(&self.phase, Phase::Member(raft) if raft.is_leader());
        let waits = leads && now < self.keeping.due && !self.keeping.is_full();
        if self.keeping.gathered.is_empty() || waits {
            return false;
        }
        if let Some(result) = self.refusal_to_keep() {
            self.keep_none(result);
            return false;
        }
        match self.raise_level(now, protocol::command::KEEP_LEASES_LEVEL) {
            Ok(super::level::Raised::IsThere) => {}
            Ok(super::level::Raised::Soon) => {
                self.keep_later(now);
                return false;
            }
            Err(reason) => {
                self.keep_none(WriteResult::NotExecuted { reason, leader: None });
                return false;
            }
        }
        let (askers, leases) = self.keeping.next_entry();
        let mut encoded = Vec::new();
        Command::encode_keep_leases(&self.keeping.leases[..leases], &mut encoded);
        let Phase::Member(raft) = &mut self.phase else { return false };
        let Ok(id) = raft.propose(now, Proposal::own(EntryKind::Command, encoded)) else {
            self.keep_later(now);
            return false;
        };
        let askers = self.keeping.gathered.drain(..askers).collect();
        self.keeping.leases.drain(..leases);
        self.keeping.due = if self.keeping.gathered.is_empty() { Time::NEVER } else { now };
        self.keeping.under_way.push_back((id, askers));
        true
    }

    /// Postpones the renewals because the log accepts no entry now. Requests whose deadline has passed are refused.
    fn keep_later(&mut self, now: Time) {
        self.keeping.due = now + Span::millis(limits::LEASES_GATHERED_MS);
        let mut leases = std::mem::take(&mut self.keeping.leases).into_iter();
        for asker in std::mem::take(&mut self.keeping.gathered) {
            let own = leases.by_ref().take(asker.leases);
            if asker.deadline <= now {
                own.for_each(drop);
                self.answer_keeper(&asker, WriteResult::NotExecuted { reason: Reason::Overload, leader: None });
            } else {
                self.keeping.leases.extend(own);
                self.keeping.gathered.push(asker);
            }
        }
        if self.keeping.gathered.is_empty() {
            self.keeping.due = Time::NEVER;
        }
    }

    /// Answers all collected requests with the same result.
    fn keep_none(&mut self, result: WriteResult) {
        let askers = std::mem::take(&mut self.keeping.gathered);
        self.keeping.leases.clear();
        self.keeping.due = Time::NEVER;
        askers.iter().for_each(|asker| self.answer_keeper(asker, result));
    }

    /// Answers the renewals that waited for the applied entry `id`. For a renewal entry, `kept` has one byte per lease, 0 if the lease is gone.
    pub(super) fn kept(&mut self, id: EntryId, kept: Option<&[u8]>) {
        if self.keeping.under_way.front().is_none_or(|(entry, _)| entry.index > id.index) {
            return;
        }
        let (entry, askers) = self.keeping.under_way.pop_front().expect("looked at");
        let mut kept = kept.filter(|_| entry == id).unwrap_or_default();
        for asker in &askers {
            let result = match kept.split_at_checked(asker.leases) {
                Some((own, others)) => {
                    kept = others;
                    let is_gone = own.contains(&0);
                    WriteResult::Done(if is_gone { Outcome::SessionExpired } else { Outcome::SessionKept }, id.index)
                }
                None => WriteResult::NotExecuted { reason: Reason::Replaced, leader: None },
            };
            self.answer_keeper(asker, result);
        }
    }

    /// Answers "unknown" for renewals that may or may not have been applied: entries above `commit` from a term that this node no longer
    /// leads, and entries up to `covered`, which an installed snapshot has replaced.
    pub(super) fn forget_keepers(&mut self, leads: Option<Term>, commit: Index, covered: Index) {
        let is_lost =
            |id: &EntryId| id.index <= covered || id.index > commit && leads.is_none_or(|term| term != id.term);
        while let Some(place) = self.keeping.under_way.iter().position(|(id, _)| is_lost(id)) {
            let (_, askers) = self.keeping.under_way.remove(place).expect("just found");
            let result = WriteResult::Unknown { reason: Reason::LeaderChanged };
            askers.iter().for_each(|asker| self.answer_keeper(asker, result));
        }
    }

    fn answer_keeper(&mut self, asker: &Asker, result: WriteResult) {
        let reply_to = asker.reply_to;
        self.outbox.completions.push((reply_to.io_loop, Completion::Write { reply_to, result, credit: true }));
    }
}
