//! Checks that catch a violation when it happens, before clients can see it. Messages report only durable state (I-7, I-23). No node leads
//! without a quorum or on a hung disk (I-20, C-13). Log time follows true time (C-25). Peers never accept a node whose disk was rolled back
//! to before a restart that they know of (C-38).

use std::collections::BTreeMap;

use base::limits;
use base::time::{Span, Time};
use engine::replica::Seen;
use protocol::disk::DiskReport;
use protocol::message::{Envelope, Message};
use protocol::{Incarnation, Index, LogTime, NodeId, Term};
use storage::wal::Meta;

use crate::network::ConnectionNumber;
use crate::oracle::violated;
use crate::world::World;

/// Tolerance for the rounding of log time and true time to milliseconds.
const LOG_TIME_SLACK_MS: i64 = 10;

/// Upper bound on the size of an entry from the simulated clients, including batches.
const ENTRY_BYTES_MAX: usize = 32 * 1024;

/// Maximum number of events in one millisecond of virtual time.
const EVENTS_MAX: u64 = 200_000;

/// The observations that the checks in this module need.
#[derive(Default)]
pub struct Watch {
    /// For each host and id of a peer, the time at which the node last received bytes that a follower sends to its
    /// leader.
    contacted: BTreeMap<(u32, u32), Time>,
    /// For each leader, since when a majority without it has been committing with much faster disks, or been silent.
    outpaced: BTreeMap<u32, Time>,
    /// For each host and id of a peer, what the peer has acknowledged.
    replies: BTreeMap<(u32, u32), Acknowledged>,
    /// For each sender and receiver, the last reports of a disk.
    reports: BTreeMap<(NodeId, NodeId), LastReports>,
    /// For each disk, the local time until which its node has promised not to vote.
    promised: BTreeMap<(NodeId, Incarnation), Time>,
    /// For each leader, its term and the time at which it began to lead.
    leads: BTreeMap<u32, (u64, Time)>,
    /// For each node, the start time of the log write in progress.
    writes: BTreeMap<u32, Time>,
    /// The log time of the last committed entry, and the smallest value of log time minus true time so far, in milliseconds.
    log_time: Option<(LogTime, i64)>,
    downtime_ms: u64,
    /// The smallest value of key time minus true time at any committed transaction, in milliseconds.
    least_key_lead: Option<i64>,
    /// When each uncommitted entry was created, by index and term.
    created: std::collections::BTreeMap<(u64, u64), Span>,
    /// The current millisecond and the number of its first event.
    millisecond: (u64, u64),
}

/// The network may lose or reorder reports, which TCP does not. The two then differ until the next report.
#[derive(Default)]
pub struct LastReports {
    pub sent: DiskReport,
    pub received: DiskReport,
}

impl Watch {
    pub fn reports(&mut self, from: NodeId, to: NodeId) -> &mut LastReports {
        self.reports.entry((from, to)).or_default()
    }
}

/// A follower's highest match index in a term, since when it has been that, and the sync time in its last reply.
#[derive(Default)]
struct Acknowledged {
    term: Term,
    matched: Index,
    since: Time,
    sync: Span,
}

impl World {
    /// Checks that the state that a message reports is durable when it is sent (I-7).
    pub fn check_promise(&self, id: u32, envelope: &Envelope) {
        let term = envelope.term;
        let process = self.nodes[id as usize].running();
        let stored = process.writer.wal().meta();
        let holds = match &envelope.message {
            Message::PreVote { .. } | Message::PreVoteReply { .. } => true,
            // The term in this message is the receiver's, and only serves to address it.
            Message::Forward { .. } => true,
            Message::Format(identity) => stored.identity.as_ref() == Some(identity),
            Message::RequestVote { .. } => self.has_voted(id, term.0, envelope.from),
            Message::RequestVoteReply { granted: true } => self.has_voted(id, term.0, envelope.to),
            _ => stored.hard_state.term >= term,
        };
        if !holds {
            violated("I-7: what a message promises is durable", id, format!("{stored:?} when {envelope:?} leaves"));
        }
    }

    /// Detects a busy loop, in which events keep occurring while virtual time stands still.
    pub fn check_no_busy_loop(&mut self) {
        let now = self.elapsed().as_millis();
        if self.watch.millisecond.0 != now {
            self.watch.millisecond = (now, self.events);
        }
        if self.events - self.watch.millisecond.1 > EVENTS_MAX {
            violated("time goes on", u32::MAX, format!("{EVENTS_MAX} events in one millisecond"));
        }
    }

    fn has_voted(&self, id: u32, term: u64, candidate: NodeId) -> bool {
        let process = self.nodes[id as usize].running();
        let state = process.writer.wal().meta().hard_state;
        state.term.0 > term || (state.term.0, state.vote) == (term, Some(candidate))
    }

    /// Records that a node is about to process a message.
    pub fn note_received(&mut self, id: u32, envelope: &Envelope) {
        let link = (id, envelope.from.0);
        match &envelope.message {
            Message::AppendReply(reply) => {
                let known = self.watch.replies.entry(link).or_default();
                if envelope.term >= known.term {
                    known.sync = Span::micros(reply.sync_us.into());
                }
                if (envelope.term, reply.matched) > (known.term, known.matched) {
                    *known =
                        Acknowledged { term: envelope.term, matched: reply.matched, since: self.queue.now(), ..*known };
                }
                self.note_contact(id, envelope.from);
            }
            Message::Forward { .. } => self.note_contact(id, envelope.from),
            _ => {}
        }
    }

    pub fn note_contact(&mut self, id: u32, peer: NodeId) {
        self.watch.contacted.insert((id, peer.0), self.queue.now());
    }

    /// Checks that node `id` has not accepted a peer with a stale disk: the peer must remember its latest restart known to `id` (C-38).
    pub fn check_disk(&self, id: u32, connection: ConnectionNumber) {
        let Some(peer) = self.network.peer(id, connection) else { return };
        let process = self.nodes[id as usize].running();
        let theirs = self.nodes[peer as usize].running();
        let is_its = |seen: &&Seen| seen.incarnation == theirs.writer.wal().meta().incarnation;
        let known = process.starts.seen().iter().find(is_its);
        if let Some(seen) = known.filter(|seen| !theirs.starts.own().includes(seen.start)) {
            violated("C-38: an old disk is refused", id, format!("node {peer} has run since: {seen:?}"));
        }
    }

    /// Records that a node has begun a log write.
    pub fn note_writing(&mut self, id: u32) {
        self.watch.writes.insert(id, self.queue.now());
    }

    /// Records that a node's log write has finished, or that the node has crashed. Returns how long the write took.
    pub fn note_written(&mut self, id: u32) -> Span {
        self.watch.writes.remove(&id).map_or(Span::ZERO, |began| self.queue.now().since(began))
    }

    /// Checks after a step that the node does not lead without a quorum or on a hung disk while others could do better.
    pub fn check_leadership(&mut self, id: u32) {
        let now = self.queue.now();
        let process = self.nodes[id as usize].running();
        let Some(raft) = process.replica.raft().filter(|raft| raft.is_leader()) else {
            self.watch.leads.remove(&id);
            return;
        };
        let term = raft.term().0;
        let meta = process.writer.wal().meta();
        let own = meta.node;
        let known = self.watch.leads.get(&id).filter(|(led, _)| *led == term);
        let Some(&(_, since)) = known else {
            self.watch.leads.insert(id, (term, now));
            self.watch.outpaced.remove(&id);
            return self.note_election(id);
        };
        let voters = &raft.configuration().voters;
        let recently = Time(now.0 - raft.quorum_timeout().times(2).0);
        let has_contact = |voter: NodeId| self.watch.contacted.get(&(id, voter.0)).is_some_and(|at| *at >= recently);
        let is_near = |voter: NodeId| voter != own && (since >= recently || has_contact(voter));
        let near = voters.iter().filter(|voter| is_near(voter.id)).count() + 1;
        if near <= voters.len() / 2 {
            violated("I-20: nobody leads without a quorum", id, format!("term {term}, {near} nodes heard"));
        }
        let wait = self.watch.writes.get(&id).map_or(Span::ZERO, |began| now.since(*began));
        let is_faster = |reply: &Acknowledged| {
            let keeps_up = reply.matched == raft.last().index || now.since(reply.since).times(5) < wait;
            reply.term == raft.term() && reply.matched > raft.durable_index() && keeps_up && reply.sync.times(5) < wait
        };
        let is_known = |voter: NodeId| {
            let links = |report: DiskReport| report.fitness.map(|fitness| fitness.links.unconnected);
            self.watch.reports.get(&(voter, own)).is_none_or(|last| links(last.sent) == links(last.received))
        };
        let could_do_better = |voter: NodeId| {
            let is_fast = || self.watch.replies.get(&(id, voter.0)).is_some_and(is_faster);
            voter != own && (!is_near(voter) || is_fast() && is_known(voter))
        };
        let better = || voters.iter().map(|voter| voter.id).filter(|voter| could_do_better(*voter));
        let could_lead = |successor: NodeId| {
            let is_reached =
                |voter: &NodeId| self.has_link(meta, successor, *voter) && self.has_link(meta, *voter, successor);
            better().filter(is_reached).count() > voters.len() / 2
        };
        if wait <= process.replica.sync_timeout().times(2) || !better().any(could_lead) {
            self.watch.outpaced.remove(&id);
            return;
        }
        // The leader may try a transfer first, which takes up to nine election timeouts. A paused process does nothing.
        let transfer = self.profile.election_timeout().times(if raft.transferring().is_some() { 11 } else { 1 });
        let outpaced = *self.watch.outpaced.entry(id).or_insert(now);
        if now.since(outpaced.max(self.nodes[id as usize].paused_until)) > transfer {
            violated("C-13: nobody leads on a hung disk", id, format!("term {term}, it has hung for {wait:?}"));
        }
    }

    /// Whether the node `from` of the leader's cluster runs, and is `to` or is connected to it.
    fn has_link(&self, leader: &Meta, from: NodeId, to: NodeId) -> bool {
        // In a deployment, a node's id is not the number of its host, and a stray cluster has the same ids.
        let cluster = |meta: &Meta| meta.identity.as_ref().map(|identity| identity.cluster);
        let is_sender = |meta: &Meta| meta.node == from && cluster(meta) == cluster(leader);
        self.nodes.iter().any(|node| {
            let Some(process) = node.process.as_ref().filter(|it| is_sender(it.writer.wal().meta())) else {
                return false;
            };
            let members = process.replica.published().membership(node.local(self.queue.now())).members;
            from == to || members.iter().any(|state| state.member.id == to && state.is_connected)
        })
    }

    /// Checks that each node keeps its promise not to vote during a read lease (C-14). Checking reads is not enough, because a read is stale
    /// only if a majority break their promises.
    pub fn check_lease_promise(&mut self, id: u32, envelope: &Envelope) {
        let node = &self.nodes[id as usize];
        let disk = (envelope.from, envelope.incarnation);
        let Some(process) = node.process.as_ref().filter(|_| self.profile.read_leases) else { return };
        let (now, stored_us) = (node.local(self.queue.now()), process.writer.wal().meta().hard_state.lease_span_us);
        let holds = match &envelope.message {
            Message::AppendReply(reply) if reply.lease_span_us > 0 => {
                self.watch.promised.insert(disk, now + Span::micros(reply.lease_span_us));
                reply.lease_span_us <= stored_us
            }
            // A disk restored from a backup may have no stored promise duration (C-38).
            Message::PreVote { .. } | Message::PreVoteReply { granted: true } => {
                stored_us == 0 || self.watch.promised.get(&disk).is_none_or(|until| now >= *until)
            }
            Message::TimeoutNow => !process.replica.published().read_lease.permits(now),
            _ => true,
        };
        if !holds {
            violated("C-14: promises are durable, and kept or waived", node.id, format!("{envelope:?} at {now:?}"));
        }
    }

    /// Checks that every node with a valid read lease would answer a read correctly now, even if no client sends one (C-14, C-18).
    pub fn check_read_leases(&self) {
        // Outside the guaranteed fault model, only the answers to clients are checked.
        if !self.profile.read_leases || self.profile.beyond || self.profile.has_bad_clocks() {
            return;
        }
        let replicas = self.nodes.iter().filter_map(|node| Some((node, &node.process.as_ref()?.replica)));
        let leaders = replicas.clone().filter_map(|(_, replica)| replica.raft()).filter(|raft| raft.is_leader());
        let newest = leaders.map(raft::Raft::term).max();
        for (node, replica) in replicas {
            let published = replica.published();
            if !published.read_lease.permits(node.local(self.queue.now())) {
                continue;
            }
            if newest != Some(published.term()) {
                violated("C-14: only the newest leader has a lease", node.id, format!("{newest:?} is led"));
            }
            let (applied, commit) = (replica.store().applied().0, self.oracle.commit_index());
            if applied < commit {
                violated("C-18: a lease shows all that is committed", node.id, format!("{applied} of {commit}"));
            }
        }
    }

    /// Checks that in-memory queues exceed their bounds by at most one maximum-size entry or message (I-21).
    pub fn check_bounds(&self, id: u32) {
        let process = self.nodes[id as usize].running();
        let Some(raft) = process.replica.raft() else { return };
        let (held, profile) = (raft.memory_usage(), &self.profile);
        // The large requests of the clients are under 2 MiB.
        let entry_max = if profile.large_requests { 2 << 20 } else { ENTRY_BYTES_MAX };
        let append = profile.append_bytes.max(entry_max);
        let is_quiet =
            raft.last().index == process.replica.store().applied() && raft.durable_index() == raft.last().index;
        let fetched_max = profile.append_bytes + limits::KEY_BYTES_MAX + limits::STORED_VALUE_BYTES_MAX + entry_max;
        let bounds = [
            ("uncommitted bytes", held.uncommitted_bytes, profile.uncommitted_bytes + entry_max),
            ("bytes in flight", held.window_bytes, profile.append_bytes * 4 + append),
            ("messages in flight", held.window_messages, profile.inflight_messages),
            ("bytes fetched", held.fetched_bytes, fetched_max),
            ("bytes of a quiet tail", if is_quiet { held.tail_bytes } else { 0 }, profile.tail_bytes + entry_max),
        ];
        if let Some((what, is, bound)) = bounds.into_iter().find(|(_, is, bound)| is > bound) {
            violated("I-21: every queue has its bound", id, format!("{what}: {is} of {bound}"));
        }
    }

    /// Records the true time at which a leader created its newest entries. A paused leader hands them to its log only later.
    pub fn note_creation(&mut self, id: u32) {
        let (now, commit) = (self.elapsed(), self.oracle.commit_index());
        let raft = self.nodes[id as usize].raft();
        let Some((raft, first)) = raft.and_then(|raft| Some((raft, raft.leads_from()?))) else { return };
        for index in (first.0.max(commit + 1)..=raft.last().index.0).rev() {
            let key = (index, raft.term().0);
            if self.watch.created.contains_key(&key) {
                break;
            }
            self.watch.created.insert(key, now);
        }
    }

    /// Checks that log time never decreases, and that between two entries it never advances more than the fastest clock does (C-25).
    /// The same must hold for key time after any transaction, which may set a deadline (C-366). Nothing then expires early.
    pub fn check_log_time(&mut self, id: u32, from: u64, to: u64) {
        for index in from + 1..=to {
            let header = self.oracle.committed(index).header;
            if let Some(total_ms) = crate::oracle::downtime_of(self.oracle.committed(index)) {
                base::mark!("simulation: outage counted");
                self.watch.downtime_ms = total_ms;
            }
            let Some(created) = self.watch.created.remove(&(index, header.id.term.0)) else { continue };
            let fastest = created.as_millis() * (1_000_000 + self.profile.drift_ppm) / 1_000_000;
            let (time, lead) = (header.log_time, header.log_time.0.cast_signed() - fastest.cast_signed());
            if crate::verbose() {
                println!("             {:?} was created at {} ms, with {time:?}", header.id, created.as_millis());
            }
            let (last, least_lead) = self.watch.log_time.unwrap_or((time, lead));
            if time < last || lead > least_lead + LOG_TIME_SLACK_MS {
                let text = format!("{time:?} at {index}, after {last:?}, has gained {} ms", lead - least_lead);
                violated("C-25: log time goes with time", id, text);
            }
            self.watch.log_time = Some((time, lead.min(least_lead)));
            let key_lead = lead.saturating_add_unsigned(self.watch.downtime_ms);
            let least = self.watch.least_key_lead.unwrap_or(key_lead);
            if key_lead > least + LOG_TIME_SLACK_MS {
                violated(
                    "C-366: no key expires early",
                    id,
                    format!("key time has gained {} ms at {index}", key_lead - least),
                );
            }
            let command = protocol::command::Command::decode(&self.oracle.committed(index).body);
            if header.kind == protocol::EntryKind::Command
                && matches!(command, Ok(protocol::command::Command::Transaction(_)))
            {
                self.watch.least_key_lead = Some(least.min(key_lead));
            }
        }
    }
}

/// Returns the last index of `append` that is still in the node's log. Later appends may have overwritten some of its entries.
pub fn persisted_up_to(append: &raft::Append, holds: impl Fn(&protocol::Entry) -> bool) -> u64 {
    let base = append.base.map_or(0, |base| base.id.index.0);
    let held = append.entries.iter().take_while(|entry| holds(entry)).last();
    held.map_or(base, |entry| entry.header.id.index.0)
}
