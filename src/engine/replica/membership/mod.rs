//! Membership changes (C-29, C-32, C-33, C-35), both those that an operator requests and those that the leader makes
//! automatically. Each change is one entry, and the next change waits until that entry is committed.
//!
//! Invariants: a request to remove the leader waits only during a transfer, and only the first of the calls that a
//! leader has received can have an entry.

mod automatic;
mod calls;
mod changes;
pub mod roster;

use base::time::{Span, Time};
use protocol::{EntryId, NodeId};
use raft::Raft;

use self::automatic::{change_due, describe};
use self::changes::{fate_of_change, lack_of_quorum};
use super::appender::Appender;
use super::formation::Formation;
use super::leadership::{Leadership, successors};
use super::published::countdown;
use super::{Change, Completion, Effects, MemberChange, NotChanged, ReplyTo, Settings};
use crate::limits;

pub use self::automatic::replacements;
pub use self::calls::MemberCalls;
pub use self::changes::{change_members, changed, check_membership, would_leave_quorum};

/// The membership changes in progress.
#[derive(Debug, Default)]
pub struct Members {
    /// The entry of a requested change, and the client that waits for it.
    asked: Option<(EntryId, ReplyTo)>,
    /// A request to remove this node, the leader. The node first transfers leadership, and the new leader then removes
    /// it.
    leaves: Option<ReplyTo>,
    /// How many more leadership transfers this node may attempt in order to get its new addresses recorded.
    move_attempts: u32,
    /// The earliest time for the next such transfer. The other nodes need time to reach the new addresses.
    next_move_attempt: Time,
    /// When to log the next countdown message for a data directory that is about to be replaced.
    next_countdown: Time,
}

impl Members {
    /// Handles an operator's request for a membership change. Returns its result, unless that comes later.
    pub fn request_change(
        &mut self,
        now: Time,
        reply_to: ReplyTo,
        change: &Change,
        leadership: &mut Leadership,
        appender: &mut Appender<'_>,
        settings: &Settings,
    ) -> Option<Result<(), NotChanged>> {
        let own_removal = MemberChange::Remove { node: settings.id, incarnation: settings.incarnation };
        if change.change == own_removal && appender.raft.is_leader() {
            let result = self.check_leaving(now, change.is_rehearsal, appender, settings);
            if result.is_err() || change.is_rehearsal {
                return Some(result);
            }
            // The new leader removes this node when the client retries.
            leadership.hand_over(now, appender, settings);
            self.leaves = Some(reply_to);
            return None;
        }
        match change_members(now, change, appender, settings) {
            Ok(None) => Some(Ok(())),
            Ok(Some(_)) if self.asked.is_some() => Some(Err(NotChanged::Unknown)),
            Ok(Some(id)) => {
                self.asked = Some((id, reply_to));
                None
            }
            Err(why) => Some(Err(why)),
        }
    }

    /// Leader only: makes the automatic changes that are due.
    pub fn change_if_due(
        &mut self,
        now: Time,
        probation: Option<Span>,
        effects: &mut Effects,
        leadership: &mut Leadership,
        appender: &mut Appender<'_>,
        settings: &Settings,
    ) {
        if appender.raft.is_leader()
            && appender.raft.is_configuration_committed()
            && appender.raft.transferring().is_none()
        {
            if let Some(change) = change_due(now, probation, appender, settings) {
                let notice = describe(&change, appender.raft.configuration());
                let was_made = change_members(now, &Change { change, is_rehearsal: false }, appender, settings);
                effects.notices.extend(matches!(was_made, Ok(Some(_))).then_some(notice));
                effects.more |= was_made.is_ok();
            } else {
                effects.more |= self.hand_over_if_moved(now, leadership, appender, settings);
            }
        }
    }

    /// Transfers leadership if this node's addresses have changed, because only another leader can verify and record
    /// them (C-37). The number of attempts is limited, in case the addresses are wrong. Returns whether a transfer has
    /// begun.
    fn hand_over_if_moved(
        &mut self,
        now: Time,
        leadership: &mut Leadership,
        appender: &mut Appender<'_>,
        settings: &Settings,
    ) -> bool {
        let Members { move_attempts, next_move_attempt, .. } = *self;
        if move_attempts == 0 || now < next_move_attempt || leadership.is_handing_over() {
            return false;
        }
        if !appender.formation.has_moved() {
            self.move_attempts = 0;
            return false;
        }
        leadership.hand_over(now, appender, settings);
        let has_begun = leadership.is_handing_over();
        let tuning = &settings.tuning;
        self.move_attempts -= u32::from(has_begun);
        self.next_move_attempt = now + if has_begun { tuning.election_timeout_min.times(5) } else { tuning.heartbeat };
        has_begun
    }

    /// Leader only: logs the countdown for a node with a new data directory, once a minute.
    pub fn announce_replacement(
        &mut self,
        now: Time,
        node: NodeId,
        Appender { raft, rules, formation, .. }: &Appender<'_>,
        settings: &Settings,
        effects: &mut Effects,
    ) {
        let due = replacements(now, raft, rules, formation, settings)
            .find(|(waiting, _)| waiting.member.id == node)
            .map(|(_, due)| due);
        if let Some(due) = due.filter(|_| now >= self.next_countdown) {
            self.next_countdown = now + Span::secs(60);
            effects.warnings.push(countdown(node, due.since(now)));
        }
    }

    /// Leader only: checks that it may hand over its role in order to be removed.
    fn check_leaving(
        &self,
        now: Time,
        is_rehearsal: bool,
        appender: &Appender<'_>,
        settings: &Settings,
    ) -> Result<(), NotChanged> {
        let can_go = !successors(now, appender, settings).is_empty();
        if can_go && !would_leave_quorum(now, appender) {
            Err(lack_of_quorum(now, appender))
        } else if !can_go && appender.states.awaits_first_replies(now, appender.raft) {
            Err(NotChanged::Busy)
        } else if is_rehearsal {
            if can_go { Ok(()) } else { Err(NotChanged::LeadsAlone) }
        } else if appender.formation.configuration().voters.len() == 1 {
            Err(NotChanged::NoQuorum)
        } else if self.leaves.is_some() {
            Err(NotChanged::Busy)
        } else {
            Ok(())
        }
    }

    /// Answers the requests whose change or transfer has ended.
    pub fn answer_changes(&mut self, raft: &Raft, leadership: &Leadership, effects: &mut Effects) {
        let leader = raft.leader();
        let is_leader = raft.is_leader();
        if let Some((id, reply_to)) = self.asked
            && let Some(is_committed) = fate_of_change(id, raft)
        {
            self.asked = None;
            answer_change(reply_to, is_committed.then_some(()).ok_or(NotChanged::Unknown), effects);
        }
        if !leadership.is_handing_over()
            && let Some(reply_to) = self.leaves.take()
        {
            let why = if is_leader { NotChanged::LeadsAlone } else { NotChanged::NotLeader(leader) };
            answer_change(reply_to, Err(why), effects);
        }
    }

    /// Notes that this node has started at other addresses than the cluster has recorded.
    pub fn note_moved(&mut self) {
        self.move_attempts = limits::MOVE_ATTEMPTS_MAX;
    }

    pub fn assert_invariants(&self, leadership: &Leadership) {
        assert!(self.leaves.is_none() || leadership.is_handing_over(), "a leader leaves by a transfer");
    }
}

/// Passes Raft's configuration to the formation if it has changed, and returns whether it has.
pub fn take_configuration(effects: &mut Effects, raft: &Raft, formation: &mut Formation) -> bool {
    let configuration = raft.configuration();
    let committed = raft.committed_configuration();
    if formation.knows(configuration, committed) {
        return false;
    }
    if configuration.level > formation.configuration().level {
        effects.notices.push(format!("the cluster's feature level is {} from now on", configuration.level));
    }
    let removed = formation.set_configuration(configuration, committed);
    effects.members = Some(formation.places());
    effects.disconnect.extend(removed);
    true
}

fn answer_change(reply_to: ReplyTo, result: Result<(), NotChanged>, effects: &mut Effects) {
    effects.completions.push((reply_to.io_loop, Completion::Changed { reply_to, result }));
}
