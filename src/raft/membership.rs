//! Cluster membership (C-28 to C-30). The newest configuration in the log is in force, whether committed or not.

use std::sync::Arc;

use base::limits;
use base::time::{Span, Time};
use protocol::configuration::Configuration;
use protocol::{Entry, EntryHeader, EntryId, EntryKind, Incarnation, Index, NodeId, Sequence};

use super::progress::Progress;
use super::ready::{ChangeRefused, Proposal, ProposeError, Settings};
use super::{Raft, Role, quorum};
use crate::safety::pair;

/// The configurations in the log, starting with the newest one that is known to be committed.
#[derive(Clone, Debug)]
pub(super) struct Configurations {
    /// Sorted by index and never empty. The first comes from the snapshot, the cluster identity, or a later committed
    /// entry.
    configurations: Vec<(Index, Arc<Configuration>)>,
    /// The last entry that is marked as adding a second voter, or 0 (C-38).
    growth: Index,
}

impl Configurations {
    /// `first` is the configuration in force at `applied`, and `later` holds those of the entries after it.
    pub(super) fn new(
        applied: Index,
        first: Arc<Configuration>,
        later: Vec<(Index, Arc<Configuration>)>,
        growth: Index,
    ) -> Self {
        let mut configurations = vec![(applied, first)];
        configurations.extend(later.into_iter().filter(|(index, _)| *index > applied));
        assert!(configurations.is_sorted_by(|a, b| a.0 < b.0), "configurations come in the order of the log");
        Self { configurations, growth }
    }

    /// The configuration in force.
    pub(super) fn current(&self) -> &Arc<Configuration> {
        &self.configurations.last().expect("there is one").1
    }

    /// The index of the entry that holds the configuration in force, or of the snapshot that covers that entry.
    pub(super) fn index(&self) -> Index {
        self.configurations.last().expect("there is one").0
    }

    /// The index of the newest configuration that no leader can replace, as far as the log alone shows, or 0. A change
    /// begins only once the previous one is committed (C-29). The entry that adds a second voter is durable on the
    /// first, without whose vote nobody is elected.
    pub(super) fn settled_index(&self) -> Index {
        let superseded = self.configurations.iter().rev().nth(1).map_or(Index(0), |(index, _)| *index);
        superseded.max(self.growth)
    }

    /// The newest configuration at or below `commit`.
    pub(super) fn committed(&self, commit: Index) -> &Arc<Configuration> {
        let committed = self.configurations.iter().rev().find(|(index, _)| *index <= commit);
        &committed.unwrap_or(&self.configurations[0]).1
    }

    fn push(&mut self, index: Index, configuration: Arc<Configuration>, is_growth: bool) {
        assert!(index > self.index(), "entries are appended in order");
        if is_growth {
            self.growth = index;
        }
        self.configurations.push((index, configuration));
    }

    /// Drops the configurations after `index`. Returns true if the configuration in force has changed.
    fn truncate_after(&mut self, index: Index) -> bool {
        let before = self.configurations.len();
        let kept = self.configurations.partition_point(|(at, _)| *at <= index);
        assert!(kept > 0, "what is committed stays");
        self.configurations.truncate(kept);
        kept < before
    }

    /// Records a snapshot that ends at `index`. The snapshot replaces the log up to `index` if `keeps_tail`, and the
    /// whole log otherwise.
    fn cover(&mut self, index: Index, configuration: Arc<Configuration>, keeps_tail: bool) {
        self.configurations.retain(|(at, _)| keeps_tail && *at > index);
        self.configurations.insert(0, (index, configuration));
    }

    /// Drops the configurations older than the one in force at `applied`.
    fn forget_before(&mut self, applied: Index) {
        let applied = self.configurations.partition_point(|(index, _)| *index <= applied);
        self.configurations.drain(..applied.saturating_sub(1));
    }
}

/// Recent samples of the leader's last index. A learner that has reached the older sample counts as keeping up.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    at: Time,
    last: Index,
    /// The last index at the previous sample.
    before: Index,
}

/// The interval between two samples of the leader's last index.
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

    /// The configuration at the last applied entry, which a snapshot of the state machine records.
    pub fn applied_configuration(&self) -> &Arc<Configuration> {
        self.membership.committed(self.applied)
    }

    /// Leader: records which learners are close to the end of the log, and so could be promoted (thesis 4.2.1).
    pub(super) fn check_learners(&mut self, now: Time) {
        let last = self.log.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.peers.iter().all(|peer| peer.votes) {
            return;
        }
        if now.since(leader.pace.at) >= PACE {
            leader.pace = Pace { at: now, last, before: leader.pace.last };
        }
        // A new leader's first sample precedes the start of its term.
        let near = leader.pace.before.max(leader.term_start).min(self.commit);
        for peer in leader.peers.iter_mut().filter(|peer| !peer.votes) {
            let is_near = peer.matched >= near && peer.follows_closely();
            if is_near {
                peer.near_since.get_or_insert(now);
            } else {
                peer.near_since = None;
            }
        }
    }

    /// Whether the configuration in force is committed.
    pub fn is_configuration_committed(&self) -> bool {
        self.membership.index() <= self.commit
    }

    /// Leader: appends a new configuration, which takes effect immediately (C-29). The change may add or remove at most
    /// one voter, and must not remove this node.
    pub fn change(&mut self, now: Time, mut configuration: Configuration) -> Result<EntryId, ChangeRefused> {
        self.check_change_may_begin()?;
        pair::check_change(self, &mut configuration)?;
        self.append_configuration(now, configuration)
    }

    /// The waits of every change (C-29).
    pub(super) fn check_change_may_begin(&self) -> Result<(), ChangeRefused> {
        if !self.is_leader() {
            return Err(ChangeRefused::NotLeader { leader: self.leader() });
        }
        // The majorities of two configurations overlap only if they differ in one voter, so changes go one at a time.
        if !self.is_configuration_committed() {
            return Err(ChangeRefused::Busy);
        }
        // An earlier leader's change, which this log lacks, could still be committed until an entry of this term is.
        if !self.has_committed_in_own_term() {
            return Err(ChangeRefused::Busy);
        }
        Ok(())
    }

    /// Like [`Raft::change`], but without its waits and its rules for a pair.
    pub(super) fn append_configuration(
        &mut self,
        now: Time,
        configuration: Configuration,
    ) -> Result<EntryId, ChangeRefused> {
        let current = self.configuration();
        let Settings { id: own, incarnation, .. } = self.settings;
        assert!(configuration.is_valid() && configuration.places() <= limits::MEMBERS_MAX, "{configuration:?}");
        assert!(
            voters_changed(current, &configuration) <= 1,
            "one voter at a time: {configuration:?} after {current:?}"
        );
        assert!(
            configuration.is_voter(own) && configuration.names(own, incarnation),
            "a leader does not remove itself"
        );
        let mut body = Vec::with_capacity(configuration.encoded_len());
        configuration.encode(&mut body);
        let is_growth = current.voters.len() == 1 && configuration.voters.len() == 2;
        let sequence = if is_growth { EntryHeader::GROWTH } else { Sequence(0) };
        let proposal = Proposal { sequence, ..Proposal::own(EntryKind::Configuration, body) };
        let id = self.append_as_leader(now, proposal).map_err(|error| match error {
            ProposeError::Full => ChangeRefused::Busy,
            ProposeError::NotLeader { leader } => ChangeRefused::NotLeader { leader },
        })?;
        self.membership.push(id.index, Arc::new(configuration), is_growth);
        if is_growth && let Role::Leader(leader) = &mut self.role {
            leader.withheld = id.index;
        }
        self.reconfigure(now);
        Ok(id)
    }

    /// Whether this node is a voter in the configuration in force.
    pub fn is_voter(&self) -> bool {
        self.configuration().is_voter(self.settings.id)
            && self.configuration().names(self.settings.id, self.settings.incarnation)
    }

    /// The number of votes that make a majority.
    pub(super) fn majority(&self) -> usize {
        quorum::majority(self.configuration().voters.len())
    }

    /// The voters other than this node.
    pub(super) fn other_voters(&self) -> Vec<NodeId> {
        let own = self.settings.id;
        self.configuration().voters.iter().map(|member| member.id).filter(|id| *id != own).collect()
    }

    /// Whether replies from `from` count. The configuration must list both its node id and its disk id, `incarnation`
    /// (C-30).
    pub(super) fn counts(&self, from: NodeId, incarnation: Incarnation) -> bool {
        self.configuration().names(from, incarnation)
    }

    /// Follower: updates the configurations once `entries` have been appended after index `end`. The append may have
    /// truncated the log at `end`.
    pub(super) fn take_configurations(&mut self, now: Time, end: Index, entries: &[Entry]) {
        let mut has_changed = self.membership.truncate_after(end);
        for entry in entries.iter().filter(|entry| entry.header.kind == EntryKind::Configuration) {
            let configuration = Configuration::decode(&entry.body).expect("it was read before");
            self.membership.push(entry.header.id.index, Arc::new(configuration), entry.header.is_growth());
            has_changed = true;
        }
        if has_changed {
            self.reconfigure(now);
        }
    }

    /// Updates the configurations after a snapshot has replaced the log, either up to `index` or entirely.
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

    /// Drops the configurations older than the one at the applied index. They are no longer needed, because applied
    /// entries are never truncated and no snapshot is taken at an earlier index.
    pub(super) fn settle_configurations(&mut self) {
        self.membership.forget_before(self.applied);
    }

    /// Leader: rebuilds the peer list for a new configuration, keeping the progress of the members that remain.
    pub(super) fn reconfigure(&mut self, now: Time) {
        let configuration = self.configuration().clone();
        let last = self.log.last().index;
        let own = self.settings.id;
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.peers.iter().all(|peer| peer.votes) {
            // No samples are taken without a learner, and old ones would let a new learner pass that is far behind.
            leader.pace = Pace { at: now, last, before: last };
        }
        let mut known = std::mem::take(&mut leader.peers);
        for member in configuration.members().filter(|member| member.id != own) {
            let is_same = |peer: &Progress| (peer.id, peer.incarnation) == (member.id, member.incarnation);
            let progress = match known.iter().position(is_same) {
                Some(position) => known.swap_remove(position),
                None => Progress::new(member.id, member.incarnation, last, now),
            };
            leader.peers.push(Progress { votes: configuration.is_voter(member.id), ..progress });
        }
        if let Some(transfer) = leader.transfer
            && !configuration.is_voter(transfer.to)
        {
            leader.transfer = None;
        }
    }
}

/// Counts the voters that are in only one of the two configurations. A node with a different incarnation counts as a
/// different voter.
pub(super) fn voters_changed(before: &Configuration, after: &Configuration) -> usize {
    let lacks = |configuration: &Configuration, others: &Configuration| {
        let is_there =
            |id, incarnation| others.voters.iter().any(|voter| (voter.id, voter.incarnation) == (id, incarnation));
        configuration.voters.iter().filter(|voter| !is_there(voter.id, voter.incarnation)).count()
    };
    lacks(before, after) + lacks(after, before)
}

/// Whether all configurations among `entries` are valid. Checked before any of the entries is appended.
pub(super) fn are_valid(entries: &[Entry]) -> bool {
    let mut configurations = entries.iter().filter(|entry| entry.header.kind == EntryKind::Configuration);
    configurations.all(|entry| {
        Configuration::decode(&entry.body)
            .is_ok_and(|configuration| configuration.is_valid() && configuration.places() <= limits::MEMBERS_MAX)
    })
}
