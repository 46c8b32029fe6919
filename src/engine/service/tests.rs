//! Tests of one connection's requests. Each test acts as both the front end and the replica.

mod access;

use kv::{Reader, Store};
use protocol::command::Command;
use protocol::reply::Reason;
use protocol::request::{ReadMode, Scan, ViewId};
use protocol::{Entry, Index, Sequence, SessionId};

use super::*;
use crate::replica::{Completion, WriteResult};

const CREDITS: u32 = 8;
const ID: ConnectionId = ConnectionId { slot: 1, generation: 1 };

/// A store with the keys `a`, `b` and `c`, a service and one connection.
struct Rig {
    store: Store,
    reader: Reader,
    service: Service,
    connection: Connection,
    responses: Vec<(u64, Seen)>,
}

/// An owned summary of a response.
#[derive(Debug, PartialEq, Eq)]
enum Seen {
    Value(Vec<u8>),
    Page { view: Option<ViewId>, values: Vec<Vec<u8>>, resume: Vec<u8>, revision: u64 },
    TimesLeft(Vec<u64>),
    Events,
    Refused(Reason),
}

impl Rig {
    fn new() -> Rig {
        let mut store = Store::new();
        for (revision, key) in (1..).zip([b"a", b"b", b"c"]) {
            store.apply(Index(revision), &Command::Put { key, value: b"old" });
        }
        store.publish(Index(3));
        let service = Service::new(0, Arc::new(Published::new(Time(0))), CREDITS, &Budgets::UNLIMITED);
        Rig {
            reader: store.reader(),
            store,
            service,
            connection: Connection::new(ID, Caller::default()),
            responses: Vec::new(),
        }
    }

    /// Starts a linearizable read whose deadline is `tag` times 10 ms.
    fn read(&mut self, tag: u64, query: Query<'_>) {
        let call = Call::new(RequestId(tag), Time(0) + Span::millis(10 * tag));
        match self.service.read(&mut self.connection, call, query, ReadMode::Linearizable) {
            Ok(answer) => self.service.due.extend(answer),
            Err(refusal) => self.responses.push((tag, Seen::Refused(refusal.reason()))),
        }
    }

    fn submit(&mut self, command: Command<'_>) -> ReplyTo {
        let Some(Request::Propose { reply_to, .. }) = self.submit_by(Route::Redirect, command) else {
            panic!("a write is proposed")
        };
        reply_to
    }

    fn submit_by(&mut self, route: Route, command: Command<'_>) -> Option<Request> {
        let mut body = Vec::new();
        command.encode(&mut body);
        let write = Write {
            body: &body,
            checksum: Entry::checksum(&body),
            session: SessionId(0),
            sequence: Sequence(0),
            route,
        };
        let call = Call::new(RequestId(1), Time(1));
        self.service.submit(&mut self.connection, call, &command, write, &mut self.reader).expect("a valid write");
        self.last_request()
    }

    fn last_request(&mut self) -> Option<Request> {
        self.service.batch.requests.pop()
    }

    /// Ends the iteration, and returns the token of its read permit.
    fn end_turn(&mut self) -> u64 {
        self.service.end_turn();
        let Some(Request::Read { token, .. }) = self.last_request() else { panic!("a permit is requested") };
        token
    }

    fn permit(&mut self, token: u64, has_capacity: bool) {
        self.service.complete(Completion::Read { token, result: Ok(Index(3)) });
        self.answer(has_capacity);
    }

    /// Starts a read, and grants its permit.
    fn permitted(&mut self, tag: u64, query: Query<'_>) {
        self.read(tag, query);
        let token = self.end_turn();
        self.permit(token, true);
    }

    /// Opens the view that was requested. `meanwhile` runs before the service learns of it.
    fn open_view(&mut self, meanwhile: impl FnOnce(&mut Store, ViewId)) -> ViewId {
        let Some(Request::OpenView { token, .. }) = self.last_request() else { panic!("the range needs a view") };
        let view = self.store.open_view(1).expect("a view");
        meanwhile(&mut self.store, view);
        self.service.complete(Completion::View { token, result: Ok(view) });
        self.answer(true);
        view
    }

    fn answer(&mut self, has_capacity: bool) {
        for answer in std::mem::take(&mut self.service.due) {
            self.service.answer(
                answer,
                &mut self.connection,
                has_capacity,
                &self.reader.pin(),
                &mut |tag, response| {
                    self.responses.push((tag.0, summary(response)));
                },
            );
        }
    }

    /// Takes the responses so far, and checks that exactly `in_flight` requests have none. Each of those
    /// holds a credit, unless it is postponed.
    fn responses(&mut self, in_flight: u32) -> Vec<(u64, Seen)> {
        let credits = CREDITS - in_flight + self.connection.postponed.len() as u32;
        assert_eq!((self.service.credits(), self.connection.in_flight()), (credits, in_flight));
        std::mem::take(&mut self.responses)
    }
}

fn summary(response: Response<'_>) -> Seen {
    match response {
        Response::Value { found: Some(found), .. } => Seen::Value(found.value.to_vec()),
        Response::Page { expiries, .. } if !expiries.is_empty() => {
            Seen::TimesLeft(expiries.iter().map(|(_, expiry)| expiry.left_ms).collect())
        }
        Response::Page { page, revision, .. } => {
            let values = page.items.iter().map(|item| item.versioned.value.to_vec()).collect();
            Seen::Page { view: page.view, values, resume: page.resume.to_vec(), revision: revision.0 }
        }
        Response::Events(_) => Seen::Events,
        Response::Refused(refusal) => Seen::Refused(refusal.reason()),
        other => panic!("unexpected: {other:?}"),
    }
}

fn old() -> Seen {
    Seen::Value(b"old".to_vec())
}

fn page(view: Option<ViewId>, values: &[&str], resume: &str, revision: u64) -> Seen {
    Seen::Page {
        view,
        values: values.iter().map(|value| value.bytes().collect()).collect(),
        resume: resume.into(),
        revision,
    }
}

fn scan(view: Option<ViewId>, from: &[u8]) -> Query<'_> {
    Query::Scan {
        scan: Scan { view, from, to: b"", limit: 2, keys_only: false, count_only: false },
        with_expiry: false,
        revision: None,
        ends_at_limit: false,
    }
}

#[test]
fn the_first_answer_of_each_kind_is_sampled_and_a_refusal_is_no_fast_request() {
    let mut rig = Rig::new();
    let [refused, first, second] = [1, 2, 3].map(|time| {
        rig.service.set_time(Time(time));
        let reply_to = rig.submit(Command::Put { key: b"a", value: b"new" });
        rig.read(time, Query::Get(b"a"));
        (reply_to, rig.end_turn())
    });
    let mut answer = |(reply_to, token), write, read| {
        rig.service.complete(Completion::Write { reply_to, result: write, credit: true });
        rig.service.complete(Completion::Read { token, result: read });
        for answer in std::mem::take(&mut rig.service.due) {
            rig.service.answer(answer, &mut rig.connection, true, &rig.reader.pin(), &mut |_, _| {});
        }
    };
    answer(refused, WriteResult::NotExecuted { reason: Reason::NoLeader, leader: None }, Err((Reason::NoLeader, None)));
    answer(first, WriteResult::Unknown { reason: Reason::Deadline }, Ok(Index(3)));
    answer(second, WriteResult::Unknown { reason: Reason::Deadline }, Ok(Index(3)));
    assert_eq!(rig.service.take_latencies(|| Time(10)), [Some(Span(8)); 2]);
    assert_eq!(rig.service.take_latencies(|| unreachable!("no clock is read without a sample")), [None; 2]);
}

#[test]
fn the_read_lease_is_checked_by_a_clock_that_is_read_after_the_request_c18() {
    let mut rig = Rig::new();
    rig.service.published.read_lease.set(Some(Time(10)));
    rig.read(1, Query::Get(b"a"));
    assert_eq!(
        rig.service.permit_by_lease(|| Time(10)),
        Some(Permitted::ByRound(1)),
        "C-18: the read lease has expired"
    );
    assert!(rig.service.due.is_empty() && rig.service.published.read_lease.take_wanted());
    rig.end_turn();
    assert_eq!(rig.service.permit_by_lease(|| Time(10)), None);
    assert!(!rig.service.published.read_lease.take_wanted(), "an iteration without reads renews nothing");
}

#[test]
fn reads_under_the_read_lease_need_no_round_and_keep_their_order_c14() {
    let mut rig = Rig::new();
    rig.read(1, Query::Get(b"a"));
    let token = rig.end_turn();
    rig.service.published.read_lease.set(Some(Time(10)));
    rig.read(2, Query::Get(b"b"));
    assert_eq!(rig.service.permit_by_lease(|| Time(9)), Some(Permitted::ByLease(1)));
    rig.answer(true);
    rig.service.end_turn();
    assert!(rig.last_request().is_none());
    rig.permit(token, true);
    assert_eq!(rig.responses(0), [(1, old()), (2, old())]);
}

#[test]
fn a_scan_reads_nothing_before_its_permit_and_opens_its_view_after_it_c18() {
    let mut rig = Rig::new();
    rig.read(7, scan(None, b"a"));
    rig.answer(true);
    assert!(rig.last_request().is_none() && rig.responses(1).is_empty());
    let token = rig.end_turn();
    rig.store.apply(Index(4), &Command::Update { key: b"a", value: b"new" });
    rig.store.publish(Index(4));
    rig.permit(token, true);
    let view = rig.open_view(|_, _| {});
    assert!(matches!(rig.last_request(), Some(Request::TouchView { .. })));
    assert_eq!(rig.responses(0), [(7, page(Some(view), &["new", "old"], "c", 4))]);
    rig.read(8, scan(Some(view), b"c"));
    rig.answer(true);
    assert!(matches!(rig.last_request(), Some(Request::CloseView { .. })), "the last page closes the view");
    assert_eq!(rig.responses(0), [(8, page(None, &["old"], "", 4))]);
}

#[test]
fn a_view_that_is_gone_before_its_first_page_is_opened_again_c21() {
    let mut rig = Rig::new();
    rig.permitted(7, scan(None, b"a"));
    rig.open_view(|store, view| assert!(store.close_view(view)));
    assert_eq!(rig.responses(1), []);
    let view = rig.open_view(|_, _| {});
    assert_eq!(rig.responses(0), [(7, page(Some(view), &["old", "old"], "c", 3))]);
}

#[test]
fn a_range_that_fits_one_page_needs_no_view() {
    let mut rig = Rig::new();
    rig.permitted(7, scan(None, b"b"));
    assert!(rig.last_request().is_none());
    assert_eq!(rig.responses(0), [(7, page(None, &["old", "old"], "", 3))]);
}

#[test]
fn each_read_is_refused_at_its_own_deadline_and_returns_its_credit_once_c26() {
    let mut rig = Rig::new();
    (1..=2).for_each(|tag| rig.read(tag, Query::Get(b"a")));
    let token = rig.end_turn();
    rig.service.set_time(rig.service.next_deadline());
    rig.service.expire();
    rig.answer(true);
    assert_eq!(rig.responses(1), [(1, Seen::Refused(Reason::NoLeader))]);
    assert_eq!(rig.service.next_deadline(), Time(0) + Span::millis(20));
    rig.permit(token, true);
    assert_eq!(rig.responses(0), [(2, old())]);
}

/// The node withdraws a cancelled lock call on a connection of its own, which releases nothing.
#[test]
fn a_write_that_waits_leaves_no_charge_for_another_connection_c26() {
    let mut rig = Rig::new();
    let mut waiting = Connection::new(ConnectionId { slot: 2, generation: 1 }, Caller::default());
    rig.service.admits_write(&mut waiting, 100_000);
    rig.submit(Command::Remove { key: b"a" });
    let write = &rig.connection.writes[0];
    assert_eq!(write.weight, window::Weight::default());
}

#[test]
fn the_credits_of_a_closed_connection_come_back_c26() {
    let mut rig = Rig::new();
    (1..=2).for_each(|tag| rig.read(tag, Query::Get(b"a")));
    let token = rig.end_turn();
    rig.permit(token, false);
    rig.read(3, scan(None, b"a"));
    let token = rig.end_turn();
    assert_eq!(rig.responses(3), []);
    rig.service.close(&mut rig.connection);
    assert_eq!(rig.service.credits(), CREDITS - 1);
    rig.service.complete(Completion::Read { token, result: Ok(Index(3)) });
    std::mem::take(&mut rig.service.due).into_iter().for_each(|answer| rig.service.discard(answer));
    assert_eq!(rig.service.credits(), CREDITS);
}

#[test]
fn a_postponed_read_is_answered_when_its_connection_has_capacity() {
    let mut rig = Rig::new();
    rig.read(1, Query::Get(b"a"));
    let token = rig.end_turn();
    rig.permit(token, false);
    assert_eq!(rig.responses(1), []);
    let postponed = rig.service.next_postponed(&mut rig.connection);
    rig.service.due.extend(postponed);
    rig.answer(true);
    assert_eq!(rig.responses(0), [(1, old())]);
}

#[test]
fn a_scan_counts_ttls_from_when_it_is_answered_c366() {
    use protocol::command::Operation;
    use protocol::transaction::{Step, TransactionBuilder, Ttl};

    let mut rig = Rig::new();
    let mut builder = TransactionBuilder::default();
    assert!(builder.then(Step::change(Operation::Put { key: b"t", value: b"v" }).with_ttl(Ttl::For(1_000))));
    rig.store.apply(Index(4), &Command::Transaction(builder.transaction()));
    rig.store.publish(Index(4));
    let scan = Scan { view: None, from: b"t", to: b"", limit: 0, keys_only: false, count_only: false };
    rig.read(100, Query::Scan { scan, with_expiry: true, revision: None, ends_at_limit: false });
    let token = rig.end_turn();
    rig.service.set_time(Time(0) + Span::millis(400));
    rig.permit(token, true);
    assert_eq!(rig.responses(0), [(100, Seen::TimesLeft(vec![600]))]);
}
