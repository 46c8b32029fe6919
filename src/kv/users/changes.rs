//! Changes to the user table. Each change produces a new table or is refused as a whole.

use protocol::command::Command;
use protocol::password::PasswordHash;
use protocol::roles::Role;
use protocol::users::{Account, Grant, Rights, User, UserAction, UserChange, UserTable};
use protocol::{Index, LogTime, UserId};

use super::{Tokens, Users};
use crate::{Outcome, limits};

/// A copy of the tables that a change modifies, before the limits are checked.
pub(super) struct Draft {
    pub(super) table: UserTable,
    pub(super) roles: Vec<Role>,
    pub(super) tokens: Tokens,
    pub(super) auth_revision: Index,
}

/// The reason why a user change is refused, other than a duplicate or unknown name. The discriminants are stored in snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum UsersRefusal {
    /// After the change, the cluster could be administered only through the Unix socket (C-60).
    LastAdministrator = 1,
    /// The table would exceed a limit.
    TooMany = 2,
    /// The revocation would change nothing, or the user would keep the rights through a grant on a shorter prefix.
    NotGranted = 3,
    /// `default` cannot be removed.
    BuiltIn = 4,
    /// No role of this name has been added.
    NoRole = 5,
    RoleNotGranted = 6,
    PermissionNotGranted = 7,
    /// Authentication cannot be enabled without the user `root`, or if that user lacks the role `root`.
    NoRootUser = 8,
    NoRootRole = 9,
    /// The user `root` would lose the role `root` while `default` is restricted (C-111).
    RootNeeded = 10,
}

impl UsersRefusal {
    pub(crate) const ALL: [Self; 10] = [
        Self::LastAdministrator,
        Self::TooMany,
        Self::NotGranted,
        Self::BuiltIn,
        Self::NoRole,
        Self::RoleNotGranted,
        Self::PermissionNotGranted,
        Self::NoRootUser,
        Self::NoRootRole,
        Self::RootNeeded,
    ];
}

impl From<UsersRefusal> for Outcome {
    fn from(refusal: UsersRefusal) -> Outcome {
        Outcome::UsersRefused(refusal)
    }
}

impl Users {
    /// Whether [`Users::changed`] takes this command.
    #[inline]
    pub(crate) fn are_changed_by(command: &Command<'_>) -> bool {
        matches!(command, Command::ChangeUsers(_) | Command::ChangeAuth(_))
    }

    /// Applies a change that the administrator `by` has requested in the entry at `revision`. Returns the new users
    /// with the outcome, or the refusal.
    pub(crate) fn changed(
        &self,
        (revision, log_time): (Index, LogTime),
        by: UserId,
        command: &Command<'_>,
    ) -> Result<(Users, Outcome), Outcome> {
        let table = UserTable { revision, ..self.table.clone() };
        let mut draft =
            Draft { table, roles: self.roles.clone(), tokens: self.tokens.clone(), auth_revision: revision };
        let outcome = match command {
            Command::ChangeUsers(change) => draft.change_user(self, log_time, change)?,
            Command::ChangeAuth(change) => draft.change_auth(self, change)?,
            _ => unreachable!("no other command changes users"),
        };
        let keeps_permissions = matches!(
            command,
            Command::ChangeUsers(UserChange { action: UserAction::AddToken(_) | UserAction::AddTokenWithTtl(..), .. })
        );
        let permissions = keeps_permissions.then(|| self.permissions.clone());
        let mut users = Users::of_draft(draft, permissions).ok_or(UsersRefusal::TooMany)?;
        if !users.have_administrator(self, by) {
            return Err(UsersRefusal::LastAdministrator.into());
        }
        users.follow(self);
        Ok((users, outcome))
    }

    /// Whether this table has an administrator who is known to be able to log in. Normally that requires a password,
    /// with three exceptions:
    ///
    /// - If `by` had no password in `before`, then `by` logged in with a certificate and can do so again.
    /// - If the user `root` with the role `root` had no password, it is meant to have a certificate, as in etcd.
    /// - If the change comes through the Unix socket, any administrator counts, because the socket remains available.
    fn have_administrator(&self, before: &Users, by: UserId) -> bool {
        let had_no_password = |user| before.account(user).is_some_and(|account| account.password.is_none());
        let has_certificate = |user| (user == by || self.is_root(user)) && had_no_password(user);
        let can_log_in = |user: &User| user.has_password || by == UserId::LOCAL || has_certificate(user.id);
        let mut others = self.table.accounts[1..].iter().map(|account| &account.user);
        self.is_admin(UserId::ANONYMOUS) || others.any(|user| self.is_admin(user.id) && can_log_in(user))
    }
}

impl Draft {
    /// Applies `change` to this copy of `before`.
    fn change_user(&mut self, before: &Users, log_time: LogTime, change: &UserChange<'_>) -> Result<Outcome, Outcome> {
        let accounts = &mut self.table.accounts;
        match (change.action, accounts.iter().position(|account| account.user.name == change.name)) {
            (UserAction::Add(_), Some(_)) => return Err(Outcome::Exists),
            (UserAction::Add(hash), None) => {
                let id = self.table.next;
                self.table.next = UserId(id.0.checked_add(1).ok_or(UsersRefusal::TooMany)?);
                let password = hash.and_then(PasswordHash::from_bytes);
                let user =
                    User { id, name: change.name.to_owned(), has_password: password.is_some(), grants: Vec::new() };
                accounts.push(Account { user, password });
                return Ok(Outcome::Created);
            }
            (UserAction::Remove, Some(0)) => Err(UsersRefusal::BuiltIn)?,
            (UserAction::Remove, Some(place)) => {
                let user = accounts.remove(place).user.id;
                if before.is_needed_root(user) {
                    Err(UsersRefusal::RootNeeded)?;
                }
                self.revoke_roles(user, |_| true);
                return Ok(Outcome::Removed);
            }
            (UserAction::SetPassword(hash), Some(place)) => {
                let account = &mut accounts[place];
                account.password = hash.and_then(PasswordHash::from_bytes);
                account.user.has_password = account.password.is_some();
            }
            (UserAction::Grant(rights, prefix), Some(place)) => grant(&mut accounts[place].user.grants, rights, prefix),
            (UserAction::Revoke(rights, prefix), Some(place)) => {
                revoke(&mut accounts[place].user.grants, rights, prefix)?
            }
            (UserAction::AddToken(hash), Some(place)) => {
                self.tokens.add(accounts[place].user.id, *hash, log_time, limits::TOKEN_MS)
            }
            (UserAction::AddTokenWithTtl(hash, ttl_ms), Some(place)) => {
                self.tokens.add(accounts[place].user.id, *hash, log_time, ttl_ms);
                self.auth_revision = before.auth_revision;
            }
            _ => return Err(Outcome::NotFound),
        }
        Ok(Outcome::Updated)
    }
}

fn grant(grants: &mut Vec<Grant>, rights: Rights, prefix: &[u8]) {
    let rights = if rights.contains(Rights::ADMIN) { Rights::ALL } else { rights };
    match grants.binary_search_by(|grant| grant.prefix.as_slice().cmp(prefix)) {
        Ok(place) => grants[place].rights = grants[place].rights.with(rights),
        Err(place) => grants.insert(place, Grant { prefix: prefix.to_vec(), rights }),
    }
}

fn revoke(grants: &mut Vec<Grant>, rights: Rights, prefix: &[u8]) -> Result<(), UsersRefusal> {
    let holding = || grants.iter().filter(|grant| grant.rights.intersects(rights));
    let is_shorter = |grant: &Grant| grant.prefix.len() < prefix.len() && prefix.starts_with(&grant.prefix);
    if holding().any(is_shorter) || !holding().any(|grant| grant.prefix.starts_with(prefix)) {
        return Err(UsersRefusal::NotGranted);
    }
    for grant in grants.iter_mut().filter(|grant| grant.prefix.starts_with(prefix)) {
        grant.rights = grant.rights.without(rights.with(Rights::ADMIN));
    }
    grants.retain(|grant| grant.rights != Rights::NONE);
    Ok(())
}
