//! Checks one change of the membership, and appends it (C-29).

use base::time::Time;
use protocol::configuration::{Configuration, Learner, RemovedDisk};
use protocol::format::Member;
use protocol::{EntryId, NodeId};
use raft::{ChangeRefused, Raft};

use super::roster;
use crate::replica::appender::Appender;
use crate::replica::{Change, MemberChange, NotChanged, Settings};

/// Leader only: appends the change. Returns `None` without appending if the configuration already matches, or for a dry
/// run.
pub fn change_members(
    now: Time,
    change: &Change,
    appender: &mut Appender<'_>,
    settings: &Settings,
) -> Result<Option<EntryId>, NotChanged> {
    if !appender.raft.is_leader() {
        return Err(NotChanged::NotLeader(appender.raft.leader()));
    }
    let current = appender.raft.configuration();
    let Some(next) = changed(current, &change.change)? else { return Ok(None) };
    if let MemberChange::Admit { member, .. } = &change.change {
        if appender.rules.is_read_only() {
            return Err(NotChanged::ReadOnly);
        }
        if current.member(member.id).is_some_and(|known| appender.formation.is_disk_connected(known)) {
            return Err(NotChanged::IsHere);
        }
    }
    if let MemberChange::Admit { member, .. } | MemberChange::Move { member } = &change.change
        && let Some(other) = user_of_addresses(current, member)
    {
        return Err(NotChanged::Taken(other));
    }
    if let MemberChange::Promote { node, .. } = change.change
        && appender.states.time_in_sync(now, appender.raft, node).is_none()
    {
        return Err(NotChanged::Behind);
    }
    if change.change == MemberChange::RaiseLevel {
        if appender.rules.is_read_only() {
            return Err(NotChanged::ReadOnly);
        }
        if let Some(member) = appender.member_without_newest_level() {
            return Err(NotChanged::NotUpgraded(member));
        }
    }
    let stays = next.is_voter(appender.formation.id()) && next.names(appender.formation.id(), settings.incarnation);
    if !stays {
        return Err(NotChanged::LeadsAlone);
    }
    check_membership(&next, appender)?;
    if !appender.states.would_have_quorum(now, appender.raft, &next) {
        return Err(lack_of_quorum(now, appender));
    }
    if change.is_rehearsal {
        return Ok(None);
    }
    append_membership(now, next, appender).map(Some)
}

/// Checks that all members can store `next`.
pub fn check_membership(next: &Configuration, appender: &Appender<'_>) -> Result<(), NotChanged> {
    let Some(identity) = appender.formation.identity() else {
        return Err(NotChanged::Forming);
    };
    if identity.encoded_len() + next.encoded_len() > kv::limits::SNAPSHOT_IDENTITY_BYTES_MAX {
        return Err(NotChanged::TooLarge);
    }
    if appender.is_held_below(next.level) {
        return Err(NotChanged::LevelHeld);
    }
    Ok(())
}

pub fn append_membership(now: Time, next: Configuration, appender: &mut Appender<'_>) -> Result<EntryId, NotChanged> {
    appender.change(now, next).map_err(|refused| match refused {
        ChangeRefused::NotLeader { leader } => NotChanged::NotLeader(leader),
        // The leader disarms the pair for the next attempt, if both members work.
        ChangeRefused::Busy | ChangeRefused::Armed => NotChanged::Busy,
    })
}

/// Whether the entry that this node has appended as the leader is committed. `false` means that this node cannot tell
/// any more, and `None` that it will.
pub fn fate_of_change(id: EntryId, raft: &Raft) -> Option<bool> {
    let is_there = raft.term_at(id.index).is_none_or(|term| term == id.term) && raft.last().index >= id.index;
    let is_committed = is_there && raft.commit_index() >= id.index;
    let is_open = is_there && !is_committed && raft.is_leader();
    (!is_open).then_some(is_committed)
}

/// Leader: whether the other voters would have a quorum after its removal. Its successor would otherwise refuse the
/// removal, so the transfer would be in vain.
pub fn would_leave_quorum(now: Time, appender: &Appender<'_>) -> bool {
    let mut next = Configuration::clone(appender.raft.configuration());
    remove_member(&mut next, appender.formation.id(), true);
    appender.states.would_have_quorum(now, appender.raft, &next)
}

/// Why a change without a quorum is refused. A new leader may merely not have heard from all voters yet.
pub fn lack_of_quorum(now: Time, appender: &Appender<'_>) -> NotChanged {
    if appender.states.awaits_first_replies(now, appender.raft) { NotChanged::Busy } else { NotChanged::NoQuorum }
}

/// Another member or a reservation that has one of the addresses of `member`. The client addresses that come from URLs
/// may repeat, because a deployer may let each client use only its own host's member (C-132).
pub fn user_of_addresses(configuration: &Configuration, member: &Member) -> Option<NodeId> {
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
pub fn changed(current: &Configuration, change: &MemberChange) -> Result<Option<Configuration>, NotChanged> {
    let mut next = current.clone();
    next.level = next.level.max(protocol::BASE_LEVEL);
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
        MemberChange::RaiseLevel if current.level >= protocol::FEATURE_LEVEL => return Ok(None),
        MemberChange::RaiseLevel => next.level = protocol::FEATURE_LEVEL,
    }
    match next.places() {
        0 => Err(NotChanged::NoQuorum),
        members if members > base::limits::MEMBERS_MAX => Err(NotChanged::TooMany),
        _ if next.voters.is_empty() => Err(NotChanged::NoQuorum),
        _ => Ok(Some(next)),
    }
}

/// Removes a member and records its disk id as removed. With `is_final`, that disk id can never be admitted again.
fn remove_member(configuration: &mut Configuration, node: NodeId, is_final: bool) {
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
fn settle(configuration: &mut Configuration, node: NodeId) {
    for disk in configuration.removed.iter_mut().filter(|disk| disk.node == node) {
        disk.is_final = true;
    }
}
