//! The limits of restores and takeovers, each with its unit and its reason.

/// Revisions skipped by the restore of a snapshot of etcd, unless the operator gives a number. Some clients of etcd
/// keep revisions in 32 bits, so this is less than 2^31.
pub const RESTORE_ETCD_REVISIONS_SKIPPED: u64 = 1_000_000_000;
/// The most history that a takeover keeps, as `history-bytes-max` counts it. Five minutes of a small Kubernetes cluster
/// take a fifth of this, and converting it prolongs the pause of writes. All founders must agree on it (C-215).
pub const MOVED_HISTORY_BYTES_MAX: u64 = 64 << 20;
/// The records of a file of etcd that are in memory at one time while its values are read. A larger batch has more
/// neighbours in the file, which share a read.
pub const ETCD_BATCH_BYTES: usize = 16 << 20;
