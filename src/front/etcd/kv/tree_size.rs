//! Refuses a transaction before it writes if the [tree](super::outcome::Tree) of its reply may not fit (C-311).

use base::account::{Capacity, Share};
use base::limits::KEY_BYTES_MAX;
use protocol::Index;

use super::first_writes::{FirstWrites, stretch_bytes};
use super::keys::KeyRange;
use super::listing::Listing;
use super::outcome::NODE_BYTES;
use super::transaction::{Request, Transaction};
use crate::etcd::call::context::Context;
use crate::etcd::status::{Code, Status};

/// The numbers of a transaction's operations, in all its branches.
#[derive(Clone, Copy, Default)]
pub struct Operations {
    pub all: usize,
    pub writes: usize,
    pub listings: usize,
}

/// The most memory that a tree may have now. The pieces of its reply need the rest of the share.
#[inline]
pub fn largest_tree(context: &Context<'_>) -> usize {
    context.service.ledger.largest(Share::Replies) / 2
}

/// Checks that the tree of a transaction of `request_bytes` has at most `largest` bytes, whichever branches run.
#[inline]
pub fn check(
    transaction: Transaction<'_>,
    operations: Operations,
    request_bytes: usize,
    largest: usize,
) -> Result<(), Status> {
    // A listing has three keys, and a write begins at most two stretches.
    let key = request_bytes.min(KEY_BYTES_MAX) + 1;
    let listings = operations.listings * (size_of::<Listing>() + 3 * key);
    let writes = size_of::<FirstWrites>() + 2 * operations.writes * stretch_bytes(key);
    let kept_writes = if operations.listings > 0 { writes } else { 0 };
    if (operations.all + 1) * NODE_BYTES + listings + kept_writes <= largest {
        return Ok(());
    }
    let bytes = transaction.possible_branches().map(|is_success| measure(transaction, is_success));
    match bytes.max().unwrap_or(0) {
        bytes if bytes <= largest => Ok(()),
        bytes => Err(refusal(bytes)),
    }
}

/// The size of a branch's tree, as if nested transactions ran both of theirs.
#[cold]
fn measure(transaction: Transaction<'_>, is_success: bool) -> usize {
    let mut requests = Vec::new();
    flatten(transaction, is_success, &mut requests);
    let writes = FirstWrites::of(&Vec::from_iter(requests.iter().filter_map(|request| ranges(request).0)));
    let mut bytes = (requests.len() + 1) * NODE_BYTES;
    let (mut position, mut are_writes_kept) = (0, false);
    for (written, listed) in requests.iter().map(ranges) {
        if let Some(span) = listed.map(KeyRange::span) {
            bytes += Listing::bare_bytes(&span);
            are_writes_kept |= writes.moment(&span, position, Index(1)).keeps_writes();
        }
        position += usize::from(written.is_some());
    }
    bytes + if are_writes_kept { writes.held() } else { 0 }
}

fn flatten<'a>(transaction: Transaction<'a>, is_success: bool, requests: &mut Vec<Request<'a>>) {
    for request in Request::branch(transaction, is_success).flatten() {
        requests.push(request);
        if let Request::Transaction(nested) = request {
            nested.possible_branches().for_each(|is_success| flatten(nested, is_success, requests));
        }
    }
}

/// The range that an operation writes, and the one that it may list.
fn ranges<'a>(request: &Request<'a>) -> (Option<KeyRange<'a>>, Option<KeyRange<'a>>) {
    let (range, wants_previous) = match *request {
        Request::Range(read) => return (None, Some(read.range)),
        Request::Transaction(_) => return (None, None),
        Request::Put(put) => (KeyRange::single(put.key), put.wants_previous),
        Request::Delete { range, wants_previous } => (range, wants_previous),
    };
    (Some(range), wants_previous.then_some(range))
}

#[cold]
fn refusal(bytes: usize) -> Status {
    let is_enough = |mib: &u64| Capacity::of(mib << 20).reply_bytes / 2 >= bytes as u64;
    let mib = (1..).find(is_enough).expect("an account grows without a limit");
    let why = format!(
        "raftkv: the transaction lists too many keys and ranges for this node's memory, and was not executed: split it, \
         leave out prev_kv, or add memory and raise client-bytes to {mib}MiB"
    );
    Status::new(Code::ResourceExhausted, why)
}
