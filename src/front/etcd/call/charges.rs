//! Charges a call to the clients' account, and finds the calls whose clients are slow (C-180, C-181).
//!
//! | what the call holds | share | if it does not fit |
//! |---|---|---|
//! | its own state | `Calls` | its client holds it back; one that is sent anyway is refused |
//! | a stream with its watches, a waiting lock | `Connections` | it is refused |
//! | the first window of its request | `Unasked` | as for its own state |
//! | a larger request, as a whole | `Requests` | it waits before its client gets the window |
//! | a piece of its reply, a sort, a conversion | `Replies` | it waits |

use std::ops::RangeInclusive;

use base::account::{Holder, LIGHT_BYTES, Ledger, PREPAID_BYTES, Share};
use base::time::Time;

use super::Call;
use super::work::Task;
use crate::etcd::methods::Method;
use crate::etcd::status::{Code, Status};
use crate::http::StreamLimit;
use crate::pace::Pace;

/// The charge for a call itself. It includes its headers, its stream, and [`INCLUDED_BYTES`].
const CALL_BYTES: usize = PREPAID_BYTES;
/// A call whose request and reply have no more bytes than this needs no further charge.
const INCLUDED_BYTES: usize = 768;
/// A call with its headers.
pub const BARE_CALL_BYTES: usize = size_of::<Call>() + 256;
const _: () = assert!(BARE_CALL_BYTES + INCLUDED_BYTES <= CALL_BYTES);

/// The least and the most calls that a client is asked to have open at once, apart from those that may last.
const BRIEF_CALLS: RangeInclusive<usize> = 16..=4096;

/// The bytes that a call has of each share, apart from its reservation.
#[derive(Clone, Copy, Debug, Default)]
pub struct Charges {
    bytes: [usize; Share::ALL.len()],
    /// The call has more than its first charge.
    are_detailed: bool,
}

/// Whether a connection should take no further frames while it has calls that will end by themselves. The calls in
/// those frames might have to be refused.
#[inline]
pub fn is_crowded(holder: &Holder<'_>) -> bool {
    let has_plenty =
        holder.ledger.free(Share::Calls) >= CALL_BYTES && holder.ledger.free(Share::Unasked) >= LIGHT_BYTES;
    !(has_plenty || holder.fits(Share::Calls, CALL_BYTES) && fits_unasked(holder, LIGHT_BYTES / 4))
}

/// The calls that the connection's client should have open. It queues further ones, which the node would refuse.
#[inline]
pub fn stream_limit(holder: &Holder<'_>) -> StreamLimit {
    // Each stream and each waiting lock is charged at least as much as a call, so this counts too many, if any.
    let lasting = holder.holdings.of(Share::Connections) / CALL_BYTES;
    // Other connections are told about the same free memory.
    let bytes = (holder.ledger.free(Share::Calls) + holder.holdings.of(Share::Calls)) / 8;
    StreamLimit { lasting, brief: (bytes / CALL_BYTES).clamp(*BRIEF_CALLS.start(), *BRIEF_CALLS.end()) }
}

/// Refuses a new call that does not fit. Renewals and probes may use the headroom.
#[inline]
pub fn check_new(holder: &Holder<'_>, method: &Method) -> Result<(), Status> {
    let fits = if method.is_stream() {
        let ledger = &*holder.ledger;
        ledger.free(Share::Connections) >= CALL_BYTES
            || method.is_exempt() && ledger.fits_headroom(Share::Connections, CALL_BYTES)
    } else {
        holder.fits(Share::Calls, CALL_BYTES)
    };
    if fits {
        return Ok(());
    }
    Err(no_memory(holder, "this node has no memory for more open calls: use other nodes, or raise client-bytes"))
}

/// Refuses a call that would wait for its rate limit while memory is scarce. Waiting calls must leave half of it to
/// clients without a limit (C-143).
pub fn check_waiting(ledger: &Ledger) -> Result<(), Status> {
    if ledger.is_ample(Share::Calls, 0) && ledger.is_ample(Share::Unasked, 0) {
        return Ok(());
    }
    Err(exhausted("this client has a rate limit, and too many calls wait: make fewer calls at once"))
}

#[cold]
pub fn exhausted(limit: &str) -> Status {
    Status::new(Code::ResourceExhausted, format!("raftkv: too many requests, so this one was not executed; {limit}"))
}

#[cold]
fn no_memory(holder: &Holder<'_>, limit: &str) -> Status {
    holder.ledger.note_refusal();
    exhausted(limit)
}

fn fits_unasked(holder: &Holder<'_>, bytes: usize) -> bool {
    let held = holder.holdings.of(Share::Unasked) + bytes;
    let fits_share = held <= LIGHT_BYTES || bytes <= holder.ledger.free(Share::Unasked);
    held <= PREPAID_BYTES || fits_share && holder.ledger.overdraft() == 0 || bytes <= holder.ledger.unused()
}

impl Call {
    /// Makes the first charge of a new call.
    #[inline]
    pub fn charge_new(&mut self, holder: &mut Holder<'_>) {
        if self.method.is_some_and(Method::is_stream) {
            return self.count_in_detail(holder);
        }
        holder.count(Share::Calls, &mut self.charges.bytes[Share::Calls as usize], CALL_BYTES);
    }

    /// Refuses `bytes` more of the request if they are not reserved, and do not fit.
    #[inline]
    pub fn check_data(&self, holder: &Holder<'_>, bytes: usize) -> Result<(), Status> {
        if self.inbox.len() + bytes <= INCLUDED_BYTES || self.inbox.is_reserved() || fits_unasked(holder, bytes) {
            return Ok(());
        }
        Err(no_memory(
            holder,
            "unfinished calls hold too much memory: make fewer large calls at once, or raise client-bytes",
        ))
    }

    /// The memory of the buffers that the call passes on to the next one.
    #[inline]
    pub fn buffer_bytes(&self) -> usize {
        self.inbox.capacity() + self.reply.bytes.capacity()
    }

    /// Brings the charges up to date.
    #[inline]
    pub fn count(&mut self, holder: &mut Holder<'_>) {
        let is_small = self.inbox.len() + self.reply.bytes.len() <= INCLUDED_BYTES && !self.has_output();
        // The buffers may be those of an earlier, larger call.
        let has_large_buffers = self.buffer_bytes() > 2 * INCLUDED_BYTES;
        if self.charges.are_detailed || !is_small || has_large_buffers || !matches!(self.work.task, Task::New) {
            self.count_in_detail(holder);
        }
    }

    /// Counts a call that has halted. Fails it if it has grown by much that it could not ask for, and that does not
    /// fit.
    #[inline]
    pub fn check_kept(&mut self, holder: &mut Holder<'_>) -> Result<(), Status> {
        let before = self.charges.bytes;
        self.count(holder);
        if !self.charges.are_detailed {
            return Ok(());
        }
        let growth = |share: Share| self.charges.bytes[share as usize].saturating_sub(before[share as usize]);
        // Many light replies add up, so they count too once the whole account is overdrawn.
        let unasked_max = if holder.ledger.overdraft() > 0 { PREPAID_BYTES } else { LIGHT_BYTES };
        if growth(Share::Replies) > unasked_max && !holder.ledger.fits_headroom(Share::Replies, 0) {
            return Err(Status::REPLY_NOT_HELD);
        }
        let is_large_waiter = self.work.is_waiter() && growth(Share::Connections) > 2 * CALL_BYTES;
        if is_large_waiter && holder.ledger.free(Share::Connections) == 0 {
            return Err(no_memory(holder, "this node has no memory for more waiting calls: raise client-bytes"));
        }
        Ok(())
    }

    /// Releases the charges of a call that has ended.
    #[inline]
    pub fn release(&mut self, holder: &mut Holder<'_>) {
        holder.end_reservation(&mut self.reservation);
        if !std::mem::take(&mut self.charges.are_detailed) {
            return holder.count(Share::Calls, &mut self.charges.bytes[Share::Calls as usize], 0);
        }
        for (share, charged) in Share::ALL.into_iter().zip(&mut self.charges.bytes) {
            holder.count(share, charged, 0);
        }
    }

    pub fn charged(&self, share: Share) -> usize {
        self.charges.bytes[share as usize] + if share == Share::Replies { self.reservation.bytes() } else { 0 }
    }

    /// Whether the call waits for its client, which has fallen behind the minimum rate.
    pub fn is_slow(&mut self, now: Time) -> bool {
        let waits_for_node = self.is_ready || self.pass.waits() || self.work.is_renewing_many();
        let has_partial_message = self.method.is_some_and(Method::takes_stream) && self.inbox.len() > 0;
        let is_awaited = self.stalled_since.is_some() || has_partial_message && !waits_for_node;
        self.pace.is_slow(now, self.moved, if is_awaited { Pace::UNKNOWN } else { 0 })
    }

    fn count_in_detail(&mut self, holder: &mut Holder<'_>) {
        let is_lasting = self.method.is_some_and(Method::is_stream) || self.work.is_waiter();
        if is_lasting {
            // Other requests must not wait for a lock, or for the end of a stream.
            if self.inbox.is_ended {
                self.inbox.end_reservation();
            }
            self.inbox.shrink(INCLUDED_BYTES / 2);
            self.reply.shrink(INCLUDED_BYTES / 2);
        }
        let mut held = [0; Share::ALL.len()];
        let own_share = if is_lasting { Share::Connections } else { Share::Calls };
        held[own_share as usize] = CALL_BYTES + self.work.state_bytes();
        let request_share = match self.inbox.is_reserved() {
            true => Share::Requests,
            false if is_lasting && self.inbox.is_ended => Share::Connections,
            false => Share::Unasked,
        };
        held[request_share as usize] += self.inbox.held().saturating_sub(INCLUDED_BYTES / 2);
        let converted = self.conversion.as_ref().map_or(0, |conversion| conversion.held());
        let reply = self.reply.held() + self.work.reply_bytes() + converted;
        held[Share::Replies as usize] = reply.saturating_sub(INCLUDED_BYTES / 2 + self.reservation.bytes());
        for share in Share::ALL {
            holder.count(share, &mut self.charges.bytes[share as usize], held[share as usize]);
        }
        self.charges.are_detailed = true;
    }
}
