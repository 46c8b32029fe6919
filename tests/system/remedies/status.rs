//! The findings of `status` about a cluster that has formed.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use super::machine::{address, found, machines, peers, quoted};
use crate::harness::{Cluster, LONG, Setup, text, wait_until};

#[test]
fn settings_are_corrected_reloaded_and_made_equal() {
    let Some([mut db0, mut db1]) = machines() else { return };
    db0.set("archives = 'nightly'");
    db1.set("key-bytes-max = '1KiB'").set(&peers(2)).start();
    db0.set(&peers(2)).start();
    db0.finding("to retire it, restart the nodes without it in `archives`");
    db0.unset("archives").restart();

    let finding = db1.finding("give all nodes the same value");
    db1.set("key-bytes-max = 'short'").reload();
    db0.finding("correct the settings and reload again");
    db1.unset(quoted(&finding, "")[0]).reload();
    db1.wait_until_well();

    db1.set("io-threads = 2").reload();
    db1.finding("a restart is needed for `io-threads`");
    db1.restart();
    db1.wait_until_well();
}

#[test]
fn a_full_state_gets_a_higher_limit_or_loses_keys_c41e() {
    let Some([mut db0]) = machines() else { return };
    found(&mut [db0.set("state-bytes-max = '1MiB'")]);
    let fill = "head -c 700000 /dev/zero >value; for key in a b c d e; do raftkv update $key @value; done";
    db0.run(fill);
    db0.finding("remove keys, or raise the limit: state-bytes-max if it is set");
    db0.set("state-bytes-max = '2MiB'").reload();
    db0.wait_until_well();
    db0.run(fill);
    db0.finding("remove keys");
    db0.succeed("raftkv remove a && raftkv remove b");
    db0.wait_until_well();
}

#[test]
fn a_node_that_only_its_peers_reach_is_named_in_the_endpoints() {
    let Some([mut db0, mut db1]) = machines() else { return };
    let forwarded = address(1, 7500);
    db0.set(&peers(2)).start();
    db1.set(&peers(2)).set(&format!("listen-client = '{forwarded}'")).start();
    db0.finding("give a reachable address with --endpoints");
    db0.variables.insert("RAFTKV_ENDPOINTS".to_owned(), format!("{},{forwarded}", address(0, 7400)));
    db0.wait_until_well();
}

#[test]
fn a_rate_limit_is_found_by_the_commands_that_its_warning_names_c142() {
    let Some([mut db0]) = machines() else { return };
    found(&mut [db0.set("client-limits = 'address=*,requests=5'")]);
    let finding = testkit::wait_for(LONG, "a request is delayed", || {
        db0.succeed("for key in 1 2 3 4 5 6 7 8 9; do raftkv update $key v & done; wait");
        db0.findings()?.pop()
    });
    db0.follow(&finding, "raftkv top");
    db0.expect(quoted(&finding, "raftkv clients")[0], 0, "address=*");
}

#[test]
fn a_node_that_turns_clients_away_is_not_called_down_c243() {
    let Some([mut db0]) = machines() else { return };
    found(&mut [db0.set("clients-per-address = 4").set("listen-redis = '10.77.0.10:6379'")]);
    db0.succeed("raftkv put k v");
    let is_served = |mut link: &TcpStream| {
        let mut reply = [0];
        link.write_all(b"PING\r\n").and_then(|()| link.read_exact(&mut reply)).is_ok() && reply == *b"+"
    };
    let mut links = Vec::new();
    // The node may still count the connection of the last command.
    wait_until(LONG, "the limit is reached", || {
        links.extend(TcpStream::connect(address(0, 6379)).ok().filter(|link| is_served(link)));
        links.len() == 4
    });
    db0.expect("raftkv status", 5, "accepts connections, but closes them at once");
    let error = db0.expect("raftkv remove k", 5, "memory (client-bytes), or at clients-per-address");
    let socket = quoted(&error, "--endpoints")[0].replace("DIR", "node-0");
    db0.succeed(&format!("raftkv remove k {socket}"));

    drop(links);
    db0.finding("at clients-per-address; raise it");
    db0.set("clients-per-address = 40").restart();
    db0.wait_until_well();
    db0.stop();
    db0.expect("raftkv remove k --timeout 100ms", 5, "no node could be reached");
}

#[test]
fn a_node_at_its_limit_of_open_files_gets_more() {
    let Some([mut db0]) = machines() else { return };
    db0.set(&peers(1)).start_as("prlimit --nofile=256 \"$0\" serve");
    db0.wait_until_well();
    let links = Vec::from_iter((0..256).filter_map(|_| TcpStream::connect(address(0, 7400)).ok()));
    wait_until(LONG, "the limit is reached", || db0.run("raftkv get k").1.contains("its limit of open files"));
    drop(links);
    db0.finding("raise `ulimit -n`");
    db0.restart();
    db0.wait_until_well();
}

#[test]
fn a_reloaded_priority_moves_the_leader_and_is_shown() {
    let Some([mut db0, mut db1]) = machines() else { return };
    found(&mut [&mut db0, &mut db1]);
    assert!(!db0.succeed("raftkv member lead 0").contains("priority"));
    assert!(!db0.succeed("raftkv member list").contains("priority"));
    db1.set("leader-priority = 90").reload();
    wait_until(LONG, "node 1 leads", || db0.run("raftkv member list").1.contains(" 1  leader"));
    let list = db0.succeed("raftkv member list");
    assert!(list.contains("priority") && list.contains(" 50\n") && list.contains(" 90\n"), "{list}");
    db0.expect("raftkv member lead 0", 0, "this will not last: node 1 has a higher leader-priority");
}

#[test]
fn a_standby_does_not_count_towards_the_quorum() {
    let mut cluster = Cluster::start_founders("status-standby", 3, 4);
    cluster.start_node(3);
    cluster.retry(LONG, &["member", "add", "3", "--learner"]);
    cluster.wait_caught_up();
    (1..3).for_each(|node| cluster.kill(node));
    let status = || text(&cluster.cli(&["status"]).stdout);
    wait_until(LONG, "no leader", || status().contains("no leader"));
    let said = status();
    assert!(said.starts_with("no leader: 1 of 3 voters answered, a quorum is 2"), "{said}");
    cluster.start_node(1);
    cluster.wait_for_leader();
}

#[test]
fn a_long_path_in_a_finding_can_be_pasted() {
    let mut cluster = Cluster::prepare("status-path", 1, Setup::default());
    let file = cluster.dir.join(format!("{}.toml", "long-name-".repeat(9)));
    let path = file.display().to_string();
    std::fs::write(&file, "").expect("a file for the settings");
    cluster.start_node_with(0, &["--config", &path]);
    cluster.wait_for_leader();
    let reload_until = |settings: &str, words: &str| {
        std::fs::write(&file, settings).expect("the settings are changed");
        cluster.signal(0, libc::SIGHUP);
        wait_until(LONG, words, || text(&cluster.cli(&["status"]).stdout).contains(words));
    };
    reload_until("mistyped = 1", "mistyped");
    let said = cluster.ok(&["status"]);
    assert!(said.contains(&path), "{said}");
    reload_until("", "all is well");
}
