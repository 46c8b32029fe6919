//! `raftkv bench storage`: measures the latency of a synced append, and the bytes that the kernel writes for it, for each write
//! method. The methods alternate in rounds, so that drift in the machine's speed affects all of them equally.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use hdrhistogram::Histogram;
use memmap2::MmapRaw;

use crate::machine;

/// The size of each test file.
const FILE_BYTES: u64 = 32 * 1024 * 1024;
/// The write sizes used to prefill a file. The size of these writes determines the size of the file's folios in the page cache.
const SMALL_FILL: usize = 4 * 1024;
const LARGE_FILL: usize = 1024 * 1024;
const APPEND_BYTES: [usize; 2] = [512, 4096];

#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Directory on the disk to measure; files of 32 MiB are written there and removed.
    #[arg(long, default_value = ".")]
    pub dir: PathBuf,
    /// Number of rounds; each round measures every write method.
    #[arg(long, default_value_t = 10)]
    pub rounds: u32,
    /// Synced appends per method and round.
    #[arg(long, default_value_t = 300)]
    pub appends: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    /// pwrite into a file that is also mapped, then fdatasync.
    Write { fill: usize },
    /// A store into the shared mapping, then msync.
    Store { fill: usize },
    /// pwrite with O_DIRECT and O_DSYNC.
    Direct,
}

const METHODS: [Method; 5] = [
    Method::Write { fill: SMALL_FILL },
    Method::Write { fill: LARGE_FILL },
    Method::Store { fill: SMALL_FILL },
    Method::Store { fill: LARGE_FILL },
    Method::Direct,
];

/// One combination of write method and append size, with its results.
struct Case {
    method: Method,
    append_bytes: usize,
    file: File,
    path: PathBuf,
    map: MmapRaw,
    /// The offset of the next append.
    at: u64,
    nanoseconds: Histogram<u64>,
    /// Median of each round, in nanoseconds.
    round_medians: Vec<u64>,
    bytes_written: u64,
}

/// Runs the benchmark, prints the report and removes its files.
pub fn run(args: &Args, in_json: bool) -> io::Result<()> {
    let mut cases = Vec::new();
    for append_bytes in APPEND_BYTES {
        for method in METHODS {
            match Case::new(&args.dir, method, append_bytes) {
                Ok(case) => cases.push(case),
                Err(error) if method == Method::Direct => eprintln!("{}: left out, {error}", method.name()),
                Err(error) => return Err(error),
            }
        }
    }
    for _ in 0..args.rounds {
        for case in &mut cases {
            case.round(args.appends)?;
        }
    }
    crate::print_report(in_json, || json(&cases, args), || table(&cases, args));
    Ok(())
}

impl Case {
    fn new(dir: &Path, method: Method, append_bytes: usize) -> io::Result<Case> {
        let path = dir.join(format!("raftkv-bench-{}-{}-{append_bytes}", std::process::id(), method.file_name()));
        let filled = fill(&path, method.fill());
        let file = filled.and_then(|file| match method {
            Method::Direct => {
                OpenOptions::new().read(true).write(true).custom_flags(libc::O_DIRECT | libc::O_DSYNC).open(&path)
            }
            _ => Ok(file),
        });
        let mapped = file.and_then(|file| Ok((memmap2::MmapOptions::new().map_raw(&file)?, file)));
        let (map, file) = mapped.inspect_err(|_| remove(&path))?;
        Ok(Case {
            method,
            append_bytes,
            file,
            path,
            map,
            at: 0,
            nanoseconds: histogram(),
            round_medians: Vec::new(),
            bytes_written: 0,
        })
    }

    fn round(&mut self, appends: u32) -> io::Result<()> {
        let mut aligned = vec![0xA5u8; self.append_bytes + 4096];
        let start = aligned.as_ptr().align_offset(4096);
        let bytes = &mut aligned[start..start + self.append_bytes];
        let mut nanoseconds = histogram();
        let written_before = bytes_written();
        for i in 0..appends {
            bytes[..4].copy_from_slice(&i.to_le_bytes());
            let begin = Instant::now();
            self.append(bytes)?;
            nanoseconds.saturating_record(begin.elapsed().as_nanos() as u64);
            self.at = (self.at + self.append_bytes as u64) % FILE_BYTES;
        }
        self.bytes_written += bytes_written().saturating_sub(written_before);
        self.round_medians.push(nanoseconds.value_at_quantile(0.5));
        self.nanoseconds.add(&nanoseconds).expect("same precision");
        Ok(())
    }

    /// Makes one durable append at offset `at`.
    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        match self.method {
            Method::Write { .. } => {
                self.file.write_all_at(bytes, self.at)?;
                self.file.sync_data()
            }
            Method::Store { .. } => {
                assert!(self.at as usize + bytes.len() <= self.map.len());
                // SAFETY: the range lies inside the mapping, and the file is fully written and private to this benchmark.
                unsafe {
                    let to = self.map.as_mut_ptr().add(self.at as usize);
                    std::ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len());
                }
                self.map.flush_range(self.at as usize, bytes.len())
            }
            Method::Direct => self.file.write_all_at(bytes, self.at),
        }
    }

    fn bytes_per_sync(&self) -> u64 {
        self.bytes_written / self.nanoseconds.len().max(1)
    }

    fn microseconds(&self, quantile: f64) -> f64 {
        self.nanoseconds.value_at_quantile(quantile) as f64 / 1000.0
    }

    fn round_median_range(&self) -> (f64, f64) {
        let medians = self.round_medians.iter().map(|ns| *ns as f64 / 1000.0);
        medians.fold((f64::MAX, 0.0), |(low, high), us| (low.min(us), high.max(us)))
    }
}

impl Drop for Case {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

impl Method {
    fn fill(self) -> usize {
        match self {
            Method::Write { fill } | Method::Store { fill } => fill,
            Method::Direct => LARGE_FILL,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Method::Write { fill: SMALL_FILL } => "pwrite + fdatasync, filled by 4 KiB",
            Method::Write { .. } => "pwrite + fdatasync, filled by 1 MiB",
            Method::Store { fill: SMALL_FILL } => "store + msync, filled by 4 KiB",
            Method::Store { .. } => "store + msync, filled by 1 MiB",
            Method::Direct => "O_DIRECT + O_DSYNC",
        }
    }

    fn file_name(self) -> String {
        let kind = match self {
            Method::Write { .. } => "write",
            Method::Store { .. } => "store",
            Method::Direct => "direct",
        };
        format!("{kind}-{}", self.fill())
    }
}

/// Creates a histogram of nanoseconds up to a minute, with three significant digits.
fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 60_000_000_000, 3).expect("these bounds are allowed")
}

/// Creates a zero-filled file with writes of `piece` bytes, and syncs it.
fn fill(path: &Path, piece: usize) -> io::Result<File> {
    let file = OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
    crate::scratch::fill_with_zeroes(&file, FILE_BYTES, piece)?;
    Ok(file)
}

fn remove(path: &Path) {
    let _ = std::fs::remove_file(path); // best effort: the file may not exist
}

/// Returns the bytes that this process has written to disk, including dirtied page cache, or 0 if the kernel does not report them.
fn bytes_written() -> u64 {
    let text = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("write_bytes:"));
    line.and_then(|number| number.trim().parse().ok()).unwrap_or(0)
}

fn table(cases: &[Case], args: &Args) -> String {
    let mut text =
        format!("{}; {} rounds of {} synced appends\n\n", machine::description(&args.dir), args.rounds, args.appends);
    text +=
        "bytes  method                                 p50 us  rounds' p50      p99 us  p99.9 us  written per sync\n";
    for case in cases {
        let (low, high) = case.round_median_range();
        text += &format!(
            "{:>5}  {:<36}  {:>7.1}  {:>6.1}..{:<7.1} {:>7.1}  {:>8.1}  {:>16}\n",
            case.append_bytes,
            case.method.name(),
            case.microseconds(0.5),
            low,
            high,
            case.microseconds(0.99),
            case.microseconds(0.999),
            case.bytes_per_sync()
        );
    }
    text
}

fn json(cases: &[Case], args: &Args) -> serde_json::Value {
    let results: Vec<serde_json::Value> = cases
        .iter()
        .map(|case| {
            let (low, high) = case.round_median_range();
            serde_json::json!({
                "way": case.method.name(),
                "append_bytes": case.append_bytes,
                "p50_us": case.microseconds(0.5),
                "p50_us_lowest_round": low,
                "p50_us_highest_round": high,
                "p99_us": case.microseconds(0.99),
                "p99_9_us": case.microseconds(0.999),
                "bytes_written_per_sync": case.bytes_per_sync(),
            })
        })
        .collect();
    serde_json::json!({
        "machine": machine::description(&args.dir),
        "rounds": args.rounds,
        "appends_per_round": args.appends,
        "results": results,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_writes_its_appends_and_removes_its_file() {
        let dir = std::env::temp_dir().join(format!("raftkv-bench-test-{}", std::process::id()));
        std::fs::create_dir(&dir).unwrap();
        for method in METHODS {
            let Ok(mut case) = Case::new(&dir, method, 512) else { continue };
            case.round(3).unwrap();
            assert_eq!((case.at, case.nanoseconds.len(), case.round_medians.len()), (3 * 512, 3, 1));
            assert!(case.microseconds(0.5) > 0.1);
            let bytes = std::fs::read(&case.path).unwrap();
            assert_eq!(bytes[512..516], 1u32.to_le_bytes(), "{}", method.name());
            assert_eq!((bytes[3 * 512 - 1], bytes[3 * 512]), (0xA5, 0));
        }
        std::fs::remove_dir(&dir).unwrap();
    }
}
