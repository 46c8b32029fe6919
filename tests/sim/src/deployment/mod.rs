//! Simulates a deployer that installs, grows, shrinks and repairs a cluster of nodes under etcd's flags (C-130 to
//! C-137).
//!
//! This is a world of its own, because its hosts change their node ids and several clusters may exist at once. Each
//! host runs the server's own startup, `--force-new-cluster` included, and the real replica, links and log.
//!
//! The [`deployer`] takes one step at a time. Faults strike during the first part of each step. After them, the cluster
//! must reach the state that the deployer wants, with every acknowledged write. [`checks`] has the other invariants.

mod checks;
mod deployer;
mod host;
mod network;

use std::collections::BTreeMap;

use engine::marks;
use engine::time::{Span, Time};

use crate::queue::Queue;
use crate::random::Random;
use crate::runs::{catch_quietly, violation};
use crate::world::{Where, START, WHERE};
use checks::Observed;
use deployer::Deployer;
use host::Host;
use network::{Arrival, Network};

const HOSTS: usize = 6;

/// The rare paths that a run of many seeds must take.
pub const MARKS: &[&str] = &[
    "deployment: a call had an unknown outcome",
    "deployment: a damaged node rejoined",
    "deployment: a forced swap was interrupted",
    "deployment: a node was told its id",
    "deployment: a node removed itself",
    "deployment: a removal was retried late",
    "deployment: a second cluster stopped serving",
    "deployment: a snapshot was fetched",
    "deployment: a stale directory was set aside",
    "deployment: a stray had a member's rank",
];

#[derive(Debug)]
enum Event {
    Boot(usize),
    /// An iteration of the raft thread of this host's process of this life.
    Run(usize, u32),
    Synced(usize, u32),
    Arrive(usize, u32, Arrival),
    /// The deployer looks at the cluster and acts.
    Deploy,
    Fault,
}

struct World {
    queue: Queue<Event>,
    random: Random,
    hosts: Vec<Host>,
    network: Network,
    deployer: Deployer,
    observed: Observed,
}

/// Runs one seed. Returns the counts of its marks, or a line with the violation and the command that replays it.
pub fn run(seed: u64) -> Result<BTreeMap<&'static str, u64>, String> {
    drop(marks::take());
    match catch_quietly(|| World::new(seed).run()) {
        Ok(()) => Ok(marks::take()),
        Err(panic) => Err(format!(
            "SIM FAIL seed={seed} t={}ms {}; replay: raftkv-sim --deployments --seed {seed} --verbose",
            WHERE.get().ms,
            violation(&*panic)
        )),
    }
}

impl World {
    fn new(seed: u64) -> World {
        World {
            queue: Queue::new(seed),
            random: Random::of(seed, "deployment"),
            hosts: (0..HOSTS).map(|_| Host::default()).collect(),
            network: Network::default(),
            deployer: Deployer::default(),
            observed: Observed::default(),
        }
    }

    fn run(mut self) {
        self.queue.after(Span::ZERO, Event::Deploy);
        self.queue.after(Span::ZERO, Event::Fault);
        for step in 0.. {
            let event = self.queue.next().expect("the deployer always comes again");
            WHERE.set(Where { step, ms: self.now().since(START).as_millis(), node: u32::MAX });
            match event {
                Event::Boot(host) => self.boot(host),
                Event::Run(host, life) if self.runs(host, life) => self.turn(host),
                Event::Synced(host, life) if self.runs(host, life) => self.synced(host),
                Event::Arrive(host, life, arrival) if self.runs(host, life) => self.arrive(host, arrival),
                Event::Run(..) | Event::Synced(..) | Event::Arrive(..) => {}
                Event::Deploy if self.deploy() => return,
                Event::Deploy => self.queue.after(Span::millis(200), Event::Deploy),
                Event::Fault => {
                    self.strike();
                    self.after(100, 2_500, Event::Fault);
                }
            }
        }
    }

    fn now(&self) -> Time {
        self.queue.now()
    }

    /// Schedules an event after a random number of milliseconds.
    fn after(&mut self, least_ms: u64, most_ms: u64, event: Event) {
        let delay = Span::micros(self.random.between(1_000 * least_ms, 1_000 * most_ms));
        self.queue.after(delay, event);
    }

    fn runs(&self, host: usize, life: u32) -> bool {
        self.hosts[host].life == life && self.hosts[host].process.is_some()
    }

    fn trace(&self, text: impl FnOnce() -> String) {
        if crate::verbose() {
            println!("{:>8} ms {}", self.now().since(START).as_millis(), text());
        }
    }
}

fn peer_address(host: usize) -> String {
    format!("h{host}:2380")
}

fn peer_url(host: usize) -> String {
    format!("https://{}", peer_address(host))
}

fn host_at(address: &str) -> usize {
    (0..HOSTS).find(|host| peer_address(*host) == address).expect("all addresses are those of hosts")
}
