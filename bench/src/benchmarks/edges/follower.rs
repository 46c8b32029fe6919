//! The slow-follower case: one of three nodes is throttled to run 10 % of the time, is then stopped, and finally
//! catches up, all under the same load. The leader's throughput and memory must not depend on that follower.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use generator::load::workload::{Kind, Mix};
use generator::machine::process::{peak_resident, resident};
use generator::threads;
use rustix::process::Signal;

use super::Bench;
use super::found::Found;

/// How long the throttled node is suspended in every period of 100 ms.
const SUSPENDED: Duration = Duration::from_millis(90);
const RUNNING: Duration = Duration::from_millis(10);

/// Measures the same load with the follower running, throttled, stopped and catching up.
pub(super) fn run(bench: &Bench<'_>, found: &mut Found) -> io::Result<()> {
    let cluster = &bench.cluster;
    let follower = bench.follower();
    let committed = || cluster.position(bench.leader).map(|position| position.committed);
    let load = |name: &str| bench.load(name, Mix::only(Kind::Update), (64, 4));
    load("").fill(&bench.target)?;
    found.loads.push(bench.measure(&load("update, all run"))?);
    let before = resident(cluster.pid(bench.leader)) as f64;

    let throttle = |_, is_done: &AtomicBool| {
        while !is_done.load(Ordering::Relaxed) {
            cluster.signal(follower, Signal::STOP)?;
            std::thread::sleep(SUSPENDED);
            cluster.signal(follower, Signal::CONT)?;
            std::thread::sleep(RUNNING);
        }
        Ok(())
    };
    let (_, report) = threads::beside(1, throttle, || bench.measure(&load("update, one at a tenth")))?;
    found.loads.push(report);

    cluster.signal(follower, Signal::STOP)?;
    let at_stop = committed()?;
    found.loads.push(bench.measure(&load("update, one stopped"))?);
    let at_resume = committed()?;

    let since = Instant::now();
    cluster.signal(follower, Signal::CONT)?;
    let catch_up = |_, _: &_| cluster.until_applied(follower, at_resume, since);
    let (caught_up, report) = threads::beside(1, catch_up, || bench.measure(&load("update, it catches up")))?;
    found.loads.push(report);
    let since = Instant::now();
    let level = cluster.until_applied(follower, committed()?, since)?;
    let peak = peak_resident(cluster.pid(bench.leader)) as f64;

    let facts = &mut found.facts;
    facts.add("missed_entries", "entries missed while it was stopped", 0, at_resume.saturating_sub(at_stop) as f64);
    facts.add("caught_up_seconds", "applying them under load, s", 2, caught_up[0].as_secs_f64());
    facts.add("level_seconds", "reaching the leader after the load, s", 2, level.as_secs_f64());
    facts.add_bytes("leader_resident_bytes_before", "leader's initial RSS, MB", before);
    facts.add("leader_resident_peak_ratio", "peak RSS / initial RSS", 2, peak / before.max(1.0));
    Ok(())
}
