//! The one-line summary of the machine's limits. Reports include it, because results depend heavily on them.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use generator::machine::{Limit, disk, wake};
use serde_json::{Value, json};

/// The duration of each of the three measurements. Including the preparation of the file, they take about a second in
/// total.
const DURATION: Duration = Duration::from_millis(200);
/// The smallest append size that `raftkv bench limits` measures.
const APPEND_BYTES: usize = 512;

/// The p50 and p99 latencies, in microseconds, of the three operations that a durable, replicated write waits for.
pub(crate) struct LimitsSummary {
    sync: [f64; 2],
    round_trip: [f64; 2],
    wake: [f64; 2],
}

/// Returns the machine's limits, or `None` if the working directory is not writable. The first call measures them with
/// a temporary file there, and must happen while no load is running.
pub(crate) fn summary() -> Option<&'static LimitsSummary> {
    static MEASURED: OnceLock<Option<LimitsSummary>> = OnceLock::new();
    MEASURED.get_or_init(|| measure(Path::new(".")).ok()).as_ref()
}

/// Formats the summary as JSON, which is null if the limits could not be measured.
pub(crate) fn as_json() -> Value {
    let Some(LimitsSummary { sync, round_trip, wake }) = summary() else { return Value::Null };
    let pair = |[p50, p99]: &[f64; 2]| json!({ "p50_us": p50, "p99_us": p99 });
    json!({ "sync": pair(sync), "round_trip": pair(round_trip), "wake": pair(wake) })
}

fn measure(dir: &Path) -> io::Result<LimitsSummary> {
    let dir = dir.join(format!("raftkv-bench-beside-{}", std::process::id()));
    std::fs::create_dir(&dir)?;
    let sync = disk::appends(&dir, DURATION, APPEND_BYTES, 1);
    std::fs::remove_dir_all(&dir)?;
    let figures = |limit: &Limit| [50.0, 99.0].map(|at| limit.latencies.us(at));
    Ok(LimitsSummary {
        sync: figures(&sync?),
        round_trip: figures(&wake::round_trip(DURATION)?),
        wake: figures(&wake::wake(DURATION)?),
    })
}

impl fmt::Display for LimitsSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LimitsSummary { sync, round_trip, wake } = self;
        write!(
            f,
            "machine limits, p50 (p99): sync of {APPEND_BYTES} B {:.0} us ({:.0}), round trip {:.0} us ({:.0}), wake-up \
             {:.0} us ({:.0})",
            sync[0], sync[1], round_trip[0], round_trip[1], wake[0], wake[1]
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_is_one_line_and_leaves_no_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let line = measure(dir.path()).expect("it can be written there").to_string();
        assert!(line.starts_with("machine limits") && !line.contains('\n') && !line.contains(" 0 us"), "{line}");
        assert!(as_json()["sync"]["p50_us"].as_f64().is_some_and(|us| us > 0.0));
        std::fs::remove_dir(dir.path()).expect("it is empty");
    }
}
