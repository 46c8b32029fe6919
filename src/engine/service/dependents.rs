//! Counts the uses of stored data by the writes that one io thread has in flight (C-26).
//!
//! An access is *dependent* if its cost follows from the stored data: it copies or returns a value, or visits a range.
//! The store shows only a lower bound for that cost. An earlier write may be about to enlarge the data, and this node
//! cannot know of it if it is on its way from another node.
//!
//! That earlier write has taken its size from a window, so a few uses of its data cost no more than a few windows. Only
//! *repeated* uses multiply the cost. They are recognised here by their keys, whatever the store holds.

use protocol::accesses::{Access, AccessKind};
use protocol::command::Command;
use protocol::Entry;

/// Further uses of one key are repeated ones.
pub(super) const USES_MAX: u16 = 4;
/// Keys that share a counter only wait sooner. That matters only with thousands of such writes in flight.
const COUNTERS: usize = 8 * 1024;

/// The number of uses, by a hash of the key. A range counts under its start.
#[derive(Debug)]
pub(super) struct Dependents {
    uses: Box<[u16]>,
}

impl Dependents {
    pub(super) fn new() -> Dependents {
        Dependents { uses: vec![0; COUNTERS].into() }
    }

    pub(super) fn add(&mut self, command: &Command<'_>) {
        self.count(command, u16::wrapping_add);
    }

    /// Undoes [`Dependents::add`] exactly, also after a counter has overflowed.
    pub(super) fn remove(&mut self, command: &Command<'_>) {
        self.count(command, u16::wrapping_sub);
    }

    pub(super) fn is_repeated(&self, key: &[u8]) -> bool {
        self.uses[counter_of(key)] > USES_MAX
    }

    fn count(&mut self, command: &Command<'_>, change: fn(u16, u16) -> u16) {
        let mut count = |key: &[u8], uses: u16| {
            let counter = &mut self.uses[counter_of(key)];
            *counter = change(*counter, uses);
        };
        let mut is_new_name = false;
        for access in command.accesses() {
            // A renamed value must not get new uses with each name, or a chain of renames would never be repeated.
            if is_new_name {
                count(access.key, USES_MAX);
            }
            if is_dependent(command, &access) {
                count(access.key, 1);
            }
            is_new_name = access.kind == AccessKind::Copy && access.value.is_empty();
        }
    }
}

/// Whether the cost of the access follows from the stored data. The reads of programs are too common to be counted by
/// key, so the window counts whole programs instead.
#[inline]
pub(super) fn is_dependent(command: &Command<'_>, access: &Access<'_>) -> bool {
    match access.kind {
        AccessKind::Copy | AccessKind::SetTtl => true,
        AccessKind::Read => matches!(command, Command::Transaction(_)),
        _ => access.to.is_some(),
    }
}

fn counter_of(key: &[u8]) -> usize {
    // A CRC is linear, so its low bits alone can put numbered keys into few counters.
    (Entry::checksum(key).wrapping_mul(0x9e37_79b1) >> (u32::BITS - COUNTERS.ilog2())) as usize
}

#[cfg(test)]
mod tests {
    use protocol::program::{Instruction, Op, ProgramBuilder, Property, When};

    use super::*;

    /// Counts a hundred programs of one instruction. Returns how many were repeated uses.
    fn repeats<'a>(instruction: impl Fn(usize) -> (&'a [u8], Op<'a>)) -> usize {
        let mut dependents = Dependents::new();
        let mut builders = Vec::new();
        let mut repeats = 0;
        for (key, op) in (0..100).map(instruction) {
            let mut builder = ProgramBuilder::default();
            builder.push(Instruction { key, op, when: When::Always, reports: true });
            dependents.add(&Command::Program(builder.program().unwrap()));
            repeats += usize::from(dependents.is_repeated(key));
            builders.push(builder);
        }
        builders.iter().for_each(|builder| dependents.remove(&Command::Program(builder.program().unwrap())));
        assert!(dependents.uses.iter().all(|uses| *uses == 0), "a use stays counted");
        repeats
    }

    #[test]
    fn copies_of_one_value_are_repeated_also_under_new_names_c26() {
        let keys: Vec<_> = (0..200).map(|number| format!("key:{number}").into_bytes()).collect();
        for op in [Op::Expire(1), Op::Extend(1), Op::Append(b"1", 9)] {
            assert_eq!(repeats(|_| (&keys[0], op)), 96, "{op:?}");
            assert_eq!(repeats(|number| (&keys[number], op)), 0, "{op:?}");
        }
        for op in [Op::Add(1), Op::Set(b"1", 0), Op::Get(Property::Value), Op::Remove] {
            assert_eq!(repeats(|_| (&keys[0], op)), 0, "{op:?}");
        }
        assert_eq!(repeats(|number| (&keys[number], Op::Rename(&keys[number + 1]))), 99);
        // Two of these keys may share a counter.
        assert!(repeats(|number| (&keys[number], Op::Rename(&keys[number + 100]))) <= 3);
    }
}
