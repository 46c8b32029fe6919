//! Users, roles, members and backups. [`Client::admin`] returns the handle that has these calls.
//!
//! Their arguments and results are the types of the nodes' protocol, so this module may change with any minor release.
//!
//! ```no_run
//! use raftkv_client::admin::Rights;
//! use raftkv_client::{Client, Error};
//!
//! fn example(client: &mut Client) -> Result<(), Error> {
//!     client.admin().grant("app1", Rights::READ, b"app1/")?;
//!     Ok(())
//! }
//! ```

mod backups;
mod connection;
mod members;
#[cfg(feature = "passwords")]
mod passwords;
mod roles;
mod users;

use crate::client::Client;
pub use backups::{FetchError, SnapshotFetch, SnapshotFile};
#[doc(no_inline)]
pub use protocol::{
    ids::{Incarnation, NodeId},
    members::{MemberChange, Members},
    reply::TakenSnapshot,
    roles::{KeyRange, Role},
    snapshot::GoneReason,
    users::{Rights, UserList},
};

/// The calls with which a [`Client`] manages its cluster.
#[derive(Debug)]
pub struct Admin<'a> {
    client: &'a mut Client,
}

impl Client {
    /// Returns the calls for users, roles, members and backups.
    pub fn admin(&mut self) -> Admin<'_> {
        Admin { client: self }
    }
}
