use protocol::configuration::RemovedDisk;
use protocol::format::Life;

use super::*;
use crate::replica::{Enrolment, Intent, Settings, Token};

const NOW: Time = Time(0);

fn members(n: u32) -> Vec<Member> {
    let address = |id: u32, port: u32| format!("host:{}", 7400 + 10 * id + port);
    let member = |id| Member {
        id: NodeId(id),
        incarnation: Incarnation(0),
        client_address: address(id, 0),
        peer_address: address(id, 1),
    };
    (0..n).map(member).collect()
}

/// Node `id` of `n` nodes, with the disk id `disk`.
fn node(id: u32, disk: u64, n: u32, identity: Option<&ClusterIdentity>) -> Formation {
    let settings = Settings {
        id: NodeId(id),
        incarnation: Incarnation(disk),
        initial_members: members(n),
        cluster_if_formed: ClusterId(1000 + disk),
        ..Settings::for_tests()
    };
    Formation::new(Time(0), &settings, identity.cloned())
}

fn connect(a: &mut Formation, b: &mut Formation) {
    let (to_b, to_a) = (a.hello(), b.hello());
    a.connected(NOW, &to_a);
    b.connected(NOW, &to_b);
}

fn envelope(identity: &ClusterIdentity, from: u32, disk: u64, to: u32) -> Envelope {
    Envelope {
        cluster: identity.cluster,
        incarnation: Incarnation(disk),
        from: NodeId(from),
        to: NodeId(to),
        term: Term(0),
        message: Message::Format(identity.clone()),
    }
}

/// The cluster identity of three nodes with the disk ids 10, 11 and 12.
fn format_of_three() -> ClusterIdentity {
    let mut lowest = node(0, 10, 3, None);
    connect(&mut lowest, &mut node(1, 11, 3, None));
    connect(&mut lowest, &mut node(2, 12, 3, None));
    lowest.create(None).expect("all have met")
}

#[test]
fn a_refusal_is_not_shown_once_nothing_could_clear_it() {
    let identity = format_of_three();
    let mut zero = node(0, 10, 3, Some(&identity));
    connect(&mut zero, &mut node(1, 11, 3, Some(&identity)));
    zero.turned_away(None, ReceivedRefusal::decode(NodeId(0), None, "a late answer"));
    zero.turned_away(Some(NodeId(2)), ReceivedRefusal::decode(NodeId(0), Some(NodeId(2)), "why"));
    assert_eq!(notes(&zero), ["not connected: node 2", "node 2 refuses this node: why"]);
    let mut without_two = Configuration::of(&identity);
    without_two.voters.pop();
    let without_two = Arc::new(without_two);
    zero.set_configuration(&without_two, &without_two);
    assert_eq!(notes(&zero), [""; 0]);
}

/// Node 0 has only the first configuration, and must fetch a snapshot from node 3, which has joined since.
#[test]
fn a_node_that_advertises_a_wrong_address_is_tried_at_the_one_that_others_know_c37() {
    let identity = format_of_three();
    let mut zero = node(0, 10, 3, Some(&identity));
    let [_, one, _, recorded] = members(4).try_into().expect("four");
    let mistaken = Member { peer_address: "localhost:7401".to_owned(), ..recorded.clone() };
    let of_one = Hello { initial_members: vec![one, recorded], ..node(1, 11, 3, Some(&identity)).hello() };
    let of_three =
        Hello { node: NodeId(3), incarnation: Incarnation(13), initial_members: vec![mistaken], ..of_one.clone() };
    zero.connected(NOW, &of_one);
    zero.connected(NOW, &of_three);
    let tried = [0, 1, 2].map(|failures| zero.peer_address(NodeId(3), failures).expect("it is connected").as_str());
    assert_eq!(tried, ["localhost:7401", "host:7431", "localhost:7401"]);
    assert_eq!(zero.peer_address(NodeId(4), 0), None);

    zero.disconnected(NodeId(1));
    zero.dialled(NodeId(3), "joined:7401".to_owned());
    let tried = [0, 1].map(|failures| zero.peer_address(NodeId(3), failures).expect("it is connected").as_str());
    assert_eq!(tried, ["localhost:7401", "joined:7401"], "no other node names it, but this one has reached it");

    zero.disconnected(NodeId(3));
    zero.connected(NOW, &of_three);
    zero.join_addresses.push("given:7401".to_owned());
    let tried = [0, 1].map(|failures| zero.peer_address(NodeId(3), failures).expect("it is connected").as_str());
    assert_eq!(tried, ["localhost:7401", "given:7401"], "it has called first, so only the settings name it");
}

#[test]
fn an_old_copy_of_a_removed_member_is_refused_as_removed_c133() {
    let identity = format_of_three();
    let mut zero = node(0, 10, 3, Some(&identity));
    let two = node(2, 12, 3, Some(&identity));
    let run = |number| Hello { life: Life { starts: 2, numbers: vec![1, number], ..Life::default() }, ..two.hello() };
    zero.start_records.accept(&run(2), &zero.configuration);
    assert_eq!(zero.admit(&run(7)), Err(NotAdmitted::MissingStart(NodeId(2))));

    let mut without_two = Configuration::of(&identity);
    without_two.voters.pop();
    without_two.removed.push(RemovedDisk { node: NodeId(2), incarnation: Incarnation(12), is_final: true });
    let without_two = Arc::new(without_two);
    zero.set_configuration(&without_two, &without_two);
    assert_eq!(zero.admit(&run(7)), Err(NotAdmitted::Removed(NodeId(2))));
}

#[test]
fn refusals_under_etcds_flags_name_none_of_raftkvs_settings() {
    let mut hello = node(1, 11, 3, None).hello();
    hello.initial_members.iter_mut().for_each(|member| member.client_address.clear());
    let node = hello.node;
    let own = NodeId(0);
    let other_cluster = NotAdmitted::OtherCluster { node, theirs: ClusterId(1), own, ours: ClusterId(2) };
    for refusal in
        [NotAdmitted::OwnNumber(node), NotAdmitted::Removed(node), NotAdmitted::NoCluster { node, own }, other_cluster]
    {
        let text = refusal.finding_for(&hello).text;
        assert!(["`peers`", "`data`", "--join"].iter().all(|setting| !text.contains(setting)), "{text}");
    }
}

#[test]
fn the_lowest_id_forms_the_cluster_only_when_all_are_connected_c17() {
    let mut nodes: Vec<Formation> = (0..3).map(|id| node(id, 10 + u64::from(id), 3, None)).collect();
    assert_eq!(nodes[0].create(None), None);
    assert_eq!(notes(&nodes[0]), ["waiting for 2 of 3: nodes 1, 2"]);
    let [zero, one, two] = &mut nodes[..] else { unreachable!() };
    connect(zero, one);
    assert_eq!(zero.create(None), None);
    assert_eq!(notes(zero), ["waiting for 1 of 3: node 2"]);
    connect(one, two);
    assert_eq!(one.create(None), None, "it is not the lowest");
    assert_eq!(notes(one), ["all nodes are connected: waiting for node 0 to form the cluster"]);
    connect(zero, two);
    zero.disconnected(NodeId(1));
    assert_eq!(zero.create(None), None, "a connection that was there does not count");
    connect(zero, one);
    let identity = zero.create(None).expect("all are here");
    assert_eq!(identity.cluster, ClusterId(1010));
    let disks: Vec<u64> = identity.members.iter().map(|member| member.incarnation.0).collect();
    assert_eq!(disks, [10, 11, 12]);
    assert_eq!(zero.create(None), None, "only one is ever created");
    assert_eq!(zero.hello().cluster, identity.cluster, "it counts as soon as it is decided");
}

#[test]
fn a_single_node_forms_by_itself() {
    let mut single = node(0, 10, 1, None);
    let identity = single.create(None).expect("nobody else is to be met");
    assert_eq!(identity.members.len(), 1);
    assert_eq!(single.announcement(NOW), []);
}

#[test]
fn an_initialised_peer_blocks_formation_c17() {
    // The counterexample: nodes 0 and 1 are initialised, the identity sent to node 2 was lost, and disk 10 of node 0
    // is replaced by disk 20.
    let old = format_of_three();
    let mut zero = node(0, 20, 3, None);
    let mut one = node(1, 11, 3, Some(&old));
    let mut two = node(2, 12, 3, None);
    let refusal = one.admit(&zero.hello()).expect_err("another life of node 0");
    assert_eq!(
        refusal,
        NotAdmitted::OtherIncarnation { node: NodeId(0), theirs: Incarnation(20), expected: Incarnation(10) }
    );
    connect(&mut zero, &mut two);
    zero.connected(NOW, &one.hello());
    assert_eq!(zero.create(None), None, "node 1 is formatted");
    connect(&mut one, &mut two);
    let mut gifts: Vec<Envelope> = Vec::new();
    one.give(NOW, &mut gifts);
    let Message::Format(identity) = &gifts[0].message else { panic!("{gifts:?}") };
    two.offered(&gifts[0], identity).expect("it names disk 12");
    assert_eq!(two.hello().cluster, old.cluster);
    assert_eq!(two.non_members(), [(zero.hello(), refusal)], "and the replaced node 0 is disconnected");
}

#[test]
fn an_identity_needs_a_current_connection_and_must_name_this_disk_c17() {
    let identity = format_of_three();
    let other_disk = ClusterIdentity {
        members: identity.members.iter().cloned().map(|m| Member { incarnation: Incarnation(99), ..m }).collect(),
        ..identity.clone()
    };
    let mut unsorted = identity.clone();
    unsorted.members.reverse();
    let mut twice = identity.clone();
    twice.members.push(identity.members[2].clone());
    let mut no_disk = identity.clone();
    no_disk.members[2].incarnation = Incarnation(0);
    let table: [(&str, bool, Envelope, bool); 8] = [
        ("unsorted", true, envelope(&unsorted, 0, 10, 1), false),
        ("a member twice", true, envelope(&twice, 0, 10, 1), false),
        ("a member without a disk", true, envelope(&no_disk, 0, 10, 1), false),
        ("connected, named", true, envelope(&identity, 0, 10, 1), true),
        ("no connection", false, envelope(&identity, 0, 10, 1), false),
        ("from a former life of the sender", true, envelope(&identity, 0, 9, 1), false),
        ("names another disk", true, envelope(&other_disk, 0, 10, 1), false),
        ("not the sender's own", true, Envelope { cluster: ClusterId(5), ..envelope(&identity, 0, 10, 1) }, false),
    ];
    for (name, connected, envelope, taken) in table {
        let mut one = node(1, 11, 3, None);
        if connected {
            one.connected(NOW, &node(0, 10, 3, None).hello());
        }
        let Message::Format(offer) = &envelope.message else { unreachable!() };
        assert_eq!(one.offered(&envelope, offer).is_ok(), taken, "{name}");
        assert_eq!(one.hello().cluster != ClusterId(0), taken, "{name}");
    }
}

/// The older cluster has replaced node 0 by node 5, so no call keeps node 0 from creating an identity.
#[test]
fn a_founder_takes_no_identity_while_another_cluster_claims_it_c40() {
    let mut older = format_of_three();
    older.members.remove(0);
    older.members.push(Member { incarnation: Incarnation(15), ..members(6).remove(5) });
    let five = node(5, 15, 6, Some(&older));
    let mut call = five.hello();
    five.address(&mut call, NodeId(1), None);

    let [mut zero, mut one, mut two] = [0, 1, 2].map(|id| node(id, 20 + u64::from(id), 3, None));
    one.called(NOW, &call, &mut crate::replica::Effects::default());
    connect(&mut zero, &mut one);
    connect(&mut zero, &mut two);
    let identity = zero.create(None).expect("all are connected");
    let offer = envelope(&identity, 0, 20, 1);
    assert_eq!(one.offered(&offer, &identity), Err("another cluster lists this node"));
    assert!(one.unblock_if_due(NOW + Span::millis(crate::limits::WAITING_KEPT_MS)));
    assert_eq!(one.offered(&offer, &identity), Ok(identity), "the calls have ended");
}

#[test]
fn an_identity_without_members_is_not_stored_c17() {
    let identity = format_of_three();
    let mut three = node(3, 13, 4, None);
    three.connected(NOW, &node(0, 10, 3, Some(&identity)).hello());
    let offer = envelope(&identity, 0, 10, 3);
    assert!(three.offered(&offer, &ClusterIdentity { members: Vec::new(), ..identity.clone() }).is_err());
    assert!(three.offered(&offer, &identity).is_ok());
}

#[test]
fn an_initialised_node_refuses_another_identity() {
    let identity = format_of_three();
    let mut one = node(1, 11, 3, Some(&identity));
    one.connected(NOW, &node(0, 10, 3, Some(&identity)).hello());
    let other = ClusterIdentity { cluster: ClusterId(77), ..identity.clone() };
    assert!(one.offered(&envelope(&other, 0, 10, 1), &other).is_err());
    assert_eq!(one.sender(&envelope(&other, 0, 10, 1)), Sender::Foreign);
    assert_eq!(one.cluster(), identity.cluster);
}

#[test]
fn peers_are_admitted_or_refused_by_their_hello() {
    let identity = format_of_three();
    let hello = |id, disk, n, identity| node(id, disk, n, identity).hello();
    let elsewhere = ClusterIdentity { cluster: ClusterId(7), ..identity.clone() };
    let at = |n: u32| NodeId(n);
    let uninitialised = node(1, 11, 3, None);
    let initialised = node(1, 11, 3, Some(&identity));
    let table = [
        ("new meets new", &uninitialised, hello(0, 10, 3, None), Ok(())),
        ("new meets a member", &uninitialised, hello(0, 10, 3, Some(&identity)), Ok(())),
        ("member meets member", &initialised, hello(0, 10, 3, Some(&identity)), Ok(())),
        ("member meets a named new one", &initialised, hello(2, 12, 3, None), Ok(())),
        ("its own number", &initialised, hello(1, 11, 3, None), Err(NotAdmitted::OwnNumber(at(1)))),
        ("an unknown number", &initialised, hello(3, 13, 4, None), Err(NotAdmitted::Waits(at(3)))),
        (
            "another list",
            &uninitialised,
            hello(0, 10, 5, None),
            Err(NotAdmitted::OtherMembers {
                node: at(0),
                difference: "node 1 has no node 3, and node 0 has 3=host:7430/host:7431".to_owned(),
            }),
        ),
        (
            "another cluster",
            &initialised,
            hello(0, 10, 3, Some(&elsewhere)),
            Err(NotAdmitted::OtherCluster { node: at(0), theirs: ClusterId(7), own: at(1), ours: identity.cluster }),
        ),
        (
            "its own number in another cluster",
            &initialised,
            hello(1, 11, 3, Some(&elsewhere)),
            Err(NotAdmitted::OtherCluster { node: at(1), theirs: ClusterId(7), own: at(1), ours: identity.cluster }),
        ),
        (
            "another disk",
            &initialised,
            hello(2, 99, 3, None),
            Err(NotAdmitted::OtherIncarnation { node: at(2), theirs: Incarnation(99), expected: Incarnation(12) }),
        ),
    ];
    for (name, node, hello, expected) in table {
        let admitted = node.admit(&hello);
        assert_eq!(admitted, expected, "{name}");
        // Both ends show this text.
        if let Err(refusal) = admitted {
            let text = refusal.to_string();
            assert!(text.starts_with(&format!("refused node {}: ", hello.node)), "{name}: {text}");
            assert!(!text.contains("this node"), "{name}: {text}");
        }
    }
}

#[test]
fn the_identity_is_resent_until_the_member_has_it() {
    let identity = format_of_three();
    let mut zero = node(0, 10, 3, Some(&identity));
    zero.connected(NOW, &node(1, 11, 3, None).hello());
    let given = |zero: &mut Formation, now| {
        let mut messages: Vec<Envelope> = Vec::new();
        zero.give(now, &mut messages);
        messages.len()
    };
    assert_eq!(given(&mut zero, NOW), 1);
    assert_eq!(given(&mut zero, NOW), 0);
    let again = NOW + Span::millis(IDENTITY_RESEND_MS);
    assert_eq!(zero.next_deadline(), again);
    assert_eq!(given(&mut zero, again), 1);
    assert!(!zero.has_member(NodeId(1)));
    assert_eq!(zero.sender(&envelope(&identity, 1, 11, 0)), Sender::NewMember);
    assert_eq!(zero.sender(&envelope(&identity, 1, 11, 0)), Sender::Member);
    assert!(zero.has_member(NodeId(1)));
    assert_eq!(zero.next_deadline(), Time::NEVER);
}

#[test]
fn differing_flags_are_reported_and_the_stored_members_win() {
    let identity = format_of_three();
    let mut settings = Settings { id: NodeId(0), incarnation: Incarnation(10), ..Settings::for_tests() };
    settings.initial_members = members(4);
    settings.initial_members.remove(2);
    settings.initial_members[1].peer_address = "elsewhere:1".into();
    let zero = Formation::new(Time(0), &settings, Some(identity.clone()));
    assert_eq!(
        zero.flag_warnings(),
        [
            "--peers puts node 1 at host:7410/elsewhere:1, the cluster knows it at host:7410/host:7411: the cluster's addresses are used",
            "--peers names node 3, which the cluster does not know: ignored",
            "--peers leaves out node 2, which belongs to the cluster",
        ]
    );
    assert_eq!(zero.members(), identity.members);
}

#[test]
fn the_flags_need_not_name_a_node_that_was_added() {
    let identity = format_of_three();
    let mut zero = node(0, 10, 3, Some(&identity));
    let mut grown = Configuration::of(&identity);
    grown.voters.push(Member { incarnation: Incarnation(13), ..members(4).remove(3) });
    let grown = Arc::new(grown);
    zero.set_configuration(&grown, &grown);
    assert_eq!(zero.flag_warnings(), [""; 0]);
}

#[test]
fn refusals_are_shown_until_the_peer_connects() {
    let mut zero = node(0, 10, 3, None);
    let unauthenticated = node(1, 11, 5, None).hello();
    let refusal = zero.admit(&unauthenticated).expect_err("another list");
    let finding = refusal.finding_for(&unauthenticated);
    assert!(zero.refused(NOW, &unauthenticated, finding.clone()));
    let nobody = Hello { node: NodeId(9), ..unauthenticated };
    assert!(!zero.refused(NOW, &nobody, finding.clone()), "not remembered");
    let expected = "refused node 1: its --peers differ: node 0 has no node 3, and node 1 has 3=host:7430/host:7431; all nodes of a new cluster need the same list";
    assert_eq!(notes(&zero), ["waiting for 2 of 3: nodes 1, 2"]);
    assert_eq!(finding.text, expected);
    assert_eq!(zero.refusals(), [(NOW, finding)]);
    zero.connected(NOW, &node(1, 11, 3, None).hello());
    assert_eq!((notes(&zero), zero.refusals()), (vec!["waiting for 1 of 3: node 2".to_owned()], Vec::new()));
}

/// Node `id` of three, restored for `cluster` from the backup that `mark` identifies. With `mark` 0, the node is new
/// instead.
fn restored(id: u32, mark: u64, cluster: u64) -> Formation {
    let initial_members = members(3).into_iter().map(|member| Member { incarnation: Incarnation(mark), ..member });
    let settings = Settings {
        id: NodeId(id),
        incarnation: Incarnation(10 + u64::from(id)),
        initial_members: initial_members.collect(),
        cluster_if_formed: ClusterId(cluster << 48),
        ..Settings::for_tests()
    };
    Formation::new(Time(0), &settings, None)
}

const DRAWN: ClusterId = ClusterId(500 << 48 | 99);

#[test]
fn nodes_of_one_backup_form_its_cluster_c42() {
    let mut nodes: Vec<Formation> = (0..3).map(|id| restored(id, 77, 500)).collect();
    let [zero, one, two] = &mut nodes[..] else { unreachable!() };
    connect(zero, one);
    connect(one, two);
    connect(zero, two);
    let identity = zero.create(Some(DRAWN)).expect("all are here");
    assert_eq!(identity.cluster, DRAWN);
    let disks: Vec<u64> = identity.members.iter().map(|member| member.incarnation.0).collect();
    assert_eq!(disks, [10, 11, 12], "the mark is no incarnation");
    one.offered(&envelope(&identity, 0, 10, 1), &identity).expect("it is the cluster that it was restored for");
}

#[test]
fn another_backup_a_new_node_and_another_cluster_are_refused_by_name_c42() {
    let ours = restored(0, 77, 500);
    let why = |node: &Formation, hello: &Hello| node.admit(hello).expect_err("refused").to_string();
    let other = restored(2, 78, 501);
    assert_eq!(
        why(&ours, &other.hello()),
        "refused node 2: it was restored from another snapshot than node 0, or with another --bump-revision; restore \
         both from the same file. In a move from etcd, their files differ, as the lines with `etcd's data` in their logs \
         show: start etcd again on every member, and move through a snapshot of the right one"
    );
    // The HELLO of a new node, which an older version sends too.
    let new = node(2, 12, 3, None);
    assert!(why(&ours, &new.hello()).starts_with("refused node 2: it is a new node"));
    assert!(
        why(&new, &ours.hello()).starts_with("refused node 0: it was restored from a backup, and node 2 is a new node")
    );
    let elsewhere = node(1, 11, 3, Some(&format_of_three()));
    let text = why(&ours, &elsewhere.hello());
    assert!(text.starts_with("refused node 1: it belongs to cluster"), "{text}");
    assert!(text.contains("for a new one; to keep the present cluster, start node 0 with its original"), "{text}");
    assert!(text.ends_with("To go back to the backup, restore node 1 from the same file"), "{text}");
}

#[test]
fn a_restored_node_does_not_wait_to_replace_a_disk_c42() {
    let mut member = node(0, 10, 3, Some(&format_of_three()));
    for id in [2, 3] {
        let mut hello = Hello { node: NodeId(id), incarnation: Incarnation(99), ..restored(2, 77, 500).hello() };
        hello.initial_members[2].id = NodeId(id);
        assert_eq!(member.admit(&hello), Err(NotAdmitted::Restored(NodeId(id))));
        member.refused(NOW, &hello, Finding::new(Kind::Refused, ""));
        assert_eq!(member.waiting(), []);
    }
    assert_eq!(member.refusals().len(), 1, "status shows the refusal");
}

#[test]
fn a_restored_node_refuses_another_clusters_identity_c42() {
    let identity = format_of_three();
    let mut one = restored(1, 77, 500);
    one.connected(NOW, &restored(0, 77, 500).hello());
    let why = one.offered(&envelope(&identity, 0, 10, 1), &identity).expect_err("another cluster");
    assert_eq!(why, "this node was restored for another cluster");
}

/// The counterexample of C-34: all nodes lose a sector in the same power failure.
#[test]
fn nodes_that_have_lost_their_data_form_no_cluster_c34() {
    let damaged = |id: u32| {
        let life = Life { former: Incarnation(10 + u64::from(id)), ..Life::default() };
        let settings = Settings {
            id: NodeId(id),
            incarnation: Incarnation(20 + u64::from(id)),
            initial_members: members(3),
            cluster_if_formed: ClusterId(7),
            life,
            ..Settings::for_tests()
        };
        Formation::new(Time(0), &settings, None)
    };
    let [mut zero, one, two] = [0, 1, 2].map(damaged);
    for other in [&one, &two] {
        let refusal = NotAdmitted::NoCluster { node: other.id, own: zero.id };
        assert_eq!(zero.admit(&other.hello()), Err(refusal), "C-34: each waits for a cluster");
    }
    assert_eq!(zero.create(None), None);
    // Nor does a new node form one with them.
    let mut new = node(0, 30, 3, None);
    assert_eq!(new.admit(&one.hello()), Err(NotAdmitted::HasCluster { node: one.id, own: new.id }));
    assert_eq!(new.create(None), None);
    let admits = |cluster| zero.admit(&Hello { cluster: ClusterId(cluster), ..node(1, 11, 3, None).hello() }).is_ok();
    assert_eq!([7, 8].map(admits), [true, false], "another cluster must not displace its leader");
}

#[test]
fn the_recent_answers_at_the_addresses_in_the_settings_choose_the_cluster_c32() {
    let caller = Hello { cluster: ClusterId(7), ..node(1, 11, 3, None).hello() };
    let admits_after = |answers: &[(&str, u64)], millis| {
        let mut empty = node(0, 30, 3, None);
        for (address, cluster) in answers {
            empty.cluster_answered(NOW, ClusterId(*cluster), (*address).to_owned());
        }
        empty.called(NOW + Span::millis(millis), &caller, &mut crate::replica::Effects::default());
        empty.admit(&caller).is_ok()
    };
    let other = ("a:2", 8);
    assert!(!admits_after(&[other], 0));
    assert!(!admits_after(&[other, ("b:2", 0)], 0), "a node without a cluster changes nothing");
    assert!(!admits_after(&[other], 6 * crate::limits::PEER_GREETING_MS), "the name has six silent addresses");
    assert!(admits_after(&[other], crate::limits::ANSWER_KEPT_MS), "the other cluster has been stopped");
    assert!(admits_after(&[other, ("a:2", 0)], 0), "its node has been emptied");
    assert!(admits_after(&[other, ("b:2", 7)], 0), "one address is outdated");
}

/// Counterexample: a retired cluster admits the disk within the second that passes before the node's own first call.
#[test]
fn an_empty_node_asks_before_it_accepts_a_cluster_that_has_admitted_it_c32() {
    let mut caller = Hello { cluster: ClusterId(7), ..node(1, 11, 3, None).hello() };
    caller.initial_members[0].incarnation = Incarnation(30);
    let admits_after = |answer: Option<u64>, seconds| {
        let mut empty = node(0, 30, 3, None);
        if let Some(cluster) = answer {
            empty.cluster_answered(NOW, ClusterId(cluster), "a:2".to_owned());
        }
        empty.called(NOW + Span::secs(seconds), &caller, &mut crate::replica::Effects::default());
        empty.admit(&caller).is_ok()
    };
    assert_eq!([admits_after(None, 1), admits_after(Some(7), 1), admits_after(None, 5)], [false, true, true]);
}

/// The node connected before the membership change, so it sends no new HELLO.
#[test]
fn a_connected_disk_that_is_no_member_any_more_waits_to_be_one_c33() {
    let identity = format_of_three();
    let (mut one, mut two) = (node(1, 11, 3, Some(&identity)), node(2, 12, 3, Some(&identity)));
    connect(&mut one, &mut two);
    assert_eq!(one.waits_now(NOW).count(), 0);
    let mut changed = Configuration::of(&identity);
    changed.voters[2].incarnation = Incarnation(99);
    let changed = Arc::new(changed);
    assert_eq!(one.set_configuration(&changed, &changed), []);
    let waiting: Vec<_> = one.waits_now(NOW + Span::secs(60)).map(|waiting| waiting.member.incarnation).collect();
    assert_eq!(waiting, [Incarnation(12)]);
}

/// Node `id` of three under etcd's flags, in the cluster with this id.
fn enrolled(id: u32, cluster: u64, record: Enrolment) -> Formation {
    let identity = ClusterIdentity { cluster: ClusterId(cluster), ..format_of_three() };
    let settings = Settings {
        id: NodeId(id),
        incarnation: Incarnation(10 + u64::from(id)),
        initial_members: vec![Member { client_address: String::new(), ..members(3).remove(id as usize) }],
        enrolment: Some(record),
        ..Settings::for_tests()
    };
    Formation::new(NOW, &settings, Some(identity))
}

#[test]
fn a_call_is_decoded_as_it_was_sent_c138() {
    let token = Some(Token(u32::MAX));
    let one = enrolled(1, 7, Enrolment { token, ..Enrolment::default() });
    for leader in [None, Some(0), Some(1), Some(2)] {
        let mut hello = one.hello();
        one.address(&mut hello, NodeId(2), leader.map(NodeId));
        let caller = Caller::of(&hello).expect("it lists itself");
        assert_eq!(Vec::from_iter(caller.others.iter().map(|member| member.id.0)), [2, 0]);
        assert_eq!((caller.is_leader, caller.token, caller.keeps_address), (leader == Some(1), token, false));
    }
}

#[test]
fn a_member_with_unchanged_flags_does_not_undo_an_update_of_its_address_c134() {
    let mut updated = Configuration::of(&format_of_three());
    updated.voters[1].peer_address = "updated:1".to_owned();
    let updated = Arc::new(updated);
    let own = members(3).remove(1).peer_address;
    for (flag, moves) in [(own.as_str(), false), ("former:1", true)] {
        let place = Some((ClusterId(7), NodeId(1)));
        let members = vec![(NodeId(1), own.clone())];
        let mut one =
            enrolled(1, 7, Enrolment { place, members, advertised: Some(flag.to_owned()), ..Enrolment::default() });
        one.enrolled.as_mut().expect("it is enrolled").flags.advertised = Some(own.clone());
        let mut zero = enrolled(0, 7, Enrolment::default());
        zero.set_configuration(&updated, &updated);
        zero.reached(&one.hello());
        assert_eq!(zero.moved().is_some(), moves, "{flag}");
    }
}

#[test]
fn a_member_calls_with_its_updated_address_before_it_restarts_c138() {
    let flag = Some(members(3).remove(1).peer_address);
    let mut one = enrolled(1, 7, Enrolment { advertised: flag.clone(), ..Enrolment::default() });
    one.enrolled.as_mut().expect("it is enrolled").flags.advertised = flag;
    let mut updated = Configuration::of(&format_of_three());
    updated.voters[1].peer_address = "updated:1".to_owned();
    let updated = Arc::new(updated);
    one.set_configuration(&updated, &updated);
    assert_eq!(Caller::of(&one.hello()).expect("it lists itself").address, "updated:1");
}

/// Makes `member` know that node 2 is at `address`.
fn update(member: &mut Formation, address: &str) {
    let mut updated = Configuration::of(&format_of_three());
    updated.voters[2].peer_address = address.to_owned();
    let updated = Arc::new(updated);
    member.set_configuration(&updated, &updated);
}

#[test]
fn an_updated_address_is_claimed_only_once_the_member_has_answered_there_c135() {
    let call = |member: &Formation, to| {
        let mut hello = member.hello();
        member.address(&mut hello, NodeId(to), None);
        Caller::of(&hello).expect("it lists itself")
    };
    let claims = |member: &Formation| call(member, 2).lists_disk(NodeId(2), Incarnation(12));
    let given = members(3).remove(2).peer_address;
    let mut zero = enrolled(0, 7, Enrolment::default());
    update(&mut zero, &given);
    update(&mut zero, "typo:1");
    zero.confirm_addresses(&[(NodeId(2), given.clone())]);
    assert!(!claims(&zero));

    let mut joiner = empty(1, true, None);
    joiner.take_place(&call(&zero, 1), Some(NodeId(1)));
    for (id, node) in [(0, &mut zero), (1, &mut joiner)] {
        let mut restarted = enrolled(id, 7, node.take_enrolment().expect("it has changed"));
        update(&mut restarted, "typo:1");
        assert!(!claims(&restarted), "node {id}");
    }

    update(&mut zero, &given);
    assert!(claims(&zero), "the update was undone");
    update(&mut zero, "new:1");
    zero.confirm_addresses(&[(NodeId(2), "new:1".to_owned())]);
    assert!(claims(&zero));
}

#[test]
fn only_the_member_itself_is_known_at_its_former_address_c122() {
    let given = members(3).remove(2).peer_address;
    let [mut zero, mut two] = [0, 2].map(|id| enrolled(id, 7, Enrolment::default()));
    for node in [&mut zero, &mut two] {
        update(node, &given);
        update(node, "typo:1");
    }
    let hello = two.hello();
    assert_eq!(zero.known_addresses(&hello), ["typo:1", given.as_str()]);
    let other_disk = Hello { incarnation: Incarnation(99), ..hello.clone() };
    let other_cluster = Hello { cluster: ClusterId(8), ..hello.clone() };
    let asks_to_move = enrolled(2, 7, Enrolment::default()).hello();
    assert!([other_disk, other_cluster, asks_to_move].iter().all(|hello| zero.known_addresses(hello).is_empty()));
    zero.confirm_addresses(&[(NodeId(2), "typo:1".to_owned())]);
    assert_eq!(zero.known_addresses(&hello), ["typo:1"]);
}

#[test]
fn a_restored_node_does_not_take_the_calling_cluster_for_retired_c137() {
    let mut restored = enrolled(0, 7, Enrolment { intent: Intent::Restored, ..Enrolment::default() });
    restored.incarnation = Incarnation(99);
    let one = enrolled(1, 8, Enrolment::default());
    let mut hello = one.hello();
    one.address(&mut hello, NodeId(0), None);
    let mut effects = crate::replica::Effects::default();
    restored.called(NOW, &hello, &mut effects);
    assert!(effects.warnings[0].contains("If it is in use, stop this node"), "{:?}", effects.warnings);
}

#[test]
fn a_mismatch_of_cluster_ids_is_logged_only_if_most_members_are_in_one_other_cluster_c139() {
    let is_logged = |record: Enrolment, clusters: &[u64]| {
        let mut zero = enrolled(0, 7, record);
        for (id, cluster) in (1..).zip(clusters) {
            let refusal =
                enrolled(id, *cluster, Enrolment::default()).admit(&zero.hello()).expect_err("another cluster");
            zero.turned_away(
                Some(NodeId(id)),
                ReceivedRefusal::decode(NodeId(0), Some(NodeId(id)), &refusal.to_string()),
            );
        }
        let Some(line) = zero.replaced_cluster() else { return false };
        assert!(line.contains("--initial-cluster-state=existing, and only then move"), "{line}");
        line.starts_with("ignored streaming request; ID mismatch")
    };
    assert!(is_logged(Enrolment::default(), &[8, 8]));
    assert!(!is_logged(Enrolment::default(), &[8]));
    assert!(!is_logged(Enrolment::default(), &[8, 9]));
    assert!(!is_logged(Enrolment { intent: Intent::Restored, ..Enrolment::default() }, &[8, 8]));
}

#[test]
fn a_stopped_sole_founder_is_told_how_to_keep_its_data_if_the_claim_is_a_mistake_c135() {
    let mut sole = enrolled(0, 7, Enrolment { intent: Intent::Founds, ..Enrolment::default() });
    sole.incarnation = Incarnation(99);
    let founder = Member { incarnation: sole.incarnation, ..members(1).remove(0) };
    sole.adopt(ClusterIdentity { cluster: ClusterId(7), members: vec![founder] });
    let one = enrolled(1, 8, Enrolment::default());
    let mut hello = one.hello();
    one.address(&mut hello, NodeId(0), None);
    sole.called(NOW, &hello, &mut crate::replica::Effects::default());
    let reason = sole.why_not_formed().expect("it has stopped");
    assert!(reason.contains("has this address by mistake, keep the data"), "{reason}");
}

/// Node `id` of four under etcd's flags, without data. It has no id if it joins.
fn empty(id: u32, joins: bool, token: Option<Token>) -> Formation {
    let all = members(4).into_iter().map(|member| Member { client_address: String::new(), ..member });
    let (own, others): (Vec<Member>, Vec<Member>) = all.partition(|member| member.id == NodeId(id));
    let mut settings = Settings { id: NodeId(id), incarnation: Incarnation(99), joins, ..Settings::for_tests() };
    settings.enrolment = Some(Enrolment::default());
    settings.initial_flags.token = token;
    settings.initial_flags.others = others.iter().map(|member| member.peer_address.clone()).collect();
    settings.initial_members = if joins { own } else { [own, others].concat() };
    Formation::new(NOW, &settings, None)
}

#[test]
fn an_empty_node_says_what_it_is_not_ready_for_c177() {
    let why = |joins| empty(2, joins, None).why_not_formed().expect("it has no cluster");
    assert!(why(true).contains("waiting for the call of a leader"), "{}", why(true));
    assert!(why(false).contains("founders are needed"), "{}", why(false));
}

#[test]
fn founders_with_and_without_the_history_of_etcd_say_so_c215() {
    let outline =
        storage::snapshot::ForeignOutline::new(protocol::Index(5), &Default::default(), Default::default(), 0);
    let mark = outline.continuation(&members(1), 77).identity.members[0].incarnation;
    let newer = restored(0, mark.0, 500);
    let older = restored(2, 78, 501);
    for refusal in [newer.admit(&older.hello()), older.admit(&newer.hello())] {
        let text = refusal.expect_err("refused").to_string();
        assert!(text.contains("node 0 has taken over from etcd with its history, and node 2 has not"), "{text}");
    }
}

#[test]
fn a_founder_says_that_its_directory_outranks_another_list_c134() {
    let mut founder = empty(2, false, None);
    let wait = |founder: &Formation| founder.wait().expect("it has no cluster").text;
    assert!(!wait(&founder).contains("outranks"), "{}", wait(&founder));
    founder.enrolled.as_mut().expect("it is enrolled").flags.others.clear();
    assert!(wait(&founder).contains("outranks --initial-cluster. To form a new, empty"), "{}", wait(&founder));
    founder.initial_members[0].incarnation = Incarnation(77);
    assert!(wait(&founder).contains("outranks --initial-cluster. For other founders, restore"), "{}", wait(&founder));
}

#[test]
fn an_empty_node_awaits_its_deployer_only_if_no_cluster_expects_it_c177() {
    let member = enrolled(0, 7, Enrolment { token: Some(Token(1)), ..Enrolment::default() });
    let ask = |mut node: Formation| {
        let refusal = member.admit(&node.hello()).expect_err("it has no data");
        node.turned_away(None, ReceivedRefusal::decode(refusal.node(), None, &refusal.to_string()));
        node
    };
    let call = |mut node: Formation| {
        let mut hello = member.hello();
        member.address(&mut hello, node.id, None);
        node.called(NOW, &hello, &mut crate::replica::Effects::default());
        node
    };
    assert!(!empty(3, true, None).awaits_deployer(), "no member has answered");
    assert!(ask(empty(3, true, None)).awaits_deployer(), "it was not added");
    assert!(!ask(empty(2, true, None)).awaits_deployer(), "it is listed, and no call arrives");
    assert!(!call(empty(2, true, None)).awaits_deployer());

    let founder = |token| empty(2, false, Some(Token(token)));
    assert!(founder(1).awaits_deployer());
    assert!(!ask(founder(1)).awaits_deployer(), "it has lost its data, and no call arrives");
    assert!(call(ask(founder(2))).awaits_deployer(), "the cluster is rebuilt host by host");
}

/// Counterexample: a retired node dials the addresses in its flags, and keeps displacing the leader that has its id.
#[test]
fn a_node_with_a_place_refuses_another_cluster_that_does_not_list_it_c138() {
    let mut node = empty(2, true, None);
    node.enrolled = Some(Enrolled::new(
        NOW,
        Enrolment { place: Some((ClusterId(7), NodeId(2))), ..Enrolment::default() },
        Default::default(),
        true,
        1,
    ));
    let admits = |cluster| node.admit(&enrolled(0, cluster, Enrolment::default()).hello()).is_ok();
    assert_eq!([7, 8].map(admits), [true, false]);
}

#[test]
fn a_new_token_alone_is_advised_only_if_it_frees_the_node_from_its_caller_c138() {
    for token in [None, Some(Token(1))] {
        let member = enrolled(0, 7, Enrolment { token, ..Enrolment::default() });
        let mut node = empty(2, true, None);
        let mut hello = member.hello();
        member.address(&mut hello, node.id, None);
        node.called(NOW, &hello, &mut crate::replica::Effects::default());
        let wait = node.wait().expect("it has no cluster").text;
        assert_eq!(wait.contains("must be stopped first"), token.is_none(), "{wait}");
    }
}

#[test]
fn a_member_names_the_way_out_once_most_voters_are_empty_c136() {
    let mut member = enrolled(0, 7, Enrolment::default());
    let without_id = |host| {
        let mut hello = Hello { node: NodeId(0), ..empty(host, true, None).hello() };
        hello.initial_members[0].id = NodeId(0);
        hello
    };
    assert_eq!(member.note_outdated(&without_id(1)), None);
    assert_eq!(member.note_outdated(&without_id(3)), None, "it is no member");
    assert!(member.note_outdated(&without_id(2)).is_some_and(|text| text.contains("--force-new-cluster")));
    assert!(member.refused(NOW, &without_id(2), Finding::new(Kind::Refused, "")), "status shows the refusal");
}

fn notes(formation: &Formation) -> Vec<String> {
    formation.findings().into_iter().map(|finding| finding.text).collect()
}
