//! The steady clients. They connect before the load begins, and panic if one of them is not served.
//!
//! A writer counts up in one key at the leader. A Redis client reads each number at a follower, and a native watcher
//! and an etcd watcher must see every number. A lease is renewed at a third of its TTL, and must stay.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use protocol::SessionId;
use protocol::command::{Command, Leases};
use protocol::reply::{Reply, ReplyBody, ReplyHeader, Status};
use protocol::request::Request;
use protocol::watch::{Change, Events, Happened, Watch};
use support::grpc::{self, Frame, Message};
use support::resp::Resp;
use testkit::Ports;

use crate::harness::raw::{connect, encoded, greeted, parsed, read_frame};

const KEY: &str = "steady";
/// The longest that the steady clients may take for one number, all together. It allows for a busy machine.
pub const DELAY_MAX: Duration = Duration::from_secs(10);
const LEASE_TTL: Duration = Duration::from_secs(15);
/// The load closes no lease with an id up to this one. The steady lease is among the cluster's first entries.
pub const LEASE_ID_MAX: u64 = 100;

pub struct Steady {
    number: u64,
    writer: TcpStream,
    reader: Resp,
    native_watcher: TcpStream,
    etcd_watcher: TcpStream,
    /// The data of the etcd watcher's stream that has not been decoded.
    etcd_data: Vec<u8>,
    lease: SessionId,
    renewed: Instant,
    pub longest_delay: Duration,
}

/// The parts of one step that have ended, each with the time since the step's start.
struct Parts {
    start: Instant,
    ends: Vec<(&'static str, Duration)>,
}

impl Parts {
    /// Fails if the step has taken too long. This precedes the check of a result, because a delay also ends the lease.
    fn end(&mut self, part: &'static str) {
        let delay = self.start.elapsed();
        self.ends.push((part, delay));
        assert!(
            delay <= DELAY_MAX,
            "the steady clients have waited for {delay:?}; the parts ended after {:?}",
            self.ends
        );
    }
}

/// Sends a native request. Returns the header of its reply, and the id of the session or lease that it has opened.
pub fn ask(stream: &mut TcpStream, request: &Request<'_>) -> Option<(ReplyHeader, SessionId)> {
    stream.write_all(&encoded(1, request)).ok()?;
    let frame = read_frame(stream)?;
    let reply = Reply::decode(&parsed(&frame)).expect("a reply");
    Some((reply.header, if let ReplyBody::Session(terms) = reply.body { terms.id } else { SessionId(0) }))
}

impl Steady {
    /// Node 0 must lead.
    pub fn connect(ports: &Ports) -> Steady {
        let mut writer = greeted(&ports.client(0));
        let open = Request::Write(Command::OpenLease { ttl_ms: LEASE_TTL.as_millis() as u64 });
        let (_, lease) = ask(&mut writer, &open).expect("the leader answers");
        assert!(lease.0 <= LEASE_ID_MAX);
        let mut native_watcher = greeted(&ports.client(0));
        let watch = Watch { from: KEY.as_bytes(), to: b"t", ..Watch::default() };
        native_watcher.write_all(&encoded(1, &Request::Watch(watch))).expect("the leader reads");
        read_frame(&mut native_watcher).expect("the watch begins");
        let mut etcd_watcher = connect(&ports.etcd(1));
        let create = Message::default().with_bytes(1, Message::default().with_bytes(1, KEY));
        let call = grpc::call(1, "/etcdserverpb.Watch/Watch", &create);
        etcd_watcher.write_all(&[grpc::greeting(1 << 30), call].concat()).expect("the follower reads");
        let mut steady = Steady {
            number: 0,
            writer,
            reader: Resp::connect(ports.redis(1)),
            native_watcher,
            etcd_watcher,
            etcd_data: Vec::new(),
            lease,
            renewed: Instant::now(),
            longest_delay: Duration::ZERO,
        };
        assert_eq!(steady.etcd_message().number(3), 1, "the etcd watch is created");
        steady
    }

    /// Writes the next number, and waits until all clients have seen it. Returns its revision.
    pub fn step(&mut self) -> u64 {
        let mut parts = Parts { start: Instant::now(), ends: Vec::new() };
        self.number += 1;
        // The value keeps its size, so a full store accepts it.
        let value = format!("{:016}", self.number);
        let update = Command::Update { key: KEY.as_bytes(), value: value.as_bytes() };
        let revision = self.write(update, "the write", &mut parts).revision.0;
        self.reader.send(&[&format!("GET {KEY}")]).expect("the steady reader stays connected");
        let reply = self.reader.reply();
        parts.end("the read");
        assert_eq!(reply.expect("the steady reader is answered"), value);
        assert_eq!(self.native_event(), value.as_bytes(), "the native watcher misses nothing");
        parts.end("the native watch");
        assert_eq!(self.etcd_event(), value.as_bytes(), "the etcd watcher misses nothing");
        parts.end("the etcd watch");
        if self.renewed.elapsed() >= LEASE_TTL / 3 {
            self.renewed = Instant::now();
            self.write(Command::KeepLeases(Leases::one(&self.lease.0.to_le_bytes())), "the renewal", &mut parts);
        }
        self.longest_delay = self.longest_delay.max(parts.start.elapsed());
        revision
    }

    fn write(&mut self, command: Command<'_>, part: &'static str, parts: &mut Parts) -> ReplyHeader {
        let reply = ask(&mut self.writer, &Request::Write(command));
        parts.end(part);
        let (header, _) = reply.expect("the steady writer is answered");
        assert!(
            matches!(header.status, Status::Ok | Status::Created),
            "{command:?}: {header:?}, after {:?}",
            parts.ends
        );
        header
    }

    fn native_event(&mut self) -> Vec<u8> {
        loop {
            let frame = read_frame(&mut self.native_watcher).expect("the native watcher stays connected");
            let frame = parsed(&frame);
            let events = Events::decode(&frame).unwrap_or_else(|_| panic!("{:?}", Reply::decode(&frame)));
            match &events.changes[..] {
                [] => {}
                [Change { what: Happened::Written(versioned), .. }] => return versioned.value.to_vec(),
                changes => panic!("the native watcher got {changes:?}"),
            }
        }
    }

    fn etcd_event(&mut self) -> Vec<u8> {
        loop {
            let message = self.etcd_message();
            assert_eq!(message.number(4), 0, "the etcd watch is cancelled: {message:?}");
            if message.all(11).count() == 1 {
                return message.nested(11).nested(2).nested(5).0;
            }
        }
    }

    fn etcd_message(&mut self) -> Message {
        loop {
            if let Some(message) = grpc::take_message(&mut self.etcd_data) {
                return message;
            }
            let frame = Frame::read(&mut self.etcd_watcher).expect("the etcd watcher stays connected");
            let has_ended = frame.is_last || frame.kind == grpc::GOAWAY;
            assert!(!has_ended, "the etcd watch has ended: {}", String::from_utf8_lossy(&frame.payload));
            if frame.kind == grpc::DATA {
                self.etcd_data.extend(frame.payload);
            }
        }
    }
}
