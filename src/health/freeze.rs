//! Adapts the findings about a cluster to a freeze for `move back`, which refuses much that they advise (C-314).

use protocol::cause::Advice;
use protocol::reply::NodeStatus;

use crate::{Finding, Kind};

/// The warning of a frozen leader that hands over to a thawed majority.
pub const WRITABLE_AGAIN: &str = "writes will be accepted again, so a file from `raftkv move back` is outdated. Run \
                                  `raftkv move cancel` to end the freeze on this node too";
const END_PARTIAL: &str = "the other nodes are not frozen: first run `raftkv move cancel`, or repeat \
                           `raftkv move back` to go on with the move";
const END_BEFORE_ADMISSION: &str = "no new member or data directory is admitted meanwhile: finish `raftkv move back`, \
                                    or end the freeze with `raftkv move cancel`";

/// Leaves out the advice that a freeze refuses. A freeze of only some members comes first, because it stops writes
/// whenever one of them leads.
pub(crate) fn adapt(findings: &mut [Finding], statuses: &[&NodeStatus]) {
    let Some(place) = findings.iter().position(|finding| finding.kind == Kind::Frozen) else { return };
    let mut lacks_admission = false;
    for finding in findings.iter_mut() {
        if finding.advice().is_some_and(Advice::is_admission) {
            finding.hide_advice();
            lacks_admission = true;
        }
        finding.remedy = finding.kind.remedy_in_freeze().or(finding.remedy);
    }
    // A node without a cluster cannot be frozen.
    let is_thawed = |status: &&NodeStatus| status.cluster.0 != 0 && !findings[place].nodes.contains(&status.id.0);
    if statuses.iter().any(is_thawed) {
        findings[place].remedy = Some(END_PARTIAL);
        findings[..=place].rotate_right(1);
    } else if lacks_admission {
        findings[place].remedy = Some(END_BEFORE_ADMISSION);
    }
}

#[cfg(test)]
mod tests {
    use protocol::log_fetch::LogFetch;
    use protocol::reply::Role;
    use protocol::{ClusterId, NodeId};

    use super::*;
    use crate::{ARCHIVE_LAG_PREFIX, Node, judge};

    const FROZEN: (Kind, &str) = (Kind::Frozen, "frozen");

    fn node(id: u32, role: Role, own: &[(Kind, &str)]) -> Node {
        let mut status = NodeStatus { id: NodeId(id), cluster: ClusterId(1), role, ..NodeStatus::default() };
        let finding = |&(kind, text): &(Kind, &str)| Finding {
            causes: Vec::from_iter(protocol::phrases::advice(text)),
            ..Finding::new(kind, text)
        };
        Finding::report(own.iter().map(finding).collect(), &mut status);
        Node { id: Some(id), address: String::new(), status: Some(status), denied: None }
    }

    fn said(nodes: &[Node]) -> String {
        crate::summarise(&judge(nodes)).join("\n")
    }

    #[test]
    fn no_advice_is_given_that_the_freeze_refuses_c314() {
        let refusal = "refused node 1: its disk is new; start it with its original data directory. If that is lost, \
                       `raftkv member replace 1` admits the new one";
        let waits = "refused node 3: it is no member yet; on the leader's machine, `raftkv member add 3` admits it";
        let problems = [(Kind::Refused, refusal), (Kind::Refused, waits), (Kind::StateFull, "full"), FROZEN];
        let [thawed, frozen] = [3, 4].map(|count| said(&[node(0, Role::Leader, &problems[..count])]));
        for advice in ["member replace", "member add", "remove keys"] {
            assert!(thawed.contains(advice) && !frozen.contains(advice), "{advice}: {frozen}");
        }
        assert!(frozen.contains("its original data directory\n") && frozen.contains(END_BEFORE_ADMISSION), "{frozen}");
    }

    #[test]
    fn after_a_partial_cancel_the_cancel_comes_first_c314() {
        let first = |other: &[(Kind, &str)]| {
            let findings = judge(&[node(0, Role::Follower, &[FROZEN]), node(1, Role::Follower, other)]);
            (findings[0].kind, findings[0].remedy == Some(END_PARTIAL))
        };
        assert_eq!([first(&[]), first(&[FROZEN])], [(Kind::Frozen, true), (Kind::NoLeader, false)]);
    }

    #[test]
    fn an_archive_without_times_is_not_stale_under_a_frozen_leader_but_a_late_one_is_c314() {
        let is_stale = |own: &[(Kind, &str)], lag: u32| {
            let mut leader = node(0, Role::Leader, own);
            leader.status.as_mut().expect("a status").counters.push((format!("{ARCHIVE_LAG_PREFIX}a"), lag.into()));
            judge(&[leader]).iter().any(|finding| finding.kind == Kind::ArchiveStale)
        };
        assert!(is_stale(&[], LogFetch::NOT_RESTORABLE) && !is_stale(&[FROZEN], LogFetch::NOT_RESTORABLE));
        assert!(is_stale(&[FROZEN], 600));
    }
}
