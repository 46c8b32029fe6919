//! Writes that outlast an outage, and the settling of those that do not.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use client::{AsyncClient, ConnectionState, Effect, Error, Fate, Index, More, Number, Reason, Status};
use protocol::command::Command;
use protocol::reply::{Reply, ReplyBody, ReplyHeader};
use protocol::request::{Incoming, Request};

use super::{all, connect, connect_with, count, started, wait, within};
use crate::harness::{Cluster, LONG, Proxy, raw, wait_until};

const SHORT: Duration = Duration::from_millis(300);

/// A proxy that records the numbers of the writes, and loses their replies or refuses them while it is told to.
struct Outage {
    _proxy: Proxy,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    loses_replies: AtomicBool,
    refusal: Mutex<Option<Reason>>,
    attempts: Mutex<Vec<Number>>,
    closings: AtomicUsize,
}

impl Outage {
    fn start(cluster: &Cluster, timeout: Duration) -> (Self, AsyncClient) {
        let shared = Arc::new(Shared::default());
        let own = Arc::clone(&shared);
        let node = cluster.endpoints();
        let proxy = Proxy::hiding(&cluster.endpoints(), move |incoming, client| own.passes(&node, incoming, client));
        let kv = connect_with(cluster, &proxy.address, timeout).0;
        wait(kv.until_settled().update("session", "")).expect("an answer");
        shared.attempts.lock().expect("no panic").clear();
        (Self { _proxy: proxy, shared }, kv)
    }

    fn lose_replies(&self, loses: bool) {
        self.shared.loses_replies.store(loses, Ordering::Relaxed);
    }

    fn refuse(&self, reason: Option<Reason>) {
        *self.shared.refusal.lock().expect("no panic") = reason;
    }

    fn attempts(&self) -> Vec<Number> {
        self.shared.attempts.lock().expect("no panic").clone()
    }

    /// Polls a call until it has made this many further attempts.
    fn attempted<F: std::future::Future + Unpin>(&self, call: &mut F, attempts: usize) {
        let enough = self.attempts().len() + attempts;
        wait_until(LONG, "the call is repeated", || {
            assert!(within(Duration::from_millis(20), &mut *call).is_none(), "the call goes on");
            self.attempts().len() >= enough
        });
    }
}

impl Shared {
    fn passes(&self, node: &str, incoming: &Incoming<'_>, client: &mut TcpStream) -> bool {
        let Incoming { header, request, .. } = incoming;
        self.closings.fetch_add(usize::from(*request == Request::Write(Command::CloseSession)), Ordering::Relaxed);
        if header.sequence.0 == 0 {
            return true;
        }
        let refusal = *self.refusal.lock().expect("no panic");
        let loses_reply = self.loses_replies.load(Ordering::Relaxed);
        let mut frame = Vec::new();
        if let Some(reason) = refusal {
            let status = Status::NotExecuted;
            let header =
                ReplyHeader { request: header.request, status, reason, effect: Effect::None, revision: Index(0) };
            Reply { header, leader: None, body: ReplyBody::Empty, trailer: &[] }.encode(&mut frame);
            let _ = client.write_all(&frame);
        } else if loses_reply {
            request.encode(header, &mut frame);
            let mut aside = raw::greeted(node);
            aside.write_all(&frame).expect("the node reads");
            raw::read_frame(&mut aside).expect("the node answers");
        }
        self.attempts.lock().expect("no panic").push(Number {
            cluster: protocol::ClusterId(0),
            session: header.session,
            sequence: header.sequence,
        });
        refusal.is_none() && !loses_reply
    }
}

/// Makes more writes than a session keeps results.
fn fill_a_window(kv: &AsyncClient) {
    let kv = kv.until_settled();
    assert!(wait(all((0..300).map(|_| kv.update("other", "")))).iter().all(Result::is_ok));
}

#[test]
fn a_write_goes_on_under_its_number_and_returns_its_own_result_c362() -> Result<(), Error> {
    let cluster = Cluster::start("async-persist", 1);
    let (outage, kv) = Outage::start(&cluster, SHORT);
    let lasting = kv.until_settled();
    let queue = lasting.queue("work");
    let mut runs = 0;
    outage.lose_replies(true);
    let mut increment = started(lasting.increment("sum", 5));
    let mut push = started(queue.push("job"));
    let mut modify = started(lasting.modify(["count"], |keys| {
        runs += 1;
        keys.update("count", "1");
        Ok::<_, Error>("done")
    }));
    outage.attempted(&mut increment, 2);
    outage.attempted(&mut push, 2);
    outage.attempted(&mut modify, 2);
    // A refusal says nothing about the earlier attempts.
    outage.refuse(Some(Reason::Frozen));
    outage.attempted(&mut increment, 2);
    outage.refuse(None);
    outage.lose_replies(false);
    assert_eq!(BTreeSet::from_iter(outage.attempts()).len(), 3);
    fill_a_window(&kv);
    let (sum, written) = wait(increment)?;
    assert!(sum == 5 && written.created);
    let job = wait(push)?;
    assert_eq!(wait(modify)?, "done");
    wait_until(LONG, "the settled session is closed", || outage.shared.closings.load(Ordering::Relaxed) > 0);
    let jobs = wait(connect(&cluster).scan_prefix("work/"))?;
    assert_eq!((runs, jobs.len(), &jobs[0].key), (1, 1, &job));
    Ok(())
}

#[test]
fn a_write_whose_session_has_ended_is_unknown_and_never_sent_anew_c362() -> Result<(), Error> {
    let cluster = Cluster::start("async-persist-expired", 1);
    let (outage, kv) = Outage::start(&cluster, SHORT);
    let kv = kv.until_settled();
    outage.lose_replies(true);
    let mut write = started(kv.increment("sum", 1));
    outage.attempted(&mut write, 2);
    outage.refuse(Some(Reason::SessionExpired));
    let error = wait(write).expect_err("the session has ended");
    assert_eq!((error.effect, error.reason), (Effect::Unknown, Reason::SessionExpired));
    assert!(outage.attempts().into_iter().all(|sent| is_number_of(sent, &error)));
    assert_eq!(wait(connect(&cluster).get_json("sum"))?, Some(1));
    Ok(())
}

#[test]
fn an_uncertain_write_that_the_cluster_will_always_refuse_ends_with_that_refusal_c362() -> Result<(), Error> {
    let cluster = Cluster::start("async-persist-refused", 1);
    let (outage, kv) = Outage::start(&cluster, SHORT);
    let kv = kv.until_settled();
    wait(kv.update("text", "no number"))?;
    let long_key = vec![b'k'; 100_000];
    for key in [&long_key[..], b"text"] {
        let plain = wait(kv.increment(key, 1)).expect_err("it is refused");
        outage.lose_replies(true);
        let mut write = started(kv.increment(key, 1));
        outage.attempted(&mut write, 1);
        outage.lose_replies(false);
        let error = wait(write).expect_err("it is refused");
        assert_eq!((error.effect, error.reason, error.is_retryable()), (Effect::None, plain.reason, false));
    }

    // A full cluster refuses the repetition of a write that it has executed, which must still get its result.
    outage.lose_replies(true);
    let mut write = started(kv.increment("sum", 1));
    outage.attempted(&mut write, 1);
    outage.refuse(Some(Reason::NoSpace));
    outage.attempted(&mut write, 3);
    outage.lose_replies(false);
    outage.refuse(None);
    assert_eq!(wait(write)?.0, 1);
    Ok(())
}

#[test]
fn a_scan_starts_over_until_it_has_all_its_pages() -> Result<(), Error> {
    let cluster = Cluster::start("async-persist-scan", 1);
    let direct = connect(&cluster);
    let value = vec![0; 400_000];
    (0..8).try_for_each(|key| wait(direct.update(format!("large/{key}"), &value)).map(drop))?;
    let pages = AtomicUsize::new(0);
    let proxy = Proxy::hiding(&cluster.endpoints(), move |incoming, _| {
        // The second page of the first three scans is lost.
        let is_page = matches!(incoming.request, Request::Scan(_) | Request::ScanToLimit { .. });
        !(is_page && matches!(pages.fetch_add(1, Ordering::Relaxed), 1 | 3 | 5))
    });
    let kv = connect_with(&cluster, &proxy.address, SHORT).0.until_settled();
    assert_eq!(wait(kv.scan_prefix("large/"))?.len(), 8);
    Ok(())
}

#[test]
fn dropping_a_write_or_closing_its_client_ends_its_attempts_c362() -> Result<(), Error> {
    let cluster = Cluster::start("async-persist-ends", 1);
    let (outage, kv) = Outage::start(&cluster, SHORT);
    let kv = kv.until_settled();
    outage.lose_replies(true);
    let mut dropped = started(kv.increment("dropped", 1));
    outage.attempted(&mut dropped, 2);
    drop(dropped);
    let first = outage.attempts()[0];
    let mut closed = started(kv.increment("closed", 1));
    outage.attempted(&mut closed, 2);
    let before = outage.attempts().len();
    outage.attempted(&mut closed, 2);
    assert!(!outage.attempts()[before..].contains(&first));
    let _ = wait(kv.clone().close());
    let error = wait(closed).expect_err("the client is closed");
    assert!(error.effect == Effect::Unknown && matches!(error.more, More::Number(_)), "{error:?}");
    Ok(())
}

#[test]
fn a_write_is_settled_after_any_number_of_earlier_refusals_and_later_writes_c361() -> Result<(), Error> {
    let cluster = Cluster::start("async-settle-busy", 1);
    let (outage, kv) = Outage::start(&cluster, LONG);
    outage.refuse(Some(Reason::NoSpace));
    while outage.attempts().len() < 300 {
        wait(kv.update("refused", "")).expect_err("there is no space");
    }
    wait_until(LONG, "the spent session is closed", || outage.shared.closings.load(Ordering::Relaxed) == 1);
    outage.refuse(None);
    outage.lose_replies(true);
    let before = outage.attempts().len();
    let write = started(kv.increment("sum", 1));
    wait_until(LONG, "the write is executed", || outage.attempts().len() > before);
    outage.refuse(Some(Reason::NoSpace));
    let error = wait(write).expect_err("the reply is lost, and the retry is refused");
    outage.refuse(None);
    outage.lose_replies(false);
    fill_a_window(&kv);
    assert!(wait(kv.settle(error))? && count(&kv, "sum") == 1);
    assert_eq!(outage.shared.closings.load(Ordering::Relaxed), 1, "a session with an unknown outcome stays open");
    Ok(())
}

#[test]
fn a_frozen_cluster_makes_no_retry_spin_and_is_no_outage() -> Result<(), Error> {
    let cluster = Cluster::start("async-frozen", 1);
    let (outage, kv) = Outage::start(&cluster, LONG);
    outage.refuse(Some(Reason::Frozen));
    let began = Instant::now();
    for _ in 0..3 {
        let error = wait(kv.increment("sum", 1)).expect_err("it is frozen");
        assert!(!wait(kv.settle(error))?);
        assert_eq!(kv.connection_state(), ConnectionState::Connected);
    }
    let lasting = kv.until_settled();
    let mut write = started(lasting.increment("sum", 1));
    outage.attempted(&mut write, 3);
    assert!(began.elapsed() >= Duration::from_millis(600), "three pauses of 0.1 s, and then 0.1 s and 0.2 s");
    outage.refuse(None);
    assert_eq!(wait(write)?.0, 1);
    Ok(())
}

#[test]
fn calls_and_queries_leave_a_silent_node_c360() -> Result<(), Error> {
    let cluster = Cluster::start("async-silent-node", 1);
    let silent = Proxy::start(&cluster.endpoints(), |_, _| false);
    let endpoints = format!("{},{}", silent.address, cluster.endpoints());
    let hasty = connect_with(&cluster, &endpoints, SHORT).0;
    wait_until(LONG, "a call reaches the other node", || wait(hasty.update("key", "")).is_ok());
    let mut blocking = client::Client::new(client::Settings {
        timeout: SHORT,
        ..client::Settings::new(endpoints.split(',').map(str::to_owned).collect())
    })
    .expect("a client");
    wait_until(LONG, "a blocking call reaches the other node", || blocking.get(b"key").is_ok());
    let number = Number {
        cluster: protocol::ClusterId(0),
        session: client::SessionId(1 << 40),
        sequence: protocol::Sequence(1),
    };
    assert_eq!(wait(connect_with(&cluster, &endpoints, LONG).0.outcome(number))?, Fate::SessionExpired);
    Ok(())
}

/// Whether the error names the write that was sent under this number. A request does not name its cluster.
fn is_number_of(sent: Number, error: &Error) -> bool {
    matches!(error.more, More::Number(number) if number == Number { cluster: number.cluster, ..sent })
}
