//! Users and their permissions (C-59 to C-62).

use std::fmt;

use crate::ids::{Index, UserId};
use crate::password::{PasswordHash, PASSWORD_HASH_BYTES};

/// The feature level that users need.
pub const USERS_LEVEL: u32 = 4;
/// The name of the built-in user.
pub const DEFAULT_NAME: &str = "default";
/// Bytes of the longest user name.
pub const NAME_BYTES_MAX: usize = 255;
/// Bytes of the longest prefix of a permission.
pub const PREFIX_BYTES_MAX: usize = 1024;

/// A set of read, write and admin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Rights(pub(crate) u8);

/// Rights on all keys that begin with a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Empty: all keys.
    pub prefix: Vec<u8>,
    /// Never empty. Admin comes with read and write.
    pub rights: Rights,
}

/// A user, as clients are shown it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// Never reused.
    pub id: UserId,
    /// See [`is_name`].
    pub name: String,
    /// Without one, only a certificate identifies the user.
    pub has_password: bool,
    /// By prefix.
    pub grants: Vec<Grant>,
}

/// The answer to [`crate::request::Request::Users`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserList {
    /// The connection's user.
    pub caller: UserId,
    /// By id: all for an administrator, otherwise those whose permissions the caller has.
    pub users: Vec<User>,
}

/// All users, as snapshots hold them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserTable {
    /// The entry that changed the table last; 0 if none has.
    pub revision: Index,
    /// The id of the next user.
    pub next: UserId,
    /// By id; `default` is the first.
    pub accounts: Vec<Account>,
}

/// A user with its password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// The part that clients are shown.
    pub user: User,
    /// There if `user.has_password`.
    pub password: Option<PasswordHash>,
}

/// A change of one user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserChange<'a> {
    /// See [`is_name`].
    pub name: &'a str,
    /// What changes.
    pub action: UserAction<'a>,
}

/// What a [`UserChange`] does. Passwords travel as [`PasswordHash::as_bytes`], so no log holds one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum UserAction<'a> {
    /// Creates the user, without permissions.
    Add(Option<&'a [u8; PASSWORD_HASH_BYTES]>),
    /// Removes the user.
    Remove,
    /// Replaces or removes the password.
    SetPassword(Option<&'a [u8; PASSWORD_HASH_BYTES]>),
    /// Adds rights on a prefix. Admin brings read and write.
    Grant(Rights, &'a [u8]),
    /// Takes rights from a prefix and all longer ones. Admin goes with read or write.
    Revoke(Rights, &'a [u8]),
}

/// Whether a user can have this name: letters, digits and `. _ - @ : / +` of ASCII, so that names in certificates fit.
pub fn is_name(name: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@:/+".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(fits)
}

impl Rights {
    /// The empty set.
    pub const NONE: Rights = Rights(0);
    /// Gets, scans, watches, conditions.
    pub const READ: Rights = Rights(1);
    /// Creates, changes, removes.
    pub const WRITE: Rights = Rights(2);
    /// On all keys: administration.
    pub const ADMIN: Rights = Rights(4);
    /// All three.
    pub const ALL: Rights = Rights(7);
    /// Each right with its name.
    pub const NAMED: [(Rights, &'static str); 3] =
        [(Self::READ, "read"), (Self::WRITE, "write"), (Self::ADMIN, "admin")];

    /// The union.
    pub const fn with(self, other: Rights) -> Rights {
        Rights(self.0 | other.0)
    }

    /// The difference.
    pub const fn without(self, other: Rights) -> Rights {
        Rights(self.0 & !other.0)
    }

    /// Whether all of `other` are in the set.
    pub const fn contains(self, other: Rights) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether one of `other` is in the set.
    pub const fn intersects(self, other: Rights) -> bool {
        self.0 & other.0 != 0
    }
}

impl fmt::Display for Rights {
    /// `read,write`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> =
            Self::NAMED.iter().filter(|(right, _)| self.contains(*right)).map(|(_, name)| *name).collect();
        f.pad(&names.join(","))
    }
}

impl fmt::Display for UserChange<'_> {
    /// As the command line names it, without any password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name;
        match self.action {
            UserAction::Add(_) => write!(f, "user add {name}"),
            UserAction::Remove => write!(f, "user remove {name}"),
            UserAction::SetPassword(Some(_)) => write!(f, "user password {name}"),
            UserAction::SetPassword(None) => write!(f, "user password {name} (none)"),
            UserAction::Grant(rights, prefix) => write!(f, "user grant {name} {rights} '{}'", prefix.escape_ascii()),
            UserAction::Revoke(rights, prefix) => write!(f, "user revoke {name} {rights} '{}'", prefix.escape_ascii()),
        }
    }
}
