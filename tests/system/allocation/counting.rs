//! A global allocator that counts its calls by kind of thread. The counts are in a shared file mapping, so that a test can read a
//! server's counts without sending it a request.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::path::Path;
use std::ptr;
use std::sync::atomic::{AtomicPtr, AtomicU64, Ordering};

use memmap2::{MmapOptions, MmapRaw};

/// The environment variable that names a server's counts file.
pub const COUNTS: &str = "ALLOCATION_COUNTS";

/// The kinds of thread that are counted separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Io = 1,
    Raft = 2,
    Wal = 3,
    Other = 4,
}

/// The threads that take part in every operation.
pub const HOT: [Kind; 3] = [Kind::Io, Kind::Raft, Kind::Wal];

/// The allocator calls of one kind of thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Calls {
    /// Allocations, including reallocations.
    pub taken: u64,
    /// The total size of those allocations.
    pub bytes: u64,
    /// Deallocations.
    pub given: u64,
    /// Calls of `mmap`, from which the pool and the skip list's heap get their pages.
    pub mapped: u64,
}

impl Calls {
    /// Returns the calls made since `before`.
    pub fn since(&self, before: &Calls) -> Calls {
        Calls {
            taken: self.taken - before.taken,
            bytes: self.bytes - before.bytes,
            given: self.given - before.given,
            mapped: self.mapped - before.mapped,
        }
    }
}

const NUMBERS: usize = 4;
/// The size of the counts file. Kind 0 is unused.
const FILE_BYTES: usize = 5 * NUMBERS * size_of::<AtomicU64>();

/// The mapping of this process's counts file. While it is null, nothing is counted there.
static SHARED: AtomicPtr<AtomicU64> = AtomicPtr::new(ptr::null_mut());

thread_local! {
    /// This thread's kind, once its name identifies it.
    static KIND: Cell<Option<Kind>> = const { Cell::new(None) };
    /// Blocks that this thread has allocated.
    static TAKEN: Cell<u64> = const { Cell::new(0) };
    /// See [`live_bytes`].
    static LIVE: Cell<isize> = const { Cell::new(0) };
}

/// Wraps the system allocator and counts its calls.
struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every call is forwarded unchanged to the system allocator, and counting does not allocate.
unsafe impl GlobalAlloc for Counting {
    /// # Safety
    /// The requirements are those of [`GlobalAlloc::alloc`].
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(Calls { taken: 1, bytes: layout.size() as u64, ..Calls::default() });
        LIVE.set(LIVE.get() + block_bytes(layout.size()));
        // SAFETY: the caller upholds the system allocator's requirements.
        unsafe { System.alloc(layout) }
    }

    /// # Safety
    /// The requirements are those of [`GlobalAlloc::alloc_zeroed`].
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(Calls { taken: 1, bytes: layout.size() as u64, ..Calls::default() });
        LIVE.set(LIVE.get() + block_bytes(layout.size()));
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    /// # Safety
    /// The requirements are those of [`GlobalAlloc::realloc`].
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        count(Calls { taken: 1, bytes: bytes as u64, given: 1, mapped: 0 });
        LIVE.set(LIVE.get() + block_bytes(bytes) - block_bytes(layout.size()));
        // SAFETY: as above; the pointer came from this allocator, which is the system's.
        unsafe { System.realloc(pointer, layout, bytes) }
    }

    /// # Safety
    /// The requirements are those of [`GlobalAlloc::dealloc`].
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(Calls { given: 1, ..Calls::default() });
        LIVE.set(LIVE.get() - block_bytes(layout.size()));
        // SAFETY: as above.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Replaces the C library's `mmap`, which all Rust code in this binary calls, and counts the calls.
///
/// # Safety
/// The requirements are those of the system call.
#[unsafe(no_mangle)]
unsafe extern "C" fn mmap(
    place: *mut libc::c_void,
    bytes: usize,
    protection: libc::c_int,
    flags: libc::c_int,
    file: libc::c_int,
    offset: libc::off_t,
) -> *mut libc::c_void {
    count(Calls { mapped: 1, ..Calls::default() });
    // SAFETY: the caller upholds the system call's requirements.
    let address = unsafe { libc::syscall(libc::SYS_mmap, place, bytes, protection, flags, file, offset) };
    ptr::with_exposed_provenance_mut(address as usize)
}

fn count(calls: Calls) {
    TAKEN.set(TAKEN.get() + calls.taken);
    let shared = SHARED.load(Ordering::Relaxed);
    if shared.is_null() {
        return;
    }
    let first = kind() as usize * NUMBERS;
    for (number, add) in [calls.taken, calls.bytes, calls.given, calls.mapped].into_iter().enumerate() {
        if add > 0 {
            // SAFETY: the mapping is `FILE_BYTES` long, which covers the counters of every kind, and is never unmapped.
            unsafe { &*shared.add(first + number) }.fetch_add(add, Ordering::Relaxed);
        }
    }
}

/// Derives the kind from the thread's name. A new thread allocates before it is named, so the name is reread until it matches [`HOT`].
fn kind() -> Kind {
    KIND.try_with(|kind| {
        if kind.get().is_none() {
            kind.set(hot_by_name());
        }
        kind.get().unwrap_or(Kind::Other)
    })
    .unwrap_or(Kind::Other)
}

fn hot_by_name() -> Option<Kind> {
    let mut name = [0_u8; 16];
    // SAFETY: PR_GET_NAME writes at most 16 bytes, the last of them 0.
    unsafe { libc::prctl(libc::PR_GET_NAME, name.as_mut_ptr()) };
    match &name {
        [b'i', b'o', b'-', ..] => Some(Kind::Io),
        [b'r', b'a', b'f', b't', 0, ..] => Some(Kind::Raft),
        [b'w', b'a', b'l', 0, ..] => Some(Kind::Wal),
        _ => None,
    }
}

/// Starts counting this process's calls in the file that [`COUNTS`] names.
pub fn count_in_file() {
    let path = std::env::var_os(COUNTS).expect("the test has named a file");
    let file = OpenOptions::new().read(true).write(true).open(path).expect("the file is there");
    let map = Box::leak(Box::new(map(&file)));
    SHARED.store(map.as_mut_ptr().cast(), Ordering::Relaxed);
}

/// How many blocks this thread allocates during `work`.
pub fn allocated(work: impl FnOnce()) -> u64 {
    let before = TAKEN.get();
    work();
    TAKEN.get() - before
}

/// The memory of the blocks that this thread has allocated, less that of those that it has freed.
pub fn live_bytes() -> isize {
    LIVE.get()
}

/// The memory that glibc's allocator takes for a block.
fn block_bytes(size: usize) -> isize {
    (size + 8).next_multiple_of(16).max(32).cast_signed()
}

/// The test's view of a server's counts file.
pub struct Counts(MmapRaw);

impl Counts {
    /// Creates a zeroed counts file.
    pub fn create(path: &Path) -> Counts {
        let file = OpenOptions::new().create(true).truncate(true).read(true).write(true).open(path).expect("a file");
        file.set_len(FILE_BYTES as u64).expect("a length");
        Counts(map(&file))
    }

    /// Returns the calls that threads of this kind have made so far.
    pub fn of(&self, kind: Kind) -> Calls {
        let number = |number: usize| {
            let place = self.0.as_ptr().cast::<AtomicU64>().wrapping_add(kind as usize * NUMBERS + number);
            // SAFETY: the mapping is `FILE_BYTES` long, aligned to a page, and lives as long as `self`.
            unsafe { &*place }.load(Ordering::Relaxed)
        };
        Calls { taken: number(0), bytes: number(1), given: number(2), mapped: number(3) }
    }
}

fn map(file: &File) -> MmapRaw {
    MmapOptions::new().len(FILE_BYTES).map_raw(file).expect("a mapping")
}
