//! Logins and permissions.

use serde_json::json;

use super::{Gateway, b64, start, start_all};
use crate::harness::{Cluster, Setup};

#[test]
fn a_token_is_valid_at_every_node_until_the_password_changes_c92() {
    let mut cluster = start("etcd-users", 3, Setup::default());
    let (password, login) =
        (cluster.dir.join("password"), json!({ "name": "app", "password": "a-long-enough-password" }));
    std::fs::write(&password, "a-long-enough-password").expect("a file");
    let mut etcd = Gateway::connect(&cluster, 0);
    let refused = |text: &str| Err(format!("etcdserver: {text}"));
    assert_eq!(etcd.try_call("auth/authenticate", login.clone()), refused("authentication is not enabled"));
    let password = password.display().to_string();
    let admin = |cluster: &Cluster, line: &str, has_login: bool| {
        let line = line.replace("FILE", &password);
        let login = ["--user", "root", "--password-file", &password].into_iter().filter(|_| has_login);
        cluster.ok(&line.split(' ').chain(login).chain(["--timeout=60s"]).collect::<Vec<_>>());
    };
    for line in [
        "user add root --new-password-file FILE",
        "user grant root admin ",
        "user add app --new-password-file FILE",
        "user grant app read,write app/",
    ] {
        admin(&cluster, line, false);
    }
    admin(&cluster, "user revoke default read,write ", true);

    let put = |key: &str| json!({ "key": b64(key) });
    let mut etcd = Gateway::connect(&cluster, 0);
    assert_eq!(etcd.try_call("kv/range", put("app/k")), refused("user name is empty"));
    let wrong = json!({ "name": "app", "password": "wrong" });
    assert_eq!(
        Gateway::connect(&cluster, 1).try_call("auth/authenticate", wrong),
        refused("authentication failed, invalid user ID or password")
    );
    let (mut etcd, metrics) = (Gateway::connect(&cluster, 1), "GET /metrics");
    let own = etcd.call("auth/authenticate", login.clone())["token"]
        .as_str()
        .map(|token| format!("Authorization: {token}\r\n"));
    let page = etcd.raw(metrics, &own.expect("a token"), "").1;
    assert!(page.contains("\nraftkv_logins_refused_total 1\n"), "{page}");
    let [token, again] =
        [(); 2].map(|()| Gateway::connect(&cluster, 0).call("auth/authenticate", login.clone())["token"].clone());
    assert_ne!(token, again);
    for node in 0..3 {
        admin(&cluster, &format!("snapshot take --node {node}"), true);
    }
    cluster.kill_all();
    start_all(&mut cluster);

    let connect = |cluster: &Cluster, node| {
        let mut etcd = Gateway::connect(cluster, node);
        etcd.headers = format!("Authorization: {}\r\n", token.as_str().expect("a token"));
        etcd
    };
    (0..3).for_each(|node| _ = connect(&cluster, node).put("app/k", "v"));
    let mut etcd = connect(&cluster, 2);
    let unread = json!({ "success": [{ "request_put": put("app/k") }], "failure": [{ "request_txn": { "success": [{ "request_range": put("other") }] } }] });
    for (path, request) in [
        ("kv/put", put("other")),
        ("kv/range", put("other")),
        ("kv/txn", unread),
        ("kv/compaction", json!({ "revision": 1 })),
        ("maintenance/snapshot", json!({})),
    ] {
        assert_eq!(etcd.try_call(path, request), refused("permission denied"), "{path}");
    }
    let mut watch = connect(&cluster, 1).stream("watch", &[json!({ "create_request": put("other") })]);
    assert_eq!(watch.result()["canceled"], true);

    admin(&cluster, "user password app --new-password-file FILE", true);
    cluster.client_flags = ["--user", "root", "--password-file", &password].map(str::to_owned).to_vec();
    cluster.wait_caught_up();
    assert_eq!(etcd.try_call("kv/range", put("app/k")), refused("invalid auth token"));
}

/// The row of Snapshot in the table of `authentication.md`.
#[test]
fn a_snapshot_stream_outlasts_a_new_password_but_not_its_permission_or_user_c92() {
    let cluster = start("etcd-users-snapshot", 1, Setup::with_flags(&["--bcrypt-cost=4"]));
    let mut root = Gateway::connect(&cluster, 0);
    // The sockets must not hold the whole snapshot.
    (0..16).for_each(|number| _ = root.put(&format!("key-{number}"), &"v".repeat(1_000_000)));
    let changes = [
        ("auth/user/changepw", json!({ "name": "rotated", "password": "new" }), true),
        ("auth/user/revoke", json!({ "name": "demoted", "role": "root" }), false),
        ("auth/user/delete", json!({ "name": "removed" }), false),
    ];
    for name in ["root", "rotated", "demoted", "removed"] {
        root.call("auth/user/add", json!({ "name": name, "password": "p" }));
        root.call("auth/user/grant", json!({ "user": name, "role": "root" }));
    }
    root.call("auth/enable", json!({}));
    root.log_in("root", "p");
    for (path, change, goes_on) in changes {
        let mut holder = Gateway::connect(&cluster, 0);
        holder.log_in(change["name"].as_str().expect("a name"), "p");
        let mut stream = holder.try_stream("maintenance/snapshot", json!({})).expect("it begins");
        root.call(path, change);
        let last = std::iter::repeat_with(|| stream.chunk()).find(|chunk| chunk["result"]["remaining_bytes"].is_null());
        assert_eq!(last.expect("the stream ends")["error"].is_null(), goes_on, "{path}");
    }
}

#[test]
fn a_compaction_is_audited_c64() {
    let cluster = start("etcd-audit", 1, Setup::default());
    let mut etcd = Gateway::connect(&cluster, 0);
    let written = etcd.put("key", "value");
    etcd.call("kv/compaction", json!({ "revision": written }));
    let is_audited =
        |line: &str| line.contains("user=default") && line.contains("compact") && line.contains("result=done");
    let log = || cluster.log(0);
    testkit::wait_for(super::LONG, "the audit line", || log().lines().any(is_audited).then_some(()));
}
