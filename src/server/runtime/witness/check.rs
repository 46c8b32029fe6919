//! The periodic check that this node could use the witness. An expired key or a full store must show before the other
//! member fails.
//!
//! A check reads from the bucket and writes to it. The replica's own requests count too, because a store may refuse a
//! claim although it passes the checks: two failed requests in a row are a failed check, and no check passes while
//! requests fail.

use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded};
use log::{info, warn};
use protocol::NodeId;
use protocol::configuration::Configuration;
use protocol::pair::Witness;

use super::{WitnessThreads, is_within};
use crate::limits::{
    WITNESS_CHECK_GAP_MS, WITNESS_CHECK_MS, WITNESS_FAILURE_MS, WITNESS_RECHECK_MS, WITNESS_VERSION_MS,
};
use crate::logging::lock;

/// The result of this node's last check, or of the replica's requests while those fail.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum CheckResult {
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

impl CheckResult {
    pub(super) fn is_failure(&self) -> bool {
        matches!(self, CheckResult::Fails { .. })
    }
}

pub(in crate::runtime) struct Checks {
    /// The lock is never held during a request.
    state: Mutex<State>,
    /// Ends the pause of the thread that checks.
    wake: Sender<()>,
    woken: Receiver<()>,
}

#[derive(Clone, Default)]
struct State {
    /// The witness in force, if this node needs it.
    witness: Option<Witness>,
    result: CheckResult,
    /// One member is demoted. The replica then sends no periodic requests, which would show a failure early.
    is_alone: bool,
    /// The end of the replica's last request, if that has failed.
    failed_request: Option<Instant>,
    /// The last write of a check, if the bucket keeps it as a version and nothing has failed since.
    last_version: Option<Instant>,
}

impl Checks {
    pub(super) fn new() -> Checks {
        let (wake, woken) = bounded(1);
        Checks { state: Mutex::default(), wake, woken }
    }

    pub(super) fn result(&self) -> CheckResult {
        lock(&self.state).result.clone()
    }

    /// Takes the configuration in force. A new witness, and the beginning or end of a time alone, are checked at once.
    pub(in crate::runtime) fn follow(&self, configuration: &Configuration, own: NodeId) {
        let witness = if needs_witness(configuration, own) { configuration.pairing.witness.clone() } else { None };
        let is_alone = configuration.pairing.demoted.is_some();
        let mut state = lock(&self.state);
        if state.witness != witness {
            let result = if witness.is_some() { CheckResult::Unchecked } else { CheckResult::NotNeeded };
            *state = State { witness, result, is_alone, ..State::default() };
            self.check_now();
        } else if state.is_alone != is_alone {
            state.is_alone = is_alone;
            self.check_now();
        }
    }

    /// Notes that the store has answered a request of the replica.
    pub(super) fn note_answered_request(&self, witness: &Witness) {
        let Some(mut state) = self.state_of(witness) else { return };
        state.failed_request = None;
        if state.result != CheckResult::Works {
            self.check_now();
        }
    }

    /// Notes that a request of the replica has failed. The second failure in a row counts as a failed check.
    pub(super) fn note_failed_request(&self, witness: &Witness, error: &s3::Error) {
        let Some(mut state) = self.state_of(witness) else { return };
        if state.result == CheckResult::Works {
            self.check_now();
        }
        if state.do_requests_fail() {
            state.fail(error);
        }
        state.failed_request = Some(Instant::now());
    }

    /// Takes the result of [`check`].
    fn note_check(&self, witness: &Witness, result: Result<Option<Instant>, s3::Error>) {
        let Some(mut state) = self.state_of(witness) else { return };
        let last_version = match result {
            Ok(last_version) => last_version,
            Err(error) => return state.fail(&error),
        };
        if state.do_requests_fail() {
            return;
        }
        if state.result.is_failure() {
            info!("this node can use the witness again");
        }
        state.result = CheckResult::Works;
        state.last_version = last_version;
    }

    /// Returns `None` if another witness has come into force, so that a late result about this one is ignored.
    fn state_of(&self, witness: &Witness) -> Option<MutexGuard<'_, State>> {
        let state = lock(&self.state);
        if state.witness.as_ref() == Some(witness) { Some(state) } else { None }
    }

    fn check_now(&self) {
        let _ = self.wake.try_send(());
    }
}

impl State {
    fn do_requests_fail(&self) -> bool {
        is_within(self.failed_request, WITNESS_FAILURE_MS)
    }

    /// Records a failure, and logs it unless it has the same cause as the last one.
    fn fail(&mut self, error: &s3::Error) {
        let failure = CheckResult::Fails { brief: error.brief() };
        if self.result != failure {
            warn!("this node cannot use the witness: {error}");
        }
        self.result = failure;
        self.last_version = None;
    }

    /// The time until the next check.
    fn pause(&self) -> Duration {
        let is_calm = self.result == CheckResult::Works && !self.is_alone;
        Duration::from_millis(if is_calm { WITNESS_CHECK_MS } else { WITNESS_RECHECK_MS })
    }
}

/// A node needs the witness if it is one of at most two voters, or will be.
fn needs_witness(configuration: &Configuration, own: NodeId) -> bool {
    let will_vote = configuration.learners.iter().any(|learner| learner.member.id == own && learner.is_to_vote);
    let voters = configuration.voters.len() + usize::from(will_vote);
    voters <= 2 && (will_vote || configuration.is_voter(own))
}

/// The loop of the thread `witness-check`.
pub(super) fn run(threads: &WitnessThreads) {
    let checks = &threads.checks;
    loop {
        let State { witness, last_version, .. } = lock(&checks.state).clone();
        let Some(witness) = witness else {
            let _ = checks.woken.recv();
            continue;
        };
        let mut result = check(threads, &witness, last_version);
        // Stores fail a request now and then, and a claim repeats its requests too.
        if result.is_err() {
            result = check(threads, &witness, last_version);
        }
        checks.note_check(&witness, result);
        // `check_now` cannot shorten this part of the pause, which bounds the rate of requests.
        std::thread::sleep(Duration::from_millis(WITNESS_CHECK_GAP_MS));
        let pause = lock(&checks.state).pause();
        let _ = checks.woken.recv_timeout(pause);
    }
}

/// Returns the new [`State::last_version`]. The write comes last, so that a check that keeps failing adds no versions.
fn check(
    threads: &WitnessThreads,
    witness: &Witness,
    last_version: Option<Instant>,
) -> Result<Option<Instant>, s3::Error> {
    let store = threads.store(witness)?;
    store.probe(&format!("{:016x}/probe", witness.id))?;
    // A bucket with versions keeps every write, so checks write to it only rarely.
    if is_within(last_version, WITNESS_VERSION_MS) {
        return Ok(last_version);
    }
    let is_versioned = store.overwrite(&format!("{:016x}/probe-node-{}", witness.id, threads.process.config.id))?;
    Ok(if is_versioned { Some(Instant::now()) } else { None })
}
