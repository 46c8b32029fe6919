//! Slow requests, the audit log, denials and rate limits, on every port of a cluster in memory (C-140 to C-143, C-394).

mod audit;
mod denials;
mod rates;
mod renewals;
mod slow;

use std::cell::RefCell;

use engine::service::Caller;
use front::Protocol;
use front::redis::Mode;
use protocol::RequestId;
use protocol::command::Command;
use protocol::format::Hello;
use protocol::request::{Request, RequestHeader};
use protocol::users::{Rights, UserAction, UserChange};
use support::cluster::{MemoryCluster, Socket};
use support::grpc::{self, Frame, Message};
use support::{resp, rig};

const REDIS: Protocol = Protocol::Redis(Mode::Plain);
const PORTS: [Protocol; 3] = [Protocol::Native, REDIS, Protocol::Etcd];

/// A client that makes the same requests on any port.
struct Client {
    socket: Socket,
    protocol: Protocol,
    sent: u32,
}

impl Client {
    /// Connects from `10.0.0.HOST:5000`, with a certificate for `user`.
    fn connect(cluster: &mut MemoryCluster, node: usize, protocol: Protocol, user: &str, host: u8) -> Client {
        let caller = Caller::remote(Some(([10, 0, 0, host], 5_000).into()), vec![user.to_owned()]);
        let socket = cluster.connect_as(node, protocol, caller);
        let mut greeting = Vec::new();
        match protocol {
            Protocol::Native => Hello::client().encode(&mut greeting),
            Protocol::Redis(_) => {}
            Protocol::Etcd | Protocol::EtcdHttp | Protocol::EtcdPages => greeting = grpc::greeting(1 << 30),
        }
        cluster.send(socket, &greeting);
        cluster.settle();
        cluster.receive(socket);
        Client { socket, protocol, sent: 0 }
    }

    fn put(&mut self, cluster: &mut MemoryCluster, key: &str, value: &[u8]) {
        let key = key.as_bytes();
        match self.protocol {
            Protocol::Native => self.native(cluster, Request::Write(Command::Update { key, value })),
            Protocol::Redis(_) => cluster.send(self.socket, &resp::encode(&[b"SET", key, value])),
            Protocol::Etcd | Protocol::EtcdHttp | Protocol::EtcdPages => {
                self.etcd(cluster, "KV/Put", Message::default().with_bytes(1, key).with_bytes(2, value))
            }
        }
    }

    fn get(&mut self, cluster: &mut MemoryCluster, key: &str) {
        match self.protocol {
            Protocol::Native => self.native(cluster, Request::Get { key: key.as_bytes() }),
            Protocol::Redis(_) => self.redis(cluster, &format!("GET {key}")),
            Protocol::Etcd | Protocol::EtcdHttp | Protocol::EtcdPages => {
                self.etcd(cluster, "KV/Range", Message::default().with_bytes(1, key))
            }
        }
    }

    /// Writes thousands of keys that begin with `prefix`, on the Redis port.
    fn fill(&mut self, cluster: &mut MemoryCluster, prefix: &str, thousands: usize) {
        for thousand in 0..thousands {
            let pairs: String = (0..1_000).map(|n| format!(" {prefix}{thousand}.{n} v")).collect();
            self.redis(cluster, &format!("MSET{pairs}"));
        }
    }

    fn native(&mut self, cluster: &mut MemoryCluster, request: Request<'_>) {
        self.sent += 1;
        let header =
            RequestHeader { request: RequestId(self.sent.into()), deadline_ms: 5_000, ..RequestHeader::default() };
        let mut frame = Vec::new();
        request.encode(&header, &mut frame);
        cluster.send(self.socket, &frame);
    }

    fn redis(&mut self, cluster: &mut MemoryCluster, command: &str) {
        cluster.send(self.socket, &resp::packet(&[command]));
    }

    fn etcd(&mut self, cluster: &mut MemoryCluster, method: &str, request: Message) {
        self.sent += 1;
        cluster.send(self.socket, &grpc::call(self.stream(), &format!("/etcdserverpb.{method}"), &request));
    }

    /// The stream of the last call.
    fn stream(&self) -> u32 {
        2 * self.sent - 1
    }

    /// The number of replies since the last call, with or without an error.
    fn replies(&self, cluster: &mut MemoryCluster) -> usize {
        let bytes = cluster.receive(self.socket);
        let mut rest = &bytes[..];
        match self.protocol {
            Protocol::Native => {
                let next =
                    || protocol::split(rest, 1 << 24).expect("a frame").map(|(_, length)| rest = &rest[length..]);
                std::iter::from_fn(next).count()
            }
            Protocol::Redis(_) => rig::replies(rest).len(),
            Protocol::Etcd | Protocol::EtcdHttp | Protocol::EtcdPages => {
                let frames = std::iter::from_fn(|| Frame::read(&mut rest));
                frames.filter(|frame| frame.kind == grpc::HEADERS && frame.is_last).count()
            }
        }
    }
}

/// A cluster in which `root` may do everything, `app` and `job` may use the keys with `app/`, and `default` nothing.
fn cluster() -> MemoryCluster {
    let mut cluster = MemoryCluster::new(3);
    let mut change = |name, action| cluster.execute(&Command::ChangeUsers(UserChange { name, action }));
    for (name, rights, prefix) in [
        ("root", Rights::ALL, ""),
        ("app", Rights::READ.with(Rights::WRITE), "app/"),
        ("job", Rights::READ.with(Rights::WRITE), "app/"),
    ] {
        change(name, UserAction::Add(None));
        change(name, UserAction::Grant(rights, prefix.as_bytes()));
    }
    change("default", UserAction::Revoke(Rights::ALL, b""));
    cluster.pass(base::time::Span::millis(200));
    // The first cluster of the process installs the logger. Each sets the level, because that thread may not have yet.
    let _ = log::set_logger(&ThreadLog);
    log::set_max_level(log::LevelFilter::Info);
    LINES.set(Some(Vec::new()));
    cluster
}

thread_local! {
    /// The loggers and lines of this thread's test, if it wants them.
    static LINES: RefCell<Option<Vec<(String, String)>>> = const { RefCell::new(None) };
}

struct ThreadLog;

impl log::Log for ThreadLog {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        LINES.with_borrow_mut(|lines| {
            lines.iter_mut().for_each(|lines| lines.push((record.target().to_owned(), record.args().to_string())))
        });
    }

    fn flush(&self) {}
}

/// Takes the lines of one logger.
fn logged(logger: &str) -> Vec<String> {
    let lines = LINES.replace(Some(Vec::new())).unwrap_or_default();
    lines.into_iter().filter(|(name, _)| name.ends_with(logger)).map(|(_, line)| line).collect()
}
