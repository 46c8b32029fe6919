//! The etcd port during elections and without a majority. The client is at node 1, and node 0 leads at first.

use base::account::Share;
use base::time::Span;
use engine::replica::{Input, ReplyTo, Request};
use kv::NamedLeaseQuery;
use protocol::command::Command;
use protocol::{LogTime, NodeId};
use support::cluster::{MemoryCluster, NO_IO_LOOP};

use super::script::Player;
use super::servers::{Raftkv, Server};

type Client = Player<Raftkv>;

fn client() -> Client {
    Player::new(Raftkv::at(1, MemoryCluster::new(3)))
}

fn leader(cluster: &MemoryCluster) -> usize {
    let leads = |node: &usize| cluster.nodes[*node].replica.published().leader() == Some(NodeId(*node as u32));
    (0..cluster.nodes.len()).filter(|node| !cluster.nodes[*node].is_cut_off).find(leads).expect("a node leads")
}

/// Cuts the leader off until the other nodes have elected one of them.
fn replace_leader(cluster: &mut MemoryCluster) {
    let old = leader(cluster);
    for is_cut_off in [true, false] {
        cluster.nodes[old].is_cut_off = is_cut_off;
        cluster.pass(Span::secs(1));
    }
    assert_ne!(leader(cluster), old);
}

fn seconds_left(client: &Client, name: u64) -> u64 {
    let cluster = &client.server.cluster;
    let replica = &cluster.nodes[leader(cluster)].replica;
    let query = NamedLeaseQuery::Lease { name, keys_from: None };
    let found = replica.store().named_leases(&query, replica.published().log_time(cluster.now));
    found.lease.expect("the lease is open").left_ms / 1_000
}

#[test]
fn an_election_extends_a_lease_once_between_two_renewals_c87() {
    let replace_leader_later = |client: &mut Client| {
        client.play("wait 20");
        // The write logs the time, so that the loss of the leader adds nothing to the extensions (C-51).
        client.play("KV/Put key=\"k\"");
        replace_leader(&mut client.server.cluster);
    };
    let mut client = client();
    client.play("Lease/LeaseGrant TTL=30 ID=1 & Lease/LeaseGrant TTL=70 ID=2 & Lease/LeaseGrant TTL=200 ID=3");
    replace_leader_later(&mut client);
    let [short, long, longest] = [1, 2, 3].map(|lease| seconds_left(&client, lease));
    assert!((27..30).contains(&short) && (57..60).contains(&long) && longest < 180, "{short} {long} {longest}");

    client.play("k: Lease/LeaseKeepAlive ID=1");
    replace_leader_later(&mut client);
    let [renewed, silent] = [1, 2].map(|lease| seconds_left(&client, lease));
    assert!(renewed >= 27 && silent < 40, "{renewed} {silent}");
}

#[test]
fn a_follower_that_is_behind_renews_the_lease_that_has_the_name_now_c179() {
    let mut client = client();
    client.play("Lease/LeaseGrant TTL=30 ID=1 & Lease/LeaseGrant TTL=30 ID=2");
    let cluster = &mut client.server.cluster;
    cluster.nodes[1].is_cut_off = true;
    for name in [1, 2] {
        let query = NamedLeaseQuery::Lease { name, keys_from: None };
        let found = cluster.nodes[0].replica.store().named_leases(&query, LogTime(0));
        cluster.execute(&Command::CloseLease { lease: found.lease.expect("the lease is open").id });
    }
    for name in [2, 3] {
        cluster.execute(&Command::OpenNamedLease { name, ttl_ms: 70_000 });
    }
    cluster.nodes[1].is_cut_off = false;
    let mut replies = client.play("k: Lease/LeaseKeepAlive ID=1 & k: ID=2 & k: ID=3");
    replies.extend(client.play("wait 1"));
    let leases: Vec<_> = replies.iter().filter_map(|reply| Some(reply.split_once("ID=")?.1)).collect();
    assert_eq!(leases, ["1", "2 TTL=70", "3 TTL=70"], "{replies:?}");
}

#[test]
fn a_transfer_extends_no_lease_c87() {
    let mut client = client();
    client.play("Lease/LeaseGrant TTL=30 ID=1");
    client.play("wait 20");
    let cluster = &mut client.server.cluster;
    let reply_to = ReplyTo { io_loop: NO_IO_LOOP, ..ReplyTo::default() };
    cluster.nodes[0].replica.step(cluster.now, Input::Request(Request::Lead { reply_to, member: Some(NodeId(2)) }));
    cluster.pass(Span::millis(100));
    assert_eq!(leader(cluster), 2);
    assert!(seconds_left(&client, 1) < 10);
}

#[test]
fn a_call_that_needs_a_leader_is_held_through_an_election_unless_it_is_cancelled_c91() {
    let mut client = client();
    let set_cut_off = |client: &mut Client, nodes: [bool; 3]| {
        client.server.cluster.nodes.iter_mut().zip(nodes).for_each(|(node, is_cut_off)| node.is_cut_off = is_cut_off);
    };
    set_cut_off(&mut client, [true, false, true]);
    while client.server.cluster.nodes[1].replica.published().leader().is_some() {
        client.server.cluster.pass(Span::millis(10));
    }
    assert_eq!(client.play("w: (hasleader) Watch/Watch create{key=\"a\" range_end=\"z\"}"), [""; 0]);
    assert_eq!(client.play("p: (hasleader) KV/Put key=\"cancelled\""), [""; 0]);
    client.play("p: reset");
    set_cut_off(&mut client, [true, false, false]);
    assert_eq!(client.play("wait 3"), ["w: @1 created=true"]);
    let replies = client.play("KV/Put key=\"later\"").concat();
    assert!(replies.contains("later") && !replies.contains("cancelled"), "{replies}");
}

#[test]
fn idle_streams_that_need_a_leader_end_when_the_node_gives_up_on_one_c91() {
    let mut client = client();
    client.play("Lease/LeaseGrant TTL=600 ID=1");
    client.play("k: (hasleader) Lease/LeaseKeepAlive ID=1 & patient: Lease/LeaseKeepAlive ID=1");
    client.play("w: (hasleader) Watch/Watch progress{}");
    client.server.cluster.nodes[1].is_cut_off = true;
    assert_eq!(client.play("wait 3"), [""; 0]);
    assert_eq!(client.play("wait 4"), ["k: error 14 etcdserver: no leader", "w: error 14 etcdserver: no leader"]);
    assert_eq!(client.play("(hasleader) KV/Put key=\"a\""), ["error 14 etcdserver: no leader"]);
}

#[test]
fn watches_and_waiting_locks_keep_their_memory_while_the_node_reaches_no_majority_c91() {
    let mut client = client();
    client.play("Lease/LeaseGrant TTL=600 ID=1 & Lease/LeaseGrant TTL=600 ID=2");
    client.play("Lock/Lock name=\"job\" lease=1");
    client.play("second: Lock/Lock name=\"job\" lease=2");
    client.play("w: Watch/Watch create{key=\"a\"}");
    // Other clients take all memory that is free, and any that the two watches would give up.
    let ledger = &mut client.server.cluster.nodes[1].front.service_mut().ledger;
    let mut taken = 0;
    ledger.count(Share::Connections, &mut taken, ledger.free(Share::Connections) + 4096);
    for is_cut_off in [true, false] {
        client.server.cluster.nodes[1].is_cut_off = is_cut_off;
        assert_eq!(client.play("wait 5"), [""; 0]);
    }
    client.server.cluster.nodes[1].front.service_mut().ledger.count(Share::Connections, &mut taken, 0);
    let replies = client.play("KV/Put key=\"a\" & Lock/Unlock key=\"job/1\"");
    let has_reply = |name, key| replies.iter().any(|reply| reply.starts_with(name) && reply.contains(key));
    assert!(has_reply("w: ", "key=\"a\"") && has_reply("second: ", "key=\"job/2\""), "{replies:?}");
}

#[test]
fn a_waiter_gets_its_turn_only_if_a_majority_confirms_that_its_key_still_exists_c91() {
    let connect_only = |client: &mut Client, connected: &[usize]| {
        for (id, node) in client.server.cluster.nodes.iter_mut().enumerate() {
            node.is_cut_off = !connected.contains(&id);
        }
    };
    for method in ["Lock/Lock", "Election/Campaign"] {
        for (ttl, expected) in [(5, "session is expired"), (600, "key=\"job/2\"")] {
            let mut client = Player::new(Raftkv::at(1, MemoryCluster::new(5)));
            client.play(&format!("Lease/LeaseGrant TTL=600 ID=1 & Lease/LeaseGrant TTL={ttl} ID=2"));
            client.play(&format!("{method} name=\"job\" lease=1"));
            client.play(&format!("second: {method} name=\"job\" lease=2"));
            connect_only(&mut client, &[0, 2, 3, 4]);
            client.server.cluster.execute(&Command::Remove { key: b"job/1" });

            // Node 1 learns of the removal from a leader that has lost its majority.
            connect_only(&mut client, &[0, 1]);
            assert_eq!(client.play("wait 1"), [""; 0], "{method}");
            assert_eq!(client.server.cluster.nodes[1].replica.store().keys(), 1);
            connect_only(&mut client, &[2, 3, 4]);
            assert_eq!(client.play("wait 15"), [""; 0], "{method}: the waiter keeps its place");
            connect_only(&mut client, &[0, 1, 2, 3, 4]);
            let replies = client.play("wait 2").concat();
            assert!(replies.contains(expected), "{method}: {replies}");
        }
    }
}

#[test]
fn a_revocation_cancels_an_idle_watch_although_the_node_reaches_no_majority_c59() {
    let mut client = client();
    client.play("w: Watch/Watch create{key=\"a\"}");
    client.server.restrict();
    client.server.cluster.nodes[1].is_cut_off = true;
    let replies = client.play("wait 5");
    assert!(replies.concat().contains("permission denied"), "{replies:?}");
}
