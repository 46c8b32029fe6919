//! Writes the state of another kind of store as a backup, from which a cluster can be restored.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use base::disk::Disk;
use kv::limits::named_leases_max;
use kv::sessions::Origin;
use kv::snapshot::Header;
use kv::{Bounds, Features, Item, Store, Users, Versioned};
use protocol::command::Command;
use protocol::format::{ClusterIdentity, Member};
use protocol::history::HISTORY_LEVEL;
use protocol::roles::ROLES_LEVEL;
use protocol::transaction::Expiry;
use protocol::{ClusterId, EntryId, Incarnation, Index, LogTime, NodeId, Position, SessionId, Term};

use super::blocking_writer::BlockingWriter;
use super::{Rewound, SnapshotError, Summary};

/// The log time of such a backup, which is the start of 2026. It is fixed because every node must write the same file.
const LOG_TIME: LogTime = LogTime(1_767_225_600_000);

#[derive(Debug, Default)]
pub struct ForeignState {
    /// No key has a later revision.
    pub revision: Index,
    pub keys: BTreeMap<Vec<u8>, ForeignKey>,
    /// The time to live in milliseconds of each named lease, by name.
    pub leases: BTreeMap<u64, u64>,
    pub users: Arc<Users>,
}

#[derive(Debug)]
pub struct ForeignKey {
    pub value: Vec<u8>,
    pub revision: Index,
    pub create_revision: Index,
    pub version: u64,
    /// The name of the key's lease. The key has no lease if there is none of this name.
    pub lease: u64,
}

impl ForeignState {
    /// For keys that are from the earlier `revision`: drops those whose lease has ended since, which would otherwise
    /// live for ever (C-156).
    pub fn finish_rewinding(&mut self, revision: Index) -> Rewound {
        let before = self.keys.len();
        self.keys.retain(|_, key| key.lease == 0 || self.leases.contains_key(&key.lease));
        Rewound { revision, ended_keys: (before - self.keys.len()) as u64 }
    }

    /// Writes the backup, which has history on. Each lease starts with its whole time to live.
    pub fn write(&self, disk: &Disk, path: &Path) -> Result<Summary, SnapshotError> {
        let fits_history_level = self.users.are_initial() && self.leases.len() <= named_leases_max(HISTORY_LEVEL);
        let level = if fits_history_level { HISTORY_LEVEL } else { ROLES_LEVEL };
        assert!(self.leases.len() <= named_leases_max(level), "the reader of the other store bounds the leases");
        let (mut store, mut ids) = (Store::new(), BTreeMap::new());
        store.reach_level(Index(1), level);
        for (id, (&name, &ttl_ms)) in (1..).zip(&self.leases) {
            store.execute(
                Index(id),
                Origin { log_time: LOG_TIME, ..Origin::default() },
                &Command::OpenNamedLease { name, ttl_ms },
            );
            store.publish(Index(id));
            ids.insert(name, SessionId(id));
        }
        let (cluster, index) = (ClusterId(1), self.revision.max(store.applied()));
        let (node, incarnation, [client_address, peer_address]) =
            (NodeId(0), Incarnation(1), ["-:1", "-:2"].map(str::to_owned));
        let header = Header {
            node,
            incarnation,
            boot: 0,
            position: Position {
                id: EntryId { term: Term(1), index },
                log_time: LOG_TIME,
                ..Position::origin(cluster)
            },
            identity: ClusterIdentity {
                cluster,
                members: vec![Member { id: node, incarnation, client_address, peer_address }],
            },
            configuration: None,
            features: Features {
                has_expiry: true,
                level,
                history: Some(Bounds::default().restarted_at(index, LOG_TIME)),
            },
            users: self.users.clone(),
        };
        let mut writer = BlockingWriter::create(disk, path, &header)?;
        writer.items(self.keys.iter().map(
            |(key, &ForeignKey { ref value, revision, create_revision, version, lease: name })| {
                let expiry = ids.get(&name).map_or(Expiry::Never, |&lease| Expiry::Named { lease, name });
                (Item { key, versioned: Versioned { value, revision, create_revision, version } }, expiry)
            },
        ))?;
        writer.sessions(store.capture_sessions().iter().filter(|session| session.is_lease()))?;
        writer.finish()
    }
}
