//! The program under the name `etcd`: its ports, certificates and directory (C-120 to C-123).

use std::fs;
use std::io::{Read, Write};
use std::process::Command;

use protocol::NodeId;
use protocol::format::{Hello, Member, Purpose};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use serde_json::{Value, json};
use testkit::wait_for;

use super::deployed::{Deployed, plain, request, secure};
use super::{Gateway, LONG, b64, pairs};
use crate::harness::{raftkv, said, wait_until};
use crate::tls::pki::{self, Identity};

const PEER_TLS: &str = "--peer-cert-file=peer.cert --peer-key-file=peer.key --peer-trusted-ca-file=peer.ca";
const CLIENT_TLS: &str = "--cert-file=server.cert --key-file=server.key";

fn issue(ca: &Identity, name: &str, hosts: &[&str]) -> Identity {
    ca.issue(pki::params(name, hosts), |params| params.extended_key_usages = vec![ServerAuth, ClientAuth])
}

fn reads(stream: impl Read + Write) -> bool {
    request(stream, "POST /v3/kv/range", r#"{"key":"aw=="}"#).is_ok_and(|reply| reply.starts_with("HTTP/1.1 200"))
}

fn command(deployed: &Deployed, line: &str) -> (i32, String) {
    let mut command = Command::new(raftkv());
    said(command.env_clear().current_dir(&deployed.cluster.dir).args(line.split(' ')).output().expect("it runs"))
}

#[test]
fn a_refused_flag_leaves_no_file_and_the_version_is_etcds_c120() {
    let deployed = Deployed::prepare("as-etcd-flags", 1);
    let (code, version) = said(deployed.run("etcd", "--version"));
    assert!(code == 0 && version.starts_with("etcd Version: 3.6.0\nGit SHA: "), "{version}");
    assert!(version.ends_with(concat!("raftkv Version: ", env!("CARGO_PKG_VERSION"), "\n")), "{version}");
    let (_, help) = said(deployed.run("etcd", "-h"));
    assert!(help.contains("listen-metrics-urls") && help.lines().all(|line| line.len() <= 80), "{help}");
    for (flag, code) in [("--wal-dir=w", 78), ("--nmae=a", 2), ("RAFTKV_CREDITS=many", 78)] {
        let line = format!("{} {flag}", deployed.flags(0, ["http"; 2]));
        assert_eq!(said(deployed.run("etcd", &line)).0, code, "{flag}");
    }
    let (code, shown) = command(&deployed, "config etcd --name a --max-txn-ops 500 --pre-vote");
    assert!(code == 0 && shown.starts_with("# warning: raftkv ignores --pre-vote\n"), "{shown}");
    assert!(
        shown.lines().any(|line| line.starts_with("etcd-operations-max = 500") && line.ends_with("# --max-txn-ops"))
    );
    assert_eq!(fs::read_dir(&deployed.cluster.dir).expect("listed").count(), 2, "only the links are there");
}

#[test]
fn founders_serve_etcds_api_and_the_native_protocol_on_one_port_c121() {
    let mut deployed = Deployed::prepare("as-etcd", 3);
    deployed.start_plain("--max-txn-ops=200 --max-request-bytes=8000");
    let cluster = &deployed.cluster;
    let mut gateway = Gateway::connect(cluster, 0);
    gateway.put("k", "1");
    for node in 0..3 {
        let (code, text) = said(cluster.cli_at(&cluster.ports.etcd(node), &["increment", "k", "--timeout=60s"]));
        assert_eq!(code, 0, "{text}");
        deployed.wait_for_line(node, "established TCP streaming connection with remote peer");
    }
    assert_eq!(pairs(&gateway.call("kv/range", json!({ "key": b64("k") }))["kvs"]), "k=4");
    let (_, status) = said(cluster.cli_at(&cluster.ports.etcd(1), &["status"]));
    assert!(["m0", "m1", "m2"].iter().all(|name| status.contains(name)), "{status}");

    let puts = |count| {
        (0..count).map(|key: u32| json!({ "request_put": { "key": b64(key.to_string()) } })).collect::<Vec<_>>()
    };
    gateway.call("kv/txn", json!({ "success": puts(200) }));
    let too_many = gateway.try_call("kv/txn", json!({ "success": puts(201) }));
    assert_eq!(too_many.expect_err("refused"), "etcdserver: too many operations in txn request");
    let too_large = gateway.try_call("kv/put", json!({ "key": b64("k"), "value": b64([0; 8000]) }));
    assert_eq!(too_large.expect_err("refused"), "etcdserver: request is too large");

    for path in ["/health", "/livez", "/metrics"] {
        assert!(deployed.page(0, path).expect("a page").starts_with("HTTP/1.1 200"), "{path}");
    }
    let verbose = deployed.page(0, "/readyz?verbose&exclude=non_learner").expect("a page");
    assert!(verbose.ends_with("[+]serializable_read ok\n[+]linearizable_read ok\nok\n"), "{verbose}");
    gateway.call("lock/lock", json!({ "name": b64("lock") }));
    let metrics = deployed.page(0, "/metrics").expect("a page");
    for series in ["server_id{server_id=\"1\"} 1", "server_version{server_version=\"3.6.0\"} 1", "mvcc_keys_total 202"]
    {
        assert!(metrics.contains(series), "{series}");
    }
    let is_timed = |method| metrics.contains(&format!("grpc_server_handling_seconds_count{{grpc_method=\"{method}\""));
    assert!(is_timed("Txn") && !is_timed("Lock"));
    assert!(!reads(plain(&cluster.ports.admin(0)).expect("the port is open")));
    assert!(!cluster.cli_at(&cluster.ports.admin(0), &["get", "k", "--timeout=200ms"]).status.success());
}

#[test]
fn clients_and_peers_have_their_own_certificates_and_each_listener_its_scheme_c121() {
    let mut deployed = Deployed::prepare("as-etcd-tls", 2);
    let (of_peers, of_clients, dir) = (Identity::ca(), Identity::ca(), deployed.cluster.dir.clone());
    let peer = issue(&of_peers, "peer", &["127.0.0.1"]);
    peer.install(&dir, "peer", &of_peers.pem);
    issue(&of_clients, "server", &["127.0.0.1"]).install(&dir, "server", &of_clients.pem);
    let app = issue(&of_clients, "app", &["app.example"]);
    app.install(&dir, "app", &of_clients.pem);
    let revoked =
        of_clients.issue(pki::params("old", &["app.example"]), |params| params.serial_number = Some(7.into()));
    fs::write(dir.join("crl.pem"), of_clients.revoke(&[7])).expect("a file");
    pki::openssl(&dir, "crl -in crl.pem -outform DER -out crl.der");
    let (port, open) = (deployed.cluster.ports.etcd(0), deployed.cluster.ports.client(0));
    let restricted = format!(
        "--trusted-ca-file=server.ca --client-cert-allowed-hostname=app.example --client-crl-file=crl.der \
         --cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,TLS_RSA_WITH_AES_128_CBC_SHA \
         --listen-client-urls=https://{port},http://{open} --peer-cert-allowed-cn=other,peer"
    );
    for (node, more) in [&restricted, "--tls-min-version=TLS1.3 --enable-grpc-gateway=false"].into_iter().enumerate() {
        deployed.start(node, &format!("{} {PEER_TLS} {CLIENT_TLS} {more}", deployed.flags(node, ["https"; 2])));
    }
    (0..2).for_each(|node| deployed.wait_until_ready(node));

    assert!(reads(secure(&port, &of_clients, Some(&app))) && reads(plain(&open).expect("the port is open")));
    assert!(!reads(plain(&port).expect("the port is open")));
    let unlisted = issue(&of_clients, "app", &["other.example"]);
    for refused in [None, Some(&peer), Some(&revoked), Some(&unlisted)] {
        assert!(!reads(secure(&port, &of_clients, refused)));
    }
    let (code, text) = command(&deployed, &format!("--endpoints {port} get k"));
    assert!(code != 0 && text.contains("TLS"), "{text}");
    let with_tls = format!("--endpoints {port} --tls-ca app.ca --tls-cert app.cert --tls-key app.key --timeout 60s");
    assert_eq!(command(&deployed, &format!("{with_tls} put k v")).0, 0);

    let second = deployed.cluster.ports.etcd(1);
    let has_tls12 = |port: &str, cipher: &str| {
        let line = format!("s_client -connect {port} -tls1_2 -cipher {cipher} -cert app.cert -key app.key");
        Command::new("openssl").args(line.split(' ')).current_dir(&dir).output().expect("it runs").status.success()
    };
    assert!(has_tls12(&port, "ECDHE-ECDSA-AES256-GCM-SHA384"));
    assert!(!has_tls12(&port, "ECDHE-ECDSA-AES128-GCM-SHA256") && !has_tls12(&second, "ALL"));
    // The second member has no CA for clients, so it asks for no certificate. It has no gateway either.
    let health = request(secure(&second, &of_clients, None), "GET /health", "").expect("a response");
    assert!(health.starts_with("HTTP/1.1 200") && !reads(secure(&second, &of_clients, None)), "{health}");
}

#[test]
fn either_side_can_have_tls_alone_c121() {
    for (schemes, tls) in [(["https", "http"], CLIENT_TLS), (["http", "https"], PEER_TLS)] {
        let (mut deployed, ca) = (Deployed::prepare("as-etcd-half", 2), Identity::ca());
        for name in ["peer", "server"] {
            issue(&ca, name, &["127.0.0.1"]).install(&deployed.cluster.dir, name, &ca.pem);
        }
        (0..2).for_each(|node| deployed.start(node, &format!("{} {tls}", deployed.flags(node, schemes))));
        deployed.wait_until_ready(0);
        let port = deployed.cluster.ports.etcd(0);
        let served = [reads(secure(&port, &ca, None)), reads(plain(&port).expect("the port is open"))];
        assert_eq!(served, [schemes[0] == "https", schemes[0] == "http"]);
    }
}

#[test]
fn a_directory_of_etcd_is_refused_and_left_unchanged_under_both_names_c123() {
    let deployed = Deployed::prepare("as-etcd-data", 1);
    fs::create_dir_all(deployed.path("node-0/member/wal")).expect("a directory");
    fs::write(deployed.path("node-0/member/wal/0000000000000000-0000000000000000.wal"), "entries").expect("a file");
    let as_etcd = said(deployed.run("etcd", &deployed.flags(0, ["http"; 2])));
    for (code, text) in [as_etcd, said(deployed.cluster.command(0).output().expect("it runs"))] {
        assert!(code == 78 && text.contains("holds the data of etcd") && text.contains("snapshot save"), "{text}");
    }
    assert_eq!(fs::read_dir(deployed.path("node-0")).expect("listed").count(), 1);
}

#[test]
fn the_advice_for_a_directory_of_etcd_keeps_the_member_on_its_disk_c123() {
    let mut deployed = Deployed::prepare("as-etcd-own-disk", 1);
    fs::create_dir_all(deployed.path("disk/member/wal")).expect("a directory");
    fs::write(deployed.path("disk/member/wal/0.wal"), "entries").expect("a file");
    std::os::unix::fs::symlink("disk", deployed.path("node-0")).expect("a link");
    let flags = deployed.flags(0, ["http"; 2]);
    let (_, text) = said(deployed.run("etcd", &flags));
    let advice = text.lines().find(|line| line.starts_with("  mv ")).expect("a command");
    let moved = Command::new("sh").args(["-c", advice]).current_dir(&deployed.cluster.dir).status();
    assert!(moved.expect("it runs").success(), "{advice}");
    deployed.start(0, &flags);
    deployed.wait_for_line(0, "listens for clients");
    assert!(deployed.path("disk/member/raftkv").is_dir(), "{advice}");
    assert!(deployed.path("disk/member.etcd/wal/0.wal").is_file(), "{advice}");
}

#[test]
fn every_command_finds_a_members_files_and_etcd_refuses_them_c123() {
    let mut deployed = Deployed::prepare("as-etcd-layout", 1);
    deployed.start_plain("");
    Gateway::connect(&deployed.cluster, 0).put("k", "kept");
    assert_eq!(command(&deployed, "--endpoints unix:node-0 get k"), (0, "kept".to_owned()));
    deployed.cluster.kill(0);
    assert!(deployed.path("node-0/member/wal").is_dir() && deployed.path("node-0/member/snap/db").is_file());
    let flags = deployed.flags(0, ["http"; 2]);
    let mut real = Command::new("timeout");
    real.args(["60", "etcd"]).args(flags.split_whitespace()).current_dir(&deployed.cluster.dir);
    match said(real.output().expect("it runs")) {
        (127, _) => testkit::skip("etcd", "etcd is not installed"),
        (code, text) => assert!(code != 124 && text.contains("member/snap/db"), "{code}: {text}"),
    }
    for verb in ["status", "restore --skip-hash-check"] {
        let (code, text) = said(deployed.run("etcdutl", &format!("snapshot {verb} node-0/member/snap/db")));
        assert!(code == 2 && text.contains("raftkv recover save"), "{text}");
    }
    let (code, text) = command(&deployed, "recover save node-0 last.snap");
    assert!(code == 0 && text.contains("etcdutl snapshot restore last.snap --data-dir"), "{text}");
    assert!(command(&deployed, "snapshot restore last.snap --data node-0 --id 0").1.contains("member/raftkv"));

    // raftkv's own restore writes into the directory itself, where a start as etcd finds the files.
    fs::rename(deployed.path("node-0"), deployed.path("old")).expect("renamed");
    assert_eq!(command(&deployed, "snapshot restore last.snap --data node-0 --id 0").0, 0);
    deployed.start_plain("");
    assert_eq!(command(&deployed, "--endpoints unix:node-0 get k"), (0, "kept".to_owned()));
    deployed.cluster.kill(0);
    fs::rename(deployed.path("old/member"), deployed.path("node-0/member")).expect("renamed");
    assert!(said(deployed.run("etcd", &flags)).1.contains("both node-0 and node-0/member/raftkv"));
}

#[test]
fn a_peer_needs_a_server_certificate_for_the_host_that_it_claims_c122() {
    let (mut deployed, ca) = (Deployed::prepare("as-etcd-peers", 2), Identity::ca());
    let (dir, port) = (deployed.cluster.dir.clone(), deployed.cluster.ports.peer(0));
    issue(&ca, "peer", &["127.0.0.1"]).install(&dir, "peer", &ca.pem);
    let more = "--peer-cert-allowed-cn=peer --peer-skip-client-san-verification";
    let flags = format!("{} {PEER_TLS} {more}", deployed.flags(0, ["http", "https"]));
    deployed.start(0, &flags);
    deployed.wait_for_line(0, "listens for clients");
    let is_answered = |own: &Identity, host: &str| {
        let member = |id, peer_address| Member { id: NodeId(id), peer_address, ..Member::default() };
        let initial_members = vec![member(0, port.clone()), member(1, format!("{host}:1"))];
        let mut frame = Vec::new();
        Hello { purpose: Purpose::Peer, node: NodeId(1), initial_members, ..Hello::client() }.encode(&mut frame);
        let mut stream = secure(&port, &ca, Some(own));
        stream.write_all(&frame).and_then(|()| stream.read_exact(&mut [0])).is_ok()
    };
    let named = issue(&ca, "peer", &["db1.example"]);
    assert!(is_answered(&named, "db1.example") && !is_answered(&named, "db2.example"));
    deployed.wait_for_line(0, "its certificate does not cover `db2.example`");
    let of_client =
        ca.issue(pki::params("peer", &["db1.example"]), |params| params.extended_key_usages = vec![ClientAuth]);
    for refused in [of_client, issue(&ca, "other", &["db1.example"]), issue(&Identity::ca(), "peer", &["db1.example"])]
    {
        assert!(!is_answered(&refused, "db1.example"));
    }

    // A member elsewhere than on loopback does not take `localhost`, which k0s puts into every client certificate.
    deployed.cluster.kill(0);
    issue(&ca, "peer", &["127.0.0.1", "db0.example"]).install(&dir, "peer", &ca.pem);
    let elsewhere = "--data-dir=other --initial-advertise-peer-urls=https://db0.example:1 --initial-cluster=m0=https://db0.example:1";
    deployed.start(0, &format!("{flags} {elsewhere}"));
    deployed.wait_until_ready(0);
    let both = issue(&ca, "peer", &["localhost", "db1.example"]);
    assert!(is_answered(&both, "db1.example") && !is_answered(&both, "localhost"));
    assert!(!is_answered(&issue(&ca, "peer", &["localhost", "127.0.0.1"]), "localhost"));
}

#[test]
fn etcdutl_restores_and_describes_both_formats() {
    let mut deployed = Deployed::prepare("as-etcdutl", 3);
    fs::write(deployed.path("etcd.db"), include_bytes!("etcd-3.4.db")).expect("a file");
    let status = |deployed: &Deployed, file: &str| -> Value {
        serde_json::from_slice(&deployed.run("etcdutl", &format!("snapshot status {file} -w json")).stdout)
            .expect("JSON")
    };
    let of_etcd = status(&deployed, "etcd.db");
    assert_eq!((&of_etcd["revision"], &of_etcd["totalSize"]), (&json!(64), &json!(49_184)), "{of_etcd}");
    assert!(said(deployed.run("etcdutl", "-w table snapshot status etcd.db")).1.contains("|       64 |"));
    let restore = |deployed: &Deployed, node, more: &str| {
        said(deployed.run("etcdutl", &format!("snapshot restore {} {more}", deployed.identity(node, "http"))))
    };
    fs::write(deployed.path("cut.db"), &include_bytes!("etcd-3.4.db")[..20_000]).expect("a file");
    for wrong in ["etcd.db --wal-dir=w", "etcd.db --initial-advertise-peer-urls=http://a:1", "cut.db"] {
        assert!(restore(&deployed, 0, wrong).0 != 0 && !deployed.path("node-0/member").exists(), "{wrong}");
    }
    for file in ["etcd.db", "raftkv.db"] {
        for node in 0..3 {
            let (code, text) = restore(&deployed, node, &format!("{file} --bump-revision 1000 --mark-compacted"));
            assert_eq!(code, 0, "{text}");
        }
        assert_eq!(restore(&deployed, 0, file).0, 4, "a member is never replaced");
        deployed.start_plain("");
        let (code, text) = command(&deployed, "--endpoints unix:node-1 snapshot save --timeout 60s new.db");
        assert_eq!(code, 0, "{text}");
        let saved = status(&deployed, "new.db");
        assert!(saved["totalKey"] == of_etcd["totalKey"] && saved["revision"].as_u64() > Some(1064), "{saved}");
        fs::rename(deployed.path("new.db"), deployed.path("raftkv.db")).expect("renamed");
        for node in 0..3 {
            deployed.cluster.kill(node);
            fs::remove_dir_all(deployed.cluster.data(node)).expect("removed");
        }
    }
}

/// Kubernetes' runbook names only the directory, so the restored member has etcd's default name and peer URL.
#[test]
fn a_member_that_was_restored_alone_starts_under_its_own_flags() {
    let mut deployed = Deployed::prepare("as-etcd-runbook", 1);
    fs::write(deployed.path("etcd.db"), include_bytes!("etcd-3.4.db")).expect("a file");
    let (code, text) = said(deployed.run("etcdutl", "--data-dir node-0 snapshot restore etcd.db"));
    assert_eq!(code, 0, "{text}");
    deployed.start_plain("");
    let mut gateway = Gateway::connect(&deployed.cluster, 0);
    let member = &gateway.call("cluster/member/list", json!({}))["members"][0];
    let peer_url = format!("http://{}", deployed.cluster.ports.peer(0));
    assert_eq!((&member["name"], &member["peerURLs"]), (&json!("m0"), &json!([peer_url])));
    gateway.log_in("root", "secret");
    assert!(gateway.put("new", "") > 1_000_000_000);
}

#[test]
fn the_metrics_have_etcds_series_with_their_meaning_c124() {
    let mut deployed = Deployed::prepare("as-etcd-metrics", 3);
    deployed.start_plain("--quota-backend-bytes=8388608");
    let value = |deployed: &Deployed, node, series: &str| -> f64 {
        let page = deployed.page(node, "/metrics").expect("a page");
        let lines = page.lines().filter(|line| line.starts_with(series));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    };
    let leader =
        wait_for(LONG, "a leader", || (0..3).find(|node| value(&deployed, *node, "etcd_server_is_leader") == 1.0));
    let mut gateway = Gateway::connect(&deployed.cluster, leader);
    (0..3).for_each(|_| _ = gateway.put("k", &"v".repeat(10_000)));
    gateway.try_call("kv/put", json!({})).expect_err("there is no key");
    drop(
        Gateway::connect(&deployed.cluster, leader)
            .stream("watch", &[json!({ "create_request": { "key": b64("k") } })]),
    );
    let put = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
    let handled = |code: &str, method: &str| format!(r#"grpc_server_handled_total{{grpc_code="{code}",{method}"#);
    for (series, range) in [
        (format!("grpc_server_started_total{{{put}"), 4.0..=4.0),
        (handled("OK", put), 3.0..=3.0),
        (handled("InvalidArgument", put), 1.0..=1.0),
        (handled("Canceled", r#"grpc_method="Watch""#), 1.0..=1.0),
        (format!("grpc_server_handling_seconds_count{{{put}"), 4.0..=4.0),
        ("etcd_server_has_leader".to_owned(), 1.0..=1.0),
        ("etcd_server_quota_backend_bytes".to_owned(), 8_388_608.0..=8_388_608.0),
        // The history has two more values, which the quota does not limit.
        ("etcd_mvcc_db_total_size_in_bytes".to_owned(), 1e4..=2e4),
        ("etcd_network_client_grpc_received_bytes_total".to_owned(), 4e4..=5e4),
        ("etcd_network_peer_sent_bytes_total{To=".to_owned(), 6e4..=1e7),
        ("etcd_network_peer_round_trip_time_seconds_count{To=".to_owned(), 1.0..=1e6),
        ("etcd_disk_wal_fsync_duration_seconds_count".to_owned(), 3.0..=1e3),
    ] {
        wait_until(LONG, &series, || range.contains(&value(&deployed, leader, &series)));
    }
    let failures = |deployed: &Deployed| value(deployed, leader, "etcd_network_peer_sent_failures_total{To=");
    let before = failures(&deployed);
    deployed.cluster.kill((leader + 1) % 3);
    wait_until(LONG, "messages to a dead member fail", || failures(&deployed) > before + 1.0);
}

#[test]
fn a_token_has_its_lifetime_and_a_login_keeps_the_auth_revision_c92() {
    let mut deployed = Deployed::prepare("as-etcd-tokens", 1);
    deployed.start_plain("--bcrypt-cost=4");
    let mut root = Gateway::connect(&deployed.cluster, 0);
    for name in ["root", "app", "other"] {
        root.call("auth/user/add", json!({ "name": name, "password": "p" }));
        root.call("auth/user/grant", json!({ "user": name, "role": "root" }));
    }
    root.call("auth/enable", json!({}));
    let without_effect = root.try_call("kv/compaction", json!({ "revision": 0 }));
    assert_eq!(without_effect.expect_err("it needs a login"), "etcdserver: user name is empty");

    deployed.cluster.kill(0);
    deployed.start_plain("--auth-token=jwt,priv-key=key,ttl=1s");
    let mut root = Gateway::connect(&deployed.cluster, 0);
    root.log_in("root", "p");
    let refusal = wait_for(LONG, "the token expires", || root.try_call("kv/range", json!({ "key": b64("k") })).err());
    assert_eq!(refusal, "etcdserver: invalid auth token");

    // Frequent logins share a token.
    deployed.cluster.kill(0);
    deployed.start_plain("--auth-token-ttl=86400");
    let mut gateway = Gateway::connect(&deployed.cluster, 0);
    let mut token = || gateway.call("auth/authenticate", json!({ "name": "app", "password": "p" }))["token"].clone();
    (0..kv::limits::TOKENS_PER_USER_MAX / 2).for_each(|_| _ = token());
    assert_eq!(token(), token());

    let revision_as = |name| {
        let mut gateway = Gateway::connect(&deployed.cluster, 0);
        gateway.log_in(name, "p");
        gateway.call("auth/status", json!({}))["authRevision"].as_str().expect("a revision").to_owned()
    };
    assert_eq!(revision_as("app"), revision_as("other"));
}

#[test]
fn auto_compaction_discards_a_removed_value_and_doctor_names_the_retention_c82() {
    let mut deployed = Deployed::prepare("as-etcd-retention", 1);
    let assert_doctor_says = |deployed: &Deployed, kept: &str| {
        let socket = format!("--endpoints=unix:{}", deployed.cluster.data(0).display());
        let output = Command::new(raftkv()).args([&socket, "--timeout=60s", "doctor", "-o", "json"]).output();
        let report = format!("{:?}", output.expect("it runs"));
        assert!(report.contains(&format!("--auto-compaction-retention limits that to {kept}")), "{report}");
    };
    deployed.start_plain("--auto-compaction-retention=1s");
    let mut etcd = Gateway::connect(&deployed.cluster, 0);
    let past = json!({ "key": b64("secret"), "revision": etcd.put("secret", "v") });
    etcd.call("kv/deleterange", json!({ "key": b64("secret") }));
    let refusal = wait_for(LONG, "the revision is compacted", || etcd.try_call("kv/range", past.clone()).err());
    assert!(refusal.ends_with("has been compacted"), "{refusal}");
    assert_doctor_says(&deployed, "1.0 s");

    deployed.cluster.kill(0);
    deployed.start_plain("--auto-compaction-mode=revision --auto-compaction-retention=1000");
    assert_doctor_says(&deployed, "1000 revisions");
}

#[test]
fn founders_that_are_listed_by_name_and_advertise_an_address_form_and_restore() {
    let mut deployed = Deployed::prepare("as-etcd-resolved", 2);
    let by_name = format!("--initial-cluster={}", deployed.initial_cluster("http").replace("127.0.0.1", "localhost"));
    fs::write(deployed.path("etcd.db"), include_bytes!("etcd-3.4.db")).expect("a file");
    for is_restored in [false, true] {
        for node in (0..2).filter(|_| is_restored) {
            fs::remove_dir_all(deployed.cluster.data(node)).expect("removed");
            let line = format!("snapshot restore etcd.db {} {by_name}", deployed.identity(node, "http"));
            assert_eq!(said(deployed.run("etcdutl", &line)).0, 0);
        }
        for state in ["new", "existing"] {
            deployed.start_plain(&format!("{by_name} --initial-cluster-state={state}"));
            let members = Gateway::connect(&deployed.cluster, 0).call("cluster/member/list", json!({}));
            assert_eq!(members["members"][0]["peerURLs"][0].as_str().map(|url| url.contains("localhost")), Some(true));
            deployed.cluster.kill_all();
        }
    }
}
