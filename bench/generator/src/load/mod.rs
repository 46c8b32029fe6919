//! The load generator: a [`Load`] says which requests to send, and a [`Target`] says where. A measurement runs the
//! [`driver`] on some threads, and records the servers' use of resources meanwhile.

pub mod distribution;
mod driver;
pub mod measured;
pub mod pause;
pub mod probe;
#[cfg(test)]
mod tests;
pub mod watchers;
pub mod workload;

use std::fmt;
use std::io::{self, ErrorKind};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::dialect::Protocol;
use crate::machine::process::{Monitored, Usage, raise_file_limit};
use crate::progress::{Progress, Whole};
use crate::random::{Random, mix};
use crate::{interrupt, threads};
use distribution::{Distribution, Spread};
use measured::Measured;
use net::Endpoints;
use workload::{Fresh, Generator, Kind, Mix, ValueBytes};

/// The servers that a load is sent to.
#[derive(Clone, Debug)]
pub struct Target {
    /// Connections go to the first address; the rest are fallbacks.
    pub endpoints: Endpoints,
    pub protocol: &'static Protocol,
    /// The servers' processes.
    pub monitored: Monitored,
    /// The prefix of the load's keys, on a cluster that is not the benchmark's own.
    pub prefix: Option<Prefix>,
}

/// The first bytes of a load's keys, such as `~b7k/`. They sort after most other keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prefix(pub [u8; PREFIX_BYTES]);

pub(crate) const PREFIX_BYTES: usize = 5;

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.escape_ascii())
    }
}

/// The number of connections and of requests in flight on each, written `64x16`. A plain `64` means `64x1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Concurrency {
    pub connections: u32,
    pub depth: u32,
}

impl Concurrency {
    pub const fn new(connections: u32, depth: u32) -> Concurrency {
        Concurrency { connections, depth }
    }
}

impl FromStr for Concurrency {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (connections, depth) = text.split_once('x').unwrap_or((text, "1"));
        let number = |text: &str| text.parse().ok().filter(|number| (1..=16_384).contains(number));
        let width =
            number(connections).zip(number(depth)).map(|(connections, depth)| Concurrency { connections, depth });
        width.ok_or_else(|| format!("`{text}` is not N or CxD (connections x requests in flight), such as 64x16"))
    }
}

/// One run of a load.
#[derive(Clone, Debug)]
pub struct Run {
    /// The length of the measured interval.
    pub elapsed: Duration,
    /// Counts and latencies of all connections.
    pub measured: Measured,
    /// Resource usage of the servers and the driver.
    pub used: Usage,
}

impl Run {
    /// Successes per second.
    pub fn per_second(&self) -> f64 {
        self.measured.completed_in_time() as f64 / self.elapsed.as_secs_f64().max(1e-9)
    }
}

/// The concurrency and the least timeout for writing the key set.
const FILL: Concurrency = Concurrency::new(8, 32);
const FILL_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// The most attempts to write the key set. With `FILL_PAUSE` between them, the attempts outlast an election.
const FILLS_MAX: u32 = 7;
const FILL_PAUSE: Duration = Duration::from_millis(500);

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

    pub fn with(self, Concurrency { connections, depth }: Concurrency) -> Load {
        Load { connections, depth, ..self }
    }

    /// Returns a short label, such as `put 64x16`.
    pub fn shape(&self) -> String {
        format!("{} {}x{}", self.name, self.connections, self.depth)
    }

    /// Whether the protocol supports all of the load's kinds of requests and its value size.
    pub fn suits(&self, protocol: &Protocol) -> bool {
        let is_supported = |kind: &Kind| !self.mix.asks(*kind) || protocol.kinds.contains(kind);
        self.value_bytes.max <= protocol.value_bytes_max && Kind::ALL.iter().all(is_supported)
    }

    /// Writes every key of the set, and fails if any key cannot be written. A server may reject writes during a leader
    /// change, so a failed attempt is repeated in full, starting at the next node.
    pub fn fill(&self, target: &Target) -> io::Result<()> {
        let load = self.clone().with(FILL);
        let mut filled = load.fill_once(target);
        let mut target = target.clone();
        for _ in 1..FILLS_MAX {
            if filled.is_ok() || interrupt::is_requested() {
                break;
            }
            if target.endpoints.addresses.len() > 1 {
                std::thread::sleep(FILL_PAUSE);
                target.endpoints.addresses.rotate_left(1);
            }
            filled = load.fill_once(&target);
        }
        filled.map(drop)
    }

    /// Writes every key of the set once, in a closed loop with the load's connections and depth.
    pub fn fill_once(&self, target: &Target) -> io::Result<Run> {
        let load = Load { rate: None, ..self.clone() };
        let mut target = target.clone();
        target.endpoints.timeout = target.endpoints.timeout.max(FILL_TIMEOUT_MIN);
        let completed = AtomicU64::new(0);
        let show_progress = |_, is_done: &AtomicBool| {
            let mut progress = Progress::start(&format!("{} keys", load.keys), Whole::Count(load.keys));
            while progress.line.is_visible() && !is_done.load(Ordering::Relaxed) {
                std::thread::sleep(interrupt::NOTICED_WITHIN);
                progress.show(completed.load(Ordering::Relaxed));
            }
            Ok(())
        };
        let (_, run) = threads::beside(1, show_progress, || {
            let before = target.monitored.read();
            let generator = Generator::fill(0..load.keys, load.value_bytes);
            let measured = load.drive(&target, generator, Instant::now(), None, &completed)?;
            let used = target.monitored.used_since(&before);
            Ok(Run { elapsed: used.elapsed, measured, used })
        })?;
        interrupt::check()?;
        let written = run.measured.completed();
        if written == load.keys {
            return Ok(run);
        }
        let why = run.measured.failed.keys().next().map_or("no reply was received", String::as_str);
        Err(io::Error::other(format!("{written} of {} keys could be written: {why}", load.keys)))
    }

    pub fn measure_once(&self, target: &Target) -> io::Result<Run> {
        if !self.suits(target.protocol) {
            return Err(io::Error::new(ErrorKind::Unsupported, format!("this server does not support {self}")));
        }
        raise_file_limit();
        let seed = Random::unique().next();
        let keys = Distribution::new(self.spread, self.keys);
        let newest = Arc::new(AtomicU64::new(self.keys));
        let threads = self.threads.clamp(1, self.connections.max(1));
        let completed: Vec<AtomicU64> = (0..threads).map(|_| AtomicU64::new(0)).collect();
        let start = Instant::now() + self.warm_up;
        let drive = |thread: usize, _: &_| {
            let fresh = match self.mix == Mix::only(Kind::Create) {
                true => Fresh::Scattered { run: seed, next: thread as u64, step: threads.into() },
                false => Fresh::Counted(newest.clone()),
            };
            let generator = Generator::mix(self.mix, keys.clone(), fresh, self.value_bytes, mix(seed ^ thread as u64));
            let share = self.share(thread as u32, threads);
            share.drive(target, generator, start, Some(start + self.duration), &completed[thread])
        };
        let (shares, used) = threads::beside(completed.len(), drive, || Ok(self.observe(target, start, &completed)))?;
        interrupt::check()?;
        let mut measured = Measured::default();
        shares.iter().for_each(|share| measured.add(share));
        if self.rate.is_none() && measured.completed_in_time() == 0 {
            // The servers stalled for the whole run. Extend it to the last reply, because a throughput of 0 is useless
            // for ratios.
            measured.extend_to_last_answer();
            return Ok(Run { elapsed: start.elapsed(), measured, used });
        }
        Ok(Run { elapsed: self.duration, measured, used })
    }

    /// Returns one thread's share of the connections and of the rate.
    fn share(&self, thread: u32, threads: u32) -> Load {
        let connections = self.connections / threads + u32::from(thread < self.connections % threads);
        let rate = self.rate.map(|rate| rate * f64::from(connections) / f64::from(self.connections));
        Load { connections, rate, ..self.clone() }
    }

    /// Shows progress during the measured interval and returns the resources that were used in it.
    fn observe(&self, target: &Target, start: Instant, completed: &[AtomicU64]) -> Usage {
        let end = start + self.duration;
        interrupt::sleep_until(start);
        let before = target.monitored.read();
        let mut progress = Progress::start(&self.name, Whole::Time(self.duration));
        while Instant::now() < end && !interrupt::is_requested() {
            interrupt::sleep_until(end.min(Instant::now() + interrupt::NOTICED_WITHIN));
            progress.show(completed.iter().map(|thread| thread.load(Ordering::Relaxed)).sum());
        }
        target.monitored.used_since(&before)
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Load { name, connections, depth, rate, key_bytes, value_bytes, repeats, .. } = self;
        match rate {
            Some(rate) => write!(f, "{name}, {rate:.0} /s over {connections} connections")?,
            None => write!(f, "{name}, {connections} connections x {depth}")?,
        }
        write!(f, ", keys of {key_bytes} B, values of {value_bytes} B, {:.1} s", self.duration.as_secs_f64())?;
        if *repeats > 1 {
            write!(f, ", median [min-max] of {repeats}")?;
        }
        Ok(())
    }
}
