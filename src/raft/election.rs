//! Elections (paper section 5.2, thesis 9.6): the timers, a candidate's campaign, and a leader's loss of its majority.
//! A node also campaigns early when its connection to the leader closes (C-15). `votes.rs` has the voter's side.

use base::time::{Span, Time};
use protocol::format::HardState;
use protocol::message::{Capacity, Message};
use protocol::{Index, NodeId, Round, Term};

use crate::liveness::backoff::Backoff;
use crate::safety::{pair, rollbacks, short_copy};
use crate::{Answer, Campaign, Follower, Leader, Raft, Role, quorum};

/// C-15: the delay per rank before an early PreVote (see [`Raft::start_early`]). `RANK_SPREAD` adds jitter to separate
/// nodes of equal rank.
const RANK_STEP: Span = Span::millis(15);
const RANK_SPREAD: Span = Span::millis(5);
/// C-15: a failed early PreVote is retried after a random delay in this range, at most `RETRIES` times.
const RETRY: (Span, Span) = (Span::millis(50), Span::millis(100));
const RETRIES: u32 = 3;
/// C-15: a node that grants a PreVote delays its own by at least this much.
const GRANT_POSTPONES: Span = Span::millis(50);
/// C-15: how long an early PreVote waits after the read lease stops blocking this node's vote (C-14). The other nodes
/// may be blocked for slightly longer, and would refuse the PreVote.
const PROMISES_SPREAD: Span = Span::millis(2);

/// The timers that outlast a role.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers {
    /// The ordinary, randomised election timeout.
    pub(super) election: Time,
    /// An early PreVote because the leader's connection was lost, or because the cluster boots (C-15).
    pub(super) early: Option<Early>,
    /// No leader has contacted this node since it started, and the early PreVote at boot has not been scheduled yet.
    pub(super) booting: bool,
    /// Until this time the node neither votes nor campaigns in any term, except in a leadership transfer (C-14).
    pub(super) promised_until: Time,
    /// This node has voted, knows no leader yet, and its timer has not expired since (C-16).
    pub(super) awaits_result: bool,
    /// This node campaigns no more: see [`Raft::withdraw`].
    pub(super) is_withdrawn: bool,
    pub(super) backoff: Backoff,
    /// When this node last repeated a reply because an AppendEntries was incomplete (C-12).
    pub(super) reply_repeated: Time,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Early {
    pub(super) at: Time,
    pub(super) retries: u32,
}

impl Timers {
    /// Delays this node's next PreVote, which would split the vote with a candidate that it has just encouraged.
    pub(super) fn postpone_campaign(&mut self, now: Time) {
        self.election = self.election.max(now + GRANT_POSTPONES);
        if let Some(early) = &mut self.early {
            early.at = early.at.max(now + GRANT_POSTPONES);
        }
    }

    fn next(&self) -> Time {
        let due = self.early.map_or(self.election, |early| early.at.min(self.election));
        due.max(self.promised_until)
    }
}

impl Raft {
    /// Becomes a follower without a leader, in the same term.
    pub fn step_down(&mut self, now: Time) {
        self.follow(now, self.hard_state.term, None);
    }

    /// Gives up the leadership and all campaigns for the life of this process. The node still follows and votes.
    pub fn withdraw(&mut self, now: Time) {
        self.timers.is_withdrawn = true;
        if !matches!(self.role, Role::Follower(_)) {
            self.step_down(now);
        }
    }

    /// Whether this node may begin a campaign, by its timer or at a leader's request.
    pub(super) fn may_campaign(&self, now: Time) -> bool {
        self.is_voter() && !self.timers.is_withdrawn && !self.is_sync_overdue(now) && !pair::awaits_evidence(self)
    }

    /// The next timer deadline of a follower or candidate.
    pub(super) fn election_deadline(&self) -> Time {
        match &self.role {
            Role::Candidate(campaign) => self.timers.next().min(campaign.ask_again),
            Role::Follower(follower) if follower.has_timeout_now => Time(0),
            _ => self.timers.next(),
        }
    }

    pub(super) fn draw_election_timeout(&mut self, now: Time) {
        self.draw_timeout(now, self.settings.tuning.election_timeout_min);
    }

    fn draw_timeout(&mut self, now: Time, min: Span) {
        // A node that is short of capacity lets the others campaign first.
        let delay = if self.space.own == Capacity::Enough { Span::ZERO } else { min };
        self.timers.election = now + delay + self.random.span(min, min.times(2));
    }

    /// Picks how long to wait for the leader's next message: 1 to 1.5 times the minimum election timeout. The lower
    /// bound ensures that leader stickiness has expired when the first node campaigns. The range is narrower than after
    /// a lost campaign, but ties are still rare.
    fn draw_leader_timeout(&mut self, now: Time) {
        let min = self.settings.tuning.election_timeout_min;
        self.timers.election = now + self.random.span(min, min.times(3).half());
    }

    /// Runs the timers of a node that is not the leader.
    pub(super) fn tick_election(&mut self, now: Time) {
        self.campaign_after_timeout_now(now);
        self.ask_again(now);
        if now < self.timers.next() {
            return;
        }
        // The wait for this node's own sync does not count: the timer starts anew when the vote is durable (C-16).
        if self.may_campaign(now) && !self.is_storing_vote() && !pair::awaits_inspection(self) {
            return self.pre_campaign(now);
        }
        self.timers.early = None;
        self.timers.awaits_result = false;
        if matches!(self.role, Role::Follower(_)) {
            self.step_down(now); // forgets the silent leader
        }
        self.draw_election_timeout(now);
    }

    /// Whether this node has cast a vote that is not durable yet.
    pub(super) fn is_storing_vote(&self) -> bool {
        let is_durable = self.is_term_durable() && self.durable_hard_state.vote == self.hard_state.vote;
        self.hard_state.vote.is_some() && !is_durable
    }

    /// Starts a PreVote. The term does not change, so a node that cannot win does not disrupt the cluster.
    fn pre_campaign(&mut self, now: Time) {
        self.refuse_all_reads();
        self.draw_election_timeout(now);
        // An unanswered early PreVote is retried soon. Any other PreVote is retried after the ordinary election
        // timeout.
        self.timers.early = match self.timers.early {
            Some(Early { at, retries }) if now >= at && retries > 0 => {
                Some(Early { at: now + self.random.span(RETRY.0, RETRY.1), retries: retries - 1 })
            }
            _ => None,
        };
        // The last election has ended without a leader, so the next one gets more time (C-16).
        if self.timers.awaits_result {
            self.timers.awaits_result = false;
            self.timers.backoff.double();
        }
        // The votes of the election that has timed out are kept, because the missing ones may only be slow (C-16).
        let votes = match &mut self.role {
            Role::Candidate(campaign) => std::mem::take(&mut campaign.answers),
            Role::PreCandidate(campaign) => std::mem::take(&mut campaign.votes),
            Role::Follower(_) | Role::Leader(_) => Vec::new(),
        };
        let own = Answer { from: self.settings.id, is_granted: true };
        self.role = Role::PreCandidate(Campaign { votes, ..Campaign::new(vec![own]) });
        self.campaigns += 1;
        // A short copy that must not win still asks, because the others may wait for its last entry (C-280).
        if self.has_won() && self.is_electable() {
            self.campaign(now, false);
            return;
        }
        let term = self.hard_state.term.next();
        let last = self.log.last();
        for peer in self.other_voters() {
            self.send_in_term(peer, term, Message::PreVote { last });
        }
    }

    /// Starts an election in the next term. The vote requests wait for the append that stores the term and this node's
    /// vote (C-7). `is_transfer` means that the leader requested the election, so the voters ignore leader stickiness.
    pub(super) fn campaign(&mut self, now: Time, is_transfer: bool) {
        self.refuse_all_reads();
        let term = self.hard_state.term.next();
        self.hard_state = HardState { term, vote: Some(self.settings.id), ..self.hard_state };
        self.timers.early = None;
        self.draw_election_timeout(now);
        // This node's own vote counts only once it is durable: see `vote_persisted`.
        let ask_again = now + self.settings.tuning.heartbeat;
        self.role = Role::Candidate(Campaign { ask_again, is_transfer, ..Campaign::new(Vec::new()) });
        let last = self.log.last();
        for peer in self.other_voters() {
            self.send_when_durable(peer, Message::RequestVote { last, transfer: is_transfer });
        }
    }

    /// Repeats the vote request once per heartbeat interval to voters that have not answered, in case a request or
    /// reply was lost.
    fn ask_again(&mut self, now: Time) {
        let heartbeat = self.settings.tuning.heartbeat;
        if !matches!(&self.role, Role::Candidate(campaign) if now >= campaign.ask_again) {
            return;
        }
        let voters = self.other_voters();
        let Role::Candidate(campaign) = &mut self.role else { return };
        campaign.ask_again = now + heartbeat;
        let transfer = campaign.is_transfer;
        let silent: Vec<NodeId> = voters.into_iter().filter(|peer| !campaign.has_answered(*peer)).collect();
        // The first requests are not sent until the vote is durable (C-7).
        if self.is_hard_state_durable() {
            let last = self.log.last();
            for peer in silent {
                self.send(peer, Message::RequestVote { last, transfer });
            }
        }
    }

    /// Starts the election's timer, now that this node's vote is durable and its messages have left. Counts a
    /// candidate's own vote.
    pub(super) fn vote_persisted(&mut self, now: Time) {
        if self.leader().is_some() {
            return;
        }
        let votes_due = now + self.timers.backoff.vote_time();
        self.timers.awaits_result = true;
        // The random range grows too, because campaigns that begin within a round trip of each other split the vote.
        self.draw_timeout(votes_due, self.quorum_timeout());
        if let Role::Candidate(campaign) = &mut self.role {
            campaign.answer(self.settings.id, true);
            self.conclude(now);
        }
    }

    /// Handles a PreVote reply. `term` comes from the envelope; if the PreVote is granted, it is the term that this
    /// node asked for. PreVote replies and vote replies are different message kinds, so neither can be counted as the
    /// other (T-15).
    pub(super) fn pre_vote_answered(&mut self, now: Time, from: NodeId, term: Term, granted: bool) {
        let Role::PreCandidate(campaign) = &mut self.role else { return };
        let is_for_other_term = granted && term != self.hard_state.term.next();
        if is_for_other_term {
            return;
        }
        campaign.answer(from, granted);
        self.conclude(now);
    }

    /// Counts a vote of the current term.
    pub(super) fn vote_answered(&mut self, now: Time, from: NodeId, granted: bool) {
        // No request is sent before this node's own vote is durable, so an earlier reply cannot be valid.
        if !self.is_hard_state_durable() || pair::holds_ticket(self) {
            return;
        }
        match &mut self.role {
            Role::Candidate(campaign) => {
                campaign.answer(from, granted);
                self.conclude(now);
            }
            // The election has timed out, but a PreVote leaves the term as it is, so a late vote can still win it.
            Role::PreCandidate(campaign) if !campaign.votes.is_empty() => {
                let mut election = Campaign::new(std::mem::take(&mut campaign.votes));
                election.answer(from, granted);
                campaign.votes.clone_from(&election.answers);
                if self.count(&election, true) >= self.majority() {
                    base::mark!("raft: elected by a late vote");
                    self.role = Role::Candidate(election);
                    self.lead(now);
                }
            }
            Role::PreCandidate(_) | Role::Follower(_) | Role::Leader(_) => {}
        }
    }

    /// Counts the voters whose answer equals `granted`.
    fn count(&self, campaign: &Campaign, granted: bool) -> usize {
        let configuration = self.configuration();
        let counts = |answer: &&Answer| answer.is_granted == granted && configuration.is_voter(answer.from);
        campaign.answers.iter().filter(counts).count()
    }

    fn has_won(&self) -> bool {
        match &self.role {
            Role::PreCandidate(campaign) | Role::Candidate(campaign) => self.count(campaign, true) >= self.majority(),
            Role::Follower(_) | Role::Leader(_) => false,
        }
    }

    /// Finishes the campaign if a majority has granted or refused the vote.
    fn conclude(&mut self, now: Time) {
        match &self.role {
            Role::PreCandidate(_) if self.has_won() && self.is_electable() && !pair::awaits_inspection(self) => {
                self.campaign(now, false)
            }
            Role::Candidate(_) if self.has_won() => self.lead(now),
            Role::PreCandidate(campaign) | Role::Candidate(campaign)
                if self.count(campaign, false) >= self.majority() =>
            {
                self.role = Role::Follower(Follower::of(None, now));
            }
            _ => {}
        }
    }

    /// Becomes the leader of the current term, in which a majority has voted for this node.
    pub(super) fn lead(&mut self, now: Time) {
        assert_eq!(self.durable_hard_state, self.hard_state, "a leader's term and vote are durable");
        self.timers.early = None;
        self.timers.booting = false;
        self.timers.awaits_result = false;
        self.timers.backoff.begin_term();
        let is_transfer = matches!(&self.role, Role::Candidate(campaign) if campaign.is_transfer);
        let leader = Leader::new(now, self);
        self.role = Role::Leader(leader);
        self.reconfigure(now);
        // Entries of older terms are committed only together with a later entry of the current term (paper section
        // 5.4.2).
        self.append_noop(now, is_transfer);
    }

    /// Becomes a follower in `term`, which is the current term or a newer one.
    pub(super) fn follow(&mut self, now: Time, term: Term, leader: Option<NodeId>) {
        assert!(term >= self.hard_state.term, "terms do not fall");
        self.refuse_all_reads();
        // A vote belongs to its term. It must stay while the term does, or this node could vote twice in it.
        if term > self.hard_state.term {
            self.hard_state = HardState { term, vote: None, ..self.hard_state };
        }
        let led = self.is_leader();
        self.role = Role::Follower(Follower::of(leader, now));
        if leader.is_some() {
            self.reset_leader_timers(now);
        } else if led || now >= self.timers.election {
            self.draw_election_timeout(now);
        }
    }

    /// Resets the election timers after a message from the current leader.
    pub(super) fn reset_leader_timers(&mut self, now: Time) {
        let Role::Follower(follower) = &mut self.role else { return };
        follower.contacted = now;
        if let Some(leader) = follower.leader {
            short_copy::forget_last_entries(self, leader);
        }
        self.timers.early = None;
        self.timers.booting = false;
        self.timers.awaits_result = false;
        self.draw_leader_timeout(now);
    }

    pub(super) fn connected(&mut self, now: Time, peer: NodeId) {
        self.links.insert(peer);
        rollbacks::note_commit_for(self, peer);
        short_copy::forget_last_entries(self, peer);
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress(peer)
        {
            progress.is_rolled_back = false;
            progress.link_changed();
        }
        self.boot_early(now);
    }

    /// Schedules an early PreVote once a quorum is connected, if no leader has contacted this node since it started
    /// (C-15).
    pub(super) fn boot_early(&mut self, now: Time) {
        if !self.timers.booting || !matches!(&self.role, Role::Follower(_)) || !self.is_voter() {
            return;
        }
        let linked = self.links.iter().filter(|peer| self.configuration().is_voter(**peer)).count() + 1;
        if linked >= self.majority() {
            self.timers.booting = false;
            self.start_early(now, None);
        }
    }

    pub(super) fn disconnected(&mut self, now: Time, peer: NodeId) {
        self.links.remove(&peer);
        short_copy::forget_last_entries(self, peer);
        match &mut self.role {
            Role::Follower(follower) if follower.leader == Some(peer) => {
                follower.leader = None;
                // The last reply may have been lost with the connection, so send it again when a leader is known.
                follower.reported_round = Round(0);
                follower.reported_matched = Index(0);
                for token in follower.forwarded.give_up() {
                    self.refuse_read(token);
                }
                self.start_early(now, Some(peer));
            }
            Role::Leader(leader) => {
                if let Some(progress) = leader.progress(peer) {
                    progress.link_changed();
                }
                if let Some(transfer) = leader.transfer
                    && transfer.to == peer
                {
                    leader.transfer = None;
                }
            }
            _ => {}
        }
    }

    /// Schedules an early PreVote, delayed by this node's rank: its position by id among the remaining voters. The
    /// survivors therefore campaign one after another and do not split the vote.
    pub(super) fn start_early(&mut self, now: Time, lost: Option<NodeId>) {
        let remaining = self.configuration().voters.iter().filter(|voter| Some(voter.id) != lost);
        let rank = remaining.take_while(|voter| voter.id != self.settings.id).count() as u64;
        let spread = self.random.span(Span::ZERO, RANK_SPREAD);
        let waits = now < self.timers.promised_until;
        let free = if waits { self.timers.promised_until + PROMISES_SPREAD } else { now };
        self.timers.early = Some(Early { at: free + RANK_STEP.times(rank) + spread, retries: RETRIES });
    }

    /// Leader: runs its timers, and steps down if it has lost its quorum (CheckQuorum; thesis 6.2).
    pub(super) fn tick_leader(&mut self, now: Time) {
        self.expire_transfer(now);
        self.check_learners(now);
        let Role::Leader(leader) = &self.role else { return };
        if now < self.quorum_lost_at(leader) {
            return;
        }
        // If no round has ever returned, the election was won too slowly to be of use (C-16).
        if leader.confirmed_round == Round(0) {
            self.timers.backoff.double();
        }
        self.step_down(now);
    }

    /// The quorum is lost a timeout after the last time by which a majority had been in contact.
    fn quorum_lost_at(&self, leader: &Leader) -> Time {
        let contacted = quorum::reached_by_majority_with(Time::NEVER, leader.voters().map(|peer| peer.contacted));
        contacted + self.quorum_timeout()
    }

    /// When [`Raft::tick_leader`] is next due.
    pub(super) fn leader_deadline(&self) -> Time {
        let Role::Leader(leader) = &self.role else { return Time::NEVER };
        let quorum_lost = self.quorum_lost_at(leader);
        let notice = leader.peers.iter().map(|peer| peer.commit_notice_at).min().unwrap_or(Time::NEVER);
        let transfer = leader.transfer.map_or(Time::NEVER, |transfer| transfer.until);
        leader
            .heartbeat_at
            .min(leader.broadcast_at)
            .min(notice)
            .min(quorum_lost)
            .min(transfer)
            .min(leader.read_lease.next_check)
    }
}

impl Follower {
    pub(super) fn of(leader: Option<NodeId>, now: Time) -> Self {
        Self { leader, contacted: now, matched: Index(0), ..Self::default() }
    }
}
