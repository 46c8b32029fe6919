//! What one connection sends: a burst of one command, on any port.

use std::collections::{BTreeMap, VecDeque};

use front::etcd::Route;
use protocol::SessionId;
use protocol::format::Hello;
use support::grpc::{self, DATA, END_HEADERS, HEADERS, Message, SETTINGS, WINDOW_UPDATE};
use testkit::Ports;

use super::draw::Draw;
use super::{etcd, native, redis};
use crate::harness::Cluster;
use crate::harness::raw::encoded_hello;

const FRAME_BYTES_MAX: usize = 16 * 1024;
const ADMIN_PAGES: [&str; 3] = ["/", "/metrics", "/status"];
const DEFAULT_WINDOW: i64 = 65_535;
/// The server's initial window for a stream is no smaller than this.
const STREAM_WINDOW: i64 = 32 * 1024;

#[derive(Clone)]
pub enum Command {
    Native(String),
    Redis(String),
    Grpc(Route),
    /// A call of the JSON gateway, or a page.
    Http(Route),
    /// A page of the admin port.
    Admin(&'static str),
}

/// The bytes that a connection has still to send.
#[derive(Clone, Default)]
pub struct Script {
    pub ready: VecDeque<u8>,
    grpc: Option<Streams>,
}

/// The requests of a gRPC connection that wait for the server's flow control.
#[derive(Clone, Default)]
struct Streams {
    waiting: BTreeMap<u32, Stream>,
    window: i64,
    /// The start of a frame from the server.
    input: Vec<u8>,
}

#[derive(Clone)]
struct Stream {
    data: VecDeque<u8>,
    window: i64,
    ends: bool,
}

impl Command {
    /// Lists the commands of all ports.
    pub fn all(cluster: &Cluster) -> Vec<Command> {
        let native = native::names().into_iter().map(Command::Native);
        let redis = redis::names(cluster.ports.redis(0)).into_iter().map(Command::Redis);
        let grpc = front::etcd::routes().filter(|route| !route.is_page).map(Command::Grpc);
        let http = front::etcd::routes().filter(|route| route.is_page || !route.gateway.is_empty()).map(Command::Http);
        native.chain(redis).chain(grpc).chain(http).chain(ADMIN_PAGES.map(Command::Admin)).collect()
    }

    pub fn name(&self) -> String {
        match self {
            Command::Native(name) => format!("native {name}"),
            Command::Redis(name) => format!("Redis {name}"),
            Command::Grpc(route) => format!("gRPC {}", route.grpc),
            Command::Http(route) => format!("HTTP {}", route.grpc),
            Command::Admin(page) => format!("admin {page}"),
        }
    }

    /// Whether the command can move many bytes or create much state. Half of all bursts are drawn from these.
    pub fn can_be_large(&self) -> bool {
        const WORDS: [&str; 17] = [
            ".kv/",
            "watch",
            "leasegrant",
            "open",
            "scan",
            "transaction",
            "program",
            "update",
            "batch",
            "redis set",
            "mset",
            "mget",
            "append",
            "expire",
            "exec",
            "keys",
            "/lock",
        ];
        let name = self.name().to_lowercase();
        WORDS.iter().any(|word| name.contains(word))
    }

    pub fn address(&self, ports: &Ports, node: usize) -> String {
        match self {
            Command::Native(_) => ports.client(node),
            Command::Redis(_) => format!("127.0.0.1:{}", ports.redis(node)),
            Command::Grpc(_) | Command::Http(_) => ports.etcd(node),
            Command::Admin(_) => ports.admin(node),
        }
    }

    /// Repeats the command `count` times, or until the requests have `bytes_max` bytes.
    pub fn script(&self, draw: &mut Draw<'_>, count: usize, bytes_max: usize, session: SessionId) -> Script {
        let mut script = Script::default();
        match self {
            Command::Native(_) => script.ready.extend(encoded_hello(Hello::client())),
            Command::Grpc(_) => {
                script.ready.extend(grpc::greeting(draw.pick(&[DEFAULT_WINDOW as u32, 1 << 30, 1 << 30])));
                script.grpc = Some(Streams { window: DEFAULT_WINDOW, ..Streams::default() });
            }
            Command::Redis(_) | Command::Http(_) | Command::Admin(_) => {}
        }
        let mut bytes = 0;
        for number in 1..=count as u64 {
            draw.repeat();
            let request = match self {
                Command::Native(name) => native::encode(name, draw, number, session),
                Command::Redis(name) => redis::encode(name, draw).0,
                Command::Http(route) => etcd::over_http(route, &etcd::request(route, draw)),
                Command::Grpc(route) => etcd::request(route, draw).0,
                Command::Admin(page) => format!("GET {page} HTTP/1.1\r\nhost: localhost\r\n\r\n").into_bytes(),
            };
            bytes += request.len();
            match self {
                Command::Grpc(route) => script.call(route, number as u32, &Message(request)),
                _ => script.ready.extend(&request),
            }
            if bytes >= bytes_max {
                break;
            }
        }
        script.release();
        script
    }
}

impl Script {
    /// Takes bytes from the server. Only its flow control matters.
    pub fn receive(&mut self, bytes: &[u8]) {
        let Some(streams) = self.grpc.as_mut().filter(|streams| !streams.waiting.is_empty()) else { return };
        streams.input.extend(bytes);
        let mut rest = &streams.input[..];
        while let Some((&[l0, l1, l2, kind, flags, stream @ ..], after)) = rest.split_first_chunk::<9>() {
            let Some((payload, after)) = after.split_at_checked(u32::from_be_bytes([0, l0, l1, l2]) as usize) else {
                break;
            };
            rest = after;
            let stream = u32::from_be_bytes(stream);
            match (kind, payload.first_chunk().map(|bytes| i64::from(u32::from_be_bytes(*bytes)))) {
                (SETTINGS, _) if flags == 0 => self.ready.extend(grpc::frame(SETTINGS, 1, 0, &[])),
                (WINDOW_UPDATE, Some(more)) if stream == 0 => streams.window += more,
                (WINDOW_UPDATE, Some(more)) => {
                    streams.waiting.entry(stream).and_modify(|stream| stream.window += more);
                }
                (grpc::RST_STREAM, _) => drop(streams.waiting.remove(&stream)),
                _ => {}
            }
        }
        streams.input = rest.to_vec();
        self.release();
    }

    /// Opens a stream for a request. The requests of a watch or a keep-alive share a stream, which stays open.
    fn call(&mut self, route: &Route, number: u32, request: &Message) {
        let id = if route.takes_stream { 1 } else { 2 * number - 1 };
        let streams = self.grpc.as_mut().expect("the connection is for gRPC");
        let stream = streams.waiting.entry(id).or_insert_with(|| {
            self.ready.extend(grpc::frame(HEADERS, END_HEADERS, id, &grpc::headers(route.grpc)));
            Stream { data: VecDeque::new(), window: STREAM_WINDOW, ends: !route.takes_stream }
        });
        stream.data.push_back(0);
        stream.data.extend(&(request.0.len() as u32).to_be_bytes());
        stream.data.extend(&request.0);
        if streams.window > 0 && !route.takes_stream {
            self.release();
        }
    }

    /// Makes the data ready that the server's windows admit.
    fn release(&mut self) {
        let Some(Streams { waiting, window, .. }) = &mut self.grpc else { return };
        waiting.retain(|id, stream| {
            while *window > 0 && stream.window > 0 && !stream.data.is_empty() {
                let bytes = stream.data.len().min(FRAME_BYTES_MAX).min(stream.window.min(*window) as usize);
                let is_last = stream.ends && bytes == stream.data.len();
                self.ready.extend(&grpc::frame(DATA, is_last.into(), *id, &stream.data.make_contiguous()[..bytes]));
                stream.data.drain(..bytes);
                stream.window -= bytes as i64;
                *window -= bytes as i64;
            }
            !stream.data.is_empty()
        });
    }
}
