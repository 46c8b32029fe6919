//! Passes snapshot work from the replica to the bulk worker.

use std::io;
use std::net::SocketAddr;

use diagnostics::EventKind;
use engine::kv::Retired;
use engine::metrics::Counter;
use engine::node::snapshot_fetcher::Wanted;
use engine::replica::{FetchSnapshot, Input};
use engine::time::Time;
use log::info;
use protocol::NodeId;

use super::RaftLoop;
use crate::runtime::bulk_worker::{Fetch, Job};
use crate::runtime::names::{LookUp, Purpose};

impl RaftLoop {
    /// Reports that a fetched snapshot was installed, and has the bulk worker free the state that it has replaced.
    pub(super) fn installed(&mut self, retired: Retired) {
        self.recorder.count(Counter::SnapshotsInstalled);
        let applied = self.replica.published().applied();
        info!("installed a snapshot from another node; the state is now at index {applied}");
        let text = format!("node {} installed a snapshot at index {applied}", self.process.config.id);
        self.process.events.add(EventKind::Snapshot, text);
        self.links.jobs.batch().push(Job::Free(retired));
    }

    /// Hands the connections of members that want a snapshot to the bulk worker.
    pub(super) fn hand_over_fetchers(&mut self) {
        let jobs = self.links.jobs.batch();
        jobs.extend(self.peers.take_fetchers().map(|fetcher| Job::Serve(Box::new(fetcher))));
    }

    /// Continues a fetch after the sender's name was resolved.
    pub(super) fn resolved(&mut self, now: Time, node: NodeId, address: io::Result<SocketAddr>) {
        let Some(wanted) = self.fetch.take_if(|wanted| wanted.from == node) else { return };
        match address {
            Ok(address) => self.fetch_from(&wanted, address),
            Err(error) => {
                let why = format!("cannot resolve the address of node {node}: {error}");
                self.replica.step(now, Input::SnapshotFetched(Err(why)));
            }
        }
    }

    pub(super) fn fetch(&mut self, wanted: FetchSnapshot) {
        match wanted.address.parse() {
            Ok(address) => self.fetch_from(&wanted, address),
            Err(_) => {
                let (purpose, address) = (Purpose::Snapshot(wanted.from), wanted.address.clone());
                self.links.names.batch().push(LookUp { purpose, address, again: self.has_fetch_failed });
                self.fetch = Some(wanted);
            }
        }
    }

    fn fetch_from(&mut self, wanted: &FetchSnapshot, address: SocketAddr) {
        let wanted = Wanted::new(wanted, self.replica.hello());
        self.links.jobs.batch().push(Job::Fetch(Box::new(Fetch { wanted, address })));
    }
}
