//! Decoding allocates in proportion to the input's real size, regardless of the lengths and counts that the input claims.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use raftkv_protocol::kind::Kind;

use crate::common::writer::raw_frame;
use crate::common::{Sample, samples};

/// Wraps the system allocator and counts the bytes that each thread allocates.
struct Counting;

thread_local! {
    static ASKED: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: every call is forwarded to the system allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    /// # Safety
    /// The requirements are those of [`GlobalAlloc::alloc`].
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ASKED.set(ASKED.get() + layout.size());
        // SAFETY: the caller upholds the system allocator's requirements.
        unsafe { System.alloc(layout) }
    }

    /// # Safety
    /// The requirements are those of [`GlobalAlloc::dealloc`].
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: as above; the pointer came from `alloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Returns the bytes allocated while decoding this frame.
fn asked(frame: &[u8]) -> usize {
    let before = ASKED.get();
    let received = Sample::receive(frame);
    let asked = ASKED.get() - before;
    drop(received);
    asked
}

#[test]
fn lying_lengths_and_counts_cost_nothing() {
    for &kind in Kind::ALL {
        for sample in samples(kind, crate::amount(4, 30)) {
            let payload = sample.encode().split_off(16);
            for at in 0..payload.len().saturating_sub(3) {
                for lie in [u32::MAX, 0x7fff_ffff, 0x00ff_ffff, 0x0001_0000] {
                    let mut payload = payload.clone();
                    payload[at..at + 4].copy_from_slice(&lie.to_le_bytes());
                    let frame = raw_frame(kind as u8, kind.head_bytes(), &payload);
                    let asked = asked(&frame);
                    assert!(asked <= 16 * frame.len() + 1024, "{kind}, offset {at}: {asked} bytes for {}", frame.len());
                }
            }
        }
    }
}
