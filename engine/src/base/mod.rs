//! Building blocks that know nothing of Raft or of keys. The crate root exports each of them.

#[macro_use]
pub mod sabotage;

pub mod disk;
pub mod exit;
pub mod limits;
pub mod mailbox;
pub mod marks;
pub mod metrics;
pub mod pool;
pub mod random;
pub mod seccomp;
pub mod time;
