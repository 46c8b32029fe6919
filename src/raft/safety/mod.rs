//! The extensions on which safety depends. The paper assumes that a disk keeps what it has acknowledged, that all nodes
//! apply an entry alike, and that only a majority can commit. Each module here deals with one case in which that fails.
//!
//! An extension is a set of functions over a [`Raft`](crate::Raft). Every place at which it enters the paper's
//! algorithm therefore names it, as in `pair::awaits_inspection(self)`, and a first reading can skip those calls.

pub mod digests;
pub mod pair;
pub mod rollbacks;
pub mod short_copy;
