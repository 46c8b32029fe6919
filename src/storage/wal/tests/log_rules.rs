//! The counterexamples that motivate the log's contracts, as tests.

use super::record::{BATCH_BYTES, Batch, FilePosition, RECORDS_AT, write_batch, write_entry};
use super::*;

/// C-4: of an unsynced batch with entries 10, 11 and 12, only the last two reach the disk. The node then appends a different entry 10 of the
/// same size. The stale entries 11 and 12 must not reappear after it.
#[test]
fn leftovers_in_the_same_place_do_not_replay_c4() {
    let mut rig = Rig::with_segments_of(16 * 4096);
    for _ in 0..9 {
        rig.append(2, &[9; 16]);
    }
    let start = rig.end();
    let path = Rig::segment_path(start.segment);
    let before = rig.disk.contents(&path).unwrap();
    for index in 9..12 {
        rig.push(index, 2, &[2; 4096 - 72]);
    }
    rig.commit();
    let after = rig.disk.contents(&path).unwrap();
    let mut mixed = after.clone();
    let entry_11 = (start.offset + BATCH_BYTES + 4096) as usize;
    mixed[..entry_11].copy_from_slice(&before[..entry_11]);
    rig.disk.overwrite(&path, 0, &mixed);
    rig.entries.truncate(9);
    rig.reopen();
    rig.append(3, &[3; 4096 - 72]);
    let recovered = rig.reopen();
    assert_eq!(recovered.last.id, EntryId { term: Term(3), index: Index(10) });
    // They must not reappear even if they directly follow the new entry in its new segment (T-100).
    rig.append(3, b"x");
    rig.wal().idle().unwrap();
    let end = rig.end();
    let leftovers = &after[entry_11..entry_11 + 8192];
    rig.disk.overwrite(&Rig::segment_path(end.segment), end.offset, leftovers);
    rig.reopen();
}

/// C-4: recovery continues the log in a new file. A Batch records the cut, and is durable before `open` returns.
#[test]
fn recovery_continues_in_a_new_segment_c4() {
    for (bytes, is_replaced) in [(1, true), (SEGMENT as usize / 2, false)] {
        let mut rig = Rig::new();
        rig.append(1, &vec![7; bytes]);
        let cut = rig.end();
        let old_salt = rig.wal().view.newest().unwrap().salt();
        rig.reopen();
        let salt = rig.wal().view.newest().unwrap().salt();
        assert_ne!(salt, old_salt);
        rig.disk.power_cut(4);
        let at = if is_replaced { cut } else { FilePosition { segment: cut.segment + 1, offset: RECORDS_AT } };
        let file = rig.disk.contents(&Rig::segment_path(at.segment)).unwrap();
        let found = record::read(&file, salt, at.offset).unwrap().0;
        assert!(matches!(found, record::Record::Batch(batch) if batch.synced_to == cut), "{found:?}");
        rig.reopen();
    }
}

/// Counterexample: the Batch of a start is on the same page as the entries that it proves, and is lost with them.
#[test]
fn a_start_proves_the_last_page_that_it_has_copied_c3() {
    // In the second case, the lost page is the only one of a segment that has a predecessor.
    for sizes in [[5_000, 1], [SEGMENT as usize / 2, 1]] {
        let mut rig = Rig::new();
        for bytes in sizes {
            rig.append(1, &vec![7; bytes]);
            rig.reopen();
        }
        let end = rig.end();
        rig.disk.overwrite(&Rig::segment_path(end.segment), end.offset / 4096 * 4096, &[0; 4096]);
        assert_eq!(rig.open().unwrap_err().exit_code(), 78, "{sizes:?}");
    }
}

/// Counterexample: a node is in a crash loop, and no snapshot ever frees the segments of its starts.
#[test]
fn starts_take_space_only_for_what_they_write_c4() {
    let mut rig = Rig::new();
    rig.wal().mark_end().unwrap();
    rig.disk.set_free_space(Some(SEGMENT));
    for term in 1..=25 {
        rig.append(term, b"");
        rig.wal().preparer().prepare().unwrap();
        rig.reopen();
        assert_eq!(rig.wal().view.segment_count(), 1);
    }
}

/// A node with restart files on a disk that gives no block, and whose last segment is too long to be replaced.
fn starved() -> Rig {
    let mut rig = Rig::new();
    rig.append(1, &[7; 12_000]);
    let disk = rig.files();
    rig.wal().preparer().restart_files().provide(&disk, None).unwrap();
    rig.disk.starve();
    rig
}

/// Counterexample: root has filled an ext4, so the blocks that the reserve releases are not given back.
#[test]
fn starts_need_no_free_block_c41a() {
    let mut rig = starved();
    for term in 2..=25 {
        rig.reopen();
        rig.append(term, b"");
        // A long entry would keep the next start from replacing the segment, so it must wait.
        rig.push(rig.entries.len() as u64, term, &[8; 9_000]);
        assert!(rig.wal().commit().is_err_and(|error| error.is_no_space()));
        rig.entries.pop();
    }
    rig.reopen();
}

/// Counterexample: a start is killed after the exchange, the next one writes over the former segment, and a power cut
/// gives that file its old name back.
#[test]
fn a_kill_and_a_power_cut_lose_nothing_that_a_restart_file_has_held_c41a() {
    let mut original = starved();
    original.reopen();
    original.append(2, b"x");
    let open_until = |rig: &mut Rig, operation| {
        rig.disk.crash_at(rig.disk.operations() + operation);
        let has_started = rig.open().is_ok();
        rig.wal = None;
        has_started
    };
    for kill in 1.. {
        let mut killed = original.copy();
        let has_started = open_until(&mut killed, kill);
        for cut in 1.. {
            let mut rig = killed.copy();
            let has_started = open_until(&mut rig, cut);
            rig.disk.power_cut(kill * 100 + cut);
            rig.reopen();
            if has_started {
                break;
            }
        }
        if has_started {
            break;
        }
    }
}

/// Counterexample: a write of the copy goes astray, and the rename destroys the only intact records.
#[test]
fn a_copy_that_the_disk_has_not_stored_replaces_no_segment_c4() {
    let mut original = Rig::new();
    original.append(1, &[7; 6_000]);
    let mut refused = 0;
    for seed in 0..20 {
        let mut rig = original.copy();
        rig.disk.misdirect(seed);
        if let Err(error) = rig.open() {
            assert_eq!(error.exit_code(), 74, "{error}");
            refused += 1;
        }
        rig.disk.power_cut(seed);
        rig.reopen();
    }
    assert!(refused > 0);
}

/// Only the Batch of the replaced segment proves that the entry was synced, so that its damage is no torn tail (C-3).
#[test]
fn a_power_cut_while_a_segment_is_replaced_keeps_its_batch_c4() {
    let mut original = Rig::new();
    original.append(1, b"x");
    let cut = original.end();
    original.reopen();
    for operation in 1.. {
        let mut rig = original.copy();
        rig.disk.crash_at(rig.disk.operations() + operation);
        let has_started = rig.open().is_ok();
        rig.wal = None;
        rig.disk.power_cut(operation);

        let mut damaged = rig.copy();
        damaged.disk.flip_bits(&Rig::segment_path(cut.segment), cut.offset - 8, 1);
        assert!(matches!(damaged.open(), Err(WalError::Damaged { .. })), "operation {operation}");
        rig.reopen();
        rig.append(1, b"y");
        rig.reopen();
        if has_started {
            break;
        }
    }
}

/// T-100: if a prepared segment reuses an old file, recovery ignores the valid records that are left in that file.
#[test]
fn a_stale_recycled_segment_gives_nothing_t100() {
    let mut rig = Rig::new();
    for _ in 0..5 {
        rig.append(1, b"old");
    }
    let old = rig.disk.contents(&Rig::segment_path(1)).unwrap();
    rig.wal().preparer().prepare().unwrap();
    let prepared = Rig::segment_path(rig.end().segment + 1);
    let own_header = rig.disk.contents(&prepared).unwrap();
    rig.disk.overwrite(&prepared, 0, &old);
    rig.disk.overwrite(&prepared, 0, &own_header[..4096]);
    rig.reopen();
    rig.append(1, b"new");
    rig.reopen();
}

/// C-2: forged records inside a client's value are never accepted, not even by the scan for Batches.
#[test]
fn a_forged_record_in_a_value_c2() {
    let mut rig = Rig::with_segments_of(16 * 4096);
    rig.append(1, b"x");
    let at = rig.end();
    // The forger knows everything except the salt: the offset, the Batch number and the chain value.
    let far = FilePosition { segment: at.segment, offset: at.offset + 9000 };
    let last = rig.entries.last().unwrap().clone();
    let before = last.header.position();
    let evil = entry(Some(&last), 1, b"evil");
    let mut value = Vec::new();
    while value.len() < 8000 {
        let offset = at.offset + BATCH_BYTES + record::ENTRY_PREFIX_BYTES + value.len() as u64;
        let batch = Batch { segment: at.segment, number: 4, synced_to: far, before };
        write_batch(&mut value, 12345, offset, &batch);
        write_entry(&mut value, 12345, offset + BATCH_BYTES, &evil);
    }
    rig.append(1, &value);
    rig.reopen();
    // The same holds when the entry's own header is lost, so that the scan runs through the value.
    let mut rig_torn = rig.copy();
    let path = Rig::segment_path(at.segment);
    rig_torn.disk.overwrite(&path, at.offset, &[0; 8]);
    // The Batches of the start prove that this record was synced, so this is damage. Without them it is a torn tail.
    assert_eq!(rig_torn.open().unwrap_err().exit_code(), 78);
    rig_torn.disk.overwrite(&path, rig.end().offset - BATCH_BYTES, &[0; BATCH_BYTES as usize]);
    rig_torn.disk.overwrite(&path, record::COPY_PROOF_AT, &[0; BATCH_BYTES as usize]);
    rig_torn.entries = rig.entries[..1].to_vec();
    rig_torn.reopen();
}

/// C-3: when the log is idle, a single empty Batch records that the last write was synced. From then on, damage to that write is detected.
#[test]
fn an_idle_log_writes_one_empty_batch_c3() {
    let mut rig = Rig::new();
    rig.wal().mark_end().unwrap();
    assert!(!rig.wal().wants_idle());
    rig.append(1, &[1; 64]);
    let end = rig.end();
    let rot_last_entry = |disk: &VirtualDisk| disk.flip_bits(&Rig::segment_path(end.segment), end.offset - 8, 1);
    let mut unconfirmed = rig.copy();
    rot_last_entry(&unconfirmed.disk);
    assert_eq!(unconfirmed.open().unwrap().last.id.index, Index(0), "taken for a torn write: C-3 says so");
    assert!(rig.wal().wants_idle() && rig.wal().idle().unwrap());
    assert_eq!(rig.end().offset, end.offset + BATCH_BYTES);
    assert!(!rig.wal().wants_idle() && !rig.wal().idle().unwrap(), "once");
    rot_last_entry(&rig.disk);
    assert_eq!(rig.open().unwrap_err().exit_code(), 78);
}

/// Reads all entries after `position`.
fn read_after(rig: &mut Rig, position: Position) -> ReadResult {
    rig.wal().reader().read(position.id.index.next(), usize::MAX, position.id, Some(position.chain)).unwrap()
}

/// Builds the log of C-5's counterexample: entries 1 to 600 in term 2, then 400 to 500 overwritten in term 3.
fn rig_of_c5() -> (Rig, Position) {
    let mut rig = Rig::new();
    for index in 0..600 {
        rig.push(index, 2, &[2; 100]);
        if index % 7 == 0 {
            rig.commit();
        }
    }
    rig.commit();
    rig.write_group(399..500, 3);
    let last = rig.position(500);
    (rig, last)
}

/// C-5: stale entries after the snapshot must not reappear, even though the snapshot covers the entries that overwrote them.
#[test]
fn overwritten_entries_stay_gone_when_a_snapshot_covers_the_overwrite_c5() {
    let (mut rig, snapshot) = rig_of_c5();
    rig.reopen();
    rig.options.snapshot = Some(snapshot);
    rig.reopen();
    // Delete the oldest segments one at a time. Recovery must find the same log after each step.
    loop {
        let removed_before = rig.disk.operations();
        let (Some(oldest), Some(next)) = (rig.wal().view.oldest(), rig.wal().view.mark_after_oldest()) else { break };
        if next.index > Index(501) {
            break;
        }
        rig.wal = None;
        rig.files().unlink(&oldest.path).unwrap();
        drop(oldest);
        assert!(rig.disk.operations() > removed_before);
        let recovered = rig.open().unwrap();
        assert_eq!(recovered.last, snapshot);
        assert!(recovered.base.id.index < Index(501), "{:?}", recovered.base);
        let kept: Vec<Entry> = rig.entries[recovered.base.id.index.0 as usize..].to_vec();
        check_recovered(&recovered, &kept);
        if !kept.is_empty() {
            assert_eq!(read_after(&mut rig, recovered.base), ReadResult::Entries(kept));
        }
    }
    rig.append(3, b"goes on");
    let recovered = rig.open().unwrap();
    assert_eq!(recovered.last.id.index, Index(501));
}

/// Counterexample: a deposed leader's overwritten entries begin a segment above the snapshot. It keeps all later ones,
/// until the log has passed that index again.
#[test]
fn overwritten_entries_beyond_the_snapshot_keep_no_segment_c5() {
    let (mut rig, _) = rig_of_c5();
    (500..520).for_each(|_| rig.append(3, &[3; 1000]));
    let snapshot = rig.position(515);
    rig.options.snapshot = Some(snapshot);
    rig.wal().compact(snapshot).unwrap();
    let (released, _) = rig.wal().reader().bytes_around(Index(515));
    let mut removed = 0;
    while rig.remove_oldest() {
        removed += rig.options.segment_bytes;
        let mut crashed = rig.copy();
        crashed.disk.power_cut(removed);
        let recovered = crashed.open().unwrap();
        assert_eq!(recovered.last, rig.position(520));
        assert_eq!(read_after(&mut crashed, snapshot), ReadResult::Entries(rig.entries[515..].to_vec()));
    }
    let first = rig.wal().view.oldest().unwrap().marks.first().unwrap().index;
    assert!((501..=516).contains(&first.0), "{first}");
    assert_eq!(removed, released);
}

#[test]
fn segments_are_deleted_when_a_snapshot_covers_them_c5() {
    let (mut rig, snapshot) = rig_of_c5();
    assert!(!rig.remove_oldest(), "without a snapshot");
    rig.wal().compact(snapshot).unwrap();
    let reader = rig.wal().reader();
    let mut removed = 0;
    loop {
        let read = reader.read(Index(2), 100, rig.entries[0].header.id, None).unwrap();
        assert_eq!(read, ReadResult::Compacted, "whether its file is still there or not");
        if !rig.remove_oldest() {
            break;
        }
        removed += 1;
    }
    assert!(removed > 4, "{removed}");
    rig.append(3, b"behind");
    let behind = rig.entries.last().unwrap().clone();
    let read = reader.read(Index(501), 100, snapshot.id, Some(snapshot.chain)).unwrap();
    assert_eq!(read, ReadResult::Entries(vec![behind.clone()]));
    rig.disk.power_cut(1);
    let error = rig.open().unwrap_err();
    assert_eq!(error.exit_code(), 78, "without the snapshot this is no log");
    rig.options.snapshot = Some(snapshot);
    let recovered = rig.open().unwrap();
    assert_eq!(recovered.last, behind.header.position());
}

#[test]
fn a_log_that_conflicts_or_ends_earlier_is_dropped_and_one_that_begins_later_is_refused_c5() {
    let (rig, snapshot) = rig_of_c5();
    for change in [
        (|at| at.id.term = Term(4)) as fn(&mut Position),
        |at| at.chain.0 += 1,
        |at| at.id.index = Index(700),
        |at| at.id = EntryId { term: Term(2), index: Index(450) },
    ] {
        let mut at = snapshot;
        change(&mut at);
        let mut twin = rig.copy();
        twin.options.snapshot = Some(at);
        let recovered = twin.open().unwrap();
        assert_eq!((recovered.last, recovered.base, recovered.tail.len()), (at, at, 0));
        // The Base on disk keeps the dropped log dropped.
        twin.disk.power_cut(2);
        assert_eq!(twin.open().unwrap().last, at);
        let read = twin.wal().reader().read(at.id.index, 100, EntryId::default(), None).unwrap();
        assert_eq!(read, ReadResult::Compacted);
        // New entries can follow the Base.
        let next = Entry::after(&at, Term(5), EntryKind::Command, b"x".to_vec());
        twin.wal().push(None, None, std::slice::from_ref(&next)).unwrap();
        twin.commit();
        assert_eq!(twin.open().unwrap().tail, std::slice::from_ref(&next));
        assert_eq!(read_after(&mut twin, at), ReadResult::Entries(vec![next]));
        // The log now begins after `at`, so an older snapshot leaves a gap.
        twin.options.snapshot = Some(Position { id: EntryId { term: Term(2), index: Index(399) }, ..snapshot });
        assert_eq!(twin.open().unwrap_err().exit_code(), 78);
        twin.options.snapshot = None;
        assert_eq!(twin.open().unwrap_err().exit_code(), 78);
    }
}

/// The restarts of older versions leave empty segments. These must not prevent later segments from being deleted.
#[test]
fn empty_segments_are_deleted_with_earlier_ones_c5() {
    let mut rig = Rig::new();
    rig.write_group(0..120, 1);
    for _ in 0..4 {
        rig.reopen();
        // This many Batches keep the next start from replacing the segment.
        for _ in 0..SEGMENT / 2 / BATCH_BYTES {
            rig.wal().writer.as_mut().unwrap().write(&mut Vec::new()).unwrap();
        }
    }
    let after_empty_starts = rig.end().segment;
    for index in 120..240 {
        rig.write_group(index..index + 1, 1);
    }
    let snapshot = rig.position(200);
    rig.wal().compact(snapshot).unwrap();
    rig.options.snapshot = Some(snapshot);
    // Recovery must find the same log after each step. After some steps the oldest segment is empty.
    let (mut removed, mut began_empty) = (0, 0);
    loop {
        let removes = rig.remove_oldest();
        rig.disk.power_cut(1);
        let recovered = rig.open().unwrap();
        assert_eq!(recovered.last, rig.position(240));
        let kept: Vec<Entry> = rig.entries[recovered.base.id.index.0 as usize..].to_vec();
        assert_eq!(read_after(&mut rig, recovered.base), ReadResult::Entries(kept));
        rig.wal().compact(snapshot).unwrap();
        if !removes {
            break;
        }
        removed += 1;
        let oldest = rig.wal().view.oldest().unwrap();
        began_empty += usize::from(oldest.marks.first().is_none());
    }
    let oldest = rig.wal().view.oldest().unwrap().header.sequence;
    assert!(
        oldest >= after_empty_starts && began_empty >= 2 && removed > 4,
        "{oldest} {after_empty_starts} {began_empty} {removed}"
    );
}

/// A long-running node sees many terms. Terms that were compacted away must not stay in memory.
#[test]
fn compacted_terms_take_no_memory() {
    let mut rig = Rig::new();
    for term in 1..=300 {
        rig.append(term, &[1; 50]);
        let base = rig.position((term as usize).saturating_sub(9).max(1));
        rig.wal().compact(base).unwrap();
        rig.options.snapshot = Some(base);
        rig.remove_oldest();
        let runs = rig.wal().writer.as_ref().unwrap().runs();
        assert!(runs <= 10, "{runs} terms are remembered after {term}");
    }
    // Entries after the base can still be overwritten, right down to the base.
    rig.push(292, 301, &[1; 50]);
    rig.commit();
    assert_eq!(rig.wal().writer.as_ref().unwrap().runs(), 2);
    let recovered = rig.open().unwrap();
    assert_eq!(recovered.last, rig.position(293));
    let base = rig.position(293);
    rig.wal().compact(base).unwrap();
    assert_eq!(rig.wal().writer.as_ref().unwrap().runs(), 0, "nothing is behind the base");
    rig.append(302, &[1; 50]);
}

/// redisraft#43: recovery fails if entries are missing between the newest snapshot and the log, or if a compacted log has no snapshot.
#[test]
fn a_log_gap_at_restart_is_refused_t88() {
    let mut rig = Rig::new();
    for index in 0..200 {
        rig.write_group(index..index + 1, 1);
    }
    let (snapshot, later) = (rig.position(20), rig.position(120));
    rig.wal().compact(later).unwrap();
    while rig.remove_oldest() {}
    for refused in [Some(snapshot), None] {
        rig.options.snapshot = refused;
        rig.assert_refused("the log begins after index");
    }
    rig.options.snapshot = Some(later);
    let recovered = rig.open().unwrap();
    assert!(recovered.base.id.index <= later.id.index && recovered.last.id.index == Index(200));
}

/// Recovery works with either of two snapshots, provided that the log was compacted only up to the older one (C-5).
#[test]
fn the_log_reaches_back_to_the_older_of_two_snapshots_c5() {
    let (mut rig, newer) = rig_of_c5();
    let older = rig.position(430);
    rig.wal().compact(older).unwrap();
    while rig.remove_oldest() {}
    for snapshot in [newer, older] {
        rig.options.snapshot = Some(snapshot);
        let recovered = rig.open().unwrap();
        assert_eq!(recovered.last, newer);
        assert!(recovered.base.id.index <= older.id.index, "what is between them can be applied: {:?}", recovered.base);
        assert_eq!(read_after(&mut rig, older), ReadResult::Entries(rig.entries[430..].to_vec()));
    }
}

/// Recovery must keep the entries before the newest snapshot even if it cannot verify them (C-5). They are needed if the node has to fall
/// back to the older snapshot. The next compaction deletes them, even if the start of the log stays the same.
#[test]
fn recovery_keeps_the_entries_that_the_older_snapshot_needs_c5() {
    let mut rig = Rig::new();
    rig.write_group(0..250, 2);
    // The segment that will be the oldest starts by overwriting entries, so the position before it is unknown.
    rig.reopen();
    for index in 200..500 {
        rig.write_group(index..index + 1, 3);
    }
    let (older, newer) = (rig.position(210), rig.position(450));
    rig.wal().compact(older).unwrap();
    while rig.remove_oldest() {}
    for start in 0..3 {
        rig.options.snapshot = Some(newer);
        assert_eq!(rig.open().unwrap().base.id, newer.id, "what is before cannot be verified");
        assert!(!rig.remove_oldest(), "start {start}");
        rig.options.snapshot = Some(older);
        assert_eq!(rig.open().unwrap().last.id.index, Index(500), "the older one reaches the log");
        assert!(!rig.remove_oldest(), "start {start}");
    }
    rig.options.snapshot = Some(newer);
    rig.open().unwrap();
    rig.wal().compact(newer).unwrap();
    assert!(rig.remove_oldest(), "there is a third one by now");
}

#[test]
fn a_base_in_a_group_restarts_the_log_c5() {
    let (mut rig, snapshot) = rig_of_c5();
    let mut base = snapshot;
    base.id.index = Index(5000);
    rig.wal().push_base(base).unwrap();
    let first = Entry::after(&base, Term(3), EntryKind::Command, b"first".to_vec());
    let second = entry(Some(&first), 3, b"second");
    rig.wal().push(None, None, &[first.clone(), second.clone()]).unwrap();
    rig.commit();
    rig.options.snapshot = Some(base);
    let recovered = rig.open().unwrap();
    assert_eq!(
        (recovered.base.id, recovered.last.id, &recovered.tail),
        (base.id, second.header.id, &vec![first, second])
    );
}

/// C-2: segment sequence numbers must have no gaps, and are taken from the headers rather than the file names.
#[test]
fn a_hole_in_the_sequence_is_refused_and_names_do_not_matter_c2() {
    let (mut rig, _) = rig_of_c5();
    rig.wal = None;
    let disk = rig.files();
    let (two, three, aside) = (Rig::segment_path(2), Rig::segment_path(3), Rig::segment_path(9_000));
    for (from, to) in [(&two, &aside), (&three, &two), (&aside, &three)] {
        disk.rename(from, to).unwrap();
    }
    rig.reopen();
    rig.wal = None;
    disk.unlink(&two).unwrap();
    rig.assert_refused("the log has a hole");
}

/// The disk has lost the write that gave a recycled file its new header.
#[test]
fn a_newest_file_with_the_header_of_an_old_segment_is_damage_c2() {
    let (mut rig, _) = rig_of_c5();
    rig.wal = None;
    let paths = rig.disk.files().into_iter().map(|(path, _)| path);
    let is_segment = |name: &std::ffi::OsStr| crate::wal::segment::is_segment(name.as_ref());
    let newest = paths.filter(|path| path.file_name().is_some_and(is_segment)).max().unwrap();
    let old = rig.disk.contents(&Rig::segment_path(2)).unwrap();
    rig.disk.overwrite(&newest, 0, &old[..crate::wal::record::RECORDS_AT as usize]);
    rig.assert_refused("the header of the older segment 2");
}

#[test]
fn missing_log_files_are_refused() {
    let mut rig = Rig::new();
    rig.append(1, b"x");
    rig.wal = None;
    let copy = rig.copy();
    rig.files().unlink(&Rig::segment_path(1)).unwrap();
    rig.assert_refused("log files are missing");
    // Only the oldest segment is missing.
    let mut rig = copy;
    rig.open().unwrap();
    rig.wal = None;
    rig.files().unlink(&Rig::segment_path(1)).unwrap();
    assert_eq!(rig.open().unwrap_err().exit_code(), 78);
}

#[test]
fn a_shortened_segment_is_refused() {
    let mut rig = Rig::new();
    rig.append(1, b"x");
    rig.wal = None;
    let path = Rig::segment_path(1);
    let bytes = rig.disk.contents(&path).unwrap();
    let disk = rig.files();
    disk.unlink(&path).unwrap();
    let file = disk.create(&path).unwrap();
    file.write_at(0, &bytes[..bytes.len() - 4096]).unwrap();
    drop(file);
    assert_eq!(rig.open().unwrap_err().exit_code(), 78);
}

/// T-103: a segment of another cluster, node or incarnation is refused, even with the right sequence number and name.
#[test]
fn another_nodes_segment_is_refused_by_name_t103() {
    let mut rig = Rig::new();
    rig.append(1, b"x");
    let path = Rig::segment_path(1);
    let header = rig.wal().view.newest().unwrap().header;
    rig.wal = None;
    type Change = fn(&mut record::SegmentHeader);
    let changes: [(&str, Change); 3] = [
        ("belongs to cluster 78, this is cluster 77", |header| header.owner.cluster = ClusterId(78)),
        ("belongs to node 3, this is node 2", |header| header.owner.node = NodeId(3)),
        ("belongs to incarnation 9", |header| header.owner.incarnation = Incarnation(9)),
    ];
    for (message, change) in changes {
        let mut twin = rig.copy();
        let mut header = header;
        change(&mut header);
        twin.disk.overwrite(&path, 0, &header.encode());
        twin.assert_refused(message);
    }
}

/// C-8: an entry with valid checksums is refused if it does not continue the chain.
#[test]
fn a_broken_chain_is_refused_c8() {
    let mut rig = Rig::new();
    rig.append(1, b"x");
    let at = rig.end();
    let header = rig.wal().view.newest().unwrap().header;
    let last = rig.entries[0].clone();
    let mut unchained = entry(Some(&last), 1, b"stranger");
    unchained.header.chain.0 ^= 1;
    let mut bytes = Vec::new();
    let before = last.header.position();
    let batch = Batch { segment: at.segment, number: 3, synced_to: at, before };
    write_batch(&mut bytes, header.salt, at.offset, &batch);
    write_entry(&mut bytes, header.salt, at.offset + BATCH_BYTES, &unchained);
    rig.wal = None;
    rig.disk.overwrite(&Rig::segment_path(1), at.offset, &bytes);
    rig.assert_refused("chain");
}

/// C-9: while entries are being overwritten, each read on another thread sees a consistent state of the log.
#[test]
fn concurrent_readers_see_a_consistent_log_c9() {
    let mut rig = Rig::new();
    rig.write_group(0..20, 1);
    let fixed = rig.entries[9].clone();
    let reader = rig.wal().reader();
    let before = rig.position(9);
    let is_consistent = move |read: &ReadResult| {
        let ReadResult::Entries(entries) = read else { return false };
        for pair in entries.windows(2) {
            pair[1].verify_chain(pair[0].header.chain).unwrap();
            assert_eq!(pair[1].header.id.index, pair[0].header.id.index.next());
        }
        entries[0] == fixed
    };
    with_concurrent_readers(
        move |at: &Position| reader.read(at.id.index.next(), usize::MAX, at.id, Some(at.chain)).unwrap(),
        is_consistent,
        |aim| {
            aim(before);
            let mut random = SplitMix64::new(9);
            for term in 2..2000 {
                let after = 10 + random.below(rig.entries.len() as u64 - 9);
                for i in 0..random.below(6) {
                    rig.push(after + i, term, &vec![term as u8; random.below(900) as usize]);
                }
                rig.commit();
            }
        },
    );
    rig.reopen();
}

/// C-9: the entry right after the base stays readable while the base advances to it and segments are deleted.
#[test]
fn the_entry_after_the_base_is_readable_during_compaction_c9() {
    let mut rig = Rig::new();
    let reader = rig.wal().reader();
    with_concurrent_readers(
        move |at: &Position| reader.read(at.id.index.next(), 100, at.id, Some(at.chain)).unwrap(),
        |read| matches!(read, ReadResult::Entries(_)),
        |aim| {
            for round in 0..500 {
                for _ in 0..3 {
                    rig.push(rig.entries.len() as u64, 1, &[1; 6000]);
                }
                rig.commit();
                let base = rig.position(rig.entries.len() - 1);
                aim(base);
                rig.wal().compact(base).unwrap();
                while rig.remove_oldest() {}
                assert!(round < 10 || rig.wal().view.oldest().unwrap().header.sequence > 3);
            }
        },
    );
}

/// C-9: while a snapshot replaces the log, a read of an entry that the snapshot covers returns the entry or `Compacted`, never `Mismatch`.
#[test]
fn a_read_during_a_log_restart_never_mismatches_c9() {
    let mut rig = Rig::new();
    rig.append(1, b"first");
    let reader = rig.wal().reader();
    with_concurrent_readers(
        move |at: &Position| {
            reader.read(at.id.index, 100, EntryId { index: at.id.index.previous(), ..at.id }, None).unwrap()
        },
        |read| !matches!(read, ReadResult::Mismatch),
        |aim| {
            let mut base = rig.position(1);
            for _ in 0..testkit::amount(4_000, 20_000) {
                let next = Entry::after(&base, Term(1), EntryKind::Command, b"covered".to_vec());
                let at = next.header;
                rig.wal().push(None, None, &[next]).unwrap();
                rig.commit();
                aim(at.position());
                let id = EntryId { index: at.id.index.next(), ..at.id };
                base = Position { id, chain: Chain(at.chain.0 + 1), log_time: at.log_time };
                rig.wal().push_base(base).unwrap();
                rig.commit();
            }
        },
    );
}

/// Runs `write` while two other threads keep reading at the position that `write` last passed to its callback. Each
/// result must satisfy `is_good`, unless that position changed during the read.
fn with_concurrent_readers<R, G, W>(read: R, is_good: G, write: W)
where
    R: Fn(&Position) -> ReadResult + Send + Sync + 'static,
    G: Fn(&ReadResult) -> bool + Send + Sync + 'static,
    W: FnOnce(&dyn Fn(Position)),
{
    let aim = Arc::new(std::sync::Mutex::new(None));
    let stop = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let (theirs, stopped) = (aim.clone(), stop.clone());
    let keep_reading = Arc::new(move || {
        let mut reads = 0u64;
        while !stopped.load(std::sync::atomic::Ordering::Relaxed) {
            let Some(at): Option<Position> = *theirs.lock().unwrap() else { continue };
            let found = read(&at);
            assert!(is_good(&found) || *theirs.lock().unwrap() != Some(at), "{found:?} at {at:?}");
            reads += 1;
        }
        reads
    });
    let threads = [keep_reading.clone(), keep_reading].map(|keep_reading| std::thread::spawn(move || keep_reading()));
    write(&|at| *aim.lock().unwrap() = Some(at));
    stop.store(true, std::sync::atomic::Ordering::Relaxed);
    assert!(threads.into_iter().map(|thread| thread.join().unwrap()).sum::<u64>() > 0);
}

/// A record decodes only at the offset and with the salt that it was written with.
#[test]
fn a_record_is_valid_only_at_its_own_offset_and_salt() {
    let one = entry(None, 1, b"some value");
    let (salt, offset) = (99, 4096 + 80);
    let mut bytes = vec![0; offset as usize];
    write_entry(&mut bytes, salt, offset, &one);
    let (found, end) = record::read(&bytes, salt, offset).unwrap();
    assert_eq!(found, record::Record::Entry(one.header, &one.body));
    assert_eq!((end, end % 8), (bytes.len() as u64, 0));
    assert!(record::read(&bytes, salt + 1, offset).is_err());
    bytes.splice(0..0, [0; 8]);
    assert!(record::read(&bytes, salt, offset + 8).is_err(), "the same bytes, eight further");
    assert!(record::read(&bytes, salt, u64::MAX - 3).is_err());
}

/// An archiver continues only from an entry whose position the log confirms.
#[test]
fn a_reader_finds_the_position_of_each_durable_entry() {
    let mut rig = Rig::new();
    rig.write_group(0..5, 1);
    rig.write_group(2..4, 2);
    let reader = rig.wal().reader();
    for index in 1..=4 {
        assert_eq!(reader.position(Index(index as u64)).unwrap(), Some(rig.position(index)));
    }
    assert_eq!(reader.position(Index(5)).unwrap(), None, "it was replaced");
}
