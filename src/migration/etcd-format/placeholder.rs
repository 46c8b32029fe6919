//! The text that a member under etcd's name has in place of `member/snap/db` (C-123).

use std::path::Path;

use base::disk::Disk;

use crate::{FileError, Unusable};

/// The contents of the file. The first line identifies the file.
pub const TEXT: [&str; 2] = [
    "This member runs raftkv, whose data is in ../raftkv.\n",
    "This file has no data, so a copy of it is no backup. `raftkv recover save DATA-DIR FILE --keep-witness` saves a\n\
     stopped member, and `raftkv snapshot convert --to etcd` turns that into a file that etcd restores.\n",
];

/// Returns true if the file at `path` is a placeholder.
pub fn is_at(disk: &Disk, path: &Path) -> bool {
    let mut start = [0; TEXT[0].len()];
    let is_read = disk.open_to_read(path).is_ok_and(|file| file.read_at(0, &mut start).is_ok());
    is_read && start == TEXT[0].as_bytes()
}

/// Fails for a placeholder, which etcd's runbooks try to restore.
pub(super) fn refuse(disk: &Disk, path: &Path) -> Result<(), FileError> {
    if is_at(disk, path) {
        return Err(Unusable::Placeholder(path.to_owned()).into());
    }
    Ok(())
}
