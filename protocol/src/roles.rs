//! Roles: named sets of permissions that users hold.

use std::fmt;

use crate::ids::UserId;
use crate::keys::prefix_end;
use crate::users::Rights;

/// The feature level that roles and bcrypt passwords need.
pub const ROLES_LEVEL: u32 = 7;
/// The name of the role that is admin on all keys, and of the user who must hold it before
/// [`AuthChange::Enable`].
pub const ROOT_NAME: &str = "root";
/// The maximum length of each bound of a [`KeyRange`] in bytes: that of the longest key followed by a zero byte.
pub const BOUND_BYTES_MAX: usize = 4097;

/// The keys of a role's permission, in the notation of etcd's API. A revocation must use the same notation as its
/// grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key.
    pub key: Vec<u8>,
    /// The exclusive end. It is empty for the key alone, and one zero byte if there is no end.
    pub end: Vec<u8>,
}

/// Rights on a key, a prefix or a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// Read, write, or both.
    pub rights: Rights,
    /// The keys to which the rights apply.
    pub keys: KeyRange,
}

/// A role with its permissions and its holders.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Role {
    /// The role's name, which follows the rules of [`is_name`](crate::users::is_name).
    pub name: String,
    /// The permissions, sorted by their first key. Those of the role `root` have no effect.
    pub permissions: Vec<Permission>,
    /// The users who hold the role, in ascending order.
    pub users: Vec<UserId>,
    /// Whether the role was granted without having been added. Only the role `root` can be.
    pub is_implicit: bool,
}

/// A change to the roles, or to whether clients must log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the fields are names, and the parts of a `Permission`")]
pub enum AuthChange<'a> {
    /// Creates a role without permissions.
    AddRole { role: &'a str },
    /// Removes a role, and takes it from all users.
    RemoveRole { role: &'a str },
    /// Gives a role rights on a [`KeyRange`]. They replace the rights that it had on the same range.
    GrantPermission { role: &'a str, rights: Rights, key: &'a [u8], end: &'a [u8] },
    /// Removes a role's permission on exactly this [`KeyRange`].
    RevokePermission { role: &'a str, key: &'a [u8], end: &'a [u8] },
    /// Gives a role to a user.
    GrantRole { role: &'a str, user: &'a str },
    /// Takes a role from a user.
    RevokeRole { role: &'a str, user: &'a str },
    /// Takes all permissions from clients that do not log in. The user `root` must hold the role `root`.
    Enable,
    /// Makes `default` an administrator without a password, so that nobody needs to log in.
    Disable,
}

impl KeyRange {
    /// One key.
    pub fn one(key: &[u8]) -> KeyRange {
        KeyRange { key: key.to_vec(), end: Vec::new() }
    }

    /// All keys that begin with `prefix`.
    pub fn prefix(prefix: &[u8]) -> KeyRange {
        KeyRange::between(prefix, &prefix_end(prefix))
    }

    /// The keys in `from..to`. An empty bound leaves that side open.
    pub fn between(from: &[u8], to: &[u8]) -> KeyRange {
        let or_zero = |bound: &[u8]| if bound.is_empty() { vec![0] } else { bound.to_vec() };
        KeyRange { key: or_zero(from), end: or_zero(to) }
    }

    /// Returns the start and the exclusive end, each empty if that side is open. Returns `None` if the range has no
    /// key.
    pub fn bounds(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        let to = match &self.end[..] {
            _ if self.key.is_empty() => return None,
            [] => [&self.key[..], &[0]].concat(),
            [0] => Vec::new(),
            end if end > &self.key[..] => end.to_vec(),
            _ => return None,
        };
        // No key is empty, so a zero byte is the first of all keys.
        let from = if self.key == [0] { Vec::new() } else { self.key.clone() };
        Some((from, to))
    }

    /// Returns the prefix whose keys this range holds, if it is the range of a prefix.
    pub fn as_prefix(&self) -> Option<&[u8]> {
        [&[][..], &self.key].into_iter().find(|prefix| KeyRange::prefix(prefix) == *self)
    }

    /// Whether both bounds are within [`BOUND_BYTES_MAX`].
    pub fn is_within_limit(&self) -> bool {
        self.key.len().max(self.end.len()) <= BOUND_BYTES_MAX
    }
}

impl Permission {
    /// The rights that a permission can have, in the order in which etcd numbers them.
    pub const RIGHTS: [Rights; 3] = [Rights::READ, Rights::WRITE, Rights::READ.with(Rights::WRITE)];
}

impl Role {
    /// Returns a role without permissions and holders.
    pub fn new(name: &str) -> Role {
        Role { name: name.to_owned(), permissions: Vec::new(), users: Vec::new(), is_implicit: false }
    }

    /// Whether this is the role `root`, which is admin on all keys.
    pub fn is_root(&self) -> bool {
        self.name == ROOT_NAME
    }

    /// Whether the user holds this role.
    pub fn is_held_by(&self, user: UserId) -> bool {
        self.users.binary_search(&user).is_ok()
    }
}

impl fmt::Display for KeyRange {
    /// Formats the range like the arguments of `raftkv role grant`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.key.escape_ascii();
        match (self.as_prefix(), &self.end[..]) {
            (Some(prefix), _) => write!(f, "'{}'", prefix.escape_ascii()),
            (None, []) => write!(f, "--key '{key}'"),
            (None, [0]) => write!(f, "--from '{key}'"),
            (None, end) => write!(f, "--from '{key}' --to '{}'", end.escape_ascii()),
        }
    }
}

impl fmt::Display for AuthChange<'_> {
    /// Formats the change like the corresponding command line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = |key: &[u8], end: &[u8]| KeyRange { key: key.to_vec(), end: end.to_vec() };
        match *self {
            Self::AddRole { role } => write!(f, "role add {role}"),
            Self::RemoveRole { role } => write!(f, "role remove {role}"),
            Self::GrantPermission { role, rights, key, end } => {
                write!(f, "role grant {role} {rights} {}", keys(key, end))
            }
            Self::RevokePermission { role, key, end } => write!(f, "role revoke {role} {}", keys(key, end)),
            Self::GrantRole { role, user } => write!(f, "user grant-role {user} {role}"),
            Self::RevokeRole { role, user } => write!(f, "user revoke-role {user} {role}"),
            Self::Enable => f.write_str("auth enable"),
            Self::Disable => f.write_str("auth disable"),
        }
    }
}
