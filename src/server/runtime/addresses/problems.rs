//! Judges whether others can reach the node where it listens (C-330). Only what the node knows counts: an address that
//! it has never listened on may lead to it through NAT or a proxy.

use std::net::SocketAddr;

use crate::net::listen::is_outside;
use crate::net::port::Port;

/// A listening socket.
#[derive(Clone, Debug)]
pub(super) struct Listening {
    pub(super) port: Port,
    pub(super) address: SocketAddr,
    /// The machine no longer has the address.
    pub(super) is_lost: bool,
    /// The reason why the node does not listen on a new address of the socket's name.
    pub(super) obstacle: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AddressProblems {
    /// Describes a port that has lost its address. The node is not ready then.
    pub(super) loss: Option<String>,
    /// Describes an advertised address that no longer leads to a listening socket.
    stray: Option<String>,
    /// Describes any other reason why the node does not listen where its names lead.
    obstacle: Option<String>,
    /// Native clients cannot reach the node at its advertised address.
    pub(super) is_unreachable: bool,
}

/// The node's advertised client address.
pub(super) struct Advertised {
    name: String,
    /// The port that serves native clients.
    port: Port,
    /// The result of the last successful lookup.
    addresses: Vec<SocketAddr>,
    /// The name has led to one of the node's own sockets. Otherwise something else is meant to answer there.
    was_served: bool,
}

impl AddressProblems {
    pub(super) fn problem(&self) -> Option<&str> {
        self.loss.as_deref().or(self.stray.as_deref()).or(self.obstacle.as_deref())
    }
}

impl Advertised {
    pub(super) fn new(name: String, port: Port) -> Advertised {
        Advertised { name, port, addresses: Vec::new(), was_served: false }
    }

    pub(super) fn resolved(&mut self, addresses: Vec<SocketAddr>) {
        self.addresses = addresses;
    }

    /// `is_local` tells whether the machine has an address.
    pub(super) fn judge(&mut self, all: &[Listening], is_local: impl Fn(SocketAddr) -> bool) -> AddressProblems {
        let of = |port| Vec::from_iter(all.iter().filter(|socket| socket.port == port));
        // A node serves without its pages for operators.
        let serving = [self.port, Port::Peers, Port::Etcd, Port::EtcdHttp, Port::Redis, Port::RedisCluster];
        let for_clients = of(self.port);
        let stray = self.stray(&for_clients, is_local);
        let has_obstacle = for_clients.iter().any(|socket| socket.obstacle.is_some());
        let is_confined = has_obstacle && !for_clients.iter().any(|socket| is_outside(&socket.address));
        AddressProblems {
            loss: serving.into_iter().find_map(|port| loss(&of(port))),
            is_unreachable: stray.is_some() || loss(&for_clients).is_some() || is_confined,
            stray,
            obstacle: all.iter().find_map(|socket| socket.obstacle.clone()),
        }
    }

    fn stray(&mut self, sockets: &[&Listening], is_local: impl Fn(SocketAddr) -> bool) -> Option<String> {
        let socket_at = |address: &SocketAddr| sockets.iter().find(|socket| socket.address == *address);
        if self.addresses.iter().filter_map(socket_at).any(|socket| !socket.is_lost) {
            self.was_served = true;
            return None;
        }
        if !self.was_served || sockets.iter().any(|socket| socket.address.ip().is_unspecified()) {
            return None;
        }
        let address = self.addresses.iter().find(|address| socket_at(address).is_some() || is_local(**address))?;
        let why = match socket_at(address) {
            Some(_) => "which this machine has lost; give it back, or let the name lead to its new address",
            None => "where this node does not listen",
        };
        let obstacle = sockets.iter().find_map(|socket| socket.obstacle.as_deref());
        let remedy = obstacle.or(socket_at(address).is_none().then_some("add that address to its listen addresses"));
        let remedy = remedy.map_or_else(String::new, |remedy| format!("; {remedy}"));
        Some(format!("clients cannot reach this node at {}: that leads to {address}, {why}{remedy}", self.name))
    }
}

/// Describes the loss if the `sockets` of one port have lost an address, and have no other beyond loopback.
fn loss(sockets: &[&Listening]) -> Option<String> {
    let Listening { port, address, obstacle, .. } = sockets.iter().find(|socket| socket.is_lost)?;
    if sockets.iter().any(|socket| !socket.is_lost && is_outside(&socket.address)) {
        return None;
    }
    let remedy = "give the address back, or let the node's name or settings lead to the new one";
    Some(format!(
        "this machine has lost the address {}, on which the node listens for {}; {}",
        address.ip(),
        port.audience(),
        obstacle.as_deref().unwrap_or(remedy)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a list of addresses, in which `1` stands for 10.0.0.1:7400.
    fn addresses(list: &str) -> Vec<SocketAddr> {
        let address = |word: &str| match word {
            "loopback" => "127.0.0.1:7400".to_owned(),
            "wildcard" => "0.0.0.0:7400".to_owned(),
            "proxy" => "10.0.0.1:443".to_owned(),
            number => format!("10.0.0.{number}:7400"),
        };
        list.split(' ').map(|word| address(word).parse().expect("an address")).collect()
    }

    /// Judges a node that listens at `port`, on a machine that has the addresses `local`.
    fn judge(advertised: &mut Advertised, port: Port, [listening, local, named]: [&str; 3]) -> AddressProblems {
        let local = addresses(&format!("{local} loopback wildcard"));
        let is_local = |address: SocketAddr| local.iter().any(|own| own.ip() == address.ip());
        let socket = |address| Listening { port, address, is_lost: !is_local(address), obstacle: None };
        advertised.resolved(addresses(named));
        advertised.judge(&Vec::from_iter(addresses(listening).into_iter().map(socket)), is_local)
    }

    #[test]
    fn only_what_the_node_knows_makes_it_unready_or_unreachable_c330() {
        // The columns: the name at the start; then the sockets, the machine's addresses and the name now.
        for (case, at_start, now, is_ready, is_reachable) in [
            ("nothing has changed", "1", ["1", "1", "1"], true, true),
            ("the node has followed", "1", ["1 2", "2", "2"], true, true),
            ("the address is lost", "1", ["1", "2", "1"], false, false),
            ("it is lost, and the name leads elsewhere", "1", ["1", "2", "9"], false, false),
            ("only loopback is left", "loopback", ["loopback 1", "2", "loopback"], false, false),
            ("one of the name's addresses is lost", "1 2", ["1 2", "2", "1 2"], true, true),
            ("the advertised one of two is lost", "1", ["1 2", "2", "1"], true, false),
            ("the name leads beside the socket", "1", ["1", "1 2", "2"], true, false),
            ("the name now leads through NAT", "1", ["1", "1", "9"], true, true),
            ("it has always done so", "9", ["1", "1", "9"], true, true),
            ("a proxy on this machine answers", "proxy", ["1", "1", "proxy"], true, true),
            ("the listener is a wildcard", "1", ["wildcard", "2", "1"], true, true),
        ] {
            let mut advertised = Advertised::new("db:7400".to_owned(), Port::Clients);
            assert_eq!(
                judge(&mut advertised, Port::Clients, [now[0], "1 2", at_start]),
                AddressProblems::default(),
                "{case}"
            );
            let reach = judge(&mut advertised, Port::Clients, now);
            assert_eq!((reach.loss.is_none(), !reach.is_unreachable), (is_ready, is_reachable), "{case}");
            assert_eq!(reach.problem().is_none(), is_ready && is_reachable, "{case}");
        }
    }

    #[test]
    fn an_obstacle_is_reported_and_cuts_clients_off_if_only_loopback_is_left_c330() {
        for (listening, is_unreachable) in [("loopback", true), ("loopback 1", false)] {
            let obstacle = Some("no route".to_owned());
            let socket =
                |address| Listening { port: Port::Clients, address, is_lost: false, obstacle: obstacle.clone() };
            let sockets = Vec::from_iter(addresses(listening).into_iter().map(socket));
            let reach = Advertised::new("db:7400".to_owned(), Port::Clients).judge(&sockets, |_| true);
            assert_eq!((reach.problem(), reach.is_unreachable), (Some("no route"), is_unreachable), "{listening}");
        }
    }

    #[test]
    fn a_loss_at_another_port_leaves_native_clients_their_way_c330() {
        for (port, is_ready) in [(Port::Peers, false), (Port::Redis, false), (Port::Admin, true), (Port::Probes, true)]
        {
            let reach = judge(&mut Advertised::new("db:7400".to_owned(), Port::Clients), port, ["1", "2", "2"]);
            assert_eq!((reach.loss.is_none(), reach.is_unreachable), (is_ready, false), "{port:?}");
        }
    }
}
