//! `raftkv bench calibrate`: runs the same load against Redis and etcd, alternating between this load generator and the
//! store's own benchmark tool. A comparison is fair to a store if this generator reaches the same throughput as that
//! tool.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::ValueEnum;
use generator::load::workload::{Kind, Mix};
use generator::load::{Concurrency, Load, Target};
use generator::machine::process::exited_children_cpu;
use serde_json::{Value, json};

use crate::args::{Shape, parse_duration};
use crate::machine;
use crate::report::{Figures, Output, Series, Table, wrap};
use crate::results::{DRIVER_CPU, PER_SECOND, Report, figures_of};
use crate::rounds::Rounds;
use crate::stores::{Peer, program, scratch};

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

/// Duration of `etcdctl check perf --load l`, in which 500 connections write new keys.
const CHECK_SECONDS: u64 = 60;
/// `etcdctl check perf` sends at most this many requests per second.
const CHECK_RATE_MAX: f64 = 8000.0;
/// Key size of `etcdctl check perf`: a 20-byte prefix and a number padded to 256 bytes.
const CHECK_KEY_BYTES: usize = 276;
/// How many writes per key are sent to fill the store. redis-benchmark picks keys at random, so one write per key would
/// miss many keys.
const DRAWS: u64 = 12;

pub(crate) fn run(args: &Args, timeout: Duration) -> io::Result<Output> {
    let mut text = "requests per second with this generator and with the store's own tool\n".to_owned();
    let mut tools = Vec::new();
    for (peer, version) in args.with.iter().zip(Peer::versions(&args.with)?) {
        for load in loads(*peer, args) {
            let mut series = run_rounds(*peer, &load, args, timeout)?;
            series.push(Series { name: "ratio per round".to_owned(), ..series[0].over(&series[1]) });
            text += &wrap("", &format!("{version}, {load}"));
            text += &Table::by_series(&series, &[PER_SECOND, DRIVER_CPU]).text();
            tools.push(as_json(&version, &load, &series));
        }
    }
    scratch::remove(&args.dir)?;
    if args.with.contains(&Peer::Etcd) {
        text += &format!("etcdctl sends at most {CHECK_RATE_MAX:.0} requests per second\n");
    }
    text.extend(machine::description_with_limits().lines().map(|line| wrap("", line)));
    Ok(Output::new(text, json!({ "ok": true, "machine": machine::description(Path::new(".")), "tools": tools })))
}

fn loads(peer: Peer, args: &Args) -> Vec<Load> {
    let duration = Duration::from_secs_f64(args.duration);
    let load = |shape: &Shape| Load { duration, ..Load::of(shape.name, shape.mix).with(shape.width) };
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

/// Runs the generator and the tool in turns, each against a freshly started store.
fn run_rounds(peer: Peer, load: &Load, args: &Args, timeout: Duration) -> io::Result<Vec<Series>> {
    let tool = if peer == Peer::Redis { "redis-benchmark" } else { "etcdctl check perf" };
    let title = format!("{} {}", peer.name(), load.shape());
    let mut generator_per_second = 0.0;
    Rounds { title: &title, sides: vec!["this generator", tool], count: args.repeats }.series(&mut |side| {
        let cluster = peer.store()?.start_alone(&args.dir, timeout)?;
        let target = cluster.target()?;
        match (side, peer) {
            (0, _) => {
                let run = &Report::fill_and_measure(load, &target)?.runs[0];
                generator_per_second = run.per_second();
                Ok(figures_of(run))
            }
            (_, Peer::Redis) => by_redis_benchmark(&target, load, generator_per_second),
            _ => by_etcdctl(&target),
        }
    })
}

/// Runs redis-benchmark. It takes a number of requests instead of a duration, which follows from the expected rate.
fn by_redis_benchmark(target: &Target, load: &Load, expected_per_second: f64) -> io::Result<Figures> {
    let count = ((expected_per_second * load.duration.as_secs_f64()) as u64).max(load.keys);
    redis_benchmark(target, &load.clone().with(Concurrency::new(8, 32)), "set", load.keys * DRAWS)?;
    let test = if load.mix.asks(Kind::Read) { "get" } else { "set" };
    let (per_second, cpu) = redis_benchmark(target, load, test, count)?;
    Ok(figures(per_second, cpu, count as f64))
}

fn redis_benchmark(target: &Target, load: &Load, test: &str, count: u64) -> io::Result<(f64, Duration)> {
    let mut command = Command::new("redis-benchmark");
    command.args(["-h", "127.0.0.1", "--csv", "-t", test]);
    for (flag, number) in [
        ("-p", u64::from(target.endpoints.address(0).port())),
        ("-c", u64::from(load.connections)),
        ("-P", u64::from(load.depth)),
        ("-d", u64::from(load.value_bytes.max)),
        ("-r", load.keys),
        ("-n", count),
    ] {
        command.args([flag, &number.to_string()]);
    }
    run_tool(&mut command, per_second_in_csv)
}

/// Parses the throughput from redis-benchmark's CSV: the second field of the line after the header.
fn per_second_in_csv(output: &str) -> Option<f64> {
    output.lines().nth(1)?.split(',').nth(1)?.trim_matches('"').parse().ok()
}

fn by_etcdctl(target: &Target) -> io::Result<Figures> {
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").args(["--endpoints", &target.endpoints.address(0).to_string()]);
    let (per_second, cpu) = run_tool(command.args(["check", "perf", "--load", "l"]), writes_in)?;
    Ok(figures(per_second, cpu, per_second * CHECK_SECONDS as f64))
}

/// Parses the number before `writes/s` in etcdctl's output.
fn writes_in(output: &str) -> Option<f64> {
    output.split_once("writes/s")?.0.split_whitespace().last()?.parse().ok()
}

/// Runs a tool, and returns the throughput in its output and its CPU time.
fn run_tool(command: &mut Command, parse: fn(&str) -> Option<f64>) -> io::Result<(f64, Duration)> {
    let before = exited_children_cpu();
    let (_, output) = program::run(command)?;
    let Some(per_second) = parse(&output) else {
        let tool = command.get_program().to_string_lossy();
        let last = output.lines().last().unwrap_or("nothing");
        let why = format!("{tool} did not report a throughput; its last line was: {last}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    };
    Ok((per_second, exited_children_cpu().saturating_sub(before)))
}

fn figures(per_second: f64, cpu: Duration, requests: f64) -> Figures {
    let mut figures = Figures::default();
    figures.add(PER_SECOND, "/s", 0, per_second);
    figures.add(DRIVER_CPU, "client CPU us/op", 1, cpu.as_secs_f64() * 1e6 / requests);
    figures
}

/// Takes the series of the generator, of the tool, and of their ratios.
fn as_json(version: &str, load: &Load, series: &[Series]) -> Value {
    json!({
        "version": version,
        "tool": series[1].name,
        "load": load.shape(),
        "per_second": series[0].figure(PER_SECOND).json(),
        "tool_per_second": series[1].figure(PER_SECOND).json(),
        "ratio": series[2].figure(PER_SECOND).json(),
        "client_cpu_us_per_op": series[0].median(DRIVER_CPU),
        "tool_cpu_us_per_op": series[1].median(DRIVER_CPU),
    })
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
        let error = run_tool(Command::new("echo").arg("one\ntwo"), writes_in).expect_err("it names no throughput");
        assert!(error.to_string().ends_with("its last line was: two"), "{error}");
    }

    #[test]
    fn unsupported_stores_and_loads_are_rejected() {
        assert!(parse_peer("redis").is_ok() && parse_peer("raftkv").is_err() && parse_peer("x").is_err());
        assert!(parse_load("get:64x16").is_ok() && parse_load("put:1").is_err() && parse_load("get:x").is_err());
    }
}
