//! The stores under comparison ("peers"). They run as child processes, with the same load generator, workload and disk.

pub(crate) mod cluster;
pub(crate) mod etcd;
mod redis;
pub(crate) mod setup;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use client::{Client, ScanOptions, Settings};

use crate::baseline::{Baseline, Sync};
use crate::child::{tied_to_this_process, Children};
use crate::dialect::{self, Dialect};
use crate::load::{fill, leader_first, measure_once, Load, Target};
use crate::report::Run;
use crate::scratch;
use crate::servers::{Servers, ETCD_PORT_ABOVE};
use crate::workload::Kind;
use cluster::Position;

/// A store that can be measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Peer {
    /// raftkv, three nodes
    Raftkv,
    /// raftkv, three nodes, through its etcd port
    #[value(skip)]
    RaftkvGrpc,
    /// Three processes that only send and sync bytes: the best case on this machine
    #[value(name = "baseline", alias = "skeleton")]
    Baseline,
    /// etcd, three nodes
    Etcd,
    /// Redis, one node, every write synced
    Redis,
}

/// A running store. Its processes are killed on drop.
pub(crate) struct Running {
    pub(crate) peer: Peer,
    pub(crate) target: Target,
    _processes: Processes,
}

#[allow(dead_code, reason = "held only to be dropped")]
enum Processes {
    Own(Servers),
    Baseline(Baseline),
    Etcd(etcd::Nodes),
    Redis(Children),
}

/// The time limit for a store to start serving, and for setup requests.
const TIMEOUT: Duration = Duration::from_secs(60);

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

    /// Whether the store supports all of the load's request kinds and its value size.
    pub(crate) fn takes(self, load: &Load) -> bool {
        fn takes<D: Dialect>(load: &Load) -> bool {
            load.value_bytes.max <= D::VALUE_BYTES_MAX
                && Kind::ALL.into_iter().all(|kind| !load.mix.asks(kind) || D::supports(kind))
        }
        match self {
            Peer::Raftkv => takes::<dialect::Raftkv>(load),
            Peer::Baseline => takes::<dialect::Baseline>(load),
            Peer::Etcd | Peer::RaftkvGrpc => takes::<dialect::Etcd>(load),
            Peer::Redis => takes::<dialect::Redis>(load),
        }
    }

    /// Describes the store, including its version. Fails if it is not installed.
    pub(crate) fn version(self) -> io::Result<String> {
        Ok(match self {
            Peer::Raftkv => format!("raftkv {}, three nodes", env!("CARGO_PKG_VERSION")),
            Peer::RaftkvGrpc => format!("{}, etcd port", Peer::Raftkv.version()?),
            Peer::Baseline => "baseline, three processes that only move and sync bytes".to_owned(),
            Peer::Etcd => format!("{}, three nodes", etcd::version()?),
            Peer::Redis => format!("{}, one node, appendfsync always", redis::version()?),
        })
    }

    /// Returns a warning if this version is known to be slower than newer versions of the store.
    pub(crate) fn caveat(self, version: &str) -> Option<&'static str> {
        const READS: &str =
            "etcd before 3.5 needs about twice the processor time for a linearizable read: compare with a newer one";
        let minor: u32 = version.strip_prefix("etcd 3.")?.split('.').next()?.parse().ok()?;
        (self == Peer::Etcd && minor < 5).then_some(READS)
    }

    /// Like [`Self::start`], after emptying the scratch directory `dir` and waiting for its writeback.
    pub(crate) fn start_alone(self, dir: &Path) -> io::Result<Running> {
        scratch::claim(dir)?;
        scratch::settle(dir)?;
        self.start(dir)
    }

    /// Starts the store on an empty directory and waits until it serves requests.
    pub(crate) fn start(self, dir: &Path) -> io::Result<Running> {
        let dir = dir.join(self.name());
        std::fs::create_dir_all(&dir)?;
        let (target, processes) = match self {
            Peer::Raftkv => {
                let servers = Servers::start(&dir, 3, &[])?;
                (leader_first(&servers.endpoints(), TIMEOUT)?, Processes::Own(servers))
            }
            Peer::RaftkvGrpc => {
                let servers = Servers::start_with_etcd(&dir, 3)?;
                let mut target = leader_first(&servers.endpoints(), TIMEOUT)?;
                target.addresses.iter_mut().for_each(|address| address.set_port(address.port() + ETCD_PORT_ABOVE));
                (target, Processes::Own(servers))
            }
            Peer::Baseline => {
                let baseline = Baseline::start(&dir, Sync::Direct)?;
                (baseline.target.clone(), Processes::Baseline(baseline))
            }
            Peer::Etcd => {
                let (target, nodes) = etcd::start(&dir, 3)?;
                (target, Processes::Etcd(nodes))
            }
            Peer::Redis => {
                let (target, children) = redis::start(&dir)?;
                (target, Processes::Redis(children))
            }
        };
        Ok(Running { peer: self, target, _processes: processes })
    }
}

impl Running {
    /// Writes every key of the set once.
    pub(crate) fn fill(&self, load: &Load, timeout: Duration) -> io::Result<()> {
        match self.peer {
            Peer::Raftkv => fill::<dialect::Raftkv>(load, &self.target, timeout),
            Peer::Baseline => Ok(()),
            Peer::Etcd | Peer::RaftkvGrpc => fill::<dialect::Etcd>(load, &self.target, timeout),
            Peer::Redis => fill::<dialect::Redis>(load, &self.target, timeout),
        }
    }

    /// Queries the store for its number of keys. Returns `None` for the baseline, which stores no keys.
    pub(crate) fn stored_keys(&self) -> io::Result<Option<u64>> {
        let address = self.target.addresses[0];
        match self.peer {
            Peer::Raftkv => {
                let mut client =
                    Client::new(Settings { timeout: TIMEOUT, ..Settings::new(vec![address.to_string()]) })?;
                let (keys, _) = client.count(&ScanOptions::default()).map_err(io::Error::other)?;
                Ok(Some(keys))
            }
            Peer::Baseline => Ok(None),
            Peer::Etcd | Peer::RaftkvGrpc => etcd::stored_keys(address).map(Some),
            Peer::Redis => redis::stored_keys(address).map(Some),
        }
    }

    /// Returns the address of the leader, or of the only server.
    pub(crate) fn leader(&self) -> SocketAddr {
        match self.peer {
            Peer::Etcd | Peer::RaftkvGrpc => etcd::leader_first(&self.target).addresses[0],
            _ => self.target.addresses[0],
        }
    }

    /// Finds the highest applied index of any raftkv or etcd node, waits until every node has reached that index, and returns it.
    pub(crate) fn wait_for_catch_up(&self) -> io::Result<u64> {
        let applied = |address: &SocketAddr| match self.peer {
            Peer::Etcd | Peer::RaftkvGrpc => Position::of(*address).ok().map(|position| position.applied),
            _ => Position::of_raftkv(&address.to_string()).ok().map(|position| position.applied),
        };
        let (deadline, mut newest) = (Instant::now() + TIMEOUT, None);
        while Instant::now() < deadline {
            if let Some(all) = self.target.addresses.iter().map(applied).collect::<Option<Vec<u64>>>() {
                let newest = *newest.get_or_insert(all.iter().copied().fold(0, u64::max));
                if all.iter().all(|applied| *applied >= newest) {
                    return Ok(newest);
                }
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("the nodes of {} did not catch up in time", self.peer.name()),
        ))
    }

    pub(crate) fn measure(&self, load: &Load, timeout: Duration) -> io::Result<Run> {
        match self.peer {
            // The raftkv driver follows redirects to the leader.
            Peer::Raftkv => measure_once::<dialect::Raftkv>(load, &self.target, timeout),
            Peer::Baseline => measure_once::<dialect::Baseline>(load, &self.target, timeout),
            Peer::Etcd | Peer::RaftkvGrpc => {
                measure_once::<dialect::Etcd>(load, &etcd::leader_first(&self.target), timeout)
            }
            Peer::Redis => measure_once::<dialect::Redis>(load, &self.target, timeout),
        }
    }
}

/// Starts a program. If it is missing, the error names the Debian `package` to install.
fn spawn(command: &mut Command, package: &str) -> io::Result<Child> {
    tied_to_this_process(command).spawn().map_err(|error| not_there(error, command, package))
}

/// Runs a program and returns its stdout and stderr, whatever its exit code. The program is killed if this process exits.
pub(crate) fn output_of(command: &mut Command, package: &str) -> io::Result<String> {
    let output = tied_to_this_process(command).output().map_err(|error| not_there(error, command, package))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr))
}

/// Returns the first line of a program's `--version` output.
fn version_of(program: &str, package: &str) -> io::Result<String> {
    let output = output_of(Command::new(program).arg("--version"), package)?;
    Ok(output.lines().next().unwrap_or_default().trim().to_owned())
}

fn not_there(error: io::Error, command: &Command, package: &str) -> io::Error {
    let program = command.get_program().to_string_lossy().into_owned();
    if error.kind() != io::ErrorKind::NotFound {
        return io::Error::new(error.kind(), format!("{program} cannot be started: {error}"));
    }
    let how = format!("`RUNLEVEL=1 apt-get install {package}` installs it without starting a service");
    io::Error::new(io::ErrorKind::NotFound, format!("{program} is not installed; {how}, or leave it out"))
}

/// Calls `ask` until it returns a value. Fails if a child exits or the time limit passes.
fn wait_until_served<T>(
    what: &str,
    dir: &Path,
    children: &mut Children,
    mut ask: impl FnMut() -> Option<T>,
) -> io::Result<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(answer) = ask() {
            return Ok(answer);
        }
        if children.exited().is_some() || Instant::now() >= deadline {
            return Err(io::Error::other(format!("{what} did not start serving; see its logs in {}", dir.display())));
        }
        std::thread::sleep(Duration::from_millis(10));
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
