//! Copies and rollbacks of data directories (C-38, C-78).

use protocol::format::{HardState, Life};
use protocol::message::{AppendReply, RejectHint};
use protocol::starts::StartReport;

use super::*;

fn life(numbers: &[u64]) -> Life {
    Life { starts: numbers.len() as u64, numbers: numbers.to_vec(), ..Life::default() }
}

/// A cluster in which node 0 was elected with the vote of node 1. Every start history holds the runs 1 and 2.
fn cluster() -> Rig {
    let mut rig = Rig::unformed_with(3, |settings| settings.life = life(&[1, 2]));
    rig.lead();
    rig
}

/// The HELLO of a process that has the disk id and the whole log of `node`. Its start history consists of `numbers`.
fn process(rig: &Rig, node: usize, numbers: &[u64]) -> Hello {
    let hello = rig.replicas[node].hello();
    Hello { life: Life { term: hello.life.term, durable: hello.life.durable, ..life(numbers) }, ..hello }
}

fn sent_by(rig: &Rig, from: usize, to: u32, message: Message) -> Input {
    let Hello { cluster, incarnation, node, life, .. } = rig.replicas[from].hello();
    Input::Peer(Envelope { cluster, incarnation, from: node, to: NodeId(to), term: life.term, message })
}

fn effects_of_leader(rig: &mut Rig) -> Effects {
    let mut effects = Effects::default();
    rig.replicas[0].effects(rig.now, &mut effects);
    effects
}

/// Node 0 as it was when it was the only voter. It receives a message from node 1, which has joined since.
fn rolled_back_to_sole_voter(message: Message, terms_ahead: u64) -> Rig {
    let mut rig = Rig::led(1);
    let joined = Rig::led(2).replicas[1].hello();
    let term = Term(rig.replicas[0].hello().life.term.0 + terms_ahead);
    let Hello { cluster, incarnation, node, .. } = joined;
    rig.replicas[0].step(rig.now, Input::Connected(joined));
    let envelope = Envelope { cluster, incarnation, from: node, to: NodeId(0), term, message };
    rig.replicas[0].step(rig.now, Input::Peer(envelope));
    rig
}

#[test]
fn a_sole_voter_that_meets_another_leader_was_rolled_back_c38() {
    let origin = protocol::Position::origin(ClusterId(7));
    let append = AppendEntries {
        round: Round(1),
        lease_span_us: 0,
        heartbeat: false,
        previous: origin.id,
        previous_chain: origin.chain,
        commit: Index(0),
        digest: Default::default(),
        entries: Vec::new(),
    };
    for terms_ahead in [0, 1] {
        let mut rig = rolled_back_to_sole_voter(Message::AppendEntries(append.clone()), terms_ahead);
        assert_eq!(effects_of_leader(&mut rig).stop.and_then(|stop| stop.mark), Some(Mark::Stale));
    }
}

#[test]
fn a_sole_voter_that_meets_an_unknown_candidate_was_rolled_back_c38() {
    let last = EntryId { term: Term(9), index: Index(99) };
    for request in [Message::PreVote { last }, Message::RequestVote { last, transfer: true }] {
        let effects = effects_of_leader(&mut rolled_back_to_sole_voter(request, 9));
        assert_eq!(envelopes(&effects).count(), 0, "C-38: it must not vote");
        assert_eq!(effects.stop.and_then(|stop| stop.mark), Some(Mark::Stale));
    }
}

fn refutation() -> Message {
    Message::AppendReply(AppendReply {
        attachment: protocol::message::Attachment::Refutation { epoch: 0 },
        ..AppendReply::default()
    })
}

#[test]
fn only_a_sole_voter_stops_when_a_follower_refutes_it_c38() {
    let mut alone = rolled_back_to_sole_voter(refutation(), 0);
    assert_eq!(effects_of_leader(&mut alone).stop.and_then(|stop| stop.mark), Some(Mark::Stale));

    let mut rig = cluster();
    let input = sent_by(&rig, 1, 0, refutation());
    rig.replicas[0].step(rig.now, input);
    assert_eq!(effects_of_leader(&mut rig).stop, None);
    assert!(rig.leads(0));
}

/// Node 0, which has founded its cluster alone and has restarted. The only entry of its log makes node 1 a voter.
fn restarted_founder(is_growth_marked: bool) -> Rig {
    let mut rig = Rig::formed(1);
    let identity = rig.replicas[0].local.formation.identity().expect("formed").clone();
    let grown = Rig::formed(2).replicas[0].raft().expect("formed").configuration().clone();
    let mut body = Vec::new();
    grown.encode(&mut body);
    let empty = raft::Recovered::empty(&identity);
    let entry = Entry::after(&empty.base, Term(1), EntryKind::Configuration, body);
    let log = raft::Recovered {
        hard_state: HardState { term: Term(1), vote: Some(NodeId(0)), lease_span_us: 0 },
        runs: vec![raft::TermRun { term: Term(1), first: Index(1) }],
        last: entry.header.position(),
        tail: vec![entry],
        changes: vec![(Index(1), grown)],
        growth: Index(is_growth_marked.into()),
        ..empty
    };
    let recovered =
        Recovered { identity: Some(identity), log, snapshot: None, predicted_users: None, is_known_copy: false };
    let settings = Settings { incarnation: Incarnation(100), ..Settings::for_tests() };
    rig.replicas[0] = Replica::new(rig.now, settings, recovered, Store::new());
    rig.cut.insert(0);
    rig
}

#[test]
fn a_refutation_does_not_stop_a_founder_that_has_forgotten_its_commit_index_c38() {
    // Earlier versions did not mark the entry that adds the second voter.
    for is_growth_marked in [true, false] {
        let mut rig = restarted_founder(is_growth_marked);
        let term = Term(2);
        let receive = |rig: &mut Rig, message| {
            let incarnation = Incarnation(101);
            let envelope =
                Envelope { cluster: ClusterId(7), incarnation, from: NodeId(1), to: NodeId(0), term, message };
            rig.replicas[0].step(rig.now, Input::Peer(envelope));
        };
        (0..20).for_each(|_| rig.pass(Span::millis(50)));
        for vote in [Message::PreVoteReply { granted: true }, Message::RequestVoteReply { granted: true }] {
            receive(&mut rig, vote);
            rig.settle();
        }
        assert!(rig.leads(0));
        assert_eq!(rig.replicas[0].raft().expect("formed").committed_configuration().voters.len(), 1);

        receive(&mut rig, refutation());
        assert_eq!(effects_of_leader(&mut rig).stop, None);
        assert!(rig.leads(0));
    }
}

#[test]
fn only_a_leader_stops_a_process_that_lacks_an_accepted_start_c38() {
    let rig = cluster();
    let copy = process(&rig, 2, &[1, 7]);
    assert_eq!(
        rig.replicas[0].admit(&copy),
        Err(NotAdmitted::Outrun(NodeId(2))),
        "C-38: the leader must refuse the copy"
    );
    let held = rig.replicas[1].admit(&copy).expect_err("the follower has recorded start 2");
    assert_eq!(
        (held.reason(), held),
        (Reason::None, NotAdmitted::MissingStart(NodeId(2))),
        "C-38: a follower must not stop the copy"
    );
    let begun_anew = process(&rig, 2, &[7]);
    assert_eq!(rig.replicas[0].admit(&begun_anew), Ok(()), "a list of one start proves nothing");
}

/// The HELLO of a copy of `node` under etcd's flags, which advertises no client address.
fn copy_by_url(rig: &Rig, node: usize) -> Hello {
    let mut copy = process(rig, node, &[1, 7]);
    copy.initial_members[0].client_address.clear();
    copy
}

#[test]
fn a_leader_without_its_majority_tells_no_copy_to_fetch_the_data_anew_c136() {
    let mut rig = cluster();
    let copy = copy_by_url(&rig, 2);
    rig.cut_off(2);
    assert_eq!(rig.replicas[0].admit(&copy), Err(NotAdmitted::Outdated { node: NodeId(2), absent: Vec::new() }));
    rig.replicas[0].step(rig.now, Input::Disconnected(NodeId(1)));
    assert!(rig.leads(0));
    assert_eq!(rig.replicas[0].admit(&copy), Err(NotAdmitted::MissingStart(NodeId(2))));
}

#[test]
fn a_stale_node_keeps_its_files_if_it_is_a_majority_with_the_absent_members_c136() {
    let cases: [(u32, &[u32], Mark); 6] = [
        (1, &[], Mark::Stale),
        (2, &[], Mark::Replaced),
        (3, &[], Mark::Replaced),
        (3, &[1], Mark::Stale),
        (3, &[3, 4], Mark::Replaced),
        (5, &[1], Mark::Replaced),
    ];
    for (voters, absent, mark) in cases {
        let (node, absent) = (NodeId(0), Vec::from_iter(absent.iter().copied().map(NodeId)));
        let replaced = NotAdmitted::Replaced { node, by: Incarnation(999), absent: absent.clone() };
        for refusal in [NotAdmitted::Outdated { node, absent }, replaced] {
            let mut rig = Rig::led(voters);
            let (reason, text) = (refusal.reason(), refusal.to_string());
            rig.replicas[0].step(rig.now, Input::TurnedAway { by: Some(NodeId(2)), reason, text });
            let stop = effects_of_leader(&mut rig).stop.expect("it stops");
            assert_eq!(stop.mark, Some(mark), "{voters} voters: {refusal}");
        }
    }
}

#[test]
fn a_copy_that_no_leader_accepts_does_not_lock_the_original_out_c38() {
    let mut rig = cluster();
    rig.cut.insert(2);
    let copy = process(&rig, 2, &[1, 2, 7]);
    rig.replicas[1].step(rig.now, Input::Connected(copy));
    rig.pass(Span::millis(50));
    assert_eq!(rig.replicas[1].admit(&process(&rig, 2, &[1, 2, 3])), Ok(()), "C-38: the original must be admitted");
}

/// A node's third start was accepted while the current leader was away. That leader has since admitted a copy made before the third start.
#[test]
fn a_leader_that_was_elected_without_a_process_decides_on_a_followers_evidence_c38() {
    for (suspect, witness, decides) in [(2, 1, true), (1, 2, false)] {
        let mut rig = cluster();
        let (original, copy) = (process(&rig, suspect, &[1, 2, 3]), process(&rig, suspect, &[1, 2, 7]));
        let (node, incarnation, start) = (original.node, original.incarnation, original.life.now().expect("a start"));
        let report = StartReport { cluster: original.cluster, node, incarnation, start };
        rig.replicas[witness].step(rig.now, Input::Connected(original));
        rig.replicas[witness].step(rig.now, Input::Control { from: node, message: Control::Start(report) });
        rig.replicas[witness].step(rig.now, Input::Disconnected(node));
        rig.cut.insert(suspect);
        rig.replicas[0].step(rig.now, Input::Connected(copy.clone()));
        rig.settle();
        assert_eq!(rig.replicas[0].admit(&copy), Ok(()));
        rig.connect_refused(witness, copy.clone());
        assert_eq!(rig.replicas[0].admit(&copy).is_err(), decides, "node {suspect}");
    }
}

impl Rig {
    fn connect_refused(&mut self, node: usize, hello: Hello) {
        let finding = Box::new(self.replicas[node].admit(&hello).expect_err("it is refused").finding_for(&hello));
        self.replicas[node].step(self.now, Input::Refused { hello, finding });
        self.settle();
    }
}

#[test]
fn a_follower_is_rolled_back_only_if_it_rejects_a_later_probe_c78() {
    let mut rig = cluster();
    rig.write(0, 1, TIMEOUT);
    rig.pass(Span::ZERO);
    let acknowledged = rig.replicas[0].raft().expect("formed").peer(NodeId(2)).expect("a member").matched;
    let mut low = rig.replicas[2].hello();
    low.life.durable = acknowledged.previous();
    assert_eq!(rig.replicas[0].admit(&low), Ok(()), "a low HELLO may have crossed the acknowledgement");
    let reject = Some(RejectHint { rejected: acknowledged, hint: EntryId::default() });
    rig.cut.insert(2);
    rig.pass(Span::millis(1));
    let mut round = Round(0);
    for is_later in [false, true] {
        let reply = sent_by(&rig, 2, 0, Message::AppendReply(AppendReply { round, reject, ..AppendReply::default() }));
        rig.replicas[0].step(rig.now, reply);
        assert_eq!(
            effects_of_leader(&mut rig).disconnect == [NodeId(2)],
            is_later,
            "C-78: only a later probe shows a rollback"
        );
        rig.now += rig.replicas[0].local.settings.tuning.heartbeat;
        round = match &envelopes(&effects_of_leader(&mut rig)).next().expect("a heartbeat").message {
            Message::AppendEntries(heartbeat) => heartbeat.round,
            other => panic!("{other:?}"),
        };
    }
    rig.cut_off(2);
    assert_eq!(rig.replicas[0].admit(&low), Err(NotAdmitted::ShortLog(NodeId(2))));
    assert_eq!(rig.replicas[0].admit(&process(&rig, 2, &[1, 2, 3])), Ok(()), "the original has everything");
}

#[test]
fn a_leader_whose_follower_holds_more_of_its_term_is_stale_c78() {
    let mut rig = cluster();
    let matched = rig.replicas[0].raft().expect("formed").last().index.next();
    let reply = sent_by(&rig, 1, 0, Message::AppendReply(AppendReply { matched, ..AppendReply::default() }));
    rig.replicas[0].step(rig.now, reply);
    let stop = effects_of_leader(&mut rig).stop.expect("C-78: it ends");
    assert_eq!((stop.exit_code, stop.mark), (78, Some(Mark::Stale)));
}
