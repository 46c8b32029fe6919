//! The cases with many watches of single keys, as agents on every node have. All watches go to the first endpoint.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use front::etcd::messages::{PutRequest, WatchCreateRequest, WatchRequest, WatchResponse};

use super::add_cpu;
use crate::benchmarks::kubernetes::dataset::{until_interrupted, Dataset};
use crate::benchmarks::kubernetes::objects::Stamp;
use crate::benchmarks::kubernetes::plan::Resource;
use crate::interrupt;
use crate::machine::process::Monitored;
use crate::net::grpc::{path, printable, Status};
use crate::net::Caller;
use crate::progress::{Progress, Whole};
use crate::report::Figures;

/// Watches on one stream, and what they have received.
struct Watches {
    caller: Caller,
    created: u64,
    events: u64,
}

const PUTS_IN_FLIGHT: usize = 512;
/// How long watches may stay silent while they resume. A slow store should get a figure, and not an error.
const RESUME_TIMEOUT: Duration = Duration::from_secs(600);
/// The stamp of the writes after the fill.
const SECOND: Stamp = Stamp { write: 2, due: 0 };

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
    open.receive_until(RESUME_TIMEOUT, |open| open.events >= watches.into())?;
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
    open.receive_until(dataset.endpoints.call_timeout(), |open| open.created == u64::from(watches))?;
    if open.created < watches.into() {
        return Err(io::Error::other(format!("only {} of {watches} watches were created", open.created)));
    }
    servers.wait_for_rest();
    let before = servers.read();
    open.receive_until(duration, |open| open.events > 0)?;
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

/// Writes the objects of a resource in turn, `count` times in all.
fn write(dataset: &mut Dataset<'_>, caller: &mut Caller, resource: Resource, count: u64) -> io::Result<()> {
    let slots = u64::from(dataset.plan.slots(resource));
    let put = &mut |number: u64, out: &mut Vec<u8>| {
        let (key, value) = dataset.objects.build(resource, (number % slots) as u32, SECOND);
        PutRequest::write(out).key(key).value(value);
    };
    let mut progress = Progress::start("writing changes", Whole::Count(count));
    caller.pipeline(path::PUT, &mut until_interrupted(count), PUTS_IN_FLIGHT, put, &mut |number, reply| {
        progress.show(number);
        reply.map(drop)
    })?;
    interrupt::check()
}

impl Watches {
    /// Requests `count` watches, from revision `start` or from now for 0. Nodes are watched several times if there are
    /// fewer of them than watches; a watched pod need not exist.
    fn open(mut caller: Caller, dataset: &mut Dataset<'_>, resource: Resource, count: u32, start: i64) -> Watches {
        let keys = if resource == Resource::Node { dataset.plan.nodes } else { count };
        caller.stream(path::WATCH, count, &mut |number, out| {
            let (key, _) = dataset.objects.build(resource, number % keys, SECOND);
            WatchRequest::write(out)
                .create_request(&WatchCreateRequest::build(|watch| watch.key(key).start_revision(start)));
        });
        caller.set_timeout(interrupt::NOTICED_WITHIN);
        Watches { caller, created: 0, events: 0 }
    }

    /// Receives until `is_done`, or until no watch has received anything for `silence`.
    fn receive_until(&mut self, silence: Duration, is_done: impl Fn(&Watches) -> bool) -> io::Result<()> {
        let mut heard_at = Instant::now();
        while !is_done(self) && heard_at.elapsed() < silence {
            interrupt::check()?;
            let received = self.caller.receive(&mut |reply| {
                let response = WatchResponse::decode(reply)?;
                if response.canceled {
                    let reason = printable(response.cancel_reason);
                    let why = if response.compact_revision > 0 { "the history is too short" } else { &reason };
                    return Err(Status::local(&format!("a watch was cancelled: {why}")));
                }
                heard_at = Instant::now();
                self.created += u64::from(response.created);
                self.events += response.events.count as u64;
                Ok(())
            });
            received.or_else(|error| if error.kind() == ErrorKind::TimedOut { Ok(()) } else { Err(error) })?;
        }
        Ok(())
    }
}
