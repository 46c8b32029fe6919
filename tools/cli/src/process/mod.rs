//! Child processes and signals.

pub(crate) mod child;
pub(crate) mod signals;
