//! The search for planted bugs (`../bugs`), which shows that the simulator can detect bugs.
//!
//! A bug counts as *found* if it makes a seed violate the invariant that is expected of it, and that seed passes
//! without the bug. A bug may violate other invariants first in some seeds. The search goes on past these, so a change
//! to the simulator can make it longer but does not make it fail.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Mutex;

use base::sabotage::{Bug, Hunt};

use crate::profile::Profile;
use crate::runs::run;
use crate::shrink::invariant;

/// Returns the first profile in which `bug` violates an invariant whose name begins with `expected`.
pub fn find(bug: Bug, expected: &str, profiles: impl Iterator<Item = Profile>) -> Result<Profile, String> {
    let mut others = BTreeSet::new();
    for profile in profiles {
        let Err(line) = bug.armed(|| run(profile.clone())) else { continue };
        if invariant(&line).starts_with(expected) {
            check_passes(&profile).map_err(|line| format!("a seed also fails without {}: {line}", bug.name()))?;
            bug.record_found();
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

/// The seeds that a hunt tries for each bug.
pub struct Seeds {
    /// Whether it begins with the seed in the bug's table, which has found the bug before.
    pub begins_with_known: bool,
    pub range: Range<u64>,
}

/// Searches for each target on `jobs` threads, and prints the results. Returns whether all were found.
pub fn find_all(targets: &[(Bug, Hunt)], seeds: &Seeds, profile: fn(u64) -> Profile, jobs: u64) -> bool {
    let queue = Mutex::new(targets.iter());
    let next = || queue.lock().expect("nothing panics under the lock").next();
    let count_missed = || {
        let mut missed = 0;
        while let Some((bug, hunt)) = next() {
            let known = seeds.begins_with_known.then_some(hunt.seed);
            let others = seeds.range.clone().filter(|seed| Some(*seed) != known);
            let mut tried = 0;
            let profiles = known.into_iter().chain(others).map(profile).inspect(|_| tried += 1);
            match find(*bug, hunt.invariant, profiles) {
                Ok(Profile { seed, .. }) => println!("seed {seed} finds {}, after {} others", bug.name(), tried - 1),
                Err(line) => {
                    println!("SIM FAIL {line}");
                    missed += 1;
                }
            }
        }
        missed
    };
    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..jobs).map(|_| scope.spawn(count_missed)));
        threads.into_iter().all(|thread| thread.join().expect("a seed's panic is caught") == 0)
    })
}
