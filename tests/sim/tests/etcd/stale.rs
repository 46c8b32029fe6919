//! The replies of a follower whose state is out of date. That follower is node 1, and node 0 leads.

use base::limits::thresholds::DISK_WAIT_MS;
use base::time::Span;
use engine::limits::SYNC_HUNG_MS;
use engine::replica::Input;
use front::Protocol;
use front::redis::Mode;
use protocol::command::Command;
use protocol::message::Capacity;
use protocol::users::{UserAction, UserChange};
use support::cluster::{MemoryCluster, Socket};
use support::resp;

use super::logins::change;
use super::script::Player;
use super::servers::Raftkv;

/// A client of a cluster that needs a login, and has the user `app`.
fn restricted() -> Player<Raftkv> {
    let mut client = Player::new(Raftkv::at(1, MemoryCluster::new(3)));
    client.play("user app read,write app/");
    client.play("restrict");
    client
}

/// Cuts node 1 off until it holds writes back for the next leader.
pub fn cut_off(cluster: &mut MemoryCluster) {
    cluster.nodes[1].is_cut_off = true;
    while cluster.nodes[1].replica.published().leader().is_some() {
        cluster.pass(Span::millis(10));
    }
}

pub fn ask(cluster: &mut MemoryCluster, socket: Socket, command: &str) -> String {
    cluster.send(socket, &resp::packet(&[command]));
    cluster.pass(Span::millis(200));
    String::from_utf8(cluster.receive(socket)).expect("text")
}

fn has_key(cluster: &MemoryCluster, key: &str) -> bool {
    cluster.nodes[0].replica.store().get(key.as_bytes()).is_some()
}

/// Counterexample: the token is checked on arrival, and the call is served when the partition heals.
#[test]
fn a_call_whose_token_is_for_a_replaced_password_is_refused_c62_c92() {
    let calls = [
        "KV/Put key=\"key\"",
        "KV/Range key=\"key\"",
        "KV/Txn success{range{key=\"key\"}}",
        "KV/Txn success{range{key=\"key\" revision=1000}}",
        "Lease/LeaseTimeToLive ID=1",
        "Lock/Lock name=\"lock\"",
        "Cluster/MemberRemove ID=3",
        "Auth/UserList",
    ];
    for (call, is_replaced) in calls.into_iter().flat_map(|call| [(call, false), (call, true)]) {
        let mut client = restricted();
        client.play("Auth/Authenticate name=\"root\" password=\"root\"");
        cut_off(&mut client.server.cluster);
        client.play(if is_replaced { "password root" } else { "password app" });
        let before = client.server.cluster.nodes[0].replica.store().applied();
        assert_eq!(client.play(&format!("(root) {call}")), [""; 0], "{call}");
        client.server.cluster.nodes[1].is_cut_off = false;
        let reply = client.play("wait 1").remove(0);
        assert_eq!(reply == "error 16 etcdserver: invalid auth token", is_replaced, "{call}: {reply}");
        assert!(!is_replaced || client.server.cluster.nodes[0].replica.store().applied() == before, "{call}");
    }
}

/// Counterexample: the call fails and removes its key, which by then belongs to a later call with the same lease.
#[test]
fn a_lock_call_that_has_written_nothing_removes_nothing_c91() {
    let mut client = Player::new(Raftkv::at(1, MemoryCluster::new(3)));
    client.play("Lease/LeaseGrant TTL=600 ID=1");
    let before = client.server.cluster.nodes[0].replica.store().applied();
    assert!(client.play("Lock/Lock name=\"lock\" lease=2")[0].contains("lease not found"));
    assert_eq!(client.server.cluster.nodes[0].replica.store().applied(), before.next(), "only the refused write");

    let cluster = &mut client.server.cluster;
    cluster.nodes.iter_mut().for_each(|node| node.replica.step(cluster.now, Input::Capacity(Capacity::Removals)));
    cluster.pass(Span::secs(3));
    let before = cluster.nodes[0].replica.store().applied();
    let mut replies = client.play("Lock/Lock name=\"lock\" lease=1");
    replies.extend(client.play("wait 3"));
    assert!(replies[0].contains("database space exceeded"), "{replies:?}");
    assert_eq!(client.server.cluster.nodes[0].replica.store().applied(), before);
}

#[test]
fn the_leader_refuses_a_write_of_a_login_whose_password_was_removed_c62() {
    for is_removed in [false, true] {
        let mut client = restricted();
        let socket = client.server.cluster.connect(1, Protocol::Redis(Mode::Plain));
        assert_eq!(ask(&mut client.server.cluster, socket, "AUTH app app"), "+OK\r\n");
        cut_off(&mut client.server.cluster);
        // A new password ends no confirmed login.
        client.play("password app");
        let cluster = &mut client.server.cluster;
        if is_removed {
            cluster.execute(&Command::ChangeUsers(UserChange { name: "app", action: UserAction::SetPassword(None) }));
        }
        assert_eq!(ask(cluster, socket, "SET app/key 1"), "");
        cluster.nodes[1].is_cut_off = false;
        cluster.pass(Span::secs(1));
        let reply = String::from_utf8(cluster.receive(socket)).expect("text");
        assert!(reply.starts_with(if is_removed { "-NOAUTH" } else { "+OK" }), "{reply}");
        assert_eq!(has_key(cluster, "app/key"), !is_removed);
    }
}

#[test]
fn a_password_alone_is_judged_by_the_current_users_c74() {
    for is_removed in [false, true] {
        let mut client = restricted();
        if is_removed {
            client.play("password default");
        }
        client.server.cluster.nodes[1].is_cut_off = true;
        if is_removed {
            change(&mut client, "default", UserAction::SetPassword(None));
        } else {
            client.play("password default");
        }
        let cluster = &mut client.server.cluster;
        let known = cluster.nodes[1].replica.published().users.known().users;
        assert_eq!(known.named("default").expect("it exists").password.is_some(), is_removed, "node 1 lags");
        cluster.nodes[1].is_cut_off = false;
        let socket = cluster.connect(1, Protocol::Redis(Mode::Plain));
        let reply = ask(cluster, socket, "AUTH changed");
        assert!(reply.starts_with(if is_removed { "-ERR AUTH <password> called" } else { "+OK" }), "{reply}");
    }
}

#[test]
fn the_first_write_of_an_unconfirmed_login_confirms_or_ends_it_c62() {
    for is_replaced in [false, true] {
        let mut client = restricted();
        cut_off(&mut client.server.cluster);
        client.play(if is_replaced { "password app" } else { "password root" });
        let cluster = &mut client.server.cluster;
        let socket = cluster.connect(1, Protocol::Redis(Mode::Plain));
        assert_eq!(ask(cluster, socket, "AUTH app app"), "+OK\r\n", "the node knows no better");
        assert_eq!(ask(cluster, socket, "SET app/key 1"), "");
        cluster.nodes[1].is_cut_off = false;
        cluster.pass(Span::secs(1));
        assert_eq!((cluster.receive(socket) == b"+OK\r\n", has_key(cluster, "app/key")), (!is_replaced, !is_replaced));
        client.play("password app");
        assert_eq!(ask(&mut client.server.cluster, socket, "SET app/key 2") == "+OK\r\n", !is_replaced);
    }
}

/// A cluster that has gone on without node 1, whose disk is full.
fn with_full_follower() -> MemoryCluster {
    let mut cluster = MemoryCluster::new(3);
    cluster.nodes[1].replica.step(cluster.now, Input::Capacity(Capacity::None));
    cluster.pass(Span::millis(2 * SYNC_HUNG_MS));
    cluster.execute(&Command::Update { key: b"key", value: b"value" });
    cluster.pass(Span::millis(2 * DISK_WAIT_MS));
    assert!(cluster.nodes[1].replica.published().is_left_behind());
    cluster
}

#[test]
fn redis_clients_are_kept_from_a_follower_that_is_left_behind_c41f() {
    let mut cluster = with_full_follower();
    let socket = cluster.connect(2, Protocol::Redis(Mode::Cluster));
    let slots = ask(&mut cluster, socket, "CLUSTER SLOTS");
    assert_eq!(["node-0", "node-1", "node-2"].map(|host| slots.contains(host)), [true, false, true], "{slots}");

    let socket = cluster.connect(2, Protocol::Redis(Mode::Plain));
    let replicas = ask(&mut cluster, socket, "SENTINEL REPLICAS raftkv");
    let (before, after) = replicas.split_once("node-2").expect("both followers are listed");
    assert!(before.contains("s_down") && !after.contains("s_down"), "{replicas}");
}

#[test]
fn the_alarm_names_the_members_whose_disks_are_short_c41e() {
    let mut client = Player::new(Raftkv::at(2, with_full_follower()));
    assert!(!client.play("Maintenance/Alarm")[0].contains("NOSPACE"), "a majority has space");
    let cluster = &mut client.server.cluster;
    cluster.nodes[0].replica.step(cluster.now, Input::Capacity(Capacity::Removals));
    cluster.pass(Span::secs(3));
    let reply = client.play("Maintenance/Alarm").remove(0);
    assert!(reply.matches("NOSPACE").count() == 2 && !reply.contains("$own"), "{reply}");
}

/// Counterexample: space is freed after the other nodes were lost, and the backup lacks hours of writes.
#[test]
fn a_survivor_that_has_fallen_behind_gives_no_backup_c41f() {
    let mut cluster = with_full_follower();
    cluster.nodes[1].is_cut_off = true;
    cluster.nodes[1].replica.step(cluster.now, Input::Capacity(Capacity::Enough));
    cluster.pass(Span::secs(10));
    let reply = Player::new(Raftkv::at(1, cluster)).play("Maintenance/Snapshot").remove(0);
    assert!(reply.contains("lacks a part of the log"), "{reply}");
}

/// Counterexample: a member that is cut off confirms a former holder.
#[test]
fn a_transaction_is_served_locally_only_if_it_has_ranges_and_all_ask_for_that_c91() {
    let compare = "compare{target=VALUE key=\"k\" value=\"former\"}";
    let serializable = "success{range{key=\"k\" serializable=true}}";
    let calls = [
        (compare.to_owned(), false),
        (String::new(), false),
        (format!("{compare} {serializable} failure{{range{{key=\"k\"}}}}"), false),
        (format!("{compare} {serializable}"), true),
    ];
    for (call, is_local) in calls {
        let mut client = Player::new(Raftkv::at(1, MemoryCluster::new(3)));
        client.play("KV/Put key=\"k\" value=\"former\"");
        cut_off(&mut client.server.cluster);
        client.server.cluster.execute(&Command::Remove { key: b"k" });
        assert_eq!(!client.play(&format!("KV/Txn {call}")).is_empty(), is_local, "{call}");
    }
}
