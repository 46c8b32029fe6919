//! Two voters, either of which can go on alone (C-380 to C-389).
//!
//! With two voters, every committed entry is on both disks. Either could therefore continue without the other, if it
//! knew that the other never will. A *witness* decides that: it gives one *ticket* for each *epoch*. The replica
//! obtains tickets, and this module says what their holder may do.
//!
//! ```text
//! configuration                  node 0                            node 1
//! voters 0 1, armed in epoch 4   leads term 7, and fails           wins the ticket of epoch 4
//!                                                                  votes for itself in term 8, and syncs
//! voter 1, node 0 demoted                                          appends a no-op and the demotion, and syncs
//!                                returns, and catches up           commits alone
//! voters 0 1, armed in epoch 5                                     promotes node 0
//! ```
//!
//! Invariant: in an armed epoch, every commit needs both members, and every election needs the ticket's holder, if
//! there is one. The holder thus has every committed entry, and knows every term that had a leader. Without it, the
//! other member can neither commit, nor confirm a read, nor be elected.
//!
//! The members never hold usable tickets of different epochs. An epoch begins either at a sole voter, while the other
//! member cannot claim, or after both have stored the end of the previous one.
//!
//! All of this assumes that a disk has what it has acknowledged, which a copy does not. A process therefore claims, or
//! leads alone, only once it has evidence that its log is *current*. Two members that meet need no such evidence,
//! although the one that was alone may have been replaced by a copy from their time as a pair. The holder therefore
//! announces its *time alone* to the witness, and both members look for that before they hold an election.

use base::time::Time;
use protocol::configuration::{Configuration, Learner};
use protocol::message::AppendEntries;
use protocol::pair::Ticket;
use protocol::{EntryId, Incarnation, NodeId, Round};

use super::membership::voters_changed;
use super::ready::{AppendSequence, ChangeRefused};
use super::{Raft, Role};

/// The state of a process as the member of a pair. None of it is stored.
#[derive(Clone, Debug)]
pub(super) struct Pair {
    /// The ticket that this process has won and not used yet.
    pub(super) ticket: Option<Ticket>,
    /// When the last promise ends that keeps the holder from acting (C-382).
    pub(super) acts_at: Time,
    /// The process has evidence that its data directory is no older copy (C-383, C-388).
    is_current: bool,
    /// The learners whose logs end no later than that of this sole voter (C-388).
    learners_behind: Vec<NodeId>,
    /// A change of the voters was refused, because the configuration is armed (C-386).
    has_refused_change: bool,
    /// Elections in an armed epoch wait for the witness's answer (C-389).
    awaits_inspection: bool,
    time_alone: Option<TimeAlone>,
}

/// A time alone that the witness has shown (C-389).
#[derive(Clone, Copy, Debug)]
struct TimeAlone {
    ticket: Ticket,
    /// An entry that the ticket's holder has committed alone.
    committed: EntryId,
    /// The last round that this node had begun by then, if it was the leader.
    round: Option<Round>,
}

impl Pair {
    pub(super) const NEW: Pair = Pair {
        ticket: None,
        acts_at: Time::NEVER,
        is_current: false,
        learners_behind: Vec::new(),
        has_refused_change: false,
        awaits_inspection: true,
        time_alone: None,
    };
}

/// Whether a voter of `settled` can have been demoted by the time of `later` (C-387).
pub(super) fn may_have_demoted(settled: &Configuration, later: &Configuration) -> bool {
    let (before, after) = (&settled.pairing, &later.pairing);
    after.epoch > before.epoch || after.epoch == before.epoch && before.is_armed
}

impl Raft {
    /// The ticket that this node may claim now (C-380, C-383).
    pub fn claimable_ticket(&self) -> Option<Ticket> {
        let is_current = self.pair.is_current;
        let is_durable = self.membership.index() <= self.log.durable();
        let could_lead = self.is_voter() && !self.timers.is_withdrawn && self.is_electable();
        self.configuration().pairing.ticket().filter(|_| is_current && is_durable && could_lead)
    }

    /// Records that this process has won `ticket`. It goes on alone as soon as it may, unless that epoch is over.
    pub fn hold_ticket(&mut self, ticket: Ticket) {
        self.pair.ticket = Some(ticket);
    }

    /// Whether this process has evidence that its data directory is no older copy.
    pub fn is_current(&self) -> bool {
        self.pair.is_current
    }

    /// Takes the word of an operator, or of the witness, that the data directory is no older copy. A short copy knows
    /// better, and returns false (C-280).
    pub fn assume_current(&mut self, now: Time) -> bool {
        let is_whole = self.short_copy.is_none();
        if is_whole {
            self.become_current(now);
        }
        is_whole
    }

    fn become_current(&mut self, now: Time) {
        let has_waited = self.ticket_to_check().is_some();
        self.pair.is_current = true;
        if has_waited {
            self.start_early(now, None);
        }
    }

    /// The ticket of the epoch whose notice this node may write (C-388). The arming must be committed, so that every
    /// later sole voter has it. A notice would otherwise stop one that is no copy.
    pub fn ticket_to_announce(&self) -> Option<Ticket> {
        self.claimable_ticket().filter(|ticket| self.committed_configuration().pairing.ticket() == Some(*ticket))
    }

    /// The ticket of the next epoch, if this node is a sole voter that must not lead yet. If that epoch has a notice
    /// or a ticket, the cluster has moved on, and the data directory is a copy (C-388).
    pub fn ticket_to_check(&self) -> Option<Ticket> {
        let configuration = self.configuration();
        let witness = configuration.pairing.witness.as_ref()?;
        let is_alone = configuration.voters.len() == 1 && self.is_voter() && !configuration.learners.is_empty();
        let must_check = is_alone && !self.pair.is_current;
        must_check.then(|| Ticket { witness: witness.id, epoch: configuration.pairing.epoch.saturating_add(1) })
    }

    /// Records where a learner's log ends. A promoted one would have an entry that this node lacks (C-388).
    pub fn note_end_of_learner(&mut self, now: Time, from: NodeId, incarnation: Incarnation, last: EntryId) {
        if self.ticket_to_check().is_none() || !self.counts(from, incarnation) || last > self.log.last() {
            return;
        }
        if !self.pair.learners_behind.contains(&from) {
            self.pair.learners_behind.push(from);
        }
        // This suffices for a short copy too, because no member has what it lacks (C-280).
        if self.awaited_learners().next().is_none() {
            self.become_current(now);
        }
    }

    /// The learners that may have entries which this sole voter lacks, while it must not lead (C-388).
    pub(super) fn awaited_learners(&self) -> impl Iterator<Item = NodeId> + '_ {
        let learners = self.configuration().learners.iter().map(|learner| learner.member.id);
        learners.filter(|learner| self.ticket_to_check().is_some() && !self.pair.learners_behind.contains(learner))
    }

    /// Leader: the ticket with which it has gone on alone, and an entry that it has committed since (C-389). A crash
    /// can take back a demotion that is not committed, and the announcement would then stop both members.
    pub fn time_alone_to_announce(&self) -> Option<(Ticket, EntryId)> {
        let configuration = self.configuration();
        let pairing = &configuration.pairing;
        let is_alone = self.is_leader() && configuration.voters.len() == 1 && pairing.demoted.is_some();
        let is_committed = self.is_configuration_committed();
        if !is_alone || !is_committed {
            return None;
        }
        let ticket = Ticket { witness: pairing.witness.as_ref()?.id, epoch: pairing.epoch };
        Some((ticket, self.log.id_at(self.commit)?))
    }

    /// Whether this node neither campaigns nor votes, because the witness may show a time alone (C-389).
    pub fn awaits_inspection(&self) -> bool {
        self.pair.awaits_inspection && self.configuration().pairing.is_armed
    }

    /// Begins that wait again, as a start does.
    pub fn await_inspection(&mut self) {
        self.pair.awaits_inspection = true;
    }

    /// Ends that wait, because the witness has answered or takes too long.
    pub fn end_wait_for_inspection(&mut self, now: Time) {
        if self.awaits_inspection() && self.leader().is_none() {
            self.start_early(now, None);
        }
        self.pair.awaits_inspection = false;
    }

    /// Records that the witness shows a time alone, in which the holder of `ticket` has committed an entry (C-389).
    pub fn note_time_alone(&mut self, now: Time, ticket: Ticket, committed: EntryId) {
        let round = match &self.role {
            Role::Leader(leader) => Some(leader.round),
            _ => None,
        };
        self.pair.time_alone = Some(TimeAlone { ticket, committed, round });
        // The votes for an earlier campaign may still arrive.
        if self.leader().is_none() {
            self.follow(now, self.hard_state.term, None);
        }
    }

    /// An entry of the time alone that this node's log lacks, because it is still armed in that epoch (C-389).
    pub fn missed_time_alone(&self) -> Option<EntryId> {
        let time_alone = self.pair.time_alone?;
        (self.configuration().pairing.ticket() == Some(time_alone.ticket)).then_some(time_alone.committed)
    }

    /// Leader: such an entry, if the pair has gone on without it (C-389). The other member has then answered a round
    /// that began after the announcement. As the real holder, it would have been in a later term.
    pub fn lost_time_alone(&self) -> Option<EntryId> {
        let Role::Leader(leader) = &self.role else { return None };
        let is_confirmed = leader.confirmed_round > self.pair.time_alone?.round?;
        self.missed_time_alone().filter(|_| is_confirmed)
    }

    /// Whether a change of the voters was refused since the last call, and so waits for the pair to be disarmed.
    pub fn take_refused_change(&mut self) -> bool {
        std::mem::take(&mut self.pair.has_refused_change)
    }

    /// Probes the disk, and returns the number of the append that does so.
    pub fn begin_probe(&mut self) -> AppendSequence {
        self.probe_disk();
        AppendSequence(self.sequence.0 + 1)
    }

    /// Leader: notes a commit in its term, which a copy could not have made without the member that knows better.
    #[inline]
    pub(super) fn note_own_commit(&mut self) {
        self.pair.is_current |= self.configuration().pairing.witness.is_some();
    }

    /// Follower: notes whether it has stored all that the leader has committed. A new leader's commit index may be too
    /// low, and so may that of a heartbeat, so neither counts (C-383).
    #[inline]
    pub(super) fn note_leader_commit(&mut self, append: &AppendEntries) {
        if self.configuration().pairing.witness.is_none() || append.heartbeat {
            return;
        }
        // An entry of the leader's term is the leader's own, and vouches for all entries before it.
        let is_of_term = self.log.term_at(append.commit) == Some(self.hard_state.term);
        self.pair.is_current |= is_of_term && append.commit <= self.log.durable();
    }

    /// Takes the holder of `ticket` one step towards leading alone (C-381).
    #[cold]
    pub(super) fn use_ticket(&mut self, now: Time, ticket: Ticket) {
        self.pair.acts_at = Time::NEVER;
        let present = self.configuration().pairing.ticket();
        if present != Some(ticket) {
            self.pair.ticket = None;
            return;
        }
        // The other member may still lead, and serve reads under a read lease (C-382).
        if self.has_promised(now) {
            self.pair.acts_at = self.timers.promised_until;
            return;
        }
        if !self.may_campaign(now) || !self.is_electable() {
            return;
        }
        // Any term in which this node has voted for itself will do, because the other member cannot have won it.
        match &mut self.role {
            Role::Candidate(campaign) if self.durable_hard_state == self.hard_state => {
                // Clients may have been cut off, so the no-op must extend the leases (C-87).
                campaign.is_transfer = false;
                self.lead_alone(now);
            }
            Role::Candidate(_) => {}
            Role::Follower(_) | Role::PreCandidate(_) | Role::Leader(_) => {
                self.campaigns += 1;
                self.campaign(now, false);
            }
        }
    }

    /// Begins a term with a no-op and the demotion of the other voter. The waits of C-29 keep the majorities of two
    /// configurations overlapping. They are not needed here, because every majority of the pair has this node.
    fn lead_alone(&mut self, now: Time) {
        base::mark!("raft: gone on alone");
        self.pair.ticket = None;
        self.lead(now);
        let mut alone = Configuration::clone(self.configuration());
        let position = alone.voters.iter().position(|voter| voter.id != self.settings.id).expect("a pair has two");
        let member = alone.voters.remove(position);
        alone.pairing.is_armed = false;
        alone.pairing.demoted = Some(member.id);
        alone.learners.push(Learner { member, is_to_vote: true });
        alone.learners.sort_by_key(|learner| learner.member.id);
        let id = self.append_configuration(now, alone).expect("a new leader is not handing over");
        let Role::Leader(leader) = &mut self.role else { unreachable!("it has just begun to lead") };
        // A member with a demotion that its author has lost would neither campaign nor vote for the author (C-384).
        leader.withheld = id.index;
    }

    /// Leader: adapts the pairing of `next` to its members, and checks that it may follow the configuration in force
    /// (C-385, C-386). The caller has checked that the latter is committed.
    pub(super) fn fit_pairing(&mut self, next: &mut Configuration) -> Result<(), ChangeRefused> {
        let current = self.membership.current();
        let before = &current.pairing;
        let is_same_learner = |node: &NodeId| !next.is_voter(*node) && has_same_disk(current, next, *node);
        next.pairing.demoted = before.demoted.filter(is_same_learner);
        if !before.is_armed {
            if current.voters.len() == 1 && next.voters.len() == 2 {
                next.pairing.arm();
            }
            assert_eq!(next.pairing.epoch, before.epoch + u64::from(next.pairing.is_armed), "arming begins an epoch");
            assert!(!next.pairing.is_armed || current.voters.len() <= 2, "only one or two voters arm");
            return Ok(());
        }
        // The other member can claim until it has stored the end of this epoch, so nothing may commit without it.
        if voters_changed(current, next) > 0 {
            self.pair.has_refused_change = true;
            return Err(ChangeRefused::Armed);
        }
        let keeps_epoch = (before.epoch, &before.witness) == (next.pairing.epoch, &next.pairing.witness);
        match keeps_epoch {
            true => Ok(()),
            false => Err(ChangeRefused::Armed),
        }
    }
}

fn has_same_disk(current: &Configuration, next: &Configuration, node: NodeId) -> bool {
    current.member(node).is_some_and(|member| next.names(node, member.incarnation))
}

#[cfg(test)]
mod tests {
    use protocol::configuration::Configuration;

    use super::*;

    fn in_epoch(epoch: u64, is_armed: bool) -> Configuration {
        let mut configuration = Configuration::default();
        configuration.pairing.epoch = epoch;
        configuration.pairing.is_armed = is_armed;
        configuration
    }

    #[test]
    fn only_an_epoch_that_was_armed_or_has_begun_since_explains_a_demotion_c387() {
        let follows = |settled| [3, 4, 5].map(|epoch| may_have_demoted(&settled, &in_epoch(epoch, false)));
        assert_eq!(follows(in_epoch(4, true)), [false, true, true]);
        assert_eq!(follows(in_epoch(4, false)), [false, false, true]);
    }
}
