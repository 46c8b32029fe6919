//! Recognises the facts that a REFUSAL has only as text. No other code reads a node's sentences.
//!
//! The phrases that [`RefusalFacts`], [`absent_members`] and [`take_cluster`] look for are part of the peer protocol. A
//! sender writes them with the constants and functions of this module.

use crate::cause::{Advice, FindingCause, RefusalSpan};
use crate::{ClusterId, NodeId};

/// The refused node must store the refusal.
pub const PERMANENT_REFUSAL: &str = "That directory is refused for good";
/// The sender's cluster does not list the refused node.
pub const NOT_ADDED: &str = "`etcdctl member add` adds it";
/// The two clusters follow, and the sender's is the last word before a semicolon.
pub const OF_CLUSTER: &str = "it belongs to cluster";

const REFUSED_NODE: &str = "refused node ";
const SENT_BY_CLUSTER: &str = ". Refused by cluster ";
const ALSO_ABSENT: &str = ". Also absent from the cluster: ";
const NO_CURRENT_MAJORITY: &str = ". Too many voters have outdated data for an election";
/// The commands that stand for each admission. The first that a text has decides.
const ADMISSIONS: [(&str, Advice); 3] = [
    ("member replace", Advice::ReplaceMember),
    ("`raftkv member add", Advice::AddMember),
    ("member add", Advice::AddMemberWithEtcdctl),
];

/// The facts in the text of a REFUSAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefusalFacts {
    /// The refused node must store the refusal. The reason code alone does not say so.
    pub is_permanent: bool,
    /// The sender's cluster does not list the refused node.
    pub is_not_added: bool,
    /// The sender's cluster, if it has refused the node for belonging to another one.
    pub other_cluster: Option<ClusterId>,
}

impl RefusalFacts {
    /// Reads the text of a REFUSAL.
    pub fn of(text: &str) -> RefusalFacts {
        RefusalFacts {
            is_permanent: text.contains(PERMANENT_REFUSAL),
            is_not_added: text.contains(NOT_ADDED),
            other_cluster: other_cluster(text),
        }
    }
}

/// The words of a REFUSAL before its explanation, if it names the refused node by id.
pub fn refusal_head(refused: NodeId, span: RefusalSpan) -> String {
    format!("{REFUSED_NODE}{refused}{span}: ")
}

/// Undoes [`refusal_head`], and also returns the explanation.
pub fn split_refusal(text: &str) -> Option<(NodeId, RefusalSpan, &str)> {
    let rest = text.strip_prefix(REFUSED_NODE)?;
    let (id, _) = rest.split_once([' ', ':'])?;
    let refused = node_id(id)?;
    RefusalSpan::ALL.into_iter().find_map(|span| {
        let why = text.strip_prefix(&refusal_head(refused, span))?;
        Some((refused, span, why))
    })
}

/// The sentence of a REFUSAL that names the other members which the sender lacks. It is empty if there are none.
pub fn also_absent(members: &[NodeId]) -> String {
    if members.is_empty() {
        return String::new();
    }
    let names = Vec::from_iter(members.iter().map(|id| format!("node {id}")));
    format!("{ALSO_ABSENT}{}", names.join(", "))
}

/// The members that [`also_absent`] has named in the text of a REFUSAL.
pub fn absent_members(text: &str) -> Vec<NodeId> {
    let Some((_, rest)) = text.split_once(ALSO_ABSENT) else { return Vec::new() };
    let names = rest.split_once('.').map_or(rest, |(names, _)| names);
    names.split([' ', ',']).filter_map(node_id).collect()
}

/// Appends the sender's cluster id to the text of a REFUSAL.
pub fn append_cluster(text: &mut String, cluster: ClusterId) {
    *text += &format!("{SENT_BY_CLUSTER}{:016x}", cluster.0);
}

/// Undoes [`append_cluster`].
pub fn take_cluster(text: &mut String) -> Option<ClusterId> {
    let (rest, id) = text.rsplit_once(SENT_BY_CLUSTER)?;
    let cluster = cluster_id(id)?;
    text.truncate(rest.len());
    Some(cluster)
}

/// The way out at the end of a REFUSAL.
pub fn advice(text: &str) -> Option<FindingCause> {
    // The advice to recover is appended to a refusal, and overrules the advice in it.
    if let Some((before, _)) = text.split_once(NO_CURRENT_MAJORITY) {
        return Some(FindingCause::advice_after(before, Advice::Recover));
    }
    let (command, advice) = ADMISSIONS.iter().find_map(|(words, advice)| Some((text.find(words)?, *advice)))?;
    let clause = [". ", "; "].iter().filter_map(|end| text[..command].rfind(end)).max();
    Some(FindingCause::advice_after(&text[..clause.unwrap_or(text.len())], advice))
}

fn other_cluster(text: &str) -> Option<ClusterId> {
    let (_, clusters) = text.split_once(OF_CLUSTER)?;
    let (clusters, _) = clusters.split_once(';')?;
    let (_, senders) = clusters.rsplit_once(' ')?;
    cluster_id(senders)
}

fn node_id(word: &str) -> Option<NodeId> {
    word.parse().ok().map(NodeId)
}

fn cluster_id(word: &str) -> Option<ClusterId> {
    u64::from_str_radix(word, 16).ok().map(ClusterId)
}
