//! Sample generators for watches and transactions.

use super::*;

/// An owned `Events`: request, revision, part and changes. Each change has a key, a kind (1 to 4), and a value or only a revision.
#[derive(Clone, Debug, PartialEq)]
pub struct OwnedEvents(pub u64, pub u64, pub Part, pub Vec<(Vec<u8>, u8, OwnedVersioned)>);

impl OwnedEvents {
    pub fn with<R>(&self, look: impl FnOnce(&Events<'_>) -> R) -> R {
        let Self(request, revision, part, changes) = self;
        let changes = changes.iter().map(|(key, what, versioned)| {
            let revision = Index(versioned.revision);
            let what = match what {
                1 => Happened::Written(versioned.borrow()),
                2 => Happened::Removed(revision),
                3 => Happened::Expired(revision),
                _ => Happened::OwnerEnded(revision),
            };
            Change { key, what }
        });
        let (request, revision) = (RequestId(*request), Index(*revision));
        look(&Events { request, revision, part: *part, changes: changes.collect() })
    }

    pub fn of(events: &Events<'_>) -> Self {
        let change = |change: &Change<'_>| {
            let gone = |revision: Index| OwnedVersioned {
                value: Vec::new(),
                revision: revision.0,
                create_revision: 0,
                version: 0,
            };
            let (what, versioned) = match &change.what {
                Happened::Written(versioned) => (1, OwnedVersioned::of(versioned)),
                Happened::Removed(revision) => (2, gone(*revision)),
                Happened::Expired(revision) => (3, gone(*revision)),
                Happened::OwnerEnded(revision) => (4, gone(*revision)),
                other => panic!("{other:?} has no sample"),
            };
            (change.key.to_vec(), what, versioned)
        };
        Self(events.request.0, events.revision.0, events.part, events.changes.iter().map(change).collect())
    }
}

pub(super) fn start() -> impl Strategy<Value = Start> {
    prop_oneof![Just(Start::Now), Just(Start::State), any::<u64>().prop_map(|revision| Start::After(Index(revision)))]
}

prop_compose! {
    pub(super) fn events()(
        numbers: (u64, u64),
        part in prop::sample::select(vec![Part::Changes, Part::First, Part::More]),
        changes in vec((key(), 1..5_u8, versioned()), 0..5),
    ) -> OwnedEvents {
        let changes = changes.into_iter().map(|(key, what, versioned)| {
            let gone = OwnedVersioned { value: Vec::new(), create_revision: 0, version: 0, ..versioned.clone() };
            (key, what, if what == 1 { versioned } else { gone })
        });
        OwnedEvents(numbers.0, numbers.1, part, changes.collect())
    }
}

pub(super) fn lasts() -> impl Strategy<Value = Ttl> {
    prop_oneof![
        Just(Ttl::AsBefore),
        Just(Ttl::Forever),
        (1..u64::MAX).prop_map(Ttl::For),
        (1..u64::MAX).prop_map(|session| Ttl::With(SessionId(session))),
    ]
}

/// Conditions and steps, encoded as a command.
pub(super) fn transaction() -> impl Strategy<Value = Vec<u8>> {
    let condition = (key(), 0..5_u8, 0..4_usize, any::<u64>(), value());
    let step = (0..7_u8, key(), any::<u64>(), value(), lasts(), any::<(bool, bool)>());
    (vec(condition, 0..4), vec(step, 0..6)).prop_map(|(conditions, steps)| {
        let mut builder = TransactionBuilder::default();
        for (key, fact, is, number, value) in &conditions {
            let fact = match fact {
                0 => CompareTarget::Revision(Index(*number)),
                1 => CompareTarget::CreateRevision(Index(*number)),
                2 => CompareTarget::Version(*number),
                3 => CompareTarget::Value(value),
                _ => CompareTarget::Owner(SessionId(*number)),
            };
            let is = [Comparison::Equal, Comparison::Unequal, Comparison::Less, Comparison::Greater][*is];
            assert!(builder.condition(Condition { key, fact, is }));
        }
        for (kind, key, number, value, lasts, (may_be_refused, is_first)) in &steps {
            let action = match kind {
                0 => Action::Change(Operation::Put { key, value }),
                1 => Action::Change(Operation::Update { key, value }),
                2 => Action::Change(Operation::Remove { key }),
                3 => Action::Change(Operation::CompareAndSet { key, expected: Index(*number), value }),
                4 => Action::Change(Operation::Increment { key, by: number.cast_signed() }),
                5 => Action::Get { key },
                _ => Action::Keep { key },
            };
            let lasts = if [2, 5].contains(kind) { Ttl::AsBefore } else { *lasts };
            let step = Step { action, lasts, may_be_refused: *may_be_refused };
            assert!(if *is_first { builder.then(step) } else { builder.otherwise(step) });
        }
        let mut encoded = Vec::new();
        Command::Transaction(builder.transaction()).encode(&mut encoded);
        encoded
    })
}

pub(super) fn encoded_results(results: &[(u8, u64, OwnedVersioned)]) -> Vec<u8> {
    let mut encoded = Vec::new();
    for (kind, number, versioned) in results {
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
            _ => StepResult::Overflow,
        };
        result.encode(&mut encoded);
    }
    encoded
}
