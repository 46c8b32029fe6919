//! Detects stale data directories: copies, restored backups and rollbacks that lack acknowledged data (C-38, C-78). Only a leader may declare
//! a directory stale because of its start history. `node/links/copy_check.rs` detects copies by address.

use base::time::Time;
use base::{exit, sabotage};
use protocol::format::Hello;
use protocol::message::{Envelope, Message};
use protocol::reply::Reason;
use protocol::roster::Membership;
use protocol::starts::StartReport;
use protocol::NodeId;
use raft::Raft;

use super::effects::{Effects, Mark, Seen, Stop};
use super::formation::{advertised, is_known_by_url};
use super::refusal::ReceivedRefusal;
use super::{Phase, Refusal, Replica};

/// The lowest feature level at which nodes exit on [`Refusal::ShortLog`].
const SHORT_LOG_LEVEL: u32 = 3;

/// etcd's message for a removed member. Deployers look for it in the server log.
pub const REMOVED_FOR_DEPLOYERS: &str = "the member has been permanently removed from the cluster";

impl Replica {
    /// Whether a peer with this HELLO may connect (C-17). Also used for a peer's reply to this node's HELLO.
    pub fn admit(&self, hello: &Hello) -> Result<(), Refusal> {
        let leads = sabotage!(FollowerEndsCopy, self.raft().is_some_and(Raft::is_leader), true);
        match self.formation.admit(hello) {
            Err(Refusal::MissingStart(node)) if leads => Err(self.renewal(hello).unwrap_or(Refusal::Outrun(node))),
            Ok(()) if sabotage!(OldDiskAccepted, self.has_forgotten(hello), false) => {
                let is_copy = self.formation.connected_disks().any(|disk| disk == (hello.node, hello.incarnation));
                let may_heal = !is_copy && hello.feature_level >= SHORT_LOG_LEVEL;
                let for_good = if may_heal { Refusal::ShortLog(hello.node) } else { Refusal::Outrun(hello.node) };
                Err(self.renewal(hello).unwrap_or(for_good))
            }
            admitted => admitted,
        }
    }

    /// Leader only: the refusal by which a stale node under etcd's flags gets a new copy of the data, or waits until
    /// the other process with its disk id is gone (C-136). Returns `None` if the node must exit like any other.
    fn renewal(&self, hello: &Hello) -> Option<Refusal> {
        let raft = self.raft().filter(|_| sabotage!(StaleDirectoryStays, is_known_by_url(hello), false))?;
        let member = raft.configuration().member(hello.node)?;
        if advertised(hello)?.peer_address != member.peer_address {
            return None;
        }
        let is_connected = self.formation.is_disk_connected(member);
        Some(if is_connected { Refusal::MissingStart(hello.node) } else { Refusal::Outdated(hello.node) })
    }

    /// Whether a leader has accepted the process that sent this HELLO, as far as this node knows.
    pub fn is_accepted(&self, hello: &Hello) -> bool {
        self.formation.is_recorded(hello)
    }

    /// Leader only: whether the peer has lost entries that it acknowledged in this term. A low index in its HELLO counts as proof only if the
    /// peer has restarted. Otherwise the HELLO may simply be older than the acknowledgement.
    fn has_forgotten(&self, hello: &Hello) -> bool {
        let Some(raft) = self.raft().filter(|_| self.is_member(hello.node, hello.incarnation)) else { return false };
        // A peer in a later term than this leader's may have legitimately replaced the entries that it acknowledged.
        let has_less = hello.life.durable < raft.acknowledged_by(hello.node) && hello.life.term <= raft.term();
        match self.formation.is_another_start(hello) {
            true => has_less,
            false => hello.life.now().is_some() && raft.rolled_back().any(|node| node == hello.node),
        }
    }

    /// Reports this node's process start to its peers once a leader has accepted it, and acts on log rollbacks that Raft has found.
    pub(super) fn check_starts(&mut self, effects: &mut Effects) {
        let Phase::Member(raft) = &self.phase else { return };
        if raft.leader().is_some() {
            self.formation.report_start(raft.is_leader(), effects);
        }
        // A rolled-back peer receives the refusal when it reconnects.
        effects
            .disconnect
            .extend(raft.rolled_back().filter(|node| self.formation.supports_level(*node, SHORT_LOG_LEVEL)));
        if let Some(follower) = raft.outrun_by() {
            let text = format!(
                "node {follower} holds entries that this node, the leader of term {}, does not have any more: its data \
                 directory, or its whole machine, was rolled back. This node exits",
                raft.term()
            );
            effects.stop = Some(self.stale_stop(text));
        }
    }

    /// The exit of a node that has found out itself that it is stale. Under etcd's flags, it fetches the data anew
    /// (C-136).
    fn stale_stop(&self, text: String) -> Stop {
        let may_renew = self.settings.enrolment.is_some() && !self.formation.has_moved();
        let mark = if may_renew { Mark::Replaced } else { Mark::Stale };
        Stop { exit_code: exit::REFUSED, text, mark: Some(mark) }
    }

    /// Keeps a message from Raft if its sender and this node cannot have the same history (C-38). Returns whether the
    /// message was taken.
    pub(super) fn intercept_other_history(&mut self, now: Time, envelope: &Envelope) -> bool {
        let Phase::Member(raft) = &mut self.phase else { return false };
        let Envelope { from, term, incarnation, .. } = *envelope;
        let own = (self.settings.id, self.settings.incarnation);
        let is_alone =
            |members: &Membership| matches!(&members.voters[..], [only] if (only.id, only.incarnation) == own);
        let leads = matches!(envelope.message, Message::AppendEntries(_) | Message::InstallSnapshot(_));
        match &envelope.message {
            // A sole voter votes for nobody else, so no other node can lead.
            _ if leads && is_alone(raft.configuration()) && term >= raft.term() => {
                self.stop_as_rolled_back(&format!("node {from} leads this cluster"));
            }
            _ if leads && raft.refutes(envelope) => {
                raft.refute(now, from, term);
                self.report_other_history(now, from);
            }
            // Either of the two may be the rightful leader. The other one is refuted once it sends entries.
            _ if leads && term == raft.term() && raft.leader().is_some_and(|leader| leader != from) => {
                self.report_other_history(now, from);
            }
            // A leader of several voters trusts their majority more than one follower. The configuration in force
            // decides, because the committed one is the founder's own again after a restart.
            Message::AppendReply(reply) if reply.round == raft::REFUTED => {
                if is_alone(raft.configuration()) {
                    self.stop_as_rolled_back(&format!("node {from} holds committed entries that this node lacks"));
                }
            }
            // A learner may hold a promotion that an older version lost, and a former member may not know yet.
            Message::PreVote { .. } | Message::RequestVote { .. } if is_alone(raft.configuration()) => {
                let known = raft.configuration();
                let may_be_former =
                    raft::may_lack_removals(known) || known.removed.iter().any(|disk| disk.incarnation == incarnation);
                if !may_be_former && !known.names(from, incarnation) {
                    self.stop_as_rolled_back(&format!("node {from} is a voter of this cluster"));
                }
            }
            _ => return false,
        }
        true
    }

    /// Handles the finding that the snapshot which `from` has offered belongs to another history.
    pub(super) fn snapshot_refuted(&mut self, now: Time, from: NodeId) {
        let Phase::Member(raft) = &mut self.phase else { return };
        if raft.leader() == Some(from) {
            raft.refute(now, from, raft.term());
            self.report_other_history(now, from);
        }
    }

    fn stop_as_rolled_back(&mut self, proof: &str) {
        let text = format!(
            "{proof}, although this node knows of no other voter: its data directory was rolled back. The writes that it \
             has acknowledged since then are not in the cluster"
        );
        self.outbox.stop = Some(self.stale_stop(text));
    }

    /// Logs that this node does not follow `node`, and shows it in the status.
    fn report_other_history(&mut self, now: Time, node: NodeId) {
        let own = self.settings.id;
        let text = format!(
            "node {node} acts as the leader, but contradicts the history that node {own} has, so node {node} may have been \
             rolled back. If this lasts, choose: to keep the data of node {node}, stop the members that report this and \
             add them again empty. To keep theirs, stop all members and recover from one of them, which loses the writes \
             at node {node} since the rollback"
        );
        self.formation.show_in_status(now, text.clone());
        self.outbox.warnings.push(text);
        self.names_changed = true;
    }

    /// Handles a peer's report that a leader has accepted a process start, either the peer's own or another member's.
    pub(super) fn start_reported(&mut self, from: NodeId, report: StartReport) {
        let StartReport { cluster, node, incarnation, start } = report;
        if cluster != self.formation.cluster() {
            return self.published.count_refused_message();
        }
        let seen = Seen { node, incarnation, start };
        let decides = self.raft().is_some_and(|raft| raft.was_elected_without(seen.node));
        if from == seen.node {
            self.formation.take_own_report(seen);
        } else if decides && self.formation.take_evidence(seen) {
            self.outbox.disconnect.push(seen.node);
        }
    }

    /// Reports a refused peer to the leader if the peer's start history lacks a process start that this node has recorded.
    pub(super) fn report_refused(&mut self, hello: &Hello) {
        if let Some(leader) = self.raft().and_then(Raft::leader) {
            self.formation.report_missing_start(hello, leader, &mut self.outbox);
        }
    }

    /// Handles a peer's refusal of this node. If this node's data directory is stale, replaced or removed, the node must not vote, and exits.
    pub(super) fn stop_if_unfit(&mut self, reason: Reason, refusal: &ReceivedRefusal) {
        // A process at other addresses is a copy, which must not take the member's place as a new disk.
        let may_renew = !self.formation.has_moved();
        let (mark, outcome) = match reason {
            Reason::Outrun | Reason::ShortLog if self.formation.identity().is_none() => return,
            Reason::ShortLog if may_renew => (Some(Mark::ShortLog), ". This node exits"),
            Reason::Outrun if !refusal.is_permanent => (None, ". This node exits"),
            Reason::Outrun | Reason::ShortLog => (Some(Mark::Stale), ". This node exits"),
            Reason::Replaced if may_renew && self.raft().is_some() => (Some(Mark::Replaced), ""),
            Reason::Replaced | Reason::Removed => (Some(Mark::Removed), ". This node exits; its data is kept"),
            _ => return,
        };
        let mut stop = Stop { exit_code: exit::REFUSED, text: format!("{}{outcome}", refusal.text), mark };
        if mark == Some(Mark::Removed) {
            self.member_calls.removed(self.settings.id);
            if self.settings.enrolment.is_some() {
                // A supervisor must not restart a member that its deployer has removed.
                stop = Stop { exit_code: exit::OK, text: format!("{REMOVED_FOR_DEPLOYERS}{outcome}"), mark };
            }
        }
        self.outbox.stop = Some(stop);
    }
}
