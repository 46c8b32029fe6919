//! The texts in these tests are those that version 0.9.0 sends. They never change.

use raftkv_protocol::cause::{Advice, FindingCause, PeerRefusal, RefusalSpan};
use raftkv_protocol::phrases::{self, RefusalFacts};
use raftkv_protocol::{ClusterId, NodeId};

const COPY: &str = "refused node 1: its data directory is a copy, and the original runs at the address of node 1, \
                    unharmed. That directory is refused for good. For a drill, use `raftkv snapshot restore` with other \
                    addresses";
const OUTRUN: &str = "refused node 1: its data directory is a copy, or was restored from a backup, and lacks what node 1 \
                      has acknowledged since. That directory is refused for good. Start the node with the directory that \
                      it last ran with. If that is lost, remove this one: `raftkv member replace 1` then admits the new \
                      data directory";
const NO_PLACE: &str = "refused the node at a:1: it has no data, and the cluster has no member at that address; \
                        `etcdctl member add` adds it";
const WAITS: &str = "refused node 3: it is not a member of this cluster yet; on the leader's machine, \
                     `raftkv member add 3` admits it";
const MISSING_START: &str = "refused node 1 for now: its data directory has no record of one of the node's earlier runs, \
                             so it may be a copy or a backup. A leader elected without that node's vote will decide \
                             whether to admit it";
const NO_ANSWER_YET: &str = "refused node 1 for a few seconds: node 2 has no data, and first asks the addresses in its \
                             settings for their cluster";

/// The offset of `words` in `text`.
fn offset(text: &str, words: &str) -> u32 {
    text.find(words).expect("the text has these words") as u32
}

#[test]
fn the_refusals_of_0_9_0_state_their_facts() {
    let plain = RefusalFacts { is_permanent: false, is_not_added: false, other_cluster: None };
    let permanent = RefusalFacts { is_permanent: true, ..plain };
    let of_cluster_b = RefusalFacts { other_cluster: Some(ClusterId(0xb)), ..plain };
    for (text, facts) in [
        (COPY, permanent),
        (OUTRUN, permanent),
        (WAITS, plain),
        (NO_PLACE, RefusalFacts { is_not_added: true, ..plain }),
        (
            "refused node 1: it belongs to cluster 000000000000000a, node 2 to 000000000000000b; check `peers` and \
             `data` on both",
            of_cluster_b,
        ),
        (
            "refused node 1: it belongs to cluster 000000000000000a, node 2 to 000000000000000b; check --data-dir and \
             the peer URLs on both, and stop the one whose cluster is retired",
            of_cluster_b,
        ),
        (
            "refused node 1: it belongs to cluster 000000000000000a, and node 2 was restored from a backup for a new \
             one; to keep the present cluster, start node 2 with its original or an empty data directory. To go back \
             to the backup, restore node 1 from the same file",
            plain,
        ),
        (
            "refused node 1: it belongs to cluster 000000000000000a, and the settings of the empty node 2 lead to \
             cluster 000000000000000b, at a:1; stop the cluster that is retired, or correct `join` or `peers` and \
             restart node 2",
            plain,
        ),
    ] {
        assert_eq!(RefusalFacts::of(text), facts, "{text}");
    }
}

#[test]
fn absent_members_are_read_up_to_the_end_of_their_sentence() {
    let absent = [NodeId(0), NodeId(12)];
    assert_eq!(phrases::also_absent(&absent), ". Also absent from the cluster: node 0, node 12");
    assert_eq!(phrases::absent_members(&format!("{COPY}{}. Start node 3", phrases::also_absent(&absent))), absent);
    assert_eq!(phrases::absent_members(COPY), []);
}

#[test]
fn the_senders_cluster_is_appended_as_0_9_0_does() {
    let mut text = WAITS.to_owned();
    phrases::append_cluster(&mut text, ClusterId(0xb));
    assert_eq!(text, format!("{WAITS}. Refused by cluster 000000000000000b"));
    assert_eq!(phrases::take_cluster(&mut text), Some(ClusterId(0xb)));
    assert_eq!(phrases::take_cluster(&mut text), None);
    assert_eq!(text, WAITS);
}

#[test]
fn the_refusals_in_a_status_of_0_9_0_name_their_nodes() {
    let refusal = |text: &str, peer, span, why| PeerRefusal { peer: NodeId(peer), span, why_at: offset(text, why) };
    for (text, span, why) in [
        (COPY, RefusalSpan::Indefinite, "its data directory"),
        (MISSING_START, RefusalSpan::ForNow, "its data directory"),
        (NO_ANSWER_YET, RefusalSpan::ForSeconds, "node 2 has no data"),
    ] {
        assert_eq!(phrases::causes_of_finding(text), [FindingCause::Refuses(refusal(text, 1, span, why))]);
        let shown = format!("node 2 refuses this node: {}", text.trim_start_matches("refused node 1: "));
        assert_eq!(phrases::causes_of_finding(&shown), [FindingCause::RefusedBy(refusal(&shown, 2, span, why))]);
    }
}

#[test]
fn the_advice_in_a_status_of_0_9_0_begins_with_its_clause() {
    let outdated = format!(
        "{OUTRUN}. Too many voters have outdated data for an election. Unless their latest data directories can be put \
         back, stop all members, and use `raftkv recover`"
    );
    let still_alone = "this node is still alone, because `peers` adds no members to a cluster that exists. To keep its \
                       data, run it with these `peers`, start node 1 with the same `peers` and no data, and run `raftkv \
                       member add 1`. To begin without data instead, stop it, move its data directory away, and start \
                       it again";
    for (text, advice, clause) in [
        (OUTRUN, Advice::ReplaceMember, ". If that is lost"),
        (WAITS, Advice::AddMember, "; on the leader's machine"),
        (NO_PLACE, Advice::AddMemberWithEtcdctl, "; `etcdctl"),
        (still_alone, Advice::AddMember, ". To keep its data"),
        (&outdated, Advice::Recover, ". Too many voters"),
    ] {
        let expected = FindingCause::Advises { advice, at: offset(text, clause) };
        assert_eq!(phrases::causes_of_finding(text).last(), Some(&expected), "{text}");
    }
}

#[test]
fn the_other_findings_of_0_9_0_have_their_causes() {
    let pair_waits = "no leader: node 0 waits for an answer of the witness. Start node 1";
    for (text, causes) in [
        (pair_waits, vec![FindingCause::PairWaits]),
        ("no leader for 2.0 s", vec![]),
        ("not connected: node 2", vec![FindingCause::NotConnected(vec![NodeId(2)])]),
        ("not connected: nodes 1, 12", vec![FindingCause::NotConnected(vec![NodeId(1), NodeId(12)])]),
        ("a member of the cluster refuses this node: it is not a member of this cluster", vec![]),
    ] {
        assert_eq!(phrases::causes_of_finding(text), causes, "{text}");
    }
}
