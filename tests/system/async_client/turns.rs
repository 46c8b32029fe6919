//! Calls of `modify` that share a key.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use client::{AsyncClient, Error, to_json};

use super::{all, connect, started, wait, within};
use crate::harness::{Cluster, LONG, wait_until};

/// Adds one to the first of the keys, and counts the runs of the closure.
async fn add(kv: &AsyncClient, keys: &[&str], runs: &AtomicUsize) -> Result<(), Error> {
    kv.modify(keys, |draft| {
        runs.fetch_add(1, Ordering::Relaxed);
        draft.update(keys[0], to_json(&(draft.json::<usize>(keys[0])?.unwrap_or(0) + 1))?);
        Ok(())
    })
    .await
}

#[test]
fn calls_on_one_key_take_turns_and_others_do_not_wait_for_them_c364() -> Result<(), Error> {
    const CALLS: usize = 200;
    let cluster = Cluster::start("async-turns", 1);
    let kv = &connect(&cluster);
    let runs = &AtomicUsize::new(0);
    let call = |position: usize| async move {
        if position < CALLS {
            return add(kv, &["hot", "limit"], runs).await;
        }
        while kv.get_json("hot").await?.unwrap_or(0) < 5 {}
        add(kv, &["cold", "limit"], &AtomicUsize::new(0)).await?;
        assert!(kv.get_json("hot").await? < Some(CALLS), "the other key has not waited for the whole line");
        Ok(())
    };
    wait(all((0..=CALLS).map(call))).into_iter().collect::<Result<(), _>>()?;
    assert_eq!(wait(kv.get_json("hot"))?, Some(CALLS));
    // Each call races once, and once more for each second for which a busy machine stalls the line.
    assert!(runs.load(Ordering::Relaxed) <= 4 * CALLS, "{runs:?} runs");
    Ok(())
}

#[test]
fn a_call_that_is_no_longer_polled_does_not_keep_its_turn_c364() -> Result<(), Error> {
    let cluster = Cluster::start("async-turns-stalled", 1);
    let kv = connect(&cluster);
    let mut rival = cluster.client(LONG);
    let runs = AtomicUsize::new(0);
    let mut stalled = started(kv.modify(["hot"], |keys| {
        runs.fetch_add(1, Ordering::Relaxed);
        keys.update("hot", "0");
        rival.update(b"hot", b"0").map(drop)
    }));
    // The second run has its turn, and its commit is never awaited.
    wait_until(LONG, "the closure runs again", || {
        assert!(within(Duration::ZERO, &mut stalled).is_none());
        runs.load(Ordering::Relaxed) == 2
    });
    wait(add(&kv, &["hot"], &AtomicUsize::new(0)))?;
    assert_eq!(wait(kv.get_json("hot"))?, Some(1));
    Ok(())
}
