//! The limits of the log, snapshot files and disk space, each with its unit and its reason.

use base::limits::{KEY_BYTES_MAX, SEGMENT_FILL_BYTES, STORED_VALUE_BYTES_MAX, segment_bytes_min};

// Bounds and defaults of settings.

/// On a small volume, the default segment shrinks until about this many fit.
pub const SEGMENTS_PER_VOLUME: u64 = 64;
/// The least size of a default segment on a small volume. It holds the largest entry under any settings.
pub const SEGMENT_SMALL_BYTES: u64 = segment_bytes_min(KEY_BYTES_MAX, STORED_VALUE_BYTES_MAX).next_power_of_two();
/// Size of a segment that is created on demand because none was prepared. The size is small because zero-filling a segment of 64 MiB
/// delayed the first startup of a cluster by 0.7 s.
pub const SEGMENT_URGENT_BYTES: u64 = 1 << 20;

// The raft thread and the log.

/// Bytes of the newest entries that are loaded into memory at startup. Older entries are read on demand.
pub const RECOVERED_TAIL_BYTES: usize = 16 * 1024 * 1024;
/// Disk space reserved for the log. It covers the writes in flight when the disk fills up (`RAFT_UNCOMMITTED_BYTES_MAX` plus one batch
/// per io thread) and about 100,000 deletions.
pub const LOG_RESERVE_BYTES: u64 = 64 << 20;
/// On a small disk, the log reserve is at most the disk size divided by this number.
pub const LOG_RESERVE_SHARE: u64 = 8;
/// A running node leaves its log reserve divided by this number to later starts, each of which writes a segment.
pub const LOG_RESERVE_START_SHARE: u64 = 8;
/// A file system with fewer free inodes than this counts as full.
pub const FILES_KEPT: u64 = 16;
/// Bytes by which a reserve grows in one step. Some file systems take long to allocate them.
pub const RESERVE_STEP_BYTES: u64 = 256 << 20;
/// Until a due snapshot is complete, the log is slowed down so that its remaining space would last as long as a
/// snapshot takes, but at least this many seconds.
pub const LOG_SPACE_SECONDS_MIN: u64 = 4;
/// A snapshot that has taken longer than this may have been stuck, which must not slow the log of a large disk.
pub const LOG_SPACE_SECONDS_MAX: u64 = 64;
/// The log is never slowed down below this rate, in bytes per second.
pub const LOG_BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// The share of a file system that the snapshot reserve and spare files leave free. A kubelet evicts pods below it.
pub const KEPT_FREE_PERCENT: u64 = 15;
/// Blocks are freed gradually only while this many snapshots and log reserves fit beside [`KEPT_FREE_PERCENT`]. The
/// disk is then not tight, although the blocks that wait do not count as free.
pub const PLENTY_SNAPSHOTS: u64 = 3;
/// The most removed snapshots, and the most removed segments, that stay open while their blocks are freed.
pub const UNLINKED_FILES_MAX: usize = 16;
/// A short disk limits the history to no less than the size of the keys divided by this number, so that watches work.
pub const HISTORY_KEPT_SHARE: u64 = 8;
/// Few keys also keep half the log's reserve as history, up to the node's space divided by this number.
pub const HISTORY_KEPT_SPACE_SHARE: u64 = 32;
/// Bytes that a sync writes in addition to the appended bytes. An append begins in one unit of [`SEGMENT_FILL_BYTES`] and may end in
/// another, and both units are written in full.
pub const DISK_BYTES_PER_SYNC: u64 = 2 * SEGMENT_FILL_BYTES;

// Snapshots, backups and archives.

/// Number of times a member may fetch the same snapshot from its first byte before the file is suspected of being damaged.
pub const SNAPSHOT_FETCH_STARTS_MAX: u32 = 3;

/// The highest term that a file may name. No cluster comes near it, and a node that began at the last term could never
/// campaign.
pub const TERM_MAX: u64 = u64::MAX / 2;

// Snapshot files and restores.

/// Bytes written to a snapshot file between two syncs of the file. Each such sync delays log syncs by a few milliseconds.
pub const SNAPSHOT_SYNC_BYTES: u64 = 1024 * 1024;
/// The same if the file is written directly.
pub const SNAPSHOT_DIRECT_SYNC_BYTES: u64 = 16 * 1024 * 1024;
/// The least size of a direct write to a snapshot file, in bytes, unless the caller asks for smaller pieces. Each such
/// write waits for the disk.
pub const SNAPSHOT_DIRECT_BYTES: usize = 384 * 1024;
/// The largest state of which a sole member keeps a safety copy. A clean stop waits for that many bytes (C-201).
pub const SAFETY_COPY_BYTES_MAX: u64 = 64 << 20;
/// Number of damaged snapshots that are kept for inspection. Older ones are deleted, because each may be as large as the state.
pub const SNAPSHOTS_DAMAGED_KEPT: usize = 2;
/// Revisions skipped between a backup and the first write of a cluster restored from it. This is more than the old cluster can have
/// assigned since the backup (115 days at 100,000 writes per second). Even after thousands of restores, revisions fit in a JSON number.
pub const RESTORE_REVISIONS_SKIPPED: u64 = 1_000_000_000_000;
