//! The costs of many workers at one queue, and of many waiters at one lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::{AsyncClient, Error, Index, Lease, Queue, Settings};

use super::{all, connect, connect_with, count, started, wait, within};
use crate::harness::{wait_until, Cluster, Proxy, LONG};

const HOUR: Duration = Duration::from_secs(3600);

/// Returns the log entries that `work` costs for each of its jobs.
fn entries_per_job(kv: &AsyncClient, jobs: u64, work: impl FnOnce()) -> f64 {
    let revision = || wait(kv.update("mark", "")).expect("an answer").revision.0;
    let before = revision();
    work();
    let entries = (revision() - before - 1) as f64 / jobs as f64;
    println!("{entries:.2} entries a job");
    entries
}

#[test]
fn busy_workers_do_not_race_for_one_job_c303() {
    const JOBS: u64 = 400;
    let cluster = Cluster::start("async-busy", 1);
    let kv = connect(&cluster);
    let queue = kv.queue("work");
    assert!(wait(all((0..JOBS).map(|_| queue.push("job")))).iter().all(Result::is_ok));
    let leases = wait(all((0..64).map(|_| kv.lease(HOUR))));
    let work = |lease| {
        let queue = kv.queue("work");
        async move {
            while let Some(job) = queue.try_claim(lease).await.expect("an answer") {
                assert!(job.finish().await.expect("an answer"));
            }
        }
    };
    assert!(entries_per_job(&kv, JOBS, || drop(wait(all(leases.iter().flatten().map(work))))) <= 4.0);
    assert_eq!(count(&kv, "work/"), 0);
}

#[test]
fn idle_blocking_workers_do_not_race_for_one_job_c303() {
    const JOBS: u64 = 40;
    const WORKERS: usize = 24;
    let cluster = Cluster::start("async-idle", 1);
    let kv = connect(&cluster);
    let settings = Settings { timeout: LONG, ..Settings::new(vec![cluster.endpoints()]) };
    let leases = [(); WORKERS].map(|()| Lease::open(settings.clone(), HOUR).expect("a lease"));
    let finished = AtomicU64::new(0);
    let work = |lease| {
        let mut queue = Queue::new(settings.clone(), b"work").expect("a client");
        while let Some(job) = queue.claim(lease, LONG).expect("an answer").filter(|job| job.value() != b"stop") {
            assert!(job.finish().expect("an answer"));
            finished.fetch_add(1, Ordering::Relaxed);
        }
    };
    let entries = std::thread::scope(|scope| {
        leases.iter().for_each(|lease| drop(scope.spawn(|| work(lease))));
        let entries = entries_per_job(&kv, JOBS, || {
            for pushed in 1..=JOBS {
                wait(kv.queue("work").push("job")).expect("an answer");
                wait_until(LONG, "the job is finished", || finished.load(Ordering::Relaxed) == pushed);
            }
        });
        // Each worker returns this job to the others.
        wait(kv.queue("work").push("stop")).expect("an answer");
        entries
    });
    assert!(entries <= 8.0);
}

#[test]
fn a_worker_whose_rivals_have_left_takes_the_jobs_in_order_c303() -> Result<(), Error> {
    let cluster = Cluster::start("async-alone", 1);
    let kv = connect(&cluster);
    let queue = kv.queue("work");
    let leases = Vec::from_iter(wait(all((0..16).map(|_| kv.lease(HOUR)))).into_iter().flatten());
    wait(queue.push("contended"))?;
    for job in wait(all(leases.iter().map(|lease| queue.try_claim(lease)))).into_iter().flatten().flatten() {
        assert!(wait(job.finish())?);
    }
    (0..20).try_for_each(|number| wait(queue.push([number])).map(drop))?;
    for number in 0..20 {
        let job = wait(queue.claim(&leases[0]))?;
        assert!(job.value() == [number] && wait(job.finish())?);
    }
    Ok(())
}

/// Lets `waiters` tasks wait for a lock and take it in turn. Returns the bytes that the node has sent for each.
fn reply_bytes_per_waiter(cluster: &Cluster, waiters: usize) -> usize {
    // Watches need the status. The client has no reason to use the address in it, because the proxy does not fail.
    let proxy = Proxy::start(&cluster.endpoints(), |_, _| true);
    let kv = connect_with(cluster, &proxy.address, LONG).0;
    let direct = connect(cluster);
    let holder = wait(direct.lock("job", HOUR)).expect("it is free");
    let take = |_| async {
        let lock = kv.lock("job", HOUR).await.expect("its turn comes");
        let token = lock.token();
        lock.release().await.expect("an answer");
        token
    };
    let mut line = started(all((0..waiters).map(take)));
    let all_wait = || within(Duration::ZERO, &mut line).is_none() && count(&direct, "job/") > waiters as u64;
    wait_until(LONG, "all wait", all_wait);
    wait(holder.release()).expect("an answer");
    assert!(wait(line).len() == waiters);
    proxy.reply_bytes() / waiters
}

#[test]
fn a_waiter_does_not_read_the_whole_line_c304() {
    let cluster = Cluster::start("async-line", 1);
    let [short, long] = [100, 400].map(|waiters| reply_bytes_per_waiter(&cluster, waiters));
    println!("{short} and {long} bytes a waiter");
    assert!(long < 2 * short);
}

/// The keys sort by their leases, which here says nothing about the order of arrival.
#[test]
fn a_long_line_is_served_in_order_of_arrival_whatever_its_leases_c304() -> Result<(), Error> {
    const WAITERS: usize = 60;
    let cluster = Cluster::start("async-shuffled", 1);
    let kv = connect(&cluster);
    let leases = Vec::from_iter(wait(all((0..WAITERS).map(|_| kv.lease(HOUR)))).into_iter().flatten());
    for (name, others) in [("plain", 0), ("mixed", 2)] {
        // Neither an ordinary key nor the key of a nested lock contends.
        for key in ["note", "inner/0000000000000001"].into_iter().take(others) {
            wait(kv.put(format!("{name}/{key}"), ""))?;
        }
        let holder = wait(kv.lock(name, HOUR))?;
        let holding = AtomicU64::new(0);
        let take = |position: usize| {
            let (lease, holding) = (&leases[position * 37 % WAITERS], &holding);
            async move {
                let lock = lease.lock(name, "").await.expect("its turn comes");
                assert!(holding.swap(lock.token().0, Ordering::Relaxed) < lock.token().0, "the tokens rise");
                lock.release().await.expect("an answer");
            }
        };
        let mut line = started(all((0..WAITERS).map(take)));
        let keys = (WAITERS + others + 1) as u64;
        wait_until(LONG, "all wait", || within(Duration::ZERO, &mut line).is_none() && count(&kv, name) == keys);
        assert!(within(Duration::from_millis(300), &mut line).is_none());
        assert_eq!(Index(holding.load(Ordering::Relaxed)), Index(0), "nobody overtakes the holder");
        wait(holder.release())?;
        wait(line);
    }
    Ok(())
}
