//! This node's links with the other voters. A leader compares the members' reports of them to find a cut link.

use base::time::Time;
use protocol::NodeId;
use protocol::fitness::{VoterLinks, VoterSet};
use protocol::format::Member;
use protocol::message::{Envelope, Message};
use raft::Raft;

use super::MemberStates;

const _: () = assert!(base::limits::MEMBERS_MAX <= VoterSet::CAPACITY);

/// A voter without a leader repeats its PreVote within three election timeouts. One more allows for delays.
const CALLING_TIMEOUTS: u64 = 4;

/// A member's PreVote, which shows that it runs and has no leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    from: NodeId,
    at: Time,
}

impl MemberStates {
    /// Records the message if it is a member's PreVote.
    #[inline]
    pub fn note_call(&mut self, now: Time, raft: &Raft, envelope: &Envelope) {
        let Envelope { from, incarnation, message: Message::PreVote { .. }, .. } = *envelope else { return };
        let configuration = raft.configuration();
        if configuration.names(from, incarnation) {
            self.calls.retain(|call| call.from != from && configuration.is_voter(call.from));
            self.calls.push(Call { from, at: now });
        }
    }

    /// Whether the voter has lately asked this node for a PreVote.
    pub fn has_called(&self, now: Time, voter: NodeId) -> bool {
        let window = self.election_timeout.times(CALLING_TIMEOUTS);
        self.calls.iter().any(|call| call.from == voter && now.since(call.at) < window)
    }

    /// Leader: whether either of two voters reports that it is not connected to the other. The last report of a silent
    /// voter does not count, because that voter cannot correct it.
    pub fn is_link_cut(&self, now: Time, raft: &Raft, one: NodeId, other: NodeId) -> bool {
        // The reports name voters by their positions, so none counts during a change of the members.
        if !raft.is_configuration_committed() {
            return false;
        }
        let misses = |reporter, missed| {
            let position = raft.configuration().voters.iter().position(|voter| voter.id == missed);
            position.is_some_and(|position| self.fitness_report_of(reporter).links.unconnected.contains(position))
        };
        let is_heard = |voter| raft.peer(voter).is_some_and(|peer| !self.is_silent(now, peer));
        is_heard(one) && misses(one, other) || is_heard(other) && misses(other, one)
    }

    /// This node's links, for its report. Raft's own would not do: they lack a peer that has connected before the
    /// cluster formed until it sends something, which one follower never does to another.
    pub fn links(&self, now: Time, raft: &Raft, is_connected: impl Fn(&Member) -> bool) -> VoterLinks {
        VoterLinks {
            unconnected: voters_where(raft, |voter| voter.id != self.own && !is_connected(voter)),
            calling: voters_where(raft, |voter| is_connected(voter) && self.has_called(now, voter.id)),
        }
    }
}

fn voters_where(raft: &Raft, is_in: impl Fn(&Member) -> bool) -> VoterSet {
    let voters = raft.configuration().voters.iter().enumerate();
    voters.filter(|(_, voter)| is_in(voter)).map(|(position, _)| position).collect()
}
