//! One voter's test of a store, before a configuration may name it.
//!
//! The store must refuse to overwrite an object, also when two writes race. And all voters must see one bucket, which
//! an endpoint such as `localhost` does not ensure: each leaves an object, and at its end looks for those of the others.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use diagnostics::Trial;
use protocol::NodeId;
use protocol::pair::Witness;
use s3::witness::Store;

use super::thread;
use crate::limits::{WITNESS_CHECK_GAP_MS, WITNESS_MEETING_MS, WITNESS_RACES, WITNESS_TURN_MS};
use crate::logging::lock;
use crate::runtime::shared::process::Process;

/// The latest trial. An earlier one ends when it finds itself replaced.
#[derive(Default)]
pub(in crate::runtime) struct Trials(Mutex<Option<(Witness, Trial)>>);

/// The leader's record of the command whose trial runs: its id, and its last poll while the trial has not ended. Two
/// commands would otherwise replace each other's trials for ever.
#[derive(Default)]
pub(in crate::runtime) struct Turn(Mutex<(u64, Option<Instant>)>);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::runtime) enum Taken {
    Anew,
    Again,
    ByAnother,
}

impl Turn {
    pub(in crate::runtime) fn take(&self, id: u64) -> Taken {
        let mut turn = lock(&self.0);
        let is_polled = turn.1.is_some_and(|at| at.elapsed() < Duration::from_millis(WITNESS_TURN_MS));
        let taken = match turn.0 == id {
            true => Taken::Again,
            false if is_polled => return Taken::ByAnother,
            false => Taken::Anew,
        };
        *turn = (id, Some(Instant::now()));
        taken
    }

    pub(in crate::runtime) fn end(&self) {
        lock(&self.0).1 = None;
    }
}

impl Trials {
    /// Returns the progress of the trial of this place and id, which begins if it is not the latest.
    pub(in crate::runtime) fn progress(&self, process: &Arc<Process>, witness: Witness) -> Trial {
        let mut latest = lock(&self.0);
        if let Some((_, trial)) = latest.as_ref().filter(|(of, _)| *of == witness) {
            return trial.clone();
        }
        let voters = Vec::from_iter(process.published.pair().0.voters.iter().map(|voter| voter.id));
        let races_planned = WITNESS_RACES.div_ceil(voters.len().max(1) as u32);
        let mut trial = Trial { races_planned, ..Trial::default() };
        let (process, tried) = (process.clone(), witness.clone());
        let spawned = thread("witness-trial", move || {
            let result = run(&process, &tried, &voters, races_planned);
            process.witness.trials.update(&tried, |trial| trial.result = Some(result));
        });
        trial.result = spawned.err().map(|error| Err(format!("cannot start a thread: {error}")));
        *latest = Some((witness, trial.clone()));
        trial
    }

    /// Returns false if the trial has been replaced.
    fn update(&self, witness: &Witness, change: impl FnOnce(&mut Trial)) -> bool {
        lock(&self.0).as_mut().filter(|(of, _)| of == witness).map(|(_, trial)| change(trial)).is_some()
    }
}

fn run(process: &Process, witness: &Witness, voters: &[NodeId], races: u32) -> Result<(), String> {
    let text = |error: s3::Error| error.to_string();
    // A client of its own keeps a mistyped place from displacing the warm client of the witness in force.
    let store = Store::open(witness, &process.witness.access).map_err(text)?;
    let name_of = |node: NodeId| format!("trial-{:016x}/node-{node}", witness.id);
    let own = name_of(process.config.id);
    let check = || store.probe(&own).and_then(|()| store.overwrite(&own));
    check().or_else(|_| check()).map_err(text)?;
    for race in 1..=races {
        store.race(&format!("{own}-race-{race}")).map_err(text)?;
        if !process.witness.trials.update(witness, |trial| trial.races = race) {
            return Err("another `witness set` has begun".to_owned());
        }
    }
    let deadline = Instant::now() + Duration::from_millis(WITNESS_MEETING_MS);
    for voter in voters {
        loop {
            match store.read(&name_of(*voter)) {
                Ok(Some(_)) => break,
                _ if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(WITNESS_CHECK_GAP_MS)),
                Ok(None) => {
                    return Err(format!(
                        "the object of node {voter} is not there, so the endpoint leads the members to different \
                         stores. Name one store, which runs on neither member's machine"
                    ));
                }
                Err(error) => return Err(text(error)),
            }
        }
    }
    Ok(())
}
