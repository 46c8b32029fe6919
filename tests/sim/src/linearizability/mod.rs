//! Two linearizability checkers that share only the type of a history: one checks the order that the log claims, the other searches for one.

pub mod by_index;
pub mod history;
pub mod lifetimes;
mod needed;
pub mod wgl;
