//! Runs one or many seeds, sums up their statistics, and formats failures.
#![allow(clippy::disallowed_types, reason = "how long real runs take is told, and bounded")]

use std::any::Any;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::process::Command;
use std::sync::{Once, OnceLock};
use std::time::{Duration, Instant};

use base::marks;
use base::time::Span;

use crate::deployment;
use crate::profile::Profile;
use crate::schedule::{ScheduledFault, take_recorded};
use crate::trace::Trace;
use crate::world::{WHERE, World};

/// One in this many seeds is run twice, and both runs must have the same trace.
const TWICE_EVERY: u64 = 50;
/// Maximum number of consecutive seeds to skip while looking for one that matches [`ONLY`].
const SKIPPED_SEEDS_MAX: usize = 1_000_000;
/// Coverage targets for one seed: the minimum length of its fault phase, and the minimum number of operations completed in it.
const SAFETY_MIN: Span = Span::secs(120);
pub const COMPLETED_MIN: u64 = 2_000;
/// Minimum share (per mille) of seeds that must meet the coverage targets in a long run. The same share must have all [`Features`].
const COVERAGE_PERMILLE_MIN: u64 = 800;
const COUNTED: &str = "2,000 operations in at least 120 s of faults";
const ALL_FEATURES: &str = "all five of these";
/// A run with at least this many seeds counts as long. A long run must hit all [`MARKS`], and all [`Features`] must be common in it.
const LONG_RUN: u64 = 1_000;

/// A run with at least this many deployments must hit all [`deployment::MARKS`].
const MANY_DEPLOYMENTS: u64 = 100;

/// Rare code paths (`mark!`) in the product and the simulator that a long run must hit.
const MARKS: &[&str] = &[
    "kv: held changes released for memory",
    "kv: history shed",
    "kv: version moved",
    "kv: view abandoned",
    "node: fallback yielded",
    "node: read by lease",
    "node: read waited for an overdue key",
    "node: snapshot fetched",
    "node: snapshot taken",
    "node: transfer resumed",
    "raft: committed by the others before the own sync",
    "raft: overwritten while a sync was under way",
    "raft: snapshot taken while a follower lags behind it",
    "replica: stepped down because others have more capacity",
    "replica: stepped down because the disk hangs",
    "raft: told to lead",
    "raft: transfer given up",
    "replica: entries wait for memory",
    "replica: write waits for memory",
    "simulation: Redis write answered",
    "redis: a command joined a series",
    "service: read postponed",
    "simulation: Redis write unknown",
    "simulation: etcd events delivered",
    "simulation: etcd listing answered",
    "simulation: etcd write answered",
    "simulation: etcd write unknown",
    "simulation: a copy is refused",
    "simulation: an old disk is refused",
    "simulation: damage refused",
    "simulation: damage set aside",
    "simulation: disk replaced",
    "simulation: disk restored from a backup",
    "simulation: log restarted behind a snapshot",
    "simulation: machine reverted within a start",
    "simulation: no space at a start",
    "simulation: no space for the log",
    "simulation: page astray",
    "simulation: power lost during a start",
    "simulation: power lost while the log was written",
    "simulation: promise compared with the disk",
    "simulation: request copied when it was old",
    "simulation: restarted to load a snapshot",
    "simulation: rot found by a read",
    "simulation: session expired with a retry under way",
    "simulation: sync failed",
    "simulation: transfer cut",
    "wal: segment recycled",
    "wal: segment removed",
    "wal: segment rolled",
    "wal: torn end cut",
];

/// The name of the statistic that counts increments.
const INCREMENTS: &str = "increments executed";

/// The statistics of one finished seed.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub trace: Trace,
    pub events: u64,
    pub simulated: Span,
    pub safety: Span,
    pub completed_in_safety: u64,
    pub committed: u64,
    pub executed: u64,
    pub read: u64,
    pub unknown: u64,
    pub not_executed: u64,
    /// Requests that were duplicated.
    pub copies: u64,
    /// Indeterminate writes whose outcome was resolved by a query.
    pub asked_about: u64,
    /// Changes delivered to watchers.
    pub told: u64,
    /// Number of watch resets, each of which resends the whole range.
    pub resets: u64,
    /// Increments that were executed, as far as clients know.
    pub increments: u64,
    /// The outcome of every increment is known.
    pub counters_exact: bool,
    pub leader_changes: u64,
    pub features: Features,
    pub marks: BTreeMap<&'static str, u64>,
}

/// Events that should occur in most seeds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Features {
    pub leader_change: bool,
    /// A power cut discarded unsynced bytes.
    pub power_loss: bool,
    pub segment_roll: bool,
    /// A log suffix was overwritten.
    pub overwritten: bool,
    pub compaction: bool,
}

impl Features {
    pub fn has_all(&self) -> bool {
        self.each().iter().all(|(_, has)| *has)
    }

    fn each(&self) -> [(&'static str, bool); 5] {
        [
            ("a leader change", self.leader_change),
            ("a power loss with unsynced bytes", self.power_loss),
            ("a segment roll", self.segment_roll),
            ("an overwritten suffix", self.overwritten),
            ("a compaction", self.compaction),
        ]
    }
}

/// The combined statistics of many seeds.
#[derive(Debug, Default)]
#[must_use]
pub struct Totals {
    pub seeds: u64,
    pub failures: Vec<String>,
    are_deployments: bool,
    twice: u64,
    sums: BTreeMap<&'static str, u64>,
    seeds_with: BTreeMap<&'static str, u64>,
    marks: BTreeMap<&'static str, u64>,
    wall: Duration,
    jobs: u64,
}

impl Summary {
    fn counts(&self) -> bool {
        self.safety >= SAFETY_MIN && self.completed_in_safety >= COMPLETED_MIN
    }

    fn sums(&self) -> [(&'static str, u64); 14] {
        [
            ("events", self.events),
            ("simulated seconds", self.simulated.as_millis() / 1_000),
            ("entries committed", self.committed),
            ("writes answered", self.executed),
            ("reads answered", self.read),
            ("writes unknown", self.unknown),
            ("not executed", self.not_executed),
            ("leader changes", self.leader_changes),
            ("requests copied", self.copies),
            ("unknown ends found out by asking", self.asked_about),
            ("changes told to watchers", self.told),
            ("ranges told to watchers", self.resets),
            (INCREMENTS, self.increments),
            ("seeds whose counters are exact", self.counters_exact.into()),
        ]
    }
}

/// Runs one profile. The error is a single line with the violation, its location and the command that replays it.
pub fn run(profile: Profile) -> Result<Summary, String> {
    run_scheduled(profile, None).0
}

/// Like [`run`], but replays `schedule` if one is given. Also returns the faults that were injected.
pub fn run_scheduled(
    profile: Profile,
    schedule: Option<Vec<ScheduledFault>>,
) -> (Result<Summary, String>, Vec<ScheduledFault>) {
    drop(take_recorded());
    let (seed, replay) = (profile.seed, replay(&profile));
    drop(marks::take());
    let result = catch_quietly(|| World::new(profile, schedule).run());
    let marks = marks::take();
    let result = result.map(|summary| Summary { marks, ..summary }).map_err(|panic| {
        let at = WHERE.get();
        let text = violation(&*panic);
        format!("SIM FAIL seed={seed} commit={} step={} t={}ms {text}; replay: {replay}", commit(), at.step, at.ms)
    });
    (result, take_recorded())
}

/// Describes the panic of a seed on one line.
fn violation(panic: &(dyn Any + Send)) -> String {
    let words = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    let words = words.unwrap_or("a panic without words").replace('\n', " ");
    if words.starts_with("invariant=") {
        return words;
    }
    let place = LAST_PANIC.take().unwrap_or_default();
    format!("invariant=\"no assertion fails\" node={}: {words} at {place}", WHERE.get().node as i32)
}

/// Which seeds to run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub first: u64,
    pub seeds: Option<u64>,
    /// No new seed is started after this time.
    pub end: Option<Instant>,
    /// No new seed is started once this many increments have been executed.
    pub increments: Option<u64>,
    /// Number of threads. Each runs its own range of seeds.
    pub jobs: u64,
    pub profile: fn(u64) -> Profile,
}

/// Runs the seeds of a plan and prints each failure as it occurs.
pub fn run_all(plan: Plan) -> Totals {
    let began = Instant::now();
    let share = plan.seeds.map_or(1 << 32, |seeds| seeds.div_ceil(plan.jobs));
    let mut totals = Totals { are_deployments: (plan.profile)(plan.first).deploys, ..Totals::default() };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..plan.jobs)
            .map(|job| {
                let mine = plan.seeds.map_or(share, |seeds| share.min(seeds.saturating_sub(job * share)));
                let enough = plan.increments.map_or(u64::MAX, |increments| increments.div_ceil(plan.jobs));
                let more = move |totals: &Totals| {
                    let is_time = plan.end.is_none_or(|end| Instant::now() < end);
                    totals.seeds < mine && is_time && totals.sums.get(INCREMENTS).is_none_or(|sum| *sum < enough)
                };
                scope.spawn(move || run_seeds(plan.first.wrapping_add(job * share), plan.profile, more))
            })
            .collect();
        for thread in threads {
            totals.merge(thread.join().expect("failures are caught"));
        }
    });
    (totals.wall, totals.jobs) = (began.elapsed(), plan.jobs);
    totals
}

/// The planted bug that is armed in all threads.
pub static ARMED: OnceLock<String> = OnceLock::new();
/// Seeds are skipped unless their profiles have these parameter values.
pub static ONLY: OnceLock<Vec<(String, u64)>> = OnceLock::new();
/// The path of the scenario being replayed.
pub static SCENARIO: OnceLock<String> = OnceLock::new();

/// Returns the command line that reproduces a run.
fn replay(profile: &Profile) -> String {
    let options = [
        (profile.deploys, " --deployments"),
        (profile.beyond, " --beyond"),
        (profile.has_bad_clocks(), " --bad-clocks"),
        (profile.has_slowness(), " --slow"),
        (profile.preferred > 0, " --priorities"),
        (profile.pair, " --pair"),
        (profile.outages, " --outages"),
        (profile.forwards, " --forwards"),
        (profile.file_copies, " --file-copies"),
        (profile.slice.0 > 0, " --long-entries"),
        (profile.is_short, " --short"),
        (profile.increments, " --increments 1"),
    ];
    let mut options: String = options.into_iter().filter(|(on, _)| *on).map(|(_, option)| option).collect();
    options.extend((profile.favoured != 0).then(|| format!(" --favoured {}", profile.favoured)));
    let what = match SCENARIO.get() {
        Some(path) => format!("--scenario {path}"),
        None => format!("--seed {}{options}", profile.seed),
    };
    let command = format!("cargo run --profile sim -p raftkv-sim -- {what}");
    match ARMED.get() {
        Some(bug) => format!("tests/sim/bugs/plant.py {command} --bug {bug}"),
        None => command,
    }
}

fn is_wanted(profile: &Profile) -> bool {
    let numbers = crate::scenario::numbers(profile);
    ONLY.get().into_iter().flatten().all(|(name, number)| numbers.iter().any(|drawn| *drawn == (name, *number)))
}

fn run_seeds(first: u64, profile: fn(u64) -> Profile, more: impl Fn(&Totals) -> bool) -> Totals {
    let mut totals = Totals::default();
    let mut seeds = first..;
    while more(&totals) {
        let Some(seed) = seeds.by_ref().take(SKIPPED_SEEDS_MAX).find(|seed| is_wanted(&profile(*seed))) else {
            totals.failures.push("SIM FAIL no seed draws the numbers of --only".to_owned());
            break;
        };
        let mut result = run(profile(seed));
        if let (Ok(summary), 0) = (&result, totals.seeds % TWICE_EVERY) {
            totals.twice += 1;
            let again = run(profile(seed)).map(|summary| summary.trace);
            if again.as_ref() != Ok(&summary.trace) {
                let (commit, replay) = (commit(), replay(&profile(seed)));
                let traces = format!("{:?}, then {again:?}", summary.trace);
                result = Err(format!(
                    "SIM FAIL seed={seed} commit={commit} invariant=\"a seed is one run\": {traces}; replay, twice: {replay}"
                ));
            }
        }
        totals.seeds += 1;
        match result {
            Ok(summary) => totals.add(&summary),
            Err(line) => {
                println!("{line}");
                totals.failures.push(line);
            }
        }
    }
    totals
}

impl Totals {
    fn add(&mut self, summary: &Summary) {
        for (name, number) in summary.sums() {
            *self.sums.entry(name).or_default() += number;
        }
        let whole = [(COUNTED, summary.counts()), (ALL_FEATURES, summary.features.has_all())];
        for (name, has) in summary.features.each().into_iter().chain(whole) {
            *self.seeds_with.entry(name).or_default() += u64::from(has);
        }
        for (name, hits) in &summary.marks {
            *self.marks.entry(name).or_default() += hits;
        }
    }

    /// Adds the totals of another thread.
    fn merge(&mut self, other: Totals) {
        self.seeds += other.seeds;
        self.twice += other.twice;
        self.failures.extend(other.failures);
        for (mine, theirs) in
            [(&mut self.sums, other.sums), (&mut self.seeds_with, other.seeds_with), (&mut self.marks, other.marks)]
        {
            theirs.into_iter().for_each(|(name, number)| *mine.entry(name).or_default() += number);
        }
    }

    /// The marks that a long run must hit, and this run has not.
    fn unhit(&self) -> impl Iterator<Item = &&'static str> {
        let wanted = if self.are_deployments { deployment::MARKS } else { MARKS };
        wanted.iter().filter(|name| !self.marks.contains_key(*name))
    }

    /// Lists the coverage requirements that a long run has missed. Empty for a run with fewer seeds.
    pub fn gaps(&self) -> Vec<String> {
        let seeds_min = if self.are_deployments { MANY_DEPLOYMENTS } else { LONG_RUN };
        if self.seeds < seeds_min {
            return Vec::new();
        }
        let silent = self.unhit().filter(|_| marks::ARE_COUNTED);
        let silent = silent.map(|name| format!("mark \"{name}\" was never hit"));
        if self.are_deployments {
            return silent.collect();
        }
        let rare = self.seeds_with.iter().filter(|(_, seeds)| **seeds * 1_000 < self.seeds * COVERAGE_PERMILLE_MIN);
        silent.chain(rare.map(|(name, seeds)| format!("only {seeds} of {} seeds have {name}", self.seeds))).collect()
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut line = |name: &str, number: u64| writeln!(f, "  {name:<52} {number:>14}");
        line("seeds", self.seeds)?;
        line("  failed", self.failures.len() as u64)?;
        line("  run twice, with the same trace", self.twice)?;
        for (name, seeds) in &self.seeds_with {
            line(&format!("  with {name}"), *seeds)?;
        }
        for (name, number) in &self.sums {
            line(name, *number)?;
        }
        let unhit = self.unhit().map(|name| (name, &0));
        for (name, hits) in self.marks.iter().chain(unhit) {
            line(&format!("mark {name}"), *hits)?;
        }
        let cpu = self.wall.as_millis() as u64 * self.jobs;
        line("wall seconds", self.wall.as_secs())?;
        line(
            "simulated seconds per second of a thread",
            self.sums.get("simulated seconds").unwrap_or(&0) * 1_000 / cpu.max(1),
        )
    }
}

thread_local! {
    /// File and line of this thread's last panic.
    static LAST_PANIC: Cell<Option<String>> = const { Cell::new(None) };
    static IS_IN_SEED: Cell<bool> = const { Cell::new(false) };
}

/// Catches a seed's panic without printing it. The failure line already has all the information, and would be hard to find among the
/// backtraces of many seeds. Other panics in the process are printed as usual.
fn catch_quietly<T>(seed: impl FnOnce() -> T) -> std::thread::Result<T> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = take_hook();
        set_hook(Box::new(move |panic| {
            LAST_PANIC.set(panic.location().map(ToString::to_string));
            if !IS_IN_SEED.get() || crate::verbose() {
                usual(panic);
            }
        }));
    });
    IS_IN_SEED.set(true);
    let result = catch_unwind(AssertUnwindSafe(seed));
    IS_IN_SEED.set(false);
    result
}

fn commit() -> &'static str {
    static COMMIT: OnceLock<String> = OnceLock::new();
    COMMIT.get_or_init(|| {
        let output = Command::new("git").args(["describe", "--always", "--dirty"]).output();
        let text = output.ok().map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
        text.filter(|text| !text.is_empty()).unwrap_or_else(|| "unknown".to_owned())
    })
}
