//! One connection's requests, with the test in the replica's place.

mod access;

use protocol::command::Command;
use protocol::reply::{Effect, Reason, Reply, ReplyBody};
use protocol::request::{Scan, ViewId};
use protocol::{split, Index};

use super::*;
use crate::kv::Store;
use crate::replica::{Completion, WriteResult};
use crate::time::Span;

const CREDITS: u32 = 8;
const ID: ConnectionId = ConnectionId { slot: 1, generation: 1 };

/// Three keys, a table, and one connection.
struct Rig {
    store: Store,
    reader: Reader,
    table: RequestTable,
    owed: Owed,
    out: Vec<u8>,
    batch: Vec<Request>,
}

impl Rig {
    fn new() -> Rig {
        let mut store = Store::new();
        for (revision, key) in (1..).zip([b"a", b"b", b"c"]) {
            store.apply(Index(revision), &Command::Put { key, value: b"old" });
        }
        store.publish(Index(3));
        let sizes = SizeLimits { key_bytes_max: 100, value_bytes_max: 100 };
        let table = RequestTable::new(0, Arc::new(Published::new(Time(0))), CREDITS, sizes);
        let reader = store.reader();
        Rig { store, reader, table, owed: Owed::default(), out: Vec::new(), batch: Vec::new() }
    }

    fn ask(&mut self, request: u64, deadline_ms: u32, asked: Wire<'_>) {
        let mut bytes = Vec::new();
        asked.encode(
            &RequestHeader { request: RequestId(request), deadline_ms, ..RequestHeader::default() },
            &mut bytes,
        );
        let (frame, _) = split(&bytes, 1 << 20).expect("a frame").expect("all of it");
        let Rig { reader, table, owed, out, batch, .. } = self;
        assert!(table.may_take(&bytes));
        assert_eq!(table.take(Time(0), &frame, &mut Connection { id: ID, owed, out }, reader, batch), Taken::Done);
    }

    /// Ends the turn and returns the token of its permission.
    fn end_turn(&mut self) -> u64 {
        assert_eq!(self.table.end_turn(&mut self.batch), None);
        match self.batch.pop() {
            Some(Request::Read { token, .. }) => token,
            other => panic!("a permission is asked for, not {other:?}"),
        }
    }

    fn complete(&mut self, completion: Completion, has_room: bool) {
        let mut due = Vec::new();
        self.table.complete(completion, &mut due);
        self.answer(due, has_room);
    }

    fn answer(&mut self, due: Vec<Answer>, has_room: bool) {
        let Rig { reader, table, owed, out, batch, .. } = self;
        let pinned = reader.pin();
        for answer in due {
            assert_eq!(answer.connection(), ID);
            let end = table.answer(answer, &mut Connection { id: ID, owed, out }, has_room, &pinned, batch);
            assert_eq!(end, None);
        }
    }

    /// Calls `check` with the only reply that was written.
    fn reply(&mut self, check: impl FnOnce(&Reply<'_>)) {
        let bytes = std::mem::take(&mut self.out);
        let (frame, length) = split(&bytes, 1 << 20).expect("a frame").expect("a reply was written");
        assert_eq!(length, bytes.len(), "one reply");
        check(&Reply::decode(&frame).expect("a reply"));
    }
}

fn scan(view: Option<ViewId>, from: &[u8]) -> Wire<'_> {
    Wire::Scan(Scan { view, from, to: b"", limit: 2, keys_only: false, count_only: false })
}

#[test]
fn c18_the_lease_is_checked_by_a_clock_that_is_read_after_the_request() {
    let (mut rig, mut due) = (Rig::new(), Vec::new());
    rig.table.published.read_lease.set(Some(Time(10)));
    rig.ask(1, 0, Wire::Get { key: b"a" });
    assert_eq!(rig.table.permit_by_lease(|| Time(10), &mut due), Some(Permitted::ByRound(1)));
    assert!(due.is_empty() && rig.table.published.read_lease.take_wanted());
    rig.end_turn();
    assert_eq!(rig.table.permit_by_lease(|| Time(10), &mut due), None);
    assert!(!rig.table.published.read_lease.take_wanted(), "a turn without reads renews nothing");
}

#[cfg(debug_assertions)]
#[test]
fn sabotage_of_the_leases_clock_is_noticed() {
    use crate::sabotage::{must_fail, Bug};
    must_fail(c18_the_lease_is_checked_by_a_clock_that_is_read_after_the_request, Bug::LeaseByEarlyClock);
}

#[test]
fn c14_reads_under_the_lease_ask_nobody_and_overtake_none() {
    let (mut rig, mut due) = (Rig::new(), Vec::new());
    rig.ask(1, 0, Wire::Get { key: b"a" });
    let token = rig.end_turn();
    rig.table.published.read_lease.set(Some(Time(10)));
    rig.ask(2, 0, Wire::Get { key: b"b" });
    assert_eq!(rig.table.permit_by_lease(|| Time(9), &mut due), Some(Permitted::ByLease(1)));
    assert_eq!(due.iter().filter_map(Answer::key).collect::<Vec<_>>(), [b"a", b"b"]);
    rig.answer(due, true);
    rig.table.end_turn(&mut rig.batch);
    assert!(rig.batch.is_empty() && !std::mem::take(&mut rig.out).is_empty());
    rig.complete(Completion::Read { token, result: Ok(Index(3)) }, true);
    assert!(rig.out.is_empty(), "each is answered once");
    assert_eq!((rig.table.credits(), rig.owed.replies()), (CREDITS, 0));
}

#[test]
fn c18_a_scan_looks_at_nothing_before_its_permission_and_opens_its_view_after_it() {
    let mut rig = Rig::new();
    rig.ask(7, 0, scan(None, b"a"));
    assert!(rig.batch.is_empty() && rig.out.is_empty());
    let token = rig.end_turn();
    // What is written before the permission is given is seen.
    rig.store.apply(Index(4), &Command::Update { key: b"a", value: b"new" });
    rig.store.publish(Index(4));
    rig.complete(Completion::Read { token, result: Ok(Index(4)) }, true);
    let Some(Request::OpenView { token, .. }) = rig.batch.pop() else { panic!("the range needs a view") };
    let view = rig.store.open_view(1).expect("the first view");
    rig.complete(Completion::View { token, result: Ok(view) }, true);
    assert!(matches!(rig.batch.pop(), Some(Request::TouchView { .. })));
    rig.reply(|reply| {
        let ReplyBody::Page(page) = &reply.body else { panic!("{reply:?}") };
        assert_eq!((page.view, page.resume, reply.header.revision), (Some(view), &b"c"[..], Index(4)));
        assert_eq!(page.items[0].versioned.value, b"new");
    });
    assert_eq!((rig.table.credits(), rig.owed.replies()), (CREDITS, 0));
    rig.ask(8, 0, scan(Some(view), b"c"));
    assert!(matches!(rig.batch.pop(), Some(Request::CloseView { .. })), "the last page ends the view");
    rig.reply(|reply| assert_eq!(reply.header.request, RequestId(8)));
}

#[test]
fn c21_a_view_that_is_gone_before_its_first_page_is_opened_anew() {
    let mut rig = Rig::new();
    rig.ask(7, 0, scan(None, b"a"));
    let token = rig.end_turn();
    rig.complete(Completion::Read { token, result: Ok(Index(3)) }, true);
    let Some(Request::OpenView { token, .. }) = rig.batch.pop() else { panic!("the range needs a view") };
    let view = rig.store.open_view(1).expect("the first view");
    assert!(rig.store.close_view(view));
    rig.complete(Completion::View { token, result: Ok(view) }, true);
    assert!(rig.out.is_empty(), "the client did nothing wrong");
    let Some(Request::OpenView { token, .. }) = rig.batch.pop() else { panic!("another view is asked for") };
    let view = rig.store.open_view(1).expect("the second view");
    rig.complete(Completion::View { token, result: Ok(view) }, true);
    rig.reply(|reply| assert!(matches!(&reply.body, ReplyBody::Page(page) if page.view == Some(view))));
    assert_eq!((rig.table.credits(), rig.owed.replies()), (CREDITS, 0));
}

#[test]
fn a_range_that_fits_one_page_needs_no_view() {
    let mut rig = Rig::new();
    rig.ask(7, 0, scan(None, b"b"));
    let token = rig.end_turn();
    rig.complete(Completion::Read { token, result: Ok(Index(3)) }, true);
    assert!(rig.batch.is_empty());
    rig.reply(|reply| assert!(matches!(&reply.body, ReplyBody::Page(page) if page.view.is_none() && page.count == 2)));
}

#[test]
fn c26_each_read_is_refused_at_its_own_deadline_and_gives_its_credit_back_once() {
    let mut rig = Rig::new();
    rig.ask(1, 10, Wire::Get { key: b"a" });
    rig.ask(2, 20, Wire::Get { key: b"a" });
    let token = rig.end_turn();
    assert_eq!(rig.table.credits(), CREDITS - 2);
    let mut late = Vec::new();
    rig.table.expire(rig.table.next_deadline(), &mut late);
    rig.answer(late, true);
    rig.reply(|reply| assert_eq!((reply.header.request, reply.header.status), (RequestId(1), Status::NotExecuted)));
    assert_eq!(rig.table.next_deadline(), Time(0) + Span::millis(20));
    rig.complete(Completion::Read { token, result: Ok(Index(3)) }, true);
    rig.reply(|reply| assert_eq!((reply.header.request, reply.header.status), (RequestId(2), Status::Ok)));
    assert_eq!((rig.table.credits(), rig.owed.replies()), (CREDITS, 0));
}

#[test]
fn c26_the_credits_of_a_connection_that_is_closed_come_back() {
    let mut rig = Rig::new();
    (0..2).for_each(|request| rig.ask(request, 0, Wire::Get { key: b"a" }));
    let token = rig.end_turn();
    rig.complete(Completion::Read { token, result: Ok(Index(3)) }, false);
    assert!(rig.owed.has_postponed() && rig.out.is_empty());
    rig.ask(2, 0, scan(None, b"a"));
    let token = rig.end_turn();
    assert_eq!(rig.table.credits(), CREDITS - 3);
    rig.table.closed(ID, &rig.owed, &mut rig.batch);
    assert_eq!(rig.table.credits(), CREDITS - 1);
    let mut due = Vec::new();
    rig.table.complete(Completion::Read { token, result: Ok(Index(3)) }, &mut due);
    due.into_iter().for_each(|answer| rig.table.discard(answer, &mut rig.batch));
    assert_eq!(rig.table.credits(), CREDITS);
}

#[test]
fn postponed_reads_are_answered_when_there_is_room() {
    let mut rig = Rig::new();
    rig.ask(1, 0, Wire::Get { key: b"a" });
    let token = rig.end_turn();
    rig.complete(Completion::Read { token, result: Ok(Index(3)) }, false);
    let Rig { reader, table, owed, out, batch, .. } = &mut rig;
    table.answer_postponed(&mut Connection { id: ID, owed, out }, &reader.pin(), batch);
    rig.reply(|reply| assert_eq!(reply.header.status, Status::Ok));
    assert_eq!((rig.table.credits(), rig.owed.replies()), (CREDITS, 0));
}

#[test]
fn c23_a_write_of_unknown_end_is_answered_504_and_one_that_was_not_executed_503() {
    let mut rig = Rig::new();
    let unknown = WriteResult::Unknown { reason: Reason::Deadline };
    let not_executed = WriteResult::NotExecuted { reason: Reason::Deadline, leader: None };
    let ends = [(unknown, Status::Unknown, Effect::Unknown), (not_executed, Status::NotExecuted, Effect::None)];
    for (result, status, effect) in ends {
        rig.ask(1, 0, Wire::Write(Command::Update { key: b"a", value: b"v" }));
        let Some(Request::Propose { reply_to, .. }) = rig.batch.pop() else { panic!("a write is proposed") };
        rig.complete(Completion::Write { reply_to, result, credit: true }, false);
        rig.reply(|reply| assert_eq!((reply.header.status, reply.header.effect), (status, effect)));
    }
}
