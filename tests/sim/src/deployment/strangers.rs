//! The steps that replace the deployer's cluster, and the members that they leave behind.
//!
//! A *stranger* is a host that still has its data of a replaced cluster. It lists addresses that the present cluster
//! uses, and enough strangers even have a leader. They run during most later steps, and must do no harm.

use std::collections::BTreeMap;
use std::path::Path;

use base::time::{Span, Time};
use datadir::enrol::Flags;
use datadir::recover;
use datadir::restore::{self, NewNode, Source};
use engine::node::enrolment;
use etcd_format::RestoreArgs;
use protocol::configuration::Configuration;

use super::deployer::Step;
use super::peer_address;
use super::startup::dir;
use crate::world::World;

const BACKUPS: &str = "/backups";
/// The files that a backup is saved to and restored from. A host may have both.
const SAVED: &str = "/backups/saved.snap";
const BACKUP: &str = "/backups/state.snap";
/// Longer than the first minute of several founders, on any host's clock.
const FIRST_MINUTE: Span = Span::secs(70);

#[derive(Default)]
pub(super) struct Strangers {
    /// The flags of each stranger, and the token of its cluster.
    hosts: BTreeMap<u32, (Flags, u32)>,
    /// The token of the deployer's cluster.
    pub(super) token: u32,
    /// The voters that founded the deployer's cluster, unless it was restored or has had other voters since.
    founders: Vec<u32>,
    /// Until this time, a stranger with the same token may stop those founders (C-135). It is set once they all serve.
    founders_yield_until: Option<Time>,
    /// The hosts that get an empty disk and these flags later in the step.
    installations: BTreeMap<Time, (u32, Flags)>,
}

impl Strangers {
    pub(super) fn has(&self, host: u32) -> bool {
        self.hosts.contains_key(&host)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.hosts.is_empty()
    }

    pub(super) fn forget(&mut self, host: u32) {
        self.hosts.remove(&host);
    }

    pub(super) fn note_founders(&mut self, founders: Vec<u32>) {
        self.founders = founders;
        self.founders_yield_until = None;
    }
}

impl World {
    /// Starts most strangers for the next step, except those that are entitled to stop the cluster.
    pub(super) fn run_strangers(&mut self, membership: &Configuration) {
        let now = self.queue.now();
        let strangers = &mut self.deployer.strangers;
        let is_voter = |host: &u32| membership.voters.iter().any(|voter| voter.peer_address == peer_address(*host));
        if membership.voters.len() != strangers.founders.len() || !strangers.founders.iter().all(is_voter) {
            strangers.founders.clear();
        }
        let is_young = now < *strangers.founders_yield_until.get_or_insert(now + FIRST_MINUTE);
        let yields = strangers.founders.len() == 1 || is_young && !strangers.founders.is_empty();
        let own_token = strangers.token;
        for (host, (flags, token)) in strangers.hosts.clone() {
            let is_harmless = !yields || token != own_token;
            if is_harmless && self.random.chance(800) {
                base::mark!("deployment: a stranger ran");
                self.install(host, flags);
            } else {
                self.uninstall(host);
            }
        }
    }

    /// Stops all strangers, because an empty node is about to get flags that do not tell the clusters apart.
    pub(super) fn stop_strangers(&mut self) {
        for host in self.deployer.strangers.hosts.clone().into_keys() {
            self.uninstall(host);
        }
    }

    /// Stops the strangers that are entitled to stop a sole founder (C-135), because one is about to come back.
    pub(super) fn stop_strangers_with_own_token(&mut self) {
        let own_token = self.deployer.strangers.token;
        for (host, (_, token)) in self.deployer.strangers.hosts.clone() {
            if token == own_token {
                self.uninstall(host);
            }
        }
    }

    pub(super) fn install_if_due(&mut self) {
        let now = self.queue.now();
        if let Some(due) = self.deployer.strangers.installations.first_entry().filter(|first| *first.key() <= now) {
            let (host, flags) = due.remove();
            self.clear_host(host);
            self.install(host, flags);
        }
    }

    /// Makes strangers of all members, and wants `successors` instead.
    pub(super) fn retire_members(&mut self, successors: &[u32]) {
        let wanted = successors.iter().map(|host| (*host, false)).collect();
        let strangers = &mut self.deployer.strangers;
        for host in std::mem::replace(&mut self.deployer.wanted, wanted).into_keys() {
            let flags = self.nodes[host as usize].flags.clone().expect("a member has flags");
            strangers.hosts.insert(host, (flags, strangers.token));
        }
        strangers.note_founders(Vec::new());
    }

    /// Founds an empty cluster on some of the members' hosts. With a new token, that is done one host at a time, while
    /// the old cluster runs on the others.
    pub(super) fn rebuild(&mut self, members: &[u32]) -> Step {
        let mut founders = Vec::from_iter((0..self.random.pick(&[1, 3, 8])).map(|_| self.random.pick(members)));
        founders.sort();
        founders.dedup();
        self.retire_members(&founders);
        self.observed.retire_cluster();
        self.deployer.kept = 0;
        let has_new_token = self.random.chance(600);
        if has_new_token {
            base::mark!("deployment: a cluster was rebuilt host by host");
            self.deployer.strangers.token += 1;
        } else {
            self.stop_strangers();
        }
        for (position, host) in (0..).zip(&founders) {
            let delay = if has_new_token { Span::secs(3) } else { Span::millis(1) };
            self.install_later(delay.times(position), *host, self.flags(*host));
        }
        self.deployer.strangers.note_founders(founders);
        Step::Settle
    }

    /// Restores a backup of `source` on the hosts of all members but one, which is started empty and alone.
    pub(super) fn restore_some(&mut self, source: u32, members: &[u32]) -> Step {
        let copy = self.nodes[source as usize].disk.duplicate();
        let files = base::disk::Disk::virtual_(copy.clone());
        files.create_dir(Path::new(BACKUPS)).expect("the disk works");
        recover::save_on(&files, dir(), Path::new(SAVED), None, self.random.next()).expect("a member has data");
        let backup = copy.contents(Path::new(SAVED)).expect("it was saved");

        self.retire_members(members);
        self.observed.retire_cluster();
        self.stop_strangers();
        let skipped = self.random.pick(members);
        members.iter().filter(|host| **host != skipped).for_each(|host| self.restore_host(*host, &backup));
        let alone = Flags { initial_cluster: vec![peer_address(skipped)], ..self.flags(skipped) };
        self.install_later(Span::secs(2), skipped, alone);
        self.deployer.faults_until += Span::secs(8);
        base::mark!("deployment: a restore was skipped");
        Step::Restore { skipped, backup }
    }

    /// Restores the backup on an empty disk, for a cluster of the wanted members, and starts the host.
    pub(super) fn restore_host(&mut self, host: u32, backup: &[u8]) {
        self.clear_host(host);
        let flags = self.flags(host);
        let members = enrolment::founders(flags.initial_cluster.clone());
        let id = members.iter().find(|member| member.peer_address == flags.own).expect("it is wanted").id;
        let files = self.nodes[host as usize].files();
        files.create_dir(Path::new(BACKUPS)).expect("the disk works");
        files.create(Path::new(BACKUP)).and_then(|file| file.write_at(0, backup)).expect("the disk works");
        let node = NewNode { id, data: dir().to_owned(), members };
        let random = [self.random.next(), self.random.next()];
        let source = Source::File(BACKUP.into());
        restore::restore_on(&files, source, &node, RestoreArgs::default(), None, random, &|_| Ok(()))
            .expect("the backup is whole");
        self.install(host, flags);
    }

    fn install_later(&mut self, delay: Span, host: u32, flags: Flags) {
        let due = self.queue.now() + delay;
        self.deployer.strangers.installations.insert(due, (host, flags));
        self.deployer.faults_until = self.deployer.faults_until.max(due + Span::secs(2));
    }
}
