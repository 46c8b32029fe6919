//! Copies of a pair's data directories from before a time alone (C-389). Each test follows the printed remedy.

use std::fs;
use std::process::Command;

use support::bucket::Mode;

use super::Pair;
use super::recovery::{restore_without_witness, save};
use super::reports::{lose_power, run, wait_for_problem, wait_until_well};
use crate::harness::{LONG, assert_refused, succeeded, wait_until};

const OUTDATED: &str = "node 0 is an outdated copy, because the witness shows that it has gone on alone since";

/// Returns a stopped pair whose node 0 has acknowledged the key `alone`, and has then been replaced by a copy from its
/// time in the pair. Its latest directory is `latest`. A clone of the pair that has failed over leaves the same.
fn reverted_survivor(name: &str) -> Pair {
    let mut pair = Pair::start(name);
    let [data, copy, latest] = [pair.data(0), pair.dir.join("copy"), pair.dir.join("latest")];
    pair.succeed("put before 1");
    // Neither goes on alone, and the copy is that of a clean stop.
    lose_power(&mut pair);
    pair.start_node(0);
    wait_for_problem(&pair, "`raftkv witness claim`");
    pair.stop(0, LONG);
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().expect("cp runs").success());
    pair.start_node(0);
    wait_for_problem(&pair, "`raftkv witness claim`");
    succeeded(&pair.claim(0));
    pair.succeed("put alone 1");
    wait_until(LONG, "the announcement", || pair.store.objects().keys().any(|name| name.ends_with("/alone-1")));
    pair.kill(0);
    fs::rename(&data, &latest).and_then(|()| fs::rename(&copy, &data)).expect("the copy is put back");
    pair
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_reverted_survivor_stops_the_pair_until_its_latest_directory_is_back_c389() {
    let mut pair = reverted_survivor("pair-reverted");
    pair.start_node(0);
    let said = wait_for_problem(&pair, OUTDATED);
    assert!(said.contains("start node 1, which may have the writes") && !said.contains("witness claim"), "{said}");
    assert_refused(&pair.claim(0), 4, "OUTDATED_COPY");
    pair.start_node(1);
    wait_for_problem(&pair, "node 0 has gone on alone, so node 1 waits for it to lead");
    assert_refused(&pair.claim(1), 4, "CLAIM_LOST");
    assert_refused(&pair.cli(&["put", "beside", "1", "--timeout=4s"]), 5, "not applied");

    pair.kill(0);
    fs::remove_dir_all(pair.data(0)).expect("the copy exists");
    fs::rename(pair.dir.join("latest"), pair.data(0)).expect("the latest directory is put back");
    pair.start_node(0);
    wait_until_well(&pair);
    assert_eq!(pair.succeed("get alone").trim(), "1");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_recovery_gives_up_the_time_alone_of_a_reverted_survivor_or_of_a_clone_c389() {
    let mut pair = reverted_survivor("pair-given-up");
    pair.start_all();
    wait_for_problem(&pair, "a clone of the pair has used the witness instead, stop both nodes");
    (0..2).for_each(|node| pair.stop(node, LONG));
    let dirs = [0, 1].map(|node| pair.data(node).display().to_string());
    let plan = pair.ok(&["recover", "plan", &dirs[0], &dirs[1]]);
    let chosen = dirs.iter().position(|dir| plan.contains(&format!("raftkv recover save {dir} recovered.snap")));
    assert!(save(&pair, 0, "of-0.snap", &[]).contains("warning: the witness shows that this node, or a clone"));
    assert!(save(&pair, 1, "of-1.snap", &[]).contains("warning: the other member has the witness's ticket"));

    let file = pair.dir.join(format!("of-{}.snap", chosen.expect("the plan names the command")));
    restore_without_witness(&mut pair, &file.display().to_string());
    assert_eq!(pair.succeed("get before").trim(), "1");
    pair.with_witness();
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_pair_that_finds_a_time_alone_after_its_election_has_a_problem_until_that_is_dismissed_c389() {
    let mut pair = reverted_survivor("pair-found-later");
    pair.store.set_mode(Mode::Denies);
    pair.start_all();
    pair.wait_for_leader();
    pair.succeed("put without-bucket 1");
    pair.store.set_mode(Mode::Works);
    pair.wait_until_armed();
    lose_power(&mut pair);
    pair.start_all();
    pair.wait_until_armed();

    let (code, said) = run(&pair, "status");
    assert!(code == Some(9) && said.contains("the pair serves without the writes of that time"), "{said}");
    let (_, rest) = said.split_once("To dismiss this problem, remove ").expect("it names the file");
    fs::remove_file(rest.split(' ').next().expect("a path")).expect("the record exists");
    wait_until_well(&pair);
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_copy_that_its_partner_has_refused_does_not_claim_after_a_restart_c383() {
    let mut pair = Pair::start("pair-refused-copy");
    let [data, copy] = [pair.data(0), pair.dir.join("copy")];
    let is_suspected = || data.join("suspected-copy").exists();
    lose_power(&mut pair);
    pair.start_node(0);
    wait_for_problem(&pair, "`raftkv witness claim`");
    pair.stop(0, LONG);
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().expect("cp runs").success());
    pair.start_all();
    pair.wait_for_leader();
    pair.succeed("put later 1");
    lose_power(&mut pair);
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&copy, &data)).expect("the copy is put back");

    pair.store.set_mode(Mode::Denies);
    pair.start_all();
    wait_until(LONG, "node 1 refuses the copy", is_suspected);
    lose_power(&mut pair);
    pair.start_node_with(0, &["--witness-claim-after=1s"]);
    assert_refused(&pair.cli(&["put", "beside", "1", "--timeout=5s"]), 5, "not applied");
    assert!(pair.tickets().is_empty());

    succeeded(&pair.claim(0));
    wait_until(LONG, "an operator's claim ends the suspicion", || !is_suspected());
}
