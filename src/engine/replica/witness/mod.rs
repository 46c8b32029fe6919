//! The replica's dealings with the witness of a pair (C-380, C-388, C-389). `raft/pair.rs` explains why they are safe.
//!
//! ```text
//! node 1                                               bucket
//! no byte from node 0 for an election timeout
//! syncs its log, to see that its own disk works
//! reads the marker, to see that answers arrive   -->   any answer
//! creates the ticket of epoch 4                  -->   created
//! creates it again                               -->   412, so the store checks the condition
//! reads the ticket                               -->   it names this process
//! reads the marker                               -->   it exists, so the bucket was not emptied
//! passes the ticket to Raft, which goes on alone
//! commits the demotion, and announces that       -->   created
//! ```
//!
//! While both members work, each writes the notice of a new epoch, and checks that its ticket can still be won.
//!
//! Each batch derives the one [`Task`] that the state calls for, and sends its next request. A task that is no longer
//! called for is simply left, and the answer to its request is ignored. No read or write of a client waits for this.

mod arming;
mod claim;
mod inspection;
mod partner;

use base::random::SplitMix64;
use base::time::{Span, Time};
use protocol::disk::DiskReport;
use protocol::pair::{PairReport, Ticket, Witness};
use protocol::suitability::DEFAULT_PRIORITY;
use protocol::{NodeId, Term};
use raft::{AppendSequence, Raft};

use self::arming::{Arming, NewWitness, Probation, with_witness};
use self::partner::Partner;
use super::appender::Appender;
use super::formation::Formation;
use super::{
    BucketAction, BucketAnswer, BucketObject, BucketRequest, Control, Effects, EpochState, Holder, NotChanged,
    PairCondition, Settings,
};
use crate::limits;

pub use self::claim::Claim;
pub use self::inspection::Inspection;

/// This process's part in a pair.
#[derive(Debug)]
pub struct WitnessClient {
    own: Holder,
    random: SplitMix64,
    partner: Option<Partner>,
    /// This node's report as it was sent last, but with the present priority.
    report: PairReport,
    next_report: Time,
    /// The latest claim. It outlasts its task, so that a loser does not claim again.
    claim: Option<(Ticket, Claim)>,
    /// An operator has declared that the data directory is no copy.
    is_vouched_for: bool,
    /// The process has followed another leader. If it is a sole voter without having gone on alone, it is thus a copy
    /// that has caught up into its own past, whatever the witness shows (C-388).
    has_followed: bool,
    arming: Arming,
    probation: Probation,
    /// The epoch that was inspected last, and the result.
    inspected: Option<(Ticket, EpochState)>,
    /// When that epoch is inspected again.
    next_inspection: Time,
    /// When elections stop waiting for an inspection. The next batch sets it if it is missing.
    wait_ends: Option<Time>,
    /// The last term in which this process has led.
    led: Term,
    /// The last announcement whose object this process has written or found.
    announced: Option<Task>,
    condition: PairCondition,
    work: Option<Work>,
    /// The number of the latest request.
    number: u64,
    next_deadline: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    Claim(Ticket),
    Inspect(Ticket),
    /// Creates the notice of an epoch whose arming is committed (C-388).
    Announce(Ticket),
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
    /// A claim has had no answer yet. A node that only sends would take the ticket, and never learn of it.
    is_unanswered: bool,
    /// The progress of [`Task::Inspect`].
    inspection: Option<Inspection>,
    /// The number of the request whose answer is awaited.
    awaited: Option<u64>,
    /// When the awaited request times out, or else when the next one may be sent.
    due: Time,
    failures: u32,
}

impl WitnessClient {
    pub fn new(settings: &Settings) -> WitnessClient {
        let report = PairReport { priority: DEFAULT_PRIORITY, ..PairReport::default() };
        WitnessClient {
            own: Holder { disk: settings.incarnation, process: settings.boot, committed: None },
            random: SplitMix64::new(settings.seed ^ settings.boot),
            partner: None,
            report,
            next_report: Time(0),
            claim: None,
            is_vouched_for: false,
            has_followed: false,
            arming: Arming::default(),
            probation: Probation::default(),
            inspected: None,
            next_inspection: Time(0),
            wait_ends: None,
            led: Term(0),
            announced: None,
            condition: PairCondition::default(),
            work: None,
            number: 0,
            next_deadline: Time::NEVER,
        }
    }

    /// Whether [`WitnessClient::advance`] has anything to do. It never has in a cluster without a witness.
    #[inline]
    pub fn is_in_use(&self, raft: &Raft) -> bool {
        raft.configuration().pairing.witness.is_some() || self.next_deadline != Time::NEVER
    }

    #[inline]
    pub fn next_deadline(&self) -> Time {
        self.next_deadline
    }

    /// How long the demoted member must have been in sync before it is promoted.
    #[inline]
    pub fn probation(&self) -> Span {
        self.probation.span
    }

    pub fn set_priority(&mut self, priority: u8) {
        self.report.priority = priority;
    }

    pub fn condition(&self) -> PairCondition {
        self.condition
    }

    /// Leader: checks that the witness can be changed to this one now.
    pub fn may_set_witness(&self, witness: Option<Witness>, appender: &Appender<'_>) -> Result<(), NotChanged> {
        if !appender.raft.is_leader() {
            return Err(NotChanged::NotLeader(appender.raft.leader()));
        }
        if self.arming.new_witness.as_ref().is_some_and(|new| !new.is_renewal) {
            return Err(NotChanged::Busy);
        }
        with_witness(witness, appender).map(drop)
    }

    /// Leader: begins to set, replace or remove the witness. A witness gets a new id.
    pub fn set_witness(
        &mut self,
        now: Time,
        witness: Option<Witness>,
        appender: &Appender<'_>,
    ) -> Result<(), NotChanged> {
        self.may_set_witness(witness.clone(), appender)?;
        self.arming.new_witness = Some(NewWitness::new(now, witness));
        // The answer to an earlier marker must not count for this one.
        self.work.take_if(|work| work.task == Task::Mark);
        self.next_deadline = now;
        Ok(())
    }

    pub fn is_setting_witness(&self) -> bool {
        self.arming.new_witness.is_some()
    }

    /// Takes an operator's word that the data directory is no copy. Returns false if Raft knows better.
    pub fn vouch(&mut self, now: Time, raft: &mut Raft) -> bool {
        let is_accepted = raft.assume_current(now);
        if is_accepted && !std::mem::replace(&mut self.is_vouched_for, true) {
            // The claim may have been lost to an earlier process on this disk.
            self.claim = None;
            self.work = None;
        }
        is_accepted
    }

    /// Notes that bytes have arrived from a peer.
    #[inline]
    pub fn heard(&mut self, now: Time, from: NodeId) {
        if let Some(partner) = self.partner.as_mut().filter(|partner| partner.node == from) {
            partner.heard(now);
        }
    }

    pub fn reported(&mut self, now: Time, from: NodeId, report: PairReport, raft: &mut Raft, formation: &Formation) {
        let Some((_, disk)) = formation.connected_disks().find(|(node, _)| *node == from) else { return };
        raft.note_end_of_learner(now, from, disk, report.last);
        if let Some(partner) = self.partner.as_mut().filter(|partner| (partner.node, partner.disk) == (from, disk)) {
            partner.reported(now, report);
        }
    }

    #[inline]
    pub fn persisted(&mut self, sequence: AppendSequence) {
        if let Some(work) = &mut self.work {
            work.probe.take_if(|probe| *probe <= sequence);
        }
    }

    /// Takes the answer to a request.
    pub fn answered(&mut self, now: Time, number: u64, answer: BucketAnswer, raft: &mut Raft) {
        let Some(work) = self.work.as_mut().filter(|work| work.awaited == Some(number)) else { return };
        work.awaited = None;
        work.due = now;
        match (work.task, answer) {
            (Task::Claim(_), _) if answer != BucketAnswer::Failed && work.is_unanswered => work.is_unanswered = false,
            (Task::Claim(ticket), _) if answer != BucketAnswer::Failed => {
                let (_, claim) = self.claim.as_mut().expect("a claim outlasts its task");
                claim.answered(answer);
                if claim.is_won() {
                    raft.hold_ticket(ticket);
                } else if claim.is_lost() {
                    raft.await_inspection();
                    self.wait_ends = None;
                }
            }
            (Task::Inspect(ticket), BucketAnswer::Absent | BucketAnswer::Found(_)) => {
                if let Some(state) = work.inspection.as_mut().and_then(|inspection| inspection.answered(answer)) {
                    self.end_inspection(now, ticket, state, raft);
                }
            }
            (task @ (Task::Announce(_) | Task::AnnounceAlone(_)), BucketAnswer::Created | BucketAnswer::Exists) => {
                self.announced = Some(task);
                self.work = None;
            }
            (Task::Mark, BucketAnswer::Created) => {
                self.arming.new_witness.iter_mut().for_each(|new| new.is_marked = true);
                self.work = None;
            }
            _ => {
                let pause = limits::WITNESS_RETRY_MS_MIN << work.failures.min(16);
                work.due = now + Span::millis(pause.min(limits::WITNESS_RETRY_MS_MAX));
                work.failures = work.failures.saturating_add(1);
            }
        }
    }

    /// Does what the state calls for. Called at the end of a batch, while [`WitnessClient::is_in_use`]. Returns
    /// whether the [`PairCondition`] has changed.
    #[cold]
    pub fn advance(
        &mut self,
        now: Time,
        disk: DiskReport,
        appender: &mut Appender<'_>,
        settings: &Settings,
        effects: &mut Effects,
    ) -> bool {
        let timeout = settings.tuning.election_timeout_min;
        self.has_followed |= appender.raft.leader().is_some() && !appender.raft.is_leader();
        self.watch_partner(now, timeout, appender.raft, appender.formation);
        self.report_if_due(now, disk, appender, settings.tuning.heartbeat, effects);
        let do_both_work = !disk.is_stalled && self.partner.as_ref().is_some_and(|partner| partner.works(now, timeout));
        if self.arming.new_witness.take_if(|new| now >= new.expires).is_some() {
            // A marker that cannot be written has kept the inspections waiting.
            self.inspected.take_if(|_| appender.raft.missed_time_alone().is_none());
        }
        let wait_ends = *self.wait_ends.get_or_insert(now + Span::millis(limits::WITNESS_ELECTION_WAIT_MS));
        if now >= wait_ends || !appender.raft.configuration().pairing.is_armed {
            appender.raft.end_wait_for_inspection(now);
        }
        if appender.raft.is_leader() && !disk.is_stopping {
            self.begin_term(appender.raft.term());
            if do_both_work {
                self.renew_used_ticket(now, appender.raft, effects);
            }
            effects.more |= self.arming.change_if_due(now, do_both_work, timeout, appender);
        } else {
            self.arming.new_witness = None;
        }
        let raft = &mut *appender.raft;
        let may_claim = !disk.is_stopping && !raft.is_frozen();
        let partner = self.partner.as_ref().filter(|_| may_claim);
        let claims_at = partner.map_or(Time::NEVER, |partner| partner.fails_at(&self.report, timeout));
        let task = self.task(now, now >= claims_at, raft);
        if self.work.as_ref().map(|work| work.task) != task {
            self.work = task.map(|task| self.begin(now, task, raft));
            effects.more |= matches!(task, Some(Task::Claim(_)));
        }
        self.send_if_due(now, raft, effects);
        // The reports wake the node often enough for the timers that need not be exact.
        let of_work = self.work.as_ref().map_or(Time::NEVER, |work| work.due);
        let is_in_use = raft.configuration().pairing.witness.is_some() || self.is_setting_witness();
        let times =
            [self.next_report, claims_at, of_work, wait_ends].into_iter().filter(|time| is_in_use && *time > now);
        self.next_deadline = times.min().unwrap_or(Time::NEVER);
        self.update_condition(raft, effects)
    }

    fn watch_partner(&mut self, now: Time, timeout: Span, raft: &Raft, formation: &Formation) {
        let configuration = raft.configuration();
        let was_stop = self.partner.as_ref().is_some_and(Partner::is_leaving);
        self.probation.update(now, configuration.pairing.demoted.is_some(), was_stop, timeout);
        let other = match &configuration.voters[..] {
            [own, other] | [other, own] if own.id == formation.id() => other,
            _ => return self.partner = None,
        };
        self.partner.take_if(|partner| (partner.node, partner.disk) != (other.id, other.incarnation));
        let partner = self.partner.get_or_insert_with(|| Partner::new(now, other.id, other.incarnation));
        partner.set_connected(now, formation.is_disk_connected(other));
    }

    /// Reports to the other voters of a cluster that has at most two. A sole voter thus sends nothing, so that a copy
    /// of one does not keep the other member from claiming.
    fn report_if_due(
        &mut self,
        now: Time,
        disk: DiskReport,
        appender: &Appender<'_>,
        interval: Span,
        effects: &mut Effects,
    ) {
        let Appender { raft, formation, .. } = appender;
        let is_leaving = disk.is_stopping && !raft.is_leader();
        if now < self.next_report && is_leaving == self.report.is_leaving {
            return;
        }
        self.next_report = now + interval;
        let has_waited =
            raft.waiting_since().is_some_and(|since| now.since(since) >= Span::millis(raft::limits::SYNC_HUNG_MS));
        self.report.last = raft.last();
        self.report.is_stalled = disk.is_stalled;
        self.report.is_hung = has_waited && !disk.is_short_of_space;
        self.report.is_leaving = is_leaving;
        let configuration = raft.configuration();
        if configuration.pairing.witness.is_none() || configuration.voters.len() > 2 {
            return;
        }
        for voter in configuration.voters.iter().filter(|voter| voter.id != formation.id()) {
            if formation.is_disk_connected(voter) {
                effects.send_control(voter.id, Control::Pair(self.report));
            }
        }
    }

    /// Leader: inspects a used ticket again in each term, because its holder may have gone on alone since (C-389).
    fn begin_term(&mut self, term: Term) {
        if std::mem::replace(&mut self.led, term) != term {
            self.inspected.take_if(|(_, state)| matches!(state, EpochState::Decided(_)));
            self.work.take_if(|work| matches!(work.task, Task::Inspect(_)));
        }
    }

    /// Leader: moves to a new id if the ticket cannot be won any more (C-385).
    fn renew_used_ticket(&mut self, now: Time, raft: &Raft, effects: &mut Effects) {
        let configuration = raft.configuration();
        let pairing = &configuration.pairing;
        let is_used = |(ticket, state): &(Ticket, _)| pairing.ticket() == Some(*ticket) && *state != EpochState::Open;
        let Some((ticket, state)) = self.inspected.filter(is_used).filter(|_| !self.is_setting_witness()) else {
            return;
        };
        // The other member may really be alone, and this node deposed without knowing it (C-389).
        if raft.missed_time_alone() != raft.lost_time_alone() {
            return;
        }
        base::mark!("replica: a used ticket is replaced");
        if let Some(holder) = configuration.voters.iter().find(|voter| state == EpochState::Decided(voter.incarnation))
        {
            effects.warnings.push(format!(
                "node {} has taken the ticket of epoch {}, but neither its log nor the witness shows a time alone. \
                 After a crash or a short failure of the link, that is harmless. If its data directory was restored, \
                 any writes that it has acknowledged alone are lost",
                holder.id, ticket.epoch
            ));
        }
        self.arming.new_witness =
            Some(NewWitness { is_renewal: true, ..NewWitness::new(now, pairing.witness.clone()) });
        self.work.take_if(|work| work.task == Task::Mark);
    }

    /// Logs the steps of a failover, and returns whether the condition has changed.
    fn update_condition(&mut self, raft: &Raft, effects: &mut Effects) -> bool {
        let inspected = self.inspected.filter(|(ticket, _)| Some(*ticket) == ticket_of_interest(raft));
        let has_lost = self.claim.is_some_and(|(of, claim)| Some(of) == ticket_of_interest(raft) && claim.is_lost());
        let condition = raft.configuration().pairing.witness.is_some().then(|| PairCondition {
            is_current: raft.is_current(),
            awaits_proof: raft.ticket_to_check().is_some(),
            is_claiming: self.work.as_ref().is_some_and(|work| matches!(work.task, Task::Claim(_))),
            has_lost: has_lost || raft.missed_time_alone().is_some(),
            epoch: inspected.map(|(_, state)| state),
            demoted_since: self.probation.demoted,
        });
        let condition = condition.unwrap_or_default();
        let before = std::mem::replace(&mut self.condition, condition);
        if before != condition {
            effects.notices.extend(describe_change(before, condition, raft));
        }
        before != condition
    }

    fn task(&self, now: Time, has_partner_failed: bool, raft: &Raft) -> Option<Task> {
        let is_decided =
            |ticket: &Ticket| self.claim.is_some_and(|(of, claim)| of == *ticket && claim.action().is_none());
        if let Some(ticket) = raft.claimable_ticket().filter(|ticket| has_partner_failed && !is_decided(ticket)) {
            return Some(Task::Claim(ticket));
        }
        if let Some(new) = &self.arming.new_witness {
            return (!new.is_marked).then_some(Task::Mark);
        }
        let alone = raft.time_alone_to_announce().map(|(ticket, _)| Task::AnnounceAlone(ticket));
        let announce = raft.ticket_to_announce().map(Task::Announce).or(alone).filter(|it| Some(*it) != self.announced);
        let is_due =
            |ticket: &Ticket| now >= self.next_inspection || self.inspected.is_none_or(|(of, _)| of != *ticket);
        announce.or(ticket_of_interest(raft).filter(is_due).map(Task::Inspect))
    }

    fn begin(&mut self, now: Time, task: Task, raft: &mut Raft) -> Work {
        let mut work =
            Work { task, probe: None, is_unanswered: false, inspection: None, awaited: None, due: now, failures: 0 };
        match task {
            Task::Claim(ticket) => {
                self.claim.take_if(|(of, _)| *of != ticket);
                self.claim.get_or_insert((ticket, Claim::new(ticket.epoch, self.own, self.is_vouched_for)));
                // A claim that is left may have used the ticket up, and one that is lost does not say to whom.
                self.inspected = None;
                work.probe = Some(raft.begin_probe());
                work.is_unanswered = true;
            }
            Task::Inspect(ticket) if raft.ticket_to_check().is_some() => {
                work.inspection = Some(Inspection::of_next(ticket.epoch));
            }
            Task::Inspect(ticket) => work.inspection = Some(Inspection::of_present(ticket.epoch)),
            Task::Announce(_) | Task::AnnounceAlone(_) | Task::Mark => {}
        }
        work
    }

    /// Sends the task's next request, or repeats one that has timed out.
    fn send_if_due(&mut self, now: Time, raft: &Raft, effects: &mut Effects) {
        let may_send = |work: &mut Work| now >= work.due && (work.probe.is_none() || work.is_unanswered);
        let Some(mut work) = self.work.take_if(may_send) else { return };
        let present = || raft.configuration().pairing.witness.clone().expect("a ticket has a witness");
        let (witness, action) = match work.task {
            Task::Claim(_) if work.is_unanswered => (present(), BucketAction::Read(BucketObject::Marker)),
            Task::Claim(_) => (present(), self.claim.and_then(|(_, claim)| claim.action()).expect("it is undecided")),
            Task::Inspect(_) => (present(), BucketAction::Read(work.inspection.expect("it has begun").object())),
            Task::Announce(ticket) => {
                (present(), BucketAction::Create(BucketObject::Notice(ticket.epoch), Holder::NOBODY))
            }
            Task::AnnounceAlone(ticket) => {
                let committed = raft.time_alone_to_announce().map(|(_, committed)| committed);
                (present(), BucketAction::Create(BucketObject::Alone(ticket.epoch), Holder { committed, ..self.own }))
            }
            Task::Mark => {
                // Each attempt has its own id. A late one could otherwise restore the marker in an emptied bucket.
                let new = self.arming.new_witness.as_mut().and_then(|new| new.witness.as_mut());
                let witness = new.expect("it is to be marked");
                witness.id = self.random.draw();
                (witness.clone(), BucketAction::Create(BucketObject::Marker, Holder::NOBODY))
            }
        };
        self.number += 1;
        effects.bucket.push(BucketRequest { number: self.number, witness, action, lost: raft.lost_time_alone() });
        work.awaited = Some(self.number);
        work.due = now + Span::millis(limits::WITNESS_TIMEOUT_MS);
        self.work = Some(work);
    }

    fn end_inspection(&mut self, now: Time, ticket: Ticket, state: EpochState, raft: &mut Raft) {
        self.work = None;
        self.inspected = Some((ticket, state));
        self.next_inspection = match state {
            EpochState::Alone(holder) => {
                raft.note_time_alone(now, ticket, holder.committed.unwrap_or_default());
                Time::NEVER
            }
            EpochState::Decided(_) if raft.leader().is_none() => {
                now + Span::millis(limits::WITNESS_DECIDED_INSPECTION_MS)
            }
            _ => now + Span::millis(limits::WITNESS_INSPECTION_MS),
        };
        raft.end_wait_for_inspection(now);
        if state == EpochState::Open && raft.ticket_to_check() == Some(ticket) && !self.has_followed {
            base::mark!("replica: the witness lets a sole voter lead");
            raft.assume_current(now);
        }
    }
}

/// The line for the server log, if the change of the condition deserves one.
fn describe_change(before: PairCondition, after: PairCondition, raft: &Raft) -> Option<String> {
    let pairing = &raft.configuration().pairing;
    let epoch = pairing.epoch;
    Some(match pairing.demoted {
        Some(node) if before.demoted_since.is_none() => {
            format!("node {node} has no vote until it has caught up, so new writes are on one disk")
        }
        _ if after.is_claiming && !before.is_claiming => {
            format!("the other voter has failed, so this node claims the ticket of epoch {epoch}")
        }
        _ if after.epoch != before.epoch && matches!(after.epoch, Some(EpochState::Alone(_))) => {
            format!(
                "the witness shows a time alone in epoch {epoch}, so this node does not campaign while it lacks that"
            )
        }
        _ if after.has_lost && !before.has_lost => format!("this node has not won the ticket of epoch {epoch}"),
        _ if after.awaits_proof && !before.awaits_proof => {
            "this node was alone, and leads once the witness or the other node confirms that".to_owned()
        }
        _ => return None,
    })
}

/// The epoch that this node inspects: the next one for a sole voter's start, or else the armed one for a voter.
fn ticket_of_interest(raft: &Raft) -> Option<Ticket> {
    raft.ticket_to_check().or(raft.configuration().pairing.ticket().filter(|_| raft.is_voter()))
}
