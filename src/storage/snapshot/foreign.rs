//! Writes the state of another kind of store: as a backup, from which a cluster can be restored, or with its recent
//! history as the first snapshot of a cluster that continues it (C-215).

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use base::disk::Disk;
use base::limits::STORED_VALUE_BYTES_MAX;
use kv::limits::named_leases_max;
use kv::sessions::Origin;
use kv::snapshot::Header;
use kv::{Bounds, Features, Found, Item, KeyChange, Store, Users, Versioned};
use protocol::command::Command;
use protocol::format::{ClusterIdentity, Member};
use protocol::history::HISTORY_LEVEL;
use protocol::member_list::BackupMark;
use protocol::roles::ROLES_LEVEL;
use protocol::transaction::{Expiry, LARGE_LEVEL};
use protocol::watch::Happened;
use protocol::{ClusterId, EntryId, Incarnation, Index, LogTime, NodeId, Position, SessionId, Term};

use super::blocking_writer::BlockingWriter;
use super::{Jump, RestorePoint, Rewound, SnapshotError, Summary, Taker};

/// The log time of such a state, which is the start of 2026. It is fixed because every node must write the same file.
/// The new cluster's log time goes on from it, so a change with this time is as old as the cluster.
const LOG_TIME: LogTime = LogTime(1_767_225_600_000);
/// The highest bits of the mark by which founders that continue a state with its history recognise each other.
const CONTINUED_TAG: u64 = 0xe7cd;
const CHECKSUM_BITS: u32 = 48;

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

/// One version of a key, as the other store has it.
#[derive(Clone, Copy, Debug)]
pub struct ForeignVersion<'a> {
    pub versioned: Versioned<'a>,
    /// The name of its lease, or 0.
    pub lease: u64,
}

/// One change in the history of the other store.
#[derive(Clone, Copy, Debug)]
pub struct ForeignChange<'a> {
    pub key: &'a [u8],
    pub revision: Index,
    /// `None` for a removal.
    pub written: Option<ForeignVersion<'a>>,
    pub replaced: Option<ForeignVersion<'a>>,
    /// No later change has replaced what this one has written.
    pub is_current: bool,
}

/// The parts of a state beside its keys and their history.
pub struct ForeignOutline {
    /// The header of a backup of the state.
    header: Header,
    /// A store with only the leases.
    leases: Store,
    ids: BTreeMap<u64, SessionId>,
}

/// Takes the changes of a state in the order in which they were made, and then its keys in ascending order.
pub struct ForeignWriter<'a> {
    writer: BlockingWriter<'a>,
    ids: &'a BTreeMap<u64, SessionId>,
    /// The first revision of the history.
    first: Index,
}

impl ForeignState {
    /// For keys that are from the earlier `revision`: drops those whose lease has ended since, which would otherwise
    /// live for ever (C-156).
    pub fn finish_rewinding(&mut self, revision: Index) -> Rewound {
        let before = self.keys.len();
        self.keys.retain(|_, key| key.lease == 0 || self.leases.contains_key(&key.lease));
        Rewound { revision, ended_keys: (before - self.keys.len()) as u64 }
    }

    /// Writes the backup, which has history on, but no changes.
    pub fn write(&self, disk: &Disk, path: &Path) -> Result<Summary, SnapshotError> {
        let longest_value = self.keys.values().map(|stored| stored.value.len()).max().unwrap_or(0);
        let outline = ForeignOutline::new(self.revision, &self.leases, self.users.clone(), longest_value);
        let keys = self.keys.iter().map(|(key, stored)| {
            let &ForeignKey { ref value, revision, create_revision, version, lease } = stored;
            (&key[..], ForeignVersion { versioned: Versioned { value, revision, create_revision, version }, lease })
        });
        outline.write(disk, path, &outline.header, |writer| writer.keys(keys))
    }
}

impl ForeignOutline {
    /// The first arguments are as in [`ForeignState`]. Each lease starts with its whole time to live. `longest_value` is
    /// the most bytes of a value among the keys and in the history.
    pub fn new(
        revision: Index,
        leases: &BTreeMap<u64, u64>,
        users: Arc<Users>,
        longest_value: usize,
    ) -> ForeignOutline {
        let level = level(leases.len(), &users, longest_value);
        let mut store = Store::new();
        let mut ids = BTreeMap::new();
        store.reach_level(Index(1), level);
        for (id, (&name, &ttl_ms)) in (1..).zip(leases) {
            store.execute(
                Index(id),
                Origin { log_time: LOG_TIME, ..Origin::default() },
                &Command::OpenNamedLease { name, ttl_ms },
            );
            store.publish(Index(id));
            ids.insert(name, SessionId(id));
        }
        let cluster = ClusterId(1);
        let index = revision.max(store.applied());
        let [client_address, peer_address] = ["-:1", "-:2"].map(str::to_owned);
        let member = Member { id: NodeId(0), incarnation: Incarnation(1), client_address, peer_address };
        let header = Header {
            node: member.id,
            incarnation: member.incarnation,
            boot: 0,
            position: Position {
                id: EntryId { term: Term(1), index },
                log_time: LOG_TIME,
                ..Position::origin(cluster)
            },
            identity: ClusterIdentity { cluster, members: vec![member] },
            configuration: None,
            features: Features {
                has_expiry: true,
                level,
                history: Some(Bounds::default().restarted_at(index, LOG_TIME)),
                ..Features::default()
            },
            users,
        };
        ForeignOutline { header, leases: store, ids }
    }

    /// The feature level that the state needs.
    pub fn level(&self) -> u32 {
        self.header.features.level
    }

    /// The starting point of a cluster of `members` that continues the state, so that its revisions do not jump. Only
    /// nodes with the same `checksum` form that cluster.
    pub fn continuation(&self, members: &[Member], checksum: u64) -> RestorePoint {
        let mark = CONTINUED_TAG << CHECKSUM_BITS | checksum >> (u64::BITS - CHECKSUM_BITS);
        RestorePoint::after(self.header.position, members, mark, Jump::Fixed(0))
    }

    /// Writes a node's initial snapshot into `dir`. `fill` supplies all changes from the revision `first` on, and the
    /// keys. The contents are durable when this returns, but the caller must sync the directory.
    pub fn write_continuation<E: From<SnapshotError>>(
        &self,
        (disk, dir): (&Disk, &Path),
        (beginning, taker, boot): (&RestorePoint, Taker, u64),
        first: Index,
        fill: impl FnOnce(&mut ForeignWriter<'_>) -> Result<(), E>,
    ) -> Result<Summary, E> {
        let mut header = beginning.header(&self.header, taker, boot);
        assert!(first <= header.position.id.index, "the history begins before the log");
        let bounds = Bounds::default().restarted_at(first, LOG_TIME);
        // A history from the first revision on has never been compacted.
        let compacted = if first == Index(1) { Index(0) } else { first };
        header.features.history = Some(Bounds { compacted, ..bounds });
        self.write(disk, &beginning.path_in(dir), &header, fill)
    }

    fn write<E: From<SnapshotError>>(
        &self,
        disk: &Disk,
        path: &Path,
        header: &Header,
        fill: impl FnOnce(&mut ForeignWriter<'_>) -> Result<(), E>,
    ) -> Result<Summary, E> {
        let first = header.features.history.expect("such a state has history on").first();
        let mut filled = ForeignWriter { writer: BlockingWriter::create(disk, path, header)?, ids: &self.ids, first };
        fill(&mut filled)?;
        filled.writer.sessions(self.leases.capture_sessions().iter().filter(|session| session.is_lease()))?;
        Ok(filled.writer.finish()?)
    }
}

impl ForeignWriter<'_> {
    pub fn changes<'c>(&mut self, changes: impl Iterator<Item = ForeignChange<'c>>) -> Result<(), SnapshotError> {
        let ForeignWriter { ids, first, .. } = *self;
        self.writer.changes(changes.map(|ForeignChange { key, revision, written, replaced, is_current }| {
            let expiry = if is_current { expiry_of_key } else { expiry_in_history };
            // A replaced value that is in the history is stored there, and the first revision has none (C-80).
            let base = replaced.filter(|replaced| replaced.versioned.revision < first && revision > first);
            KeyChange {
                key,
                what: written.map_or(Happened::Removed(revision), |written| Happened::Written(written.versioned)),
                omitted: None,
                ends: written.map_or(Expiry::Never, |written| expiry(ids, written.lease)),
                base: base.map(|base| Found { versioned: base.versioned, ends: expiry_in_history(ids, base.lease) }),
                seconds: (LOG_TIME.0 / 1_000) as u32,
            }
        }))
    }

    pub fn keys<'k>(
        &mut self,
        keys: impl Iterator<Item = (&'k [u8], ForeignVersion<'k>)>,
    ) -> Result<(), SnapshotError> {
        let ids = self.ids;
        self.writer.items(
            keys.map(|(key, ForeignVersion { versioned, lease })| (Item { key, versioned }, expiry_of_key(ids, lease))),
        )
    }
}

/// Whether this mark of a founder is from [`ForeignOutline::continuation`]. One in 65,536 other marks passes too, so
/// the result may only choose the words of a message.
pub fn is_continuation(mark: BackupMark) -> bool {
    mark.hash() >> CHECKSUM_BITS == CONTINUED_TAG
}

/// The lowest feature level that holds a state.
fn level(leases: usize, users: &Users, longest_value: usize) -> u32 {
    let fits_history_level = users.are_initial() && leases <= named_leases_max(HISTORY_LEVEL);
    let level = if longest_value > STORED_VALUE_BYTES_MAX {
        LARGE_LEVEL
    } else if fits_history_level {
        HISTORY_LEVEL
    } else {
        ROLES_LEVEL
    };
    assert!(leases <= named_leases_max(level), "the reader of the other store bounds the leases");
    level
}

/// A key has no lease if there is none of this name.
fn expiry_of_key(ids: &BTreeMap<u64, SessionId>, name: u64) -> Expiry {
    ids.get(&name).map_or(Expiry::Never, |&lease| Expiry::Named { lease, name })
}

/// An old version keeps the name of a lease that has ended, because watches report it. Its id lies between those of the
/// state's leases and those that the new cluster will give out.
fn expiry_in_history(ids: &BTreeMap<u64, SessionId>, name: u64) -> Expiry {
    match expiry_of_key(ids, name) {
        Expiry::Never if name != 0 => Expiry::Named { lease: SessionId(ids.len() as u64 + 1), name },
        expiry => expiry,
    }
}
