//! Log replication: sending entries as a leader, and accepting them as a follower (paper section 5.3).

use base::time::{Span, Time};
use protocol::message::{AppendEntries, AppendReply, Attachment, DigestCheck, Message, RejectHint};
use protocol::{
    Chain, Entry, EntryHeader, EntryId, EntryKind, Incarnation, Index, NodeId, Position, Round, Sequence, Term,
};

use super::progress::{Progress, State};
use super::ready::{LogReadRequest, LogReadResponse, LogReadResult, Proposal, ProposeError, ReadPurpose};
use super::{Follower, Raft, Role, membership};
use crate::LastSync;
use crate::safety::{digests, pair, rollbacks};

/// The size of an entry excluding its body, in bytes.
pub(super) const HEADER_BYTES: usize = 64;

/// The sequence number that marks a new leader's no-op after a hand-over. Clients were served throughout, so their
/// leases need no extension.
pub const AFTER_TRANSFER: Sequence = Sequence(1);

impl Raft {
    /// Appends an entry to the leader's log, and sets its log time (C-25) and chain value (C-8).
    ///
    /// This does not check [`Raft::takes_entries`], whose windows clients can keep full. A caller other than
    /// [`Raft::propose`] may therefore have only one entry in flight: a no-op, a configuration or a compaction (C-26).
    pub fn append_as_leader(&mut self, now: Time, proposal: Proposal) -> Result<EntryId, ProposeError> {
        let leader_known = self.leader();
        let term = self.hard_state.term;
        let Role::Leader(leader) = &mut self.role else {
            return Err(ProposeError::NotLeader { leader: leader_known });
        };
        let bytes = HEADER_BYTES + proposal.body.len();
        if leader.transfer.is_some() {
            return Err(ProposeError::Full);
        }
        let id = EntryId { term, index: self.log.last().index.next() };
        let mut header = EntryHeader {
            id,
            log_time: leader.clock.advance(now).max(self.log.end().log_time),
            session: proposal.session,
            sequence: proposal.sequence,
            user: proposal.user,
            kind: proposal.kind,
            flags: 0,
            body_len: u32::try_from(proposal.body.len()).expect("a body fits its limit"),
            body_checksum: proposal.body_checksum,
            chain: Chain(0),
        };
        header.chain = header.chain_after(self.log.end().chain);
        leader.uncommitted_bytes += bytes;
        leader.uncommitted.push_back((id.index, bytes));
        self.log.push(Entry { header, body: proposal.body });
        Ok(id)
    }

    /// Whether a proposal would be appended now.
    #[inline]
    pub fn takes_entries(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        // Entries committed by the followers stay in memory until this node's disk has them, so the larger backlog
        // counts.
        let undurable = self.log.undurable_bytes();
        leader.uncommitted_bytes.max(undurable) < self.settings.tuning.uncommitted_bytes_max
            && undurable < self.space.undurable_bytes_max
            && leader.transfer.is_none()
    }

    pub(super) fn append_noop(&mut self, now: Time, is_transfer: bool) {
        let sequence = if is_transfer { AFTER_TRANSFER } else { Sequence(0) };
        self.append_as_leader(now, Proposal { sequence, ..Proposal::own(EntryKind::Noop, Vec::new()) })
            .expect("a new leader is not handing over");
    }

    /// Leader: builds at most one AppendEntries per peer, based on that peer's progress.
    pub(super) fn replicate(&mut self, now: Time) {
        if !self.is_leader() {
            return;
        }
        self.begin_round_if_due(now);
        digests::compare_if_due(self, now);
        for position in 0..self.peers().len() {
            let Role::Leader(leader) = &mut self.role else { unreachable!("nothing here ends the leadership") };
            let mut progress =
                std::mem::replace(&mut leader.peers[position], Progress::new(NodeId(0), Incarnation(0), Index(0), now));
            self.replicate_to(now, &mut progress);
            progress.end_commit_notice(now, self.commit, self.settings.tuning.heartbeat);
            let Role::Leader(leader) = &mut self.role else { unreachable!("nothing here ends the leadership") };
            leader.peers[position] = progress;
        }
    }

    /// Leader: sends the follower the one message that its state calls for, if any. Nothing is queued for a follower:
    /// the message is derived from `progress.next`, so all entries of a batch travel together.
    fn replicate_to(&mut self, now: Time, progress: &mut Progress) {
        let Role::Leader(leader) = &self.role else { return };
        let round = leader.round;
        let heartbeat_round = leader.heartbeat_round;
        // The consistency check needs the entry before `next`. Once that is compacted, only a snapshot helps (paper 7).
        if progress.next.previous() < self.base_for(progress) && !matches!(progress.state, State::Snapshot { .. }) {
            self.need_snapshot(now, progress);
        }
        let round_to_send = if progress.is_asked { round } else { leader.broadcast_round };
        let round_due = progress.sent_round < round_to_send;
        let is_heartbeat_due = progress.sent_round < heartbeat_round;
        let is_paused = self.is_paused(progress) || rollbacks::withholds_entries(self);
        progress.start_commit_notice(now, self.commit, self.settings.tuning.commit_notice);
        let notice_due = progress.is_commit_notice_due(now, self.commit);
        let append = match &progress.state {
            // The logs may differ before `next`, and a stream of entries would then be rejected whole. One probe at a
            // time finds the last common entry (paper section 5.3). A repeated probe has no entries, because the first
            // may still be on its way.
            State::Probe { outstanding, .. } => {
                let first = outstanding.is_none();
                let repeat = outstanding.is_some_and(|sent| sent < heartbeat_round);
                if first || repeat { self.build_append(progress, first && !is_paused) } else { None }
            }
            State::Snapshot { .. } => {
                self.offer_snapshot(progress);
                None
            }
            // The logs match, so entries are sent without waiting for replies (thesis 10.2.2), as far as the window
            // allows.
            State::Replicate(window) => {
                let full = window.is_full(self.settings.tuning.inflight_messages_max, self.window_bytes(progress));
                let may_send = !full && !is_paused && !progress.pacing.is_backlogged();
                let lacks = may_send && progress.next <= self.log.last().index;
                let mut append = None;
                if lacks {
                    append = self.build_append(progress, true);
                }
                // An AppendEntries without entries still checks the previous entry, so a lost message is detected.
                if append.is_none() && (round_due || notice_due) {
                    append = self.build_append(progress, false);
                }
                append
            }
        };
        let mut message = match append {
            Some(append) => append,
            // A follower that waits for a probe, a log read or a snapshot must not campaign meanwhile (C-12).
            None if round_due => self.heartbeat(progress),
            None => return,
        };
        message.digest = digests::check_for(self, progress.id);
        progress.sent_round = round;
        progress.sent_commit = progress.sent_commit.max(message.commit);
        if !message.heartbeat {
            self.note_sent(now, progress, &message);
        }
        if is_heartbeat_due {
            progress.pacing.time_round(now, round);
        }
        self.send(progress.id, Message::AppendEntries(message));
    }

    /// Advances the follower's progress past the entries of an AppendEntries that is not a heartbeat.
    fn note_sent(&self, now: Time, progress: &mut Progress, message: &AppendEntries) {
        let last = message.entries.last().map(|entry| (entry.header.id, entry.header.chain));
        let sent_to = last.map_or(message.previous.index, |(id, _)| id.index);
        progress.sent = last.or(Some((message.previous, message.previous_chain)));
        let bytes = message.entries.iter().map(|entry| HEADER_BYTES + entry.body.len()).sum();
        if bytes > 0 {
            progress.pacing.sent(now, message.round, sent_to, bytes);
        }
        match &mut progress.state {
            State::Probe { outstanding, sent_to: probed } => {
                *outstanding = Some(message.round);
                *probed = (*probed).max(sent_to);
            }
            State::Replicate(window) => {
                if !message.entries.is_empty() {
                    window.add(sent_to, bytes);
                    progress.next = sent_to.next();
                    while progress.fetched.front().is_some_and(|entry| entry.header.id.index <= sent_to) {
                        progress.fetched.pop_front();
                    }
                }
            }
            State::Snapshot { .. } => unreachable!("it is sent heartbeats only"),
        }
    }

    /// A heartbeat has no consistency check. Its commit index therefore stops at what the follower is known to share,
    /// or the follower would commit entries of an old leader.
    fn heartbeat(&self, progress: &Progress) -> AppendEntries {
        AppendEntries { heartbeat: true, commit: self.commit.min(progress.matched), ..self.empty_append() }
    }

    pub(super) fn empty_append(&self) -> AppendEntries {
        let Role::Leader(leader) = &self.role else { unreachable!("only a leader appends") };
        AppendEntries {
            round: leader.round,
            lease_span_us: if leader.read_lease.asks_in(leader.round) { self.lease_span().as_micros() } else { 0 },
            heartbeat: false,
            previous: EntryId::default(),
            previous_chain: Chain::default(),
            commit: self.commit,
            digest: DigestCheck::None,
            entries: Vec::new(),
        }
    }

    fn need_snapshot(&self, now: Time, progress: &mut Progress) {
        let newest = self.snapshots.newest().map_or(self.log.base().id.index, |newest| newest.last.index);
        progress.need_snapshot(now, newest);
    }

    /// Builds an AppendEntries that carries Raft's consistency check, which heartbeats omit. Returns `None` and
    /// requests a log read if the required entries are not in memory.
    fn build_append(&mut self, progress: &mut Progress, with_entries: bool) -> Option<AppendEntries> {
        let previous = self.log.id_at(progress.next.previous()).expect("next is at most one past the end");
        let sent = progress.sent.filter(|(id, _)| *id == previous).map(|(_, chain)| chain);
        let fetched = progress.fetched.front().filter(|entry| entry.header.id == previous);
        let chain = self.log.chain_at(previous.index).or(sent).or(fetched.map(|entry| entry.header.chain));
        let Some(previous_chain) = chain else {
            // Start the read at the previous entry, whose header holds the chain value.
            self.fetch(progress, previous.index, None);
            return None;
        };
        let mut append = AppendEntries { previous, previous_chain, ..self.empty_append() };
        if with_entries && progress.next <= self.log.last().index {
            append.entries = self.entries_for(progress);
            if append.entries.is_empty() {
                self.recycle(append.entries);
                // Remember the chain value, because the next read replaces the entry that it came from.
                progress.sent = Some((previous, previous_chain));
                self.fetch(progress, progress.next, Some(previous_chain));
                return None;
            }
        }
        Some(append)
    }

    /// The entries for one message, starting at the follower's `next`. They come from the in-memory tail or from an
    /// earlier log read.
    fn entries_for(&mut self, progress: &Progress) -> Vec<Entry> {
        let mut entries = self.spare();
        let bytes_max = self.settings.tuning.append_bytes_max;
        if self.log.entry(progress.next).is_some() {
            fill(&mut entries, (progress.next.0..).map_while(|index| self.log.entry(Index(index))), bytes_max);
        } else {
            let fetched = progress.fetched.iter().filter(|entry| entry.header.id.index >= progress.next);
            fill(&mut entries, fetched, bytes_max);
        }
        entries
    }

    fn fetch(&mut self, progress: &mut Progress, from: Index, previous_chain: Option<Chain>) {
        if progress.fetching {
            return;
        }
        progress.fetching = true;
        let bytes_max = self.settings.tuning.append_bytes_max + self.settings.tuning.read_bytes_max;
        self.request_log_read(ReadPurpose::Peer(progress.id), from, bytes_max, previous_chain);
    }

    pub(super) fn request_log_read(
        &mut self,
        purpose: ReadPurpose,
        from: Index,
        bytes_max: usize,
        previous_chain: Option<Chain>,
    ) {
        let previous = self.log.id_at(from.previous()).expect("old entries begin after the base");
        let previous_chain = previous_chain.or_else(|| self.log.chain_at(previous.index));
        let term = self.hard_state.term;
        self.log_reads.push(LogReadRequest { purpose, term, from, bytes_max, previous, previous_chain });
    }

    /// Handles the result of reading old entries from the log (C-9).
    pub(super) fn log_read(&mut self, read: LogReadResponse) {
        let LogReadResponse { purpose, term, from, result } = read;
        let current = term == self.hard_state.term;
        let entries = match result {
            LogReadResult::Entries(entries) => entries,
            // The log may have been rewritten since the read was requested in an older term.
            LogReadResult::Compacted | LogReadResult::Mismatch if !current => Vec::new(),
            // The log was compacted or replaced by a snapshot meanwhile. A follower that now needs a snapshot is
            // detected before the next message, and the next entry to apply lies after the snapshot. The entry right
            // after the base is requested again: the reader may have seen the previous entry disappear before it saw
            // that entry become the base.
            LogReadResult::Compacted if from <= self.log.base().id.index.next() => Vec::new(),
            result => return self.halt(format!("old entries from {from} for {purpose:?} cannot be read: {result:?}")),
        };
        match purpose {
            ReadPurpose::Apply => self.old_entries_to_apply(entries),
            ReadPurpose::Peer(peer) => {
                let Role::Leader(leader) = &mut self.role else { return };
                if current && let Some(progress) = leader.progress(peer) {
                    progress.fetched(entries);
                }
            }
        }
    }

    /// Leader: handles a follower's AppendReply.
    pub(super) fn append_answered(&mut self, now: Time, from: NodeId, reply: AppendReply) {
        let last = self.log.last();
        let Some(base) = self.peer(from).map(|peer| self.base_for(peer)) else { return };
        let span = self.lease_span();
        let Role::Leader(leader) = &mut self.role else { return };
        let round = leader.round;
        let promised_until = leader.read_lease.reliable_until(&reply, span);
        let is_sole_voter = leader.voters().next().is_none();
        let Some(progress) = leader.progress(from) else { return };
        if reply.round > round || reply.matched > last.index {
            // The reply acknowledges a round or an entry that this process never sent.
            // A learner may have followed a rolled-back node, so only a sole voter believes one (C-38).
            let is_believed = progress.votes || is_sole_voter;
            if reply.matched > last.index && is_believed {
                leader.outrun_by = Some(from);
            }
            return;
        }
        // Even a rejection shows that the follower accepts this leader, so it counts for CheckQuorum (thesis 6.2).
        progress.contacted = now;
        progress.has_refuted = false;
        progress.sync_time = Span::micros(reply.sync_us.into());
        if let Attachment::Capacity(capacity) = reply.attachment {
            progress.capacity = Some(capacity);
        }
        // Replies may be repeated or overtaken, so a follower's marks only ever rise.
        progress.echoed = progress.echoed.max(reply.round);
        progress.promised_until = progress.promised_until.max(promised_until);
        progress.is_rolled_back |= rollbacks::shows_rollback(progress, &reply);
        let news = progress.acknowledge(now, reply.matched, base);
        progress.pacing.answered(now, progress.echoed, progress.matched, self.settings.tuning.heartbeat);
        progress.lag.update(now, progress.matched, self.commit);
        if news {
            progress.matched_in = round;
        }
        if let Some(RejectHint { rejected, hint }) = reply.reject {
            // Each message in flight after a gap is rejected too. Only a rejection of the present attempt moves `next`,
            // or a late one would undo the progress that has been made since.
            let current = match &progress.state {
                State::Probe { outstanding, .. } => outstanding.is_some() && rejected == progress.next.previous(),
                State::Replicate(_) => rejected > progress.matched,
                State::Snapshot { .. } => false,
            };
            if current {
                // The hint skips a whole term of conflicting entries, instead of one per round trip (paper 5.3).
                let common = self.log.last_at_most(hint.index, hint.term);
                progress.probe(common.index.next().min(rejected.max(Index(1))));
            }
        }
        if news {
            self.commit_by_quorum();
        }
        self.confirm_reads(now);
        digests::answered(self, now, from, &reply);
    }

    /// Leader: sends the commit index to `node` without the usual delay, because a client there waits for it. Returns
    /// whether a message is due.
    pub fn announce_commit(&mut self, node: NodeId) -> bool {
        let Role::Leader(leader) = &mut self.role else { return false };
        let Some(progress) = leader.progress(node) else { return false };
        progress.commit_notice_at = Time(0);
        true
    }

    /// Recognises `from` as the leader of the current term. Returns false and stops this node if the term already has a
    /// different leader.
    pub(super) fn accept_leader(&mut self, now: Time, from: NodeId) -> bool {
        match &self.role {
            Role::Leader(_) => {
                self.halt(format!("node {from} also leads term {}", self.hard_state.term));
                return false;
            }
            Role::Follower(Follower { leader: Some(leader), .. }) if *leader != from => {
                self.halt(format!("nodes {leader} and {from} both lead term {}", self.hard_state.term));
                return false;
            }
            Role::Follower(Follower { leader: Some(_), .. }) => self.reset_leader_timers(now),
            Role::Follower(Follower { leader: None, .. }) => {
                // This is the leader's first message or a new connection. `matched` belongs to the term, so it stays.
                let Role::Follower(follower) = &mut self.role else { unreachable!("just matched") };
                follower.leader = Some(from);
                self.reset_leader_timers(now);
            }
            Role::PreCandidate(_) | Role::Candidate(_) => self.follow(now, self.hard_state.term, Some(from)),
        }
        true
    }

    /// Follower: handles an AppendEntries from the leader of the current term.
    pub(super) fn append_entries(&mut self, now: Time, from: NodeId, append: AppendEntries) {
        self.follow_append(now, from, &append);
        self.recycle(append.entries);
    }

    fn follow_append(&mut self, now: Time, from: NodeId, append: &AppendEntries) {
        let is_accepted = self.accept_leader(now, from);
        if !is_accepted {
            return;
        }
        if !append.heartbeat {
            match self.accept(now, append) {
                Accepted::Matched(index) => {
                    self.note_matched(index);
                    if rollbacks::shows_settled_entries(self, append) {
                        rollbacks::end_refusal(self);
                        digests::receive(self, append.digest);
                    }
                }
                Accepted::Rejected(hint) => {
                    let Role::Follower(follower) = &mut self.role else { unreachable!("follows since above") };
                    follower.reject = Some(hint);
                }
                Accepted::Refused => return,
                Accepted::Impossible(what) => return self.halt(what),
            }
        }
        let Role::Follower(follower) = &mut self.role else { unreachable!("follows since above") };
        follower.has_timeout_now = false; // the leader is still leading
        if !append.heartbeat {
            follower.leader_commit = append.commit;
            follower.needs_snapshot = false;
        }
        if append.round > follower.round {
            follower.round = append.round;
            follower.asked_span_us = follower.asked_span_us.max(append.lease_span_us);
        }
        self.follow_commit(append.commit);
        self.end_backoff_if_settled();
        pair::note_leader_commit(self, append);
        if append.lease_span_us > 0 {
            self.store_lease_span();
        }
    }

    pub(super) fn note_matched(&mut self, index: Index) {
        let Role::Follower(follower) = &mut self.role else { unreachable!("only a follower accepts") };
        follower.matched = follower.matched.max(index);
        follower.reject = None;
    }

    /// Checks the previous entry, verifies the chain of all entries, and appends those that the log lacks. All checks
    /// run before the log is changed.
    fn accept(&mut self, now: Time, append: &AppendEntries) -> Accepted {
        // Log Matching (paper section 5.3): if two logs have an entry with the same index and term, they are equal up
        // to it. One comparison therefore vouches for the whole log before the new entries.
        let previous = append.previous;
        match self.log.term_at(previous.index) {
            Some(term) if term == previous.term => {}
            // Entries before the base are committed, as are all entries up to the commit index, so the leader's log
            // matches that far.
            None if previous.index < self.log.base().id.index => return Accepted::Matched(self.commit),
            // Leader Completeness (paper section 5.4): every leader has all committed entries.
            _ if previous.index <= self.commit => {
                return Accepted::Impossible(format!("the leader's entry {previous:?} differs from a committed one"));
            }
            // This log is shorter, or has another leader's entry there. The hint is the last entry that may match.
            _ => {
                let hint = self.log.last_at_most(previous.index, previous.term);
                return Accepted::Rejected(RejectHint { rejected: previous.index, hint });
            }
        }
        // Equal ids with different hashes cannot come from Raft, only from a damaged or replaced disk (C-8).
        if self.log.is_chain_different(previous.index, append.previous_chain) {
            return Accepted::Impossible(format!("chains differ at {previous:?}: one of the logs is damaged"));
        }
        if !continues(append, self.hard_state.term) || !membership::are_valid(&append.entries) {
            return Accepted::Refused;
        }
        match self.first_new_entry(append) {
            Err(what) => Accepted::Impossible(what),
            Ok(news) => {
                self.take(now, append, news);
                // The log may go on after these entries, but this message says nothing about the rest (C-11).
                Accepted::Matched(Index(previous.index.0 + append.entries.len() as u64))
            }
        }
    }

    /// The position in `append.entries` of the first entry that the log lacks or that conflicts with it.
    fn first_new_entry(&self, append: &AppendEntries) -> Result<usize, String> {
        for (position, entry) in append.entries.iter().enumerate() {
            let id = entry.header.id;
            match self.log.term_at(id.index) {
                Some(term) if term == id.term => {
                    if self.log.is_chain_different(id.index, entry.header.chain) {
                        return Err(format!("chains differ at {id:?}: one of the logs is damaged"));
                    }
                }
                Some(_) if id.index <= self.commit => return Err(format!("{id:?} would replace a committed entry")),
                _ => return Ok(position),
            }
        }
        Ok(append.entries.len())
    }

    /// Replaces conflicting entries and appends the rest. A stale message has no new entries and truncates nothing
    /// (T-35).
    fn take(&mut self, now: Time, append: &AppendEntries, news: usize) {
        let Some(first) = append.entries.get(news) else { return };
        let before = news.checked_sub(1).map(|position| &append.entries[position].header);
        if first.header.id.index <= self.log.last().index {
            let previous =
                Position { id: append.previous, chain: append.previous_chain, log_time: first.header.log_time };
            self.log.truncate_after(before.map_or(previous, EntryHeader::position));
        }
        for entry in &append.entries[news..] {
            self.log.push(entry.clone());
        }
        self.take_configurations(now, first.header.id.index.previous(), &append.entries[news..]);
    }

    /// Follower: builds at most one reply from its current state. The reply requires only the term to be durable
    /// (C-12).
    pub(super) fn reply_to_leader(&mut self, now: Time) {
        if !self.is_term_durable() {
            return;
        }
        let durable = self.log.durable();
        let LastSync { queue_us, sync_us, .. } = self.last_sync;
        let Role::Follower(follower) = &mut self.role else { return };
        let Some(leader) = follower.leader else { return };
        // The leader counts this index towards a majority, so it must survive a crash, and be the leader's own entry.
        let matched = durable.min(follower.matched);
        let has_news = follower.round != follower.reported_round || matched != follower.reported_matched;
        if !has_news && !follower.repeats_reply && follower.reject.is_none() {
            return;
        }
        let round = follower.round;
        follower.repeats_reply = false;
        follower.reported_round = round;
        follower.reported_matched = matched;
        let reject = follower.reject.take();
        let asked_span_us = std::mem::take(&mut follower.asked_span_us);
        let lease_span_us = self.promise(now, asked_span_us);
        let attachment = digests::to_report(self).unwrap_or(Attachment::Capacity(self.space.own));
        let reply = AppendReply { round, lease_span_us, matched, reject, queue_us, sync_us, attachment };
        self.send(leader, Message::AppendReply(reply));
    }

    /// Sends an empty reply, from which the leader of an older term learns the current term (T-06, T-21).
    pub(super) fn send_newer_term(&mut self, to: NodeId) {
        let reply = AppendReply { round: Round(0), ..AppendReply::default() };
        self.send(to, Message::AppendReply(reply));
    }
}

/// The result of handling a non-heartbeat AppendEntries on a follower.
enum Accepted {
    /// The log matches the leader's up to this index.
    Matched(Index),
    /// The previous entry does not match.
    Rejected(RejectHint),
    /// No correct leader sends such a message. The message is dropped and the log is unchanged.
    Refused,
    /// A safety property is violated, and the node must stop.
    Impossible(String),
}

/// Adds the first of the `available` entries to a message, and as many further ones as fit into `bytes_max`.
fn fill<'a>(entries: &mut Vec<Entry>, available: impl Iterator<Item = &'a Entry>, bytes_max: usize) {
    let mut bytes = 0;
    for entry in available {
        bytes += HEADER_BYTES + entry.body.len();
        if bytes > bytes_max && !entries.is_empty() {
            return;
        }
        entries.push(entry.clone());
    }
}

/// Whether the entries are a valid continuation of the previous entry: there is no gap, the terms never decrease and
/// never exceed the leader's term, and each chain value follows from the one before (C-8).
fn continues(append: &AppendEntries, leader_term: Term) -> bool {
    let mut before = append.previous;
    let mut chain = append.previous_chain;
    for Entry { header, .. } in &append.entries {
        let has_next_index = header.id.index == before.index.next();
        let has_valid_term = header.id.term >= before.term && header.id.term <= leader_term;
        if !has_next_index || !has_valid_term || header.chain != header.chain_after(chain) {
            return false;
        }
        before = header.id;
        chain = header.chain;
    }
    true
}
