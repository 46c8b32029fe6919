//! Users and their permissions.

use protocol::command::Command;
use protocol::password::{PasswordHash, PASSWORD_BYTES_MAX};
use protocol::reply::{Effect, ReplyBody, Status};
use protocol::request::Request;
use protocol::users::{is_name, Rights, UserAction, UserChange, UserList, NAME_BYTES_MAX, PREFIX_BYTES_MAX};

use crate::client::{Call, Client, Written};
use crate::error::Error;

/// Changes need admin on all keys. They are writes like any other: executed once, [`Status::NotFound`] without such a user.
impl Client {
    /// The connection's user, and the users that it may see.
    pub fn users(&mut self) -> Result<UserList, Error> {
        let list = self.call(Request::Users, Call::default(), |reply| match &reply.body {
            ReplyBody::Users(list) => Some(list.clone()),
            _ => None,
        })?;
        list.ok_or_else(|| Error::senseless("the answer does not name the users"))
    }

    /// Creates a user without permissions; [`Status::Exists`] if there is one. Without a password only a certificate identifies it.
    /// The password is hashed here, and not sent.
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

    /// Gives rights on all keys that begin with `prefix`; empty = all keys. Admin brings read and write.
    pub fn grant(&mut self, name: &str, rights: Rights, prefix: &[u8]) -> Result<Written, Error> {
        self.change_user(name, UserAction::Grant(rights, prefix))
    }

    /// Takes rights from `prefix` and all longer ones. Admin goes with read or write.
    pub fn revoke(&mut self, name: &str, rights: Rights, prefix: &[u8]) -> Result<Written, Error> {
        self.change_user(name, UserAction::Revoke(rights, prefix))
    }

    fn change_user(&mut self, name: &str, action: UserAction<'_>) -> Result<Written, Error> {
        if !is_name(name) {
            return Err(unfit(&format!("a user's name has 1 to {NAME_BYTES_MAX} of A-Z a-z 0-9 . _ - @ : / +")));
        }
        if let UserAction::Grant(rights, prefix) | UserAction::Revoke(rights, prefix) = action {
            if rights == Rights::NONE || prefix.len() > PREFIX_BYTES_MAX {
                return Err(unfit(&format!(
                    "a permission has a right, and a prefix of at most {PREFIX_BYTES_MAX} bytes"
                )));
            }
        }
        self.write(Command::ChangeUsers(UserChange { name, action }))
    }
}

fn hash(password: &[u8]) -> Result<PasswordHash, Error> {
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        return Err(unfit(&format!("a password has 1 to {PASSWORD_BYTES_MAX} bytes")));
    }
    let mut salt = [0; 16];
    let filled = crate::tls::provider().secure_random.fill(&mut salt);
    filled.map_err(|_| Error { status: Status::Internal, ..unfit("the system gives no random numbers") })?;
    Ok(PasswordHash::new(password, salt))
}

/// A change that is not sent.
fn unfit(why: &str) -> Error {
    Error { status: Status::BadRequest, effect: Effect::None, ..Error::senseless(why) }
}
