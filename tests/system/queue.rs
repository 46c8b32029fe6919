//! The client library's queue against real clusters.

use std::io::Write as _;
use std::time::{Duration, Instant};

use client::{Lease, Queue, Settings};
use protocol::command::Command;
use protocol::request::Request;
use testkit::wait_for;

use crate::harness::{Cluster, LONG, Proxy, raw};

fn worker(cluster: &Cluster) -> (Queue, Lease) {
    let endpoints = (0..cluster.size).map(|node| cluster.ports.client(node)).collect();
    let settings = Settings { timeout: LONG, ..Settings::new(endpoints) };
    (Queue::new(settings.clone(), b"work").expect("a client"), Lease::open(settings, LONG).expect("a session"))
}

#[test]
fn jobs_come_in_order_and_come_back_with_a_lost_claim() -> Result<(), client::Error> {
    let cluster = Cluster::start("queue", 1);
    let ((mut one, first), (mut two, second)) = (worker(&cluster), worker(&cluster));
    assert!(one.claim(&first, Duration::ZERO)?.is_none());
    one.push(b"a")?;
    two.push(b"b")?;
    let stale = one.claim(&first, Duration::ZERO)?.expect("a job");
    assert_eq!(stale.value(), b"a");
    assert_eq!(two.claim(&second, Duration::ZERO)?.expect("a job").value(), b"b");
    assert!(two.claim(&second, Duration::ZERO)?.expect("it was given back").finish()?);
    assert!(two.claim(&second, Duration::ZERO)?.is_none(), "one is claimed, one done");

    assert!(cluster.cli(&["lease", "close", &first.id().to_string()]).status.success());
    let again = two.claim(&second, LONG)?.expect("its worker has ended");
    assert!(again.key() == stale.key() && again.token() > stale.token());
    assert!(!stale.finish()? && again.finish()?);
    assert_eq!(cluster.cli(&["scan", "work/", "--count"]).stdout, b"0\n");
    Ok(())
}

#[test]
fn a_failing_job_does_not_keep_its_worker_from_the_others_c233() -> Result<(), client::Error> {
    let cluster = Cluster::start("failing-job", 1);
    let (mut queue, lease) = worker(&cluster);
    let key = queue.push(b"broken")?;
    queue.push(b"good")?;
    assert_eq!(queue.claim(&lease, LONG)?.expect("a job").key(), key);
    let good = queue.claim(&lease, LONG)?.expect("a job");
    assert!(good.value() == b"good" && good.finish()?);
    let began = Instant::now();
    for _ in 0..4 {
        assert_eq!(queue.claim(&lease, LONG)?.expect("it comes back").key(), key);
    }
    assert!(began.elapsed() >= Duration::from_millis(100 + 200 + 400));
    let (mut other, _) = worker(&cluster);
    assert!(other.claim(&lease, Duration::ZERO)?.expect("another handle does not pass it over").finish()?);
    Ok(())
}

#[test]
fn each_job_is_finished_once_while_the_leader_is_killed() {
    const JOBS: u8 = 120;
    let mut cluster = Cluster::start("workers", 3);
    let work = |(mut queue, session): (Queue, Lease)| {
        let mut done = Vec::new();
        loop {
            let job = queue.claim(&session, LONG).expect("an answer").expect("a job");
            let number = job.value().first().copied();
            assert!(job.finish().expect("an answer"));
            let Some(number) = number else { return done };
            done.push(number);
        }
    };
    let workers = [(); 4].map(|()| worker(&cluster)).map(|worker| std::thread::spawn(move || work(worker)));
    let (mut producer, _session) = worker(&cluster);
    for number in 0..JOBS {
        producer.push(&[number]).expect("an answer");
        if number == JOBS / 2 {
            cluster.kill(cluster.wait_for_leader());
        }
    }
    // An empty job stops its worker. Workers that compete could take it before an older job.
    wait_for(LONG, "all jobs are finished", || {
        (cluster.cli(&["scan", "work/", "--count"]).stdout == b"0\n").then_some(())
    });
    for _ in &workers {
        producer.push(b"").expect("an answer");
    }
    let mut done = workers.map(|worker| worker.join().expect("it ends")).concat();
    done.sort_unstable();
    assert_eq!(done, (0..JOBS).collect::<Vec<_>>());
}

/// A request to claim a job is delayed, so its outcome is unknown. The lease's background thread releases any job that may have been claimed.
/// The request reaches the server only after that, and the job must stay available.
#[test]
fn a_claim_that_arrives_late_holds_no_job() -> Result<(), client::Error> {
    let cluster = Cluster::start("late-claim", 1);
    let (mut direct, session) = worker(&cluster);
    direct.push(b"a")?;
    let (hold, held) = std::sync::mpsc::channel();
    let proxy = Proxy::hiding(&cluster.ports.client(0), move |incoming, _| {
        let is_claim = matches!(incoming.request, Request::Write(Command::Transaction(_)));
        if is_claim {
            let mut frame = Vec::new();
            incoming.request.encode(&incoming.header, &mut frame);
            let _ = hold.send(frame);
        }
        !is_claim
    });
    let settings = Settings { timeout: Duration::from_secs(1), ..Settings::new(vec![proxy.address.clone()]) };
    let mut delayed = Queue::new(settings, b"work").expect("a client");
    wait_for(LONG, "the claim's outcome is unknown", || {
        delayed.claim(&session, Duration::ZERO).err().filter(|error| error.effect == client::Effect::Unknown)
    });
    drop(direct.claim(&session, LONG)?.expect("the session's thread has cleaned up"));
    let mut late = raw::greeted(&cluster.ports.client(0));
    late.write_all(&held.recv().expect("the claim")).expect("it is open");
    raw::read_frame(&mut late).expect("an answer");
    assert!(direct.claim(&session, Duration::ZERO)?.is_some());
    Ok(())
}
