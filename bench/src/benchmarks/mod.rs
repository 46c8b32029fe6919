//! The subcommands of `raftkv bench`. Each has its flags, measures, and returns its report.

pub(crate) mod calibrate;
pub(crate) mod compare;
pub(crate) mod edges;
pub(crate) mod expiring;
pub(crate) mod failover;
pub(crate) mod kubernetes;
pub(crate) mod limits;
pub(crate) mod loads;
pub(crate) mod restart;
pub(crate) mod snapshot;
pub(crate) mod storage;
pub(crate) mod sweep;
pub(crate) mod watch;
