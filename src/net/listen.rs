//! Sockets that listen: one for each address that the configuration gives for a kind of connection.

use std::fmt;
use std::io;
use std::net::SocketAddr;

use engine::exit::{self, StartError};
use engine::limits;
use log::info;
use mio::net::TcpListener;
use socket2::{Domain, Protocol, Socket, Type};

use super::accept::Listeners;
use super::port::Port;

/// Where a server listens for one kind of connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenAt {
    /// `host:port`, as the settings name it.
    pub name: String,
    /// The name's addresses on this machine, at least one. Err: why they are not known yet.
    pub addresses: Result<Vec<SocketAddr>, String>,
}

impl fmt::Display for ListenAt {
    /// The addresses, or the name if they are not known.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.addresses {
            Ok(addresses) => f.write_str(&joined(addresses)),
            Err(_) => write!(f, "{} (not known yet)", self.name),
        }
    }
}

/// The addresses as a part of a sentence.
pub fn joined(addresses: &[SocketAddr]) -> String {
    addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(" and ")
}

/// Listens on every address of `at` that this machine has, at least one.
pub fn listen(kind: Port, at: &ListenAt) -> Result<Listeners, StartError> {
    let whom = kind.whom();
    let refused = |exit_code, text| Err(StartError { exit_code, text });
    let addresses = match &at.addresses {
        Ok(addresses) => addresses,
        Err(why) => return refused(exit::TRY_AGAIN, format!("cannot listen for {whom}: {why}")),
    };
    let mut listeners = Vec::new();
    let mut absent = None;
    let mut port = None;
    for address in addresses {
        // The port that the system chose for the first address is that of all.
        let mut address = *address;
        address.set_port(port.unwrap_or(address.port()));
        let bound = bind(address).and_then(|listener| Ok((listener.local_addr()?.port(), listener)));
        let error = match bound {
            Ok((bound, listener)) => {
                port = Some(bound);
                listeners.push(listener);
                continue;
            }
            Err(error) => error,
        };
        let text = format!("cannot listen for {whom} on {address}: {error}");
        match error.raw_os_error() {
            Some(libc::EADDRINUSE) => {
                let text = format!("cannot listen for {whom} on {address}: the port is taken by another process");
                return refused(exit::BUSY, text);
            }
            // IPv6 may be switched off, a name may have addresses of several machines, and a link-local one may lack its zone.
            Some(libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT | libc::EINVAL) => absent = Some(text),
            Some(libc::EACCES | libc::EPERM) => return refused(exit::REFUSED, text),
            _ => return refused(exit::IO, text),
        }
    }
    match (listeners.is_empty(), absent) {
        (true, Some(text)) => refused(
            exit::TRY_AGAIN,
            format!("{text}: this machine does not have that address now; --listen-client and --listen-peer can name others"),
        ),
        (_, absent) => {
            absent.into_iter().for_each(|text| info!("{text}"));
            Ok(Listeners::new(kind, listeners))
        }
    }
}

/// `[::]` stands for all addresses, IPv4 and IPv6, whatever the system's default is; every other address for itself.
fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking().cloexec(), Some(Protocol::TCP))?;
    // A port is free as soon as its last process has ended.
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    socket.bind(&address.into())?;
    // The system may let fewer wait (`net.core.somaxconn`).
    socket.listen(limits::CONNECTIONS_WAITING_MAX)?;
    Ok(TcpListener::from_std(socket.into()))
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use engine::time::Time;

    use super::*;

    fn at(addresses: &[&str]) -> ListenAt {
        let addresses = addresses.iter().map(|address| address.parse().expect("an address")).collect();
        ListenAt { name: "localhost:0".to_owned(), addresses: Ok(addresses) }
    }

    #[test]
    fn every_address_of_a_name_is_listened_on_with_one_port() {
        // No other test holds ports of 127.0.0.3.
        let mut listeners = listen(Port::Clients, &at(&["127.0.0.1:0", "127.0.0.3:0"])).expect("loopback addresses");
        let addresses = listeners.addresses(Port::Clients).expect("bound");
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
        // 192.0.2.0/24 is nobody's.
        let listeners = listen(Port::Clients, &at(&["192.0.2.1:0", "127.0.0.1:0"])).expect("one is here");
        assert_eq!(listeners.addresses(Port::Clients).expect("bound").len(), 1);
        let error = listen(Port::Clients, &at(&["192.0.2.1:0"])).expect_err("none is here");
        assert_eq!(error.exit_code, exit::TRY_AGAIN, "{}", error.text);
    }

    #[test]
    fn a_port_that_one_address_lacks_is_taken() {
        let taken = std::net::TcpListener::bind("127.0.0.2:0").expect("a port");
        let port = taken.local_addr().expect("bound").port();
        let error = listen(Port::Clients, &at(&[&format!("127.0.0.1:{port}"), &format!("127.0.0.2:{port}")]));
        assert_eq!(error.expect_err("taken").exit_code, exit::BUSY);
    }

    #[test]
    fn the_unspecified_ipv6_address_takes_ipv4_connections() {
        // A machine without IPv6 has nothing to test here but the refusal.
        match listen(Port::Clients, &at(&["[::]:0"])) {
            Ok(listeners) => {
                let port = listeners.addresses(Port::Clients).expect("bound")[0].port();
                TcpStream::connect(("127.0.0.1", port)).expect("both kinds are taken");
            }
            Err(error) => assert_eq!(error.exit_code, exit::TRY_AGAIN, "{}", error.text),
        }
    }
}
