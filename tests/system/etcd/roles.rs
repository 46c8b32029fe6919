//! Users and roles that are managed through the etcd port.

use client::{Access, Client, Reason, Settings};
use protocol::roles::KeyRange;
use protocol::users::Rights;
use serde_json::json;
use support::resp::Resp;

use super::{Gateway, LONG, b64, start, wait_until_ready};
use crate::harness::{Cluster, Setup};

fn start_with_redis(cluster: &mut Cluster) {
    for node in 0..cluster.size {
        let redis = format!("127.0.0.1:{}", cluster.ports.redis(node));
        cluster.start_node_with(
            node,
            &["--listen-etcd", &cluster.ports.etcd(node), "--listen-redis", &redis, "--bcrypt-cost", "4"],
        );
    }
    (0..cluster.size).for_each(|node| wait_until_ready(cluster, node));
}

fn native(cluster: &Cluster, access: Access) -> Client {
    let endpoints = cluster.endpoints().split(',').map(str::to_owned).collect();
    Client::with_access(Settings { timeout: LONG, ..Settings::new(endpoints) }, access).expect("a poll")
}

#[test]
fn what_a_follower_is_told_holds_at_all_ports_and_after_a_restart_c112() {
    let mut cluster = Cluster::prepare("etcd-roles", 3, Setup::default());
    start_with_redis(&mut cluster);
    let follower = (cluster.wait_for_leader() + 1) % 3;
    let mut etcd = Gateway::connect(&cluster, follower);
    for (path, request) in [
        ("user/add", json!({ "name": "root", "password": "canary-root" })),
        ("user/add", json!({ "name": "app", "password": "canary-app" })),
        ("user/grant", json!({ "user": "root", "role": "root" })),
        ("role/add", json!({ "name": "flags" })),
        ("role/grant", json!({ "name": "flags", "perm": { "permType": "READWRITE", "key": b64("flag") } })),
        ("user/grant", json!({ "user": "app", "role": "flags" })),
        ("enable", json!({})),
    ] {
        etcd.call(&format!("auth/{path}"), request);
    }
    etcd.log_in("app", "canary-app");
    let denied = etcd.try_call("auth/user/changepw", json!({ "name": "root", "password": "canary-mine" }));
    assert_eq!(denied, Err("etcdserver: permission denied".to_owned()));
    let log = testkit::wait_for(LONG, "the audit log has the denial", || {
        let log = std::fs::read_to_string(cluster.log_path(follower)).ok();
        log.filter(|log| log.contains(r#"action="user password root" result=denied"#))
    });
    for action in
        ["user add root", "role grant flags read,write --key 'flag'", "user grant-role app flags", "auth enable"]
    {
        assert!(log.contains(&format!("action=\"{action}\" result=done")), "{action}: {log}");
    }
    assert!(!log.contains("canary"), "{log}");

    // One node has the roles in its snapshot, and the others only in their logs.
    let mut root = native(&cluster, Access::default().with_login("root", b"canary-root"));
    root.admin().take_snapshot(None).expect("the role root is admin");
    cluster.kill_all();
    start_with_redis(&mut cluster);
    for node in 0..3 {
        let mut redis = Resp::connect(cluster.ports.redis(node));
        redis.check("GET flag; AUTH app canary-app; SET flag 1; GET flag", "-NOAUTH...; +OK; +OK; 1");
        redis.check("SET flags 1; GET flags", "-NOPERM...; -NOPERM...");
    }
    let mut app = native(&cluster, Access::default().with_login("app", b"canary-app"));
    assert_eq!(app.update(b"flags", b"2").map_err(|error| error.reason).err(), Some(Reason::Denied));
    root.admin().grant_permission("flags", Rights::WRITE, &KeyRange::prefix(b"flag")).expect("granted");
    app.update(b"flags", b"2").expect("the role has the prefix now");
    let names = |client: &mut Client| {
        client.admin().roles().expect("listed").into_iter().map(|role| role.name).collect::<Vec<_>>()
    };
    assert_eq!([names(&mut app), names(&mut root)], [&["flags"][..], &["flags", "root"]]);
    root.admin().disable_auth().expect("disabled");
    Gateway::connect(&cluster, follower).put("anything", "1");
}

#[test]
fn many_new_passwords_at_once_are_all_stored_c112() {
    let cluster = start("etcd-roles-burst", 1, Setup::with_flags(&["--bcrypt-cost=4"]));
    let mut clients: Vec<Gateway> = (0..40).map(|_| Gateway::connect(&cluster, 0)).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        client.send("auth/user/add", &json!({ "name": format!("u{number}"), "password": format!("p{number}") }));
    }
    for (number, client) in clients.iter_mut().enumerate() {
        client.receive().expect("the user is added");
        client.log_in(&format!("u{number}"), &format!("p{number}"));
    }
}
