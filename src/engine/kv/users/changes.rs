//! Changes to the user table. Each change produces a new table or is refused as a whole.

use std::collections::BTreeSet;

use protocol::command::Command;
use protocol::password::PasswordHash;
use protocol::users::{Account, Grant, Rights, User, UserAction, UserChange};
use protocol::{Entry, EntryHeader, Index, LogTime, SessionId, UserId};

use super::Users;
use crate::kv::Outcome;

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
}

impl UsersRefusal {
    pub(in crate::kv) const ALL: [Self; 4] = [Self::LastAdministrator, Self::TooMany, Self::NotGranted, Self::BuiltIn];
}

impl Users {
    /// Applies `change`, requested by administrator `by` in the entry at `revision`. Returns the new table or the refusal.
    pub(in crate::kv) fn changed(
        &self,
        (revision, log_time): (Index, LogTime),
        by: UserId,
        change: &UserChange<'_>,
    ) -> Result<Users, Outcome> {
        let refused = Outcome::UsersRefused;
        let (mut table, mut tokens) = (self.table.clone(), self.tokens.clone());
        table.revision = revision;
        match (change.action, table.accounts.iter().position(|account| account.user.name == change.name)) {
            (UserAction::Add(_), Some(_)) => return Err(Outcome::Exists),
            (UserAction::Add(hash), None) => {
                let (id, password) = (table.next, hash.and_then(PasswordHash::from_bytes));
                table.next = UserId(id.0.checked_add(1).ok_or(refused(UsersRefusal::TooMany))?);
                let user =
                    User { id, name: change.name.to_owned(), has_password: password.is_some(), grants: Vec::new() };
                table.accounts.push(Account { user, password });
            }
            (UserAction::Remove, Some(0)) => return Err(refused(UsersRefusal::BuiltIn)),
            (UserAction::Remove, Some(place)) => drop(table.accounts.remove(place)),
            (UserAction::SetPassword(hash), Some(place)) => {
                let account = &mut table.accounts[place];
                account.password = hash.and_then(PasswordHash::from_bytes);
                account.user.has_password = account.password.is_some();
            }
            (UserAction::Grant(rights, prefix), Some(place)) => {
                grant(&mut table.accounts[place].user.grants, rights, prefix)
            }
            (UserAction::Revoke(rights, prefix), Some(place)) => {
                revoke(&mut table.accounts[place].user.grants, rights, prefix).map_err(refused)?;
            }
            (UserAction::AddToken(hash), Some(place)) => tokens.add(table.accounts[place].user.id, *hash, log_time),
            _ => return Err(Outcome::NotFound),
        }
        let users = Users::with_tokens(table, tokens).ok_or(refused(UsersRefusal::TooMany))?;
        if sabotage!(LastAdministratorGoes, !users.have_administrator(self, by), false) {
            return Err(refused(UsersRefusal::LastAdministrator));
        }
        Ok(users)
    }

    /// Predicts the table after these entries are applied, or returns `None` if they do not change it. The prediction ignores the session
    /// table, so it may include a change that will be refused, for example because its session has expired.
    pub fn predict<'e>(&self, entries: impl Iterator<Item = &'e Entry>) -> Option<Users> {
        let (mut predicted, mut numbers) = (None, BTreeSet::new());
        for Entry { header: EntryHeader { id, session, sequence, user, log_time, .. }, body } in entries {
            let Ok(Command::ChangeUsers(change)) = Command::decode(body) else { continue };
            let users = predicted.as_ref().unwrap_or(self);
            let is_first = *session == SessionId(0) || numbers.insert((user, session, sequence));
            if is_first && users.is_admin(*user) {
                predicted = users.changed((id.index, *log_time), *user, &change).ok().or(predicted);
            }
        }
        predicted
    }

    /// Whether this table has an administrator who is known to be able to log in. Normally that requires a password, with two exceptions.
    /// If `by` had no password in `before`, then `by` logged in with a certificate and can do so again. If the change comes through the Unix
    /// socket, any administrator counts, because the socket remains available for recovery.
    fn have_administrator(&self, before: &Users, by: UserId) -> bool {
        let has_certificate = before.account(by).is_some_and(|account| account.password.is_none());
        let can_log_in = |user: &User| user.has_password || by == UserId::LOCAL || user.id == by && has_certificate;
        let mut others = self.table.accounts[1..].iter().map(|account| &account.user);
        self.is_admin(UserId::ANONYMOUS) || others.any(|user| self.is_admin(user.id) && can_log_in(user))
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
