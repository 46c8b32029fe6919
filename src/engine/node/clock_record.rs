//! The file `clock`, by which a node measures an outage that includes its own restart (C-366).
//!
//! ```text
//! raftkv clock 1
//! logged 8412     the offset that the log had last: the leader's wall clock minus log time, in milliseconds
//! own 3170        this node's wall clock minus key time while the log had that offset
//! end 5f1d22ab    CRC-32C of the lines above
//! ```
//!
//! Only a restore, and the nodes of a cluster with a Redis port, write it. The file may be outdated, damaged or
//! missing. An outage then makes keys expire late.

use std::path::Path;

use base::disk::{Disk, Failed};

use super::text_file;
use crate::replica::ClockRecord;

pub const NAME: &str = "clock";
const HEAD: &str = "raftkv clock 1\n";

pub fn read(disk: &Disk, dir: &Path) -> Option<ClockRecord> {
    let lines = text_file::read(disk, &dir.join(NAME)).ok()??;
    let ["logged", logged, "own", own] = Vec::from_iter(lines.strip_prefix(HEAD)?.split_whitespace())[..] else {
        return None;
    };
    Some(ClockRecord { logged_offset: logged.parse().ok()?, own_offset: own.parse().ok()? })
}

/// A failure removes the file, because the earlier record may be of a clock that has been set since.
pub fn write(disk: &Disk, dir: &Path, ClockRecord { logged_offset, own_offset }: ClockRecord) -> Result<(), Failed> {
    let lines = format!("{HEAD}logged {logged_offset}\nown {own_offset}\n");
    text_file::write(disk, dir, NAME, lines).inspect_err(|_| drop(disk.unlink(&dir.join(NAME))))
}
