//! The archive in a directory, with real nodes. Its rules have a model test in `src/archive`, and `.ci/archive` has S3.

use std::fs::File;
use std::process::Command;
use std::time::Instant;

use client::Index;
use client::admin::{FetchError, SnapshotFetch};
use protocol::log_fetch::LogFetch;
use protocol::snapshot::GoneReason;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::diagnostics::{list, until};
use crate::harness::load::{Load, parse_export};
use crate::harness::{Cluster, Killed, LONG, Setup, assert_refused, raftkv, succeeded, wait_until};
use crate::members::{member, start_waiting};

pub fn location(cluster: &Cluster) -> String {
    cluster.dir.join("archive").display().to_string()
}

/// Starts an archiver, and waits for its first base.
pub fn start(cluster: &Cluster) -> Killed {
    let log = File::create(cluster.dir.join("archiver.log")).expect("a file");
    let mut command = cluster.client_command(&["archive", "run", &location(cluster), "--every=200ms"]);
    let archiver = Killed(command.stderr(log).spawn().expect("it starts"));
    wait_for_revision(cluster, 1);
    archiver
}

fn wait_for_revision(cluster: &Cluster, revision: u64) {
    wait_until(LONG, "the archive has the revision", || {
        let status: Value =
            serde_json::from_slice(&cluster.cli(&["archive", "status", &location(cluster), "-ojson"]).stdout)
                .unwrap_or_default();
        status["lines"][0]["spans"][0]["last_revision"].as_u64().is_some_and(|last| last >= revision)
    });
}

/// Runs a command that must need no cluster.
fn offline(line: &str) -> std::process::Output {
    Command::new(raftkv()).args(line.split(' ')).args(["--endpoints", "unix:nowhere"]).output().expect("it runs")
}

fn revision(cluster: &Cluster, line: &str) -> u64 {
    cluster.json(&Vec::from_iter(line.split(' ')))["revision"].as_u64().expect("a revision")
}

#[test]
fn all_nodes_and_disks_are_destroyed_under_load_and_the_archive_has_the_writes_c190() {
    let mut cluster = Cluster::start("archive-drill", 3);
    let archive = location(&cluster);
    let mut archiver = start(&cluster);
    let load = Load::paced(&cluster, "k", 4);
    load.wait_for_more(100, LONG);
    let leader = cluster.wait_for_leader();
    cluster.kill(leader);
    load.wait_for_more(100, LONG);
    let acknowledged = Instant::now();
    wait_for_revision(&cluster, revision(&cluster, "update marker 1"));
    let shows_lag = || crate::harness::text(&cluster.cli(&["status"]).stdout).contains(&format!("{archive} is"));
    wait_until(LONG, "the status shows the lag", shows_lag);
    let ledger = load.finish();
    cluster.kill_all();
    archiver.0.kill().expect("it runs");

    let expected = ledger.times.iter().filter(|time| **time < acknowledged).count();
    for node in 0..3 {
        std::fs::remove_dir_all(cluster.data(node)).expect("it is there");
        let data = cluster.data(node).display().to_string();
        let said = cluster.ok(&[
            "snapshot",
            "restore",
            &archive,
            "--data",
            &data,
            "--id",
            &node.to_string(),
            "--peers",
            &cluster.peers(),
        ]);
        assert!(said.contains("Restore the other nodes with --line"), "{said}");
    }
    cluster.start_all();
    cluster.retry(LONG, &["put", "new", "1"]);
    let state = parse_export(cluster.ok(&["export", "k"]).as_bytes());
    assert!(expected >= 200 && state.len() >= expected, "{} of {expected} writes", state.len());
    assert!(state.iter().all(|(key, value)| ledger.acknowledged.get(key).or(ledger.unknown.get(key)) == Some(value)));

    let _archiver = start(&cluster);
    wait_until(LONG, "the restored cluster has a line with a base", || {
        let status = offline(&format!("archive status {archive}"));
        status.status.success() && crate::harness::text(&status.stdout).matches("\nline ").count() == 2
    });
    assert_refused(&offline(&format!("get new --backup {archive}")), 2, "several lines");
}

#[test]
fn the_reads_of_an_archiver_make_no_key_hot() {
    let cluster = Cluster::start("archive-top", 1);
    let _archiver = start(&cluster);
    let top = until(&cluster, &["top"], |top| !list(&top["clients"]).is_empty());
    assert!(list(&top["keys"]).is_empty(), "{top}");
}

/// Counterexample: the archiver knows only the members that it found at its start.
#[test]
fn the_archiver_follows_a_cluster_that_grows_and_retires_its_first_node_c190() {
    let mut cluster = Cluster::start_founders("archive-grown", 1, 3);
    let mut command = Command::new(raftkv());
    command.args(["archive", "run", &location(&cluster), "--every=200ms", "--endpoints"]);
    let log = File::create(cluster.dir.join("archiver.log")).expect("a file");
    let first = cluster.endpoints().split(',').next().expect("a node").to_owned();
    let _archiver = Killed(command.arg(first).stderr(log).spawn().expect("it starts"));
    wait_for_revision(&cluster, 1);
    for node in 1..3 {
        start_waiting(&mut cluster, node);
        member(&cluster, &["add", &node.to_string()]);
    }
    // Each of these needs a round, so together they outlast the pause between two checks of the node.
    for _ in 0..6 {
        wait_for_revision(&cluster, revision(&cluster, "update marker 1"));
    }
    member(&cluster, &["remove", "0"]);
    cluster.wait_exit(0, LONG);
    wait_for_revision(&cluster, revision(&cluster, "update marker 2"));
}

/// Counterexample: only the archiver's own node keeps the log. It fails, and the others have compacted theirs.
#[test]
fn every_node_keeps_the_log_that_the_archive_lacks_c190() {
    let mut cluster = Cluster::start_with("archive-held", 3, Setup::with_flags(&["--segment-bytes=2MiB"]));
    let archive = location(&cluster);
    let leader = cluster.wait_for_leader();
    let archiver = start(&cluster);
    wait_until(LONG, "every node knows the archive", || {
        cluster.status().iter().filter(|status| status.to_string().contains(&archive)).count() == 3
    });
    let away = cluster.dir.join("away");
    File::create(&away).expect("a file, which makes the location fail");
    let swap_location = || renameat_with(CWD, &archive, CWD, &away, RenameFlags::EXCHANGE).expect("both are there");
    swap_location();
    for round in 0..3 {
        cluster.import((0..40).map(|key| (format!("k{round}-{key}"), "v".repeat(60_000))));
        (0..3).for_each(|node| _ = cluster.succeed(&format!("snapshot take --node {node}")));
    }
    cluster.kill(leader);
    cluster.retry(LONG, &["update", "marker", "0"]);
    drop(archiver);
    swap_location();
    let _archiver = start(&cluster);
    wait_for_revision(&cluster, revision(&cluster, "update marker 1"));
}

#[test]
fn a_removal_is_found_and_undone_after_the_history_was_compacted_c194() {
    let cluster = Cluster::start("archive-undo", 1);
    let archive = location(&cluster);
    cluster.succeed("history on");
    let mut archiver = start(&cluster);
    cluster.succeed("put shop/a 1");
    cluster.succeed("put shop/b 2");
    let before = revision(&cluster, "put shop/c 3");
    let removal = revision(&cluster, "remove --prefix shop/");
    // A lease resets the version of a key, which does not create it.
    let lease = cluster.succeed("lease open --ttl 10m");
    cluster.succeed("put held 1");
    cluster.succeed(&format!("update held 2 --lease {}", lease.trim()));
    let file = cluster.dir.join("b.snap").display().to_string();
    cluster.succeed(&format!("snapshot save {file}"));
    let diff = format!("history diff --from {before} --to {removal}");
    let queries = [
        &format!("get shop/a --at {before}"),
        &format!("scan --at {before} -ojson"),
        &format!("export --at {before}"),
        "history show shop/a",
        "history log shop/",
        "history log held",
        &diff,
    ];
    let answers = queries.map(|query| cluster.succeed(query));
    cluster.succeed("update other 1");
    cluster.succeed("history compact --all");

    // A stop stores the last writes, and the undo has to find these later ones in the node's log.
    kill_process(Pid::from_child(&archiver.0), Signal::TERM).expect("it runs");
    assert!(testkit::wait_for(LONG, "the archiver stops", || archiver.0.try_wait().expect("a child")).success());
    cluster.succeed("put shop/c again");
    cluster.succeed("remove shop/c");
    for backup in [&archive, &file] {
        assert_eq!(queries.map(|query| succeeded(&offline(&format!("{query} --backup {backup}")))), answers);
    }
    assert_refused(&offline(&format!("get shop/a --backup {archive} --at 999")), 2, "after the end of the archive");
    assert_refused(&offline(&format!("history --backup {archive} off")), 2, "only for");
    succeeded(&offline(&format!("snapshot verify {archive} --at {before}")));
    succeeded(&offline(&format!("snapshot convert --to etcd {archive} {file}.db")));
    assert!(succeeded(&offline(&format!("archive verify {archive}"))).contains("intact"));

    let plan = cluster.dir.join("plan").display().to_string();
    let undo = |words: &str| {
        cluster.cli(&Vec::from_iter(["undo"].into_iter().chain(words.split(' ')).chain(["--yes", "--plan", &plan])))
    };
    assert_refused(&undo(&removal.to_string()), 1, "compacted");
    assert_eq!(undo(&format!("{removal} --backup {archive}")).status.code(), Some(4), "one key has changed since");
    assert_eq!(cluster.succeed("scan shop/ --keys-only"), "shop/a\nshop/b\n");
    assert_refused(&undo(&format!("--prefix shop/ --from {archive}")), 2, "--to");
    succeeded(&undo(&format!("--prefix shop/ --from {archive} --to {before}")));
    assert_eq!(cluster.succeed("get shop/c"), "3");
}

#[test]
fn a_complete_undo_from_an_archive_succeeds_without_history_c194() {
    let cluster = Cluster::start("archive-no-history", 1);
    let _archiver = start(&cluster);
    let before = revision(&cluster, "put app/a 1");
    cluster.succeed("remove app/a");
    let archive = location(&cluster);
    cluster.succeed(&format!("undo --prefix app/ --to {before} --backup {archive} --yes --plan {archive}.plan"));
    assert_eq!(cluster.succeed("get app/a"), "1");
}

#[test]
fn an_archiver_at_the_socket_of_a_follower_gets_times_c192() {
    let cluster = Cluster::start("archive-follower", 3);
    let archive = location(&cluster);
    let socket = format!("unix:{}", cluster.data((cluster.wait_for_leader() + 1) % 3).display());
    let mut command = Command::new(raftkv());
    command.args(["archive", "run", &archive, "--every=200ms", "--endpoints", &socket]);
    let _archiver = Killed(command.stderr(std::process::Stdio::null()).spawn().expect("it starts"));
    wait_for_revision(&cluster, 1);
    wait_until(LONG, "a write has its time", || {
        let written = revision(&cluster, "update k v");
        wait_for_revision(&cluster, written);
        cluster.json(&["archive", "status", &archive])["lines"][0]["last_undated_revision"].as_u64() < Some(written)
    });
}

#[test]
fn an_expected_archive_is_missed_from_the_start_beside_another_and_after_a_restart_c196() {
    let mut cluster = Cluster::start_with("archive-expected", 1, Setup::with_flags(&["--archives=offsite"]));
    let is_missed =
        |cluster: &Cluster| cluster.succeed("status").contains("the archive offsite has no full backup yet");
    assert!(is_missed(&cluster));
    let _other = start(&cluster);
    let working = format!("the archive {} is", location(&cluster));
    wait_until(LONG, "the other archive works", || cluster.succeed("status").contains(&working));
    assert!(is_missed(&cluster));

    let offsite = cluster.dir.join("offsite").display().to_string();
    let mut command = cluster.client_command(&["archive", "run", &offsite, "--name=offsite"]);
    let archiver = Killed(command.stderr(std::process::Stdio::null()).spawn().expect("it starts"));
    wait_until(LONG, "both archives work", || !cluster.succeed("status -o json").contains("archive_stale"));
    drop(archiver);
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_for_leader();
    assert!(is_missed(&cluster));
}

#[test]
fn a_location_that_was_emptied_while_the_archiver_was_stopped_is_reported_c196() {
    let cluster = Cluster::start("archive-emptied", 1);
    let archiver = start(&cluster);
    let working = format!("the archive {} is", location(&cluster));
    wait_until(LONG, "the archive works", || cluster.succeed("status").contains(&working));
    let has_gap = || cluster.succeed("status -o json").contains("archive_gap");
    assert!(!has_gap());
    drop(archiver);
    std::fs::remove_dir_all(location(&cluster)).expect("it is there");
    let _archiver = start(&cluster);
    wait_until(LONG, "the status warns", has_gap);
    let log = std::fs::read_to_string(cluster.dir.join("archiver.log")).expect("a file");
    assert!(log.contains("was it emptied"), "{log}");
}

#[test]
fn no_index_harms_a_node_and_archivers_take_no_place_of_a_backup_c190() {
    let cluster = Cluster::start("archive-fetch", 1);
    let last = revision(&cluster, "put k v");
    let open = || SnapshotFetch::open(&cluster.ports.client(0), LONG).expect("it connects");
    let after = |index| LogFetch {
        after: Index(index),
        unstored: 9,
        holder: index,
        bytes_max: u32::MAX,
        archive: "a",
        lag: u32::MAX,
        gap_age: Some(0),
    };
    let mut archivers = [open(), open()];
    for archiver in &mut archivers {
        wait_until(LONG, "the write is durable", || archiver.log(&after(0)).expect("a page").last.0 >= last);
        for index in [0, 1, last, last + 99, u64::MAX - 1] {
            assert_eq!(archiver.log(&after(index)).expect("a page").previous.is_some(), index <= last, "{index}");
        }
    }
    assert!(matches!(open().log(&after(0)), Err(FetchError::Gone { reason: GoneReason::Busy, .. })));
    cluster.succeed(&format!("snapshot save {}", cluster.dir.join("b.snap").display()));
    let status = cluster.succeed("status -o json");
    assert!(status.contains("archive_stale") && status.contains("archive_gap"), "{status}");
}

/// Counterexample: two backups run, and the archiver cannot connect until one of them ends.
#[test]
fn backups_take_no_place_of_an_archiver_c190() {
    let cluster = Cluster::start("archive-backups", 1);
    cluster.succeed("snapshot take");
    let open = || SnapshotFetch::open(&cluster.ports.client(0), LONG).expect("it connects");
    let mut backups = [open(), open()];
    backups.iter_mut().for_each(|backup| _ = backup.describe(Index(0)).expect("there is a snapshot"));
    open().log(&LogFetch { bytes_max: 1, ..LogFetch::default() }).expect("a page");
}

#[test]
fn arguments_that_would_expose_or_delete_data_are_refused() {
    for (words, why) in [
        ("s3://bucket/prefix", "--unencrypted"),
        ("s3:bucket/prefix", "s3://bucket/prefix"),
        ("gs://bucket/prefix", "is a URL"),
        ("/dev/null/x --keep 30", "with its unit"),
        ("/dev/null/x --recipient AGE-SECRET-KEY-1X", "takes a public key"),
        ("/dev/null/x --every 1h", "from 200ms to 1m"),
    ] {
        let output = Command::new(raftkv())
            .env_clear()
            .args(["archive", "run", "--endpoints=unix:nowhere"])
            .args(words.split(' '))
            .output();
        assert_refused(&output.expect("it runs"), 2, why);
    }
}

#[test]
fn the_json_of_a_status_counts_a_long_line_unless_only_its_last_days_are_asked_for() {
    let cluster = Cluster::prepare("archive-recent", 1, Setup::default());
    let line = cluster.dir.join("archive/00000000000000ab");
    std::fs::create_dir_all(&line).expect("a directory");
    // A status reads only names. These are a chunk for each hour, and a base for each day.
    let create = |kind: &str, from: u64, to: u64| {
        let ms = to * 3_600_000;
        let links = format!("{from:020}_{to}_{kind}_{from:016x}_{to:016x}");
        File::create(line.join(format!("v1_{links}_{ms}_{ms}_0_0_0_9_{:016x}_{:016x}.zst", 0, from + to)))
    };
    (0..1_500).for_each(|hour| _ = create("chunk", hour, hour + 1).expect("a file"));
    (1..1_500).step_by(24).for_each(|hour| _ = create("base", hour, hour).expect("a file"));
    let [all, recent] = ["", " --recent"].map(|flag| {
        let status = offline(&format!("archive status {} -ojson{flag}", location(&cluster)));
        serde_json::from_slice::<Value>(&status.stdout).expect("JSON")["lines"][0].take()
    });
    assert_eq!(all["chunks"], 1_500);
    assert!(matches!(recent["chunks"].as_u64(), Some(24..1_100)), "{recent}");
    assert_eq!(recent["spans"][0]["last_time"], all["spans"][0]["last_time"]);
}

/// raftkv 0.5.0 wrote this archive, for two recipients.
#[test]
fn an_encrypted_archive_of_the_last_release_is_restored_c195() {
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/stored/0.5.0.archive");
    let identity = concat!("--identity=", env!("CARGO_MANIFEST_DIR"), "/tests/system/stored/0.5.0.identity");
    let mut cluster = Cluster::prepare("archive-stored", 1, Setup::default());
    assert_refused(&cluster.cli(&["export", "--backup", archive]), 7, "no given key opens it");
    assert_eq!(cluster.json(&["archive", "verify", archive, identity])["objects"], 5);

    let data = cluster.data(0).display().to_string();
    cluster.ok(&["snapshot", "restore", archive, identity, "--id=0", "--data", &data, "--peers", &cluster.peers()]);
    cluster.start_all();
    cluster.wait_for_leader();
    assert_eq!([cluster.succeed("get in-base"), cluster.succeed("get in-chunk")], ["one", "two"]);
}
