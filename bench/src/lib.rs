//! `raftkv bench`: a load generator that measures performance as clients see it, and benchmarks of the machine itself.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "a load generator has clocks, threads, sockets and files"
)]

mod args;
mod baseline;
mod calibrate;
mod certificates;
mod child;
mod compare;
mod dialect;
mod distribution;
mod driver;
mod edges;
mod etcd_client;
mod expiring;
mod failover;
mod figure;
pub mod flamegraph;
mod goals;
mod html;
mod interrupt;
mod kubernetes;
mod limits;
mod load;
mod machine;
mod measured;
mod own_keys;
mod peers;
mod probe;
mod process;
mod progress;
mod random;
mod report;
pub mod restart;
mod scratch;
mod servers;
pub mod snapshot;

mod stages;
mod stolen;
pub mod storage;
mod sweep;
mod watchers;
mod watching;
mod workload;

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use protocol::reply::Effect;

pub use load::Load;
pub use measured::Measured;
pub use report::{Report, Run};

use args::{LoadArgs, MixArgs};
use expiring::{expiry, leases};
use html::Page;
use load::Target;
use own_keys::OwnKeys;
use workload::{Kind, Mix};

/// Arguments of `raftkv bench`.
#[derive(clap::Args, Clone, Debug)]
pub struct BenchArgs {
    /// The benchmark to run.
    #[command(subcommand)]
    workload: Workload,
}

impl BenchArgs {
    /// Whether the benchmark uses a running cluster, instead of servers of its own.
    pub fn connects(&self) -> bool {
        use Workload::*;
        match &self.workload {
            Kubernetes(args) => args.may_connect(),
            other => matches!(other, Put(_) | Update(_) | Get(_) | Mix(_) | Sweep(_)),
        }
    }
}

#[derive(Subcommand, Clone, Debug)]
enum Workload {
    /// Create new keys
    Put(Shared<LoadArgs>),
    /// Overwrite random keys of a set, which is written first
    Update(Shared<LoadArgs>),
    /// Read random keys of a set linearizably; the set is written first
    Get(Shared<LoadArgs>),
    /// Read and update in a given proportion, or run a YCSB workload
    Mix(Shared<MixArgs>),
    /// Run the storage load of a Kubernetes cluster against etcd endpoints, or on local clusters of raftkv and etcd
    #[command(before_help = kubernetes::EXAMPLES)]
    Kubernetes(kubernetes::Args),
    /// Compare raftkv with the baseline, etcd and Redis; starts all of them locally
    Compare(Reported<compare::Args>),
    /// Check this load generator against the benchmark tools of Redis and etcd
    Calibrate(calibrate::Args),
    /// Measure edge cases, each on its own cluster: one client, thousands of connections, deep pipelines, small and large values,
    /// hot keys, a slow follower, a snapshot in progress, ten million keys
    Edges(edges::Args),
    /// Measure how long writes pause after a leader change or a start; starts raftkv and etcd locally
    Failover(failover::Args),
    /// Measure watch throughput and its effect on writes; starts raftkv and etcd locally
    #[command(before_help = watching::EXAMPLES)]
    Watch(watching::Args),
    /// Measure the removal delay when many keys expire in the same second; starts raftkv and etcd locally
    #[command(before_help = expiry::EXAMPLES)]
    Expiry(expiry::Args),
    /// Measure the cost of keep-alives for many leases; starts raftkv and etcd locally
    #[command(name = "sessions", visible_alias = "leases", before_help = leases::EXAMPLES)]
    Leases(leases::Args),
    /// Measure latency at rising request rates, until the servers no longer keep up
    Sweep(Shared<sweep::Args>),
    /// Measure this machine's limits: syncs, round trips, thread wake-ups and the baseline; needs no server
    Limits(limits::Args),
    /// Start a server with many keys, kill it and time its restart
    Restart(restart::Args),
    /// Compare write latency with and without snapshots, on its own cluster
    Snapshot(snapshot::Args),
    /// Compare methods of making appends durable on a disk; needs no server
    Storage(storage::Args),
    /// Run one process of the baseline
    #[command(name = "skeleton-node", hide = true)]
    BaselineNode(baseline::NodeArgs),
}

impl Workload {
    /// Returns the path of the HTML report, if one was requested.
    fn page(&self) -> Option<&Path> {
        match self {
            Workload::Put(args) | Workload::Update(args) | Workload::Get(args) => args.own.report.as_deref(),
            Workload::Mix(args) => args.own.report.as_deref(),
            Workload::Compare(args) => args.report.as_deref(),
            Workload::Sweep(args) => args.own.report.as_deref(),
            _ => None,
        }
    }

    /// Whether the report includes the summary of the machine's limits.
    fn reports_limits(&self) -> bool {
        !matches!(
            self,
            Workload::Limits(_)
                | Workload::Restart(_)
                | Workload::Snapshot(_)
                | Workload::Storage(_)
                | Workload::BaselineNode(_)
        )
    }
}

/// The flags of a benchmark that can also write an HTML report.
#[derive(clap::Args, Clone, Debug)]
struct Reported<A: clap::Args> {
    #[command(flatten)]
    args: A,
    /// Also write an HTML report with charts
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

impl<A: clap::Args> Reported<A> {
    /// Writes the page that `fill` builds, if an HTML report was requested.
    fn write(&self, title: &str, fill: impl FnOnce(Page) -> Page) -> io::Result<()> {
        match &self.report {
            Some(path) => fill(Page::new(title, Path::new("."))).write(path),
            None => Ok(()),
        }
    }
}

/// The flags of a benchmark that shares a running cluster with the keys of others.
#[derive(clap::Args, Clone, Debug)]
struct Shared<A: clap::Args> {
    #[command(flatten)]
    own: Reported<A>,
    /// Leave the keys in the cluster, under the prefix ~b--/, where later runs with this flag use them again
    #[arg(long)]
    keep_keys: bool,
}

impl<A: clap::Args> Shared<A> {
    /// Runs `measure` on the cluster of the command line, with keys that are removed afterwards.
    fn on_cluster(&self, environment: &Environment, measure: impl FnOnce(&Target) -> ExitCode) -> ExitCode {
        let target = match load::leader_first_with(&environment.endpoints, &environment.access, environment.timeout) {
            Ok(target) => target,
            Err(error) => return environment.failed(NOT_STARTED, &error, Effect::Unknown),
        };
        interrupt::defer();
        let keys = match OwnKeys::claim(environment, self.keep_keys) {
            Ok(keys) => keys,
            Err(error) => return environment.failed(NOT_STARTED, &error, Effect::Unknown),
        };
        let prefix = keys.prefix;
        let measured = measure(&Target { prefix: Some(prefix), ..target });
        if self.keep_keys {
            return measured;
        }
        match keys.remove() {
            Ok(()) => measured,
            Err(error) => {
                let what = format!("the benchmark's keys remain until `raftkv remove --prefix '{prefix}'`");
                environment.failed(&what, &error, Effect::Unknown)
            }
        }
    }
}

const NOT_STARTED: &str = "the load could not be started";

/// The target cluster and the output format, from the global command-line flags.
#[derive(Clone, Debug)]
pub struct Environment {
    /// The nodes' addresses, as `host:port`.
    pub endpoints: Vec<String>,
    /// Whether the user has named `endpoints`. Otherwise they are those of the local cluster of `raftkv dev`.
    pub has_named_endpoints: bool,
    /// TLS and login settings for `endpoints`. They do not apply to servers that a benchmark starts itself.
    pub access: client::Access,
    /// The timeout of each request.
    pub timeout: Duration,
    /// Whether to print a JSON object instead of a table.
    pub json: bool,
    /// Prints an error in the command line's format and returns the exit code. The arguments are a headline, the error (which may wrap
    /// a [`client::Error`]), the effect to report if the error does not state one, and whether to print JSON.
    pub fail: fn(&str, &io::Error, Effect, bool) -> ExitCode,
}

impl Environment {
    fn ended(&self, measured: io::Result<()>) -> ExitCode {
        match measured {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => self.failed("the benchmark failed", &error, Effect::Unknown),
        }
    }

    /// Prints an error, unless it only says that a signal has ended the work, and returns the exit code.
    fn failed(&self, what: &str, error: &io::Error, effect: Effect) -> ExitCode {
        if error.kind() == io::ErrorKind::Interrupted && interrupt::is_requested() {
            return ExitCode::FAILURE;
        }
        (self.fail)(what, error, effect, self.json)
    }
}

/// Prints a report. A broken pipe is not an error.
fn print(report: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match out.write_all(report.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(io::Error::new(error.kind(), format!("standard output cannot be written: {error}")))
        }
        _ => Ok(()),
    }
}

/// Prints a report as one line of JSON or as text.
fn print_report(in_json: bool, json: impl FnOnce() -> serde_json::Value, text: impl FnOnce() -> String) {
    if in_json {
        println!("{}", json());
    } else {
        print!("{}", text());
    }
}

/// Waits for a thread and returns its result. If the thread panicked, the panic continues in the caller.
fn join<T>(thread: std::thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Fails if no request in the report succeeded.
fn answered(report: &Report) -> io::Result<()> {
    if report.completed() > 0 {
        return Ok(());
    }
    let named = report.runs.iter().find_map(|run| run.measured.failures_by_name().keys().next());
    let why = named.map_or_else(String::new, |name| format!(": {name}"));
    Err(io::Error::other(format!("no request succeeded, and {} failed{why}", report.failures())))
}

pub fn run(args: BenchArgs, environment: &Environment) -> ExitCode {
    let code = run_workload(args, environment);
    interrupt::resume();
    code
}

fn run_workload(args: BenchArgs, environment: &Environment) -> ExitCode {
    let Environment { timeout, json, .. } = environment;
    let ended = |measured| environment.ended(measured);
    if let Some(Err(error)) = args.workload.page().map(html::check_writable) {
        return ended(Err(error));
    }
    if args.workload.reports_limits() {
        // Measure the limits first. After a load the disk is still writing back, and a sync takes a hundred times as long.
        limits::summary::summary(Path::new("."));
    }
    match args.workload {
        Workload::Put(args) => run_load_of(&args, args.own.args.load("put", Mix::only(Kind::Create)), environment),
        Workload::Update(args) => {
            run_load_of(&args, args.own.args.load("update", Mix::only(Kind::Update)), environment)
        }
        Workload::Get(args) => run_load_of(&args, args.own.args.load("get", Mix::only(Kind::Read)), environment),
        Workload::Mix(args) => run_load_of(&args, args.own.args.load(), environment),
        Workload::Compare(args) => {
            ended(compare::run(&args.args, *json, *timeout).and_then(|compared| {
                args.write("raftkv compared with other stores", |page| page.comparison(&compared))
            }))
        }
        Workload::Calibrate(args) => ended(calibrate::run(&args, *json, *timeout)),
        Workload::Sweep(args) => args.on_cluster(environment, |target| {
            let swept = sweep::run(&args.own.args, target, environment);
            ended(swept.and_then(|swept| args.own.write("raftkv under rising load", |page| page.sweep(&swept))))
        }),
        Workload::Kubernetes(args) => kubernetes::run(&args, environment),
        Workload::Edges(args) => ended(edges::run(&args, *json, *timeout)),
        Workload::Failover(args) => ended(failover::run(&args, *json, *timeout)),
        Workload::Watch(args) => ended(watching::run(&args, *json, *timeout)),
        Workload::Expiry(args) => ended(expiry::run(&args, *json, *timeout)),
        Workload::Leases(args) => ended(leases::run(&args, *json, *timeout)),
        Workload::Limits(args) => ended(limits::run(&args, *json)),
        Workload::Restart(args) => ended(restart::run(&args, *json)),
        Workload::Snapshot(args) => ended(snapshot::run(&args, *json)),
        Workload::Storage(args) => ended(storage::run(&args, *json)),
        Workload::BaselineNode(args) => ended(baseline::run_node(&args)),
    }
}

/// Runs a load on the cluster given on the command line.
fn run_load_of<A: clap::Args>(args: &Shared<A>, load: Load, environment: &Environment) -> ExitCode {
    args.on_cluster(environment, |target| match load::run(&load, target, environment.timeout) {
        Ok(report) => {
            let text = || match environment.json {
                true => report.json(),
                false => report.text() + &limits::summary::foot(Path::new(".")),
            };
            let shown = answered(&report).and_then(|()| print(&text()));
            environment.ended(shown.and_then(|()| args.own.write("raftkv under load", |page| page.report(&report))))
        }
        Err(error) => environment.failed(NOT_STARTED, &error, Effect::Unknown),
    })
}
