//! Finds the members under etcd's flags that are connected, but do not answer at their recorded addresses (C-134).
//!
//! Such a member works as long as it dials the others. But nobody can fetch a snapshot from it, it cannot rejoin after
//! losing its data, and it cannot connect with a second member of its kind.

use base::time::{Span, Time};
use protocol::NodeId;
use protocol::format::{Hello, HelloReply, Member};

use super::{LinkAction, Links, Target};
use crate::limits;
use crate::replica::{Input, Replica, is_known_by_url};

/// The check of one connected member. It begins anew when the member's addresses change.
#[derive(Debug)]
pub(super) struct AddressCheck {
    pub(super) node: NodeId,
    addresses: Vec<String>,
    /// When the probes began. `None` once the member has answered one.
    open_since: Option<Time>,
}

impl<K: Copy + Ord> Links<K> {
    /// Schedules the probes, and reports their results. Call this a few times a second.
    pub fn check_recorded_addresses(&mut self, now: Time, replica: &mut Replica) {
        let is_checked = |member: &&Member| {
            let hello = self.connected_as(member.id);
            hello.is_some_and(|hello| is_known_by_url(hello) && hello.incarnation == member.incarnation)
        };
        let with_addresses = |member: &Member| (member.id, self.addresses_at(&member.peer_address));
        let wanted = Vec::from_iter(self.members.iter().filter(is_checked).map(with_addresses));
        let mut earlier = std::mem::take(&mut self.address_checks);
        for (node, addresses) in wanted {
            let known = earlier.iter().position(|check| check.node == node && check.addresses == addresses);
            let check = known.map(|position| earlier.swap_remove(position)).unwrap_or_else(|| {
                self.routes.retain(|route| route.target != Target::Recorded(node));
                self.add_route(Target::Recorded(node), &addresses[0], now);
                AddressCheck { node, addresses, open_since: Some(now) }
            });
            self.address_checks.push(check);
        }
        let timeout = Span::millis(limits::PEER_MOVED_MS);
        let is_overdue = |check: &&AddressCheck| check.open_since.is_some_and(|since| now.since(since) >= timeout);
        let unreached = self.address_checks.iter().filter(is_overdue).map(|check| check.node).collect();
        let answered = self.address_checks.iter().filter(|check| check.open_since.is_none());
        let reached = answered.map(|check| (check.node, check.addresses[0].clone())).collect();
        replica.step(now, Input::Probed { reached, unreached });
    }

    /// Handles the reply to a probe of the recorded address of `node`.
    pub(super) fn recorded_answered(&mut self, now: Time, node: NodeId, answer: &HelloReply) -> LinkAction<K> {
        let is_member = |hello: &Hello| hello.node == node && self.member_with(hello).is_some();
        if matches!(answer, HelloReply::Accepted(hello) if is_member(hello)) {
            self.routes.retain(|route| route.target != Target::Recorded(node));
            self.address_checks.iter_mut().filter(|check| check.node == node).for_each(|check| check.open_since = None);
        } else if let Some(route) = self.route(Target::Recorded(node)) {
            route.dial.refused(now);
        }
        LinkAction::Drop("the probe is complete")
    }
}
