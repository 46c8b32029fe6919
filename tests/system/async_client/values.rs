//! Typed values, reads of several keys, `modify`, and the results of jobs.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Cause, Draft, Effect, Error, Expiry, Fate, More, to_json};
use protocol::command::Command;
use protocol::request::Request;

use super::{all, connect, connect_with, count, wait};
use crate::harness::{Cluster, LONG, Proxy, wait_until};

const HOUR: Duration = Duration::from_secs(3600);

fn add(keys: &mut Draft, key: &str, amount: i64) -> Result<(), Error> {
    let sum = keys.json::<i64>(key)?.unwrap_or(0) + amount;
    keys.update(key, to_json(&sum)?);
    Ok(())
}

#[test]
fn values_are_read_as_json_and_an_error_names_the_key() -> Result<(), Error> {
    let cluster = Cluster::start("async-json", 1);
    let kv = connect(&cluster);
    let written = wait(kv.transaction().put("app/a", to_json(&[1, 2])?).put("app/b", "text"))?.revision;
    assert_eq!([wait(kv.get_json("app/a"))?, wait(kv.get_json("app/c"))?], [Some([1, 2]), None]);
    let entries = wait(kv.get_many(["app/c", "app/b", "app/a", "app/b"]))?;
    assert!(entries.len() == 2 && entries.revision() >= written && entries.get("app/c").is_none());
    assert_eq!(entries.json("app/a")?, Some(vec![1, 2]));
    assert!(wait(kv.get_many([""; 0]))?.is_empty());
    for error in [
        wait(kv.get_json::<[u8; 2]>("app/b")).err(),
        cluster.client(LONG).get_json::<[u8; 2]>(b"app/b").err(),
        entries.json::<[u8; 2]>("app/b").err(),
        entries.json_values::<[u8; 2]>().find_map(Result::err),
        wait(kv.scan_prefix("app/b"))?[0].json::<[u8; 2]>().err(),
    ] {
        let error = error.expect("it is no JSON");
        assert!(error.cause == Cause::Json && !error.is_retryable());
        assert!(error.to_string().starts_with("the value of `app/b` is not the JSON of a `[u8; 2]`: "), "{error}");
    }
    assert_eq!(to_json(&BTreeMap::from([((1, 2), 3)])).expect_err("a key must be text").cause, Cause::Json);
    Ok(())
}

#[test]
fn transfers_keep_their_sum_for_every_reader_while_the_leader_is_killed_c306() {
    const ACCOUNTS: [&str; 4] = ["a", "b", "c", "d"];
    const TASKS: usize = 12;
    const ROUNDS: usize = 8;
    let mut cluster = Cluster::start("async-transfers", 3);
    let kv = &connect(&cluster);
    let task = |number: usize| async move {
        for round in 0..ROUNDS {
            // Some transfers have the same account at both ends.
            let [from, to] = [number, round].map(|account| ACCOUNTS[account % ACCOUNTS.len()]);
            let transfer = kv.modify([from, to, "count"], |keys| {
                [(from, -(number as i64)), (to, number as i64), ("count", 1)]
                    .into_iter()
                    .try_for_each(|(key, by)| add(keys, key, by))
            });
            transfer.await.expect("an answer");
            let accounts = kv.get_many(ACCOUNTS).await.expect("an answer");
            assert_eq!(accounts.json_values::<i64>().sum::<Result<i64, _>>(), Ok(0));
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| wait(all((0..TASKS).map(task))));
        wait_until(LONG, "the tasks write", || count(kv, "count") == 1);
        cluster.kill(cluster.wait_for_leader());
    });
    assert_eq!(wait(kv.get_json("count")), Ok(Some(TASKS * ROUNDS)));
}

#[test]
fn a_change_of_a_key_that_is_missing_or_only_read_runs_the_closure_again_c306() -> Result<(), Error> {
    let cluster = Cluster::start("async-conflicts", 1);
    let kv = connect(&cluster);
    let mut rival = cluster.client(LONG);
    wait(kv.put("read", "1"))?;
    let mut runs = 0;
    let seen = wait(kv.modify(["read", "missing"], |keys| {
        runs += 1;
        match runs {
            1 => drop(rival.update(b"read", b"2")?),
            2 => drop(rival.put(b"missing", b"3")?),
            3 => drop(rival.remove(b"read")?),
            _ => drop(rival.put(b"unrelated", b"")?),
        }
        keys.update(format!("result/{runs}"), "");
        Ok::<_, Error>((keys.json::<u8>("read")?, keys.json::<u8>("missing")?))
    }))?;
    assert_eq!((runs, seen, count(&kv, "result/")), (4, (None, Some(3)), 1));

    let impatient = connect_with(&cluster, &cluster.endpoints(), Duration::from_secs(2)).0;
    let outrun = wait(impatient.modify(["hot"], |keys| {
        keys.update("never", "");
        rival.update(b"hot", b"").map(drop)
    }));
    let error = outrun.expect_err("the key always changes");
    assert!(error.is_retryable() && error.to_string().contains("`hot`") && count(&kv, "never") == 0, "{error:?}");
    Ok(())
}

#[test]
fn a_closure_keeps_expiries_reads_only_its_keys_and_writes_nothing_if_it_fails_c306() -> Result<(), Error> {
    let cluster = Cluster::start("async-modify", 1);
    let kv = connect(&cluster);
    let lease = wait(kv.lease(HOUR))?;
    wait(kv.put("leased", "1").lease(&lease))?;
    wait(kv.put("brief", "1").ttl(HOUR))?;
    wait(kv.put("old", ""))?;
    let expiries =
        || ["leased", "brief"].map(|key| wait(kv.expiry_of(key)).expect("an answer").map(|expiry| expiry.ends));
    let before = expiries();
    wait(kv.modify(["leased", "brief", "old"], |keys| {
        keys.remove("old");
        keys.remove("never there");
        assert_eq!(keys.get("old"), Ok(None));
        add(keys, "leased", 1).and(add(keys, "brief", 1))
    }))?;
    assert!(expiries() == before && before[0] == Some(Expiry::With(lease.id())));
    let unnamed = wait(kv.modify(["brief"], |keys| add(keys, "brief", 1).and(add(keys, "leased", 1))));
    assert!(unnamed.is_err_and(|error| error.cause == Cause::Invalid && error.to_string().contains("`leased`")));
    let entries = wait(kv.get_many(["leased", "brief", "old"]))?;
    assert_eq!(entries.json_values().collect::<Result<Vec<u8>, _>>()?, [2, 2]);
    Ok(())
}

#[test]
fn a_closure_sets_ttls_and_commits_only_while_its_lock_is_held_c306() -> Result<(), Error> {
    let cluster = Cluster::start("async-modify-fenced", 1);
    let kv = connect(&cluster);
    let lock = wait(kv.lock("job", HOUR))?;
    wait(kv.put("old", "1"))?;
    wait(kv.put("brief", "1").ttl(HOUR))?;
    let mut rival = cluster.client(LONG);
    let mut runs = 0;
    wait(kv.modify(["old", "new"], |keys| {
        runs += 1;
        if runs == 1 {
            rival.update(b"old", b"2")?;
        }
        keys.if_held(&lock);
        ["old", "new", "missing"].into_iter().for_each(|key| keys.set_ttl(key, HOUR));
        keys.set_ttl("brief", None);
        add(keys, "new", 1)
    }))?;
    let expires = |key| wait(kv.expiry_of(key)).expect("an answer").map(|expiry| expiry.ends != Expiry::Never);
    assert_eq!(["old", "new", "brief", "missing"].map(expires), [Some(true), Some(true), Some(false), None]);
    assert_eq!((runs, wait(kv.get_json("old"))?), (2, Some(2)));

    wait(kv.remove(lock.key()))?;
    let fenced = wait(kv.modify(["new"], |keys| {
        runs += 1;
        keys.if_held(&lock);
        add(keys, "new", 1)
    }));
    let error = fenced.expect_err("the lock is lost");
    assert!(error.effect == Effect::None && !error.is_retryable() && error.to_string().contains("lock"), "{error:?}");
    assert_eq!((runs, wait(kv.get_json("new"))?), (3, Some(1)));
    Ok(())
}

#[test]
fn a_closure_that_writes_nothing_fails_for_a_lost_lock_c306() -> Result<(), Error> {
    let cluster = Cluster::start("async-modify-read-fenced", 1);
    let kv = connect(&cluster);
    let lock = wait(kv.lock("job", HOUR))?;
    let read = || {
        wait(kv.modify(["key"], |keys| {
            keys.if_held(&lock);
            keys.json::<u8>("key")
        }))
    };
    assert_eq!(read(), Ok(None));
    wait(kv.remove(lock.key()))?;
    let error = read().expect_err("the lock is lost");
    assert!(!error.is_retryable() && error.to_string().contains("the lock was lost"), "{error:?}");
    Ok(())
}

#[test]
fn a_commit_with_an_unknown_outcome_is_returned_with_its_number_c306() -> Result<(), Error> {
    let cluster = Cluster::start("async-modify-unknown", 1);
    let proxy = Proxy::hiding(&cluster.endpoints(), |incoming, _| {
        !matches!(incoming.request, Request::Write(Command::Transaction(_)))
    });
    let kv = connect_with(&cluster, &proxy.address, Duration::from_secs(3)).0;
    let mut runs = 0;
    let lost = wait(kv.modify(["sum"], |keys| {
        runs += 1;
        add(keys, "sum", 1)
    }));
    let Err(Error { effect: Effect::Unknown, more: More::Number(number), .. }) = lost else { panic!("{lost:?}") };
    assert_eq!((runs, wait(kv.outcome(number))?), (1, Fate::Never));
    Ok(())
}

#[test]
fn settling_counts_only_a_transaction_whose_conditions_held_c306() -> Result<(), Error> {
    let mut cluster = Cluster::start("async-settle", 2);
    let kv = connect_with(&cluster, &cluster.endpoints(), Duration::from_millis(500)).0;
    let patient = connect(&cluster);
    let (mut applied, mut unapplied) = (0, 0);
    // The leader appends each write, and commits it when its follower is back, unless another entry replaces it.
    for condition in ["present", "missing"].into_iter().cycle().take(20) {
        wait_until(LONG, "the client has a session", || wait(kv.update("present", "")).is_ok());
        let follower = 1 - cluster.wait_for_leader();
        cluster.signal(follower, libc::SIGSTOP);
        let error = wait(kv.transaction().if_exists(condition).increment("sum", 1)).expect_err("there is no majority");
        cluster.signal(follower, libc::SIGCONT);
        let is_applied = wait(kv.settle(error.clone()))?;
        applied += u64::from(is_applied);
        assert_eq!(wait(patient.get_json("sum"))?.unwrap_or(0), applied, "{error:?}");
        if let (false, More::Number(number)) = (is_applied, error.more) {
            unapplied += u64::from(matches!(wait(patient.outcome(number))?, Fate::Executed(_)));
        }
        if applied > 0 && unapplied > 0 {
            let refused = wait(patient.put("present", "")).expect_err("it exists");
            cluster.kill_all();
            assert_eq!(wait(kv.settle(refused.clone())), Err(refused));
            return Ok(());
        }
    }
    panic!("{applied} writes were applied, and {unapplied} were executed without effect");
}

#[test]
fn a_result_is_written_only_together_with_the_removal_of_a_held_job_c308() -> Result<(), Error> {
    let cluster = Cluster::start("async-result", 1);
    let kv = connect(&cluster);
    let claim = |lease| wait(kv.queue("work").claim(lease));
    let result = || kv.transaction().increment("results", 1);
    let [first, second] = [wait(kv.lease(HOUR))?, wait(kv.lease(HOUR))?];
    wait(kv.queue("work").push(to_json(&7)?))?;
    let stale = claim(&first)?;
    cluster.client(LONG).close_lease(first.id())?;
    let job = claim(&second)?;
    assert!(job.json() == Ok(7) && !wait(stale.finish_with(result()))?);
    // In each of these cases, the job returns to the queue.
    assert!(!wait(job.finish_with(result().if_exists("missing")))?);
    let refused = wait(claim(&second)?.finish_with(result().remove("missing"))).expect_err("a step is refused");
    assert!(refused.to_string().contains("`missing`"), "{refused}");
    let unguarded = wait(claim(&second)?.finish_with(kv.transaction().otherwise().increment("results", 1)));
    assert_eq!((unguarded.expect_err("it is not sent").cause, count(&kv, "results")), (Cause::Invalid, 0));
    assert!(wait(claim(&second)?.finish_with(result()))?);
    assert_eq!((wait(kv.get_json("results"))?, count(&kv, "work/")), (Some(1), 0));
    Ok(())
}
