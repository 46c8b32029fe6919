//! Shows that the words of a finding decide nothing. Each incident is judged with several wordings.

use protocol::cause::{Advice, FindingCause, PeerRefusal, RefusalSpan};
use protocol::reply::{MemberStatus, NodeStatus, Role};
use protocol::{ClusterId, NodeId};

use crate::{Finding, Kind, LAST_TERM_COUNTER, Node, judge, summarise};

/// Makes the text of a finding, or of a part of one, from a label.
type Wording = fn(&str) -> String;

/// The first wording has none of the phrases of the real texts. The others put them where they are not true.
const WORDINGS: [Wording; 6] = [
    |label| format!("<{label}>"),
    |label| format!("no leader: <{label}>"),
    |label| format!("not connected: node 1 <{label}>"),
    |label| format!("refused node 7: <{label}>; `raftkv member add 7`"),
    |label| format!("node 7 refuses this node: <{label}>; member replace"),
    |label| format!("<{label}>. Too many voters have outdated data for an election"),
];

fn node(id: u32, role: Role, findings: Vec<Finding>) -> Node {
    let member = |id| MemberStatus { id: NodeId(id), ..MemberStatus::default() };
    let mut status = NodeStatus {
        id: NodeId(id),
        cluster: ClusterId(1),
        role,
        members: (0..3).map(member).collect(),
        counters: vec![(LAST_TERM_COUNTER.to_owned(), 1)],
        ..NodeStatus::default()
    };
    Finding::report(findings, &mut status);
    Node { id: Some(id), address: String::new(), status: Some(status), denied: None }
}

fn empty_node(id: u32) -> Node {
    let status = NodeStatus { id: NodeId(id), ..NodeStatus::default() };
    Node { status: Some(status), ..node(id, Role::Follower, Vec::new()) }
}

fn kinds(nodes: &[Node]) -> Vec<Kind> {
    judge(nodes).iter().map(|finding| finding.kind).collect()
}

fn said(nodes: &[Node]) -> String {
    summarise(&judge(nodes)).join("\n")
}

fn advising(words: Wording, kind: Kind, advice: Advice) -> Finding {
    Finding::new(kind, words("problem")).advising(advice, &words("advice"))
}

#[test]
fn a_lost_majority_hides_only_the_advice_to_replace() {
    for words in WORDINGS {
        let said = |advice| {
            let survivor = node(0, Role::Follower, vec![advising(words, Kind::Refused, advice)]);
            said(&[survivor, empty_node(1), empty_node(2)])
        };
        assert!(!said(Advice::ReplaceMember).contains("<problem>"));
        assert!(said(Advice::AddMember).contains("<problem>"));
        assert!(!said(Advice::AddMember).contains("best log"));
        assert!(said(Advice::Recover).contains("best log"));
    }
}

#[test]
fn a_freeze_cuts_only_the_advice_to_admit_c314() {
    for words in WORDINGS {
        let shown = |advice| {
            let own = vec![advising(words, Kind::Refused, advice), Finding::new(Kind::Frozen, words("frozen"))];
            let findings = judge(&[node(0, Role::Leader, own)]);
            findings.into_iter().find(|finding| finding.text.contains("<problem>")).expect("it is shown").text
        };
        assert_eq!(shown(Advice::ReplaceMember), words("problem"));
        assert_eq!(shown(Advice::AddMemberWithEtcdctl), words("problem"));
        assert_eq!(shown(Advice::Recover), words("problem") + &words("advice"));
    }
}

#[test]
fn an_outdated_address_comes_only_before_the_advice_to_add_c240() {
    for words in WORDINGS {
        let kinds = |advice| {
            let moved = Finding::new(Kind::AddressDiffers, words("moved"));
            kinds(&[node(0, Role::Leader, vec![advising(words, Kind::Refused, advice), moved])])
        };
        assert_eq!(kinds(Advice::AddMember), [Kind::AddressDiffers, Kind::Refused]);
        assert_eq!(kinds(Advice::ReplaceMember), [Kind::Refused, Kind::AddressDiffers]);
    }
}

#[test]
fn only_the_wait_of_a_pair_replaces_the_advice_about_a_majority() {
    for words in WORDINGS {
        let leaderless = Finding::new(Kind::NoLeader, words("wait"));
        let said = |finding| said(&[node(0, Role::Follower, vec![finding])]);
        assert_eq!(said(leaderless.clone().because(FindingCause::PairWaits)), words("wait"));
        assert!(said(leaderless).starts_with("no leader: 1 of 3 nodes answered"));
    }
}

#[test]
fn both_sides_of_a_refusal_become_one_paragraph_without_its_effects() {
    for words in WORDINGS {
        let side = |head: &str, peer, cause: fn(PeerRefusal) -> FindingCause| {
            let refusal = PeerRefusal::explained_after(&words(head), NodeId(peer), RefusalSpan::ForNow);
            let missing = FindingCause::NotConnected(vec![NodeId(peer)]);
            vec![
                Finding::new(Kind::Refused, words(head) + &words("why")).because(cause(refusal)),
                Finding::new(Kind::NotConnected, words(&format!("effect of {head}"))).because(missing),
            ]
        };
        let nodes = [
            node(0, Role::Leader, side("sent", 2, FindingCause::Refuses)),
            node(2, Role::Follower, side("received", 0, FindingCause::RefusedBy)),
        ];
        assert_eq!(said(&nodes), format!("node 0: refused node 2 for now: {}", words("why")));
    }
}

#[test]
fn an_offset_outside_the_text_or_inside_a_character_does_no_harm() {
    for at in [2, u32::MAX] {
        let refusal = PeerRefusal { peer: NodeId(1), span: RefusalSpan::Indefinite, why_at: at };
        let odd = Finding::new(Kind::Refused, "aä")
            .because(FindingCause::Refuses(refusal))
            .because(FindingCause::Advises { advice: Advice::AddMember, at });
        let said = said(&[node(0, Role::Leader, vec![odd, Finding::new(Kind::Frozen, "frozen")])]);
        assert!(said.contains("\nnode 0: a"), "{said}");
    }
}
