//! The memory policy (C-94 to C-99). Its rule is that memory is charged before it is allocated, and that a charge can
//! wait or fail.
//!
//! The policy is pure, and knows neither Raft nor the store: the replica passes in [`Readings`] once per batch, and
//! carries out the [`Plan`]. The accounts are in [`base::limits::memory`], and all thresholds are in
//! [`base::limits::thresholds`].

mod admission;
mod defragmentation;
mod lending;
mod members;
mod planner;

pub use admission::{Admission, Fit, Need};
pub use defragmentation::Moves;
pub use lending::Offer;
pub use members::{is_clearly_less, smallest, Reported};
pub use planner::{allowed_history, free_for_history, Entries, Plan, Planner, Readings};

#[cfg(test)]
mod tests;
