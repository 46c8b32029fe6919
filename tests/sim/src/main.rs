//! The simulator's command line: `cargo run --profile sim -p raftkv-sim -- --seeds 1000`. See `lib.rs` for an overview.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "real minutes bound a run, and seeds are fresh"
)]

use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

#[cfg(planted_bugs)]
use base::sabotage::Bug;
use clap::Parser;
#[cfg(planted_bugs)]
use raftkv_sim::hunt;
use raftkv_sim::profile::Profile;
use raftkv_sim::runs::{self, Plan, run, run_all, run_scheduled};
use raftkv_sim::scenario::{self, Scenario};
use raftkv_sim::{VERBOSE, shrink};

/// Simulates whole clusters in virtual time, injects faults and checks every answer.
#[derive(Debug, Parser)]
#[command(name = "raftkv-sim")]
struct Args {
    /// The first seed (default: random). Without --seeds or --minutes, only this seed is run.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of seeds to run. With --hunt, the maximum per bug.
    #[arg(long)]
    seeds: Option<u64>,
    /// Run seeds for this many minutes.
    #[arg(long, conflicts_with = "seeds")]
    minutes: Option<u64>,
    /// Run a counter workload until this many increments have been executed. `--increments 1` runs a single seed.
    #[arg(long, conflicts_with_all = ["seeds", "minutes", "short"])]
    increments: Option<u64>,
    /// Run only seeds whose profile has these values, named as in a scenario file: `--only users=1,nodes=3`.
    #[arg(long, requires = "minutes", value_delimiter = ',', value_name = "NAME=NUMBER", value_parser = named_number)]
    only: Vec<(String, u64)>,
    /// Number of threads. Each runs its own range of seeds.
    #[arg(long, default_value_t = 1)]
    jobs: u64,
    /// Run each seed for a tenth of the usual time, as the tests do.
    #[arg(long)]
    short: bool,
    /// Damage more disks than the cluster can tolerate. Errors and stopped nodes are accepted, wrong answers are not.
    #[arg(long)]
    beyond: bool,
    /// Run short seeds whose clocks stall beyond the read lease's margin. Stale reads are expected.
    #[arg(long, conflicts_with_all = ["beyond", "increments"])]
    bad_clocks: bool,
    /// Make disks and links slow for a long time, without other faults, and check the progress meanwhile. A sync takes
    /// up to ten election timeouts.
    #[arg(long, conflicts_with_all = ["beyond", "bad_clocks", "deployments", "increments"])]
    slow: bool,
    /// Run short seeds in which nodes are replaced by copies that lack the end of their logs. The members do not
    /// change.
    #[arg(long, conflicts_with_all = ["beyond", "bad_clocks", "deployments", "increments", "slow"])]
    file_copies: bool,
    /// Run short seeds in which some entries take long to apply, while clients renew and close leases. Each slice of
    /// an entry takes 10 to 60 ms, and each renewal must get the result of its own entry.
    #[arg(long, conflicts_with_all = ["beyond", "bad_clocks", "deployments", "increments", "slow", "file_copies"])]
    long_entries: bool,
    /// Give one node a higher leader priority and a lasting trouble, and count the elections. A node that can serve
    /// must lead in the end.
    #[arg(long, conflicts_with_all = ["beyond", "bad_clocks", "deployments", "increments", "slow", "file_copies", "long_entries"])]
    priorities: bool,
    /// Stop all nodes for seconds at times, set one wall clock wrong, and let the TTLs of keys count the outages. Their
    /// time must never gain on true time.
    #[arg(long, conflicts_with_all = ["beyond", "bad_clocks", "deployments", "increments", "slow", "file_copies", "long_entries", "priorities", "pair"])]
    outages: bool,
    /// Keep native clients from reaching the leader, so that followers forward their writes.
    #[arg(long, conflicts_with_all = ["beyond", "bad_clocks", "deployments", "increments", "slow", "file_copies", "long_entries", "priorities", "pair", "outages"])]
    forwards: bool,
    /// Run short seeds of two voters and a witness. The bucket delays and loses requests, is emptied, or ignores the
    /// condition, and an operator replaces and removes it. These faults follow from the seed, so --shrink keeps them.
    #[arg(long, conflicts_with_all = ["beyond", "bad_clocks", "deployments", "increments", "slow", "file_copies", "long_entries", "priorities"])]
    pair: bool,
    /// Simulate a deployer that manages nodes under etcd's flags, instead of clients. The faults are the usual ones,
    /// except for bit rot, misdirected writes, copies and reverted machines. The deployer has its own rollbacks.
    #[arg(long, conflicts_with_all = ["increments", "short", "beyond", "bad_clocks", "scenario"])]
    deployments: bool,
    /// The set of actions that the deployer favours in a single seed, as a test's failure gives it.
    #[arg(long, requires_all = ["deployments", "seed"], conflicts_with_all = ["seeds", "minutes", "shrink"])]
    favoured: Option<u32>,
    /// Bugs to arm. Without --hunt, only the first is armed. A failure is expected.
    #[cfg(planted_bugs)]
    #[arg(long, value_delimiter = ',', value_parser = |name: &str| Bug::named(name).ok_or("no such bug"))]
    bug: Vec<Bug>,
    /// Search for all bugs that the hunt must find (tests/sim/bugs), or for those of them that are given with --bug.
    #[cfg(planted_bugs)]
    #[arg(long)]
    hunt: bool,
    /// Begin the hunt for each bug with the seed in its table.
    #[cfg(planted_bugs)]
    #[arg(long, requires = "hunt")]
    known_seeds: bool,
    /// Minimise the failing run of this seed and print it as a scenario (see tests/sim/scenarios).
    #[arg(long, requires = "seed")]
    shrink: bool,
    /// Replay a scenario file.
    #[arg(long, conflicts_with_all = ["seed", "seeds", "minutes"])]
    scenario: Option<std::path::PathBuf>,
    /// Print every event.
    #[arg(long)]
    verbose: bool,
}

fn named_number(text: &str) -> Result<(String, u64), &'static str> {
    let pair = text.split_once('=').and_then(|(name, number)| Some((name.to_owned(), number.parse().ok()?)));
    pair.filter(|(name, number)| scenario::set(&mut Profile::draw(0), name, *number)).ok_or("no number of a profile")
}

fn main() -> ExitCode {
    let args = Args::parse();
    VERBOSE.store(args.verbose, Ordering::Relaxed);
    let profile = match (args.short, args.beyond) {
        _ if args.increments.is_some() => Profile::counting,
        _ if args.deployments => Profile::deployment,
        _ if args.file_copies => Profile::file_copies,
        _ if args.long_entries => Profile::long_entries,
        _ if args.priorities => Profile::priorities,
        _ if args.outages => Profile::outages,
        _ if args.forwards => Profile::forwards,
        _ if args.pair => Profile::pair,
        _ if args.slow => Profile::slow,
        _ if args.bad_clocks => Profile::bad_clocks,
        (true, false) => Profile::short,
        (true, true) => Profile::short_beyond,
        (false, true) => Profile::beyond,
        (false, false) => Profile::draw,
    };
    let first = args.seed.unwrap_or_else(fresh_seed);
    #[cfg(planted_bugs)]
    match args.bug.first() {
        _ if args.hunt => return hunt(&args, profile, first),
        Some(bug) => {
            bug.arm_everywhere();
            runs::ARMED.get_or_init(|| bug.name().to_owned());
        }
        None => {}
    }
    if let Some(path) = &args.scenario {
        return replay(path);
    }
    if args.shrink {
        return shrink_seed(profile(first), bug_name(&args));
    }
    if args.seeds.is_none() && args.minutes.is_none() && args.increments.is_none_or(|count| count == 1) {
        return one(Profile { favoured: args.favoured.unwrap_or(0), ..profile(first) });
    }
    let is_selective = !runs::ONLY.get_or_init(|| args.only).is_empty();
    println!("seeds from {first}");
    let end = args.minutes.map(|minutes| Instant::now() + Duration::from_secs(minutes * 60));
    let totals =
        run_all(Plan { first, seeds: args.seeds, end, increments: args.increments, jobs: args.jobs.max(1), profile });
    print!("{totals}");
    let gaps = if is_selective || profile(first).is_short { Vec::new() } else { totals.gaps() };
    gaps.iter().for_each(|gap| println!("SIM GAP {gap}"));
    // Repeat the failures last, because long output may be truncated to its tail.
    totals.failures.iter().for_each(|line| println!("{line}"));
    if totals.failures.is_empty() && gaps.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Maximum number of runs used to shrink one failure.
const SHRINKING_RUNS_MAX: usize = 1_000;

fn shrink_seed(profile: Profile, bug: Option<String>) -> ExitCode {
    let Some(shrunk) = shrink::shrink(profile, bug, SHRINKING_RUNS_MAX) else {
        eprintln!("nothing to shrink: the seed does not fail");
        return ExitCode::FAILURE;
    };
    eprintln!("{} faults left, after {} runs", shrunk.scenario.schedule.len(), shrunk.runs);
    print!("# {}\n{}", shrunk.line, shrunk.scenario);
    ExitCode::SUCCESS
}

#[cfg(planted_bugs)]
fn bug_name(args: &Args) -> Option<String> {
    args.bug.first().map(|bug| bug.name().to_owned())
}

#[cfg(not(planted_bugs))]
fn bug_name(_: &Args) -> Option<String> {
    None
}

fn replay(path: &std::path::Path) -> ExitCode {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) => {
            eprintln!("{}: {error}", path.display());
            return ExitCode::FAILURE;
        }
    };
    let scenario = match Scenario::parse(&text) {
        Ok(scenario) => scenario,
        Err(line) => {
            eprintln!("{}: not understood: {line}", path.display());
            return ExitCode::FAILURE;
        }
    };
    runs::SCENARIO.get_or_init(|| path.display().to_string());
    print_result(run_scheduled(scenario.profile, Some(scenario.schedule)).0)
}

fn one(profile: Profile) -> ExitCode {
    println!("{profile:?}");
    print_result(run(profile))
}

fn print_result(result: Result<runs::Summary, String>) -> ExitCode {
    match result {
        Ok(summary) => {
            println!("{summary:?}");
            ExitCode::SUCCESS
        }
        Err(line) => {
            println!("{line}");
            ExitCode::FAILURE
        }
    }
}

/// Default for the maximum number of seeds that a hunt tries for one bug (`--seeds`).
#[cfg(planted_bugs)]
const HUNTED_SEEDS: u64 = 1_000;

#[cfg(planted_bugs)]
fn hunt(args: &Args, profile: fn(u64) -> Profile, first_seed: u64) -> ExitCode {
    if let Some(bug) = args.bug.iter().find(|bug| bug.hunt().is_none()) {
        eprintln!("the hunt is not among the finders of {} in tests/sim/bugs", bug.name());
        return ExitCode::FAILURE;
    }
    let bugs = if args.bug.is_empty() { Bug::ALL } else { &args.bug };
    let targets = Vec::from_iter(bugs.iter().filter_map(|bug| Some((*bug, bug.hunt()?))));
    let range = first_seed..first_seed.saturating_add(args.seeds.unwrap_or(HUNTED_SEEDS));
    let seeds = hunt::Seeds { begins_with_known: args.known_seeds, range };
    println!("seeds from {first_seed}");
    match hunt::find_all(&targets, &seeds, profile, args.jobs.max(1)) {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

fn fresh_seed() -> u64 {
    let nanos = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |span| span.as_nanos() as u64);
    nanos ^ u64::from(std::process::id()) << 32
}
