//! Sample generators for watches, history and transactions.

use super::*;

/// Generates what a key's history can hold. Events can also hold the previous value.
pub(super) fn version() -> impl Strategy<Value = Happened<'static>> {
    prop_oneof![
        versioned().prop_map(Happened::Written),
        index().prop_map(Happened::Removed),
        index().prop_map(Happened::Expired),
        index().prop_map(Happened::OwnerEnded),
    ]
}

pub(super) fn history_action() -> impl Strategy<Value = HistoryAction> {
    prop_oneof![
        Just(HistoryAction::On),
        Just(HistoryAction::Off),
        index().prop_map(HistoryAction::Compact),
        index().prop_map(HistoryAction::Trim),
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
    prop_oneof![Just(Start::Now), Just(Start::State), index().prop_map(Start::After)]
}

prop_compose! {
    pub(super) fn events()(
        request: u64,
        revision in index(),
        part in prop::sample::select(vec![Part::Changes, Part::First, Part::More]),
        changes in vec((key(), prop_oneof![4 => version(), 1 => versioned().prop_map(Happened::Previous)]), 0..5),
    ) -> Events<'static> {
        let changes = changes.into_iter().map(|(key, what)| Change { key, what }).collect();
        Events { request: RequestId(request), revision, part, changes }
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

/// Generates a transaction with up to two levels of nested transactions.
pub(super) fn transaction() -> impl Strategy<Value = Transaction<'static>> {
    transaction_around(transaction_around(Just(built(&[], &[], &[])).boxed()))
}

/// Generates a transaction whose nested transactions come from `nested`.
fn transaction_around(nested: BoxedStrategy<Transaction<'static>>) -> BoxedStrategy<Transaction<'static>> {
    (vec(condition(), 0..4), vec(step(nested), 0..6), any::<prop::sample::Index>())
        .prop_map(|(conditions, steps, split)| {
            let (then, otherwise) = steps.split_at(split.index(steps.len() + 1));
            built(&conditions, then, otherwise)
        })
        .boxed()
}

fn condition() -> impl Strategy<Value = Condition<'static>> {
    let target = prop_oneof![
        index().prop_map(CompareTarget::Revision),
        index().prop_map(CompareTarget::CreateRevision),
        any::<u64>().prop_map(CompareTarget::Version),
        value().prop_map(CompareTarget::Value),
        any::<u64>().prop_map(SessionId).prop_map(CompareTarget::Owner),
        any::<u64>().prop_map(CompareTarget::LeaseName),
    ];
    let is = prop::sample::select(vec![Comparison::Equal, Comparison::Unequal, Comparison::Less, Comparison::Greater]);
    (key(), target, is, option::weighted(0.2, key())).prop_map(|(key, fact, is, to)| {
        let condition = Condition { key, fact, is };
        to.map_or(condition, |to| condition.up_to(to))
    })
}

prop_compose! {
    fn range_read()(
        from in key(),
        to in value(),
        revision in index(),
        limit: u32,
        keys_only: bool,
        count_only: bool,
    ) -> RangeRead<'static> {
        RangeRead { from, to, revision, limit, keys_only, count_only }
    }
}

fn step(nested: BoxedStrategy<Transaction<'static>>) -> impl Strategy<Value = Step<'static>> {
    let action = prop_oneof![
        5 => operation().prop_map(Action::Change),
        1 => key().prop_map(|key| Action::Get { key }),
        1 => key().prop_map(|key| Action::Keep { key }),
        1 => range_read().prop_map(Action::ReadRange),
        1 => (key(), value()).prop_map(|(from, to)| Action::RemoveRange { from, to }),
        1 => nested.prop_map(Action::Nested),
    ];
    (action, lasts(), any::<bool>()).prop_map(|(action, lasts, may_be_refused)| {
        let lasts = match action {
            Action::Change(Operation::Remove { .. }) => Ttl::AsBefore,
            Action::Change(_) | Action::Keep { .. } => lasts,
            _ => Ttl::AsBefore,
        };
        Step { action, lasts, may_be_refused }
    })
}

prop_compose! {
    pub(super) fn step_result()(kind in 0..13, number: u64, versioned in versioned()) -> StepResult<'static> {
        let range = leak(RangeItemsBuilder::default());
        let lease = SessionId(number | 1);
        let expiries =
            [Expiry::Named { lease, name: 7 }, Expiry::With(lease), Expiry::At(LogTime(number)), Expiry::Never];
        for expiry in &expiries[..(number % 5) as usize] {
            range.push(&Item { key: b"key", versioned }, *expiry);
        }
        match kind {
            0 => StepResult::Created,
            1 => StepResult::Updated,
            2 => StepResult::Removed,
            3 => StepResult::Number { sum: number.cast_signed(), created: number % 2 == 0 },
            4 => StepResult::Found { versioned, ends: Expiry::At(LogTime(number)) },
            5 => StepResult::Missing,
            6 => StepResult::Exists,
            7 => StepResult::Mismatch(Index(number)),
            8 => StepResult::NotANumber,
            9 => StepResult::Overflow,
            10 => StepResult::Range { count: number, items: range.items() },
            11 => StepResult::RemovedRange(number),
            _ => StepResult::Nested { held: number % 2 == 0 },
        }
    }
}

/// Encodes the results of a transaction's steps, and checks that they are decoded again.
pub fn results(steps: &[StepResult<'_>]) -> Results<'static> {
    let encoded = leak(Vec::new());
    for step in steps {
        step.encode(encoded);
    }
    let results = Results::decode(encoded).expect("they are results");
    assert_eq!(results.collect::<Vec<_>>(), steps);
    results
}
