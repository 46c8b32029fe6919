//! Detects stale data directories: copies, restored backups and rollbacks that lack acknowledged data (C-38, C-78). Only a leader may declare
//! a directory stale because of its start history. `node/links/copy_check.rs` detects copies by address.

use protocol::format::Hello;
use protocol::message::{Envelope, Message};
use protocol::reply::Reason;
use protocol::starts::StartReport;
use protocol::NodeId;

use super::effects::{Effects, Mark, Seen, Settings, Stop};
use super::formation::{advertised, is_known_by_url};
use super::refusal::PERMANENT_REFUSAL;
use super::{Phase, Refusal, Replica};
use crate::exit;
use crate::raft::Raft;
use crate::time::Time;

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
                "node {follower} holds entries that this node wrote as the leader of term {} and does not have any more: its data \
                 directory, or its whole machine, was rolled back. This node exits",
                raft.term()
            );
            effects.stop = Some(Stop { exit_code: exit::REFUSED, text, mark: Some(Mark::Stale) });
        }
    }

    /// Keeps other nodes' elections and logs from a node that is the only voter it knows. Returns whether the message
    /// was taken. Such a node votes for nobody else, so another leader proves that it was rolled back to before its
    /// cluster grew. It has committed entries alone since then, which that leader's would contradict (C-38).
    pub(super) fn intercept_as_sole_voter(&mut self, now: Time, envelope: &Envelope) -> bool {
        let Settings { id, incarnation, .. } = self.settings;
        let is_sole = |raft: &&Raft| matches!(&raft.configuration().voters[..], [only] if (only.id, only.incarnation) == (id, incarnation));
        let Some(raft) = self.raft().filter(is_sole) else { return false };
        let node = envelope.from;
        match envelope.message {
            Message::AppendEntries(_) | Message::InstallSnapshot(_) if envelope.term >= raft.term() => {
                let text = format!(
                    "node {node} leads this cluster, although this node knows of no other voter: its data directory was \
                     rolled back. The writes that it has acknowledged since then are not in the cluster"
                );
                let may_renew = self.settings.enrolment.is_some() && !self.formation.has_moved();
                let mark = if may_renew { Mark::Replaced } else { Mark::Stale };
                self.outbox.stop = Some(Stop { exit_code: exit::REFUSED, text, mark: Some(mark) });
            }
            Message::PreVote { .. } | Message::RequestVote { .. } => {
                // A learner may hold a promotion that this node has lost in a crash, and a former member may not know yet.
                let known = raft.configuration();
                let was_member = known.removed.iter().any(|disk| disk.incarnation == envelope.incarnation);
                if !was_member && !known.names(node, envelope.incarnation) {
                    let sign = format!("node {node} asks for votes, and node {id} knows of no other voter");
                    self.report_rollback(now, id, &sign);
                }
            }
            _ => return false,
        }
        true
    }

    /// Keeps the log of a sole founder from this node if it cannot be the rightful leader. Returns whether the message
    /// was taken. A founder that was rolled back to when this node was its learner elects itself, and would replace
    /// the entries that the voters have committed since (C-38).
    pub(super) fn intercept_rolled_back_founder(&mut self, now: Time, envelope: &Envelope) -> bool {
        let Envelope { from, term, .. } = *envelope;
        let founders = self.formation.identity().map(|identity| identity.members.as_slice());
        if !matches!(founders, Some([only]) if only.id == from) {
            return false;
        }
        let Phase::Member(raft) = &mut self.phase else { return false };
        let was_refuted = self.refuted_term == Some(term);
        let is_refuted = match &envelope.message {
            Message::AppendEntries(append) => was_refuted || raft.refutes_leader(from, term, append),
            Message::InstallSnapshot(_) => was_refuted,
            _ => false,
        };
        if !is_refuted {
            return false;
        }
        if !was_refuted {
            self.refuted_term = Some(term);
            raft.forget_leader(now, from);
            // Only a snapshot tells the next process which entries are committed.
            self.snapshots.cover_applied();
        }
        let own = self.settings.id;
        let sign = format!("node {from} acts as the leader, but contradicts the history that node {own} has");
        self.report_rollback(now, from, &sign);
        true
    }

    /// Logs a sign that `node` leads alone after a rollback, and shows it in the status.
    fn report_rollback(&mut self, now: Time, node: NodeId, sign: &str) {
        let text = format!(
            "{sign}, so node {node} may have been rolled back. If this lasts, choose: to keep the data of node {node}, \
             stop the other members and add them again empty. To keep theirs, stop all members and recover from one of \
             them, which loses the writes at node {node} since the rollback"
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
    pub(super) fn stop_if_unfit(&mut self, reason: Reason, text: &str) {
        // A process at other addresses is a copy, which must not take the member's place as a new disk.
        let may_renew = !self.formation.has_moved();
        let (mark, outcome) = match reason {
            Reason::Outrun | Reason::ShortLog if self.formation.identity().is_none() => return,
            Reason::ShortLog if may_renew => (Some(Mark::ShortLog), ". This node exits"),
            Reason::Outrun if !text.contains(PERMANENT_REFUSAL) => (None, ". This node exits"),
            Reason::Outrun | Reason::ShortLog => (Some(Mark::Stale), ". This node exits"),
            Reason::Replaced if may_renew && self.raft().is_some() => (Some(Mark::Replaced), ""),
            Reason::Replaced | Reason::Removed => (Some(Mark::Removed), ". This node exits; its data is kept"),
            _ => return,
        };
        let mut stop = Stop { exit_code: exit::REFUSED, text: format!("{text}{outcome}"), mark };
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
