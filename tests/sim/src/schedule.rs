//! The sequence of faults injected in a run. It is always recorded, can be replayed, and has a text format.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;

use engine::time::Span;

use crate::world::{Event, World};

/// A fault and the time at which it is injected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledFault {
    /// Time since the start of the run.
    pub at: Span,
    pub deed: FaultAction,
}

/// A concrete fault, including all of its randomly drawn parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultAction {
    Crash {
        node: u32,
        power: bool,
        back_after: Span,
    },
    PowerGoesInSync {
        node: u32,
        back_after: Span,
    },
    /// Closes the connections between two nodes.
    Close {
        from: u32,
        to: u32,
    },
    /// Closes all peer connections of a node.
    CloseAll {
        node: u32,
    },
    /// Blocks exactly these directed links from now on.
    Block(BTreeSet<(u32, u32)>),
    Pause {
        node: u32,
        span: Span,
    },
    ResetClients {
        node: u32,
    },
    /// Makes the node's `nth` sync from now fail.
    FailSync {
        node: u32,
        nth: u64,
    },
    HangDisk {
        node: u32,
        span: Span,
    },
    FillDisk {
        node: u32,
    },
    ClockJump {
        node: u32,
        ms: i64,
    },
    /// Makes the node transfer leadership, if it is the leader.
    HandOver {
        node: u32,
    },
    /// Restarts a member of a deployment with flags that do not fit its state.
    Mislead {
        node: u32,
    },
    /// An operator action: 0 admits the node, 1 removes it and 2 moves it. 3 brings back the lost disk of any node.
    Change {
        node: u32,
        action: u64,
    },
    /// Corrupts bits of a file around `offset`.
    Rot {
        node: u32,
        file: String,
        offset: u64,
        seed: u64,
    },
    /// Writes one page of the next sync to the wrong place.
    Misdirect {
        node: u32,
        seed: u64,
    },
    Wipe {
        node: u32,
        back_after: Span,
    },
    BackUp {
        node: u32,
        seed: u64,
    },
    /// Restarts the node from its backup.
    Restore {
        node: u32,
        back_after: Span,
    },
    /// Takes a VM snapshot that includes memory now, and reverts to it once `after` has passed.
    Revert {
        node: u32,
        after: Span,
        seed: u64,
    },
    /// Starts a second process on a copy of the node's disk.
    Drill {
        node: u32,
        has_own_address: bool,
        seed: u64,
    },
}

thread_local! {
    static RECORDED: RefCell<Vec<ScheduledFault>> = const { RefCell::new(Vec::new()) };
}

/// Records a fault of this thread's run.
pub fn record(fault: ScheduledFault) {
    RECORDED.with_borrow_mut(|recorded| recorded.push(fault));
}

/// Returns and clears the faults recorded on this thread.
pub fn take_recorded() -> Vec<ScheduledFault> {
    RECORDED.take()
}

impl FaultAction {
    pub fn commit(&self, world: &mut World) {
        let now = world.queue.now();
        match *self {
            FaultAction::Crash { node, power, back_after } => world.crash(node, power, back_after),
            FaultAction::PowerGoesInSync { node, back_after } => {
                world.nodes[node as usize].power_goes_in_sync = Some(back_after);
            }
            FaultAction::Close { from, to } => world.network.close_between(&mut world.queue, from, to),
            FaultAction::CloseAll { node } => world.network.close_all_of(&mut world.queue, node, false),
            FaultAction::Block(ref blocked) => {
                world.network.partition(&mut world.queue, blocked.clone());
            }
            FaultAction::Pause { node, span } => world.nodes[node as usize].paused_until = now + span,
            FaultAction::ResetClients { node } => world.reset_clients_of(node, Span::ZERO),
            FaultAction::FailSync { node, nth } => {
                let node = &mut world.nodes[node as usize];
                // In a shrunk schedule, the node may be down at this point.
                if node.process.is_some() {
                    node.disk.fail_sync(nth);
                    node.disk_fails = true;
                }
            }
            FaultAction::HangDisk { node, span } => world.nodes[node as usize].disk_hangs_until = now + span,
            FaultAction::FillDisk { node } => {
                world.nodes[node as usize].fill_disk();
                world.report_free_space(node);
            }
            FaultAction::ClockJump { node, ms } => world.nodes[node as usize].wall_clock += ms,
            FaultAction::HandOver { node } => world.hand_over(node),
            FaultAction::Mislead { node } => world.restart_misled(node),
            FaultAction::Change { node, action } => world.change_members(node, action),
            FaultAction::Rot { node, ref file, offset, seed } => world.rot(node, file, offset, seed),
            FaultAction::Misdirect { node, seed } => world.misdirect(node, seed),
            FaultAction::Wipe { node, back_after } => world.wipe(node, back_after),
            FaultAction::BackUp { node, seed } => world.back_up(node, seed),
            FaultAction::Restore { node, back_after } => world.restore(node, back_after),
            FaultAction::Revert { node, after, seed } => {
                world.back_up(node, seed);
                world.queue.after(after, Event::Revert { node });
            }
            FaultAction::Drill { node, has_own_address, seed } => world.begin_drill(node, has_own_address, seed),
        }
    }
}

/// Formats the fault as one line: nanoseconds since the start, then the action.
impl fmt::Display for ScheduledFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.at.0)?;
        match &self.deed {
            FaultAction::Crash { node, power: false, back_after } => write!(f, "kill {node} back {}", back_after.0),
            FaultAction::Crash { node, power: true, back_after } => write!(f, "power-cut {node} back {}", back_after.0),
            FaultAction::PowerGoesInSync { node, back_after } => {
                write!(f, "power-cut-in-sync {node} back {}", back_after.0)
            }
            FaultAction::Close { from, to } => write!(f, "close {from} {to}"),
            FaultAction::CloseAll { node } => write!(f, "close-all {node}"),
            FaultAction::Block(blocked) => {
                f.write_str("block")?;
                blocked.iter().try_for_each(|(from, to)| write!(f, " {from}>{to}"))
            }
            FaultAction::Pause { node, span } => write!(f, "pause {node} for {}", span.0),
            FaultAction::ResetClients { node } => write!(f, "reset-clients {node}"),
            FaultAction::FailSync { node, nth } => write!(f, "fail-sync {node} nth {nth}"),
            FaultAction::HangDisk { node, span } => write!(f, "hang-disk {node} for {}", span.0),
            FaultAction::FillDisk { node } => write!(f, "fill-disk {node}"),
            FaultAction::ClockJump { node, ms } => write!(f, "clock-jump {node} ms {ms}"),
            FaultAction::HandOver { node } => write!(f, "hand-over {node}"),
            FaultAction::Mislead { node } => write!(f, "mislead {node}"),
            FaultAction::Change { node, action } => write!(f, "change {node} by {action}"),
            FaultAction::Rot { node, file, offset, seed } => write!(f, "rot {node} {file} at {offset} seed {seed}"),
            FaultAction::Misdirect { node, seed } => write!(f, "misdirect {node} seed {seed}"),
            FaultAction::Wipe { node, back_after } => write!(f, "wipe {node} back {}", back_after.0),
            FaultAction::BackUp { node, seed } => write!(f, "back-up {node} seed {seed}"),
            FaultAction::Restore { node, back_after } => write!(f, "restore {node} back {}", back_after.0),
            FaultAction::Revert { node, after, seed } => write!(f, "revert {node} after {} seed {seed}", after.0),
            FaultAction::Drill { node, has_own_address, seed } => {
                write!(f, "drill {node} moved {has_own_address} seed {seed}")
            }
        }
    }
}

impl ScheduledFault {
    /// Parses a line in the `Display` format. Returns `None` if the line is invalid.
    pub fn parse(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (at, words) = words.split_first()?;
        let node = |word: &str| word.parse::<u32>().ok();
        let span = |word: &str| word.parse().ok().map(Span);
        let deed = match *words {
            ["kill", id, "back", back] => FaultAction::Crash { node: node(id)?, power: false, back_after: span(back)? },
            ["power-cut", id, "back", back] => {
                FaultAction::Crash { node: node(id)?, power: true, back_after: span(back)? }
            }
            ["power-cut-in-sync", id, "back", back] => {
                FaultAction::PowerGoesInSync { node: node(id)?, back_after: span(back)? }
            }
            ["close", from, to] => FaultAction::Close { from: node(from)?, to: node(to)? },
            ["close-all", id] => FaultAction::CloseAll { node: node(id)? },
            ["block", ref pairs @ ..] => {
                let pair = |word: &&str| word.split_once('>').and_then(|(from, to)| Some((node(from)?, node(to)?)));
                FaultAction::Block(pairs.iter().map(pair).collect::<Option<_>>()?)
            }
            ["pause", id, "for", length] => FaultAction::Pause { node: node(id)?, span: span(length)? },
            ["reset-clients", id] => FaultAction::ResetClients { node: node(id)? },
            ["fail-sync", id, "nth", nth] => FaultAction::FailSync { node: node(id)?, nth: nth.parse().ok()? },
            ["hang-disk", id, "for", length] => FaultAction::HangDisk { node: node(id)?, span: span(length)? },
            ["fill-disk", id] => FaultAction::FillDisk { node: node(id)? },
            ["hand-over", id] => FaultAction::HandOver { node: node(id)? },
            ["mislead", id] => FaultAction::Mislead { node: node(id)? },
            ["change", id, "by", action] => FaultAction::Change { node: node(id)?, action: action.parse().ok()? },
            ["rot", id, file, "at", offset, "seed", seed] => FaultAction::Rot {
                node: node(id)?,
                file: file.to_owned(),
                offset: offset.parse().ok()?,
                seed: seed.parse().ok()?,
            },
            ["misdirect", id, "seed", seed] => FaultAction::Misdirect { node: node(id)?, seed: seed.parse().ok()? },
            ["wipe", id, "back", back] => FaultAction::Wipe { node: node(id)?, back_after: span(back)? },
            ["back-up", id, "seed", seed] => FaultAction::BackUp { node: node(id)?, seed: seed.parse().ok()? },
            ["restore", id, "back", back] => FaultAction::Restore { node: node(id)?, back_after: span(back)? },
            ["revert", id, "after", after, "seed", seed] => {
                FaultAction::Revert { node: node(id)?, after: span(after)?, seed: seed.parse().ok()? }
            }
            ["drill", id, "moved", moved, "seed", seed] => {
                FaultAction::Drill { node: node(id)?, has_own_address: moved.parse().ok()?, seed: seed.parse().ok()? }
            }
            ["clock-jump", id, "ms", ms] => FaultAction::ClockJump { node: node(id)?, ms: ms.parse().ok()? },
            _ => return None,
        };
        Some(Self { at: span(at)?, deed })
    }
}
