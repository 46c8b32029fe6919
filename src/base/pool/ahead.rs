//! Spans that are mapped and pre-faulted before they are needed.
//!
//! The first touch of a huge page clears two megabytes, which takes 0.1 to 0.3 ms, or 3 to 6 ms on a virtual machine whose host has not
//! backed that memory yet. If the thread that applies writes takes this fault, every pending write waits for it. So a dedicated thread
//! touches the next spans while the current span fills up. A heap never waits for that thread: if no span is ready, the heap maps its own.
//! (In the kernel, a thread that maps or unmaps memory may still wait for a concurrent fault to finish.)
//!
//! One supply serves all skip lists of the process. Its spans are not released when the system runs out of memory, because there are at most two.

use std::ptr::NonNull;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

use super::SPAN_BYTES;
use super::system::{self, SYSTEM_PAGE_BYTES};
use crate::limits;

/// A heap requests pre-faulted spans only once it has this many spans, so that a small state uses no extra memory.
pub(super) const ASKING_SPANS_MIN: usize = 4;

/// Maximum number of pre-faulted spans in the supply.
const READY_MAX: usize = limits::PREFAULTED_BYTES_MAX / SPAN_BYTES;

pub(super) static SUPPLY: Supply = Supply::new();

/// A supply of pre-faulted spans, with hit and miss counts.
pub(super) struct Supply {
    state: Mutex<State>,
    /// Signalled when the supply needs refilling.
    short: Condvar,
}

/// Counts of the requests for a pre-faulted span.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpansAhead {
    /// Requests that found a span ready.
    pub ready: u64,
    /// Requests that found no span, so that the heap had to fault in its own.
    pub late: u64,
}

struct State {
    ready: Vec<Touched>,
    /// Whether the supply should be refilled. Set by each request, and cleared when mapping a span fails.
    is_asked: bool,
    asked: SpansAhead,
}

/// An exclusively owned span that is mapped, zeroed and aligned to its length.
struct Touched(NonNull<u8>);

// SAFETY: `Touched` owns the memory that it points to, and that memory is not bound to a thread.
unsafe impl Send for Touched {}

impl Supply {
    const fn new() -> Self {
        let asked = SpansAhead { ready: 0, late: 0 };
        Self { state: Mutex::new(State { ready: Vec::new(), is_asked: false, asked }), short: Condvar::new() }
    }

    /// Takes a zeroed, pre-faulted span if one is ready. The caller owns the span and must unmap it.
    pub(super) fn take(&self) -> Option<NonNull<u8>> {
        let mut state = self.state();
        let taken = state.ready.pop();
        match taken {
            Some(_) => state.asked.ready += 1,
            None => state.asked.late += 1,
        }
        state.is_asked = true;
        drop(state);
        self.short.notify_one();
        taken.map(|Touched(span)| span)
    }

    /// Waits up to `timeout` until the supply needs refilling, then adds one span.
    fn fill_one(&self, timeout: Duration, make: impl FnOnce() -> Option<Touched>) {
        let is_enough = |state: &mut State| !state.is_asked || state.ready.len() >= READY_MAX;
        let waited = self.short.wait_timeout_while(self.state(), timeout, is_enough);
        let (mut state, wait) = waited.unwrap_or_else(|_| unreachable!("no code panics while holding this lock"));
        if wait.timed_out() {
            return;
        }
        state.is_asked = false;
        drop(state);
        // The lock is released, so other threads can take and request spans meanwhile.
        let made = make();
        let mut state = self.state();
        state.is_asked |= made.is_some();
        state.ready.extend(made);
    }

    fn asked(&self) -> SpansAhead {
        self.state().asked
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|_| unreachable!("no code panics while holding this lock"))
    }
}

/// Maps a span and touches all its pages. Returns `None` if the system is out of memory.
fn touched() -> Option<Touched> {
    let span = system::map(SPAN_BYTES, SPAN_BYTES)?;
    system::advise_huge(span, SPAN_BYTES);
    for page in 0..SPAN_BYTES / SYSTEM_PAGE_BYTES {
        // SAFETY: the span was just mapped, contains this offset, and is exclusively ours.
        unsafe { span.add(page * SYSTEM_PAGE_BYTES).write_volatile(0) };
    }
    Some(Touched(span))
}

/// Pre-faults a span for the skip lists of the process, if one is needed within `timeout`. A dedicated thread calls this in a loop.
pub fn keep_span_ahead(timeout: Duration) {
    SUPPLY.fill_one(timeout, touched);
}

/// Returns how often a growing skip list did and did not find a pre-faulted span.
pub fn spans_ahead() -> SpansAhead {
    SUPPLY.asked()
}

#[cfg(all(test, not(loom)))]
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "spans change threads")]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread::ScopedJoinHandle;
    use std::time::Instant;

    use super::*;

    const LONG: Duration = Duration::from_secs(30);

    /// Unmaps the spans that a test has not taken.
    impl Drop for Supply {
        fn drop(&mut self) {
            std::mem::take(&mut self.state().ready).into_iter().for_each(|Touched(span)| drop(Taken(span)));
        }
    }

    /// A span taken from the supply, unmapped on drop.
    struct Taken(NonNull<u8>);

    impl Taken {
        fn bytes(&mut self) -> &mut [u8] {
            // SAFETY: the span is mapped with this length, every byte is zero or written by a test, and it is exclusively ours.
            unsafe { std::slice::from_raw_parts_mut(self.0.as_ptr(), SPAN_BYTES) }
        }
    }

    impl Drop for Taken {
        fn drop(&mut self) {
            // SAFETY: the span is mapped with this length, and is exclusively ours.
            unsafe { system::unmap(self.0, SPAN_BYTES) };
        }
    }

    #[test]
    fn the_supply_is_filled_after_the_first_request() {
        let supply = Supply::new();
        assert!(supply.take().is_none(), "nobody has filled it");
        (0..READY_MAX).for_each(|_| supply.fill_one(LONG, touched));
        let spans: Vec<Taken> = (0..READY_MAX).map(|_| Taken(supply.take().expect("ready"))).collect();
        assert!(supply.take().is_none(), "so many and no more");
        assert_eq!(supply.asked(), SpansAhead { ready: READY_MAX as u64, late: 2 });
        for mut span in spans {
            assert_eq!(span.0.addr().get() % SPAN_BYTES, 0);
            assert_eq!(span.bytes().iter().position(|byte| *byte != 0), None);
        }
    }

    /// On drop, requests spans until the filling thread exits, so that a failing test does not hang.
    struct FillerGuard<'s>(&'s Supply, ScopedJoinHandle<'s, ()>);

    impl Drop for FillerGuard<'_> {
        fn drop(&mut self) {
            while !self.1.is_finished() {
                drop(self.0.take().map(Taken));
                std::thread::yield_now();
            }
        }
    }

    /// The filling thread sleeps until a request arrives: at the start, when the supply is full, and after a failed mapping.
    #[test]
    fn nothing_is_mapped_without_a_request() {
        let supply = Supply::new();
        let is_out_of_memory = AtomicBool::new(true);
        let (fills, filled) = std::sync::mpsc::channel();
        let fill = || {
            // Two failed mappings, then enough to fill the supply, then one more.
            for _ in 0..2 + READY_MAX + 1 {
                supply.fill_one(LONG, || {
                    let made = (!is_out_of_memory.load(Ordering::Relaxed)).then(touched).flatten();
                    let _ = fills.send(()); // the test may have failed
                    made
                });
            }
        };
        std::thread::scope(|scope| {
            let _ends = FillerGuard(&supply, scope.spawn(fill));
            let comes = |why: &str| filled.recv_timeout(LONG).expect(why);
            let until = |is_so: fn(&State) -> bool| {
                let deadline = Instant::now() + LONG;
                while !is_so(&supply.state()) {
                    assert!(Instant::now() < deadline);
                    std::thread::yield_now();
                }
            };
            assert!(filled.try_recv().is_err(), "nobody has asked");
            for _ in 0..2 {
                assert!(supply.take().is_none());
                comes("it is tried for who asked");
                until(|state| !state.is_asked);
                assert!(filled.try_recv().is_err(), "what was refused is not tried again by itself");
            }
            is_out_of_memory.store(false, Ordering::Relaxed);
            assert!(supply.take().is_none());
            (0..READY_MAX).for_each(|_| comes("there is memory again"));
            until(|state| state.ready.len() == READY_MAX);
            assert!(filled.try_recv().is_err(), "enough lies ready");
            drop(Taken(supply.take().expect("ready")));
            comes("one was taken");
        });
    }

    /// Each span goes to exactly one thread, and a thread that keeps requesting gets a span.
    #[test]
    fn concurrent_takers_get_distinct_spans() {
        const TAKERS: u8 = 3;
        const EACH: usize = 20;
        let supply = Supply::new();
        let deadline = Instant::now() + LONG;
        let next = || loop {
            match supply.take() {
                Some(span) => return Taken(span),
                None => std::thread::yield_now(),
            }
            assert!(Instant::now() < deadline, "nobody fills");
        };
        let take = |mark: u8| {
            let mut last = None;
            for _ in 0..EACH {
                let mut span = next();
                let marks = span.bytes().iter_mut().step_by(SYSTEM_PAGE_BYTES);
                marks.for_each(|byte| assert_eq!(std::mem::replace(byte, mark), 0, "it is somebody else's"));
                // The previous span is still ours.
                let before: Option<Taken> = last.replace(span);
                let is_ours =
                    |mut span: Taken| span.bytes().iter().step_by(SYSTEM_PAGE_BYTES).all(|byte| *byte == mark);
                assert!(before.is_none_or(is_ours), "it is somebody else's");
            }
        };
        std::thread::scope(|scope| {
            let takers: Vec<_> = (1..=TAKERS).map(|mark| scope.spawn(move || take(mark))).collect();
            while !takers.iter().all(ScopedJoinHandle::is_finished) {
                let is_short = |state: &State| state.is_asked && state.ready.len() < READY_MAX;
                // Only this thread fills, so a short supply stays short.
                if is_short(&supply.state()) {
                    supply.fill_one(LONG, touched);
                }
                std::thread::yield_now();
            }
        });
    }
}
