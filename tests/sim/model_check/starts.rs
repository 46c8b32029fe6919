//! Helpers that build initial states. Their events are not charged to the search's budget.

use protocol::message::{Envelope, Message};

use super::letters::{MessageId, MessageSet};
use super::members::Change;
use super::node::Step;
use super::world::{ANY, Budget, Event, Model, World};

/// Elects `leader` with the votes of the `reachable` nodes, without contacting the others. Drops all messages in flight except the new
/// leader's first appends.
pub fn elect(model: &mut Model, world: &mut World, leader: usize, reachable: &[usize]) {
    let left = std::mem::replace(&mut world.left, Budget { timeouts: ANY, ..Budget::default() });
    world.network = MessageSet::default();
    for id in reachable.iter().copied().filter(|id| *id != leader) {
        step(model, world, id, Step::Silence);
    }
    for _ in 0..5 {
        step(model, world, leader, Step::Timeout);
        run(model, world, reachable, &|envelope| !is_append(envelope));
        if model.known.node(world.nodes[leader]).leads {
            world.network.retain(|letter| {
                let envelope = &model.known.letter(letter).envelope;
                envelope.from.0 as usize == leader && is_append(envelope)
            });
            world.left = left;
            return;
        }
    }
    panic!("node {leader} is not elected");
}

/// Sends heartbeats and delivers all messages among the `reachable` nodes, twice. Then drops all other messages.
pub fn replicate(model: &mut Model, world: &mut World, reachable: &[usize]) {
    let left = std::mem::replace(&mut world.left, Budget { heartbeats: ANY, ..Budget::default() });
    for _ in 0..2 {
        for id in 0..model.known.topology.disks() {
            if model.known.node(world.nodes[id]).leads {
                step(model, world, id, Step::Heartbeat);
            }
        }
        run(model, world, reachable, &|_| true);
    }
    world.network = MessageSet::default();
    world.left = left;
}

/// Makes the leader append a membership change and persist it, without delivering it to any other node.
pub fn change(model: &mut Model, world: &mut World, leader: usize, change: Change) {
    let left = std::mem::replace(&mut world.left, Budget { changes: ANY, ..Budget::default() });
    step(model, world, leader, Step::Change(change));
    run(model, world, &[leader], &|_| false);
    world.left = left;
}

/// Makes the leader send a heartbeat to all peers, and leaves the messages in flight.
pub fn send_heartbeat(model: &mut Model, world: &mut World, leader: usize) {
    let left = std::mem::replace(&mut world.left, Budget { heartbeats: ANY, ..Budget::default() });
    step(model, world, leader, Step::Heartbeat);
    world.left = left;
}

/// Lets enough time pass for `followers` to stop trusting their leader.
pub fn silence(model: &mut Model, world: &mut World, followers: &[usize]) {
    let left = std::mem::replace(&mut world.left, Budget { timeouts: ANY, ..Budget::default() });
    followers.iter().for_each(|id| step(model, world, *id, Step::Silence));
    world.left = left;
}

/// Makes a leader step down after a long silence from its followers.
pub fn step_down(model: &mut Model, world: &mut World, leader: usize) {
    let left = std::mem::replace(&mut world.left, Budget { timeouts: ANY, ..Budget::default() });
    step(model, world, leader, Step::Timeout);
    assert!(!model.known.node(world.nodes[leader]).leads);
    world.left = left;
}

/// Returns the state in which a node would start from a copy of its disk that is taken now.
pub fn restarted(model: &mut Model, world: &World, id: usize) -> u32 {
    let mut copy = World { left: Budget { crashes: ANY, ..Budget::default() }, ..*world };
    step(model, &mut copy, id, Step::Crash { written: 0, meta: false });
    copy.nodes[id]
}

fn is_append(envelope: &Envelope) -> bool {
    matches!(envelope.message, Message::AppendEntries(_))
}

fn run(model: &mut Model, world: &mut World, reachable: &[usize], arrives: &dyn Fn(&Envelope) -> bool) {
    loop {
        let persists = reachable.iter().find(|id| !model.known.node(world.nodes[**id]).writes.is_empty());
        if let Some(id) = persists {
            step(model, world, *id, Step::Persist);
            continue;
        }
        let fits = |letter: &MessageId| {
            let letter = model.known.letter(*letter);
            reachable.contains(&letter.from) && reachable.contains(&letter.to) && arrives(&letter.envelope)
        };
        let Some(letter) = world.network.iter().find(fits) else { return };
        world.network.remove(letter);
        take(model, world, Event::Deliver(letter));
    }
}

pub fn step(model: &mut Model, world: &mut World, id: usize, step: Step) {
    take(model, world, Event::Step { node: id as u8, step });
}

pub fn take(model: &mut Model, world: &mut World, event: Event) {
    let mut after = World::default();
    if model.take(world, event, &mut after).expect("it holds") {
        *world = after;
    }
}
