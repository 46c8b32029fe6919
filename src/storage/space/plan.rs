//! The rule for disk space (C-41b, C-41c), as a pure function from the sizes of a node's files to what it must do about
//! them.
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
    /// The safety copy (C-201). Its space is available, but replaces no reserve: no snapshot is written over it.
    pub copy: u64,
    /// The time that the last snapshot took, or that the one in progress has taken if that is longer.
    pub snapshot_seconds: u64,
    /// The log is growing fast, so the bound for a node at rest does not apply.
    pub is_busy: bool,
    /// The log has filled a segment since the previous plan.
    pub has_log_grown: bool,
    /// The newest snapshot is being read back. Until that ends, the fallback cannot yield.
    pub is_reading_back: bool,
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
    /// `needs_space`, and the node's own writes are taking blocks. Until then, it keeps every copy of its data.
    pub writes_need_space: bool,
    /// The state is small, and a safety copy of it would make no other file yield.
    pub allows_copy: bool,
    /// Space is short, and the node's own writes are taking blocks.
    pub copy_must_yield: bool,
    /// The last 15 % of the file system are free, or would be without the spare files.
    pub leaves_enough_free: bool,
    /// The bytes that the log can take before the next plan, or 0 if the volume has no size.
    pub log_grant: u64,
    /// The limit on the log's rate, while a snapshot is due, in progress or being read back.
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

/// The sizes that all parts of a plan are derived from, in bytes.
struct Budget<'a> {
    sizes: &'a Sizes,
    usage: &'a Usage,
    volume: &'a Volume,
    free: u64,
    /// The size of the log's reserve on this volume.
    log_needs: u64,
    /// The part of the next snapshot that is not on disk yet.
    unwritten: u64,
    /// The files that the node can do without.
    can_yield: u64,
    /// The free space, the reserves, the files that can yield and the safety copy.
    available: u64,
    /// The part of `available` that the next snapshot leaves. The log gets no more, or it could never be compacted.
    for_log: u64,
}

impl Plan {
    /// Applies the rule. `before` is the capacity of the previous plan.
    pub fn new(sizes: &Sizes, usage: &Usage, volume: &Volume, before: Capacity) -> Plan {
        let budget = Budget::new(sizes, usage, volume);
        let Budget { log_needs, unwritten, available, for_log, .. } = budget;
        let is_snapshot_due = budget.is_snapshot_due();
        let awaits_space = is_snapshot_due || usage.unfinished.is_some() || usage.is_reading_back;
        let is_near_limit = |max: &u64| *max < usage.next + usage.next / 2 + usage.history + log_needs;
        Plan {
            capacity: budget.capacity(before),
            missing: (accepts_all_from(log_needs).div_ceil(4) * 5 + unwritten).saturating_sub(available),
            is_snapshot_due,
            is_fallback_too_large: budget.is_fallback_too_large(),
            // Snapshots in quick succession would end a hold on the old log, so a new fallback waits for its end.
            // A busy node gets one with its next snapshot.
            lacks_fallback: usage.fallback == 0 && !budget.is_tight() && !usage.is_busy && budget.surplus().is_some(),
            needs_space: budget.needs_space(),
            needs_all_space: budget.needs_all_space(),
            writes_need_space: budget.needs_space() && budget.is_taking_blocks(),
            allows_copy: budget.allows_copy(),
            copy_must_yield: budget.surplus().is_none() && budget.is_taking_blocks(),
            leaves_enough_free: budget.free + usage.spares >= budget.kept_free(),
            // An entry can take space twice, in the log and in the next snapshot. A quarter thus leaves half of the
            // space for the commit that ends the grant. Removals go on even if no snapshot fits.
            log_grant: (for_log / 4).max(log_needs / 4),
            log_bytes_per_second: awaits_space.then(|| budget.log_rate()),
            is_tight: budget.is_tight(),
            next_max: Some(budget.next_max()).filter(is_near_limit),
            snapshot_max: budget.snapshot_max(),
            spares_max: budget.spares_max(),
            log_reserve: budget.log_reserve(),
            log_loan: volume.log_reserve.saturating_sub(budget.log_keeps()),
            snapshot_reserve: budget.snapshot_reserve().min(budget.snapshot_reserve_max()),
            inherited: budget.inherited(),
        }
    }
}

/// The log, and the snapshots that it causes.
impl<'a> Budget<'a> {
    fn new(sizes: &'a Sizes, usage: &'a Usage, volume: &'a Volume) -> Budget<'a> {
        // Sums stay far from overflow even on a file system that reports no limit.
        let free = volume.free.min(u64::MAX / 16);
        let log_needs = sizes.log_reserve.min(volume.total / limits::LOG_RESERVE_SHARE);
        let unwritten = usage.next.saturating_sub(usage.unfinished.unwrap_or(0));
        let can_yield = usage.fallback + usage.held + usage.spares;
        let available = free + volume.log_reserve + volume.snapshot_reserve + can_yield + usage.copy;
        let for_log = available.saturating_sub(unwritten);
        Budget { sizes, usage, volume, free, log_needs, unwritten, can_yield, available, for_log }
    }

    /// If the next snapshot does not fit, removals go on, because they make it smaller.
    fn capacity(&self, before: Capacity) -> Capacity {
        let with_snapshot = capacity(before, self.for_log, self.log_needs).min(Capacity::Removals);
        with_snapshot.lower(capacity(before, self.available - self.volume.snapshot_reserve, self.log_needs))
    }

    fn is_tight(&self) -> bool {
        self.for_log + self.usage.log < 2 * self.log_needs + self.usage.next + self.usage.next / 2
    }

    /// The bytes that the log can take before a write is refused. The log takes them a segment at a time.
    fn log_left(&self) -> u64 {
        self.for_log.saturating_sub(accepts_all_from(self.log_needs) + self.sizes.segment)
    }

    /// The rate at which the log's space lasts for a snapshot. During a read-back, the fallback is not part of it.
    fn log_rate(&self) -> u64 {
        let at_hand = self.free + self.usage.spares + self.volume.log_reserve;
        let until_stall = at_hand.saturating_sub(self.log_needs / 4 + self.sizes.segment);
        let left = self.log_left().min(if self.usage.is_reading_back { until_stall } else { u64::MAX });
        let seconds = self.usage.snapshot_seconds.clamp(limits::LOG_SPACE_SECONDS_MIN, limits::LOG_SPACE_SECONDS_MAX);
        (left / seconds).max(limits::LOG_BYTES_PER_SECOND_MIN)
    }

    fn is_snapshot_due(&self) -> bool {
        let Usage { next, newest, log, .. } = *self.usage;
        // On a tight disk, half of the log's space is left for the writes that arrive during the snapshot.
        let freed = log + newest.saturating_sub(next);
        let is_half_used = freed >= self.log_left().max(self.log_needs / 8).max(1);
        let is_log_too_large = newest + log >= next + next / 4 * 3 + self.sizes.snapshot_log + self.sizes.segment;
        // `next` is an estimate, which is up to twice too high.
        let may_fit = self.for_log > 0 || self.available - self.volume.log_reserve >= self.unwritten / 2;
        may_fit && (is_half_used || is_log_too_large)
    }
}

/// The files that yield. The two bounds leave space for the log's reserve and two more segments.
impl Budget<'_> {
    fn peak_max(&self) -> u64 {
        4 * self.usage.next - self.usage.next / 4 + 2 * self.sizes.snapshot_log + self.sizes.segment
    }

    fn at_rest_max(&self) -> u64 {
        3 * self.usage.next + 2 * self.sizes.snapshot_log + 2 * self.sizes.segment
    }

    /// The snapshots and the fallback's log. A snapshot counts in full from its start, so that it can be written over
    /// a fallback that must yield anyway.
    fn snapshots(&self) -> u64 {
        let Usage { next, newest, fallback, unfinished, .. } = *self.usage;
        fallback + newest + unfinished.map_or(0, |written| written.max(next))
    }

    fn is_fallback_too_large(&self) -> bool {
        let Usage { next, older, log, lasting_log, unfinished, .. } = *self.usage;
        // An older snapshot of a smaller state leaves a part of the reserve in place.
        let reserved = unfinished.map_or(self.volume.snapshot_reserve.min(next.saturating_sub(older)), |_| 0);
        let at_rest = self.snapshots() + reserved + lasting_log.max(next / 8 + self.sizes.snapshot_log);
        at_rest > self.at_rest_max() || self.snapshots() + log > self.peak_max()
    }

    /// The part of the snapshot in progress that its reserve does not cover.
    fn uncovered(&self) -> u64 {
        self.usage.unfinished.map_or(0, |_| self.unwritten.saturating_sub(self.volume.snapshot_reserve))
    }

    /// The free and spare bytes that nothing will need soon. The log goes on growing while the newest snapshot is read
    /// back, so the fallback must yield a little early.
    fn surplus(&self) -> Option<u64> {
        (self.free + self.usage.spares).checked_sub(self.uncovered() + self.log_needs + self.usage.next / 8)
    }

    /// Files within the space of the next snapshot yield only to that snapshot, or to the last removals.
    fn needs_space(&self) -> bool {
        let is_log_starved = self.free + self.volume.log_reserve < self.log_needs / 2;
        let has_use_for_space = self.usage.unfinished.is_some() || self.can_yield > self.unwritten || is_log_starved;
        self.surplus().is_none() && has_use_for_space
    }

    /// A start draws on the log's reserve too, but only on its own share.
    fn is_taking_blocks(&self) -> bool {
        let drawn = self.log_needs.saturating_sub(self.free + self.volume.log_reserve);
        let is_drawing = drawn > self.log_needs / limits::LOG_RESERVE_START_SHARE;
        self.usage.unfinished.is_some() || self.usage.has_log_grown || is_drawing
    }

    fn allows_copy(&self) -> bool {
        let Usage { next, log, .. } = *self.usage;
        let is_within_bound = self.snapshots() + log + self.volume.snapshot_reserve + next <= self.at_rest_max();
        // The next snapshot must still fit beside it.
        let fits = self.surplus().is_some_and(|surplus| surplus >= 2 * next + self.log_needs);
        next <= limits::SAFETY_COPY_BYTES_MAX && is_within_bound && fits
    }

    /// Transfers end at once, so they can go on until the log is about to draw on its reserve.
    fn needs_all_space(&self) -> bool {
        self.needs_space() && self.free + self.usage.spares < self.uncovered() + self.log_needs / 2
    }

    /// The bytes that spare files and the snapshot reserve leave to other processes.
    fn kept_free(&self) -> u64 {
        (self.volume.total / 100 * limits::KEPT_FREE_PERCENT).min(u64::MAX / 32).max(self.log_needs)
    }

    fn spares_max(&self) -> u64 {
        let Usage { log, fallback, older, held, spares, copy, is_busy, .. } = *self.usage;
        // A busy log would soon have to fill new segments with zeroes. The log of a fallback that has yielded is about
        // to become spare files, so it must not count against them.
        let becomes_spare = if older == 0 { fallback } else { 0 };
        let files_max = if is_busy { self.peak_max() + becomes_spare } else { self.at_rest_max() };
        files_max
            .saturating_sub(self.snapshots() + log + held + copy)
            .min((self.free + spares).saturating_sub(self.kept_free()))
            .min(self.surplus().unwrap_or(0))
    }
}

/// The reserves.
impl Budget<'_> {
    /// A snapshot cannot draw on the log's reserve, so that reserve must not hold space that the snapshot needs.
    fn log_keeps(&self) -> u64 {
        match self.for_log {
            0 => self.log_needs,
            for_log => for_log.min(self.log_needs),
        }
    }

    /// The reserve shrinks only once the snapshot has begun, or another process would take the space at each check.
    fn log_reserve(&self) -> u64 {
        self.usage.unfinished.map_or(self.log_needs, |_| self.log_keeps())
    }

    /// The bytes that the snapshot reserve could have without any file yielding.
    fn unreserved(&self) -> u64 {
        (self.free + self.volume.log_reserve + self.volume.snapshot_reserve).saturating_sub(self.log_reserve())
    }

    fn is_full(&self) -> bool {
        self.free < self.log_needs
    }

    /// A node that only keeps what it had takes nothing from others. That ends with a snapshot that has space.
    fn inherited(&self) -> u64 {
        let has_recovered = self.usage.unfinished.is_some() && self.unreserved() >= self.kept_free() + self.unwritten;
        let earlier = if has_recovered { 0 } else { self.volume.inherited };
        earlier.max(if self.needs_space() { self.can_yield } else { 0 })
    }

    /// No snapshot can be written over a log file, so the reserve does not shrink in favour of the fallback's log. On a
    /// full disk, another process would also get the blocks of any other file that has to be deleted first.
    fn snapshot_reserve(&self) -> u64 {
        let Usage { older, held, spares, .. } = *self.usage;
        let stands_in = if self.is_full() { older } else { older + held + spares };
        let stays = self.volume.snapshot_reserve.min(self.unwritten.saturating_sub(stands_in));
        in_steps(self.unwritten.saturating_sub(self.can_yield), self.log_needs).max(stays)
    }

    fn snapshot_reserve_max(&self) -> u64 {
        let unreserved = self.unreserved();
        let of_free_space = match self.usage.unfinished {
            // These blocks are about to be written, and the log must not get them first.
            Some(_) if self.is_tight() => unreserved,
            // Another process has filled the disk, which is what the reserve is for.
            _ if self.is_full() => self.volume.snapshot_reserve.min(unreserved),
            _ => unreserved.saturating_sub(self.kept_free()),
        };
        of_free_space.max(self.inherited().saturating_sub(self.can_yield).min(unreserved))
    }
}

/// The limits to which the history yields.
impl Budget<'_> {
    /// Two snapshots and half as much log must fit into `bytes`.
    fn snapshot_max_in(&self, bytes: u64) -> u64 {
        bytes.saturating_sub(2 * self.log_needs) / 5 * 2
    }

    fn snapshot_max(&self) -> u64 {
        match self.volume.total {
            0 | u64::MAX => u64::MAX,
            // A file system keeps about a sixteenth for root and for itself.
            total => self.snapshot_max_in((total / 16 * 15).saturating_sub(2 * self.sizes.segment)),
        }
    }

    fn next_max(&self) -> u64 {
        let Usage { next, history, newest, log, unfinished, .. } = *self.usage;
        let for_next = self.available + unfinished.unwrap_or(0);
        let for_files = for_next + newest + log;
        let fits = self.snapshot_max_in(for_files).min(for_next.saturating_sub(self.log_needs / 2));
        // Some history stays for watches, unless it alone would keep updates from being accepted.
        let keys = next.saturating_sub(history);
        let of_space = (self.log_needs / 2).min(for_files / limits::HISTORY_KEPT_SPACE_SHARE);
        let least = keys + of_space.max(keys / limits::HISTORY_KEPT_SHARE);
        let for_updates = for_files.saturating_sub(self.log_needs / 4 * 3) / 2;
        fits.min(self.snapshot_max()).max(least).min(if keys < for_updates { for_updates } else { u64::MAX })
    }
}

/// The default size of a segment on a volume of `total` bytes. The rule needs several segments in the log's space.
pub fn default_segment_bytes(total: u64) -> u64 {
    let share = (total / limits::SEGMENTS_PER_VOLUME).next_power_of_two();
    share.clamp(limits::SEGMENT_SMALL_BYTES, base::limits::SEGMENT_BYTES.default)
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
