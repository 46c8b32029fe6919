//! The start of a node under etcd's flags, on a virtual disk.

use std::path::PathBuf;

use base::disk::VirtualDisk;
use base::random::SplitMix64;
use notation::Point;
use protocol::command::Command;
use protocol::format::{ClusterIdentity, HardState};
use protocol::{ClusterId, Entry, EntryKind, Incarnation, Index, Position, Term};
use storage::snapshot::Newest;
use storage::space::{Sizes, Usage};
use storage::wal::{Options, Wal};

use super::*;
use crate::data_directory::{FREEZE_FILE, is_log_or_meta};
use crate::recover;

const CLUSTER: ClusterId = ClusterId(7);

fn dir() -> &'static Path {
    Path::new("/node")
}

/// The flags of the host `b`.
fn flags(initial_cluster: &str) -> Flags {
    let initial_cluster = initial_cluster.split(',').map(|host| format!("{host}:2380")).collect();
    let own = "b:2380".to_owned();
    let advertised = Some(own.clone());
    Flags {
        own,
        advertised,
        initial_cluster,
        alias: None,
        token: "first".to_owned(),
        is_existing: false,
        forces_new_cluster: false,
        is_on_loopback: false,
    }
}

fn start(files: &VirtualDisk, flags: &Flags) -> Result<ClusterPlace, StartError> {
    let mut random = SplitMix64::new(files.operations());
    prepare(&Disk::virtual_(files.clone()), dir(), flags, &mut || Ok(random.draw()), &no_witness)
}

fn no_witness(_: &Epochs) -> Closing {
    panic!("these clusters have no witness")
}

/// The node's id, and the number of founders unless it joins.
fn outcome(files: &VirtualDisk, flags: &Flags) -> (u32, Option<usize>) {
    let place = start(files, flags).expect("it starts");
    (place.id.0, (!place.joins).then_some(place.members.len()))
}

/// The disk of node 1 of three, with one key in its log.
fn member() -> VirtualDisk {
    member_with(1, b"v")
}

fn member_with(keys: u64, value: &[u8]) -> VirtualDisk {
    let files = VirtualDisk::new();
    start(&files, &flags("a,b,c")).expect("it starts");
    let options = Options { segment_bytes: 64 << 10, ..Options::new(NodeId(1), 1) };
    let (mut wal, found) = Wal::open(&Disk::virtual_(files.clone()), dir(), options).expect("a new log");
    let founders = enrolment::founders(flags("a,b,c").initial_cluster).into_iter();
    let disk_of = |id: NodeId| if id.0 == 1 { found.meta.incarnation } else { Incarnation(9) };
    let members = founders.map(|founder| Member { incarnation: disk_of(founder.id), ..founder }).collect();
    let hard_state = HardState { term: Term(1), ..HardState::default() };
    wal.push(Some(hard_state), Some(&ClusterIdentity { cluster: CLUSTER, members }), &[]).expect("it fits");
    wal.commit().expect("the disk works");
    let mut last = Position::origin(CLUSTER);
    for key in 0..keys {
        let mut body = Vec::new();
        Command::Put { key: &key.to_be_bytes(), value }.encode(&mut body);
        let entry = Entry::after(&last, Term(1), EntryKind::Command, body);
        last = entry.header.position();
        wal.push(None, None, &[entry]).and_then(|()| wal.commit()).expect("the disk works");
    }
    files
}

fn paths(files: &VirtualDisk) -> Vec<PathBuf> {
    files.files().into_iter().map(|(path, _)| path).collect()
}

#[test]
fn a_founder_takes_its_rank_and_flags_correct_the_list_until_it_has_a_cluster_c130() {
    let files = VirtualDisk::new();
    assert_eq!(outcome(&files, &flags("c,b,a")), (1, Some(3)));
    assert_eq!(outcome(&files, &flags("d,c,b")), (0, Some(3)));
    assert_eq!(outcome(&files, &flags("b")), (0, Some(3)), "a list with only this node corrects nothing");
    assert_eq!(outcome(&member(), &flags("b")), (1, None));
    assert_eq!(outcome(&member(), &flags("x,y")), (1, None));
}

#[test]
fn the_intent_to_join_outranks_later_flags_c134() {
    let files = VirtualDisk::new();
    store_intent(&Disk::virtual_(files.clone()), dir(), &Flags { is_existing: true, ..flags("a,b") }).expect("stored");
    assert_eq!(outcome(&files, &flags("b")), (0, None));
}

#[test]
fn a_founder_that_its_list_lacks_is_refused_before_anything_is_written() {
    for list in ["a,c", "a,b,c,d,e,f,g,h,i,j"] {
        let files = VirtualDisk::new();
        let refusal = start(&files, &flags(list)).expect_err("it cannot found");
        assert!(refusal.exit_code == exit::REFUSED && refusal.text.contains("--initial-cluster"), "{refusal:?}");
        store_intent(&Disk::virtual_(files.clone()), dir(), &flags(list)).expect_err("it cannot found");
        assert_eq!(paths(&files), [""; 0].map(PathBuf::from));
    }
}

#[test]
fn a_sole_member_whose_files_are_gone_does_not_start_empty_c134() {
    let files = VirtualDisk::new();
    let members = vec![(NodeId(0), "b:2380".to_owned())];
    let record =
        Enrolment { intent: Intent::Founds, place: Some((CLUSTER, NodeId(0))), members, ..Enrolment::default() };
    enrolment::write(&Disk::virtual_(files.clone()), dir(), &record).expect("stored");
    assert!(start(&files, &flags("b")).expect_err("its data is lost").text.contains("its files are gone"));
}

#[test]
fn a_removed_member_exits_with_0_at_every_start_c133() {
    // The flag of an earlier recovery may still be in the manifest.
    for flags in [flags("b"), Flags { forces_new_cluster: true, ..flags("b") }] {
        let files = member();
        start(&files, &flags).expect("it starts");
        DataDirectory::new(&Disk::virtual_(files.clone()), dir()).mark_unusable(State::Removed, "");
        let stop = start(&files, &flags).expect_err("it was removed");
        assert!(stop.exit_code == exit::OK && stop.text.starts_with(REMOVED_FOR_DEPLOYERS), "{stop:?}");
        assert!(stop.text.ends_with("only then remove /node"), "these flags would form a cluster: {stop:?}");
    }
}

#[test]
fn a_removed_members_keys_can_be_forced_into_a_new_cluster_that_keeps_the_token_c137() {
    let files = member();
    DataDirectory::new(&Disk::virtual_(files.clone()), dir()).mark_unusable(State::Removed, "");
    let forcing = Flags { forces_new_cluster: true, is_existing: true, ..flags("b") };
    assert_eq!(start(&files, &forcing).expect("it starts").record.token, Some(Token::of("first")));
    assert_eq!((restored_keys(&files), outcome(&files, &flags("b"))), (1, (1, Some(1))));
}

/// Counterexample: the majority is lost, and the survivor cannot start, because its own empty files fill its disk.
#[test]
fn a_forced_cluster_gets_the_space_of_reserves_and_spare_files_c41b_c137() {
    for name in [
        "reserve-log",
        "reserve-snapshots",
        "log-spare-0000000000000009.tmp",
        "log-next.tmp",
        "snapshot-0000000000000009.taking",
    ] {
        let files = member();
        let disk = Disk::virtual_(files.clone());
        disk.create(&dir().join(name)).and_then(|file| file.allocate(1 << 20)).expect("the disk has space");
        files.set_free_space(Some(0));
        start(&files, &Flags { forces_new_cluster: true, ..flags("b") }).expect("it starts");
        assert_eq!(restored_keys(&files), 1);
        assert!(!paths(&files).iter().any(|path| path.ends_with(name)), "{:?}", paths(&files));
    }
}

/// A member with 40 keys, and with snapshots after 20 and 38 of them.
fn member_with_snapshots() -> VirtualDisk {
    let files = member_with(40, &[7; 16 << 10]);
    let (disk, saved) = (Disk::virtual_(files.clone()), dir().join("saved"));
    for index in [20, 38] {
        recover::save_on(&disk, dir(), &saved, Some(&Point::Revision(Index(index))), 1).expect("it is saved");
        disk.rename(&saved, &dir().join(format!("snapshot-{index:016x}"))).expect("the disk works");
    }
    disk.sync_dir(dir()).expect("the disk works");
    files
}

fn has_older_snapshot(files: &VirtualDisk) -> bool {
    paths(files).iter().any(|path| path.ends_with("snapshot-0000000000000014"))
}

/// Counterexample: the volume has space for the node's next snapshot, but forcing needs two more copies of the keys.
#[test]
fn a_forced_cluster_gets_the_space_of_the_older_snapshot_and_its_log_c41b_c137() {
    let (original, forcing) = (member_with_snapshots(), Flags { forces_new_cluster: true, ..flags("b") });
    original.set_free_space(Some(0));
    for operation in 1.. {
        let files = original.duplicate();
        files.set_free_space(Some(0));
        files.crash_at(files.operations() + operation);
        let has_finished = start(&files, &forcing).is_ok();
        files.power_cut(operation);
        start(&files, &forcing).unwrap_or_else(|error| panic!("after operation {operation}: {error:?}"));
        assert_eq!((restored_keys(&files), has_older_snapshot(&files)), (40, false), "after operation {operation}");
        if has_finished {
            files.set_free_space(None);
            let (disk, kept) = (Disk::virtual_(files), dir().join(format!("before-force-{:016x}", CLUSTER.0)));
            let saved = recover::save_on(&disk, &kept, Path::new("/node/saved"), None, 1);
            return assert_eq!(saved.expect("the old files still have the state").summary.keys, 40);
        }
    }
}

#[test]
fn forcing_gets_the_space_of_damaged_snapshots_but_deletes_no_file_of_the_operator_c137() {
    let files = member_with_snapshots();
    let disk = Disk::virtual_(files.clone());
    let older = dir().join("snapshot-0000000000000014");
    disk.rename(&older, &older.with_extension("damaged")).expect("the disk works");
    let others = ["snapshot-0000000000000014.copy", "snapshot-0", "snapshot-00000000000000ff.damaged"];
    others.iter().for_each(|name| drop(disk.create(&dir().join(name)).expect("the disk has space")));
    files.set_free_space(Some(0));
    start(&files, &Flags { forces_new_cluster: true, ..flags("b") }).expect("it starts");
    let is_kept = |name| paths(&files).iter().any(|path| path.ends_with(name));
    assert!(others.into_iter().all(is_kept) && !is_kept("snapshot-0000000000000014.damaged"), "{:?}", paths(&files));
}

#[test]
fn forcing_keeps_the_older_snapshot_while_there_is_space_c137() {
    // The lower figure is enough for two snapshots, but not for the new log.
    for (free, is_kept) in [(1 << 30, true), (4 << 20, false)] {
        let files = member_with_snapshots();
        files.set_free_space(Some(free));
        start(&files, &Flags { forces_new_cluster: true, ..flags("b") }).expect("it starts");
        assert_eq!((restored_keys(&files), has_older_snapshot(&files)), (40, is_kept));
    }
}

#[test]
fn a_stop_that_an_earlier_version_stored_in_a_cluster_of_several_is_lifted_c135() {
    let files = member();
    let record = start(&files, &flags("a,b,c")).expect("it starts").record;
    let stopped = Enrolment { second_cluster: Some("it serves no clients".to_owned()), ..record.clone() };
    enrolment::write(&Disk::virtual_(files.clone()), dir(), &stopped).expect("stored");
    assert_eq!(start(&files, &flags("a,b,c")).expect("it starts").record, record);
}

/// The number of keys in the snapshot of a restored node.
fn restored_keys(files: &VirtualDisk) -> u64 {
    let disk = Disk::virtual_(files.clone());
    let snapshots = paths(files).into_iter().filter(|path| path.to_string_lossy().starts_with("/node/snapshot-"));
    let [snapshot] = &Vec::from_iter(snapshots)[..] else { panic!("{:?}", paths(files)) };
    let summary = storage::snapshot::Backup::open(&disk, snapshot).expect("it is whole").summary();
    assert!(summary.cluster != CLUSTER && summary.position.id.index.0 > 1_000_000_000_000);
    assert!(Newest::find(&disk, dir(), summary.cluster).is_ok_and(|newest| newest.damaged.is_empty()));
    summary.keys
}

#[test]
fn forcing_keeps_the_data_and_the_old_files_wherever_the_power_fails_c137() {
    let (original, forcing) = (member(), Flags { forces_new_cluster: true, ..flags("a,b,c") });
    let kept = dir().join(format!("before-force-{:016x}", CLUSTER.0));
    let is_old = |path: &&PathBuf| is_log_or_meta(Path::new(path.file_name().expect("a file")));
    for operation in 1.. {
        let files = original.duplicate();
        files.crash_at(files.operations() + operation);
        let has_finished = start(&files, &forcing).is_ok();
        files.power_cut(operation);
        let place = start(&files, &forcing).unwrap_or_else(|error| panic!("after operation {operation}: {error:?}"));
        assert_eq!((place.id, place.joins, place.record.intent), (NodeId(1), false, Intent::Restored));
        assert_eq!(restored_keys(&files), 1, "after operation {operation}");
        for path in paths(&original).iter().filter(is_old) {
            assert_eq!(files.contents(&kept.join(path.file_name().expect("a file"))), original.contents(path));
        }
        let is_left_over = |path: &&PathBuf| path.to_string_lossy().starts_with("/node/FORC");
        assert_eq!(paths(&files).iter().find(is_left_over), None);
        if has_finished {
            return assert!(operation > 20, "the power has failed at each step");
        }
    }
}

/// Counterexample: a supervisor starts the old cluster during the copy, and the next start swaps its writes away.
#[test]
fn forcing_keeps_the_directory_locked_c137() {
    let (files, forcing) = (member(), Flags { forces_new_cluster: true, ..flags("b") });
    let (disk, mut random, mut draws) = (Disk::virtual_(files.clone()), SplitMix64::new(1), 0);
    // The second time, the directory has no log, whose reader would hold the lock.
    for flags in [&forcing, &flags("b"), &forcing] {
        let mut draw = || {
            draws += 1;
            assert!(disk.lock_dir(dir()).is_err());
            Ok(random.draw())
        };
        prepare(&disk, dir(), flags, &mut draw, &no_witness).expect("it starts");
        disk.lock_dir(dir()).expect("the node can lock it");
    }
    assert!(draws > 0);
}

#[test]
fn a_start_without_the_flag_deletes_an_interrupted_copy_c41b_c137() {
    let original = member();
    start(&original, &flags("b")).expect("it starts");
    for operation in 1.. {
        let files = original.duplicate();
        files.crash_at(files.operations() + operation);
        let has_finished = start(&files, &Flags { forces_new_cluster: true, ..flags("b") }).is_ok();
        files.power_cut(operation);
        start(&files, &flags("b")).expect("it starts");
        assert!(!paths(&files).iter().any(|path| path.starts_with("/node/forced.tmp")), "after operation {operation}");
        if has_finished {
            return;
        }
    }
}

#[test]
fn forcing_acts_once_until_a_start_without_the_flag_c137() {
    let (files, forcing) = (member(), Flags { forces_new_cluster: true, ..flags("b") });
    let kept_directories = || paths(&files).iter().filter(|path| path.ends_with("meta-a")).count() - 1;
    for (flags, kept) in [(&forcing, 1), (&forcing, 1), (&flags("b"), 1), (&forcing, 2)] {
        start(&files, flags).expect("it starts");
        assert_eq!((kept_directories(), restored_keys(&files)), (kept, 1));
    }
    let empty = VirtualDisk::new();
    assert!(start(&empty, &forcing).is_ok_and(|place| place.record.is_forced && place.record.intent == Intent::Founds));
}

#[test]
fn a_freeze_stays_with_the_old_files_of_a_forced_node_c314() {
    let files = member();
    let frozen = dir().join(FREEZE_FILE);
    Disk::virtual_(files.clone()).create(&frozen).expect("a file");
    start(&files, &flags("b")).expect("it starts");
    assert!(paths(&files).contains(&frozen));
    start(&files, &Flags { forces_new_cluster: true, ..flags("b") }).expect("it starts");
    assert!(!paths(&files).contains(&frozen));
}

#[test]
fn a_member_whose_record_changes_starts_on_a_full_disk_c41a() {
    let files = member();
    start(&files, &Flags { forces_new_cluster: true, ..flags("b") }).expect("it starts");
    files.set_free_space(Some(1 << 20));
    let mut space = Space::open(&Disk::virtual_(files.clone()), dir()).expect("the disk works");
    let sizes = Sizes { segment: 1 << 20, snapshot_log: 1 << 20, log_reserve: 1 << 20 };
    space.check(&sizes, &Usage::default()).expect("the reserve is filled");
    files.set_free_space(Some(0));
    assert!(!start(&files, &flags("b")).expect("it draws on the reserve").record.is_forced);
}

#[test]
fn forcing_on_a_full_disk_leaves_no_copy_and_asks_for_space_c137() {
    let original = member();
    start(&original, &flags("b")).expect("it starts");
    let forcing = Flags { forces_new_cluster: true, ..flags("b") };
    for free in (0..).step_by(4096) {
        let files = original.duplicate();
        files.set_free_space(Some(free));
        let error = start(&files, &forcing).err().filter(|error| error.text.contains("has not changed the state"));
        let Some(error) = error else { return assert!(free > 8192, "the meta files and the snapshot have failed") };
        assert!(error.text.contains("free space for a copy"), "{error:?}");
        assert_eq!(paths(&files), paths(&original), "{error:?}");
    }
}

#[test]
fn forcing_takes_the_data_that_was_set_aside_c137() {
    let files = member();
    let directory = DataDirectory::new(&Disk::virtual_(files.clone()), dir());
    directory.set_aside("it was rolled back").expect("set aside");
    assert_eq!(outcome(&files, &Flags { forces_new_cluster: true, ..flags("b") }), (1, Some(1)));
    assert_eq!(restored_keys(&files), 1);
    assert_eq!(directory.state().expect("the disk works"), State::Unmarked);
}

#[test]
fn forcing_refuses_the_loss_of_a_snapshot_that_the_log_needs_c202() {
    for name in ["snapshot-0000000000000026", "snapshot-0000000000000026.damaged"] {
        let files = member_with_snapshots();
        let disk = Disk::virtual_(files.clone());
        (1..10).for_each(|segment| disk.unlink(&dir().join(format!("log-{segment:016x}"))).expect("it is there"));
        disk.unlink(&dir().join("snapshot-0000000000000026")).expect("it is there");
        disk.create(&dir().join(name)).expect("there is space");
        let Err(error) = start(&files, &Flags { forces_new_cluster: true, ..flags("b") }) else { panic!("it starts") };
        assert!(error.text.contains(name) && error.text.contains("recover save"), "{error:?}");
        let saved = recover::save_on(&disk, dir(), &dir().join("left"), None, 1).expect("the older one is intact");
        assert_eq!(saved.summary.keys, 20);
    }
}

#[test]
fn forcing_accepts_a_damaged_entry_but_no_unusable_segment_c202() {
    for (offset, is_forced) in [(10_000, true), (20, false)] {
        let files = member_with(12, &[7; 16 << 10]);
        files.flip_bits(&dir().join("log-0000000000000002"), offset, 1);
        assert_eq!(start(&files, &Flags { forces_new_cluster: true, ..flags("b") }).is_ok(), is_forced);
        let losses = storage::losses::read(&Disk::virtual_(files), dir());
        assert_eq!(losses.iter().filter(|loss| loss.text.contains("are missing")).count(), usize::from(is_forced));
    }
}
