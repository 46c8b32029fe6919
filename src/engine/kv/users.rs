//! Users and their permissions, which are replicated state (C-59 to C-61). A user table is immutable and an entry replaces it as a whole,
//! so readers and snapshots can share it without a lock.

mod changes;
mod needs;
mod recent;
#[cfg(all(test, not(loom)))]
mod tests;
mod tokens;

use protocol::keys::ends_within_prefix;
use protocol::users::{Account, Grant, Rights, User, UserList, UserTable, DEFAULT_NAME};
use protocol::{Index, UserId};

use super::digest;
use crate::limits;
pub use changes::UsersRefusal;
pub(super) use recent::RecentUsers;
pub use tokens::Tokens;

/// All users at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users {
    table: UserTable,
    tokens: Tokens,
    /// The users' part of the state's digest. The value is 0 for the initial table, so that the digest matches that of earlier versions.
    digest: u64,
    /// The rights that every client has on all keys. Most requests need no further check.
    public: Rights,
}

impl Default for Users {
    /// Only `default`, with all permissions and no password (C-60).
    fn default() -> Self {
        let grants = vec![Grant { prefix: Vec::new(), rights: Rights::ALL }];
        let user = User { id: UserId::DEFAULT, name: DEFAULT_NAME.to_owned(), has_password: false, grants };
        let accounts = vec![Account { user, password: None }];
        let table = UserTable { revision: Index(0), next: UserId(UserId::DEFAULT.0 + 1), accounts };
        Self { table, tokens: Tokens::default(), digest: 0, public: Rights::ALL }
    }
}

impl Users {
    /// Wraps a user table. Returns `None` if the table exceeds a size limit.
    pub fn of(table: UserTable) -> Option<Self> {
        Self::with_tokens(table, Tokens::default())
    }

    pub(super) fn with_tokens(table: UserTable, tokens: Tokens) -> Option<Self> {
        let mut encoded = Vec::new();
        table.encode(&mut encoded);
        let fits = encoded.len() <= limits::USERS_BYTES_MAX
            && table.accounts.len() <= limits::USERS_MAX
            && table.accounts.iter().all(|account| account.user.grants.len() <= limits::GRANTS_PER_USER_MAX);
        if !tokens.is_empty() {
            tokens.encode(&mut encoded);
        }
        let digest = digest::hash([digest::of_bytes(&encoded), 0, 0, 0]);
        let users = Self { table, tokens, digest, public: Rights::NONE };
        let on_all_keys = users.grants(UserId::ANONYMOUS).find(|grant| grant.prefix.is_empty());
        let public = on_all_keys.map_or(Rights::NONE, |grant| grant.rights);
        fits.then_some(Self { public, ..users })
    }

    /// The table, for a snapshot.
    pub fn table(&self) -> &UserTable {
        &self.table
    }

    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    /// The revision of the last entry that changed a user.
    pub fn revision(&self) -> Index {
        self.table.revision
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

    /// Whether the user has these rights on a key.
    #[inline]
    pub fn may(&self, user: UserId, rights: Rights, key: &[u8]) -> bool {
        self.public.contains(rights) || self.rights(user, |prefix| key.starts_with(prefix)).contains(rights)
    }

    /// Whether the user has these rights on a prefix common to all keys in `from..to`. An empty `to` means no upper bound.
    #[inline]
    pub fn may_range(&self, user: UserId, rights: Rights, from: &[u8], to: &[u8]) -> bool {
        self.public.contains(rights) || self.rights(user, |prefix| covers(prefix, from, to)).contains(rights)
    }

    /// Whether the user has one of these rights on some key.
    #[inline]
    pub fn may_somewhere(&self, user: UserId, rights: Rights) -> bool {
        self.public.intersects(rights) || self.rights(user, |_| true).intersects(rights)
    }

    /// Whether the user has the admin right on all keys.
    pub fn is_admin(&self, user: UserId) -> bool {
        self.may(user, Rights::ADMIN, &[])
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

    fn grants(&self, user: UserId) -> impl Iterator<Item = &Grant> {
        self.accounts_of(user).flat_map(|account| &account.user.grants)
    }

    fn rights(&self, user: UserId, applies: impl Fn(&[u8]) -> bool) -> Rights {
        let own = if user == UserId::LOCAL { Rights::ALL } else { Rights::NONE };
        self.grants(user).filter(|grant| applies(&grant.prefix)).fold(own, |all, grant| all.with(grant.rights))
    }
}

/// Whether `from` and all keys in `from..to` begin with `prefix`.
fn covers(prefix: &[u8], from: &[u8], to: &[u8]) -> bool {
    from.starts_with(prefix) && sabotage!(RangeCheckedAtItsStart, ends_within_prefix(to, prefix), true)
}
