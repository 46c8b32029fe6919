//! Replaces all of a node's files by new ones, for `--force-new-cluster` (C-137).
//!
//! ```text
//! forced.tmp/            the new files, until they are moved in
//! FORCING, then FORCED   the name of the next directory, with a checksum
//! before-force-ID/       the old files, named after their cluster
//! ```
//!
//! Before the first marker the old state is whole. After it, every start under etcd's flags continues the swap. The
//! caller holds the lock from before it reads the old files until the swap has ended.

use std::path::{Path, PathBuf};

use base::disk::Failed;
use engine::node::{enrolment, only_holds_space, text_file};
use protocol::ClusterId;
use storage::wal::WalError;

use super::damaged::belongs_to_disk_id;
use super::{ASIDE, DataDirectory, FREEZE_FILE, State, begins_with};

const KEPT: &str = "before-force";

impl DataDirectory {
    /// The subdirectory in which the new files are prepared.
    pub(crate) fn staging(&self) -> DataDirectory {
        self.subdirectory("forced.tmp")
    }

    /// Removes the files that only hold space, which the new files may need (C-41b). A running node makes them again.
    pub(crate) fn release_space(&self) -> Result<(), WalError> {
        let holds_space = |name: &&PathBuf| name.to_str().is_some_and(only_holds_space);
        for directory in [self, &self.subdirectory(ASIDE)] {
            directory.list()?.iter().filter(holds_space).try_for_each(|name| directory.remove(name))?;
        }
        // Some file systems free the blocks only then.
        Ok(self.sync()?)
    }

    /// The directories with the files from before a swap. Only the operator removes them.
    pub fn kept(&self) -> Vec<PathBuf> {
        // A `Disk` lists no directories.
        let entries = std::fs::read_dir(&self.path).into_iter().flatten().flatten();
        entries.filter(|entry| begins_with(entry.file_name().as_ref(), &[KEPT])).map(|entry| entry.path()).collect()
    }

    /// Replaces the node's files of `cluster` by the durable ones in [`DataDirectory::staging`]. Returns the directory
    /// in which the old files are kept.
    pub(crate) fn swap(&self, cluster: ClusterId) -> Result<PathBuf, WalError> {
        let kept = format!("{KEPT}-{:016x}", cluster.0);
        text_file::write(&self.disk, &self.path, State::Forcing.marker(), format!("{kept}\n"))?;
        self.finish_swap()?;
        Ok(self.join(kept))
    }

    /// Finishes a swap, if one has begun.
    pub(crate) fn finish_swap(&self) -> Result<(), WalError> {
        if self.state()? == State::Forcing {
            self.move_out()?;
        }
        if self.state()? == State::Forced {
            self.move_in()?;
        }
        Ok(())
    }

    fn move_out(&self) -> Result<(), Failed> {
        let marker = self.join(State::Forcing.marker());
        let name = text_file::read(&self.disk, &marker).map_err(Failed::to("read", &marker))?;
        // The name only helps the operator, so a damaged marker does not stop the swap.
        let kept = self.subdirectory(name.as_deref().map_or(KEPT, str::trim));
        let aside = self.subdirectory(ASIDE);
        if !aside.list()?.is_empty() {
            aside.move_files(&kept.subdirectory(ASIDE), |_| true)?;
        }
        self.move_files(&kept, is_swapped)?;
        self.advance(State::Forcing, State::Forced)
    }

    fn move_in(&self) -> Result<(), Failed> {
        let staging = self.staging();
        staging.move_files(self, is_swapped)?;
        staging.delete()?;
        self.leave(State::Forced)
    }
}

fn is_swapped(name: &Path) -> bool {
    let records =
        [State::Rejoins.marker(), State::Removed.marker(), FREEZE_FILE, enrolment::NAME, enrolment::INITIAL_NAME];
    belongs_to_disk_id(name) || records.iter().any(|record| name == Path::new(record))
}
