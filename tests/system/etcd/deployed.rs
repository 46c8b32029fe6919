//! Starts the program under etcd's names, as a deployer does.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use rustls::{ClientConnection, StreamOwned};

use super::LONG;
use crate::harness::{Cluster, Setup, raftkv, wait_until};
use crate::tls::pki::{self, Identity};

/// Members whose client URLs are at the cluster's etcd ports, and whose metrics URLs are at its admin ports.
pub(crate) struct Deployed {
    pub(crate) cluster: Cluster,
}

impl Deployed {
    pub(crate) fn prepare(name: &str, size: usize) -> Deployed {
        let cluster = Cluster::prepare(name, size, Setup::default());
        for name in ["etcd", "etcdutl"] {
            std::os::unix::fs::symlink(raftkv(), cluster.dir.join(name)).expect("a link");
        }
        Deployed { cluster }
    }

    /// Makes `etcd` another version of the program.
    pub(crate) fn install(&self, program: &str) {
        std::fs::remove_file(self.path("etcd")).expect("a link");
        std::os::unix::fs::symlink(program, self.path("etcd")).expect("a link");
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.cluster.dir.join(name)
    }

    /// Returns a command for `etcd` or `etcdutl`. Words such as `ETCD_NAME=a` in `line` become variables.
    pub(super) fn command(&self, name: &str, line: &str) -> Command {
        let (variables, flags): (Vec<_>, Vec<_>) =
            line.split_whitespace().partition(|word| word.starts_with("ETCD") || word.starts_with("RAFTKV_"));
        let mut command = Command::new(self.path(name));
        command.env_clear().envs(variables.iter().filter_map(|word| word.split_once('='))).args(flags);
        command.current_dir(&self.cluster.dir).stdin(Stdio::null());
        command
    }

    /// Runs a command that ends by itself.
    pub(super) fn run(&self, name: &str, line: &str) -> Output {
        self.command(name, line).output().expect("it runs")
    }

    pub(super) fn initial_cluster(&self, scheme: &str) -> String {
        let entry = |node| format!("m{node}={scheme}://{}", self.cluster.ports.peer(node));
        (0..self.cluster.founders).map(entry).collect::<Vec<_>>().join(",")
    }

    /// Returns the flags that name a member and its founders, which `etcdutl snapshot restore` takes too.
    pub(super) fn identity(&self, node: usize, scheme: &str) -> String {
        let (peer, founders) = (self.cluster.ports.peer(node), self.initial_cluster(scheme));
        format!(
            "--name=m{node} --data-dir=node-{node} --initial-advertise-peer-urls={scheme}://{peer} \
             --initial-cluster={founders}"
        )
    }

    /// Returns the flags of a member whose clients and peers use these schemes.
    pub(super) fn flags(&self, node: usize, [of_clients, of_peers]: [&str; 2]) -> String {
        let ports = &self.cluster.ports;
        let (client, peer, metrics) = (ports.etcd(node), ports.peer(node), ports.admin(node));
        format!(
            "{} --listen-peer-urls={of_peers}://{peer} --listen-metrics-urls=http://{metrics} \
             --listen-client-urls={of_clients}://{client} --advertise-client-urls={of_clients}://{client}",
            self.identity(node, of_peers)
        )
    }

    pub(super) fn start(&mut self, node: usize, line: &str) {
        let command = self.command("etcd", line);
        self.cluster.start_as(node, command);
    }

    /// Starts all founders without TLS, and waits until they are ready.
    pub(crate) fn start_plain(&mut self, more: &str) {
        for node in 0..self.cluster.founders {
            self.start(node, &format!("{} {more}", self.flags(node, ["http"; 2])));
        }
        (0..self.cluster.founders).for_each(|node| self.wait_until_ready(node));
    }

    pub(super) fn wait_until_ready(&self, node: usize) {
        let is_ready = || self.page(node, "/readyz").is_ok_and(|page| page.starts_with("HTTP/1.1 200"));
        wait_until(LONG, "the member is ready", is_ready);
    }

    /// Returns the whole response of the metrics port.
    pub(super) fn page(&self, node: usize, path: &str) -> io::Result<String> {
        request(plain(&self.cluster.ports.admin(node))?, &format!("GET {path}"), "")
    }

    pub(super) fn log(&self, node: usize) -> String {
        std::fs::read_to_string(self.path(&format!("node-{node}.err"))).expect("the member logs")
    }

    pub(super) fn wait_for_line(&self, node: usize, words: &str) {
        wait_until(LONG, words, || self.log(node).contains(words));
    }

    /// Waits until a member has stored `words` in its file `members` or `initial`, which it does in the background.
    pub(super) fn wait_for_record(&self, node: usize, file: &str, words: &str) {
        let path = self.path(&format!("node-{node}/member/raftkv/{file}"));
        wait_until(LONG, words, || std::fs::read_to_string(&path).is_ok_and(|text| text.contains(words)));
    }
}

pub(super) fn plain(address: &str) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(LONG)).map(|()| socket)
}

/// Opens a TLS connection to 127.0.0.1. The handshake happens on the first read or write.
pub(super) fn secure(address: &str, ca: &Identity, own: Option<&Identity>) -> impl Read + Write + use<> {
    let connection = ClientConnection::new(pki::client_config(ca, own), "127.0.0.1".try_into().expect("a name"));
    StreamOwned::new(connection.expect("a connection"), plain(address).expect("the port is open"))
}

/// Sends one HTTP request, and returns the whole response.
pub(super) fn request(mut stream: impl Read + Write, line: &str, body: &str) -> io::Result<String> {
    let head = format!("{line} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    io::read_to_string(stream)
}
