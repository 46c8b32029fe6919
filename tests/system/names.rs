//! Host names and the machine's addresses. Each test runs in its own network namespace, with its own `/etc/hosts` and
//! no name server.

use std::fs::{self, File, OpenOptions};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use crate::harness::again::in_own_network;
use crate::harness::{Killed, raftkv, text, wait_until};

const LONG: Duration = Duration::from_secs(30);
/// Gives this machine the address 10.99.0.1, alone on its network, and mounts two files from the working directory over those in `/etc`.
const SETUP: &str = "ip link add own type veth peer name other && ip addr add 10.99.0.1/24 dev own && \
                     ip link set own up && ip link set other up && \
                     echo 'hosts: files' > nsswitch && echo '127.0.0.1 localhost' > hosts && \
                     mount --bind hosts /etc/hosts && mount --bind nsswitch /etc/nsswitch.conf";

/// Returns the working directory inside the test's namespace, or `None` in the original test process.
fn inside() -> Option<PathBuf> {
    in_own_network(SETUP).then(|| std::env::current_dir().expect("a working directory"))
}

fn run(folder: &Path, line: &str) -> Output {
    Command::new(raftkv()).args(line.split(' ')).current_dir(folder).output().expect("the binary runs")
}

/// Adds lines to `/etc/hosts`.
fn learn(folder: &Path, names: &str) {
    let mut hosts = OpenOptions::new().append(true).open(folder.join("hosts")).expect("the file");
    hosts.write_all(names.as_bytes()).expect("written");
}

/// Replaces `/etc/hosts`, in place because of the mount.
fn rename(folder: &Path, names: &str) {
    fs::write(folder.join("hosts"), format!("127.0.0.1 localhost\n{names}\n")).expect("written");
}

/// Adds or deletes an address of this machine.
fn change_address(verb: &str, ip: &str) {
    let status = Command::new("ip").args(["addr", verb, &format!("{ip}/24"), "dev", "own"]).status();
    assert!(status.expect("ip runs").success());
}

/// A node with the name kv-0, which checks its addresses often.
struct Named {
    folder: PathBuf,
    _process: Killed,
}

impl Named {
    fn start(folder: &Path, flags: &str) -> Named {
        let node = Named::spawn(folder, &format!("--peers 0=kv-0:7400/kv-0:7401 {flags}"));
        node.await_readiness("ok");
        node
    }

    fn spawn(folder: &Path, flags: &str) -> Named {
        let line = format!("serve --id 0 --data d {flags}");
        let mut command = Command::new(raftkv());
        command.args(line.split_whitespace()).current_dir(folder).env("TEST_TIMEOUT_DIVISOR", "20");
        command.stderr(File::create(folder.join("log")).expect("a file"));
        Named { folder: folder.to_owned(), _process: Killed(command.spawn().expect("the server starts")) }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).expect("the log")
    }

    /// The body of `/readyz`.
    fn readiness(&self) -> Option<String> {
        let mut stream = TcpStream::connect("127.0.0.1:7402").ok()?;
        stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        Some(response.split_once("\r\n\r\n")?.1.trim().to_owned())
    }

    fn await_readiness(&self, begin: &str) {
        wait_until(LONG, begin, || self.readiness().is_some_and(|body| body.starts_with(begin)));
    }

    fn status(&self) -> String {
        let output = run(&self.folder, "--endpoints unix:d status -o json");
        text(&output.stdout) + &text(&output.stderr)
    }
}

#[test]
fn a_server_that_starts_too_early_exits_with_a_code_that_restarts_it_c330() {
    let Some(folder) = inside() else { return };
    let settings = "--data d --insecure --peers 0=10.98.0.1:7400/10.98.0.1:7401";
    let early = run(&folder, &format!("serve {settings}"));
    assert_eq!(early.status.code(), Some(75), "{}", text(&early.stderr));
    assert!(text(&early.stderr).contains("--id is missing"));
    assert_eq!(run(&folder, &format!("config check {settings}")).status.code(), Some(2));

    let settings = "--id 0 --data d --tls-ca late.crt --tls-cert late.crt --tls-key late.key";
    let codes = ["serve", "config check"].map(|command| run(&folder, &format!("{command} {settings}")).status.code());
    assert_eq!(codes, [Some(75), Some(78)]);

    std::os::unix::fs::symlink(raftkv(), folder.join("etcd")).expect("a link");
    let flags = ["--name=a", "--listen-peer-urls=http://0.0.0.0:2380", "--initial-cluster=a=http://10.98.0.1:2380"];
    let founder = Command::new(folder.join("etcd")).args(flags).output().expect("the binary runs");
    assert_eq!(founder.status.code(), Some(75), "{}", text(&founder.stderr));
}

#[test]
fn a_node_follows_its_name_and_is_unready_only_while_it_cannot_c330() {
    let Some(folder) = inside() else { return };
    rename(&folder, "10.99.0.1 kv-0");
    let node = Named::start(&folder, "--insecure --listen-redis kv-0:6379");

    // The name has no address meanwhile, which keeps nobody from noticing the loss.
    rename(&folder, "");
    change_address("del", "10.99.0.1");
    node.await_readiness("this machine has lost the address 10.99.0.1");
    assert!(node.status().contains("has lost the address 10.99.0.1"), "{}", node.status());
    change_address("add", "10.99.0.1");
    node.await_readiness("ok");

    // The last round returns to an address whose sockets were closed.
    for (old, new) in [("10.99.0.1", "10.98.0.1"), ("10.98.0.1", "10.99.0.1")] {
        change_address("del", old);
        change_address("add", new);
        rename(&folder, &format!("{new} kv-0"));
        wait_until(LONG, "all ports", || {
            [7400, 7401, 6379].iter().all(|port| TcpStream::connect((new, *port)).is_ok())
        });
        let written = run(&folder, "--endpoints kv-0:7400 update k v");
        assert!(written.status.success(), "{}", text(&written.stderr));
        node.await_readiness("ok");
    }
    assert!(node.log().contains("this node listens for clients on 10.98.0.1:7400, too"), "{}", node.log());
}

#[test]
fn a_node_follows_its_name_with_tls_c330() {
    let Some(folder) = inside() else { return };
    rename(&folder, "127.0.0.1 kv-0");
    for line in ["certificate new-authority --dir tls", "certificate new kv-0 --node --dir tls"] {
        let made = run(&folder, line);
        assert!(made.status.success(), "{}", text(&made.stderr));
    }
    let files = "--tls-ca tls/ca.crt --tls-cert tls/kv-0.crt --tls-key tls/kv-0.key";
    let _node = Named::start(&folder, files);
    rename(&folder, "10.99.0.1 kv-0");
    wait_until(LONG, "the new socket", || TcpStream::connect("10.99.0.1:7400").is_ok());
    let written = run(&folder, &format!("--endpoints kv-0:7400 {files} update k v"));
    assert!(written.status.success(), "{}", text(&written.stderr));
}

#[test]
fn a_node_leaves_loopback_only_if_a_start_would_c330() {
    let Some(folder) = inside() else { return };
    rename(&folder, "127.0.0.1 kv-0");
    let node = Named::start(&folder, "");
    rename(&folder, "10.99.0.1 kv-0");
    wait_until(LONG, "the reason", || node.status().contains("add --insecure"));
    assert!(node.status().contains("clients cannot reach this node at kv-0:7400"), "{}", node.status());
    assert!(TcpStream::connect("10.99.0.1:7400").is_err() && TcpStream::connect("10.99.0.1:7401").is_err());
    assert_eq!(node.readiness().as_deref(), Some("ok"), "it has lost no address");
    drop(node);

    rename(&folder, "127.0.0.1 kv-0");
    let node = Named::start(&folder, "--insecure");
    assert!(!node.status().contains("open_to_everyone"));
    rename(&folder, "10.99.0.1 kv-0");
    wait_until(LONG, "the warning", || node.status().contains("open_to_everyone"));
    TcpStream::connect("10.99.0.1:7400").expect("it listens");
}

#[test]
fn a_node_does_not_follow_the_default_route_into_another_network_c330() {
    const FLAGS: &str = "--insecure --peers 0=kv-0:7400/kv-0:7401,1=10.99.0.2:7400/10.99.0.2:7401";
    let Some(folder) = inside() else { return };
    rename(&folder, "127.0.1.1 kv-0");
    change_address("add", "10.97.0.1");
    assert!(
        Command::new("ip").args("route add default via 10.97.0.254".split(' ')).status().expect("ip runs").success()
    );
    let node = Named::spawn(&folder, FLAGS);
    wait_until(LONG, "the private socket", || TcpStream::connect("10.99.0.1:7400").is_ok());

    change_address("del", "10.99.0.1");
    let is_exposed = || [7400, 7401].iter().any(|port| TcpStream::connect(("10.97.0.1", *port)).is_ok());
    wait_until(LONG, "the reason", || node.log().contains("leaves from 10.97.0.1 on own") || is_exposed());
    assert!(!is_exposed(), "{}", node.log());

    change_address("add", "10.99.0.11");
    wait_until(LONG, "the new address in the old network", || TcpStream::connect("10.99.0.11:7400").is_ok());

    // Without a record, a start before the private network takes the default route, and must leave it later.
    drop(node);
    std::fs::remove_file(folder.join("d/interfaces")).expect("the node has recorded its private network");
    change_address("del", "10.99.0.11");
    let _node = Named::spawn(&folder, FLAGS);
    wait_until(LONG, "the socket of the default route", is_exposed);
    change_address("add", "10.99.0.1");
    wait_until(LONG, "only the private socket", || TcpStream::connect("10.99.0.1:7400").is_ok() && !is_exposed());
}

#[test]
fn a_socket_is_closed_when_the_name_that_opened_it_moves_on_c330() {
    let Some(folder) = inside() else { return };
    change_address("add", "10.97.0.1");
    rename(&folder, "10.99.0.1 kv-0");
    let _node = Named::start(&folder, "--insecure");
    rename(&folder, "10.97.0.1 kv-0");
    wait_until(LONG, "the new socket", || TcpStream::connect("10.97.0.1:7400").is_ok());
    TcpStream::connect("10.99.0.1:7400").expect("the socket of the start stays");
    rename(&folder, "10.99.0.1 kv-0");
    wait_until(LONG, "its end", || TcpStream::connect("10.97.0.1:7400").is_err());
}

#[test]
fn a_node_starts_once_its_own_name_resolves() {
    let Some(folder) = inside() else { return };
    let log = folder.join("log");
    let mut command = Command::new(raftkv());
    command.args(["serve", "--id", "0", "--data", "d", "--peers", "0=kv-0:7400/kv-0:7401"]).current_dir(&folder);
    let _node = Killed(command.stderr(File::create(&log).expect("a file")).spawn().expect("the server starts"));
    let said = || fs::read_to_string(&log).expect("the log");
    wait_until(LONG, "the reason", || said().contains("kv-0 has no address yet"));
    learn(&folder, "127.0.0.1 kv-0\n");
    let not_found = || run(&folder, "--endpoints kv-0:7400 get x").status.code() == Some(3);
    wait_until(LONG, "an answer", not_found);
    assert_eq!(said().matches("the node starts once that has changed").count(), 1, "{}", said());
}

/// Debian writes the machine's name into `/etc/hosts` with the address 127.0.1.1.
#[test]
fn a_node_whose_name_is_a_loopback_address_listens_where_the_others_reach_it() {
    let Some(folder) = inside() else { return };
    learn(&folder, "127.0.1.1 kv-0\n10.99.0.2 kv-1\n10.99.0.3 kv-2\n");
    let check =
        "config check --id 0 --data d --peers 0=kv-0:7400/kv-0:7401,1=kv-1:7400/kv-1:7401,2=kv-2:7400/kv-2:7401";
    let refused = run(&folder, check);
    let said = text(&refused.stderr);
    assert_eq!(refused.status.code(), Some(78), "{said}");
    assert!(said.contains("kv-0 is 127.0.1.1 on this machine") && said.contains("add --insecure"), "{said}");
    let said = text(&run(&folder, &format!("{check} --insecure")).stdout);
    assert!(said.starts_with("all is well"), "{said}");
    assert!(said.contains("peers    127.0.1.1:7401 and 10.99.0.1:7401"), "{said}");
    // A cluster that runs entirely on one machine needs no other address.
    let said = text(
        &run(&folder, "config check --id 0 --data d --peers 0=kv-0:1/kv-0:2,1=kv-0:3/kv-0:4,2=kv-0:5/kv-0:6").stdout,
    );
    assert!(said.starts_with("all is well: node 0 of 3\n  clients  127.0.1.1:1\n  peers    127.0.1.1:2\n"), "{said}");
}
