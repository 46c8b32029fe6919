//! Nodes, links and disks in virtual time.
//!
//! The test drives everything: [`Net::settle`] delivers and completes all work that is due now, and [`Net::run`] advances time. Each
//! node has its own clock (the core uses only time differences), so [`Net::time_out`] can fire the election timeout of a single node.
//! A *puppet* is a node without a core, whose messages the test sends.

use std::collections::{BTreeMap, BTreeSet};

use base::time::{Span, Time};
use bytes::Bytes;
use protocol::message::{AppendEntries, AppendReply, Envelope, Message};
use protocol::{EntryId, EntryKind, Incarnation, Index, NodeId, Term};
use raftkv_raft::{FetchSnapshot, Input, Installed, Proposal, ProposeError, Raft, ReadState, Ready, Settings};

use super::check::Checker;
use super::node::{CLUSTER, ET, Fetch, Image, Node, Snapshot, heartbeat, members, settings};

#[derive(Debug, Default)]
pub struct Net {
    pub now: Time,
    pub nodes: Vec<Node>,
    /// Messages in flight, each with its arrival time.
    pub flight: Vec<(Time, Envelope)>,
    /// The latency of a message. `disk_latency` is that of a disk write.
    pub latency: Span,
    pub disk_latency: Span,
    /// The duration of a snapshot transfer.
    pub transfer: Span,
    /// Links that are down. Both ends have been notified.
    pub cut: BTreeSet<(u32, u32)>,
    /// Directed links that silently drop messages.
    pub lossy: BTreeSet<(u32, u32)>,
    /// Directed links whose messages are held in `waiting`.
    pub held: BTreeSet<(u32, u32)>,
    pub waiting: Vec<Envelope>,
    /// The messages sent to each puppet (a node that the test scripts).
    pub mail: BTreeMap<u32, Vec<Envelope>>,
    /// All sent messages, for tests to inspect.
    pub sent: Vec<Envelope>,
    /// The results of all snapshot installations.
    pub installed: Vec<Installed>,
    pub checker: Checker,
    tokens: u64,
    ready: Ready,
}

fn pair(a: u32, b: u32) -> (u32, u32) {
    (a.min(b), a.max(b))
}

pub fn message_input(from: u32, to: u32, term: u64, message: Message) -> Input {
    let incarnation = Incarnation(u64::from(from) + 100);
    let (from, to) = (NodeId(from), NodeId(to));
    Input::Message(Envelope { cluster: CLUSTER, incarnation, from, to, term: Term(term), message })
}

impl Net {
    /// Creates `n` empty nodes, all linked.
    pub fn cluster(n: u32) -> Self {
        Self::with(&vec![Image::default(); n as usize], |_| {})
    }

    /// Creates nodes whose log entries have the given terms.
    pub fn with_logs(logs: &[&[u64]]) -> Self {
        let images: Vec<Image> = logs.iter().map(|terms| Image::of_terms(terms)).collect();
        Self::with(&images, |_| {})
    }

    /// Creates, starts and links nodes with the given disks and adjusted settings.
    pub fn with(images: &[Image], tune: impl Fn(&mut Settings)) -> Self {
        Self::stopped(images, tune).started()
    }

    /// Like [`Net::cluster`], but node 0 leads.
    pub fn led(n: u32) -> Self {
        Self::led_tuned(n, |_| {})
    }

    pub fn led_tuned(n: u32, tune: impl Fn(&mut Settings)) -> Self {
        let mut net = Self::with(&vec![Image::default(); n as usize], tune);
        net.elect(0);
        net
    }

    /// Like [`Net::led`], but only the first `voters` nodes are members.
    pub fn led_with_others(voters: u32, n: u32) -> Self {
        let mut net = Self::stopped(&vec![Image::default(); n as usize], |_| {});
        for node in &mut net.nodes {
            node.members = members(0..voters);
        }
        let mut net = net.started();
        net.elect(0);
        net
    }

    fn started(mut self) -> Self {
        for id in self.ids() {
            self.start(id);
        }
        for id in self.ids() {
            self.link_up(id);
        }
        self
    }

    /// Creates one real node (node 0) with the given disk. All other nodes are puppets, whose messages the test sends.
    pub fn lone(n: u32, image: Image) -> Self {
        Self::lone_tuned(n, image, |_| {})
    }

    pub fn lone_tuned(n: u32, image: Image, tune: impl Fn(&mut Settings)) -> Self {
        let mut images = vec![Image::default(); n as usize];
        images[0] = image;
        let mut net = Self::stopped(&images, tune);
        for puppet in &mut net.nodes[1..] {
            puppet.puppet = true;
        }
        net.nodes[0].start(net.now);
        net.turn(0);
        net
    }

    /// Like [`Net::lone`], but node 0 leads the next term. Its no-op is durable and not yet acknowledged by any puppet.
    pub fn lone_leader(n: u32, image: Image, tune: impl Fn(&mut Settings)) -> Self {
        let mut net = Self::lone_tuned(n, image, tune);
        net.win_election();
        net.mail.clear();
        net
    }

    /// Like [`Net::lone`] with three empty nodes, but node 0 follows node 1 in term 1.
    pub fn lone_follower() -> Self {
        let mut net = Self::lone(3, Image::default());
        net.deliver(1, 0, 1, heartbeat(1, 0));
        net
    }

    pub fn stopped(images: &[Image], tune: impl Fn(&mut Settings)) -> Self {
        let size = u32::try_from(images.len()).expect("few nodes");
        let nodes = images.iter().zip(0..).map(|(image, id)| {
            let mut settings = settings(id, 42);
            tune(&mut settings);
            Node::new(settings, members(0..size), image.clone())
        });
        let mut net = Self { now: Time(1_000_000_000), nodes: nodes.collect(), ..Self::default() };
        for image in images {
            for entry in &image.entries {
                net.checker.entry_handed(entry.header.id, entry.header.chain);
            }
        }
        net
    }

    pub fn size(&self) -> u32 {
        u32::try_from(self.nodes.len()).expect("few nodes")
    }

    pub fn ids(&self) -> std::ops::Range<u32> {
        0..self.size()
    }

    pub fn node(&self, id: u32) -> &Node {
        &self.nodes[id as usize]
    }

    pub fn node_mut(&mut self, id: u32) -> &mut Node {
        &mut self.nodes[id as usize]
    }

    pub fn raft(&self, id: u32) -> &Raft {
        self.node(id).raft.as_ref().expect("alive")
    }

    pub fn raft_mut(&mut self, id: u32) -> &mut Raft {
        self.node_mut(id).raft.as_mut().expect("alive")
    }

    pub fn clock(&self, id: u32) -> Time {
        self.now + self.node(id).ahead
    }

    pub fn term(&self, id: u32) -> u64 {
        self.raft(id).term().0
    }

    pub fn commit(&self, id: u32) -> u64 {
        self.raft(id).commit_index().0
    }

    /// Returns the running leader with the highest term, if there is one.
    pub fn leader(&self) -> Option<u32> {
        let living = self.ids().filter(|id| self.node(*id).alive());
        living.filter(|id| self.raft(*id).is_leader()).max_by_key(|id| self.term(*id))
    }

    /// Returns the terms of the entries in a node's log, as handed to its disk.
    pub fn terms(&self, id: u32) -> Vec<u64> {
        self.node(id).handed.entries.iter().map(|entry| entry.header.id.term.0).collect()
    }

    // --- inputs ---

    /// Calls a node's core with the node's time, and processes the resulting output.
    pub fn call<T>(&mut self, id: u32, call: impl FnOnce(&mut Raft, Time) -> T) -> T {
        let now = self.clock(id);
        let result = call(self.raft_mut(id), now);
        self.turn(id);
        result
    }

    /// Gives a node one input and processes the resulting output.
    pub fn input(&mut self, id: u32, input: Input) {
        self.call(id, |raft, now| raft.step(now, input));
    }

    /// Gives a node several inputs before processing any output, as the raft thread does.
    pub fn inputs(&mut self, id: u32, inputs: Vec<Input>) {
        self.call(id, |raft, now| inputs.into_iter().for_each(|input| raft.step(now, input)));
    }

    /// Sends a message on behalf of a scripted node.
    pub fn send(&mut self, from: u32, to: u32, term: u64, message: Message) {
        self.input(to, message_input(from, to, term, message));
    }

    /// Like [`Net::send`], and completes the work that the message causes.
    pub fn deliver(&mut self, from: u32, to: u32, term: u64, message: Message) {
        self.send(from, to, term, message);
        self.settle();
    }

    /// Takes the messages that a scripted node has received since the last call.
    pub fn mail(&mut self, puppet: u32) -> Vec<Envelope> {
        self.mail.remove(&puppet).unwrap_or_default()
    }

    /// Takes a scripted node's messages, and returns the AppendEntries among them.
    pub fn appends(&mut self, puppet: u32) -> Vec<AppendEntries> {
        let append = |envelope: Envelope| match envelope.message {
            Message::AppendEntries(append) => Some(append),
            _ => None,
        };
        self.mail(puppet).into_iter().filter_map(append).collect()
    }

    /// Takes a scripted node's messages, and returns the replies to appends among them.
    pub fn replies(&mut self, puppet: u32) -> Vec<AppendReply> {
        let reply = |envelope: Envelope| match envelope.message {
            Message::AppendReply(reply) => Some(reply),
            _ => None,
        };
        self.mail(puppet).into_iter().filter_map(reply).collect()
    }

    /// Proposes an entry at a leader, and completes the work that this causes.
    pub fn replicate(&mut self, id: u32, body: &'static str) {
        self.propose(id, body).expect("it leads");
        self.settle();
    }

    pub fn propose(&mut self, id: u32, body: &'static str) -> Result<EntryId, ProposeError> {
        self.propose_bytes(id, Bytes::from_static(body.as_bytes()))
    }

    pub fn propose_bytes(&mut self, id: u32, body: Bytes) -> Result<EntryId, ProposeError> {
        // The core does not verify the checksum, so large bodies need none.
        let proposal = Proposal { body, ..Proposal::own(EntryKind::Command, Vec::new()) };
        self.call(id, |raft, now| raft.propose(now, proposal))
    }

    /// Requests a read index. Returns the token for [`Net::answer`].
    pub fn read(&mut self, id: u32) -> u64 {
        self.tokens += 1;
        let token = self.tokens;
        self.checker.asked.insert(token, (id, self.checker.top()));
        self.input(id, Input::Read { token });
        token
    }

    pub fn answer(&self, id: u32, token: u64) -> Option<ReadState> {
        self.node(id).reads.iter().find(|read| read.token == token).copied()
    }

    // --- outputs ---

    /// Processes all pending output of a node's core.
    pub fn turn(&mut self, id: u32) {
        let mut ready = std::mem::take(&mut self.ready);
        loop {
            let now = self.clock(id);
            self.raft_mut(id).ready(now, &mut ready);
            let more = !ready.committed.is_empty();
            self.take(id, &mut ready);
            let (node, all) = (&self.nodes[id as usize], &self.nodes);
            self.checker.node(node, all);
            if !more {
                break;
            }
        }
        self.ready = ready;
    }

    fn take(&mut self, id: u32, ready: &mut Ready) {
        let due = self.now + self.disk_latency;
        let node = &mut self.nodes[id as usize];
        if let Some(stop) = ready.stop.take() {
            assert!(ready.messages.is_empty() && ready.append.is_none(), "nothing leaves a stopped core");
            node.stop = Some(stop.0);
            return;
        }
        if let Some(append) = ready.append.take() {
            node.handed.write(&append, usize::MAX);
            for entry in &append.entries {
                self.checker.entry_handed(entry.header.id, entry.header.chain);
            }
            node.pending.push_back((due, append));
        }
        if let Some(last) = ready.committed.last() {
            let index = last.header.id.index;
            for entry in ready.committed.drain(..) {
                assert_eq!(entry.header.id.index.0, node.applied.len() as u64 + 1, "applied in order, each once");
                assert_eq!(Some(&entry), node.handed.at(entry.header.id.index), "applied is what is in the log");
                node.applied.push(entry);
            }
            node.raft.as_mut().expect("alive").applied(index);
        }
        for read in ready.reads.drain(..) {
            self.checker.read_answered(NodeId(id), &read);
            node.reads.push(read);
        }
        node.log_reads.extend(ready.read_log.drain(..));
        if let Some(wanted) = ready.fetch_snapshot.take() {
            assert!(node.fetch.is_none(), "one fetch at a time");
            node.fetches.push((self.now, wanted));
            let source = &self.nodes[wanted.from.0 as usize];
            let file = source.snapshots.iter().find(|snapshot| snapshot.offer() == wanted.offer).cloned();
            let fetch = Fetch { due: self.now + self.transfer, wanted, file };
            self.nodes[id as usize].fetch = Some(fetch);
        }
        let messages = std::mem::take(&mut ready.messages);
        for to in self.ids() {
            let all = Vec::from_iter(messages.iter().filter(|envelope| envelope.to.0 == to).map(|it| &it.message));
            let appends = all.iter().filter(|message| matches!(message, Message::AppendEntries(_))).count();
            let before_offer = &all[..all.iter().position(|it| matches!(it, Message::InstallSnapshot(_))).unwrap_or(0)];
            let names_term = |message: &&&Message| matches!(message, Message::AppendEntries(it) if it.heartbeat && it.previous.index.0 > 0);
            assert!(appends - before_offer.iter().filter(names_term).count() <= 1, "one AppendEntries per peer");
        }
        for envelope in messages {
            self.post(envelope);
        }
    }

    fn post(&mut self, envelope: Envelope) {
        self.checker.leaves(&envelope, &self.nodes);
        self.sent.push(envelope.clone());
        let link = (envelope.from.0, envelope.to.0);
        if self.node(link.1).puppet {
            self.mail.entry(link.1).or_default().push(envelope);
        } else if self.cut.contains(&pair(link.0, link.1)) || self.lossy.contains(&link) {
        } else if self.held.contains(&link) {
            self.waiting.push(envelope);
        } else {
            self.flight.push((self.now + self.latency, envelope));
        }
    }

    /// Delivers a message if its receiver is running.
    pub fn arrive(&mut self, envelope: Envelope) {
        let to = envelope.to.0;
        if self.node(to).alive() && self.node(to).stop.is_none() {
            self.input(to, Input::Message(envelope));
        }
    }

    /// Releases the messages held on a directed link, and stops holding new ones.
    pub fn release(&mut self, from: u32, to: u32) {
        self.held.remove(&(from, to));
        let now = self.now;
        let released = self.waiting.extract_if(.., |envelope| (envelope.from.0, envelope.to.0) == (from, to));
        let released: Vec<Envelope> = released.collect();
        self.flight.extend(released.into_iter().map(|envelope| (now, envelope)));
    }

    /// Completes a node's oldest write and sends the messages that waited for it. Returns the input that notifies the core.
    pub fn complete(&mut self, id: u32) -> Option<Input> {
        let node = self.node_mut(id);
        let (_, append) = node.pending.pop_front()?;
        node.durable.write(&append, usize::MAX);
        node.cuts.extend(append.compact.map(|to| to.id.index.0));
        node.durable.compact(&append);
        node.handed.compact(&append);
        let sequence = append.sequence;
        for envelope in append.waiting {
            self.post(envelope);
        }
        Some(Input::Persisted { sequence, queue_us: 0, sync_us: 0 })
    }

    /// Completes a node's oldest write and notifies its core.
    pub fn persist(&mut self, id: u32) -> bool {
        let Some(input) = self.complete(id) else { return false };
        self.input(id, input);
        true
    }

    /// Unblocks a node's disk and completes all its pending writes.
    pub fn release_disk(&mut self, id: u32) {
        self.node_mut(id).disk_held = false;
        while self.persist(id) {}
    }

    /// Answers a node's oldest request to read old entries from its log.
    pub fn answer_log_read(&mut self, id: u32) -> bool {
        let Some(log_read) = self.node_mut(id).log_reads.pop_front() else { return false };
        let read = self.node(id).durable.read(&log_read);
        self.input(id, Input::LogRead(read));
        true
    }

    /// Makes a node take an immediately durable snapshot of its applied state. Returns false if nothing was applied since the last one.
    pub fn snapshot(&mut self, id: u32) -> bool {
        let node = self.node_mut(id);
        let newest = node.snapshots.last().map_or(0, |newest| newest.state.len());
        if node.applied.len() <= newest {
            return false;
        }
        let snapshot = Snapshot::of(&node.applied);
        node.keep(snapshot.clone());
        self.call(id, |raft, _| raft.snapshot_taken(snapshot.end, snapshot.bytes()));
        true
    }

    /// Takes two snapshots of different states, so that the log is compacted up to the older one unless a follower still needs it.
    pub fn snapshot_twice(&mut self, id: u32) {
        for _ in 0..2 {
            self.replicate(id, "between two snapshots");
            assert!(self.snapshot(id));
        }
        self.settle();
    }

    /// Reports progress on the snapshot that node `id` is fetching to the node that serves it.
    pub fn serve(&mut self, id: u32) {
        let Some(Fetch { wanted: FetchSnapshot { from, offer }, .. }) = self.node(id).fetch.clone() else { return };
        let now = self.clock(from.0);
        if let Some(raft) = &mut self.node_mut(from.0).raft {
            raft.snapshot_served(now, NodeId(id), offer.last.index);
        }
    }

    /// Finishes a node's snapshot fetch. It succeeds if the source is reachable and had the file when the fetch began.
    pub fn end_fetch(&mut self, id: u32) -> bool {
        let Some(Fetch { wanted, file, .. }) = self.node(id).fetch.clone() else { return false };
        let source = self.node(wanted.from.0);
        let reachable = !self.cut.contains(&pair(id, wanted.from.0)) && (source.alive() || source.puppet);
        match file.filter(|_| reachable) {
            Some(file) => {
                self.serve(id);
                self.deliver_snapshot(id, file);
            }
            None => self.fail_fetch(id),
        }
        true
    }

    pub fn fail_fetch(&mut self, id: u32) {
        self.node_mut(id).fetch = None;
        self.call(id, Raft::fetch_failed);
    }

    /// Gives a node a verified, durable snapshot file, whether or not the node requested it.
    pub fn deliver_snapshot(&mut self, id: u32, file: Snapshot) -> Installed {
        self.deliver_snapshot_with(id, file, None)
    }

    /// Like [`Net::deliver_snapshot`], with one more input before the core's output is processed.
    pub fn deliver_snapshot_with(&mut self, id: u32, file: Snapshot, input: Option<Input>) -> Installed {
        let now = self.clock(id);
        let node = self.node_mut(id);
        node.fetch = None;
        node.keep(file.clone());
        let members = node.members_after(&file.state);
        let raft = node.raft.as_mut().expect("alive");
        let installed = raft.install(now, file.end, file.bytes(), members);
        input.into_iter().for_each(|input| raft.step(now, input));
        self.installed.push(installed);
        match installed {
            Installed::Ignored => {}
            Installed::KeptTail => self.take_state(id, &file),
            Installed::Restarted => {
                self.take_state(id, &file);
                let handed = &mut self.node_mut(id).handed;
                (handed.base, handed.entries) = (file.end, Vec::new());
            }
        }
        self.turn(id);
        installed
    }

    fn take_state(&mut self, id: u32, file: &Snapshot) {
        let node = self.node_mut(id);
        assert!(file.state.len() > node.applied.len(), "a snapshot takes nothing back");
        node.applied = file.state.to_vec();
        node.restored = node.applied.len();
    }

    /// Performs one due action: a message delivery if there is one, otherwise a write, a log read or a snapshot fetch.
    fn one_due(&mut self) -> bool {
        let now = self.now;
        if let Some(position) = self.flight.iter().position(|(due, _)| *due <= now) {
            let (_, envelope) = self.flight.remove(position);
            self.arrive(envelope);
            return true;
        }
        for id in self.ids() {
            let node = self.node(id);
            if !node.alive() || node.stop.is_some() {
                continue;
            }
            let write = !node.disk_held && node.pending.front().is_some_and(|(due, _)| *due <= now);
            let log_read = !node.log_reads_held && !node.log_reads.is_empty();
            let fetch = !node.fetch_held && node.fetch.as_ref().is_some_and(|fetch| fetch.due <= now);
            if write && self.persist(id) || log_read && self.answer_log_read(id) || fetch && self.end_fetch(id) {
                return true;
            }
        }
        false
    }

    /// Performs all actions that are due now, without advancing time or firing timers.
    pub fn settle(&mut self) {
        let mut steps = 0;
        while self.one_due() {
            steps += 1;
            assert!(steps < 200_000, "the nodes talk without end: {:?}", self.sent.last());
        }
    }

    /// Advances time, delivering messages, completing writes and firing timers as they become due. At each instant, timers come last (C-15).
    pub fn run(&mut self, span: Span) {
        let end = self.now + span;
        let mut still = 0;
        loop {
            self.settle();
            let next = self.next_event();
            if next > end {
                self.now = end;
                return;
            }
            still = if next > self.now { 0 } else { still + 1 };
            assert!(still < 1000, "a timer that is due again and again");
            self.now = self.now.max(next);
            self.settle();
            for id in self.ids() {
                let due = self.node(id).alive() && self.raft(id).next_deadline() <= self.clock(id);
                if due && self.node(id).stop.is_none() {
                    self.input(id, Input::Tick);
                }
            }
        }
    }

    fn next_event(&self) -> Time {
        let arrivals = self.flight.iter().map(|(due, _)| *due);
        let running = self.nodes.iter().filter(|node| node.alive() && node.stop.is_none());
        let timers = running.clone().map(|node| {
            let deadline = node.raft.as_ref().expect("alive").next_deadline();
            if deadline == Time::NEVER {
                return deadline;
            }
            self.now + deadline.since(self.now + node.ahead)
        });
        let disks = running.filter(|node| !node.disk_held).filter_map(|node| node.pending.front().map(|(due, _)| *due));
        let fetching = self.nodes.iter().filter(|node| node.alive() && node.stop.is_none() && !node.fetch_held);
        let fetches = fetching.filter_map(|node| node.fetch.as_ref().map(|fetch| fetch.due));
        arrivals.chain(timers).chain(disks).chain(fetches).min().unwrap_or(Time::NEVER)
    }

    /// Runs until the condition holds and returns the elapsed time. Panics after `limit`.
    pub fn run_until(&mut self, limit: Span, what: &str, condition: impl Fn(&Net) -> bool) -> Span {
        let start = self.now;
        while !condition(self) {
            assert!(self.now.since(start) < limit, "no {what} within {} ms", limit.as_millis());
            self.run(Span::millis(1));
        }
        self.now.since(start)
    }

    /// Runs until a node leads, and returns it. Panics after `limit`.
    pub fn await_leader(&mut self, limit: Span) -> u32 {
        self.run_until(limit, "leader", |net| net.leader().is_some());
        self.leader().expect("just waited for")
    }

    // --- links, crashes and restarts ---

    /// Breaks a connection and drops its messages in flight. Both ends are notified.
    pub fn cut(&mut self, a: u32, b: u32) {
        if !self.cut.insert(pair(a, b)) {
            return;
        }
        self.flight.retain(|(_, envelope)| pair(envelope.from.0, envelope.to.0) != pair(a, b));
        self.waiting.retain(|envelope| pair(envelope.from.0, envelope.to.0) != pair(a, b));
        for (node, peer) in [(a, b), (b, a)] {
            if self.node(node).alive() {
                self.input(node, Input::Disconnected(NodeId(peer)));
            }
        }
    }

    /// Cuts a link if the failure is `announced`. Otherwise the link silently drops all messages.
    pub fn fail_link(&mut self, a: u32, b: u32, announced: bool) {
        if announced {
            self.cut(a, b);
        } else {
            self.lossy.extend([(a, b), (b, a)]);
        }
    }

    /// Restores a connection.
    pub fn heal(&mut self, a: u32, b: u32) {
        if !self.cut.remove(&pair(a, b)) || !self.node(a).alive() || !self.node(b).alive() {
            return;
        }
        self.input(a, Input::Connected(NodeId(b)));
        self.input(b, Input::Connected(NodeId(a)));
    }

    /// Cuts all links of a node.
    pub fn isolate(&mut self, id: u32) {
        for other in self.ids().filter(|other| *other != id) {
            self.cut(id, other);
        }
    }

    pub fn rejoin(&mut self, id: u32) {
        for other in self.ids().filter(|other| *other != id) {
            self.heal(id, other);
        }
    }

    /// Silently drops all messages to and from a node.
    pub fn silence(&mut self, id: u32) {
        for other in self.ids().filter(|other| *other != id) {
            self.lossy.extend([(id, other), (other, id)]);
        }
    }

    pub fn unsilence(&mut self, id: u32) {
        self.lossy.retain(|(from, to)| *from != id && *to != id);
    }

    /// Crashes a node. Writes that were not durable are lost, and peers see their connections close.
    pub fn crash(&mut self, id: u32) {
        self.crash_with(id, 0, None);
    }

    /// Like [`Net::crash`], but the first `appends` pending appends survive, and so do the first `entries` entries of the next.
    pub fn crash_with(&mut self, id: u32, appends: usize, entries: Option<usize>) {
        // Reads pending at the crashed node are never answered.
        self.checker.asked.retain(|_, (asked, _)| *asked != id);
        self.node_mut(id).crash(appends, entries);
        self.flight.retain(|(_, envelope)| envelope.to.0 != id && envelope.from.0 != id);
        self.waiting.retain(|envelope| envelope.to.0 != id && envelope.from.0 != id);
        for other in self.ids().filter(|other| *other != id) {
            if self.node(other).alive() && !self.cut.contains(&pair(id, other)) {
                self.input(other, Input::Disconnected(NodeId(id)));
            }
        }
    }

    pub fn restart(&mut self, id: u32) {
        self.start(id);
        self.turn(id);
        self.link_up(id);
    }

    /// Starts a node without links.
    pub fn start(&mut self, id: u32) {
        let now = self.now;
        self.node_mut(id).start(now);
    }

    pub fn link_up(&mut self, id: u32) {
        for other in self.ids().filter(|other| *other != id) {
            if self.node(other).alive() && !self.cut.contains(&pair(id, other)) {
                self.input(id, Input::Connected(NodeId(other)));
                self.input(other, Input::Connected(NodeId(id)));
            }
        }
    }

    // --- scripted elections ---

    /// Advances a node's clock to its next deadline and fires the timer.
    pub fn time_out(&mut self, id: u32) {
        let wait = self.raft(id).next_deadline().since(self.clock(id));
        self.node_mut(id).ahead = self.node(id).ahead + wait;
        self.input(id, Input::Tick);
    }

    /// Times out node 0, and grants its PreVotes on behalf of the scripted nodes. Its own vote becomes durable.
    pub fn win_pre_vote(&mut self) {
        self.time_out(0);
        self.answer_from_all(self.term(0) + 1, &Message::PreVoteReply { granted: true });
    }

    /// Like [`Net::win_pre_vote`], and grants the votes too.
    pub fn win_election(&mut self) {
        self.win_pre_vote();
        self.answer_from_all(self.term(0), &Message::RequestVoteReply { granted: true });
        assert!(self.raft(0).is_leader());
    }

    fn answer_from_all(&mut self, term: u64, message: &Message) {
        for puppet in 1..self.size() {
            self.send(puppet, 0, term, message.clone());
        }
        self.settle();
    }

    /// Advances the other followers' clocks by an election timeout, so that they are free to vote, and then times out node `id`. The node
    /// becomes leader if a majority can vote for it.
    pub fn campaign(&mut self, id: u32) {
        for other in self.ids().filter(|other| *other != id) {
            if self.node(other).alive() && !self.raft(other).is_leader() {
                self.node_mut(other).ahead = self.node(other).ahead + ET;
            }
        }
        self.time_out(id);
        self.settle();
    }

    /// Like [`Net::campaign`], but panics unless the node wins.
    pub fn elect(&mut self, id: u32) {
        self.campaign(id);
        assert!(self.raft(id).is_leader(), "node {id} was to lead");
    }

    /// Asserts that all running nodes have the same log and have committed and applied all of it.
    pub fn assert_converged(&self) {
        let living: Vec<u32> = self.ids().filter(|id| self.node(*id).alive()).collect();
        self.assert_converged_among(&living);
    }

    /// Like [`Net::assert_converged`], for the given nodes only.
    pub fn assert_converged_among(&self, living: &[u32]) {
        let first = self.node(living[0]);
        for id in living {
            let (own, theirs) = (&self.node(*id).handed, &first.handed);
            assert_eq!((own.last(), own.chain()), (theirs.last(), theirs.chain()), "node {id} has another log");
            let common = own.entries.iter().rev().zip(theirs.entries.iter().rev());
            assert!(common.clone().all(|(own, theirs)| own == theirs), "node {id} has another log");
            assert_eq!(self.commit(*id), theirs.last().index.0, "node {id} has not committed all");
            assert_eq!(self.node(*id).applied, first.applied, "node {id} has another state");
            assert_eq!(self.node(*id).applied.len() as u64, self.commit(*id), "node {id} has not applied all");
        }
    }

    pub fn last_index(&self, id: u32) -> Index {
        self.raft(id).last().index
    }
}
