//! The settings with which a command reaches a cluster: endpoints, certificates and a login.

pub(crate) mod access;
pub(crate) mod etcdctl;
pub(crate) mod password;
pub(crate) mod profile;
pub(crate) mod socket;
pub(crate) mod turned_away;
