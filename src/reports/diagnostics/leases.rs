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

/// Returns the name of the lock that `key` contends for, if any. Native and etcd clients both append a slash and the hexadecimal id of the
/// key's own lease to the name. `etcd_id` is 0 unless an etcd client has opened the lease.
pub fn lock_name(key: &[u8], lease: u64, etcd_id: u64) -> Option<&[u8]> {
    let slash = key.iter().rposition(|byte| *byte == b'/')?;
    let digits = std::str::from_utf8(&key[slash + 1..]).ok()?;
    let is_own = match etcd_id {
        0 => digits.len() == 16 && u64::from_str_radix(digits, 16) == Ok(lease),
        _ => u64::from_str_radix(digits, 16) == Ok(etcd_id),
    };
    is_own.then_some(&key[..slash])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_contends_for_a_lock_only_if_it_names_its_own_lease() {
        assert_eq!(lock_name(b"jobs/night/000000000000002a", 42, 0), Some(&b"jobs/night"[..]));
        assert_eq!(lock_name(b"job/694d77aa9e38260f", 42, 0x694d_77aa_9e38_260f), Some(&b"job"[..]));
        for key in [&b"services/2a"[..], b"job/000000000000002b", b"000000000000002a", b"job/", b"job/\xff"] {
            assert_eq!(lock_name(key, 42, 0), None, "{key:?}");
        }
    }
}
