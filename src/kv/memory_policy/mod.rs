//! The memory policy (C-94 to C-99). Its rule is that memory is charged before it is allocated, and that a charge can
//! wait or fail.
//!
//! The policy is pure, and knows neither Raft nor the store. A write passes it twice:
//!
//! 1. Before the leader logs the write, [`Admission`] compares its [`Need`] with the free memory of the [`smallest`]
//!    member. The write usually fits. Otherwise it waits or is refused, which is possible only at this point.
//! 2. Once the entry is committed, every node must apply it. Whenever its [`Readings`] have changed, the replica
//!    passes them to the [`Planner`], and carries out the [`Plan`]. The plan usually lets entries allocate all free
//!    memory. If their next step needs more, `planner` has the remedies.
//!
//! The plan also decides when the store is defragmented ([`Moves`]), and what clients may borrow ([`Offer`]). The
//! accounts are in [`base::limits::memory`], and all thresholds are in [`base::limits::thresholds`].

mod admission;
mod defragmentation;
mod lending;
mod members;
mod planner;

pub use admission::{Admission, Fit, Need};
pub use defragmentation::Moves;
pub use lending::Offer;
pub use members::{is_clearly_less, smallest};
pub use planner::{Entries, Plan, Planner, Readings, allowed_history, free_for_history};

#[cfg(test)]
mod tests;
