//! A node's part in a move from etcd, and in the way back. It opens no socket, and the server only calls it.
//!
//! | module | when | job |
//! |---|---|---|
//! | [`takeover`] | at a start in a directory of etcd | converts etcd's files, and retires them once the cluster forms |
//! | [`etcd_copy`] | after that | reports the copy of etcd's files, until it is deleted |
//! | [`freeze`] | during `move back` | stores that the node is frozen, which the engine knows as its read-only mode |
#![forbid(unsafe_code)]

pub mod etcd_copy;
pub mod freeze;
pub mod takeover;
