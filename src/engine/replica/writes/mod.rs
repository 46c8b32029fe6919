//! The writes of clients and of other nodes, from their arrival to their results (C-23).
//!
//! Backpressure (C-26): when Raft has reached its limit of uncommitted bytes, a write waits outside the log. The write
//! keeps its credit, and its deadline still applies. [`Published::paused`](super::Published::paused) makes the io loops
//! stop reading from clients at once; without the flag they would stop when they run out of credits. The write is
//! proposed as soon as an entry commits. It is answered "not executed" at its deadline or when this node loses
//! leadership. Other writes wait briefly to be proposed together ([`queue`](super::queue)).
//!
//! Invariants: a pending write is not applied, and is either committed or of the term that this node leads. A timer
//! covers each unanswered write. No credit is kept beyond the batch that has freed it.

mod access;
mod admission;
mod forwarded;
mod growth;
mod pending;
mod result_shares;
mod results;
mod session_offers;

use base::time::Time;
use kv::Store;
use kv::size::Growth;
use protocol::command::Command;
use protocol::reply::Reason;
use protocol::{Entry, EntryId};
use raft::Raft;

use self::admission::Diversion;
use self::growth::InFlight;
use self::pending::{Pending, Release};
use self::result_shares::ResultShares;
use super::interface::may_change_password;
use super::memory::Memory;
use super::queue::{Hold, QueuedWrite, WaitingWrites};
use super::renewals::LeaseRenewals;
use super::{Effects, Requester};

pub use self::admission::Checks;
pub use self::forwarded::Forward;

/// The writes that this node has taken and not finished. Only those that wait for memory are with [`Memory`].
#[derive(Debug)]
pub struct Writes {
    result_shares: ResultShares,
    waiting: WaitingWrites,
    renewals: LeaseRenewals,
    pending: Pending,
    /// The growth of the entries that are in the log, and not applied.
    unapplied: InFlight,
    /// The last entry that this node has appended as the leader and that may change a password.
    password_change: Option<EntryId>,
    /// Credits to return, by io loop.
    credits: Vec<u32>,
    /// These vectors are empty between calls, and are reused to avoid allocations.
    ends: Vec<Release>,
    expired: Vec<Requester>,
}

/// Whether the caller still has to queue a write that it has proposed.
#[must_use]
enum Proposed {
    Taken,
    Blocked(QueuedWrite),
}

impl Writes {
    pub fn new() -> Writes {
        Writes {
            result_shares: ResultShares::default(),
            waiting: WaitingWrites::default(),
            renewals: LeaseRenewals::default(),
            pending: Pending::new(),
            unapplied: InFlight::default(),
            password_change: None,
            credits: Vec::new(),
            ends: Vec::new(),
            expired: Vec::new(),
        }
    }

    /// Takes a write of a client or of another node.
    pub fn submit(&mut self, now: Time, write: QueuedWrite, checks: &mut Checks<'_>, effects: &mut Effects) {
        if Command::keeps_leases(&write.proposal.body) && !checks.appender.is_new_leader() {
            return self.renewals.request(now, &write, &checks.appender, effects);
        }
        if write.deadline <= now {
            return effects.not_executed(write.reply_to, Reason::Deadline, None);
        }
        if !checks.appender.formation.serves_clients() {
            return effects.not_executed(write.reply_to, Reason::Forming, None);
        }
        self.result_shares.note_write(&write.proposal.body, checks.appender.store);
        if !self.waiting.is_empty() || self.hold(now, checks.appender.raft).is_some() {
            return self.waiting.push(write);
        }
        if let Proposed::Blocked(write) = self.propose(now, write, checks, effects) {
            self.waiting.block(write);
        }
    }

    /// Proposes the queued writes, unless group commit is holding them. Returns whether the queue is empty.
    pub fn propose_waiting(&mut self, now: Time, checks: &mut Checks<'_>, effects: &mut Effects) -> bool {
        let commit = checks.appender.raft.is_leader().then(|| checks.appender.raft.commit_index());
        self.waiting.note_commit(now, commit);
        if self.waiting.is_blocked() || self.waiting.hold(now).is_none() {
            self.propose_all(now, checks, effects);
        }
        self.waiting.is_empty()
    }

    /// Proposes as many queued writes as fit, regardless of group commit. Timers may not have run yet, so writes whose
    /// deadline has passed are first answered "not executed".
    pub fn propose_all(&mut self, now: Time, checks: &mut Checks<'_>, effects: &mut Effects) {
        self.expire_waiting(now, effects);
        // A backlog of writes would take all the space that a commit frees, so that no lease is renewed or removed.
        if self.waiting.is_blocked() && checks.appender.raft.takes_entries() {
            self.renewals.propose_postponed(now, &mut checks.appender, effects);
            checks.appender.remove_expired_if_due(now);
        }
        while let Some(write) = self.waiting.pop() {
            if let Proposed::Blocked(write) = self.propose(now, write, checks, effects) {
                return self.waiting.block(write);
            }
        }
    }

    /// Tries the blocked writes again. Returns whether the log has grown: even a write that stays blocked may have
    /// appended the entry that raises the level.
    pub fn propose_blocked(&mut self, now: Time, checks: &mut Checks<'_>, effects: &mut Effects) -> bool {
        if !self.waiting.is_blocked() {
            return false;
        }
        let last = checks.appender.raft.last();
        self.propose_all(now, checks, effects);
        checks.appender.raft.last() != last
    }

    /// Proposes the delayed writes, as far as memory allows.
    pub fn propose_delayed(&mut self, now: Time, checks: &mut Checks<'_>, effects: &mut Effects) {
        if checks.memory.delayed().is_empty() {
            return;
        }
        let mut delayed = checks.memory.take_delayed();
        delayed.expire(now, &mut self.expired);
        for reply_to in self.expired.drain(..) {
            effects.not_executed(reply_to, Reason::Overload, None);
        }
        while let Some(write) = delayed.pop() {
            checks.memory.keep_estimate_of(&write);
            let remaining = match self.propose(now, write, checks, effects) {
                Proposed::Blocked(write) => Some(write),
                Proposed::Taken => checks.memory.take_delayed_again(),
            };
            if let Some(write) = remaining {
                delayed.block(write);
                break;
            }
        }
        checks.memory.restore_delayed(delayed);
    }

    /// Runs the checks, and carries out their outcome.
    fn propose(&mut self, now: Time, write: QueuedWrite, checks: &mut Checks<'_>, effects: &mut Effects) -> Proposed {
        match checks.append(now, &write, self.password_change) {
            Ok(id) => {
                self.waiting.group_commit.add(id.index);
                self.pending.push(id, write.reply_to, write.deadline);
                if may_change_password(&write.proposal.body) {
                    self.password_change = Some(id);
                }
            }
            Err(Diversion::Answer(result)) => effects.answer_write(write.reply_to, result),
            Err(Diversion::Block) => return Proposed::Blocked(write),
            Err(Diversion::Delay) => checks.memory.delay(write),
            Err(Diversion::Renew) => self.renewals.request(now, &write, &checks.appender, effects),
            Err(Diversion::ConvertTimes) => {
                let proposal = checks.appender.with_relative_times(now, &write.proposal);
                if let Proposed::Blocked(_) = self.propose(now, QueuedWrite { proposal, ..write }, checks, effects) {
                    // The next attempt converts the times anew.
                    return Proposed::Blocked(write);
                }
            }
            Err(Diversion::OpenSession) => {
                let proposal = session_offers::ordinary(&write.proposal);
                return self.propose(now, QueuedWrite { proposal, ..write }, checks, effects);
            }
        }
        Proposed::Taken
    }

    /// Closes the group of the writes that this batch has proposed.
    pub fn close_group(&mut self, now: Time) {
        self.waiting.group_commit.close(now);
    }

    /// The group-commit wait that would apply to a write arriving now, or `None` if the write would be proposed at
    /// once.
    #[inline]
    pub fn hold(&self, now: Time, raft: &Raft) -> Option<Hold> {
        if raft.is_leader() { self.waiting.hold(now) } else { None }
    }

    pub fn renewals(&mut self) -> &mut LeaseRenewals {
        &mut self.renewals
    }

    #[inline]
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether applying an entry may let a queued write into the log, or end a hold of log time.
    #[inline]
    pub fn may_await_applying(&self) -> bool {
        self.has_waiting() || self.result_shares.bytes() > 0 || self.renewals.holds_log_time()
    }

    pub fn waiting_bytes(&self) -> usize {
        self.waiting.bytes()
    }

    pub fn is_blocked(&self) -> bool {
        self.waiting.is_blocked()
    }

    /// Notes entries that have entered this node's log.
    pub fn note_appended(&mut self, entries: &[Entry]) {
        let longest = entries.iter().map(|entry| entry.body.len()).max();
        self.unapplied.add(Growth::of_longest_command(longest.unwrap_or(0)));
    }

    /// Forgets the growth of the entries that have been applied.
    pub fn settle_growth(&mut self, raft: &Raft, store: &Store, memory: &Memory) {
        self.unapplied.settle(store.applied(), raft.last().index);
        if self.waiting.is_empty() && memory.delayed().is_empty() {
            self.result_shares.settle(store.applied(), raft.last().index);
        }
    }

    /// The size of the largest entry that may not be applied yet.
    pub fn largest_entry(&self) -> u64 {
        self.unapplied.growth().of_value(0) as u64
    }

    pub fn next_deadline(&self) -> Time {
        let queued = self.result_shares.next_deadline().min(self.waiting.next_deadline());
        queued.min(self.renewals.next_deadline()).min(self.pending.next_deadline())
    }

    pub fn assert_invariants(&self, raft: &Raft, store: &Store) {
        self.waiting.assert_invariants();
        self.renewals.assert_invariants();
        self.pending.assert_invariants(store.applied(), raft.commit_index(), raft.is_leader().then(|| raft.term()));
        assert!(self.credits.iter().all(|credits| *credits == 0), "a batch returns the credits that it frees");
    }
}
