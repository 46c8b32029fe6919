//! Decides which writes are accepted while disk space or memory is low (C-41). Only the leader checks: an entry in the log is
//! applied regardless of its effect on the state size.

use bytes::Bytes;
use protocol::accesses::{Access, AccessKind};
use protocol::command::Command;
use protocol::message::Capacity;

use super::{Phase, Replica};
use crate::kv::Store;
use crate::limits::VIEWS_MAX;

/// This node's own capacity for writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnCapacity {
    /// The capacity according to free disk space.
    disk: Capacity,
    /// The size limit of the state, in bytes.
    state_bytes_max: u64,
    /// The size limit was reached, and too little has been removed since.
    is_state_full: bool,
    /// The bytes of old versions that each read view may pin. Set only while the state and its old versions exceed [`Replica::memory_ceiling`].
    view_bytes_max: Option<u64>,
    refused: u64,
}

impl Default for OwnCapacity {
    fn default() -> Self {
        Self {
            disk: Capacity::Enough,
            state_bytes_max: u64::MAX,
            is_state_full: false,
            view_bytes_max: None,
            refused: 0,
        }
    }
}

impl OwnCapacity {
    fn update(&mut self, state_bytes: u64) -> Capacity {
        // Hysteresis: the state must shrink by a margin before it stops counting as full.
        let margin = if self.is_state_full { self.state_bytes_max / 32 } else { 0 };
        self.is_state_full = state_bytes >= self.state_bytes_max - margin;
        self.disk.max(if self.is_state_full { Capacity::NoGrowth } else { Capacity::Enough })
    }

    /// Whether the state has reached its size limit.
    pub(super) fn is_state_full(&self) -> bool {
        self.is_state_full
    }

    /// The bytes of old key versions that a read view may keep in memory, given the available memory.
    pub(super) fn view_bytes_max(&self) -> u64 {
        self.view_bytes_max.unwrap_or(u64::MAX)
    }

    pub(super) fn refused(&self) -> u64 {
        self.refused
    }

    /// Whether disk space is low, in which case the log is compacted sooner.
    pub(super) fn is_disk_short(&self) -> bool {
        self.disk != Capacity::Enough
    }
}

impl Replica {
    pub(super) fn set_disk_capacity(&mut self, capacity: Capacity) {
        self.capacity.disk = capacity;
        if capacity == Capacity::Enough {
            self.snapshots.space_is_back();
        }
    }

    /// Sets the size limit of the state. Beyond it, writes that enlarge the state are refused.
    pub fn set_state_bytes_max(&mut self, bytes: u64) {
        self.capacity.state_bytes_max = bytes;
    }

    /// The memory limit in bytes for the state plus its old key versions. The same limit applies to the state plus a received snapshot.
    pub(super) fn memory_ceiling(&self) -> u64 {
        let budgets = &self.settings.budgets;
        self.capacity.state_bytes_max.max(budgets.state).saturating_add(budgets.overdraft)
    }

    /// The bytes that the history may take before the state nears its size limit.
    pub(super) fn memory_for_history(&self) -> u64 {
        let bytes_max = self.capacity.state_bytes_max;
        (bytes_max - bytes_max / 16).saturating_sub(self.bytes_without_history())
    }

    fn bytes_without_history(&self) -> u64 {
        let history = self.store.history_size();
        (self.store.bytes() + self.store.sessions().bytes()).saturating_sub(history.bytes + history.unfreed_bytes)
    }

    /// Recomputes the capacity and passes it to Raft. Called once per batch of inputs.
    pub(super) fn update_capacity(&mut self) {
        let bytes = self.store.bytes() + self.store.sessions().bytes();
        // History never makes a write fail, because it is compacted first (C-82). The ceiling applies if that cannot be done in time.
        let capacity =
            self.capacity.update(if bytes > self.memory_ceiling() { bytes } else { self.bytes_without_history() });
        let share = self.settings.budgets.overdraft / VIEWS_MAX as u64;
        self.capacity.view_bytes_max = (bytes > self.memory_ceiling()).then_some(share);
        self.store.restrict_views(usize::try_from(self.capacity.view_bytes_max()).unwrap_or(usize::MAX));
        if let Phase::Member(raft) = &mut self.phase {
            raft.set_capacity(capacity);
        }
    }

    /// Whether there is capacity for this command. Costs one comparison while writes are unrestricted.
    pub(super) fn has_capacity_for(&mut self, body: &Bytes) -> bool {
        let Phase::Member(raft) = &self.phase else { return true };
        let capacity = raft.capacity();
        if capacity == Capacity::Enough || !raft.is_leader() {
            return true;
        }
        let fits = Command::decode(body).is_ok_and(|command| fits(capacity, &command, &self.store));
        self.capacity.refused += u64::from(!fits);
        fits
    }
}

fn fits(capacity: Capacity, command: &Command<'_>, store: &Store) -> bool {
    let mut accesses = command.accesses().peekable();
    match capacity {
        Capacity::Enough => true,
        // Each group must fit on its own, because the removals of another group may be skipped.
        Capacity::NoGrowth => std::iter::from_fn(|| {
            let group = accesses.peek()?.group;
            let together = std::iter::from_fn(|| accesses.next_if(|access| access.group == group));
            Some(together.map(|access| growth(&access, store)).sum::<Option<i64>>())
        })
        .all(|bytes| bytes.is_some_and(|bytes| bytes <= 0)),
        Capacity::Removals => accesses.all(|access| access.kind == AccessKind::Remove || !access.kind.writes()),
        Capacity::None => false,
    }
}

/// The bytes of keys and values that `access` adds to the state, excluding overhead, or `None` if the amount is not known in advance.
fn growth(access: &Access<'_>, store: &Store) -> Option<i64> {
    let bytes = |bytes: &[u8]| i64::try_from(bytes.len()).expect("a key and a value fit memory");
    let (key, value) = (bytes(access.key), bytes(access.value));
    Some(match (access.kind, store.get(access.key).map(|found| bytes(found.value))) {
        (AccessKind::Copy, _) => return None,
        _ if access.to.is_some() => 0,
        (AccessKind::Remove, Some(before)) => -(key + before),
        (AccessKind::Replace | AccessKind::CompareAndSet, Some(before)) => value - before,
        (kind, None) if kind.may_create() => key + value.max(1),
        // Creating an existing key is refused, and a sum has only a few digits.
        _ => 0,
    })
}

#[cfg(test)]
mod tests {
    use protocol::command::{BatchBuilder, Operation};
    use protocol::program::{Instruction, Op};
    use protocol::Index;

    use super::*;

    fn store() -> Store {
        let mut store = Store::new();
        store.apply(Index(1), &Command::Put { key: b"here", value: b"12345" });
        store.publish(Index(1));
        store
    }

    #[test]
    fn commands_are_accepted_according_to_their_growth_c41() {
        let store = store();
        let (key, new, five, six) = (b"here".as_slice(), b"new".as_slice(), b"54321".as_slice(), b"654321".as_slice());
        let batch = |operations: &[Operation<'_>]| {
            let mut builder = BatchBuilder::default();
            assert!(operations.iter().all(|operation| builder.push(*operation)));
            builder
        };
        let grows = Operation::Put { key: new, value: b"1" };
        let remove = Operation::Remove { key };
        let (both, only, two) = (batch(&[grows, remove]), batch(&[grows]), batch(&[remove, remove]));
        // Each command, with the first capacity level at which it is refused.
        let table = [
            (Command::Put { key: new, value: b"" }, Capacity::NoGrowth),
            (Command::Put { key, value: six }, Capacity::Removals),
            (Command::Update { key, value: six }, Capacity::NoGrowth),
            (Command::Update { key, value: five }, Capacity::Removals),
            (Command::CompareAndSet { key, expected: Index(1), value: five }, Capacity::Removals),
            (Command::CompareAndSet { key: new, expected: Index(0), value: b"" }, Capacity::NoGrowth),
            (Command::Increment { key, by: 1 }, Capacity::Removals),
            (Command::Increment { key: new, by: 1 }, Capacity::NoGrowth),
            (Command::Remove { key }, Capacity::None),
            (Command::OpenSession, Capacity::None),
            (Command::KeepAlive, Capacity::None),
            (Command::CloseSession, Capacity::None),
            (Command::Batch(both.batch().expect("two")), Capacity::Removals),
            (Command::Batch(only.batch().expect("one")), Capacity::NoGrowth),
            (Command::Batch(two.batch().expect("two")), Capacity::None),
        ];
        for (command, refused_from) in table {
            for capacity in [Capacity::Enough, Capacity::NoGrowth, Capacity::Removals, Capacity::None] {
                assert_eq!(fits(capacity, &command, &store), capacity < refused_from, "{command:?} with {capacity:?}");
            }
        }
    }

    #[test]
    fn a_program_is_accepted_if_each_instruction_fits_c41() {
        let table = [
            (Op::Remove, Capacity::None),
            (Op::Test(protocol::program::Test::Exists), Capacity::None),
            (Op::Set(b"54321", 0), Capacity::Removals),
            (Op::Add(1), Capacity::Removals),
            (Op::Expire(1), Capacity::Removals),
            (Op::Set(b"654321", 0), Capacity::NoGrowth),
            (Op::Append(b"6", 9), Capacity::NoGrowth),
            (Op::Rename(b"k"), Capacity::NoGrowth),
        ];
        for (op, refused_from) in table {
            let mut builder = protocol::program::ProgramBuilder::default();
            builder.push(Instruction { key: b"here", op, when: protocol::program::When::Always, reports: true });
            let command = Command::Program(builder.program().expect("one"));
            for capacity in [Capacity::Enough, Capacity::NoGrowth, Capacity::Removals, Capacity::None] {
                assert_eq!(fits(capacity, &command, &store()), capacity < refused_from, "{op:?} with {capacity:?}");
            }
        }
    }

    #[test]
    fn a_full_state_must_shrink_by_a_margin() {
        let mut own = OwnCapacity { state_bytes_max: 3_200, ..OwnCapacity::default() };
        let capacities = [3_199, 3_200, 3_199, 3_100, 3_099, 3_199].map(|bytes| own.update(bytes));
        let (enough, full) = (Capacity::Enough, Capacity::NoGrowth);
        assert_eq!(capacities, [enough, full, full, full, enough, enough]);
    }
}
