//! `raftkv flamegraph`: profiles a node's CPU time under its current load. `perf record` takes the samples and unwinds
//! the stacks; this module draws the graph.

mod picture;
mod stacks;

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Output, Stdio};

use client::internal::NodeReport;
use client::{Client, Settings};
use generator::machine::process::Monitored;
use net::resolve;
use protocol::NodeId;
use protocol::reply::{Effect, Role};
use serde_json::json;

use crate::Environment;
use stacks::Stacks;

#[derive(clap::Args, Clone, Debug)]
pub struct FlamegraphArgs {
    /// Id of the node, which must run on this machine [default: the leader]
    #[arg(long, value_name = "N")]
    node: Option<u32>,
    /// How long to sample
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600), value_name = "S")]
    seconds: u32,
    /// Samples per second of CPU time
    #[arg(long, default_value_t = 499, value_parser = clap::value_parser!(u32).range(1..=20_000), value_name = "HZ")]
    frequency: u32,
    /// How perf finds the callers of a sampled function
    #[arg(long, value_enum, default_value = "dwarf", value_name = "METHOD")]
    call_graph: CallGraph,
    /// Output file (SVG)
    #[arg(long, default_value = "flamegraph.svg", value_name = "FILE")]
    out: PathBuf,
}

/// glibc has no frame pointers, and its `send` and `recv` overwrite the register, so only DWARF finds their callers.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum CallGraph {
    /// Complete stacks; writes a temporary file of 32 KiB per sample
    Dwarf,
    /// Frame pointers: cheaper, but loses the callers of send and recv
    Fp,
}

/// The node that is sampled.
struct Sampled {
    id: NodeId,
    /// The node's role when the sampling began.
    role: &'static str,
    pid: u32,
}

/// Samples a node, writes the flame graph and prints its path.
pub fn run(args: &FlamegraphArgs, environment: &Environment) -> ExitCode {
    match draw(args, environment) {
        Ok((Sampled { id, role, .. }, stacks)) => {
            let (samples, file) = (stacks.samples(), args.out.display());
            if environment.json {
                println!("{}", json!({ "ok": true, "node": id.0, "role": role, "samples": samples, "file": args.out }));
            } else {
                println!("{samples} samples of node {id} ({role}) in {} s; open {file} in a browser", args.seconds);
            }
            ExitCode::SUCCESS
        }
        // Profiling is read-only, so a failure has no effect on the cluster.
        Err(error) => {
            (environment.fail)("the flame graph could not be created", &error, Effect::None, environment.json)
        }
    }
}

fn draw(args: &FlamegraphArgs, environment: &Environment) -> io::Result<(Sampled, Stacks)> {
    let node = process(args.node, environment)?;
    let Sampled { id, role, pid } = node;
    let samples = std::env::temp_dir().join(format!("raftkv-flamegraph-{}", std::process::id()));
    let sampled = sample(args, pid, &samples);
    let _ = std::fs::remove_file(&samples); // perf may not have made it
    let stacks = Stacks::parse(&sampled?);
    if stacks.samples() == 0 {
        return Err(io::Error::other(format!("node {id} used no CPU time in {} s; put it under load", args.seconds)));
    }
    let title = format!("raftkv, node {id} ({role}): {} samples in {} s", stacks.samples(), args.seconds);
    std::fs::write(&args.out, picture::svg(&title, &stacks))?;
    Ok((node, stacks))
}

/// Finds the node to sample and its process id.
fn process(wanted: Option<u32>, environment: &Environment) -> io::Result<Sampled> {
    let Environment { endpoints, access, timeout, .. } = environment;
    let mut client =
        Client::with_access(Settings { timeout: *timeout, ..Settings::new(endpoints.clone()) }, access.clone())?;
    let reports = client.status_all();
    if let Some(error) = error_if_unreachable(&reports) {
        return Err(io::Error::other(error));
    }
    let known: Vec<_> = reports.iter().filter_map(|node| Some((&node.address, node.status.as_ref().ok()?))).collect();
    let is_it = |id: NodeId, role: Role| wanted.map_or(role == Role::Leader, |wanted| id.0 == wanted);
    let mut those = known.iter().filter(|(_, status)| is_it(status.id, status.role));
    let (address, status) = those.next().ok_or_else(|| {
        let what = wanted.map_or("no leader".to_owned(), |node| format!("no node {node}"));
        io::Error::other(format!("{what} answers at {}", endpoints.join(", ")))
    })?;
    // The process is found by its client port, also if it was reached through its socket.
    let own =
        status.members.iter().find(|member| member.id == status.id && client::internal::socket_path(address).is_some());
    let address = own.map_or(*address, |member| &member.client_address);
    match Monitored::listening(&[resolve(address)?]).pids() {
        [pid, ..] => Ok(Sampled { id: status.id, role: name_of(status.role), pid: *pid }),
        [] => Err(io::Error::other(format!(
            "no accessible local process listens on {address}; run this on the node's machine, as the node's user"
        ))),
    }
}

/// Returns the first node's error if no node replied.
fn error_if_unreachable(reports: &[NodeReport]) -> Option<client::Error> {
    let first = reports.first()?.status.as_ref().err()?;
    reports.iter().all(|report| report.status.is_err()).then(|| first.clone())
}

fn name_of(role: Role) -> &'static str {
    match role {
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
        Role::Learner => "learner",
    }
}

/// Runs `perf record` and returns the output of `perf script`.
fn sample(args: &FlamegraphArgs, pid: u32, file: &Path) -> io::Result<String> {
    let call_graph = match args.call_graph {
        // perf's default of 8 KiB cuts a sixth of the raft thread's stacks short.
        CallGraph::Dwarf => "dwarf,32768",
        CallGraph::Fp => "fp",
    };
    let mut record = Command::new("perf");
    record.args(["record", "-e", "cpu-clock", "-F", &args.frequency.to_string(), "--call-graph", call_graph]);
    record.args(["-p", &pid.to_string(), "-o"]).arg(file).args(["--", "sleep", &args.seconds.to_string()]);
    run_perf(&mut record)?;
    let mut script = Command::new("perf");
    // Resolving inlined frames would take minutes.
    script.args(["script", "--no-inline", "-F", "comm,tid,ip,sym,dso", "-i"]).arg(file);
    Ok(String::from_utf8_lossy(&run_perf(&mut script)?.stdout).into_owned())
}

/// Runs perf and turns its common failures into actionable errors.
fn run_perf(command: &mut Command) -> io::Result<Output> {
    let output = command.stdin(Stdio::null()).output().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            io::Error::new(io::ErrorKind::NotFound, "perf is not installed; on Debian: apt-get install linux-perf")
        }
        _ => error,
    })?;
    if output.status.success() {
        return Ok(output);
    }
    let words = String::from_utf8_lossy(&output.stderr).into_owned();
    let is_forbidden =
        ["perf_event_paranoid", "Permission", "permitted", "No permission"].iter().any(|word| words.contains(word));
    Err(io::Error::other(if is_forbidden {
        "this user is not allowed to use perf; run `sysctl kernel.perf_event_paranoid=1`, or run this as root"
            .to_owned()
    } else {
        format!("perf failed: {}", words.trim().lines().next_back().unwrap_or("no error output"))
    }))
}
