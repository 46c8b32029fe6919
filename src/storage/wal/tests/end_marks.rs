//! The end mark (C-200), and the salvage of a damaged log (C-202).

use super::*;

const ENTRIES: usize = 10;

/// A leader of term 1 with entries in two segments, and a snapshot of them all.
fn running() -> Rig {
    let mut rig = Rig::new();
    rig.wal().push(Some(voted(1, Some(NODE.0))), None, &[]).unwrap();
    (0..ENTRIES).for_each(|_| rig.append(1, &[7; 2_000]));
    assert_eq!(rig.end().segment, 2);
    rig.options.snapshot = Some(rig.position(ENTRIES));
    rig
}

fn stopped() -> Rig {
    let mut rig = running();
    rig.wal.take().unwrap().close(Some(Term(1))).unwrap();
    rig
}

fn damage(rig: &Rig, segment: u64) {
    rig.disk.overwrite(&Rig::segment_path(segment), 5_000, &[0xff; 512]);
}

fn remove_log(rig: &Rig) {
    segment::paths(&rig.files(), Path::new(DIR)).unwrap().iter().for_each(|path| rig.files().unlink(path).unwrap());
}

/// Restarts and appends an entry in term 2. Then these files get their former contents back.
fn append_and_roll_back(rig: &mut Rig, names: &[&str]) {
    let before = rig.disk.duplicate();
    rig.open().unwrap();
    rig.wal().push(Some(voted(2, Some(NODE.0))), None, &[]).unwrap();
    rig.append(2, b"later");
    for path in names.iter().map(|name| Rig::file(name)) {
        rig.disk.overwrite(&path, 0, &before.contents(&path).unwrap());
    }
}

#[test]
fn the_loss_of_the_last_segment_is_noticed_c200() {
    let mut rig = running();
    rig.disk.power_cut(1);
    rig.files().unlink(&Rig::segment_path(2)).unwrap();
    rig.assert_refused("log-0000000000000002 is missing");
}

#[test]
fn the_last_sector_of_a_log_at_rest_is_no_torn_tail_c200() {
    let mut rig = running();
    rig.wal().idle().unwrap();
    assert!(rig.wal().wants_mark());
    rig.wal().mark_end().unwrap();
    assert!(!rig.wal().wants_mark());
    let end = rig.end();
    rig.disk.overwrite(&Rig::segment_path(2), end.offset - 512, &[0; 512]);
    rig.assert_refused("damaged at its end");
}

#[test]
fn a_damaged_log_is_replaced_after_a_clean_stop_wherever_the_power_fails_c200() {
    let rig = stopped();
    damage(&rig, 2);
    for operation in 1.. {
        let mut twin = rig.copy();
        twin.disk.crash_at(twin.disk.operations() + operation);
        let has_started = twin.open().is_ok();
        twin.disk.power_cut(operation);
        assert_eq!(twin.open().unwrap().last, rig.position(ENTRIES));
        append_and_roll_back(&mut twin, &[]);
        assert_eq!(twin.open().unwrap().last, twin.position(ENTRIES + 1));
        if has_started {
            break;
        }
    }
}

#[test]
fn a_log_is_not_replaced_by_an_earlier_snapshot_or_after_a_followers_stop_c200() {
    for (led, snapshot) in [(Some(Term(1)), ENTRIES - 1), (None, ENTRIES)] {
        let mut rig = running();
        rig.wal.take().unwrap().close(led).unwrap();
        rig.options.snapshot = Some(rig.position(snapshot));
        damage(&rig, 2);
        rig.assert_refused("is damaged at offset");
    }
}

#[test]
fn a_segment_of_another_node_is_not_replaced_like_a_damaged_one_c200() {
    let mut rig = stopped();
    let path = Rig::segment_path(2);
    let mut header = record::SegmentHeader::decode(&rig.disk.contents(&path).unwrap()).unwrap();
    header.owner.node = NodeId(0);
    rig.disk.overwrite(&path, 0, &header.encode());
    let before = rig.disk.contents(&path);
    let error = rig.open().unwrap_err();
    assert!(!error.is_loss(), "{error}");
    assert_eq!(rig.disk.contents(&path), before);
}

/// An earlier release leaves the mark as it is, and so does a crash before the mark is written.
#[test]
fn a_mark_that_outlasts_a_later_append_proves_no_end_c200() {
    for names in
        [&[end_mark::NAME][..], &[end_mark::NAME, "meta-a"], &[end_mark::NAME, "meta-b"], &["meta-a", "meta-b"]]
    {
        let mut rig = stopped();
        append_and_roll_back(&mut rig, names);
        assert_eq!(rig.copy().open().unwrap().last, rig.position(ENTRIES + 1));
        remove_log(&rig);
        rig.assert_refused("log files are missing");
    }
}

#[test]
fn an_intact_later_record_outranks_the_mark_and_the_meta_files_c200() {
    let mut rig = stopped();
    append_and_roll_back(&mut rig, &[end_mark::NAME, "meta-a", "meta-b"]);
    let last = rig.end().segment;
    rig.wal().idle().unwrap();
    rig.disk.flip_bits(&Rig::segment_path(last), record::RECORDS_AT, 1);
    rig.assert_refused("is damaged at offset");
}

#[test]
fn a_damaged_mark_and_that_of_another_log_are_ignored_c200() {
    let rig = stopped();
    let path = Rig::file(end_mark::NAME);
    for at in 0..80 {
        let mut twin = rig.copy();
        twin.disk.flip_bits(&path, at, 0x10);
        twin.copy().reopen();
        remove_log(&twin);
        twin.assert_refused("log files are missing");
    }
    let mut other = Rig::on(VirtualDisk::new());
    other.starts = 55;
    other.open().unwrap();
    other.form();
    other.append(1, b"one");
    other.disk.overwrite(&path, 0, &rig.disk.contents(&path).unwrap());
    other.reopen();
}

#[test]
fn a_backup_of_hard_links_keeps_its_mark_c200() {
    let dir = tempfile::tempdir().unwrap();
    let (mut wal, _) = Wal::open(&Disk::real(), dir.path(), Options::new(NODE, 1)).unwrap();
    wal.push(Some(voted(1, None)), Some(&identity()), &[]).unwrap();
    wal.commit().unwrap();
    wal.mark_end().unwrap();
    let [own, backup] = [end_mark::NAME, "backup"].map(|name| dir.path().join(name));
    std::fs::hard_link(&own, &backup).unwrap();
    wal.close(Some(Term(1))).unwrap();
    assert_ne!(std::fs::read(own).unwrap(), std::fs::read(backup).unwrap());
}

/// The damage is in entry 8.
#[test]
fn the_entries_after_damage_are_salvaged_if_they_continue_the_snapshot_c202() {
    let rig = stopped();
    damage(&rig, 2);
    let directory = OfflineDirectory::open(&rig.files(), Path::new(DIR)).unwrap().unwrap();
    for (snapshot, last, text) in [(2, 7, "revisions 8 to 10 are missing"), (8, ENTRIES, "no write is missing")] {
        let log = directory.log(Some(rig.position(snapshot)), None).unwrap().unwrap();
        assert_eq!(log.entries_after(log.base).unwrap(), rig.entries[snapshot..last]);
        let missing = log.damage.unwrap().missing;
        assert_eq!(missing.to_string(), text);
        assert_eq!(missing.is_nothing(), last == ENTRIES);
    }
}

#[test]
fn replaced_entries_are_not_salvaged_c202() {
    let mut rig = Rig::new();
    rig.write_group(0..9, 1);
    rig.write_group(3..5, 2);
    rig.wal = None;
    rig.disk.flip_bits(&Rig::segment_path(1), record::RECORDS_AT, 1);
    let directory = OfflineDirectory::open(&rig.files(), Path::new(DIR)).unwrap().unwrap();
    let log = directory.log(None, None).unwrap().unwrap();
    assert_eq!(log.entries_after(log.base).unwrap(), rig.entries);
    assert_eq!(log.damage.unwrap().missing, Missing { after: Index(5), through: Index(5), is_exact: false });
}

/// Stops the node, damages the entries at these places in the order of writing, and reads the log.
fn salvage_without(rig: &mut Rig, places: &[usize]) -> OfflineLog {
    rig.wal.take().unwrap().close(None).unwrap();
    let path = Rig::segment_path(1);
    let bytes = rig.disk.contents(&path).unwrap();
    let offsets: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"rkvE")).collect();
    places.iter().for_each(|place| rig.disk.flip_bits(&path, offsets[*place] as u64 + 20, 1));
    OfflineDirectory::open(&rig.files(), Path::new(DIR)).unwrap().unwrap().log(None, None).unwrap().unwrap()
}

#[test]
fn entries_that_a_damaged_entry_has_replaced_are_not_salvaged_c202() {
    for through in [4, 5] {
        let mut rig = Rig::new();
        rig.write_group(0..9, 1);
        rig.write_group(3..through, 2);
        let log = salvage_without(&mut rig, &[9]);
        assert_eq!(log.entries_after(log.base).unwrap(), rig.entries[..3]);
        assert_eq!(log.damage.unwrap().missing, Missing { after: Index(3), through: Index(through), is_exact: false });
    }
}

#[test]
fn entries_that_a_base_has_replaced_are_not_salvaged_c202() {
    let mut rig = Rig::new();
    rig.write_group(0..9, 1);
    let base = rig.next(3, 2, b"in a lost snapshot").header.position();
    rig.wal().push_base(base).unwrap();
    rig.commit();
    rig.write_group(4..12, 2);
    let damage = salvage_without(&mut rig, &[9]).damage.unwrap();
    assert_eq!(damage.missing, Missing { after: Index(3), through: Index(12), is_exact: false });
    assert!(!damage.is_cut_short);
}

/// A recovery warns of lost writes only if it knows that the log does not continue the snapshot.
#[test]
fn a_log_without_its_first_segment_is_not_merely_cut_short_c202() {
    let rig = stopped();
    rig.files().unlink(&Rig::segment_path(1)).unwrap();
    let directory = OfflineDirectory::open(&rig.files(), Path::new(DIR)).unwrap().unwrap();
    let log = directory.log(Some(rig.position(2)), None).unwrap().unwrap();
    assert!(!log.damage.unwrap().is_cut_short);
}

/// The torn write was to replace entries 4 to 60. It never took effect, so they may have been committed since.
#[test]
fn the_remains_of_a_torn_write_replace_no_salvaged_entry_c202() {
    let mut rig = Rig::new();
    // A start would rewrite a segment with fewer entries, and leave the remains out.
    rig.write_group(0..60, 1);
    let kept = rig.entries.clone();
    let torn = rig.end();
    rig.write_group(3..5, 2);
    rig.wal = None;
    rig.disk.flip_bits(&Rig::segment_path(1), torn.offset, 1);
    rig.entries = kept;
    rig.reopen();
    rig.write_group(60..61, 3);
    assert_eq!(rig.end().segment, 2);
    rig.wal = None;

    rig.disk.flip_bits(&Rig::segment_path(1), record::RECORDS_AT, 1);
    let directory = OfflineDirectory::open(&rig.files(), Path::new(DIR)).unwrap().unwrap();
    let log = directory.log(None, None).unwrap().unwrap();
    assert!(log.damage.is_some());
    assert_eq!(log.entries_after(log.base).unwrap(), rig.entries);
}

/// A running node that knows its entry 7 to be committed, and has refused a leader.
fn refusing() -> (Rig, Commit) {
    let mut rig = running();
    rig.options.snapshot = None;
    rig.wal().note_committed(Index(7));
    rig.wal().store_refusal(true).unwrap();
    let entry = rig.position(7).id;
    (rig, Commit { entry, term_start: Some(Index(1)), is_refusing: true })
}

#[test]
fn the_commit_and_the_refusal_outlast_crashes_and_stops_c284() {
    let (mut rig, stored) = refusing();
    rig.disk.power_cut(1);
    assert_eq!(rig.reopen().commit, stored);
    rig.wal.take().unwrap().close(None).unwrap();
    assert_eq!(rig.reopen().commit, stored);
    rig.wal().begin_run().unwrap();
    assert_eq!(rig.reopen().commit, stored);
}

#[test]
fn a_mark_of_0_9_0_counts_without_a_commit_c284() {
    let (mut rig, _) = refusing();
    rig.disk.overwrite(&Rig::file(end_mark::NAME), 104, &[0; 48]);
    assert_eq!(rig.copy().reopen().commit, Commit::default());
    rig.files().unlink(&Rig::segment_path(2)).unwrap();
    rig.assert_refused("log-0000000000000002 is missing");
}

/// An earlier version has replaced the entry, and has died before it wrote a mark.
#[test]
fn a_commit_that_the_log_contradicts_is_dropped_c284() {
    let (mut rig, _) = refusing();
    let mark = rig.disk.contents(&Rig::file(end_mark::NAME)).unwrap();
    let replacement = Entry::after(&rig.position(6), Term(2), EntryKind::Noop, Vec::new());
    rig.wal().push(Some(voted(2, None)), None, &[replacement]).unwrap();
    rig.commit();
    rig.disk.overwrite(&Rig::file(end_mark::NAME), 0, &mark);
    assert_eq!(rig.open().unwrap().commit, Commit::default());
}

/// A leader of the earlier term may lack the entry, although no node was rolled back.
#[test]
fn a_commit_is_dropped_if_the_meta_files_were_copied_before_its_term_c284() {
    let (mut rig, _) = refusing();
    let earlier = rig.copy();
    rig.wal().push(Some(voted(3, None)), None, &[]).unwrap();
    rig.commit();
    rig.wal().mark_end().unwrap();
    for path in ["meta-a", "meta-b"].map(Rig::file) {
        rig.disk.overwrite(&path, 0, &earlier.disk.contents(&path).unwrap());
    }
    assert_eq!(rig.reopen().commit, Commit::default());
}

#[test]
fn an_update_of_the_commit_needs_no_sync_and_leaves_the_marked_end_c284() {
    let (mut rig, _) = refusing();
    let mark = |rig: &Rig| rig.disk.contents(&Rig::file(end_mark::NAME)).unwrap();
    let before = mark(&rig);
    rig.append(1, b"later");
    rig.wal().note_committed(Index(11));
    rig.disk.fail_sync(1);
    rig.wal().update_mark();
    rig.disk.fail_sync(u64::MAX);
    assert_eq!(mark(&rig)[..104], before[..104]);
    assert_eq!(rig.reopen().commit.entry, rig.position(11).id);
}

#[test]
fn a_restarted_node_stores_a_commit_without_an_append_and_keeps_the_start_of_a_compacted_term_c284() {
    let (mut rig, stored) = refusing();
    rig.options.snapshot = Some(rig.position(5));
    rig.open().unwrap();
    rig.wal().begin_run().unwrap();
    let base = rig.position(5);
    rig.wal().compact(base).unwrap();
    assert!(rig.wal().wants_update());
    rig.wal().note_committed(Index(10));
    rig.wal().update_mark();
    assert!(!rig.wal().wants_update());
    assert_eq!(rig.open().unwrap().commit, Commit { entry: rig.position(10).id, ..stored });
}
