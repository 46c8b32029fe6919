//! A node's signals in unusual circumstances.

use std::fs;
use std::process::Command;

use support::bucket::FakeStore;
use testkit::wait_for;

use crate::harness::{Cluster, LONG, Setup, succeeded};

#[test]
fn no_signal_makes_a_node_panic_that_may_open_no_file() {
    let mut cluster = Cluster::start("signals-no-files", 1);
    cluster.retry(LONG, &["update", "k", "v"]);
    let mut prlimit = Command::new("prlimit");
    succeeded(&prlimit.args(["--pid", &cluster.pid(0).to_string(), "--nofile=0:"]).output().expect("it runs"));
    cluster.signal(0, libc::SIGHUP);
    cluster.signal(0, libc::SIGTERM);
    // The node fails at the next file that it needs, which may be before the signals arrive.
    let code = cluster.wait_exit(0, LONG);
    assert!(matches!(code, Some(base::exit::OK | base::exit::IO)), "{code:?}: {}", cluster.log(0));
}

#[test]
fn a_credential_process_has_no_blocked_signal() {
    let store = FakeStore::start("b");
    let mut cluster = Cluster::prepare("signals-credentials", 1, Setup::default());
    let [config, status] = ["aws-config", "status"].map(|name| cluster.dir.join(name));
    let profile = format!("[default]\ncredential_process = cp /proc/self/status {}\n", status.display());
    fs::write(&config, profile).expect("a file");
    let mut node = cluster.command(0);
    node.args(["--witness", "s3://b/p", "--witness-region", "us-east-1", "--witness-endpoint", &store.endpoint()]);
    node.env_clear().env("PATH", "/usr/bin:/bin").env("AWS_CONFIG_FILE", config);
    cluster.start_as(0, node);
    let blocked = wait_for(LONG, "the program runs", || {
        let status = fs::read_to_string(&status).ok()?;
        Some(status.lines().find_map(|line| line.strip_prefix("SigBlk:"))?.trim().to_owned())
    });
    assert_eq!(u64::from_str_radix(&blocked, 16), Ok(0));
}
