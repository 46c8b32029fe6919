//! Preparation of segments that are large enough to need many steps.

use super::*;

const MIB: u64 = 1 << 20;

fn segment(rig: &Rig, sequence: u64) -> disk::File {
    rig.files().open(&Rig::segment_path(sequence)).unwrap()
}

/// Counterexample: the disk fills up in the middle of a step, and the writer then uses the partly filled segment.
#[test]
fn a_segment_that_a_full_disk_has_cut_short_opens_again_c41a() {
    for group_bytes in [100, 100_000] {
        let mut rig = Rig::with_segments_of(4 * MIB);
        (0..9).for_each(|_| rig.append(1, &vec![7; group_bytes]));
        rig.disk.set_free_space(Some(2 * MIB + 4096));
        assert!(rig.wal().preparer().prepare().is_err_and(|error| error.is_no_space()));
        (0..12).for_each(|_| rig.append(1, &[7; 100_000]));
        rig.disk.set_free_space(None);
        let file = segment(&rig, 2);
        let mut header = [0; 64];
        file.read_at(0, &mut header).unwrap();
        assert_eq!(
            file.size().unwrap(),
            record::SegmentHeader::decode(&header).unwrap().bytes,
            "as older versions demand"
        );
        rig.reopen();
    }
}

#[test]
fn only_zeroes_may_follow_the_end_of_a_segment_c2() {
    let mut rig = Rig::new();
    rig.append(1, b"kept");
    rig.wal = None;
    segment(&rig, 1).write_at(SEGMENT, &[0; 4096]).unwrap();
    rig.reopen();
    rig.wal = None;
    segment(&rig, 1).write_at(SEGMENT + 9, &[1]).unwrap();
    assert!(matches!(rig.open(), Err(WalError::Damaged { .. })));
}

#[test]
fn zeroes_are_written_only_ahead_of_small_groups() {
    let mut rig = Rig::with_segments_of(4 * MIB);
    for (group_bytes, groups, is_filled) in [(100_000, 20, false), (1_000, 40, true)] {
        (0..groups).for_each(|_| rig.append(1, &vec![7; group_bytes]));
        let before = rig.wal().disk.counters();
        (0..16).for_each(|_| rig.wal().preparer().step().unwrap());
        let after = rig.wal().disk.counters();
        assert_eq!(after.bytes_written - before.bytes_written > MIB, is_filled, "{before:?} {after:?}");
        assert!(after.syncs - before.syncs <= 6, "not one for each step: {before:?} {after:?}");
        rig.wal().preparer().prepare().unwrap();
        (0..20).for_each(|_| rig.append(1, &[7; 100_000]));
        rig.reopen();
    }
}
