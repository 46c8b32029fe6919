use std::path::Path;

use base::disk::{Disk, VirtualDisk};
use base::metrics::Metrics;
use kv::snapshot::Header;
use kv::{Contents, Store};
use protocol::command::Command;
use protocol::disk::MemberVolume;
use protocol::format::{ClusterIdentity, Member};
use protocol::log_fetch::{LogFetch, LogPage};
use protocol::request::ViewId;
use protocol::snapshot::{Fetch, Transfer};
use protocol::{Chain, ClusterId, EntryId, Incarnation, NodeId, Position, Term};
use storage::snapshot::{self, Snapshots, Taker};
use storage::wal::Options;

use super::*;
use crate::node::snapshot_worker::SnapshotOptions;
use crate::replica::TakeSnapshot;

const DIR: &str = "/data";
const SIZES: Sizes = Sizes { segment: 4_096, snapshot_log: 4_096, log_reserve: 4_096 };
const PART: &str = "/data/snapshot-0000000000000009-fffff-1.receiving";

/// An idle node that has a snapshot of each given size.
struct Rig {
    disk: VirtualDisk,
    keeper: SpaceKeeper,
    worker: SnapshotWorker,
    store: Store,
    now: Time,
}

impl Rig {
    fn new(value_bytes: &[usize]) -> Rig {
        let disk = VirtualDisk::new();
        let files = Disk::virtual_(disk.clone());
        let dir = Path::new(DIR);
        let (wal, _) = Wal::open(&files, dir, Options::new(NodeId(0), 7)).expect("a new directory");
        let taker = Taker { node: NodeId(0), incarnation: Incarnation(1) };
        let mut store = Store::new();
        for (index, bytes) in (1..).map(Index).zip(value_bytes) {
            store.apply(index, &Command::Update { key: b"key", value: &vec![7; *bytes] });
            store.publish(index);
            let path = dir.join(format!("snapshot-{:016x}", index.0));
            snapshot::write(&files, &path, &header(taker, &store), &store).expect("there is space");
        }
        let space = Space::open(&files, dir).expect("a good disk");
        let snapshots = Snapshots::open(&space.for_snapshots(), dir).expect("a good disk");
        let options = SnapshotOptions { taker, bytes_per_second: None, chunk_bytes: 4_096 };
        let worker = SnapshotWorker::new(snapshots, store.reader(), options, Metrics::default().recorder());
        Rig { disk, keeper: SpaceKeeper::new(space, SIZES, &wal), worker, store, now: Time(0) }
    }

    /// Forgets the needs of others, as a new process would.
    fn restart(&mut self) {
        self.keeper.is_new = true;
        self.keeper.record = SpaceRecord::open(Disk::virtual_(self.disk.clone()), Path::new(DIR));
        self.worker.server = Default::default();
        self.worker.shared.inputs.clear();
    }

    /// Runs the keeper for a while. Returns the number of read-backs that it has begun.
    fn run(&mut self) -> usize {
        let mut begun = 0;
        for _ in 0..100 {
            let was_reading = self.keeper.reading_back().is_some();
            self.now = self.keeper.turn(self.now, StateSize::default(), &mut self.worker).0;
            self.keeper.record_needs(self.now, Some(Vec::new()), &self.worker);
            begun += usize::from(!was_reading && self.keeper.reading_back().is_some());
        }
        begun
    }

    /// Replaces the value, and begins a snapshot. Returns its view.
    fn begin_snapshot(&mut self, value_bytes: usize) -> ViewId {
        let index = Index(self.store.applied().0 + 1);
        self.store.apply(index, &Command::Update { key: b"key", value: &vec![7; value_bytes] });
        self.store.publish(index);
        let Header { position, identity, configuration, features, users, .. } =
            header(self.worker.shared.taker, &self.store);
        let view = self.store.open_snapshot_view(7).expect("there is a place");
        let sessions = self.store.capture_sessions();
        let stamps = self.store.capture_stamps();
        let contents = Contents { position, identity, configuration, sessions, users, features, stamps };
        self.worker.writer.begin(TakeSnapshot { contents, view, is_copy: false }, &mut self.worker.shared);
        view
    }

    /// Replaces the value, and takes a snapshot while another process takes every free block. Each step has a check.
    fn take_on_full_disk(&mut self, value_bytes: usize) {
        let view = self.begin_snapshot(value_bytes);
        while self.worker.writer.bytes().is_some() {
            self.now += BUSY_POLL;
            self.keeper.turn(self.now, StateSize::default(), &mut self.worker);
            self.disk.set_free_space(Some(0));
            self.worker.step(self.now);
            self.disk.set_free_space(Some(0));
        }
        assert!(matches!(self.worker.shared.inputs.last(), Some(Input::SnapshotTaken(Ok(_)))));
        assert!(self.store.close_view(view));
    }
}

fn header(Taker { node, incarnation }: Taker, store: &Store) -> Header {
    let member = Member { id: node, incarnation, client_address: "a:7400".into(), peer_address: "a:7401".into() };
    Header {
        node,
        incarnation,
        boot: 7,
        position: Position { id: EntryId { term: Term(1), index: store.applied() }, ..Position::default() },
        identity: ClusterIdentity { cluster: ClusterId(1), members: vec![member] },
        configuration: None,
        features: store.features(),
        users: store.users().clone(),
    }
}

#[test]
fn a_failed_removal_is_repeated_without_another_read_back_c41b() {
    let mut rig = Rig::new(&[100_000, 10]);
    rig.disk.set_read_only(true);
    assert_eq!(rig.run(), 1);
    assert!(rig.keeper.failure().is_some_and(|why| why.contains("snapshot-0000000000000001")));
    rig.disk.set_read_only(false);
    assert_eq!(rig.run(), 0);
    assert_eq!((rig.keeper.failure(), rig.worker.shared.snapshots.kept().count()), (None, 1));
}

/// Counterexample: the snapshot goes on right after the read-back, and finds the disk full before the files are gone.
#[test]
fn a_snapshot_waits_a_while_for_the_deletion_of_the_fallback_c41b() {
    let mut rig = Rig::new(&[100_000, 10]);
    rig.disk.set_free_space(Some(0));
    rig.disk.set_read_only(true);
    while rig.keeper.verified == Index(0) {
        rig.keeper.turn(rig.now, StateSize::default(), &mut rig.worker);
    }
    assert!(rig.worker.shared.is_yielding);
    rig.run();
    assert!(!rig.worker.shared.is_yielding, "files that stay must not hold a snapshot up for ever");
}

#[test]
fn the_file_of_an_interrupted_fetch_counts_as_space_and_yields_c41b() {
    let mut rig = Rig::new(&[20_000]);
    let part = Disk::virtual_(rig.disk.clone()).create(Path::new(PART));
    part.and_then(|file| file.allocate(100_000)).expect("there is space");
    rig.run();
    assert_eq!(rig.keeper.report().reserved, SIZES.log_reserve, "the next snapshot needs no reserve");
    assert!(rig.disk.contents(Path::new(PART)).is_some(), "a later fetch may resume it");
    rig.disk.set_free_space(Some(0));
    rig.run();
    assert!(rig.disk.contents(Path::new(PART)).is_none());
    assert_eq!(rig.keeper.report().plan.capacity, Capacity::Enough);
}

#[test]
fn the_limit_of_a_node_that_has_not_measured_its_state_covers_its_snapshot_c41d() {
    let mut rig = Rig::new(&[20_000]);
    rig.disk.set_free_space(Some(30_000));
    rig.run();
    let limit = rig.keeper.limits.snapshot_bytes_max_now.expect("space is short");
    assert!(limit >= 20_000, "the whole snapshot counts as keys, but the limit is {limit}");
}

/// Counterexample: a node restarts on a full disk, and shrinks its reserve to the state before the replay. Another
/// process takes the blocks, and the log can never be compacted again.
#[test]
fn the_snapshot_reserve_stays_while_the_log_is_replayed_c41b() {
    let mut rig = Rig::new(&[]);
    let reserves = [(4_096, false), (64, true), (64, false)].map(|(snapshot_bytes, is_replaying)| {
        rig.now += POLL;
        rig.keeper.turn(rig.now, StateSize { snapshot_bytes, is_replaying, ..StateSize::default() }, &mut rig.worker);
        rig.keeper.space.snapshot_reserve()
    });
    assert_eq!(reserves, [4_096, 4_096, 64]);
}

/// Counterexample: the history is compacted during a snapshot. The log gets the space that the snapshot still needs.
#[test]
fn a_snapshot_in_progress_keeps_the_space_of_the_state_that_it_began_with_c41b() {
    let mut rig = Rig::new(&[]);
    rig.begin_snapshot(50_000);
    let state = StateSize { snapshot_bytes: 1_000, taking_bytes: 50_000, ..StateSize::default() };
    rig.keeper.turn(rig.now, state, &mut rig.worker);
    assert!(rig.keeper.report().plan.snapshot_reserve >= 49_000, "{:?}", rig.keeper.report());
}

#[test]
fn the_log_is_held_for_an_archiver_that_has_left_until_the_space_is_needed_c41b() {
    let mut rig = Rig::new(&[20_000, 20_000]);
    let server = &mut rig.worker.server;
    let mut connection = server.open(rig.now, None, &mut Vec::new());
    let fetch = LogFetch { after: Index(2), unstored: 1, holder: 7, ..LogFetch::default() };
    let page = LogPage { previous: Some(Chain(1)), ..LogPage::default() };
    server.answer_log(rig.now, &mut connection, &fetch, || Ok(page), &mut Vec::new());
    server.close(connection);
    let mut held = |free, verified| {
        rig.disk.set_free_space(Some(free));
        rig.keeper.verified = Index(verified);
        rig.keeper.check(rig.now, StateSize { snapshot_bytes: 64, ..StateSize::default() }, &mut rig.worker);
        rig.keeper.limits.retention.archived
    };
    assert_eq!([held(1_000_000, 0), held(1_000_000, 2), held(0, 2)], [Some(Index(1)), Some(Index(1)), None]);
}

/// Counterexample: the nodes restart one by one while the location is down, and each compacts its log at once.
#[test]
fn the_log_is_held_after_a_restart_until_the_archiver_can_have_reconnected_c190() {
    let mut rig = Rig::new(&[20_000]);
    rig.run();
    let fetch = LogFetch { after: Index(1), holder: 7, ..LogFetch::default() };
    rig.worker.server.holds.renew(rig.now, &fetch, &LogPage::default());
    rig.keeper.record_needs(rig.now, Some(Vec::new()), &rig.worker);
    let held_at_starts = [(); 2].map(|()| {
        rig.restart();
        rig.keeper.check(rig.now, StateSize::default(), &mut rig.worker);
        let held = rig.keeper.limits.retention.archived;
        rig.run();
        held
    });
    assert_eq!(held_at_starts, [Some(Index(0)), None]);
}

#[test]
fn the_time_of_a_snapshot_counts_until_the_next_one_has_ended_c41c() {
    let mut rig = Rig::new(&[]);
    let seconds_after = |rig: &mut Rig, ms| {
        rig.now += Span::millis(ms);
        rig.keeper.turn(rig.now, StateSize::default(), &mut rig.worker);
        rig.keeper.usage.snapshot_seconds
    };
    for (takes_ms, expected) in [(9_000, [0, 9, 9, 9]), (5_000, [9, 9, 5, 5])] {
        let view = rig.begin_snapshot(100);
        let during = [0, takes_ms].map(|ms| seconds_after(&mut rig, ms));
        while rig.worker.writer.bytes().is_some() {
            rig.now += Span::millis(1);
            rig.worker.step(rig.now);
        }
        assert!(rig.store.close_view(view));
        assert_eq!([during, [0, 60_000].map(|ms| seconds_after(&mut rig, ms))].concat(), expected);
    }
}

/// Counterexample: the others restart while a small member is down. The history outgrows it, and it cannot return.
#[test]
fn the_volumes_of_the_other_members_outlast_a_restart_c41d() {
    let mut rig = Rig::new(&[]);
    let volumes = [(1, 815), (2, 4_711)].map(|(node, snapshot_max)| MemberVolume {
        node: NodeId(node),
        incarnation: Incarnation(u64::MAX),
        starts: 3,
        snapshot_max,
    });
    let remembered_at_starts = [Some(volumes.to_vec()), None, Some(Vec::new()), None].map(|published| {
        rig.restart();
        rig.keeper.check(rig.now, StateSize::default(), &mut rig.worker);
        rig.keeper.record_needs(rig.now, published, &rig.worker);
        rig.worker.shared.inputs.drain(..).find_map(|input| match input {
            Input::VolumesRemembered(found) => Some(found),
            _ => None,
        })
    });
    assert_eq!(remembered_at_starts, [&[], &volumes[..], &volumes, &[]].map(|found| Some(found.to_vec())));
}

#[test]
fn a_volume_that_shrinks_for_other_files_keeps_its_reported_size_c41d() {
    let mut rig = Rig::new(&[20_000]);
    rig.keeper.snapshot_max = 0;
    let reported = [10_000_000, 100_000].map(|free| {
        rig.disk.set_free_space(Some(free));
        rig.run();
        rig.keeper.limits.snapshot_bytes_max.expect("the volume has a size")
    });
    assert!(reported[0] > 3_000_000 && reported[1] == reported[0], "{reported:?}");
}

/// The keeper has no turn between the end of one snapshot and the request for the next.
#[test]
fn a_snapshot_right_after_another_gets_the_space_of_the_older_one_c41b() {
    let mut rig = Rig::new(&[20_000, 20_000]);
    rig.run();
    rig.disk.set_free_space(Some(0));
    for value_bytes in [19_000, 18_000, 17_000] {
        let space = rig.keeper.space_for_snapshot(rig.now, StateSize::default(), &mut rig.worker);
        assert!(space >= value_bytes as u64, "{space} bytes for a value of {value_bytes}");
        rig.take_on_full_disk(value_bytes);
    }
}

#[test]
fn a_backup_that_may_resume_gives_up_its_file_if_the_disk_fills_during_the_read_back_c41b() {
    let mut rig = Rig::new(&[100_000, 10]);
    let mut request = Vec::new();
    let mut output = Vec::new();
    let last = EntryId { term: Term(1), index: Index(1) };
    Transfer::Fetch(Fetch { last, chain: Chain(0), offset: 0, bytes_max: 100 }).encode(&mut request);
    let (frame, _) = protocol::split(&request, request.len()).expect("it is intact").expect("it is whole");
    let SnapshotWorker { server, shared, .. } = &mut rig.worker;
    let mut connection = server.open(rig.now, None, &mut output);
    server.answer(rig.now, &mut connection, &frame, shared, &mut output).expect("a fetch");
    server.close(connection);

    rig.keeper.turn(rig.now, StateSize::default(), &mut rig.worker);
    assert!(rig.keeper.reading_back().is_some());
    rig.disk.set_free_space(Some(0));
    while rig.keeper.reading_back().is_some() {
        rig.keeper.turn(rig.now, StateSize::default(), &mut rig.worker);
    }
    let reserve = rig.disk.contents(Path::new("/data/reserve-snapshots")).expect("the older snapshot has become it");
    assert!(!reserve.is_empty());
}

/// Counterexample: another process fills the disk of an idle node, and one bad sector then loses every key.
#[test]
fn the_older_snapshot_stays_on_a_full_disk_until_the_log_takes_blocks_c41b() {
    let mut rig = Rig::new(&[21_000, 20_000]);
    rig.run();
    rig.disk.set_free_space(Some(0));
    rig.run();
    rig.restart();
    rig.run();
    assert_eq!(rig.worker.shared.snapshots.kept().count(), 2);
    assert!(!rig.keeper.limits.allows_copy);
    rig.keeper.space.log_reserve().resize(SIZES.log_reserve / 4 * 3).expect("shorter always works");
    rig.disk.set_free_space(Some(0));
    rig.run();
    assert_eq!(rig.worker.shared.snapshots.kept().count(), 1);
}

impl Rig {
    /// A node with plenty of space and two snapshots of 1 MB.
    fn with_plenty() -> Rig {
        let mut rig = Rig::new(&[1_000_000, 1_000_000]);
        rig.disk.set_free_space(Some(100_000_000));
        rig.run();
        rig
    }

    fn free(&self) -> u64 {
        Disk::virtual_(self.disk.clone()).free_space(Path::new(DIR)).expect("a good disk").bytes
    }

    /// Runs the keeper for a while. Returns the most bytes that one turn has freed.
    fn most_freed_at_once(&mut self, state: StateSize) -> u64 {
        let turn = |_| {
            let before = self.free();
            self.now = self.keeper.turn(self.now, state, &mut self.worker).0;
            self.free().saturating_sub(before)
        };
        (0..50).map(turn).fold(0, u64::max)
    }
}

#[test]
fn a_removed_snapshot_is_freed_in_pieces_c276() {
    let mut rig = Rig::with_plenty();
    let before = rig.free();
    rig.worker.shared.snapshots.prune(1).expect("a good disk");
    assert_eq!(rig.free(), before);
    assert_eq!(rig.most_freed_at_once(StateSize { snapshot_bytes: 64, ..StateSize::default() }), 256 << 10);
    assert!(rig.free() > before + 990_000);
}

#[test]
fn the_snapshot_reserve_shrinks_in_pieces_c276() {
    let mut rig = Rig::with_plenty();
    // The state has shrunk, so the older snapshot becomes a reserve that is far too large.
    assert_eq!(rig.most_freed_at_once(StateSize { snapshot_bytes: 64, ..StateSize::default() }), 256 << 10);
    assert_eq!((rig.worker.shared.snapshots.kept().count(), rig.keeper.space.snapshot_reserve()), (1, 64));
}

/// Counterexample: another process fills the disk, and the node refuses writes while it holds a removed snapshot.
#[test]
fn a_removed_snapshot_is_freed_before_a_short_disk_is_planned_c276() {
    let mut rig = Rig::with_plenty();
    rig.worker.shared.snapshots.prune(1).expect("a good disk");
    rig.disk.set_free_space(Some(100_000));
    rig.keeper.check(rig.now, StateSize::default(), &mut rig.worker);
    assert_eq!(rig.keeper.report().plan.capacity, Capacity::Enough);
}
