//! The leader's changes of the pairing, and the wait of a member that keeps failing (C-385, C-386).

use base::time::{Span, Time};
use protocol::configuration::Configuration;
use protocol::pair::{WITNESS_LEVEL, Witness};
use raft::Raft;
use raft::safety::pair;

use crate::limits;
use crate::replica::NotChanged;
use crate::replica::appender::Appender;
use crate::replica::membership::check_membership;

/// The changes to the pairing that a leader intends.
#[derive(Debug, Default)]
pub struct Arming {
    pub new_witness: Option<NewWitness>,
    /// The pair stays disarmed until this time, so that a refused change of the voters can be repeated.
    arms_at: Time,
}

/// A witness that is to replace the present one, or only its id.
#[derive(Debug)]
pub struct NewWitness {
    /// `None` removes the witness.
    pub witness: Option<Witness>,
    /// The marker exists under the witness's id, or none is needed, so a configuration may name it.
    pub is_marked: bool,
    /// The leader itself moves to a new id. An operator's change takes the place of that.
    pub is_renewal: bool,
    /// When the leader gives up.
    pub expires: Time,
}

/// The time for which a demoted member must stay in sync before it is promoted. Each failure of a voter pauses the
/// writes, so a member that fails again soon after its promotion waits longer each time.
#[derive(Debug, Default)]
pub struct Probation {
    pub span: Span,
    /// Since when the configuration has had a demoted member.
    pub demoted: Option<Time>,
    promoted: Option<Time>,
}

impl NewWitness {
    pub fn new(now: Time, witness: Option<Witness>) -> NewWitness {
        NewWitness {
            is_marked: witness.is_none(),
            is_renewal: false,
            witness,
            expires: now + Span::millis(limits::WITNESS_CHANGE_MS),
        }
    }
}

/// Returns the configuration in force with this witness, if all members can store it.
pub fn with_witness(witness: Option<Witness>, appender: &Appender<'_>) -> Result<Configuration, NotChanged> {
    let mut next = Configuration::clone(appender.raft.configuration());
    if witness.is_some() {
        next.level = next.level.max(WITNESS_LEVEL);
    }
    next.pairing.witness = witness;
    check_membership(&next, appender).map(|()| next)
}

/// Leader: appends the end of the armed epoch. Returns whether it has.
pub fn disarm(now: Time, raft: &mut Raft) -> bool {
    let mut next = Configuration::clone(raft.configuration());
    next.pairing.is_armed = false;
    raft.change(now, next).is_ok()
}

impl Arming {
    /// Gives the new witness another id, for an attempt to create its marker. Returns that witness.
    pub fn give_new_id(&mut self, id: u64) -> Witness {
        let Some(NewWitness { witness: Some(witness), .. }) = &mut self.new_witness else {
            unreachable!("only a new witness is marked")
        };
        witness.id = id;
        witness.clone()
    }

    /// Notes that the marker of the new witness exists.
    pub fn note_marker(&mut self) {
        if let Some(new) = &mut self.new_witness {
            new.is_marked = true;
        }
    }

    /// Leader: appends the change that is due, if any. Returns whether it has.
    pub fn change_if_due(&mut self, now: Time, do_both_work: bool, timeout: Span, appender: &mut Appender<'_>) -> bool {
        let does_change_wait = pair::take_refused_change(appender.raft);
        if !appender.raft.is_configuration_committed() {
            return false;
        }
        let current = appender.raft.configuration();
        let marked = self.new_witness.as_ref().filter(|new| new.is_marked);
        // The voters and the witness change only between two epochs, and a pair that disarms tolerates no failure.
        let must_disarm = does_change_wait || marked.is_some();
        if current.pairing.is_armed && must_disarm {
            if !do_both_work {
                return false;
            }
            if does_change_wait {
                self.arms_at = now + timeout.times(limits::DISARMED_FOR_CHANGE_TIMEOUTS);
            }
            return disarm(now, appender.raft);
        }
        // Two voters that get a witness begin an epoch in the same entry (C-387).
        let may_arm = current.voters.len() == 2 && (now >= self.arms_at || current.pairing.witness.is_none());
        if let Some(new) = marked {
            return self.change_witness(now, new.witness.clone(), may_arm, appender);
        }
        if !may_arm || current.pairing.is_armed || !current.pairing.can_arm() {
            return false;
        }
        let mut next = Configuration::clone(current);
        next.pairing.arm();
        appender.raft.change(now, next).is_ok()
    }

    /// Leader: appends a configuration with this witness, which also begins an epoch if `arms`. Returns whether it has.
    fn change_witness(&mut self, now: Time, witness: Option<Witness>, arms: bool, appender: &mut Appender<'_>) -> bool {
        // The level may have been held since the witness was asked for.
        let Ok(mut next) = with_witness(witness, appender) else {
            self.new_witness = None;
            return false;
        };
        if arms {
            next.pairing.arm();
        }
        let has_changed = appender.change(now, next).is_ok();
        if has_changed {
            self.new_witness = None;
        }
        has_changed
    }
}

impl Probation {
    /// Follows the configuration in force. `was_stop` says whether the partner had announced its exit.
    pub fn update(&mut self, now: Time, has_demoted: bool, was_stop: bool, timeout: Span) {
        match (self.demoted.is_some(), has_demoted) {
            (false, true) => {
                self.demoted = Some(now);
                let is_soon = self.promoted.is_some_and(|at| now.since(at) < Span::millis(limits::DEMOTED_AGAIN_MS));
                let doubled = self.span.times(2).clamp(timeout, timeout.times(limits::PROBATION_TIMEOUTS_MAX));
                self.span = if is_soon && !was_stop { doubled } else { Span::ZERO };
            }
            (true, false) => {
                self.demoted = None;
                self.promoted = Some(now);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_keeps_failing_waits_longer_each_time() {
        let mut probation = Probation::default();
        let mut now = Time(0);
        let mut fail_after = |seconds, was_stop| {
            now += Span::secs(seconds);
            probation.update(now, true, was_stop, Span::secs(1));
            probation.update(now, false, false, Span::secs(1));
            probation.span.as_millis() / 1_000
        };
        assert_eq!([1; 9].map(|seconds| fail_after(seconds, false)), [0, 1, 2, 4, 8, 16, 32, 64, 64]);
        assert_eq!([fail_after(1, true), fail_after(599, false), fail_after(600, false)], [0, 1, 0]);
    }
}
