//! Roles and their permissions.

use protocol::command::Command;
use protocol::reply::ReplyBody;
use protocol::request::Request;
use protocol::roles::{AuthChange, BOUND_BYTES_MAX, KeyRange, Permission, Role};
use protocol::users::Rights;

use super::Admin;
use super::users::{check_name, invalid_change};
use crate::caller::Call;
use crate::client::Written;
use crate::error::Error;

/// Changing roles requires the admin right on all keys, and feature level 7. Changes are executed only once, like other
/// writes. They fail with [`Reason::NoRole`](crate::Reason::NoRole) if the role does not exist, and with
/// [`Status::NotFound`](crate::Status::NotFound) if the user does not.
impl Admin<'_> {
    /// Returns the roles that the connection's user is allowed to see, sorted by name.
    pub fn roles(&mut self) -> Result<Vec<Role>, Error> {
        let roles = self.client.call(Request::Roles, Call::default(), |reply| match &reply.body {
            ReplyBody::Roles(roles) => Some(roles.clone()),
            _ => None,
        })?;
        roles.ok_or_else(|| Error::unexpected("the answer does not name the roles"))
    }

    /// Creates a role without permissions. Fails with [`Status::Exists`](crate::Status::Exists) if the name is taken.
    pub fn add_role(&mut self, role: &str) -> Result<Written, Error> {
        self.change_auth(AuthChange::AddRole { role: check_name("role", role)? })
    }

    /// Removes a role, and takes it from all users.
    pub fn remove_role(&mut self, role: &str) -> Result<Written, Error> {
        self.change_auth(AuthChange::RemoveRole { role: check_name("role", role)? })
    }

    /// Gives a role the right to read, to write, or both. This replaces the rights that it had on the same range.
    pub fn grant_permission(&mut self, role: &str, rights: Rights, keys: &KeyRange) -> Result<Written, Error> {
        if !Permission::RIGHTS.contains(&rights) {
            return Err(invalid_change("a role's permission is read, write or both; the role `root` is admin"));
        }
        if keys.bounds().is_none() {
            return Err(invalid_change("the range has no key: it needs a start, and an end after that start"));
        }
        let KeyRange { key, end } = check_length(keys)?;
        self.change_auth(AuthChange::GrantPermission { role: check_name("role", role)?, rights, key, end })
    }

    /// Removes a role's permission on exactly this range.
    pub fn revoke_permission(&mut self, role: &str, keys: &KeyRange) -> Result<Written, Error> {
        let KeyRange { key, end } = check_length(keys)?;
        self.change_auth(AuthChange::RevokePermission { role: check_name("role", role)?, key, end })
    }

    /// Gives a role to a user. The role `root` is admin on all keys, and need not be added first.
    pub fn grant_role(&mut self, user: &str, role: &str) -> Result<Written, Error> {
        self.change_auth(AuthChange::GrantRole { role: check_name("role", role)?, user: check_name("user", user)? })
    }

    /// Takes a role from a user.
    pub fn revoke_role(&mut self, user: &str, role: &str) -> Result<Written, Error> {
        self.change_auth(AuthChange::RevokeRole { role: check_name("role", role)?, user: check_name("user", user)? })
    }

    /// Takes all permissions from clients that do not log in. The user `root` must hold the role `root`.
    pub fn enable_auth(&mut self) -> Result<Written, Error> {
        self.change_auth(AuthChange::Enable)
    }

    /// Makes `default` an administrator without a password, so that every client has all permissions.
    pub fn disable_auth(&mut self) -> Result<Written, Error> {
        self.change_auth(AuthChange::Disable)
    }

    fn change_auth(&mut self, change: AuthChange<'_>) -> Result<Written, Error> {
        self.client.write(Command::ChangeAuth(change))
    }
}

fn check_length(keys: &KeyRange) -> Result<&KeyRange, Error> {
    let too_long = || invalid_change(&format!("each bound of a range has at most {BOUND_BYTES_MAX} bytes"));
    keys.is_within_limit().then_some(keys).ok_or_else(too_long)
}
