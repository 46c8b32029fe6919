//! How member lists show the members of a configuration.

use protocol::NodeId;
use protocol::configuration::Configuration;
use protocol::roster::address;

/// Whether the member or reservation is a learner that stays one until it is promoted.
pub fn awaits_promotion(membership: &Configuration, node: NodeId) -> bool {
    let is_waiting_learner = membership.learners.iter().any(|learner| learner.member.id == node && !learner.is_to_vote);
    is_waiting_learner || membership.reservation(node).is_some_and(|listing| listing.is_learner)
}

/// Whether etcd's member list shows a learner. A member that MemberAdd has added as a voter is listed as one while it
/// catches up. Only raftkv's own commands show a new voter as a learner.
///
/// The reply to MemberList alone makes an exception, and shows the demoted member of a pair as a voter.
pub fn is_listed_as_learner(membership: &Configuration, node: NodeId) -> bool {
    let has_urls = membership.listing(node).is_some_and(|listing| !listing.description.peer_urls.is_empty());
    awaits_promotion(membership, node) || !has_urls && !membership.is_voter(node)
}

/// The addresses of a member's peer URLs, sorted. The first is its recorded address.
pub fn peer_addresses(urls: &[String]) -> Vec<String> {
    let mut addresses: Vec<String> = urls.iter().filter_map(|url| address(url)).collect();
    addresses.sort();
    addresses.dedup();
    addresses
}
