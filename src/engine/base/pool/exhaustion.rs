//! The end of a process whose allocation fails. By default it aborts. A server exits with a message instead (C-99).

use std::alloc::{handle_alloc_error, GlobalAlloc, Layout, System};
use std::sync::OnceLock;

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

// SAFETY: every call is passed on to the system's allocator unchanged, and the handler does not unwind.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: guaranteed by the caller.
        checked(unsafe { System.alloc(layout) }, layout.size())
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: guaranteed by the caller.
        checked(unsafe { System.alloc_zeroed(layout) }, layout.size())
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: guaranteed by the caller.
        checked(unsafe { System.realloc(block, layout, bytes) }, bytes)
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: guaranteed by the caller.
        unsafe { System.dealloc(block, layout) }
    }
}
