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
use super::{Footprint, NodeLimits, Obstacle};

/// The contents of a file, without its keys and values.
pub(super) struct Contents {
    /// The oldest revision at which the keys can be read.
    pub(super) first: Index,
    pub(super) revision: Index,
    /// The sorted numbers of the records that have the current version of a key.
    pub(super) current: Vec<usize>,
    pub(super) footprint: Footprint,
    /// The time to live of each lease in milliseconds.
    pub(super) leases: BTreeMap<u64, u64>,
    /// The users are incomplete if there are obstacles.
    pub(super) users: Users,
    pub(super) obstacles: Vec<Obstacle>,
}

/// The latest version of a key, without its value.
struct Measured {
    record: usize,
    value_bytes: usize,
    has_lease: bool,
}

/// Reads and checks a whole file of `bytes` bytes.
pub fn read(read_at: ReadAt<'_>, bytes: u64, hash: Hash) -> Result<ForeignState, ReadError> {
    read_until(read_at, bytes, hash, Index(u64::MAX), None).map(|(state, _)| state)
}

/// Like [`read`], but leaves out the changes to keys after `until`. Also returns the oldest revision for which that
/// gives the right keys.
///
/// The values are read in a second pass, so that neither the history nor a state beyond `limits` fills the memory.
pub(super) fn read_until(
    read_at: ReadAt<'_>,
    bytes: u64,
    hash: Hash,
    until: Index,
    limits: Option<&NodeLimits>,
) -> Result<(ForeignState, Index), ReadError> {
    let Contents { first, revision, current, footprint, leases, users, mut obstacles } =
        contents(&mut File::open(read_at, bytes, hash)?, until)?;
    obstacles.extend(limits.into_iter().flat_map(|limits| footprint.obstacles(limits)));
    if !obstacles.is_empty() {
        return Err(ReadError::Unsupported(obstacles));
    }
    let keys = read_keys(&mut File::open(read_at, bytes, Hash::Ignored)?, current)?;
    Ok((ForeignState { revision, keys, leases, users: Arc::new(users) }, first))
}

/// Reads the records with these numbers, which [`contents`] has checked.
fn read_keys(file: &mut File<'_>, numbers: Vec<usize>) -> Result<BTreeMap<Vec<u8>, ForeignKey>, ReadError> {
    let mut keys = BTreeMap::new();
    let mut wanted = numbers.into_iter().peekable();
    let mut number = 0;
    file.bucket("key", &mut |_, key_value| {
        number += 1;
        if wanted.next_if_eq(&number).is_some() {
            let record = KeyValue::decode(key_value)?;
            let stored = ForeignKey {
                value: record.value.to_vec(),
                revision: Index(record.mod_revision.cast_unsigned()),
                create_revision: Index(record.create_revision.cast_unsigned()),
                version: record.version.cast_unsigned(),
                lease: record.lease.cast_unsigned(),
            };
            keys.insert(record.key.to_vec(), stored);
        }
        Ok(())
    })?;
    Ok(keys)
}

/// Checks and measures the changes up to `until`.
pub(super) fn contents(file: &mut File<'_>, until: Index) -> Result<Contents, ReadError> {
    let mut first = Index(1);
    let mut last = Index(1);
    let mut keys = BTreeMap::new();
    let mut leases = BTreeMap::new();
    let mut number = 0;
    // Each change is stored under its revision, an underscore and a sequence number. A removal has one more byte.
    let has_keys = file.bucket("key", &mut |position, key_value| {
        number += 1;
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
        let are_ordered = [1, record.create_revision, record.mod_revision, last.0.cast_signed()].is_sorted();
        if record.key.is_empty() || record.version == 0 || !are_ordered {
            return Err(ReadError::Damaged(0, "a key has impossible revisions"));
        }
        let measured = Measured { record: number, value_bytes: record.value.len(), has_lease: record.lease != 0 };
        keys.insert(record.key.to_vec(), measured);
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
    let mut obstacles = Vec::from_iter(keys.iter().filter_map(|(key, measured)| oversized(key, measured.value_bytes)));
    let leases_max = named_leases_max(protocol::FEATURE_LEVEL);
    if leases.len() > leases_max {
        let what = format!("there are {} leases, but the limit is {leases_max}", leases.len());
        obstacles.push(Obstacle::new("leases", what, "revoke those that are not needed, or let keys share leases"));
    }
    let users = super::users::read(file, &mut obstacles)?;
    let mut footprint = Footprint::of_leases(leases.len());
    for (key, measured) in &keys {
        footprint.add_key(key.len(), measured.value_bytes, measured.has_lease);
    }
    let mut current = Vec::from_iter(keys.into_values().map(|measured| measured.record));
    current.sort_unstable();
    Ok(Contents { first, revision: last, current, footprint, leases, users, obstacles })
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
