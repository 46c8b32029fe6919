//! The commands that move many keys into or out of a cluster, and the formats of their records.

pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod records;
