//! Compresses rotated files in a separate thread, because a large file takes a second and must not delay logging.
//!
//! The compressed file is completed and synced before it is renamed to its final name. The original is removed after that rename has been
//! synced. If a crash or power failure interrupts a compression, the compression is repeated.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use flate2::Compression;
use flate2::write::GzEncoder;

use super::fatal::write_stderr;
use super::rotated::Rotated;
use super::{BACKGROUND, COUNTERS};
use crate::background::Task;

pub(super) struct Compressor {
    rotated: Rotated,
    /// The thread of the latest compression run. Only one run is active at a time, and it compresses all the files that it finds.
    running: Option<JoinHandle<()>>,
    /// Whether a file was rotated since the latest run started.
    again: bool,
}

impl Compressor {
    pub(super) fn new(rotated: Rotated) -> Compressor {
        Compressor { rotated, running: None, again: false }
    }

    /// Requests a run, because there may be new files to compress.
    pub(super) fn start(&mut self) {
        self.again = true;
        self.tick();
    }

    /// Starts a run if one was requested and none is active.
    pub(super) fn tick(&mut self) {
        if !self.again || self.running.as_ref().is_some_and(|running| !running.is_finished()) {
            return;
        }
        self.again = false;
        let rotated = self.rotated.clone();
        let started = std::thread::Builder::new().name("log-gz".to_owned()).spawn(move || compress_all(&rotated));
        match started {
            Ok(running) => self.running = Some(running),
            Err(error) => failed(Path::new("(no thread)"), &error),
        }
    }
}

fn compress_all(rotated: &Rotated) {
    let files = match rotated.list() {
        Ok(files) => files,
        Err(error) => return failed(Path::new("(list of files)"), &error),
    };
    let failures = BACKGROUND.failures(Task::CompressServerLog);
    for file in files.iter().filter(|file| !file.is_compressed) {
        match compress(&file.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => failed(&file.path, &error),
            _ => {} // a missing file has been pruned
        }
    }
    if BACKGROUND.failures(Task::CompressServerLog) == failures {
        BACKGROUND.succeeded(Task::CompressServerLog);
    }
}

fn compress(path: &Path) -> io::Result<()> {
    let (part, whole) = (with_ending(path, ".gz.part"), with_ending(path, ".gz"));
    if let Err(error) = pack(path, &part).and_then(|()| fs::rename(&part, whole)) {
        let _ = fs::remove_file(&part);
        return Err(error);
    }
    sync_directory_of(path)?;
    fs::remove_file(path)
}

/// Writes a compressed copy of `path` and syncs it.
fn pack(path: &Path, copy: &Path) -> io::Result<()> {
    let mut source = BufReader::new(File::open(path)?);
    let target = notation::log_file_options().write(true).truncate(true).open(copy)?;
    // An interrupted run may have left the copy with a wider mode. Where modes cannot change, the log's own was reported.
    let _ = notation::restrict_log_file(&target);
    let mut encoder = GzEncoder::new(target, Compression::default());
    io::copy(&mut source, &mut encoder)?;
    encoder.finish()?.sync_all()
}

fn sync_directory_of(path: &Path) -> io::Result<()> {
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
    notation::sync_directory(directory)
}

fn with_ending(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    PathBuf::from(name)
}

fn failed(path: &Path, error: &io::Error) {
    COUNTERS.failures.fetch_add(1, Ordering::Relaxed);
    BACKGROUND.failed(Task::CompressServerLog, format_args!("{}: {error}", path.display()));
    write_stderr(format_args!("log: cannot compress {}: {error}", path.display()));
}
