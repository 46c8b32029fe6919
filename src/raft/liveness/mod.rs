//! Timers, windows and measurements that keep a cluster going on slow or full disks and on narrow links. They decide
//! only when a message is sent or an election begins, so safety depends on none of them.

pub(crate) mod backoff;
mod contact;
pub(crate) mod lag;
pub(crate) mod pacing;
pub(crate) mod space;
pub(crate) mod syncs;

use base::time::Time;
use protocol::Round;

/// A round whose echo will measure a round trip.
#[derive(Clone, Copy, Debug)]
struct TimedRound {
    round: Round,
    sent_at: Time,
}
