//! The revisions at which users have lost their passwords (C-62), and at which their permissions have changed (C-46).
//!
//! A login on a connection outlasts a change of the password, but not its removal. An idle connection may never see the
//! users between the removal and the next password, so each version of the users remembers the last removal.
//!
//! Connections and the buffer for watches end with their process, so this is no replicated state: neither snapshots nor
//! the digest contain it.

use protocol::users::Account;
use protocol::{Index, UserId};

use super::Users;

#[derive(Clone, Debug, Default, Eq)]
pub(super) struct Transitions {
    ended_logins: ByUser,
    own_permissions: ByUser,
    /// The last change of the roles or of `default`, which may concern every user.
    shared_permissions: Index,
}

/// Revisions above 0, sorted by user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ByUser(Vec<(UserId, Index)>);

impl Users {
    /// The last revision that has ended the user's logins at this process, or 0.
    pub fn logins_ended_at(&self, user: UserId) -> Index {
        self.transitions.ended_logins.of(user)
    }

    /// A revision since which this process has seen no change of the user's permissions.
    pub fn permissions_since(&self, user: UserId) -> Index {
        self.transitions.own_permissions.of(user).max(self.transitions.shared_permissions)
    }

    /// Records the transitions, for users that one entry has made from `before`.
    pub(super) fn follow(&mut self, before: &Users) {
        let had_password = |user| before.account(user).is_some_and(|account| account.password.is_some());
        self.record(before, |account| account.password.is_none() && had_password(account.user.id));
    }

    /// Records the transitions, for the users of a snapshot that replaces `before`. Any password that differs may have
    /// been removed in between.
    pub(crate) fn follow_after_gap(&mut self, before: &Users) {
        let earlier_password = |user| before.account(user).and_then(|account| account.password);
        self.record(before, |account| account.password != earlier_password(account.user.id));
    }

    fn record(&mut self, before: &Users, ends_logins: impl Fn(&Account) -> bool) {
        let earlier = &before.transitions;
        let has_other_grants = |account: &Account| {
            before.account(account.user.id).is_none_or(|earlier| earlier.user.grants != account.user.grants)
        };
        let concerns_all = self.roles != before.roles || self.table.accounts[0].user != before.table.accounts[0].user;
        self.transitions = Transitions {
            ended_logins: earlier.ended_logins.updated(self, ends_logins),
            own_permissions: earlier.own_permissions.updated(self, has_other_grants),
            shared_permissions: if concerns_all { self.revision() } else { earlier.shared_permissions },
        };
    }
}

impl ByUser {
    fn of(&self, user: UserId) -> Index {
        self.0.binary_search_by_key(&user, |(user, _)| *user).map_or(Index(0), |place| self.0[place].1)
    }

    /// The revisions for the accounts of `users`, whose own revision is that of the accounts that have `changed`.
    fn updated(&self, users: &Users, changed: impl Fn(&Account) -> bool) -> ByUser {
        let with_revision = |account: &Account| {
            let user = account.user.id;
            let revision = if changed(account) { users.revision() } else { self.of(user) };
            (revision > Index(0)).then_some((user, revision))
        };
        ByUser(users.table.accounts.iter().filter_map(with_revision).collect())
    }
}

/// Users are equal if their replicated state is.
impl PartialEq for Transitions {
    fn eq(&self, _: &Transitions) -> bool {
        true
    }
}
