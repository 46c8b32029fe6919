//! The cases with many watches of single keys, as agents on every node have. All watches go to the first endpoint.

use std::io;
use std::time::{Duration, Instant};

use generator::interrupt;
use generator::kubernetes::dataset::Dataset;
use generator::kubernetes::plan::Resource;
use generator::kubernetes::watches::{Watches, write};
use generator::machine::process::Monitored;
use net::Caller;

use super::add_cpu;
use crate::report::Figures;

/// How long watches may stay silent while they resume. A slow store should get a figure, and not an error.
const RESUME_TIMEOUT: Duration = Duration::from_secs(600);

/// Renews leases `changes` times, updates the watched nodes once, and lets the watches begin before all that.
pub(crate) fn resume(
    dataset: &mut Dataset<'_>,
    servers: &Monitored,
    (watches, changes): (u32, u64),
    figures: &mut Figures,
) -> io::Result<()> {
    let mut caller = Caller::connect(dataset.endpoints, 0)?;
    write(dataset, &mut caller, Resource::Lease, changes)?;
    write(dataset, &mut caller, Resource::Node, watches.min(dataset.plan.nodes).into())?;
    // A linearizable read makes sure that this server has applied the writes.
    caller.count(dataset.objects.prefix.as_bytes(), b"")?;
    servers.wait_for_rest();
    let before = servers.read();
    let mut open = Watches::open(caller, dataset, Resource::Node, watches, dataset.revision + 1);
    open.receive_until(RESUME_TIMEOUT, &|open| open.events >= watches.into())?;
    let used = servers.used_since(&before);
    figures.add("resume_ms", "until all have caught up, ms", 1, used.elapsed.as_secs_f64() * 1e3);
    if !servers.pids().is_empty() {
        add_cpu(figures, &used, "server", &[0], "ms", 1e3);
    }
    figures.add_total("events_missed", "missed events", u64::from(watches).saturating_sub(open.events));
    figures.add_total("events_wrong", "wrong events", open.events.saturating_sub(watches.into()));
    Ok(())
}

/// Measures the server for the plan's duration without watches, and again with them.
pub(crate) fn idle(
    dataset: &mut Dataset<'_>,
    servers: &Monitored,
    watches: u32,
    figures: &mut Figures,
) -> io::Result<()> {
    let duration = dataset.plan.duration;
    servers.wait_for_rest();
    let before = servers.read();
    interrupt::sleep_until(Instant::now() + duration);
    let without = servers.used_since(&before);
    let mut open = Watches::open(Caller::connect(dataset.endpoints, 0)?, dataset, Resource::Pod, watches, 0);
    open.receive_until(dataset.endpoints.call_timeout(), &|open| open.created == u64::from(watches))?;
    if open.created < watches.into() {
        return Err(io::Error::other(format!("only {} of {watches} watches were created", open.created)));
    }
    servers.wait_for_rest();
    let before = servers.read();
    open.receive_until(duration, &|open| open.events > 0)?;
    let with = servers.used_since(&before);
    let [alone, watched] = [&without, &with].map(|used| used.cpu[0].as_secs_f64() * 1e3 / used.elapsed.as_secs_f64());
    figures.add("watches_cpu_ms_per_s", "the watches, CPU ms/s", 2, watched - alone);
    figures.add("without_watches_cpu_ms_per_s", "server without them, CPU ms/s", 2, alone);
    add_cpu(figures, &with, "server", &[0], "ms/s", 1e3 / with.elapsed.as_secs_f64());
    let grown = with.resident[0].saturating_sub(without.resident[0]);
    figures.add("bytes_per_watch", "memory per watch, B", 0, grown as f64 / f64::from(watches));
    figures.add_total("events_wrong", "wrong events", open.events);
    Ok(())
}
