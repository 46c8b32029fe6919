//! Measures this machine, as a node with its data in a given directory would find it.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use diagnostics::{Machine, Percentiles};
use protocol::reply::Effect;
use rustix::process::{Resource, getrlimit};
use terminal::ProgressLine;

use crate::output::report::Report;

const BLOCK_BYTES: usize = 4096;
const SYNCS_MAX: usize = 500;
const MEASURING_MAX: Duration = Duration::from_secs(5);

pub(super) fn measure(dir: &Path) -> Result<Machine, Report> {
    let sync_us = sync_latency(dir).map_err(|error| {
        Report::local(format!("cannot write a test file in {}: {error}", dir.display()), Effect::None)
            .with_hint("name an existing directory that this user may write to, on the disk that will hold the data")
    })?;
    Ok(Machine {
        sync_us: Some(sync_us),
        // A node raises its limit to the hard limit.
        open_files_max: getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX),
        memory_bytes: diagnostics::memory_limit(),
        ..Machine::of_directory(dir)
    })
}

/// Overwrites and syncs one block after another of a prepared file, as the log does.
fn sync_latency(dir: &Path) -> io::Result<Percentiles> {
    let path = dir.join(format!(".raftkv-doctor-{}", std::process::id()));
    let file = OpenOptions::new().write(true).create_new(true).open(&path)?;
    std::fs::remove_file(&path)?;
    file.write_all_at(&vec![0; SYNCS_MAX * BLOCK_BYTES], 0)?;
    file.sync_all()?;
    let (mut progress, mut times) = (ProgressLine::default(), Vec::new());
    while times.is_empty() || times.len() < SYNCS_MAX && progress.elapsed() < MEASURING_MAX {
        let start = Instant::now();
        file.write_all_at(&[1; BLOCK_BYTES], (times.len() * BLOCK_BYTES) as u64)?;
        file.sync_data()?;
        times.push(start.elapsed().as_micros() as u64);
        progress.update(|_| format!("measuring the disk: {} syncs", times.len()));
    }
    progress.clear();
    times.sort_unstable();
    Ok(Percentiles { p50: times[times.len() / 2], p99: times[times.len() * 99 / 100] })
}
