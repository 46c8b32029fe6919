//! The reply to an executed Put, DeleteRange or Txn (C-91).
//!
//! No key is written twice. An operation therefore sees each key either as the transaction has left it, if an earlier operation wrote it, or else
//! as it was one revision before, unless the entry has expired it. Both states are in the history, so replies of any
//! size bypass the Raft thread.

use std::sync::Arc;

use etcd_wire::messages::{DeleteRangeResponse, PutResponse, RangeResponse, ResponseOp, TxnResponse};
use etcd_wire::protobuf::Sink;
use etcd_wire::table::Begin;
use protocol::Index;
use protocol::transaction::{Results, StepResult};

use super::first_writes::{FirstWrites, Moment};
use super::keys::KeyRange;
use super::listing::{Listed, Listing, Options};
use super::transaction::{Request, Transaction};
use super::tree_size::largest_tree;
use crate::etcd::call::context::{Context, Executed, Halt};
use crate::etcd::call::reply::{List, Reply};
use crate::etcd::cluster::Header;
use crate::etcd::status::Status;

/// A node with its place in a vector that grows by doubling, and its fields in the reply.
pub const NODE_BYTES: usize = 2 * size_of::<Node>() + 128;

/// The reply to one operation.
pub struct Node {
    header: Header,
    /// The transaction had changed a key by the end of this operation.
    has_changed: bool,
    body: Body,
    /// The keys that were read, or the previous values.
    listing: Option<Box<Listing>>,
}

/// The reply to a whole request.
pub struct Tree {
    pub root: Node,
    /// The memory of the complete tree, without its sorts.
    pub bytes: usize,
    sorts: Sorts,
}

/// The memory of a tree's sorts.
#[derive(Default)]
struct Sorts {
    all: usize,
    /// That of the complete sorts that are each too small for a claim.
    unclaimed: usize,
}

enum Body {
    Range,
    Put,
    Delete {
        count: u64,
    },
    /// The first `measured` nodes need no further turn.
    Transaction {
        held: bool,
        nodes: Vec<Node>,
        measured: u32,
    },
}

struct Builder<'a, 'c, 'x> {
    context: &'c mut Context<'x>,
    root: Request<'a>,
    executed: &'a Executed,
    results: Results<'a>,
    /// The executed writes, once a read has needed them.
    writes: Option<Arc<FirstWrites>>,
    /// Some listing keeps them.
    are_writes_kept: bool,
    /// The number of writes before the current operation, and whether they changed a key.
    position: usize,
    has_changed: bool,
    /// The memory of all nodes so far. Beyond `bytes_max`, nodes are only measured.
    bytes: usize,
    bytes_max: usize,
    /// A larger tree fails.
    largest: usize,
}

impl Tree {
    /// Builds the tree of a reply. If it takes more than `bytes_max`, it is incomplete, and only its size is of use. A
    /// range of a few bytes in the request takes several hundred here (C-180). It fails if it exceeds `largest`.
    #[inline]
    pub fn of(
        context: &mut Context<'_>,
        root: Request<'_>,
        executed: &Executed,
        [bytes_max, largest]: [usize; 2],
    ) -> Result<Tree, Status> {
        let results = executed.results.decode();
        let mut builder = Builder {
            context,
            root,
            executed,
            results,
            writes: None,
            are_writes_kept: false,
            position: 0,
            has_changed: false,
            bytes: 0,
            bytes_max,
            largest,
        };
        let mut node = builder.node(root, Some(executed.held))?;
        let bytes = builder.bytes;
        node.set_headers(context, executed.revision, node.has_changed)?;
        Ok(Tree { root: node, bytes, sorts: Sorts::default() })
    }

    pub fn held(&self) -> usize {
        self.bytes + self.sorts.all
    }

    /// Measures all listings. Halts like [`Listing::measure`].
    #[inline]
    pub fn measure(&mut self, context: &mut Context<'_>) -> Result<(), Halt> {
        self.root.measure(context, &mut self.sorts)
    }
}

impl Node {
    pub fn has_changed(&self) -> bool {
        self.has_changed
    }

    #[inline]
    fn measure(&mut self, context: &mut Context<'_>, sorts: &mut Sorts) -> Result<(), Halt> {
        if let Body::Transaction { nodes, measured, .. } = &mut self.body {
            for node in &mut nodes[*measured as usize..] {
                node.measure(context, sorts)?;
                *measured += 1;
            }
        }
        let Some(listing) = &mut self.listing else { return Ok(()) };
        sorts.all -= listing.sort_bytes();
        let result = listing.measure(context);
        sorts.all += listing.sort_bytes();
        result?;
        sorts.unclaimed += listing.unclaimed();
        if sorts.unclaimed > largest_tree(context) {
            return Err(Status::SORT_TOO_LARGE.into());
        }
        Ok(())
    }

    /// Appends a measured reply.
    #[inline]
    pub fn write(self, context: &mut Context<'_>, reply: &mut Reply) -> Result<(), Halt> {
        self.put_fields(&mut reply.bytes);
        if let Body::Transaction { nodes, .. } = self.body {
            for node in nodes {
                node.put_wrappers(&mut reply.bytes);
                node.write(context, reply)?;
            }
        }
        self.listing.map_or(Ok(()), |listing| reply.append(context, List::Keys(listing)))
    }

    /// Gives each operation the store revision as of its end.
    fn set_headers(&mut self, context: &mut Context<'_>, revision: Index, is_ever_changed: bool) -> Result<(), Status> {
        self.header.revision = match self.has_changed {
            true => revision,
            false => context.history()?.store_revision_at(if is_ever_changed { revision.previous() } else { revision }),
        };
        let Body::Transaction { nodes, .. } = &mut self.body else { return Ok(()) };
        nodes.iter_mut().try_for_each(|node| node.set_headers(context, revision, is_ever_changed))
    }

    fn nodes(&self) -> &[Node] {
        match &self.body {
            Body::Transaction { nodes, .. } => nodes,
            _ => &[],
        }
    }

    /// Writes all fields but the lists.
    #[inline]
    fn put_fields(&self, out: &mut impl Sink) {
        let header = &self.header;
        match self.body {
            Body::Range => {
                let listing = self.listing.as_ref().expect("a range has a listing");
                RangeResponse::write(out).header(header).more(listing.has_more()).count(listing.count);
            }
            Body::Put => _ = PutResponse::write(out).header(header),
            Body::Delete { count } => _ = DeleteRangeResponse::write(out).header(header).deleted(count),
            Body::Transaction { held, .. } => _ = TxnResponse::write(out).header(header).succeeded(held),
        }
    }

    /// Begins the `ResponseOp` that holds this reply in a `TxnResponse`. Returns the length of the reply itself.
    fn put_wrappers(&self, out: &mut impl Sink) -> usize {
        let mut length = self.listing.as_ref().map_or(0, |listing| listing.bytes);
        self.put_fields(&mut length);
        for node in self.nodes() {
            let nested = node.put_wrappers(&mut length);
            length += nested;
        }
        let mut operation_length = length;
        self.begin_operation(length, &mut operation_length);
        TxnResponse::write(out).responses(Begin(operation_length));
        self.begin_operation(length, out);
        length
    }

    /// Begins the field of a `ResponseOp` that holds this reply of `length` bytes.
    fn begin_operation(&self, length: usize, out: &mut impl Sink) {
        let operation = ResponseOp::write(out);
        match self.body {
            Body::Range => operation.response_range(Begin(length)),
            Body::Put => operation.response_put(Begin(length)),
            Body::Delete { .. } => operation.response_delete_range(Begin(length)),
            Body::Transaction { .. } => operation.response_txn(Begin(length)),
        };
    }
}

impl<'a> Builder<'a, '_, '_> {
    /// `held` is the result of the conditions if `request` is the outermost one.
    #[inline]
    fn node(&mut self, request: Request<'a>, held: Option<bool>) -> Result<Node, Status> {
        let (body, listing) = match (request, next_result(&mut self.results, request, held)) {
            (Request::Range(read), _) => {
                (Body::Range, Some(self.listing(read.range, read.revision, read.options, Listed::Range)?))
            }
            (Request::Put(put), _) => (
                Body::Put,
                self.write(KeyRange::single(put.key), put.wants_previous.then_some(Listed::Overwritten), true)?,
            ),
            (Request::Delete { range, wants_previous }, count) => (
                Body::Delete { count },
                self.write(range, (wants_previous && count > 0).then_some(Listed::Deleted), count > 0)?,
            ),
            (Request::Transaction(transaction), held) => {
                (Body::Transaction { held: held == 1, nodes: self.branch(transaction, held == 1)?, measured: 0 }, None)
            }
        };
        self.bytes += NODE_BYTES;
        Ok(Node { header: self.context.header_at(Index(0)), has_changed: self.has_changed, body, listing })
    }

    fn branch(&mut self, transaction: Transaction<'a>, is_success: bool) -> Result<Vec<Node>, Status> {
        let mut nodes = Vec::new();
        for request in Request::branch(transaction, is_success) {
            let node = self.node(request?, None)?;
            if self.bytes > self.largest {
                return Err(Status::REPLY_ABOVE_MEMORY);
            }
            nodes.extend((self.bytes <= self.bytes_max).then_some(node));
        }
        Ok(nodes)
    }

    /// Passes a write. Returns its previous values if the reply lists them.
    #[inline]
    fn write(
        &mut self,
        range: KeyRange<'_>,
        listed: Option<Listed>,
        changes: bool,
    ) -> Result<Option<Box<Listing>>, Status> {
        let previous = listed.map(|listed| self.listing(range, None, Options::ALL, listed)).transpose()?;
        (self.position, self.has_changed) = (self.position + 1, self.has_changed || changes);
        Ok(previous)
    }

    fn listing(
        &mut self,
        range: KeyRange<'_>,
        past: Option<Index>,
        options: Options,
        listed: Listed,
    ) -> Result<Box<Listing>, Status> {
        self.context.check_read(range)?;
        let Executed { held, revision, ref results } = *self.executed;
        let writes = self.writes.get_or_insert_with(|| {
            let mut writes = Vec::new();
            collect_writes(self.root, Some(held), &mut results.decode(), &mut writes);
            FirstWrites::of(&writes)
        });
        let span = range.span();
        let moment = past.map_or_else(|| writes.moment(&span, self.position, revision), Moment::at);
        self.bytes += Listing::bare_bytes(&span);
        if moment.keeps_writes() && !self.are_writes_kept {
            self.are_writes_kept = true;
            self.bytes += writes.held();
        }
        Ok(Listing::new(span, moment, options, listed))
    }
}

/// Takes the results of an operation's own steps. Returns the number of deleted keys, or 1 if the conditions of a transaction held.
#[inline]
fn next_result(results: &mut Results<'_>, request: Request<'_>, held: Option<bool>) -> u64 {
    let steps = match (request, held) {
        (Request::Transaction(_), Some(held)) => return held.into(),
        (Request::Range(read), _) => usize::from(read.revision.is_some()),
        (Request::Put(put), _) => 1 + usize::from(put.has_guard()),
        _ => 1,
    };
    match results.take(steps).last() {
        Some(StepResult::RemovedRange(count)) => count,
        Some(StepResult::Removed | StepResult::Nested { held: true }) => 1,
        _ => 0,
    }
}

fn collect_writes<'a>(
    request: Request<'a>,
    held: Option<bool>,
    results: &mut Results<'_>,
    writes: &mut Vec<KeyRange<'a>>,
) {
    match (request, next_result(results, request, held)) {
        (Request::Range(_), _) => {}
        (Request::Put(put), _) => writes.push(KeyRange::single(put.key)),
        (Request::Delete { range, .. }, _) => writes.push(range),
        (Request::Transaction(transaction), held) => {
            Request::branch(transaction, held == 1)
                .flatten()
                .for_each(|request| collect_writes(request, None, results, writes));
        }
    }
}
