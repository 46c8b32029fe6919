//! Real processes: a cluster of `raftkv serve` children on loopback, each test with its own ports and directory.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use client::{Client, Settings};
use protocol::reply::{NodeStatus, Role};
use serde_json::Value;
use testkit::{Ports, wait_for};

use super::{text, wait_until};

/// The path of the binary under test: `TEST_PROGRAM` if set, otherwise this build's binary.
pub fn raftkv() -> &'static str {
    static NAMED: std::sync::LazyLock<Option<String>> = std::sync::LazyLock::new(|| std::env::var("TEST_PROGRAM").ok());
    NAMED.as_deref().unwrap_or(env!("CARGO_BIN_EXE_raftkv"))
}

/// A command for the binary under test that Ctrl-C reaches, even if the tests were started with that signal ignored.
pub fn interruptible() -> Command {
    let mut command = Command::new("env");
    command.args(["--default-signal=INT", raftkv()]);
    command
}

/// The environment and flags of the server processes.
#[derive(Clone, Debug, Default)]
pub struct Setup {
    /// Environment variables for every node.
    pub env: Vec<(String, String)>,
    /// Extra flags for every node.
    pub flags: Vec<String>,
    /// The founders advertise client addresses at which nothing listens.
    pub is_hidden: bool,
}

impl Setup {
    pub fn with_flags(flags: &[&str]) -> Setup {
        Setup { flags: flags.iter().map(|flag| (*flag).to_owned()).collect(), ..Setup::default() }
    }

    /// Makes the nodes close stalled connections after a third of the usual time.
    pub fn with_short_timeouts(mut self) -> Setup {
        self.env.push(("TEST_TIMEOUT_DIVISOR".to_owned(), "3".to_owned()));
        self
    }
}

/// A cluster of child processes. Dropping it kills them and removes its directory, which is kept if the test failed.
#[derive(Debug)]
pub struct Cluster {
    pub size: usize,
    /// The number of initial members. The other nodes wait until they are added.
    pub founders: usize,
    pub dir: PathBuf,
    pub ports: Ports,
    /// Flags of every client command.
    pub client_flags: Vec<String>,
    setup: Setup,
    children: Vec<Option<Child>>,
}

struct Progress {
    is_leader: bool,
    commit: u64,
    applied: u64,
}

impl Cluster {
    /// Creates the directory and reserves the ports, without starting any node.
    pub fn prepare(name: &str, size: usize, setup: Setup) -> Cluster {
        // Several tests hold hundreds of connections at once.
        raftkv::system::raise_file_limit();
        let ports = Ports::take();
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-{}-{}", std::process::id(), ports.base));
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(&dir).expect("a directory for the cluster");
        Cluster {
            size,
            founders: size,
            dir,
            ports,
            client_flags: Vec::new(),
            setup,
            children: (0..size).map(|_| None).collect(),
        }
    }

    /// Starts only the first `founders` nodes, and waits for a leader.
    pub fn start_founders(name: &str, founders: usize, size: usize) -> Cluster {
        let mut cluster = Cluster::prepare(name, size, Setup::default());
        cluster.founders = founders;
        (0..founders).for_each(|node| cluster.start_node(node));
        cluster.wait_for_first_entries();
        cluster
    }

    /// Starts a cluster and waits for a leader.
    pub fn start(name: &str, size: usize) -> Cluster {
        Cluster::start_with(name, size, Setup::default())
    }

    /// Like [`Cluster::start`], with flags or environment variables for every node.
    pub fn start_with(name: &str, size: usize, setup: Setup) -> Cluster {
        let mut cluster = Cluster::prepare(name, size, setup);
        cluster.start_all();
        cluster.wait_for_first_entries();
        cluster
    }

    /// Leaves a prepared cluster stopped at feature level 8, where the last release has left most clusters.
    pub fn begin_at_base_level(mut self) -> Cluster {
        (0..self.size).for_each(|node| self.start_node_with(node, &["--cluster-level=hold"]));
        self.wait_for_first_entries();
        self.kill_all();
        self
    }

    /// Sets the flags that every node gets whenever it is started after this call.
    pub fn set_flags(&mut self, flags: &[&str]) {
        self.setup.flags = Setup::with_flags(flags).flags;
    }

    /// Applies [`Setup::with_short_timeouts`] to every node that is started after this call.
    pub fn with_short_timeouts(mut self) -> Cluster {
        self.setup = self.setup.clone().with_short_timeouts();
        self
    }

    pub fn start_all(&mut self) {
        for node in 0..self.size {
            if self.children[node].is_none() {
                self.start_node(node);
            }
        }
    }

    pub fn data(&self, node: usize) -> PathBuf {
        self.dir.join(format!("node-{node}"))
    }

    /// The file that receives a node's standard error, over all its starts.
    pub fn log_path(&self, node: usize) -> PathBuf {
        self.dir.join(format!("node-{node}.err"))
    }

    pub fn log(&self, node: usize) -> String {
        fs::read_to_string(self.log_path(node)).expect("the node has been started")
    }

    pub fn wait_for_log(&self, node: usize, limit: Duration, words: &str) {
        wait_until(limit, words, || self.log(node).contains(words));
    }

    /// The client address that a founder advertises.
    pub fn advertised(&self, node: usize) -> String {
        if self.setup.is_hidden { self.ports.etcd(node) } else { self.ports.client(node) }
    }

    pub fn peers(&self) -> String {
        let list: Vec<_> = (0..self.founders)
            .map(|node| format!("{node}={}/{}", self.advertised(node), self.ports.peer(node)))
            .collect();
        list.join(",")
    }

    pub fn endpoints(&self) -> String {
        (0..self.size).map(|node| self.ports.client(node)).collect::<Vec<_>>().join(",")
    }

    /// Builds the command that runs `node`, without starting it.
    pub fn command(&self, node: usize) -> Command {
        let mut command = Command::new(raftkv());
        command.args(["serve", "--id", &node.to_string(), "--data"]).arg(self.data(node));
        if node < self.founders {
            command.args(["--peers", &self.peers()]);
            if self.setup.is_hidden {
                command.args(["--listen-client", &self.ports.client(node)]);
            }
        } else {
            let join: Vec<_> = (0..self.founders).map(|founder| self.ports.peer(founder)).collect();
            let (client, peer) = (self.ports.client(node), self.ports.peer(node));
            command.args(["--join", &join.join(","), "--listen-client", &client, "--listen-peer", &peer]);
        }
        command.args(&self.setup.flags).stdin(Stdio::null());
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("RAFTKV_")) {
            command.env_remove(name);
        }
        // The default depends on the machine. Several threads exercise more code, and a test that needs one thread says so.
        command.env("RAFTKV_IO_THREADS", "3");
        command.envs(self.setup.env.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        command
    }

    pub fn start_node(&mut self, node: usize) {
        self.start_node_with(node, &[]);
    }

    /// Starts a node with further flags.
    pub fn start_node_with(&mut self, node: usize, flags: &[&str]) {
        let mut command = self.command(node);
        command.args(flags);
        self.start_as(node, command);
    }

    /// Kills a node and starts it again.
    pub fn restart(&mut self, node: usize) {
        self.kill(node);
        self.start_node(node);
    }

    /// Starts a node with a custom command. The command's process must be the server itself.
    pub fn start_as(&mut self, node: usize, mut command: Command) {
        assert!(self.children[node].is_none(), "node {node} runs already");
        let log = |suffix: &str| {
            let path = self.dir.join(format!("node-{node}.{suffix}"));
            OpenOptions::new().create(true).append(true).open(path).expect("a log file")
        };
        command.stdout(log("out")).stderr(log("err"));
        self.children[node] = Some(command.spawn().expect("the server starts"));
    }

    pub fn pid(&self, node: usize) -> u32 {
        self.children[node].as_ref().expect("the node runs").id()
    }

    /// Whether the node has a file open with O_DIRECT, according to `/proc`.
    pub fn has_direct_file(&self, node: usize) -> bool {
        let descriptors = std::fs::read_dir(format!("/proc/{}/fdinfo", self.pid(node))).expect("the node runs");
        descriptors.filter_map(|descriptor| std::fs::read_to_string(descriptor.ok()?.path()).ok()).any(|info| {
            let flags = info.lines().find_map(|line| line.strip_prefix("flags:")).expect("each has flags");
            i32::from_str_radix(flags.trim(), 8).expect("they are octal") & libc::O_DIRECT != 0
        })
    }

    pub fn is_running(&mut self, node: usize) -> bool {
        match &mut self.children[node] {
            Some(child) => child.try_wait().expect("a child can be asked").is_none(),
            None => false,
        }
    }

    /// Sends SIGKILL and waits until the process has exited.
    pub fn kill(&mut self, node: usize) {
        if let Some(mut child) = self.children[node].take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub fn kill_all(&mut self) {
        (0..self.children.len()).for_each(|node| self.kill(node));
    }

    /// Sends SIGTERM, and asserts that the node exits cleanly within `limit`.
    #[track_caller]
    pub fn stop(&mut self, node: usize, limit: Duration) {
        self.signal(node, libc::SIGTERM);
        assert_eq!(self.wait_exit(node, limit), Some(0), "SIGTERM stops node {node} cleanly");
    }

    pub fn signal(&self, node: usize, signal: i32) {
        let pid = i32::try_from(self.pid(node)).expect("pids fit");
        // SAFETY: kill takes a pid of a child that we still hold, so it cannot have been reused, and touches no memory.
        assert_eq!(unsafe { libc::kill(pid, signal) }, 0, "the node can be signalled");
        // The other threads keep running until the one that takes the signal gets a core.
        if signal == libc::SIGSTOP {
            wait_for(Duration::from_secs(60), "all threads stop", || is_stopped(pid).then_some(()));
        }
    }

    /// Waits for the process to exit by itself, and returns its exit code.
    pub fn wait_exit(&mut self, node: usize, limit: Duration) -> Option<i32> {
        // The cluster keeps the child meanwhile, so that it kills a node that does not exit.
        let child = self.children[node].as_mut().expect("the node runs");
        let status = wait_for(limit, "the server ends", || child.try_wait().expect("a child can be asked"));
        self.children[node] = None;
        status.code()
    }

    /// Runs the command-line client and returns its output.
    pub fn cli(&self, arguments: &[&str]) -> Output {
        self.cli_at(&self.endpoints(), arguments)
    }

    /// Like [`Cluster::cli`], but asserts success and returns the standard output.
    #[track_caller]
    pub fn ok(&self, arguments: &[&str]) -> String {
        let output = self.cli(arguments);
        assert!(output.status.success(), "{arguments:?}: {}{}", text(&output.stdout), text(&output.stderr));
        String::from_utf8(output.stdout).expect("the output is text")
    }

    /// Like [`Cluster::ok`], for arguments that are separated by spaces, and with a timeout that suits a busy machine.
    #[track_caller]
    pub fn succeed(&self, line: &str) -> String {
        self.ok(&Vec::from_iter(line.split(' ').chain(["--timeout=60s"])))
    }

    /// Like [`Cluster::ok`], with `-o json`.
    #[track_caller]
    pub fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.ok(&[&["-o", "json"], arguments].concat())).expect("one object")
    }

    /// Writes these keys and values with `import`.
    pub fn import(&self, records: impl Iterator<Item = (String, String)>) {
        let line = |(key, value): (String, String)| format!("{}\n", serde_json::json!({ "key": key, "value": value }));
        let file = self.dir.join("records.ndjson");
        fs::write(&file, records.map(line).collect::<String>()).expect("a file for the records");
        self.ok(&["import", &file.display().to_string(), "--timeout=60s"]);
    }

    /// Builds a client command for all nodes, without starting it.
    pub fn client_command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(raftkv());
        command.args(["--endpoints", &self.endpoints()]).args(&self.client_flags).args(arguments);
        command
    }

    /// Repeats a command until it succeeds.
    pub fn retry(&self, limit: Duration, arguments: &[&str]) {
        wait_until(limit, &arguments.join(" "), || self.cli(arguments).status.success());
    }

    pub fn cli_at(&self, endpoints: &str, arguments: &[&str]) -> Output {
        Command::new(raftkv())
            .args(["--endpoints", endpoints])
            .args(&self.client_flags)
            .args(arguments)
            .stdin(Stdio::null())
            .env_remove("RAFTKV_ENDPOINTS")
            .output()
            .expect("the client runs")
    }

    /// Runs `status -o json` and returns one object per node.
    pub fn status(&self) -> Vec<Value> {
        let output = self.cli(&["status", "-o", "json", "--timeout", "1s"]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        serde_json::from_str::<Value>(&text)
            .ok()
            .and_then(|status| status["nodes"].as_array().cloned())
            .unwrap_or_default()
    }

    /// Returns one node's object of [`Cluster::status`].
    pub fn status_of(&self, node: usize) -> Option<Value> {
        self.status().into_iter().find(|status| status["id"] == node)
    }

    /// The highest applied index among the nodes that answer.
    pub fn applied(&self) -> u64 {
        let reports = self.client(Duration::from_secs(1)).status_all();
        reports.into_iter().filter_map(|report| Some(report.status.ok()?.applied_index.0)).max().unwrap_or(0)
    }

    /// Returns a client of the library for all nodes.
    pub fn client(&self, timeout: Duration) -> Client {
        let endpoints = (0..self.size).map(|node| self.ports.client(node)).collect();
        Client::new(Settings { timeout, ..Settings::new(endpoints) }).expect("a client")
    }

    /// Returns a client of the library that knows only one node.
    pub fn client_at(&self, node: usize, timeout: Duration) -> Client {
        Client::new(Settings { timeout, ..Settings::new(vec![self.ports.client(node)]) }).expect("a client")
    }

    /// Returns a client of the library, unless the cluster needs the credentials in `client_flags`. Polls should use
    /// it, because starting a process costs twenty times as much.
    pub fn library(&self, timeout: Duration) -> Option<Client> {
        self.client_flags.is_empty().then(|| self.client(timeout))
    }

    pub fn leader(&self) -> Option<usize> {
        if let Some(mut client) = self.library(Duration::from_secs(1)) {
            let leaders = client.status_all().into_iter().filter_map(|report| report.status.ok());
            let newest = leaders.filter(|status| status.role == Role::Leader).max_by_key(|status| status.term);
            return newest.map(|status| status.id.0 as usize);
        }
        let leads = |node: &&Value| node["role"] == "leader";
        let status = self.status();
        let newest = status.iter().filter(leads).max_by_key(|node| node["term"].as_u64());
        newest.and_then(|node| usize::try_from(node["id"].as_u64()?).ok())
    }

    pub fn wait_for_leader(&self) -> usize {
        wait_for(Duration::from_secs(20), "a leader", || self.leader())
    }

    /// Waits until the first leader has applied its no-op and the entry that raises the feature level.
    pub fn wait_for_first_entries(&self) {
        self.wait_for_leader();
        wait_until(Duration::from_secs(20), "the first entries are applied", || self.applied() >= 2);
    }

    /// Waits until every node has applied all entries committed so far. A new leader's commit index may be stale: after a restart it is
    /// the snapshot's last index. The function therefore begins with a linearizable read, which waits for a current commit index (C-18).
    pub fn wait_caught_up(&self) {
        wait_for(Duration::from_secs(60), "a linearizable read", || {
            let is_answered = match self.library(Duration::from_secs(5)) {
                Some(mut client) => client.get(b"no such key").is_ok(),
                None => matches!(self.cli(&["get", "no such key"]).status.code(), Some(0 | 3)),
            };
            is_answered.then_some(())
        });
        wait_for(Duration::from_secs(60), "all nodes catch up", || {
            let nodes = self.progress()?;
            let commit = nodes.iter().filter(|node| node.is_leader).map(|node| node.commit).max()?;
            (nodes.len() == self.size && nodes.iter().all(|node| node.applied >= commit)).then_some(())
        });
    }

    /// Returns the progress of every node, or `None` if a node does not answer.
    fn progress(&self) -> Option<Vec<Progress>> {
        let Some(mut client) = self.library(Duration::from_secs(1)) else {
            let of_json = |node: &Value| {
                let commit = node["commit_index"].as_u64()?;
                let applied = node["applied_index"].as_u64()?;
                Some(Progress { is_leader: node["role"] == "leader", commit, applied })
            };
            return self.status().iter().map(of_json).collect();
        };
        let of_status = |status: NodeStatus| Progress {
            is_leader: status.role == Role::Leader,
            commit: status.commit_index.0,
            applied: status.applied_index.0,
        };
        client.status_all().into_iter().map(|report| report.status.ok().map(of_status)).collect()
    }

    /// Returns a node's local state, as `export --local` prints it. A hand-over can leave the node without a leader
    /// for a moment, and the export is then repeated.
    pub fn local_export(&self, node: usize) -> Vec<u8> {
        let output = wait_for(Duration::from_secs(20), "the node has a leader", || {
            let output = self.cli_at(&self.ports.client(node), &["export", "--local"]);
            (!String::from_utf8_lossy(&output.stderr).contains("the node has no leader")).then_some(output)
        });
        assert!(output.status.success(), "export of node {node}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    /// Waits until all nodes have caught up, and asserts that their exports are equal.
    #[track_caller]
    pub fn assert_same_state(&self) {
        self.wait_caught_up();
        let first = self.local_export(0);
        for node in 1..self.size {
            assert!(self.local_export(node) == first, "nodes 0 and {node} differ");
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
        if std::thread::panicking() {
            let _ = writeln!(std::io::stderr(), "the cluster's directory is kept: {}", self.dir.display());
        } else {
            let _ = fs::remove_dir_all(&self.dir);
        }
    }
}

/// Whether anything listens at `address`.
pub fn listens(address: &str) -> bool {
    TcpStream::connect(address).is_ok()
}

/// Whether no thread of a process can run any more.
fn is_stopped(pid: i32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("the process is still held");
    let mut stats = threads.flatten().filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    stats.all(|stat| stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with(['T', 't', 'Z'])))
}
