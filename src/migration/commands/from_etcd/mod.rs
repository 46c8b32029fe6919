//! The commands that prepare a running etcd for the move to raftkv.
//!
//! | module | job |
//! |---|---|
//! | `connection` | the calls to one member |
//! | `cluster` | finds all members, and connects to each |
//! | `download` | surveys a member's snapshot |
//! | `rules` | decides which members and alarms are obstacles, without any I/O |
//! | `flags` | does the same for the members' command lines |
//! | `check`, `report` | collect all findings, and show them |
//! | `etcd_freeze` | raises and ends the alarm |

pub(crate) mod check;
pub(crate) mod cluster;
mod connection;
mod download;
pub(crate) mod error;
pub(crate) mod etcd_freeze;
mod flags;
pub(crate) mod report;
mod rules;
