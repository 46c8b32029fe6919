//! Put, DeleteRange and Txn. Each is checked and compiled to a native transaction that holds only its conditions and writes. The keys that it
//! reads are taken from the history afterwards: see [`super::outcome`].

use std::collections::BTreeMap;

use base::account::{PREPAID_BYTES, Share};
use base::limits::{KEY_BYTES_MAX, LARGE_COMMAND_BYTES_MAX};
use engine::replica::WriteResult;
use engine::service::{Query, Route, SizeLimits};
use etcd_wire::messages::{
    self, Compare, CompareResult, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use etcd_wire::table::Elements;
use protocol::Index;
use protocol::command::{Command, Operation as Change};
use protocol::reply::Reason;
use protocol::request::ReadMode;
use protocol::transaction::{
    Action, CompareTarget, Comparison, Condition, NESTING_MAX, RangeRead, Step, TransactionBuilder, Ttl,
};

use super::keys::KeyRange;
use super::listing::RangeQuery;
use super::outcome::Tree;
use super::tree_size::{self, Operations, largest_tree};
use crate::etcd::call::context::{Context, Executed, Halt, Operation};
use crate::etcd::call::reply::Reply;
use crate::etcd::call::work::{Task, Work};
use crate::etcd::limits::{PIECE_BYTES, WRITE_BYTES_MAX};
use crate::etcd::status::Status;

/// A longer command must be a large transaction.
const USUAL_COMMAND_BYTES_MAX: usize = WRITE_BYTES_MAX + KEY_BYTES_MAX;

/// A checked `RequestOp`.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    Range(RangeQuery<'a>),
    Put(Put<'a>),
    Delete { range: KeyRange<'a>, wants_previous: bool },
    Transaction(Transaction<'a>),
}

/// The operations of a transaction are decoded only when they are visited.
#[derive(Clone, Copy, Debug)]
pub struct Transaction<'a> {
    compare: Elements<'a>,
    success: Elements<'a>,
    failure: Elements<'a>,
}

#[derive(Clone, Copy, Debug)]
pub struct Put<'a> {
    pub key: &'a [u8],
    /// `None` keeps the value.
    value: Option<&'a [u8]>,
    lease: Ttl,
    pub wants_previous: bool,
}

impl Transaction<'_> {
    /// The values of `is_success` with which the transaction can end.
    pub fn possible_branches(self) -> impl Iterator<Item = bool> {
        [true].into_iter().chain((self.compare.count > 0).then_some(false))
    }
}

struct Compiler<'c, 'x> {
    context: &'c mut Context<'x>,
    operations: Operations,
    /// Some range is to be read linearizably.
    is_linearizable: bool,
}

/// The keys that a list of operations may write, each with the position of its operation.
#[derive(Default)]
struct Written<'a> {
    puts: BTreeMap<&'a [u8], usize>,
    deletes: Vec<(KeyRange<'a>, usize)>,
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
    let (mut tree, executed) = match std::mem::take(&mut work.task) {
        Task::Replying(tree, executed) => (*tree, *executed),
        Task::Executed(executed, tree_bytes) => claimed_tree(context, request, work, *executed, tree_bytes)?,
        _ => {
            // A transaction that only reads is copied, and the copy outlives a call that is cancelled.
            let is_new_transaction = matches!((request, &work.operation), (Request::Transaction(_), Operation::None));
            if is_new_transaction && !context.service.admits_read(context.connection, bytes) {
                return Err(Halt::Paused);
            }
            // The reason for a refusal can reveal the result of a comparison.
            if work.operation.is_refused_write() {
                context.check_token()?;
            }
            let executed = compile_and_run(context, (request, bytes), work)?;
            let held = context.connection.holdings.of(Share::Replies);
            let bytes_max = context.service.ledger.allowance(Share::Replies, held).max(PREPAID_BYTES);
            let tree =
                Tree::of(context, request, &executed, [bytes_max, largest_tree(context).max(work.largest_tree)])?;
            if tree.bytes > bytes_max {
                claimed_tree(context, request, work, executed, tree.bytes)?
            } else {
                (tree, executed)
            }
        }
    };
    let (has_changed, tree_bytes) = (tree.root.has_changed(), tree.bytes);
    context.check_token().or_else(|status| if has_changed { Ok(()) } else { Err(status) })?;
    match tree.measure(context) {
        Ok(()) => {
            tree.root.write(context, reply).map_err(Halt::while_replying)?;
            // The reply replaces the tree, so it may not wait for its pieces or its conversion either.
            let needed = reply.bytes_to_send(context);
            if needed > PREPAID_BYTES && context.claim_at_most(needed).is_err() {
                *reply = Reply::default();
                return Err(wait_without_tree(work, executed, tree_bytes));
            }
            Ok(())
        }
        Err(Halt::Paused) => Err(wait_without_tree(work, executed, tree_bytes)),
        Err(Halt::Yield) => {
            work.task = Task::Replying(Box::new(tree), Box::new(executed));
            Err(Halt::Yield)
        }
        // A transaction that has changed nothing can run again, and then fails only if it names the compacted revision.
        Err(Halt::Failed(status)) if status == Status::COMPACTED && !has_changed => {
            context.end_reservation();
            Err(Halt::Yield)
        }
        Err(other) => Err(other.while_replying()),
    }
}

#[inline]
fn compile_and_run(
    context: &mut Context<'_>,
    (request, bytes): (Request<'_>, usize),
    work: &mut Work,
) -> Result<Executed, Halt> {
    // A paused call is tried again in every iteration, and compiling it copies all its values.
    if work.is_held_back && !context.service.admits_write(context.connection, bytes) {
        return Err(Halt::Paused);
    }
    if let Operation::Written(WriteResult::NotExecuted { reason, .. }) = work.operation {
        explain_large_refusal(context, reason, bytes)?;
    }
    let mut is_long_write = false;
    let executed = run(context, &mut work.operation, |context, builder| {
        let mut compiler = Compiler { context, operations: Operations::default(), is_linearizable: false };
        compiler.compile(request, builder)?;
        if compiler.operations.writes == 0 {
            // Programs use a transaction that only compares as a fence.
            let is_serializable = compiler.operations.listings > 0 && !compiler.is_linearizable;
            return Ok(Some(if is_serializable { ReadMode::Local } else { ReadMode::Linearizable }));
        }
        if bytes > compiler.context.shared.settings.request_bytes_max {
            return Err(Status::TOO_LARGE);
        }
        work.largest_tree = largest_tree(compiler.context);
        if let Request::Transaction(transaction) = request {
            tree_size::check(transaction, compiler.operations, bytes, work.largest_tree)?;
        }
        if bytes > WRITE_BYTES_MAX {
            builder.make_large();
        }
        is_long_write = bytes > PIECE_BYTES;
        Ok(None)
    });
    work.is_held_back = is_long_write && matches!(executed, Err(Halt::Paused));
    executed
}

/// Fails if the leader has refused a request of `bytes` because it is a large one.
#[cold]
fn explain_large_refusal(context: &Context<'_>, reason: Reason, bytes: usize) -> Result<(), Status> {
    match reason {
        // A cluster with history has the level of every other transaction.
        Reason::Version if context.shared.settings.allows_large() && context.history.is_some() => {
            Err(Status::NO_LARGE_REQUESTS_YET)
        }
        Reason::RemovalTooLarge if bytes > WRITE_BYTES_MAX => Err(Status::MEMBER_TOO_SMALL),
        _ => Ok(()),
    }
}

/// Builds the tree of a reply once its `bytes` are claimed. If an earlier attempt has lost its claim, the reservation
/// is twice as large as that claim, so the attempts end.
#[cold]
fn claimed_tree(
    context: &mut Context<'_>,
    request: Request<'_>,
    work: &mut Work,
    executed: Executed,
    bytes: usize,
) -> Result<(Tree, Executed), Halt> {
    // A claim within the prepaid bytes would reserve nothing.
    if context.claim_at_most(bytes.max(PREPAID_BYTES + 1)).is_err() {
        return Err(wait_without_tree(work, executed, bytes));
    }
    Ok((Tree::of(context, request, &executed, [usize::MAX, largest_tree(context).max(work.largest_tree)])?, executed))
}

/// Pauses a call that lacks memory. It keeps only what it needs to build its tree again, because the trees of waiting
/// calls could leave too little for the first of them (C-180).
#[cold]
fn wait_without_tree(work: &mut Work, executed: Executed, tree_bytes: usize) -> Halt {
    work.task = Task::Executed(Box::new(executed), tree_bytes);
    Halt::Paused
}

/// Executes the transaction that `build` makes. `build` returns how to read, if the transaction has no writes.
#[inline]
pub fn run(
    context: &mut Context<'_>,
    operation: &mut Operation,
    build: impl FnOnce(&mut Context<'_>, &mut TransactionBuilder) -> Result<Option<ReadMode>, Status>,
) -> Result<Executed, Halt> {
    let start = || {
        // A small write may pass a full batch.
        context.service.may_read(context.connection).then_some(()).ok_or(Halt::Paused)?;
        let mut builder = std::mem::take(&mut context.scratch.transaction);
        builder.clear();
        context.scratch.stored_weight = 0;
        context.scratch.keeps_value = false;
        let started = match build(context, &mut builder)? {
            Some(mode) => context.read(0, Query::Transaction(builder.transaction()), mode),
            None => submit(context, &mut builder),
        };
        context.scratch.transaction = builder;
        started
    };
    match operation.result(start)? {
        Operation::Transaction(executed) => Ok(executed),
        other => Err(other.failure()),
    }
}

/// Starts a transaction that writes.
#[inline]
fn submit(context: &mut Context<'_>, builder: &mut TransactionBuilder) -> Result<(), Halt> {
    let mut transaction = builder.transaction();
    let bytes = Command::Transaction(transaction).encoded_len();
    if bytes > USUAL_COMMAND_BYTES_MAX {
        if bytes > LARGE_COMMAND_BYTES_MAX || !context.shared.settings.allows_large() {
            return Err(Status::TOO_LARGE.into());
        }
        // The heads of many steps can make the command longer than its request.
        if !transaction.is_large() {
            builder.make_large();
            transaction = builder.transaction();
        }
    }
    let command = Command::Transaction(transaction);
    // Only an extended transaction can have ranges.
    if transaction.is_extended() || context.scratch.keeps_value {
        context.scratch.stored_weight = context.service.stored_weight(context.connection, &command, context.pinned);
    }
    context.encode(&command);
    context.submit_audited(0, Route::ForwardAndApply, None, Some(&command))
}

impl<'a> Request<'a> {
    /// The operations of one branch of a `TxnRequest`.
    pub fn branch(transaction: Transaction<'a>, is_success: bool) -> impl Iterator<Item = Result<Request<'a>, Status>> {
        let operations = if is_success { transaction.success } else { transaction.failure };
        operations.iter().map(Request::operation)
    }

    #[inline]
    fn operation(bytes: &'a [u8]) -> Result<Request<'a>, Status> {
        let operation = RequestOp::decode(bytes)?;
        if let Some(range) = operation.request_range {
            return RangeQuery::of(&RangeRequest::decode(range)?).map(Request::Range);
        }
        if let Some(put) = operation.request_put {
            return Request::put(put);
        }
        if let Some(delete) = operation.request_delete_range {
            return Request::delete(delete);
        }
        // etcd reports an empty operation with this text.
        Request::transaction(operation.request_txn.ok_or(Status::KEY_NOT_FOUND)?)
    }

    #[inline]
    fn put(bytes: &'a [u8]) -> Result<Request<'a>, Status> {
        let put = PutRequest::decode(bytes)?;
        let lease = match (put.lease, put.ignore_lease) {
            _ if put.key.is_empty() => return Err(Status::EMPTY_KEY),
            _ if put.ignore_value && !put.value.is_empty() => return Err(Status::VALUE_PROVIDED),
            (0, true) => Ttl::AsBefore,
            (_, true) => return Err(Status::LEASE_PROVIDED),
            (0, false) => Ttl::Forever,
            (name, false) => Ttl::Named(name.cast_unsigned()),
        };
        let value = (!put.ignore_value).then_some(put.value);
        Ok(Request::Put(Put { key: put.key, value, lease, wants_previous: put.prev_kv }))
    }

    fn delete(bytes: &'a [u8]) -> Result<Request<'a>, Status> {
        let delete = DeleteRangeRequest::decode(bytes)?;
        if delete.key.is_empty() {
            return Err(Status::EMPTY_KEY);
        }
        let range = KeyRange { key: delete.key, end: delete.range_end };
        Ok(Request::Delete { range, wants_previous: delete.prev_kv })
    }

    fn transaction(bytes: &'a [u8]) -> Result<Request<'a>, Status> {
        let request = TxnRequest::decode(bytes)?;
        Ok(Request::Transaction(Transaction {
            compare: request.compare,
            success: request.success,
            failure: request.failure,
        }))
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
        self.transaction(transaction, (0, self.context.shared.settings.operations_max), builder)?;
        if self.operations.writes > 1 {
            Written::of(transaction)?;
        }
        Ok(())
    }

    /// `operations_max` is the number of operations that a list may have at this `depth`.
    fn transaction(
        &mut self,
        transaction: Transaction<'_>,
        (depth, operations_max): (usize, usize),
        builder: &mut TransactionBuilder,
    ) -> Result<(), Status> {
        if self.context.shared.settings.allows_large() {
            builder.allow_more_steps();
        }
        let longest_list = transaction.compare.count.max(transaction.success.count).max(transaction.failure.count);
        let operations_max = operations_max.checked_sub(longest_list).ok_or(Status::TOO_MANY_OPERATIONS)?;
        if depth >= NESTING_MAX {
            return Err(Status::TOO_DEEP);
        }
        transaction.compare.iter().try_for_each(|comparison| compare(self.context, comparison, builder))?;
        for request in Request::branch(transaction, true) {
            self.step(request?, (depth, operations_max), &mut |step| builder.then(step))?;
        }
        for request in Request::branch(transaction, false) {
            self.step(request?, (depth, operations_max), &mut |step| builder.otherwise(step))?;
        }
        Ok(())
    }

    /// Adds the steps of one operation. [`Tree::of`] expects their results in this form.
    #[inline]
    fn step(
        &mut self,
        request: Request<'_>,
        (depth, operations_max): (usize, usize),
        add: &mut dyn FnMut(Step<'_>) -> bool,
    ) -> Result<(), Status> {
        let mut nested = TransactionBuilder::default();
        self.operations.all += 1;
        let fits = match request {
            Request::Range(RangeQuery { range, revision, is_serializable, .. }) => {
                self.context.check_read(check_bounds(range)?)?;
                if is_serializable {
                    self.context.check_unconfirmed_read(range)?;
                }
                self.is_linearizable |= !is_serializable;
                self.operations.listings += 1;
                // A read of an empty range fails the transaction if its revision is not available.
                let check = |revision| RangeRead { from: range.key, to: range.key, revision, ..RangeRead::default() };
                revision.is_none_or(|revision| add(Step::new(Action::ReadRange(check(revision)))))
            }
            Request::Put(put @ Put { key, value, lease, wants_previous }) => {
                self.write(KeyRange::single(key), wants_previous)?;
                let sizes = self.context.service.sizes();
                check_lengths(sizes, key, value.unwrap_or_default(), sizes.large_value_bytes_max())?;
                self.context.scratch.keeps_value |= value.is_none();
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
                self.transaction(transaction, (depth + 1, operations_max), &mut nested)?;
                add(Step::new(Action::Nested(nested.transaction())))
            }
        };
        fits.then_some(()).ok_or(Status::TOO_DEEP)
    }

    #[inline]
    fn write(&mut self, range: KeyRange<'_>, wants_previous: bool) -> Result<(), Status> {
        self.operations.writes += 1;
        self.operations.listings += usize::from(wants_previous);
        check_bounds(range)?;
        if wants_previous {
            self.context.check_read(range)?;
        }
        Ok(())
    }
}

/// Adds the conditions of one `Compare`.
fn compare(context: &mut Context<'_>, bytes: &[u8], builder: &mut TransactionBuilder) -> Result<(), Status> {
    use messages::CompareTarget as Target;
    let compare = Compare::decode(bytes)?;
    let range = check_bounds(KeyRange { key: compare.key, end: compare.range_end })?;
    context.check_read(range)?;
    let (result, target) = compare.result.zip(compare.target).ok_or(Status::UNKNOWN_COMPARISON)?;
    if range.key.is_empty() {
        return Err(Status::EMPTY_KEY);
    }
    let is = match result {
        CompareResult::Equal => Comparison::Equal,
        CompareResult::Greater => Comparison::Greater,
        CompareResult::Less => Comparison::Less,
        CompareResult::NotEqual => Comparison::Unequal,
    };
    let mut add = |fact, is| {
        let condition = Condition { key: range.key, fact, is };
        let fits = if range.end.is_empty() {
            builder.condition(condition)
        } else {
            builder.condition(condition.up_to(&range.to()))
        };
        fits.then_some(()).ok_or(Status::TOO_DEEP)
    };
    let fact = match target {
        Target::Version => u64::try_from(compare.version).map(CompareTarget::Version),
        Target::Create => u64::try_from(compare.create_revision).map(Index).map(CompareTarget::CreateRevision),
        Target::Mod => u64::try_from(compare.mod_revision).map(Index).map(CompareTarget::Revision),
        Target::Value => Ok(CompareTarget::Value(compare.value)),
        Target::Lease => Ok(CompareTarget::LeaseName(compare.lease.cast_unsigned())),
    };
    match (fact, is) {
        // The operand is negative, and so below the number of every key. The comparison holds always or never.
        (Err(_), Comparison::Greater | Comparison::Unequal) => add(CompareTarget::Version(u64::MAX), Comparison::Less),
        (Err(_), _) => add(CompareTarget::Version(0), Comparison::Less),
        // No comparison with the value of a missing key holds.
        (Ok(fact @ CompareTarget::Value(_)), Comparison::Unequal) => {
            add(CompareTarget::Version(0), Comparison::Greater)?;
            add(fact, is)
        }
        (Ok(fact), _) => add(fact, is),
    }
}

fn check_bounds(range: KeyRange<'_>) -> Result<KeyRange<'_>, Status> {
    let longest = if range.end.is_empty() { KEY_BYTES_MAX } else { KEY_BYTES_MAX + 1 };
    (range.key.len().max(range.end.len()) <= longest).then_some(range).ok_or(Status::KEY_TOO_LONG)
}

/// Applies the operator's limits to the key and the value of a lock or a campaign, which is never a large request.
pub fn check_sizes(context: &Context<'_>, key: &[u8], value: &[u8]) -> Result<(), Status> {
    let sizes = context.service.sizes();
    check_lengths(sizes, key, value, sizes.extended_value_bytes_max())
}

/// Unless `value-bytes-max` is lowered, only the size of the request limits a value.
#[inline]
fn check_lengths(sizes: SizeLimits, key: &[u8], value: &[u8], value_bytes_max: usize) -> Result<(), Status> {
    if key.len() > sizes.key_bytes_max {
        return Err(Status::KEY_TOO_LONG);
    }
    (value.len() <= value_bytes_max).then_some(()).ok_or(Status::TOO_LARGE)
}

impl<'a> Written<'a> {
    /// Collects the writes of both branches. Fails if one run of the transaction could put a key and also put or delete it again.
    fn of(transaction: Transaction<'a>) -> Result<Written<'a>, Status> {
        let mut both = Written::of_branch(transaction, true)?;
        let failure = Written::of_branch(transaction, false)?;
        both.puts.extend(failure.puts);
        both.deletes.extend(failure.deletes);
        Ok(both)
    }

    fn of_branch(transaction: Transaction<'a>, is_success: bool) -> Result<Written<'a>, Status> {
        let mut branch = Written::default();
        for (position, request) in Request::branch(transaction, is_success).enumerate() {
            match request? {
                Request::Put(put) => branch.put(put.key, position)?,
                Request::Delete { range, .. } => branch.deletes.push((range, position)),
                Request::Transaction(nested) => {
                    let nested = Written::of(nested)?;
                    nested.puts.into_keys().try_for_each(|key| branch.put(key, position))?;
                    branch.deletes.extend(nested.deletes.into_iter().map(|(range, _)| (range, position)));
                }
                Request::Range(_) => {}
            }
        }
        // One nested transaction may put a key in one of its branches, and delete it in the other.
        let deletes_put = |&(range, position): &(KeyRange<'a>, usize)| {
            let mut puts = branch.puts.range(range.key..).take_while(|(key, _)| range.contains(key));
            puts.any(|(_, put_at)| *put_at != position)
        };
        if branch.deletes.iter().any(deletes_put) {
            return Err(Status::DUPLICATE_KEY);
        }
        Ok(branch)
    }

    fn put(&mut self, key: &'a [u8], position: usize) -> Result<(), Status> {
        self.puts.insert(key, position).map_or(Ok(()), |_| Err(Status::DUPLICATE_KEY))
    }
}
