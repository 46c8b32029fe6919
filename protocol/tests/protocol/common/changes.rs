//! Sample generators for watches, history and transactions.

use super::*;

/// An owned `Events`: request, revision, part and changes. Each change has a key, a kind (1 to 5), and a value or only a revision.
#[derive(Clone, Debug, PartialEq)]
pub struct OwnedEvents(pub u64, pub u64, pub Part, pub Vec<(Vec<u8>, u8, OwnedVersioned)>);

impl OwnedEvents {
    pub fn with<R>(&self, look: impl FnOnce(&Events<'_>) -> R) -> R {
        let Self(request, revision, part, changes) = self;
        let changes = changes.iter().map(|(key, kind, versioned)| Change { key, what: happened(*kind, versioned) });
        let (request, revision) = (RequestId(*request), Index(*revision));
        look(&Events { request, revision, part: *part, changes: changes.collect() })
    }

    pub fn of(events: &Events<'_>) -> Self {
        let change = |change: &Change<'_>| {
            let (what, versioned) = owned_happened(&change.what);
            (change.key.to_vec(), what, versioned)
        };
        Self(events.request.0, events.revision.0, events.part, events.changes.iter().map(change).collect())
    }
}

/// An owned `Happened`: its kind (1 to 5), and a value or only a revision.
pub type OwnedHappened = (u8, OwnedVersioned);

pub(super) fn happened(kind: u8, versioned: &OwnedVersioned) -> Happened<'_> {
    let revision = Index(versioned.revision);
    match kind {
        1 => Happened::Written(versioned.borrow()),
        2 => Happened::Removed(revision),
        3 => Happened::Expired(revision),
        4 => Happened::OwnerEnded(revision),
        _ => Happened::Previous(versioned.borrow()),
    }
}

pub(super) fn owned_happened(happened: &Happened<'_>) -> OwnedHappened {
    let gone = OwnedVersioned { value: Vec::new(), revision: happened.revision().0, create_revision: 0, version: 0 };
    match happened {
        Happened::Written(versioned) => (1, OwnedVersioned::of(versioned)),
        Happened::Removed(_) => (2, gone),
        Happened::Expired(_) => (3, gone),
        Happened::OwnerEnded(_) => (4, gone),
        Happened::Previous(versioned) => (5, OwnedVersioned::of(versioned)),
        other => panic!("{other:?} has no sample"),
    }
}

pub(super) fn version(kinds: std::ops::Range<u8>) -> impl Strategy<Value = OwnedHappened> {
    (kinds, versioned()).prop_map(|(kind, versioned)| owned_happened(&happened(kind, &versioned)))
}

pub(super) fn history_action() -> impl Strategy<Value = HistoryAction> {
    prop_oneof![
        Just(HistoryAction::On),
        Just(HistoryAction::Off),
        any::<u64>().prop_map(|revision| HistoryAction::Compact(Index(revision))),
        any::<u64>().prop_map(|revision| HistoryAction::Trim(Index(revision))),
    ]
}

prop_compose! {
    pub(super) fn history_status()(is_on: bool, revisions: (u64, u64), sizes: (u64, u64, u64, u64)) -> HistoryStatus {
        let mut status = HistoryStatus::default();
        (status.is_on, status.compacted, status.revision) = (is_on, Index(revisions.0), Index(revisions.1));
        (status.changes, status.bytes, status.bytes_max, status.seconds) = sizes;
        status
    }
}

pub(super) fn start() -> impl Strategy<Value = Start> {
    prop_oneof![Just(Start::Now), Just(Start::State), any::<u64>().prop_map(|revision| Start::After(Index(revision)))]
}

prop_compose! {
    pub(super) fn events()(
        numbers: (u64, u64),
        part in prop::sample::select(vec![Part::Changes, Part::First, Part::More]),
        changes in vec((key(), version(1..6)), 0..5),
    ) -> OwnedEvents {
        let changes = changes.into_iter().map(|(key, (what, versioned))| (key, what, versioned));
        OwnedEvents(numbers.0, numbers.1, part, changes.collect())
    }
}

pub(super) fn lasts() -> impl Strategy<Value = Ttl> {
    prop_oneof![
        Just(Ttl::AsBefore),
        Just(Ttl::Forever),
        (1..u64::MAX).prop_map(Ttl::For),
        (1..u64::MAX).prop_map(|session| Ttl::With(SessionId(session))),
        (1..u64::MAX).prop_map(Ttl::Named),
    ]
}

/// A transaction with up to two levels of nested transactions, encoded as a command.
pub(super) fn transaction() -> impl Strategy<Value = Vec<u8>> {
    let empty = encoded_command(Command::Transaction(TransactionBuilder::default().transaction()));
    transaction_around(transaction_around(Just(empty)))
}

/// Conditions and steps, encoded as a command. The steps that are transactions come from `nested`.
fn transaction_around(nested: impl Strategy<Value = Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let condition = (key(), 0..6_u8, 0..4_usize, any::<u64>(), value(), option::weighted(0.2, key()));
    let step = (0..10_u8, key(), any::<u64>(), value(), lasts(), any::<(bool, bool)>(), any::<(u32, bool, bool)>());
    (vec(condition, 0..4), vec(step, 0..6), nested).prop_map(|(conditions, steps, nested)| {
        let mut builder = TransactionBuilder::default();
        for (key, fact, is, number, value, to) in &conditions {
            let fact = match fact {
                0 => CompareTarget::Revision(Index(*number)),
                1 => CompareTarget::CreateRevision(Index(*number)),
                2 => CompareTarget::Version(*number),
                3 => CompareTarget::Value(value),
                4 => CompareTarget::Owner(SessionId(*number)),
                _ => CompareTarget::LeaseName(*number),
            };
            let is = [Comparison::Equal, Comparison::Unequal, Comparison::Less, Comparison::Greater][*is];
            let condition = Condition { key, fact, is };
            assert!(builder.condition(to.as_ref().map_or(condition, |to| condition.up_to(to))));
        }
        for (kind, key, number, value, lasts, (may_be_refused, is_first), (limit, keys_only, count_only)) in &steps {
            let action = match kind {
                0 => Action::Change(Operation::Put { key, value }),
                1 => Action::Change(Operation::Update { key, value }),
                2 => Action::Change(Operation::Remove { key }),
                3 => Action::Change(Operation::CompareAndSet { key, expected: Index(*number), value }),
                4 => Action::Change(Operation::Increment { key, by: number.cast_signed() }),
                5 => Action::Get { key },
                6 => Action::Keep { key },
                7 => Action::ReadRange(RangeRead {
                    from: key,
                    to: value,
                    revision: Index(*number),
                    limit: *limit,
                    keys_only: *keys_only,
                    count_only: *count_only,
                }),
                8 => Action::RemoveRange { from: key, to: value },
                _ => Action::Nested(decoded_transaction(&nested)),
            };
            let lasts = if [2, 5, 7, 8, 9].contains(kind) { Ttl::AsBefore } else { *lasts };
            let step = Step { action, lasts, may_be_refused: *may_be_refused };
            assert!(if *is_first { builder.then(step) } else { builder.otherwise(step) });
        }
        encoded_command(Command::Transaction(builder.transaction()))
    })
}

pub(super) fn encoded_results(results: &[(u8, u64, OwnedVersioned)]) -> Vec<u8> {
    let mut encoded = Vec::new();
    for (kind, number, versioned) in results {
        let (mut range, lease) = (RangeItemsBuilder::default(), SessionId(number | 1));
        let expiries =
            [Expiry::Named { lease, name: 7 }, Expiry::With(lease), Expiry::At(LogTime(*number)), Expiry::Never];
        for expiry in &expiries[..(number % 5) as usize] {
            range.push(&Item { key: b"key", versioned: versioned.borrow() }, *expiry);
        }
        let result = match kind {
            0 => StepResult::Created,
            1 => StepResult::Updated,
            2 => StepResult::Removed,
            3 => StepResult::Number { sum: number.cast_signed(), created: number % 2 == 0 },
            4 => StepResult::Found { versioned: versioned.borrow(), ends: Expiry::At(LogTime(*number)) },
            5 => StepResult::Missing,
            6 => StepResult::Exists,
            7 => StepResult::Mismatch(Index(*number)),
            8 => StepResult::NotANumber,
            9 => StepResult::Overflow,
            10 => StepResult::Range { count: *number, items: range.items() },
            11 => StepResult::RemovedRange(*number),
            _ => StepResult::Nested { held: number % 2 == 0 },
        };
        result.encode(&mut encoded);
    }
    encoded
}
