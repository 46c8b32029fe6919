//! Locks and leases that are given up while the cluster is down.

use std::time::Duration;

use client::{Error, Lease, Lock, Removal, Settings, Version};
use protocol::history::HistoryAction;

use super::{connect, connect_with, count, started, wait, within};
use crate::harness::{Cluster, LONG, wait_until};

const HOUR: Duration = Duration::from_secs(3600);
/// The timeout of the clients whose calls have to fail in the outage.
const TIMEOUT: Duration = Duration::from_secs(4);

#[test]
fn holders_and_waiters_that_leave_during_an_outage_block_nobody_afterwards_c301() -> Result<(), Error> {
    let mut cluster = Cluster::start("async-left", 1);
    let kv = connect_with(&cluster, &cluster.endpoints(), TIMEOUT).0;
    let settings = Settings { timeout: TIMEOUT, ..Settings::new(vec![cluster.endpoints()]) };
    let blocking_lease = Lease::open(settings.clone(), HOUR)?;
    std::mem::forget(Lock::acquire(&settings, &blocking_lease, b"blocking", b"", LONG)?.expect("it is free"));
    let holder = wait(kv.lock("job", HOUR))?;
    let mut waiter = started(kv.lock("job", HOUR));
    wait_until(LONG, "it waits", || within(Duration::ZERO, &mut waiter).is_none() && count(&kv, "job/") == 2);
    cluster.kill(0);
    drop(waiter);
    wait(holder.release()).expect_err("the node is down");
    // This takes another timeout, so the first attempts to clean up have all failed.
    drop(blocking_lease);
    drop(kv);
    cluster.start_node(0);
    let other = connect(&cluster);
    wait(wait(other.lock("job", HOUR))?.release())?;
    wait(wait(other.lock("blocking", HOUR))?.release())
}

/// Log time stops in an outage, so the lost lease still exists afterwards.
#[test]
fn the_lock_of_a_lost_lease_is_released_although_the_lease_is_kept_c301() -> Result<(), Error> {
    let mut cluster = Cluster::start("async-lost-kept", 1);
    let kv = connect(&cluster);
    cluster.client(LONG).change_history(HistoryAction::On)?;
    let lease = wait(kv.lease(Duration::from_secs(15)))?;
    let lock = wait(lease.lock("job", ""))?;
    let key = lock.key().to_vec();
    cluster.kill(0);
    wait(lease.lost());
    drop(lock);
    cluster.start_node(0);
    wait_until(LONG, "the key is removed", || count(&kv, "job/") == 0);
    let newest = wait(kv.versions(&key).next()).expect("a version")?;
    assert!(matches!(newest, Version::Removed { why: Removal::Asked, .. }), "{newest:?}");
    Ok(())
}
