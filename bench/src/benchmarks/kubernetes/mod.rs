//! `raftkv bench kubernetes`: the storage load of a Kubernetes cluster, against etcd endpoints or on local clusters.
//!
//! A [`Dataset`] fills the store and empties it again, and one of the [`cases`] measures in between. Local [`stores`]
//! take turns, each run on new directories.

mod args;
mod cases;
mod conclusion;
mod report;
mod stores;

use std::io::{self, ErrorKind};
use std::process::ExitCode;
use std::time::Instant;

use generator::interrupt;
use generator::kubernetes::dataset::Dataset;
use generator::kubernetes::plan::Plan;
use generator::machine::process::{Monitored, available_memory, raise_file_limit};
use net::Endpoints;
use protocol::reply::Effect;

pub(crate) use args::{Args, EXAMPLES};

use crate::rounds::Rounds;
use crate::stores::{Cluster, scratch};
use crate::{Environment, FAILED, NOT_STARTED};
use cases::Case;
use report::{Outcome, Side};

/// A server's memory, as a multiple of the values, that a local run is assumed to need with history and snapshots.
const MEMORY_PER_VALUE_BYTE: u64 = 2;

pub(crate) fn run(args: &Args, environment: &Environment) -> ExitCode {
    let plan = args.plan();
    let is_local = !args.may_connect() || !environment.has_named_endpoints;
    if let Err(why) = args.check(is_local) {
        return environment.failed(NOT_STARTED, &io::Error::new(ErrorKind::InvalidInput, why), Effect::None);
    }
    raise_file_limit();
    interrupt::defer();
    let print = |sides: &[Side]| environment.print(&report::output(&args.title(&plan), args.as_json(&plan), sides));
    if !is_local {
        return on_endpoints(args, &plan, environment, print);
    }
    match in_turns(args, &plan, environment).and_then(|sides| print(&sides)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => environment.failed(FAILED, &error, Effect::None),
    }
}

/// Measures the cluster of the command line, and removes the objects after each run.
fn on_endpoints(
    args: &Args,
    plan: &Plan,
    environment: &Environment,
    print: impl Fn(&[Side]) -> io::Result<()>,
) -> ExitCode {
    let not_started = |error: io::Error| environment.failed(NOT_STARTED, &error, Effect::None);
    let endpoints = match Endpoints::resolve(&environment.endpoints, &environment.access, environment.timeout) {
        Ok(endpoints) => endpoints.for_grpc(),
        Err(error) => return not_started(error),
    };
    let servers = servers_at(&endpoints);
    let encryption = if environment.access.tls().is_some() { "TLS" } else { "no TLS" };
    let description = format!("{}, {encryption}", environment.endpoints.join(", "));
    let mut sides = [Side { name: "endpoints".to_owned(), description, runs: Vec::new() }];
    for round in 1..=args.repeats {
        let mut dataset = match Dataset::prepare(plan, &endpoints) {
            Ok(_) if args.case == Case::Idle && servers.pids().is_empty() => {
                let why = "--case idle measures CPU time, so the servers must run on this machine, as this user";
                return not_started(io::Error::new(ErrorKind::InvalidInput, why));
            }
            Ok(dataset) => dataset,
            Err(error) => return not_started(error),
        };
        eprintln!("under the prefix {}, {round} of {}", dataset.objects.prefix, args.repeats);
        let measured = measure(args, &mut dataset, &servers, None).map(|outcome| sides[0].runs.push(outcome));
        let removed = dataset.remove();
        // A failed removal must not cost the figures.
        let is_last = round == args.repeats || removed.is_err();
        let shown = measured.and_then(|()| if is_last { print(&sides) } else { Ok(()) });
        let failure = shown.err().map(|error| environment.failed(FAILED, &error, Effect::Unknown));
        if let Err(error) = removed {
            let what = format!("the benchmark's keys remain until `etcdctl del --prefix {}`", dataset.objects.prefix);
            return environment.failed(&what, &error, Effect::Unknown);
        }
        if let Some(code) = failure {
            return code;
        }
    }
    ExitCode::SUCCESS
}

/// Finds one local process for each endpoint, or none at all.
fn servers_at(endpoints: &Endpoints) -> Monitored {
    let pid = |address: &_| Monitored::listening(&[*address]).pids().first().copied();
    let mut pids: Vec<u32> = endpoints.addresses.iter().map(pid).collect::<Option<_>>().unwrap_or_default();
    // A process with several endpoints, such as a proxy, is not one server.
    if (1..pids.len()).any(|at| pids[..at].contains(&pids[at])) {
        pids.clear();
    }
    Monitored::processes(pids).with_threads()
}

fn in_turns(args: &Args, plan: &Plan, environment: &Environment) -> io::Result<Vec<Side>> {
    let stores = args.stores()?;
    check_memory(plan, args.members())?;
    scratch::claim(&args.dir)?;
    let sides = stores.iter().map(|found| found.name.as_str()).collect();
    let runs = Rounds { title: "kubernetes", sides, count: args.repeats }.run(&mut |side| {
        let mut cluster = stores[side].store.start_alone(&args.dir, environment.timeout)?;
        let endpoints = cluster.endpoints.clone();
        let servers = cluster.monitored().with_threads();
        measure(args, &mut Dataset::prepare(plan, &endpoints)?, &servers, Some(&mut cluster))
    });
    // Ctrl-C also reaches the servers, so it may show as any error.
    if runs.is_ok() || interrupt::is_requested() {
        scratch::remove(&args.dir)?;
        interrupt::check()?;
    }
    let dir = args.dir.display();
    let runs = runs.map_err(|error| io::Error::other(format!("{error}; the servers' logs and files are in {dir}")))?;
    let sides = stores.into_iter().zip(runs);
    Ok(sides.map(|(found, runs)| Side { name: found.name, description: found.description, runs }).collect())
}

/// Refuses a state with which the local servers would exhaust the machine's memory.
fn check_memory(plan: &Plan, members: u32) -> io::Result<()> {
    let needed = plan.value_bytes() * MEMORY_PER_VALUE_BYTE * u64::from(members);
    let Some(available) = available_memory().filter(|available| *available < needed) else { return Ok(()) };
    let [needed, available] = [needed, available].map(|bytes| bytes as f64 / 1e9);
    let why = format!(
        "the local servers would need about {needed:.1} GB of memory, and {available:.1} GB are available; \
         lower --pods or --nodes, or name the --endpoints of other machines"
    );
    Err(io::Error::new(ErrorKind::InvalidInput, why))
}

/// Fills the store and runs the case once.
fn measure(
    args: &Args,
    dataset: &mut Dataset<'_>,
    servers: &Monitored,
    cluster: Option<&mut Cluster>,
) -> io::Result<Outcome> {
    let mut outcome = Outcome::default();
    let figures = &mut outcome.figures;
    let start = Instant::now();
    dataset.fill()?;
    figures.add("fill_seconds", "fill, s", 1, start.elapsed().as_secs_f64());
    match args.case {
        Case::Load => cases::load(dataset, servers, &mut outcome)?,
        Case::Resume => cases::resume(dataset, servers, (args.watches(), args.changes()), figures)?,
        Case::Idle => cases::idle(dataset, servers, args.watches(), figures)?,
        Case::Restart => cases::restart(dataset, cluster.expect("the flags were checked"), figures)?,
    }
    interrupt::check()?;
    Ok(outcome)
}
