//! MULTI, EXEC and WATCH, which merge the queued commands into one program (C-66), and KV.SESSION, for exactly-once writes (C-24).

use protocol::command::Command;
use protocol::program::{Instruction, Op, ProgramBuilder, Test, When};
use protocol::{Sequence, SessionId};

use super::call::{Call, Numbered};
use super::compiler::{Keyword, take, unsigned};
use super::databases::PREFIXES;
use super::errors::{Done, Halt};
use super::keys;
use super::shape::Shape;
use super::table::{self, Run};
use crate::resp::{Arguments, Writer};

/// The commands queued since MULTI.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    /// The conditions of WATCH, followed by the programs of the queued commands.
    program: ProgramBuilder,
    shapes: Vec<Shape>,
    literal_bytes: usize,
    /// The database of the last queued SELECT.
    pub(super) selects: Option<u8>,
    /// A command was refused, so EXEC will fail and further commands are discarded.
    is_doomed: bool,
}

impl Transaction {
    pub(super) fn doom(&mut self) {
        *self = Transaction { is_doomed: true, ..Transaction::default() };
    }

    pub(super) fn bytes(&self) -> usize {
        self.program.bytes() + self.literal_bytes + self.shapes.len() * size_of::<Shape>()
    }
}

impl Call<'_, '_> {
    /// The prefix of the next command's keys (C-70).
    pub(super) fn prefix(&self) -> &'static [u8] {
        let queued = self.client.transaction.as_ref().and_then(|transaction| transaction.selects);
        let database = queued.unwrap_or(self.client.choices.database);
        PREFIXES[usize::from(database)].as_bytes()
    }

    /// Queues the compiled command. If compiling failed, queues the error, which EXEC will return as that command's result.
    pub(super) fn queue(&mut self, compiled: Done<Shape>) -> Done {
        let shape = match compiled {
            Err(halt @ (Halt::Failed(_) | Halt::Unavailable(_))) => {
                let (mut reply, is_alone) = (Vec::new(), false);
                halt.write(is_alone, &mut Writer::new(&mut reply, self.client.choices.version));
                Shape::Literal(reply)
            }
            other => other?,
        };
        let bytes = if let Shape::Literal(reply) = &shape { reply.len() } else { self.scratch.program.bytes() };
        self.check_held(bytes + size_of::<Shape>())?;
        if let Some(open) = self.client.transaction.as_mut().filter(|open| !open.is_doomed) {
            match &shape {
                Shape::Literal(reply) => open.literal_bytes += reply.len(),
                _ => open.program.extend(&self.scratch.program),
            }
            open.shapes.push(shape);
            let (count, bytes) =
                (open.program.count().max(open.shapes.len()), open.program.bytes() + open.literal_bytes);
            self.check_size(count, bytes)?;
        }
        self.out().status("QUEUED");
        Ok(())
    }

    /// Runs a command now, and keeps its reply for EXEC.
    pub(super) fn queue_reply(&mut self, run: impl FnOnce(&mut Self) -> Done) -> Done {
        let before = self.turn.out.len();
        let done = run(self);
        let reply = self.turn.out.drain(before..).collect();
        self.queue(done.map(|()| Shape::Literal(reply)))
    }
}

pub(super) fn multi(call: &mut Call<'_, '_>, _: Arguments<'_>) -> Done {
    if call.client.transaction.is_some() {
        return Err(Halt::failed("ERR MULTI calls can not be nested"));
    }
    let program = std::mem::take(&mut call.client.watched);
    call.client.transaction = Some(Transaction { program, ..Transaction::default() });
    call.ok()
}

pub(super) fn discard(call: &mut Call<'_, '_>, _: Arguments<'_>) -> Done {
    call.client.transaction.take().ok_or(Halt::failed("ERR DISCARD without MULTI"))?;
    call.ok()
}

pub(super) fn exec(call: &mut Call<'_, '_>, _: Arguments<'_>) -> Done {
    let open = call.client.transaction.take().ok_or(Halt::failed("ERR EXEC without MULTI"))?;
    if open.is_doomed {
        return Err(Halt::failed("EXECABORT Transaction discarded because of previous errors."));
    }
    call.scratch.program.clear();
    call.scratch.program.extend(&open.program);
    let mut shape = Shape::List(open.shapes);
    // A write is admitted when it is proposed.
    let admitted = if call.only_reads() { call.admit_reply(shape.compound_bytes()) } else { Ok(()) };
    let done = admitted.and_then(|()| call.execute(&mut shape));
    match (&done, shape, open.selects) {
        (Err(Halt::Step(_)), Shape::List(shapes), _) => call.client.transaction = Some(Transaction { shapes, ..open }),
        (Ok(()), _, Some(database)) => match call.client.writes.back_mut() {
            Some(awaited) => (awaited.selects, call.client.drains) = (Some(database), true),
            None => call.client.choices.database = database,
        },
        _ => {}
    }
    done
}

pub(super) fn watch(call: &mut Call<'_, '_>, keys: Arguments<'_>) -> Done {
    if call.client.transaction.is_some() {
        return Err(Halt::failed("ERR WATCH inside MULTI is not allowed"));
    }
    let compiled = call.compile("watch", keys::exists, keys);
    call.check_route()?;
    let done = compiled.and_then(|_| note_revisions(call));
    // A client that pipelines WATCH may ignore its reply. After a failed WATCH, the transaction must not run unconditionally.
    if matches!(done, Err(Halt::Failed(_) | Halt::Refused(_) | Halt::Unsupported(_) | Halt::Unavailable(_))) {
        call.client.watched = ProgramBuilder::default();
        call.client.watched.push(Instruction { key: b"-", op: Op::Stop, when: When::Always, reports: false });
    }
    done
}

/// Makes the next transaction conditional on the current revisions of the keys in the compiled command.
fn note_revisions(call: &mut Call<'_, '_>) -> Done {
    call.permitted()?;
    call.check_reads()?;
    call.without_overdue_keys()?;
    call.check_held(2 * call.scratch.program.bytes())?;
    let (watched, more) = (&call.client.watched, &call.scratch.program);
    call.check_size(watched.count() + 2 * more.count(), watched.bytes() + more.bytes())?;
    for Instruction { key, .. } in more.instructions() {
        let revision = call.turn.pinned.get(key).map_or(0, |found| found.revision.0);
        let test = Instruction { key, op: Op::Test(Test::RevisionIs(revision)), when: When::Always, reports: false };
        call.client.watched.push(test);
        call.client.watched.push(Instruction { key: &[], op: Op::Stop, when: When::Failed, reports: false });
    }
    call.ok()
}

pub(super) fn unwatch(call: &mut Call<'_, '_>, _: Arguments<'_>) -> Done {
    call.client.watched = ProgramBuilder::default();
    call.ok()
}

/// KV.SESSION OPEN, KV.SESSION CLOSE id, KV.SESSION id sequence command.
pub(super) fn session(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let usage = || {
        Halt::failed(
            "ERR use KV.SESSION OPEN, KV.SESSION id sequence WRITE-COMMAND, or KV.SESSION CLOSE id; numbers begin at 1",
        )
    };
    let number = |text: &[u8]| unsigned(text).ok().filter(|number| *number > 0).ok_or_else(usage);
    let [first] = take(&mut arguments)?;
    let (command, mut shape, numbered) = match (Keyword::of(first).bytes(), arguments.next(), arguments.next()) {
        (b"open", None, _) => (Command::OpenSession, Shape::Integer, Numbered::default()),
        (b"close", Some(id), None) => (Command::CloseSession, Shape::Ok, (SessionId(number(id)?), Sequence(0))),
        (_, Some(sequence), Some(name)) => {
            let numbered = (SessionId(number(first)?), Sequence(number(sequence)?));
            let command = table::find(name, &arguments)?;
            let Run::Write(compile) = command.run else { return Err(usage()) };
            let mut shape = call.compile(command.name, compile, arguments)?;
            return call.propose_program(&mut shape, numbered);
        }
        _ => return Err(usage()),
    };
    call.scratch.bytes.clear();
    command.encode(&mut call.scratch.bytes);
    call.propose(&mut shape, numbered)
}
