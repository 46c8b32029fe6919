//! Resolves names and routes on this machine, and infers the node id when all nodes share one configuration file.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::os::fd::AsFd as _;
use std::sync::mpsc;
use std::time::Duration;

use client::Address;
use protocol::format::Member;
use raftkv::net::listen::has_address;
use raftkv::system::Signals;

use super::{missing, ConfigError};

/// How this machine reaches another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// The member is on this machine.
    Here,
    /// The member is reached from this local address, either within its network or through a gateway.
    From { ip: IpAddr, is_direct: bool },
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
fn find_route(address: &str) -> Route {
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
            Ok(ip) => return Route::From { ip, is_direct: is_direct(ip, address) },
            Err(error) => why = format!("no route to {}: {error}", address.ip()),
        }
    }
    Route::None(why)
}

/// Determines how this machine reaches the other members. Those whose names get no timely answer may be left out.
pub(super) fn find_routes<'a>(addresses: impl Iterator<Item = &'a str>) -> impl Iterator<Item = Route> {
    ask_each(addresses, find_route, |route| matches!(route, Route::From { .. })).into_values()
}

/// Asks a question about all addresses at once, and returns the answers by position. Once one answer `suffices`, the
/// others get only a moment, so that the name of a dead member does not delay this node's start (C-176).
fn ask_each<'a, T: Send + 'static>(
    addresses: impl Iterator<Item = &'a str>,
    ask: impl Fn(&str) -> T + Clone + Send + 'static,
    suffices: impl Fn(&T) -> bool,
) -> BTreeMap<usize, T> {
    let (sender, receiver) = mpsc::channel();
    for (position, address) in addresses.enumerate() {
        let sender = sender.clone();
        let ask = ask.clone();
        let address = address.to_owned();
        let answer = move || drop(sender.send((position, ask(&address))));
        if Signals::spawn_blocked(answer.clone()).is_err() {
            answer();
        }
    }
    drop(sender);
    let mut answers = BTreeMap::new();
    let mut timeout = Duration::MAX;
    while let Ok((position, answer)) = receiver.recv_timeout(timeout) {
        if suffices(&answer) {
            timeout = Duration::from_millis(raftkv::limits::PEER_LOOKUP_MS);
        }
        answers.insert(position, answer);
    }
    answers
}

/// Returns the source address for a connection to `to`. Connecting a datagram socket sends no packets.
fn source_address(to: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}

/// Whether `to` is in the network of the local address `from`, so that no gateway lies between them.
fn is_direct(from: IpAddr, to: SocketAddr) -> bool {
    // Linux cannot be asked this for IPv6, whose networks have a prefix of 64 bits.
    if let (IpAddr::V6(from), IpAddr::V6(to)) = (from, to.ip()) {
        return from.segments()[..4] == to.segments()[..4];
    }
    let connect = || {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        raftkv::system::forbid_gateways(socket.as_fd())?;
        socket.connect(to)?;
        socket.local_addr()
    };
    connect().is_ok_and(|local| local.ip() == from)
}

/// Returns the id of the only member whose peer address belongs to this machine. `peers` names the list's source.
pub(super) fn own_id(members: &[Member], peers: &str) -> Result<u32, ConfigError> {
    let own_name = host_name();
    let mut own = Vec::new();
    let mut unknown = None;
    let addresses = members.iter().map(|member| member.peer_address.as_str());
    let is_here = move |address: &str| is_here(address, own_name.as_deref());
    for (position, result) in ask_each(addresses, is_here, |result| *result == Ok(true)) {
        match result {
            Ok(true) => own.push(members[position].id.0),
            Ok(false) => {}
            Err(why) => unknown = Some(why),
        }
    }
    match (own.as_slice(), unknown) {
        ([id], _) => Ok(*id),
        ([], Some(why)) => Err(ConfigError::NotYet(format!(
            "cannot determine this node's id yet: none of {peers} has an address of this machine, and {why}; \
             set --id or RAFTKV_ID"
        ))),
        ([], None) => {
            Err(missing("id", &format!("this node's id; none of {peers} has an address of this machine"))
                .while_booting())
        }
        (several, _) => {
            let named: Vec<String> = several.iter().map(u32::to_string).collect();
            let what = format!("this node's id; nodes {} of {peers} have addresses of this machine", named.join(", "));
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

/// Returns true if the address belongs to this machine.
pub(super) fn is_local(address: SocketAddr) -> bool {
    !address.ip().is_unspecified() && has_address(address) == Some(true)
}

fn host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_name_is_not_waited_for_once_another_answer_suffices_c176() {
        let ask = |address: &str| {
            if address == "dead:1" {
                loop {
                    std::thread::park();
                }
            }
            address == "own:1"
        };
        let answers = ask_each(["dead:1", "own:1"].into_iter(), ask, |is_own| *is_own);
        assert_eq!(answers, BTreeMap::from([(1, true)]));
    }

    #[test]
    fn a_lookup_that_outlives_the_start_takes_no_signal_from_the_server() {
        use rustix::process::Signal;

        fn blocked() -> u64 {
            let status = std::fs::read_to_string("/proc/thread-self/status").expect("the thread's status");
            let mask = status.lines().find_map(|line| line.strip_prefix("SigBlk:")).expect("the mask");
            u64::from_str_radix(mask.trim(), 16).expect("a hexadecimal number")
        }
        let before = blocked();
        let bits = [Signal::HUP, Signal::INT, Signal::TERM].map(|signal| 1_u64 << (signal.as_raw() - 1));
        let answers = ask_each(["dead:1"].into_iter(), |_| blocked(), |_| true);
        assert_eq!(answers[&0], before | bits.iter().sum::<u64>());
        assert_eq!(blocked(), before, "a node that waits for a name can still be stopped");
    }
}
