//! Records of acknowledged writes that may have been lost (C-281).
//!
//! A line in the server log is easily missed, so each loss also gets a file `loss-CAUSE-INDEX.txt` with one sentence.
//! The node reports the loss in its status until the operator removes that file. Earlier versions ignore the files,
//! and they stay when the node gets a new disk id or a new cluster.

use std::io;
use std::path::{Path, PathBuf};

use base::disk::Disk;
use protocol::Index;

const PREFIX: &str = "loss-";
const SUFFIX: &str = ".txt";
/// The part of a file that is read.
const TEXT_BYTES_MAX: u64 = 1024;
/// The number of files that are read. It bounds the size of a status.
const RECORDS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The node was started from a live copy (C-225).
    Copy,
    /// A new cluster was forced from a damaged log (C-202).
    Damage,
    /// A pair has gone on without a time alone that its witness shows (C-389).
    Alone,
}

/// A recorded loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    pub path: PathBuf,
    /// The entries that may have been acknowledged, and why they may be gone.
    pub text: String,
}

impl Cause {
    fn prefix(self) -> String {
        let name = match self {
            Cause::Copy => "copy",
            Cause::Damage => "damage",
            Cause::Alone => "alone",
        };
        format!("{PREFIX}{name}-")
    }

    /// The file of the loss that is about the entries up to `last`.
    fn path(self, dir: &Path, last: Index) -> PathBuf {
        dir.join(format!("{}{last}{SUFFIX}", self.prefix()))
    }
}

impl Loss {
    pub fn is_of(&self, cause: Cause) -> bool {
        self.path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&cause.prefix()))
    }
}

/// Durably records a loss of entries up to `last`. A failure is only logged, so that a full disk stops no start.
/// Returns whether the record is durable.
pub fn record(disk: &Disk, dir: &Path, cause: Cause, last: Index, text: &str) -> bool {
    let path = cause.path(dir, last);
    let write = || -> io::Result<()> {
        let _ = disk.unlink(&path); // left by an interrupted start
        let file = disk.create(&path)?;
        file.write_at(0, format!("{text}\n").as_bytes())?;
        file.sync()?;
        disk.sync_dir(dir)
    };
    let warn = |error: &_| log::warn!("cannot write {}, so `status` may not show this loss: {error}", path.display());
    write().inspect_err(warn).is_ok()
}

/// Reads the recorded losses. A file counts by its name, even if its text has not reached the disk.
pub fn read(disk: &Disk, dir: &Path) -> Vec<Loss> {
    let is_record =
        |name: &PathBuf| name.to_str().is_some_and(|name| name.starts_with(PREFIX) && name.ends_with(SUFFIX));
    let loss = |name: PathBuf| {
        let path = dir.join(name);
        let text = first_line(disk, &path).ok().filter(|text| !text.is_empty());
        Loss {
            path,
            text: text.unwrap_or_else(|| "acknowledged writes may be lost; the server log says which".to_owned()),
        }
    };
    disk.list(dir).unwrap_or_default().into_iter().filter(is_record).take(RECORDS_MAX).map(loss).collect()
}

/// Whether a loss with this cause is recorded, or may be, because the directory cannot be listed.
pub fn may_have(disk: &Disk, dir: &Path, cause: Cause) -> bool {
    let Ok(names) = disk.list(dir) else { return true };
    let prefix = cause.prefix();
    names.iter().filter_map(|name| name.to_str()).any(|name| name.starts_with(&prefix) && name.ends_with(SUFFIX))
}

fn first_line(disk: &Disk, path: &Path) -> io::Result<String> {
    let file = disk.open_to_read(path)?;
    let mut bytes = vec![0; file.size()?.min(TEXT_BYTES_MAX) as usize];
    file.read_at(0, &mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).chars().take_while(|character| !character.is_control()).collect())
}
