//! T-95: whichever parts of the last write survive a power cut, recovery ends at a record boundary and keeps all synced entries.

use super::*;

const SECTOR: u64 = 512;

/// A log whose last write, three entries, was not synced.
struct Torn {
    rig: Rig,
    path: PathBuf,
    /// The file's contents before the write.
    before: Vec<u8>,
    /// The file's contents after the whole write has reached the disk.
    after: Vec<u8>,
    /// The bytes that the write changed.
    start: u64,
    end: u64,
}

impl Torn {
    fn new(body_sizes: [usize; 3]) -> Torn {
        let mut rig = Rig::with_segments_of(4 * SEGMENT);
        for size in [0, 40, 300, 8] {
            rig.append(1, &vec![0xA5; size]);
        }
        rig.wal().idle().unwrap();
        let (start, path) = (rig.end(), Rig::segment_path(rig.end().segment));
        let before = rig.disk.contents(&path).unwrap();
        for (i, size) in body_sizes.iter().enumerate() {
            rig.push(4 + i as u64, 2, &vec![0xB0 + i as u8; *size]);
        }
        rig.commit();
        let (end, after) = (rig.end(), rig.disk.contents(&path).unwrap());
        assert_eq!(start.segment, end.segment);
        rig.wal = None;
        Torn { rig, path, before, after, start: start.offset, end: end.offset }
    }

    /// Recovers a copy of the disk whose last segment holds `bytes`.
    fn recover(&self, bytes: &[u8]) -> Recovered {
        let mut rig = self.rig.copy();
        rig.disk.overwrite(&self.path, 0, bytes);
        rig.open().unwrap()
    }

    /// Returns how many of the three entries survive if the last segment holds `bytes`.
    fn start_with(&self, bytes: &[u8]) -> usize {
        let recovered = self.recover(bytes);
        let left = recovered.tail.len().checked_sub(4).expect("what was synced stays");
        check_recovered(&recovered, &self.rig.entries[..4 + left]);
        left
    }

    fn changed(&self, range: std::ops::Range<u64>) -> bool {
        let range = range.start as usize..range.end as usize;
        self.before[range.clone()] != self.after[range]
    }
}

#[test]
fn torn_tail_at_each_byte_t95() {
    let torn = Torn::new([40, 16, 24]);
    let mut seen = [0; 4];
    for at in (torn.start as usize..torn.end as usize).step_by(testkit::amount(13, 1)) {
        let mut cut = torn.after.clone();
        cut[at..].copy_from_slice(&torn.before[at..]);
        seen[torn.start_with(&cut)] += 1;
        let mut zeroed = torn.after.clone();
        zeroed[at..at + 8].fill(0);
        seen[torn.start_with(&zeroed)] += 1;
        let mut garbled = torn.after.clone();
        garbled[at] ^= 1 << (at % 8);
        let left = torn.start_with(&garbled);
        assert!(left < 3, "a flipped bit at {at} was believed");
        seen[left] += 1;
        let mut head_lost = torn.before.clone();
        head_lost[at..].copy_from_slice(&torn.after[at..]);
        let left = torn.start_with(&head_lost);
        assert!(left == 0 || !torn.changed(torn.start..at as u64), "entries behind a hole at {at}");
    }
    assert!(seen.iter().all(|count| *count > 0), "each length occurs: {seen:?}");
    assert_eq!(torn.start_with(&torn.after), 3);
    assert_eq!(torn.start_with(&torn.before), 0);
}

#[test]
fn torn_tail_each_subset_of_sectors_t95() {
    let torn = Torn::new([1700, 900, 2000]);
    let first = torn.start / SECTOR;
    let sectors = torn.end.div_ceil(SECTOR) - first;
    assert!((9..=12).contains(&sectors), "{sectors} sectors");
    let mut seen = [0; 4];
    // Start with the full set, so that it is tested at any step size.
    for subset in (0..1u64 << sectors).rev().step_by(testkit::amount(7, 1)) {
        let mut bytes = torn.before.clone();
        for sector in (0..sectors).filter(|sector| subset >> sector & 1 == 1) {
            let range = ((first + sector) * SECTOR) as usize..((first + sector + 1) * SECTOR) as usize;
            bytes[range.clone()].copy_from_slice(&torn.after[range]);
        }
        seen[torn.start_with(&bytes)] += 1;
    }
    assert!(seen.iter().all(|count| *count > 0), "each length occurs: {seen:?}");
    assert_eq!(seen[3], 1, "all sectors are needed for all entries");
}

/// Damage to data that a Batch records as synced (`synced_to`) makes recovery fail, both in the last segment and in earlier ones.
#[test]
fn damage_below_the_watermark_is_refused_t95() {
    let mut rig = Rig::new();
    for i in 0..220 {
        rig.append(1, &vec![i; 8 * (i as usize % 5)]); // no padding: each byte counts
    }
    rig.wal().idle().unwrap();
    let end = rig.end();
    rig.wal = None;
    let idle_batch = end.offset - record::BATCH_BYTES;
    let mut refused = 0;
    let step = testkit::amount(53, 1);
    for sequence in 1..=end.segment {
        let path = Rig::segment_path(sequence);
        let last = if sequence == end.segment { idle_batch } else { SEGMENT };
        let zero_end = rig.disk.contents(&path).unwrap()[..last as usize].iter().rposition(|byte| *byte != 0).unwrap();
        for at in (0..64).chain((record::RECORDS_AT..=zero_end as u64).step_by(step)) {
            if (60..64).contains(&at) {
                continue; // reserved in the segment header
            }
            let mut copy = rig.copy();
            copy.disk.flip_bits(&path, at, 0x10);
            let error = copy.open().expect_err("damage is refused");
            assert_eq!(error.exit_code(), 78, "{error}");
            refused += 1;
        }
    }
    assert!(refused * step > 20_000 && end.segment > 2, "{refused} places in {} segments", end.segment);
    // No later Batch covers the Batch with the largest `synced_to`, and the log is complete without it.
    rig.disk.flip_bits(&Rig::segment_path(end.segment), idle_batch + 9, 1);
    rig.reopen();
}

#[test]
fn a_damage_error_names_the_file_and_offset() {
    let mut rig = Rig::new();
    rig.append(1, b"value");
    rig.wal().idle().unwrap();
    let at = record::RECORDS_AT + 2 * record::BATCH_BYTES + 10;
    rig.disk.flip_bits(&Rig::segment_path(1), at, 1);
    let error = rig.open().unwrap_err();
    let WalError::Damaged { offset, .. } = &error else { panic!("{error}") };
    assert_eq!(*offset, record::RECORDS_AT + 2 * record::BATCH_BYTES);
    assert!(error.to_string().contains("log-0000000000000001 is damaged at offset 4256"), "{error}");
}

#[test]
fn zeroes_below_the_watermark_are_damage_too() {
    let mut rig = Rig::new();
    rig.append(1, &[7; 600]);
    rig.append(1, &[8; 600]);
    let path = Rig::segment_path(1);
    rig.disk.overwrite(&path, record::RECORDS_AT, &vec![0; 512]);
    assert_eq!(rig.open().unwrap_err().exit_code(), 78);
}

/// A damaged segment is harmless if a snapshot covers it and all earlier segments. Any other damage is refused.
#[test]
fn a_damaged_segment_is_dropped_once_a_snapshot_covers_it_c34() {
    let mut rig = Rig::new();
    let mut begins = Vec::new(); // each segment's first entry
    for i in 0..220_u8 {
        rig.append(1, &[i; 250]);
        let segment = rig.end().segment as usize;
        begins.resize(segment, rig.entries.len() as u64);
    }
    rig.wal().idle().unwrap();
    let end = rig.end().segment;
    assert!(end > 4, "{end} segments");
    rig.wal = None;
    let (mut dropped, mut refused) = (0, 0);
    for covered in [1, 60, 100, 219] {
        rig.options.snapshot = Some(rig.entries[covered - 1].header.position());
        for sequence in 1..end {
            for at in [9, record::RECORDS_AT + 3, record::RECORDS_AT + 1000, SEGMENT - 400] {
                let mut other = rig.copy();
                let path = Rig::segment_path(sequence);
                other.disk.flip_bits(&path, at, 0x10);
                let next = begins[sequence as usize];
                if next > covered as u64 + 1 {
                    assert!(
                        matches!(other.open(), Err(WalError::Damaged { .. })),
                        "C-34: segment {sequence}, {covered}"
                    );
                    refused += 1;
                    continue;
                }
                let recovered = other.open().unwrap();
                assert_eq!(recovered.last, rig.entries[219].header.position());
                assert!(recovered.base.id.index.0 < next.max(covered as u64 + 1), "{:?}", recovered.base);
                check_recovered(&recovered, &rig.entries[recovered.base.id.index.0 as usize..]);
                assert!(other.disk.contents(&path).is_none(), "it is removed");
                other.open().unwrap();
                dropped += 1;
            }
        }
    }
    assert!(dropped > 10 && refused > 10, "{dropped} dropped, {refused} refused");
}

/// Only the end of an entry's body is left of the last write. That must count as a torn tail, so that the node rejoins by itself (C-34).
#[test]
fn a_write_that_has_lost_its_first_page_is_a_torn_tail_c3() {
    let torn = Torn::new([8, 8, 5_000]);
    let mut bytes = torn.after.clone();
    bytes[torn.start as usize..torn.start.next_multiple_of(PAGE_BYTES) as usize].fill(0);
    let recovered = torn.recover(&bytes);
    assert_eq!((recovered.tail.len(), recovered.is_torn), (4, true));
}

/// A discarded write may also be damage to acknowledged entries, so it must be reported.
#[test]
fn a_torn_write_is_noticed_by_any_record_after_its_lost_pages_c3() {
    for ends_with_base in [false, true] {
        let mut rig = Rig::with_segments_of(4 * SEGMENT);
        rig.append(1, b"synced");
        let synced = rig.position(1);
        let start = rig.end();
        rig.push(1, 1, &[7; 10_000]);
        let last = rig.next(2, 1, b"last");
        match ends_with_base {
            true => rig.wal().push_base(last.header.position()).unwrap(),
            false => rig.wal().push(None, None, &[last]).unwrap(),
        }
        rig.commit();
        rig.disk.overwrite(&Rig::segment_path(start.segment), start.offset, &[0; 10_000]);
        let recovered = rig.open().unwrap();
        assert_eq!((recovered.last, recovered.is_torn), (synced, true));
    }
}
