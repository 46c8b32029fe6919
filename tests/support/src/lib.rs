//! Code that the system tests, the simulator, the fuzz targets and the micro-benchmarks share.
#![allow(clippy::disallowed_types, reason = "tests have sockets, files and deadlines")]
#![allow(missing_docs, reason = "nobody but the project's tests uses this crate")]

pub mod bucket;
pub mod cluster;
pub mod fuzz;
pub mod grpc;
pub mod memory;
pub mod resp;
pub mod rig;
