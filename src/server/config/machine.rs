//! Resolves names and routes on this machine, and infers the node id when all nodes share one configuration file.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};

use client::Address;
use protocol::format::Member;

use super::{missing, ConfigError};

/// How this machine reaches another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// The member is on this machine.
    Here,
    /// The member is reached from this local address.
    From(IpAddr),
    /// The member is unreachable for the given reason: its name does not resolve, or there is no route.
    None(String),
}

/// Resolves `host:port` to distinct addresses. An error may be temporary.
pub(super) fn look_up(address: &str) -> Result<Vec<SocketAddr>, String> {
    let Address { host, port } = Address::parse(address)?;
    let found = (host, port).to_socket_addrs().map_err(|error| {
        let words = error.to_string();
        let cause = words.strip_prefix("failed to lookup address information: ").unwrap_or(&words);
        format!("{host} has no address yet: {cause}")
    })?;
    let mut addresses: Vec<SocketAddr> = Vec::new();
    for address in found {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    if addresses.is_empty() {
        return Err(format!("{host} has no address yet"));
    }
    Ok(addresses)
}

/// Determines how this machine reaches `host:port`.
pub(super) fn find_route(address: &str) -> Route {
    let addresses = match look_up(address) {
        Ok(addresses) => addresses,
        Err(why) => return Route::None(why),
    };
    if addresses.iter().any(|address| is_local(*address)) {
        return Route::Here;
    }
    let mut why = String::new();
    for address in addresses {
        match source_address(address) {
            Ok(from) => return Route::From(from),
            Err(error) => why = format!("no route to {}: {error}", address.ip()),
        }
    }
    Route::None(why)
}

/// Returns the source address for a connection to `to`. Connecting a datagram socket sends no packets.
fn source_address(to: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}

/// Returns the id of the only member whose peer address belongs to this machine.
pub(super) fn own_id(members: &[Member]) -> Result<u32, ConfigError> {
    let own_name = host_name();
    let mut own = Vec::new();
    let mut unknown = None;
    for member in members {
        match is_here(&member.peer_address, own_name.as_deref()) {
            Ok(true) => own.push(member.id.0),
            Ok(false) => {}
            Err(why) => unknown = Some(why),
        }
    }
    match (own.as_slice(), unknown) {
        ([id], _) => Ok(*id),
        ([], Some(why)) => Err(ConfigError::NotYet(format!(
            "cannot determine this node's id yet: none of --peers has an address of this machine, and {why}; \
             set --id or RAFTKV_ID"
        ))),
        ([], None) => Err(missing("id", "this node's id; none of --peers has an address of this machine")),
        (several, _) => {
            let named: Vec<String> = several.iter().map(u32::to_string).collect();
            let what = format!("this node's id; nodes {} of --peers have addresses of this machine", named.join(", "));
            Err(missing("id", &what))
        }
    }
}

/// Returns true if the host is this machine: it has this machine's name, or resolves to a local address.
fn is_here(address: &str, own_name: Option<&str>) -> Result<bool, String> {
    let host = Address::parse(address).map_or("", |address| address.host);
    if own_name.is_some_and(|own| own == host || own.split('.').next() == Some(host)) {
        return Ok(true);
    }
    Ok(look_up(address)?.into_iter().any(is_local))
}

/// Returns true if the address belongs to this machine, which is tested by binding to it.
pub(super) fn is_local(mut address: SocketAddr) -> bool {
    address.set_port(0);
    !address.ip().is_unspecified() && TcpListener::bind(address).is_ok()
}

fn host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}
