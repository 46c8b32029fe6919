//! T-45 to T-50: asynchronous persistence.

use base::time::Span;
use protocol::message::Message;
use protocol::{Index, NodeId, Round};
use raftkv_raft::Role;

use super::net::{Net, message_input};
use super::node::{ET, HB, Image, id, reply};

/// Takes the replies sent to a scripted node, and returns the heartbeat round and matched index of each.
fn marks(net: &mut Net, puppet: u32) -> Vec<(Round, Index)> {
    net.replies(puppet).iter().map(|reply| (reply.round, reply.matched)).collect()
}

/// The leader's disk counts towards a quorum like any other. Two followers can commit an entry without it, but one follower cannot.
#[test]
fn leader_outside_its_own_quorum_t46() {
    let mut net = Net::led(3);
    net.node_mut(0).disk_held = true;
    net.lossy.insert((0, 2));
    net.replicate(0, "slow leader");
    assert_eq!(net.commit(0), 1, "one follower, and the leader's own write is not complete");
    net.lossy.clear();
    net.run(HB);
    assert_eq!((net.commit(0), net.raft(0).durable_index()), (2, Index(1)), "two followers");
    net.release_disk(0);
    assert_eq!(net.raft(0).durable_index(), Index(2));
}

/// An entry is overwritten and appended again while it is being written. The first completion must not count for the last write (C-10).
#[test]
fn append_aba_race_t47() {
    let (a, b, c) = (Image::of_terms(&[1, 1]), Image::of_terms(&[2, 2]), Image::of_terms(&[1, 1, 3]));
    let mut net = Net::lone(7, Image::default());
    net.node_mut(0).disk_held = true;
    net.send(1, 0, 1, a.append(1, 2, 1, 0));
    net.send(2, 0, 2, b.append(1, 2, 1, 0));
    net.send(3, 0, 3, c.append(1, 3, 1, 0));
    assert_eq!(net.node(0).pending.len(), 3);
    let expected = [(Index(0), vec![]), (Index(0), vec![]), (Index(3), vec![(Round(1), Index(3))])];
    for (durable, told) in expected {
        net.persist(0);
        assert_eq!(net.raft(0).durable_index(), durable);
        assert_eq!(marks(&mut net, 3), told);
    }
    assert_eq!(marks(&mut net, 1), vec![]);
}

/// Overwrites a pending write at each possible index, with the write split in two. Entries counted as durable must be on disk.
#[test]
fn overwrites_at_every_depth_t47() {
    for keep in 0..6_usize {
        for completed in 0..3 {
            let a = Image::of_terms(&[1; 6]);
            let mut terms = vec![1; keep];
            terms.extend([2; 4]);
            let b = Image::of_terms(&terms);
            let mut net = Net::lone(3, Image::default());
            net.node_mut(0).disk_held = true;
            net.send(1, 0, 1, a.append(1, 3, 1, 0));
            net.send(1, 0, 1, a.append(4, 6, 1, 0));
            for _ in 0..completed {
                net.persist(0);
            }
            let first = keep as u64 + 1;
            net.send(2, 0, 2, b.append(first, b.last().index.0, 1, 0));
            while net.persist(0) {}
            assert_eq!(net.raft(0).durable_index(), b.last().index);
            assert_eq!(marks(&mut net, 2), [(Round(1), b.last().index)]);
        }
    }
}

/// The overwrite and the completion of an older write arrive together, before the new entries are handed to the disk.
#[test]
fn overwrite_and_completion_in_one_batch_t47() {
    let (old, new) = (Image::of_terms(&[1; 9]), Image::of_terms(&[1, 1, 1, 2, 2]));
    let mut net = Net::lone(3, Image::default());
    net.node_mut(0).disk_held = true;
    net.send(1, 0, 1, old.append(1, 4, 1, 0));
    net.send(1, 0, 1, old.append(5, 9, 1, 0));
    let completed = net.complete(0).expect("entries 1 to 4");
    net.inputs(0, vec![message_input(2, 0, 2, new.append(4, 5, 1, 0)), completed]);
    assert_eq!(net.raft(0).durable_index(), Index(3), "entry 4 is another one now");
    net.release_disk(0);
    assert_eq!(net.raft(0).durable_index(), Index(5));
}

/// When a node loses and regains leadership, write completions from its first term as leader do not count for the second.
#[test]
fn leader_self_ack_after_term_change_t48() {
    let mut net = Net::lone_leader(3, Image::default(), |_| {});
    net.send(1, 0, 1, reply(1, 1));
    assert_eq!(net.commit(0), 1);
    net.node_mut(0).disk_held = true;
    net.propose(0, "two").expect("leads");
    net.propose(0, "three").expect("leads");
    // Another leader replaces the entries being written, and then disappears.
    let mut longer = Image { entries: net.node(0).handed.entries[..1].to_vec(), ..Image::default() };
    for _ in 0..2 {
        longer.entries.push(super::node::entry_after(longer.last(), longer.chain(), protocol::Term(2), b""));
    }
    net.send(1, 0, 2, longer.append(2, 3, 1, 0));
    assert_eq!(net.terms(0), [1, 2, 2]);
    // The two oldest writes complete. They hold entries 2 and 3 of term 1, which have been replaced.
    net.persist(0);
    net.persist(0);
    assert_eq!(net.raft(0).durable_index(), Index(1));
    net.persist(0);
    assert_eq!(net.raft(0).durable_index(), Index(3));
    net.time_out(0);
    net.send(2, 0, 3, Message::PreVoteReply { granted: true });
    net.persist(0);
    net.send(2, 0, 3, Message::RequestVoteReply { granted: true });
    assert_eq!((net.terms(0), net.raft(0).durable_index()), (vec![1, 2, 2, 3], Index(3)));
    net.send(2, 0, 3, reply(1, 3));
    assert_eq!(net.commit(0), 1, "entry 3 is of an older term");
    net.send(2, 0, 3, reply(1, 4));
    assert_eq!(net.commit(0), 1, "one disk of three: the own no-op is being written");
    net.release_disk(0);
    assert_eq!(net.commit(0), 4);
}

/// A conflict truncates the log while writes are pending, and power is lost at each possible point. Acknowledged entries always
/// survive, and all nodes converge.
#[test]
fn truncate_while_sync_in_progress_t49() {
    for appends in 0..5 {
        for entries in [None, Some(0), Some(1), Some(2)] {
            let mut net = Net::led_tuned(3, |settings| settings.tuning.append_bytes_max = 100);
            net.run(HB);
            net.node_mut(2).disk_held = true;
            net.isolate(1);
            for _ in 0..4 {
                net.propose(0, "in flight at 2").expect("leads");
            }
            net.settle();
            assert_eq!((net.last_index(2), net.commit(0)), (Index(5), 1));
            net.isolate(0);
            net.heal(1, 2);
            net.propose(0, "only at 0").expect("still leads");
            // Node 1 needs node 2's vote, which waits for node 2's held disk. Complete just enough writes to release it.
            net.campaign(1);
            while !net.raft(1).is_leader() && net.persist(2) {
                net.settle();
            }
            if !net.raft(1).is_leader() {
                assert!(net.raft(2).last() > net.raft(1).last());
            }
            net.settle();
            net.crash_with(2, appends, entries);
            net.restart(2);
            net.node_mut(2).disk_held = false;
            net.rejoin(0);
            net.rejoin(1);
            net.run(ET.times(5));
            net.propose(net.leader().expect("one leads"), "after").expect("leads");
            net.run(HB.times(3));
            net.assert_converged();
        }
    }
}

/// Forces the conflict: the follower is still writing entries 2 to 6 when the next leader overwrites its log with entries 4 to 7.
#[test]
fn crash_between_write_and_overwrite_t49() {
    let old = Image::of_terms(&[1, 1, 1, 1, 1, 1]);
    let new = Image::of_terms(&[1, 1, 1, 2, 2, 2, 2]);
    for appends in 0..=6 {
        for entries in 0..=3 {
            let mut net = Net::lone(3, Image::of_terms(&[1]));
            net.node_mut(0).disk_held = true;
            for first in 2..=6 {
                net.send(1, 0, 1, old.append(first, first, 1, 0));
            }
            net.send(2, 0, 2, new.append(4, 7, 1, 0));
            for _ in 0..appends {
                net.persist(0);
            }
            let acknowledged = marks(&mut net, 2).last().map_or(Index(0), |(_, matched)| *matched);
            net.crash_with(0, 0, Some(entries));
            net.start(0);
            let left = net.terms(0);
            let is_old = old.entries[..].iter().map(|entry| entry.header.id.term.0).take(left.len()).eq(left.clone());
            let is_new = new.entries[..].iter().map(|entry| entry.header.id.term.0).take(left.len()).eq(left.clone());
            assert!(is_old || is_new, "{left:?}");
            assert!(acknowledged == Index(0) || is_new && acknowledged <= net.last_index(0), "{left:?}");
        }
    }
}

/// An entry that is durable on other nodes is applied before the local write completes. After a crash it is replicated again.
#[test]
fn apply_before_local_durability_t50() {
    let mut net = Net::led(3);
    net.run(HB);
    net.node_mut(2).disk_held = true;
    net.propose(0, "applied early at 2").expect("leads");
    net.run(HB);
    assert_eq!((net.node(2).applied.len(), net.raft(2).durable_index()), (2, Index(1)));
    net.crash(2);
    net.node_mut(2).disk_held = false;
    assert_eq!(net.node(2).durable.entries.len(), 1);
    net.restart(2);
    net.run(HB.times(2));
    assert_eq!(net.node(2).applied.len(), 2);
    net.assert_converged();
}

/// A leader whose log makes no progress for an election timeout, unlike its followers' logs, gives up its role. Another
/// node takes over, and the hung node does not disrupt the new leader (C-13; in etcd#13527, heartbeats kept a stuck
/// leader in office).
#[test]
fn a_leader_with_a_hung_disk_steps_down_t101() {
    let mut net = Net::led(3);
    net.node_mut(0).disk_held = true;
    net.propose(0, "hangs").expect("leads");
    // The replica makes this decision.
    net.run(ET);
    net.call(0, |raft, now| raft.step_down(now));
    net.run_until(ET.times(3), "another leader", |net| net.leader().is_some_and(|leader| leader != 0));
    let term = net.term(net.leader().expect("leads"));
    net.run(ET.times(10));
    assert_eq!(net.term(net.leader().expect("leads")), term, "the hung node disturbs nobody");
    net.release_disk(0);
    net.run(HB.times(3));
    net.assert_converged();
}

/// A follower whose disk hangs acknowledges no entries. It still answers every heartbeat, so the leader keeps its
/// quorum.
#[test]
fn a_follower_with_a_hung_disk_echoes_rounds_c13_t45() {
    for other_is_silent in [false, true] {
        let mut net = Net::led(3);
        net.node_mut(1).disk_held = true;
        net.node_mut(2).disk_held = true;
        if other_is_silent {
            net.silence(1);
        }
        net.propose(0, "nowhere durable but here").expect("leads");
        net.run(ET.times(10));
        assert_eq!((net.leader(), net.commit(0), net.last_index(2)), (Some(0), 1, Index(2)));
        let token = net.read(0);
        net.settle();
        assert_eq!(net.answer(0, token).expect("rounds are enough").result, Ok(Index(1)));
        net.release_disk(2);
        net.settle();
        assert_eq!(net.commit(0), 2);
    }
}

/// A single node is its own majority, but commits nothing before its own sync, even across restarts (etcd#14370).
/// It serves reads on its own.
#[test]
fn alone_nothing_is_acknowledged_before_the_sync_c18_t102() {
    let mut net = Net::cluster(1);
    net.time_out(0);
    net.settle();
    assert_eq!((net.leader(), net.commit(0)), (Some(0), 1));
    net.node_mut(0).disk_held = true;
    net.propose(0, "not yet").expect("leads");
    let token = net.read(0);
    net.run(HB);
    assert_eq!((net.commit(0), net.node(0).applied.len()), (1, 1));
    assert_eq!(net.answer(0, token).map(|read| read.result), Some(Ok(Index(1))), "what was acknowledged can be read");
    net.crash(0);
    net.node_mut(0).disk_held = false;
    net.restart(0);
    net.time_out(0);
    net.settle();
    assert_eq!(net.terms(0), [1, 2], "nobody was told that the lost entry was there");
    net.node_mut(0).disk_held = true;
    net.propose(0, "again").expect("leads");
    assert_eq!(net.commit(0), 2);
    net.persist(0);
    assert_eq!(net.commit(0), 3);
}

/// A leader with a slow disk stays in office if its writes complete well under an election timeout apart. This holds even though the
/// oldest pending write has been waiting for much longer than an election timeout.
#[test]
fn a_slow_disk_is_not_a_hung_disk_c13() {
    let mut net = Net::led(3);
    net.node_mut(0).disk_held = true;
    for step in 0..20 {
        for _ in 0..3 {
            net.propose(0, "slow").expect("leads");
        }
        net.run(Span::millis(600));
        assert!(net.raft(0).is_leader(), "step {step}");
        net.persist(0);
    }
}

/// A follower with a hung disk does not campaign, and stops reporting a leader that has gone silent.
#[test]
fn a_hung_follower_forgets_a_leader_that_fell_silent_c13() {
    let mut net = Net::led(3);
    net.node_mut(2).disk_held = true;
    net.replicate(0, "hangs at 2");
    net.silence(0);
    net.silence(1);
    let token = net.read(2);
    net.run(ET.times(3));
    assert!(matches!(net.raft(2).role(), Role::Follower(_)));
    assert_eq!(net.raft(2).leader(), None::<NodeId>);
    assert!(net.answer(2, token).expect("answered").result.is_err());
    assert_eq!(net.node(2).durable.last(), id(1, 1));
}

#[test]
fn a_leader_knows_whether_its_own_sync_would_commit() {
    for (n, needed) in [(1, 0), (3, 1), (5, 2)] {
        let mut net = Net::lone_leader(n, Image::default(), |_| {});
        net.node_mut(0).disk_held = true;
        net.propose(0, "one").expect("it leads");
        for puppet in 1..=needed {
            assert!(net.raft(0).waits_for_followers());
            net.send(puppet, 0, net.term(0), reply(1, 2));
        }
        assert!(net.commit(0) < 2 && !net.raft(0).waits_for_followers(), "{n}");
    }
}
