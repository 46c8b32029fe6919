//! Compares a node's `peers` setting with that of another founder, or with the members of its cluster.

use protocol::NodeId;
use protocol::cause::Advice;
use protocol::format::Member;

use crate::{Finding, Kind, named};

/// An entry of `peers`: node id, client address and peer address.
pub type Peer<'a> = (NodeId, &'a str, &'a str);

pub fn peer(member: &Member) -> Peer<'_> {
    (member.id, &member.client_address, &member.peer_address)
}

/// Describes the first entry in which the lists of two nodes differ.
pub fn peers_difference((one, ones): (NodeId, &[Peer<'_>]), (other, others): (NodeId, &[Peer<'_>])) -> Option<String> {
    let entry = |list: &[Peer<'_>], id| {
        let found = list.iter().find(|(node, ..)| *node == id);
        found.map_or_else(
            || format!("no node {id}"),
            |(_, client, peer)| format!("{id}={}/{}", client.escape_debug(), peer.escape_debug()),
        )
    };
    let id = ones.iter().chain(others).map(|(id, ..)| *id).filter(|id| entry(ones, *id) != entry(others, *id)).min()?;
    Some(format!("node {one} has {}, and node {other} has {}", entry(ones, id), entry(others, id)))
}

/// Finds what the operator has `listed` in the settings of node `own`, and the cluster of `members` does not take from
/// there. The findings are in the order in which their remedies are applied.
pub fn unheeded_settings(own: NodeId, listed: &[Peer<'_>], members: &[Peer<'_>]) -> Vec<Finding> {
    [other_address(own, listed, members), still_alone(own, listed, members)].into_iter().flatten().collect()
}

/// Only another member records a new address by itself (C-37), so a sole member needs the operator.
fn other_address(own: NodeId, listed: &[Peer<'_>], members: &[Peer<'_>]) -> Option<Finding> {
    let given @ (_, client, peer) = listed.iter().find(|(id, ..)| *id == own)?;
    let known @ (_, known_client, known_peer) = members.iter().find(|(id, ..)| *id == own)?;
    (given != known).then(|| {
        let text = format!(
            "the cluster knows this node at {known_client}/{known_peer}, but its settings say {client}/{peer}. If the \
             settings are right, run `raftkv member move {own} --client {client} --peer {peer}`"
        );
        Finding::new(Kind::AddressDiffers, text)
    })
}

fn still_alone(own: NodeId, listed: &[Peer<'_>], members: &[Peer<'_>]) -> Option<Finding> {
    let others = Vec::from_iter(listed.iter().map(|(id, ..)| *id).filter(|id| *id != own));
    let is_alone = matches!(members, [(only, ..)] if *only == own);
    (is_alone && !others.is_empty()).then(|| {
        let commands = Vec::from_iter(others.iter().map(|id| format!("`raftkv member add {id}`")));
        let text = "this node is still alone, because `peers` adds no members to a cluster that exists";
        let ways_out = format!(
            ". To keep its data, run it with these `peers`, start {} with the same `peers` and no data, and run {}. To \
             begin without data instead, stop it, move its data directory away, and start it again",
            named(&others),
            commands.join(", then ")
        );
        Finding::new(Kind::StillAlone, text).advising(Advice::AddMember, &ways_out)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_address_and_the_peers_of_a_sole_member_are_findings_c240() {
        let tried = (NodeId(0), "127.0.0.1:7400", "127.0.0.1:7401");
        let zero = (NodeId(0), "db1:7400", "db1:7401");
        let one = (NodeId(1), "db2:7400", "db2:7401");
        let two = (NodeId(2), "db3:7400", "db3:7401");
        let kinds = |listed: &[Peer<'_>], members: &[Peer<'_>]| {
            Vec::from_iter(unheeded_settings(NodeId(0), listed, members).into_iter().map(|finding| finding.kind))
        };
        assert_eq!(kinds(&[zero, one, two], &[tried]), [Kind::AddressDiffers, Kind::StillAlone]);
        assert_eq!(kinds(&[zero, one, two], &[zero]), [Kind::StillAlone]);
        assert_eq!(kinds(&[zero], &[tried, one]), [Kind::AddressDiffers]);
        assert_eq!(kinds(&[zero], &[zero]), []);
        assert_eq!(kinds(&[zero, one, two], &[zero, one]), [], "node 2 may have been removed");
    }
}
