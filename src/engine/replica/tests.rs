//! Tests with in-memory clusters of replicas. Messages and appends are delivered at once unless a test holds them.

use std::collections::{BTreeMap, BTreeSet};

use base::limits::memory::Budgets;
use base::time::Span;
use kv::limits::VIEWS_MAX;
use kv::{Outcome, Retired};
use protocol::command::Command;
use protocol::configuration::Configuration;
use protocol::format::{ClusterIdentity, Member};
use protocol::message::{AppendEntries, Message};
use protocol::reply::Reason;
use protocol::{
    Entry, EntryHeader, EntryId, EntryKind, Index, LogTime, NodeId, RequestId, Round, Sequence, SessionId, Term,
};
use raft::Tuning;

use super::appender::Appender;
use super::*;
use crate::limits::VIEW_IDLE_MS;

mod attempts;
mod capacity;
mod changes;
mod chores;
mod disk_probes;
mod downtime;
mod expiry;
mod late_renewals;
mod members;
mod memory;
mod pair;
mod priority;
mod read_lease;
mod read_only;
mod relay;
mod roster;
mod sizing;
mod slow_leader;
mod snapshots;
mod stale_disks;
mod stalls;
mod succession;
mod transfer;
mod upgrade;

struct Rig {
    now: Time,
    replicas: Vec<Replica>,
    /// Nodes that are cut off: nothing reaches or leaves them.
    cut: BTreeSet<usize>,
    /// Pairs of nodes between which no message passes.
    cut_links: Vec<[usize; 2]>,
    /// The time that a node's disk reports for each sync, although it completes at once.
    sync_times: BTreeMap<usize, Span>,
    /// Nodes whose disk is stalled, so that their appends are held instead of written.
    disk_held: BTreeSet<usize>,
    unwritten: Vec<(usize, raft::Append)>,
    /// The number of completed appends that only tested a disk.
    probes: usize,
    done: Vec<Completion>,
    /// All entries that any replica has appended.
    handed: Vec<Entry>,
    /// Requests to take or fetch a snapshot, each with its node.
    takes: Vec<(usize, TakeSnapshot)>,
    fetches: Vec<(usize, FetchSnapshot)>,
    /// Unanswered requests to the witness, each with its node.
    bucket_requests: Vec<(usize, BucketRequest)>,
    /// The node that may exit, and whether it has. It is cut off from then on.
    may_stop: Option<(usize, bool)>,
    retired: Vec<Retired>,
    /// States that were fetched and not needed.
    discarded: usize,
    warnings: Vec<String>,
    notices: Vec<String>,
    /// The most turns of each node until the next input, so that an entry can stay partly applied.
    turns_max: Option<usize>,
    /// The most memory that each node's store has had after any batch.
    peaks: BTreeMap<usize, u64>,
    /// The user of the proposed writes.
    user: protocol::UserId,
    credential: Credential,
    may_forward: bool,
}

impl Rig {
    /// `n` replicas that have just formed a cluster.
    fn formed(n: u32) -> Self {
        let mut rig = Self::unformed(n);
        rig.settle();
        assert!(rig.replicas.iter().all(|replica| replica.raft().is_some()));
        rig
    }

    /// All connections are up, nothing has been processed.
    fn unformed(n: u32) -> Self {
        Self::unformed_with(n, |_| {})
    }

    fn unformed_with(n: u32, tune: impl Fn(&mut Settings)) -> Self {
        let member = |id| Member {
            id: NodeId(id),
            incarnation: Incarnation(0),
            client_address: format!("node-{id}:7400"),
            peer_address: format!("node-{id}:7401"),
        };
        let replica = |id: u32| {
            let mut settings = Settings {
                id: NodeId(id),
                incarnation: Incarnation(u64::from(id) + 100),
                initial_members: (0..n).map(member).collect(),
                cluster_if_formed: ClusterId(7),
                boot: u64::from(id) + 1,
                seed: u64::from(id),
                ..Settings::for_tests()
            };
            tune(&mut settings);
            let empty = Recovered {
                identity: None,
                log: raft::Recovered::empty(&ClusterIdentity { cluster: ClusterId(0), members: Vec::new() }),
                snapshot: None,
                predicted_users: None,
                is_known_copy: false,
            };
            Replica::new(Time(0), settings, empty, Store::new())
        };
        let replicas = (0..n).map(replica).collect();
        let cut = BTreeSet::new();
        let mut rig = Self {
            now: Time(0),
            replicas,
            cut,
            cut_links: Vec::new(),
            sync_times: BTreeMap::new(),
            disk_held: BTreeSet::new(),
            unwritten: Vec::new(),
            probes: 0,
            done: Vec::new(),
            handed: Vec::new(),
            takes: Vec::new(),
            fetches: Vec::new(),
            bucket_requests: Vec::new(),
            may_stop: None,
            retired: Vec::new(),
            discarded: 0,
            warnings: Vec::new(),
            notices: Vec::new(),
            turns_max: None,
            peaks: BTreeMap::new(),
            user: protocol::UserId::ANONYMOUS,
            credential: Credential::NONE,
            may_forward: false,
        };
        for from in 0..n as usize {
            let hello = rig.replicas[from].hello();
            for to in (0..n as usize).filter(|to| *to != from) {
                rig.replicas[to].step(Time(0), Input::Connected(hello.clone()));
            }
        }
        rig
    }

    /// Forms a cluster, and advances time until node 0 is the leader.
    fn led(n: u32) -> Self {
        let mut rig = Self::unformed(n);
        rig.lead();
        rig
    }

    fn lead(&mut self) {
        self.settle();
        while !self.leads(0) {
            self.pass(Span::millis(5));
        }
        self.settle();
        self.done.clear();
    }

    fn leads(&self, node: usize) -> bool {
        self.replicas[node].raft().is_some_and(Raft::is_leader)
    }

    fn pass(&mut self, span: Span) {
        self.now += span;
        for node in 0..self.replicas.len() {
            self.replicas[node].step(self.now, Input::Tick);
        }
        self.settle();
    }

    /// Processes effects until no replica has any left.
    fn settle(&mut self) {
        let mut effects = Effects::default();
        for _ in 0..self.turns_max.unwrap_or(usize::MAX) {
            let mut is_busy = false;
            for node in 0..self.replicas.len() {
                is_busy |= self.turn(node, &mut effects);
            }
            if !is_busy {
                break;
            }
        }
    }

    fn appender(&mut self, node: usize) -> Appender<'_> {
        let Replica { local, phase: Phase::Member(member) } = &mut self.replicas[node] else { panic!("not formed") };
        appender!(member.raft_mut(), local)
    }

    /// Processes one batch of a node's effects. Returns whether that may have caused more.
    fn turn(&mut self, node: usize, effects: &mut Effects) -> bool {
        let replica = &mut self.replicas[node];
        let before = replica.store().applied();
        replica.effects(self.now, effects);
        if effects.stop.is_none() {
            replica.assert_invariants();
            if !effects.more && replica.store().applied() > before {
                replica.assert_no_work(self.now);
            }
        }
        let peak = self.peaks.entry(node).or_default();
        *peak = self.replicas[node].local.store.memory().pages().max(*peak);
        let has_sent = effects.append.is_some() || !effects.messages.is_empty();
        let has_more = effects.deliver(|effect| self.handle(node, effect));
        self.sync(node);
        has_sent || has_more
    }

    fn handle(&mut self, node: usize, effect: Effect<'_>) {
        match effect {
            Effect::Stop(..) if self.may_stop.is_some_and(|(which, _)| which == node) => {
                self.may_stop = Some((node, true));
                self.cut.insert(node);
            }
            Effect::Stop(stop, _) => {
                panic!("no node stops, also not for lack of memory (C-21, C-94, C-95, C-96, C-97): {stop:?}")
            }
            Effect::Notice(text) | Effect::Condition(ConditionChange::Ended(text)) => self.notices.push(text),
            Effect::Warning(text) | Effect::Condition(ConditionChange::Begun(text)) => self.warnings.push(text),
            Effect::Append(append) => self.unwritten.push((node, append)),
            Effect::Messages(messages) => messages.for_each(|message| self.transmit(node, message)),
            Effect::Completions(completions) => self.done.extend(completions.map(|(_, completion)| completion)),
            Effect::TakeSnapshot(take) => self.takes.push((node, take)),
            Effect::Retired(state) => self.retired.push(state),
            Effect::Discarded(_) => self.discarded += 1,
            Effect::FetchSnapshot(fetch) => self.fetches.push((node, fetch)),
            Effect::Bucket(request) => self.bucket_requests.push((node, request)),
            // The rig has no files, and each test opens and closes the connections itself.
            Effect::ReadLog(_) | Effect::Seen(_) | Effect::Clock(_) | Effect::Enrolment(_) => {}
            Effect::Members(_) | Effect::Disconnect(_) | Effect::SuspectedCopy(_) => {}
        }
    }

    /// Makes the node's appends durable, unless its disk is stalled.
    fn sync(&mut self, node: usize) {
        if self.disk_held.contains(&node) {
            return;
        }
        for (_, append) in Vec::from_iter(self.unwritten.extract_if(.., |(owner, _)| *owner == node)) {
            let sync_us = self.sync_times.get(&node).map_or(0, |time| time.as_micros() as u32);
            let persisted = Input::Persisted { sequence: append.sequence, queue_us: 0, sync_us };
            self.replicas[node].step(self.now, persisted);
            self.probes += usize::from(append.is_probe());
            self.handed.extend(append.entries);
            append.waiting.into_iter().for_each(|envelope| self.transmit(node, envelope.into()));
        }
    }

    fn transmit(&mut self, from: usize, message: PeerMessage) {
        let (to, input) = message.into_input(NodeId(from as u32));
        let to = to.0 as usize;
        let is_link_cut = self.cut_links.iter().any(|link| link.contains(&from) && link.contains(&to));
        if !self.cut.contains(&from) && !self.cut.contains(&to) && !is_link_cut {
            self.replicas[to].step(self.now, input);
        }
    }

    fn write(&mut self, node: usize, request: u64, timeout: Span) {
        self.propose(node, request, &Command::Update { key: &request.to_le_bytes(), value: &[b'v'; 1000] }, timeout);
    }

    fn propose(&mut self, node: usize, request: u64, command: &Command<'_>, timeout: Span) {
        let mut body = Vec::new();
        command.encode(&mut body);
        let request = Request::Propose {
            may_forward: self.may_forward,
            user: self.user,
            credential: self.credential,
            reply_to: reply_to(request),
            body_checksum: Entry::checksum(&body),
            body: body.into(),
            session: SessionId(0),
            sequence: Sequence(0),
            deadline: self.now + timeout,
        };
        self.replicas[node].step(self.now, Input::Request(request));
    }

    fn ask(&mut self, node: usize, request: Request) {
        self.replicas[node].step(self.now, Input::Request(request));
        self.settle();
    }

    fn take_done(&mut self) -> Vec<Completion> {
        std::mem::take(&mut self.done)
    }
}

fn envelopes(effects: &Effects) -> impl Iterator<Item = &Envelope> {
    effects.messages.iter().filter_map(|message| match message {
        PeerMessage::Envelope(envelope) => Some(envelope),
        PeerMessage::Control { .. } => None,
    })
}

fn reply_to(request: u64) -> ReplyTo {
    ReplyTo { request: RequestId(request), ..ReplyTo::default() }
}

fn write(request: u64, result: WriteResult, credit: bool) -> Completion {
    Completion::Write { reply_to: reply_to(request), result, credit }
}

const TIMEOUT: Span = Span::secs(5);

/// The index of the first leader's `n`th write, from 1. Its no-op, the feature level and the time come before them.
fn nth_write(n: u64) -> Index {
    Index(3 + n)
}

/// The AppendEntries for one write carries the commit index of the previous write.
#[test]
fn a_follower_hands_new_entries_to_its_log_before_it_applies_the_committed_ones() {
    let mut rig = Rig::unformed_with(3, |settings| settings.tuning.commit_notice = TIMEOUT);
    let mut effects = Effects::default();
    rig.lead();
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    let first = rig.replicas[0].store().applied();
    rig.write(0, 2, TIMEOUT);
    rig.replicas[0].effects(rig.now, &mut effects);
    let append = envelopes(&effects).find(|envelope| envelope.to == NodeId(1)).expect("it is sent the second").clone();

    let follower = &mut rig.replicas[1];
    follower.step(rig.now, Input::Peer(append));
    follower.effects(rig.now, &mut effects);
    assert_eq!(effects.append.as_ref().map(|append| append.entries[0].header.id.index), Some(first.next()));
    assert!(follower.store().applied() < first && effects.more);
    follower.effects(rig.now, &mut effects);
    assert_eq!(follower.store().applied(), first, "without waiting for the disk");
}

#[test]
fn a_new_connection_carries_the_memory_report_before_any_envelope_c98() {
    let mut rig = Rig::led(3);
    let hello = rig.replicas[0].hello();
    rig.replicas[1].step(rig.now, Input::Connected(hello));
    // The refusal of a forwarded write is queued at once, whereas the report is derived later.
    let forward = Message::Forward { number: 7, write: Default::default() };
    let forward = rig.replicas[0].local.formation.envelope(NodeId(1), forward);
    rig.replicas[1].step(rig.now, Input::Peer(forward));
    let mut effects = Effects::default();
    rig.replicas[1].effects(rig.now, &mut effects);
    // The other peer gets the report too, and every connection gets a disk report.
    effects.messages.retain(|message| !matches!(message, PeerMessage::Control { to: NodeId(2), .. }));
    effects.messages.retain(|message| !matches!(message, PeerMessage::Control { message: Control::Disk(..), .. }));
    let [PeerMessage::Control { to, message: Control::Memory(_) }, PeerMessage::Envelope(_), ..] =
        &effects.messages[..]
    else {
        panic!("{:?}", effects.messages)
    };
    assert_eq!(*to, NodeId(0));
}

#[test]
fn nothing_is_served_before_the_cluster_is_formed() {
    let mut rig = Rig::unformed(3);
    rig.replicas[0].step(Time(0), Input::Disconnected(NodeId(2)));
    rig.replicas[2].step(Time(0), Input::Disconnected(NodeId(0)));
    rig.write(0, 1, TIMEOUT);
    rig.ask(0, Request::Read { io_loop: 0, token: 4, deadline: Time::NEVER, is_for_watches: false });
    let result = WriteResult::NotExecuted { reason: Reason::Forming, leader: None };
    let read = Completion::Read { token: 4, result: Err((Reason::Forming, None)) };
    assert_eq!(rig.take_done(), [write(1, result, true), read]);
    let published = rig.replicas[0].published();
    assert_eq!(published.notes(Time(0)), ["waiting for 1 of 3: node 2"]);
    assert_eq!(published.cluster(), ClusterId(0));
}

#[test]
fn all_members_store_the_same_identity_and_one_leads_c17() {
    let rig = Rig::led(5);
    for replica in &rig.replicas {
        let published = replica.published();
        assert_eq!((published.cluster(), published.leader()), (ClusterId(7), Some(NodeId(0))));
        assert_eq!(published.notes(rig.now), [""; 0]);
        assert!(published.members().iter().all(|member| member.connected));
        assert_eq!(replica.hello().cluster, ClusterId(7));
    }
}

#[test]
fn a_write_is_answered_by_the_leader_and_redirected_by_others() {
    let mut rig = Rig::led(3);
    rig.write(0, 1, TIMEOUT);
    rig.write(1, 2, TIMEOUT);
    rig.settle();
    let done = rig.take_done();
    let elsewhere = WriteResult::NotExecuted { reason: Reason::NotLeader, leader: Some(NodeId(0)) };
    assert!(done.contains(&write(1, WriteResult::Done(Outcome::Created, nth_write(1)), true)), "{done:?}");
    assert!(done.contains(&write(2, elsewhere, true)), "{done:?}");
    assert_eq!(done.len(), 2);
    assert!(rig.replicas.iter().all(|replica| replica.store().applied() == nth_write(1)));
}

#[test]
fn a_follower_reads_after_it_has_applied_what_the_leader_had_committed_c18() {
    let mut rig = Rig::led(3);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    rig.take_done();
    rig.ask(2, Request::Read { io_loop: 0, token: 9, deadline: Time::NEVER, is_for_watches: false });
    assert_eq!(rig.take_done(), [Completion::Read { token: 9, result: Ok(nth_write(1)) }]);
}

#[test]
fn a_read_waits_for_a_leader_until_its_deadline() {
    let mut rig = Rig::led(3);
    rig.cut.extend([0, 1]);
    rig.pass(Span::secs(2));
    let deadline = rig.now + Span::secs(1);
    rig.ask(2, Request::Read { io_loop: 0, token: 1, deadline, is_for_watches: false });
    rig.pass(Span::millis(999));
    assert_eq!(rig.take_done(), []);
    rig.pass(Span::millis(1));
    assert_eq!(rig.take_done(), [Completion::Read { token: 1, result: Err((Reason::NoLeader, None)) }]);
}

/// The no-op that a leader of `term` would append after `last`.
fn noop_after(last: &EntryHeader, term: Term) -> Entry {
    Entry::after(&last.position(), term, EntryKind::Noop, "")
}

impl Rig {
    /// Delivers an entry from the leader of another term to node 0, which is cut off.
    fn append_to_node_0(&mut self, from: u32, term: Term, previous: &EntryHeader, commit: Index, entry: Entry) {
        let message = Message::AppendEntries(AppendEntries {
            round: Round(1),
            lease_span_us: 0,
            heartbeat: false,
            previous: previous.id,
            previous_chain: previous.chain,
            commit,
            digest: Default::default(),
            entries: vec![entry],
        });
        let (cluster, incarnation) = (ClusterId(7), Incarnation(100 + u64::from(from)));
        let envelope = Envelope { cluster, incarnation, from: NodeId(from), to: NodeId(0), term, message };
        self.replicas[0].step(self.now, Input::Peer(envelope));
        self.settle();
    }
}

#[test]
fn step_down_answers_unknown_c23() {
    let mut rig = Rig::led(3);
    rig.cut.insert(0);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    assert_eq!(rig.take_done(), []);
    rig.pass(Span::secs(1));
    assert!(!rig.leads(0), "CheckQuorum");
    let unknown = WriteResult::Unknown { reason: Reason::LeaderChanged };
    assert_eq!(rig.take_done(), [write(1, unknown, true)]);
}

/// The counterexample of C-23, with five nodes. A accepts a write and replicates it to B. C leads the next term, overwrites the entry on A,
/// and crashes. B wins the following term and commits the entry, so A must not have answered "not executed".
#[test]
fn an_entry_that_was_overwritten_may_be_committed_all_the_same_c23() {
    let mut rig = Rig::led(5);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    rig.take_done();
    rig.cut.insert(0);
    rig.write(0, 2, TIMEOUT);
    rig.settle();
    let handed =
        |index| rig.handed.iter().find(|entry| entry.header.id.index == nth_write(index)).expect("written").clone();
    let (last, entry) = (handed(1).header, handed(2));
    let (second, third) = (last.id.term.next(), last.id.term.next().next());
    rig.append_to_node_0(2, second, &last, nth_write(1), noop_after(&last, second));
    let unknown = WriteResult::Unknown { reason: Reason::LeaderChanged };
    assert_eq!(rig.take_done(), [write(2, unknown, true)], "overwritten, and nothing is committed in its place");
    assert_eq!(rig.replicas[0].store().get(&2u64.to_le_bytes()), None);
    rig.append_to_node_0(1, third, &last, nth_write(2), entry);
    assert_eq!(rig.take_done(), [], "it was answered");
    assert!(rig.replicas[0].store().get(&2u64.to_le_bytes()).is_some(), "and now it is executed");
}

#[test]
fn another_terms_entry_committed_at_the_index_means_never_c23() {
    let mut rig = Rig::led(3);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    rig.take_done();
    rig.cut.insert(0);
    rig.write(0, 2, TIMEOUT);
    rig.write(0, 3, TIMEOUT);
    rig.settle();
    // In one batch, node 1 leads the next term and commits its own entry in place of the second write. The fate of the third is unknown.
    let last = rig.handed.iter().find(|entry| entry.header.id.index == nth_write(1)).expect("written").header;
    let term = last.id.term.next();
    rig.append_to_node_0(1, term, &last, nth_write(2), noop_after(&last, term));
    let replaced = WriteResult::NotExecuted { reason: Reason::Replaced, leader: Some(NodeId(1)) };
    let unknown = WriteResult::Unknown { reason: Reason::LeaderChanged };
    assert_eq!(rig.take_done(), [write(2, replaced, true), write(3, unknown, true)]);
}

/// An unreadable entry is followed by another entry. The process exits with the reason, and nothing is published or answered.
#[test]
fn an_entry_that_cannot_be_applied_stops_with_its_reason_whatever_follows() {
    let mut rig = Rig::led(3);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    let last = rig.handed.iter().find(|entry| entry.header.id.index == nth_write(1)).expect("written").header;
    let first = Entry::after(&last.position(), last.id.term, EntryKind::Command, "\u{ff}");
    let second = noop_after(&first.header, last.id.term);
    let entries = vec![first, second];
    let message = Message::AppendEntries(AppendEntries {
        round: Round(9),
        lease_span_us: 0,
        heartbeat: false,
        previous: last.id,
        previous_chain: last.chain,
        commit: nth_write(3),
        digest: Default::default(),
        entries,
    });
    let (cluster, incarnation, term) = (ClusterId(7), Incarnation(100), last.id.term);
    let envelope = Envelope { cluster, incarnation, from: NodeId(0), to: NodeId(1), term, message };
    rig.replicas[1].step(rig.now, Input::Peer(envelope));
    let mut effects = Effects::default();
    rig.replicas[1].effects(rig.now, &mut effects);
    let stop = effects.stop.expect("it cannot go on");
    assert_eq!(stop.exit_code, 70);
    assert!(stop.text.contains("is not a valid command"), "{}", stop.text);
    assert_eq!(rig.replicas[1].store().applied(), nth_write(1));
}

#[test]
fn at_the_bound_writes_park_and_their_credits_stay_out_c26() {
    let mut rig = Rig::led(3);
    // Rounds are still echoed, but nothing becomes durable on a majority: the leader's appends are cut off.
    rig.cut.insert(0);
    let paused = rig.replicas[0].published();
    for request in 1..=8 {
        rig.write(0, request, Span::millis(100));
    }
    rig.settle();
    assert!(paused.paused(), "4096 bytes hold four of these");
    assert_eq!(rig.take_done(), []);
    rig.pass(Span::millis(100));
    let unknown = WriteResult::Unknown { reason: Reason::Deadline };
    let refused = WriteResult::NotExecuted { reason: Reason::Overload, leader: None };
    let expected: Vec<Completion> = (1..=8)
        .map(|request| if request <= 4 { write(request, unknown, false) } else { write(request, refused, true) })
        .collect();
    assert_eq!(rig.take_done(), expected, "what is in the log keeps its credit");
    assert!(!paused.paused());
    rig.pass(Span::secs(1));
    assert_eq!(rig.take_done(), [Completion::Credit(4)], "step-down returns them");
}

#[test]
fn parked_writes_are_proposed_in_order_when_something_commits_c26() {
    let mut rig = Rig::led(3);
    rig.cut.extend([1, 2]);
    for request in 1..=8 {
        rig.write(0, request, TIMEOUT);
    }
    rig.settle();
    rig.cut.clear();
    rig.pass(Span::millis(60));
    rig.pass(Span::millis(60));
    let done: Vec<Completion> =
        (1..=8).map(|n| write(n, WriteResult::Done(Outcome::Created, nth_write(n)), true)).collect();
    assert_eq!(rig.take_done(), done);
}

/// The raft thread proposes writes before it runs timers.
#[test]
fn a_write_that_has_waited_until_its_deadline_does_not_come_into_the_log_c26() {
    let mut rig = Rig::led(3);
    rig.cut.insert(0);
    rig.write(0, 1, TIMEOUT);
    rig.settle();
    rig.write(0, 2, Span::millis(1)); // waits for the first one to be committed
    rig.now += Span::micros(crate::limits::PROPOSALS_WAIT_US);
    assert!(rig.replicas[0].propose_waiting(rig.now), "it is their turn");
    rig.pass(Span::ZERO);
    let refused = WriteResult::NotExecuted { reason: Reason::Deadline, leader: None };
    assert_eq!(rig.take_done(), [write(2, refused, true)]);
}

#[test]
fn views_are_bounded_and_expire_when_idle_c21() {
    let mut rig = Rig::led(1);
    let open = |token| Request::OpenView { io_loop: 0, token };
    for token in 0..=VIEWS_MAX as u64 {
        rig.ask(0, open(token));
    }
    let done = rig.take_done();
    let views: Vec<_> = done
        .iter()
        .filter_map(|completion| match completion {
            Completion::View { result: Ok(view), .. } => Some(*view),
            _ => None,
        })
        .collect();
    assert_eq!(views.len(), VIEWS_MAX);
    let full = Completion::View { token: VIEWS_MAX as u64, result: Err((Reason::Overload, None)) };
    assert_eq!(done.last(), Some(&full));
    let half = Span::millis(VIEW_IDLE_MS / 2);
    rig.pass(half);
    rig.ask(0, Request::TouchView { view: views[0] });
    rig.pass(half);
    let mut reader = rig.replicas[0].store().reader();
    let pinned = reader.pin();
    assert!(pinned.at_view(views[0]).is_some(), "it was read in between");
    assert!(pinned.at_view(views[1]).is_none(), "it was idle");
    drop(pinned);
    rig.ask(0, Request::CloseView { view: views[0] });
    assert!(reader.pin().at_view(views[0]).is_none());
}

#[test]
fn an_abandoned_view_frees_its_slot_c21() {
    let mut rig = Rig::led(1);
    rig.replicas[0].local.store.set_view_bytes_max(1);
    rig.write(0, 1, TIMEOUT);
    for round in 0..2 * VIEWS_MAX as u64 {
        rig.ask(0, Request::OpenView { io_loop: 0, token: round });
        let done = rig.take_done();
        let opened = |completion: &Completion| matches!(completion, Completion::View { result: Ok(_), .. });
        assert!(done.iter().any(opened), "round {round}: {done:?}");
        let mut pins = rig.replicas[0].store().reader();
        // The view's keys are overwritten until it pins too many bytes. Then the store notices that its readers are gone.
        for _ in 0..3 {
            rig.write(0, 1, TIMEOUT);
            rig.take_done();
            drop(pins.pin());
        }
    }
}

#[test]
fn a_message_of_another_cluster_or_disk_is_dropped() {
    let mut rig = Rig::led(3);
    let published = rig.replicas[0].published();
    let term = rig.replicas[0].raft().expect("formed").term();
    let good = Envelope {
        cluster: ClusterId(7),
        incarnation: Incarnation(101),
        from: NodeId(1),
        to: NodeId(0),
        term: term.next(),
        message: Message::AppendReply(Default::default()),
    };
    let non_members = [
        Envelope { cluster: ClusterId(8), ..good.clone() },
        Envelope { incarnation: Incarnation(999), ..good.clone() },
        Envelope { from: NodeId(5), ..good.clone() },
        Envelope { to: NodeId(2), ..good.clone() },
    ];
    for unauthenticated in non_members {
        rig.replicas[0].step(rig.now, Input::Peer(unauthenticated));
    }
    rig.settle();
    assert!(rig.leads(0), "none of them raised the term");
    assert_eq!(published.refused_messages(), 4);
    rig.replicas[0].step(rig.now, Input::Peer(good));
    rig.settle();
    assert!(rig.replicas[0].raft().expect("formed").term() > term, "the honest one did");
}

#[test]
fn a_non_founder_waits_for_its_admission_in_the_log_c32() {
    let rig = Rig::formed(1);
    let identity = rig.replicas[0].local.formation.identity().expect("formed").clone();
    let settings = Settings { id: NodeId(5), incarnation: Incarnation(5), ..Settings::for_tests() };
    let recovered = Recovered {
        log: raft::Recovered::empty(&identity),
        identity: Some(identity),
        snapshot: None,
        predicted_users: None,
        is_known_copy: false,
    };
    let mut replica = Replica::new(Time(0), settings, recovered, Store::new());
    let (mut now, mut effects) = (Time(0), Effects::default());
    for _ in 0..100 {
        now += Span::millis(100);
        replica.step(now, Input::Tick);
        replica.effects(now, &mut effects);
        assert_eq!((effects.stop.take(), effects.messages.len()), (None, 0));
    }
    assert_eq!(replica.raft().expect("it is of the cluster").campaigns(), 0);
}

impl Settings {
    /// Settings with small limits and short timers.
    pub(crate) fn for_tests() -> Self {
        Self {
            id: NodeId(0),
            incarnation: Incarnation(1),
            initial_members: Vec::new(),
            cluster_if_formed: ClusterId(1),
            joins: false,
            join_addresses: Vec::new(),
            life: Default::default(),
            seen: Vec::new(),
            replace_lost_after: None,
            admits_new_nodes: false,
            learners_max: 1,
            description: Default::default(),
            enrolment: None,
            initial_flags: Default::default(),
            boot: 1,
            seed: 1,
            tuning: Tuning {
                election_timeout_min: Span::millis(300),
                heartbeat: Span::millis(50),
                commit_notice: Span::ZERO,
                append_bytes_max: 1 << 16,
                inflight_bytes_max: 1 << 18,
                inflight_messages_max: 16,
                tail_bytes_max: 1 << 20,
                uncommitted_bytes_max: 4096,
                ..Tuning::default()
            },
            budgets: Budgets::UNLIMITED,
            snapshot_log_bytes_min: u64::MAX,
            snapshot_state_percent: 0,
        }
    }
}
