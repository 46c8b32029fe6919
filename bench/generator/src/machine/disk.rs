//! Disk limits: the latency of synced appends with one or several writers, their write amplification, and sequential
//! bandwidth.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use net::nanos;
use serde_json::json;

use super::Limit;
use super::process;
use crate::latencies::Latencies;
use crate::threads;

/// The size of each file. Files are prefilled one page at a time, like the servers' log.
const FILE_BYTES: u64 = 32 * 1024 * 1024;
const PIECE_BYTES: usize = 4096;
const APPENDS: [usize; 2] = [512, 4096];
const WRITERS: usize = 3;
const SEQUENTIAL: [usize; 2] = [64 * 1024, 1024 * 1024];

/// Runs all disk measurements on files in `dir`.
pub fn measure(dir: &Path, duration: Duration) -> io::Result<Vec<Limit>> {
    let mut limits = Vec::new();
    for writers in [1, WRITERS] {
        for bytes in APPENDS {
            limits.push(appends(dir, duration, bytes, writers)?);
        }
    }
    for bytes in SEQUENTIAL {
        limits.push(sequential(dir, duration, bytes)?);
    }
    Ok(limits)
}

/// Measures synced appends from `writers` threads, each with its own file.
pub fn appends(dir: &Path, duration: Duration, bytes: usize, writers: usize) -> io::Result<Limit> {
    let file = |writer| zeroed_file(&dir.join(format!("append-{writer}")), FILE_BYTES, PIECE_BYTES);
    let files: Vec<File> = (0..writers).map(file).collect::<io::Result<_>>()?;
    let device = process::device_of_directory(dir)?;
    let before = process::disk(device);
    let mut latencies = Latencies::default();
    for of_writer in threads::in_parallel(writers, |writer| append(&files[writer], bytes, duration))? {
        latencies.add(&of_writer);
    }
    let written = before.zip(process::disk(device));
    let per_sync = |now: u64, before: u64| now.saturating_sub(before) as f64 / latencies.len().max(1) as f64;
    let flushes = written.map(|(before, now)| per_sync(now.0, before.0));
    let disk_bytes = written.map(|(before, now)| per_sync(now.1, before.1));
    let amplification = |disk_bytes: f64| disk_bytes / bytes as f64;
    let note = flushes.zip(disk_bytes).map(|(flushes, disk)| {
        format!("{disk:.0} B written ({:.1}x), {flushes:.2} flushes per sync; whole machine", amplification(disk))
    });
    let numbers = json!({
        "append_bytes": bytes,
        "writers": writers,
        "disk_bytes_per_sync": disk_bytes,
        "flushes_per_sync": flushes,
        "write_amplification": disk_bytes.map(amplification),
    });
    let company = if writers == 1 { "alone".to_owned() } else { format!("{writers} at once") };
    Ok(Limit { name: format!("pwrite {bytes} B + fdatasync, {company}"), latencies, note, numbers })
}

fn append(file: &File, bytes: usize, duration: Duration) -> io::Result<Latencies> {
    let mut latencies = Latencies::default();
    let (piece, end) = (vec![0xA5; bytes], Instant::now() + duration);
    let mut at = 0;
    while Instant::now() < end {
        let begin = Instant::now();
        file.write_all_at(&piece, at)?;
        file.sync_data()?;
        latencies.record(nanos(begin.elapsed()));
        at = (at + bytes as u64) % (FILE_BYTES - bytes as u64);
    }
    Ok(latencies)
}

/// Measures the bandwidth of large writes, each followed by a sync.
fn sequential(dir: &Path, duration: Duration, bytes: usize) -> io::Result<Limit> {
    let file = zeroed_file(&dir.join("sequential"), FILE_BYTES, PIECE_BYTES)?;
    let begin = Instant::now();
    let latencies = append(&file, bytes, duration)?;
    let per_second = latencies.len() as f64 * bytes as f64 / begin.elapsed().as_secs_f64();
    let numbers = json!({ "append_bytes": bytes, "bytes_per_second": per_second });
    let note = Some(format!("{:.0} MB/s", per_second / 1e6));
    Ok(Limit { name: format!("pwrite {} KiB + fdatasync", bytes / 1024), latencies, note, numbers })
}

/// Creates a file of `bytes` zeroes, written `piece` bytes at a time, and syncs it.
pub(crate) fn zeroed_file(path: &Path, bytes: u64, piece: usize) -> io::Result<File> {
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
    let zeroes = vec![0; piece];
    (0..bytes).step_by(piece).try_for_each(|offset| file.write_all_at(&zeroes, offset))?;
    file.sync_all()?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_are_timed_and_counted() {
        let dir = tempfile::tempdir().expect("a directory");
        let limit = appends(dir.path(), Duration::from_millis(50), 512, 2).expect("it can be measured");
        let latencies = limit.latencies;
        assert!(!latencies.is_empty() && latencies.us(0.0) > 0.1, "{} of {}", limit.name, latencies.len());
        let bandwidth = sequential(dir.path(), Duration::from_millis(50), 64 * 1024).expect("it can be measured");
        assert!(bandwidth.numbers["bytes_per_second"].as_f64() > Some(0.0));
    }
}
