//! Who votes and who is told (C-28 to C-30): the newest configuration of the log counts, committed or not.

use std::sync::Arc;

use protocol::configuration::Configuration;
use protocol::format::Member;
use protocol::{Entry, EntryId, EntryKind, Incarnation, Index, NodeId};

use super::progress::Progress;
use super::ready::{ChangeRefused, Proposal, ProposeError};
use super::{quorum, Raft, Role};
use crate::limits;
use crate::time::{Span, Time};

/// The configurations of the log from the newest one on that is certainly committed.
#[derive(Clone, Debug)]
pub(super) struct Membership {
    /// Ascending by index, never empty. The first is that of the snapshot or of the Format, or was committed later.
    configurations: Vec<(Index, Arc<Configuration>)>,
}

impl Membership {
    /// `first` counts at `applied`; `later` are those of the entries behind.
    pub(super) fn new(applied: Index, first: Arc<Configuration>, later: Vec<(Index, Arc<Configuration>)>) -> Self {
        let mut configurations = vec![(applied, first)];
        configurations.extend(later.into_iter().filter(|(index, _)| *index > applied));
        assert!(configurations.is_sorted_by(|a, b| a.0 < b.0), "configurations come in the order of the log");
        Self { configurations }
    }

    /// The one in force.
    pub(super) fn current(&self) -> &Arc<Configuration> {
        &self.configurations.last().expect("there is one").1
    }

    /// Where the one in force comes from: its entry, or a snapshot that covers it.
    pub(super) fn index(&self) -> Index {
        self.configurations.last().expect("there is one").0
    }

    /// The newest one at or below `commit`.
    fn committed(&self, commit: Index) -> &Arc<Configuration> {
        let committed = self.configurations.iter().rev().find(|(index, _)| *index <= commit);
        &committed.unwrap_or(&self.configurations[0]).1
    }

    fn push(&mut self, index: Index, configuration: Arc<Configuration>) {
        assert!(index > self.index(), "entries are appended in order");
        self.configurations.push((index, configuration));
    }

    /// The log ends at `index`. Whether another one is in force.
    fn truncate_behind(&mut self, index: Index) -> bool {
        let before = self.configurations.len();
        let kept = self.configurations.partition_point(|(at, _)| *at <= index);
        assert!(kept > 0, "what is committed stays");
        self.configurations.truncate(sabotage!(ConfigurationOutlivesEntry, kept, before));
        kept < before
    }

    /// A snapshot that ends at `index` has taken the place of the log up to there, or of all of it.
    fn cover(&mut self, index: Index, configuration: Arc<Configuration>, keeps_tail: bool) {
        self.configurations.retain(|(at, _)| keeps_tail && *at > index);
        self.configurations.insert(0, (index, configuration));
    }

    /// Older ones than that at `applied` are not asked for any more.
    fn forget_before(&mut self, applied: Index) {
        let applied = self.configurations.partition_point(|(index, _)| *index <= applied);
        self.configurations.drain(..applied.saturating_sub(1));
    }
}

/// Where the own log ended lately: who has all up to there keeps pace.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    at: Time,
    last: Index,
    /// At the look before.
    before: Index,
}

/// Time between two looks.
const PACE: Span = Span::millis(500);

impl Raft {
    /// The configuration in force, committed or not.
    pub fn configuration(&self) -> &Arc<Configuration> {
        self.membership.current()
    }

    /// The newest configuration that is known to be committed.
    pub fn committed_configuration(&self) -> &Arc<Configuration> {
        self.membership.committed(self.commit)
    }

    /// The members after the last applied entry: what a snapshot of the state machine says.
    pub fn applied_configuration(&self) -> &Arc<Configuration> {
        self.membership.committed(self.applied)
    }

    /// Leader: this member's log has stayed within about a second of the own one for an election timeout.
    pub fn has_caught_up(&self, now: Time, member: NodeId) -> bool {
        let near_since = self.progress_of(member).and_then(|peer| peer.near_since);
        near_since.is_some_and(|since| now.since(since) >= self.settings.tuning.election_timeout_min)
    }

    /// Leader: this member was not heard for so long.
    pub fn is_silent(&self, now: Time, member: NodeId, patience: Span) -> bool {
        self.progress_of(member).is_some_and(|peer| now.since(peer.heard) >= patience)
    }

    /// Leader: of the voters of `next`, a majority is here and follows closely.
    pub fn would_have_quorum(&self, now: Time, next: &Configuration) -> bool {
        let patience = self.settings.tuning.election_timeout_min;
        let is_here = |voter: &&Member| {
            let follows = |peer: &Progress| now.since(peer.heard) < patience && peer.follows_closely();
            voter.id == self.settings.id
                || self.links.contains(&voter.id) && self.progress_of(voter.id).is_some_and(follows)
        };
        next.voters.iter().filter(is_here).count() >= quorum::majority(next.voters.len())
    }

    /// Leader: a connected voter has acknowledged nothing in this term yet, and is not overdue. Whether it is up to date will be
    /// known in a moment.
    pub fn is_meeting_voters(&self, now: Time) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let patience = self.settings.tuning.election_timeout_min;
        leader
            .voters()
            .any(|peer| peer.matched == Index(0) && self.links.contains(&peer.id) && now.since(peer.heard) < patience)
    }

    /// Leader: up to here this member has said that its log is durable; 0 if it has not, or on another node.
    pub fn acknowledged_by(&self, member: NodeId) -> Index {
        self.progress_of(member).map_or(Index(0), |peer| peer.matched)
    }

    fn progress_of(&self, member: NodeId) -> Option<&Progress> {
        let Role::Leader(leader) = &self.role else { return None };
        leader.peers.iter().find(|peer| peer.id == member)
    }

    /// Leader: notes who is near the end of the log.
    pub(super) fn look_at_learners(&mut self, now: Time) {
        let (last, commit) = (self.log.last().index, self.commit);
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.peers.iter().all(|peer| peer.votes) {
            return;
        }
        if now.since(leader.pace.at) >= PACE {
            leader.pace = Pace { at: now, last, before: leader.pace.last };
        }
        // At first nothing is known of a second ago.
        let near = leader.pace.before.max(leader.term_start).min(commit);
        for peer in leader.peers.iter_mut().filter(|peer| !peer.votes) {
            peer.near_since = (peer.matched >= near && peer.follows_closely()).then(|| peer.near_since.unwrap_or(now));
        }
    }

    /// Whether the configuration in force is committed.
    pub fn is_configuration_committed(&self) -> bool {
        self.membership.index() <= self.commit
    }

    /// Leader: appends another configuration, which counts from now on (C-29). At most one voter comes or goes with it, and never
    /// this node.
    pub fn change(&mut self, now: Time, configuration: Configuration) -> Result<EntryId, ChangeRefused> {
        if !self.is_leader() {
            return Err(ChangeRefused::NotLeader { leader: self.leader() });
        }
        let is_settled = sabotage!(ChangeBeforeOwnCommit, self.has_committed_in_own_term(), true);
        if !is_settled || !sabotage!(TwoChangesAtOnce, self.is_configuration_committed(), true) {
            return Err(ChangeRefused::Busy);
        }
        let (current, own) = (self.configuration(), (self.settings.id, self.settings.incarnation));
        assert!(
            configuration.is_sound() && configuration.members().count() <= limits::MEMBERS_MAX,
            "{configuration:?}"
        );
        assert!(
            voters_changed(current, &configuration) <= 1,
            "one voter at a time: {configuration:?} after {current:?}"
        );
        assert!(configuration.is_voter(own.0) && configuration.names(own.0, own.1), "a leader does not remove itself");
        let mut body = Vec::with_capacity(configuration.encoded_len());
        configuration.encode(&mut body);
        let id =
            self.append_as_leader(now, Proposal::own(EntryKind::Configuration, body)).map_err(|error| match error {
                ProposeError::Full => ChangeRefused::Busy,
                ProposeError::NotLeader { leader } => ChangeRefused::NotLeader { leader },
            })?;
        self.membership.push(id.index, Arc::new(configuration));
        self.reconfigure(now);
        Ok(id)
    }

    /// Whether this node is due to vote, and its vote is not known to be committed (C-32).
    pub fn awaits_vote(&self) -> bool {
        let (id, incarnation) = (self.settings.id, self.settings.incarnation);
        let committed = self.committed_configuration();
        let learner = committed.learners.iter().find(|learner| learner.member.id == id);
        !committed.names(id, incarnation) || learner.is_some_and(|learner| learner.is_to_vote || self.is_voter())
    }

    /// The node has a vote, as far as it knows.
    pub(super) fn is_voter(&self) -> bool {
        self.configuration().is_voter(self.settings.id)
            && self.configuration().names(self.settings.id, self.settings.incarnation)
    }

    /// How many votes decide.
    pub(super) fn majority(&self) -> usize {
        quorum::majority(self.configuration().voters.len())
    }

    /// The voters without this node.
    pub(super) fn other_voters(&self) -> Vec<NodeId> {
        let own = self.settings.id;
        self.configuration().voters.iter().map(|member| member.id).filter(|id| *id != own).collect()
    }

    /// Whether what this disk of a node says of itself counts (C-30).
    pub(super) fn counts(&self, from: NodeId, incarnation: Incarnation) -> bool {
        sabotage!(StrangersCount, self.configuration().names(from, incarnation), true)
    }

    /// Entries were appended to a follower's log behind `end`, which may have been cut off there.
    pub(super) fn take_configurations(&mut self, now: Time, end: Index, entries: &[Entry]) {
        let mut has_changed = self.membership.truncate_behind(end);
        for entry in entries.iter().filter(|entry| entry.header.kind == EntryKind::Configuration) {
            let configuration = Configuration::decode(&entry.body).expect("it was read before");
            self.membership.push(entry.header.id.index, Arc::new(configuration));
            has_changed = true;
        }
        if has_changed {
            self.reconfigure(now);
        }
    }

    /// A snapshot has taken the place of the log, of all of it or up to `index`.
    pub(super) fn cover_configurations(
        &mut self,
        now: Time,
        index: Index,
        configuration: Arc<Configuration>,
        keeps_tail: bool,
    ) {
        self.membership.cover(index, configuration, keeps_tail);
        self.reconfigure(now);
    }

    /// What is committed is never taken back, and no snapshot will be asked of before what is applied.
    pub(super) fn settle_configurations(&mut self) {
        self.membership.forget_before(self.applied);
    }

    /// Another configuration is in force: a leader keeps what it knows of those who stay.
    pub(super) fn reconfigure(&mut self, now: Time) {
        let (configuration, last) = (self.configuration().clone(), self.log.last().index);
        let own = self.settings.id;
        let Role::Leader(leader) = &mut self.role else { return };
        let mut known = std::mem::take(&mut leader.peers);
        for member in configuration.members().filter(|member| member.id != own) {
            let is_same = |peer: &Progress| (peer.id, peer.incarnation) == (member.id, member.incarnation);
            let progress = match known.iter().position(is_same) {
                Some(position) => known.swap_remove(position),
                None => Progress::new(member.id, member.incarnation, last, now),
            };
            leader.peers.push(Progress { votes: configuration.is_voter(member.id), ..progress });
        }
        leader.transfer.take_if(|transfer| !configuration.is_voter(transfer.to));
    }
}

/// Voters that are in one of the two only, where another disk is another voter.
fn voters_changed(before: &Configuration, after: &Configuration) -> usize {
    let lacks = |configuration: &Configuration, others: &Configuration| {
        let is_there =
            |id, incarnation| others.voters.iter().any(|voter| (voter.id, voter.incarnation) == (id, incarnation));
        configuration.voters.iter().filter(|voter| !is_there(voter.id, voter.incarnation)).count()
    };
    lacks(before, after) + lacks(after, before)
}

/// Whether all configurations among the entries can be read: before the first of them is taken.
pub(super) fn are_sound(entries: &[Entry]) -> bool {
    let mut configurations = entries.iter().filter(|entry| entry.header.kind == EntryKind::Configuration);
    configurations.all(|entry| {
        Configuration::decode(&entry.body).is_ok_and(|configuration| {
            configuration.is_sound() && configuration.members().count() <= limits::MEMBERS_MAX
        })
    })
}
