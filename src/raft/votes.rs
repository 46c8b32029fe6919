//! The voter's side of an election (paper sections 5.2 and 5.4.1). Two rules make elections safe:
//!
//! - A node has one vote in each term, so a term has at most one leader.
//! - A vote goes only to a log that is at least as new as the voter's, so that leader has every committed entry.

use base::time::Time;
use protocol::message::Message;
use protocol::{EntryId, NodeId, Term};

use crate::safety::{pair, short_copy};
use crate::{Follower, Raft, Role};

impl Raft {
    /// Handles a vote request of the current term, from a candidate whose log ends at `last`. The caller has already
    /// refused older terms and adopted newer ones.
    pub(crate) fn asked_for_vote(&mut self, now: Time, from: NodeId, last: EntryId, is_transfer: bool) {
        // The same candidate gets the vote again, because the first reply may have been lost.
        let is_repeated = self.hard_state.vote == Some(from);
        // The first reply still waits for the disk. A burst of copies would then hold up the replies to the leader.
        if is_repeated && self.is_storing_vote() {
            return;
        }
        // Otherwise the vote goes to the first that asks. A term that has a leader needs none, and a candidate has
        // given its own to itself.
        let is_unused = self.hard_state.vote.is_none() && self.leader().is_none();
        // A leader may be serving reads on this node's promise not to vote, unless it has asked for this election.
        let is_promised = self.has_promised(now) && !is_transfer;
        let has_vote = is_repeated || (is_unused && !is_promised);
        let granted = has_vote && self.may_vote_for(last, is_transfer);
        if granted && !is_repeated {
            self.hard_state.vote = Some(from);
            self.role = Role::Follower(Follower::of(None, now));
            // Only a granted vote restarts the timer. Otherwise a candidate that cannot win could hold off one that
            // can.
            self.timers.early = None;
            self.draw_election_timeout(now);
        }
        // A node that crashed between the reply and the sync could vote again in this term (C-7).
        self.send_when_durable(from, Message::RequestVoteReply { granted });
    }

    /// The election restriction: whether this node may vote for another one, whose log ends at `last`.
    fn may_vote_for(&self, last: EntryId, is_transfer: bool) -> bool {
        // A log is newer if its last term is later, or if that is the same and the log is longer. Every majority has a
        // node with each committed entry, so a log that is no older than those of a majority has them all.
        let own = self.log.last();
        let is_up_to_date = last.term > own.term || (last.term == own.term && last.index >= own.index);
        if !is_up_to_date {
            return false;
        }
        // That is the paper's whole rule. The extensions only refuse more votes, where this node knows of committed
        // entries that its own log lacks. A copy of a data directory can know where the original's log ended (C-280).
        let reaches_original = short_copy::accepts(self, last);
        // The witness of a pair can show an entry that one member has committed alone (C-389).
        let reaches_time_alone = pair::missed_time_alone(self).is_none_or(|missed| last >= missed);
        // After a start, this node has yet to ask the witness. A transfer need not wait for that, because its leader
        // has been elected already.
        let must_ask_witness = pair::awaits_inspection(self) && !is_transfer;
        reaches_original && reaches_time_alone && !must_ask_witness
    }

    /// Whether this node may vote for itself. The paper's rule always allows that, so only the extensions can object.
    pub(crate) fn is_electable(&self) -> bool {
        short_copy::accepts(self, self.log.last()) && pair::missed_time_alone(self).is_none()
    }

    /// Says whether this node would vote for `from` in `term` (thesis 9.6). The answer promises nothing, so it changes
    /// neither the term nor the vote, and needs no sync.
    pub(crate) fn asked_for_pre_vote(&mut self, now: Time, from: NodeId, term: Term, last: EntryId) {
        let granted = !self.is_loyal(now) && term > self.hard_state.term && self.may_vote_for(last, false);
        if !granted {
            // The reply has this node's term, so that a node with an older term learns it (T-19).
            self.send(from, Message::PreVoteReply { granted });
            return;
        }
        // A new election would cut short the one that still waits for disks (C-16).
        let are_disks_slow = self.timers.backoff.vote_time() >= self.settings.tuning.election_timeout_min;
        let awaits_other_disks = self.timers.awaits_result && are_disks_slow;
        if self.is_storing_vote() || awaits_other_disks {
            return;
        }
        self.send_in_term(from, term, Message::PreVoteReply { granted });
        self.timers.postpone_campaign(now);
    }

    /// Whether this node refuses votes, except in a transfer. It does so if it is the leader, if a leader contacted it
    /// within the minimum election timeout (T-29), or if it has promised that for the leader's read lease.
    pub(crate) fn is_loyal(&self, now: Time) -> bool {
        match &self.role {
            _ if self.has_promised(now) => true,
            Role::Leader(_) => true,
            Role::Follower(follower) => {
                follower.leader.is_some() && now.since(follower.contacted) < self.settings.tuning.election_timeout_min
            }
            Role::PreCandidate(_) | Role::Candidate(_) => false,
        }
    }
}
