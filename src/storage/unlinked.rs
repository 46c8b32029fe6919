//! Frees the blocks of removed files in pieces (C-276).
//!
//! A file system that discards freed blocks keeps the disk busy for all of them at once, and the log's syncs wait
//! meanwhile. A removed file therefore stays open, and is truncated step by step. It has no name any more, so a crash
//! leaves nothing to clean up.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

use base::disk::{Disk, File};

use crate::limits;

/// The removed files whose blocks are not all free yet. All methods may be called from any thread.
#[derive(Debug, Default)]
pub struct Unlinked(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The volume has so much free space that nothing waits for these blocks. Otherwise `files` is empty.
    is_gradual: bool,
    /// Oldest first.
    files: VecDeque<File>,
}

impl Unlinked {
    /// Sets whether blocks may be freed gradually. If not, all blocks are free when this returns.
    pub fn set_gradual(&self, is_gradual: bool) {
        let mut state = self.state();
        state.is_gradual = is_gradual;
        if !is_gradual {
            // Some file systems free the blocks of a closed file in the background.
            state.files.drain(..).for_each(|file| drop(file.truncate(0)));
        }
    }

    /// Removes the name of a file that nobody reads. Returns the file for [`Unlinked::free_later`], unless its blocks
    /// are freed at once or belong to another name too.
    pub(crate) fn remove(&self, disk: &Disk, path: &Path) -> io::Result<Option<File>> {
        let file = self.keep_open(disk, path);
        disk.unlink(path).map(|()| file)
    }

    /// Like [`Unlinked::remove`], for a file that loses its name to the file `from`.
    pub(crate) fn replace(&self, disk: &Disk, from: &Path, path: &Path) -> io::Result<Option<File>> {
        let file = self.keep_open(disk, path);
        disk.rename(from, path).map(|()| file)
    }

    fn keep_open(&self, disk: &Disk, path: &Path) -> Option<File> {
        let is_wanted = self.state().takes_more();
        let file = is_wanted.then(|| disk.open(path).ok()).flatten();
        file.filter(|file| disk.is_only_name(path, file))
    }

    /// Queues a file whose removal is durable. Until then, a power cut could bring the name of a truncated file back.
    pub(crate) fn free_later(&self, file: Option<File>) {
        let mut state = self.state();
        if state.takes_more() {
            state.files.extend(file);
        }
    }

    /// Frees at most `bytes_max` bytes. Returns their number, or `None` if no file is left.
    pub fn free_piece(&self, bytes_max: u64) -> Option<u64> {
        let mut state = self.state();
        let file = state.files.front()?;
        let bytes = file.size().unwrap_or(0);
        let left = bytes.saturating_sub(bytes_max);
        // Closing the file frees what a failed truncation has left.
        if file.truncate(left).is_err() || left == 0 {
            state.files.pop_front();
        }
        Some(bytes - left)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no panic holds it")
    }
}

impl State {
    fn takes_more(&self) -> bool {
        self.is_gradual && self.files.len() < limits::UNLINKED_FILES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Removes a file of 10,000 bytes that may have a second name. Returns the pieces, and what is left of the file.
    fn remove(unlinked: &Unlinked, has_link: bool) -> (Vec<u64>, u64) {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file");
        let disk = Disk::real();
        let file = disk.create(&path).expect("a name");
        file.write_at(0, &[7; 10_000]).expect("there is space");
        if has_link {
            #[allow(clippy::disallowed_methods, reason = "another program makes the link")]
            std::fs::hard_link(&path, directory.path().join("backup")).expect("a link");
        }
        unlinked.free_later(unlinked.remove(&disk, &path).expect("it is there"));
        assert!(disk.open(&path).is_err(), "the name goes at once");
        (std::iter::from_fn(|| unlinked.free_piece(4_096)).collect(), file.size().expect("it is open"))
    }

    #[test]
    fn a_removed_file_is_freed_in_pieces_only_while_there_is_plenty_of_space_c276() {
        let unlinked = Unlinked::default();
        assert!(remove(&unlinked, false).0.is_empty());
        unlinked.set_gradual(true);
        assert_eq!(remove(&unlinked, false), (vec![4_096, 4_096, 1_808], 0));
    }

    #[test]
    fn a_replaced_file_is_freed_in_pieces_and_its_successor_stays_whole_c276() {
        let directory = tempfile::tempdir().expect("a directory");
        let (disk, path, from) = (Disk::real(), directory.path().join("file"), directory.path().join("new"));
        disk.create(&path).and_then(|file| file.write_at(0, &[7; 5_000])).expect("there is space");
        disk.create(&from).and_then(|file| file.write_at(0, &[8; 100])).expect("there is space");
        let unlinked = Unlinked::default();
        unlinked.set_gradual(true);
        unlinked.free_later(unlinked.replace(&disk, &from, &path).expect("it is there"));
        assert_eq!(std::iter::from_fn(|| unlinked.free_piece(4_096)).collect::<Vec<_>>(), [4_096, 904]);
        assert_eq!(disk.open(&path).and_then(|file| file.size()).expect("it has the name"), 100);
    }

    #[test]
    fn a_file_with_a_second_name_is_never_truncated_c276() {
        let unlinked = Unlinked::default();
        unlinked.set_gradual(true);
        assert_eq!(remove(&unlinked, true), (vec![], 10_000));
    }
}
