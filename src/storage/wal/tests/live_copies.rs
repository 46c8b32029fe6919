//! Directories that were copied file by file, with the mark read later than the segments (C-225).

use super::*;

/// The entries that the copied segments have.
const COPIED: usize = 3;
/// The bytes of a mark that 0.6.0 reads. It writes zeroes after them.
const FORMER_BYTES: u64 = 80;

/// Returns a running node, and its disk of the time when it had only [`COPIED`] entries.
fn moved_on(entries: usize) -> (Rig, Rig) {
    let mut rig = Rig::new();
    rig.wal().push(Some(voted(1, Some(NODE.0))), None, &[]).unwrap();
    (0..COPIED).for_each(|_| rig.append(1, &[7; 2_000]));
    let earlier = rig.copy();
    (COPIED..entries).for_each(|_| rig.append(1, &[8; 2_000]));
    rig.wal().mark_end().unwrap();
    (rig, earlier)
}

fn mark_of(rig: &Rig) -> Vec<u8> {
    rig.disk.contents(&Rig::file(end_mark::NAME)).unwrap()
}

/// Stores `mark` in a new file, as `cp` does.
fn put_mark(rig: &Rig, mark: &[u8]) {
    let path = Rig::file(end_mark::NAME);
    rig.files().unlink(&path).unwrap();
    let file = rig.files().create(&path).unwrap();
    file.write_at(0, mark).unwrap();
    file.sync().unwrap();
    rig.files().sync_dir(Path::new(DIR)).unwrap();
}

/// With 10 entries, the mark names a segment that the copy lacks.
#[test]
fn a_running_nodes_mark_counts_only_in_its_own_file_c225() {
    for entries in [4, 10] {
        let (original, mut copy) = moved_on(entries);
        copy.disk.overwrite(&Rig::file(end_mark::NAME), 0, &mark_of(&original));
        copy.assert_refused("is missing or damaged at its end");
        put_mark(&copy, &mark_of(&original));
        copy.reopen();
    }
}

#[test]
fn the_mark_of_a_clean_stop_counts_in_any_copy_c225() {
    for led in [Some(Term(1)), None] {
        let (mut original, mut copy) = moved_on(4);
        original.wal.take().unwrap().close(led).unwrap();
        put_mark(&copy, &mark_of(&original));
        copy.assert_refused("is missing or damaged at its end");
    }
}

fn is_live_copy(rig: &Rig) -> bool {
    OfflineDirectory::open(&rig.files(), Path::new(DIR)).unwrap().unwrap().is_live_copy().unwrap()
}

#[test]
fn a_copy_is_recognised_once_a_stopped_node_runs_again_c225() {
    for is_mark_lost in [false, true] {
        let (mut original, _) = moved_on(4);
        original.wal.take().unwrap().close(None).unwrap();
        let stopped = mark_of(&original);
        original.reopen();
        assert_eq!(mark_of(&original), stopped, "a start may still fail");
        if is_mark_lost {
            original.files().unlink(&Rig::file(end_mark::NAME)).unwrap();
            original.reopen();
        }
        original.wal().begin_run().unwrap();
        let copy = original.copy();
        assert!(!is_live_copy(&copy));
        put_mark(&copy, &mark_of(&original));
        assert!(is_live_copy(&copy));
    }
}

/// Each start replaces the nearly empty segment that the mark names (C-4).
#[test]
fn the_mark_of_a_start_stays_true_wherever_the_power_fails_c225() {
    let (mut stopped, _) = moved_on(4);
    stopped.wal.take().unwrap().close(Some(Term(1))).unwrap();
    for operation in 1.. {
        let mut twin = stopped.copy();
        twin.disk.crash_at(twin.disk.operations() + operation);
        let has_run = (0..2).all(|_| twin.open().is_ok() && twin.wal().begin_run().is_ok());
        twin.disk.power_cut(operation);
        assert_eq!(twin.reopen().last, stopped.position(4), "operation {operation}");
        if has_run {
            break;
        }
    }
}

/// A follower's stop has the same fields, and nothing after them that 0.9.0 reads.
#[test]
fn the_mark_of_the_last_release_keeps_its_bytes_and_counts_in_any_copy_c225() {
    let (mut original, mut copy) = moved_on(4);
    let mut former = mark_of(&original);
    former[FORMER_BYTES as usize..].fill(0);
    original.wal.take().unwrap().close(None).unwrap();
    assert_eq!(mark_of(&original)[..104], former[..104]);
    assert_eq!(former[72..80], u64::from(crc32c::crc32c(&former[..72])).to_le_bytes());
    put_mark(&copy, &former);
    copy.assert_refused("is missing or damaged at its end");
}

#[test]
fn damage_to_the_file_id_voids_no_mark_c225() {
    let (original, earlier) = moved_on(4);
    let path = Rig::file(end_mark::NAME);
    for at in FORMER_BYTES..FORMER_BYTES + 24 {
        let mut twin = earlier.copy();
        twin.disk.overwrite(&path, 0, &mark_of(&original));
        twin.disk.flip_bits(&path, at, 0x10);
        twin.assert_refused("is missing or damaged at its end");
    }
}

#[test]
fn a_live_copy_gets_a_mark_of_its_own_wherever_the_power_fails_c225() {
    let (original, copy) = moved_on(10);
    put_mark(&copy, &mark_of(&original));
    for operation in 1.. {
        let mut twin = copy.copy();
        twin.disk.crash_at(twin.disk.operations() + operation);
        let has_started = twin.open().is_ok();
        twin.disk.power_cut(operation);
        twin.reopen();
        let end = twin.end();
        twin.wal = None;
        assert!(!is_live_copy(&twin));
        if has_started {
            let lost = vec![0; (end.offset - record::RECORDS_AT) as usize];
            twin.disk.overwrite(&Rig::segment_path(end.segment), record::RECORDS_AT, &lost);
            assert!(twin.open().unwrap_err().is_loss());
            break;
        }
    }
}

#[test]
fn a_live_copy_with_a_gap_is_refused_c225() {
    let (original, _) = moved_on(20);
    for (segment, why) in [(1, "there is no snapshot"), (2, "the log has a hole")] {
        let mut copy = original.copy();
        put_mark(&copy, &mark_of(&original));
        copy.files().unlink(&Rig::segment_path(segment)).unwrap();
        copy.assert_refused(why);
    }
}

#[test]
fn only_a_live_copy_starts_from_a_safety_copy_that_is_ahead_c225() {
    let (original, copy) = moved_on(10);
    let starts_from = |copy: &Rig, index| {
        let directory = OfflineDirectory::open(&copy.files(), Path::new(DIR)).unwrap().unwrap();
        directory.starts_from_safety_copy(original.position(index)).unwrap()
    };
    assert!(!starts_from(&copy, 5), "the log has lost entries that no mark names");
    put_mark(&copy, &mark_of(&original));
    assert!(starts_from(&copy, 5), "the mark, which is further ahead, is void");

    let later = original.copy();
    put_mark(&later, &mark_of(&original));
    later.files().unlink(&Rig::segment_path(1)).unwrap();
    assert!(!starts_from(&later, COPIED), "entries are missing between the safety copy and the log");
}

#[test]
fn a_recovery_reports_what_a_live_copy_lacks_c225() {
    let (original, copy) = moved_on(10);
    put_mark(&copy, &mark_of(&original));
    let directory = OfflineDirectory::open(&copy.files(), Path::new(DIR)).unwrap().unwrap();
    let damage = directory.log(None, None).unwrap().unwrap().damage.unwrap();
    assert_eq!(damage.missing, Missing { after: Index(COPIED as u64), through: Index(10), is_exact: false });
    assert!(damage.is_cut_short && damage.to_string().contains("was copied from a node"), "{damage}");
}

fn recorded_losses(rig: &Rig) -> Vec<String> {
    crate::losses::read(&rig.files(), Path::new(DIR)).into_iter().map(|loss| loss.text).collect()
}

fn has_kept_mark(rig: &Rig) -> bool {
    rig.disk.contents(&Rig::file(KEPT_MARK)).is_some()
}

#[test]
fn a_short_copy_keeps_the_mark_and_records_its_loss_wherever_the_power_fails_c280() {
    let (original, copy) = moved_on(10);
    put_mark(&copy, &mark_of(&original));
    for operation in 1.. {
        let mut twin = copy.copy();
        twin.disk.crash_at(twin.disk.operations() + operation);
        let has_started = twin.open().is_ok();
        twin.disk.power_cut(operation);
        for _ in 0..2 {
            assert_eq!(twin.reopen().mark, Some(original.position(10).id), "operation {operation}");
        }
        assert!(matches!(&recorded_losses(&twin)[..], [text] if text.contains("the entries 4 to 10 are missing")));
        if has_started {
            break;
        }
    }
}

#[test]
fn a_copy_of_a_short_copy_keeps_the_later_mark_c280() {
    let (original, mut copy) = moved_on(10);
    put_mark(&copy, &mark_of(&original));
    copy.reopen();
    let mut second = copy.copy();
    copy.append(1, &[8; 2_000]);
    copy.wal().mark_end().unwrap();
    put_mark(&second, &mark_of(&copy));
    assert_eq!(second.reopen().mark, Some(original.position(10).id));
}

#[test]
fn the_record_of_a_loss_outlasts_the_kept_mark_c281() {
    for (term, entries) in [(1, 2), (2, 1)] {
        let (original, mut copy) = moved_on(COPIED + 2);
        put_mark(&copy, &mark_of(&original));
        copy.reopen();
        copy.wal().push(Some(voted(2, None)), None, &[]).unwrap();
        for _ in 0..entries {
            assert!(has_kept_mark(&copy));
            copy.append(term, &[8; 2_000]);
        }
        assert!(!has_kept_mark(&copy));
        assert_eq!(copy.reopen().mark, None);
        assert_eq!(recorded_losses(&copy).len(), 1, "entries after the mark may be lost in both cases");
    }
}
