//! Tests the probes and replies of a member before it counts (C-177).

use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixDatagram;

use serde_json::json;
use testkit::wait_for;

use super::deployed::{Deployed, plain, request};
use super::{Gateway, LONG, int, start, start_node};
use crate::harness::raw::GRPC_GREETING;
use crate::harness::{Setup, wait_until};

const READY_LINE: &str = "ready to serve client requests";
/// A HEADERS frame with a whole request for `/livez`.
const PROBE: &[u8] = b"\0\0\x0a\x01\x05\0\0\0\x01\x82\x86\x04\x06/livez";

#[test]
fn a_founder_greets_no_grpc_client_before_its_cluster_and_shows_its_log_after_a_restart_c177() {
    let mut deployed = Deployed::prepare("as-etcd-readiness", 2);
    let start = |deployed: &mut Deployed, node| deployed.start(node, &deployed.flags(node, ["http"; 2]));
    start(&mut deployed, 0);
    let address = deployed.cluster.ports.etcd(0);
    let connect = |bytes: &[u8]| {
        let mut socket = wait_for(LONG, "the port is open", || plain(&address).ok());
        socket.write_all(bytes).expect("it is connected");
        socket
    };
    let mut client = connect(GRPC_GREETING);
    connect(&[GRPC_GREETING, PROBE].concat()).read_exact(&mut [0; 9]).expect("a probe is answered");
    assert!(deployed.page(0, "/readyz/non_learner").expect("a page").starts_with("HTTP/1.1 503"));
    client.set_nonblocking(true).expect("a socket");
    assert_eq!(client.read(&mut [0; 9]).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
    assert!(!deployed.log(0).contains(READY_LINE));

    start(&mut deployed, 1);
    deployed.wait_for_line(0, READY_LINE);
    client.set_nonblocking(false).expect("a socket");
    client.read_exact(&mut [0; 9]).expect("the same connection gets its settings");

    deployed.wait_until_ready(0);
    let mut etcd = Gateway::connect(&deployed.cluster, 0);
    etcd.put("k", "v");
    let before = etcd.call("maintenance/status", json!({}));
    deployed.cluster.stop(1, LONG);
    deployed.cluster.stop(0, LONG);
    start(&mut deployed, 0);
    let status = || Gateway::try_connect(&deployed.cluster, 0)?.try_call("maintenance/status", json!({})).ok();
    let after = wait_for(LONG, "the member answers", status);
    assert!(int(&after["header"]["revision"]) >= int(&before["header"]["revision"]), "{before} {after}");
    for field in ["raftIndex", "raftTerm"] {
        assert!(int(&after[field]) >= int(&before[field]), "{before} {after}");
    }
    assert!(after.get("dbSize").is_some(), "etcdctl divides by it: {after}");
}

/// A member of etcd calls like this after a MemberAdd. A leader with another CA or scheme fails in the same way.
#[test]
fn a_node_whose_caller_has_failed_does_not_report_that_its_start_is_complete_c177() {
    let mut deployed = Deployed::prepare("as-etcd-failed-call", 2);
    let dir = tempfile::tempdir().expect("a directory");
    let manager = UnixDatagram::bind(dir.path().join("notify")).expect("a socket");
    manager.set_read_timeout(Some(LONG)).expect("a socket");
    let mut command = deployed.command("etcd", &deployed.flags(0, ["http"; 2]));
    command.env("NOTIFY_SOCKET", dir.path().join("notify"));
    deployed.cluster.start_as(0, command);
    let mut caller = wait_for(LONG, "the port is open", || plain(&deployed.cluster.ports.peer(0)).ok());
    caller.write_all(b"GET /raft/stream/message/1 HTTP/1.1\r\nHost: m0\r\n\r\n").expect("it is connected");

    // The first status is due later than the signal of a node that nobody calls.
    let mut message = [0; 256];
    while !message.starts_with(b"STATUS=") {
        manager.recv(&mut message).expect("a notification");
        assert!(!message.starts_with(b"READY=1"), "{}", deployed.log(0));
    }
    assert!(String::from_utf8_lossy(&message).contains("a call at the peer port has failed"));
    deployed.wait_for_line(0, "cannot share a cluster with raftkv");
}

#[test]
fn a_learner_fails_readyz_at_every_port_c177() {
    let mut deployed = Deployed::prepare("as-etcd-learner-probes", 3);
    let ports = deployed.cluster.ports.clone();
    deployed.cluster.founders = 2;
    deployed.start_plain("");
    let learner = json!({ "peerURLs": [format!("http://{}", ports.peer(2))], "isLearner": true });
    Gateway::connect(&deployed.cluster, 0).call("cluster/member/add", learner);
    deployed.cluster.founders = 3;
    // Under etcd's flags, nothing else listens at the native client port.
    let probes = ports.client(2);
    let flags = deployed.flags(2, ["http"; 2]);
    deployed.start(2, &format!("{flags} --initial-cluster-state=existing RAFTKV_LISTEN_PROBES={probes}"));

    for address in [ports.etcd(2), ports.admin(2), probes] {
        let get = |path: &str| plain(&address).and_then(|socket| request(socket, &format!("GET {path}"), ""));
        let is_healthy = || get("/health").is_ok_and(|page| page.starts_with("HTTP/1.1 200"));
        wait_until(LONG, "the learner has caught up", is_healthy);
        let page = get("/readyz").expect("a page");
        assert!(page.starts_with("HTTP/1.1 503") && page.contains("is a learner"), "{address}: {page}");
    }
}

#[test]
fn a_sole_founder_listens_for_claims_unless_it_is_on_loopback_c135() {
    for (host, listens) in [("127.0.0.1", false), ("db0.example", true)] {
        let mut deployed = Deployed::prepare("as-etcd-sole", 1);
        let own = format!("--initial-advertise-peer-urls=http://{host}:1 --initial-cluster=m0=http://{host}:1");
        deployed.start(0, &format!("{} {own}", deployed.flags(0, ["http"; 2])));
        deployed.wait_for_line(0, READY_LINE);
        assert!(deployed.page(0, "/readyz").expect("a page").starts_with("HTTP/1.1 200"));
        assert_eq!(deployed.log(0).contains("listening for 5 s"), listens, "{}", deployed.log(0));
    }
}

#[test]
fn a_node_that_waits_for_its_replacement_leaves_grpc_clients_to_the_others_c177() {
    let mut cluster = start("etcd-waiting-node", 3, Setup::default());
    cluster.kill(2);
    std::fs::remove_dir_all(cluster.data(2)).expect("it has a directory");
    start_node(&mut cluster, 2);
    let mut client = wait_for(LONG, "the port is open", || plain(&cluster.ports.etcd(2)).ok());
    client.write_all(GRPC_GREETING).expect("it is connected");
    assert!(Gateway::connect(&cluster, 2).try_call("cluster/member/list", json!({})).is_err());
    client.set_nonblocking(true).expect("a socket");
    assert_eq!(client.read(&mut [0; 9]).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));

    cluster.retry(LONG, &["member", "replace", "2"]);
    client.set_nonblocking(false).expect("a socket");
    client.read_exact(&mut [0; 9]).expect("the same connection gets its settings");
}
