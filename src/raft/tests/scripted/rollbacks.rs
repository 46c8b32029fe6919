//! C-38, C-78, C-284: the evidence that a log has lost entries.

use base::time::Span;
use protocol::configuration::{Configuration, RemovedDisk};
use protocol::message::{AppendEntries, Message, SnapshotOffer};
use protocol::{Chain, EntryId, Incarnation, NodeId, Term};
use raftkv_raft::Input;
use raftkv_raft::limits::{DOUBT_MS, REMOVED_DISKS_KEPT};
use raftkv_raft::safety::rollbacks::{self, can_follow};

use super::members::change;
use super::net::{Net, message_input};
use super::node::{HB, Image, heartbeat, id, members, rejection, reply};

/// A configuration with these voters, from which one disk of each of the `removed` nodes was removed for good.
fn configuration(voters: &[u32], removed: impl IntoIterator<Item = u32>) -> Configuration {
    let disk = |node| RemovedDisk { node: NodeId(node), incarnation: Incarnation(77), is_final: true };
    let mut configuration = Configuration::clone(&members(voters.iter().copied()));
    configuration.removed = removed.into_iter().map(disk).collect();
    configuration
}

#[test]
fn only_a_new_removal_explains_a_missing_voter_c38() {
    let settled = configuration(&[0, 1], []);
    assert!(can_follow(&settled, &configuration(&[0], [1])));
    assert!(!can_follow(&settled, &configuration(&[0], [])));
    assert!(!can_follow(&settled, &configuration(&[0], [2])), "another node was removed");

    let with_second_disk = configuration(&[0, 1], [1]);
    assert!(!can_follow(&with_second_disk, &configuration(&[0], [1])), "this is from before node 1 came back");
}

#[test]
fn only_a_full_list_may_lack_a_removal_c38() {
    let settled = configuration(&[0, 1], [2]);
    let with_removals = |voters, count| configuration(voters, (100..).take(count));
    for voters in [&[0, 1][..], &[0]] {
        assert!(!can_follow(&settled, &with_removals(voters, REMOVED_DISKS_KEPT - 2)));
        assert!(can_follow(&settled, &with_removals(voters, REMOVED_DISKS_KEPT - 1)));
    }
}

/// A follower that took such an entry for settled would refute the rightful leader that replaces it.
#[test]
fn a_change_from_three_voters_to_two_is_not_settled_before_its_commit_c38() {
    let mut net = Net::led(3);
    net.lossy.extend([(1, 0), (2, 0)]);
    change(&mut net, 0, &[0, 1], &[]).expect("it leads");
    net.run(HB);
    assert_eq!(net.last_index(1), net.last_index(0));
    assert!(rollbacks::settled_index(net.raft(1)) < net.last_index(1));
}

#[test]
fn a_leader_names_the_follower_that_has_lost_an_acknowledged_entry_c78() {
    let mut net = Net::lone_leader(3, Image::of_terms(&[]), |_| {});
    let term = net.term(0);
    let last_round = |net: &mut Net| net.appends(1).last().expect("the leader has sent one").round.0;
    net.run(HB.times(2));
    let first = last_round(&mut net);
    net.deliver(1, 0, term, reply(first, 1));
    net.deliver(1, 0, term, rejection(first, 1, id(0, 0)));
    assert_eq!(rolled_back(&net), [], "this rejection may be older than the acknowledgement");

    net.run(HB.times(2));
    let later = last_round(&mut net);
    net.deliver(1, 0, term, rejection(later, 1, id(0, 0)));
    assert_eq!(rolled_back(&net), [NodeId(1)]);
}

const OWN: [u64; 5] = [1, 1, 3, 3, 3];

/// A follower of node 1 in term 3 that has committed four of its five entries.
fn with_commit() -> Net {
    let own = Image::of_terms(&OWN);
    let mut net = Net::lone(3, own.clone().in_term(3));
    net.deliver(1, 0, 3, own.append(6, 5, 1, 4));
    assert_eq!(net.commit(0), 4);
    net
}

fn refutes(net: &Net, term: u64, message: Message) -> bool {
    let Input::Message(envelope) = message_input(2, 0, term, message) else { unreachable!("it is a message") };
    rollbacks::refutes(net.raft(0), &envelope)
}

fn naming(previous: EntryId) -> Message {
    let Message::AppendEntries(bare) = heartbeat(1, 0) else { unreachable!("it is a heartbeat") };
    Message::AppendEntries(AppendEntries { previous, ..bare })
}

fn offer(last: EntryId) -> Message {
    Message::InstallSnapshot(SnapshotOffer { last, chain: Chain(1), bytes: 1 })
}

#[test]
fn any_committed_entry_of_a_leader_can_show_that_it_lacks_committed_ones_c284() {
    let mut net = with_commit();
    for is_compacted in [false, true] {
        for rightful in [id(0, 0), id(1, 1), id(3, 3), id(4, 5), id(3, 9), id(4, 9)] {
            assert!(!refutes(&net, 4, naming(rightful)), "{rightful:?}, {is_compacted}");
        }
        for forked in [id(4, 2), id(4, 4), id(3, 2), id(2, 3), id(2, 4), id(2, 5), id(2, 9)] {
            assert!(refutes(&net, 4, naming(forked)) && refutes(&net, 4, offer(forked)), "{forked:?}, {is_compacted}");
        }
        net.snapshot(0);
        let verified = protocol::Index(4);
        net.call(0, |raft, _| raft.set_retention(raftkv_raft::Retention { verified, ..Default::default() }));
        assert_eq!(net.raft(0).term_at(protocol::Index(2)), None);
    }
}

#[test]
fn a_deposed_leader_is_refuted_only_by_entries_that_it_has_committed_c284() {
    let (net, theirs) = (with_commit(), Image::of_terms(&[1, 1, 2, 2]));
    assert!(!refutes(&net, 2, theirs.append(3, 4, 1, 2)));
    assert!(refutes(&net, 2, theirs.append(3, 4, 1, 3)));
    assert!(refutes(&net, 4, theirs.append(3, 4, 1, 2)));
}

#[test]
fn a_refusal_bars_snapshots_until_a_leader_shows_that_it_has_the_settled_entries_c284() {
    let (mut net, own) = (with_commit(), Image::of_terms(&OWN));
    net.call(0, |raft, now| rollbacks::refute(raft, now, NodeId(2), Term(2)));
    assert!(!rollbacks::is_refusing(net.raft(0)), "it has another leader");
    net.call(0, |raft, now| rollbacks::refute(raft, now, NodeId(1), Term(3)));
    for (message, is_barred) in
        [(heartbeat(1, 0), true), (own.append(3, 3, 2, 4), true), (own.append(5, 4, 3, 4), false)]
    {
        net.deliver(2, 0, 4, message);
        assert_eq!(refutes(&net, 4, offer(id(4, 9))), is_barred);
    }
}

#[test]
fn a_leader_that_keeps_knowing_of_less_than_its_term_had_committed_is_a_second_one_c284() {
    let (mut net, own) = (with_commit(), Image::of_terms(&OWN));
    let [low, fresh] = [3, 4].map(|commit| own.append(4, 3, 1, commit));
    let doubts = |net: &mut Net, after_ms, message: &Message| {
        let Input::Message(envelope) = message_input(2, 0, 3, message.clone()) else { unreachable!("it is a message") };
        net.call(0, |raft, now| rollbacks::update_doubt(raft, now + Span::millis(after_ms), &envelope));
        rollbacks::is_doubted(net.raft(0), &envelope)
    };
    assert!(!doubts(&mut net, 0, &low), "the commit is from this connection");
    net.input(0, Input::Connected(NodeId(2)));
    assert!(doubts(&mut net, 0, &low) && doubts(&mut net, 0, &heartbeat(1, 0)));
    assert!(!doubts(&mut net, 1, &fresh) && !doubts(&mut net, 1, &heartbeat(1, 0)), "those were late");
    for (after_ms, is_refuted) in [(DOUBT_MS, false), (2 * DOUBT_MS - 1, false), (2 * DOUBT_MS, true)] {
        assert!(doubts(&mut net, after_ms, &low));
        assert_eq!(refutes(&net, 3, heartbeat(1, 0)), is_refuted);
    }
}

#[test]
fn a_committed_entry_that_has_left_memory_is_still_compared_by_its_chain_c284() {
    let own = Image::of_terms(&OWN);
    let mut net = Net::lone_tuned(3, own.clone().in_term(3), |settings| settings.tuning.tail_bytes_max = 1);
    net.deliver(1, 0, 3, own.append(6, 5, 1, 4));
    assert!(net.raft(0).entry(protocol::Index(4)).is_none());
    let Message::AppendEntries(rightful) = own.append(5, 4, 1, 4) else { unreachable!("it is an append") };
    let forked = AppendEntries { previous_chain: Chain(1), ..rightful.clone() };
    assert_eq!([rightful, forked].map(|append| refutes(&net, 4, Message::AppendEntries(append))), [false, true]);
}

fn rolled_back(net: &Net) -> Vec<NodeId> {
    net.raft(0).peers().iter().filter(|peer| peer.is_rolled_back).map(|peer| peer.id).collect()
}
