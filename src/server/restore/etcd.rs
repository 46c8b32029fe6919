//! Recognises and reads a snapshot of etcd, for `snapshot restore`, `inspect` and `verify`.

mod bolt;
mod buckets;

use std::fmt;
use std::io::{Cursor, IsTerminal as _, Read, Write as _};
use std::path::Path;

use engine::disk::Disk;
use serde_json::{json, Value};

use super::RestoreError;
use bolt::{is_bolt, ReadError, RECOGNISED_BY};
pub use buckets::{read as read_buckets, EtcdSnapshot};

/// Progress is shown each time this many more bytes have been read.
const PROGRESS_BYTES: u64 = 64 << 20;

/// The contents of a snapshot of etcd, for people.
#[derive(Clone, Debug)]
pub struct EtcdSummary {
    revision: u64,
    keys: usize,
    leases: usize,
    user_commands: Vec<String>,
}

/// Reads and checks the whole file. Returns `None` if it is not in etcd's format, or cannot be opened.
pub fn read(disk: &Disk, path: &Path) -> Result<Option<EtcdSnapshot>, RestoreError> {
    let mut start = [0; RECOGNISED_BY];
    let is_etcd = |file: &engine::disk::File| file.read_at(0, &mut start).is_ok() && is_bolt(&start);
    let Some(file) = disk.open_to_read(path).ok().filter(is_etcd) else { return Ok(None) };
    let (bytes, mut read, shows_progress) =
        (file.size().map_err(RestoreError::io("read", path))?, 0, std::io::stderr().is_terminal());
    let mut read_at = |offset, buffer: &mut [u8]| {
        let before = read;
        read += buffer.len() as u64;
        // The file is read twice: for its hash, and for its keys.
        if shows_progress && read / PROGRESS_BYTES > before / PROGRESS_BYTES {
            let _ = write!(std::io::stderr(), "reading the snapshot of etcd: {} %\r", (50 * read / bytes).min(99));
        }
        file.read_at(offset, buffer)
    };
    read_buckets(&mut read_at, bytes).map(Some).map_err(|error| match error {
        ReadError::Io(error) => RestoreError::io("read", path)(error),
        ReadError::Damaged(0, why) => RestoreError::EtcdDamaged(format!("{} is damaged: {why}", path.display())),
        ReadError::Damaged(offset, why) => {
            RestoreError::EtcdDamaged(format!("{} is damaged at byte {offset}: {why}", path.display()))
        }
        ReadError::Unsupported(why) => {
            RestoreError::EtcdUnsupported(format!("{} cannot be restored: {why}", path.display()))
        }
    })
}

/// Refuses a snapshot of etcd that arrives as a stream, because its pages are read out of order. Returns any other stream whole.
pub fn refuse_stream(mut stream: Box<dyn Read>) -> Result<Box<dyn Read>, RestoreError> {
    let mut start = Vec::new();
    (&mut stream)
        .take(RECOGNISED_BY as u64)
        .read_to_end(&mut start)
        .map_err(RestoreError::io("read", Path::new("the input")))?;
    if is_bolt(&start) {
        return Err(RestoreError::EtcdStream);
    }
    Ok(Box::new(Cursor::new(start).chain(stream)))
}

impl EtcdSummary {
    pub fn of(EtcdSnapshot { state, user_commands }: &EtcdSnapshot) -> EtcdSummary {
        EtcdSummary {
            revision: state.revision.0,
            keys: state.keys.len(),
            leases: state.leases.len(),
            user_commands: user_commands.clone(),
        }
    }

    pub fn json(&self) -> Value {
        json!({ "revision": self.revision, "keys": self.keys, "leases": self.leases, "user_commands": self.user_commands })
    }
}

impl fmt::Display for EtcdSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a snapshot of etcd at revision {}; keys: {}, leases: {}", self.revision, self.keys, self.leases)?;
        if !self.user_commands.is_empty() {
            write!(f, "\nAuthentication was on in etcd, but users are not carried over, so every client may")?;
            write!(
                f,
                "\ndo everything until these commands are run on the new cluster:\n  {}",
                self.user_commands.join("\n  ")
            )?;
        }
        Ok(())
    }
}
