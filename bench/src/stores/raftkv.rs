//! The commands of raftkv's nodes, and the certificates that `raftkv certificate` makes for any local cluster.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use client::{Access, Tls};

use super::ports::{ETCD_PORT_ABOVE, free_addresses};
use super::{Nodes, Peer, Store, program};

pub(super) fn nodes(store: &Store, dir: &Path, certificates: Option<&Certificates>) -> io::Result<Nodes> {
    let mut clients = free_addresses(store.nodes)?;
    let peers = free_addresses(store.nodes)?;
    let members: Vec<String> = (0..store.nodes).map(|id| format!("{id}={}/{}", clients[id], peers[id])).collect();
    let mut commands = Vec::new();
    for (id, client) in clients.iter_mut().enumerate() {
        let mut command = Command::new(&store.program);
        command.args(["serve", "--id", &id.to_string(), "--peers", &members.join(",")]);
        command.arg("--data").arg(dir.join(format!("node-{id}")));
        if let Some(Certificates { ca, certificate, key, .. }) = certificates {
            command.arg("--tls-ca").arg(ca).arg("--tls-cert").arg(certificate).arg("--tls-key").arg(key);
        }
        if store.peer == Peer::RaftkvGrpc {
            client.set_port(client.port() + ETCD_PORT_ABOVE);
            command.args(["--listen-etcd", &client.to_string()]);
        }
        commands.push(command);
    }
    Ok((commands, clients))
}

/// A throwaway CA, the files that all nodes use, and the client's credentials.
pub(super) struct Certificates {
    pub(super) ca: PathBuf,
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    pub(super) access: Access,
}

impl Certificates {
    pub(super) fn issue(dir: &Path) -> io::Result<Certificates> {
        fs::create_dir_all(dir)?;
        for words in [&["new-authority"][..], &["new", "node", "--node"], &["new", "client"]] {
            let mut command = Command::new(std::env::current_exe()?);
            command.arg("certificate").args(words).arg("--dir").arg(dir);
            if let (false, why) = program::run(&mut command)? {
                return Err(io::Error::other(format!("no certificate could be created: {}", why.trim())));
            }
        }
        let read = |name: &str| fs::read(dir.join(name));
        let trusting = Tls::new(&read("ca.crt")?).map_err(io::Error::other)?;
        let tls = trusting.with_certificate(&read("client.crt")?, &read("client.key")?).map_err(io::Error::other)?;
        Ok(Certificates {
            ca: dir.join("ca.crt"),
            certificate: dir.join("node.crt"),
            key: dir.join("node.key"),
            access: Access::default().with_tls(tls),
        })
    }
}
