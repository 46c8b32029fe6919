//! A background writer that records the result of every write, and a check of the nodes against that record.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use client::internal::{Completion, Submission, Token};
use client::{Access, Pipeline, Settings};
use protocol::command::Command;
use protocol::reply::Effect;
use protocol::request::Request;
use serde_json::Value;

use super::Cluster;

/// The results of a writer's requests, by key.
#[derive(Debug, Default)]
pub struct Ledger {
    /// Acknowledged writes, which every node must keep.
    pub acknowledged: BTreeMap<String, String>,
    /// Writes with an unknown outcome, which may have been applied.
    pub unknown: BTreeMap<String, String>,
    /// Writes that were definitely refused, which no node may have.
    pub refused: BTreeMap<String, String>,
    /// When each acknowledgement arrived.
    pub times: Vec<Instant>,
}

/// A running writer of unique keys.
#[derive(Debug)]
pub struct Load {
    shared: Arc<Shared>,
    thread: JoinHandle<Ledger>,
    _stop: StopOnFailure,
}

/// Ends the writer of a test that fails. It would otherwise write to the next cluster on these ports, and fail that
/// test too.
#[derive(Debug)]
struct StopOnFailure(Arc<Shared>);

impl Drop for StopOnFailure {
    fn drop(&mut self) {
        self.0.stop.fetch_or(std::thread::panicking(), Ordering::Release);
    }
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    acknowledged: AtomicU64,
    /// The writer runs at full speed until this many writes are acknowledged. After that it sends one burst per [`PACE`].
    wanted: AtomicU64,
}

/// The pause of a throttled writer.
pub const PACE: Duration = Duration::from_millis(50);

impl Load {
    /// Starts writing `PREFIX/NUMBER` at full speed with `depth` requests in flight, until it is stopped or `count` were acknowledged.
    pub fn start(cluster: &Cluster, prefix: &str, depth: usize, count: u64) -> Load {
        Load::spawn(cluster, Access::default(), prefix, depth, count, u64::MAX)
    }

    /// Starts a writer that leaves CPU time for other tests. It runs at full speed during [`Load::wait_for_more`], and is throttled at
    /// other times unless `RAFTKV_AMOUNT=full` is set.
    pub fn paced(cluster: &Cluster, prefix: &str, depth: usize) -> Load {
        Load::paced_with(cluster, Access::default(), prefix, depth)
    }

    /// Like [`Load::paced`], with TLS or a login.
    pub fn paced_with(cluster: &Cluster, access: Access, prefix: &str, depth: usize) -> Load {
        Load::spawn(cluster, access, prefix, depth, u64::MAX, testkit::amount(0, u64::MAX))
    }

    fn spawn(cluster: &Cluster, access: Access, prefix: &str, depth: usize, count: u64, wanted: u64) -> Load {
        let endpoints = (0..cluster.size).map(|node| cluster.ports.client(node)).collect();
        let prefix = prefix.to_owned();
        let shared = Arc::new(Shared { wanted: wanted.into(), ..Shared::default() });
        let writer = Arc::clone(&shared);
        let thread = std::thread::spawn(move || write(endpoints, access, &prefix, depth, count, &writer));
        Load { _stop: StopOnFailure(Arc::clone(&shared)), shared, thread }
    }

    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Acquire)
    }

    /// Waits until `n` more writes are acknowledged, and returns the elapsed time.
    pub fn wait_for_more(&self, n: u64, limit: Duration) -> Duration {
        let (start, before) = (Instant::now(), self.acknowledged());
        self.shared.wanted.fetch_max(before + n, Ordering::Release);
        testkit::wait_for(limit, "acknowledged writes", || (self.acknowledged() >= before + n).then_some(()));
        start.elapsed()
    }

    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    pub fn finish(self) -> Ledger {
        self.shared.stop.store(true, Ordering::Release);
        self.thread.join().expect("the writer ends")
    }
}

fn write(endpoints: Vec<String>, access: Access, prefix: &str, depth: usize, count: u64, shared: &Shared) -> Ledger {
    let settings = Settings { timeout: Duration::from_secs(10), ..Settings::new(endpoints) };
    let mut pipeline = Pipeline::with_access(settings, access).expect("a client");
    let mut ledger = Ledger::default();
    let (mut next, mut acknowledged) = (0_u64, 0_u64);
    let mut next_burst = Instant::now();
    loop {
        let ending = shared.stop.load(Ordering::Acquire) || next >= count;
        let is_due = acknowledged < shared.wanted.load(Ordering::Acquire) || Instant::now() >= next_burst;
        if is_due {
            next_burst = Instant::now() + PACE;
        }
        while is_due && !ending && pipeline.pending() < depth && next < count {
            let (key, value) = (format!("{prefix}/{next:07}"), format!("value {next}"));
            let command = Command::Put { key: key.as_bytes(), value: value.as_bytes() };
            pipeline.submit(Submission::new(Token(next), Request::Write(command)));
            next += 1;
        }
        if pipeline.pending() == 0 {
            if ending {
                return ledger;
            }
            std::thread::park_timeout(PACE / 5);
        }
        let mut done = |completion: Completion<'_>| {
            let number = completion.token.0;
            let (key, value) = (format!("{prefix}/{number:07}"), format!("value {number}"));
            let list = match completion.result {
                Ok(_) => {
                    acknowledged += 1;
                    ledger.times.push(Instant::now());
                    &mut ledger.acknowledged
                }
                Err(error) if error.effect == Effect::None => &mut ledger.refused,
                Err(_) => &mut ledger.unknown,
            };
            assert!(list.insert(key, value).is_none(), "told twice about {number}");
        };
        pipeline.poll(Duration::from_millis(20), &mut done).expect("the client can wait");
        shared.acknowledged.store(acknowledged, Ordering::Release);
    }
}

/// Parses the output of `export --local`.
pub fn parse_export(text: &[u8]) -> BTreeMap<String, String> {
    let text = std::str::from_utf8(text).expect("the keys and values of these tests are text");
    let line = |line: &str| {
        let object: Value = serde_json::from_str(line).expect("one JSON object a line");
        let part = |name: &str| object[name].as_str().expect("text").to_owned();
        (part("key"), part("value"))
    };
    text.lines().map(line).collect()
}

impl Ledger {
    #[track_caller]
    pub fn assert_none_failed(&self) {
        assert!(self.refused.is_empty() && self.unknown.is_empty(), "{:?} {:?}", self.refused, self.unknown);
    }

    /// Asserts that all nodes have the same state, with every acknowledged write and no refused write.
    pub fn check(&self, cluster: &Cluster) {
        cluster.wait_caught_up();
        let first = cluster.local_export(0);
        let state = parse_export(&first);
        for (key, value) in &self.acknowledged {
            assert_eq!(state.get(key), Some(value), "an acknowledged write is lost: {key}");
        }
        for key in self.refused.keys() {
            assert!(!state.contains_key(key), "a write that was refused as not applied is there: {key}");
        }
        for node in 1..cluster.size {
            let other = cluster.local_export(node);
            // The remaining TTLs depend on when each node was exported.
            if other != first && parse_export(&other) != state {
                std::fs::write(cluster.dir.join("export-0"), &first).expect("a file");
                std::fs::write(cluster.dir.join(format!("export-{node}")), &other).expect("a file");
                panic!("nodes 0 and {node} differ; see export-* in {}", cluster.dir.display());
            }
        }
    }
}
