//! The roster, the member calls, and the addresses of URLs.

use raftkv_protocol::configuration::Configuration;
use raftkv_protocol::format::Member;
use raftkv_protocol::member_calls::{CallError, Done, MemberBody, MemberCall, MemberMessage};
use raftkv_protocol::roster::{Description, Listing, Roster, address, peer_address};
use raftkv_protocol::{ClusterId, Incarnation, Index, NodeId, split};

fn urls(urls: &[&str]) -> Vec<String> {
    urls.iter().map(|url| (*url).to_owned()).collect()
}

fn description() -> Description {
    Description { name: "a".to_owned(), peer_urls: urls(&["http://a:2"]), client_urls: urls(&["http://a:1"]) }
}

/// One voter that has started, and a reservation for a learner.
pub fn membership() -> Configuration {
    let (client_address, peer_address) = ("a:1".to_owned(), "a:2".to_owned());
    let voter = Member { id: NodeId(0), incarnation: Incarnation(7), client_address, peer_address };
    let started = Listing { id: NodeId(0), is_learner: false, has_started: true, description: description() };
    let description = Description { peer_urls: urls(&["http://b:2"]), ..Description::default() };
    let reserved = Listing { id: NodeId(1), is_learner: true, has_started: false, description };
    let roster = Roster { next_id: 2, listings: vec![started, reserved] };
    Configuration { level: 7, voters: vec![voter], roster, ..Configuration::default() }
}

/// One message of each form, with its name.
pub fn messages() -> Vec<(&'static str, MemberMessage)> {
    let bodies = [
        ("add", MemberBody::Call(MemberCall::Add { peer_urls: urls(&["http://b:2"]), is_learner: true })),
        ("remove", MemberBody::Call(MemberCall::Remove(NodeId(1)))),
        ("update", MemberBody::Call(MemberCall::Update(NodeId(1), urls(&["http://c:2"])))),
        ("promote", MemberBody::Call(MemberCall::Promote(NodeId(1)))),
        ("publish", MemberBody::Call(MemberCall::Publish(description()))),
        ("done", MemberBody::Reply(Ok(Done { node: NodeId(1), index: Index(9) }))),
        ("failed", MemberBody::Reply(Err(CallError::NotFound))),
    ];
    bodies.map(|(name, body)| (name, MemberMessage { cluster: ClusterId(3), number: 5, body })).to_vec()
}

#[test]
fn a_roster_follows_the_configuration_and_an_empty_one_takes_no_bytes() {
    let membership = membership();
    let (mut bytes, mut plain) = (Vec::new(), Vec::new());
    membership.encode(&mut bytes);
    Configuration { roster: Roster::default(), ..membership.clone() }.encode(&mut plain);
    assert_eq!(bytes.len(), membership.encoded_len());
    assert_eq!(Configuration::decode(&bytes), Ok(membership));
    assert!((0..bytes.len()).all(|end| Configuration::decode(&bytes[..end]).is_ok() == (end == plain.len())));
    bytes.push(0);
    assert!(Configuration::decode(&bytes).is_err());
}

#[test]
fn a_roster_needs_its_level_its_order_and_the_addresses_of_its_reservations() {
    assert!(membership().is_valid());
    let spoilers: [fn(&mut Configuration); 3] = [
        |it| it.level = 6,
        |it| it.roster.listings.reverse(),
        |it| it.roster.listings[1].description.peer_urls.clear(),
    ];
    for spoil in spoilers {
        let mut membership = membership();
        spoil(&mut membership);
        assert!(!membership.is_valid(), "{membership:?}");
    }
}

#[test]
fn member_messages_are_read_as_they_were_written() {
    let errors = CallError::ALL.map(|error| MemberBody::Reply(Err(error)));
    let errors = errors.map(|body| MemberMessage { cluster: ClusterId(3), number: 5, body });
    for message in messages().into_iter().map(|(_, message)| message).chain(errors) {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        let (frame, _) = split(&bytes, 1_000).unwrap().unwrap();
        assert_eq!(MemberMessage::decode(&frame), Ok(message));
    }
}

#[test]
fn only_a_scheme_a_host_and_a_port_make_a_url() {
    for (url, wanted) in [("http://a:1", "a:1"), ("HTTPS://Db-1.x:02380", "db-1.x:2380"), ("http://[::1]:2", "[::1]:2")]
    {
        assert_eq!(address(url).as_deref(), Some(wanted));
    }
    let invalid = ["", "a:1", "unix://a:1", "http://a", "http://:1", "http://a:1/", "http://a:+1", "http://a:65536"];
    for url in invalid.into_iter().chain(["http://::1:2", "http://u@a:1", "http://a b:1", "http://a\n:1"]) {
        assert_eq!(address(url), None, "{url}");
    }
    assert_eq!(peer_address(&urls(&["http://b:1", "https://a:1"])).as_deref(), Some("a:1"));
    assert_eq!(peer_address(&urls(&["http://b:1", "c"])), None);
    assert_eq!(peer_address(&[]), None);
}
