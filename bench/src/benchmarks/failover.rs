//! `raftkv bench failover`: measures how long writes are unavailable when the leader is killed, is suspended or
//! transfers leadership. Also measures the time from starting a cluster until its first write. Runs alternate between
//! raftkv and etcd and use the same driver.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use generator::load::distribution::Distribution;
use generator::load::pause::{POLL_INTERVAL, longest_pause};
use generator::load::workload::{Fresh, Generator, Kind, Mix};
use generator::load::{Concurrency, Load};
use generator::threads;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::args::name_of;
use crate::report::{Figures, Output, Series, Table, legend};
use crate::rounds::Rounds;
use crate::stores::{Cluster, Peer, scratch};

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Args {
    /// Stores to measure, separated by commas: raftkv, etcd
    #[arg(long, value_delimiter = ',', default_value = "raftkv,etcd", value_parser = Peer::parse_replicated, value_name = "PEER,...")]
    peers: Vec<Peer>,
    /// Events to measure, separated by commas [default: all]
    #[arg(long, value_delimiter = ',', value_name = "EVENT,...")]
    only: Vec<Event>,
    /// Number of times each event is triggered on each store
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000), value_name = "N")]
    repeats: u32,
    /// Connections that write during a leader change, and requests in flight on each
    #[arg(long, default_value = "16x1", value_name = "CxD")]
    load: Concurrency,
    /// Share of linearizable reads in the load when the leader is killed or stopped
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=100), value_name = "PERCENT")]
    read_percent: u8,
    /// Number of keys written beforehand (16 B keys, 256 B values)
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..), value_name = "N")]
    keys: u64,
    /// Directory for the servers' files; must be empty or created by a benchmark. Emptied first and removed afterwards
    #[arg(long, default_value = "raftkv-bench-failover", value_name = "DIR")]
    dir: PathBuf,
    /// Check the ratios against the project's performance goals
    #[arg(long, hide = true)]
    goals: bool,
}

/// The event from which the time is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Event {
    /// The leader is killed (kill -9), under load
    Kill,
    /// The leader is stopped (SIGSTOP), under load: its connections stay open
    Stop,
    /// Leadership is transferred, under load; reports the longest gap between acknowledged writes
    Transfer,
    /// Three nodes start on empty directories
    StartEmpty,
    /// Three killed nodes restart with their data
    StartFull,
}

/// The name of the only figure.
const MS: &str = "ms";
/// How long the load runs before the event. `LOAD` is the load's total duration.
const LOAD_BEFORE_EVENT: Duration = Duration::from_secs(1);
const LOAD: Duration = Duration::from_secs(4);
/// How long the gaps between acknowledged writes are observed after a transfer is requested.
const WATCHED: Duration = Duration::from_secs(1);
/// The timeout of the load's requests.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn run(args: &Args, timeout: Duration) -> io::Result<Output> {
    let versions = Peer::versions(&args.peers)?;
    scratch::claim(&args.dir)?;
    let events = if args.only.is_empty() { Event::value_variants() } else { &args.only };
    let mut all = Vec::new();
    for event in events {
        let prepare = |side| prepare(*event, side, args, timeout);
        let mut clusters: Vec<Cluster> = (0..args.peers.len()).map(prepare).collect::<io::Result<_>>()?;
        let rounds = Rounds { title: event.words(), sides: Peer::names(&args.peers), count: args.repeats };
        let series = rounds.series(&mut |side| {
            if *event == Event::StartEmpty {
                clusters[side] = prepare(side)?;
            }
            let mut figures = Figures::default();
            figures.add(MS, MS, 0, trigger(*event, &mut clusters[side], args)?.as_secs_f64() * 1e3);
            Ok(figures)
        })?;
        all.push((*event, series));
    }
    scratch::remove(&args.dir)?;
    Ok(output(&all, &versions, args))
}

/// Prepares the cluster of a side for the first occurrence of `event`.
fn prepare(event: Event, side: usize, args: &Args, timeout: Duration) -> io::Result<Cluster> {
    let peer = args.peers[side];
    let mut cluster = peer.store()?.prepare(&peer.directory(&args.dir, side), timeout)?;
    if event != Event::StartEmpty {
        cluster.start_all()?;
        cluster.catch_up()?;
        Load { keys: args.keys, ..Load::updates() }.fill(&cluster.target()?)?;
    }
    Ok(cluster)
}

/// Triggers and times an event, and leaves the cluster ready for the next round.
fn trigger(event: Event, cluster: &mut Cluster, args: &Args) -> io::Result<Duration> {
    let mix = Mix::reads(f64::from(args.read_percent) / 100.0);
    match event {
        Event::Kill => {
            let (leader, took) = under_load(cluster, args, mix, &|leader, _| fail(cluster, leader, Signal::KILL))?;
            cluster.kill(leader);
            cluster.start(leader)?;
            Ok(took)
        }
        Event::Stop => {
            let (leader, took) = under_load(cluster, args, mix, &|leader, _| fail(cluster, leader, Signal::STOP))?;
            cluster.signal(leader, Signal::CONT)?;
            Ok(took)
        }
        Event::Transfer => {
            let writes = Mix::only(Kind::Update); // successful reads would hide the pause
            let (_, took) = under_load(cluster, args, writes, &|leader, answered| transfer(cluster, leader, answered))?;
            Ok(took)
        }
        Event::StartEmpty => {
            let took = cluster.start_until_first_write();
            cluster.kill_all();
            took
        }
        Event::StartFull => {
            cluster.catch_up()?;
            cluster.kill_all();
            cluster.start_until_first_write()
        }
    }
}

/// Sends a signal to the leader. Returns the time until a write sent after the signal is acknowledged.
fn fail(cluster: &Cluster, leader: usize, signal: Signal) -> io::Result<Duration> {
    let since = Instant::now();
    cluster.signal(leader, signal)?;
    cluster.first_write(since)
}

/// Transfers leadership and returns the longest gap between the load's acknowledged writes.
fn transfer(cluster: &Cluster, leader: usize, answered: &AtomicU64) -> io::Result<Duration> {
    let observe = || Ok(longest_pause(answered, Instant::now() + WATCHED));
    threads::beside(1, |_, _| cluster.transfer(leader), observe).map(|(_, longest)| longest)
}

/// Runs `event` under load, with the current leader and the counter of successful requests. Returns that leader too.
fn under_load(
    cluster: &Cluster,
    args: &Args,
    mix: Mix,
    event: &dyn Fn(usize, &AtomicU64) -> io::Result<Duration>,
) -> io::Result<(usize, Duration)> {
    cluster.catch_up()?;
    let mut target = cluster.target()?;
    target.endpoints.timeout = TIMEOUT;
    let load = Load::of("failover", mix).with(args.load);
    let answered = AtomicU64::new(0);
    let start = Instant::now();
    let drive = |_, _: &_| {
        let keys = Distribution::new(load.spread, args.keys);
        let generator = Generator::mix(mix, keys, Fresh::Scattered { run: 0, next: 0, step: 1 }, load.value_bytes, 1);
        load.drive(&target, generator, start, Some(start + LOAD), &answered)
    };
    let (_, took) = threads::beside(1, drive, || {
        std::thread::sleep(LOAD_BEFORE_EVENT);
        while answered.load(Ordering::Relaxed) == 0 {
            if start.elapsed() > LOAD {
                return Err(io::Error::other("no request succeeded before the leader change"));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        cluster.catch_up()?;
        let leader = cluster.leader()?;
        Ok((leader, event(leader, &answered)?))
    })?;
    Ok(took)
}

impl Event {
    /// Returns the goal for etcd's time divided by raftkv's. There is no goal for a leadership transfer or for a
    /// restart with data.
    fn goal(self) -> Option<f64> {
        match self {
            Event::Kill => Some(4.0),
            Event::Stop => Some(1.0),
            Event::StartEmpty => Some(2.0),
            Event::Transfer | Event::StartFull => None,
        }
    }

    /// Returns the label for the text report.
    fn words(self) -> &'static str {
        match self {
            Event::Kill => "leader killed",
            Event::Stop => "leader stopped",
            Event::Transfer => "leader transferred",
            Event::StartEmpty => "start, empty",
            Event::StartFull => "start, with keys",
        }
    }
}

/// Reports the times of each store, and those of the others divided by the first store's.
fn output(all: &[(Event, Vec<Series>)], versions: &[String], args: &Args) -> Output {
    let mut table = None;
    let mut goals = String::new();
    let mut events = Vec::new();
    for (event, series) in all {
        let mut columns = series.clone();
        let mut ratios = Vec::new();
        for other in &series[1..] {
            let over_first = other.over(&series[0]);
            let ratio = over_first.figure(MS);
            let mut object = json!({ "of": other.name, "over": series[0].name, MS: ratio.json() });
            if args.goals {
                let goal = event.goal().filter(|_| over_first.name == "etcd/raftkv");
                object["goal"] = goal.into();
                object["met"] = goal.map(|goal| ratio.median >= goal).into();
                let status = |goal| if ratio.median >= goal { "met" } else { "missed" };
                goals.extend(goal.map(|goal| format!("  {}: goal {goal}, {}\n", event.words(), status(goal))));
            }
            ratios.push(object);
            columns.push(over_first);
        }
        table.get_or_insert_with(|| Table::with_columns_for(&columns)).push_figure(event.words(), &columns, MS);
        let peer = |(series, version): (&Series, &String)| json!({ "peer": series.name, "version": version, MS: series.values(MS), "figure": series.figure(MS).json() });
        let peers: Value = series.iter().zip(versions).map(peer).collect();
        events.push(json!({ "event": name_of(event), "peers": peers, "ratios": ratios }));
    }
    let Concurrency { connections, depth } = args.load;
    let mut text = format!("milliseconds without an acknowledged write, with {} keys\n", args.keys);
    text += &format!("{connections} x {depth} updates in flight during leader changes\n");
    if args.read_percent > 0 {
        text += &format!("{} % of them are reads when the leader is killed or stopped\n", args.read_percent);
    }
    text.extend(table.as_ref().map(Table::text));
    text += &goals;
    text += &legend(versions, args.repeats);
    Output::new(text, json!({ "ok": true, "events": events })).with_machine()
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;
    use crate::report::series;

    fn args(line: &[&str]) -> Args {
        let matches = Args::augment_args(clap::Command::new("failover")).get_matches_from(line);
        Args::from_arg_matches(&matches).expect("the flags are valid")
    }

    #[test]
    fn a_store_that_is_named_twice_gets_two_directories() {
        let dir = tempfile::tempdir().expect("a directory");
        let args = Args { dir: dir.path().to_owned(), ..args(&["failover", "--peers", "raftkv,raftkv"]) };
        for side in 0..2 {
            prepare(Event::StartEmpty, side, &args, TIMEOUT).expect("it is prepared");
        }
        assert_eq!(std::fs::read_dir(dir.path()).expect("it is there").count(), 2);
    }

    #[test]
    fn times_are_compared_per_round() {
        let peers = vec![series("raftkv", MS, &[50.0, 100.0, 40.0]), series("etcd", MS, &[1000.0, 1000.0, 1200.0])];
        let all = [(Event::Kill, peers)];
        let report = |line: &[&str]| output(&all, &["ours".to_owned(), "theirs".to_owned()], &args(line)).json;
        let json = report(&["failover", "--goals"]);
        let event = &json["events"][0];
        assert_eq!((&event["event"], &event["peers"][1]["version"]), (&"kill".into(), &"theirs".into()), "{json}");
        assert_eq!(event["peers"][0]["figure"]["median"], 50.0);
        assert_eq!((&event["ratios"][0]["goal"], &event["ratios"][0]["met"]), (&4.0.into(), &true.into()), "{json}");
        let ratio = &event["ratios"][0]["ms"];
        assert_eq!((&ratio["median"], &ratio["min"], &ratio["max"]), (&20.0.into(), &10.0.into(), &30.0.into()));
        let without = report(&["failover"]);
        assert!(without["events"][0]["ratios"][0].get("goal").is_none(), "{without}");
        assert!(
            Peer::parse_replicated("etcd").is_ok()
                && Peer::parse_replicated("redis").is_err()
                && Peer::parse_replicated("x").is_err()
        );
    }
}
