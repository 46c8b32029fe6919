//! Checks the claims of protocol/spec/README.md against a real server, frame by frame.

use std::io::Write as _;
use std::net::TcpStream;
use std::process::Command as Process;

use protocol::command::Command;
use protocol::frame;
use protocol::reply::{Effect, Fate, Reason, Reply, ReplyBody, Status};
use protocol::request::{Request, RequestHeader, Scan};
use protocol::{Index, RequestId, Sequence, SessionId};

use crate::harness::Cluster;
use crate::harness::raw::{FRAME_BYTES_MAX, encoded, fix_checksum, greeted, read_frame};

/// The documented size limit of a client's frame, including its length field.
const CLIENT_FRAME_BYTES_MAX: usize = 1_060_368;
/// The documented number of answers that a session retains.
const WINDOW: u64 = 256;

/// The page of limits states the limits that these tests verify.
#[test]
fn the_page_names_these_limits() {
    let page = include_str!("../../docs/reference/limits.md");
    for (what, limit) in [
        ("frame from client to server", "1,060,368 by default, the length field included"),
        ("request timeout", "60 s"),
        ("session", "16,384 open"),
        ("batch", "1 to 128 operations"),
    ] {
        let row = page.lines().find(|line| line.starts_with(&format!("| {what} | "))).expect(what);
        assert!(row.contains(limit), "{row}");
    }
}

/// Reads the next reply and passes it to `look`.
fn next<T>(stream: &mut TcpStream, look: impl FnOnce(&Reply<'_>) -> T) -> T {
    let bytes = read_frame(stream).expect("an answer");
    let (frame, _) = frame::split(&bytes, FRAME_BYTES_MAX).expect("a valid frame").expect("a whole frame");
    look(&Reply::decode(&frame).expect("a reply"))
}

fn outcome(reply: &Reply<'_>) -> (u64, u16, u16) {
    (reply.header.request.0, reply.header.status as u16, reply.header.reason as u16)
}

/// Builds a GET frame of this size. Its key is far too long, but the server checks the frame's length first.
fn get_of(bytes: usize) -> Vec<u8> {
    let heads = encoded(1, &Request::Get { key: b"" }).len();
    encoded(1, &Request::Get { key: &vec![b'k'; bytes - heads] })
}

#[test]
fn the_frame_limit_includes_the_length_field_and_its_413_is_there_after_a_write_error() {
    let cluster = Cluster::start("frame-limit", 1);
    let mut stream = greeted(&cluster.ports.client(0));
    stream.write_all(&get_of(CLIENT_FRAME_BYTES_MAX)).expect("the server reads it");
    assert_eq!(next(&mut stream, outcome), (1, 413, Reason::KeyTooLarge as u16), "the frame is taken, the key is not");
    let frame = get_of(CLIENT_FRAME_BYTES_MAX + 1);
    // The server closes the connection during the writes, so one of them eventually fails.
    while stream.write_all(&frame).is_ok() {}
    assert_eq!(next(&mut stream, outcome).1, 413);
}

#[test]
fn a_request_with_id_0_is_answered() {
    let cluster = Cluster::start("id-0", 1);
    let mut stream = greeted(&cluster.ports.client(0));
    for _ in 0..2 {
        stream.write_all(&encoded(0, &Request::Get { key: b"k" })).expect("the connection stays");
        assert_eq!(next(&mut stream, outcome), (0, 404, 0));
    }
}

/// Builds a WRITE frame with the given command bytes and command checksum.
fn write_of(number: u64, command: &[u8], checksum: u32) -> Vec<u8> {
    let mut frame = encoded(number, &Request::Write(Command::Remove { key: b"k" }));
    let head = frame::HEADER_BYTES + 32 + 4;
    frame.truncate(head);
    frame[head - 4..].copy_from_slice(&checksum.to_le_bytes());
    let length = u32::try_from(head + command.len() - 4).expect("a short frame");
    frame[..4].copy_from_slice(&length.to_le_bytes());
    fix_checksum(&mut frame);
    [&frame, command].concat()
}

#[test]
fn a_damaged_command_is_refused_and_may_be_repeated() {
    let cluster = Cluster::start("damaged-command", 1);
    let mut stream = greeted(&cluster.ports.client(0));
    let good = encoded(1, &Request::Write(Command::Put { key: b"k", value: b"value" }));
    let mut damaged = good.clone();
    *damaged.last_mut().expect("bytes") ^= 1;
    stream.write_all(&[damaged, good].concat()).expect("the server reads on");
    let refused = next(&mut stream, |reply| (outcome(reply), reply.header.effect));
    assert_eq!(refused, ((1, 400, Reason::Malformed as u16), Effect::None));
    assert_eq!(next(&mut stream, outcome), (1, 201, 0), "it was not executed before");
}

#[test]
fn batches_of_0_and_of_129_operations_are_bad_requests() {
    let cluster = Cluster::start("batch-bounds", 1);
    let mut stream = greeted(&cluster.ports.client(0));
    let operation = [2, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, b'k', b'v'];
    for (count, status) in [(0_u32, 400), (129, 400), (128, 200), (1, 200)] {
        let head = [6_u32, count, 0].map(u32::to_le_bytes).concat();
        let command = [head, operation.repeat(count as usize)].concat();
        stream.write_all(&write_of(u64::from(count), &command, crc32c::crc32c(&command))).expect("it reads on");
        let (number, answered, _) = next(&mut stream, outcome);
        assert_eq!((number, answered), (u64::from(count), status));
    }
}

#[test]
fn keys_only_leaves_the_three_numbers_of_a_value() {
    let cluster = Cluster::start("keys-only", 1);
    let mut stream = greeted(&cluster.ports.client(0));
    for number in 1..=2 {
        stream.write_all(&encoded(number, &Request::Write(Command::Update { key: b"k", value: b"v" }))).expect("open");
        next(&mut stream, |_| ());
    }
    let scan = Scan { view: None, from: b"", to: b"", limit: 0, keys_only: true, count_only: false };
    stream.write_all(&encoded(3, &Request::Scan(scan))).expect("open");
    next(&mut stream, |reply| {
        let ReplyBody::Page(page) = &reply.body else { panic!("{reply:?}") };
        let versioned = page.items[0].versioned;
        assert_eq!((page.items.len(), versioned.value, versioned.version), (1, &b""[..], 2));
        assert!(versioned.create_revision > Index(0) && versioned.revision > versioned.create_revision);
    });
}

/// A connection for session requests.
struct Sessions(TcpStream);

impl Sessions {
    fn open(&mut self) -> u64 {
        self.0.write_all(&encoded(1, &Request::Write(Command::OpenSession))).expect("open");
        next(&mut self.0, |reply| match &reply.body {
            ReplyBody::Session(terms) => terms.id.0,
            _ => panic!("{reply:?}"),
        })
    }

    fn write(&mut self, session: u64, sequence: u64) -> (u64, u16, u16) {
        let (session, sequence) = (SessionId(session), Sequence(sequence));
        let header = RequestHeader { request: RequestId(2), session, sequence, ..RequestHeader::default() };
        let mut frame = Vec::new();
        Request::Write(Command::Update { key: b"k", value: b"v" }).encode(&header, &mut frame);
        self.0.write_all(&frame).expect("open");
        next(&mut self.0, outcome)
    }

    /// Asks whether the request was executed. If it was not, the query also prevents it from being executed later.
    fn was_executed(&mut self, session: u64, sequence: u64) -> bool {
        let asked = Command::QueryOutcome { session: SessionId(session), sequence: Sequence(sequence) };
        self.0.write_all(&encoded(3, &Request::Write(asked))).expect("open");
        next(&mut self.0, |reply| match &reply.body {
            ReplyBody::Fate(Fate::Executed(_)) => true,
            ReplyBody::Fate(Fate::Never) => false,
            _ => panic!("{reply:?}"),
        })
    }
}

#[test]
fn a_sequence_that_is_marked_never_executed_moves_the_window() {
    let cluster = Cluster::start("never-moves", 1);
    let mut sessions = Sessions(greeted(&cluster.ports.client(0)));
    let session = sessions.open();
    assert_eq!(sessions.write(session, 1).1, 201);
    assert!(sessions.was_executed(session, 1));
    assert!(!sessions.was_executed(session, WINDOW));
    assert_eq!(sessions.write(session, WINDOW), (2, 503, Reason::Never as u16));
    assert_eq!(sessions.write(session, 1).1, 201, "the first answer is kept");
    assert!(!sessions.was_executed(session, WINDOW + 1));
    assert_eq!(sessions.write(session, 1), (2, 503, Reason::Forgotten as u16), "it is a whole window behind");
}

#[test]
fn the_documented_number_of_sessions_can_be_open() {
    const SESSIONS: usize = 16_384;
    let cluster = Cluster::start("many-sessions", 1);
    let mut stream = greeted(&cluster.ports.client(0));
    let mut writing = stream.try_clone().expect("a second handle");
    let writer = std::thread::spawn(move || {
        let open = encoded(1, &Request::Write(Command::OpenSession));
        (0..=SESSIONS).for_each(|_| writing.write_all(&open).expect("the server takes everything in time"));
    });
    let answers: Vec<_> = (0..=SESSIONS).map(|_| next(&mut stream, outcome)).collect();
    writer.join().expect("all was sent");
    assert_eq!(answers.iter().filter(|answer| answer.1 == Status::Created as u16).count(), SESSIONS);
    assert!(answers.contains(&(1, 503, Reason::Overload as u16)));
}

/// Runs the page's example client, with only the port changed.
#[test]
fn the_pages_client_puts_and_gets() {
    let page = include_str!("../../protocol/spec/example.md");
    let client = page.split("```python\n").nth(1).and_then(|rest| rest.split("```").next()).expect("a client");
    let cluster = Cluster::start("page-client", 1);
    let address = cluster.ports.client(0);
    let port = address.rsplit(':').next().expect("a port");
    let script = client.replace("(\"127.0.0.1\", 7400)", &format!("(\"127.0.0.1\", {port})"));
    assert_ne!(script, client, "it names its port");
    let Ok(output) = Process::new("python3").arg("-c").arg(script).output() else {
        return testkit::skip("the client of the protocol's page", "python3 is not installed");
    };
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    let lines: Vec<&str> = said.lines().collect();
    assert_eq!(lines.len(), 2, "{said}{}", String::from_utf8_lossy(&output.stderr));
    assert!(lines[0].starts_with("(1, 201, 0, 1, ") && lines[0].ends_with(", None, None)"), "{said}");
    assert!(lines[1].starts_with("(2, 200, 0, 0, ") && lines[1].ends_with(", None, b'raftkv')"), "{said}");
}
