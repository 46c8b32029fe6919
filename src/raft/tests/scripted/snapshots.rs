//! T-81 to T-89: snapshots, log compaction, and restarts from snapshots.

use base::time::Span;
use protocol::message::{Envelope, Message};
use protocol::{Index, NodeId, Term};
use raftkv_raft::safety::digests;
use raftkv_raft::{HeldFor, Input, Installed, LogReadResponse, LogReadResult, ReadPurpose, Retention, limits};

use super::net::Net;
use super::node::{ET, HB, Image, Snapshot, heartbeat, id, members, rejection, reply, settings};
use super::transfers::transfer;

mod compaction;
mod installation;

fn three(tune: impl Fn(&mut raftkv_raft::Settings)) -> Net {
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
    raftkv_raft::Raft::new(base::time::Time(0), settings(0, 1), recovered);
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
        Input::LogRead(LogReadResponse { purpose, term, from: Index(first), result })
    };
    net.inputs(0, vec![compacted(ReadPurpose::Apply), compacted(ReadPurpose::Peer(NodeId(1)))]);
    assert_eq!(net.node(0).stop, None);
    let behind =
        LogReadResponse { purpose: ReadPurpose::Apply, term, from: Index(first + 1), result: LogReadResult::Compacted };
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

/// A file that the log has overtaken is offered to other nodes, and replaces the entries, so it must agree with them.
#[test]
fn a_snapshot_that_contradicts_an_applied_entry_stops_the_node_t82() {
    let theirs = Image::of_terms(&[1, 1, 2, 2, 2, 2]);
    for (term, chain, cause) in [(0, 1, "chains differ"), (1, 0, "contradicts a committed entry")] {
        let (mut net, mut snapshot) = follower(theirs.clone(), &theirs, 6);
        net.deliver(2, 0, 3, theirs.append(7, 6, 1, 6));
        assert_eq!(net.node(0).applied.len(), 6);
        snapshot.end.id.term.0 += term;
        snapshot.end.chain.0 += chain;
        assert_eq!(net.deliver_snapshot(0, snapshot), Installed::Ignored);
        assert!(net.node(0).stop.as_ref().is_some_and(|stop| stop.contains(cause)), "{cause}");
        assert_eq!(digests::diverged_index(net.raft(0)), Some(Index(6)), "no start may load the file");
    }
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
