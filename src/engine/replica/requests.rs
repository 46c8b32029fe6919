//! Handles requests from the io loops, including their deadlines and replies.

use base::sabotage;
use base::time::Time;
use kv::memory_policy::Fit;
use protocol::command::{self, Command};
use protocol::reply::Reason;
use protocol::request::ViewId;
use protocol::users::{TOKEN_TTL_LEVEL, USERS_LEVEL};
use protocol::{EntryKind, Index, NodeId, UserId};
use raft::{Proposal, ProposeError, Raft};

use super::credential::may_change_password;
use super::effects::{Completion, Effects, ReplyTo, Request, WriteResult};
use super::feature_level::Raised;
use super::pending::Release;
use super::reads::Reader;
use super::relay::{Relayed, RELAY};
use super::waiting::Waiting;
use super::{Credential, Hold, Phase, Replica};

impl Replica {
    pub(super) fn request(&mut self, now: Time, request: Request) {
        match request {
            Request::Propose { reply_to, body, body_checksum, session, sequence, user, credential, deadline } => {
                let proposal = Proposal { kind: EntryKind::Command, session, sequence, user, body, body_checksum };
                self.submit(now, Waiting { reply_to, proposal, credential, deadline });
            }
            Request::Relay { reply_to, write, body_checksum, deadline, waits_for_apply } => {
                self.relay.push(Relayed { reply_to, write, body_checksum, deadline, waits_for_apply })
            }
            Request::NamedLeases { reply_to, query } => {
                let found = Box::new(self.store.named_leases(&query, self.published.log_time(now)));
                self.outbox.completions.push((reply_to.io_loop, Completion::NamedLeases { reply_to, found }));
            }
            Request::Read { io_loop, token, deadline, is_for_watches } => {
                self.read(now, Reader { io_loop, token }, deadline, is_for_watches)
            }
            Request::OpenView { io_loop, token } => {
                let result = self.open_view(now);
                self.outbox.completions.push((io_loop, Completion::View { token, result }));
            }
            Request::TakeSnapshot { reply_to, deadline } => self.request_snapshot(reply_to, deadline),
            Request::Lead { .. } | Request::Change { .. } if self.must_await_disks(now) => self.hold_for_disks(request),
            Request::Lead { reply_to, member } => self.request_transfer(now, reply_to, member),
            Request::Change { reply_to, change } => self.request_change(now, reply_to, &change),
            Request::Call { reply_to, call, deadline } => self.make_call(now, Some(reply_to), *call, deadline),
            Request::Leases { reply_to, after, user } => {
                let leases = self.store.leases(user, after, self.published.log_time(now)).collect();
                let completion = Completion::Leases { reply_to, revision: self.store.applied(), leases };
                self.outbox.completions.push((reply_to.io_loop, completion));
            }
            Request::TouchView { view } => self.views.touched(now, view),
            Request::RecordValues => self.expect_event_watches(),
            Request::Watch { io_loop, is_on } => self.set_watching(io_loop, is_on),
            Request::CloseView { view } => {
                if self.views.closed(view) {
                    self.store.close_view(view);
                }
            }
        }
    }

    /// Runs the timers that are due, after all other input of the batch.
    pub(super) fn tick(&mut self, now: Time) {
        if let Phase::Member(raft) = &mut self.phase {
            raft.step(now, raft::Input::Tick);
        }
        self.expire_writes(now);
        self.expire_reads(now);
        self.expire_askers(now);
        while let Some(view) = self.views.expired(now) {
            self.store.close_view(view);
        }
    }

    /// Proposes the queued writes, unless group commit is holding them. Returns whether the queue is empty.
    pub fn propose_waiting(&mut self, now: Time) -> bool {
        self.send_relayed(now);
        let commit = self.leading().map(Raft::commit_index);
        self.waiting.note_commit(now, commit);
        if self.waiting.is_blocked() || self.waiting.hold(now).is_none() {
            self.propose_all(now);
        }
        self.waiting.is_empty()
    }

    /// Proposes as many queued writes as fit, regardless of group commit. Timers may not have run yet, so writes whose deadline has passed
    /// are first answered "not executed".
    pub fn propose_all(&mut self, now: Time) {
        self.expire_waiting(now);
        // A backlog of writes would take all the space that a commit frees, so that no lease is renewed or removed.
        if self.waiting.is_blocked() && self.raft().is_some_and(Raft::takes_entries) {
            self.propose_postponed_renewals(now);
            self.remove_expired_if_due(now);
        }
        while let Some(write) = self.waiting.pop() {
            if let Some(write) = self.propose(now, write) {
                return self.waiting.block(write);
            }
        }
    }

    /// The group-commit wait that would apply to a write arriving now, or `None` if the write would be proposed at once.
    pub fn hold(&self, now: Time) -> Option<Hold> {
        self.leading().and_then(|_| self.waiting.hold(now))
    }

    /// Handles leader changes, after Raft's `Ready` is processed. Writes that this node left uncommitted when it lost leadership are
    /// answered "unknown" (C-23), which returns their credits.
    pub(super) fn settle_leadership(&mut self, now: Time, effects: &mut Effects) {
        let Phase::Member(raft) = &self.phase else { return };
        let leads = raft.is_leader().then(|| raft.term());
        let (leader, commit) = (raft.leader(), raft.commit_index());
        self.abandon_renewals(leads, commit, Index(0));
        // All pending writes above the commit index were proposed in the same term, the newest.
        if self.pending.newest_term().is_some_and(|term| leads != Some(term)) {
            let mut ends = std::mem::take(&mut self.scratch.ends);
            self.pending.step_down(commit, &mut ends);
            for end in ends.drain(..) {
                self.end(end, WriteResult::Unknown { reason: Reason::LeaderChanged }, effects);
            }
            self.scratch.ends = ends;
        }
        if self.leader != leader {
            self.leader = leader;
            if leader.is_some() {
                self.reads.leader_changed(now);
                effects.more = true;
            }
        }
        if self.waiting.is_blocked() {
            // A write that stays blocked may have appended the entry that raises the level.
            let last = self.raft().map(Raft::last);
            self.propose_all(now);
            effects.more |= self.raft().map(Raft::last) != last;
        }
        effects.completions.append(&mut self.outbox.completions);
    }

    /// Answers a write that waited for an index, or only returns its credit.
    pub(super) fn end(&mut self, end: Release, result: WriteResult, effects: &mut Effects) {
        match end {
            Release::Answer(reply_to) => {
                effects.completions.push((reply_to.io_loop, Completion::Write { reply_to, result, credit: true }));
            }
            Release::Credit(RELAY) => {}
            Release::Credit(io_loop) => {
                let io_loop = usize::from(io_loop);
                if self.scratch.credits.len() <= io_loop {
                    self.scratch.credits.resize(io_loop + 1, 0);
                }
                self.scratch.credits[io_loop] += 1;
            }
        }
    }

    pub(super) fn return_credits(&mut self, effects: &mut Effects) {
        for (io_loop, credits) in (0..).zip(&mut self.scratch.credits) {
            if *credits > 0 {
                effects.completions.push((io_loop, Completion::Credit(std::mem::take(credits))));
            }
        }
    }

    /// Asks Raft for the read permits that are due.
    pub(super) fn ask_reads(&mut self, now: Time) {
        let Phase::Member(raft) = &mut self.phase else { return };
        self.reads.ask(now, &mut self.scratch.tokens);
        for token in self.scratch.tokens.drain(..) {
            raft.step(now, raft::Input::Read { token });
        }
    }

    /// Delivers the read permits that Raft has granted and whose read index is applied.
    pub(super) fn answer_reads(&mut self, now: Time, effects: &mut Effects) {
        let mut granted = std::mem::take(&mut self.scratch.granted);
        let applied = sabotage!(ReadBeforeApplied, self.store.applied(), protocol::Index(u64::MAX));
        if !(self.reads.has_granted() && self.is_voter_only_by_list()) {
            self.reads.take_ready(applied, &mut granted);
        }
        for (reader, index) in granted.drain(..) {
            if reader.io_loop == RELAY {
                self.answer_late_renewals(now, reader.token);
                continue;
            }
            effects.completions.push((reader.io_loop, Completion::Read { token: reader.token, result: Ok(index) }));
        }
        self.scratch.granted = granted;
        effects.completions.append(&mut self.outbox.completions);
    }

    /// Takes a write of a client or of another node.
    pub(super) fn submit(&mut self, now: Time, write: Waiting) {
        if Command::keeps_leases(&write.proposal.body) && !self.is_new_leader() {
            return self.renew(now, write.reply_to, write.proposal.user, write.deadline, &write.proposal.body);
        }
        if write.deadline <= now {
            return self.not_executed(write.reply_to, Reason::Deadline, None);
        }
        if self.formation.is_second_cluster() {
            return self.not_executed(write.reply_to, Reason::Forming, None);
        }
        self.relay.intake.note_write(&write.proposal.body, &self.store);
        if !self.waiting.is_empty() || self.hold(now).is_some() {
            return self.waiting.push(write);
        }
        if let Some(write) = self.propose(now, write) {
            self.waiting.block(write);
        }
    }

    fn renew(&mut self, now: Time, reply_to: ReplyTo, user: UserId, deadline: Time, body: &[u8]) {
        if let Ok(Command::KeepLeases(leases)) = Command::decode(body) {
            self.request_renewal(now, reply_to, user, deadline, leases);
        }
    }

    pub(super) fn leading(&self) -> Option<&Raft> {
        self.raft().filter(|raft| raft.is_leader())
    }

    /// Appends the write to the log, or answers it. Returns the write if it has to wait.
    pub(super) fn propose(&mut self, now: Time, write: Waiting) -> Option<Waiting> {
        if write.reply_to.io_loop == RELAY && !self.leads_term_of(write.reply_to) {
            self.not_executed(write.reply_to, Reason::NotLeader, None);
            return None;
        }
        if self.must_wait_for_permissions(&write.proposal) {
            return Some(write);
        }
        if Command::keeps_leases(&write.proposal.body) {
            self.renew(now, write.reply_to, write.proposal.user, write.deadline, &write.proposal.body);
            return None;
        }
        if self.must_delay(&write) {
            self.delay(write);
            return None;
        }
        if Command::is_dated(&write.proposal.body) {
            return self.propose_dated(now, write);
        }
        if let Some(result) = self.screen(&write.proposal) {
            self.answer_write(write.reply_to, result);
            return None;
        }
        if self.raft().is_some_and(Raft::awaits_successor) {
            return Some(write);
        }
        if !self.has_capacity_for(&write.proposal) {
            if self.awaits_yield(now) {
                return Some(write);
            }
            self.capacity.refused += 1;
            self.not_executed(write.reply_to, Reason::NoSpace, None);
            return None;
        }
        if write.credential != Credential::NONE && self.leading().is_some() {
            if !self.knows_passwords() {
                return Some(write);
            }
            if !write.credential.is_valid(write.proposal.user, self.store.users()) {
                self.not_executed(write.reply_to, Reason::LoginFailed, None);
                return None;
            }
        }
        // A restored cluster can have users before it has the feature level for users.
        let of_user = if write.proposal.user == UserId::ANONYMOUS { 0 } else { USERS_LEVEL };
        let of_command = command::level_of(&write.proposal.body);
        let level = of_command.max(of_user);
        if level > 0 && Command::asks_for_offer(&write.proposal.body) {
            return self.offer_session(now, write);
        }
        let charge = match self.write_fit(&write, of_command) {
            Ok(bytes) => bytes,
            Err(Fit::Refused) => {
                self.not_executed(write.reply_to, Reason::RemovalTooLarge, None);
                return None;
            }
            Err(_) => {
                self.delay(write);
                return None;
            }
        };
        if level > 0 {
            if level == TOKEN_TTL_LEVEL && self.is_premature_login(&write.proposal.body) {
                self.not_executed(write.reply_to, Reason::Version, None);
                return None;
            }
            match self.raise_level(now, level) {
                Ok(Raised::Recorded) => {}
                Ok(Raised::NotYet) => return Some(write),
                Err(reason) => {
                    self.not_executed(write.reply_to, reason, None);
                    return None;
                }
            }
        }
        if !self.log_time_if_wrong(now) {
            return Some(write);
        }
        let Phase::Member(raft) = &mut self.phase else {
            self.not_executed(write.reply_to, Reason::Forming, None);
            return None;
        };
        match raft.propose(now, write.proposal.clone()) {
            Ok(id) => {
                self.memory.writes.admission.charge(charge);
                self.waiting.group_commit.add(id.index);
                self.pending.push(id, write.reply_to, write.deadline);
                if may_change_password(&write.proposal.body) {
                    self.password_change = Some(id);
                }
            }
            Err(ProposeError::Full) => return Some(write),
            // A leadership transfer is in progress, so the new leader will be known shortly.
            Err(ProposeError::NotLeader { leader: None }) if self.transfer.is_some() => return Some(write),
            Err(ProposeError::NotLeader { leader }) => {
                let reason = if leader.is_some() { Reason::NotLeader } else { Reason::NoLeader };
                self.not_executed(write.reply_to, reason, leader);
            }
        }
        None
    }

    pub(super) fn not_executed(&mut self, reply_to: ReplyTo, reason: Reason, leader: Option<NodeId>) {
        self.answer_write(reply_to, WriteResult::NotExecuted { reason, leader });
    }

    /// Sends the result of a write, and returns its credit.
    pub(super) fn answer_write(&mut self, reply_to: ReplyTo, result: WriteResult) {
        self.outbox.completions.push((reply_to.io_loop, Completion::Write { reply_to, result, credit: true }));
    }

    fn read(&mut self, now: Time, reader: Reader, deadline: Time, is_for_watches: bool) {
        match self.phase {
            Phase::Forming => self.refuse(reader, Reason::Forming, None),
            Phase::Member(_) if self.formation.is_second_cluster() => self.refuse(reader, Reason::Forming, None),
            Phase::Member(_) => self.reads.add(now, reader, deadline, is_for_watches),
        }
    }

    fn refuse(&mut self, reader: Reader, reason: Reason, leader: Option<NodeId>) {
        let Reader { io_loop, token } = reader;
        self.outbox.completions.push((io_loop, Completion::Read { token, result: Err((reason, leader)) }));
    }

    /// Opens a view of the published state, which is at or after the index of every read permit delivered so far.
    fn open_view(&mut self, now: Time) -> Result<ViewId, (Reason, Option<NodeId>)> {
        if matches!(self.phase, Phase::Forming) {
            return Err((Reason::Forming, None));
        }
        let view = self.store.open_view(self.settings.boot).map_err(|_| (Reason::Overload, None))?;
        self.views.keep(|open| self.store.view_is_open(open));
        self.views.opened(now, view);
        Ok(view)
    }

    fn expire_writes(&mut self, now: Time) {
        let mut expired = std::mem::take(&mut self.scratch.expired);
        self.pending.expire(now, &mut expired);
        for reply_to in expired.drain(..) {
            let reason = Reason::Deadline;
            let result = WriteResult::Unknown { reason };
            let result = sabotage!(DefiniteAtDeadline, result, WriteResult::NotExecuted { reason, leader: None });
            let credit = sabotage!(CreditAtDeadline, false, true);
            self.outbox.completions.push((reply_to.io_loop, Completion::Write { reply_to, result, credit }));
        }
        self.scratch.expired = expired;
        self.expire_waiting(now);
    }

    /// Answers "not executed" for queued writes whose deadline has passed. They were never in the log.
    fn expire_waiting(&mut self, now: Time) {
        let mut expired = std::mem::take(&mut self.scratch.expired);
        let reason = if self.waiting.is_blocked() { Reason::Overload } else { Reason::Deadline };
        self.waiting.expire(now, &mut expired);
        for reply_to in expired.drain(..) {
            self.not_executed(reply_to, reason, None);
        }
        self.scratch.expired = expired;
    }

    fn expire_reads(&mut self, now: Time) {
        let mut refused = std::mem::take(&mut self.scratch.refused);
        let is_in_entry = self.store.is_unfinished() || self.memory.blocked.is_some();
        self.reads.excuse_watches(now, is_in_entry.then(|| self.store.applied().next()));
        self.reads.expire(now, self.leader, &mut refused);
        // Late renewals that get no permit go on waiting for their entry.
        for refusal in refused.drain(..).filter(|refusal| refusal.reader.io_loop != RELAY) {
            self.refuse(refusal.reader, refusal.reason, refusal.leader);
        }
        self.scratch.refused = refused;
    }
}
