//! Exhaustive search of the state space.
//!
//! The set of sent messages only grows (see [`World`](super::world::World)). States with the same nodes and history form a *cluster*.
//! Within a cluster, a state *covers* another if it has all of the other's messages and at least as much of every budget left. Covered
//! states are not expanded. Clusters whose nodes have processed the fewest inputs (the *youngest*) are expanded first, so that most
//! paths to a state are known before the state itself is expanded.

use std::fmt;

use super::digest::Digest;
use super::known::Map;
use super::letters::MessageSet;
use super::shorten::shorten;
use super::world::{Event, Model, World};

/// The statistics of a search.
#[derive(Clone, Copy, Debug, Default)]
pub struct Explored {
    /// Number of states found. `kept` counts those that no other state covers.
    pub found: usize,
    pub kept: usize,
    /// Number of clusters. A cluster is a group of states with the same nodes and history, which differ only in messages and budgets.
    pub clusters: usize,
    /// Number of events that changed the state, whether or not the result was new.
    pub events: usize,
    /// Number of new states in which a node became leader. `commits` counts those in which an entry was committed.
    pub leaders: usize,
    pub commits: usize,
    /// Numbers of distinct node states, messages and histories.
    pub parts: [usize; 3],
    /// The largest number of messages in flight.
    pub messages: usize,
    /// Whether the search exhausted all states within the bounds.
    pub complete: bool,
}

/// A violated invariant and a sequence of events that leads to it.
#[derive(Debug)]
pub struct Violation {
    what: String,
    path: Vec<String>,
}

/// Explores up to `states_max` states that are reachable from `start`.
pub fn explore(model: &mut Model, start: &World, states_max: usize) -> Result<Explored, Violation> {
    let mut search = Search::new();
    let mut explored = Explored { complete: true, ..Explored::default() };
    search.reach(model, start, None);
    let (mut events, mut next) = (Vec::new(), World::default());
    while let Some(number) = search.pop() {
        if search.states.len() >= states_max {
            explored.complete = false;
            break;
        }
        let world = search.state(number).world;
        model.events(&world, &mut events);
        for event in events.iter().copied() {
            match model.take(&world, event, &mut next) {
                Err(_) => return Err(Violation::new(model, start, search.path_to(number, event))),
                Ok(false) => continue,
                Ok(true) => explored.events += 1,
            }
            if search.reach(model, &next, Some((number, event))) {
                explored.leaders += usize::from(model.leaders(&next) > model.leaders(&world));
                explored.commits += usize::from(model.commits(&next) > model.commits(&world));
            }
            if search.state(number).covered {
                break;
            }
        }
    }
    explored.parts = [model.known.nodes.len(), model.known.letters.len(), model.histories()];
    Ok(search.counted(explored))
}

struct State {
    world: World,
    /// The world's messages under the cluster's canonical renaming.
    letters: MessageSet,
    origin: Option<(u32, Event)>,
    /// Another state has the same nodes and history, all of this state's messages, and at least its budgets. This state is not expanded.
    covered: bool,
}

struct Search {
    states: Vec<State>,
    /// For each cluster, the states that no other state covers.
    clusters: Map<Digest, Vec<u32>>,
    /// States waiting to be expanded, indexed by how many inputs their nodes have processed. `youngest` is the lowest index that may be in
    /// use.
    waiting: Vec<Vec<u32>>,
    youngest: usize,
}

impl Search {
    fn new() -> Self {
        Self { states: Vec::new(), clusters: Map::default(), waiting: Vec::new(), youngest: 0 }
    }

    fn state(&self, number: u32) -> &State {
        &self.states[number as usize]
    }

    /// Adds a state to the search. Returns false if an existing state covers it.
    fn reach(&mut self, model: &Model, world: &World, origin: Option<(u32, Event)>) -> bool {
        let (cluster, letters) = model.canonical(world);
        let (left, states) = (world.left, &mut self.states);
        let rivals = self.clusters.entry(cluster).or_default();
        let covers = |rival: &State| rival.world.left.covers(&left) && letters.is_within(&rival.letters);
        if rivals.iter().any(|rival| covers(&states[*rival as usize])) {
            return false;
        }
        rivals.retain(|rival| {
            let rival = &mut states[*rival as usize];
            rival.covered = left.covers(&rival.world.left) && rival.letters.is_within(&letters);
            !rival.covered
        });
        let number = u32::try_from(states.len()).expect("there are fewer states");
        rivals.push(number);
        states.push(State { world: *world, letters, origin, covered: false });
        let age = model.age(world);
        self.youngest = self.youngest.min(age);
        self.waiting.resize(self.waiting.len().max(age + 1), Vec::new());
        self.waiting[age].push(number);
        true
    }

    /// Returns the next state to expand.
    fn pop(&mut self) -> Option<u32> {
        loop {
            match self.waiting.get_mut(self.youngest)?.pop() {
                Some(number) if self.state(number).covered => {}
                Some(number) => return Some(number),
                None => self.youngest += 1,
            }
        }
    }

    fn path_to(&self, mut number: u32, last: Event) -> Vec<Event> {
        let mut path = vec![last];
        while let Some((before, event)) = self.state(number).origin {
            path.push(event);
            number = before;
        }
        path.reverse();
        path
    }

    fn counted(&self, explored: Explored) -> Explored {
        let kept = self.states.iter().filter(|state| !state.covered).count();
        let messages = self.states.iter().map(|state| state.letters.len()).max().unwrap_or(0);
        Explored { found: self.states.len(), kept, clusters: self.clusters.len(), messages, ..explored }
    }
}

impl Violation {
    fn new(model: &mut Model, start: &World, path: Vec<Event>) -> Self {
        let (path, what) = shorten(model, start, path);
        Self { what, path: path.into_iter().map(|event| model.describe(event)).collect() }
    }
}

impl fmt::Display for Explored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Explored { found, kept, clusters, events, leaders, commits, parts, messages, complete } = self;
        let [nodes, letters, histories] = parts;
        let end = if *complete { "complete: nothing left" } else { "INCOMPLETE" };
        write!(f, "{end}; {found} states, {kept} not covered, of {clusters} clusters; {events} events; ")?;
        write!(f, "{nodes} nodes, {letters} messages, {histories} histories, up to {messages} messages under way; ")?;
        write!(f, "{leaders} elections, {commits} commits")
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}, after {} events:", self.what, self.path.len())?;
        self.path.iter().try_for_each(|event| writeln!(f, "  {event}"))
    }
}
