//! Waits that would otherwise go on without a sign: wrong addresses, replaced members and floods of replies.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use client::{Cause, Error, Event, Index, Start, Watch, WatchOptions};
use protocol::RequestId;
use protocol::command::Command;
use protocol::history::HistoryAction;
use protocol::reply::{Effect, Reason, Reply, ReplyBody, ReplyHeader, Status};
use protocol::request::Request;

use super::{connect, connect_with, started, wait, within};
use crate::harness::{Cluster, Killed, LONG, Proxy, Setup, raftkv, succeeded, wait_until};
use crate::locks::read;

/// Starts a proxy to node 0 that counts some requests.
fn counting(cluster: &Cluster, counts: fn(&Request<'_>) -> bool) -> (Proxy, impl Fn() -> usize + use<>) {
    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    let proxy = Proxy::start(&cluster.ports.client(0), move |incoming, _| {
        counted.fetch_add(usize::from(counts(&incoming.request)), Ordering::Relaxed);
        true
    });
    (proxy, move || count.load(Ordering::Relaxed))
}

#[test]
fn a_watch_that_has_never_reached_a_node_reports_that_once_and_goes_on_c302() {
    let mut cluster = Cluster::prepare("async-unreached", 1, Setup::default());
    let timeout = Duration::from_millis(500);
    let kv = connect_with(&cluster, &cluster.endpoints(), timeout).0;
    let mut watch = kv.watch("key");
    let error = wait(watch.next()).expect("it goes on").expect_err("there is no node");
    assert_eq!((error.cause, error.endpoint), (Cause::Unreachable, Some(cluster.endpoints())));
    assert!(within(3 * timeout, watch.next()).is_none());
    cluster.start_node(0);
    assert_eq!(wait(watch.next()), Some(Ok(Event::Reset)));

    cluster.kill(0);
    assert!(within(3 * timeout, kv.watch("other").next()).is_none(), "the address is known to be right");
}

#[test]
fn a_mirror_and_a_watch_from_now_name_a_wrong_address_as_a_read_does_c302() {
    let cluster = Cluster::prepare("async-unreached-mirror", 1, Setup::default());
    let connect = || connect_with(&cluster, &cluster.endpoints(), Duration::from_millis(500)).0;
    let of_read = wait(connect().get("key")).expect_err("there is no node");
    assert_eq!(wait(connect().mirror("app/")).expect_err("there is no node"), of_read);
    assert_eq!(wait(connect().until_settled().mirror("app/")).expect_err("there is no node"), of_read);
    assert_eq!(wait(connect().watch("key").from_now()).expect_err("there is no node"), of_read);
}

#[test]
fn a_stream_of_leaders_that_has_never_reached_a_node_reports_that_once_and_goes_on_c302() {
    let mut cluster = Cluster::prepare("async-unreached-leaders", 1, Setup::default());
    let timeout = Duration::from_millis(500);
    let kv = connect_with(&cluster, &cluster.endpoints(), timeout).0;
    let of_read = wait(kv.get("key")).expect_err("there is no node");
    let mut leaders = kv.until_settled().election("web").leaders();
    assert_eq!(within(20 * timeout, leaders.next()), Some(Some(Err(of_read))));
    assert!(within(3 * timeout, leaders.next()).is_none());
    cluster.start_node(0);
    assert_eq!(wait(leaders.next()), Some(Ok(None)));

    cluster.kill(0);
    assert!(within(3 * timeout, kv.election("web").leaders().next()).is_none(), "the address is known to be right");
}

#[test]
fn the_command_watch_reaches_a_node_whose_handshake_takes_over_a_second() -> Result<(), Error> {
    let cluster = Cluster::start("blocking-watch-distant", 1);
    cluster.client(LONG).put(b"key", b"value")?;
    let proxy = Proxy::start(&cluster.endpoints(), |_, _| true).with_handshake_delay(Duration::from_millis(1500));
    let out = std::fs::File::create(cluster.dir.join("out")).expect("a file");
    let mut watch = std::process::Command::new(raftkv());
    watch.args(["--endpoints", &proxy.address, "--timeout=25s", "watch", "--current"]);
    let mut watcher = Killed(watch.stdout(out).spawn().expect("the client runs"));
    wait_until(LONG, "the watch prints the key", || {
        assert_eq!(watcher.0.try_wait().expect("a child"), None, "the watch has given up");
        read(&cluster, "out").contains("+ key")
    });
    Ok(())
}

#[test]
fn clients_that_only_watch_go_on_at_a_member_that_was_added_later_c302() -> Result<(), Error> {
    let mut cluster = Cluster::start_founders("async-new-member", 1, 2);
    let is_status: fn(&Request<'_>) -> bool = |request| *request == Request::Status;
    let (proxy, statuses) = counting(&cluster, is_status);
    let (blocking_proxy, blocking_statuses) = counting(&cluster, is_status);
    let mut writer = cluster.client(LONG);
    let start = writer.change_history(HistoryAction::On)?;
    let mut watch = connect_with(&cluster, &proxy.address, LONG).0.watch("key").after(start);
    let mut options = WatchOptions::default();
    options.start = Start::After(start);
    let mut blocking = Watch::new(vec![blocking_proxy.address.clone()], options);
    let mut both_see = |value: &[u8], blocking: &mut Watch| {
        writer.update(b"key", value).expect("an answer");
        let is_it = |event| matches!(event, Event::Written { entry, .. } if entry.value == value);
        while !is_it(wait(watch.next()).expect("it goes on").expect("an event")) {}
        let moment = Duration::from_millis(100);
        wait_until(LONG, "the blocking watch sees it", || blocking.next(moment).ok().flatten().is_some_and(is_it));
    };
    both_see(b"alone", &mut blocking);

    cluster.start_node(1);
    cluster.retry(LONG, &["member", "add", "1", "--timeout=60s"]);
    let before = (statuses(), blocking_statuses());
    wait_until(LONG, "both ask for the members", || {
        let _ = blocking.next(Duration::from_millis(100));
        statuses() > before.0 && blocking_statuses() > before.1
    });
    both_see(b"together", &mut blocking);
    succeeded(&cluster.cli(&["member", "remove", "0", "--timeout=60s"]));
    cluster.kill(0);
    both_see(b"replaced", &mut blocking);
    Ok(())
}

/// The proxy sends replies faster than the client can read them, so the calls' socket is never empty.
#[test]
fn a_renewal_does_not_wait_behind_replies_c230() -> Result<(), Error> {
    let cluster = Cluster::start("async-flood", 1);
    let header = ReplyHeader {
        request: RequestId(0),
        status: Status::Ok,
        reason: Reason::None,
        effect: Effect::None,
        revision: Index(0),
    };
    let mut replies = Vec::new();
    (0..20_000).for_each(|_| Reply { header, leader: None, body: ReplyBody::Empty, trailer: &[] }.encode(&mut replies));
    let renewals = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&renewals);
    let proxy = Proxy::hiding(&cluster.endpoints(), move |incoming, client| {
        match incoming.request {
            Request::Get { .. } => while client.write_all(&replies).is_ok() {},
            Request::Write(Command::KeepLeases(_)) => drop(counted.fetch_add(1, Ordering::Relaxed)),
            _ => {}
        }
        true
    });
    let kv = connect_with(&cluster, &proxy.address, LONG).0;
    let lease = wait(kv.lease(Duration::from_secs(6)))?;
    let _read = started(kv.get("key"));
    wait_until(LONG, "the lease is renewed twice", || renewals.load(Ordering::Relaxed) >= 2 || !lease.is_alive());
    assert!(lease.is_alive());
    wait(connect(&cluster).put("instance", "").lease(&lease)).map(drop)
}
