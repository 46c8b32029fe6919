//! Jobs that `modify` pushes and finishes together with its writes.

use std::io::Write as _;
use std::time::Duration;

use client::{AsyncClient, AsyncJob, Draft, Effect, Error, Reason, to_json};
use protocol::command::Command;
use protocol::request::Request;

use super::{all, connect, connect_with, count, wait};
use crate::harness::{Cluster, LONG, Proxy, raw, wait_until};

const HOUR: Duration = Duration::from_secs(3600);

fn jobs(kv: &AsyncClient) -> Vec<String> {
    let items = wait(kv.scan_prefix("work/jobs/")).expect("an answer");
    items.iter().map(|item| item.entry.text().into_owned()).collect()
}

/// Finishes a job, and counts that in the key `done`.
fn finish(keys: &mut Draft, job: &AsyncJob) -> Result<(), Error> {
    let done = keys.json::<usize>("done")?.unwrap_or(0);
    keys.update("done", to_json(&(done + 1))?);
    keys.finish(job);
    Ok(())
}

#[test]
fn only_the_committed_run_pushes_and_its_jobs_keep_their_order_c308() -> Result<(), Error> {
    let cluster = Cluster::start("async-modify-push", 1);
    let kv = connect(&cluster);
    let queue = kv.queue("work");
    let mut rival = cluster.client(LONG);
    wait(queue.push("before"))?;
    let mut runs = 0;
    let keys = wait(kv.modify(["order"], |keys| {
        runs += 1;
        if runs == 1 {
            rival.update(b"order", b"new")?;
        }
        Ok::<_, Error>(["e", "d", "c", "b", "a"].map(|name| keys.push(&queue, format!("{name}{runs}"))))
    }))?;
    wait(kv.modify([""; 0], |keys| Ok::<_, Error>(keys.push(&queue, "unconditional"))))?;
    wait(queue.push("after"))?;
    let failed = wait(kv.modify(["order"], |keys| {
        keys.push(&queue, "never");
        keys.json::<u8>("order")
    }));
    assert!(failed.is_err(), "the order is no JSON");
    assert_eq!(jobs(&kv), ["before", "e2", "d2", "c2", "b2", "a2", "unconditional", "after"]);
    assert_eq!(wait(kv.get(&keys[0]))?.expect("it is the job's key").text(), "e2");
    Ok(())
}

#[test]
fn a_closure_finishes_only_a_job_that_is_still_held_c308() -> Result<(), Error> {
    let cluster = Cluster::start("async-modify-finish", 1);
    let kv = connect(&cluster);
    let queue = kv.queue("work");
    let mut rival = cluster.client(LONG);
    let [first, second] = [wait(kv.lease(HOUR))?, wait(kv.lease(HOUR))?];
    wait(queue.push("job"))?;
    let stale = wait(queue.claim(&first))?;
    rival.close_lease(first.id())?;
    let job = wait(queue.claim(&second))?;
    let lost = wait(kv.modify(["done"], |keys| finish(keys, &stale))).expect_err("the claim is lost");
    assert!(lost.reason == Reason::SessionExpired && lost.effect == Effect::None && !lost.is_retryable());
    assert!(lost.to_string().contains("the job") && count(&kv, "done") == 0, "{lost}");

    // Only the first run finishes the job, and it loses a conflict. The job therefore returns when it is dropped.
    let mut runs = 0;
    wait(kv.modify(["done"], |keys| {
        runs += 1;
        if runs == 1 {
            finish(keys, &job)?;
            rival.update(b"done", b"10")?;
        }
        keys.update("other", "");
        Ok::<_, Error>(())
    }))?;
    drop(job);
    let job = wait(queue.claim(&second))?;

    wait(kv.modify(["done"], |keys| finish(keys, &job)))?;
    let again = wait(kv.modify(["done"], |keys| finish(keys, &job)));
    assert_eq!(again.expect_err("it is finished").reason, Reason::SessionExpired);
    let finished = wait(kv.get_many(["done"]))?;
    assert_eq!((finished.json("done")?, count(&kv, "work/")), (Some(11), 0));
    cluster.signal(0, libc::SIGSTOP);
    assert_eq!(wait(job.release()), Ok(()), "a finished job needs no further request");
    Ok(())
}

#[test]
fn a_commit_that_arrives_after_the_job_has_returned_writes_nothing_c308() -> Result<(), Error> {
    let cluster = Cluster::start("async-modify-late", 1);
    let kv = connect(&cluster);
    let (sender, held_back) = std::sync::mpsc::channel();
    let proxy = Proxy::hiding(&cluster.endpoints(), move |incoming, _| {
        let is_commit = matches!(incoming.request, Request::Write(Command::Transaction(_)));
        if is_commit {
            let mut frame = Vec::new();
            incoming.request.encode(&incoming.header, &mut frame);
            let _ = sender.send(frame);
            return false;
        }
        true
    });
    let impatient = connect_with(&cluster, &proxy.address, Duration::from_secs(3)).0;
    let lease = wait(kv.lease(HOUR))?;
    wait(kv.queue("work").push("job"))?;
    let job = wait(kv.queue("work").claim(&lease))?;
    let unknown = wait(impatient.modify(["done"], |keys| finish(keys, &job))).expect_err("the commit is held back");
    assert_eq!(unknown.effect, Effect::Unknown);
    drop(job);
    let _again = wait(kv.queue("work").claim(&lease))?;

    let mut late = raw::greeted(&cluster.endpoints());
    late.write_all(&held_back.recv().expect("the commit was sent")).expect("the node reads");
    raw::read_frame(&mut late).expect("the node answers");
    assert_eq!(wait(impatient.settle(unknown)), Ok(false));
    assert_eq!((count(&kv, "done"), jobs(&kv)), (0, vec!["job".to_owned()]));
    Ok(())
}

#[test]
fn each_order_has_one_job_and_each_job_one_effect_while_the_leader_is_killed_c308() {
    const TASKS: usize = 4;
    const ROUNDS: usize = 6;
    let mut cluster = Cluster::start("async-modify-jobs", 3);
    let kv = &connect(&cluster).until_settled();
    let queue = &kv.queue("work");
    let task = |_| async move {
        let lease = kv.lease(HOUR).await?;
        for _ in 0..ROUNDS {
            let order = kv.modify(["orders"], |keys| {
                let number = keys.json::<usize>("orders")?.unwrap_or(0) + 1;
                keys.update("orders", to_json(&number)?);
                Ok::<_, Error>(keys.push(queue, to_json(&number)?))
            });
            order.await?;
            let job = queue.claim(&lease).await?;
            kv.modify(["done"], |keys| finish(keys, &job)).await?;
        }
        Ok::<_, Error>(())
    };
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(wait(all((0..TASKS).map(task))), vec![Ok(()); TASKS]));
        wait_until(LONG, "the tasks work", || count(kv, "done") == 1);
        cluster.kill(cluster.wait_for_leader());
    });
    assert_eq!(["orders", "done"].map(|key| wait(kv.get_json(key))), [(); 2].map(|()| Ok(Some(TASKS * ROUNDS))));
    assert_eq!(count(kv, "work/"), 0);
}
