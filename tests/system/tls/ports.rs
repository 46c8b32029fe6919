//! Tests of which connections the ports of a running node accept.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::Instant;

use protocol::reply::Reason;
use protocol::request::Request;
use raftkv::limits::tls::{CLIENT_HANDSHAKES_MAX, HANDSHAKE_MS, PEER_HANDSHAKES_MAX};

use super::pki::{Identity, node_params};
use super::{
    assert_alert, bad, cli, counter, get, greet, hello, ping, plain, prepare, read_frame, refusal, secure, set_flags,
    start, until,
};
use crate::harness::raw::encoded;

#[test]
fn bad_certificates_are_refused_at_every_port_c57() {
    let ca = Identity::ca();
    let mut cluster = prepare("tls-bad", 1, &ca, &[]);
    let redis = [cluster.ports.client(1), cluster.ports.client(2)];
    set_flags(&mut cluster, &["--tls-crl=DIR/crl", "--listen-redis", &redis[0], "--listen-redis-cluster", &redis[1]]);
    fs::write(cluster.dir.join("crl"), ca.revoke(&bad::REVOKED)).expect("a file");
    let cluster = start(cluster);
    let client = |own: Option<&Identity>| greet(secure(&cluster.ports.client(0), &ca, own));
    let peer = |own: Option<&Identity>| greet(secure(&cluster.ports.peer(0), &ca, own));
    let admin = |own: Option<&Identity>| get(secure(&cluster.ports.admin(0), &ca, own), "/status");
    for (what, own) in bad::anywhere(&ca) {
        assert_alert(client(Some(&own)), what);
        assert_alert(peer(Some(&own)), what);
        assert_alert(admin(Some(&own)), what);
        redis.iter().for_each(|address| assert_alert(ping(secure(address, &ca, Some(&own))), what));
    }
    for (what, own) in bad::for_peers(&ca) {
        assert_alert(peer(Some(&own)), what);
        assert_eq!(refusal(&client(Some(&own)).expect(what)), None);
    }
    assert_alert(client(None), "none");
    assert_alert(peer(None), "none");
    assert!(admin(None).expect("an answer").starts_with("HTTP/1.1 403"));
    for address in &redis {
        assert_alert(ping(secure(address, &ca, None)), "none");
        assert!(ping(plain(address)).expect("an answer").contains("TLS"));
        assert_eq!(ping(secure(address, &ca, Some(&ca.client()))).expect("an answer"), "+PONG\r\n");
    }
    for good in [ca.node(), bad::below_rsa(&ca, 2048, "sha256")] {
        assert_eq!(refusal(&client(Some(&good)).expect("an answer")), None);
        peer(Some(&good)).expect("an answer");
        assert!(admin(Some(&good)).expect("an answer").starts_with("HTTP/1.1 200"));
    }
    assert!(counter(&cluster, 0, "tls_handshakes_failed") >= 14 * 5 + 3 + 4);
    until("the log has the cause", || cluster.log(0).contains("(its certificate is not from a trusted CA"));
}

#[test]
fn without_tls_only_probes_and_the_local_socket_are_served_c63() {
    let ca = Identity::ca();
    let mut cluster = prepare("tls-plain", 1, &ca, &[]);
    let (admin, probes) = (cluster.ports.admin(0), cluster.ports.admin(1));
    set_flags(&mut cluster, &["--listen-probes", &probes]);
    let cluster = start(cluster);
    for address in [cluster.ports.client(0), cluster.ports.peer(0)] {
        let mut socket = plain(&address);
        assert_eq!(refusal(&greet(&socket).expect("an answer")), Some(Reason::TlsRequired));
        assert_eq!(socket.read(&mut [0]).expect("an end"), 0);
    }
    until("it is ready", || get(plain(&probes), "/readyz").expect("an answer").ends_with("ok\n"));
    for (address, others) in [(&admin, "403"), (&probes, "404")] {
        for (path, code) in [("/livez", "200"), ("/readyz", "200"), ("/metrics", others), ("/status", others)] {
            for page in [get(plain(address), path), get(secure(address, &ca, None), path)] {
                assert_eq!(&page.expect("an answer")[9..12], code, "{path}");
            }
        }
    }
    let data = fs::File::open(cluster.data(0)).expect("a directory");
    let local = UnixStream::connect(format!("/proc/self/fd/{}/raftkv.sock", std::os::fd::AsRawFd::as_raw_fd(&data)));
    assert_eq!(refusal(&greet(local.expect("it listens")).expect("an answer")), None);
}

#[test]
fn clients_may_have_an_ca_of_their_own_and_be_revoked_while_the_node_runs() {
    let (nodes, clients) = (Identity::ca(), Identity::ca());
    let flags = ["--tls-client-ca=DIR/clients", "--tls-client-certs=optional", "--tls-crl=DIR/crl"];
    let cluster = prepare("tls-clients", 1, &nodes, &flags);
    fs::write(cluster.dir.join("clients"), &clients.pem).expect("a file");
    fs::write(cluster.dir.join("crl"), clients.revoke(&[])).expect("a file");
    clients.client().install(&cluster.dir, "client", &nodes.pem);
    let cluster = start(cluster);
    let connect = |own: Option<&Identity>| secure(&cluster.ports.client(0), &nodes, own);
    let own = clients.issue(node_params(), |params| params.serial_number = Some(7.into()));
    greet(connect(None)).expect("a certificate is optional");
    assert_alert(greet(connect(Some(&nodes.node()))), "a node's");
    assert_alert(greet(secure(&cluster.ports.peer(0), &nodes, Some(&own))), "the clients' authority makes no nodes");
    let mut open = connect(Some(&own));
    greet(&mut open).expect("not revoked yet");
    fs::write(cluster.dir.join("crl"), clients.revoke(&[7])).expect("a file");
    until("the list is loaded", || counter(&cluster, 0, "tls_reloads") == 1);
    assert_alert(greet(connect(Some(&own))), "revoked");
    assert_eq!(open.read(&mut [0]).expect("an end"), 0);
}

/// The first requests arrive with the end of the handshake. The limit on requests in flight (`--credits`) delays the last requests after they
/// were read from the socket, so no socket event announces them.
#[test]
fn requests_that_share_a_record_and_wait_for_credits_are_all_answered_c55() {
    let ca = Identity::ca();
    let cluster = start(prepare("tls-credits", 1, &ca, &["--credits=16", "--io-threads=2"]));
    cli(&cluster, &["put", "key", &"v".repeat(9_000)]);
    let mut stream = secure(&cluster.ports.client(0), &ca, Some(&ca.client()));
    let requests: Vec<u8> = (1..=1_000).flat_map(|number| encoded(number, &Request::Get { key: b"key" })).collect();
    stream.conn.writer().write_all(&[hello(), requests.clone()].concat()).expect("it is buffered");
    assert_eq!(refusal(&read_frame(&mut stream).expect("an answer")), None);
    stream.conn.refresh_traffic_keys().expect("a key update");
    stream.write_all(&requests).expect("a write");
    stream.conn.send_close_notify();
    (0..2_000).for_each(|_| assert!(read_frame(&mut stream).expect("a reply").len() > 9_000));
    assert_eq!(stream.read(&mut [0]).expect("close_notify"), 0);
    assert!(counter(&cluster, 0, "credits_paused") > 0);
}

#[test]
fn stalled_handshakes_are_bounded_time_out_and_do_not_block_peers_c56() {
    raftkv::system::raise_file_limit();
    let ca = Identity::ca();
    let (cluster, own) = (start(prepare("tls-stalled", 1, &ca, &[]).with_short_timeouts()), ca.node());
    let connect = |address: String| secure(&address, &ca, Some(&own));
    let mut open = connect(cluster.ports.client(0));
    greet(&mut open).expect("an answer");
    let stall = |address: String| {
        let mut socket = plain(&address);
        socket.write_all(&[0x16, 3, 1]).expect("a write");
        socket
    };
    let mut clients: Vec<_> = (0..CLIENT_HANDSHAKES_MAX).map(|_| stall(cluster.ports.client(0))).collect();
    let _peers: Vec<_> = (0..2 * PEER_HANDSHAKES_MAX).map(|_| stall(cluster.ports.peer(0))).collect();
    greet(connect(cluster.ports.peer(0))).expect("a peer gets in");
    open.write_all(&encoded(1, &Request::Status)).expect("a write");
    read_frame(&mut open).expect("open connections are served");
    greet(connect(cluster.ports.client(0))).expect("one more waits in the backlog");
    let metrics = get(connect(cluster.ports.admin(0)), "/metrics").expect("a page");
    let name = "raftkv_client_connections_turned_away_total{cause=\"handshake\"} ";
    let late = metrics.lines().find_map(|line| line.strip_prefix(name)).expect("a sample");
    assert_ne!(late, "0", "it was let in before another had run out of time");
    clients.iter_mut().for_each(|socket| assert_eq!(socket.read(&mut [0]).expect("an end"), 0));
}

#[test]
fn stalled_handshakes_make_way_when_memory_is_short_c181() {
    let ca = Identity::ca();
    let mut cluster = prepare("tls-make-way", 1, &ca, &[]);
    // This memory has space for about 150 handshakes.
    crate::memory::start_within(&mut cluster, 0, crate::harness::raftkv(), 64);
    cluster.wait_for_leader();
    let own = ca.node();
    let began = Instant::now();
    let mut stalled: Vec<_> = (0..200).map(|_| plain(&cluster.ports.client(0))).collect();
    stalled.iter_mut().step_by(2).for_each(|socket| socket.write_all(&[0x16, 3, 1]).expect("a write"));
    greet(secure(&cluster.ports.client(0), &ca, Some(&own))).expect("a client gets in");
    assert!(began.elapsed().as_millis() < u128::from(HANDSHAKE_MS), "it has waited for a timeout");
}

#[test]
fn a_record_that_has_begun_continues_a_pipeline_c68() {
    let ca = Identity::ca();
    let mut cluster = prepare("tls-pipeline", 3, &ca, &[]);
    let address = cluster.ports.client(3);
    set_flags(&mut cluster, &["--listen-redis", &address, "--redis-leader-wait=100ms"]);
    cluster.start_node(0);
    until("it listens", || TcpStream::connect(&address).is_ok());
    let mut client = secure(&address, &ca, Some(&ca.client()));
    assert_eq!(ping(&mut client).expect("an answer"), "+PONG\r\n");
    for (missing, expected) in [(0, "-LOADING"), (1, "-ERR unavailable")] {
        let mut records = Vec::new();
        for command in &["GET n\r\n", "INCR n\r\n"][..=missing] {
            client.conn.writer().write_all(command.as_bytes()).expect("a buffer");
            client.conn.write_tls(&mut records).expect("a buffer");
        }
        client.sock.write_all(&records[..records.len() - missing]).expect("it is open");
        let reply = support::resp::reply(&mut std::io::BufReader::new(&mut client)).expect("a reply");
        assert!(reply.starts_with(expected), "{reply}");
    }
}

/// Connects from the loopback address 127.0.0.2.
fn from_elsewhere(address: &str) -> TcpStream {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
    socket.bind(&SocketAddr::from(([127, 0, 0, 2], 0)).into()).expect("loopback");
    socket.connect(&address.parse::<SocketAddr>().expect("an address").into()).expect("it listens");
    socket.set_read_timeout(Some(super::LONG)).expect("an option");
    socket.into()
}

#[test]
fn an_address_has_a_bound_with_and_without_tls_c56() {
    const BOUND: &str = "--clients-per-address=8";
    for has_tls in [false, true] {
        let mut cluster = prepare("tls-address", 1, &Identity::ca(), &["--tls=prefer", BOUND]);
        if !has_tls {
            cluster.set_flags(&[BOUND, "--listen-redis", &cluster.ports.client(1)]);
            cluster.client_flags.clear();
        }
        let cluster = start(cluster);
        let connect = || from_elsewhere(&cluster.ports.client(0));
        let mut open: Vec<_> = (0..8).map(|_| connect()).collect();
        open.iter_mut().for_each(|socket| drop(greet(socket).expect("within the bound")));
        greet(connect()).expect_err("one too many");
        if !has_tls {
            let said = std::io::read_to_string(from_elsewhere(&cluster.ports.client(1))).expect("a reason");
            assert!(said.starts_with("-ERR max number of clients"), "{said}");
        }
        until("the log names the remedy", || cluster.log(0).contains("raise `clients-per-address`"));
        cli(&cluster, &["put", "another", "address"]);
        open.pop();
        until("its place is free", || greet(connect()).is_ok());
    }
}

#[test]
fn idle_connections_do_not_evict_a_peers_handshake_c56() {
    let ca = Identity::ca();
    let (cluster, own) = (start(prepare("tls-pushed", 1, &ca, &[])), ca.node());
    let mut peer = secure(&cluster.ports.peer(0), &ca, Some(&own));
    peer.conn.write_tls(&mut peer.sock).expect("a ClientHello");
    peer.sock.peek(&mut [0]).expect("its answer");
    let _silent: Vec<_> = (0..2 * PEER_HANDSHAKES_MAX).map(|_| plain(&cluster.ports.peer(0))).collect();
    greet(secure(&cluster.ports.peer(0), &ca, Some(&own))).expect("all before it were accepted");
    greet(peer).expect("it has kept its place");
}

#[test]
fn a_list_that_revokes_the_node_s_own_certificate_counts_c58() {
    let ca = Identity::ca();
    let leaked = ca.issue(node_params(), |params| params.serial_number = Some(7.into()));
    let cluster = prepare("tls-leaked", 1, &ca, &["--tls-crl=DIR/crl"]);
    leaked.install(&cluster.dir, 0, &ca.pem);
    fs::write(cluster.dir.join("crl"), ca.revoke(&[])).expect("a file");
    let cluster = start(cluster);
    let connect = || greet(secure(&cluster.ports.peer(0), &ca, Some(&leaked)));
    connect().expect("not revoked yet");
    fs::write(cluster.dir.join("crl"), ca.revoke(&[7])).expect("a file");
    until("the node has read the list", || cluster.log(0).contains("the certificate is revoked"));
    assert_alert(connect(), "revoked");
}

#[test]
fn a_damaged_record_after_the_last_response_is_harmless() {
    let ca = Identity::ca();
    let cluster = start(prepare("tls-drained", 1, &ca, &[]));
    for _ in 0..2 {
        let mut stream = secure(&cluster.ports.admin(0), &ca, None);
        get(&mut stream, "/livez").expect("an answer");
        stream.sock.write_all(&[&[0x17, 3, 3, 0, 32][..], &[0; 32]].concat()).expect("a write");
    }
    cli(&cluster, &["put", "key", "value"]);
}

#[test]
fn the_dashboard_shows_keys_to_a_certificate_and_knows_the_names_in_its_own_c93() {
    let ca = Identity::ca();
    let cluster = start(prepare("tls-dashboard", 1, &ca, &["--tls-client-certs=optional"]));
    let code = |own: Option<&Identity>, path: &str, host: &str| {
        let mut stream = secure(&cluster.ports.admin(0), &ca, own);
        stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n").as_bytes()).expect("the node reads");
        std::io::read_to_string(stream).expect("a response")[9..12].to_owned()
    };
    assert_eq!([code(None, "/api/keys", "localhost"), code(None, "/", "site.example")], ["401"; 2]);
    assert_eq!([code(Some(&ca.client()), "/api/keys", "site.example"), code(None, "/", "raftkv")], ["200"; 2]);
}

#[test]
fn nodes_ask_each_other_for_reports_over_tls_c93() {
    let cluster = start(prepare("tls-reports", 3, &Identity::ca(), &[]));
    let report = |command| {
        serde_json::from_slice::<serde_json::Value>(&cluster.cli(&[command, "-o", "json"]).stdout).expect("JSON")
    };
    until("all nodes answer", || report("clients")["missing"] == serde_json::json!([]));
    assert!(
        report("clients")["clients"]
            .as_array()
            .is_some_and(|groups| !groups.is_empty() && groups.iter().all(|group| group["tls"] == true))
    );
    assert_eq!(
        report("doctor")["checks"]
            .as_array()
            .expect("a list")
            .iter()
            .filter(|check| check["name"] == "certificates")
            .count(),
        3
    );
}
