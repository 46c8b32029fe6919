//! The memory policy (C-94 to C-99). Its rule is that memory is charged before it is allocated, and that a charge can
//! wait or fail.
//!
//! The policy is pure, and knows neither Raft nor the store: the replica passes in [`Readings`] once per batch, and
//! carries out the [`Plan`]. The accounts are in [`crate::limits::memory`], and all thresholds are in
//! [`crate::limits::thresholds`].
//!
//! | module | decides |
//! |---|---|
//! | `planner` | what the next entries may take, what readers may hold, and how memory is freed |
//! | `defragmentation` | when the store moves its blocks |
//! | `admission` | which of the leader's writes are logged, wait, or are refused |
//! | `members` | which member's memory binds the cluster |

mod admission;
mod defragmentation;
mod members;
mod planner;

pub use admission::{Admission, Fit, Need};
pub use defragmentation::Moves;
pub use members::{is_clearly_less, smallest, Reported};
pub use planner::{allowed_history, free_for_history, Entries, Plan, Planner, Readings};

#[cfg(test)]
mod tests;
