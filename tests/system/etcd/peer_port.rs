//! What scripts and gateways need of the peer port under etcd's flags (C-253). `access` tests who gets the pages.

use std::net::TcpListener;

use rustls::server::Acceptor;
use serde_json::json;
use testkit::wait_for;

use super::certificates::PEER_TLS;
use super::deployed::{Deployed, plain, request};
use super::{Gateway, LONG};
use crate::harness::raw::{connect, exchange};
use crate::harness::{Cluster, wait_until};
use crate::tls::pki::Identity;

/// Returns the status and the body of a page at a member's peer port, once that port is open.
fn page(deployed: &Deployed, node: usize, path: &str) -> (String, String) {
    let get = || request(plain(&deployed.cluster.ports.peer(node))?, &format!("GET {path}"), "{}");
    let response = wait_for(LONG, "the peer port answers", || get().ok());
    let (head, body) = response.split_once("\r\n\r\n").expect("an HTTP response");
    (head[9..12].to_owned(), body.to_owned())
}

#[test]
fn the_peer_port_lists_the_members_from_its_start_c253() {
    let mut deployed = Deployed::prepare("peer-pages", 3);
    deployed.cluster.founders = 2;
    let peers = [0, 1, 2].map(|node| format!("http://{}", deployed.cluster.ports.peer(node)));
    let clients = [0, 1].map(|node| format!(r#","clientURLs":["http://{}"]"#, deployed.cluster.ports.etcd(node)));
    let entry = |node: usize, rest: &str| format!(r#"{{"id":{},"peerURLs":["{}"]{rest}}}"#, node + 1, peers[node]);
    let founder = |node: usize, rest: &str| entry(node, &format!(r#","name":"m{node}"{rest}"#));

    deployed.start(0, &deployed.flags(0, ["http"; 2]));
    assert!(page(&deployed, 0, "/version").1.starts_with(r#"{"etcdserver":"3.6."#));
    assert_eq!(page(&deployed, 0, "/members").1, format!("[{},{}]\n", founder(0, ""), founder(1, "")));

    deployed.start(1, &deployed.flags(1, ["http"; 2]));
    deployed.wait_until_ready(0);
    let mut gateway = Gateway::connect(&deployed.cluster, 0);
    let added = json!({ "peerURLs": [peers[2]], "isLearner": true });
    wait_until(LONG, "the member is added", || gateway.try_call("cluster/member/add", added.clone()).is_ok());
    let entries = [founder(0, &clients[0]), founder(1, &clients[1]), entry(2, r#","isLearner":true"#)];
    let listed = ("200".to_owned(), format!("[{}]\n", entries.join(",")));
    wait_until(LONG, "the member is listed", || page(&deployed, 1, "/members") == listed);
}

#[test]
fn a_member_that_has_not_joined_lists_nobody_c253() {
    let mut deployed = Deployed::prepare("peer-pages-outsider", 2);
    deployed.start(1, &format!("{} --initial-cluster-state=existing", deployed.flags(1, ["http"; 2])));
    assert_eq!(["/members", "/version"].map(|path| page(&deployed, 1, path).0), ["503", "200"]);
}

#[test]
fn the_peer_port_has_no_pages_under_raftkvs_own_settings_c253() {
    let cluster = Cluster::start("no-peer-pages", 1);
    cluster.wait_for_leader();
    assert!(exchange(connect(&cluster.ports.peer(0)), b"GET /members HTTP/1.0\r\n\r\n").is_empty());
}

#[test]
fn a_member_names_the_host_of_a_peers_url_in_its_handshake_c253() {
    for (host, name) in [("localhost", Some("localhost")), ("127.0.0.1", None)] {
        let mut deployed = Deployed::prepare("server-name", 2);
        let ca = Identity::ca();
        ca.node().install(&deployed.cluster.dir, "peer", &ca.pem);
        let other = deployed.cluster.ports.peer(1);
        let gateway = TcpListener::bind(&other).expect("the port is free");
        gateway.set_nonblocking(true).expect("a socket");
        let flags = deployed.flags(0, ["http", "https"]).replace(&other, &other.replace("127.0.0.1", host));
        deployed.start(0, &format!("{flags} {PEER_TLS}"));
        let (mut socket, _) = wait_for(LONG, "the member dials", || gateway.accept().ok());
        socket.set_read_timeout(Some(LONG)).expect("a socket");
        let mut acceptor = Acceptor::default();
        let accepted = wait_for(LONG, "a ClientHello", || {
            acceptor.read_tls(&mut socket).expect("the member sends");
            acceptor.accept().map_err(|(error, _)| error).expect("it is valid")
        });
        assert_eq!(accepted.client_hello().server_name(), name);
    }
}
