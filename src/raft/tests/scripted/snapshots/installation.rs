//! T-81, T-82, T-84 and T-85: a follower installs a snapshot, also across crashes and beside another snapshot.

use super::*;

// --- T-82 ---

/// A snapshot is not acknowledged until the `Base` record that restarts the log is durable, even if earlier writes
/// complete (C-10, C-11).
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

/// A follower that has applied the snapshot's entries ignores the snapshot. It acknowledges its commit index, even if
/// no consistency check has passed in this term.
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

/// An AppendEntries that starts before the log's base concerns committed entries, so the reply acknowledges the commit
/// index.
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

/// An installation writes the snapshot file, the term and vote, the `Base` record, and the entries. Power is lost
/// between any two of these steps. The node can always restart, has the snapshot once the file is durable, and keeps
/// its vote.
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

/// Covers a second snapshot during the transfer of the first, a duplicate file, and a local snapshot that finishes late
/// (etcd#18055).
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

/// Two snapshots arrive before the log has recorded the first. Only the second counts, and both `Base` records go into
/// one write.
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

/// Replies, heartbeats, entries and offers sent to or by a node before its restart have no effect when they arrive
/// after it.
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
