//! Prevents a cluster's initial members from forming a second cluster when they restart with empty data directories (C-40).
//!
//! A member that dials another node lists its cluster's members in HELLO. The dialling node is a *rival* if its list shows that most of this
//! node's initial members already belong to its cluster: they have the same ids and addresses there, but different disk ids.

use protocol::format::{Hello, Member};
use protocol::{ClusterId, NodeId};

use super::{mark, Formation, NEW};
use crate::limits;
use crate::time::{Span, Time};

/// An initial member's record of connection attempts from an older cluster.
#[derive(Debug, Default)]
pub(super) struct Rivals {
    /// The time until which formation is blocked, and the reason.
    claim: Option<(Time, String)>,
    /// When this process joined a newly formed cluster.
    founded: Option<Time>,
    /// When a rival last dialled this node after its first minute, and the problem to report.
    pub(super) late_claim: Option<(Time, String)>,
}

impl Rivals {
    /// The reason why formation is blocked, if it is.
    pub(super) fn reason(&self) -> Option<&String> {
        self.claim.as_ref().map(|(_, why)| why)
    }

    /// Whether this process has become an initial member of its cluster only a moment ago.
    pub(super) fn is_new(&self, now: Time) -> bool {
        self.founded.is_some_and(|at| now.since(at) < Span::millis(limits::NEW_CLUSTER_GRACE_MS))
    }

    pub(super) fn deadline(&self) -> Time {
        self.claim.as_ref().map_or(Time::NEVER, |(until, _)| *until)
    }
}

impl Formation {
    /// Completes the member list in the HELLO for `to`, which this node dials. The order is: this node, `to`, all other members, and finally
    /// the leader a second time, because earlier versions give way only to a cluster that has one.
    pub(in crate::replica) fn address(&self, hello: &mut Hello, to: NodeId, leader: Option<NodeId>) {
        let places = self.places();
        let member = |id| places.iter().find(move |member| member.id == id);
        let Some(called) = member(to).filter(|_| self.identity().is_some()) else { return };
        let others = places.iter().filter(|member| ![self.id, to].contains(&member.id));
        hello.initial_members.extend([called].into_iter().chain(others).chain(leader.and_then(member)).cloned());
    }

    /// Records the time at which this process received its cluster identity, if this node is an initial member.
    pub(in crate::replica) fn note_founded(&mut self, now: Time) {
        let is_founder = self.configuration.names(self.id, self.incarnation);
        self.rivals.founded = is_founder.then_some(now);
    }

    /// Checks whether a dialling node belongs to an older cluster of the same nodes. Returns the message for the
    /// operator if so.
    pub(in crate::replica) fn note_caller(&mut self, now: Time, hello: &Hello) -> Option<String> {
        if !self.is_rival(hello) {
            return None;
        }
        let address = hello.initial_members.iter().find(|member| member.id == hello.node);
        let caller = format!(
            "node {} of cluster {:016x}, at {}, already has most nodes in this node's `peers` as members, but with other data directories",
            hello.node,
            hello.cluster.0,
            address.map_or("an unknown address", |member| &member.peer_address).escape_debug()
        );
        if self.identity().is_none() {
            let why = format!(
                "no new cluster is formed: {caller}. Mount the original volumes of these nodes, or wait until that cluster \
                 admits their new data directories. To form a new cluster instead, stop that cluster's node"
            );
            self.rivals.claim = Some((now + Span::millis(limits::WAITING_KEPT_MS), why.clone()));
            return Some(why);
        }
        // The older cluster need not have a leader, because these nodes may have been its majority.
        if self.rivals.is_new(now) {
            self.shadowed_by = Some(format!(
                "this node has formed a second cluster, and serves no clients: {caller}. Stop the nodes of this cluster, and mount \
                 their volumes. If those are lost, remove the new data directories and start with --join, or use `raftkv recover` \
                 if that cluster has no majority left"
            ));
        }
        if self.is_shadow() {
            return self.shadowed_by.clone();
        }
        // One forgotten machine must not stop a cluster that is in use.
        let problem = format!(
            "this may be a second cluster: {caller}. If these nodes have lost their volumes, stop them, and mount the volumes \
             or use `raftkv recover` on that cluster's nodes. If that cluster is retired, stop its node"
        );
        self.rivals.late_claim = Some((now, problem.clone()));
        Some(problem)
    }

    /// Unblocks formation once the older cluster has stopped dialling this node. Returns whether formation was unblocked.
    pub(in crate::replica) fn forget_rival(&mut self, now: Time) -> bool {
        self.rivals.claim.take_if(|(until, _)| *until <= now).is_some()
    }

    /// Whether the dialling node belongs to an older cluster of the same nodes. Initial members are exempt, because one that has a cluster blocks
    /// formation anyway (C-17). Always false on a node restored from a backup, which replaces a cluster on purpose.
    fn is_rival(&self, hello: &Hello) -> bool {
        let founders = &self.initial_members;
        let is_claimed = |founder: &&Member| {
            let is_same = |member: &Member| (member.id, &member.peer_address) == (founder.id, &founder.peer_address);
            hello.initial_members.iter().any(is_same)
        };
        let names_this_disk = |member: &Member| (member.id, member.incarnation) == (self.id, self.incarnation);
        ![ClusterId(0), self.cluster()].contains(&hello.cluster)
            && !self.joins
            && self.enrolled.is_none()
            && mark(founders) == NEW
            && founders.iter().all(|founder| founder.id != hello.node)
            && !hello.initial_members.iter().any(names_this_disk)
            && 2 * founders.iter().filter(is_claimed).count() > founders.len()
    }
}
