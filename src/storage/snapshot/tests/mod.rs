//! Snapshot tests on a virtual disk: concurrent writes, chunked transfers, crashes at every operation, and damage.

mod crash;
mod damage;
mod past;
mod reuse;
mod transfer;

use std::collections::BTreeMap;
use std::path::Path;

use base::disk::{Failed, VirtualDisk};
use kv::sessions::Origin;
use kv::{Contents, Item, Reader, Store};
use protocol::command::Command;
use protocol::format::{ClusterIdentity, Member};
use protocol::{Chain, ClusterId, EntryId, Incarnation, LogTime, NodeId, Position, Sequence, SessionId, Term};

use super::*;

const CLUSTER: ClusterId = ClusterId(0xC1);
const TAKER: Taker = Taker { node: NodeId(1), incarnation: Incarnation(0x11) };

/// A key's value, revision, create revision and version.
type Value = (Vec<u8>, u64, u64, u64);
type State = BTreeMap<Vec<u8>, Value>;

/// A store, and a virtual disk for its snapshots.
struct Rig {
    disk: VirtualDisk,
    store: Store,
    reader: Reader,
}

fn dir() -> &'static Path {
    Path::new("/data")
}

fn identity() -> ClusterIdentity {
    let member = |id: u32| Member {
        id: NodeId(id),
        incarnation: Incarnation(0x10 + u64::from(id)),
        client_address: format!("node-{id}:7400"),
        peer_address: format!("node-{id}:7401"),
    };
    ClusterIdentity { cluster: CLUSTER, members: (0..3).map(member).collect() }
}

fn position(index: Index) -> Position {
    Position {
        id: EntryId { term: Term(1 + index.0 / 100), index },
        chain: Chain(index.0.wrapping_mul(0x9E37_79B9_7F4A_7C15)),
        log_time: LogTime(1_700_000_000_000 + index.0),
    }
}

impl Rig {
    fn new() -> Self {
        Self::on(VirtualDisk::new())
    }

    fn on(disk: VirtualDisk) -> Self {
        let store = Store::new();
        let reader = store.reader();
        let mut rig = Self { disk, store, reader };
        (0..3).for_each(|_| rig.write(Command::OpenSession));
        rig
    }

    fn open(&self) -> Result<Snapshots, SnapshotError> {
        Snapshots::open(&Disk::virtual_(self.disk.clone()), dir())
    }

    fn write(&mut self, command: Command<'_>) {
        let revision = self.store.applied().next();
        let session = if revision.0 > 3 { SessionId(1 + revision.0 % 3) } else { SessionId(0) };
        let origin = Origin { session, sequence: Sequence(revision.0), log_time: LogTime(5), ..Origin::default() };
        append(&mut self.store, origin, &command);
    }

    /// Writes `keys` keys with values of `value_bytes` bytes, each at a new revision.
    fn fill(&mut self, keys: u32, value_bytes: usize) {
        for key in 0..keys {
            let value = vec![self.store.applied().0 as u8; value_bytes];
            self.write(Command::Update { key: &key.to_be_bytes(), value: &value });
        }
    }

    fn state(&mut self) -> State {
        self.reader.pin().range(b"", None).map(owned).collect()
    }

    fn contents(&self) -> Contents {
        let (position, sessions) = (position(self.store.applied()), self.store.capture_sessions());
        Contents {
            position,
            identity: identity(),
            configuration: None,
            sessions,
            features: self.store.features(),
            stamps: self.store.capture_stamps(),
            users: Default::default(),
        }
    }

    fn begin(&mut self, snapshots: &Snapshots) -> Result<IncrementalWriter, SnapshotError> {
        let view = self.store.open_snapshot_view(7).expect("there is a place");
        IncrementalWriter::begin(snapshots, TAKER, self.contents(), view)
    }

    /// Takes a whole snapshot, without writes between the steps.
    fn take(&mut self, snapshots: &mut Snapshots) -> Result<Summary, SnapshotError> {
        let mut taking = self.begin(snapshots)?;
        let result = loop {
            match taking.step(snapshots, &mut self.reader) {
                Ok(Progress::More) => {}
                Ok(Progress::Done(summary)) => break Ok(summary),
                Ok(Progress::Abandoned) => panic!("nobody writes"),
                Err(error) => break Err(error),
            }
        };
        assert!(self.store.close_view(taking.view()));
        result
    }
}

/// An item as an entry of a [`State`].
fn owned(Item { key, versioned }: Item<'_>) -> (Vec<u8>, Value) {
    (key.to_vec(), (versioned.value.to_vec(), versioned.revision.0, versioned.create_revision.0, versioned.version))
}

/// The state that a loaded snapshot holds.
fn state_of(restored: Restored) -> State {
    Store::restore(restored).reader().pin().range(b"", None).map(owned).collect()
}

fn names(disk: &VirtualDisk) -> Vec<String> {
    let names = Disk::virtual_(disk.clone()).list(dir()).expect("the disk works");
    names.into_iter().map(|name| name.into_os_string().into_string().expect("ours")).collect()
}

#[test]
fn a_snapshot_loads_as_it_was_taken() {
    let mut rig = Rig::new();
    let mut snapshots = rig.open().expect("an empty directory");
    assert_eq!(snapshots.newest(), None);
    assert!(snapshots.load_newest(Some(CLUSTER)).expect("nothing").is_none());
    rig.fill(1_000, 50); // more results than a session keeps
    rig.write(Command::Update { key: b"", value: b"" });
    rig.write(Command::Update { key: b"large", value: &[3; base::limits::STORED_VALUE_BYTES_MAX] });
    rig.write(Command::Remove { key: &5u32.to_be_bytes() });
    let (state, contents) = (rig.state(), rig.contents());
    let summary = rig.take(&mut snapshots).expect("the disk works");
    assert_eq!((summary.cluster, summary.position), (CLUSTER, contents.position));
    assert_eq!((summary.keys, summary.sessions), (1_001, 3));
    assert_eq!(names(&rig.disk), [format!("snapshot-{:016x}", contents.position.id.index.0)]);
    rig.disk.power_cut(1);
    let mut snapshots = rig.open().expect("it was durable");
    assert_eq!(snapshots.newest(), Some(summary));
    let (loaded, restored) = snapshots.load_newest(Some(CLUSTER)).expect("good").expect("one");
    assert_eq!(loaded, summary);
    assert_eq!((restored.position, &restored.identity), (contents.position, &identity()));
    assert_eq!(restored.built.sessions().capture(), contents.sessions);
    assert_eq!(restored.built.applied(), contents.position.id.index);
    assert_eq!(state_of(restored), state);
}

#[test]
fn a_snapshot_that_is_too_large_loads_without_its_history_or_names_what_it_needs_c99() {
    use base::limits::memory::Budgets;
    use protocol::history::HistoryAction;
    let mut rig = Rig::new();
    rig.write(Command::History(HistoryAction::On));
    (0..5).for_each(|round| rig.fill(100, 10_000 + round));
    let mut snapshots = rig.open().expect("an empty directory");
    rig.take(&mut snapshots).expect("the disk works");
    let within = |store| Budgets { memory: 16 << 20, store, margin: 0, ..Budgets::UNLIMITED };
    let load = |store| rig.open().expect("it opens").within(within(store)).load_newest(Some(CLUSTER));
    let [whole, mut shed] =
        [9 << 20, 4 << 20].map(|store| Store::restore(load(store).expect("it fits").expect("one").1));
    let error = load(900 << 10).err().expect("the keys do not fit");
    assert!(error.to_string().contains("in its 16 MiB of memory: start it with at least 16 MiB more"), "{error}");
    assert_eq!((error.exit_code(), names(&rig.disk).len()), (base::exit::REFUSED, 1));

    assert!(!whole.has_shed_history() && shed.has_shed_history() && shed.history_size().changes == 1);
    let trim = Command::History(HistoryAction::Trim(shed.history_bounds().expect("it is on").compacted));
    for store in [&mut shed, &mut rig.store] {
        store.execute(store.applied().next(), Default::default(), &trim);
    }
    assert_eq!((shed.has_shed_history(), shed.digest()), (false, rig.store.digest()));
}

#[test]
fn omitted_values_do_not_take_a_load_far_beyond_its_memory_c99() {
    let mut rig = Rig::new();
    rig.store.reach_level(Index(1), protocol::configuration::RECORDED_LEVEL);
    rig.write(Command::History(protocol::history::HistoryAction::On));
    rig.fill(100, 200_000);
    let mut snapshots = rig.open().expect("an empty directory");
    rig.take(&mut snapshots).expect("the disk works");
    let mut reader = reader::SnapshotReader::open(&Disk::virtual_(rig.disk.clone()), dir().join(&names(&rig.disk)[0]))
        .expect("it opens");
    let mut state = loader::PartialState::default();
    while state.bytes() <= 4 << 20 {
        state.add(reader.next().expect("it is whole"), 4 << 20);
    }
    assert!(state.bytes() < 7 << 20, "{} bytes", state.bytes());
}

#[test]
fn a_foreign_state_keeps_more_leases_than_level_6_allows() {
    let leases = kv::limits::named_leases_max(protocol::history::HISTORY_LEVEL) as u64 + 1;
    let state = ForeignState { leases: (1..=leases).map(|name| (name, 60_000)).collect(), ..ForeignState::default() };
    let rig = Rig::new();
    rig.open().expect("an empty directory");
    assert_eq!(
        state.write(&Disk::virtual_(rig.disk.clone()), &dir().join("backup")).expect("the disk works").sessions,
        leases
    );
}

#[test]
fn a_snapshot_is_taken_verified_and_loaded_on_a_real_disk() {
    let home = tempfile::tempdir().expect("a place for files");
    let open = || Snapshots::open(&Disk::real(), home.path()).expect("the directory opens");
    let mut rig = Rig::new();
    rig.fill(20_000, 256);
    let taken = rig.take(&mut open()).expect("the disk works");
    let report = verify(&open().path_of(taken.position.id.index)).expect("good");
    assert_eq!(report.json()["keys"], 20_000);
    let (loaded, restored) = open().load_newest(Some(CLUSTER)).expect("good").expect("one");
    assert_eq!((loaded, taken.keys), (taken, 20_000));
    assert!(state_of(restored) == rig.state());
}

/// An empty store has a valid snapshot too.
#[test]
fn an_empty_state_is_taken_and_loaded() {
    let mut rig = Rig::new();
    let mut snapshots = rig.open().expect("an empty directory");
    let summary = rig.take(&mut snapshots).expect("the disk works");
    assert_eq!(summary.keys, 0);
    let (_, restored) = snapshots.load_newest(None).expect("good").expect("one");
    assert_eq!(state_of(restored), State::new());
}

/// Between any two steps, keys are overwritten, removed and created, and every session gets new results. The file must still hold the keys and
/// sessions as of the view's revision.
#[test]
fn a_snapshot_taken_during_writes_holds_the_state_at_its_revision_c22() {
    let mut rig = Rig::new();
    let mut snapshots = rig.open().expect("an empty directory");
    rig.fill(3_000, 30);
    for round in 0..3 {
        let (state, contents) = (rig.state(), rig.contents());
        let mut taking = rig.begin(&snapshots).expect("the disk works");
        let mut steps = 0;
        let summary = loop {
            steps += 1;
            for number in 0..500u32 {
                let key = (number * 7 + steps * 131 + round) % 4_000;
                match number % 3 {
                    0 => rig.write(Command::Remove { key: &key.to_be_bytes() }),
                    _ => rig.write(Command::Update { key: &key.to_be_bytes(), value: &[steps as u8; 40] }),
                }
            }
            match taking.step(&mut snapshots, &mut rig.reader).expect("the disk works") {
                Progress::More => {}
                Progress::Done(summary) => break summary,
                Progress::Abandoned => panic!("little is held back"),
            }
        };
        rig.store.close_view(taking.view());
        assert!(steps > 10, "{steps} steps");
        assert_eq!((summary.position, summary.keys), (contents.position, state.len() as u64));
        assert_ne!(rig.state(), state);
        let now = rig.store.capture_sessions();
        assert!(now.iter().zip(contents.sessions.iter()).all(|(now, captured)| now != captured));
        let (_, restored) = snapshots.load_newest(Some(CLUSTER)).expect("good").expect("one");
        assert_eq!(restored.built.sessions().capture(), contents.sessions);
        assert_eq!(state_of(restored), state);
    }
    assert_eq!(snapshots.kept().count(), 3);
    assert_eq!(snapshots.prune(2).expect("the disk works"), 1);
    assert_eq!((snapshots.kept().count(), names(&rig.disk).len()), (2, 2));
    assert_eq!(snapshots.prune(2).expect("nothing to do"), 0);
}

#[test]
fn a_view_that_is_gone_abandons_the_snapshot() {
    let mut rig = Rig::new();
    let mut snapshots = rig.open().expect("an empty directory");
    rig.fill(2_000, 10);
    let mut taking = rig.begin(&snapshots).expect("the disk works");
    assert_eq!(taking.step(&mut snapshots, &mut rig.reader).expect("the disk works"), Progress::More);
    assert_eq!(names(&rig.disk).len(), 1);
    rig.store.close_view(taking.view());
    assert_eq!(taking.step(&mut snapshots, &mut rig.reader).expect("no error"), Progress::Abandoned);
    assert_eq!(names(&rig.disk), Vec::<String>::new(), "nothing is left");
    assert_eq!(taking.step(&mut snapshots, &mut rig.reader).expect("no error"), Progress::Abandoned);
    // A dropped `IncrementalWriter` leaves its file, which does not block the next snapshot.
    let taking = rig.begin(&snapshots).expect("the first place may still be in use");
    let view = taking.view();
    drop(taking);
    assert_eq!(names(&rig.disk).len(), 1);
    rig.store.close_view(view);
    rig.take(&mut snapshots).expect("it is replaced");
    rig.fill(1, 1);
    let left_over = rig.begin(&snapshots);
    drop(left_over);
    assert_eq!(names(&rig.disk).len(), 2);
    rig.open().expect("a start");
    assert_eq!(names(&rig.disk).len(), 1, "a start removes it");
}

/// If the disk fills at any point, the error says so, no file is left, and the next snapshot can be taken.
#[test]
fn no_space_abandons_the_snapshot_cleanly() {
    let mut rig = Rig::new();
    rig.fill(700, 100);
    let mut snapshots = rig.open().expect("an empty directory");
    let whole = rig.take(&mut snapshots).expect("the disk works");
    snapshots.prune(0).expect("the disk works");
    for free in (0..whole.bytes).step_by(9_999).chain([whole.bytes - 1]) {
        rig.disk.set_free_space(Some(free));
        let error = rig.take(&mut snapshots).expect_err("it does not fit");
        assert!(error.is_no_space(), "{error}");
        assert_eq!(names(&rig.disk), Vec::<String>::new());
        assert_eq!(snapshots.newest(), None);
    }
    rig.disk.set_free_space(Some(whole.bytes));
    assert_eq!(rig.take(&mut snapshots).expect("it fits").keys, 700);
}

/// T-104: the file system turns read-only before or during a snapshot. The snapshot fails, and the previous snapshot stays the newest. The
/// partial file is removed when the node restarts.
#[test]
fn a_read_only_file_system_takes_no_snapshot_t104() {
    let mut rig = Rig::new();
    rig.fill(700, 100);
    let mut snapshots = rig.open().expect("an empty directory");
    let whole = rig.take(&mut snapshots).expect("the disk works");
    rig.fill(700, 100);
    rig.disk.set_read_only(true);
    let view = rig.store.open_snapshot_view(7).expect("there is a place");
    let error = IncrementalWriter::begin(&snapshots, TAKER, rig.contents(), view).expect_err("no file can be made");
    assert!(matches!(error, SnapshotError::Disk(Failed { operation: "create", .. })), "{error}");
    rig.store.close_view(view);
    rig.disk.set_read_only(false);
    let mut taking = rig.begin(&snapshots).expect("the disk works");
    rig.disk.set_read_only(true);
    let error = taking.step(&mut snapshots, &mut rig.reader).expect_err("nothing can be written");
    assert!(matches!(error, SnapshotError::Disk(_)), "{error}");
    drop(taking);
    assert_eq!((names(&rig.disk).len(), snapshots.newest()), (2, Some(whole)));
    rig.disk.set_read_only(false);
    let snapshots = rig.open().expect("a start");
    assert_eq!((names(&rig.disk).len(), snapshots.newest()), (1, Some(whole)));
}

/// C-6: a sync that failed is not retried on the same file.
#[test]
fn a_failed_sync_or_write_gives_the_file_up() {
    let mut rig = Rig::new();
    rig.fill(3_000, 1_000);
    let mut snapshots = rig.open().expect("an empty directory");
    let before = snapshots.disk.counters();
    rig.take(&mut snapshots).expect("the disk works");
    let after = snapshots.disk.counters();
    let (syncs, writes) = (after.syncs - before.syncs, after.writes - before.writes);
    assert!(syncs >= 4, "some on the way, the last one of the file, the directory's: {syncs}");
    snapshots.prune(0).expect("the disk works");
    for nth in 1..=syncs {
        rig.disk.fail_sync(nth);
        let error = rig.take(&mut snapshots).expect_err("it failed");
        assert!(matches!(&error, SnapshotError::Disk(Failed { operation: "sync", .. })), "{error}");
        assert_eq!((names(&rig.disk), snapshots.newest()), (Vec::new(), None));
    }
    for nth in 1..=writes {
        rig.disk.fail_write(nth);
        let error = rig.take(&mut snapshots).expect_err("it failed");
        assert!(matches!(&error, SnapshotError::Disk(Failed { operation: "write", .. })), "{error}");
        assert_eq!((names(&rig.disk), snapshots.newest()), (Vec::new(), None));
    }
    rig.take(&mut snapshots).expect("the disk works");
}

/// Executes and publishes an entry at the next revision.
fn append(store: &mut Store, origin: Origin, command: &Command<'_>) {
    let revision = store.applied().next();
    store.execute(revision, origin, command);
    store.publish(revision);
}
