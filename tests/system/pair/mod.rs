//! Two voters and a witness, whose bucket is in this process.

mod checks;
mod closing;
mod commands;
mod copies;
mod failover;
mod recovery;
mod reports;
mod setting;
mod stops;

use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use client::{Client, Settings};
use serde_json::Value;
use support::bucket::FakeStore;

use crate::harness::{Cluster, LONG, Setup, succeeded, wait_until};

pub const BUCKET: &str = "example";
pub const LOCATION: &str = "s3://example/pair";

/// Two founders, and perhaps further nodes. Each has a key of its own, so that the store can fail for one alone.
pub struct Pair {
    pub cluster: Cluster,
    pub store: FakeStore,
}

/// The id of a node's key.
pub fn key_of(node: usize) -> String {
    format!("test-{node}")
}

/// Returns the contents of a file of credentials.
pub fn credentials(key: &str) -> String {
    format!("[default]\naws_access_key_id = {key}\naws_secret_access_key = secret-of-{key}\n")
}

/// Whether the node at `address` reports two voters that could each go on alone.
pub fn fails_over(address: &str) -> bool {
    let settings = Settings { timeout: Duration::from_secs(5), ..Settings::new(vec![address.to_owned()]) };
    let Ok(report) = Client::new(settings).expect("a client").diagnostics(address, "witness?do=look") else {
        return false;
    };
    let report: Value = report.parse().expect("it is JSON");
    let ready = report["nodes"].as_object().into_iter().flatten().filter(|(_, node)| node["can_take_over"] == true);
    ready.count() == 2 && report["is_settled"] == true
}

impl Pair {
    /// Prepares two founders with these further flags, and the keys of all nodes.
    pub fn prepare(name: &str, size: usize, flags: &[&str], store: FakeStore) -> Pair {
        let mut cluster = Cluster::prepare(name, size, Setup::default());
        cluster.founders = 2;
        let file = format!("--witness-credentials={}", cluster.dir.join("key-{id}").display());
        cluster.set_flags(&[&[file.as_str()], flags].concat());
        let pair = Pair { cluster, store };
        (0..size).for_each(|node| pair.give_key(node, &key_of(node)));
        pair
    }

    /// Starts the two founders without a witness, and with these further flags.
    pub fn without_witness(name: &str, size: usize, flags: &[&str]) -> Pair {
        let mut pair = Pair::prepare(name, size, flags, FakeStore::start(BUCKET));
        (0..2).for_each(|node| pair.start_node(node));
        pair.wait_for_leader();
        pair
    }

    /// Starts two nodes that fail over.
    pub fn start(name: &str) -> Pair {
        Pair::without_witness(name, 2, &[]).with_witness()
    }

    pub fn with_witness(self) -> Pair {
        succeeded(&self.set(LOCATION));
        self.wait_until_armed();
        self
    }

    pub fn key_file(&self, node: usize) -> PathBuf {
        self.dir.join(format!("key-{node}"))
    }

    pub fn give_key(&self, node: usize, key: &str) {
        std::fs::write(self.key_file(node), credentials(key)).expect("a file for the key");
    }

    /// Runs `witness set`.
    pub fn set(&self, location: &str) -> Output {
        self.set_with(location, &[])
    }

    pub fn set_with(&self, location: &str, flags: &[&str]) -> Output {
        let endpoint = format!("--s3-endpoint={}", self.store.endpoint());
        self.cli(&[&["witness", "set", location, &endpoint, "--region=us-east-1", "--timeout=30s"], flags].concat())
    }

    /// Waits until either node could go on alone.
    pub fn wait_until_armed(&self) {
        wait_until(LONG, "the pair fails over", || (0..self.size).any(|node| fails_over(&self.ports.client(node))));
    }

    /// Runs `witness claim` at one node.
    pub fn claim(&self, node: usize) -> Output {
        self.cli_at(&self.ports.client(node), &["witness", "claim"])
    }

    /// The names of the tickets in the bucket.
    pub fn tickets(&self) -> Vec<String> {
        self.store.objects().into_keys().filter(|name| name.contains("/ticket-")).collect()
    }
}

impl Deref for Pair {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Pair {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}
