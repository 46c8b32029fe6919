//! The digest depends only on the state, not on the history that produced it.

use proptest::prelude::*;
use protocol::Sequence;
use protocol::command::Command;

use super::for_tests::commands::Commands;
use super::for_tests::{append, reloaded, update};
use super::sessions::Origin;
use super::*;

/// A random log whose commands are sent in sessions, with repeated and skipped sequence numbers.
struct Log {
    commands: Commands,
    /// Sessions and leases that were opened, each with its highest sequence number.
    sessions: [(SessionId, u64); 4],
}

impl Log {
    /// Appends the next entry to each store.
    fn append(&mut self, stores: &mut [Store]) {
        let commands = &mut self.commands;
        if commands.one_in(30) {
            commands.now.0 += commands.random.below(200_000);
        }
        let encoded = commands.next(&stores[0]);
        let (session, highest) = &mut self.sessions[commands.random.below(4) as usize];
        let far = commands.random.below(900).cast_signed() - 300;
        let distance = commands.pick(&[1, 1, 1, 1, 1, 1, 2, 0, -2, far]);
        let sequence = Sequence(highest.saturating_add_signed(distance));
        *highest = sequence.0.max(*highest);
        let outside = Origin { log_time: commands.now, ..Origin::default() };
        let inside = Origin { session: *session, sequence, ..outside };
        let (origin, command) = match commands.random.below(30) {
            0..3 => (outside, Command::OpenSession),
            3 => (inside, Command::CloseSession),
            4 => (inside, Command::KeepAlive),
            5 => (outside, Command::QueryOutcome { session: *session, sequence }),
            6..16 => (outside, Command::decode(&encoded).unwrap()),
            _ => (inside, Command::decode(&encoded).unwrap()),
        };
        for store in stores.iter_mut() {
            append(store, origin, &command);
        }
        if matches!(command, Command::OpenSession | Command::OpenLease { .. }) {
            *session = SessionId(stores[0].applied().0);
            *highest = 0;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: testkit::amount(16, 64),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_snapshot_has_the_digest_of_the_log_c43(seed: u64, before in 1..300, after in 0..100) {
        let mut log = Log { commands: Commands::new(seed), sessions: [(SessionId(77), 0); 4] };
        let mut first = [Store::new()];
        (0..before).for_each(|_| log.append(&mut first));
        let [mut first] = first;
        let started = Store::restore(reloaded(&mut first));
        let mut replaced = Store::new();
        drop(replaced.replace(reloaded(&mut first)));
        let mut stores = [first, started, replaced];
        for _ in 0..=after {
            let digests = stores.each_ref().map(Store::digest);
            prop_assert_eq!(digests, [digests[0]; 3], "at revision {}", stores[0].applied());
            log.append(&mut stores);
        }
    }

    #[test]
    fn the_order_of_writes_does_not_count_c43(
        values in proptest::collection::btree_map(any::<u16>(), any::<u64>(), 1..50),
        seed in any::<u64>(),
    ) {
        let mut shuffled: Vec<(u16, u64)> = values.clone().into_iter().collect();
        shuffled.sort_by_key(|(key, _)| digest::hash([seed, u64::from(*key), 0, 0]));
        let written = |values: &[(u16, u64)]| {
            let mut store = Store::new();
            for (key, value) in values {
                store.apply(Index(1), &Command::Put { key: &key.to_be_bytes(), value: &value.to_be_bytes() });
            }
            store.digest()
        };
        prop_assert_eq!(written(&shuffled), written(&values.into_iter().collect::<Vec<_>>()));
    }
}

#[test]
fn any_difference_in_state_changes_the_digest_c43() {
    type Writes<'a> = &'a [(u64, Command<'a>)];
    let (a, b) = (b"a".as_slice(), b"b".as_slice());
    let states: [Writes<'_>; 9] = [
        &[],
        &[(1, update(a, b""))],
        &[(1, update(b, b""))],
        &[(2, update(a, b""))],
        &[(1, update(a, b"\0"))],
        &[(1, update(a, b"")), (2, update(a, b""))],
        &[(1, update(a, b"")), (2, Command::Remove { key: a }), (2, update(a, b""))],
        &[(1, update(a, b"")), (1, update(b, b""))],
        &[(1, Command::OpenSession)],
    ];
    let mut digests: Vec<u64> = Vec::new();
    for writes in states {
        let mut store = Store::new();
        for (revision, command) in writes {
            store.execute(Index(*revision), Origin::default(), command);
        }
        digests.push(store.digest());
    }
    // A key that was recreated at its last revision has the same hash, whatever its earlier history.
    assert_eq!(digests.remove(6), digests[3]);
    digests.sort_unstable();
    digests.dedup();
    assert_eq!(digests.len(), 8);
}

#[test]
fn removed_state_leaves_no_trace_in_the_digest_c43() {
    let mut store = Store::new();
    for number in 0..1_000u64 {
        store.apply(Index(number + 1), &Command::Update { key: &(number % 10).to_be_bytes(), value: b"x" });
    }
    for number in 0..10u64 {
        store.apply(Index(number + 1_001), &Command::Remove { key: &number.to_be_bytes() });
    }
    assert_eq!(store.digest(), 0);
}

/// Other releases compute the same digests. Changing these values requires a new definition number (protocol/spec/peer-protocol.md).
#[test]
fn the_definition_is_fixed_c43() {
    let mut store = Store::new();
    store.execute(Index(1), Origin::default(), &Command::Put { key: b"key", value: b"value" });
    let key = store.digest();
    let origin = |sequence| Origin {
        session: SessionId(2),
        sequence: Sequence(sequence),
        log_time: LogTime(7),
        ..Origin::default()
    };
    store.execute(Index(2), origin(0), &Command::OpenSession);
    let opened = store.digest();
    store.execute(Index(3), origin(1), &Command::Put { key: b"key", value: b"" });
    let expected = [13_295_227_477_652_156_075, 17_637_262_392_367_968_096, 17_194_057_479_591_718_167];
    assert_eq!([key, opened, store.digest()], expected);
}
