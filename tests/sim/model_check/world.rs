//! A state of the model (nodes and messages in flight) and its invariants.

use std::fmt;

use base::time::{Span, Time};
use engine::replica::{BucketAnswer, BucketObject, EpochState, Holder, Inspection};
use protocol::EntryId;
use protocol::message::{Envelope, Message};
use protocol::pair::Ticket;
use raft::safety::pair;

use super::digest::{Digest, LONG, Names, OWN_NAMES, fold};
use super::known::{Held, Interner, Known, Map, NodeInput, Outcome};
use super::letters::{MessageId, MessageSet};
use super::members::{DISKS_MAX, Topology};
use super::node::{Disk, Node, READS_MAX, Setting, Step};

/// An unlimited budget.
pub const ANY: u8 = u8::MAX;

/// The limits on any path of a search. Message delay and loss are always unbounded.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bounds {
    /// The highest term for which a node may campaign.
    pub term: u64,
    /// The highest index at which a command may be proposed. A leader's no-op and each membership change may each go one index further.
    pub index: u64,
    /// Maximum number of pending writes per node. An event that would exceed it is delayed or lost. If 0, writes complete instantly.
    pub writes: usize,
    pub left: Budget,
}

/// The remaining budget for each kind of event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Budget {
    /// Steps in which a long time passes at a node: `Step::Timeout`, `Step::TimeoutOnHungDisk` and `Step::Silence`.
    pub timeouts: u8,
    pub heartbeats: u8,
    pub crashes: u8,
    pub reconnects: u8,
    pub changes: u8,
    pub reads: u8,
}

/// A transition of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message arrives, and a copy of it stays in flight.
    Deliver(MessageId),
    /// An event other than a message occurs at a node.
    Step { node: u8, step: Step },
    /// A node's claim creates the ticket of its epoch. A claim that lands later wins no more than this one.
    Claim { node: u8 },
}

/// The state of a ticket in the bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Slot {
    #[default]
    Free,
    /// The ticket names this disk, and its present process accepts that.
    Held(u8),
    /// The ticket names an earlier process on this disk.
    Orphaned(u8),
}

/// The number of epochs in a search, including epoch 0, which has no ticket, and the one after the last.
const EPOCHS_MAX: usize = 6;

/// The state of a cluster, expressed in numbers that [`Model`] has interned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct World {
    /// One node state for each disk of the [`Topology`].
    pub nodes: [u32; DISKS_MAX],
    pub history: u32,
    pub left: Budget,
    /// Every message that was sent and can still matter. Each may arrive at any time, repeatedly or never.
    pub network: MessageSet,
}

/// The past facts that later states must not contradict.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct History {
    /// The leader of each term.
    led: Vec<Option<usize>>,
    /// The committed entries from index 1 on, each with the term in which it was first seen committed.
    committed: Vec<(Held, u64)>,
    /// The ticket of each epoch.
    tickets: [Slot; EPOCHS_MAX],
    /// Whether each epoch has a notice. A notice lands as soon as a node may write it, which is the worst case for a
    /// rightful sole voter. None lands after a copy is put back, which is the worst case for that.
    notices: [bool; EPOCHS_MAX],
    /// The entry in each epoch's object of a time alone. It lands as a notice does.
    times_alone: [Option<EntryId>; EPOCHS_MAX],
    /// The disks whose nodes get the witness's answer before they stop waiting for it.
    reads_in_time: [bool; 2],
    /// The disk that was replaced by an older copy at the start.
    copy: Option<usize>,
    /// The number of entries that were committed when each read arrived.
    read_after: [usize; READS_MAX],
}

impl History {
    /// The entry of the time alone that the witness shows for this node's armed epoch.
    fn time_alone_of(&self, node: &Known) -> Option<EntryId> {
        self.times_alone[node.raft().configuration().pairing.ticket()?.epoch as usize]
    }

    /// Runs a sole voter's real inspection of the next epoch. Objects only appear, so one moment stands for all reads.
    fn lets_lead(&self, next_epoch: u64) -> bool {
        let mut inspection = Inspection::of_next(next_epoch);
        loop {
            let exists = match inspection.object() {
                BucketObject::Marker => true,
                BucketObject::Alone(_) => unreachable!("a sole voter looks for no time alone"),
                BucketObject::Notice(epoch) => self.notices[epoch as usize],
                BucketObject::Ticket(epoch) => self.tickets[epoch as usize] != Slot::Free,
            };
            let answer = if exists { BucketAnswer::Found(Holder::NOBODY) } else { BucketAnswer::Absent };
            if let Some(state) = inspection.answered(answer) {
                return state == EpochState::Open;
            }
        }
    }
}

/// The transitions and invariants of the model, and its interned states.
pub struct Model {
    pub known: Interner,
    bounds: Bounds,
    commit_notice: Span,
    histories: Vec<(History, Vec<Digest>)>,
    histories_by_digest: Map<Digest, u32>,
}

impl Model {
    /// Creates a model with the given bounds, in which states are equivalent under the renamings in `names`.
    pub fn new(bounds: Bounds, commit_notice: Span, names: &[Names]) -> Self {
        let (histories, histories_by_digest) = (Vec::new(), Map::default());
        let known = Interner::new(names.to_vec());
        Self { known, bounds, commit_notice, histories, histories_by_digest }
    }

    /// A cluster that has just been formed, with these disks.
    pub fn formed(&mut self, topology: Topology) -> World {
        self.known.topology = topology;
        let setting = Setting { topology, commit_notice: self.commit_notice, is_prompt: self.bounds.writes == 0 };
        assert!(topology != Topology::Replaced || setting.is_prompt, "an answer must leave when it is asked for");
        let mut nodes = [0; DISKS_MAX];
        for (id, node) in nodes.iter_mut().enumerate().take(topology.disks()) {
            *node = self.known.number_node(Node::boot(setting, id, Time(0) + LONG, Disk::default()), 0);
        }
        let led = vec![None; self.bounds.term as usize + 1];
        let history = self.number_history(History { led, ..History::default() });
        World { nodes, history, left: self.bounds.left, network: MessageSet::default() }
    }

    /// Replaces a node by the state `copy`, and closes its connections.
    pub fn put_back(&mut self, world: &mut World, id: usize, copy: u32) {
        world.nodes[id] = copy;
        world.network = MessageSet::default();
        world.history = self.number_history(History { copy: Some(id), ..self.history(world).clone() });
        self.update_tickets(world, Event::Step { node: id as u8, step: Step::Crash { written: 0, meta: false } });
    }

    /// Makes the bucket as it would be if no write of a notice had landed.
    pub fn lose_notices(&mut self, world: &mut World) {
        world.history = self.number_history(History { notices: Default::default(), ..self.history(world).clone() });
    }

    /// Lets the witness's answer reach this node before its wait ends.
    pub fn answer_in_time(&mut self, world: &mut World, id: usize) {
        let mut history = self.history(world).clone();
        history.reads_in_time[id] = true;
        world.history = self.number_history(history);
    }

    fn set_ticket(&mut self, world: &mut World, epoch: u64, slot: Slot) {
        let mut history = self.history(world).clone();
        history.tickets[epoch as usize] = slot;
        world.history = self.number_history(history);
    }

    pub fn leaders(&self, world: &World) -> usize {
        self.history(world).led.iter().flatten().count()
    }

    pub fn commits(&self, world: &World) -> usize {
        self.history(world).committed.len()
    }

    fn nodes<'a>(&'a self, world: &'a World) -> impl Iterator<Item = &'a Known> {
        world.nodes.iter().take(self.known.topology.disks()).map(|node| self.known.node(*node))
    }

    fn history(&self, world: &World) -> &History {
        &self.histories[world.history as usize].0
    }

    /// Returns roughly how many inputs the world's nodes have processed.
    pub fn age(&self, world: &World) -> usize {
        self.nodes(world).map(|node| node.age).sum()
    }

    /// Returns the number of distinct histories seen.
    pub fn histories(&self) -> usize {
        self.histories.len()
    }

    /// Returns the digest of the nodes and the history under each renaming.
    pub fn digests<'a>(&'a self, world: &'a World) -> impl Iterator<Item = Digest> + 'a {
        (0..self.known.names().len()).map(move |position| {
            let nodes = self.nodes(world).map(|node| node.digests[position]);
            fold(self.histories[world.history as usize].1[position], nodes.fold(0, Digest::wrapping_add))
        })
    }

    /// Returns the canonical form among all renamings of a world: the digest of its nodes and history, and its messages.
    pub fn canonical(&self, world: &World) -> (Digest, MessageSet) {
        let digests = self.digests(world).enumerate();
        let (position, digest) = digests.min_by_key(|(_, digest)| *digest).expect("nodes have names");
        (digest, world.network.iter().map(|letter| self.known.letter(letter).classes[position]).collect())
    }

    /// Fills `events` with all events that are possible in `world`.
    pub fn events(&self, world: &World, events: &mut Vec<Event>) {
        events.clear();
        events.extend(world.network.iter().map(Event::Deliver));
        for id in 0..self.known.topology.disks() {
            self.steps(world, id, &mut |step| events.push(Event::Step { node: id as u8, step }));
            if self.known.topology.is_pair() {
                self.events_of_pair(world, id as u8, events);
            }
        }
    }

    fn events_of_pair(&self, world: &World, node: u8, events: &mut Vec<Event>) {
        let history @ History { tickets, copy, reads_in_time, .. } = self.history(world);
        let known = self.known.node(world.nodes[usize::from(node)]);
        let raft = known.raft();
        let is_free = |ticket: Ticket| tickets[ticket.epoch as usize] == Slot::Free;
        if pair::claimable_ticket(raft).is_some_and(is_free) {
            events.push(Event::Claim { node });
        }
        let mut push = |step| events.push(Event::Step { node, step });
        (0..)
            .zip(tickets)
            .filter(|(_, slot)| **slot == Slot::Held(node))
            .for_each(|(epoch, _)| push(Step::Hold(epoch)));
        let time_alone = history.time_alone_of(known);
        if let (Some(entry), None) = (time_alone, pair::missed_time_alone(raft)) {
            push(Step::FindAlone { term: entry.term.0 as u8, index: entry.index.0 as u8 });
        }
        let finds_it = time_alone.is_some() && reads_in_time.get(usize::from(node)) == Some(&true);
        if pair::awaits_inspection(raft) && !finds_it {
            push(Step::EndWait);
        }
        if *copy != Some(node.into()) {
            // The operator's word covers both proofs of C-388.
            if !pair::is_current(raft) && raft.configuration().pairing.witness.is_some() {
                push(Step::Vouch);
            }
        } else if let Some(ticket) = pair::ticket_to_check(raft) {
            let last = self.known.node(world.nodes[usize::from(1 - node)]).raft().last();
            push(Step::OtherEnds { term: last.term.0 as u8, index: last.index.0 as u8 });
            if self.history(world).lets_lead(ticket.epoch) {
                push(Step::Vouch);
            }
        }
    }

    fn steps(&self, world: &World, id: usize, push: &mut dyn FnMut(Step)) {
        let (node, left) = (self.known.node(world.nodes[id]), &world.left);
        if !node.writes.is_empty() {
            push(Step::Persist);
        }
        if left.crashes > 0 {
            (0..=node.writes.len() as u8).for_each(|written| push(Step::Crash { written, meta: false }));
            let halves = node.writes.iter().enumerate().filter(|(_, both)| **both);
            halves.for_each(|(written, _)| push(Step::Crash { written: written as u8, meta: true }));
        }
        if left.timeouts > 0 && (node.leads || node.term < self.bounds.term) {
            push(Step::Timeout);
        }
        if left.timeouts > 0 && node.follows {
            push(Step::Silence);
        }
        if left.timeouts > 0 && !node.leads && !node.writes.is_empty() {
            push(Step::TimeoutOnHungDisk);
        }
        if left.heartbeats > 0 && (node.leads || node.campaigns) {
            push(Step::Heartbeat);
        }
        if node.leads && self.commit_notice > Span::ZERO {
            push(Step::Notice);
        }
        if node.leads && (node.log.len() as u64) < self.bounds.index {
            push(Step::Propose);
        }
        if left.reads > 0 && (node.leads || node.follows) {
            push(Step::Read(left.reads - 1));
        }
        if left.reconnects > 0 {
            let peers = (0..self.known.topology.disks()).filter(|peer| *peer != id);
            peers.for_each(|peer| push(Step::Reconnect(peer as u8)));
        }
        if left.changes > 0 {
            node.changes.iter().for_each(|change| push(Step::Change(*change)));
        }
    }

    /// Applies `event` to `before` and stores the result in `after`. Returns false if the event only uses up budget, or would exceed the
    /// bound on pending writes. Skipping such an event is the same as delaying it. The error describes a violated invariant.
    pub fn take(&mut self, before: &World, event: Event, after: &mut World) -> Result<bool, String> {
        let (id, node_input) = match event {
            Event::Deliver(letter) => (self.known.letter(letter).to, NodeInput::Receives(letter)),
            Event::Step { node, step } => (usize::from(node), NodeInput::Takes(step)),
            Event::Claim { node } => {
                let ticket = pair::claimable_ticket(self.known.node(before.nodes[usize::from(node)]).raft());
                *after = *before;
                self.set_ticket(after, ticket.expect("the event is possible").epoch, Slot::Held(node));
                return self.check_sole_voters(after, self.history(after)).map(|()| true);
            }
        };
        let outcome = self.known.outcome(before.nodes[id], node_input)?;
        let same = outcome.node == before.nodes[id];
        if same && outcome.sent.is_within(&before.network) {
            return Ok(false);
        }
        let Outcome { node, sent } = *outcome;
        if self.known.node(node).writes.len() > self.bounds.writes || self.known.node(node).term > self.bounds.term {
            return Ok(false);
        }
        *after = *before;
        // A request for a read index arrives at most once, because each copy could begin another round.
        if let Event::Deliver(letter) = event
            && matches!(self.known.letter(letter).envelope.message, Message::ReadIndex { .. })
        {
            after.network.retain(|other| other != letter);
        }
        sent.iter().for_each(|letter| after.network.insert(letter));
        after.nodes[id] = node;
        after.left.spend(event);
        self.forget_letters(after);
        self.update_tickets(after, event);
        if let Event::Step { step: Step::Read(token), .. } = event {
            let mut history = self.history(after).clone();
            history.read_after[usize::from(token)] = history.committed.len();
            after.history = self.number_history(history);
        }
        if !same {
            self.check(after, id)?;
        }
        Ok(true)
    }

    /// A new process accepts the tickets of its predecessors only on an operator's word.
    fn update_tickets(&mut self, world: &mut World, event: Event) {
        let (from, to) = match event {
            Event::Step { node, step: Step::Crash { .. } } => (Slot::Held(node), Slot::Orphaned(node)),
            Event::Step { node, step: Step::Vouch } => (Slot::Orphaned(node), Slot::Held(node)),
            _ => return,
        };
        while let Some(epoch) = self.history(world).tickets.iter().position(|slot| *slot == from) {
            self.set_ticket(world, epoch as u64, to);
        }
    }

    fn forget_letters(&self, world: &mut World) {
        let World { nodes, network, .. } = world;
        network.retain(|letter| {
            let letter = self.known.letter(letter);
            let [from, to] = [letter.from, letter.to].map(|id| self.known.node(nodes[id]));
            to.may_be_affected(&letter.envelope, from, self.bounds.term)
        });
    }

    /// Describes an event for a counterexample.
    pub fn describe(&self, event: Event) -> String {
        let letter = match event {
            Event::Step { node, step } => return format!("node {node}: {step:?}"),
            Event::Claim { node } => return format!("node {node}: Claim"),
            Event::Deliver(letter) => letter,
        };
        let Envelope { from, to, term, message, .. } = &self.known.letter(letter).envelope;
        let text = match message {
            Message::AppendEntries(append) => {
                let ids: Vec<EntryId> = append.entries.iter().map(|entry| entry.header.id).collect();
                format!("AppendEntries behind {:?}: {ids:?}, commit {}", append.previous, append.commit)
            }
            Message::AppendReply(reply) => format!("AppendReply matched {} reject {:?}", reply.matched, reply.reject),
            other => format!("{other:?}"),
        };
        format!("{from} -> {to} in term {term}: {text}")
    }

    fn check(&mut self, world: &mut World, id: usize) -> Result<(), String> {
        let mut history = self.history(world).clone();
        self.check_leader(world, id, &mut history)?;
        self.check_logs(world, id)?;
        self.check_electable(world)?;
        self.check_commit(world, id, &mut history)?;
        self.check_reads(world, id, &history)?;
        if self.known.topology.is_pair() {
            let raft = self.known.node(world.nodes[id]).raft();
            if let (Some(ticket), None) = (pair::ticket_to_announce(raft), history.copy) {
                history.notices[ticket.epoch as usize] = true;
            }
            if let (Some((ticket, committed)), None) = (pair::time_alone_to_announce(raft), history.copy) {
                history.times_alone[ticket.epoch as usize].get_or_insert(committed);
                let slot = &mut history.tickets[ticket.epoch as usize];
                if *slot == Slot::Free {
                    *slot = Slot::Held(id as u8);
                }
            }
            if let (Some(entry), None) = (pair::lost_time_alone(raft), history.copy) {
                return Err(format!("node {id} reports the loss of {entry:?}, and no disk is a copy"));
            }
            self.check_sole_voters(world, &history)?;
        }
        if history != *self.history(world) {
            world.history = self.number_history(history);
        }
        Ok(())
    }

    fn check_leader(&self, world: &World, id: usize, history: &mut History) -> Result<(), String> {
        let node = self.known.node(world.nodes[id]);
        if !node.leads {
            return Ok(());
        }
        let term = node.term;
        let led = *history.led[term as usize].get_or_insert(id);
        if led != id {
            return Err(format!("nodes {led} and {id} both lead term {term}"));
        }
        for (position, (entry, seen_in)) in history.committed.iter().enumerate() {
            // A copy may lead a term again that it has forgotten.
            let must_have = *seen_in < term || *seen_in == term && history.copy == Some(id);
            if must_have && node.log.get(position) != Some(entry) {
                let entry = self.known.entries[usize::from(*entry)].0;
                return Err(format!("node {id} leads term {term} without the committed entry {entry:?}"));
            }
        }
        Ok(())
    }

    /// Checks that a read index covers all entries that were committed before its read arrived (C-18).
    fn check_reads(&self, world: &World, id: usize, history: &History) -> Result<(), String> {
        for (granted, committed) in self.known.node(world.nodes[id]).reads().granted.iter().zip(history.read_after) {
            if let Some(index) = granted.filter(|index| (index.0 as usize) < committed) {
                return Err(format!("node {id} has a stale read at {index}, after entry {committed} was committed"));
            }
        }
        Ok(())
    }

    /// Checks that the witness would let each sole voter lead after a restart, unless it is a copy (C-388).
    fn check_sole_voters(&self, world: &World, history: &History) -> Result<(), String> {
        let is_stopped = |(id, node): &(usize, &Known)| {
            let is_rightful = node.voters == [*id] && history.copy != Some(*id);
            is_rightful && !history.lets_lead(node.raft().configuration().pairing.epoch + 1)
        };
        match self.nodes(world).enumerate().find(is_stopped) {
            Some((id, _)) => Err(format!("the witness stops node {id}, which is a rightful sole voter")),
            None => Ok(()),
        }
    }

    /// Checks that a pair whose members both run can elect a leader without its witness (C-384), and whatever they
    /// have read there, unless one is a copy (C-389).
    fn check_electable(&self, world: &World) -> Result<(), String> {
        let last = |id: usize| self.known.node(world.nodes[id]).raft().last();
        let history = self.history(world);
        let missed =
            |id: usize| history.time_alone_of(self.known.node(world.nodes[id])).filter(|_| history.copy.is_none());
        let can_win = |(id, node): (usize, &Known)| {
            let would_vote = |voter: &&usize| last(**voter) <= last(id) && missed(**voter) <= Some(last(id));
            let votes = node.voters.iter().filter(would_vote).count();
            node.voters.contains(&id) && missed(id).is_none() && votes > node.voters.len() / 2
        };
        match !self.known.topology.is_pair() || self.nodes(world).enumerate().any(can_win) {
            true => Ok(()),
            false => Err("nobody can be elected".to_owned()),
        }
    }

    fn check_logs(&self, world: &World, id: usize) -> Result<(), String> {
        let log = &self.known.node(world.nodes[id]).log;
        let entry = |held: &Held| self.known.entries[usize::from(*held)].0;
        for other in self.nodes(world) {
            let pairs = || log.iter().zip(&other.log);
            let first_difference = pairs().position(|(own, other)| own != other);
            let same_again = |from| pairs().skip(from).any(|(own, other)| entry(own) == entry(other));
            if first_difference.is_some_and(same_again) {
                let log: Vec<EntryId> = log.iter().map(entry).collect();
                return Err(format!("logs differ before an entry that they share: node {id}, {log:?}"));
            }
        }
        Ok(())
    }

    fn check_commit(&self, world: &World, id: usize, history: &mut History) -> Result<(), String> {
        let node = self.known.node(world.nodes[id]);
        let name = |held: Held| self.known.entries[usize::from(held)].0;
        for position in 0..node.commit {
            let Some(entry) = node.log.get(position).copied() else {
                return Err(format!("node {id} has committed entry {}, which it does not hold", position + 1));
            };
            match history.committed.get(position) {
                Some((known, _)) if *known == entry => {}
                Some((known, _)) => {
                    return Err(format!("committed twice: {:?}, and at node {id} {:?}", name(*known), name(entry)));
                }
                None => {
                    self.check_quorum(world, node, position)
                        .map_err(|what| format!("node {id} has committed {:?}, {what}", name(entry)))?;
                    history.committed.push((entry, node.term));
                }
            }
        }
        Ok(())
    }

    /// Checks an entry that `node` is the first to commit. The entry must be durable on a majority of the voters. Every later leader must
    /// have it, because an election quorum overlaps the commit quorum even if they use different configurations.
    fn check_quorum(&self, world: &World, node: &Known, position: usize) -> Result<(), String> {
        let entry = node.log.get(position);
        let holds = |voter: &&usize| self.known.node(world.nodes[**voter]).disk.get(position) == entry;
        let (holders, voters) = (node.voters.iter().filter(holds).count(), node.voters.len());
        if holders <= voters / 2 {
            return Err(format!("durable on {holders} nodes of {voters}"));
        }
        let lacks = |other: &&Known| other.leads && other.term > node.term && other.log.get(position) != entry;
        match self.nodes(world).find(lacks) {
            Some(other) => Err(format!("and term {} is led without the committed entry", other.term)),
            None => Ok(()),
        }
    }

    fn number_history(&mut self, history: History) -> u32 {
        let under = |names: &Names| {
            let led = history.led.iter().map(|led| led.map_or(0, |node| names[node] as Digest + 1));
            let committed =
                history.committed.iter().flat_map(|(held, term)| [Digest::from(*held), Digest::from(*term)]);
            let tickets = history.tickets.iter().map(|slot| match *slot {
                Slot::Free => 0,
                Slot::Held(disk) => 1 + 2 * Digest::from(disk),
                Slot::Orphaned(disk) => 2 + 2 * Digest::from(disk),
            });
            let copy = history.copy.map_or(0, |disk| disk as Digest + 1);
            let entry = |id: EntryId| fold(id.term.0.into(), id.index.0.into());
            let times_alone = history.times_alone.map(|committed| committed.map_or(0, entry));
            let flags = history.notices.into_iter().chain(history.reads_in_time).map(Digest::from);
            let reads = history.read_after.map(|committed| committed as Digest);
            led.chain(committed).chain(tickets).chain(times_alone).chain(flags).chain(reads).chain([copy]).fold(9, fold)
        };
        let own = under(&OWN_NAMES);
        if let Some(number) = self.histories_by_digest.get(&own) {
            return *number;
        }
        let digests = self.known.names().iter().map(under).collect();
        let number = u32::try_from(self.histories.len()).expect("there are few histories");
        self.histories_by_digest.insert(own, number);
        self.histories.push((history, digests));
        number
    }
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { term, index, writes, left } = self;
        write!(f, "term {term}, index {index}, {writes} writes under way")?;
        for (amount, what) in
            left.amounts().iter().zip(["timeouts", "heartbeats", "crashes", "reconnects", "changes", "reads"])
        {
            match *amount {
                ANY => write!(f, ", any {what}")?,
                amount => write!(f, ", {amount} {what}")?,
            }
        }
        Ok(())
    }
}

impl Budget {
    /// Whether every budget is at least as large as in `other`.
    pub fn covers(&self, other: &Self) -> bool {
        self.amounts().iter().zip(other.amounts()).all(|(own, other)| *own >= other)
    }

    fn amounts(&self) -> [u8; 6] {
        [self.timeouts, self.heartbeats, self.crashes, self.reconnects, self.changes, self.reads]
    }

    fn spend(&mut self, event: Event) {
        let bound = match event {
            Event::Deliver(_) | Event::Claim { .. } => return,
            Event::Step { step, .. } => match step {
                Step::Crash { .. } => &mut self.crashes,
                Step::Timeout | Step::TimeoutOnHungDisk | Step::Silence => &mut self.timeouts,
                Step::Heartbeat => &mut self.heartbeats,
                Step::Reconnect(_) => &mut self.reconnects,
                Step::Change(_) => &mut self.changes,
                Step::Read(_) => &mut self.reads,
                Step::Persist | Step::Notice | Step::Propose => return,
                Step::Hold(_) | Step::Vouch | Step::OtherEnds { .. } => return,
                Step::EndWait | Step::FindAlone { .. } => return,
            },
        };
        if *bound != ANY {
            *bound -= 1;
        }
    }
}
