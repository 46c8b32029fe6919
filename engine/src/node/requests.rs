//! The requests of one io loop's clients, from the frame to the reply: checked, admitted, permitted and answered.
//!
//! ```text
//! frame      --> take       --> a reply, or a request to the replica
//!                end_turn   --> one permission for all reads of the turn, unless the lease has made them due
//! completion --> complete   --> answers that are due, each to a connection
//! answer     --> answer     --> a reply; a read without room for its reply is postponed
//! ```
//!
//! The caller owns connections and their output, the batch for the replica, and the store's reader. A request takes a credit when
//! it is taken (C-26).

mod access;
mod answers;
mod overdue;
mod read_lease;
mod relayed;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use protocol::command::Command;
use protocol::reply::{Reason, Status};
use protocol::request::{Incoming, LogLevel, ReadMode, Request as Wire, RequestHeader};
use protocol::watch::Start;
use protocol::{ClusterId, DecodeError, Frame, Kind, RequestId, SessionId};

use super::arena::Arena;
use super::caller::Caller;
use super::checks::{self, SizeLimits};
use super::pages::{Pages, PendingScan};
use super::replies;
use super::watches::{WatchId, WatchedRange, Watches};
use crate::audit::Audited;
use crate::kv::Reader;
use crate::limits;
use crate::replica::{Change, ConnectionId, KnownUsers, Published, ReplyTo, Request};
use crate::time::{Span, Time};
pub use access::{deny, deny_unread, Login, Needs};
pub use answers::{Answer, SnapshotEnd};
pub use overdue::is_overdue;
pub use read_lease::Permitted;
pub use relayed::Heard;

/// Position of the kind in a frame.
const KIND_AT: usize = 12;

/// The requests of one io loop that are under way, and its credits.
pub struct RequestTable {
    io_loop: u16,
    published: Arc<Published>,
    sizes: SizeLimits,
    /// Requests that may still be taken (C-26).
    credits: u32,
    /// Bytes of the commands in the batch that is being filled.
    batch_bytes: usize,
    batch_bytes_max: usize,
    /// Requests in it that hold no credit.
    batch_uncredited: usize,
    pages: Pages,
    /// Small commands lie here, one behind the other, for as long as Raft keeps their entries.
    commands: Arena,
    /// Keys of reads, until they are answered.
    keys: Arena,
    /// Linearizable reads of this turn; one permission will do for all of them (C-18).
    collected: Vec<Read>,
    /// Reads that wait for the permission with this token.
    waiting: BTreeMap<u64, Vec<Read>>,
    overdue: overdue::Overdue,
    /// No read that waits for a permission has its deadline before this.
    next_deadline: Time,
    /// Permitted scans that wait for a view.
    views: BTreeMap<u64, Read>,
    next_token: u64,
    /// Pages of leases that the replica has been asked for.
    lease_pages: usize,
    /// The time of this turn.
    now: Time,
    /// Empty vectors for `waiting`.
    spare: Vec<Vec<Read>>,
    /// A collected read that wants a receipt, and when its frame was taken.
    explained: Option<(ReplyTo, Time)>,
    /// The last permission that was asked for with a receipt.
    explained_token: Option<u64>,
    /// The encoded receipt of an answer that is due.
    receipt: Option<(ReplyTo, Vec<u8>)>,
    watches: Watches,
    known: KnownUsers,
    /// Logins that are ready to be verified.
    logins: Vec<Login>,
    /// Administrative requests without a result, by their alias; each holds a credit.
    audited: BTreeMap<RequestId, (ReplyTo, Audited)>,
    /// The permission that says up to where the watches are complete, and when it is asked for next.
    progress: (Option<u64>, Time),
}

/// A connection as the table sees it.
pub struct Connection<'a> {
    /// Its name in the replica's answers.
    pub id: ConnectionId,
    /// What it is owed; kept by the caller for as long as the connection is open.
    pub owed: &'a mut Owed,
    /// Where its replies are appended.
    pub out: &'a mut Vec<u8>,
}

/// What one connection is owed, and to whom.
#[derive(Debug, Default)]
pub struct Owed {
    /// The client.
    pub caller: Caller,
    /// Requests without a reply.
    replies: u32,
    /// What waits for room among the unsent replies.
    postponed: VecDeque<Postponed>,
}

#[derive(Debug)]
enum Postponed {
    /// It is permitted, and holds a credit.
    Read(Read),
    /// It has more to be told.
    Watch(WatchId),
}

/// What is left for the caller to do about a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taken<'a> {
    /// Nothing: the request is answered or on its way.
    Done,
    /// The batch's last request wants a receipt.
    Explain(ReplyTo),
    /// Answer with the process's status.
    Status(RequestId),
    /// Answer with the cluster's members.
    Members(RequestId),
    /// Show or change what the process logs, and answer.
    LogLevel(RequestId, LogLevel<'a>),
    /// It could not be decoded, and was refused. `ends`: it is no request at all, or a login, and the connection is to be closed.
    Undecodable {
        /// Read nothing more.
        ends: bool,
    },
}

/// A read that wants a receipt, for which a permission was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExplainedRead {
    /// Whom to answer.
    pub reply_to: ReplyTo,
    /// The permission's.
    pub token: u64,
    /// When its frame was taken.
    pub taken: Time,
}

/// A read on its way.
#[derive(Debug)]
struct Read {
    connection: ConnectionId,
    request: RequestId,
    want: Want,
    deadline: Time,
    /// A key that is past its deadline is removed first (C-50).
    minds_deadline: bool,
}

#[derive(Debug)]
enum Want {
    Get(Bytes),
    /// When the key ends.
    End(Bytes),
    /// Boxed, or each look-up would be as large.
    Scan(Box<PendingScan>),
    Watch(Box<(WatchedRange, Start)>),
    /// The leases above this id.
    Leases(SessionId),
    Users,
    /// It waits for the current users as a read does.
    Login(Box<Login>),
    /// The permission alone: a Redis connection looks its keys up itself.
    Permit,
}

/// The kind of the frame that begins here; none if too little of it has come.
#[inline]
pub fn kind_of(frame: &[u8]) -> Option<Result<Kind, DecodeError>> {
    frame.get(KIND_AT).map(|kind| Kind::from_wire(*kind))
}

impl RequestTable {
    /// A table for the io loop with this number.
    pub fn new(io_loop: u16, published: Arc<Published>, credits: u32, sizes: SizeLimits) -> RequestTable {
        RequestTable {
            io_loop,
            published,
            sizes,
            credits,
            batch_bytes: 0,
            batch_bytes_max: limits::IO_BATCH_BYTES_MAX,
            batch_uncredited: 0,
            pages: Pages::default(),
            commands: Arena::default(),
            keys: Arena::default(),
            collected: Vec::new(),
            waiting: BTreeMap::new(),
            overdue: overdue::Overdue::default(),
            next_deadline: Time::NEVER,
            views: BTreeMap::new(),
            next_token: 0,
            lease_pages: 0,
            now: Time(0),
            spare: Vec::new(),
            explained: None,
            explained_token: None,
            receipt: None,
            watches: Watches::default(),
            known: KnownUsers::default(),
            logins: Vec::new(),
            audited: BTreeMap::new(),
            progress: (None, Time::NEVER),
        }
    }

    /// The same with smaller batches, where memory is scarce.
    pub fn with_batch_bytes_max(self, batch_bytes_max: usize) -> RequestTable {
        RequestTable { batch_bytes_max, ..self }
    }

    /// The operator has changed the limits.
    pub fn set_sizes(&mut self, sizes: SizeLimits) {
        self.sizes = sizes;
    }

    /// Requests that may still be taken.
    pub fn credits(&self) -> u32 {
        self.credits
    }

    /// Whether the frame that begins here may be taken now: reads and writes need a credit, and writes wait while too
    /// much is uncommitted (C-26). What goes to the replica waits while the batch is full. Whatever else a client says
    /// costs nothing that lasts.
    pub fn may_take(&self, frame: &[u8]) -> bool {
        match kind_of(frame) {
            Some(Ok(Kind::Write)) => self.may_write(),
            Some(Ok(Kind::Get | Kind::GetEnd | Kind::Watch | Kind::SnapshotTake | Kind::Lead | Kind::MemberChange)) => {
                self.credits > 0
            }
            Some(Ok(Kind::Scan)) => self.credits > 0 && !self.is_full(),
            Some(Ok(Kind::Leases | Kind::Users | Kind::Login)) => self.credits > 0,
            Some(Ok(Kind::CloseView)) => !self.is_batch_full(),
            _ => true,
        }
    }

    /// Takes one frame, after [`RequestTable::may_take`] has allowed it.
    pub fn take<'f>(
        &mut self,
        now: Time,
        frame: &Frame<'f>,
        connection: &mut Connection<'_>,
        reader: &mut Reader,
        batch: &mut Vec<Request>,
    ) -> Taken<'f> {
        let Incoming { header, request, command, command_checksum } = match Wire::decode(frame) {
            Ok(incoming) => incoming,
            Err(error) => {
                let request = Wire::id(frame);
                let id = request.unwrap_or_default();
                replies::refused(connection.out, id, Status::BadRequest, error.reason(), &error.to_string());
                return Taken::Undecodable { ends: request.is_none() || frame.number() == Kind::Login as u8 };
            }
        };
        if let Err((status, reason, text)) =
            checks::check(&self.sizes, &self.published, &header, &request, reader, &mut connection.owed.caller)
        {
            replies::refused(connection.out, header.request, status, reason, text);
            return if reason == Reason::LoginFailed { Taken::Undecodable { ends: true } } else { Taken::Done };
        }
        let mut reply_to = self.reply_to(connection.id, header.request);
        let Some(user) = self.admit(&header, &request, connection, &mut reply_to) else { return Taken::Done };
        self.now = now;
        let deadline = checks::deadline(now, &header);
        let want = match request {
            Wire::Write(written) => {
                let body = self.commands.keep(command);
                self.batch_bytes += body.len();
                let RequestHeader { session, sequence, explain, .. } = header;
                let body_checksum = command_checksum;
                batch.push(Request::Propose { reply_to, body, body_checksum, session, sequence, user, deadline });
                self.lend_credit(connection.owed);
                // Receipts are for commands that a person follows one by one.
                let explain = explain
                    && !matches!(written, Command::Transaction(_) | Command::OfferSession | Command::ChangeUsers(_));
                return if explain { Taken::Explain(reply_to) } else { Taken::Done };
            }
            Wire::TakeSnapshot => {
                batch.push(Request::TakeSnapshot { reply_to, deadline });
                self.lend_credit(connection.owed);
                return Taken::Done;
            }
            Wire::Lead(member) => {
                batch.push(Request::Lead { reply_to, member });
                self.lend_credit(connection.owed);
                return Taken::Done;
            }
            Wire::ChangeMembers(change) => {
                batch.push(Request::Change { reply_to, change: Change::from(change) });
                self.lend_credit(connection.owed);
                return Taken::Done;
            }
            Wire::CloseView(view) => {
                self.push_uncredited(Request::CloseView { view }, batch);
                replies::ok(connection.out, header.request);
                return Taken::Done;
            }
            Wire::Watch(watch) => {
                let cluster = self.published.cluster();
                if watch.cluster != ClusterId(0) && watch.cluster != cluster {
                    let text = "the revision is another cluster's: begin anew";
                    replies::refused(connection.out, header.request, Status::ViewExpired, Reason::WrongCluster, text);
                    return Taken::Done;
                }
                let range = WatchedRange::new(&watch);
                if !self.watches.has_room(connection.id, &range) {
                    replies::not_executed(connection.out, header.request, Reason::Overload, None, &self.published);
                    return Taken::Done;
                }
                Want::Watch(Box::new((range, watch.start)))
            }
            Wire::Unwatch(watched) => {
                let was_there = self.end_watch(WatchId::new(connection.id, watched), batch);
                if was_there {
                    replies::ok(connection.out, watched);
                }
                let status = if was_there { Status::Ok } else { Status::NotFound };
                replies::refused(connection.out, header.request, status, Reason::None, "");
                return Taken::Done;
            }
            Wire::LogLevel(wanted) => return Taken::LogLevel(header.request, wanted),
            Wire::Status => return Taken::Status(header.request),
            Wire::Members => return Taken::Members(header.request),
            Wire::Login { user, password } => {
                self.log_in(now, connection, header.request, user, password.0);
                return Taken::Done;
            }
            Wire::Users => Want::Users,
            Wire::Leases { after } => Want::Leases(after),
            Wire::Get { key } => Want::Get(self.keys.keep(key)),
            Wire::GetEnd { key } => Want::End(self.keys.keep(key)),
            Wire::Scan(scan) | Wire::ScanWithExpiry(scan) => {
                let ends_at = matches!(request, Wire::ScanWithExpiry(_)).then(|| self.published.log_time(now));
                Want::Scan(Box::new(PendingScan::new(&scan, ends_at, |key| self.keys.keep(key))))
            }
            _ => unreachable!("it was refused above"),
        };
        let minds_deadline = header.read_mode != ReadMode::Local;
        let read = Read { minds_deadline, ..Read::new(connection.id, header.request, want, deadline) };
        self.lend_credit(connection.owed);
        let may_look = header.read_mode == ReadMode::Local || read.is_of_view();
        if may_look || sabotage!(ViewBeforePermission, false, read.is_scan()) {
            self.look_up(read, connection, &reader.pin(), batch);
        } else {
            if header.explain {
                self.explained.get_or_insert((reply_to, now));
            }
            self.next_deadline = self.next_deadline.min(deadline);
            self.collected.push(read);
        }
        Taken::Done
    }

    /// Call it once a turn, before [`RequestTable::end_turn`]: asks whether the watches are still complete, when it is time.
    pub fn tend_watches(&mut self, now: Time, batch: &mut Vec<Request>) {
        if now < self.progress.1 || self.progress.0.is_some() {
            return;
        }
        let token = self.token();
        let deadline = now + Span::millis(limits::WATCH_SILENCE_MS);
        batch.push(Request::Read { io_loop: self.io_loop, token, deadline });
        self.progress = (Some(token), now + Span::millis(limits::WATCH_PROGRESS_MS));
    }

    fn end_watch(&mut self, id: WatchId, batch: &mut Vec<Request>) -> bool {
        let was_there = self.watches.end(id);
        if was_there && self.watches.is_empty() {
            self.progress.1 = Time::NEVER;
            self.push_uncredited(Request::Watch { io_loop: self.io_loop, is_on: false }, batch);
        }
        was_there
    }

    /// Call it when all frames of a turn were taken: asks for one permission for the turn's reads.
    pub fn end_turn(&mut self, batch: &mut Vec<Request>) -> Option<ExplainedRead> {
        self.pages.end_turn();
        self.remove_overdue(batch);
        let deadline = self.collected.iter().map(|read| read.deadline).max()?;
        let token = self.token();
        let collected = std::mem::replace(&mut self.collected, self.spare.pop().unwrap_or_default());
        self.waiting.insert(token, collected);
        batch.push(Request::Read { io_loop: self.io_loop, token, deadline });
        let (reply_to, taken) = self.explained.take()?;
        self.explained_token = Some(token);
        Some(ExplainedRead { reply_to, token, taken })
    }

    /// The replica has the batch; the next one is empty.
    pub fn batch_sent(&mut self) {
        (self.batch_bytes, self.batch_uncredited) = (0, 0);
    }

    /// Some requests wait until the batch is sent, or until the next turn.
    pub fn is_full(&self) -> bool {
        self.is_batch_full() || !self.pages.may_scan()
    }

    /// A connection is closed. Answers to it may still come; they are for [`RequestTable::discard`].
    pub fn closed(&mut self, connection: ConnectionId, owed: &Owed, batch: &mut Vec<Request>) {
        sabotage!(AuditNeedsItsClient: { self.audited.clear() });
        let reads = owed.postponed.iter().filter(|postponed| matches!(postponed, Postponed::Read(_)));
        self.credits += reads.count() as u32;
        for id in self.watches.of(connection) {
            self.end_watch(id, batch);
        }
    }

    /// Call it about once a second: memory that was not used meanwhile goes back.
    pub fn settle(&mut self) {
        self.commands.settle();
        self.keys.settle();
    }

    /// Nobody is connected: memory that lies ready for requests goes back.
    pub fn release_memory(&mut self) {
        self.commands.release();
        self.keys.release();
    }

    /// The batch holds as much as one may: the replica is to take it first.
    fn is_batch_full(&self) -> bool {
        self.batch_bytes >= self.batch_bytes_max || self.batch_uncredited >= limits::IO_BATCH_UNCREDITED_MAX
    }

    fn push_uncredited(&mut self, request: Request, batch: &mut Vec<Request>) {
        self.batch_uncredited += 1;
        batch.push(request);
    }

    fn lend_credit(&mut self, owed: &mut Owed) {
        self.credits -= 1;
        owed.replies += 1;
    }

    fn token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    fn reply_to(&self, connection: ConnectionId, request: RequestId) -> ReplyTo {
        ReplyTo { io_loop: self.io_loop, connection, request }
    }
}

impl Owed {
    /// Of a new connection.
    pub fn to(caller: Caller) -> Owed {
        Owed { caller, ..Owed::default() }
    }

    /// Requests without a reply.
    pub fn replies(&self) -> u32 {
        self.replies
    }

    /// Permitted reads or watches wait for room. Until they are answered, nothing more is taken from the connection.
    pub fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Whether more may be taken from the connection, and written to it: it leaves `unsent` bytes of replies untaken.
    /// `is_loop_full`: all connections of its loop together leave too many (C-26).
    pub fn has_room(&self, unsent: usize, is_loop_full: bool) -> bool {
        !is_loop_full && !self.has_postponed() && unsent < limits::CLIENT_OUT_BYTES_MAX
    }
}

impl Read {
    fn new(connection: ConnectionId, request: RequestId, want: Want, deadline: Time) -> Read {
        Read { connection, request, want, deadline, minds_deadline: false }
    }

    fn is_scan(&self) -> bool {
        matches!(self.want, Want::Scan(_))
    }

    /// A page of an open view, which was permitted with the first one.
    fn is_of_view(&self) -> bool {
        matches!(&self.want, Want::Scan(scan) if scan.view.is_some())
    }
}
