//! The nemesis, which decides which faults are injected and when.

use std::collections::{BTreeSet, VecDeque};

use base::time::Span;

use crate::profile::{KEEP_ALIVE_WAIT, Profile};
use crate::random::Random;
use crate::schedule::{FaultAction, MemberOperation, ScheduledFault, record};
use crate::world::{START, World};

/// Disk damage starts after this percentage of the fault phase.
const DAMAGE_AFTER_PERCENT: u64 = 50;

pub struct Nemesis {
    profile: Profile,
    random: Random,
    faults: Vec<Fault>,
    /// Number of upcoming leaders that will be hit by a fault as soon as they are elected.
    chased: u32,
    /// A recorded schedule to replay instead of drawing faults.
    schedule: Option<VecDeque<ScheduledFault>>,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    PowerCut,
    AllAtOnce,
    Outage,
    Partition,
    Heal,
    Pause,
    Reset,
    CutOff,
    Chase,
    ClockJump,
    HandOver,
    FailedSync,
    HungDisk,
    FullDisk,
    Rot,
    Misdirect,
    Wipe,
    OldDisk,
    Revert,
    Drill,
    BeginCopy,
    PutCopiesBack,
    Freeze,
    Change,
    Mislead,
}

impl Nemesis {
    pub fn new(profile: &Profile) -> Self {
        let classes = [
            (profile.kills, Fault::Kill),
            (profile.power_cuts, Fault::PowerCut),
            (profile.all_at_once, Fault::AllAtOnce),
            (profile.partitions, Fault::Partition),
            (profile.partitions, Fault::Heal),
            (profile.pauses, Fault::Pause),
            (profile.resets, Fault::Reset),
            (profile.resets, Fault::CutOff),
            (profile.chases, Fault::Chase),
            (profile.clock_jumps, Fault::ClockJump),
            (profile.chases, Fault::HandOver),
            (profile.failed_syncs, Fault::FailedSync),
            (profile.hung_disks, Fault::HungDisk),
            (profile.full_disks, Fault::FullDisk),
            (profile.rot, Fault::Rot),
            (profile.misdirected, Fault::Misdirect),
            (profile.wipes, Fault::Wipe),
            (profile.old_disks, Fault::OldDisk),
            (profile.reverts, Fault::Revert),
            (profile.drills, Fault::Drill),
            (profile.file_copies, Fault::BeginCopy),
            (profile.file_copies, Fault::BeginCopy),
            (profile.file_copies, Fault::PutCopiesBack),
            (profile.frozen_leaders, Fault::Freeze),
            (profile.outages, Fault::Outage),
            (profile.outages, Fault::Outage),
            (profile.outages, Fault::Outage),
            (profile.changes, Fault::Change),
            (profile.changes, Fault::Change),
            (profile.changes, Fault::Change),
            (profile.changes && profile.wipes, Fault::Wipe),
            (profile.deploys, Fault::Mislead),
            (profile.deploys, Fault::Mislead),
            (profile.deploys, Fault::Mislead),
        ];
        let faults = classes.into_iter().filter(|(on, _)| *on).map(|(_, fault)| fault).collect();
        Self {
            profile: profile.clone(),
            random: Random::of(profile.seed, "nemesis"),
            faults,
            chased: 0,
            schedule: None,
        }
    }

    /// Creates a nemesis that injects exactly the faults of `schedule`.
    pub fn of_schedule(profile: &Profile, schedule: Vec<ScheduledFault>) -> Self {
        Self { schedule: Some(schedule.into()), ..Self::new(profile) }
    }

    /// Injects one random fault, or the scheduled faults that are due. Returns the delay until the next call.
    pub fn strike(&mut self, world: &mut World) -> Span {
        let now = world.queue.now().since(START);
        if let Some(schedule) = &mut self.schedule {
            while schedule.front().is_some_and(|fault| fault.at <= now) {
                let due = schedule.pop_front().expect("looked at");
                due.inject(world);
                record(due);
            }
            return schedule.front().map_or(self.profile.turmoil, |next| Span(next.at.0 - now.0));
        }
        if !self.faults.is_empty() {
            let fault = self.random.pick(&self.faults.clone());
            let node = self.victim(world);
            self.inject(fault, node, world);
        }
        Span(1_000_000 + self.random.around(self.profile.fault_every.0))
    }

    /// Notes that a leader was elected. Returns the delay after which to hit it with a fault, if new leaders are being targeted.
    pub fn elected(&mut self) -> Option<Span> {
        self.chased = self.chased.checked_sub(1)?;
        // The fault may interrupt any of a leader's first steps: the delay ranges from less than a message delay to more than a heartbeat.
        let scale = 1_000 << self.random.between(4, 17);
        Some(Span(self.random.around(scale)))
    }

    /// Hits a newly elected leader with one of the enabled faults that can end its term.
    pub fn strike_elected(&mut self, node: u32, world: &mut World) {
        let ends_a_term = |fault: &Fault| {
            use Fault::{CutOff, HandOver, HungDisk, Kill, Partition, Pause, PowerCut};
            matches!(fault, CutOff | HandOver | HungDisk | Kill | Partition | Pause | PowerCut)
        };
        let faults: Vec<Fault> = self.faults.iter().copied().filter(ends_a_term).collect();
        if !faults.is_empty() {
            let fault = self.random.pick(&faults);
            self.inject(fault, node, world);
        }
    }

    /// Damages a disk in one of the enabled ways. A replayed schedule has that fault already.
    pub fn strike_disk(&mut self, world: &mut World) {
        let damages = |fault: &Fault| matches!(fault, Fault::Rot | Fault::Misdirect) && self.schedule.is_none();
        let faults: Vec<Fault> = self.faults.iter().copied().filter(damages).collect();
        if !faults.is_empty() {
            let fault = self.random.pick(&faults);
            self.inject(fault, 0, world);
        }
    }

    fn inject(&mut self, fault: Fault, node: u32, world: &mut World) {
        let at = world.elapsed();
        for (node, action) in self.actions(fault, node, world) {
            let fault = ScheduledFault { at, node, action };
            world.log(|| format!("fault: {fault}"));
            fault.inject(world);
            record(fault);
        }
    }

    /// Draws the actions of a fault, each with its node. Most faults are one action at the victim `node`.
    fn actions(&mut self, fault: Fault, node: u32, world: &World) -> Vec<(u32, FaultAction)> {
        let back_after = Span::millis(self.random.pick(&[1, 100, 700, 3_000]));
        let nodes = self.profile.nodes;
        let action = match fault {
            Fault::Kill => FaultAction::Kill { back_after },
            Fault::PowerCut if self.random.chance(500) => FaultAction::PowerCut { back_after },
            Fault::PowerCut => FaultAction::PowerCutInSync { back_after },
            Fault::AllAtOnce => {
                let power = self.profile.power_cuts;
                return (0..nodes).map(|node| (node, crash(power, Span::millis(self.random.below(500))))).collect();
            }
            Fault::Outage => {
                let least_ms = self.random.between(3_000, 7_000);
                let mut back_after = || Span::millis(least_ms + self.random.below(500));
                let crashes =
                    Vec::from_iter((0..nodes).map(|node| (node, crash(self.profile.power_cuts, back_after()))));
                return [crashes, self.actions(Fault::ClockJump, node, world)].concat();
            }
            Fault::Partition => {
                let blocked = self.blocked(node);
                let mut actions = Vec::new();
                // Either both ends notice the partition at once, or neither does until a timeout.
                if self.random.chance(500) {
                    actions.extend(blocked.iter().map(|(from, to)| (*from, FaultAction::Close { peer: *to })));
                }
                actions.push((node, FaultAction::Block(blocked)));
                return actions;
            }
            // The peers notice, but the clients do not and keep sending requests during the election (C-15, C-18).
            Fault::CutOff if self.random.chance(500) => {
                return vec![(node, FaultAction::CloseAll), (node, FaultAction::Block(links_of(node, nodes)))];
            }
            Fault::CutOff => FaultAction::CloseAll,
            Fault::Heal => FaultAction::Block(BTreeSet::new()),
            Fault::Chase => {
                self.chased = self.random.pick(&[1, 3, 10]);
                return Vec::new();
            }
            Fault::Pause => FaultAction::Pause(Span::millis(self.random.pick(&[5, 200, 1_000, 4_000]))),
            Fault::Reset => match self.random.below(u64::from(nodes)) as u32 {
                peer if peer == node => FaultAction::ResetClients,
                peer => FaultAction::Close { peer },
            },
            Fault::FailedSync if world.nodes[node as usize].process.is_none() => return Vec::new(),
            Fault::FailedSync => FaultAction::FailSync { nth: self.random.between(1, 4) },
            // Syncs block without reporting an error, for longer than an election or until the node is killed (C-13).
            Fault::HungDisk => FaultAction::HangDisk(Span::millis(self.random.pick(&[300, 2_000, 30_000]))),
            Fault::FullDisk => FaultAction::FillDisk,
            Fault::HandOver => FaultAction::HandOver,
            Fault::Mislead => FaultAction::Mislead,
            Fault::Change => {
                use MemberOperation::{Admit, Move, Remove};
                let node = self.random.below(u64::from(nodes)) as u32;
                let operation = self.random.pick(&[Some(Admit), Some(Admit), Some(Remove), Some(Move), None]);
                return vec![(node, operation.map_or(FaultAction::FindLostDisk, FaultAction::Change))];
            }
            // Bring back a lost disk before losing another.
            Fault::Wipe if world.has_lost_and_kept() => FaultAction::FindLostDisk,
            Fault::Drill => {
                let drill = FaultAction::Drill { has_own_address: self.random.chance(500), seed: self.random.next() };
                // The copy may connect to a node before the original does.
                let other = (node + 1 + self.random.below(u64::from(nodes) - 1) as u32) % nodes;
                return match self.random.chance(500) {
                    true => vec![(node, drill), (other, FaultAction::Kill { back_after })],
                    false => vec![(node, drill), (node, FaultAction::Close { peer: other })],
                };
            }
            Fault::BeginCopy => {
                let copied = self.random.next() | 1 << node;
                let copied = (0..nodes).filter(|id| copied >> id & 1 == 1);
                let mut actions =
                    Vec::from_iter(copied.map(|id| (id, FaultAction::BeginCopy { seed: self.random.next() })));
                // Entries are at risk only if some node misses them.
                if self.random.chance(500) {
                    let behind = self.random.below(u64::from(nodes)) as u32;
                    actions.push((behind, FaultAction::Block(links_of(behind, nodes))));
                }
                return actions;
            }
            Fault::PutCopiesBack => {
                let put_back =
                    FaultAction::PutCopiesBack { nodes: self.random.next() | self.random.next(), back_after };
                return vec![(node, put_back), (node, FaultAction::Block(BTreeSet::new()))];
            }
            // Space the freezes out so that one lease renewal meets at most one frozen leader.
            Fault::Freeze if world.nodes.iter().any(|node| world.queue.now() < node.paused_until + KEEP_ALIVE_WAIT) => {
                return Vec::new();
            }
            Fault::Freeze if world.oracle.commit_index() == 0 => return Vec::new(),
            Fault::Freeze => FaultAction::Pause(KEEP_ALIVE_WAIT.times(2)),
            Fault::Rot | Fault::Misdirect | Fault::Wipe | Fault::OldDisk | Fault::Revert => {
                return self.harm(fault, world, back_after).unwrap_or_default();
            }
            Fault::ClockJump => {
                let hours = self.random.between(0, 48) as i64 - 24;
                let victim = if self.profile.outages { 0 } else { node };
                return vec![(victim, FaultAction::ClockJump { ms: hours * 3_600_000 })];
            }
        };
        vec![(node, action)]
    }

    /// Draws a disk fault. Returns `None` if no disk may be damaged or if it is too early in the run. Early damage would reduce coverage:
    /// with one disk lost, a three-node cluster needs both other nodes for every commit, so no log suffix is ever overwritten.
    fn harm(&mut self, fault: Fault, world: &World, back_after: Span) -> Option<Vec<(u32, FaultAction)>> {
        let early = world.elapsed() < Span(self.profile.turmoil.0 / 100 * DAMAGE_AFTER_PERCENT);
        // Runs with membership changes replace lost disks, so they need no delay.
        if early && !self.profile.early_harm && !self.profile.beyond && !self.profile.changes {
            // Taking a backup does no damage, and an older backup loses more data when it is restored.
            let node = self.random.below(u64::from(self.profile.nodes)) as u32;
            return matches!(fault, Fault::OldDisk)
                .then(|| vec![(node, FaultAction::BackUp { seed: self.random.next() })]);
        }
        let may: Vec<u32> = (0..self.profile.nodes).filter(|id| world.may_harm(*id)).collect();
        let node = *may.get(self.random.below(may.len() as u64) as usize)?;
        let seed = self.random.next();
        let action = match fault {
            Fault::Rot => {
                let mut actions = vec![(node, self.rot(node, world)?)];
                // Sometimes crash the node, so that its next start finds the rot.
                if self.random.chance(300) {
                    actions.push((node, crash(self.random.chance(500), back_after)));
                }
                return Some(actions);
            }
            Fault::Misdirect => FaultAction::Misdirect { seed },
            Fault::Wipe => FaultAction::Wipe { back_after },
            Fault::Revert => FaultAction::Revert { after: Span::millis(self.random.between(20, 400)), seed },
            _ => match may.into_iter().find(|id| world.may_restore(*id)) {
                Some(node) if self.random.chance(700) => {
                    return Some(vec![(node, FaultAction::Restore { back_after })]);
                }
                _ => FaultAction::BackUp { seed },
            },
        };
        Some(vec![(node, action)])
    }

    /// Draws a file to corrupt. The kind of file is drawn first, because meta files are few but critical.
    fn rot(&mut self, node: u32, world: &World) -> Option<FaultAction> {
        let kind = self.random.pick(&["log-", "log-", "meta-", "snapshot-"]);
        let files = world.nodes[node as usize].disk.files();
        let named = files.iter().filter_map(|(path, bytes)| Some((path.file_name()?.to_str()?, *bytes)));
        let alike: Vec<(&str, u64)> = named.filter(|(name, _)| name.starts_with(kind)).collect();
        let (file, bytes) = *alike.get(self.random.below(alike.len() as u64) as usize)?;
        // Only the beginning of a meta file holds data.
        let offset = self.random.below(if kind == "meta-" { bytes.min(300) } else { bytes });
        Some(FaultAction::Rot { file: file.to_owned(), offset, seed: self.random.next() })
    }

    /// Picks the node for a fault. Half of the time this is the leader, because faults there reveal the most bugs.
    fn victim(&mut self, world: &World) -> u32 {
        let leader = world.nodes.iter().find(|node| node.leads()).map(|node| node.id);
        // Most hosts of a deployment are empty most of the time.
        let in_use = Vec::from_iter((0..self.profile.nodes).filter(|id| world.is_installed(*id)));
        let any = if in_use.is_empty() { 0 } else { self.random.pick(&in_use) };
        leader.filter(|_| self.random.chance(500)).unwrap_or(any)
    }

    /// Draws the directed links that a partition blocks. Most shapes also have a one-way variant.
    fn blocked(&mut self, victim: u32) -> BTreeSet<(u32, u32)> {
        let nodes = self.profile.nodes;
        let shape = self.random.below(7);
        let one_way = self.random.chance(300);
        let halves = self.random.next();
        let directed = self.random.next();
        let mut blocked = BTreeSet::new();
        for from in 0..nodes {
            for to in (0..nodes).filter(|to| *to != from) {
                let apart = |a: u32, b: u32| halves >> a & 1 != halves >> b & 1;
                let (near, far) = ((victim + 1) % nodes, (victim + nodes - 1) % nodes);
                let cut = match shape {
                    0 => from == victim || to == victim,
                    1 => apart(from, to),
                    // A bridge: only the victim reaches both halves.
                    2 => apart(from, to) && from != victim && to != victim,
                    // A ring: every node reaches two others.
                    3 => (from + 1) % nodes != to && (to + 1) % nodes != from,
                    // The victim, often the leader, is in a minority: one node of three, or two of five.
                    4 => {
                        let inside = |id| id == victim || (nodes >= 5 && id == near);
                        inside(from) != inside(to)
                    }
                    // The victim can send to every node but receives from only one.
                    5 => to == victim && from != far,
                    _ => directed >> (from * nodes + to) & 3 == 0,
                };
                let cut = cut && !(one_way && shape < 5 && halves >> from & 1 == 0);
                if cut {
                    blocked.insert((from, to));
                }
            }
        }
        blocked
    }
}

fn crash(power: bool, back_after: Span) -> FaultAction {
    match power {
        true => FaultAction::PowerCut { back_after },
        false => FaultAction::Kill { back_after },
    }
}

/// The directed links between one of `nodes` and all others.
pub fn links_of(node: u32, nodes: u32) -> BTreeSet<(u32, u32)> {
    let others = (0..nodes).filter(|other| *other != node);
    others.flat_map(|other| [(other, node), (node, other)]).collect()
}
