//! The bounded, lock-free queues from the threads that log to the writer threads. Each sink has its own, so that a sink
//! that hangs costs no other sink a line (C-176). Lines are dropped when a queue is full.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crossbeam_queue::ArrayQueue;
use rustix::event::{Timespec, poll};
use rustix::thread::{Pid, gettid};

use super::COUNTERS;
use crate::limits;

/// One line, encoded by [`super::record::encode`]. Short lines are stored inline, so that queueing them does not
/// allocate.
pub(super) enum Slot {
    Short { len: u16, bytes: [u8; base::limits::LOG_SHORT_LINE_BYTES] },
    Long(Box<[u8]>),
}

impl Slot {
    fn new(line: &[u8]) -> Slot {
        if !is_short(line) {
            return Slot::Long(line.into());
        }
        let mut bytes = [0; base::limits::LOG_SHORT_LINE_BYTES];
        bytes[..line.len()].copy_from_slice(line);
        Slot::Short { len: line.len() as u16, bytes }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Slot::Short { len, bytes } => &bytes[..usize::from(*len)],
            Slot::Long(bytes) => bytes,
        }
    }
}

fn is_short(line: &[u8]) -> bool {
    line.len() <= base::limits::LOG_SHORT_LINE_BYTES
}

/// The queues of all sinks.
pub(super) struct Queues(pub(super) Vec<Arc<Queue>>);

impl Queues {
    pub(super) fn push(&self, line: &[u8]) {
        self.0.iter().for_each(|queue| queue.push(line));
    }

    /// Returns true if a line pushed now would reach no sink.
    pub(super) fn are_full(&self) -> bool {
        self.0.iter().all(|queue| queue.slots.is_full())
    }

    pub(super) fn drop_one(&self) {
        self.0.iter().for_each(|queue| queue.drop_one());
    }

    pub(super) fn ask_to_reopen(&self) {
        self.0.iter().for_each(|queue| queue.ask_to_reopen());
    }

    /// Calls [`Queue::flush`] on each queue, with one time limit for all. Safe in a signal handler.
    pub(super) fn flush(&self, stall_timeout: Duration) -> bool {
        let deadline = Instant::now() + Duration::from_millis(limits::LOG_FLUSH_MS_MAX);
        let mut is_flushed = true;
        for queue in &self.0 {
            is_flushed &= queue.flush(stall_timeout, deadline);
        }
        is_flushed
    }
}

pub(super) struct Queue {
    slots: ArrayQueue<Slot>,
    /// The bytes of the queued lines that do not fit into a slot. They may take as much memory as the slots do.
    long_bytes: AtomicUsize,
    /// The number of dropped lines that the writer has not reported yet.
    dropped: AtomicU64,
    /// Set once by the writer thread.
    writer: OnceLock<Writer>,
    /// Whether the writer is sleeping or about to sleep.
    asleep: AtomicBool,
    /// Whether a thread is waiting for a flush.
    flush_wanted: AtomicBool,
    reopen_wanted: AtomicBool,
    /// The number of completed sweeps. In one sweep the writer drains the queue and writes all the lines that it found.
    sweeps: AtomicU64,
    /// A progress counter, incremented each time the writer pops a line or finds the queue empty. A stuck writer leaves it unchanged.
    moved: AtomicU64,
}

struct Writer {
    thread: Thread,
    /// The kernel's thread id.
    number: Pid,
}

impl Queue {
    pub(super) fn new(lines: usize) -> Queue {
        Queue {
            slots: ArrayQueue::new(lines),
            long_bytes: AtomicUsize::new(0),
            dropped: AtomicU64::new(0),
            writer: OnceLock::new(),
            asleep: AtomicBool::new(false),
            flush_wanted: AtomicBool::new(false),
            reopen_wanted: AtomicBool::new(false),
            sweeps: AtomicU64::new(0),
            moved: AtomicU64::new(0),
        }
    }

    /// Queues a line, or drops and counts it if the queue is full. Never blocks.
    fn push(&self, line: &[u8]) {
        if !self.reserve(line) {
            self.drop_one();
        } else if self.slots.push(Slot::new(line)).is_err() {
            self.release(line);
            self.drop_one();
        }
        self.wake();
    }

    /// Counts the memory that a line needs beyond its slot. Returns false if that does not fit.
    fn reserve(&self, line: &[u8]) -> bool {
        let bytes_max = self.slots.capacity() * base::limits::LOG_SHORT_LINE_BYTES;
        let add = |bytes: usize| Some(bytes + line.len()).filter(|sum| *sum <= bytes_max);
        is_short(line) || self.long_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    fn release(&self, line: &[u8]) {
        if !is_short(line) {
            self.long_bytes.fetch_sub(line.len(), Ordering::Relaxed);
        }
    }

    fn drop_one(&self) {
        self.dropped.fetch_add(1, Ordering::Relaxed);
        COUNTERS.dropped.fetch_add(1, Ordering::Relaxed);
    }

    fn ask_to_reopen(&self) {
        self.reopen_wanted.store(true, Ordering::SeqCst);
        self.wake();
    }

    /// Waits until all lines pushed so far are written. Gives up after `stall_timeout` without progress, or at the
    /// `deadline`. Safe in a signal handler: it uses only atomics, the clock, a futex (`unpark`) and `poll`.
    /// Returns false immediately when called by the writer thread.
    fn flush(&self, stall_timeout: Duration, deadline: Instant) -> bool {
        let Some(writer) = self.writer.get() else { return false };
        if writer.number == gettid() {
            return false;
        }
        self.flush_wanted.store(true, Ordering::SeqCst);
        // The current sweep may have missed the last line pushed, but the next sweep cannot.
        let wanted = self.sweeps.load(Ordering::SeqCst) + 2;
        let mut moved = self.moved.load(Ordering::Relaxed);
        let mut moved_at = Instant::now();
        while self.sweeps.load(Ordering::SeqCst) < wanted {
            let now = Instant::now();
            let moved_now = self.moved.load(Ordering::Relaxed);
            if moved_now != moved {
                (moved, moved_at) = (moved_now, now);
            }
            if now - moved_at > stall_timeout || now > deadline {
                return false;
            }
            self.flush_wanted.store(true, Ordering::SeqCst);
            self.wake();
            // Sleep for a millisecond.
            let _ = poll(&mut [], Some(&Timespec { tv_sec: 0, tv_nsec: 1_000_000 }));
        }
        true
    }

    /// Wakes the writer. The fence pairs with the one in `sleep`: either the writer sees the earlier stores, or this thread sees `asleep`.
    fn wake(&self) {
        std::sync::atomic::fence(Ordering::SeqCst);
        if self.asleep.load(Ordering::Relaxed)
            && self.asleep.swap(false, Ordering::Relaxed)
            && let Some(writer) = self.writer.get()
        {
            writer.thread.unpark();
        }
    }
}

/// The writer's side.
impl Queue {
    /// Registers the calling thread as the writer.
    pub(super) fn attach(&self) {
        let _ = self.writer.set(Writer { thread: thread::current(), number: gettid() });
    }

    pub(super) fn pop(&self) -> Option<Slot> {
        self.moved.fetch_add(1, Ordering::Relaxed);
        self.slots.pop().inspect(|slot| self.release(slot.bytes()))
    }

    pub(super) fn len_max(&self) -> usize {
        self.slots.capacity()
    }

    /// Returns the number of lines dropped since the last call.
    pub(super) fn take_dropped(&self) -> u64 {
        self.dropped.swap(0, Ordering::Relaxed)
    }

    pub(super) fn take_reopen(&self) -> bool {
        self.reopen_wanted.swap(false, Ordering::SeqCst)
    }

    /// Takes the pending flush request. The writer calls this before draining the queue. If it returns true, the writer must write out every line.
    pub(super) fn take_flush(&self) -> bool {
        self.flush_wanted.swap(false, Ordering::SeqCst)
    }

    /// Records that the writer has drained the queue and written the lines.
    pub(super) fn swept(&self) {
        self.sweeps.fetch_add(1, Ordering::SeqCst);
    }

    /// Sleeps until there is work, for at most `limit`.
    pub(super) fn sleep(&self, limit: Duration) {
        self.asleep.store(true, Ordering::Relaxed);
        std::sync::atomic::fence(Ordering::SeqCst);
        let wanted = self.flush_wanted.load(Ordering::SeqCst) || self.reopen_wanted.load(Ordering::SeqCst);
        if !wanted && self.slots.is_empty() {
            thread::park_timeout(limit);
        }
        self.asleep.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lines_for_a_sink_that_hangs_take_no_more_memory_than_the_slots() {
        let queue = Queue::new(100);
        for _ in 0..2 {
            (0..100).for_each(|_| queue.push(&[b'x'; 8 * base::limits::LOG_SHORT_LINE_BYTES]));
            queue.push(b"short");
            assert_eq!(std::iter::from_fn(|| queue.pop()).count(), 12 + 1);
            assert_eq!(queue.take_dropped(), 88);
        }
    }
}
