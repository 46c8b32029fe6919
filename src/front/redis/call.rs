//! One attempt to run a command: its checks, its waits, and the evaluation or proposal of the program that it compiles to.

use base::account::{LIGHT_BYTES, PREPAID_BYTES, Share};
use base::limits;
use engine::service::{self, Keys, Route, Tag, Write, is_overdue};
use engine::slow::Ending;
use protocol::command::Command;
use protocol::frame::client_frame_bytes_max;
use protocol::program::{INSTRUCTIONS_MAX, Instruction, Op, Property, When};
use protocol::reply::Reason;
use protocol::{Entry, Sequence, SessionId};

use super::compiler::Compiler;
use super::errors::{self, Done, Halt};
use super::shape::Shape;
use super::table::{self, Compile, Run};
use super::{Awaited, Client, Context, Permit, Scratch, Shared, Step, Taken, limits as redis};
use crate::RequestKind;
use crate::resp::{Arguments, Bounds, Malformed, Parser, Skipper, Writer};

/// The name under which commands and transactions that exceed their size are reported.
const TOO_LARGE: &str = "a call above the size limit";

/// A session id and a sequence number. Both are zero for a write outside a session.
pub(super) type Numbered = (SessionId, Sequence);

/// The context in which a command runs. A command that halts (returns early) with a [`Step`] is run again later from its beginning, so it
/// must not change anything before halting.
pub(super) struct Call<'c, 't> {
    pub(super) shared: &'c Shared,
    pub(super) scratch: &'c mut Scratch,
    pub(super) client: &'c mut Client,
    pub(super) turn: &'c mut Context<'t>,
    /// The input that follows the commands consumed by this call.
    pub(super) following: &'c [u8],
    /// The number of commands consumed by this call.
    pub(super) commands: u32,
    /// The number of reads among them, if they are a series.
    pub(super) reads: u32,
    /// The name of the first command.
    pub(super) name: &'static str,
}

impl Call<'_, '_> {
    /// Runs a command whose encoding has `len` bytes.
    pub(super) fn run(&mut self, mut arguments: Arguments<'_>, len: usize) -> Result<(), Step> {
        let (Some(name), before) = (arguments.next(), self.turn.out.len()) else { return Ok(()) };
        let command = table::find(name, &arguments);
        let row = command.as_ref().ok().copied();
        let kind = row.map_or(RequestKind::Other, |row| row.kind);
        self.begin_judging();
        let result = command.and_then(|command| self.dispatch(command, arguments.clone()));
        let is_denied = result.as_ref().is_err_and(Halt::is_denial);
        let result = self.end_judging(is_denied).and(result);
        let is_compiled = result.is_ok() && matches!(row.map(|row| row.run), Some(Run::Read(_) | Run::Write(_)));
        let ending = match result {
            Ok(()) => Ending::Done,
            Err(Halt::Step(step)) => return Err(step),
            Err(halt) => {
                self.turn.out.truncate(before);
                self.fail(kind, &halt);
                Ending::Failed
            }
        };
        if let Some(row) = row.filter(|_| self.turn.service.is_slow(self.turn.connection.received)) {
            self.report_slow(row, arguments, ending, [len, self.turn.out.len() - before]);
        }
        self.count_taken(before);
        self.count_requests(kind, is_compiled);
        Ok(())
    }

    /// Counts this call's commands in the metrics. If they were compiled, the scratch program has their keys.
    #[inline]
    fn count_requests(&mut self, first: RequestKind, is_compiled: bool) {
        // The reads of a series are counted separately, so its other commands are writes.
        let kind = if first == RequestKind::Read && self.commands > 1 { RequestKind::Write } else { first };
        self.scratch.counts.requests(kind, self.commands - self.reads);
        if self.reads > 0 {
            self.scratch.counts.requests(RequestKind::Read, self.reads);
        }
        if self.turn.sampler.is_on() {
            self.sample(kind, is_compiled);
        }
    }

    #[cold]
    fn sample(&mut self, kind: RequestKind, is_compiled: bool) {
        let (Context { service, sampler, connection, .. }, program) = (&mut *self.turn, &self.scratch.program);
        for command in 0..self.commands as usize {
            if sampler.is_due() {
                // The commands of a series have about equally many instructions.
                let one = program
                    .instructions()
                    .nth(command * program.count() / self.commands as usize)
                    .filter(|_| is_compiled);
                let kind = if self.reads > 0 && one.is_some_and(|one| matches!(one.op, Op::Get(_))) {
                    RequestKind::Read
                } else {
                    kind
                };
                sampler.add(service, connection, self.client.protocol(), kind, one.map_or(&[], |one| one.key));
            }
        }
    }

    /// Records that this call's commands were consumed. Drops their reply if CLIENT REPLY suppresses it, and queues it
    /// if writes are in flight. `before` is the offset in the output at which that reply begins.
    #[inline]
    fn count_taken(&mut self, before: usize) {
        (self.client.has_awaited_removal, self.client.confirmation) = Default::default();
        if self.client.choices.muted > 0 {
            self.client.choices.muted -= 1;
            self.turn.out.truncate(before);
        }
        if self.turn.out.len() > before && !self.client.writes.is_empty() {
            self.queue_after_writes(before);
        }
        if self.client.transaction.is_none() {
            self.client.pipeline.add(self.commands, !self.client.writes.is_empty());
        }
    }

    /// Moves the output from `before` on to the last write in flight, whose reply it has to follow (C-65).
    fn queue_after_writes(&mut self, before: usize) {
        let Context { service, connection, out, .. } = self.turn;
        let following = &mut self.client.writes.back_mut().expect("a write is in flight").following;
        let capacity = following.capacity();
        following.extend(out.drain(before..));
        let growth = following.capacity() - capacity;
        service.charge_result(connection, growth);
        self.client.queued_bytes += growth;
        let has_memory = service.ledger.allowance(Share::Replies, self.client.queued_bytes) > 0;
        self.client.drains |= !has_memory || self.client.queued_bytes >= redis::QUEUED_REPLY_BYTES_MAX;
    }

    /// Refuses the malformed command at the start of `bytes`. A command that is merely too long is skipped instead of closing the connection.
    /// Clients send a whole command before they read, so closing would keep them from seeing the error.
    pub(super) fn refuse_stream(&mut self, malformed: Malformed, bytes: &[u8]) -> Result<Taken, Step> {
        if self.after_writes().is_err() {
            return Err(Step::Waits);
        }
        // The limit of a command is lower without a user.
        self.begin_judging();
        let is_denied = self.must_log_in();
        match self.end_judging(is_denied) {
            Ok(()) => {}
            Err(Halt::Step(step)) => return Err(step),
            Err(halt) => {
                halt.write(true, &mut self.out());
                return Err(Step::Close);
            }
        }
        let mut skipper = Skipper::default();
        let skipped = skipper.skip(bytes).ok().filter(|_| !self.must_log_in());
        let (text, bytes) = match (malformed, skipped) {
            (Malformed::Length(max), Some(bytes)) => {
                (format!("ERR an argument is longer than {max} bytes; not executed"), bytes)
            }
            (Malformed::TooLong(_), Some(bytes)) => (self.size_refusal(), bytes),
            _ => {
                self.out().error(&format!("ERR Protocol error: {malformed}"));
                return Err(Step::Close);
            }
        };
        let before = self.turn.out.len();
        self.fail(RequestKind::Other, &Halt::unsupported(TOO_LARGE, text));
        self.count_taken(before);
        self.count_requests(RequestKind::Other, false);
        (self.client.parser, self.client.skipper) =
            (Parser::default(), Some(skipper).filter(|skipper| !skipper.is_done()));
        Ok(Taken { bytes, commands: 1 })
    }

    pub(super) fn bounds(&mut self) -> Bounds {
        let argument_bytes = self.turn.service.sizes().value_bytes_max.max(redis::SCRIPT_BYTES_MAX);
        let command_bytes = if self.must_log_in() { redis::SHORT_COMMAND_BYTES_MAX } else { redis::COMMAND_BYTES_MAX };
        Bounds { argument_bytes, command_bytes }
    }

    pub(super) fn out(&mut self) -> Writer<'_> {
        Writer::new(self.turn.out, self.client.choices.version)
    }

    pub(super) fn ok(&mut self) -> Done {
        self.out().status("OK");
        Ok(())
    }

    /// Suspends the command until the connection has a read permit, which makes local reads linearizable.
    pub(super) fn permitted(&mut self) -> Done {
        self.after_writes()?;
        if self.client.permit == Permit::Granted {
            return Ok(());
        }
        self.check_not_refused()?;
        if !self.turn.service.may_read(self.turn.connection) {
            return Err(Halt::Step(Step::Paused));
        }
        let call = self.service_call();
        self.turn.service.permit(self.turn.connection, call);
        self.client.permit = Permit::Asked;
        Err(Halt::Step(Step::Waits))
    }

    /// Creates the tag and deadline for a service request. Responses can be matched without distinct tags, because a connection's writes
    /// complete in order, and any other request blocks the connection until it is answered.
    pub(super) fn service_call(&self) -> service::Call {
        service::Call::new(Tag::default(), self.turn.service.now() + self.shared.settings.leader_wait)
    }

    /// Fails if an earlier command of the pipeline was refused, so that a pipeline waits for a leader only once (C-68).
    #[inline]
    fn check_not_refused(&mut self) -> Done {
        let knows_leader = || self.turn.service.published().leader().is_some();
        match self.client.permit {
            Permit::Refused(reason) => Err(errors::unread(reason, self.turn.service.published().behind() > 0)),
            _ if self.client.pipeline.has_given_up(knows_leader) => Err(errors::not_executed(Reason::NoLeader)),
            _ => Ok(()),
        }
    }

    /// Compiles a command into `scratch.program`.
    pub(super) fn compile(&mut self, name: &'static str, compile: Compile, arguments: Arguments<'_>) -> Done<Shape> {
        let mut compiler = Compiler::new(name, self);
        let shape = compile(&mut compiler, arguments)?;
        compiler.finish()?;
        Ok(shape)
    }

    /// Evaluates the compiled command locally if it only reads, and proposes it otherwise. `shape` is unchanged if the command halts.
    pub(super) fn execute(&mut self, shape: &mut Shape) -> Done {
        if self.only_reads() { self.read(shape) } else { self.propose_program(shape, Numbered::default()) }
    }

    pub(super) fn only_reads(&self) -> bool {
        let is_look_up = |one: Instruction<'_>| matches!(one.op, Op::Get(_)) && one.when == When::Always;
        self.scratch.program.instructions().all(is_look_up)
    }

    pub(super) fn propose_program(&mut self, shape: &mut Shape, numbered: Numbered) -> Done {
        let copies = |one: Instruction<'_>| matches!(one.op, Op::Append(..) | Op::Rename(_));
        let value_bytes = if matches!(shape, Shape::Ok | Shape::Integer) { 0 } else { self.returned_bytes() };
        self.client.has_large_write |= matches!(shape, Shape::Appended | Shape::Renamed | Shape::List(_))
            && self.scratch.program.instructions().any(copies);
        self.propose_now(shape, numbered, value_bytes)
    }

    /// The size of the values that the compiled write returns.
    fn returned_bytes(&self) -> usize {
        let Some(program) = self.scratch.program.program() else { return 0 };
        let value_len = |key: &[u8]| self.turn.pinned.get(key).map_or(0, |found| found.value.len());
        service::Service::returned_bytes(self.turn.connection, &Command::Program(program), value_len)
    }

    /// Like [`Call::propose_program`], for a write that is known to return `value_bytes` of values. Suspends it until
    /// there is memory for those, its shape and its reply.
    pub(super) fn propose_now(&mut self, shape: &mut Shape, numbered: Numbered, value_bytes: usize) -> Done {
        self.check_size(self.scratch.program.count(), self.scratch.program.bytes())?;
        let result_bytes = value_bytes + shape.compound_bytes();
        if !self.turn.service.admits_result(self.turn.connection, result_bytes) {
            return Err(Halt::Step(Step::Paused));
        }
        let Scratch { program, bytes, .. } = self.scratch;
        let command = if program.is_dated() { Command::DatedProgram } else { Command::Program };
        let command = command(program.program().expect("a command names a key"));
        // Only writes that set or remove keys have this shape. They are the most common, and are not decoded again.
        let is_plain = matches!(shape, Shape::Ok);
        let Context { service, connection, pinned, .. } = self.turn;
        let stored_weight = if is_plain { 0 } else { service.stored_weight(connection, &command, pinned) };
        bytes.clear();
        command.encode(bytes);
        self.client.has_large_write |= bytes.len() > redis::SERIES_BYTES_MAX;
        self.propose_copying(stored_weight, shape, numbered, None)?;
        self.turn.service.charge_result(self.turn.connection, result_bytes);
        Ok(())
    }

    /// Proposes the encoded command in the scratch buffer, which copies no stored value.
    pub(super) fn propose(&mut self, shape: &mut Shape, numbered: Numbered) -> Done {
        self.propose_copying(0, shape, numbered, None)
    }

    /// Proposes an entry of FLUSHDB. The audit log gets a line for it if it has an `audited` range.
    pub(super) fn propose_removal(&mut self, command: &Command<'_>, audited: Option<Keys<'_>>) -> Done {
        let stored_weight = self.turn.service.stored_weight(self.turn.connection, command, self.turn.pinned);
        self.scratch.bytes.clear();
        command.encode(&mut self.scratch.bytes);
        self.propose_copying(stored_weight, &mut Shape::Ok, Numbered::default(), audited)
    }

    fn propose_copying(
        &mut self,
        stored_weight: usize,
        shape: &mut Shape,
        numbered: Numbered,
        audited: Option<Keys<'_>>,
    ) -> Done {
        self.check_not_refused()?;
        let user = self.writer()?;
        let weight = self.scratch.bytes.len() + stored_weight;
        if !self.turn.service.may_write() || !self.turn.service.admits_write(self.turn.connection, weight) {
            return Err(Halt::Step(Step::Paused));
        }
        let (body, (session, sequence)) = (&self.scratch.bytes, numbered);
        let write = Write { body, checksum: Entry::checksum(body), session, sequence, route: Route::Forward };
        // FLUSHDB stays in the read buffer, and is timed there.
        let is_flush = audited.is_some() || self.client.flush.is_some();
        let call = service::Call { operation: (!is_flush).then_some(self.name), ..self.service_call() };
        match audited {
            Some(range) => self.turn.service.submit_removal(self.turn.connection, call, user, write, range),
            None => self.turn.service.submit_as(self.turn.connection, call, user, write),
        }
        let is_muted = self.client.choices.muted > 0;
        let shape = std::mem::take(shape);
        self.client.writes.push_back(Awaited { shape, commands: 1, is_muted, selects: None, following: Vec::new() });
        (self.client.permit, self.client.has_written) = (Permit::None, true);
        Ok(())
    }

    /// The size up to which commands are joined into one program. It is that of the largest usual native command.
    pub(super) fn program_bytes_max(&self) -> usize {
        client_frame_bytes_max(limits::KEY_BYTES_MAX, self.turn.service.sizes().value_bytes_max)
    }

    /// The size that one call may have, which is that of an extended transaction (C-260).
    fn call_bytes_max(&self) -> usize {
        client_frame_bytes_max(limits::KEY_BYTES_MAX, self.turn.service.sizes().extended_value_bytes_max())
    }

    #[inline]
    pub(super) fn check_size(&self, instructions: usize, bytes: usize) -> Done {
        if instructions <= INSTRUCTIONS_MAX && bytes <= self.call_bytes_max() {
            return Ok(());
        }
        Err(Halt::unsupported(TOO_LARGE, self.size_refusal()))
    }

    #[cold]
    fn size_refusal(&self) -> String {
        format!(
            "ERR one command or transaction holds at most {INSTRUCTIONS_MAX} operations and {} bytes; not executed: \
             split it, or use a pipeline without MULTI",
            self.call_bytes_max()
        )
    }

    /// Refuses the command if the open transaction cannot grow by `bytes`. It may not wait, because it holds memory
    /// itself.
    pub(super) fn check_held(&self, bytes: usize) -> Done {
        let held = self.client.held();
        let uncharged = held.saturating_sub(self.client.charged + PREPAID_BYTES);
        if uncharged + bytes <= self.turn.service.ledger.allowance(Share::Calls, held) {
            return Ok(());
        }
        self.turn.service.ledger.note_refusal();
        Err(Halt::refused("OOM too many transactions are open on this node (client-bytes); not executed, try again"))
    }

    /// Suspends the command until there is memory for a reply of `bytes`.
    pub(super) fn admit_reply(&mut self, bytes: usize) -> Done {
        let Context { service, connection, out, affordable_len, start_len, pending, .. } = self.turn;
        if out.len() + bytes <= *affordable_len {
            return Ok(());
        }
        let largest = service.ledger.largest(Share::Replies);
        if bytes > largest {
            return Err(errors::above_memory(largest));
        }
        // The earlier replies of this turn are charged only when it ends.
        if out.len() > *start_len {
            return Err(Halt::Step(Step::Again));
        }
        // A connection that has much to deliver waits for its own client, and takes no place in the queue.
        let may_ask = *pending <= LIGHT_BYTES;
        if may_ask && service.holder(connection).admits(Share::Replies, *pending, bytes) {
            *affordable_len = out.len() + bytes;
            return Ok(());
        }
        Err(Halt::Step(Step::Paused))
    }

    /// Suspends the command until it may build a report of `rows` that take at most `bytes` (C-26). Call this before
    /// any of that work, because a suspended command is tried again in every iteration.
    pub(super) fn begin_report(&mut self, rows: usize, bytes: usize) -> Done {
        if !self.turn.service.may_report(self.turn.connection) {
            return Err(Halt::Step(Step::Paused));
        }
        self.admit_reply(bytes)?;
        self.turn.service.reported(self.turn.connection, rows);
        Ok(())
    }

    fn dispatch(&mut self, command: &'static table::Command, arguments: Arguments<'_>) -> Done {
        self.name = command.name;
        self.check_login(command)?;
        self.check_subscribed(command)?;
        let is_queued = self.client.transaction.is_some();
        match command.run {
            Run::Read(compile) | Run::Write(compile) => {
                let compiled = self.compile(command.name, compile, arguments);
                let compiled = compiled.and_then(|shape| self.check_route().map(|()| shape));
                let is_read = matches!(command.run, Run::Read(_));
                if is_queued {
                    // This shape has the clock offset, and an earlier write may be about to log a new one (C-72).
                    if matches!(compiled, Ok(Shape::Deadline { .. })) {
                        self.after_writes()?;
                    }
                    self.queue(compiled)
                } else if matches!(compiled, Ok(Shape::Ok)) || !self.client.writes.is_empty() && self.only_reads() {
                    self.execute_series(&mut compiled?)
                } else if is_read {
                    debug_assert!(compiled.is_err() || self.only_reads());
                    self.read(&compiled?)
                } else {
                    self.execute(&mut compiled?)
                }
            }
            Run::Alone(_) | Run::Pipelined(_) if is_queued => Err(errors::IN_TRANSACTION),
            Run::Pipelined(run) | Run::Control(run) => run(self, arguments),
            Run::Local(run) | Run::Alone(run) | Run::Independent(run) => {
                if !matches!(command.run, Run::Independent(_)) {
                    self.after_writes()?;
                }
                if is_queued {
                    return self.queue_reply(|call| run(call, arguments));
                }
                // Such a reply may repeat each argument, as those of ECHO and UNSUBSCRIBE do.
                self.admit_reply(arguments.clone().map(|one| one.len() + 2 * redis::VALUE_FRAMING_BYTES).sum())?;
                run(self, arguments)
            }
        }
    }

    /// Suspends the command until the connection's writes are answered (C-65).
    pub(super) fn after_writes(&mut self) -> Done {
        self.client.drains = !self.client.writes.is_empty();
        if self.client.drains {
            return Err(Halt::Step(Step::Waits));
        }
        Ok(())
    }

    fn fail(&mut self, kind: RequestKind, halt: &Halt) {
        self.scratch.counts.errors(kind, halt.kind(), 1);
        let is_alone = self.client.pipeline.is_next_alone(!self.following.is_empty() || self.turn.has_unread);
        halt.write(is_alone, &mut self.out());
        self.client.walk = None;
        self.client.flush = None;
        // Strangers must not fill the report.
        if let (Halt::Unsupported(refusal), false) = (halt, self.must_log_in()) {
            self.turn.service.report_unsupported(self.turn.connection, &refusal.subject);
        }
        if let (Some(transaction), Halt::Refused(_) | Halt::Unsupported(_)) = (&mut self.client.transaction, halt) {
            transaction.doom();
        }
    }

    /// If the compiled command names expired keys that are still stored, suspends the command until a log entry has removed those keys (C-50).
    /// A command waits here at most once.
    pub(super) fn without_overdue_keys(&mut self) -> Done {
        let call = self.service_call();
        let Context { service, pinned, connection, .. } = self.turn;
        let clock = service.published().key_clock(service.now());
        let keys = self.scratch.program.instructions().map(|one| one.key);
        let mut overdue = keys.filter(|key| is_overdue(pinned.found(key), || clock)).peekable();
        if self.client.has_awaited_removal || overdue.peek().is_none() {
            return Ok(());
        }
        if !service.may_read(connection) {
            return Err(Halt::Step(Step::Paused));
        }
        service.permit_without(connection, call, overdue);
        (self.client.permit, self.client.has_awaited_removal) = (Permit::Asked, true);
        Err(Halt::Step(Step::Waits))
    }

    /// Evaluates a read-only program at a single revision and writes the reply.
    fn read(&mut self, shape: &Shape) -> Done {
        self.permitted()?;
        self.check_reads()?;
        let Context { service, connection, pinned, .. } = self.turn;
        let program = &self.scratch.program;
        if program.count() > 1 {
            if !service.may_scan(connection) {
                return Err(Halt::Step(Step::Again));
            }
            service.scanned(connection, program.count() as u64);
            pinned.warm(program.instructions().map(|one| one.key));
        }
        self.write_found(shape)
    }

    #[inline]
    fn write_found(&mut self, shape: &Shape) -> Done {
        let Context { service, pinned, out, affordable_len, .. } = self.turn;
        let program = &self.scratch.program;
        let clock = service.published().key_clock(service.now());
        let (mut bytes, mut has_overdue, before) = (0, false, out.len());
        let bytes_max = affordable_len.saturating_sub(before).min(redis::REPLY_BYTES_MAX);
        let mut results = program.instructions().map_while(|Instruction { key, op, .. }| {
            let (Op::Get(wanted), found) = (op, pinned.found(key)) else { return None };
            has_overdue |= is_overdue(found, || clock);
            bytes += found.filter(|_| wanted == Property::Value).map_or(0, |found| found.versioned.value.len());
            (bytes <= bytes_max).then(|| kv::property(wanted, found, clock))
        });
        shape.write(&mut results, &mut Writer::new(out, self.client.choices.version));
        if bytes > bytes_max {
            out.truncate(before);
            return self.write_large(shape);
        }
        if has_overdue {
            self.without_overdue_keys().inspect_err(|_| self.turn.out.truncate(before))?;
        }
        Ok(())
    }

    /// Measures a reply that has outgrown the memory at hand, and writes it once there is enough.
    #[cold]
    fn write_large(&mut self, shape: &Shape) -> Done {
        let values = self.scratch.program.instructions().filter(|one| one.op == Op::Get(Property::Value));
        let bytes: usize = values.filter_map(|one| self.turn.pinned.get(one.key)).map(|found| found.value.len()).sum();
        if bytes > redis::REPLY_BYTES_MAX {
            return Err(errors::too_long("ask for fewer keys at a time"));
        }
        self.admit_reply(bytes)?;
        self.turn.out.reserve_exact(bytes + redis::VALUE_FRAMING_BYTES * self.scratch.program.count());
        self.write_found(shape)
    }
}
