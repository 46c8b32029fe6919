//! Decides what a node does when another cluster lists it (C-40, C-135, C-138).
//!
//! Members dial every member and reservation that they are not connected to, and list all of them in HELLO. A list that
//! has this node, but not its disk, is a *claim*. A call that arrives here although the list lacks this node is
//! *misdirected*: the member's address may have been updated, or a DNS record may be outdated. The flags *object* to a
//! cluster that has another token, that they do not name, or that matches them worse than another caller. A member
//! that has not answered at its updated address counts as a reservation.
//!
//! Some calls only *suggest* that this node is set up wrongly. A founder then forms no cluster. A node that joins, or
//! whose cluster may be a mistake, reports the call. Any other node ignores it. The first row that fits decides:
//!
//! | this node | the call | decision |
//! |---|---|---|
//! | has no other founders | is a restored founder's | it suggests a skipped restore |
//! | | is a founder's | ignore it |
//! | has etcd's flags and a cluster | is for a reservation of its address | it suggests a late MemberAdd |
//! | has a cluster, or was restored or forced | is for a reservation | ignore it |
//! | has no flags that object | is misdirected | it suggests another address |
//! | | is misdirected | ignore it |
//! | was restored or forced | | log it |
//! | has a cluster that may be a mistake | lists most of its founders, and has no other token | stop serving |
//! | has a cluster | | report it |
//! | is a founder with raftkv's own settings | | form no cluster |
//! | has damaged data | is from another cluster | report it |
//! | has flags that object | is from a cluster in which it has no place | report it |
//! | | lists its disk, or is a leader's while no better one is expected | join with the listed id and address |
//! | is a founder | | never form a cluster, and wait for the leader |
//! | joins | | wait for the leader |

use core::net::SocketAddr;

use protocol::format::Member;
use protocol::{ClusterId, NodeId};

use super::NEW;
use super::hello::Caller;
use crate::replica::{InitialFlags, Token};

/// This node's side of a claim: its identity, its stage and its flags.
#[derive(Clone, Debug)]
pub(super) struct Own<'a> {
    /// The node's id, disk id and peer address.
    pub(super) member: Member,
    pub(super) stage: Stage,
    /// The founders of the node's cluster, or of the one that it would form.
    pub(super) founders: &'a [Member],
    /// `None` with raftkv's own settings.
    pub(super) flags: Option<&'a InitialFlags>,
    /// The token that sets the node's cluster apart from others.
    pub(super) token: Option<Token>,
    /// The process has run long enough for every cluster that lists it to have called.
    pub(super) has_listened: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The node's cluster replaces another one on purpose, or will do so.
    Restored,
    /// The node has a cluster. It may be a mistake as long as its founders, this node among them, are still its only
    /// voters. For several founders, that holds only in their first minute.
    Member { may_be_mistake: bool },
    /// The node has no cluster yet, and may form one.
    Founder,
    /// The node waits to be admitted. It may have a place in a cluster, and is bound to that if its data was damaged.
    Joiner { place: Option<ClusterId>, is_damaged: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Ignore,
    Log,
    /// Log the call, and show it in `status` while the calls go on.
    Report(Why),
    /// Form no cluster while the calls go on.
    Block(Why),
    Stop,
    /// Never form a cluster, and take this id if there is one.
    Join(Option<NodeId>),
    /// Wait for a later call of that cluster's leader.
    Wait,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Why {
    NotRestored,
    OlderCluster,
    AddedTooLate,
    OtherAddress,
    OtherData,
    OtherToken,
    NotNamed,
    WorseMatch,
}

/// Decides about the call of a node of another cluster. `recent` has the latest callers, including this one.
pub(super) fn decide(own: &Own, caller: &Caller, recent: &[&Caller]) -> Decision {
    use Decision::{Block, Ignore, Join, Log, Report, Stop, Wait};
    use Stage::{Founder, Joiner, Member, Restored};

    let entry = own.entry_in(caller);
    let Some(claimed) = entry.or(own.flags.and(caller.dialled())) else { return Ignore };
    let is_misdirected = entry.is_none();
    let is_reserved = claimed.incarnation == NEW;
    let lacks_restore = caller.is_restored && own.founders.len() == 1;
    let place = if let Joiner { place, .. } = own.stage { place } else { None };
    let has_place = place == Some(caller.cluster) || caller.lists_disk(own.member.id, own.member.incarnation);
    // A process that has just started does not know yet who else calls.
    let is_final = has_place || own.has_listened || place.is_none() && own.is_unbeatable(caller, recent);
    let is_better = |other: &&Caller| {
        let is_present_leader = Some(other.cluster) == place && other.is_leader;
        let is_candidate = Some(other.cluster) == place || own.objection(other, recent).is_none();
        let is_nearer = (own.distance(other), !is_present_leader) < (own.distance(caller), true);
        other.cluster != caller.cluster && is_candidate && is_nearer
    };
    let objection = own.objection(caller, recent).or(recent.iter().any(is_better).then_some(Why::WorseMatch));
    let suggests = |why| match own.stage {
        Founder => Block(why),
        Joiner { .. } | Member { may_be_mistake: true } => Report(why),
        Member { .. } | Restored => Ignore,
    };
    match (own.stage, objection) {
        _ if lacks_restore => suggests(Why::NotRestored),
        _ if caller.cluster == ClusterId(0) => Ignore,
        // A reservation shows only that somebody has typed this address.
        (Member { .. }, _) if is_reserved && !is_misdirected && own.flags.is_some() => suggests(Why::AddedTooLate),
        (Member { .. } | Restored, _) if is_reserved => Ignore,
        (_, None) if is_misdirected => suggests(Why::OtherAddress),
        (_, Some(_)) if is_misdirected => Ignore,
        (Restored, _) => Log,
        (Member { may_be_mistake: true }, _) if own.has_most_in(caller) && !own.has_other_token(caller) => Stop,
        (Member { .. }, _) => Report(Why::OlderCluster),
        _ if own.flags.is_none() => Block(Why::OlderCluster),
        (Joiner { is_damaged: true, .. }, _) if !has_place => Report(Why::OtherData),
        (_, Some(why)) if !has_place => Report(why),
        // A follower may list a member that was replaced long ago, so only a leader hands out new ids.
        _ if caller.is_leader && is_final || claimed.incarnation == own.member.incarnation => Join(Some(claimed.id)),
        (Founder, _) => Join(None),
        (Joiner { .. }, _) => Wait,
    }
}

impl Own<'_> {
    /// The entry by which the caller claims this node.
    fn entry_in<'c>(&self, caller: &'c Caller) -> Option<&'c Member> {
        let entry = caller.others.iter().find(|entry| self.is_same(&self.member, entry, caller));
        if let Some(flags) = self.flags {
            return entry.or(caller.dialled().filter(|dialled| self.answers_to(flags, &dialled.peer_address)));
        }
        // With raftkv's own settings, a founder that has a cluster blocks formation anyway (C-17).
        let is_outsider = self.founders.iter().all(|founder| founder.id != caller.node);
        entry.filter(|_| caller.cluster != ClusterId(0) && is_outsider && self.has_most_in(caller))
    }

    /// Whether a node without a cluster takes an address at which a call has reached it for its own. etcd resolves both
    /// addresses; here, the caller has done so. Since a DNS record may be outdated, the flags must name the cluster.
    fn answers_to(&self, flags: &InitialFlags, address: &String) -> bool {
        let may_be_own = may_be_same(&self.member.peer_address, address) && !flags.others.contains(address);
        let is_own = flags.alias.as_ref() == Some(address) || may_be_own && !flags.others.is_empty();
        is_own && matches!(self.stage, Stage::Founder | Stage::Joiner { .. })
    }

    /// Whether the caller's `entry` stands for `node`. With raftkv's own settings, the ids must match too. The address
    /// of the dialled entry may then be spelled differently, since the call has arrived.
    fn is_same(&self, node: &Member, entry: &Member, caller: &Caller) -> bool {
        let is_dialled = node.id == self.member.id && caller.dialled() == Some(entry);
        match self.flags {
            Some(_) => entry.peer_address == node.peer_address,
            None => entry.id == node.id && (entry.peer_address == node.peer_address || is_dialled),
        }
    }

    fn has_most_in(&self, caller: &Caller) -> bool {
        let is_listed = |founder: &&Member| caller.others.iter().any(|entry| self.is_same(founder, entry, caller));
        2 * self.founders.iter().filter(is_listed).count() > self.founders.len()
    }

    fn has_other_token(&self, caller: &Caller) -> bool {
        self.token.zip(caller.token).is_some_and(|(own, theirs)| own != theirs)
    }

    /// The reason why the flags rule the caller's cluster out. With the state `existing` there is no token, and a
    /// retired cluster may list the same addresses. One of the listed members must then have called for the cluster.
    fn objection(&self, caller: &Caller, recent: &[&Caller]) -> Option<Why> {
        let flags = self.flags?;
        let is_listed = |address: &String| flags.others.iter().any(|other| may_be_same(other, address));
        let is_named = match flags.token {
            _ if flags.others.is_empty() => true,
            Some(_) => caller.addresses().any(is_listed),
            None => recent.iter().any(|other| other.cluster == caller.cluster && is_listed(&other.address)),
        };
        self.has_other_token(caller).then_some(Why::OtherToken).or((!is_named).then_some(Why::NotNamed))
    }

    /// Whether no other cluster can match the flags better: this one matches exactly, or has every listed member.
    fn is_unbeatable(&self, caller: &Caller, recent: &[&Caller]) -> bool {
        let has_called =
            |listed: &String| recent.iter().any(|it| it.cluster == caller.cluster && it.address == *listed);
        self.distance(caller) == 0 || self.flags.is_some_and(|flags| flags.others.iter().all(has_called))
    }

    /// The number of other members that only the flags or only the caller lists. Flags without any fit every cluster.
    fn distance(&self, caller: &Caller) -> usize {
        let Some(flags) = self.flags.filter(|flags| !flags.others.is_empty()) else { return 0 };
        let missing = flags.others.iter().filter(|other| caller.addresses().all(|address| address != *other));
        let is_surplus = |address: &&String| **address != self.member.peer_address && !flags.others.contains(address);
        missing.count() + caller.addresses().filter(is_surplus).count()
    }
}

/// Whether two addresses may be those of one node. etcd compares them after resolving them, so an IP address cannot
/// rule a name out, and a search domain may complete a name. Such a pair still counts as a difference when callers are
/// compared.
fn may_be_same(one: &str, other: &str) -> bool {
    let is_ip = |address: &str| address.parse::<SocketAddr>().is_ok();
    let has_same_port = one.rsplit(':').next() == other.rsplit(':').next();
    let is_short_for = |short: &str, full: &str| {
        let rest = short.rsplit_once(':').and_then(|(host, _)| full.strip_prefix(host));
        rest.is_some_and(|rest| rest.starts_with('.'))
    };
    let may_be_one_host = is_ip(one) != is_ip(other) || is_short_for(one, other) || is_short_for(other, one);
    one == other || has_same_port && may_be_one_host
}

#[cfg(test)]
mod tests;
