//! The reports about a pair. Each test applies the remedy of its finding (C-242).

use std::fs;
use std::process::Command;
use std::time::Instant;

use serde_json::{Value, json};
use support::bucket::Mode;

use super::{LOCATION, Pair, key_of};
use crate::harness::raw::http_get;
use crate::harness::{LONG, assert_refused, succeeded, text, wait_until};

const HEALTHY: &str = "witness s3://example/pair: both nodes reach it; 1 further failure is tolerated";

/// Returns a command's exit code, and its output without the line breaks.
pub(super) fn run(pair: &Pair, line: &str) -> (Option<i32>, String) {
    let output = pair.cli(&Vec::from_iter(line.split(' ')));
    (output.status.code(), Vec::from_iter(text(&output.stdout).split_whitespace()).join(" "))
}

/// Waits until `status` fails with these words, and returns its text.
pub(super) fn wait_for_problem(pair: &Pair, words: &str) -> String {
    let mut last = (None, String::new());
    wait_until(LONG, words, || {
        last = run(pair, "status");
        last.1.contains(words)
    });
    assert!(last.0 == Some(9) && !last.1.contains(HEALTHY), "{last:?}");
    last.1
}

pub(super) fn wait_until_well(pair: &Pair) {
    wait_until(LONG, "all is well", || {
        let (code, said) = run(pair, "status");
        code == Some(0) && said.starts_with("all is well") && said.contains(HEALTHY)
    });
}

fn metric(pair: &Pair, node: usize, series: &str) -> String {
    let page = http_get(&pair.ports.admin(node), "/metrics", "");
    let value = page.lines().find_map(|line| line.strip_prefix(&format!("raftkv_{series} ")));
    value.unwrap_or_else(|| panic!("no {series}")).to_owned()
}

fn overview(pair: &Pair, node: usize) -> Value {
    let report = pair.client(LONG).diagnostics(&pair.ports.client(node), "overview?seconds=0").expect("a report");
    report.parse().expect("it is JSON")
}

/// Waits until the dashboard has this event of the node.
pub(super) fn wait_for_event(pair: &Pair, node: usize, words: &str) {
    wait_until(LONG, words, || {
        let report = pair.client(LONG).diagnostics(&pair.ports.client(node), "overview?seconds=900").expect("a report");
        let overview: Value = report.parse().expect("it is JSON");
        overview["nodes"][node]["details"]["events"].to_string().contains(words)
    });
}

/// Kills both nodes, so that neither claims in the moment between the two kills.
pub(super) fn lose_power(pair: &mut Pair) {
    pair.store.set_mode(Mode::Denies);
    pair.kill_all();
    pair.store.set_mode(Mode::Works);
}

#[test]
fn every_report_counts_the_witness_of_a_healthy_pair_c175() {
    let pair = Pair::without_witness("pair-well", 2, &[]);
    assert!(pair.json(&["status"]).get("witness").is_none());
    wait_until(LONG, "two voters are warned of", || {
        let (code, said) = run(&pair, "status");
        code == Some(0) && said.starts_with("two voters without a witness tolerate no failure")
    });
    let checks = run(&pair, "doctor").1;
    assert_eq!(checks.matches("no failure").count(), 1, "{checks}");
    assert_eq!(metric(&pair, 0, "is_pair_member"), "0");

    let pair = pair.with_witness();
    wait_until_well(&pair);
    assert_eq!(pair.json(&["status"])["witness"], json!({ "location": LOCATION, "voters": 2, "fails_over": true }));
    assert!(succeeded(&pair.cli_at(&format!("unix:{}", pair.data(1).display()), &["status"])).contains(HEALTHY));
    assert!(run(&pair, "status --local").1.ends_with("this node could take over now"));
    assert!(run(&pair, "doctor").1.contains(&format!("ok redundancy {HEALTHY}")));
    // A command has set this witness, so the settings cannot show it.
    let (data, peers) = (pair.data(0), "0=127.0.0.1:1/127.0.0.1:2,1=127.0.0.1:3/127.0.0.1:4");
    let checked = run(&pair, &format!("config check --id 0 --data {} --peers {peers}", data.display())).1;
    assert!(checked.starts_with("all is well"), "{checked}");
    assert_eq!(pair.json(&["member", "list"])["failures_tolerated"], 1);
    for node in 0..2 {
        for series in ["failures_tolerated", "is_pair_member", "witness_reachable", "can_take_over"] {
            assert_eq!(metric(&pair, node, series), "1", "{series}");
        }
        let overview = overview(&pair, node);
        assert_eq!((&overview["failures_tolerated"], &overview["witness"]), (&json!(1), &json!(HEALTHY)));
    }
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_witness_that_only_the_follower_cannot_use_is_a_problem_until_its_key_is_repaired() {
    let pair = Pair::start("pair-unusable");
    let leader = pair.wait_for_leader();
    let follower = 1 - leader;
    pair.store.set_mode_for_key(&key_of(follower), Mode::Denies);
    let problem = format!(
        "node {follower} cannot use the witness (403 AccessDenied): the loss of node {leader} would stop the cluster"
    );
    assert!(wait_for_problem(&pair, &problem).starts_with(&problem));
    for command in ["status", "status -o json", "doctor", "member list"] {
        let (_, said) = run(&pair, command);
        assert!(said.contains(&problem) && !said.contains("secret-of") && !said.contains(HEALTHY), "{said}");
    }
    assert_eq!(pair.json(&["member", "list"])["failures_tolerated"], 0);
    assert_eq!(overview(&pair, leader)["failures_tolerated"], 0);
    assert_eq!(metric(&pair, follower, "failures_tolerated"), "0");
    assert_eq!(metric(&pair, follower, "problem{kind=\"witness_unusable\"}"), "1");

    wait_for_event(&pair, follower, &format!("node {follower} cannot use the witness (403 AccessDenied)"));

    pair.give_key(follower, "test-renewed");
    wait_until_well(&pair);
    wait_for_event(&pair, follower, &format!("node {follower} can use the witness again"));
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn running_alone_is_a_problem_and_the_other_is_not_ready_before_it_has_its_vote_c177() {
    let mut pair = Pair::start("pair-alone");
    // The second failure puts the node on probation.
    for _ in 0..2 {
        pair.kill(1);
        let said = wait_for_problem(&pair, "new writes are on one disk until node 1 has caught up");
        assert!(said.starts_with("node 0 has been alone for ") && !said.contains("not used"), "{said}");
        wait_for_event(&pair, 0, "node 0 went on alone");
        assert_eq!(metric(&pair, 0, "problem{kind=\"alone\"}"), "1");
        assert_eq!([metric(&pair, 0, "ready"), metric(&pair, 0, "failures_tolerated")], ["1", "0"]);

        let ports = [pair.ports.admin(1), pair.ports.etcd(1)];
        pair.start_node_with(1, &["--listen-etcd", &ports[1]]);
        let is_ready =
            |port: &String| crate::harness::listens(port) && http_get(port, "/readyz", "").starts_with("HTTP/1.1 200");
        wait_until(LONG, "node 1 is ready", || ports.iter().any(is_ready));
        assert_eq!(metric(&pair, 0, "voters"), "2");
        wait_until_well(&pair);
        wait_for_event(&pair, 0, "node 0 is no longer alone");
    }
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_time_alone_goes_on_across_a_restart_and_the_next_one_begins_anew() {
    let seconds_alone = |pair: &Pair| -> u64 {
        let said = wait_for_problem(pair, "node 0 has been alone for ");
        let (_, rest) = said.split_once("alone for ").expect("it is there");
        rest.split_once(" s:").expect("seconds").0.parse().expect("a number")
    };
    let mut pair = Pair::start("pair-alone-for");
    pair.kill(1);
    wait_until(LONG, "some seconds have passed", || seconds_alone(&pair) >= 5);
    pair.restart(0);
    assert!(seconds_alone(&pair) >= 5);

    pair.start_node(1);
    wait_until_well(&pair);
    let killed = Instant::now();
    pair.kill(1);
    assert!(seconds_alone(&pair) <= killed.elapsed().as_secs());
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_restarted_member_is_told_to_claim_unless_the_other_has_the_ticket_c383() {
    let mut pair = Pair::start("pair-advice");
    lose_power(&mut pair);
    pair.start_node(1);
    let said = wait_for_problem(&pair, "`raftkv witness claim`");
    assert!(said.starts_with("no leader: node 1 has not met node 0 since its start") && !said.contains("quorum"));
    succeeded(&pair.claim(1));
    wait_for_problem(&pair, "node 1 has been alone");

    pair.kill(1);
    pair.start_node(0);
    let said = wait_for_problem(
        &pair,
        "no leader: the witness has let node 1 take over, so node 0 may lack writes. Start node 1",
    );
    assert!(!said.contains("witness claim"), "{said}");
    pair.start_node(1);
    wait_until_well(&pair);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_lost_disk_is_no_lost_majority_while_a_claim_would_help() {
    let mut pair = Pair::start("pair-no-majority");
    lose_power(&mut pair);
    fs::remove_dir_all(pair.data(0)).expect("the directory exists");
    pair.start_all();
    wait_for_problem(&pair, "refused node 0");
    assert!(!wait_for_problem(&pair, "`raftkv witness claim`").contains("no majority has data"));
    assert!(run(&pair, "member list").1.contains("can be admitted once the other node leads"));
    succeeded(&pair.claim(1));
    pair.retry(LONG, &["member", "replace", "0"]);
    wait_until_well(&pair);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_claim_that_waits_for_the_bucket_says_so_and_so_does_a_sole_voter_c388() {
    let mut pair = Pair::start("pair-waits");
    pair.store.set_mode(Mode::Denies);
    pair.kill(1);
    let said = wait_for_problem(&pair, "no leader: node 0 needs the witness to go on alone. Start node 1");
    assert!(said.contains("(403 AccessDenied)") && !said.contains("witness claim"), "{said}");
    assert!(!said.contains("witness set"), "that needs a leader: {said}");
    pair.store.set_mode(Mode::Works);
    wait_for_problem(&pair, "node 0 has been alone");
    pair.succeed("put alone 1");

    pair.store.set_mode(Mode::Denies);
    pair.restart(0);
    assert!(wait_for_problem(&pair, "since its start, and it cannot use the witness").contains("witness claim"));
    succeeded(&pair.claim(0));
    wait_for_problem(&pair, "node 0 has been alone");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn an_outdated_copy_of_a_sole_voter_is_not_told_to_claim_c388() {
    let mut pair = Pair::start("pair-outdated");
    let [data, copy, latest] = [pair.data(0), pair.dir.join("copy"), pair.dir.join("latest")];
    pair.kill(1);
    pair.succeed("put alone 1");
    pair.stop(0, LONG);
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().expect("cp runs").success());
    pair.start_all();
    wait_until_well(&pair);
    lose_power(&mut pair);

    fs::rename(&data, &latest).and_then(|()| fs::rename(&copy, &data)).expect("the copy is put back");
    pair.start_node(0);
    assert!(!wait_for_problem(&pair, "the data directory of node 0 is an outdated copy").contains("witness claim"));
    assert_refused(&pair.claim(0), 4, "OUTDATED_COPY");
    pair.kill(0);
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&latest, &data)).expect("the latest directory is put back");
    pair.start_all();
    wait_until_well(&pair);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_sole_voter_whose_witness_a_recovery_has_closed_is_not_called_a_copy_c388() {
    let mut pair = Pair::start("pair-closed");
    pair.kill(0);
    pair.succeed("put alone 1");
    let [dir, file, key] = [pair.data(0), pair.dir.join("old.snap"), pair.key_file(0)];
    let [dir, file, key] = [&dir, &file, &key].map(|path| path.display());
    pair.succeed(&format!("recover save {dir} {file} --witness-credentials {key}"));
    pair.restart(1);
    let said = wait_for_problem(&pair, "a recovery or a restore has closed the witness");
    assert!(said.contains("witness claim") && !said.contains("outdated"), "{said}");
    succeeded(&pair.claim(1));
    assert_eq!(pair.succeed("get alone").trim(), "1");
    pair.start_node(0);
    wait_until_well(&pair);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn an_emptied_bucket_is_named_and_the_other_node_helps() {
    let mut pair = Pair::start("pair-no-marker");
    // A running node finds out by its claim, and a restarted one by a look at the bucket.
    for restarts in [false, true] {
        pair.store.set_mode(Mode::Denies);
        pair.store.empty();
        pair.kill(1);
        if restarts {
            pair.restart(0);
        }
        pair.store.set_mode(Mode::Works);
        let said = wait_for_problem(&pair, "the witness's objects were deleted. Start node 1");
        assert!(!said.contains("witness claim"), "{said}");
        pair.start_node(1);
        wait_until_well(&pair);
    }
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_follower_that_restarts_without_a_failover_can_take_over_again_while_idle() {
    let mut pair = Pair::start("pair-quick-restart");
    let follower = 1 - pair.wait_for_leader();
    pair.store.set_mode(Mode::Denies);
    pair.restart(follower);
    wait_for_problem(&pair, &format!("node {follower} cannot use the witness"));
    pair.store.set_mode(Mode::Works);
    wait_until_well(&pair);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_frozen_pair_tolerates_no_failure_c314() {
    let mut pair = Pair::start("pair-frozen");
    lose_power(&mut pair);
    for node in 0..2 {
        let etcd = pair.ports.etcd(node);
        pair.start_node_with(node, &["--listen-etcd", &etcd]);
    }
    pair.succeed("put key value");
    wait_until_well(&pair);
    pair.ok(&["move", "back", &pair.dir.join("restore.db").display().to_string(), "--yes"]);
    wait_for_problem(&pair, "node 0 cannot take over, because it is frozen");
    assert_eq!(pair.json(&["member", "list"])["failures_tolerated"], 0);
    pair.succeed("move cancel");
    wait_until_well(&pair);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn changes_of_the_members_say_what_the_witness_then_does_c386() {
    let mut pair = Pair::without_witness("pair-results", 3, &[]).with_witness();
    assert!(run(&pair, "member remove 0 --dry-run").1.contains("now: voters 0, 1; 1 further failure is tolerated"));
    pair.start_node(2);
    pair.retry(LONG, &["member", "add", "2"]);
    let is_well_with = |voters: &str| {
        let (code, said) = run(&pair, "status");
        code == Some(0) && said.contains(&format!("not used while the cluster has {voters}"))
    };
    wait_until(LONG, "three voters need no witness", || is_well_with("3 voters"));
    let rehearsed = run(&pair, "member remove 2 --dry-run").1;
    assert!(rehearsed.ends_with("no further failure is tolerated until both reach the witness"), "{rehearsed}");
    let removed = pair.succeed("member remove 2");
    assert!(removed.contains("1 further failure is tolerated"), "{removed}");

    pair.succeed("member remove 1");
    pair.store.set_mode(Mode::Down);
    wait_until(LONG, "one voter needs no witness", || is_well_with("one voter"));
}
