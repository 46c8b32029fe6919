//! Reads the keys, the leases and the users from a file of etcd 3.4 to 3.7.
//!
//! One pass checks, measures and hashes everything, and notes where the values are. They are read only afterwards, so
//! that neither the history nor a state that is too large fills the memory.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use base::limits::{KEY_BYTES_MAX, LARGE_VALUE_BYTES_MAX};
use etcd_wire::messages::StoredLease;
use etcd_wire::table::Malformed;
use kv::limits::named_leases_max;
use kv::snapshot::fold;
use kv::{Users, Versioned};
use protocol::Index;
use storage::snapshot::{ForeignKey, ForeignState, ForeignVersion};

use super::bolt::{File, Hash, ReadAt, ReadError};
use super::key_index::{KeyIndex, Latest};
use super::recent::{Change, CompactedWrites, RULE_VERSION, RecentChanges, size_of_change};
use super::records::{Extent, Record, Records};
use super::{Footprint, Obstacle};
use crate::limits::MOVED_HISTORY_BYTES_MAX;

/// The contents of a file, without its values.
pub(super) struct Contents {
    /// The oldest revision at which the keys can be read.
    pub(super) first: Index,
    pub(super) revision: Index,
    pub(super) keys: KeyIndex,
    /// `None` if the file lacks the revision of [`Scope::digest_at`].
    pub(super) digest: Option<KeysDigest>,
    pub(super) recent: RecentChanges,
    pub(super) footprint: Footprint,
    /// The time to live of each lease in milliseconds.
    pub(super) leases: BTreeMap<u64, u64>,
    /// The users are incomplete if there are obstacles.
    pub(super) users: Users,
    pub(super) obstacles: Vec<Obstacle>,
}

/// The results that are wanted from a pass over a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    /// Later changes to keys are left out.
    pub(super) until: Index,
    /// The revision of [`Contents::digest`], if that is not the file's last.
    pub(super) digest_at: Option<Index>,
    pub(super) history_bytes_max: u64,
}

/// The keys at one revision. The digest depends neither on etcd's version nor on its compactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeysDigest {
    pub revision: Index,
    pub count: u64,
    /// The hash of each key's name, value, revisions, version and lease.
    pub hash: u64,
}

/// The state of a pass over the changes to keys.
struct Replay {
    scope: Scope,
    /// The highest revision so far.
    last: Index,
    keys: KeyIndex,
    digest: Option<KeysDigest>,
    recent: RecentChanges,
    /// The revision of etcd's last compaction, with its writes so far. `None` once the pass is beyond it.
    compacted: Option<(Index, CompactedWrites)>,
}

impl Scope {
    pub(super) const WHOLE: Scope =
        Scope { until: Index(u64::MAX), digest_at: None, history_bytes_max: MOVED_HISTORY_BYTES_MAX };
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
    let scope = Scope { until, history_bytes_max: 0, ..Scope::WHOLE };
    let Contents { first, revision, keys, leases, users, obstacles, .. } =
        contents(&mut File::open(read_at, bytes, hash)?, scope)?;
    if !obstacles.is_empty() {
        return Err(ReadError::Unsupported(obstacles));
    }
    let mut state = ForeignState { revision, keys: BTreeMap::new(), leases, users: Arc::new(users) };
    let load = |_: &[Extent], records: &[Record<'_>]| {
        for record in records {
            let ForeignVersion { versioned: Versioned { value, revision, create_revision, version }, lease } =
                record.version;
            let stored = ForeignKey { value: value.to_vec(), revision, create_revision, version, lease };
            state.keys.insert(record.key.to_vec(), stored);
        }
        Ok::<_, Infallible>(())
    };
    let Ok(()) = Records::new(read_at).visit(&keys.into_sorted(), |extent| [*extent], load)?;
    Ok((state, first))
}

/// Checks and measures the file.
pub(super) fn contents(file: &mut File<'_>, scope: Scope) -> Result<Contents, ReadError> {
    let mut first = Index(1);
    let mut scheduled = Index(0);
    file.bucket("meta", &mut |name, value| {
        if name.ends_with(b"CompactRev") {
            first = first.max(revision(value)?);
        }
        if name == b"scheduledCompactRev" {
            scheduled = revision(value)?;
        }
        Ok(())
    })?;
    let recent = RecentChanges::after(scheduled, scope.history_bytes_max);
    let compacted = Some((scheduled, CompactedWrites::default()));
    let mut replay = Replay { scope, last: Index(1), keys: KeyIndex::default(), digest: None, recent, compacted };
    if !file.bucket_with_offsets("key", &mut |position, record, offset| replay.add(position, record, offset))? {
        return Err(ReadError::Damaged(0, "this bbolt file is not from etcd"));
    }
    let Replay { last, keys, digest, recent, .. } = replay.finish(first);
    let mut leases = BTreeMap::new();
    file.bucket("lease", &mut |_, lease| {
        let lease = StoredLease::decode(lease)?;
        let ttl_ms = lease.ttl.max(0).cast_unsigned().saturating_mul(1_000);
        leases.extend((lease.id != 0).then_some((lease.id.cast_unsigned(), ttl_ms)));
        Ok(())
    })?;
    let mut footprint = Footprint::of_leases(leases.len());
    let mut refused = BTreeMap::new();
    for (key, Latest { value_bytes, has_lease, .. }) in keys.iter() {
        footprint.add_key(key.len(), value_bytes as usize, has_lease);
        refused.extend(oversized(key, value_bytes as usize).map(|obstacle| (key, obstacle)));
    }
    let footprint = footprint.in_takeover(recent.summary().bytes, keys.memory() + recent.memory());
    let mut obstacles = Vec::from_iter(refused.into_values());
    let leases_max = named_leases_max(protocol::FEATURE_LEVEL);
    if leases.len() > leases_max {
        let what = format!("there are {} leases, but the limit is {leases_max}", leases.len());
        obstacles.push(Obstacle::new("leases", what, "revoke those that are not needed, or let keys share leases"));
    }
    let users = super::users::read(file, &mut obstacles)?;
    Ok(Contents { first, revision: last, keys, digest, recent, footprint, leases, users, obstacles })
}

impl Contents {
    /// Returns the most bytes of a value among the keys and in the history that moves.
    pub(super) fn longest_value(&self) -> usize {
        let of_keys = self.keys.iter().map(|(_, latest)| latest.value_bytes);
        of_keys.chain(self.recent.changes().iter().map(|change| change.value_bytes)).max().unwrap_or(0) as usize
    }

    /// Returns a number that is equal for two files exactly if a takeover makes the same state of them (C-211).
    pub(super) fn checksum(&self) -> u64 {
        let of_state = [RULE_VERSION, self.revision.0, self.keys.sum(), self.recent.hash(), self.users.digest()];
        let of_leases = self.leases.iter().flat_map(|(&name, &ttl_ms)| [name, ttl_ms]);
        of_state.into_iter().chain(of_leases).fold(0, |hash, number| fold(hash, &number.to_le_bytes()))
    }
}

impl Replay {
    /// Takes one change. Its position is its revision, an underscore and a sequence number. That of a removal has one
    /// more byte.
    fn add(&mut self, position: &[u8], encoded: &[u8], offset: u64) -> Result<(), ReadError> {
        let record = Record::decode(encoded)?;
        let revision = revision(position)?;
        self.last = self.last.max(revision);
        if let Some(wanted) = self.scope.digest_at.filter(|wanted| revision > *wanted && self.digest.is_none()) {
            self.digest = Some(self.digest_as(wanted));
        }
        // etcd's own `--bump-revision` leaves an empty record, of which only the revision counts.
        if encoded.is_empty() || revision > self.scope.until {
            return Ok(());
        }
        let extent = Extent { offset, bytes: encoded.len() as u32 };
        let is_removal = position.len() > 17;
        let written = if is_removal { None } else { Some(self.measure(&record, extent)?) };
        let replaced = self.keys.set(record.key, written);
        let is_in_order = revision == self.last && (is_removal || record.version.versioned.revision == revision);
        let change = |replaced: Option<Latest>| {
            let versions = [written, replaced];
            let value_bytes = versions.iter().flatten().map(|version| version.value_bytes as usize).max().unwrap_or(0);
            let hashes = versions.map(|version| version.map_or(0, |version| version.hash).to_le_bytes());
            (is_in_order && is_storable(record.key.len(), value_bytes)).then(|| Change {
                revision,
                extent,
                is_removal,
                replaced: replaced.map(|replaced| replaced.extent),
                bytes: size_of_change(record.key.len(), value_bytes),
                value_bytes: value_bytes as u32,
                hash: fold(0, hashes.as_flattened()),
            })
        };
        if let Some((_, writes)) = self.compacted.take_if(|(compacted, _)| *compacted < self.last) {
            self.recent.begin_with(writes);
        }
        match &mut self.compacted {
            // Only some members have this revision's removals, and the values that it has replaced.
            Some((compacted, writes)) if *compacted == self.last => {
                replaced.into_iter().for_each(|replaced| writes.replace(replaced.extent));
                if !is_removal {
                    writes.add(extent, change(None));
                }
            }
            _ if !self.recent.wants(self.last) => {}
            _ => match change(replaced) {
                Some(change) => self.recent.push(change),
                // A history with a gap would let a watch miss a change.
                None => self.recent.drop_up_to(self.last),
            },
        }
        Ok(())
    }

    fn measure(&self, record: &Record<'_>, extent: Extent) -> Result<Latest, ReadError> {
        let ForeignVersion { versioned: Versioned { value, revision, create_revision, version }, lease } =
            record.version;
        let are_ordered = [Index(1), create_revision, revision, self.last].is_sorted();
        if record.key.is_empty() || version == 0 || !are_ordered {
            return Err(ReadError::Damaged(0, "a key has impossible revisions"));
        }
        let numbers = [revision.0, create_revision.0, version, lease].map(u64::to_le_bytes);
        let hash = fold(fold(fold(0, value), record.key), numbers.as_flattened());
        Ok(Latest { extent, hash, value_bytes: value.len() as u32, has_lease: lease != 0 })
    }

    /// Ends the pass over a file whose keys can be read from the revision `first` on.
    fn finish(mut self, first: Index) -> Replay {
        if let Some((_, writes)) = self.compacted.take() {
            self.recent.begin_with(writes);
        }
        // A compaction may have dropped the last change, if that was a removal.
        self.last = self.last.max(first);
        self.recent.end_at(self.last);
        let wanted = self.scope.digest_at.unwrap_or(self.last);
        let digest = self.digest.unwrap_or_else(|| self.digest_as(wanted));
        Replay { digest: (first..=self.last).contains(&wanted).then_some(digest), ..self }
    }

    fn digest_as(&self, revision: Index) -> KeysDigest {
        KeysDigest { revision, count: self.keys.count() as u64, hash: self.keys.sum() }
    }
}

/// Whether raftkv can store a version of a key. A change of the result needs a new [`RULE_VERSION`].
fn is_storable(key_bytes: usize, value_bytes: usize) -> bool {
    key_bytes <= KEY_BYTES_MAX && value_bytes <= LARGE_VALUE_BYTES_MAX
}

fn oversized(key: &[u8], value_bytes: usize) -> Option<Obstacle> {
    if is_storable(key.len(), value_bytes) {
        return None;
    }
    let name = key[..key.len().min(200)].escape_ascii();
    if key.len() > KEY_BYTES_MAX {
        let excess = format!("has {} bytes, but the limit is 4 KiB", key.len());
        let what = format!("the key that begins with `{name}` {excess}");
        let obstacle = Obstacle::new("key", what, "remove it, or store its value under a shorter key");
        return Some(obstacle.logged_as(format!("a key {excess}")));
    }
    let excess = format!("has {value_bytes} bytes, but the limit is 10 MiB");
    let obstacle = Obstacle::new("value", format!("the value of `{name}` {excess}"), "shorten, split or remove it");
    Some(obstacle.logged_as(format!("a value {excess}")))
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
