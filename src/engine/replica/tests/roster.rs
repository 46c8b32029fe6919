//! The rules of member calls that depend only on the membership.

use protocol::configuration::Configuration;
use protocol::member_calls::{CallError, MemberCall};
use protocol::roster::Description;

use super::*;
use crate::replica::membership::roster::{Step, decide};

fn url(host: u32) -> Vec<String> {
    vec![format!("https://h{host}:2380")]
}

fn founders(count: u32) -> Configuration {
    let voters = (0..count).map(|id| Member {
        id: NodeId(id),
        incarnation: Incarnation(1),
        client_address: String::new(),
        peer_address: format!("h{id}:2380"),
    });
    Configuration { voters: voters.collect(), ..Configuration::default() }
}

/// Makes a call of node 0, and returns the member that it is about.
fn call(membership: &mut Configuration, call: &MemberCall) -> Result<NodeId, CallError> {
    let (node, step) = decide(membership, NodeId(0), call, 2)?;
    match step {
        Step::Append(next) => *membership = next,
        Step::Change(change) => change_members(membership, &change),
        Step::Nothing => {}
    }
    assert!(membership.is_valid(), "{membership:?}");
    Ok(node)
}

fn change_members(membership: &mut Configuration, change: &MemberChange) {
    *membership = changed(membership, change).expect("it is possible").expect("it changes something");
}

fn add(membership: &mut Configuration, host: u32, is_learner: bool) -> Result<NodeId, CallError> {
    call(membership, &MemberCall::Add { peer_urls: url(host), is_learner })
}

#[test]
fn an_id_is_used_again_only_when_all_have_been_used_c130() {
    let mut membership = founders(3);
    call(&mut membership, &MemberCall::Remove(NodeId(2))).expect("a member");
    let ids = (0..2 * crate::limits::NODE_ID_MAX).map(|_| {
        let id = add(&mut membership, 9, false).expect("its URL is free");
        call(&mut membership, &MemberCall::Remove(id)).expect("a reservation").0
    });
    let wanted = (3..=crate::limits::NODE_ID_MAX).chain(2..=crate::limits::NODE_ID_MAX).chain(2..5);
    assert_eq!(Vec::from_iter(ids), Vec::from_iter(wanted));
}

#[test]
fn the_id_of_a_member_that_an_operator_has_admitted_is_not_used_again_c130() {
    let mut membership = founders(1);
    add(&mut membership, 1, true).expect("a learner");
    let member = Member { id: NodeId(40), peer_address: "h40:1".to_owned(), ..membership.voters[0].clone() };
    change_members(&mut membership, &MemberChange::Admit { member, is_to_vote: false });
    call(&mut membership, &MemberCall::Remove(NodeId(40))).expect("a member");
    membership.removed.clear(); // as after many removals
    assert_eq!(add(&mut membership, 2, true), Ok(NodeId(41)));
}

#[test]
fn reservations_count_towards_the_limits_c131() {
    let mut membership = founders(6);
    let added = [6, 7, 8].map(|host| add(&mut membership, host, true));
    assert_eq!(added, [Ok(NodeId(6)), Ok(NodeId(7)), Err(CallError::TooManyLearners)]);
    let added = [8, 9].map(|host| add(&mut membership, host, false));
    assert_eq!(added, [Ok(NodeId(8)), Err(CallError::TooManyMembers)]);
    let member = Member { id: NodeId(9), peer_address: "h9:1".to_owned(), ..membership.voters[0].clone() };
    assert_eq!(changed(&membership, &MemberChange::Admit { member, is_to_vote: true }), Err(NotChanged::TooMany));
}

#[test]
fn a_member_publishes_its_name_and_client_urls_but_no_unverified_peer_url_c132() {
    let mut membership = founders(1);
    let own = Description { name: "a".to_owned(), peer_urls: url(0), client_urls: vec!["http://A:2379".to_owned()] };
    let listed = |membership: &Configuration| membership.listing(NodeId(0)).expect("it is listed").description.clone();
    call(&mut membership, &MemberCall::Publish(own.clone())).expect("a member");
    assert_eq!((listed(&membership), &*membership.voters[0].client_address), (own.clone(), "a:2379"));
    assert_eq!(decide(&membership, NodeId(0), &MemberCall::Publish(own.clone()), 1), Ok((NodeId(0), Step::Nothing)));

    let moved = Description { peer_urls: url(5), ..own.clone() };
    call(&mut membership, &MemberCall::Publish(moved.clone())).expect("a member");
    assert_eq!(listed(&membership), own);
    let member = Member { peer_address: "h5:2380".to_owned(), ..membership.voters[0].clone() };
    change_members(&mut membership, &MemberChange::Move { member });
    call(&mut membership, &MemberCall::Publish(moved.clone())).expect("a member");
    assert_eq!(listed(&membership), moved);
}

#[test]
fn no_client_is_sent_to_the_loopback_address_of_another_host_c132() {
    for (members, urls, address) in [
        (1, "https://127.0.0.1:2379", "127.0.0.1:2379"),
        (3, "https://127.0.0.1:2379", "h0:2379"),
        (3, "http://localhost:1 http://[::1]:2 http://0.0.0.0:3", "h0:1"),
        (3, "http://localhost:1 http://public:2", "public:2"),
    ] {
        let mut membership = founders(members);
        let own = Description { client_urls: urls.split(' ').map(str::to_owned).collect(), ..Description::default() };
        call(&mut membership, &MemberCall::Publish(own.clone())).expect("a member");
        assert_eq!(membership.voters[0].client_address, address);
        assert_eq!(membership.listing(NodeId(0)).map(|listing| &listing.description), Some(&own));
    }
}

#[test]
fn a_name_is_published_without_a_request_c132() {
    let mut rig = Rig::unformed_with(1, |settings| settings.description.name = "a".to_owned());
    rig.lead();
    rig.pass(Span::secs(1));
    let published = rig.replicas[0].published();
    assert_eq!(published.listed().listing(NodeId(0)).map(|listing| &*listing.description.name), Some("a"));
}
