//! Chooses where a node listens if its own name leads only to loopback, as it does with Debian's `/etc/hosts` (C-330).
//!
//! Such a node also listens on the source addresses of its routes to the other members. A route alone cannot be
//! trusted: while a private network is missing, the default route takes its place, and may leave by a public interface.
//! That looks just like a cluster across routed networks. So the node keeps a [`record`] of the interfaces by which it
//! has reached members, and follows only the routes that leave by those.

pub(super) mod lookup;
mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use base::disk::{Disk, Failed};
use if_addrs::IfAddr;
use ipnet::IpNet;
use notation::quoted;

use self::lookup::{Answer, look_up_members};
use self::record::Interface;
use crate::system;

/// The port for a route that is looked up by its IP address alone. Nothing is sent there.
const ANY_PORT: u16 = 9;
const NAME_AN_ADDRESS: &str = "--listen-client and --listen-peer can name an address";

/// What a node knows about its routes to the other members.
#[derive(Clone, Debug)]
pub struct Routes {
    dir: PathBuf,
    /// The peer addresses of the other members, as far as the settings have them.
    pub(super) others: Vec<String>,
    /// The last successful lookup of each of them, by its position, or else its last error.
    answers: BTreeMap<usize, Answer>,
    trust: Trust,
    /// The interfaces by which members were reached, sorted.
    record: Vec<Interface>,
    /// The record as the data directory has it.
    stored: Vec<Interface>,
    /// The last choice that had no reason to wait.
    pub(super) in_use: BTreeSet<IpAddr>,
}

/// The routes that a node follows, besides those that are in use or in its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trust {
    /// Any route. This holds only for the start of a node that has no record, and so nothing better to go by.
    Any,
    /// A route to a member in the interface's own network. This holds for the rest of such a run, so that a private
    /// network which comes late replaces the default route. It also holds if the record is damaged.
    Direct,
    /// No other route, because the node has started with a record.
    Recorded,
}

/// The addresses on which a node listens besides loopback.
#[derive(Clone, Debug, Default)]
pub struct Choice {
    /// Empty if the other members are on this machine, if there are none, or because of the obstacle.
    pub ips: BTreeSet<IpAddr>,
    /// The reason why an address is missing.
    pub obstacle: Option<String>,
}

/// How this machine reaches a member on another machine.
struct Route {
    source: IpAddr,
    by: Interface,
    /// The member is in the network of `source`.
    is_direct: bool,
}

impl Routes {
    /// Reads the record in the node's directory, which need not exist.
    pub fn new(dir: &Path, others: Vec<String>) -> Routes {
        let (trust, record) = match record::read(&Disk::real(), dir) {
            Some(record) => (Trust::Recorded, record),
            None if dir.join(record::NAME).exists() => (Trust::Direct, Vec::new()),
            None => (Trust::Any, Vec::new()),
        };
        let stored = record.clone();
        Routes { dir: dir.to_owned(), others, answers: BTreeMap::new(), trust, record, stored, in_use: BTreeSet::new() }
    }

    /// Resolves the other members' names, and makes the first choice.
    pub fn choose_at_start(&mut self) -> Choice {
        self.resolved(look_up_members(&self.others));
        self.choose()
    }

    /// Returns the state with which the running node goes on.
    pub(super) fn after_start(&self) -> Routes {
        let trust = if self.trust == Trust::Any { Trust::Direct } else { self.trust };
        Routes { trust, ..self.clone() }
    }

    /// Takes the results of [`look_up_members`]. A failed lookup does not replace a successful one.
    pub(super) fn resolved(&mut self, answers: BTreeMap<usize, Answer>) {
        for (position, answer) in answers {
            if answer.is_ok() || !matches!(self.answers.get(&position), Some(Ok(_))) {
                self.answers.insert(position, answer);
            }
        }
    }

    /// Records the interface that leads to `member`, with which this node has just connected. Members may also be
    /// reached by a public interface while the private one is down, so a connection proves only the first interface.
    ///
    /// `own` is this node's end of the connection. A member that has lost its private address calls from its public
    /// one, and the route back to that says nothing about where the node has been reached.
    pub(super) fn reached(&mut self, own: IpAddr, member: IpAddr) {
        let Ok(Some(route)) = Route::to((member, ANY_PORT).into(), &own_addresses()) else { return };
        if route.source == own && (self.record.is_empty() || self.admits(&route)) {
            self.note(route);
        }
    }

    /// Chooses by the routes that the machine has now. It asks no name server.
    pub(super) fn choose(&mut self) -> Choice {
        let own = own_addresses();
        let recorded = self.record.iter().map(|interface| Ok(vec![(interface.member, ANY_PORT).into()]));
        let members: Vec<Answer> = self.answers.values().cloned().chain(recorded).collect();
        let mut ips = BTreeSet::new();
        let mut refusal = None;
        let mut failure = None;
        let mut is_one_here = false;
        for answer in members {
            match answer.and_then(|addresses| self.best_route(&addresses, &own)) {
                Ok(None) => is_one_here = true,
                Ok(Some(route)) if self.admits(&route) => {
                    ips.insert(route.source);
                    // The record follows its members, and notices when an interface gains a second network.
                    let is_recorded = self.record.iter().any(|interface| interface.member == route.by.member);
                    // No default route stands in for a member in the interface's own network, so that needs no proof.
                    if is_recorded || self.record.is_empty() && route.is_direct {
                        self.note(route);
                    }
                }
                Ok(Some(route)) => refusal = refusal.or_else(|| Some(self.refusal(&route))),
                Err(why) => failure = failure.or(Some(format!("{why} ({NAME_AN_ADDRESS})"))),
            }
        }
        let is_loopback_enough = is_one_here && self.in_use.is_empty() && self.record.is_empty();
        let has_address = is_loopback_enough || !ips.is_empty();
        let obstacle = if has_address { refusal } else { refusal.or(failure) };
        let choice = Choice { ips, obstacle };
        if choice.reason_to_wait().is_none() {
            self.in_use.clone_from(&choice.ips);
        }
        choice
    }

    /// Makes the record durable, if it has changed.
    pub(super) fn store(&mut self, disk: &Disk) -> Result<(), Failed> {
        if self.record != self.stored {
            record::write(disk, &self.dir, &self.record)?;
            self.stored.clone_from(&self.record);
        }
        Ok(())
    }

    fn admits(&self, route: &Route) -> bool {
        let is_trusted = match self.trust {
            Trust::Any => true,
            Trust::Direct => route.is_direct,
            Trust::Recorded => false,
        };
        let is_recorded = self.record.iter().any(|interface| route.leaves_by(interface));
        is_recorded || is_trusted || self.in_use.contains(&route.source)
    }

    /// Returns the first route to one of a member's addresses, and prefers one that the node follows.
    fn best_route(&self, addresses: &[SocketAddr], own: &[OwnAddress]) -> Result<Option<Route>, String> {
        let rank = |route: &Result<Option<Route>, String>| match route {
            Ok(None) => 0,
            Ok(Some(route)) if self.admits(route) => 1,
            Ok(Some(_)) => 2,
            Err(_) => 3,
        };
        addresses.iter().map(|address| Route::to(*address, own)).min_by_key(rank).expect("a name has an address")
    }

    fn note(&mut self, mut route: Route) {
        // A public address that is missing for a while must not make the whole interface count again.
        if let Some(known) = self.record.iter().find(|interface| route.leaves_by(interface)) {
            route.by.network = std::cmp::max_by_key(known.network, route.by.network, IpNet::prefix_len);
        }
        self.record.retain(|interface| interface.member != route.by.member && !route.leaves_by(interface));
        self.record.push(route.by);
        self.record.sort();
    }

    fn refusal(&self, Route { source, by, .. }: &Route) -> String {
        let path = self.dir.join(record::NAME);
        let path = quoted(&std::path::absolute(&path).unwrap_or(path).display().to_string());
        let known = match &self.record[..] {
            [] => "no member is on record as reached from there".to_owned(),
            all => format!(
                "the members were reached by {}",
                Vec::from_iter(all.iter().map(Interface::to_string)).join(" and ")
            ),
        };
        format!(
            "the route to {} leaves from {source} on {}, but {known} (if the node is meant to listen on {source}, run \
             `rm -f {path}` and restart it)",
            by.member, by.name
        )
    }
}

impl Choice {
    /// A node waits if it needs an address besides loopback, and has none.
    pub fn reason_to_wait(&self) -> Option<&str> {
        self.obstacle.as_deref().filter(|_| self.ips.is_empty())
    }

    /// Returns the `loopback` addresses of the node's name together with the chosen ones, or the reason to wait.
    pub fn added_to(&self, loopback: &[SocketAddr]) -> Answer {
        if let Some(why) = self.reason_to_wait() {
            return Err(why.to_owned());
        }
        let chosen = self.ips.iter().map(|ip| SocketAddr::new(*ip, loopback[0].port()));
        Ok(loopback.iter().copied().chain(chosen).collect())
    }
}

impl Route {
    /// Returns `None` if the member is on this machine.
    fn to(address: SocketAddr, own: &[OwnAddress]) -> Result<Option<Route>, String> {
        let member = address.ip().to_canonical();
        let own_with = |ip| own.iter().find(|own| own.network.addr() == ip);
        if member.is_loopback() || own_with(member).is_some() {
            return Ok(None);
        }
        let source = source_address(address).map_err(|error| format!("no route to {member}: {error}"))?;
        let unknown = || format!("the route to {member} leaves from {source}, whose interface cannot be found");
        let OwnAddress { interface, network } = own_with(source).ok_or_else(unknown)?;
        let family = IpNet::new_assert(source, 0);
        let mut on_interface =
            own.iter().filter(|other| other.interface == *interface).map(|other| other.network.addr());
        let is_shared = on_interface.any(|other| family.contains(&other) && !network.contains(&other));
        let meant = if is_shared { network.trunc() } else { family.trunc() };
        let by = Interface { name: interface.clone(), network: meant, member };
        Ok(Some(Route { source, by, is_direct: network.contains(&member) }))
    }

    fn leaves_by(&self, interface: &Interface) -> bool {
        self.by.name == interface.name && interface.network.contains(&self.source)
    }
}

/// An address of this machine.
struct OwnAddress {
    interface: String,
    /// The address with the length of its prefix.
    network: IpNet,
}

/// Leaves out the link-local addresses of IPv6, which every interface has. If the list cannot be read, every route has
/// an unknown interface.
fn own_addresses() -> Vec<OwnAddress> {
    let convert = |own: if_addrs::Interface| {
        let prefix = match &own.addr {
            IfAddr::V4(address) => address.prefixlen,
            IfAddr::V6(address) if address.is_link_local() => return None,
            IfAddr::V6(address) => address.prefixlen,
        };
        Some(OwnAddress { network: IpNet::new(own.ip(), prefix).ok()?, interface: own.name })
    };
    if_addrs::get_if_addrs().unwrap_or_default().into_iter().filter_map(convert).collect()
}

/// Returns the source address for a connection to `to`. Connecting a datagram socket sends no packets.
fn source_address(to: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    if to.is_ipv6() {
        // A kernel without the option makes its usual choice.
        let _ = system::prefer_stable_source(socket.as_fd());
    }
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip().to_canonical())
}
