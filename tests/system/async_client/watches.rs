//! Watches that share connections, under faults and with readers that fall behind.

use std::collections::BTreeSet;
use std::time::Duration;

use client::{Access, AsyncClient, AsyncWatch, Cause, Denial, Error, Event, Settings};
use protocol::history::HistoryAction;

use super::{all, connect, connect_with, wait, within};
use crate::harness::{Cluster, LONG, succeeded};

/// Returns the events up to the next `Complete`, in a short form.
#[track_caller]
fn next_group(watch: &mut AsyncWatch) -> String {
    let mut group = Vec::new();
    loop {
        group.push(match wait(watch.next()).expect("the watch goes on").expect("an event") {
            Event::Complete(_) => return group.join(" "),
            Event::Written { key, entry } => format!("{}={}", String::from_utf8_lossy(&key), entry.text()),
            Event::Removed { key, .. } => format!("-{}", String::from_utf8_lossy(&key)),
            Event::Previous(entry) => format!("({})", entry.text()),
            other => format!("{other:?}"),
        });
    }
}

/// Returns the version of the next written key, or `None` for a reset.
#[track_caller]
fn next_version(watch: &mut AsyncWatch) -> Option<u64> {
    loop {
        match wait(watch.next()).expect("the watch goes on").expect("an event") {
            Event::Written { entry, .. } => return Some(entry.version),
            Event::Reset => return None,
            _ => {}
        }
    }
}

/// Waits until the node has sent a change to `neighbour`, which shares its connection with other watches.
fn assert_flows(kv: &AsyncClient, neighbour: &mut AsyncWatch) {
    wait(kv.update("neighbour", "1")).expect("an answer");
    assert_eq!(next_group(neighbour), "neighbour=1");
}

#[test]
fn a_watch_names_a_key_a_prefix_or_a_range() -> Result<(), Error> {
    let cluster = Cluster::start("async-watch", 1);
    let kv = connect(&cluster);
    cluster.client(LONG).change_history(HistoryAction::On)?;
    let before = wait(kv.update("a", "1"))?.revision;
    let mut key = kv.watch("a");
    let mut prefix = wait(kv.watch_prefix("a").with_previous().from_now())?;
    let mut range = kv.watch_range("ab", "c").keys_only().after(before);
    assert_eq!(next_group(&mut key), "Reset a=1");
    let _ = wait(kv.transaction().remove("a").update("ab", "2").update("b", "3").update("c", "4"))?;
    assert_eq!(next_group(&mut key), "-a");
    assert_eq!(next_group(&mut prefix), "(1) -a ab=2");
    assert_eq!(next_group(&mut range), "ab= b=");
    assert!(within(Duration::from_millis(1500), key.next()).is_none(), "the node's progress reports wake nobody");
    let too_long = wait(kv.watch(vec![7; 2_000_000]).next()).expect("an error");
    assert_eq!(too_long.expect_err("no key is as long").cause, Cause::Invalid);
    Ok(())
}

#[test]
fn a_watch_outlasts_the_restart_of_its_only_node_c232() -> Result<(), Error> {
    let mut cluster = Cluster::start("async-restart", 1);
    let kv = connect_with(&cluster, &cluster.endpoints(), Duration::from_millis(300)).0;
    let mut watch = kv.watch("key");
    assert_eq!(next_group(&mut watch), "Reset");
    cluster.kill(0);
    assert!(within(Duration::from_secs(1), watch.next()).is_none(), "it waits for longer than a call");
    cluster.start_node(0);
    wait(connect(&cluster).update("key", "new"))?;
    while !next_group(&mut watch).ends_with("key=new") {}
    Ok(())
}

#[test]
fn each_change_is_delivered_once_while_nodes_are_killed_and_frozen_c232() -> Result<(), Error> {
    let mut cluster = Cluster::start("async-failover", 3);
    let kv = connect(&cluster);
    cluster.client(LONG).change_history(HistoryAction::On)?;
    let mut watch = wait(kv.watch("sum").from_now())?;
    let mut versions = (1..).map(Some);
    let mut add_and_see = || {
        assert!(wait(all((0..20).map(|_| kv.increment("sum", 1)))).iter().all(Result::is_ok));
        assert!(versions.by_ref().take(20).all(|version| next_version(&mut watch) == version));
    };
    // Whichever node serves the watch fails at some point.
    for node in 0..3 {
        cluster.kill(node);
        add_and_see();
        cluster.start_node(node);
        cluster.wait_caught_up();
    }
    for node in 0..3 {
        cluster.signal(node, libc::SIGSTOP);
        add_and_see();
        cluster.signal(node, libc::SIGCONT);
    }
    Ok(())
}

#[test]
fn a_watch_that_is_not_read_delays_nothing_and_then_resumes_or_is_reset_c232() -> Result<(), Error> {
    let mut cluster = Cluster::start("async-unread", 1);
    let kv = connect(&cluster);
    cluster.client(LONG).change_history(HistoryAction::On)?;
    let mut neighbour = wait(kv.watch("neighbour").from_now())?;
    let mut resumed = wait(kv.watch("large").from_now())?;
    let mut reset = wait(kv.watch("large").from_now())?;
    // Three of these values fill a watch.
    let value = vec![7; 500_000];
    for _ in 0..20 {
        wait(kv.update("large", &value))?;
        assert_flows(&kv, &mut neighbour);
    }
    assert!((1..=20).all(|version| next_version(&mut resumed) == Some(version)));
    cluster.client(LONG).change_history(HistoryAction::Off)?;
    cluster.restart(0);
    assert_eq!([(); 5].map(|()| next_version(&mut reset)), [Some(1), Some(2), Some(3), None, Some(20)]);
    Ok(())
}

#[test]
fn a_slow_reader_gets_to_the_end_of_a_large_range_c232() -> Result<(), Error> {
    const KEYS: usize = 60;
    let cluster = Cluster::start("async-large-range", 1);
    let kv = connect(&cluster);
    let value = vec![7; 200_000];
    assert!(wait(all((0..KEYS).map(|key| kv.update(format!("large/{key}"), &value)))).iter().all(Result::is_ok));
    let mut neighbour = wait(kv.watch("neighbour").from_now())?;
    let mut watch = kv.watch_prefix("large/");
    let mut keys = BTreeSet::new();
    let mut resets = 0;
    loop {
        match wait(watch.next()).expect("the watch goes on")? {
            Event::Reset => {
                resets += 1;
                assert!(resets <= 2, "the second attempt has a connection of its own");
                keys.clear();
            }
            Event::Written { key, .. } => assert!(keys.insert(key)),
            _ => break,
        }
        assert_flows(&kv, &mut neighbour);
    }
    assert_eq!(keys.len(), KEYS);
    wait(kv.remove("large/0"))?;
    assert_eq!(next_group(&mut watch), "-large/0");
    Ok(())
}

#[test]
fn thousands_of_watches_and_leases_share_one_thread_and_few_connections() -> Result<(), Error> {
    let cluster = Cluster::start("async-many", 1);
    let (kv, connections) = connect_with(&cluster, &cluster.endpoints(), LONG);
    let leases = wait(all((0..300).map(|_| kv.lease(Duration::from_secs(30)))));
    let mut neighbour = wait(kv.watch("neighbour").from_now())?;
    // A node ignores the cancellation of a watch that has not begun, and would count it towards its limit.
    cluster.signal(0, libc::SIGSTOP);
    assert!(within(Duration::from_millis(100), all((0..100).map(|_| kv.watch("dropped").from_now()))).is_none());
    cluster.signal(0, libc::SIGCONT);
    drop(wait(kv.watch("later").from_now())?);
    assert_flows(&kv, &mut neighbour);
    let watches = wait(all((1..3 * 1024).map(|key| kv.watch(format!("k{}", key % 2)).from_now())));
    let _ = wait(kv.transaction().update("k0", "v").update("k1", "v"))?;
    for watch in watches {
        assert!(next_group(&mut watch?).ends_with("=v"));
    }
    assert!(leases.iter().all(|lease| lease.as_ref().is_ok_and(|lease| lease.is_alive())));
    let connections = connections.lock().expect("no panic");
    assert!(
        (4..=5).contains(&connections.len()),
        "three for watches, one for calls, and perhaps one for renewals: {connections:?}"
    );
    assert!(connections.iter().all(|thread| *thread == connections[0]));
    Ok(())
}

#[test]
fn a_watch_ends_with_an_error_when_its_permission_is_revoked() -> Result<(), Error> {
    let cluster = Cluster::start("async-denied", 1);
    cluster.succeed("user add root --no-password");
    cluster.ok(&["user", "grant", "root", "admin", ""]);
    let kv = connect(&cluster);
    let mut watch = wait(kv.watch("key").from_now())?;
    let socket = format!("unix:{}", cluster.data(0).display());
    succeeded(&cluster.cli_at(&socket, &["user", "revoke", "default", "read,write,admin", "", "--timeout=60s"]));
    let error = wait(watch.next()).expect("an error").expect_err("the permission is gone");
    assert_eq!(error.denial(), Some(Denial::Permission));
    assert!(wait(watch.next()).is_none());

    let wrong = Access::default().with_login("root", b"wrong");
    let error = wait(
        AsyncClient::with_access(Settings { timeout: LONG, ..Settings::new(vec![cluster.endpoints()]) }, wrong)?
            .watch("key")
            .from_now(),
    );
    assert_eq!(error.expect_err("the login fails").denial(), Some(Denial::Login));
    let admin = connect_with(&cluster, &socket, LONG).0;
    assert_eq!(next_group(&mut admin.watch("key")), "Reset");
    Ok(())
}
