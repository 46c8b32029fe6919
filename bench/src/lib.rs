//! `raftkv bench`: a load generator that measures performance as clients see it, and benchmarks of the machine itself.
//!
//! | module | job |
//! |---|---|
//! | `benchmarks` | one module for each subcommand, built from the modules below |
//! | `stores` | starts raftkv, etcd, Redis or the baseline as a local `Cluster` |
//! | `own_keys` | claims a prefix on a running cluster, and removes its keys afterwards |
//! | `machine` | describes the machine and summarises its limits |
//! | `results` | turns the runs of a load into figures, text and JSON |
//! | `report` | figures, their medians and ratios, and tables and pages |
//!
//! Stores are compared in [`rounds`]. Code that runs for every request, or whose speed affects a figure, belongs in
//! [`generator`].
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "a load generator has clocks, threads, sockets and files"
)]

mod args;
mod benchmarks;
pub mod flamegraph;
mod machine;
mod own_keys;
mod report;
mod results;
mod rounds;
mod stores;

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use generator::interrupt;
use generator::load::Load;
use generator::load::workload::{Kind, Mix};
use protocol::reply::Effect;

use args::{LoadArgs, MixArgs};
use benchmarks::expiring::{expiry, leases};
use benchmarks::{
    calibrate, compare, edges, failover, kubernetes, limits, loads, restart, snapshot, storage, sweep, watch,
};
use report::{Output, html};
use stores::baseline;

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
    #[command(alias = "set")]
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
    /// Measure edge cases, each on its own cluster: one client, thousands of connections, deep pipelines, small and
    /// large values, hot keys, a slow follower, a snapshot in progress, ten million keys
    Edges(edges::Args),
    /// Measure how long writes pause after a leader change or a start; starts raftkv and etcd locally
    Failover(failover::Args),
    /// Measure watch throughput and its effect on writes; starts raftkv and etcd locally
    #[command(before_help = watch::EXAMPLES)]
    Watch(watch::Args),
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

/// The flags of a benchmark that shares a running cluster with the keys of others.
#[derive(clap::Args, Clone, Debug)]
struct Shared<A: clap::Args> {
    #[command(flatten)]
    own: Reported<A>,
    /// Leave the keys in the cluster, under the prefix ~b--/, where later runs with this flag use them again
    #[arg(long)]
    keep_keys: bool,
}

const NOT_STARTED: &str = "the load could not be started";
const FAILED: &str = "the benchmark failed";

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
    /// Prints an error in the command line's format and returns the exit code. The arguments are a headline, the error
    /// (which may wrap a [`client::Error`]), the effect to report if the error does not state one, and whether to print
    /// JSON.
    pub fail: fn(&str, &io::Error, Effect, bool) -> ExitCode,
}

impl Environment {
    /// Prints a report and writes its page to `path`, or prints the error. Returns the exit code.
    fn finish(&self, output: io::Result<Output>, path: Option<&Path>) -> ExitCode {
        let shown = output.and_then(|output| {
            self.print(&output)?;
            output.page.zip(path).map_or(Ok(()), |(page, path)| page.write(path))
        });
        match shown {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => self.failed(FAILED, &error, Effect::Unknown),
        }
    }

    /// Prints a report as one line of JSON or as text. A broken pipe is not an error.
    fn print(&self, output: &Output) -> io::Result<()> {
        let report = if self.json { &format!("{}\n", output.json) } else { &output.text };
        let mut out = io::stdout().lock();
        match out.write_all(report.as_bytes()).and_then(|()| out.flush()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                Err(io::Error::new(error.kind(), format!("standard output cannot be written: {error}")))
            }
            _ => Ok(()),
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

pub fn run(args: BenchArgs, environment: &Environment) -> ExitCode {
    let code = run_workload(&args.workload, environment);
    interrupt::resume();
    code
}

fn run_workload(workload: &Workload, environment: &Environment) -> ExitCode {
    let page = workload.page();
    if let Some(Err(error)) = page.map(html::check_writable) {
        return environment.failed(FAILED, &error, Effect::Unknown);
    }
    if workload.reports_limits() {
        // Measure the limits first. After a load the disk is still writing back, and a sync takes far longer.
        machine::limits::summary();
    }
    let run_load = |load: Load, keep_keys: bool| {
        loads::on_running_cluster(environment, keep_keys, page, &|target| loads::run(&load, target))
    };
    let run_only =
        |args: &Shared<LoadArgs>, name, kind| run_load(args.own.args.load(name, Mix::only(kind)), args.keep_keys);
    let timeout = environment.timeout;
    let output = match workload {
        Workload::Put(args) => return run_only(args, "put", Kind::Create),
        Workload::Update(args) => return run_only(args, "update", Kind::Update),
        Workload::Get(args) => return run_only(args, "get", Kind::Read),
        Workload::Mix(args) => return run_load(args.own.args.load(), args.keep_keys),
        Workload::Sweep(args) => {
            return loads::on_running_cluster(environment, args.keep_keys, page, &|target| {
                sweep::run(&args.own.args, target)
            });
        }
        Workload::Kubernetes(args) => return kubernetes::run(args, environment),
        Workload::Compare(args) => compare::run(&args.args, timeout),
        Workload::Calibrate(args) => calibrate::run(args, timeout),
        Workload::Edges(args) => edges::run(args, timeout),
        Workload::Failover(args) => failover::run(args, timeout),
        Workload::Watch(args) => watch::run(args, timeout),
        Workload::Expiry(args) => expiry::run(args, timeout),
        Workload::Leases(args) => leases::run(args, timeout),
        Workload::Limits(args) => limits::run(args),
        Workload::Restart(args) => restart::run(args),
        Workload::Snapshot(args) => snapshot::run(args),
        Workload::Storage(args) => storage::run(args),
        Workload::BaselineNode(args) => match baseline::run_node(args) {
            Ok(()) => return ExitCode::SUCCESS,
            Err(error) => Err(error),
        },
    };
    environment.finish(output, page)
}
