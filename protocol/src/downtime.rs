//! The time of outages, which the TTLs of keys count in a cluster with a Redis port.
//!
//! The deadline of such a key is in *key time*, which is log time plus the cluster's *downtime*. The downtime begins at
//! 0, and only [`Command::CountDowntime`](crate::command::Command::CountDowntime) raises it.

use crate::LogTime;
use crate::error::DecodeError;
use crate::frame::{self, Frame, Out};
use crate::kind::Kind;
use crate::transaction::Expiry;

/// The feature level that a downtime needs.
pub const DOWNTIME_LEVEL: u32 = 11;
/// The feature level from which [`Ttl::For`](crate::transaction::Ttl::For) sets a deadline in log time, which no wall
/// clock can bring forward. Below it, all deadlines are in key time.
pub const TTL_RULES_LEVEL: u32 = 12;
/// Stands for the logged offset of a cluster that has not logged the time yet.
pub const NO_OFFSET: i64 = i64::MIN;

const PAYLOAD_BYTES: usize = 24;
const IS_REQUEST: u64 = 1;
const HAS_ESTIMATE: u64 = 2;

/// A message of a node that knows of a Redis port in its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockReport {
    /// The receiver should answer with its own report.
    pub is_request: bool,
    /// The sender's estimate, if it has one.
    pub estimate: Option<Estimate>,
}

/// The key time that it would be now without an outage, by one node's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Estimate {
    /// The key time of the last entry with the time that the node has seen, plus the time since then.
    pub key_time: LogTime,
    /// The Unix time minus the log time of that entry, in milliseconds. The estimate is void once another is logged.
    pub logged_offset: i64,
}

/// One moment on the two clocks in which keys have their deadlines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyClock {
    /// The log time.
    pub log_time: LogTime,
    /// How far the key time is ahead of it.
    pub downtime_ms: u64,
}

impl KeyClock {
    /// Returns the key time.
    #[inline]
    pub fn key_time(self) -> LogTime {
        LogTime(self.log_time.0.saturating_add(self.downtime_ms))
    }

    /// Returns the key time at which a key expires if no further outage is counted, or `None` if it has no deadline.
    #[inline]
    pub fn deadline(self, ends: Expiry) -> Option<LogTime> {
        match ends {
            Expiry::At(key_time) => Some(key_time),
            Expiry::AtLogTime(log_time) => Some(KeyClock { log_time, ..self }.key_time()),
            _ => None,
        }
    }

    /// Returns the milliseconds until a key's deadline, if it has one.
    #[inline]
    pub fn left_ms(self, ends: Expiry) -> Option<u64> {
        self.deadline(ends).map(|deadline| deadline.0.saturating_sub(self.key_time().0))
    }

    /// Returns whether a key has a deadline that has passed.
    #[inline]
    pub fn has_passed(self, ends: Expiry) -> bool {
        self.left_ms(ends) == Some(0)
    }
}

impl ClockReport {
    /// Appends the whole frame.
    pub fn encode(&self, out: &mut impl Out) {
        let is_request = if self.is_request { IS_REQUEST } else { 0 };
        let has_estimate = if self.estimate.is_some() { HAS_ESTIMATE } else { 0 };
        frame::write(Kind::ClockReport, PAYLOAD_BYTES, out, |out| {
            out.put_u64_le(is_request | has_estimate);
            out.put_u64_le(self.estimate.map_or(0, |estimate| estimate.key_time.0));
            out.put_i64_le(self.estimate.map_or(0, |estimate| estimate.logged_offset));
        });
    }

    /// Decodes the frame. Unknown flags are ignored.
    pub fn decode(frame: &Frame<'_>) -> Result<Self, DecodeError> {
        let mut fields = frame.fields_of(Kind::ClockReport)?;
        let flags = fields.u64("flags")?;
        let key_time = LogTime(fields.u64("key time")?);
        let estimate = Estimate { key_time, logged_offset: fields.u64("logged offset")?.cast_signed() };
        fields.end()?;
        Ok(Self { is_request: flags & IS_REQUEST != 0, estimate: (flags & HAS_ESTIMATE != 0).then_some(estimate) })
    }
}
