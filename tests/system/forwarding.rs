//! Real processes whose advertised client addresses lead nowhere, as behind a load balancer or a NAT (C-391).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{Access, Client, Lease, Settings};
use protocol::request::Request;
use protocol::users::Rights;

use crate::harness::{Cluster, LONG, Proxy, Relay, Setup, text, wait_until};

/// Returns the cluster, its leader and a follower, once that redirects to the leader's advertised address.
pub fn hidden(name: &str) -> (Cluster, usize, usize) {
    let cluster = Cluster::start_with(name, 3, Setup { is_hidden: true, ..Setup::default() });
    let leader = cluster.wait_for_leader();
    let follower = (leader + 1) % 3;
    wait_for_redirect(&cluster, follower, leader);
    (cluster, leader, follower)
}

pub fn wait_for_redirect(cluster: &Cluster, follower: usize, leader: usize) {
    wait_until(LONG, "the follower names the advertised address", || {
        let output = cluster.cli_at(&cluster.ports.client(follower), &["--no-redirect", "update", "redirected", "1"]);
        text(&output.stderr).contains(&cluster.advertised(leader))
    });
}

fn settings(endpoint: String) -> Settings {
    Settings { timeout: LONG, ..Settings::new(vec![endpoint]) }
}

#[test]
fn commands_leases_and_locks_work_through_a_follower_c391() {
    let (cluster, _, follower) = hidden("forwarding-commands");
    let endpoint = cluster.ports.client(follower);
    let run = |line: &str| {
        let output = cluster.cli_at(&endpoint, &Vec::from_iter(line.split(' ')));
        (output.status.code(), text(&output.stdout))
    };
    assert_eq!(run("put key 1").0, Some(0));
    assert_eq!(run("put key 1"), {
        let direct = cluster.cli(&["put", "key", "1"]);
        (direct.status.code(), text(&direct.stdout))
    });
    let (_, status) = run("status");
    assert!(status.contains("the other nodes follow node") && !status.contains("recover"), "{status}");
    assert_eq!(run("lock name -- echo held"), (Some(0), "held\n".to_owned()));

    let lease = Lease::open(settings(endpoint.clone()), Duration::from_secs(4)).expect("it is forwarded");
    let mut client = Client::new(settings(endpoint.clone())).expect("a client");
    let large = vec![7; 1 << 20];
    for expected in 2..6 {
        assert_eq!(client.increment(b"key", 1).expect("it is forwarded").0, expected);
        client.update(b"large", &large).expect("it is forwarded");
    }
    assert!(!lease.wait_lost(Duration::from_secs(5)), "its renewals are forwarded");
    assert_eq!(client.get(b"redirected").expect("a read"), None);
}

#[test]
fn a_forwarded_write_has_the_rights_of_its_user_c391() {
    let (cluster, _, follower) = hidden("forwarding-users");
    let client = |access| Client::with_access(settings(cluster.ports.client(follower)), access).expect("a client");
    let mut anybody = client(Access::default());
    for (user, rights, prefix) in [("admin", Rights::ALL, ""), ("app", Rights::WRITE, "app/")] {
        anybody.admin().add_user(user, Some(b"password")).expect("the user is new");
        anybody.admin().grant(user, rights, prefix.as_bytes()).expect("the user exists");
    }
    anybody.admin().revoke("default", Rights::ALL, b"").expect("there is another administrator");

    let mut app = client(Access::default().with_login("app", b"password"));
    app.update(b"app/key", b"").expect("it is permitted");
    assert!(app.update(b"other", b"").expect_err("it is not permitted").denial().is_some());
    assert!(anybody.update(b"app/key", b"").expect_err("it is not permitted").denial().is_some());
    let socket = format!("unix:{}", cluster.data(follower).join("raftkv.sock").display());
    let output = cluster.cli_at(&socket, &["--timeout=2s", "update", "other", "1"]);
    assert!(text(&output.stderr).contains("the leader is at"), "the socket's rights stay on its node: {output:?}");
}

#[test]
fn a_client_goes_back_to_the_leader_once_it_can_reach_it_c391() {
    let (cluster, leader, follower) = hidden("forwarding-back");
    let writes = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&writes);
    let proxy = Proxy::start(&cluster.ports.client(follower), move |incoming, _| {
        counted.fetch_add(usize::from(matches!(incoming.request, Request::Write(_))), Ordering::Relaxed);
        true
    });
    let mut client = Client::new(settings(proxy.address.clone())).expect("a client");
    let mut passes_follower = || {
        let before = writes.load(Ordering::Relaxed);
        client.update(b"key", b"value").expect("every write succeeds");
        writes.load(Ordering::Relaxed) > before
    };
    assert!(passes_follower() && passes_follower());
    let _route = Relay::start(&cluster.advertised(leader), &cluster.ports.client(leader));
    wait_until(LONG, "a write goes straight to the leader", || !passes_follower());
}

#[test]
fn increments_through_a_follower_are_executed_once_while_the_leader_dies_c391() {
    let (mut cluster, leader, follower) = hidden("forwarding-failover");
    let endpoint = cluster.ports.client(follower);
    let sum = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut client = Client::new(settings(endpoint.clone())).expect("a client");
                for _ in 0..100 {
                    client.increment(b"count", 1).expect("the client repeats it until it has a result");
                    sum.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        wait_until(LONG, "some increments are done", || sum.load(Ordering::Relaxed) >= 20);
        cluster.kill(leader);
    });
    assert_eq!(text(&cluster.cli_at(&endpoint, &["get", "count"]).stdout).trim(), "400");
}

#[test]
fn a_read_leaves_the_only_address_of_a_node_that_has_no_leader_c391() {
    let (mut cluster, leader, follower) = hidden("forwarding-leaderless");
    let connections = Arc::new(Mutex::new(BTreeSet::new()));
    let noted = Arc::clone(&connections);
    let proxy = Proxy::start(&cluster.ports.client(follower), move |_, client| {
        noted.lock().expect("no panic").extend(client.peer_addr());
        true
    });
    cluster.kill(leader);
    cluster.kill(3 - leader - follower);
    let mut client =
        Client::new(Settings { timeout: Duration::from_secs(4), ..settings(proxy.address.clone()) }).expect("a client");
    client.get(b"key").expect_err("there is no majority");
    assert!(connections.lock().expect("no panic").len() > 1, "a load balancer would have led the read to another node");
}
