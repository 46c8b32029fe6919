//! Looks up named leases by their names (C-87).

use protocol::reply::OpenLease;
use protocol::transaction::Ttl;
use protocol::users::Rights;
use protocol::{Index, LogTime, SessionId, UserId};

use super::Store;
use crate::limits;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NamedLeaseQuery {
    /// The names of all named leases, oldest lease first, if this user may read the keys of all of them.
    Names(UserId),
    /// One lease. With `keys_from`, also a page of its keys that starts at this key.
    Lease { name: u64, keys_from: Option<Box<[u8]>> },
}

/// The answer to a [`NamedLeaseQuery`]. The fields that the query does not ask for are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamedLeases {
    /// The last entry that was applied then.
    pub applied: Index,
    /// `None` if the user may not list them.
    pub names: Option<Vec<u64>>,
    pub lease: Option<OpenLease>,
    /// An empty page is the last.
    pub keys: Vec<Box<[u8]>>,
}

impl NamedLeaseQuery {
    /// Whether the answer is a list, which may take megabytes.
    pub fn is_listing(&self) -> bool {
        !matches!(self, NamedLeaseQuery::Lease { keys_from: None, .. })
    }
}

impl Store {
    pub fn named_leases(&self, query: &NamedLeaseQuery, log_time: LogTime) -> NamedLeases {
        let nothing = NamedLeases { applied: self.applied(), ..NamedLeases::default() };
        let (name, keys_from) = match query {
            NamedLeaseQuery::Names(user) => return NamedLeases { names: self.names(*user), ..nothing },
            NamedLeaseQuery::Lease { name, keys_from } => (name, keys_from),
        };
        let Some(id) = self.expiries.named_expiry(Ttl::Named(*name)).and_then(|expiry| expiry.lease()) else {
            return nothing;
        };
        let keys = keys_from.iter().flat_map(|from| self.expiries.keys_of_named(id, from));
        NamedLeases {
            lease: self.leases(UserId::LOCAL, SessionId(id.0 - 1), log_time).next(),
            keys: keys.take(limits::LEASES_PER_PAGE).map(Into::into).collect(),
            ..nothing
        }
    }

    /// Whether a listing may show the lease to the user. A named lease belongs to no user, so its keys decide.
    pub(super) fn may_see_lease(&self, user: UserId, lease: SessionId) -> bool {
        self.users.may_range(user, Rights::READ, &[], &[]) || self.has_right_on_keys(user, Rights::READ, lease)
    }

    fn names(&self, user: UserId) -> Option<Vec<u64>> {
        let lease_of = |name| self.expiries.named_expiry(Ttl::Named(name))?.lease();
        let may_see_all = self.users.may_range(user, Rights::READ, &[], &[])
            || self.expiries.names().filter_map(lease_of).all(|lease| self.may_see_lease(user, lease));
        may_see_all.then(|| self.expiries.names().collect())
    }
}
