//! Users, roles and their permissions, which are replicated state (C-59 to C-61, C-110). The tables are immutable and
//! an entry replaces them as a whole, so readers and snapshots can share them without a lock.

mod changes;
mod needs;
mod permissions;
mod prediction;
mod recent;
mod roles;
#[cfg(all(test, not(loom)))]
mod tests;
mod tokens;
mod transitions;

use std::sync::Arc;

use protocol::command::Command;
use protocol::keys::ends_within_prefix;
use protocol::roles::{Permission, ROOT_NAME, Role};
use protocol::users::{Account, DEFAULT_NAME, Grant, Rights, User, UserList, UserTable};
use protocol::{Index, LogTime, UserId};

use super::digest;
use crate::limits;
use changes::Draft;
pub use changes::UsersRefusal;
use permissions::Permissions;
pub use prediction::Prediction;
pub(super) use recent::RecentUsers;
pub use tokens::Tokens;
use transitions::Transitions;

/// The approximate number of bytes that the allocator adds to a block.
const ALLOCATION_BYTES: usize = 24;
/// The versions of the tables that a node holds at once: two that are published, two while a batch changes them, and
/// that of a snapshot.
const VERSIONS_HELD: u64 = 5;
/// The part of these versions that the account *Fixed* covers.
const FIXED_BYTES: u64 = 1 << 20;

/// All users and roles at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users {
    table: UserTable,
    /// The roles, sorted by name.
    roles: Vec<Role>,
    tokens: Tokens,
    /// The log time at which the last of the tokens expires.
    tokens_expiry: LogTime,
    transitions: Transitions,
    auth_revision: Index,
    /// The users' part of the state's digest. The value is 0 for the initial table, so that the digest matches that of earlier versions.
    digest: u64,
    /// The permissions in `table` and `roles`, in the form in which they are checked.
    permissions: Arc<Permissions>,
    /// The rights that every client has on all keys. Most requests need no further check.
    public: Rights,
    /// The size of the encoded users and roles.
    bytes: usize,
    /// The memory of this version, without the tokens.
    memory: usize,
}

impl Default for Users {
    /// Only `default`, with all permissions and no password (C-60).
    fn default() -> Self {
        let grants = vec![Grant { prefix: Vec::new(), rights: Rights::ALL }];
        let user = User { id: UserId::DEFAULT, name: DEFAULT_NAME.to_owned(), has_password: false, grants };
        let accounts = vec![Account { user, password: None }];
        let table = UserTable { revision: Index(0), next: UserId(UserId::DEFAULT.0 + 1), accounts };
        Self { digest: 0, ..Self::of(table, Vec::new()).expect("one user is within the limits") }
    }
}

impl Users {
    /// Joins a user table and its roles. Returns `None` if they exceed a size limit, or do not belong together.
    pub fn of(table: UserTable, roles: Vec<Role>) -> Option<Self> {
        let auth_revision = table.revision;
        Self::with_tokens(table, roles, Tokens::default(), auth_revision)
    }

    pub(super) fn with_tokens(
        table: UserTable,
        roles: Vec<Role>,
        tokens: Tokens,
        auth_revision: Index,
    ) -> Option<Self> {
        let has_account = |user: &UserId| table.accounts.binary_search_by_key(user, |account| account.user.id).is_ok();
        let is_valid = |role: &Role| role.users.iter().all(has_account) && (!role.is_implicit || role.is_root());
        roles.iter().all(is_valid).then(|| Self::of_draft(Draft { table, roles, tokens, auth_revision }, None))?
    }

    /// Returns `None` if the draft exceeds a size limit. `permissions` are the draft's, if they are known.
    fn of_draft(draft: Draft, permissions: Option<Arc<Permissions>>) -> Option<Self> {
        let Draft { table, roles, tokens, auth_revision } = draft;
        let mut encoded = Vec::new();
        table.encode(&mut encoded);
        // Without roles, the size and the digest are those of earlier versions.
        let mut encoded_roles = Vec::new();
        if !roles.is_empty() {
            Role::encode_list(&roles, &mut encoded_roles);
        }
        let bytes = encoded.len() + encoded_roles.len();
        let fits = bytes <= limits::USERS_BYTES_MAX
            && table.accounts.len() <= limits::USERS_MAX
            && table.accounts.iter().all(|account| account.user.grants.len() <= limits::GRANTS_PER_USER_MAX)
            && roles_fit(&roles);
        if !fits {
            return None;
        }
        if !tokens.is_empty() {
            tokens.encode(&mut encoded);
        }
        let of_roles = if roles.is_empty() { 0 } else { digest::of_bytes(&encoded_roles) };
        // The two revisions differ only from level 8, so the digests of earlier levels stay the same.
        let of_logins = table.revision.0 - auth_revision.0;
        let digest = digest::hash([digest::of_bytes(&encoded), of_roles, of_logins, 0]);
        let permissions = permissions.unwrap_or_else(|| Arc::new(Permissions::of(&table.accounts, &roles)));
        let public = permissions.public();
        let memory = bytes + memory_of_rows(&table, &roles) + permissions.memory;
        let tokens_expiry = tokens.last_expiry();
        let transitions = Transitions::default();
        Some(Self {
            table,
            roles,
            tokens,
            tokens_expiry,
            transitions,
            auth_revision,
            digest,
            permissions,
            public,
            bytes,
            memory,
        })
    }

    /// The bytes that a store with these users sets aside for them (C-185). This is 0 for all but large tables.
    #[inline]
    pub fn charge(&self) -> u64 {
        (VERSIONS_HELD * self.memory as u64).saturating_sub(FIXED_BYTES)
    }

    /// The bytes whose copying takes as long as applying `command` to these users, or 0 if it is not about users. Every
    /// change, even a refused one, rebuilds all users and roles from many small allocations.
    #[inline]
    pub fn weight_of(&self, command: &Command<'_>) -> usize {
        const WEIGHT_PER_BYTE: usize = 32;
        self.bytes_rebuilt_by(command) * WEIGHT_PER_BYTE
    }

    /// The encoded size of the users and roles if `command` rebuilds them, and otherwise 0.
    #[inline]
    pub fn bytes_rebuilt_by(&self, command: &Command<'_>) -> usize {
        match command {
            Command::ChangeUsers(_) | Command::ChangeAuth(_) => self.bytes,
            _ => 0,
        }
    }

    /// The table, for a snapshot.
    pub fn table(&self) -> &UserTable {
        &self.table
    }

    /// All roles, sorted by name.
    pub fn roles(&self) -> &[Role] {
        &self.roles
    }

    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.binary_search_by_key(&name, |role| &role.name).ok().map(|place| &self.roles[place])
    }

    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    /// The log time from which no token is valid.
    #[inline]
    pub fn tokens_expiry(&self) -> LogTime {
        self.tokens_expiry
    }

    /// The revision of the last entry that changed a user, a role or the tokens.
    pub fn revision(&self) -> Index {
        self.table.revision
    }

    /// The revision of the last entry that changed a user or a role. Below level 8, a login counts as such a change.
    pub fn auth_revision(&self) -> Index {
        self.auth_revision
    }

    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Whether no entry has changed a user yet. Until then, every client has all permissions.
    #[inline]
    pub fn are_initial(&self) -> bool {
        self.table.revision == Index(0)
    }

    /// Whether `default` is restricted, so that writing some keys requires a login.
    pub fn is_restricted(&self) -> bool {
        !self.public.contains(Rights::WRITE)
    }

    pub fn named(&self, name: &str) -> Option<&Account> {
        self.table.accounts.iter().find(|account| account.user.name == name)
    }

    /// A user's name, for display.
    pub fn name_of(&self, user: UserId) -> &str {
        match user {
            UserId::ANONYMOUS => DEFAULT_NAME,
            UserId::LOCAL => "(local)",
            _ => self.account(user).map_or("(removed)", |account| &account.user.name),
        }
    }

    /// Whether the user has `right`, which is read or write, on a key.
    #[inline]
    pub fn may(&self, user: UserId, right: Rights, key: &[u8]) -> bool {
        self.public.contains(right) || self.permitted_until(user, right, key).is_some()
    }

    /// Whether the user has `right`, which is read or write, on all keys in `from..to`. An empty `to` means no end.
    #[inline]
    pub fn may_range(&self, user: UserId, right: Rights, from: &[u8], to: &[u8]) -> bool {
        self.public.contains(right) || self.permissions.held_by(user).covers(right, from, to)
    }

    /// If the user has `right` on `key`, returns a greater key up to which it has that right on all keys. The result is
    /// empty if the permission has no end.
    #[inline]
    pub(super) fn permitted_until(&self, user: UserId, right: Rights, key: &[u8]) -> Option<&[u8]> {
        self.permissions.held_by(user).until(right, key)
    }

    /// The rule for the ranges in entries below [`protocol::roles::ROLES_LEVEL`]: one prefix must cover all their keys.
    fn may_range_by_prefix(&self, user: UserId, right: Rights, from: &[u8], to: &[u8]) -> bool {
        let mut grants = self.accounts_of(user).flat_map(|account| &account.user.grants);
        self.permissions.held_by(user).everywhere.contains(right)
            || grants.any(|grant| grant.rights.contains(right) && covers(&grant.prefix, from, to))
    }

    /// Whether the user has one of these rights on some key.
    #[inline]
    pub fn may_somewhere(&self, user: UserId, rights: Rights) -> bool {
        self.public.intersects(rights) || self.permissions.held_by(user).somewhere.intersects(rights)
    }

    /// Whether the user has the admin right on all keys.
    pub fn is_admin(&self, user: UserId) -> bool {
        self.permissions.held_by(user).everywhere.contains(Rights::ADMIN)
    }

    /// Whether this is the user `root`, and it holds the role `root`. Its name alone gives a user no privilege.
    pub fn is_root(&self, user: UserId) -> bool {
        self.role(ROOT_NAME).is_some_and(|role| role.is_held_by(user)) && self.name_of(user) == ROOT_NAME
    }

    /// Whether this user must keep the role `root` (C-111).
    fn is_needed_root(&self, user: UserId) -> bool {
        self.is_restricted() && self.is_root(user)
    }

    /// Whether `user` is the anonymous user (a client that has not logged in) and has no permissions at all.
    #[inline]
    pub fn is_unauthenticated(&self, user: UserId) -> bool {
        user == UserId::ANONYMOUS && !self.may_somewhere(user, Rights::ALL)
    }

    /// Lists the users that `caller` may see.
    pub fn list(&self, caller: UserId) -> UserList {
        let user = |account: &Account| account.user.clone();
        let users = match self.is_admin(caller) {
            true => self.table.accounts.iter().map(user).collect(),
            false => self.accounts_of(caller).map(user).collect(),
        };
        UserList { caller, users }
    }

    /// Lists the roles that `caller` may see.
    pub fn list_roles(&self, caller: UserId) -> Vec<Role> {
        if self.is_admin(caller) {
            return self.roles.clone();
        }
        let own = |role: &Role| {
            let mut role = role.clone();
            role.users.retain(|user| self.accounts_of(caller).any(|account| account.user.id == *user));
            (!role.users.is_empty()).then_some(role)
        };
        self.roles.iter().filter_map(own).collect()
    }

    pub fn account(&self, user: UserId) -> Option<&Account> {
        let accounts = &self.table.accounts;
        accounts.binary_search_by_key(&user, |account| account.user.id).ok().map(|place| &accounts[place])
    }

    /// The accounts that give the user permissions: the user's own account, plus the `default` account if it has no password. A client
    /// therefore never loses a permission by logging in (C-60).
    fn accounts_of(&self, user: UserId) -> impl Iterator<Item = &Account> {
        let open = self.table.accounts.first().filter(|default| default.password.is_none() && user != UserId::DEFAULT);
        open.into_iter().chain(self.account(user))
    }
}

/// The memory that the users and roles take beside their names and keys.
fn memory_of_rows(table: &UserTable, roles: &[Role]) -> usize {
    let grants: usize = table.accounts.iter().map(|account| account.user.grants.len()).sum();
    let permissions: usize = roles.iter().map(|role| role.permissions.len()).sum();
    table.accounts.len() * (size_of::<Account>() + 2 * ALLOCATION_BYTES)
        + grants * (size_of::<Grant>() + ALLOCATION_BYTES)
        + roles.len() * (size_of::<Role>() + 3 * ALLOCATION_BYTES)
        + permissions * (size_of::<Permission>() + 2 * ALLOCATION_BYTES)
}

/// Whether the number of roles, and that of each user's roles, are within their limits.
fn roles_fit(roles: &[Role]) -> bool {
    if roles.len() <= limits::ROLES_PER_USER_MAX {
        return true;
    }
    let mut holders: Vec<UserId> = roles.iter().flat_map(|role| &role.users).copied().collect();
    holders.sort_unstable();
    roles.len() <= limits::ROLES_MAX
        && holders.chunk_by(UserId::eq).all(|same| same.len() <= limits::ROLES_PER_USER_MAX)
}

/// Whether `from` and all keys in `from..to` begin with `prefix`.
fn covers(prefix: &[u8], from: &[u8], to: &[u8]) -> bool {
    from.starts_with(prefix) && ends_within_prefix(to, prefix)
}
