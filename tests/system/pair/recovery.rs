//! The offline tools and the archive, on the data of a pair.

use std::fs::File;
use std::path::Path;

use base::disk::Disk;
use engine::replica::Holder;
use protocol::pair::WITNESS_LEVEL;
use serde_json::Value;
use support::bucket::Mode;

use super::{LOCATION, Pair};
use crate::harness::{Killed, LONG, assert_refused, succeeded, wait_until};

fn word(path: &Path) -> String {
    path.display().to_string()
}

/// Kills both members. Neither claims in the moment between the two kills.
fn cut_power(pair: &mut Pair) {
    pair.store.set_mode(Mode::Denies);
    pair.kill_all();
    pair.store.set_mode(Mode::Works);
}

/// Whether each ticket names nobody, in the order of the epochs.
fn closed_tickets(pair: &Pair) -> Vec<bool> {
    let objects = pair.store.objects();
    pair.tickets().iter().map(|name| Holder::of(&objects[name]) == Holder::NOBODY).collect()
}

/// Runs `recover save` with the node's key, and returns what it prints.
pub(super) fn save(pair: &Pair, node: usize, file: &str, flags: &[&str]) -> String {
    let [dir, file, key] = [pair.data(node), pair.dir.join(file), pair.key_file(node)].map(|path| word(&path));
    pair.ok(&[&["recover", "save", &dir, &file, "--witness-credentials", &key], flags].concat())
}

/// Replaces both stopped members by a new cluster from `source`, and checks that nothing of the pairing is left.
pub(super) fn restore_without_witness(pair: &mut Pair, source: &str) {
    let objects = pair.store.objects();
    for node in 0..2 {
        std::fs::remove_dir_all(pair.data(node)).expect("it is there");
        let (data, id) = (word(&pair.data(node)), node.to_string());
        pair.ok(&["snapshot", "restore", source, "--data", &data, "--id", &id, "--peers", &pair.peers()]);
    }
    pair.start_all();
    pair.retry(LONG, &["update", "restored", "1"]);
    let again = pair.dir.join("again.snap");
    pair.ok(&["snapshot", "save", &word(&again)]);
    let state = storage::snapshot::load(&Disk::real(), &again).expect("it is intact");
    let configuration = state.configuration.expect("the level is recorded");
    assert!(configuration.level < WITNESS_LEVEL && configuration.pairing == Default::default(), "{configuration:?}");
    assert_eq!(pair.store.objects(), objects, "a restore may be a drill, so it leaves the witness alone");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_backup_shows_its_witness_and_restores_without_it_and_its_level_c42() {
    let mut pair = Pair::start("pair-backup");
    pair.succeed("put before 1");
    let [file, of_etcd, drill] = ["backup.snap", "etcd.db", "drill"].map(|name| word(&pair.dir.join(name)));
    pair.ok(&["snapshot", "save", &file]);
    let shown = pair.ok(&["snapshot", "inspect", &file]);
    assert!(shown.contains(&format!("witness      {LOCATION} at {}", pair.store.endpoint())), "{shown}");
    pair.ok(&["snapshot", "convert", "--to", "etcd", &file, &of_etcd]);
    let said = pair.ok(&["snapshot", "restore", &file, "--data", &drill, "--id", "0"]);
    assert!(said.contains("It has no witness until the setting `witness` or"), "{said}");

    cut_power(&mut pair);
    restore_without_witness(&mut pair, &file);
    assert_eq!(pair.succeed("get before").trim(), "1");
    pair.with_witness();
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn saving_an_armed_member_closes_the_witness_so_that_the_other_cannot_claim() {
    let mut pair = Pair::start("pair-save");
    pair.succeed("put before 1");
    cut_power(&mut pair);
    let plan = pair.ok(&["recover", "plan", &word(&pair.data(0))]);
    assert!(plan.contains(LOCATION) && plan.contains("may have gone on alone"), "{plan}");

    assert!(!save(&pair, 0, "drill.snap", &["--keep-witness"]).contains("closed"));
    pair.store.set_mode(Mode::Hangs);
    let said = save(&pair, 0, "unclosed.snap", &[]);
    assert!(said.contains("could not be closed") && said.contains("no answer within 2 s"), "{said}");
    assert_eq!(closed_tickets(&pair), [true; 0]);

    pair.store.set_mode(Mode::Works);
    let said = save(&pair, 0, "saved.snap", &[]);
    assert!(said.contains(&format!("closed the witness {LOCATION}")) && !said.contains("warning"), "{said}");
    assert_eq!(closed_tickets(&pair), [true, true]);
    pair.start_node(1);
    wait_until(LONG, "node 1 answers", || pair.status_of(1).is_some_and(|status| status["role"] != "down"));
    assert_refused(&pair.claim(1), 4, "CLAIM_LOST");

    pair.kill(1);
    let file = word(&pair.dir.join("saved.snap"));
    restore_without_witness(&mut pair, &file);
    assert_eq!(pair.succeed("get before").trim(), "1");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn saving_the_member_that_was_left_behind_warns_and_stops_the_next_start_of_the_other_c388() {
    let mut pair = Pair::start("pair-save-behind");
    pair.kill(0);
    pair.retry(LONG, &["update", "alone", "1"]);
    pair.kill(1);
    let [behind, alone] = [0, 1].map(|node| word(&pair.data(node)));
    let plan = pair.json(&["recover", "plan", &behind, &alone]);
    assert!(plan["use"] == *alone && plan["witness"]["alone"] == 1, "{plan}");
    assert_eq!(plan["start"]["first"], serde_json::json!([0, 1]), "{plan}");

    let said = save(&pair, 0, "behind.snap", &[]);
    assert!(said.contains("warning: the other member has the witness's ticket"), "{said}");
    assert_eq!(closed_tickets(&pair), [false, true]);
    assert!(!save(&pair, 1, "alone.snap", &[]).contains("warning"), "the ticket is its own");

    pair.start_node(1);
    assert_refused(&pair.cli(&["put", "beside", "1", "--timeout=3s"]), 5, "not applied");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn the_archive_goes_on_through_a_failover_and_a_promotion_c190() {
    let pair = Pair::without_witness("pair-archive", 2, &[]);
    let archive = word(&pair.dir.join("archive"));
    let log = File::create(pair.dir.join("archiver.log")).expect("a file");
    let mut command = pair.client_command(&["archive", "run", &archive, "--every=200ms"]);
    let archiver = Killed(command.stderr(log).spawn().expect("it starts"));
    let write_and_wait = |pair: &Pair, key: &str| {
        pair.retry(LONG, &["update", key, "1"]);
        let revision = pair.json(&["update", key, "2"])["revision"].as_u64();
        wait_until(LONG, "the first span of the archive has the write", || {
            let status = pair.cli(&["archive", "status", &archive, "-ojson"]).stdout;
            let status: Value = serde_json::from_slice(&status).unwrap_or_default();
            status["lines"][0]["spans"][0]["last_revision"].as_u64() >= revision
        });
    };
    write_and_wait(&pair, "unarmed");
    let mut pair = pair.with_witness();
    for (node, key) in ["without-0", "without-1"].into_iter().enumerate() {
        pair.kill(node);
        write_and_wait(&pair, key);
        pair.start_node(node);
        pair.wait_until_armed();
    }
    write_and_wait(&pair, "armed");
    drop(archiver);
    cut_power(&mut pair);

    succeeded(&pair.cli(&["archive", "verify", &archive]));
    restore_without_witness(&mut pair, &archive);
    for key in ["unarmed", "without-0", "without-1", "armed"] {
        assert_eq!(pair.ok(&["get", key]).trim(), "2");
    }
}
