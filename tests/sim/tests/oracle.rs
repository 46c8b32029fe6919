//! Feeds the simulator's oracle wrong histories. Each is legal up to its last step, which must violate an invariant.

use std::panic::{AssertUnwindSafe, catch_unwind};

use protocol::message::{AppendEntries, DigestCheck, Envelope, Message};
use protocol::{Chain, ClusterId, Entry, EntryId, EntryKind, Incarnation, Index, NodeId, Position, Round, Term};
use raft::{Append, AppendSequence};
use raftkv_sim::oracle::{Held, Oracle};

fn assert_violates(expected: &str, step: impl FnOnce()) {
    let panic = catch_unwind(AssertUnwindSafe(step)).expect_err("the oracle objects");
    let text = panic.downcast::<String>().expect("it has a message");
    assert!(text.starts_with(&format!("invariant=\"{expected}")), "{text}");
}

fn message(from: u32, to: u32, term: u64, message: Message) -> Envelope {
    let (from, to) = (NodeId(from), NodeId(to));
    Envelope { cluster: ClusterId(1), incarnation: Incarnation(1), from, to, term: Term(term), message }
}

fn vote(from: u32, candidate: u32, term: u64) -> Envelope {
    message(from, candidate, term, Message::RequestVoteReply { granted: true })
}

fn heartbeat(leader: u32, term: u64) -> Envelope {
    let heartbeat = AppendEntries {
        round: Round(1),
        lease_span_us: 0,
        heartbeat: true,
        previous: EntryId::default(),
        previous_chain: Chain::default(),
        commit: Index(0),
        digest: DigestCheck::None,
        entries: Vec::new(),
    };
    message(leader, 2, term, Message::AppendEntries(heartbeat))
}

fn entry_after(previous: &Position) -> Entry {
    Entry::after(previous, Term(1), EntryKind::Noop, Vec::new())
}

fn append(entry: Entry) -> Append {
    Append { entries: vec![entry], ..Append::empty(AppendSequence(1)) }
}

/// Restarts node 0 with this term, vote and log.
fn restart(oracle: &mut Oracle, term: u64, vote: Option<u32>, entries: Vec<Entry>) {
    oracle.booted(0, term, vote.map(NodeId), EntryId::default(), Held { first: 1, entries }, Index(0));
}

#[test]
fn a_term_has_one_leader_and_one_vote_of_each_node() {
    let mut oracle = Oracle::default();
    for legal in [vote(2, 0, 1), heartbeat(0, 1), vote(2, 1, 2), heartbeat(1, 2), heartbeat(0, 1)] {
        oracle.sent(&legal);
    }
    assert_violates("one vote per term", || oracle.sent(&vote(2, 0, 2)));
    assert_violates("one leader per term", || oracle.sent(&heartbeat(0, 2)));
}

#[test]
fn a_restart_keeps_the_term_and_the_vote() {
    let mut oracle = Oracle::default();
    oracle.sent(&vote(0, 1, 2));
    restart(&mut oracle, 2, Some(1), Vec::new());
    assert_violates("terms are never forgotten", || restart(&mut oracle, 1, None, Vec::new()));
    assert_violates("votes are never forgotten", || restart(&mut oracle, 2, Some(2), Vec::new()));
}

#[test]
fn a_restart_keeps_the_durable_entries_and_their_term() {
    let entry = entry_after(&Position::default());
    let mut oracle = Oracle::default();
    oracle.appended(0, &append(entry.clone()));
    oracle.persisted(0, &append(entry.clone()));
    restart(&mut oracle, 1, None, vec![entry.clone()]);
    assert_violates("I-25", || restart(&mut oracle, 1, None, Vec::new()));
    assert_violates("C-7", || restart(&mut oracle, 0, None, vec![entry]));
}

#[test]
fn an_entry_is_acknowledged_only_after_its_sync() {
    let first = append(entry_after(&Position::default()));
    let mut oracle = Oracle::default();
    oracle.appended(0, &first);
    oracle.appended(1, &first);
    oracle.persisted(1, &first);
    oracle.acknowledged(1, 0, 1, 1);
    assert_violates("I-23: what is acknowledged is durable", || oracle.acknowledged(0, 1, 1, 1));
}

#[test]
fn a_log_has_no_gap() {
    let second = entry_after(&entry_after(&Position::default()).header.position());
    assert_violates("I-14", || Oracle::default().appended(0, &append(second)));
}

#[test]
fn an_answer_is_committed_and_not_older_than_an_earlier_one() {
    let mut oracle = Oracle::default();
    oracle.answered(0, 0, 0, false);
    assert_violates("only what is committed is answered", || oracle.answered(0, 1, 0, false));
    assert_violates("real-time order", || oracle.answered(0, 0, 1, false));
}
