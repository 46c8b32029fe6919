//! Tests with damaged snapshot files.

use kv::snapshot::{Damaged, Reason};

use super::*;

/// A directory with two snapshots, and the summary and state of each.
fn two() -> (Rig, [Summary; 2], [State; 2]) {
    let mut rig = Rig::new();
    let mut snapshots = rig.open().expect("an empty directory");
    rig.fill(20, 20);
    let (first, first_state) = (rig.take(&mut snapshots).expect("the disk works"), rig.state());
    rig.fill(30, 20);
    let (second, second_state) = (rig.take(&mut snapshots).expect("the disk works"), rig.state());
    (rig, [first, second], [first_state, second_state])
}

fn path(summary: &Summary) -> PathBuf {
    dir().join(format!("snapshot-{:016x}", summary.position.id.index.0))
}

/// Any flipped bit in the newest snapshot is detected when opening or loading it, and the previous snapshot is used instead.
#[test]
fn a_damaged_newest_is_set_aside_for_the_one_before() {
    let (rig, [first, second], [state, _]) = two();
    let (mut noticed_at_open, step) = (0, testkit::amount(7, 1));
    for offset in (0..second.bytes).step_by(step) {
        let disk = rig.disk.duplicate();
        disk.flip_bits(&path(&second), offset, 1 << (offset % 8));
        let damaged = Rig::on(disk);
        let mut snapshots = damaged.open().unwrap_or_else(|error| panic!("damage at {offset} is no error: {error}"));
        noticed_at_open += usize::from(snapshots.newest() == Some(first));
        let (loaded, restored) = snapshots.load_newest(Some(CLUSTER)).expect("the first is good").expect("it is there");
        assert_eq!(loaded, first, "a flipped bit at {offset} is noticed");
        assert_eq!(state_of(restored), state);
        let names = names(&damaged.disk);
        assert_eq!(names, [name(&path(&first)), format!("{}.damaged", name(&path(&second)))]);
        assert_eq!(damaged.open().expect("a start").newest(), Some(first), "what was set aside stays there");
    }
    assert!((100..500).contains(&(noticed_at_open * step)), "{noticed_at_open} bits of header and footer");
}

/// A file in a later format version is not damaged, so it is not set aside and no older snapshot is used instead.
#[test]
fn a_later_version_is_refused() {
    let (rig, [_, second], _) = two();
    let file = Disk::virtual_(rig.disk.clone()).open(&path(&second)).expect("it is there");
    let mut header = [0; 20];
    file.read_at(0, &mut header).expect("it can be read");
    let later = kv::snapshot::VERSION + 1;
    header[8] = later as u8;
    let mut whole = vec![0; u32::from_le_bytes(header[12..16].try_into().expect("four")) as usize];
    file.read_at(0, &mut whole).expect("it can be read");
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&header[..16]), &whole[20..]);
    header[16..].copy_from_slice(&checksum.to_le_bytes());
    file.write_at(0, &header).expect("it can be written");
    let error = rig.open().expect_err("it is not thrown away");
    assert_eq!((error.exit_code(), error.to_string().contains(&format!("version {later}"))), (78, true), "{error}");
}

fn name(path: &Path) -> String {
    path.file_name().expect("it has one").to_string_lossy().into_owned()
}

/// Covers every truncated length, and a file with one extra byte.
#[test]
fn a_file_of_another_length_is_refused() {
    let (rig, [_, second], _) = two();
    let whole = rig.disk.contents(&path(&second)).expect("it is there");
    let disk = Disk::virtual_(VirtualDisk::new());
    for length in 0..whole.len() {
        let file = dir().join(format!("cut-{length}"));
        disk.create(&file).and_then(|cut| cut.write_at(0, &whole[..length])).expect("the disk works");
        let error = inspect::verify_on(&disk, &file).expect_err("it is cut");
        assert!(matches!(error, SnapshotError::Damaged { damaged: Damaged { reason: Reason::Truncated, .. }, .. }));
        let error = SnapshotReader::open(&disk, file).and_then(|mut file| file.summary()).expect_err("it is cut");
        assert!(error.is_corruption(), "{error}");
    }
    let longer = [&whole[..], b"\0"].concat();
    let file = dir().join("longer");
    disk.create(&file).and_then(|file| file.write_at(0, &longer)).expect("the disk works");
    let error = inspect::verify_on(&disk, &file).expect_err("it is longer");
    let trailing = Damaged { offset: whole.len() as u64, reason: Reason::Trailing };
    assert!(matches!(error, SnapshotError::Damaged { damaged, .. } if damaged == trailing));
}

/// Whether `inspect`, `verify` and `verify` of a pipe accept these bytes.
fn is_accepted(bytes: &[u8]) -> [bool; 3] {
    let (disk, file) = (Disk::virtual_(VirtualDisk::new()), dir().join("backup"));
    disk.create(&file).and_then(|file| file.write_at(0, bytes)).expect("the disk works");
    [inspect::inspect_on(&disk, &file), inspect::verify_on(&disk, &file), inspect::verify_stream(bytes, &file)]
        .map(|read| read.is_ok())
}

fn with_trailer(bytes: &[u8]) -> Vec<u8> {
    let mut trailer = Trailer::default();
    trailer.update(bytes);
    assert_eq!(trailer.finish().len() as u64, Trailer::size_after(bytes.len() as u64));
    [bytes, &trailer.finish()].concat()
}

#[test]
fn a_backup_for_etcd_clients_ends_with_its_hash_or_with_the_earlier_padding() {
    let (rig, [_, second], _) = two();
    let whole = rig.disk.contents(&path(&second)).expect("it is there");
    let hashed = with_trailer(&whole);
    let (content, hash) = hashed.split_at(hashed.len() - 32);
    assert_eq!(ring::digest::digest(&ring::digest::SHA256, content).as_ref(), hash);
    let zeros = vec![0; whole.len().wrapping_neg() % 512];
    let earlier = [&whole[..], &zeros, b"padded for etcd clients\n", &second.bytes.to_le_bytes()].concat();
    for padded in [hashed, earlier] {
        assert_eq!(padded.len() % 512, 32);
        assert_eq!(is_accepted(&padded), [true; 3]);
        assert_eq!(is_accepted(&padded[..padded.len() - 1]), [false; 3]);
        assert_eq!(is_accepted(&[&padded[..], b"\n"].concat()), [false; 3]);
        for at in whole.len()..padded.len() {
            let mut flipped = padded.clone();
            flipped[at] ^= 1;
            assert_eq!(is_accepted(&flipped), [false; 3], "{at}");
        }
    }
}

/// A file that ended after its snapshot would look like a whole backup, and silently lack the writes of the log.
#[test]
fn a_backup_with_a_log_is_refused_wherever_it_is_cut_or_changed() {
    let (rig, [_, second], _) = two();
    let whole = rig.disk.contents(&path(&second)).expect("it is there");
    let entry = protocol::Entry::after(&second.position, Term(9), protocol::EntryKind::Command, &b"a body"[..]);
    let log = [&entry.header.encode()[..], &entry.body].concat();
    let content = [&prelude(second.cluster, log.len() as u64)[..], &whole, &log].concat();
    let backup = with_trailer(&content);
    assert_eq!(is_accepted(&backup), [true; 3]);
    for at in (0..28).chain(content.len() - log.len() - 1..backup.len()) {
        assert_eq!(is_accepted(&backup[..at]), [false; 3], "cut at {at}");
    }
    for at in (0..28).chain(content.len() - log.len()..content.len()) {
        let mut flipped = content.clone();
        flipped[at] ^= 1;
        assert_eq!(is_accepted(&with_trailer(&flipped)), [false; 3], "changed at {at}, with a matching hash");
    }
}

#[test]
fn a_backup_whose_log_raises_the_level_too_far_is_newer() {
    let (rig, [_, second], _) = two();
    let whole = rig.disk.contents(&path(&second)).expect("it is there");
    let level = protocol::FEATURE_LEVEL + 1;
    let body = [&level.to_le_bytes()[..], b"the fields of that level"].concat();
    let entry = protocol::Entry::after(&second.position, Term(9), protocol::EntryKind::Configuration, body);
    let log = [&entry.header.encode()[..], &entry.body].concat();
    let backup = with_trailer(&[&prelude(second.cluster, log.len() as u64)[..], &whole, &log].concat());
    let error = verify_stream(&backup[..], Path::new("backup")).expect_err("it cannot be read");
    assert!(matches!(error, SnapshotError::Newer { .. }), "{error}");
}

/// C-5: two good snapshots are kept, and the log reaches back to the older one. A snapshot that was found damaged does not count as good.
#[test]
fn a_suspect_snapshot_does_not_displace_the_previous_good_one_c05() {
    let (mut rig, [first, second], _) = two();
    let mut snapshots = rig.open().expect("good");
    rig.disk.flip_bits(&path(&second), second.bytes / 2, 1);
    snapshots.mark_suspect(second.position.id.index);
    rig.fill(1, 20);
    let third = rig.take(&mut snapshots).expect("the disk works");
    assert_eq!(snapshots.prune(2).expect("the disk works"), 1);
    assert_eq!(snapshots.kept().collect::<Vec<_>>(), [first, third]);
    let aside = format!("{}.damaged", name(&path(&second)));
    assert_eq!(names(&rig.disk), [name(&path(&first)), aside, name(&path(&third))]);
}

fn read_back(snapshots: &mut Snapshots, summary: &Summary) -> Result<Progress<()>, SnapshotError> {
    let mut read_back = ReadBack::begin(snapshots, summary.position.id.index)?;
    loop {
        match read_back.step(snapshots)? {
            Progress::More => {}
            Progress::Done(()) => return snapshots.keep_only(read_back.index()).map(Progress::Done),
            Progress::Abandoned => return Ok(Progress::Abandoned),
        }
    }
}

#[test]
fn other_snapshots_are_removed_only_for_one_that_was_read_back_c41b() {
    let (rig, [first, second], _) = two();
    let mut snapshots = rig.open().expect("good");
    assert_eq!(read_back(&mut snapshots, &first).expect("intact"), Progress::Abandoned, "it is not the newest");
    rig.disk.flip_bits(&path(&second), second.bytes / 2, 1);
    assert!(read_back(&mut snapshots, &second).is_err_and(|error| error.is_corruption()));
    assert_eq!(snapshots.bytes(), first.bytes + second.bytes);

    let sender = SnapshotSender::open(&snapshots, second.position.id.index).expect("it is there");
    snapshots.mark_suspect(second.position.id.index);
    assert_eq!(read_back(&mut snapshots, &first).expect("intact"), Progress::Done(()));
    assert_eq!(names(&rig.disk), [name(&path(&first))]);
    assert_eq!((snapshots.bytes(), snapshots.held_bytes()), (first.bytes, second.bytes));
    drop(sender);
    assert_eq!(snapshots.held_bytes(), 0);
}

#[test]
fn a_snapshot_that_an_operator_has_removed_blocks_no_removal_c41b() {
    for is_suspect in [false, true] {
        for reads_back in [false, true] {
            let (rig, [first, second], _) = two();
            let mut snapshots = rig.open().expect("good");
            Disk::virtual_(rig.disk.clone()).unlink(&path(&first)).expect("it is there");
            if is_suspect {
                snapshots.mark_suspect(first.position.id.index);
            }
            let removed =
                if reads_back { read_back(&mut snapshots, &second).map(drop) } else { snapshots.prune(1).map(drop) };
            removed.expect("it is gone already");
            assert_eq!(snapshots.kept().collect::<Vec<_>>(), [second]);
        }
    }
}

/// A suspect snapshot may be intact, and may be the only one.
#[test]
fn a_suspect_snapshot_stays_until_there_are_enough_others() {
    let (mut rig, [first, second], _) = two();
    let mut snapshots = rig.open().expect("good");
    snapshots.mark_suspect(first.position.id.index);
    snapshots.mark_suspect(second.position.id.index);
    snapshots.mark_suspect(Index(1_000)); // no such snapshot
    rig.fill(1, 20);
    let third = rig.take(&mut snapshots).expect("the disk works");
    assert_eq!(snapshots.prune(2).expect("the disk works"), 0);
    assert_eq!(snapshots.kept().collect::<Vec<_>>(), [first, second, third]);
    rig.fill(1, 20);
    let fourth = rig.take(&mut snapshots).expect("the disk works");
    assert_eq!(snapshots.prune(2).expect("the disk works"), 2);
    assert_eq!(snapshots.kept().collect::<Vec<_>>(), [third, fourth]);
    // Suspect snapshots do not accumulate on the disk.
    for _ in 0..5 {
        let newest = snapshots.newest().expect("there is one").position.id.index;
        snapshots.mark_suspect(newest);
        rig.fill(1, 20);
        rig.take(&mut snapshots).expect("the disk works");
        snapshots.prune(2).expect("the disk works");
        assert!(snapshots.kept().count() <= 4 && names(&rig.disk).len() <= 6, "{:?}", names(&rig.disk));
    }
}

#[test]
fn only_the_newest_damaged_files_are_kept() {
    let (mut rig, taken, _) = two();
    let mut snapshots = rig.open().expect("good");
    let mut all = taken.to_vec();
    for _ in 0..3 {
        rig.fill(1, 20);
        all.push(rig.take(&mut snapshots).expect("the disk works"));
    }
    for summary in &all {
        rig.disk.flip_bits(&path(summary), summary.bytes / 2, 1);
    }
    assert!(snapshots.load_newest(Some(CLUSTER)).expect("no error").is_none());
    let aside: Vec<String> = all[3..].iter().map(|summary| format!("{}.damaged", name(&path(summary)))).collect();
    assert_eq!(names(&rig.disk), aside);
    // Surplus files left by an earlier version are removed at startup.
    let disk = Disk::virtual_(rig.disk.clone());
    for index in 0..4 {
        disk.create(&dir().join(format!("snapshot-{index:016x}.damaged"))).expect("the disk works");
    }
    rig.open().expect("a start");
    assert_eq!(names(&rig.disk), aside);
}

#[test]
fn no_snapshot_is_loaded_when_all_are_damaged() {
    let (rig, [first, second], _) = two();
    rig.disk.flip_bits(&path(&first), first.bytes / 2, 1);
    rig.disk.flip_bits(&path(&second), second.bytes / 2, 1);
    let mut snapshots = rig.open().expect("headers and footers are good");
    assert_eq!(snapshots.kept().count(), 2);
    assert!(snapshots.load_newest(Some(CLUSTER)).expect("no error").is_none());
    assert_eq!(snapshots.newest(), None);
    assert_eq!(names(&rig.disk).len(), 2, "nothing is thrown away");
}

#[test]
fn another_cluster_s_snapshot_is_an_error() {
    let (rig, [_, second], _) = two();
    let mut snapshots = rig.open().expect("good");
    let error = snapshots.load_newest(Some(ClusterId(2))).err().expect("it is another's");
    assert!(matches!(error, SnapshotError::Foreign { expected: ClusterId(2), cluster: CLUSTER, .. }));
    assert_eq!(error.exit_code(), 78, "{error}");
    assert_eq!(snapshots.newest(), Some(second), "it stays where it is");
}

/// The header is authoritative, not the file name.
#[test]
fn a_file_by_another_name_is_what_its_header_says() {
    let (rig, [first, second], [_, state]) = two();
    let disk = Disk::virtual_(rig.disk.clone());
    let swapped = dir().join("snapshot-swapped");
    disk.rename(&path(&first), &swapped).expect("the disk works");
    disk.rename(&path(&second), &path(&first)).expect("the disk works");
    disk.rename(&swapped, &path(&second)).expect("the disk works");
    let mut snapshots = rig.open().expect("good");
    assert_eq!(snapshots.kept().collect::<Vec<_>>(), [first, second]);
    let (loaded, restored) = snapshots.load_newest(Some(CLUSTER)).expect("good").expect("one");
    assert_eq!(loaded, second);
    assert_eq!(state_of(restored), state);
}

#[test]
fn reports_say_what_a_file_is() {
    let (rig, [_, second], _) = two();
    let disk = Disk::virtual_(rig.disk.clone());
    let report = inspect::verify_on(&disk, &path(&second)).expect("good");
    let text = report.to_string();
    assert!(text.contains("index 53, term 1\n") && text.contains("keys         30\n"), "{text}");
    assert!(text.contains("members 0 1 2\n") && text.contains("node 1, incarnation 0000000000000011\n"), "{text}");
    assert_eq!(report.json()["keys"], 30);
    assert_eq!(report.json()["verified"], true);
    rig.disk.flip_bits(&path(&second), second.bytes / 2, 1);
    let error = inspect::verify_on(&disk, &path(&second)).expect_err("damaged");
    assert!(error.to_string().contains("does not match its checksum"), "{error}");
    let report = inspect::inspect_on(&disk, &path(&second)).expect("header and footer are good");
    assert_eq!(report.json()["verified"], false);
}

/// A member that keeps restarting a fetch may have found damage, or may have a full disk. Only verifying the file can distinguish the two.
#[test]
fn a_suspect_file_is_verified_before_it_counts_as_damaged() {
    let (rig, [_, second], _) = two();
    let snapshots = rig.open().expect("good");
    let (member, last) = (NodeId(2), second.position.id.index);
    let mut rechecks = Rechecks::default();
    let mut recheck = |snapshots: &Snapshots| {
        for _ in 1..crate::limits::SNAPSHOT_FETCH_STARTS_MAX {
            rechecks.begun(snapshots, member, last);
            assert!(!rechecks.is_checking());
        }
        rechecks.begun(snapshots, member, last);
        let mut read = 0;
        while rechecks.is_checking() {
            let (bytes, end) = rechecks.step();
            read += bytes;
            if let Some(Checked { member: who, last: which, result }) = end {
                assert_eq!((who, which), (member, last));
                return (read, result);
            }
        }
        panic!("nothing was checked")
    };
    let (read, result) = recheck(&snapshots);
    result.expect("it is good");
    assert!(read > second.bytes / 2, "{read} of {} bytes", second.bytes);
    rig.disk.flip_bits(&path(&second), second.bytes / 2, 1);
    let (_, result) = recheck(&snapshots);
    assert!(matches!(result, Err(SnapshotError::Damaged { .. })), "{result:?}");
    rechecks.begun(&snapshots, member, Index(1_000));
    assert!(!rechecks.is_checking(), "there is none");
}
