//! `raftkv bench kubernetes`: the storage load of a Kubernetes cluster, against etcd endpoints or on local clusters.
//!
//! [`plan`] has the numbers of the load. [`dataset`] fills the store and empties it again, and one of the [`cases`]
//! measures in between. Local [`stores`] take turns, each run on new directories.

mod args;
mod cases;
mod conclusion;
mod dataset;
mod figures;
mod load;
mod meter;
mod objects;
mod plan;
mod report;
mod stores;

use std::io::{self, ErrorKind};
use std::process::ExitCode;
use std::time::Instant;

use protocol::reply::Effect;

pub(crate) use args::{Args, EXAMPLES};

use crate::etcd_client::Endpoints;
use crate::load::raise_file_limit;
use crate::process::available_memory;
use crate::{interrupt, scratch, Environment, NOT_STARTED};
use cases::Case;
use dataset::Dataset;
use figures::Figures;
use meter::Meter;
use plan::Plan;
use report::Side;
use stores::{Cluster, Store};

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
    let print = |sides: &[Side]| match environment.json {
        true => crate::print(&format!("{}\n", report::as_json(args.as_json(&plan), sides))),
        false => crate::print(&report::as_text(&args.title(&plan), sides)),
    };
    if !is_local {
        return on_endpoints(args, &plan, environment, print);
    }
    match in_turns(args, &plan, environment).and_then(|sides| print(&sides)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => environment.failed("the benchmark failed", &error, Effect::None),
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
    let endpoints = match Endpoints::new(&environment.endpoints, &environment.access, environment.timeout) {
        Ok(endpoints) => endpoints,
        Err(error) => return not_started(error),
    };
    let meter = Meter::listening(&endpoints);
    let encryption = if environment.access.tls().is_some() { "TLS" } else { "no TLS" };
    let description = format!("{}, {encryption}", environment.endpoints.join(", "));
    let mut sides = [Side { name: "endpoints".to_owned(), description, runs: Vec::new() }];
    for round in 1..=args.repeats {
        let mut dataset = match Dataset::prepare(plan, &endpoints) {
            Ok(_) if args.case == Case::Idle && meter.servers() == 0 => {
                let why = "--case idle measures CPU time, so the servers must run on this machine, as this user";
                return not_started(io::Error::new(ErrorKind::InvalidInput, why));
            }
            Ok(dataset) => dataset,
            Err(error) => return not_started(error),
        };
        eprintln!("under the prefix {}, {round} of {}", dataset.objects.prefix, args.repeats);
        let measured = measure(args, &mut dataset, &meter, None).map(|figures| sides[0].runs.push(figures));
        let removed = dataset.remove();
        // A failed removal must not cost the figures.
        let is_last = round == args.repeats || removed.is_err();
        let shown = measured.and_then(|()| if is_last { print(&sides) } else { Ok(()) });
        let failure = shown.err().map(|error| environment.failed("the benchmark failed", &error, Effect::Unknown));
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

/// Measures the local stores. Their order is reversed in every other round.
fn in_turns(args: &Args, plan: &Plan, environment: &Environment) -> io::Result<Vec<Side>> {
    let stores = args.stores()?;
    check_memory(plan, args.members())?;
    scratch::claim(&args.dir)?;
    let side =
        |store: &Store| Side { name: store.name.clone(), description: store.description.clone(), runs: Vec::new() };
    let mut sides: Vec<Side> = stores.iter().map(side).collect();
    let mut run_all = || -> io::Result<()> {
        for round in 1..=args.repeats {
            for turn in 0..stores.len() {
                let place = if round % 2 == 1 { turn } else { stores.len() - 1 - turn };
                eprintln!("{}, {round} of {}", stores[place].name, args.repeats);
                let (mut cluster, endpoints) = stores[place].start(&args.dir, environment.timeout)?;
                let mut dataset = Dataset::prepare(plan, &endpoints)?;
                sides[place].runs.push(measure(args, &mut dataset, &cluster.meter(), Some(&mut cluster))?);
            }
        }
        Ok(())
    };
    match run_all() {
        // Ctrl-C also reaches the servers, so it may show as any error.
        Err(error) if !interrupt::is_requested() => {
            Err(io::Error::other(format!("{error}; the servers' logs and files are in {}", args.dir.display())))
        }
        _ => scratch::remove(&args.dir).and_then(|()| interrupt::check()).map(|()| sides),
    }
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
    meter: &Meter,
    cluster: Option<&mut Cluster>,
) -> io::Result<Figures> {
    let mut figures = Figures::default();
    let start = Instant::now();
    dataset.fill()?;
    figures.add("fill_seconds", "fill, s", 1, start.elapsed().as_secs_f64());
    match args.case {
        Case::Load => cases::load(dataset, meter, &mut figures)?,
        Case::Resume => cases::resume(dataset, meter, (args.watches(), args.changes()), &mut figures)?,
        Case::Idle => cases::idle(dataset, meter, args.watches(), &mut figures)?,
        Case::Restart => cases::restart(dataset, cluster.expect("the flags were checked"), &mut figures)?,
    }
    interrupt::check()?;
    Ok(figures)
}
