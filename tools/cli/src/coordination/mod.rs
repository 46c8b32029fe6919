//! The commands that coordinate programs: leases, locks and elections.

pub(crate) mod lease;
pub(crate) mod lock;
