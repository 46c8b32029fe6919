//! Tests of roles, and of the union of permissions.

use protocol::roles::AuthChange::{
    self, AddRole, Disable, Enable, GrantPermission, GrantRole, RemoveRole, RevokePermission, RevokeRole,
};
use protocol::roles::{KeyRange, ROLES_LEVEL, Role};
use protocol::transaction::Action;
use protocol::{Entry, EntryKind, Position, Term};

use super::*;
use crate::Users;

const ANYBODY: UserId = UserId::ANONYMOUS;
const DONE: Outcome = Outcome::TransactionResult { held: true };

impl Log {
    fn with_roles() -> Log {
        let mut log = Log::restricted();
        log.0.reach_level(Index(1), ROLES_LEVEL);
        log
    }

    fn auth(&mut self, user: UserId, change: AuthChange<'_>) -> Outcome {
        self.ask(user, &Command::ChangeAuth(change))
    }

    /// Gives a user a role with this permission, and adds the role if it is new.
    fn give(&mut self, user: &str, role: &str, rights: Rights, KeyRange { key, end }: &KeyRange) {
        self.auth(UserId::LOCAL, AddRole { role });
        let changes = [GrantPermission { role, rights, key, end }, GrantRole { role, user }];
        assert_eq!(changes.map(|change| self.auth(UserId::LOCAL, change)), [Outcome::Updated; 2]);
    }

    fn remove_range(&mut self, user: UserId, from: &[u8], to: &[u8]) -> Outcome {
        self.transact(user, |builder| builder.then(Step::new(Action::RemoveRange { from, to })))
    }
}

#[test]
fn each_change_to_a_role_applies_to_its_users_at_once_c110() {
    let mut log = Log::with_roles();
    let (role, user, key, end) = ("web", "ann", &b"k"[..], &[][..]);
    for taking in [
        GrantPermission { role, rights: Rights::READ, key, end },
        RevokePermission { role, key, end },
        RevokeRole { role, user },
        RemoveRole { role },
    ] {
        log.give(user, role, BOTH, &KeyRange::one(key));
        assert_ne!(log.ask(ANN, &update(key).into()), Outcome::Denied);
        let others = [(ANN, &b"k\0"[..]), (ANN, b"j"), (BOB, key)];
        assert_eq!(others.map(|(user, key)| log.ask(user, &update(key).into())), [Outcome::Denied; 3]);
        assert_eq!(log.auth(ANN, taking), Outcome::Denied);
        let before = log.0.digest();
        log.auth(ROOT, taking);
        assert_ne!(log.0.digest(), before, "C-110: {taking}");
        assert_eq!(log.ask(ANN, &update(key).into()), Outcome::Denied, "C-110: {taking}");
    }
    assert_eq!(log.auth(ROOT, AddRole { role }), Outcome::Created);
    assert_eq!(log.0.users().roles(), [Role::new(role)], "a new role of the same name has no users");
}

#[test]
fn everyone_has_the_roles_of_default_while_it_has_no_password_c60() {
    let mut log = Log::with_roles();
    log.give("default", "public", Rights::READ, &KeyRange::prefix(b"p/"));
    log.give("bob", "public", Rights::READ, &KeyRange::prefix(b"p/"));
    log.give("bob", "secret", Rights::READ, &KeyRange::prefix(b"s/"));
    let readers = |log: &Log| [ANYBODY, ANN, BOB].map(|user| log.0.users().may(user, Rights::READ, b"p/1"));
    assert_eq!(readers(&log), [true; 3]);
    let seen = log.0.users().list_roles(ANN);
    assert_eq!((seen.len(), &seen[0].users[..]), (1, &[UserId::DEFAULT][..]));
    log.change(ROOT, "default", SetPassword(Some(PasswordHash::decoy().as_bytes())));
    assert_eq!(readers(&log), [false, false, true]);
}

#[test]
fn adjacent_prefixes_add_up_only_in_the_entries_of_level_7_c110() {
    for (level, across) in [(6, Outcome::Denied), (ROLES_LEVEL, DONE)] {
        let mut log = Log::restricted();
        log.0.reach_level(Index(1), level);
        log.change(ROOT, "ann", Grant(BOTH, b"a0"));
        let ends = [&b"a0"[..], b"a1", b"a1\0"];
        assert_eq!(ends.map(|to| log.remove_range(ANN, b"a/", to)), [DONE, across, Outcome::Denied], "C-110");
    }
}

#[test]
fn authentication_needs_root_with_its_role_and_root_then_keeps_it_c111() {
    let (mut log, role, user) = (Log::default(), "root", "root");
    assert_eq!(log.auth(ANYBODY, Enable), UsersRefusal::NoRootUser.into());
    log.change(ANYBODY, user, Add(None));
    log.change(ANYBODY, user, Grant(Rights::ADMIN, b""));
    assert_eq!(log.auth(ANYBODY, Enable), UsersRefusal::NoRootRole.into());
    log.change(ANYBODY, user, Revoke(BOTH, b""));
    log.give("default", "public", Rights::READ, &KeyRange::prefix(b""));
    assert_eq!([GrantRole { role, user }, Enable].map(|change| log.auth(ANYBODY, change)), [Outcome::Updated; 2]);
    assert!(log.0.users().is_unauthenticated(ANYBODY) && log.0.users().is_admin(ROOT));

    let refused = [
        log.auth(ROOT, RevokeRole { role, user }),
        log.auth(ROOT, RemoveRole { role }),
        log.change(ROOT, user, Remove),
    ];
    assert_eq!(refused, [UsersRefusal::RootNeeded.into(); 3]);
    log.change(ROOT, "default", SetPassword(Some(PasswordHash::decoy().as_bytes())));
    assert_eq!([ANYBODY, ROOT].map(|user| log.auth(user, Disable)), [Outcome::Denied, Outcome::Updated]);
    assert_eq!(log.0.users().table().accounts[0], Users::default().table().accounts[0]);
    assert_eq!(log.change(ANYBODY, user, Remove), Outcome::Removed);
    assert!(log.0.users().role(role).is_none(), "nobody holds the role, and it was never added");
}

#[test]
fn the_name_root_alone_gives_a_user_nothing_c111() {
    let mut log = Log::with_roles();
    log.auth(ROOT, GrantRole { role: "root", user: "ann" });
    assert_eq!(log.change(ANN, "root", Revoke(BOTH, b"")), Outcome::Updated);
    assert_eq!(log.ask(ROOT, &update(b"k").into()), Outcome::Denied);
    assert_eq!(log.change(ANN, "root", Remove), Outcome::Removed);
    assert_eq!(log.auth(ANN, RevokeRole { role: "root", user: "ann" }), LAST);
}

#[test]
fn a_lease_needs_permission_for_its_keys_but_not_for_the_gaps_c87() {
    let mut log = Log::with_roles();
    log.give("ann", "web", Rights::WRITE, &KeyRange::one(b"c"));
    log.give("ann", "web", Rights::WRITE, &KeyRange::between(b"x", b""));
    let lease = log.open(ROOT, &Command::OpenNamedLease { name: 7, ttl_ms: 60_000 });
    let attach = |log: &mut Log, user, key| {
        log.transact(user, |builder| builder.then(Step::change(update(key)).with_ttl(Ttl::Named(7))))
    };
    for key in [&b"a/1"[..], b"a/2", b"c", b"x", b"z"] {
        assert_eq!(attach(&mut log, ANN, key), DONE);
    }
    for foreign in [&b"a"[..], b"a0", b"c\0", b"w"] {
        attach(&mut log, ROOT, foreign);
        assert_eq!(log.ask(ANN, &Command::CloseLease { lease }), Outcome::Denied);
        log.ask(ROOT, &Command::Remove { key: foreign });
    }
    assert_eq!((log.ask(ANN, &Command::CloseLease { lease }), log.0.keys()), (Outcome::SessionClosed, 0));
}

#[test]
fn roles_are_bounded_in_number_and_size() {
    let users = Log::restricted().0.users().clone();
    let fit = |count: usize, holders: &[UserId]| {
        let mut roles: Vec<Role> = (0..count).map(|number| Role::new(&format!("{number:04}"))).collect();
        roles.iter_mut().for_each(|role| role.users = holders.to_vec());
        Users::of(users.table().clone(), roles).is_some()
    };
    assert!(fit(crate::limits::ROLES_MAX, &[]) && !fit(crate::limits::ROLES_MAX + 1, &[]));
    assert!(fit(crate::limits::ROLES_PER_USER_MAX, &[ANN, BOB]) && !fit(crate::limits::ROLES_PER_USER_MAX + 1, &[ANN]));
    assert!(!fit(1, &[UserId(9)]), "there is no such user");

    let mut log = Log::with_roles();
    log.auth(ROOT, AddRole { role: "web" });
    let mut grant = |byte| {
        let key = &[byte; base::limits::KEY_BYTES_MAX];
        log.auth(ROOT, GrantPermission { role: "web", rights: BOTH, key, end: &[255; base::limits::KEY_BYTES_MAX] })
    };
    let refusal = (1..255).map(&mut grant).enumerate().find(|(_, outcome)| *outcome != Outcome::Updated);
    assert_eq!(refusal, Some((95, UsersRefusal::TooMany.into())));
}

#[test]
fn a_restart_foresees_the_changes_to_roles_in_its_log_c59() {
    let mut log = Log::default();
    log.change(ANYBODY, "root", Add(None));
    let entries = [GrantRole { role: "root", user: "root" }, Enable].map(|change| {
        let mut body = Vec::new();
        Command::ChangeAuth(change).encode(&mut body);
        assert!(Command::changes_users(&body));
        Entry::after(&Position::default(), Term(1), EntryKind::Command, body)
    });
    let mut prediction = crate::Prediction::new(log.0.users().clone());
    for entry in &entries {
        prediction.add(entry);
    }
    assert!(prediction.users().is_restricted());
}

/// Short keys of few bytes, so that ranges often touch, overlap and reach the ends.
fn bound() -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(prop_oneof![Just(0), Just(1), Just(255)], 0..3)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(testkit::amount(64, 256)))]

    #[test]
    fn a_range_is_permitted_exactly_if_each_of_its_keys_is_c110(
        prefixes in proptest::collection::vec(bound(), 0..3),
        ranges in proptest::collection::vec((0..2_usize, bound(), bound()), 0..6),
    ) {
        let mut log = Log::with_roles();
        log.change(ROOT, "ann", Revoke(BOTH, b""));
        for prefix in &prefixes {
            log.change(ROOT, "ann", Grant(Rights::READ, prefix));
        }
        for (role, key, end) in &ranges {
            log.give("ann", ["one", "two"][*role], Rights::READ, &KeyRange { key: key.clone(), end: end.clone() });
        }
        let contains = |(_, first, end): &(usize, Vec<u8>, Vec<u8>), key: &[u8]| match &end[..] {
            [] => key == first,
            end => !first.is_empty() && key >= &first[..] && (end == [0] || key < end),
        };
        let is_granted =
            |key: &[u8]| prefixes.iter().any(|prefix| key.starts_with(prefix)) || ranges.iter().any(|range| contains(range, key));

        // Every bound of a permission is among these keys, so each gap begins with one of them.
        let mut keys = vec![Vec::new()];
        for length in 0..3 {
            let shorter = keys.iter().filter(|key| key.len() == length);
            keys.extend(shorter.flat_map(|key| [0, 1, 2, 255].map(|byte| [&key[..], &[byte]].concat())).collect::<Vec<_>>());
        }
        keys.sort();
        let users = log.0.users();
        for (place, from) in keys.iter().enumerate().skip(1) {
            prop_assert_eq!(users.may(ANN, Rights::READ, from), is_granted(from));
            prop_assert!(!users.may(ANN, Rights::WRITE, from));
            let gap = keys[place..].iter().find(|key| !is_granted(key));
            let may = |to: &[u8]| users.may_range(ANN, Rights::READ, from, to);
            prop_assert_eq!(may(&[]), gap.is_none());
            if let Some(gap) = gap.filter(|gap| *gap != from) {
                let beyond = [&gap[..], &[0]].concat();
                prop_assert!(may(gap) && !may(&beyond));
            }
        }
    }
}
