//! Snapshots that are written over the blocks of an older one (C-41b).

use base::disk::DiskReserve;

use super::*;

/// Opens the snapshots of `disk` with their reserve.
fn open(disk: &Disk, dir: &Path) -> (Snapshots, DiskReserve) {
    let reserve = DiskReserve::open(disk, dir.join("reserve")).expect("a good disk");
    (Snapshots::open(&disk.with_reserve(&reserve), dir).expect("a good disk"), reserve)
}

/// Takes two snapshots of 1.2 MB, and returns the second.
fn take_two(rig: &mut Rig, snapshots: &mut Snapshots) -> Summary {
    rig.fill(300, 4_000);
    rig.take(snapshots).expect("there is space");
    rig.fill(300, 4_000);
    rig.take(snapshots).expect("there is space")
}

fn assert_loads(rig: &mut Rig, snapshots: &mut Snapshots, summary: Summary) {
    let (loaded, restored) = snapshots.load_newest(Some(CLUSTER)).expect("a good disk").expect("there is one");
    assert_eq!(loaded, summary);
    assert!(state_of(restored) == rig.state());
}

#[test]
fn snapshots_go_on_while_another_process_takes_every_free_block_c41b() {
    let mut rig = Rig::new();
    let (mut snapshots, _) = open(&Disk::virtual_(rig.disk.clone()), dir());
    let mut newest = take_two(&mut rig, &mut snapshots);
    for value_bytes in [3_900, 3_800, 3_700] {
        rig.fill(300, value_bytes);
        let mut taking = rig.begin(&snapshots).expect("a name");
        snapshots.keep_only(newest.position.id.index).expect("a good disk");
        newest = loop {
            rig.disk.set_free_space(Some(0));
            if let Progress::Done(summary) = taking.step(&mut snapshots, &mut rig.reader).expect("it has its blocks") {
                break summary;
            }
        };
        assert!(rig.store.close_view(taking.view()));
        assert_loads(&mut rig, &mut snapshots, newest);
    }
}

/// The snapshots are smaller and larger than the file that they are written over.
#[test]
fn snapshots_are_written_over_older_ones_on_this_machine_c41b() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::new();
    let (mut snapshots, reserve) = open(&Disk::real(), directory.path());
    let mut newest = take_two(&mut rig, &mut snapshots);
    for value_bytes in [1_001, 6_001] {
        let older = snapshots.kept().next().expect("there are two");
        snapshots.keep_only(newest.position.id.index).expect("a good disk");
        assert_eq!(reserve.bytes(), older.bytes);
        rig.fill(300, value_bytes);
        newest = rig.take(&mut snapshots).expect("there is space");
        assert_eq!(reserve.bytes(), 0);
        assert_loads(&mut rig, &mut snapshots, newest);
    }
}

/// A direct write would have waited for more bytes, and would have filled its last page.
#[test]
fn without_direct_io_a_snapshot_is_written_through_the_cache() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::new();
    let mut snapshots = open(&Disk::real(), directory.path()).0.with_direct_io(false);
    rig.fill(3, 100);
    let mut taking = rig.begin(&snapshots).expect("a name");
    taking.step(&mut snapshots, &mut rig.reader).expect("there is space");
    let name = snapshots.names().expect("a good disk").remove(0);
    assert_eq!(snapshots.size_of(&directory.path().join(name)), taking.bytes());
}

#[test]
fn a_snapshot_that_is_being_sent_is_not_written_over_c41b() {
    let mut rig = Rig::new();
    let (mut snapshots, reserve) = open(&Disk::virtual_(rig.disk.clone()), dir());
    let newest = take_two(&mut rig, &mut snapshots);
    let older = snapshots.kept().next().expect("there are two");
    let _sender = SnapshotSender::open(&snapshots, older.position.id.index).expect("it is there");
    snapshots.keep_only(newest.position.id.index).expect("a good disk");
    assert_eq!((reserve.bytes(), snapshots.held_bytes()), (0, older.bytes));
}

/// A copy-on-write file system does this.
#[test]
fn a_refused_overwrite_frees_the_old_blocks_and_is_repeated_c41b() {
    let mut rig = Rig::new();
    let (mut snapshots, _) = open(&Disk::virtual_(rig.disk.clone()), dir());
    let newest = take_two(&mut rig, &mut snapshots);
    snapshots.keep_only(newest.position.id.index).expect("a good disk");
    rig.fill(1, 10);
    rig.disk.fail_write_full(2);
    let summary = rig.take(&mut snapshots).expect("the second attempt fits");
    assert_loads(&mut rig, &mut snapshots, summary);
}

#[test]
fn after_a_power_cut_no_snapshot_shares_its_blocks_with_the_reserve_c41b() {
    for operation in 1.. {
        let mut rig = Rig::new();
        let (mut snapshots, _) = open(&Disk::virtual_(rig.disk.clone()), dir());
        rig.fill(3, 4_000);
        rig.take(&mut snapshots).expect("there is space");
        rig.fill(3, 3_000);
        let newest = rig.take(&mut snapshots).expect("there is space");
        rig.fill(3, 2_000);
        rig.disk.crash_at(rig.disk.operations() + operation);
        let result = snapshots.keep_only(newest.position.id.index).and_then(|()| rig.take(&mut snapshots));
        for seed in 0..16 {
            let disk = rig.disk.duplicate();
            disk.power_cut(seed);
            let files = Disk::virtual_(disk.clone());
            let (found, reserve) = open(&files, dir());
            reserve.resize(0).expect("a good disk");
            assert!(found.kept().any(|kept| kept == newest) && found.damaged_bytes == 0, "{:?}", names(&disk));
            for kept in &found.kept {
                load(&files, &kept.path).expect("a file with a final name is whole");
            }
        }
        if result.is_ok() {
            return assert!(operation > 8, "{operation} operations");
        }
    }
}

/// The size of the pieces changes from step to step. The last snapshot is much smaller than the file that it gets.
#[test]
fn no_step_writes_or_frees_more_than_a_piece_c276() {
    let directory = tempfile::tempdir().expect("a directory");
    let disk = Disk::real();
    let mut rig = Rig::new();
    let (mut snapshots, _) = open(&disk, directory.path());
    let mut newest = take_two(&mut rig, &mut snapshots);
    for value_bytes in [5_001, 301] {
        snapshots.keep_only(newest.position.id.index).expect("a good disk");
        rig.fill(300, value_bytes);
        let mut taking = rig.begin(&snapshots).expect("a name");
        let mut pieces = [40_960, 131_072, 12_288, 400_000].into_iter().cycle();
        newest = loop {
            let piece = pieces.next().expect("a cycle has no end");
            let written = disk.counters().bytes_written;
            let ahead = taking.bytes_ahead();
            let before = taking.bytes();
            taking.set_piece_bytes(piece);
            if let Progress::Done(summary) = taking.step(&mut snapshots, &mut rig.reader).expect("there is space") {
                assert!(ahead <= piece, "the last step frees {ahead} bytes");
                break summary;
            }
            let written = disk.counters().bytes_written - written;
            assert!(written <= piece + 2 * base::disk::PAGE_BYTES, "{written} bytes for a piece of {piece}");
            assert!(taking.bytes() >= before, "the caller paces itself by the difference");
            assert!(ahead.saturating_sub(taking.bytes_ahead()) <= piece);
        };
        assert!(rig.store.close_view(taking.view()));
        assert_loads(&mut rig, &mut snapshots, newest);
    }
}

#[test]
fn a_pruned_snapshot_is_freed_in_pieces_unless_it_is_being_sent_c276() {
    for is_sent in [false, true] {
        let mut rig = Rig::new();
        let (mut snapshots, _) = open(&Disk::virtual_(rig.disk.clone()), dir());
        snapshots.unlinked().set_gradual(true);
        take_two(&mut rig, &mut snapshots);
        let older = snapshots.kept().next().expect("there are two");
        let _sender = is_sent.then(|| SnapshotSender::open(&snapshots, older.position.id.index).expect("it is there"));
        assert_eq!(snapshots.prune(1).expect("a good disk"), 1);
        let freed: u64 = std::iter::from_fn(|| snapshots.unlinked().free_piece(100_000)).sum();
        assert_eq!(freed, if is_sent { 0 } else { older.bytes });
        rig.disk.power_cut(0);
        assert_eq!(names(&rig.disk).len(), 1, "the name of a truncated file never comes back");
    }
}
