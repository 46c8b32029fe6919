// A single-threaded node that stores a few keys, for the examples in this crate's documentation.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use protocol::command::Command;
use protocol::format::{Hello, HelloReply};
use protocol::frame;
use protocol::reply::{Effect, Reason, Reply, ReplyBody, ReplyHeader, SessionTerms, Status, Versioned};
use protocol::request::{Incoming, Request};
use protocol::{Index, SessionId};

#[derive(Default)]
struct FakeStore {
    keys: BTreeMap<Vec<u8>, (Vec<u8>, u64)>,
    revision: u64,
}

impl FakeStore {
    fn answer(&mut self, incoming: &Incoming<'_>, out: &mut Vec<u8>) {
        let revision_of = |key: &[u8]| self.keys.get(key).map_or(0, |(_, revision)| *revision);
        let (status, body) = match incoming.request {
            Request::Get { key } => match self.keys.get(key) {
                Some((value, revision)) => {
                    let revision = Index(*revision);
                    (Status::Ok, ReplyBody::Value(Versioned { value, revision, create_revision: revision, version: 1 }))
                }
                None => (Status::NotFound, ReplyBody::Empty),
            },
            Request::Write(Command::OpenSession) => {
                let terms = SessionTerms { id: SessionId(1), ttl_ms: 300_000, window: 256 };
                (Status::Created, ReplyBody::Session(terms))
            }
            Request::Write(Command::Put { key, .. }) if revision_of(key) != 0 => (Status::Exists, ReplyBody::Empty),
            Request::Write(Command::CompareAndSet { key, expected, .. }) if revision_of(key) != expected.0 => {
                (Status::ConditionFailed, ReplyBody::Empty)
            }
            Request::Write(
                Command::Put { key, value } | Command::Update { key, value } | Command::CompareAndSet { key, value, .. },
            ) => {
                let status = if revision_of(key) == 0 { Status::Created } else { Status::Ok };
                self.revision += 1;
                self.keys.insert(key.to_vec(), (value.to_vec(), self.revision));
                (status, ReplyBody::Empty)
            }
            _ => (Status::Ok, ReplyBody::Empty),
        };
        let is_done = matches!(incoming.request, Request::Write(_)) && (status as u16) < 300;
        let effect = if is_done { Effect::Applied } else { Effect::None };
        let (request, revision) = (incoming.header.request, Index(self.revision));
        let header = ReplyHeader { request, status, reason: Reason::None, effect, revision };
        Reply { header, leader: None, body, trailer: &[] }.encode(out);
    }

    fn serve(&mut self, mut stream: TcpStream) -> std::io::Result<()> {
        let (mut input, mut chunk, mut is_known) = (Vec::new(), [0; 4096], false);
        loop {
            let bytes = stream.read(&mut chunk)?;
            if bytes == 0 {
                return Ok(());
            }
            input.extend_from_slice(&chunk[..bytes]);
            let (mut out, mut taken) = (Vec::new(), 0);
            while let Some((frame, bytes)) = frame::split(&input[taken..], 1 << 20).expect("frames") {
                taken += bytes;
                if is_known {
                    self.answer(&Request::decode(&frame).expect("a request"), &mut out);
                } else {
                    HelloReply::Accepted(Hello { cluster: protocol::ClusterId(1), ..Hello::client() }).encode(&mut out);
                    is_known = true;
                }
            }
            input.drain(..taken);
            stream.write_all(&out)?;
        }
    }
}

/// Starts the node, which runs until the process exits, and returns its address.
pub fn start() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("it has one").to_string();
    std::thread::spawn(move || {
        let mut store = FakeStore::default();
        while let Ok((stream, _)) = listener.accept() {
            let _ = store.serve(stream);
        }
    });
    address
}
