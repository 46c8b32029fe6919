//! A run stored as a text file. The file lists every profile parameter and every fault, so it does not depend on the values that a later
//! version would draw from the seed. The tests replay `scenarios/*.txt`.
//!
//! Blank lines and lines that begin with `#` are ignored. `set NAME NUMBER` sets a profile parameter (durations in nanoseconds, true = 1).
//! `bug NAME` names the planted bug that makes the scenario fail. All other lines are faults.

use std::fmt;

use base::time::Span;

use crate::profile::Profile;
use crate::schedule::ScheduledFault;

#[derive(Clone, Debug)]
pub struct Scenario {
    pub profile: Profile,
    pub schedule: Vec<ScheduledFault>,
    pub bug: Option<String>,
}

/// A profile parameter that can be converted to and from a `u64`.
trait Number {
    fn number(&self) -> u64;
    fn set(&mut self, number: u64);
}

macro_rules! numbers {
    ($($kind:ty),*) => {$(
        impl Number for $kind {
            fn number(&self) -> u64 {
                *self as u64
            }

            fn set(&mut self, number: u64) {
                *self = number as $kind;
            }
        }
    )*};
}

numbers!(u64, u32, usize);

impl Number for bool {
    fn number(&self) -> u64 {
        u64::from(*self)
    }

    fn set(&mut self, number: u64) {
        *self = number != 0;
    }
}

impl Number for Span {
    fn number(&self) -> u64 {
        self.0
    }

    fn set(&mut self, number: u64) {
        self.0 = number;
    }
}

macro_rules! profile {
    ($($name:ident)*) => {
        /// Returns the parameters of a profile by name. Omitting a field from the macro's list is a compile error.
        pub fn numbers(profile: &Profile) -> Vec<(&'static str, u64)> {
            let Profile { $($name),* } = profile;
            vec![$((stringify!($name), $name.number())),*]
        }

        /// Sets a parameter by name. Returns false if the name is unknown.
        pub fn set(profile: &mut Profile, name: &str, number: u64) -> bool {
            match name {
                $(stringify!($name) => profile.$name.set(number),)*
                _ => return false,
            }
            true
        }
    };
}

profile! {
    seed is_short nodes clients keys think turmoil delay reorder loss duplicates stragglers sync slow_sync fault_every kills power_cuts
    all_at_once partitions pauses resets chases clock_jumps failed_syncs hung_disks full_disks rot misdirected wipes
    reverts drills file_copies slice frozen_leaders slow_nodes slow_disk link_rate link_delay slow_burst spares_leader leader_dies preferred
    old_disks early_harm beyond drift_ppm bulk_step segment_bytes snapshot_log_bytes value_bytes view_bytes tail_bytes uncommitted_bytes append_bytes
    inflight_messages credits timeout copies abandons sleeper increments founders changes ends users history redis etcd clock_stall read_leases
    scarce_memory defragments late_renewals ballast deploys favoured large_requests outages forwards pair single_failures
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(bug) = &self.bug {
            writeln!(f, "bug {bug}")?;
        }
        numbers(&self.profile).iter().try_for_each(|(name, number)| writeln!(f, "set {name} {number}"))?;
        self.schedule.iter().try_for_each(|fault| writeln!(f, "{fault}"))
    }
}

impl Scenario {
    /// Parses the format that `Display` writes. The error is the first invalid line.
    pub fn parse(text: &str) -> Result<Self, String> {
        // Features that older files do not mention are disabled.
        let profile = Profile {
            reverts: false,
            drills: false,
            ends: false,
            late_renewals: false,
            ballast: false,
            users: false,
            history: false,
            scarce_memory: false,
            defragments: false,
            redis: false,
            etcd: false,
            clock_stall: Span::ZERO,
            read_leases: false,
            ..Profile::draw(0)
        };
        let mut scenario = Scenario { profile, schedule: Vec::new(), bug: None };
        for line in text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#')) {
            let words: Vec<&str> = line.split_whitespace().collect();
            match words[..] {
                ["bug", name] => scenario.bug = Some(name.to_owned()),
                ["set", name, number] => {
                    let number = number.parse().map_err(|_| line.to_owned())?;
                    if !set(&mut scenario.profile, name, number) {
                        return Err(line.to_owned());
                    }
                }
                _ => scenario.schedule.push(ScheduledFault::parse(line).ok_or(line)?),
            }
        }
        Ok(scenario)
    }
}
