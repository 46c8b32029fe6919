//! Answers a client's request for a session (C-53). Where possible, the leader saves log entries by offering a session that is good for a
//! single write. Otherwise it opens an ordinary session.

use base::time::Time;
use kv::Outcome;
use protocol::command::{Command, SINGLE_WRITE_LEVEL};
use protocol::message::Capacity;
use protocol::EntryKind;
use raft::Proposal;

use super::effects::WriteResult;
use super::waiting::Waiting;
use super::Replica;

/// The leader's choice in reply to [`Command::OfferSession`].
enum Offer {
    Single,
    /// The leader must first apply its term's first entry, or the entry that raises the feature level.
    NotYet,
    Ordinary,
}

impl Replica {
    /// Answers [`Command::OfferSession`], or proposes an ordinary session instead. Returns the write if it has to wait.
    pub(super) fn offer_session(&mut self, now: Time, write: Waiting) -> Option<Waiting> {
        match self.choose_offer(now) {
            Offer::Single => {
                self.answer_write(write.reply_to, WriteResult::Done(Outcome::SessionOffered, self.store.applied()));
                None
            }
            Offer::NotYet => Some(write),
            Offer::Ordinary => {
                let mut body = Vec::new();
                Command::OpenSession.encode(&mut body);
                let proposal = Proposal { user: write.proposal.user, ..Proposal::own(EntryKind::Command, body) };
                self.propose(now, Waiting { proposal, ..write })
            }
        }
    }

    fn choose_offer(&mut self, now: Time) -> Offer {
        let Some(raft) = self.raft() else { return Offer::Ordinary };
        match raft.leads_from() {
            None => return Offer::Ordinary, // the client is then redirected
            Some(first) if self.store.applied() < first => return Offer::NotYet,
            Some(_) => {}
        }
        // Without a majority, a single write's outcome would be unknown. If a session fails to open, the write is certainly not applied.
        if raft.capacity() != Capacity::Enough || !raft.would_have_quorum(now, raft.configuration()) {
            return Offer::Ordinary;
        }
        if self.store.sessions().has_capacity_for_single() {
            return Offer::Single;
        }
        let may_rise = raft.applied_configuration().level < SINGLE_WRITE_LEVEL && self.all_support(SINGLE_WRITE_LEVEL);
        if may_rise && self.raise_level(now, SINGLE_WRITE_LEVEL).is_ok() {
            Offer::NotYet
        } else {
            Offer::Ordinary
        }
    }
}
