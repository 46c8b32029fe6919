//! Tests whether a member's data directory or its `--initial-*` flags decide at a restart.

use std::ops::Range;
use std::process::Command;

use serde_json::json;

use super::deployed::Deployed;
use super::{Gateway, LONG, b64, pairs};
use crate::harness::wait_until;
use crate::stalls::{have_strace, pause_disk, signal_and_pause};
use crate::tls::pki::{self, Identity};

fn stop(deployed: &mut Deployed, node: usize) {
    deployed.cluster.signal(node, libc::SIGTERM);
    assert_eq!(deployed.cluster.wait_exit(node, LONG), Some(0));
}

/// Waits until the output of `raftkv status` has these words, and returns it without line breaks.
fn wait_for_status(deployed: &Deployed, words: &str) -> String {
    let mut text = String::new();
    wait_until(LONG, words, || {
        let ports = &deployed.cluster.ports;
        let all = (0..deployed.cluster.founders).map(|node| ports.etcd(node));
        let status = deployed.cluster.cli_at(&Vec::from_iter(all).join(","), &["status"]);
        text = Vec::from_iter(String::from_utf8_lossy(&status.stdout).split_whitespace()).join(" ");
        text.contains(words)
    });
    text
}

#[test]
fn status_reports_a_member_that_does_not_answer_at_its_updated_peer_url_c134() {
    let mut deployed = Deployed::prepare("enrolment-dead-url", 3);
    deployed.cluster.founders = 2;
    deployed.start_plain("");
    let mut gateway = Gateway::connect(&deployed.cluster, 0);
    let member = gateway.call("cluster/member/list", json!({}))["members"][1].clone();
    let dead = deployed.cluster.ports.peer(2);
    gateway.call("cluster/member/update", json!({ "ID": member["ID"], "peerURLs": [format!("http://{dead}")] }));
    wait_for_status(&deployed, &format!("node 1 is connected, but does not answer at its peer address, {dead}"));
    gateway.call("cluster/member/update", json!({ "ID": member["ID"], "peerURLs": member["peerURLs"] }));
    wait_until(LONG, "only the warning about two voters is left", || {
        let text = wait_for_status(&deployed, "two voters without a witness");
        text.starts_with("two voters") && !text.contains("peer address")
    });
}

#[test]
fn status_names_the_way_out_of_a_partial_restore_and_of_a_lost_majority_c136() {
    let mut deployed = Deployed::prepare("enrolment-advice", 2);
    deployed.start_plain("");
    let flags = deployed.flags(1, ["http"; 2]);
    let data = deployed.path("node-1");
    let backup = deployed.path("b.snap").display().to_string();
    assert!(deployed.cluster.cli_at(&deployed.cluster.ports.etcd(0), &["snapshot", "save", &backup]).status.success());
    stop(&mut deployed, 1);
    std::fs::remove_dir_all(&data).expect("it is removed");
    let restore = format!("snapshot restore b.snap {}", deployed.identity(1, "http"));
    assert!(deployed.run("etcdutl", &restore).status.success());
    deployed.start(1, &flags);
    let text = wait_for_status(&deployed, "restore all nodes from the same file");
    assert!(!text.contains("are empty") && !text.contains("member replace"), "{text}");

    stop(&mut deployed, 1);
    std::fs::remove_dir_all(&data).expect("it is removed");
    deployed.start(1, &flags);
    wait_for_status(&deployed, "are empty");
    wait_for_status(&deployed, "once with --force-new-cluster");
}

#[test]
fn an_updated_peer_url_outranks_unchanged_and_absent_flags_but_not_changed_ones_c134() {
    let mut deployed = Deployed::prepare("enrolment-update", 3);
    deployed.start_plain("");
    let mut gateway = Gateway::connect(&deployed.cluster, 0);
    let listed = |gateway: &mut Gateway| {
        let members = gateway.call("cluster/member/list", json!({}))["members"].as_array().cloned().unwrap_or_default();
        members.into_iter().find(|member| member["name"] == "m1").expect("it is listed")
    };
    let given = format!("http://{}", deployed.cluster.ports.peer(1));
    let updated = given.replace("127.0.0.1", "localhost");
    let id = listed(&mut gateway)["ID"].clone();
    gateway.call("cluster/member/update", json!({ "ID": id, "peerURLs": [updated] }));

    let unchanged = deployed.flags(1, ["http"; 2]);
    let absent = Vec::from_iter(unchanged.split_whitespace().filter(|flag| !flag.starts_with("--initial-"))).join(" ");
    let agreeing =
        unchanged.replace(&format!("advertise-peer-urls={given}"), &format!("advertise-peer-urls={updated}"));
    for (flags, url) in [(&unchanged, &updated), (&absent, &updated), (&agreeing, &updated), (&unchanged, &given)] {
        stop(&mut deployed, 1);
        deployed.start(1, flags);
        deployed.wait_until_ready(1);
        wait_until(LONG, flags, || listed(&mut gateway)["peerURLs"] == json!([url]));
        // The logger is asynchronous, so the line may come after the member list has changed.
        let has_moved = || (0..3).any(|node| deployed.log(node).contains("has moved to"));
        wait_until(LONG, flags, || has_moved() == (*url == given));
        if *flags == agreeing {
            deployed.wait_for_record(1, "initial", "advertised localhost");
        }
    }
}

#[test]
fn a_stopped_second_cluster_says_no_leader_after_a_restart_too_c135() {
    let mut deployed = Deployed::prepare("enrolment-second", 2);
    deployed.start_plain("");
    let flags = [0, 1].map(|node| deployed.flags(node, ["http"; 2]));
    let alone = format!("{} --initial-cluster=m0=http://{}", flags[0], deployed.cluster.ports.peer(0));
    let wait_until_stopped = |deployed: &Deployed| {
        wait_until(LONG, "the node has stopped serving", || {
            let gateway = Gateway::try_connect(&deployed.cluster, 0);
            gateway.is_some_and(|mut gateway| gateway.raw("GET /readyz", "", "").1.contains("second cluster"))
        });
    };
    (0..2).for_each(|node| stop(&mut deployed, node));
    std::fs::remove_dir_all(deployed.path("node-0")).expect("it is removed");
    deployed.start(0, &alone);
    deployed.wait_until_ready(0);
    deployed.start(1, &flags[1]);
    wait_until_stopped(&deployed);
    let record = deployed.path("node-0/member/raftkv/members");
    wait_until(LONG, "the stop is stored", || {
        std::fs::read_to_string(&record).is_ok_and(|text| text.contains("second-cluster"))
    });

    (0..2).for_each(|node| stop(&mut deployed, node));
    deployed.start(0, &alone);
    wait_until_stopped(&deployed);
    let read = Gateway::connect(&deployed.cluster, 0).try_call("kv/range", json!({ "key": b64("k") }));
    assert_eq!(read, Err("etcdserver: no leader".to_owned()));
}

#[test]
fn a_restored_member_needs_no_initial_flags_c134() {
    let mut deployed = Deployed::prepare("enrolment-restored", 2);
    deployed.start_plain("");
    let backup = deployed.path("b.snap").display().to_string();
    assert!(deployed.cluster.cli_at(&deployed.cluster.ports.etcd(0), &["snapshot", "save", &backup]).status.success());
    let ca = Identity::ca();
    ca.issue(pki::params("peer", &["127.0.0.1"]), |_| {}).install(&deployed.cluster.dir, "peer", &ca.pem);
    let tls = "--peer-cert-file=peer.cert --peer-key-file=peer.key --peer-trusted-ca-file=peer.ca";
    for (founders, scheme, more) in [(2, "https", tls), (1, "http", "")] {
        deployed.cluster.kill_all();
        deployed.cluster.founders = founders;
        for node in 0..founders {
            std::fs::remove_dir_all(deployed.path(&format!("node-{node}"))).expect("it is removed");
            let restore = format!("--timeout 30s snapshot restore b.snap {}", deployed.identity(node, scheme));
            assert!(deployed.run("etcdutl", &restore).status.success());
            let flags = deployed.flags(node, ["http", scheme]);
            let others = Vec::from_iter(flags.split_whitespace().filter(|flag| !flag.starts_with("--initial-")));
            deployed.start(node, &format!("{} {more}", others.join(" ")));
        }
        (0..founders).for_each(|node| deployed.wait_until_ready(node));
        let list = Gateway::connect(&deployed.cluster, 0).call("cluster/member/list", json!({}));
        let own = list["members"].as_array().and_then(|members| members.iter().find(|member| member["name"] == "m0"));
        let url = format!("{scheme}://{}", deployed.cluster.ports.peer(0));
        assert_eq!(own.expect("it is listed")["peerURLs"], json!([url]));
    }
}

#[test]
fn a_member_that_was_added_by_name_joins_although_its_flags_have_its_ip_address_c138() {
    let mut deployed = Deployed::prepare("enrolment-spelling", 3);
    deployed.cluster.founders = 2;
    let urls = [0, 1, 2].map(|node| format!("http://{}", deployed.cluster.ports.peer(node)));
    (0..2).for_each(|node| deployed.start(node, &deployed.flags(node, ["http"; 2])));
    (0..2).for_each(|node| deployed.wait_until_ready(node));
    let by_name = json!([urls[2].replace("127.0.0.1", "localhost")]);
    let mut gateway = Gateway::connect(&deployed.cluster, 0);
    gateway.call("cluster/member/add", json!({ "peerURLs": by_name }));
    let joining = format!("--initial-cluster=m0={},m2={} --initial-cluster-state=existing", urls[0], urls[2]);
    deployed.start(2, &format!("{} {joining}", deployed.flags(2, ["http"; 2])));
    deployed.wait_until_ready(2);
    let members = gateway.call("cluster/member/list", json!({}));
    assert_eq!(members["members"][2]["peerURLs"], by_name, "{members}");
}

#[test]
fn after_a_rollback_of_one_of_two_status_names_the_member_to_force_c136() {
    let mut deployed = Deployed::prepare("enrolment-rollback", 2);
    deployed.start_plain("");
    let flags = [0, 1].map(|node| deployed.flags(node, ["http"; 2]));
    stop(&mut deployed, 1);
    let data = deployed.path("node-1");
    let copy = deployed.path("copy");
    assert!(Command::new("cp").arg("-r").args([&data, &copy]).status().expect("cp runs").success());
    deployed.start(1, &flags[1]);
    (0..2).for_each(|node| deployed.wait_until_ready(node));
    Gateway::connect(&deployed.cluster, 0).put("k", "v");
    stop(&mut deployed, 1);
    std::fs::remove_dir_all(&data).and_then(|()| std::fs::rename(&copy, &data)).expect("the copy is put back");
    deployed.start(1, &flags[1]);

    deployed.wait_for_line(0, "--force-new-cluster");
    // The founders are ranked by their addresses.
    let best = usize::from(deployed.cluster.ports.peer(0) > deployed.cluster.ports.peer(1));
    wait_until(LONG, "status names the best log", || {
        let status = deployed.cluster.cli_at(&deployed.cluster.ports.etcd(0), &["status"]);
        let text = [status.stdout, status.stderr].concat();
        String::from_utf8_lossy(&text).contains(&format!("node {best} has the best log"))
    });
    (0..2).for_each(|node| stop(&mut deployed, node));
    deployed.start(0, &format!("{} --force-new-cluster", flags[0]));
    deployed.wait_until_ready(0);
    let read = Gateway::connect(&deployed.cluster, 0).call("kv/range", json!({ "key": b64("k") }));
    assert_eq!(pairs(&read["kvs"]), "k=v");
}

#[test]
fn a_founder_keeps_the_writes_since_its_rollback_for_the_operator_c136() {
    let mut deployed = Deployed::prepare("enrolment-fork", 2);
    let urls = [0, 1].map(|node| format!("http://{}", deployed.cluster.ports.peer(node)));
    let founder = format!("{} --initial-cluster=m0={}", deployed.flags(0, ["http"; 2]), urls[0]);
    let joiner = format!("{} --initial-cluster-state=existing", deployed.flags(1, ["http"; 2]));
    deployed.start(0, &founder);
    deployed.wait_until_ready(0);
    let data = deployed.path("node-0");
    let copy = deployed.path("copy");
    deployed.cluster.signal(0, libc::SIGSTOP);
    assert!(Command::new("cp").arg("-r").args([&data, &copy]).status().expect("cp runs").success());
    deployed.cluster.signal(0, libc::SIGCONT);
    Gateway::connect(&deployed.cluster, 0).call("cluster/member/add", json!({ "peerURLs": [urls[1]] }));
    deployed.start(1, &joiner);
    deployed.wait_until_ready(1);
    deployed.cluster.kill_all();

    std::fs::remove_dir_all(&data).and_then(|()| std::fs::rename(&copy, &data)).expect("the copy is put back");
    deployed.start(0, &founder);
    deployed.wait_until_ready(0);
    Gateway::connect(&deployed.cluster, 0).put("forked", "v");
    deployed.start(1, &joiner);
    assert_eq!(deployed.cluster.wait_exit(0, LONG), Some(78));
    deployed.wait_for_line(0, "`raftkv recover save --keep-witness` can write those writes to a file");
    let [data, file] = [data, deployed.path("forked.snap")].map(|path| path.display().to_string());
    let saved = deployed.cluster.ok(&["recover", "save", &data, &file]);
    assert!(saved.contains("saved 1 key"), "{saved}");
}

/// Three founders whose cluster has grown to five, all stopped, and their flags. The first `copies` founders have got
/// back their directories from before the growth.
fn outgrown(name: &str, copies: usize) -> (Deployed, Vec<String>) {
    let mut deployed = Deployed::prepare(name, 5);
    deployed.cluster.founders = 3;
    let mut flags = Vec::from_iter((0..3).map(|node| deployed.flags(node, ["http"; 2])));
    deployed.start_plain("");
    for node in 0..copies {
        stop(&mut deployed, node);
        let paths = ["node", "copy"].map(|kind| deployed.path(&format!("{kind}-{node}")));
        assert!(Command::new("cp").arg("-r").args(paths).status().expect("cp runs").success());
    }
    (0..copies).for_each(|node| deployed.start(node, &flags[node]));
    (0..3).for_each(|node| deployed.wait_until_ready(node));
    for node in 3..5 {
        let member = json!({ "peerURLs": [format!("http://{}", deployed.cluster.ports.peer(node))] });
        let add = || Gateway::connect(&deployed.cluster, 2).try_call("cluster/member/add", member.clone());
        wait_until(LONG, "the member is added", || add().is_ok());
        deployed.cluster.founders = node + 1;
        flags.push(format!("{} --initial-cluster-state=existing", deployed.flags(node, ["http"; 2])));
        deployed.start(node, &flags[node]);
        deployed.wait_until_ready(node);
    }
    Gateway::connect(&deployed.cluster, 2).put("grown", "v");
    (0..5).for_each(|node| stop(&mut deployed, node));
    for node in 0..copies {
        let [data, copy] = ["node", "copy"].map(|kind| deployed.path(&format!("{kind}-{node}")));
        std::fs::remove_dir_all(&data).and_then(|()| std::fs::rename(&copy, &data)).expect("the copy is put back");
    }
    (deployed, flags)
}

fn start_until_ready(deployed: &mut Deployed, flags: &[String], nodes: Range<usize>) {
    nodes.clone().for_each(|node| deployed.start(node, &flags[node]));
    nodes.for_each(|node| deployed.wait_until_ready(node));
}

fn has_key(deployed: &Deployed, node: usize, key: &str) -> bool {
    let read = Gateway::connect(&deployed.cluster, node).call("kv/range", json!({ "key": b64(key) }));
    read["kvs"][0].is_object()
}

#[test]
fn founders_that_have_served_on_old_copies_keep_their_writes_for_the_operator_c136() {
    let (mut deployed, flags) = outgrown("enrolment-outgrown", 2);
    start_until_ready(&mut deployed, &flags, 0..2);
    Gateway::connect(&deployed.cluster, 0).put("forked", "v");
    (0..2).for_each(|node| stop(&mut deployed, node));
    start_until_ready(&mut deployed, &flags, 2..5);

    // Each copy meets the leader alone, and in a process that has committed nothing.
    for (node, flags) in flags.iter().enumerate().take(2) {
        deployed.start(node, flags);
        assert_eq!(deployed.cluster.wait_exit(node, LONG), Some(78));
        deployed.wait_for_line(node, "`raftkv recover save --keep-witness` can write those writes to a file");
    }
    let [data, file] = ["node-0", "forked.snap"].map(|name| deployed.path(name).display().to_string());
    let saved = deployed.cluster.ok(&["recover", "save", &data, &file]);
    assert!(saved.contains("saved 1 key"), "{saved}");
    assert!(has_key(&deployed, 2, "grown") && !has_key(&deployed, 2, "forked"));
}

#[test]
fn one_founder_on_an_old_copy_fetches_the_data_anew_c136() {
    let (mut deployed, flags) = outgrown("enrolment-renewed", 1);
    start_until_ready(&mut deployed, &flags, 1..5);
    start_until_ready(&mut deployed, &flags, 0..1);
    assert!(deployed.log(0).contains("its data directory is an old copy") && has_key(&deployed, 0, "grown"));
}

/// Starts node 0 as a founder, and node 1 as a joiner that waits to be added.
fn start_with_waiting_joiner(name: &str) -> Deployed {
    let mut deployed = Deployed::prepare(name, 2);
    let founder = format!("http://{}", deployed.cluster.ports.peer(0));
    let flags = [0, 1].map(|node| deployed.flags(node, ["http"; 2]));
    deployed.start(0, &format!("{} --initial-cluster=m0={founder}", flags[0]));
    deployed.start(1, &format!("{} --initial-cluster-state=existing", flags[1]));
    deployed.wait_until_ready(0);
    deployed.wait_for_line(1, "no cluster yet");
    deployed
}

/// Adds node 1, which then stores its id and re-executes the program.
fn add_joiner(deployed: &Deployed) {
    let url = format!("http://{}", deployed.cluster.ports.peer(1));
    let learner = json!({ "peerURLs": [url], "isLearner": true });
    Gateway::connect(&deployed.cluster, 0).call("cluster/member/add", learner);
    deployed.wait_for_line(1, "joining as node");
}

#[test]
fn a_joiner_that_is_stopped_while_it_stores_its_id_does_not_restart_c130() {
    if !have_strace() {
        return;
    }
    let mut deployed = start_with_waiting_joiner("enrolment-stop");
    let pause = pause_disk(&deployed.cluster, 1);
    add_joiner(&deployed);
    deployed.cluster.signal(1, libc::SIGTERM);
    deployed.wait_for_line(1, "stopping on SIGTERM");
    drop(pause);
    assert_eq!(deployed.cluster.wait_exit(1, LONG), Some(0));
}

#[test]
fn a_joiner_that_restarts_before_it_has_acted_on_a_signal_still_stops_c130() {
    if !have_strace() {
        return;
    }
    for signal in [libc::SIGTERM, libc::SIGINT] {
        let mut deployed = start_with_waiting_joiner("enrolment-late-stop");
        let pause = signal_and_pause(&deployed.cluster, 1, signal);
        add_joiner(&deployed);
        // `execve` kills the other threads, and then waits until `strace` releases the paused one.
        let status = format!("/proc/{}/status", deployed.cluster.pid(1));
        let is_zombie = || std::fs::read_to_string(&status).is_ok_and(|status| status.contains("(zombie)"));
        wait_until(LONG, "the restart kills the main thread", is_zombie);
        drop(pause);
        assert_eq!(deployed.cluster.wait_exit(1, LONG), Some(0));
    }
}
