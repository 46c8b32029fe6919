//! Tests of restores on a virtual disk, including crashes at every operation, refusals and retries.
#![allow(clippy::disallowed_methods, reason = "a test has files of its own")]

use std::io::Cursor;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use base::disk::VirtualDisk;
use kv::sessions::Origin;
use kv::{Contents, Restored, Store};
use protocol::command::Command;
use protocol::format::HardState;
use protocol::{Chain, ClusterId, EntryId, Incarnation, Index, LogTime, Position, Sequence, SessionId, Term};
use storage::limits;
use storage::snapshot::{self, Progress, SnapshotError, Snapshots};
use storage::wal::Wal;

use super::*;

const OLD_CLUSTER: ClusterId = ClusterId(0xC1);

fn member(id: u32) -> Member {
    Member {
        id: NodeId(id),
        incarnation: Incarnation(0),
        client_address: format!("127.0.0.1:{}", 7400 + 10 * id),
        peer_address: format!("127.0.0.1:{}", 7401 + 10 * id),
    }
}

fn node(id: u32) -> NewNode {
    NewNode { id: NodeId(id), data: "/new".into(), members: (0..3).map(member).collect() }
}

/// Returns a store with keys and sessions at index 305, term 7, and the path of its snapshot.
fn backup(disk: &VirtualDisk, boot: u64) -> (Store, PathBuf) {
    let mut store = Store::new();
    for number in 1..=305u64 {
        let revision = Index(number);
        let key = (number % 200).to_be_bytes();
        let (session, command) = match number {
            1..=3 => (SessionId(0), Command::OpenSession),
            _ => (SessionId(1 + number % 3), Command::Update { key: &key, value: b"value" }),
        };
        let origin = Origin { session, sequence: Sequence(number), log_time: LogTime(5), ..Origin::default() };
        store.execute(revision, origin, &command);
        store.publish(revision);
    }
    let mut snapshots = Snapshots::open(&Disk::virtual_(disk.clone()), Path::new("/old")).expect("a directory");
    let id = EntryId { term: Term(7), index: Index(305) };
    let position = Position { id, chain: Chain(99), log_time: LogTime(1_700_000_000_000) };
    let identity =
        ClusterIdentity { cluster: OLD_CLUSTER, members: vec![Member { incarnation: Incarnation(8), ..member(0) }] };
    let contents = Contents {
        position,
        identity,
        configuration: None,
        sessions: store.capture_sessions(),
        features: Default::default(),
        stamps: Default::default(),
        users: Default::default(),
    };
    let view = store.open_snapshot_view(boot).expect("a free view");
    let taker = Taker { node: NodeId(0), incarnation: Incarnation(8) };
    let mut taking = snapshot::IncrementalWriter::begin(&snapshots, taker, contents, view).expect("a file");
    let mut reader = store.reader();
    while taking.step(&mut snapshots, &mut reader).expect("a good disk") == Progress::More {}
    store.close_view(view);
    (store, format!("/old/snapshot-{:016x}", 305).into())
}

fn run(disk: &VirtualDisk, source: Source, node: &NewNode) -> Result<RestoredNode, RestoreError> {
    restore_on(
        &Disk::virtual_(disk.clone()),
        source,
        node,
        Default::default(),
        None,
        [node.id.0.into(), 5],
        &|_| Ok(()),
    )
}

fn names(disk: &VirtualDisk) -> Vec<String> {
    let names = Disk::virtual_(disk.clone()).list(Path::new("/new")).expect("the disk works");
    names.into_iter().map(|name| name.to_string_lossy().into_owned()).filter(|name| name != "LOCK").collect()
}

fn directory(disk: &VirtualDisk) -> DataDirectory {
    DataDirectory::new(&Disk::virtual_(disk.clone()), Path::new("/new"))
}

/// Opens the directory as a starting node would, and returns its meta data and state.
fn start(disk: &VirtualDisk, node: &NewNode) -> (wal::Meta, Restored) {
    directory(disk).check_usable().expect("it is finished");
    let disk = Disk::virtual_(disk.clone());
    let directory = Directory::open(&disk, &node.data, &wal::Options::new(node.id, 1)).expect("meta files");
    let mut snapshots = Snapshots::open(&disk, &node.data).expect("a snapshot");
    let (_, restored) = snapshots.load_newest(None).expect("a good one").expect("it is there");
    (directory.meta().clone(), restored)
}

/// Returns all keys with their values, revisions and versions.
fn state(store: &Store) -> Vec<(Vec<u8>, Vec<u8>, [u64; 3])> {
    let mut reader = store.reader();
    let pinned = reader.pin();
    let item = |item: kv::Item<'_>| {
        let found = item.versioned;
        (item.key.to_vec(), found.value.to_vec(), [found.revision.0, found.create_revision.0, found.version])
    };
    pinned.range(b"", None).map(item).collect()
}

fn sessions(store: &Store) -> Vec<kv::Session> {
    store.capture_sessions().iter().cloned().collect()
}

#[test]
fn everything_is_carried_and_no_revision_is_given_out_again_c42() {
    let disk = VirtualDisk::new();
    let (old, file) = backup(&disk, 1);
    let made = run(&disk, Source::File(file), &node(1)).expect("it is restored");
    let (meta, restored) = start(&disk, &node(1));
    assert!(meta.is_restored() && meta.incarnation != Incarnation(0));
    assert_eq!(restored.identity.cluster, made.cluster);
    assert_ne!(made.cluster, OLD_CLUSTER);
    assert!(snapshot::is_restore_point(&restored.identity));
    assert_eq!(restored.position.log_time, LogTime(1_700_000_000_000));
    // Counterexample: a client of the old cluster holds a session id or revision issued after the backup. If the new cluster reused
    // that number, the client would write in another client's session, or overwrite a value that it has never read.
    assert_eq!(restored.position.id.index, Index(305 + limits::RESTORE_REVISIONS_SKIPPED));
    let new = Store::restore(restored);
    assert_eq!(state(&new), state(&old));
    assert_eq!(sessions(&new), sessions(&old));
}

#[test]
fn the_same_file_and_members_make_the_same_cluster_and_nothing_else_does_c42() {
    let begin = |boot, node: &NewNode| {
        let disk = VirtualDisk::new();
        let (_, file) = backup(&disk, boot);
        run(&disk, Source::File(file), node).expect("it is restored");
        let (meta, restored) = start(&disk, node);
        (meta.incarnation, (restored.identity, restored.position))
    };
    let (first, second) = (begin(1, &node(0)), begin(1, &node(2)));
    assert_eq!(first.1, second.1);
    assert_ne!(first.0, second.0, "each disk has a life of its own");
    let other_file = begin(2, &node(0)).1;
    assert_ne!(other_file.0.cluster, first.1.0.cluster);
    assert_ne!(other_file.0.members, first.1.0.members, "HELLO shows it");
    let fewer = NewNode { members: vec![member(0)], ..node(0) };
    assert_ne!(begin(1, &fewer).1.0.cluster, first.1.0.cluster);
}

#[test]
fn a_crash_at_each_operation_leaves_a_directory_that_is_refused_or_empty_or_whole_c42() {
    let whole = VirtualDisk::new();
    let (old, file) = backup(&whole, 1);
    let before = whole.operations();
    run(&whole, Source::File(file.clone()), &node(0)).expect("it is restored");
    let (first, last) = (before + 1, whole.operations());
    assert!(last - first > 15, "{} operations", last - first);
    let mut seen = [0; 3];
    for operation in first..=last {
        let crashed = VirtualDisk::new();
        backup(&crashed, 1);
        crashed.crash_at(operation);
        run(&crashed, Source::File(file.clone()), &node(0)).expect_err("the disk is gone");
        let killed = std::iter::once(crashed.duplicate());
        let cut = (0..6).map(|seed| {
            let disk = crashed.duplicate();
            disk.power_cut(operation * 100 + seed);
            disk
        });
        for disk in killed.chain(cut) {
            let refused = directory(&disk).check_usable();
            let is_whole = refused.is_ok() && !names(&disk).is_empty();
            seen[if refused.is_err() { 0 } else { 1 + usize::from(is_whole) }] += 1;
            if !is_whole {
                run(&disk, Source::File(file.clone()), &node(0)).expect("it is restored after all");
            }
            let (meta, restored) = start(&disk, &node(0));
            assert!(meta.is_restored());
            assert_eq!(state(&Store::restore(restored)), state(&old), "operation {operation}");
            assert_eq!(names(&disk).len(), 3, "nothing is left over: {:?}", names(&disk));
        }
    }
    assert!(seen.iter().all(|times| *times > 0), "refused, empty, whole: {seen:?}");
}

#[test]
fn what_cannot_be_restored_leaves_nothing() {
    let disk = VirtualDisk::new();
    let (_, file) = backup(&disk, 1);
    let real = Disk::virtual_(disk.clone());
    let opened = real.open_to_read(&file).expect("a file");
    let mut good = vec![0; usize::try_from(opened.size().expect("a size")).expect("small")];
    opened.read_at(0, &mut good).expect("its bytes");
    let changed = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = good.clone();
        change(&mut bytes);
        bytes
    };
    let middle = good.len() / 2;
    let table: [(&str, Vec<u8>, &str, &str); 6] = [
        ("damaged", changed(&|bytes| bytes[middle] ^= 1), "checksum", "an older snapshot"),
        ("truncated", changed(&|bytes| bytes.truncate(middle)), "ends before its footer", "copy it again"),
        ("longer", changed(&|bytes| bytes.push(0)), "extra bytes after its footer", "an older snapshot"),
        ("foreign", vec![b'{'; 500], "does not begin like a snapshot", "raftkv import"),
        ("compressed", [&[0x1f, 0x8b][..], &good].concat(), "compressed with gzip", "gunzip"),
        ("empty", Vec::new(), "ends before its footer", "copy it again"),
    ];
    for (name, bytes, words, hint) in table {
        let path = PathBuf::from(format!("/old/{name}"));
        real.create(&path).and_then(|file| file.write_at(0, &bytes)).expect("a file");
        for source in [Source::File(path), Source::Stream(Box::new(Cursor::new(bytes)))] {
            let error = run(&disk, source, &node(0)).expect_err(name);
            assert!(error.to_string().contains(words), "{name}: {error}");
            assert!(error.hint().contains(hint), "{name}: {}", error.hint());
            assert_eq!(error.code(), ("DAMAGED", 9), "{name}");
            assert_eq!(names(&disk), Vec::<String>::new(), "{name}");
        }
    }
    run(&disk, Source::Stream(Box::new(Cursor::new(good))), &node(0)).expect("a good one can be piped");
    start(&disk, &node(0));
    let error = run(&disk, Source::File(file.clone()), &node(0)).expect_err("it has data now");
    assert!(matches!(error, RestoreError::HasData(_)), "{error}");
    assert_eq!(error.code().1, 4);
    let _lock = real.lock_dir(Path::new("/new")).expect("a server runs");
    assert!(matches!(run(&disk, Source::File(file), &node(0)), Err(RestoreError::InUse(_))));
}

/// The next start would refuse the restored files, or move them out, over the only copy of the node's former data.
#[test]
fn a_directory_with_a_marker_that_would_outlast_the_restore_is_refused_c34() {
    for state in [State::Damaged, State::Forcing, State::Forced, State::Removed, State::Stale] {
        let disk = VirtualDisk::new();
        let (_, file) = backup(&disk, 1);
        directory(&disk).create_marker(state).expect("the disk works");
        let error = run(&disk, Source::File(file), &node(0)).expect_err("the marker is still there");
        assert_eq!((error.code(), names(&disk)), (("HAS_DATA", 4), vec![state.marker().to_owned()]));
    }
}

#[test]
fn a_repeated_restore_leaves_an_operators_backup_in_the_directory_alone() {
    let disk = VirtualDisk::new();
    let (_, file) = backup(&disk, 1);
    directory(&disk).create_marker(State::Restoring).expect("the disk works");
    Disk::virtual_(disk.clone()).create(&directory(&disk).join("snapshot-backup.snap")).expect("a file");
    let error = run(&disk, Source::File(file), &node(0)).expect_err("the file would be removed");
    assert_eq!(error.code(), ("HAS_DATA", 4));
    assert_eq!(names(&disk), ["RESTORING", "snapshot-backup.snap"]);
}

#[test]
fn a_freeze_ends_with_the_data_of_its_cluster_and_not_before_c314() {
    let frozen = || {
        let disk = VirtualDisk::new();
        let (_, file) = backup(&disk, 1);
        Disk::virtual_(disk.clone()).create(&directory(&disk).join(FREEZE_FILE)).expect("a file");
        (disk, file)
    };
    let is_frozen = |disk: &VirtualDisk| names(disk).iter().any(|name| name == FREEZE_FILE);
    let (disk, file) = frozen();
    run(&disk, Source::Stream(Box::new(Cursor::new(b"no backup"))), &node(0)).expect_err("it is damaged");
    assert!(is_frozen(&disk));
    run(&disk, Source::File(file), &node(0)).expect("restored");
    assert!(!is_frozen(&disk));

    let (disk, file) = frozen();
    diverged(&disk, OLD_CLUSTER, 300);
    run(&disk, Source::File(file), &node(1)).expect("the state is replaced");
    assert!(is_frozen(&disk), "the node is still a member of the frozen cluster");
}

/// Creates a diverged node of `cluster` with a log and a snapshot up to `index`.
fn diverged(disk: &VirtualDisk, cluster: ClusterId, index: u64) {
    let disk = Disk::virtual_(disk.clone());
    let (mut log, _) = Wal::open(&disk, Path::new("/new"), wal::Options::new(NodeId(1), 1)).expect("a new log");
    let identity =
        ClusterIdentity { cluster, members: vec![Member { incarnation: log.meta().incarnation, ..member(1) }] };
    let voted = HardState { term: Term(9), vote: Some(NodeId(2)), ..HardState::default() };
    log.push(Some(voted), Some(&identity), &[]).and_then(|()| log.commit()).expect("it is stored");
    for name in [format!("snapshot-{index:016x}"), "DIVERGED".to_owned()] {
        disk.create(&Path::new("/new").join(name)).and_then(|file| file.sync()).expect("a file");
    }
    disk.sync_dir(Path::new("/new")).expect("durable");
}

#[test]
fn a_good_state_takes_the_place_of_a_diverged_one_and_the_vote_stays_c43() {
    let whole = VirtualDisk::new();
    let (old, file) = backup(&whole, 1);
    diverged(&whole, OLD_CLUSTER, 300);
    let (untouched, before) = (whole.duplicate(), whole.operations());
    let refused = directory(&whole).check_usable().expect_err("it differs");
    assert!(refused.to_string().contains("raftkv snapshot restore"), "{refused}");
    assert!(run(&whole, Source::File(file.clone()), &node(1)).expect("it is replaced").is_replaced_state());
    let operations = whole.operations() - before;
    assert!(operations > 8, "{operations} operations");
    for operation in 1..=operations {
        let disk = untouched.duplicate();
        disk.crash_at(operation);
        run(&disk, Source::File(file.clone()), &node(1)).expect_err("the disk is gone");
        let disk = disk.duplicate();
        disk.power_cut(operation);
        if directory(&disk).check_usable().is_err() {
            run(&disk, Source::File(file.clone()), &node(1)).expect("it is replaced after all");
        }
        assert_eq!(names(&disk).iter().filter(|name| name.starts_with("snapshot-")).count(), 1, "{:?}", names(&disk));
        directory(&disk).check_usable().expect("it is finished");
        let disk = Disk::virtual_(disk);
        let mut snapshots = Snapshots::open(&disk, Path::new("/new")).expect("a snapshot");
        let (_, restored) = snapshots.load_newest(Some(OLD_CLUSTER)).expect("a good one").expect("it is there");
        let options = wal::Options { snapshot: Some(restored.position), ..wal::Options::new(NodeId(1), 2) };
        let (log, found) = Wal::open(&disk, Path::new("/new"), options).expect("the log");
        assert_eq!((found.base.id.index, log.meta().hard_state.vote), (Index(305), Some(NodeId(2))));
        assert_eq!(state(&Store::restore(restored)), state(&old), "operation {operation}");
    }
}

#[test]
fn another_cluster_s_state_and_an_older_one_are_refused_c43() {
    for (cluster, index, code) in [(ClusterId(7), 300, "OTHER_CLUSTER"), (OLD_CLUSTER, 306, "TOO_OLD")] {
        let disk = VirtualDisk::new();
        let (_, file) = backup(&disk, 1);
        diverged(&disk, cluster, index);
        let before = names(&disk);
        let error = run(&disk, Source::File(file), &node(1)).expect_err("it does not fit");
        assert_eq!((error.code(), names(&disk)), ((code, 4), before));
    }
}

/// Reading a stream may take hours, and another restore must not remove its files meanwhile.
#[test]
fn the_directory_is_locked_while_a_stream_is_read_c42() {
    struct Stream {
        disk: VirtualDisk,
        file: PathBuf,
        bytes: Cursor<Vec<u8>>,
    }
    impl Read for Stream {
        fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
            let other = run(&self.disk, Source::File(self.file.clone()), &node(0)).expect_err("one at a time");
            assert!(matches!(other, RestoreError::InUse(_)), "{other}");
            self.bytes.read(out)
        }
    }
    let disk = VirtualDisk::new();
    let (old, file) = backup(&disk, 1);
    let bytes = Cursor::new(disk.contents(&file).expect("a file"));
    let stream = Stream { disk: disk.clone(), file, bytes };
    run(&disk, Source::Stream(Box::new(stream)), &node(0)).expect("it is restored");
    assert_eq!(state(&Store::restore(start(&disk, &node(0)).1)), state(&old));
}

#[test]
fn a_full_disk_leaves_nothing_and_says_so() {
    let disk = VirtualDisk::new();
    let (_, file) = backup(&disk, 1);
    for free in [0, 5_000, 20_000, 40_000] {
        disk.set_free_space(Some(free));
        let error = run(&disk, Source::File(file.clone()), &node(0)).expect_err("it does not fit");
        assert_eq!(error.code(), ("NO_SPACE", 8), "{error}");
        assert_eq!(names(&disk), Vec::<String>::new());
    }
}

#[test]
fn a_start_forms_what_was_restored_and_refuses_other_nodes_c42() {
    let disk = VirtualDisk::new();
    let (_, file) = backup(&disk, 1);
    let beginning = |members: &[Member]| {
        let backup = Backup::open(&Disk::virtual_(disk.clone()), &file).expect("a good one");
        backup.restore_point(members, Jump::Growing).identity
    };
    let (three, alone) = (beginning(&node(0).members), beginning(&node(0).members[..1]));
    let forms = |members: &[Member], beginning| formation(Path::new("/new"), members, beginning);
    let moved = |id| Member { client_address: "127.0.0.1:8400".to_owned(), ..member(id) };
    assert_eq!(forms(&node(0).members, &three).expect("the same"), three);
    assert_eq!(forms(&[moved(0), member(1), member(2)], &three).expect("with a warning"), three);
    // If `--peers` were omitted at the start or at the restore, the node would form a cluster by itself.
    for (members, beginning, named) in
        [(&[member(0)][..], &three, "nodes 0, 1, 2"), (&node(0).members, &alone, "node 0,")]
    {
        let refused = forms(members, beginning).expect_err("other nodes");
        assert!(refused.contains(named), "{refused}");
    }
    let own = forms(&[moved(0)], &alone).expect("a node alone may move");
    assert_eq!((own.cluster, own.members[0].client_address.as_str()), (alone.cluster, "127.0.0.1:8400"));
    assert_eq!(own.members[0].incarnation, alone.members[0].incarnation);
}

/// A directory that anyone can write, with the files `backup` and `truncated`.
fn directory_with_backups() -> tempfile::TempDir {
    let disk = VirtualDisk::new();
    let (_, file) = backup(&disk, 1);
    let bytes = disk.contents(&file).expect("a file");
    let place = tempfile::tempdir_in("/tmp").expect("a directory");
    let allow = |path: &Path, mode| std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode));
    for (name, bytes) in [("backup", &bytes[..]), ("truncated", &bytes[..bytes.len() - 1])] {
        let path = place.path().join(name);
        std::fs::write(&path, bytes).and_then(|()| allow(&path, 0o644)).expect("a copy");
    }
    allow(place.path(), 0o1777).expect("it is ours");
    place
}

/// Restores as a stream into `flat`, and as `etcdutl` does into `member`.
fn restore_both_layouts(file: &Path, flat: &Path, member: &Path) -> [Result<RestoredNode, RestoreError>; 2] {
    let stream = Source::Stream(Box::new(Cursor::new(std::fs::read(file).expect("a file"))));
    let at = |data| NewNode { data, ..node(0) };
    let nested = at(crate::layout::Layout::Member.node_dir(member));
    [
        restore(stream, &at(flat.to_owned()), RestoreArgs::default(), None, || Ok(9)),
        crate::layout::restore(file, member, nested, RestoreArgs::default(), || Ok(9)),
    ]
}

fn assert_owner_of_all(path: &Path, owner: (u32, u32)) {
    let found = std::fs::metadata(path).expect("it is there");
    assert_eq!((found.uid(), found.gid()), owner, "{}", path.display());
    for inner in std::fs::read_dir(path).into_iter().flatten() {
        assert_owner_of_all(&inner.expect("a file").path(), owner);
    }
}

/// Root restores into or below a directory of the server's user. Without the privilege to change owners, the test
/// passes trivially.
#[test]
fn restored_files_get_the_owner_of_their_directory_also_after_a_failed_attempt() {
    for attempts in [&["backup"][..], &["truncated", "backup"]] {
        let place = directory_with_backups();
        let home = place.path().join("home");
        std::fs::create_dir(&home).expect("a directory");
        let _ = std::os::unix::fs::chown(&home, Some(12_345), Some(12_346));
        let owner = std::fs::metadata(&home).map(|found| (found.uid(), found.gid())).expect("it is there");
        for (flat, member) in [("new/flat", "other/member-data"), ("", "etcd")] {
            for name in attempts {
                let results = restore_both_layouts(&place.path().join(name), &home.join(flat), &home.join(member));
                assert!(results.iter().all(|result| result.is_ok() == (*name == "backup")), "{results:?}");
                assert_owner_of_all(&home, owner);
            }
        }
    }
}

/// Without the privilege to change owners, the test passes trivially.
#[test]
fn other_files_in_the_directory_keep_their_owner() {
    let place = directory_with_backups();
    let at = |name| place.path().join(name);
    let owner_of = |name| std::fs::metadata(at(name)).expect("it is there").uid();
    std::fs::create_dir_all(at("home/lost+found")).expect("a directory");
    std::fs::write(at("home/ca.key"), "secret").expect("a file");
    let _ = std::os::unix::fs::chown(at("home"), Some(12_345), None);
    let results = restore_both_layouts(&at("backup"), &at("home"), &at("etcd"));
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(["home/meta-a", "home/LOCK"].map(owner_of), [owner_of("home"); 2]);
    assert_eq!(["home/ca.key", "home/lost+found"].map(owner_of), [owner_of("backup"); 2]);
}

/// A pod's user restores onto a volume that belongs to root. Without the privilege to become that user, the test
/// passes trivially.
#[test]
fn a_user_who_cannot_give_files_away_restores_into_a_directory_of_another() {
    let place = directory_with_backups();
    let at = |name| place.path().join(name);
    let as_user = || {
        // The system call changes only this thread.
        let _ = rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(12_345));
        restore_both_layouts(&at("backup"), &at("flat"), &at("etcd"))
    };
    let results = std::thread::scope(|scope| scope.spawn(as_user).join()).expect("no panic");
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

#[test]
fn a_backup_that_only_root_may_read_is_restored_by_root() {
    let source = io::Error::from(io::ErrorKind::PermissionDenied);
    let error = RestoreError::Snapshot(SnapshotError::Disk(Failed::to("open", Path::new("backup.snap"))(source)));
    assert!(error.hint().starts_with("restore it as root"), "{}", error.hint());
    assert_eq!(error.code(), ("LOCAL", 1));
}
