//! Permissions that change while a request is in flight.

use kv::sessions::Origin;
use protocol::UserId;
use protocol::password::PasswordHash;
use protocol::users::{Rights, UserAction, UserChange};
use protocol::watch::{Start, Watch};

use super::*;
use crate::replica::{Credential, RecentChanges, WriteResult};

const DENIED: [(u64, Seen); 1] = [(1, Seen::Refused(Reason::Denied))];

/// Takes all permissions from `default`, and writes a secret.
fn restrict(store: &mut Store) {
    let change = |name, action| Command::ChangeUsers(UserChange { name, action });
    for command in [
        change("root", UserAction::Add(None)),
        change("root", UserAction::Grant(Rights::ADMIN, b"")),
        change("default", UserAction::Revoke(Rights::ALL, b"")),
        Command::Update { key: b"a", value: b"secret" },
    ] {
        let revision = store.applied().next();
        store.execute(revision, Origin { user: UserId::LOCAL, ..Origin::default() }, &command);
        store.publish(revision);
    }
}

fn login_of_app(users: &kv::Users) -> Identity {
    Identity::new(users.named("app").expect("it was added"), users)
}

#[test]
fn a_read_is_authorised_by_the_state_that_it_returns_c59() {
    for query in [Query::Get(b"a"), Query::Expiry(b"a"), scan(None, b"b")] {
        let mut rig = Rig::new();
        rig.read(1, query);
        let token = rig.end_turn();
        restrict(&mut rig.store);
        rig.permit(token, true);
        assert_eq!(rig.responses(0), DENIED, "C-59: the read must be denied");
    }
}

#[test]
fn a_view_that_is_opened_after_the_revocation_shows_nothing_c59() {
    let mut rig = Rig::new();
    rig.permitted(1, scan(None, b"a"));
    restrict(&mut rig.store);
    let view = rig.open_view(|_, _| {});
    assert_eq!(rig.responses(0), DENIED);
    rig.read(1, scan(Some(view), b"a"));
    rig.answer(true);
    assert_eq!(rig.responses(0), DENIED);
}

#[test]
fn a_watch_gets_no_change_from_after_its_revocation_c59() {
    let mut rig = Rig::new();
    rig.store.record();
    rig.permitted(
        1,
        Query::Watch { watch: Watch { from: b"a", start: Start::Now, ..Watch::default() }, with_previous: false },
    );
    rig.service.complete(Completion::RecentChanges(Box::new(RecentChanges::after(Index(3)))));
    rig.answer(true);
    assert_eq!(rig.responses(0), [(1, Seen::Events)]);
    restrict(&mut rig.store);
    rig.service.complete(Completion::Changes(Arc::new(rig.store.take_changes())));
    rig.answer(true);
    assert_eq!(rig.responses(0), DENIED, "C-59: the watch must be denied");
    assert!(rig.service.watches.is_empty());
}

#[test]
fn after_a_start_no_view_shows_what_the_log_forbids_c59() {
    let (mut rig, mut later) = (Rig::new(), Store::new());
    restrict(&mut later);
    rig.service.published.users.set(later.users().clone(), true);
    let view = rig.store.open_view(1).expect("the first view");
    rig.read(1, scan(Some(view), b"a"));
    assert_eq!(rig.responses(0), DENIED);
}

#[test]
fn no_write_is_forwarded_before_the_node_has_applied_its_log_c391() {
    let (mut rig, put) = (Rig::new(), Command::Put { key: b"a", value: b"new" });
    assert!(matches!(rig.submit_by(Route::Attempt, put), Some(Request::Propose { may_forward: false, .. })));
    rig.service.published.set_replayed_at(Index(3));
    assert!(matches!(rig.submit_by(Route::Attempt, put), Some(Request::Propose { may_forward: true, .. })));
}

#[test]
fn a_forwarded_request_of_an_unknown_certificate_names_the_known_users_c391() {
    let mut rig = Rig::new();
    rig.service.published.set_replayed_at(Index(3));
    rig.connection.caller = Caller::remote(None, vec!["app".to_owned()]);
    let renewal = Command::KeepLeases(protocol::command::Leases::one(&[1, 0, 0, 0, 0, 0, 0, 0]));
    for command in [Command::Put { key: b"a", value: b"new" }, renewal] {
        let Some(Request::Propose { credential, .. }) = rig.submit_by(Route::Attempt, command) else {
            panic!("{command:?} is proposed")
        };
        assert_eq!(credential, Credential::of_users(rig.store.users()), "{command:?}");
    }
}

#[test]
fn an_action_is_audited_even_if_its_client_has_gone_c64() {
    let mut rig = Rig::new();
    let reply_to = rig.submit(Command::ChangeUsers(UserChange { name: "app", action: UserAction::Add(None) }));
    rig.service.close(&mut rig.connection);
    let (result, same_tag) =
        (WriteResult::Unknown { reason: Reason::Deadline }, rig.service.reply_to(ID, RequestId(1)));
    rig.service.complete(Completion::Write { reply_to: same_tag, result, credit: false });
    assert_eq!(rig.service.audited.len(), 1, "C-64: another request with the same tag does not complete it");
    rig.service.complete(Completion::Write { reply_to, result, credit: true });
    assert!(rig.service.audited.is_empty());
}

/// Counterexample: a node that is behind accepts a replaced password, and that client writes from then on.
#[test]
fn a_login_without_a_majority_ends_with_its_password_unless_a_permit_has_confirmed_it_c62() {
    let [old, new] = [1, 2].map(|salt| PasswordHash::with_bcrypt(b"secret", 4, [salt; 16]).expect("a hash"));
    let change = |rig: &mut Rig, action| {
        let (revision, command) =
            (rig.store.applied().next(), Command::ChangeUsers(UserChange { name: "app", action }));
        rig.store.execute(revision, Origin { user: UserId::LOCAL, ..Origin::default() }, &command);
        rig.store.publish(revision);
        rig.service.published.users.set(rig.store.users().clone(), false);
    };
    for is_replaced in [false, true] {
        let mut rig = Rig::new();
        restrict(&mut rig.store);
        change(&mut rig, UserAction::Add(Some(old.as_bytes())));
        change(&mut rig, UserAction::Grant(Rights::ALL, b""));
        let app = rig.store.users().named("app").expect("it was added").user.id;
        rig.service.log_in(&mut rig.connection, RequestId(1), "app", b"secret").expect("it begins");
        let login = rig.service.take_logins().pop().expect("there is no leader to ask").pending;
        let accepted = Verification::Accepted(login_of_app(rig.store.users()).only_with(&old));
        Service::finish_login(&mut rig.connection, login, accepted, &mut |_, _| {});

        let call = Call::new(RequestId(2), Time::NEVER);
        let local = rig.service.read(&mut rig.connection, call, Query::Get(b"a"), ReadMode::Local);
        rig.service.due.extend(local.expect("the user may read"));
        rig.answer(true);
        assert_eq!(rig.responses(0), [(2, Seen::Value(b"secret".to_vec()))]);
        assert_eq!(rig.connection.caller.login().credential_as(app), Credential::of(&old));

        if is_replaced {
            change(&mut rig, UserAction::SetPassword(Some(new.as_bytes())));
        }
        rig.permitted(1, Query::Get(b"a"));
        assert_eq!(rig.responses(0) == DENIED, is_replaced);
        change(&mut rig, UserAction::SetPassword(Some(new.as_bytes())));
        assert_eq!(rig.service.writer(&mut rig.connection), Some(if is_replaced { UserId::ANONYMOUS } else { app }));
    }
}

/// A restarted node knows the newest password from its log, but reads the state of its snapshot.
#[test]
fn an_unconfirmed_login_is_valid_in_older_users_and_its_watch_is_confirmed_too_c62() {
    let [old, new] = [1, 2].map(|salt| PasswordHash::with_bcrypt(b"secret", 4, [salt; 16]).expect("a hash"));
    let mut store = Store::new();
    let mut users_after = |action| {
        let (revision, command) = (store.applied().next(), Command::ChangeUsers(UserChange { name: "app", action }));
        store.execute(revision, Origin { user: UserId::LOCAL, ..Origin::default() }, &command);
        store.publish(revision);
        store.users().clone()
    };
    let older = users_after(UserAction::Add(Some(old.as_bytes())));
    let known = users_after(UserAction::SetPassword(Some(new.as_bytes())));
    let later = users_after(UserAction::SetPassword(Some(old.as_bytes())));
    let app = known.named("app").expect("it was added").user.id;
    let (mut caller, mut of_watch) = (Caller::default(), login_of_app(&known).only_with(&new));
    caller.unconfirmed_at = known.revision();
    caller.set_login(of_watch);
    assert_eq!([&older, &known, &later].map(|users| caller.user(users)), [app, app, UserId::ANONYMOUS]);
    caller.confirm(&mut of_watch, &known);
    assert_eq!([caller.user(&later), caller.user_of(of_watch, &later)], [app; 2]);
}
