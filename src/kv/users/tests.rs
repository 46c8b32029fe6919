//! Tests of users and permissions in a store, entry by entry.

mod roles;

use proptest::prelude::*;
use protocol::command::{BatchBuilder, Command, Operation};
use protocol::password::PasswordHash;
use protocol::transaction::{Condition, Step, TransactionBuilder, Ttl};
use protocol::users::UserAction::{self, Add, Grant, Remove, Revoke, SetPassword};
use protocol::users::{Rights, UserChange};
use protocol::{Index, Sequence, SessionId, UserId};

use super::{UsersRefusal, covers};
use crate::for_tests::{execute_as, round_trip};
use crate::sessions::Origin;
use crate::{NamedLeaseQuery, Outcome, Store, limits};

const ROOT: UserId = UserId(2);
const ANN: UserId = UserId(3);
const BOB: UserId = UserId(4);
const BOTH: Rights = Rights::READ.with(Rights::WRITE);
const LAST: Outcome = Outcome::UsersRefused(UsersRefusal::LastAdministrator);

#[derive(Default)]
struct Log(Store);

impl Log {
    /// Creates a store in which root is an administrator, ann may use `a/`, bob may use `b/`, and `default` has no permissions.
    fn restricted() -> Log {
        let mut log = Log::default();
        for (name, rights, prefix) in [("root", Rights::ADMIN, ""), ("ann", BOTH, "a/"), ("bob", BOTH, "b/")] {
            assert_eq!(log.change(UserId::ANONYMOUS, name, Add(None)), Outcome::Created);
            assert_eq!(log.change(UserId::ANONYMOUS, name, Grant(rights, prefix.as_bytes())), Outcome::Updated);
        }
        assert_eq!(log.change(ROOT, "default", Revoke(BOTH, b"")), Outcome::Updated);
        log
    }

    fn numbered(&mut self, user: UserId, session: SessionId, sequence: u64, command: &Command<'_>) -> Outcome {
        let origin = Origin { user, session, sequence: Sequence(sequence), ..Origin::default() };
        execute_as(&mut self.0, origin, command)
    }

    fn ask(&mut self, user: UserId, command: &Command<'_>) -> Outcome {
        self.numbered(user, SessionId(0), 0, command)
    }

    fn change(&mut self, user: UserId, name: &str, action: UserAction<'_>) -> Outcome {
        self.ask(user, &Command::ChangeUsers(UserChange { name, action }))
    }

    fn open(&mut self, user: UserId, command: &Command<'_>) -> SessionId {
        assert!(matches!(self.ask(user, command), Outcome::SessionOpened | Outcome::LeaseOpened { .. }));
        SessionId(self.0.applied().0)
    }

    fn transact(&mut self, user: UserId, build: impl FnOnce(&mut TransactionBuilder) -> bool) -> Outcome {
        let mut builder = TransactionBuilder::default();
        assert!(build(&mut builder));
        self.ask(user, &Command::Transaction(builder.transaction()))
    }
}

fn update(key: &[u8]) -> Operation<'_> {
    Operation::Update { key, value: b"1" }
}

#[test]
fn a_copy_gets_its_first_result_whatever_the_permissions_are_by_then_c59() {
    for is_single in [false, true] {
        let mut log = Log::restricted();
        log.0.reach_level(Index(1), 4);
        let session = if is_single { SessionId::single(Index(2)) } else { log.open(ANN, &Command::OpenSession) };
        let write = |log: &mut Log, sequence| log.numbered(ANN, session, sequence, &update(b"a/1").into());
        assert_eq!(write(&mut log, 1), Outcome::Created);
        log.change(ROOT, "ann", Revoke(Rights::WRITE, b"a/"));
        assert_eq!([write(&mut log, 1), write(&mut log, 2)], [Outcome::Created, Outcome::Denied]);
        log.change(ROOT, "ann", Grant(Rights::WRITE, b"a/"));
        assert_eq!([write(&mut log, 2), write(&mut log, 3)], [Outcome::Denied, Outcome::Updated]);
        for session in log.0.capture_sessions().iter() {
            assert_eq!(round_trip(session), *session);
        }
    }
}

#[test]
fn a_session_belongs_to_its_user_c59() {
    let mut log = Log::restricted();
    let (session, lease) = (log.open(ANN, &Command::OpenSession), log.open(ANN, &Command::OpenLease { ttl_ms: 9_000 }));
    let owning = |key| {
        move |builder: &mut TransactionBuilder| builder.then(Step::change(update(key)).with_ttl(Ttl::With(lease)))
    };
    for other in [BOB, ROOT] {
        for (sequence, command) in [(1, update(b"b/1").into()), (0, Command::KeepAlive), (0, Command::CloseSession)] {
            assert_eq!(
                log.numbered(other, session, sequence, &command),
                Outcome::SessionExpired,
                "C-59: the session is another user's"
            );
        }
        assert_eq!(log.ask(other, &Command::QueryOutcome { session, sequence: Sequence(1) }), Outcome::Denied);
        assert_eq!(log.ask(other, &Command::CloseLease { lease }), Outcome::Denied);
        assert_eq!(log.transact(other, owning(b"b/1")), Outcome::Denied);
    }
    assert_eq!([ANN, BOB, ROOT].map(|user| log.0.leases(user, SessionId(0), Default::default()).count()), [1, 0, 1]);
    assert_eq!(log.numbered(ANN, session, 1, &update(b"a/1").into()), Outcome::Created);
    assert_eq!(log.transact(ANN, owning(b"a/2")), Outcome::TransactionResult { held: true });
    assert_eq!(log.0.keys(), 2);
}

#[test]
fn sessions_are_of_no_use_without_a_permission_c59() {
    let mut log = Log::restricted();
    log.change(ROOT, "default", Grant(BOTH, b"old/"));
    let leases = [UserId::ANONYMOUS, ANN].map(|user| (user, log.open(user, &Command::OpenLease { ttl_ms: 9_000 })));
    log.change(ROOT, "default", Revoke(BOTH, b""));
    log.change(ROOT, "ann", Revoke(BOTH, b""));
    let before = log.0.digest();
    for (user, lease) in leases {
        for (sequence, command) in [(1, update(b"a/1").into()), (0, Command::KeepAlive), (0, Command::CloseSession)] {
            assert_eq!(log.numbered(user, lease, sequence, &command), Outcome::SessionExpired);
        }
        assert_eq!(
            log.ask(user, &Command::QueryOutcome { session: leases[0].1, sequence: Sequence(1) }),
            Outcome::Denied
        );
    }
    assert_eq!(log.0.digest(), before);
}

#[test]
fn an_id_is_never_reused_c59() {
    let mut log = Log::restricted();
    assert_eq!(
        [log.change(ROOT, "bob", Remove), log.change(ROOT, "bob", Add(None))],
        [Outcome::Removed, Outcome::Created]
    );
    log.change(ROOT, "bob", Grant(BOTH, b"b/"));
    assert_eq!(
        [BOB, UserId(5)].map(|user| log.ask(user, &update(b"b/1").into())),
        [Outcome::Denied, Outcome::Created],
        "C-59: the removed user's id must be denied"
    );
}

#[test]
fn a_reader_has_the_users_of_the_revision_that_it_pins_c59() {
    let mut log = Log::restricted();
    let (mut reader, first) = (log.0.reader(), log.0.applied());
    let last = Index(first.0 + 5_000);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            loop {
                let pinned = reader.pin();
                assert_eq!(pinned.users().revision(), pinned.applied());
                if pinned.applied() == last {
                    break;
                }
            }
        });
        while log.0.applied() < last {
            log.change(ROOT, "ann", Grant(BOTH, b"a/"));
        }
    });
}

#[test]
fn adding_users_changes_nothing_and_an_administrator_always_remains_c60() {
    let (mut log, anybody, hash) = (Log::default(), UserId::ANONYMOUS, PasswordHash::decoy());
    let (password, lease) =
        (SetPassword(Some(hash.as_bytes())), log.open(anybody, &Command::OpenLease { ttl_ms: 9_000 }));
    log.change(anybody, "root", Add(None));
    assert_eq!([anybody, ROOT].map(|user| log.ask(user, &update(b"k").into())), [Outcome::Created, Outcome::Updated]);
    assert_eq!(log.ask(ROOT, &Command::CloseLease { lease }), Outcome::SessionClosed);
    assert_eq!(
        [Revoke(Rights::READ, b""), password].map(|action| log.change(ROOT, "default", action)),
        [LAST; 2],
        "C-60: an administrator must remain"
    );
    log.change(anybody, "root", Grant(Rights::ADMIN, b""));
    assert_eq!(log.change(anybody, "default", password), LAST, "nothing shows that root has a certificate");
    log.change(anybody, "root", password);
    assert_eq!(log.change(anybody, "default", password), Outcome::Updated);
    let writes = [anybody, UserId::DEFAULT, UserId::LOCAL].map(|user| log.ask(user, &update(b"k").into()));
    assert_eq!(writes, [Outcome::Denied, Outcome::Updated, Outcome::Updated]);
    assert_eq!(
        [Remove, Revoke(Rights::ADMIN, b""), SetPassword(None)].map(|action| log.change(ROOT, "root", action)),
        [LAST; 3]
    );
    assert_eq!(log.change(ROOT, "default", Remove), Outcome::UsersRefused(UsersRefusal::BuiltIn));
}

#[test]
fn a_request_needs_its_permission_for_everything_that_it_names_c61() {
    let mut log = Log::restricted();
    log.change(ROOT, "ann", Grant(Rights::WRITE, b"inbox/"));
    log.change(ROOT, "ann", Grant(Rights::ADMIN, b"a/"));
    let mut batch = BatchBuilder::default();
    assert!(batch.push(update(b"a/1")) && batch.push(update(b"b/1")));
    let own = Step::change(update(b"a/1"));
    let refused = [
        log.ask(ANN, &Command::Batch(batch.batch().expect("two"))),
        log.transact(ANN, |builder| builder.then(own) && builder.otherwise(Step::change(update(b"b/1")))),
        log.transact(ANN, |builder| builder.then(own) && builder.then(Step::get(b"inbox/1"))),
        log.transact(ANN, |builder| builder.condition(Condition::missing(b"inbox/1")) && builder.then(own)),
        log.ask(ANN, &Command::Increment { key: b"inbox/1", by: 0 }),
        log.ask(ANN, &update(b"a").into()),
        log.change(ANN, "bob", Grant(Rights::READ, b"a/")),
    ];
    assert_eq!((refused, log.0.keys()), ([Outcome::Denied; 7], 0));
    assert_eq!(log.ask(ANN, &update(b"inbox/1").into()), Outcome::Created);
    let may = |to: &str| log.0.users().may_range(ANN, Rights::READ, b"a/", to.as_bytes());
    assert_eq!(
        ["a/x", "a0", "a0\0", ""].map(may),
        [true, true, false, false],
        "C-61: the whole range needs the permission"
    );
}

#[test]
fn ranges_nested_steps_and_history_need_their_permissions_c61() {
    use protocol::history::HistoryAction;
    use protocol::transaction::{Action, RangeRead, TransactionBuilder};

    let mut log = Log::restricted();
    log.change(ROOT, "ann", Grant(Rights::READ, b"r/"));
    let read = |to| Step::new(Action::ReadRange(RangeRead { from: b"a/", to, ..RangeRead::default() }));
    let remove = |from, to| Step::new(Action::RemoveRange { from, to });
    let own = Step::change(update(b"a/1"));
    let mut inner = TransactionBuilder::default();
    assert!(inner.then(own) && inner.otherwise(Step::change(update(b"b/1"))));
    let refused = [
        log.transact(ANN, |builder| builder.then(own) && builder.then(read(b"a1"))),
        log.transact(ANN, |builder| builder.then(own) && builder.then(read(b""))),
        log.transact(ANN, |builder| builder.then(remove(b"a/", b"b"))),
        log.transact(ANN, |builder| builder.then(remove(b"r/", b"r0"))),
        log.transact(ANN, |builder| builder.condition(Condition::missing(b"a/").up_to(b"b")) && builder.then(own)),
        log.transact(ANN, |builder| builder.then(Step::new(Action::Nested(inner.transaction())))),
        log.ask(ANN, &Command::History(HistoryAction::On)),
    ];
    assert_eq!((refused, log.0.keys()), ([Outcome::Denied; 7], 0));
    log.transact(ANN, |builder| builder.then(remove(b"a/", b"a0")) && builder.then(own) && builder.then(read(b"a0")));
    assert_eq!(log.0.keys(), 1);
}

#[test]
fn closing_a_named_lease_needs_permission_for_its_keys_c87() {
    let mut log = Log::restricted();
    log.ask(ROOT, &Command::OpenNamedLease { name: 7, ttl_ms: 60_000 });
    let close = Command::CloseLease { lease: protocol::SessionId(log.0.applied().0) };
    for key in [b"a/1", b"b/1"] {
        log.transact(ROOT, |builder| builder.then(Step::change(update(key)).with_ttl(Ttl::Named(7))));
    }
    assert_eq!((log.ask(ANN, &close), log.0.keys()), (Outcome::Denied, 2));
    log.ask(ROOT, &Command::Remove { key: b"b/1" });
    assert_eq!((log.ask(ANN, &close), log.0.keys()), (Outcome::SessionClosed, 0));
}

#[test]
fn from_level_7_attaching_to_a_named_lease_needs_permission_for_its_keys_c87() {
    const DONE: Outcome = Outcome::TransactionResult { held: true };
    for (level, foreign) in [(6, DONE), (7, Outcome::Denied)] {
        let mut log = Log::restricted();
        log.0.reach_level(Index(1), level);
        let lease = log.open(BOB, &Command::OpenNamedLease { name: 7, ttl_ms: 60_000 });
        let mut attach =
            |user, key, ttl| log.transact(user, |builder| builder.then(Step::change(update(key)).with_ttl(ttl)));
        assert_eq!([b"b/1", b"b/2"].map(|key| attach(BOB, key, Ttl::Named(7))), [DONE; 2]);
        assert_eq!([Ttl::Named(7), Ttl::With(lease)].map(|ttl| attach(ANN, b"a/1", ttl)), [foreign; 2]);
    }
}

#[test]
fn a_named_lease_is_listed_only_for_users_who_may_read_its_keys_c87() {
    let mut log = Log::restricted();
    log.open(BOB, &Command::OpenNamedLease { name: 7, ttl_ms: 60_000 });
    let listings = |log: &Log, user| {
        let names = log.0.named_leases(&NamedLeaseQuery::Names(user), Default::default()).names;
        (names, log.0.leases(user, SessionId(0), Default::default()).count())
    };
    assert_eq!(listings(&log, ANN), (Some(vec![7]), 1));
    log.transact(BOB, |builder| builder.then(Step::change(update(b"b/1")).with_ttl(Ttl::Named(7))));
    assert_eq!([ANN, BOB, ROOT].map(|user| listings(&log, user)), [(None, 0), (Some(vec![7]), 1), (Some(vec![7]), 1)]);
}

#[test]
fn a_token_of_level_8_has_its_lifetime_and_keeps_the_auth_revision_c92() {
    let mut log = Log::restricted();
    log.0.reach_level(Index(1), 8);
    let before = log.0.users().auth_revision();
    assert_eq!(log.change(UserId::LOCAL, "ann", UserAction::AddTokenWithTtl(&[1; 32], 500)), Outcome::Updated);
    assert_eq!(log.0.users().tokens().expiry_of(ANN, &[1; 32]).map(|time| time.0), Some(500));
    assert_eq!(log.0.users().auth_revision(), before);
    log.change(UserId::LOCAL, "ann", UserAction::AddToken(&[2; 32]));
    assert_eq!(log.0.users().auth_revision(), log.0.applied(), "the older entry keeps its result");
}

#[test]
fn a_revocation_that_would_not_take_the_right_away_is_refused() {
    let mut log = Log::restricted();
    log.change(ROOT, "ann", Grant(BOTH, b"a/x/"));
    for prefix in [&b"a/x/"[..], b"b/"] {
        assert_eq!(log.change(ROOT, "ann", Revoke(BOTH, prefix)), Outcome::UsersRefused(UsersRefusal::NotGranted));
    }
    assert_eq!(log.change(ROOT, "ann", Revoke(Rights::WRITE, b"")), Outcome::Updated);
    assert_eq!([Rights::READ, Rights::WRITE].map(|right| log.0.users().may(ANN, right, b"a/x/1")), [true, false]);
}

#[test]
fn a_user_has_a_bounded_number_of_permissions() {
    let mut log = Log::restricted();
    for number in 1..limits::GRANTS_PER_USER_MAX {
        assert_eq!(log.change(ROOT, "ann", Grant(BOTH, &number.to_le_bytes())), Outcome::Updated);
    }
    let before = log.0.digest();
    assert_eq!(log.change(ROOT, "ann", Grant(BOTH, b"more")), Outcome::UsersRefused(UsersRefusal::TooMany));
    assert_eq!(log.0.digest(), before);
    log.change(ROOT, "ann", Revoke(BOTH, b"a/"));
    assert_ne!(log.0.digest(), before);
}

fn edge_key() -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(prop_oneof![Just(0), Just(254), Just(255)], 0..3)
}

proptest! {
    #[test]
    fn a_prefix_covers_a_range_exactly_if_it_has_all_its_keys_c61(prefix in edge_key(), rest in edge_key(), to in edge_key()) {
        let from = [&prefix[..], &rest].concat();
        let bytes = [0, 1, 254, 255];
        let keys = bytes.iter().flat_map(|first| bytes.map(|second| vec![*first, second])).chain(bytes.map(|byte| vec![byte]));
        let mut inside = keys.filter(|key| *key >= from && (to.is_empty() || *key < to));
        prop_assert_eq!(covers(&prefix, &from, &to), inside.all(|key| key.starts_with(&prefix)));
    }
}

#[test]
fn a_snapshot_ends_the_logins_of_users_whose_password_differs_c62() {
    let [old, new] = [1, 2].map(|salt| PasswordHash::with_bcrypt(b"secret", 4, [salt; 16]).expect("a hash"));
    let [mut behind, mut ahead] = [Log::restricted(), Log::restricted()];
    for log in [&mut behind, &mut ahead] {
        log.change(ROOT, "ann", SetPassword(Some(old.as_bytes())));
        log.change(ROOT, "bob", SetPassword(Some(old.as_bytes())));
    }
    ahead.change(ROOT, "ann", SetPassword(None));
    let removal = ahead.0.applied();
    ahead.change(ROOT, "ann", SetPassword(Some(new.as_bytes())));
    let ended = |log: &Log| [ANN, BOB].map(|user| log.0.users().logins_ended_at(user));
    assert_eq!(ended(&ahead), [removal, Index(0)]);
    // Only the replicated part of the users is in a snapshot.
    let users = crate::Users::of(ahead.0.users().table().clone(), Vec::new()).expect("they fit").into();
    drop(behind.0.replace(crate::Restored { users, ..crate::for_tests::reloaded(&mut ahead.0) }));
    assert_eq!(ended(&behind), [ahead.0.applied(), Index(0)]);
    assert_eq!(behind.0.digest(), ahead.0.digest());
}
