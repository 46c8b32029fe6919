//! Answers the queries of the dashboard and of the commands `usage`, `top`, `clients`, `lock list`, `lease list` and `doctor` (C-93).
//!
//! ```text
//! admin, io-n --> inspect   reads keys with a reader slot of its own, and samples the metrics
//!             --> survey    builds reports about the cluster --> ask-n ==peer port==> answer-n, on each other node
//! ```
//!
//! The survey thread also sets the witness of the setting `witness`, because that takes the answers of all voters.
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
mod values;
mod witness;
mod witness_setter;

use std::io;
use std::sync::{Arc, Mutex};

use diagnostics::Activity;
use engine::replica::Replica;
use engine::service::Refusal;
use kv::Reader;
use protocol::reply::Reason;

use super::io_loop::IoLoop;
use crate::runtime::plumbing::errands::Errands;
use crate::runtime::reporter::Reporter;
use crate::runtime::shared::events::Conditions;
use crate::runtime::shared::process::Process;
use crate::runtime::shared::queries::{Job, Reported};
use crate::runtime::witness::{WitnessThreads, announce_checks};
use access::Asker;
pub(super) use access::audit;
pub(super) use peers::{answer, is_query};
use witness_setter::WitnessSetter;

/// The state that the threads of this module share, and their ways to the other threads.
pub(super) struct Diagnostics {
    process: Arc<Process>,
    reporter: Arc<Reporter>,
    witness: Arc<WitnessThreads>,
    io: Vec<Errands<IoLoop>>,
    raft: Errands<Replica>,
    timeline: timeline::Timeline,
    /// The last estimate of this node's activity, and the totals when it was made.
    activity: Mutex<Option<(timeline::Sampler, Activity)>>,
    answering: peers::Answering,
}

/// Starts the two threads, which are never joined.
pub(super) fn spawn(
    reporter: Arc<Reporter>,
    witness: Arc<WitnessThreads>,
    [for_inspect, for_survey]: [Reader; 2],
    io: Vec<Errands<IoLoop>>,
    raft: Errands<Replica>,
) -> io::Result<Arc<Diagnostics>> {
    let diagnostics = Arc::new(Diagnostics {
        process: reporter.process.clone(),
        reporter,
        witness,
        io,
        raft,
        timeline: timeline::Timeline::default(),
        activity: Mutex::default(),
        answering: peers::Answering::default(),
    });
    let [of_inspect, of_survey] = [diagnostics.clone(), diagnostics.clone()];
    peers::thread("inspect".to_owned(), move || run_inspect(&of_inspect, for_inspect))?;
    peers::thread("survey".to_owned(), move || run_survey(&of_survey, for_survey))?;
    Ok(diagnostics)
}

fn run_inspect(diagnostics: &Diagnostics, reader: Reader) {
    let process = &diagnostics.process;
    let mut keys = keys::Keys::new(process.clone(), reader);
    let mut sampler = timeline::Sampler::new(process);
    let mut conditions = Conditions::default();
    let mut does_witness_fail = false;
    loop {
        process.events.add_changes(&mut conditions, process.config.id, &process.published);
        announce_checks(&diagnostics.witness, &mut does_witness_fail);
        let until_sample = sampler.sample_if_due(process, &diagnostics.timeline);
        if let Ok(Job { query, caller, report }) = process.queries.inspect.jobs.recv_timeout(until_sample) {
            let reported = Asker::new(process, caller.clone()).and_then(|asker| keys.report(&query, asker));
            audit(process, &query, caller, &reported);
            report(reported);
        }
    }
}

fn run_survey(diagnostics: &Arc<Diagnostics>, reader: Reader) {
    let process = &diagnostics.process;
    let mut survey = cluster::Survey::new(diagnostics.clone(), reader);
    let mut setter = WitnessSetter::new();
    loop {
        let next_turn = setter.turn_if_due(diagnostics, &mut |trial| survey.ask_about_witness(trial));
        if let Ok(Job { query, caller, report }) = process.queries.survey.jobs.recv_deadline(next_turn) {
            let reported = survey.report(&query, caller.clone());
            audit(process, &query, caller, &reported);
            report(reported);
        }
    }
}

/// The refusal when an errand was not run in time.
fn thread_is_busy() -> Refusal {
    Refusal::not_now(Reason::Overload, "the node is too busy to report this: try again in a moment")
}
