//! Level 3: spans of memory mapped from the system and divided into slabs. Each slab holds blocks of one size class.
//!
//! ```text
//!  Span  2 MiB, aligned to 2 MiB: 256 pages of 8 KiB, the first of which is a header that describes the others
//!  Slab  1 to 32 adjacent pages of a span: blocks of one class, with at most 1/32 wasted
//! ```
//!
//! A block's address identifies its span (by rounding down) and its slab (by its page). A slab with no blocks in use returns its pages to
//! the span at once. A span without slabs is idle. The heap keeps one idle span per eight spans in use, and at least one, so that
//! fluctuating demand does not map and unmap repeatedly. Other idle spans are unmapped.
//!
//! A heap uses normal pages for its first span, so that a small heap does not occupy 2 MiB, and requests huge pages after that. Once the
//! heap of a skip list has four spans, it takes further spans from the process-wide supply of pre-faulted spans (`ahead`), if one is ready.
//!
//! Blocks above the largest class are separate mappings. A few freed ones are kept for reuse.
//!
//! Before a mapping would exceed the limit, all idle memory is unmapped. Mapped memory therefore exceeds the limit by at most the free
//! pages and the headers of the spans in use.

mod drain;

use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;

use super::ahead::{ASKING_SPANS_MIN, SUPPLY};
use super::class::{class_bytes, class_for, CLASSES, CLASS_BYTES_MAX};
use super::depot::Magazine;
use super::system::{self, SYSTEM_PAGE_BYTES};
use super::SPAN_BYTES;

const PAGE_BYTES: usize = 8 * 1024;
/// Pages per span, including the header page.
const PAGES: usize = SPAN_BYTES / PAGE_BYTES;
/// Pages per slab of small blocks. Exactly 51 such slabs fill a span.
const SMALL_SLAB_PAGES: usize = 5;
const SLAB_PAGES_MAX: usize = 32;
/// Number of spans searched for free pages in each of two passes, before a new span is mapped. The first pass covers the most recently
/// opened spans. The second goes round-robin through all open spans, and resumes where the previous search stopped.
const SEARCHED_SPANS_MAX: usize = 8;
/// One idle span is kept for this many spans in use.
const SPANS_PER_IDLE: usize = 8;
/// Bytes of freed large blocks that are kept for reuse.
const LARGE_KEPT_BYTES: usize = 4 * 1024 * 1024;

/// Pages per slab, by class.
const SLAB_PAGES: [u8; CLASSES] = {
    let mut pages = [0; CLASSES];
    let mut class = 0;
    while class < CLASSES {
        pages[class] = slab_pages(class_bytes(class)) as u8;
        class += 1;
    }
    pages
};

/// The bytes that all unlimited heaps of the process have mapped.
pub(super) static MAPPED_FOR_STATES: AtomicUsize = AtomicUsize::new(0);

/// The header of a span, stored in its first page.
#[repr(C)]
struct Span {
    /// A bitmap of the pages that belong to no slab. The header page's bit is never set.
    free: [u64; PAGES / 64],
    /// The span's index in [`Pages::open`], valid while the span has a free page.
    place: usize,
    /// The span's index in [`Pages::spans`].
    number: usize,
    /// Bytes of the span's allocated blocks.
    given: usize,
    /// Nothing is allocated in the span. It is not in [`Pages::open`], and none of its slabs is in a list.
    is_draining: bool,
    /// For each page in a slab, the first page of that slab.
    first: [u8; PAGES],
    /// The span's slabs, indexed by their first page.
    slabs: [Slab; PAGES],
}

/// A run of pages divided into blocks of one class.
#[derive(Clone, Copy)]
struct Slab {
    /// Neighbours in the list of the slab's class, valid while the slab has a free block.
    next: *mut Slab,
    previous: *mut Slab,
    /// Head of the free list as a 1-based block number, or 0 if the list is empty. Each free block stores the number of the next.
    free: u16,
    /// Number of blocks that were ever allocated. The memory after them is untouched.
    begun: u16,
    /// Number of blocks currently allocated.
    used: u16,
    class: u8,
}

const _: () = assert!(size_of::<Span>() <= PAGE_BYTES);
const _: () = assert!(CLASSES <= 1 << u8::BITS && PAGES <= 1 << u8::BITS);
const _: () = assert!(SMALL_SLAB_PAGES * PAGE_BYTES / class_bytes(0) < 1 << u16::BITS);
const _: () = assert!(SPAN_BYTES - PAGE_BYTES >= CLASS_BYTES_MAX);

/// All spans of one heap. Dropping it unmaps idle memory. Spans with blocks in use stay mapped.
pub(super) struct Pages {
    /// For each class, a doubly linked list of the slabs that have a free block.
    partial: [*mut Slab; CLASSES],
    /// Spans that have both free and used pages.
    open: Vec<NonNull<Span>>,
    /// The index in `open` where the next search resumes, so that all spans are searched eventually.
    search_from: usize,
    /// Spans whose pages are all free.
    idle: Vec<NonNull<Span>>,
    /// All mapped spans.
    spans: Vec<NonNull<Span>>,
    /// Freed large blocks that are kept for reuse, with their lengths.
    large: Vec<(NonNull<u8>, usize)>,
    /// Bytes of spans and large blocks, in use or not. The heap reads this without taking the lock.
    mapped: Arc<AtomicUsize>,
    /// Bytes of allocated blocks.
    given: usize,
    /// Upper limit for `given`.
    limit: usize,
    /// The heap is unlimited, so it uses pre-faulted spans to avoid stalling when it grows.
    grows: bool,
}

// SAFETY: `Pages` owns the memory that it points to, and none of that memory is bound to a thread.
unsafe impl Send for Pages {}

impl Pages {
    /// Creates a page allocator that allocates at most `limit` bytes, and counts its mappings in `mapped`.
    pub(super) fn new(limit: usize, mapped: Arc<AtomicUsize>) -> Self {
        Self {
            partial: [ptr::null_mut(); CLASSES],
            open: Vec::new(),
            search_from: 0,
            idle: Vec::new(),
            spans: Vec::new(),
            large: Vec::new(),
            mapped,
            given: 0,
            limit,
            grows: limit == usize::MAX,
        }
    }

    /// Returns the bytes mapped from the system.
    pub(super) fn mapped(&self) -> usize {
        self.mapped.load(Ordering::Relaxed)
    }

    fn count_mapped(&mut self, bytes: usize) {
        self.mapped.fetch_add(bytes, Ordering::Relaxed);
        if self.grows {
            MAPPED_FOR_STATES.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// # Safety
    /// The memory was mapped with this length and counted, is not in use, and is in no list.
    unsafe fn unmap(&mut self, memory: NonNull<u8>, bytes: usize) {
        // SAFETY: guaranteed by the caller.
        unsafe { system::unmap(memory, bytes) };
        self.mapped.fetch_sub(bytes, Ordering::Relaxed);
        if self.grows {
            MAPPED_FOR_STATES.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// Returns the bytes of allocated blocks, whether in use or in a magazine.
    pub(super) fn given(&self) -> usize {
        self.given
    }

    /// Allocates one block. Returns `None` if the limit is reached or the system is out of memory.
    pub(super) fn take(&mut self, bytes: usize) -> Option<NonNull<u8>> {
        match bytes <= CLASS_BYTES_MAX {
            true => self.take_of(class_for(bytes)),
            false => self.take_large(bytes),
        }
    }

    /// # Safety
    /// The block was allocated from these pages with the same `bytes`, and is no longer used.
    pub(super) unsafe fn give(&mut self, block: NonNull<u8>, bytes: usize) {
        // SAFETY: guaranteed by the caller.
        unsafe {
            match bytes <= CLASS_BYTES_MAX {
                true => self.give_to(class_for(bytes), block),
                false => self.give_large(block, bytes),
            }
        }
    }

    /// Fills a magazine with blocks of `class`. Stops early if the limit is reached or the system is out of memory.
    pub(super) fn fill(&mut self, class: usize, magazine: &mut Magazine) {
        while !magazine.is_full() {
            let Some(block) = self.take_of(class) else { return };
            magazine.push(block);
        }
    }

    /// Frees all blocks in a magazine.
    ///
    /// # Safety
    /// The blocks were allocated from these pages as blocks of `class`, and are no longer used.
    pub(super) unsafe fn empty(&mut self, class: usize, magazine: &mut Magazine) {
        while let Some(block) = magazine.pop() {
            // SAFETY: guaranteed by the caller.
            unsafe { self.give_to(class, block) };
        }
    }

    fn take_of(&mut self, class: usize) -> Option<NonNull<u8>> {
        if self.given + class_bytes(class) > self.limit {
            return None;
        }
        let slab = NonNull::new(self.partial[class]).or_else(|| self.new_slab(class))?;
        // SAFETY: the slab is in the `partial` list of its class, so it has a free block.
        Some(unsafe { self.take_from(slab) })
    }

    /// Allocates a block that is larger than the largest class.
    pub(super) fn take_large(&mut self, bytes: usize) -> Option<NonNull<u8>> {
        let bytes = large_bytes(bytes)?;
        if self.given.checked_add(bytes)? > self.limit {
            return None;
        }
        let kept = self.large.iter().position(|&(_, kept)| kept == bytes);
        let block = match kept {
            Some(place) => self.large.swap_remove(place).0,
            None => {
                self.trim_before_mapping(bytes);
                let block = system::map(bytes, SYSTEM_PAGE_BYTES)?;
                self.count_mapped(bytes);
                block
            }
        };
        self.given += bytes;
        Some(block)
    }

    /// # Safety
    /// The block came from [`Pages::take_large`] with the same `bytes`, and is no longer used.
    pub(super) unsafe fn give_large(&mut self, block: NonNull<u8>, bytes: usize) {
        let bytes = large_bytes(bytes).expect("the block was allocated with this size");
        self.given -= bytes;
        self.large.push((block, bytes));
        // Unmap the oldest blocks first.
        while self.large.iter().map(|&(_, bytes)| bytes).sum::<usize>() > LARGE_KEPT_BYTES {
            let (block, bytes) = self.large.remove(0);
            self.unmap_large(block, bytes);
        }
    }

    /// Returns all idle memory to the system.
    pub(super) fn trim(&mut self) {
        for (block, bytes) in std::mem::take(&mut self.large) {
            self.unmap_large(block, bytes);
        }
        self.unmap_idle(0);
    }

    fn unmap_large(&mut self, block: NonNull<u8>, bytes: usize) {
        // SAFETY: the block was mapped with this length, has been freed, and is no longer in any list.
        unsafe { self.unmap(block, bytes) };
    }

    /// # Safety
    /// `slab` is in the list of its class.
    unsafe fn take_from(&mut self, slab: NonNull<Slab>) -> NonNull<u8> {
        // SAFETY: a slab in a list lies in a mapped span, and `self` is borrowed exclusively. A freed block holds the number of the next
        // free block in its first bytes. Block sizes are even and at least eight bytes, so that `u16` is aligned.
        unsafe {
            let this = slab.as_ptr();
            let bytes = class_bytes(usize::from((*this).class));
            let (start, blocks) = extent(slab);
            let block = match (*this).free {
                0 => {
                    (*this).begun += 1;
                    start.add(usize::from((*this).begun - 1) * bytes)
                }
                number => {
                    let block = start.add(usize::from(number - 1) * bytes);
                    (*this).free = block.cast::<u16>().read();
                    block
                }
            };
            (*this).used += 1;
            (*span_of(block).as_ptr()).given += bytes;
            self.given += bytes;
            if (*this).free == 0 && usize::from((*this).begun) == blocks {
                self.unlink(slab);
            }
            block
        }
    }

    /// # Safety
    /// The block was allocated from these pages as a block of `class`, and is no longer used.
    unsafe fn give_to(&mut self, class: usize, block: NonNull<u8>) {
        // SAFETY: the block lies in a slab of a mapped span, at a multiple of its class size, and we own it now. See `take_from`.
        unsafe {
            let slab = slab_of(block);
            let this = slab.as_ptr();
            assert!(
                usize::from((*this).class) == class && (*this).used > 0,
                "a freed block was not allocated with this size"
            );
            let bytes = class_bytes(class);
            let (start, blocks) = extent(slab);
            let was_full = (*this).free == 0 && usize::from((*this).begun) == blocks;
            let number = (block.addr().get() - start.addr().get()) / bytes;
            block.cast::<u16>().write((*this).free);
            (*this).free = number as u16 + 1;
            (*this).used -= 1;
            self.given -= bytes;
            let span = span_of(block);
            (*span.as_ptr()).given -= bytes;
            if span.as_ref().is_draining {
                return self.note_drained(slab);
            }
            match ((*this).used, was_full) {
                (0, _) => {
                    if !was_full {
                        self.unlink(slab);
                    }
                    self.free_slab(slab);
                }
                (_, true) => self.link(slab),
                (_, false) => {}
            }
        }
    }

    /// Creates a slab of `class` and links it into the list of that class.
    fn new_slab(&mut self, class: usize) -> Option<NonNull<Slab>> {
        let pages = usize::from(SLAB_PAGES[class]);
        let (span, first) = match self.find_pages(pages) {
            Some(found) => found,
            None => (self.open_span()?, 1),
        };
        // SAFETY: the span is mapped, these pages are free, and `self` is borrowed exclusively.
        unsafe {
            let this = span.as_ptr();
            (*this).take(first, pages);
            if (*this).is_full() {
                self.close(span);
            }
            (*this).slabs[first] = Slab { class: class as u8, ..NO_SLAB };
            let slab = NonNull::new_unchecked(&raw mut (*this).slabs[first]);
            self.link(slab);
            Some(slab)
        }
    }

    /// # Safety
    /// The slab has no blocks in use and is in no list.
    unsafe fn free_slab(&mut self, slab: NonNull<Slab>) {
        // SAFETY: the slab lies in a mapped span, and `self` is borrowed exclusively.
        unsafe {
            let span = span_of(slab.cast());
            let first = slab_number(slab);
            let pages = usize::from(SLAB_PAGES[usize::from(slab.as_ref().class)]);
            let this = span.as_ptr();
            if (*this).is_full() {
                self.open(span);
            }
            (*this).give(first, pages);
            if (*this).is_idle() {
                self.close(span);
                self.idle.push(span);
                let in_use = self.spans.len() - self.idle.len();
                self.unmap_idle((in_use / SPANS_PER_IDLE).max(1));
            }
        }
    }

    /// Finds a run of free pages, first in the most recently opened spans, then in the others round-robin.
    fn find_pages(&mut self, pages: usize) -> Option<(NonNull<Span>, usize)> {
        // SAFETY: the span is mapped, and cannot change while `self` is borrowed.
        let find = |span: NonNull<Span>| unsafe { span.as_ref() }.find(pages).map(|first| (span, first));
        let newest = self.open.iter().rev().take(SEARCHED_SPANS_MAX).find_map(|span| find(*span));
        if newest.is_some() {
            return newest;
        }
        for _ in 0..SEARCHED_SPANS_MAX.min(self.open.len()) {
            self.search_from = if self.search_from < self.open.len() { self.search_from } else { 0 };
            let found = find(self.open[self.search_from]);
            if found.is_some() {
                return found; // the next search starts at this span, which may have more free pages
            }
            self.search_from += 1;
        }
        None
    }

    /// Takes an idle span or maps a new one, and adds it to `open`.
    fn open_span(&mut self) -> Option<NonNull<Span>> {
        let span = match self.idle.pop() {
            Some(span) => span,
            None => self.map_span()?,
        };
        self.open(span);
        Some(span)
    }

    /// Unmaps idle memory if mapping `bytes` more would exceed the limit.
    fn trim_before_mapping(&mut self, bytes: usize) {
        if self.mapped().saturating_add(bytes) > self.limit {
            self.trim();
        }
    }

    fn map_span(&mut self) -> Option<NonNull<Span>> {
        self.trim_before_mapping(SPAN_BYTES);
        let asks = self.grows && self.spans.len() >= ASKING_SPANS_MIN;
        let ahead = if asks { SUPPLY.take() } else { None };
        let memory = match ahead {
            Some(touched) => touched,
            None => {
                let memory = system::map(SPAN_BYTES, SPAN_BYTES)?;
                if !self.spans.is_empty() {
                    system::advise_huge(memory, SPAN_BYTES);
                }
                memory
            }
        };
        self.count_mapped(SPAN_BYTES);
        let span = memory.cast::<Span>();
        // SAFETY: the memory is mapped, exclusively ours, aligned, larger than the header, and zeroed. All zeroes are a valid header with
        // no free pages.
        unsafe {
            let free = &mut (*span.as_ptr()).free;
            *free = [u64::MAX; PAGES / 64];
            free[0] -= 1;
            (*span.as_ptr()).number = self.spans.len();
        }
        self.spans.push(span);
        Some(span)
    }

    /// Unmaps idle spans until at most `most` remain.
    fn unmap_idle(&mut self, most: usize) {
        while self.idle.len() > most {
            let span = self.idle.swap_remove(0);
            // SAFETY: the span was idle.
            unsafe { self.unmap_span(span) };
        }
    }

    /// # Safety
    /// None of the span's pages is in use, and only `spans` refers to it.
    unsafe fn unmap_span(&mut self, span: NonNull<Span>) {
        // SAFETY: this span and the span that moves to its index are mapped, and the caller guarantees the rest.
        unsafe {
            let number = span.as_ref().number;
            assert!(self.spans.swap_remove(number) == span, "a span stores its index in `spans`");
            if let Some(moved) = self.spans.get(number) {
                (*moved.as_ptr()).number = number;
            }
            self.unmap(span.cast(), SPAN_BYTES);
        }
    }

    /// Puts a span into `open`.
    fn open(&mut self, span: NonNull<Span>) {
        // SAFETY: the span is mapped, and `self` is borrowed exclusively.
        unsafe { (*span.as_ptr()).place = self.open.len() };
        self.open.push(span);
    }

    /// Takes a span out of `open`.
    fn close(&mut self, span: NonNull<Span>) {
        // SAFETY: this span and the span that moves to its index are mapped, and `self` is borrowed exclusively.
        unsafe {
            let place = span.as_ref().place;
            assert!(self.open.swap_remove(place) == span, "a span stores its index in `open`");
            if let Some(moved) = self.open.get(place) {
                (*moved.as_ptr()).place = place;
            }
        }
    }

    /// # Safety
    /// The slab is in no list.
    unsafe fn link(&mut self, slab: NonNull<Slab>) {
        // SAFETY: this slab and all slabs in lists lie in mapped spans, and `self` is borrowed exclusively.
        unsafe {
            let this = slab.as_ptr();
            let head = &mut self.partial[usize::from((*this).class)];
            ((*this).next, (*this).previous) = (*head, ptr::null_mut());
            if !head.is_null() {
                (**head).previous = this;
            }
            *head = this;
        }
    }

    /// # Safety
    /// The slab is in the list of its class.
    unsafe fn unlink(&mut self, slab: NonNull<Slab>) {
        // SAFETY: as in `link`.
        unsafe {
            let Slab { next, previous, class, .. } = *slab.as_ptr();
            match previous.is_null() {
                true => self.partial[usize::from(class)] = next,
                false => (*previous).next = next,
            }
            if !next.is_null() {
                (*next).previous = previous;
            }
        }
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        self.trim();
    }
}

const NO_SLAB: Slab = Slab { next: ptr::null_mut(), previous: ptr::null_mut(), free: 0, begun: 0, used: 0, class: 0 };

impl Span {
    fn is_idle(&self) -> bool {
        self.free.iter().map(|word| word.count_ones() as usize).sum::<usize>() == PAGES - 1
    }

    fn is_full(&self) -> bool {
        self.free.iter().all(|&word| word == 0)
    }

    /// Finds `pages` adjacent free pages and returns the first.
    fn find(&self, pages: usize) -> Option<usize> {
        let mut page = 1;
        while page + pages <= PAGES {
            match (page..page + pages).rev().find(|&page| !self.is_free(page)) {
                Some(used) => page = used + 1,
                None => return Some(page),
            }
        }
        None
    }

    fn is_free(&self, page: usize) -> bool {
        self.free[page / 64] >> (page % 64) & 1 == 1
    }

    fn take(&mut self, first: usize, pages: usize) {
        for page in first..first + pages {
            assert!(self.is_free(page), "a page is in one slab");
            self.free[page / 64] ^= 1 << (page % 64);
            self.first[page] = first as u8;
        }
    }

    fn give(&mut self, first: usize, pages: usize) {
        for page in first..first + pages {
            assert!(!self.is_free(page), "a free page is in no slab");
            self.free[page / 64] ^= 1 << (page % 64);
        }
    }
}

/// Returns the span that contains an address.
fn span_of(inside: NonNull<u8>) -> NonNull<Span> {
    let base = inside.as_ptr().map_addr(|address| address & !(SPAN_BYTES - 1));
    NonNull::new(base).expect("address 0 is never mapped").cast()
}

/// # Safety
/// The block lies in a slab of a mapped span, and no other thread uses that span's header during the call.
unsafe fn slab_of(block: NonNull<u8>) -> NonNull<Slab> {
    let span = span_of(block).as_ptr();
    let page = block.addr().get() % SPAN_BYTES / PAGE_BYTES;
    // SAFETY: guaranteed by the caller. `first` is the index of a page of the span.
    unsafe {
        let first = usize::from((*span).first[page]);
        NonNull::new_unchecked(&raw mut (*span).slabs[first])
    }
}

/// Returns the index of the slab's first page.
fn slab_number(slab: NonNull<Slab>) -> usize {
    let inside = slab.addr().get() % SPAN_BYTES;
    (inside - std::mem::offset_of!(Span, slabs)) / size_of::<Slab>()
}

/// Returns the address of a slab's first block and the number of its blocks.
///
/// # Safety
/// The slab lies in a mapped span.
unsafe fn extent(slab: NonNull<Slab>) -> (NonNull<u8>, usize) {
    // SAFETY: guaranteed by the caller. All pages of a slab lie in its span.
    unsafe {
        let class = usize::from((*slab.as_ptr()).class);
        let start = span_of(slab.cast()).cast::<u8>().add(slab_number(slab) * PAGE_BYTES);
        (start, usize::from(SLAB_PAGES[class]) * PAGE_BYTES / class_bytes(class))
    }
}

/// Returns the fewest pages for which a slab of blocks of this size wastes at most 1/32 of its space. A solution exists for every class.
const fn slab_pages(block: usize) -> usize {
    let mut pages = if block <= PAGE_BYTES / 8 { SMALL_SLAB_PAGES } else { 1 };
    while pages * PAGE_BYTES < block || pages * PAGE_BYTES % block > pages * PAGE_BYTES / 32 {
        pages += 1;
    }
    assert!(pages <= SLAB_PAGES_MAX);
    pages
}

/// Returns the size of the mapping for a large block.
pub(super) fn large_bytes(bytes: usize) -> Option<usize> {
    bytes.checked_next_multiple_of(SYSTEM_PAGE_BYTES)
}
