//! Paces the entries for one follower by what its link has delivered (C-12).
//!
//! Rounds, votes and read indexes share a connection with the entries, and wait after all that were sent before them.
//! So the entries that the follower has not *received* are bounded by an allowance, which is a short time's worth of
//! the link. The echo of a later round proves receipt without a sync, so a slow disk does not look like a narrow link.
//! A message may always be sent if all earlier ones have arrived.

use std::collections::VecDeque;

use base::time::{Span, Time};
use protocol::{Index, Round};

use super::TimedRound;
use crate::limits::PEER_BACKLOG_BYTES;

/// The allowance rises to at most this multiple of the bytes that were measured. A shaped link lets a short burst pass
/// at full speed, so a few bytes prove little.
const GROWTH_MAX: usize = 4;

#[derive(Clone, Debug)]
pub(crate) struct Pacing {
    /// The messages with entries that are not known to have arrived, oldest first.
    unreceived: VecDeque<Sent>,
    unreceived_bytes: usize,
    /// No entries are sent while this many bytes are unreceived.
    allowance: usize,
    /// The round trip of the link without a backlog, once it has been measured.
    round_trip: Option<Span>,
    /// Bulk data has left no chance to measure the round trip, so entries wait until a round is timed.
    is_draining: bool,
    timed_round: Option<TimedRound>,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    last: Index,
    round: Round,
    bytes: usize,
    at: Time,
    /// The unreceived bytes up to the end of this message when it was sent.
    backlog_bytes: usize,
    /// When the first of those bytes were sent.
    backlog_since: Time,
}

impl Pacing {
    pub(crate) fn new() -> Pacing {
        Pacing {
            unreceived: VecDeque::new(),
            unreceived_bytes: 0,
            allowance: PEER_BACKLOG_BYTES,
            round_trip: None,
            is_draining: false,
            timed_round: None,
        }
    }

    /// Forgets the messages in flight, which may have been lost.
    pub(crate) fn restart(&mut self) {
        *self = Pacing { round_trip: self.round_trip, ..Pacing::new() };
    }

    /// Whether further entries have to wait.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.unreceived_bytes >= self.allowance || self.is_draining
    }

    pub(crate) fn round_trip(&self) -> Option<Span> {
        self.round_trip
    }

    /// Records that a heartbeat round has been sent.
    pub(crate) fn time_round(&mut self, now: Time, round: Round) {
        if self.unreceived_bytes < PEER_BACKLOG_BYTES {
            self.timed_round.get_or_insert(TimedRound { round, sent_at: now });
            self.is_draining = false;
        }
    }

    /// Records a message of `round` with entries up to `last`.
    pub(crate) fn sent(&mut self, now: Time, round: Round, last: Index, bytes: usize) {
        self.unreceived_bytes += bytes;
        let backlog_bytes = self.unreceived_bytes;
        let backlog_since = self.unreceived.front().map_or(now, |oldest| oldest.at);
        self.unreceived.push_back(Sent { last, round, bytes, at: now, backlog_bytes, backlog_since });
    }

    /// Records a reply of the follower.
    pub(crate) fn answered(&mut self, now: Time, echoed: Round, matched: Index, heartbeat: Span) {
        if let Some(timed) = self.timed_round
            && timed.round <= echoed
        {
            self.timed_round = None;
            // One pause of the follower must not pass for distance.
            let sample = now.since(timed.sent_at);
            self.round_trip = Some(self.round_trip.map_or(sample, |known| sample.min(known.times(2) + heartbeat)));
        }
        let mut newest_received = None;
        while let Some(sent) = self.unreceived.front()
            && (sent.round < echoed || sent.last <= matched)
        {
            self.unreceived_bytes -= sent.bytes;
            newest_received = self.unreceived.pop_front();
        }
        if let Some(sent) = newest_received {
            let is_unmeasured = self.round_trip.is_none() && self.timed_round.is_none();
            if is_unmeasured && sent.backlog_bytes >= PEER_BACKLOG_BYTES {
                self.is_draining = true;
            }
            // On a link with spare capacity, a measurement spans two receipts, and each takes up to a heartbeat
            // interval and a round trip. The rest lets the allowance grow until even a long link is busy.
            let target = heartbeat.times(4) + self.round_trip.unwrap_or(Span::ZERO).times(8);
            self.adapt(sent.backlog_bytes, now.since(sent.backlog_since), target);
        }
    }

    /// Sets the allowance to what the link delivers in `target`, given that it has delivered `bytes` in `elapsed`.
    fn adapt(&mut self, bytes: usize, elapsed: Span, target: Span) {
        let proven_max = bytes.saturating_mul(GROWTH_MAX);
        // A timely delivery may have left the link idle, so it is no reason to lower the allowance.
        let lowest = if elapsed <= target { self.allowance } else { PEER_BACKLOG_BYTES };
        self.allowance = lowest;
        if proven_max > lowest {
            let in_target = bytes as u128 * u128::from(target.0) / u128::from(elapsed.0.max(1));
            self.allowance = usize::try_from(in_target).unwrap_or(usize::MAX).clamp(lowest, proven_max);
        }
    }
}

#[cfg(test)]
mod tests {
    use base::limits::PEER_APPEND_BYTES_MAX as MESSAGE;

    use super::*;
    use crate::limits::PEER_INFLIGHT_BYTES_MAX as WINDOW;

    /// Sends full messages for 20 s over a link of `rate` bytes per millisecond. Returns the bytes that were delivered,
    /// and the longest wait of a heartbeat.
    fn saturate(rate: usize, round_trip_ms: usize, sync_ms: usize, is_paced: bool) -> (usize, usize) {
        let mut pacing = Pacing::new();
        // When the replies to the rounds and to the entries arrive. The position in each list is the number.
        let mut echoes = Vec::new();
        let mut acknowledgements = Vec::new();
        let mut queued = 0;
        let mut delivered = 0;
        let mut longest_wait_ms = 0;
        for ms in 0..20_000 {
            let now = Time(0) + Span::millis(ms as u64);
            let echoed = echoes.partition_point(|due| *due <= ms);
            let matched = acknowledgements.partition_point(|due| *due <= ms);
            pacing.answered(now, Round(echoed as u64), Index(matched as u64), Span::millis(100));
            if ms % 100 == 0 {
                echoes.push(ms + queued / rate + round_trip_ms);
                longest_wait_ms = longest_wait_ms.max(queued / rate);
                // The first round travels with a large probe.
                if ms > 0 {
                    pacing.time_round(now, Round(echoes.len() as u64));
                }
            }
            while !(is_paced && pacing.is_backlogged()) && acknowledgements.len() - matched < WINDOW / MESSAGE {
                queued += MESSAGE;
                acknowledgements.push(ms + queued / rate + round_trip_ms + sync_ms);
                pacing.sent(now, Round(echoes.len() as u64), Index(acknowledgements.len() as u64), MESSAGE);
            }
            delivered += queued.min(rate);
            queued = queued.saturating_sub(rate);
        }
        (delivered, longest_wait_ms)
    }

    #[test]
    fn a_heartbeat_waits_for_one_message_on_a_narrow_link_c12() {
        for sync_ms in [5, 1_300] {
            let (_, longest_wait_ms) = saturate(625, 10, sync_ms, true);
            assert!(longest_wait_ms <= MESSAGE / 625, "{longest_wait_ms} ms");
        }
    }

    #[test]
    fn pacing_costs_little_throughput_whatever_the_link_and_the_disk_c12() {
        let cases = [(625, 10, 5), (2_500, 100, 5), (12_500, 1, 1_300), (12_500, 300, 5), (125_000, 100, 5)];
        for case @ (rate, round_trip_ms, sync_ms) in cases {
            let (paced, _) = saturate(rate, round_trip_ms, sync_ms, true);
            let (unpaced, _) = saturate(rate, round_trip_ms, sync_ms, false);
            assert!(100 * paced >= 95 * unpaced, "{case:?}: {paced} of {unpaced} bytes");
        }
    }
}
