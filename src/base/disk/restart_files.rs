//! Restart files, which let a node restart on a disk that gives it no block at all (C-41a).
//!
//! A [`DiskReserve`] releases its blocks to the file system, which need not give them back. Another process
//! may take them, and ext4 first refills the share that it keeps for root. A restart file keeps its blocks:
//!
//! 1. The running node allocates it in advance ([`RestartFiles::provide`]).
//! 2. A start that cannot create a new file writes over it instead ([`RestartFiles::open`]).
//! 3. It then [exchanges](Disk::exchange) names with the file that it replaces, which becomes the next restart file.

use std::io;
use std::path::{Path, PathBuf};

use super::{Disk, DiskReserve, File};

/// The restart files for one purpose. They need not exist, and their contents are never read.
#[derive(Clone, Debug)]
pub struct RestartFiles {
    dir: PathBuf,
    /// The first start may get no usable file in exchange. All later starts get the file of the start before them.
    paths: [PathBuf; 2],
    bytes: u64,
}

impl RestartFiles {
    /// The files in `dir` for the file `name`, which needs up to `bytes`.
    pub fn new(dir: &Path, name: &str, bytes: u64) -> RestartFiles {
        let paths = [1, 2].map(|number| dir.join(format!("reserve-{name}-{number}")));
        RestartFiles { dir: dir.to_owned(), paths, bytes }
    }

    /// Gives the files their size, as far as there is space, and replaces those with a second name.
    pub fn provide(&self, disk: &Disk, reserve: Option<&DiskReserve>) -> io::Result<()> {
        for path in &self.paths {
            self.provide_one(disk, path, reserve)?;
        }
        Ok(())
    }

    /// Allocates the blocks of files that were copied without them. A compressing file system always shows holes, so
    /// this is no part of [`RestartFiles::provide`].
    pub fn fill_holes(&self, disk: &Disk) -> io::Result<()> {
        for path in &self.paths {
            let Some(file) = open_unless_linked(disk, path)? else { continue };
            if file.has_holes()? {
                file.allocate(file.size()?)?;
                file.sync()?;
            }
        }
        Ok(())
    }

    /// Opens the largest file, to be written over. It may not be given back, so this is the last resort.
    pub fn open(&self, disk: &Disk) -> io::Result<Option<(&Path, File)>> {
        let mut usable = Vec::new();
        for path in &self.paths {
            if let Ok(Some(file)) = open_unless_linked(disk, path) {
                usable.push((path, file));
            }
        }
        let largest = usable.into_iter().max_by_key(|(_, file)| file.size().unwrap_or(0));
        let Some((path, file)) = largest else { return Ok(None) };
        self.sync_names(disk)?;
        file.uncache();
        Ok(Some((path, file)))
    }

    fn provide_one(&self, disk: &Disk, path: &Path, reserve: Option<&DiskReserve>) -> io::Result<()> {
        let existing = open_unless_linked(disk, path)?;
        let size = existing.as_ref().map_or(Ok(0), File::size)?;
        if size == self.bytes {
            return Ok(());
        }
        let must_grow = size < self.bytes;
        if must_grow {
            let has_space = self.obtain_space(disk, reserve);
            if !has_space {
                return Ok(());
            }
        }
        let file = match existing {
            Some(file) => file,
            None => {
                let _ = disk.unlink(path); // if this fails for an existing file, so does the creation
                disk.create(path)?
            }
        };
        self.sync_names(disk)?;
        if must_grow {
            file.allocate(self.bytes)?;
        } else {
            file.truncate(self.bytes)?;
        }
        file.sync()
    }

    /// Returns whether there is space for both files. A `reserve` has usually taken any freed space first, so it must
    /// yield some.
    fn obtain_space(&self, disk: &Disk, reserve: Option<&DiskReserve>) -> bool {
        let needed = 2 * self.bytes;
        let has_space = || disk.free_space(&self.dir).is_ok_and(|free| free.bytes >= needed);
        if has_space() {
            return true;
        }
        let Some(reserve) = reserve else { return false };
        let has_released = reserve.release(needed);
        has_released && has_space()
    }

    /// A process may have been killed between an exchange and its sync. A power cut would then undo the exchange, so
    /// no file may change before this.
    fn sync_names(&self, disk: &Disk) -> io::Result<()> {
        disk.sync_dir(&self.dir)
    }
}

/// A file with a second name, such as a hard link in a backup, must keep its contents, and so counts as missing.
fn open_unless_linked(disk: &Disk, path: &Path) -> io::Result<Option<File>> {
    match disk.open(path) {
        Ok(file) if disk.is_only_name(path, &file) => Ok(Some(file)),
        Ok(_) => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::super::VirtualDisk;
    use super::*;

    #[test]
    fn a_replaced_file_becomes_a_restart_file_unless_a_backup_links_to_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = |name| directory.path().join(name);
        let disk = Disk::real();
        let restart_files = RestartFiles::new(directory.path(), "file", 3);
        for (is_linked, contents) in [(false, "old"), (true, "\0\0\0")] {
            std::fs::write(path("file"), "older").expect("there is space");
            if is_linked {
                std::fs::hard_link(path("file"), path("backup")).expect("a link");
            }
            restart_files.provide(&disk, None).expect("there is space");
            disk.exchange(&restart_files.paths[0], &path("file")).expect("both exist");
            restart_files.provide(&disk, None).expect("there is space");
            assert_eq!(std::fs::read_to_string(&restart_files.paths[0]).expect("it exists"), contents);
        }
        assert_eq!(std::fs::read_to_string(path("backup")).expect("it exists"), "older");
    }

    #[test]
    fn a_linked_restart_file_stays_while_there_is_no_space_for_another() {
        let directory = tempfile::tempdir().expect("a directory");
        let backup = directory.path().join("backup");
        let disk = Disk::real();
        let restart_files = RestartFiles::new(directory.path(), "file", u64::MAX / 4);
        std::fs::write(&restart_files.paths[0], "blocks").expect("there is space");
        std::fs::hard_link(&restart_files.paths[0], &backup).expect("a link");
        restart_files.provide(&disk, None).expect("it does nothing");
        assert!(restart_files.open(&disk).expect("a good disk").is_none());
        std::fs::remove_file(backup).expect("it is there");
        assert!(restart_files.open(&disk).expect("a good disk").is_some());
    }

    #[test]
    fn a_missing_restart_file_gets_the_space_that_the_reserve_has_taken() {
        let space = VirtualDisk::new();
        let disk = Disk::virtual_(space.clone());
        let reserve = DiskReserve::open(&disk, "/data/reserve".into()).expect("none yet");
        reserve.resize(3 << 20).expect("there is space");
        space.set_free_space(Some(0));
        let restart_files = RestartFiles::new(Path::new("/data"), "file", 4096);
        restart_files.provide(&disk, Some(&reserve)).expect("a good disk");
        assert!(restart_files.paths.iter().all(|path| space.contents(path).is_some_and(|bytes| bytes.len() == 4096)));
    }

    #[test]
    fn a_restart_file_that_was_copied_without_its_blocks_gets_them() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = Disk::real();
        let restart_files = RestartFiles::new(directory.path(), "file", 1 << 20);
        let file = disk.create(&restart_files.paths[1]).expect("a name");
        file.truncate(1 << 20).expect("holes need no space");
        restart_files.fill_holes(&disk).expect("there is space");
        assert!(!file.has_holes().expect("it exists"));
    }
}
