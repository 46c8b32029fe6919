//! Temporary files for the commands that read backups.

use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher as _, RandomState};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use super::Failed;

/// A private file that lasts until it is dropped. With `/proc` it has no name, so not even a kill leaves it behind.
#[derive(Debug)]
pub struct Temporary {
    pub file: File,
    /// The path at which this process can open the file again.
    pub path: PathBuf,
}

impl Temporary {
    pub fn create(dir: &Path) -> Result<Temporary, Failed> {
        let path = dir.join(format!("raftkv-backup-{:016x}.partial", RandomState::new().hash_one(())));
        let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        let mut temporary = Temporary { file: created.map_err(Failed::to("create a file in", dir))?, path };
        let by_descriptor = PathBuf::from(format!("/proc/self/fd/{}", temporary.file.as_raw_fd()));
        if by_descriptor.exists() && fs::remove_file(&temporary.path).is_ok() {
            temporary.path = by_descriptor;
        }
        Ok(temporary)
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        // This fails for a path in `/proc`, which has nothing to remove.
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_file_has_no_name_that_a_kill_could_leave_behind() {
        let dir = tempfile::tempdir().expect("a directory");
        let temporary = Temporary::create(dir.path()).expect("it is created");
        fs::write(&temporary.path, "private").expect("written");
        assert_eq!(fs::read(&temporary.path).expect("read"), b"private");
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 0);
    }
}
