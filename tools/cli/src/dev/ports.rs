//! The ports of a local cluster's nodes, and the search for free ones.
//!
//! Each node has a block of ten ports, and the blocks of a cluster are adjacent. `--base-port 0` draws their place from
//! a range below the ephemeral ports, so that no outgoing connection takes the port of a node that is down.

use std::hash::{BuildHasher as _, RandomState};
use std::net::TcpListener;
use std::ops::Range;

/// The number of ports in a node's block.
pub(super) const BLOCK: u16 = 10;
/// The ports among which `--base-port 0` chooses.
const DRAWN: Range<u16> = 10_000..20_000;
/// The offset of a port that no node uses. A command listens at it to claim the block until its nodes listen.
const CLAIM: u16 = BLOCK - 1;
/// The number of places that a search tries.
const DRAWS_MAX: u32 = 1_000;

/// A port of a node. Its value is the offset in the node's block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Port {
    Client = 0,
    Peer = 1,
    Admin = 2,
    Redis = 3,
    RedisCluster = 4,
    Etcd = 5,
}

/// Free ports for a cluster. No other search returns them while this value exists.
#[derive(Debug)]
pub(super) struct FreePorts {
    pub(super) base: u16,
    _claims: Vec<TcpListener>,
}

impl Port {
    pub(super) const ALL: [Port; 6] =
        [Port::Client, Port::Peer, Port::Admin, Port::Redis, Port::RedisCluster, Port::Etcd];

    /// The name in tables and in JSON.
    pub(super) fn name(self) -> &'static str {
        match self {
            Port::Client => "client",
            Port::Peer => "peer",
            Port::Admin => "admin",
            Port::Redis => "redis",
            Port::RedisCluster => "redis_cluster",
            Port::Etcd => "etcd",
        }
    }
}

impl FreePorts {
    /// Searches at random, because the ports of a stopped cluster look free too, and should rarely be taken.
    pub(super) fn find(nodes: u32) -> Option<FreePorts> {
        let nodes = u16::try_from(nodes).expect("few nodes");
        let places = (DRAWN.end - DRAWN.start) / BLOCK - nodes - 1;
        let random = RandomState::new();
        (0..DRAWS_MAX).find_map(|draw| {
            let place = u16::try_from(random.hash_one(draw) % u64::from(places)).expect("it is below `places`");
            FreePorts::claim(DRAWN.start + (1 + place) * BLOCK, nodes)
        })
    }

    /// Claims the blocks of the nodes, and one more on each side. A killed node's block looks free, but it is beside a
    /// running node's.
    fn claim(base: u16, nodes: u16) -> Option<FreePorts> {
        let blocks = (base - BLOCK..=base + nodes * BLOCK).step_by(BLOCK.into());
        // The claims come first, because probing a port could disturb a node that another command is starting.
        let claims = blocks.clone().map(|block| listen(block + CLAIM)).collect::<Option<_>>()?;
        let mut ports = blocks.flat_map(|block| Port::ALL.map(|port| block + port as u16));
        ports.all(is_free).then_some(FreePorts { base, _claims: claims })
    }
}

pub(super) fn is_free(port: u16) -> bool {
    listen(port).is_some()
}

fn listen(port: u16) -> Option<TcpListener> {
    TcpListener::bind(("127.0.0.1", port)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_not_free_while_they_are_claimed_or_a_neighbour_runs() {
        // Two of these blocks would overlap in nearly every run if the search only drew them.
        let mut found: Vec<FreePorts> = (0..30).map(|_| FreePorts::find(9).expect("free ports")).collect();
        found.sort_by_key(|ports| ports.base);
        assert!(found.windows(2).all(|pair| pair[0].base + 9 * BLOCK <= pair[1].base));
        assert!(found.iter().all(|ports| DRAWN.contains(&ports.base) && DRAWN.contains(&(ports.base + 9 * BLOCK))));

        let base = found[0].base;
        let _node = listen(base + BLOCK + Port::Etcd as u16).expect("the port was free");
        drop(found);
        for killed in [base, base + 2 * BLOCK] {
            assert!(FreePorts::claim(killed, 1).is_none());
        }
    }
}
