//! The means by which threads are started, pinned, woken and asked for a favour.

pub(super) mod errands;
pub(super) mod pinning;
pub(super) mod threads;
