//! Users and their permissions.

use std::fmt;

use crate::ids::{Index, UserId};
use crate::password::{PASSWORD_HASH_BYTES, PasswordHash};

/// The feature level that users need.
pub const USERS_LEVEL: u32 = 4;
/// The feature level that [`UserAction::AddTokenWithTtl`] needs.
pub const TOKEN_TTL_LEVEL: u32 = 8;
/// The name of the built-in user.
pub const DEFAULT_NAME: &str = "default";
/// The maximum length of a user name in bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// The maximum length of a permission's key prefix in bytes.
pub const PREFIX_BYTES_MAX: usize = 1024;

/// A set of the rights read, write and admin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Rights(pub(crate) u8);

/// Rights on all keys that begin with a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The key prefix. An empty prefix matches all keys.
    pub prefix: Vec<u8>,
    /// The granted rights, never empty. Admin implies read and write.
    pub rights: Rights,
}

/// A user, as shown to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The user's id. Ids are never reused.
    pub id: UserId,
    /// The user's name. See [`is_name`] for the rules.
    pub name: String,
    /// Whether the user has a password. A user without a password can authenticate only with a certificate.
    pub has_password: bool,
    /// The user's permissions, sorted by prefix.
    pub grants: Vec<Grant>,
}

/// The answer to [`crate::request::Request::Users`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserList {
    /// The connection's user.
    pub caller: UserId,
    /// The users, sorted by id. An administrator sees all users. Any other caller sees only the users whose permissions apply to that caller.
    pub users: Vec<User>,
}

/// All users, as stored in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserTable {
    /// The index of the entry that last changed the table, or 0 if the table has never changed.
    pub revision: Index,
    /// The id of the next user.
    pub next: UserId,
    /// The accounts, sorted by id. The first is `default`.
    pub accounts: Vec<Account>,
}

/// A user with the password hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// The fields that are shown to clients.
    pub user: User,
    /// The password hash, present if `user.has_password` is set.
    pub password: Option<PasswordHash>,
}

/// A change to one user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserChange<'a> {
    /// The user's name. See [`is_name`] for the rules.
    pub name: &'a str,
    /// The change to make.
    pub action: UserAction<'a>,
}

/// The action of a [`UserChange`]. Passwords are sent as hashes ([`PasswordHash::as_bytes`]), so the log never contains a plaintext password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum UserAction<'a> {
    /// Creates the user, without permissions.
    Add(Option<&'a [u8; PASSWORD_HASH_BYTES]>),
    /// Removes the user.
    Remove,
    /// Replaces or removes the password.
    SetPassword(Option<&'a [u8; PASSWORD_HASH_BYTES]>),
    /// Grants rights on a prefix. Granting admin also grants read and write.
    Grant(Rights, &'a [u8]),
    /// Revokes rights on a prefix and on all longer prefixes that start with it. Revoking read or write also revokes admin.
    Revoke(Rights, &'a [u8]),
    /// Stores the hash of a login token that a node has issued to the user. Only servers write this action.
    AddToken(&'a [u8; 32]),
    /// Like `AddToken`, with the token's lifetime in milliseconds. It does not count as a change of the users.
    AddTokenWithTtl(&'a [u8; 32], u64),
}

/// Returns whether `name` is a valid user name: 1 to [`NAME_BYTES_MAX`] ASCII letters, digits and `. _ - @ : / +`, which allows for
/// the names in certificates.
pub fn is_name(name: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@:/+".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(fits)
}

impl UserChange<'_> {
    pub(crate) fn sets_bcrypt_password(&self) -> bool {
        let (UserAction::Add(Some(hash)) | UserAction::SetPassword(Some(hash))) = self.action else { return false };
        PasswordHash::from_bytes(hash).is_some_and(|hash| hash.is_bcrypt())
    }
}

impl Rights {
    /// The empty set.
    pub const NONE: Rights = Rights(0);
    /// Allows gets, scans, watches and transaction conditions.
    pub const READ: Rights = Rights(1);
    /// Allows creating, changing and removing keys.
    pub const WRITE: Rights = Rights(2);
    /// Allows administration, if granted on all keys.
    pub const ADMIN: Rights = Rights(4);
    /// Read, write and admin.
    pub const ALL: Rights = Rights(7);
    /// Each right with its name.
    pub const NAMED: [(Rights, &'static str); 3] =
        [(Self::READ, "read"), (Self::WRITE, "write"), (Self::ADMIN, "admin")];

    /// Returns the union of both sets.
    pub const fn with(self, other: Rights) -> Rights {
        Rights(self.0 | other.0)
    }

    /// Returns the rights in this set that are not in `other`.
    pub const fn without(self, other: Rights) -> Rights {
        Rights(self.0 & !other.0)
    }

    /// Returns whether this set includes every right in `other`.
    pub const fn contains(self, other: Rights) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns whether this set includes any right in `other`.
    pub const fn intersects(self, other: Rights) -> bool {
        self.0 & other.0 != 0
    }
}

impl fmt::Display for Rights {
    /// Formats the rights as a comma-separated list, such as `read,write`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> =
            Self::NAMED.iter().filter(|(right, _)| self.contains(*right)).map(|(_, name)| *name).collect();
        f.pad(&names.join(","))
    }
}

impl fmt::Display for UserChange<'_> {
    /// Formats the change like the corresponding command line, without any password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name;
        match self.action {
            UserAction::Add(_) => write!(f, "user add {name}"),
            UserAction::Remove => write!(f, "user remove {name}"),
            UserAction::AddToken(_) | UserAction::AddTokenWithTtl(..) => write!(f, "token for {name}"),
            UserAction::SetPassword(Some(_)) => write!(f, "user password {name}"),
            UserAction::SetPassword(None) => write!(f, "user password {name} (none)"),
            UserAction::Grant(rights, prefix) => write!(f, "user grant {name} {rights} '{}'", prefix.escape_ascii()),
            UserAction::Revoke(rights, prefix) => write!(f, "user revoke {name} {rights} '{}'", prefix.escape_ascii()),
        }
    }
}
