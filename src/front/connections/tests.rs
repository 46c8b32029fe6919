//! Tests of the connection loop, with native clients on in-memory sockets. Each test plays the part of the replica.

mod quiet;

use base::account::Share;
use base::metrics::Metrics;
use base::pool::Pool;
use engine::replica::{RecentChanges, WriteResult};
use kv::Store;
use kv::sessions::Origin;
use protocol::command::{Command, Operation};
use protocol::format::Hello;
use protocol::reply::{Effect, Reason, Reply, ReplyHeader, Status};
use protocol::request::{ReadMode, Request as Wire, RequestHeader};
use protocol::transaction::{Action, Step as TransactionStep, TransactionBuilder, Ttl};
use protocol::users::{Rights, UserAction, UserChange};
use protocol::watch::{Events, Watch};
use protocol::{Index, RequestId, SessionId, UserId, split};

use super::*;
use crate::memory::{MemoryHost, unlimited};

const PUT: Wire<'_> = Wire::Write(Command::Put { key: b"key", value: b"" });

struct Rig {
    front: Connections,
    host: MemoryHost,
    store: Store,
    pool: Pool,
}

impl Rig {
    fn new() -> Rig {
        Rig::with(unlimited(base::limits::CREDITS), 1 << 24)
    }

    fn with(settings: Settings, pool_bytes: usize) -> Rig {
        let (mut store, pool, published) = (Store::new(), Pool::new(pool_bytes), Arc::new(Published::new(Time(0))));
        published.set_cluster(protocol::ClusterId(1));
        store.record();
        let front =
            Connections::new(settings, published, store.reader(), pool.buffers(), Metrics::default().recorder());
        Rig { front, host: MemoryHost::default(), store, pool }
    }

    fn connect(&mut self, protocol: Protocol) -> ConnectionId {
        let id = self.host.connect().id;
        let accepted = Accepted { id, protocol, caller: Caller::default(), needs_restricted_default: false };
        self.front.open(self.host.now, accepted);
        id
    }

    /// Connects a native client, and completes its handshake if the pool has a free read buffer.
    fn client(&mut self) -> ConnectionId {
        let (id, mut hello) = (self.connect(Protocol::Native), Vec::new());
        Hello::client().encode(&mut hello);
        self.send(id, &hello);
        self.turn();
        self.host.socket(id).output.clear();
        id
    }

    fn send(&mut self, id: ConnectionId, bytes: &[u8]) {
        self.host.socket(id).input.extend(bytes);
        self.front.readable(id, false);
    }

    /// Takes all permissions from clients that do not log in.
    fn restrict(&mut self) {
        let changes = [
            ("root", UserAction::Add(None)),
            ("root", UserAction::Grant(Rights::ADMIN, b"")),
            ("default", UserAction::Revoke(Rights::ALL, b"")),
        ];
        for (revision, (name, action)) in (1..).zip(changes) {
            let origin = Origin { user: UserId::LOCAL, ..Origin::default() };
            self.store.execute(Index(revision), origin, &Command::ChangeUsers(UserChange { name, action }));
        }
        self.front.service().published().users.set(self.store.users().clone(), false);
    }

    /// Runs one iteration, and returns its requests for the replica.
    fn turn(&mut self) -> Vec<Request> {
        let mut requests = Vec::new();
        self.front.read(self.host.now, &mut self.host);
        self.front.take_requests(&mut requests, &self.host);
        self.front.batch_sent();
        self.front.write(self.host.now, &mut self.host);
        requests
    }

    /// Takes the only reply that the client has received.
    fn reply(&mut self, id: ConnectionId) -> ReplyHeader {
        let bytes = std::mem::take(&mut self.host.socket(id).output);
        let (frame, length) = split(&bytes, 1 << 20).expect("a valid frame").expect("a reply");
        assert_eq!(length, bytes.len(), "there is only one reply");
        Reply::decode(&frame).expect("a reply").header
    }

    /// Connects a client with the given number of live watches, each of which covers all keys.
    fn watcher(&mut self, watches: u32) -> ConnectionId {
        self.watcher_from(&frames(Wire::Watch(Watch::default()), watches))
    }

    fn watcher_from(&mut self, requests: &[u8]) -> ConnectionId {
        let id = self.client();
        self.send(id, requests);
        while self.front.is_busy() {
            for request in self.turn() {
                match request {
                    Request::Read { token, .. } => {
                        self.front.complete(Completion::Read { token, result: Ok(Index(0)) })
                    }
                    _ => self.front.complete(Completion::RecentChanges(Box::new(RecentChanges::after(Index(0))))),
                }
            }
        }
        id
    }

    /// Applies a write of the given size, and runs one iteration.
    fn change(&mut self, revision: u64, bytes: usize) {
        self.store.apply(Index(revision), &Command::Update { key: b"key", value: &vec![7; bytes] });
        self.store.publish(Index(revision));
        self.front.complete(Completion::Changes(Arc::new(self.store.take_changes())));
        self.turn();
    }

    /// Checks that each watch gets each revision up to `last`, once and in order. Returns the number of frames with changes.
    fn read_changes(&mut self, id: ConnectionId, watches: usize, last: u64) -> usize {
        self.read_revisions(id, watches, last, 1)
    }

    /// The same for revisions with `each` changes for a watch.
    fn read_revisions(&mut self, id: ConnectionId, watches: usize, last: u64, each: u64) -> usize {
        self.host.socket(id).output_max = usize::MAX;
        self.front.writable(id);
        while self.front.is_busy() {
            self.turn();
        }
        let (mut rest, mut counts, mut frames) = (&self.host.socket(id).output[..], vec![0_u64; watches], 0);
        while let Some((frame, length)) = split(rest, 1 << 24).expect("a valid frame") {
            let events = Events::decode(&frame).expect("events");
            frames += usize::from(!events.changes.is_empty());
            let count = &mut counts[events.request.0 as usize - 1];
            for change in events.changes {
                *count += 1;
                assert_eq!(change.what.revision(), Index(count.div_ceil(each)));
            }
            rest = &rest[length..];
        }
        assert_eq!(counts, vec![last * each; watches]);
        frames
    }
}

/// Encodes a request `count` times, with ids starting at 1.
fn frames(request: Wire<'_>, count: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    for id in 1..=count {
        request.encode(&RequestHeader { request: RequestId(id.into()), ..RequestHeader::default() }, &mut bytes);
    }
    bytes
}

/// Encodes `count` writes whose values have `bytes`.
fn puts(bytes: usize, count: u32) -> Vec<u8> {
    frames(Wire::Write(Command::Put { key: b"key", value: &vec![7; bytes] }), count)
}

/// Counterexample: thousands of clients that wait for large replies leave at once. Each gets its reply in the memory
/// that the previous one has freed, and the other clients wait for all of them.
#[test]
fn a_lost_connection_keeps_its_memory_until_the_replies_are_sent_c26() {
    let mut rig = Rig::new();
    let id = rig.client();
    rig.host.socket(id).is_shut_down = true;
    rig.front.readable(id, true);
    rig.front.read(rig.host.now, &mut rig.host);
    assert!(!rig.host.socket(id).is_closed);
    rig.front.write(rig.host.now, &mut rig.host);
    assert!(rig.host.socket(id).is_closed);
}

#[test]
fn frames_that_are_cut_anywhere_arrive_and_the_buffer_goes_back() {
    let mut rig = Rig::new();
    let (id, mut proposed) = (rig.client(), 0);
    for piece in frames(Wire::Write(Command::Put { key: b"key", value: &[7; 20_000] }), 3).chunks(7_777) {
        rig.send(id, piece);
        proposed += rig.turn().len();
    }
    rig.front.rest();
    assert_eq!((proposed, rig.pool.used()), (3, 0));
}

#[test]
fn renewals_are_taken_while_other_writes_are_paused_c95() {
    let (mut rig, mut renewal) = (Rig::new(), Vec::new());
    let (writer, keeper) = (rig.client(), rig.client());
    Command::encode_keep_leases(&[SessionId(7)], &mut renewal);
    rig.front.service().published().set_paused(true);
    rig.send(writer, &puts(500_000, 1));
    rig.send(keeper, &frames(Wire::Write(Command::decode(&renewal).unwrap()), 1));
    assert!(matches!(&rig.turn()[..], [Request::Propose { body, .. }] if *body == renewal));
}

#[test]
fn a_small_write_passes_the_floods_that_wait_for_their_turn_c26() {
    let mut settings = unlimited(base::limits::CREDITS);
    settings.budgets.window = 2 << 20;
    let mut rig = Rig::with(settings, 1 << 26);
    rig.front.service().published().set_paused(true);
    let mut passed = Vec::new();
    for bytes in [20_000, 5_000, 1_000, 0] {
        let flood = [(); 100].map(|()| rig.client());
        flood.iter().for_each(|id| rig.send(*id, &puts(bytes, 2)));
        let requests = rig.turn();
        assert_eq!(requests.is_empty(), bytes == 20_000, "each flood leaves space for smaller writes");
        passed.extend(requests);
    }
    let bytes_of = |request: &Request| if let Request::Propose { body, .. } = request { body.len() } else { 0 };
    assert!(passed.iter().map(bytes_of).sum::<usize>() <= 256 << 10, "the express lane is bounded");
    assert!(rig.turn().is_empty());
    end_writes(&mut rig, &passed);
    assert!(!rig.turn().is_empty(), "the express lane comes back");
}

#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs the limit of the pool")]
fn without_a_buffer_the_socket_is_not_read() {
    let mut rig = Rig::with(unlimited(1), 0);
    let id = rig.client();
    assert!(!rig.host.socket(id).input.is_empty() && !rig.front.is_busy());
    assert_eq!(rig.front.sleep_max(|| Time(0)), Some(Span::millis(limits::PAUSED_POLL_MS)));
}

#[test]
fn a_deep_pipeline_does_not_delay_other_connections() {
    let mut rig = Rig::new();
    let (greedy, modest, most) = (rig.client(), rig.client(), limits::CLIENT_FRAMES_PER_TURN);
    rig.send(greedy, &frames(PUT, 2 * most + 7));
    rig.send(modest, &frames(PUT, 1));
    assert_eq!([(); 3].map(|()| rig.turn().len() as u32), [most + 1, most, 7]);
    assert!(!rig.front.is_busy());
}

#[test]
fn a_connection_without_a_credit_continues_when_one_returns_c26() {
    let mut rig = Rig::with(unlimited(1), 1 << 24);
    let id = rig.client();
    rig.send(id, &frames(PUT, 2));
    let [Request::Propose { reply_to, .. }] = rig.turn()[..] else { panic!("one write is proposed") };
    assert!(rig.turn().is_empty() && !rig.front.is_busy());
    rig.front.complete(Completion::Write {
        reply_to,
        result: WriteResult::Unknown { reason: Reason::Deadline },
        credit: true,
    });
    assert_eq!(rig.turn().len(), 1);
}

/// Ends the proposed writes, and returns their connections.
fn end_writes(rig: &mut Rig, requests: &[Request]) -> Vec<ConnectionId> {
    let end = |request: &Request| {
        let Request::Propose { reply_to, .. } = *request else { panic!("{request:?} is no write") };
        let result = WriteResult::NotExecuted { reason: Reason::Overload, leader: None };
        rig.front.complete(Completion::Write { reply_to, result, credit: true });
        reply_to.connection
    };
    requests.iter().map(end).collect()
}

#[test]
fn paused_connections_take_turns_at_the_credits_c26() {
    let mut rig = Rig::with(unlimited(1), 1 << 24);
    let [greedy, modest] = [(); 2].map(|()| rig.client());
    rig.send(greedy, &frames(PUT, 100));
    rig.send(modest, &frames(PUT, 1));
    let mut served = Vec::new();
    for _ in 0..4 {
        let requests = rig.turn();
        served.extend(end_writes(&mut rig, &requests));
    }
    assert_eq!(served, [greedy, greedy, modest, greedy]);
}

#[test]
fn a_paused_connection_does_not_wait_for_the_backlogs_of_the_others_c26() {
    let mut rig = Rig::with(unlimited(100), 1 << 24);
    let flood = [(); 10].map(|()| rig.client());
    let modest = rig.client();
    flood.iter().for_each(|id| rig.send(*id, &frames(PUT, 200)));
    rig.send(modest, &frames(PUT, 1));
    let first = rig.turn();
    assert!(!end_writes(&mut rig, &first).contains(&modest));
    let second = [rig.turn(), rig.turn()].into_iter().flatten().collect::<Vec<_>>();
    assert_eq!(second.len(), 100, "no credit stays unused");
    assert!(end_writes(&mut rig, &second).contains(&modest));
}

#[test]
fn a_single_read_and_a_renewal_pass_the_writes_that_hold_all_credits_c26() {
    let (mut rig, mut renewal) = (Rig::with(unlimited(16), 1 << 24), Vec::new());
    let [writer, reader, keeper] = [(); 3].map(|()| rig.client());
    rig.send(writer, &frames(PUT, 100));
    let writes = rig.turn();
    assert_eq!(writes.len(), 16);

    rig.send(reader, &frames(Wire::Get { key: b"key" }, 1));
    let [Request::Read { token, .. }] = rig.turn()[..] else { panic!("the read asks for its permit") };
    rig.front.complete(Completion::Read { token, result: Ok(Index(0)) });
    assert!(rig.turn().is_empty(), "no write gets the overdrawn credit");
    assert_eq!(rig.reply(reader).status, Status::NotFound);

    Command::encode_keep_leases(&[SessionId(7)], &mut renewal);
    rig.send(keeper, &frames(Wire::Write(Command::decode(&renewal).unwrap()), 100));
    assert_eq!(rig.turn().len(), 2, "the overdraft is bounded");
    end_writes(&mut rig, &writes);
    let is_of_writer =
        |request: &Request| matches!(request, Request::Propose { reply_to, .. } if reply_to.connection == writer);
    assert!(rig.turn().iter().any(is_of_writer), "the writes keep their turn");
}

#[test]
fn an_iteration_builds_only_a_few_reports_and_every_connection_gets_its_turn_c26() {
    let mut rig = Rig::new();
    let flood = [(); 20].map(|()| rig.client());
    for id in flood {
        rig.send(id, &frames(Wire::Status, 100));
    }
    let mut answered = |turns: usize| {
        (0..turns).for_each(|_| drop(rig.turn()));
        assert!(rig.front.is_busy(), "the others are served without a further event");
        flood.iter().filter(|id| !rig.host.socket(**id).output.is_empty()).count()
    };
    assert_eq!([answered(1), answered(2)], [8, 20]);
    for id in flood {
        assert_eq!(rig.reply(id).status, Status::Ok);
    }
}

#[test]
fn a_write_does_not_wait_for_a_flood_of_listings_c26() {
    let mut listings: Vec<_> = ["CLIENT LIST\r\n", "COMMAND\r\n", "COMMAND DOCS\r\n"]
        .map(|command| (Protocol::Redis(redis::Mode::Plain), command.as_bytes().to_vec()))
        .into();
    listings.extend([Wire::Users, Wire::Roles].map(|request| (Protocol::Native, frames(request, 1))));
    for (protocol, listing) in listings {
        let mut rig = Rig::new();
        let flood = [(); 40].map(|()| if protocol == Protocol::Native { rig.client() } else { rig.connect(protocol) });
        let writer = rig.client();
        flood.iter().for_each(|id| rig.send(*id, &listing));
        rig.send(writer, &frames(PUT, 1));
        let mut requests = rig.turn();
        assert!(requests.iter().any(|request| matches!(request, Request::Propose { .. })));
        let mut answered = 0;
        while answered < flood.len() {
            for request in requests {
                if let Request::Read { token, .. } = request {
                    rig.front.complete(Completion::Read { token, result: Ok(Index(0)) });
                }
            }
            rig.front.write(rig.host.now, &mut rig.host);
            let before = answered;
            answered = flood.iter().filter(|id| !rig.host.socket(**id).output.is_empty()).count();
            assert_eq!(answered - before, 8, "an iteration's answers to {}", listing.escape_ascii());
            assert!(answered == flood.len() || rig.front.is_busy(), "the others are served without a further event");
            requests = rig.turn();
        }
    }
}

#[test]
fn short_writes_that_copy_large_values_wait_and_light_ones_pass_them_c26() {
    let mut settings = unlimited(base::limits::CREDITS);
    settings.budgets.window = 250_000;
    let mut rig = Rig::with(settings, 1 << 24);
    rig.store.apply(Index(1), &Command::Put { key: b"large", value: &vec![7; 100_000] });
    rig.store.publish(Index(1));
    let mut builder = TransactionBuilder::default();
    builder.then(TransactionStep::new(Action::Keep { key: b"large" }).with_ttl(Ttl::For(1_000)));
    let expire = Wire::Write(Command::Transaction(builder.transaction()));
    let [flood, light, next] = [(); 3].map(|()| rig.client());
    rig.send(flood, &frames(expire, 100));
    let in_flight = rig.turn();
    assert_eq!(in_flight.len(), 3);
    rig.send(light, &frames(PUT, 10));
    assert_eq!(rig.turn().len(), 10);

    rig.front.dismiss(flood, "it reconnects", &mut rig.host);
    rig.send(next, &frames(expire, 100));
    assert!(rig.turn().is_empty(), "the writes of a closed connection still count");
    end_writes(&mut rig, &in_flight);
    assert_eq!(rig.turn().len(), 3);
}

/// The store is empty, so only the write in flight shows how large the value will be.
#[test]
fn a_value_weighs_as_much_as_the_largest_write_in_flight_c26() {
    let mut settings = unlimited(base::limits::CREDITS);
    settings.budgets.window = 8 << 20;
    let mut rig = Rig::with(settings, 1 << 24);
    let range = Action::RemoveRange { from: b"k", to: b"l" };
    // The rows share the window, so each must leave it as it was, also if the writer's connection closes early.
    for action in [Action::Keep { key: b"key" }, Action::Get { key: b"key" }, range] {
        for (written_bytes, closes_early, expected) in [(131_000, true, 55), (131_000, false, 55), (10, false, 400)] {
            let [writer, flood, light] = [(); 3].map(|()| rig.client());
            rig.send(writer, &puts(written_bytes, 1));
            let mut in_flight = rig.turn();
            if closes_early {
                rig.front.dismiss(writer, "it reconnects", &mut rig.host);
            }
            let mut builder = TransactionBuilder::default();
            assert!(builder.then(TransactionStep::new(action)));
            rig.send(flood, &frames(Wire::Write(Command::Transaction(builder.transaction())), 400));
            in_flight.extend(rig.turn());
            assert_eq!(in_flight.len(), 1 + expected, "{action:?} after {written_bytes} bytes");
            rig.send(light, &frames(PUT, 1));
            in_flight.extend(rig.turn());
            assert_eq!(end_writes(&mut rig, &in_flight).len(), 2 + expected, "a light write passes");
            let rest = rig.turn();
            assert_eq!(end_writes(&mut rig, &rest).len(), 400 - expected);
            rig.turn();
        }
    }
}

#[test]
fn withdrawn_credits_do_not_come_back_with_their_requests_c94() {
    let mut rig = Rig::with(unlimited(10), 1 << 24);
    let id = rig.client();
    rig.send(id, &frames(PUT, 100));
    let in_flight = rig.turn();
    rig.front.service_mut().withdraw_credits(7);
    end_writes(&mut rig, &in_flight);
    assert_eq!([in_flight.len(), rig.turn().len()], [10, 3]);
}

#[test]
fn a_lowered_memory_limit_narrows_the_window_c94() {
    let mut rig = Rig::new();
    let id = rig.client();
    let value = vec![7; 1_000];
    let put = Wire::Write(Command::Put { key: b"key", value: &value });
    rig.send(id, &frames(put, 10));
    let in_flight = rig.turn();
    assert_eq!(in_flight.len(), 10);

    rig.front.service_mut().set_budgets(&Budgets { window: 2_500, ..Budgets::UNLIMITED });
    rig.send(id, &frames(put, 10));
    assert!(rig.turn().is_empty(), "the earlier writes still count");
    end_writes(&mut rig, &in_flight);
    assert_eq!(rig.turn().len(), 3);
}

#[test]
fn a_write_that_visits_many_keys_has_the_window_alone_c26() {
    let mut rig = Rig::new();
    for number in 1..=2_000_u64 {
        rig.store.apply(Index(number), &Command::Put { key: &number.to_be_bytes(), value: b"" });
    }
    rig.store.publish(Index(2_000));
    for (to, expected) in [(100_u64, 5), (2_000, 1)] {
        let mut builder = TransactionBuilder::default();
        builder.then(TransactionStep::new(Action::RemoveRange { from: &[0], to: &to.to_be_bytes() }));
        let id = rig.client();
        rig.send(id, &frames(Wire::Write(Command::Transaction(builder.transaction())), 5));
        assert_eq!(rig.turn().len(), expected, "up to {to}");
    }
}

#[test]
fn transactions_whose_results_are_too_large_do_not_hold_up_an_iteration_c26() {
    let mut rig = Rig::new();
    rig.store.apply(Index(1), &Command::Put { key: b"large", value: &vec![7; 600_000] });
    rig.store.publish(Index(1));
    let mut builder = TransactionBuilder::default();
    assert!((0..4).all(|_| builder.then(TransactionStep::get(b"large"))));
    let id = rig.client();
    rig.send(id, &frames(Wire::ReadTransaction(builder.transaction()), 100));
    let [Request::Read { token, .. }] = rig.turn()[..] else { panic!("the transactions share a permit") };
    rig.front.complete(Completion::Read { token, result: Ok(Index(1)) });
    rig.turn();
    let output = &rig.host.socket(id).output;
    let (_, reply_bytes) = split(output, 1 << 20).expect("a valid frame").expect("a refusal");
    assert!(output.len() <= 10 * reply_bytes, "{} replies", output.len() / reply_bytes);
}

#[test]
fn changes_of_users_weigh_as_much_as_the_users_that_they_rebuild_c26() {
    let mut settings = unlimited(base::limits::CREDITS);
    settings.budgets.window = 1_000;
    let mut rig = Rig::with(settings, 1 << 24);
    let id = rig.client();
    let remove = Command::ChangeUsers(UserChange { name: "nobody", action: UserAction::Remove });
    rig.send(id, &frames(Wire::Write(remove), 100));
    assert!((1..=2).contains(&rig.turn().len()));
}

#[test]
fn an_unknown_outcome_is_504_and_a_write_that_was_not_executed_is_503_c23() {
    let mut rig = Rig::new();
    let id = rig.client();
    for (result, status, effect) in [
        (WriteResult::Unknown { reason: Reason::Deadline }, Status::Unknown, Effect::Unknown),
        (WriteResult::NotExecuted { reason: Reason::Deadline, leader: None }, Status::NotExecuted, Effect::None),
    ] {
        rig.send(id, &frames(PUT, 1));
        let [Request::Propose { reply_to, .. }] = rig.turn()[..] else { panic!("a write is proposed") };
        rig.front.complete(Completion::Write { reply_to, result, credit: true });
        rig.turn();
        let reply = rig.reply(id);
        assert_eq!((reply.status, reply.effect), (status, effect));
    }
}

#[test]
fn a_write_in_a_session_that_is_too_long_to_read_is_not_called_denied_c59() {
    let mut rig = Rig::new();
    rig.restrict();
    for (session, reason) in [(0, Reason::Denied), (1 << 56, Reason::SessionExpired)] {
        let (id, mut frame) = (rig.client(), Vec::new());
        let write = Wire::Write(Command::Put { key: b"a", value: &[0; limits::UNAUTHENTICATED_REQUEST_BYTES_MAX] });
        write.encode(&RequestHeader { session: SessionId(session), ..RequestHeader::default() }, &mut frame);
        rig.send(id, &frame);
        rig.turn();
        assert_eq!((rig.reply(id).reason, rig.host.socket(id).is_closed), (reason, true));
    }
}

#[test]
fn an_old_connection_that_loses_its_permissions_has_time_to_log_in_c62() {
    let mut rig = Rig::with(Settings { login_timeout: Span::secs(10), ..unlimited(1) }, 1 << 24);
    let id = rig.client();
    rig.host.now = Time(0) + Span::secs(59);
    rig.turn();
    rig.restrict();
    for (seconds, is_closed) in [(60, false), (69, false), (70, true)] {
        rig.host.now = Time(0) + Span::secs(seconds);
        rig.turn();
        assert_eq!(rig.host.socket(id).is_closed, is_closed, "after {seconds} s");
    }
}

#[test]
fn local_reads_of_a_slow_client_hold_no_credits_c26() {
    let mut rig = Rig::new();
    let (id, mut bytes) = (rig.client(), Vec::new());
    rig.change(1, 100_000);
    rig.host.socket(id).output_max = 0;
    Wire::Get { key: b"key" }
        .encode(&RequestHeader { read_mode: ReadMode::Local, ..RequestHeader::default() }, &mut bytes);
    rig.send(id, &bytes.repeat(100));
    rig.turn();
    assert_eq!((rig.front.service().credits(), rig.front.paused.len()), (base::limits::CREDITS, 1));
}

#[test]
fn a_partial_frame_times_out_and_an_idle_connection_does_not() {
    let mut rig = Rig::with(Settings { input_timeout: Span::secs(30), ..unlimited(1) }, 1 << 24);
    let ids = [rig.client(), rig.client()];
    rig.send(ids[0], &frames(PUT, 1)[..20]);
    for (seconds, closed) in [(0, [false, false]), (29, [false, false]), (30, [true, false])] {
        rig.host.now = Time(0) + Span::secs(seconds);
        rig.turn();
        assert_eq!(ids.map(|id| rig.host.socket(id).is_closed), closed, "after {seconds} s");
    }
}

#[test]
fn a_paused_connection_ends_only_if_its_client_has_hung_up_c181() {
    let mut rig = Rig::with(unlimited(1), 1 << 24);
    let ids = [rig.client(), rig.client(), rig.client()];
    for id in ids {
        rig.send(id, &frames(PUT, 1));
    }
    assert_eq!(rig.turn().len(), 1, "the first write keeps the only credit");
    rig.host.socket(ids[2]).is_shut_down = true;
    rig.front.readable(ids[2], true);
    for (seconds, is_closed) in [(1, false), (25, false), (26, true)] {
        rig.host.now = Time(0) + Span::secs(seconds);
        assert!(rig.turn().is_empty());
        assert_eq!(ids.map(|id| rig.host.socket(id).is_closed), [false, false, is_closed], "after {seconds} s");
    }
}

#[test]
fn output_is_charged_until_it_is_received_or_dropped_c180() {
    let mut rig = Rig::new();
    let ids = [rig.watcher(1), rig.watcher(1)];
    let account = rig.front.service().published().clients.clone();
    let replies = || (account.used_of(Share::Replies) + 50_000) / 100_000;
    ids.iter().for_each(|id| rig.host.socket(*id).output_max = 0);
    rig.change(1, 100_000);
    assert_eq!(replies(), 2);
    rig.read_changes(ids[0], 1, 1);
    assert_eq!(replies(), 3, "the socket may still hold the events, and their buffer is kept until the next sweep");
    rig.host.now = Time(0) + Span::secs(1);
    rig.turn();
    assert_eq!(replies(), 1);
    rig.host.socket(ids[1]).is_shut_down = true;
    rig.front.readable(ids[1], true);
    rig.turn();
    assert_eq!(replies(), 0);
}

#[test]
fn a_finished_connection_stays_until_its_socket_has_delivered_c180() {
    let mut rig = Rig::new();
    let id = rig.watcher(1);
    rig.host.socket(id).queued.output = 100_000;
    rig.change(1, 100_000);
    rig.send(id, &[0xff; 64]);
    rig.turn();
    assert!(!rig.host.socket(id).is_closed, "the kernel would keep the output, and nobody would count it");
    rig.host.socket(id).queued.output = 0;
    rig.host.now = Time(0) + Span::millis(limits::INSPECTION_MS);
    rig.turn();
    assert!(rig.host.socket(id).is_closed);
}

#[test]
fn a_finished_connection_stays_while_its_client_reads_c181() {
    for is_half_closed in [false, true] {
        let mut rig = Rig::new();
        let id = rig.watcher(1);
        rig.host.socket(id).queued.output = 100_000;
        rig.change(1, 100_000);
        rig.send(id, &[0xff; 64]);
        rig.front.readable(id, is_half_closed);
        rig.turn();
        for seconds in [20, 40, 60, 80] {
            rig.host.socket(id).queued.output -= 10_000;
            rig.host.now = Time(0) + Span::secs(seconds);
            rig.turn();
            assert!(!rig.host.socket(id).is_closed, "after {seconds} s");
        }
        rig.host.now = Time(0) + Span::secs(110);
        rig.turn();
        assert!(rig.host.socket(id).is_closed, "the client has stopped reading");
    }
}

#[test]
fn many_watches_are_served_over_several_iterations_and_get_more_per_frame() {
    let mut rig = Rig::new();
    let id = rig.watcher(1_000);
    rig.change(1, 4_000);
    assert!(rig.front.has_backlog(), "4 MB are more than one iteration's budget");
    rig.change(2, 4_000);
    let frames = rig.read_changes(id, 1_000, 2);
    assert!(frames < 1_200, "most watches get both changes at once, but there are {frames} frames");
}

#[test]
fn watches_that_each_search_a_large_revision_are_served_over_several_iterations_c26() {
    let mut rig = Rig::new();
    let keys: Vec<_> = (0..1_000_u16).map(u16::to_be_bytes).collect();
    let mut requests = Vec::new();
    for (id, key) in (1..).zip(&keys) {
        let to = [&key[..], &[1]].concat();
        let header = RequestHeader { request: RequestId(id), ..RequestHeader::default() };
        Wire::Watch(Watch { from: key, to: &to, ..Watch::default() }).encode(&header, &mut requests);
    }
    let id = rig.watcher_from(&requests);
    let mut builder = TransactionBuilder::default();
    // Between the two keys of each watch lie a thousand others.
    for key in [&[][..], &[0]].iter().flat_map(|end| keys.iter().map(move |key| [&key[..], end].concat())) {
        assert!(builder.then(TransactionStep::change(Operation::Update { key: &key, value: b"" })));
    }
    let origin = Origin { user: UserId::LOCAL, ..Origin::default() };
    rig.store.execute(Index(1), origin, &Command::Transaction(builder.transaction()));
    rig.store.publish(Index(1));
    rig.front.complete(Completion::Changes(Arc::new(rig.store.take_changes())));
    rig.turn();
    assert!(rig.front.has_backlog(), "the events are small, but finding them is not");
    assert_eq!(rig.read_revisions(id, 1_000, 1, 2), 1_000);
}

#[test]
fn a_client_that_does_not_read_is_sent_nothing_and_misses_nothing_c47() {
    let mut rig = Rig::new();
    let id = rig.watcher(4);
    rig.host.socket(id).output_max = 100_000;
    for revision in 1..=100 {
        rig.change(revision, 100_000);
        let unsent = rig.front.clients.get_mut(id).expect("it is open").output.unsent().len();
        assert!(unsent < limits::CLIENT_OUT_BYTES_MAX + 101_000, "C-47: {unsent} bytes are kept for it");
    }
    assert!(!rig.front.is_busy(), "the loop may sleep meanwhile");
    rig.read_changes(id, 4, 100);
}

#[test]
fn a_lowered_limit_closes_idle_connections_and_not_those_in_use_c181() {
    let mut rig = Rig::new();
    let watcher = rig.watcher(1);
    let idle: Vec<_> = (0..1_000).map(|_| rig.client()).collect();
    let writer = rig.client();
    rig.send(writer, &frames(Wire::Write(Command::Put { key: b"key", value: &vec![7; 100_000] }), 1));
    while rig.turn().is_empty() {}
    rig.front.service().published().clients.set_limit(base::account::BYTES_MIN);
    rig.host.now = Time(0) + Span::millis(limits::INSPECTION_MS);
    rig.turn();
    rig.turn();
    assert!(!rig.host.socket(watcher).is_closed && !rig.host.socket(writer).is_closed);
    let open = idle.iter().filter(|id| !rig.host.socket(**id).is_closed).count();
    assert!((100..200).contains(&open), "{open} idle connections are left");
    assert!(!rig.host.socket(idle[0]).is_closed, "the newest go first");
    let ledger = &rig.front.service.ledger;
    assert!(ledger.fits_headroom(Share::Connections, ledger.headroom(Share::Connections)), "probes can connect");
}
