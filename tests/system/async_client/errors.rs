//! What errors and `Debug` output say.

use std::pin::Pin;
use std::time::Duration;

use client::{Cause, Effect, Error, Index, More, Settings, Status, Watch, WatchOptions};
use protocol::history::HistoryAction;

use super::{all, connect, connect_with, count, wait};
use crate::harness::{Cluster, LONG};

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn a_refused_put_or_remove_names_its_key_and_the_call_that_accepts_it() -> Result<(), Error> {
    let cluster = Cluster::start("async-refusals", 1);
    let kv = connect(&cluster);
    let mut blocking = cluster.client(LONG);
    wait(kv.put("port", "80"))?;
    let says = |error: Option<Error>, status, words: &str| {
        let error = error.expect("it is refused");
        assert_eq!((error.status, error.to_string()), (status, format!("refused at {}: {words}", cluster.endpoints())));
    };
    for error in [
        wait(kv.put("port", "81")).err(),
        wait(kv.put("port", "81").ttl(HOUR)).err(),
        wait(kv.transaction().if_missing("port").put("a", "").otherwise().put("b", "").put("port", "81")).err(),
        blocking.put(b"port", b"81").err(),
    ] {
        says(error, Status::Exists, "the key `port` exists; `put` only creates a key, and `update` also replaces one");
    }
    for error in [
        wait(kv.remove("a\nb")).err(),
        wait(kv.transaction().remove("port").remove("a\nb")).err(),
        blocking.remove(b"a\nb").err(),
    ] {
        says(
            error,
            Status::NotFound,
            r"the key `a\nb` does not exist; `remove` needs it, and `remove_if_exists` does not",
        );
    }
    assert!(wait(kv.transaction().remove_if_exists("missing").put("host", "db1"))?.held);
    assert_eq!([wait(kv.remove_if_exists("port"))?, wait(kv.remove_if_exists("port"))?], [true, false]);
    assert_eq!([blocking.remove_if_exists(b"host")?, blocking.remove_if_exists(b"host")?], [true, false]);
    Ok(())
}

#[test]
fn only_a_call_that_has_changed_nothing_and_may_succeed_is_retryable() -> Result<(), Error> {
    let mut cluster = Cluster::start("async-retryable", 1);
    let kv = connect_with(&cluster, &cluster.endpoints(), Duration::from_secs(3)).0;
    let lease = wait(kv.lease(HOUR))?;
    wait(lease.clone().close())?;
    wait(kv.put("key", ""))?;
    cluster.client(LONG).change_history(HistoryAction::On)?;
    let lasting = [
        wait(kv.put("key", "")).err(),
        wait(lease.lock("job", "")).err(),
        wait(kv.queue("work").claim(&lease)).err(),
        wait(kv.update("key", "").lease(&lease)).err(),
        wait(kv.get_at("key", Index(1))).err(),
        cluster.client(LONG).keep_lease(lease.id()).err(),
    ];
    for error in lasting {
        assert!(error.as_ref().is_some_and(|error| !error.is_retryable()), "{error:?}");
    }
    cluster.signal(0, libc::SIGSTOP);
    let unknown = wait(kv.increment("sum", 1)).expect_err("the node hangs");
    assert!(unknown.effect == Effect::Unknown && matches!(unknown.more, More::Number(_)) && !unknown.is_retryable());
    cluster.kill(0);
    assert!(wait(kv.get("key")).expect_err("the node is down").is_retryable());
    assert!(wait(kv.increment("sum", 1)).expect_err("the node is down").is_retryable());
    Ok(())
}

#[test]
fn an_empty_prefix_removes_nothing_and_names_the_call_that_removes_all_keys() -> Result<(), Error> {
    let cluster = Cluster::start("async-empty-prefix", 1);
    let kv = connect(&cluster);
    wait(kv.put("key", ""))?;
    let error = wait(kv.remove_prefix("")).expect_err("it would remove all keys");
    assert_eq!((error.cause, error.effect, error.is_retryable()), (Cause::Invalid, Effect::None, false));
    assert!(error.to_string().contains(r#"`remove_range("", "")`"#) && count(&kv, "") == 1, "{error}");
    assert_eq!(wait(kv.remove_range("", ""))?.0, Some(1));
    Ok(())
}

#[test]
fn every_call_names_a_wrong_port_as_get_does() {
    type Call<'a> = Pin<Box<dyn Future<Output = (&'static str, Option<Error>)> + Send + 'a>>;
    fn call<'a, T>(name: &'static str, call: impl Future<Output = Result<T, Error>> + Send + 'a) -> Call<'a> {
        Box::pin(async move { (name, call.await.err()) })
    }

    let cluster = Cluster::start("async-wrong-port", 1);
    cluster.wait_for_leader();
    let admin = cluster.ports.admin(0);
    let timeout = Duration::from_secs(1);
    // Each call has its own client, so that it learns nothing from the others.
    let kv = || connect_with(&cluster, &admin, timeout).0;
    let mut calls = vec![
        call("get", async { kv().get("key").await }),
        call("settled get", async { kv().until_settled().get("key").await }),
        call("update", async { kv().update("key", "").await }),
        call("settled update", async { kv().until_settled().update("key", "").await }),
        call("transaction", async { kv().transaction().update("key", "").await }),
        call("modify", async { kv().modify(["key"], |_| Ok::<_, Error>(())).await }),
        call("scan", async { kv().scan_prefix("app/").await }),
        call("watch", async { kv().watch("key").next().await.transpose() }),
        call("lock", async { kv().lock("job", HOUR).await }),
        call("register", async { kv().register("key", "", HOUR).await }),
        call("campaign", async { kv().election("web").campaign("", HOUR).await }),
        call("leaders", async { kv().election("web").leaders().next().await.transpose() }),
        call("push", async { kv().queue("work").push("").await }),
    ];
    // These calls have two timers that end together, and either may be the first.
    for _ in 0..10 {
        calls.push(call("mirror", async { kv().mirror("app/").await }));
        calls.push(call("watch from now", async { kv().watch("key").from_now().await }));
    }
    let mut errors = wait(all(calls));
    let settings = Settings { timeout, ..Settings::new(vec![admin.clone()]) };
    let mut watch = Watch::with_access(settings, Default::default(), WatchOptions::default());
    errors.push(("blocking watch", watch.next(LONG).err()));

    let expected = format!("the node at {admin} does not speak this client's protocol");
    errors
        .retain(|(_, error)| error.as_ref().is_none_or(|error| error.is_retryable() || error.to_string() != expected));
    assert_eq!(errors, []);
}

#[test]
fn debug_output_shows_text_as_text() -> Result<(), Error> {
    let cluster = Cluster::start("async-debug", 1);
    let kv = connect(&cluster);
    let mut watch = wait(kv.watch("port").from_now())?;
    let _ = wait(kv.transaction().put("port", "80\n").put(b"raw\xff", [0xfe]))?;
    let _leadership = wait(kv.election("web").campaign("db1", HOUR))?;
    for (shown, words) in [
        (format!("{:?}", wait(kv.get("port"))?), r#"Entry { value: "80\n", revision: "#),
        (
            format!("{:?}", wait(kv.scan_prefix("raw"))?),
            r#"ScanItem { key: b"raw\xff", entry: Entry { value: b"\xfe", "#,
        ),
        (format!("{:?}", wait(watch.next())), r#"Written { key: "port", entry: Entry { value: "80\n", "#),
        (format!("{:?}", wait(kv.transaction().get("port"))?), r#"Found(Entry { value: "80\n", "#),
        (format!("{:?}", wait(kv.election("web").leader())?), r#"Leader { value: "db1", "#),
        (format!("{:?}", kv.queue("images")), r#"name: "images""#),
    ] {
        assert!(shown.contains(words), "{shown}");
    }
    Ok(())
}
