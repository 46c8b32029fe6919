//! The empty file `suspected-copy`, which keeps `witness-claim-after` from acting after a restart (C-383).
//!
//! A member of a pair creates the file when a peer refuses it, and removes the file once its process is current.

use std::path::Path;

use base::disk::{Disk, Failed};

use super::text_file;

const NAME: &str = "suspected-copy";

/// A directory that cannot be listed counts as suspected.
pub fn read(disk: &Disk, dir: &Path) -> bool {
    disk.list(dir).map_or(true, |names| names.iter().any(|name| name == Path::new(NAME)))
}

pub fn write(disk: &Disk, dir: &Path, is_suspected: bool) -> Result<(), Failed> {
    if is_suspected {
        return text_file::replace(disk, dir, NAME, "");
    }
    if !read(disk, dir) {
        return Ok(());
    }
    let path = dir.join(NAME);
    disk.unlink(&path).and_then(|()| disk.sync_dir(dir)).map_err(Failed::to("remove", &path))
}
