//! The commands that show where time and space go, and what is wrong.

pub(crate) mod clients;
pub(crate) mod doctor;
pub(crate) mod explain;
pub(crate) mod reports;
pub(crate) mod top;
pub(crate) mod usage;
