//! The rules by which an undo leaves a key alone (C-154, C-155, C-157). Every form of the command goes through them.

use std::collections::{BTreeMap, BTreeSet};

use client::{Expiry, Index, SessionId};
use protocol::locks::LockKey;

use super::cluster::{Cluster, Stored};
use super::kubernetes::{self, ApiServers, BackupRoots, Encodings};
use super::plan::{Lifetime, Write};
use super::{UndoArgs, failed};
use crate::output::report::Report;

/// A key returns with the rest of its TTL, which moves its deadline by the duration of a few requests.
pub(super) const DEADLINE_TOLERANCE_MS: u64 = 2_000;

/// The reason why an undo leaves a key as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Skip {
    /// This revision, which is not undone, has changed the key.
    ChangedSince(Index),
    /// The key has changed after it was planned.
    ChangedMeanwhile,
    /// The object was deleted after the plan was made, and no condition of a write could notice that.
    DeletedMeanwhile,
    /// The key is a namespace or a definition that is still being deleted, and objects of it have returned.
    Terminating,
    /// The key had a lease.
    Leased,
    /// The key has a lease now that it did not have before.
    Held,
    /// The key has a TTL or is a Lease object, so it may be a lock.
    MayBeLock,
    /// The key was that of a contender for a lock or in an election.
    Contender,
    LeaseEnded,
    Expired,
    /// The object was marked for deletion, and cannot return as it was before.
    Marked,
    /// This revision has updated an object that was marked for deletion, or an opaque value hides whether it was.
    UpdatedInDeletion(Index),
    /// The API servers may lack the value's encryption key, or not know its encoding.
    RetiredEncryptionKey,
    /// The value is from the backup of another Kubernetes cluster, whose encryption key may only have the same name.
    ForeignEncryptionKey,
    OverLimit,
}

/// The value that a key should get back.
pub(super) struct Wanted {
    pub(super) value: Vec<u8>,
    /// The revision of the value in this cluster's history, or 0 if it is from another cluster.
    pub(super) revision: Index,
    pub(super) create_revision: Index,
    pub(super) expiry: Expiry,
    /// For a key with a TTL: when it expires, in milliseconds since 1970.
    pub(super) deadline_ms: u64,
    /// For an object that is marked for deletion: its value before the mark, once [`find_unmarked`] has found it.
    pub(super) unmarked: Option<Vec<u8>>,
}

pub(super) struct Rules<'a> {
    arguments: &'a UndoArgs,
    /// The leases with which keys may return. Empty without `--leased`.
    live_leases: BTreeSet<SessionId>,
    /// The leases by name, once a key has needed them. An error means that the user may not list them.
    named_leases: Option<Result<BTreeMap<u64, SessionId>, Report>>,
    servers: &'a ApiServers,
    encodings: Encodings<'a>,
    /// Set if the values are from the backup of another store, and their encryption keys have to be checked.
    pub(super) backup_roots: Option<BackupRoots>,
    /// `--leased` has permitted a write to a key that may be a lock.
    pub(super) risks_two_holders: bool,
}

impl<'a> Rules<'a> {
    pub(super) fn new(
        cluster: &mut dyn Cluster,
        arguments: &'a UndoArgs,
        servers: &'a ApiServers,
    ) -> Result<Rules<'a>, Report> {
        let live_leases = if arguments.leased { cluster.leases().map_err(failed)? } else { Vec::new() };
        Ok(Rules {
            arguments,
            live_leases: live_leases.into_iter().collect(),
            named_leases: None,
            servers,
            encodings: Encodings::new(servers),
            backup_roots: None,
            risks_two_holders: false,
        })
    }

    /// Returns the write that turns `present` into `wanted`, or the reason against it.
    pub(super) fn write(
        &mut self,
        cluster: &mut dyn Cluster,
        key: &[u8],
        wanted: Option<Wanted>,
        present: Option<&Stored>,
    ) -> Result<Result<Write, Skip>, Report> {
        let lifetime = match self.lifetime(cluster, key, wanted.as_ref(), present) {
            Ok(lifetime) => lifetime,
            Err(skip) => return Ok(Err(skip)),
        };
        let expected = present.map_or(Index(0), |present| present.entry.revision);
        let Some(mut wanted) = wanted else {
            return Ok(Ok(Write { key: key.to_vec(), expected, created: Index(u64::MAX), value: None, lifetime }));
        };
        // A controller would delete a marked object within seconds, together with anything that has taken its place.
        let is_being_deleted = present.is_some_and(|present| kubernetes::is_marked(key, &present.entry.value));
        if !is_being_deleted && kubernetes::is_marked(key, &wanted.value) {
            let unmarked = wanted.unmarked.take().filter(|_| present.is_none());
            let Some(unmarked) = unmarked else { return Ok(Err(Skip::Marked)) };
            if kubernetes::is_updated_after_mark(key, &unmarked, &wanted.value) {
                return Ok(Err(Skip::UpdatedInDeletion(wanted.revision)));
            }
            wanted.value = unmarked;
        }
        if !self.arguments.any_encryption_key && !self.encodings.can_read(cluster, key, &wanted.value)? {
            return Ok(Err(Skip::RetiredEncryptionKey));
        }
        let may_be_foreign = self.backup_roots.as_ref().is_some_and(|roots| roots.may_be_foreign(key));
        if may_be_foreign && self.servers.opaque(key, &wanted.value).is_some() {
            return Ok(Err(Skip::ForeignEncryptionKey));
        }
        Ok(Ok(Write {
            key: key.to_vec(),
            expected,
            created: wanted.create_revision,
            value: Some(wanted.value),
            lifetime,
        }))
    }

    /// Returns how long a key lives after it has returned, unless it serves to coordinate its clients.
    fn lifetime(
        &mut self,
        cluster: &mut dyn Cluster,
        key: &[u8],
        wanted: Option<&Wanted>,
        present: Option<&Stored>,
    ) -> Result<Lifetime, Skip> {
        let old = wanted.map_or(Expiry::Never, |wanted| wanted.expiry);
        let new = present.map_or(Expiry::Never, |present| present.expiry.ends);
        // Taking a key from a lease would end a lock without its holder knowing.
        if new.lease().is_some() && new.lease() != old.lease() {
            return Err(Skip::Held);
        }
        let lifetime = match (old.lease(), wanted) {
            // A contender that has resigned never resigns again, so its key would block all others.
            (Some(lease), _) if self.is_contender(cluster, key, lease) => return Err(Skip::Contender),
            (Some(_), _) if !self.arguments.leased => return Err(Skip::Leased),
            (Some(lease), _) if self.live_leases.contains(&lease) => Lifetime::Lease(lease),
            (Some(_), _) => return Err(Skip::LeaseEnded),
            (None, Some(&Wanted { deadline_ms, .. })) if old.has_deadline() => {
                (deadline_ms > cluster.now_ms()).then_some(Lifetime::until(deadline_ms, old)).ok_or(Skip::Expired)?
            }
            (None, _) => Lifetime::Forever,
        };
        let is_lease_object = present.is_some_and(|present| self.servers.is_lease(key, &present.entry.value));
        let may_have_holder = new != Expiry::Never || is_lease_object;
        // The other forms bring a key back only if nobody has taken it since the mistake.
        let may_have_had_holder = old != Expiry::Never && self.arguments.overwrites();
        if may_have_holder || may_have_had_holder {
            self.arguments.leased.then_some(()).ok_or(Skip::MayBeLock)?;
            self.risks_two_holders = true;
        }
        Ok(lifetime)
    }

    fn is_contender(&mut self, cluster: &mut dyn Cluster, key: &[u8], lease: SessionId) -> bool {
        let Some(lock_key) = LockKey::of(key) else { return false };
        if lock_key.always_contends() {
            return true;
        }
        let names = self.named_leases.get_or_insert_with(|| cluster.named_leases());
        names.as_ref().map_or(true, |names| lock_key.lease_names().any(|name| names.get(&name) == Some(&lease)))
    }
}

impl Skip {
    /// Returns the name for scripts, and the words for people.
    pub(super) fn describe(self) -> (&'static str, String) {
        let (name, words) = match self {
            Skip::ChangedSince(revision) => return ("changed_since", format!("changed since, at revision {revision}")),
            Skip::UpdatedInDeletion(revision) => {
                let words = format!("updated while being deleted, at revision {revision}; see `raftkv history KEY`");
                return ("updated_in_deletion", words);
            }
            Skip::ChangedMeanwhile => ("changed_meanwhile", "changed after the plan was made"),
            Skip::DeletedMeanwhile => ("deleted_meanwhile", "deleted during the undo or right after it"),
            Skip::Terminating => ("terminating", "its deletion will remove its objects again; undo that too"),
            Skip::Leased => ("leased", "it had a lease; see --leased"),
            Skip::Held => ("held", "a lease holds it now"),
            Skip::MayBeLock => ("may_be_lock", "it may be a lock; see --leased"),
            Skip::Contender => ("contender", "it belongs to a lock or an election"),
            Skip::LeaseEnded => ("lease_ended", "its lease has ended"),
            Skip::Expired => ("expired", "its time to live has passed"),
            Skip::Marked => ("marked_for_deletion", "it was marked for deletion; name an earlier state"),
            Skip::RetiredEncryptionKey => (
                "retired_encryption_key",
                "no current object is encrypted or encoded as it is; see --any-encryption-key",
            ),
            Skip::ForeignEncryptionKey => {
                ("foreign_encryption_key", "another Kubernetes cluster may have encrypted it; see --any-encryption-key")
            }
            Skip::OverLimit => ("over_limit", "it exceeds a limit of the server"),
        };
        (name, words.to_owned())
    }
}

/// Looks up the values that marked objects had before their marks.
pub(super) fn find_unmarked<'w>(
    cluster: &mut dyn Cluster,
    all: impl Iterator<Item = (&'w [u8], &'w mut Wanted)>,
) -> Result<(), Report> {
    let in_history = all.filter(|(_, wanted)| wanted.revision > Index(0));
    let marked: Vec<_> = in_history.filter(|(key, wanted)| kubernetes::is_marked(key, &wanted.value)).collect();
    let marks: Vec<(&[u8], Index)> = marked.iter().map(|(key, wanted)| (*key, wanted.revision)).collect();
    let values = kubernetes::before_marks(cluster, &marks)?;
    for ((_, wanted), unmarked) in marked.into_iter().zip(values) {
        wanted.unmarked = unmarked;
    }
    Ok(())
}

/// Whether a key is already as an undo would leave it.
pub(super) fn is_back(now_ms: u64, key: &[u8], wanted: Option<&Wanted>, present: Option<&Stored>) -> bool {
    let (Some(wanted), Some(Stored { entry, expiry })) = (wanted, present) else {
        return wanted.is_none() && present.is_none();
    };
    let expires_alike = match (wanted.expiry, expiry.ends) {
        (old, new) if old == new => true,
        (old, new) if old.has_deadline() && new.has_deadline() => {
            let deadline_ms = now_ms.saturating_add(expiry.left_ms);
            deadline_ms.abs_diff(wanted.deadline_ms) <= DEADLINE_TOLERANCE_MS
        }
        (old, new) => old.lease().is_some() && old.lease() == new.lease(),
    };
    if !expires_alike || wanted.value == entry.value {
        return expires_alike;
    }
    wanted.unmarked.as_ref() == Some(&entry.value)
        && !kubernetes::is_updated_after_mark(key, &entry.value, &wanted.value)
}
