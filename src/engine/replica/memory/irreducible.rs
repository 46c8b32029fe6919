//! The unused space that defragmenting has failed to reclaim, such as the ends of spans that no block fits into (C-96).
//! Only this part of the unused space lowers the limit of the keys. It begins at two spans, and doubles with each
//! further failure. All unused space counts at once if no span is sparse, or if the moves lack free memory.

use crate::pool::SPAN_BYTES;

#[derive(Debug, Default)]
pub(super) struct Irreducible {
    bytes: u64,
    cause: Cause,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Cause {
    /// Moving blocks has freed nothing.
    #[default]
    Layout,
    /// The moves lacked free space. That is usual while a follower catches up, and must not refuse its leader's writes.
    CatchingUp,
    /// The moves lack free space although the node has caught up. Further growth would end it.
    NoSpace,
}

impl Irreducible {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The bytes by which the limit of the keys is lowered.
    pub(super) fn lost(&self) -> u64 {
        match self.cause {
            Cause::CatchingUp => 0,
            Cause::Layout | Cause::NoSpace => self.bytes,
        }
    }

    /// Takes the state of this batch. A failure for lack of free space is forgotten once there is some.
    pub(super) fn update(&mut self, unused: u64, can_move: bool, has_caught_up: bool) {
        self.bytes = self.bytes.min(unused);
        match self.cause {
            Cause::CatchingUp | Cause::NoSpace if can_move => *self = Irreducible::default(),
            Cause::CatchingUp if has_caught_up => self.cause = Cause::NoSpace,
            _ => {}
        }
    }

    /// Notes that no span is sparse.
    pub(super) fn give_up(&mut self, unused: u64) {
        self.bytes = unused;
    }

    /// Notes an urgent cycle that neither views nor entries have hindered. A cycle tries only some of the spans, so the
    /// space that is given up doubles with each failure, which also ends the waiting. Without free space, a further
    /// attempt would only map more.
    pub(super) fn note_attempt(&mut self, is_futile: bool, can_move: bool, unused: u64) {
        let given_up = match (is_futile, can_move) {
            (false, _) => self.bytes / 2,
            (true, true) => (2 * self.bytes).max(2 * SPAN_BYTES as u64),
            (true, false) => unused,
        };
        self.bytes = given_up.min(unused);
        if is_futile && !can_move && self.cause == Cause::Layout {
            self.cause = Cause::CatchingUp;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_failures_give_much_space_up_c96() {
        let mut irreducible = Irreducible::default();
        let given_up = [true, false, true, true, true, true, true, true].map(|is_futile| {
            irreducible.note_attempt(is_futile, true, 100 << 20);
            irreducible.lost() >> 20
        });
        assert_eq!(given_up, [4, 2, 4, 8, 16, 32, 64, 100]);
    }

    #[test]
    fn a_failure_for_lack_of_space_counts_from_catching_up_until_there_is_space_c96() {
        let mut irreducible = Irreducible::default();
        irreducible.note_attempt(true, false, 100);
        let batches = [(false, false), (false, true), (false, false), (true, true)];
        let lost = batches.map(|(can_move, has_caught_up)| {
            irreducible.update(90, can_move, has_caught_up);
            irreducible.lost()
        });
        assert_eq!(lost, [0, 90, 90, 0]);
    }
}
