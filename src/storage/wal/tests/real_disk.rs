//! Tests of the log on a real file system.

use std::os::unix::fs::FileExt;

use super::*;

fn options(starts: u64) -> Options {
    Options { segment_bytes: 64 * 1024, tail_bytes: 1 << 20, ..Options::new(NODE, starts * 77 + 1) }
}

fn formed(dir: &Path, options: Options) -> Wal {
    let is_direct = options.writes == Writes::Direct && testkit::expects_direct_writes(dir);
    let (mut wal, _) = Wal::open(&Disk::real(), dir, options).unwrap();
    wal.push(None, Some(&identity()), &[]).unwrap();
    wal.commit().unwrap();
    assert_eq!(wal.writes(), Some(if is_direct { Writes::Direct } else { Writes::Cached }));
    wal
}

#[test]
fn a_log_on_real_files() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("deep/er");
    let mut entries: Vec<Entry> = Vec::new();
    for start in 1..5u64 {
        let writes = [Writes::Direct, Writes::Cached][start as usize % 2];
        let (mut wal, recovered) = Wal::open(&Disk::real(), &dir, Options { writes, ..options(start) }).unwrap();
        check_recovered(&recovered, &entries);
        wal.push(None, Some(&identity()), &[]).unwrap();
        wal.commit().unwrap();
        assert_eq!(read_all(&wal.reader(), 10_000), entries);
        for i in 0..100u64 {
            entries.truncate(entries.len() - (i % 3) as usize % (entries.len() + 1));
            let term = start * 100 + i;
            entries.push(entry(entries.last(), term, &vec![i as u8; 40 * i as usize]));
            wal.push(Some(voted(term, None)), None, &entries[entries.len() - 1..]).unwrap();
            if i % 4 == 0 {
                wal.commit().unwrap();
            }
        }
        wal.commit().unwrap();
        assert_eq!(read_all(&wal.reader(), 10_000), entries);
        wal.idle().unwrap();
        let stats = wal.write_stats();
        assert!(stats.appended_bytes > 100_000 && stats.syncs >= 26, "{stats:?}");
    }
}

#[test]
fn a_second_server_is_refused_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let first = Wal::open(&Disk::real(), dir.path(), options(1)).unwrap();
    let error = Wal::open(&Disk::real(), dir.path(), options(2)).unwrap_err();
    assert_eq!(error.exit_code(), 73);
    assert!(error.to_string().contains("in use by another server"), "{error}");
    drop(first);
    Wal::open(&Disk::real(), dir.path(), options(3)).unwrap();
}

#[test]
fn a_torn_tail_and_damage_on_real_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = formed(dir.path(), options(1));
    let mut entries: Vec<Entry> = Vec::new();
    for _ in 0..3 {
        entries.push(entry(entries.last(), 1, &[1; 1000]));
        wal.push(None, None, &entries[entries.len() - 1..]).unwrap();
        wal.commit().unwrap();
    }
    let end = wal.writer.as_ref().unwrap().end();
    drop(wal);
    let path = dir.path().join(segment::file_name(end.segment));
    let damage = |at| std::fs::OpenOptions::new().write(true).open(&path).unwrap().write_all_at(&[0; 100], at).unwrap();
    damage(end.offset - 500);
    let (wal, recovered) = Wal::open(&Disk::real(), dir.path(), options(2)).unwrap();
    check_recovered(&recovered, &entries[..2]);
    drop(wal);
    damage(end.offset - 2500);
    let error = Wal::open(&Disk::real(), dir.path(), options(3)).unwrap_err();
    assert_eq!(error.exit_code(), 78, "{error}");
}

#[test]
fn a_full_disk_is_distinguished_from_other_errors() {
    let error = |number| WalError::io("write", Path::new("x"))(std::io::Error::from_raw_os_error(number));
    assert!(error(libc::ENOSPC).is_no_space());
    assert!(error(libc::EDQUOT).is_no_space());
    assert!(!error(libc::EIO).is_no_space());
}

/// Segments are zero-filled in small chunks, so that the page cache does not use large folios for them. The test checks that syncing a small
/// append writes only about one or two such chunks.
#[test]
fn an_append_writes_about_a_piece_of_the_fill() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = formed(dir.path(), Options { writes: Writes::Cached, ..options(1) });
    let before = wal.write_stats();
    let mut entries: Vec<Entry> = Vec::new();
    for _ in 0..100 {
        entries.push(entry(entries.last(), 1, &[1; 300]));
        wal.push(None, None, &entries[entries.len() - 1..]).unwrap();
        wal.commit().unwrap();
    }
    let after = wal.write_stats();
    let (Some(before_bytes), Some(after_bytes)) = (before.disk_bytes, after.disk_bytes) else { return };
    if after_bytes == 0 {
        return; // a file system without accounting (tmpfs)
    }
    let per_sync = (after_bytes - before_bytes) / (after.syncs - before.syncs);
    assert!(per_sync <= crate::limits::DISK_BYTES_PER_SYNC + 4096, "{per_sync} bytes per sync");
}

/// Mostly small entries with a few large ones, then only large ones, for which segments are allocated without being filled.
fn entries_of_all_sizes(count: u64) -> Vec<Entry> {
    let (mut random, mut entries) = (SplitMix64::new(count), Vec::<Entry>::new());
    for number in 0..count {
        let bytes_max = if number > count * 3 / 4 || number % 50 == 0 { 40_000 } else { 600 };
        entries.push(entry(entries.last(), 1, &vec![1 + number as u8 % 250; random.below(bytes_max) as usize]));
    }
    entries
}

fn append_and_prepare(wal: &mut Wal, entry: &Entry) {
    wal.push(None, None, std::slice::from_ref(entry)).unwrap();
    wal.commit().unwrap();
    while wal.preparer().needed() {
        wal.preparer().step().unwrap();
    }
}

#[test]
fn direct_and_cached_writes_make_the_same_files_c1() {
    let entries = entries_of_all_sizes(400);
    let [direct, cached] = [Writes::Direct, Writes::Cached].map(|writes| {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = formed(dir.path(), Options { writes, ..options(1) });
        entries.iter().for_each(|entry| append_and_prepare(&mut wal, entry));
        let names = Disk::real().list(dir.path()).unwrap().into_iter().filter(|name| segment::is_segment(name));
        names.map(|name| (std::fs::read(dir.path().join(&name)).unwrap(), name)).collect::<Vec<_>>()
    });
    assert!(direct.len() > 10 && direct == cached, "{} and {} segments", direct.len(), cached.len());
}

/// A reader at the end of the log brings the last page, and the zeroes after it, into the page cache. The reader must still see later
/// entries, although direct writes bypass that cache.
#[test]
fn a_reader_at_the_end_of_the_log_sees_every_direct_write_c9() {
    let dir = tempfile::tempdir().unwrap();
    let entries = entries_of_all_sizes(testkit::amount(200, 3_000));
    let mut wal = formed(dir.path(), Options { segment_bytes: 256 << 10, ..options(1) });
    let reader = wal.reader();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| entries.iter().for_each(|entry| append_and_prepare(&mut wal, entry)));
        // Each read begins at the last entry that was seen, so that its page is fetched again after each write.
        let mut last = 0;
        loop {
            let (is_written, before) = (writer.is_finished(), last);
            let previous = entries[..last].last().map(|entry| entry.header.id).unwrap_or_default();
            match reader.read(previous.index.next(), 1 << 20, previous, None).unwrap() {
                ReadResult::Entries(read) => {
                    assert!(read == entries[last..last + read.len()], "behind entry {last}");
                    last += read.len() - 1;
                }
                other => assert!(last == 0 && !is_written, "{other:?} behind entry {last}"),
            }
            if last + 1 == entries.len() {
                return;
            }
            assert!(!is_written || last > before, "the log ends at entry {last}");
        }
    });
}

#[test]
fn a_probe_leaves_the_log_as_it_is_c175() {
    for writes in [Writes::Direct, Writes::Cached] {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = formed(dir.path(), Options { writes, ..options(1) });
        let mut entries: Vec<Entry> = Vec::new();
        // The entries fill more than a segment.
        for length in (0..24).map(|number| 301 * number) {
            entries.push(entry(entries.last(), 1, &vec![7; length]));
            wal.push(None, None, &entries[entries.len() - 1..]).unwrap();
            wal.commit().unwrap();
            wal.probe().and_then(|()| wal.probe()).unwrap();
        }
        drop(wal);
        let (_, recovered) = Wal::open(&Disk::real(), dir.path(), options(2)).unwrap();
        check_recovered(&recovered, &entries);
        assert!(!recovered.is_torn);
    }
}
