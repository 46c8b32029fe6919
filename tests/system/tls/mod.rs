//! TLS on the server's side (C-54 to C-58, C-63). Needs `openssl` and `curl`.

mod authorities;
mod bad;
mod files;
mod layer;
pub mod pki;
mod ports;
mod remote;
mod revocation;
mod running;
mod tools;

use std::io::{self, BufRead as _, Read, Write};
use std::net::TcpStream;

use protocol::format::{Hello, HelloReply};
use protocol::reply::Reason;
use rustls::{ClientConnection, StreamOwned};
use testkit::wait_for;

use crate::harness::raw::{encoded_hello, parsed};
use crate::harness::{Cluster, LONG, Setup, wait_until};
use pki::Identity;

/// Prepares a cluster whose nodes and client have certificates from the CA `ca`, without starting it.
pub fn prepare(name: &str, size: usize, ca: &Identity, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(name, size, Setup::default());
    install(&mut cluster, ca, flags);
    cluster
}

/// Gives the nodes and the client of a cluster their certificates, and the flags that name them.
pub fn install(cluster: &mut Cluster, ca: &Identity, flags: &[&str]) {
    (0..cluster.size).for_each(|node| ca.node().install(&cluster.dir, node, &ca.pem));
    ca.client().install(&cluster.dir, "client", &ca.pem);
    cluster.client_flags = file_flags(cluster, "client");
    set_flags(cluster, flags);
}

fn start(mut cluster: Cluster) -> Cluster {
    cluster.start_all();
    cluster.wait_for_leader();
    cluster
}

/// Sets the nodes' flags to their TLS files plus `flags`, in which `DIR` stands for the cluster's directory.
fn set_flags(cluster: &mut Cluster, flags: &[&str]) {
    let mut all = file_flags(cluster, "{id}");
    all.extend(flags.iter().map(|flag| flag.replace("DIR", &cluster.dir.to_string_lossy())));
    cluster.set_flags(&all.iter().map(String::as_str).collect::<Vec<_>>());
}

fn file_flags(cluster: &Cluster, name: &str) -> Vec<String> {
    ["cert", "key", "ca"].map(|kind| format!("--tls-{kind}={}/{name}.{kind}", cluster.dir.display())).into()
}

/// Runs a client command that must succeed, and returns its output.
fn cli(cluster: &Cluster, arguments: &[&str]) -> String {
    cluster.ok(&[arguments, &["--timeout=60s"]].concat())
}

fn status(cluster: &Cluster, node: usize) -> serde_json::Value {
    wait_for(LONG, "the node's status", || cluster.status_of(node).filter(|status| status["counters"].is_object()))
}

fn counter(cluster: &Cluster, node: usize, name: &str) -> u64 {
    status(cluster, node)["counters"][name].as_u64().expect("a counter")
}

fn until(what: &str, holds: impl FnMut() -> bool) {
    wait_until(LONG, what, holds);
}

fn hello() -> Vec<u8> {
    encoded_hello(Hello::client())
}

fn plain(address: &str) -> TcpStream {
    let socket = TcpStream::connect(address).expect("the port is open");
    socket.set_read_timeout(Some(LONG)).expect("a socket");
    socket
}

/// Opens a TLS connection. The handshake happens on the first read or write.
pub fn secure(address: &str, ca: &Identity, own: Option<&Identity>) -> StreamOwned<ClientConnection, TcpStream> {
    let connection = ClientConnection::new(pki::client_config(ca, own), "localhost".try_into().expect("a name"));
    StreamOwned::new(connection.expect("a connection"), plain(address))
}

fn read_frame(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; 4];
    stream.read_exact(&mut frame)?;
    frame.resize(protocol::frame::needed(&frame, crate::harness::raw::FRAME_BYTES_MAX).expect("a valid length"), 0);
    stream.read_exact(&mut frame[4..]).map(|()| frame)
}

/// Sends a client's HELLO and returns the reply. The peer port replies too, with a refusal.
fn greet(mut stream: impl Read + Write) -> io::Result<Vec<u8>> {
    stream.write_all(&hello())?;
    read_frame(&mut stream)
}

fn refusal(answer: &[u8]) -> Option<Reason> {
    match HelloReply::decode(&parsed(answer)).expect("an answer to HELLO") {
        HelloReply::Accepted(_) => None,
        HelloReply::Refused(refusal) => Some(refusal.reason),
    }
}

/// Sends a Redis PING and returns the reply line.
fn ping(mut stream: impl Read + Write) -> io::Result<String> {
    stream.write_all(b"*1\r\n$4\r\nPING\r\n")?;
    let mut line = String::new();
    io::BufReader::new(stream).read_line(&mut line).map(|_| line)
}

/// Sends an HTTP GET and returns the whole response. Over TLS this fails if the server sends no `close_notify`.
pub fn get(mut stream: impl Read + Write, path: &str) -> io::Result<String> {
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    io::read_to_string(stream)
}

#[track_caller]
fn assert_alert<T: std::fmt::Debug>(result: io::Result<T>, what: &str) {
    let error = result.expect_err(what);
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    assert!(matches!(cause, Some(rustls::Error::AlertReceived(_))), "{what}: {error}");
}
