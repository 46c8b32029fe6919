//! Starts, grows and shrinks clusters with the variables, certificates and calls of etcd's deployers.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use serde_json::{Value, json};
use testkit::wait_for;

use super::deployed::{Deployed, request, secure};
use super::{Gateway, LONG, b64, pairs};
use crate::harness::{raftkv, wait_until};
use crate::tls::pki::{self, Identity};

/// Both deployers use one certificate with both usages for clients and peers.
const TLS: &str = "ETCD_CERT_FILE=member.cert ETCD_KEY_FILE=member.key ETCD_TRUSTED_CA_FILE=member.ca \
    ETCD_PEER_CERT_FILE=member.cert ETCD_PEER_KEY_FILE=member.key ETCD_PEER_TRUSTED_CA_FILE=member.ca";
const KUBESPRAY: &str = "ETCD_INITIAL_CLUSTER_TOKEN=k8s_etcd ETCD_PROXY=off ETCD_METRICS=basic \
    ETCD_HEARTBEAT_INTERVAL=250 ETCD_ELECTION_TIMEOUT=5000 ETCD_AUTO_COMPACTION_RETENTION=8 ETCD_SNAPSHOT_COUNT=100000 \
    ETCD_QUOTA_BACKEND_BYTES=2147483648 ETCD_MAX_REQUEST_BYTES=1572864 ETCD_MAX_WALS=5 ETCD_MAX_SNAPSHOTS=5 \
    ETCD_LOG_LEVEL=info ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=True ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s \
    ETCD_CLIENT_CERT_AUTH=true ETCD_PEER_CLIENT_CERT_AUTH=True ETCDCTL_ENDPOINTS=https://127.0.0.1:2379";
const AUTOBASE: &str = "ETCD_INITIAL_CLUSTER_TOKEN=etcd-postgres-cluster ETCD_HEARTBEAT_INTERVAL=1000 \
    ETCD_ELECTION_TIMEOUT=5000 ETCD_INITIAL_ELECTION_TICK_ADVANCE=false ETCD_AUTO_COMPACTION_RETENTION=1 \
    ETCD_CLIENT_CERT_AUTH=true ETCD_PEER_CLIENT_CERT_AUTH=true ETCD_TLS_MIN_VERSION=TLS1.2";

/// Converts `--name=value` words to variables.
fn as_variables(flags: &str) -> String {
    let variable =
        |(name, value): (&str, &str)| format!("ETCD_{}={value} ", name[2..].to_uppercase().replace('-', "_"));
    flags.split_whitespace().filter_map(|flag| flag.split_once('=')).map(variable).collect()
}

/// Starts a member as a unit of `Type=notify`, and waits until it reports that it is ready.
fn start_unit(deployed: &mut Deployed, node: usize, mut command: Command) {
    let dir = tempfile::tempdir().expect("a directory");
    let manager = UnixDatagram::bind(dir.path().join("notify")).expect("a socket");
    manager.set_read_timeout(Some(LONG)).expect("a socket");
    command.env("NOTIFY_SOCKET", dir.path().join("notify"));
    deployed.cluster.start_as(node, command);
    let mut message = [0; 256];
    while !message.starts_with(b"READY=1") {
        manager.recv(&mut message).unwrap_or_else(|error| panic!("{error}: {}", deployed.log(node)));
    }
}

/// A cluster with TLS, whose fourth member is added later.
struct Managed {
    deployed: Deployed,
    ca: Identity,
    own: Identity,
    variables: &'static str,
}

impl Managed {
    fn found(name: &str, variables: &'static str) -> Managed {
        let (mut deployed, ca) = (Deployed::prepare(name, 4), Identity::ca());
        deployed.cluster.founders = 3;
        let params = pki::params("etcd-member", &["localhost", "etcd", "127.0.0.1"]);
        let own = ca.issue(params, |params| params.extended_key_usages = vec![ServerAuth, ClientAuth]);
        own.install(&deployed.cluster.dir, "member", &ca.pem);
        let mut managed = Managed { deployed, ca, own, variables };
        (0..3).for_each(|node| managed.start(node, "ETCD_INITIAL_CLUSTER_STATE=new"));
        managed.call(0, "kv/put", &json!({ "key": b64("k"), "value": b64("v") }));
        managed
    }

    fn start(&mut self, node: usize, more: &str) {
        let own = as_variables(&self.deployed.flags(node, ["https"; 2]));
        let command = self.deployed.command("etcd", &format!("{own} {TLS} {} {more}", self.variables));
        start_unit(&mut self.deployed, node, command);
    }

    /// Repeats a call until it succeeds, as the playbooks do.
    fn call(&self, node: usize, path: &str, body: &Value) -> Value {
        wait_for(LONG, path, || {
            let stream = secure(&self.deployed.cluster.ports.etcd(node), &self.ca, Some(&self.own));
            let reply = request(stream, &format!("POST /v3/{path}"), &body.to_string()).ok()?;
            serde_json::from_str(reply.strip_prefix("HTTP/1.1 200")?.split_once("\r\n\r\n")?.1).ok()
        })
    }

    fn peer_url(&self, node: usize) -> String {
        format!("https://{}", self.deployed.cluster.ports.peer(node))
    }

    fn members(&self) -> Vec<Value> {
        self.call(0, "cluster/member/list", &json!({}))["members"].as_array().cloned().unwrap_or_default()
    }

    fn add_fourth(&self) {
        self.call(0, "cluster/member/add", &json!({ "peerURLs": [self.peer_url(3)] }));
    }

    fn start_fourth(&mut self) {
        let all = format!("{},m3={}", self.deployed.initial_cluster("https"), self.peer_url(3));
        self.start(3, &format!("ETCD_INITIAL_CLUSTER={all} ETCD_INITIAL_CLUSTER_STATE=existing"));
    }

    /// Checks that the fourth member serves, and then removes the second by its peer URL.
    fn replace_second(mut self) {
        self.deployed.wait_until_ready(3);
        assert_eq!(pairs(&self.call(3, "kv/range", &json!({ "key": b64("k") }))["kvs"]), "k=v");
        let second = self.members().into_iter().find(|member| member["peerURLs"][0] == self.peer_url(1));
        self.call(0, "cluster/member/remove", &json!({ "ID": second.expect("it is listed")["ID"] }));
        assert_eq!(self.deployed.cluster.wait_exit(1, LONG), Some(0));
        assert!(self.deployed.log(1).contains("the member has been permanently removed from the cluster"));
        let names = || self.members().iter().map(|member| member["name"].clone()).collect::<Vec<_>>();
        wait_until(LONG, "the list has the new members", || names() == ["m0", "m2", "m3"]);
    }
}

/// kubeadm deletes the data of a removed member while that is still stopping.
#[test]
fn a_removed_member_exits_with_0_even_if_it_cannot_close_its_log() {
    let mut managed = Managed::found("removed-without-data", KUBESPRAY);
    managed.add_fourth();
    managed.start_fourth();
    managed.deployed.wait_until_ready(3);
    let end_mark = managed.deployed.path("node-1/member/raftkv/log-end.mark");
    fs::remove_file(&end_mark).and_then(|()| fs::create_dir(&end_mark)).expect("the member has an end mark");
    managed.replace_second();
}

#[test]
fn kubespray_starts_a_host_before_it_adds_the_member() {
    let mut managed = Managed::found("kubespray", KUBESPRAY);
    managed.start_fourth();
    managed.add_fourth();
    // The node restarts itself once it has been told its id.
    managed.deployed.wait_until_ready(3);
    let name = fs::read_to_string(format!("/proc/{}/comm", managed.deployed.cluster.pid(3))).expect("it runs");
    assert_eq!(name, "etcd\n");
    managed.replace_second();
}

#[test]
fn autobase_adds_the_member_before_it_starts_the_host() {
    let mut managed = Managed::found("autobase", AUTOBASE);
    managed.add_fourth();
    managed.start_fourth();
    let page = managed.deployed.page(3, "/readyz").expect("a page");
    assert!(page.starts_with("HTTP/1.1 200"), "C-177: READY=1 came before the member counted: {page}");
    managed.replace_second();
}

#[test]
fn a_member_returns_after_an_update_to_a_host_that_its_certificate_lacks_c122() {
    let mut managed = Managed::found("mistyped-update", "");
    let member = managed.members().into_iter().find(|member| member["name"] == "m1").expect("it is listed");
    let mistyped = managed.peer_url(3).replace("127.0.0.1", "127.0.0.9");
    managed.call(1, "cluster/member/update", &json!({ "ID": member["ID"], "peerURLs": [mistyped] }));
    managed.deployed.wait_for_record(1, "members", "127.0.0.9");
    managed.deployed.cluster.signal(1, libc::SIGTERM);
    assert_eq!(managed.deployed.cluster.wait_exit(1, LONG), Some(0));
    managed.call(0, "cluster/member/update", &json!({ "ID": member["ID"], "peerURLs": member["peerURLs"] }));
    managed.start(1, "");
    managed.deployed.wait_for_line(1, "`etcdctl member update` corrects it");
    managed.deployed.wait_until_ready(1);
}

#[test]
fn an_answer_at_a_host_that_the_certificate_lacks_does_not_lock_the_member_out_c122() {
    let mut managed = Managed::found("uncertified-update", "");
    let member = managed.members().into_iter().find(|member| member["name"] == "m1").expect("it is listed");
    let uncertified = managed.peer_url(1).replace("127.0.0.1", "127.0.0.9");
    let listeners = format!("ETCD_LISTEN_PEER_URLS={},{uncertified}", managed.peer_url(1));
    let restart = |managed: &mut Managed| {
        managed.deployed.cluster.signal(1, libc::SIGTERM);
        assert_eq!(managed.deployed.cluster.wait_exit(1, LONG), Some(0));
        managed.start(1, &listeners);
    };
    restart(&mut managed);
    managed.call(1, "cluster/member/update", &json!({ "ID": member["ID"], "peerURLs": [uncertified] }));
    for node in [0, 2] {
        managed.deployed.wait_for_line(node, "its certificate does not cover `127.0.0.9`");
    }
    restart(&mut managed);
    managed.deployed.wait_until_ready(1);
}

#[test]
fn debians_unit_starts_a_cluster_with_the_drop_in_of_the_manual() {
    let Ok(unit) = fs::read_to_string("/lib/systemd/system/etcd.service") else {
        return testkit::skip("etcd-unit", "the package etcd-server is not installed");
    };
    let page = include_str!("../../../docs/operating/in-place-of-etcd.md");
    let drop_in = page.split("```ini").nth(1).and_then(|rest| rest.split("```").next()).expect("a drop-in");
    let lines = || unit.lines().chain(drop_in.lines());
    let values = |key: &'static str| lines().filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='));
    assert_eq!(values("Type").next_back(), Some("notify"));
    let exec: Vec<&str> = values("ExecStart").next_back().expect("a command").split(' ').collect();
    let ["@/usr/bin/raftkv", name, "$DAEMON_ARGS"] = exec[..] else { panic!("{exec:?}") };
    let mut deployed = Deployed::prepare("debian-unit", 3);
    for node in 0..3 {
        // These variables stand for /etc/default/etcd, which overrides those of the unit.
        let of_operator = as_variables(&deployed.flags(node, ["http"; 2]));
        let mut command = Command::new(raftkv());
        command.arg0(name).env_clear().envs(values("Environment").filter_map(|variable| variable.split_once('=')));
        command.envs(of_operator.split_whitespace().filter_map(|variable| variable.split_once('=')));
        command.current_dir(&deployed.cluster.dir);
        start_unit(&mut deployed, node, command);
    }
    deployed.wait_until_ready(2);
    Gateway::connect(&deployed.cluster, 2).put("k", "v");
    deployed.cluster.stop(2, LONG);
}
