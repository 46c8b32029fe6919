//! Passes snapshot work from the replica to the bulk worker.

use base::metrics::Counter;
use base::time::Time;
use diagnostics::EventKind;
use engine::node::dial::Dial;
use engine::node::snapshot_fetcher::Wanted;
use engine::replica::{FetchSnapshot, Input};
use kv::Retired;
use log::info;
use protocol::NodeId;

use super::RaftLoop;
use crate::runtime::bulk_worker::{Fetch, Job};
use crate::runtime::diagnostics::{answer, is_query};
use crate::runtime::names::{Answer, LookUp, Purpose};

/// The address from which snapshots are fetched. After a failure, the next fetch tries the sender's next address
/// (C-176).
#[derive(Default)]
pub(super) struct Source {
    /// Only its order of addresses is used, because Raft decides when to fetch.
    dial: Option<Dial>,
    /// A fetch that waits for the sender's name to be resolved.
    unresolved: Option<FetchSnapshot>,
}

impl Source {
    pub(super) fn ended(&mut self, now: Time, has_succeeded: bool) {
        match &mut self.dial {
            Some(dial) if has_succeeded => dial.succeeded(),
            Some(dial) => dial.failed(now),
            None => {}
        }
    }
}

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

    /// Hands the connections of members that want a snapshot to the bulk worker. Those that ask for reports bypass it,
    /// because it waits for the disk whose stall they are to show (C-176).
    pub(super) fn hand_over_fetchers(&mut self) {
        for fetcher in self.peers.take_fetchers() {
            if is_query(&fetcher.socket) {
                answer(&self.links.diagnostics, fetcher.node, fetcher.socket);
            } else {
                self.links.jobs.batch().push(Job::Serve(Box::new(fetcher)));
            }
        }
    }

    /// Continues a fetch after the sender's name was resolved.
    pub(super) fn resolved(&mut self, now: Time, node: NodeId, address: &str, answer: Answer) {
        let Some(wanted) = self.fetch.unresolved.take_if(|wanted| wanted.from == node) else { return };
        let dial = self.fetch.dial.as_mut().expect("it has chosen the name");
        match answer {
            Ok(found) => {
                dial.resolved(now, address, found);
                self.fetch(now, wanted);
            }
            Err(error) => {
                dial.failed(now);
                let why = format!("cannot resolve the address of node {node}: {error}");
                self.replica.step(now, Input::SnapshotFetched(Err(why)));
            }
        }
    }

    pub(super) fn fetch(&mut self, now: Time, wanted: FetchSnapshot) {
        let addresses = self.peers.addresses_at(&wanted.address);
        let dial = self.fetch.dial.get_or_insert_with(|| Dial::new(now, addresses.clone(), false, 0));
        dial.set_addresses(addresses);
        let attempt = dial.start();
        match attempt.address.parse() {
            Ok(address) => {
                let tls_address = self.process.dials_with_tls(dial.address()).then(|| dial.address().to_owned());
                let wanted = Wanted::new(&wanted, self.replica.hello());
                self.links.jobs.batch().push(Job::Fetch(Box::new(Fetch { wanted, address, tls_address })));
            }
            Err(_) => {
                self.links.names.batch().push(LookUp { purpose: Purpose::Snapshot(wanted.from), attempt });
                self.fetch.unresolved = Some(wanted);
            }
        }
    }
}
