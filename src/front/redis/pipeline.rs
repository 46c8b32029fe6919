//! Handles pipelines while there is no leader (C-68). A pipeline waits for a leader at most once.
//!
//! Client libraries react to a LOADING error by resending the whole pipeline, which would repeat any executed writes. LOADING is therefore
//! sent only if the pipeline has a single command. RESP does not mark the end of a pipeline, so a pipeline is assumed to end when all received
//! commands are answered. A client that stalls in mid-pipeline breaks that assumption. So once a connection has pipelined a write, it never
//! gets LOADING again.

/// A summary of the commands that a connection has sent since it was last idle.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pipeline {
    /// The number of commands that are answered or in flight. A transaction counts as one command, when it completes.
    taken: u32,
    has_write: bool,
    /// A command timed out waiting for a leader, and no leader has been seen since.
    has_given_up: bool,
    /// This pipeline or an earlier pipeline contained a write and at least one other command.
    has_pipelined_write: bool,
}

impl Pipeline {
    pub(super) fn add(&mut self, commands: u32, is_write: bool) {
        self.taken = self.taken.saturating_add(commands);
        self.has_write |= is_write;
        self.has_pipelined_write |= self.has_write && self.taken > 1;
    }

    pub(super) fn end(&mut self) {
        *self = Pipeline { has_pipelined_write: self.has_pipelined_write, ..Pipeline::default() };
    }

    pub(super) fn give_up(&mut self) {
        self.has_given_up = true;
    }

    /// Whether an earlier part of this pipeline has already waited in vain for a leader. Later parts are then refused at once, because the
    /// client would time out and resend the pipeline if each part waited again.
    pub(super) fn has_given_up(&mut self, knows_leader: impl FnOnce() -> bool) -> bool {
        self.has_given_up = self.has_given_up && !knows_leader();
        self.has_given_up
    }

    /// Whether the current command is alone in its pipeline. `has_more` is true if more input follows the command.
    pub(super) fn is_next_alone(self, has_more: bool) -> bool {
        self.is_alone(0, has_more)
    }

    /// Whether the write in flight is alone in its pipeline.
    pub(super) fn is_taken_alone(self, has_more: bool) -> bool {
        self.is_alone(1, has_more)
    }

    fn is_alone(self, own: u32, has_more: bool) -> bool {
        self.taken == own && !has_more && !self.has_pipelined_write
    }
}
