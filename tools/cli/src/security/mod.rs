//! The commands that manage users, roles and certificates.

pub(crate) mod certificate;
pub(crate) mod denied;
pub(crate) mod role;
pub(crate) mod user;
