//! Expiry of keys and leases, and the entries that a leader appends for it.

use protocol::UserId;
use protocol::command::{Leases, Operation};
use protocol::transaction::{Step, TransactionBuilder, Ttl};
use protocol::users::{Rights, UserAction, UserChange};

use super::*;

impl Rig {
    pub(super) fn command(&mut self, node: usize, request: u64, command: &Command<'_>) -> Vec<Completion> {
        self.propose(node, request, command, TIMEOUT);
        self.settle();
        self.take_done()
    }

    /// Advances time and processes all resulting effects.
    pub(super) fn wait(&mut self, span: Span) {
        let until = self.now + span;
        while self.now < until {
            self.pass(Span::millis(50).min(until.since(self.now)));
        }
    }

    pub(super) fn open_lease(&mut self, request: u64) -> SessionId {
        match self.command(0, request, &Command::OpenLease { ttl_ms: 10_000 })[..] {
            [Completion::Write { result: WriteResult::Done(Outcome::LeaseOpened { .. }, index), .. }] => {
                SessionId(index.0)
            }
            ref other => panic!("{other:?}"),
        }
    }

    /// Writes a key with a TTL of `ms` milliseconds.
    pub(super) fn write_lasting(&mut self, key: &[u8], ms: u64) {
        self.write_with_ttl(key, Ttl::For(ms));
    }

    pub(super) fn write_with_ttl(&mut self, key: &[u8], ttl: Ttl) {
        let mut builder = TransactionBuilder::default();
        let step = Step::change(Operation::Update { key, value: b"v" }).with_ttl(ttl);
        assert!(builder.then(step));
        let done = self.command(0, 1, &Command::Transaction(builder.transaction()));
        assert!(matches!(done[..], [Completion::TransactionResult { .. }]), "{done:?}");
    }

    /// Cuts node 0 off, and returns its successor. That cannot commit its first entry until the disks are released.
    fn elect_without_commit(&mut self) -> usize {
        self.cut.insert(0);
        let mut effects = Effects::default();
        loop {
            self.now += Span::millis(1);
            for node in [1, 2] {
                self.replicas[node].step(self.now, Input::Tick);
                if self.leads(node) {
                    self.disk_held.extend([1, 2]);
                    return node;
                }
                self.replicas[node].effects(self.now, &mut effects);
                effects.deliver(|effect| self.handle(node, effect));
                self.sync(node);
            }
        }
    }

    fn applied(&self) -> Index {
        self.replicas[0].store().applied()
    }
}

#[test]
fn a_named_lease_is_renewed_only_by_clients_that_may_write_its_keys_c87() {
    let keys = [(b"open/1", true), (b"lock/1", false)];
    for ((key, is_renewed), is_leader_new) in keys.into_iter().flat_map(|key| [(key, false), (key, true)]) {
        let mut rig = Rig::led(3);
        rig.command(0, 1, &Command::OpenNamedLease { name: 7, ttl_ms: 60_000 });
        let lease = SessionId(rig.applied().0);
        let mut builder = TransactionBuilder::default();
        assert!(builder.then(Step::change(Operation::Update { key, value: b"v" }).with_ttl(Ttl::Named(7))));
        rig.command(0, 2, &Command::Transaction(builder.transaction()));
        for (user, name, action) in [
            (UserId::ANONYMOUS, "root", UserAction::Add(None)),
            (UserId::ANONYMOUS, "root", UserAction::Grant(Rights::ADMIN, b"")),
            (UserId::LOCAL, "default", UserAction::Revoke(Rights::WRITE, b"")),
            (UserId::LOCAL, "default", UserAction::Grant(Rights::WRITE, b"open/")),
        ] {
            rig.user = user;
            rig.command(0, 3, &Command::ChangeUsers(UserChange { name, action }));
        }
        let leader = if is_leader_new { rig.elect_without_commit() } else { 0 };
        let id = lease.0.to_le_bytes();
        for (session, command) in [(SessionId(0), Command::KeepLeases(Leases::one(&id))), (lease, Command::KeepAlive)] {
            let mut body = Vec::new();
            command.encode(&mut body);
            let request = Request::Propose {
                may_forward: false,
                user: UserId::ANONYMOUS,
                credential: Credential::NONE,
                reply_to: reply_to(4),
                body_checksum: Entry::checksum(&body),
                body: body.into(),
                session,
                sequence: Sequence(0),
                deadline: rig.now + TIMEOUT,
            };
            rig.ask(leader, request);
        }
        rig.disk_held.clear();
        rig.wait(Span::millis(200));
        let outcome = |done| match done {
            Completion::Write { result: WriteResult::Done(outcome, _), .. } => outcome,
            other => panic!("{other:?}"),
        };
        let outcomes: Vec<Outcome> = rig.take_done().into_iter().map(outcome).collect();
        let refused = [Outcome::Denied, Outcome::SessionExpired];
        assert_eq!(outcomes, if is_renewed { [Outcome::SessionKept; 2] } else { refused }, "new: {is_leader_new}");
    }
}

#[test]
fn a_lone_keep_alive_is_answered_without_waiting_c44() {
    let mut rig = Rig::led(3);
    let lease = rig.open_lease(1).0.to_le_bytes();
    let kept = write(2, WriteResult::Done(Outcome::SessionKept, rig.applied().next()), true);
    assert_eq!(rig.command(0, 2, &Command::KeepLeases(Leases::one(&lease))), [kept]);
}

#[test]
fn the_keep_alives_of_a_tenth_of_a_second_are_one_entry_c44() {
    let mut rig = Rig::led(3);
    let leases: Vec<SessionId> = (1..=3).map(|request| rig.open_lease(request)).collect();
    rig.command(0, 9, &Command::KeepLeases(Leases::one(&leases[0].0.to_le_bytes())));
    let before = rig.applied();
    for (request, lease) in (10..).zip(leases.into_iter().chain([SessionId(99)])) {
        assert_eq!(rig.command(0, request, &Command::KeepLeases(Leases::one(&lease.0.to_le_bytes()))), []);
        rig.pass(Span::millis(10));
    }
    rig.wait(Span::millis(100));
    let kept = |request| write(request, WriteResult::Done(Outcome::SessionKept, before.next()), true);
    let gone = write(13, WriteResult::Done(Outcome::SessionExpired, before.next()), true);
    assert_eq!(rig.take_done(), [kept(10), kept(11), kept(12), gone]);
    assert_eq!(rig.applied(), before.next());
}

/// An oversized entry, which no node can read, would stop all nodes, and would stop them again after every restart.
#[test]
fn more_keep_alives_than_an_entry_holds_are_several_entries_c44() {
    let mut rig = Rig::led(3);
    rig.open_lease(1);
    let before = rig.applied();
    let leases: Vec<u8> = (0..700_u64).flat_map(u64::to_le_bytes).collect();
    let mut answered = 0;
    for request in 10..14 {
        let mut body = Vec::new();
        let ids: Vec<SessionId> =
            leases.chunks(8).map(|id| SessionId(u64::from_le_bytes(id.try_into().expect("eight")))).collect();
        Command::encode_keep_leases(&ids, &mut body);
        let Ok(Command::KeepLeases(all)) = Command::decode(&body) else { panic!("it is one") };
        answered += rig.command(0, request, &Command::KeepLeases(all)).len();
    }
    rig.wait(Span::millis(500));
    answered += rig.take_done().len();
    assert_eq!(answered, 4);
    assert_eq!(rig.applied().0, before.0 + 4);
}

#[test]
fn a_follower_refuses_renewals_at_once_c44() {
    let mut rig = Rig::led(3);
    let lease = rig.open_lease(1).0.to_le_bytes();
    let elsewhere = WriteResult::NotExecuted { reason: Reason::NotLeader, leader: Some(NodeId(0)) };
    assert_eq!(rig.command(1, 2, &Command::KeepLeases(Leases::one(&lease))), [write(2, elsewhere, true)]);
    rig.cut.insert(0);
    assert_eq!(rig.command(0, 3, &Command::KeepLeases(Leases::one(&lease))), []);
    rig.wait(Span::secs(2));
    let unknown = WriteResult::Unknown { reason: Reason::LeaderChanged };
    assert_eq!(rig.take_done(), [write(3, unknown, true)]);
}

#[test]
fn keys_that_expire_together_are_removed_by_one_entry_c50() {
    let mut rig = Rig::led(3);
    rig.write_lasting(b"a", 1_000);
    rig.write_lasting(b"b", 1_000 + crate::limits::KEYS_EXPIRED_WAIT_MS / 2);
    let written = rig.applied();
    rig.wait(Span::millis(900));
    assert!(rig.replicas.iter().all(|replica| replica.store().keys() == 2));
    assert_eq!(rig.applied(), written);
    rig.wait(Span::millis(500));
    assert!(rig.replicas.iter().all(|replica| replica.store().keys() == 0));
    assert_eq!(rig.applied(), written.next(), "one entry");
    rig.wait(Span::secs(120));
    assert_eq!(rig.applied(), written.next(), "nothing waits for its end any more");
}

#[test]
fn a_backlog_allows_two_removals_in_flight_but_never_three_c50() {
    for (entries, in_flight) in [(1, 1), (3, 2)] {
        let mut rig = Rig::led(3);
        (0..entries * kv::limits::KEYS_EXPIRED_PER_ENTRY).for_each(|key| rig.write_lasting(&key.to_be_bytes(), 50));
        let written = rig.applied().0;
        rig.cut.insert(0);
        rig.wait(Span::millis(150));
        assert_eq!(rig.replicas[0].raft().expect("formed").last().index.0, written + in_flight);
        rig.cut.clear();
        rig.wait(Span::millis(500));
        assert_eq!((rig.replicas[0].store().keys(), rig.applied().0), (0, written + entries as u64));
    }
}

#[test]
fn a_new_leader_resumes_the_previous_log_time_c51() {
    let mut rig = Rig::led(3);
    rig.write_lasting(b"a", 100_000);
    let began = rig.replicas[0].raft().expect("formed").last_log_time();
    rig.wait(Span::secs(50));
    rig.ask(0, Request::Lead { reply_to: reply_to(1), member: Some(NodeId(2)) });
    rig.pass(Span::ZERO);
    assert!(rig.leads(2));
    let now = rig.replicas[2].raft().expect("formed").last_log_time();
    assert_eq!(now.0 - began.0, 50_000);
    rig.wait(Span::secs(48));
    assert_eq!(rig.replicas[2].store().keys(), 1);
    rig.wait(Span::secs(3));
    assert_eq!(rig.replicas[2].store().keys(), 0);
}

/// The next leader resumes log time at the last entry, so a crash extends a key's TTL by the time since that entry.
#[test]
fn an_idle_leader_logs_the_time_after_a_tenth_of_the_nearest_deadline_c51() {
    for (ttl_ms, silence_ms) in [(5_000, 1_000), (120_000, 12_000), (1_000_000, 60_000)] {
        let mut rig = Rig::led(3);
        rig.write_lasting(b"a", ttl_ms);
        let written = rig.applied();
        rig.wait(Span::millis(silence_ms - 50));
        assert_eq!(rig.applied(), written, "a key of {ttl_ms} ms");
        rig.wait(Span::millis(100));
        assert_eq!(rig.applied(), written.next(), "C-51: a key of {ttl_ms} ms");
    }
}

#[test]
fn a_leader_without_a_successor_logs_the_time_before_it_stops_c51() {
    let mut rig = Rig::led(1);
    rig.write_lasting(b"a", 1_000_000);
    let began = rig.replicas[0].raft().expect("formed").last_log_time();
    rig.wait(Span::secs(50));
    rig.replicas[0].about_to_stop(rig.now);
    assert!(!rig.replicas[0].may_stop(), "the entry is not durable");
    rig.settle();
    assert!(rig.replicas[0].may_stop());
    assert_eq!(rig.replicas[0].raft().expect("formed").last_log_time().0 - began.0, 50_000);
}

#[test]
fn an_offer_costs_no_entry_c53() {
    let mut rig = Rig::led(3);
    let raised = rig.applied();
    for request in 1..=2 {
        let offered = write(request, WriteResult::Done(Outcome::SessionOffered, raised), true);
        assert_eq!(rig.command(0, request, &Command::OfferSession), [offered]);
    }
    assert_eq!(rig.applied(), raised);
    let elsewhere = WriteResult::NotExecuted { reason: Reason::NotLeader, leader: Some(NodeId(0)) };
    assert_eq!(rig.command(1, 3, &Command::OfferSession), [write(3, elsewhere, true)]);
}

#[test]
fn all_nodes_record_changes_once_one_has_a_watcher_c45() {
    let mut rig = Rig::led(3);
    let unwatched = rig.applied();
    rig.write(0, 1, TIMEOUT);
    rig.wait(Span::millis(200));
    let watched = rig.applied();
    rig.ask(1, Request::RecordValues);
    rig.ask(1, Request::Watch { io_loop: 0, is_on: true });
    rig.write(0, 2, TIMEOUT);
    rig.wait(Span::millis(200));
    rig.take_done();
    rig.ask(2, Request::Watch { io_loop: 0, is_on: true });
    let [Completion::RecentChanges(history)] = &rig.take_done()[..] else { panic!("no history") };
    assert!(history.goes_back_to(watched) && history.up_to() > watched, "the watcher goes on without a reset");
    assert!(!history.goes_back_to(unwatched), "nothing is recorded without watchers");
}

/// A follower must redirect a renewal instead of denying it. Its io thread may have identified the client with an outdated user table, while
/// its raft thread already knows both the new user and that user's lease.
#[test]
fn only_the_leader_denies_a_keep_alive_c59() {
    let mut rig = Rig::led(3);
    rig.command(0, 1, &Command::ChangeUsers(UserChange { name: "app", action: UserAction::Add(None) }));
    rig.user = UserId::LOCAL;
    let lease = rig.open_lease(2).0.to_le_bytes();
    rig.wait(Span::millis(200));
    rig.user = UserId::ANONYMOUS;
    let keep = Command::KeepLeases(Leases::one(&lease));
    let redirect = WriteResult::NotExecuted { reason: Reason::NotLeader, leader: Some(NodeId(0)) };
    assert_eq!(rig.command(1, 3, &keep), [write(3, redirect, true)]);
    assert_eq!(rig.command(0, 4, &keep), [write(4, WriteResult::Done(Outcome::Denied, Index(0)), true)]);
}
