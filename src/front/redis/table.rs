//! The table of all commands.

use protocol::program::Property;

use super::call::Call;
use super::compiler::Unit::{Millis, Seconds, UnixMillis, UnixSeconds};
use super::compiler::{Compiler, Keyword};
use super::errors::{self, Done, Halt};
use super::shape::Shape;
use super::strings::read_property;
use super::subscriptions::Kind::{Channel, Pattern};
use super::{
    Step, access, client_list, command, connection, flush, info, keys, missing, scripts, slow_log, strings,
    subscriptions, topology, transaction, wait, walk,
};
use crate::requests::RequestKind;
use crate::resp::Arguments;
use Run::{Alone, Control, Independent, Local, Pipelined, Read, Write};

pub(super) type Compile = fn(&mut Compiler<'_>, Arguments<'_>) -> Done<Shape>;
type Handler = fn(&mut Call<'_, '_>, Arguments<'_>) -> Done;

pub(super) struct Command {
    pub(super) name: &'static str,
    /// The name, encoded by [`packed`].
    id: u128,
    /// The number of words, including the name. A negative arity `-n` means at least `n` words.
    pub(super) arity: i8,
    /// Positions of the first and the last key, and the step between keys: cluster clients route by them.
    pub(super) keys: [i8; 3],
    pub(super) run: Run,
    /// The label under which the metrics count the command.
    pub(super) kind: RequestKind,
}

#[derive(Clone, Copy)]
pub(super) enum Run {
    /// A read-only program.
    Read(Compile),
    /// A program that may write.
    Write(Compile),
    /// Answered by this node, after the earlier writes. Inside MULTI, the reply is kept for EXEC.
    Local(Handler),
    /// Like `Local`, but it does not wait, because it neither depends on earlier writes nor changes their replies.
    Independent(Handler),
    /// A command that is refused inside MULTI.
    Alone(Handler),
    /// A write that is refused inside MULTI. Unlike `Alone`, it does not wait for earlier writes.
    Pipelined(Handler),
    /// A command that runs immediately, even inside MULTI. It waits for earlier writes itself, if it has to.
    Control(Handler),
}

pub(super) const NONE: [i8; 3] = [0, 0, 0];
const ONE: [i8; 3] = [1, 1, 1];
const ALL: [i8; 3] = [1, -1, 1];
const PAIRS: [i8; 3] = [1, -1, 2];

const fn row(name: &'static str, arity: i8, keys: [i8; 3], run: Run) -> Command {
    let kind = match run {
        Read(_) => RequestKind::Read,
        Write(_) | Pipelined(_) => RequestKind::Write,
        _ => RequestKind::Other,
    };
    Command { name, id: packed(name.as_bytes()), arity, keys, run, kind }
}

impl Command {
    pub(super) fn starts_with_key(&self) -> bool {
        self.keys[0] == 1
    }

    const fn counted_as(self, kind: RequestKind) -> Command {
        Command { kind, ..self }
    }
}

/// All commands. The search is linear, so frequent commands come first.
pub(super) static COMMANDS: &[Command] = &[
    row("get", 2, ONE, Read(|p, a| read_property(p, a, Property::Value, Shape::Value))),
    row("set", -3, ONE, Write(strings::set)),
    row("ping", -1, NONE, Independent(connection::ping)),
    row("incr", 2, ONE, Write(|p, a| strings::add(p, a, 1))),
    row("incrby", 3, ONE, Write(|p, a| strings::add(p, a, 1))),
    row("del", -2, ALL, Write(keys::del)),
    row("mget", -2, ALL, Read(strings::mget)),
    row("mset", -3, PAIRS, Write(strings::mset)),
    row("exists", -2, ALL, Read(keys::exists)),
    row("setex", 4, ONE, Write(|p, a| strings::setex(p, a, Seconds))),
    row("psetex", 4, ONE, Write(|p, a| strings::setex(p, a, Millis))),
    row("setnx", 3, ONE, Write(strings::msetnx)),
    row("msetnx", -3, PAIRS, Write(strings::msetnx)),
    row("getset", 3, ONE, Write(strings::getset)),
    row("getdel", 2, ONE, Write(strings::getdel)),
    row("getex", -2, ONE, Write(strings::getex)),
    row("getrange", 4, ONE, Read(strings::getrange)),
    row("strlen", 2, ONE, Read(|p, a| read_property(p, a, Property::Length, Shape::Integer))),
    row("append", 3, ONE, Write(strings::append)),
    row("decr", 2, ONE, Write(|p, a| strings::add(p, a, -1))),
    row("decrby", 3, ONE, Write(|p, a| strings::add(p, a, -1))),
    row("incrbyfloat", 3, ONE, Write(strings::incrbyfloat)),
    row("unlink", -2, ALL, Write(keys::del)),
    row("delex", -2, ONE, Write(keys::delex)),
    row("delifeq", 3, ONE, Write(keys::delifeq)),
    row("touch", -2, ALL, Read(keys::exists)),
    row("type", 2, ONE, Read(|p, a| read_property(p, a, Property::Length, Shape::Type))),
    row("rename", 3, [1, 2, 1], Write(keys::rename)),
    row("expire", -3, ONE, Write(|p, a| keys::expire(p, a, Seconds))),
    row("pexpire", -3, ONE, Write(|p, a| keys::expire(p, a, Millis))),
    row("expireat", -3, ONE, Write(|p, a| keys::expire(p, a, UnixSeconds))),
    row("pexpireat", -3, ONE, Write(|p, a| keys::expire(p, a, UnixMillis))),
    row("persist", 2, ONE, Write(keys::persist)),
    row("ttl", 2, ONE, Read(|p, a| keys::ttl(p, a, Seconds))),
    row("pttl", 2, ONE, Read(|p, a| keys::ttl(p, a, Millis))),
    row("expiretime", 2, ONE, Read(|p, a| keys::ttl(p, a, UnixSeconds))),
    row("pexpiretime", 2, ONE, Read(|p, a| keys::ttl(p, a, UnixMillis))),
    row("evalsha", -3, NONE, Write(scripts::evalsha)),
    row("eval", -3, NONE, Write(scripts::eval)),
    row("script", -2, NONE, Local(scripts::script)),
    row("multi", 1, NONE, Control(transaction::multi)),
    row("exec", 1, NONE, Control(transaction::exec)),
    row("discard", 1, NONE, Control(transaction::discard)),
    row("watch", -2, ALL, Control(transaction::watch)),
    row("unwatch", 1, NONE, Independent(transaction::unwatch)),
    row("wait", 3, NONE, Local(wait::wait)),
    row("waitaof", 4, NONE, Local(wait::wait_for_sync)),
    row("scan", -2, NONE, Alone(walk::scan)).counted_as(RequestKind::Read),
    row("keys", 2, NONE, Alone(walk::keys)).counted_as(RequestKind::Read),
    row("dbsize", 1, NONE, Alone(walk::dbsize)).counted_as(RequestKind::Read),
    row("randomkey", 1, NONE, Alone(walk::randomkey)).counted_as(RequestKind::Read),
    row("flushdb", -1, NONE, Alone(flush::flushdb)).counted_as(RequestKind::Write),
    row("kv.rev", 2, ONE, Read(|p, a| read_property(p, a, Property::Revision, Shape::Integer))),
    row("kv.cas", 4, ONE, Write(strings::compare_and_set)),
    row("kv.range", -3, NONE, Alone(walk::range)).counted_as(RequestKind::Read),
    row("kv.session", -2, NONE, Pipelined(transaction::session)).counted_as(RequestKind::Lease),
    row("kv.status", 1, NONE, Local(info::status)),
    row("hello", -1, NONE, Alone(connection::hello)),
    row("auth", -2, NONE, Alone(access::auth)),
    row("select", 2, NONE, Independent(connection::select)),
    row("echo", 2, NONE, Independent(connection::echo)),
    row("quit", -1, NONE, Control(connection::quit)),
    row("reset", 1, NONE, Control(connection::reset)),
    row("client", -2, NONE, Local(client_list::client)),
    row("command", -1, NONE, Local(command::command)),
    row("info", -1, NONE, Local(info::info)),
    row("config", -2, NONE, Local(info::config)),
    row("slowlog", -2, NONE, Local(slow_log::slowlog)),
    row("time", 1, NONE, Local(info::time)),
    row("role", 1, NONE, Alone(topology::role)),
    row("cluster", -2, NONE, Alone(topology::cluster)),
    row("readonly", 1, NONE, Local(|call, _| topology::read_anywhere(call, true))),
    row("readwrite", 1, NONE, Local(|call, _| topology::read_anywhere(call, false))),
    row("sentinel", -2, NONE, Alone(topology::sentinel)),
    row("subscribe", -2, NONE, Alone(|call, a| subscriptions::subscribe(call, a, Channel))),
    row("psubscribe", -2, NONE, Alone(|call, a| subscriptions::subscribe(call, a, Pattern))),
    row("unsubscribe", -1, NONE, Alone(|call, a| subscriptions::unsubscribe(call, a, Channel))),
    row("punsubscribe", -1, NONE, Alone(|call, a| subscriptions::unsubscribe(call, a, Pattern))),
];

/// Looks up a command by name and checks its number of arguments.
#[inline]
pub(super) fn find(name: &[u8], arguments: &Arguments<'_>) -> Done<&'static Command> {
    let Some(command) = named(name) else {
        // A web page can make a browser post to this port; the lines of its body must not run as inline commands.
        let is_http = matches!(Keyword::of(name).bytes(), b"post" | b"host:");
        return Err(if is_http { Halt::Step(Step::Close) } else { missing::refusal(name, arguments.clone()) });
    };
    let (words, arity) = (arguments.len() + 1, usize::from(command.arity.unsigned_abs()));
    if words < arity || (words > arity && command.arity > 0) {
        return Err(Halt::refused(errors::arity(command.name)));
    }
    Ok(command)
}

fn named(name: &[u8]) -> Option<&'static Command> {
    let id = (name.len() < size_of::<u128>()).then(|| packed(name))?;
    COMMANDS.iter().find(|command| command.id == id)
}

/// Packs a short name, in lower case, into one integer.
const fn packed(mut name: &[u8]) -> u128 {
    let mut id = 1;
    while let [byte, rest @ ..] = name {
        id = id << 8 | byte.to_ascii_lowercase() as u128;
        name = rest;
    }
    id
}
