//! The dashboard's events about the witness and about times alone.

use diagnostics::EventKind;
use log::info;
use protocol::configuration::Configuration;

use super::{CheckResult, WitnessThreads, place_of};
use crate::runtime::shared::process::Process;
use crate::runtime::shared::time_alone::is_alone;

/// Records what a new configuration changes for a pair.
pub(in crate::runtime) fn announce_change(process: &Process, before: &Configuration, after: &Configuration) {
    if before.pairing.witness != after.pairing.witness {
        announce_witness(process, before, after);
    }
    // The other member learns of a time alone only after it, and so records nothing.
    let own = process.config.id;
    if !is_alone(before, own) && is_alone(after, own) {
        process.events.add(EventKind::Down, format!("node {own} went on alone"));
    }
    if is_alone(before, own) && after.voters.len() > 1 {
        process.events.add(EventKind::Up, format!("node {own} is no longer alone"));
    }
}

fn announce_witness(process: &Process, before: &Configuration, after: &Configuration) {
    let Some(place) = after.pairing.witness.as_ref().map(place_of) else {
        info!("the cluster has no witness from now on");
        return process.events.add(EventKind::Member, "the witness was removed".to_owned());
    };
    info!("the witness is {place} from now on, with the id {:016x}", place.id);
    let is_only_renewed = before.pairing.witness.as_ref().is_some_and(|former| place_of(former).is_at(&place));
    if !is_only_renewed {
        process.events.add(EventKind::Member, format!("the witness was set to {}", place.location()));
    }
}

/// Records that this node's checks have begun or ceased to fail since `was_failing`, and updates that.
pub(in crate::runtime) fn announce_checks(threads: &WitnessThreads, was_failing: &mut bool) {
    let (events, own) = (&threads.process.events, threads.process.config.id);
    match threads.checks.result() {
        CheckResult::Fails { brief } if !*was_failing => {
            events.add(EventKind::Down, format!("node {own} cannot use the witness ({brief})"));
            *was_failing = true;
        }
        CheckResult::Works if *was_failing => {
            events.add(EventKind::Up, format!("node {own} can use the witness again"));
            *was_failing = false;
        }
        _ => {}
    }
}
