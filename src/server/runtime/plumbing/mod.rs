//! The means by which threads are started, pinned, linked, woken and asked for a favour.

pub(super) mod errands;
pub(super) mod io_link;
pub(super) mod pinning;
pub(super) mod threads;
