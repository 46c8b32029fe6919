//! The connection's state, and the closing of a client.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use client::{AsyncClient, Cause, ConnectionState, Effect, Error, Lease, Lock, Settings};
use protocol::command::Command;
use protocol::request::Request;

use super::{connect, connect_with, count, started, wait};
use crate::harness::{Cluster, LONG, Proxy, Setup, wait_until};

const HOUR: Duration = Duration::from_secs(3600);

fn becomes(kv: &AsyncClient, is_connected: bool) {
    wait_until(LONG, "the state changes", || match kv.connection_state() {
        ConnectionState::Connected => is_connected,
        ConnectionState::Unavailable(_) => !is_connected,
        _ => false,
    });
}

#[test]
fn the_state_of_a_client_without_calls_follows_the_cluster() {
    let mut cluster = Cluster::prepare("async-state", 2, Setup::default());
    let kv = connect_with(&cluster, &cluster.endpoints(), Duration::from_secs(1)).0;
    assert_eq!(kv.connection_state(), ConnectionState::Connecting);
    becomes(&kv, false);
    cluster.start_all();
    cluster.wait_caught_up();
    wait_until(LONG, "the cluster serves", || kv.connection_state() == ConnectionState::Connected);
    // The connections stay open, but there is no majority.
    cluster.signal(1, libc::SIGSTOP);
    becomes(&kv, false);
    cluster.signal(1, libc::SIGCONT);
    becomes(&kv, true);
}

#[test]
fn a_refused_request_is_no_outage() -> Result<(), Error> {
    let cluster = Cluster::start("async-refused", 1);
    let kv = connect(&cluster);
    let lease = wait(kv.lease(HOUR))?;
    becomes(&kv, true);
    cluster.client(LONG).close_lease(lease.id())?;
    wait(kv.remove("missing")).expect_err("there is no such key");
    assert_eq!(kv.connection_state(), ConnectionState::Connected);
    wait(lease.close())?;
    assert_eq!(kv.connection_state(), ConnectionState::Connected);
    Ok(())
}

#[test]
fn closing_releases_what_all_clones_hold_and_awaits_their_calls() -> Result<(), Error> {
    let cluster = Cluster::start("async-close", 1);
    let kv = connect(&cluster);
    let lock = wait(kv.lock("job", HOUR))?;
    let lease = wait(kv.lease(HOUR))?;
    wait(kv.queue("work").push("job"))?;
    let _job = wait(kv.queue("work").claim(&lease))?;
    let mut watch = wait(kv.watch("key").from_now())?;
    let write = started(kv.update("last", ""));
    wait(kv.clone().close())?;
    assert!(super::polled_once(write).is_none(), "the write has ended");

    let other = connect(&cluster);
    assert_eq!(["job/", "work/claims/", "work/jobs/", "last"].map(|prefix| count(&other, prefix)), [0, 0, 1, 1]);
    assert!(!lock.is_held() && !lease.is_alive() && kv.connection_state() == ConnectionState::Closed);
    let ends = [wait(watch.next()), wait(kv.watch("key").next())].map(|item| item.and_then(Result::err));
    for error in ends.into_iter().chain([wait(kv.update("key", "")).err(), wait(kv.lease(HOUR)).err()]) {
        let error = error.expect("the client is closed");
        assert!(error.cause == Cause::Local && error.effect == Effect::None && !error.is_retryable(), "{error:?}");
    }
    assert!(wait(watch.next()).is_none());
    wait(kv.close())
}

#[test]
fn no_write_is_sent_after_closing_c300() -> Result<(), Error> {
    let cluster = Cluster::start("async-close-gate", 1);
    let kv = connect(&cluster);
    wait(kv.get("key"))?;
    cluster.signal(0, libc::SIGSTOP);
    let writes = Vec::from_iter((0..2_000).map(|number| started(kv.update(format!("key{number}"), ""))));
    cluster.signal(0, libc::SIGCONT);
    wait(kv.clone().close())?;
    let other = connect(&cluster);
    let written = count(&other, "key");
    let (done, unsent): (Vec<_>, Vec<_>) = wait(super::all(writes)).into_iter().partition(Result::is_ok);
    assert_eq!([done.len() as u64, count(&other, "key")], [written; 2]);
    assert!(!unsent.is_empty() && unsent.into_iter().filter_map(Result::err).all(|error| error.effect == Effect::None));
    Ok(())
}

#[test]
fn closing_in_an_outage_fails_after_a_timeout_and_goes_on_c301() -> Result<(), Error> {
    let mut cluster = Cluster::start("async-close-outage", 1);
    let kv = connect_with(&cluster, &cluster.endpoints(), Duration::from_secs(3)).0;
    let _lock = wait(kv.lock("job", HOUR))?;
    cluster.kill(0);
    assert_eq!(wait(kv.close()).expect_err("the node is down").cause, Cause::Deadline);
    cluster.start_node(0);
    wait(wait(connect(&cluster).lock("job", HOUR))?.release())
}

/// `raftkv lock` exits right after the drop.
#[test]
fn dropping_a_blocking_lease_closes_the_session_of_its_locks() -> Result<(), Error> {
    let cluster = Cluster::start("blocking-session", 1);
    let closings = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&closings);
    let proxy = Proxy::hiding(&cluster.endpoints(), move |incoming, _| {
        counted.fetch_add(usize::from(incoming.request == Request::Write(Command::CloseSession)), Ordering::Relaxed);
        true
    });
    let settings = Settings { timeout: LONG, ..Settings::new(vec![proxy.address.clone()]) };
    let lease = Lease::open(settings.clone(), HOUR)?;
    // The forgotten lock keeps the client's thread running, which would otherwise close the session when it ends.
    std::mem::forget(Lock::acquire(&settings, &lease, b"job", b"", LONG)?);
    drop(lease);
    wait_until(LONG, "the session is closed", || closings.load(Ordering::Relaxed) == 1);
    Ok(())
}
