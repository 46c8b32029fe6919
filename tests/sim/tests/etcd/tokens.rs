//! The tokens of many logins of one user: which of them are shared, and how long they last.

use std::collections::BTreeSet;

use base::time::Span;
use front::Protocol;
use front::etcd::{Access, TokenTtl};
use kv::limits::{TOKENS_MAX, TOKENS_PER_USER_MAX};
use protocol::LogTime;
use protocol::command::Command;
use protocol::password::PasswordHash;
use protocol::users::{DEFAULT_NAME, Rights, UserAction, UserChange};
use serde_json::Value;
use support::cluster::{MemoryCluster, Socket};

const TTL_SECONDS: u64 = 16;
const HALF: usize = TOKENS_PER_USER_MAX / 2;

/// A cluster that needs a login, and has the user `app`.
fn cluster_of(size: u32) -> MemoryCluster {
    let token_ttl = Some(TokenTtl::Idle(TTL_SECONDS * 1_000));
    let mut cluster = MemoryCluster::with_access(size, Access { token_ttl, ..Access::default() });
    let password = PasswordHash::with_bcrypt(b"app", 4, [0; 16]).expect("a hash");
    change(&mut cluster, "app", UserAction::Add(Some(password.as_bytes())));
    change(&mut cluster, "app", UserAction::Grant(Rights::ALL, b""));
    change(&mut cluster, DEFAULT_NAME, UserAction::Revoke(Rights::ALL, b""));
    cluster
}

fn change(cluster: &mut MemoryCluster, name: &str, action: UserAction<'_>) {
    cluster.execute(&Command::ChangeUsers(UserChange { name, action }));
}

/// Makes these calls at the same moment, each at its node and with its token. Returns the replies.
fn call_all(cluster: &mut MemoryCluster, path: &str, body: &str, calls: &[(usize, &str)]) -> Vec<Value> {
    let length = body.len();
    let send = |&(node, token): &(usize, &str)| {
        let head = format!("POST /v3/{path} HTTP/1.1\r\nAuthorization: {token}\r\nConnection: close\r\n");
        let socket = cluster.connect(node, Protocol::Etcd);
        // No node runs before all requests have arrived.
        cluster.socket(socket).input.extend(format!("{head}Content-Length: {length}\r\n\r\n{body}").bytes());
        socket
    };
    let sockets: Vec<Socket> = calls.iter().map(send).collect();
    cluster.pass(Span::millis(250));
    let reply = |socket| {
        let response = String::from_utf8(cluster.receive(socket)).expect("text");
        serde_json::from_str(response.split_once("\r\n\r\n").expect("a body").1).expect("JSON")
    };
    sockets.into_iter().map(reply).collect()
}

/// Logs in at these nodes at the same moment, and returns the tokens.
fn log_in(cluster: &mut MemoryCluster, nodes: impl IntoIterator<Item = usize>) -> Vec<String> {
    let calls: Vec<_> = nodes.into_iter().map(|node| (node, "")).collect();
    let replies = call_all(cluster, "auth/authenticate", r#"{"name":"app","password":"app"}"#, &calls);
    replies.iter().map(|reply| reply["token"].as_str().unwrap_or_else(|| panic!("{reply}")).to_owned()).collect()
}

/// Uses each token at its node, and returns the number of those that are refused.
fn refused(cluster: &mut MemoryCluster, calls: &[(usize, &str)]) -> usize {
    let replies = call_all(cluster, "kv/range", r#"{"key":"aw=="}"#, calls);
    let errors = replies.iter().filter_map(|reply| reply["message"].as_str());
    errors.inspect(|error| assert_eq!(*error, "etcdserver: invalid auth token")).count()
}

fn distinct(tokens: &[String]) -> usize {
    BTreeSet::from_iter(tokens).len()
}

/// Counterexample: a token from an old log works for as long as any client of its user does.
#[test]
fn an_unused_token_expires_while_other_logins_of_its_user_go_on_c92() {
    let mut cluster = cluster_of(3);
    let tokens = log_in(&mut cluster, [1, 1]);
    for _ in 0..5 {
        cluster.pass(Span::secs(TTL_SECONDS / 4));
        log_in(&mut cluster, [1]);
        assert_eq!(refused(&mut cluster, &[(1, &tokens[0])]), 0);
    }
    assert_eq!(refused(&mut cluster, &[(1, &tokens[1])]), 1);
}

#[test]
fn logins_beyond_half_of_the_places_share_a_further_token_until_places_are_free_c92() {
    let mut cluster = cluster_of(3);
    let own = log_in(&mut cluster, [1; HALF]);
    assert_eq!(distinct(&own), HALF);
    let shared = log_in(&mut cluster, [1, 2, 1, 2]);
    assert!(shared[..2] == shared[2..] && distinct(&[&own[..], &shared].concat()) == HALF + 2, "one for each node");

    for _ in 0..5 {
        cluster.pass(Span::secs(TTL_SECONDS / 4));
        assert_eq!(refused(&mut cluster, &[(1, &shared[0])]), 0);
    }
    let unused: Vec<_> = own.iter().map(|token| (1, token.as_str())).collect();
    assert_eq!(refused(&mut cluster, &unused), HALF);
    let later = log_in(&mut cluster, [1, 1]);
    assert!(distinct(&later) == 2 && !later.contains(&shared[0]));
}

#[test]
fn logins_share_a_token_once_the_cluster_has_half_of_its_tokens_c92() {
    let mut cluster = cluster_of(1);
    for user in 0..TOKENS_MAX / 2 / TOKENS_PER_USER_MAX {
        let name = format!("user-{user}");
        change(&mut cluster, &name, UserAction::Add(None));
        for number in usize::from(user == 0)..TOKENS_PER_USER_MAX {
            change(&mut cluster, &name, UserAction::AddToken(&[number as u8; 32]));
        }
    }
    let [last_own, shared, again] = [(); 3].map(|()| log_in(&mut cluster, [0]));
    assert!(last_own != shared && shared == again);
}

/// Counterexamples: each node gives a burst of logins half of the places. The renewals of some tokens displace those
/// whose holders call a moment later.
#[test]
fn two_hundred_clients_beside_a_loop_of_logins_never_see_an_invalid_token_c92() {
    for size in [3, 5] {
        let mut cluster = cluster_of(size);
        let nodes = size as usize;
        let tokens = log_in(&mut cluster, (0..200).map(|client| client % nodes));
        assert!((HALF..TOKENS_PER_USER_MAX).contains(&distinct(&tokens)), "{} tokens", distinct(&tokens));
        // A round takes half a second. The slowest clients pause for just under half of the TTL.
        for round in 1..8 * TTL_SECONDS as usize {
            let of_etcdctl = log_in(&mut cluster, [round % nodes]).remove(0);
            let is_due = |(client, _): &(usize, &String)| round % [1, 2, 3, 4, 5, 14, 15][client % 7] == 0;
            let due = tokens.iter().enumerate().filter(is_due);
            let mut calls: Vec<_> = due.map(|(client, token)| ((client + round) % nodes, token.as_str())).collect();
            calls.push((round % nodes, &of_etcdctl));
            assert_eq!(refused(&mut cluster, &calls), 0, "round {round} of {size} nodes");
        }
        let places = cluster.nodes[0].replica.store().users().tokens().holders_after(LogTime(0)).count();
        assert_eq!(places, TOKENS_PER_USER_MAX, "the entries have displaced each other");
    }
}
