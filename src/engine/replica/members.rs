//! Membership changes (C-29, C-32, C-33, C-35), both those that an operator requests and those that the leader makes automatically. Each
//! change is one entry, and the next change waits until that entry is committed.

use base::sabotage;
use base::time::{Span, Time};
use protocol::configuration::{Learner, RemovedDisk, MEMBERS_LEVEL};
use protocol::format::Member;
use protocol::roster::Membership;
use protocol::{EntryId, Incarnation, NodeId};
use raft::{ChangeRefused, Raft};

use super::effects::{Change, Completion, Effects, MemberChange, NotChanged, ReplyTo};
use super::formation::Waiting;
use super::messages::PeerMessage;
use super::{roster, Phase, Replica};
use crate::limits;

/// The state of membership changes in progress.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MembershipChanges {
    /// The entry of a requested change, and the client that waits for it.
    asked: Option<(EntryId, ReplyTo)>,
    /// A request to remove this node, the leader. The node first transfers leadership, and the new leader then removes it.
    leaves: Option<ReplyTo>,
    /// How many more leadership transfers this node may attempt in order to get its new addresses recorded.
    pub(super) move_attempts: u32,
    /// The earliest time for the next such transfer. The other nodes need time to reach the new addresses.
    next_move_attempt: Time,
    /// When to log the next countdown message for a data directory that is about to be replaced.
    next_countdown: Time,
    /// The server log already has a warning that `cluster-level = hold` blocks a change.
    has_warned_of_hold: bool,
}

impl Replica {
    /// Handles an operator's request for a membership change.
    pub(super) fn request_change(&mut self, now: Time, reply_to: ReplyTo, change: &Change) {
        let result = match change.change {
            MemberChange::Remove { node, incarnation } if self.leads_as(node, incarnation) => {
                let can_go = self.raft().is_some_and(|raft| raft.successors(now).next().is_some());
                match change.is_rehearsal {
                    _ if can_go && !self.would_leave_quorum(now) => Err(self.lack_of_quorum(now)),
                    _ if !can_go && self.raft().is_some_and(|raft| raft.awaits_first_replies(now)) => {
                        Err(NotChanged::Busy)
                    }
                    true if can_go => Ok(None),
                    true => Err(NotChanged::LeadsAlone),
                    false => return self.leave(now, reply_to),
                }
            }
            _ => self.change_members(now, change),
        };
        match result {
            Ok(None) => self.answer_change(reply_to, Ok(())),
            Ok(Some(id)) if self.membership_changes.asked.is_none() => {
                self.membership_changes.asked = Some((id, reply_to))
            }
            Ok(Some(_)) => self.answer_change(reply_to, Err(NotChanged::Unknown)),
            Err(why) => self.answer_change(reply_to, Err(why)),
        }
    }

    /// Answers completed change requests and, on the leader, makes the automatic changes that are due.
    pub(super) fn maintain_members(&mut self, now: Time, effects: &mut Effects) {
        self.take_configuration(now, effects);
        self.answer_changes();
        effects.more |= self.advance_calls(now);
        let Phase::Member(raft) = &self.phase else { return };
        if raft.is_leader() && raft.is_configuration_committed() && raft.transferring().is_none() {
            if let Some(change) = self.change_due(now, raft) {
                let notice = describe(&change, raft.configuration());
                let was_made = self.change_members(now, &Change { change, is_rehearsal: false });
                effects.notices.extend(matches!(was_made, Ok(Some(_))).then_some(notice));
                effects.more |= was_made.is_ok();
                let is_held = was_made == Err(NotChanged::LevelHeld);
                if !std::mem::replace(&mut self.membership_changes.has_warned_of_hold, is_held) && is_held {
                    let text =
                        "`cluster-level = hold` blocks a member's new data directory or address: set it to `auto`";
                    effects.warnings.push(text.to_owned());
                }
            } else {
                effects.more |= self.hand_over_if_moved(now);
            }
        }
        self.take_answers(effects);
    }

    /// Moves the answers to changes and calls into `effects`, so that they leave before a removed node is disconnected.
    pub(super) fn take_answers(&mut self, effects: &mut Effects) {
        effects.completions.append(&mut self.outbox.completions);
        for message in self.outbox.messages.drain(..) {
            match message {
                PeerMessage::Control { to, message } => effects.send_control(to, message),
                PeerMessage::Envelope(_) => effects.messages.push(message),
            }
        }
    }

    /// Transfers leadership if this node's addresses have changed, because only another leader can verify and record them (C-37). The number
    /// of attempts is limited, in case the addresses are wrong. Returns whether a transfer has begun.
    fn hand_over_if_moved(&mut self, now: Time) -> bool {
        let MembershipChanges { move_attempts, next_move_attempt, .. } = self.membership_changes;
        if move_attempts == 0 || now < next_move_attempt || self.is_level_held || self.is_handing_over() {
            return false;
        }
        if !self.formation.has_moved() {
            self.membership_changes.move_attempts = 0;
            return false;
        }
        self.hand_over(now);
        let has_begun = self.is_handing_over();
        let tuning = &self.settings.tuning;
        self.membership_changes.move_attempts -= u32::from(has_begun);
        self.membership_changes.next_move_attempt =
            now + if has_begun { tuning.election_timeout_min.times(5) } else { tuning.heartbeat };
        has_begun
    }

    /// Leader only: the voters that have returned with a new data directory, each with the earliest time at which it replaces the lost one (C-33).
    pub(super) fn replacements(&self, now: Time) -> impl Iterator<Item = (&Waiting, Time)> {
        let delay = self.settings.replace_lost_after.filter(|_| self.raft().is_some_and(Raft::is_leader));
        self.formation.waits_now(now).filter_map(move |waiting| {
            let mut voters = self.formation.configuration().voters.iter();
            let lost = voters.find(|voter| voter.id == waiting.member.id)?;
            let is_delayed = waiting.former != lost.incarnation && !self.formation.is_disk_connected(lost);
            Some((waiting, waiting.since + delay.filter(|_| is_delayed)?))
        })
    }

    /// Leader only: logs the countdown for a node with a new data directory, once a minute.
    pub(super) fn announce_replacement(&mut self, now: Time, node: NodeId) {
        let due = self.replacements(now).find(|(waiting, _)| waiting.member.id == node).map(|(_, due)| due);
        if let Some(due) = due.filter(|_| now >= self.membership_changes.next_countdown) {
            self.membership_changes.next_countdown = now + Span::secs(60);
            self.outbox.warnings.push(countdown(node, due.since(now)));
        }
    }

    /// Passes Raft's configuration to the formation if it has changed.
    fn take_configuration(&mut self, now: Time, effects: &mut Effects) {
        let Phase::Member(raft) = &self.phase else { return };
        let (configuration, committed) = (raft.configuration(), raft.committed_configuration());
        if self.formation.knows(configuration, committed) {
            return;
        }
        if configuration.level > self.formation.configuration().level {
            effects.notices.push(format!("the cluster's feature level is {} from now on", configuration.level));
        }
        let removed = self.formation.set_configuration(configuration, committed);
        effects.members = Some(self.formation.places());
        effects.disconnect.extend(removed);
        self.member_calls.publish_due = now;
        self.names_changed = true;
    }

    /// The next automatic change: promoting a learner that has caught up, recording the new addresses of a member that has moved,
    /// replacing a node's lost data directory with its current one, binding a reservation, or admitting a new node.
    fn change_due(&self, now: Time, raft: &Raft) -> Option<MemberChange> {
        let configuration = raft.configuration();
        // A member that is listed as a voter serves nothing without its vote, so it gets no period of probation.
        let is_fit = |node| match roster::is_listed_as_learner(configuration, node) {
            true => raft.has_caught_up(now, node),
            false => raft.is_in_sync(now, node),
        };
        let is_due = |learner: &&Learner| learner.is_to_vote && is_fit(learner.member.id);
        if let Some(Learner { member, .. }) = configuration.learners.iter().find(is_due) {
            return Some(MemberChange::Promote { node: member.id, incarnation: member.incarnation });
        }
        if let Some(moved) = self.formation.moved() {
            return Some(MemberChange::Move { member: moved.clone() });
        }
        let is_lost = |waiting: &Waiting, member: &Member| {
            if waiting.former == member.incarnation {
                // The node itself reports the loss (C-34). If the reporter is a copy, the real member is silent only briefly.
                let timeout = Span::millis(limits::DAMAGED_SILENCE_MS);
                return !self.formation.is_disk_connected(member) && raft.is_silent(now, member.id, timeout);
            }
            let timeout = match configuration.is_voter(member.id) {
                // The operator's time to mount the volume begins when the new disk appears.
                true => self.settings.replace_lost_after.filter(|delay| now.since(waiting.since) >= *delay),
                false => Some(self.settings.tuning.election_timeout_min), // a learner has no vote to lose
            };
            !self.formation.is_disk_connected(member)
                && timeout.is_some_and(|timeout| raft.is_silent(now, member.id, timeout))
        };
        let mut replaced = self.formation.waits_now(now).filter_map(|waiting| {
            let known = configuration.member(waiting.member.id).filter(|member| is_lost(waiting, member))?;
            // Keep the recorded addresses, because the advertised ones are unverified. A move is detected once the disk is a member (C-37).
            let member = Member { incarnation: waiting.member.incarnation, ..known.clone() };
            let is_to_vote = sabotage!(LearnerGetsVote, !roster::awaits_promotion(configuration, known.id), true);
            Some(MemberChange::Admit { member, is_to_vote })
        });
        let replaced = sabotage!(LostDiskStays, replaced.next(), None);
        let new_node = || Some(MemberChange::Admit { member: self.new_node(now, configuration)?, is_to_vote: true });
        replaced.or_else(|| self.binding(now, configuration)).or_else(new_node)
    }

    /// Gives a reservation the data directory that has answered at its address (C-131).
    fn binding(&self, now: Time, configuration: &Membership) -> Option<MemberChange> {
        self.formation.waits_now(now).filter(|waiting| waiting.has_answered).find_map(|waiting| {
            let reservation = configuration.reservation(waiting.member.id)?;
            Some(MemberChange::Admit { member: waiting.member.clone(), is_to_vote: !reservation.is_learner })
        })
    }

    /// A waiting node that may be admitted without an operator's request. A node with data was a member before, and is left to the operator.
    fn new_node(&self, now: Time, configuration: &Membership) -> Option<Member> {
        let may_admit = self.settings.admits_new_nodes && configuration.places() < base::limits::MEMBERS_MAX;
        let is_new = |waiting: &&Waiting| {
            !waiting.has_data
                && waiting.is_joining
                && configuration.member(waiting.member.id).is_none()
                && configuration.reservation(waiting.member.id).is_none()
                && user_of_addresses(configuration, &waiting.member).is_none()
        };
        may_admit.then(|| self.formation.waits_now(now).find(is_new))?.map(|waiting| waiting.member.clone())
    }

    /// Leader only: appends the change. Returns `None` without appending if the configuration already matches, or for a dry run.
    pub fn change_members(&mut self, now: Time, change: &Change) -> Result<Option<EntryId>, NotChanged> {
        let Phase::Member(raft) = &self.phase else { return Err(NotChanged::Forming) };
        if !raft.is_leader() {
            return Err(NotChanged::NotLeader(raft.leader()));
        }
        let current = raft.configuration();
        let Some(next) = changed(current, &change.change)? else { return Ok(None) };
        if let MemberChange::Admit { member, .. } = &change.change {
            if current.member(member.id).is_some_and(|known| self.formation.is_disk_connected(known)) {
                return Err(NotChanged::IsHere);
            }
        }
        if let MemberChange::Admit { member, .. } | MemberChange::Move { member } = &change.change {
            if let Some(other) = user_of_addresses(current, member) {
                return Err(NotChanged::Taken(other));
            }
        }
        if let MemberChange::Promote { node, .. } = change.change {
            if !raft.is_in_sync(now, node) {
                return Err(NotChanged::Behind);
            }
        }
        let stays = next.is_voter(self.settings.id) && next.names(self.settings.id, self.settings.incarnation);
        if !stays {
            return Err(NotChanged::LeadsAlone);
        }
        self.check_membership(&next)?;
        if !raft.would_have_quorum(now, &next) {
            return Err(self.lack_of_quorum(now));
        }
        if change.is_rehearsal {
            return Ok(None);
        }
        self.append_membership(now, next).map(Some)
    }

    /// Checks that all members can store `next`.
    pub(super) fn check_membership(&self, next: &Membership) -> Result<(), NotChanged> {
        let (Some(raft), Some(identity)) = (self.raft(), self.formation.identity()) else {
            return Err(NotChanged::Forming);
        };
        if identity.encoded_len() + next.encoded_len() > kv::limits::SNAPSHOT_IDENTITY_BYTES_MAX {
            return Err(NotChanged::TooLarge);
        }
        let current = raft.configuration();
        if current.level < next.level {
            self.check_versions(current, next)?;
        }
        Ok(())
    }

    pub(super) fn append_membership(&mut self, now: Time, next: Membership) -> Result<EntryId, NotChanged> {
        let Phase::Member(raft) = &mut self.phase else { return Err(NotChanged::Forming) };
        raft.change(now, next).map_err(|refused| match refused {
            ChangeRefused::NotLeader { leader } => NotChanged::NotLeader(leader),
            ChangeRefused::Busy => NotChanged::Busy,
        })
    }

    /// Whether the entry that this node has appended as the leader is committed. `false` means that this node cannot tell
    /// any more, and `None` that it will.
    pub(super) fn fate_of_change(&self, id: EntryId) -> Option<bool> {
        let raft = self.raft()?;
        let is_there = raft.term_at(id.index).is_none_or(|term| term == id.term) && raft.last().index >= id.index;
        let is_committed = is_there && raft.commit_index() >= id.index;
        let is_open = is_there && !is_committed && raft.is_leader();
        (!is_open).then_some(is_committed)
    }

    /// Whether the member list shows this node as a voter before it is one. It then gets no read permit, because
    /// scripts take a linearizable read as proof that they may stop another member (C-177).
    pub(super) fn is_voter_only_by_list(&self) -> bool {
        self.raft().is_some_and(|raft| {
            raft.awaits_vote() && !roster::is_listed_as_learner(raft.committed_configuration(), self.settings.id)
        })
    }

    fn leads_as(&self, node: NodeId, incarnation: Incarnation) -> bool {
        (node, incarnation) == (self.settings.id, self.settings.incarnation) && self.raft().is_some_and(Raft::is_leader)
    }

    /// Leader: whether the other voters would have a quorum after its removal. Its successor would otherwise refuse the
    /// removal, so the transfer would be in vain.
    pub(super) fn would_leave_quorum(&self, now: Time) -> bool {
        self.raft().is_some_and(|raft| {
            let mut next = Membership::clone(raft.configuration());
            remove_member(&mut next, self.settings.id, true);
            raft.would_have_quorum(now, &next)
        })
    }

    /// Why a change without a quorum is refused. A new leader may merely not have heard from all voters yet.
    fn lack_of_quorum(&self, now: Time) -> NotChanged {
        match self.raft().is_some_and(|raft| raft.awaits_first_replies(now)) {
            true => NotChanged::Busy,
            false => NotChanged::NoQuorum,
        }
    }

    /// Starts the removal of this node, the leader, by transferring leadership. The new leader removes it when the client retries.
    fn leave(&mut self, now: Time, reply_to: ReplyTo) {
        let is_alone = self.formation.configuration().voters.len() == 1;
        if is_alone || self.membership_changes.leaves.is_some() {
            return self.answer_change(reply_to, Err(if is_alone { NotChanged::NoQuorum } else { NotChanged::Busy }));
        }
        self.hand_over(now);
        self.membership_changes.leaves = Some(reply_to);
    }

    fn answer_changes(&mut self) {
        let Phase::Member(raft) = &self.phase else { return };
        let (leader, is_leader) = (raft.leader(), raft.is_leader());
        if let Some((id, reply_to)) = self.membership_changes.asked {
            if let Some(is_committed) = self.fate_of_change(id) {
                self.membership_changes.asked = None;
                self.answer_change(reply_to, is_committed.then_some(()).ok_or(NotChanged::Unknown));
            }
        }
        if !self.is_handing_over() {
            if let Some(reply_to) = self.membership_changes.leaves.take() {
                let why = if is_leader { NotChanged::LeadsAlone } else { NotChanged::NotLeader(leader) };
                self.answer_change(reply_to, Err(why));
            }
        }
    }

    fn answer_change(&mut self, reply_to: ReplyTo, result: Result<(), NotChanged>) {
        self.outbox.completions.push((reply_to.io_loop, Completion::Changed { reply_to, result }));
    }
}

/// The note for `status` and the server log while a new data directory waits to replace a lost one.
pub(super) fn countdown(node: NodeId, left: Span) -> String {
    format!(
        "node {node} has a new data directory, which replaces its former one in {} s; to keep the former one, mount its volume before then",
        left.as_millis().div_ceil(1000)
    )
}

/// The log line for a change that the leader makes by itself.
fn describe(change: &MemberChange, current: &Membership) -> String {
    let then = |is_to_vote| if is_to_vote { "then becomes a voter" } else { "stays a learner until it is promoted" };
    match change {
        MemberChange::Admit { member: Member { id, .. }, is_to_vote } if current.member(*id).is_none() => {
            format!("admitting node {id}: it receives a copy of the data, and {}", then(*is_to_vote))
        }
        MemberChange::Admit { member: Member { id, incarnation, .. }, is_to_vote } => format!(
            "replacing the data directory of node {id} by disk {:016x}: the node receives a copy of the data, and {}",
            incarnation.0,
            then(*is_to_vote)
        ),
        MemberChange::Promote { node, .. } => format!("node {node} has caught up, and gets its vote"),
        MemberChange::Move { member: Member { id, client_address, peer_address, .. } } => {
            format!("node {id} has moved to {client_address}/{peer_address}")
        }
        MemberChange::Remove { node, .. } => format!("removing node {node}"),
    }
}

/// Another member or a reservation that has one of the addresses of `member`. The client addresses that come from URLs may
/// repeat, because a deployer may let each client use only its own host's member (C-132).
fn user_of_addresses(configuration: &Membership, member: &Member) -> Option<NodeId> {
    let has_urls = configuration.listing(member.id).is_some_and(|listing| !listing.description.client_urls.is_empty());
    let client_address = Some(&member.client_address).filter(|address| !has_urls && !address.is_empty());
    let is_there = |other: &&Member| {
        let theirs = [&other.client_address, &other.peer_address];
        other.id != member.id
            && client_address.into_iter().chain([&member.peer_address]).any(|own| theirs.contains(&own))
    };
    let other = configuration.members().find(is_there).map(|other| other.id);
    other.or_else(|| roster::user_of_peer_address(configuration, member.id, &member.peer_address))
}

/// The configuration that results from `change`, or `None` if the current configuration already matches.
pub fn changed(current: &Membership, change: &MemberChange) -> Result<Option<Membership>, NotChanged> {
    let mut next = current.clone();
    next.level = next.level.max(MEMBERS_LEVEL);
    match change {
        MemberChange::Admit { member, .. } if current.names(member.id, member.incarnation) => return Ok(None),
        MemberChange::Admit { member, .. } if current.has_removed(member.id, member.incarnation) => {
            return Err(NotChanged::Removed);
        }
        MemberChange::Admit { member, is_to_vote } => {
            remove_member(&mut next, member.id, false);
            next.removed.retain(|disk| (disk.node, disk.incarnation) != (member.id, member.incarnation));
            next.learners.push(Learner { member: member.clone(), is_to_vote: *is_to_vote });
            next.learners.sort_by_key(|learner| learner.member.id);
            roster::drop_outdated_urls(&mut next, member.id);
        }
        MemberChange::Remove { node, incarnation } => match current.member(*node) {
            Some(member) if member.incarnation == *incarnation => {
                remove_member(&mut next, *node, true);
                roster::unlist(&mut next, *node);
            }
            Some(_) => return Err(NotChanged::OtherDisk),
            None if current.has_removed(*node, *incarnation) => return Ok(None),
            None => return Err(NotChanged::NoMember),
        },
        MemberChange::Promote { node, incarnation } => {
            let Some(member) = current.member(*node) else { return Err(NotChanged::NoMember) };
            if member.incarnation != *incarnation {
                return Err(NotChanged::OtherDisk);
            }
            let Some(position) = next.learners.iter().position(|learner| learner.member.id == *node) else {
                return Ok(None);
            };
            settle(&mut next, *node);
            let learner = next.learners.remove(position);
            next.voters.push(learner.member);
            next.voters.sort_by_key(|voter| voter.id);
        }
        MemberChange::Move { member } => {
            match roster::member_mut(&mut next, member.id) {
                None => return Err(NotChanged::NoMember),
                Some(known) if known.incarnation != member.incarnation => return Err(NotChanged::OtherDisk),
                Some(known) if known == member => return Ok(None),
                Some(known) => *known = member.clone(),
            }
            roster::drop_outdated_urls(&mut next, member.id);
        }
    }
    match next.places() {
        0 => Err(NotChanged::NoQuorum),
        members if members > base::limits::MEMBERS_MAX => Err(NotChanged::TooMany),
        _ if next.voters.is_empty() => Err(NotChanged::NoQuorum),
        _ => Ok(Some(next)),
    }
}

/// Removes a member and records its disk id as removed. With `is_final`, that disk id can never be admitted again.
fn remove_member(configuration: &mut Membership, node: NodeId, is_final: bool) {
    let Some(member) = configuration.member(node) else { return };
    let disk = RemovedDisk { node, incarnation: member.incarnation, is_final: false };
    configuration.voters.retain(|voter| voter.id != node);
    configuration.learners.retain(|learner| learner.member.id != node);
    configuration.removed.push(disk);
    if is_final {
        settle(configuration, node);
    }
    let surplus = configuration.removed.len().saturating_sub(raft::limits::REMOVED_DISKS_KEPT);
    configuration.removed.drain(..surplus);
}

/// Marks all removed disk ids of `node` as final, so that they cannot be admitted again.
fn settle(configuration: &mut Membership, node: NodeId) {
    configuration.removed.iter_mut().filter(|disk| disk.node == node).for_each(|disk| disk.is_final = true);
}
