//! Follows the size of each node's buffers, so that a refusal can be judged by the buffers of its own moment.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use client::{Client, Settings};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a sample counts. It covers the way of a member's report to the leader, and of a refusal to the test.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(2);

/// The recent sizes of one node's buffers, in bytes.
#[derive(Default)]
pub struct Buffers(Mutex<Vec<(Instant, u64)>>);

impl Buffers {
    /// Samples the node at `address` until the test is over.
    pub fn follow(&self, address: &str, is_over: &AtomicBool) {
        let mut client = Client::new(Settings::new(vec![address.to_owned()])).expect("a client");
        while !is_over.load(Ordering::Relaxed) {
            // The node may be paused, down or of an older version. Its last samples then stay, as its last report does.
            let counters = client.status_of(address).map(|status| status.counters).unwrap_or_default();
            if let Some((_, bytes)) = counters.iter().find(|(name, _)| name == "memory_buffers_bytes") {
                let mut samples = self.0.lock().expect("nothing panics under the lock");
                samples.retain(|(taken, _)| taken.elapsed() < SAMPLE_LIFETIME);
                samples.push((Instant::now(), *bytes));
            }
            std::thread::park_timeout(SAMPLE_INTERVAL);
        }
    }

    /// Returns the largest recent size.
    pub fn bytes(&self) -> u64 {
        let samples = self.0.lock().expect("nothing panics under the lock");
        samples.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0)
    }
}
