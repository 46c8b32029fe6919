//! Checks the generator itself: each command has one, and the server understands what it generates.

use std::io::{BufRead as _, BufReader, Write as _};

use protocol::reply::{Reason, Reply, Status};
use protocol::{Kind, SessionId};
use support::grpc::{DATA, Frame};
use support::resp;

use super::draw::{Draw, Known};
use super::script::Command;
use super::{native, open_session, port_flags, redis};
use crate::harness::raw::{connect, parsed, read_frame};
use crate::harness::{Cluster, Setup};

/// Some requests are invalid on purpose, so each command gets this many tries.
const TRIES: u64 = 20;
const REQUEST_BYTES_MAX: usize = 2_000;

#[test]
fn every_command_of_every_port_has_a_generator() {
    let mut cluster = Cluster::prepare("generators", 1, Setup::default());
    let flags = port_flags(&cluster.ports, 0);
    cluster.start_node_with(0, &flags.each_ref().map(String::as_str));
    cluster.wait_caught_up();
    let mut client = cluster.client(super::TIMEOUT);
    let revision = client.change_history(protocol::history::HistoryAction::On).expect("history can be turned on").0;
    super::fill::open_standing_leases(&mut client, || true);
    let known =
        Known { keys: [4; 5], revision, peer_url: format!("http://{}", cluster.ports.peer(0)), large_bytes: None };
    let mut failures = Vec::new();
    for command in Command::all(&cluster) {
        let mut results = (0..TRIES).map(|seed| send(&cluster, &command, &known, seed));
        let first = results.next().expect("there is a try");
        if let Some(error) = first.err().filter(|_| results.all(|result| result.is_err())) {
            failures.push(format!("{}: {error}", command.name()));
        }
    }
    assert!(failures.is_empty(), "the server understands no request of:\n{}", failures.join("\n"));
}

/// Sends one request. Returns an error if the server finds it malformed, but not if it only cannot carry it out.
fn send(cluster: &Cluster, command: &Command, known: &Known, seed: u64) -> Result<(), String> {
    let mut draw = Draw::new(known, seed, REQUEST_BYTES_MAX);
    let session = match command {
        Command::Native(name) if native::needs_session(name, &mut draw) => open_session(&cluster.ports.client(0)),
        _ => SessionId(0),
    };
    let mut script = command.script(&mut draw, 1, REQUEST_BYTES_MAX, session);
    let mut stream = connect(&command.address(&cluster.ports, 0));
    stream.write_all(script.ready.make_contiguous()).expect("the server reads");
    let (is_malformed, answer) = match command {
        Command::Native(_) => {
            read_frame(&mut stream).expect("an answer to HELLO");
            let frame = read_frame(&mut stream).expect("an answer");
            if parsed(&frame).kind() == Ok(Kind::Events) {
                return Ok(());
            }
            let header = Reply::decode(&parsed(&frame)).expect("a reply").header;
            let is_malformed = header.status == Status::BadRequest && header.reason == Reason::Malformed;
            (is_malformed, format!("{header:?}"))
        }
        Command::Redis(name) => {
            draw.repeat();
            let mut replies = BufReader::new(stream);
            let (_, commands) = redis::encode(name, &mut draw);
            let replies: String = (0..commands).map(|_| resp::reply(&mut replies).expect("a reply")).collect();
            (["syntax", "wrong number", "unknown"].iter().any(|words| replies.contains(words)), replies)
        }
        Command::Grpc(route) if waits(route.grpc) => return Ok(()),
        Command::Grpc(_) => {
            let mut frames = std::iter::from_fn(|| Frame::read(&mut stream));
            let frame = frames.find(|frame| frame.kind == DATA || frame.is_last).expect("an answer");
            let is_malformed =
                ["\x013", "\x0212", "\x0213"].iter().any(|code| frame.says(&format!("grpc-status{code}")));
            (
                is_malformed && !is_refused_by_design(&frame.payload),
                String::from_utf8_lossy(&frame.payload).into_owned(),
            )
        }
        Command::Http(route) if waits(route.grpc) => return Ok(()),
        Command::Http(_) | Command::Admin(_) => {
            let mut answer = BufReader::new(stream);
            let answer = answer.fill_buf().expect("an answer");
            let is_malformed = answer.starts_with(b"HTTP/1.1 400") && !is_refused_by_design(answer);
            (is_malformed, String::from_utf8_lossy(answer).into_owned())
        }
    };
    if is_malformed { Err(answer) } else { Ok(()) }
}

/// Whether a call may wait for another client before it answers.
fn waits(method: &str) -> bool {
    ["/Lock", "/Campaign", "/Observe"].iter().any(|name| method.ends_with(name))
}

/// Whether an answer is one of etcd's own errors, which the server gives only after it has decoded the request.
fn is_refused_by_design(answer: &[u8]) -> bool {
    String::from_utf8_lossy(answer).contains("etcdserver: ")
}
