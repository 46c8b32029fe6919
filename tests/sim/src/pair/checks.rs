//! The invariants of a pair that the oracle does not know.

use base::time::Span;
use protocol::message::Message;
use protocol::{EntryKind, Sequence};
use raft::safety::pair;
use raft::{Append, Raft};

use super::{configuration, next_ticket_of_sole_voter};
use crate::clients::ClientMode;
use crate::oracle::violated;
use crate::phases::Phase;
use crate::world::World;

/// A follower that has restarted in a healed cluster must be current within an election timeout of finding its leader,
/// and this many delays of a message. The time before that is spent on the check for copies (C-77) and on elections.
const CURRENT_WITHIN_DELAYS: u64 = 20;

impl World {
    /// Checks an append of a node. If a leader has changed the configuration, a member may be hit before it is sent.
    pub fn observe_pair(&mut self, id: u32, append: &Append) {
        let Some(raft) = self.nodes[id as usize].raft() else { return };
        let change = append.entries.iter().find(|entry| entry.header.kind == EntryKind::Configuration);
        let (Some(term_start), Some(change)) = (raft.leads_from(), change) else { return };
        // Only a member that goes on alone changes the configuration before it has committed an entry.
        if let Some(noop) = append.entries.iter().find(|entry| entry.header.id.index == term_start) {
            if noop.header.sequence != Sequence(0) {
                violated("C-381: going on alone extends the leases", id, format!("{noop:?}"));
            }
            self.pair.demotion = Some(change.header.id);
        }
        // The oracle rejects a copy that leads, so no run gets as far as the snapshot itself.
        if change.header.is_growth()
            && raft::safety::rollbacks::can_follow(raft.configuration(), raft.committed_configuration())
        {
            violated("C-387: no snapshot undoes a promotion", id, format!("{:?}", raft.configuration()));
        }
        if self.phase == Phase::Safety && !self.profile.single_failures {
            self.strike_change(id);
        }
    }

    pub fn check_demotion_is_durable(&self, id: u32, message: &Message) {
        let (Some(demotion), Message::AppendEntries(append)) = (self.pair.demotion, message) else { return };
        let has_demotion = append.entries.iter().any(|entry| entry.header.id == demotion);
        if has_demotion && self.oracle.promised(id) == demotion.term.0 && self.oracle.durable(id) < demotion.index.0 {
            violated("C-384: a demotion is durable before it is sent", id, format!("{demotion:?}"));
        }
    }

    /// Checks that the bucket would let each sole voter lead after a restart, unless it is a copy. A node whose log is
    /// still armed must not find its own time alone there either.
    pub(super) fn check_notices(&self) {
        for node in self.nodes.iter().filter(|node| !node.damage.is_harmed()) {
            let next = configuration(node).and_then(|it| next_ticket_of_sole_voter(it, node.id));
            if next.is_some_and(|next| self.pair.bucket.knows_of(next)) {
                violated("C-388: the witness stops only copies", node.id, format!("{next:?}"));
            }
            let armed = configuration(node).and_then(|it| it.pairing.ticket());
            let holder = armed.and_then(|ticket| self.pair.bucket.alone_in(ticket));
            if holder.is_some() && holder == node.incarnation() {
                violated("C-389: a time alone stops only copies", node.id, format!("{armed:?}"));
            }
        }
    }

    /// Restarts the follower once the clients are done, and checks that it becomes current without their writes.
    pub(super) fn check_idle_restart(&mut self) {
        let now = self.queue.now();
        if self.pair.has_restarted_idle {
            return;
        }
        // The start may have found earlier rot. The node then needs a new disk, and is restarted again later.
        self.pair.idle_restart = self.pair.idle_restart.filter(|(id, _)| !self.has_lost_disk(*id));
        if let Some((id, without_leader_at)) = self.pair.idle_restart {
            let raft = self.nodes[id as usize].raft();
            self.pair.has_restarted_idle = raft.is_some_and(pair::is_current);
            if raft.and_then(Raft::leader).is_none() {
                self.pair.idle_restart = Some((id, now));
                return;
            }
            let limit = self.profile.election_timeout() + self.profile.delay.times(CURRENT_WITHIN_DELAYS);
            let is_late = now.since(without_leader_at) > limit;
            if is_late && !self.pair.has_restarted_idle {
                violated("C-383: an idle follower becomes current", id, self.nodes[id as usize].describe());
            }
        } else if let Some(voters) = self.able_voters().filter(|voters| self.is_idle(*voters)) {
            let follower = voters[usize::from(self.nodes[voters[0] as usize].leads())];
            self.crash(follower, false, Span::millis(1));
            self.pair.idle_restart = Some((follower, now));
        }
    }

    fn is_idle(&self, voters: [u32; 2]) -> bool {
        let has_nothing_left = |raft: &Raft| raft.last().index == raft.commit_index();
        let are_clients_done = self.clients.iter().all(|client| client.is_idle(&self.oracle));
        matches!(self.mode(), ClientMode::Done)
            && are_clients_done
            && voters.iter().all(|id| self.nodes[*id as usize].raft().is_some_and(has_nothing_left))
    }

    /// Finds the reason why a healed cluster does not tolerate a failure yet.
    pub fn unsettled_pair(&self) -> Option<(u32, &'static str)> {
        let members = self.oracle.configuration().filter(|members| self.profile.pair && members.voters.len() <= 2)?;
        let ticket = members.pairing.ticket().filter(|ticket| self.pair.bucket.can_be_won(*ticket));
        let demands = [
            (ticket.is_some(), "C-385: a healed pair is armed, with a ticket that can be won"),
            (ticket.is_some_and(|ticket| self.pair.bucket.knows_of(ticket)), "C-388: a healed pair has its notice"),
            (!self.pair.wants_new_witness, "C-386: a mistyped witness can be corrected"),
            (self.able_voters().is_some(), "C-383: both members of a healed pair could claim"),
            (self.pair.has_restarted_idle, "C-383: an idle follower becomes current"),
        ];
        demands.into_iter().find(|(holds, _)| !holds).map(|(_, demand)| (u32::MAX, demand))
    }
}
