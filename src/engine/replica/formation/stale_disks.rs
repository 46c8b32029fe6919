//! Detects stale data directories: copies, restored backups and rollbacks that lack acknowledged data (C-38, C-78).
//! Only a leader may declare a directory stale because of its start history. `node/links/copy_check.rs` detects copies
//! by address.
//!
//! Under etcd's flags, a stale node replaces its directory by itself, unless that may have writes which the cluster
//! lacks (C-136). The logs cannot show this, because the leader has usually compacted the place where they part. But a
//! commit takes a majority, so the refusal names the other absent members, and the stale node counts its own voters:
//!
//! ```text
//! voters of the cluster   voters of node 0   absent
//! 0 1 2 3 4               0 1 2              0         node 0 fetches the data anew
//! 0 1 2 3 4               0 1 2 3 4          0 1       so do both
//! 0 1 2 3 4               0 1 2              0 1       they may have served, and keep their files
//! ```

use base::exit;
use base::time::Time;
use health::{Finding, Kind};
use protocol::NodeId;
use protocol::cause::Advice;
use protocol::configuration::Configuration;
use protocol::format::Hello;
use protocol::message::{AppendReply, Attachment, Envelope, Message};
use protocol::reply::Reason;
use protocol::starts::StartReport;
use raft::Raft;
use raft::safety::rollbacks;

use super::{Formation, ReceivedRefusal, is_known_by_url};
use crate::replica::{Effects, Mark, NotAdmitted, Published, Seen, Settings, Stop};

/// etcd's message for a removed member. Deployers look for it in the server log.
pub const REMOVED_FOR_DEPLOYERS: &str = "the member has been permanently removed from the cluster";

/// Whether a peer with this HELLO may connect (C-17). Also used for a peer's reply to this node's HELLO.
pub fn admit(hello: &Hello, formation: &Formation, raft: Option<&Raft>) -> Result<(), NotAdmitted> {
    // A leader that has committed nothing may be alone with its history, beside a majority that serves (C-284).
    let has_committed = |raft: &Raft| raft.leads_from().is_some_and(|first| first <= raft.commit_index());
    let leads = raft.is_some_and(has_committed);
    let renewal = || renewal(hello, raft?, formation);
    match formation.admit(hello) {
        Err(NotAdmitted::MissingStart(node)) if leads => match renewal() {
            // The record of the start lasts, so the decision can wait for a leader that has its majority. Any member
            // that is away for a moment would otherwise keep the node from fetching the data anew.
            Some(NotAdmitted::Outdated { absent, .. }) if is_majority(formation, node, &absent) => {
                Err(NotAdmitted::MissingStart(node))
            }
            renewal => Err(renewal.unwrap_or(NotAdmitted::Outrun(node))),
        },
        Ok(()) if raft.is_some_and(|raft| has_forgotten(hello, raft, formation)) => {
            let is_copy = formation.connected_disks().any(|disk| disk == (hello.node, hello.incarnation));
            let for_good = if is_copy { NotAdmitted::Outrun(hello.node) } else { NotAdmitted::ShortLog(hello.node) };
            Err(renewal().unwrap_or(for_good))
        }
        admitted => admitted,
    }
}

/// Leader only: the refusal by which a stale node under etcd's flags gets a new copy of the data, or waits until
/// the other process with its disk id is gone (C-136). Returns `None` if the node must exit like any other.
fn renewal(hello: &Hello, raft: &Raft, formation: &Formation) -> Option<NotAdmitted> {
    if !is_known_by_url(hello) {
        return None;
    }
    let member = raft.configuration().member(hello.node)?;
    if hello.advertised()?.peer_address != member.peer_address {
        return None;
    }
    if formation.is_disk_connected(member) {
        return Some(NotAdmitted::MissingStart(hello.node));
    }
    let follows = |id| raft.peer(id).is_some_and(|peer| peer.follows_closely() && !peer.has_refuted);
    Some(NotAdmitted::Outdated { node: hello.node, absent: formation.absent_members(hello.node, follows) })
}

/// Whether the `stale` node and the `absent` members are a majority of the voters that this node knows.
fn is_majority(formation: &Formation, stale: NodeId, absent: &[NodeId]) -> bool {
    let voters = &formation.configuration().voters;
    let apart = voters.iter().filter(|voter| voter.id == stale || absent.contains(&voter.id));
    2 * apart.count() > voters.len()
}

/// Leader only: whether the peer has lost entries that it acknowledged in this term. A low index in its HELLO counts as
/// proof only if the peer has restarted. Otherwise the HELLO may simply be older than the acknowledgement.
fn has_forgotten(hello: &Hello, raft: &Raft, formation: &Formation) -> bool {
    if !formation.configuration().names(hello.node, hello.incarnation) {
        return false;
    }
    let Some(peer) = raft.peer(hello.node) else { return false };
    // A peer in a later term than this leader's may have legitimately replaced the entries that it acknowledged.
    let has_less = hello.life.durable < peer.matched && hello.life.term <= raft.term();
    match formation.is_another_start(hello) {
        true => has_less,
        false => hello.life.now().is_some() && peer.is_rolled_back,
    }
}

/// Reports this node's process start to its peers once a leader has accepted it, and acts on log rollbacks that Raft
/// has found.
pub fn check_starts(effects: &mut Effects, raft: &Raft, formation: &mut Formation, settings: &Settings) {
    if raft.leader().is_some() {
        formation.report_start(raft.is_leader(), effects);
    }
    // A rolled-back peer receives the refusal when it reconnects.
    let rolled_back = raft.peers().iter().filter(|peer| peer.is_rolled_back).map(|peer| peer.id);
    effects.disconnect.extend(rolled_back.filter(|node| formation.is_connected(*node)));
    let Some(follower) = rollbacks::outrun_by(raft) else { return };
    let why = format!(
        "node {follower} holds entries that this node, the leader of term {}, does not have any more: its data \
         directory, or its whole machine, was rolled back",
        raft.term()
    );
    let is_sole_voter = is_majority(formation, formation.id(), &[]);
    if is_sole_voter {
        effects.stop = Some(stop_with_own_writes(&why));
        return;
    }
    // Under etcd's flags, the node fetches the data anew (C-136).
    let may_renew = settings.enrolment.is_some() && !formation.has_moved();
    let mark = if may_renew { Mark::Replaced } else { Mark::Stale };
    effects.stop = Some(Stop { exit_code: exit::REFUSED, text: format!("{why}. This node exits"), mark: Some(mark) });
}

/// What follows from a message that is kept from Raft.
pub enum Intercepted {
    Nothing,
    /// This node's data directory was rolled back.
    Stop(Stop),
    /// This node, or the sender, has writes that the other one lacks although it acts as the leader.
    Fork {
        holder: NodeId,
    },
}

/// Keeps a message from Raft if its sender and this node cannot have the same history (C-38). Returns `None` if Raft
/// is to get the message.
pub fn intercept_other_history(
    now: Time,
    envelope: &Envelope,
    raft: &mut Raft,
    formation: &Formation,
    settings: &Settings,
) -> Option<Intercepted> {
    let Envelope { from, term, incarnation, .. } = *envelope;
    let own = (formation.id(), settings.incarnation);
    let is_alone =
        |members: &Configuration| matches!(&members.voters[..], [only] if (only.id, only.incarnation) == own);
    let leads = matches!(envelope.message, Message::AppendEntries(_) | Message::InstallSnapshot(_));
    let stop = |proof: String| {
        let why = format!("{proof}, although this node knows of no other voter: its data directory was rolled back");
        Some(Intercepted::Stop(stop_with_own_writes(&why)))
    };
    // A sole voter votes for nobody else, so no other node can lead.
    let rivals_sole_voter = leads && is_alone(raft.configuration()) && term >= raft.term();
    // If this node has been in a pair, the rival may be the copy. The refutations then compare the epochs (C-387).
    if rivals_sole_voter && raft.configuration().pairing.epoch == 0 {
        return stop(format!("node {from} leads this cluster"));
    }
    if rivals_sole_voter || (leads && rollbacks::refutes(raft, envelope)) {
        rollbacks::refute(raft, now, from, term);
        return Some(Intercepted::Fork { holder: formation.id() });
    }
    if leads {
        rollbacks::update_doubt(raft, now, envelope);
    }
    match &envelope.message {
        _ if leads && rollbacks::is_doubted(raft, envelope) => {}
        // Either of the two may be the rightful leader. The other one is refuted once it sends entries.
        _ if leads && term == raft.term() && raft.leader().is_some_and(|leader| leader != from) => {}
        // A leader of several voters trusts their majority more than one follower. The configuration in force
        // decides, because the committed one is the founder's own again after a restart.
        Message::AppendReply(AppendReply { attachment: Attachment::Refutation { epoch }, .. }) => {
            if *epoch < raft.configuration().pairing.epoch {
                // The sender lacks the entry that began this epoch, so it is the copy.
                rollbacks::refute(raft, now, from, term);
            } else if is_alone(raft.configuration()) {
                return stop(format!("node {from} holds committed entries that this node lacks"));
            } else if raft.is_leader() {
                rollbacks::note_refutation(raft, from);
                return Some(Intercepted::Fork { holder: from });
            }
        }
        // A learner may hold a promotion that an older version lost, and a former member may not know yet.
        Message::PreVote { .. } | Message::RequestVote { .. } if is_alone(raft.configuration()) => {
            let known = raft.configuration();
            let may_be_former =
                rollbacks::may_lack_removals(known) || known.removed.iter().any(|disk| disk.incarnation == incarnation);
            if !may_be_former && !known.names(from, incarnation) {
                return stop(format!("node {from} is a voter of this cluster"));
            }
        }
        _ => return None,
    }
    Some(Intercepted::Nothing)
}

/// The exit of a node that may have served on a stale directory. It keeps its files, even under etcd's flags (C-136).
fn stop_with_own_writes(why: &str) -> Stop {
    let text = format!(
        "{why}. Any writes that it has acknowledged since then are not in the cluster. Keep the directory until you \
         have chosen. If the other nodes have a leader, `raftkv recover save --keep-witness` can write those writes \
         to a file, and a start with an empty directory gives them up. Otherwise, stop them, and run `raftkv recover \
         plan` on all directories"
    );
    Stop { exit_code: exit::REFUSED, text, mark: Some(Mark::Stale) }
}

/// Names the node that has writes which a leader lacks, and the operator's two choices (C-284).
pub fn explain_fork(holder: NodeId) -> Finding {
    let text = format!(
        "node {holder} has writes that a leader lacks, so other nodes seem to run on copies or volume snapshots. It \
         keeps those writes, and follows no leader without them. To keep them, stop all nodes, and run `raftkv \
         recover plan` on their data directories"
    );
    let give_up = format!(
        ". To give them up, stop node {holder}, move its data directory away, start it, and run `raftkv member replace \
         {holder}`"
    );
    Finding::new(Kind::Refused, text).advising(Advice::ReplaceMember, &give_up)
}

/// Handles a peer's report that a leader has accepted a process start, either the peer's own or another member's.
pub fn start_reported(
    from: NodeId,
    report: StartReport,
    raft: Option<&Raft>,
    formation: &mut Formation,
    published: &Published,
    effects: &mut Effects,
) {
    let StartReport { cluster, node, incarnation, start } = report;
    if cluster != formation.cluster() {
        return published.count_refused_message();
    }
    let seen = Seen { node, incarnation, start };
    let decides = raft.is_some_and(|raft| rollbacks::was_elected_without(raft, seen.node));
    if from == seen.node {
        formation.take_own_report(seen);
    } else if decides && formation.take_evidence(seen) {
        effects.disconnect.push(seen.node);
    }
}

/// Handles a peer's refusal of this node. If this node's data directory is stale, replaced or removed, the node must
/// not vote, and exits.
pub fn stop_if_outdated(
    reason: Reason,
    refusal: &ReceivedRefusal,
    formation: &Formation,
    settings: &Settings,
    is_member: bool,
) -> Option<Stop> {
    // A process at other addresses is a copy, which must not take the member's place as a new disk.
    let may_renew = !formation.has_moved();
    let (mark, outcome) = match reason {
        Reason::Outrun | Reason::ShortLog if formation.identity().is_none() => return None,
        Reason::ShortLog if may_renew => (Some(Mark::ShortLog), ". This node exits"),
        Reason::Outrun if !refusal.facts.is_permanent => (None, ". This node exits"),
        Reason::Outrun | Reason::ShortLog => (Some(Mark::Stale), ". This node exits"),
        Reason::Replaced if may_renew && is_member => {
            if is_majority(formation, formation.id(), &refusal.absent) {
                let why = "This node may have served apart from the cluster, after its data directory was put back";
                return Some(stop_with_own_writes(&format!("{}. {why}", refusal.finding.text)));
            }
            (Some(Mark::Replaced), "")
        }
        Reason::Replaced | Reason::Removed => (Some(Mark::Removed), ". This node exits; its data is kept"),
        _ => return None,
    };
    let mut stop = Stop { exit_code: exit::REFUSED, text: format!("{}{outcome}", refusal.finding.text), mark };
    if mark == Some(Mark::Removed) && settings.enrolment.is_some() {
        // A supervisor must not restart a member that its deployer has removed.
        stop = Stop { exit_code: exit::OK, text: format!("{REMOVED_FOR_DEPLOYERS}{outcome}"), mark };
    }
    Some(stop)
}
