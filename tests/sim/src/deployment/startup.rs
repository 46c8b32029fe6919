//! The server's work on its data directory under etcd's flags: at a start, while it runs, and at an exit.

use std::path::Path;

use base::exit::StartError;
use base::time::Span;
use datadir::data_directory::{DataDirectory, FormerIdentity};
use datadir::enrol::{self, ClusterPlace};
use datadir::recover::Epochs;
use engine::node::enrolment;
use engine::node::startup::Storage;
use engine::replica::{Enrolment, Mark, Settings, Stop};
use protocol::format::ClusterIdentity;
use protocol::roster::Description;
use storage::space::Space;
use storage::wal::Options;

use super::peer_url;
use crate::node::{DATA, Node, open_with_reserves, unopened};
use crate::oracle::violated;
use crate::world::World;

pub(super) fn dir() -> &'static Path {
    Path::new(DATA)
}

impl Node {
    /// Decides who the starting node is, if it has flags.
    pub fn enrol(&mut self) -> Result<Option<ClusterPlace>, StartError> {
        let Some(flags) = &self.flags else { return Ok(None) };
        let close = |_: &Epochs| unreachable!("a deployment has no witness");
        enrol::prepare(&self.files(), dir(), flags, &mut || Ok(self.random.next()), &close).map(Some)
    }

    /// Opens the node's files, and sets them aside if they are damaged and another node may have a copy.
    pub fn open_enrolled(
        &mut self,
        place: &ClusterPlace,
        space: &Space,
        options: Options,
    ) -> Result<Storage, StartError> {
        let options = Options { node: place.id, may_renumber: true, ..options };
        let files = self.files();
        let directory = DataDirectory::new(&files, dir());
        let mut former = directory.finish_setting_aside()?;
        let opened = match open_with_reserves(space, options.clone()) {
            Err(error) if error.is_loss() && place.has_others => {
                former = Some(directory.set_aside(&error.to_string())?);
                open_with_reserves(space, options)
            }
            opened => opened,
        };
        self.former = former.map(|former| (former.cluster, former.incarnation));
        opened.map_err(unopened)
    }

    /// Adapts the settings to the node's place. `beginning` is the provisional identity of a forced or restored
    /// cluster.
    pub fn enrolled_settings(
        &self,
        settings: Settings,
        place: &ClusterPlace,
        beginning: Option<ClusterIdentity>,
    ) -> Settings {
        let formation = match beginning {
            Some(beginning) if beginning.members.len() > 1 => beginning,
            Some(beginning) => datadir::restore::formation(dir(), &place.members, &beginning).expect("it is alone"),
            None => ClusterIdentity { cluster: settings.cluster_if_formed, members: place.members.clone() },
        };
        Settings {
            id: place.id,
            initial_members: formation.members,
            cluster_if_formed: formation.cluster,
            joins: place.joins,
            replace_lost_after: Some(Span::secs(5)),
            // All members advertise the same client URL, as those of k0s do.
            description: Description {
                name: format!("h{}", self.id),
                peer_urls: vec![peer_url(self.id)],
                client_urls: vec!["https://127.0.0.1:2379".to_owned()],
            },
            enrolment: Some(place.record.clone()),
            initial_flags: place.flags.clone(),
            ..settings
        }
    }

    /// Writes the record that waits for the bulk worker, if there is one. Returns false if the disk fails.
    pub fn store_record(&mut self) -> bool {
        let files = self.files();
        let unstored = &mut self.process.as_mut().expect("it runs").bulk.unstored;
        if unstored.as_ref().is_some_and(|record| enrolment::write(&files, dir(), record).is_err()) {
            return false;
        }
        *unstored = None;
        self.history.is_claimed |= self.history.is_claim_unstored;
        true
    }

    /// Removes the files that were set aside, once the node votes again (C-34).
    pub fn forget_damaged_files(&mut self) {
        if self.flags.is_some() && self.running().replica.is_committed_voter() && self.former.take().is_some() {
            DataDirectory::new(&self.files(), dir()).forget_damaged();
        }
    }
}

impl World {
    /// Ends the process at its own request, as the server does.
    pub fn exit_deployed(&mut self, host: u32, stop: &Stop, record: Option<&Enrolment>) {
        let node = &self.nodes[host as usize];
        let files = node.files();
        let may_fail = node.disk_is_full || node.disk_fails;
        let stored: Result<(), StartError> = match stop.mark {
            Some(Mark::Enrolled) => {
                base::mark!("deployment: a node was told its id");
                enrolment::write(&files, dir(), record.expect("the record has changed")).map_err(Into::into)
            }
            // The deployer gives up the writes that the copy has acknowledged, as the message says.
            Some(Mark::Stale) if self.runs_on_live_copy(host) => {
                base::mark!("deployment: a copy of a sole voter was given up");
                return self.replace_directory(host);
            }
            Some(Mark::Stale) if self.is_outgrown(host) => {
                self.uninstall(host);
                return;
            }
            Some(Mark::Replaced) => {
                self.check_not_outgrown(host);
                self.check_outdated(host, stop);
                let own = node.running().replica.hello();
                let former = FormerIdentity { cluster: own.cluster, incarnation: own.incarnation };
                DataDirectory::new(&files, dir()).mark_damaged(former, &stop.text).map_err(Into::into)
            }
            Some(Mark::Removed) => {
                self.check_removed(host, stop);
                self.nodes[host as usize].flags = None;
                self.nodes[host as usize].history.has_left = true;
                Ok(())
            }
            _ => violated("C-136: a node repairs itself, and does not give up", host, &stop.text),
        };
        // After a failure, the next process learns the same from its peers.
        if let Some(error) = stored.err().filter(|_| !may_fail) {
            violated("a healthy disk takes what it is given", host, error.text);
        }
        self.crash(host, false, Span::millis(5));
    }
}
