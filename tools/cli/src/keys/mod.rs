//! The commands that read, write and watch keys.

pub(crate) mod batch;
pub(crate) mod edit;
pub(crate) mod ls;
pub(crate) mod outcome;
pub(crate) mod scan;
pub(crate) mod transaction;
pub(crate) mod ttl;
pub(crate) mod verbs;
pub(crate) mod watch;
