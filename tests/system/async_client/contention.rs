//! The costs of many workers at one queue, and of many waiters at one lock.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use client::{AsyncClient, Error, Index, Lease, Queue, Settings};
use protocol::request::{Incoming, Request};

use super::{all, connect, connect_with, count, started, wait, within};
use crate::harness::{Cluster, LONG, Proxy, text, wait_until};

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

/// A blocking worker, and a proxy that calls `on_request` before it forwards each of the worker's requests.
fn observed_worker(
    cluster: &Cluster,
    on_request: impl Fn(&Incoming<'_>) + Send + Sync + 'static,
) -> (Queue, Lease, Proxy) {
    let settings = |endpoint| Settings { timeout: LONG, ..Settings::new(vec![endpoint]) };
    let proxy = Proxy::hiding(&cluster.endpoints(), move |incoming, _| {
        on_request(incoming);
        true
    });
    let queue = Queue::new(settings(proxy.address.clone()), b"work").expect("a client");
    (queue, Lease::open(settings(cluster.endpoints()), HOUR).expect("a lease"), proxy)
}

/// The test decides each race, because the cost of real ones depends on the machine's speed. `spread.rs` has a model
/// that bounds the cost of these pauses and reads.
#[test]
fn idle_blocking_workers_pause_and_read_once_they_have_lost_a_job_c303() {
    const PAUSE: Duration = Duration::from_millis(25);
    const LOSSES_MAX: usize = 40;
    #[derive(Default)]
    struct Race {
        listed: Option<Instant>,
        /// The longest time between the worker's list of the jobs and its read of one.
        longest_pause: Duration,
        /// The job that the rival takes just before the worker's claim arrives.
        contested: Option<Vec<u8>>,
        losses: usize,
        /// The job that the rival takes once the worker has chosen it.
        taken_early: Option<Vec<u8>>,
    }
    let cluster = Cluster::start("async-idle", 1);
    let rival = connect(&cluster);
    let jobs = rival.queue("work");
    let race = Arc::new(Mutex::new(Race { contested: wait(jobs.push("job")).ok(), ..Race::default() }));
    let shared = Arc::clone(&race);
    let has_claimed_in_vain = Arc::new(AtomicBool::new(false));
    let in_vain = Arc::clone(&has_claimed_in_vain);
    let (mut worker, lease, _proxy) = observed_worker(&cluster, move |incoming| {
        let race = &mut *shared.lock().expect("no panic");
        let is_about = |key: &Vec<u8>| incoming.command.windows(key.len()).any(|part| part == key);
        let push = || wait(rival.queue("work").push("job")).expect("an answer");
        match incoming.request {
            Request::Scan(_) => race.listed = Some(Instant::now()),
            Request::Get { key } if race.taken_early.as_deref() == Some(key) => {
                wait(rival.update(text(key).replace("/jobs/", "/claims/"), "")).expect("an answer");
                push();
            }
            Request::Get { .. } => {
                let pause = race.listed.take().map_or(Duration::ZERO, |listed| listed.elapsed());
                race.longest_pause = race.longest_pause.max(pause);
            }
            Request::Write(_) if race.contested.as_ref().is_some_and(is_about) => {
                wait(rival.remove(race.contested.as_ref().expect("just seen"))).expect("an answer");
                race.losses += 1;
                let has_paused = race.losses > 1 && race.longest_pause >= PAUSE;
                let pushed = push();
                race.contested = (!has_paused && race.losses < LOSSES_MAX).then_some(pushed);
            }
            Request::Write(_) if race.taken_early.as_ref().is_some_and(is_about) => {
                in_vain.store(true, Ordering::Relaxed)
            }
            _ => {}
        }
    });
    let mut work =
        || assert!(worker.claim(&lease, LONG).expect("an answer").expect("a job").finish().expect("an answer"));
    work();
    let losses = race.lock().expect("no panic").losses;
    assert!((2..LOSSES_MAX).contains(&losses), "the worker has not paused after {losses} losses");

    // The next call still knows of the rival, and so sees its claim without a log entry.
    race.lock().expect("no panic").taken_early = wait(jobs.push("job")).ok();
    work();
    assert!(!has_claimed_in_vain.load(Ordering::Relaxed));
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
