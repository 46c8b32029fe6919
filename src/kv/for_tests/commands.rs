//! Random log entries on few keys, with every kind of command that changes keys, leases or the history.

use base::random::SplitMix64;
use protocol::command::{BatchBuilder, Command, Leases, Operation};
use protocol::history::{EVERYTHING, HistoryAction};
use protocol::transaction::{Action, CompareTarget, Comparison, Condition, RangeRead, Step, TransactionBuilder, Ttl};
use protocol::{Index, LogTime, SessionId};

use crate::Store;

/// These test bytewise ordering: there are prefixes of other keys, the empty key, a long key and bytes above 127.
pub const KEYS: [&[u8]; 9] = [b"a", b"a\0", b"b", b"", b"bb", &[b'c'; 40], b"d", b"\xff\x05", b"\xff\x06"];
const VALUES: [&[u8]; 6] = [b"", b"1", b"-22", b"9223372036854775807", b"stored once", &[200; 49]];

pub struct Commands {
    pub random: SplitMix64,
    /// The log time of the last entry. Durations are within 1 ms of a multiple of 500 ms, so that entries often fall
    /// on a deadline or next to it.
    pub now: LogTime,
    keys: &'static [&'static [u8]],
    pub may_keep_history: bool,
    /// The newest leases, including expired and closed ones.
    leases: [SessionId; 2],
}

impl Commands {
    /// The seed also decides whether the log has only four keys, and whether it ever turns the history on.
    pub fn new(seed: u64) -> Commands {
        Commands {
            random: SplitMix64::new(seed),
            now: LogTime(0),
            keys: if seed % 4 < 2 { &KEYS } else { &KEYS[..4] },
            may_keep_history: seed % 3 < 2,
            leases: [SessionId(1); 2],
        }
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize]
    }

    pub fn one_in(&mut self, count: u64) -> bool {
        self.random.below(count) == 0
    }

    pub fn key(&mut self) -> &'static [u8] {
        self.pick(self.keys)
    }

    /// A revision among the last few, or one that is still to come.
    pub fn recent_revision(&mut self, store: &Store) -> Index {
        Index((store.applied().0 + 2).saturating_sub(self.random.below(40)))
    }

    /// Advances the time, and returns the encoded command of the store's next entry.
    pub fn next(&mut self, store: &Store) -> Vec<u8> {
        self.now.0 += self.pick(&[0, 0, 0, 0, 1, 499, 500, 500]);
        let mut transaction = self.transaction(store, 0, true);
        let mut batch = BatchBuilder::default();
        for _ in 0..=self.random.below(4) {
            assert!(batch.push(self.operation(store)));
        }
        let lease = self.lease();
        let lease_bytes = lease.0.to_le_bytes();
        let ttl_ms = self.pick(&[2_000, 3_000, 60_000]);
        let command = match self.random.below(300) {
            0 => Command::History(HistoryAction::Off),
            1 => Command::History(HistoryAction::Compact(EVERYTHING)),
            2..10 if self.may_keep_history => Command::History(HistoryAction::On),
            10..22 => Command::History(HistoryAction::Compact(self.recent_revision(store))),
            22..36 => Command::OpenNamedLease { name: self.pick(&[1, 1, 2]), ttl_ms },
            36..50 => Command::OpenLease { ttl_ms },
            50..70 => Command::KeepLeases(Leases::one(&lease_bytes)),
            70..80 => Command::CloseLease { lease },
            80..105 => Command::RemoveEnded,
            105..135 => self.operation(store).into(),
            135..155 => Command::Batch(batch.batch().expect("it has an operation")),
            _ => Command::Transaction(transaction.transaction()),
        };
        if matches!(command, Command::OpenLease { .. } | Command::OpenNamedLease { .. }) {
            self.leases = [self.leases[1], SessionId(store.applied().next().0)];
        }
        let mut encoded = Vec::new();
        command.encode(&mut encoded);
        encoded
    }

    /// Half of the transactions name single keys only, because the store executes those in another way.
    pub fn transaction(&mut self, store: &Store, depth: u32, writes: bool) -> TransactionBuilder {
        let is_extended = self.one_in(2);
        let mut builder = TransactionBuilder::default();
        for _ in 0..self.pick(&[0, 0, 1, 1, 2]) {
            assert!(builder.condition(self.condition(store, is_extended)));
        }
        for _ in 0..=self.random.below(6) {
            let is_nested = is_extended && depth < 2 && self.one_in(8);
            let mut nested = is_nested.then(|| self.transaction(store, depth + 1, writes));
            let step = match &mut nested {
                Some(nested) => Step::new(Action::Nested(nested.transaction())),
                None => self.step(store, is_extended, writes),
            };
            assert!(if self.one_in(3) { builder.otherwise(step) } else { builder.then(step) });
        }
        builder
    }

    fn condition(&mut self, store: &Store, is_extended: bool) -> Condition<'static> {
        let facts = [
            CompareTarget::Revision(self.key_revision(store)),
            CompareTarget::CreateRevision(self.key_revision(store)),
            CompareTarget::Version(self.random.below(3)),
            CompareTarget::Value(self.pick(&VALUES)),
            CompareTarget::Owner(self.lease()),
            CompareTarget::Owner(SessionId(0)),
            CompareTarget::LeaseName(1),
        ];
        let is = self.pick(&[Comparison::Equal, Comparison::Unequal, Comparison::Less, Comparison::Greater]);
        let condition = Condition { key: self.key(), fact: self.pick(&facts), is };
        if is_extended && self.one_in(2) {
            return condition.up_to(self.key());
        }
        condition
    }

    fn step(&mut self, store: &Store, is_extended: bool, writes: bool) -> Step<'static> {
        let key = self.key();
        let action = match self.random.below(if writes { 14 } else { 4 }) {
            0..3 if is_extended => Action::ReadRange(RangeRead {
                from: key,
                to: self.key(),
                revision: if self.one_in(3) { self.recent_revision(store) } else { Index(0) },
                limit: self.pick(&[0, 1, 1, 3]),
                keys_only: self.one_in(5),
                count_only: self.one_in(5),
            }),
            0..4 => Action::Get { key },
            4 if is_extended => Action::RemoveRange { from: key, to: self.key() },
            5 | 6 => Action::Keep { key },
            _ => Action::Change(self.operation(store)),
        };
        let owned = Ttl::With(self.lease());
        let named = if is_extended { Ttl::Named(1) } else { owned };
        let lasts = self.pick(&[Ttl::AsBefore, Ttl::Forever, Ttl::For(500), Ttl::For(2_000), owned, named]);
        let step = Step { action, lasts, may_be_refused: !self.one_in(4) };
        step.with_ttl(if step.is_sound() { lasts } else { Ttl::AsBefore })
    }

    fn operation(&mut self, store: &Store) -> Operation<'static> {
        let key = self.key();
        let value = self.pick(&VALUES);
        match self.random.below(7) {
            0 => Operation::Put { key, value },
            1 => Operation::Remove { key },
            2 => Operation::CompareAndSet { key, expected: self.key_revision(store), value },
            3 => Operation::Increment { key, by: self.pick(&[1, 1, 0, -3, i64::MAX, i64::MIN]) },
            _ => Operation::Update { key, value },
        }
    }

    /// The revision of some key, which is 0 if that key is missing.
    fn key_revision(&mut self, store: &Store) -> Index {
        store.get(self.key()).map_or(Index(0), |found| found.revision)
    }

    fn lease(&mut self) -> SessionId {
        self.leases[self.random.below(2) as usize]
    }
}
