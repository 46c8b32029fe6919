//! The files beside the result of `move back`, none of which outlasts the command.

use std::path::{Path, PathBuf};
use std::{fs, io};

#[derive(Clone)]
pub(super) struct WorkFiles {
    pub(super) result: PathBuf,
    pub(super) backup: PathBuf,
    /// The snapshot for etcd, while it may still lack a write.
    pub(super) converted: PathBuf,
}

impl WorkFiles {
    pub(super) fn beside(result: &Path) -> WorkFiles {
        let [backup, converted] = [".unconverted", ".unconfirmed"].map(|suffix| with_suffix(result, suffix));
        WorkFiles { result: result.to_owned(), backup, converted }
    }

    /// Removes all but the result, also the files that are still being written.
    pub(super) fn remove(&self) {
        for path in [&self.backup, &self.converted] {
            // A writer renames the first of these to the second.
            let _ = fs::remove_file(with_suffix(path, ".partial"));
            let _ = fs::remove_file(path);
        }
    }

    /// Durably gives the converted file the name of the result.
    pub(super) fn publish(&self) -> io::Result<()> {
        if self.result.symlink_metadata().is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let folder = self.result.parent().filter(|folder| *folder != Path::new("")).unwrap_or(Path::new("."));
        fs::rename(&self.converted, &self.result)?;
        notation::sync_directory(folder).inspect_err(|_| drop(fs::remove_file(&self.result)))
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}
