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
//! A new slab goes into the oldest span that has enough adjacent free pages. A block is *charged* with its share of the
//! pages that this can leave free ([`charged_bytes`]), so spans that were filled without any free in between take at
//! most the charges of their slabs and 8/7 of a span. Draining (`drain`) brings any heap back to that state.
//!
//! A heap uses normal pages for its first span, so that a small heap does not occupy 2 MiB, and requests huge pages after that. Once the
//! heap of a skip list has four spans, it takes further spans from the process-wide supply of pre-faulted spans (`ahead`), if one is ready.
//!
//! Blocks above the largest class are separate mappings. A few freed ones are kept for reuse.
//!
//! Before a mapping would exceed the limit, all idle memory is unmapped. Mapped memory therefore exceeds the limit by at most the free
//! pages and the headers of the spans in use.

mod drain;

use std::ops::Range;
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::SPAN_BYTES;
use super::ahead::{ASKING_SPANS_MIN, SUPPLY};
use super::class::{CLASS_BYTES_MAX, CLASSES, class_bytes, class_for};
use super::depot::Magazine;
use super::system::{self, SYSTEM_PAGE_BYTES};

const PAGE_BYTES: usize = 8 * 1024;
/// Pages per span, including the header page.
const PAGES: usize = SPAN_BYTES / PAGE_BYTES;
/// Pages per slab of small blocks. Exactly 51 such slabs fill a span.
const SMALL_SLAB_PAGES: usize = 5;
const SLAB_PAGES_MAX: usize = 32;
/// The search for free pages skips this many spans at a time, with vector instructions.
const SEARCH_STRIDE: usize = 64;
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

/// The charge for a block, by class. It never falls from one class to the next.
///
/// A span is passed over for a slab of n pages only if fewer than n pages are free, so a slab pays for n of the
/// `PAGES - n` pages that are then in use at least.
const CHARGES: &[u32; CLASSES] = &{
    let mut charges = [0; CLASSES];
    let mut highest = 0;
    let mut class = 0;
    while class < CLASSES {
        let pages = SLAB_PAGES[class] as usize;
        let charge = (SPAN_BYTES * pages).div_ceil((PAGES - pages) * slab_blocks(class));
        if charge > highest {
            highest = charge;
        }
        charges[class] = highest as u32;
        class += 1;
    }
    charges
};

/// The bytes that all unlimited heaps of the process have mapped.
pub(super) static MAPPED_FOR_STATES: AtomicUsize = AtomicUsize::new(0);

/// The header of a span, stored in its first page.
#[repr(C)]
struct Span {
    /// A bitmap of the pages that belong to no slab. The header page's bit is never set.
    free: [u64; PAGES / 64],
    /// The span's number in [`Pages::spans`], valid unless the span is idle.
    serial: u64,
    /// The sum of the charges for the span's allocated blocks.
    charged: usize,
    /// A block has been freed since the span was last idle.
    has_holes: bool,
    /// Nothing is allocated in the span. Its entry in [`Pages::runs`] is 0, and none of its slabs is in a list.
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
    /// The spans that have a slab, each with its serial number, oldest first.
    spans: Vec<(u64, NonNull<Span>)>,
    /// For each of `spans`, the most adjacent pages that a new slab can take.
    runs: Vec<u8>,
    /// The last serial number.
    opened: u64,
    /// Spans whose pages are all free.
    idle: Vec<NonNull<Span>>,
    /// Freed large blocks that are kept for reuse, with their lengths.
    large: Vec<(NonNull<u8>, usize)>,
    /// Bytes of spans and large blocks, in use or not. The heap reads this without taking the lock.
    mapped: Arc<AtomicUsize>,
    /// Bytes of allocated blocks.
    given: usize,
    /// The charges for the blocks that their slabs have never handed out.
    untouched: usize,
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
            spans: Vec::new(),
            runs: Vec::new(),
            opened: 0,
            idle: Vec::new(),
            large: Vec::new(),
            mapped,
            given: 0,
            untouched: 0,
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

    /// Returns the charges for the rest of the slabs that are still being filled. There is one for each class in use.
    pub(super) fn untouched(&self) -> usize {
        self.untouched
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
            let class = usize::from((*this).class);
            let bytes = class_bytes(class);
            let (start, blocks) = extent(slab);
            let block = match (*this).free {
                0 => {
                    (*this).begun += 1;
                    self.untouched -= charge(class);
                    start.add(usize::from((*this).begun - 1) * bytes)
                }
                number => {
                    let block = start.add(usize::from(number - 1) * bytes);
                    (*this).free = block.cast::<u16>().read();
                    block
                }
            };
            (*this).used += 1;
            (*span_of(block).as_ptr()).charged += charge(class);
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
            (*span.as_ptr()).charged -= charge(class);
            (*span.as_ptr()).has_holes = true;
            let is_draining = span.as_ref().is_draining;
            let is_listed = !was_full && !is_draining;
            if (*this).used == 0 {
                if is_listed {
                    self.unlink(slab);
                }
                self.free_slab(slab);
            } else if was_full && !is_draining {
                self.link(slab);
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
            self.update_run(span);
            self.untouched += slab_blocks(class) * charge(class);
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
            let class = usize::from(slab.as_ref().class);
            self.untouched -= (slab_blocks(class) - usize::from(slab.as_ref().begun)) * charge(class);
            (*span.as_ptr()).give(slab_number(slab), usize::from(SLAB_PAGES[class]));
            match span.as_ref().is_idle() {
                true => self.close_span(span),
                false => self.update_run(span),
            }
        }
    }

    /// Finds `pages` adjacent free pages in the oldest span that has them.
    fn find_pages(&self, pages: usize) -> Option<(NonNull<Span>, usize)> {
        let is_enough = |run: u8| usize::from(run) >= pages;
        let longest = |runs: &[u8]| runs.iter().copied().fold(0, u8::max);
        let skipped = SEARCH_STRIDE * self.runs.chunks(SEARCH_STRIDE).position(|runs| is_enough(longest(runs)))?;
        let (_, span) = self.spans[skipped + self.runs[skipped..].iter().copied().position(is_enough)?];
        // SAFETY: the span is mapped, and cannot change while `self` is borrowed.
        let run = unsafe { span.as_ref() }.free_runs().find(|run| run.len() >= pages);
        Some((span, run.expect("`runs` is up to date").start))
    }

    /// Takes an idle span or maps a new one, and appends it to `spans`.
    fn open_span(&mut self) -> Option<NonNull<Span>> {
        let span = match self.idle.pop() {
            Some(span) => span,
            None => self.map_span()?,
        };
        self.opened += 1;
        // SAFETY: the span is mapped, and `self` is borrowed exclusively.
        unsafe {
            (*span.as_ptr()).serial = self.opened;
            (*span.as_ptr()).has_holes = false;
        }
        self.spans.push((self.opened, span));
        self.runs.push((PAGES - 1) as u8);
        Some(span)
    }

    /// Takes a span out of `spans`. It becomes idle, or is unmapped at once if it was draining.
    ///
    /// # Safety
    /// The span is in `spans`, and has no slab.
    unsafe fn close_span(&mut self, span: NonNull<Span>) {
        // SAFETY: a span in `spans` is mapped.
        let Span { serial, is_draining, .. } = *unsafe { span.as_ref() };
        let position = self.position(serial);
        self.spans.remove(position);
        self.runs.remove(position);
        if is_draining {
            // SAFETY: the span has no slab, and is no longer in a list.
            return unsafe { self.unmap(span.cast(), SPAN_BYTES) };
        }
        self.idle.push(span);
        self.unmap_idle((self.spans.len() / SPANS_PER_IDLE).max(1));
    }

    /// Updates a span's entry in `runs`.
    ///
    /// # Safety
    /// The span is in `spans`.
    unsafe fn update_run(&mut self, span: NonNull<Span>) {
        // SAFETY: a span in `spans` is mapped, and this function does not change it.
        let span = unsafe { span.as_ref() };
        let longest = span.free_runs().map(|run| run.len()).max().filter(|_| !span.is_draining);
        let position = self.position(span.serial);
        self.runs[position] = longest.unwrap_or(0) as u8;
    }

    fn position(&self, serial: u64) -> usize {
        self.spans.binary_search_by_key(&serial, |(serial, _)| *serial).expect("a span with a slab is in `spans`")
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
        }
        Some(span)
    }

    /// Unmaps idle spans until at most `most` remain.
    fn unmap_idle(&mut self, most: usize) {
        while self.idle.len() > most {
            let span = self.idle.swap_remove(0);
            // SAFETY: the span was idle, and is no longer in a list.
            unsafe { self.unmap(span.cast(), SPAN_BYTES) };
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

    /// The runs of adjacent free pages, in ascending order.
    fn free_runs(&self) -> impl Iterator<Item = Range<usize>> + '_ {
        let mut end = 0;
        std::iter::from_fn(move || {
            let start = first_set(self.free, end);
            end = first_set(self.free.map(|word| !word), start);
            (start < end).then_some(start..end)
        })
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

/// Returns the first page at or after `from` whose bit is set, or [`PAGES`] if there is none.
fn first_set(bitmap: [u64; PAGES / 64], from: usize) -> usize {
    let in_word = |word: usize| {
        let skipped = from.saturating_sub(word * 64);
        let bits = bitmap[word] >> skipped << skipped;
        (bits != 0).then(|| word * 64 + bits.trailing_zeros() as usize)
    };
    (from / 64..bitmap.len()).find_map(in_word).unwrap_or(PAGES)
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
        (start, slab_blocks(class))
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

/// Returns the number of blocks in a slab of `class`.
const fn slab_blocks(class: usize) -> usize {
    SLAB_PAGES[class] as usize * PAGE_BYTES / class_bytes(class)
}

const fn charge(class: usize) -> usize {
    CHARGES[class] as usize
}

/// Returns the memory that a block of `bytes` takes, with its share of the waste in its slab and its span (C-186).
#[inline]
pub const fn charged_bytes(bytes: usize) -> usize {
    match bytes <= CLASS_BYTES_MAX {
        true => charge(class_for(bytes)),
        false => bytes.next_multiple_of(SYSTEM_PAGE_BYTES),
    }
}

/// Returns the size of the mapping for a large block.
pub(super) fn large_bytes(bytes: usize) -> Option<usize> {
    bytes.checked_next_multiple_of(SYSTEM_PAGE_BYTES)
}
