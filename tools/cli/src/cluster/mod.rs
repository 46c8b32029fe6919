//! The commands that show and change the nodes of a cluster.

pub(crate) mod log_level;
pub(crate) mod member;
pub(crate) mod status;
pub(crate) mod upgrade;
pub(crate) mod verify;
pub(crate) mod witness;
