//! Tests of peer connections without sockets, from the view of node 1 in a cluster of three.

use kv::Store;
use protocol::format::{ClusterIdentity, Life, Start};
use protocol::message::{Envelope, Message, SnapshotOffer};
use protocol::{Chain, ClusterId, EntryId, Incarnation, Index, Term};

use super::*;
use crate::replica::{Effects, Recovered, Seen, Settings};

/// A connection of node 1.
type Key = u32;

fn member(id: u32) -> Member {
    Member {
        id: NodeId(id),
        incarnation: Incarnation(u64::from(id) + 100),
        client_address: format!("node-{id}:1"),
        peer_address: format!("node-{id}:2"),
    }
}

struct Rig {
    now: Time,
    replica: Replica,
    links: Links<Key>,
    next: Key,
}

impl Rig {
    fn new() -> Rig {
        let identity = ClusterIdentity { cluster: ClusterId(7), members: (0..3).map(member).collect() };
        // A leader has accepted the first start of each disk.
        let start = Start { count: 1, number: 1 };
        let seen = [0, 2].map(|id| Seen { node: NodeId(id), incarnation: member(id).incarnation, start }).to_vec();
        let settings = Settings { id: NodeId(1), incarnation: Incarnation(101), seen, ..Settings::for_tests() };
        let log = raft::Recovered::empty(&identity);
        let replica = Replica::new(
            Time(0),
            settings,
            Recovered { identity: Some(identity), log, snapshot: None, predicted_users: None, is_known_copy: false },
            Store::new(),
        );
        let mut links = Links::new(NodeId(1), Vec::new(), &["seed:2".to_owned()], 1);
        links.set_members(Time(0), &[member(0), member(1), member(2)], &replica);
        Rig { now: Time(0), replica, links, next: 0 }
    }

    /// The HELLO that node `id` sends after it has been started `start` times.
    fn hello(&self, id: u32, start: u64) -> Hello {
        let life = Life { starts: start, numbers: (1..=start).collect(), ..Life::default() };
        let (node, incarnation) = (NodeId(id), member(id).incarnation);
        Hello { node, incarnation, life, initial_members: vec![member(id)], ..self.replica.hello() }
    }

    /// A peer connects and sends this HELLO. If node 1 waits for a probe before answering, this helper lets the wait time out.
    fn accept(&mut self, hello: Hello) -> (Key, Answered<Key>) {
        match self.call_in(hello) {
            (key, _) if self.links.stage(key) == Some(Stage::Held) => {
                (key, self.links.time_out(self.now, key, &mut self.replica))
            }
            answered => answered,
        }
    }

    fn call_in(&mut self, hello: Hello) -> (Key, Answered<Key>) {
        self.next += 1;
        self.links.accepted(self.now, self.next);
        (self.next, self.links.hello(self.now, self.next, hello, &mut self.replica))
    }

    /// Node 1 dials `target` and receives `hello` in reply.
    fn dial(&mut self, target: Target, hello: Hello) -> (Key, Answered<Key>) {
        self.next += 1;
        self.links.dialled(self.now, self.next, target);
        assert!(self.links.connected(self.now, self.next, &self.replica).is_some());
        (self.next, self.links.answer(self.now, self.next, HelloReply::Accepted(hello), &mut self.replica))
    }

    fn calls(&mut self) -> Vec<Target> {
        let calls = std::iter::from_fn(|| self.links.call(self.now));
        calls.map(|call| call.target).collect()
    }
}

fn refusal<K>(answered: &Answered<K>) -> &str {
    match answered {
        (Some(HelloReply::Refused(refusal)), LinkAction::Close) => &refusal.text,
        _ => panic!("it was taken"),
    }
}

#[test]
fn the_higher_id_dials_first_and_the_other_one_later() {
    let mut rig = Rig::new();
    assert_eq!(rig.calls(), [Target::Node(NodeId(0)), Target::Join(0)]);
    rig.now += Span::secs(2);
    assert!(rig.calls().contains(&Target::Node(NodeId(2))));
}

#[test]
fn the_greeting_of_a_call_or_a_probe_has_its_own_deadline() {
    let step = Span::millis(crate::limits::PEER_GREETING_MS);
    let round_trip = Span::millis(crate::limits::PEER_GREETING_MS * 2 / 3);
    for target in [Target::Node(NodeId(0)), Target::Join(0), Target::Original(NodeId(2))] {
        let Rig { mut links, replica, now, .. } = Rig::new();
        links.dialled(now, 1, target);
        let connected = now + round_trip;
        assert!(links.connected(connected, 1, &replica).is_some());
        assert!(links.late(connected + round_trip).is_empty(), "{target}");
        assert_eq!(links.late(connected + step), [1], "{target}");
    }
}

#[test]
fn the_higher_id_wins_simultaneous_connects() {
    let mut rig = Rig::new();
    let (theirs, answer) = rig.accept(rig.hello(0, 1));
    assert_eq!(answer.1, LinkAction::Up { node: NodeId(0), instead_of: None });
    let (own, answer) = rig.dial(Target::Node(NodeId(0)), rig.hello(0, 1));
    assert_eq!(answer.1, LinkAction::Up { node: NodeId(0), instead_of: Some(theirs) });
    let (_, answer) = rig.accept(rig.hello(0, 1));
    assert!(refusal(&answer).contains("at the same time"));
    assert_eq!(rig.links.of(NodeId(0)), Some(own));

    let (theirs, _) = rig.accept(rig.hello(2, 1));
    let (_, answer) = rig.dial(Target::Node(NodeId(2)), rig.hello(2, 1));
    assert_eq!(answer.1, LinkAction::Drop("another connection to this node is active"));
    assert_eq!(rig.links.of(NodeId(2)), Some(theirs));
    // A later attempt is not simultaneous, and means that the peer has lost the old connection.
    rig.now += Span::secs(10);
    let (newest, answer) = rig.accept(rig.hello(2, 1));
    assert_eq!(answer.1, LinkAction::Up { node: NodeId(2), instead_of: Some(theirs) });
    assert_eq!(rig.links.of(NodeId(2)), Some(newest));
}

/// A process with a member's node id but a different disk id may wait for admission, but must not replace the member's connection (C-31).
#[test]
fn a_stray_disk_does_not_take_the_place_of_a_members() {
    let mut rig = Rig::new();
    let (member, _) = rig.accept(rig.hello(2, 1));
    let stray = Hello { incarnation: Incarnation(9), ..rig.hello(2, 1) };
    let (_, answer) = rig.accept(stray);
    assert_eq!(rig.links.of(NodeId(2)), Some(member), "C-31: the member must keep its connection");
    assert_eq!(refusal(&answer), "this node is already connected with another data directory");
}

#[test]
fn an_empty_node_accepts_only_the_cluster_that_answers_at_the_addresses_in_its_settings_c32() {
    for target in [Target::Join(0), Target::Node(NodeId(1))] {
        let mut cluster = Rig::new();
        let mut empty = Rig::new();
        let of_leader = cluster.hello(2, 1);
        let of_retired = Hello { cluster: ClusterId(6), incarnation: Incarnation(9), ..of_leader.clone() };
        let settings = Settings { id: NodeId(0), incarnation: Incarnation(200), ..Settings::for_tests() };
        let log = raft::Recovered::empty(&ClusterIdentity { cluster: ClusterId(0), members: Vec::new() });
        let recovered = Recovered { identity: None, log, snapshot: None, predicted_users: None, is_known_copy: false };
        empty.replica = Replica::new(empty.now, settings, recovered, Store::new());
        empty.links = Links::new(NodeId(0), Vec::new(), &["seed:2".to_owned()], 1);
        empty.links.set_members(empty.now, &[member(1)], &empty.replica);
        assert_eq!(empty.replica.admit(&of_retired), Ok(()), "the addresses may all be outdated");

        let name = empty.links.route(target).expect("it is in the settings").dial.address().to_owned();
        empty.links.resolved(empty.now, target, &name, vec!["192.0.2.1:2".to_owned(), "192.0.2.2:2".to_owned()]);
        empty.links.dialled(empty.now, 99, target);
        let hello = empty.links.connected(empty.now, 99, &empty.replica).expect("it was dialled");
        let (_, (not_admitted, _)) = cluster.accept(hello);
        assert!(matches!(not_admitted, Some(HelloReply::Refused(_))), "{not_admitted:?}");
        empty.links.answer(empty.now, 99, not_admitted.expect("an answer"), &mut empty.replica);
        let mut effects = Effects::default();
        empty.replica.effects(empty.now, &mut effects);
        assert!(effects.warnings.iter().any(|text| text.ends_with("see `raftkv recover`")), "{:?}", effects.warnings);

        // The name's second address leads to the empty node itself.
        let own = empty.replica.hello();
        empty.dial(target, own);

        let (_, answer) = empty.accept(of_retired);
        assert!(refusal(&answer).contains("lead to cluster 0000000000000007, at 192.0.2.1:2"), "{answer:?}");
        let (leader, _) = empty.accept(of_leader);
        assert_eq!(empty.links.of(NodeId(2)), Some(leader));
    }
}

#[test]
fn a_caller_that_keeps_refusing_this_node_does_not_put_off_its_own_call_c32() {
    let mut rig = Rig::new();
    let mut calls = Vec::new();
    for _ in 0..10 {
        let (key, _) = rig.accept(rig.hello(2, 1));
        rig.links.turned_away(rig.now, key, &Refusal::new(Reason::None, "no member"), &mut rig.replica);
        rig.now += Span::millis(crate::limits::PEER_REFUSED_RETRY_MS / 2);
        calls.extend(rig.calls());
    }
    assert!(calls.contains(&Target::Node(NodeId(2))), "{calls:?}");
}

/// The HELLO with which node 2 dials node 0, whose former address node 1 has now.
fn meant_for_node_0(rig: &Rig) -> Hello {
    let mut hello = rig.hello(2, 1);
    hello.list_members(&[member(0), member(2)], NodeId(0), None);
    hello
}

#[test]
fn a_call_that_is_meant_for_another_node_is_answered_but_replaces_no_connection() {
    let mut rig = Rig::new();
    let (own, _) = rig.dial(Target::Node(NodeId(2)), rig.hello(2, 1));
    let (wrong, answer) = rig.call_in(meant_for_node_0(&rig));
    assert_eq!(rig.links.of(NodeId(2)), Some(own));
    assert!(matches!(answer, (Some(HelloReply::Accepted(_)), LinkAction::Wait)), "{answer:?}");
    // The caller's refusal is lost.
    assert!(matches!(rig.links.time_out(rig.now, wrong, &mut rig.replica), (None, LinkAction::Drop(_))));
    assert_eq!(rig.links.of(NodeId(2)), Some(own));
}

#[test]
fn calls_that_are_meant_for_another_node_do_not_put_off_the_own_call() {
    let mut rig = Rig::new();
    let mut calls = Vec::new();
    for _ in 0..10 {
        let (key, _) = rig.accept(meant_for_node_0(&rig));
        // A caller that closes with unread input resets the connection, which discards its refusal.
        rig.links.closed(rig.now, key, &mut rig.replica);
        rig.now += Span::millis(crate::limits::PEER_YIELD_MS * 3 / 4);
        calls.extend(rig.calls());
    }
    assert!(calls.contains(&Target::Node(NodeId(2))), "{calls:?}");
}

#[test]
fn a_snapshot_is_also_fetched_at_the_address_that_was_dialled() {
    let mut rig = Rig::new();
    assert_eq!(rig.dial(Target::Join(0), rig.hello(0, 1)).1.1, LinkAction::Up { node: NodeId(0), instead_of: None });
    let (Member { id: from, incarnation, .. }, term) = (member(0), Term(1));
    let offer = SnapshotOffer { last: EntryId { term, index: Index(10) }, chain: Chain(77), bytes: 4711 };
    let fail_to_fetch = |_| {
        rig.now += Span::millis(raft::limits::SNAPSHOT_RETRY_MS_MAX);
        let message = Message::InstallSnapshot(offer);
        let envelope = Envelope { cluster: ClusterId(7), incarnation, from, to: NodeId(1), term, message };
        rig.replica.step(rig.now, Input::Peer(envelope));
        let mut effects = Effects::default();
        rig.replica.effects(rig.now, &mut effects);
        // The fetch waits until the leader's term is durable.
        if let Some(append) = effects.append.take() {
            rig.replica.step(rig.now, Input::Persisted { sequence: append.sequence, queue_us: 0, sync_us: 0 });
            rig.replica.effects(rig.now, &mut effects);
        }
        rig.replica.step(rig.now, Input::SnapshotFetched(Err("connection refused".to_owned())));
        effects.fetch_snapshot.expect("the log lacks the snapshot's last entry").address
    };
    assert_eq!([0, 1].map(fail_to_fetch), ["node-0:2", "seed:2"]);
}

/// Node 2 requests a vote and disconnects. Before the reply is sent, node 2 connects with its former data directory, whose log is shorter.
#[test]
fn a_vote_never_reaches_another_disk_of_the_candidate_c31() {
    let last = EntryId::default();
    for message in [Message::PreVote { last }, Message::RequestVote { last, transfer: false }] {
        let mut rig = Rig::new();
        let former_connects = |rig: &mut Rig| {
            let (_, (_, action)) = rig.accept(Hello { incarnation: Incarnation(9), ..rig.hello(2, 1) });
            matches!(action, LinkAction::Up { .. })
        };
        let is_stored = matches!(message, Message::RequestVote { .. });
        let (key, _) = rig.accept(rig.hello(2, 1));
        let Member { id: from, incarnation, .. } = member(2);
        let request = Envelope { cluster: ClusterId(7), incarnation, from, to: NodeId(1), term: Term(1), message };
        rig.replica.step(rig.now, Input::Peer(request));
        rig.links.closed(rig.now, key, &mut rig.replica);
        assert!(!former_connects(&mut rig), "C-31: Raft holds the answer");
        assert!(!rig.replica.has_vote_for_other_disk(&rig.hello(2, 1)), "the candidate itself may come back");

        let mut effects = Effects::default();
        rig.replica.effects(rig.now, &mut effects);
        if is_stored {
            let append = effects.append.take().expect("a vote is stored");
            assert_eq!(append.waiting[0].message, Message::RequestVoteReply { granted: true });
            rig.replica.effects(rig.now, &mut effects);
            assert!(!former_connects(&mut rig), "the log's thread holds the answer");
            rig.replica.step(rig.now, Input::Persisted { sequence: append.sequence, queue_us: 0, sync_us: 0 });
        }
        assert!(former_connects(&mut rig), "the answer is gone");
    }
}

/// Like `Rig::hello` for node 2, but advertises an address other than the one in the configuration.
fn elsewhere(rig: &Rig, start: u64) -> Hello {
    Hello { initial_members: vec![Member { peer_address: "new:2".to_owned(), ..member(2) }], ..rig.hello(2, start) }
}

const ORIGINAL: Target = Target::Original(NodeId(2));

/// Node 1 has just restarted. A copy of node 2, started for a recovery drill, connects to it before the original node 2 does.
#[test]
fn the_original_is_the_process_at_the_recorded_address_c77() {
    let mut rig = Rig::new();
    let (_, answer) = rig.accept(elsewhere(&rig, 4));
    assert_eq!(answer.1, LinkAction::Close, "C-77: the original may still run");
    assert!(refusal(&answer).contains("it is at a new address"));
    assert!(rig.calls().contains(&ORIGINAL));
    rig.dial(ORIGINAL, rig.hello(2, 3));
    assert!(!rig.calls().contains(&ORIGINAL), "the check is decided");
    rig.now += Span::secs(100);
    let (_, answer) = rig.accept(elsewhere(&rig, 4));
    assert!(refusal(&answer).contains("is a copy, and the original runs"), "it stays out while the original is away");
    assert!(matches!(rig.dial(Target::Node(NodeId(2)), rig.hello(2, 3)).1.1, LinkAction::Up { .. }));
}

/// The connecting process advertises the recorded address, so it is either the restarted member or a clone of the member's machine.
#[test]
fn a_process_that_no_leader_has_accepted_is_answered_after_the_probe_c77() {
    for (at_the_address, is_admitted) in [(4, true), (3, false)] {
        let mut rig = Rig::new();
        let (key, answer) = rig.call_in(rig.hello(2, 4));
        assert_eq!(
            (answer.0, rig.links.stage(key), rig.links.late(rig.now)),
            (None, Some(Stage::Held), vec![]),
            "C-77: the caller must wait for the probe"
        );
        assert!(rig.calls().contains(&ORIGINAL));
        rig.dial(ORIGINAL, rig.hello(2, at_the_address));
        assert_eq!(rig.links.late(rig.now), [key]);
        let answer = rig.links.time_out(rig.now, key, &mut rig.replica);
        assert!(if is_admitted {
            matches!(answer.1, LinkAction::Up { .. })
        } else {
            refusal(&answer).contains("is a copy")
        });
    }
}

#[test]
fn a_hello_before_the_first_turn_waits_for_the_probe_too_c77() {
    let mut rig = Rig { links: Links::new(NodeId(1), Vec::new(), &[], 1), ..Rig::new() };
    let (key, _) = rig.call_in(rig.hello(2, 4));
    assert_eq!(rig.links.stage(key), Some(Stage::Held));
    assert!(rig.calls().contains(&ORIGINAL));
}

/// Both processes advertise the recorded address. One of them is a copy on a machine with the same settings, or has died without closing
/// its connection.
#[test]
fn of_two_processes_the_one_that_answers_stays_whoever_called_first_c77() {
    for (first, second) in [(3, 4), (4, 3)] {
        let mut rig = Rig::new();
        rig.accept(rig.hello(2, first));
        rig.calls();
        rig.links.connection_refused(rig.now, ORIGINAL);
        let (key, _) = rig.accept(rig.hello(2, first));
        let (_, answer) = rig.accept(rig.hello(2, second));
        assert!(refusal(&answer).contains("another process with this disk"));
        assert!(rig.calls().contains(&ORIGINAL));
        rig.dial(ORIGINAL, rig.hello(2, 3));
        assert_eq!(rig.links.of(NodeId(2)), (first == 3).then_some(key));
        assert_eq!(rig.links.late(rig.now).contains(&key), first != 3, "the caller closes the copy's connection");
        assert!(refusal(&rig.accept(rig.hello(2, 4)).1).contains("is a copy"));
        rig.now += Span::secs(10);
        assert!(matches!(rig.dial(Target::Node(NodeId(2)), rig.hello(2, 3)).1.1, LinkAction::Up { .. }));
    }
}

/// The process that answered the probe may have exited since, and the process that connected later may be the same node after a restart.
#[test]
fn a_probe_decides_nothing_about_a_process_that_called_after_it_began_c77() {
    let mut rig = Rig::new();
    rig.accept(elsewhere(&rig, 4));
    assert!(rig.calls().contains(&ORIGINAL));
    rig.now += Span::millis(1);
    rig.accept(elsewhere(&rig, 5));
    rig.dial(ORIGINAL, rig.hello(2, 3));
    assert!(refusal(&rig.accept(elsewhere(&rig, 5)).1).contains("it is at a new address"));
}

#[test]
fn a_process_has_moved_once_the_recorded_address_refuses_or_stays_silent_c77() {
    for (is_refused, probes) in [(true, 1), (false, 3)] {
        let mut rig = Rig::new();
        for _ in 0..probes {
            assert!(refusal(&rig.accept(elsewhere(&rig, 4)).1).contains("it is at a new address"));
            assert!(rig.calls().contains(&ORIGINAL));
            if is_refused {
                rig.links.connection_refused(rig.now, ORIGINAL);
            }
            // Any other failure counts as no answer, however quickly it occurs.
            rig.links.dial_failed(rig.now, ORIGINAL);
            rig.now += Span::millis(2_600);
        }
        assert!(matches!(rig.accept(elsewhere(&rig, 4)).1.1, LinkAction::Up { .. }));
    }
    let mut rig = Rig::new();
    rig.accept(elsewhere(&rig, 4));
    rig.calls();
    rig.dial(ORIGINAL, Hello { incarnation: Incarnation(9), ..rig.hello(2, 1) });
    assert!(matches!(rig.accept(elsewhere(&rig, 4)).1.1, LinkAction::Up { .. }), "another disk is there");
}

impl Rig {
    /// Gives node 2 a second peer URL.
    fn with_two_urls() -> Rig {
        let mut rig = Rig::new();
        let urls = vec!["http://other:2".to_owned(), "http://node-2:2".to_owned()];
        rig.links = Links::new(NodeId(1), Vec::new(), &[], 1).with_peer_urls(&[urls]);
        rig.links.set_members(rig.now, &[member(0), member(1), member(2)], &rig.replica);
        rig
    }

    /// Waits for the next call to `target`, and returns its address.
    fn next_call(&mut self, target: Target) -> String {
        self.now += Span::secs(2);
        let mut calls = std::iter::from_fn(|| self.links.call(self.now));
        calls.find(|call| call.target == target).expect("a call is due").attempt.address
    }
}

#[test]
fn a_member_is_dialled_at_each_of_its_peer_urls_c176() {
    let mut rig = Rig::with_two_urls();
    let target = Target::Node(NodeId(2));
    assert_eq!(rig.next_call(target), "node-2:2");
    rig.dial(target, rig.hello(0, 1));
    assert_eq!(rig.next_call(target), "other:2", "another node has answered");
    // No leader has accepted this process, so it is admitted at once only at a recorded address.
    assert!(matches!(rig.dial(target, rig.hello(2, 4)).1.1, LinkAction::Up { .. }));
}

#[test]
fn the_original_is_looked_for_at_all_of_its_addresses_c176() {
    for answers_at in [Some(0), Some(1), Some(2), None] {
        let mut rig = Rig::with_two_urls();
        rig.accept(elsewhere(&rig, 4));
        assert_eq!(rig.next_call(ORIGINAL), "node-2:2");
        rig.links.resolved(rig.now, ORIGINAL, "node-2:2", vec!["[::2]:2".to_owned(), "192.0.2.2:2".to_owned()]);
        for (position, address) in ["[::2]:2", "192.0.2.2:2", "other:2"].into_iter().enumerate() {
            assert!(refusal(&rig.accept(elsewhere(&rig, 4)).1).contains("it is at a new address"), "{address} is left");
            assert_eq!(rig.next_call(ORIGINAL), address);
            if answers_at == Some(position) {
                rig.dial(ORIGINAL, rig.hello(2, 3));
                break;
            }
            rig.links.connection_refused(rig.now, ORIGINAL);
            rig.links.dial_failed(rig.now, ORIGINAL);
        }
        let (_, answer) = rig.accept(elsewhere(&rig, 4));
        match answers_at {
            Some(_) => assert!(refusal(&answer).contains("is a copy")),
            None => assert!(matches!(answer.1, LinkAction::Up { .. })),
        }
    }
}

/// A member has moved to a new machine without this node's knowledge. The old machine is running again, with an outdated data directory.
#[test]
fn a_process_ahead_of_the_one_at_the_recorded_address_is_not_stopped_c77() {
    let mut rig = Rig::new();
    let mut moved = elsewhere(&rig, 4);
    moved.life.term = Term(9);
    rig.accept(moved.clone());
    assert!(rig.calls().contains(&ORIGINAL));
    rig.dial(ORIGINAL, rig.hello(2, 3));
    assert!(refusal(&rig.accept(moved).1).contains("it is at a new address"));
}

/// After a peer has refused this node's reply, its next connection is not admitted at once.
#[test]
fn a_peer_that_refused_this_node_is_not_admitted_at_once() {
    let mut rig = Rig::new();
    let (key, _) = rig.accept(rig.hello(2, 1));
    let why = Refusal::new(Reason::None, "refused node 1: for a test");
    assert_eq!(rig.links.turned_away(rig.now, key, &why, &mut rig.replica), LinkAction::Drop("it refuses this node"));
    let (key, answer) = rig.accept(rig.hello(2, 1));
    assert_eq!((answer.1, rig.links.stage(key)), (LinkAction::Wait, Some(Stage::Doubted)));
    assert_eq!(rig.links.trusted(rig.now, key, &mut rig.replica), LinkAction::Up { node: NodeId(2), instead_of: None });
}

/// A node that advertises a new address is probed there, without replacing the active connection (C-37).
#[test]
fn a_node_is_probed_at_its_advertised_address_c37() {
    let mut rig = Rig::new();
    let hello = elsewhere(&rig, 1);
    rig.accept(hello.clone());
    rig.calls();
    rig.links.connection_refused(rig.now, ORIGINAL);
    let (key, _) = rig.accept(hello.clone());
    assert!(rig.calls().contains(&Target::Check(NodeId(2))));
    let (_, answer) = rig.dial(Target::Check(NodeId(2)), hello);
    assert_eq!(answer, (None, LinkAction::Drop("the probe is complete")));
    assert!(!rig.calls().contains(&Target::Check(NodeId(2))), "it was found");
    assert_eq!(rig.links.of(NodeId(2)), Some(key));
}

#[test]
fn a_probe_confirms_only_the_address_that_it_has_dialled_c37() {
    let mut rig = Rig::new();
    let mut hello = elsewhere(&rig, 1);
    rig.accept(hello.clone());
    rig.calls();
    rig.links.connection_refused(rig.now, ORIGINAL);
    let (key, _) = rig.accept(hello.clone());
    assert!(rig.calls().contains(&Target::Check(NodeId(2))));
    // A new connection of the node replaces the old one while the probe is under way.
    hello.initial_members[0].peer_address = "localhost:2".to_owned();
    rig.links.connections.get_mut(&key).expect("it is up").hello = Some(hello.clone());
    rig.dial(Target::Check(NodeId(2)), hello);
    assert!(rig.links.dials(Target::Check(NodeId(2)), "localhost:2"), "the new address needs a probe of its own");
}
