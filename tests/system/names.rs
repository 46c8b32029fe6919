//! Host name resolution. Each test runs in its own network namespace, with its own `/etc/hosts` and no name server.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use crate::harness::again::in_own_network;
use crate::harness::{raftkv, text, wait_until, Killed};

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
    assert!(said.contains("warning: --peers: kv-0 is 127.0.1.1 on this machine"), "{said}");
    assert!(said.contains("peers    127.0.1.1:7401 and 10.99.0.1:7401"), "{said}");
    // A cluster that runs entirely on one machine needs no other address.
    let said = text(
        &run(&folder, "config check --id 0 --data d --peers 0=kv-0:1/kv-0:2,1=kv-0:3/kv-0:4,2=kv-0:5/kv-0:6").stdout,
    );
    assert!(said.starts_with("all is well: node 0 of 3\n  clients  127.0.1.1:1\n  peers    127.0.1.1:2\n"), "{said}");
}
