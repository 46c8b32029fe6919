//! Steal time: the time that a virtual machine's CPUs wait while the host runs other guests. High steal time
//! invalidates a run.

/// A run counts as disturbed if steal time exceeds this percentage. Thread wake-ups alone cause 1 to 2 %.
pub const DISTURBED_PERCENT: f64 = 5.0;
/// The fewest clock ticks from which a percentage is computed. With fewer ticks, a single tick would be more than 1 %.
const TICKS_MIN: u64 = 100;
/// The steal percentage is steal time divided by busy CPU time, but the divisor is at least the elapsed time of this
/// many CPUs. Without that minimum, a light load would look disturbed: it has little busy time, and its wake-ups cause
/// some steal time. Dividing by the time of all CPUs instead would hide disturbances, because idle CPUs have no steal
/// time.
const PROCESSORS_MIN: u64 = 2;

/// Clock ticks of all CPUs since boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticks {
    stolen: u64,
    idle: u64,
    all: u64,
    processors: u64,
}

impl Ticks {
    /// Reads the current ticks, or returns `None` if the system does not report them.
    pub fn now() -> Option<Ticks> {
        Ticks::of(&std::fs::read_to_string("/proc/stat").ok()?)
    }

    /// Parses `/proc/stat`. Steal time is the eighth field. The two guest-time fields after it are skipped, because the
    /// user and nice fields already include them.
    fn of(stat: &str) -> Option<Ticks> {
        let fields = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().take(8);
        let fields: Vec<u64> = fields.map(|field| field.parse().ok()).collect::<Option<_>>()?;
        let [_, _, _, idle, awaiting_disks, _, _, stolen] = fields[..] else { return None };
        Some(Ticks {
            stolen,
            idle: idle.saturating_add(awaiting_disks),
            all: fields.into_iter().fold(0, u64::saturating_add),
            processors: stat.lines().skip(1).filter(|line| line.starts_with("cpu")).count() as u64,
        })
    }

    /// Returns the steal time since `before` as a percentage, or `None` if the interval is too short.
    pub(crate) fn percent_since(self, before: Ticks) -> Option<f64> {
        let (stolen, all) = (self.stolen.checked_sub(before.stolen)?, self.all.checked_sub(before.all)?);
        let busy = all.saturating_sub(self.idle.saturating_sub(before.idle));
        let counted = busy.max(all.saturating_mul(PROCESSORS_MIN) / self.processors.max(PROCESSORS_MIN));
        (counted >= TICKS_MIN).then(|| 100.0 * stolen as f64 / counted as f64)
    }
}

/// Returns a warning for the report if any of the runs with these percentages was disturbed.
pub fn warning(percents: &[f64]) -> Option<String> {
    let disturbed = percents.iter().filter(|percent| **percent > DISTURBED_PERCENT).count();
    let most = percents.iter().copied().fold(0.0, f64::max);
    let runs = percents.len();
    (disturbed > 0).then(|| format!("the host disturbed {disturbed} of {runs} runs: steal time was up to {most:.0} %"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_of_guests_are_not_counted_twice() {
        let ticks = |stat| Ticks::of(stat).expect("ticks");
        let before = ticks("cpu  10 1 10 10 1 1 1 6 9 9\ncpu0 1 1 1 1 1 1 1 1 1 1");
        assert_eq!(ticks("cpu  70 1 50 60 1 1 1 56 50 50").percent_since(before), Some(25.0));
        assert_eq!(ticks("cpu  20 1 10 10 1 1 1 16 9 9").percent_since(before), None, "too short");
        assert_eq!(ticks("cpu  900 1 10 10 1 1 1 5 9 9").percent_since(before), None, "a counter went back");
        for unknown in ["", "cpu  1 2 3 4", "cpu  1 2 3 4 5 6 7 x", "cpu0 1 2 3 4 5 6 7 8"] {
            assert_eq!(Ticks::of(unknown), None, "{unknown}");
        }
    }

    #[test]
    fn idle_processors_do_not_dilute_steal_time() {
        let of_32 = |line: &str| Ticks::of(&(line.to_owned() + &"\ncpu0 0".repeat(32))).expect("ticks");
        let percent = |line| of_32(line).percent_since(of_32("cpu  0 0 0 0 0 0 0 0"));
        assert_eq!(percent("cpu  280 0 0 2700 100 0 0 120"), Some(30.0), "four are busy");
        assert_eq!(percent("cpu  16 0 0 3180 0 0 0 4"), Some(2.0), "hardly one is");
    }

    #[test]
    fn only_disturbed_runs_are_warned_of() {
        let runs = [f64::NAN, 5.0, 31.0, 6.0];
        assert_eq!(warning(&runs[..2]), None);
        assert_eq!(warning(&runs).as_deref(), Some("the host disturbed 2 of 4 runs: steal time was up to 31 %"));
    }
}
