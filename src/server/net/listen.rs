//! Binds listening sockets, one for each configured address of a port.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::{fmt, io};

use base::exit::{self, StartError};
use log::info;
use mio::net::TcpListener;
use socket2::{Domain, Protocol, Socket, Type};

use super::accept::Listeners;
use super::bound::Bound;
use super::port::Port;
use crate::limits;

/// The configured listen addresses of one port.
#[derive(Clone, Debug, Default)]
pub struct ListenAt(pub Vec<Endpoint>);

/// One entry of a list of listen addresses.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// The entry as it was given in the settings.
    pub name: String,
    /// The resolved addresses that no earlier entry has, or the reason why the name does not resolve yet.
    pub addresses: Result<Vec<SocketAddr>, String>,
    /// Whether the endpoint never uses TLS. Otherwise the setting `tls` applies (C-121).
    pub is_plain: bool,
    /// The port that the endpoint serves. The endpoints of the etcd port may differ in this.
    pub port: Port,
    /// `None` if the addresses cannot change, because the host is an IP address or `localhost`.
    pub host: Option<HostName>,
}

/// A name in a listen address, with what a running node needs to follow it as a start would (C-330).
#[derive(Clone, Debug)]
pub struct HostName {
    /// The `host:port` to resolve.
    pub address: String,
    /// The result of the last successful lookup.
    pub found: Vec<SocketAddr>,
    /// Whether clients or other members know the node by this name.
    pub is_own: bool,
    /// The warnings about open access if the endpoint listens beyond loopback, or why the settings forbid that.
    pub beyond_loopback: Result<Vec<String>, String>,
}

impl HostName {
    /// Whether others reach the node by this name, although it leads only to loopback on this machine.
    pub fn is_masked(&self) -> bool {
        self.is_own && !self.found.is_empty() && !self.found.iter().any(is_outside)
    }
}

impl ListenAt {
    /// Returns the list as it was given in the settings.
    pub fn name(&self) -> String {
        self.0.iter().map(|endpoint| endpoint.name.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Returns the addresses that are resolved.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.0.iter().flat_map(|endpoint| endpoint.addresses.iter().flatten().copied())
    }

    /// Returns why a name does not resolve yet.
    pub fn unknown_name(&self) -> Option<&str> {
        self.0.iter().find_map(|endpoint| endpoint.addresses.as_ref().err()).map(String::as_str)
    }

    pub fn has_tls(&self) -> bool {
        self.0.iter().any(|endpoint| !endpoint.is_plain)
    }
}

impl fmt::Display for ListenAt {
    /// Writes the addresses, or the name of those that are unresolved.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.0.iter().map(|endpoint| match &endpoint.addresses {
            Ok(addresses) => joined(addresses),
            Err(_) => format!("{} (not known yet)", endpoint.name),
        });
        f.write_str(&shown.collect::<Vec<_>>().join(" and "))
    }
}

/// Joins the addresses with "and", for use in a message.
pub fn joined(addresses: &[SocketAddr]) -> String {
    addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(" and ")
}

/// Listens on every endpoint of `at`.
pub fn listen(at: &ListenAt) -> Result<Listeners, StartError> {
    let mut listeners = Listeners::default();
    for endpoint in &at.0 {
        listeners.extend(listen_at(endpoint)?);
    }
    Ok(listeners)
}

/// Listens on every address of `at` that belongs to this machine. Fails if there is none.
fn listen_at(at: &Endpoint) -> Result<Listeners, StartError> {
    let audience = at.port.audience();
    let refused = |exit_code, text| Err(StartError { exit_code, text });
    let addresses = match &at.addresses {
        Ok(addresses) => addresses,
        Err(why) => return refused(exit::TRY_AGAIN, format!("cannot listen for {audience}: {why}")),
    };
    let bound = Bound::new(at.clone());
    let mut absent = None;
    for address in addresses {
        // If the system chose the port for the first address, use the same port for the others.
        let mut address = *address;
        address.set_port(bound.addresses().first().map_or(address.port(), SocketAddr::port));
        let Err(error) = listen_too(&bound, address) else { continue };
        let text = format!("cannot listen for {audience} on {address}: {error}");
        match error.raw_os_error() {
            Some(libc::EADDRINUSE) => {
                let text = format!("cannot listen for {audience} on {address}: the port is taken by another process");
                return refused(exit::BUSY, text);
            }
            // Skip this address. IPv6 may be disabled, the address may belong to another machine, or a link-local address may lack its zone.
            Some(libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT | libc::EINVAL) => absent = Some(text),
            Some(libc::EACCES | libc::EPERM) => return refused(exit::REFUSED, text),
            _ => return refused(exit::IO, text),
        }
    }
    match (bound.addresses().is_empty(), absent) {
        (true, Some(text)) => refused(
            exit::TRY_AGAIN,
            format!(
                "{text}: this machine does not have that address now; --listen-client and --listen-peer can name others"
            ),
        ),
        (_, absent) => {
            absent.into_iter().for_each(|text| info!("{text}"));
            Ok(Listeners::tcp(bound))
        }
    }
}

/// Adds a listening socket to those of an endpoint.
pub fn listen_too(bound: &Bound, address: SocketAddr) -> io::Result<()> {
    bound.add(bind(address)?)
}

/// Whether other machines can connect to a socket at this address. That includes a wildcard.
pub fn is_outside(address: &SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

/// Whether the machine has the IP address of `address`, which is tested by binding to it. Returns `None` if the test
/// has failed for another reason, such as a lack of files.
pub fn has_address(mut address: SocketAddr) -> Option<bool> {
    address.set_port(0);
    match UdpSocket::bind(address) {
        Ok(_) => Some(true),
        Err(error) => (error.raw_os_error() == Some(libc::EADDRNOTAVAIL)).then_some(false),
    }
}

/// Binds a listening socket. `[::]` accepts both IPv4 and IPv6, regardless of the system default, and IPv4 alone on a
/// machine without IPv6.
fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking().cloexec(), Some(Protocol::TCP));
    if socket.is_err() && address.ip() == Ipv6Addr::UNSPECIFIED {
        return bind((Ipv4Addr::UNSPECIFIED, address.port()).into());
    }
    let socket = socket?;
    // Allow rebinding as soon as the previous process has exited.
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    socket.bind(&address.into())?;
    // The system may cap the backlog (`net.core.somaxconn`).
    socket.listen(limits::CONNECTIONS_WAITING_MAX)?;
    Ok(TcpListener::from_std(socket.into()))
}

#[cfg(test)]
impl ListenAt {
    /// Returns one endpoint for clients, whose name has these addresses.
    pub(super) fn of_test(addresses: &[&str]) -> ListenAt {
        let addresses = Ok(addresses.iter().map(|address| address.parse().expect("an address")).collect());
        let name = "localhost:0".to_owned();
        ListenAt(vec![Endpoint { name, addresses, is_plain: true, port: Port::Clients, host: None }])
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use base::time::Time;

    use super::*;

    #[test]
    fn every_address_of_a_name_is_listened_on_with_one_port() {
        // No other test holds ports of 127.0.0.3.
        let mut listeners = listen(&ListenAt::of_test(&["127.0.0.1:0", "127.0.0.3:0"])).expect("loopback addresses");
        let addresses = listeners.addresses(Port::Clients);
        assert_eq!(addresses.len(), 2);
        assert_eq!(addresses[0].port(), addresses[1].port());
        let _clients =
            addresses.iter().map(|address| TcpStream::connect(address).expect("it listens")).collect::<Vec<_>>();
        let mut accepted = Vec::new();
        while accepted.len() < 2 {
            listeners.ready();
            listeners.accept(Time(0), 1, |stream| accepted.push(stream.remote().to_string())).expect("there are files");
        }
        assert!(accepted.iter().all(|from| from.starts_with("127.0.0.1:")), "{accepted:?}");
    }

    #[test]
    fn an_address_that_the_machine_lacks_is_left_out_if_there_is_another() {
        // No machine has an address in 192.0.2.0/24.
        let listeners = listen(&ListenAt::of_test(&["192.0.2.1:0", "127.0.0.1:0"])).expect("one is here");
        assert_eq!(listeners.addresses(Port::Clients).len(), 1);
        let error = listen(&ListenAt::of_test(&["192.0.2.1:0"])).expect_err("none is here");
        assert_eq!(error.exit_code, exit::TRY_AGAIN, "{}", error.text);
    }

    #[test]
    fn a_port_in_use_on_any_address_is_an_error() {
        let taken = std::net::TcpListener::bind("127.0.0.2:0").expect("a port");
        let port = taken.local_addr().expect("bound").port();
        let error = listen(&ListenAt::of_test(&[&format!("127.0.0.1:{port}"), &format!("127.0.0.2:{port}")]));
        assert_eq!(error.expect_err("taken").exit_code, exit::BUSY);
    }

    #[test]
    fn the_unspecified_ipv6_address_takes_ipv4_connections() {
        // On a machine without IPv6, only the error can be tested.
        match listen(&ListenAt::of_test(&["[::]:0"])) {
            Ok(listeners) => {
                let port = listeners.addresses(Port::Clients)[0].port();
                TcpStream::connect(("127.0.0.1", port)).expect("both kinds are taken");
            }
            Err(error) => assert_eq!(error.exit_code, exit::TRY_AGAIN, "{}", error.text),
        }
    }
}
