//! Describes the state of formation to the operator: findings for the status, and warnings about the `peers` setting.

use health::{Finding, Kind};
use protocol::format::Member;
use protocol::roster::Listing;
use protocol::NodeId;

use super::{is_elsewhere, Formation, NEW};

impl Formation {
    /// The findings about formation: missing members, unsafe settings and refusals.
    pub(in crate::replica) fn findings(&self) -> Vec<Finding> {
        let missing = Vec::from_iter(self.unconnected().map(|member| member.id));
        let mut findings = Vec::new();
        let mut find = |kind, text: &str| findings.push(Finding::new(kind, text));
        match (self.identity(), missing.is_empty()) {
            (None, _) if self.enrolled.is_some() && self.blocker().is_none() => {
                find(Kind::NotFormed, &self.wait_by_url().unwrap_or_default())
            }
            // Waiting will not help, and the obstacle is reported below.
            (None, _) if self.obstacle().is_some() => {}
            (None, _) if self.joins => {
                find(Kind::NotFormed, "waiting for a member of the cluster: no --join address answers")
            }
            (None, false) => find(
                Kind::NotFormed,
                &format!("waiting for {} of {}: {}", missing.len(), self.members().len(), nodes(&missing)),
            ),
            (None, true) => find(
                Kind::NotFormed,
                &format!("all nodes are connected: waiting for node {} to form the cluster", self.lowest()),
            ),
            (Some(_), false) => find(Kind::NotConnected, &format!("not connected: {}", nodes(&missing))),
            (Some(_), true) => {}
        }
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
        for reserved in self.listed.reservations().map(Listing::as_member) {
            let text = format!(
                "the member at {} was added and has not joined: start it, or run `etcdctl member remove {:x}`",
                reserved.peer_address,
                u64::from(reserved.id.0) + 1
            );
            find(Kind::CatchingUp, &text);
        }
        let may_form = !self.joins && self.enrolled.is_none();
        let names_nobody = may_form && matches!(&self.initial_members[..], [only] if only.id == self.id);
        if names_nobody && self.members.len() > 1 {
            let id = self.id;
            let text = format!(
                "if node {id} lost its data, its settings would form another cluster: start it with --join from now on"
            );
            find(Kind::UnsafeSettings, &text);
        }
        if self.start_records.own.former != NEW && self.identity().is_none() {
            find(
                Kind::Replacement,
                "its data was damaged or outdated, and is set aside: the cluster's leader will send it a new copy",
            );
        }
        let refusals = self.blocker().into_iter().chain(self.turned_away.values());
        refusals.for_each(|text| find(Kind::Refused, text));
        findings
    }

    /// The obstacle, or else what a node without a cluster waits for, unless that is the nodes in its `peers` setting.
    pub(in crate::replica) fn why_not_formed(&self) -> Option<String> {
        let wait = || self.wait_by_url().or_else(|| self.joins.then(|| "waiting to be admitted".to_owned()));
        self.obstacle().cloned().or_else(|| wait().map(|wait| format!("no cluster yet: {wait}")))
    }

    /// Warnings about differences between the `peers` setting and the stored member list, which takes precedence.
    pub(in crate::replica) fn flag_warnings(&self) -> Vec<String> {
        if self.identity().is_none() || self.joins {
            return Vec::new();
        }
        let mut warnings = Vec::new();
        for flag in &self.initial_members {
            match self.members.iter().find(|member| member.id == flag.id) {
                None => {
                    warnings.push(format!("--peers names node {}, which the cluster does not know: ignored", flag.id))
                }
                Some(member)
                    if member.id == self.id
                        && is_elsewhere(member, &Member { incarnation: member.incarnation, ..flag.clone() }) =>
                {
                    warnings.push(format!(
                        "this node is at {}/{} now, and the cluster knows it at {}/{}: the cluster records the new addresses once a member has reached them",
                        flag.client_address, flag.peer_address, member.client_address, member.peer_address
                    ));
                }
                Some(member)
                    if (&member.client_address, &member.peer_address) != (&flag.client_address, &flag.peer_address) =>
                {
                    warnings.push(format!(
                        "--peers puts node {} at {}/{}, the cluster knows it at {}/{}: the cluster's addresses are used",
                        flag.id, flag.client_address, flag.peer_address, member.client_address, member.peer_address
                    ));
                }
                Some(_) => {}
            }
        }
        let unnamed = |member: &&Member| !self.initial_members.iter().any(|flag| flag.id == member.id);
        if !self.initial_members.is_empty() {
            for member in self.members.iter().filter(unnamed) {
                warnings.push(format!("--peers leaves out node {}, which belongs to the cluster", member.id));
            }
        }
        warnings
    }
}

/// Formats node ids as "node 4" or "nodes 4, 5, 6".
fn nodes(ids: &[NodeId]) -> String {
    let list: Vec<String> = ids.iter().map(NodeId::to_string).collect();
    format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, list.join(", "))
}
