//! The findings about the setting `witness`. `diagnostics/witness_setter.rs` has the leader's attempts to set it.

use std::fmt;
use std::sync::Mutex;

use diagnostics::WitnessPlace;
use health::{Finding, Kind};
use protocol::pair::WITNESS_LEVEL;

use super::{WitnessThreads, place_of};
use crate::logging::lock;
use crate::runtime::shared::process::Process;

/// The reason why the leader has not set the witness of its setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::runtime) enum Hindrance {
    LevelHeld,
    /// The configuration would not fit the header of a snapshot.
    TooLarge,
    /// This voter does not answer.
    Absent(u32),
    /// This voter has another setting, or none.
    Differs(u32),
    /// The store has failed this voter's trial.
    Unusable {
        node: u32,
        why: String,
    },
    /// The store has passed, but the replica has given the change up.
    NotCompleted,
}

/// The hindrance that this node has last met as leader.
#[derive(Default)]
pub(in crate::runtime) struct LastHindrance(Mutex<Option<Hindrance>>);

impl LastHindrance {
    /// Returns the one before.
    pub(in crate::runtime) fn replace(&self, hindrance: Option<Hindrance>) -> Option<Hindrance> {
        std::mem::replace(&mut lock(&self.0), hindrance)
    }
}

/// The witness that this node's settings name, with the id 0.
pub(in crate::runtime) fn configured_place(process: &Process) -> Option<WitnessPlace> {
    process.live.loaded().witness.as_ref().map(place_of)
}

/// Reports that the cluster lacks the witness of this node's setting, or has another one.
pub(in crate::runtime) fn setting_finding(threads: &WitnessThreads) -> Option<Finding> {
    let process = &threads.process;
    let wanted = configured_place(process)?;
    // Only a leader can change the witness.
    let leader = process.published.leader()?;
    let (configuration, _) = process.published.pair();
    if let Some(witness) = &configuration.pairing.witness {
        return difference(&wanted, &place_of(witness));
    }
    let has_two_voters = configuration.voters.len() == 2;
    if leader == process.config.id {
        let hindrance = lock(&threads.hindrance.0).clone();
        return not_set_by_self(&wanted, hindrance, has_two_voters);
    }
    // A leader that lacks the setting reports nothing, so the other voter must.
    if has_two_voters && configuration.is_voter(process.config.id) {
        let reason = "the leader sets it only if it has the same setting `witness`";
        return Some(not_set(&wanted, has_two_voters, reason));
    }
    None
}

fn difference(wanted: &WitnessPlace, used: &WitnessPlace) -> Option<Finding> {
    if wanted.is_at(used) {
        return None;
    }
    let text = format!(
        "the setting `witness` names {wanted} in {}, but the cluster uses {used} in {}. Correct the setting, or give \
         it to all voters and run `raftkv witness set {}`",
        wanted.region,
        used.region,
        wanted.location()
    );
    Some(Finding::new(Kind::WitnessDiffers, text))
}

fn not_set_by_self(wanted: &WitnessPlace, hindrance: Option<Hindrance>, has_two_voters: bool) -> Option<Finding> {
    // Any other number of voters does not need the witness yet, so a deployer may give them the setting one by one.
    let is_failure = !matches!(hindrance, None | Some(Hindrance::Absent(_) | Hindrance::Differs(_)));
    if !has_two_voters && !is_failure {
        return None;
    }
    Some(match hindrance {
        Some(hindrance) => not_set(wanted, has_two_voters, &hindrance.to_string()),
        None => not_set(wanted, has_two_voters, "the voters are testing its store"),
    })
}

fn not_set(wanted: &WitnessPlace, has_two_voters: bool, reason: &str) -> Finding {
    let effect = if has_two_voters { ", so the two voters tolerate no failure" } else { "" };
    Finding::new(Kind::WitnessNotSet, format!("the witness {} is not set{effect}: {reason}", wanted.location()))
}

impl fmt::Display for Hindrance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const RETRY: &str = "The leader tries again after growing pauses, and at once when it reloads its settings";
        match self {
            Hindrance::LevelHeld => write!(
                f,
                "it would raise the feature level to {WITNESS_LEVEL} for good, but the leader has `cluster-level = \
                 \"hold\"`. Set `cluster-level = \"auto\"` and reload"
            ),
            Hindrance::TooLarge => {
                f.write_str("it does not fit into one configuration with the members. Choose a shorter prefix")
            }
            Hindrance::Absent(node) => write!(f, "node {node} must test its store too, but does not answer"),
            Hindrance::Differs(node) => write!(
                f,
                "node {node} does not have the same setting. Give all voters the same `witness`, `witness-endpoint` \
                 and `witness-region`"
            ),
            Hindrance::Unusable { node, why } => write!(f, "node {node} cannot use its store: {why}. {RETRY}"),
            Hindrance::NotCompleted => write!(f, "the store or a voter has failed during the change. {RETRY}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_is_a_problem_only_for_two_voters_and_a_failure_for_all() {
        let is_problem = |hindrance: Option<Hindrance>| {
            [true, false].map(|has_two| not_set_by_self(&WitnessPlace::default(), hindrance.clone(), has_two).is_some())
        };
        for wait in [None, Some(Hindrance::Absent(1)), Some(Hindrance::Differs(1))] {
            assert_eq!(is_problem(wait), [true, false]);
        }
        for failure in [Hindrance::LevelHeld, Hindrance::Unusable { node: 1, why: String::new() }] {
            assert_eq!(is_problem(Some(failure)), [true, true]);
        }
    }
}
