//! Runs a load on a cluster: finds the leader, writes the key set if needed, runs the driver threads, and records the servers'
//! resource usage along with the results.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use client::{Access, Client, Settings};
use protocol::reply::Role;
use rustix::process::{getrlimit, setrlimit, Resource, Rlimit};

use crate::dialect::{Dialect, Raftkv};
use crate::distribution::{Distribution, Spread};
use crate::driver::{drive, Dialer, Share};
use crate::interrupt;
use crate::measured::Measured;
use crate::own_keys::Prefix;
use crate::process::{Counted, Monitored, Usage};
use crate::progress::Progress;
use crate::random::mix;
use crate::report::{Report, Run};
use crate::workload::{Fresh, Generator, Kind, Mix, ValueBytes};

#[derive(Clone, Debug)]
pub struct Load {
    /// The name shown in reports.
    pub name: String,
    /// The kinds of requests and their proportions.
    pub mix: Mix,
    /// The distribution of requests over the key set.
    pub spread: Spread,
    pub connections: u32,
    /// Requests in flight per connection, in a closed loop.
    pub depth: u32,
    /// Total requests per second. If set, the load is an open loop.
    pub rate: Option<f64>,
    pub threads: u32,
    /// The measured duration of each run.
    pub duration: Duration,
    /// How long the load runs before the measurement starts.
    pub warm_up: Duration,
    /// The number of runs.
    pub repeats: u32,
    pub key_bytes: usize,
    pub value_bytes: ValueBytes,
    /// The number of keys in the key set.
    pub keys: u64,
}

impl Load {
    /// Creates a load with the command line's defaults.
    pub fn of(name: &str, mix: Mix) -> Load {
        Load {
            name: name.to_owned(),
            mix,
            spread: Spread::Uniform,
            connections: 1,
            depth: 1,
            rate: None,
            threads: 1,
            duration: Duration::from_secs(10),
            warm_up: Duration::from_secs(1),
            repeats: 1,
            key_bytes: 16,
            value_bytes: 256.into(),
            keys: 10_000,
        }
    }

    /// Creates a default load that consists only of updates.
    pub fn updates() -> Load {
        Load::of("update", Mix::only(Kind::Update))
    }
}

/// The servers that a load is sent to.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// The servers' addresses. Connections go to the first; the rest are fallbacks.
    pub(crate) addresses: Vec<SocketAddr>,
    /// The servers' processes.
    pub(crate) monitored: Monitored,
    pub(crate) dialer: Dialer,
    /// The prefix of the load's keys, on a cluster that is not the benchmark's own.
    pub(crate) prefix: Option<Prefix>,
}

impl Target {
    /// Creates a target without TLS or login.
    pub(crate) fn plain(addresses: Vec<SocketAddr>, monitored: Monitored) -> Self {
        Self { addresses, monitored, dialer: Dialer::default(), prefix: None }
    }
}

/// Connections and pipeline depth for writing the key set.
const FILL: (u32, u32) = (8, 32);
/// The default offset of a server's admin port from its client port.
const ADMIN_ABOVE: u16 = 2;
/// How long a cluster may be unreachable before the benchmark reports an error.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of attempts to write the key set. With `FILL_PAUSE` between them, the attempts outlast an election.
const FILLS_MAX: u32 = 7;
const FILL_PAUSE: Duration = Duration::from_millis(500);

/// Writes the key set if the load needs it, and measures the load.
pub(crate) fn run(load: &Load, target: &Target, timeout: Duration) -> io::Result<Report> {
    if load.mix.needs_keys() {
        fill::<Raftkv>(load, target, timeout)?;
    }
    measure::<Raftkv>(load, target, timeout)
}

/// Finds the leader of a cluster that already has the key set, and measures the load.
pub(crate) fn run_filled(load: &Load, endpoints: &[String], timeout: Duration) -> io::Result<Report> {
    measure::<Raftkv>(load, &leader_first(endpoints, timeout)?, timeout)
}

/// Writes every key of the set once.
pub(crate) fn preload(load: &Load, endpoints: &[String], timeout: Duration) -> io::Result<()> {
    fill::<Raftkv>(load, &leader_first(endpoints, timeout)?, timeout)
}

/// Waits for a leader and returns the cluster's client addresses, with the leader's first.
pub(crate) fn leader_first(endpoints: &[String], timeout: Duration) -> io::Result<Target> {
    leader_first_with(endpoints, &Access::default(), timeout)
}

/// Like [`leader_first`], with TLS or a login.
pub(crate) fn leader_first_with(endpoints: &[String], access: &Access, timeout: Duration) -> io::Result<Target> {
    check_endpoints(endpoints)?;
    let unreachable_patience = Some(UNREACHABLE_TIMEOUT.min(timeout));
    let mut client = Client::with_access(
        Settings { timeout, unreachable_patience, ..Settings::new(endpoints.to_vec()) },
        access.clone(),
    )?;
    // A linearizable read succeeds once there is a leader.
    client.get(b"raftkv bench").map_err(io::Error::other)?;
    let statuses: Vec<_> =
        client.status_all().into_iter().filter_map(|node| Some((node.address, node.status.ok()?))).collect();
    let leader =
        statuses.iter().filter(|(_, status)| status.role == Role::Leader).max_by_key(|(_, status)| status.term);
    let (leader, _) = leader.ok_or_else(|| io::Error::other("no node reports itself as leader"))?;
    let mut addresses = vec![resolve(leader)?];
    for (address, _) in statuses.iter().filter(|(address, _)| address != leader) {
        addresses.push(resolve(address)?);
    }
    let admin = addresses[0].port().checked_add(ADMIN_ABOVE).map(|port| SocketAddr::new(addresses[0].ip(), port));
    // Stage timings come from /metrics, which is read without TLS.
    let admin = admin.filter(|_| access.tls().is_none());
    let dialer = Dialer::new(access, statuses.iter().map(|(address, _)| address.as_str()));
    let monitored = Monitored::listening(&addresses).with_stages_of(admin);
    Ok(Target { addresses, monitored, dialer, prefix: None })
}

/// Fails unless all endpoints have the form `host:port`.
pub(crate) fn check_endpoints(endpoints: &[String]) -> io::Result<()> {
    let wrong = |endpoint: &String| match client::socket_path(endpoint) {
        Some(_) => Some("benchmarks use TCP: give host:port, not a Unix socket".to_owned()),
        None => client::check_address(endpoint).err(),
    };
    endpoints.iter().find_map(wrong).map_or(Ok(()), |why| Err(io::Error::new(io::ErrorKind::InvalidInput, why)))
}

pub(crate) fn resolve(address: &str) -> io::Result<SocketAddr> {
    let mut resolved = address.to_socket_addrs()?;
    resolved.next().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("{address} has no address")))
}

/// Writes every key of the set, and fails if any key cannot be written. A server may reject writes during a leader change, so a
/// failed attempt is repeated in full, starting at the next node.
pub(crate) fn fill<D: Dialect>(load: &Load, target: &Target, timeout: Duration) -> io::Result<()> {
    let load = Load { connections: FILL.0, depth: FILL.1, ..load.clone() };
    let mut filled = fill_once::<D>(&load, target, timeout);
    let mut target = target.clone();
    for _ in 1..FILLS_MAX {
        if filled.is_ok() || interrupt::is_requested() {
            break;
        }
        if target.addresses.len() > 1 {
            std::thread::sleep(FILL_PAUSE);
            target.addresses.rotate_left(1);
        }
        filled = fill_once::<D>(&load, &target, timeout);
    }
    filled.map(drop)
}

/// Writes every key of the set once, using the load's connections and depth, and returns the measured run.
pub(crate) fn fill_once<D: Dialect>(load: &Load, target: &Target, timeout: Duration) -> io::Result<Run> {
    let start = Instant::now();
    let whole =
        Share { end: None, rate: None, ..share(load, target, timeout.max(Duration::from_secs(10)), start, (0, 1)) };
    let generator = Generator::fill(0..load.keys, load.value_bytes);
    let (before, completed) = (target.monitored.count(), AtomicU64::new(0));
    let measured = std::thread::scope(|scope| {
        let filling = scope.spawn(|| drive::<D>(&whole, generator, &completed));
        let mut progress = Progress::new(&format!("{} keys", load.keys), Duration::ZERO);
        while progress.is_shown() && !filling.is_finished() {
            std::thread::sleep(interrupt::NOTICED_WITHIN);
            progress.show_count(start.elapsed(), completed.load(Ordering::Relaxed), load.keys);
        }
        progress.clear();
        crate::join(filling)
    })?;
    interrupt::check()?;
    if measured.completed() == load.keys {
        return Ok(Run { elapsed: start.elapsed(), measured, used: target.monitored.used_since(&before) });
    }
    let why = measured.failures_by_name().keys().next().map_or("no reply was received", String::as_str);
    Err(io::Error::other(format!("{} of {} keys could be written: {why}", measured.completed(), load.keys)))
}

/// Measures `load.repeats` runs of the load.
pub(crate) fn measure<D: Dialect>(load: &Load, target: &Target, timeout: Duration) -> io::Result<Report> {
    if let Some(kind) = Kind::ALL.into_iter().find(|kind| load.mix.asks(*kind) && !D::supports(*kind)) {
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            format!("this server does not support {kind:?} requests"),
        ));
    }
    if load.value_bytes.max > D::VALUE_BYTES_MAX {
        let most = D::VALUE_BYTES_MAX;
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            format!("values for this server are limited to {most} B"),
        ));
    }
    let runs: io::Result<Vec<Run>> =
        (0..load.repeats.max(1)).map(|_| measure_once::<D>(load, target, timeout)).collect();
    Ok(Report { load: load.clone(), runs: runs? })
}

pub(crate) fn measure_once<D: Dialect>(load: &Load, target: &Target, timeout: Duration) -> io::Result<Run> {
    raise_file_limit();
    let stamp = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64;
    let keys = Distribution::new(load.spread, load.keys);
    let newest = Arc::new(AtomicU64::new(load.keys));
    let threads = load.threads.clamp(1, load.connections.max(1)) as usize;
    let completed: Vec<AtomicU64> = (0..threads).map(|_| AtomicU64::new(0)).collect();
    let start = Instant::now() + load.warm_up;
    let mut measured = Measured::default();
    let mut used = Usage::default();
    std::thread::scope(|scope| {
        let mut running = Vec::new();
        for (thread, completed) in completed.iter().enumerate() {
            let share = share(load, target, timeout, start, (thread, threads));
            let number = thread as u64;
            let fresh = match load.mix == Mix::only(Kind::Create) {
                true => Fresh::Scattered { run: stamp, next: number, step: threads as u64 },
                false => Fresh::Counted(newest.clone()),
            };
            let generator = Generator::mix(load.mix, keys.clone(), fresh, load.value_bytes, mix(stamp ^ number));
            let run = move || drive::<D>(&share, generator, completed);
            running.push(std::thread::Builder::new().name(format!("load-{thread}")).spawn_scoped(scope, run)?);
        }
        used = watch(load, target, start, &completed);
        for thread in running {
            measured.add(&crate::join(thread)?);
        }
        io::Result::Ok(())
    })?;
    interrupt::check()?;
    if load.rate.is_none() && measured.completed_in_time() == 0 {
        // The servers stalled for the whole run. Extend the run to the last reply, because a throughput of 0 is useless for ratios.
        measured.extend_to_last_answer();
        return Ok(Run { elapsed: start.elapsed(), measured, used });
    }
    Ok(Run { elapsed: load.duration, measured, used })
}

fn share(load: &Load, target: &Target, timeout: Duration, start: Instant, (thread, threads): (usize, usize)) -> Share {
    let connections = load.connections as usize;
    let own = connections / threads + usize::from(thread < connections % threads);
    Share {
        addresses: target.addresses.clone(),
        dialer: target.dialer.clone(),
        connections: own,
        depth: load.depth as usize,
        rate: load.rate.map(|rate| rate * own as f64 / connections as f64),
        key_bytes: load.key_bytes,
        prefix: target.prefix,
        timeout,
        start,
        end: Some(start + load.duration),
    }
}

/// Shows progress during the measured interval and returns the servers' resource usage in it.
fn watch(load: &Load, target: &Target, start: Instant, completed: &[AtomicU64]) -> Usage {
    let end = start + load.duration;
    let mut progress = Progress::new(&load.name, load.duration);
    interrupt::sleep_until(start);
    let before: Counted = target.monitored.count();
    while Instant::now() < end && !interrupt::is_requested() {
        interrupt::sleep_until(end.min(Instant::now() + interrupt::NOTICED_WITHIN));
        progress.show(start.elapsed(), completed.iter().map(|thread| thread.load(Ordering::Relaxed)).sum());
    }
    progress.clear();
    target.monitored.used_since(&before)
}

/// Raises the limit on open files to the hard limit, because each connection needs a descriptor. Returns the resulting limit.
pub(crate) fn raise_file_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    // On failure the old limit stays in place.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
