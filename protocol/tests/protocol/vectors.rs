//! Checks the committed test vectors: the encoder must reproduce each vector exactly, and the decoder must accept it. After a deliberate
//! format change, `RAFTKV_WRITE_VECTORS=1 cargo test --workspace --test protocol vectors::` regenerates them.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "the vectors are files")]

mod samples;

use std::fmt::Write as _;
use std::path::PathBuf;

use raftkv_protocol::UserId;
use raftkv_protocol::command::{Command, Leases, Operation};
use raftkv_protocol::format::{ClusterIdentity, Hello, HelloReply, Life, Member, Purpose, Refusal};
use raftkv_protocol::forward::{ForwardResult, Write};
use raftkv_protocol::kind::Kind;
use raftkv_protocol::members::{MemberAction, MemberChange, MemberState, Members, Vote, WaitingNode};
use raftkv_protocol::message::{AppendEntries, AppendReply, Envelope, Message, RejectHint, SnapshotOffer};
use raftkv_protocol::password::{Password, PasswordHash};
use raftkv_protocol::program::{Instruction, Op, ProgramBuilder, Property, Test, When};
use raftkv_protocol::receipt::{MemberTimes, Receipt, Stage};
use raftkv_protocol::reply::{
    Answer, Build, Detail, Effect, Fate, Item, KeyExpiry, LeaderHint, MemberStatus, NodeStatus, OpenLease, Page,
    Reason, RefusedOperation, Reply, ReplyBody, Role, SessionTerms, Status, TakenSnapshot,
};
use raftkv_protocol::request::{LogLevel, ReadMode, Request, RequestHeader, Scan, ViewId};
use raftkv_protocol::snapshot::{Chunk, Fetch, Gone, GoneReason, Transfer};
use raftkv_protocol::transaction::{Condition, Expiry, Step, StepResult, TransactionResult, Ttl};
use raftkv_protocol::users::{Grant, Rights, User, UserAction, UserChange, UserList};
use raftkv_protocol::watch::{Change, Happened, Part, Start, Watch};
use raftkv_protocol::*;

use self::samples::*;
use crate::common::writer::chained;
use crate::common::{
    Sample, applied, batch, built, encoded_command, events_of, failed, found, reply_of, results, round_trip,
    second_version,
};

/// A test vector: its name, description and bytes.
struct Vector {
    name: &'static str,
    note: &'static str,
    bytes: Vec<u8>,
}

/// A frame for a test vector, after the vector's name and description.
type Described = (&'static str, &'static str, Sample<'static>);

fn path(file: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("vectors").join(file)
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

fn unhex(text: &str) -> Vec<u8> {
    assert!(text.len().is_multiple_of(2), "hex comes in pairs");
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

/// Renders the contents of a vector file.
fn text(title: &str, vectors: &[Vector]) -> String {
    let mut text = format!(
        "# {title}\n# One vector per line: name = bytes in hex. The comment before it says what it stands for.\n"
    );
    for vector in vectors {
        write!(text, "\n# {}\n{} = {}\n", vector.note, vector.name, hex(&vector.bytes)).unwrap();
    }
    text
}

/// Parses a vector file as a third party would.
pub fn read(file: &str) -> Vec<(String, Vec<u8>)> {
    let text = std::fs::read_to_string(path(file)).expect("the vectors are committed");
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split_once(" = ").map(|(name, bytes)| (name.to_owned(), unhex(bytes))).unwrap()).collect()
}

/// Compares a vector file with the encoder's output, or rewrites the file if `RAFTKV_WRITE_VECTORS` is set.
fn check(file: &str, title: &str, vectors: &[Vector]) {
    if std::env::var_os("RAFTKV_WRITE_VECTORS").is_some() {
        std::fs::write(path(file), text(title, vectors)).unwrap();
    }
    let committed = read(file);
    let names: Vec<&str> = committed.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, vectors.iter().map(|vector| vector.name).collect::<Vec<_>>(), "{file}");
    for ((name, bytes), vector) in committed.iter().zip(vectors) {
        assert_eq!(hex(bytes), hex(&vector.bytes), "{file}: {name} is not encoded as committed");
    }
}

fn check_frames(file: &str, title: &str, samples: Vec<Described>) -> Vec<Kind> {
    let vectors: Vec<Vector> =
        samples.iter().map(|(name, note, sample)| Vector { name, note, bytes: round_trip(sample) }).collect();
    check(file, title, &vectors);
    vectors.iter().map(|vector| Kind::from_wire(vector.bytes[12]).unwrap()).collect()
}

#[test]
fn frames_are_encoded_as_committed() {
    let mut kinds = check_frames("hello.txt", "How a connection opens.", hellos());
    kinds.extend(check_frames("requests.txt", "Requests of a client.", requests()));
    kinds.extend(check_frames("replies.txt", "Replies of a server.", replies()));
    kinds.extend(check_frames("peer.txt", "Messages between nodes.", peer_messages()));
    kinds.extend(check_frames("snapshot.txt", "The transfer of a snapshot between two nodes.", transfers()));
    let plain = [
        (
            "log_fetch",
            "Holder 3 of the archive a asks for 4 bytes after entry 1, and has 2 entries unstored.",
            Kind::LogFetch,
        ),
        ("log_page", "Cluster 1 has entries up to 2. The previous chain is 3, and the wall clock 4.", Kind::LogPage),
    ];
    let plain =
        plain.map(|(name, note, kind)| (name, note, Sample::Plain(crate::common::Plain::of(kind, [1, 2, 3, 4]))));
    kinds.extend(check_frames("log.txt", "Fetching committed entries.", plain.to_vec()));
    let report = Sample::Plain(crate::common::Plain::of(Kind::ClockReport, [1, 2, 3, 4]));
    let report = ("clock_report", "An answer: the key time would be 1, counted from the logged offset 2.", report);
    kinds.extend(check_frames("clock.txt", "Measuring an outage.", vec![report]));
    // The tests below check the vectors of these kinds.
    kinds.extend([Kind::StartReport, Kind::MemberMessage, Kind::MemoryReport, Kind::DiskReport, Kind::PairReport]);
    for kind in Kind::ALL {
        assert!(kinds.contains(kind), "{kind} has no test vector");
    }
}

#[test]
fn the_report_of_a_disk_is_encoded_as_committed() {
    use raftkv_protocol::disk::{DiskReport, MemberVolume};
    use raftkv_protocol::message::Capacity;
    let snapshot_max_now = Some(64 << 20);
    let snapshot_max = Some(1 << 30);
    let volume =
        Some(MemberVolume { node: NodeId(2), incarnation: Incarnation(102), starts: 3, snapshot_max: 512 << 20 });
    let report = DiskReport { is_stalled: true, snapshot_max_now, snapshot_max, volume, ..DiskReport::default() };
    let mut bytes = Vec::new();
    report.encode(&mut bytes);
    let (frame, _) = split(&bytes, 100).unwrap().unwrap();
    assert_eq!(DiskReport::decode(&frame), Ok(report));
    for leader_capacity in [Capacity::NoGrowth, Capacity::Removals, Capacity::None] {
        let of_leader = DiskReport { leader_capacity, leader_cannot_commit: true, ..report };
        let mut bytes = Vec::new();
        of_leader.encode(&mut bytes);
        assert_eq!(DiskReport::decode(&split(&bytes, 100).unwrap().unwrap().0), Ok(of_leader));
    }
    let note = "The node is stalled, accepts all writes, and has space for snapshots of 64 MiB on a volume for ones of 1 GiB. \
                At its third start, node 2 with disk 102 had a volume for ones of 512 MiB.";
    check("disk.txt", "The report of a member's disk.", &[Vector { name: "disk_report", note, bytes }]);
}

#[test]
fn the_ability_to_lead_is_encoded_as_committed() {
    use raftkv_protocol::disk::{DiskReport, Probing};
    use raftkv_protocol::fitness::{FitnessReport, VoterLinks, VoterSet};
    let links = VoterLinks { unconnected: VoterSet::from_iter([0, 15]), calling: VoterSet::from_iter([2]) };
    let fit = FitnessReport { priority: 90, links, ..FitnessReport::default() };
    let faults: [fn(&mut FitnessReport); 4] =
        [|_| {}, |it| it.is_frozen = true, |it| it.is_unreachable = true, |it| it.was_last_sync_slow = true];
    let encoded = faults.map(|fault| {
        let mut fitness = fit;
        fault(&mut fitness);
        let mut bytes = Vec::new();
        let report = DiskReport { probing: Probing::Answer, fitness: Some(fitness), ..DiskReport::default() };
        report.encode(&mut bytes);
        assert_eq!(DiskReport::decode(&split(&bytes, 100).unwrap().unwrap().0), Ok(report));
        bytes
    });
    let [bytes, ..] = encoded;
    let note = "A sound node of priority 90 answers a probe. It is not connected to the first and the 16th voter, and the \
                third asks it for votes.";
    check("suitability.txt", "A member's ability to lead.", &[Vector { name: "suitability", note, bytes }]);
}

#[test]
fn the_report_of_memory_is_encoded_as_committed() {
    use raftkv_protocol::memory::MemoryReport;
    let report =
        MemoryReport { memory: 128 << 20, state: 80 << 20, store: 96 << 20, keys: 90 << 20, is_disk_short: true };
    let mut bytes = Vec::new();
    report.encode(&mut bytes);
    let (frame, _) = split(&bytes, 100).unwrap().unwrap();
    assert_eq!(MemoryReport::decode(&frame), Ok(report));
    let note = "Memory 128 MiB, state 80 MiB, store 96 MiB, keys 90 MiB; disk space is short.";
    check("memory.txt", "The report of a member's memory.", &[Vector { name: "memory_report", note, bytes }]);
}

#[test]
fn the_report_of_a_start_is_encoded_as_committed() {
    use raftkv_protocol::starts::StartReport;
    let start = raftkv_protocol::format::Start { count: 3, number: 9 };
    let report =
        StartReport { cluster: ClusterId(0x1122_3344_5566_7788), node: NodeId(2), incarnation: Incarnation(7), start };
    let mut bytes = Vec::new();
    report.encode(&mut bytes);
    let (frame, _) = split(&bytes, 100).unwrap().unwrap();
    assert_eq!(StartReport::decode(&frame), Ok(report));
    let note = "A leader has accepted start 3, whose number is 9, of disk 7 of node 2.";
    check("starts.txt", "The report of a start.", &[Vector { name: "start_report", note, bytes }]);
}

#[test]
fn the_roster_and_its_calls_are_encoded_as_committed() {
    let mut bytes = Vec::new();
    crate::roster::membership().encode(&mut bytes);
    let note = "The body of a configuration entry with a voter and a reservation for a learner.";
    let mut vectors = vec![Vector { name: "membership", note, bytes }];
    for (name, message) in crate::roster::messages() {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        vectors.push(Vector { name, note: "A member message with the number 5, in cluster 3.", bytes });
    }
    check("roster.txt", "The roster and the member calls.", &vectors);
}

#[test]
fn the_pairing_and_the_report_of_a_pair_are_encoded_as_committed() {
    use raftkv_protocol::configuration::{Configuration, Learner};
    use raftkv_protocol::pair::{PairReport, WITNESS_LEVEL, Witness};
    let member = |id| Member { id: NodeId(id), incarnation: Incarnation(7), ..Member::default() };
    let voters = vec![member(0), member(1)];
    let mut armed = Configuration { level: WITNESS_LEVEL, voters, ..Configuration::default() };
    let [endpoint, region, bucket, prefix] = ["https://s3", "eu", "example", "pair"].map(String::from);
    armed.pairing.witness = Some(Witness { endpoint, region, bucket, prefix, id: 0xab });
    armed.pairing.arm();
    let mut alone = armed.clone();
    let member = alone.voters.remove(1);
    alone.learners.push(Learner { member, is_to_vote: true });
    alone.pairing.is_armed = false;
    alone.pairing.demoted = Some(NodeId(1));
    let of_armed = "The body of a configuration entry. Nodes 0 and 1, each with disk 7, are armed in epoch 1. The witness \
                    has the id 0xab, and is example/pair at https://s3 in the region eu.";
    let compositions = [("armed", of_armed, armed), ("alone", "The same, after node 0 has demoted node 1.", alone)];
    let mut vectors = Vec::new();
    for (name, note, configuration) in compositions {
        let mut bytes = Vec::new();
        configuration.encode(&mut bytes);
        assert!(configuration.is_valid());
        assert_eq!(Configuration::decode(&bytes), Ok(configuration));
        vectors.push(Vector { name, note, bytes });
    }

    let last = EntryId { term: Term(3), index: Index(8) };
    let report = PairReport { last, priority: 60, is_stalled: true, is_leaving: true, ..PairReport::default() };
    let mut bytes = Vec::new();
    report.encode(&mut bytes);
    assert_eq!(PairReport::decode(&split(&bytes, 100).unwrap().unwrap().0), Ok(report));
    let note = "The sender's log ends at index 8 of term 3. It has priority 60, its syncs are overdue, and it is about to exit.";
    vectors.push(Vector { name: "pair_report", note, bytes });
    check("pair.txt", "Two voters and a witness.", &vectors);
}

#[test]
fn commands_are_encoded_as_committed() {
    let lock_if_free = Operation::CompareAndSet { key: b"lock", expected: Index(0), value: b"me" };
    let batch = batch(&[lock_if_free, Operation::Increment { key: b"hits", by: -2 }]);
    let take = Step::change(Operation::Put { key: b"lock", value: b"me" }).with_ttl(Ttl::With(SessionId(42)));
    let lock = built(&[Condition::missing(b"lock")], &[take], &[Step::get(b"lock")]);
    let query = Command::QueryOutcome { session: SessionId(42), sequence: Sequence(7) };
    let hash = PasswordHash::new(b"secret", [b's'; 16]);
    let of_app = |action| Command::ChangeUsers(UserChange { name: "app", action });
    let program = every_operation();
    let commands = [
        ("put", "put hello = raftkv", Command::Put { key: b"hello", value: b"raftkv" }),
        ("update", "update hello = an empty value", Command::Update { key: b"hello", value: b"" }),
        ("remove", "remove hello", Command::Remove { key: b"hello" }),
        (
            "compare_and_set",
            "set hello = raftkv if its revision is 42",
            Command::CompareAndSet { key: b"hello", expected: Index(42), value: b"raftkv" },
        ),
        ("increment", "add -2 to hits", Command::Increment { key: b"hits", by: -2 }),
        ("batch", "set lock = me if lock does not exist, and add -2 to hits", Command::Batch(batch)),
        ("open_session", "open a session", Command::OpenSession),
        ("close_session", "close the session in the header", Command::CloseSession),
        ("keep_alive", "keep the session in the header", Command::KeepAlive),
        ("query_outcome", "what became of sequence 7 of session 42?", query),
        (
            "transaction",
            "if lock does not exist, put lock = me, which session 42 owns; else get lock",
            Command::Transaction(lock),
        ),
        ("open_lease", "open a session that lasts 10 s without being used", Command::OpenLease { ttl_ms: 10_000 }),
        ("remove_ended", "remove what has come to its end", Command::RemoveEnded),
        ("count_downtime", "the outages have taken 9 s in all", Command::CountDowntime { total_ms: 9_000 }),
        ("keep_leases", "lease 42 is used", Command::KeepLeases(Leases::one(&[42, 0, 0, 0, 0, 0, 0, 0]))),
        ("close_lease", "end lease 42", Command::CloseLease { lease: SessionId(42) }),
        ("offer_session", "ask for the id of a single-write session", Command::OfferSession),
        ("program", "operations 1 to 20 on k, with v and 7 as operands", Command::Program(program.program().unwrap())),
        (
            "add_user",
            "add app with the password secret; the salt is sixteen times s",
            of_app(UserAction::Add(Some(hash.as_bytes()))),
        ),
        ("grant", "let app read app/", of_app(UserAction::Grant(Rights::READ, b"app/"))),
    ];
    let vectors = commands.map(|(name, note, command)| Vector { name, note, bytes: encoded_command(command) });
    check("commands.txt", "Commands: the body of an entry, and the end of a WRITE.", &vectors);
    for ((_, bytes), (_, _, command)) in read("commands.txt").iter().zip(&commands) {
        assert_eq!(Command::decode(bytes), Ok(*command));
    }
}

fn receipts() -> [(&'static str, &'static str, Receipt); 2] {
    let write = Receipt {
        node: NodeId(1),
        stages: vec![(Stage::Decode, 12), (Stage::Queue, 31), (Stage::Propose, 18), (Stage::Quorum, 1204)],
        members: vec![
            MemberTimes { node: NodeId(1), durable_us: Some(812), queue_us: 20, sync_us: 790 },
            MemberTimes { node: NodeId(2), durable_us: Some(1204), queue_us: 12, sync_us: 700 },
            MemberTimes { node: NodeId(0), ..MemberTimes::default() },
        ],
        closed_by: Some(NodeId(2)),
    };
    let stages = vec![(Stage::Permission, 240), (Stage::Reply, 5), (Stage::Other(77), 1)];
    [
        (
            "write",
            "A write through node 1; node 2 closed the quorum, node 0 gave no word. The first four stages.",
            write,
        ),
        (
            "read",
            "A read at node 2, with a stage that this version has no name for.",
            Receipt { node: NodeId(2), stages, ..Receipt::default() },
        ),
    ]
}

#[test]
fn receipts_are_encoded_as_committed() {
    let encode = |receipt: &Receipt| {
        let mut bytes = Vec::new();
        receipt.encode(&mut bytes);
        bytes
    };
    let vectors: Vec<Vector> =
        receipts().iter().map(|(name, note, receipt)| Vector { name, note, bytes: encode(receipt) }).collect();
    check("receipts.txt", "Receipts, as they stand in a reply's trailer.", &vectors);
    for ((_, bytes), (name, _, receipt)) in read("receipts.txt").iter().zip(receipts()) {
        assert_eq!(Receipt::decode(bytes).as_ref(), Ok(&receipt), "{name}");
        assert_eq!(
            Receipt::decode(&[bytes.as_slice(), b"newer"].concat()),
            Ok(receipt),
            "{name}: what is newer is ignored"
        );
        for end in 0..bytes.len() {
            assert!(Receipt::decode(&bytes[..end]).is_err(), "{name}: cut at {end}");
        }
    }
}

#[test]
fn entries_are_encoded_as_committed() {
    let origin = Chain::origin(ClusterId(0x1122_3344_5566_7788));
    let vectors: Vec<Vector> = [
        ("noop", "Header of the no-op (4, 11) behind the chain 0123456789abcdef; it has no body."),
        ("put", "Header and body of the put (4, 12) behind it."),
    ]
    .into_iter()
    .zip(entries())
    .map(|((name, note), entry)| Vector { name, note, bytes: [&entry.header.encode()[..], &entry.body].concat() })
    .chain([Vector {
        name: "chain_origin",
        note: "Where the chain of cluster 0x1122334455667788 starts, as u64.",
        bytes: origin.0.to_le_bytes().to_vec(),
    }])
    .collect();
    check("entries.txt", "Log entries, on the wire and on disk.", &vectors);
    let committed = read("entries.txt");
    let mut chain = Chain(0x0123_4567_89ab_cdef);
    for (_, bytes) in &committed[..2] {
        let (header, body) = bytes.split_at(EntryHeader::BYTES);
        let header = EntryHeader::decode(header.try_into().unwrap()).unwrap();
        let entry = Entry { header, body: body.to_vec().into() };
        assert_eq!((entry.verify_body(), entry.verify_chain(chain)), (Ok(()), Ok(())));
        chain = entry.header.chain;
    }
}

/// Builds a program with every operation. The conditions alternate, and every second instruction reports its result.
fn every_operation() -> ProgramBuilder {
    let tests = [
        Test::Exists,
        Test::ValueIs(b"v"),
        Test::RevisionIs(7),
        Test::Expires,
        Test::EndsBefore(7),
        Test::EndsAfter(7),
    ];
    let reads = [Property::Value, Property::Length, Property::TimeLeft, Property::Revision].map(Op::Get);
    let values = [Op::Set(b"v", 7), Op::Replace(b"v"), Op::Remove, Op::Add(7), Op::AddFraction(b"v")];
    let others = [Op::Append(b"v", 7), Op::Expire(7), Op::Extend(7), Op::Rename(b"v")];
    let ops = [&tests.map(Op::Test)[..], &[Op::Stop], &reads, &values, &others].concat();
    let mut program = ProgramBuilder::default();
    for (at, op) in ops.iter().enumerate() {
        let when = [When::Always, When::Held, When::Failed][at % 3];
        program.push(Instruction { key: if at == 0 { b"k" } else { b"" }, op: *op, when, reports: at % 2 == 1 });
    }
    assert!(program.instructions().map(|one| one.op).eq(ops));
    program
}
