//! Redis commands on top of the [`Service`] (C-65 to C-75).
//!
//! ```text
//! bytes --resp::Parser--> table --strings, keys, scripts--> program + shape
//!                                 reads:   read permit --> evaluated here, on a pinned state --> shape --> reply
//!                                 writes:  Service::submit_as --> evaluated when applied --> result --> shape --> reply
//! ```
//!
//! A write is submitted without waiting for earlier replies, and so is a read that shares a write's log entry (see
//! `series`). A command that does not depend on the writes in flight, such as PING or MULTI, runs at once, and its reply
//! is queued after the last of them. Any other command stays in the read buffer until it can be answered, and blocks the
//! commands after it. Replies therefore stay in order, a read never sees later writes, and no command is copied (C-65).

mod access;
mod call;
mod client_list;
mod command;
mod compiler;
mod connection;
mod cursors;
mod databases;
mod errors;
mod flush;
mod info;
mod keys;
pub mod limits;
mod missing;
mod names;
mod pipeline;
mod scripts;
mod series;
mod shape;
mod slow_log;
mod strings;
mod subscriptions;
mod table;
mod timing;
mod topology;
mod transaction;
mod wait;
mod walk;

use core::net::SocketAddr;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base::account::{LIGHT_BYTES, PREPAID_BYTES, Reservation, Share};
use base::random::SplitMix64;
use base::time::{Span, Time};
use engine::service::{Confirmation, Connection, Response, Service};
use engine::slow::{Phase, Timer};
use kv::Pinned;
use protocol::NodeId;
use protocol::forward::ForwardResult;
use protocol::program::ProgramBuilder;
use protocol::reply::Reason;

use crate::limits::CLIENT_OUT_BYTES_MAX;
use crate::protocols::{After, Step, Turn};
use crate::rates::{Gate, Pass};
use crate::requests::{Counts, ErrorKind};
use crate::resp::{self, Parsed, Parser, Skipper, Version, Writer};
use crate::sampler::Sampler;
use crate::{Protocol, RequestKind};
use call::Call;
use pipeline::Pipeline;
use shape::Shape;

/// The method by which a port directs its clients to the leader (C-69).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Writes are forwarded to the leader, and the Sentinel commands report its address.
    #[default]
    Plain,
    /// Followers answer MOVED.
    Cluster,
}

/// A node's settings for Redis clients.
#[derive(Clone, Copy, Debug, Default)]
pub struct Settings {
    pub id: NodeId,
    /// How long a command waits for a leader (C-68).
    pub leader_wait: Span,
    /// Whether FLUSHDB may empty database 0, which holds the keys of native clients too (C-70).
    pub may_flush_db0: bool,
    /// The offset of each Redis port from the native client port, indexed by [`Mode`]. All nodes are assumed to use the same offsets.
    pub port_offsets: [i32; 2],
    /// Reads the CPU time of the process: user time, then system time.
    pub cpu_time: Option<fn() -> [Span; 2]>,
}

/// State shared by all io threads of a node. Ordinary key commands take none of its locks.
#[derive(Debug)]
pub struct Shared {
    settings: Settings,
    started: Time,
    cursors: Mutex<cursors::Cursors>,
    scripts: scripts::Loaded,
    client_list: Mutex<client_list::ClientList>,
    /// The number of commands processed. Each connection adds its count once per iteration of the event loop.
    commands: AtomicU64,
}

/// One io thread's front end.
#[derive(Debug)]
pub(crate) struct FrontEnd {
    shared: Arc<Shared>,
    /// Buffer for the words of an inline command.
    line: Vec<u8>,
    scratch: Scratch,
    /// The leader that was last announced to subscribers.
    leader: Option<NodeId>,
}

/// Per-thread buffers and state that commands use while they run.
#[derive(Debug)]
struct Scratch {
    program: ProgramBuilder,
    series: series::Series,
    /// Holds the current key with its database prefix during compilation, and the encoded command afterwards.
    bytes: Vec<u8>,
    random: SplitMix64,
    counts: Counts,
    /// Reads the wall clock, in milliseconds since 1970.
    wall_clock: fn() -> u64,
}

/// The state of one connection.
#[derive(Debug, Default)]
pub(crate) struct Client {
    id: u64,
    mode: Mode,
    parser: Parser,
    /// Skips the rest of a command that was refused as too long.
    skipper: Option<Skipper>,
    choices: Choices,
    permit: Permit,
    login: access::Login,
    pipeline: Pipeline,
    /// The timer of the command at the front of the read buffer, and its state under a rate limit.
    timer: Timer,
    pass: Pass,
    /// Writes in flight, oldest first.
    writes: VecDeque<Awaited>,
    /// The memory of their [`Awaited::following`].
    queued_bytes: usize,
    /// No further command is processed until all writes in flight are answered.
    drains: bool,
    /// A write was submitted since input last arrived.
    has_written: bool,
    /// A SET in the current input could not share its log entry with the next command. Until more input arrives, later SETs skip the search
    /// for such a command, which would parse many commands twice.
    has_lone_set: bool,
    /// One of this connection's writes may have enlarged a value since the last read permit, so value sizes read locally may be too small.
    has_large_write: bool,
    /// A write has had an unknown outcome, and no later one has been executed.
    has_unknown_write: bool,
    /// The command at the front of the read buffer has already waited for its expired keys to be removed.
    has_awaited_removal: bool,
    /// The state of the command at the front of the read buffer, if this node has denied it (C-394).
    confirmation: Confirmation,
    transaction: Option<transaction::Transaction>,
    /// The conditions that WATCH has set for the next EXEC.
    watched: ProgramBuilder,
    /// The progress of a command that spans several iterations of the event loop.
    walk: Option<walk::Walk>,
    flush: Option<flush::Flush>,
    subscriptions: Vec<subscriptions::Subscription>,
    /// The bytes that are charged for `subscriptions`, and for the names in the client list.
    names_charged: usize,
    /// The bytes that are charged for `transaction`, `watched` and `writes`.
    charged: usize,
    /// The memory for the reply that `walk` collects.
    reservation: Reservation,
}

/// The connection settings that RESET restores to their defaults.
#[derive(Clone, Copy, Debug, Default)]
struct Choices {
    version: Version,
    database: u8,
    /// The number of commands whose replies are suppressed, starting with the current command (CLIENT REPLY).
    muted: u64,
    /// READONLY: a follower's cluster port answers reads.
    reads_anywhere: bool,
}

/// A connection's read permit: confirmation that reading the local state is linearizable (C-18). The permit is valid for the commands that
/// arrived before it was requested. The connection's next write invalidates the permit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Permit {
    #[default]
    None,
    Asked,
    Granted,
    Refused(Reason),
}

/// A submitted write whose result has not arrived yet.
#[derive(Debug)]
struct Awaited {
    shape: Shape,
    /// The number of commands that receive this reply. Greater than 1 if several SETs share the log entry.
    commands: u32,
    is_muted: bool,
    /// The database that a transaction selects if it is executed.
    selects: Option<u8>,
    /// The replies to the commands between this write and the next one. They are charged with this write's result.
    following: Vec<u8>,
}

/// The parts of a [`Turn`] that commands use while they borrow the input.
struct Context<'a> {
    service: &'a mut Service,
    sampler: &'a mut Sampler,
    gate: Gate<'a>,
    is_gated: bool,
    /// A consistent view of the store, taken after the connection's last response.
    pinned: &'a Pinned<'a>,
    connection: &'a mut Connection,
    out: &'a mut Vec<u8>,
    /// The length of `out` up to which replies need not ask for memory.
    affordable_len: usize,
    /// The length of `out` at the start of the turn, and the bytes that the client had yet to receive then.
    start_len: usize,
    pending: usize,
    /// The transport may hold bytes that are not in the read buffer yet.
    has_unread: bool,
    /// The number of commands processed in this iteration and not yet added to [`Shared::commands`].
    commands: u32,
}

/// Input that has been answered or submitted.
struct Taken {
    bytes: usize,
    /// The number of commands. Greater than 1 if several commands share a log entry (C-75).
    commands: u32,
}

impl Shared {
    /// Creates the shared state. `random` seeds the SCAN cursor numbers, so that cursors from other nodes or earlier processes are not
    /// mistaken for local cursors.
    pub fn new(settings: Settings, started: Time, random: u64) -> Shared {
        let cursors = Mutex::new(cursors::Cursors::new(random));
        Shared {
            settings,
            started,
            cursors,
            scripts: scripts::Loaded::default(),
            client_list: Mutex::default(),
            commands: AtomicU64::new(0),
        }
    }
}

impl FrontEnd {
    pub(crate) fn new(shared: Arc<Shared>, seed: u64, wall_clock: fn() -> u64, counts: Counts) -> FrontEnd {
        let scratch = Scratch {
            program: ProgramBuilder::default(),
            series: series::Series::default(),
            bytes: Vec::new(),
            random: SplitMix64::new(seed),
            counts,
            wall_clock,
        };
        FrontEnd { shared, line: Vec::new(), scratch, leader: None }
    }

    /// Registers a new connection from `address` and returns its state.
    pub(crate) fn open(&self, now: Time, mode: Mode, address: Option<SocketAddr>) -> Client {
        let address = address.map(|address| address.to_string()).unwrap_or_default();
        Client { id: locked(&self.shared.client_list).add(now, address), mode, ..Client::default() }
    }

    /// Unregisters a closed connection.
    pub(crate) fn close(&mut self, client: &Client) {
        locked(&self.shared.client_list).remove(client.id);
    }

    #[inline]
    pub(crate) fn buffer_bytes(&self) -> usize {
        let Scratch { program, series, bytes, .. } = &self.scratch;
        self.line.capacity() + program.capacity() + series.capacity() + bytes.capacity()
    }

    pub(crate) fn release_buffers(&mut self) {
        self.line = Vec::new();
        self.scratch.program = ProgramBuilder::default();
        self.scratch.series = series::Series::default();
        self.scratch.bytes = Vec::new();
    }

    pub(crate) fn take(&mut self, client: &mut Client, turn: &mut Turn<'_>) -> Step {
        if turn.input.untaken().is_empty() {
            return Step::Needs(1);
        }
        let unsent = turn.output.unsent().len();
        let (affordable_bytes, unsent_max) = if unsent < CLIENT_OUT_BYTES_MAX {
            (turn.affordable_bytes, turn.affordable_bytes)
        } else {
            let affordable_bytes = unsent + pipeline_allowance(turn);
            (affordable_bytes, affordable_bytes.min(limits::OUT_BYTES_MAX))
        };
        if unsent >= unsent_max {
            // This wait depends on the client, so a walk must not keep others from their views.
            turn.service.release_view(turn.connection);
            client.timer_since(turn.connection.received).enter(Phase::Send, turn.service.now());
            return Step::Paused;
        }
        // Hundreds of waiting writes would otherwise be compiled, with copies of their values, in every iteration.
        if turn.service.holds_back_write(turn.connection) {
            client.note_halt(Step::Paused, turn.connection.received, turn.service.now());
            return Step::Paused;
        }
        let (mut bytes, pinned) = (turn.input.untaken(), &turn.reader.pin());
        if client.permit == Permit::Granted && client.choices.database == 0 {
            let mut rest = bytes;
            pinned.warm(std::iter::from_fn(|| resp::take_get(&mut rest)).take(turn.requests_left as usize));
        }
        let pending = turn.output.pending();
        let has_unread = turn.has_unread;
        let out = turn.output.out();
        let affordable_len = out.len() + affordable_bytes - unsent;
        let out_max = affordable_len.min(out.len() + CLIENT_OUT_BYTES_MAX);
        let mut context = Context {
            service: turn.service,
            sampler: turn.sampler,
            is_gated: turn.gate.is_on(),
            gate: Gate { limiter: turn.gate.limiter, meter: turn.gate.meter },
            pinned,
            connection: turn.connection,
            affordable_len,
            start_len: out.len(),
            pending,
            out,
            has_unread,
            commands: 0,
        };
        let step = loop {
            if context.commands >= turn.requests_left || context.out.len() >= out_max {
                break Step::Again;
            }
            match self.take_command(client, bytes, &mut context) {
                Ok(taken) => {
                    bytes = &bytes[taken.bytes..];
                    context.commands += taken.commands;
                    if context.is_gated {
                        context.gate.finish(context.service.now(), &mut client.pass, taken.commands, taken.bytes);
                    }
                }
                Err(step) => break step,
            }
        };
        let commands = context.commands;
        client.count(turn.service, turn.connection);
        client.note_halt(step, turn.connection.received, turn.service.now());
        turn.input.take(turn.input.untaken().len() - bytes.len());
        turn.requests_left = turn.requests_left.saturating_sub(commands);
        self.shared.commands.fetch_add(commands.into(), Ordering::Relaxed);
        step
    }

    /// Handles a response from the service. `has_more` is true if the client may have sent input that is not processed yet.
    pub(crate) fn respond(
        &self,
        client: &mut Client,
        response: Response<'_>,
        has_more: bool,
        out: &mut Vec<u8>,
    ) -> After {
        if let Some(kind) =
            if let Response::Forwarded(result) = &response { ErrorKind::of_forwarded(result) } else { None }
        {
            self.scratch.counts.errors(
                RequestKind::Write,
                kind,
                client.writes.front().map_or(1, |awaited| awaited.commands),
            );
        }
        client.respond(response, has_more, out)
    }

    /// Processes the command at the start of `bytes`. After an `Err`, the next call must start with the same bytes.
    #[inline]
    fn take_command(&mut self, client: &mut Client, bytes: &[u8], turn: &mut Context<'_>) -> Result<Taken, Step> {
        if client.waits() {
            return Err(Step::Waits);
        }
        if bytes.is_empty() {
            return Err(Step::Needs(1));
        }
        if let Some(skipper) = &mut client.skipper {
            let skipped = skipper.skip(bytes);
            client.skipper.take_if(|skipper| skipper.is_done());
            return match skipped {
                Ok(0) => Err(Step::Needs(bytes.len() + 1)),
                Ok(bytes) => Ok(Taken { bytes, commands: 0 }),
                Err(_) => Err(Step::Close),
            };
        }
        let mut call = Call {
            shared: &self.shared,
            scratch: &mut self.scratch,
            client,
            turn,
            following: &[],
            commands: 1,
            reads: 0,
            name: "",
        };
        let bounds = call.bounds();
        let parsed = call.client.parser.parse(bytes, bounds, &mut self.line);
        if call.turn.is_gated && !call.passes_gate(&parsed) {
            return Err(Step::Limited);
        }
        match parsed {
            Ok(Parsed::Needs(len)) => Err(Step::Needs(len)),
            Ok(Parsed::Command(arguments, len)) => {
                call.following = &bytes[len..];
                call.run(arguments, len)
                    .map(|()| Taken { bytes: bytes.len() - call.following.len(), commands: call.commands })
            }
            Err(malformed) => call.refuse_stream(malformed, bytes),
        }
    }
}

impl Client {
    /// Called when more input arrives after [`Step::Needs`]. Drops the read permit, because the new commands arrived after it was requested.
    pub(crate) fn received(&mut self) {
        (self.has_written, self.has_lone_set) = (false, false);
        self.permit = Permit::None;
    }

    pub(crate) fn protocol(&self) -> Protocol {
        Protocol::Redis(self.mode)
    }

    /// Answers the oldest unanswered command of a connection that is closed for memory. Without one, nothing is sent,
    /// because the client would take it for the reply to a later command.
    pub(crate) fn fail_next_command(&self, why: &str, has_request: bool, out: &mut Vec<u8>) {
        let text = if !self.writes.is_empty() || self.flush.is_some() {
            format!("ERR outcome unknown: {why}; the connection is closed, and its commands may have taken effect")
        } else if has_request {
            format!("OOM {why}; not executed, connect again")
        } else {
            return;
        };
        Writer::new(out, self.choices.version).error(&text);
    }

    /// Frees the queue of writes if it is empty. Call this about once a second.
    pub(crate) fn settle(&mut self, service: &mut Service, connection: &mut Connection) {
        if self.charged > 0 && self.writes.is_empty() {
            self.writes = VecDeque::new();
            self.count(service, connection);
        }
    }

    /// Whether the client has begun a transaction that is large enough to be charged.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.held() > PREPAID_BYTES
    }

    /// The memory of the open transaction and its conditions.
    #[inline]
    fn held(&self) -> usize {
        self.watched.bytes() + self.transaction.as_ref().map_or(0, transaction::Transaction::bytes)
    }

    /// Charges what the connection holds beyond its prepaid bytes, and releases what a walk has left.
    #[inline]
    fn count(&mut self, service: &mut Service, connection: &mut Connection) {
        if self.walk.is_none() {
            service.release_view(connection);
        }
        let mut holder = service.holder(connection);
        let held = (self.held() + self.writes.capacity() * size_of::<Awaited>()).saturating_sub(PREPAID_BYTES);
        holder.count(Share::Calls, &mut self.charged, held);
        if self.walk.is_none() && self.reservation.bytes() > 0 {
            holder.end_reservation(&mut self.reservation);
        }
    }

    fn respond(&mut self, response: Response<'_>, has_more: bool, out: &mut Vec<u8>) -> After {
        let waited = self.waits();
        match response {
            Response::Permit => (self.permit, self.has_large_write) = (Permit::Granted, false),
            // A listing has got no view. It still has its permit, and the rest of the pipeline needs no view.
            Response::Refused(refusal) if self.walk.is_some() && refusal.reason() == Reason::Overload => {
                self.permit = Permit::Granted;
            }
            Response::Refused(refusal) => self.refuse(refusal.reason()),
            Response::Login(result) => self.login = access::Login::Ended(result.map_err(|refusal| refusal.reason())),
            Response::Confirmation(confirmation) => self.confirmation = confirmation,
            Response::Forwarded(result) => {
                self.answer(&result, has_more, out);
                if !has_more {
                    self.all_taken();
                }
            }
            other => unreachable!("a Redis connection does not ask for {:?}", std::mem::discriminant(&other)),
        }
        if waited && !self.waits() { After::Read } else { After::Nothing }
    }

    /// Called when all of the client's input has been processed and its socket is empty.
    pub(crate) fn all_taken(&mut self) {
        if self.writes.is_empty() && self.transaction.is_none() {
            self.pipeline.end();
        }
    }

    /// Records that a request was refused. The commands that have already arrived will be refused for the same reason (C-68).
    fn refuse(&mut self, reason: Reason) {
        self.permit = Permit::Refused(reason);
        if matches!(reason, Reason::NoLeader | Reason::Deadline) {
            self.pipeline.give_up();
        }
    }

    fn waits(&self) -> bool {
        self.drains
            || self.permit == Permit::Asked
            || self.login == access::Login::Asked
            || self.confirmation == Confirmation::Asked
    }

    /// Writes the reply to the oldest write in flight. Each write gets its own reply, whatever its outcome (C-67).
    fn answer(&mut self, result: &ForwardResult, has_more: bool, out: &mut Vec<u8>) {
        let Awaited { shape, commands, is_muted, selects, following } =
            self.writes.pop_front().expect("each write has one result");
        self.queued_bytes -= following.capacity();
        if self.writes.is_empty() {
            self.drains = false;
            self.writes.shrink_to(limits::WRITES_KEPT);
        }
        match result {
            ForwardResult::NotExecuted(Reason::NoLeader) => self.refuse(Reason::NoLeader),
            ForwardResult::NotExecuted(_) => {}
            _ => self.has_unknown_write = matches!(result, ForwardResult::Unknown(_)),
        }
        if let Some(flush) = &mut self.flush {
            flush.result = Some(result.clone());
            return;
        }
        if let (Some(database), ForwardResult::One(_) | ForwardResult::Many(_)) = (selects, result) {
            self.choices.database = database;
        }
        if !is_muted {
            let mut out = Writer::new(out, self.choices.version);
            let is_alone = self.pipeline.is_taken_alone(has_more || self.transaction.is_some());
            (0..commands).for_each(|_| shape.write_result(result, is_alone, &mut out));
        }
        out.extend_from_slice(&following);
    }
}

/// The further output of a connection that has reached the usual limit. Many clients send a whole pipeline before they
/// read, and would wait for ever, so they get the memory that nobody else uses.
#[cold]
fn pipeline_allowance(turn: &mut Turn<'_>) -> usize {
    let ledger = &turn.service.ledger;
    if ledger.is_contended(Share::Replies) {
        return 0;
    }
    turn.output.begin_surplus();
    // Beyond its capacity, the buffer doubles.
    turn.output.spare_capacity().saturating_sub(LIGHT_BYTES) + ledger.unused().saturating_sub(turn.output.held())
}

/// Locks `mutex` and ignores poisoning. A panic terminates the process, so inconsistent state is never observed.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
