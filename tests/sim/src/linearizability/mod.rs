//! Two linearizability checkers that share only the history types. One verifies the order given by the log, the other searches for an order.

pub mod by_index;
pub mod history;
pub mod lifetimes;
mod needed;
pub mod wgl;
