//! The life of a login: the renewal and expiry of its token, its end, and the leases that it may hold.

use base::time::Span;
use front::Protocol;
use front::etcd::{Access, TokenTtl};
use front::redis::Mode;
use kv::limits::TOKENS_PER_USER_MAX;
use protocol::LogTime;
use protocol::command::Command;
use protocol::password::PasswordHash;
use protocol::users::{Rights, UserAction, UserChange};
use serde_json::Value;
use support::cluster::MemoryCluster;

use super::script::Player;
use super::servers::Raftkv;
use super::stale::{ask, cut_off};

const LOGIN: &str = "Auth/Authenticate name=\"app\" password=\"app\"";
const READ: &str = "(app) KV/Range key=\"app/key\" serializable=true";
pub const INVALID: &str = "error 16 etcdserver: invalid auth token";
const DENIED: &str = "error 7 etcdserver: permission denied";
pub const IDLE: Option<TokenTtl> = Some(TokenTtl::Idle(16_000));

/// A client of node 1 that has logged in as `app`.
pub fn logged_in(token_ttl: Option<TokenTtl>) -> Player<Raftkv> {
    let cluster = MemoryCluster::with_access(3, Access { token_ttl, ..Access::default() });
    let mut client = Player::new(Raftkv::at(1, cluster));
    client.play("user app read,write app/");
    let cheap = PasswordHash::with_bcrypt(b"app", 4, [0; 16]).expect("a hash");
    change(&mut client, "app", UserAction::SetPassword(Some(cheap.as_bytes())));
    client.play("restrict");
    assert_eq!(client.play(LOGIN), ["@1 token=*"]);
    client
}

pub fn change(client: &mut Player<Raftkv>, name: &str, action: UserAction<'_>) {
    client.server.cluster.execute(&Command::ChangeUsers(UserChange { name, action }));
}

/// Logs in as `app` on another connection, and returns the token.
pub fn token_from(cluster: &mut MemoryCluster, node: usize) -> String {
    let body = r#"{"name":"app","password":"app"}"#;
    let request = format!("POST /v3/auth/authenticate HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let socket = cluster.connect(node, Protocol::Etcd);
    cluster.send(socket, request.as_bytes());
    cluster.pass(Span::millis(100));
    let response = String::from_utf8(cluster.receive(socket)).expect("text");
    let reply: Value = serde_json::from_str(response.split_once("\r\n\r\n").expect("a body").1).expect("JSON");
    reply["token"].as_str().expect("a token").to_owned()
}

#[test]
fn a_token_lasts_while_it_is_used_and_stays_expired_afterwards_c92() {
    let mut client = logged_in(IDLE);
    for seconds in [5, 5, 5, 5, 15, 15] {
        client.play(&format!("wait {seconds}"));
        assert_eq!(client.play(READ), ["@1"]);
    }
    client.play("wait 18");
    assert_eq!(client.play(READ), [INVALID]);
    token_from(&mut client.server.cluster, 1);
    assert_eq!(client.play(READ), [INVALID], "another login revives nothing");
}

#[test]
fn the_use_of_a_token_does_not_extend_the_time_of_a_jwt_c92() {
    let mut client = logged_in(Some(TokenTtl::Absolute(16_000)));
    client.play("wait 12");
    assert_eq!(client.play(READ), ["@1"]);
    token_from(&mut client.server.cluster, 1);
    client.play("wait 4");
    assert_eq!(client.play(READ), [INVALID]);
}

#[test]
fn each_login_has_the_whole_time_c92() {
    for age in [1, 3, 12] {
        let mut client = logged_in(IDLE);
        client.play(&format!("wait {age}"));
        client.play(LOGIN);
        client.server.cluster.pass(Span::millis(15_700));
        assert_eq!(client.play(READ), ["@1"], "{age}");
    }
}

/// Counterexample: each entry takes one of the user's 64 places, also for a token that has one already.
#[test]
fn bursts_of_calls_and_logins_displace_no_token_c92() {
    let mut client = logged_in(IDLE);
    client.play("wait 10");
    assert_eq!(client.play(&[READ; 70].join(" & ")), ["@1"; 70]);
    for _ in 0..70 {
        token_from(&mut client.server.cluster, 1);
    }
    let places = client.server.cluster.nodes[0].replica.store().users().tokens().holders_after(LogTime(0)).count();
    assert!(places < TOKENS_PER_USER_MAX, "{places}");
}

#[test]
fn a_token_that_is_due_for_renewal_reads_without_a_leader_c92() {
    let mut client = logged_in(IDLE);
    client.play("wait 10");
    cut_off(&mut client.server.cluster);
    assert_eq!(client.play(READ), ["@1"]);
}

#[test]
fn a_new_leader_of_an_idle_cluster_revives_no_token_c92() {
    let mut client = logged_in(IDLE);
    client.play("wait 20");
    let cluster = &mut client.server.cluster;
    cluster.nodes[0].is_cut_off = true;
    cluster.pass(Span::secs(5));
    assert_eq!(client.play(READ), [INVALID]);
}

/// Counterexample: a connection is idle between the removal and the new password, and so never notices its end.
#[test]
fn a_new_password_revives_no_login_c62() {
    let mut client = logged_in(None);
    let socket = client.server.cluster.connect(1, Protocol::Redis(Mode::Plain));
    assert_eq!(ask(&mut client.server.cluster, socket, "AUTH app app"), "+OK\r\n");
    client.play("w: (app) Watch/Watch create{key=\"app/key\"}");
    change(&mut client, "app", UserAction::SetPassword(None));
    client.play("password app");
    let cluster = &mut client.server.cluster;
    for command in ["GET app/key", "SET app/key 1"] {
        assert!(ask(cluster, socket, command).starts_with("-NOAUTH"), "{command}");
    }
    assert_eq!(ask(cluster, socket, "AUTH app changed"), "+OK\r\n");
    assert_eq!(ask(cluster, socket, "SET app/key secret"), "+OK\r\n");
    let replies = client.play(READ).join("\n");
    assert!(replies.ends_with(INVALID) && !replies.contains("secret"), "{replies}");
}

#[test]
fn a_user_who_may_not_write_holds_a_lease_but_has_no_power_over_its_keys_c87() {
    for has_permission in [true, false] {
        let mut client = logged_in(None);
        client.play("user reader read app/");
        if !has_permission {
            change(&mut client, "reader", UserAction::Revoke(Rights::READ, b""));
        }
        client.play("Auth/Authenticate name=\"reader\" password=\"reader\"");
        assert_eq!(client.play("Lease/LeaseGrant TTL=60 ID=1"), ["error 3 etcdserver: user name is empty"]);
        assert_eq!(client.play("(reader) Lease/LeaseGrant TTL=60 ID=1"), ["@1 ID=1 TTL=60"]);
        assert_eq!(client.play("k: (reader) Lease/LeaseKeepAlive ID=1"), ["k: @1 ID=1 TTL=60"]);
        assert_eq!(client.play("(reader) KV/Put key=\"app/key\" lease=1"), [DENIED]);

        assert_eq!(client.play("(app) KV/Put key=\"app/key\" lease=1"), ["@2"]);
        assert_eq!(client.play("(reader) Lease/LeaseRevoke ID=1"), [DENIED]);
        assert_eq!(client.play("k: ID=1"), [format!("k: {DENIED}")]);
        assert!(client.play("(reader) Lease/LeaseGrant TTL=2 ID=1")[0].ends_with("lease already exists"));
        client.play("wait 5");
        assert!(client.server.cluster.nodes[0].replica.store().get(b"app/key").is_some());
    }
}

#[test]
fn a_node_that_is_behind_grants_no_lease_to_a_login_that_has_ended_c87() {
    let mut client = logged_in(None);
    client.play("user reader read app/");
    client.play("Auth/Authenticate name=\"reader\" password=\"reader\"");
    cut_off(&mut client.server.cluster);
    client.play("password reader");
    assert_eq!(client.play("(reader) Lease/LeaseGrant TTL=60 ID=1"), [""; 0]);
    client.server.cluster.nodes[1].is_cut_off = false;
    assert_eq!(client.play("wait 1"), [INVALID]);
}
