//! Reads the current keys, the leases and the users from a snapshot of etcd 3.4 to 3.6.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::limits::{KEY_BYTES_MAX, STORED_VALUE_BYTES_MAX};
use front::etcd::messages::{KeyValue, StoredLease};
use front::etcd::wire::table::Malformed;
use kv::limits::named_leases_max;
use kv::Users;
use protocol::Index;
use storage::snapshot::{ForeignKey, ForeignState};

use super::bolt::{File, Hash, ReadAt, ReadError};
use super::Obstacle;

/// The contents of a file, with a `K` for each key.
pub(super) struct Contents<K> {
    /// The oldest revision at which the keys can be read.
    pub(super) first: Index,
    pub(super) revision: Index,
    pub(super) keys: BTreeMap<Vec<u8>, K>,
    /// The time to live of each lease in milliseconds.
    pub(super) leases: BTreeMap<u64, u64>,
    /// The users are incomplete if there are obstacles.
    pub(super) users: Users,
    pub(super) obstacles: Vec<Obstacle>,
}

/// Reads and checks a whole file of `bytes` bytes.
pub fn read(read_at: ReadAt<'_>, bytes: u64, hash: Hash) -> Result<ForeignState, ReadError> {
    read_until(read_at, bytes, hash, Index(u64::MAX)).map(|(state, _)| state)
}

/// Like [`read`], but leaves out the changes to keys after `until`. Also returns the oldest revision for which that
/// gives the right keys.
pub(super) fn read_until(
    read_at: ReadAt<'_>,
    bytes: u64,
    hash: Hash,
    until: Index,
) -> Result<(ForeignState, Index), ReadError> {
    let Contents { first, revision, keys, leases, users, obstacles } =
        contents(&mut File::open(read_at, bytes, hash)?, until, |stored| stored, |stored| stored.value.len())?;
    if !obstacles.is_empty() {
        return Err(ReadError::Unsupported(obstacles));
    }
    Ok((ForeignState { revision, keys, leases, users: Arc::new(users) }, first))
}

/// Reads the changes up to `until`. `keep` reduces a key to the part that stays in memory.
pub(super) fn contents<K>(
    file: &mut File<'_>,
    until: Index,
    keep: fn(ForeignKey) -> K,
    value_bytes: fn(&K) -> usize,
) -> Result<Contents<K>, ReadError> {
    let mut first = Index(1);
    let mut last = Index(1);
    let mut keys = BTreeMap::new();
    let mut leases = BTreeMap::new();
    // Each change is stored under its revision, an underscore and a sequence number. A removal has one more byte.
    let has_keys = file.bucket("key", &mut |position, key_value| {
        let record = KeyValue::decode(key_value)?;
        last = last.max(revision(position)?);
        // etcd's own `--bump-revision` leaves an empty record, of which only the revision counts.
        if key_value.is_empty() || revision(position)? > until {
            return Ok(());
        }
        if position.len() > 17 {
            keys.remove(record.key);
            return Ok(());
        }
        let [create_revision, revision, version, lease] =
            [record.create_revision, record.mod_revision, record.version, record.lease].map(i64::cast_unsigned);
        let (create_revision, revision) = (Index(create_revision), Index(revision));
        if record.key.is_empty() || version == 0 || !(Index(1)..=revision).contains(&create_revision) || revision > last
        {
            return Err(ReadError::Damaged(0, "a key has impossible revisions"));
        }
        keys.insert(
            record.key.to_vec(),
            keep(ForeignKey { value: record.value.to_vec(), revision, create_revision, version, lease }),
        );
        Ok(())
    })?;
    if !has_keys {
        return Err(ReadError::Damaged(0, "this bbolt file is not from etcd"));
    }
    // A compaction may have dropped the last change, if that was a removal.
    file.bucket("meta", &mut |name, value| {
        if name.ends_with(b"CompactRev") {
            first = first.max(revision(value)?);
            last = last.max(first);
        }
        Ok(())
    })?;
    file.bucket("lease", &mut |_, lease| {
        let lease = StoredLease::decode(lease)?;
        let ttl_ms = lease.ttl.max(0).cast_unsigned().saturating_mul(1_000);
        leases.extend((lease.id != 0).then_some((lease.id.cast_unsigned(), ttl_ms)));
        Ok(())
    })?;
    let mut obstacles = Vec::from_iter(keys.iter().filter_map(|(key, kept)| oversized(key, value_bytes(kept))));
    let leases_max = named_leases_max(protocol::FEATURE_LEVEL);
    if leases.len() > leases_max {
        let what = format!("there are {} leases, but the limit is {leases_max}", leases.len());
        obstacles.push(Obstacle::new("leases", what, "revoke those that are not needed, or let keys share leases"));
    }
    let users = super::users::read(file, &mut obstacles)?;
    Ok(Contents { first, revision: last, keys, leases, users, obstacles })
}

fn oversized(key: &[u8], value_bytes: usize) -> Option<Obstacle> {
    let name = key[..key.len().min(200)].escape_ascii();
    if key.len() > KEY_BYTES_MAX {
        let what = format!("the key that begins with `{name}` has {} bytes, but the limit is 4 KiB", key.len());
        return Some(Obstacle::new("key", what, "remove it, or store its value under a shorter key"));
    }
    (value_bytes > STORED_VALUE_BYTES_MAX).then(|| {
        let what = format!("the value of `{name}` has {value_bytes} bytes, but the limit is 1.5 MiB");
        Obstacle::new("value", what, "shorten, split or remove it")
    })
}

impl From<Malformed> for ReadError {
    fn from(_: Malformed) -> ReadError {
        ReadError::Damaged(0, "a record is not valid protobuf")
    }
}

fn revision(position: &[u8]) -> Result<Index, ReadError> {
    let revision = position.first_chunk().copied().map(u64::from_be_bytes).filter(|revision| *revision < 1 << 62);
    revision.map(Index).ok_or(ReadError::Damaged(0, "a revision is invalid"))
}
