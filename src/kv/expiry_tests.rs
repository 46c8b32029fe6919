//! Tests of key expiry, leases and transactions (C-48, C-50, C-52): their limits, and their use with sessions.
//! The module `model_tests` has the rules for single commands.

use protocol::Sequence;
use protocol::command::{Command, Operation};
use protocol::program::{Instruction, Op, ProgramBuilder, When};
use protocol::transaction::{Action, Results, Step, StepResult, Ttl};

use super::for_tests::{HELD, execute_as, of_steps, reload_sessions};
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
        execute_as(&mut self.store, Origin { log_time: LogTime(self.time), ..origin }, command)
    }

    fn lease(&mut self, ttl_ms: u64) -> SessionId {
        assert_eq!(self.entry(Origin::default(), &Command::OpenLease { ttl_ms }), Outcome::LeaseOpened { ttl_ms });
        SessionId(self.store.applied().0)
    }

    /// A transaction without conditions.
    fn steps(&mut self, steps: &[Step<'_>]) -> Outcome {
        self.entry(Origin::default(), &Command::Transaction(of_steps(steps).transaction()))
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

fn refused(position: u16, why: Refusal) -> Outcome {
    Outcome::TransactionRefused { position, why }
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

    let restored = reload_sessions(&log.store.capture_sessions());
    assert_eq!(restored.capture(), log.store.capture_sessions());
    assert_eq!(restored.digest(), log.store.sessions().digest());
}

/// A lease that is used too late is reported as expired, and none of its keys remain.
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
    let value = vec![7; base::limits::VALUE_BYTES_MAX / 2 + 40_000];
    log.entry(Origin::default(), &Command::Put { key: b"k", value: &value });
    let remove = Step::change(Operation::Remove { key: b"k" });
    assert_eq!(log.steps(&[Step::get(b"k"), Step::get(b"k"), remove]), refused(1, Refusal::ResultsTooLarge));
    assert_eq!(log.steps(&[Step::get(b"k"), remove]), HELD);
}

/// Changing a key's TTL rewrites its value. A short request must not be able to copy gigabytes.
#[test]
fn bytes_rewritten_for_ttl_changes_are_bounded_c48() {
    let mut log = Log::default();
    let value = vec![7; base::limits::VALUE_BYTES_MAX];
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
    let mut builder = of_steps(&[Step::change(Operation::Increment { key: b"k", by: 1 }), Step::get(b"k")]);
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
    let mut read = of_steps(&[Step::get(b"large")]);
    for sequence in [2, 3] {
        log.entry(origin(sequence), &Command::Transaction(read.transaction()));
    }
    assert_eq!(log.entry(origin(1), &Command::Transaction(builder.transaction())), HELD);
    assert_eq!(log.store.take_results(), None);
    assert!(log.store.sessions().memory().allocated < 40_000);
}

#[test]
fn a_deadline_keeps_its_rule_through_renames_writes_and_snapshots_c366() {
    let mut log = Log::default();
    log.put(b"stored", Ttl::For(5_000));
    log.store.reach_level(log.store.applied(), protocol::downtime::TTL_RULES_LEVEL);
    for key in [&b"native"[..], b"kept", b"renamed", b"expired by redis"] {
        log.put(key, Ttl::For(5_000));
    }
    let mut program = ProgramBuilder::default();
    let instructions = [
        (&b"kept"[..], Op::Replace(b"w")),
        (b"renamed", Op::Rename(b"new name")),
        (b"expired by redis", Op::Expire(5_000)),
        (b"redis", Op::Set(b"v", 5_000)),
        (b"redis", Op::Rename(b"redis renamed")),
    ];
    for (key, op) in instructions {
        program.push(Instruction { key, op, when: When::Always, reports: false });
    }
    log.entry(Origin::default(), &Command::Program(program.program().expect("a program")));

    let digest = log.store.digest();
    log.store = Store::restore(super::for_tests::reloaded(&mut log.store));
    assert_eq!(log.store.digest(), digest);
    log.entry(Origin::default(), &Command::CountDowntime { total_ms: 7_200_000 });
    log.entry(Origin::default(), &Command::RemoveEnded);
    assert_eq!(log.keys(), [&b"kept"[..], b"native", b"new name"]);
    assert_eq!(log.store.next_expiry(), Some(LogTime(5_000)));
    assert_eq!(log.store.deadlines(), Deadlines { keys: 3, mean: LogTime(7_205_000) });
    log.time = 5_000;
    log.entry(Origin::default(), &Command::RemoveEnded);
    assert_eq!(log.store.keys(), 0);
}
