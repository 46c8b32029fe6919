//! Formation under etcd's flags, where a node is known by its peer address and not by an id (C-130, C-134).

use protocol::format::{Hello, Member};
use protocol::{ClusterId, NodeId};

use super::hello::{advertised, is_known_by_url, mark, Caller};
use super::{Formation, NEW};
use crate::limits;
use crate::replica::refusal::NOT_ADDED;
use crate::replica::{Enrolment, InitialFlags, Intent, Refusal, Token};
use crate::time::{Span, Time};

/// etcd's message for a member whose peers have another cluster id. Bitnami's scripts delete the data when they see it.
const MISMATCH_FOR_DEPLOYERS: &str = "ignored streaming request; ID mismatch";

/// The way out for a node that would never form a cluster, although its operator wants a new one.
const FOUND_ANEW: &str = "To form a new, empty cluster instead, stop this node, move its data directory away, and \
                          start it with --initial-cluster-state=new and a new --initial-cluster-token";

/// The addition to [`FOUND_ANEW`] if a cluster without a token calls, which would claim the node again.
const STOP_CALLERS: &str = ". The cluster that has called matches any token, so all its nodes must be stopped first";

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
        Self {
            has_changed: false,
            has_id: !joins || record.place.is_some(),
            listening_ends: now + Span::millis(limits::SOLE_FOUNDER_LISTENS_MS),
            is_listening: sabotage!(SoleFounderFormsAtOnce, is_sole_founder, false),
            // Founders that are started together need no report.
            report_due: if is_sole_founder || joins { now } else { now + Span::secs(1) },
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

    /// Whether the address that the cluster has recorded outranks the one in this node's flags.
    pub(super) fn keeps_address(&self) -> bool {
        self.enrolled.as_ref().is_some_and(|it| it.record.outranks(it.flags.advertised.as_deref()))
    }

    /// This member as it describes itself in HELLO. A MemberUpdate counts without a restart, because the flags of the
    /// next member that is added have the updated address (C-138).
    pub(super) fn announced(&self) -> Option<Member> {
        let own = self.own()?;
        let enrolled = self.enrolled.as_ref().filter(|_| self.keeps_address());
        let recorded = enrolled.and_then(|enrolled| enrolled.record.own_address());
        Some(Member { peer_address: recorded.unwrap_or(&own.peer_address).to_owned(), ..own.clone() })
    }

    /// The members and reservations as this node lists them in a call. An address that has only been typed shows no
    /// lost disk, so it is listed without one, like a reservation (C-135).
    pub(super) fn claimed_places(&self) -> Vec<Member> {
        let mut places = self.places();
        for place in places.iter_mut().filter(|place| self.former_address(place).is_some()) {
            place.incarnation = NEW;
        }
        places
    }

    fn former_address(&self, member: &Member) -> Option<&String> {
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
        token.filter(|token| sabotage!(TokenIgnored, !is_sole || *token != Token::of(Token::DEFAULT), false))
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
        let is_not_added = self.turned_away.values().any(|answer| answer.contains(NOT_ADDED));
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
        self.blocker().cloned().or_else(|| self.wait_by_url().map(|why| format!("no cluster yet: {why}")))
    }

    /// Describes the wait of a node under etcd's flags that has no cluster.
    pub(super) fn wait_by_url(&self) -> Option<String> {
        let enrolled = self.enrolled.as_ref().filter(|_| self.identity().is_none())?;
        let own = &self.own()?.peer_address;
        let missing = Vec::from_iter(self.unconnected().map(|member| &*member.peer_address));
        let precondition = if self.callers.include_cluster_without_token() { STOP_CALLERS } else { "" };
        Some(if !enrolled.has_id && self.callers.is_wanted != Some(true) {
            format!(
                "waiting for the call of a leader that has a member at {own}. If there is none, `etcdctl member add` \
                 adds it. {FOUND_ANEW}{precondition}"
            )
        } else if self.joins {
            format!(
                "waiting for a leader to admit this node, which takes a majority of the members. If they have none, \
                 `raftkv status` at one that has data names the way out. {FOUND_ANEW}{precondition}"
            )
        } else if enrolled.is_listening {
            format!(
                "listening for {} s, in case a cluster has a member at {own}",
                limits::SOLE_FOUNDER_LISTENS_MS / 1000
            )
        } else if missing.is_empty() {
            "all founders are connected".to_owned()
        } else {
            let wait = format!("all {} founders are needed; waiting for {}", self.members.len(), missing.join(", "));
            wait + self.why_flags_are_outranked(&enrolled.flags)
        })
    }

    /// The addition to a founder's wait if its founders are not those in its flags (C-134).
    fn why_flags_are_outranked(&self, flags: &InitialFlags) -> &'static str {
        let is_listed = |member: &Member| member.id == self.id || flags.others.contains(&member.peer_address);
        if self.members.len() == flags.others.len() + 1 && self.members.iter().all(is_listed) {
            ""
        } else if self.is_restored_founder() {
            ". The restore has named them, and the data directory outranks --initial-cluster. For other founders, restore \
             again. To go on alone, stop the other founders, and start this node once with --force-new-cluster"
        } else {
            ". An earlier start has named them, and the data directory outranks --initial-cluster. To form a new, empty \
             cluster alone, stop this node, move its data directory away, and start it again"
        }
    }

    /// Keeps the committed members in the record. The members of older entries are skipped, such as those that a node
    /// passes while it catches up, or knows before it has replayed its log.
    pub(super) fn note_members(&mut self) {
        let is_newest = self.is_settled() && self.configuration.names(self.id, self.incarnation);
        let place = Some((self.cluster(), self.id));
        let is_at_recorded_address = self.own().is_some_and(|own| self.has_place(own));
        let with_former = |member: &Member| Some((member.id, self.former_address(member)?.clone()));
        let updated = self.members.iter().filter_map(with_former).collect();
        let Some(enrolled) = self.enrolled.as_mut().filter(|_| sabotage!(MemberListNotKept, is_newest, false)) else {
            return;
        };
        let members = self.members.iter().map(|member| (member.id, member.peer_address.clone())).collect();
        // A changed flag counts as changed until the cluster has recorded its address.
        let advertised = enrolled.flags.advertised.clone().filter(|_| is_at_recorded_address);
        let advertised = advertised.or_else(|| enrolled.record.advertised.clone());
        enrolled.change(|record| *record = Enrolment { place, members, advertised, updated, ..record.clone() });
    }

    /// The refusals that must precede all comparisons of ids, because one of the two nodes may have only a rank.
    pub(super) fn admit_by_url(&self, hello: &Hello) -> Result<(), Refusal> {
        let node = hello.node;
        let (Some(own), Some(said)) = (self.own(), advertised(hello)) else { return Ok(()) };
        if !self.has_id() {
            return Err(Refusal::NoId { node, address: own.peer_address.clone() });
        }
        if self.is_drawn_away_by(hello) {
            return Err(Refusal::NotNamed { node, address: own.peer_address.clone() });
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
        let address = said.peer_address.clone();
        match (self.cluster(), hello.cluster) {
            // A sole founder dials nobody, so this is a node that joins.
            (ClusterId(0), ClusterId(0)) if hello.initial_members.len() == 1 => {
                Err(Refusal::NotFormed { node, address })
            }
            (ClusterId(0), ClusterId(0)) => {
                let theirs = hello.initial_members.iter().map(|member| &member.peer_address);
                let is_same = theirs.eq(self.initial_members.iter().map(|member| &member.peer_address));
                if self.joins || self.enrolled.is_none() || is_same {
                    return Ok(());
                }
                let theirs = addresses(said, &hello.initial_members);
                let ours = addresses(own, &self.initial_members);
                Err(Refusal::OtherFounders { node, theirs, ours })
            }
            (_, ClusterId(0)) if !is_known && !self.has_place(said) => {
                let is_listed = self.places().iter().any(|place| place.peer_address == address);
                Err(Refusal::NoPlace { node, address, is_listed })
            }
            (ClusterId(0), _) | (_, ClusterId(0)) => Ok(()),
            (ours, theirs) if ours != theirs => Err(Refusal::OtherCluster { node, theirs, own: self.id, ours }),
            _ => Ok(()),
        }
    }

    /// Whether a member of a cluster in which this node has no place is trying to draw it in (C-138).
    fn is_drawn_away_by(&self, hello: &Hello) -> bool {
        let is_new = self.identity().is_none() && mark(&self.initial_members) == NEW;
        let Some(enrolled) = self.enrolled.as_ref().filter(|_| is_new) else { return false };
        let has_place = enrolled.record.place.is_some_and(|(cluster, _)| cluster == hello.cluster);
        let claims = |caller: Caller| !caller.others.is_empty() && !caller.lists_disk(self.id, self.incarnation);
        hello.cluster != ClusterId(0) && !has_place && Caller::of(hello).is_some_and(claims)
    }

    /// The line for the server log if most members have refused this node as members of one other cluster (C-139).
    pub(in crate::replica) fn replaced_cluster(&self) -> Option<String> {
        let record = &self.enrolled.as_ref()?.record;
        let answers = self.members.iter().filter_map(|member| self.turned_away.get(&Some(member.id)));
        let clusters = Vec::from_iter(answers.filter_map(|text| Refusal::cluster_of_sender(text)));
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
