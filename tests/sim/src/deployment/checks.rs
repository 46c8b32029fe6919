//! The invariants that hold at every moment of a deployment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::exit;
use engine::limits::SOLE_FOUNDER_LISTENS_MS;
use engine::replica::{awaits_promotion, Stop};
use engine::time::Span;
use protocol::format::Hello;
use protocol::roster::Membership;
use protocol::{ClusterId, Incarnation, NodeId, Term};
use raftkv::enrol::Flags;

use super::{host_at, peer_address, World, HOSTS};
use crate::oracle::violated;

#[derive(Default)]
pub(super) struct Observed {
    /// The cluster that the deployer manages.
    pub(super) cluster: Option<ClusterId>,
    /// The clusters that `--force-new-cluster` has replaced.
    retired: BTreeSet<ClusterId>,
    /// The clusters that sole founders have formed because no member could reach them.
    pub(super) accidents: BTreeSet<ClusterId>,
    pub(super) disks: [DiskHistory; HOSTS],
    hosts_of_disks: BTreeMap<Incarnation, usize>,
    leaders: BTreeMap<(ClusterId, Term), usize>,
    /// The ids that member calls have returned, and those of the founders.
    ids: BTreeSet<(ClusterId, NodeId)>,
    /// The learners for which no promotion has been asked.
    pub(super) learners: BTreeSet<(ClusterId, NodeId)>,
    pub(super) promoted: BTreeSet<(ClusterId, NodeId)>,
    /// The membership that was checked last on each host.
    checked: [Arc<Membership>; HOSTS],
}

/// The history of a host's current disk.
#[derive(Clone, Copy, Default)]
pub(super) struct DiskHistory {
    /// The disk was started to join a cluster, or has been in one.
    has_intent: bool,
    /// The disk's accidental cluster was claimed, and the node has had the time to store that.
    pub(super) is_claimed: bool,
    claim_is_unsynced: bool,
    pub(super) is_rolled_back: bool,
}

impl World {
    pub(super) fn note_start(&mut self, host: usize, flags: &Flags) {
        let incarnation = self.process(host).replica.hello().incarnation;
        self.observed.hosts_of_disks.insert(incarnation, host);
        self.observed.disks[host].has_intent |= flags.is_existing;
        self.observed.disks[host].claim_is_unsynced = false;
    }

    /// Notes that a member of the deployer's cluster tells a host that it has formed another one by accident.
    pub(super) fn note_hello(&mut self, host: usize, hello: &Hello) {
        let is_accident = self.hosts[host].cluster().is_some_and(|cluster| self.observed.accidents.contains(&cluster));
        let claims = hello.initial_members.iter().any(|member| member.peer_address == peer_address(host));
        if is_accident && claims && Some(hello.cluster) == self.observed.cluster {
            self.observed.disks[host].claim_is_unsynced = true;
            self.sync_soon(host);
        }
    }

    pub(super) fn note_synced(&mut self, host: usize) {
        let disk = &mut self.observed.disks[host];
        disk.is_claimed |= disk.claim_is_unsynced;
    }

    /// Checks the state of a host's process after each batch of inputs.
    pub(super) fn observe(&mut self, host: usize) {
        let Some(cluster) = self.hosts[host].cluster() else { return };
        let raft = self.process(host).replica.raft().expect("it has a cluster");
        let leads = raft.is_leader().then(|| raft.term());
        let committed = raft.committed_configuration().clone();
        let observed = &self.observed;
        if observed.cluster != Some(cluster)
            && !observed.retired.contains(&cluster)
            && !observed.accidents.contains(&cluster)
        {
            self.check_new_cluster(host, cluster, &committed);
        }
        self.observed.disks[host].has_intent = true;
        let readiness = self.process(host).replica.published().ready();
        let has_given_way = readiness.is_err_and(|finding| finding.text.contains("second cluster"));
        if has_given_way && self.observed.cluster == Some(cluster) {
            violated("C-135, C-137: the deployer's own cluster never gives way", host as u32, "it serves no clients");
        }
        if let Some(term) = leads.filter(|term| *self.observed.leaders.entry((cluster, *term)).or_insert(host) != host)
        {
            violated("a term has one leader", host as u32, term);
        }
        if !Arc::ptr_eq(&committed, &self.observed.checked[host]) {
            self.check_members(host, cluster, &committed);
            self.observed.checked[host] = committed;
        }
    }

    pub(super) fn check_new_id(&mut self, host: usize, cluster: ClusterId, id: NodeId) {
        if !self.observed.ids.insert((cluster, id)) {
            violated("C-130: a new member gets a new id", host as u32, id);
        }
    }

    pub(super) fn check_serves(&self, host: usize) {
        let disk = self.observed.disks[host];
        if disk.is_claimed || disk.claim_is_unsynced {
            violated("C-135: a second cluster serves no more once it is claimed", host as u32, "it takes a write");
        }
    }

    pub(super) fn check_outdated(&mut self, host: usize, stop: &Stop) {
        if !std::mem::take(&mut self.observed.disks[host].is_rolled_back) {
            violated("C-136: only a stale directory is set aside", host as u32, &stop.text);
        }
        engine::mark!("deployment: a stale directory was set aside");
    }

    pub(super) fn check_removed(&self, host: usize, stop: &Stop) {
        if !self.is_being_removed(host) || stop.exit_code != exit::OK {
            violated("C-133: only a member that the deployer removes exits, and with 0", host as u32, &stop.text);
        }
    }

    /// Checks that the host was entitled to form this cluster.
    fn check_new_cluster(&mut self, host: usize, cluster: ClusterId, founders: &Membership) {
        let forces = self.hosts[host].flags.as_ref().is_some_and(|flags| flags.forces_new_cluster);
        if self.observed.cluster.is_none() || self.is_being_forced(host) {
            self.observed.retired.extend(self.observed.cluster.replace(cluster));
            self.observed.ids.extend(founders.members().map(|founder| (cluster, founder.id)));
            return self.adopt_cluster();
        }
        match self.observed.disks[host].has_intent {
            true if forces => violated("C-137: --force-new-cluster acts once", host as u32, "it has acted again"),
            true => violated("C-134: the data directory outranks the flags", host as u32, "it has formed a cluster"),
            false => {}
        }
        if let Some(member) = (0..HOSTS).find(|member| self.could_have_claimed(*member, host)) {
            violated("C-135: a sole founder listens before it forms", host as u32, format!("h{member} could reach it"));
        }
        self.observed.accidents.insert(cluster);
    }

    /// Whether `member` has been running and able to reach `host` for as long as a sole founder listens.
    fn could_have_claimed(&self, member: usize, host: usize) -> bool {
        let since = self.now().0.saturating_sub(Span::millis(SOLE_FOUNDER_LISTENS_MS + 500).0);
        let was_reachable = [member, host].iter().all(|end| self.network.cut_until[*end].0 < since);
        let has_run = self.hosts[member].process.as_ref().is_some_and(|process| process.started.0 < since);
        let lists_it = self.observed.checked[member].members().any(|it| it.peer_address == peer_address(host));
        was_reachable && has_run && lists_it && self.hosts[member].cluster() == self.observed.cluster
    }

    fn check_members(&mut self, host: usize, cluster: ClusterId, committed: &Membership) {
        let observed = &mut self.observed;
        for member in committed.members() {
            let owner = observed.hosts_of_disks[&member.incarnation];
            if owner != host_at(&member.peer_address) {
                violated("C-130: a member is the node at its peer URL", host as u32, format!("h{owner} is {member:?}"));
            }
        }
        let listed = committed.roster.listings.iter().map(|listing| listing.id);
        observed.learners.extend(listed.filter(|id| awaits_promotion(committed, *id)).map(|id| (cluster, id)));
        let has_own_vote =
            |id: &NodeId| observed.learners.contains(&(cluster, *id)) && !observed.promoted.contains(&(cluster, *id));
        if let Some(id) = committed.voters.iter().map(|voter| voter.id).find(has_own_vote) {
            violated("C-131: a learner stays one until it is promoted", host as u32, format!("node {id} votes"));
        }
    }
}
