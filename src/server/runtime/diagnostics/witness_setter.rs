//! Lets a leader set the witness of the setting `witness`, by the steps of `witness set`. It acts only while the
//! cluster has no witness, and only if all voters have the same setting, so that it does not matter who leads.

use std::time::{Duration, Instant};

use diagnostics::{EventKind, WitnessPlace, WitnessRefusal, WitnessReport};
use engine::service::Refusal;
use log::{debug, info, warn};

use super::Diagnostics;
use super::witness::{Gather, ask_voters, change, describe, with_new_id, witness_at};
use crate::limits::{WITNESS_RETRY_MS_MAX, WITNESS_RETRY_MS_MIN, WITNESS_SETTER_MS};
use crate::runtime::shared::live::Copied;
use crate::runtime::witness::{Hindrance, place_of};
use crate::system;

/// The survey thread runs this between its reports, so no command's step comes between two calls of one turn.
pub(super) struct WitnessSetter {
    settings: Copied,
    wanted: Option<WitnessPlace>,
    stage: Stage,
    retry: Retry,
    next_turn: Instant,
}

enum Stage {
    Idle,
    /// The voters test the store under this id.
    Testing(WitnessPlace),
    /// The replica has begun the change.
    Setting,
}

/// Spaces out the attempts after failures, because each may make hundreds of requests and leave as many objects.
#[derive(Default)]
struct Retry {
    /// The last failure. It stays a problem during the next attempt.
    failure: Option<Hindrance>,
    /// The races that the voters have completed in the present attempt. Their objects stay if the key cannot delete.
    races: u32,
    pause: Duration,
    not_before: Option<Instant>,
}

impl WitnessSetter {
    pub(super) fn new() -> WitnessSetter {
        WitnessSetter {
            settings: Copied::default(),
            wanted: None,
            stage: Stage::Idle,
            retry: Retry::default(),
            next_turn: Instant::now(),
        }
    }

    /// Returns the time of the next turn.
    pub(super) fn turn_if_due(&mut self, diagnostics: &Diagnostics, gather: Gather<'_>) -> Instant {
        if Instant::now() >= self.next_turn {
            self.turn(diagnostics, gather);
            self.next_turn = Instant::now() + Duration::from_millis(WITNESS_SETTER_MS);
        }
        self.next_turn
    }

    fn turn(&mut self, diagnostics: &Diagnostics, gather: Gather<'_>) {
        let process = &diagnostics.process;
        if let Some(config) = process.live.newer_than(&mut self.settings) {
            self.take_setting(config.witness.as_ref().map(place_of), diagnostics);
        }
        let Some(wanted) = self.wanted.clone() else { return };
        if process.published.pair().0.pairing.witness.is_some() {
            return self.begin_anew(diagnostics);
        }
        // Each voter runs one trial at a time, and an operator's command comes first.
        let is_leader = process.published.leader() == Some(process.config.id);
        if !is_leader || diagnostics.witness.trial_lock.was_used_lately() {
            self.stage = Stage::Idle;
            return;
        }
        if self.retry.not_before.is_some_and(|time| Instant::now() < time) {
            return;
        }
        match self.attempt(&wanted, diagnostics, gather) {
            Ok(wait) => publish(wait.or_else(|| self.retry.failure.clone()), &wanted, diagnostics),
            Err(refusal) => debug!("this node is too busy to set the witness: {}", refusal.text()),
        }
    }

    /// A reload ends the pause, because the operator may have repaired a key or the store.
    fn take_setting(&mut self, wanted: Option<WitnessPlace>, diagnostics: &Diagnostics) {
        self.retry.not_before = None;
        if wanted != self.wanted {
            self.wanted = wanted;
            self.begin_anew(diagnostics);
        }
    }

    fn begin_anew(&mut self, diagnostics: &Diagnostics) {
        self.stage = Stage::Idle;
        self.retry = Retry::default();
        diagnostics.witness.hindrance.replace(None);
    }

    /// Takes the attempt one step further. Returns what it waits for, if anything. Such a wait costs the store no
    /// request, so it needs no pause.
    fn attempt(
        &mut self,
        wanted: &WitnessPlace,
        diagnostics: &Diagnostics,
        gather: Gather<'_>,
    ) -> Result<Option<Hindrance>, Refusal> {
        let mut report = WitnessReport::default();
        describe(diagnostics, &mut report)?;
        if !report.is_settled || report.witness.is_some() {
            return Ok(None);
        }
        if matches!(self.stage, Stage::Setting) {
            self.fail(Hindrance::NotCompleted);
            return Ok(None);
        }
        let witness = witness_at(wanted);
        if let Some(refusal) = change(diagnostics, move |replica| replica.may_set_witness(Some(witness)))? {
            return Ok(hindrance_of(refusal));
        }
        // Asking a voter that is down would keep this thread from its reports.
        if let Some(node) = disconnected_voter(&report, diagnostics) {
            return Ok(Some(Hindrance::Absent(node)));
        }

        // No voter sends its key's id to the store before all are known to have the setting.
        let trial = if let Stage::Testing(place) = &self.stage { Some(place.clone()) } else { None };
        ask_voters(diagnostics, &mut report, trial.as_ref(), gather)?;
        if let Some(missing) = report.missing.first() {
            return Ok(Some(Hindrance::Absent(missing.node)));
        }
        if let Some((node, _)) = report.nodes.iter().find(|(_, node)| node.setting.as_ref() != Some(wanted)) {
            self.stage = Stage::Idle;
            return Ok(Some(Hindrance::Differs(*node)));
        }
        let Some(place) = trial else {
            let place = with_new_id(wanted.clone());
            info!("the voters test the store of the witness {place}");
            ask_voters(diagnostics, &mut report, Some(&place), gather)?;
            self.stage = Stage::Testing(place);
            return Ok(None);
        };

        self.retry.races = report.nodes.values().flat_map(|node| &node.trial).map(|trial| trial.races).sum();
        if let Some((node, why)) = report.failure() {
            self.fail(Hindrance::Unusable { node, why });
        } else if report.have_all_passed() {
            let witness = witness_at(&place);
            if let Some(refusal) =
                change(diagnostics, move |replica| replica.set_witness(system::now(), Some(witness)))?
            {
                return Ok(hindrance_of(refusal));
            }
            self.stage = Stage::Setting;
        }
        Ok(None)
    }

    fn fail(&mut self, failure: Hindrance) {
        self.stage = Stage::Idle;
        self.retry.note_failure(failure);
    }
}

impl Retry {
    fn note_failure(&mut self, failure: Hindrance) {
        self.failure = Some(failure);
        self.pause = (2 * self.pause).max(Duration::from_millis(WITNESS_RETRY_MS_MIN));
        // At a steady pace, the objects of the races would fill the bucket.
        if self.races == 0 {
            self.pause = self.pause.min(Duration::from_millis(WITNESS_RETRY_MS_MAX));
        }
        self.not_before = Some(Instant::now() + self.pause);
    }
}

/// Passes the hindrance to the status, and a new one also to the server log and the dashboard.
fn publish(hindrance: Option<Hindrance>, wanted: &WitnessPlace, diagnostics: &Diagnostics) {
    let before = diagnostics.witness.hindrance.replace(hindrance.clone());
    if let Some(hindrance) = hindrance
        && before.as_ref() != Some(&hindrance)
    {
        let text = format!("the witness {} is not set: {hindrance}", wanted.location());
        warn!("{text}");
        diagnostics.process.events.add(EventKind::Down, text);
    }
}

/// Any other refusal passes by itself, or has a finding of its own.
fn hindrance_of(refusal: WitnessRefusal) -> Option<Hindrance> {
    match refusal {
        WitnessRefusal::LevelHeld => Some(Hindrance::LevelHeld),
        WitnessRefusal::TooLarge => Some(Hindrance::TooLarge),
        _ => None,
    }
}

fn disconnected_voter(report: &WitnessReport, diagnostics: &Diagnostics) -> Option<u32> {
    let members = diagnostics.process.published.membership(system::now()).members;
    let mut disconnected = members.iter().filter(|state| !state.is_connected).map(|state| state.member.id.0);
    disconnected.find(|node| *node != report.node && report.voters.contains(node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_ten_minutes() {
        let mut retry = Retry::default();
        let pauses = [(); 11].map(|()| {
            retry.note_failure(Hindrance::NotCompleted);
            retry.pause.as_secs()
        });
        assert_eq!(pauses, [2, 4, 8, 16, 32, 64, 128, 256, 512, 600, 600]);
    }

    #[test]
    fn attempts_that_leave_objects_become_ever_rarer() {
        let mut retry = Retry { races: 200, ..Retry::default() };
        (0..24).for_each(|_| retry.note_failure(Hindrance::NotCompleted));
        assert!(retry.pause > Duration::from_secs(100 * 86_400), "{:?}", retry.pause);
    }
}
