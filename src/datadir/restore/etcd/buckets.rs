//! Reads the current keys, the leases and the users from a snapshot of etcd 3.4 to 3.6.

use std::sync::Arc;

use base::limits::{KEY_BYTES_MAX, STORED_VALUE_BYTES_MAX};
use front::etcd::messages::{KeyValue, StoredLease};
use front::etcd::wire::table::Malformed;
use kv::limits::named_leases_max;
use protocol::Index;
use storage::snapshot::{ForeignKey, ForeignState};

use super::bolt::{File, Hash, ReadAt, ReadError};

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
    let mut first = Index(1);
    let (mut file, mut state) =
        (File::open(read_at, bytes, hash)?, ForeignState { revision: Index(1), ..ForeignState::default() });
    // Each change is stored under its revision, an underscore and a sequence number. A removal has one more byte.
    let has_keys = file.bucket("key", &mut |position, key_value| {
        let record = KeyValue::decode(key_value)?;
        state.revision = state.revision.max(revision(position)?);
        // etcd's own `--bump-revision` leaves an empty record, of which only the revision counts.
        if key_value.is_empty() || revision(position)? > until {
            return Ok(());
        }
        if position.len() > 17 {
            state.keys.remove(record.key);
            return Ok(());
        }
        let [create_revision, revision, version, lease] =
            [record.create_revision, record.mod_revision, record.version, record.lease].map(i64::cast_unsigned);
        let (create_revision, revision) = (Index(create_revision), Index(revision));
        if record.key.is_empty()
            || version == 0
            || !(Index(1)..=revision).contains(&create_revision)
            || revision > state.revision
        {
            return Err(ReadError::Damaged(0, "a key has impossible revisions"));
        }
        state.keys.insert(
            record.key.to_vec(),
            ForeignKey { value: record.value.to_vec(), revision, create_revision, version, lease },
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
            state.revision = state.revision.max(first);
        }
        Ok(())
    })?;
    file.bucket("lease", &mut |_, lease| {
        let lease = StoredLease::decode(lease)?;
        let ttl_ms = lease.ttl.max(0).cast_unsigned().saturating_mul(1_000);
        state.leases.extend((lease.id != 0).then_some((lease.id.cast_unsigned(), ttl_ms)));
        Ok(())
    })?;
    check_limits(&state)?;
    Ok((ForeignState { users: Arc::new(super::users::read(&mut file)?), ..state }, first))
}

fn check_limits(state: &ForeignState) -> Result<(), ReadError> {
    let leases_max = named_leases_max(protocol::FEATURE_LEVEL);
    let mut keys = state.keys.iter();
    let text = match keys.find(|(key, stored)| key.len() > KEY_BYTES_MAX || stored.value.len() > STORED_VALUE_BYTES_MAX)
    {
        Some((key, stored)) => {
            let (name, [key, value]) = (key[..key.len().min(100)].escape_ascii(), [key.len(), stored.value.len()]);
            format!("the key `{name}` has {key} bytes and its value {value}, but the limits are 4 KiB and 1.5 MiB")
        }
        None if state.leases.len() > leases_max => {
            format!("it has {} leases, but the limit is {leases_max}", state.leases.len())
        }
        None => return Ok(()),
    };
    Err(ReadError::Unsupported(text))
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
