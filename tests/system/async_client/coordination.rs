//! Leases, locks, elections and queues.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use client::{Error, Event, Lease, Lock, Reason, Settings, Status};
use protocol::command::Command;
use protocol::request::Request;

use super::{all, connect, connect_with, count, started, wait, within};
use crate::harness::{Cluster, LONG, Proxy, wait_until};
use crate::stalls::{have_strace, pause_log};

/// A TTL after which no test waits.
const HOUR: Duration = Duration::from_secs(3600);

/// Drops a future when it has waited for the given number of times. Returns its result if it ends before that.
async fn cancelled_at<F: Future>(waits: usize, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    let mut polls = 0;
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Pending => {
            polls += 1;
            if polls == waits { Poll::Ready(None) } else { Poll::Pending }
        }
        ready => ready.map(Some),
    })
    .await
}

#[test]
fn a_lock_passes_in_order_of_arrival_between_blocking_and_async_holders() -> Result<(), Error> {
    let cluster = Cluster::start("async-lock", 1);
    let kv = connect(&cluster);
    let settings = Settings { timeout: LONG, ..Settings::new(vec![cluster.endpoints()]) };
    let blocking_lease = Lease::open(settings.clone(), HOUR)?;
    let blocking = Lock::acquire(&settings, &blocking_lease, b"job", b"", LONG)?.expect("it is free");
    assert!(wait(kv.try_lock("job", HOUR))?.is_none());
    let lease = wait(kv.lease(HOUR))?;
    let mut second = started(lease.lock("job", "second"));
    let mut third = started(kv.lock("job", HOUR));
    wait_until(LONG, "the second waits", || within(Duration::ZERO, &mut second).is_none() && count(&kv, "job/") == 2);
    wait_until(LONG, "the third waits", || within(Duration::ZERO, &mut third).is_none() && count(&kv, "job/") == 3);
    assert_eq!(wait(lease.lock("job", "")).expect_err("the lease waits already").status, Status::Exists);
    let first_token = blocking.token();
    drop(blocking);
    let second = wait(second)?;
    assert!(second.is_held() && second.token() > first_token);
    assert!(within(Duration::from_millis(200), &mut third).is_none());
    let lost = second.lost();
    wait(second.release())?;
    wait(lost);
    let third = wait(third)?;
    assert!(Lock::acquire(&settings, &blocking_lease, b"job", b"", Duration::ZERO)?.is_none());
    wait(third.release())?;
    assert_eq!(count(&kv, "job/"), 0);
    Ok(())
}

#[test]
fn a_future_that_is_dropped_at_any_step_leaves_no_lease_lock_or_claim_c231() -> Result<(), Error> {
    let cluster = Cluster::start("async-cancel", 1);
    let kv = connect(&cluster);
    let mut observer = cluster.client(LONG);
    for waits in 1..=6 {
        drop(wait(cancelled_at(waits, kv.lock("own", HOUR))));
    }
    // A later write shows that the dropped ones have been executed.
    wait(kv.update("later", ""))?;
    wait_until(LONG, "all leases are closed", || observer.leases().is_ok_and(|leases| leases.is_empty()));
    let lease = wait(kv.lease(HOUR))?;
    let queue = kv.queue("work");
    wait(queue.push("job"))?;
    for waits in 1..=6 {
        drop(wait(cancelled_at(waits, lease.lock("shared", ""))));
        // The lease can contend again at once, although its former key may still be on its way.
        drop(wait(lease.lock("shared", ""))?);
        drop(wait(cancelled_at(waits, kv.queue("work").claim(&lease))));
        wait(wait(kv.queue("work").claim(&lease))?.release())?;
    }
    wait_until(LONG, "the last key is removed", || count(&kv, "shared/") == 0);
    assert!(count(&kv, "work/claims/") == 0 && lease.is_alive());
    Ok(())
}

#[test]
fn a_leader_whose_key_is_removed_learns_of_it_and_observers_see_its_successor_c79() -> Result<(), Error> {
    let cluster = Cluster::start("async-election", 1);
    let kv = connect(&cluster);
    let election = kv.election("scheduler");
    let mut leaders = election.leaders();
    let mut next_leader = || wait(leaders.next()).expect("it goes on").expect("an answer").map(|leader| leader.value);
    assert_eq!(next_leader(), None);
    let first = wait(election.campaign("first", HOUR))?;
    assert_eq!(next_leader(), Some(b"first".to_vec()));
    assert!(wait(first.proclaim("renamed"))?);
    assert_eq!(next_leader(), Some(b"renamed".to_vec()));
    wait(kv.remove(first.key()))?;
    let second = wait(election.campaign("second", HOUR))?;
    wait(first.lost());
    assert!(!first.is_held() && first.lease().is_alive() && second.is_held());
    assert!(!wait(kv.transaction().if_held(&first).update("report", "stale"))?.held && !wait(first.proclaim("stale"))?);
    assert_eq!(next_leader(), Some(b"second".to_vec()));
    assert_eq!(cluster.ok(&["elect", "scheduler"]).trim(), "second");
    Ok(())
}

#[test]
fn a_lease_is_lost_for_good_at_nine_tenths_of_its_ttl_c44() -> Result<(), Error> {
    let cluster = Cluster::start("async-loss", 1);
    let kv = connect(&cluster);
    let ttl = Duration::from_secs(6);
    wait(kv.get("connect"))?;
    let before = Instant::now();
    let lease = wait(kv.lease(ttl))?;
    cluster.signal(0, libc::SIGSTOP);
    let stopped = Instant::now();
    let mut lost = pin!(lease.lost());
    wait_until(LONG, "the lease is lost", || {
        let is_overdue = stopped.elapsed() >= ttl * 9 / 10;
        let was_alive = lease.is_alive();
        let has_ended = within(Duration::ZERO, &mut lost).is_some();
        assert!(was_alive || has_ended, "the future ends as soon as the lease is not alive");
        assert!(!(has_ended && lease.is_alive()), "and no sooner");
        assert!(!(is_overdue && was_alive));
        has_ended
    });
    assert!(before.elapsed() >= ttl * 9 / 10);
    // The node now answers the renewals that it has received meanwhile.
    cluster.signal(0, libc::SIGCONT);
    wait(kv.update("later", ""))?;
    assert!(!lease.is_alive());
    assert_eq!(wait(lease.lock("job", "")).expect_err("it is lost").reason, Reason::SessionExpired);
    Ok(())
}

#[test]
fn the_loss_of_a_lease_wakes_its_task_c44() -> Result<(), Error> {
    let mut cluster = Cluster::start("async-loss-wakes", 1);
    let kv = connect(&cluster);
    let closed = wait(kv.lease(Duration::from_secs(6)))?;
    wait(kv.put("instance", "up").lease(&closed))?;
    cluster.client(LONG).close_lease(closed.id())?;
    wait(closed.lost());
    assert_eq!((wait(closed.close()), count(&kv, "instance")), (Ok(()), 0));
    let lock = wait(kv.lock("job", Duration::from_secs(4)))?;
    cluster.kill(0);
    wait(lock.lost());
    Ok(())
}

/// Both clusters give their first lease the same id.
#[test]
fn a_lease_of_a_wiped_cluster_neither_renews_nor_closes_its_namesake_c231() -> Result<(), Error> {
    let mut cluster = Cluster::start("async-wiped", 1);
    let (kv, _) = connect_with(&cluster, &cluster.endpoints(), Duration::from_secs(3));
    let old = wait(kv.lease(Duration::from_secs(4)))?;
    let mut watch = wait(kv.watch("key").from_now())?;
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.data(0)).expect("the directory exists");
    cluster.start_node(0);
    cluster.wait_for_leader();
    let mut other = cluster.client(LONG);
    assert_eq!(other.open_lease(HOUR)?.id, old.id());
    let attached = wait(kv.put("instance", "").lease(&old));
    assert_eq!(attached.expect_err("its cluster is gone").reason, Reason::WrongCluster);
    wait(old.lost());
    assert_eq!(wait(old.close()).expect_err("its cluster is gone").reason, Reason::WrongCluster);
    assert_eq!(other.leases()?.len(), 1);
    assert_eq!((wait(watch.next()), wait(kv.get("key"))), (Some(Ok(Event::Reset)), Ok(None)));
    Ok(())
}

#[test]
fn locks_are_held_through_a_killed_and_a_frozen_leader_c44() -> Result<(), Error> {
    let mut cluster = Cluster::start("async-held", 3);
    let kv = connect(&cluster);
    let ttl = Duration::from_secs(10);
    let locks =
        wait(all((0..20).map(|name| kv.lock(format!("job{name}"), ttl)))).into_iter().collect::<Result<Vec<_>, _>>()?;
    let leader = cluster.wait_for_leader();
    cluster.kill(leader);
    cluster.start_node(leader);
    cluster.wait_caught_up();
    cluster.signal(cluster.wait_for_leader(), libc::SIGSTOP);
    assert!(within(ttl, locks[0].lost()).is_none());
    assert!(locks.iter().all(|lock| lock.is_held()));
    assert_eq!(count(&kv, "job"), 20);
    Ok(())
}

#[test]
fn leases_outlast_a_pause_that_is_longer_than_their_ttl_c179() -> Result<(), Error> {
    if !have_strace() {
        return Ok(());
    }
    let cluster = Cluster::start("async-paused", 1);
    let kv = connect(&cluster);
    let ttl = Duration::from_secs(6);
    let leases = [wait(kv.lease(ttl))?, wait(kv.lease(ttl))?];
    let pause = pause_log(&cluster, 0);
    assert!(within(ttl * 3 / 2, leases[0].lost()).is_none() && leases[1].is_alive());
    drop(pause);
    leases.iter().try_for_each(|lease| cluster.client(LONG).keep_lease(lease.id()))
}

/// A proxy forwards nothing of a connection from its first update on, like a node that holds back writes.
#[test]
fn a_renewal_does_not_wait_behind_writes_c230() -> Result<(), Error> {
    let cluster = Cluster::start("async-renewal", 1);
    let proxy = Proxy::hiding(&cluster.endpoints(), |incoming, client| {
        let is_update = matches!(incoming.request, Request::Write(Command::Update { .. }));
        if is_update {
            let _ = std::io::copy(client, &mut std::io::sink());
        }
        !is_update
    });
    let kv = connect_with(&cluster, &proxy.address, LONG).0;
    let ttl = Duration::from_secs(4);
    let lease = wait(kv.lease(ttl))?;
    let writes = Vec::from_iter((0..2000).map(|_| started(kv.update("key", "value"))));
    assert!(within(ttl, lease.lost()).is_none());
    assert_eq!(cluster.client(LONG).get(b"key")?, None);
    drop(writes);
    Ok(())
}

#[test]
fn a_failing_job_does_not_keep_its_worker_from_the_others_c233() -> Result<(), Error> {
    let cluster = Cluster::start("async-failing-job", 1);
    let kv = connect(&cluster);
    let lease = wait(kv.lease(HOUR))?;
    let queue = kv.queue("work");
    let key = wait(queue.push("broken"))?;
    wait(queue.push("good"))?;
    wait(wait(queue.claim(&lease))?.release())?;
    let good = wait(queue.claim(&lease))?;
    assert!(good.value() == b"good" && wait(good.finish())?);
    let began = Instant::now();
    for _ in 0..4 {
        assert_eq!(wait(queue.claim(&lease))?.key(), key);
    }
    assert!(began.elapsed() >= Duration::from_millis(100 + 200 + 400));
    assert!(wait(wait(kv.queue("work").claim(&lease))?.finish())?);
    assert!(wait(queue.try_claim(&lease))?.is_none() && count(&kv, "work/") == 0);
    Ok(())
}

#[test]
fn each_job_is_finished_once_by_tasks_that_share_a_lease_while_the_leader_is_killed() -> Result<(), Error> {
    const JOBS: u8 = 60;
    const WORKERS: usize = 8;
    let mut cluster = Cluster::start("async-workers", 3);
    let kv = connect(&cluster);
    let queue = kv.queue("work");
    let lease = wait(kv.lease(HOUR))?;
    let work = |_| async {
        let mut done = Vec::new();
        loop {
            let job = queue.claim(&lease).await.expect("a job");
            let number = job.value().first().copied();
            assert!(job.finish().await.expect("an answer"));
            let Some(number) = number else { return done };
            done.push(number);
        }
    };
    let mut done = std::thread::scope(|scope| {
        let workers = scope.spawn(|| wait(all((0..WORKERS).map(work))).concat());
        for number in 0..JOBS {
            wait(queue.push([number])).expect("an answer");
            if number == JOBS / 2 {
                cluster.kill(cluster.wait_for_leader());
            }
        }
        // An empty job stops its worker. Workers that compete could take it before an older job.
        wait_until(LONG, "all jobs are finished", || count(&kv, "work/") == 0);
        (0..WORKERS).for_each(|_| drop(wait(queue.push("")).expect("an answer")));
        workers.join().expect("they end")
    });
    done.sort_unstable();
    assert_eq!(done, (0..JOBS).collect::<Vec<_>>());
    Ok(())
}
