//! Holds the sentences of the refusals against the facts that a refused node must read from them.

use protocol::cause::FindingCause;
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
            let advice = sent.causes.iter().find(|cause| matches!(cause, FindingCause::Advises { .. }));
            assert_eq!(phrases::advice(&sent.text).as_ref(), advice, "{}", sent.text);
            assert_eq!(ReceivedRefusal::decode(REFUSED, Some(REFUSING), &sent.text).facts, facts, "{}", sent.text);
        }
    }
}

/// A report about the cluster merges the findings of both nodes by their explanations.
#[test]
fn a_refused_node_shows_the_explanation_that_it_was_sent() {
    let explanation = |finding: &health::Finding| {
        finding.causes.iter().find_map(|cause| match cause {
            FindingCause::Refuses(refusal) | FindingCause::RefusedBy(refusal) => {
                Some((refusal.span, finding.text[refusal.why_at as usize..].to_owned()))
            }
            _ => None,
        })
    };
    for refusal in all_refusals() {
        let sent = refusal.finding(ConfiguredBy::Settings);
        let shown = ReceivedRefusal::decode(REFUSED, Some(REFUSING), &sent.text).finding;
        assert!(explanation(&sent).is_none_or(|why| Some(why) == explanation(&shown)), "{}", shown.text);
    }
    let shown = ReceivedRefusal::decode(REFUSED, Some(REFUSING), &NotAdmitted::NotAMember(REFUSED).to_string()).finding;
    assert_eq!(shown.text, "node 2 refuses this node: it is not a member of this cluster");
}
