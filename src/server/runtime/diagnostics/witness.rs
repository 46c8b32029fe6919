//! Carries out the steps of `witness set`, `witness remove` and `witness claim`, for an administrator.

use diagnostics::{NodeWitness, WitnessPlace, WitnessRefusal, WitnessReport, WitnessStep};
use engine::audit::AuditResult;
use engine::replica::{NotChanged, Replica};
use engine::service::Refusal;
use log::warn;
use protocol::pair::Witness;
use protocol::reply::Reason;

use super::access::Asker;
use super::{Diagnostics, thread_is_busy};
use crate::runtime::shared::process::Process;
use crate::runtime::witness::{Acquired, PairFacts, configured_place, place_of};
use crate::system;

/// The voters' answers to [`Query::NodeWitness`](diagnostics::Query::NodeWitness) with this trial.
pub(super) type Gather<'a> =
    &'a mut dyn FnMut(Option<WitnessPlace>) -> Result<(Vec<(u32, NodeWitness)>, Vec<diagnostics::Missing>), Refusal>;

/// A follower accepts no step that changes the cluster, so its admin socket gives no rights beyond its own node.
pub(super) fn carry_out(
    diagnostics: &Diagnostics,
    step: &WitnessStep,
    asker: &Asker,
    gather: Gather<'_>,
) -> Result<WitnessReport, Refusal> {
    let process = &diagnostics.process;
    let mut report = WitnessReport::default();
    let audit = |action: String, result| asker.audit(process, action, result);
    let naming = |verb, place: &WitnessPlace| format!("witness {verb} {place}");
    report.refusal = match step {
        WitnessStep::Locate { location, endpoint, region } => {
            let setting = configured_place(process);
            let endpoint = endpoint.as_deref().or(setting.as_ref().map(|place| place.endpoint.as_str()));
            let region = region.as_deref().or(setting.as_ref().map(|place| place.region.as_str()));
            let located = s3::witness::locate(location, endpoint, region);
            let witness = located.map_err(|error| Refusal::invalid(Reason::None, error.to_string()))?;
            report.located = Some(with_new_id(place_of(&witness)));
            // The voters' settings let the command refuse a contradiction before it tests the store.
            ask_voters(diagnostics, &mut report, None, gather)?;
            change(diagnostics, move |replica| replica.may_set_witness(Some(witness)))?
        }
        WitnessStep::Try(_) | WitnessStep::Set(_) if process.published.leader() != Some(process.config.id) => {
            Some(WitnessRefusal::NotLeader)
        }
        WitnessStep::Try(place) | WitnessStep::Set(place) => match diagnostics.witness.trial_lock.acquire(place.id) {
            Acquired::No => Some(WitnessRefusal::Busy),
            acquired => {
                // A trial sends the ids of the nodes' keys to the endpoint, even if it changes nothing.
                if acquired == Acquired::Anew {
                    audit(naming("test", place), AuditResult::Permitted);
                }
                ask_voters(diagnostics, &mut report, Some(place), gather)?;
                if report.have_all_passed() || report.failure().is_some() {
                    diagnostics.witness.trial_lock.release();
                }
                let witness = witness_at(place);
                match step {
                    WitnessStep::Try(_) => None,
                    _ if report.contradicted_setting(Some(place)).is_some() => Some(WitnessRefusal::Setting),
                    _ if !report.have_all_passed() => Some(WitnessRefusal::NotTried),
                    _ => change(diagnostics, move |replica| replica.set_witness(system::now(), Some(witness)))?,
                }
            }
        },
        WitnessStep::Remove => remove(diagnostics, &mut report, gather)?,
        WitnessStep::Claim => claim(diagnostics)?,
        // Without a leader, the other voter is likely to be silent, and waiting for it would slow the polling.
        WitnessStep::Look if process.published.leader().is_none() => None,
        WitnessStep::Look => ask_voters(diagnostics, &mut report, None, gather).map(|()| None)?,
    };
    // A change has only begun here. Each node logs the configuration that completes it.
    match (step, report.refusal) {
        (WitnessStep::Set(place), None) => audit(naming("set", place), AuditResult::Permitted),
        (WitnessStep::Remove, None) => audit("witness remove".to_owned(), AuditResult::Permitted),
        (WitnessStep::Claim, None) => audit("witness claim".to_owned(), AuditResult::Done),
        _ => {}
    }
    describe(diagnostics, &mut report)?;
    Ok(report)
}

fn remove(
    diagnostics: &Diagnostics,
    report: &mut WitnessReport,
    gather: Gather<'_>,
) -> Result<Option<WitnessRefusal>, Refusal> {
    if let Some(refusal) = change(diagnostics, |replica| replica.may_set_witness(None))? {
        return Ok(Some(refusal));
    }
    ask_voters(diagnostics, report, None, gather)?;
    if report.contradicted_setting(None).is_some() {
        return Ok(Some(WitnessRefusal::Setting));
    }
    if report.witness.is_none() {
        return Ok(Some(WitnessRefusal::NoWitness));
    }
    change(diagnostics, |replica| replica.set_witness(system::now(), None))
}

pub(super) fn with_new_id(place: WitnessPlace) -> WitnessPlace {
    WitnessPlace { id: system::random().unwrap_or_else(|_| system::wall_clock_ms()), ..place }
}

pub(super) fn ask_voters(
    diagnostics: &Diagnostics,
    report: &mut WitnessReport,
    trial: Option<&WitnessPlace>,
    gather: Gather<'_>,
) -> Result<(), Refusal> {
    describe(diagnostics, report)?;
    let (nodes, missing) = gather(trial.cloned())?;
    report.nodes = nodes.into_iter().filter(|(node, _)| report.voters.contains(node)).collect();
    report.missing = missing.into_iter().filter(|missing| report.voters.contains(&missing.node)).collect();
    Ok(())
}

/// This node's answer to [`Query::NodeWitness`](diagnostics::Query::NodeWitness).
pub(super) fn of_node(diagnostics: &Diagnostics, trial: Option<&WitnessPlace>) -> NodeWitness {
    let process = &diagnostics.process;
    let (configuration, _) = process.published.pair();
    let facts = PairFacts::of(&diagnostics.witness, system::now());
    let trial = trial.filter(|_| configuration.is_voter(process.config.id));
    NodeWitness {
        reaches_witness: facts.as_ref().is_some_and(PairFacts::reaches_witness),
        can_take_over: facts.as_ref().is_some_and(PairFacts::can_take_over),
        setting: configured_place(process),
        trial: trial.map(|place| diagnostics.witness.trial_progress(witness_at(place))),
    }
}

fn on_replica<R: Send + 'static>(
    diagnostics: &Diagnostics,
    errand: impl FnOnce(&mut Replica) -> R + Send + 'static,
) -> Result<R, Refusal> {
    diagnostics.raft.run(errand).ok_or_else(thread_is_busy)
}

pub(super) fn change(
    diagnostics: &Diagnostics,
    call: impl FnOnce(&mut Replica) -> Result<(), NotChanged> + Send + 'static,
) -> Result<Option<WitnessRefusal>, Refusal> {
    Ok(on_replica(diagnostics, call)?.err().map(|refused| match refused {
        NotChanged::NotLeader(_) | NotChanged::Forming => WitnessRefusal::NotLeader,
        NotChanged::LevelHeld => WitnessRefusal::LevelHeld,
        NotChanged::TooLarge => WitnessRefusal::TooLarge,
        _ => WitnessRefusal::Busy,
    }))
}

/// Whether this is a step of `witness claim` at a demoted member. That changes nothing, and its refusal names the remedy.
pub(super) fn is_futile_claim(process: &Process, step: &WitnessStep) -> bool {
    let is_demoted = process.published.pair().0.pairing.demoted == Some(process.config.id);
    is_demoted && process.published.leader().is_none() && matches!(step, WitnessStep::Claim | WitnessStep::Look)
}

fn claim(diagnostics: &Diagnostics) -> Result<Option<WitnessRefusal>, Refusal> {
    let process = &diagnostics.process;
    let (configuration, _) = process.published.pair();
    let is_in_epoch = configuration.pairing.is_armed || configuration.voters.len() == 1;
    let Some(facts) = PairFacts::of(&diagnostics.witness, system::now()) else {
        return Ok(Some(WitnessRefusal::NoWitness));
    };
    Ok(if process.published.leader().is_some() {
        Some(WitnessRefusal::HasLeader)
    } else if !is_in_epoch || !configuration.is_voter(process.config.id) {
        Some(WitnessRefusal::NotOfPair)
    } else if configuration.pairing.is_armed && process.freeze.id().is_some() {
        Some(WitnessRefusal::Frozen)
    } else if facts.awaits_witness() {
        Some(WitnessRefusal::Unchecked)
    } else if facts.is_outdated_copy() {
        Some(WitnessRefusal::OutdatedCopy)
    } else if on_replica(diagnostics, |replica| replica.vouch_for_directory(system::now()))? {
        warn!("an administrator has declared that this node's data directory was not restored from an earlier copy");
        None
    } else {
        Some(WitnessRefusal::ShortCopy)
    })
}

pub(super) fn describe(diagnostics: &Diagnostics, report: &mut WitnessReport) -> Result<(), Refusal> {
    let process = &diagnostics.process;
    // One errand reads these, because the batch that appends a configuration also ends an intent or begins a term.
    let (configuration, leader, is_settled) = on_replica(diagnostics, |replica| {
        let is_committed = replica.raft().is_some_and(|raft| raft.is_configuration_committed());
        let configuration = replica.raft().map(|raft| raft.configuration().clone()).unwrap_or_default();
        (configuration, replica.raft().and_then(|raft| raft.leader()), is_committed && !replica.is_setting_witness())
    })?;
    report.node = process.config.id.0;
    report.leader = leader.map(|leader| leader.0);
    report.witness = configuration.pairing.witness.as_ref().map(place_of);
    report.voters = configuration.voters.iter().map(|voter| voter.id.0).collect();
    report.level = configuration.level;
    report.is_settled = is_settled;
    report.has_lost = process.published.pair().1.has_lost;
    Ok(())
}

pub(super) fn witness_at(place: &WitnessPlace) -> Witness {
    let WitnessPlace { endpoint, region, bucket, prefix, id } = place.clone();
    Witness { endpoint, region, bucket, prefix, id }
}
