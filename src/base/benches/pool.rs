//! Measures allocation as it happens in a server, where one thread allocates and another frees. The blocks have the sizes of skip list nodes,
//! versions and small commands, and are passed over a channel in batches of 64. The benchmark compares raftkv's own heap and its caches with
//! the process's allocator. To measure a different allocator, preload it: `LD_PRELOAD=libjemalloc.so.2`.
//!
//! ```text
//! cargo bench -p raftkv-base --bench pool
//! ```
//!
//! Prints the CPU time of both threads to allocate, write and free one block, as the median of five interleaved rounds. The first row only passes
//! the batches, and is the overhead to subtract from the other rows.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a benchmark has threads and a clock")]

use std::alloc::{Layout, alloc, dealloc};
use std::ptr::NonNull;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use raftkv_base::pool::{Cache, Heap};
use rustix::time::{ClockId, clock_gettime};

const BLOCKS: usize = 4_000_000;
const BATCH: usize = 64;
const IN_FLIGHT: usize = 64;
const ROUNDS: usize = 5;
const SIZES: [usize; 8] = [40, 48, 104, 296, 40, 104, 552, 1064];

/// Blocks with their sizes, to be passed to the thread that frees them.
struct Batch(Vec<(NonNull<u8>, usize)>);

// SAFETY: the batch owns its blocks exclusively.
unsafe impl Send for Batch {}

/// One thread's handle to an allocator.
trait Memory: Send + 'static {
    fn take(&mut self, bytes: usize) -> NonNull<u8>;
    /// # Safety
    /// `block` must come from the other thread's `take` with the same `bytes`.
    unsafe fn give(&mut self, block: NonNull<u8>, bytes: usize);
}

struct Nothing;

struct System;

impl Memory for Nothing {
    fn take(&mut self, _bytes: usize) -> NonNull<u8> {
        NonNull::dangling()
    }
    /// # Safety
    /// The requirements are those of [`Memory::give`].
    unsafe fn give(&mut self, _block: NonNull<u8>, _bytes: usize) {}
}

impl Memory for System {
    fn take(&mut self, bytes: usize) -> NonNull<u8> {
        // SAFETY: no size is 0.
        touched(NonNull::new(unsafe { alloc(layout(bytes)) }).expect("there is memory"))
    }
    /// # Safety
    /// The requirements are those of [`Memory::give`].
    unsafe fn give(&mut self, block: NonNull<u8>, bytes: usize) {
        // SAFETY: guaranteed by the caller.
        unsafe { dealloc(block.as_ptr(), layout(bytes)) }
    }
}

impl Memory for Cache {
    fn take(&mut self, bytes: usize) -> NonNull<u8> {
        touched(self.alloc(bytes).expect("there is memory"))
    }
    /// # Safety
    /// The requirements are those of [`Memory::give`].
    unsafe fn give(&mut self, block: NonNull<u8>, bytes: usize) {
        // SAFETY: guaranteed by the caller.
        unsafe { self.free(block, bytes) }
    }
}

fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes, 8).expect("small")
}

fn touched(block: NonNull<u8>) -> NonNull<u8> {
    // SAFETY: this thread owns the block, which has at least eight bytes.
    unsafe { block.cast::<u64>().write(7) };
    block
}

fn main() {
    let mut rows = [const { Vec::new() }; 3];
    for _ in 0..ROUNDS {
        let heap = Heap::new(usize::MAX);
        rows[0].push(round(Nothing, Nothing));
        rows[1].push(round(heap.cache(), heap.cache()));
        rows[2].push(round(System, System));
    }
    for (name, mut row) in ["handing over", "caches of a heap", "the process's allocator"].into_iter().zip(rows) {
        row.sort_unstable();
        println!(
            "{name:24} {:>5.1} ns, from {:.1} to {:.1}",
            row[ROUNDS / 2] as f64 / 10.0,
            row[0] as f64 / 10.0,
            row[ROUNDS - 1] as f64 / 10.0
        );
    }
}

/// Runs one round, and returns the CPU time per block in tenths of a nanosecond.
fn round(mut takes: impl Memory, mut gives: impl Memory) -> u64 {
    let (full, filled) = mpsc::sync_channel::<Batch>(IN_FLIGHT);
    let (empty, emptied) = mpsc::sync_channel::<Batch>(IN_FLIGHT + 2);
    (0..IN_FLIGHT).for_each(|_| empty.send(Batch(Vec::with_capacity(BATCH))).expect("it has room"));
    let before = processor_time();
    let freeing = thread::spawn(move || {
        for mut batch in filled {
            // SAFETY: the other thread allocated each block with this size.
            batch.0.drain(..).for_each(|(block, bytes)| unsafe { gives.give(block, bytes) });
            if empty.send(batch).is_err() {
                return;
            }
        }
    });
    for batch in 0..BLOCKS / BATCH {
        let mut travelling = emptied.recv().expect("it comes back");
        travelling.0.extend((0..BATCH).map(|block| {
            let bytes = SIZES[(batch + block) % SIZES.len()];
            (takes.take(bytes), bytes)
        }));
        full.send(travelling).expect("it listens");
    }
    drop(full);
    freeing.join().expect("no panic");
    (processor_time() - before).as_nanos() as u64 * 10 / BLOCKS as u64
}

/// The CPU time of all threads.
fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
