//! The end of a process whose allocation fails. By default it aborts. A server exits with a message instead (C-99).

use std::alloc::{GlobalAlloc, Layout, System, handle_alloc_error};
use std::ptr::{self, NonNull};
use std::sync::OnceLock;

use super::system::{self, SYSTEM_PAGE_BYTES};

/// The alignment that `malloc` gives every block.
const MALLOC_ALIGN: usize = 16;
const MAPPED_BYTES_MIN: usize = 16 << 20;

static HANDLER: OnceLock<fn(usize) -> !> = OnceLock::new();

/// The system's allocator, which reports a failure to the handler of [`on_out_of_memory`], if there is one.
pub struct Allocator;

/// Sets the function that ends the process when this many bytes cannot be allocated. It must not allocate.
pub fn on_out_of_memory(handler: fn(usize) -> !) {
    HANDLER.get_or_init(|| handler);
}

/// Ends the process, because a heap could not map memory for `layout`.
#[cold]
pub fn out_of_memory(layout: Layout) -> ! {
    report(layout.size());
    handle_alloc_error(layout)
}

#[cold]
fn report(bytes: usize) {
    if let Some(handler) = HANDLER.get() {
        handler(bytes);
    }
}

#[inline]
fn checked(block: *mut u8, bytes: usize) -> *mut u8 {
    if block.is_null() {
        report(bytes);
    }
    block
}

/// Returns the length of the mapping for a block that bypasses the system's allocator. glibc keeps a large aligned
/// block after it is freed, and often cannot use it again. Each password hash would leave 19 MiB behind.
#[inline]
fn mapped_bytes(layout: Layout) -> Option<usize> {
    let is_mapped =
        (MALLOC_ALIGN + 1..=SYSTEM_PAGE_BYTES).contains(&layout.align()) && layout.size() >= MAPPED_BYTES_MIN;
    is_mapped.then(|| layout.size().next_multiple_of(SYSTEM_PAGE_BYTES))
}

#[cold]
fn map(bytes: usize) -> *mut u8 {
    system::map(bytes, SYSTEM_PAGE_BYTES).map_or(ptr::null_mut(), NonNull::as_ptr)
}

// SAFETY: a block's layout decides whether it is a zeroed mapping of its own or comes from the system's allocator, so
// it is freed where it came from. A mapping is aligned to a page. The handler does not unwind.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: guaranteed by the caller.
        checked(mapped_bytes(layout).map_or_else(|| unsafe { System.alloc(layout) }, map), layout.size())
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: guaranteed by the caller.
        checked(mapped_bytes(layout).map_or_else(|| unsafe { System.alloc_zeroed(layout) }, map), layout.size())
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        if layout.align() <= MALLOC_ALIGN {
            // SAFETY: guaranteed by the caller. No block with this alignment is a mapping.
            return checked(unsafe { System.realloc(block, layout, bytes) }, bytes);
        }
        // SAFETY: the caller guarantees that the new layout is valid, and that `block` has the old one. The blocks are
        // distinct.
        unsafe {
            let new = self.alloc(Layout::from_size_align_unchecked(bytes, layout.align()));
            if !new.is_null() {
                ptr::copy_nonoverlapping(block, new, layout.size().min(bytes));
                self.dealloc(block, layout);
            }
            new
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller guarantees that the block was allocated with this layout, so it is not null, and is no
        // longer used.
        unsafe {
            match mapped_bytes(layout) {
                Some(bytes) => system::unmap(NonNull::new_unchecked(block), bytes),
                None => System.dealloc(block, layout),
            }
        }
    }
}
