//! `raftkv bench calibrate`: runs the same load against Redis and etcd, alternating between this load generator and the store's own
//! benchmark tool. A comparison is fair to a store if this generator reaches the same throughput as that tool.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::ValueEnum;
use serde_json::{json, Value};

use crate::args::{parse_duration, Shape};
use crate::figure::Figure;
use crate::load::Load;
use crate::machine;
use crate::peers::{output_of, Peer, Running};
use crate::process::exited_children_cpu;
use crate::report::Run;
use crate::scratch;
use crate::workload::{Kind, Mix};

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Args {
    /// Stores to measure, separated by commas: redis (redis-benchmark), etcd (etcdctl check perf, which takes a minute)
    #[arg(long, value_delimiter = ',', default_value = "redis,etcd", value_parser = parse_peer, value_name = "PEER,...")]
    with: Vec<Peer>,
    /// Loads for Redis: update or get, followed by the connections and optionally the requests in flight on each
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "update:64,update:64x16,get:64,get:64x16",
        value_parser = parse_load,
        value_name = "LOAD,..."
    )]
    loads: Vec<Shape>,
    /// How long to run each load on Redis, in seconds
    #[arg(long, default_value_t = 5.0, value_parser = parse_duration, value_name = "SECONDS")]
    duration: f64,
    /// Number of runs with each tool
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000), value_name = "N")]
    repeats: u32,
    /// Directory for the servers' files; must be empty or created by a benchmark. Emptied first and removed afterwards
    #[arg(long, default_value = "raftkv-bench-calibrate", value_name = "DIR")]
    dir: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct RunResult {
    per_second: f64,
    /// The client's CPU time per request, in microseconds.
    client_cpu_us: f64,
}

/// The results of one load on one store.
struct Calibrated {
    load: Load,
    version: String,
    tool: &'static str,
    /// One pair per round: this generator's result, then the tool's.
    pairs: Vec<[RunResult; 2]>,
}

/// Duration of `etcdctl check perf --load l`, in which 500 connections write new keys.
const CHECK_SECONDS: u64 = 60;
/// `etcdctl check perf` sends at most this many requests per second.
const CHECK_RATE_MAX: f64 = 8000.0;
/// Key size of `etcdctl check perf`: a 20-byte prefix and a number padded to 256 bytes.
const CHECK_KEY_BYTES: usize = 276;
/// How many writes per key are sent to fill the store. redis-benchmark picks keys at random, so one write per key would miss many keys.
const DRAWS: u64 = 12;

pub(crate) fn run(args: &Args, in_json: bool, timeout: Duration) -> io::Result<()> {
    let mut all = Vec::new();
    for peer in &args.with {
        let version = peer.version()?;
        for load in loads(*peer, args) {
            all.push(run_rounds(*peer, &version, load, args, timeout)?);
        }
    }
    scratch::remove(&args.dir)?;
    crate::print_report(in_json, || as_json(&all), || as_text(&all));
    Ok(())
}

fn loads(peer: Peer, args: &Args) -> Vec<Load> {
    let load = |shape: &Shape| Load {
        connections: shape.connections,
        depth: shape.depth,
        duration: Duration::from_secs_f64(args.duration),
        ..Load::of(shape.name, shape.mix)
    };
    match peer {
        Peer::Redis => args.loads.iter().map(load).collect(),
        _ => vec![Load {
            connections: 500,
            duration: Duration::from_secs(CHECK_SECONDS),
            warm_up: Duration::ZERO,
            key_bytes: CHECK_KEY_BYTES,
            value_bytes: 1024.into(),
            ..Load::of("put", Mix::only(Kind::Create))
        }],
    }
}

/// Runs the generator and the tool, each against a freshly started store. The order is reversed in every other round.
fn run_rounds(peer: Peer, version: &str, load: Load, args: &Args, timeout: Duration) -> io::Result<Calibrated> {
    let tool = if peer == Peer::Redis { "redis-benchmark" } else { "etcdctl check perf" };
    let mut pairs: Vec<[RunResult; 2]> = Vec::new();
    for round in 0..args.repeats {
        let mut pair = [None; 2];
        for place in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
            let name = ["this generator", tool][place];
            eprintln!("{} {}: {name}, {} of {}", peer.name(), load.shape(), round + 1, args.repeats);
            let running = peer.start_alone(&args.dir)?;
            pair[place] = Some(match (place, peer) {
                (0, _) => by_generator(&running, &load, timeout)?,
                (_, Peer::Redis) => {
                    let before = pair[0].or(pairs.last().map(|pair| pair[0]));
                    by_redis_benchmark(&running, &load, before.map_or(0.0, |got| got.per_second))?
                }
                _ => by_etcdctl(&running)?,
            });
        }
        pairs.extend(pair[0].zip(pair[1]).map(|(ours, theirs)| [ours, theirs]));
    }
    Ok(Calibrated { load, version: version.to_owned(), tool, pairs })
}

fn by_generator(running: &Running, load: &Load, timeout: Duration) -> io::Result<RunResult> {
    if load.mix.needs_keys() {
        running.fill(load, timeout)?;
    }
    let run: Run = running.measure(load, timeout)?;
    Ok(RunResult { per_second: run.per_second(), client_cpu_us: run.driver_cpu_us() })
}

/// Runs redis-benchmark. The tool takes a request count instead of a duration, so the count is computed from the expected
/// throughput, `per_second`.
fn by_redis_benchmark(running: &Running, load: &Load, per_second: f64) -> io::Result<RunResult> {
    let count = ((per_second * load.duration.as_secs_f64()) as u64).max(load.keys);
    redis_benchmark(running, &Load { connections: 8, depth: 32, ..load.clone() }, "set", load.keys * DRAWS)?;
    let test = if load.mix.asks(Kind::Read) { "get" } else { "set" };
    let before = exited_children_cpu();
    let per_second = redis_benchmark(running, load, test, count)?;
    let cpu = exited_children_cpu().saturating_sub(before);
    Ok(RunResult { per_second, client_cpu_us: cpu.as_secs_f64() * 1e6 / count as f64 })
}

fn redis_benchmark(running: &Running, load: &Load, test: &str, count: u64) -> io::Result<f64> {
    let mut command = Command::new("redis-benchmark");
    command.args(["-h", "127.0.0.1", "--csv", "-t", test]);
    for (flag, number) in [
        ("-p", u64::from(running.target.addresses[0].port())),
        ("-c", u64::from(load.connections)),
        ("-P", u64::from(load.depth)),
        ("-d", u64::from(load.value_bytes.max)),
        ("-r", load.keys),
        ("-n", count),
    ] {
        command.args([flag, &number.to_string()]);
    }
    let output = output_of(&mut command, "redis-tools")?;
    per_second_in_csv(&output).ok_or_else(|| not_understood("redis-benchmark", &output))
}

/// Parses the throughput from redis-benchmark's CSV: the second field of the line after the header.
fn per_second_in_csv(output: &str) -> Option<f64> {
    output.lines().nth(1)?.split(',').nth(1)?.trim_matches('"').parse().ok()
}

fn by_etcdctl(running: &Running) -> io::Result<RunResult> {
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").args([
        "--endpoints",
        &running.leader().to_string(),
        "check",
        "perf",
        "--load",
        "l",
    ]);
    let before = exited_children_cpu();
    let output = output_of(&mut command, "etcd-client")?;
    let cpu = exited_children_cpu().saturating_sub(before);
    let per_second = writes_in(&output).ok_or_else(|| not_understood("etcdctl", &output))?;
    Ok(RunResult { per_second, client_cpu_us: cpu.as_secs_f64() * 1e6 / (per_second * CHECK_SECONDS as f64) })
}

/// Parses the number before `writes/s` in etcdctl's output.
fn writes_in(output: &str) -> Option<f64> {
    output.split_once("writes/s")?.0.split_whitespace().last()?.parse().ok()
}

fn not_understood(tool: &str, output: &str) -> io::Error {
    let last = output.lines().last().unwrap_or("nothing");
    io::Error::new(io::ErrorKind::InvalidData, format!("{tool} did not report a throughput; its last line was: {last}"))
}

impl Calibrated {
    fn figure(&self, of: impl Fn(&[RunResult; 2]) -> f64) -> Figure {
        Figure::of(self.pairs.iter().map(of))
    }

    /// Returns the generator's throughput, the tool's throughput, and their ratio per round.
    fn figures(&self) -> [Figure; 3] {
        [
            self.figure(|pair| pair[0].per_second),
            self.figure(|pair| pair[1].per_second),
            self.figure(|[ours, theirs]| ours.per_second / theirs.per_second.max(1e-9)),
        ]
    }

    /// Returns the median client CPU time per request of the generator and of the tool.
    fn client_cpu_us(&self) -> [f64; 2] {
        [0, 1].map(|place| self.figure(|pair| pair[place].client_cpu_us).median)
    }
}

fn as_text(all: &[Calibrated]) -> String {
    let mut text = String::from(
        "requests per second, with this generator and with the store's own tool; client CPU in us per request\n",
    );
    for calibrated in all {
        let [ours, theirs, ratio] = calibrated.figures();
        let [own_cpu, tool_cpu] = calibrated.client_cpu_us();
        text += &format!("{}, {}\n", calibrated.version, calibrated.load);
        text += &format!("  {:<20} {:>28}   CPU {own_cpu:.1}\n", "this generator", ours.short(0));
        text += &format!("  {:<20} {:>28}   CPU {tool_cpu:.1}\n", calibrated.tool, theirs.short(0));
        text += &format!("  {:<20} {:>28}\n", "ratio per round", ratio.short(2));
    }
    if all.iter().any(|calibrated| calibrated.tool.starts_with("etcdctl")) {
        text += &format!("etcdctl sends at most {CHECK_RATE_MAX:.0} requests per second\n");
    }
    text + &machine::description_with_limits(Path::new(".")) + "\n"
}

fn as_json(all: &[Calibrated]) -> Value {
    let tools = all.iter().map(|calibrated| {
        let [ours, theirs, ratio] = calibrated.figures().map(Figure::json);
        let [own_cpu, tool_cpu] = calibrated.client_cpu_us();
        json!({
            "version": calibrated.version,
            "tool": calibrated.tool,
            "load": calibrated.load.shape(),
            "per_second": ours,
            "tool_per_second": theirs,
            "ratio": ratio,
            "client_cpu_us_per_op": own_cpu,
            "tool_cpu_us_per_op": tool_cpu,
        })
    });
    json!({ "ok": true, "machine": machine::description(Path::new(".")), "tools": tools.collect::<Vec<_>>() })
}

fn parse_peer(text: &str) -> Result<Peer, String> {
    match Peer::from_str(text, false) {
        Ok(peer @ (Peer::Redis | Peer::Etcd)) => Ok(peer),
        _ => Err(format!("no benchmark tool is known for `{text}`; use redis or etcd")),
    }
}

fn parse_load(text: &str) -> Result<Shape, String> {
    let shape: Shape = text.parse()?;
    match shape.name {
        "update" | "get" => Ok(shape),
        name => Err(format!("redis-benchmark cannot run `{name}`; use update or get")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tool_output_is_parsed() {
        let csv = "\"test\",\"rps\",\"avg_latency_ms\"\n\"SET\",\"76982.29\",\"12.819\"\n";
        assert_eq!((per_second_in_csv(csv), per_second_in_csv("Could not connect")), (Some(76982.29), None));
        let check =
            "60 / 60 Boooom 100.00% 1m0s\nFAIL: Throughput too low: 5123 writes/s\nPASS: Slowest request took 0.2s\n";
        assert_eq!(writes_in(check), Some(5123.0));
        assert_eq!(writes_in("PASS: Throughput is 7991 writes/s"), Some(7991.0));
        assert_eq!((writes_in("FAIL: too many errors"), writes_in("")), (None, None));
        let error = not_understood("etcdctl", "one\ntwo");
        assert!(error.to_string().ends_with("its last line was: two"), "{error}");
    }

    #[test]
    fn ratios_are_taken_pair_by_pair() {
        let got = |per_second| RunResult { per_second, client_cpu_us: 2.0 };
        let load = Load { connections: 64, depth: 16, ..Load::updates() };
        let pairs = vec![[got(90.0), got(100.0)], [got(110.0), got(100.0)], [got(300.0), got(200.0)]];
        let all = [Calibrated { load, version: "Redis 7".into(), tool: "redis-benchmark", pairs }];
        let json = as_json(&all);
        let tool = &json["tools"][0];
        assert_eq!((&tool["load"], &tool["ratio"]["median"]), (&"update 64x16".into(), &1.1.into()), "{json}");
        assert_eq!((&tool["per_second"]["median"], &tool["tool_per_second"]["max"]), (&110.0.into(), &200.0.into()));
        assert!(as_text(&all).contains("1.10 [0.90-1.50]"), "{}", as_text(&all));
    }

    #[test]
    fn unsupported_stores_and_loads_are_rejected() {
        assert!(parse_peer("redis").is_ok() && parse_peer("raftkv").is_err() && parse_peer("x").is_err());
        assert!(parse_load("get:64x16").is_ok() && parse_load("put:1").is_err() && parse_load("get:x").is_err());
    }
}
