//! `raftkv bench failover`: measures how long writes are unavailable when the leader is killed, is suspended or transfers leadership.
//! Also measures the time from starting a cluster until its first write. Runs alternate between raftkv and etcd and use the same driver.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use serde_json::{json, Value};

use crate::args::Concurrency;
use crate::child::Signal;
use crate::distribution::{Distribution, Spread};
use crate::driver::{Dialer, Share};
use crate::figure::Figure;
use crate::limits::summary;
use crate::load::Load;
use crate::machine;
use crate::peers::cluster::{Cluster, NODES};
use crate::peers::Peer;
use crate::scratch;
use crate::workload::{Fresh, Generator, Kind, Mix};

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
    /// Share of linearizable reads in the load when the leader is killed or stopped; they keep its read lease active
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

/// The times for one event, in milliseconds, per store and round.
struct Measured {
    event: Event,
    peers: Vec<(Peer, Vec<f64>)>,
}

/// How long the load runs before the event. `LOAD` is the load's total duration.
const LOAD_BEFORE_EVENT: Duration = Duration::from_secs(1);
const LOAD: Duration = Duration::from_secs(4);
/// How long the gaps between acknowledged writes are observed after a transfer is requested.
const WATCHED: Duration = Duration::from_secs(1);
/// The interval between checks of the count of acknowledged requests.
const POLL_INTERVAL: Duration = Duration::from_micros(100);
/// The timeout of the load's requests.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn run(args: &Args, in_json: bool, timeout: Duration) -> io::Result<()> {
    let versions = args.peers.iter().map(|peer| peer.version()).collect::<io::Result<Vec<String>>>()?;
    scratch::claim(&args.dir)?;
    let events = if args.only.is_empty() { Event::value_variants() } else { &args.only };
    let mut all = Vec::new();
    for event in events {
        all.push(run_rounds(*event, args, timeout)?);
    }
    scratch::remove(&args.dir)?;
    crate::print_report(in_json, || as_json(&all, &versions, args.goals), || as_text(&all, &versions, args));
    Ok(())
}

/// Measures all rounds of an event. The order of the stores is reversed in every other round.
fn run_rounds(event: Event, args: &Args, timeout: Duration) -> io::Result<Measured> {
    let cluster = |peer: &Peer| prepared(event, *peer, args, timeout);
    let mut clusters: Vec<Cluster> = args.peers.iter().map(cluster).collect::<io::Result<_>>()?;
    let mut peers: Vec<(Peer, Vec<f64>)> = args.peers.iter().map(|peer| (*peer, Vec::new())).collect();
    for round in 0..args.repeats as usize {
        for place in 0..peers.len() {
            let place = if round % 2 == 0 { place } else { peers.len() - 1 - place };
            let (peer, times) = &mut peers[place];
            eprintln!("{}: {}, {} of {}", event.words(), peer.name(), round + 1, args.repeats);
            let took = trigger(event, *peer, &mut clusters[place], args)?;
            times.push(took.as_secs_f64() * 1e3);
        }
    }
    Ok(Measured { event, peers })
}

/// Prepares a cluster for the first occurrence of `event`.
fn prepared(event: Event, peer: Peer, args: &Args, timeout: Duration) -> io::Result<Cluster> {
    let mut cluster = Cluster::prepare(peer, &args.dir)?;
    if event != Event::StartEmpty {
        cluster.start()?;
        cluster.fill(&Load { keys: args.keys, ..Load::updates() }, timeout)?;
    }
    Ok(cluster)
}

/// Triggers and times an event, and leaves the cluster ready for the next round.
fn trigger(event: Event, peer: Peer, cluster: &mut Cluster, args: &Args) -> io::Result<Duration> {
    let mix = Mix::reads(f64::from(args.read_percent) / 100.0);
    match event {
        Event::Kill => {
            let (leader, took) = under_load(cluster, args, mix, |_| fail(cluster, Signal::KILL))?;
            cluster.kill(leader)?;
            cluster.start_node(leader)?;
            Ok(took)
        }
        Event::Stop => {
            let (leader, took) = under_load(cluster, args, mix, |_| fail(cluster, Signal::STOP))?;
            cluster.signal(leader, Signal::CONT)?;
            Ok(took)
        }
        Event::Transfer => {
            let writes = Mix::only(Kind::Update); // successful reads would hide the pause
            under_load(cluster, args, writes, |answered| transfer(cluster, cluster.caught_up_leader()?, answered))
        }
        Event::StartEmpty => {
            *cluster = Cluster::prepare(peer, &args.dir)?;
            let since = Instant::now();
            cluster.start()?;
            let took = cluster.first_write(since)?;
            (0..NODES).try_for_each(|node| cluster.kill(node))?;
            Ok(took)
        }
        Event::StartFull => {
            cluster.caught_up_leader()?;
            (0..NODES).try_for_each(|node| cluster.kill(node))?;
            let since = Instant::now();
            cluster.start()?;
            cluster.first_write(since)
        }
    }
}

/// Sends a signal to the current leader. Returns that node and the time until a write sent after the signal is acknowledged.
fn fail(cluster: &Cluster, signal: Signal) -> io::Result<(usize, Duration)> {
    let leader = cluster.caught_up_leader()?;
    let since = Instant::now();
    cluster.signal(leader, signal)?;
    Ok((leader, cluster.first_write(since)?))
}

/// Transfers leadership and returns the longest gap between the load's acknowledged writes.
fn transfer(cluster: &Cluster, leader: usize, answered: &AtomicU64) -> io::Result<Duration> {
    std::thread::scope(|scope| {
        let transfer = scope.spawn(|| cluster.transfer(leader));
        let longest = longest_pause(answered, Instant::now() + WATCHED);
        crate::join(transfer)?;
        Ok(longest)
    })
}

/// Samples `count` until `end` and returns the longest interval in which it did not change.
fn longest_pause(count: &AtomicU64, end: Instant) -> Duration {
    let sample = || {
        std::thread::sleep(POLL_INTERVAL);
        (count.load(Ordering::Relaxed), Instant::now())
    };
    // Include the first sample after the end, because a pause may extend past it.
    let first = (count.load(Ordering::Relaxed), Instant::now());
    longest_between(first, std::iter::successors(Some(sample()), |(_, now)| (*now < end).then(sample)))
}

/// Returns the longest interval in which the count did not change, given (count, time) samples.
fn longest_between(first: (u64, Instant), samples: impl Iterator<Item = (u64, Instant)>) -> Duration {
    let ((mut last, mut since), mut longest) = (first, Duration::ZERO);
    for (next, now) in samples {
        longest = longest.max(now - since);
        if next != last {
            (last, since) = (next, now);
        }
    }
    longest
}

/// Runs `event` while the cluster is under load. `event` receives the counter of successful requests.
fn under_load<T>(
    cluster: &Cluster,
    args: &Args,
    mix: Mix,
    event: impl FnOnce(&AtomicU64) -> io::Result<T>,
) -> io::Result<T> {
    let leader = cluster.caught_up_leader()?;
    let (drive, answered) = (cluster.drive(), AtomicU64::new(0));
    let mut addresses = cluster.addresses()?;
    addresses.swap(0, leader);
    let start = Instant::now();
    let share = Share {
        dialer: Dialer::default(),
        addresses,
        connections: args.load.connections as usize,
        depth: args.load.depth as usize,
        rate: None,
        key_bytes: 16,
        prefix: None,
        timeout: TIMEOUT,
        start,
        end: Some(start + LOAD),
    };
    let keys = Distribution::new(Spread::Uniform, args.keys);
    let fresh = Fresh::Scattered { run: 0, next: 0, step: 1 };
    let generator = Generator::mix(mix, keys, fresh, 256.into(), 1);
    std::thread::scope(|scope| {
        let load = scope.spawn(|| drive(&share, generator, &answered));
        std::thread::sleep(LOAD_BEFORE_EVENT);
        while answered.load(Ordering::Relaxed) == 0 && !load.is_finished() {
            std::thread::sleep(POLL_INTERVAL);
        }
        let before = answered.load(Ordering::Relaxed);
        let took = event(&answered);
        crate::join(load)?;
        match before {
            0 => Err(io::Error::other("no request succeeded before the leader change")),
            _ => took,
        }
    })
}

impl Event {
    /// Returns the goal for etcd's time divided by raftkv's. There is no goal for a leadership transfer or for a restart with data.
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

/// Computes another store's time divided by the first store's, for each round.
fn ratio(first: &[f64], other: &[f64]) -> Figure {
    Figure::of(first.iter().zip(other).map(|(first, other)| other / first.max(1e-9)))
}

/// Returns the goal for the ratio of etcd to raftkv, and whether the median meets the goal. Returns `None` for other pairs of stores.
fn check_goal(event: Event, first: Peer, other: Peer, ratio: Figure) -> Option<(f64, bool)> {
    let goal = event.goal().filter(|_| (first, other) == (Peer::Raftkv, Peer::Etcd))?;
    Some((goal, ratio.median >= goal))
}

fn as_text(all: &[Measured], versions: &[String], args: &Args) -> String {
    let Concurrency { connections, depth } = args.load;
    let mut text = format!(
        "milliseconds without an acknowledged write; {connections} x {depth} updates in flight during leader changes\n"
    );
    if args.read_percent > 0 {
        text += &format!("{} % of them are reads when the leader is killed or stopped\n", args.read_percent);
    }
    for Measured { event, peers } in all {
        let Some(((_, ours), others)) = peers.split_first() else { continue };
        text += &format!("  {:<18}", event.words());
        for (peer, times) in peers {
            let figure = Figure::of(times.iter().copied()).short(0);
            text += &format!(" {:>34}", format!("{} {figure}", peer.name()));
        }
        for (peer, times) in others {
            let ratio = ratio(ours, times);
            text += &format!("   {} / {}: {}", peer.name(), peers[0].0.name(), ratio.short(1));
            if let Some((goal, is_met)) = check_goal(*event, peers[0].0, *peer, ratio).filter(|_| args.goals) {
                text += &format!(" (goal {goal}: {})", if is_met { "met" } else { "missed" });
            }
        }
        text += "\n";
    }
    let machine = machine::description_with_limits(Path::new("."));
    text + &format!("{}; {} keys; median [min-max] of {}; {machine}\n", versions.join("; "), args.keys, args.repeats)
}

fn as_json(all: &[Measured], versions: &[String], with_goals: bool) -> Value {
    let events = all.iter().map(|Measured { event, peers }| {
        let measured = peers.iter().zip(versions).map(|((peer, times), version)| {
            json!({ "peer": peer.name(), "version": version, "ms": times, "figure": Figure::of(times.iter().copied()).json() })
        });
        let ratios = peers.iter().skip(1).map(|(peer, times)| {
            let ratio = ratio(&peers[0].1, times);
            let mut object = json!({ "of": peer.name(), "over": peers[0].0.name(), "ms": ratio.json() });
            if with_goals {
                let check_goal = check_goal(*event, peers[0].0, *peer, ratio);
                object["goal"] = check_goal.map(|(goal, _)| goal).into();
                object["met"] = check_goal.map(|(_, is_met)| is_met).into();
            }
            object
        });
        let name = event.to_possible_value().expect("no event is skipped");
        json!({
            "event": name.get_name(),
            "peers": measured.collect::<Vec<_>>(),
            "ratios": ratios.collect::<Vec<_>>(),
        })
    });
    let (machine, limits) = (machine::description(Path::new(".")), summary::as_json(Path::new(".")));
    json!({ "ok": true, "machine": machine, "limits": limits, "events": events.collect::<Vec<_>>() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_pause_is_one_between_two_counts() {
        let begin = Instant::now();
        let at = |(count, ms)| (count, begin + Duration::from_millis(ms));
        let samples = [(0, 4), (1, 5), (1, 40), (2, 65), (3, 70), (3, 90)].map(at);
        assert_eq!(longest_between(at((0, 0)), samples.into_iter()), Duration::from_millis(60));
        assert_eq!(
            longest_between(at((0, 0)), samples[..1].iter().copied()),
            Duration::from_millis(4),
            "it still stands"
        );
    }

    #[test]
    fn times_are_compared_per_round() {
        let peers = vec![(Peer::Raftkv, vec![50.0, 100.0, 40.0]), (Peer::Etcd, vec![1000.0, 1000.0, 1200.0])];
        let all = [Measured { event: Event::Kill, peers }];
        let versions = ["ours".to_owned(), "theirs".to_owned()];
        let json = as_json(&all, &versions, true);
        let event = &json["events"][0];
        assert_eq!((&event["event"], &event["peers"][1]["version"]), (&"kill".into(), &"theirs".into()), "{json}");
        assert_eq!(event["peers"][0]["figure"]["median"], 50.0);
        assert_eq!((&event["ratios"][0]["goal"], &event["ratios"][0]["met"]), (&4.0.into(), &true.into()), "{json}");
        let ratio = &event["ratios"][0]["ms"];
        assert_eq!((&ratio["median"], &ratio["min"], &ratio["max"]), (&20.0.into(), &10.0.into(), &30.0.into()));
        let without = as_json(&all, &versions, false);
        assert!(without["events"][0]["ratios"][0].get("goal").is_none(), "{without}");
        assert!(
            Peer::parse_replicated("etcd").is_ok()
                && Peer::parse_replicated("redis").is_err()
                && Peer::parse_replicated("x").is_err()
        );
    }
}
