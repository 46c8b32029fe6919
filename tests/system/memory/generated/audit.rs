//! Compares the memory of a node's process, as the kernel reports it, with the node's accounts.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// A node's figures are a moment old, and freed memory goes back to the kernel a moment later. Only an excess that
/// lasts this long counts.
const LASTING: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct Audit {
    /// The most anonymous memory that the process has had.
    pub peak: u64,
    pub largest_excess: u64,
    exceeds_since: Option<Instant>,
}

/// The metrics of a node.
pub struct Metrics(String);

impl Audit {
    /// Takes one sample. A node that is down or starting gives none.
    pub fn sample(&mut self, pid: u32, admin: &str, memory: u64) -> Result<(), String> {
        let read_accounts = || Metrics::read(admin)?.accounted();
        let before = self.exceeds_since.and_then(|_| read_accounts());
        let Some(anonymous) = anonymous_bytes(pid) else { return Ok(()) };
        self.peak = self.peak.max(anonymous);
        let Some(accounted) = read_accounts() else { return Ok(()) };
        let excess = anonymous.saturating_sub(accounted);
        self.largest_excess = self.largest_excess.max(excess);
        if excess <= slack(memory) {
            self.exceeds_since = None;
            return Ok(());
        }
        let has_lasted = self.exceeds_since.get_or_insert_with(Instant::now).elapsed() >= LASTING;
        // A node may drop its state, or restart to load a snapshot, between the measurement and the metrics. The sample
        // that fails a run must therefore exceed the accounts on both sides. Any other leaves the clock running.
        if has_lasted && before.is_some_and(|before| anonymous > before + slack(memory)) {
            return Err(format!("it has {} MiB, and accounts for {} MiB", anonymous >> 20, accounted >> 20));
        }
        Ok(())
    }
}

impl Metrics {
    pub fn read(admin: &str) -> Option<Metrics> {
        let mut stream = TcpStream::connect(admin).ok()?;
        stream.set_read_timeout(Some(LASTING)).ok()?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").ok()?;
        let mut page = String::new();
        stream.read_to_string(&mut page).ok()?;
        Some(Metrics(page))
    }

    pub fn get(&self, series: &str) -> Option<u64> {
        let value =
            self.0.lines().find_map(|line| line.strip_prefix("raftkv_")?.strip_prefix(series)?.strip_prefix(' '));
        value?.parse::<f64>().ok().map(|value| value as u64)
    }

    /// The size of the fixed account, and what is charged to the other two.
    fn accounted(&self) -> Option<u64> {
        let used = |account| self.get(&format!("memory_account_used_bytes{{account=\"{account}\"}}"));
        Some(self.get("memory_account_bytes{account=\"fixed\"}")? + used("state")? + used("clients")?)
    }
}

/// The most by which a process with this limit may exceed its accounts.
fn slack(memory: u64) -> u64 {
    (8 << 20) + memory / 64
}

pub fn anonymous_bytes(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.trim().strip_suffix(" kB"))?;
    kib.parse::<u64>().ok().map(|kib| kib << 10)
}
