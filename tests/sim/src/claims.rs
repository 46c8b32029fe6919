//! Tests what `status` claims (C-175).
//!
//! A run gives a working cluster lasting faults, and waits until the count of tolerated failures is steady. If that
//! count is N, the run stops N random voters, and writes must go on. The count is taken from the nodes' published state
//! by the code that `status`, the dashboard and the metrics use.

use base::time::Span;
use health::Voters;
use protocol::NodeId;

use crate::node::Node;
use crate::profile::Profile;
use crate::random::Random;
use crate::world::{Event, World};

/// Longer than any run.
const FOR_GOOD: Span = Span::secs(3_600);
/// Time for a busy node to find that its disk hangs, and for the election that may follow.
const NOTICED_WITHIN: Span = Span::secs(9);
/// A report is steady once it has been the same in this many consecutive steps.
const STEADY_STEPS: usize = 10;
const STEP: Span = Span::millis(200);
/// The time limit for a write, and for a report to become steady.
const WITHIN: Span = Span::secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    HungDisk,
    FullDisk,
    Frozen,
    Down,
    BrokenLink,
}

/// The parameters of a run. The seed decides the rest, such as the nodes that get the faults.
#[derive(Debug)]
pub struct Case {
    pub seed: u64,
    pub nodes: u32,
    /// No client is active between the faults and the report.
    pub is_idle: bool,
    pub faults: Vec<Fault>,
}

struct Run {
    world: World,
    random: Random,
    /// While the cluster is idle, the events of the clients wait here.
    held: Option<Vec<Event>>,
}

impl Case {
    /// Draws at most as many faults as the cluster tolerates.
    pub fn draw(seed: u64) -> Case {
        use Fault::*;
        let mut random = Random::of(seed, "case");
        let nodes = random.pick(&[3, 5, 5, 7]);
        let is_idle = random.chance(500);
        let count = random.between(1, u64::from(nodes / 2));
        let faults = (0..count).map(|_| random.pick(&[HungDisk, HungDisk, FullDisk, Frozen, Down, BrokenLink]));
        Case { seed, nodes, is_idle, faults: faults.collect() }
    }
}

/// Returns the number of failures that were said to be tolerated. The error describes a claim that was wrong.
pub fn run(case: &Case) -> Result<usize, String> {
    let failed = |why: String| format!("{case:?}: {why}");
    let world = World::new(profile(case.seed, case.nodes), Some(Vec::new()));
    let mut run = Run { world, random: Random::of(case.seed, "claims"), held: None };
    if !run.takes_writes() {
        return Err(failed("the healthy cluster takes no writes".to_owned()));
    }

    if case.is_idle {
        run.held = Some(Vec::new());
        run.pass(Span::secs(1));
    }
    case.faults.iter().for_each(|fault| run.inject(*fault));
    run.pass(NOTICED_WITHIN);
    let has_all_links = !case.faults.contains(&Fault::BrokenLink);
    let tolerated =
        run.steady_claim(has_all_links).ok_or_else(|| failed("no steady report finds a majority".to_owned()))?;
    // A report that always says 0 would never be wrong.
    if tolerated + case.faults.len() < case.nodes as usize / 2 {
        return Err(failed(format!("only {tolerated} failures are said to be tolerated")));
    }

    let stopped = run.stop_voters(tolerated);
    for event in run.held.take().unwrap_or_default() {
        run.world.handle(event);
    }
    if tolerated > 0 && !run.takes_writes() {
        return Err(failed(format!("{tolerated} failures are said to be tolerated, but writes end with {stopped:?}")));
    }
    Ok(tolerated)
}

/// A profile with a quick network and few writes, whose fault phase never ends.
fn profile(seed: u64, nodes: u32) -> Profile {
    Profile {
        nodes,
        founders: nodes,
        clients: 2,
        think: Span::millis(300),
        timeout: Span::secs(1),
        turmoil: FOR_GOOD,
        delay: Span::millis(1),
        slow_sync: 0,
        ends: false,
        users: false,
        history: false,
        ..Profile::calm(seed)
    }
}

impl Run {
    /// Injects a lasting fault at a random node.
    fn inject(&mut self, fault: Fault) {
        use Fault::*;
        let world = &mut self.world;
        let id = self.random.below(world.nodes.len() as u64) as u32;
        let never = world.queue.now() + FOR_GOOD;
        let node = &mut world.nodes[id as usize];
        match fault {
            HungDisk => node.disk_hangs_until = never,
            FullDisk => {
                node.capacity = protocol::message::Capacity::None;
                world.report_free_space(id);
            }
            Frozen => node.paused_until = never,
            Down => world.crash(id, false, FOR_GOOD),
            BrokenLink => {
                let other = (id + 1) % world.profile.nodes;
                let blocked = world.network.blocked().iter().copied().chain([(id, other), (other, id)]).collect();
                world.network.close_between(&mut world.queue, id, other);
                world.network.partition(&mut world.queue, blocked);
            }
        }
    }

    /// Waits until the same number of failures has been claimed for a while, and returns it.
    fn steady_claim(&mut self, has_all_links: bool) -> Option<usize> {
        let mut claims = Vec::new();
        for _ in 0..WITHIN.0 / STEP.0 {
            self.check_disks();
            self.pass(STEP);
            claims.push(self.claim(has_all_links));
            let is_steady = |recent: &&[_; STEADY_STEPS]| recent.iter().all(|claim| *claim == recent[0]);
            if let Some([Some(claim), ..]) = claims.last_chunk().filter(is_steady) {
                return Some(*claim);
            }
        }
        None
    }

    /// Has the leader check the disks, as `status` does. A check takes less time than a report needs to become steady.
    fn check_disks(&mut self) {
        let now = self.world.queue.now();
        for id in 0..self.world.profile.nodes {
            let node = &mut self.world.nodes[id as usize];
            let is_asked = node.leads() && node.paused_until <= now;
            if let Some(process) = node.process.as_mut().filter(|_| is_asked) {
                process.replica.check_disks();
                self.world.wake(id, now + Span(1));
            }
        }
    }

    /// The higher of the counts in `status` and in the leader's metric. The metric does not claim to know the links
    /// between followers.
    fn claim(&self, has_all_links: bool) -> Option<usize> {
        let now = self.world.queue.now();
        let published = |node: &Node| {
            let process = node.process.as_ref().filter(|_| node.paused_until <= now)?;
            Some(process.replica.published())
        };
        let row = |node: &Node| health::Node {
            id: Some(node.id),
            address: String::new(),
            status: published(node).map(|published| published.status(NodeId(node.id))),
            denied: None,
        };
        let rows: Vec<health::Node> = self.world.nodes.iter().map(row).collect();
        let leaders = self.world.nodes.iter().filter(|node| node.leads());
        let (leader, of_leader) = leaders.filter_map(|node| Some((node, published(node)?))).next()?;
        let in_status = Voters::of(&rows, &of_leader.membership(leader.local(now))).failures_tolerated();
        let in_metric = of_leader.voters(NodeId(leader.id), leader.local(now)).failures_tolerated();
        in_status.max(in_metric.filter(|_| has_all_links))
    }

    /// Stops this many of the running voters for good.
    fn stop_voters(&mut self, count: usize) -> Vec<u32> {
        let mut stopped = Vec::new();
        for _ in 0..count {
            let running = self.world.nodes.iter().filter(|node| node.process.is_some());
            let id = self.random.pick(&Vec::from_iter(running.map(|node| node.id)));
            self.world.crash(id, false, FOR_GOOD);
            stopped.push(id);
        }
        stopped
    }

    /// Whether writes complete in time. Those that were committed earlier may still be answered, so a few do not count.
    fn takes_writes(&mut self) -> bool {
        let executed = |world: &World| world.clients.iter().map(|client| client.tally.executed).sum::<u64>();
        self.pass(STEP);
        let committed = self.world.oracle.commit_index();
        let wanted = executed(&self.world) + self.world.clients.len() as u64 + 1;
        (0..WITHIN.0 / STEP.0).any(|_| {
            self.pass(STEP);
            executed(&self.world) >= wanted && self.world.oracle.commit_index() > committed
        })
    }

    fn pass(&mut self, span: Span) {
        self.world.queue.after(span, Event::Check);
        loop {
            match (self.world.queue.next().expect("the check is queued"), &mut self.held) {
                (Event::Check, _) => return,
                (event @ Event::Client(..), Some(held)) => held.push(event),
                (event, _) => self.world.handle(event),
            }
        }
    }
}
