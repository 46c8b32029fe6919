//! Free loopback ports for the servers of a benchmark.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::{Mutex, PoisonError};

use generator::random::Random;

/// The lowest port for servers. All their ports lie below the ephemeral range, which starts at 32768. Otherwise an
/// outgoing connection could occupy the port of a server that is being restarted.
const FIRST_PORT: u16 = 12_000;
/// The spacing of the allocated ports. The gap leaves space for a node's other ports.
const PORT_STRIDE: u16 = 4;
/// The distances from a raftkv node's client port to its default admin port, and to the etcd port that it is given.
pub(crate) const ADMIN_PORT_ABOVE: u16 = 2;
pub(super) const ETCD_PORT_ABOVE: u16 = 3;
const PORTS: u64 = 1_900;
/// How many port reservations a process keeps before it releases the oldest. The limit exceeds the number of ports in
/// use at any time.
const RESERVED_MAX: usize = 96;

/// Port reservations. A benchmark uses a TCP port only if it can bind the UDP port with the same number. Holding these
/// UDP sockets therefore keeps other benchmarks on this machine off the TCP ports, even while a server is down.
static RESERVED: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());

/// Reserves `count` loopback addresses. For each address, both its port and the port + 2 are free, and no other
/// benchmark has reserved the address.
pub(super) fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    let mut random = Random::unique();
    let mut held: Vec<[TcpListener; 2]> = Vec::new();
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    for _ in 0..PORTS {
        if held.len() == count {
            break;
        }
        let port = FIRST_PORT + PORT_STRIDE * random.below(PORTS) as u16;
        let Ok(reservation) = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)) else { continue };
        let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
        if let (Ok(own), Ok(above)) = (bind(port), bind(port + ADMIN_PORT_ABOVE)) {
            held.push([own, above]);
            reserved.push_front(reservation);
            reserved.truncate(RESERVED_MAX);
        }
    }
    if held.len() < count {
        return Err(io::Error::new(io::ErrorKind::AddrInUse, "no free ports"));
    }
    held.iter().map(|[own, _]| own.local_addr()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_free_distinct_and_not_ephemeral() {
        let addresses = [20, 20].map(|count| free_addresses(count).expect("free ports")).concat();
        assert!(addresses.iter().all(|address| UdpSocket::bind(address).is_err()), "they are reserved");
        let ports: std::collections::BTreeSet<u16> = addresses.iter().map(SocketAddr::port).collect();
        assert!(ports.len() == 40 && ports.iter().all(|port| (12_000..20_000).contains(port)), "{ports:?}");
        // A child that another test is spawning holds copies of the probing sockets until its exec.
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
        while let Err(error) = TcpListener::bind(addresses[0]) {
            assert!(std::time::Instant::now() < deadline, "{error}");
            std::thread::yield_now();
        }
    }
}
