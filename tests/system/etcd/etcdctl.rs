//! The real `etcdctl`.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use super::{Gateway, start, start_all};
use crate::backup::restore;
use crate::harness::{Cluster, Setup, succeeded};

fn etcdctl(cluster: &Cluster, node: usize, line: &str) -> Command {
    let mut command = Command::new("etcdctl");
    command.env_clear().envs(std::env::vars_os().filter(|(name, _)| name == "PATH")).current_dir(&cluster.dir);
    command
        .args(["--dial-timeout=60s", "--command-timeout=60s", "--endpoints", &cluster.ports.etcd(node)])
        .args(line.split(' '));
    command
}

/// Returns the command's output, with spaces for line breaks.
fn said(cluster: &Cluster, node: usize, line: &str) -> String {
    let output = etcdctl(cluster, node, line).output().expect("it runs");
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim_end().replace('\n', " ")
}

#[test]
fn etcdctl_writes_watches_locks_and_saves_a_snapshot_that_can_be_restored() {
    if !testkit::is_installed_for("the commands of etcdctl", "etcdctl") {
        return;
    }
    let cluster = start("etcdctl", 3, Setup::default());
    assert_eq!(said(&cluster, 0, "put k 1"), "OK");
    assert_eq!(said(&cluster, 1, "put k 2 --prev-kv"), "OK k 1");
    assert_eq!(said(&cluster, 2, "lock name echo locked"), "locked");
    let mut watch = etcdctl(&cluster, 2, "watch k --rev 1").stdout(Stdio::piped()).spawn().expect("it runs");
    let events: Vec<_> =
        BufReader::new(watch.stdout.take().expect("a pipe")).lines().map_while(Result::ok).take(6).collect();
    watch.kill().and_then(|()| watch.wait()).expect("it ends");
    assert_eq!(events.join(" "), "PUT k 1 PUT k 2");

    // The snapshot takes several replies, and must contain the last write, which another node has answered.
    let large = "v".repeat(700_000);
    Gateway::connect(&cluster, 0).put("large", &large);
    said(&cluster, 1, "snapshot save backup.db");
    let mut restored = Cluster::prepare("etcdctl-restored", 1, Setup::default());
    succeeded(&restore(&restored, 0, &cluster.dir.join("backup.db")));
    start_all(&mut restored);
    assert!(said(&restored, 0, "get k m") == format!("k 2 large {large}"));
    let has_level = || Gateway::connect(&restored, 0).raw("GET /metrics", "", "").1.contains("raftkv_feature_level 12");
    testkit::wait_for(super::LONG, "the feature level of a new cluster", || has_level().then_some(()));
}
