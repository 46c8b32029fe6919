//! An in-memory disk that keeps a cached image and a durable image of each file and of the directory. A power cut mixes the two: any
//! subset of the unsynced pages and names may survive.
//!
//! Used by one thread at a time in the simulator; the lock makes it `Send`.

mod inode;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use super::memory::Memory;
use super::{Dropped, Failed, FileId, FreeSpace, LockError, PAGE_BYTES};
use crate::random::SplitMix64;
use inode::Inode;

const PAGE: usize = PAGE_BYTES as usize;
/// The unit that a disk writes atomically, in bytes.
const SECTOR: usize = 512;

/// A disk whose power can be cut. Clones share the same files.
#[derive(Clone, Debug, Default)]
pub struct VirtualDisk {
    state: Arc<Mutex<State>>,
}

/// An open file. Its operations fail after a power cut.
#[derive(Debug)]
pub(super) struct Handle {
    disk: VirtualDisk,
    inode: u64,
    generation: u64,
    _opened: Arc<()>,
}

#[derive(Debug)]
pub(super) struct Lock {
    disk: VirtualDisk,
    dir: PathBuf,
    generation: u64,
}

#[derive(Debug, Default)]
struct State {
    /// Number of power cuts so far. Handles from an earlier generation fail.
    generation: u64,
    operations: u64,
    crash_at: Option<u64>,
    crashed: bool,
    /// Countdowns to an injected failure: the operation that brings a countdown to zero fails.
    fail_sync: Option<u64>,
    /// The errno of an injected sync failure.
    sync_error: i32,
    fail_write: Option<u64>,
    /// The errno of an injected write failure.
    write_error: i32,
    /// If set, the next sync with dirty pages writes one of them to a wrong offset, chosen with this seed.
    misdirect: Option<u64>,
    /// The inode that had a misdirected write, until `take_misdirected` reports it.
    misdirected: Option<u64>,
    /// Limit on the total size of all files, or `None` for no limit.
    capacity: Option<u64>,
    /// No file can grow, whatever is freed.
    is_starved: bool,
    read_only: bool,
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    /// The names that a process sees.
    names: BTreeMap<PathBuf, u64>,
    /// The names that are certain to survive a power cut.
    durable_names: BTreeMap<PathBuf, u64>,
    /// The changes to names since the last `sync_dir`, in order.
    name_changes: Vec<NameChange>,
    locks: BTreeSet<PathBuf>,
}

#[derive(Clone, Debug)]
enum NameChange {
    Link { path: PathBuf, inode: u64 },
    Unlink { path: PathBuf },
    Rename { from: PathBuf, to: PathBuf, inode: u64 },
    Exchange([(PathBuf, u64); 2]),
}

impl VirtualDisk {
    pub fn new() -> VirtualDisk {
        VirtualDisk::default()
    }

    /// Simulates a power cut and returns the number of unsynced pages. `seed` selects which unsynced pages (some torn at 512 bytes) and
    /// names survive. Existing handles and locks become invalid, and `crash_at` and the injected faults are cleared.
    pub fn power_cut(&self, seed: u64) -> usize {
        let mut random = SplitMix64::new(seed);
        let mut state = self.lock();
        let unsynced = state.inodes.values().map(|inode| inode.dirty.len()).sum();
        state.cut_names(&mut random);
        for inode in state.inodes.values_mut() {
            inode.cut(&mut random);
            inode.opened = Arc::default();
        }
        state.forget_unnamed();
        state.generation += 1;
        (state.crash_at, state.crashed, state.fail_sync, state.fail_write) = (None, false, None, None);
        state.misdirect = None;
        state.locks.clear();
        unsynced
    }

    /// Returns the number of disk operations so far. Every modifying call and every sync counts.
    pub fn operations(&self) -> u64 {
        self.lock().operations
    }

    /// Makes operation number `operation` (counted from 1) and all later operations fail, as if the power were off. Call `power_cut`
    /// afterwards to restore the power.
    pub fn crash_at(&self, operation: u64) {
        self.lock().crash_at = Some(operation);
    }

    /// Makes the `nth` sync from now (1 = the next) fail with EIO and mark its pages clean. A later sync succeeds, but only the cache has
    /// the new bytes, and the durable image keeps the old ones.
    pub fn fail_sync(&self, nth: u64) {
        let mut state = self.lock();
        (state.fail_sync, state.sync_error) = (Some(nth), libc::EIO);
    }

    /// Like [`VirtualDisk::fail_sync`], but with ENOSPC, as on a file system that allocates blocks only at writeback.
    pub fn fail_sync_full(&self, nth: u64) {
        let mut state = self.lock();
        (state.fail_sync, state.sync_error) = (Some(nth), libc::ENOSPC);
    }

    /// Makes the `nth` write from now (1 = the next) fail with EIO and change nothing.
    pub fn fail_write(&self, nth: u64) {
        let mut state = self.lock();
        (state.fail_write, state.write_error) = (Some(nth), libc::EIO);
    }

    /// Like [`VirtualDisk::fail_write`], but with ENOSPC even for an overwrite, as on a copy-on-write file system.
    pub fn fail_write_full(&self, nth: u64) {
        let mut state = self.lock();
        (state.fail_write, state.write_error) = (Some(nth), libc::ENOSPC);
    }

    /// Sets the free space: the files may grow by `bytes` in total, plus any space that is freed later. `None` removes the limit.
    pub fn set_free_space(&self, bytes: Option<u64>) {
        let mut state = self.lock();
        state.capacity = bytes.map(|bytes| state.used() + bytes);
    }

    /// Makes the disk full for good: freed space goes to others, as on an ext4 that root has filled.
    pub fn starve(&self) {
        self.lock().is_starved = true;
    }

    /// Makes every change, and every sync with dirty pages, fail with EROFS, as on a file system remounted read-only after disk errors.
    /// Reads still work.
    pub fn set_read_only(&self, read_only: bool) {
        self.lock().read_only = read_only;
    }

    /// Returns all files with their lengths, as a process sees them.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        let state = self.lock();
        state.names.iter().map(|(path, inode)| (path.clone(), state.inodes[inode].size as u64)).collect()
    }

    /// Corrupts the durable image of a file near `offset`: flips up to 64 bits, or fills a sector with zeroes or garbage. A process sees
    /// the damage either at once or only after the cached page is dropped. `seed` decides both choices.
    ///
    /// Returns whether the damaged page was written by the file's last sync. Returns `None` if there is no durable byte at `offset`.
    pub fn rot(&self, path: &Path, offset: u64, seed: u64) -> Option<bool> {
        let mut state = self.lock();
        state.inode_at(path)?.rot(offset as usize, &mut SplitMix64::new(seed))
    }

    /// Makes the next sync write one page to a wrong offset in its file, with page and offset chosen by `seed`. The data at the wrong
    /// offset is lost, and the intended offset keeps its old data. The page cache shows neither effect.
    pub fn misdirect(&self, seed: u64) {
        self.lock().misdirect = Some(seed);
    }

    /// Returns the file that had a misdirected write since the last call, if any.
    pub fn take_misdirected(&self) -> Option<PathBuf> {
        let mut state = self.lock();
        let inode = state.misdirected.take()?;
        state.names.iter().find(|(_, named)| **named == inode).map(|(path, _)| path.clone())
    }

    /// Flips bits of one byte of a file, in the cache and durably (bit rot).
    pub fn flip_bits(&self, path: &Path, offset: u64, mask: u8) {
        let byte = self.contents(path).expect("the file exists")[offset as usize];
        self.overwrite(path, offset, &[byte ^ mask]);
    }

    /// Overwrites bytes of a file in both the cache and the durable image, bypassing all handles.
    pub fn overwrite(&self, path: &Path, offset: u64, bytes: &[u8]) {
        let mut state = self.lock();
        let inode = state.inode_at(path).expect("the file exists");
        assert!(offset as usize + bytes.len() <= inode.size, "within the file");
        inode.memory.write(offset as usize, bytes);
        for (i, byte) in bytes.iter().enumerate() {
            let at = offset as usize + i;
            inode.durable_page(at / PAGE)[at % PAGE] = *byte;
        }
    }

    /// Returns the contents of a file as a process sees them.
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        let mut state = self.lock();
        let inode = state.inode_at(path)?;
        let mut bytes = vec![0; inode.size];
        inode.memory.read(0, &mut bytes);
        Some(bytes)
    }

    /// Returns an independent disk with the same durable and cached files and the same unsynced changes.
    pub fn duplicate(&self) -> VirtualDisk {
        let state = self.lock();
        let copy = State {
            generation: 0,
            inodes: state.inodes.iter().map(|(id, inode)| (*id, inode.duplicate())).collect(),
            next_inode: state.next_inode,
            names: state.names.clone(),
            durable_names: state.durable_names.clone(),
            name_changes: state.name_changes.clone(),
            capacity: state.capacity,
            is_starved: state.is_starved,
            ..State::default()
        };
        VirtualDisk { state: Arc::new(Mutex::new(copy)) }
    }

    pub(super) fn create(&self, path: &Path) -> io::Result<Handle> {
        let mut state = self.lock();
        state.change()?;
        if state.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let inode = state.next_inode;
        state.next_inode += 1;
        state.inodes.insert(inode, Inode::new());
        state.names.insert(path.to_owned(), inode);
        state.name_changes.push(NameChange::Link { path: path.to_owned(), inode });
        Ok(self.handle(&state, inode))
    }

    pub(super) fn open(&self, path: &Path) -> io::Result<Handle> {
        self.lock().writable()?;
        self.open_to_read(path)
    }

    pub(super) fn open_to_read(&self, path: &Path) -> io::Result<Handle> {
        let state = self.lock();
        state.powered()?;
        let inode = *state.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.handle(&state, inode))
    }

    fn handle(&self, state: &State, inode: u64) -> Handle {
        let opened = state.inodes[&inode].opened.clone();
        Handle { disk: self.clone(), inode, generation: state.generation, _opened: opened }
    }

    pub(super) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.change()?;
        let inode = state.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        state.names.insert(to.to_owned(), inode);
        state.name_changes.push(NameChange::Rename { from: from.to_owned(), to: to.to_owned(), inode });
        Ok(())
    }

    pub(super) fn exchange(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.change()?;
        let inode_at = |path| state.names.get(path).copied().ok_or(io::Error::from_raw_os_error(libc::ENOENT));
        let change = NameChange::Exchange([(from.to_owned(), inode_at(to)?), (to.to_owned(), inode_at(from)?)]);
        change.clone().apply(&mut state.names);
        state.name_changes.push(change);
        Ok(())
    }

    pub(super) fn unlink(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.change()?;
        state.names.remove(path).ok_or(io::ErrorKind::NotFound)?;
        state.name_changes.push(NameChange::Unlink { path: path.to_owned() });
        Ok(())
    }

    pub(super) fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.operation()?;
        state.count_down_sync()?;
        let changes = std::mem::take(&mut state.name_changes);
        let (here, elsewhere) = changes.into_iter().partition(|change| change.dir() == Some(dir));
        state.name_changes = elsewhere;
        let here: Vec<NameChange> = here;
        for change in here {
            change.apply(&mut state.durable_names);
        }
        state.forget_unnamed();
        Ok(())
    }

    pub(super) fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let state = self.lock();
        state.powered()?;
        let here = state.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(here.filter_map(|path| path.file_name().map(PathBuf::from)).collect())
    }

    pub(super) fn free_space(&self) -> FreeSpace {
        let state = self.lock();
        FreeSpace { bytes: state.free(), total: state.capacity.unwrap_or(u64::MAX), files: u64::MAX }
    }

    pub(super) fn lock_dir(&self, dir: &Path) -> Result<Lock, LockError> {
        let mut state = self.lock();
        state.powered().map_err(Failed::to("lock", dir))?;
        if !state.locks.insert(dir.to_owned()) {
            return Err(LockError::Held(dir.to_owned()));
        }
        Ok(Lock { disk: self.clone(), dir: dir.to_owned(), generation: state.generation })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics while holding the disk")
    }
}

impl Handle {
    /// A virtual disk never uses an inode number twice.
    pub(super) fn id(&self) -> FileId {
        FileId { inode: self.inode, born_ns: 0 }
    }

    pub(super) fn size(&self) -> io::Result<u64> {
        self.with(|inode| inode.size as u64)
    }

    pub(super) fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.disk.lock();
        state.change()?;
        if count_down(&mut state.fail_write) {
            return Err(io::Error::from_raw_os_error(state.write_error));
        }
        let free = state.free();
        let State { inodes, generation, .. } = &mut *state;
        let inode = self.find(inodes, *generation)?;
        let (start, wanted) = (offset as usize, offset as usize + bytes.len());
        let fits = wanted.saturating_sub(inode.size) as u64 <= free;
        // As on real disks, the pages that fit are written.
        let end = if fits { wanted } else { (inode.size + free as usize) / PAGE * PAGE };
        if fits || end > start {
            inode.grow(end);
            inode.memory.write(start, &bytes[..end - start]);
            inode.dirty.extend(start / PAGE..end.div_ceil(PAGE));
        }
        fits.then_some(()).ok_or_else(|| io::Error::from_raw_os_error(libc::ENOSPC))
    }

    pub(super) fn allocate(&self, bytes: u64) -> io::Result<()> {
        let size = self.size()?;
        self.write_at(size, &vec![0; bytes.saturating_sub(size) as usize])
    }

    pub(super) fn truncate(&self, bytes: u64) -> io::Result<()> {
        let mut state = self.disk.lock();
        state.change()?;
        let generation = state.generation;
        self.find(&mut state.inodes, generation)?.shorten(bytes as usize);
        Ok(())
    }

    pub(super) fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.with(|inode| {
            if offset as usize + bytes.len() > inode.size {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            inode.memory.read(offset as usize, bytes);
            Ok(())
        })?
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.lock();
        state.operation()?;
        let failed = state.count_down_sync();
        let writable = state.writable();
        let State { inodes, generation, misdirect, misdirected, .. } = &mut *state;
        let inode = self.find(inodes, *generation)?;
        if !inode.dirty.is_empty() {
            writable?;
        }
        if failed.is_err() {
            let unwritten = std::mem::take(&mut inode.dirty);
            inode.stale.extend(unwritten); // like Linux, mark the pages clean although they were not written
            return failed;
        }
        let there = misdirect.and_then(|seed| inode.draw_misdirection(&mut SplitMix64::new(seed)));
        let kept = there.map(|(page, _)| inode.durable_page(page).to_vec());
        inode.write_back();
        if let (Some((page, wrong)), Some(kept)) = (there, kept) {
            inode.misdirect_page(page, wrong, &kept);
            (*misdirect, *misdirected) = (None, Some(self.inode));
        }
        Ok(())
    }

    /// Drops the cache, or verifies it if the file is mapped. The file must have just been synced.
    pub(super) fn uncache(&self) {
        // Like the system call, this is only advice and cannot fail.
        let _ = self.with(|inode| {
            if Arc::strong_count(&inode.memory) == 1 && inode.dirty.is_empty() && inode.size == inode.durable_size {
                inode.forget_cache();
            }
        });
    }

    pub(super) fn drop_cache(&self) -> io::Result<Dropped> {
        self.with(|inode| {
            if Arc::strong_count(&inode.memory) == 1 {
                inode.forget_cache();
                return Ok(Dropped::Yes);
            }
            match inode.cache_matches_disk() {
                true => Ok(Dropped::Verified),
                false => Err(io::Error::new(io::ErrorKind::InvalidData, "the page cache differs from the disk")),
            }
        })?
    }

    pub(super) fn memory(&self) -> io::Result<Arc<Memory>> {
        self.with(|inode| inode.memory.clone())
    }

    fn with<T>(&self, f: impl FnOnce(&mut Inode) -> T) -> io::Result<T> {
        let mut state = self.disk.lock();
        state.powered()?;
        let generation = state.generation;
        Ok(f(self.find(&mut state.inodes, generation)?))
    }

    fn find<'a>(&self, inodes: &'a mut BTreeMap<u64, Inode>, generation: u64) -> io::Result<&'a mut Inode> {
        if self.generation != generation {
            return Err(io::Error::other("this handle is from before a power cut"));
        }
        inodes.get_mut(&self.inode).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Ok(mut state) = self.disk.state.lock()
            && state.generation == self.generation
        {
            state.locks.remove(&self.dir);
        }
    }
}

impl State {
    fn powered(&self) -> io::Result<()> {
        if self.crashed {
            return Err(io::Error::other("the power is gone"));
        }
        Ok(())
    }

    fn operation(&mut self) -> io::Result<()> {
        if self.crash_at.is_some_and(|at| self.operations + 1 >= at) {
            self.crashed = true;
        }
        self.powered()?;
        self.operations += 1;
        Ok(())
    }

    fn writable(&self) -> io::Result<()> {
        if self.read_only {
            return Err(io::Error::from_raw_os_error(libc::EROFS));
        }
        Ok(())
    }

    /// Counts an operation that changes a file or a name, and fails if the disk is off or read-only.
    fn change(&mut self) -> io::Result<()> {
        self.operation()?;
        self.writable()
    }

    fn count_down_sync(&mut self) -> io::Result<()> {
        if count_down(&mut self.fail_sync) {
            return Err(io::Error::from_raw_os_error(self.sync_error));
        }
        Ok(())
    }

    fn used(&self) -> u64 {
        self.inodes.values().map(|inode| inode.size as u64).sum()
    }

    fn free(&self) -> u64 {
        let capacity = if self.is_starved { Some(0) } else { self.capacity };
        capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(self.used()))
    }

    fn inode_at(&mut self, path: &Path) -> Option<&mut Inode> {
        let inode = self.names.get(path)?;
        self.inodes.get_mut(inode)
    }

    /// Applies a power cut to the unsynced name changes. Either a prefix survives (as on a journaling file system) or any subset (as on others).
    fn cut_names(&mut self, random: &mut SplitMix64) {
        let changes = std::mem::take(&mut self.name_changes);
        let prefix = random.below(2) == 0;
        let kept = random.below(changes.len() as u64 + 1) as usize;
        for (i, change) in changes.into_iter().enumerate() {
            if if prefix { i < kept } else { random.below(2) == 0 } {
                change.apply(&mut self.durable_names);
            }
        }
        self.names = self.durable_names.clone();
    }

    fn forget_unnamed(&mut self) {
        let changed = self.name_changes.iter().flat_map(|change| match change {
            NameChange::Link { inode, .. } | NameChange::Rename { inode, .. } => vec![*inode],
            NameChange::Exchange(names) => names.iter().map(|(_, inode)| *inode).collect(),
            NameChange::Unlink { .. } => Vec::new(),
        });
        let named: BTreeSet<u64> =
            self.names.values().chain(self.durable_names.values()).copied().chain(changed).collect();
        self.inodes.retain(|id, inode| named.contains(id) || inode.is_open());
    }
}

impl NameChange {
    fn dir(&self) -> Option<&Path> {
        match self {
            NameChange::Link { path, .. } | NameChange::Unlink { path } => path.parent(),
            NameChange::Rename { to, .. } | NameChange::Exchange([_, (to, _)]) => to.parent(),
        }
    }

    fn apply(self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            NameChange::Link { path, inode } => {
                names.insert(path, inode);
            }
            NameChange::Unlink { path } => {
                names.remove(&path);
            }
            NameChange::Rename { from, to, inode } => {
                names.remove(&from);
                names.insert(to, inode);
            }
            NameChange::Exchange(both) => {
                for (path, inode) in both {
                    names.insert(path, inode);
                }
            }
        }
    }
}

fn count_down(counter: &mut Option<u64>) -> bool {
    let Some(left) = counter else { return false };
    *left -= 1;
    let now = *left == 0;
    if now {
        *counter = None;
    }
    now
}
