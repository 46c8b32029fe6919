//! A pipeline without a leader (C-68): it waits once, and only a command that is alone in it may be told LOADING.
//!
//! Libraries answer LOADING by sending the whole pipeline again, also the writes that were executed before or behind the refused one.
//! RESP does not mark the end of a pipeline. It is taken to end when all that the client has sent is answered. A client that stalls
//! within a pipeline looks the same, so no command counts as alone once its connection has pipelined a write.

/// What a connection has sent since it was last idle.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pipeline {
    /// Commands that are answered or under way. A transaction counts once, at its end.
    taken: u32,
    has_write: bool,
    /// One of them has waited for a leader in vain, and none was seen since.
    has_given_up: bool,
    /// This pipeline or an earlier one had a write and another command.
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

    /// Whether the next command is refused without a wait. A wait for each read buffer would outlast the client's timeout, after which
    /// it sends the pipeline again.
    pub(super) fn has_given_up(&mut self, knows_leader: impl FnOnce() -> bool) -> bool {
        self.has_given_up = self.has_given_up && !knows_leader();
        self.has_given_up
    }

    /// Whether the command that is being looked at is alone. `has_more`: the client has sent something behind it.
    pub(super) fn is_next_alone(self, has_more: bool) -> bool {
        self.is_alone(0, has_more)
    }

    /// Whether a write that is under way is alone.
    pub(super) fn is_taken_alone(self, has_more: bool) -> bool {
        self.is_alone(1, has_more)
    }

    fn is_alone(self, own: u32, has_more: bool) -> bool {
        engine::sabotage!(PipelineIsLoading, self.taken == own && !has_more && !self.has_pipelined_write, true)
    }
}
