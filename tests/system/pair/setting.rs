//! The setting `witness`.

use std::path::PathBuf;

use support::bucket::{FakeStore, Mode};

use super::reports::{run, wait_for_event, wait_for_problem, wait_until_well};
use super::{BUCKET, LOCATION, Pair, key_of};
use crate::harness::{LONG, assert_refused, succeeded, wait_until};

const OTHER: &str = "s3://example/other";

/// The lines of a settings file that name this location in the pair's store.
pub(super) fn naming(pair: &Pair, location: &str) -> String {
    let endpoint = pair.store.endpoint();
    format!("witness = \"{location}\"\nwitness-endpoint = \"{endpoint}\"\nwitness-region = \"us-east-1\"\n")
}

fn file(pair: &Pair, node: usize) -> PathBuf {
    pair.dir.join(format!("settings-{node}.toml"))
}

fn prepare(name: &str) -> Pair {
    Pair::prepare(name, 2, &[], FakeStore::start(BUCKET))
}

fn start(pair: &mut Pair, settings: [&str; 2]) {
    for (node, settings) in settings.into_iter().enumerate() {
        let file = file(pair, node);
        std::fs::write(&file, settings).expect("a file for the settings");
        pair.start_node_with(node, &["--config", &file.display().to_string()]);
    }
    pair.wait_for_leader();
}

fn reload(pair: &Pair, node: usize, settings: &str) {
    std::fs::write(file(pair, node), settings).expect("the settings are changed");
    pair.signal(node, libc::SIGHUP);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn the_leader_sets_the_witness_of_the_setting_also_after_a_restore() {
    let mut pair = prepare("setting-restore");
    let settings = naming(&pair, LOCATION);
    start(&mut pair, [&settings; 2]);
    wait_until_well(&pair);
    wait_for_event(&pair, 0, "the witness was set to s3://example/pair");

    pair.succeed("put before 1");
    let backup = pair.dir.join("backup.snap").display().to_string();
    pair.ok(&["snapshot", "save", &backup]);
    pair.kill_all();
    for node in 0..2 {
        std::fs::remove_dir_all(pair.data(node)).expect("it is there");
        let (data, id) = (pair.data(node).display().to_string(), node.to_string());
        pair.ok(&["snapshot", "restore", &backup, "--data", &data, "--id", &id, "--peers", &pair.peers()]);
    }
    start(&mut pair, [&settings; 2]);
    wait_until_well(&pair);
    pair.kill(0);
    pair.retry(LONG, &["update", "alone", "2"]);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_store_that_fails_one_voter_is_a_problem_and_is_tried_again() {
    let mut pair = prepare("setting-retry");
    pair.store.set_mode_for_key(&key_of(1), Mode::Denies);
    let settings = naming(&pair, LOCATION);
    start(&mut pair, [&settings; 2]);
    let said = wait_for_problem(&pair, "so the two voters tolerate no failure: node 1 cannot use its store");
    assert!(said.contains("AccessDenied") && said.matches("is not set").count() == 1, "{said}");

    pair.store.set_mode_for_key(&key_of(1), Mode::Works);
    wait_until_well(&pair);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn the_store_gets_no_request_while_the_level_is_held_or_a_voter_lacks_the_setting() {
    let mut pair = prepare("setting-waits");
    let settings = naming(&pair, LOCATION);
    let held = format!("{settings}cluster-level = \"hold\"\n");
    start(&mut pair, [&held; 2]);
    wait_for_problem(&pair, "the leader has `cluster-level = \"hold\"`");

    let leader = pair.wait_for_leader();
    let follower = 1 - leader;
    reload(&pair, follower, "");
    wait_for_problem(&pair, "`witness` differs");
    reload(&pair, leader, &settings);
    wait_for_problem(&pair, &format!("node {follower} does not have the same setting"));
    pair.succeed(&format!("member lead {follower}"));
    wait_for_problem(&pair, "the leader sets it only if it has the same setting");
    assert_eq!(pair.store.requests(), 0);

    reload(&pair, follower, &settings);
    wait_until_well(&pair);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_command_that_contradicts_the_setting_is_refused_and_names_it() {
    let mut pair = prepare("setting-commands");
    let settings = naming(&pair, LOCATION);
    start(&mut pair, [&settings; 2]);
    wait_until_well(&pair);
    let named = "the setting `witness` of node 0 names s3://example/pair";
    assert_refused(&pair.set(OTHER), 4, named);
    assert_refused(&pair.cli(&["witness", "remove"]), 4, named);
    succeeded(&pair.set_with(OTHER, &["--dry-run"]));
    succeeded(&pair.set(LOCATION));

    // A changed setting leaves the witness in force, and the warning's command takes the endpoint from the setting.
    (0..2).for_each(|node| reload(&pair, node, &naming(&pair, OTHER)));
    wait_until(LONG, "both nodes warn", || {
        let (code, said) = run(&pair, "status");
        code == Some(0)
            && said.starts_with("nodes 0, 1: the setting")
            && said.contains(&format!("witness set {OTHER}`"))
    });
    let mut command = pair.client_command(&["witness", "set", OTHER, "--timeout=30s"]);
    succeeded(&command.env_remove("AWS_ENDPOINT_URL").env_remove("AWS_REGION").output().expect("it runs"));
    wait_until(LONG, "all is well", || run(&pair, "status").1.starts_with("all is well"));

    (0..2).for_each(|node| reload(&pair, node, ""));
    pair.retry(LONG, &["witness", "remove"]);
}
