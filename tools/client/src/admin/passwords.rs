//! The calls that hash a password, which need the feature `passwords`.

use protocol::password::{PASSWORD_BYTES_MAX, PasswordHash};
use protocol::reply::Status;
use protocol::users::UserAction;

use super::Admin;
use super::users::invalid_change;
use crate::client::Written;
use crate::error::Error;

/// These calls need the crate's feature `passwords`.
impl Admin<'_> {
    /// Creates a user without permissions. Fails with [`Status::Exists`] if the name is taken. A user without a
    /// password can authenticate only with a certificate. The password is hashed locally, and only the hash is sent.
    pub fn add_user(&mut self, name: &str, password: Option<&[u8]>) -> Result<Written, Error> {
        let hash = password.map(hash).transpose()?;
        self.change_user(name, UserAction::Add(hash.as_ref().map(PasswordHash::as_bytes)))
    }

    /// Replaces or removes a user's password.
    pub fn set_password(&mut self, name: &str, password: Option<&[u8]>) -> Result<Written, Error> {
        let hash = password.map(hash).transpose()?;
        self.change_user(name, UserAction::SetPassword(hash.as_ref().map(PasswordHash::as_bytes)))
    }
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
