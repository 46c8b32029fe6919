//! The stores that a benchmark starts as child processes on loopback.
//!
//! A [`Peer`] is a kind of store, a [`Store`] says how to run it, and a [`Cluster`] is its processes. The module of
//! each kind only builds the commands of its nodes.

pub(crate) mod baseline;
mod cluster;
mod etcd;
mod ports;
pub(crate) mod program;
mod raftkv;
mod redis;
pub(crate) mod scratch;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::ValueEnum;
use generator::dialect::{self, Protocol};
use net::Endpoints;

pub(crate) use cluster::Cluster;
pub(crate) use ports::ADMIN_PORT_ABOVE;
use raftkv::Certificates;

/// A store that can be measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Peer {
    /// raftkv, three nodes
    Raftkv,
    /// raftkv, three nodes, through its etcd port
    #[value(skip)]
    RaftkvGrpc,
    /// Three processes that only send and sync bytes: the best case on this machine
    Baseline,
    /// etcd, three nodes
    Etcd,
    /// Redis, one node, every write synced
    Redis,
}

/// How to run a store.
pub(crate) struct Store {
    pub(crate) peer: Peer,
    pub(crate) program: PathBuf,
    pub(crate) nodes: usize,
    /// Flags for every node, after the usual ones.
    pub(crate) flags: Vec<String>,
    /// Whether the nodes require TLS from clients and from each other.
    pub(crate) has_tls: bool,
}

/// The command of each node, and the addresses to which clients connect.
type Nodes = (Vec<Command>, Vec<SocketAddr>);

impl Peer {
    /// Returns the name used on the command line and in text and HTML reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Peer::Raftkv | Peer::RaftkvGrpc => "raftkv",
            Peer::Baseline => "baseline",
            Peer::Etcd => "etcd",
            Peer::Redis => "redis",
        }
    }

    /// Returns the name used in JSON output. For compatibility, the baseline keeps its originally released name there.
    pub(crate) fn json_name(self) -> &'static str {
        match self {
            Peer::Baseline => "skeleton",
            other => other.name(),
        }
    }

    /// Parses a store's name for a benchmark that needs a cluster: raftkv or etcd.
    pub(crate) fn parse_replicated(text: &str) -> Result<Peer, String> {
        match Peer::from_str(text, false) {
            Ok(peer @ (Peer::Raftkv | Peer::Etcd)) => Ok(peer),
            _ => Err(format!("this benchmark does not support `{text}`; use raftkv or etcd")),
        }
    }

    /// Returns the directory of a store that runs beside others. `side` is its position, since it may be named twice.
    pub(crate) fn directory(self, parent: &Path, side: usize) -> PathBuf {
        parent.join(format!("{side}-{}", self.name()))
    }

    pub(crate) fn protocol(self) -> &'static Protocol {
        match self {
            Peer::Raftkv => &dialect::RAFTKV,
            Peer::Baseline => &dialect::BASELINE,
            Peer::Etcd | Peer::RaftkvGrpc => &dialect::ETCD,
            Peer::Redis => &dialect::REDIS,
        }
    }

    /// Returns the usual way to run the store.
    pub(crate) fn store(self) -> io::Result<Store> {
        let (program, nodes) = match self {
            Peer::Raftkv | Peer::RaftkvGrpc | Peer::Baseline => (std::env::current_exe()?, 3),
            Peer::Etcd => ("etcd".into(), 3),
            Peer::Redis => ("redis-server".into(), 1),
        };
        let flags = if self == Peer::Baseline { vec!["--sync=direct".to_owned()] } else { Vec::new() };
        Ok(Store { peer: self, program, nodes, flags, has_tls: false })
    }

    /// Describes the store, including its version. Fails if it is not installed.
    pub(crate) fn version(self) -> io::Result<String> {
        Ok(match self {
            Peer::Raftkv => format!("raftkv {}, three nodes", env!("CARGO_PKG_VERSION")),
            Peer::RaftkvGrpc => format!("{}, etcd port", Peer::Raftkv.version()?),
            Peer::Baseline => "baseline, three processes that only move and sync bytes".to_owned(),
            Peer::Etcd => format!("{}, three nodes", program::version(Path::new("etcd"))?),
            Peer::Redis => format!("{}, one node, appendfsync always", redis::version()?),
        })
    }

    /// Describes all stores, so that a missing one fails before anything is started.
    pub(crate) fn versions(peers: &[Peer]) -> io::Result<Vec<String>> {
        peers.iter().map(|peer| peer.version()).collect()
    }

    pub(crate) fn names(peers: &[Peer]) -> Vec<&'static str> {
        peers.iter().map(|peer| peer.name()).collect()
    }

    /// Returns a warning if this version is known to be slower than newer versions of the store.
    pub(crate) fn caveat(self, version: &str) -> Option<&'static str> {
        const READS: &str =
            "etcd before 3.5 needs about twice the processor time for a linearizable read: compare with a newer one";
        let minor: u32 = version.strip_prefix("etcd 3.")?.split('.').next()?.parse().ok()?;
        (self == Peer::Etcd && minor < 5).then_some(READS)
    }
}

impl Store {
    /// Makes raftkv take snapshots only on request.
    pub(crate) fn without_automatic_snapshots(self) -> Store {
        Store { flags: vec!["--snapshot-log-bytes=64GiB".to_owned()], ..self }
    }

    /// Empties the scratch directory `dir` and allocates addresses, without starting any node. `timeout` is that of
    /// the cluster's loads.
    pub(crate) fn prepare(&self, dir: &Path, timeout: Duration) -> io::Result<Cluster> {
        scratch::claim(dir)?;
        let certificates = self.has_tls.then(|| Certificates::issue(&dir.join("tls"))).transpose()?;
        let (mut commands, addresses) = match self.peer {
            Peer::Raftkv | Peer::RaftkvGrpc => raftkv::nodes(self, dir, certificates.as_ref())?,
            Peer::Baseline => baseline::nodes(self, dir)?,
            Peer::Etcd => etcd::nodes(self, dir, certificates.as_ref())?,
            Peer::Redis => redis::nodes(self, dir)?,
        };
        for command in &mut commands {
            command.args(&self.flags);
            program::isolate(command, std::env::vars_os().map(|(name, _)| name));
        }
        let access = certificates.map(|certificates| certificates.access).unwrap_or_default();
        Ok(Cluster::new(self.peer, dir, commands, Endpoints::plain(addresses, timeout).with_access(&access)))
    }

    /// Starts the store on the emptied scratch directory `dir`, and waits until it serves.
    pub(crate) fn start(&self, dir: &Path, timeout: Duration) -> io::Result<Cluster> {
        let mut cluster = self.prepare(dir, timeout)?;
        cluster.start_all()?;
        cluster.wait_until_served()?;
        Ok(cluster)
    }

    /// Like [`Self::start`], after the disk has written back what earlier runs left.
    pub(crate) fn start_alone(&self, dir: &Path, timeout: Duration) -> io::Result<Cluster> {
        scratch::claim(dir)?;
        scratch::settle(dir)?;
        self.start(dir, timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_etcd_version_gets_a_caveat() {
        assert!(Peer::Etcd.caveat("etcd 3.4.23, three nodes").is_some_and(|words| words.contains("newer")));
        assert_eq!(Peer::Etcd.caveat("etcd 3.5.16, three nodes"), None);
        assert_eq!(Peer::Redis.caveat("Redis 7.0.15, one node"), None);
    }
}
