//! This node's requests to the witness's bucket (C-380, C-388, C-389).
//!
//! Each batch derives the one [`Task`] that the state calls for, and sends its next request. A task that is no longer
//! called for is simply left, and the answer to its request is ignored. No read or write of a client waits for this.

use base::random::SplitMix64;
use base::time::{Span, Time};
use protocol::ClusterId;
use protocol::pair::Ticket;
use raft::safety::pair;
use raft::{AppendSequence, Raft};

use super::arming::Arming;
use super::claim::Claim;
use super::inspection::{Inspection, Inspections, ticket_of_interest};
use crate::limits;
use crate::replica::{
    BucketAction, BucketAnswer, BucketObject, BucketRequest, Effects, EpochState, Holder, Settings, new_witness_id,
};

#[derive(Debug)]
pub struct BucketTasks {
    own: Holder,
    election_timeout: Span,
    random: SplitMix64,
    /// The latest claim. It outlasts its task, so that a loser does not claim again.
    claim: Option<(Ticket, Claim)>,
    /// The other member may be leaving the first claim to this one.
    pub has_head_start: bool,
    /// The last ticket for which a claim has sent a write, so that this process may be its holder.
    written: Option<Ticket>,
    /// An operator has declared that the data directory is no copy.
    is_vouched_for: bool,
    pub inspections: Inspections,
    /// The last announcement whose object this process has written or found.
    announced: Option<Task>,
    work: Option<Work>,
    /// The number of the latest request.
    number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    Claim(Ticket),
    Inspect(Ticket),
    /// Creates the notice of an epoch whose arming is committed (C-388).
    Announce(Ticket),
    /// Creates the ticket of a time alone that has begun without one (C-390). An inspection looks for a time alone only
    /// if the ticket exists, and a copy from the armed epoch could otherwise win it.
    UseUpTicket(Ticket),
    /// Creates the object of a time alone whose demotion is committed (C-389).
    AnnounceAlone(Ticket),
    /// Creates the marker of a new witness.
    Mark,
}

/// The progress of a task.
#[derive(Debug)]
struct Work {
    task: Task,
    /// The append that must complete before a claim, because a winner with a hung disk would block both members.
    probe: Option<AppendSequence>,
    /// When the bucket has last answered a claim. The claim creates nothing before the first answer, because a node that
    /// only sends would take the ticket, and never learn of it.
    answered_at: Option<Time>,
    /// Until this time, a claim goes on even if the other member is back. The bucket's answers extend it.
    firm_until: Time,
    /// The progress of [`Task::Inspect`].
    inspection: Option<Inspection>,
    /// The number of the request whose answer is awaited.
    awaited: Option<u64>,
    /// When the awaited request times out, or else when the next one may be sent.
    due: Time,
    failures: u32,
}

impl BucketTasks {
    pub fn new(settings: &Settings) -> BucketTasks {
        BucketTasks {
            own: Holder { disk: settings.incarnation, process: settings.boot, committed: None },
            election_timeout: settings.tuning.election_timeout_min,
            random: SplitMix64::new(settings.seed ^ settings.boot),
            claim: None,
            has_head_start: false,
            written: None,
            is_vouched_for: false,
            inspections: Inspections::default(),
            announced: None,
            work: None,
            number: 0,
        }
    }

    /// The ticket that this process would claim if the other member failed. `on_trust` is the one that
    /// `witness-claim-after` permits.
    pub fn claimable_ticket(&self, on_trust: Option<Ticket>, raft: &Raft) -> Option<Ticket> {
        if let Some(ticket) = pair::claimable_ticket(raft) {
            return Some(ticket);
        }
        // A claim on trust would lose a ticket that is taken, and `status` would then advise no operator's claim.
        let ticket = on_trust?;
        let was_open = self.inspections.state_of(ticket) == Some(EpochState::Open) || self.claim_for(ticket).is_some();
        if was_open { Some(ticket) } else { None }
    }

    /// Begins the task that the state calls for, unless that is the present one, and sends a request that is due.
    pub fn advance(
        &mut self,
        now: Time,
        cluster: ClusterId,
        to_claim: Option<Ticket>,
        arming: &mut Arming,
        raft: &mut Raft,
        effects: &mut Effects,
    ) {
        let wanted = self.wanted_task(now, to_claim, arming, raft);
        if wanted != self.task() {
            self.work = None;
            if let Some(task) = wanted {
                self.begin(now, task, raft, effects);
            }
        }
        self.send_if_due(now, cluster, arming, raft, effects);
    }

    /// The first of these that applies: a claim, the marker of a new witness, an announcement, an inspection.
    fn wanted_task(&self, now: Time, to_claim: Option<Ticket>, arming: &Arming, raft: &Raft) -> Option<Task> {
        if let Some(ticket) = to_claim {
            let is_decided = self.claim_for(ticket).is_some_and(|claim| claim.action().is_none());
            if !is_decided {
                return Some(Task::Claim(ticket));
            }
        }
        if let Some(new) = &arming.new_witness {
            return if new.is_marked { None } else { Some(Task::Mark) };
        }
        let announcement = match pair::ticket_to_announce(raft) {
            Some(ticket) => Some(Task::Announce(ticket)),
            None => pair::time_alone_to_announce(raft).map(|(ticket, _)| self.next_announcement_alone(ticket)),
        };
        if announcement.is_some() && announcement != self.announced {
            return announcement;
        }
        let ticket = ticket_of_interest(raft)?;
        if self.inspections.is_due(now, ticket) { Some(Task::Inspect(ticket)) } else { None }
    }

    /// The ticket of a time alone comes before its object.
    fn next_announcement_alone(&self, ticket: Ticket) -> Task {
        let has_won = self.claim_for(ticket).is_some_and(|claim| claim.is_won());
        let has_created = [Task::UseUpTicket(ticket), Task::AnnounceAlone(ticket)].map(Some).contains(&self.announced);
        if has_won || has_created { Task::AnnounceAlone(ticket) } else { Task::UseUpTicket(ticket) }
    }

    fn begin(&mut self, now: Time, task: Task, raft: &mut Raft, effects: &mut Effects) {
        let mut work = Work {
            task,
            probe: None,
            answered_at: None,
            firm_until: now + self.election_timeout.half(),
            inspection: None,
            awaited: None,
            due: now,
            failures: 0,
        };
        match task {
            Task::Claim(ticket) => {
                if self.claim_for(ticket).is_none() {
                    self.claim = Some((ticket, Claim::new(ticket.epoch, self.own, self.is_vouched_for)));
                }
                // A claim that is left may have used the ticket up, and one that is lost does not say to whom.
                self.inspections.forget();
                work.probe = Some(raft.probe_disk());
                effects.more = true;
            }
            Task::Inspect(ticket) if pair::ticket_to_check(raft).is_some() => {
                work.inspection = Some(Inspection::of_next(ticket.epoch));
            }
            Task::Inspect(ticket) => work.inspection = Some(Inspection::of_present(ticket.epoch)),
            Task::Announce(_) | Task::UseUpTicket(_) | Task::AnnounceAlone(_) | Task::Mark => {}
        }
        self.work = Some(work);
    }

    /// Sends the task's next request, or repeats one that has timed out.
    fn send_if_due(&mut self, now: Time, cluster: ClusterId, arming: &mut Arming, raft: &Raft, effects: &mut Effects) {
        let Some(work) = &mut self.work else { return };
        // A claim's first request only reads, so it need not wait for the probe.
        let awaits_probe = work.probe.is_some() && work.answered_at.is_some();
        if now < work.due || awaits_probe {
            return;
        }
        let action = match work.task {
            Task::Claim(ticket) if let Some(answered_at) = work.answered_at => {
                self.written = Some(ticket);
                work.firm_until = answered_at + Span::millis(limits::WITNESS_TIMEOUT_MS);
                self.claim.and_then(|(_, claim)| claim.action()).expect("it is undecided")
            }
            Task::Claim(_) => BucketAction::Read(BucketObject::Marker),
            Task::Inspect(_) => BucketAction::Read(work.inspection.expect("it has begun").object()),
            Task::Announce(ticket) => BucketAction::Create(BucketObject::Notice(ticket.epoch), Holder::NOBODY),
            Task::UseUpTicket(ticket) => BucketAction::Create(BucketObject::Ticket(ticket.epoch), self.own),
            Task::AnnounceAlone(ticket) => {
                let committed = pair::time_alone_to_announce(raft).map(|(_, committed)| committed);
                BucketAction::Create(BucketObject::Alone(ticket.epoch), Holder { committed, ..self.own })
            }
            Task::Mark => BucketAction::Create(BucketObject::Marker, Holder::NOBODY),
        };
        let witness = if work.task == Task::Mark {
            // Each attempt has its own id. A late one could otherwise restore the marker in an emptied bucket.
            arming.give_new_id(new_witness_id(cluster, self.random.draw()))
        } else {
            raft.configuration().pairing.witness.clone().expect("a ticket has a witness")
        };
        self.number += 1;
        effects.bucket.push(BucketRequest { number: self.number, witness, action, lost: pair::lost_time_alone(raft) });
        work.awaited = Some(self.number);
        work.due = now + Span::millis(limits::WITNESS_TIMEOUT_MS);
    }

    /// Takes the answer to a request.
    pub fn answered(&mut self, now: Time, number: u64, answer: BucketAnswer, arming: &mut Arming, raft: &mut Raft) {
        let Some(work) = &mut self.work else { return };
        if work.awaited != Some(number) {
            return;
        }
        work.awaited = None;
        work.due = now;
        let has_failed = answer == BucketAnswer::Failed;
        match (work.task, answer) {
            (Task::Claim(ticket), _) if !has_failed && work.answered_at.is_none() => {
                work.answered_at = Some(now);
                // After a late answer, this may be the node whose network has failed. The other one then goes first.
                if self.has_head_start && now >= work.firm_until && self.written != Some(ticket) {
                    work.due = now + self.election_timeout;
                }
            }
            (Task::Claim(ticket), _) if !has_failed => {
                work.answered_at = Some(now);
                let (_, claim) = self.claim.as_mut().expect("a claim outlasts its task");
                claim.answered(answer);
                if claim.is_won() {
                    pair::hold_ticket(raft, ticket);
                } else if claim.is_lost() {
                    self.inspections.hold_elections(raft);
                }
            }
            (Task::Inspect(ticket), BucketAnswer::Absent | BucketAnswer::Found(_)) => {
                let inspection = work.inspection.as_mut().expect("it has begun");
                if let Some(state) = inspection.answered(answer) {
                    self.work = None;
                    self.inspections.record(now, ticket, state, raft);
                }
            }
            (
                Task::Announce(_) | Task::UseUpTicket(_) | Task::AnnounceAlone(_),
                BucketAnswer::Created | BucketAnswer::Exists,
            ) => {
                self.announced = Some(work.task);
                self.work = None;
            }
            (Task::Mark, BucketAnswer::Created) => {
                arming.note_marker();
                self.work = None;
            }
            _ => {
                let pause = limits::WITNESS_RETRY_MS_MIN << work.failures.min(16);
                work.due = now + Span::millis(pause.min(limits::WITNESS_RETRY_MS_MAX));
                work.failures = work.failures.saturating_add(1);
            }
        }
    }

    #[inline]
    pub fn persisted(&mut self, sequence: AppendSequence) {
        if let Some(work) = &mut self.work
            && work.probe <= Some(sequence)
        {
            work.probe = None;
        }
    }

    /// Takes an operator's word that the data directory is no copy.
    pub fn vouch(&mut self) {
        if self.is_vouched_for {
            return;
        }
        self.is_vouched_for = true;
        // The claim may have been lost to an earlier process on this disk.
        self.claim = None;
        self.work = None;
    }

    /// Leaves the creation of a marker, whose answer must not count for another new witness.
    pub fn leave_marker(&mut self) {
        if self.task() == Some(Task::Mark) {
            self.work = None;
        }
    }

    /// Leader: inspects a used ticket again in each term, because its holder may have gone on alone since (C-389).
    pub fn begin_term(&mut self) {
        self.inspections.forget_used_ticket();
        if matches!(self.task(), Some(Task::Inspect(_))) {
            self.work = None;
        }
    }

    pub fn is_claiming(&self) -> bool {
        matches!(self.task(), Some(Task::Claim(_)))
    }

    /// Whether a claim is getting answers, so that it will probably be decided soon.
    pub fn is_claim_answered(&self, now: Time) -> bool {
        let answered_at = self.work.as_ref().and_then(|work| work.answered_at);
        answered_at.is_some_and(|at| now.since(at) < Span::millis(limits::STOP_CLAIM_MS))
    }

    /// Whether a claim goes on although the other member is back. A link that keeps failing may be up too briefly for
    /// an election, and a claim that is left after its write keeps the other member from winning too.
    pub fn is_claim_firm(&self, now: Time, ticket: Ticket) -> bool {
        self.work.as_ref().is_some_and(|work| work.task == Task::Claim(ticket) && now < work.firm_until)
    }

    pub fn has_lost(&self, ticket: Ticket) -> bool {
        self.claim_for(ticket).is_some_and(|claim| claim.is_lost())
    }

    /// When the present task has its next request.
    pub fn next_deadline(&self) -> Time {
        self.work.as_ref().map_or(Time::NEVER, |work| work.due)
    }

    fn task(&self) -> Option<Task> {
        self.work.as_ref().map(|work| work.task)
    }

    fn claim_for(&self, ticket: Ticket) -> Option<Claim> {
        match self.claim {
            Some((claimed, claim)) if claimed == ticket => Some(claim),
            _ => None,
        }
    }
}
