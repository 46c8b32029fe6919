//! The means by which a call reads the store and uses the service.
//!
//! A call's handler is an ordinary function that is run again whenever something has happened. An operation such as [`Context::write`] starts its
//! work the first time and halts the handler. When the handler reaches the same operation again, it gets the result.

use std::sync::Arc;

use base::account::{Holder, PREPAID_BYTES, Reservation, Share, Shortage};
use base::random::SplitMix64;
use base::time::{Span, Time};
use engine::node::download::BackupPart;
use engine::replica::{Called, NotLed, WriteResult};
use engine::service::{Call, Connection, Query, Refusal, RenewalStream, Response, Route, Service, Tag, Write};
use kv::{History, NamedLeaseQuery, NamedLeases, Outcome, Pinned};
use protocol::command::Command;
use protocol::forward::ForwardResult;
use protocol::member_calls::CallError;
use protocol::password::PasswordHash;
use protocol::reply::Reason;
use protocol::request::ReadMode;
use protocol::transaction::TransactionBuilder;
use protocol::{Entry, Index, NodeId, RequestId, Sequence, SessionId, UserId};

use crate::Host;
use crate::etcd::cluster::Header;
use crate::etcd::election::search::SharedSearches;
use crate::etcd::kv::keys::KeyRange;
use crate::etcd::metrics::Cells;
use crate::etcd::status::{Code, Status};
use crate::etcd::{Shared, limits};
use crate::http::StreamId;

/// The reason why a handler has no reply yet.
#[derive(Debug)]
pub enum Halt {
    /// The call waits for the service or for its client.
    Wait,
    /// The call has had its share of work, and continues in the next step.
    Yield,
    /// The service takes no further request now, the connection no further output, or the call waits for memory. The
    /// loop tries again when it resumes the connection.
    Paused,
    Failed(Status),
}

/// A call's operation in the service.
#[derive(Debug, Default)]
pub enum Operation {
    #[default]
    None,
    Started,
    Refused(Refusal),
    /// A read permit was granted, a password was accepted, or a watched range has changed.
    Done,
    Written(WriteResult),
    Transaction(Executed),
    Forwarded(ForwardResult),
    Leases(Box<NamedLeases>),
    Transferred(Result<NodeId, NotLed>),
    MembersChanged(Result<Called, CallError>),
    SnapshotTaken(Result<(), Reason>),
    BackupPart(Box<Result<BackupPart, String>>),
    PasswordHashed(Option<Box<PasswordHash>>),
}

/// An executed transaction.
#[derive(Debug)]
pub struct Executed {
    pub held: bool,
    pub revision: Index,
    pub results: Results,
}

/// Encoded results. Those of a few steps need no allocation.
#[derive(Debug)]
pub enum Results {
    Short([u8; 30], u8),
    Long(Box<[u8]>),
}

/// The buffers that an io thread reuses for all calls, and its counts.
pub struct Scratch {
    pub counts: Arc<Cells>,
    pub transaction: TransactionBuilder,
    pub command: Vec<u8>,
    /// The [`Service::stored_weight`] of the command.
    pub stored_weight: usize,
    /// The transaction has a put that keeps the stored value.
    pub keeps_value: bool,
    pub random: SplitMix64,
    pub searches: SharedSearches,
}

/// The context of all calls that one connection runs in one turn.
pub struct Context<'a> {
    pub service: &'a mut Service,
    pub connection: &'a mut Connection,
    pub host: &'a mut dyn Host,
    pub shared: &'a Shared,
    pub scratch: &'a mut Scratch,
    pub pinned: &'a Pinned<'a>,
    /// The history, with the compacted changes that are still held. A new request must check [`History::bounds`] itself.
    pub history: Option<History<'a>>,
    /// The store revision, once a call has needed it.
    pub revision: Option<Index>,
    /// The stream of the running call, and how long that call waits for an operation.
    pub stream: StreamId,
    pub timeout: Span,
    /// The running call's memory for a reply that it collects.
    pub reservation: Reservation,
    /// The running call's reply is converted to JSON.
    pub is_json: bool,
    /// See [`Context::piece_bytes`].
    pub piece_bytes: usize,
}

impl<T: Into<Status>> From<T> for Halt {
    fn from(status: T) -> Halt {
        Halt::Failed(status.into())
    }
}

impl Halt {
    /// Replaces the error for a compacted revision, because a client would take it to mean that its request was not executed.
    pub fn while_replying(self) -> Halt {
        match self {
            Halt::Failed(status) if status == Status::COMPACTED => Status::REPLY_COMPACTED.into(),
            other => other,
        }
    }
}

impl Operation {
    pub fn of(response: Response<'_>) -> Operation {
        match response {
            Response::Refused(refusal) | Response::Login(Err(refusal)) => Operation::Refused(refusal),
            Response::Written { result, .. } => Operation::Written(result),
            Response::Transaction { held, revision, results, .. } => {
                Operation::Transaction(Executed { held, revision, results: Results::of(results) })
            }
            Response::Forwarded(result) => Operation::Forwarded(result),
            Response::NamedLeases(found) => Operation::Leases(found),
            Response::LeaderTransfer(result) => Operation::Transferred(result),
            Response::MemberCall(result) => Operation::MembersChanged(result),
            Response::Snapshot(result) => Operation::SnapshotTaken(result.map(drop)),
            Response::BackupPart(part) => Operation::BackupPart(Box::new(part)),
            Response::PasswordHash(hash) => Operation::PasswordHashed(hash.map(Box::new)),
            _ => Operation::Done,
        }
    }

    /// Takes the result. If the operation has not begun, calls `start` instead.
    #[inline]
    pub fn result(&mut self, start: impl FnOnce() -> Result<(), Halt>) -> Result<Operation, Halt> {
        match self {
            Operation::None => {
                start()?;
                *self = Operation::Started;
                Err(Halt::Wait)
            }
            Operation::Started => Err(Halt::Wait),
            _ => match std::mem::take(self) {
                Operation::Refused(refusal) => Err(refusal.into()),
                result => Ok(result),
            },
        }
    }

    /// Whether this is the result of a write or transaction that has certainly changed nothing, and has no results.
    #[inline]
    pub fn is_refused_write(&self) -> bool {
        use WriteResult::{Done, NotExecuted};
        matches!(
            self,
            Operation::Written(NotExecuted { .. } | Done(Outcome::TransactionRefused { .. } | Outcome::Denied, _))
        )
    }

    /// The error for a result that is not the expected one.
    pub fn failure(self) -> Halt {
        Halt::Failed(match self {
            Operation::Written(result) => Status::of_write(result),
            Operation::Forwarded(ForwardResult::NotExecuted(reason)) => Status::of(reason),
            _ => Status::TIMED_OUT,
        })
    }
}

impl Results {
    fn of(results: &[u8]) -> Results {
        let mut short = [0; 30];
        let Some(start) = short.get_mut(..results.len()) else { return Results::Long(results.into()) };
        start.copy_from_slice(results);
        Results::Short(short, results.len() as u8)
    }

    pub fn decode(&self) -> protocol::transaction::Results<'_> {
        let encoded = match self {
            Results::Short(bytes, len) => &bytes[..usize::from(*len)],
            Results::Long(bytes) => bytes,
        };
        protocol::transaction::Results::decode(encoded).expect("the state machine has encoded them")
    }
}

/// Splits a tag into its stream, and the number of a watch or renewal within that stream. Number 0 is the call's own operation.
pub fn split_tag(tag: Tag) -> (StreamId, u32) {
    (tag.0 as u32, (tag.0 >> 32) as u32)
}

pub fn tag(stream: StreamId, number: u32) -> Tag {
    RequestId(u64::from(number) << 32 | u64::from(stream))
}

impl<'a> Context<'a> {
    /// A reply up to this size is built at once. A larger one is written from the store in pieces of this size.
    #[inline]
    pub fn piece_bytes(&self) -> usize {
        self.piece_bytes
    }

    /// Adapts the size of pieces to the memory at hand. A reply that is built at once fits even as JSON.
    #[inline]
    pub fn fit_pieces(&mut self) {
        let allowance = self.service.ledger.allowance(Share::Replies, self.connection.holdings.of(Share::Replies));
        self.piece_bytes = (allowance.max(PREPAID_BYTES) / 8).min(self.shared.settings.piece_bytes);
    }

    #[inline]
    pub fn holder(&mut self) -> Holder<'_> {
        self.service.holder(self.connection)
    }

    /// Halts the call until there is memory for a piece of `bytes`. A reservation includes its call's pieces.
    pub fn admit_piece(&mut self, bytes: usize) -> Result<(), Halt> {
        let is_included = self.reservation.bytes() > 0 || bytes <= PREPAID_BYTES / 2;
        let held = self.connection.holdings.of(Share::Replies);
        (is_included || self.holder().admits(Share::Replies, held, bytes)).then_some(()).ok_or(Halt::Paused)
    }

    /// Makes sure that the reply that the call collects may have `bytes` in all.
    pub fn claim(&mut self, bytes: usize) -> Result<(), Shortage> {
        if bytes <= PREPAID_BYTES {
            return Ok(());
        }
        self.service.holder(self.connection).claim(&mut self.reservation, bytes)
    }

    /// Halts the call until it has memory for a result of up to `bytes`, or else the most that one reply can have.
    pub fn claim_at_most(&mut self, bytes: usize) -> Result<(), Halt> {
        self.claim(bytes.min(self.service.ledger.largest(Share::Replies))).map_err(|_| Halt::Paused)
    }

    /// Reserves all `bytes` of a reply that needs more than the largest claim. A reply that has begun could only be
    /// reset, so this fails before (C-311).
    #[cold]
    pub fn claim_beyond_largest(&mut self, bytes: usize) -> Result<(), Halt> {
        self.claim_at_most(bytes)?;
        if self.service.holder(self.connection).enlarge(&mut self.reservation, bytes) {
            return Ok(());
        }
        self.service.ledger.note_refusal();
        Err(Status::value_too_large(bytes, self.service.ledger.largest(Share::Replies)).into())
    }

    /// Whether a call that holds `bytes` of its reply may wait for a claim. With more, the largest claim would never
    /// fit, and would hold up all later ones.
    pub fn may_wait_with(&self, bytes: usize) -> bool {
        bytes < self.service.ledger.beside_largest(Share::Replies)
    }

    pub fn end_reservation(&mut self) {
        self.service.holder(self.connection).end_reservation(&mut self.reservation);
    }

    #[inline]
    pub fn history(&self) -> Result<History<'a>, Status> {
        self.history.ok_or(Status::NO_HISTORY)
    }

    /// The store revision, or 1 while history is off.
    #[inline]
    pub fn revision(&mut self) -> Index {
        *self.revision.get_or_insert_with(|| self.history.map_or(Index(1), |history| history.store_revision()))
    }

    /// Whether the pinned state is at least as new as any that this node has shown before its start (C-177).
    #[inline]
    pub fn has_replayed(&self) -> bool {
        self.service.published().replayed_at().is_some_and(|index| index <= self.pinned.applied())
    }

    /// The header of a reply that shows the current state.
    #[inline]
    pub fn header(&mut self) -> Header {
        let revision = self.revision();
        self.header_at(revision)
    }

    /// The header of a reply that shows the state after the entry at `index` (C-91).
    pub fn header_of_entry(&mut self, index: Index) -> Header {
        self.header_at(self.history.map_or(Index(1), |history| history.store_revision_at(index)))
    }

    /// The header of a reply that does not wait for the replay of the log. The store revision says nothing about the
    /// node's data until then. The log's last index does, because every revision is an index.
    pub fn header_of_node(&mut self) -> Header {
        let unreplayed = if self.has_replayed() { Index(0) } else { self.service.published().last_index() };
        let revision = self.revision().max(unreplayed);
        self.header_at(revision)
    }

    #[inline]
    pub fn header_at(&self, revision: Index) -> Header {
        let published = self.service.published();
        Header { cluster: published.cluster(), node: self.shared.settings.node, revision, term: published.term() }
    }

    #[inline]
    pub fn user(&mut self) -> UserId {
        self.connection.caller.user(self.pinned.users())
    }

    #[inline]
    pub fn check_read(&mut self, range: KeyRange<'_>) -> Result<(), Status> {
        let is_permitted = self.connection.caller.may_read(self.pinned.users(), range.keys());
        if is_permitted {
            return Ok(());
        }
        self.service.audit_denial(self.connection, "read", Some(range.keys()));
        Err(Status::PERMISSION_DENIED)
    }

    pub fn check_unconfirmed_read(&mut self, range: KeyRange<'_>) -> Result<(), Status> {
        Ok(self.service.check_unconfirmed_read(self.connection, range.keys())?)
    }

    /// The parameters of an operation that begins now.
    #[inline]
    pub fn call(&self, number: u32) -> Call {
        Call::new(tag(self.stream, number), self.deadline())
    }

    /// The time at which this node has had no leader for three election timeouts, or `None` while it has one.
    pub fn gives_up_on_leader_at(&self) -> Option<Time> {
        self.shared.gives_up_on_leader_at(self.service.published())
    }

    pub fn deadline(&self) -> Time {
        self.service.now() + self.timeout
    }

    #[inline]
    pub fn check_credit(&self) -> Result<(), Halt> {
        (self.service.may_read(self.connection) && !self.service.is_batch_full()).then_some(()).ok_or(Halt::Paused)
    }

    /// Waits for the connection's turn to build a report, and charges its rows (C-26).
    pub fn begin_report(&mut self, rows: usize) -> Result<(), Halt> {
        self.service.may_report(self.connection).then_some(()).ok_or(Halt::Yield)?;
        self.service.reported(self.connection, rows);
        Ok(())
    }

    /// Returns the number of keys or changes that a call may visit now. The caller reports its visits to [`Context::scanned`].
    pub fn allowance(&self) -> Result<u64, Halt> {
        self.service.may_scan(self.connection).then_some(limits::VISITS_PER_STEP).ok_or(Halt::Yield)
    }

    #[inline]
    pub fn scanned(&mut self, visits: u64) {
        self.service.scanned(self.connection, visits);
    }

    /// Checks the call's token again after a read, because the users at its arrival may have been out of date (C-92).
    /// Call this before revealing state. Logins and transactions that have changed something are exempt.
    #[inline]
    pub fn check_token(&self) -> Result<(), Status> {
        let is_valid = self.connection.caller.login().has_password_in(self.pinned.users());
        is_valid.then_some(()).ok_or(Status::INVALID_TOKEN)
    }

    /// Ends a long call that would keep or gain a lock with a replaced password. The expiry of its token does not end
    /// it. While authentication is off, the client could make the same call again, so it goes on (C-92).
    #[inline]
    pub fn check_password_unchanged(&self) -> Result<(), Status> {
        self.check_token().or_else(|invalid| (!self.pinned.users().is_restricted()).then_some(()).ok_or(invalid))
    }

    /// Waits until the local state is known to be up to date.
    #[inline]
    pub fn confirm(&mut self, operation: &mut Operation) -> Result<(), Halt> {
        let start = || self.check_credit().map(|()| self.service.permit(self.connection, self.call(0)));
        operation.result(start).map(drop)
    }

    /// Starts the command in [`Scratch::command`], as the call's user unless another is given.
    #[inline]
    pub fn submit(&mut self, number: u32, route: Route, user: Option<UserId>) -> Result<(), Halt> {
        self.submit_audited(number, route, user, None)
    }

    /// Like [`Context::submit`]. If the decoded `command` is administrative or removes a range, its result gets a line in
    /// the audit log.
    #[inline]
    pub fn submit_audited(
        &mut self,
        number: u32,
        route: Route,
        user: Option<UserId>,
        command: Option<&Command<'_>>,
    ) -> Result<(), Halt> {
        self.history()?;
        let weight = self.scratch.command.len() + std::mem::take(&mut self.scratch.stored_weight);
        (self.service.may_write() && self.service.admits_write(self.connection, weight))
            .then_some(())
            .ok_or(Halt::Paused)?;
        self.submit_admitted(self.call(number), route, user, command)
    }

    /// Starts the renewal of a lease. The service times it, because its stream is not timed.
    pub fn renew(&mut self, number: u32, lease: SessionId, stream: RenewalStream) -> Result<(), Halt> {
        self.history()?;
        (self.service.may_renew() && self.service.admits_write(self.connection, 0))
            .then_some(())
            .ok_or(Halt::Paused)?;
        self.scratch.command.clear();
        Command::encode_keep_leases(&[lease], &mut self.scratch.command);
        let call = Call { operation: Some("LeaseKeepAlive"), stream, ..self.call(number) };
        self.submit_admitted(call, Route::Forward, None, None)
    }

    #[inline]
    fn submit_admitted(
        &mut self,
        call: Call,
        route: Route,
        user: Option<UserId>,
        command: Option<&Command<'_>>,
    ) -> Result<(), Halt> {
        let user = user.or_else(|| self.service.writer(self.connection)).ok_or(Status::NO_LEADER)?;
        let body = &self.scratch.command[..];
        self.service.check_anonymous_write(self.connection, user, body)?;
        let write =
            Write { body, checksum: Entry::checksum(body), session: SessionId(0), sequence: Sequence(0), route };
        self.service.submit_audited(self.connection, call, user, write, command);
        Ok(())
    }

    pub fn encode(&mut self, command: &Command<'_>) {
        self.scratch.command.clear();
        command.encode(&mut self.scratch.command);
    }

    /// Executes a command, and waits until this node has applied it.
    pub fn write(&mut self, operation: &mut Operation, command: &Command<'_>) -> Result<Operation, Halt> {
        operation.result(|| {
            self.encode(command);
            self.scratch.stored_weight = self.pinned.users().weight_of(command);
            self.submit_audited(0, Route::ForwardAndApply, None, Some(command))
        })
    }

    /// Looks up leases, linearizably.
    pub fn leases(
        &mut self,
        operation: &mut Operation,
        number: u32,
        query: &NamedLeaseQuery,
        mode: ReadMode,
    ) -> Result<NamedLeases, Halt> {
        let start = || {
            if query.is_listing() && self.service.is_listing_leases() {
                return Err(Halt::Paused);
            }
            self.read(number, Query::NamedLeases(query), mode)
        };
        match operation.result(start)? {
            // Any other number is that of a renewal, which checks its password at each step.
            Operation::Leases(found) if number == 0 => Ok(self.check_token().map(|()| *found)?),
            Operation::Leases(found) => Ok(*found),
            other => Err(other.failure()),
        }
    }

    /// Starts a read whose response comes later.
    pub fn read(&mut self, number: u32, query: Query<'_>, mode: ReadMode) -> Result<(), Halt> {
        self.check_credit()?;
        if let Some(answer) = self.service.read(self.connection, self.call(number), query, mode)? {
            self.service.answer_later(answer);
        }
        Ok(())
    }

    /// Asks to be told about the changes to a range after the pinned revision.
    pub fn subscribe(&mut self, number: u32, from: &[u8], to: &[u8]) -> Result<(), Halt> {
        self.check_credit()?;
        let mut result = Ok(());
        let read =
            self.service.read(self.connection, self.call(number), Query::Revisions { from, to }, ReadMode::Local);
        let explained = |refusal: Refusal| match (refusal.reason(), refusal.text()) {
            (Reason::Overload, text) if !text.is_empty() => {
                Status::new(Code::ResourceExhausted, format!("raftkv: {text}"))
            }
            _ => refusal.into(),
        };
        if let Some(answer) = read.map_err(explained)? {
            // A new watch has no changes yet, because it begins at the pinned revision.
            self.service.answer(answer, self.connection, true, self.pinned, &mut |_, response| {
                if let Response::Refused(refusal) = response {
                    result = Err(refusal.into());
                }
            });
        }
        result
    }

    pub fn unsubscribe(&mut self, number: u32) {
        self.service.unwatch(self.connection, tag(self.stream, number));
    }
}
