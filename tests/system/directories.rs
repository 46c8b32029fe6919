//! Data directories that are copied, rolled back, mounted late or emptied (C-33, C-38, C-76, C-77).

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::harness::load::Load;
use crate::harness::{Cluster, LONG, Setup, raftkv, wait_until};

/// Copies a node's directory as a snapshot of its volume would.
fn copy_data(cluster: &mut Cluster, node: usize, to: &Path) {
    cluster.kill(node);
    fs::create_dir(to).expect("it is new");
    for file in fs::read_dir(cluster.data(node)).expect("it is there") {
        let file = file.expect("it can be listed");
        if file.path().is_file() && !file.file_name().to_string_lossy().starts_with("reserve-") {
            fs::copy(file.path(), to.join(file.file_name())).expect("there is space");
        }
    }
    cluster.start_node(node);
}

#[test]
fn a_refused_copy_never_starts_again_and_the_original_does_c38() {
    let mut cluster = Cluster::start("copied", 3);
    let load = Load::paced(&cluster, "k", 4);
    load.wait_for_more(200, LONG);
    let node = (cluster.wait_for_leader() + 1) % 3;
    let (data, copy, original) = (cluster.data(node), cluster.dir.join("copy"), cluster.dir.join("original"));
    copy_data(&mut cluster, node, &copy);
    load.wait_for_more(200, LONG);
    cluster.wait_caught_up();

    cluster.kill(node);
    fs::rename(&data, &original).expect("it is there");
    fs::rename(&copy, &data).expect("it is there");
    cluster.start_node(node);
    assert_eq!(cluster.wait_exit(node, LONG), Some(78));
    assert!(cluster.log(node).contains("is a copy, or was restored from a backup"), "{}", cluster.log(node));
    let again = cluster.command(node).output().expect("the server runs");
    assert_eq!(again.status.code(), Some(78));
    assert!(String::from_utf8_lossy(&again.stderr).contains("STALE for details"), "{again:?}");

    fs::remove_dir_all(&data).expect("it is there");
    fs::rename(&original, &data).expect("it is there");
    cluster.start_node(node);
    load.finish().check(&cluster);
}

/// The copy has the same start history and log entries as the original, so only the address distinguishes them.
#[test]
fn a_drill_copy_exits_and_the_original_keeps_running_c77() {
    let mut cluster = Cluster::start_founders("drill", 3, 4);
    cluster.size = 3;
    cluster.wait_caught_up();
    let (node, copy) = ((cluster.wait_for_leader() + 1) % 3, cluster.data(3));
    copy_data(&mut cluster, node, &copy);
    cluster.wait_caught_up();
    fs::copy(cluster.data(node).join("starts"), copy.join("starts")).expect("it is there");
    let mut drill = Command::new(raftkv());
    drill.args(["serve", "--id", &node.to_string(), "--peers", &cluster.peers(), "--data"]).arg(&copy);
    drill.args(["--listen-client", &cluster.ports.client(3), "--listen-peer", &cluster.ports.peer(3)]);
    cluster.size = 4;
    cluster.start_as(3, drill);
    assert_eq!(cluster.wait_exit(3, LONG), Some(78));
    assert!(copy.join("STALE").exists(), "{}", cluster.log(3));
    assert!((0..3).all(|node| cluster.is_running(node)));
}

#[test]
fn a_node_exits_when_its_directory_or_log_is_removed_c76() {
    let mut cluster = Cluster::start("displaced", 1);
    assert!(cluster.cli(&["put", "k", "v"]).status.success());
    let (data, hidden) = (cluster.data(0), cluster.dir.join("hidden"));
    fs::rename(&data, &hidden).expect("it is there");
    fs::create_dir(&data).expect("it is new");
    assert_eq!(cluster.wait_exit(0, LONG), Some(75), "{}", cluster.log(0));
    assert!(cluster.log(0).contains("was removed, replaced or hidden by a mount"));
    fs::rename(&hidden, &data).expect("nothing was written to the other directory");

    cluster.start_node(0);
    cluster.wait_caught_up();
    assert_eq!(cluster.cli(&["get", "k"]).stdout, b"v");
    fs::remove_file(data.join("meta-a")).expect("it is there");
    assert_eq!(cluster.wait_exit(0, LONG), Some(75));
    assert!(cluster.log(0).contains("meta-a was removed"));
}

#[test]
fn a_volume_that_returns_after_its_replacement_becomes_a_new_disk_c33() {
    let mut cluster = Cluster::start_with("returned", 3, Setup::with_flags(&["--replace-lost-disk", "2s"]));
    let load = Load::paced(&cluster, "k", 4);
    load.wait_for_more(50, LONG);
    cluster.wait_caught_up();
    let node = (cluster.wait_for_leader() + 1) % 3;
    let (data, volume) = (cluster.data(node), cluster.dir.join("volume"));
    let all_logs = |cluster: &Cluster| (0..3).map(|node| cluster.log(node)).collect::<String>();
    let wait_for_vote = |cluster: &Cluster, votes: usize| {
        let has_vote = || all_logs(cluster).matches("has caught up, and gets its vote").count() >= votes;
        wait_until(LONG, "the new disk votes", has_vote);
        cluster.wait_caught_up();
    };
    cluster.kill(node);
    fs::rename(&data, &volume).expect("it is there");
    cluster.start_node(node);
    wait_for_vote(&cluster, 1);
    assert!(all_logs(&cluster).contains(&format!("replacing the data directory of node {node}")));

    cluster.kill(node);
    fs::remove_dir_all(&data).expect("it is there");
    fs::rename(&volume, &data).expect("it is there");
    cluster.start_node(node);
    wait_for_vote(&cluster, 2);
    assert!(cluster.log(node).contains("it lies beneath the mount point"), "{}", cluster.log(node));
    load.finish().check(&cluster);
}

#[test]
fn a_disk_error_while_damaged_data_is_set_aside_is_not_final_c34() {
    let mut cluster = Cluster::start("aside-fails", 3);
    cluster.wait_caught_up();
    cluster.kill(2);
    let files = fs::read_dir(cluster.data(2)).expect("it is there").map(|file| file.expect("it can be listed"));
    for segment in files.filter(|file| file.file_name().to_string_lossy().starts_with("log-")) {
        fs::remove_file(segment.path()).expect("it was listed");
    }
    let obstacle = cluster.data(2).join("DAMAGED.tmp");
    fs::create_dir(&obstacle).expect("it is new");
    cluster.start_node(2);
    assert_eq!(cluster.wait_exit(2, LONG), Some(74), "{}", cluster.log(2));
    fs::remove_dir(&obstacle).expect("it is there");
    cluster.start_node(2);
    cluster.wait_for_log(2, LONG, "asks its cluster for a new copy");
}
