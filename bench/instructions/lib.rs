//! Benchmark cases for the operations on the hot path. The cases are used to count instructions (`bench/scripts/instructions`, checked in CI) and to
//! measure time (`cargo bench --package raftkv-instructions`).
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a benchmark wires threads' parts by hand")]

mod lone_write;

use std::hint::black_box;
use std::path::Path;
use std::sync::Arc;

use base::disk::{Disk, VirtualDisk};
use base::mailbox::{Parking, ThreadPark, link};
use base::metrics::{Measure, Metrics};
use base::pool::Pool;
use base::random::SplitMix64;
use bytes::Bytes;
use front::resp::{Bounds, Parsed, Parser};
use kv::Store;
use kv::sessions::Origin;
use protocol::command::Command;
use protocol::format::{ClusterIdentity, Hello, Member};
use protocol::reply::{Effect, Reason, Reply, ReplyBody, ReplyHeader, Status};
use protocol::request::{Request, RequestHeader};
use protocol::users::{Rights, UserAction, UserChange};
use protocol::{
    Chain, ClusterId, Entry, EntryHeader, EntryId, EntryKind, Incarnation, Index, LogTime, NodeId, Position, RequestId,
    Sequence, SessionId, Term, UserId, frame,
};
use storage::wal::{Options, Wal};
use support::{grpc, resp, rig};

/// The batch size: commands per entry, items per mailbox batch, and entries per group commit.
const BATCH: u64 = 16;
const KEYS: u64 = 10_000;
const VALUE: [u8; 256] = [7; 256];
/// The number of entries in the log that the recovery case replays.
const RECOVERED: u64 = 1_000;
const CLUSTER: ClusterId = ClusterId(1);

/// Runs an operation for the given number of iterations. May be called only once.
pub type Run = Box<dyn FnMut(u64)>;

#[derive(Clone, Copy)]
pub struct Case {
    /// The name used in `counts.txt`.
    pub name: &'static str,
    /// Sets up the case.
    pub ready: fn() -> Run,
    /// Two iteration counts, far enough apart that the difference in cost is meaningful.
    pub times: [u64; 2],
}

pub const CASES: [Case; 22] = [
    Case { name: "decode-request", ready: decode_request, times: [1_000, 3_000] },
    Case { name: "encode-reply", ready: encode_reply, times: [1_000, 5_000] },
    Case { name: "entry-header", ready: entry_header, times: [1_000, 5_000] },
    Case { name: "pool-take-give", ready: pool_take_give, times: [1_000, 10_000] },
    Case { name: "mailbox-16", ready: mailbox, times: [1_000, 10_000] },
    Case { name: "measure", ready: measure, times: [1_000, 10_000] },
    Case { name: "list-insert", ready: list_insert, times: [10_000, 20_000] },
    Case { name: "list-update", ready: list_update, times: [1_000, 10_000] },
    Case { name: "list-get", ready: list_get, times: [1_000, 10_000] },
    Case { name: "apply-session", ready: apply_session, times: [1_000, 5_000] },
    Case { name: "apply-as-user", ready: apply_as_user, times: [1_000, 5_000] },
    Case { name: "wal-append", ready: wal_append, times: [1_600, 3_200] },
    Case { name: "wal-group-of-1", ready: wal_group_of_1, times: [200, 1_000] },
    Case { name: "recover-entry", ready: recover_entry, times: [2_000, 6_000] },
    Case { name: "native-get", ready: native_get, times: [1_600, 4_800] },
    Case { name: "resp-parse", ready: resp_parse, times: [1_000, 5_000] },
    Case { name: "redis-get", ready: || redis(&[b"GET", &key(7)]), times: [1_600, 4_800] },
    Case { name: "redis-set", ready: || redis(&[b"SET", &key(7), &VALUE]), times: [1_600, 4_800] },
    Case { name: "redis-series", ready: redis_series, times: [1_600, 4_800] },
    Case { name: "etcd-get", ready: || etcd("/etcdserverpb.KV/Range", b""), times: [1_600, 4_800] },
    Case { name: "etcd-put", ready: || etcd("/etcdserverpb.KV/Put", &VALUE), times: [1_600, 4_800] },
    Case { name: "lone-write", ready: lone_write::lone_write, times: [1_000, 3_000] },
];

// --- codec ---

/// Splits off and decodes the frame of an update in a session, and verifies the command's checksum.
fn decode_request() -> Run {
    let header = RequestHeader {
        request: RequestId(7),
        session: SessionId(1),
        sequence: Sequence(7),
        ..RequestHeader::default()
    };
    let mut bytes = Vec::new();
    Request::Write(update(&key(7))).encode(&header, &mut bytes);
    Box::new(move |times| {
        for _ in 0..times {
            let (frame, _) = frame::split(black_box(&bytes), 1 << 20).expect("a frame").expect("whole");
            black_box(Request::decode(&frame).expect("a request"));
        }
    })
}

/// Encodes the reply to an update.
fn encode_reply() -> Run {
    let mut out = Vec::new();
    Box::new(move |times| {
        for number in 0..times {
            let header = ReplyHeader {
                request: RequestId(number),
                status: Status::Ok,
                reason: Reason::None,
                effect: Effect::Applied,
                revision: Index(number),
            };
            out.clear();
            Reply { header, leader: None, body: ReplyBody::Empty, trailer: &[] }.encode(black_box(&mut out));
        }
    })
}

/// Encodes and decodes an entry header, and verifies the hash that chains it to the previous entry.
fn entry_header() -> Run {
    let mut chain = Chain::origin(CLUSTER);
    Box::new(move |times| {
        for number in 1..=times {
            let header = entry(number, chain, &Bytes::new()).header;
            let decoded = EntryHeader::decode(black_box(&header.encode())).expect("a header");
            decoded.verify_chain(chain).expect("its chain");
            chain = decoded.chain;
        }
    })
}

// --- Redis ---

/// Parses a SET command and iterates over its arguments.
fn resp_parse() -> Run {
    let (bytes, mut parser, mut scratch) = (resp::encode(&[b"SET", &key(7), &VALUE]), Parser::default(), Vec::new());
    let bounds = Bounds { argument_bytes: 1 << 20, command_bytes: 1 << 20 };
    Box::new(move |times| {
        for _ in 0..times {
            let Ok(Parsed::Command(arguments, _)) = parser.parse(black_box(&bytes), bounds, &mut scratch) else {
                panic!("a whole command")
            };
            arguments.for_each(|argument| _ = black_box(argument));
        }
    })
}

/// Handles a Redis command from packet to reply, with sixteen commands per packet. A store with one key stands in for the replica.
fn redis(command: &[&[u8]]) -> Run {
    let (mut rig, packet) = (rig::Rig::new(), resp::encode(command).repeat(BATCH as usize));
    rig.send(0, &resp::encode(&[b"SET", &key(7), &VALUE]));
    Box::new(move |times| (0..times / BATCH).for_each(|_| _ = black_box(rig.send(0, &packet))))
}

/// Handles pipelined SETs of different keys. Several SETs share one log entry.
fn redis_series() -> Run {
    let mut rig = rig::Rig::new();
    let packet: Vec<u8> = (0..BATCH).flat_map(|number| resp::encode(&[b"SET", &key(number), &VALUE])).collect();
    Box::new(move |times| (0..times / BATCH).for_each(|_| _ = black_box(rig.send(0, &packet))))
}

// --- the native protocol ---

/// Handles a get from packet to reply, with sixteen different keys per packet.
fn native_get() -> Run {
    let mut rig = rig::Rig::native();
    write_all(&mut rig.store, KEYS, |number| number);
    let mut packet = Vec::new();
    Hello::client().encode(&mut packet);
    rig.send(0, &packet);
    packet.clear();
    for number in 0..BATCH {
        let header = RequestHeader { request: RequestId(number + 1), ..RequestHeader::default() };
        Request::Get { key: &key(mixed(number) % KEYS) }.encode(&header, &mut packet);
    }
    Box::new(move |times| {
        for _ in 0..times / BATCH {
            assert!(rig.send(0, &packet).len() > BATCH as usize * VALUE.len());
        }
    })
}

// --- etcd ---

/// Handles a gRPC call from packet to reply, with sixteen calls per packet.
fn etcd(path: &str, value: &[u8]) -> Run {
    let request = |value: &[u8]| grpc::Message::default().with_bytes(1, key(7)).with_bytes(2, value);
    let (mut rig, call) = (rig::Rig::with_history(front::Protocol::Etcd), grpc::call(0, path, &request(value)));
    rig.send(0, &[grpc::greeting(65_535), grpc::call(1, "/etcdserverpb.KV/Put", &request(&VALUE))].concat());
    // A call has two frames. Each has its length in the first three bytes of its head, and its stream in the last four.
    let (mut packet, mut streams, second) =
        (call.repeat(BATCH as usize), (3_u32..).step_by(2), 9 + usize::from(call[2]));
    Box::new(move |times| {
        for _ in 0..times / BATCH {
            for (call, stream) in packet.chunks_mut(call.len()).zip(&mut streams) {
                [5, second + 5].into_iter().for_each(|at| call[at..at + 4].copy_from_slice(&stream.to_be_bytes()));
            }
            assert!(rig.send(0, &packet).ends_with(b"grpc-status\x010"));
        }
    })
}

// --- memory, mailbox, metrics ---

fn pool_take_give() -> Run {
    let pool = Pool::new(1 << 24);
    let mut buffers = pool.buffers();
    Box::new(move |times| {
        for _ in 0..times {
            let buffer = buffers.take(black_box(1_000)).expect("a buffer");
            buffers.give(buffer);
        }
    })
}

/// Sends a batch of sixteen numbers, and returns the empty vector to the sender.
fn mailbox() -> Run {
    let parking = || Parking::new(Arc::new(ThreadPark::default()));
    let (mut sender, mut receiver) = link::<Vec<u64>>(parking(), parking());
    Box::new(move |times| {
        for _ in 0..times {
            sender.batch().extend(0..BATCH);
            sender.flush();
            let mut batch = receiver.take().expect("it has arrived");
            batch.drain(..).for_each(|number| _ = black_box(number));
        }
    })
}

/// Records one value in a histogram.
fn measure() -> Run {
    let metrics = Metrics::default();
    let mut recorder = metrics.recorder();
    Box::new(move |times| {
        (0..times).for_each(|number| recorder.measure(Measure::SyncUs, black_box(number)));
    })
}

// --- state machine ---

fn list_insert() -> Run {
    Box::new(move |times| {
        filled(times);
    })
}

fn list_update() -> Run {
    let mut store = filled(KEYS);
    Box::new(move |times| {
        write_all(&mut store, times, |number| mixed(number) % KEYS);
    })
}

fn list_get() -> Run {
    let store = filled(KEYS);
    let mut reader = store.reader();
    Box::new(move |times| {
        let numbers: Vec<u64> = (0..times).map(|number| mixed(number) % KEYS).collect();
        for batch in numbers.chunks(BATCH as usize) {
            let pinned = reader.pin();
            let keys: Vec<[u8; 16]> = batch.iter().map(|number| key(*number)).collect();
            pinned.warm(keys.iter().map(<[u8; 16]>::as_slice));
            for key in &keys {
                black_box(pinned.get(key).expect("it is there"));
            }
        }
    })
}

/// Decodes and executes a committed command in a session, stores its result, and publishes in batches.
fn apply_session() -> Run {
    let mut store = filled(KEYS);
    let opened = store.applied().next();
    let origin =
        move |sequence| Origin { session: SessionId(opened.0), sequence, log_time: LogTime(1), ..Origin::default() };
    let none = Origin { session: SessionId(0), ..origin(Sequence(0)) };
    store.execute(opened, none, &Command::OpenSession);
    Box::new(move |times| {
        let mut body = Vec::new();
        for number in 1..=times {
            body.clear();
            update(&key(mixed(number) % KEYS)).encode(&mut body);
            let command = Command::decode(black_box(&body)).expect("a command");
            let revision = Index(opened.0 + number);
            black_box(store.execute(revision, origin(Sequence(number)), &command));
            if number % BATCH == 0 {
                store.publish(revision);
            }
        }
    })
}

/// Updates a key as a user who may write only two prefixes.
fn apply_as_user() -> Run {
    let mut store = filled(KEYS);
    let (own, mut revision) = (key(0), store.applied());
    for (name, action) in [
        ("app", UserAction::Add(None)),
        ("app", UserAction::Grant(Rights::WRITE, b"another/")),
        ("app", UserAction::Grant(Rights::WRITE, &own[..3])),
        ("root", UserAction::Add(None)),
        ("root", UserAction::Grant(Rights::ADMIN, b"")),
        ("default", UserAction::Revoke(Rights::ALL, b"")),
    ] {
        revision = revision.next();
        let origin = Origin { user: UserId::LOCAL, ..Origin::default() };
        store.execute(revision, origin, &Command::ChangeUsers(UserChange { name, action }));
    }
    let origin = Origin { user: UserId(2), ..Origin::default() };
    assert!(store.users().is_restricted() && store.users().may(origin.user, Rights::WRITE, &key(KEYS - 1)));
    Box::new(move |times| {
        for number in 1..=times {
            revision = revision.next();
            black_box(store.execute(revision, origin, &update(&key(mixed(number) % KEYS))));
            if number % BATCH == 0 {
                store.publish(revision);
            }
        }
    })
}

/// A store with the given number of keys, inserted in a scrambled order.
fn filled(keys: u64) -> Store {
    let mut store = Store::new();
    write_all(&mut store, keys, |number| number.wrapping_mul(7_919) % keys);
    store
}

/// Applies `times` updates, with [`BATCH`] updates per entry.
fn write_all(store: &mut Store, times: u64, number: impl Fn(u64) -> u64) {
    let numbers: Vec<u64> = (0..times).map(number).collect();
    for batch in numbers.chunks(BATCH as usize) {
        let revision = store.applied().next();
        let keys: Vec<[u8; 16]> = batch.iter().map(|number| key(*number)).collect();
        store.warm(keys.iter().map(<[u8; 16]>::as_slice));
        for key in &keys {
            store.apply(revision, &update(key));
        }
        store.publish(revision);
    }
}

// --- log ---

/// Creates, pushes, encodes and writes entries to a virtual disk, sixteen per group.
fn wal_append() -> Run {
    Box::new(move |times| {
        append(&VirtualDisk::new(), times, BATCH);
    })
}

/// Like [`wal_append`], with one entry per group.
fn wal_group_of_1() -> Run {
    Box::new(move |times| {
        append(&VirtualDisk::new(), times, 1);
    })
}

/// Reads, verifies and replays entries, as at startup.
fn recover_entry() -> Run {
    let disk = VirtualDisk::new();
    append(&disk, RECOVERED, BATCH);
    Box::new(move |times| {
        for _ in 0..times / RECOVERED {
            black_box(open(&disk.duplicate()));
        }
    })
}

fn append(disk: &VirtualDisk, entries: u64, group: u64) {
    let mut wal = open(disk);
    let member = Member {
        id: NodeId(0),
        incarnation: Incarnation(1),
        client_address: "node0:7400".to_owned(),
        peer_address: "node0:7401".to_owned(),
    };
    wal.push(None, Some(&ClusterIdentity { cluster: CLUSTER, members: vec![member] }), &[]).expect("a Format");
    wal.commit().expect("it is written");
    let mut body = Vec::new();
    update(&key(7)).encode(&mut body);
    let body = Bytes::from(body);
    let mut chain = Chain::origin(CLUSTER);
    let mut batch = Vec::new();
    for index in 1..=entries {
        batch.push(entry(index, chain, &body));
        chain = batch.last().expect("pushed").header.chain;
        if index % group == 0 {
            wal.push(None, None, &batch).expect("consecutive entries");
            wal.commit().expect("they are written");
            batch.clear();
        }
    }
}

fn open(disk: &VirtualDisk) -> Wal {
    let options = Options { segment_bytes: 1 << 20, ..Options::new(NodeId(0), 7) };
    Wal::open(&Disk::virtual_(disk.clone()), Path::new("/node"), options).expect("a directory").0
}

fn entry(index: u64, previous: Chain, body: &Bytes) -> Entry {
    let id = EntryId { term: Term(1), index: Index(index - 1) };
    let previous = Position { id, chain: previous, log_time: LogTime(1_000) };
    Entry::after(&previous, Term(1), EntryKind::Command, body.clone())
}

// --- test data ---

fn update(key: &[u8]) -> Command<'_> {
    Command::Update { key, value: &VALUE }
}

fn key(number: u64) -> [u8; 16] {
    let mut key = *b"key.............";
    key[8..].copy_from_slice(&number.to_be_bytes());
    key
}

fn mixed(number: u64) -> u64 {
    SplitMix64::new(number).draw()
}
