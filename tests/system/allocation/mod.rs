//! Hot paths do not call the global allocator.

mod counting;
mod logging;
mod node;
