//! Judges a pair, which is two voters with a witness (C-175).
//!
//! Each member knows only whether it could go on alone itself, and reports that as its [`Side`]. The pair tolerates a
//! failure only if both say so.

use protocol::cause::FindingCause;
use protocol::reply::{NodeStatus, Role};
use serde::Serialize;

use crate::voters::voters_of;
use crate::{Finding, Kind, Node, Voters};

/// Begins the status counter of a node that knows a witness. The location follows, and the value is
/// [`Side::takeover_epoch`], or 0.
const COUNTER_PREFIX: &str = "witness:";

/// One node's view of the witness.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Side {
    /// The witness as a user writes it. This is untrusted text.
    pub location: String,
    /// The present epoch, if the node could go on alone now. Epochs begin at 1.
    pub takeover_epoch: Option<u64>,
}

/// A cluster with a witness. It is a pair only while it has two voters, but keeps the witness with any number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PairStatus {
    /// The witness as a user writes it. This is untrusted text.
    pub location: String,
    pub voters: usize,
    /// A sole voter with a learner needs the witness at its start (C-388).
    #[serde(skip)]
    pub has_learner: bool,
    /// Either of two voters could go on without the other.
    pub fails_over: bool,
}

impl Side {
    /// Returns `None` if the node knows no witness.
    pub fn of(status: &NodeStatus) -> Option<Side> {
        status.counters.iter().find_map(|(name, epoch)| {
            let location = name.strip_prefix(COUNTER_PREFIX)?.to_owned();
            Some(Side { location, takeover_epoch: Some(*epoch).filter(|epoch| *epoch > 0) })
        })
    }

    /// Encodes the side for a status.
    pub fn counter(&self) -> (String, u64) {
        (format!("{COUNTER_PREFIX}{}", self.location), self.takeover_epoch.unwrap_or(0))
    }

    /// The line for a report about this node alone.
    pub fn line(&self) -> String {
        let verb = if self.takeover_epoch.is_some() { "could" } else { "could not" };
        format!("witness {}: this node {verb} take over now", self.location)
    }

    pub(crate) fn is_carrier(counter: &str) -> bool {
        counter.starts_with(COUNTER_PREFIX)
    }
}

impl PairStatus {
    /// Returns `None` unless the leader, or else the node with the newest log, knows a witness.
    pub fn of(nodes: &[Node]) -> Option<PairStatus> {
        let newest = best_informed(nodes)?;
        let location = Side::of(newest)?.location;
        let voters = voters_of(newest).len();
        let fails_over = voters == 2 && Voters::listed_by(newest, nodes).failures_tolerated() == Some(1);
        Some(PairStatus { location, voters, has_learner: newest.members.len() > voters, fails_over })
    }

    /// The line for a report about the cluster. The findings say why a pair does not fail over.
    pub fn line(&self) -> String {
        let state = match self.voters {
            _ if self.fails_over => "both nodes reach it; 1 further failure is tolerated".to_owned(),
            2 => "the pair does not fail over now".to_owned(),
            1 if self.has_learner => {
                "the only voter needs it to restart alone; no further failure is tolerated".to_owned()
            }
            1 => "not used while the cluster has one voter".to_owned(),
            count => format!("not used while the cluster has {count} voters"),
        };
        format!("witness {}: {state}", self.location)
    }
}

impl Finding {
    /// Whether only a cluster with a witness can have this finding.
    pub fn is_of_pair(&self) -> bool {
        matches!(self.kind, Kind::Alone | Kind::WitnessUnusable | Kind::NoFailover) || is_wait(self)
    }
}

/// The leader, or else the member with the newest log.
fn best_informed(nodes: &[Node]) -> Option<&NodeStatus> {
    let members = nodes.iter().filter(|node| node.has_cluster()).filter_map(|node| node.status.as_ref());
    members.max_by_key(|status| (status.role == Role::Leader, status.term, status.durable_index))
}

/// Warns of two voters without a witness, unless a node has a setting for one and so reports a problem. The remedies
/// need a leader.
pub(crate) fn missing_witness(nodes: &[Node], known: &[Finding]) -> Option<Finding> {
    let newest = best_informed(nodes)?;
    let has_leader = newest.role == Role::Leader || newest.leader.is_some();
    let lacks_witness = voters_of(newest).len() == 2 && Side::of(newest).is_none();
    let is_reported = known.iter().any(|finding| finding.kind == Kind::WitnessNotSet);
    if !has_leader || !lacks_witness || is_reported {
        return None;
    }
    Some(Finding::new(Kind::NoWitness, "two voters without a witness tolerate no failure"))
}

/// Whether the leader says why the witness of its setting is not set. A follower can only guess that.
pub(crate) fn does_leader_lack_witness(nodes: &[Node]) -> bool {
    let leaders = nodes.iter().filter_map(|node| node.status.as_ref()).filter(|status| status.role == Role::Leader);
    leaders.flat_map(Finding::reported).any(|finding| finding.kind == Kind::WitnessNotSet)
}

/// Whether a finding is a member's explanation of why it does not go on alone. It replaces the general advice about a
/// majority.
pub(crate) fn is_wait(finding: &Finding) -> bool {
    finding.kind == Kind::NoLeader && finding.causes.contains(&FindingCause::PairWaits)
}

/// Returns all such explanations.
pub(crate) fn waits(statuses: &[&NodeStatus]) -> Vec<Finding> {
    statuses.iter().copied().flat_map(Finding::reported).filter(is_wait).collect()
}

/// Keeps a pair from looking well while its members disagree, as they do until both have stored a change.
pub(crate) fn unconfirmed(nodes: &[Node], known: &[Finding]) -> Option<Finding> {
    let is_in_doubt = PairStatus::of(nodes).is_some_and(|pair| pair.voters == 2 && !pair.fails_over);
    let is_explained = known.iter().any(|finding| !finding.kind.is_warning());
    let text = "the nodes have not both confirmed that they could take over";
    if !is_in_doubt || is_explained {
        return None;
    }
    Some(Finding::new(Kind::NoFailover, text))
}

#[cfg(test)]
mod tests {
    use protocol::reply::MemberStatus;
    use protocol::{ClusterId, NodeId};

    use super::*;
    use crate::{impaired_counter, judge, learner_counter, summarise};

    fn node(id: u32, role: Role, takeover_epoch: Option<u64>) -> Node {
        let member = |id| MemberStatus { id: NodeId(id), connected: true, ..MemberStatus::default() };
        let status = NodeStatus {
            id: NodeId(id),
            cluster: ClusterId(1),
            role,
            members: vec![member(0), member(1)],
            counters: vec![Side { location: "s3://b/p".to_owned(), takeover_epoch }.counter()],
            ..NodeStatus::default()
        };
        Node { id: Some(id), address: String::new(), status: Some(status), denied: None }
    }

    fn status(node: &mut Node) -> &mut NodeStatus {
        node.status.as_mut().expect("a status")
    }

    #[test]
    fn a_pair_is_well_only_if_both_could_take_over_in_one_epoch_c175() {
        let judged = |change: fn(&mut NodeStatus), epoch| {
            let mut nodes = [node(0, Role::Leader, Some(4)), node(1, Role::Follower, epoch)];
            change(status(&mut nodes[1]));
            (PairStatus::of(&nodes).expect("a witness").fails_over, judge(&nodes).is_empty())
        };
        assert_eq!(judged(|_| {}, Some(4)), (true, true));
        assert_eq!([None, Some(3)].map(|epoch| judged(|_| {}, epoch)), [(false, false); 2]);
        assert_eq!(judged(|status| status.counters.clear(), Some(4)), (false, false));
        assert_eq!(judged(|status| status.counters.push((impaired_counter(1), 1)), Some(4)), (false, false));
        assert_eq!(judged(|status| status.members[0].connected = false, Some(4)), (false, false));
    }

    #[test]
    fn two_voters_without_a_witness_have_a_warning_or_else_the_best_reason_for_the_problem_c175() {
        let found = |reasons: [Option<&str>; 2]| {
            let mut nodes = [node(0, Role::Leader, None), node(1, Role::Follower, None)];
            for (node, reason) in nodes.iter_mut().zip(reasons) {
                status(node).counters.clear();
                let findings = reason.map(|text| Finding::new(Kind::WitnessNotSet, text));
                Finding::report(Vec::from_iter(findings), status(node));
            }
            Vec::from_iter(judge(&nodes).into_iter().map(|finding| (finding.kind, finding.nodes)))
        };
        assert_eq!(found([None, None]), [(Kind::NoWitness, vec![])]);
        assert_eq!(found([Some("the store fails"), Some("ask the leader")]), [(Kind::WitnessNotSet, vec![0])]);
        assert_eq!(found([None, Some("ask the leader")]), [(Kind::WitnessNotSet, vec![1])]);
    }

    #[test]
    fn the_witness_of_a_node_that_is_alone_is_not_called_unused_c388() {
        let mut leader = node(0, Role::Leader, None);
        status(&mut leader).counters.push((learner_counter(1), 1));
        let line = |leader: &Node| PairStatus::of(std::slice::from_ref(leader)).expect("a witness").line();
        assert!(line(&leader).contains("needs it to restart alone"));
        status(&mut leader).members.pop();
        assert!(line(&leader).contains("not used"));
    }

    #[test]
    fn a_members_own_advice_replaces_that_about_a_majority_unless_a_leader_answers() {
        let wait = "node 0 waits";
        let said = |other: Node| {
            let mut survivor = node(0, Role::Follower, None);
            Finding::report(
                vec![Finding::new(Kind::NoLeader, wait).because(FindingCause::PairWaits)],
                status(&mut survivor),
            );
            summarise(&judge(&[survivor, other]))
        };
        let mut empty = node(1, Role::Follower, None);
        status(&mut empty).cluster = ClusterId(0);
        assert_eq!(said(empty), [wait]);
        assert_eq!(said(Node { status: None, ..node(1, Role::Follower, None) })[0], wait);
        assert!(!said(node(1, Role::Leader, None)).concat().contains("waits"));
    }
}
