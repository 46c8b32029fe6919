//! Put, DeleteRange and Txn. Each is checked and compiled to a native transaction that holds only its conditions and writes. The keys that it
//! reads are taken from the history afterwards: see [`super::outcome`].

use std::collections::BTreeSet;

use engine::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use engine::service::{Query, Route};
use protocol::command::{Command, Operation as Change};
use protocol::request::ReadMode;
use protocol::transaction::{
    Action, CompareTarget, Comparison, Condition, RangeRead, Step, TransactionBuilder, Ttl, NESTING_MAX,
};
use protocol::Index;

use super::keys::KeyRange;
use super::listing::RangeRequest;
use super::outcome::Node;
use crate::etcd::call::context::{Context, Executed, Halt, Operation};
use crate::etcd::call::reply::Reply;
use crate::etcd::call::work::{Task, Work};
use crate::etcd::limits::{OPERATIONS_MAX, WRITE_BYTES_MAX};
use crate::etcd::status::Status;
use crate::etcd::wire::{repeated, Fields, Message};

/// The fields of `TxnRequest`.
const COMPARISONS: u32 = 1;
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;

/// `RequestOp`.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    Range(RangeRequest<'a>),
    Put(Put<'a>),
    Delete {
        range: KeyRange<'a>,
        wants_previous: bool,
    },
    /// An encoded `TxnRequest`.
    Transaction(&'a [u8]),
}

#[derive(Clone, Copy, Debug)]
pub struct Put<'a> {
    pub key: &'a [u8],
    /// `None` keeps the value.
    value: Option<&'a [u8]>,
    lease: Ttl,
    pub wants_previous: bool,
}

struct Compiler<'c, 'x> {
    context: &'c mut Context<'x>,
    writes: usize,
    /// Some range is to be read linearizably.
    is_linearizable: bool,
}

/// The keys that a list of operations may write.
#[derive(Default)]
struct Written<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<KeyRange<'a>>,
}

pub fn put(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    execute(context, (Request::put(request)?, request.len()), work, reply)
}

pub fn delete(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    execute(context, (Request::delete(request)?, request.len()), work, reply)
}

pub fn transact(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    execute(context, (Request::transaction(request)?, request.len()), work, reply)
}

#[inline]
fn execute(
    context: &mut Context<'_>,
    (request, bytes): (Request<'_>, usize),
    work: &mut Work,
    reply: &mut Reply,
) -> Result<(), Halt> {
    let mut node = match std::mem::take(&mut work.task) {
        Task::Replying(node) => *node,
        _ => {
            let executed = run(context, &mut work.operation, |context, builder| {
                let mut compiler = Compiler { context, writes: 0, is_linearizable: false };
                compiler.compile(request, builder)?;
                if compiler.writes > 0 && bytes > WRITE_BYTES_MAX {
                    return Err(Status::TOO_LARGE);
                }
                Ok((compiler.writes == 0).then_some(if compiler.is_linearizable {
                    ReadMode::Linearizable
                } else {
                    ReadMode::Local
                }))
            })?;
            Node::of(context, request, &executed)?
        }
    };
    match node.measure(context) {
        Ok(()) => node.write(context, reply).map_err(Halt::while_replying),
        Err(Halt::Yield) => {
            work.task = Task::Replying(Box::new(node));
            Err(Halt::Yield)
        }
        // A transaction that has changed nothing can run again, and then fails only if it names the compacted revision.
        Err(Halt::Failed(status)) if status == Status::COMPACTED && !node.has_changed() => Err(Halt::Yield),
        Err(other) => Err(other.while_replying()),
    }
}

/// Executes the transaction that `build` makes. `build` returns how to read, if the transaction has no writes.
#[inline]
pub fn run(
    context: &mut Context<'_>,
    operation: &mut Operation,
    build: impl FnOnce(&mut Context<'_>, &mut TransactionBuilder) -> Result<Option<ReadMode>, Status>,
) -> Result<Executed, Halt> {
    let start = || {
        context.check_credit()?;
        let mut builder = std::mem::take(&mut context.scratch.transaction);
        builder.clear();
        let started = match build(context, &mut builder)? {
            Some(mode) => context.read(0, Query::Transaction(builder.transaction()), mode),
            None => {
                context.encode(&Command::Transaction(builder.transaction()));
                let fits = context.scratch.command.len() <= WRITE_BYTES_MAX + KEY_BYTES_MAX;
                fits.then_some(()).ok_or(Status::TOO_LARGE)?;
                context.submit(0, Route::ForwardAndApply, None)
            }
        };
        context.scratch.transaction = builder;
        started
    };
    match operation.result(start)? {
        Operation::Transaction(executed) => Ok(executed),
        other => Err(other.failure()),
    }
}

impl<'a> Request<'a> {
    /// The operations of one branch of a `TxnRequest`.
    pub fn branch(transaction: &'a [u8], is_success: bool) -> impl Iterator<Item = Result<Request<'a>, Status>> {
        repeated(transaction, if is_success { SUCCESS } else { FAILURE }).map(|operation| {
            let operation = Message::<4>::decode(operation)?;
            match (1..=4).find_map(|number| Some((number, operation.nested(number)?))) {
                Some((1, request)) => RangeRequest::decode(request).map(Request::Range),
                Some((2, request)) => Request::put(request),
                Some((3, request)) => Request::delete(request),
                Some((_, request)) => Request::transaction(request),
                None => Err(Status::KEY_NOT_FOUND),
            }
        })
    }

    #[inline]
    fn put(bytes: &'a [u8]) -> Result<Request<'a>, Status> {
        let message = Message::<6>::decode(bytes)?;
        let (key, value, keeps_value) = (message.bytes(1), message.bytes(2), message.flag(5));
        let lease = match (message.int(3), message.flag(6)) {
            _ if key.is_empty() => return Err(Status::EMPTY_KEY),
            _ if keeps_value && !value.is_empty() => return Err(Status::VALUE_PROVIDED),
            (0, true) => Ttl::AsBefore,
            (_, true) => return Err(Status::LEASE_PROVIDED),
            (0, false) => Ttl::Forever,
            (name, false) => Ttl::Named(name.cast_unsigned()),
        };
        Ok(Request::Put(Put { key, value: (!keeps_value).then_some(value), lease, wants_previous: message.flag(4) }))
    }

    fn delete(bytes: &'a [u8]) -> Result<Request<'a>, Status> {
        let message = Message::<3>::decode(bytes)?;
        let range = KeyRange { key: message.bytes(1), end: message.bytes(2) };
        (!range.key.is_empty())
            .then_some(Request::Delete { range, wants_previous: message.flag(3) })
            .ok_or(Status::EMPTY_KEY)
    }

    fn transaction(bytes: &'a [u8]) -> Result<Request<'a>, Status> {
        Message::<0>::decode(bytes).map(|_| Request::Transaction(bytes))
    }
}

impl Put<'_> {
    /// Whether a step precedes the write, which fails if the key is missing. A step that keeps the value fails by itself.
    pub fn has_guard(&self) -> bool {
        self.lease == Ttl::AsBefore && self.value.is_some()
    }
}

impl Compiler<'_, '_> {
    #[inline]
    fn compile(&mut self, request: Request<'_>, builder: &mut TransactionBuilder) -> Result<(), Status> {
        let Request::Transaction(transaction) = request else {
            return self.step(request, (0, 0), &mut |step| builder.then(step));
        };
        self.transaction(transaction, (0, OPERATIONS_MAX), builder)?;
        if self.writes > 1 {
            Written::of(transaction)?;
        }
        Ok(())
    }

    /// `room` is the number of operations that a list may have at this `depth`.
    fn transaction(
        &mut self,
        transaction: &[u8],
        (depth, room): (usize, usize),
        builder: &mut TransactionBuilder,
    ) -> Result<(), Status> {
        let mut counts = [0; 4];
        Fields(transaction).for_each(|(number, _)| counts[if number <= FAILURE { number as usize } else { 0 }] += 1);
        let room = room.checked_sub(counts[1].max(counts[2]).max(counts[3])).ok_or(Status::TOO_MANY_OPERATIONS)?;
        if depth >= NESTING_MAX {
            return Err(Status::TOO_DEEP);
        }
        repeated(transaction, COMPARISONS).try_for_each(|comparison| compare(self.context, comparison, builder))?;
        for request in Request::branch(transaction, true) {
            self.step(request?, (depth, room), &mut |step| builder.then(step))?;
        }
        for request in Request::branch(transaction, false) {
            self.step(request?, (depth, room), &mut |step| builder.otherwise(step))?;
        }
        Ok(())
    }

    /// Adds the steps of one operation. [`Node::of`] expects their results in this form.
    #[inline]
    fn step(
        &mut self,
        request: Request<'_>,
        (depth, room): (usize, usize),
        add: &mut dyn FnMut(Step<'_>) -> bool,
    ) -> Result<(), Status> {
        let mut nested = TransactionBuilder::default();
        let fits = match request {
            Request::Range(RangeRequest { range, revision, is_serializable, .. }) => {
                self.context.check_read(check_bounds(range)?)?;
                if is_serializable {
                    self.context.check_unconfirmed_read(range)?;
                }
                self.is_linearizable |= !is_serializable;
                // A read of an empty range fails the transaction if its revision is not available.
                let check = |revision| RangeRead { from: range.key, to: range.key, revision, ..RangeRead::default() };
                revision.is_none_or(|revision| add(Step::new(Action::ReadRange(check(revision)))))
            }
            Request::Put(put @ Put { key, value, lease, wants_previous }) => {
                self.write(KeyRange::single(key), wants_previous)?;
                check_sizes(self.context, key, value.unwrap_or_default())?;
                let has_guard = put.has_guard()
                    && nested.condition(Condition::missing(key))
                    && nested.then(Step::new(Action::Keep { key }));
                let action = value.map_or(Action::Keep { key }, |value| Action::Change(Change::Update { key, value }));
                (!has_guard || add(Step::new(Action::Nested(nested.transaction()))))
                    && add(Step::new(action).with_ttl(lease))
            }
            Request::Delete { range, wants_previous } => {
                self.write(range, wants_previous)?;
                match range.end {
                    [] => add(Step::change(Change::Remove { key: range.key }).or_not()),
                    _ => add(Step::new(Action::RemoveRange { from: range.key, to: &range.to() })),
                }
            }
            Request::Transaction(transaction) => {
                self.is_linearizable = true;
                self.transaction(transaction, (depth + 1, room), &mut nested)?;
                add(Step::new(Action::Nested(nested.transaction())))
            }
        };
        fits.then_some(()).ok_or(Status::TOO_DEEP)
    }

    #[inline]
    fn write(&mut self, range: KeyRange<'_>, wants_previous: bool) -> Result<(), Status> {
        self.writes += 1;
        check_bounds(range)?;
        if wants_previous {
            self.context.check_read(range)?;
        }
        Ok(())
    }
}

/// Adds the conditions of one `Compare`.
fn compare(context: &mut Context<'_>, bytes: &[u8], builder: &mut TransactionBuilder) -> Result<(), Status> {
    use Comparison::*;
    let message = Message::<8>::decode(bytes)?;
    let range = check_bounds(KeyRange { key: message.bytes(3), end: repeated(bytes, 64).last().unwrap_or_default() })?;
    context.check_read(range)?;
    let is = *usize::try_from(message.int(1))
        .ok()
        .and_then(|is| [Equal, Greater, Less, Unequal].get(is))
        .ok_or(Status::MALFORMED)?;
    let mut add = |fact, is| {
        let condition = Condition { key: range.key, fact, is };
        let fits = if range.end.is_empty() {
            builder.condition(condition)
        } else {
            builder.condition(condition.up_to(&range.to()))
        };
        fits.then_some(()).ok_or(Status::TOO_DEEP)
    };
    let target = usize::try_from(message.int(2)).ok().filter(|target| *target <= 4).ok_or(Status::MALFORMED)?;
    let operand = message.int(4 + target);
    match (target, u64::try_from(operand)) {
        _ if range.key.is_empty() => Err(Status::EMPTY_KEY),
        (0, Ok(version)) => add(CompareTarget::Version(version), is),
        (1, Ok(revision)) => add(CompareTarget::CreateRevision(Index(revision)), is),
        (2, Ok(revision)) => add(CompareTarget::Revision(Index(revision)), is),
        // Every key's number is above a negative one.
        (0..=2, Err(_)) if matches!(is, Greater | Unequal) => add(CompareTarget::Version(u64::MAX), Less),
        (0..=2, Err(_)) => add(CompareTarget::Version(0), Less),
        // No comparison with the value of a missing key holds.
        (3, _) if is == Unequal => {
            add(CompareTarget::Version(0), Greater).and_then(|()| add(CompareTarget::Value(message.bytes(7)), is))
        }
        (3, _) => add(CompareTarget::Value(message.bytes(7)), is),
        _ => add(CompareTarget::LeaseName(operand.cast_unsigned()), is),
    }
}

fn check_bounds(range: KeyRange<'_>) -> Result<KeyRange<'_>, Status> {
    let longest = if range.end.is_empty() { KEY_BYTES_MAX } else { KEY_BYTES_MAX + 1 };
    (range.key.len().max(range.end.len()) <= longest).then_some(range).ok_or(Status::KEY_TOO_LONG)
}

/// Applies the operator's limits. Unless `value-bytes-max` is lowered, only the size of the request limits a value.
pub fn check_sizes(context: &Context<'_>, key: &[u8], value: &[u8]) -> Result<(), Status> {
    let sizes = context.service.sizes();
    if key.len() > sizes.key_bytes_max {
        return Err(Status::KEY_TOO_LONG);
    }
    (value.len() <= if sizes.value_bytes_max == VALUE_BYTES_MAX { WRITE_BYTES_MAX } else { sizes.value_bytes_max })
        .then_some(())
        .ok_or(Status::TOO_LARGE)
}

impl<'a> Written<'a> {
    /// Collects the writes of both branches. Fails if one run of the transaction could put a key and also put or delete it again.
    fn of(transaction: &'a [u8]) -> Result<Written<'a>, Status> {
        let mut both = Written::default();
        for is_success in [true, false] {
            let mut branch = Written::default();
            for request in Request::branch(transaction, is_success) {
                let more = match request? {
                    Request::Put(put) => Written { puts: BTreeSet::from([put.key]), deletes: Vec::new() },
                    Request::Delete { range, .. } => Written { puts: BTreeSet::new(), deletes: vec![range] },
                    Request::Transaction(nested) => Written::of(nested)?,
                    Request::Range(_) => continue,
                };
                if !branch.puts.is_disjoint(&more.puts)
                    || branch.deletes_any(&more.puts)
                    || more.deletes_any(&branch.puts)
                {
                    return Err(Status::DUPLICATE_KEY);
                }
                branch.add(more);
            }
            both.add(branch);
        }
        Ok(both)
    }

    fn deletes_any(&self, keys: &BTreeSet<&'a [u8]>) -> bool {
        self.deletes.iter().any(|range| keys.range(range.key..).next().is_some_and(|key| range.contains(key)))
    }

    fn add(&mut self, more: Written<'a>) {
        self.puts.extend(more.puts);
        self.deletes.extend(more.deletes);
    }
}
