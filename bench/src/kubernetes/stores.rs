//! The local clusters that the benchmark starts: raftkv or etcd, from any program, with or without TLS.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;
use std::time::{Duration, Instant};

use client::Access;
use front::etcd::messages::{RangeRequest, StatusResponse};

use super::meter::Meter;
use crate::certificates::Certificates;
use crate::child::Children;
use crate::dialect::grpc::path;
use crate::etcd_client::{Caller, Endpoints};
use crate::peers::{etcd, output_of};
use crate::servers::Servers;
use crate::{interrupt, scratch};

/// A store as the command line names it: `raftkv`, `etcd` or the path of a program, and `:plain` for no TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) name: String,
    /// `None` is this program.
    program: Option<PathBuf>,
    has_tls: bool,
}

/// A store whose program has been found.
pub(super) struct Store {
    pub(super) name: String,
    pub(super) description: String,
    program: PathBuf,
    is_etcd: bool,
    has_tls: bool,
    members: u32,
}

/// A running store. Its processes are killed on drop.
pub(super) enum Cluster {
    Raftkv(Servers),
    Etcd(etcd::Nodes),
}

/// The time limit for a start, which may have to load gigabytes.
const START_TIMEOUT: Duration = Duration::from_secs(600);
const START_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl FromStr for Peer {
    type Err = String;

    fn from_str(text: &str) -> Result<Peer, String> {
        let name = text.strip_suffix(":plain").unwrap_or(text);
        let program = match name {
            "raftkv" => None,
            "etcd" => Some(name.into()),
            path if path.contains('/') => Some(path.into()),
            _ => return Err("use raftkv, etcd or a path such as ./raftkv, and append :plain for no TLS".to_owned()),
        };
        Ok(Peer { name: text.to_owned(), program, has_tls: name == text })
    }
}

impl Peer {
    /// Asks the program what it is.
    pub(super) fn find(&self, members: u32, allows_tls: bool) -> io::Result<Store> {
        let program = self.program.clone().map_or_else(std::env::current_exe, Ok)?;
        if program != Path::new("etcd") && !program.is_file() {
            return Err(io::Error::new(ErrorKind::NotFound, format!("there is no program {}", program.display())));
        }
        let output = output_of(Command::new(&program).arg("--version"), etcd::PACKAGE)?;
        let version = output.lines().next().unwrap_or_default().replace(" Version:", "");
        let is_etcd = version.starts_with("etcd ");
        if !is_etcd && !version.starts_with("raftkv ") {
            let why = format!("{} is neither raftkv nor etcd, according to its --version", program.display());
            return Err(io::Error::new(ErrorKind::InvalidInput, why));
        }
        let has_tls = self.has_tls && allows_tls;
        let size = if members == 1 { "1 member".to_owned() } else { format!("{members} members") };
        let origin = if self.name.contains('/') { format!(", {}", program.display()) } else { String::new() };
        let description = format!("{version}{origin}, {size}, {}", if has_tls { "TLS" } else { "no TLS" });
        Ok(Store { name: self.name.clone(), description, program, is_etcd, has_tls, members })
    }
}

impl Store {
    /// Empties the scratch directory `dir`, starts the store there, and waits until all its members serve.
    pub(super) fn start(&self, dir: &Path, timeout: Duration) -> io::Result<(Cluster, Endpoints)> {
        scratch::claim(dir)?;
        scratch::settle(dir)?;
        let certificates = self.has_tls.then(|| Certificates::issue(&dir.join("tls"))).transpose()?;
        let access = certificates.as_ref().map_or_else(Access::default, |certificates| certificates.access.clone());
        let (mut cluster, addresses) = if self.is_etcd {
            let nodes = etcd::Nodes::prepare(dir, self.members as usize)?.of(&self.program, certificates);
            let addresses = nodes.clients.iter().map(ToString::to_string).collect();
            (Cluster::Etcd(nodes), addresses)
        } else {
            let flags = certificates.as_ref().map(Certificates::serve_flags).unwrap_or_default();
            let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
            let servers = Servers::prepare(&dir.join("raftkv"), self.members, &flags)?;
            let addresses = servers.etcd_endpoints();
            (Cluster::Raftkv(servers.with_etcd_of(&self.program, access.clone())), addresses)
        };
        let endpoints = Endpoints::new(&addresses, &access, timeout)?;
        (0..addresses.len()).try_for_each(|member| cluster.start_member(member))?;
        (0..addresses.len()).try_for_each(|member| cluster.wait_until_served(&endpoints, member))?;
        Ok((cluster, endpoints))
    }
}

impl Cluster {
    pub(super) fn meter(&mut self) -> Meter {
        Meter::of(self.children().pids())
    }

    /// Returns the size of a new snapshot. etcd's database file is its snapshot.
    pub(super) fn take_snapshot(&self, endpoints: &Endpoints) -> io::Result<u64> {
        let size = |reply: &[u8]| Ok(StatusResponse::decode(reply)?.db_size.cast_unsigned());
        match self {
            Cluster::Raftkv(servers) => Ok(servers.take_snapshot()?.bytes),
            Cluster::Etcd(_) => Caller::connect(endpoints, 0)?.call(path::STATUS, |_| {}, size),
        }
    }

    /// Kills the first member and returns the time from its next start until it answers a linearizable read.
    pub(super) fn restart(&mut self, endpoints: &Endpoints) -> io::Result<Duration> {
        self.children().kill(0)?;
        let start = Instant::now();
        self.start_member(0)?;
        self.wait_until_served(endpoints, 0)?;
        Ok(start.elapsed())
    }

    fn children(&mut self) -> &mut Children {
        match self {
            Cluster::Raftkv(servers) => servers.children(),
            Cluster::Etcd(nodes) => &mut nodes.children,
        }
    }

    fn start_member(&mut self, member: usize) -> io::Result<()> {
        match self {
            Cluster::Raftkv(servers) => servers.start_node(member),
            Cluster::Etcd(nodes) => nodes.start_node(member),
        }
    }

    fn wait_until_served(&mut self, endpoints: &Endpoints, member: usize) -> io::Result<()> {
        let read = |out: &mut Vec<u8>| {
            RangeRequest::write(out).key("anything");
        };
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let answered = Caller::connect(endpoints, member).and_then(|mut to| to.call(path::RANGE, read, |_| Ok(())));
            let Err(error) = answered else { return Ok(()) };
            interrupt::check()?;
            if let Some(member) = self.children().exited() {
                return Err(io::Error::other(format!("member {member} has exited")));
            }
            if Instant::now() >= deadline {
                return Err(io::Error::other(format!("the members did not start serving: {error}")));
            }
            std::thread::sleep(START_POLL_INTERVAL);
        }
    }
}
