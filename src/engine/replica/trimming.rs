//! Keeps the history within its limits, by proposing compactions (C-82), and turns it on for a node that needs it.
//!
//! The leader applies its own `history-bytes-max`. Any node also asks for a compaction when the history takes memory that its keys need, so a
//! follower with less memory than the leader is protected too. A compaction is an ordinary entry, so all nodes keep the same history.

use protocol::command::Command;
use protocol::forward::Write;
use protocol::history::{HistoryAction, HISTORY_LEVEL};
use protocol::message::{Envelope, Message};
use protocol::{EntryId, EntryKind, UserId};

use super::feature_level::Raised;
use super::{Effects, Phase, Replica};
use crate::limits;
use crate::raft::Proposal;
use crate::time::{Span, Time};

/// The number of a forwarded compaction. No queued write has it, so the leader's reply is ignored.
const UNANSWERED: u64 = u64::MAX;

#[derive(Clone, Copy, Debug)]
pub(super) struct Trimming {
    /// The setting `history-bytes-max`.
    pub(super) bytes_max: u64,
    /// One of this node's ports needs history.
    is_wanted: bool,
    /// The last compaction that this node has appended as the leader.
    last: Option<EntryId>,
    not_before: Time,
    /// The time of the next attempt, if one is needed even without new entries.
    pub(super) next: Time,
}

impl Default for Trimming {
    fn default() -> Self {
        Self {
            bytes_max: limits::HISTORY_BYTES.default,
            is_wanted: false,
            last: None,
            not_before: Time(0),
            next: Time::NEVER,
        }
    }
}

impl Replica {
    /// Sets the size limit of the history, which applies while this node leads.
    pub fn set_history_bytes_max(&mut self, bytes: u64) {
        self.trimming.bytes_max = bytes;
    }

    /// Prepares the cluster for this node's etcd port, which needs history and the rules of the newest feature level.
    pub fn serve_etcd(&mut self) {
        self.trimming.is_wanted = true;
        self.want_newest_level();
    }

    /// Proposes a compaction if the history is too large.
    pub(super) fn trim_history_if_due(&mut self, now: Time, effects: &mut Effects) {
        self.trimming.next = Time::NEVER;
        if self.trimming.is_wanted && self.store.history_bounds().is_none() {
            return self.ask_for_history(now, effects);
        }
        let (Phase::Member(raft), Some(_)) = (&self.phase, self.store.history_bounds()) else { return };
        let own_limit =
            if raft.is_leader() { sabotage!(HistoryNotTrimmed, self.trimming.bytes_max, u64::MAX) } else { u64::MAX };
        let allowed = own_limit.min(self.memory_for_history());
        // Entries that are not applied yet may hold the needed compaction.
        let is_behind = match self.trimming.last {
            _ if !raft.is_leader() => self.store.applied() < raft.commit_index(),
            last => last.is_some_and(|id| id.term == raft.term() && id.index > self.store.applied()),
        };
        if self.store.history_size().bytes <= allowed || is_behind || self.store.is_unfinished() {
            return;
        }
        if now >= self.trimming.not_before {
            self.trimming.not_before = now + Span::millis(limits::HISTORY_TRIM_MS);
            let revision = self.store.compaction_to_keep(allowed - (allowed / 16).min(limits::HISTORY_TRIM_BYTES_MAX));
            self.propose_history(now, HistoryAction::Trim(revision), effects);
        }
        self.trimming.next = self.trimming.not_before;
    }

    /// Proposes to turn history on. The node first applies the committed entries, because one of them may have done so already.
    fn ask_for_history(&mut self, now: Time, effects: &mut Effects) {
        let Some(raft) = self.raft().filter(|raft| raft.leader().is_some()) else { return };
        let is_in_log = self.trimming.last.is_some_and(|id| id.term == raft.term() && id.index > self.store.applied());
        if now >= self.trimming.not_before && !is_in_log && self.store.applied() >= raft.commit_index() {
            self.trimming.not_before = now + Span::millis(limits::HISTORY_WANTED_MS);
            self.propose_history(now, HistoryAction::On, effects);
        }
        self.trimming.next = if self.trimming.not_before > now { self.trimming.not_before } else { Time::NEVER };
    }

    fn propose_history(&mut self, now: Time, action: HistoryAction, effects: &mut Effects) {
        let mut body = Vec::new();
        Command::History(action).encode(&mut body);
        let Some((leader, term)) = self.raft().and_then(|raft| Some((raft.leader()?, raft.term()))) else { return };
        if leader != self.settings.id {
            if self.formation.has_member(leader) && self.formation.supports_level(leader, HISTORY_LEVEL) {
                crate::mark!("replica: follower asked for a compaction");
                let write = Write { user: UserId::LOCAL, body: body.into(), ..Write::default() };
                let envelope = self.formation.envelope(leader, Message::Forward { number: UNANSWERED, write });
                effects.messages.push(Envelope { term, ..envelope });
            }
            return;
        }
        let is_raised = matches!(self.raise_level(now, HISTORY_LEVEL), Ok(Raised::Recorded));
        if let (Phase::Member(raft), true) = (&mut self.phase, is_raised) {
            crate::mark!("replica: history trimmed");
            let proposal = Proposal { user: UserId::LOCAL, ..Proposal::own(EntryKind::Command, body) };
            self.trimming.last = raft.propose(now, proposal).ok();
        }
        effects.more = true;
    }
}
