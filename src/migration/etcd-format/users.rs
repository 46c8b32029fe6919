//! Reads the users and roles of a snapshot of etcd (C-113). Whatever cannot be kept is refused by its name, because a
//! cluster without it would admit too many clients, or too few.

use etcd_wire::messages::{self, UserAddOptions};
use kv::Users;
use kv::limits::{ROLES_MAX, ROLES_PER_USER_MAX, USERS_BYTES_MAX, USERS_MAX};
use protocol::password::{BCRYPT_COSTS, PasswordHash};
use protocol::roles::{KeyRange, Permission, ROOT_NAME, Role};
use protocol::users::{Account, DEFAULT_NAME, NAME_BYTES_MAX, User, UserTable, is_name};
use protocol::{Index, UserId};

use super::bolt::{File, ReadError};
use super::{Obstacle, Substitutes};

const RENAME: &str = "add it again under another name, and delete the old one";

/// The result must not be used for a cluster if this adds to `obstacles`.
pub(super) fn read(file: &mut File<'_>, obstacles: &mut Vec<Obstacle>) -> Result<Users, ReadError> {
    let mut is_enabled = false;
    file.bucket("auth", &mut |name, value| {
        is_enabled |= name == b"authEnabled" && value == [1];
        Ok(())
    })?;
    let mut roles = Vec::new();
    let mut substitutes = Substitutes::default();
    file.bucket("authRoles", &mut |name, record| {
        if name == Substitutes::ROLE.as_bytes() {
            substitutes = Substitutes::of_role(record)?;
        } else {
            roles.push(read_role(name, record, obstacles)?);
        }
        Ok(())
    })?;
    if obstacles.is_empty() && !roles.is_sorted_by(|first, second| first.name < second.name) {
        return Err(ReadError::Damaged(0, "the roles are out of order"));
    }
    let initial = Users::default();
    let mut table = UserTable { revision: Index(1), ..initial.table().clone() };
    file.bucket("authUsers", &mut |name, record| {
        add_user(&mut table, &mut roles, name, record, &substitutes, obstacles)
    })?;
    if !is_enabled && roles.is_empty() && table.accounts.len() == 1 {
        return Ok(initial);
    }
    if is_enabled {
        table.accounts[0].user.grants.clear();
    }
    let too_many = excess(table.accounts.len() - 1, roles.len());
    let Some(users) = Users::of(table, roles) else {
        obstacles.push(too_many);
        return Ok(initial);
    };
    let has_root = users.named(ROOT_NAME).is_some_and(|root| users.is_root(root.user.id));
    if is_enabled && !has_root && obstacles.is_empty() {
        return Err(ReadError::Damaged(0, "authentication is on, but there is no user root with the role root"));
    }
    Ok(users)
}

fn read_role(name: &[u8], record: &[u8], obstacles: &mut Vec<Obstacle>) -> Result<Role, ReadError> {
    let mut role = Role::new(&checked_name("role", name, obstacles));
    for permission in messages::Role::decode(record)?.key_permission.iter() {
        let permission = messages::Permission::decode(permission)?;
        let keys = KeyRange { key: permission.key.to_vec(), end: permission.range_end.to_vec() };
        if !keys.is_within_limit() {
            let why = "has a permission whose key or end is longer than 4 KiB";
            obstacles.push(obstacle("role", name, why, "revoke it with `etcdctl role revoke-permission`"));
            continue;
        }
        // A permission of an unknown type allows nothing in etcd.
        role.permissions.extend(permission.perm_type.map(|kind| Permission { rights: kind.rights(), keys }));
    }
    // etcd can list a range twice, and then grants the rights of both.
    role.permissions
        .sort_by(|first, second| (&first.keys.key, &first.keys.end).cmp(&(&second.keys.key, &second.keys.end)));
    role.permissions.dedup_by(|later, earlier| {
        let is_same = later.keys == earlier.keys;
        if is_same {
            earlier.rights = earlier.rights.with(later.rights);
        }
        is_same
    });
    Ok(role)
}

fn add_user(
    table: &mut UserTable,
    roles: &mut Vec<Role>,
    name: &[u8],
    record: &[u8],
    substitutes: &Substitutes,
    obstacles: &mut Vec<Obstacle>,
) -> Result<(), ReadError> {
    let record = messages::User::decode(record)?;
    let text = checked_name("user", name, obstacles);
    if text == DEFAULT_NAME {
        obstacles.push(obstacle("user", name, "has the name that raftkv gives to clients without a login", RENAME));
    }
    if obstacles.is_empty() && table.accounts[1..].last().is_some_and(|last| *last.user.name >= *text) {
        return Err(ReadError::Damaged(0, "the users are out of order"));
    }
    if record.roles.count > ROLES_PER_USER_MAX {
        let why = format!("has more than {ROLES_PER_USER_MAX} roles");
        obstacles.push(obstacle("user", name, &why, "merge some of its roles"));
    }
    let has_password =
        !record.password.is_empty() && !UserAddOptions::decode(record.options.unwrap_or_default())?.no_password;
    let hash = substitutes.apply(record.password);
    let password = str::from_utf8(&hash).ok().and_then(PasswordHash::from_bcrypt).filter(|_| has_password);
    if has_password && password.is_none() {
        let why = format!("has a password that is no bcrypt hash with a cost of at most {}", BCRYPT_COSTS.end());
        obstacles.push(obstacle("user", name, &why, "lower etcd's --bcrypt-cost, and run `etcdctl user passwd`"));
    }
    let id = table.next;
    table.next = UserId(id.0 + 1);
    table.accounts.push(Account {
        user: User { id, name: text, has_password: password.is_some(), grants: Vec::new() },
        password,
    });
    record.roles.iter().take(ROLES_PER_USER_MAX).for_each(|role| grant(roles, role, id));
    Ok(())
}

/// Gives a role to the newest user. Of the roles that were never added, only `root` allows anything.
fn grant(roles: &mut Vec<Role>, name: &[u8], user: UserId) {
    let place = match roles.binary_search_by_key(&name, |role| role.name.as_bytes()) {
        Ok(place) => place,
        Err(place) if name == ROOT_NAME.as_bytes() => {
            roles.insert(place, Role::new(ROOT_NAME));
            roles[place].is_implicit = true;
            place
        }
        Err(_) => return,
    };
    if !roles[place].is_held_by(user) {
        roles[place].users.push(user);
    }
}

/// Returns the name. An invalid one is cut, so that the rest of its record can still be checked.
fn checked_name(of: &'static str, name: &[u8], obstacles: &mut Vec<Obstacle>) -> String {
    if !str::from_utf8(name).is_ok_and(is_name) {
        let why = format!("needs a name of 1 to {NAME_BYTES_MAX} characters from A-Z a-z 0-9 . _ - @ : / +");
        obstacles.push(obstacle(of, name, &why, RENAME));
    }
    name.escape_ascii().take(NAME_BYTES_MAX).map(char::from).collect()
}

fn excess(users: usize, roles: usize) -> Obstacle {
    let what = format!(
        "the {users} users and {roles} roles exceed a limit: {} users, {ROLES_MAX} roles, or {} KiB for all of them",
        USERS_MAX - 1,
        USERS_BYTES_MAX / 1024
    );
    Obstacle::new("users", what, "delete the users, roles and permissions that are not needed")
}

fn obstacle(of: &'static str, name: &[u8], why: &str, remedy: &str) -> Obstacle {
    Obstacle::new(of, format!("the {of} `{}` {why}", name[..name.len().min(NAME_BYTES_MAX)].escape_ascii()), remedy)
}
