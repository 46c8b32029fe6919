//! The mode of log files, which name users, hosts and prefixes of keys (C-145).
#![allow(clippy::disallowed_types, reason = "the server and `dev` open their log files here")]

use std::fs::{File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};

/// The owner writes the log, and a log collector in its group reads it.
const MODE: u32 = 0o640;

/// Returns options that create a missing log file.
pub fn log_file_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.create(true).mode(MODE);
    options
}

/// Takes all permissions from a log file that a new one would not have. A device or a pipe keeps its mode.
pub fn restrict_log_file(file: &File) -> io::Result<()> {
    let found = file.metadata()?;
    let mode = found.permissions().mode() & 0o777;
    if !found.is_file() || mode & !MODE == 0 {
        return Ok(());
    }
    file.set_permissions(Permissions::from_mode(mode & MODE))
}
