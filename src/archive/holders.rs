//! Asks every node to keep the log that the archive lacks, so that the follower can go on at any of them (C-190).
//!
//! Each node has a thread of its own, because neither a node nor a location that hangs may delay the other requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use protocol::log_fetch::LogFetch;

use crate::Error;
use crate::cluster::{Cluster as _, Remote, probe};
use crate::follower::Archiver;

/// The time between two requests. A node keeps the writes of this time for longer than it has to.
const RENEWAL: Duration = Duration::from_millis(500);
/// The pause after a node has denied access, which it logs each time.
const DENIED_PAUSE: Duration = Duration::from_secs(60);

pub(crate) struct Holders {
    archiver: Arc<Archiver>,
    cluster: Remote,
    threads: BTreeMap<String, JoinHandle<()>>,
}

impl Holders {
    pub(crate) fn new(archiver: Arc<Archiver>, cluster: Remote) -> Holders {
        Holders { archiver, cluster, threads: BTreeMap::new() }
    }

    /// Starts a thread for each node that has none. A thread ends when its node is no longer listed.
    pub(crate) fn start_missing(&mut self) {
        self.threads.retain(|_, thread| !thread.is_finished());
        let nodes = self.archiver.progress().nodes.clone();
        for address in nodes {
            self.threads.entry(address).or_insert_with_key(|address| {
                let mut holder =
                    Holder { archiver: self.archiver.clone(), cluster: self.cluster.clone(), address: address.clone() };
                std::thread::spawn(move || holder.run())
            });
        }
    }
}

struct Holder {
    archiver: Arc<Archiver>,
    cluster: Remote,
    address: String,
}

impl Holder {
    /// Failures are not reported, because they cost nothing while the follower has a node.
    fn run(&mut self) {
        while self.is_listed() {
            let is_denied = matches!(self.renew_while_listed(), Err(Error::Denied(_)));
            std::thread::sleep(if is_denied { DENIED_PAUSE } else { RENEWAL });
        }
    }

    fn renew_while_listed(&mut self) -> Result<(), Error> {
        let mut node = self.cluster.connect(&self.address)?;
        // The address of a former member may now belong to another cluster.
        let cluster = probe(&mut *node, LogFetch::END)?.cluster;
        while self.is_listed() && self.archiver.progress().cluster == cluster {
            node.fetch(self.archiver.hold(self.cluster.now_ms()))?;
            std::thread::sleep(RENEWAL);
        }
        Ok(())
    }

    fn is_listed(&self) -> bool {
        self.archiver.progress().nodes.contains(&self.address)
    }
}
