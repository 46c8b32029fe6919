//! Users and their permissions.

use protocol::command::Command;
use protocol::password::{PASSWORD_BYTES_MAX, PasswordHash};
use protocol::reply::{Effect, ReplyBody, Status};
use protocol::request::Request;
use protocol::users::{NAME_BYTES_MAX, PREFIX_BYTES_MAX, Rights, UserAction, UserChange, UserList, is_name};

use crate::caller::Call;
use crate::client::{Client, Written};
use crate::error::Error;

/// Changing users requires the admin right on all keys. Changes are executed only once, like other writes, and fail with
/// [`Status::NotFound`] if the user does not exist.
impl Client {
    /// Returns the connection's user and the users that it is allowed to see.
    pub fn users(&mut self) -> Result<UserList, Error> {
        let list = self.call(Request::Users, Call::default(), |reply| match &reply.body {
            ReplyBody::Users(list) => Some(list.clone()),
            _ => None,
        })?;
        list.ok_or_else(|| Error::unexpected("the answer does not name the users"))
    }

    /// Creates a user without permissions. Fails with [`Status::Exists`] if the name is taken. A user without a password can
    /// authenticate only with a certificate. The password is hashed locally, and only the hash is sent.
    pub fn add_user(&mut self, name: &str, password: Option<&[u8]>) -> Result<Written, Error> {
        let hash = password.map(hash).transpose()?;
        self.change_user(name, UserAction::Add(hash.as_ref().map(PasswordHash::as_bytes)))
    }

    /// Removes a user.
    pub fn remove_user(&mut self, name: &str) -> Result<Written, Error> {
        self.change_user(name, UserAction::Remove)
    }

    /// Replaces or removes a user's password.
    pub fn set_password(&mut self, name: &str, password: Option<&[u8]>) -> Result<Written, Error> {
        let hash = password.map(hash).transpose()?;
        self.change_user(name, UserAction::SetPassword(hash.as_ref().map(PasswordHash::as_bytes)))
    }

    /// Grants rights on all keys that start with `prefix`. An empty prefix matches all keys. Granting admin also grants read and write.
    pub fn grant(&mut self, name: &str, rights: Rights, prefix: &[u8]) -> Result<Written, Error> {
        self.change_user(name, UserAction::Grant(rights, prefix))
    }

    /// Revokes rights on `prefix` and on all longer prefixes that start with it. Revoking read or write also revokes admin.
    pub fn revoke(&mut self, name: &str, rights: Rights, prefix: &[u8]) -> Result<Written, Error> {
        self.change_user(name, UserAction::Revoke(rights, prefix))
    }

    fn change_user(&mut self, name: &str, action: UserAction<'_>) -> Result<Written, Error> {
        check_name("user", name)?;
        if let UserAction::Grant(rights, prefix) | UserAction::Revoke(rights, prefix) = action
            && (rights == Rights::NONE || prefix.len() > PREFIX_BYTES_MAX)
        {
            return Err(invalid_change(&format!(
                "a permission needs at least one right and a prefix of at most {PREFIX_BYTES_MAX} bytes"
            )));
        }
        self.write(Command::ChangeUsers(UserChange { name, action }))
    }
}

/// Returns the name of a user or a role, if it is valid.
pub(crate) fn check_name<'a>(of: &str, name: &'a str) -> Result<&'a str, Error> {
    let invalid = || invalid_change(&format!("a {of}'s name has 1 to {NAME_BYTES_MAX} of A-Z a-z 0-9 . _ - @ : / +"));
    is_name(name).then_some(name).ok_or_else(invalid)
}

fn hash(password: &[u8]) -> Result<PasswordHash, Error> {
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        return Err(invalid_change(&format!("a password has 1 to {PASSWORD_BYTES_MAX} bytes")));
    }
    let mut salt = [0; 16];
    let filled = protocol::tls::provider().secure_random.fill(&mut salt);
    filled.map_err(|_| Error { status: Status::Internal, ..invalid_change("the system's random source failed") })?;
    Ok(PasswordHash::new(password, salt))
}

/// Returns the error for an invalid change, which is not sent.
pub(crate) fn invalid_change(why: &str) -> Error {
    Error { status: Status::BadRequest, effect: Effect::None, ..Error::unexpected(why) }
}
