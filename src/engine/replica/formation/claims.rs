//! Formation under etcd's flags, where a node is known by its peer address and not by an id (C-130, C-134, C-135).
//!
//! Members dial every member and reservation that they are not connected to, and list all of them in HELLO. A list that
//! has this node's peer address is a *claim*. A node without a cluster takes its id from a leader's claim. To a sole
//! founder that has formed a cluster, a claim shows that it had lost its data.

use protocol::format::{Hello, Member};
use protocol::ClusterId;

use super::{advertised, is_known_by_url, names, Formation, NEW};
use crate::limits;
use crate::replica::{Enrolment, Intent, Refusal};
use crate::time::{Span, Time};

/// The state of a node under etcd's flags.
#[derive(Debug)]
pub(super) struct Enrolled {
    record: Enrolment,
    has_changed: bool,
    /// The node's id is a rank or was given to it. Otherwise the id is a placeholder, and the node admits nobody.
    has_id: bool,
    /// A sole founder forms no cluster before this time.
    listens_until: Option<Time>,
    /// When the leader that gave this node its place last called, or when this process started.
    leader_called: Time,
    /// When the server log next says what the node is waiting for.
    report_due: Time,
}

/// The consequence of a claim, with its message for the operator.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::replica) enum ClaimResult {
    /// The node must store its record and restart, because its id is fixed for the life of a process.
    Restart(String),
    Warn(String),
}

impl Enrolled {
    pub(super) fn new(now: Time, record: Enrolment, joins: bool, founders: usize) -> Self {
        let is_sole_founder = !joins && founders == 1 && record.intent == Intent::Founds;
        let listens = sabotage!(SoleFounderFormsAtOnce, is_sole_founder, false);
        Self {
            has_changed: false,
            has_id: !joins || record.place.is_some(),
            listens_until: listens.then_some(now + Span::millis(limits::SOLE_FOUNDER_LISTENS_MS)),
            leader_called: now,
            // Founders that are started together need no report.
            report_due: if is_sole_founder || joins { now } else { now + Span::secs(1) },
            record,
        }
    }

    pub(super) fn is_listening(&self) -> bool {
        self.listens_until.is_some()
    }

    pub(super) fn deadline(&self) -> Time {
        self.listens_until.map_or(self.report_due, |until| until.min(self.report_due))
    }

    fn change(&mut self, record: Enrolment) {
        self.has_changed |= record != self.record;
        self.record = record;
    }
}

impl Formation {
    /// The node's record, if it has changed.
    pub(in crate::replica) fn take_enrolment(&mut self) -> Option<Enrolment> {
        let enrolled = self.enrolled.as_mut()?;
        std::mem::take(&mut enrolled.has_changed).then(|| enrolled.record.clone())
    }

    /// Runs the timers of a node without a cluster. Returns a line for the server log that says what the node waits
    /// for.
    pub(in crate::replica) fn report_if_due(&mut self, now: Time) -> Option<String> {
        let enrolled = self.enrolled.as_mut()?;
        enrolled.listens_until.take_if(|until| *until <= now);
        if now < enrolled.report_due {
            return None;
        }
        enrolled.report_due = now + Span::millis(limits::FORMATION_REPORT_MS);
        self.wait_by_url().map(|why| format!("no cluster yet: {why}"))
    }

    /// Describes the wait of a node under etcd's flags that has no cluster.
    pub(super) fn wait_by_url(&self) -> Option<String> {
        let enrolled = self.enrolled.as_ref().filter(|_| self.identity().is_none())?;
        let own = &self.own()?.peer_address;
        let is_missing = |member: &&Member| member.id != self.id && !self.links.contains_key(&member.id);
        let missing: Vec<&str> = self.members.iter().filter(is_missing).map(|member| &*member.peer_address).collect();
        Some(if !enrolled.has_id {
            format!(
                "waiting for the call of a leader that has a member at {own}; `etcdctl member add` adds one. To form a new \
                 cluster instead, remove this node's data directory, and use --initial-cluster-state=new"
            )
        } else if self.joins {
            format!(
                "waiting for the leader to admit this node as node {}, which takes a majority of the members",
                self.id
            )
        } else if enrolled.is_listening() {
            format!(
                "listening for {} s, in case a cluster has a member at {own}",
                limits::SOLE_FOUNDER_LISTENS_MS / 1000
            )
        } else if missing.is_empty() {
            "all founders are connected".to_owned()
        } else {
            format!("all {} founders are needed; waiting for {}", self.members.len(), missing.join(", "))
        })
    }

    /// Keeps the committed members in the record. The members of older entries are skipped, such as those that a node
    /// passes while it catches up, or knows before it has replayed its log.
    pub(super) fn note_members(&mut self) {
        let is_newest = self.is_settled() && self.configuration.names(self.id, self.incarnation);
        let place = Some((self.cluster(), self.id));
        let Some(enrolled) = self.enrolled.as_mut().filter(|_| sabotage!(MemberListNotKept, is_newest, false)) else {
            return;
        };
        let members = self.members.iter().map(|member| (member.id, member.peer_address.clone())).collect();
        enrolled.change(Enrolment { place, members, ..enrolled.record.clone() });
    }

    /// The refusals that must precede all comparisons of ids, because one of the two nodes may have only a rank.
    pub(super) fn admit_by_url(&self, hello: &Hello) -> Result<(), Refusal> {
        let node = hello.node;
        let (Some(own), Some(said)) = (self.own(), advertised(hello)) else { return Ok(()) };
        if self.enrolled.as_ref().is_some_and(|enrolled| !enrolled.has_id) {
            return Err(Refusal::NoId { node, address: own.peer_address.clone() });
        }
        if !is_known_by_url(hello) {
            return Ok(());
        }
        let is_known =
            self.configuration.names(node, hello.incarnation) || self.committed.has_removed(node, hello.incarnation);
        let addresses = |first: &Member, all: &[Member]| {
            let others = all.iter().filter(|member| member.id != first.id);
            Vec::from_iter([first].into_iter().chain(others).map(|member| member.peer_address.clone()))
        };
        match (self.cluster(), hello.cluster) {
            (ClusterId(0), ClusterId(0)) => {
                let theirs = hello.initial_members.iter().map(|member| &member.peer_address);
                let is_same = theirs.eq(self.initial_members.iter().map(|member| &member.peer_address));
                if self.joins || self.enrolled.is_none() || is_same {
                    return Ok(());
                }
                let (theirs, ours) = (addresses(said, &hello.initial_members), addresses(own, &self.initial_members));
                Err(Refusal::OtherFounders { node, theirs, ours })
            }
            (_, ClusterId(0)) if !is_known && !self.has_place(said) => {
                Err(Refusal::NoPlace { node, address: said.peer_address.clone() })
            }
            (ClusterId(0), _) | (_, ClusterId(0)) => Ok(()),
            (ours, theirs) if ours != theirs => Err(Refusal::OtherCluster { node, theirs, own: self.id, ours }),
            _ => Ok(()),
        }
    }

    /// Acts on the HELLO of a node that has dialled this one, if another cluster claims this node's peer address in it.
    pub(in crate::replica) fn note_claim(&mut self, now: Time, hello: &Hello) -> Option<ClaimResult> {
        let is_other_cluster = ![ClusterId(0), self.cluster()].contains(&hello.cluster);
        let own = &self.own().filter(|_| is_other_cluster && self.enrolled.is_some())?.peer_address;
        let (caller, listed) = hello.initial_members.split_first()?;
        let claimed = listed.iter().find(|member| member.peer_address == *own && member.id != hello.node)?;
        let claimant = format!(
            "cluster {:016x} (node {}, at {})",
            hello.cluster.0,
            hello.node,
            caller.peer_address.escape_debug()
        );
        match self.identity() {
            None => self.take_place(now, hello, claimed, &claimant),
            // A reservation shows only that somebody has typed this address.
            Some(_) if claimed.incarnation == NEW => None,
            Some(_) => self.give_way(now, listed, &claimant).map(ClaimResult::Warn),
        }
    }

    /// Handles a claim on a node that has no cluster.
    fn take_place(&mut self, now: Time, hello: &Hello, claimed: &Member, claimant: &str) -> Option<ClaimResult> {
        let enrolled = self.enrolled.as_mut()?;
        let is_this_disk = (claimed.id, claimed.incarnation) == (self.id, self.incarnation);
        let is_restored = super::mark(&self.initial_members) != NEW;
        if is_restored || is_this_disk && enrolled.has_id {
            return None;
        }
        if self.start_records.own.former != NEW && hello.cluster != self.cluster_if_formed {
            return Some(ClaimResult::Warn(format!(
                "{claimant} has a member at this node's peer URL, but this node's damaged data belongs to another cluster. \
                 To join that cluster, remove this node's data directory"
            )));
        }
        // A follower may list a member that was replaced long ago, so only a leader hands out ids.
        let is_leader = hello.initial_members.last().is_some_and(|last| last.id == hello.node);
        let place = (is_leader || is_this_disk).then_some((hello.cluster, claimed.id));
        let is_led = now.since(enrolled.leader_called) < Span::millis(limits::WAITING_KEPT_MS);
        match (enrolled.record.place, place) {
            (_, None) if self.joins => return None,
            (Some(old), Some(new)) if old == new => {
                enrolled.leader_called = now;
                return None;
            }
            // Two clusters that both claim this node must not restart it in turns.
            (Some((cluster, _)), _) if cluster != hello.cluster && is_led => return None,
            _ => {}
        }
        enrolled.change(Enrolment { intent: Intent::Joins, place, ..enrolled.record.clone() });
        // Nothing may be formed or admitted under the old id until the process has restarted.
        (self.joins, enrolled.has_id) = (true, false);
        Some(ClaimResult::Restart(match place {
            Some((_, id)) => format!("{claimant} has a member at this node's peer URL: joining as node {id}"),
            None => format!("{claimant} has a member at this node's peer URL: this node forms no cluster"),
        }))
    }

    /// Handles a claim on a node that has a cluster. The node stops serving if it has formed that cluster by mistake
    /// (C-40).
    fn give_way(&mut self, now: Time, listed: &[Member], claimant: &str) -> Option<String> {
        let founders = &self.identity().filter(|identity| names(identity, self.id, self.incarnation))?.members;
        let is_claimed = |founder: &&Member| listed.iter().any(|member| member.peer_address == founder.peer_address);
        let has_most = 2 * founders.iter().filter(is_claimed).count() > founders.len();
        let is_mistake = founders.len() == 1 || has_most && self.rivals.is_new(now);
        let enrolled = self.enrolled.as_mut()?;
        let was_founded = sabotage!(ForcedClusterYields, enrolled.record.intent == Intent::Founds, true);
        if !is_mistake || !was_founded {
            let problem = format!(
                "{claimant} has a member at this node's peer URL. This node stays in its own cluster; stop that cluster's \
                 nodes, and remove their data before they join this one"
            );
            // A restored or forced cluster replaces the other one on purpose.
            self.rivals.late_claim = was_founded.then(|| (now, problem.clone()));
            return Some(problem);
        }
        let finding = enrolled.record.second_cluster.clone().unwrap_or_else(|| {
            format!(
                "this node has formed a second cluster, and serves no clients: {claimant} has a member at its peer URL. To \
                 rejoin that cluster, stop this node, move its data directory away, and start it again. If that cluster is \
                 retired, start this node once with --force-new-cluster"
            )
        });
        let stored = sabotage!(FindingForgotten, Some(finding.clone()), None);
        enrolled.change(Enrolment { second_cluster: stored, ..enrolled.record.clone() });
        self.shadowed_by = Some(finding.clone());
        Some(finding)
    }
}
