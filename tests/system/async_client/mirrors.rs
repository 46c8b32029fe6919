//! Mirrors of a prefix.

use std::sync::Arc;
use std::time::Duration;

use client::{Cause, Error, Mirror, Status};
use protocol::history::HistoryAction;

use super::{all, connect, connect_with, started, wait, within};
use crate::harness::{Cluster, LONG, Setup, wait_until};

fn shown(mirror: &Mirror) -> String {
    let entries = mirror.read().expect("the mirror goes on");
    let pairs = entries.iter().map(|(key, entry)| format!("{}={}", String::from_utf8_lossy(key), entry.text()));
    Vec::from_iter(pairs).join(" ")
}

#[test]
fn a_mirror_wakes_each_clone_and_keeps_its_keys_through_an_outage_c307() -> Result<(), Error> {
    let mut cluster = Cluster::start("async-mirror", 1);
    let kv = connect(&cluster);
    let _ = wait(kv.transaction().put("app/a", "1").put("other", ""))?;
    let mut mirror = wait(kv.mirror("app/"))?;
    let mut clone = mirror.clone();
    let before = mirror.read()?;
    assert!(shown(&mirror) == "app/a=1" && mirror.is_connected());
    wait(kv.update("other", "2"))?;
    assert!(within(Duration::from_millis(1500), mirror.changed()).is_none(), "the node's progress reports wake nobody");
    let renamed = wait(kv.transaction().remove("app/a").put("app/b", "2"))?.revision;
    wait(mirror.changed())?;
    wait(clone.changed())?;
    assert!(shown(&clone) == "app/b=2" && mirror.read()?.revision() >= renamed);
    assert!(before.get("app/a").is_some() && before.len() == 1, "what has been read does not change");

    drop(clone);
    cluster.kill(0);
    wait_until(LONG, "the mirror notices", || !mirror.is_connected());
    assert_eq!(shown(&mirror), "app/b=2");
    cluster.start_node(0);
    wait_until(LONG, "it is connected again", || {
        assert_eq!(shown(&mirror), "app/b=2");
        mirror.is_connected()
    });
    wait(kv.remove("app/b"))?;
    while !mirror.read()?.is_empty() {
        wait(mirror.changed())?;
    }
    wait(kv.close())?;
    assert!(mirror.read().is_err() && !mirror.is_connected());
    assert_eq!(wait(mirror.changed()).expect_err("the client is closed").cause, Cause::Local);
    Ok(())
}

/// The removal of these long keys is too large for one frame.
#[test]
fn a_mirror_never_shows_a_part_of_a_revision_c307() -> Result<(), Error> {
    const KEYS: usize = 1500;
    let cluster = Cluster::start("async-mirror-whole", 1);
    let kv = connect(&cluster);
    cluster.client(LONG).change_history(HistoryAction::On)?;
    assert!(wait(all((0..KEYS).map(|key| kv.put(format!("app/{key:04000}"), "")))).iter().all(Result::is_ok));
    let mut mirror = wait(kv.mirror("app/"))?;
    let removal = started(kv.remove_prefix("app/"));
    while mirror.read()?.len() == KEYS {
        wait(mirror.changed())?;
    }
    assert_eq!(mirror.read()?.len(), 0);
    wait(removal).map(drop)
}

#[test]
fn a_mirror_that_outgrows_its_limit_fails_c307() -> Result<(), Error> {
    let cluster = Cluster::start("async-mirror-limit", 1);
    let kv = connect(&cluster);
    let limit = 3 * ("app/0".len() + "value".len() + 192);
    assert!(wait(all((0..3).map(|key| kv.put(format!("app/{key}"), "value")))).iter().all(Result::is_ok));
    let mut mirror = wait(kv.mirror_with_limit("app/", limit))?;
    wait(kv.update("app/0", "equal"))?;
    wait(mirror.changed())?;
    wait(kv.update("app/0", "longer"))?;
    for error in [wait(mirror.changed()).err(), mirror.read().err(), wait(kv.mirror_with_limit("app/", limit)).err()] {
        let error = error.expect("the keys are too large");
        assert!(error.status == Status::TooLarge && error.to_string().contains("`app/`"), "{error:?}");
    }
    wait_until(LONG, "the watch ends", || !mirror.is_connected());
    Ok(())
}

#[test]
fn a_mirror_at_a_wrong_address_fails_and_a_dropped_one_lets_the_thread_end() -> Result<(), Error> {
    let mut cluster = Cluster::prepare("async-mirror-end", 1, Setup::default());
    let impatient = connect_with(&cluster, &cluster.endpoints(), Duration::from_millis(300)).0;
    let error = wait(impatient.mirror("app/")).expect_err("there is no node");
    assert!(error.is_retryable() && error.to_string().contains(&cluster.endpoints()), "{error:?}");
    cluster.start_node(0);
    let (kv, connections) = connect_with(&cluster, &cluster.endpoints(), LONG);
    let mut mirror = wait(kv.mirror("app/"))?;
    drop(kv);
    wait(connect(&cluster).put("app/a", ""))?;
    wait(mirror.changed())?;
    drop(mirror);
    wait_until(LONG, "the thread ends", || Arc::strong_count(&connections) == 1);
    Ok(())
}
