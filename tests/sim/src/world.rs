//! The simulated world of one seed: nodes, connections, clients and faults, on one thread and in virtual time.

use std::cell::Cell;

use client::machine::ConnectionId as ClientConnection;
use engine::exit;
use engine::node::log_reads;
use engine::raft;
use engine::replica::{Change, Input, Mark, MemberChange, PeerMessage, Stop};
use engine::time::{Span, Time};
use engine::wal::WalError;
use protocol::format::Member;
use protocol::message::{AppendEntries, Capacity, Envelope, Message};
use protocol::NodeId;

use crate::checks::whole_log;
use crate::clients::Client;
use crate::damage::Out;
use crate::drills::Drills;
use crate::nemesis::Nemesis;
use crate::network::{ConnectionNumber, Network};
use crate::node::{self, is_io, moved, Node};
use crate::oracle::{violated, Held, Oracle};
use crate::peers::Arrived;
use crate::phases::{Phase, COVERAGE_POLL_INTERVAL};
use crate::profile::Profile;
use crate::promises::Watch;
use crate::queue::Queue;
use crate::random::Random;
use crate::runs::Summary;
use crate::schedule::ScheduledFault;
use crate::stale_disks::StaleDisks;
use crate::trace::Trace;
use crate::transfers::{TransferNumber, Transfers};
use crate::wires::ClientWire;

/// An event in the simulation's queue.
#[derive(Debug)]
pub enum Event {
    Boot {
        node: u32,
    },
    Run {
        node: u32,
        life: u32,
    },
    Synced {
        node: u32,
        life: u32,
    },
    LogRead {
        node: u32,
        life: u32,
        ask: raft::ReadLog,
    },
    /// Runs one iteration of a bulk worker.
    Bulk {
        node: u32,
        life: u32,
    },
    /// Frames from one bulk worker to another.
    Transfer {
        to: u32,
        to_life: u32,
        number: TransferNumber,
        frames: Vec<u8>,
    },
    /// One end of a connection between bulk workers notices that it has closed.
    TransferCut {
        node: u32,
        life: u32,
        number: TransferNumber,
    },
    /// One end of a connection between nodes is established.
    Opened {
        at: u32,
        life: u32,
        connection: ConnectionNumber,
    },
    Frame {
        to: u32,
        to_life: u32,
        connection: u64,
        frame: Vec<u8>,
    },
    Lost {
        at: u32,
        life: u32,
        connection: ConnectionNumber,
    },
    UserTimeout {
        from: u32,
        connection: ConnectionNumber,
    },
    /// Runs one iteration of the process that was started on a copy of a node's disk.
    DrillTurn {
        life: u32,
    },
    /// Reverts a machine to its backup, if the node has not restarted since the backup was taken.
    Revert {
        node: u32,
    },
    Fault,
    /// Hits a newly elected leader with a fault.
    StrikeElected {
        node: u32,
    },
    HealQuorum,
    ClientRun {
        client: u32,
    },
    ClientConnect {
        client: u32,
        connection: ClientConnection,
        node: u32,
    },
    ClientFrame {
        client: u32,
        connection: ClientConnection,
        frame: Vec<u8>,
    },
    ClientReply {
        client: u32,
        connection: ClientConnection,
        frame: Vec<u8>,
    },
    ClientClosed {
        client: u32,
        connection: ClientConnection,
    },
    Check,
}

pub struct World {
    pub profile: Profile,
    pub queue: Queue<Event>,
    pub nodes: Vec<Node>,
    pub network: Network,
    pub clients: Vec<Client>,
    pub wires: Vec<ClientWire>,
    pub transfers: Transfers,
    pub drills: Drills,
    pub oracle: Oracle,
    pub stale_disks: StaleDisks,
    nemesis: Option<Nemesis>,
    pub random: Random,
    pub phase: Phase,
    pub watch: Watch,
    /// The duration of the fault phase. `completed_in_safety` counts the operations answered during it.
    pub safety: Span,
    pub completed_in_safety: u64,
    pub trace: Trace,
    pub events: u64,
}

thread_local! {
    /// The current position in the run, reported if it panics.
    pub static WHERE: Cell<Where> = const { Cell::new(Where { step: 0, ms: 0, node: u32::MAX }) };
}

/// A position in a run.
#[derive(Clone, Copy, Debug)]
pub struct Where {
    pub step: u64,
    /// Virtual milliseconds since the start.
    pub ms: u64,
    /// The node that is being stepped, or `u32::MAX` if there is none.
    pub node: u32,
}

/// The start of virtual time. It is one day after 0, because many protocols use time 0 to mean "never".
pub const START: Time = Time(86_400_000_000_000);

impl World {
    /// Creates a world that replays the faults of `schedule`, or draws random faults if there is none.
    pub fn new(profile: Profile, schedule: Option<Vec<ScheduledFault>>) -> Self {
        let mut queue = Queue::new(profile.seed);
        let mut random = Random::of(profile.seed, "world");
        for node in 0..profile.nodes {
            queue.after(Span::millis(random.below(300)), Event::Boot { node });
        }
        for client in 0..profile.clients {
            queue.after(Span::millis(random.below(500)), Event::ClientRun { client });
        }
        // The first fault comes while the cluster is still forming.
        queue.last_after(Span::millis(random.below(600)), Event::Fault);
        queue.after(profile.turmoil, Event::HealQuorum);
        Self {
            nodes: (0..profile.nodes).map(|id| Node::new(&profile, id)).collect(),
            network: Network::new(&profile),
            clients: (0..profile.clients).map(|number| Client::new(&profile, number)).collect(),
            wires: Vec::new(),
            transfers: Transfers::default(),
            drills: Drills::default(),
            oracle: Oracle::default(),
            stale_disks: StaleDisks::default(),
            nemesis: Some(match schedule {
                None => Nemesis::new(&profile),
                Some(schedule) => Nemesis::of_schedule(&profile, schedule),
            }),
            phase: Phase::Safety,
            watch: Watch::default(),
            safety: Span(0),
            completed_in_safety: 0,
            trace: Trace::default(),
            events: 0,
            queue,
            random,
            profile,
        }
    }

    /// Runs the seed to completion. Panics if an invariant is violated.
    pub fn run(mut self) -> Summary {
        while let Some(event) = self.queue.next() {
            WHERE.set(Where { step: self.events, ms: self.elapsed().as_millis(), node: u32::MAX });
            self.record(&event);
            if matches!(event, Event::Check) {
                if self.check() {
                    return self.summary();
                }
            } else {
                self.handle(event);
            }
        }
        unreachable!("the check of the end comes again and again")
    }

    fn handle(&mut self, event: Event) {
        let Some(event) = self.defer_if_asleep(event) else { return };
        match event {
            Event::Boot { node } => self.boot(node),
            Event::Run { node, life } => self.run_node(node, life),
            Event::Synced { node, life } => self.synced(node, life),
            Event::LogRead { node, life, ask } => self.log_read(node, life, ask),
            Event::Bulk { node, life } => self.bulk_turn(node, life),
            Event::Transfer { to, to_life, number, frames } => self.transfer(to, to_life, number, frames),
            Event::TransferCut { node, life, number } => self.transfer_cut(node, life, number),
            Event::Opened { at, life, connection } => self.opened(at, life, connection),
            Event::Frame { to, to_life, connection, frame } => {
                self.arrive(to, to_life, Arrived::Frame(connection, frame));
            }
            Event::Lost { at, life, connection } => self.arrive(at, life, Arrived::Lost(connection)),
            Event::UserTimeout { from, connection } => self.network.time_out(&mut self.queue, from, connection),
            Event::DrillTurn { life } => self.drill_turn(life),
            Event::Revert { node } => self.revert(node),
            Event::Fault => self.fault(),
            Event::StrikeElected { node } => self.strike_elected(node),
            Event::HealQuorum if self.has_enough_coverage() => self.heal_quorum(),
            Event::HealQuorum => self.queue.after(COVERAGE_POLL_INTERVAL, event),
            Event::ClientRun { client: number } => {
                let client = &mut self.clients[number as usize];
                if client.next_run.0 <= self.queue.now().0 || client.next_run.0 == u64::MAX {
                    client.next_run = client::machine::Time(u64::MAX);
                    self.client(number, |_, _, _, _| {});
                }
            }
            Event::ClientConnect { client, connection, node } => self.client_connect(client, connection, node),
            Event::ClientFrame { client, connection, frame } => self.client_frame(client, connection, frame),
            Event::ClientReply { client, connection, frame } => {
                self.client(client, |client, now, oracle, wires| client.reply(now, connection, &frame, oracle, wires));
            }
            Event::ClientClosed { client, connection } => self.client_closed(client, connection),
            Event::Check => unreachable!("handled by the caller"),
        }
    }

    fn boot(&mut self, id: u32) {
        stepping(id);
        let (now, healed) = (self.queue.now(), self.is_healed(id));
        let node = &mut self.nodes[id as usize];
        if node.process.is_some() || node.damage.is_off() || (self.phase != Phase::Safety && !healed) {
            return;
        }
        self.examine(id);
        let node = &mut self.nodes[id as usize];
        if node.damage.is_off() {
            return;
        }
        // The power may fail again during log recovery.
        let unlucky = !healed && self.profile.power_cuts && node.random.chance(150);
        if unlucky {
            node.disk.crash_at(node.disk.operations() + 1 + node.random.below(12));
        }
        match node.boot(now, &self.profile) {
            Ok(()) if unlucky => return self.crash(id, true, Span::millis(10)),
            Ok(()) => {}
            Err(error) if unlucky && is_io(&error) => {
                engine::mark!("simulation: power lost during a start");
                return self.crash(id, true, Span::millis(10));
            }
            Err(error) if is_io(&error) && node.disk_is_full => {
                engine::mark!("simulation: no space at a start");
                if healed || node.random.chance(300) {
                    node.empty_disk();
                }
                return self.queue.after(Span::millis(500), Event::Boot { node: id });
            }
            Err(error) if error.exit_code() == exit::REFUSED && node.damage.excuses_refusal() => {
                return self.refused(id)
            }
            Err(error) => violated("a node finds its disk as it left it", id, format!("{error:?}")),
        }
        let node = &mut self.nodes[id as usize];
        node.damage.started(&node.disk);
        self.note_written_pages(id);
        let process = self.nodes[id as usize].process.as_ref().expect("just booted");
        let hard_state = process.writer.wal().meta().hard_state;
        let log = whole_log(&process.log_reader, process.log_base);
        let (base, applied) = (process.log_base.id, process.replica.store().applied());
        let held = Held { first: base.index.0 + 1, entries: log };
        self.oracle.booted(id, hard_state.term.0, hard_state.vote, base, held, applied);
        self.check_state(id);
        self.wake(id, now);
    }

    /// Ensures that the node runs at `time` or earlier, or as soon as its pause is over.
    pub fn wake(&mut self, id: u32, time: Time) {
        let node = &mut self.nodes[id as usize];
        let time = time.max(node.paused_until).max(self.queue.now());
        let Some(process) = &mut node.process else { return };
        if time < process.next_run && time != Time::NEVER {
            process.next_run = time;
            if !process.queued_runs.contains(&time) {
                process.queued_runs.push(time);
                self.queue.at(time, Event::Run { node: id, life: node.life });
            }
        }
    }

    pub fn input(&mut self, id: u32, input: Input) {
        let life = self.nodes[id as usize].life;
        self.arrive(id, life, Arrived::Input(input));
    }

    /// Asks a node to transfer leadership, as it does before a shutdown or at an operator's request (C-39).
    pub fn hand_over(&mut self, id: u32) {
        let now = self.queue.now();
        let node = &mut self.nodes[id as usize];
        let local = node.local(now);
        if let Some(process) = &mut node.process {
            process.replica.hand_over(local);
            self.note_creation(id);
            self.wake(id, now + Span(1));
        }
    }

    /// Submits an operator's membership change to the leader. See [`crate::schedule::FaultAction::Change`] for the values of `action`.
    pub fn change_members(&mut self, id: u32, action: u64) {
        if action == 3 {
            return self.find_lost_disk();
        }
        let now = self.queue.now();
        // Removing a node just after another has lost its disk would lose the majority.
        let others_are_whole = (0..self.profile.nodes).all(|other| other == id || !self.has_lost_disk(other));
        let leads = |node: &&mut Node| {
            let raft = node.process.as_ref().and_then(|process| process.replica.raft());
            raft.is_some_and(raft::Raft::is_leader)
        };
        let Some(leader) = self.nodes.iter_mut().find(leads) else { return };
        let (local, own) = (leader.local(now), leader.id);
        let process = leader.process.as_mut().expect("it leads");
        let known = process.replica.raft().expect("it leads").configuration().clone();
        let member = known.member(NodeId(id));
        let change = match (action, member) {
            (0, _) => {
                let waiting = process.replica.published().membership(local).waiting;
                let waiting = waiting.into_iter().find(|node| node.member.id == NodeId(id));
                // The operator supplies the node's correct address.
                let found = waiting.map(|node| Member { incarnation: node.member.incarnation, ..node::member(id) });
                found.map(|member| MemberChange::Admit { member, is_to_vote: true })
            }
            (1, Some(member)) if known.voters.len() >= 3 && others_are_whole => {
                Some(MemberChange::Remove { node: member.id, incarnation: member.incarnation })
            }
            (2, Some(member)) => {
                let to = if member.peer_address == moved(id).peer_address { node::member(id) } else { moved(id) };
                Some(MemberChange::Move { member: Member { incarnation: member.incarnation, ..to } })
            }
            _ => None,
        };
        if let Some(change) = change {
            let is_made = process.replica.change_members(local, &Change { change, is_rehearsal: false }).is_ok();
            if is_made {
                engine::mark!("simulation: members changed");
            }
            self.note_creation(own);
            self.wake(own, now + Span(1));
        }
    }

    /// Reports the disk's free-space level to the replica, as the bulk worker would.
    pub fn report_free_space(&mut self, id: u32) {
        if let Some(process) = self.nodes[id as usize].process.as_ref() {
            process.preparer.try_again();
            process.preparer.set_disk_short(self.nodes[id as usize].capacity != Capacity::Enough);
        }
        self.input(id, Input::Capacity(self.nodes[id as usize].capacity));
    }

    /// Runs one iteration of a raft thread: all input, then the timers, then the effects.
    fn run_node(&mut self, id: u32, life: u32) {
        stepping(id);
        let now = self.queue.now();
        let node = &mut self.nodes[id as usize];
        let wall_clock = node.wall_clock(now);
        if node.life != life || node.process.is_none() {
            return;
        }
        node.process.as_mut().expect("just seen").queued_runs.retain(|queued| *queued != now);
        if now < node.paused_until {
            node.process.as_mut().expect("just seen").next_run = Time::NEVER;
            return self.wake(id, node_paused_until(&self.nodes, id));
        }
        let local = node.local(now);
        let process = node.process.as_mut().expect("just seen");
        if process.next_run != now {
            return;
        }
        process.next_run = Time::NEVER;
        process.replica.set_wall_clock(local, wall_clock);
        let inbox = std::mem::take(&mut process.inbox);
        for arrived in inbox {
            self.take_arrived(id, local, arrived);
        }
        self.run_links(id, local);
        let process = self.nodes[id as usize].process.as_mut().expect("still there");
        process.memory.run(local, self.phase == Phase::Safety, &mut process.replica);
        process.replica.step(local, Input::Tick);
        process.connections.run_local_clients(local, id, self.phase == Phase::Safety, &mut self.oracle);
        let mut outgoing = Vec::new();
        for request in process.connections.turn(local, &mut outgoing) {
            process.replica.step(local, Input::Request(request));
        }
        for outgoing in outgoing {
            self.send_reply(id, outgoing);
        }
        self.take_effects(id);
        let node = &self.nodes[id as usize];
        let Some(process) = &node.process else { return };
        let deadlines = [process.connections.next_deadline(), process.links.next_deadline()];
        let deadline = deadlines.into_iter().fold(process.replica.next_deadline(), Time::min);
        let deadline = node.global(deadline);
        self.wake(id, if deadline == Time::NEVER { deadline } else { deadline.max(now + Span(1)) });
    }

    fn take_effects(&mut self, id: u32) {
        let now = self.queue.now();
        let local = self.nodes[id as usize].local(now);
        for turn in 0.. {
            assert!(turn < 10_000, "effects come to an end");
            let process = self.nodes[id as usize].process.as_mut().expect("it runs");
            let mut effects = std::mem::take(&mut process.effects);
            process.replica.effects(local, &mut effects);
            if let Some(Stop { mark: Some(mark @ (Mark::Removed | Mark::Replaced)), text, .. }) = &effects.stop {
                let own = self.nodes[id as usize].incarnation().expect("it runs");
                let members = self.oracle.configuration();
                if !members.as_ref().is_some_and(|members| members.has_removed(NodeId(id), own)) {
                    violated("C-35: only who was removed is told so", id, format!("{own:?} {members:?}: {text}"));
                }
                engine::mark!("simulation: removed");
                let back_after = Span::millis(self.random.between(10, 5_000));
                let former = self.former(id).filter(|_| *mark == Mark::Replaced);
                self.start_anew(id, back_after);
                self.nodes[id as usize].former = former;
                return;
            }
            if let Some(Stop { exit_code: exit::REFUSED, mark: Some(Mark::Stale | Mark::ShortLog), text }) =
                &effects.stop
            {
                // C-38: the node was notified that its disk is stale.
                if self.nodes[id as usize].damage.out != Some(Out::Forgetful) {
                    violated("C-38: only an old disk is refused as one", id, text.clone());
                }
                engine::mark!("simulation: an old disk is refused");
                self.crash(id, false, Span::ZERO);
                self.nodes[id as usize].damage.out = Some(Out::Off);
                return;
            }
            if let (Some(Stop { mark: Some(Mark::Reload), .. }), true) = (&effects.stop, self.profile.scarce_memory) {
                // The process replaces itself, and loads the snapshot that it has stored (C-5).
                engine::mark!("simulation: restarted to load a snapshot");
                let back_after = Span::millis(self.random.between(1, 100));
                self.crash(id, false, back_after);
                return;
            }
            if let (Some(_), true) = (&effects.stop, self.profile.beyond) {
                engine::mark!("simulation: stopped beyond the promise");
                self.crash(id, false, Span::ZERO);
                self.nodes[id as usize].damage.out = Some(Out::Off);
                return;
            }
            if let Some(stop) = &effects.stop {
                violated("no node reaches an impossible state", id, format!("exit {}: {}", stop.exit_code, stop.text));
            }
            if crate::verbose() {
                effects.warnings.iter().for_each(|warning| println!("             node {id} warns: {warning}"));
            }
            self.note_creation(id);
            if let Some(append) = effects.append.take() {
                self.nodes[id as usize].damage.is_covered_once |= append.base.is_some();
                self.oracle.appended(id, &append);
                self.append(id, append);
            }
            self.observe(id);
            self.check_recorded_starts(id, effects.seen.as_deref());
            for message in effects.messages.drain(..) {
                match message {
                    PeerMessage::Envelope(envelope) => self.send(envelope),
                    PeerMessage::Control { to, message } => self.transmit(id, to, |out| message.encode(out)),
                }
            }
            let process = self.nodes[id as usize].process.as_mut().expect("it runs");
            let mut outgoing = Vec::new();
            process.connections.complete(effects.completions.drain(..), &mut outgoing);
            for outgoing in outgoing {
                self.send_reply(id, outgoing);
            }
            for ask in effects.read_log.drain(..) {
                let delay = Span::micros(self.random.between(10, 2_000));
                let life = self.nodes[id as usize].life;
                self.queue.after(delay, Event::LogRead { node: id, life, ask });
            }
            self.hand_to_bulk(id, &mut effects);
            if let Some(seen) = effects.seen.take() {
                self.nodes[id as usize].process.as_mut().expect("it runs").starts.remember(seen);
            }
            if let Some(members) = effects.members.take() {
                let process = self.nodes[id as usize].process.as_mut().expect("it runs");
                process.links.set_members(local, &members);
            }
            for peer in effects.disconnect.drain(..) {
                self.disconnect(id, local, peer);
            }
            let more = effects.more;
            self.nodes[id as usize].process.as_mut().expect("it runs").effects = effects;
            if !more {
                break;
            }
        }
        // Completed requests have returned their credits, so more requests can be read.
        let process = self.nodes[id as usize].process.as_mut().expect("it runs");
        if process.connections.wants_turn() {
            self.wake(id, now + Span(1_000));
        }
    }

    fn observe(&mut self, id: u32) {
        let process = self.nodes[id as usize].process.as_ref().expect("it runs");
        let (before, leaders) = (self.oracle.commit_index(), self.oracle.leaders());
        if let Some(raft) = process.replica.raft() {
            self.oracle.observe(id, raft, process.replica.store().applied());
        }
        self.oracle.shed = self.oracle.shed.max(crate::memory::shed(process.replica.store()));
        if self.oracle.leaders() > leaders {
            if let Some(delay) = self.nemesis.as_mut().and_then(Nemesis::elected) {
                self.queue.last_after(delay, Event::StrikeElected { node: id });
            }
        }
        let after = self.oracle.commit_index();
        if after > before {
            let process = self.nodes[id as usize].process.as_ref().expect("it runs");
            self.oracle
                .formed
                .get_or_insert_with(|| process.writer.wal().meta().identity.clone().expect("who commits has one"));
        }
        self.note_replaced(id);
        self.check_log_time(id, before, after);
        self.check_leadership(id);
        self.check_read_leases();
        self.check_bounds(id);
        if after > before && self.random.chance(STATES_COMPARED) {
            self.check_state(id);
        }
        if after > before && self.random.chance(3) {
            self.check_durable(id, after);
        }
    }

    fn append(&mut self, id: u32, append: raft::Append) {
        let node = &mut self.nodes[id as usize];
        let process = node.process.as_mut().expect("it runs");
        process.appends.push_back(append);
        self.start_sync(id);
    }

    /// Starts a sync of the queued appends, unless the wal thread is busy.
    fn start_sync(&mut self, id: u32) {
        let healed = self.is_healed(id);
        let node = &mut self.nodes[id as usize];
        let time = node.sync_time(&self.profile, healed);
        let life = node.life;
        let Some(process) = &mut node.process else { return };
        if process.group.is_empty() && !process.appends.is_empty() {
            match process.join_group() {
                Ok(()) => {}
                // The append replaces entries, and the data before them is corrupt. The process exits when this sync completes.
                Err(error) if node.damage.harmed && error.exit_code() == exit::REFUSED => {
                    engine::mark!("simulation: rot found by a read");
                }
                Err(error) => violated("what is queued fits the log", id, error),
            }
            self.queue.after(time, Event::Synced { node: id, life });
            self.note_writing(id);
        }
    }

    fn synced(&mut self, id: u32, life: u32) {
        stepping(id);
        let node = &mut self.nodes[id as usize];
        if node.life != life || node.process.is_none() {
            return;
        }
        let until = node.paused_until.max(node.disk_hangs_until);
        if self.queue.now() < until {
            return self.queue.at(until, Event::Synced { node: id, life });
        }
        if let Some(back_after) = node.power_goes_in_sync.take() {
            return self.crash(id, true, back_after);
        }
        let process = node.process.as_mut().expect("just seen");
        let is_quiet = self.random.chance(300);
        let steps = self.random.below(4);
        match process.commit_group(is_quiet).and_then(|()| process.prepare_segment(steps)) {
            Ok(()) => {}
            Err(error) if error.is_no_space() && node.disk_is_full => {
                engine::mark!("simulation: no space for the log");
                // C-41: the disk is full, so the appends wait and more join them. Segments covered by snapshots are removed. Sometimes space
                // is freed.
                let joined = process.writer.free_space().and_then(|()| process.join_group());
                match joined {
                    Err(WalError::Disk(_)) if node.disk_fails => return self.crash(id, false, Span::millis(100)),
                    Err(error) if !error.is_no_space() => violated("a full disk harms no log", id, error),
                    _ => {}
                }
                if node.random.chance(20) {
                    node.empty_disk();
                    self.report_free_space(id);
                }
                return self.queue.after(Span::millis(100), Event::Synced { node: id, life });
            }
            // C-6: a failed sync stops the process, and the next process must not trust the page cache.
            Err(WalError::Disk(_)) if node.disk_fails => {
                engine::mark!("simulation: sync failed");
                return self.crash(id, false, Span::millis(100));
            }
            // The wal read corrupt data, during this commit or earlier.
            Err(error) if node.damage.harmed && (error.exit_code() == 78 || matches!(error, WalError::Poisoned)) => {
                return self.crash(id, false, Span::millis(100));
            }
            Err(error) => violated("a healthy disk takes what it is given", id, error),
        }
        let group = std::mem::take(&mut process.group);
        self.note_written_pages(id);
        self.note_written(id);
        for append in group {
            self.oracle.persisted(id, &append);
            for envelope in append.waiting {
                self.send(envelope);
            }
            self.input(id, Input::Persisted { sequence: append.sequence, queue_us: 0, sync_us: 0 });
        }
        self.start_sync(id);
    }

    fn log_read(&mut self, id: u32, life: u32, ask: raft::ReadLog) {
        stepping(id);
        let node = &self.nodes[id as usize];
        let Some(process) = node.process.as_ref().filter(|_| node.life == life) else { return };
        match log_reads::read(&process.log_reader, ask) {
            Ok(read) => self.input(id, Input::LogRead(read)),
            Err(error) if node.damage.harmed && error.exit_code() == 78 => {
                engine::mark!("simulation: rot found by a read");
                self.crash(id, false, Span::millis(100));
            }
            Err(error) => violated("a healthy disk can be read", id, error),
        }
    }

    fn send(&mut self, envelope: Envelope) {
        if crate::verbose() {
            let Envelope { from, to, term, message, .. } = &envelope;
            println!("             {from} -> {to} in term {term}: {}", brief(message));
        }
        self.oracle.sent(&envelope);
        self.check_promise(&envelope);
        self.check_lease_promise(&envelope);
        if self.random.chance(PROMISES_ON_DISK) {
            self.check_promise_on_disk(&envelope);
        }
        self.transmit(envelope.from.0, envelope.to, |out| envelope.encode(out));
    }

    fn fault(&mut self) {
        if self.phase != Phase::Safety {
            return;
        }
        let mut nemesis = self.nemesis.take().expect("it is only away while it acts");
        let pause = nemesis.strike(self);
        self.nemesis = Some(nemesis);
        self.queue.last_after(pause, Event::Fault);
    }

    fn strike_elected(&mut self, node: u32) {
        if self.phase != Phase::Safety {
            return;
        }
        let mut nemesis = self.nemesis.take().expect("it is only away while it acts");
        nemesis.strike_elected(node, self);
        self.nemesis = Some(nemesis);
    }

    /// Stops a node's process, by a power cut if `power` and by a kill otherwise. The node restarts after `back_after`.
    pub fn crash(&mut self, id: u32, power: bool, back_after: Span) {
        self.end_drill_of(id);
        self.note_written(id);
        let node = &mut self.nodes[id as usize];
        if power {
            node.cut_power(node.local(self.queue.now()));
        } else {
            node.kill();
        }
        if std::mem::take(&mut node.disk_fails) {
            node.disk.fail_sync(u64::MAX); // Disarms the pending sync failure.
        }
        (node.paused_until, node.disk_hangs_until) = (Time(0), Time(0));
        self.note_written_pages(id);
        self.network.close_all_of(&mut self.queue, id, power);
        self.end_transfers_of(id, Span::millis(if power { 3_000 } else { 1 }));
        let mut wires = std::mem::take(&mut self.wires);
        for wire in wires.iter().filter(|wire| wire.node == id) {
            let delay = Span(self.random.around(self.profile.delay.0) + if power { 1_500_000_000 } else { 0 });
            let (client, connection) = (wire.client, wire.connection);
            self.queue.after(delay, Event::ClientClosed { client, connection });
        }
        wires.retain(|wire| wire.node != id);
        self.wires = wires;
        self.queue.after(back_after, Event::Boot { node: id });
    }

    /// Closes all client connections to a node.
    pub fn reset_clients_of(&mut self, id: u32) {
        let wires: Vec<(u32, ClientConnection)> =
            self.wires.iter().filter(|wire| wire.node == id).map(|wire| (wire.client, wire.connection)).collect();
        for (client, connection) in wires {
            let delay = Span(self.random.around(self.profile.delay.0));
            self.queue.after(delay, Event::ClientClosed { client, connection });
        }
    }

    /// Virtual time since the start.
    pub fn elapsed(&self) -> Span {
        self.queue.now().since(START)
    }

    fn record(&mut self, event: &Event) {
        self.events += 1;
        self.check_no_busy_loop();
        let now = self.queue.now().0;
        if crate::verbose() {
            let ms = now.saturating_sub(START.0) as f64 / 1e6;
            match event {
                Event::Frame { to, connection, .. } => println!("{ms:>12.3} ms {to} hears, connection {connection}"),
                other => println!("{ms:>12.3} ms {other:?}"),
            }
        }
        self.trace.fold(now);
        self.trace.event(event);
    }
}

/// Formats a message without the bodies of its entries.
fn brief(message: &Message) -> String {
    let Message::AppendEntries(append) = message else { return format!("{message:?}") };
    let last = append.entries.last().map(|entry| entry.header.id);
    let AppendEntries { round, heartbeat, previous, commit, .. } = append;
    format!("AppendEntries round {round} heartbeat {heartbeat} {previous:?}..{last:?} commit {commit}")
}

/// Rate (per mille) of messages that are checked against the disk state after a simulated power cut.
const PROMISES_ON_DISK: u64 = 2;

/// How often (per mille) a node's state is compared with the log after a step that commits entries.
const STATES_COMPARED: u64 = 10;

/// Attributes any subsequent panic to this node.
pub fn stepping(node: u32) {
    WHERE.set(Where { node, ..WHERE.get() });
}

fn node_paused_until(nodes: &[Node], id: u32) -> Time {
    nodes[id as usize].paused_until
}
