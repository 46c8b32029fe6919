//! Snapshot transfers between two nodes over loopback sockets, with virtual disks. The tests drive the event loops.

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;

use base::disk::{Disk, VirtualDisk};
use base::metrics::Metrics;
use client::admin::{FetchError, SnapshotFetch};
use engine::limits;
use engine::node::snapshot_fetcher::Wanted;
use engine::node::snapshot_worker::SnapshotOptions;
use engine::replica::FetchSnapshot;
use kv::{Contents, Store};
use protocol::command::Command;
use protocol::format::{ClusterIdentity, Hello, HelloReply, Purpose};
use protocol::snapshot::GoneReason;
use protocol::{Chain, ClusterId, EntryId, Incarnation, Index, LogTime, NodeId, Position, Term};
use storage::snapshot::{self, Progress, Snapshots, Summary, Taker};

use super::*;
use crate::net::peer::PeerConnection;
use crate::net::stream::Stream;

const CLUSTER: ClusterId = ClusterId(7);
const FROM: NodeId = NodeId(0);
/// A transfer rate high enough not to throttle the test files.
const FAST: u64 = 1 << 30;

/// The result of a fetch.
type Fetched = Result<(Box<Restored>, u64), String>;

/// A node that serves a snapshot, and an empty node that fetches it.
struct Rig {
    metrics: Metrics,
    store: Store,
    sender: SnapshotWorker,
    serving: Serving,
    receiver_disk: Disk,
    receiver: SnapshotWorker,
    fetching: Fetching,
    /// The polls of the sender and the receiver.
    polls: [Poll; 2],
    listener: TcpListener,
}

fn directory(disk: &Disk) -> Snapshots {
    Snapshots::open(disk, Path::new("/data")).expect("a directory")
}

/// Creates a snapshot worker for the directory `snapshots`.
fn worker(snapshots: Snapshots, store: &Store, metrics: &Metrics, bytes_per_second: u64) -> SnapshotWorker {
    let taker = Taker { node: FROM, incarnation: Incarnation(3) };
    let options = SnapshotOptions {
        taker,
        bytes_per_second: Some(bytes_per_second),
        chunk_bytes: limits::SNAPSHOT_CHUNK_BYTES_MAX,
    };
    SnapshotWorker::new(snapshots, store.reader(), options, metrics.recorder())
}

fn registry(poll: &Poll) -> mio::Registry {
    poll.registry().try_clone().expect("a registry")
}

/// Takes a snapshot of the current state of `store`.
fn take(store: &mut Store, snapshots: &mut Snapshots, boot: u64) -> Summary {
    let index = store.applied();
    let position = Position { id: EntryId { term: Term(2), index }, chain: Chain(index.0 * 3), log_time: LogTime(5) };
    let identity = ClusterIdentity { cluster: CLUSTER, members: Vec::new() };
    let view = store.open_snapshot_view(boot).expect("a free view");
    let contents = Contents {
        position,
        identity,
        configuration: None,
        sessions: Default::default(),
        features: Default::default(),
        stamps: Default::default(),
        users: Default::default(),
    };
    let taker = Taker { node: FROM, incarnation: Incarnation(3) };
    let mut reader = store.reader();
    let mut taking = snapshot::IncrementalWriter::begin(snapshots, taker, contents, view).expect("a file");
    loop {
        match taking.step(snapshots, &mut reader).expect("a good disk") {
            Progress::Done(summary) => {
                assert!(store.close_view(view));
                return summary;
            }
            Progress::More => {}
            Progress::Abandoned => panic!("the view is open"),
        }
    }
}

fn write(store: &mut Store, keys: std::ops::Range<u64>) {
    for number in keys {
        let value = vec![b'v'; 4000];
        let key = format!("key-{number:06}");
        let revision = store.applied().next();
        store.apply(revision, &Command::Update { key: key.as_bytes(), value: &value });
        store.publish(revision);
    }
}

impl Rig {
    /// Creates a rig whose snapshot has about two megabytes.
    fn new() -> Rig {
        let (metrics, mut store) = (Metrics::default(), Store::new());
        write(&mut store, 0..500);
        let mut files = directory(&Disk::virtual_(VirtualDisk::new()));
        take(&mut store, &mut files, 1);
        let receiver_disk = Disk::virtual_(VirtualDisk::new());
        let polls = [Poll::new(), Poll::new()].map(|poll| poll.expect("a poll"));
        Rig {
            sender: worker(files, &store, &metrics, FAST),
            serving: Serving::new(registry(&polls[0])).expect("no listener"),
            receiver: worker(directory(&receiver_disk), &store, &metrics, FAST),
            fetching: Fetching::new(registry(&polls[1]), None),
            listener: TcpListener::bind("127.0.0.1:0").expect("a free port"),
            metrics,
            store,
            receiver_disk,
            polls,
        }
    }

    fn offer(&self) -> FetchSnapshot {
        let newest = self.newest();
        let (last, chain) = (newest.position.id, newest.position.chain);
        FetchSnapshot { from: FROM, address: String::new(), last, chain, bytes: newest.bytes, settled: Arc::default() }
    }

    /// Returns the sender's newest snapshot.
    fn newest(&self) -> Summary {
        self.sender.shared.snapshots.newest().expect("one was taken")
    }

    /// Fetches over one connection and returns the result. Stops early and returns `None` once `bytes_max` bytes have arrived.
    fn fetch(&mut self, offer: &FetchSnapshot, bytes_max: u64) -> Option<Fetched> {
        self.fetch_within(offer, bytes_max, |_| u64::MAX)
    }

    /// `memory_max` gives the memory for the state, by the bytes that have arrived.
    fn fetch_within(&mut self, offer: &FetchSnapshot, bytes_max: u64, memory_max: fn(u64) -> u64) -> Option<Fetched> {
        let mut events = Events::with_capacity(8);
        let address = self.listener.local_addr().expect("bound");
        let wanted = Wanted::new(offer, hello(NodeId(1)));
        self.fetching.begin(system::now(), Fetch { wanted, address, tls_address: None }, &mut self.receiver);
        let (stream, _) = self.listener.accept().expect("it connects");
        stream.set_nonblocking(true).expect("non-blocking");
        let mut same_socket = Some(stream.try_clone().expect("a second handle"));
        let mut pending = Some(PeerConnection::new(Stream::from_std(stream)));
        let before = self.metrics.total(Counter::SnapshotBytesReceived);
        while self.metrics.total(Counter::SnapshotBytesReceived) - before < bytes_max {
            let now = system::now();
            if let Some(socket) = pending.take_if(greeted) {
                self.serving.add(now, Requester::Node(NodeId(1)), socket, &mut self.sender);
                let socket = same_socket.take().expect("one is served");
                let silence = socket2::SockRef::from(&socket).tcp_user_timeout().expect("an option");
                assert_eq!(silence, Some(Duration::from_secs(30)), "a receiver may have to sync a slow disk");
            }
            for poll in &mut self.polls {
                poll.poll(&mut events, Some(Duration::ZERO)).expect("it polls");
                for event in &events {
                    self.serving.ready(event);
                    self.fetching.ready(event);
                }
            }
            let memory_max = memory_max(self.metrics.total(Counter::SnapshotBytesReceived) - before);
            self.receiver.fetcher.review(now, Index(0), Some(FROM), memory_max, &mut self.receiver.shared);
            self.fetching.turn(now, &mut self.receiver);
            self.receiver.step(now);
            self.serving.turn(now, &mut self.sender);
            self.sender.step(now);
            for input in self.receiver.shared.inputs.drain(..) {
                match input {
                    Input::SnapshotFetched(result) => return Some(result),
                    Input::SnapshotStored => return Some(Err("it is only stored".to_owned())),
                    _ => {}
                }
            }
        }
        None
    }

    /// Restarts the receiver, keeping its files.
    fn restart_receiver(&mut self) {
        self.fetching = Fetching::new(registry(&self.polls[1]), None);
        self.receiver = worker(directory(&self.receiver_disk), &self.store, &self.metrics, FAST);
    }

    fn kept(&self) -> u64 {
        self.metrics.total(Counter::SnapshotBytesKept)
    }

    /// Runs the client `talk` on another thread, and acts as the io thread and the sender until it returns.
    fn serve<T: Send>(&mut self, talk: impl FnOnce(&str) -> T + Send) -> T {
        let address = self.listener.local_addr().expect("bound").to_string();
        self.listener.set_nonblocking(true).expect("non-blocking");
        let mut events = Events::with_capacity(8);
        let output = std::thread::scope(|scope| {
            let client = scope.spawn(|| talk(&address));
            let mut pending = Vec::new();
            while !client.is_finished() {
                if let Ok((stream, _)) = self.listener.accept() {
                    stream.set_nonblocking(true).expect("non-blocking");
                    pending.push(PeerConnection::new(Stream::from_std(stream)));
                }
                for socket in pending.extract_if(.., greeted) {
                    let client = Requester::Client(Default::default(), engine::replica::Published::new(Time(0)).into());
                    self.serving.add(system::now(), client, socket, &mut self.sender);
                }
                self.polls[0].poll(&mut events, Some(Duration::from_millis(1))).expect("it polls");
                events.iter().for_each(|event| self.serving.ready(event));
                self.serving.turn(system::now(), &mut self.sender);
            }
            client.join().expect("no panic")
        });
        self.listener.set_nonblocking(false).expect("blocking again");
        output
    }
}

fn hello(node: NodeId) -> Hello {
    Hello { purpose: Purpose::Snapshot, cluster: CLUSTER, node, incarnation: Incarnation(1), ..Hello::client() }
}

/// Acts as the raft thread: reads the HELLO and answers it.
fn greeted(socket: &mut PeerConnection) -> bool {
    socket.fill().expect("it is open");
    let Some(frame) = socket.next_frame(Hello::FRAME_BYTES_MAX).expect("a frame") else { return false };
    assert_eq!(Hello::decode(&frame).expect("a HELLO").purpose, Purpose::Snapshot);
    socket.send_hello_reply(&HelloReply::Accepted(hello(FROM)));
    true
}

fn state(store: &Store) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut reader = store.reader();
    let pinned = reader.pin();
    let items = pinned.range(b"", None).map(|item| (item.key.to_vec(), item.versioned.value.to_vec()));
    items.collect()
}

#[test]
fn a_fetch_ends_once_its_entries_are_applied_c41b() {
    let mut rig = Rig::new();
    let offer = rig.offer();
    assert!(rig.fetch(&offer, 1).is_none(), "it has only begun");
    let SnapshotWorker { fetcher, shared, .. } = &mut rig.receiver;
    fetcher.review(system::now(), offer.last.index.previous(), Some(FROM), u64::MAX, shared);
    assert!(fetcher.needs_connection() && shared.inputs.is_empty());
    fetcher.review(system::now(), offer.last.index, Some(FROM), u64::MAX, shared);
    assert!(!fetcher.needs_connection() && matches!(shared.inputs[..], [Input::FetchOvertaken]));
}

#[test]
fn a_snapshot_arrives_whole_and_becomes_the_same_state() {
    let mut rig = Rig::new();
    let (restored, bytes) = rig.fetch(&rig.offer(), u64::MAX).expect("it ends").expect("it succeeds");
    assert_eq!(rig.receiver.shared.snapshots.newest(), Some(rig.newest()));
    assert_eq!(bytes, rig.offer().bytes);
    assert!(state(&Store::restore(*restored)) == state(&rig.store));
    assert_eq!(rig.metrics.total(Counter::SnapshotBytesReceived), bytes);
    assert_eq!(rig.kept(), 0);
}

#[test]
fn a_snapshot_is_only_stored_if_the_nodes_own_state_takes_its_memory_meanwhile_c95() {
    let mut rig = Rig::new();
    let fetched = rig.fetch_within(&rig.offer(), u64::MAX, |arrived| if arrived == 0 { u64::MAX } else { 0 });
    assert_eq!(fetched.expect("it ends").err().as_deref(), Some("it is only stored"));
    assert_eq!(rig.receiver.shared.snapshots.newest(), Some(rig.newest()));
}

/// The node has a snapshot of its whole state now, so it does not retry its own.
#[test]
fn a_fetched_snapshot_ends_the_report_of_a_failed_own_one_c41b() {
    let mut rig = Rig::new();
    let background = Background::default();
    record_results(&background, &[Input::SnapshotTaken(Err(NotTaken::NoSpace("the disk is full".to_owned())))]);
    assert!(background.failure(Task::TakeSnapshot).is_some());
    let fetched = rig.fetch(&rig.offer(), u64::MAX).expect("it ends");
    record_results(&background, &[Input::SnapshotFetched(fetched)]);
    assert_eq!(background.failure(Task::TakeSnapshot), None);
}

#[test]
fn an_interrupted_transfer_resumes() {
    let mut rig = Rig::new();
    let offer = rig.offer();
    assert!(rig.fetch(&offer, offer.bytes / 2).is_none(), "it breaks off");
    rig.restart_receiver();
    let received = rig.metrics.total(Counter::SnapshotBytesReceived);
    let (restored, _) = rig.fetch(&offer, u64::MAX).expect("it ends").expect("it succeeds");
    assert!(rig.kept() >= offer.bytes / 4, "{} of {} bytes were kept", rig.kept(), offer.bytes);
    assert_eq!(rig.metrics.total(Counter::SnapshotBytesReceived) - received, offer.bytes - rig.kept());
    assert!(state(&Store::restore(*restored)) == state(&rig.store));
    assert_eq!(rig.receiver.shared.snapshots.newest(), Some(rig.newest()));
}

#[test]
fn a_different_file_for_the_same_offer_restarts_the_transfer() {
    let mut rig = Rig::new();
    let offer = rig.offer();
    assert!(rig.fetch(&offer, offer.bytes / 2).is_none(), "it breaks off");
    // A snapshot of the same entry, taken by another process: the file's header differs, and so does its hash.
    let mut files = directory(&Disk::virtual_(VirtualDisk::new()));
    let same = take(&mut rig.store, &mut files, 2);
    rig.serving = Serving::new(registry(&rig.polls[0])).expect("no listener");
    rig.sender = worker(files, &rig.store, &rig.metrics, FAST);
    assert_eq!((same.position.id, same.bytes), (offer.last, offer.bytes));
    let (restored, _) = rig.fetch(&offer, u64::MAX).expect("it ends").expect("it succeeds");
    assert!(state(&Store::restore(*restored)) == state(&rig.store));
    assert_eq!(rig.kept(), 0);
}

#[test]
fn missing_and_mismatched_snapshots_are_refused() {
    let mut rig = Rig::new();
    let offer = rig.offer();
    let gone = FetchSnapshot { last: EntryId { term: Term(2), index: offer.last.index.next() }, ..offer.clone() };
    let why = rig.fetch(&gone, u64::MAX).expect("it ends").err().expect("it fails");
    assert!(why.contains("the newest snapshot here ends at index 500"), "{why}");
    let other = FetchSnapshot { chain: Chain(1), ..offer };
    assert!(rig.fetch(&other, u64::MAX).expect("it ends").is_err());
    assert_eq!(rig.receiver.shared.snapshots.newest(), None);
}

#[test]
fn a_sender_keeps_to_its_rate() {
    let mut rig = Rig::new();
    let offer = rig.offer();
    rig.sender = worker(rig.sender.shared.snapshots, &rig.store, &rig.metrics, 4 * offer.bytes);
    let start = system::now();
    rig.fetch(&offer, u64::MAX).expect("it ends").expect("it succeeds");
    // The last chunk is sent only after the rate limit has been applied to all earlier chunks.
    assert!(system::now() - start >= Span::millis(150), "{:?}", system::now() - start);
}

#[test]
fn a_replaced_state_is_freed_once_its_readers_have_left() {
    let mut rig = Rig::new();
    let (restored, _) = rig.fetch(&rig.offer(), u64::MAX).expect("it ends").expect("it succeeds");
    let mut store = Store::new();
    let mut reader = store.reader();
    let pinned = reader.pin();
    rig.receiver.free(store.replace(*restored));
    let now = system::now();
    assert_eq!(rig.receiver.step(now), now + Span::millis(limits::RETIRED_POLL_MS));
    drop(pinned);
    assert!((0..1000).any(|_| rig.receiver.step(now) == Time::NEVER), "it is never freed");
}

/// A client starts to download a snapshot from node 0, and newer snapshots then replace that file. The client reconnects while the sender
/// still holds its old connection. Clients send 0 as their node id, and must not be mistaken for node 0.
#[test]
fn a_client_resumes_a_replaced_file_and_is_not_mistaken_for_a_member() {
    let mut rig = Rig::new();
    let newest = rig.newest();
    let (first, file, mut bytes) = rig.serve(|address| {
        let mut fetch = SnapshotFetch::open(address, Duration::from_secs(10)).expect("a connection");
        let file = fetch.describe(Index(0)).expect("the newest one");
        let bytes = fetch.read(&file, 0).expect("its beginning");
        (fetch, file, bytes)
    });
    assert_eq!((file.index, file.bytes, file.hash), (newest.position.id.index, newest.bytes, newest.hash));
    for boot in 2..4 {
        let next = rig.store.applied().0;
        write(&mut rig.store, next..next + 1);
        take(&mut rig.store, &mut rig.sender.shared.snapshots, boot);
    }
    assert_eq!(rig.sender.shared.snapshots.prune(2).expect("a good disk"), 1);
    let rest = rig.serve(|address| {
        let mut fetch = SnapshotFetch::open(address, Duration::from_secs(10)).expect("another connection");
        assert_eq!(fetch.describe(file.index).expect("it is still there"), file);
        let mut rest = Vec::new();
        while (bytes.len() + rest.len()) < file.bytes as usize {
            rest.extend(fetch.read(&file, (bytes.len() + rest.len()) as u64).expect("more of it"));
        }
        rest
    });
    drop(first);
    bytes.extend(rest);
    let mut arriving = snapshot::StreamVerifier::default();
    arriving.push(&bytes).expect("every block is good");
    assert!(arriving.is_whole());
    assert!(rig.sender.shared.inputs.is_empty(), "a leader would take a client for node 0, and wait for it");
}

#[test]
fn backups_do_not_use_up_the_slots_of_followers() {
    let mut rig = Rig::new();
    rig.serve(|address| {
        let open = || SnapshotFetch::open(address, Duration::from_secs(10)).expect("a connection");
        let mut held: Vec<SnapshotFetch> = (0..limits::BACKUPS_SERVED_MAX).map(|_| open()).collect();
        held.iter_mut().for_each(|fetch| assert!(fetch.describe(Index(0)).is_ok()));
        let refused = open().describe(Index(0)).expect_err("one too many");
        assert!(matches!(refused, FetchError::Gone { reason: GoneReason::Busy, .. }), "{refused}");
    });
    assert_eq!(rig.fetch(&rig.offer(), u64::MAX).expect("it ends").map(|_| ()), Ok(()), "a follower has its place");
}
