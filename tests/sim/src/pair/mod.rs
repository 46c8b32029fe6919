//! Two voters and a witness (C-380 to C-388). An operator sets the witness, and helps only where the design needs one.
//!
//! Most seeds add the [`faults`] of a pair to those of the nemesis, and the oracle judges them as in any run. The
//! others have one of the single [`failures`] at a time, and demand that writes resume. After healing, two voters must
//! be armed, with a ticket that can be won.

mod bucket;
mod failures;
mod faults;

use base::time::{Span, Time};
use engine::replica::{BucketAction, BucketAnswer, Replica};
use protocol::pair::{Composition, Witness};
use protocol::{EntryKind, Sequence};
use raft::Append;

use self::bucket::{Bucket, Caller};
use self::failures::Failing;
use self::faults::Backup;
use crate::node::Node;
use crate::oracle::violated;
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
    },
    Answer {
        caller: Caller,
        answer: BucketAnswer,
    },
    /// A process that has announced its stop exits.
    Exit {
        node: u32,
        life: u32,
    },
}

#[derive(Default)]
pub struct Pair {
    bucket: Bucket,
    backups: Vec<Backup>,
    failing: Option<Failing>,
}

impl Profile {
    /// A short profile of two founders with a witness. Some seeds have a third node that comes and goes.
    pub fn pair(seed: u64) -> Self {
        if seed.is_multiple_of(8) {
            let calm = Self::before_slowness(seed, 2);
            let think = Span::millis(200);
            return Self { pair: true, single_failures: true, slow_nodes: 0, think, turmoil: Span::secs(25), ..calm };
        }
        let drawn = Self::short(seed);
        Self {
            pair: true,
            nodes: Random::of(seed, "pair").pick(&[2, 2, 3]),
            founders: 2,
            changes: true,
            // The pair's own faults lose and copy disks, because only they know when the other member can go on.
            rot: false,
            misdirected: false,
            wipes: false,
            old_disks: false,
            reverts: false,
            drills: false,
            late_renewals: drawn.ends,
            // A pair needs a few quiet seconds to form again.
            turmoil: drawn.turmoil.times(2),
            think: drawn.think.times(8),
            fault_every: drawn.fault_every.times(3),
            ..drawn
        }
    }
}

impl Pair {
    pub fn new(profile: &Profile) -> Pair {
        let mut pair = Pair::default();
        let ignores_condition = Random::of(profile.seed, "bucket").chance(100);
        pair.bucket.ignores_condition = ignores_condition && !profile.single_failures;
        pair
    }
}

impl World {
    pub fn handle_pair(&mut self, event: PairEvent) {
        match event {
            PairEvent::Poll => self.poll_pair(),
            PairEvent::Lands { caller, witness, action } => self.land(caller, witness, action),
            PairEvent::Answer { caller, answer } => self.answer_caller(caller, answer),
            PairEvent::Exit { node, life } if self.runs(node, life) => self.crash(node, false, Span::secs(1)),
            PairEvent::Exit { .. } => {}
        }
    }

    /// Checks an append of a node. A leader that has changed the configuration may be hit before it sends that.
    pub fn observe_pair(&mut self, id: u32, append: &Append) {
        let Some(term_start) = self.nodes[id as usize].raft().and_then(raft::Raft::leads_from) else { return };
        let changes = append.entries.iter().any(|entry| entry.header.kind == EntryKind::Configuration);
        let first = append.entries.iter().find(|entry| entry.header.id.index == term_start);
        // Only a member that goes on alone changes the configuration before it has committed an entry.
        if changes && first.is_some_and(|noop| noop.header.sequence != Sequence(0)) {
            violated("C-381: going on alone extends the leases", id, format!("{first:?}"));
        }
        if changes && self.phase == Phase::Safety && !self.profile.single_failures {
            self.strike_change(id);
        }
    }

    /// Finds the reason why a healed cluster does not tolerate a failure yet.
    pub fn unsettled_pair(&self) -> Option<(u32, &'static str)> {
        let members = self.oracle.configuration().filter(|_| self.profile.pair)?;
        let is_armed = members.pairing.ticket().is_some_and(|ticket| self.pair.bucket.can_be_won(ticket));
        let is_settled = is_armed || members.voters.len() > 2;
        (!is_settled).then_some((u32::MAX, "C-385: a healed pair is armed, with a ticket that can be won"))
    }

    fn poll_pair(&mut self) {
        self.queue.after(POLL_INTERVAL, Event::Pair(PairEvent::Poll));
        let lacks_witness =
            |node: &&Node| node.leads() && configuration(node).is_some_and(|it| it.pairing.witness.is_none());
        if let Some(leader) = self.nodes.iter().find(lacks_witness) {
            self.set_witness(leader.id);
        }
        self.forget_harmless_copies();
        match self.phase {
            Phase::Safety if self.profile.single_failures => self.poll_failures(),
            Phase::Safety => self.strike_pair(),
            Phase::Liveness(_) | Phase::Equal { .. } => self.heal_pair(),
        }
    }

    fn heal_pair(&mut self) {
        self.pair.bucket.is_erratic = false;
        self.pair.bucket.fails_until.clear();
        let mut witnesses = self.nodes.iter().filter_map(|node| configuration(node)?.pairing.witness.as_ref());
        let was_emptied = witnesses.any(|witness| !self.pair.bucket.has_marker(witness.id));
        // A member that has restarted may have no other evidence that it is current.
        let needs_operator = was_emptied || self.is_any_disk_harmed();
        for id in 0..self.profile.nodes {
            self.operate(id, |replica, _| {
                replica.set_reachable(true);
                if replica.raft().is_some_and(raft::Raft::is_frozen) {
                    replica.set_frozen(false);
                }
            });
            if needs_operator {
                self.vouch(id);
            }
        }
    }

    fn set_witness(&mut self, id: u32) {
        let witness = Witness { bucket: "example".to_owned(), ..Witness::default() };
        // A refusal is no fault: the node may not lead, or may be setting a witness already.
        self.operate(id, |replica, now| _ = replica.set_witness(now, Some(witness)));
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

    /// The two voters, if the cluster would survive the loss of either now.
    fn tolerant_pair(&self) -> Option<[u32; 2]> {
        let members = self.oracle.configuration().filter(|members| members.learners.is_empty())?;
        let ticket = members.pairing.ticket()?;
        let bucket = &self.pair.bucket;
        let voters = [0, 1].map(|position| members.voters[position].id.0);
        let is_ready = |id: &u32| {
            let node = &self.nodes[*id as usize];
            let can_claim = node.raft().is_some_and(|raft| raft.claimable_ticket() == Some(ticket));
            can_claim && configuration(node) == Some(&members) && !node.running().replica.is_setting_witness()
        };
        let is_bucket_ready = bucket.can_be_won(ticket) && bucket.in_flight == 0 && !bucket.ignores_condition;
        (is_bucket_ready && voters.iter().all(is_ready) && !self.is_any_disk_harmed()).then_some(voters)
    }
}

fn configuration(node: &Node) -> Option<&Composition> {
    node.raft().map(|raft| &**raft.configuration())
}
