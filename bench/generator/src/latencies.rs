//! The histogram in which all latencies are recorded.

use hdrhistogram::Histogram;
use serde_json::Value;

/// Nanoseconds with three significant digits. Latencies above an hour count as one hour.
#[derive(Clone, Debug)]
pub struct Latencies(Histogram<u64>);

/// The reported percentiles; 100 is the maximum.
pub const PERCENTILES: [f64; 6] = [50.0, 90.0, 99.0, 99.9, 99.99, 100.0];
const HOUR_NS: u64 = 3_600_000_000_000;

impl Latencies {
    pub fn record(&mut self, nanoseconds: u64) {
        self.0.saturating_record(nanoseconds);
    }

    pub fn add(&mut self, other: &Latencies) {
        self.0.add(&other.0).expect("histograms of the same shape add up");
    }

    pub fn len(&self) -> u64 {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a percentile in microseconds.
    pub fn us(&self, percentile: f64) -> f64 {
        self.0.value_at_percentile(percentile) as f64 / 1e3
    }

    pub fn ms(&self, percentile: f64) -> f64 {
        self.us(percentile) / 1e3
    }

    /// Returns the count, and the percentiles in microseconds.
    pub fn json(&self) -> Value {
        let mut object: Value = PERCENTILES.iter().map(|at| (format!("p{at}"), self.us(*at))).collect();
        object["count"] = self.len().into();
        object
    }
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies(Histogram::new_with_bounds(1, HOUR_NS, 3).expect("the bounds are in order"))
    }
}

/// Returns a percentile's label, such as `p50` or `max`.
pub fn percentile_name(percentile: f64) -> String {
    match percentile == 100.0 {
        true => "max".to_owned(),
        false => format!("p{percentile}"),
    }
}
