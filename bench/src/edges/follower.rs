//! The slow-follower case: one of three nodes is throttled to run 10 % of the time, is then stopped, and finally catches up, all
//! under the same load. The leader's throughput and memory must not depend on that follower.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use client::{Client, Settings};
use protocol::Index;

use super::found::EdgeResult;
use super::{Bench, Cluster};
use crate::child::Signal;
use crate::load::Load;
use crate::process::{peak_resident, resident};
use crate::report::Report;
use crate::servers::Servers;
use crate::workload::{Kind, Mix};

/// How long the throttled node is suspended in every period of 100 ms.
const SUSPENDED: Duration = Duration::from_millis(90);
const RUNNING: Duration = Duration::from_millis(10);
/// The time limit for a resumed node to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);
/// The interval between checks of the node's applied index.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Measures the same load with the follower running, throttled, stopped and catching up.
pub(super) fn run(bench: &Bench<'_>, found: &mut EdgeResult) -> io::Result<()> {
    let cluster = bench.start(&[])?;
    let (servers, leader) = (&cluster.servers, cluster.leader);
    let follower = (leader + 1) % 3;
    let load = |name: &str| Load { name: name.to_owned(), ..bench.load("", Mix::only(Kind::Update), (64, 4)) };
    found.rows.push(bench.measure(&load("update, all run"), &cluster)?);
    let before = resident(servers.pid(leader)).unwrap_or(0);
    found.rows.push(throttled(servers, follower, || bench.measure_filled(&load("update, one at a tenth"), &cluster))?);
    servers.signal(follower, Signal::STOP)?;
    let at_stop = commit_index(servers, leader)?;
    found.rows.push(bench.measure_filled(&load("update, one stopped"), &cluster)?);
    let missed = commit_index(servers, leader)?;
    let since = Instant::now();
    servers.signal(follower, Signal::CONT)?;
    let (row, caught_up) = std::thread::scope(|scope| {
        let watcher = scope.spawn(|| until_applied(servers, follower, missed, since));
        let row = bench.measure_filled(&load("update, it catches up"), &cluster);
        (row, crate::join(watcher))
    });
    found.rows.push(row?);
    record_catch_up(found, (at_stop, missed), caught_up?, &cluster, before)
}

/// Runs `measure` while `node` is suspended 90 % of the time, and leaves the node running.
fn throttled(servers: &Servers, node: usize, measure: impl FnOnce() -> io::Result<Report>) -> io::Result<Report> {
    let end = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let throttle = scope.spawn(|| {
            while !end.load(Ordering::Relaxed) {
                servers.signal(node, Signal::STOP)?;
                std::thread::sleep(SUSPENDED);
                servers.signal(node, Signal::CONT)?;
                std::thread::sleep(RUNNING);
            }
            io::Result::Ok(())
        });
        let report = measure();
        end.store(true, Ordering::Relaxed);
        crate::join(throttle)?;
        report
    })
}

fn record_catch_up(
    found: &mut EdgeResult,
    (at_stop, missed): (Index, Index),
    caught_up: Duration,
    cluster: &Cluster,
    before: u64,
) -> io::Result<()> {
    let (servers, follower) = (&cluster.servers, (cluster.leader + 1) % 3);
    let since = Instant::now();
    let level = until_applied(servers, follower, commit_index(servers, cluster.leader)?, since)?;
    let entries = missed.0.saturating_sub(at_stop.0) as f64;
    let (caught_up, level) = (caught_up.as_secs_f64(), level.as_secs_f64());
    found.record("missed_entries", entries, format!("it missed {entries:.0} entries while it was stopped"));
    found.record(
        "caught_up_seconds",
        caught_up,
        format!("it applied them {caught_up:.2} s after resuming, under load"),
    );
    found.record("level_seconds", level, format!("it caught up with the leader {level:.2} s after the load stopped"));
    let peak = peak_resident(servers.pid(cluster.leader)).unwrap_or(0);
    let in_mb = |bytes: u64| bytes as f64 / 1e6;
    let text = format!("leader's RSS {:.0} MB before, {:.0} MB at peak", in_mb(before), in_mb(peak));
    found.record("leader_resident_bytes_before", before as f64, text);
    let grown = peak as f64 / before.max(1) as f64;
    found.record("leader_resident_peak_ratio", grown, format!("peak RSS / initial RSS: {grown:.2}"));
    Ok(())
}

pub(super) fn commit_index(servers: &Servers, node: usize) -> io::Result<Index> {
    let mut client = servers.client()?;
    let status = client.status_of(&servers.endpoints()[node]);
    status.map(|status| status.commit_index).map_err(|error| io::Error::other(error.to_string()))
}

/// Polls the status of `node` until the node has applied the index `wanted`. Returns the time elapsed from `since`.
pub(super) fn until_applied(servers: &Servers, node: usize, wanted: Index, since: Instant) -> io::Result<Duration> {
    let endpoint = servers.endpoints()[node].clone();
    let mut client =
        Client::new(Settings { timeout: Duration::from_secs(1), ..Settings::new(vec![endpoint.clone()]) })?;
    while since.elapsed() < CATCH_UP_TIMEOUT {
        // A node that is starting or busy may not reply yet.
        if client.status_of(&endpoint).is_ok_and(|status| status.applied_index >= wanted) {
            return Ok(since.elapsed());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let timeout = CATCH_UP_TIMEOUT.as_secs();
    Err(io::Error::new(io::ErrorKind::TimedOut, format!("node {node} has not caught up within {timeout} s")))
}
