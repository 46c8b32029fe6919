//! The search for planted bugs (`sabotage.rs`), which shows that the simulator can detect bugs.
//!
//! A bug counts as *found* if it makes a seed violate the invariant that is expected of it, and that seed passes
//! without the bug. A bug may violate other invariants first in some seeds. The search goes on past these, so a change
//! to the simulator can make it longer but does not make it fail.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Mutex;

use base::sabotage::{self, Bug};

use crate::profile::Profile;
use crate::runs::run;
use crate::shrink::invariant;

/// A line of `bugs.txt`: a bug that the simulator must find without a tailored profile.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    pub bug: Bug,
    /// The beginning of the name of the invariant that the bug violates.
    pub invariant: &'static str,
    /// Whether the gate searches for the bug, in addition to `.ci/search MINUTES bugs`.
    pub is_in_gate: bool,
}

/// Returns the lines of `bugs.txt`.
pub fn targets() -> Vec<Target> {
    let lines = include_str!("../bugs.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| parse_target(line).unwrap_or_else(|| panic!("bugs.txt: not understood: {line}"))).collect()
}

fn parse_target(line: &'static str) -> Option<Target> {
    let (check, rest) = line.split_once(' ')?;
    let (name, invariant) = rest.split_once(' ')?;
    let is_in_gate = match check {
        "gate" => true,
        "long" => false,
        _ => return None,
    };
    Some(Target { bug: Bug::named(name)?, invariant: invariant.trim_start(), is_in_gate })
}

/// Returns the first profile in which `bug` violates an invariant whose name begins with `expected`.
pub fn find(bug: Bug, expected: &str, profiles: impl Iterator<Item = Profile>) -> Result<Profile, String> {
    let mut others = BTreeSet::new();
    for profile in profiles {
        let Err(line) = with(bug, || run(profile.clone())) else { continue };
        if invariant(&line).starts_with(expected) {
            check_passes(&profile).map_err(|line| format!("a seed also fails without {}: {line}", bug.name()))?;
            return Ok(profile);
        }
        others.insert(invariant(&line).to_owned());
    }
    Err(format!("{} violates {expected:?} in no seed; it violates {others:?}", bug.name()))
}

/// Runs a profile without a bug. Most bugs are found by the same few seeds, so each profile is run only once.
fn check_passes(profile: &Profile) -> Result<(), String> {
    static TAKEN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let is_new = TAKEN.lock().expect("nothing panics under the lock").insert(format!("{profile:?}"));
    if is_new {
        run(profile.clone())?;
    }
    Ok(())
}

/// Searches `seeds` for each target on `jobs` threads, and prints the results. Returns whether all were found.
pub fn find_all(targets: &[Target], seeds: &Range<u64>, profile: fn(u64) -> Profile, jobs: u64) -> bool {
    let queue = Mutex::new(targets.iter());
    let next = || queue.lock().expect("nothing panics under the lock").next();
    let is_missed = |target: &&Target| {
        let found = find(target.bug, target.invariant, seeds.clone().map(profile));
        match &found {
            Ok(Profile { seed, .. }) => {
                println!("seed {seed} finds {}, after {} others", target.bug.name(), seed - seeds.start);
            }
            Err(line) => println!("SIM FAIL {line}"),
        }
        found.is_err()
    };
    let count_missed = || std::iter::from_fn(next).filter(is_missed).count();
    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..jobs).map(|_| scope.spawn(count_missed)));
        threads.into_iter().all(|thread| thread.join().expect("a seed's panic is caught") == 0)
    })
}

/// Enables a planted bug in all threads.
pub fn arm_everywhere(bug: Bug) {
    sabotage::arm_everywhere(bug);
    in_client(bug).into_iter().for_each(client::sabotage::arm_everywhere);
}

/// Returns the matching bug in the client crate, which has its own list of bugs because it does not depend on the engine.
fn in_client(bug: Bug) -> Option<client::sabotage::Bug> {
    match bug {
        Bug::UncertainIsDefinite => Some(client::sabotage::Bug::UncertainIsDefinite),
        Bug::KeepAliveWaits => Some(client::sabotage::Bug::KeepAliveWaits),
        _ => None,
    }
}

/// Calls `run` with a planted bug enabled in this thread.
pub fn with<T>(bug: Bug, run: impl FnOnce() -> T) -> T {
    sabotage::arm(Some(bug));
    client::sabotage::arm(in_client(bug));
    let result = run();
    sabotage::arm(None);
    client::sabotage::arm(None);
    result
}
