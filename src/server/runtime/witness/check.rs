//! The periodic check that this node could use the witness. An expired key must show before the other member fails.

use std::sync::Mutex;
use std::time::Duration;

use crossbeam_channel::{bounded, Receiver, Sender};
use log::{info, warn};
use protocol::pair::{Composition, Witness};
use protocol::NodeId;

use super::WitnessThreads;
use crate::limits::{WITNESS_CHECK_GAP_MS, WITNESS_CHECK_MS, WITNESS_RECHECK_MS};
use crate::logging::lock;

/// The result of this node's last check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::runtime) enum Reach {
    /// There is no witness, or this node has no use for it.
    #[default]
    NotNeeded,
    /// The first check of this witness has not ended.
    Unchecked,
    Works,
    /// `brief` is a few words such as `403 AccessDenied`, and `text` names the place and the remedy.
    Fails {
        brief: String,
        text: String,
    },
}

pub(in crate::runtime) struct Checks {
    /// The lock is held only to copy or to replace these.
    state: Mutex<(Option<Witness>, Reach)>,
    wake: (Sender<()>, Receiver<()>),
}

impl Checks {
    pub(super) fn new() -> Checks {
        Checks { state: Mutex::default(), wake: bounded(1) }
    }

    pub(in crate::runtime) fn reach(&self) -> Reach {
        lock(&self.state).1.clone()
    }

    /// Takes the configuration in force. A node needs the witness if it is one of at most two voters, or will be.
    pub(in crate::runtime) fn follow(&self, configuration: &Composition, own: NodeId) {
        let will_vote = configuration.learners.iter().any(|learner| learner.member.id == own && learner.is_to_vote);
        let voters = configuration.voters.len() + usize::from(will_vote);
        let is_needed = voters <= 2 && (will_vote || configuration.is_voter(own));
        let witness = configuration.pairing.witness.clone().filter(|_| is_needed);
        let mut state = lock(&self.state);
        if state.0 != witness {
            let reach = if witness.is_some() { Reach::Unchecked } else { Reach::NotNeeded };
            *state = (witness, reach);
            self.hurry();
        }
    }

    /// Makes the next check come early if a request of the replica contradicts the last one.
    pub(super) fn note_request(&self, has_succeeded: bool) {
        if has_succeeded == matches!(lock(&self.state).1, Reach::Fails { .. }) {
            self.hurry();
        }
    }

    fn hurry(&self) {
        let _ = self.wake.0.try_send(());
    }

    fn record(&self, witness: &Witness, reach: Reach) {
        let mut state = lock(&self.state);
        if state.0.as_ref() != Some(witness) {
            return;
        }
        let before = std::mem::replace(&mut state.1, reach.clone());
        drop(state);
        match (before, reach) {
            (Reach::Fails { brief: old, .. }, Reach::Fails { brief, .. }) if old == brief => {}
            (_, Reach::Fails { text, .. }) => warn!("this node cannot use the witness: {text}"),
            (Reach::Fails { .. }, _) => info!("this node can use the witness again"),
            _ => {}
        }
    }
}

pub(super) fn run(threads: &WitnessThreads) {
    let checks = &threads.checks;
    loop {
        let witness = lock(&checks.state).0.clone();
        let Some(witness) = witness else {
            let _ = checks.wake.1.recv();
            continue;
        };
        let probe = || threads.store(&witness)?.probe(&format!("{:016x}/probe", witness.id));
        // Stores fail a request now and then, and a claim repeats its requests too.
        let (reach, pause_ms) = match probe().or_else(|_| probe()) {
            Ok(()) => (Reach::Works, WITNESS_CHECK_MS),
            Err(error) => (Reach::Fails { brief: error.brief(), text: error.to_string() }, WITNESS_RECHECK_MS),
        };
        checks.record(&witness, reach);
        std::thread::sleep(Duration::from_millis(WITNESS_CHECK_GAP_MS));
        let _ = checks.wake.1.recv_timeout(Duration::from_millis(pause_ms));
    }
}
