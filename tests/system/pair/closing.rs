//! A recovery or a restore that knows only an earlier epoch and an earlier id of the witness (C-393).

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use support::bucket::Mode;

use super::recovery::save;
use super::reports::{lose_power, wait_for_problem};
use super::setting::naming;
use super::{LOCATION, Pair};
use crate::harness::{LONG, assert_refused, raftkv, succeeded, wait_until};

const CLOSED: &str = "closed the witness s3://example/pair";
const LEFT_OPEN: &str = "warning: the old pair's witness is not closed";

fn path(pair: &Pair, name: &str) -> String {
    pair.dir.join(name).display().to_string()
}

fn count_objects(pair: &Pair, part: &str) -> usize {
    pair.store.objects().keys().filter(|name| name.contains(part)).count()
}

/// Takes the pair from epoch 1 to epoch 3, which has another id.
fn move_on(pair: &Pair) {
    for epoch in [2, 3] {
        succeeded(&pair.set(LOCATION));
        pair.wait_until_armed();
        wait_until(LONG, "the notice", || count_objects(pair, &format!("/epoch-{epoch}")) > 0);
    }
}

/// Returns a pair that has moved on since it was saved in `backup.snap`.
fn with_old_backup(name: &str) -> Pair {
    let pair = Pair::start(name);
    pair.succeed("put before 1");
    pair.ok(&["snapshot", "save", &path(&pair, "backup.snap")]);
    move_on(&pair);
    pair
}

/// Restores that backup with settings whose `data` is this directory, and returns what the command prints.
fn restore(pair: &Pair, data: &str, witness: &str, flags: &[&str]) -> String {
    let file = path(pair, "restored.toml");
    let key = pair.key_file(0);
    let settings = format!("id = 0\ndata = {:?}\nwitness-credentials = {key:?}\n{witness}", path(pair, data));
    fs::write(&file, settings).expect("a file for the settings");
    pair.ok(&[&["snapshot", "restore", &path(pair, "backup.snap"), "--config", &file], flags].concat())
}

fn assert_that_node_1_stays_out(pair: &mut Pair) {
    pair.start_node_with(1, &["--witness-claim-after=1s"]);
    assert_refused(&pair.cli(&["put", "beside", "1", "--timeout=8s"]), 5, "not applied");
    wait_for_problem(pair, "a recovery or a restore has closed the witness");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_recovery_from_an_old_copy_closes_the_last_epoch_c393() {
    let mut pair = Pair::start("closing-copy");
    let [data, copy] = [pair.data(0), pair.dir.join("copy")];
    lose_power(&mut pair);
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().expect("cp runs").success());
    pair.start_all();
    pair.wait_until_armed();
    move_on(&pair);
    lose_power(&mut pair);
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&copy, &data)).expect("the copy is put back");

    let said = save(&pair, 0, "saved.snap", &[]);
    assert_that_node_1_stays_out(&mut pair);
    assert!(said.contains(CLOSED) && said.contains("warning: the witness shows a later state"), "{said}");
    assert_refused(&pair.claim(1), 4, "CLAIM_LOST");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_restore_closes_the_witness_of_its_settings_and_a_drill_does_not_c393() {
    let mut pair = with_old_backup("closing-restore");
    lose_power(&mut pair);
    let witness = naming(&pair, LOCATION);
    let drill = restore(&pair, "drill", "", &[]);
    let borrowed = restore(&pair, "production", &witness, &["--data", &path(&pair, "borrowed")]);
    assert!(drill.contains(LEFT_OPEN) && borrowed.contains(LEFT_OPEN), "{drill}{borrowed}");
    assert_eq!(pair.tickets(), [""; 0]);
    pair.store.set_mode(Mode::Hangs);
    let unclosed = restore(&pair, "unclosed", &witness, &[]);
    pair.store.set_mode(Mode::Works);

    let said = restore(&pair, "production", &witness, &[]);
    assert_that_node_1_stays_out(&mut pair);
    assert!(said.contains(CLOSED) && !said.contains("warning"), "{said}");
    assert!(unclosed.contains("could not be closed") && unclosed.contains("no answer within 2 s"), "{unclosed}");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn etcdutl_closes_the_witness_of_the_variables_also_for_a_member_that_was_alone_c393() {
    let mut pair = with_old_backup("closing-etcdutl");
    pair.kill(0);
    pair.retry(LONG, &["update", "alone", "1"]);
    pair.kill(1);
    let restore_into = |data| {
        let mut command = Command::new(raftkv());
        command.arg0("etcdutl").args(["snapshot", "restore", &path(&pair, "backup.snap")]);
        command.args(["--data-dir", &path(&pair, data)]).env("ETCD_DATA_DIR", path(&pair, "member"));
        command.env("RAFTKV_WITNESS", LOCATION).env("RAFTKV_WITNESS_ENDPOINT", pair.store.endpoint());
        command.env("RAFTKV_WITNESS_REGION", "us-east-1").env("RAFTKV_WITNESS_CREDENTIALS", pair.key_file(0));
        succeeded(&command.output().expect("it runs"))
    };
    restore_into("drill");
    assert_eq!(pair.tickets().len(), 1);
    let said = restore_into("member");
    assert_that_node_1_stays_out(&mut pair);
    assert!(said.contains(CLOSED) && !said.contains("warning"), "{said}");
    succeeded(&pair.claim(1));
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_pair_that_was_closed_by_mistake_moves_to_a_new_id_and_fails_over_c393() {
    let mut pair = with_old_backup("closing-mistake");
    let said = restore(&pair, "production", &naming(&pair, LOCATION), &[]);
    assert!(said.contains(CLOSED), "{said}");
    wait_until(LONG, "the notice of the next epoch", || count_objects(&pair, "/epoch-4") > 0);
    pair.wait_until_armed();
    pair.kill(0);
    pair.retry(LONG, &["update", "alone", "1"]);
}
