//! Holds the sentences of the refusals against the facts that a refused node must read from them.

use protocol::phrases::{self, RefusalFacts};

use super::texts::ConfiguredBy;
use super::*;

const REFUSED: NodeId = NodeId(1);
const REFUSING: NodeId = NodeId(2);

fn all_refusals() -> Vec<NotAdmitted> {
    use NotAdmitted::*;
    let (node, own) = (REFUSED, REFUSING);
    let (theirs, ours) = (ClusterId(0xa), ClusterId(0xb));
    let address = || "a:1".to_owned();
    let of_node = [OwnNumber, NotAMember, Waits, Reserved, Removed, MissingStart, Copy, OldVersion, Outrun, ShortLog];
    let mut all = Vec::from(of_node.map(|refusal| refusal(node)));
    all.extend([
        Recovering(node),
        Restored(node),
        NoId { node, address: address() },
        NotNamed { node, address: address() },
        NotInSettings { node, theirs, own, other: ours, address: address() },
        NoAnswerYet { node, own },
        NoPlace { node, address: address(), is_listed: false },
        NoPlace { node, address: address(), is_listed: true },
        NotFormed { node, address: address() },
        OtherFounders { node, theirs: vec![address()], ours: vec!["b:1".to_owned()] },
        Outdated { node, absent: vec![NodeId(0), NodeId(3)] },
        Replaced { node, by: Incarnation(7), absent: Vec::new() },
        LacksLevel { node, level: 11 },
        HasCluster { node, own },
        NoCluster { node, own },
        OtherCluster { node, theirs, own, ours },
        NotRestored { node, theirs, own },
        OtherIncarnation { node, theirs: Incarnation(7), expected: Incarnation(8) },
        OtherMembers { node, difference: "node 1 has no node 3".to_owned() },
        OtherBackup { node, theirs: None, own, ours: None },
    ]);
    all
}

#[test]
fn each_sentence_gives_the_refused_node_the_facts_of_its_refusal() {
    for refusal in all_refusals() {
        let facts = RefusalFacts {
            is_permanent: matches!(refusal, NotAdmitted::Copy(_) | NotAdmitted::Outrun(_)),
            is_not_added: matches!(refusal, NotAdmitted::NoPlace { is_listed: false, .. }),
            other_cluster: if let NotAdmitted::OtherCluster { ours, .. } = refusal { Some(ours) } else { None },
        };
        for peer in [ConfiguredBy::Settings, ConfiguredBy::EtcdFlags] {
            let sent = refusal.finding(peer);
            assert_eq!(phrases::causes_of_finding(&sent.text), sent.causes, "{}", sent.text);
            assert_eq!(ReceivedRefusal::decode(REFUSED, Some(REFUSING), &sent.text).facts, facts, "{}", sent.text);
        }
    }
}

/// A report about the cluster merges the findings of both versions.
#[test]
fn a_refused_node_shows_the_same_causes_as_one_of_0_9_0() {
    for refusal in all_refusals() {
        for (own, by) in [(REFUSED, Some(REFUSING)), (NodeId(9), Some(REFUSING)), (REFUSED, None)] {
            let shown = ReceivedRefusal::decode(own, by, &refusal.to_string()).finding;
            assert_eq!(phrases::causes_of_finding(&shown.text), shown.causes, "{}", shown.text);
        }
    }
    let shown = ReceivedRefusal::decode(REFUSED, Some(REFUSING), &NotAdmitted::NotAMember(REFUSED).to_string()).finding;
    assert_eq!(shown.text, "node 2 refuses this node: it is not a member of this cluster");
}
