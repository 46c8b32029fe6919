//! The initial members of a cluster.

use std::str::FromStr;

use protocol::address::Address;
use protocol::format::Member;
use protocol::{Incarnation, NodeId};

use super::list::{items, tight};
use super::{Notation, ParseError, unquoted};

/// The initial members of a cluster, in the order given: `ID=CLIENT/PEER,...`. See [`items`] for the accepted separators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peers(pub Vec<Member>);

impl Notation for Peers {
    const IS_LIST: bool = true;

    fn read(text: &str) -> Result<Self, ParseError> {
        text.parse().map_err(ParseError::Shape)
    }

    fn show(&self) -> String {
        let member = |member: &Member| format!("{}={}/{}", member.id, member.client_address, member.peer_address);
        self.0.iter().map(member).collect::<Vec<_>>().join(",")
    }
}

impl FromStr for Peers {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let members =
            items(&tight(unquoted(text), &['=', '/'])).into_iter().map(member).collect::<Result<Vec<_>, _>>()?;
        if members.is_empty() {
            return Err("no peers; write ID=CLIENT/PEER,... for example 0=127.0.0.1:7400/127.0.0.1:7401".to_owned());
        }
        Ok(Peers(members))
    }
}

fn member(text: &str) -> Result<Member, String> {
    let shape = || format!("`{text}` is not ID=CLIENT/PEER, for example 0=127.0.0.1:7400/127.0.0.1:7401");
    let (id, addresses) = text.split_once('=').ok_or_else(shape)?;
    let id = id.parse().map_err(|_| shape())?;
    if addresses.contains("://") {
        protocol::address::check_address(addresses)?;
    }
    let (client, peer) = addresses.split_once('/').ok_or_else(shape)?;
    for address in [client, peer] {
        protocol::address::check_address(address).map_err(|why| format!("node {id}: {why}"))?;
    }
    Ok(Member {
        id: NodeId(id),
        incarnation: Incarnation(0),
        client_address: client.to_owned(),
        peer_address: peer.to_owned(),
    })
}

/// Explains why these members cannot form a cluster: a duplicate id or address, or a wildcard address such as `0.0.0.0`.
pub fn conflict(members: &[Member]) -> Option<String> {
    let mut ids: Vec<NodeId> = members.iter().map(|member| member.id).collect();
    ids.sort_unstable();
    if let Some(pair) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
        return Some(format!("names node {} twice", pair[0]));
    }
    let addresses = members.iter().flat_map(|member| [&member.client_address, &member.peer_address]);
    let mut addresses: Vec<String> =
        addresses.filter(|address| !address.is_empty()).map(|address| address.to_ascii_lowercase()).collect();
    addresses.sort();
    if let Some(pair) = addresses.windows(2).find(|pair| pair[0] == pair[1]) {
        return Some(format!("uses the address {} twice", pair[0]));
    }
    let is_nowhere = |address: &&String| Address::parse(address).is_ok_and(|address| address.is_unspecified());
    let nowhere = addresses.iter().find(is_nowhere)?;
    Some(format!(
        "advertises the wildcard address {nowhere}, which other machines cannot connect to; use an address that \
         reaches the node"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const THREE: &str = "0=a:1/a:2,1=b:1/b:2,2=[::1]:1/[::1]:2";

    #[test]
    fn three_peers_are_three_however_they_are_separated() {
        let three: Peers = THREE.parse().expect("peers");
        assert_eq!(three.0.len(), 3);
        assert_eq!(three.show(), THREE);
        for separator in [" ", ";", "; ", "\n", "\r\n", " , ", ",\n  ", "\t", "\u{3000}"] {
            assert_eq!(THREE.replace(',', separator).parse(), Ok(three.clone()), "{separator:?}");
        }
        for text in [
            format!("\"{THREE}\"\r"),
            format!("{THREE},"),
            THREE.replace('=', " = ").replace('/', " / "),
            THREE.replace('=', "= ").replace(',', " "),
            format!("[\"{}\"]", THREE.replace(',', "\", \"")),
        ] {
            assert_eq!(text.parse(), Ok(three.clone()), "{text}");
        }
    }

    #[test]
    fn an_invalid_peer_is_named_in_the_error() {
        for (text, words) in [
            ("", "no peers"),
            (" , ", "no peers"),
            ("0=a:1", "`0=a:1` is not ID=CLIENT/PEER"),
            ("a:1/a:2", "`a:1/a:2` is not ID=CLIENT/PEER"),
            ("n0=a:1/a:2", "`n0=a:1/a:2` is not"),
            ("0=a:1/a:2|1=b:1/b:2", "node 0: `a:2|1=b:1/b:2` is not host:port"),
            ("0=a:1/a:2,1=b/b:2", "node 1: `b` is not host:port"),
            ("0=a:1/a:0", "node 0: `a:0` is not host:port"),
            ("0=http://a:1/a:2", "omit `http://`"),
            ("0=a:1/a:2 # first", "`#` is not ID=CLIENT/PEER"),
        ] {
            let why = text.parse::<Peers>().expect_err(text);
            assert!(why.contains(words), "{text}: {why}");
        }
    }

    #[test]
    fn members_that_cannot_be_one_cluster() {
        let conflict = |text: &str| conflict(&text.parse::<Peers>().expect(text).0);
        assert_eq!(conflict(THREE), None);
        assert_eq!(conflict("0=a:1/a:2,0=b:1/b:2").as_deref(), Some("names node 0 twice"));
        assert_eq!(conflict("0=a:1/a:2,1=A:2/b:2").as_deref(), Some("uses the address a:2 twice"));
        for address in ["0.0.0.0:2", "[::]:2", "[::0]:2", "0:2"] {
            let why = conflict(&format!("0=a:1/a:2,1=b:1/{address}")).expect(address);
            assert!(why.contains(address), "{why}");
        }
    }
}
