//! Calls whose futures are dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use client::Error;
use protocol::command::{Command, Operation};
use protocol::request::Request;
use protocol::transaction::Action;

use super::{connect, connect_with, count, started, wait};
use crate::harness::{Cluster, LONG, Proxy, Setup, wait_until};

const HOUR: Duration = Duration::from_secs(3600);
const DROPPED: &[u8] = b"dropped";

/// Starts a proxy that counts the attempts to write the value [`DROPPED`], and loses the first one.
fn losing_the_first_attempt(cluster: &Cluster) -> (Proxy, impl Fn() -> usize) {
    let attempts = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&attempts);
    let proxy = Proxy::hiding(&cluster.endpoints(), move |incoming, _| {
        let is_attempt = match incoming.request {
            Request::Write(Command::Update { value, .. }) => value == DROPPED,
            Request::Write(Command::Transaction(transaction)) => transaction
                .steps()
                .any(|step| matches!(step.action, Action::Change(Operation::Put { value: DROPPED, .. }))),
            _ => false,
        };
        !is_attempt || counted.fetch_add(1, Ordering::Relaxed) > 0
    });
    (proxy, move || attempts.load(Ordering::Relaxed))
}

#[test]
fn a_dropped_write_is_not_sent_again_c300() -> Result<(), Error> {
    let cluster = Cluster::start("async-dropped-write", 1);
    let (proxy, attempts) = losing_the_first_attempt(&cluster);
    let kv = connect_with(&cluster, &proxy.address, LONG).0;
    let write = started(kv.update("state", DROPPED));
    wait_until(LONG, "the write is sent", || attempts() > 0);
    drop(write);
    let before = attempts();
    proxy.cut();
    // The session's window moves on only if the dropped write's number has ended.
    for _ in 0..300 {
        wait(kv.update("state", "later"))?;
    }
    assert_eq!(attempts(), before);
    Ok(())
}

#[test]
fn a_dropped_acquisition_is_not_sent_again_c300() -> Result<(), Error> {
    let cluster = Cluster::start("async-dropped-lock", 1);
    let (proxy, attempts) = losing_the_first_attempt(&cluster);
    let kv = connect_with(&cluster, &proxy.address, LONG).0;
    let lease = wait(kv.lease(HOUR))?;
    let acquisition = started(lease.lock("job", DROPPED));
    wait_until(LONG, "the key's creation is sent", || attempts() > 0);
    drop(acquisition);
    let before = attempts();
    proxy.cut();
    assert!(wait(lease.lock("job", "later"))?.is_held());
    assert_eq!(attempts(), before);
    Ok(())
}

#[test]
fn a_write_that_is_dropped_before_its_first_attempt_is_never_sent_c300() -> Result<(), Error> {
    let mut cluster = Cluster::prepare("async-never-sent", 1, Setup::default());
    let kv = connect(&cluster);
    let kept = started(kv.put("kept", ""));
    drop(Vec::from_iter((0..100).map(|key| started(kv.put(format!("dropped/{key}"), "")))));
    cluster.start_node(0);
    wait(kept)?;
    wait(kv.update("later", ""))?;
    assert_eq!(count(&kv, "dropped/"), 0);
    Ok(())
}
