//! The bounded, lock-free queue from the threads that log to the writer thread. Lines are dropped when it is full.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::OnceLock;
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crossbeam_queue::ArrayQueue;
use engine::limits;
use rustix::event::{poll, Timespec};
use rustix::thread::{gettid, Pid};

use super::COUNTERS;

/// One line, encoded by [`super::record::encode`]. Short lines are stored inline, so that queueing them does not
/// allocate.
pub(super) enum Slot {
    Short { len: u16, bytes: [u8; limits::LOG_SHORT_LINE_BYTES] },
    Long(Box<[u8]>),
}

impl Slot {
    fn new(line: &[u8]) -> Slot {
        if line.len() > limits::LOG_SHORT_LINE_BYTES {
            return Slot::Long(line.into());
        }
        let mut bytes = [0; limits::LOG_SHORT_LINE_BYTES];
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

pub(super) struct Queue {
    slots: ArrayQueue<Slot>,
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
            writer: OnceLock::new(),
            asleep: AtomicBool::new(false),
            flush_wanted: AtomicBool::new(false),
            reopen_wanted: AtomicBool::new(false),
            sweeps: AtomicU64::new(0),
            moved: AtomicU64::new(0),
        }
    }

    /// Queues a line, or drops and counts it if the queue is full. Never blocks.
    pub(super) fn push(&self, line: &[u8]) {
        if self.slots.push(Slot::new(line)).is_err() {
            self.drop_one();
        }
        self.wake();
    }

    /// Returns true if a line pushed now would be dropped.
    pub(super) fn is_full(&self) -> bool {
        self.slots.is_full()
    }

    pub(super) fn drop_one(&self) {
        COUNTERS.dropped.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn ask_to_reopen(&self) {
        self.reopen_wanted.store(true, Ordering::SeqCst);
        self.wake();
    }

    /// Waits until all lines pushed so far are written. Gives up after `stall_timeout` without progress, or after
    /// [`limits::LOG_FLUSH_MS_MAX`]. Safe in a signal handler: it uses only atomics, the clock, a futex (`unpark`) and `poll`.
    /// Returns false immediately when called by the writer thread.
    pub(super) fn flush(&self, stall_timeout: Duration) -> bool {
        let Some(writer) = self.writer.get() else { return false };
        if writer.number == gettid() {
            return false;
        }
        self.flush_wanted.store(true, Ordering::SeqCst);
        // The current sweep may have missed the last line pushed, but the next sweep cannot.
        let wanted = self.sweeps.load(Ordering::SeqCst) + 2;
        let start = Instant::now();
        let (mut moved, mut moved_at) = (self.moved.load(Ordering::Relaxed), start);
        while self.sweeps.load(Ordering::SeqCst) < wanted {
            let now = Instant::now();
            let moved_now = self.moved.load(Ordering::Relaxed);
            if moved_now != moved {
                (moved, moved_at) = (moved_now, now);
            }
            if now - moved_at > stall_timeout || now - start > Duration::from_millis(limits::LOG_FLUSH_MS_MAX) {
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
        if self.asleep.load(Ordering::Relaxed) && self.asleep.swap(false, Ordering::Relaxed) {
            if let Some(writer) = self.writer.get() {
                writer.thread.unpark();
            }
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
        self.slots.pop()
    }

    pub(super) fn len_max(&self) -> usize {
        self.slots.capacity()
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
