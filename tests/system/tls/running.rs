//! Clusters under load: enabling TLS, rotating certificates, and checking that recorded traffic is encrypted.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use client::{Client, Settings};

use super::pki::Identity;
use super::{LONG, assert_alert, cli, counter, get, greet, prepare, secure, set_flags, start, status, until};
use crate::harness::Cluster;
use crate::harness::load::{Ledger, Load};

fn restart(cluster: &mut Cluster, node: usize) {
    cluster.stop(node, LONG);
    cluster.start_node(node);
    until("it is connected with both others", || counter(cluster, node, "peer_connections") >= 2);
}

fn assert_no_request_failed(load: Load) -> Ledger {
    load.wait_for_more(10, LONG);
    let ledger = load.finish();
    ledger.assert_none_failed();
    ledger
}

#[test]
fn from_off_to_require_without_a_failed_request_c54() {
    let ca = Identity::ca();
    let mut cluster = prepare("tls-enable", 3, &ca, &["--tls=off"]);
    let with_tls = std::mem::take(&mut cluster.client_flags);
    let mut cluster = start(cluster);
    let roll = |cluster: &mut Cluster, mode, load: &Load| {
        set_flags(cluster, &["--tls", mode]);
        for node in 0..3 {
            restart(cluster, node);
            load.wait_for_more(10, LONG);
        }
    };
    let plain = Load::paced(&cluster, "plain", 2);
    roll(&mut cluster, "accept", &plain);
    assert_eq!(counter(&cluster, 2, "tls_handshakes"), 0);
    roll(&mut cluster, "prefer", &plain);
    assert!(counter(&cluster, 2, "tls_handshakes") >= 2);
    let secure = Load::paced_with(&cluster, ca.client().access(&ca.pem), "secure", 2);
    let plain = assert_no_request_failed(plain);
    cluster.client_flags = with_tls;
    roll(&mut cluster, "require", &secure);
    assert_no_request_failed(secure).check(&cluster);
    plain.check(&cluster);
}

/// Gives a node new files that contain only the CA `ca`, and waits until it presents the new certificate.
fn renew(cluster: &Cluster, node: usize, ca: &Identity) {
    let own = ca.node();
    own.install(&cluster.dir, node, &ca.pem);
    cluster.signal(node, libc::SIGHUP);
    until("the new certificate is presented", || {
        let mut stream = secure(&cluster.ports.admin(node), ca, None);
        get(&mut stream, "/livez").is_ok() && stream.conn.peer_certificates() == Some(&own.chain())
    });
}

#[test]
fn rotations_and_a_new_ca_without_a_failed_request_c58() {
    let rotations_per_ca = testkit::amount(2, 10);
    let [old, new, clients] = [(); 3].map(|()| Identity::ca());
    let both = format!("{}{}", old.pem, new.pem);
    let cluster = prepare("tls-rotate", 3, &old, &["--tls-client-ca=DIR/clients"]);
    std::fs::write(cluster.dir.join("clients"), &clients.pem).expect("a file");
    clients.client().install(&cluster.dir, "client", &both);
    let mut cluster = start(cluster);
    let rotate = |cluster: &Cluster, ca, load: &Load| {
        (0..3).for_each(|node| renew(cluster, node, ca));
        load.wait_for_more(10, LONG);
    };
    let load = Load::paced_with(&cluster, clients.client().access(&both), "key", 2);
    (0..rotations_per_ca).for_each(|_| rotate(&cluster, &old, &load));

    // Node 2 knows only the old CA, and must reconnect to nodes whose files contain only the new CA.
    for node in 0..2 {
        renew(&cluster, node, &new);
        restart(&mut cluster, 2);
        load.wait_for_more(10, LONG);
    }
    until("status says who is missing", || status(&cluster, 0)["notes"].to_string().contains("until node 2 has"));
    renew(&cluster, 2, &new);
    for node in 0..3 {
        until("the old authority is retired", || counter(&cluster, node, "tls_former_authorities") == 0);
        assert_alert(greet(secure(&cluster.ports.peer(node), &new, Some(&old.node()))), "of the old authority");
    }
    // The change of the CA was the first rotation.
    (1..rotations_per_ca).for_each(|_| rotate(&cluster, &new, &load));
    assert_eq!(counter(&cluster, 0, "tls_reloads"), 2 * rotations_per_ca);
    assert_no_request_failed(load).check(&cluster);
}

#[test]
fn clients_of_a_retired_ca_are_refused_c58() {
    let (old, new) = (Identity::ca(), Identity::ca());
    let cluster = start(prepare("tls-retired", 1, &old, &[]));
    renew(&cluster, 0, &new);
    new.client().install(&cluster.dir, "client", &new.pem);
    until("the old authority is retired", || counter(&cluster, 0, "tls_former_authorities") == 0);
    assert_alert(greet(secure(&cluster.ports.client(0), &new, Some(&old.client()))), "of the old authority");
}

#[test]
fn nodes_with_incompatible_tls_modes_log_why() {
    let mut cluster = prepare("tls-skipped", 2, &Identity::ca(), &[]);
    cluster.start_node(0);
    set_flags(&mut cluster, &["--tls=off"]);
    cluster.start_node(1);
    until("node 0 says why", || cluster.log(0).contains("no TLS connection with node 1: it does not speak TLS"));
    until("node 1 says why", || cluster.log(1).contains("node 0 refuses this node: the node accepts only TLS"));
}

/// Forwards one port, and records both directions.
struct Proxy {
    address: String,
    seen: Arc<Mutex<Vec<u8>>>,
    stops: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Proxy {
    fn start(address: String, behind: String) -> Proxy {
        let listener = TcpListener::bind(&address).expect("a free port");
        let (seen, stops) = (Arc::<Mutex<Vec<u8>>>::default(), Arc::<AtomicBool>::default());
        let (record, stop) = (seen.clone(), stops.clone());
        let thread = thread::spawn(move || {
            for near in listener.incoming().flatten().take_while(|_| !stop.load(Ordering::Acquire)) {
                let Ok(far) = TcpStream::connect(&behind) else { continue };
                let (near, far) = (Arc::new(near), Arc::new(far));
                for (from, to) in [(near.clone(), far.clone()), (far, near)] {
                    let record = record.clone();
                    thread::spawn(move || forward(&from, &to, &record));
                }
            }
        });
        Proxy { address, seen, stops, thread }
    }

    fn finish(self) -> String {
        self.stops.store(true, Ordering::Release);
        drop(TcpStream::connect(&self.address));
        self.thread.join().expect("it ends");
        String::from_utf8_lossy(&self.seen.lock().expect("no panic")).into_owned()
    }
}

/// Forwards data in pieces that split TLS records.
fn forward(mut from: &TcpStream, mut to: &TcpStream, record: &Mutex<Vec<u8>>) {
    let mut piece = [0; 1_399];
    let _ = to.set_nodelay(true);
    while let Ok(n @ 1..) = from.read(&mut piece) {
        record.lock().expect("no panic").extend_from_slice(&piece[..n]);
        if to.write_all(&piece[..n]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}

/// Records the traffic on the client ports and on the peer ports during writes, a read, a snapshot transfer and a backup.
fn record(mode: &str) -> [String; 2] {
    let ca = Identity::ca();
    let flags = ["--tls", mode, "--segment-bytes=256KiB", "--value-bytes-max=128KiB", "--log=debug"];
    let mut cluster = prepare(&format!("tls-proxy-{mode}"), 3, &ca, &flags);
    let mut access = ca.client().access(&ca.pem);
    if mode == "off" {
        (cluster.client_flags, access) = Default::default();
    }
    let ports = &cluster.ports;
    let clients = [0, 1, 2].map(|node| Proxy::start(ports.client(node), ports.client(node + 3)));
    let peers = [0, 1, 2].map(|node| Proxy::start(ports.peer(node), ports.peer(node + 3)));
    let start_behind = |cluster: &mut Cluster, node: usize| {
        let (client, peer) = (cluster.ports.client(node + 3), cluster.ports.peer(node + 3));
        cluster.start_node_with(node, &["--listen-client", &client, "--listen-peer", &peer]);
    };
    (0..3).for_each(|node| start_behind(&mut cluster, node));
    cluster.wait_caught_up();
    cluster.kill(2);
    let (value, others) = ("canary".repeat(20_000), [0, 1].map(|node| cluster.ports.client(node)));
    let settings = Settings { timeout: LONG, ..Settings::new(others.to_vec()) };
    let mut client = Client::with_access(settings, access).expect("a client");
    until("the logs are cut off", || {
        client.update(b"key", value.as_bytes()).expect("a write");
        for address in &others {
            client.admin().take_snapshot(Some(address)).expect("a snapshot");
        }
        (0..2).all(|node| !cluster.data(node).join("log-0000000000000001").exists())
    });
    start_behind(&mut cluster, 2);
    until("a snapshot is installed", || counter(&cluster, 2, "snapshots_installed") > 0);
    assert!(cli(&cluster, &["get", "key"]) == value);
    cli(&cluster, &["snapshot", "save", &cluster.dir.join("backup").to_string_lossy()]);
    let (key, log) = (std::fs::read_to_string(cluster.dir.join("0.key")).expect("a key"), cluster.log(0));
    assert!(key.lines().chain(["canary"]).all(|secret| !log.contains(secret)));
    [clients, peers].map(|proxies| proxies.map(Proxy::finish).concat())
}

#[test]
fn a_recording_proxy_sees_no_plaintext() {
    for (mode, is_legible) in [("off", true), ("require", false)] {
        for seen in record(mode) {
            assert!(seen.len() > 240_000, "the traffic has passed the proxy");
            assert_eq!(["canary", "RAFTKV\r\n", "RKVSNAP"].map(|mark| seen.contains(mark)), [is_legible; 3], "{mode}");
        }
    }
}
