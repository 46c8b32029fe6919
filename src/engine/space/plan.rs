//! The rule for disk space (C-41), as a pure function from the sizes of a node's files to what it must do about them.
//!
//! A node *needs* its newest snapshot, the log after it, and space for the next snapshot. Everything else *yields*:
//!
//! - The *fallback* is the older snapshot with the log up to the newest. It replaces a damaged newest snapshot, and it
//!   is also the reserve for the next one. An empty file reserves only what the fallback does not cover. It leaves
//!   the last 15 % of the file system free, except for space that it *inherits* from files that had to yield.
//! - Spare log files, and whatever is held for followers, archivers and backups.
//! - The history, which makes every snapshot larger.
//!
//! Sizes are compared with S, the size of the next snapshot. Under steady updates they go through this cycle:
//!
//! ```text
//!                             older   its log   newest   its log   next     sum
//! a snapshot is complete        S      3/4 S      S        0              2 3/4 S
//! the next is due               S      3/4 S      S      3/4 S            3 1/2 S
//! the fallback yields                             S      3/4 S      S     2 3/4 S
//! the next is complete                            S      5/4 S      S     3 1/4 S
//! ```
//!
//! The log cannot be compacted before the next snapshot is complete, however long that takes. Meanwhile it is slowed
//! down as its space runs out, so that writes are delayed instead of refused.

use protocol::message::Capacity;

use crate::limits;

/// The settings that the rule depends on, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    pub segment: u64,
    /// The least growth of the log between two snapshots, while there is enough space.
    pub snapshot_log: u64,
    /// The size of the log's reserve on a large disk.
    pub log_reserve: u64,
}

/// The sizes of a node's state and files, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// The size of the next snapshot, whether it is taken here or fetched.
    pub next: u64,
    /// The part of `next` that is history.
    pub history: u64,
    /// The part of the next snapshot that is on disk, if it is being written.
    pub unfinished: Option<u64>,
    /// The blocks that its file has taken from the reserve and not yet written over. They still count as reserved.
    pub ahead: u64,
    /// The newest snapshot that is not known to be damaged.
    pub newest: u64,
    /// The segments with entries after that snapshot, except the one being written.
    pub log: u64,
    /// `log` if its entries are too few for a snapshot, or else 0. A start of the node can leave a segment half empty.
    pub lasting_log: u64,
    /// The other snapshots, and the segments before those of `log`.
    pub fallback: u64,
    /// The part of `fallback` that is snapshots.
    pub older: u64,
    /// Removed snapshots that are still being sent, and what an interrupted fetch has left.
    pub held: u64,
    pub spares: u64,
    /// The log is growing fast, so the bound for a node at rest does not apply.
    pub is_busy: bool,
}

/// The bytes of a file system and of the node's reserves in it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Volume {
    pub total: u64,
    /// The bytes that any process can still get.
    pub free: u64,
    pub log_reserve: u64,
    pub snapshot_reserve: u64,
    /// [`Plan::inherited`] of the previous plan.
    pub inherited: u64,
}

/// What a node must do about its files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The kinds of write that the node can still accept.
    pub capacity: Capacity,
    /// The bytes that must be freed before the node accepts all writes again.
    pub missing: u64,
    /// A snapshot is due for the space that it frees.
    pub is_snapshot_due: bool,
    /// The fallback is larger than the state justifies.
    pub is_fallback_too_large: bool,
    /// Nothing is left of the fallback, not even its log, and there is space for a new one.
    pub lacks_fallback: bool,
    /// The log or the snapshot in progress will soon need the space of the fallback.
    pub needs_space: bool,
    /// They need that space now, and also the space of what is held for others.
    pub needs_all_space: bool,
    /// The bytes that the log can take before the next plan, or 0 if the volume has no size.
    pub log_grant: u64,
    /// The limit on the log's rate, while a snapshot is due or in progress.
    pub log_bytes_per_second: Option<u64>,
    /// The disk is too small for the whole cycle, so snapshots come sooner and must be faster.
    pub is_tight: bool,
    /// The limit on [`Usage::next`], if that is anywhere near it. The history yields to this limit.
    pub next_max: Option<u64>,
    /// The limit on [`Usage::next`] if the node had the whole volume, or `u64::MAX` if that has no size.
    pub snapshot_max: u64,
    pub spares_max: u64,
    pub log_reserve: u64,
    /// The part of the log's reserve that the next snapshot gets once it has begun.
    pub log_loan: u64,
    pub snapshot_reserve: u64,
    /// The bytes of the files that must yield or have yielded for lack of space. The node goes on occupying them.
    pub inherited: u64,
}

impl Plan {
    /// Applies the rule. `before` is the capacity of the previous plan.
    pub fn new(sizes: &Sizes, usage: &Usage, volume: &Volume, before: Capacity) -> Plan {
        let Usage { next, newest, log, fallback, older, held, spares, .. } = *usage;
        let unfinished = usage.unfinished.unwrap_or(0);
        let unwritten = next.saturating_sub(unfinished);
        let log_needs = sizes.log_reserve.min(volume.total / limits::LOG_RESERVE_SHARE);
        // Sums stay far from overflow even on a file system that reports no limit.
        let free = volume.free.min(u64::MAX / 16);
        let can_yield = fallback + held + spares;

        // The log gets only what the next snapshot leaves, or it could never be compacted. If the snapshot does not
        // fit anyway, removals go on, because they make it smaller.
        let without_snapshot = free + volume.log_reserve + can_yield;
        let available = without_snapshot + volume.snapshot_reserve;
        let for_log = available.saturating_sub(unwritten);
        let with_snapshot = capacity(before, for_log, log_needs).min(Capacity::Removals);
        let is_tight = for_log + log < 2 * log_needs + next + next / 2;

        // The log takes its space a segment at a time.
        let log_left = for_log.saturating_sub(accepts_all_from(log_needs) + sizes.segment);
        // On a tight disk, half of the log's space is left for the writes that arrive during the snapshot.
        let freed = log + newest.saturating_sub(next);
        let is_half_used = freed >= log_left.max(log_needs / 8).max(1);
        // `next` is an estimate, which is up to twice too high.
        let may_fit = for_log > 0 || available - volume.log_reserve >= unwritten / 2;
        let is_log_too_large = newest + log >= next + next / 4 * 3 + sizes.snapshot_log + sizes.segment;
        let is_snapshot_due = may_fit && (is_half_used || is_log_too_large);

        // A snapshot that is due may have to wait for a read-back, which takes long on a slow disk.
        let awaits_snapshot = is_snapshot_due || usage.unfinished.is_some();
        let log_bytes_per_second = (log_left / limits::LOG_SPACE_LASTS_S).max(limits::LOG_BYTES_PER_SECOND_MIN);

        // The bounds leave space for the log's reserve and two more segments.
        // A snapshot counts in full from its start, so that it can be written over a fallback that must yield anyway.
        let snapshots = fallback + newest + usage.unfinished.map_or(0, |written| written.max(next));
        let peak_max = 4 * next - next / 4 + 2 * sizes.snapshot_log + sizes.segment;
        let at_rest_max = 3 * next + 2 * sizes.snapshot_log + 2 * sizes.segment;
        // An older snapshot of a smaller state leaves a part of the reserve in place.
        let reserved = usage.unfinished.map_or(volume.snapshot_reserve.min(next.saturating_sub(older)), |_| 0);
        let is_above_rest = snapshots + reserved + usage.lasting_log.max(next / 8 + sizes.snapshot_log) > at_rest_max;
        let is_near_peak = snapshots + log > peak_max;

        // The log goes on growing while the newest snapshot is read back, so the fallback must yield a little early.
        let to_write = usage.unfinished.map_or(0, |_| unwritten.saturating_sub(volume.snapshot_reserve));
        let surplus = (free + spares).checked_sub(to_write + log_needs + next / 8);
        // Files within the space of the next snapshot yield only to that snapshot, or to the last removals.
        let is_log_starved = free + volume.log_reserve < log_needs / 2;
        let has_use_for_space = usage.unfinished.is_some() || can_yield > unwritten || is_log_starved;
        let needs_space = surplus.is_none() && has_use_for_space;
        // Transfers end at once, so they can go on until the log is about to draw on its reserve.
        let needs_all_space = needs_space && free + spares < to_write + log_needs / 2;
        let kept_free = (volume.total / 100 * limits::KEPT_FREE_PERCENT).min(u64::MAX / 32).max(log_needs);
        // A busy log would soon have to fill new segments with zeroes. The log of a fallback that has yielded is about
        // to become spare files, so it must not count against them.
        let becomes_spare = if older == 0 { fallback } else { 0 };
        let files_max = if usage.is_busy { peak_max + becomes_spare } else { at_rest_max };
        let spares_max = files_max
            .saturating_sub(snapshots + log + held)
            .min((free + spares).saturating_sub(kept_free))
            .min(surplus.unwrap_or(0));

        // A snapshot cannot draw on the log's reserve, so that reserve must not hold space that the snapshot needs.
        // It shrinks only once the snapshot has begun, or another process would take the space, check after check.
        let log_keeps = if for_log == 0 { log_needs } else { for_log.min(log_needs) };
        let log_reserve = if usage.unfinished.is_some() { log_keeps } else { log_needs };
        let unreserved = (free + volume.log_reserve + volume.snapshot_reserve).saturating_sub(log_reserve);
        let is_full = free < log_needs;
        let snapshot_reserve_max = match usage.unfinished {
            // These blocks are about to be written, and the log must not get them first.
            Some(_) if is_tight => unreserved,
            // Another process has filled the disk, which is what the reserve is for.
            _ if is_full => volume.snapshot_reserve.min(unreserved),
            _ => unreserved.saturating_sub(kept_free),
        };
        // A node that only keeps what it had takes nothing from others. That ends with a snapshot that has space.
        let has_recovered = usage.unfinished.is_some() && unreserved >= kept_free + unwritten;
        let inherited = if has_recovered { 0 } else { volume.inherited };
        let inherited = if needs_space { inherited.max(can_yield) } else { inherited };
        let freed_for_reserve = inherited.saturating_sub(can_yield).min(unreserved);
        let snapshot_reserve_max = snapshot_reserve_max.max(freed_for_reserve);
        // No snapshot can be written over a log file, so the reserve does not shrink in favour of the fallback's log.
        // On a full disk, another process would also get the blocks of any other file that has to be deleted first.
        let stands_in = if is_full { older } else { older + held + spares };
        let stays_reserved = volume.snapshot_reserve.min(unwritten.saturating_sub(stands_in));
        let snapshot_reserve = in_steps(unwritten.saturating_sub(can_yield), log_needs).max(stays_reserved);

        // Two snapshots and half as much log must fit.
        let next_max_in = |bytes: u64| bytes.saturating_sub(2 * log_needs) / 5 * 2;
        // A file system keeps about a sixteenth for root and for itself.
        let snapshot_max = match volume.total {
            0 | u64::MAX => u64::MAX,
            total => next_max_in((total / 16 * 15).saturating_sub(2 * sizes.segment)),
        };
        let for_files = available + unfinished + newest + log;
        let next_max =
            next_max_in(for_files).min((available + unfinished).saturating_sub(log_needs / 2)).min(snapshot_max);
        // Some history stays for watches, unless it alone would keep updates from being accepted.
        let keys = next.saturating_sub(usage.history);
        let history_min = (log_needs / 2).min(for_files / limits::HISTORY_KEPT_SPACE_SHARE);
        let next_max = next_max.max(keys + history_min.max(keys / limits::HISTORY_KEPT_SHARE));
        let for_updates = for_files.saturating_sub(log_needs / 4 * 3) / 2;
        let next_max = if keys < for_updates { next_max.min(for_updates) } else { next_max };

        Plan {
            capacity: with_snapshot.lower(capacity(before, without_snapshot, log_needs)),
            missing: (accepts_all_from(log_needs).div_ceil(4) * 5 + unwritten).saturating_sub(available),
            is_snapshot_due,
            is_fallback_too_large: is_above_rest || is_near_peak,
            // Snapshots in quick succession would end a hold on the old log, so a new fallback waits for its end.
            // A busy node gets one with its next snapshot.
            lacks_fallback: fallback == 0 && !is_tight && !usage.is_busy && surplus.is_some(),
            needs_space,
            needs_all_space,
            // The other half covers the commit that ends the grant. Removals go on even if no snapshot fits.
            log_grant: (for_log / 2).max(log_needs / 4),
            log_bytes_per_second: awaits_snapshot.then_some(log_bytes_per_second),
            is_tight,
            next_max: Some(next_max).filter(|max| *max < next + next / 2 + usage.history + log_needs),
            snapshot_max,
            spares_max,
            log_reserve,
            log_loan: volume.log_reserve.saturating_sub(log_keeps),
            snapshot_reserve: snapshot_reserve.min(snapshot_reserve_max),
            inherited,
        }
    }
}

/// The default size of a segment on a volume of `total` bytes. The rule needs several segments in the log's space.
pub fn default_segment_bytes(total: u64) -> u64 {
    let share = (total / limits::SEGMENTS_PER_VOLUME).next_power_of_two();
    share.clamp(limits::SEGMENT_SMALL_BYTES, limits::SEGMENT_BYTES.default)
}

/// Rounds the size of a reserve up, so that its file is not resized for every few writes.
fn in_steps(bytes: u64, log_needs: u64) -> u64 {
    bytes.next_multiple_of((log_needs / 64).max(1))
}

fn accepts_all_from(log_needs: u64) -> u64 {
    log_needs + log_needs / 8
}

/// The kinds of write that the log can accept with `bytes` available, given that it needs `needs` bytes. To avoid
/// flapping, a restriction is lifted only when `bytes` is 25 % above the threshold that imposed it.
fn capacity(before: Capacity, bytes: u64, needs: u64) -> Capacity {
    let at = |bytes: u64| match bytes {
        _ if bytes < needs / 4 => Capacity::None,
        _ if bytes < needs / 2 => Capacity::Removals,
        _ if bytes < accepts_all_from(needs) => Capacity::NoGrowth,
        _ => Capacity::Enough,
    };
    at(bytes).max(before.min(at(bytes / 5 * 4)))
}
