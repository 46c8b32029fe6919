//! Describes the state of formation to the operator: what a node waits for, the findings for the status, and warnings
//! about the `peers` setting.

use health::{Finding, Kind, named, peer};
use protocol::cause::{Advice, FindingCause};
use protocol::format::Member;
use protocol::roster::Listing;

use super::Formation;
use crate::limits::SOLE_FOUNDER_LISTENS_MS;
use crate::replica::InitialFlags;

/// The way out for a node that would never form a cluster, although its operator wants a new one.
const FOUND_ANEW: &str = "To form a new, empty cluster instead, stop this node, move its data directory away, and \
                          start it with --initial-cluster-state=new and a new --initial-cluster-token";

/// The addition to [`FOUND_ANEW`] if a cluster without a token calls, which would claim the node again.
const STOP_CALLERS: &str = ". The cluster that has called matches any token, so all its nodes must be stopped first";

/// The ways out of a move from etcd in which a member does not come (C-217).
const END_THE_MOVE: &str = "Start raftkv on every member in etcd's file, learners included. If one cannot come, go back: \
                            start etcd again on the others, remove that member with `etcdctl member remove`, and run \
                            `raftkv move cancel`. To go on alone instead, stop the others, and start this node once \
                            with --force-new-cluster";

impl Formation {
    /// The finding that explains why this node has no cluster yet, and how the wait can end.
    pub(super) fn wait(&self) -> Option<Finding> {
        let own = &self.own().filter(|_| self.identity().is_none())?.peer_address;
        let founders = self.members.len();
        let missing = Vec::from_iter(self.unconnected().map(|member| &*member.peer_address));
        let precondition = if self.callers.include_cluster_without_token() { STOP_CALLERS } else { "" };
        if self.enrolled.is_some() && !self.has_id() && self.callers.is_wanted != Some(true) {
            let text = format!("waiting for the call of a leader that has a member at {own}");
            let ways_out = format!(". If there is none, `etcdctl member add` adds it. {FOUND_ANEW}{precondition}");
            return Some(Finding::new(Kind::NotFormed, text).advising(Advice::AddMemberWithEtcdctl, &ways_out));
        }
        let text = match &self.enrolled {
            Some(_) if self.joins => format!(
                "waiting for a leader to admit this node, which takes a majority of the members. If they have none, \
                 `raftkv status` at one that has data names the way out. {FOUND_ANEW}{precondition}"
            ),
            Some(enrolled) if enrolled.is_listening => {
                format!("listening for {} s, in case a cluster has a member at {own}", SOLE_FOUNDER_LISTENS_MS / 1000)
            }
            Some(_) if missing.is_empty() => "all founders are connected".to_owned(),
            Some(enrolled) if enrolled.flags.are_founders_imported => {
                format!("all {founders} founders are needed; waiting for {}. {END_THE_MOVE}", missing.join(", "))
            }
            Some(enrolled) => {
                let addition = self.why_flags_are_outranked(&enrolled.flags);
                format!("all {founders} founders are needed; waiting for {}{addition}", missing.join(", "))
            }
            None if self.joins && (!self.links.is_empty() || self.callers.include_member()) => {
                "waiting to be admitted; on a member's machine, `raftkv status` shows how".to_owned()
            }
            None if self.joins => "waiting for a member of the cluster: none answers at the addresses in `join` or \
                                   `peers`; start the members, or correct that setting and restart this node"
                .to_owned(),
            None if missing.is_empty() => {
                format!("all nodes are connected: waiting for node {} to form the cluster", self.members[0].id)
            }
            None => {
                let ids = Vec::from_iter(self.unconnected().map(|member| member.id));
                format!("waiting for {} of {founders}: {}", ids.len(), named(&ids))
            }
        };
        Some(Finding::new(Kind::NotFormed, text))
    }

    /// The addition to a founder's wait if its founders are not those in its flags (C-134).
    fn why_flags_are_outranked(&self, flags: &InitialFlags) -> &'static str {
        let is_listed = |member: &Member| member.id == self.id || flags.others.contains(&member.peer_address);
        if self.members.len() == flags.others.len() + 1 && self.members.iter().all(is_listed) {
            ""
        } else if self.is_restored_founder() {
            ". A restore or a move from etcd has named them, and the data directory outranks --initial-cluster. For other \
             founders, restore a snapshot. If one is lost for good, stop the others, and start this node once with \
             --force-new-cluster"
        } else {
            ". An earlier start has named them, and the data directory outranks --initial-cluster. To form a new, empty \
             cluster alone, stop this node, move its data directory away, and start it again"
        }
    }

    /// The reason why this node is no working member: another cluster, a peer's refusal, or else what it waits for,
    /// unless that is the nodes in its `peers` setting.
    pub(in crate::replica) fn why_not_formed(&self) -> Option<String> {
        if let Some(blocker) = self.blocker() {
            return Some(blocker.text.clone());
        }
        if self.identity().is_none()
            && let Some(refusal) = self.turned_away.values().next()
        {
            return Some(refusal.finding.text.clone());
        }
        let wait = match self.enrolled {
            Some(_) => self.wait()?.text,
            None if self.joins => "waiting to be admitted".to_owned(),
            None => return None,
        };
        Some(format!("no cluster yet: {wait}"))
    }

    /// The findings about formation: missing members, unsafe settings and refusals.
    pub(in crate::replica) fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        // The obstacles are reported below. Under etcd's flags, a node is refused as a matter of course while it waits.
        let may_waiting_help = self.blocker().is_none() && (self.enrolled.is_some() || self.turned_away.is_empty());
        if may_waiting_help {
            findings.extend(self.wait());
        }
        let missing = Vec::from_iter(self.unconnected().map(|member| member.id));
        if self.identity().is_some() && !missing.is_empty() {
            let text = format!("not connected: {}", named(&missing));
            findings.push(Finding::new(Kind::NotConnected, text).because(FindingCause::NotConnected(missing)));
        }
        let mut find = |kind, text: &str| findings.push(Finding::new(kind, text));
        for member in self.members.iter().filter(|member| self.unreached.contains(&member.id)) {
            let text = format!(
                "node {} is connected, but does not answer at its peer address, {}, or its certificate lacks that \
                 host. If the address is wrong, `etcdctl member update {:x} --peer-urls=URL` corrects it",
                member.id,
                member.peer_address,
                u64::from(member.id.0) + 1
            );
            find(Kind::NotConnected, &text);
        }
        for reserved in self.listed().reservations().map(Listing::as_member) {
            let text = format!(
                "the member at {} was added and has not joined: start it, or run `etcdctl member remove {:x}`",
                reserved.peer_address,
                u64::from(reserved.id.0) + 1
            );
            find(Kind::CatchingUp, &text);
        }
        if let Some(text) = self.why_settings_are_unsafe() {
            find(Kind::UnsafeSettings, &text);
        }
        if self.is_damaged() && self.identity().is_none() {
            find(
                Kind::Replacement,
                "its data was damaged or outdated, and is set aside: the cluster's leader will send it a new copy. \
                 If the other nodes cannot elect one, stop all nodes and run `raftkv recover plan`",
            );
        }
        findings.extend(self.blocker().cloned());
        findings.extend(self.turned_away.values().map(|refusal| refusal.finding.clone()));
        findings.extend(self.unheeded_settings());
        findings
    }

    /// The finding of a node that was founded alone, has other members now, and names none of them in its settings.
    fn why_settings_are_unsafe(&self) -> Option<String> {
        let may_form = !self.joins && self.enrolled.is_none();
        let [own] = &self.initial_members[..] else { return None };
        (may_form && own.id == self.id && self.members.len() > 1).then(|| {
            // The cluster may know this node at former addresses.
            let members = self.members.iter().map(|member| if member.id == own.id { own } else { member });
            let entries = members.map(peer).map(|(id, client, peer)| format!("\"{id}={client}/{peer}\""));
            format!(
                "if node {} lost its data, its settings would form another cluster: set `peers = [{}]` on it, and \
                 restart it",
                own.id,
                Vec::from_iter(entries).join(", ")
            )
        })
    }

    /// The settings that the cluster does not follow (C-240). A node that no member has admitted may be a copy, and
    /// must not be advised to take the original's place.
    fn unheeded_settings(&self) -> Vec<Finding> {
        let is_accepted = self.members.len() == 1 || !self.links.is_empty();
        if self.identity().is_none() || self.enrolled.is_some() || self.is_second_cluster() || !is_accepted {
            return Vec::new();
        }
        let listed = Vec::from_iter(self.initial_members.iter().map(peer));
        let members = Vec::from_iter(self.members.iter().map(peer));
        health::unheeded_settings(self.id, &listed, &members)
    }

    /// Warnings about differences between the `peers` setting and the stored member list, which takes precedence.
    pub(in crate::replica) fn flag_warnings(&self) -> Vec<String> {
        let Some(identity) = self.identity() else { return Vec::new() };
        if self.joins || self.initial_members.is_empty() {
            return Vec::new();
        }
        // No member can record the addresses of a sole one, and it ignores all other entries.
        if self.members.len() == 1 && self.enrolled.is_none() {
            return self.unheeded_settings().into_iter().map(|finding| finding.text).collect();
        }
        let addresses = |member: &Member| format!("{}/{}", member.client_address, member.peer_address);
        let mut warnings = Vec::new();
        for flag in &self.initial_members {
            let id = flag.id;
            let given = addresses(flag);
            warnings.push(match self.configuration.member(id).map(addresses) {
                None => format!("--peers names node {id}, which the cluster does not know: ignored"),
                Some(known) if known == given => continue,
                Some(known) if id == self.id => format!(
                    "this node is at {given} now, and the cluster knows it at {known}: the cluster records the new \
                     addresses once a member has reached them"
                ),
                Some(known) => format!(
                    "--peers puts node {id} at {given}, the cluster knows it at {known}: the cluster's addresses are used"
                ),
            });
        }
        // A node that was added later has `join`, and need not be in anyone's `peers`.
        for member in &self.members {
            let is_founder = identity.members.iter().any(|founder| founder.id == member.id);
            let is_named = self.initial_members.iter().any(|flag| flag.id == member.id);
            if is_founder && !is_named {
                warnings.push(format!("--peers leaves out node {}, which belongs to the cluster", member.id));
            }
        }
        warnings
    }
}
