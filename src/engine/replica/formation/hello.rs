//! The member list in a peer's HELLO. Released versions fix its layout, which has meaning by position:
//!
//! | the sender | lists |
//! |---|---|
//! | has no cluster | its founders, or only itself if it joins. Each `incarnation` is the [`mark`] of its backup |
//! | is a member that answers | itself |
//! | is a member that dials | itself, the dialled node, the other members and reservations, and its leader again |
//!
//! A reservation is listed without a disk id, and so is a member that has not answered at its updated address.
//! Earlier versions ignore the `incarnation` of a member's first entry, so it carries a [`Token`] and two flags.

use protocol::format::{Hello, Member, Purpose};
use protocol::{ClusterId, Incarnation, NodeId};

use super::{Formation, NEW};
use crate::replica::Token;

/// The feature level from which the flags are sent. Before it, a restored member has its mark in their place.
const FLAGS_LEVEL: u32 = 8;
const HAS_TOKEN: u64 = 1 << 32;
const KEEPS_ADDRESS: u64 = 1 << 33;

impl Formation {
    pub(in crate::replica) fn hello(&self) -> Hello {
        Hello {
            version_min: protocol::VERSION_MIN,
            version_max: protocol::VERSION_MAX,
            feature_level: protocol::FEATURE_LEVEL,
            purpose: Purpose::Peer,
            cluster: self.cluster(),
            node: self.id,
            incarnation: self.incarnation,
            initial_members: match self.identity() {
                Some(_) => Vec::from_iter(self.own_entry()),
                None => self.initial_members.clone(),
            },
            life: self.start_records.own.clone(),
        }
    }

    /// A member's first entry, which advertises its addresses. Older versions ignore them.
    fn own_entry(&self) -> Option<Member> {
        let mut entry = self.own()?.clone();
        let token = self.enrolled.as_ref().and_then(|enrolled| enrolled.record.token);
        let mut flags = token.map_or(0, |Token(token)| HAS_TOKEN | u64::from(token));
        // A MemberUpdate counts without a restart, because the flags of the next member that is added have the updated
        // address (C-138).
        if let Some(recorded) = self.kept_address() {
            recorded.clone_into(&mut entry.peer_address);
            flags |= KEEPS_ADDRESS;
        }
        Some(Member { incarnation: Incarnation(flags), ..entry })
    }

    /// Completes the HELLO with which a member dials `to`.
    pub(in crate::replica) fn address(&self, hello: &mut Hello, to: NodeId, leader: Option<NodeId>) {
        let mut places = self.places();
        // An updated address may be mistyped, so an empty node there is no evidence of a lost disk (C-135).
        for place in places.iter_mut().filter(|place| self.former_address(place).is_some()) {
            place.incarnation = NEW;
        }
        let place = |id| places.iter().find(move |member| member.id == id);
        let Some(dialled) = place(to).filter(|_| self.identity().is_some()) else { return };
        let others = places.iter().filter(|member| ![self.id, to].contains(&member.id));
        hello.initial_members.extend([dialled].into_iter().chain(others).chain(leader.and_then(place)).cloned());
    }
}

/// The sender of a HELLO, with its list decoded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Caller {
    /// The sender's cluster, or 0 if it is still a founder.
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) address: String,
    /// The other members and reservations, or the other founders. A member has the node that it dials first.
    pub(super) others: Vec<Member>,
    pub(super) is_leader: bool,
    /// The sender is a founder that was restored from a backup.
    pub(super) is_restored: bool,
    pub(super) token: Option<Token>,
    /// The sender's flags have not changed, so it does not ask for its address to be recorded (C-134).
    pub(super) keeps_address: bool,
}

impl Caller {
    pub(super) fn of(hello: &Hello) -> Option<Caller> {
        let own = advertised(hello)?;
        let is_member = hello.cluster != ClusterId(0);
        let flags = if is_member && hello.feature_level >= FLAGS_LEVEL { own.incarnation.0 } else { 0 };
        let (last, earlier) = hello.initial_members.split_last()?;
        let names_leader = is_member && earlier.iter().any(|member| member.id == last.id);
        let listed = if names_leader { earlier } else { &hello.initial_members };
        Some(Caller {
            cluster: hello.cluster,
            node: hello.node,
            address: own.peer_address.clone(),
            others: listed.iter().filter(|member| member.id != hello.node).cloned().collect(),
            is_leader: names_leader && last.id == hello.node,
            is_restored: !is_member && mark(listed) != NEW,
            token: (flags & HAS_TOKEN != 0).then_some(Token(flags as u32)),
            keeps_address: flags & KEEPS_ADDRESS != 0,
        })
    }

    /// The member or reservation that a member has dialled.
    pub(super) fn dialled(&self) -> Option<&Member> {
        self.others.first().filter(|_| self.cluster != ClusterId(0))
    }

    /// The peer addresses of all nodes in the list, the sender's first.
    pub(super) fn addresses(&self) -> impl Iterator<Item = &String> {
        [&self.address].into_iter().chain(self.others.iter().map(|member| &member.peer_address))
    }

    pub(super) fn lists_disk(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.others.iter().any(|member| (member.id, member.incarnation) == (node, incarnation))
    }
}

/// The entry of a HELLO's sender in its own member list.
pub(crate) fn advertised(hello: &Hello) -> Option<&Member> {
    hello.initial_members.iter().find(|member| member.id == hello.node)
}

/// Whether the sender runs under etcd's flags. Such a node advertises no client address in HELLO, because it publishes
/// its client URLs through the log.
pub(crate) fn is_known_by_url(hello: &Hello) -> bool {
    advertised(hello).is_some_and(|said| said.client_address.is_empty())
}

/// The mark that identifies the backup from which these founders were restored, or [`NEW`].
pub(super) fn mark(founders: &[Member]) -> Incarnation {
    founders.first().map_or(NEW, |member| member.incarnation)
}
