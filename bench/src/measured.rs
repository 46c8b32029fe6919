//! The counts and latencies that a load records.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;

use crate::workload::Kind;

/// Latencies above an hour count as one hour.
const HIGHEST_NS: u64 = 3_600_000_000_000;

/// Counts and latencies of one thread, or merged from several.
#[derive(Clone, Debug)]
pub struct Measured {
    reads: Histogram<u64>,
    writes: Histogram<u64>,
    missing: u64,
    /// The number of successes that arrived after the measured interval.
    late: u64,
    /// Failure counts by error message.
    failed: BTreeMap<String, u64>,
}

impl Default for Measured {
    fn default() -> Self {
        Self { reads: histogram(), writes: histogram(), missing: 0, late: 0, failed: BTreeMap::new() }
    }
}

impl Measured {
    /// Records a success. A read of a missing key counts as a success.
    pub fn succeeded(&mut self, kind: Kind, latency: Duration, missing: bool) {
        let latencies = match kind {
            Kind::Read | Kind::Scan => &mut self.reads,
            Kind::Create | Kind::Update | Kind::ReadThenUpdate => &mut self.writes,
        };
        latencies.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
        self.missing += u64::from(missing);
    }

    /// Marks the last success as arriving after the measured interval, so that it counts towards latency but not throughput.
    pub fn was_late(&mut self) {
        self.late += 1;
    }

    /// Counts all successes as on time, for a run whose measured interval was extended to the last reply.
    pub(crate) fn extend_to_last_answer(&mut self) {
        self.late = 0;
    }

    pub fn failed(&mut self, why: String) {
        self.failed_times(why, 1);
    }

    /// Records `times` failures with the same message.
    pub fn failed_times(&mut self, why: String, times: u64) {
        if times > 0 {
            *self.failed.entry(why).or_default() += times;
        }
    }

    pub fn add(&mut self, other: &Measured) {
        self.reads.add(&other.reads).expect("histograms of the same shape add up");
        self.writes.add(&other.writes).expect("histograms of the same shape add up");
        self.missing += other.missing;
        self.late += other.late;
        other.failed.iter().for_each(|(why, count)| self.failed_times(why.clone(), *count));
    }

    /// The number of successful requests.
    pub fn completed(&self) -> u64 {
        self.reads.len() + self.writes.len()
    }

    /// The number of requests that succeeded within the measured interval.
    pub fn completed_in_time(&self) -> u64 {
        self.completed() - self.late
    }

    /// The number of reads of missing keys.
    pub fn missing(&self) -> u64 {
        self.missing
    }

    pub fn failures(&self) -> u64 {
        self.failed.values().sum()
    }

    /// Failure counts by error message.
    pub fn failures_by_name(&self) -> &BTreeMap<String, u64> {
        &self.failed
    }

    /// The latencies of all successful requests, in nanoseconds.
    pub fn latencies(&self) -> Histogram<u64> {
        let mut all = self.reads.clone();
        all.add(&self.writes).expect("histograms of the same shape add up");
        all
    }

    /// Returns the latencies of reads (including scans) and of writes separately, if the load had both.
    pub fn apart(&self) -> Option<[(&'static str, &Histogram<u64>); 2]> {
        let both = !self.reads.is_empty() && !self.writes.is_empty();
        both.then_some([("reads", &self.reads), ("writes", &self.writes)])
    }

    /// A percentile of all latencies, in microseconds.
    pub fn percentile_us(&self, percentile: f64) -> f64 {
        percentile_us(&self.latencies(), percentile)
    }
}

/// Creates a histogram of nanoseconds up to an hour, with three significant digits.
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, HIGHEST_NS, 3).expect("the bounds are in order")
}

/// A percentile in microseconds.
pub(crate) fn percentile_us(latencies: &Histogram<u64>, percentile: f64) -> f64 {
    latencies.value_at_percentile(percentile) as f64 / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_add_up() {
        let mut all = Measured::default();
        for part in 0..2 {
            let mut one = Measured::default();
            for n in 1..=50_u64 {
                let kind = if part == 0 { Kind::Read } else { Kind::Update };
                one.succeeded(kind, Duration::from_micros(n + 50 * part), n == 1 && part == 0);
            }
            one.failed("overload".to_owned());
            all.add(&one);
        }
        assert_eq!((all.completed(), all.failures(), all.missing()), (100, 2, 1));
        assert_eq!(all.failures_by_name()["overload"], 2);
        assert!((50.0..50.1).contains(&all.percentile_us(50.0)), "{}", all.percentile_us(50.0));
        assert!((100.0..100.2).contains(&all.percentile_us(100.0)), "{}", all.percentile_us(100.0));
        let [(_, reads), (_, writes)] = all.apart().expect("both");
        assert_eq!((reads.len(), writes.len()), (50, 50));
        assert!(Measured::default().apart().is_none());
    }
}
