//! The calls of the KV service that only read or compact. Those that may write are in [`transaction`].

mod first_writes;
pub mod keys;
pub mod listing;
pub mod outcome;
mod sorted;
pub mod transaction;
mod tree_size;

use base::account::{PREPAID_BYTES, Share};
use engine::replica::WriteResult;
use engine::service::is_overdue;
use etcd_wire::messages::{CompactionRequest, HeaderResponse, RangeRequest, RangeResponse, RangeStreamResponse};
use etcd_wire::table::Begin;
use kv::{Found, Outcome, Refusal};
use protocol::Index;
use protocol::command::Command;
use protocol::history::HistoryAction;

use self::first_writes::Moment;
use self::keys::StoredKey;
use self::listing::{Listed, Listing, RangeQuery};
use crate::etcd::call::context::{Context, Halt, Operation};
use crate::etcd::call::reply::{List, Reply};
use crate::etcd::call::work::{Task, Work};
use crate::etcd::cluster::Header;
use crate::etcd::status::{Code, Status};

pub fn range(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = admit(context, request, work)?;
    if let Task::Relisting(bytes) = work.task {
        context.claim_at_most(bytes)?;
        work.task = Task::New;
    }
    let is_listing = matches!(work.task, Task::Listing(..));
    if !is_listing && request.range.end.is_empty() && get(context, &request, work, reply)? {
        return Ok(());
    }
    let (listing, header) = measure(context, &request, work)?;
    RangeResponse::write(&mut reply.bytes).header(&header).more(listing.has_more()).count(listing.count);
    reply.append(context, List::Keys(listing))?;
    // Replies that waited with their keys for a piece or a conversion could together leave too little for the first.
    if reply.held() > PREPAID_BYTES && context.reservation.bytes() == 0 {
        let needed = reply.bytes_to_send(context);
        if let Err(halt) = context.claim_at_most(needed) {
            *reply = Reply::default();
            work.task = Task::Relisting(needed);
            return Err(halt);
        }
    }
    Ok(())
}

/// Sends the reply of a Range in several messages, of which only the last has more than keys.
pub fn range_stream(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = admit(context, request, work)?;
    if !request.options.is_plain() {
        let why = "raftkv: RangeStream lists keys only in ascending order and without revision filters: use Range";
        return Err(Status::new(Code::Unimplemented, why).into());
    }
    if !matches!(work.task, Task::Streaming(..)) {
        let (listing, header) = measure(context, &request, work)?;
        work.task = Task::Streaming(listing, header);
    }
    let Task::Streaming(listing, header) = &mut work.task else { unreachable!("set above") };
    let piece = listing.piece_bytes_max(context);
    if piece > context.service.ledger.largest(Share::Replies) {
        context.claim_beyond_largest(piece)?;
        // The piece is written at once, and then counts as the reply.
        context.end_reservation();
    } else {
        context.admit_piece(piece)?;
    }
    let mut part = std::mem::take(&mut context.scratch.command);
    part.clear();
    while part.is_empty() && listing.bytes > 0 {
        context.allowance()?;
        listing.write(context, &mut part)?;
    }
    if listing.bytes == 0 {
        RangeResponse::write(&mut part).header(&*header).more(listing.has_more()).count(listing.count);
        work.task = Task::Finished;
    }
    RangeStreamResponse::write(&mut reply.bytes).range_response(Begin(part.len()));
    reply.bytes.extend_from_slice(&part);
    context.scratch.command = part;
    Ok(())
}

/// Checks a request for a range, and waits until the state is recent enough for it.
#[inline(always)]
fn admit<'r>(context: &mut Context<'_>, request: &'r [u8], work: &mut Work) -> Result<RangeQuery<'r>, Halt> {
    let request = RangeRequest::decode(request)?;
    if !request.serializable {
        super::cluster::check_not_learner(context)?;
        work.confirm(context)?;
    }
    let request = RangeQuery::of(&request)?;
    if request.is_serializable {
        context.check_unconfirmed_read(request.range)?;
    }
    context.check_read(request.range)?;
    Ok(request)
}

/// Counts the keys of a range and their size. Returns them with the header of the moment at which that began.
fn measure(
    context: &mut Context<'_>,
    request: &RangeQuery<'_>,
    work: &mut Work,
) -> Result<(Box<Listing>, Header), Halt> {
    if !matches!(work.task, Task::Listing(..)) {
        let revision = readable(context, request.revision)?;
        work.task = Task::Listing(
            Listing::new(request.range.span(), Moment::at(revision), request.options, Listed::Range),
            context.header(),
        );
    }
    let Task::Listing(listing, _) = &mut work.task else { unreachable!("set above") };
    match listing.measure(context) {
        // A read of the current state never fails as compacted.
        Err(Halt::Failed(status)) if status == Status::COMPACTED && request.revision.is_none() => {
            work.task = Task::New;
            context.end_reservation();
            return Err(Halt::Yield);
        }
        // The least claim that reserves anything. It gets twice the size of a claim that was lost.
        Err(Halt::Paused) => {
            work.task = Task::Relisting(PREPAID_BYTES + 1);
            return Err(Halt::Paused);
        }
        other => other?,
    }
    let Task::Listing(listing, header) = std::mem::take(&mut work.task) else { unreachable!("set above") };
    Ok((listing, header))
}

/// Reads a single key without a listing. Returns false if its value is too large to be copied before the client can take it.
#[inline]
fn get(context: &mut Context<'_>, request: &RangeQuery<'_>, work: &mut Work, reply: &mut Reply) -> Result<bool, Halt> {
    let (key, history) = (request.range.key, context.history()?);
    let found = match request.revision {
        None => context.pinned.found(key),
        past => history.at(readable(context, past)?)?.found(key),
    };
    if request.revision.is_none() && !request.is_serializable {
        wait_for_expiry(context, key, found, work)?;
    }
    if found.is_some_and(|found| found.versioned.value.len() > context.piece_bytes()) {
        return Ok(false);
    }
    let mut response = RangeResponse::write(&mut reply.bytes).header(&context.header());
    if let Some(found) = found.filter(|found| request.options.lists(found)) {
        response = response.kvs(&StoredKey { key, found }.without_value(request.options.keys_only));
    }
    response.count(u64::from(found.is_some()));
    Ok(true)
}

/// Waits once for the removal of a key whose time to live has passed. Only the other ports can give a key a time to live.
#[inline]
fn wait_for_expiry(
    context: &mut Context<'_>,
    key: &[u8],
    found: Option<Found<'_>>,
    work: &mut Work,
) -> Result<(), Halt> {
    let clock = || context.service.published().key_clock(context.service.now());
    if matches!(work.task, Task::Expiring) || is_overdue(found, clock) {
        work.task = Task::Expiring;
        work.operation.result(|| {
            let call = context.call(0);
            context.check_credit().map(|()| context.service.permit_without(context.connection, call, [key].into_iter()))
        })?;
    }
    Ok(())
}

/// Returns the revision that a request names. A number below 1 stands for the current state.
#[inline]
pub fn past_revision(revision: i64) -> Option<Index> {
    (revision > 0).then_some(Index(revision.cast_unsigned()))
}

/// Returns the revision to read: `past` if it can be read, or else the store revision.
pub fn readable(context: &mut Context<'_>, past: Option<Index>) -> Result<Index, Status> {
    let (compacted, current) = (context.history()?.bounds().compacted, context.revision());
    match past.unwrap_or(current) {
        revision if revision > current => Err(Status::FUTURE_REVISION),
        revision if revision < compacted => Err(Status::COMPACTED),
        revision => Ok(revision),
    }
}

pub fn compact(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let revision = Index(u64::try_from(CompactionRequest::decode(request)?.revision).map_err(|_| Status::COMPACTED)?);
    work.confirm(context)?;
    // A client cannot know how far the store has compacted itself, so that is no error (C-98).
    let bounds = context.history()?.bounds();
    let is_trimmed = bounds.is_trimmed && revision <= bounds.compacted;
    let has_begun = !matches!(work.operation, Operation::None);
    // Without an entry, nothing else would check the caller's permission.
    if !has_begun && (is_trimmed || revision == Index(0)) {
        context.service.authorise(context.connection, None)?;
    }
    if !has_begun && !is_trimmed {
        readable(context, Some(revision))?;
    }
    if revision > Index(0) && (has_begun || !is_trimmed) {
        match context.write(&mut work.operation, &Command::History(HistoryAction::Compact(revision)))? {
            Operation::Written(WriteResult::Done(Outcome::Updated, _)) => {}
            Operation::Written(WriteResult::Done(Outcome::HistoryRefused(Refusal::Compacted), _)) if is_trimmed => {}
            other => return Err(other.failure()),
        }
    }
    HeaderResponse::write(&mut reply.bytes).header(&context.header());
    Ok(())
}
