//! Watches against real processes: the events that clients receive while nodes are killed, or when they stop reading (C-45, C-46).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use client::{Client, Event, Settings, Start, Watch, WatchOptions};

use crate::harness::load::{Load, parse_export};
use crate::harness::{Cluster, Killed, LONG, wait_until};

/// The state that one watcher has built from its events.
#[derive(Debug, Default)]
struct Observed {
    /// The value and revision of each key.
    state: BTreeMap<Vec<u8>, (Vec<u8>, u64)>,
    events: u64,
    resets: u64,
    up_to: u64,
}

impl Observed {
    /// Applies an event, and asserts that between resets each change arrives once and in order.
    fn take(&mut self, event: Event, is_resetting: &mut bool) {
        match event {
            Event::Reset => {
                (self.resets, *is_resetting) = (self.resets + 1, true);
                self.state.clear();
            }
            Event::Written { key, entry } => {
                let revision = entry.revision.0;
                assert!(*is_resetting || revision > self.up_to, "{revision} was told up to {}", self.up_to);
                let before = self.state.insert(key, (entry.value, revision));
                assert!(before.is_none_or(|(_, before)| before < revision), "{revision} was told before");
                self.events += 1;
            }
            Event::Removed { key, .. } => {
                assert!(self.state.remove(&key).is_some() || *is_resetting, "what was not there is gone");
                self.events += 1;
            }
            Event::Complete(revision) => {
                assert!(revision.0 >= self.up_to, "it goes back from {} to {revision}", self.up_to);
                (self.up_to, *is_resetting) = (revision.0, false);
            }
            _ => {}
        }
    }
}

fn endpoints(cluster: &Cluster, first: usize) -> Vec<String> {
    (0..cluster.size).map(|node| cluster.ports.client((first + node) % cluster.size)).collect()
}

fn options(prefix: &str, start: Start) -> WatchOptions {
    let mut options = WatchOptions::default();
    options.start = start;
    options.from = prefix.into();
    options.to = prefix.into();
    *options.to.last_mut().expect("a prefix") += 1;
    options
}

/// Spawns a thread that watches until it has received all changes up to the revision in `until`.
fn watch(mut watch: Watch, until: Arc<AtomicU64>) -> JoinHandle<Observed> {
    std::thread::spawn(move || {
        let (mut observed, mut is_resetting) = (Observed::default(), false);
        while observed.up_to < until.load(Ordering::Acquire) {
            // If no node is reachable, the next call retries.
            if let Ok(Some(event)) = watch.next(Duration::from_millis(100)) {
                observed.take(event, &mut is_resetting);
            }
        }
        observed
    })
}

#[test]
fn each_watcher_receives_every_change_once_despite_kills_c45() {
    let mut cluster = Cluster::start("watch", 3);
    let until = Arc::new(AtomicU64::new(u64::MAX));
    let watchers: Vec<_> = (0..6)
        .map(|number| {
            let start = if number < 3 { Start::State } else { Start::Now };
            watch(Watch::new(endpoints(&cluster, number), options("k/", start)), Arc::clone(&until))
        })
        .collect();
    let events = testkit::amount(3_000, 30_000);
    let load = Load::paced(&cluster, "k", 16);
    for round in 0..3 {
        load.wait_for_more(events / 10, LONG);
        let node = if round == 1 { (cluster.wait_for_leader() + 1) % 3 } else { cluster.wait_for_leader() };
        cluster.kill(node);
        load.wait_for_more(events / 20, LONG);
        cluster.start_node(node);
        cluster.wait_caught_up();
    }
    load.wait_for_more(events.saturating_sub(load.acknowledged()), 10 * LONG);
    let ledger = load.finish();
    // A final write, after all others.
    let mut client = Client::new(Settings::new(endpoints(&cluster, 0))).expect("a client");
    let last = client.update(b"k/last", b"").expect("it is written");
    until.store(last.revision.0, Ordering::Release);
    let state = parse_export(&cluster.local_export(cluster.wait_for_leader()));
    assert!(ledger.acknowledged.iter().all(|(key, value)| state.get(key) == Some(value)), "a write is lost");
    for (number, watcher) in watchers.into_iter().enumerate() {
        let observed = watcher.join().expect("it is told what has happened");
        let known: BTreeMap<String, String> =
            observed.state.iter().map(|(key, (value, _))| (text(key), text(value))).collect();
        println!("watcher {number}: {} events, {} resets, {} keys", observed.events, observed.resets, known.len());
        // A watcher that started with `Now` may have missed the first writes.
        assert!(known.iter().all(|(key, value)| state.get(key) == Some(value)), "it was told what is not so");
        let missed = state.keys().filter(|key| !known.contains_key(*key)).count();
        assert!(missed == 0 || number >= 3 && missed < state.len() / 10, "watcher {number} has missed {missed} keys");
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("the keys and values of these tests are text")
}

/// If the command run by `watch` fails, it is run again with all keys. Otherwise it would never receive the changes that it missed.
#[test]
fn a_watch_command_is_rerun_until_it_succeeds() {
    let cluster = Cluster::start("follow", 1);
    let script = "cat >> heard; echo . >> runs; [ -e healthy ]";
    let mut command = cluster.client_command(&["watch", "app/", "--", "sh", "-c", script]);
    let _follower = Killed(command.current_dir(&cluster.dir).spawn().expect("the client runs"));
    let read = |name: &str| std::fs::read_to_string(cluster.dir.join(name)).unwrap_or_default();
    wait_until(LONG, "it runs for a range without keys", || !read("runs").is_empty());
    let mut client = Client::new(Settings::new(endpoints(&cluster, 0))).expect("a client");
    client.update(b"app/a", b"1").expect("it is written");
    wait_until(LONG, "it hears of the key", || read("heard").contains("app/a"));
    std::fs::write(cluster.dir.join("healthy"), "").expect("a file");
    let runs = read("runs").len();
    wait_until(LONG, "it runs again, though nothing has changed", || read("runs").len() > runs);
    assert!(read("heard").lines().filter(|line| line.contains("reset")).count() >= 2, "{}", read("heard"));
}

/// A client that does not read is sent nothing, and the node keeps recent changes only for a while.
#[test]
fn a_watcher_that_falls_too_far_behind_receives_the_whole_range_c46() {
    let cluster = Cluster::start("sleeper", 1);
    let mut client = Client::new(Settings::new(endpoints(&cluster, 0))).expect("a client");
    client.update(b"big/gone", b"1").expect("it is written");
    let mut watch = Watch::new(endpoints(&cluster, 0), options("big/", Start::State));
    let (mut observed, mut is_resetting) = (Observed::default(), false);
    while observed.up_to == 0 {
        let event = watch.next(LONG).expect("the node is there").expect("it is told the state");
        observed.take(event, &mut is_resetting);
    }
    assert_eq!((observed.resets, observed.events), (1, 1));
    // Write more changes than the node retains and the sockets can buffer.
    client.remove(b"big/gone").expect("it is removed");
    let value = vec![b'v'; 1 << 20];
    for number in 0..100_u32 {
        client.update(format!("big/{}", number % 7).as_bytes(), &value).expect("it is written");
    }
    let last = client.update(b"big/last", b"").expect("it is written").revision.0;
    while observed.up_to < last {
        let event = watch.next(LONG).expect("the node is there").expect("it is told more");
        observed.take(event, &mut is_resetting);
    }
    assert_eq!(observed.resets, 2, "the changes before are not known any more");
    let keys: Vec<String> = observed.state.keys().map(|key| text(key)).collect();
    assert_eq!(keys, ["big/0", "big/1", "big/2", "big/3", "big/4", "big/5", "big/6", "big/last"]);
}
