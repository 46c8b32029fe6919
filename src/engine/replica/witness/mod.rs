//! The replica's dealings with the witness of a pair (C-380, C-388, C-389). `raft/safety/pair` explains why they are
//! safe.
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
//! The work has three parts. `reporting` watches the other member, `arming` makes the leader's changes of the pairing,
//! and `tasks` has the requests to the bucket. `stop` lets a member go without the bucket, `stalls` judges the other
//! member's disk, and `trust` lets a process claim after a power cut.

mod arming;
mod claim;
mod inspection;
mod partner;
mod reporting;
mod stalls;
mod stop;
mod tasks;
mod trust;

use base::time::{Span, Time};
use protocol::disk::DiskReport;
use protocol::pair::{PairReport, Witness};
use protocol::{NodeId, Term};
use raft::safety::pair;
use raft::{AppendSequence, Raft};

use self::arming::{Arming, NewWitness, Probation, with_witness};
use self::inspection::ticket_of_interest;
use self::reporting::Reporting;
use self::stalls::Stalls;
use self::stop::OwnStop;
use self::tasks::BucketTasks;
use self::trust::Trust;
use super::appender::Appender;
use super::formation::Formation;
use super::{BucketAnswer, Effects, EpochState, NotChanged, PairCondition, Settings};

pub use self::claim::Claim;
pub use self::inspection::Inspection;

/// This process's part in a pair.
#[derive(Debug)]
pub struct WitnessClient {
    reporting: Reporting,
    arming: Arming,
    probation: Probation,
    stalls: Stalls,
    tasks: BucketTasks,
    stop: Option<OwnStop>,
    pub trust: Trust,
    /// The last term in which this process has led.
    led: Term,
    condition: PairCondition,
    next_deadline: Time,
}

impl WitnessClient {
    pub fn new(now: Time, settings: &Settings) -> WitnessClient {
        WitnessClient {
            reporting: Reporting::new(),
            arming: Arming::default(),
            probation: Probation::default(),
            stalls: Stalls::default(),
            tasks: BucketTasks::new(settings),
            stop: None,
            trust: Trust::new(now),
            led: Term(0),
            condition: PairCondition::default(),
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

    /// How long the demoted member must have been in sync before it is promoted, or `None` while its disk bars that.
    #[inline]
    pub fn probation(&self, now: Time) -> Option<Span> {
        let span = self.probation.span;
        if self.stalls.has_other_recovered(now, span) { Some(span) } else { None }
    }

    pub fn set_priority(&mut self, priority: u8) {
        self.reporting.own.priority = priority;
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
        self.tasks.leave_marker();
        self.next_deadline = now;
        Ok(())
    }

    pub fn is_setting_witness(&self) -> bool {
        self.arming.new_witness.is_some()
    }

    /// Takes an operator's word that the data directory is no copy. Returns false if Raft knows better.
    pub fn vouch(&mut self, now: Time, raft: &mut Raft) -> bool {
        let is_accepted = pair::assume_current(raft, now);
        if is_accepted {
            self.tasks.vouch();
        }
        is_accepted
    }

    pub fn about_to_stop(&mut self, now: Time, raft: &Raft) {
        if self.is_in_use(raft) {
            self.stop.get_or_insert(OwnStop::new(now));
        }
    }

    /// Whether the process must not exit yet, because the other member needs it in order to go on alone.
    pub fn holds_stop(&self) -> bool {
        self.stop.as_ref().is_some_and(|stop| stop.is_held)
    }

    /// Notes that bytes have arrived from a peer.
    #[inline]
    pub fn heard(&mut self, now: Time, from: NodeId) {
        self.reporting.heard(now, from);
    }

    pub fn reported(&mut self, now: Time, from: NodeId, report: PairReport, raft: &mut Raft, formation: &Formation) {
        let Some((_, disk)) = formation.connected_disks().find(|(node, _)| *node == from) else { return };
        pair::note_end_of_learner(raft, now, from, disk, report.last);
        self.reporting.reported(now, from, disk, report);
    }

    #[inline]
    pub fn persisted(&mut self, sequence: AppendSequence) {
        self.tasks.persisted(sequence);
        if let Some(stop) = &mut self.stop {
            stop.persisted(sequence);
        }
    }

    /// Takes the answer to a request.
    pub fn answered(&mut self, now: Time, number: u64, answer: BucketAnswer, raft: &mut Raft) {
        self.tasks.answered(now, number, answer, &mut self.arming, raft);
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
        // A demotion ends the partnership, so the probation must see the partner's last report first.
        let has_demoted = appender.raft.configuration().pairing.demoted.is_some();
        self.probation.update(now, has_demoted, self.reporting.is_partner_leaving(), timeout);
        self.reporting.watch_partner(now, appender.raft, appender.formation);
        let awaits_demotion = match &mut self.stop {
            Some(stop) => stop.advance(now, self.reporting.partner.as_ref(), appender.raft, timeout, effects),
            None => false,
        };
        self.reporting.report_if_due(now, disk, awaits_demotion, appender, settings.tuning.heartbeat, effects);
        let partner = self.reporting.partner.as_ref().map(|partner| partner.node);
        self.stalls.watch(now, disk, partner, appender.raft, appender.states);

        self.tasks.inspections.note_leader(appender.raft);
        let wait_ends = self.tasks.inspections.release_elections_if_due(now, appender.raft);

        // The tasks follow from the pairing, so its changes come first.
        self.change_pairing(now, disk, timeout, appender, effects);
        let may_claim = !disk.is_stopping && !appender.rules.is_read_only();
        let claims_at = if may_claim { self.reporting.partner_fails_at(&self.stalls, timeout) } else { Time::NEVER };
        if let Some(is_suspected) = self.trust.watch(appender.raft, appender.formation) {
            effects.suspected_copy = Some(is_suspected);
        }
        self.tasks.has_head_start = self.reporting.has_head_start(now, timeout);
        let on_trust = self.trust.ticket(now, appender.raft);
        let is_wanted = |ticket: &_| now >= claims_at || may_claim && self.tasks.is_claim_firm(now, *ticket);
        let to_claim = self.tasks.claimable_ticket(on_trust, appender.raft).filter(is_wanted);
        self.tasks.advance(now, appender.formation.cluster(), to_claim, &mut self.arming, appender.raft, effects);

        self.next_deadline = Time::NEVER;
        if appender.raft.configuration().pairing.witness.is_some() || self.is_setting_witness() {
            // The reports wake the node often enough for the timers that need not be exact.
            let times = [self.reporting.next_report, claims_at, self.tasks.next_deadline(), wait_ends];
            let of_stop = self.stop.iter().flat_map(OwnStop::deadlines);
            self.next_deadline =
                times.into_iter().chain(of_stop).filter(|time| *time > now).min().unwrap_or(Time::NEVER);
        }
        self.update_condition(appender.raft, effects)
    }

    /// Lets a leader arm, disarm or change the witness. Any other node gives up a change that it has begun.
    fn change_pairing(
        &mut self,
        now: Time,
        disk: DiskReport,
        timeout: Span,
        appender: &mut Appender<'_>,
        effects: &mut Effects,
    ) {
        let has_expired = self.arming.new_witness.as_ref().is_some_and(|new| now >= new.expires);
        if has_expired {
            self.arming.new_witness = None;
            // A marker that cannot be written has kept the inspections waiting.
            if pair::missed_time_alone(appender.raft).is_none() {
                self.tasks.inspections.forget();
            }
        }
        let do_both_work = !disk.is_stalled && self.reporting.does_partner_work(now, timeout);
        let has_witness = appender.raft.configuration().pairing.witness.is_some();
        if appender.raft.is_leader() && has_witness && self.reporting.does_partner_await_demotion() {
            // Any other change waits, and arming again would undo the first step. The conditions are those of a claim.
            if !appender.rules.is_read_only() {
                let may_disarm = do_both_work && !disk.is_stopping && !self.tasks.is_claim_answered(now);
                effects.more |= stop::let_partner_go(now, may_disarm, appender.raft);
            }
            return;
        }
        if !appender.raft.is_leader() || disk.is_stopping {
            self.arming.new_witness = None;
            return;
        }
        if self.led != appender.raft.term() {
            self.led = appender.raft.term();
            self.tasks.begin_term();
        }
        if do_both_work && !self.is_setting_witness() {
            self.renew_used_ticket(now, appender.raft, effects);
        }
        effects.more |= self.arming.change_if_due(now, do_both_work, timeout, appender);
    }

    /// Leader: moves to a new id if the ticket cannot be won any more (C-385).
    fn renew_used_ticket(&mut self, now: Time, raft: &Raft, effects: &mut Effects) {
        let configuration = raft.configuration();
        let Some(ticket) = configuration.pairing.ticket() else { return };
        let Some(state) = self.tasks.inspections.state_of(ticket) else { return };
        if state == EpochState::Open {
            return;
        }
        // The other member may really be alone, and this node deposed without knowing it (C-389).
        if pair::missed_time_alone(raft) != pair::lost_time_alone(raft) {
            return;
        }
        base::mark!("replica: a used ticket is replaced");
        let holder = configuration.voters.iter().find(|voter| state == EpochState::Decided(voter.incarnation));
        if let Some(holder) = holder {
            effects.warnings.push(format!(
                "node {} has taken the ticket of epoch {}, but neither its log nor the witness shows a time alone. \
                 After a crash or a short failure of the link, that is harmless. If its data directory was restored, \
                 any writes that it has acknowledged alone are lost",
                holder.id, ticket.epoch
            ));
        }
        let renewal = NewWitness::new(now, configuration.pairing.witness.clone());
        self.arming.new_witness = Some(NewWitness { is_renewal: true, ..renewal });
        self.tasks.leave_marker();
    }

    /// Logs the steps of a failover, and returns whether the condition has changed.
    fn update_condition(&mut self, raft: &Raft, effects: &mut Effects) -> bool {
        let before = self.condition;
        self.condition = self.present_condition(raft);
        if before == self.condition {
            return false;
        }
        effects.notices.extend(describe_change(before, self.condition, raft));
        true
    }

    fn present_condition(&self, raft: &Raft) -> PairCondition {
        if raft.configuration().pairing.witness.is_none() {
            return PairCondition::default();
        }
        let ticket = ticket_of_interest(raft);
        let has_lost_claim = ticket.is_some_and(|ticket| self.tasks.has_lost(ticket));
        PairCondition {
            is_current: pair::is_current(raft),
            will_claim: self.trust.will_claim(),
            awaits_proof: pair::ticket_to_check(raft).is_some(),
            is_claiming: self.tasks.is_claiming(),
            has_lost: has_lost_claim || pair::missed_time_alone(raft).is_some(),
            epoch: ticket.and_then(|ticket| self.tasks.inspections.state_of(ticket)),
            demoted_since: self.probation.demoted,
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
        _ if after.is_claiming && !before.is_claiming && !after.is_current => {
            format!("this node has waited for `witness-claim-after`, so it claims the ticket of epoch {epoch}")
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
