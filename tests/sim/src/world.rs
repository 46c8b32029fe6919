//! The simulated world of one seed: nodes, connections, clients and faults, on one thread and in virtual time.

use std::cell::Cell;
use std::hash::Hash;

use base::time::{Span, Time};
use engine::replica::{Change, Effects, Input, MemberChange};
use protocol::NodeId;
use protocol::format::Member;
use protocol::message::Capacity;

use crate::clients::Client;
use crate::deployment::{Deployer, Observed};
use crate::drills::Drills;
use crate::nemesis::Nemesis;
use crate::network::{ConnectionNumber, Network, Packet, Thread};
use crate::node::{self, Node, Process, moved};
use crate::oracle::Oracle;
use crate::pair::{PairEvent, PairSimulation};
use crate::peers::Arrived;
use crate::phases::{COVERAGE_POLL_INTERVAL, Phase};
use crate::profile::Profile;
use crate::promises::Watch;
use crate::queue::Queue;
use crate::random::Random;
use crate::runs::Summary;
use crate::schedule::{MemberOperation, ScheduledFault};
use crate::slowness::{self, Slowness};
use crate::stale_disks::StaleDisks;
use crate::succession::Troubled;
use crate::trace::Trace;
use crate::wires::{ClientEvent, ClientWire};

/// An event in the simulation's queue.
#[derive(Debug, Hash)]
pub enum Event {
    Boot {
        node: u32,
    },
    /// An event for the node's process of generation `life`. It is dropped if that process has ended.
    Process {
        node: u32,
        life: u32,
        event: ProcessEvent,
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
    /// Changes the lasting slowness, and checks the progress during it.
    Slowness,
    HealQuorum,
    Client(u32, ClientEvent),
    Check,
    /// Keeps a lasting trouble up, and counts the elections.
    Trouble,
    Pair(PairEvent),
}

#[derive(Debug, Hash)]
pub enum ProcessEvent {
    /// Runs one iteration of the raft thread.
    Run,
    Synced,
    LogRead(raft::LogReadRequest),
    /// Runs one iteration of the bulk worker.
    Bulk,
    Packet(Thread, ConnectionNumber, Packet),
}

pub struct World {
    pub profile: Profile,
    pub queue: Queue<Event>,
    pub nodes: Vec<Node>,
    pub network: Network,
    pub clients: Vec<Client>,
    pub wires: Vec<ClientWire>,
    pub deployer: Deployer,
    pub observed: Observed,
    pub drills: Drills,
    pub oracle: Oracle,
    pub slowness: Slowness,
    pub troubled: Option<Troubled>,
    pub pair: PairSimulation,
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
    /// Reused by all raft threads.
    pub effects: Effects,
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
            queue.after(Span::millis(random.below(500)), Event::Client(client, ClientEvent::Run));
        }
        // The first fault comes while the cluster is still forming.
        queue.last_after(Span::millis(random.below(600)), Event::Fault);
        if profile.has_slowness() {
            queue.after(slowness::BEGINS, Event::Slowness);
        }
        if profile.preferred > 0 {
            queue.after(slowness::BEGINS, Event::Trouble);
        }
        if profile.pair {
            queue.after(Span::ZERO, Event::Pair(PairEvent::Poll));
        }
        if profile.deploys {
            queue.after(Span::ZERO, Event::Check);
        } else {
            queue.after(profile.turmoil, Event::HealQuorum);
        }
        Self {
            nodes: (0..profile.nodes).map(|id| Node::new(&profile, id)).collect(),
            network: Network::new(&profile),
            clients: (0..profile.clients).map(|number| Client::new(&profile, number)).collect(),
            wires: Vec::new(),
            deployer: Deployer::default(),
            observed: Observed::default(),
            drills: Drills::default(),
            oracle: Oracle::default(),
            slowness: Slowness::default(),
            troubled: None,
            pair: PairSimulation::new(&profile),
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
            effects: Effects::default(),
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

    pub fn handle(&mut self, event: Event) {
        match event {
            Event::Boot { node } => self.boot(node),
            Event::Process { node, life, event } if self.runs(node, life) => self.handle_in_process(node, event),
            Event::Process { .. } => {}
            Event::UserTimeout { from, connection } => self.network.time_out(&mut self.queue, from, connection),
            Event::DrillTurn { life } => self.drill_turn(life),
            Event::Revert { node } => self.revert(node),
            Event::Fault => self.fault(),
            Event::StrikeElected { node } => self.strike_elected(node),
            Event::Slowness => self.poll_slowness(),
            Event::Trouble => self.poll_trouble(),
            Event::Pair(event) => self.handle_pair(event),
            Event::HealQuorum if self.has_enough_coverage() => self.heal_quorum(),
            Event::HealQuorum => self.queue.after(COVERAGE_POLL_INTERVAL, event),
            Event::Client(client, event) => self.handle_for_client(client, event),
            Event::Check => unreachable!("handled by the caller"),
        }
    }

    fn handle_in_process(&mut self, id: u32, event: ProcessEvent) {
        stepping(id);
        match event {
            ProcessEvent::Run => self.run_node(id),
            ProcessEvent::Synced => self.synced(id),
            ProcessEvent::LogRead(wanted) => self.log_read(id, wanted),
            ProcessEvent::Bulk => self.bulk_turn(id),
            ProcessEvent::Packet(Thread::Raft, connection, packet) => {
                self.arrive(id, Arrived::Packet(connection, packet))
            }
            ProcessEvent::Packet(Thread::Bulk, connection, packet) => self.take_transfer_packet(id, connection, packet),
        }
    }

    /// Schedules an event for the node's current process.
    pub fn schedule(&mut self, id: u32, time: Time, event: ProcessEvent) {
        let life = self.nodes[id as usize].life;
        self.queue.at(time, Event::Process { node: id, life, event });
    }

    /// Returns the node with this number in the network. The number after the last node is the process that runs on a
    /// copied disk.
    pub fn machine(&mut self, id: u32) -> Option<&mut Node> {
        self.nodes.get_mut(id as usize).or(self.drills.copy_mut())
    }

    /// Returns the process of a node that is known to be running.
    pub fn process(&mut self, id: u32) -> &mut Process {
        self.machine(id).and_then(|node| node.process.as_mut()).expect("it runs")
    }

    pub fn runs(&mut self, id: u32, life: u32) -> bool {
        self.machine(id).is_some_and(|node| node.life == life && node.process.is_some())
    }

    /// Passes an input to the node's raft thread, if the node is running.
    pub fn input(&mut self, id: u32, input: Input) {
        if self.nodes[id as usize].process.is_some() {
            self.arrive(id, Arrived::Input(input));
        }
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

    /// Submits an operator's membership change to the leader.
    pub fn change_members(&mut self, id: u32, operation: MemberOperation) {
        let now = self.queue.now();
        // A change of the voters disarms a pair, which then depends on both disks (C-386).
        if self.profile.pair && self.nodes.iter().any(|node| node.damage.harmed) {
            return;
        }
        // Removing a node just after another has lost its disk would lose the majority.
        let others_are_whole = (0..self.profile.nodes).all(|other| other == id || !self.has_lost_disk(other));
        let Some(leader) = self.nodes.iter_mut().find(|node| node.leads()) else { return };
        let (local, own) = (leader.local(now), leader.id);
        let process = leader.process.as_mut().expect("it leads");
        let known = process.replica.raft().expect("it leads").configuration().clone();
        let member = known.member(NodeId(id));
        let change = match (operation, member) {
            (MemberOperation::Admit, _) => {
                let waiting = process.replica.published().membership(local).waiting;
                let waiting = waiting.into_iter().find(|node| node.member.id == NodeId(id));
                // The operator supplies the node's correct address.
                let found = waiting.map(|node| Member { incarnation: node.member.incarnation, ..node::member(id) });
                found.map(|member| MemberChange::Admit { member, is_to_vote: true })
            }
            (MemberOperation::Remove, Some(member)) if known.voters.len() >= 3 && others_are_whole => {
                Some(MemberChange::Remove { node: member.id, incarnation: member.incarnation })
            }
            (MemberOperation::Move, Some(member)) => {
                let to = if member.peer_address == moved(id).peer_address { node::member(id) } else { moved(id) };
                Some(MemberChange::Move { member: Member { incarnation: member.incarnation, ..to } })
            }
            _ => None,
        };
        if let Some(change) = change {
            let is_made = process.replica.change_members(local, &Change { change, is_rehearsal: false }).is_ok();
            if is_made {
                base::mark!("simulation: members changed");
            }
            self.note_creation(own);
            self.wake(own, now + Span(1));
        }
    }

    /// Reports the lower of the capacity that a fault has set, and the one that the bulk worker has last measured.
    pub fn report_free_space(&mut self, id: u32) {
        let node = &self.nodes[id as usize];
        let measured = node.process.as_ref().map(|process| process.bulk.keeper.report().plan.capacity);
        self.input(id, Input::Capacity(node.capacity.lower(measured.unwrap_or(Capacity::Enough))));
    }

    fn fault(&mut self) {
        // A deployment has faults again in its next step.
        if self.phase != Phase::Safety {
            return self.queue.last_after(self.profile.fault_every, Event::Fault);
        }
        let pause = self.with_nemesis(Nemesis::strike);
        self.queue.last_after(pause, Event::Fault);
    }

    pub fn with_nemesis<T>(&mut self, act: impl FnOnce(&mut Nemesis, &mut World) -> T) -> T {
        let mut nemesis = self.nemesis.take().expect("it is only away while it acts");
        let result = act(&mut nemesis, self);
        self.nemesis = Some(nemesis);
        result
    }

    /// Lets the nemesis hit a node that has just been elected.
    pub fn note_election(&mut self, node: u32) {
        if let Some(delay) = self.nemesis.as_mut().and_then(Nemesis::elected) {
            self.queue.last_after(delay, Event::StrikeElected { node });
        }
    }

    fn strike_elected(&mut self, node: u32) {
        if self.phase == Phase::Safety {
            self.with_nemesis(|nemesis, world| nemesis.strike_elected(node, world));
        }
    }

    /// Virtual time since the start.
    pub fn elapsed(&self) -> Span {
        self.queue.now().since(START)
    }

    fn record(&mut self, event: &Event) {
        self.events += 1;
        self.check_no_busy_loop();
        self.log(|| match event {
            Event::Process {
                node,
                event: ProcessEvent::Packet(_, connection, Packet::Frames(_) | Packet::Part(_)),
                ..
            } => {
                format!("node {node} receives on connection {connection}")
            }
            other => format!("{other:?}"),
        });
        (self.queue.now().0, event).hash(&mut self.trace);
    }

    /// Prints a line in a verbose run.
    pub fn log(&self, line: impl FnOnce() -> String) {
        if crate::verbose() {
            println!("{:>12.3} ms {}", self.elapsed().0 as f64 / 1e6, line());
        }
    }
}

/// Attributes any subsequent panic to this node.
pub fn stepping(node: u32) {
    WHERE.set(Where { node, ..WHERE.get() });
}
