//! Decides when the chores of a batch are due (C-270).
//!
//! A *chore* derives something from state that most batches leave as it is: it measures the store, makes the memory
//! plan, reviews the capacity for writes, the size of the history or the need for a snapshot, or publishes the figures
//! of the store. A write that arrives alone takes four batches at the leader, and only the one that applies it changes
//! the store.
//!
//! A chore is skipped only if it would repeat its last result. Every input therefore makes the chores due, except the
//! few that [`is_routine`] lists, and so does every step of a batch that changes the store. A plan also has an end,
//! which limits the harm of a change that nobody has reported. That end is no timer, so it wakes no idle node.
//!
//! One memory plan for several writes would save more. But its limits would lag behind the store, and the simulator
//! could no longer check that it equals a new plan.

use base::time::Time;
use protocol::message::Message;

use super::{Input, Request};

#[derive(Debug)]
pub struct Chores {
    /// The first batch from this time on makes a new plan.
    plan_due: Time,
    /// This batch, or an input before it, has changed something or made a plan.
    has_changes: bool,
}

impl Chores {
    pub fn all_due() -> Chores {
        Chores { plan_due: Time(0), has_changes: true }
    }

    /// Notes that something has changed on which a chore may depend.
    #[inline]
    pub fn note_change(&mut self) {
        *self = Chores::all_due();
    }

    #[inline]
    pub fn is_plan_due(&self, now: Time) -> bool {
        now >= self.plan_due
    }

    /// Notes a new plan, which holds until `end` unless something changes.
    pub fn planned(&mut self, now: Time, end: Time) {
        let plan_due = if end > now { end } else { Time(0) };
        *self = Chores { plan_due, has_changes: true };
    }

    /// The latest time at which a batch may use the present plan again, if any may.
    pub fn last_use_of_plan(&self) -> Option<Time> {
        self.plan_due.0.checked_sub(1).map(Time)
    }

    #[inline]
    pub fn has_changes(&self) -> bool {
        self.has_changes
    }

    /// Ends a batch. Returns whether its figures must be published.
    #[inline]
    pub fn take_changes(&mut self) -> bool {
        std::mem::take(&mut self.has_changes)
    }
}

/// Whether the input only moves requests or entries on their way. It may also change the role in Raft, but each batch
/// looks for that itself.
#[inline]
pub fn is_routine(input: &Input) -> bool {
    match input {
        Input::Tick | Input::Persisted { .. } => true,
        Input::Request(request) => {
            matches!(request, Request::Propose { .. } | Request::Relay { .. } | Request::Read { .. })
        }
        Input::Peer(envelope) => matches!(
            envelope.message,
            Message::AppendEntries(_)
                | Message::AppendReply(_)
                | Message::Forward { .. }
                | Message::ForwardReply { .. }
                | Message::ReadIndex { .. }
                | Message::ReadIndexReply { .. }
        ),
        _ => false,
    }
}
