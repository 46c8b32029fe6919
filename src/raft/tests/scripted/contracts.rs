//! Tests for the counterexamples in `src/raft/contracts` that concern the Raft core.

use base::time::Span;
use protocol::message::{AppendReply, Envelope, Message};
use protocol::{Chain, Index, LogTime, NodeId, Term};
use raftkv_raft::{Input, Proposal, ProposeError, Ready};

use super::net::{Net, message_input};
use super::node::{ET, HB, Image, heartbeat, id, reply};

fn grants(mail: &[Envelope], term: u64) -> usize {
    let granted = Message::RequestVoteReply { granted: true };
    mail.iter().filter(|envelope| envelope.message == granted && envelope.term == Term(term)).count()
}

/// A vote is sent only after it and its term are durable. Two candidates of one term therefore never both get the vote,
/// whether power is lost before, during or after the vote is written (nodedb#161, tikv#1610).
#[test]
fn one_vote_per_term_across_power_cuts_c07_t13() {
    let request = Message::RequestVote { last: id(4, 2), transfer: false };
    for survives in [None, Some(0), Some(9)] {
        for completed in [false, true] {
            let mut net = Net::lone(3, Image::of_terms(&[1, 4]));
            net.node_mut(0).disk_held = true;
            net.send(1, 0, 5, request.clone());
            net.send(1, 0, 5, request.clone());
            net.run(ET.times(5));
            assert_eq!(grants(&net.mail(1), 5), 0, "nothing leaves before the sync");
            if completed {
                net.persist(0);
            }
            net.crash_with(0, 0, survives);
            net.start(0);
            net.send(2, 0, 5, request.clone());
            net.release_disk(0);
            let given = (grants(&net.mail(1), 5), grants(&net.mail(2), 5));
            let on_disk = completed || survives.is_some();
            assert_eq!(given, (usize::from(completed), usize::from(!on_disk)), "{survives:?} {completed}");
            net.deliver(1, 0, 5, request.clone());
            assert_eq!(grants(&net.mail(1), 5), usize::from(on_disk), "{survives:?} {completed}");
        }
    }
}

/// Entries of a new term are written in the same append as the term, so recovery never finds the entries without the term.
#[test]
fn the_term_is_written_with_its_entries_c07() {
    let mut net = Net::lone(3, Image::of_terms(&[1]));
    net.node_mut(0).disk_held = true;
    net.send(1, 0, 3, Image::of_terms(&[1, 3, 3]).append(2, 3, 1, 0));
    let (_, append) = &net.node(0).pending[0];
    assert_eq!(append.hard_state.map(|state| (state.term, state.vote)), Some((Term(3), None)));
    assert_eq!((append.entries.len(), net.node(0).pending.len()), (2, 1));
    net.propose(0, "x").expect_err("follows");
    net.send(1, 0, 3, Image::of_terms(&[1, 3, 3, 3]).append(4, 4, 2, 0));
    assert_eq!(net.node(0).pending[1].1.hard_state, None, "all others cost one sync");
}

/// Entries that do not continue the hash chain are rejected. The node stops if two logs have different hashes for the same entry id.
#[test]
fn the_chain_is_verified_c08() {
    let log = Image::of_terms(&[1, 1, 1, 1]);
    let broken = |at: usize, previous: bool| {
        let Message::AppendEntries(mut append) = log.append(2, 4, 1, 0) else { unreachable!() };
        if previous {
            append.previous_chain = Chain(99);
        } else {
            append.entries[at].header.chain = Chain(99);
        }
        Message::AppendEntries(append)
    };
    for at in 0..3 {
        let mut net = Net::lone(3, Image::of_terms(&[1]));
        net.send(1, 0, 1, broken(at, false));
        assert_eq!((net.terms(0), net.node(0).stop.is_some()), (vec![1], false), "entry {at}");
        net.send(1, 0, 1, log.append(2, 4, 1, 0));
        assert_eq!(net.terms(0), [1; 4]);
    }
    let mut net = Net::lone(3, Image::of_terms(&[1]));
    net.send(1, 0, 1, broken(0, true));
    assert!(net.node(0).stop.as_ref().is_some_and(|stop| stop.contains("chains differ")));
    // A different entry with the same id.
    let mut other = Image::of_terms(&[1]);
    let mut entry = log.entries[1].clone();
    entry.header.log_time = LogTime(77);
    entry.header.chain = entry.header.chain_after(other.chain());
    other.entries.push(entry);
    let mut net = Net::lone(3, log.clone());
    net.send(1, 0, 1, other.append(2, 2, 1, 0));
    assert!(net.node(0).stop.as_ref().is_some_and(|stop| stop.contains("chains differ")));
}

/// The counterexample of C-10, with entries as (term, index). While (1,5) is being written, (2,5) overwrites it. In term 3, (1,5) is
/// appended again.
#[test]
fn the_first_completion_moves_nothing_c10() {
    let (one, two, three) = (Image::of_terms(&[1; 5]), Image::of_terms(&[1, 1, 1, 1, 2]), Image::of_terms(&[1; 5]));
    let mut net = Net::lone(5, Image::of_terms(&[1; 4]));
    net.node_mut(0).disk_held = true;
    net.send(1, 0, 1, one.append(5, 5, 1, 0));
    net.send(2, 0, 2, two.append(5, 5, 1, 0));
    net.send(3, 0, 3, three.append(5, 5, 1, 0));
    let durable: Vec<u64> = (0..3)
        .map(|_| {
            net.persist(0);
            net.raft(0).durable_index().0
        })
        .collect();
    assert_eq!(durable, [4, 4, 5]);
    assert_eq!(net.raft(0).last(), id(1, 5));
}

fn last_reply(net: &mut Net, puppet: u32) -> AppendReply {
    net.replies(puppet).pop().expect("a reply")
}

/// The counterexample of C-11. A follower's log matches the leader of term 3 up to index 5, and has a durable divergent tail that ends
/// at index 10 in term 2. The follower receives an AppendEntries whose previous index is 5.
#[test]
fn a_divergent_tail_is_not_acknowledged_c11() {
    let leader = Image::of_terms(&[1, 1, 1, 1, 1, 3, 3, 3, 3, 3]);
    let mut net = Net::lone(3, Image::of_terms(&[1, 1, 1, 1, 1, 2, 2, 2, 2, 2]));
    net.deliver(1, 0, 3, leader.append(6, 5, 1, 10));
    assert_eq!(last_reply(&mut net, 1).matched, Index(5));
    assert_eq!(net.commit(0), 5);
}

/// Entries that matched one leader's log may not match the next leader's, so the matched index restarts at 0 in each term.
#[test]
fn matched_starts_anew_in_each_term_c11() {
    let log = Image::of_terms(&[1, 1, 2, 2]);
    let mut net = Net::lone(3, log.clone());
    net.deliver(1, 0, 2, log.append(5, 4, 1, 2));
    assert_eq!(last_reply(&mut net, 1).matched, Index(4));
    net.deliver(2, 0, 3, heartbeat(1, 4));
    assert_eq!((last_reply(&mut net, 2).matched, net.commit(0)), (Index(0), 2));
}

/// A peer that is being probed gets one AppendEntries with a consistency check per heartbeat interval. All other messages to it are
/// flagged as heartbeats. They do not raise its matched index, and their commit index is capped at the index that it has acknowledged.
#[test]
fn heartbeats_to_probing_peers_c12() {
    let mut net = Net::lone_leader(3, Image::of_terms(&[1, 1, 1]), |_| {});
    net.send(1, 0, 2, reply(1, 4));
    net.run(HB.times(4));
    let to_probed = net.appends(2);
    assert!(to_probed.iter().filter(|append| !append.heartbeat).count() <= 4, "one each heartbeat: {to_probed:?}");
    net.send(1, 0, 2, reply(2, 4));
    net.mail.clear();
    for _ in 0..3 {
        net.read(0);
        net.propose(0, "does not go to a probed peer").expect("leads");
        let latest = net.raft(0).last().index.0;
        let heartbeats = net.appends(2);
        assert!(heartbeats.iter().all(|append| append.heartbeat && append.entries.is_empty()));
        assert!(heartbeats.iter().all(|append| append.commit == Index(0)), "nothing is known of it");
        for append in net.appends(1) {
            net.send(1, 0, 2, reply(append.round.0, latest));
        }
    }
    net.settle();
    assert_eq!(net.commit(0), 7);
    // The receiver echoes the round without raising its matched index.
    let mut net = Net::lone(3, Image::of_terms(&[1, 1, 1]));
    net.deliver(1, 0, 2, heartbeat(5, 3));
    let marks = last_reply(&mut net, 1);
    assert_eq!((marks.round.0, marks.matched, net.commit(0)), (5, Index(0), 0));
}

/// A full window of unacknowledged appends delays entries but never a heartbeat, so the peer's replies keep the leader in office.
#[test]
fn a_full_window_never_holds_heartbeats_c12() {
    let mut net = Net::lone_leader(3, Image::default(), |settings| settings.tuning.inflight_messages_max = 2);
    for puppet in [1, 2] {
        net.send(puppet, 0, 1, reply(1, 1));
    }
    for _ in 0..10 {
        net.propose(0, "more than a window").expect("leads");
    }
    net.mail.clear();
    for _ in 0..50 {
        net.run(HB);
        for puppet in [1, 2] {
            let rounds = net.appends(puppet);
            assert!(!rounds.is_empty(), "a heartbeat is due");
            assert!(rounds.iter().all(|append| append.entries.is_empty()), "the window is full");
            net.send(puppet, 0, 1, reply(rounds.last().expect("one").round.0, 1));
        }
        assert!(net.raft(0).is_leader());
    }
}

/// A follower echoes a heartbeat round's number at once. It acknowledges the entries in the same message when they are durable.
#[test]
fn a_round_is_echoed_at_once_c12() {
    let log = Image::of_terms(&[1, 1, 1]);
    let mut net = Net::lone(3, Image::of_terms(&[1]));
    net.send(1, 0, 1, heartbeat(1, 0));
    net.node_mut(0).disk_held = true;
    net.mail.clear();
    net.send(1, 0, 1, log.append(2, 3, 2, 0));
    let marks = last_reply(&mut net, 1);
    assert_eq!((marks.round.0, marks.matched), (2, Index(1)));
    net.release_disk(0);
    let marks = last_reply(&mut net, 1);
    assert_eq!((marks.round.0, marks.matched), (2, Index(3)));
    net.send(1, 0, 1, log.append(4, 3, 2, 0));
    assert!(net.mail(1).is_empty(), "no mark rose");
}

/// Returns the times in milliseconds at which each follower begins a campaign after losing its connection to the leader. All other
/// messages are dropped.
fn attempts(n: u32, span: u64) -> Vec<Vec<u64>> {
    let mut net = Net::led(n);
    net.run(HB);
    for a in 1..n {
        net.silence(a);
    }
    net.crash(0);
    let mut attempts = vec![Vec::new(); n as usize];
    for at in 0..span {
        let before: Vec<u64> = (1..n).map(|node| net.raft(node).campaigns()).collect();
        net.run(Span::millis(1));
        for (node, before) in (1..n).zip(before) {
            if net.raft(node).campaigns() > before {
                attempts[node as usize].push(at);
            }
        }
    }
    attempts.split_off(1)
}

/// Nodes disconnected from the leader campaign one by one in a fixed order (rank). Each retries three times after 50 to 100 ms, and then uses
/// the normal timeout.
#[test]
fn rank_and_retries_c15() {
    for (rank, times) in (0..).zip(attempts(7, 999)) {
        assert_eq!(times.len(), 4, "rank {rank}: {times:?}");
        assert!((rank * 15..=rank * 15 + 5).contains(&times[0]), "rank {rank}: {times:?}");
        for pair in times.windows(2) {
            assert!((49..=101).contains(&(pair[1] - pair[0])), "rank {rank}: {times:?}");
        }
    }
}

/// A node that loses its connection to the leader may grant PreVotes and votes at once. A grant postpones the node's own campaign.
#[test]
fn a_lost_connection_clears_the_leader_c15() {
    let mut net = Net::lone_follower();
    net.send(2, 0, 2, Message::PreVote { last: id(0, 0) });
    assert_eq!(net.mail(2)[0].message, Message::PreVoteReply { granted: false });
    net.input(0, Input::Disconnected(NodeId(2)));
    net.send(2, 0, 2, Message::PreVote { last: id(0, 0) });
    assert_eq!(net.mail(2)[0].message, Message::PreVoteReply { granted: false }, "another's connection");
    net.input(0, Input::Disconnected(NodeId(1)));
    assert_eq!(net.raft(0).leader(), None);
    net.send(2, 0, 2, Message::PreVote { last: id(0, 0) });
    assert_eq!(net.mail(2)[0].message, Message::PreVoteReply { granted: true });
    net.run(Span::millis(49));
    assert_eq!(net.raft(0).campaigns(), 0, "postponed by the grant");
    net.send(2, 0, 2, Message::PreVote { last: id(0, 0) });
    net.run(Span::millis(49));
    assert_eq!(net.raft(0).campaigns(), 0, "again");
    net.run(Span::millis(2));
    assert_eq!(net.raft(0).campaigns(), 1);
}

/// A node that loses its connection to the leader plans an early campaign. A message from the leader cancels that campaign.
#[test]
fn a_leader_that_is_back_ends_the_attempt_c15() {
    let mut net = Net::lone_follower();
    net.input(0, Input::Disconnected(NodeId(1)));
    net.input(0, Input::Connected(NodeId(1)));
    net.send(1, 0, 1, heartbeat(2, 0));
    net.run(Span::millis(900));
    assert_eq!((net.raft(0).campaigns(), net.raft(0).leader()), (0, Some(NodeId(1))));
}

/// A flapping link neither deposes a leader that reaches a quorum nor raises any term, at any flap rate.
#[test]
fn a_flapping_link_deposes_nobody_c15() {
    for down in [1, 10, 30, 200] {
        let mut net = Net::led(3);
        net.latency = Span::millis(1);
        net.disk_latency = Span::millis(1);
        let term = net.term(0);
        for turn in 0..100 {
            net.cut(0, 2);
            net.run(Span::millis(down));
            net.heal(0, 2);
            net.run(Span::millis(turn % 40));
            assert!(net.raft(0).is_leader(), "down for {down} ms, turn {turn}");
        }
        net.propose(0, "served").expect("leads");
        net.run(HB.times(2));
        assert_eq!((net.term(0), net.term(1), net.term(2)), (term, term, term));
        net.assert_converged();
    }
}

/// After a cluster boots, its nodes campaign in a fixed order (rank) as soon as they are connected to a quorum, and not before.
#[test]
fn c15_boot() {
    for n in [1, 3, 5, 7] {
        let mut net = Net::stopped(&vec![Image::default(); n as usize], |_| {});
        net.latency = Span::millis(1);
        net.disk_latency = Span::millis(1);
        for node in 0..n {
            net.restart(node);
        }
        let took = net.run_until(ET, "leader", |net| net.leader().is_some());
        assert!(took <= Span::millis(60), "{n} nodes: {} ms", took.as_millis());
    }
    let mut net = Net::lone(5, Image::default());
    net.input(0, Input::Connected(NodeId(1)));
    net.run(Span::millis(500));
    assert_eq!(net.raft(0).campaigns(), 0, "two of five");
    net.input(0, Input::Connected(NodeId(2)));
    net.run(Span::millis(6));
    assert_eq!(net.raft(0).campaigns(), 1);
}

/// Log time stays within 10 % of elapsed time and never decreases, whatever the wall clocks of successive leaders show.
#[test]
fn log_time_across_leaders_and_wall_clocks_c25() {
    const HOUR_MS: u64 = 3_600_000;
    let mut net = Net::cluster(3);
    let start = 1_700_000_000_000;
    let walls = [start, start + HOUR_MS, start - HOUR_MS];
    let mut before: Option<(u64, u64)> = None;
    for turn in 0..30_u32 {
        let leader = turn % 3;
        for node in net.ids() {
            let wall = LogTime(walls[node as usize] + net.now.0 / 1_000_000);
            net.raft_mut(node).set_wall_clock(wall);
        }
        if turn % 5 == 0 {
            net.elect(leader);
        }
        let leader = net.leader().expect("leads");
        net.run(HB);
        net.replicate(leader, "timed");
        let time = net.node(leader).handed.entries.last().expect("just appended").header.log_time.0;
        let now = net.clock(leader).0 / 1_000_000;
        if let Some((earlier, at)) = before.filter(|_| turn % 5 != 0) {
            let elapsed = now - at;
            let range = elapsed - 1..=elapsed + 1;
            assert!(range.contains(&(time - earlier)), "turn {turn}: {} in {elapsed} ms", time - earlier);
        }
        assert!(before.is_none_or(|(earlier, _)| time >= earlier && time < earlier + HOUR_MS / 2), "turn {turn}");
        before = Some((time, now));
    }
    let times: Vec<LogTime> = net.node(0).handed.entries.iter().map(|entry| entry.header.log_time).collect();
    assert!(times.is_sorted());
}

/// A leader's uncommitted bytes are bounded, and commits free up capacity.
#[test]
fn uncommitted_bytes_are_bounded_c26() {
    let mut net = Net::lone_leader(3, Image::default(), |settings| settings.tuning.uncommitted_bytes_max = 10 * 164);
    let body = bytes::Bytes::from(vec![1; 100]);
    let mut taken = 0;
    while net.propose_bytes(0, body.clone()).is_ok() {
        taken += 1;
        assert!(taken < 100);
    }
    assert_eq!(net.propose_bytes(0, body.clone()), Err(ProposeError::Full));
    assert!((9..=10).contains(&taken));
    let last = net.last_index(0).0;
    net.settle();
    net.send(1, 0, 1, reply(1, last));
    net.propose_bytes(0, body).expect("room again");
}

/// Counterexample: many clients fill one append, which is larger than the longest pause of the log makes up for.
#[test]
fn a_leader_whose_log_is_slowed_down_appends_little_at_once_c41c() {
    let mut net = Net::lone_leader(3, Image::default(), |_| {});
    net.settle();
    let pause = raftkv_raft::log_pause_max(ET);
    net.call(0, |raft, _| raft.set_log_rate(Some(10 * 164 * 1_000 / pause.as_millis())));
    let body = bytes::Bytes::from(vec![1; 100]);
    let taken = (0..100).take_while(|_| net.propose_bytes(0, body.clone()).is_ok()).count();
    assert_eq!(taken, 10);
    let compaction = Proposal::own(protocol::EntryKind::Command, vec![1]);
    net.call(0, |raft, now| assert!(raft.append_as_leader(now, compaction).is_ok(), "it passes the window"));
    net.call(0, |raft, _| raft.set_log_rate(None));
    net.propose_bytes(0, body).expect("the limit is lifted");
}

/// Entries committed by the followers stay in the leader's memory until its own slow disk has them. These bytes are bounded too.
#[test]
fn bytes_that_wait_for_the_own_disk_are_bounded_c26() {
    let mut net = Net::lone_leader(3, Image::default(), |settings| settings.tuning.uncommitted_bytes_max = 10 * 164);
    let body = bytes::Bytes::from(vec![1; 100]);
    net.node_mut(0).disk_held = true;
    let mut taken = 0;
    while net.propose_bytes(0, body.clone()).is_ok() {
        taken += 1;
        let last = net.last_index(0).0;
        net.settle();
        net.send(1, 0, 1, reply(1, last));
        net.deliver(2, 0, 1, reply(1, last));
        assert_eq!(net.commit(0), last, "committed without the leader's disk");
        assert!(taken < 100, "bounded by nothing");
    }
    assert!((9..=10).contains(&taken), "{taken}");
    net.release_disk(0);
    net.propose_bytes(0, body).expect("room again");
}

/// Log time advances even if the reply to each heartbeat arrives after the next heartbeat was sent.
#[test]
fn log_time_advances_when_a_round_trip_takes_longer_than_a_heartbeat_c51() {
    let mut net = Net::cluster(3);
    net.latency = Span(HB.0 * 4 / 5);
    let leader = net.await_leader(ET.times(20));
    let log_time = |net: &Net| net.raft(leader).log_time(net.clock(leader)).expect("it leads").0;
    net.run(ET.times(3));
    let before = log_time(&net);
    net.run(ET.times(20));
    // Without a wall clock, log time runs a tenth slower.
    let passed = log_time(&net) - before;
    assert!(passed * 10 >= ET.times(20).as_millis() * 8, "{passed} ms");
}

/// A lease cannot be renewed without a majority, so that time must not count against it.
#[test]
fn heartbeats_that_no_majority_answers_do_not_keep_log_time_running_c51() {
    let mut net = Net::led(3);
    net.run(ET);
    let log_time_after = |net: &Net, span| net.raft(0).log_time(net.clock(0) + span).expect("it leads");
    net.silence(0);
    net.run(HB.times(2));
    let limit = log_time_after(&net, ET.times(10));
    net.run(HB.times(5));
    assert_eq!(log_time_after(&net, ET.times(10)), limit);
}

#[test]
fn committed_entries_that_were_postponed_are_handed_out_again() {
    let log = Image::of_terms(&[1, 1, 1]);
    let mut net = Net::lone(3, log.clone());
    let now = net.clock(0);
    let raft = net.raft_mut(0);
    raft.step(now, message_input(1, 0, 1, log.append(4, 3, 1, 3)));
    let mut first = Ready::default();
    raft.ready(now, &mut first);
    assert_eq!(first.committed, log.entries);

    raft.applied(Index(1));
    raft.postpone(&first.committed[1..]);
    let mut second = Ready::default();
    raft.ready(now, &mut second);
    assert_eq!(second.committed, log.entries[1..]);
}

/// The replica turns clients away from a follower whose disk keeps it behind, because its state is stale.
#[test]
fn a_follower_knows_of_the_committed_entries_that_it_lacks() {
    let log = Image::of_terms(&[1, 1, 1]);
    let mut net = Net::lone_follower();
    net.deliver(1, 0, 1, log.append(1, 1, 2, 3));
    assert_eq!(net.raft(0).lacking_commit(), Some(Index(3)));
    net.deliver(1, 0, 1, log.append(2, 3, 3, 3));
    assert_eq!(net.raft(0).lacking_commit(), None);
}
