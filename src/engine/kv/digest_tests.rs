//! The digest depends only on the state, not on the history that produced it.

use proptest::prelude::*;
use protocol::command::{Command, Operation};
use protocol::format::ClusterIdentity;
use protocol::transaction::{Step, TransactionBuilder, Ttl};
use protocol::{EntryId, Position, Sequence, Term};

use super::sessions::Origin;
use super::*;

/// One entry of a log.
#[derive(Clone, Debug)]
enum Entry {
    Update(u8, Vec<u8>),
    Remove(u8),
    Increment(u8),
    Open,
    Close(usize),
    KeepAlive(usize),
    /// A write in a session. The fields are the session, the sequence number relative to the session's last one, and the key.
    Once(usize, i64, u8),
    Ask(usize, i64),
    /// Log time passes, in seconds.
    Wait(u64),
    /// Opens a lease with this TTL in seconds.
    Lease(u64),
    /// A transaction in a session, on keys 0 to 8. Each key's number selects its TTL.
    WriteWithTtl(usize, i64, Vec<(u8, u8)>),
    RemoveEnded,
}

fn entry() -> impl Strategy<Value = Entry> {
    let session = 0..4usize;
    let distance = prop_oneof![6 => Just(1i64), 2 => -3..3i64, 1 => -300..600i64];
    prop_oneof![
        4 => (0..9u8, proptest::collection::vec(any::<u8>(), 0..40)).prop_map(|(key, value)| Entry::Update(key, value)),
        2 => (0..9u8).prop_map(Entry::Remove),
        1 => (0..9u8).prop_map(Entry::Increment),
        1 => Just(Entry::Open),
        1 => session.clone().prop_map(Entry::Close),
        1 => session.clone().prop_map(Entry::KeepAlive),
        9 => (session.clone(), distance.clone(), 0..9u8).prop_map(|(at, distance, key)| Entry::Once(at, distance, key)),
        1 => (session, distance).prop_map(|(at, distance)| Entry::Ask(at, distance)),
        1 => (0..200u64).prop_map(Entry::Wait),
        2 => (2..100u64).prop_map(Entry::Lease),
        5 => (0..4usize, Just(1i64), proptest::collection::vec((0..9u8, any::<u8>()), 1..4))
            .prop_map(|(at, distance, keys)| Entry::WriteWithTtl(at, distance, keys)),
        2 => Just(Entry::RemoveEnded),
    ]
}

/// Turns each [`Entry`] into a command.
#[derive(Default)]
struct Log {
    index: u64,
    seconds: u64,
    /// The session ids, each with its last sequence number.
    sessions: Vec<(u64, i64)>,
}

impl Log {
    /// Applies the next entry to each store.
    fn apply(&mut self, entry: &Entry, stores: &mut [&mut Store]) {
        self.index += 1;
        let session_at = |at: usize| self.sessions.get(at).map_or((77, 0), |session| *session);
        let (mut session, mut sequence) = (0, 0);
        let key: [u8; 1];
        let mut builder = TransactionBuilder::default();
        let command = match entry {
            Entry::Lease(seconds) => {
                self.sessions.insert(0, (self.index, 0));
                Command::OpenLease { ttl_ms: seconds * 1_000 }
            }
            Entry::RemoveEnded => Command::RemoveEnded,
            Entry::WriteWithTtl(at, distance, keys) => {
                let (id, last) = session_at(*at);
                (session, sequence) = (id, last + distance);
                if let Some((_, last)) = self.sessions.get_mut(*at) {
                    *last = sequence;
                }
                for (key, lasts) in keys {
                    let key = std::slice::from_ref(key);
                    let lasts = match lasts % 4 {
                        0 => Ttl::AsBefore,
                        1 => Ttl::Forever,
                        2 => Ttl::For(u64::from(*lasts) * 500),
                        _ => Ttl::With(SessionId(id)),
                    };
                    let step = Step::change(Operation::Update { key, value: b"lasting" }).with_ttl(lasts);
                    assert!(builder.then(step) && builder.then(Step::get(key)));
                }
                Command::Transaction(builder.transaction())
            }
            Entry::Update(at, value) => {
                key = [*at];
                Command::Update { key: &key, value }
            }
            Entry::Remove(at) => {
                key = [*at];
                Command::Remove { key: &key }
            }
            Entry::Increment(at) => {
                key = [*at];
                Command::Increment { key: &key, by: 3 }
            }
            Entry::Open => {
                self.sessions.insert(0, (self.index, 0));
                Command::OpenSession
            }
            Entry::Close(at) => {
                session = session_at(*at).0;
                Command::CloseSession
            }
            Entry::KeepAlive(at) => {
                session = session_at(*at).0;
                Command::KeepAlive
            }
            Entry::Once(at, distance, number) => {
                let (id, last) = session_at(*at);
                (session, sequence) = (id, (last + distance).max(0));
                key = [*number];
                if let Some((_, last)) = self.sessions.get_mut(*at) {
                    *last = sequence.max(*last);
                }
                match number % 3 {
                    0 => Command::Put { key: &key, value: b"1" },
                    1 => Command::CompareAndSet { key: &key, expected: Index(3), value: b"x" },
                    _ => Command::Increment { key: &key, by: -1 },
                }
            }
            Entry::Ask(at, distance) => {
                let (id, last) = session_at(*at);
                let sequence = Sequence((last + distance).max(0).cast_unsigned());
                Command::QueryOutcome { session: SessionId(id), sequence }
            }
            Entry::Wait(seconds) => {
                self.seconds += seconds;
                Command::KeepAlive
            }
        };
        let sequence = Sequence(sequence.cast_unsigned());
        let origin = Origin {
            session: SessionId(session),
            sequence,
            log_time: LogTime(self.seconds * 1_000),
            ..Origin::default()
        };
        for store in stores {
            store.execute(Index(self.index), origin, &command);
            store.publish(Index(self.index));
        }
    }
}

/// Simulates a snapshot of the store: encodes and decodes the sessions, and copies the keys in order.
fn copied(store: &Store) -> Restored {
    let mut reader = store.reader();
    let pinned = reader.pin();
    let mut builder = Builder::new();
    pinned.range(b"", None).with_expiry().for_each(|(item, ends)| {
        builder.push_with_expiry(&item, ends).expect("a list is in order");
    });
    let decoded = |session: &Arc<Session>| {
        let mut bytes = Vec::new();
        session.encode(&mut bytes);
        Session::decode(&bytes).expect("it was encoded")
    };
    Restored {
        users: Default::default(),
        position: Position { id: EntryId { term: Term(1), index: store.applied() }, ..Position::default() },
        identity: ClusterIdentity { cluster: protocol::ClusterId(1), members: Vec::new() },
        configuration: None,
        sessions: store.capture_sessions().iter().map(decoded).collect(),
        built: builder.finish(store.applied()),
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: crate::amount(16, 64),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_snapshot_has_the_digest_of_the_log_c43(
        before in proptest::collection::vec(entry(), 1..300),
        after in proptest::collection::vec(entry(), 0..100),
    ) {
        let (mut log, mut first) = (Log::default(), Store::new());
        before.iter().for_each(|entry| log.apply(entry, &mut [&mut first]));
        let mut started = Store::restore(copied(&first));
        let mut replaced = Store::new();
        drop(replaced.replace(copied(&first)));
        prop_assert_eq!((started.digest(), replaced.digest()), (first.digest(), first.digest()));
        for entry in &after {
            log.apply(entry, &mut [&mut first, &mut started, &mut replaced]);
            prop_assert_eq!((started.digest(), replaced.digest()), (first.digest(), first.digest()), "{:?}", entry);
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
    let update = |key, value| Command::Update { key, value };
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

/// Other releases compute the same digests. Changing these values requires a new definition number (docs/internals/peer-protocol.md).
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
