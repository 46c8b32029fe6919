//! The invariants that hold at every moment of a deployment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::exit;
use base::time::{Span, Time};
use engine::limits::SOLE_FOUNDER_LISTENS_MS;
use engine::replica::{Stop, awaits_promotion};
use protocol::configuration::Configuration;
use protocol::format::{Hello, Member};
use protocol::{ClusterId, Incarnation, NodeId, Term};

use super::{host_at, peer_address};
use crate::node::Node;
use crate::oracle::violated;
use crate::world::World;

#[derive(Default)]
pub struct Observed {
    /// The cluster that the deployer manages.
    pub(super) cluster: Option<ClusterId>,
    /// The clusters that the deployer has replaced.
    retired: BTreeSet<ClusterId>,
    /// The clusters that sole founders have formed because no member could reach them.
    pub(super) accidents: BTreeSet<ClusterId>,
    hosts_of_disks: BTreeMap<Incarnation, u32>,
    leaders: BTreeMap<(ClusterId, Term), u32>,
    /// The ids that member calls have returned, and those of the founders.
    ids: BTreeSet<(ClusterId, NodeId)>,
    /// The learners for which no promotion has been asked.
    pub(super) learners: BTreeSet<(ClusterId, NodeId)>,
    pub(super) promoted: BTreeSet<(ClusterId, NodeId)>,
    /// The membership that was checked last on each host.
    checked: BTreeMap<u32, Arc<Configuration>>,
}

/// The history of a host's current disk.
#[derive(Clone, Copy, Default)]
pub struct DiskHistory {
    /// The disk was started to join a cluster, or has been in one.
    has_intent: bool,
    /// The disk's accidental cluster was claimed, and the node has had the time to store that.
    pub(super) is_claimed: bool,
    pub(super) is_claim_unstored: bool,
    /// The id of a disk that was rolled back, until a process starts with another one.
    pub(super) rolled_back: Option<Incarnation>,
    /// The program has exited because it was removed.
    pub(super) has_left: bool,
}

impl Observed {
    /// Notes that the deployer gives its cluster up. The next one that is formed takes its place.
    pub(super) fn retire_cluster(&mut self) {
        self.retired.extend(self.cluster.take());
    }
}

impl Node {
    /// Whether the node tells its deployer that the next member may be stopped.
    pub(super) fn reports_ready(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.replica.published().ready().is_ok())
    }

    /// The cluster of the running process, once that is durable.
    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.raft().map(|_| self.running().replica.published().cluster())
    }
}

impl World {
    pub fn note_deployed_start(&mut self, host: u32) {
        let node = &mut self.nodes[host as usize];
        let incarnation = node.incarnation().expect("it runs");
        self.observed.hosts_of_disks.insert(incarnation, host);
        // A process may have stored its cluster and died before it knew that. Later flags did not form that cluster.
        node.history.has_intent |= !node.has_cluster() && node.flags.as_ref().is_some_and(|flags| flags.is_existing);
        node.history.is_claim_unstored = false;
        if node.history.rolled_back.take_if(|stale| *stale != incarnation).is_some() {
            base::mark!("deployment: a stale directory was set aside");
        }
    }

    pub fn note_interrupted_start(&self, host: u32) {
        let files = self.nodes[host as usize].disk.files();
        if files.iter().any(|(path, _)| path.ends_with("FORCING") || path.ends_with("FORCED")) {
            base::mark!("deployment: a forced swap was interrupted");
        }
    }

    /// Notes if a member of the deployer's cluster tells a host that it has formed another one by accident.
    pub fn note_claim(&mut self, host: u32, hello: &Hello) {
        if Some(hello.cluster) != self.observed.cluster {
            return;
        }
        let node = &mut self.nodes[host as usize];
        let is_accident = node.cluster().is_some_and(|cluster| self.observed.accidents.contains(&cluster));
        let claims = hello.initial_members.iter().any(|member| member.peer_address == peer_address(host));
        if is_accident && claims {
            node.history.is_claim_unstored = true;
            // The worker's next iteration is the node's chance to store the claim, whether or not it takes it.
            self.wake_bulk(host, self.queue.now());
        }
    }

    /// Checks the state of a host's process after each batch of inputs.
    pub fn check_deployed(&mut self, host: u32) {
        let Some(cluster) = self.nodes[host as usize].cluster() else { return };
        let raft = self.nodes[host as usize].raft().expect("it has a cluster");
        // A rolled-back sole voter elects itself in whichever term follows its own.
        let leads = (raft.is_leader() && !self.runs_on_live_copy(host) && !self.is_forked()).then(|| raft.term());
        let committed = raft.committed_configuration().clone();
        let observed = &self.observed;
        if observed.cluster != Some(cluster)
            && !observed.retired.contains(&cluster)
            && !observed.accidents.contains(&cluster)
        {
            self.check_new_cluster(host, cluster, &committed);
        }
        if self.observed.retired.contains(&cluster) && !self.deployer.strangers.has(host) {
            violated("C-138: a node joins only the cluster that its flags name", host, "it is in a retired one");
        }
        self.check_vote(host, &committed);
        self.check_history_kept(host);
        self.nodes[host as usize].history.has_intent = true;
        let has_given_way = self.process(host).replica.published().is_second_cluster();
        if has_given_way && self.observed.cluster == Some(cluster) {
            violated("C-135, C-137: the deployer's own cluster never gives way", host, "it serves no clients");
        }
        if let Some(term) = leads.filter(|term| *self.observed.leaders.entry((cluster, *term)).or_insert(host) != host)
        {
            violated("a term has one leader", host, term);
        }
        if !self.observed.checked.get(&host).is_some_and(|checked| Arc::ptr_eq(&committed, checked)) {
            self.check_members(host, cluster, &committed);
            self.observed.checked.insert(host, committed);
        }
    }

    pub(super) fn check_new_id(&mut self, host: u32, cluster: ClusterId, id: NodeId) {
        if !self.observed.ids.insert((cluster, id)) {
            violated("C-130: a new member gets a new id", host, id);
        }
    }

    pub(super) fn check_serves(&self, host: u32) {
        let disk = self.nodes[host as usize].history;
        if disk.is_claimed || disk.is_claim_unstored {
            violated("C-135: a second cluster serves no more once it is claimed", host, "it takes a write");
        }
    }

    pub(super) fn check_outdated(&self, host: u32, stop: &Stop) {
        if self.nodes[host as usize].history.rolled_back.is_none() {
            violated("C-136: only a stale directory is set aside", host, &stop.text);
        }
    }

    pub(super) fn check_removed(&self, host: u32, stop: &Stop) {
        if !self.is_being_removed(host) || stop.exit_code != exit::OK {
            violated("C-133: only a member that the deployer removes exits, and with 0", host, &stop.text);
        }
    }

    /// Checks that a node that is meant to vote reports ready only once its vote is committed.
    fn check_vote(&self, host: u32, committed: &Configuration) {
        let node = &self.nodes[host as usize];
        let is_own = |member: &Member| Some(member.incarnation) == node.incarnation();
        let stays_learner = committed.members().any(|member| is_own(member) && awaits_promotion(committed, member.id));
        let is_wanted = node.cluster() == self.observed.cluster && self.deployer.wanted.contains_key(&host);
        if is_wanted && !stays_learner && !committed.voters.iter().any(is_own) && node.reports_ready() {
            violated("C-32: a member that reports ready votes", host, format!("{committed:?}"));
        }
    }

    /// Checks that the host was entitled to form this cluster.
    fn check_new_cluster(&mut self, host: u32, cluster: ClusterId, founders: &Configuration) {
        if self.is_skipped_by_restore(host) {
            if let Some(founder) = self.deployer.wanted.keys().find(|it| **it != host && self.could_reach(**it, host)) {
                violated(
                    "C-135: a sole founder leaves restored ones their cluster",
                    host,
                    format!("h{founder} dials it"),
                );
            }
            self.observed.accidents.insert(cluster);
            return;
        }
        let forces = self.nodes[host as usize].flags.as_ref().is_some_and(|flags| flags.forces_new_cluster);
        if self.observed.cluster.is_none() || self.is_being_forced(host) {
            self.observed.retired.extend(self.observed.cluster.replace(cluster));
            self.observed.ids.extend(founders.members().map(|founder| (cluster, founder.id)));
            return self.adopt_cluster();
        }
        match self.nodes[host as usize].history.has_intent {
            true if forces => violated("C-137: --force-new-cluster acts once", host, "it has acted again"),
            true => violated("C-134: the data directory outranks the flags", host, "it has formed a cluster"),
            false => {}
        }
        if let Some(member) = (0..self.profile.nodes).find(|member| self.could_have_claimed(*member, host)) {
            violated("C-135: a sole founder listens before it forms", host, format!("h{member} could reach it"));
        }
        self.observed.accidents.insert(cluster);
    }

    /// Whether `member` lists `host` in the deployer's cluster, and could reach it.
    fn could_have_claimed(&self, member: u32, host: u32) -> bool {
        let lists_host =
            |members: &Arc<Configuration>| members.members().any(|it| it.peer_address == peer_address(host));
        self.could_reach(member, host)
            && self.observed.checked.get(&member).is_some_and(lists_host)
            && self.nodes[member as usize].cluster() == self.observed.cluster
    }

    /// Whether `caller` has been running and able to reach `host` for as long as a sole founder listens.
    fn could_reach(&self, caller: u32, host: u32) -> bool {
        let since = Time(self.queue.now().0 - Span::millis(SOLE_FOUNDER_LISTENS_MS + 500).0);
        let node = &self.nodes[caller as usize];
        let has_run = node.process.as_ref().is_some_and(|process| process.started.max(node.paused_until) < since);
        has_run && self.network.is_clear_since(caller, host, since)
    }

    fn check_members(&mut self, host: u32, cluster: ClusterId, committed: &Configuration) {
        let observed = &mut self.observed;
        for member in committed.members() {
            let owner = observed.hosts_of_disks[&member.incarnation];
            if owner != host_at(&member.peer_address) {
                violated("C-130: a member is the node at its peer URL", host, format!("h{owner} is {member:?}"));
            }
        }
        let listed = committed.roster.listings.iter().map(|listing| listing.id);
        observed.learners.extend(listed.filter(|id| awaits_promotion(committed, *id)).map(|id| (cluster, id)));
        let has_own_vote =
            |id: &NodeId| observed.learners.contains(&(cluster, *id)) && !observed.promoted.contains(&(cluster, *id));
        if let Some(id) = committed.voters.iter().map(|voter| voter.id).find(has_own_vote) {
            violated("C-131: a learner stays one until it is promoted", host, format!("node {id} votes"));
        }
    }
}
