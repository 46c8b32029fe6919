//! Handles reads until they have a *read permit*, which confirms that the local state is up to date. The permit comes from the read lease or
//! from a ReadIndex round, and covers all reads of an event-loop iteration (C-14, C-18).

use std::collections::BTreeMap;

use base::time::Time;
use bytes::Bytes;
use kv::{NamedLeaseQuery, Users};
use protocol::command::Command;
use protocol::reply::Reason;
use protocol::request::{ReadMode, Scan, ViewId};
use protocol::transaction::Transaction;
use protocol::watch::{Start, Watch};
use protocol::{ClusterId, Index, NodeId, SessionId, UserId};

use super::answers::Due;
use super::buffers::free_if_empty;
use super::charges::QUEUED_READ_BYTES;
use super::history::{PastQuery, PastRead};
use super::ranges::PendingScan;
use super::transactions::PendingTransaction;
use super::watches::{WatchId, WatchedRange};
use super::{Answer, Call, Connection, Identity, Keys, Login, Refusal, Service, Tag, checks};
use crate::node::receipt::{self, What};
use crate::replica::{ConnectionId, ReplyTo, Request};
use crate::slow::Timer;

/// The number of empty vectors that are kept for reuse.
const SPARE_MAX: usize = 8;

/// A request that changes nothing.
#[derive(Clone, Copy, Debug)]
pub enum Query<'a> {
    Get(&'a [u8]),
    Expiry(&'a [u8]),
    Scan {
        scan: Scan<'a>,
        with_expiry: bool,
        /// The past revision to read, if any.
        revision: Option<Index>,
        /// Whether the page that reaches the scan's limit is the last one.
        ends_at_limit: bool,
    },
    Past(PastQuery<'a>),
    History,
    /// A transaction without writes.
    Transaction(Transaction<'a>),
    Watch {
        watch: Watch<'a>,
        with_previous: bool,
    },
    /// A watch on `from..to` that reports only at which revisions the range changes from now on. The front end reads the changes from the history.
    /// The watch stays after a [`Refusal::Unavailable`], because a new one might not be admitted (C-91).
    Revisions {
        from: &'a [u8],
        to: &'a [u8],
    },
    NamedLeases(&'a NamedLeaseQuery),
    /// One page of the leases with an id above this one.
    Leases(SessionId),
    Users,
    Roles,
}

/// The source of an iteration's read permit, with the number of reads that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permitted {
    ByLease(usize),
    ByRound(usize),
}

/// A read in flight. It holds a credit.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) connection: ConnectionId,
    pub(super) tag: Tag,
    pub(super) login: Identity,
    pub(super) kind: ReadKind,
    pub(super) deadline: Time,
    pub(super) operation: &'static str,
    pub(super) timer: Timer,
    /// The read waits for the removal of a key whose time to live has passed (C-50).
    pub(super) removes_overdue: bool,
    pub(super) needs_permit: bool,
    /// The bytes that are charged for the read. The charge outlives its connection, as the read does.
    pub(super) charged: usize,
}

/// The large variants are boxed, to keep a `Get` small.
#[derive(Debug)]
pub(super) enum ReadKind {
    Get(Bytes),
    Expiry(Bytes),
    Scan(Box<PendingScan>),
    Past(Box<PastRead>),
    History,
    Transaction(Box<PendingTransaction>),
    Watch(Box<(WatchedRange, Start)>),
    Leases(SessionId),
    NamedLeases(Box<NamedLeaseQuery>),
    Users,
    Roles,
    Login(Box<Login>),
    /// A denied request waits for the permit.
    Confirmation(Box<super::denials::Doubted>),
    /// Only the permit is wanted. The front end reads the store itself.
    Permit,
}

/// The reads that wait for the replica.
#[derive(Debug)]
pub(super) struct Reads {
    /// The linearizable reads of this iteration.
    collected: Vec<Read>,
    /// Reads that wait for a permit, by its token.
    waiting: BTreeMap<u64, Vec<Read>>,
    spare: Vec<Vec<Read>>,
    /// The total capacity of the vectors in `waiting` and `spare`.
    parked_capacity: usize,
    /// Permitted scans that wait for a view, by its token.
    pub(super) views: BTreeMap<u64, Read>,
    /// The number of pages of leases that the replica is preparing.
    pub(super) lease_pages: usize,
    /// The listing of named leases or of their keys that is in flight. See [`Service::is_listing_leases`].
    pub(super) lease_listing: Option<ReplyTo>,
    /// A lower bound of the deadlines of all reads that wait for a permit.
    pub(super) next_deadline: Time,
    /// A collected read that wants a receipt, and the time at which it arrived.
    explained: Option<(ReplyTo, Time)>,
    /// The token of the last permit that was requested with a receipt.
    explained_token: Option<u64>,
    /// When the first read that got its permit in this iteration was submitted.
    pub(super) sampled: Option<Time>,
}

impl Service {
    /// Starts a read or a watch. A request that needs no permit is returned at once, for [`Service::answer`].
    #[inline]
    pub fn read(
        &mut self,
        connection: &mut Connection,
        call: Call,
        query: Query<'_>,
        mode: ReadMode,
    ) -> Result<Option<Answer>, Refusal> {
        let kind = self.prepare(connection, call.tag, query)?;
        // The later pages of a view are covered by the permit of its first page.
        let needs_permit = mode != ReadMode::Local && !matches!(&kind, ReadKind::Scan(scan) if scan.view.is_some());
        if !needs_permit {
            self.check_unconfirmed(connection, &kind, mode)?;
        }
        let mut read =
            Read { removes_overdue: mode != ReadMode::Local, needs_permit, ..self.begin_read(connection, call, kind) };
        self.charge_read(&mut read);
        if matches!(query, Query::NamedLeases(query) if query.is_listing()) {
            self.reads.lease_listing = Some(self.reply_to(connection.id, call.tag));
        }
        if !needs_permit {
            return Ok(Some(Answer(Due::Read(read, Index(0)))));
        }
        if call.explain {
            let reply_to = self.reply_to(connection.id, call.tag);
            self.reads.explained.get_or_insert((reply_to, self.now));
        }
        self.reads.collect(read);
        Ok(None)
    }

    /// Whether a further listing of named leases or of their keys must wait. The raft thread builds each in one step,
    /// even if its call has been cancelled and has released the memory for it. So an io thread has only one in flight
    /// (C-180).
    pub fn is_listing_leases(&self) -> bool {
        self.reads.lease_listing.is_some()
    }

    /// Notes that a query about named leases has ended.
    pub(super) fn end_lease_query(&mut self, reply_to: ReplyTo) {
        self.reads.lease_listing.take_if(|listing| *listing == reply_to);
    }

    /// Requests a read permit alone, for a front end that looks its keys up itself.
    pub fn permit(&mut self, connection: &mut Connection, call: Call) {
        let read = self.begin_read(connection, call, ReadKind::Permit);
        self.reads.collect(read);
    }

    /// Grants this iteration's reads their permit if the read lease is valid. Call this after decoding all input and before [`Service::end_turn`].
    ///
    /// `clock` must return a fresh reading. The iteration's start time is not safe, because the thread may have stalled before a request arrived.
    pub fn permit_by_lease(&mut self, clock: impl FnOnce() -> Time) -> Option<Permitted> {
        let count = self.reads.collected.len();
        if count == 0 {
            return None;
        }
        self.published.read_lease.want();
        let now = clock();
        let awaits_receipt = self.reads.explained_token.is_some_and(|token| self.reads.waiting.contains_key(&token));
        if awaits_receipt || !self.published.read_lease.permits(now) {
            return Some(Permitted::ByRound(count));
        }
        base::mark!("node: read by lease");
        // The read lease also covers reads that still wait for a round. They go first, so that no read overtakes another.
        while let Some((&token, _)) = self.reads.waiting.first_key_value() {
            self.reads.complete(token, Ok(Index(0)), &mut self.due);
        }
        self.reads.sampled.get_or_insert(self.reads.collected[0].timer.entered());
        self.due.extend(self.reads.collected.drain(..).map(|read| Answer(Due::Read(read, Index(0)))));
        self.reads.next_deadline = earliest_deadline(self.overdue.reads().flat_map(|reads| &*reads));
        if let Some(((reply_to, arrived), node)) = self.reads.explained.take().zip(self.published.leader()) {
            self.set_receipt(reply_to, receipt::of_lease_read(node, arrived, now));
        }
        Some(Permitted::ByLease(count))
    }

    /// Refuses the reads whose deadline has passed. Reads share a request for a read permit, and that request stays open until the latest of
    /// their deadlines (C-26).
    pub fn expire(&mut self) {
        if self.now < self.reads.next_deadline {
            return;
        }
        let reason = if self.published.leader().is_some() { Reason::Deadline } else { Reason::NoLeader };
        let mut next = earliest_deadline(&self.reads.collected);
        for reads in self.reads.waiting.values_mut().chain(self.overdue.reads()) {
            let late = reads.extract_if(.., |read| read.deadline <= self.now);
            self.due.extend(late.map(|read| Answer(Due::Refused(read, reason, None))));
            next = next.min(earliest_deadline(&*reads));
        }
        self.reads.next_deadline = next;
    }

    #[inline]
    pub(super) fn begin_read(&mut self, connection: &mut Connection, call: Call, kind: ReadKind) -> Read {
        self.take_credit(connection);
        Read {
            connection: connection.id,
            tag: call.tag,
            login: connection.caller.login(),
            kind,
            deadline: call.deadline,
            operation: call.operation.unwrap_or_default(),
            timer: self.timer_of(connection, call),
            removes_overdue: false,
            needs_permit: true,
            charged: 0,
        }
    }

    /// Requests one permit for all collected reads.
    pub(super) fn request_permit(&mut self) {
        let Some(deadline) = self.reads.collected.iter().map(|read| read.deadline).max() else { return };
        let token = self.next_token();
        let collected = std::mem::replace(&mut self.reads.collected, self.reads.spare.pop().unwrap_or_default());
        self.reads.parked_capacity += collected.capacity();
        self.reads.parked_capacity -= self.reads.collected.capacity();
        self.reads.waiting.insert(token, collected);
        self.batch.requests.push(Request::Read { io_loop: self.io_loop, token, deadline, is_for_watches: false });
        if let Some((reply_to, arrived)) = self.reads.explained.take() {
            self.reads.explained_token = Some(token);
            self.explain_last(reply_to, What::Read(token), arrived);
        }
    }

    /// Checks a query, and copies its keys out of the read buffer.
    #[inline(always)]
    fn prepare(&mut self, connection: &mut Connection, tag: Tag, query: Query<'_>) -> Result<ReadKind, Refusal> {
        Ok(match query {
            Query::Get(key) => checks::check_key(key).map(|()| ReadKind::Get(self.keys.keep(key)))?,
            Query::Expiry(key) => checks::check_key(key).map(|()| ReadKind::Expiry(self.keys.keep(key)))?,
            Query::Scan { scan, with_expiry, revision, ends_at_limit } => {
                checks::check_range(scan.from, scan.to)?;
                ReadKind::Scan(Box::new(PendingScan::new(&scan, revision, with_expiry, ends_at_limit, |key| {
                    self.keys.keep(key)
                })))
            }
            Query::Past(query) => ReadKind::Past(Box::new(self.prepare_past(connection, query)?)),
            Query::History => self.check_logged_in(connection).map(|()| ReadKind::History)?,
            Query::Transaction(transaction) => {
                self.check_logged_in(connection)?;
                Command::Transaction(transaction).accesses().try_for_each(|access| checks::check_access(&access))?;
                if transaction.writes() {
                    return Err(Refusal::invalid(
                        Reason::Malformed,
                        "a transaction that is sent as a read must not write",
                    ));
                }
                ReadKind::Transaction(Box::new(PendingTransaction::new(transaction)))
            }
            Query::Watch { watch, with_previous } => {
                checks::check_range(watch.from, watch.to)?;
                if watch.cluster != ClusterId(0) && watch.cluster != self.published.cluster() {
                    let text = "the revision belongs to another cluster: start the watch again without it";
                    return Err(Refusal::Expired(Reason::WrongCluster, text.into()));
                }
                let range = WatchedRange::new(&watch, with_previous);
                self.check_watch(WatchId::new(connection.id, tag), &range)?;
                ReadKind::Watch(Box::new((range, watch.start)))
            }
            Query::Leases(after) => self.check_logged_in(connection).map(|()| ReadKind::Leases(after))?,
            Query::Revisions { from, to } => {
                checks::check_range(from, to)?;
                let range = WatchedRange::of_revisions(from, to);
                self.check_watch(WatchId::new(connection.id, tag), &range)?;
                ReadKind::Watch(Box::new((range, Start::Now)))
            }
            Query::NamedLeases(query) => {
                self.check_logged_in(connection).map(|()| ReadKind::NamedLeases(Box::new(query.clone())))?
            }
            Query::Users => ReadKind::Users,
            Query::Roles => ReadKind::Roles,
        })
    }

    /// Authorises a read that needs no permit. Such a read may see an old state, so it must also be allowed by the newer user table in this
    /// node's log (C-59).
    fn check_unconfirmed(
        &mut self,
        connection: &mut Connection,
        kind: &ReadKind,
        mode: ReadMode,
    ) -> Result<(), Refusal> {
        if mode == ReadMode::Local && !matches!(kind, ReadKind::Leases(_) | ReadKind::Users | ReadKind::Roles) {
            self.check_knows_users()?;
        }
        let users = &self.known_users().users;
        let user = connection.caller.user(users);
        if !kind.is_permitted(users, user) {
            let refusal = Refusal::may_not_read(users, user);
            self.audit_denial(connection, "read", kind.keys());
            return Err(refusal);
        }
        Ok(())
    }
}

impl Reads {
    #[inline]
    pub(super) fn collect(&mut self, read: Read) {
        self.next_deadline = self.next_deadline.min(read.deadline);
        self.collected.push(read);
    }

    #[inline]
    pub(super) fn buffer_bytes(&self) -> usize {
        (self.collected.capacity() + self.parked_capacity + self.views.len()) * QUEUED_READ_BYTES
    }

    pub(super) fn release_buffers(&mut self) {
        self.parked_capacity -= self.spare.drain(..).map(|reads| reads.capacity()).sum::<usize>();
        free_if_empty(&mut self.collected);
    }

    pub(super) fn has_collected(&self) -> bool {
        !self.collected.is_empty()
    }

    /// Queues the answers for the reads that wait for the permit with this token.
    pub(super) fn complete(
        &mut self,
        token: u64,
        result: Result<Index, (Reason, Option<NodeId>)>,
        due: &mut Vec<Answer>,
    ) {
        let Some(mut reads) = self.waiting.remove(&token) else { return };
        if let Some(first) = reads.first().filter(|_| result.is_ok()) {
            self.sampled.get_or_insert(first.timer.entered());
        }
        due.extend(reads.drain(..).map(|read| match result {
            Ok(index) => Answer(Due::Read(read, index)),
            Err((reason, leader)) => Answer(Due::Refused(read, reason, leader)),
        }));
        if self.spare.len() < SPARE_MAX {
            self.spare.push(reads);
        } else {
            self.parked_capacity -= reads.capacity();
        }
    }
}

impl Default for Reads {
    fn default() -> Reads {
        Reads {
            collected: Vec::new(),
            waiting: BTreeMap::new(),
            spare: Vec::new(),
            parked_capacity: 0,
            views: BTreeMap::new(),
            lease_pages: 0,
            lease_listing: None,
            next_deadline: Time::NEVER,
            explained: None,
            explained_token: None,
            sampled: None,
        }
    }
}

impl Read {
    /// Whether the read may visit many keys or versions, and is therefore subject to the scan budget.
    pub(super) fn is_scan(&self) -> bool {
        matches!(self.kind, ReadKind::Scan(_) | ReadKind::Past(_) | ReadKind::Transaction(_))
    }

    /// The view that was opened for this read alone, and must be closed when the read ends.
    #[inline]
    pub(super) fn own_view(&self) -> Option<ViewId> {
        match &self.kind {
            ReadKind::Transaction(pending) => pending.view,
            _ => None,
        }
    }
}

impl ReadKind {
    /// Whether the response is encoded at once, and must therefore wait until the connection can take it.
    #[inline]
    pub(super) fn has_output(&self) -> bool {
        !matches!(self, ReadKind::Permit | ReadKind::Login(_) | ReadKind::Confirmation(_) | ReadKind::NamedLeases(_))
    }

    /// The first keys that the read names.
    pub(super) fn keys(&self) -> Option<Keys<'_>> {
        match self {
            ReadKind::Get(key) | ReadKind::Expiry(key) => Some(Keys::One(key)),
            ReadKind::Scan(scan) => Some(Keys::Range(&scan.from, &scan.to)),
            ReadKind::Past(read) => Some(read.keys()),
            ReadKind::Transaction(pending) => pending.command().accesses().next().map(Keys::from),
            ReadKind::Watch(watch) => Some(watch.0.keys()),
            _ => None,
        }
    }

    #[inline]
    pub(super) fn is_permitted(&self, users: &Users, user: UserId) -> bool {
        match self {
            ReadKind::Get(key) | ReadKind::Expiry(key) => Keys::One(key).may_be_read_by(users, user),
            ReadKind::Scan(scan) => Keys::Range(&scan.from, &scan.to).may_be_read_by(users, user),
            ReadKind::Past(read) => read.is_permitted(users, user),
            ReadKind::Transaction(pending) => users.may_execute(user, &pending.command()),
            ReadKind::Watch(watch) => watch.0.is_permitted(users, user),
            ReadKind::History
            | ReadKind::Leases(_)
            | ReadKind::NamedLeases(_)
            | ReadKind::Users
            | ReadKind::Roles
            | ReadKind::Login(_)
            | ReadKind::Confirmation(_)
            | ReadKind::Permit => true,
        }
    }
}

fn earliest_deadline<'r>(reads: impl IntoIterator<Item = &'r Read>) -> Time {
    reads.into_iter().map(|read| read.deadline).min().unwrap_or(Time::NEVER)
}
