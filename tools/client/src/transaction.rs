//! Transactions, and keys that end by themselves.

use std::time::Duration;

use protocol::command::{Command, Leases};
use protocol::reply::{KeyEnd, OpenLease, Reply, ReplyBody, SessionTerms, Status};
use protocol::request::Request;
use protocol::transaction::{Results, Transaction};
use protocol::{Index, SessionId};

use crate::client::{Call, Client};
use crate::error::Error;

/// What a transaction did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// All conditions held, and the first list of steps was done; else the second.
    pub held: bool,
    /// The log index that executed it.
    pub revision: Index,
    results: Option<Vec<u8>>,
}

impl Decision {
    /// What each step brought, in order. None: the reply was lost, and the answer to the repeated request does not have it any more
    /// (a session keeps 16 KiB of results).
    pub fn results(&self) -> Option<Results<'_>> {
        self.results.as_deref().map(|results| Results::decode(results).expect("they were read before"))
    }
}

impl Client {
    /// Does the steps of a transaction, all at one revision; or none, if one is refused: then the error has its position
    /// ([`More::Refused`](crate::More::Refused)), counted over both lists.
    pub fn transaction(&mut self, transaction: Transaction<'_>) -> Result<Decision, Error> {
        let request = Request::Write(Command::Transaction(transaction));
        let answer = self.call(request, Call::default(), |reply| match &reply.body {
            ReplyBody::Decided(decided) => {
                let encoded = |results: Results<'_>| {
                    let mut encoded = Vec::new();
                    results.for_each(|result| result.encode(&mut encoded));
                    encoded
                };
                let results = decided.results.map(encoded);
                Some(Decision { held: decided.held, revision: reply.header.revision, results })
            }
            _ => None,
        })?;
        answer.ok_or_else(|| Error::senseless("a transaction was answered with something else"))
    }

    /// When a key ends by itself; none if it is not there.
    pub fn end_of(&mut self, key: &[u8]) -> Result<Option<KeyEnd>, Error> {
        let got = self.call(Request::GetEnd { key }, Call::default(), |reply| match reply.body {
            ReplyBody::KeyEnd(end) => Some(end),
            _ => None,
        });
        match got {
            Err(error) if error.status == Status::NotFound => Ok(None),
            got => got,
        }
    }

    /// Opens a session that may own keys, and lasts for so long without being kept. [`Session`](crate::Session) keeps one by itself.
    pub fn open_lease(&mut self, ttl: Duration) -> Result<SessionTerms, Error> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let request = Request::Write(Command::OpenLease { ttl_ms });
        let terms = self.call(request, Call::repeatable(), |reply: &Reply<'_>| match reply.body {
            ReplyBody::Session(terms) => Some(terms),
            _ => None,
        })?;
        terms.ok_or_else(|| Error::senseless("the session's terms are missing"))
    }

    /// The sessions that may own keys, by id. One that is opened or ends during the call may be among them or not.
    pub fn leases(&mut self) -> Result<Vec<OpenLease>, Error> {
        let mut all: Vec<OpenLease> = Vec::new();
        loop {
            let after = all.last().map_or(SessionId(0), |lease| lease.id);
            let page = self.call(Request::Leases { after }, Call::default(), |reply| match &reply.body {
                ReplyBody::Leases(page) if page.iter().all(|lease| lease.id > after) => Some(page.clone()),
                _ => None,
            })?;
            match page.ok_or_else(|| Error::senseless("the answer is no page of sessions"))? {
                page if page.is_empty() => return Ok(all),
                page => all.extend(page),
            }
        }
    }

    /// Lets a lease last for its time again; [`Reason::SessionExpired`](crate::Reason::SessionExpired) if it is gone.
    pub fn keep_lease(&mut self, lease: SessionId) -> Result<(), Error> {
        let id = lease.0.to_le_bytes();
        self.call(Request::Write(Command::KeepLeases(Leases::one(&id))), Call::repeatable(), |_| ())
    }

    /// Ends a lease, and with it the keys that it owns; [`Reason::SessionExpired`](crate::Reason::SessionExpired) if it is gone.
    pub fn close_lease(&mut self, lease: SessionId) -> Result<(), Error> {
        let closed = self.call(Request::Write(Command::CloseLease { lease }), Call::repeatable(), |_| ());
        match closed {
            // An attempt whose reply was lost has closed it.
            Err(error) if error.reason == protocol::reply::Reason::SessionExpired && error.attempts > 1 => Ok(()),
            closed => closed,
        }
    }
}
