//! Clients get the memory that is free, and give it back when the keys need it (C-99, C-180).

use std::io::{BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use client::Reason;
use front::limits::CLIENT_SILENCE_MS;
use protocol::request::Request;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use support::grpc::{self, Frame, Message};

use super::{LONG, start_with_flags_within};
use crate::harness::raw::{connect, encoded, greeted};
use crate::harness::{Cluster, Setup, raftkv, wait_until};

/// The watches that one stream creates at once. Their requests fit into its first window.
const WATCHES_PER_STREAM: usize = 500;

fn node_of(mib: u64, name: &str) -> Cluster {
    let mut cluster = Cluster::prepare(name, 1, Setup::default());
    let listen = format!("--listen-etcd={}", cluster.ports.etcd(0));
    start_with_flags_within(&mut cluster, 0, (raftkv(), &[&listen]), mib);
    cluster.wait_caught_up();
    cluster
}

fn status(cluster: &Cluster) -> String {
    String::from_utf8(cluster.cli(&["status"]).stdout).expect("text")
}

/// Opens native connections, each of which must be welcomed.
pub(super) fn open_connections(address: &str, count: usize) -> Vec<TcpStream> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).expect("the soft limit can rise");
    (0..count).map(|_| greeted(address)).collect()
}

/// Opens connections with about `count` etcd watches in all, each of which must be created.
pub(super) fn open_watches(address: &str, count: usize) -> Vec<TcpStream> {
    let open = |connection| {
        let mut requests = grpc::greeting(1 << 30);
        requests.extend(grpc::frame(grpc::HEADERS, grpc::END_HEADERS, 1, &grpc::headers("/etcdserverpb.Watch/Watch")));
        for number in 0..WATCHES_PER_STREAM {
            let key = format!("/registry/configmaps/{connection}/name-{number:020}");
            let create = Message::default().with_bytes(1, Message::default().with_bytes(1, key));
            requests.extend(grpc::frame(grpc::DATA, 0, 1, &framed(&create)));
        }
        let mut stream = BufReader::new(connect(address));
        stream.get_mut().write_all(&requests).expect("the node reads");
        let mut created = 0;
        let mut data = Vec::new();
        while created < WATCHES_PER_STREAM {
            let frame = Frame::read(&mut stream).filter(|frame| !frame.is_last).expect("the stream stays open");
            if frame.kind == grpc::DATA {
                data.extend(frame.payload);
            }
            while let Some(reply) = grpc::take_message(&mut data) {
                assert_eq!([reply.number(3), reply.number(4)], [1, 0], "a watch of connection {connection} is refused");
                created += 1;
            }
        }
        stream.into_inner()
    };
    (0..count / WATCHES_PER_STREAM).map(open).collect()
}

/// Opens all calls before it sends any request, as Go's client may. Each of them must succeed.
pub(super) fn read_at_once(address: &str, key: &[u8], calls: u32) {
    let streams = (0..calls).map(|call| 2 * call + 1);
    let headers = grpc::headers("/etcdserverpb.KV/Range");
    let request = framed(&Message::default().with_bytes(1, key));
    let mut requests = grpc::greeting(1 << 30);
    requests.extend(streams.clone().flat_map(|id| grpc::frame(grpc::HEADERS, grpc::END_HEADERS, id, &headers)));
    requests.extend(streams.flat_map(|id| grpc::frame(grpc::DATA, 1, id, &request)));
    let stream = connect(address);
    let mut sender = stream.try_clone().expect("a second handle");
    std::thread::spawn(move || sender.write_all(&requests));
    let mut replies = BufReader::new(stream);
    let ends = std::iter::from_fn(|| Frame::read(&mut replies)).filter(|frame| frame.is_last);
    assert_eq!(ends.take(calls as usize).filter(Frame::is_ok).count(), calls as usize);
}

fn framed(message: &Message) -> Vec<u8> {
    [&[0][..], &(message.0.len() as u32).to_be_bytes(), &message.0].concat()
}

#[test]
fn an_empty_node_of_256_mib_takes_5000_connections_c180() {
    let cluster = node_of(256, "many-connections");
    let _connections = open_connections(&cluster.ports.client(0), 5_000);
    assert!(!status(&cluster).contains("client-bytes"));
}

#[test]
fn an_empty_node_of_256_mib_takes_30000_watches_and_5000_calls_c180() {
    let cluster = node_of(256, "many-watches");
    cluster.client(LONG).put(b"object", &[7; 5_000]).expect("it is written");
    let _watches = open_watches(&cluster.ports.etcd(0), 30_000);
    read_at_once(&cluster.ports.etcd(0), b"object", 5_000);
    assert!(!status(&cluster).contains("client-bytes"));
}

#[test]
fn the_keys_take_their_memory_back_from_the_newest_connections_c99() {
    let cluster = node_of(128, "recall");
    let mut client = cluster.client(LONG);
    client.put(b"first", b"").expect("it is written");
    let mut used = Instant::now();
    let mut connections = open_connections(&cluster.ports.client(0), 2_000);
    let value = vec![7; 128 << 10];
    let failure = (0_u32..).find_map(|number| {
        // Long idle connections would be closed before the newest, and a busy machine takes that long.
        if used.elapsed() >= Duration::from_millis(CLIENT_SILENCE_MS / 3) {
            used = Instant::now();
            let request = encoded(1, &Request::History);
            // The node may have closed some of them already.
            connections[..1_999].iter_mut().for_each(|older| drop(older.write_all(&request)));
        }
        Some((number, client.put(&number.to_be_bytes(), &value).err()?))
    });
    let (written, error) = failure.expect("the store fills up");
    assert!(error.reason == Reason::NoSpace && written / 8 >= 56, "after {written} values: {error}");
    let mut goodbye = Vec::new();
    connections[1_999].read_to_end(&mut goodbye).expect("the newest is closed");
    assert!(String::from_utf8_lossy(&goodbye).contains("less free memory"));
    let address = cluster.ports.client(0);
    assert!(client.status_of(&address).is_ok(), "the oldest is still served");
    drop(connections);
    wait_until(LONG, "the status names the setting", || status(&cluster).contains("client-bytes"));
}
