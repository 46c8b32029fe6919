//! The faults that only a pair has. They follow from the seed, and are not part of a schedule.

use base::time::Span;

use super::configuration;
use crate::nemesis::{Nemesis, links_of};
use crate::network::SlowLink;
use crate::random::Random;
use crate::schedule::MemberOperation;
use crate::world::World;

/// The rate (per mille) of polls with a fault.
const FAULTS: u64 = 150;
/// The rate (per mille) of polls that harm a disk, among the few at which the pair can spare one.
const HARMS: u64 = 100;
/// The rate (per mille) of changes of the configuration at which a member is hit at once.
const STRUCK_CHANGES: u64 = 200;
/// The rate (per mille) at which a fault with two states is turned on, and not off.
const TURNED_ON: u64 = 300;

#[derive(Clone, Copy)]
pub struct Fault {
    name: &'static str,
    /// Hits the node with this id.
    strike: fn(&mut World, u32),
}

/// Draws the faults of a seed. A fault that is in the list twice is twice as frequent.
pub fn draw(seed: u64) -> Vec<Fault> {
    let mut random = Random::of(seed, "faults of a pair");
    let mut faults = Vec::new();
    let mut add = |seeds_per_mille, weight, name, strike| {
        if random.chance(seeds_per_mille) {
            faults.extend(std::iter::repeat_n(Fault { name, strike }, weight));
        }
    };
    add(1_000, 2, "cut link", World::isolate as fn(&mut World, u32));
    add(1_000, 4, "heal link", |world, _| world.network.partition(&mut world.queue, Default::default()));
    add(800, 1, "erratic bucket", |world, _| world.pair.bucket.is_erratic ^= true);
    add(800, 1, "bucket fails", World::cut_off_from_bucket);
    add(500, 1, "bucket emptied", |world, _| world.empty_bucket());
    add(400, 2, "cut link, and bucket emptied before the second claim", |world, id| {
        world.pair.bucket.empties_before_rival = true;
        world.isolate(id);
    });
    add(700, 2, "new witness", |world, _| world.pair.wants_new_witness = true);
    add(200, 1, "mistyped witness", |world, _| world.mistype_witness());
    add(400, 1, "witness removed", |world, _| world.remove_witness());
    add(800, 1, "vouch", World::vouch);
    add(800, 1, "stop", |world, id| world.stop(id, Span::secs(1)));
    add(600, 2, "stop without the bucket", |world, id| {
        (0..2).for_each(|id| world.cut_off_from_bucket(id));
        world.stop(id, Span::secs(1));
    });
    add(800, 1, "freeze", World::freeze);
    add(800, 1, "unreachable", |world, id| {
        let is_on = world.random.chance(TURNED_ON);
        world.operate(id, |replica, _| replica.set_reachable(!is_on));
    });
    add(800, 1, "priority", |world, id| {
        let is_on = world.random.chance(TURNED_ON);
        world.operate(id, |replica, _| replica.set_leader_priority(50 + u8::from(is_on)));
    });
    add(200, 2, "slowness", World::slow_down);
    add(500, 2, "third member", |world, _| world.change_members(2, MemberOperation::Admit));
    add(1_000, 2, "back up", World::copy_directory);
    faults
}

impl World {
    pub(super) fn strike_pair(&mut self) {
        let id = self.random.below(self.profile.nodes.into()) as u32;
        self.copy_if_alone(id);
        if self.can_spare(id) && self.random.chance(HARMS) {
            match self.random.below(8) {
                0 => self.lose_voter(id),
                1..=3 => self.with_nemesis(Nemesis::strike_disk),
                _ => self.restore_voter(),
            }
        } else if self.random.chance(FAULTS) {
            let Fault { name, strike } = self.random.pick(&self.pair.faults);
            self.log(|| format!("fault of the pair at node {id}: {name}"));
            strike(self, id);
        }
    }

    /// Hits a member when a leader has just appended a configuration, so that only some of the members may get it.
    pub(super) fn strike_change(&mut self, leader: u32) {
        // A third voter is rare, and lets the leader commit without the other member.
        let has_third_voter = configuration(&self.nodes[leader as usize]).is_some_and(|it| it.voters.len() > 2);
        if !has_third_voter && !self.random.chance(STRUCK_CHANGES) {
            return;
        }
        if self.random.chance(600) {
            let id = self.random.below(self.profile.founders.into()) as u32;
            self.isolate(id);
        } else {
            self.nodes[leader as usize].power_goes_in_sync = Some(Span::millis(self.random.pick(&[1, 700])));
        }
    }

    pub(super) fn isolate(&mut self, id: u32) {
        self.network.partition(&mut self.queue, links_of(id, self.profile.nodes));
    }

    pub(super) fn end_slowness(&mut self, id: u32) {
        self.nodes[id as usize].slow_disk = Span::ZERO;
        self.network.set_slow(id, None);
    }

    /// Makes the node's disk slow, or its links narrow or long, until this fault hits it again.
    fn slow_down(&mut self, id: u32) {
        self.end_slowness(id);
        let span = Span::millis(self.random.pick(&[150, 700]));
        match self.random.below(6) {
            0 => self.nodes[id as usize].slow_disk = span,
            1 => self.network.set_slow(id, Some(SlowLink { rate: 0, delay: span })),
            2 => self.network.set_slow(id, Some(SlowLink { rate: 16_000, delay: Span::ZERO })),
            _ => {}
        }
    }

    fn cut_off_from_bucket(&mut self, id: u32) {
        let until = self.queue.now() + Span::millis(self.random.pick(&[300, 3_000]));
        self.pair.bucket.fails_until.insert(id, until);
    }

    fn freeze(&mut self, id: u32) {
        // The simulated Redis client does not know the answer of a frozen node.
        let is_on = self.random.chance(TURNED_ON) && !self.profile.redis;
        self.operate(id, |replica, _| replica.set_read_only(is_on));
    }

    /// Names a bucket that does not exist. The operator then repeats the right name until a leader accepts it.
    fn mistype_witness(&mut self) {
        if self.set_witness(Some("mistyped")) {
            base::mark!("pair: witness mistyped");
            self.pair.wants_new_witness = true;
        }
    }

    fn remove_witness(&mut self) {
        if self.set_witness(None) {
            base::mark!("pair: witness removed");
            self.pair.sets_witness_from = self.queue.now() + Span::millis(self.random.pick(&[0, 500, 2_000]));
        }
    }
}
