//! Records the calls and answers of other clusters, carries out the decision of [`claims::decide`] about a call, and
//! builds the message for the operator.

use std::collections::BTreeMap;

use base::time::{Span, Time};
use health::{Finding, Kind};
use protocol::ClusterId;
use protocol::cause::Advice;
use protocol::format::{Hello, Member};
use protocol::member_list::BackupMark;

use super::claims::{self, Decision, Own, Stage, Why};
use super::hello::Caller;
use super::{Formation, names};
use crate::limits;
use crate::replica::{Effects, Intent, Mark, NotAdmitted, Stop};

/// How long a call counts. A refused node calls about once a second.
const CALL_KEPT: Span = Span::millis(limits::WAITING_KEPT_MS);
const ANSWER_KEPT: Span = Span::millis(limits::ANSWER_KEPT_MS);

#[derive(Debug, Default)]
pub(super) struct Callers {
    /// The latest claim of each node that has a cluster, the most recent last.
    recent: Vec<(Time, Caller)>,
    /// The latest answer at each address in the settings of an empty node. See [`Input::ClusterAnswered`].
    ///
    /// [`Input::ClusterAnswered`]: crate::replica::Input::ClusterAnswered
    answers: BTreeMap<String, (Time, ClusterId)>,
    /// The time by which this process has had its first calls answered, until that has passed.
    first_answers_due: Option<Time>,
    /// Whether a cluster that this node may belong in has called. `Some(false)` if only other clusters have.
    pub(super) is_wanted: Option<bool>,
    /// When this process received its cluster identity.
    pub(super) founded: Option<Time>,
    /// The time until which no cluster is formed, and the reason.
    pub(super) blocked: Option<(Time, Finding)>,
    /// The latest call that `status` shows, and its time.
    pub(super) reported: Option<(Time, Finding)>,
    /// The reason why this node serves no clients.
    pub(super) stopped: Option<Finding>,
}

impl Formation {
    pub(in crate::replica) fn cluster_answered(&mut self, now: Time, cluster: ClusterId, address: String) {
        if self.goes_by_answers() {
            self.callers.expire_answers(now);
            self.callers.answers.insert(address, (now, cluster));
        }
    }

    /// Whether the answers at the addresses in its settings choose this node's cluster (C-32). Under etcd's flags,
    /// claims do. A backup or damaged data names the cluster itself.
    fn goes_by_answers(&self) -> bool {
        self.identity().is_none() && self.enrolled.is_none() && !self.is_restored_founder() && !self.is_damaged()
    }

    /// Checks that the answers allow the cluster of `hello`. If no cluster answers, the settings may be outdated, and a
    /// member that has lost its disk depends on its cluster's calls.
    pub(super) fn check_answers(&self, hello: &Hello, caller: &Caller) -> Result<(), NotAdmitted> {
        let Hello { node, cluster: theirs, .. } = *hello;
        let own = self.id;
        let answers = || self.callers.answers.iter().map(|(address, (_, cluster))| (address, *cluster));
        if !self.goes_by_answers() || answers().any(|(_, cluster)| cluster == theirs) {
            return Ok(());
        }
        match answers().find(|(_, cluster)| *cluster != ClusterId(0)) {
            Some((address, other)) => {
                Err(NotAdmitted::NotInSettings { node, theirs, own, other, address: address.clone() })
            }
            // A member that lists this disk would send its cluster identity at once.
            _ if self.callers.first_answers_due.is_some() && caller.lists_disk(own, self.incarnation) => {
                Err(NotAdmitted::NoAnswerYet { node, own })
            }
            _ => Ok(()),
        }
    }

    /// Acts on the HELLO of a node that has dialled this one. Returns whether the published state has changed.
    pub(in crate::replica) fn called(&mut self, now: Time, hello: &Hello, effects: &mut Effects) -> bool {
        self.callers.expire_answers(now);
        // A member that lists this disk is about to send the cluster identity.
        let is_expected = |caller: &Caller| self.has_id() && caller.lists_disk(self.id, self.incarnation);
        let is_other_cluster = hello.cluster == ClusterId(0) || hello.cluster != self.cluster();
        let Some(caller) = Caller::of(hello).filter(|it| is_other_cluster && !is_expected(it)) else { return false };
        self.callers.remember(now, &caller);
        let recent = Vec::from_iter(self.callers.recent.iter().map(|(_, caller)| caller));
        let decision = self.situation(now).map_or(Decision::Ignore, |own| claims::decide(&own, &caller, &recent));
        self.callers.is_wanted = self.callers.is_wanted.max(match decision {
            Decision::Ignore => None,
            Decision::Log | Decision::Report(Why::OtherToken | Why::NotNamed | Why::WorseMatch) => Some(false),
            _ => Some(true),
        });

        let address = caller.address.escape_debug();
        let claim = format!("node {} of cluster {:016x}, at {address}, lists this node", caller.node, caller.cluster.0);
        let text = match decision {
            Decision::Ignore => return false,
            Decision::Wait => return true,
            Decision::Log => format!(
                "{claim}, which was restored or forced. If that cluster is retired, stop its node. If it is in use, stop this \
                 node, move this node's data directory away, and start it with --initial-cluster-state=existing"
            ),
            Decision::Report(why) => {
                let text = explain(why, &claim, &caller);
                self.callers.reported = Some((now, Finding::new(Kind::Refused, &text)));
                text
            }
            Decision::Block(why) => {
                let text = format!("no new cluster is formed: {}", explain(why, &claim, &caller));
                let mut finding = Finding::new(Kind::Refused, text);
                if why == Why::OlderCluster {
                    let clause = format!(
                        ". If it has a leader, and only this node's data is lost, run `raftkv member replace {}`",
                        self.id
                    );
                    finding = finding.advising(Advice::ReplaceMember, &clause);
                }
                self.callers.blocked = Some((now + CALL_KEPT, finding.clone()));
                finding.text
            }
            Decision::Stop => self.stop_serving(&claim),
            Decision::Join(id) => {
                if self.take_place(&caller, id) {
                    let next = id.map_or("this node forms no cluster".to_owned(), |id| format!("joining as node {id}"));
                    let text = format!("{claim}: {next}");
                    effects.stop = Some(Stop { exit_code: base::exit::TRY_AGAIN, text, mark: Some(Mark::Enrolled) });
                }
                return true;
            }
        };
        effects.warnings.push(text);
        true
    }

    /// Describes this node for the decision. With raftkv's own settings, a node that joins cannot be claimed.
    fn situation(&self, now: Time) -> Option<Own<'_>> {
        let own = self.own().filter(|_| self.enrolled.is_some() || !self.joins)?;
        let founders = self.identity().map_or(&self.initial_members, |identity| &identity.members);
        let record = self.enrolled.as_ref().map(|enrolled| &enrolled.record);
        let has_restored_founders = BackupMark::of(&self.initial_members).is_some() && founders.len() > 1;
        let is_restored = record.map_or(has_restored_founders, |record| record.intent == Intent::Restored);
        let is_damaged = self.is_damaged();
        let stage = match self.identity() {
            _ if is_restored && !is_damaged => Stage::Restored,
            Some(identity) => {
                let has_joined = record.is_some_and(|record| record.intent == Intent::Joins);
                let is_founder = !has_joined && names(identity, self.id, self.incarnation);
                let has_grown =
                    self.configuration.voters.len() > founders.len() || !self.configuration.removed.is_empty();
                let grace = Span::millis(limits::NEW_CLUSTER_GRACE_MS);
                let is_young = founders.len() == 1 || self.callers.founded.is_some_and(|at| now.since(at) < grace);
                Stage::Member { may_be_mistake: is_founder && is_young && !has_grown }
            }
            None if is_damaged => Stage::Joiner { place: Some(self.cluster_if_formed), is_damaged },
            None if self.joins => Stage::Joiner { place: record?.place.map(|(cluster, _)| cluster), is_damaged },
            None => Stage::Founder,
        };
        Some(Own {
            member: Member { incarnation: self.incarnation, ..own.clone() },
            stage,
            founders,
            flags: self.enrolled.as_ref().map(|enrolled| &enrolled.flags),
            token: self.distinctive_token(),
            has_listened: self.enrolled.as_ref().is_some_and(|enrolled| now >= enrolled.listening_ends),
        })
    }

    /// Returns the reason. It outlasts the process only on a sole member under etcd's flags, for which
    /// `--force-new-cluster` is a way out. That flag would split a cluster of several.
    fn stop_serving(&mut self, claim: &str) -> String {
        let is_alone = self.members.len() == 1;
        let remedy = match (&self.enrolled, is_alone) {
            (Some(_), true) => {
                "To rejoin that cluster, stop this node, move its data directory away, and start it again. If that \
                 cluster is retired, or has this address by mistake, keep the data: stop its calls, and start this node \
                 once with --force-new-cluster"
            }
            (None, true) => {
                "If that cluster is retired, such as after a restore, keep the data: stop that cluster's nodes, and \
                 restart this one. Otherwise that cluster lists it as a member with another data directory, which was lost"
            }
            (_, false) => {
                "Stop the nodes of this cluster, and mount their volumes. If those are lost, move the new data \
                 directories away and join that cluster, or use `raftkv recover` if it has no majority left. If it is \
                 retired, stop its nodes, and restart this one"
            }
        };
        let text = format!("this node has formed a second cluster, and serves no clients: {claim}. {remedy}");
        let mut finding = Finding::new(Kind::Refused, text);
        if is_alone && self.enrolled.is_none() {
            let clause = format!(
                ". Then stop this node, move its data directory away, start it with all members of that cluster in \
                 `peers`, and admit it with `raftkv member replace {}`",
                self.id
            );
            finding = finding.advising(Advice::ReplaceMember, &clause);
        }
        let reason = self.callers.stopped.get_or_insert(finding).text.clone();
        if let Some(enrolled) = self.enrolled.as_mut().filter(|_| is_alone) {
            enrolled.change(|record| record.second_cluster = Some(reason.clone()));
        }
        reason
    }
}

impl Callers {
    pub(super) fn new(now: Time) -> Callers {
        let first_call = Span::millis(limits::PEER_YIELD_MS + limits::PEER_GREETING_MS);
        Callers { first_answers_due: Some(now + first_call), ..Callers::default() }
    }

    /// Whether a member of any cluster has lately called or answered.
    pub(super) fn include_member(&self) -> bool {
        !self.recent.is_empty() || self.answers.values().any(|(_, cluster)| *cluster != ClusterId(0))
    }

    pub(super) fn include_cluster_without_token(&self) -> bool {
        self.recent.iter().any(|(_, caller)| caller.token.is_none())
    }

    fn expire_answers(&mut self, now: Time) {
        self.answers.retain(|_, (at, _)| now.since(*at) < ANSWER_KEPT);
        self.first_answers_due.take_if(|due| *due <= now);
    }

    fn remember(&mut self, now: Time, caller: &Caller) {
        // Once a host belongs to another cluster, its earlier call no longer counts for the former one.
        self.recent.retain(|(at, known)| now.since(*at) < CALL_KEPT && known.address != caller.address);
        self.recent.extend(caller.dialled().map(|_| (now, caller.clone())));
        self.recent.drain(..self.recent.len().saturating_sub(limits::CALLERS_KEPT));
    }
}

/// The message for the operator, with the cause and the remedy.
fn explain(why: Why, claim: &str, caller: &Caller) -> String {
    match why {
        Why::NotRestored => format!(
            "the node at {} was restored from a backup, for a cluster that includes this node. Stop this node, move its data \
             directory away, and restore this host too; or stop that node",
            caller.address.escape_debug()
        ),
        Why::OlderCluster => format!(
            "{claim} with another data directory, so this may be a second cluster. If volumes were lost, stop the nodes and \
             mount them, or use `raftkv recover` on that cluster's nodes. If that cluster is retired, stop its node"
        ),
        Why::AddedTooLate => format!(
            "{claim} as an added or updated member, but this node has formed a cluster of its own. If that peer URL is a \
             mistake, correct it in the caller's cluster. To join that cluster, stop this node, move its data directory \
             away, and start it with that cluster's --initial-cluster and --initial-cluster-state=existing"
        ),
        Why::OtherAddress => format!(
            "{claim} as its member at {}. If this node is that member, stop it, move its data directory away, and put that \
             address in --initial-advertise-peer-urls and --initial-cluster. Otherwise correct the member's address or DNS \
             record, or stop that cluster's node if it is retired",
            caller.dialled().map_or("", |dialled| dialled.peer_address.as_str()).escape_debug()
        ),
        Why::OtherData => format!(
            "{claim}, whose damaged data belongs to another cluster. To join the caller's, move this node's data directory away"
        ),
        Why::OtherToken => format!(
            "{claim}, but has another --initial-cluster-token. To join that cluster, use --initial-cluster-state=existing"
        ),
        Why::NotNamed => format!(
            "{claim}, but no member in --initial-cluster is known to belong to that cluster. To join it, add that node's \
             peer URL to --initial-cluster"
        ),
        Why::WorseMatch => format!(
            "{claim}, but another cluster that calls matches --initial-cluster better. Correct that flag, or stop the \
             retired cluster"
        ),
    }
}
