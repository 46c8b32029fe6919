//! The limits of restores, each with its unit and its reason.

/// Revisions skipped by the restore of a snapshot of etcd, unless the operator gives a number. Some clients of etcd
/// keep revisions in 32 bits, so this is less than 2^31.
pub const RESTORE_ETCD_REVISIONS_SKIPPED: u64 = 1_000_000_000;
