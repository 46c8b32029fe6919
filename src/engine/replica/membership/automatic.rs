//! Finds the changes of the membership that a leader makes by itself (C-32, C-33, C-37, C-131).

use base::time::{Span, Time};
use protocol::configuration::{Configuration, Learner};
use protocol::format::Member;
use raft::Raft;

use super::changes::user_of_addresses;
use crate::limits;
use crate::replica::appender::{Appender, LogRules};
use crate::replica::formation::Formation;
use crate::replica::published::Waiting;
use crate::replica::{MemberChange, Settings, awaits_promotion, is_listed_as_learner};

/// The next automatic change: promoting a learner that has caught up, recording the new addresses of a member that has
/// moved, replacing a node's lost data directory with its current one, binding a reservation, or admitting a new node.
/// The demoted member of a pair must have been in sync for `probation`, and is not promoted without one.
pub fn change_due(
    now: Time,
    probation: Option<Span>,
    Appender { raft, states, formation, .. }: &Appender<'_>,
    settings: &Settings,
) -> Option<MemberChange> {
    let configuration = raft.configuration();
    let is_demoted = |node| configuration.pairing.demoted == Some(node);
    let is_silent_for = |node, timeout| raft.peer(node).is_some_and(|peer| now.since(peer.contacted) >= timeout);
    let is_due = |learner: &&Learner| {
        let node = learner.member.id;
        // A member that is listed as a voter serves nothing without its vote, so it need not show that it stays in
        // sync.
        let mut wait = Span::ZERO;
        if is_listed_as_learner(configuration, node) {
            wait = settings.tuning.election_timeout_min;
        }
        if is_demoted(node) {
            let Some(probation) = probation else { return false };
            wait = wait.max(probation);
        }
        learner.is_to_vote && states.time_in_sync(now, raft, node) >= Some(wait)
    };
    if let Some(Learner { member, .. }) = configuration.learners.iter().find(is_due) {
        return Some(MemberChange::Promote { node: member.id, incarnation: member.incarnation });
    }
    if let Some(moved) = formation.moved() {
        return Some(MemberChange::Move { member: moved.clone() });
    }
    let is_lost = |waiting: &Waiting, member: &Member| {
        if waiting.former == member.incarnation {
            // The node itself reports the loss (C-34). If the reporter is a copy, the real member is silent only
            // briefly.
            let timeout = Span::millis(limits::DAMAGED_SILENCE_MS);
            return !formation.is_disk_connected(member) && is_silent_for(member.id, timeout);
        }
        let timeout = match configuration.is_voter(member.id) || is_demoted(member.id) {
            // The operator's time to mount the volume begins when the new disk appears.
            true => settings.replace_lost_after.filter(|delay| now.since(waiting.since) >= *delay),
            false => Some(settings.tuning.election_timeout_min), // a learner has no vote to lose
        };
        !formation.is_disk_connected(member) && timeout.is_some_and(|timeout| is_silent_for(member.id, timeout))
    };
    let mut replaced = formation.waits_now(now).filter_map(|waiting| {
        let known = configuration.member(waiting.member.id).filter(|member| is_lost(waiting, member))?;
        // Keep the recorded addresses, because the advertised ones are unverified. A move is detected once the disk is
        // a member (C-37).
        let member = Member { incarnation: waiting.member.incarnation, ..known.clone() };
        let is_to_vote = !awaits_promotion(configuration, known.id);
        Some(MemberChange::Admit { member, is_to_vote })
    });
    let new_node =
        || Some(MemberChange::Admit { member: new_node(now, configuration, formation, settings)?, is_to_vote: true });
    replaced.next().or_else(|| binding(now, configuration, formation)).or_else(new_node)
}

/// Gives a reservation the data directory that has answered at its address (C-131).
fn binding(now: Time, configuration: &Configuration, formation: &Formation) -> Option<MemberChange> {
    formation.waits_now(now).filter(|waiting| waiting.has_answered).find_map(|waiting| {
        let reservation = configuration.reservation(waiting.member.id)?;
        Some(MemberChange::Admit { member: waiting.member.clone(), is_to_vote: !reservation.is_learner })
    })
}

/// A waiting node that may be admitted without an operator's request. A node with data was a member before, and is left
/// to the operator.
fn new_node(now: Time, configuration: &Configuration, formation: &Formation, settings: &Settings) -> Option<Member> {
    let may_admit = settings.admits_new_nodes && configuration.places() < base::limits::MEMBERS_MAX;
    let is_new = |waiting: &&Waiting| {
        !waiting.has_data
            && waiting.is_joining
            && configuration.member(waiting.member.id).is_none()
            && configuration.reservation(waiting.member.id).is_none()
            && user_of_addresses(configuration, &waiting.member).is_none()
    };
    may_admit.then(|| formation.waits_now(now).find(is_new))?.map(|waiting| waiting.member.clone())
}

/// Leader only: the voters that have returned with a new data directory, each with the earliest time at which it
/// replaces the lost one (C-33).
pub fn replacements<'a>(
    now: Time,
    raft: &Raft,
    rules: &LogRules,
    formation: &'a Formation,
    settings: &Settings,
) -> impl Iterator<Item = (&'a Waiting, Time)> {
    let delay = settings.replace_lost_after.filter(|_| raft.is_leader() && !rules.is_read_only());
    formation.waits_now(now).filter_map(move |waiting| {
        let mut voters = formation.configuration().voters.iter();
        let lost = voters.find(|voter| voter.id == waiting.member.id)?;
        let is_delayed = waiting.former != lost.incarnation && !formation.is_disk_connected(lost);
        Some((waiting, waiting.since + delay.filter(|_| is_delayed)?))
    })
}

/// The log line for a change that the leader makes by itself.
pub fn describe(change: &MemberChange, current: &Configuration) -> String {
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
        MemberChange::RaiseLevel => "raising the feature level".to_owned(),
    }
}
