//! The commands of etcd's nodes.

use std::io;
use std::path::Path;
use std::process::Command;

use super::ports::free_addresses;
use super::{Certificates, Nodes, Store};

pub(super) fn nodes(store: &Store, dir: &Path, certificates: Option<&Certificates>) -> io::Result<Nodes> {
    let clients = free_addresses(store.nodes)?;
    let peers = free_addresses(store.nodes)?;
    let scheme = if certificates.is_some() { "https" } else { "http" };
    let members: Vec<String> = (0..store.nodes).map(|node| format!("n{node}={scheme}://{}", peers[node])).collect();
    let command = |node: usize| {
        let client = format!("{scheme}://{}", clients[node]);
        let peer = format!("{scheme}://{}", peers[node]);
        let mut command = Command::new(&store.program);
        command.args(["--name", &format!("n{node}"), "--data-dir"]).arg(dir.join(format!("node-{node}")));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &members.join(","), "--initial-cluster-state", "new"]);
        command.args(["--snapshot-count", "100000", "--log-level", "error", "--quota-backend-bytes", "8589934592"]);
        if let Some(Certificates { ca, certificate, key, .. }) = certificates {
            for side in ["--", "--peer-"] {
                command.arg(format!("{side}client-cert-auth")).arg(format!("{side}trusted-ca-file")).arg(ca);
                command.arg(format!("{side}cert-file")).arg(certificate).arg(format!("{side}key-file")).arg(key);
            }
        }
        command
    };
    Ok(((0..store.nodes).map(command).collect(), clients))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use generator::load::Load;
    use generator::load::workload::{Kind, Mix, put_key};

    use super::*;
    use crate::stores::{Peer, program};

    /// Checks this crate's etcd client against etcd's own client.
    #[test]
    fn etcdctl_reads_what_the_driver_has_written() {
        for program in ["etcd", "etcdctl"] {
            if program::version(Path::new(program)).is_err() {
                // The test harness would swallow the output of `eprintln!`.
                let line = format!("SKIPPED bench of etcd: {program} is not installed\n");
                return std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes()).unwrap();
            }
        }
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store { nodes: 1, ..Peer::Etcd.store().expect("it needs no file") };
        let cluster = store.start(dir.path(), Duration::from_secs(10)).expect("etcd starts");
        let target = cluster.target().expect("the node leads");
        let version = Peer::Etcd.version().expect("it says so");
        assert!(version.starts_with("etcd 3."), "{version}");
        let load = Load {
            keys: 300,
            connections: 2,
            depth: 8,
            duration: Duration::from_millis(500),
            warm_up: Duration::ZERO,
            ..Load::of("get", Mix::only(Kind::Read))
        };
        let before = cluster.catch_up().expect("it reports its index");
        load.fill(&target).expect("all keys are written");
        assert!(cluster.catch_up().expect("it reports its index") >= before + 300);
        assert!(cluster.check_keys(300).is_ok() && cluster.check_keys(299).is_err());
        let mut key = Vec::new();
        put_key(&mut key, 299, load.key_bytes);
        let mut etcdctl = Command::new("etcdctl");
        etcdctl.env("ETCDCTL_API", "3").arg(format!("--endpoints={}", target.endpoints.address(0)));
        etcdctl.args(["get", "--print-value-only"]);
        let output = etcdctl.arg(String::from_utf8_lossy(&key).into_owned()).output().expect("etcdctl runs");
        let value = String::from_utf8_lossy(&output.stdout);
        assert!(value.trim_end().len() == 256 && value.starts_with("abcdef"), "{value}");
        let found = load.measure_once(&target).expect("it can be read").measured;
        assert!(found.completed() > 100 && found.failures() == 0 && found.missing == 0, "{found:?}");
        let more = Load { keys: 600, ..load };
        let partly = more.measure_once(&target).expect("it can be read").measured;
        assert!(partly.missing > 10 && partly.missing < partly.completed(), "{partly:?}");
    }
}
