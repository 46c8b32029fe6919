//! Runs a local etcd cluster on loopback addresses.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use super::cluster::Position;
use super::{spawn, version_of, wait_until_served, TIMEOUT};
use crate::certificates::Certificates;
use crate::child::Children;
use crate::load::Target;
use crate::process::Monitored;
use crate::servers::free_addresses;

pub(crate) const PACKAGE: &str = "etcd-server";
/// The timeout of a status request. Callers retry.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns etcd's name and version.
pub(super) fn version() -> io::Result<String> {
    Ok(version_of("etcd", PACKAGE)?.replace(" Version:", ""))
}

/// The nodes of an etcd cluster, with their files under one directory. They are killed on drop.
pub(crate) struct Nodes {
    dir: PathBuf,
    /// The client address of each node.
    pub(crate) clients: Vec<SocketAddr>,
    peers: Vec<SocketAddr>,
    program: PathBuf,
    certificates: Option<Certificates>,
    pub(crate) children: Children,
}

/// Starts `nodes` nodes with their files in `dir`. The leader's address is first in the target.
pub(super) fn start(dir: &Path, nodes: usize) -> io::Result<(Target, Nodes)> {
    let mut cluster = Nodes::prepare(dir, nodes)?;
    (0..nodes).try_for_each(|node| cluster.start_node(node))?;
    let Nodes { clients, children, .. } = &mut cluster;
    let leader = wait_until_served("etcd", dir, children, || {
        clients.iter().copied().find(|address| Position::of(*address).is_ok_and(|position| position.leads))
    })?;
    let others = clients.iter().copied().filter(|address| *address != leader);
    let addresses = std::iter::once(leader).chain(others).collect();
    Ok((Target::plain(addresses, Monitored::processes(children.pids())), cluster))
}

/// Moves the current leader's address to the front. Followers accept writes too, but forward them to the leader.
pub(super) fn leader_first(target: &Target) -> Target {
    let mut target = target.clone();
    let leads = |address: &SocketAddr| Position::of(*address).is_ok_and(|position| position.leads);
    if let Some(leader) = target.addresses.iter().position(leads) {
        target.addresses.swap(0, leader);
    }
    target
}

impl Nodes {
    /// Allocates addresses without starting any node.
    pub(crate) fn prepare(dir: &Path, nodes: usize) -> io::Result<Nodes> {
        Ok(Nodes {
            dir: dir.to_owned(),
            clients: free_addresses(nodes)?,
            peers: free_addresses(nodes)?,
            program: "etcd".into(),
            certificates: None,
            children: Children::default(),
        })
    }

    /// Makes prepared nodes run `program`. With `certificates`, they require TLS from clients and peers.
    pub(crate) fn of(self, program: &Path, certificates: Option<Certificates>) -> Nodes {
        Nodes { program: program.to_owned(), certificates, ..self }
    }

    /// Transfers leadership from `leader` to the next node.
    pub(super) fn transfer(&self, leader: usize) -> io::Result<()> {
        let next = self.clients[(leader + 1) % self.clients.len()];
        let status = object_in(&ask(next, "maintenance/status", "{}", STATUS_TIMEOUT)?);
        let body = format!(r#"{{"targetID":{}}}"#, status["header"]["member_id"]);
        let answer = ask(self.clients[leader], "maintenance/transfer-leadership", &body, TIMEOUT)?;
        let output = object_in(&answer);
        match output.is_object() && output["error"].is_null() {
            true => Ok(()),
            false => Err(io::Error::other(format!("etcd did not transfer leadership: {output}"))),
        }
    }

    /// Starts a node that is not running, without waiting for it to serve. Nodes must first be started in index order.
    pub(crate) fn start_node(&mut self, number: usize) -> io::Result<()> {
        let scheme = if self.certificates.is_some() { "https" } else { "http" };
        let member = |(number, peer): (usize, &SocketAddr)| format!("n{number}={scheme}://{peer}");
        let cluster = self.peers.iter().enumerate().map(member).collect::<Vec<_>>().join(",");
        let client = format!("{scheme}://{}", self.clients[number]);
        let peer = format!("{scheme}://{}", self.peers[number]);
        let mut command = Command::new(&self.program);
        command.args(["--name", &format!("n{number}"), "--data-dir"]).arg(self.dir.join(format!("n{number}")));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &cluster, "--initial-cluster-state", "new"]);
        command.args(["--snapshot-count", "100000", "--log-level", "error", "--quota-backend-bytes", "8589934592"]);
        if let Some(Certificates { ca, certificate, key, .. }) = &self.certificates {
            for side in ["--", "--peer-"] {
                command.arg(format!("{side}client-cert-auth")).arg(format!("{side}trusted-ca-file")).arg(ca);
                command.arg(format!("{side}cert-file")).arg(certificate).arg(format!("{side}key-file")).arg(key);
            }
        }
        let output = File::create(self.dir.join(format!("n{number}.said")))?;
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        self.children.place(number, spawn(&mut command, PACKAGE)?);
        Ok(())
    }
}

impl Position {
    pub(super) fn of(address: SocketAddr) -> io::Result<Position> {
        ask(address, "maintenance/status", "{}", STATUS_TIMEOUT).map(|answer| position_in(&answer))
    }
}

/// Counts all keys with a linearizable range request.
pub(super) fn stored_keys(address: SocketAddr) -> io::Result<u64> {
    let answer = ask(address, "kv/range", r#"{"key":"AA==","range_end":"AA==","count_only":true}"#, TIMEOUT)?;
    // etcd omits the count if it is 0.
    match (&object_in(&answer)["count"], answer.contains("\"header\"")) {
        (Value::String(count), _) => count.parse().map_err(io::Error::other),
        (Value::Null, true) => Ok(0),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "etcd did not report its key count")),
    }
}

/// Calls etcd's JSON gateway and returns the HTTP response, including its headers.
fn ask(address: SocketAddr, call: &str, body: &str, timeout: Duration) -> io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(timeout))?;
    let head = format!("POST /v3/{call} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n");
    let length = body.len();
    stream.write_all(
        format!("{head}Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}").as_bytes(),
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

/// Extracts the JSON object from an HTTP response, or null if there is none.
fn object_in(answer: &str) -> Value {
    let object = answer.find('{').zip(answer.rfind('}')).and_then(|(start, end)| answer.get(start..=end));
    object.and_then(|object| serde_json::from_str(object).ok()).unwrap_or_default()
}

/// Parses a status response. The node is leader if its member id equals the leader id.
fn position_in(answer: &str) -> Position {
    let status = object_in(answer);
    let leader = status["leader"].as_str();
    let leads = leader.is_some_and(|leader| leader != "0") && leader == status["header"]["member_id"].as_str();
    let applied = status["raftAppliedIndex"].as_str().and_then(|index| index.parse().ok());
    Position { leads, applied: applied.unwrap_or(0) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dialect;
    use crate::load::{fill, measure_once, Load};
    use crate::workload::{put_key, Kind, Mix};

    #[test]
    fn the_leader_is_recognised_from_its_status() {
        let answer = |member: &str, leader: &str| {
            let header = format!("HTTP/1.1 200 OK\r\n\r\n{{\"header\":{{\"member_id\":\"{member}\"}}");
            format!("{header},\"leader\":\"{leader}\",\"raftAppliedIndex\":\"5\"}}\n")
        };
        let position = |answer: &str| (position_in(answer).leads, position_in(answer).applied);
        assert_eq!(position(&answer("7", "7")), (true, 5));
        assert_eq!((position(&answer("7", "8")), position(&answer("0", "0"))), ((false, 5), (false, 5)));
        assert_eq!(position("{"), (false, 0));
    }

    /// Checks this crate's etcd client against etcd's own client.
    #[test]
    fn etcdctl_reads_what_the_driver_has_written() {
        for program in ["etcd", "etcdctl"] {
            if version_of(program, PACKAGE).is_err() {
                // The test harness would swallow the output of `eprintln!`.
                let line = format!("SKIPPED bench of etcd: {program} is not installed\n");
                return std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes()).unwrap();
            }
        }
        let dir = std::env::temp_dir().join(format!("raftkv-bench-etcd-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a directory");
        let (target, nodes) = start(&dir, 1).expect("etcd starts");
        let version = version().expect("it says so");
        assert!(version.starts_with("etcd 3."), "{version}");
        let load = Load {
            keys: 300,
            connections: 2,
            depth: 8,
            duration: Duration::from_millis(500),
            warm_up: Duration::ZERO,
            ..Load::of("get", Mix::only(Kind::Read))
        };
        let timeout = Duration::from_secs(10);
        fill::<dialect::Etcd>(&load, &target, timeout).expect("all keys are written");
        let mut key = Vec::new();
        put_key(&mut key, 299, load.key_bytes);
        let mut etcdctl = Command::new("etcdctl");
        etcdctl.env("ETCDCTL_API", "3").args([
            "--endpoints",
            &target.addresses[0].to_string(),
            "get",
            "--print-value-only",
        ]);
        let output = etcdctl.arg(String::from_utf8_lossy(&key).into_owned()).output().expect("etcdctl runs");
        let value = String::from_utf8_lossy(&output.stdout);
        assert!(value.trim_end().len() == 256 && value.starts_with("abcdef"), "{value}");
        let nobody = free_addresses(1).expect("a port")[0];
        let wrong_first = Target { addresses: vec![nobody, target.addresses[0]], ..target.clone() };
        assert_eq!(leader_first(&wrong_first).addresses, [target.addresses[0], nobody]);
        let found = measure_once::<dialect::Etcd>(&load, &target, timeout).expect("it can be read").measured;
        assert!(found.completed() > 100 && found.failures() == 0 && found.missing() == 0, "{found:?}");
        let more = Load { keys: 600, ..load };
        let partly = measure_once::<dialect::Etcd>(&more, &target, timeout).expect("it can be read").measured;
        assert!(partly.missing() > 10 && partly.missing() < partly.completed(), "{partly:?}");
        drop(nodes);
        std::fs::remove_dir_all(&dir).expect("it is ours");
    }
}
