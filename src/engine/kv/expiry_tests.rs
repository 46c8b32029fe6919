//! Tests of key expiry, leases and transactions (C-48, C-50, C-52): entry by entry, and with random logs against a model.

use protocol::command::{Command, Operation};
use protocol::transaction::{
    Action, CompareTarget, Comparison, Condition, Results, Step, StepResult, TransactionBuilder, Ttl,
};
use protocol::Sequence;

use super::sessions::Origin;
use super::*;

/// A log whose entry times are set by the test.
#[derive(Default)]
struct Log {
    store: Store,
    /// The current log time in milliseconds.
    time: u64,
}

impl Log {
    fn entry(&mut self, origin: Origin, command: &Command<'_>) -> Outcome {
        let revision = self.store.applied().next();
        let origin = Origin { log_time: LogTime(self.time), ..origin };
        let reply = self.store.execute(revision, origin, command);
        self.store.publish(revision);
        match reply {
            Reply::Executed(executed) => executed.outcome,
            Reply::Fate(fate) => panic!("nothing was asked: {fate:?}"),
        }
    }

    fn lease(&mut self, ttl_ms: u64) -> SessionId {
        assert_eq!(self.entry(Origin::default(), &Command::OpenLease { ttl_ms }), Outcome::LeaseOpened { ttl_ms });
        SessionId(self.store.applied().0)
    }

    /// A transaction without conditions.
    fn steps(&mut self, steps: &[Step<'_>]) -> Outcome {
        let mut builder = TransactionBuilder::default();
        assert!(steps.iter().all(|step| builder.then(*step)));
        self.entry(Origin::default(), &Command::Transaction(builder.transaction()))
    }

    fn put(&mut self, key: &[u8], lasts: Ttl) -> Outcome {
        self.steps(&[Step::change(Operation::Put { key, value: b"v" }).with_ttl(lasts)])
    }

    fn results(&mut self) -> Vec<u8> {
        self.store.take_results().expect("a transaction was done").to_vec()
    }

    fn keys(&self) -> Vec<Vec<u8>> {
        let mut reader = self.store.reader();
        let pinned = reader.pin();
        pinned.range(b"", None).map(|item| item.key.to_vec()).collect()
    }
}

const HELD: Outcome = Outcome::TransactionResult { held: true };

fn refused(position: u16, why: Refusal) -> Outcome {
    Outcome::TransactionRefused { position, why }
}

#[test]
fn a_key_expires_by_an_entry_and_never_early_c50() {
    let mut log = Log { time: 1_000, ..Log::default() };
    assert_eq!(log.put(b"k", Ttl::For(500)), HELD);
    assert_eq!(log.store.next_expiry(), Some(LogTime(1_500)));
    log.time = 1_499;
    assert_eq!(log.entry(Origin::default(), &Command::RemoveEnded), Outcome::Ended);
    assert_eq!(log.keys(), [b"k"], "it has a millisecond left");
    log.time = 1_500;
    assert_eq!(log.keys(), [b"k"], "time alone removes nothing");
    log.entry(Origin::default(), &Command::RemoveEnded);
    assert_eq!((log.keys().len(), log.store.keys(), log.store.next_expiry()), (0, 0, None));
}

/// The key has expired but has not been removed yet. Every command must treat the key as missing.
#[test]
fn a_command_finds_no_key_whose_time_has_passed_c50() {
    let put = Command::Put { key: b"k", value: b"new" };
    let (remove, add) = (Command::Remove { key: b"k" }, Command::Increment { key: b"k", by: 1 });
    let cas = Command::CompareAndSet { key: b"k", expected: Index(0), value: b"new" };
    let table = [
        (put, Outcome::Created),
        (remove, Outcome::NotFound),
        (add, Outcome::Number { sum: 1, created: true }),
        (cas, Outcome::Created),
    ];
    for (command, outcome) in table {
        let mut log = Log::default();
        log.put(b"k", Ttl::For(500));
        log.put(b"other", Ttl::For(500));
        log.time = 500;
        assert_eq!(log.entry(Origin::default(), &command), outcome, "{command:?}");
        let revision = log.store.applied();
        let found = log.store.get(b"k").map(|found| (found.create_revision, found.version));
        let exists = command != remove;
        assert_eq!(found, exists.then_some((revision, 1)), "its history begins anew");
        assert_eq!(log.store.ends(b"k"), exists.then_some(Expiry::Never));
        assert_eq!(log.store.keys(), 1 + u64::from(exists), "a key that nobody names waits for its own entry");
    }
}

#[test]
fn one_entry_removes_a_bounded_number_of_keys_c50() {
    let mut log = Log::default();
    let count = crate::limits::KEYS_EXPIRED_PER_ENTRY as u64 + 10;
    for number in 0..count {
        log.put(&number.to_be_bytes(), Ttl::For(10));
    }
    log.time = 10;
    log.entry(Origin::default(), &Command::RemoveEnded);
    assert_eq!(log.store.keys(), 10);
    assert_eq!(log.keys()[0], (count - 10).to_be_bytes(), "in the order of their deadlines and names");
    assert!(log.store.next_expiry().is_some_and(|end| end <= LogTime(10)), "the next entry is due");
    log.entry(Origin::default(), &Command::RemoveEnded);
    assert_eq!(log.store.keys(), 0);
}

#[test]
fn a_write_without_a_ttl_keeps_the_expiry() {
    let mut log = Log::default();
    log.put(b"k", Ttl::For(500));
    log.time = 100;
    log.entry(Origin::default(), &Command::Update { key: b"k", value: b"w" });
    assert_eq!(log.store.ends(b"k"), Some(Expiry::At(LogTime(500))));
    let keep = |lasts| Step { action: Action::Keep { key: b"k" }, lasts, may_be_refused: false };
    assert_eq!(log.steps(&[keep(Ttl::For(500))]), HELD);
    let found = log.store.get(b"k").expect("it is there");
    assert_eq!((found.value, found.version, found.create_revision), (&b"w"[..], 3, Index(1)));
    assert_eq!(log.store.ends(b"k"), Some(Expiry::At(LogTime(600))));
    log.steps(&[keep(Ttl::Forever)]);
    assert_eq!((log.store.ends(b"k"), log.store.next_expiry()), (Some(Expiry::Never), None));
    let missing = Step { action: Action::Keep { key: b"none" }, ..keep(Ttl::Forever) };
    assert_eq!(log.steps(&[missing]), refused(0, Refusal::NotFound));
}

#[test]
fn all_keys_of_a_lease_are_removed_at_one_revision_c52() {
    for closes in [true, false] {
        let mut log = Log::default();
        let session = log.lease(10_000);
        let (leader, address) = (b"leader".as_slice(), b"address".as_slice());
        log.put(leader, Ttl::With(session));
        log.put(address, Ttl::With(session));
        log.put(b"other", Ttl::Forever);
        log.time = 10_000;
        log.entry(Origin::default(), &Command::RemoveEnded);
        assert_eq!(log.keys().len(), 3, "until then it is there for certain");
        log.time += 1;
        let mut reader = log.store.reader();
        let revision = log.store.applied();
        let (origin, command) = match closes {
            true => (Origin { session, ..Origin::default() }, Command::CloseSession),
            false => (Origin::default(), Command::RemoveEnded),
        };
        log.entry(origin, &command);
        assert_eq!(reader.pin().applied(), revision.next());
        assert_eq!(log.keys(), [b"other"]);
        assert_eq!(log.put(leader, Ttl::With(session)), refused(0, Refusal::OwnerEnded), "it owns nothing more");
    }
}

/// A lease that is used too late is reported as expired, and none of its keys remain.
#[test]
fn leases_are_extended_in_slices_and_their_snapshot_records_say_so_c87() {
    let mut log = Log::default();
    log.store.reach_level(Index(1), 7);
    log.store.set_slice_keys(2);
    let native = log.lease(10_000);
    for (name, ttl_ms) in [(1, 5_000), (2, 10_000), (3, 10_000), (4, 20_000)] {
        log.entry(Origin::default(), &Command::OpenNamedLease { name, ttl_ms });
    }
    let (now, mut slices) = (LogTime(6_000), 0);
    while slices == 0 || log.store.is_unfinished() {
        log.store.extend_leases(now);
        log.store.publish(log.store.applied());
        slices += 1;
    }
    let left: Vec<u64> =
        log.store.leases(UserId::LOCAL, SessionId(native.0 - 1), now).map(|lease| lease.left_ms).collect();
    assert_eq!(left, [4_000, 0, 10_000, 10_000, 20_000], "a native and an overdue lease stay as they are");
    assert!(slices > 1);

    let decode = |session: &Arc<Session>| {
        let mut record = Vec::new();
        session.encode(&mut record);
        Session::decode(&record).expect("a valid record")
    };
    let restored = Sessions::restore(log.store.capture_sessions().iter().map(decode).collect());
    assert_eq!(restored.capture(), log.store.capture_sessions());
    assert_eq!(restored.digest(), log.store.sessions().digest());
}

#[test]
fn a_write_with_an_expired_lease_creates_nothing_c52() {
    let mut log = Log::default();
    let session = log.lease(10_000);
    log.put(b"lock", Ttl::With(session));
    log.time = 10_001;
    let origin = Origin { session, sequence: Sequence(1), ..Origin::default() };
    let late = Command::Update { key: b"lock", value: b"mine" };
    assert_eq!(log.entry(origin, &late), Outcome::SessionExpired);
    assert_eq!(log.keys().len(), 0, "no other entry had to come");
    let keep = Origin { session, ..Origin::default() };
    assert_eq!(log.entry(keep, &Command::KeepAlive), Outcome::SessionExpired);
}

#[test]
fn using_a_lease_keeps_its_keys_c52() {
    let mut log = Log::default();
    let session = log.lease(10_000);
    log.put(b"lock", Ttl::With(session));
    for _ in 0..5 {
        log.time += 10_000;
        assert_eq!(log.entry(Origin { session, ..Origin::default() }, &Command::KeepAlive), Outcome::SessionKept);
        log.entry(Origin::default(), &Command::RemoveEnded);
    }
    assert_eq!(log.keys(), [b"lock"]);
}

/// The create revision is a lock's fencing token, so each new holder must get a different one.
#[test]
fn a_new_lease_resets_the_create_revision_c52() {
    let mut log = Log::default();
    let (one, two) = (log.lease(10_000), log.lease(10_000));
    let update = |session| Step::change(Operation::Update { key: b"lock", value: b"v" }).with_ttl(Ttl::With(session));
    let mut created = Vec::new();
    for session in [one, one, two, one] {
        assert_eq!(log.steps(&[update(session)]), HELD);
        created.push(log.store.get(b"lock").expect("it is there").create_revision.0);
    }
    assert_eq!(created, [3, 3, 5, 6]);
    assert_eq!(log.store.keys(), 1);
    // Removing the previous lease does not remove the key.
    log.entry(Origin { session: two, ..Origin::default() }, &Command::CloseSession);
    assert_eq!(log.keys(), [b"lock"]);
}

#[test]
fn a_lease_owns_a_bounded_number_of_keys_c52() {
    let mut log = Log::default();
    let session = log.lease(10_000);
    let max = crate::limits::KEYS_PER_LEASE_MAX as u64;
    let keys: Vec<[u8; 8]> = (0..=max).map(u64::to_be_bytes).collect();
    let own = |key| Step::change(Operation::Update { key, value: b"v" }).with_ttl(Ttl::With(session));
    let all: Vec<Step<'_>> = keys.iter().map(|key| own(key)).collect();
    assert_eq!(log.steps(&all), refused(max as u16, Refusal::OwnsTooMany));
    assert_eq!(log.store.keys(), 0, "nothing was done");
    assert_eq!(log.steps(&all[1..]), HELD);
    assert_eq!(log.steps(&[all[0]]), refused(0, Refusal::OwnsTooMany));
    assert_eq!(log.steps(&[Step::change(Operation::Remove { key: &keys[1] }), all[0]]), HELD, "one for another");
    let session_of_writes = {
        log.entry(Origin::default(), &Command::OpenSession);
        SessionId(log.store.applied().0)
    };
    assert_eq!(log.put(b"k", Ttl::With(session_of_writes)), refused(0, Refusal::OwnerEnded), "it is no lease");
}

#[test]
fn conditions_choose_the_steps_c48() {
    let mut log = Log::default();
    let session = log.lease(10_000);
    log.put(b"owned", Ttl::With(session));
    log.entry(Origin::default(), &Command::Put { key: b"k", value: b"m" });
    log.entry(Origin::default(), &Command::Update { key: b"k", value: b"m" });
    let is = |key, fact, is| Condition { key, fact, is };
    let (equal, unequal, less, greater) =
        (Comparison::Equal, Comparison::Unequal, Comparison::Less, Comparison::Greater);
    let (k, none): (&[u8], &[u8]) = (b"k", b"none");
    let table = [
        (Condition::exists(k), true),
        (Condition::exists(none), false),
        (Condition::missing(none), true),
        (Condition::unchanged(k, Index(4)), true),
        (Condition::unchanged(k, Index(3)), false),
        (is(k, CompareTarget::CreateRevision(Index(3)), equal), true),
        (is(k, CompareTarget::Version(2), equal), true),
        (is(k, CompareTarget::Version(3), less), true),
        (is(k, CompareTarget::Version(2), greater), false),
        (is(k, CompareTarget::Value(b"m"), equal), true),
        (is(k, CompareTarget::Value(b"l"), greater), true),
        (is(k, CompareTarget::Value(b"n"), less), true),
        (is(none, CompareTarget::Value(b""), equal), false),
        (is(none, CompareTarget::Value(b""), unequal), true),
        (is(none, CompareTarget::Value(b"x"), less), false),
        (is(b"owned", CompareTarget::Owner(session), equal), true),
        (is(k, CompareTarget::Owner(session), equal), false),
        (is(k, CompareTarget::Owner(SessionId(0)), equal), true),
    ];
    for (condition, held) in table {
        let mut builder = TransactionBuilder::default();
        assert!(builder.condition(Condition::exists(k)) && builder.condition(condition));
        assert!(builder.then(Step::get(k)) && builder.otherwise(Step::get(none)));
        let outcome = log.entry(Origin::default(), &Command::Transaction(builder.transaction()));
        assert_eq!(outcome, Outcome::TransactionResult { held }, "{condition:?}");
        let results = log.results();
        let found = matches!(Results::decode(&results).unwrap().next(), Some(StepResult::Found { .. }));
        assert_eq!(found, held);
    }
}

#[test]
fn steps_see_those_before_and_a_refusal_undoes_all_c48() {
    let mut log = Log::default();
    let key: &[u8] = b"k";
    let put = Step::change(Operation::Put { key, value: b"1" });
    let add = Step::change(Operation::Increment { key, by: 2 });
    let remove = Step::change(Operation::Remove { key });
    let keep = Step { action: Action::Keep { key }, lasts: Ttl::For(9), may_be_refused: false };
    assert_eq!(log.steps(&[put, add, put]), refused(2, Refusal::Exists));
    assert_eq!(log.store.keys(), 0);
    let steps = [remove.or_not(), put, add, put.or_not(), keep, Step::get(key), remove, Step::get(key)];
    assert_eq!(log.steps(&steps), HELD);
    let results = log.results();
    let mut results = Results::decode(&results).unwrap();
    assert_eq!(results.next(), Some(StepResult::Missing));
    assert_eq!(results.next(), Some(StepResult::Created));
    assert_eq!(results.next(), Some(StepResult::Number { sum: 3, created: false }));
    assert_eq!(results.next(), Some(StepResult::Exists));
    assert_eq!(results.next(), Some(StepResult::Updated));
    let revision = Index(2);
    let versioned = Versioned { value: b"3", revision, create_revision: revision, version: 3 };
    assert_eq!(results.next(), Some(StepResult::Found { versioned, ends: Expiry::At(LogTime(9)) }));
    assert_eq!((results.next(), results.next()), (Some(StepResult::Removed), Some(StepResult::Missing)));
    assert_eq!((results.next(), log.store.keys(), log.store.next_expiry()), (None, 0, None));
    // A step that keeps the value keeps the one written by earlier steps, in the stored state too.
    assert_eq!(log.steps(&[put, add, keep]), HELD);
    assert_eq!(log.store.get(key).map(|found| (found.value.to_vec(), found.version)), Some((b"3".to_vec(), 3)));
}

#[test]
fn oversized_results_are_refused_before_anything_is_written_c48() {
    let mut log = Log::default();
    let value = vec![7; crate::limits::VALUE_BYTES_MAX / 2 + 40_000];
    log.entry(Origin::default(), &Command::Put { key: b"k", value: &value });
    let remove = Step::change(Operation::Remove { key: b"k" });
    assert_eq!(log.steps(&[Step::get(b"k"), Step::get(b"k"), remove]), refused(1, Refusal::ResultsTooLarge));
    assert_eq!(log.steps(&[Step::get(b"k"), remove]), HELD);
}

/// Changing a key's TTL rewrites its value. A short request must not be able to copy gigabytes.
#[test]
fn bytes_rewritten_for_ttl_changes_are_bounded_c48() {
    let mut log = Log::default();
    let value = vec![7; crate::limits::VALUE_BYTES_MAX];
    log.entry(Origin::default(), &Command::Put { key: b"k", value: &value });
    let keep = Step { action: Action::Keep { key: b"k" }, lasts: Ttl::For(9), may_be_refused: false };
    assert_eq!(log.steps(&[keep]), HELD);
    assert_eq!(log.steps(&[keep, keep]), refused(1, Refusal::ResultsTooLarge));
}

/// A retry gets the original results, not the values that its reads would find now.
#[test]
fn a_retry_gets_the_original_results_c48() {
    let mut log = Log::default();
    log.entry(Origin::default(), &Command::OpenSession);
    let session = SessionId(log.store.applied().0);
    let mut builder = TransactionBuilder::default();
    assert!(builder.then(Step::change(Operation::Increment { key: b"k", by: 1 })) && builder.then(Step::get(b"k")));
    let origin = |sequence| Origin { session, sequence: Sequence(sequence), ..Origin::default() };
    assert_eq!(log.entry(origin(1), &Command::Transaction(builder.transaction())), HELD);
    let first = log.results();
    log.entry(Origin::default(), &Command::Update { key: b"k", value: b"9" });
    assert_eq!(log.entry(origin(1), &Command::Transaction(builder.transaction())), HELD);
    assert_eq!(log.results(), first);
    assert_eq!(log.store.get(b"k").map(|found| found.value), Some(&b"9"[..]), "and nothing is done");
    // Once later transactions have evicted the results, a retry learns only which list of steps ran.
    let large = vec![1; 10_000];
    log.entry(Origin::default(), &Command::Put { key: b"large", value: &large });
    let mut read = TransactionBuilder::default();
    assert!(read.then(Step::get(b"large")));
    for sequence in [2, 3] {
        log.entry(origin(sequence), &Command::Transaction(read.transaction()));
    }
    assert_eq!(log.entry(origin(1), &Command::Transaction(builder.transaction())), HELD);
    assert_eq!(log.store.take_results(), None);
    assert!(log.store.sessions().bytes() < 40_000);
}

/// Random logs of transactions, plain writes, leases and expiry entries. After each entry the store must equal the model.
mod model {
    use std::collections::{BTreeMap, BTreeSet};

    use protocol::command::Leases;

    use super::*;
    use crate::random::SplitMix64;

    const KEYS: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];
    const VALUES: [&[u8]; 4] = [b"", b"1", b"text", b"9223372036854775807"];

    #[derive(Clone, Default)]
    struct Model {
        keys: BTreeMap<Vec<u8>, Held>,
        /// The time to live of each lease, and the last log time at which it can be renewed.
        leases: BTreeMap<SessionId, (u64, u64)>,
        /// The revision of the entry being executed.
        revision: Index,
        now: u64,
    }

    /// A key's state. The default value is how conditions see a missing key.
    #[derive(Clone, Default)]
    struct Held {
        value: Vec<u8>,
        revision: Index,
        create_revision: Index,
        version: u64,
        ends: Expiry,
    }

    impl Held {
        fn versioned(&self) -> Versioned<'_> {
            let Self { revision, create_revision, version, .. } = *self;
            Versioned { value: &self.value, revision, create_revision, version }
        }
    }

    impl Model {
        /// The outcome of a command, and its encoded results.
        fn execute(&mut self, command: &Command<'_>) -> (Outcome, Option<Vec<u8>>) {
            let now = self.now;
            let outcome = match *command {
                Command::Transaction(transaction) => return self.transact(&transaction),
                Command::OpenLease { ttl_ms } => {
                    self.leases.insert(SessionId(self.revision.0), (ttl_ms, now + ttl_ms));
                    Outcome::LeaseOpened { ttl_ms }
                }
                Command::KeepLeases(leases) => {
                    return (Outcome::SessionKept, Some(leases.map(|lease| u8::from(self.keep(lease))).collect()));
                }
                Command::CloseLease { lease } => {
                    self.leases.remove(&lease).map_or(Outcome::SessionExpired, |_| Outcome::SessionClosed)
                }
                Command::RemoveEnded => {
                    self.remove_due(&KEYS);
                    self.leases.retain(|_, (_, until)| now <= *until);
                    Outcome::Ended
                }
                _ => {
                    let step = Step::change(command.operation().expect("the others are plain writes"));
                    self.remove_due(&[step.key()]);
                    self.write(&step).unwrap_or_else(Outcome::from)
                }
            };
            self.keys.retain(|_, held| !matches!(held.ends, Expiry::With(owner) if !self.leases.contains_key(&owner)));
            (outcome, None)
        }

        fn keep(&mut self, lease: SessionId) -> bool {
            let in_time = self.leases.get_mut(&lease).filter(|(_, until)| self.now <= *until);
            let Some((ttl_ms, until)) = in_time else { return false };
            *until = self.now + *ttl_ms;
            true
        }

        fn remove_due(&mut self, named: &[&[u8]]) {
            let is_due = |held: &Held| matches!(held.ends, Expiry::At(time) if time.0 <= self.now);
            self.keys.retain(|key, held| !(named.contains(&&key[..]) && is_due(held)));
        }

        fn transact(&mut self, transaction: &protocol::transaction::Transaction<'_>) -> (Outcome, Option<Vec<u8>>) {
            self.remove_due(&transaction.keys().collect::<Vec<_>>());
            let held = transaction.conditions().all(|condition| self.holds(&condition));
            let (mut draft, mut results) = (self.clone(), Vec::new());
            let branch =
                (0..).zip(transaction.steps()).filter(|(position, _)| (*position < transaction.then_count()) == held);
            for (position, step) in branch {
                match draft.step(&step) {
                    Ok(result) => result.encode(&mut results),
                    Err(why) => return (refused(position, why), None),
                }
            }
            *self = draft;
            (Outcome::TransactionResult { held }, Some(results))
        }

        fn holds(&self, condition: &Condition<'_>) -> bool {
            let held = self.keys.get(condition.key).cloned().unwrap_or_default();
            let order = match (condition.fact, held.ends) {
                (CompareTarget::Revision(revision), _) => held.revision.cmp(&revision),
                (CompareTarget::CreateRevision(revision), _) => held.create_revision.cmp(&revision),
                (CompareTarget::Version(version), _) => held.version.cmp(&version),
                (CompareTarget::Value(_), _) if held.version == 0 => return condition.is == Comparison::Unequal,
                (CompareTarget::Value(value), _) => held.value[..].cmp(value),
                (CompareTarget::Owner(session), Expiry::With(owner)) => owner.cmp(&session),
                (CompareTarget::Owner(session), _) => SessionId(0).cmp(&session),
                (other, _) => unreachable!("{other:?} is not drawn"),
            };
            match condition.is {
                Comparison::Equal => order.is_eq(),
                Comparison::Unequal => order.is_ne(),
                Comparison::Less => order.is_lt(),
                Comparison::Greater => order.is_gt(),
            }
        }

        fn step(&mut self, step: &Step<'_>) -> Result<StepResult<'_>, Refusal> {
            if let Action::Get { key } = step.action {
                let Some(held) = self.keys.get(key) else { return Ok(StepResult::Missing) };
                return Ok(StepResult::Found { versioned: held.versioned(), ends: held.ends });
            }
            Ok(match (self.write(step), step.may_be_refused) {
                (Ok(Outcome::Created), _) => StepResult::Created,
                (Ok(Outcome::Removed), _) => StepResult::Removed,
                (Ok(Outcome::Number { sum, created }), _) => StepResult::Number { sum, created },
                (Ok(_), _) => StepResult::Updated,
                (Err(Refusal::Exists), true) => StepResult::Exists,
                (Err(Refusal::NotFound), true) => StepResult::Missing,
                (Err(Refusal::Mismatch(revision)), true) => StepResult::Mismatch(revision),
                (Err(Refusal::NotANumber), true) => StepResult::NotANumber,
                (Err(Refusal::Overflow), true) => StepResult::Overflow,
                (Err(why), _) => return Err(why),
            })
        }

        fn write(&mut self, step: &Step<'_>) -> Result<Outcome, Refusal> {
            let old = self.keys.get(step.key()).cloned().unwrap_or_default();
            let created = old.version == 0;
            let written = if created { Outcome::Created } else { Outcome::Updated };
            let (outcome, value) = match step.action {
                Action::Change(Operation::Remove { key }) => {
                    return self.keys.remove(key).map(|_| Outcome::Removed).ok_or(Refusal::NotFound);
                }
                Action::Change(Operation::Put { .. }) if !created => return Err(Refusal::Exists),
                Action::Change(Operation::CompareAndSet { expected, .. }) if expected != old.revision => {
                    return Err(Refusal::Mismatch(old.revision));
                }
                Action::Change(Operation::Increment { by, .. }) => {
                    let number = if created { Ok(0) } else { String::from_utf8_lossy(&old.value).parse::<i64>() };
                    let sum = number.or(Err(Refusal::NotANumber))?.checked_add(by).ok_or(Refusal::Overflow)?;
                    (Outcome::Number { sum, created }, sum.to_string().into_bytes())
                }
                Action::Change(operation) => (written, operation.value().to_vec()),
                Action::Keep { .. } if created => return Err(Refusal::NotFound),
                _ => (written, old.value),
            };
            let ends = match step.lasts {
                Ttl::Forever => Expiry::Never,
                Ttl::For(ms) => Expiry::At(LogTime(self.now + ms)),
                Ttl::With(owner) if self.leases.contains_key(&owner) => Expiry::With(owner),
                Ttl::With(_) => return Err(Refusal::OwnerEnded),
                _ => old.ends,
            };
            let is_new = created || (matches!(ends, Expiry::With(_)) && ends != old.ends);
            let (create_revision, version) =
                if is_new { (self.revision, 1) } else { (old.create_revision, old.version + 1) };
            self.keys
                .insert(step.key().to_vec(), Held { value, revision: self.revision, create_revision, version, ends });
            Ok(outcome)
        }

        fn next_expiry(&self) -> Option<LogTime> {
            let deadline = |held: &Held| if let Expiry::At(time) = held.ends { Some(time) } else { None };
            let overdue = self.leases.values().map(|(_, until)| LogTime(until + 1));
            self.keys.values().filter_map(deadline).chain(overdue).min()
        }
    }

    /// One random log. Durations are within 1 ms of a multiple of 500 ms, so that entries often fall on a deadline or next to it.
    struct Run {
        random: SplitMix64,
        log: Log,
        model: Model,
        /// The newest leases, including expired and closed ones.
        leases: [SessionId; 2],
    }

    impl Run {
        fn entry(&mut self) -> Outcome {
            self.log.time += self.pick(&[0, 0, 0, 0, 1, 499, 500, 500]);
            (self.model.now, self.model.revision) = (self.log.time, self.model.revision.next());
            let (mut builder, lease) = (self.transaction(), self.lease());
            let encoded = lease.0.to_le_bytes();
            let command = match self.random.below(14) {
                0 => {
                    self.leases = [self.leases[1], SessionId(self.model.revision.0)];
                    Command::OpenLease { ttl_ms: self.pick(&[2_000, 3_000]) }
                }
                1 | 2 => Command::KeepLeases(Leases::one(&encoded)),
                3 => Command::CloseLease { lease },
                4 | 5 => Command::RemoveEnded,
                6 | 7 => self.operation().into(),
                _ => Command::Transaction(builder.transaction()),
            };
            let (outcome, results) = self.model.execute(&command);
            assert_eq!(self.log.entry(Origin::default(), &command), outcome, "{command:?}");
            assert_eq!(
                self.log.store.take_results().as_deref(),
                results.as_deref(),
                "C-44, C-48: the results differ for {command:?}"
            );
            let (store, model) = (&self.log.store, &self.model);
            for key in KEYS {
                let expected = model.keys.get(key).map(|held| (held.versioned(), held.ends));
                assert_eq!(
                    store.get(key).zip(store.ends(key)),
                    expected,
                    "C-50, C-52: the keys differ after {command:?}"
                );
            }
            assert!(self.log.keys().iter().eq(model.keys.keys()), "{command:?}");
            assert_eq!(
                (store.keys(), store.next_expiry()),
                (model.keys.len() as u64, model.next_expiry()),
                "{command:?}"
            );
            outcome
        }

        fn transaction(&mut self) -> TransactionBuilder {
            use Comparison::{Equal, Greater, Less, Unequal};
            let mut builder = TransactionBuilder::default();
            for _ in 0..self.random.below(3) {
                let facts = [
                    CompareTarget::Revision(self.revision()),
                    CompareTarget::CreateRevision(self.revision()),
                    CompareTarget::Version(self.random.below(3)),
                    CompareTarget::Value(self.pick(&VALUES)),
                    CompareTarget::Owner(self.lease()),
                ];
                let is = self.pick(&[Equal, Unequal, Less, Greater]);
                assert!(builder.condition(Condition { key: self.pick(&KEYS), fact: self.pick(&facts), is }));
            }
            for _ in 0..=self.random.below(4) {
                assert!(builder.then(self.step()) && builder.otherwise(self.step()));
            }
            builder
        }

        fn step(&mut self) -> Step<'static> {
            let (key, change, owned) = (self.pick(&KEYS), Action::Change(self.operation()), Ttl::With(self.lease()));
            let step = Step {
                action: self.pick(&[change, change, change, Action::Get { key }, Action::Keep { key }]),
                lasts: self.pick(&[Ttl::AsBefore, Ttl::Forever, Ttl::For(500), Ttl::For(1_000), owned, owned]),
                may_be_refused: self.random.below(4) > 0,
            };
            step.with_ttl(if step.is_sound() { step.lasts } else { Ttl::AsBefore })
        }

        fn operation(&mut self) -> Operation<'static> {
            let (key, value, expected) = (self.pick(&KEYS), self.pick(&VALUES), self.revision());
            self.pick(&[
                Operation::Put { key, value },
                Operation::Update { key, value },
                Operation::Remove { key },
                Operation::CompareAndSet { key, expected, value },
                Operation::Increment { key, by: 1 },
            ])
        }

        /// The revision of some key.
        fn revision(&mut self) -> Index {
            let key = self.pick(&KEYS);
            self.model.keys.get(key).map_or(Index(0), |held| held.revision)
        }

        fn lease(&mut self) -> SessionId {
            self.leases[self.random.below(2) as usize]
        }

        fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
            choices[self.random.below(choices.len() as u64) as usize]
        }
    }

    #[test]
    fn expiry_leases_and_transactions_agree_with_the_model() {
        let mut outcomes = BTreeSet::new();
        for seed in 0..200 {
            println!("seed {seed}");
            let (log, model) = Default::default();
            let mut run = Run { random: SplitMix64::new(seed), log, model, leases: [SessionId(1); 2] };
            outcomes.extend((0..400).map(|_| format!("{:?}", run.entry())));
        }
        for part in ["held: true", "held: false", "OwnerEnded", "Overflow", "SessionClosed", "SessionExpired"] {
            assert!(outcomes.iter().any(|outcome| outcome.contains(part)), "no outcome with {part}");
        }
    }
}
