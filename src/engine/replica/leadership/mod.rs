//! The choice of a leader. Raft elects any voter whose log is new enough, and knows nothing of this part, so safety
//! depends on none of it. A leader reads Raft's view of its peers, and hands its role over or steps down:
//!
//! | module | subject |
//! |---|---|
//! | `succession` | Ranks the voters. Every hand-over without a named target goes to the fittest. |
//! | `yielding` | Hands over to a voter that has outranked the leader for long enough. |
//! | `slow_leader` | Leaves the role if the leader's own disk holds up writes that the others could commit. |
//! | `transfer` | Runs one hand-over, and reports its result. A stop and an operator's request never wait. |

mod slow_leader;
mod succession;
mod transfer;
mod yielding;

use base::time::Time;
use protocol::NodeId;

use self::slow_leader::SlowLeader;
use self::succession::Succession;
use self::transfer::Transfer;
use self::yielding::Yielding;
use super::Settings;
use super::appender::Appender;

/// A leader steps down if others have had more capacity for this many election timeouts. The delay avoids a needless
/// election when all nodes regain capacity, and the leader notices last.
const LESS_CAPACITY_TIMEOUTS: u64 = 2;

/// The hand-over in progress, and this node's memory of earlier ones.
#[derive(Debug, Default)]
pub struct Leadership {
    transfer: Option<Transfer>,
    yielding: Yielding,
    slow_leader: SlowLeader,
}

impl Leadership {
    /// Leader: gives up the role if a majority of the voters has more capacity (C-41e), or has faster disks (C-13).
    /// Call this after Raft's own timers. It needs no deadline, because each heartbeat leads here.
    pub fn tick(&mut self, now: Time, appender: &mut Appender<'_>, settings: &Settings) {
        let Some(term_start) = appender.raft.leads_from() else { return };
        let timeout = settings.tuning.election_timeout_min;
        let has_less_capacity = appender.states.time_with_less_capacity(now) >= timeout.times(LESS_CAPACITY_TIMEOUTS);
        if has_less_capacity && appender.raft.commit_index() >= term_start {
            base::mark!("replica: stepped down because others have more capacity");
            return appender.raft.step_down(now);
        }
        self.slow_leader.leave_if_outpaced(now, appender, settings);
    }
}

/// Leader: the voters to which it may hand over by itself, best first.
pub fn successors(now: Time, appender: &Appender<'_>, settings: &Settings) -> Vec<NodeId> {
    Succession::new(now, appender, settings).successors()
}
