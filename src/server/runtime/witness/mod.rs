//! The threads that talk to the witness of a pair. No other thread waits for them, and a stop does not join them, so a
//! store that hangs delays nothing else.
//!
//! ```text
//! witness         makes one attempt at each request of the replica (C-380)
//! witness-check   checks that this node could use the witness, for the reports
//! witness-trial   tests a store before it becomes the witness, and then ends
//! ```

mod check;
mod closing;
mod events;
mod findings;
mod setting;
mod trial;

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded};
use diagnostics::{Trial, WitnessPlace};
use engine::replica::{BucketAction, BucketAnswer, BucketRequest, Holder, Input, Replica};
use log::debug;
use protocol::pair::Witness;
use s3::witness::Store;

use self::check::{CheckResult, Checks};
pub use self::closing::close_epochs;
pub(super) use self::events::{announce_change, announce_checks};
pub(super) use self::findings::PairFacts;
use self::setting::LastHindrance;
pub(super) use self::setting::{Hindrance, configured_place, setting_finding};
pub(super) use self::trial::Acquired;
use self::trial::{TrialLock, Trials};
use crate::logging::lock;
use crate::runtime::plumbing::errands::Errands;
use crate::runtime::shared::process::Process;
use crate::system;

/// The stores whose connections are kept: that of the witness, and that of its successor.
const STORES_MAX: usize = 2;

/// The state that these threads share with the others.
pub(super) struct WitnessThreads {
    process: Arc<Process>,
    /// The replica awaits only its newest request, so that one replaces any that has not been sent yet.
    requests: (Sender<BucketRequest>, Receiver<BucketRequest>),
    /// The most recently used one is last.
    stores: Mutex<Vec<(Witness, Arc<Store>)>>,
    pub(super) checks: Checks,
    trials: Trials,
    pub(super) trial_lock: TrialLock,
    pub(super) hindrance: LastHindrance,
}

pub(super) fn spawn(threads: &Arc<WitnessThreads>, raft: Errands<Replica>) -> io::Result<()> {
    let [of_requests, of_checks] = [threads.clone(), threads.clone()];
    thread("witness", move || of_requests.serve_requests(&raft))?;
    thread("witness-check", move || check::run(&of_checks))
}

pub(super) fn place_of(witness: &Witness) -> WitnessPlace {
    let Witness { endpoint, region, bucket, prefix, id } = witness.clone();
    WitnessPlace { endpoint, region, bucket, prefix, id }
}

/// Whether `event` has happened, and less than `millis` ago.
fn is_within(event: Option<Instant>, millis: u64) -> bool {
    event.is_some_and(|at| at.elapsed() < Duration::from_millis(millis))
}

fn thread(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

impl WitnessThreads {
    pub(super) fn new(process: Arc<Process>) -> WitnessThreads {
        WitnessThreads {
            process,
            requests: bounded(1),
            stores: Mutex::default(),
            checks: Checks::new(),
            trials: Trials::default(),
            trial_lock: TrialLock::default(),
            hindrance: LastHindrance::default(),
        }
    }

    /// Queues a request of the replica. Only the raft thread calls this, and it never waits here.
    pub(super) fn request(&self, request: BucketRequest) {
        let (sender, receiver) = &self.requests;
        drop(receiver.try_recv());
        drop(sender.try_send(request));
    }

    /// Returns the progress of the trial of this witness, which begins if it is not the latest.
    pub(super) fn trial_progress(self: &Arc<Self>, witness: Witness) -> Trial {
        trial::progress(self, witness)
    }

    fn serve_requests(&self, raft: &Errands<Replica>) {
        for BucketRequest { number, witness, action, lost } in &self.requests.1 {
            if let Some(entry) = lost {
                let is_recorded = self.process.past_losses.record_time_alone(&self.process, entry);
                // Without its record, a loss must stay visible in the bucket. The replica repeats the request (C-389).
                if !is_recorded {
                    continue;
                }
            }
            let result = self.attempt(&witness, action);
            match &result {
                Ok(_) => self.checks.note_answered_request(&witness),
                Err(error) => self.checks.note_failed_request(&witness, error),
            }
            let answer = result.unwrap_or_else(|error| {
                debug!("a request to the witness has failed: {error}");
                BucketAnswer::Failed
            });
            // If the raft thread is too busy to take the answer, the request times out there.
            raft.run(move |replica| replica.step(system::now(), Input::Bucket { number, answer }));
        }
    }

    fn attempt(&self, witness: &Witness, action: BucketAction) -> Result<BucketAnswer, s3::Error> {
        attempt(&*self.store(witness)?, witness.id, action)
    }

    /// All threads share one client for a place. The checks thus keep the connection and the login of a claim fresh.
    fn store(&self, witness: &Witness) -> Result<Arc<Store>, s3::Error> {
        let place = Witness { id: 0, ..witness.clone() };
        let mut stores = lock(&self.stores);
        let store = match stores.iter().position(|(known, _)| *known == place) {
            Some(position) => stores.remove(position).1,
            None => Arc::new(Store::open(&place, &self.process.config.witness_access)?),
        };
        if stores.len() == STORES_MAX {
            stores.remove(0);
        }
        stores.push((place, store.clone()));
        Ok(store)
    }
}

/// Makes one attempt at an action on the objects of the witness with this id.
fn attempt(store: &Store, id: u64, action: BucketAction) -> Result<BucketAnswer, s3::Error> {
    Ok(match action {
        BucketAction::Create(object, holder) => {
            let is_created = store.create(&object.name(id), holder.to_string().as_bytes())?;
            if is_created { BucketAnswer::Created } else { BucketAnswer::Exists }
        }
        BucketAction::Read(object) => {
            let contents = store.read(&object.name(id))?;
            contents.map_or(BucketAnswer::Absent, |contents| BucketAnswer::Found(Holder::of(&contents)))
        }
    })
}
