//! Formation under etcd's flags, where a node is known by its peer address and not by an id (C-130, C-134).

use base::time::{Span, Time};
use protocol::format::{Hello, Member};
use protocol::{ClusterId, NodeId};

use super::hello::Caller;
use super::{Formation, NEW};
use crate::limits;
use crate::replica::{Enrolment, InitialFlags, Intent, Token};

/// etcd's message for a member whose peers have another cluster id. Bitnami's scripts delete the data when they see it.
const MISMATCH_FOR_DEPLOYERS: &str = "ignored streaming request; ID mismatch";

/// The state of a node under etcd's flags.
#[derive(Debug)]
pub(super) struct Enrolled {
    pub(super) record: Enrolment,
    pub(super) flags: InitialFlags,
    has_changed: bool,
    /// The node's id is a rank or was given to it. Otherwise the id is a placeholder, and the node admits nobody.
    has_id: bool,
    /// Every cluster that lists this node, and can reach it, has called by this time.
    pub(super) listening_ends: Time,
    /// The node is a sole founder, and forms no cluster before that time.
    pub(super) is_listening: bool,
    /// When the server log next says what the node is waiting for.
    report_due: Time,
}

impl Enrolled {
    pub(super) fn new(now: Time, record: Enrolment, flags: InitialFlags, joins: bool, founders: usize) -> Self {
        let is_sole_founder = !joins && founders == 1 && record.intent == Intent::Founds;
        // Test scripts start such a node on loopback, and call it at once.
        let listens = is_sole_founder && !flags.is_on_loopback;
        Self {
            has_changed: false,
            has_id: !joins || record.place.is_some(),
            listening_ends: now + Span::millis(limits::SOLE_FOUNDER_LISTENS_MS),
            is_listening: listens,
            // Founders that are started together need no report.
            report_due: if listens || joins { now } else { now + Span::secs(1) },
            record,
            flags,
        }
    }

    pub(super) fn deadline(&self) -> Time {
        self.report_due.min(if self.is_listening { self.listening_ends } else { Time::NEVER })
    }

    pub(super) fn change(&mut self, change: impl FnOnce(&mut Enrolment)) {
        let before = self.record.clone();
        change(&mut self.record);
        self.has_changed |= self.record != before;
    }
}

impl Formation {
    /// The node's record, if it has changed.
    pub(in crate::replica) fn take_enrolment(&mut self) -> Option<Enrolment> {
        let enrolled = self.enrolled.as_mut()?;
        std::mem::take(&mut enrolled.has_changed).then(|| enrolled.record.clone())
    }

    pub(super) fn has_id(&self) -> bool {
        self.enrolled.as_ref().is_none_or(|enrolled| enrolled.has_id)
    }

    /// The address that the cluster has recorded for this node, if it outranks the one in the flags.
    pub(super) fn kept_address(&self) -> Option<&str> {
        let Enrolled { record, flags, .. } = self.enrolled.as_ref()?;
        record.kept_address(flags.advertised.as_deref())
    }

    pub(super) fn former_address(&self, member: &Member) -> Option<&String> {
        self.enrolled.as_ref()?.record.former_address(member).filter(|_| member.id != self.id)
    }

    /// The recorded and the former address of a member that only repeats in HELLO what it takes for its recorded one.
    pub(in crate::replica) fn known_addresses(&self, hello: &Hello) -> Vec<&String> {
        let repeats = hello.cluster == self.cluster() && Caller::of(hello).is_some_and(|caller| caller.keeps_address);
        let member = self.configuration.member(hello.node).filter(|it| repeats && it.incarnation == hello.incarnation);
        let former = member.and_then(|member| self.former_address(member)).filter(|former| !former.is_empty());
        member.map(|member| &member.peer_address).into_iter().chain(former).collect()
    }

    /// Records that these members have answered at these addresses.
    pub(in crate::replica) fn confirm_addresses(&mut self, reached: &[(NodeId, String)]) {
        let Some(enrolled) = self.enrolled.as_mut().filter(|it| !it.record.updated.is_empty()) else { return };
        enrolled.change(|Enrolment { members, updated, .. }| {
            updated.retain(|(id, _)| !members.iter().any(|member| member.0 == *id && reached.contains(member)));
        });
    }

    /// The token of this node's cluster, or of the one that it asks for. A sole founder's default token does not count:
    /// the node may be a member that has lost its data after the `--initial-*` flags were removed.
    pub(super) fn distinctive_token(&self) -> Option<Token> {
        let Enrolled { record, flags, .. } = self.enrolled.as_ref()?;
        let (token, is_sole) = match self.identity() {
            Some(identity) => (record.token, identity.members.len() == 1),
            None => (flags.token, flags.others.is_empty()),
        };
        token.filter(|token| !is_sole || *token != Token::of(Token::DEFAULT))
    }

    /// Records that this node joins the caller's cluster, at the address that it has there. Returns whether it must
    /// restart for that, because its id and its address are fixed for the life of a process.
    pub(super) fn take_place(&mut self, caller: &Caller, id: Option<NodeId>) -> bool {
        let place = id.map(|id| (caller.cluster, id));
        let mut members = Vec::from_iter(caller.others.iter().map(|member| (member.id, member.peer_address.clone())));
        members.push((caller.node, caller.address.clone()));
        // Unlike a reservation, a member that is listed without its disk has a client address.
        let is_updated = |member: &&Member| member.incarnation == NEW && !member.client_address.is_empty();
        let updated = caller.others.iter().filter(is_updated).map(|member| (member.id, String::new())).collect();
        let is_listed = self.own().is_some_and(|own| members.contains(&(own.id, own.peer_address.clone())));
        let is_new = |enrolled: &&mut Enrolled| place.is_none() || place != enrolled.record.place || !is_listed;
        let Some(enrolled) = self.enrolled.as_mut().filter(is_new) else { return false };
        let advertised = enrolled.flags.advertised.clone();
        let record = enrolled.record.clone();
        enrolled.record =
            Enrolment { intent: Intent::Joins, place, members, token: caller.token, advertised, updated, ..record };
        enrolled.has_changed = true;
        // Nothing may be formed or admitted under the old id until the process has restarted.
        enrolled.has_id = false;
        self.joins = true;
        true
    }

    /// Whether this node, if it has no cluster, is known to wait only for other founders or for MemberAdd (C-177).
    /// Silence proves little, because a firewall may keep a leader's calls away, so the answers to its own calls count.
    pub(in crate::replica) fn awaits_deployer(&self) -> bool {
        let is_not_added = self.turned_away.values().any(|answer| answer.facts.is_not_added);
        match self.callers.is_wanted {
            Some(true) => false,
            _ if is_not_added => true,
            _ if self.joins => self.enrolled.as_ref().is_some_and(|enrolled| enrolled.flags.others.is_empty()),
            // The other founders' hosts still run the cluster that they are to replace.
            Some(false) => true,
            None => self.turned_away.is_empty(),
        }
    }

    /// Runs the timers of a node without a cluster. Returns a line for the server log that says what the node waits
    /// for.
    pub(in crate::replica) fn report_if_due(&mut self, now: Time) -> Option<String> {
        let enrolled = self.enrolled.as_mut()?;
        enrolled.is_listening &= now < enrolled.listening_ends;
        if now < enrolled.report_due {
            return None;
        }
        enrolled.report_due = now + Span::millis(limits::FORMATION_REPORT_MS);
        match self.blocker() {
            Some(blocker) => Some(blocker.text.clone()),
            None => self.wait().map(|wait| format!("no cluster yet: {}", wait.text)),
        }
    }

    /// Keeps the committed members in the record. The members of older entries are skipped, such as those that a node
    /// passes while it catches up, or knows before it has replayed its log.
    pub(super) fn note_members(&mut self) {
        let is_newest = self.is_settled() && self.configuration.names(self.id, self.incarnation);
        let place = Some((self.cluster(), self.id));
        let is_at_recorded_address = self.own().is_some_and(|own| self.has_place(own.id, &own.peer_address));
        let with_former = |member: &Member| Some((member.id, self.former_address(member)?.clone()));
        let updated = self.members.iter().filter_map(with_former).collect();
        let Some(enrolled) = self.enrolled.as_mut().filter(|_| is_newest) else {
            return;
        };
        let members = self.members.iter().map(|member| (member.id, member.peer_address.clone())).collect();
        // A changed flag counts as changed until the cluster has recorded its address.
        let advertised = enrolled.flags.advertised.clone().filter(|_| is_at_recorded_address);
        let advertised = advertised.or_else(|| enrolled.record.advertised.clone());
        enrolled.change(|record| *record = Enrolment { place, members, advertised, updated, ..record.clone() });
    }

    /// The line for the server log if most members have refused this node as members of one other cluster (C-139).
    pub(in crate::replica) fn replaced_cluster(&self) -> Option<String> {
        let record = &self.enrolled.as_ref()?.record;
        let answers = self.members.iter().filter_map(|member| self.turned_away.get(&Some(member.id)));
        let clusters = Vec::from_iter(answers.filter_map(|answer| answer.facts.other_cluster));
        let has_most = |one: &&ClusterId| 2 * clusters.iter().filter(|it| it == one).count() > self.members.len();
        let is_deliberate = record.intent == Intent::Restored || record.is_forced;
        let other = clusters.iter().find(has_most).filter(|_| !is_deliberate)?;
        // That cluster may not list this node, and then no claim keeps it from forming another one by its old flags.
        Some(format!(
            "{MISMATCH_FOR_DEPLOYERS}: most members now belong to cluster {:016x}. To join it, stop this node, run \
             `etcdctl member add` there unless it is listed, give it that cluster's --initial-cluster and \
             --initial-cluster-state=existing, and only then move its data directory away",
            other.0
        ))
    }
}
