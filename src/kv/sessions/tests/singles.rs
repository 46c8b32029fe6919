//! Single-write sessions.

use std::collections::BTreeSet;

use protocol::command::SINGLE_WRITE_LEVEL;
use protocol::transaction::{Step, TransactionBuilder};

use super::*;

impl Log {
    fn raised() -> Self {
        let mut log = Self::new();
        log.raise();
        log
    }

    fn raise(&mut self) {
        self.index = self.index.next();
        self.store.reach_level(self.index, SINGLE_WRITE_LEVEL);
        self.store.publish(self.index);
    }

    fn offer(&self) -> SessionId {
        SessionId::single(self.index)
    }

    fn is_refused(&mut self, id: SessionId, sequence: u64) -> bool {
        self.increment(id, sequence) == self.now(Outcome::SessionExpired)
    }

    /// Round-trips the session table through a snapshot.
    fn reload(&mut self) {
        let (captured, digest) = (self.store.capture_sessions(), self.store.digest());
        assert!(captured.iter().is_sorted_by(|a, b| a.number() < b.number()));
        self.store.sessions.replace(reload_sessions(&captured));
        assert_eq!(self.store.digest(), digest);
    }
}

#[test]
fn a_copy_gets_the_first_result_for_five_minutes_and_is_refused_afterwards_c53() {
    let mut log = Log::raised();
    let id = log.offer();
    assert_eq!(log.increment(id, u64::MAX), Reply::Executed(sum(1, 2)));
    assert_eq!(log.increment(id, 7), Reply::Executed(sum(2, 3)), "another client, with the same offer");
    log.now.0 += TTL;
    log.reload();
    assert_eq!(log.increment(id, u64::MAX), Reply::Executed(sum(1, 2)));
    assert_eq!(log.query(id, 7), Fate::Executed(sum(2, 3)));
    log.now.0 += 1;
    assert!(log.is_refused(id, u64::MAX), "C-53: a copy must be refused once its result is evicted");
    log.reload();
    assert!(log.is_refused(id, 7));
    assert_eq!((log.query(id, 7), log.sum()), (Fate::SessionExpired, &b"2"[..]));
    assert_eq!(log.store.capture_sessions().iter().count(), 1, "only the floor is left");
}

#[test]
fn an_offer_holds_however_long_the_cluster_was_idle_c53() {
    let mut log = Log::raised();
    log.increment(log.offer(), 1);
    let id = log.offer();
    log.now.0 += 1_000 * TTL;
    assert!(!log.is_refused(id, 2) && !log.is_refused(id, 3));
}

#[test]
fn a_single_write_reported_as_never_executed_is_refused_later_c53() {
    let mut log = Log::raised();
    let id = log.offer();
    assert_eq!(log.query(id, 7), Fate::Never);
    assert!(matches!(log.increment(id, 7), Reply::Executed(Executed { outcome: Outcome::Never, .. })));
    log.now.0 += TTL + 1;
    assert!(log.is_refused(id, 7));
    assert_eq!(log.sum(), b"0");
}

#[test]
fn ids_from_before_the_level_or_from_the_future_are_refused_c53() {
    let mut log = Log::new();
    let early = log.offer();
    assert!(log.is_refused(early, 7), "as the first release does");
    assert_eq!((log.store.digest(), log.store.features().has_expiry), (Store::new().digest(), false));
    log.raise();
    assert!(log.is_refused(early, 7) && log.is_refused(SessionId(u64::MAX), 7));
    assert_eq!(log.query(log.offer(), 0), Fate::SessionExpired, "sequence 0 is the floor's");
}

#[test]
fn the_table_is_bounded_and_evicted_writes_are_not_executed_again_c53() {
    let mut log = Log::raised();
    let first = log.offer();
    for kept in 0..=crate::limits::SINGLES_MAX {
        assert_eq!(log.store.sessions().has_capacity_for_single(), kept < crate::limits::SINGLES_MAX / 4 * 3);
        assert!(!log.is_refused(log.offer(), 7));
    }
    assert!(log.is_refused(first, 7));
    log.now.0 += TTL + 1;
    log.open();
    assert_eq!(
        log.store.capture_sessions().iter().count(),
        crate::limits::SINGLES_MAX - crate::limits::SINGLES_EXPIRED_PER_ENTRY + 2
    );
}

#[test]
fn a_copy_of_a_transaction_gets_the_first_results_and_their_bytes_are_bounded_c53() {
    let mut log = Log::raised();
    let mut builder = TransactionBuilder::default();
    assert!(builder.then(Step::get(b"k")));
    let mut read = |log: &mut Log, id| {
        log.entry(id, 7, Command::Transaction(builder.transaction()));
        log.store.take_results()
    };
    let id = log.offer();
    let first = read(&mut log, id).expect("the key is missing");
    log.entry(SessionId(0), 0, Command::Put { key: b"k", value: &[0; 16_000] });
    log.reload();
    assert_eq!(read(&mut log, id), Some(first));
    for _ in 0..=crate::limits::SINGLES_RESULTS_BYTES_MAX / 16_000 {
        let id = log.offer();
        read(&mut log, id);
    }
    assert_eq!((read(&mut log, id), log.store.sessions().has_capacity_for_single()), (None, false));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(testkit::amount(64, 256)))]

    /// Retries, outcome queries, pauses and snapshots in any order.
    #[test]
    fn no_write_is_executed_twice_c53(steps in proptest::collection::vec((0..5_u8, any::<usize>()), 1..200)) {
        let mut log = Log::raised();
        let (mut numbers, mut settled) = (vec![(log.offer(), 1)], BTreeSet::new());
        for (step, draw) in steps {
            let (id, sequence) = numbers[draw % numbers.len()];
            match step {
                0 => numbers.push((log.offer(), (draw as u64).max(1))),
                1 => log.now.0 += draw as u64 % (TTL / 2),
                2 => log.reload(),
                3 => {
                    log.query(id, sequence);
                    settled.insert((id, sequence));
                }
                _ => {
                    let before = log.sum().to_vec();
                    log.increment(id, sequence);
                    prop_assert!(settled.insert((id, sequence)) || log.sum() == before);
                }
            }
        }
    }
}
