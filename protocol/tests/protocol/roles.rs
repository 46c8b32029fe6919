//! The formats of roles and of bcrypt passwords. The expected bytes follow the documented layouts.

use raftkv_protocol::UserId;
use raftkv_protocol::command::{Command, level_of};
use raftkv_protocol::password::PasswordHash;
use raftkv_protocol::roles::{AuthChange, BOUND_BYTES_MAX, KeyRange, Permission, ROLES_LEVEL, Role};
use raftkv_protocol::users::{Rights, USERS_LEVEL, UserAction, UserChange};

use crate::common::encoded_command;

/// etcd 3.4 has stored this hash for the password `secret`.
const FROM_ETCD: &str = "$2a$10$DnREgbyN/qvucxrLHzM9NeMyuNuB13YL8J88rXkzLEJSVPpGH.7m2";

#[test]
fn a_token_with_a_lifetime_has_its_layout_and_needs_level_8() {
    let command = Command::ChangeUsers(UserChange { name: "u", action: UserAction::AddTokenWithTtl(&[9; 32], 258) });
    let encoded = encoded_command(command);
    assert!(encoded.ends_with(&[&b"\x07\0\0\0\x01\0\0\0u\x20\0\0\0"[..], &[9; 32], b"\x02\x01\0\0\0\0\0\0"].concat()));
    assert_eq!((Command::decode(&encoded), level_of(&encoded)), (Ok(command), 8));
}

#[test]
fn each_change_has_its_layout_and_needs_level_7() {
    let (role, user, key, end) = ("r", "u", &b"a"[..], &b"\0"[..]);
    let changes: [(AuthChange<'_>, &[u8]); 8] = [
        (AuthChange::AddRole { role }, b"\x01\0\0\0\x01\0\0\0r"),
        (AuthChange::RemoveRole { role }, b"\x02\0\0\0\x01\0\0\0r"),
        (
            AuthChange::GrantPermission { role, rights: Rights::WRITE, key, end },
            b"\x03\x02\0\0\x01\0\0\0r\x01\0\0\0a\x01\0\0\0\0",
        ),
        (AuthChange::RevokePermission { role, key, end: &[] }, b"\x04\0\0\0\x01\0\0\0r\x01\0\0\0a\0\0\0\0"),
        (AuthChange::GrantRole { role, user }, b"\x05\0\0\0\x01\0\0\0r\x01\0\0\0u"),
        (AuthChange::RevokeRole { role, user }, b"\x06\0\0\0\x01\0\0\0r\x01\0\0\0u"),
        (AuthChange::Enable, b"\x07\0\0\0"),
        (AuthChange::Disable, b"\x08\0\0\0"),
    ];
    for (change, body) in changes {
        let command = Command::ChangeAuth(change);
        let bytes = encoded_command(command);
        assert_eq!(bytes, [&[25, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0], body].concat(), "{change}");
        assert_eq!((Command::decode(&bytes), command.encoded_len()), (Ok(command), bytes.len()));
        assert_eq!([level_of(&bytes), command.level()], [ROLES_LEVEL; 2]);
        assert!((0..bytes.len()).all(|length| Command::decode(&bytes[..length]).is_err()));
    }
}

#[test]
fn a_change_beyond_the_rules_is_not_decoded() {
    let grant = |role, rights, key| AuthChange::GrantPermission { role, rights, key, end: &[] };
    let long = [1; BOUND_BYTES_MAX + 1];
    for change in [grant("a b", Rights::READ, b"k"), grant("r", Rights::ALL, b"k"), grant("r", Rights::READ, &long)] {
        assert!(Command::decode(&encoded_command(Command::ChangeAuth(change))).is_err(), "{change}");
    }
}

#[test]
fn a_list_of_roles_has_its_layout_and_must_be_sorted() {
    let mut role = Role::new("r");
    role.permissions.push(Permission { rights: Rights::READ, keys: KeyRange::prefix(b"a") });
    role.users.push(UserId(2));
    let mut bytes = Vec::new();
    Role::encode_list(std::slice::from_ref(&role), &mut bytes);
    assert_eq!(bytes, b"\x01\0\0\0\0\x01\0\0\0r\x01\0\0\0\x01\x01\0\0\0a\x01\0\0\0b\x01\0\0\0\x02\0\0\0");
    assert_eq!(Role::take_list(&mut &bytes[..]), Ok(vec![role.clone()]));

    bytes.clear();
    Role::encode_list(&[role.clone(), role], &mut bytes);
    assert!(Role::take_list(&mut &bytes[..]).is_err());
}

#[test]
fn a_range_is_shown_in_the_form_in_which_it_is_typed() {
    let ranges = [
        (KeyRange::prefix(b""), "''"),
        (KeyRange::prefix(b"a/"), "'a/'"),
        (KeyRange::prefix(b"\xff"), "'\\xff'"),
        (KeyRange::one(b"a\n"), "--key 'a\\n'"),
        (KeyRange::between(b"a", b""), "--from 'a'"),
        (KeyRange::between(b"a", b"c"), "--from 'a' --to 'c'"),
    ];
    for (range, shown) in ranges {
        assert_eq!(range.to_string(), shown);
    }
}

#[test]
fn a_bcrypt_hash_of_etcd_verifies_and_is_written_back_unchanged() {
    let hash = PasswordHash::from_bcrypt(FROM_ETCD).expect("it is valid");
    assert!(hash.verify(b"secret") && !hash.verify(b"secret!"));
    assert_eq!(hash.to_bcrypt().as_deref(), Some(FROM_ETCD));
    assert_eq!(PasswordHash::from_bytes(hash.as_bytes()), Some(hash));
    assert_eq!(PasswordHash::decoy().to_bcrypt(), None);

    let with_cost =
        |cost: &str| PasswordHash::from_bcrypt(&[&FROM_ETCD[..4], cost, &FROM_ETCD[6..]].concat()).is_some();
    assert_eq!(["03", "04", "14", "15", "31"].map(with_cost), [false, true, true, false, false]);
    assert_eq!(PasswordHash::from_bcrypt(&FROM_ETCD[1..]), None);
}

#[test]
fn only_a_bcrypt_password_raises_the_level_of_a_change_to_a_user() {
    let bcrypt = PasswordHash::from_bcrypt(FROM_ETCD).expect("it is valid");
    for (hash, level) in [(PasswordHash::decoy(), USERS_LEVEL), (bcrypt, ROLES_LEVEL)] {
        for action in [UserAction::Add(Some(hash.as_bytes())), UserAction::SetPassword(Some(hash.as_bytes()))] {
            assert_eq!(level_of(&encoded_command(Command::ChangeUsers(UserChange { name: "app", action }))), level);
        }
    }
}
