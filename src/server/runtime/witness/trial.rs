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

use super::{WitnessThreads, is_within, thread};
use crate::limits::{WITNESS_CHECK_GAP_MS, WITNESS_MEETING_MS, WITNESS_RACES, WITNESS_TURN_MS};
use crate::logging::lock;

/// The latest trial. An earlier one ends when it finds itself replaced.
#[derive(Default)]
pub(super) struct Trials(Mutex<Option<Latest>>);

struct Latest {
    witness: Witness,
    progress: Trial,
}

/// Lets the leader run the trials of one command at a time. Two commands would otherwise replace each other's trials
/// for ever. A command that stops polling loses the lock.
#[derive(Default)]
pub(in crate::runtime) struct TrialLock(Mutex<LockHolder>);

#[derive(Default)]
struct LockHolder {
    /// The id that the command has chosen for its witness.
    id: u64,
    last_poll: Option<Instant>,
    /// The command's trial has ended.
    is_released: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::runtime) enum Acquired {
    Anew,
    /// The same command was the last to hold the lock.
    Again,
    /// Another command holds the lock.
    No,
}

impl TrialLock {
    /// Takes or renews the lock for the command with this id.
    pub(in crate::runtime) fn acquire(&self, id: u64) -> Acquired {
        let mut holder = lock(&self.0);
        let is_same_command = holder.id == id;
        if !is_same_command && !holder.is_released && is_within(holder.last_poll, WITNESS_TURN_MS) {
            return Acquired::No;
        }
        *holder = LockHolder { id, last_poll: Some(Instant::now()), is_released: false };
        if is_same_command { Acquired::Again } else { Acquired::Anew }
    }

    pub(in crate::runtime) fn release(&self) {
        lock(&self.0).is_released = true;
    }

    /// Whether a command may still need the voters' trials. It asks for their results once more to set the witness.
    pub(in crate::runtime) fn was_used_lately(&self) -> bool {
        is_within(lock(&self.0).last_poll, WITNESS_TURN_MS)
    }
}

impl Trials {
    /// Returns false if the trial has been replaced.
    fn update(&self, witness: &Witness, change: impl FnOnce(&mut Trial)) -> bool {
        match &mut *lock(&self.0) {
            Some(latest) if latest.witness == *witness => {
                change(&mut latest.progress);
                true
            }
            _ => false,
        }
    }
}

pub(super) fn progress(threads: &Arc<WitnessThreads>, witness: Witness) -> Trial {
    let mut latest = lock(&threads.trials.0);
    if let Some(latest) = &*latest
        && latest.witness == witness
    {
        return latest.progress.clone();
    }
    let progress = begin(threads.clone(), witness.clone());
    *latest = Some(Latest { witness, progress: progress.clone() });
    progress
}

/// Starts the thread of a trial. The voters share the races between them.
fn begin(threads: Arc<WitnessThreads>, witness: Witness) -> Trial {
    let (configuration, _) = threads.process.published.pair();
    let voters = Vec::from_iter(configuration.voters.iter().map(|voter| voter.id));
    let races_planned = WITNESS_RACES.div_ceil(voters.len().max(1) as u32);
    let spawned = thread("witness-trial", move || {
        let result = run(&threads, &witness, &voters, races_planned);
        threads.trials.update(&witness, |trial| trial.result = Some(result));
    });
    let mut trial = Trial { races_planned, ..Trial::default() };
    if let Err(error) = spawned {
        trial.result = Some(Err(format!("cannot start a thread: {error}")));
    }
    trial
}

fn run(threads: &WitnessThreads, witness: &Witness, voters: &[NodeId], races: u32) -> Result<(), String> {
    let config = &threads.process.config;
    let text = |error: s3::Error| error.to_string();
    // A client of its own keeps a mistyped place from displacing the warm client of the witness in force.
    let store = Store::open(witness, &config.witness_access).map_err(text)?;
    let own = object_of(witness, config.id);
    // Stores fail a request now and then.
    if leave_object(&store, &own).is_err() {
        leave_object(&store, &own).map_err(text)?;
    }
    let result = run_races(threads, witness, &store, races);
    store.delete_races();
    result?;
    let deadline = Instant::now() + Duration::from_millis(WITNESS_MEETING_MS);
    for voter in voters {
        let is_there = await_object(&store, &object_of(witness, *voter), deadline).map_err(text)?;
        if !is_there {
            return Err(format!(
                "the object of node {voter} is not there, so the endpoint leads the members to different stores. Name \
                 one store, which runs on neither member's machine"
            ));
        }
    }
    Ok(())
}

fn run_races(threads: &WitnessThreads, witness: &Witness, store: &Store, races: u32) -> Result<(), String> {
    let own = object_of(witness, threads.process.config.id);
    for race in 1..=races {
        store.race(&format!("{own}-race-{race}")).map_err(|error| error.to_string())?;
        let is_latest = threads.trials.update(witness, |trial| trial.races = race);
        if !is_latest {
            return Err("another `witness set` has begun".to_owned());
        }
    }
    Ok(())
}

fn object_of(witness: &Witness, node: NodeId) -> String {
    format!("trial-{:016x}/node-{node}", witness.id)
}

fn leave_object(store: &Store, name: &str) -> Result<(), s3::Error> {
    store.probe(name)?;
    store.overwrite(name)?;
    Ok(())
}

/// Returns whether the object has appeared by the deadline. Only the error of the last read counts.
fn await_object(store: &Store, name: &str, deadline: Instant) -> Result<bool, s3::Error> {
    loop {
        let is_there = store.read(name).map(|contents| contents.is_some());
        if matches!(is_there, Ok(true)) || Instant::now() >= deadline {
            return is_there;
        }
        std::thread::sleep(Duration::from_millis(WITNESS_CHECK_GAP_MS));
    }
}
