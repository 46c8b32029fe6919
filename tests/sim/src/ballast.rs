//! Large values that make the state grow and shrink in waves. The other keys of a run are smaller than the fixed part
//! of the bound on disk use (C-41b), so they alone would never test the part that depends on the state.
//!
//! The clients overwrite the ballast in every second period. In the periods between, they either remove it or rest.

use base::time::Span;
use client::internal::machine::Time;
use protocol::command::{Command, Operation};
use protocol::transaction::{Step, TransactionBuilder};

use crate::disk_use;
use crate::ends::EncodedCommand;
use crate::profile::Profile;
use crate::random::Random;
use crate::world::START;

/// The prefix of the keys. The scans of the ordinary clients stop before it.
pub const PREFIX: &[u8] = b"~~b";
/// One transaction can remove this many keys.
const KEYS: u64 = 128;
/// A period outlasts the time for which the files of a node at rest may exceed their bound.
const PERIOD: Span = Span::secs(15);
/// The share (per mille) of a client's operations that write ballast while it grows.
const WRITES: u64 = 500;
/// The share (per mille) that remove it while it shrinks. All but the first of these usually find nothing.
const REMOVALS: u64 = 20;

/// One client's part in the waves.
pub struct Ballast {
    seed: u64,
    random: Random,
    value_bytes: usize,
}

/// What all clients do during one period.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Grow,
    /// The clients remove this many of the keys.
    Shrink(u64),
    /// The clients begin no operation, so that the stricter bound for a node at rest applies.
    Rest,
}

impl Ballast {
    pub fn new(profile: &Profile, client: u32) -> Self {
        let multiple = Random::of(profile.seed, "ballast size").between(2, 4);
        let peak_bytes = multiple * disk_use::fixed_allowance(profile);
        Self {
            seed: profile.seed,
            random: Random::of(profile.seed, &format!("ballast {client}")),
            value_bytes: (peak_bytes / KEYS) as usize,
        }
    }

    pub fn is_resting(&self, now: Time) -> bool {
        self.stage(now) == Stage::Rest
    }

    /// Draws the client's next command, or `None` if that is to be an ordinary operation.
    pub fn draw(&mut self, now: Time) -> Option<EncodedCommand> {
        let mut builder = TransactionBuilder::default();
        match self.stage(now) {
            Stage::Grow if self.random.chance(WRITES) => {
                let key = key(self.random.below(KEYS));
                let mut value = self.random.next().to_string().into_bytes();
                value.resize(self.value_bytes, b'.');
                assert!(builder.then(Step::change(Operation::Update { key: &key, value: &value })));
            }
            Stage::Shrink(keys) if self.random.chance(REMOVALS) => {
                for key in (0..keys).map(key) {
                    assert!(builder.then(Step::change(Operation::Remove { key: &key }).or_not()));
                }
            }
            _ => return None,
        }
        Some(EncodedCommand::new(&Command::Transaction(builder.transaction())))
    }

    fn stage(&self, now: Time) -> Stage {
        let period = (now.0 - START.0) / PERIOD.0;
        if period.is_multiple_of(2) {
            return Stage::Grow;
        }
        let stages = [Stage::Shrink(KEYS), Stage::Shrink(KEYS), Stage::Shrink(KEYS / 4 * 3), Stage::Rest];
        Random::of(self.seed, &format!("ballast period {period}")).pick(&stages)
    }
}

fn key(number: u64) -> Vec<u8> {
    [PREFIX, number.to_string().as_bytes()].concat()
}
