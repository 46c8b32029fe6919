//! The sentences of the refusals. Peers decode some of their phrases, which [`super::received`] lists.

use std::fmt;

use protocol::format::Hello;
use storage::snapshot::is_continuation;

use super::Refusal;
use super::received::{NOT_ADDED, OF_CLUSTER, PERMANENT_REFUSAL};
use crate::replica::formation::is_known_by_url;

/// A node cannot tell from a HELLO whether its peer was restored, or has taken over from etcd.
const IN_A_MOVE: &str = "In a move from etcd, their files differ, as the lines with `etcd's data` in their logs show: start \
                         etcd again on every member, and move through a snapshot of the right one";
const LOST_IN_A_MOVE: &str = "In a move from etcd, give it etcd's data directory. If that is lost, stop all members, and \
                              start one that has data once with --force-new-cluster";

impl Refusal {
    /// The message for the sender of `hello`. A node under etcd's flags has none of raftkv's settings, so its remedies
    /// differ.
    pub fn text_for(&self, hello: &Hello) -> String {
        let why = match self {
            _ if !is_known_by_url(hello) => return self.to_string(),
            Refusal::OwnNumber(_) => "it has reached itself, or a node with the same id; check that each URL in \
                                      `etcdctl member list` and --initial-cluster leads to a member of its own"
                .to_owned(),
            Refusal::Removed(_) => {
                "it was removed from the cluster; to add it again, run `etcdctl member add`, and then \
                                    start it with a new data directory"
                    .to_owned()
            }
            Refusal::NoCluster { own, .. } => format!(
                "it is forming a new cluster, and node {own} waits to be admitted to an existing one; all founders need \
                 --initial-cluster-state=new from their first start"
            ),
            Refusal::OtherCluster { theirs, own, ours, .. } => format!(
                "{OF_CLUSTER} {:016x}, node {own} to {:016x}; check --data-dir and the peer URLs on both, and \
                 stop the one whose cluster is retired",
                theirs.0, ours.0
            ),
            _ => return self.to_string(),
        };
        format!("refused node {}: {why}", self.node())
    }
}

/// Both nodes show this text, so it names nodes by id and never says "this node".
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::OwnNumber(node) => write!(
                f,
                "refused node {node}: it connected to a node with the same id; each machine needs its own `id` and \
                 its own address in `peers`"
            ),
            Refusal::NotAMember(node) => write!(f, "refused node {node}: it is not a member of this cluster"),
            Refusal::Waits(node) => write!(
                f,
                "refused node {node}: it is not a member of this cluster yet; on the leader's machine, \
                 `raftkv member add {node}` admits it"
            ),
            Refusal::Reserved(node) => {
                write!(f, "refused node {node}: it was added, and is admitted once the leader has reached its peer URL")
            }
            Refusal::NoId { node, address } => write!(
                f,
                "refused node {node}: the node here has no id yet. It takes one from a leader that has a member at \
                 {address}, the address of its --initial-advertise-peer-urls"
            ),
            Refusal::NotNamed { node, address } => write!(
                f,
                "refused node {node}: the node at {address} has no data, and is meant for another cluster; its log \
                 says why"
            ),
            Refusal::NotInSettings { node, theirs, own, other, address } => write!(
                f,
                "refused node {node}: it belongs to cluster {:016x}, and the settings of the empty node {own} lead to \
                 cluster {:016x}, at {address}; stop the cluster that is retired, or correct `join` or `peers` and \
                 restart node {own}",
                theirs.0, other.0
            ),
            Refusal::NoAnswerYet { node, own } => write!(
                f,
                "refused node {node} for a few seconds: node {own} has no data, and first asks the addresses in its \
                 settings for their cluster"
            ),
            Refusal::NoPlace { address, is_listed: false, .. } => write!(
                f,
                "refused the node at {}: it has no data, and the cluster has no member at that address; {NOT_ADDED}",
                address.escape_debug()
            ),
            Refusal::NoPlace { address, .. } => write!(
                f,
                "refused the node at {} for now: it has no data, and gets its id once a leader has called it at that \
                 address. If this lasts, check that the members can reach it there, and that they have a leader",
                address.escape_debug()
            ),
            Refusal::NotFormed { address, .. } => write!(
                f,
                "refused the node at {} for now: it waits to be admitted to a cluster, and the node that it has \
                 dialled has none",
                address.escape_debug()
            ),
            Refusal::OtherFounders { theirs, ours, .. } => write!(
                f,
                "refused the node at {}: its --initial-cluster has {}, and that of the node at {} has {}; all \
                 founders need the same peer URLs. {IN_A_MOVE}",
                theirs[0].escape_debug(),
                theirs.join(", ").escape_debug(),
                ours[0],
                ours.join(", ")
            ),
            Refusal::Outdated(node) => write!(
                f,
                "refused node {node}: its data directory is an old copy, and lacks what node {node} has acknowledged \
                 since"
            ),
            Refusal::Removed(node) => write!(
                f,
                "refused node {node}: it was removed from the cluster; to add it again, start it with an empty data \
                 directory and with the members in `peers` or `join`, and run `raftkv member add {node}` on the \
                 leader's machine"
            ),
            Refusal::Replaced { node, by } => write!(
                f,
                "refused node {node}: the cluster has replaced this data directory by a new one, disk {:016x}. The \
                 member's current data is in the new directory; if a volume was mounted late, it lies beneath the \
                 mount point",
                by.0
            ),
            Refusal::MissingStart(node) => write!(
                f,
                "refused node {node} for now: its data directory has no record of one of the node's earlier runs, so \
                 it may be a copy or a backup. A leader elected without that node's vote will decide whether to admit \
                 it"
            ),
            Refusal::Copy(node) => write!(
                f,
                "refused node {node}: its data directory is a copy, and the original runs at the address of node \
                 {node}, unharmed. {PERMANENT_REFUSAL}. For a drill, use `raftkv snapshot restore` with other \
                 addresses"
            ),
            Refusal::OldVersion(node) => write!(
                f,
                "refused node {node}: node {node} runs a raftkv before 0.9.0, which cannot be in a cluster with a later \
                 one. Either upgrade all nodes to 0.9.0 first, one at a time, or stop all nodes and start them with the \
                 newest version"
            ),
            Refusal::LacksLevel { node, level } => write!(
                f,
                "refused node {node}: the cluster has feature level {level}, which the raftkv of node {node} does not \
                 support. Upgrade node {node}"
            ),
            Refusal::Outrun(node) => write!(
                f,
                "refused node {node}: its data directory is a copy, or was restored from a backup, and lacks what \
                 node {node} has acknowledged since. {PERMANENT_REFUSAL}. Start the node with the directory that it \
                 last ran with. If that is lost, remove this one: `raftkv member replace {node}` then admits the new \
                 data directory"
            ),
            Refusal::ShortLog(node) => write!(
                f,
                "refused node {node}: its log lacks entries that it has acknowledged. If the log's end was damaged, \
                 the node gets a new copy by itself. If its data directory is a copy, or was restored from a backup, \
                 start it with the original, or remove the directory: `raftkv member replace {node}` then admits the \
                 new data directory"
            ),
            Refusal::Recovering(node) => write!(
                f,
                "refused node {node}: its data was damaged; the leader will admit it again and send it a copy, which \
                 takes a few seconds"
            ),
            Refusal::HasCluster { node, own } => write!(
                f,
                "refused node {node}: it belongs to a cluster and waits for a new copy of its data, and node {own} \
                 belongs to none; check the `data` setting of node {own}"
            ),
            Refusal::NoCluster { node, own } => write!(
                f,
                "refused node {node}: it belongs to no cluster, and node {own} waits to be admitted to one (--join)"
            ),
            Refusal::OtherMembers { node, difference } => write!(
                f,
                "refused node {node}: its --peers differ: {difference}; all nodes of a new cluster need the same list"
            ),
            Refusal::OtherBackup { node, theirs: None, own, .. } => write!(
                f,
                "refused node {node}: it is a new node, and node {own} was restored from a backup; restore node \
                 {node} from the same file. {LOST_IN_A_MOVE}"
            ),
            Refusal::OtherBackup { node, ours: None, own, .. } => write!(
                f,
                "refused node {node}: it was restored from a backup, and node {own} is a new node; restore node \
                 {own} from the same file. {LOST_IN_A_MOVE}"
            ),
            Refusal::OtherBackup { node, theirs: Some(theirs), own, ours: Some(ours) }
                if is_continuation(*theirs) != is_continuation(*ours) =>
            {
                let (with, without) = if is_continuation(*ours) { (own, node) } else { (node, own) };
                write!(
                    f,
                    "refused node {node}: node {with} has taken over from etcd with its history, and node {without} has \
                     not, because it was restored from a snapshot; start the same version \
                     of raftkv on etcd's data directory on every member"
                )
            }
            Refusal::OtherBackup { node, own, .. } => write!(
                f,
                "refused node {node}: it was restored from another snapshot than node {own}, or with another \
                 --bump-revision; restore both from the same file. {IN_A_MOVE}"
            ),
            Refusal::OtherCluster { node, theirs, own, ours } => write!(
                f,
                "refused node {node}: {OF_CLUSTER} {:016x}, node {own} to {:016x}; check `peers` and `data` \
                 on both",
                theirs.0, ours.0
            ),
            Refusal::NotRestored { node, theirs, own } => write!(
                f,
                "refused node {node}: it belongs to cluster {:016x}, and node {own} was restored from a backup for a \
                 new one; to keep the present cluster, start node {own} with its original or an empty data directory. \
                 To go back to the backup, restore node {node} from the same file",
                theirs.0
            ),
            Refusal::Restored(node) => write!(
                f,
                "refused node {node}: it was restored from a backup for a new cluster; restore all nodes from the \
                 same file, or start it with its original or an empty data directory to keep the present cluster"
            ),
            Refusal::OtherIncarnation { node, theirs, expected } => write!(
                f,
                "refused node {node}: its data directory (disk id {:016x}) is not the one that joined the cluster \
                 ({:016x}); start it with its original data directory. If that is lost, `raftkv member replace \
                 {node}` on the leader's machine admits the new one; without a majority, see `raftkv recover`",
                theirs.0, expected.0
            ),
        }
    }
}
