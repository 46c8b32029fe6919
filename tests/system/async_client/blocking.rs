//! The blocking types follow the rules of the async ones.

use std::time::Duration;

use client::{Access, Cause, Error, Event, Lease, Lock, Queue, Reason, Settings, Start, Watch, WatchOptions};
use protocol::history::HistoryAction;

use crate::harness::{Cluster, LONG, wait_until};

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn a_blocking_lease_is_lost_for_good_c44() -> Result<(), Error> {
    let cluster = Cluster::start("blocking-loss", 1);
    let settings = Settings { timeout: LONG, ..Settings::new(vec![cluster.endpoints()]) };
    let lease = Lease::open(settings.clone(), Duration::from_secs(4))?;
    cluster.signal(0, libc::SIGSTOP);
    assert!(lease.wait_lost(LONG));
    // The node now answers the renewals that it has received meanwhile.
    cluster.signal(0, libc::SIGCONT);
    let mut observer = cluster.client(LONG);
    wait_until(LONG, "the lease expires", || {
        assert!(!lease.is_alive());
        observer.leases().is_ok_and(|leases| leases.is_empty())
    });
    let refused = Lock::acquire(&settings, &lease, b"job", b"", LONG).expect_err("the lease is lost");
    assert_eq!(refused.reason, Reason::SessionExpired);
    Ok(())
}

/// Both clusters give their first lease the same id.
#[test]
fn a_blocking_lease_of_a_wiped_cluster_neither_uses_nor_closes_its_namesake_c231() -> Result<(), Error> {
    let mut cluster = Cluster::start("blocking-wiped", 1);
    let settings = Settings { timeout: Duration::from_secs(3), ..Settings::new(vec![cluster.endpoints()]) };
    let old = Lease::open(settings.clone(), Duration::from_secs(30))?;
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.data(0)).expect("the directory exists");
    cluster.start_node(0);
    cluster.wait_for_leader();
    let mut other = cluster.client(LONG);
    assert_eq!(other.open_lease(HOUR)?.id, old.id());
    let refused = Lock::acquire(&settings, &old, b"job", b"", Duration::ZERO).expect_err("its cluster is gone");
    assert_eq!(refused.reason, Reason::WrongCluster);
    drop(old);
    assert_eq!(other.leases()?.len(), 1);
    Ok(())
}

#[test]
fn a_drop_in_an_outage_waits_only_for_its_first_attempt_c301() -> Result<(), Error> {
    let mut cluster = Cluster::start("blocking-drop", 1);
    let endpoints = vec![cluster.endpoints()];
    let settings =
        Settings { timeout: HOUR, unreachable_patience: Some(Duration::from_millis(100)), ..Settings::new(endpoints) };
    let lease = Lease::open(settings, 2 * LONG)?;
    cluster.kill(0);
    let dropping = std::thread::Builder::new().spawn(|| drop(lease)).expect("a thread");
    wait_until(LONG, "the drop returns", || dropping.is_finished());
    Ok(())
}

#[test]
fn a_claim_times_out_while_its_lease_holds_the_only_free_job_c303() -> Result<(), Error> {
    let cluster = Cluster::start("blocking-claim", 1);
    let settings = Settings { timeout: LONG, ..Settings::new(vec![cluster.endpoints()]) };
    let lease = Lease::open(settings.clone(), HOUR)?;
    let [mut first, mut second] = [(); 2].map(|()| Queue::new(settings.clone(), b"work").expect("a queue"));
    first.push(b"job")?;
    let _job = first.claim(&lease, LONG)?.expect("a job");
    super::wait(super::connect(&cluster).remove_prefix("work/claims/"))?;
    assert!(second.claim(&lease, Duration::from_millis(50))?.is_none());
    Ok(())
}

#[test]
fn a_blocking_watch_reports_refusals_and_outages_and_resumes_where_it_stopped_c302() -> Result<(), Error> {
    let mut cluster = Cluster::start("blocking-watch", 1);
    let mut writer = cluster.client(LONG);
    let mut options = WatchOptions::default();
    options.start = Start::Now;
    options.with_previous = true;
    let settings = Settings { timeout: Duration::from_millis(500), ..Settings::new(vec![cluster.endpoints()]) };
    let mut watch = Watch::with_access(settings, Access::default(), options);
    // A busy machine may cause a timeout at any point.
    let mut next = || loop {
        match watch.next(LONG) {
            Err(error) if error.is_retryable() => {}
            result => return result.map(|event| event.expect("the node sends something")),
        }
    };
    for _ in 0..2 {
        assert_eq!(next().expect_err("there is no history").reason, Reason::HistoryOff);
    }
    writer.change_history(HistoryAction::On)?;
    for _ in 0..2 {
        assert!(matches!(next()?, Event::Complete(_)), "an idle watch shows its progress");
    }

    cluster.kill(0);
    for _ in 0..2 {
        let error = (0..60).find_map(|_| watch.next(LONG).err()).expect("the node is down");
        assert_eq!(error.cause, Cause::Unreachable);
    }
    cluster.start_node(0);
    writer.put(b"key", b"")?;
    let mut events = (0..60).filter_map(|_| watch.next(LONG).ok().flatten());
    let change = events.find(|event| !matches!(event, Event::Complete(_)));
    assert!(matches!(&change, Some(Event::Written { key, .. }) if key == b"key"), "{change:?}");
    Ok(())
}
