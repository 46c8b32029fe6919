//! History with real processes: the commands for users, restarts and transfers, the size limit, and the removal of a large range.

use client::internal::ScanOptions;
use client::{Event, Index, Reason, Start, Watch, WatchOptions};
use kv::limits::SLICE_KEYS;
use protocol::history::HistoryAction;
use protocol::request::ReadMode;
use protocol::transaction::{Action, RangeRead, Step, StepResult, TransactionBuilder};
use serde_json::Value;
use testkit::wait_for;

use crate::harness::load::Load;
use crate::harness::{Cluster, LONG, Setup, wait_until};
use crate::snapshots;

/// Reads a key at a past revision from one node's own state.
fn local_value_at(cluster: &Cluster, node: usize, key: &str, revision: Index) -> Result<Option<Vec<u8>>, Reason> {
    let (from, to) = (key.into(), format!("{key}\0").into_bytes());
    let only = Some(cluster.ports.client(node));
    let options = ScanOptions { from, to, read_mode: ReadMode::Local, only, ..ScanOptions::default() };
    let item = cluster.client(LONG).scan(options).expect("a scan").at(revision).next().transpose();
    item.map(|item| item.map(|item| item.entry.value)).map_err(|error| error.reason)
}

/// Imports `keys` keys with this prefix and size of value.
fn import(cluster: &Cluster, prefix: &str, keys: usize, value_bytes: usize) {
    cluster.import((0..keys).map(|number| (format!("{prefix}{number:08}"), "v".repeat(value_bytes))));
}

#[test]
fn a_bad_change_of_configuration_is_undone() {
    let cluster = Cluster::start("history-undo", 1);
    let mut client = cluster.client(LONG);
    cluster.succeed("history on");
    client.put(b"config/pool", b"16").expect("written");
    let good = client.put(b"config/timeout", b"30s").expect("written").revision;
    let before = cluster.succeed("scan config/");
    client.update(b"config/timeout", b"3ms").expect("written");
    client.remove(b"config/pool").expect("removed");
    client.put(b"config/stray", b"1").expect("written");

    let file = cluster.dir.join("good.ndjson");
    std::fs::write(&file, cluster.succeed(&format!("export config/ --at {good}"))).expect("a file");
    cluster.succeed("remove --prefix config/");
    cluster.succeed(&format!("import {}", file.display()));
    assert_eq!(cluster.succeed("scan config/"), before);
}

#[test]
fn history_survives_restarts_and_a_snapshot_transfer_c80() {
    let mut cluster = snapshots::cluster("history-transfer", 3, &snapshots::BY_HAND);
    let mut client = cluster.client(LONG);
    let away = (cluster.wait_for_leader() + 1) % 3;
    cluster.wait_caught_up();
    client.change_history(HistoryAction::On).expect("it is turned on");
    cluster.kill(away);
    let lost = client.put(b"quiet", b"lost").expect("written").revision;
    let first = client.update(b"quiet", b"first").expect("written").revision;
    let removed = client.remove(b"quiet").expect("removed").revision;
    client.change_history(HistoryAction::Compact(first)).expect("compacted");
    let others: Vec<usize> = (0..3).filter(|node| *node != away).collect();
    snapshots::cut_off(&cluster, &others);
    others.iter().for_each(|node| cluster.kill(*node));
    cluster.start_all();
    cluster.wait_caught_up();
    assert_eq!(snapshots::counter(&cluster, away, "snapshots_installed"), 1);

    for node in 0..3 {
        let read = [lost, first, removed].map(|revision| local_value_at(&cluster, node, "quiet", revision));
        assert_eq!(read, [Err(Reason::Compacted), Ok(Some(b"first".to_vec())), Ok(None)], "node {node}");

        let mut options = WatchOptions::default();
        (options.from, options.to) = (b"q".to_vec(), b"r".to_vec());
        (options.start, options.with_previous) = (Start::After(first), true);
        let mut watch = Watch::new(vec![cluster.ports.client(node)], options);
        let events = std::iter::from_fn(|| watch.next(LONG).expect("the node answers"));
        let changes: Vec<Event> = events.filter(|event| !matches!(event, Event::Complete(_))).take(2).collect();
        let [Event::Previous(previous), Event::Removed { revision, .. }] = &changes[..] else {
            panic!("node {node} did not catch up from its history: {changes:?}");
        };
        assert_eq!((&previous.value[..], *revision), (&b"first"[..], removed));
    }
    cluster.succeed("verify");
}

#[test]
fn a_watch_for_previous_values_is_refused_while_history_is_off() {
    let cluster = Cluster::start("history-off-watch", 1);
    cluster.client(LONG).put(b"k", b"v").expect("written");
    let mut options = WatchOptions::default();
    options.with_previous = true;
    let refused = Watch::new(vec![cluster.ports.client(0)], options).next(LONG).expect_err("there is no history");
    assert_eq!(refused.reason, Reason::HistoryOff);
}

#[test]
fn the_leader_keeps_history_within_its_limit_and_status_warns_c82() {
    let cluster = Cluster::start_with("history-limit", 1, Setup::with_flags(&["--history-bytes-max=256KiB"]));
    let mut client = cluster.client(LONG);
    let start = client.change_history(HistoryAction::On).expect("it is turned on");
    assert!(!cluster.succeed("status -o json").contains("history_short"));
    (0..4).for_each(|_| import(&cluster, "k", 500, 1_000));
    let history = wait_for(LONG, "the history is within its limit", || {
        Some(client.history().expect("a status")).filter(|history| history.bytes <= 256 << 10)
    });
    assert!(history.compacted > start, "{history:?}");
    assert_eq!(client.get_at(b"k", start).map_err(|error| error.reason), Err(Reason::Compacted));
    wait_until(LONG, "status warns", || cluster.succeed("status -o json").contains("history_short"));
}

#[test]
fn a_large_range_is_removed_at_one_revision_without_an_election_c85() {
    let keys = testkit::amount(4 * SLICE_KEYS as usize, 5_000_000);
    let cluster = Cluster::start("history-range", 3);
    let mut client = cluster.client(LONG);
    client.change_history(HistoryAction::On).expect("it is turned on");
    import(&cluster, "old/", keys, 1);
    assert!(cluster.succeed("remove --prefix old/ --dry-run").contains(&keys.to_string()));
    let terms = || cluster.status().iter().filter_map(|node| node["term"].as_u64()).max();
    let (load, term) = (Load::paced(&cluster, "k", 16), terms());
    load.wait_for_more(100, LONG);

    let removed: Value = serde_json::from_str(&cluster.succeed("remove --prefix old/ -o json")).expect("JSON");
    assert_eq!(removed["count"].as_u64(), Some(keys as u64), "{removed}");
    load.wait_for_more(100, LONG);
    let ledger = load.finish();
    cluster.wait_caught_up();
    assert_eq!(terms(), term);
    let revision = removed["revision"].as_u64().expect("a revision");
    let range = ScanOptions { from: b"old/".to_vec(), to: b"old0".to_vec(), ..ScanOptions::default() };
    let counts = [revision - 1, revision].map(|revision| client.count_at(&range, Index(revision)).expect("a count"));
    assert_eq!(counts, [keys as u64, 0]);
    ledger.check(&cluster);
}

#[test]
fn a_transaction_without_writes_takes_no_entry_c86() {
    let cluster = Cluster::start("history-read", 3);
    import(&cluster, "k", 10_000, 1);
    cluster.wait_caught_up();
    let mut builder = TransactionBuilder::default();
    let count = RangeRead { from: b"k", to: b"l", count_only: true, ..RangeRead::default() };
    assert!(builder.then(Step::new(Action::ReadRange(count))));
    let mut client = cluster.client(LONG);
    let last = client.put(b"last", b"").expect("written").revision;
    for node in 0..3 {
        let decision = cluster.client_at(node, LONG).read_transaction(builder.transaction());
        let decision = decision.expect("it is answered");
        let result = decision.results().expect("results").next();
        assert!(matches!(result, Some(StepResult::Range { count: 10_000, .. })), "{result:?}");
        assert_eq!(decision.revision, last);
    }
}

#[test]
fn a_held_feature_level_allows_history_c36() {
    let cluster = Cluster::start_with("history-hold", 1, Setup::with_flags(&["--cluster-level=hold"]));
    let mut client = cluster.client(LONG);
    client.change_history(HistoryAction::On).expect("every cluster has that level");
    assert!(client.history().expect("a status").is_on);
}
