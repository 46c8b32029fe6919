//! Compares the `peers` settings of two initial members of a new cluster.

use protocol::NodeId;

/// An entry of `peers`: node id, client address and peer address.
pub type Peer<'a> = (NodeId, &'a str, &'a str);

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
