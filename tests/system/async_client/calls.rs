//! Reads and writes, and the bounds on the calls in flight.

use std::future::Future as _;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use client::{AsyncClient, Cause, Effect, Error, Expiry, Reason, ScanItem, Status, Version};
use protocol::history::HistoryAction;
use protocol::transaction::StepResult;

use super::{all, connect, connect_with, count, polled_once, started, wait};
use crate::harness::{Cluster, LONG, Setup, wait_until};

const HOUR: Duration = Duration::from_secs(3600);

fn keys(items: Vec<ScanItem>) -> String {
    items.iter().map(|item| String::from_utf8_lossy(&item.key)).collect::<Vec<_>>().join(" ")
}

#[test]
fn keys_are_written_read_and_given_expiries() -> Result<(), Error> {
    let cluster = Cluster::start("async-keys", 1);
    let kv = connect(&cluster);
    wait(async {
        let first = kv.put("port", String::from("80")).await?;
        let again = kv.put(b"port", vec![1]).ttl(HOUR).await.expect_err("it exists");
        assert_eq!((again.status, again.effect), (Status::Exists, Effect::None));
        assert!(first.created && !kv.compare_and_set("port", first.revision, "81").ttl(HOUR).await?.created);
        let late = kv.compare_and_set("port", first.revision, "82").await.expect_err("it has changed");
        assert_eq!(late.status, Status::ConditionFailed);
        assert_eq!(kv.increment("port", 2).await?.0, 83);
        assert!(kv.expiry_of("port").await?.is_some_and(|expiry| expiry.left_ms > 3_000_000));
        kv.set_ttl("port", None).await?;
        assert_eq!(kv.expiry_of("port").await?.map(|expiry| expiry.ends), Some(Expiry::Never));
        assert_eq!(kv.get("port").await?.expect("it exists").text(), "83");
        kv.remove("port").await?;
        assert_eq!((kv.get("port").await?, kv.expiry_of("port").await?), (None, None));
        assert!(kv.update("brief", "").ttl(Duration::from_millis(50)).await?.created);
        Ok::<_, Error>(())
    })?;
    wait_until(LONG, "the key expires", || wait(kv.get("brief")) == Ok(None));
    Ok(())
}

#[test]
fn transactions_scans_and_the_past_are_read() -> Result<(), Error> {
    let cluster = Cluster::start("async-ranges", 1);
    let kv = connect(&cluster);
    cluster.client(LONG).change_history(HistoryAction::On)?;
    wait(async {
        let create =
            kv.transaction().if_missing("a/1").put("a/1", "x").put("a/2", "y").put("b", "z").otherwise().get("a/1");
        let created = create.clone().await?;
        let repeated = create.await?;
        assert!(created.held && !repeated.held);
        let found = repeated.results().and_then(|mut results| results.next());
        assert!(matches!(found, Some(StepResult::Found { versioned, .. }) if versioned.value == b"x"));
        let read = kv.transaction().if_value("b", "z").if_unchanged("b", created.revision).get("b").await?;
        assert!(read.held && read.revision == repeated.revision, "a transaction that only reads has no entry");
        let oversized = (0..5000).fold(kv.transaction(), |transaction, _| transaction.remove("b")).await;
        assert_eq!(oversized.expect_err("it has too many steps").cause, Cause::Invalid);

        assert_eq!(keys(kv.scan_prefix("a/").await?), "a/1 a/2");
        assert_eq!(keys(cluster.client(LONG).scan_prefix(b"a/")?), "a/1 a/2");
        assert_eq!(keys(kv.scan_range("a/2", "").limit(1).stream().all().await?), "a/2");
        let (removed, _) = kv.remove_prefix("a/").await?;
        assert_eq!((removed, kv.scan_prefix("").count().await?), (Some(2), 1));

        assert_eq!(keys(kv.scan_prefix("").at(created.revision).await?), "a/1 a/2 b");
        assert_eq!(kv.get_at("a/2", created.revision).await?.expect("it existed").text(), "y");
        assert!(matches!(kv.versions("a/1").all().await?[..], [Version::Removed { .. }, Version::Written(_)]));
        Ok(())
    })
}

/// A node keeps only 16 views, each for 30 s.
#[test]
fn a_scan_that_is_dropped_releases_its_view() -> Result<(), Error> {
    let cluster = Cluster::start("async-views", 1);
    let kv = connect(&cluster);
    let value = vec![7; 600_000];
    wait(all((0..4).map(|key| kv.update(format!("k{key}"), &value))))
        .into_iter()
        .try_for_each(|write| write.map(drop))?;
    let impatient = connect_with(&cluster, &cluster.endpoints(), Duration::from_secs(20)).0;
    for _ in 0..20 {
        drop(polled_once(impatient.scan_prefix("k").with_revision()));
        wait(impatient.scan_prefix("k").stream().next()).expect("a key")?;
    }
    assert_eq!(keys(wait(impatient.scan_prefix("k"))?), "k0 k1 k2 k3");
    Ok(())
}

/// The client is given only the leader's address, and has more tasks than a session's window.
#[test]
fn each_write_is_executed_once_while_the_leader_is_killed() {
    const TASKS: i64 = 700;
    const ROUNDS: i64 = 6;
    let mut cluster = Cluster::start("async-once", 3);
    let leader = cluster.wait_for_leader();
    let kv = connect_with(&cluster, &cluster.ports.client(leader), LONG).0;
    let task = |_| async {
        let mut sums = Vec::new();
        for _ in 0..ROUNDS {
            sums.push(kv.increment("sum", 1).await.expect("an answer").0);
        }
        sums
    };
    let mut sums = std::thread::scope(|scope| {
        let tasks = scope.spawn(|| wait(all((0..TASKS).map(task))).concat());
        wait_until(LONG, "the tasks write", || count(&kv, "sum") == 1);
        cluster.kill(leader);
        tasks.join().expect("they end")
    });
    sums.sort_unstable();
    assert!(sums.into_iter().eq(1..=TASKS * ROUNDS));
    assert_eq!(wait(kv.increment("sum", 0)).expect("an answer").0, TASKS * ROUNDS);
}

#[test]
fn only_a_bounded_part_of_a_burst_is_sent_and_the_dropped_rest_never_is_c230() -> Result<(), Error> {
    let cluster = Cluster::start("async-burst", 1);
    let kv = connect(&cluster);
    wait(kv.update("session", "is open"))?;
    for (prefix, value_bytes, in_flight) in [("small/", 1, 512), ("large/", 1_000_000, 8)] {
        let value = vec![7; value_bytes];
        cluster.signal(0, libc::SIGSTOP);
        let burst = Vec::from_iter((0..2000).map(|key| started(kv.put(format!("{prefix}{key}"), &value))));
        cluster.signal(0, libc::SIGCONT);
        wait_until(LONG, "the writes in flight are executed", || count(&kv, prefix) >= in_flight);
        drop(burst);
        wait(kv.update("later", ""))?;
        assert_eq!(count(&kv, prefix), in_flight);
    }
    Ok(())
}

/// A buffered stream does this while its consumer makes another call.
#[test]
fn waiting_calls_that_are_no_longer_polled_hold_up_nobody_c230() -> Result<(), Error> {
    let cluster = Cluster::start("async-unpolled", 1);
    let kv = connect(&cluster);
    cluster.signal(0, libc::SIGSTOP);
    let unpolled = Vec::from_iter((0..2000).map(|key| started(kv.put(format!("k{key}"), ""))));
    cluster.signal(0, libc::SIGCONT);
    wait(kv.update("other", ""))?;
    assert!(wait(all(unpolled)).iter().all(Result::is_ok));
    assert_eq!(count(&kv, "k"), 2000);
    Ok(())
}

/// Eight of these writes are in flight at a time, so one timeout after another would take five minutes.
#[test]
fn a_long_line_fails_together_while_no_node_answers() {
    let cluster = Cluster::prepare("async-outage", 1, Setup::default());
    let kv = connect_with(&cluster, &cluster.endpoints(), Duration::from_secs(1)).0;
    let value = vec![7; 1_000_000];
    for result in wait(all((0..2400).map(|_| kv.update("key", &value)))) {
        let error = result.expect_err("there is no node");
        assert_eq!((error.status, error.effect), (Status::NotExecuted, Effect::None), "{error:?}");
    }
}

/// The node closes the connection that all tasks share.
#[test]
fn an_oversized_value_fails_only_its_own_write() {
    let cluster = Cluster::start("async-oversized", 1);
    let kv = connect(&cluster);
    let value = vec![7; 6_000_000];
    let write = |key: usize| kv.put(format!("k{key}"), &value[..if key == 50 { value.len() } else { 1 }]);
    let errors: Vec<Error> = wait(all((0..100).map(write))).into_iter().filter_map(Result::err).collect();
    assert!(matches!(errors[..], [Error { reason: Reason::FrameTooLarge, effect: Effect::None, .. }]), "{errors:?}");
    assert_eq!(count(&kv, "k"), 99);
}

#[test]
fn the_thread_cleans_up_and_ends_after_the_last_value_is_dropped_c231() -> Result<(), Error> {
    let cluster = Cluster::start("async-end", 1);
    let (kv, connections) = connect_with(&cluster, &cluster.endpoints(), LONG);
    let lock = wait(kv.lock("nightly", HOUR))?;
    let watch = wait(kv.watch("key").from_now())?;
    drop(kv);
    assert!(wait(lock.proclaim("the lock keeps its client"))?);
    // A drop that waited for the node would never return.
    cluster.signal(0, libc::SIGSTOP);
    drop((lock, watch));
    cluster.signal(0, libc::SIGCONT);
    wait_until(LONG, "the thread ends", || Arc::strong_count(&connections) == 1);
    assert_eq!(cluster.client(LONG).leases()?, []);
    Ok(())
}

#[test]
fn nothing_waits_for_a_thread_that_has_panicked() -> Result<(), Error> {
    struct Broken;
    impl Wake for Broken {
        fn wake(self: Arc<Self>) {
            panic!("this executor is broken on purpose");
        }
    }
    let cluster = Cluster::start("async-panic", 1);
    let kv = connect(&cluster);
    let lease = wait(kv.lease(HOUR))?;
    let mut watch = wait(kv.watch("key").from_now())?;
    let mut read = Box::pin(kv.get("key"));
    cluster.signal(0, libc::SIGSTOP);
    assert!(read.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::new(Broken)))).is_pending());
    cluster.signal(0, libc::SIGCONT);
    wait(lease.lost());
    assert_eq!(wait(watch.next()).expect("an error").expect_err("the thread is gone").cause, Cause::Local);
    let error = wait(kv.update("key", "")).expect_err("the thread is gone");
    assert_eq!((error.cause, error.effect), (Cause::Local, Effect::None));
    Ok(())
}

#[test]
fn a_malformed_endpoint_fails_at_once_with_its_cause() {
    use client::{Client, Lease, Settings, Watch, WatchOptions};
    const CAUSE: &str = "`http://127.0.0.1:1` is not host:port: omit `http://`";
    let malformed = Settings::new(vec!["http://127.0.0.1:1".to_owned()]);
    let mut watch = Watch::new(malformed.endpoints.clone(), WatchOptions::default());
    let errors = [
        AsyncClient::new("127.0.0.1:1, http://127.0.0.1:1").expect_err("one is malformed"),
        Lease::open(malformed.clone(), HOUR).expect_err("all are malformed"),
        watch.next(LONG).expect_err("all are malformed"),
    ];
    for error in errors {
        assert_eq!((&*error.to_string(), error.effect), (CAUSE, Effect::None));
        assert!(format!("{error:?}").starts_with(CAUSE));
    }
    assert_eq!(Client::new(malformed.clone()).expect_err("all are malformed").to_string(), CAUSE);
    assert!(Client::new(Settings::new([malformed.endpoints, vec!["127.0.0.1:1".to_owned()]].concat())).is_ok());
    assert_eq!(AsyncClient::new("").expect_err("there is none").cause, Cause::Invalid);
}
