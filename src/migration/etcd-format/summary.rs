//! Describes a file of etcd, for `move check` and for `snapshot inspect`, `verify` and `restore`.

use std::collections::BTreeMap;
use std::fmt;

use kv::Users;
use protocol::Index;
use serde_json::{Value, json};
use storage::snapshot::ForeignState;

use super::bolt::{File, Hash, ReadAt, ReadError};
use super::buckets::{self, Contents, Scope};
use super::{Footprint, KeysDigest, MovedHistory, NodeLimits, Obstacle, ReadArgs, StoredCluster, cluster};

/// The result of checking a file.
#[derive(Debug)]
pub struct Survey {
    pub summary: EtcdSummary,
    /// The first and the last revision at which the file can be read.
    pub history: [Index; 2],
    pub cluster: StoredCluster,
    /// The keys, leases, users and roles that raftkv cannot take.
    pub obstacles: Vec<Obstacle>,
    /// The keys at the revision that was asked for, or `None` if the file cannot be read at that revision.
    pub keys: Option<KeysDigest>,
    /// The TTL of each lease in milliseconds, by its id.
    pub leases: BTreeMap<u64, u64>,
    pub moved: MovedHistory,
    /// The length of the longest value, also in the moved history.
    pub longest_value: usize,
    /// Frozen members with the same member list form a cluster exactly if this is equal (C-211).
    pub checksum: u64,
}

/// The contents of a snapshot of etcd, for people.
#[derive(Clone, Debug)]
pub struct EtcdSummary {
    revision: u64,
    keys: usize,
    leases: usize,
    users: usize,
    roles: usize,
    needs_login: bool,
    is_hash_checked: bool,
    pub shortest_ttl_seconds: Option<u64>,
    pub footprint: Footprint,
    /// The obstacles that do not prevent a restore, because they can be removed after it.
    pub warnings: Vec<Obstacle>,
}

impl Survey {
    pub(super) fn read(
        read_at: ReadAt<'_>,
        bytes: u64,
        args: ReadArgs,
        at: Option<Index>,
    ) -> Result<Survey, ReadError> {
        let scope = Scope { digest_at: at, ..Scope::WHOLE };
        let contents = buckets::contents(&mut File::open(read_at, bytes, args.hash())?, scope)?;
        let checksum = contents.checksum();
        let longest_value = contents.longest_value();
        let Contents { first, revision, keys, digest, recent, footprint, leases, users, obstacles } = contents;
        // Both readers visit the bucket `auth`, and an open file yields each page only once. A restore needs none of
        // the cluster's records, so their damage is no error.
        let cluster = cluster::read(&mut File::open(read_at, bytes, Hash::Ignored)?).unwrap_or_default();
        let summary = EtcdSummary::new(revision, keys.count(), &leases, &users, footprint, args).in_cluster(&cluster);
        let moved = recent.summary();
        Ok(Survey {
            summary,
            history: [first, revision],
            cluster,
            obstacles,
            keys: digest,
            leases,
            moved,
            longest_value,
            checksum,
        })
    }
}

impl EtcdSummary {
    pub fn of(state: &ForeignState, args: ReadArgs) -> EtcdSummary {
        EtcdSummary::new(state.revision, state.keys.len(), &state.leases, &state.users, Footprint::of(state), args)
    }

    fn new(
        revision: Index,
        keys: usize,
        leases: &BTreeMap<u64, u64>,
        users: &Users,
        footprint: Footprint,
        args: ReadArgs,
    ) -> EtcdSummary {
        EtcdSummary {
            revision: revision.0,
            keys,
            leases: leases.len(),
            users: users.table().accounts.len() - 1,
            roles: users.roles().iter().filter(|role| !role.is_implicit).count(),
            needs_login: users.is_restricted(),
            is_hash_checked: !args.skip_hash_check,
            shortest_ttl_seconds: leases.values().min().map(|ttl_ms| ttl_ms / 1_000),
            footprint,
            warnings: Vec::new(),
        }
    }

    /// Adds a warning if the users have changed during a freeze that left them unprotected.
    pub fn in_cluster(mut self, cluster: &StoredCluster) -> EtcdSummary {
        if cluster.have_users_changed() {
            let what = "etcd's users or roles have changed since the freeze, which any client could have done";
            let remedy = "run `raftkv move cancel`, review the users, their roles and passwords, and freeze again";
            self.warnings.push(Obstacle::new("users_changed", what, remedy));
        }
        self
    }

    /// Adds a warning for each of the node's limits that the state exceeds.
    pub fn compare_with(&mut self, node: &NodeLimits) {
        self.warnings.extend(self.footprint.obstacles(node));
    }

    pub fn json(&self) -> Value {
        // Scripts may run the released field `user_commands`, for which nothing is left to do.
        json!({
            "revision": self.revision, "keys": self.keys, "leases": self.leases, "users": self.users,
            "roles": self.roles, "authentication": self.needs_login, "user_commands": [],
            "hash_checked": self.is_hash_checked, "shortest_ttl_seconds": self.shortest_ttl_seconds,
            "state_bytes": self.footprint.state_bytes, "memory_bytes": self.footprint.memory_bytes(),
            "disk_bytes": self.footprint.disk_bytes(),
            "warnings": Value::from_iter(self.warnings.iter().map(Obstacle::json)),
        })
    }
}

impl fmt::Display for EtcdSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a snapshot of etcd at revision {}; keys: {}, leases: {}", self.revision, self.keys, self.leases)?;
        if self.users + self.roles > 0 {
            let state = if self.needs_login { "on" } else { "off" };
            write!(f, "\nusers: {}, roles: {}; authentication is {state}", self.users, self.roles)?;
        }
        let sizes = [self.footprint.state_bytes, self.footprint.memory_bytes(), self.footprint.disk_bytes()];
        let [state, memory, disk] = sizes.map(|bytes| bytes.div_ceil(1 << 20));
        write!(f, "\nthe keys take {state} MiB; give a member {memory} MiB of memory and {disk} MiB of disk")?;
        if !self.is_hash_checked {
            write!(f, "\nwarning: no SHA-256 was checked, so the file may be damaged. A member's own file")?;
            write!(f, "\nalso lacks the writes that are only in etcd's log, unless etcd stopped cleanly.")?;
        }
        self.warnings.iter().try_for_each(|warning| write!(f, "\nwarning: {}\nhint: {}", warning.what, warning.remedy))
    }
}
