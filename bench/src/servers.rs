//! raftkv servers that a benchmark starts as child processes, on free loopback ports and in a scratch directory.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use client::{Access, Cause, Client, Settings};
use protocol::reply::{Status, TakenSnapshot};

use crate::child::{tied_to_this_process, Children, Signal};
use crate::random::Random;
use crate::scratch;

/// The time limit for a cluster to start serving.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a snapshot request is retried. A snapshot of ten million keys takes two minutes.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
/// The delay between attempts to take a snapshot.
const SNAPSHOT_PAUSE: Duration = Duration::from_millis(100);

/// A local raftkv cluster. Dropping it kills the processes and keeps the files.
pub struct Servers {
    dir: PathBuf,
    /// Client and peer address of each node.
    addresses: Vec<(String, String)>,
    /// The program to run, if it is not this one.
    program: Option<PathBuf>,
    flags: Vec<String>,
    /// The credentials that a client needs to connect.
    access: Access,
    has_etcd: bool,
    children: Children,
}

impl Servers {
    /// Starts `nodes` servers on empty directories below `dir` and waits until they serve.
    pub fn start(dir: &Path, nodes: u32, flags: &[&str]) -> io::Result<Servers> {
        Servers::prepare(dir, nodes, flags)?.start_all()
    }

    /// Like [`Servers::start`], with an etcd port [`ETCD_PORT_ABOVE`] each client port.
    pub(crate) fn start_with_etcd(dir: &Path, nodes: u32) -> io::Result<Servers> {
        Servers { has_etcd: true, ..Servers::prepare(dir, nodes, &[])? }.start_all()
    }

    fn start_all(mut self) -> io::Result<Servers> {
        (0..self.addresses.len()).try_for_each(|node| self.start_node(node))?;
        self.wait_until_served()?;
        Ok(self)
    }

    /// Prepares `dir` as a scratch directory and allocates addresses, without starting any node.
    pub(crate) fn prepare(dir: &Path, nodes: u32, flags: &[&str]) -> io::Result<Servers> {
        scratch::claim(dir)?;
        let free: Vec<String> = free_addresses(2 * nodes as usize)?.iter().map(SocketAddr::to_string).collect();
        let addresses = free.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        Ok(Servers {
            dir: dir.to_owned(),
            addresses,
            program: None,
            flags,
            access: Access::default(),
            has_etcd: false,
            children: Children::default(),
        })
    }

    /// Makes prepared nodes run `program` with an etcd port. `access` must suit their flags.
    pub(crate) fn with_etcd_of(self, program: &Path, access: Access) -> Servers {
        Servers { program: Some(program.to_owned()), access, has_etcd: true, ..self }
    }

    pub(crate) fn children(&mut self) -> &mut Children {
        &mut self.children
    }

    /// Returns the address of each node's etcd port.
    pub(crate) fn etcd_endpoints(&self) -> Vec<String> {
        let above = |(client, _): &(String, String)| {
            let client: SocketAddr = client.parse().expect("it was made from an address");
            SocketAddr::new(client.ip(), client.port() + ETCD_PORT_ABOVE).to_string()
        };
        self.addresses.iter().map(above).collect()
    }

    /// Starts a node that is not running, without waiting for it to serve. Nodes must first be started in index order.
    pub(crate) fn start_node(&mut self, node: usize) -> io::Result<()> {
        let child = self.spawn(node)?;
        self.children.place(node, child);
        Ok(())
    }

    /// Kills a node and waits for it to exit.
    pub(crate) fn kill(&mut self, node: usize) -> io::Result<()> {
        self.children.kill(node)
    }

    pub(crate) fn signal(&self, node: usize, signal: Signal) -> io::Result<()> {
        self.children.signal(node, signal)
    }

    pub(crate) fn pid(&self, node: usize) -> u32 {
        self.children.pids()[node]
    }

    /// Returns the client address of each node.
    pub fn endpoints(&self) -> Vec<String> {
        self.addresses.iter().map(|(client, _)| client.clone()).collect()
    }

    pub fn data(&self, node: usize) -> PathBuf {
        self.dir.join(format!("node-{node}"))
    }

    /// Creates a client whose timeout is long enough for the cluster to start.
    pub fn client(&self) -> io::Result<Client> {
        Client::with_access(Settings { timeout: START_TIMEOUT, ..Settings::new(self.endpoints()) }, self.access.clone())
    }

    /// Kills and restarts `node`. Returns the time from exec until the cluster answers a linearizable read, which is the node's
    /// restart time if it is the only node.
    pub fn restart(&mut self, node: usize) -> io::Result<Duration> {
        self.kill(node)?;
        let start = Instant::now();
        self.start_node(node)?;
        self.wait_until_served()?;
        Ok(start.elapsed())
    }

    /// Takes a snapshot on the leader, with retries: while another snapshot is in progress, the request may time out or be rejected.
    pub(crate) fn take_snapshot(&self) -> io::Result<TakenSnapshot> {
        let (mut client, start) = (self.client()?, Instant::now());
        loop {
            match client.take_snapshot(None) {
                Err(error) if is_retryable(&error) && start.elapsed() < SNAPSHOT_TIMEOUT => {
                    std::thread::sleep(SNAPSHOT_PAUSE);
                }
                taken => return taken.map_err(|error| io::Error::other(error.to_string())),
            }
        }
    }

    fn spawn(&self, node: usize) -> io::Result<Child> {
        let member = |(id, (client, peer)): (usize, &(String, String))| format!("{id}={client}/{peer}");
        let peers: Vec<String> = self.addresses.iter().enumerate().map(member).collect();
        let log = File::create(self.dir.join(format!("node-{node}.log")))?;
        let mut command = Command::new(self.program.clone().map_or_else(std::env::current_exe, Ok)?);
        command
            .args(["serve", "--id", &node.to_string(), "--peers", &peers.join(","), "--data"])
            .arg(self.data(node))
            .args(&self.flags)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        if self.has_etcd {
            command.args(["--listen-etcd", &self.etcd_endpoints()[node]]);
        }
        tied_to_this_process(&mut command).spawn()
    }

    /// Waits until a linearizable read succeeds.
    fn wait_until_served(&self) -> io::Result<()> {
        let mut client = self.client()?;
        client
            .get(b"anything")
            .map(|_| ())
            .map_err(|error| io::Error::other(format!("the servers did not start serving: {error}")))
    }
}

/// Returns true if a node rejected the request temporarily or did not finish it in time. Retrying does not help with other errors.
fn is_retryable(error: &client::Error) -> bool {
    matches!(error.status, Status::NotExecuted | Status::Unknown)
        && matches!(error.cause, Cause::Answered | Cause::Deadline)
}

/// The lowest port for servers. All their ports lie below the ephemeral range, which starts at 32768. Otherwise an outgoing
/// connection could occupy the port of a server that is being restarted.
const FIRST_PORT: u16 = 12_000;
/// The spacing of the allocated ports. The gap leaves space for a node's admin port, which is its client port + 2.
const PORT_STRIDE: u16 = 4;
/// The distance from a node's client port to its etcd port, which also lies in that gap.
pub(crate) const ETCD_PORT_ABOVE: u16 = 3;
const PORTS: u64 = 1_900;
/// How many port reservations a process keeps before it releases the oldest. The limit exceeds the number of ports in use at any time.
const RESERVED_MAX: usize = 96;

/// Port reservations. A benchmark uses a TCP port only if it can bind the UDP port with the same number. Holding these UDP sockets
/// therefore keeps other benchmarks on this machine off the TCP ports, even while a server is down.
static RESERVED: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());

/// Reserves `count` loopback addresses. For each address, both its port and the port + 2 are free, and no other benchmark has
/// reserved the address.
pub(crate) fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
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
        if let (Ok(own), Ok(above)) = (bind(port), bind(port + 2)) {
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
