//! The atomics of the depot: the standard library's, or loom's for model checking (`--cfg loom`).

#[cfg(not(loom))]
mod real {
    pub(in super::super) use std::sync::atomic::{AtomicPtr, Ordering};

    /// Under loom, checks that only one thread at a time accesses the enclosing value. In other builds it does nothing.
    pub(in super::super) struct Touched;

    impl Touched {
        pub(in super::super) fn new() -> Self {
            Self
        }
        #[inline(always)]
        pub(in super::super) fn touch(&self) {}
    }
}

#[cfg(loom)]
mod real {
    pub(in super::super) use loom::sync::atomic::{AtomicPtr, Ordering};

    /// Every touch writes to the cell, so loom fails the model if two touches race.
    pub(in super::super) struct Touched(loom::cell::UnsafeCell<()>);

    impl Touched {
        pub(in super::super) fn new() -> Self {
            Self(loom::cell::UnsafeCell::new(()))
        }
        pub(in super::super) fn touch(&self) {
            self.0.with_mut(|_| ());
        }
    }
}

pub(super) use real::*;
