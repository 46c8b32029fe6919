//! Users and their permissions.

use protocol::command::Command;
use protocol::reply::{Effect, ReplyBody, Status};
use protocol::request::Request;
use protocol::users::{NAME_BYTES_MAX, PREFIX_BYTES_MAX, Rights, UserAction, UserChange, UserList, is_name};

use super::Admin;
use crate::caller::Call;
use crate::client::Written;
use crate::error::Error;

/// Changing users requires the admin right on all keys. Changes are executed only once, like other writes, and fail with
/// [`Status::NotFound`] if the user does not exist.
impl Admin<'_> {
    /// Returns the connection's user and the users that it is allowed to see.
    pub fn users(&mut self) -> Result<UserList, Error> {
        let list = self.client.call(Request::Users, Call::default(), |reply| match &reply.body {
            ReplyBody::Users(list) => Some(list.clone()),
            _ => None,
        })?;
        list.ok_or_else(|| Error::unexpected("the answer does not name the users"))
    }

    /// Removes a user.
    pub fn remove_user(&mut self, name: &str) -> Result<Written, Error> {
        self.change_user(name, UserAction::Remove)
    }

    /// Grants rights on all keys that start with `prefix`. An empty prefix matches all keys. Granting admin also grants read and write.
    pub fn grant(&mut self, name: &str, rights: Rights, prefix: &[u8]) -> Result<Written, Error> {
        self.change_user(name, UserAction::Grant(rights, prefix))
    }

    /// Revokes rights on `prefix` and on all longer prefixes that start with it. Revoking read or write also revokes admin.
    pub fn revoke(&mut self, name: &str, rights: Rights, prefix: &[u8]) -> Result<Written, Error> {
        self.change_user(name, UserAction::Revoke(rights, prefix))
    }

    pub(super) fn change_user(&mut self, name: &str, action: UserAction<'_>) -> Result<Written, Error> {
        check_name("user", name)?;
        if let UserAction::Grant(rights, prefix) | UserAction::Revoke(rights, prefix) = action
            && (rights == Rights::NONE || prefix.len() > PREFIX_BYTES_MAX)
        {
            return Err(invalid_change(&format!(
                "a permission needs at least one right and a prefix of at most {PREFIX_BYTES_MAX} bytes"
            )));
        }
        self.client.write(Command::ChangeUsers(UserChange { name, action }))
    }
}

/// Returns the name of a user or a role, if it is valid.
pub(super) fn check_name<'a>(of: &str, name: &'a str) -> Result<&'a str, Error> {
    let invalid = || invalid_change(&format!("a {of}'s name has 1 to {NAME_BYTES_MAX} of A-Z a-z 0-9 . _ - @ : / +"));
    is_name(name).then_some(name).ok_or_else(invalid)
}

/// Returns the error for an invalid change, which is not sent.
pub(super) fn invalid_change(why: &str) -> Error {
    Error { status: Status::BadRequest, effect: Effect::None, ..Error::unexpected(why) }
}
