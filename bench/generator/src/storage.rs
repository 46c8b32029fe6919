//! The methods of making an append durable, and the loop that times them.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use memmap2::MmapRaw;
use net::nanos;

use crate::latencies::Latencies;
use crate::machine::disk::zeroed_file;

/// The size of each test file.
const FILE_BYTES: u64 = 32 * 1024 * 1024;
/// The write sizes used to prefill a file. The size of these writes determines the size of the file's folios in the
/// page cache.
const SMALL_FILL: usize = 4 * 1024;
const LARGE_FILL: usize = 1024 * 1024;

/// How an append is made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// pwrite into a file that is also mapped, then fdatasync.
    Write,
    /// A store into the shared mapping, then msync.
    Store,
    /// pwrite with O_DIRECT and O_DSYNC.
    Direct,
}

#[derive(Clone, Copy)]
pub struct Method {
    pub name: &'static str,
    pub call: Call,
    fill: usize,
}

pub const METHODS: [Method; 5] = [
    Method { name: "pwrite + fdatasync, filled by 4 KiB", call: Call::Write, fill: SMALL_FILL },
    Method { name: "pwrite + fdatasync, filled by 1 MiB", call: Call::Write, fill: LARGE_FILL },
    Method { name: "store + msync, filled by 4 KiB", call: Call::Store, fill: SMALL_FILL },
    Method { name: "store + msync, filled by 1 MiB", call: Call::Store, fill: LARGE_FILL },
    Method { name: "O_DIRECT + O_DSYNC", call: Call::Direct, fill: LARGE_FILL },
];

/// One combination of write method and append size, with its results.
pub struct Case {
    pub method: Method,
    pub append_bytes: usize,
    file: File,
    path: PathBuf,
    map: MmapRaw,
    /// The offset of the next append.
    at: u64,
    pub latencies: Latencies,
    /// Median of each round, in microseconds.
    pub round_medians: Vec<f64>,
    pub bytes_written: u64,
}

impl Case {
    pub fn new(dir: &Path, method: Method, append_bytes: usize) -> io::Result<Case> {
        let Method { call, fill, .. } = method;
        let path = dir.join(format!("raftkv-bench-{}-{call:?}-{fill}-{append_bytes}", std::process::id()));
        // A file that exists already is not ours to overwrite or remove.
        File::create_new(&path)?;
        let filled = zeroed_file(&path, FILE_BYTES, fill);
        let file = filled.and_then(|file| match call {
            Call::Direct => {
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
            latencies: Latencies::default(),
            round_medians: Vec::new(),
            bytes_written: 0,
        })
    }

    pub fn round(&mut self, appends: u32) -> io::Result<()> {
        let mut aligned = vec![0xA5u8; self.append_bytes + 4096];
        let start = aligned.as_ptr().align_offset(4096);
        let bytes = &mut aligned[start..start + self.append_bytes];
        let mut latencies = Latencies::default();
        let written_before = bytes_written();
        for i in 0..appends {
            bytes[..4].copy_from_slice(&i.to_le_bytes());
            let begin = Instant::now();
            self.append(bytes)?;
            latencies.record(nanos(begin.elapsed()));
            self.at = (self.at + self.append_bytes as u64) % FILE_BYTES;
        }
        self.bytes_written += bytes_written().saturating_sub(written_before);
        self.round_medians.push(latencies.us(50.0));
        self.latencies.add(&latencies);
        Ok(())
    }

    /// Makes one durable append at offset `at`.
    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        match self.method.call {
            Call::Write => {
                self.file.write_all_at(bytes, self.at)?;
                self.file.sync_data()
            }
            Call::Store => {
                assert!(self.at as usize + bytes.len() <= self.map.len());
                // SAFETY: the range lies inside the mapping, and the file is fully written and private to this
                // benchmark.
                unsafe {
                    let to = self.map.as_mut_ptr().add(self.at as usize);
                    std::ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len());
                }
                self.map.flush_range(self.at as usize, bytes.len())
            }
            Call::Direct => self.file.write_all_at(bytes, self.at),
        }
    }
}

impl Drop for Case {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

fn remove(path: &Path) {
    let _ = std::fs::remove_file(path); // best effort: the file may not exist
}

/// Returns the bytes that this process has written to disk, including dirtied page cache, or 0 if the kernel does not
/// report them.
fn bytes_written() -> u64 {
    let text = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("write_bytes:"));
    line.and_then(|number| number.trim().parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_writes_its_appends_and_removes_its_file() {
        let dir = tempfile::tempdir().expect("a directory");
        for method in METHODS {
            let Ok(mut case) = Case::new(dir.path(), method, 512) else { continue };
            case.round(3).unwrap();
            assert_eq!((case.at, case.latencies.len(), case.round_medians.len()), (3 * 512, 3, 1));
            assert!(case.latencies.us(50.0) > 0.1);
            let bytes = std::fs::read(&case.path).unwrap();
            assert_eq!(bytes[512..516], 1u32.to_le_bytes(), "{}", method.name);
            assert_eq!((bytes[3 * 512 - 1], bytes[3 * 512]), (0xA5, 0));
        }
        std::fs::remove_dir(dir.path()).unwrap();
    }

    #[test]
    fn an_existing_file_with_the_same_name_is_left_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        let create = || Case::new(dir.path(), METHODS[0], 512);
        let path = create().expect("the directory is empty").path.clone();
        std::fs::write(&path, "for years").expect("a file");
        assert_eq!(create().err().map(|error| error.kind()), Some(io::ErrorKind::AlreadyExists));
        assert_eq!(std::fs::read(&path).expect("it is there"), b"for years");
    }
}
