//! The texts in these tests are those that version 0.10.0 sends and reads, so they must not change.

use raftkv_protocol::cause::{Advice, FindingCause, RefusalSpan};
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
fn refusals_state_their_facts() {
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
fn the_senders_cluster_is_appended_and_taken_off() {
    let mut text = WAITS.to_owned();
    phrases::append_cluster(&mut text, ClusterId(0xb));
    assert_eq!(text, format!("{WAITS}. Refused by cluster 000000000000000b"));
    assert_eq!(phrases::take_cluster(&mut text), Some(ClusterId(0xb)));
    assert_eq!(phrases::take_cluster(&mut text), None);
    assert_eq!(text, WAITS);
}

#[test]
fn a_refusal_names_its_node_and_its_span() {
    for (text, span, why) in [
        (COPY, RefusalSpan::Indefinite, "its data directory"),
        (MISSING_START, RefusalSpan::ForNow, "its data directory"),
        (NO_ANSWER_YET, RefusalSpan::ForSeconds, "node 2 has no data"),
    ] {
        let explanation = &text[offset(text, why) as usize..];
        assert_eq!(phrases::split_refusal(text), Some((NodeId(1), span, explanation)));
    }
}

#[test]
fn the_advice_in_a_refusal_begins_with_its_clause() {
    let outdated = format!(
        "{OUTRUN}. Too many voters have outdated data for an election. Unless their latest data directories can be put \
         back, stop all members, and use `raftkv recover`"
    );
    for (text, advice, clause) in [
        (OUTRUN, Advice::ReplaceMember, ". If that is lost"),
        (WAITS, Advice::AddMember, "; on the leader's machine"),
        (NO_PLACE, Advice::AddMemberWithEtcdctl, "; `etcdctl"),
        (&outdated, Advice::Recover, ". Too many voters"),
    ] {
        let expected = FindingCause::Advises { advice, at: offset(text, clause) };
        assert_eq!(phrases::advice(text), Some(expected), "{text}");
    }
}
