//! Ends the clients that keep memory which others need (C-181).
//!
//! While a share is short, its largest holders are ended for which the node waits, and which are slow. A holder is a
//! connection, or one call of a connection that is otherwise healthy. A client that waits for the node is not ended,
//! unless charges that could not be refused have overdrawn the whole account, or the state takes back a loan.

use std::cmp::Reverse;

use base::account::{LIGHT_BYTES, PREPAID_BYTES, Share, WATCH_BYTES};
use base::metrics::Counter;
use base::time::{Span, Time};
use engine::replica::ConnectionId;

use super::life::Life;
use super::{Client, Connections};
use crate::http::StreamId;
use crate::pace::Pace;
use crate::protocols::State;
use crate::{Host, limits};

/// The shares of which a slow client can hold more than a healthy one.
const CONTESTED: [Share; 4] = [Share::Calls, Share::Requests, Share::Replies, Share::Unasked];
/// Closing a connection that holds no more than this would not relieve an overdrawn account.
const TRIFLING_BYTES: usize = 4 * PREPAID_BYTES;

const TOO_SLOW: &str = "the client is too slow, and holds memory that other clients need (client-bytes)";
const OVERDRAWN: &str = "the node has no memory for all that its clients have sent or asked for (client-bytes)";
const TOO_MANY: &str = "the node has less free memory than before, and too many connections for it (client-bytes)";

#[derive(Debug, Default)]
pub(super) struct Inspections {
    last: Time,
    /// The last inspection has ended a holder.
    has_evicted: bool,
    /// A finished connection stays open until its client has received the last reply.
    pub(super) is_lingering: bool,
}

/// A connection's progress, by which an inspection finds slow clients.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// The bytes that were read from the connection.
    pub(super) received: u64,
    /// The node would take more input if the client sent it.
    pub(super) awaits_input: bool,
    /// Output was sent since the last inspection.
    pub(super) has_sent: bool,
    pace: Pace,
}

/// A connection or a call, with its bytes of each of the [`CONTESTED`] shares.
struct SlowHolder {
    id: ConnectionId,
    stream: Option<StreamId>,
    bytes: [usize; 4],
}

impl Connections {
    /// Returns the reason for which a connection or a call was ended, if one was since the last call.
    #[inline]
    pub fn take_eviction(&mut self) -> Option<&'static str> {
        self.eviction.take()
    }

    /// The time of the next inspection before the next sweep, which makes one too.
    #[inline]
    pub(super) fn next_inspection(&self) -> Time {
        let ledger = &self.service.ledger;
        let inspections = &self.inspections;
        let interval = if inspections.has_evicted || ledger.overdraft() > 0 || ledger.owes_surplus() {
            limits::URGENT_INSPECTION_MS
        } else if inspections.is_lingering || CONTESTED.into_iter().any(|share| ledger.is_short(share)) {
            limits::INSPECTION_MS
        } else {
            return Time::NEVER;
        };
        inspections.last + Span::millis(interval)
    }

    /// Brings the charges of all connections up to date, and ends holders if memory is short.
    #[cold]
    pub(super) fn inspect(&mut self, host: &mut dyn Host) {
        self.inspections = Inspections { last: self.service.now(), ..Inspections::default() };
        self.measure_all(host);
        self.release_idle_memory(host);
        let mut slow = self.slow_holders();
        for (number, share) in CONTESTED.into_iter().enumerate() {
            slow.sort_by_key(|holder| Reverse(holder.bytes[number]));
            // A call releases its memory only when it runs again, so the ledger cannot be asked after each one.
            let mut lacking = self.wanted_bytes(share);
            while lacking > 0 && slow.first().is_some_and(|holder| holder.bytes[number] > 0) {
                let holder = slow.remove(0);
                lacking = lacking.saturating_sub(holder.bytes[number]);
                self.evict(holder.id, holder.stream, TOO_SLOW, host);
            }
        }
        if self.service.ledger.owes_surplus() {
            self.close_surplus_connections(host);
        }
        if self.is_overdrawn() {
            self.relieve_overdraft(&slow, host);
        }
        self.clients.release_memory();
    }

    /// Closes the connections for which a lowered limit or a grown store has left no memory. The long idle ones go
    /// first, then those with many watches, and then the newest, because the older ones fitted without a loan.
    fn close_surplus_connections(&mut self, host: &mut dyn Host) {
        let Connections { service, clients, .. } = self;
        let rank = |client: &mut Client| {
            let connection = &client.connection;
            let watches = service.watches_of(connection);
            let is_waiting = connection.in_flight() > 0;
            let is_silent = service.now().since(connection.received) >= Span::millis(limits::CLIENT_SILENCE_MS);
            let is_in_use = is_waiting || watches > 0 || !is_silent;
            let bytes = connection.holdings.of(Share::Connections) + watches * WATCH_BYTES;
            ((is_in_use, Reverse(bytes / LIGHT_BYTES), is_waiting, Reverse(connection.number)), connection.id)
        };
        let mut connections: Vec<_> = clients.iter_mut().map(rank).collect();
        connections.sort_by_key(|(rank, _)| *rank);
        for (_, id) in connections {
            self.service.ledger.exchange();
            if !self.service.ledger.owes_surplus() {
                break;
            }
            self.evict(id, None, TOO_MANY, host);
        }
    }

    /// Whether the account stays overdrawn when all threads have closed their surplus connections.
    fn is_overdrawn(&self) -> bool {
        self.service.ledger.overdraft() > self.service.ledger.surplus()
    }

    /// The bytes of the share for lack of which other clients wait or are refused.
    fn wanted_bytes(&self, share: Share) -> usize {
        let ledger = &self.service.ledger;
        let is_wanted = match share {
            Share::Requests | Share::Replies => ledger.is_contended(share),
            Share::Unasked => ledger.unused() == 0,
            Share::Connections | Share::Calls => true,
        };
        let is_loan_wanted = ledger.is_short(Share::Connections) || ledger.is_short(Share::Calls);
        let for_own = if is_wanted { ledger.lacking(share) } else { 0 };
        let for_others = if is_loan_wanted && ledger.is_borrowing(share) { LIGHT_BYTES } else { 0 };
        for_own.max(for_others)
    }

    /// Frees the buffers that are kept only to save time, and closes the connections that have lingered.
    fn release_idle_memory(&mut self, host: &mut dyn Host) {
        let is_scarce = |share| !self.service.ledger.is_ample(share, 0);
        let lacks_replies = is_scarce(Share::Replies);
        if CONTESTED.into_iter().any(is_scarce) {
            self.buffers.trim();
            self.release_buffers();
        }
        let mut finished = Vec::new();
        for client in self.clients.iter_mut() {
            let is_quiet = !std::mem::take(&mut client.activity.has_sent);
            if is_quiet || lacks_replies || client.output.has_burst_capacity() {
                client.output.release();
                client.count_output(&mut self.service);
            }
            finished.extend(client.is_finished().then(|| client.id()));
        }
        for id in finished {
            self.close_if_finished(id, host);
        }
    }

    fn slow_holders(&mut self) -> Vec<SlowHolder> {
        let now = self.service.now();
        let mut slow = Vec::new();
        for client in self.clients.iter_mut() {
            let id = client.id();
            let bytes = CONTESTED.map(|share| client.connection.holdings.of(share));
            if client.is_slow(now) {
                slow.push(SlowHolder { id, stream: None, bytes });
            } else if client.activity.awaits_input && bytes != [0; 4] {
                // Otherwise the client's data or window updates may be waiting for this node to read them.
                client.state.slow_calls(now, |stream, held| {
                    slow.push(SlowHolder { id, stream: Some(stream), bytes: CONTESTED.map(held) });
                });
            }
        }
        slow
    }

    /// Closes connections until the account is covered: the slow ones first, and those whose request is under way last.
    /// Within each group, the largest goes first.
    fn relieve_overdraft(&mut self, slow: &[SlowHolder], host: &mut dyn Host) {
        let mut slow: Vec<u32> = slow.iter().filter(|one| one.stream.is_none()).map(|one| one.id.slot).collect();
        slow.sort();
        let rank = |client: &mut Client| {
            let bytes: usize = CONTESTED.into_iter().map(|share| client.connection.holdings.of(share)).sum();
            let is_idle = client.connection.in_flight() == 0 && client.connection.holdings.of(Share::Requests) == 0;
            ((slow.binary_search(&client.id().slot).is_ok(), is_idle), bytes, client.id())
        };
        let mut holders: Vec<_> =
            self.clients.iter_mut().map(rank).filter(|(_, bytes, _)| *bytes > TRIFLING_BYTES).collect();
        holders.sort_by_key(|(group, bytes, _)| Reverse((*group, *bytes)));
        for (_, _, id) in holders {
            self.service.ledger.exchange();
            if !self.is_overdrawn() {
                break;
            }
            self.evict(id, None, OVERDRAWN, host);
        }
    }

    fn evict(&mut self, id: ConnectionId, stream: Option<StreamId>, why: &'static str, host: &mut dyn Host) {
        let Some(client) = self.clients.get_mut(id) else { return };
        self.inspections.has_evicted = true;
        self.eviction = Some(why);
        self.service.ledger.note_refusal();
        self.recorder.count(Counter::ClientsEvicted);
        log::debug!("ending connection {} or a call of it: {why}", client.connection.number);
        match stream {
            Some(stream) => {
                client.state.evict(stream);
                client.note_readable(&mut self.readable);
            }
            None => {
                let has_request = client.holds_input() && client.life == Life::Open;
                match &client.state {
                    State::Native(native) => native.fail_connection(why, client.output.out()),
                    State::Redis(redis) => redis.fail_next_command(why, has_request, client.output.out()),
                    State::Etcd(_) | State::EtcdOrNative => {}
                }
                self.dismiss(id, why, host);
            }
        }
    }
}

impl Client {
    fn is_slow(&mut self, now: Time) -> bool {
        let is_incomplete = self.activity.awaits_input && (self.holds_input() || self.state.is_incomplete());
        let awaited = if is_incomplete { Pace::UNKNOWN } else { self.output.pending() as u64 };
        self.activity.pace.is_slow(now, self.activity.received + self.output.delivered(), awaited)
    }
}
