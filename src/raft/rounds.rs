//! Rounds (C-12, C-18). The leader puts a round number in its messages, and followers echo it. This one counter serves
//! heartbeats, ReadIndex and CheckQuorum.

use std::collections::VecDeque;

use base::time::{Span, Time};
use protocol::message::Message;
use protocol::{Incarnation, Index, LogTime, NodeId, Round};

use super::ready::{ReadRefused, ReadState};
use super::{Follower, Leader, Raft, Role, quorum};
use crate::limits;

/// The origin of a request for a read index.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reader {
    /// A request from this node's own clients, with its token.
    Local(u64),
    /// A request from a follower with this disk, and the id that the follower gave it.
    Peer(NodeId, Incarnation, u64),
}

/// A leader's pending reads. Each waits until a majority confirms a round that *began after the read arrived* (C-18).
#[derive(Clone, Debug, Default)]
pub(super) struct Reads {
    /// Reads that have arrived since the last round began.
    pub(super) arrived: Vec<Reader>,
    /// Reads whose round has begun, oldest first.
    waiting: VecDeque<WaitingRead>,
}

#[derive(Clone, Copy, Debug)]
struct WaitingRead {
    round: Round,
    /// The commit index at the start of that round.
    index: Index,
    reader: Reader,
}

/// A follower's reads, for which it requests a read index from the leader.
#[derive(Clone, Debug, Default)]
pub(super) struct Forwarded {
    /// Reads that have arrived since the last request to the leader.
    pub(super) arrived: Vec<u64>,
    /// Reads whose request has been sent and not yet answered.
    pub(super) asked: Vec<Asked>,
    /// When the last request was sent. It stands for all earlier ones, so only this one is ever repeated.
    requested: Time,
    /// The total number of tokens in `arrived` and `asked`.
    count: usize,
}

/// A batch of reads for which a follower has requested a read index. The reply to that request or to any later one is
/// valid, since all were sent after the reads arrived. Accepting only recent ones would starve reads on a slow link.
#[derive(Clone, Debug)]
pub(super) struct Asked {
    /// The id of the first request for this batch. Ids are consecutive, and wrap around.
    first_context: u64,
    tokens: Vec<u64>,
}

impl Forwarded {
    /// Removes and returns the tokens of all pending reads.
    pub(super) fn give_up(&mut self) -> Vec<u64> {
        self.count = 0;
        let asked = self.asked.drain(..).flat_map(|asked| asked.tokens);
        asked.chain(self.arrived.drain(..)).collect()
    }
}

impl Reads {
    fn is_full(&self) -> bool {
        self.arrived.len() + self.waiting.len() >= limits::RAFT_READS_WAITING_MAX
    }
}

impl Leader {
    /// Has the current round sent to every follower.
    fn broadcast(&mut self) {
        self.broadcast_round = self.round;
        self.broadcast_at = Time::NEVER;
    }

    /// How long a round for reads may wait for the voters that are asked first, unless they are no majority. Each
    /// further follower would cost two messages and a wake-up. Safety depends on none of this.
    fn wait_for_asked(&self) -> Option<Span> {
        let asked = self.voters().filter(|peer| peer.is_asked).count();
        if 1 + asked < quorum::majority(1 + self.voters().count()) {
            return None;
        }
        // With its own round trip, a voter that has become slow would always be in time.
        let round_trip = self.voters().filter_map(|peer| peer.pacing.round_trip()).min().unwrap_or(Span::ZERO);
        Some(round_trip.times(limits::ASKED_ROUND_TRIPS).max(Span::millis(limits::ASKED_WAIT_MS_MIN)))
    }
}

impl Raft {
    pub(super) fn read(&mut self, token: u64) {
        match &mut self.role {
            Role::Leader(leader) if !leader.reads.is_full() => leader.reads.arrived.push(Reader::Local(token)),
            Role::Follower(Follower { leader: Some(_), forwarded, .. })
                if forwarded.count < limits::RAFT_READS_WAITING_MAX =>
            {
                forwarded.count += 1;
                forwarded.arrived.push(token);
            }
            _ => self.refuse_read(token),
        }
    }

    /// Leader: lets reads wait until the entry at `index` is committed. This holds until the next call or the next
    /// term.
    pub fn grant_reads_from(&mut self, index: Index) {
        if let Role::Leader(leader) = &mut self.role {
            leader.reads_from = index;
        }
    }

    pub(super) fn may_grant_reads(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if self.commit >= leader.term_start.max(leader.reads_from))
    }

    pub(super) fn refuse_read(&mut self, token: u64) {
        let leader = self.leader().filter(|leader| *leader != self.settings.id);
        self.reads_done.push(ReadState { token, result: Err(ReadRefused { leader }) });
    }

    /// Refuses all pending reads after a change of leader, including those that were about to be answered (T-70).
    pub(super) fn refuse_all_reads(&mut self) {
        let tokens: Vec<u64> = match &mut self.role {
            Role::Leader(Leader { reads, .. }) => {
                let readers = reads.arrived.drain(..).chain(reads.waiting.drain(..).map(|read| read.reader));
                let token_of = |reader| match reader {
                    Reader::Local(token) => Some(token),
                    Reader::Peer(..) => None,
                };
                readers.filter_map(token_of).collect()
            }
            Role::Follower(follower) => follower.forwarded.give_up(),
            Role::PreCandidate(_) | Role::Candidate(_) => Vec::new(),
        };
        for token in tokens {
            self.refuse_read(token);
        }
    }

    /// Handles a follower's request for a read index, which is in this node's term.
    pub(super) fn peer_asks_read_index(&mut self, from: NodeId, disk: Incarnation, context: u64) {
        match &mut self.role {
            Role::Leader(leader) if !leader.reads.is_full() => {
                leader.reads.arrived.push(Reader::Peer(from, disk, context));
            }
            _ => self.send(from, Message::ReadIndexReply { context, index: None }),
        }
    }

    /// Leader: answers the requests of voters without a round, if two voters are a majority.
    ///
    /// A request shows that its sender was in this term after its reads had arrived, which is all that an echo shows.
    /// The request may be old, so it confirms no other reads.
    fn grant_requests_of_voters(&mut self, now: Time) {
        if self.majority() > 2 {
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        let mut arrived = std::mem::take(&mut leader.reads.arrived);
        for &reader in &arrived {
            if self.is_from_voter(reader) {
                self.grant(now, reader, self.commit);
            }
        }
        arrived.retain(|&reader| !self.is_from_voter(reader));
        if let Role::Leader(leader) = &mut self.role {
            leader.reads.arrived = arrived;
        }
    }

    /// Whether the request comes from another voter, on the disk that the configuration lists for it.
    fn is_from_voter(&self, reader: Reader) -> bool {
        let Reader::Peer(from, disk, _) = reader else { return false };
        self.configuration().is_voter(from) && self.counts(from, disk)
    }

    /// Handles the leader's ReadIndex reply. A stale reply matches no read, because the request id `context` is unique
    /// within this process, and pending ids are forgotten at each change of leader or term (T-69).
    pub(super) fn read_index_answered(&mut self, from: NodeId, context: u64, index: Option<Index>) {
        let Role::Follower(follower) = &mut self.role else { return };
        if follower.leader != Some(from) {
            return;
        }
        let age = |context: u64| self.last_context.wrapping_sub(context);
        let answered = follower.forwarded.asked.extract_if(.., |asked| age(context) <= age(asked.first_context));
        let tokens: Vec<u64> = answered.flat_map(|asked| asked.tokens).collect();
        follower.forwarded.count -= tokens.len();
        for token in tokens {
            match index {
                Some(index) => self.reads_done.push(ReadState { token, result: Ok(index) }),
                None => self.refuse_read(token),
            }
        }
    }

    /// Leader: begins a round if one is due. A read starts a new round only if no other read is waiting for a round to
    /// be confirmed. Reads that arrive during that wait share the next round, so higher load means more reads per round
    /// instead of more rounds.
    pub(super) fn begin_round_if_due(&mut self, now: Time) {
        let may_grant = self.may_grant_reads();
        if may_grant {
            self.grant_requests_of_voters(now);
        }
        let timeout = self.settings.tuning.election_timeout_min;
        let commit = self.commit;
        let span = self.lease_span();
        let Role::Leader(leader) = &mut self.role else { return };
        let heartbeat_due = now >= leader.heartbeat_at;
        let reads_due = may_grant && !leader.reads.arrived.is_empty() && leader.reads.waiting.is_empty();
        let next = Round(leader.round.0.checked_add(1).expect("rounds do not run out"));
        let lease_due = leader.read_lease.renew_if_due(now, next, span);
        if !heartbeat_due && !reads_due && !lease_due {
            if now >= leader.broadcast_at {
                leader.broadcast();
            }
            return;
        }
        leader.round = next;
        match leader.wait_for_asked() {
            Some(wait) if !heartbeat_due && !lease_due => leader.broadcast_at = now + wait,
            _ => leader.broadcast(),
        }
        if heartbeat_due {
            // Any newly confirmed round counts, because a round trip may take longer than the heartbeat interval.
            let confirmed = quorum::reached_by_majority_with(leader.round, leader.voters().map(|peer| peer.echoed));
            if confirmed > leader.confirmed_round {
                leader.confirmed_round = confirmed;
                let waits_at = if leader.uncommitted.is_empty() { None } else { Some(commit) };
                leader.clock.confirm(now, timeout, waits_at);
            }
            self.timers.backoff.decay(now, timeout, leader.round, confirmed);
            for peer in &mut leader.peers {
                peer.pauses.update(peer.contacted);
            }
            leader.heartbeat_round = leader.round;
            leader.heartbeat_at = now + self.settings.tuning.heartbeat;
        }
        // Reads wait until an entry of this term is committed, because the commit index may be stale before that (C-18,
        // T-31).
        if may_grant {
            for reader in leader.reads.arrived.drain(..) {
                leader.reads.waiting.push_back(WaitingRead { round: leader.round, index: commit, reader });
            }
        }
        self.confirm_reads(now);
    }

    /// Leader: answers the reads whose round a majority has echoed.
    pub(super) fn confirm_reads(&mut self, now: Time) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(oldest) = leader.reads.waiting.front() else { return };
        let confirmed = quorum::reached_by_majority_with(leader.round, leader.voters().map(|peer| peer.echoed));
        if oldest.round > confirmed {
            return;
        }
        // This echo has completed the majority, so these voters are the fastest.
        for peer in &mut leader.peers {
            peer.is_asked = peer.votes && peer.echoed >= confirmed;
        }
        if confirmed == leader.round {
            leader.broadcast_at = Time::NEVER;
        }
        while let Some(read) = self.next_confirmed(confirmed) {
            self.grant(now, read.reader, read.index);
        }
    }

    fn grant(&mut self, now: Time, reader: Reader, index: Index) {
        match (reader, &mut self.role) {
            (Reader::Local(token), _) => self.reads_done.push(ReadState { token, result: Ok(index) }),
            (Reader::Peer(to, _, context), Role::Leader(leader)) => {
                if let Some(progress) = leader.progress(to) {
                    progress.hasten_commit_notice(now, index);
                }
                self.send(to, Message::ReadIndexReply { context, index: Some(index) });
            }
            (Reader::Peer(..), _) => unreachable!("only a leader grants a read index"),
        }
    }

    /// Removes and returns the oldest read, if its round is confirmed.
    fn next_confirmed(&mut self, confirmed: Round) -> Option<WaitingRead> {
        let Role::Leader(leader) = &mut self.role else { return None };
        leader.reads.waiting.pop_front_if(|read| read.round <= confirmed)
    }

    /// Follower: requests a read index for new reads, or again if the last request is two heartbeat intervals old.
    pub(super) fn forward_reads(&mut self, now: Time) {
        let is_overdue = now >= self.forwarded_deadline();
        let Role::Follower(follower) = &mut self.role else { return };
        let Some(leader) = follower.leader else { return };
        let forwarded = &mut follower.forwarded;
        if forwarded.arrived.is_empty() && !is_overdue {
            return;
        }
        self.last_context = self.last_context.wrapping_add(1);
        let context = self.last_context;
        forwarded.requested = now;
        if !forwarded.arrived.is_empty() {
            let tokens = std::mem::take(&mut forwarded.arrived);
            forwarded.asked.push(Asked { first_context: context, tokens });
        }
        self.send(leader, Message::ReadIndex { context });
    }

    /// Follower: when [`Raft::forward_reads`] must next repeat a request.
    pub(super) fn forwarded_deadline(&self) -> Time {
        match &self.role {
            Role::Follower(Follower { forwarded, .. }) if !forwarded.asked.is_empty() => {
                forwarded.requested + self.settings.tuning.heartbeat.times(2)
            }
            _ => Time::NEVER,
        }
    }
}

/// Log time on a leader (C-25): the log time of its last entry, plus the time elapsed since then on the boot clock. Log
/// time never runs backwards, and never runs faster than real time. While no majority confirms a round, or the log
/// makes no progress, log time advances by at most an election timeout (C-51). A hung disk or a suspended machine
/// therefore does not make leases and keys expire.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogClock {
    value_ns: u64,
    at: Time,
    /// Time that passes after this moment is not counted.
    until: Time,
    /// When the log last made progress: the commit index rose, or all entries were committed.
    moved_at: Time,
    /// The commit index at that time, or 0 if all entries were committed.
    moved_to: Index,
    /// Log time does not advance beyond this value: see [`Raft::hold_log_time`].
    ceiling_ns: u64,
    /// No time counts: see [`Raft::stop_log_time`].
    is_stopped: bool,
}

const NS_PER_MS: u64 = 1_000_000;

impl Raft {
    /// Leader: stops log time at `ceiling`, or at once if it is past that. `None` lets it go on, without catching up.
    pub fn hold_log_time(&mut self, now: Time, ceiling: Option<LogTime>) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.clock.advance(now);
        leader.clock.ceiling_ns = ceiling.map_or(u64::MAX, |ceiling| ceiling.0.saturating_mul(NS_PER_MS));
    }

    /// Stops log time in this and in any later term that this node leads, or lets it go on without catching up.
    pub fn stop_log_time(&mut self, is_stopped: bool) {
        self.is_log_time_stopped = is_stopped;
        if let Role::Leader(leader) = &mut self.role {
            leader.clock = leader.clock.stopped(is_stopped);
        }
    }
}

impl LogClock {
    pub(super) fn stopped(self, is_stopped: bool) -> Self {
        Self { is_stopped, ..self }
    }

    /// Starts the clock at `last`, the log time of the last entry, or at the wall clock if the log is empty.
    pub(super) fn new(now: Time, last: LogTime, log_is_empty: bool, wall: LogTime, timeout: Span) -> Self {
        let start = if log_is_empty { wall } else { last };
        let value_ns = start.0.saturating_mul(NS_PER_MS);
        let until = now + timeout;
        Self { value_ns, at: now, until, moved_at: now, moved_to: Index(0), ceiling_ns: u64::MAX, is_stopped: false }
    }

    /// Records that a majority has confirmed a round. `waits` is the commit index if there are uncommitted entries, and
    /// `None` otherwise.
    pub(super) fn confirm(&mut self, now: Time, timeout: Span, waits: Option<Index>) {
        self.advance(now);
        let is_stuck = waits == Some(self.moved_to);
        if !is_stuck {
            self.moved_at = now;
            self.moved_to = waits.unwrap_or_default();
        }
        if now.since(self.moved_at) < timeout {
            self.until = now + timeout;
        }
    }

    pub(super) fn advance(&mut self, now: Time) -> LogTime {
        let Span(elapsed) = if self.is_stopped { Span::ZERO } else { now.min(self.until).since(self.at) };
        self.value_ns = self.value_ns.saturating_add(elapsed).min(self.ceiling_ns).max(self.value_ns);
        self.at = self.at.max(now);
        LogTime(self.value_ns / NS_PER_MS)
    }
}

#[cfg(test)]
mod tests {
    use protocol::format::{ClusterIdentity, Member};
    use protocol::message::{AppendEntries, DigestCheck, Envelope};
    use protocol::{Chain, ClusterId, EntryId, Incarnation, Term};

    use super::*;
    use crate::{Input, Ready, Recovered, Settings, Tuning};

    const HEARTBEAT: Span = Span::millis(100);

    fn from_leader(message: Message) -> Input {
        let cluster = ClusterId(1);
        let incarnation = Incarnation(1);
        Input::Message(Envelope { cluster, incarnation, from: NodeId(0), to: NodeId(1), term: Term(1), message })
    }

    /// A follower that has just received its leader's term.
    fn follower() -> Raft {
        let member = |id| Member {
            id: NodeId(id),
            incarnation: Incarnation(1),
            client_address: String::new(),
            peer_address: String::new(),
        };
        let identity = ClusterIdentity { cluster: ClusterId(1), members: (0..3).map(member).collect() };
        let settings = Settings {
            id: NodeId(1),
            cluster: ClusterId(1),
            incarnation: Incarnation(1),
            tuning: Tuning { heartbeat: HEARTBEAT, ..Tuning::default() },
            seed: 1,
        };
        let mut follower = Raft::new(Time(0), settings, Recovered::empty(&identity));
        let heartbeat_message = Message::AppendEntries(AppendEntries {
            round: Round(1),
            lease_span_us: 0,
            heartbeat: true,
            previous: EntryId::default(),
            previous_chain: Chain(0),
            commit: Index(0),
            digest: DigestCheck::None,
            entries: Vec::new(),
        });
        follower.step(Time(0), from_leader(heartbeat_message));
        follower
    }

    #[test]
    fn requests_do_not_pile_up_while_the_term_waits_for_the_disk_c27() {
        let mut follower = follower();
        let mut ready = Ready::default();
        let mut now = Time(0);
        follower.step(now, Input::Read { token: 7 });
        let mut appends = Vec::new();
        for _ in 0..1_000 {
            follower.ready(now, &mut ready);
            assert!(ready.messages.is_empty());
            appends.extend(ready.append.take());
            now += HEARTBEAT.times(2);
        }
        assert_eq!(appends.len() as u64, 1 + crate::WAITING_APPENDS_MAX);
        follower.step(now, Input::Persisted { sequence: appends[0].sequence, queue_us: 0, sync_us: 0 });
        follower.ready(now, &mut ready);
        assert!(ready.messages.iter().any(|envelope| matches!(envelope.message, Message::ReadIndex { .. })));
    }

    #[test]
    fn a_reply_to_an_older_read_index_request_is_accepted_c18() {
        let mut follower = follower();
        let mut ready = Ready::default();
        let mut now = Time(0);
        follower.ready(now, &mut ready);
        let sequence = ready.append.take().expect("the term").sequence;
        follower.step(now, Input::Persisted { sequence, queue_us: 0, sync_us: 0 });
        follower.step(now, Input::Read { token: 7 });
        let mut contexts = Vec::new();
        for _ in 0..40 {
            follower.ready(now, &mut ready);
            contexts.extend(ready.messages.iter().filter_map(|envelope| match envelope.message {
                Message::ReadIndex { context } => Some(context),
                _ => None,
            }));
            now += HEARTBEAT.times(2);
        }
        assert_eq!(contexts.len(), 40, "asked again and again: {contexts:?}");
        let answer = Message::ReadIndexReply { context: contexts[0], index: Some(Index(4)) };
        follower.step(now, from_leader(answer.clone()));
        follower.step(now, from_leader(answer));
        follower.ready(now, &mut ready);
        assert_eq!(ready.reads, [ReadState { token: 7, result: Ok(Index(4)) }], "once");
    }

    #[test]
    fn log_time_runs_at_the_rate_of_real_time_whatever_the_wall_clock_says_c25() {
        let (last, hour) = (1_700_000_000_000, 3_600_000);
        for wall in [last - hour, last, last + hour] {
            let mut clock = LogClock::new(Time(0), LogTime(last), false, LogTime(wall), Span::secs(10));
            assert_eq!(
                clock.advance(Time(0) + Span::secs(10)),
                LogTime(last + 10_000),
                "C-25: log time must run at the rate of real time"
            );
        }
    }

    #[test]
    fn only_an_empty_log_takes_the_wall_clock_c25() {
        let mut clock = LogClock::new(Time(5), LogTime(0), true, LogTime(77), Span::secs(1));
        assert_eq!(clock.advance(Time(5)), LogTime(77));
    }

    /// The log time after `ms` milliseconds. A round is confirmed every 100 ms except during `silent`, and entries stay
    /// uncommitted during `stuck`.
    fn passed(ms: u64, silent: std::ops::Range<u64>, stuck: std::ops::Range<u64>) -> u64 {
        let timeout = Span::secs(1);
        let mut clock = LogClock::new(Time(0), LogTime(0), false, LogTime(0), timeout);
        for at in (100..=ms).step_by(100) {
            let now = Time(0) + Span::millis(at);
            if !silent.contains(&at) {
                clock.confirm(now, timeout, stuck.contains(&at).then_some(Index(7)));
            }
        }
        clock.advance(Time(0) + Span::millis(ms)).0
    }

    #[test]
    fn log_time_advances_only_while_a_majority_makes_progress_c51() {
        assert_eq!(passed(60_000, 0..0, 0..0), 60_000);
        // All machines sleep, or no peer replies, for half a minute. Only an election timeout of that time counts.
        let slept = passed(60_000, 10_000..40_000, 0..0);
        assert!((30_000..=31_100).contains(&slept), "C-51: {slept} ms of log time have passed");
        // Rounds are confirmed, and the disks hang.
        let stuck = passed(60_000, 0..0, 10_000..40_000);
        assert!((30_000..=32_100).contains(&stuck), "{stuck}");
    }
}
