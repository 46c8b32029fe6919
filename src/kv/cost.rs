//! Charges each step of an entry with the memory that it allocates, before the step is applied (C-95).

use protocol::SessionId;
use protocol::command::Command;

use super::size::{self, Cost};
use super::transaction::Paused;
use super::{REMOVAL_BYTES, RESULT_BYTES_MAX, SESSION_BYTES, Store};
use crate::limits::{KEYS_EXPIRED_PER_ENTRY, PROGRAM_COPIED_BYTES_MAX};

/// No step allocates more while no snapshot is open. The largest is a program that copies all that it may, and has the
/// most instructions.
const STEP_BYTES_MAX: u64 = 3 * PROGRAM_COPIED_BYTES_MAX as u64;

/// The memory that the steps of a transaction may take before it pauses.
#[derive(Clone, Copy, Debug)]
pub(super) struct Grant {
    left: u64,
    /// The memory needed by the step at which the transaction has paused, or 0.
    wanted: u64,
}

impl Default for Grant {
    fn default() -> Grant {
        Grant { left: u64::MAX, wanted: 0 }
    }
}

impl Grant {
    /// Charges a step before it is applied.
    #[inline]
    pub(super) fn take(&mut self, bytes: u64) -> Result<(), Paused> {
        let Some(left) = self.left.checked_sub(bytes) else {
            self.wanted = bytes;
            return Err(Paused);
        };
        self.left = left;
        Ok(())
    }
}

impl Store {
    /// Lets the next slice of an entry in `session` allocate `free` bytes. If its first step needs more, returns that
    /// amount, and the entry must wait. Later steps that do not fit pause the entry.
    #[inline]
    pub fn grant(&mut self, command: Option<&Command<'_>>, session: SessionId, free: u64) -> Result<(), u64> {
        if free < STEP_BYTES_MAX || self.copy_bytes_max(1) > 0 {
            let needed = self.next_step_bytes(command, session);
            if needed > free {
                return Err(needed);
            }
            // A slice of removals is as long as the memory allows.
            self.allowance = self.allowance.min((free / REMOVAL_BYTES).max(1));
        }
        self.grant = Grant { left: free, wanted: 0 };
        Ok(())
    }

    /// The memory of the sessions that are not leases, with their results.
    pub fn result_bytes(&self) -> u64 {
        let all = self.sessions.memory().rows + self.sessions.memory_of_singles().rows;
        (all as u64).saturating_sub(self.sessions.counts().leases * SESSION_BYTES)
    }

    /// Whether a snapshot shares the sessions, so that changing one copies a part of their table.
    #[inline]
    pub fn are_sessions_shared(&self) -> bool {
        self.sessions.is_captured()
    }

    fn next_step_bytes(&self, command: Option<&Command<'_>>, session: SessionId) -> u64 {
        let for_keys = match command {
            // A trim frees memory, so it must never wait for any.
            Some(Command::History(_)) => return 0,
            None => 0,
            _ if self.is_unfinished() => self.grant.wanted.max(REMOVAL_BYTES),
            Some(Command::RemoveEnded) => self.keys.min(KEYS_EXPIRED_PER_ENTRY as u64) * REMOVAL_BYTES,
            // A transaction charges its own steps, but a single update takes a shorter path.
            Some(Command::Transaction(transaction)) => {
                let only = transaction.then().next().filter(|_| transaction.then_count() == 1);
                only.map_or(0, |step| size::allocated_by_step(&step, |_| 0))
            }
            Some(command) => self.cost(command).bytes,
        };
        let changed_sessions = match command {
            // A new leader's first entry extends the leases.
            None => self.slice_keys,
            Some(Command::KeepLeases(leases)) => leases.count() as u64,
            Some(Command::RemoveEnded) => KEYS_EXPIRED_PER_ENTRY as u64,
            Some(_) => 1,
        };
        let for_result = if session == SessionId(0) { 0 } else { RESULT_BYTES_MAX };
        for_keys + for_result + self.copy_bytes_max(changed_sessions)
    }

    /// Returns the most that `command` allocates, whichever of its steps run.
    #[inline]
    pub fn cost(&self, command: &Command<'_>) -> Cost {
        size::allocated(command, self.value_bytes_max(), |key| self.value_bytes(key))
    }

    /// The length of a key's value, or 0 if the key is missing.
    #[inline]
    pub fn value_bytes(&self, key: &[u8]) -> usize {
        self.get(key).map_or(0, |found| found.value.len())
    }
}

#[cfg(test)]
mod tests {
    use protocol::Index;
    use protocol::command::Operation;
    use protocol::program::{Instruction, Op, ProgramBuilder, When};
    use protocol::transaction::{Action, Step, TransactionBuilder, Ttl};

    use super::*;
    use crate::sessions::Origin;

    const VALUE: &[u8] = &[7; 100_000];

    fn store() -> Store {
        let mut store = Store::new();
        for (revision, key) in (1..).zip([b"a", b"b", b"c"]) {
            store.apply(Index(revision), &Command::Put { key, value: VALUE });
        }
        store.publish(Index(3));
        store
    }

    fn keep(key: &[u8]) -> Step<'_> {
        Step::new(Action::Keep { key }).with_ttl(Ttl::For(1_000))
    }

    fn assert_bounded(command: &Command<'_>) {
        let mut store = store();
        let cost = store.cost(command);
        let before = store.bytes();
        store.execute(Index(4), Origin::default(), command);
        let allocated = store.bytes() - before;
        assert!(allocated <= cost.bytes && cost.bytes <= cost.bytes_max, "C-95: {allocated} bytes for {cost:?}");
        assert!(cost.bytes <= 2 * allocated + 4_000, "{allocated} bytes for {cost:?}");
    }

    #[test]
    fn a_cost_bounds_what_a_command_allocates_c95() {
        let programs: [&[(&[u8], Op<'_>)]; 5] = [
            &[(b"a", Op::Append(b"more", u64::MAX))],
            &[(b"a", Op::Expire(5)), (b"b", Op::Expire(5))],
            &[(b"a", Op::Rename(b"new")), (b"new", Op::Expire(5))],
            &[(b"new", Op::Set(VALUE, 5)), (b"new", Op::Append(b"more", u64::MAX))],
            &[(b"new", Op::Add(i64::MIN)), (b"a", Op::Remove)],
        ];
        for instructions in programs {
            let mut builder = ProgramBuilder::default();
            for &(key, op) in instructions {
                builder.push(Instruction { key, op, when: When::Always, reports: true });
            }
            assert_bounded(&Command::Program(builder.program().expect("a program")));
        }
        let mut builder = TransactionBuilder::default();
        let steps = [Step::change(Operation::Update { key: b"new", value: VALUE }), keep(b"new"), keep(b"a")];
        assert!(steps.into_iter().all(|step| builder.then(step)));
        assert_bounded(&Command::Transaction(builder.transaction()));
    }

    #[test]
    fn a_transaction_pauses_before_a_step_that_does_not_fit_c95() {
        let mut builder = TransactionBuilder::default();
        assert!([b"a", b"b", b"c"].into_iter().all(|key| builder.then(keep(key))));
        let command = Command::Transaction(builder.transaction());
        let mut unlimited = store();
        let expected = unlimited.execute(Index(4), Origin::default(), &command);

        let mut store = store();
        for is_last in [false, false, true] {
            let before = store.bytes();
            assert_eq!(store.grant(Some(&command), SessionId(0), 150_000), Ok(()));
            assert_eq!(store.execute_slice(Index(4), Origin::default(), &command), is_last.then_some(expected));
            assert!((100_000..150_000).contains(&(store.bytes() - before)), "C-95: one step fits");
            assert!(
                is_last || store.grant(Some(&command), SessionId(0), 100_000).is_err_and(|needed| needed < 150_000)
            );
        }
        assert_eq!((store.digest(), store.level()), (unlimited.digest(), 0), "memory never changes a result");
    }

    #[test]
    fn at_level_12_a_copy_is_taken_for_a_large_one_only_after_a_large_transaction_c260() {
        let cost_of_copy = |store: &mut Store| {
            let loaded = Store::restore(crate::for_tests::reloaded(store));
            let mut copy = crate::for_tests::of_steps(&[keep(b"key")]);
            let [own, reloaded] = [&*store, &loaded].map(|store| store.cost(&Command::Transaction(copy.transaction())));
            assert_eq!(own, reloaded);
            own.bytes_max
        };
        let through = |levels: &[u32]| {
            let mut store = Store::new();
            crate::for_tests::execute(&mut store, &crate::for_tests::update(b"key", b"value"));
            levels.iter().for_each(|level| store.reach_level(store.applied(), *level));
            store
        };
        let [usual, large] = [8, 9].map(|level| cost_of_copy(&mut through(&[level])));
        assert!(usual < large);
        let at_12 = [&[12][..], &[8, 12], &[9, 12], &[11, 12, 12]].map(|levels| cost_of_copy(&mut through(levels)));
        assert_eq!(at_12, [usual, usual, large, large]);

        let mut store = through(&[12]);
        let mut builder = crate::for_tests::of_steps(&[keep(b"key")]);
        builder.make_large();
        crate::for_tests::execute(&mut store, &Command::Transaction(builder.transaction()));
        assert_eq!(cost_of_copy(&mut store), large);
    }
}
