//! This node's HELLO, and what a peer's HELLO says about its sender. [`protocol::member_list`] has the layout.
//!
//! A reservation is listed without a disk id, and so is a member that has not answered at its updated address.

use protocol::format::{Hello, Member, Purpose};
use protocol::member_list::SenderFlags;
use protocol::{ClusterId, Incarnation, NodeId};

use super::{Formation, NEW};
use crate::replica::Token;

impl Formation {
    pub(in crate::replica) fn hello(&self) -> Hello {
        let mut hello = Hello {
            version_min: protocol::VERSION_MIN,
            version_max: protocol::VERSION_MAX,
            feature_level: protocol::FEATURE_LEVEL,
            purpose: Purpose::Peer,
            cluster: self.cluster(),
            node: self.id,
            incarnation: self.incarnation,
            initial_members: Vec::new(),
            life: self.start_records.own.clone(),
        };
        if self.identity().is_none() {
            hello.initial_members.clone_from(&self.initial_members);
        } else if let Some((own, flags)) = self.own_entry() {
            hello.list_sender(own, flags);
        }
        hello
    }

    /// A member's first entry, which advertises its addresses.
    fn own_entry(&self) -> Option<(Member, SenderFlags)> {
        let mut entry = self.own()?.clone();
        let token = self.enrolled.as_ref().and_then(|enrolled| enrolled.record.token).map(|Token(token)| token);
        // A MemberUpdate counts without a restart, because the flags of the next member that is added have the updated
        // address (C-138).
        let kept = self.kept_address();
        if let Some(recorded) = kept {
            recorded.clone_into(&mut entry.peer_address);
        }
        Some((entry, SenderFlags { token, keeps_address: kept.is_some() }))
    }

    /// Completes the HELLO with which a member dials `to`.
    pub(in crate::replica) fn address(&self, hello: &mut Hello, to: NodeId, leader: Option<NodeId>) {
        let mut places = self.places();
        // An updated address may be mistyped, so an empty node there is no evidence of a lost disk (C-135).
        for place in places.iter_mut().filter(|place| self.former_address(place).is_some()) {
            place.incarnation = NEW;
        }
        if self.identity().is_some() {
            hello.list_members(&places, to, leader);
        }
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
        let SenderFlags { token, keeps_address } = hello.sender_flags();
        Some(Caller {
            cluster: hello.cluster,
            node: hello.node,
            address: hello.advertised()?.peer_address.clone(),
            others: hello.others().cloned().collect(),
            is_leader: hello.leader() == Some(hello.node),
            is_restored: hello.backup_mark().is_some(),
            token: token.map(Token),
            keeps_address,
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

/// Whether the sender runs under etcd's flags. Such a node advertises no client address in HELLO, because it publishes
/// its client URLs through the log.
pub(crate) fn is_known_by_url(hello: &Hello) -> bool {
    hello.advertised().is_some_and(|said| said.client_address.is_empty())
}
