//! Two voters and a witness (C-380 to C-389). An operator sets the witness, and helps only where the design needs one.
//!
//! Most seeds add the [`faults`] and [`copies`] of a pair to those of the nemesis, and the oracle judges them as in any
//! run. The others have one of the single [`failures`] at a time, and demand that writes resume. After healing, both
//! voters must be able to claim a ticket that can be won ([`checks`]). Some seeds are [`unattended`] sites instead.

mod bucket;
mod checks;
mod copies;
mod failures;
mod faults;
mod stops;
mod unattended;

use base::time::{Span, Time};
use engine::replica::{BucketAction, BucketAnswer, Replica};
use protocol::configuration::Configuration;
use protocol::pair::{Ticket, Witness};
use protocol::{EntryId, NodeId};
use raft::safety::pair;

use self::bucket::{Bucket, Caller};
use self::copies::{Backup, Latest};
use self::failures::Failing;
use self::faults::Fault;
use self::stops::Stop;
use self::unattended::Trial;
use crate::node::Node;
use crate::phases::Phase;
use crate::profile::Profile;
use crate::random::Random;
use crate::world::{Event, World};

const POLL_INTERVAL: Span = Span::millis(100);

#[derive(Debug, Hash)]
pub enum PairEvent {
    Poll,
    Lands {
        caller: Caller,
        witness: u64,
        action: BucketAction,
        /// The request has been held up once.
        is_late: bool,
    },
    Answer {
        caller: Caller,
        answer: BucketAnswer,
    },
    /// A process that has announced its stop exits, if it may.
    Exit(Stop),
}

#[derive(Default)]
pub struct PairSimulation {
    bucket: Bucket,
    backups: Vec<Backup>,
    latest: Option<Latest>,
    faults: Vec<Fault>,
    failing: Option<Failing>,
    trial: Option<Trial>,
    /// The end of the last single failure, which comes after its judgement. No other begins until then.
    fails_until: Time,
    /// The operator sets the witness again as soon as a leader accepts that.
    wants_new_witness: bool,
    /// Until this time, the operator leaves the cluster without a witness.
    sets_witness_from: Time,
    /// The number of processes that are stopping. The pair may be disarmed at any moment then (C-390).
    stopping: u32,
    /// The newest entry by which a member has gone on alone.
    demotion: Option<EntryId>,
    /// The follower that was restarted after the last write, and the last time at which it had no leader.
    idle_restart: Option<(u32, Time)>,
    /// That follower has become current.
    has_restarted_idle: bool,
}

impl Profile {
    /// A short profile of two founders with a witness. Some seeds have a third node that comes and goes.
    pub fn pair(seed: u64) -> Self {
        if seed.is_multiple_of(8) || unattended::has_seed(seed) {
            let calm = Self::before_slowness(seed, 2);
            let think = Span::millis(200);
            let turmoil = Span::secs(if unattended::has_seed(seed) { 60 } else { 25 });
            return Self { pair: true, single_failures: true, slow_nodes: 0, think, turmoil, ..calm };
        }
        let mut random = Random::of(seed, "pair");
        let nodes = random.pick(&[2, 2, 3]);
        // The pair's own faults lose and copy disks, because only they know which copies the rules cover.
        let drawn = match seed % 4 {
            // Without the nemesis's outages, the pair is mostly armed when one of its own faults hits it.
            2 => Self { partitions: false, resets: false, ..Self::calm(seed) },
            _ => Self::short(seed).without_damage(),
        };
        Self {
            pair: true,
            nodes,
            founders: 2,
            changes: true,
            rot: random.chance(500),
            misdirected: random.chance(200),
            // With a third node, a member may not know the address of the one that was copied.
            drills: random.chance(400) && nodes == 2,
            late_renewals: drawn.ends,
            // A pair needs a few quiet seconds to form again.
            turmoil: drawn.turmoil.times(2),
            think: drawn.think.times(8),
            fault_every: drawn.fault_every.times(3),
            ..drawn
        }
    }
}

impl PairSimulation {
    pub fn new(profile: &Profile) -> PairSimulation {
        let mut pair = PairSimulation { faults: faults::draw(profile.seed), ..PairSimulation::default() };
        let ignores_condition = Random::of(profile.seed, "bucket").chance(150);
        pair.bucket.ignores_condition = ignores_condition && !profile.single_failures;
        pair
    }
}

impl World {
    pub fn handle_pair(&mut self, event: PairEvent) {
        match event {
            PairEvent::Poll => self.poll_pair(),
            PairEvent::Lands { caller, witness, action, is_late } => self.land(caller, witness, action, is_late),
            PairEvent::Answer { caller, answer } => self.answer_caller(caller, answer),
            PairEvent::Exit(stop) => self.exit_if_done(stop),
        }
    }

    fn poll_pair(&mut self) {
        self.queue.after(POLL_INTERVAL, Event::Pair(PairEvent::Poll));
        self.tend_reverted_survivor();
        if self.pair.latest.is_some() {
            return;
        }
        self.forget_past_harm();
        self.check_notices();
        let lacks_witness =
            |node: &Node| node.leads() && configuration(node).is_some_and(|it| it.pairing.witness.is_none());
        let is_missed = self.queue.now() >= self.pair.sets_witness_from && self.nodes.iter().any(lacks_witness);
        if is_missed || self.pair.wants_new_witness {
            let is_set = self.set_witness(Some(bucket::NAME));
            self.pair.wants_new_witness &= !is_set && !self.is_any_disk_harmed();
        }
        match self.phase {
            Phase::Safety if unattended::has_seed(self.profile.seed) => self.poll_unattended(),
            Phase::Safety if self.profile.single_failures => self.poll_failures(),
            Phase::Safety => self.strike_pair(),
            Phase::Liveness(_) | Phase::Equal { .. } => self.heal_pair(),
        }
    }

    fn heal_pair(&mut self) {
        self.pair.bucket.is_erratic = false;
        self.pair.bucket.empties_before_rival = false;
        self.pair.bucket.fails_until.clear();
        let mut witnesses = self.nodes.iter().filter_map(|node| configuration(node)?.pairing.witness.as_ref());
        let was_emptied = witnesses.any(|witness| !self.pair.bucket.has_marker(witness.id));
        // A member that has restarted may have no other evidence that it is current.
        let needs_operator = was_emptied || self.is_any_disk_harmed();
        for id in 0..self.profile.nodes {
            self.end_slowness(id);
            self.operate(id, |replica, _| {
                replica.set_reachable(true);
                if replica.is_read_only() {
                    replica.set_read_only(false);
                }
            });
            if needs_operator {
                self.vouch(id);
            }
        }
        self.check_idle_restart();
    }

    /// Asks the leader to use this bucket, or none. Returns whether it has begun to.
    fn set_witness(&mut self, bucket: Option<&str>) -> bool {
        // A change of the witness disarms the pair, which then depends on both disks (C-386).
        // The disk of a removed node does not count, because nothing would ever repair it.
        let members = self.oracle.configuration();
        let is_member = |node: &&Node| members.as_ref().is_none_or(|it| it.member(NodeId(node.id)).is_some());
        let is_harmed = self.nodes.iter().filter(is_member).any(|node| node.damage.is_harmed());
        let leader = self.nodes.iter().find(|node| node.leads()).filter(|_| !is_harmed);
        let Some(id) = leader.map(|node| node.id) else { return false };
        let witness = bucket.map(|bucket| Witness { bucket: bucket.to_owned(), ..Witness::default() });
        let mut has_begun = false;
        self.operate(id, |replica, now| has_begun = replica.set_witness(now, witness).is_ok());
        has_begun
    }

    /// Declares that the node's data directory is no copy, if that is true.
    fn vouch(&mut self, id: u32) {
        if !self.nodes[id as usize].damage.is_harmed() {
            self.operate(id, |replica, now| _ = replica.vouch_for_directory(now));
        }
    }

    /// Calls the replica of a node that runs.
    fn operate(&mut self, id: u32, call: impl FnOnce(&mut Replica, Time)) {
        let now = self.queue.now();
        let node = &mut self.nodes[id as usize];
        let local = node.local(now);
        let Some(process) = node.process.as_mut().filter(|_| now >= node.paused_until) else { return };
        call(&mut process.replica, local);
        self.note_creation(id);
        self.wake(id, now + Span(1));
    }

    fn is_any_disk_harmed(&self) -> bool {
        self.nodes.iter().any(|node| node.damage.is_harmed())
    }

    /// The two voters, if each of them would claim the present ticket, and no change is under way.
    fn able_voters(&self) -> Option<[u32; 2]> {
        let members = self.oracle.configuration()?;
        let ticket = members.pairing.ticket()?;
        let voters = [0, 1].map(|position| members.voters[position].id.0);
        let is_able = |id: &u32| {
            let node = &self.nodes[*id as usize];
            let can_claim = node.raft().is_some_and(|raft| pair::claimable_ticket(raft) == Some(ticket));
            can_claim && configuration(node) == Some(&members) && !node.running().replica.is_setting_witness()
        };
        voters.iter().all(is_able).then_some(voters)
    }

    /// The two voters, if the cluster would survive the loss of either now.
    fn tolerant_pair(&self) -> Option<[u32; 2]> {
        let ticket = self.oracle.configuration().filter(|members| members.learners.is_empty())?.pairing.ticket()?;
        let bucket = &self.pair.bucket;
        let is_bucket_ready = bucket.can_be_won(ticket) && bucket.in_flight == 0 && !bucket.ignores_condition;
        self.able_voters().filter(|_| is_bucket_ready && !self.is_any_disk_harmed() && self.pair.stopping == 0)
    }
}

fn configuration(node: &Node) -> Option<&Configuration> {
    node.raft().map(|raft| &**raft.configuration())
}

/// The epoch that this node checks at a start, if it is a sole voter with a witness and a learner (C-388).
fn next_ticket_of_sole_voter(configuration: &Configuration, id: u32) -> Option<Ticket> {
    let is_alone = configuration.voters.len() == 1 && configuration.is_voter(NodeId(id));
    let witness = configuration.pairing.witness.as_ref().filter(|_| is_alone && !configuration.learners.is_empty())?;
    Some(Ticket { witness: witness.id, epoch: configuration.pairing.epoch + 1 })
}
