//! T-31 to T-44: replication and commit.

use base::random::SplitMix64;
use base::time::Span;
use bytes::Bytes;
use protocol::message::{Envelope, Message};
use protocol::{Index, NodeId, Term};
use raftkv_raft::Input;

use super::net::Net;
use super::node::{ET, HB, Image, entry_after, heartbeat, id, rejection, reply};

/// Figure 8: an entry of an older term is not committed just because a majority holds it. The entries before the leader's no-op are
/// committed together with the no-op, in order (T-32).
#[test]
fn only_the_current_term_commits_by_counting_t31() {
    let mut net = Net::lone_leader(5, Image::of_terms(&[1, 2, 2]), |_| {});
    assert_eq!((net.term(0), net.last_index(0)), (3, Index(4)));
    for puppet in 1..5 {
        net.send(puppet, 0, 3, reply(1, 3));
    }
    assert_eq!(net.commit(0), 0, "on all five, and yet a later leader may replace it");
    net.send(1, 0, 3, reply(1, 4));
    assert_eq!(net.commit(0), 0, "two of five hold the no-op");
    net.send(2, 0, 3, reply(1, 4));
    assert_eq!(net.commit(0), 4);
}

/// Figure 8 of the Raft paper, with real nodes. An old entry that a majority holds may still be replaced (case d). Once a majority also holds
/// a later entry of the leader's own term, the old entry is safe (case e).
#[test]
fn t31_figure_8() {
    let d: [&[u64]; 5] = [&[1, 2, 4], &[1, 2], &[1, 2], &[1], &[1, 3]];
    let e: [&[u64]; 5] = [&[1, 2, 4], &[1, 2, 4], &[1, 2, 4], &[1], &[1, 3]];
    for (logs, s5_leads) in [(d, true), (e, false)] {
        let images = logs.map(|log| Image::of_terms(log).in_term(4));
        let mut net = Net::with(&images, |_| {});
        net.crash(0);
        net.crash(1);
        net.campaign(4);
        assert_eq!(net.raft(4).is_leader(), s5_leads);
        net.restart(0);
        net.restart(1);
        net.run(ET.times(4));
        net.assert_converged();
        let expected: &[u64] = if s5_leads { &[1, 3] } else { &[1, 2, 4] };
        assert!(net.terms(3).starts_with(expected), "{:?}", net.terms(3));
    }
}

fn rejections_of(net: &Net, node: u32) -> usize {
    let rejects = |envelope: &&Envelope| {
        envelope.from.0 == node && matches!(&envelope.message, Message::AppendReply(reply) if reply.reject.is_some())
    };
    net.sent.iter().filter(rejects).count()
}

/// The six followers of figure 7 become equal to the leader, each after at most one refusal. The entries before the
/// no-op are committed with it and applied in order.
#[test]
fn figure_7_repair_t32_t33() {
    let leader: &[u64] = &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6];
    // (name, log, refusals)
    let followers: [(&str, &[u64], usize); 6] = [
        ("a", &[1, 1, 1, 4, 4, 5, 5, 6, 6], 1),
        ("b", &[1, 1, 1, 4], 1),
        ("c", &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6], 0),
        ("d", &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7], 0),
        ("e", &[1, 1, 1, 4, 4, 4, 4], 1),
        ("f", &[1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3], 1),
    ];
    let mut images = vec![Image::of_terms(leader).in_term(7)];
    images.extend(followers.iter().map(|(_, log, _)| Image::of_terms(log).in_term(7)));
    let mut net = Net::with(&images, |_| {});
    net.elect(0);
    assert_eq!(net.commit(0), 11);
    assert!(net.node(0).applied.iter().map(|entry| entry.header.id.index.0).eq(1..=11));
    for ((name, _, expected), node) in followers.iter().zip(1..) {
        assert_eq!(net.terms(node), [leader, &[8]].concat(), "{name}");
        assert_eq!(rejections_of(&net, node), *expected, "{name}");
    }
    net.run(HB);
    net.assert_converged();
}

/// Repairing thousands of divergent entries costs one rejection per term, whichever side has the higher terms.
#[test]
fn a_long_divergence_costs_round_trips_per_term_t33() {
    let long = |terms: &[u64]| -> Vec<u64> {
        let mut log = vec![1; 100];
        log.extend(terms.iter().flat_map(|term| std::iter::repeat_n(*term, 500)));
        log
    };
    let table: [(&[u64], &[u64]); 4] =
        [(&[3, 5, 7, 9], &[2, 4, 6, 8]), (&[2, 9], &[5]), (&[2, 3, 9], &[5, 6]), (&[9], &[2, 3, 4, 5])];
    for (ours, theirs) in table {
        let images = [ours, theirs, ours].map(|terms| Image::of_terms(&long(terms)).in_term(9));
        let mut net = Net::with(&images, |_| {});
        net.elect(0);
        net.run(HB.times(2));
        net.assert_converged();
        let refusals = rejections_of(&net, 1);
        assert!((1..=ours.len() + 1).contains(&refusals), "{refusals} refusals: {ours:?} {theirs:?}");
    }
}

/// A full window of appends arrives in any order, with duplicates. The log stays correct and never loses matched entries.
#[test]
fn reordered_and_duplicated_appends_t34() {
    for seed in 0..200 {
        let mut dice = SplitMix64::new(seed);
        let mut net = Net::led_tuned(3, |settings| settings.tuning.inflight_messages_max = 8);
        net.held.insert((0, 1));
        for _ in 0..8 {
            net.propose(0, "entry").expect("leads");
        }
        net.settle();
        let mut window = std::mem::take(&mut net.waiting);
        assert!(window.len() >= 8);
        let mut matched = 0;
        for _ in 0..24 {
            let position = dice.below(window.len() as u64) as usize;
            net.arrive(window[position].clone());
            if dice.below(3) == 0 {
                window.swap_remove(position);
            }
            net.persist(1);
            let longest = net.node(1).durable.entries.len();
            assert!(longest >= matched, "an old append truncated");
            matched = longest;
            if window.is_empty() {
                break;
            }
        }
        net.release(0, 1);
        net.run(HB.times(4));
        net.assert_converged();
    }
}

/// A late append whose entries are already in the log does not truncate the entries after them.
#[test]
fn old_append_must_not_truncate_t35() {
    let log = Image::of_terms(&[1, 1, 2, 2, 2, 2, 2, 2, 2, 2]);
    let mut net = Net::lone(3, log.clone());
    net.deliver(1, 0, 2, log.append(11, 10, 1, 0));
    for (first, last) in [(4, 5), (1, 3), (4, 3), (10, 10), (1, 10)] {
        net.deliver(1, 0, 2, log.append(first, last, 1, 0));
        assert_eq!(net.raft(0).last(), id(2, 10), "after entries {first}..={last}");
        assert_eq!(net.node(0).durable.entries.len(), 10);
    }
}

/// A conflict removes exactly the conflicting entries, and the durable index drops before anything is acknowledged.
#[test]
fn conflict_truncates_exactly_t36() {
    let leader = Image::of_terms(&[1, 1, 2, 3, 3, 3]);
    // Entries 3..=6 arrive together: 3 is already there, 4 and 5 differ.
    let mut net = Net::lone(3, Image::of_terms(&[1, 1, 2, 2, 2]));
    net.node_mut(0).disk_held = true;
    net.send(1, 0, 3, leader.append(3, 6, 1, 0));
    assert_eq!(net.terms(0), [1, 1, 2, 3, 3, 3]);
    assert_eq!(net.raft(0).durable_index(), Index(3), "entries 4 to 6 are being written");
    net.settle();
    assert!(net.mail(1).is_empty(), "the term is not durable either");
    net.release_disk(0);
    net.settle();
    let last = net.replies(1).pop().expect("acknowledged");
    assert_eq!((last.matched, net.raft(0).durable_index()), (Index(6), Index(6)));
    assert_eq!(net.node(0).durable.last(), id(3, 6));
}

/// A follower's commit index never passes the last entry verified against the leader, however high the leader's commit index is.
#[test]
fn commit_is_at_most_what_matched_t37() {
    let leader = Image::of_terms(&[1, 1, 3, 3]);
    let table = [
        (heartbeat(1, 100), 0),
        (leader.append(1, 0, 1, 100), 0),
        (leader.append(2, 1, 1, 100), 1),
        (leader.append(2, 2, 1, 100), 2),
        (leader.append(2, 3, 1, 100), 3),
        (leader.append(3, 4, 1, 100), 4),
        (leader.append(3, 4, 1, 1), 1),
        (leader.append(4, 4, 1, 100), 0),
    ];
    for (message, commit) in table {
        let mut net = Net::lone(3, Image::of_terms(&[1, 1, 2, 2, 2]));
        net.deliver(1, 0, 3, message.clone());
        assert_eq!(net.commit(0), commit, "{message:?}");
    }
}

/// The commit index never decreases while a node runs. After a restart it starts lower, and the same entries are applied again.
#[test]
fn commit_never_decreases_t38() {
    let log = Image::of_terms(&[1, 1, 1]);
    let mut net = Net::lone(3, log.clone());
    net.send(1, 0, 1, log.append(4, 3, 1, 3));
    for message in [heartbeat(2, 1), log.append(2, 2, 2, 1), log.append(4, 3, 3, 2), heartbeat(1, 0)] {
        net.send(1, 0, 1, message);
        assert_eq!(net.commit(0), 3);
    }
    let before = net.node(0).applied.clone();
    net.settle();
    net.crash(0);
    net.start(0);
    assert_eq!((net.commit(0), net.node(0).applied.len()), (0, 0));
    net.send(1, 0, 1, log.append(4, 3, 4, 3));
    assert_eq!(net.node(0).applied, before);
}

/// A follower that missed a commit notification learns of the commit within one heartbeat interval and half a round trip.
#[test]
fn lagging_commit_is_bounded_t39() {
    let mut net = Net::led(3);
    net.run(HB);
    net.latency = Span::millis(5);
    net.propose(0, "news").expect("leads");
    net.run(Span::millis(6));
    net.lossy.insert((0, 2));
    net.run(Span::millis(20));
    assert!(net.commit(0) == 2 && net.commit(2) == 1, "committed, and 2 has it and does not know");
    assert_eq!(net.last_index(2), Index(2));
    net.lossy.clear();
    let took = net.run_until(HB.times(3), "commit at 2", |net| net.commit(2) == 2);
    assert!(took <= HB + Span::millis(5 + 1), "{} ms", took.as_millis());
}

/// An acknowledgement counts once, however often it arrives.
#[test]
fn acks_counted_once_t40() {
    let mut net = Net::lone_leader(5, Image::default(), |_| {});
    for round in [1, 1, 1, 1, 1] {
        net.send(1, 0, 1, reply(round, 1));
    }
    assert_eq!(net.commit(0), 0);
    net.send(2, 0, 1, reply(1, 1));
    assert_eq!(net.commit(0), 1);
}

/// Acknowledgements from unknown nodes, from other terms, or for entries that were never sent are ignored.
#[test]
fn ack_of_an_unknown_node_is_ignored_t41() {
    let mut net = Net::lone_leader(3, Image::of_terms(&[4]), |_| {});
    let term = net.term(0);
    for unknown_node in [3, 9] {
        net.send(unknown_node, 0, term, reply(1, 2));
        net.send(unknown_node, 0, term + 1, reply(1, 2));
    }
    net.send(1, 0, term - 1, reply(1, 2));
    net.send(1, 0, term, reply(1, 3));
    net.send(1, 0, term, reply(99, 2));
    net.send(1, 0, term, rejection(1, 77, id(3, 60)));
    assert_eq!((net.commit(0), net.leader(), net.term(0)), (0, Some(0), term));
    net.send(1, 0, term, reply(1, 2));
    assert_eq!(net.commit(0), 2);
}

fn appends_to(net: &Net, node: u32) -> Vec<usize> {
    let entries = |envelope: &Envelope| match &envelope.message {
        Message::AppendEntries(append) if envelope.to == NodeId(node) => Some(append.entries.len()),
        _ => None,
    };
    net.sent.iter().filter_map(entries).collect()
}

/// When a whole window of four messages is lost, empty probes continue. Once the link recovers, the entries are resent at once.
#[test]
fn full_pipeline_pause_and_resume_t43() {
    let mut net = Net::led_tuned(3, |settings| settings.tuning.inflight_messages_max = 4);
    net.run(HB);
    net.sent.clear();
    net.lossy.insert((0, 2));
    for _ in 0..10 {
        net.replicate(0, "lost");
    }
    net.run(HB.times(3));
    assert_eq!(appends_to(&net, 2).iter().sum::<usize>(), 4, "no more than the window");
    assert_eq!(net.commit(0), 11);
    net.lossy.clear();
    net.sent.clear();
    let took = net.run_until(HB.times(3), "repair", |net| net.last_index(2) == Index(11));
    assert!(took <= HB + Span::millis(1), "one heartbeat finds the loss: {} ms", took.as_millis());
    let appends = appends_to(&net, 2);
    assert_eq!(appends[0], 0, "an empty one finds the loss: {appends:?}");
    assert_eq!(appends.iter().sum::<usize>(), 10, "each entry again, once: {appends:?}");
}

/// After a reconnect, the leader resumes streaming to an up-to-date follower without needing a new entry to probe it.
#[test]
fn recover_from_probing_when_idle_t44() {
    let mut net = Net::led(3);
    net.run(HB.times(2));
    net.cut(0, 2);
    net.heal(0, 2);
    // No heartbeat is needed: the follower resends its round and matched index, since its last reply may have been lost.
    net.settle();
    net.sent.clear();
    net.held.insert((2, 0));
    for _ in 0..3 {
        net.propose(0, "streamed").expect("leads");
    }
    assert_eq!(appends_to(&net, 2), [1, 1, 1], "a probe would have waited for its answer");
}

/// Entries lost with a connection are resent as soon as there is a new connection, without waiting for a heartbeat.
#[test]
fn a_window_that_was_lost_with_its_connection_t43() {
    let mut net = Net::led(3);
    net.run(HB.times(2));
    net.held.insert((0, 2));
    for _ in 0..3 {
        net.propose(0, "lost").expect("leads");
    }
    net.settle();
    net.held.clear();
    net.cut(0, 2);
    net.heal(0, 2);
    net.settle();
    assert_eq!((net.last_index(2), net.commit(2)), (Index(4), 4));
}

/// A duplicated rejection triggers only one probe, because a probed peer has at most one consistency check outstanding.
#[test]
fn a_repeated_refusal_starts_no_second_probe_t33() {
    let mut net = Net::lone_leader(3, Image::of_terms(&[1, 2, 3, 4]), |_| {});
    net.send(1, 0, 5, rejection(1, 4, id(2, 2)));
    assert_eq!(net.mail(1).len(), 1);
    for _ in 0..3 {
        net.send(1, 0, 5, rejection(1, 4, id(2, 2)));
        net.send(1, 0, 5, rejection(1, 3, id(2, 2)));
    }
    assert!(net.mail(1).is_empty(), "that question was answered");
    net.send(1, 0, 5, rejection(1, 2, id(1, 1)));
    assert_eq!(appends_to(&net, 1).last(), Some(&4));
}

/// Entries that are not in memory are read from the log in pieces, together with the chain hash of the preceding entry.
#[test]
fn a_lagging_follower_gets_old_entries_from_the_log_c09() {
    let mut net = Net::led_tuned(3, |settings| {
        settings.tuning.tail_bytes_max = 200;
        settings.tuning.append_bytes_max = 1000;
    });
    net.crash(2);
    for _ in 0..100 {
        net.propose_bytes(0, Bytes::from(vec![7; 100])).expect("leads");
        net.settle();
    }
    net.restart(2);
    net.run(HB.times(5));
    net.assert_converged();
}

#[test]
fn entries_stay_in_memory_only_while_a_follower_lacks_them() {
    const SPARE: usize = 1_000;
    for loses_leader in [false, true] {
        let mut net = Net::led_tuned(3, |settings| {
            settings.tuning.tail_bytes_max = SPARE * raftkv_raft::limits::RAFT_TAIL_SPARE_SHARE;
        });
        let held = |net: &Net, node| net.raft(node).memory_usage().tail_bytes;
        net.crash(2);
        for _ in 0..100 {
            net.propose_bytes(0, Bytes::from(vec![7; 100])).expect("leads");
            net.settle();
        }
        net.run(HB.times(2));
        assert!(held(&net, 0) > 100 * 164 && held(&net, 1) <= SPARE, "{} {}", held(&net, 0), held(&net, 1));
        if loses_leader {
            net.crash(0);
        }
        net.restart(2);
        net.run(HB.times(50));
        assert!(net.commit(2) > 100);
        if loses_leader {
            net.restart(0);
            net.run(HB.times(5));
        }
        assert!(net.ids().all(|node| held(&net, node) <= SPARE));
    }
}

/// One read of the log returns three entries of this size.
const BIG_BYTES: usize = base::limits::STORED_VALUE_BYTES_MAX * 2 / 7;
static BIG: [u8; BIG_BYTES] = [7; BIG_BYTES];

#[test]
fn a_follower_that_still_replays_its_log_keeps_no_more_new_entries_than_its_tail_may_have_c09() {
    let mut net = Net::with(&vec![Image::default(); 3], |settings| settings.tuning.tail_bytes_max = 0);
    let write = |net: &mut Net| {
        for _ in 0..12 {
            net.propose_bytes(0, Bytes::from_static(&BIG)).expect("leads");
            net.settle();
        }
        net.run(HB.times(5));
    };
    net.elect(0);
    write(&mut net);
    net.crash(2);
    net.restart(2);
    net.node_mut(2).log_reads_held = true;
    write(&mut net);
    assert!(
        net.commit(2) == net.commit(0) && !net.node(2).log_reads.is_empty(),
        "it has all entries, and waits for old ones"
    );
    let held = net.raft(2).memory_usage().tail_bytes;
    assert!(held <= 3 * BIG_BYTES, "C-9: {held} bytes");
    net.node_mut(2).log_reads_held = false;
    net.run(HB.times(5));
    net.assert_converged();
}

/// Returns a log with the given number of entries of term 1.
fn log_of(entries: usize, body: &'static [u8]) -> Image {
    let mut log = Image::default();
    for _ in 0..entries {
        log.entries.push(entry_after(log.last(), log.chain(), Term(1), body));
    }
    log.in_term(1)
}

/// A rejection can move the follower's next index back while a log read is pending. The read is then repeated for the new position,
/// and only entries that directly follow the previous entry are sent.
#[test]
fn a_read_that_no_longer_fits_is_not_sent_c09() {
    let mut net = Net::lone_leader(3, log_of(12, &BIG), |settings| {
        settings.tuning.tail_bytes_max = 0;
        settings.tuning.append_bytes_max = 200;
        settings.tuning.read_bytes_max = 3 * (64 + BIG.len());
    });
    net.deliver(1, 0, 2, reply(1, 13));
    assert_eq!(net.commit(0), 13, "everything is durable, applied and out of memory");
    // Node 2's log is empty. One read returns three entries, which are sent. The read of the next entries is pending.
    net.deliver(2, 0, 2, rejection(1, 12, id(0, 0)));
    net.send(2, 0, 2, reply(1, 0));
    net.node_mut(0).log_reads_held = true;
    for _ in 0..5 {
        // Large entries follow only if the earlier ones seem to have arrived.
        net.run(HB);
        let round = net.appends(2).last().expect("a heartbeat").round;
        net.deliver(2, 0, 2, reply(round.0, 0));
    }
    assert_eq!(net.node(0).log_reads.front().map(|log_read| log_read.from), Some(Index(4)));
    // The three entries were lost.
    net.send(2, 0, 2, rejection(2, 3, id(0, 0)));
    net.mail.clear();
    net.node_mut(0).log_reads_held = false;
    net.run(HB.times(2));
    let mut sent = 0;
    for append in net.appends(2) {
        let first = append.entries.first().map(|entry| entry.header.id.index);
        assert!(first.is_none_or(|first| first == append.previous.index.next()), "a hole behind {:?}", append.previous);
        sent += append.entries.len();
    }
    assert!(sent > 0);
}

static HALF: [u8; 1_100_000] = [7; 1_100_000];

/// The follower's log matches up to an entry that is too large to be read together with the next. The leader must keep the first
/// entry's chain hash while it reads the second entry. Otherwise the follower waits forever.
#[test]
fn a_chain_is_kept_while_the_next_entry_is_read_c09() {
    let mut net = Net::lone_leader(3, log_of(4, &HALF), |settings| settings.tuning.tail_bytes_max = 0);
    net.deliver(1, 0, 2, reply(1, 5));
    assert_eq!(net.commit(0), 5, "everything is durable, applied and out of memory");
    net.mail.clear();
    net.send(2, 0, 2, rejection(1, 4, id(1, 2)));
    net.run(HB.times(5));
    let mut asked = net.appends(2).into_iter().filter(|append| !append.heartbeat).map(|append| append.previous.index);
    assert_eq!(asked.next(), Some(Index(2)), "a question about entry 2");
    assert!(asked.all(|previous| previous == Index(2)));
    net.send(2, 0, 2, reply(1, 2));
    net.run(HB.times(2));
    assert!(appends_to(&net, 2).contains(&1), "entry 3 follows");
}

/// A log read requested in an earlier term may return entries that have since been replaced, so it is dropped. The net checks that a
/// leader sends only entries of its own log.
#[test]
fn a_read_of_an_earlier_term_is_dropped_c09() {
    let mut net = Net::stopped(&[Image::of_terms(&[1; 5]), Image::default(), Image::default()], |_| {});
    for puppet in [1, 2] {
        net.node_mut(puppet).puppet = true;
    }
    net.node_mut(0).tail = 0;
    net.start(0);
    net.win_election();
    net.node_mut(0).log_reads_held = true;
    net.send(2, 0, 2, rejection(1, 5, id(1, 1)));
    let log_read = net.node_mut(0).log_reads.pop_front().expect("entries behind 1");
    let old = net.node(0).durable.read(&log_read);
    // Another leader replaces entry 3 and what follows; then node 0 leads again.
    net.deliver(1, 0, 3, Image::of_terms(&[1, 1, 3]).append(3, 3, 1, 0));
    assert_eq!(net.terms(0), [1, 1, 3]);
    net.win_election();
    net.send(2, 0, 4, rejection(1, 3, id(1, 1)));
    assert_eq!(net.node(0).log_reads.len(), 1);
    net.mail.clear();
    net.input(0, Input::LogRead(old));
    assert!(appends_to(&net, 2).last().is_some_and(|entries| *entries <= 1));
    assert!(net.mail(2).is_empty(), "waits for the read of its own term");
    net.answer_log_read(0);
    assert_eq!(net.mail(2).len(), 1);
}

/// A reply that arrives between a log read and the next message does not discard the result of the read.
#[test]
fn a_read_for_the_chain_survives_an_answer_c09() {
    let mut net = Net::lone_leader(3, Image::of_terms(&[1; 20]), |settings| settings.tuning.tail_bytes_max = 0);
    net.deliver(1, 0, 2, reply(1, 21));
    net.node_mut(0).log_reads_held = true;
    net.send(2, 0, 2, rejection(1, 20, id(1, 10)));
    let log_read = net.node_mut(0).log_reads.pop_front().expect("asks for the chain at 10");
    let read = net.node(0).durable.read(&log_read);
    let answer = Envelope { message: reply(1, 0), ..net.sent.last().expect("sent").clone() };
    let answer = Envelope { from: NodeId(2), to: NodeId(0), term: Term(2), ..answer };
    net.mail.clear();
    net.inputs(0, vec![Input::LogRead(read), Input::Message(answer)]);
    assert!(net.node(0).log_reads.is_empty(), "asks for nothing again: {:?}", net.node(0).log_reads);
    assert_eq!(net.mail(2).len(), 1, "the entries go out");
}

/// Returns the commit index and entry count of each append sent to node 1 since the last call.
fn sent_commits(net: &mut Net) -> Vec<(u64, usize)> {
    let appends = net.appends(1).into_iter().filter(|append| !append.heartbeat);
    appends.map(|append| (append.commit.0, append.entries.len())).collect()
}

/// A new commit index piggybacks on the next entries. If there are none, it is sent alone, once, after a short delay.
#[test]
fn a_commit_index_is_sent_with_entries_or_alone_after_a_delay() {
    let notice = Span::micros(500);
    let mut net = Net::lone_leader(3, Image::default(), |settings| settings.tuning.commit_notice = notice);
    net.send(1, 0, 1, reply(0, 1));
    assert_eq!(net.commit(0), 1);
    sent_commits(&mut net);
    net.propose(0, "a").expect("it leads");
    net.turn(0);
    assert_eq!(sent_commits(&mut net), [(1, 1)], "the entry brings the news of the commit before it");
    assert!(net.persist(0));
    net.send(1, 0, 1, reply(0, 2));
    assert_eq!(net.commit(0), 2);
    assert_eq!(sent_commits(&mut net), [], "nothing goes at once");
    assert!(net.raft(0).next_deadline() <= net.clock(0) + notice, "it is not forgotten");
    net.run(notice);
    assert_eq!(sent_commits(&mut net), [(2, 0)]);
    net.run(notice.times(4));
    assert_eq!(sent_commits(&mut net), [], "once");
}

/// A commit notification to one follower is delayed while the leader reads the message's previous entry from the log. The other
/// followers are notified without delay.
#[test]
fn a_delayed_commit_notice_to_one_follower_delays_no_other() {
    let notice = Span::micros(500);
    let mut net = Net::lone_leader(3, Image::of_terms(&[1; 20]), |settings| {
        (settings.tuning.tail_bytes_max, settings.tuning.commit_notice) = (0, notice);
    });
    net.deliver(1, 0, 2, reply(1, 21));
    net.node_mut(0).log_reads_held = true;
    net.send(2, 0, 2, rejection(1, 20, id(1, 10)));
    net.send(2, 0, 2, reply(1, 10));
    net.run(notice.times(2));
    assert!(!net.node(0).log_reads.is_empty(), "node 2's entries are being read");
    net.propose(0, "a").expect("it leads");
    assert!(net.persist(0));
    net.send(1, 0, 2, reply(1, 22));
    assert_eq!(net.commit(0), 22);
    sent_commits(&mut net);
    net.run(notice);
    assert_eq!(sent_commits(&mut net), [(22, 0)]);
}
