//! The file in which a node records the interfaces by which it has reached other members (C-330).
//!
//! ```text
//! raftkv interfaces 1
//! 10.0.0.11 10.0.0.0/24 eth1     for each interface: the member last reached, the interface's network, and its name
//! end 5d1c8a3e                   the CRC-32C of the lines above
//! ```
//!
//! The network is `0.0.0.0/0` or `::/0` as long as the interface has only had one network of that family. The node then
//! follows the interface into any other, as a machine needs that gets its address by DHCP.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use base::disk::{Disk, Failed};
use engine::node::text_file;
use ipnet::IpNet;

pub(super) const NAME: &str = "interfaces";
const HEADER: &str = "raftkv interfaces 1\n";

/// An interface by which a member is reached.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Interface {
    pub(super) name: String,
    /// The addresses of the interface that are meant. It may have a public one beside them.
    pub(super) network: IpNet,
    /// The route to this address can still be followed when the settings name no present member.
    pub(super) member: IpAddr,
}

/// Returns `None` if the file cannot be read, is damaged, or has another version.
pub(super) fn read(disk: &Disk, dir: &Path) -> Option<Vec<Interface>> {
    let text = text_file::read(disk, &dir.join(NAME)).ok()??;
    let parse = |line: &str| {
        let (member, rest) = line.split_once(' ')?;
        let (network, name) = rest.split_once(' ')?;
        Some(Interface { name: name.to_owned(), network: network.parse().ok()?, member: member.parse().ok()? })
    };
    text.strip_prefix(HEADER)?.lines().map(parse).collect()
}

pub(super) fn write(disk: &Disk, dir: &Path, interfaces: &[Interface]) -> Result<(), Failed> {
    let lines = interfaces.iter().map(|Interface { name, network, member }| format!("{member} {network} {name}\n"));
    text_file::write(disk, dir, NAME, format!("{HEADER}{}", String::from_iter(lines)))
}

impl fmt::Display for Interface {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.network {
            IpNet::V4(network) if network.prefix_len() == 0 => write!(f, "{} with IPv4", self.name),
            IpNet::V6(network) if network.prefix_len() == 0 => write!(f, "{} with IPv6", self.name),
            network => write!(f, "{} in {network}", self.name),
        }
    }
}
