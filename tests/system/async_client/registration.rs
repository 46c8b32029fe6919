//! Keys that the client puts back.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use client::{AsyncClient, Error, Event, Expiry, Index, SessionId};
use protocol::reply::{Effect, Reason, Reply, ReplyBody, ReplyHeader, Status};
use protocol::request::Request;

use super::{connect, connect_with, count, started, wait, within};
use crate::harness::{Cluster, LONG, Proxy, Setup, wait_until};

const HOUR: Duration = Duration::from_secs(3600);
const MOMENT: Duration = Duration::from_millis(300);

fn owner(kv: &AsyncClient) -> Option<SessionId> {
    match wait(kv.expiry_of("web/1")).expect("an answer")?.ends {
        Expiry::With(lease) => Some(lease),
        other => panic!("the key has no lease: {other:?}"),
    }
}

#[test]
fn a_registration_outlasts_its_key_and_its_lease_and_ends_with_its_handle_c363() -> Result<(), Error> {
    let mut cluster = Cluster::prepare("async-register", 1, Setup::default());
    let kv = connect_with(&cluster, &cluster.endpoints(), Duration::from_secs(1)).0;
    let mut waiting = started(kv.register("web/1", "up", HOUR));
    assert!(within(MOMENT, &mut waiting).is_none());
    cluster.start_node(0);
    let registration = wait(waiting)?;
    let other = connect(&cluster);
    let first = owner(&other).expect("it is registered");
    wait(other.remove("web/1"))?;
    wait_until(LONG, "the key is put back", || owner(&other) == Some(first));
    cluster.client(LONG).close_lease(first)?;
    wait_until(LONG, "the key has a new lease", || owner(&other).is_some_and(|lease| lease != first));
    assert_eq!(wait(other.get("web/1"))?.map(|entry| entry.value), Some(b"up".to_vec()));
    drop(registration);
    wait_until(LONG, "the key is removed", || owner(&other).is_none());
    assert!(wait(kv.register("web/1", "up", Duration::from_millis(1))).is_err(), "no lease has this TTL");
    Ok(())
}

#[test]
fn a_registration_waits_for_the_key_of_another_holder_c363() -> Result<(), Error> {
    let cluster = Cluster::start("async-register-taken", 1);
    let [first, second, other] = [(); 3].map(|()| connect(&cluster));
    let value = || wait(other.get("web/1")).expect("an answer").map(|entry| entry.text().into_owned());
    let _first = wait(first.register("web/1", "first", HOUR))?;
    let mut waiting = started(second.register("web/1", "second", HOUR));
    assert!(within(MOMENT, &mut waiting).is_none() && value().as_deref() == Some("first"));
    wait(first.close())?;
    let _second = wait(waiting)?;
    assert_eq!(value().as_deref(), Some("second"));

    // The key passes to a rival, which the registration must not displace when it looks again.
    let rival = wait(other.lease(HOUR))?;
    wait(other.update("web/1", "rival").lease(&rival))?;
    let mut changes = wait(other.watch("web/1").from_now())?;
    assert!(within(MOMENT, changes.next()).is_none() && value().as_deref() == Some("rival"));
    wait(rival.close())?;
    wait_until(LONG, "the key is put back", || value().as_deref() == Some("second"));
    wait(second.close())?;
    assert_eq!(count(&other, "web/"), 0);
    Ok(())
}

#[test]
fn a_registration_keeps_its_key_and_its_lease_while_watches_are_refused_c363() -> Result<(), Error> {
    let cluster = Cluster::start("async-register-unwatched", 1);
    let refusals = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&refusals);
    let proxy = Proxy::start(&cluster.endpoints(), move |incoming, client| {
        if !matches!(incoming.request, Request::Watch(_)) {
            return true;
        }
        let header = ReplyHeader {
            request: incoming.header.request,
            status: Status::BadRequest,
            reason: Reason::Unsupported,
            effect: Effect::None,
            revision: Index(0),
        };
        let mut frame = Vec::new();
        Reply { header, leader: None, body: ReplyBody::Empty, trailer: &[] }.encode(&mut frame);
        let _ = client.write_all(&frame);
        counted.fetch_add(1, Ordering::Relaxed);
        false
    });
    let other = connect(&cluster);
    let mut changes = wait(other.watch("web/1").from_now())?;
    let _registration = wait(connect_with(&cluster, &proxy.address, LONG).0.register("web/1", "up", HOUR))?;
    wait_until(LONG, "several watches are refused", || refusals.load(Ordering::Relaxed) >= 4);
    let events = Vec::from_iter(std::iter::from_fn(|| within(MOMENT, changes.next())?).take(3));
    assert!(matches!(events[..], [Ok(Event::Written { .. }), Ok(Event::Complete(_))]), "{events:?}");

    let lease = owner(&other);
    wait(other.remove("web/1"))?;
    wait_until(LONG, "the key is put back", || owner(&other) == lease);
    Ok(())
}
