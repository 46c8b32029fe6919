//! Building blocks that are independent of Raft and of the key-value store.

pub mod account;
pub mod bucket;
pub mod cautions;
pub mod disk;
pub mod exit;
pub mod exit_code;
pub mod limits;
pub mod mailbox;
pub mod marks;
pub mod metrics;
pub mod pool;
pub mod random;
pub mod seccomp;
pub mod time;
