//! Looks up named leases by their names (C-87).

use protocol::reply::OpenLease;
use protocol::transaction::Ttl;
use protocol::{LogTime, SessionId, UserId};

use super::Store;
use crate::limits;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NamedLeaseQuery {
    /// The names of all named leases, oldest lease first.
    Names,
    /// One lease. With `keys_from`, also a page of its keys that starts at this key.
    Lease { name: u64, keys_from: Option<Box<[u8]>> },
}

/// The answer to a [`NamedLeaseQuery`]. The fields that the query does not ask for are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamedLeases {
    pub names: Vec<u64>,
    pub lease: Option<OpenLease>,
    /// An empty page is the last.
    pub keys: Vec<Box<[u8]>>,
}

impl Store {
    pub fn named_leases(&self, query: &NamedLeaseQuery, log_time: LogTime) -> NamedLeases {
        let NamedLeaseQuery::Lease { name, keys_from } = query else {
            return NamedLeases { names: self.expiries.names().collect(), ..NamedLeases::default() };
        };
        let Some(id) = self.expiries.named_expiry(Ttl::Named(*name)).and_then(|expiry| expiry.lease()) else {
            return NamedLeases::default();
        };
        let keys = keys_from.iter().flat_map(|from| self.expiries.keys_of_named(id, from));
        NamedLeases {
            names: Vec::new(),
            lease: self.leases(UserId::LOCAL, SessionId(id.0 - 1), log_time).next(),
            keys: keys.take(limits::LEASES_PER_PAGE).map(Into::into).collect(),
        }
    }
}
