//! A three-node raftkv or etcd cluster whose nodes can be killed, suspended and started individually.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use client::{Client, Settings};
use protocol::reply::Role;

use super::{etcd, Peer};
use crate::child::Signal;
use crate::dialect;
use crate::driver::{drive, Share};
use crate::load::{fill, resolve, Load, Target};
use crate::measured::Measured;
use crate::probe::first_write;
use crate::process::Monitored;
use crate::scratch;
use crate::servers::Servers;
use crate::workload::Generator;

pub(crate) const NODES: usize = 3;
/// The time limit for the nodes to catch up, and for the first write to succeed.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The interval between checks of the nodes' applied indexes.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A local cluster. Dropping it kills the processes and keeps the files.
pub(crate) enum Cluster {
    Raftkv(Servers),
    Etcd(etcd::Nodes),
}

/// The status that a node reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) leads: bool,
    /// The index of the last applied entry.
    pub(super) applied: u64,
}

/// The driver function, instantiated for one store's dialect.
pub(crate) type Drive = fn(&Share, Generator, &AtomicU64) -> io::Result<Measured>;

impl Cluster {
    /// Allocates addresses and empties the directory, without starting any node.
    pub(crate) fn prepare(peer: Peer, dir: &Path) -> io::Result<Cluster> {
        let dir = dir.join(peer.name());
        scratch::claim(&dir)?;
        match peer {
            Peer::Raftkv => Servers::prepare(&dir, NODES as u32, &[]).map(Cluster::Raftkv),
            Peer::Etcd => etcd::Nodes::prepare(&dir, NODES).map(Cluster::Etcd),
            Peer::RaftkvGrpc | Peer::Baseline | Peer::Redis => {
                let text = format!("{} has no leader election", peer.name());
                Err(io::Error::new(io::ErrorKind::Unsupported, text))
            }
        }
    }

    /// Starts all nodes without waiting for them to serve.
    pub(crate) fn start(&mut self) -> io::Result<()> {
        (0..NODES).try_for_each(|node| self.start_node(node))
    }

    /// Starts a node that is not running, without waiting for it to serve.
    pub(crate) fn start_node(&mut self, node: usize) -> io::Result<()> {
        match self {
            Cluster::Raftkv(servers) => servers.start_node(node),
            Cluster::Etcd(nodes) => nodes.start_node(node),
        }
    }

    /// Kills a node and waits for it to exit.
    pub(crate) fn kill(&mut self, node: usize) -> io::Result<()> {
        match self {
            Cluster::Raftkv(servers) => servers.kill(node),
            Cluster::Etcd(nodes) => nodes.children.kill(node),
        }
    }

    /// Sends a signal to a node and returns immediately.
    pub(crate) fn signal(&self, node: usize, signal: Signal) -> io::Result<()> {
        match self {
            Cluster::Raftkv(servers) => servers.signal(node, signal),
            Cluster::Etcd(nodes) => nodes.children.signal(node, signal),
        }
    }

    /// Returns the client address of each node.
    pub(crate) fn addresses(&self) -> io::Result<Vec<SocketAddr>> {
        match self {
            Cluster::Raftkv(servers) => servers.endpoints().iter().map(|endpoint| resolve(endpoint)).collect(),
            Cluster::Etcd(nodes) => Ok(nodes.clients.clone()),
        }
    }

    /// Sends writes until one is acknowledged, and returns the time elapsed from `since`.
    pub(crate) fn first_write(&self, since: Instant) -> io::Result<Duration> {
        match self {
            Cluster::Raftkv(_) => first_write::<dialect::Raftkv>(&self.addresses()?, since, TIMEOUT),
            Cluster::Etcd(_) => first_write::<dialect::Etcd>(&self.addresses()?, since, TIMEOUT),
        }
    }

    /// Writes every key of the load's set once.
    pub(crate) fn fill(&self, load: &Load, timeout: Duration) -> io::Result<()> {
        let leader = self.caught_up_leader()?;
        let mut addresses = self.addresses()?;
        addresses.swap(0, leader);
        let target = Target::plain(addresses, Monitored::default());
        match self {
            Cluster::Raftkv(_) => fill::<dialect::Raftkv>(load, &target, timeout),
            Cluster::Etcd(_) => fill::<dialect::Etcd>(load, &target, timeout),
        }
    }

    /// Returns the driver function for this cluster's protocol.
    pub(crate) fn drive(&self) -> Drive {
        match self {
            Cluster::Raftkv(_) => drive::<dialect::Raftkv>,
            Cluster::Etcd(_) => drive::<dialect::Etcd>,
        }
    }

    /// Waits until all nodes have caught up and exactly one is leader, and returns the leader's index.
    pub(crate) fn caught_up_leader(&self) -> io::Result<usize> {
        let (deadline, mut newest) = (Instant::now() + TIMEOUT, u64::MAX);
        while Instant::now() < deadline {
            let positions: Vec<Position> = (0..NODES).filter_map(|node| self.position(node).ok()).collect();
            let is_level = positions.len() == NODES && positions.iter().all(|position| position.applied >= newest);
            let mut leaders = (0..positions.len()).filter(|node| positions[*node].leads);
            if let (true, Some(leader), None) = (is_level, leaders.next(), leaders.next()) {
                return Ok(leader);
            }
            newest = positions.iter().map(|position| position.applied).max().unwrap_or(u64::MAX);
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, "the nodes did not catch up or elect a leader in time"))
    }

    /// Transfers leadership away from `leader` and waits for the transfer to complete.
    pub(crate) fn transfer(&self, leader: usize) -> io::Result<()> {
        let servers = match self {
            Cluster::Etcd(nodes) => return nodes.transfer(leader),
            Cluster::Raftkv(servers) => servers,
        };
        let endpoint = servers.endpoints()[leader].clone();
        let mut client = Client::new(Settings::new(vec![endpoint]))?;
        client.lead(None).map(drop).map_err(|error| io::Error::other(error.to_string()))
    }

    fn position(&self, node: usize) -> io::Result<Position> {
        match self {
            Cluster::Etcd(nodes) => Position::of(nodes.clients[node]),
            Cluster::Raftkv(servers) => Position::of_raftkv(&servers.endpoints()[node]),
        }
    }
}

impl Position {
    pub(super) fn of_raftkv(endpoint: &str) -> io::Result<Position> {
        let mut client =
            Client::new(Settings { timeout: Duration::from_secs(1), ..Settings::new(vec![endpoint.to_owned()]) })?;
        let status = client.status_of(endpoint).map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Position { leads: status.role == Role::Leader, applied: status.applied_index.0 })
    }
}
