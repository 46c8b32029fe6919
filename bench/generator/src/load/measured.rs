//! The counts and latencies that a load records.

use std::collections::BTreeMap;

use super::workload::Kind;
use crate::latencies::Latencies;

/// Counts and latencies of one thread, or merged from several.
#[derive(Clone, Debug, Default)]
pub struct Measured {
    reads: Latencies,
    writes: Latencies,
    /// In an open loop, the time from when a request was due until the generator sent it. The latencies include it.
    pub lateness: Latencies,
    /// The number of reads of missing keys.
    pub missing: u64,
    /// The number of successes that arrived after the measured interval.
    late: u64,
    /// Failure counts by error message.
    pub failed: BTreeMap<String, u64>,
}

impl Measured {
    /// Records a success. A read of a missing key counts as a success.
    pub fn succeeded(&mut self, kind: Kind, latency_ns: u64, missing: bool) {
        let latencies = match kind {
            Kind::Read | Kind::Scan => &mut self.reads,
            Kind::Create | Kind::Update | Kind::ReadThenUpdate => &mut self.writes,
        };
        latencies.record(latency_ns);
        self.missing += u64::from(missing);
    }

    /// Marks the last success as arriving after the measured interval, so that it counts towards latency but not
    /// throughput.
    pub fn was_late(&mut self) {
        self.late += 1;
    }

    /// Counts all successes as on time, for a run whose measured interval was extended to the last reply.
    pub(crate) fn extend_to_last_answer(&mut self) {
        self.late = 0;
    }

    pub fn fail(&mut self, why: String, times: u64) {
        if times > 0 {
            *self.failed.entry(why).or_default() += times;
        }
    }

    pub fn add(&mut self, other: &Measured) {
        self.reads.add(&other.reads);
        self.writes.add(&other.writes);
        self.lateness.add(&other.lateness);
        self.missing += other.missing;
        self.late += other.late;
        other.failed.iter().for_each(|(why, times)| self.fail(why.clone(), *times));
    }

    /// The number of successful requests.
    pub fn completed(&self) -> u64 {
        self.reads.len() + self.writes.len()
    }

    /// The number of requests that succeeded within the measured interval.
    pub fn completed_in_time(&self) -> u64 {
        self.completed() - self.late
    }

    pub fn failures(&self) -> u64 {
        self.failed.values().sum()
    }

    /// The latencies of all successful requests.
    pub fn latencies(&self) -> Latencies {
        let mut all = self.reads.clone();
        all.add(&self.writes);
        all
    }

    /// Returns the latencies of reads (including scans) and of writes separately, if the load had both.
    pub fn apart(&self) -> Option<[(&'static str, &Latencies); 2]> {
        let both = !self.reads.is_empty() && !self.writes.is_empty();
        both.then_some([("reads", &self.reads), ("writes", &self.writes)])
    }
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
                one.succeeded(kind, 1000 * (n + 50 * part), n == 1 && part == 0);
            }
            one.fail("overload".to_owned(), 1);
            all.add(&one);
        }
        assert_eq!((all.completed(), all.failures(), all.missing), (100, 2, 1));
        assert_eq!(all.failed["overload"], 2);
        assert!((50.0..50.1).contains(&all.latencies().us(50.0)), "{}", all.latencies().us(50.0));
        assert!((100.0..100.2).contains(&all.latencies().us(100.0)), "{}", all.latencies().us(100.0));
        let [(_, reads), (_, writes)] = all.apart().expect("both");
        assert_eq!((reads.len(), writes.len()), (50, 50));
        assert!(Measured::default().apart().is_none());
    }
}
