//! The facts from which `raftkv doctor` judges a machine and a node.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::Percentiles;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DoctorFacts {
    pub machine: Machine,
    pub election_timeout_ms: u64,
    pub heartbeat_ms: u64,
    pub state_bytes: u64,
    pub state_bytes_max: u64,
    /// The size of the keys alone, and the size at which they fill the store.
    pub keys_bytes: u64,
    pub keys_bytes_max: u64,
    /// The history that etcd's auto-compaction keeps. At most one of the two is set.
    pub retention_ms: Option<u64>,
    pub retention_revisions: Option<u64>,
    pub client_connections: u64,
    /// The time until the node's certificate or its issuer expires, or `None` without TLS.
    pub certificate_seconds_left: Option<i64>,
    /// The time left at which the node begins to report that as a problem, or `None` without TLS.
    pub certificate_renewal_seconds: Option<i64>,
    /// The other members that answered.
    pub peers: Vec<PeerDistance>,
    /// The requests that the Redis ports have lately refused as unsupported.
    pub unsupported: Vec<Unsupported>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unsupported {
    /// A command, a script or a kind of call, in words.
    pub subject: String,
    pub count: u64,
    /// The time since the last refusal.
    pub age_ms: u64,
    /// The user and the address of the first client.
    pub client: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The type of the data directory's file system, if it is known.
    pub file_system: Option<String>,
    pub disk_free_bytes: Option<u64>,
    /// `None` if the file system has no fixed number of inodes.
    pub disk_free_inodes: Option<u64>,
    /// `None` if the node has not synced yet.
    pub sync_us: Option<Percentiles>,
    pub open_files_max: u64,
    pub memory_bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerDistance {
    pub node: u32,
    /// The shortest of several round trips over the peer port.
    pub round_trip_us: u64,
    /// How far that member's wall clock is ahead.
    pub clock_ahead_ms: i64,
}

/// File systems by their magic numbers in statfs(2).
const FILE_SYSTEMS: &[(u32, &str)] = &[
    (0xef53, "ext4"),
    (0x5846_5342, "xfs"),
    (0x9123_683e, "btrfs"),
    (0x2fc1_2fc1, "zfs"),
    (0xf2f5_2010, "f2fs"),
    (0x0102_1994, "tmpfs"),
    (0x8584_58f6, "ramfs"),
    (0x794c_7630, "overlay"),
    (0x6969, "nfs"),
    (0xff53_4d42, "cifs"),
    (0xfe53_4d42, "cifs"),
    (0x00c3_6400, "ceph"),
    (0x0102_1997, "9p"),
    (0x6573_5546, "fuse"),
];

impl Machine {
    /// Describes the file system that holds `directory`. The other fields keep their defaults.
    pub fn of_directory(directory: &Path) -> Machine {
        let name = |found: rustix::fs::StatFs| {
            let magic = found.f_type as u32;
            let known = FILE_SYSTEMS.iter().find(|(number, _)| *number == magic);
            known.map_or_else(|| format!("type {magic:#x}"), |(_, name)| (*name).to_owned())
        };
        let space = rustix::fs::statvfs(directory).ok();
        Machine {
            file_system: rustix::fs::statfs(directory).ok().map(name),
            disk_free_bytes: space.as_ref().map(|space| space.f_bavail.saturating_mul(space.f_frsize)),
            disk_free_inodes: space.filter(|space| space.f_files > 0).map(|space| space.f_favail),
            ..Machine::default()
        }
    }
}
