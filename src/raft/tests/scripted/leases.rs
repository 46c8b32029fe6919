//! Tests for read leases. A read lease depends on *promises*: followers promise the leader not to vote for a given time (C-14).

use base::time::{Span, Time};
use protocol::message::{AppendEntries, AppendReply, Message};
use protocol::{Index, Round};
use raftkv_raft::{Input, limits};

use super::members::change;
use super::net::Net;
use super::node::{ET, HB, Image, heartbeat, id, reply};
use super::transfers::transfer;

pub const SPAN: Span = Span::millis(limits::READ_LEASE_SPAN_MS);
const RELIED: Span = Span(SPAN.0 / 5 * 4);
pub const RENEWAL: Span = Span(SPAN.0 / 3);
const ALMOST: Span = Span(SPAN.0 - 1);

/// Signals to node 0 that reads have arrived, so that it requests a read lease.
pub fn request_lease(net: &mut Net) {
    net.call(0, |raft, _| raft.want_lease());
    net.settle();
}

pub fn has_lease(net: &Net) -> bool {
    net.raft(0).lease_until() > Some(net.clock(0))
}

/// Returns a cluster whose leader, node 0, has just obtained a read lease.
pub fn leased(n: u32) -> Net {
    let mut net = Net::led(n);
    request_lease(&mut net); // The followers store the promise duration.
    net.run(RENEWAL);
    request_lease(&mut net);
    assert!(has_lease(&net));
    net
}

/// Sends node 0 a request not to vote, from node 1 as leader of term 1. Returns for how long the reply promises not to vote.
fn ask(net: &mut Net, round: u64, lease_span_us: u64) -> Span {
    let Message::AppendEntries(append) = heartbeat(round, 0) else { unreachable!("it is one") };
    net.deliver(1, 0, 1, Message::AppendEntries(AppendEntries { lease_span_us, ..append }));
    match net.mail(1).pop().map(|envelope| envelope.message) {
        Some(Message::AppendReply(reply)) if reply.round == Round(round) => Span::micros(reply.lease_span_us),
        other => panic!("the round is echoed, not {other:?}"),
    }
}

/// Returns a net with scripted peers, in which node 0 has just promised not to vote and then lost its connection to the leader.
fn promised() -> Net {
    let mut net = Net::lone(3, Image::of_terms(&[1]));
    ask(&mut net, 1, SPAN.as_micros());
    assert_eq!(ask(&mut net, 2, SPAN.as_micros()), SPAN);
    net.input(0, Input::Disconnected(protocol::NodeId(1)));
    net
}

/// Whether node 0 grants node 2 a PreVote or a vote for `term`.
fn grants(net: &mut Net, term: u64) -> bool {
    net.send(2, 0, term, Message::PreVote { last: id(1, 1) });
    net.deliver(2, 0, term, Message::RequestVote { last: id(1, 1), transfer: false });
    let grants = [Message::PreVoteReply { granted: true }, Message::RequestVoteReply { granted: true }];
    net.mail(2).iter().any(|envelope| grants.contains(&envelope.message))
}

/// Returns the heartbeat rounds in which the leader asked node 1 to promise not to vote.
fn asking_rounds(net: &Net) -> Vec<Round> {
    let sent = net.sent.iter().filter(|envelope| envelope.to.0 == 1);
    sent.filter_map(|envelope| match &envelope.message {
        Message::AppendEntries(append) if append.lease_span_us > 0 => Some(append.round),
        _ => None,
    })
    .collect()
}

/// Answers, on behalf of node 1, the leader's first request for a promise not to vote.
fn echo(net: &mut Net, matched: u64, lease_span_us: u64) {
    let (round, matched) = (asking_rounds(net)[0], Index(matched));
    let reply = AppendReply { round, matched, lease_span_us, ..AppendReply::default() };
    net.send(1, 0, net.term(0), Message::AppendReply(reply));
}

#[test]
fn a_lease_counts_from_the_beginning_of_the_echoed_round_and_leaves_a_margin_c14() {
    let mut net = Net::lone_leader(3, Image::default(), |_| {});
    let begun = net.clock(0);
    request_lease(&mut net);
    net.run(RENEWAL);
    request_lease(&mut net);
    echo(&mut net, 1, 0);
    assert_eq!((net.commit(0), net.raft(0).lease_until()), (1, None), "an echo without a span promises nothing");
    echo(&mut net, 1, SPAN.half().as_micros());
    assert_eq!(
        net.raft(0).lease_until(),
        Some(begun + RELIED.half()),
        "C-14: the read lease must count from the echoed round, less the margin"
    );
    echo(&mut net, 1, u64::MAX);
    assert_eq!(net.raft(0).lease_until(), Some(begun + RELIED), "no more than was asked for");
}

#[test]
fn no_lease_before_an_entry_of_the_own_term_is_committed_c18() {
    let mut net = Net::lone_leader(3, Image::of_terms(&[1]), |_| {});
    request_lease(&mut net);
    echo(&mut net, 1, SPAN.as_micros());
    assert!(!has_lease(&net), "C-18: no entry of this term is committed");
    echo(&mut net, 2, 0);
    assert!(has_lease(&net));
}

#[test]
fn a_span_is_promised_once_it_is_durable_and_never_a_longer_one_c14() {
    let mut net = Net::lone(3, Image::of_terms(&[1]));
    net.node_mut(0).disk_held = true;
    assert_eq!(ask(&mut net, 1, u64::MAX), Span::ZERO, "C-14: the span is not durable yet");
    net.release_disk(0);
    assert_eq!(net.node(0).durable.hard_state.lease_span_us, SPAN.as_micros());
    assert_eq!(ask(&mut net, 2, u64::MAX), SPAN);
    assert_eq!(ask(&mut net, 3, 0), Span::ZERO, "only what is asked for");
}

#[test]
fn a_promise_outlasts_the_leaders_connection_and_its_term_c14() {
    let mut net = promised();
    assert!(!grants(&mut net, 2), "C-14: the promise is in force");
    net.send(2, 0, 2, reply(0, 0));
    net.run(ALMOST);
    assert_eq!(net.term(0), 2);
    assert!(!grants(&mut net, 2) && !grants(&mut net, 3));
    assert_eq!(net.raft(0).campaigns(), 0, "C-14: nor does it vote for itself");
    net.run(Span(1));
    assert!(grants(&mut net, 2));
}

#[test]
fn a_start_waits_the_stored_span_out_c14() {
    let mut net = promised();
    net.crash(0);
    net.restart(0);
    net.run(ALMOST);
    assert!(!grants(&mut net, 2), "C-14: the stored promise is in force");
    assert_eq!(net.raft(0).campaigns(), 0);
    net.run(Span(1));
    assert!(grants(&mut net, 2));
}

#[test]
fn the_next_leader_is_elected_as_soon_as_the_promises_end_c15() {
    for n in [3, 5] {
        let mut net = leased(n);
        net.isolate(0);
        let took = net.run_until(ET, "another node leads", |net| net.leader().is_some_and(|leader| leader != 0));
        assert!(took >= SPAN && took <= SPAN + Span::millis(10), "{n}: {took:?}");
        assert!(net.raft(0).is_leader() && !has_lease(&net));
    }
}

#[test]
fn a_lease_is_renewed_only_while_reads_arrive_c14() {
    let mut net = leased(3);
    net.sent.clear();
    for _ in 0..RENEWAL.times(10).as_millis() {
        request_lease(&mut net);
        net.run(Span::millis(1));
        assert!(has_lease(&net));
    }
    net.run(HB.times(3));
    assert_eq!((asking_rounds(&net).len(), has_lease(&net)), (10, false));
    net.crash(0);
    let took = net.run_until(ET, "another node leads", |net| net.leader().is_some());
    assert!(took < RENEWAL, "no promise delays it: {took:?}");
}

#[test]
fn a_leader_that_slept_or_learns_of_a_later_term_has_no_lease_c14() {
    let mut net = leased(3);
    net.node_mut(0).ahead = net.node(0).ahead + RELIED;
    assert!(!has_lease(&net), "without a step");
    let mut net = leased(3);
    net.send(1, 0, net.term(0) + 1, reply(0, 0));
    assert_eq!(net.raft(0).lease_until(), None);
}

#[test]
fn a_transfer_does_not_wait_for_promises_c39() {
    let mut net = leased(5);
    assert!(transfer(&mut net, 4));
    let took = net.run_until(ET, "the chosen one leads", |net| net.leader() == Some(4));
    assert!(took < RENEWAL, "{took:?}");
}

/// TIMEOUT_NOW is still in flight when the leader abandons the transfer.
#[test]
fn there_is_no_lease_for_the_rest_of_the_term_c39() {
    let mut net = leased(3);
    net.held.insert((0, 2));
    assert!(transfer(&mut net, 2));
    assert!(!has_lease(&net), "C-39: a transfer must end the read lease");
    net.run(ET + HB);
    assert_eq!((net.leader(), net.raft(0).transferring()), (Some(0), None));
    request_lease(&mut net);
    assert!(!has_lease(&net));
}

#[test]
fn only_promises_of_the_voters_in_force_count_c14() {
    let changes: [(&[u32], &[u32], bool); 4] =
        [(&[0, 1], &[], true), (&[0, 2], &[], false), (&[0, 2], &[1], false), (&[0, 1, 2, 3], &[], false)];
    for (voters, learners, lasts) in changes {
        let mut net = Net::led_with_others(3, 4);
        request_lease(&mut net);
        net.silence(2);
        net.silence(3);
        net.run(RENEWAL);
        request_lease(&mut net);
        assert!(has_lease(&net), "by the promise of node 1");
        change(&mut net, 0, voters, learners).expect("it leads");
        assert_eq!(has_lease(&net), lasts, "C-14: {voters:?} {learners:?}");
    }
}

#[test]
fn the_only_voter_needs_no_clock_until_there_is_another_c14() {
    let mut net = Net::led_with_others(1, 2);
    assert_eq!(net.raft(0).lease_until(), Some(Time::NEVER));
    change(&mut net, 0, &[0, 1], &[]).expect("it leads");
    assert_eq!(net.raft(0).lease_until(), None);
}
