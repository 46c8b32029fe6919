//! Reuse of the files of obsolete segments.

use super::*;

/// All entries have the same size, so the records of a file's earlier use lie exactly where new records would.
const BODY: [u8; 920] = [7; 920];

impl Rig {
    /// Appends 50 entries, and does the bulk worker's part after each commit.
    fn write(&mut self, acknowledged: &mut usize) -> Result<(), WalError> {
        for _ in 0..50 {
            let entry = self.next(self.entries.len() as u64, 1, &BODY);
            self.wal().push(None, None, &[entry])?;
            self.wal().commit()?;
            *acknowledged = self.entries.len();
            self.wal().release_covered();
            while self.wal().preparer.needed() {
                self.wal().preparer.step()?;
            }
        }
        Ok(())
    }

    /// Writes and takes a snapshot. As on a real node, the log is compacted up to the previous snapshot.
    fn cycle(&mut self, acknowledged: &mut usize) -> Result<(), WalError> {
        self.write(acknowledged)?;
        let previous = self.options.snapshot.replace(self.entries.last().unwrap().header.position());
        previous.map_or(Ok(()), |previous| self.wal().compact(previous))
    }

    fn after_cycles(cycles: usize) -> Rig {
        let mut rig = Rig::new();
        (0..cycles).for_each(|_| rig.cycle(&mut 0).unwrap());
        rig
    }

    fn spares(&self) -> usize {
        self.disk.files().iter().filter(|(path, _)| path.to_string_lossy().contains("log-spare-")).count()
    }

    /// Releases and retires all segments that compaction covers, and returns the number of spare files.
    fn retire_all(&mut self) -> usize {
        while self.remove_oldest() {}
        self.spares()
    }
}

/// Recovers a log, which must hold all acknowledged entries and only entries that were pushed.
fn check_restart(rig: &mut Rig, acknowledged: usize, context: &str) {
    let recovered = rig.open().unwrap_or_else(|error| panic!("{context}: {error}"));
    let base = recovered.base.id.index.0 as usize;
    let last = recovered.last.id.index.0 as usize;
    assert!(last >= acknowledged, "{context}: {last} entries were found, and {acknowledged} were acknowledged");
    assert!(rig.entries.get(base..last) == Some(&recovered.tail), "{context}: entries {base} to {last} differ");
    rig.entries.truncate(last);
}

/// Crashes at every disk operation of two cycles that recycle files. The log is recovered, written to, and recovered
/// again after a second power cut.
#[test]
fn a_crash_at_each_operation_of_recycling_loses_nothing_c2() {
    let begin = Rig::after_cycles(3).disk.operations();
    let end = Rig::after_cycles(5).disk.operations();
    for operation in begin + 1..=end {
        let mut crashed = Rig::after_cycles(3);
        let mut acknowledged = crashed.entries.len();
        crashed.disk.crash_at(operation);
        assert!((0..2).try_for_each(|_| crashed.cycle(&mut acknowledged)).is_err());
        crashed.wal = None;
        // The small amount takes the seeds in turns.
        for seed in (0..4).filter(|seed| testkit::amount(operation % 4 == *seed, true)) {
            let context = format!("operation {operation}, seed {seed}");
            let mut rig = crashed.copy();
            // Seed 0 is a kill -9, which keeps the page cache.
            let _unsynced_pages = (seed > 0).then(|| rig.disk.power_cut(operation * 10 + seed));
            check_restart(&mut rig, acknowledged, &context);
            rig.write(&mut 0).expect(&context);
            rig.disk.power_cut(7);
            let written = rig.entries.len();
            check_restart(&mut rig, written, &context);
        }
    }
}

#[test]
fn a_steady_log_writes_no_zeroes_and_keeps_its_number_of_files() {
    let mut rig = Rig::after_cycles(6);
    let (files, before) = (rig.disk.files().len(), rig.wal().disk.counters());
    (0..10).for_each(|_| rig.cycle(&mut 0).unwrap());
    assert!(rig.disk.files().len() <= files + 1, "{:?}", rig.disk.files());
    let writes = rig.wal().disk.counters().writes - before.writes;
    let segments = rig.end().segment - Rig::after_cycles(6).end().segment;
    assert_eq!(writes, 500 + 2 * segments, "one write for each commit, header and end mark");
}

#[test]
fn compaction_costs_the_writer_no_disk_operation() {
    let mut rig = Rig::after_cycles(2);
    let operations = rig.disk.operations();
    rig.wal().release_covered();
    assert_eq!(rig.disk.operations(), operations);
    assert!(rig.retire_all() > 0);
}

#[test]
fn a_file_that_a_reader_still_maps_is_not_reused_c2() {
    let mut rig = Rig::new();
    let held = rig.wal().view.newest().unwrap();
    rig.cycle(&mut 0).unwrap();
    let bytes = held.bytes().to_vec();
    (0..3).for_each(|_| rig.cycle(&mut 0).unwrap());
    assert!(held.bytes() == bytes && rig.disk.contents(&held.path).is_none());
}

#[test]
fn spare_files_survive_a_restart_and_go_when_space_is_short_c41b() {
    let mut rig = Rig::after_cycles(2);
    let spares = rig.retire_all();
    rig.disk.set_free_space(Some(0));
    rig.open().unwrap();
    assert!(spares > 1 && rig.spares() == spares - 1, "the start's new segment is made from one");
    rig.wal().preparer.limit_spares(0);
    assert_eq!(rig.retire_all(), 0);

    let mut rig = Rig::after_cycles(2);
    rig.retire_all();
    rig.wal().free_space().unwrap();
    assert_eq!(rig.spares(), 0);
}

#[test]
fn a_log_that_is_written_through_the_cache_keeps_no_spare_files() {
    let mut rig = Rig::new();
    rig.options.writes = Writes::Cached;
    rig.reopen();
    (0..2).for_each(|_| rig.cycle(&mut 0).unwrap());
    assert_eq!(rig.retire_all(), 0);
}

/// A node whose log is too short rejoins by itself only if the log's end is damaged (C-34). Old bytes must not pass for such damage.
#[test]
fn old_records_after_the_end_are_no_torn_tail_but_a_damaged_last_write_is_c3() {
    let mut rig = Rig::after_cycles(5);
    assert!(rig.wal().writes() == Some(Writes::Direct), "the file is a recycled one");
    let start = rig.end();
    rig.append(1, &BODY);
    let end = rig.end();
    assert_eq!(start.segment, end.segment);
    for damaged in [None, Some(start.offset), Some(start.offset + 90), Some(end.offset - 20)] {
        let mut copy = rig.copy();
        damaged.into_iter().for_each(|offset| copy.disk.flip_bits(&Rig::segment_path(end.segment), offset, 1));
        assert_eq!(copy.open().unwrap().is_torn, damaged.is_some(), "{damaged:?}");
    }
}

#[test]
fn real_files_are_reused_unless_they_have_a_second_name_c2() {
    let dir = tempfile::tempdir().unwrap();
    if !testkit::expects_direct_writes(dir.path()) {
        return;
    }
    let inode = |path: &Path| std::os::unix::fs::MetadataExt::ino(&path.metadata().unwrap());
    let segment = |sequence| dir.path().join(segment::file_name(sequence));
    let mut rig = Rig::on(VirtualDisk::new());
    let open =
        |rig: &Rig, random| Wal::open(&Disk::real(), dir.path(), Options { random, ..rig.options.clone() }).unwrap();
    rig.wal = Some(open(&rig, 1).0);
    rig.form();
    (0..2).for_each(|_| rig.cycle(&mut 0).unwrap());
    let backup = dir.path().join("backup");
    std::fs::hard_link(segment(1), &backup).unwrap();
    // The open handle keeps the inode's number from being given to a new file.
    let (saved, _open, second) = (std::fs::read(&backup).unwrap(), std::fs::File::open(segment(2)), inode(&segment(2)));
    rig.cycle(&mut 0).unwrap();
    assert!((3..=rig.end().segment).any(|sequence| segment(sequence).exists() && inode(&segment(sequence)) == second));
    (0..3).for_each(|_| rig.cycle(&mut 0).unwrap());
    assert!(std::fs::read(&backup).unwrap() == saved);
    rig.wal = None;
    let (_, recovered) = open(&rig, 2);
    assert!(!recovered.is_torn && recovered.tail.len() >= 50 && rig.entries.ends_with(&recovered.tail));
}

#[test]
fn deleted_segments_are_freed_in_pieces_unless_a_commit_waits_for_space_c276() {
    let mut rig = Rig::after_cycles(3);
    let preparer = rig.wal().preparer();
    preparer.unlinked().set_gradual(true);
    rig.retire_all();
    let spares = rig.spares() as u64;
    preparer.limit_spares(0);
    assert!(spares > 1 && rig.retire_all() == 0);
    let freed: u64 = std::iter::from_fn(|| preparer.unlinked().free_piece(1_000)).sum();
    assert!(freed >= spares * preparer.segment_bytes(), "{freed} bytes of {spares} files");

    rig.cycle(&mut 0).unwrap();
    rig.retire_all();
    preparer.limit_spares(0);
    rig.retire_all();
    assert_eq!(preparer.unlinked().free_piece(1_000), Some(1_000));
    rig.wal().free_space().unwrap();
    assert_eq!(preparer.unlinked().free_piece(1_000), None);
    drop(preparer);
    rig.disk.power_cut(0);
    let acknowledged = rig.entries.len();
    check_restart(&mut rig, acknowledged, "after the truncations");
}
