//! Decodes a peer's refusal of this node.
//!
//! The wire format has only a reason code and a sentence, and released versions state three facts in the sentence
//! alone. Their phrases are therefore part of the peer protocol. The rest of the replica sees only the decoded facts.

use protocol::ClusterId;

pub(super) const PERMANENT_REFUSAL: &str = "That directory is refused for good";
pub(super) const NOT_ADDED: &str = "`etcdctl member add` adds it";
/// The two clusters follow, and the sender's is the last word before a semicolon.
pub(super) const OF_CLUSTER: &str = "it belongs to cluster";

/// A peer's refusal of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::replica) struct ReceivedRefusal {
    /// The message for the operator.
    pub text: String,
    /// This node must store the refusal (C-38). The reason code alone does not say so.
    pub is_permanent: bool,
    /// The peer's cluster does not list this node (C-177).
    pub is_not_added: bool,
    /// The peer's cluster, if it has refused this node for belonging to another one.
    pub other_cluster: Option<ClusterId>,
}

impl ReceivedRefusal {
    pub fn decode(text: String) -> ReceivedRefusal {
        ReceivedRefusal {
            is_permanent: text.contains(PERMANENT_REFUSAL),
            is_not_added: text.contains(NOT_ADDED),
            other_cluster: cluster_of_sender(&text),
            text,
        }
    }
}

fn cluster_of_sender(text: &str) -> Option<ClusterId> {
    let (_, clusters) = text.split_once(OF_CLUSTER)?;
    let (clusters, _) = clusters.split_once(';')?;
    let (_, senders) = clusters.rsplit_once(' ')?;
    u64::from_str_radix(senders, 16).ok().map(ClusterId)
}

#[cfg(test)]
mod tests {
    use protocol::NodeId;

    use super::*;
    use crate::replica::Refusal;

    #[test]
    fn released_and_current_sentences_have_the_same_meaning() {
        let node = NodeId(1);
        let own = NodeId(2);
        let theirs = ClusterId(0xa);
        let vectors = [
            (
                "refused node 1: its data directory is a copy, and the original runs at the address of node 1, \
                 unharmed. That directory is refused for good. For a drill, use `raftkv snapshot restore` with other \
                 addresses",
                Refusal::Copy(node),
                (true, false, None),
            ),
            (
                "refused node 1: its data directory is a copy, or was restored from a backup, and lacks what node 1 \
                 has acknowledged since. That directory is refused for good. Start the node with the directory that \
                 it last ran with. If that is lost, remove this one: `raftkv member replace 1` then admits the new \
                 data directory",
                Refusal::Outrun(node),
                (true, false, None),
            ),
            (
                "refused the node at a:1: it has no data, and the cluster has no member at that address; \
                 `etcdctl member add` adds it",
                Refusal::NoPlace { node, address: "a:1".to_owned(), is_listed: false },
                (false, true, None),
            ),
            (
                "refused node 1: it belongs to cluster 000000000000000a, node 2 to 000000000000000b; check `peers` \
                 and `data` on both",
                Refusal::OtherCluster { node, theirs, own, ours: ClusterId(0xb) },
                (false, false, Some(ClusterId(0xb))),
            ),
            (
                "refused node 1: it belongs to cluster 000000000000000a, and node 2 was restored from a backup for a \
                 new one; to keep the present cluster, start node 2 with its original or an empty data directory. To \
                 go back to the backup, restore node 1 from the same file",
                Refusal::NotRestored { node, theirs, own },
                (false, false, None),
            ),
        ];
        let under_etcd_flags = "it belongs to cluster 000000000000000a, node 2 to 000000000000000b; check --data-dir";
        assert_eq!(cluster_of_sender(under_etcd_flags), Some(ClusterId(0xb)));
        let of_a_third = "it belongs to cluster 000000000000000a, and the settings of the empty node 2 lead to cluster \
                          000000000000000b, at a:1; stop the cluster that is retired";
        assert_eq!(cluster_of_sender(of_a_third), None);
        for (released, current, meaning) in vectors {
            for text in [released.to_owned(), current.to_string()] {
                let found = ReceivedRefusal::decode(text);
                assert_eq!((found.is_permanent, found.is_not_added, found.other_cluster), meaning, "{}", found.text);
            }
        }
    }
}
