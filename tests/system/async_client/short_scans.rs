//! Scans whose limit ends them.

use std::io::Write as _;
use std::time::Duration;

use client::{Error, Status};
use protocol::reply::{Reply, ReplyBody};
use protocol::request::{Request, Scan};

use super::{all, connect, wait};
use crate::harness::{Cluster, LONG, raw, wait_until};

#[test]
fn a_scan_that_ends_at_its_limit_needs_no_view_c305() -> Result<(), Error> {
    let cluster = Cluster::start("async-short-scan", 1);
    let kv = connect(&cluster);
    let value = vec![7; 20_000];
    let queue = kv.queue("work");
    assert!(wait(all((0..100).map(|key| kv.update(format!("file{key:02}"), &value)))).iter().all(Result::is_ok));
    assert!(wait(all((0..100).map(|_| queue.push("job")))).iter().all(Result::is_ok));
    assert_eq!(wait(kv.scan_prefix("file").limit(40))?.len(), 40, "a limit may lie beyond the first page");
    let mut streams = Vec::from_iter((0..kv::limits::VIEWS_MAX).map(|_| kv.scan_prefix("file").stream()));
    for stream in &mut streams {
        wait(stream.next()).expect("a key")?;
    }
    assert_eq!(wait(kv.scan_prefix("file").keys_only().limit(5))?.len(), 5);
    assert_eq!(cluster.succeed("ls").lines().count(), 101);
    let lease = wait(kv.lease(Duration::from_secs(3600)))?;
    assert!(wait(queue.try_claim(&lease))?.is_some());
    for stream in streams {
        assert_eq!(wait(stream.all())?.len(), 99, "the scans have not waited for an idle view to expire");
    }
    Ok(())
}

#[test]
fn only_a_request_that_says_so_ends_at_its_limit_c305() -> Result<(), Error> {
    let cluster = Cluster::start("async-limit-ends", 1);
    let _ = wait(connect(&cluster).transaction().put("a", "").put("b", "").put("c", "").put("d", ""))?;
    let mut stream = raw::greeted(&cluster.endpoints());
    let mut ask = |request: Request<'_>| {
        stream.write_all(&raw::encoded(1, &request)).expect("it is open");
        let bytes = raw::read_frame(&mut stream).expect("an answer");
        let reply = Reply::decode(&raw::parsed(&bytes)).expect("a reply");
        let ReplyBody::Page(page) = reply.body else { return Err(reply.header.status) };
        Ok((page.items.len(), page.view, page.resume.to_vec()))
    };
    let first = Scan { view: None, from: b"", to: b"", limit: 1, keys_only: false, count_only: false };
    let to_limit = |scan| Request::ScanToLimit { scan, with_expiry: false };
    assert_eq!(ask(to_limit(first)), Ok((1, None, Vec::new())));
    assert_eq!(ask(to_limit(Scan { limit: 0, ..first })), Ok((4, None, Vec::new())));
    let (_, view, resume) = ask(Request::Scan(first)).expect("a page");
    assert!(view.is_some() && resume == b"b");
    let second = Scan { view, from: b"b", ..first };
    assert_eq!(ask(to_limit(second)), Ok((1, None, Vec::new())));
    wait_until(LONG, "the view is released", || ask(Request::Scan(second)) == Err(Status::ViewExpired));
    Ok(())
}
