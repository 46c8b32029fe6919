//! The commands that go on until they are stopped: `watch --exact`, `elect --follow` and `lease keep --until-stopped`.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt as _;

use testkit::wait_for;

use crate::harness::{Cluster, Killed, LONG, assert_refused, wait_until};
use crate::locks::{command, read, run_ok, signal, start, wait_exit};

/// Starts a command whose output goes to the file `out`.
fn record(cluster: &Cluster, arguments: &[&str], out: &str) -> Killed {
    let file = File::create(cluster.dir.join(out)).expect("a file");
    Killed(command(cluster, arguments).stdout(file).spawn().expect("the client runs"))
}

#[test]
fn a_watch_follows_exactly_one_key() {
    let cluster = Cluster::start("watch-exact", 1);
    for key in ["port".to_owned(), "k".repeat(4_096)] {
        cluster.ok(&["put", &key, "80"]);
        let _watch = record(&cluster, &["watch", &key, "--exact", "--current"], "out");
        wait_until(LONG, "the watch has begun", || read(&cluster, "out").contains("complete"));
        for longer in ["ports", "port/1", "hex:706f727400"] {
            cluster.ok(&["update", longer, "other"]);
        }
        cluster.ok(&["remove", &key]);
        wait_until(LONG, "the removal", || read(&cluster, "out").contains("\n- "));
        let out = read(&cluster, "out");
        let changes: Vec<&str> = out.lines().filter(|line| line.starts_with(['+', '-'])).collect();
        assert_eq!(changes, [format!("+ {key}\t80"), format!("- {key}")]);
    }
    assert_refused(&cluster.cli(&["watch", "", "--exact"]), 2, "needs a key");
}

#[test]
fn the_leader_of_an_election_is_followed_through_the_death_of_a_node() {
    let mut cluster = Cluster::start("elect-follow", 3);
    let out = cluster.dir.join("out");
    let prints = |expected: &str| wait_until(LONG, expected, || fs::read_to_string(&out).expect("a file") == expected);
    let _follower = record(&cluster, &["elect", "main", "--follow"], "out");
    prints("\n");
    let first = Killed(start(&cluster, &["elect", "main", "first", "--ttl", "1h"]));
    prints("\nfirst\n");
    let key = run_ok(&cluster, &["scan", "main/", "--keys-only"]);
    // Neither a waiter nor an ordinary key changes the leader.
    let second = Killed(start(&cluster, &["elect", "main", "second", "--ttl", "1h"]));
    cluster.ok(&["put", "main/notes", "other"]);
    wait_until(LONG, "the second waits", || run_ok(&cluster, &["scan", "main/", "--count"]) == "3");
    cluster.kill(cluster.wait_for_leader());
    cluster.succeed(&format!("update {key} moved"));
    prints("\nfirst\nmoved\n");
    signal(&first.0, libc::SIGTERM);
    prints("\nfirst\nmoved\nsecond\n");
    signal(&second.0, libc::SIGTERM);
    prints("\nfirst\nmoved\nsecond\n\n");
}

#[test]
fn a_lease_is_kept_through_an_outage_until_it_is_closed_or_the_command_is_stopped() {
    let mut cluster = Cluster::start("lease-keep", 1);
    let lease = run_ok(&cluster, &["lease", "open", "--ttl", "6s"]);
    let errors = File::create(cluster.dir.join("errors")).expect("a file");
    let mut keep = command(&cluster, &["lease", "keep", &lease, "--until-stopped"]);
    let mut keeper = Killed(keep.stderr(errors).spawn().expect("the client runs"));
    cluster.ok(&["put", "own", "v", "--lease", &lease]);
    let outlives_its_ttl = |cluster: &Cluster| {
        cluster.succeed("put clock v --ttl 7s");
        wait_until(LONG, "the TTL passes", || cluster.cli(&["get", "clock"]).status.code() == Some(3));
        cluster.succeed("get own");
    };
    outlives_its_ttl(&cluster);
    cluster.kill(0);
    wait_until(LONG, "a renewal fails", || read(&cluster, "errors").contains("retrying"));
    cluster.start_node(0);
    cluster.wait_for_leader();
    outlives_its_ttl(&cluster);
    cluster.ok(&["lease", "close", &lease]);
    assert_eq!(wait_exit(&mut keeper.0), Some(3));

    // A shell leaves its loop only if the signal has ended the command.
    let lease = run_ok(&cluster, &["lease", "open", "--ttl", "1h"]);
    let mut keeper = record(&cluster, &["lease", "keep", &lease, "--until-stopped", "-o", "json"], "out");
    wait_until(LONG, "the first renewal", || read(&cluster, "out").contains(r#""interval_ms":1200000"#));
    signal(&keeper.0, libc::SIGTERM);
    let status = wait_for(LONG, "it ends", || keeper.0.try_wait().expect("a child can be asked"));
    assert_eq!(status.signal(), Some(libc::SIGTERM));
    cluster.ok(&["lease", "keep", &lease]);
}
