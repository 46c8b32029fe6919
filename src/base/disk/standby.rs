//! Standby files, which let a node restart on a disk that gives it no block at all (C-41a).
//!
//! A [`DiskReserve`] releases its blocks to the file system, which need not give them back. Another process
//! may take them, and ext4 first refills the share that it keeps for root. A standby file is written over instead, and
//! then [exchanges](Disk::exchange) names with the file that it replaces. That file is the standby for the next start.

use std::io;
use std::path::{Path, PathBuf};

use super::{Disk, DiskReserve, File};

/// The standby files for one purpose. They need not exist, and their contents are never read.
#[derive(Clone, Debug)]
pub struct Standbys {
    dir: PathBuf,
    /// The first start may get no usable file in exchange. All later starts get the file of the start before them.
    paths: [PathBuf; 2],
    bytes: u64,
}

impl Standbys {
    /// The standbys in `dir` for the file `name`, which needs up to `bytes`.
    pub fn new(dir: &Path, name: &str, bytes: u64) -> Standbys {
        let paths = [1, 2].map(|number| dir.join(format!("reserve-{name}-{number}")));
        Standbys { dir: dir.to_owned(), paths, bytes }
    }

    /// Gives the files their size, as far as there is space, and replaces those with a second name. A `reserve` has
    /// usually taken any freed space first, so it must yield some.
    pub fn provide(&self, disk: &Disk, reserve: Option<&DiskReserve>) -> io::Result<()> {
        let has_space = || disk.free_space(&self.dir).is_ok_and(|free| free.bytes >= 2 * self.bytes);
        let gets_space = || has_space() || reserve.is_some_and(|it| it.release(2 * self.bytes)) && has_space();
        for path in &self.paths {
            let file = open(disk, path)?;
            let size = file.as_ref().map_or(Ok(0), File::size)?;
            if size == self.bytes || size < self.bytes && !gets_space() {
                continue;
            }
            let create = || {
                let _ = disk.unlink(path); // if this fails for an existing file, so does the creation
                disk.create(path)
            };
            let file = file.map_or_else(create, Ok)?;
            self.sync_names(disk)?;
            let resize = if size > self.bytes { File::truncate } else { File::allocate };
            resize(&file, self.bytes)?;
            file.sync()?;
        }
        Ok(())
    }

    /// Allocates the blocks of files that were copied without them. A compressing file system always shows holes, so
    /// this is no part of [`Standbys::provide`].
    pub fn fill_holes(&self, disk: &Disk) -> io::Result<()> {
        for path in &self.paths {
            match open(disk, path)? {
                Some(file) if file.has_holes()? => file.allocate(file.size()?).and_then(|()| file.sync())?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Opens the largest file, to be written over. It may not be given back, so this is the last resort.
    pub fn open(&self, disk: &Disk) -> io::Result<Option<(&Path, File)>> {
        let usable = self.paths.iter().filter_map(|path| Some((path, open(disk, path).ok()??)));
        let Some((path, file)) = usable.max_by_key(|(_, file)| file.size().unwrap_or(0)) else { return Ok(None) };
        self.sync_names(disk)?;
        file.uncache();
        Ok(Some((path, file)))
    }

    /// A process may have been killed between an exchange and its sync. A power cut would then undo the exchange, so
    /// no file may change before this.
    fn sync_names(&self, disk: &Disk) -> io::Result<()> {
        disk.sync_dir(&self.dir)
    }
}

/// A file with a second name, such as a hard link in a backup, must keep its contents, and so counts as missing.
fn open(disk: &Disk, path: &Path) -> io::Result<Option<File>> {
    match disk.open(path) {
        Ok(file) => Ok(Some(file).filter(|file| disk.is_only_name(path, file))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::super::VirtualDisk;
    use super::*;

    #[test]
    fn a_replaced_file_becomes_a_standby_unless_a_backup_links_to_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = |name| directory.path().join(name);
        let disk = Disk::real();
        let standbys = Standbys::new(directory.path(), "file", 3);
        for (is_linked, contents) in [(false, "old"), (true, "\0\0\0")] {
            std::fs::write(path("file"), "older").expect("there is space");
            if is_linked {
                std::fs::hard_link(path("file"), path("backup")).expect("a link");
            }
            standbys.provide(&disk, None).expect("there is space");
            disk.exchange(&standbys.paths[0], &path("file")).expect("both exist");
            standbys.provide(&disk, None).expect("there is space");
            assert_eq!(std::fs::read_to_string(&standbys.paths[0]).expect("it exists"), contents);
        }
        assert_eq!(std::fs::read_to_string(path("backup")).expect("it exists"), "older");
    }

    #[test]
    fn a_linked_standby_stays_while_there_is_no_space_for_another() {
        let directory = tempfile::tempdir().expect("a directory");
        let backup = directory.path().join("backup");
        let disk = Disk::real();
        let standbys = Standbys::new(directory.path(), "file", u64::MAX / 4);
        std::fs::write(&standbys.paths[0], "blocks").expect("there is space");
        std::fs::hard_link(&standbys.paths[0], &backup).expect("a link");
        standbys.provide(&disk, None).expect("it does nothing");
        assert!(standbys.open(&disk).expect("a good disk").is_none());
        std::fs::remove_file(backup).expect("it is there");
        assert!(standbys.open(&disk).expect("a good disk").is_some());
    }

    #[test]
    fn a_missing_standby_gets_the_space_that_the_reserve_has_taken() {
        let space = VirtualDisk::new();
        let disk = Disk::virtual_(space.clone());
        let reserve = DiskReserve::open(&disk, "/data/reserve".into()).expect("none yet");
        reserve.resize(3 << 20).expect("there is space");
        space.set_free_space(Some(0));
        let standbys = Standbys::new(Path::new("/data"), "file", 4096);
        standbys.provide(&disk, Some(&reserve)).expect("a good disk");
        assert!(standbys.paths.iter().all(|path| space.contents(path).is_some_and(|bytes| bytes.len() == 4096)));
    }

    #[test]
    fn a_standby_that_was_copied_without_its_blocks_gets_them() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = Disk::real();
        let standbys = Standbys::new(directory.path(), "file", 1 << 20);
        let file = disk.create(&standbys.paths[1]).expect("a name");
        file.truncate(1 << 20).expect("holes need no space");
        standbys.fill_holes(&disk).expect("there is space");
        assert!(!file.has_holes().expect("it exists"));
    }
}
