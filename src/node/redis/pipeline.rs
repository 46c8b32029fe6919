//! Whether a command is alone in its pipeline: only such a one may be told LOADING (C-68).
//!
//! Libraries answer LOADING by sending the whole pipeline again, also the writes that were executed before or behind the refused one.
//! RESP does not mark the end of a pipeline. It is taken to end when all that the client has sent is answered.

/// The commands since the connection was last idle.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pipeline {
    /// Those that are answered or under way. A transaction counts once, at its end.
    taken: u32,
}

impl Pipeline {
    pub(super) fn add(&mut self, commands: u32) {
        self.taken = self.taken.saturating_add(commands);
    }

    /// Whether the command that is being looked at is alone. `has_more`: the client has sent something behind it.
    pub(super) fn is_next_alone(self, has_more: bool) -> bool {
        sabotage!(PipelineIsLoading, self.taken == 0 && !has_more, true)
    }

    /// Whether a write that is under way is alone.
    pub(super) fn is_taken_alone(self, has_more: bool) -> bool {
        sabotage!(PipelineIsLoading, self.taken == 1 && !has_more, true)
    }
}
