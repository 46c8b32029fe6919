//! The two servers on which transcripts are played: raftkv in memory, and the program `etcd`.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command as Program, Stdio};
use std::time::Duration;

use base::time::Span;
use front::Protocol;
use kv::{History, Reader};
use protocol::command::Command;
use protocol::password::PasswordHash;
use protocol::users::{DEFAULT_NAME, Rights, UserAction, UserChange};
use support::cluster::{self, MemoryCluster};
use testkit::{Ports, wait_for};

/// The number of a connection.
pub type Socket = usize;

pub trait Server {
    fn connect(&mut self) -> Socket;

    /// Sends bytes, and returns what the server sends until it is silent.
    fn exchange(&mut self, socket: Socket, bytes: &[u8]) -> Vec<u8>;

    fn wait(&mut self, seconds: u64);

    /// Adds a user whose password is its name. `rights` is `read`, `write` or `read,write`.
    fn add_user(&mut self, name: &str, rights: &str, prefix: &str);

    fn change_password(&mut self, name: &str);

    /// Adds the administrator `root`, and takes all permissions from clients that do not log in.
    fn restrict(&mut self);

    /// Returns the server's number for a revision of a transcript.
    fn revision(&self, counted: i64) -> i64 {
        counted
    }

    /// Returns a revision of the server as a transcript shows it.
    fn counted(&self, revision: i64) -> String {
        revision.to_string()
    }
}

pub struct Raftkv {
    pub cluster: MemoryCluster,
    /// The node to which the client connects.
    node: usize,
    sockets: Vec<cluster::Socket>,
    reader: Reader,
    /// The revision of the empty store, and then those of all changes. etcd counts the same revisions from 1.
    revisions: Vec<i64>,
}

pub struct Etcd {
    process: Child,
    address: String,
    sockets: Vec<TcpStream>,
    _resources: (Ports, tempfile::TempDir),
}

impl Raftkv {
    pub fn new() -> Raftkv {
        Raftkv::at(0, MemoryCluster::new(1))
    }

    pub fn at(node: usize, cluster: MemoryCluster) -> Raftkv {
        let mut reader = cluster.nodes[node].replica.store().reader();
        let first = reader.pin().history().expect("history is on").store_revision();
        Raftkv { cluster, node, sockets: Vec::new(), reader, revisions: vec![first.0 as i64] }
    }

    /// Queues bytes for the node, without running it.
    pub fn send(&mut self, socket: Socket, bytes: &[u8]) {
        self.cluster.send(self.sockets[socket], bytes);
    }

    fn change_user(&mut self, name: &str, action: UserAction<'_>) {
        self.cluster.execute(&Command::ChangeUsers(UserChange { name, action }));
    }
}

impl Server for Raftkv {
    fn connect(&mut self) -> Socket {
        self.sockets.push(self.cluster.connect(self.node, Protocol::Etcd));
        self.sockets.len() - 1
    }

    fn exchange(&mut self, socket: Socket, bytes: &[u8]) -> Vec<u8> {
        self.cluster.send(self.sockets[socket], bytes);
        // Lease renewals wait for each other, for up to 100 ms.
        self.cluster.pass(Span::millis(110));
        for change in self.reader.pin().history().iter().flat_map(History::changes) {
            let revision = change.revision.0 as i64;
            self.revisions.extend((self.revisions.last() < Some(&revision)).then_some(revision));
        }
        self.cluster.receive(self.sockets[socket])
    }

    fn wait(&mut self, seconds: u64) {
        self.cluster.pass(Span::secs(seconds));
    }

    fn add_user(&mut self, name: &str, rights: &str, prefix: &str) {
        let named = Rights::NAMED.into_iter().filter(|(_, right)| rights.contains(right));
        let rights = named.fold(Rights::NONE, |all, (right, _)| all.with(right));
        self.change_user(name, UserAction::Add(Some(cheap_hash(name).as_bytes())));
        self.change_user(name, UserAction::Grant(rights, prefix.as_bytes()));
    }

    fn change_password(&mut self, name: &str) {
        self.change_user(name, UserAction::SetPassword(Some(cheap_hash("changed").as_bytes())));
    }

    fn restrict(&mut self) {
        self.add_user("root", "read,write,admin", "");
        self.change_user(DEFAULT_NAME, UserAction::Revoke(Rights::ALL, &[]));
    }

    fn revision(&self, counted: i64) -> i64 {
        let newest = self.revisions.len() as i64;
        match counted {
            ..=0 => counted,
            _ => self.revisions[counted.min(newest) as usize - 1] + (counted - newest).max(0),
        }
    }

    fn counted(&self, revision: i64) -> String {
        match self.revisions.binary_search(&revision) {
            _ if revision <= 0 => revision.to_string(),
            Ok(position) => (position + 1).to_string(),
            Err(position) => format!("{position}+"),
        }
    }
}

impl Etcd {
    /// etcd has answered a step if it sends nothing for this long.
    const SILENCE: Duration = Duration::from_millis(400);

    pub fn start() -> Etcd {
        let ports = Ports::take();
        let directory = tempfile::tempdir().expect("a directory");
        let [address, peer] = [0, 1].map(|offset| format!("http://127.0.0.1:{}", ports.base + offset));
        let process = Program::new("etcd")
            .arg("--data-dir")
            .arg(directory.path().join("data"))
            .args(["--listen-client-urls", &address, "--advertise-client-urls", &address, "--bcrypt-cost=4"])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--name=node-0", &format!("--initial-cluster=node-0={peer}")])
            .stderr(Stdio::null())
            .spawn()
            .expect("etcd is installed");
        let etcd = Etcd { process, address, sockets: Vec::new(), _resources: (ports, directory) };
        wait_for(Duration::from_secs(60), "etcd to serve", || etcd.control("get key").then_some(()));
        etcd
    }

    /// Runs `etcdctl`. Returns whether it has succeeded.
    fn control(&self, words: &str) -> bool {
        let mut etcdctl = Program::new("etcdctl");
        etcdctl.args(["--endpoints", &self.address]).args(words.split(' '));
        etcdctl.output().expect("etcdctl is installed").status.success()
    }

    fn add_user_with_role(&self, name: &str) {
        assert!(self.control(&format!("user add {name}:{name}")));
        assert!(self.control(&format!("role add {name}")));
        assert!(self.control(&format!("user grant-role {name} {name}")));
    }
}

impl Server for Etcd {
    fn connect(&mut self) -> Socket {
        let socket = TcpStream::connect(self.address.trim_start_matches("http://")).expect("etcd listens");
        socket.set_read_timeout(Some(Etcd::SILENCE)).expect("a socket");
        self.sockets.push(socket);
        self.sockets.len() - 1
    }

    fn exchange(&mut self, socket: Socket, bytes: &[u8]) -> Vec<u8> {
        let mut input = Vec::new();
        self.sockets[socket].write_all(bytes).expect("etcd reads");
        // The read ends with its timeout.
        let _ = self.sockets[socket].read_to_end(&mut input);
        input
    }

    fn wait(&mut self, seconds: u64) {
        std::thread::sleep(Duration::from_secs(seconds));
    }

    fn add_user(&mut self, name: &str, rights: &str, prefix: &str) {
        self.add_user_with_role(name);
        assert!(self.control(&format!("role grant-permission {name} --prefix {} {prefix}", rights.replace(',', ""))));
    }

    fn change_password(&mut self, name: &str) {
        let mut etcdctl = Program::new("etcdctl");
        etcdctl.args(["--endpoints", &self.address, "--user=root:root", "user", "passwd", name, "--interactive=false"]);
        let mut etcdctl = etcdctl.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("etcdctl is installed");
        etcdctl.stdin.take().expect("a pipe").write_all(b"changed\n").expect("etcdctl reads");
        assert!(etcdctl.wait().expect("etcdctl ends").success());
    }

    fn restrict(&mut self) {
        self.add_user_with_role("root");
        assert!(self.control("auth enable"));
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// These tests log in hundreds of times, and Argon2 would take most of their time.
fn cheap_hash(password: &str) -> PasswordHash {
    PasswordHash::with_bcrypt(password.as_bytes(), 4, [0; 16]).expect("the cost is valid")
}
