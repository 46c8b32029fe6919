//! The operations that every client protocol is built on: submit a write, read, scan, watch, log in and administer.
//!
//! Each io thread has one [`Service`]. A front end decodes a request and calls it with a [`Tag`] of its own choice. The result comes back
//! later as a [`Response`] with that tag, so requests may complete in any order. The service knows no wire format.
//!
//! ```text
//! submit, read, ...  -->  a Refusal at once, or a request in flight
//! permit_by_lease    -->  a valid read lease permits the reads of this iteration
//! end_turn           -->  or else one read permit is requested for all reads of this iteration
//! take_requests      -->  the batch for the replica
//! complete           <--  the replica's completions, which make answers due
//! answer             -->  a Response; a read is postponed while its connection has too much unsent output
//! ```
//!
//! Every request in flight holds a credit, unless it is postponed (C-26). Before it calls, a front end must check
//! [`Service::may_read`], or for a write [`Service::may_write`] and [`Service::admits_write`].
#![forbid(unsafe_code)]

mod access;
mod admin;
mod answers;
mod buffers;
mod caller;
mod charges;
mod checks;
mod credits;
mod denials;
mod history;
mod logs;
mod overdue;
pub mod ranges;
mod reads;
mod renewals;
mod response;
mod scans;
#[cfg(test)]
mod tests;
mod transactions;
mod views;
mod watches;
mod window;
mod writes;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use base::account::{Holdings, Ledger};
use base::bucket::Bucket;
use base::limits::memory::Budgets;
use base::time::{Span, Time};
use kv::RangeCounts;
use protocol::{RequestId, SessionId};

use crate::audit::Audited;
use crate::limits::{self, SLOW_BURST_PER_CONNECTION, SLOW_INTERVAL_PER_CONNECTION_MS};
use crate::node::arena::Arena;
use crate::node::receipt::{Explained, What};
use crate::replica::{ConnectionId, KnownUsers, Published, ReplyTo, Request};
use crate::slow::Timer;
pub use access::{Login, PendingLogin, Verification};
pub use answers::Answer;
pub use caller::{Caller, Identity, Keys};
pub use charges::SHORT_READ_BYTES;
pub use checks::SizeLimits;
pub use denials::{Confirmation, Denial, Doubt};
pub use history::PastQuery;
pub use logs::{Described, RequestLogs};
pub use overdue::is_overdue;
pub use reads::{Permitted, Query};
pub use renewals::RenewalStream;
pub use response::{Events, Refusal, Respond, Response};
pub use writes::{Route, Write};

/// A request id chosen by the front end. The service only returns it with the response.
pub type Tag = RequestId;

/// The parameters common to all requests.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub tag: Tag,
    /// The time at which the client stops waiting.
    pub deadline: Time,
    /// The client wants a receipt that shows where the time went.
    pub explain: bool,
    /// The name under which the request is reported if it is slow. It is `None` if the front end times the request
    /// itself, or if the request may wait for any time.
    pub operation: Option<&'static str>,
    /// Matters only if the request renews leases.
    pub stream: RenewalStream,
}

/// The service's state for one client connection. The front end owns it, and passes it to [`Service::close`] at the end.
#[derive(Debug)]
pub struct Connection {
    pub id: ConnectionId,
    pub caller: Caller,
    /// The number by which operators know the connection, and the name of its protocol.
    pub number: u64,
    pub protocol: &'static str,
    /// The time of the last read from the socket, at which the requests in the input buffer have arrived.
    pub received: Time,
    /// The number of keys that the connection's requests have visited. The owner resets it as it likes.
    pub visited: u64,
    /// The memory that the front end has charged for the connection.
    pub holdings: Holdings,
    /// The writes without a response, oldest first.
    writes: VecDeque<logs::Submitted>,
    /// The bytes that are charged for `writes` and `postponed`.
    queues_charged: usize,
    /// The most writes that there were since [`Connection::settle`].
    writes_peak: usize,
    offer: window::Offer,
    slow_reports: Bucket,
    /// The number of requests without a response.
    in_flight: u32,
    /// Reads and watches that wait until the client has read its earlier output.
    postponed: VecDeque<Answer>,
    /// The last few leases that the client has opened or renewed.
    leases: Vec<SessionId>,
    renewals: renewals::RenewalPace,
    allowance: scans::ScanAllowance,
    report_allowance: scans::ScanAllowance,
    judging: denials::Judging,
}

/// The requests in flight of one io thread.
pub struct Service {
    /// The charges of this thread's clients.
    pub ledger: Ledger,
    io_loop: u16,
    published: Arc<Published>,
    sizes: SizeLimits,
    /// The start of the current iteration of the event loop.
    now: Time,
    credits: credits::Credits,
    window: window::Window,
    batch: Batch,
    /// Answers that the front end has yet to collect.
    due: Vec<Answer>,
    /// Holds small commands for as long as Raft keeps their entries.
    commands: Arena,
    /// Holds the keys of reads until they are answered.
    keys: Arena,
    reads: reads::Reads,
    overdue: overdue::Overdue,
    scans: scans::Scans,
    reports: scans::Scans,
    counts: RangeCounts,
    lent_views: Vec<views::LentView>,
    watches: watches::Watches,
    watches_charged: usize,
    buffers: buffers::Charge,
    /// The writes of closed connections whose results are still charged.
    orphans: BTreeMap<ConnectionId, charges::Orphans>,
    progress: watches::Progress,
    last_token: u64,
    /// The encoded receipt of an answer that is due.
    receipt: Option<(ReplyTo, Vec<u8>)>,
    known: KnownUsers,
    /// Logins whose passwords can be verified now.
    logins: Vec<Login>,
    /// Administrative requests in flight, by the alias under which the replica knows them.
    audited: BTreeMap<Tag, (ReplyTo, Audited)>,
    logs: logs::Logs,
}

/// The requests that are being collected for the replica.
#[derive(Default)]
struct Batch {
    requests: Vec<Request>,
    /// The one request of the batch that gets a receipt.
    explained: Option<Explained>,
    /// Bytes of commands since [`Service::batch_sent`].
    bytes: usize,
    bytes_max: usize,
    /// The number of requests added since [`Service::batch_sent`] that hold no credit.
    uncredited: usize,
}

impl Service {
    /// Creates the service of io thread `io_loop`.
    pub fn new(io_loop: u16, published: Arc<Published>, credits: u32, budgets: &Budgets) -> Service {
        Service {
            ledger: Ledger::new(published.clients.clone()),
            io_loop,
            published,
            sizes: SizeLimits::DEFAULT,
            now: Time(0),
            credits: credits::Credits::new(credits),
            window: window::Window::new(budgets.window),
            batch: Batch { bytes_max: budgets.batch, ..Batch::default() },
            due: Vec::new(),
            commands: arena_for_commands(budgets),
            keys: Arena::new(limits::ARENA_KEYS_BYTES_MAX),
            reads: reads::Reads::default(),
            overdue: overdue::Overdue::default(),
            scans: scans::Scans::default(),
            reports: scans::Scans::default(),
            counts: RangeCounts::default(),
            lent_views: Vec::new(),
            watches: watches::Watches::default(),
            watches_charged: 0,
            buffers: buffers::Charge::default(),
            orphans: BTreeMap::new(),
            progress: watches::Progress::default(),
            last_token: 0,
            receipt: None,
            known: KnownUsers::default(),
            logins: Vec::new(),
            audited: BTreeMap::new(),
            logs: logs::Logs::default(),
        }
    }

    /// Takes the bounds of a new split of the memory. The writes in flight stay, even if they exceed them.
    pub fn set_budgets(&mut self, budgets: &Budgets) {
        self.window.weight_max = budgets.window;
        self.batch.bytes_max = budgets.batch;
        self.commands = arena_for_commands(budgets);
    }

    /// Lowers the number of requests that may be in flight.
    pub fn withdraw_credits(&mut self, credits: u32) {
        self.credits.take(credits);
    }

    /// Undoes [`Service::withdraw_credits`].
    pub fn restore_credits(&mut self, credits: u32) {
        self.credits.give_back(credits);
    }

    pub fn set_time(&mut self, now: Time) {
        self.now = now;
        self.logs.set_time(now);
    }

    /// The start of the current iteration of the event loop.
    #[inline]
    pub fn now(&self) -> Time {
        self.now
    }

    pub fn set_sizes(&mut self, sizes: SizeLimits) {
        self.sizes = sizes;
    }

    #[inline]
    pub fn sizes(&self) -> SizeLimits {
        self.sizes
    }

    /// The state that the replica publishes to other threads.
    #[inline]
    pub fn published(&self) -> &Arc<Published> {
        &self.published
    }

    /// The number of further requests that may be in flight. It is 0 while there is no memory for more waiting reads.
    #[inline]
    pub fn credits(&self) -> u32 {
        if self.buffers.is_exhausted { 0 } else { self.credits.free() }
    }

    /// Whether the connection may begin a request other than a write. Its only request may overdraw the credits.
    #[inline]
    pub fn may_read(&self, connection: &Connection) -> bool {
        !self.buffers.is_exhausted
            && (self.credits.has_free() || connection.in_flight == 0 && self.credits.may_overdraw())
    }

    /// Whether the batch for the replica must be sent before more is added to it.
    #[inline]
    pub fn is_batch_full(&self) -> bool {
        self.batch.bytes >= self.batch.bytes_max || self.batch.uncredited >= limits::IO_BATCH_UNCREDITED_MAX
    }

    /// Whether the next iteration has work to do even if nothing arrives.
    pub fn is_busy(&self) -> bool {
        !self.batch.requests.is_empty()
            || !self.due.is_empty()
            || !self.logins.is_empty()
            || self.reads.has_collected()
            || self.overdue.has_keys()
    }

    /// The earliest time at which [`Service::expire`] or [`Service::end_turn`] has work to do.
    pub fn next_deadline(&self) -> Time {
        self.reads.next_deadline.min(self.progress.next_check())
    }

    /// Completes the batch for the replica. Call this once per iteration, after all input has been decoded.
    pub fn end_turn(&mut self) {
        self.scans.end_turn();
        self.reports.end_turn();
        self.check_watch_progress();
        self.remove_overdue();
        self.request_permit();
    }

    /// Moves the collected requests to the end of `requests`. Returns the one that gets a receipt, if any.
    pub fn take_requests(&mut self, requests: &mut Vec<Request>, clock: impl FnOnce() -> Time) -> Option<Explained> {
        let offset = requests.len();
        if offset == 0 && !self.batch.requests.is_empty() {
            std::mem::swap(requests, &mut self.batch.requests);
        } else {
            requests.append(&mut self.batch.requests);
        }
        let explained = self.batch.explained.take()?;
        Some(Explained { position: offset + explained.position, decoded: clock(), ..explained })
    }

    /// Reports that the requests from [`Service::take_requests`] have left this thread, which makes space for a new batch.
    pub fn batch_sent(&mut self) {
        (self.batch.bytes, self.batch.uncredited) = (0, 0);
    }

    /// Releases the credits, watches, view and charges of a closed connection. Later answers for it go to
    /// [`Service::discard`].
    pub fn close(&mut self, connection: &mut Connection) {
        while let Some(answer) = self.take_postponed(connection) {
            self.discard(answer);
        }
        for id in self.watches.of(connection.id) {
            self.end_watch(id);
        }
        self.release_view(connection);
        self.ledger.release(&mut connection.holdings);
        self.charge_orphans(connection);
    }

    /// The number of the connection's open watches.
    pub fn watches_of(&self, connection: &Connection) -> usize {
        self.watches.of(connection.id).len()
    }

    /// Frees the memory that was not used since the last call. Call this about once a second.
    pub fn settle(&mut self) {
        self.commands.settle();
        self.keys.settle();
        self.logs.flush(self.now);
    }

    /// Frees the arenas' blocks that are kept for future requests.
    pub fn release_memory(&mut self) {
        self.commands.release();
        self.keys.release();
    }

    fn push_uncredited(&mut self, request: Request) {
        self.batch.uncredited += 1;
        self.batch.requests.push(request);
    }

    /// Asks for a receipt for the last request of the batch.
    fn explain_last(&mut self, reply_to: ReplyTo, what: What, woken: Time) {
        let position = self.batch.requests.len() - 1;
        self.batch.explained.get_or_insert(Explained { reply_to, what, position, woken, decoded: woken });
    }

    /// The timer of a request that is passed to the replica now.
    #[inline]
    fn timer_of(&self, connection: &Connection, call: Call) -> Timer {
        Timer::submitted(call.operation.map_or(Time::NEVER, |_| connection.received), self.now)
    }

    fn take_credit(&mut self, connection: &mut Connection) {
        self.credits.take(1);
        connection.in_flight += 1;
    }

    fn return_credit(&mut self, connection: &mut Connection) {
        self.credits.give_back(1);
        connection.in_flight -= 1;
    }

    fn next_token(&mut self) -> u64 {
        self.last_token += 1;
        self.last_token
    }

    fn reply_to(&self, connection: ConnectionId, request: Tag) -> ReplyTo {
        ReplyTo { io_loop: self.io_loop, connection, request }
    }
}

/// One thread's part of the entries that Raft keeps in memory, and its batches.
fn arena_for_commands(budgets: &Budgets) -> Arena {
    let logged_bytes = budgets.tail + budgets.uncommitted;
    Arena::new(logged_bytes / usize::from(budgets.shape.io_threads.max(1)) + 2 * budgets.batch)
}

impl Call {
    /// A call without a receipt, which the service does not time.
    #[inline]
    pub fn new(tag: Tag, deadline: Time) -> Call {
        Call { tag, deadline, explain: false, operation: None, stream: RenewalStream::Shared }
    }
}

impl Connection {
    pub fn new(id: ConnectionId, caller: Caller) -> Connection {
        Connection {
            id,
            caller,
            number: 0,
            protocol: "",
            received: Time::NEVER,
            visited: 0,
            holdings: Holdings::default(),
            writes: VecDeque::new(),
            queues_charged: 0,
            writes_peak: 0,
            offer: window::Offer::default(),
            slow_reports: Bucket::of_events(SLOW_BURST_PER_CONNECTION, Span::millis(SLOW_INTERVAL_PER_CONNECTION_MS)),
            in_flight: 0,
            postponed: VecDeque::new(),
            leases: Vec::new(),
            renewals: Default::default(),
            allowance: Default::default(),
            report_allowance: Default::default(),
            judging: denials::Judging::default(),
        }
    }

    /// Records that the client has opened or renewed a lease, so that operators can see whose lease it is.
    pub fn note_lease(&mut self, lease: SessionId) {
        self.leases.retain(|other| *other != lease);
        self.leases.truncate(limits::LEASES_PER_CONNECTION_MAX - 1);
        self.leases.insert(0, lease);
    }

    pub fn leases(&self) -> &[SessionId] {
        &self.leases
    }

    /// The number of requests without a response.
    #[inline]
    pub fn in_flight(&self) -> u32 {
        self.in_flight
    }

    /// Whether [`Service::next_postponed`] has answers for this connection.
    #[inline]
    pub fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }
}
