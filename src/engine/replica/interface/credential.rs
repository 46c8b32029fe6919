//! Lets the leader check that a write's login is still valid (C-62).
//!
//! A node checks a login against its own users, which may be out of date, and an entry names only the user. So the
//! write carries a [`Credential`] to the leader, which checks it against the current users. A client in
//! whose certificate the node finds no user is anonymous, and that too may be out of date.

use bytes::{Buf, Bytes};
use kv::Users;
use protocol::UserId;
use protocol::command::Command;
use protocol::password::PasswordHash;
use protocol::users::UserAction;

/// No command has this kind.
const PREFIX_KIND: u8 = 0xff;

/// What must be true of a user's password for a login to be valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Credential(u32);

impl Credential {
    /// The user was not identified by a password.
    pub const NONE: Credential = Credential(0);
    /// The user must still have a password, which may have changed.
    pub const ANY_PASSWORD: Credential = Credential(1);

    /// The user must still have this password. Its hash has a random salt, so equal checksums are a matter of chance.
    pub fn of(password: &PasswordHash) -> Credential {
        Credential(crc32c::crc32c(password.as_bytes()).max(2))
    }

    /// For an anonymous write: the users in which the client's node has found none for its certificate (C-394).
    pub fn of_users(users: &Users) -> Credential {
        Credential(crc32c::crc32c(&users.revision().0.to_le_bytes()).max(2))
    }

    /// Whether the node of an anonymous write may only have lacked the client's user.
    pub fn names_other_users(self, users: &Users) -> bool {
        self != Credential::NONE && self != Credential::of_users(users)
    }

    pub fn is_valid(self, user: UserId, users: &Users) -> bool {
        let password = || users.account(user).and_then(|account| account.password.as_ref());
        match self {
            Credential::NONE => true,
            Credential::ANY_PASSWORD => password().is_some(),
            _ => password().map(Credential::of) == Some(self),
        }
    }

    /// The bytes before the command of a forwarded write.
    pub fn prefix(self) -> [u8; 5] {
        let [a, b, c, d] = self.0.to_le_bytes();
        [PREFIX_KIND, a, b, c, d]
    }

    /// Splits the body of a forwarded write into its credential and its command.
    #[inline]
    pub fn split(body: &[u8]) -> (Credential, &[u8]) {
        match *body {
            [PREFIX_KIND, a, b, c, d, ref command @ ..] => (Credential(u32::from_le_bytes([a, b, c, d])), command),
            _ => (Credential::NONE, body),
        }
    }

    /// Like [`Credential::split`], but leaves the command in `body`.
    #[inline]
    pub fn take(body: &mut Bytes) -> Credential {
        let (credential, command) = Credential::split(body);
        if command.len() < body.len() {
            body.advance(body.len() - command.len());
        }
        credential
    }
}

/// Whether the encoded command may change a password. Tokens are frequent, and change none.
#[inline]
pub fn may_change_password(command: &[u8]) -> bool {
    let adds_token = || {
        let Ok(Command::ChangeUsers(change)) = Command::decode(command) else { return false };
        matches!(change.action, UserAction::AddToken(_) | UserAction::AddTokenWithTtl(..))
    };
    Command::changes_users(command) && !adds_token()
}
