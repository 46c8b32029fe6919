//! Writes and removes groups of keys in bulk, and reads a node's memory ledger.

use std::ops::Range;
use std::time::Duration;

use client::internal::ScanOptions;
use client::{Client, Error, Reason};
use protocol::command::Operation;
use protocol::transaction::{Action, Step, TransactionBuilder, Ttl};

use crate::harness::Cluster;

/// A request that takes longer than this counts as waiting for ever.
pub const TIMEOUT: Duration = Duration::from_secs(180);
const WRITERS: u64 = 4;
const TRANSACTION_BYTES: usize = 256 << 10;
const TRANSACTION_KEYS: usize = 2_000;

/// Numbered keys with a common prefix. Not all of them need exist.
#[derive(Clone, Debug)]
pub struct Group {
    pub name: u64,
    pub numbers: Range<u64>,
}

pub fn client(cluster: &Cluster) -> Client {
    cluster.client(TIMEOUT)
}

/// Returns the sum of these parts of a node's memory ledger.
pub fn ledger(cluster: &Cluster, node: usize, parts: &[&str]) -> u64 {
    let counters = client(cluster).status_of(&cluster.ports.client(node)).expect("the node answers").counters;
    let bytes = |part| counters.iter().find(|(name, _)| *name == format!("memory_{part}_bytes")).expect("a part").1;
    parts.iter().map(bytes).sum()
}

impl Group {
    fn key(&self, number: u64) -> Vec<u8> {
        format!("key{:04}/{number:07}", self.name).into_bytes()
    }

    /// Writes the keys until the store is full. Returns whether all were written.
    pub fn write(&self, cluster: &Cluster, value_bytes: usize, ttl: Ttl) -> bool {
        let value = vec![b'v'; value_bytes];
        let per_transaction = (TRANSACTION_BYTES / (value_bytes + 1)).clamp(1, TRANSACTION_KEYS);
        self.in_parallel(cluster, per_transaction, |builder, _, key| {
            builder.then(Step::change(Operation::Update { key, value: &value }).with_ttl(ttl))
        })
    }

    /// Removes nine keys in ten.
    pub fn thin_out(&self, cluster: &Cluster) {
        let is_done = self.in_parallel(cluster, TRANSACTION_KEYS, |builder, number, _| {
            // Removing a single key would fail if that key is missing.
            let (from, to) = (self.key(number + 1), self.key(number + 10));
            number % 10 != 0 || builder.then(Step::new(Action::RemoveRange { from: &from, to: &to }))
        });
        assert!(is_done, "removals are never refused");
    }

    /// Removes the keys by their range, in as few parts as the cluster allows.
    pub fn remove(&self, client: &mut Client) {
        let Range { start, end } = self.numbers;
        let (from, to) = (self.key(start), self.key(end));
        let mut builder = TransactionBuilder::default();
        builder.then(Step::new(Action::RemoveRange { from: &from, to: &to }));
        match client.transaction(builder.transaction()) {
            Err(Error { reason: Reason::RemovalTooLarge, .. }) => {
                let middle = start.midpoint(end);
                Group { numbers: start..middle, ..*self }.remove(client);
                Group { numbers: middle..end, ..*self }.remove(client);
            }
            result => drop(result.expect("a range can be removed")),
        }
    }

    pub fn count(&self, client: &mut Client) -> u64 {
        let (from, to) = (self.key(self.numbers.start), self.key(self.numbers.end));
        client.count(&ScanOptions { from, to, ..ScanOptions::default() }).expect("keys can be counted").0
    }

    /// Sends a step for each key, from several clients. Returns false if the store was full.
    fn in_parallel(
        &self,
        cluster: &Cluster,
        per_transaction: usize,
        add_step: impl Fn(&mut TransactionBuilder, u64, &[u8]) -> bool + Sync,
    ) -> bool {
        let send = |client: &mut Client, first: u64| {
            let mut builder = TransactionBuilder::default();
            let mut numbers = (first..self.numbers.end).take(per_transaction);
            assert!(numbers.all(|number| add_step(&mut builder, number, &self.key(number))));
            match client.transaction(builder.transaction()) {
                Err(Error { reason: Reason::NoSpace, .. }) => false,
                result => result.map(|_| true).expect("only a full store refuses a write"),
            }
        };
        let write = |writer: u64| {
            let mut client = client(cluster);
            let firsts = self.numbers.clone().step_by(per_transaction);
            firsts.skip(writer as usize).step_by(WRITERS as usize).all(|first| send(&mut client, first))
        };
        std::thread::scope(|scope| {
            let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(writer))).collect();
            writers.into_iter().all(|writer| writer.join().expect("the writer has finished"))
        })
    }
}
