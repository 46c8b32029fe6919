//! Hot paths do not call the global allocator.

mod clients;
mod counting;
mod logging;
mod node;
