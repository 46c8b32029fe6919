//! T-81 to T-89: snapshots, log compaction, and restarts from snapshots.

use engine::limits;
use engine::raft::{HeldFor, Input, Installed, LogRead, LogReadResult, ReadPurpose, Retention};
use engine::time::Span;
use protocol::message::{Envelope, Message};
use protocol::{Index, NodeId, Term};

use super::net::Net;
use super::node::{heartbeat, id, members, rejection, reply, settings, Image, Snapshot, ET, HB};
use super::transfers::transfer;

fn three(tune: impl Fn(&mut engine::raft::Settings)) -> Net {
    let mut net = Net::led_tuned(3, tune);
    net.run(HB);
    net
}

/// Returns a cluster in which node 0 leads and node 2 is isolated and needs entries that the leader has compacted.
fn left_behind() -> Net {
    left_behind_for(HB)
}

/// Like [`left_behind`], with the given snapshot timeout.
fn left_behind_for(timeout: Span) -> Net {
    let mut net = three(|settings| settings.tuning.snapshot_timeout = timeout);
    net.isolate(2);
    net.run(timeout + HB);
    net.snapshot_twice(0);
    assert!(base(&net, 0) > net.last_index(2).0, "the log is cut off behind what node 2 has");
    net
}

/// Lets node 2 rejoin and begin a snapshot fetch that does not finish. Returns the snapshot's last index.
fn begin_fetch(net: &mut Net) -> u64 {
    net.node_mut(2).fetch_held = true;
    net.rejoin(2);
    net.run(HB.times(2));
    net.node(2).fetches[0].1.offer.last.index.0
}

/// Returns the index of a node's log base.
fn base(net: &Net, node: u32) -> u64 {
    net.node(node).handed.base.id.index.0
}

/// Returns the last index of each snapshot offer among the messages.
fn offers(mail: &[Envelope]) -> Vec<u64> {
    let offers = mail.iter().filter_map(|envelope| match &envelope.message {
        Message::InstallSnapshot(offer) => Some(offer.last.index.0),
        _ => None,
    });
    offers.collect()
}

/// Takes the replies sent to a scripted node, and returns the matched index of each.
fn marks(net: &mut Net, puppet: u32) -> Vec<u64> {
    net.replies(puppet).iter().map(|reply| reply.matched.0).collect()
}

/// Creates a follower with the log `own`, and gives the scripted node 1 a snapshot of the first `end` entries of `theirs`.
fn follower(own: Image, theirs: &Image, end: usize) -> (Net, Snapshot) {
    let mut net = Net::lone(3, own);
    let snapshot = Snapshot::of(&theirs.entries[..end]);
    for entry in &theirs.entries {
        net.checker.entry_handed(entry.header.id, entry.header.chain);
    }
    let committed = theirs.entries[..end].iter().map(|entry| (entry.header.id, entry.header.id.term));
    net.checker.committed = committed.collect();
    net.node_mut(1).snapshots.push(snapshot.clone());
    (net, snapshot)
}

fn offer(net: &mut Net, term: u64, snapshot: &Snapshot) {
    net.send(1, 0, term, Message::InstallSnapshot(snapshot.offer()));
}

// --- T-82 ---

/// A snapshot is not acknowledged until the `Base` record that restarts the log is durable, even if earlier writes complete
/// (C-10, C-11).
#[test]
fn a_snapshot_is_acknowledged_when_its_base_is_durable_t82() {
    let theirs = Image::of_terms(&[1, 1, 1, 2, 2, 2, 2]);
    let (mut net, snapshot) = follower(Image::of_terms(&[1]), &theirs, 5);
    offer(&mut net, 2, &snapshot);
    net.node_mut(0).fetch_held = true;
    net.settle();
    net.node_mut(0).disk_held = true;
    // Entries of the old log are still being written when the snapshot replaces that log.
    net.send(1, 0, 2, theirs.append(2, 3, 1, 0));
    net.node_mut(0).fetch_held = false;
    net.settle();
    assert_eq!(net.installed, [Installed::Restarted]);
    net.send(1, 0, 2, theirs.append(6, 7, 2, 7));
    net.mail(1);
    assert_eq!(net.node(0).pending.len(), 3, "old entries, the restart, new entries");
    net.persist(0);
    assert_eq!((marks(&mut net, 1), net.raft(0).durable_index()), (vec![], Index(0)), "the old log's");
    net.persist(0);
    assert_eq!((marks(&mut net, 1), net.raft(0).durable_index()), (vec![5], Index(5)));
    net.persist(0);
    assert_eq!((marks(&mut net, 1), net.raft(0).durable_index()), (vec![7], Index(7)));
}

/// Completed writes to an old log that was longer than the snapshot do not count for the new log (C-10).
#[test]
fn writes_of_the_old_log_do_not_count_for_the_new_one_t82() {
    let (theirs, old) = (Image::of_terms(&[1, 1, 2, 2, 2, 2]), Image::of_terms(&[1; 10]));
    let own = Image { entries: old.entries[..8].to_vec(), ..old.clone() };
    let (mut net, snapshot) = follower(own, &theirs, 5);
    net.node_mut(0).disk_held = true;
    net.send(2, 0, 1, old.append(9, 9, 1, 0));
    net.send(2, 0, 1, old.append(10, 10, 2, 0));
    net.node_mut(0).fetch_held = true;
    offer(&mut net, 3, &snapshot);
    assert_eq!(net.node(0).pending.len(), 3, "entry 9, entry 10, the newer term");
    let completed = net.complete(0);
    assert_eq!(net.deliver_snapshot_with(0, snapshot, completed), Installed::Restarted);
    net.send(1, 0, 3, heartbeat(1, 0));
    for _ in 0..3 {
        assert_eq!(net.raft(0).durable_index(), Index(0), "nothing of the old log was known to be committed");
        net.persist(0);
    }
    assert_eq!((net.raft(0).durable_index(), marks(&mut net, 1).last().copied()), (Index(5), Some(5)));
}

/// A follower installs the snapshot, acknowledges it once the log restart is durable, and continues with later entries.
/// A log that is shorter than the snapshot is dropped, and so is a conflicting log of any length.
#[test]
fn snapshot_to_an_empty_lagging_or_conflicting_follower_t82() {
    let theirs = Image::of_terms(&[1, 1, 2, 2, 2, 2]);
    for own in [&[][..], &[1, 1], &[1, 1, 2], &[1, 1, 1, 1, 1], &[1, 1, 1, 1, 1, 1, 1, 1]] {
        let (mut net, snapshot) = follower(Image::of_terms(own), &theirs, 5);
        offer(&mut net, 3, &snapshot);
        net.settle();
        assert_eq!(net.installed, [Installed::Restarted], "{own:?}");
        assert_eq!((net.raft(0).last(), net.commit(0)), (id(2, 5), 5), "{own:?}");
        assert_eq!(marks(&mut net, 1), [5], "{own:?}");
        assert_eq!(net.node(0).applied, theirs.entries[..5], "{own:?}");
        assert!(net.node(0).durable.entries.is_empty(), "nothing of the old log replays: {own:?}");
        net.deliver(1, 0, 3, theirs.append(6, 6, 1, 6));
        assert_eq!(marks(&mut net, 1).last(), Some(&6), "{own:?}");
        assert_eq!(net.node(0).applied, theirs.entries, "{own:?}");
    }
}

/// A follower that holds the snapshot's last entry fetches no file. The offer alone shows that the entry is committed.
#[test]
fn a_log_that_matches_needs_no_snapshot_t82() {
    let theirs = Image::of_terms(&[1, 1, 2, 2, 2, 2]);
    let (mut net, snapshot) = follower(theirs.clone(), &theirs, 5);
    offer(&mut net, 3, &snapshot);
    net.settle();
    assert!(net.node(0).fetches.is_empty());
    assert_eq!((net.raft(0).last(), net.commit(0)), (id(2, 6), 5), "the tail stays");
    assert_eq!(marks(&mut net, 1).last(), Some(&5));
}

/// If the entries arrive while the snapshot is being fetched, the log tail after the snapshot is kept.
#[test]
fn a_tail_that_matches_stays_t82() {
    let theirs = Image::of_terms(&[1, 1, 2, 2, 2, 2]);
    let (mut net, snapshot) = follower(Image::of_terms(&[1, 1]), &theirs, 5);
    net.node_mut(0).fetch_held = true;
    offer(&mut net, 3, &snapshot);
    net.settle();
    net.deliver(2, 0, 4, theirs.append(3, 6, 1, 0));
    net.node_mut(0).fetch_held = false;
    net.settle();
    assert_eq!(net.installed, [Installed::KeptTail]);
    let raft = net.raft(0);
    assert_eq!((raft.last(), raft.commit_index(), raft.applied_index()), (id(2, 6), Index(5), Index(5)));
    net.deliver(2, 0, 4, theirs.append(7, 6, 2, 6));
    assert_eq!(net.node(0).applied, theirs.entries);
}

/// A follower whose commit index is past the snapshot ignores the snapshot. It acknowledges its commit index, even if no consistency
/// check has passed in this term.
#[test]
fn an_older_snapshot_is_ignored_and_answered_with_the_commit_index_t82() {
    let theirs = Image::of_terms(&[1, 1, 2, 2, 2, 2]);
    let (mut net, snapshot) = follower(theirs.clone(), &theirs, 4);
    net.checker.committed.extend(theirs.entries[4..].iter().map(|entry| (entry.header.id, Term(2))));
    net.deliver(2, 0, 3, theirs.append(7, 6, 1, 6));
    assert_eq!(net.node(0).applied.len(), 6);
    offer(&mut net, 4, &snapshot);
    net.settle();
    assert!(net.node(0).fetches.is_empty());
    assert_eq!(marks(&mut net, 1).last(), Some(&6));
    assert_eq!(net.deliver_snapshot(0, snapshot), Installed::Ignored, "also if the file itself comes");
    assert_eq!((net.node(0).applied.len(), net.raft(0).last()), (6, id(2, 6)));
}

/// An AppendEntries that starts before the log's base concerns committed entries, so the reply acknowledges the commit index.
#[test]
fn an_append_below_the_base_is_answered_with_the_commit_index_t82() {
    let theirs = Image::of_terms(&[1, 1, 2, 2, 2, 2]);
    let (mut net, snapshot) = follower(Image::default(), &theirs, 5);
    offer(&mut net, 3, &snapshot);
    net.settle();
    net.mail(1);
    net.deliver(2, 0, 4, theirs.append(2, 6, 1, 6));
    assert_eq!(marks(&mut net, 2).last(), Some(&5));
    assert_eq!((net.raft(0).last(), net.node(0).stop.clone()), (id(2, 5), None));
}

// --- T-81 ---

/// An installation writes the snapshot file, the term and vote, the `Base` record, and the entries. Power is lost between any two of
/// these steps. The node can always restart, has the snapshot once the file is durable, and keeps its vote.
#[test]
fn crash_between_the_steps_of_one_persist_batch_t81() {
    let theirs = Image::of_terms(&[1, 1, 2, 2, 2, 2, 2]);
    for own in [&[1][..], &[1, 1, 1, 1, 1, 1, 1, 1, 1]] {
        for step in 0..6 {
            let (mut net, snapshot) = follower(Image::of_terms(own), &theirs, 5);
            net.node_mut(0).fetch_held = true;
            offer(&mut net, 3, &snapshot);
            net.settle();
            net.node_mut(0).disk_held = true;
            if step > 0 {
                // One batch: a vote in a newer term, the file, and its leader's first entries.
                net.send(1, 0, 4, Message::RequestVote { last: id(3, 9), transfer: true });
                net.deliver_snapshot(0, snapshot.clone());
                net.send(1, 0, 4, theirs.append(6, 7, 1, 7));
            }
            let (appends, records) = match step {
                0 | 1 => (0, None),
                2 => (1, Some(0)),
                3 => (1, Some(1)),
                4 => (2, Some(0)),
                _ => (2, Some(1)),
            };
            net.crash_with(0, appends, records);
            net.node_mut(0).disk_held = false;
            net.start(0);
            net.turn(0);
            let raft = net.raft(0);
            let expected = if step == 0 { 0 } else { 5 };
            assert_eq!(raft.commit_index(), Index(expected), "{own:?}, step {step}");
            assert_eq!(net.node(0).applied, theirs.entries[..expected as usize], "{own:?}, step {step}");
            if step > 1 {
                assert_eq!((raft.term(), raft.hard_state().vote), (Term(4), Some(NodeId(1))), "step {step}");
            }
            if step > 0 {
                assert!(raft.last() >= id(2, 5), "{own:?}, step {step}: {:?}", raft.last());
            }
            net.deliver(1, 0, 4, theirs.append(6, 7, 2, 7));
            let reached = if step == 0 { 0 } else { 7 };
            assert_eq!(net.node(0).applied.len(), reached, "{own:?}, step {step}");
        }
    }
}

// --- T-84, T-85 ---

/// Covers a second snapshot during the transfer of the first, a duplicate file, and a local snapshot that finishes late (etcd#18055).
#[test]
fn two_snapshots_at_once_t84() {
    let theirs = Image::of_terms(&[1, 1, 1, 1, 1, 1, 1]);
    let (mut net, older) = follower(Image::of_terms(&[1]), &theirs, 5);
    let newer = Snapshot::of(&theirs.entries[..7]);
    net.checker.committed.extend(theirs.entries[5..].iter().map(|entry| (entry.header.id, Term(1))));
    net.node_mut(1).snapshots.push(newer.clone());
    net.node_mut(0).fetch_held = true;
    offer(&mut net, 2, &older);
    offer(&mut net, 2, &newer);
    offer(&mut net, 2, &older);
    net.settle();
    assert_eq!(net.node(0).fetches.len(), 1, "one at a time");
    net.node_mut(0).fetch_held = false;
    net.settle();
    offer(&mut net, 2, &newer);
    net.settle();
    assert_eq!(net.node(0).fetches.len(), 2);
    assert_eq!(net.installed, [Installed::Restarted, Installed::Restarted]);
    assert_eq!(net.deliver_snapshot(0, newer.clone()), Installed::Ignored, "the same file again");
    assert_eq!(net.deliver_snapshot(0, older.clone()), Installed::Ignored, "the older one again");
    net.call(0, |raft, _| raft.snapshot_taken(older.end, older.bytes()));
    net.settle();
    assert_eq!((net.commit(0), base(&net, 0), net.node(0).stop.clone()), (7, 7, None));
}

/// Two snapshots arrive before the log has recorded the first. Only the second counts, and both `Base` records go into one write.
#[test]
fn two_files_in_one_batch_t84() {
    let theirs = Image::of_terms(&[1, 1, 1, 1, 1, 1, 1]);
    let (mut net, older) = follower(Image::of_terms(&[1]), &theirs, 5);
    let newer = Snapshot::of(&theirs.entries[..7]);
    net.checker.committed.extend(theirs.entries[5..].iter().map(|entry| (entry.header.id, Term(1))));
    net.node_mut(0).disk_held = true;
    net.deliver_snapshot(0, older);
    net.deliver_snapshot(0, newer);
    net.send(1, 0, 2, theirs.append(8, 7, 1, 7));
    while net.persist(0) {}
    assert_eq!((net.raft(0).durable_index(), net.commit(0)), (Index(7), 7));
    assert_eq!(marks(&mut net, 1).last(), Some(&7));
    net.crash(0);
    net.start(0);
    assert_eq!(net.node(0).applied, theirs.entries);
}

/// Replies, heartbeats, entries and offers sent to or by a node before its restart have no effect when they arrive after it.
#[test]
fn messages_from_before_a_restart_change_nothing_t85() {
    let mut net = left_behind();
    net.sent.clear();
    begin_fetch(&mut net);
    net.propose(0, "while node 2 fetches").expect("leads");
    net.run(HB);
    let old: Vec<Envelope> = net.sent.iter().filter(|sent| sent.from.0 == 2 || sent.to.0 == 2).cloned().collect();
    assert!(!offers(&old).is_empty());
    net.crash(2);
    net.node_mut(2).fetch_held = false;
    net.restart(2);
    net.run(HB.times(3));
    net.assert_converged();
    let (term, commit, fetches) = (net.term(0), net.commit(0), net.node(2).fetches.len());
    for envelope in old.iter().rev().chain(&old) {
        net.arrive(envelope.clone());
        net.settle();
    }
    net.run(ET.times(2));
    assert_eq!((net.term(0), net.commit(0), net.node(2).fetches.len()), (term, commit, fetches));
    net.propose(0, "goes on").expect("leads");
    net.run(HB);
    net.assert_converged();
}

// --- T-86 ---

/// The leader compacts entries while it is reading them for a follower. The read reports the compaction, and the follower gets a
/// snapshot followed by the later entries.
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

/// The leader compacts three times during one transfer, but keeps the entries after the transferred snapshot until the transfer is
/// done. The follower therefore needs no second snapshot.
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

/// A stalled transfer delays compaction only until the snapshot timeout. The follower then needs a second snapshot, and gets it.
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
            assert!(taken >= limits::SNAPSHOTS_HELD_MAX - 2, "{taken}");
            break;
        }
        assert!(taken < 2 * limits::SNAPSHOTS_HELD_MAX, "the log is cut off in the end");
    }
}

/// The leader keeps entries for a lagging follower that has made recent progress, but not for one that has been away for long.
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
fn the_log_is_compacted_up_to_the_newest_snapshot_once_that_is_verified_and_archived_c41() {
    let mut net = three(|_| {});
    let verified = snapshot_after_a_write(&mut net);
    assert_eq!(base_with(&mut net, Retention::default()), Index(0));
    let retention = Retention { verified, ..Retention::default() };
    assert_eq!(base_with(&mut net, Retention { archived: Some(verified.previous()), ..retention }), Index(0));
    assert_eq!(base_with(&mut net, retention), verified);
    snapshot_after_a_write(&mut net);
    assert_eq!(base_with(&mut net, retention), verified, "the next snapshot is not verified");
}

#[test]
fn entries_for_a_silent_follower_yield_to_the_disk_c41() {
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
fn entries_stay_for_a_follower_that_restarts_to_load_a_snapshot_c41() {
    let mut net = left_behind_for(ET.times(4));
    let fetched = begin_fetch(&mut net);
    net.serve(2);
    net.isolate(2);
    let verified = snapshot_after_a_write(&mut net);
    net.run(ET);
    let retention = Retention { verified, held_for: HeldFor::Answering, archived: None };
    assert!(base_with(&mut net, retention) <= Index(fetched));
}

// --- T-87 ---

/// Failed fetches are retried with growing pauses. The other nodes are not delayed, and the last attempt succeeds.
#[test]
fn failed_transfers_are_retried_with_back_off_t87() {
    let mut net = left_behind();
    net.node_mut(2).fetch_held = true;
    net.rejoin(2);
    for failures in 1..8 {
        net.run_until(ET.times(10), "fetch", |net| net.node(2).fetch.is_some());
        assert_eq!(net.node(2).fetches.len(), failures);
        let commit = net.commit(0);
        net.fail_fetch(2);
        net.propose(0, "meanwhile").expect("leads");
        net.run(HB);
        assert_eq!((net.commit(0), net.commit(1)), (commit + 1, commit + 1), "the others go on");
    }
    let begun: Vec<_> = net.node(2).fetches.iter().map(|(at, _)| *at).collect();
    let pauses: Vec<Span> = begun.windows(2).map(|pair| pair[1].since(pair[0])).collect();
    assert!(pauses[..4].windows(2).all(|pair| pair[0] < pair[1]), "{pauses:?}");
    assert!(
        pauses.iter().all(|pause| *pause <= ET.times(5)),
        "a quarter of what a healed quorum may take (I-24): {pauses:?}"
    );
    assert!(pauses.iter().all(|pause| pause.as_millis() <= limits::SNAPSHOT_RETRY_MS_MAX + 200), "{pauses:?}");
    net.node_mut(2).fetch_held = false;
    net.run(ET.times(6));
    net.assert_converged();
}

/// If the leader fails during a snapshot transfer, the next leader offers its own snapshot.
#[test]
fn the_next_leader_offers_its_own_t87() {
    let mut net = left_behind();
    net.snapshot(1);
    begin_fetch(&mut net);
    assert_eq!(net.node(2).fetches[0].1.from, NodeId(0));
    net.crash(0);
    net.end_fetch(2);
    net.node_mut(2).fetch_held = false;
    net.run(ET.times(5));
    assert_eq!(net.leader(), Some(1));
    net.restart(0);
    net.run(ET.times(2));
    net.assert_converged();
}

/// A follower that needs a snapshot gets heartbeats without a consistency check, and one snapshot offer per heartbeat.
#[test]
fn heartbeats_and_offers_to_a_peer_that_needs_a_snapshot_c12() {
    let mut net = Net::lone_leader(3, Image::of_terms(&[1, 1, 1]), |settings| settings.tuning.snapshot_timeout = HB);
    net.deliver(1, 0, 2, reply(1, 4));
    net.snapshot(0);
    net.propose(0, "more").expect("leads");
    net.deliver(1, 0, 2, reply(1, 5));
    net.run(HB.times(2));
    net.snapshot(0);
    net.settle();
    assert_eq!(base(&net, 0), 4);
    net.send(2, 0, 2, rejection(1, 3, id(0, 0)));
    net.mail.clear();
    for _ in 0..3 {
        net.send(1, 0, 2, reply(1, 5));
        net.run(HB);
        let mail = net.mail(2);
        assert_eq!(offers(&mail), [5], "once");
        assert!(mail.iter().all(|sent| match &sent.message {
            Message::AppendEntries(append) => append.heartbeat && append.commit == Index(0),
            message => matches!(message, Message::InstallSnapshot(_)),
        }));
    }
    net.send(2, 0, 2, reply(1, 5));
    assert!(offers(&net.mail(2)).is_empty(), "it has it");
}

// --- T-88, T-89, C-5 ---

/// The wal refuses to start if the log begins after the end of the newest snapshot (exit code 78). The core refuses such a gap too.
#[test]
#[should_panic(expected = "the state machine is at a place in the log")]
fn the_core_does_not_run_with_a_gap_t88() {
    let image = Image::of_terms(&[1; 12]);
    let mut log = image.clone();
    log.entries.drain(..10);
    log.base = image.entries[9].header.position();
    let applied = Some(image.entries[7].header.position());
    let recovered = log.recovered(applied, usize::MAX, &members(0..3));
    engine::raft::Raft::new(engine::time::Time(0), settings(0, 1), recovered);
}

/// With a snapshot at 90 and a log up to 100, a restart applies entries 91 to 100 exactly once and no earlier entry.
#[test]
fn restart_replays_exactly_once_t89() {
    let mut net = three(|_| {});
    while net.commit(0) < 100 {
        net.replicate(0, "applied once");
        if net.node(2).applied.len() < 90 || net.node(2).snapshots.is_empty() {
            net.run(HB);
        }
        if net.node(2).applied.len() == 90 {
            net.snapshot(2);
        }
    }
    net.run(HB);
    let state = net.node(2).applied.clone();
    assert_eq!((state.len(), net.node(2).snapshots[0].end.id.index), (100, Index(90)));
    net.crash(2);
    net.start(2);
    assert_eq!((net.node(2).applied.len(), net.commit(2)), (90, 90), "nothing is applied that is not known committed");
    net.turn(2);
    net.link_up(2);
    net.run(HB.times(2));
    assert_eq!((net.node(2).restored, &net.node(2).applied), (90, &state));
    net.assert_converged();
}

/// If the newest snapshot is corrupt, the node starts from the older one. The log still reaches back to it, so nothing is lost.
#[test]
fn a_rotten_newest_snapshot_costs_nothing_c05() {
    let mut net = three(|settings| settings.tuning.snapshot_timeout = HB);
    for node in [1, 2] {
        for _ in 0..4 {
            net.propose(0, "between snapshots").expect("leads");
            net.run(HB);
            net.snapshot(node);
        }
        net.run(HB);
        let (older, newer) = (net.node(node).snapshots[0].end.id.index, net.node(node).snapshots[1].end.id.index);
        assert!(base(&net, node) > 0 && base(&net, node) <= older.0 && older < newer);
        net.crash(node);
        net.node_mut(node).newest_rotten = true;
        net.restart(node);
        assert_eq!(net.node(node).restored as u64, older.0);
        net.run(HB.times(3));
        net.assert_converged();
    }
}

/// All nodes restart from their snapshots and compacted logs, and the cluster keeps working.
#[test]
fn a_cluster_restarts_from_its_snapshots_c05() {
    let mut net = left_behind();
    net.snapshot(1);
    net.rejoin(2);
    net.run(HB.times(3));
    net.assert_converged();
    for node in 0..3 {
        net.crash(node);
    }
    for node in 0..3 {
        net.restart(node);
    }
    let leader = net.await_leader(ET.times(3));
    net.propose(leader, "goes on").expect("leads");
    net.run(HB.times(3));
    net.assert_converged();
}

/// A log read returns "compacted" if its entries are removed while it runs (C-9). The node tolerates this when it reads for a peer. After
/// installing a snapshot, it also tolerates this when it reads entries to apply.
#[test]
fn a_read_that_an_installation_overtakes_is_dropped_c09() {
    let theirs = Image::of_terms(&[1, 1, 2, 2, 2, 2]);
    let (mut net, snapshot) = follower(Image::of_terms(&[1, 1]), &theirs, 5);
    net.crash(0);
    net.node_mut(0).tail = 0;
    net.start(0);
    net.turn(0);
    net.node_mut(0).log_reads_held = true;
    net.deliver(1, 0, 3, theirs.append(3, 2, 1, 2));
    assert_eq!(net.node(0).log_reads.len(), 1, "entries 1 and 2 are read for the state machine");
    net.deliver_snapshot(0, snapshot);
    net.settle();
    net.node_mut(0).log_reads_held = false;
    net.settle();
    net.deliver(1, 0, 3, theirs.append(6, 6, 2, 6));
    assert_eq!((net.node(0).stop.clone(), net.node(0).applied.clone()), (None, theirs.entries));
}

/// A read for the state machine also returns uncommitted entries, which a new leader may replace.
#[test]
fn entries_that_were_replaced_after_a_read_are_not_applied_c09() {
    let theirs = Image::of_terms(&[&[1, 1][..], &[2; 98]].concat());
    let mut net = Net::lone_tuned(3, Image::of_terms(&[1, 1, 1, 1]), |settings| {
        settings.tuning.tail_bytes_max = 1;
        settings.tuning.read_bytes_max = 1_000;
    });
    net.crash(0);
    net.node_mut(0).tail = 0;
    net.start(0);
    net.turn(0);
    net.node_mut(0).log_reads_held = true;
    net.deliver(1, 0, 3, theirs.append(3, 2, 1, 2));
    let wanted = net.node_mut(0).log_reads.pop_front().expect("the committed entries are read");
    let outdated = net.node(0).durable.read(&wanted);
    // So many entries wait to be applied that the first new ones leave memory.
    net.deliver(1, 0, 3, theirs.append(3, 100, 2, 100));
    net.node_mut(0).log_reads_held = false;
    net.input(0, Input::LogRead(outdated));
    net.settle();
    assert_eq!((net.node(0).stop.clone(), net.node(0).applied.clone()), (None, theirs.entries));
}

/// If compaction races with a log read, the read can wrongly report the log's first entries as compacted. The node then repeats the read
/// (C-9).
#[test]
fn a_compacted_read_directly_after_the_base_is_repeated_c09() {
    let mut net = left_behind();
    let first = base(&net, 0) + 1;
    net.node_mut(0).log_reads_held = true;
    let term = net.raft(0).term();
    let compacted = |purpose| {
        let result = LogReadResult::Compacted;
        Input::LogRead(LogRead { purpose, term, from: Index(first), result })
    };
    net.inputs(0, vec![compacted(ReadPurpose::Apply), compacted(ReadPurpose::Peer(NodeId(1)))]);
    assert_eq!(net.node(0).stop, None);
    let behind =
        LogRead { purpose: ReadPurpose::Apply, term, from: Index(first + 1), result: LogReadResult::Compacted };
    net.input(0, Input::LogRead(behind));
    assert!(net.node(0).stop.is_some(), "further behind it is a hole");
}

/// A snapshot is not fetched until the term of its offer is durable, because a crash must not leave a log with a later term than the
/// hard state (C-7).
#[test]
fn a_snapshot_is_fetched_when_its_term_is_durable_t81() {
    let theirs = Image::of_terms(&[1, 1, 2, 2, 2]);
    let (mut net, snapshot) = follower(Image::of_terms(&[1]), &theirs, 5);
    net.node_mut(0).disk_held = true;
    offer(&mut net, 2, &snapshot);
    assert!(net.node(0).fetches.is_empty(), "term 2 is not durable");
    net.persist(0);
    assert_eq!(net.node(0).fetches.len(), 1);
}

/// A crash between writing a snapshot file and the hard state can leave a log with a later term than the hard state. The node adopts that
/// term, and grants no vote in it because the term already had a leader. The node sends nothing until the term is durable.
#[test]
fn a_log_of_a_later_term_raises_the_term_t81() {
    let mut net = Net::lone(3, Image::of_terms(&[1, 2]).in_term(1));
    assert_eq!(net.term(0), 2);
    net.deliver(1, 0, 2, Message::RequestVote { last: id(2, 2), transfer: false });
    let granted = net.mail(1).iter().any(|sent| matches!(sent.message, Message::RequestVoteReply { granted: true }));
    assert!(!granted, "who led that term is decided");
    assert_eq!(net.node(0).durable.hard_state.term, Term(2));
}

/// If the log holds the snapshot's last entry with a different chain hash, then the log or the snapshot is corrupt (C-8).
/// The node notices this in the offer as well as in the file.
#[test]
fn a_snapshot_whose_chain_differs_stops_the_node_t82() {
    let theirs = Image::of_terms(&[1, 1, 2, 2, 2, 2]);
    for (end, is_offered) in [(5, false), (6, true)] {
        let (mut net, mut snapshot) = follower(theirs.clone(), &theirs, end);
        snapshot.end.chain.0 += 1;
        if is_offered {
            offer(&mut net, 3, &snapshot);
        } else {
            assert_eq!(net.deliver_snapshot(0, snapshot), Installed::Ignored);
        }
        assert!(net.node(0).stop.as_ref().is_some_and(|stop| stop.contains("chains differ")), "{is_offered}");
    }
}

/// A leader does not offer a damaged snapshot, and resumes offers once it has taken a new one.
#[test]
fn a_damaged_snapshot_is_not_offered_c05() {
    let mut net = left_behind();
    let newest = net.node(0).snapshots.last().expect("taken").clone();
    net.raft_mut(0).snapshot_damaged(newest.end.id.index);
    net.sent.clear();
    net.rejoin(2);
    net.run(HB.times(3));
    let offered = |net: &Net| offers(&net.sent);
    assert!(!offered(&net).contains(&newest.end.id.index.0), "{:?}", offered(&net));
    net.raft_mut(0).snapshot_taken(newest.end, newest.bytes());
    net.run(HB.times(2));
    assert!(offered(&net).contains(&newest.end.id.index.0), "a new file of the same place");
}

/// If the log begins at the node's only snapshot, the next snapshot still triggers a compaction, although no entries can be dropped. The
/// compaction deletes old fallback files one snapshot earlier than would otherwise happen.
#[test]
fn a_log_is_cut_off_where_it_begins_c05() {
    let mut net = left_behind();
    net.rejoin(2);
    net.run(HB.times(3));
    let begins = base(&net, 2);
    assert_eq!((net.node(2).cuts.clone(), begins > 0), (vec![begins], true), "it was installed");
    for _ in 0..2 {
        net.propose(0, "between snapshots").expect("leads");
        net.run(HB);
        net.snapshot(2);
        net.run(HB);
    }
    assert_eq!(net.node(2).cuts, [begins, begins, begins + 1], "once more there, and then at the next");
}

/// A compacted log still knows the term of the last entry that it dropped, but not of earlier entries.
#[test]
fn a_log_that_is_cut_off_answers_for_its_base() {
    let mut net = left_behind();
    let (at, raft) = (base(&net, 0), net.raft(0));
    assert_eq!(raft.term_at(Index(at)), Some(Term(1)));
    assert_eq!(raft.term_at(Index(at - 1)), None);
    let last = net.node(0).handed.last();
    net.propose(0, "behind the base").expect("leads");
    net.run(HB);
    assert_eq!(net.commit(0), last.index.0 + 1);
}

/// The target of a leadership transfer needs entries that the leader has compacted.
#[test]
fn a_transfer_target_gets_the_snapshot_first_c39() {
    let mut net = left_behind();
    net.rejoin(2);
    assert!(transfer(&mut net, 2));
    net.run_until(ET, "the chosen one leads", |net| net.leader() == Some(2));
    assert!(!net.installed.is_empty(), "it had to fetch the snapshot");
    net.run(ET);
    net.assert_converged();
}
