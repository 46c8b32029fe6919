//! The connections of all client ports, where the sockets matter: refusals, open files and pings.

use std::io::{Read, Write};
use std::net::TcpStream;

use protocol::command::Command;
use protocol::request::Request;

use super::LONG;
use super::deployed::{Deployed, plain, request, secure};
use crate::harness::raw::{GRPC_GREETING, connect, encoded, greeted};
use crate::harness::{Cluster, Setup, wait_until};
use crate::tls::pki::Identity;

/// More than the buffers of both sockets hold, so the client's write fails if the node closes too early.
const BODY_BYTES: usize = 10 << 20;

/// Sends a whole request before it reads, as a proxy does. Returns all that the node has sent.
fn reply_to_all(mut stream: impl Read + Write, start: &[u8]) -> String {
    let what = start[..start.len().min(60)].escape_ascii().to_string();
    let sent = stream.write_all(start).and_then(|()| stream.write_all(&vec![b'x'; BODY_BYTES]));
    sent.unwrap_or_else(|error| panic!("`{what}` is cut off: {error}"));
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply).unwrap_or_else(|error| panic!("the reply to `{what}` is lost: {error}"));
    String::from_utf8_lossy(&reply).into_owned()
}

fn post(path: &str, headers: &str) -> Vec<u8> {
    format!("POST {path} HTTP/1.0\r\nHost: localhost\r\n{headers}Content-Length: {BODY_BYTES}\r\n\r\n").into_bytes()
}

fn redis_address(cluster: &Cluster) -> String {
    format!("127.0.0.1:{}", cluster.ports.redis(0))
}

fn start_with_all_ports(name: &str) -> Cluster {
    let mut cluster = Cluster::prepare(name, 1, Setup::default());
    let [etcd, redis] = [cluster.ports.etcd(0), redis_address(&cluster)];
    cluster.start_node_with(0, &["--listen-etcd", &etcd, "--listen-redis", &redis]);
    super::wait_until_ready(&cluster, 0);
    cluster
}

#[test]
fn every_port_lets_a_refused_client_finish_its_request_c251() {
    let cluster = start_with_all_ports("early-refusal");
    let ports = &cluster.ports;
    let put = "/v3/kv/put";
    for (address, start, expected) in [
        (ports.etcd(0), post(put, ""), "HTTP/1.1 400"),
        (ports.etcd(0), post("/no/path", ""), "HTTP/1.1 404"),
        (ports.etcd(0), post(put, "Origin: http://page\r\n"), "HTTP/1.1 403"),
        (ports.etcd(0), post(put, &"a: b\r\n".repeat(100)), "HTTP/1.1 431"),
        (ports.etcd(0), post(put, "Content-Length: 1\r\n"), "HTTP/1.1 400"),
        (ports.admin(0), post("/metrics", ""), "HTTP/1.1 405"),
        (redis_address(&cluster), b"*x\r\n".to_vec(), "-ERR Protocol error"),
    ] {
        let reply = reply_to_all(connect(&address), &start);
        assert!(reply.starts_with(expected), "{reply}");
    }
    let too_large = encoded(1, &Request::Write(Command::Put { key: b"k", value: &vec![0; BODY_BYTES] }));
    assert!(!reply_to_all(greeted(&ports.client(0)), &too_large[..100]).is_empty());
}

#[test]
fn a_port_with_tls_lets_a_refused_client_finish_its_request_c251() {
    let mut deployed = Deployed::prepare("early-refusal-tls", 1);
    let ca = Identity::ca();
    ca.node().install(&deployed.cluster.dir, "server", &ca.pem);
    let flags = deployed.flags(0, ["https", "http"]);
    deployed.start(0, &format!("{flags} --cert-file=server.cert --key-file=server.key"));
    deployed.wait_until_ready(0);
    let address = deployed.cluster.ports.etcd(0);
    let start = post("/v3/kv/put", "");
    assert!(reply_to_all(secure(&address, &ca, None), &start).contains("request is too large"));
    assert!(reply_to_all(connect(&address), &start).contains("this port needs TLS"));
    assert!(reply_to_all(connect(&deployed.cluster.ports.admin(0)), &start).starts_with("HTTP/1.1 404"));
}

#[test]
fn a_refused_client_cannot_go_on_for_ever_c251() {
    let cluster = start_with_all_ports("endless-refusal");
    let refused = || {
        let mut stream = connect(&cluster.ports.etcd(0));
        stream.write_all(&post("/no/path", "")).expect("the node reads");
        stream
    };
    let mut fast = refused();
    let piece = vec![0; 1 << 20];
    assert!((0..64).any(|_| fast.write_all(&piece).is_err()));
    let mut slow = refused();
    wait_until(LONG, "the node closes the connection", || slow.write_all(b"x").is_err());
}

#[test]
fn silent_connections_make_way_when_the_files_run_out_c250() {
    let mut deployed = Deployed::prepare("displaced", 1);
    let mut command = std::process::Command::new("prlimit");
    command.arg("--nofile=256").arg(deployed.path("etcd")).args(deployed.flags(0, ["http"; 2]).split_whitespace());
    command.env_clear().env("PATH", "/usr/bin:/bin").env("RAFTKV_IO_THREADS", "2").current_dir(&deployed.cluster.dir);
    deployed.cluster.start_as(0, command);
    deployed.wait_until_ready(0);
    let address = deployed.cluster.ports.etcd(0);
    let is_served = |stream: &mut TcpStream| {
        let sent = stream.write_all(b"OPTIONS / HTTP/1.1\r\n\r\n");
        sent.and_then(|()| stream.read(&mut [0; 1024])).is_ok_and(|bytes| bytes > 0)
    };
    let greet = |_| {
        let mut stream = connect(&address);
        stream.write_all(GRPC_GREETING).expect("the node reads");
        assert!(stream.read(&mut [0; 1024]).expect("the newcomer is served") > 0);
        stream
    };
    let mut in_use = connect(&address);
    assert!(is_served(&mut in_use));
    let silent: Vec<TcpStream> = (0..300).map(greet).collect();
    assert!(is_served(&mut in_use));
    assert!(request(plain(&address).expect("the port is open"), "GET /version", "").expect("a page").contains("etcd"));
    let mut goodbye = Vec::new();
    (&silent[0]).read_to_end(&mut goodbye).expect("the oldest is closed");
    assert!(goodbye.ends_with(b"has had no request or no login"), "{}", goodbye.escape_ascii());
}

#[test]
fn a_client_that_answers_no_ping_is_closed_c252() {
    let mut deployed = Deployed::prepare("pings", 1);
    deployed.start_plain("--grpc-keepalive-interval=1s --grpc-keepalive-timeout=1s");
    let mut stream = connect(&deployed.cluster.ports.etcd(0));
    stream.write_all(GRPC_GREETING).expect("the node reads");
    let mut received = Vec::new();
    stream.read_to_end(&mut received).expect("the node closes the connection");
    let ping = support::grpc::frame(support::grpc::PING, 0, 0, &[0; 8]);
    assert!(received.windows(ping.len()).any(|bytes| bytes == ping));
    assert!(received.ends_with(b"(--grpc-keepalive-timeout)"), "{}", received.escape_ascii());
}
