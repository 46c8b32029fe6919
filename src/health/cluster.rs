//! Derives the findings about a cluster from the statuses of its nodes.

use std::collections::BTreeMap;

use protocol::cause::Advice;
use protocol::fitness::DEFAULT_PRIORITY;
use protocol::log_fetch::LogFetch;
use protocol::reply::{MemberStatus, NodeStatus, Role};

use crate::finding::named;
use crate::voters::voters_of;
use crate::{Finding, Kind, Peer, impaired_counter, pair, peers_difference};

/// The number of entries that a healthy node may lag. Some lag is normal, because the nodes are not polled at the same moment.
const BEHIND_MAX: u64 = 10_000;

/// The status counter of a node that is open to everyone. It is not a note, because earlier clients take a note that
/// they do not know for a problem.
pub const OPEN_COUNTER: &str = "open_to_everyone";
/// The same for a node whose rate limits have recently delayed a request.
pub const LIMITED_COUNTER: &str = "rate_limited";
/// The same for a node that was restored from a backup, and has not formed its cluster yet.
pub const RESTORED_COUNTER: &str = "restored_founder";
/// The status counter with the term of the last entry in the log. Only a node without a leader has it.
pub const LAST_TERM_COUNTER: &str = "last_log_term";
/// The status counter with the leader's commit index. Only a node whose log lacks committed entries has it.
pub const LEADER_COMMIT_COUNTER: &str = "leader_commit_index";
/// The status counter with a node's estimate of the log time.
pub const LOG_TIME_COUNTER: &str = "log_time_ms";
/// The status counter of a node that knows of no majority whose disks store entries.
pub const CANNOT_COMMIT_COUNTER: &str = "cannot_commit";
/// The status counter with a node's leader priority, unless that is the default.
pub const PRIORITY_COUNTER: &str = "leader_priority";
/// The status counter with a node's `--quota-backend-bytes`, unless that is etcd's default. It is 0 for no quota.
pub const QUOTA_COUNTER: &str = "etcd_quota_backend_bytes";

/// The name of the status counter by which a node says that a member does not listen at its client address.
pub fn unreachable_counter(node: u32) -> String {
    format!("unreachable_node_{node}")
}

/// Begins the status counters with the lags of archives in seconds. The archive's name follows.
pub const ARCHIVE_LAG_PREFIX: &str = "archive_lag_seconds:";
/// An archive that is further behind is stale. That of an idle cluster advances only once a minute.
pub const ARCHIVE_LAG_MS_MAX: u64 = 300_000;

/// A node as a client sees it.
#[derive(Clone, Debug)]
pub struct Node {
    /// The node id, or `None` if no member list contains the address.
    pub id: Option<u32>,
    /// The address at which the node was queried.
    pub address: String,
    /// The node's status, or `None` if it did not return one.
    pub status: Option<NodeStatus>,
    /// The reason, if the node denied this client access.
    pub denied: Option<String>,
}

impl Node {
    /// Returns the node id, or the address if the id is unknown.
    pub fn name(&self) -> String {
        self.id.map_or_else(|| self.address.clone(), |id| id.to_string())
    }

    /// The node's role, or the reason why it has none.
    pub fn role(&self) -> &'static str {
        match self.status.as_ref().map(|status| status.role) {
            None if self.denied.is_some() => "denied",
            None => "down",
            Some(Role::Leader) => "leader",
            Some(Role::Follower) => "follower",
            Some(Role::Candidate) => "candidate",
            Some(Role::Learner) => "learner",
        }
    }

    /// The node's leader priority, if it answers.
    pub fn leader_priority(&self) -> Option<u64> {
        let counter = self.status.as_ref()?.counters.iter().find(|(name, _)| name == PRIORITY_COUNTER);
        Some(counter.map_or(DEFAULT_PRIORITY.into(), |(_, priority)| *priority))
    }

    /// Whether the node answers and belongs to a cluster.
    pub fn has_cluster(&self) -> bool {
        self.status.as_ref().is_some_and(is_formed)
    }
}

/// Returns all findings, most severe first, unless one remedy needs another before it. An empty list means that the
/// cluster is healthy.
pub fn judge(nodes: &[Node]) -> Vec<Finding> {
    let statuses: Vec<&NodeStatus> = nodes.iter().filter_map(|node| node.status.as_ref()).collect();
    let waits = pair::waits(&statuses);
    let mut findings: Vec<Finding> = match leaderless(nodes, &statuses) {
        // A member of a pair needs no majority, and knows best what it waits for.
        Some(_) if !waits.is_empty() => waits,
        general => general.into_iter().chain(lost_majority(&statuses)).collect(),
    };
    findings.extend(silent(nodes, &statuses).into_iter().chain(differing_peers(&statuses)));
    findings.extend(best_log(&statuses).into_iter().chain(stopped_writes(&statuses)));
    for status in &statuses {
        let text = match behind(nodes, status) {
            Some(entries) if entries > BEHIND_MAX => format!("catching up, {entries} entries behind"),
            None if is_formed(status) && committed(nodes) > BEHIND_MAX => {
                "catching up, no entry is applied yet".to_owned()
            }
            _ => continue,
        };
        findings.push(Finding::new(Kind::CatchingUp, text).of(status.id));
    }
    let mut reported: Vec<Finding> = Vec::new();
    for status in &statuses {
        for own in Finding::reported(status).into_iter().filter(|own| !is_explained(own, status, nodes, &findings)) {
            let own = if status.role == Role::Learner { own.of_learner() } else { own };
            match reported.iter_mut().find(|other| (&other.text, other.remedy) == (&own.text, own.remedy)) {
                Some(other) => other.nodes.push(status.id.0),
                None => reported.push(own),
            }
        }
    }
    findings.extend(reported);
    findings.extend(lagging(&statuses, &findings));
    if findings.is_empty() && !statuses.iter().copied().any(is_formed) {
        findings.push(Finding::new(Kind::NotFormed, "the cluster is not formed yet"));
    }
    findings.extend(pair::unconfirmed(nodes, &findings));
    findings.extend(pair::missing_witness(nodes, &findings));
    findings.extend(crate::settings::findings(&statuses).into_iter().chain(flagged(&statuses)));
    findings.extend(crate::revocations::differences(&statuses));
    findings.extend(stale_archives(nodes, &statuses));
    findings.sort_by_key(|finding| finding.kind);
    crate::freeze::adapt(&mut findings, &statuses);
    put_move_before_admission(&mut findings);
    findings
}

/// Lists an outdated address before the first advice to add a member, which is refused while a sole member has one
/// (C-240).
fn put_move_before_admission(findings: &mut [Finding]) {
    let advises_adding = |finding: &Finding| finding.advice() == Some(Advice::AddMember);
    let Some(add) = findings.iter().position(advises_adding) else { return };
    if let Some(distance) = findings[add..].iter().position(|finding| finding.kind == Kind::AddressDiffers) {
        findings[add..=add + distance].rotate_right(1);
    }
}

/// Returns the lag of each archive in seconds. An archiver reports to one node at a time, so the least is the newest.
pub fn archive_lags(nodes: &[Node]) -> BTreeMap<&str, u64> {
    let mut lags = BTreeMap::<&str, u64>::new();
    for (counter, lag) in nodes.iter().filter_map(|node| node.status.as_ref()).flat_map(|status| &status.counters) {
        let Some(name) = counter.strip_prefix(ARCHIVE_LAG_PREFIX) else { continue };
        lags.entry(name).and_modify(|least| *least = (*least).min(*lag)).or_insert(*lag);
    }
    lags
}

fn stale_archives(nodes: &[Node], statuses: &[&NodeStatus]) -> Vec<Finding> {
    let is_frozen = |status: &NodeStatus| Finding::reported(status).iter().any(|own| own.kind == Kind::Frozen);
    let has_frozen_leader = statuses.iter().any(|status| status.role == Role::Leader && is_frozen(status));
    // A frozen leader's log time stands still, so the archiver finds no times for renewals, which change no key.
    let is_telling = |lag: u64| !has_frozen_leader || lag < u64::from(LogFetch::NOT_RESTORABLE);
    let lags = archive_lags(nodes).into_iter().filter(|(_, lag)| is_telling(*lag));
    lags.filter_map(|(name, lag)| stale_archive(name, lag)).collect()
}

/// Returns the warning for an archive with this lag, if it needs one.
pub fn stale_archive(name: &str, lag: u64) -> Option<Finding> {
    let problem = match lag < u64::from(LogFetch::NOT_RESTORABLE) {
        true => format!("is {} min behind", lag / 60),
        false => "has no full backup yet, or its archiver does not run or has fallen behind".to_owned(),
    };
    (lag > ARCHIVE_LAG_MS_MAX / 1_000)
        .then(|| Finding::new(Kind::ArchiveStale, format!("the archive {name} {problem}")))
}

/// Returns the highest commit index among the nodes.
fn committed(nodes: &[Node]) -> u64 {
    nodes.iter().filter_map(|node| node.status.as_ref()).map(|status| status.commit_index.0).max().unwrap_or(0)
}

/// Returns how many committed entries of its own cluster a node has not applied. That is unknown for a node that has
/// applied none, because the log of a restored cluster does not begin at 1.
pub fn behind(nodes: &[Node], status: &NodeStatus) -> Option<u64> {
    let statuses = nodes.iter().filter_map(|node| node.status.as_ref());
    let committed = statuses.filter(|other| other.cluster == status.cluster).map(|other| other.commit_index.0).max()?;
    let has_position = is_formed(status) && (status.applied_index.0 > 0 || committed == 0);
    has_position.then(|| committed.saturating_sub(status.applied_index.0))
}

/// Whether a node's own finding is only a consequence of a cluster-wide finding.
fn is_explained(own: &Finding, status: &NodeStatus, nodes: &[Node], known: &[Finding]) -> bool {
    let has = |kind| known.iter().any(|finding| finding.kind == kind);
    let is_absent = |member: &MemberStatus| {
        nodes.iter().filter(|node| node.id == Some(member.id.0)).any(|node| match &node.status {
            // A member without a cluster reports its own reason for not being connected.
            Some(status) => !is_formed(status),
            None => has(Kind::Down) && node.denied.is_none(),
        })
    };
    let advice = own.advice();
    match own.kind {
        // This refusal names the way out.
        _ if advice == Some(Advice::Recover) => false,
        // Drop the advice to replace a member, because a replacement needs a majority.
        _ if has(Kind::MajorityLost) && advice == Some(Advice::ReplaceMember) => true,
        // The advice of a pair's member is either listed already, or wrong because the other member leads.
        Kind::NoLeader => has(Kind::NoLeader) || pair::is_wait(own),
        Kind::WitnessNotSet => status.role != Role::Leader && pair::does_leader_lack_witness(nodes),
        Kind::NotConnected => {
            let others = status.members.iter().filter(|member| member.id != status.id);
            let missing = Vec::from_iter(others.filter(|member| !member.connected));
            !missing.is_empty() && missing.into_iter().all(is_absent)
        }
        Kind::NotFormed | Kind::Refused => has(Kind::PeersDiffer),
        Kind::CatchingUp => known.iter().any(|finding| (finding.kind, &finding.nodes) == (own.kind, &own.nodes)),
        _ => false,
    }
}

/// Finds the followers that their leader cannot count on although no known problem names them. A follower cannot see
/// that its replies are lost, or that its link is too narrow for the writes.
fn lagging(statuses: &[&NodeStatus], known: &[Finding]) -> Option<Finding> {
    let leader = statuses.iter().filter(|status| status.role == Role::Leader).max_by_key(|status| status.term)?;
    let is_impaired = |id: &u32| leader.counters.iter().any(|(name, _)| *name == impaired_counter(*id));
    let is_named = |id: &u32| known.iter().any(|finding| !finding.kind.is_warning() && finding.nodes.contains(id));
    let followers = statuses.iter().filter(|status| status.role == Role::Follower).map(|status| status.id.0);
    let nodes: Vec<u32> = followers.filter(|id| is_impaired(id) && !is_named(id)).collect();
    let remedy = Some("check its disk and its link to the leader, and stop no other node meanwhile");
    let finding = Finding::new(Kind::CatchingUp, "does not keep up with the leader");
    (!nodes.is_empty()).then_some(Finding { nodes, remedy, ..finding })
}

/// Says that hung or full disks have stopped all writes. Only the leader is asked, because a follower may not reach all
/// voters.
fn stopped_writes(statuses: &[&NodeStatus]) -> Option<Finding> {
    let leader = statuses.iter().filter(|status| status.role == Role::Leader).max_by_key(|status| status.term)?;
    let cannot_commit = leader.counters.iter().any(|(name, _)| name == CANNOT_COMMIT_COUNTER);
    let finding = Finding::new(Kind::Stalled, "writes have stopped: no majority of the voters can store them");
    cannot_commit.then_some(Finding {
        remedy: Some("writes go on by themselves once the disks respond and have space"),
        ..finding
    })
}

/// Finds the warnings that nodes report by a counter.
fn flagged<'a>(statuses: &'a [&NodeStatus]) -> impl Iterator<Item = Finding> + 'a {
    let open = "open to everyone: clients on other machines can write without a login or a certificate";
    let limited = "a rate limit has delayed requests in the last minute";
    let warnings = [(OPEN_COUNTER, Kind::OpenToEveryone, open), (LIMITED_COUNTER, Kind::RateLimited, limited)];
    warnings.into_iter().filter_map(|(counter, kind, text)| {
        let has_it = |status: &&&NodeStatus| status.counters.iter().any(|(name, _)| name == counter);
        let nodes: Vec<u32> = statuses.iter().filter(has_it).map(|status| status.id.0).collect();
        (!nodes.is_empty()).then(|| Finding { nodes, ..Finding::new(kind, text) })
    })
}

/// Finds initial members that cannot form a cluster because their `peers` settings differ. Joining nodes list only themselves and are skipped.
fn differing_peers(statuses: &[&NodeStatus]) -> Option<Finding> {
    fn peers(status: &NodeStatus) -> Vec<Peer<'_>> {
        status.members.iter().map(|member| (member.id, &*member.client_address, &*member.peer_address)).collect()
    }
    if statuses.iter().copied().any(is_formed) {
        return None;
    }
    // Founders under etcd's flags have no client addresses and no `peers`, and their refusals name the difference.
    let has_peers = |status: &NodeStatus| status.members.iter().all(|member| !member.client_address.is_empty());
    let mut founders = statuses.iter().filter(|status| status.members.len() > 1 && has_peers(status));
    let first = founders.next()?;
    let difference =
        founders.find_map(|other| peers_difference((first.id, &peers(first)), (other.id, &peers(other))))?;
    let text = format!(
        "no cluster forms, because `peers` differs: {difference}; give all nodes the same value, and restart them"
    );
    Some(Finding::new(Kind::PeersDiffer, text))
}

fn lost_majority(statuses: &[&NodeStatus]) -> Option<Finding> {
    let voters = voters_of(statuses.iter().find(|status| is_formed(status))?);
    let lacks_data =
        |status: &NodeStatus| !is_formed(status) && status.counters.iter().all(|(name, _)| name != RESTORED_COUNTER);
    let is_empty = |voter: &u32| statuses.iter().any(|status| status.id.0 == *voter && lacks_data(status));
    let empty: Vec<u32> = voters.iter().copied().filter(is_empty).collect();
    let is_lost = !empty.is_empty() && 2 * empty.len() >= voters.len();
    (is_lost && statuses.iter().all(|status| status.role != Role::Leader)).then(|| {
        let text = format!(
            "no majority has data: the data directories of {} are empty. Mount their volumes; if those are lost, `raftkv recover` \
             saves what is left",
            named(&empty)
        );
        Finding::new(Kind::MajorityLost, text)
    })
}

/// Names the node to recover from, if a node finds too many voters outdated (C-136). Those may have elected a leader
/// while that node was down, and only the operator can choose between the two histories then.
fn best_log(statuses: &[&NodeStatus]) -> Option<Finding> {
    let advises_recovery = |finding: &Finding| finding.advice() == Some(Advice::Recover);
    let stuck = statuses.iter().find(|status| Finding::reported(status).iter().any(advises_recovery))?;
    if let Some(leader) = statuses.iter().find(|status| status.role == Role::Leader) {
        let is_connected = stuck.members.iter().any(|member| member.id == leader.id && member.connected);
        let is_left_out = leader.cluster == stuck.cluster && stuck.leader.is_none() && !is_connected;
        let text = "members whose data was rolled back have elected a leader without this node, which may have writes that \
                    they lack. To keep their data, stop this node, move its data directory away, and start it again. To \
                    keep its data instead, recover from it as the best log, which loses their writes since the rollback";
        return is_left_out.then(|| Finding::new(Kind::Refused, text).of(stuck.id));
    }
    let end_of_log = |status: &&NodeStatus| {
        let (_, term) = status.counters.iter().find(|(name, _)| name == LAST_TERM_COUNTER)?;
        (status.cluster == stuck.cluster).then_some((*term, status.durable_index, status.id))
    };
    let (term, index, node) = statuses.iter().filter_map(end_of_log).max()?;
    let text = format!("node {node} has the best log of the nodes that answer, up to index {index} of term {term}");
    Some(Finding::new(Kind::NoLeader, text))
}

fn is_formed(status: &NodeStatus) -> bool {
    status.cluster.0 != 0
}

fn leaderless(nodes: &[Node], statuses: &[&NodeStatus]) -> Option<Finding> {
    // A leader that denies this client access still counts as a leader.
    let is_followed =
        |node: &Node| statuses.iter().filter_map(|status| status.leader).any(|leader| Some(leader.0) == node.id);
    let is_led = statuses.iter().any(|status| status.role == Role::Leader)
        || nodes.iter().any(|node| node.denied.is_some() && is_followed(node));
    if is_led || !statuses.iter().copied().any(is_formed) {
        return None;
    }
    // A follower gives up its leader within an election timeout, so this client may merely not reach the others.
    let followed = statuses.iter().filter(|status| status.role == Role::Follower).find_map(|status| status.leader);
    if let Some(leader) = followed.filter(|leader| statuses.iter().all(|status| status.id != *leader)) {
        let text = format!("no leader answers; the other nodes follow node {leader}");
        return Some(Finding::new(Kind::NoLeader, text));
    }
    // A node without a cluster lists its `peers`, and does not know which of them vote.
    let fullest = statuses.iter().max_by_key(|status| (is_formed(status), status.members.len()))?;
    let voters = voters_of(fullest);
    let is_learner =
        |id: protocol::NodeId| fullest.members.iter().any(|member| member.id == id) && !voters.contains(&id.0);
    let answer = statuses.iter().filter(|status| !is_learner(status.id)).count();
    let noun = if voters.len() < fullest.members.len() { "voters" } else { "nodes" };
    let count = voters.len().max(1);
    let quorum = count / 2 + 1;
    if answer >= quorum {
        return Some(Finding::new(Kind::NoLeader, "no leader"));
    }
    let text = format!("no leader: {answer} of {count} {noun} answered, a quorum is {quorum}");
    let remedy = "start the other nodes; if their data is lost for good, `raftkv recover` saves what is left";
    Some(Finding { remedy: Some(remedy), ..Finding::new(Kind::NoLeader, text) })
}

/// Reports the nodes that returned no status. Such a node denied access, is down, or is reachable from other nodes but not from this client.
fn silent(nodes: &[Node], statuses: &[&NodeStatus]) -> Vec<Finding> {
    let is_connected = |node: &&Node| {
        let mut members = statuses.iter().flat_map(|status| &status.members);
        members.any(|member| member.connected && Some(member.id.0) == node.id)
    };
    // If all members have answered, any other address is stale: its node was removed or has moved.
    let answers = |member: &MemberStatus| statuses.iter().any(|status| status.id == member.id);
    let are_all_here = statuses.iter().any(|status| status.role == Role::Leader && status.members.iter().all(answers));
    let is_missed =
        |node: &&Node| node.status.is_none() && node.denied.is_none() && (node.id.is_some() || !are_all_here);
    let (unreached, down): (Vec<&Node>, Vec<&Node>) = nodes.iter().filter(is_missed).partition(is_connected);
    let denied =
        |node: &Node| Some(Finding::new(Kind::Denied, format!("node {}: {}", node.name(), node.denied.as_ref()?)));
    let mut findings: Vec<Finding> = nodes.iter().filter_map(denied).collect();
    if !down.is_empty() {
        let names: Vec<String> = down.iter().map(|node| node.name()).collect();
        let nodes = down.iter().filter_map(|node| node.id).collect();
        findings.push(Finding { nodes, ..Finding::new(Kind::Down, format!("down: {}", named(&names))) });
    }
    findings.extend(unreached.iter().map(|node| {
        let counter = node.id.map(unreachable_counter);
        let mut counters = statuses.iter().flat_map(|status| &status.counters);
        let cause = match counters.any(|(name, _)| Some(name) == counter.as_ref()) {
            true => "it does not listen at that address any more (its server log says why)",
            false => "it hangs, or that address is unreachable from here (give a reachable address with --endpoints)",
        };
        let text = format!("no answer at {}, though other nodes are connected to it: {cause}", node.address);
        Finding { nodes: Vec::from_iter(node.id), ..Finding::new(Kind::Unreachable, text) }
    }));
    findings
}

#[cfg(test)]
mod tests {
    use protocol::{ClusterId, Index, NodeId};

    use super::*;

    #[test]
    fn lag_is_counted_within_one_cluster_and_from_an_applied_entry() {
        let restored = 1_000_000_000_000;
        let node = |(cluster, index)| {
            let index = Index(index);
            let cluster = ClusterId(cluster);
            let status = NodeStatus { cluster, commit_index: index, applied_index: index, ..NodeStatus::default() };
            Node { id: None, address: String::new(), status: Some(status), denied: None }
        };
        let nodes = [(1, restored + 5), (1, restored), (1, 0), (0, 0), (2, 9)].map(node);
        let lags = Vec::from_iter(nodes.iter().flat_map(|node| &node.status).map(|status| behind(&nodes, status)));
        assert_eq!(lags, [Some(0), Some(5), None, None, Some(0)]);
        let texts = judge(&nodes).into_iter().filter(|found| found.kind == Kind::CatchingUp).map(|found| found.text);
        assert_eq!(Vec::from_iter(texts), ["catching up, no entry is applied yet"]);
    }

    #[test]
    fn a_node_that_a_rolled_back_majority_has_left_out_gets_a_way_out_c136() {
        let is_left_out = |leader| {
            let plain = NodeStatus { cluster: ClusterId(1), ..NodeStatus::default() };
            let mut intact = NodeStatus { id: NodeId(2), role: Role::Follower, leader, ..plain.clone() };
            Finding::report(
                vec![Finding::new(Kind::Refused, "old").advising(Advice::Recover, ". Recover")],
                &mut intact,
            );
            let elected = NodeStatus { role: Role::Leader, ..plain };
            best_log(&[&elected, &intact]).is_some_and(|found| found.nodes == [2])
        };
        assert!(is_left_out(None));
        assert!(!is_left_out(Some(NodeId(0))), "the note of a node that follows the leader is outdated");
    }

    #[test]
    fn writes_have_stopped_if_the_leader_cannot_commit_c175() {
        let says_so = |role| {
            let counters = vec![(CANNOT_COMMIT_COUNTER.to_owned(), 1)];
            let status = NodeStatus { cluster: ClusterId(1), role, counters, ..NodeStatus::default() };
            let node = Node { id: Some(0), address: String::new(), status: Some(status), denied: None };
            judge(&[node]).iter().any(|found| found.text.starts_with("writes have stopped"))
        };
        assert!(says_so(Role::Leader) && !says_so(Role::Follower));
    }

    #[test]
    fn a_follower_that_only_its_leader_finds_impaired_is_a_problem_c175() {
        let node = |id, role, counters| {
            let status = NodeStatus { id: NodeId(id), cluster: ClusterId(1), role, counters, ..NodeStatus::default() };
            Node { id: Some(id), address: String::new(), status: Some(status), denied: None }
        };
        let mut nodes = [node(0, Role::Leader, vec![(impaired_counter(1), 1)]), node(1, Role::Follower, Vec::new())];
        let found = |nodes: &[Node]| Vec::from_iter(judge(nodes).into_iter().map(|found| (found.kind, found.nodes)));
        assert_eq!(found(&nodes), [(Kind::CatchingUp, vec![1])]);

        let status = nodes[1].status.as_mut().expect("a status");
        Finding::report(vec![Finding::new(Kind::Stalled, crate::STALLED)], status);
        assert_eq!(found(&nodes), [(Kind::Stalled, vec![1])], "its own report explains it");
    }
}
