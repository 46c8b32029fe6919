//! The witness: a bucket that can be slow, lose requests and answers, fail for one node, and be emptied.

use std::collections::BTreeMap;

use base::time::{Span, Time};
use engine::replica::{BucketAction, BucketAnswer, BucketObject, BucketRequest, Holder, Input};
use protocol::Incarnation;
use protocol::pair::Ticket;

use super::PairEvent;
use crate::oracle::violated;
use crate::phases::Phase;
use crate::world::{Event, World};

/// The rate (per mille) of each fault of a request, while the bucket is erratic.
const ERRATIC: u64 = 120;
/// The time in which a claim is won and used. It is well within the timeout of a request.
const CLAIM: Span = Span::millis(500);
/// The name of the only bucket that exists.
pub const NAME: &str = "example";

#[derive(Default)]
pub struct Bucket {
    /// The objects, by the id of their witness.
    objects: BTreeMap<(u64, BucketObject), Holder>,
    /// The store overwrites an object although the request forbids that.
    pub ignores_condition: bool,
    pub is_erratic: bool,
    /// An inspection takes longer than an election, but ends before that stops waiting for it (C-389).
    pub is_slow: bool,
    /// The bucket is emptied just before the next write of a ticket that names another disk.
    pub empties_before_rival: bool,
    /// For each node, the time until which its requests fail.
    pub fails_until: BTreeMap<u32, Time>,
    /// The requests that have not landed, and the answers that have not arrived.
    pub in_flight: u32,
}

/// The process that waits for an answer, and the number of its request.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Caller {
    node: u32,
    life: u32,
    number: u64,
}

impl Bucket {
    pub fn has_marker(&self, witness: u64) -> bool {
        self.objects.contains_key(&(witness, BucketObject::Marker))
    }

    pub fn can_be_won(&self, Ticket { witness, epoch }: Ticket) -> bool {
        self.has_marker(witness) && !self.objects.contains_key(&(witness, BucketObject::Ticket(epoch)))
    }

    /// Whether the epoch has a notice or a ticket.
    pub fn knows_of(&self, Ticket { witness, epoch }: Ticket) -> bool {
        let objects = [BucketObject::Notice(epoch), BucketObject::Ticket(epoch)];
        objects.into_iter().any(|object| self.objects.contains_key(&(witness, object)))
    }

    /// The disk that has announced a time alone in this epoch.
    pub fn alone_in(&self, Ticket { witness, epoch }: Ticket) -> Option<Incarnation> {
        self.objects.get(&(witness, BucketObject::Alone(epoch))).map(|holder| holder.disk)
    }

    fn is_rival(&self, witness: u64, action: BucketAction) -> bool {
        let BucketAction::Create(object, rival) = action else { return false };
        self.objects.get(&(witness, object)).is_some_and(|holder| holder.disk != rival.disk)
    }

    pub fn execute(&mut self, witness: u64, action: BucketAction) -> BucketAnswer {
        match action {
            BucketAction::Read(object) => {
                self.objects.get(&(witness, object)).map_or(BucketAnswer::Absent, |holder| BucketAnswer::Found(*holder))
            }
            BucketAction::Create(object, _)
                if self.objects.contains_key(&(witness, object)) && !self.ignores_condition =>
            {
                BucketAnswer::Exists
            }
            BucketAction::Create(object, holder) => {
                self.objects.insert((witness, object), holder);
                BucketAnswer::Created
            }
        }
    }
}

impl World {
    pub fn send_to_bucket(&mut self, node: u32, BucketRequest { number, witness, action, lost }: &BucketRequest) {
        if lost.is_some() {
            violated("C-389: only a loss is reported", node, format!("{lost:?}"));
        }
        let caller = Caller { node, life: self.nodes[node as usize].life, number: *number };
        let is_cut_off = self.pair.bucket.fails_until.get(&node).is_some_and(|until| self.queue.now() < *until);
        // Damage to the disk of a member that is alone loses writes by design, so a damaged member must not win.
        let is_claim = matches!(action, BucketAction::Create(BucketObject::Ticket(_), _));
        let must_lose = is_claim && self.nodes[node as usize].damage.harmed;
        // A new marker lets the leader disarm, and the pair then depends on both disks (C-386).
        let is_marker = matches!(action, BucketAction::Create(BucketObject::Marker, _));
        let must_stay_armed = is_marker && self.phase == Phase::Safety && self.is_any_disk_harmed();
        let fails = is_cut_off || must_lose || must_stay_armed || witness.bucket != NAME;
        if !fails && !self.is_erratic() {
            self.pass_on(PairEvent::Lands { caller, witness: witness.id, action: *action, is_late: false });
        } else if self.random.chance(500) {
            self.pass_on(PairEvent::Answer { caller, answer: BucketAnswer::Failed });
        }
    }

    /// Executes a request, whether or not its process still runs.
    pub(super) fn land(&mut self, caller: Caller, witness: u64, action: BucketAction, is_late: bool) {
        let bucket = &mut self.pair.bucket;
        let is_rival = bucket.is_rival(witness, action);
        // A faulty store does most harm if the first claim is over by the time that the second one lands.
        if is_rival && !is_late && (bucket.empties_before_rival || bucket.ignores_condition) {
            return self.queue.after(CLAIM, Event::Pair(PairEvent::Lands { caller, witness, action, is_late: true }));
        }
        bucket.in_flight -= 1;
        if is_rival && std::mem::take(&mut bucket.empties_before_rival) {
            self.empty_bucket();
        }
        let answer = self.pair.bucket.execute(witness, action);
        let answer = if self.is_erratic() { BucketAnswer::Failed } else { answer };
        self.pass_on(PairEvent::Answer { caller, answer });
    }

    pub(super) fn answer_caller(&mut self, Caller { node, life, number }: Caller, answer: BucketAnswer) {
        self.pair.bucket.in_flight -= 1;
        if self.runs(node, life) {
            self.input(node, Input::Bucket { number, answer });
        }
    }

    /// Deletes all objects, unless the survivor of a harmed disk depends on the ticket.
    pub(super) fn empty_bucket(&mut self) {
        if !self.is_any_disk_harmed() {
            base::mark!("pair: bucket emptied");
            self.pair.bucket.objects.clear();
        }
    }

    fn pass_on(&mut self, event: PairEvent) {
        let longest_ms = if self.is_erratic() {
            4_000
        } else if self.pair.bucket.is_slow {
            300
        } else {
            40
        };
        self.pair.bucket.in_flight += 1;
        self.queue.after(Span::millis(self.random.between(1, longest_ms)), Event::Pair(event));
    }

    fn is_erratic(&mut self) -> bool {
        self.pair.bucket.is_erratic && self.random.chance(ERRATIC)
    }
}
