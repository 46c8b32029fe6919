//! The effect of each member call on the membership (C-130 to C-132). Only the rules that need no knowledge of the
//! connections are here.

use core::net::IpAddr;

use protocol::NodeId;
use protocol::configuration::Configuration;
use protocol::member_calls::{CallError, MemberCall};
use protocol::roster::{Description, Listing, address, peer_address};

use crate::limits;
use crate::replica::{MemberChange, awaits_promotion};

/// The leader's action for a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Append this membership, which has the same voters.
    Append(Configuration),
    /// Change the voters, which needs the checks of C-29.
    Change(MemberChange),
    /// The membership already matches.
    Nothing,
}

/// Decides a call of the member `caller`. Returns the member that the call is about, and the step to take.
pub fn decide(
    current: &Configuration,
    caller: NodeId,
    call: &MemberCall,
    learners_max: usize,
) -> Result<(NodeId, Step), CallError> {
    let mut next = current.clone();
    let node = match (call, call_target(current, call)) {
        (MemberCall::Add { peer_urls, is_learner }, _) => add(&mut next, peer_urls, *is_learner, learners_max)?,
        (MemberCall::Publish(description), _) => publish(&mut next, caller, description)?,
        (MemberCall::Update(node, peer_urls), _) => update(&mut next, *node, peer_urls)?,
        (_, Target::Missing) => return Err(CallError::NotFound),
        (MemberCall::Remove(node), Target::Reservation { .. }) => {
            unlist(&mut next, *node);
            *node
        }
        (MemberCall::Remove(node), Target::Member { incarnation, .. }) => {
            return Ok((*node, Step::Change(MemberChange::Remove { node: *node, incarnation })));
        }
        (MemberCall::Promote(_), Target::Reservation { is_learner: true }) => return Err(CallError::NotInSync),
        (MemberCall::Promote(node), Target::Member { incarnation, is_learner: true }) => {
            return Ok((*node, Step::Change(MemberChange::Promote { node: *node, incarnation })));
        }
        (MemberCall::Promote(_), _) => return Err(CallError::NotLearner),
    };
    if next == *current {
        return Ok((node, Step::Nothing));
    }
    if next.listing(node).is_some_and(|listing| listing.description.encoded_len() > limits::DESCRIPTION_BYTES_MAX) {
        return Err(CallError::TooLarge);
    }
    next.level = next.level.max(protocol::BASE_LEVEL);
    Ok((node, Step::Append(next)))
}

/// Removes the listing of a member that leaves, and keeps its id from being used again.
pub(super) fn unlist(membership: &mut Configuration, node: NodeId) {
    membership.roster.listings.retain(|listing| listing.id != node);
    membership.roster.next_id = membership.roster.next_id.max(node.0.saturating_add(1));
}

/// Drops a member's peer URLs if it now has another address. The member then publishes its new ones.
pub(super) fn drop_outdated_urls(membership: &mut Configuration, node: NodeId) {
    let recorded = membership.member(node).map(|member| member.peer_address.clone());
    for listing in membership.roster.listings.iter_mut().filter(|listing| listing.id == node) {
        if peer_address(&listing.description.peer_urls) != recorded {
            listing.description.peer_urls.clear();
        }
    }
}

/// The member or reservation, other than `node`, that has this peer address.
pub(super) fn user_of_peer_address(membership: &Configuration, node: NodeId, wanted: &str) -> Option<NodeId> {
    let recorded = membership.members().filter(|member| member.peer_address == wanted).map(|member| member.id);
    let has_url = |listing: &&Listing| {
        listing.description.peer_urls.iter().any(|url| address(url).is_some_and(|address| address == wanted))
    };
    let listed = membership.roster.listings.iter().filter(has_url).map(|listing| listing.id);
    recorded.chain(listed).find(|other| *other != node)
}

/// The member that a removal or a promotion names.
enum Target {
    Missing,
    Reservation { is_learner: bool },
    Member { incarnation: protocol::Incarnation, is_learner: bool },
}

fn call_target(membership: &Configuration, call: &MemberCall) -> Target {
    let (MemberCall::Remove(node) | MemberCall::Promote(node)) = *call else { return Target::Missing };
    let is_learner = awaits_promotion(membership, node);
    match (membership.member(node), membership.listing(node)) {
        (Some(member), _) => Target::Member { incarnation: member.incarnation, is_learner },
        (None, Some(_)) => Target::Reservation { is_learner },
        (None, None) => Target::Missing,
    }
}

fn add(next: &mut Configuration, urls: &[String], is_learner: bool, learners_max: usize) -> Result<NodeId, CallError> {
    let (id, next_id) = new_id(next);
    check_peer_urls(next, id, urls)?;
    let learners = ids(next).filter(|id| awaits_promotion(next, *id)).count();
    let started = next.members().filter(|member| !awaits_promotion(next, member.id)).count();
    let voters = next.places() - learners + 1;
    if is_learner && learners >= learners_max {
        return Err(CallError::TooManyLearners);
    }
    // Reservations cannot cost the majority here. The rule is etcd's, and stops a script that adds and never starts.
    if !is_learner && voters > 2 && 2 * started <= voters {
        return Err(CallError::NotEnoughStarted);
    }
    if next.places() >= base::limits::MEMBERS_MAX {
        return Err(CallError::TooManyMembers);
    }
    next.roster.next_id = next_id;
    let listing = listing(next, id);
    listing.is_learner = is_learner;
    listing.description.peer_urls = urls.to_vec();
    Ok(id)
}

fn update(next: &mut Configuration, node: NodeId, urls: &[String]) -> Result<NodeId, CallError> {
    let address = peer_address(urls).ok_or(CallError::InvalidUrls)?;
    ids(next).find(|id| *id == node).ok_or(CallError::NotFound)?;
    check_peer_urls(next, node, urls)?;
    // A member without a listing was started with raftkv's own settings, and has nothing to publish.
    let has_started = next.listing(node).is_none_or(|listing| listing.has_started);
    let listing = listing(next, node);
    listing.has_started = has_started;
    listing.description.peer_urls = urls.to_vec();
    if let Some(member) = member_mut(next, node) {
        member.peer_address = address;
    }
    Ok(node)
}

fn publish(next: &mut Configuration, node: NodeId, own: &Description) -> Result<NodeId, CallError> {
    let client_address = client_address(next, node, &own.client_urls)?;
    let member = member_mut(next, node).ok_or(CallError::NotFound)?;
    if let Some(address) = client_address {
        member.client_address = address;
    }
    let is_at_own_urls = peer_address(&own.peer_urls).is_some_and(|address| address == member.peer_address);
    if *own == Description::default() && next.listing(node).is_none() {
        return Ok(node);
    }
    let listing = listing(next, node);
    listing.is_learner = false;
    listing.has_started = true;
    listing.description.name.clone_from(&own.name);
    listing.description.client_urls.clone_from(&own.client_urls);
    // The URLs that the operator gave outrank the flags, and an unverified address is not recorded (C-37).
    if listing.description.peer_urls.is_empty() && is_at_own_urls {
        listing.description.peer_urls.clone_from(&own.peer_urls);
    }
    Ok(node)
}

/// The address to which native clients are sent for a member with these client URLs. On another member's host, loopback
/// would lead to the wrong node. It is therefore replaced by the member's own host, which an error can then name.
fn client_address(membership: &Configuration, node: NodeId, urls: &[String]) -> Result<Option<String>, CallError> {
    let addresses = urls.iter().map(|url| valid_address(url)).collect::<Result<Vec<_>, _>>()?;
    let Some(first) = addresses.first() else { return Ok(None) };
    let peer_address = &membership.member(node).ok_or(CallError::NotFound)?.peer_address;
    let (own_host, _) = host_and_port(peer_address);
    let has_other_hosts = membership.members().any(|member| host_and_port(&member.peer_address).0 != own_host);
    if !has_other_hosts || is_local(peer_address) {
        return Ok(Some(first.clone()));
    }
    let at_own_host = || format!("{own_host}:{}", host_and_port(first).1);
    Ok(Some(addresses.iter().find(|address| !is_local(address)).cloned().unwrap_or_else(at_own_host)))
}

fn host_and_port(address: &str) -> (&str, &str) {
    address.rsplit_once(':').unwrap_or((address, ""))
}

/// Whether the address means, on every machine, that machine itself.
fn is_local(address: &str) -> bool {
    let host = host_and_port(address).0.trim_matches(['[', ']']);
    let ip = host.parse::<IpAddr>().map(|ip| ip.to_canonical());
    ip.map_or(host == "localhost", |ip| ip.is_loopback() || ip.is_unspecified())
}

fn check_peer_urls(membership: &Configuration, node: NodeId, urls: &[String]) -> Result<(), CallError> {
    let addresses = urls.iter().map(|url| valid_address(url)).collect::<Result<Vec<_>, _>>()?;
    if addresses.is_empty() {
        return Err(CallError::InvalidUrls);
    }
    if addresses.iter().any(|address| user_of_peer_address(membership, node, address).is_some()) {
        return Err(CallError::UrlsTaken);
    }
    Ok(())
}

fn valid_address(url: &str) -> Result<String, CallError> {
    address(url).filter(|address| address.len() <= limits::ADDRESS_BYTES_MAX).ok_or(CallError::InvalidUrls)
}

/// The id for a new member, and the counter after it. Once the ids have run out, they begin again, so that the id of a
/// removed member stays unused for as long as possible.
fn new_id(membership: &Configuration) -> (NodeId, u32) {
    let known = ids(membership).chain(membership.removed.iter().map(|disk| disk.node));
    let mut count = known.map(|id| id.0.saturating_add(1)).fold(membership.roster.next_id, u32::max);
    loop {
        let id = NodeId(count % (limits::NODE_ID_MAX + 1));
        count = count.wrapping_add(1);
        if ids(membership).all(|used| used != id) {
            return (id, count);
        }
    }
}

/// The ids of the members and the reservations.
fn ids(membership: &Configuration) -> impl Iterator<Item = NodeId> + '_ {
    let reserved = membership.reservations().map(|listing| listing.id);
    membership.members().map(|member| member.id).chain(reserved)
}

/// The listing of `id`, which is created if it is missing.
fn listing(membership: &mut Configuration, id: NodeId) -> &mut Listing {
    let listings = &mut membership.roster.listings;
    let position = listings.binary_search_by_key(&id, |listing| listing.id).unwrap_or_else(|position| {
        listings.insert(position, Listing { id, ..Listing::default() });
        position
    });
    &mut listings[position]
}

pub(super) fn member_mut(configuration: &mut Configuration, id: NodeId) -> Option<&mut protocol::format::Member> {
    let learners = configuration.learners.iter_mut().map(|learner| &mut learner.member);
    configuration.voters.iter_mut().chain(learners).find(|member| member.id == id)
}
