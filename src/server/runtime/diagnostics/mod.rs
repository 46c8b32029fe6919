//! Answers the queries of the dashboard and of the commands `usage`, `top`, `clients`, `lock list`, `lease list` and `doctor` (C-93).
//!
//! ```text
//! admin, io-n --> inspect   reads keys with a reader slot of its own, and samples the metrics
//!             --> survey    builds reports about the cluster --> ask-n ==peer port==> answer-n, on each other node
//! ```
//!
//! No other thread ever waits for these. They get the state of the io threads and the raft thread through [`Errands`].

mod access;
mod cluster;
mod freeze;
mod keys;
mod leases;
mod node;
mod orders;
mod peers;
mod revisions;
mod timeline;
mod witness;

use std::io;
use std::sync::{Arc, Mutex, OnceLock};

use crossbeam_channel::{Receiver, Sender, bounded};
use diagnostics::{Activity, Query};
use engine::replica::Replica;
use engine::service::{Caller, Refusal};
use kv::Reader;
use protocol::reply::Reason;

use super::io_loop::IoLoop;
use crate::limits::diagnostics::QUERIES_WAITING_MAX;
use crate::runtime::plumbing::errands::Errands;
use crate::runtime::shared::events::Conditions;
use crate::runtime::shared::process::Process;
use access::Asker;
pub(super) use access::audit;
pub(super) use peers::{answer, is_query};

/// A report in JSON.
pub(super) type Reported = Result<String, Refusal>;

/// The state that the threads of this module share, and the way to reach them.
#[derive(Default)]
pub(super) struct Diagnostics {
    threads: OnceLock<Threads>,
    timeline: timeline::Timeline,
    /// The last estimate of this node's activity, and the totals when it was made.
    activity: Mutex<Option<(timeline::Sampler, Activity)>>,
    answering: peers::Answering,
}

struct Threads {
    inspect: Sender<Job>,
    survey: Sender<Job>,
    io: Vec<Errands<IoLoop>>,
    raft: Errands<Replica>,
}

struct Job {
    query: Query,
    caller: Caller,
    report: Box<dyn FnOnce(Reported) + Send>,
}

/// Starts the two threads, which are never joined. Call this before any thread that accepts connections starts.
pub(super) fn spawn(
    process: &Arc<Process>,
    readers: [Reader; 2],
    io: Vec<Errands<IoLoop>>,
    raft: Errands<Replica>,
) -> io::Result<()> {
    let [(inspect, for_inspect), (survey, for_survey)] = [(); 2].map(|()| bounded(QUERIES_WAITING_MAX));
    process.diagnostics.threads.get_or_init(|| Threads { inspect, survey, io, raft });
    let [first, second] = readers;
    let (keys, cluster) = (keys::Keys::new(process.clone(), first), cluster::Survey::new(process.clone(), second));
    let [of_inspect, of_survey] = [process.clone(), process.clone()];
    peers::thread("inspect".to_owned(), move || run_inspect(&of_inspect, keys, &for_inspect))?;
    peers::thread("survey".to_owned(), move || run_survey(&of_survey, cluster, &for_survey))
}

impl Diagnostics {
    /// Queues a query. Unless this returns an error, another thread will call `report`.
    pub(super) fn ask(
        &self,
        query: Query,
        caller: Caller,
        report: impl FnOnce(Reported) + Send + 'static,
    ) -> Result<(), Refusal> {
        let reads_keys = matches!(
            query,
            Query::Usage { .. }
                | Query::MoreUsage { .. }
                | Query::Keys { .. }
                | Query::Key { .. }
                | Query::Revisions { .. }
        );
        let queue = if reads_keys { &self.threads().inspect } else { &self.threads().survey };
        let queued = queue.try_send(Job { query, caller, report: Box::new(report) });
        queued.map_err(|_| {
            Refusal::not_now(Reason::Overload, "too many reports are being asked for: try again in a moment")
        })
    }

    fn threads(&self) -> &Threads {
        self.threads.get().expect("it is set before connections are accepted")
    }
}

fn run_inspect(process: &Process, mut keys: keys::Keys, jobs: &Receiver<Job>) {
    let mut sampler = timeline::Sampler::new(process);
    let mut conditions = Conditions::default();
    loop {
        process.events.add_changes(&mut conditions, process.config.id, &process.published);
        if let Ok(Job { query, caller, report }) = jobs.recv_timeout(sampler.sample_if_due(process)) {
            let reported = Asker::new(process, caller.clone()).and_then(|asker| keys.report(&query, asker));
            audit(process, &query, caller, &reported);
            report(reported);
        }
    }
}

fn run_survey(process: &Process, mut survey: cluster::Survey, jobs: &Receiver<Job>) {
    for Job { query, caller, report } in jobs {
        let reported = survey.report(&query, caller.clone());
        audit(process, &query, caller, &reported);
        report(reported);
    }
}

/// The refusal when an errand was not run in time.
fn thread_is_busy() -> Refusal {
    Refusal::not_now(Reason::Overload, "the node is too busy to report this: try again in a moment")
}
