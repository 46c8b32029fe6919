//! Users and their permissions: replicated state (C-59 to C-61). A table never changes; an entry replaces it with another, so that
//! readers and snapshots share it without a lock.

mod changes;
mod needs;
mod shelf;
#[cfg(all(test, not(loom)))]
mod tests;

use protocol::users::{Account, Grant, Rights, User, UserList, UserTable, DEFAULT_NAME};
use protocol::{Index, UserId};

use super::digest;
use crate::limits;
pub use changes::UsersRefusal;
pub(super) use shelf::Shelf;

/// All users at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users {
    table: UserTable,
    /// The users' part of the state's digest; 0 for the initial table, which earlier versions have too.
    digest: u64,
    /// Everybody's rights on all keys: most requests need no other look.
    public: Rights,
}

impl Default for Users {
    /// Only `default`, with all permissions and no password (C-60).
    fn default() -> Self {
        let grants = vec![Grant { prefix: Vec::new(), rights: Rights::ALL }];
        let user = User { id: UserId::DEFAULT, name: DEFAULT_NAME.to_owned(), has_password: false, grants };
        let accounts = vec![Account { user, password: None }];
        let table = UserTable { revision: Index(0), next: UserId(UserId::DEFAULT.0 + 1), accounts };
        Self { table, digest: 0, public: Rights::ALL }
    }
}

impl Users {
    /// None if the table is larger than it may be.
    pub fn of(table: UserTable) -> Option<Self> {
        let mut encoded = Vec::new();
        table.encode(&mut encoded);
        let fits = encoded.len() <= limits::USERS_BYTES_MAX
            && table.accounts.len() <= limits::USERS_MAX
            && table.accounts.iter().all(|account| account.user.grants.len() <= limits::GRANTS_PER_USER_MAX);
        let digest = digest::hash([digest::of_bytes(&encoded), 0, 0, 0]);
        let users = Self { table, digest, public: Rights::NONE };
        let on_all_keys = users.grants(UserId::ANONYMOUS).find(|grant| grant.prefix.is_empty());
        let public = on_all_keys.map_or(Rights::NONE, |grant| grant.rights);
        fits.then_some(Self { public, ..users })
    }

    /// The table, for a snapshot.
    pub fn table(&self) -> &UserTable {
        &self.table
    }

    /// The entry that changed a user last.
    pub fn revision(&self) -> Index {
        self.table.revision
    }

    /// Differs between tables.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// No entry has changed a user: everybody may do everything.
    #[inline]
    pub fn are_initial(&self) -> bool {
        self.table.revision == Index(0)
    }

    /// Whether `default` is restricted: there are keys that need a login to be written.
    pub fn is_restricted(&self) -> bool {
        !self.public.contains(Rights::WRITE)
    }

    /// The user of this name.
    pub fn named(&self, name: &str) -> Option<&Account> {
        self.table.accounts.iter().find(|account| account.user.name == name)
    }

    /// A user's name, for people.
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

    /// Whether the user has these rights on a prefix of all keys in `from..to`. An empty `to` is the end of all keys.
    #[inline]
    pub fn may_range(&self, user: UserId, rights: Rights, from: &[u8], to: &[u8]) -> bool {
        self.public.contains(rights) || self.rights(user, |prefix| covers(prefix, from, to)).contains(rights)
    }

    /// Whether the user has one of these rights on some key.
    #[inline]
    pub fn may_somewhere(&self, user: UserId, rights: Rights) -> bool {
        self.public.intersects(rights) || self.rights(user, |_| true).intersects(rights)
    }

    /// Whether the user has admin on all keys.
    pub fn is_admin(&self, user: UserId) -> bool {
        self.may(user, Rights::ADMIN, &[])
    }

    /// A client that has not logged in, and may do nothing until it has.
    #[inline]
    pub fn is_unauthenticated(&self, user: UserId) -> bool {
        user == UserId::ANONYMOUS && !self.may_somewhere(user, Rights::ALL)
    }

    /// The users that `caller` is shown.
    pub fn list(&self, caller: UserId) -> UserList {
        let user = |account: &Account| account.user.clone();
        let users = match self.is_admin(caller) {
            true => self.table.accounts.iter().map(user).collect(),
            false => self.accounts_of(caller).map(user).collect(),
        };
        UserList { caller, users }
    }

    fn account(&self, user: UserId) -> Option<&Account> {
        let accounts = &self.table.accounts;
        accounts.binary_search_by_key(&user, |account| account.user.id).ok().map(|place| &accounts[place])
    }

    /// The user's own account, and `default` while anybody can be that: logging in never takes a permission away (C-60).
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
    let ends_within = match prefix.iter().rposition(|byte| *byte != u8::MAX) {
        None => true, // no key lies above those of the prefix
        Some(last) => !to.is_empty() && to.iter().le(prefix[..last].iter().chain(&[prefix[last] + 1])),
    };
    from.starts_with(prefix) && sabotage!(RangeCheckedAtItsStart, ends_within, true)
}
