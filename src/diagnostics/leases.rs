//! Leases with their users and keys, and the locks that are built on them.

use serde::{Deserialize, Serialize};

use crate::Text;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasePage {
    pub leases: Vec<Lease>,
    /// Whether leases with higher ids may follow.
    pub has_more: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub id: u64,
    /// The id by which etcd clients know the lease, in hexadecimal.
    pub etcd_id: Option<String>,
    pub ttl_ms: u64,
    pub left_ms: u64,
    /// The user who opened the lease.
    pub user: String,
    /// The IP address of a connected client that has opened or renewed the lease.
    pub host: Option<String>,
    pub keys: u64,
    /// The first few of its keys that the asking user may read.
    pub first_keys: Vec<Text>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Locks {
    pub locks: Vec<Lock>,
    /// Whether there are more locks than those listed.
    pub has_more: bool,
}

/// A lock or an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    pub name: Text,
    pub holder: Contender,
    /// The first waiters, in the order in which they will get the lock.
    pub waiters: Vec<Contender>,
    /// The number of all waiters.
    pub waiting: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contender {
    pub key: Text,
    /// The start of the key's value. `raftkv lock` puts its process id and host name there.
    pub value: Text,
    /// The fencing token, which is the revision at which the key was created.
    pub token: u64,
    pub lease: u64,
    /// The user and host of the lease. Both are `None` if the lease belongs to a user other than the asking one, unless that is an administrator.
    pub user: Option<String>,
    pub host: Option<String>,
}
