//! The processes of a local store, and the questions that benchmarks ask it outside their loads.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use client::internal::ScanOptions;
use client::{Cause, Client, Settings};
use etcd_wire::messages::MoveLeaderRequest;
use generator::load::watchers::{Port, Watchers};
use generator::load::{Target, probe};
use generator::machine::process::Monitored;
use generator::{interrupt, threads};
use net::grpc::path;
use net::{Caller, Endpoints, resolve};
use protocol::reply::{Role, Status};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::ports::{ADMIN_PORT_ABOVE, ETCD_PORT_ABOVE};
use super::{Peer, program, redis};

/// A local cluster. Dropping it kills the processes and keeps the files.
pub(crate) struct Cluster {
    pub(crate) peer: Peer,
    /// The ports that speak the peer's protocol, in the order of the nodes.
    pub(crate) endpoints: Endpoints,
    /// The ports that speak raftkv's own protocol, if the peer is raftkv.
    native: Settings,
    native_access: client::Access,
    dir: PathBuf,
    commands: Vec<Command>,
    /// `None` for a node that has not been started or has been killed.
    children: Vec<Option<Child>>,
}

/// The progress of a log, as its node reports it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Position {
    leads: bool,
    pub(crate) committed: u64,
    applied: u64,
}

/// The time limit for an election, for the nodes to catch up, and for a request outside a load.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The time limit for work that grows with the state. A snapshot of ten million keys takes two minutes.
const STATE_TIMEOUT: Duration = Duration::from_secs(600);
/// The timeout of a request that is repeated, which is also how long the exit of a node can go unnoticed.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The delay between attempts to take a snapshot.
const SNAPSHOT_PAUSE: Duration = Duration::from_millis(100);

/// The processes.
impl Cluster {
    pub(super) fn new(peer: Peer, dir: &Path, commands: Vec<Command>, endpoints: Endpoints) -> Cluster {
        let offset = if peer == Peer::RaftkvGrpc { ETCD_PORT_ABOVE } else { 0 };
        let native = endpoints.addresses.iter().map(|address| format!("{}:{}", address.ip(), address.port() - offset));
        Cluster {
            peer,
            native: Settings { timeout: TIMEOUT, ..Settings::new(native.collect()) },
            native_access: endpoints.access.clone(),
            endpoints: endpoints.for_grpc(),
            dir: dir.to_owned(),
            children: commands.iter().map(|_| None).collect(),
            commands,
        }
    }

    /// Starts a node that is not running, without waiting for it to serve.
    pub(crate) fn start(&mut self, node: usize) -> io::Result<()> {
        assert!(self.children[node].is_none(), "a node runs only once");
        let log = File::create(self.dir.join(format!("node-{node}.log")))?;
        let command = self.commands[node].stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.children[node] = Some(program::spawn(command)?);
        Ok(())
    }

    pub(crate) fn start_all(&mut self) -> io::Result<()> {
        (0..self.commands.len()).try_for_each(|node| self.start(node))
    }

    /// Kills a node and waits for it to exit.
    pub(crate) fn kill(&mut self, node: usize) {
        if let Some(mut child) = self.children[node].take() {
            // The child may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub(crate) fn kill_all(&mut self) {
        (0..self.children.len()).for_each(|node| self.kill(node));
    }

    /// Kills the only node, and returns the time from its next start until it answers a linearizable read.
    pub(crate) fn restart(&mut self) -> io::Result<Duration> {
        self.kill_all();
        let start = Instant::now();
        self.start_all()?;
        self.wait_until_served()?;
        Ok(start.elapsed())
    }

    /// Sends a signal and returns immediately. Only [`Self::kill`] reaps a node, so its pid is still its own.
    pub(crate) fn signal(&self, node: usize, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(self.child(node)), signal)?)
    }

    pub(crate) fn pid(&self, node: usize) -> u32 {
        self.child(node).id()
    }

    pub(crate) fn monitored(&self) -> Monitored {
        Monitored::processes(self.children.iter().flatten().map(Child::id).collect())
    }

    /// Fails if a node has exited by itself.
    pub(crate) fn check_alive(&self) -> io::Result<()> {
        let without_reaping = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let has_exited =
            |child: &Child| matches!(waitid(WaitId::Pid(Pid::from_child(child)), without_reaping), Ok(Some(_)));
        match self.children.iter().position(|child| child.as_ref().is_some_and(has_exited)) {
            Some(node) => Err(self.failure(ErrorKind::Other, &format!("node {node} has exited"))),
            None => Ok(()),
        }
    }

    fn child(&self, node: usize) -> &Child {
        self.children[node].as_ref().expect("the node was started")
    }

    fn failure(&self, kind: ErrorKind, what: &str) -> io::Error {
        io::Error::new(kind, format!("{}: {what}; see its logs in {}", self.peer.name(), self.dir.display()))
    }

    /// Repeats `ask` until it succeeds. Fails with its last error after `timeout`, and at once if a node has exited.
    fn wait_for<T>(&self, timeout: Duration, mut ask: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let start = Instant::now();
        loop {
            let error = match ask() {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            interrupt::check()?;
            self.check_alive()?;
            if start.elapsed() >= timeout {
                return Err(self.failure(ErrorKind::TimedOut, &format!("after {} s: {error}", timeout.as_secs())));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// The requests.
impl Cluster {
    /// Creates a client of raftkv's own protocol.
    pub(crate) fn client(&self) -> io::Result<Client> {
        Client::with_access(self.native.clone(), self.native_access.clone())
    }

    /// Connects to a node's etcd port.
    pub(crate) fn caller(&self, node: usize) -> io::Result<Caller> {
        self.caller_within(node, TIMEOUT)
    }

    /// Returns the target of a load, with the current leader first. Followers would forward or redirect its requests.
    pub(crate) fn target(&self) -> io::Result<Target> {
        let mut endpoints = self.endpoints.clone();
        let leader = self.leader()?;
        endpoints.addresses.swap(0, leader);
        let mut monitored = self.monitored();
        if matches!(self.peer, Peer::Raftkv | Peer::RaftkvGrpc) {
            let mut admin = resolve(&self.native.endpoints[leader])?;
            admin.set_port(admin.port() + ADMIN_PORT_ABOVE);
            monitored = monitored.with_stages_of(Some(admin));
        }
        Ok(Target { endpoints, protocol: self.peer.protocol(), monitored, prefix: None })
    }

    /// Waits until the store answers a linearizable read: at every node's etcd port, or else at any node.
    pub(super) fn wait_until_served(&self) -> io::Result<()> {
        let addresses = &self.endpoints.addresses;
        if self.peer == Peer::Raftkv {
            let settings = Settings { timeout: STATUS_TIMEOUT, ..self.native.clone() };
            let mut client = Client::with_access(settings, self.native_access.clone())?;
            return self.wait_for(STATE_TIMEOUT, || client.get(b"anything").map(drop).map_err(io::Error::other));
        }
        let read = |node: usize| match self.peer {
            Peer::Baseline => TcpStream::connect(addresses[node]).map(drop),
            Peer::Redis => redis::stored_keys(addresses[node], TIMEOUT).map(drop),
            _ => self.caller_within(node, STATUS_TIMEOUT)?.count(b"anything", b"").map(drop),
        };
        (0..addresses.len()).try_for_each(|node| self.wait_for(STATE_TIMEOUT, || read(node)))
    }

    /// Sends writes to all nodes until one is acknowledged, and returns the time elapsed from `since`.
    pub(crate) fn first_write(&self, since: Instant) -> io::Result<Duration> {
        probe::first_write(&self.endpoints, self.peer.protocol(), since, STATE_TIMEOUT, &interrupt::check)
    }

    /// Starts all nodes, and returns the time until a write is acknowledged. Fails at once if a node exits.
    pub(crate) fn start_until_first_write(&mut self) -> io::Result<Duration> {
        let since = Instant::now();
        self.start_all()?;
        let check = || interrupt::check().and_then(|()| self.check_alive());
        probe::first_write(&self.endpoints, self.peer.protocol(), since, STATE_TIMEOUT, &check)
    }

    /// Waits for a node that leads, and returns its index.
    pub(crate) fn leader(&self) -> io::Result<usize> {
        let leads = |node: &usize| self.ask_position(*node).is_ok_and(|position| position.leads);
        let mut find = || (0..self.endpoints.addresses.len()).find(leads).ok_or(io::Error::other("no node leads"));
        self.wait_for(TIMEOUT, &mut find)
    }

    pub(crate) fn position(&self, node: usize) -> io::Result<Position> {
        self.wait_for(TIMEOUT, || self.ask_position(node))
    }

    /// Finds the highest applied index, and waits until all nodes have reached it and only one leads. Returns the
    /// index.
    pub(crate) fn catch_up(&self) -> io::Result<u64> {
        let mut newest = None;
        self.wait_for(TIMEOUT, || {
            let nodes = 0..self.endpoints.addresses.len();
            let all = nodes.map(|node| self.ask_position(node)).collect::<io::Result<Vec<_>>>()?;
            let newest = *newest.get_or_insert(all.iter().map(|position| position.applied).fold(0, u64::max));
            let is_level = all.iter().all(|position| position.applied >= newest);
            let has_one_leader = all.iter().filter(|position| position.leads).count() == 1;
            let failure = || io::Error::other("the nodes have not caught up or elected a leader");
            (is_level && has_one_leader).then_some(newest).ok_or_else(failure)
        })
    }

    /// Waits until a node of raftkv has applied `index`, and returns the time elapsed from `since`.
    pub(crate) fn until_applied(&self, node: usize, index: u64, since: Instant) -> io::Result<Duration> {
        // The node is being measured, so all polls share one connection.
        let mut client = self.client()?;
        self.wait_for(STATE_TIMEOUT, || {
            let status = client.status_of(&self.native.endpoints[node]).map_err(io::Error::other)?;
            let failure = || io::Error::other(format!("node {node} has not caught up"));
            (status.applied_index.0 >= index).then(|| since.elapsed()).ok_or_else(failure)
        })
    }

    /// Fails unless the store holds exactly this many keys.
    pub(crate) fn check_keys(&self, expected: u64) -> io::Result<()> {
        let stored = match self.peer {
            Peer::Raftkv => self.client()?.count(&ScanOptions::default()).map_err(io::Error::other)?.0,
            // A 0 byte means the start or the end of the key space.
            Peer::Etcd | Peer::RaftkvGrpc => self.caller(self.leader()?)?.count(&[0], &[0])?,
            Peer::Redis => redis::stored_keys(self.endpoints.address(0), TIMEOUT)?,
            Peer::Baseline => 0,
        };
        match stored == expected {
            true => Ok(()),
            false => Err(io::Error::other(format!("{} holds {stored} keys instead of {expected}", self.peer.name()))),
        }
    }

    /// Transfers leadership away from `leader` and waits for the transfer to complete.
    pub(crate) fn transfer(&self, leader: usize) -> io::Result<()> {
        if self.peer == Peer::Raftkv {
            let mut client = Client::new(Settings::new(vec![self.native.endpoints[leader].clone()]))?;
            return client.admin().lead(None).map(drop).map_err(|error| io::Error::other(error.to_string()));
        }
        let next = self.caller(leader + 1)?.status()?.id;
        let encode = &mut |out: &mut Vec<u8>| {
            MoveLeaderRequest::write(out).target_id(next);
        };
        self.caller(leader)?.call(path::MOVE_LEADER, encode, |_| Ok(()))
    }

    /// Takes a snapshot on the leader and returns its size. etcd's database file is its snapshot.
    pub(crate) fn take_snapshot(&self) -> io::Result<u64> {
        if self.peer == Peer::Etcd {
            return Ok(self.caller(0)?.status()?.database_bytes);
        }
        // While another snapshot is in progress, the request may time out or be rejected.
        let is_temporary = |error: &client::Error| {
            matches!(error.status, Status::NotExecuted | Status::Unknown)
                && matches!(error.cause, Cause::Answered | Cause::Deadline)
        };
        let mut client = self.client()?;
        let start = Instant::now();
        loop {
            match client.admin().take_snapshot(None) {
                Ok(taken) => return Ok(taken.bytes),
                Err(error) if is_temporary(&error) && start.elapsed() < STATE_TIMEOUT => {
                    std::thread::sleep(SNAPSHOT_PAUSE)
                }
                Err(error) => return Err(io::Error::other(error.to_string())),
            }
        }
    }

    /// Runs `work` while the leader takes snapshots back to back. Also returns their number, which is at least one.
    pub(crate) fn during_snapshots<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<(u32, T)> {
        let take_snapshots = |_, is_done: &AtomicBool| {
            let mut taken = 0;
            while taken == 0 || !is_done.load(Ordering::Relaxed) {
                self.take_snapshot()?;
                taken += 1;
            }
            Ok(taken)
        };
        threads::beside(1, take_snapshots, work).map(|(taken, done)| (taken[0], done))
    }

    /// Runs `work` while `count` watchers watch the key `from` and all later keys.
    pub(crate) fn during_watches<T>(
        &self,
        count: u32,
        from: &'static [u8],
        work: impl FnOnce(&Watchers) -> io::Result<T>,
    ) -> io::Result<T> {
        self.catch_up()?; // otherwise a lagging follower would deliver earlier writes
        let port = if self.peer == Peer::Raftkv { Port::Raftkv } else { Port::Etcd };
        Watchers::during(&self.target()?.endpoints, port, count, from, work)
    }

    fn caller_within(&self, node: usize, timeout: Duration) -> io::Result<Caller> {
        let mut endpoints = self.endpoints.clone();
        endpoints.timeout = timeout;
        let mut caller = Caller::connect(&endpoints, node)?;
        caller.set_timeout(timeout);
        Ok(caller)
    }

    fn ask_position(&self, node: usize) -> io::Result<Position> {
        match self.peer {
            Peer::Raftkv => {
                let endpoint = &self.native.endpoints[node];
                let settings = Settings { timeout: STATUS_TIMEOUT, ..Settings::new(vec![endpoint.clone()]) };
                let status = Client::new(settings)?.status_of(endpoint).map_err(io::Error::other)?;
                let leads = status.role == Role::Leader;
                Ok(Position { leads, committed: status.commit_index.0, applied: status.applied_index.0 })
            }
            Peer::Etcd | Peer::RaftkvGrpc => {
                let status = self.caller_within(node, STATUS_TIMEOUT)?.status()?;
                Ok(Position { leads: status.leads, committed: status.committed, applied: status.applied })
            }
            // These have one endpoint and no elections.
            Peer::Baseline | Peer::Redis => Ok(Position { leads: true, ..Position::default() }),
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
    }
}
