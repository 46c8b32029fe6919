//! Answers committed renewals that wait behind a partly applied entry, so that it costs no client its lease (C-310).
//!
//! Such an answer is the result that the entry will have. The log up to it is final, and it renews a lease unless an
//! earlier entry ends that. Only a closing entry ends a lease that is not overdue at the renewal's log time.

use std::collections::BTreeMap;

use kv::{Outcome, Store};
use protocol::command::Command;
use protocol::reply::Reason;
use protocol::users::{UserAction, UserChange};
use protocol::{EntryKind, Index, SessionId};
use raft::Raft;

use super::{InFlight, LeaseRenewals, merge_answered};
use crate::replica::{Effects, WriteResult};

/// What is known of the committed entries that are not applied.
#[derive(Debug, Default)]
pub struct Backlog {
    /// Whether a partly applied entry has caused the backlog, which lasts until all committed entries are applied.
    is_long: bool,
    /// The last entry that has been read.
    read: Index,
    /// The leases that those entries may close, each with the last such entry.
    closed: BTreeMap<SessionId, Index>,
    /// The last entry of renewals whose requests have been considered.
    reviewed: Index,
}

impl Backlog {
    /// Reads the committed entries, but none from the first that changes users or is no longer in memory.
    fn read(&mut self, applied: Index, raft: &Raft) {
        self.read = self.read.max(applied);
        self.closed.retain(|_, closed_at| *closed_at > applied);
        while self.read < raft.commit_index() {
            let Some(entry) = raft.entry(self.read.next()) else { return };
            let command = (entry.header.kind == EntryKind::Command).then(|| Command::decode(&entry.body));
            let closed = match command {
                None => None,
                Some(Ok(Command::CloseLease { lease })) => Some(lease),
                Some(Ok(Command::CloseSession)) => Some(entry.header.session),
                Some(Ok(Command::ChangeUsers(UserChange {
                    action: UserAction::AddToken(_) | UserAction::AddTokenWithTtl(..),
                    ..
                }))) => None,
                // The renewing user may be about to lose the right to it.
                Some(Ok(Command::ChangeUsers(_) | Command::ChangeAuth(_)) | Err(_)) => return,
                Some(Ok(_)) => None,
            };
            self.read = self.read.next();
            self.closed.extend(closed.map(|lease| (lease, self.read)));
        }
    }
}

impl LeaseRenewals {
    /// Answers the committed renewals whose result is certain. Call this after applying.
    pub fn answer_committed(&mut self, raft: &Raft, store: &Store, effects: &mut Effects) {
        let LeaseRenewals { in_flight, late, backlog, .. } = self;
        backlog.is_long = store.is_unfinished() || backlog.is_long && store.applied() < raft.commit_index();
        if !backlog.is_long || !raft.is_leader() {
            return;
        }
        // Large entries may have left the memory when the next renewal arrives.
        backlog.read(store.applied(), raft);
        let first = in_flight.partition_point(|entry| entry.id.index <= backlog.reviewed);
        for InFlight { id, log_time, requests, leases } in in_flight.range_mut(first..) {
            let is_committed = id.index <= raft.commit_index() && raft.term_at(id.index) == Some(id.term);
            if !is_committed || backlog.read.next() < id.index {
                return;
            }
            backlog.reviewed = id.index;
            let mut is_kept = |lease: &&SessionId| {
                let is_closed = backlog.closed.contains_key(lease);
                let times = store.sessions().lease_times(**lease).filter(|_| !is_closed);
                times.is_some_and(|times| late.note_renewal(**lease, times, id.index, *log_time))
            };
            let mut rest = leases.as_slice();
            for request in requests.iter_mut() {
                let own;
                (own, rest) = rest.split_at(request.leases);
                let result = if own.iter().filter(&mut is_kept).count() == own.len() {
                    base::mark!("replica: a renewal is answered during a long entry");
                    WriteResult::Done(Outcome::SessionKept, id.index)
                } else if request.reply_to.is_some_and(|asker| asker.forward_id().is_some()) {
                    // Forwarded renewals complete in order, so this one must not hold up those of other clients.
                    WriteResult::Unknown { reason: Reason::Deadline }
                } else {
                    base::mark!("replica: a renewal waits for a long entry");
                    continue;
                };
                if let Some(reply_to) = request.reply_to.take() {
                    effects.answer_write(reply_to, result);
                }
            }
            merge_answered(requests);
        }
    }
}
