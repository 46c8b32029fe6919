//! A cluster of the real etcd, whose members can be started with another program and the same flags.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output};

use rustix::process::{Pid, Signal, kill_process};
use testkit::Ports;

use crate::harness::{Killed, LONG, raftkv, succeeded, wait_until};
use crate::tls::pki::Identity;

/// With this flag, etcd writes its file only when it is made to.
pub const RARE_COMMITS: [&str; 1] = ["--backend-batch-interval=1h"];

/// Dropping the cluster kills its members and removes its directory, which is kept if the test failed.
pub struct RealEtcd {
    pub dir: PathBuf,
    pub ports: Ports,
    /// The flags that every member gets after the usual ones.
    pub more_flags: Vec<String>,
    has_tls: bool,
    has_users: bool,
    members: Vec<Option<Killed>>,
}

impl RealEtcd {
    /// Starts no member. Returns `None`, and reports the test as skipped, if etcd is not installed.
    pub fn prepare(name: &str, size: usize) -> Option<RealEtcd> {
        if !["etcd", "etcdctl"].iter().all(|program| testkit::is_installed_for(name, program)) {
            return None;
        }
        let ports = Ports::take();
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-{}-{}", std::process::id(), ports.base));
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(dir.join("tmp")).expect("a directory");
        std::os::unix::fs::symlink(raftkv(), dir.join("etcd")).expect("a link");
        let members = (0..size).map(|_| None).collect();
        Some(RealEtcd { dir, ports, more_flags: Vec::new(), has_tls: false, has_users: false, members })
    }

    /// Requires certificates of clients and peers. The files are `node.*` and `client.*`, and the client is `app`.
    pub fn with_tls(mut self) -> RealEtcd {
        let ca = Identity::ca();
        ca.node().install(&self.dir, "node", &ca.pem);
        ca.client().install(&self.dir, "client", &ca.pem);
        self.has_tls = true;
        self
    }

    pub fn with_flags(mut self, flags: &[&str]) -> RealEtcd {
        self.more_flags.extend(flags.iter().map(ToString::to_string));
        self
    }

    /// Starts all members as etcd, and waits until they serve.
    pub fn started(mut self) -> RealEtcd {
        (0..self.members.len()).for_each(|member| self.start(member));
        (0..self.members.len()).for_each(|member| self.wait_until_serving(member));
        self
    }

    /// Turns authentication on. Clients then log in as `root`, with the password `secret`.
    pub fn with_users(mut self) -> RealEtcd {
        for line in ["user add root:secret", "role add root", "user grant-role root root", "auth enable"] {
            succeeded(&self.etcdctl(0, &Vec::from_iter(line.split(' '))));
        }
        self.has_users = true;
        (0..self.members.len()).for_each(|member| self.wait_until_serving(member));
        self
    }

    pub fn client_url(&self, member: usize) -> String {
        self.url(&self.ports.etcd(member))
    }

    pub fn peer_url(&self, member: usize) -> String {
        self.url(&self.ports.peer(member))
    }

    pub fn data(&self, member: usize) -> PathBuf {
        self.dir.join(format!("data-{member}"))
    }

    /// The file with the output of all programs that have run as this member.
    pub fn log_file(&self, member: usize) -> PathBuf {
        self.dir.join(format!("member-{member}.log"))
    }

    pub fn flags(&self, member: usize) -> Vec<String> {
        let all = Vec::from_iter((0..self.members.len()).map(|other| format!("m{other}={}", self.peer_url(other))));
        let mut flags = vec![
            format!("--name=m{member}"),
            format!("--data-dir={}", self.data(member).display()),
            format!("--listen-client-urls={}", self.client_url(member)),
            format!("--advertise-client-urls={}", self.client_url(member)),
            format!("--listen-peer-urls={}", self.peer_url(member)),
            format!("--initial-advertise-peer-urls={}", self.peer_url(member)),
            format!("--initial-cluster={}", all.join(",")),
            "--bcrypt-cost=4".to_owned(),
        ];
        for port in ["", "peer-"].into_iter().filter(|_| self.has_tls) {
            flags.push(format!("--{port}client-cert-auth=true"));
            for (flag, kind) in [("cert", "cert"), ("key", "key"), ("trusted-ca", "ca")] {
                flags.push(format!("--{port}{flag}-file={}/node.{kind}", self.dir.display()));
            }
        }
        [flags, self.more_flags.clone()].concat()
    }

    pub fn start(&mut self, member: usize) {
        self.start_with(member, Command::new("etcd"));
    }

    pub fn start_raftkv(&mut self, member: usize) {
        self.start_with(member, Command::new(self.dir.join("etcd")));
    }

    pub fn start_with(&mut self, member: usize, mut program: Command) {
        assert!(self.members[member].is_none(), "member {member} is running");
        let log = File::options().create(true).append(true).open(self.log_file(member)).expect("a file");
        program.args(self.flags(member)).stdout(log.try_clone().expect("a file")).stderr(log);
        self.members[member] = Some(Killed(program.spawn().expect("the program starts")));
    }

    /// Sends SIGTERM, and waits for the end of the process.
    pub fn stop(&mut self, member: usize) {
        let mut process = self.members[member].take().expect("the member runs");
        kill_process(Pid::from_child(&process.0), Signal::TERM).expect("a signal");
        wait_until(LONG, "the member ends", || process.0.try_wait().expect("a child").is_some());
    }

    pub fn kill(&mut self, member: usize) {
        self.members[member] = None;
    }

    /// Returns the status of a member that has ended by itself, and can then be started again.
    pub fn ended(&mut self, member: usize) -> Option<ExitStatus> {
        let status = self.members[member].as_mut().expect("it was started").0.try_wait().expect("a child")?;
        self.members[member] = None;
        Some(status)
    }

    /// Waits for a linearizable read, which a frozen member serves too.
    pub fn wait_until_serving(&self, member: usize) {
        wait_until(LONG, "the member listens", || std::net::TcpStream::connect(self.ports.etcd(member)).is_ok());
        wait_until(LONG, "the member serves", || self.etcdctl(member, &["get", "absent"]).status.success());
    }

    /// Prepares a program that runs in the cluster's directory, with etcdctl's variables for this member.
    pub fn client(&self, program: &str, member: usize) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.dir).env("TMPDIR", self.dir.join("tmp"));
        command.env("ETCDCTL_ENDPOINTS", self.client_url(member));
        command.envs([("ETCDCTL_DIAL_TIMEOUT", "30s"), ("ETCDCTL_COMMAND_TIMEOUT", "30s")]);
        if self.has_tls {
            command.envs([
                ("ETCDCTL_CACERT", "client.ca"),
                ("ETCDCTL_CERT", "client.cert"),
                ("ETCDCTL_KEY", "client.key"),
            ]);
        }
        if self.has_users {
            command.env("ETCDCTL_USER", "root:secret");
        }
        command
    }

    pub fn etcdctl(&self, member: usize, words: &[&str]) -> Output {
        self.client("etcdctl", member).args(words).output().expect("etcdctl runs")
    }

    /// Runs `raftkv move` with member 0 as the endpoint.
    pub fn run_move(&self, words: &[&str]) -> Output {
        self.client(raftkv(), 0).arg("move").args(words).output().expect("raftkv runs")
    }

    fn url(&self, address: &str) -> String {
        format!("{}://{address}", if self.has_tls { "https" } else { "http" })
    }
}

impl Drop for RealEtcd {
    fn drop(&mut self) {
        self.members.clear();
        if !std::thread::panicking() {
            let _ = fs::remove_dir_all(&self.dir);
        }
    }
}
