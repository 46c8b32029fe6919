//! The periodic check that this node could use the witness. An expired key or a full store must show before the other
//! member fails.

use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded};
use log::{info, warn};
use protocol::NodeId;
use protocol::configuration::Configuration;
use protocol::pair::Witness;
use s3::witness::Store;

use super::WitnessThreads;
use crate::limits::{
    WITNESS_CHECK_GAP_MS, WITNESS_CHECK_MS, WITNESS_FAILURE_MS, WITNESS_RECHECK_MS, WITNESS_VERSION_MS,
};
use crate::logging::lock;

/// The result of this node's last check, or of the replica's requests while those fail.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::runtime) enum Reach {
    /// There is no witness, or this node has no use for it.
    #[default]
    NotNeeded,
    /// The first check of this witness has not ended.
    Unchecked,
    Works,
    /// `brief` is a few words such as `403 AccessDenied`. The server log has the place and the remedy.
    Fails {
        brief: String,
    },
}

pub(in crate::runtime) struct Checks {
    /// The lock is never held during a request.
    state: Mutex<State>,
    wake: (Sender<()>, Receiver<()>),
}

#[derive(Clone, Default)]
struct State {
    witness: Option<Witness>,
    reach: Reach,
    /// One member is demoted. The replica then sends no periodic requests, which would show a failure early.
    is_alone: bool,
    /// The end of the replica's last request, if that has failed.
    failed_request: Option<Instant>,
    /// The last write of a check, if the bucket keeps it as a version and nothing has failed since.
    last_version: Option<Instant>,
}

impl Checks {
    pub(super) fn new() -> Checks {
        Checks { state: Mutex::default(), wake: bounded(1) }
    }

    pub(in crate::runtime) fn reach(&self) -> Reach {
        lock(&self.state).reach.clone()
    }

    /// Takes the configuration in force. A node needs the witness if it is one of at most two voters, or will be.
    pub(in crate::runtime) fn follow(&self, configuration: &Configuration, own: NodeId) {
        let will_vote = configuration.learners.iter().any(|learner| learner.member.id == own && learner.is_to_vote);
        let voters = configuration.voters.len() + usize::from(will_vote);
        let is_needed = voters <= 2 && (will_vote || configuration.is_voter(own));
        let witness = configuration.pairing.witness.clone().filter(|_| is_needed);
        let is_alone = configuration.pairing.demoted.is_some();
        let mut state = lock(&self.state);
        if state.witness != witness {
            let reach = if witness.is_some() { Reach::Unchecked } else { Reach::NotNeeded };
            *state = State { witness, reach, is_alone, ..State::default() };
            self.hurry();
        } else if state.is_alone != is_alone {
            state.is_alone = is_alone;
            self.hurry();
        }
    }

    /// Takes the result of a request of the replica. Two failures in a row count as a failed check, because a store
    /// may refuse a claim although it passes the checks. A result that contradicts the last check hurries the next.
    pub(super) fn note_request(&self, witness: &Witness, error: Option<&s3::Error>) {
        let Some(mut state) = self.state_of(witness) else { return };
        if error.is_some() == (state.reach == Reach::Works) {
            self.hurry();
        }
        let is_repeated = state.do_requests_fail();
        state.failed_request = error.map(|_| Instant::now());
        if let Some(error) = error.filter(|_| is_repeated) {
            state.fail(error);
        }
    }

    fn note_check(&self, witness: &Witness, result: Result<Option<Instant>, s3::Error>) {
        let Some(mut state) = self.state_of(witness) else { return };
        match result {
            Err(error) => state.fail(&error),
            Ok(_) if state.do_requests_fail() => {}
            Ok(last_version) => {
                if matches!(state.reach, Reach::Fails { .. }) {
                    info!("this node can use the witness again");
                }
                state.reach = Reach::Works;
                state.last_version = last_version;
            }
        }
    }

    /// Returns `None` unless this is the witness in force.
    fn state_of(&self, witness: &Witness) -> Option<MutexGuard<'_, State>> {
        Some(lock(&self.state)).filter(|state| state.witness.as_ref() == Some(witness))
    }

    fn hurry(&self) {
        let _ = self.wake.0.try_send(());
    }
}

impl State {
    fn do_requests_fail(&self) -> bool {
        self.failed_request.is_some_and(|at| at.elapsed() < Duration::from_millis(WITNESS_FAILURE_MS))
    }

    fn fail(&mut self, error: &s3::Error) {
        let is_known = matches!(&self.reach, Reach::Fails { brief } if *brief == error.brief());
        if !is_known {
            warn!("this node cannot use the witness: {error}");
        }
        self.reach = Reach::Fails { brief: error.brief() };
        self.last_version = None;
    }

    fn pause(&self) -> Duration {
        let is_calm = self.reach == Reach::Works && !self.is_alone;
        Duration::from_millis(if is_calm { WITNESS_CHECK_MS } else { WITNESS_RECHECK_MS })
    }
}

pub(super) fn run(threads: &WitnessThreads, own: NodeId) {
    let checks = &threads.checks;
    loop {
        let State { witness, last_version, .. } = lock(&checks.state).clone();
        let Some(witness) = witness else {
            let _ = checks.wake.1.recv();
            continue;
        };
        let attempt = || check(&*threads.store(&witness)?, witness.id, own, last_version);
        // Stores fail a request now and then, and a claim repeats its requests too.
        checks.note_check(&witness, attempt().or_else(|_| attempt()));
        std::thread::sleep(Duration::from_millis(WITNESS_CHECK_GAP_MS));
        let pause = lock(&checks.state).pause();
        let _ = checks.wake.1.recv_timeout(pause);
    }
}

/// Returns the new [`State::last_version`]. The write comes last, so that a check that keeps failing adds no versions.
fn check(store: &Store, id: u64, own: NodeId, last_version: Option<Instant>) -> Result<Option<Instant>, s3::Error> {
    store.probe(&format!("{id:016x}/probe"))?;
    if last_version.is_some_and(|at| at.elapsed() < Duration::from_millis(WITNESS_VERSION_MS)) {
        return Ok(last_version);
    }
    let is_versioned = store.overwrite(&format!("{id:016x}/probe-node-{own}"))?;
    Ok(is_versioned.then(Instant::now))
}
