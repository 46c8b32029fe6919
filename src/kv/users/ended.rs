//! The revisions at which users have lost their passwords (C-62).
//!
//! A login on a connection outlasts a change of the password, but not its removal. An idle connection may never see the
//! users between the removal and the next password, so each version of the users remembers the last removal.
//!
//! Connections end with their process, so this is no replicated state: neither snapshots nor the digest contain it.

use protocol::users::Account;
use protocol::{Index, UserId};

use super::Users;

/// The revisions, sorted by user.
#[derive(Clone, Debug, Default, Eq)]
pub(super) struct EndedLogins(Vec<(UserId, Index)>);

impl Users {
    /// The last revision that has ended the user's logins at this process, or 0.
    pub fn logins_ended_at(&self, user: UserId) -> Index {
        let ended = &self.ended_logins.0;
        ended.binary_search_by_key(&user, |(user, _)| *user).map_or(Index(0), |place| ended[place].1)
    }

    /// Records the ended logins, for users that one entry has made from `before`.
    pub(super) fn follow(&mut self, before: &Users) {
        let had_password = |user| before.account(user).is_some_and(|account| account.password.is_some());
        self.end_logins(before, |account| account.password.is_none() && had_password(account.user.id));
    }

    /// Records the ended logins, for the users of a snapshot that replaces `before`. Any password that differs may have
    /// been removed in between.
    pub(crate) fn follow_after_gap(&mut self, before: &Users) {
        let earlier_password = |user| before.account(user).and_then(|account| account.password);
        self.end_logins(before, |account| account.password != earlier_password(account.user.id));
    }

    fn end_logins(&mut self, before: &Users, ends_now: impl Fn(&Account) -> bool) {
        let ended = |account: &Account| {
            let user = account.user.id;
            let revision = if ends_now(account) { self.revision() } else { before.logins_ended_at(user) };
            (revision > Index(0)).then_some((user, revision))
        };
        self.ended_logins = EndedLogins(self.table.accounts.iter().filter_map(ended).collect());
    }
}

/// Users are equal if their replicated state is.
impl PartialEq for EndedLogins {
    fn eq(&self, _: &EndedLogins) -> bool {
        true
    }
}
