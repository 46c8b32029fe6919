use base::disk::{File, VirtualDisk};

use super::*;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const DIR: &str = "/data";
const DEFAULTS: Sizes = Sizes {
    segment: base::limits::SEGMENT_BYTES.default,
    snapshot_log: base::limits::SNAPSHOT_LOG_BYTES.default,
    log_reserve: crate::limits::LOG_RESERVE_BYTES,
};

/// A disk that also holds a file of another process.
struct Rig {
    disk: VirtualDisk,
    space: Space,
    other: File,
}

impl Rig {
    /// Creates a disk with a total size of `bytes`.
    fn new(bytes: u64) -> Rig {
        let disk = VirtualDisk::new();
        disk.set_free_space(Some(bytes));
        let files = Disk::virtual_(disk.clone());
        let other = files.create(Path::new("/other")).expect("a name");
        Rig { disk, space: Space::open(&files, Path::new(DIR)).expect("an empty directory"), other }
    }

    fn check(&mut self, usage: &Usage) -> SpaceReport {
        self.space.check(&DEFAULTS, usage).expect("a good disk")
    }

    /// Resizes the other process's file so that `free` bytes remain free.
    fn leave(&self, free: u64) {
        let now = self.space.disk.free_space(Path::new(DIR)).expect("a good disk").bytes;
        let has = self.other.size().expect("open");
        match free.checked_sub(now) {
            Some(less) => self.other.truncate(has - less).expect("shorter"),
            None => self.other.allocate(has + now - free).expect("there is space"),
        }
    }
}

fn with_state(next: u64) -> Usage {
    Usage { next, newest: next, ..Usage::default() }
}

#[test]
fn a_full_disk_is_seen_before_the_reserve_is_drawn_on_c41a() {
    let mut rig = Rig::new(8 * MIB);
    let found = rig.check(&Usage::default());
    assert_eq!((found.plan.capacity, found.reserved, found.free), (Capacity::Enough, MIB, 7 * MIB));
    rig.leave(100 * KIB);
    let found = rig.check(&Usage::default());
    assert_eq!((found.plan.capacity, found.reserved), (Capacity::NoGrowth, MIB));
}

#[test]
fn the_reported_space_requirement_is_sufficient_c41b() {
    for usage in [Usage::default(), with_state(MIB / 2)] {
        for (less, capacity) in [(50 * KIB, Capacity::NoGrowth), (0, Capacity::Enough)] {
            let mut rig = Rig::new(8 * MIB);
            rig.check(&usage);
            rig.leave(0);
            let plan = rig.check(&usage).plan;
            assert_eq!(plan.capacity, Capacity::NoGrowth);
            rig.leave(plan.missing - less);
            assert_eq!(rig.check(&usage).plan.capacity, capacity, "{less} bytes less than enough for {usage:?}");
        }
    }
}

#[test]
fn free_space_is_used_when_nothing_can_be_reserved_c41a() {
    let mut rig = Rig::new(8 * MIB);
    rig.disk.fail_write(1);
    for (reserved, has_error) in [(0, true), (MIB, false)] {
        let found = rig.check(&Usage::default());
        assert_eq!((found.plan.capacity, found.reserved), (Capacity::Enough, reserved));
        assert_eq!(rig.space.reserve_error().is_some(), has_error);
    }
}

#[test]
fn capacity_falls_with_the_log_reserve_and_returns_with_free_space_c41e() {
    let mut rig = Rig::new(80 * MIB);
    rig.check(&Usage::default());
    rig.leave(0);
    let file = rig.space.for_log().create(Path::new("/data/log")).expect("a name");
    let mut seen = vec![Capacity::Enough];
    for piece in 0..8 {
        file.write_at(piece * MIB, &vec![1; MIB as usize]).expect("out of the reserve");
        seen.push(rig.check(&Usage::default()).plan.capacity);
    }
    seen.dedup();
    assert_eq!(seen, [Capacity::Enough, Capacity::NoGrowth, Capacity::Removals, Capacity::None]);
    assert!(file.write_at(8 * MIB, &[1; MIB as usize]).is_err(), "the rest is for the next start");
    rig.space = Space::open(&Disk::virtual_(rig.disk.clone()), Path::new(DIR)).expect("a good disk");
    let segment = rig.space.for_log().create(Path::new("/data/segment")).expect("a name");
    segment.write_at(0, &[1; crate::limits::SEGMENT_URGENT_BYTES as usize]).expect("out of the reserve");
    rig.check(&Usage::default());
    rig.leave(10 * MIB);
    assert_eq!(rig.check(&Usage::default()).plan.capacity, Capacity::NoGrowth, "a little is not enough");
    rig.leave(10 * MIB);
    let found = rig.check(&Usage::default());
    assert_eq!((found.plan.capacity, found.reserved), (Capacity::Enough, 10 * MIB));
}

#[test]
fn the_next_snapshot_fits_when_other_processes_fill_the_disk_c41b() {
    let mut rig = Rig::new(8 * MIB);
    let usage = with_state(2 * MIB);
    assert_eq!(rig.check(&usage).reserved, 3 * MIB);
    rig.leave(0);
    assert_eq!(rig.check(&usage).plan.capacity, Capacity::NoGrowth);
    let taking = rig.space.for_snapshots().create(Path::new("/data/snapshot")).expect("a name");
    taking.write_at(0, &vec![1; 2 * MIB as usize]).expect("out of its reserve");
    let found = rig.check(&Usage { unfinished: Some(2 * MIB), ..usage });
    assert_eq!((found.plan.capacity, found.reserved), (Capacity::NoGrowth, MIB), "the log keeps its own");
}

#[test]
fn a_process_that_fills_the_disk_slowly_gets_none_of_the_log_reserve_c41a() {
    let mut rig = Rig::new(8 * MIB);
    let usage = with_state(MIB);
    let mut found = rig.check(&usage);
    for _ in 0..100 {
        rig.leave(found.free.saturating_sub(100 * KIB));
        found = rig.check(&usage);
        assert_eq!(rig.space.log.bytes(), MIB, "{found:?}");
    }
    assert_eq!((found.free, found.plan.capacity), (0, Capacity::Removals));

    rig.leave(MIB / 4);
    assert_eq!(rig.check(&usage).for_snapshot, MIB);
    let found = rig.check(&Usage { unfinished: Some(0), ..usage });
    assert_eq!((found.free, rig.space.snapshots.bytes()), (0, MIB), "a snapshot that has begun gets the loan at once");
}

#[test]
fn the_older_snapshot_yields_to_the_next_one_and_not_to_another_process_c41b() {
    let mut rig = Rig::new(8 * MIB);
    let usage = Usage { fallback: MIB, ..with_state(MIB) };
    rig.check(&usage);
    rig.leave(0);
    let found = rig.check(&usage);
    assert!(!found.plan.needs_space && found.for_snapshot >= MIB, "{found:?}");
    assert!(rig.check(&Usage { unfinished: Some(0), ..usage }).plan.needs_space);
}

#[test]
fn the_space_of_a_fallback_that_has_yielded_stays_with_the_next_snapshot_c41b() {
    let mut rig = Rig::new(8 * MIB);
    let usage = with_state(MIB);
    let with_fallback = Usage { fallback: 3 * MIB, ..usage };
    rig.check(&with_fallback);
    rig.leave(0);
    assert!(rig.check(&with_fallback).plan.needs_space);
    rig.leave(with_fallback.fallback);
    for _ in 0..30 {
        let found = rig.check(&usage);
        assert_eq!((rig.space.log.bytes(), rig.space.snapshots.bytes()), (MIB, MIB), "{found:?}");
        rig.leave(found.free.saturating_sub(100 * KIB));
    }
    rig.leave(4 * MIB);
    let plan = rig.check(&Usage { unfinished: Some(0), ..usage }).plan;
    assert_eq!(plan.inherited, 0, "the claim ends with a snapshot that has space");
}

/// The log of a fallback that has yielded counts as spare files until it is deleted.
#[test]
fn on_a_full_disk_the_reserve_does_not_shrink_for_files_that_must_be_deleted_c41b() {
    let usage = with_state(MIB);
    for with_files in [Usage { spares: MIB, ..usage }, Usage { held: MIB, ..usage }] {
        for unfinished in [None, Some(0)] {
            let mut rig = Rig::new(8 * MIB);
            rig.check(&usage);
            rig.leave(0);
            let found = rig.check(&Usage { unfinished, ..with_files });
            assert_eq!((found.free, rig.space.snapshots.bytes()), (0, MIB), "{with_files:?}, {unfinished:?}");
        }
    }
}

#[test]
fn a_reserve_that_shrinks_frees_only_whole_blocks_c41b() {
    let rig = Rig::new(8 * MIB);
    rig.space.log.resize(MIB + 10).expect("there is space");
    assert_eq!(adjust(&rig.space.log, MIB / 2 + 5, 0).expect("a good disk"), MIB / 2);
}

#[test]
fn a_log_that_is_held_for_others_causes_no_snapshot_c41b() {
    let volume = Volume { total: 100 * GIB, free: 90 * GIB, ..Volume::default() };
    for held_log in [0, DEFAULTS.segment, 10 * GIB] {
        let plan = Plan::new(&DEFAULTS, &Usage { fallback: held_log, ..with_state(GIB) }, &volume, Capacity::Enough);
        assert!(!plan.is_snapshot_due && !plan.needs_space, "{plan:?}");
        assert_eq!(plan.lacks_fallback, held_log == 0, "with {held_log} bytes held");
    }
}

#[test]
fn the_snapshot_reserve_and_spare_files_leave_the_last_15_percent_free_c41b() {
    for free in (1..40).map(|percent| percent * GIB) {
        // An earlier version has left a reserve for three snapshots.
        for (mut snapshot_reserve, mut spares) in [(0, 0), (0, 3 * GIB), (12 * GIB, GIB)] {
            let shared = free + snapshot_reserve + spares;
            // The second check finds the space of the spare files that the first has removed.
            for _ in 0..2 {
                let free = shared - snapshot_reserve - spares;
                let volume = Volume {
                    total: 100 * GIB,
                    free,
                    log_reserve: DEFAULTS.log_reserve,
                    snapshot_reserve,
                    inherited: 0,
                };
                let plan = Plan::new(&DEFAULTS, &Usage { spares, ..with_state(4 * GIB) }, &volume, Capacity::Enough);
                snapshot_reserve = plan.snapshot_reserve;
                spares = plan.spares_max.min(spares);
            }
            let expected = shared.saturating_sub(15 * GIB).min(4 * GIB);
            assert_eq!(snapshot_reserve + spares, expected, "with {shared} bytes for them and for others");
        }
    }
}

/// A node under endless updates that obeys each plan. A step is a second, and up to a segment of log.
#[derive(Debug, Default)]
struct Model {
    usage: Usage,
    /// The part of the log that the snapshot in progress covers.
    covered: u64,
    /// The bytes that are left to read back.
    unread: Option<u64>,
    plan: Plan,
    segment: u64,
}

impl Model {
    fn new(keys: u64, segment: u64) -> Model {
        Model { usage: with_state(keys), segment, ..Model::default() }
    }

    fn used(&self) -> u64 {
        let Usage { newest, log, fallback, unfinished, .. } = self.usage;
        // One segment is being written, and another is prepared.
        let files = newest + log + fallback + unfinished.unwrap_or(0) + 2 * self.segment;
        files + self.plan.log_reserve + self.plan.snapshot_reserve
    }

    fn step(&mut self, total: u64, keys: u64, history_max: u64) {
        let segment = self.segment;
        let Plan { log_reserve, snapshot_reserve, capacity, inherited, .. } = self.plan;
        // The reserves give way to writes.
        let snapshot_reserve = snapshot_reserve.saturating_sub(self.used().saturating_sub(total));
        self.plan.snapshot_reserve = snapshot_reserve;
        let free = total.checked_sub(self.used()).unwrap_or_else(|| panic!("the disk is full: {self:?}"));
        let volume = Volume { total, free, log_reserve, snapshot_reserve, inherited };
        self.plan = Plan::new(&Sizes { segment, ..DEFAULTS }, &self.usage, &volume, capacity);
        let Model { usage, plan, .. } = self;
        let written = segment.min(plan.log_bytes_per_second.unwrap_or(u64::MAX));
        usage.log += written;
        let allowed = plan.next_max.unwrap_or(u64::MAX).saturating_sub(keys);
        usage.history = (usage.history + written).min(history_max).min(allowed);
        usage.next = keys + usage.history;
        let speed = if plan.is_tight { 8 } else { 2 } * segment;
        if usage.fallback > 0 && (plan.needs_space || plan.is_fallback_too_large) || self.unread.is_some() {
            self.unread = self.unread.unwrap_or(usage.newest).checked_sub(16 * segment);
            if self.unread.is_none() {
                (usage.fallback, usage.older) = (0, 0);
            }
            return;
        }
        match usage.unfinished {
            None if plan.is_snapshot_due => (usage.unfinished, self.covered) = (Some(0), usage.log),
            None => {}
            Some(written) if written + speed < usage.next => {
                usage.unfinished = Some(written + speed);
                // The snapshot is written over its reserve.
                plan.snapshot_reserve = plan.snapshot_reserve.saturating_sub(speed);
            }
            Some(_) => {
                usage.older = usage.newest;
                usage.fallback = usage.newest + self.covered;
                (usage.newest, usage.log, usage.unfinished) = (usage.next, usage.log - self.covered, None);
            }
        }
    }
}

#[test]
fn files_stay_within_four_times_the_state_and_three_times_between_snapshots_c41b() {
    for (keys, history) in [(MIB, 0), (100 * MIB, 0), (GIB, 2 * GIB), (8 * GIB, 0)] {
        let mut model = Model::new(keys, DEFAULTS.segment);
        let mut had_fallback = false;
        for _ in 0..5_000 {
            model.step(1_000 * GIB, keys, history);
            let Usage { next, log, fallback, .. } = model.usage;
            assert!(model.used() <= 4 * next + 256 * MIB, "{model:?}");
            had_fallback |= fallback > 0;
            // An idle node takes a snapshot, which leaves it without this log.
            let is_settled = model.usage.unfinished.is_none() && model.unread.is_none();
            assert!(!is_settled || model.used() - log <= 3 * next + 256 * MIB, "{model:?}");
        }
        assert!(had_fallback && model.usage.history == history, "nothing else yields on a large disk: {model:?}");
    }
}

#[test]
fn the_reserve_and_half_empty_segments_count_towards_the_bound_at_rest_c41b() {
    let is_too_large = |older, lasting_log| {
        let usage = Usage { older, fallback: 7 * GIB, log: lasting_log, lasting_log, ..with_state(4 * GIB) };
        let volume =
            Volume { total: 100 * GIB, free: 50 * GIB, snapshot_reserve: 4 * GIB - older, ..Volume::default() };
        Plan::new(&DEFAULTS, &usage, &volume, Capacity::Enough).is_fallback_too_large
    };
    assert!(!is_too_large(4 * GIB, 0) && is_too_large(2 * GIB, 0) && is_too_large(4 * GIB, 2 * GIB));
}

#[test]
fn a_volume_of_8_gib_takes_2_gib_of_keys_and_endless_updates_c41b() {
    let mut model = Model::new(2 * GIB, DEFAULTS.segment);
    for _ in 0..5_000 {
        model.step(7_500 * MIB, 2 * GIB, 2 * GIB);
        assert_eq!(model.plan.capacity, Capacity::Enough, "{model:?}");
    }
    assert!((GIB / 2..GIB).contains(&model.usage.history), "{model:?}");
}

/// ext4 leaves about five sixths of a small volume for files.
#[test]
fn a_small_volume_takes_a_quarter_of_its_size_in_keys_and_endless_updates_c41b() {
    for volume in [256, 320, 400, 512, 700, 1_024].map(|mib| mib * MIB) {
        let total = volume / 6 * 5;
        let mut model = Model::new(volume / 4, default_segment_bytes(total));
        for _ in 0..2_000 {
            model.step(total, volume / 4, GIB);
            assert_eq!(model.plan.capacity, Capacity::Enough, "{} MiB: {model:?}", volume / MIB);
        }
    }
}

#[test]
fn the_log_stops_before_it_takes_the_space_of_the_next_snapshot_c41c() {
    let plan = |free| {
        let volume = Volume { total: 100 * GIB, free, log_reserve: 64 * MIB, ..Volume::default() };
        let plan = Plan::new(&DEFAULTS, &Usage { log: GIB, ..with_state(2 * GIB) }, &volume, Capacity::Enough);
        (plan.capacity, plan.is_snapshot_due, (plan.log_reserve - plan.log_loan) / MIB)
    };
    assert_eq!(plan(4 * GIB), (Capacity::Enough, false, 64));
    assert_eq!(plan(3 * GIB), (Capacity::Enough, true, 64));
    assert_eq!(plan(2 * GIB), (Capacity::NoGrowth, true, 64));
    assert_eq!(plan(2 * GIB - 40 * MIB), (Capacity::Removals, true, 24), "the snapshot still fits");
    assert_eq!(plan(GIB), (Capacity::Removals, true, 64), "removals can make it fit");
}

/// Counterexample: a new member replays the log in one grant. Its state grows as much, and then fits into no snapshot.
#[test]
fn a_grant_leaves_space_for_the_state_that_its_entries_add_c41c() {
    for total in [40 * MIB, 256 * MIB, 8 * GIB] {
        let sizes = Sizes { segment: default_segment_bytes(total), ..DEFAULTS };
        let plan_after = |log| {
            let volume = Volume { total, free: total - log, ..Volume::default() };
            Plan::new(&sizes, &Usage { log, next: log, ..Usage::default() }, &volume, Capacity::Enough)
        };
        let last_commit = total / 8;
        assert_eq!(plan_after(plan_after(0).log_grant + last_commit).capacity, Capacity::Enough, "{total} bytes");
    }
}

/// A volume of 1 GiB has 905 MiB for files. The clients write faster than the disk takes the snapshot.
#[test]
fn a_log_that_would_outrun_its_snapshot_is_slowed_down_instead_of_refused_c41c() {
    const CHECKS_PER_SECOND: u64 = 10;
    let next = 300 * MIB;
    for disk_rate in [30 * MIB, 8 * MIB] {
        let mut log = 0;
        let mut written = None;
        let mut capacity = Capacity::Enough;
        while written < Some(next) {
            let segments = (log / DEFAULTS.segment + 3) * DEFAULTS.segment;
            let free = 905 * MIB - DEFAULTS.log_reserve - next - written.unwrap_or(0) - segments;
            let volume = Volume { total: 974 * MIB, free, log_reserve: DEFAULTS.log_reserve, ..Volume::default() };
            let snapshot_seconds = next / disk_rate;
            let usage = Usage {
                log: segments - 2 * DEFAULTS.segment,
                unfinished: written,
                snapshot_seconds,
                ..with_state(next)
            };
            let plan = Plan::new(&DEFAULTS, &usage, &volume, capacity);
            capacity = plan.capacity;
            assert_eq!(capacity, Capacity::Enough, "{usage:?}");
            log += plan.log_bytes_per_second.unwrap_or(u64::MAX).min(100 * MIB) / CHECKS_PER_SECOND;
            written = written.map(|bytes| bytes + disk_rate / CHECKS_PER_SECOND).or(plan.is_snapshot_due.then_some(0));
        }
    }
}

#[test]
fn a_transfer_goes_on_until_its_space_is_really_needed_c41b() {
    let plan = |free| {
        let volume = Volume { total: 8 * GIB, free, log_reserve: 64 * MIB, ..Volume::default() };
        let usage = Usage { held: 3 * GIB, fallback: GIB, ..with_state(3 * GIB) };
        let plan = Plan::new(&DEFAULTS, &usage, &volume, Capacity::Enough);
        (plan.needs_space, plan.needs_all_space, plan.capacity)
    };
    assert_eq!(plan(40 * MIB), (true, false, Capacity::Enough));
    assert_eq!(plan(30 * MIB), (true, true, Capacity::Enough));
}

/// The capacity counts on the fallback, although no snapshot will ask for its space.
#[test]
fn a_small_fallback_yields_to_a_log_that_is_running_out_of_its_reserve_c41b() {
    let needs_space = |log_reserve| {
        let volume = Volume { total: 8 * GIB, log_reserve, ..Volume::default() };
        let usage = Usage { older: GIB / 4, fallback: GIB / 4, ..with_state(GIB) };
        Plan::new(&DEFAULTS, &usage, &volume, Capacity::Enough).needs_space
    };
    assert_eq!([64 * MIB, 20 * MIB].map(needs_space), [false, true]);
}

/// Counterexample: the keys fill the volume, and updates add the least history. Then only removals are accepted.
#[test]
fn the_least_history_yields_before_updates_are_refused_c41d() {
    for (total, keys) in [(230 * MIB, 100 * MIB), (8 * GIB, 4_000 * MIB)] {
        let plan = |next| {
            let volume = Volume { total, free: total - next, ..Volume::default() };
            Plan::new(&DEFAULTS, &Usage { history: next - keys, ..with_state(next) }, &volume, Capacity::Removals)
        };
        let allowed = plan(keys + keys / 8).next_max.expect("space is short");
        assert!(allowed > keys && plan(allowed).capacity == Capacity::NoGrowth, "{allowed} of {total}");
    }
}

/// Counterexample: the log takes all its space while a slow disk reads the newest snapshot back.
#[test]
fn the_log_is_slowed_down_before_a_due_snapshot_begins_c41c() {
    let plan = |log| {
        let volume = Volume { total: GIB, free: 768 * MIB - log, ..Volume::default() };
        Plan::new(&DEFAULTS, &Usage { log, ..with_state(256 * MIB) }, &volume, Capacity::Enough)
    };
    assert_eq!([0, 300 * MIB].map(|log| plan(log).log_bytes_per_second.is_some()), [false, true]);
}

/// Counterexample: a snapshot is complete, and the log counts on the older one. It stalls before that has yielded.
#[test]
fn during_a_read_back_the_log_is_slowed_down_to_the_space_at_hand_c41c() {
    let rate = |free| {
        let volume = Volume { total: GIB, free, log_reserve: DEFAULTS.log_reserve / 2, ..Volume::default() };
        let usage = Usage { older: 200 * MIB, fallback: 500 * MIB, is_reading_back: true, ..with_state(200 * MIB) };
        Plan::new(&DEFAULTS, &usage, &volume, Capacity::Enough).log_bytes_per_second
    };
    assert_eq!(rate(0), Some(MIB));
    assert!(rate(200 * MIB) > Some(40 * MIB));
}

#[test]
fn on_a_shared_file_system_the_history_yields_before_new_keys_are_refused_c41d() {
    let plan = |history| {
        let next = 64 * MIB + history;
        let volume = Volume { total: 2 * GIB, free: 172 * MIB - next, log_reserve: 64 * MIB, ..Volume::default() };
        Plan::new(&DEFAULTS, &Usage { history, ..with_state(next) }, &volume, Capacity::NoGrowth)
    };
    assert_eq!(plan(plan(0).next_max.expect("space is short") - 64 * MIB).capacity, Capacity::Enough);
}

#[test]
fn a_busy_node_reuses_the_files_of_a_fallback_that_yields_c41b() {
    let plan = |usage: Usage, snapshot_reserve| {
        let volume = Volume { total: 100 * GIB, free: 50 * GIB, snapshot_reserve, ..Volume::default() };
        Plan::new(&DEFAULTS, &usage, &volume, Capacity::Enough)
    };
    let begun = Usage { log: 3 * GIB, unfinished: Some(0), is_busy: true, ..with_state(4 * GIB) };
    let before = plan(Usage { fallback: 7 * GIB, older: 4 * GIB, ..begun }, 0);
    assert!(before.is_fallback_too_large, "it yields before the first write");
    let after = plan(Usage { fallback: 3 * GIB, ..begun }, 4 * GIB);
    assert!(after.snapshot_reserve == 4 * GIB && after.spares_max >= 3 * GIB, "{after:?}");

    let alone = Usage { log: GIB, ..with_state(4 * GIB) };
    assert!(plan(alone, 0).lacks_fallback && !plan(Usage { is_busy: true, ..alone }, 0).lacks_fallback);
}

#[test]
fn no_write_is_refused_for_the_space_of_the_safety_copy_c41b() {
    let sizes = Sizes { segment: 1 << 20, snapshot_log: 1 << 20, log_reserve: 64 << 20 };
    let usage = Usage { next: 32 << 20, copy: 32 << 20, ..Usage::default() };
    let full = Volume { total: 1 << 30, log_reserve: 64 << 20, snapshot_reserve: 32 << 20, free: 0, inherited: 0 };
    let idle = Plan::new(&sizes, &usage, &full, Capacity::Enough);
    assert_eq!(idle.capacity, Capacity::Enough);
    assert_eq!(idle.snapshot_reserve, full.snapshot_reserve);
    assert!(!idle.copy_must_yield);
    assert!(Plan::new(&sizes, &Usage { has_log_grown: true, ..usage }, &full, Capacity::Enough).copy_must_yield);
}
