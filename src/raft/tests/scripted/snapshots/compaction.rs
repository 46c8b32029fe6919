//! T-86: log compaction, and the entries that are kept for followers.

use super::*;
use protocol::message::Capacity;

/// The leader compacts entries while it is reading them for a follower. The read reports the compaction, and the
/// follower gets a snapshot followed by the later entries.
#[test]
fn slow_follower_and_compaction_race_t86() {
    let mut net = three(|settings| {
        settings.tuning.snapshot_timeout = HB;
        settings.tuning.tail_bytes_max = 1;
    });
    net.isolate(2);
    for _ in 0..5 {
        net.replicate(0, "out of memory at once");
    }
    net.node_mut(0).log_reads_held = true;
    net.rejoin(2);
    net.run(HB.times(3));
    assert!(!net.node(0).log_reads.is_empty(), "the leader reads old entries for node 2");
    let had = net.last_index(2).0;
    net.sent.clear();
    net.snapshot_twice(0);
    assert!(base(&net, 0) > had);
    net.node_mut(0).log_reads_held = false;
    net.run(HB.times(3));
    net.propose(0, "behind the snapshot").expect("leads");
    net.run(HB);
    assert_eq!(net.node(0).stop, None);
    assert_eq!(net.node(2).fetches.len(), 1);
    let end = net.node(2).fetches[0].1.offer.last.index;
    let previous = net.sent.iter().filter(|sent| sent.to.0 == 2).filter_map(|sent| match &sent.message {
        Message::AppendEntries(append) if !append.entries.is_empty() => Some(append.previous.index),
        _ => None,
    });
    assert!(net.node(0).log_reads.is_empty());
    assert_eq!(previous.min(), Some(end), "from the snapshot on");
    net.assert_converged();
}

/// The leader compacts three times during one transfer, but keeps the entries after the transferred snapshot until the
/// transfer is done. The follower therefore needs no second snapshot.
#[test]
fn three_compactions_during_a_transfer_make_no_loop_t86() {
    let mut net = left_behind_for(HB.times(3));
    let end = begin_fetch(&mut net);
    for _ in 0..3 {
        net.serve(2);
        net.snapshot_twice(0);
        net.run(HB.times(2));
        assert!(base(&net, 0) <= end, "what comes behind the snapshot is kept");
    }
    net.node_mut(2).fetch_held = false;
    net.run(HB.times(4));
    assert_eq!(net.node(2).fetches.len(), 1);
    net.assert_converged();
    net.run(HB.times(4));
    assert!(base(&net, 0) > end, "and goes when it is not needed any more");
}

/// A stalled transfer delays compaction only until the snapshot timeout. The follower then needs a second snapshot, and
/// gets it.
#[test]
fn l10_a_transfer_that_stands_still_is_not_waited_for() {
    let mut net = left_behind();
    let end = begin_fetch(&mut net);
    net.run(HB);
    net.snapshot_twice(0);
    net.run(HB.times(3));
    assert!(base(&net, 0) > end);
    net.node_mut(2).fetch_held = false;
    net.run(HB.times(4));
    assert_eq!(net.node(2).fetches.len(), 2, "the first one was too old when it came");
    net.assert_converged();
}

/// A transfer that never finishes delays compaction for at most `SNAPSHOTS_HELD_MAX` snapshots.
#[test]
fn l10_the_log_does_not_grow_without_end_for_a_slow_follower() {
    let mut net = left_behind();
    let end = begin_fetch(&mut net);
    for taken in 1.. {
        net.serve(2);
        net.replicate(0, "one more");
        net.snapshot(0);
        net.settle();
        if base(&net, 0) > end {
            assert!(taken >= raftkv_raft::limits::SNAPSHOTS_HELD_MAX - 2, "{taken}");
            break;
        }
        assert!(taken < 2 * raftkv_raft::limits::SNAPSHOTS_HELD_MAX, "the log is cut off in the end");
    }
}

/// The leader keeps entries for a lagging follower that has made recent progress, but not for one that has been away
/// for long.
#[test]
fn entries_are_kept_for_a_follower_that_makes_progress_l10() {
    let mut net = three(|settings| settings.tuning.snapshot_timeout = HB.times(5));
    net.isolate(2);
    net.snapshot_twice(0);
    net.run(HB);
    assert_eq!(base(&net, 0), 0, "node 2 was here a moment ago");
    net.rejoin(2);
    net.run(HB.times(2));
    net.assert_converged();
    assert!(net.node(2).fetches.is_empty() && base(&net, 0) > 0, "it had its entries, and then they went");
    net.isolate(2);
    net.run(HB.times(6));
    net.snapshot_twice(0);
    assert!(base(&net, 0) > net.last_index(2).0);
}

/// Takes a snapshot on the leader, and returns its last index.
fn snapshot_after_a_write(net: &mut Net) -> Index {
    net.replicate(0, "one more");
    net.run(HB);
    net.snapshot(0);
    net.last_index(0)
}

fn base_with(net: &mut Net, retention: Retention) -> Index {
    net.call(0, |raft, _| raft.set_retention(retention));
    net.run(HB);
    Index(base(net, 0))
}

#[test]
fn the_log_is_compacted_up_to_the_newest_snapshot_once_that_is_verified_and_archived_c41b() {
    let mut net = three(|_| {});
    let verified = snapshot_after_a_write(&mut net);
    assert_eq!(base_with(&mut net, Retention::default()), Index(0));
    let retention = Retention { verified, ..Retention::default() };
    assert_eq!(base_with(&mut net, Retention { archived: Some(verified.previous()), ..retention }), Index(0));
    assert_eq!(base_with(&mut net, retention), verified);
    snapshot_after_a_write(&mut net);
    assert_eq!(base_with(&mut net, retention), verified, "the next snapshot is not verified");
}

/// Counterexample: the log waits for the space of the entries that were held, and so never reaches the newest snapshot.
#[test]
fn a_snapshot_beyond_the_durable_log_delays_no_compaction_up_to_an_earlier_one_c41b() {
    let mut net = three(|_| {});
    let earlier = snapshot_after_a_write(&mut net);
    base_with(&mut net, Retention { archived: Some(Index(0)), ..Retention::default() });
    net.node_mut(0).disk_held = true;
    let verified = snapshot_after_a_write(&mut net);
    base_with(&mut net, Retention { verified, ..Retention::default() });
    let asked = net.node(0).pending.iter().filter_map(|(_, append)| append.compact);
    assert_eq!(Vec::from_iter(asked.map(|to| to.id.index)), [earlier]);
}

#[test]
fn entries_for_a_silent_follower_yield_to_the_disk_c41b() {
    for held_for in [HeldFor::Progressing, HeldFor::Answering, HeldFor::Nobody] {
        let mut net = three(|_| {});
        net.isolate(2);
        let verified = snapshot_after_a_write(&mut net);
        let retention = Retention { verified, held_for, archived: None };
        assert_eq!(base_with(&mut net, retention) == verified, held_for == HeldFor::Nobody, "{held_for:?}");
        net.run(ET);
        assert_eq!(base_with(&mut net, retention) == verified, held_for != HeldFor::Progressing, "{held_for:?}");
    }
}

#[test]
fn entries_stay_for_a_follower_that_restarts_to_load_a_snapshot_c41b() {
    let mut net = left_behind_for(ET.times(4));
    let fetched = begin_fetch(&mut net);
    net.serve(2);
    net.isolate(2);
    let verified = snapshot_after_a_write(&mut net);
    net.run(ET);
    let retention = Retention { verified, held_for: HeldFor::Answering, archived: None };
    assert!(base_with(&mut net, retention) <= Index(fetched));
}

/// The state may have shrunk meanwhile, so a snapshot can fit where the entries do not.
#[test]
fn a_follower_without_space_for_the_entries_gets_the_newest_snapshot_c41e() {
    let mut net = three(|_| {});
    net.raft_mut(2).set_capacity(Capacity::None, Capacity::Enough);
    net.run(HB.times(3));
    net.propose(0, "a removal").expect("leads");
    net.run(HB);
    net.snapshot(0);
    net.run(HB.times(3));
    assert_eq!((base(&net, 0), net.node(2).fetches.len()), (0, 1), "the leader still has its whole log");
    net.assert_converged();
}
