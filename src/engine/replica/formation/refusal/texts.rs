//! The sentences of the refusals. Both nodes show them, so they name nodes by id and never say "this node".
//!
//! The refused node gets only the sentence, and reads its [`phrases`]. The tests hold them against the causes.

use std::fmt;

use health::{Finding, Kind};
use protocol::cause::{Advice, FindingCause, PeerRefusal, RefusalSpan};
use protocol::format::Hello;
use protocol::phrases::{self, NOT_ADDED, OF_CLUSTER, PERMANENT_REFUSAL};
use storage::snapshot::is_continuation;

use super::NotAdmitted;
use crate::replica::formation::is_known_by_url;

/// A node cannot tell from a HELLO whether its peer was restored, or has taken over from etcd.
const IN_A_MOVE: &str = "In a move from etcd, their files differ, as the lines with `etcd's data` in their logs show: start \
                         etcd again on every member, and move through a snapshot of the right one";
const LOST_IN_A_MOVE: &str = "In a move from etcd, give it etcd's data directory. If that is lost, stop all members, and \
                              start one that has data once with --force-new-cluster";

/// How the refused node is configured. A node under etcd's flags has none of raftkv's settings, so its remedies differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConfiguredBy {
    Settings,
    EtcdFlags,
}

impl NotAdmitted {
    /// The refusal of the sender of `hello`, as this node shows it. The sender gets its text.
    pub fn finding_for(&self, hello: &Hello) -> Finding {
        self.finding(if is_known_by_url(hello) { ConfiguredBy::EtcdFlags } else { ConfiguredBy::Settings })
    }

    pub(super) fn finding(&self, peer: ConfiguredBy) -> Finding {
        let span = self.span();
        let why = self.why(peer);
        let finding = match self.address() {
            Some(address) => {
                Finding::new(Kind::Refused, format!("refused the node at {}{span}: {why}", address.escape_debug()))
            }
            None => {
                let head = phrases::refusal_head(self.node(), span);
                let cause = FindingCause::Refuses(PeerRefusal::explained_after(&head, self.node(), span));
                Finding::new(Kind::Refused, head + &why).because(cause)
            }
        };
        match self.admission(peer) {
            Some((advice, clause)) => finding.advising(advice, &clause),
            None => finding,
        }
    }

    /// The address of a refused node that has no id yet.
    fn address(&self) -> Option<&str> {
        match self {
            NotAdmitted::NoPlace { address, .. } | NotAdmitted::NotFormed { address, .. } => Some(address),
            NotAdmitted::OtherFounders { theirs, .. } => Some(&theirs[0]),
            _ => None,
        }
    }

    fn span(&self) -> RefusalSpan {
        match self {
            NotAdmitted::NoAnswerYet { .. } => RefusalSpan::ForSeconds,
            NotAdmitted::NoPlace { is_listed: true, .. }
            | NotAdmitted::NotFormed { .. }
            | NotAdmitted::MissingStart(_) => RefusalSpan::ForNow,
            _ => RefusalSpan::Indefinite,
        }
    }

    /// The explanation, with any remedy but an admission.
    fn why(&self, peer: ConfiguredBy) -> String {
        let has_etcd_flags = peer == ConfiguredBy::EtcdFlags;
        match self {
            NotAdmitted::OwnNumber(_) if has_etcd_flags => {
                "it has reached itself, or a node with the same id; check that \
                 each URL in `etcdctl member list` and --initial-cluster leads to a member of its own"
                    .to_owned()
            }
            NotAdmitted::OwnNumber(_) => {
                "it connected to a node with the same id; each machine needs its own `id` and its \
                 own address in `peers`"
                    .to_owned()
            }
            NotAdmitted::NotAMember(_) => "it is not a member of this cluster".to_owned(),
            NotAdmitted::Waits(_) => "it is not a member of this cluster yet".to_owned(),
            NotAdmitted::Reserved(_) => {
                "it was added, and is admitted once the leader has reached its peer URL".to_owned()
            }
            NotAdmitted::NoId { address, .. } => format!(
                "the node here has no id yet. It takes one from a leader that has a member at {address}, the address \
                 of its --initial-advertise-peer-urls"
            ),
            NotAdmitted::NotNamed { address, .. } => {
                format!("the node at {address} has no data, and is meant for another cluster; its log says why")
            }
            NotAdmitted::NotInSettings { theirs, own, other, address, .. } => format!(
                "it belongs to cluster {:016x}, and the settings of the empty node {own} lead to cluster {:016x}, at \
                 {address}; stop the cluster that is retired, or correct `join` or `peers` and restart node {own}",
                theirs.0, other.0
            ),
            NotAdmitted::NoAnswerYet { own, .. } => {
                format!("node {own} has no data, and first asks the addresses in its settings for their cluster")
            }
            NotAdmitted::NoPlace { is_listed: false, .. } => {
                "it has no data, and the cluster has no member at that address".to_owned()
            }
            NotAdmitted::NoPlace { .. } => {
                "it has no data, and gets its id once a leader has called it at that address. If \
                 this lasts, check that the members can reach it there, and that they have a leader"
                    .to_owned()
            }
            NotAdmitted::NotFormed { .. } => {
                "it waits to be admitted to a cluster, and the node that it has dialled has none".to_owned()
            }
            NotAdmitted::OtherFounders { theirs, ours, .. } => format!(
                "its --initial-cluster has {}, and that of the node at {} has {}; all founders need the same peer \
                 URLs. {IN_A_MOVE}",
                theirs.join(", ").escape_debug(),
                ours[0],
                ours.join(", ")
            ),
            NotAdmitted::Outdated { node, absent } => format!(
                "its data directory is an old copy, and lacks what node {node} has acknowledged since{}",
                phrases::also_absent(absent)
            ),
            NotAdmitted::Removed(_) => "it was removed from the cluster".to_owned(),
            NotAdmitted::Replaced { by, absent, .. } => format!(
                "the cluster has replaced this data directory by a new one, disk {:016x}. The member's current data \
                 is in the new directory; if a volume was mounted late, it lies beneath the mount point{}",
                by.0,
                phrases::also_absent(absent)
            ),
            NotAdmitted::MissingStart(_) => {
                "its data directory has no record of one of the node's earlier runs, so it may \
                 be a copy or a backup. A leader elected without that node's vote will decide whether to admit it"
                    .to_owned()
            }
            NotAdmitted::Copy(node) => format!(
                "its data directory is a copy, and the original runs at the address of node {node}, unharmed. \
                 {PERMANENT_REFUSAL}. For a drill, use `raftkv snapshot restore` with other addresses"
            ),
            NotAdmitted::OldVersion(node) => format!(
                "node {node} runs a raftkv before 0.10.0, which cannot be in a cluster with this version. Either \
                 upgrade all nodes to 0.10.0 first, one at a time, or stop all nodes and start them with the newest version"
            ),
            NotAdmitted::LacksLevel { node, level } => format!(
                "the cluster has feature level {level}, which the raftkv of node {node} does not support. Upgrade \
                 node {node}"
            ),
            NotAdmitted::Outrun(node) => format!(
                "its data directory is a copy, or was restored from a backup, and lacks what node {node} has \
                 acknowledged since. {PERMANENT_REFUSAL}. Start the node with the directory that it last ran with"
            ),
            NotAdmitted::ShortLog(_) => {
                "its log lacks entries that it has acknowledged. If the log's end was damaged, the \
                 node gets a new copy by itself"
                    .to_owned()
            }
            NotAdmitted::Recovering(_) => {
                "its data was damaged; the leader will admit it again and send it a copy, which takes a few seconds"
                    .to_owned()
            }
            NotAdmitted::HasCluster { own, .. } => format!(
                "it belongs to a cluster and waits for a new copy of its data, and node {own} belongs to none; check \
                 the `data` setting of node {own}"
            ),
            NotAdmitted::NoCluster { own, .. } if has_etcd_flags => format!(
                "it is forming a new cluster, and node {own} waits to be admitted to an existing one; all founders need \
                 --initial-cluster-state=new from their first start"
            ),
            NotAdmitted::NoCluster { own, .. } => {
                format!("it belongs to no cluster, and node {own} waits to be admitted to one (--join)")
            }
            NotAdmitted::OtherMembers { difference, .. } => {
                format!("its --peers differ: {difference}; all nodes of a new cluster need the same list")
            }
            NotAdmitted::OtherBackup { node, theirs: None, own, .. } => format!(
                "it is a new node, and node {own} was restored from a backup; restore node {node} from the same file. \
                 {LOST_IN_A_MOVE}"
            ),
            NotAdmitted::OtherBackup { ours: None, own, .. } => format!(
                "it was restored from a backup, and node {own} is a new node; restore node {own} from the same file. \
                 {LOST_IN_A_MOVE}"
            ),
            NotAdmitted::OtherBackup { node, theirs: Some(theirs), own, ours: Some(ours) }
                if is_continuation(*theirs) != is_continuation(*ours) =>
            {
                let (with, without) = if is_continuation(*ours) { (own, node) } else { (node, own) };
                format!(
                    "node {with} has taken over from etcd with its history, and node {without} has not, because it was \
                     restored from a snapshot; start the same version of raftkv on etcd's data directory on every member"
                )
            }
            NotAdmitted::OtherBackup { own, .. } => format!(
                "it was restored from another snapshot than node {own}, or with another --bump-revision; restore both \
                 from the same file. {IN_A_MOVE}"
            ),
            NotAdmitted::OtherCluster { theirs, own, ours, .. } => {
                let remedy = match peer {
                    ConfiguredBy::Settings => "check `peers` and `data` on both",
                    ConfiguredBy::EtcdFlags => {
                        "check --data-dir and the peer URLs on both, and stop the one whose cluster is retired"
                    }
                };
                format!("{OF_CLUSTER} {:016x}, node {own} to {:016x}; {remedy}", theirs.0, ours.0)
            }
            NotAdmitted::NotRestored { node, theirs, own } => format!(
                "it belongs to cluster {:016x}, and node {own} was restored from a backup for a new one; to keep the \
                 present cluster, start node {own} with its original or an empty data directory. To go back to the \
                 backup, restore node {node} from the same file",
                theirs.0
            ),
            NotAdmitted::Restored(_) => {
                "it was restored from a backup for a new cluster; restore all nodes from the same \
                 file, or start it with its original or an empty data directory to keep the present cluster"
                    .to_owned()
            }
            NotAdmitted::OtherIncarnation { theirs, expected, .. } => format!(
                "its data directory (disk id {:016x}) is not the one that joined the cluster ({:016x}); start it with \
                 its original data directory",
                theirs.0, expected.0
            ),
        }
    }

    /// The advice to admit the refused node, and its clause.
    fn admission(&self, peer: ConfiguredBy) -> Option<(Advice, String)> {
        Some(match self {
            NotAdmitted::Waits(node) => (Advice::AddMember, format!("; `raftkv member add {node}` admits it")),
            NotAdmitted::NoPlace { is_listed: false, .. } => (Advice::AddMemberWithEtcdctl, format!("; {NOT_ADDED}")),
            NotAdmitted::Removed(_) if peer == ConfiguredBy::EtcdFlags => (
                Advice::AddMemberWithEtcdctl,
                "; to add it again, run `etcdctl member add`, and then start it with a new data directory".to_owned(),
            ),
            NotAdmitted::Removed(node) => (
                Advice::AddMember,
                format!(
                    "; to add it again, start it with an empty data directory and with the members in `peers` or \
                     `join`, and run `raftkv member add {node}`"
                ),
            ),
            NotAdmitted::Outrun(node) => (
                Advice::ReplaceMember,
                format!(
                    ". If that is lost, remove this one: `raftkv member replace {node}` then admits the new data \
                     directory"
                ),
            ),
            NotAdmitted::ShortLog(node) => (
                Advice::ReplaceMember,
                format!(
                    ". If its data directory is a copy, or was restored from a backup, start it with the original, or \
                     remove the directory: `raftkv member replace {node}` then admits the new data directory"
                ),
            ),
            NotAdmitted::OtherIncarnation { node, .. } => (
                Advice::ReplaceMember,
                format!(
                    ". If that is lost, `raftkv member replace {node}` admits the new one; without a majority, see \
                     `raftkv recover`"
                ),
            ),
            _ => return None,
        })
    }
}

/// The text for a node with raftkv's own settings.
impl fmt::Display for NotAdmitted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.finding(ConfiguredBy::Settings).text)
    }
}
