//! One row for each counterexample of C-94 to C-99. Sizes are in MiB.

use base::limits::memory::Budgets;
use base::limits::thresholds::{
    BACKGROUND_PACE, DEFRAGMENT_IDLE_MS, DELIVERY_MS, LOAN_TIMEOUT_MS, RECALL_TIMEOUT_MS, URGENT_PACE,
};
use base::time::{Span, Time};
use protocol::Index;
use protocol::memory::MemoryReport;

use super::*;
use crate::StoreMemory;

const MIB: u64 = 1 << 20;
/// Entries wait at 82. *Clients* can lend 12, and *Fixed* 13.
const BUDGETS: Budgets = Budgets {
    memory: 128 * MIB,
    fixed: 26 * MIB,
    clients: 16 * MIB,
    store: 80 * MIB,
    margin: 6 * MIB,
    state: 68 * MIB,
    ..Budgets::UNLIMITED
};

/// A store beside idle clients. `other` is what neither the keys nor the history take.
fn store(keys: u64, history: u64, other: u64) -> Readings {
    let store = StoreMemory { keys: keys * MIB, history: history * MIB, held: other * MIB, ..StoreMemory::default() };
    Readings { store, lendable: 12 * MIB, ..Readings::default() }
}

/// The same, with a step of 1 MiB that has not fitted.
fn blocked(keys: u64, history: u64, other: u64) -> Readings {
    Readings { step: MIB, ..store(keys, history, other) }
}

/// The same, with unused space.
fn fragmented(keys: u64, history: u64, unused: u64) -> Readings {
    let mut readings = blocked(keys, history, 0);
    readings.store.unused = unused * MIB;
    readings
}

fn is_shed(plan: &Plan) -> bool {
    matches!(plan.entries, Entries::Shed(_))
}

#[test]
fn each_counterexample_gets_its_remedy_c95() {
    type Expected = fn(&Plan) -> bool;
    let table: [(&str, Readings, Expected); 21] = [
        ("a burst of appends gets only what is free", store(60, 10, 0), |plan| {
            plan.entries == Entries::Apply(12 * MIB)
        }),
        ("a step waits for what is being freed", Readings { can_free: true, ..blocked(60, 10, 12) }, |plan| {
            plan.entries == Entries::Wait && plan.delays_writes && plan.next < Time::NEVER
        }),
        ("an io thread is behind", Readings { undelivered: 17 * MIB, ..store(10, 0, 0) }, |plan| {
            plan.entries == Entries::Wait && plan.next < Time::NEVER
        }),
        ("a snapshot is hurried", Readings { for_snapshot: 12 * MIB, ..blocked(60, 10, 12) }, |plan| {
            plan.entries == Entries::Wait && plan.readers.is_snapshot_urgent
        }),
        ("views end before history does", Readings { for_views: 1, ..blocked(40, 10, 32) }, |plan| {
            plan.entries == Entries::Wait && plan.readers.view_bytes == 0
        }),
        ("the trim is the next entry", blocked(60, 22, 0), |plan| is_shed(plan) && plan.loan == 0),
        ("the leader's writes wait for a trim", store(60, 21, 0), |plan| {
            plan.delays_writes && plan.entries == Entries::Apply(MIB)
        }),
        ("nothing waits without relief", store(70, 2, 9), |plan| plan.is_short && !plan.delays_writes),
        ("only live blocks count", fragmented(10, 10, 62), |plan| {
            plan.entries == Entries::Wait && matches!(plan.moves, Moves::Begin { .. })
        }),
        ("a large entry borrows", Readings { cannot_shed: true, ..blocked(60, 30, 0) }, |plan| {
            plan.entries == Entries::Apply(2 * MIB) && plan.loan == 10 * MIB
        }),
        ("clients use what it needs", Readings { lendable: 0, ..blocked(60, 2, 38) }, |plan| {
            plan.entries == Entries::Wait
        }),
        ("renewals copy the leases for a snapshot", Readings { shares_sessions: true, ..blocked(60, 22, 0) }, |plan| {
            plan.entries == Entries::Wait && plan.readers.is_snapshot_urgent
        }),
        ("clients lend only what the keys use", store(100, 2, 0), |plan| plan.loan == 9 * MIB),
        ("the keys do not fit", blocked(105, 2, 0), |plan| plan.entries == Entries::Exit),
        ("an earlier version has admitted more keys", store(90, 2, 0), |plan| {
            matches!(plan.entries, Entries::Apply(bytes) if bytes >= 2 * MIB) && !plan.is_short && plan.loan == 0
        }),
        ("leases fill their tables' nodes", Readings { unmapped: 36 * MIB, ..blocked(112, 0, 0) }, |plan| {
            plan.entries.granted().is_some() && plan.loan == 0
        }),
        ("another state is no reason to shed", Readings { other_states: 30 * MIB, ..blocked(40, 20, 0) }, |plan| {
            plan.entries == Entries::Wait && plan.own.store > 75 * MIB
        }),
        ("the history makes way for a hash", Readings { hash_wanted: 19 * MIB, ..store(40, 30, 0) }, |plan| {
            plan.spare < 19 * MIB && plan.delays_writes && plan.loan == 0
        }),
        ("a full store borrows for a hash", Readings { hash_wanted: 19 * MIB, ..store(70, 2, 0) }, |plan| {
            plan.spare >= 19 * MIB && plan.loan > 0
        }),
        ("a step waits for a running hash", Readings { hash_running: 19 * MIB, ..blocked(40, 23, 0) }, |plan| {
            plan.entries == Entries::Wait
        }),
        ("a watcher is three events behind", store(75, 2, 0), |plan| plan.readers.held_bytes >= MIB),
    ];
    for (counterexample, readings, expected) in table {
        let plan = Planner::default().plan(Time(0), &BUDGETS, &readings);
        assert!(expected(&plan), "{counterexample}: {plan:?}");
    }
}

#[test]
fn a_wait_for_the_memory_of_clients_ends_c99() {
    let mut planner = Planner::default();
    let readings = Readings { lendable: 0, ..blocked(60, 2, 38) };
    let entries = [0, LOAN_TIMEOUT_MS - 1, LOAN_TIMEOUT_MS]
        .map(|millis| planner.plan(Time(0) + Span::millis(millis), &BUDGETS, &readings).entries);
    assert_eq!(entries, [Entries::Wait, Entries::Wait, Entries::Exit]);
}

#[test]
fn clients_are_offered_half_of_what_the_keys_leave_as_far_as_it_is_free_c99() {
    let offer_mib = |readings| Planner::default().plan(Time(0), &BUDGETS, &readings).offer.bytes / MIB;
    let receiving = Readings { other_states: 40 * MIB, ..store(0, 0, 0) };
    let stores = [store(0, 0, 0), store(40, 8, 0), receiving, store(68, 2, 0), store(0, 66, 0)];
    assert_eq!(stores.map(offer_mib), [33, 13, 13, 0, 10]);
}

#[test]
fn borrowers_take_from_the_history_and_never_from_the_keys_c99() {
    let idle = store(10, 20, 0);
    let crowded = Readings { borrowed: 25 * MIB, borrowed_by_connections: 25 * MIB, ..idle };
    let [alone, beside] = [idle, crowded].map(|readings| Planner::default().plan(Time(0), &BUDGETS, &readings));
    assert_eq!((beside.own, beside.offer, beside.delays_writes), (alone.own, alone.offer, false));
    let [before, after] = [idle, crowded].map(|readings| allowed_history(&alone.own, &BUDGETS, &readings));
    assert_eq!(before - after, 25 * MIB);
}

#[test]
fn an_entry_that_outruns_the_io_threads_neither_sheds_nor_exits_c99() {
    let outrun = Readings { borrowed: 30 * MIB, ..blocked(40, 20, 0) };
    let mut planner = Planner::default();
    let plan = planner.plan(Time(0), &BUDGETS, &outrun);
    assert_eq!(plan.entries, Entries::Wait);
    let evicted = Readings { borrowed: plan.offer.bytes + plan.offer.tolerance, ..outrun };
    assert!(Planner::default().plan(Time(0), &BUDGETS, &evicted).entries.granted() >= Some(MIB));
    let late = planner.plan(Time(0) + Span::millis(RECALL_TIMEOUT_MS), &BUDGETS, &outrun);
    assert_eq!(late.entries, Entries::Apply(22 * MIB));
}

#[test]
fn cycles_are_repeated_until_the_store_has_nothing_to_move_c96() {
    let mut planner = Planner::default();
    let readings = fragmented(32, 20, 30);
    for _ in 0..100 {
        let plan = planner.plan(Time(0), &BUDGETS, &readings);
        assert!(plan.entries == Entries::Wait && matches!(plan.moves, Moves::Begin { .. }), "{plan:?}");
    }
    planner.nothing_to_move(readings.store.unused);
    assert!(is_shed(&planner.plan(Time(0), &BUDGETS, &readings)));
}

/// A cycle begins in the background of a half-empty store, and a burst of writes then fills the history.
#[test]
fn no_entry_waits_for_a_cycle_that_is_not_hurried_c96() {
    let mut planner = Planner::default();
    let mut now = Time(0);
    let mut plan_with = |history, is_defragmenting| {
        now += Span::millis(DEFRAGMENT_IDLE_MS);
        planner.plan(now, &BUDGETS, &Readings { is_defragmenting, ..fragmented(20, history, 10) })
    };
    plan_with(0, false);
    assert!(matches!(plan_with(0, false).moves, Moves::Begin { .. }));

    let plans: Vec<_> = (0..50).map(|history| plan_with(history, true)).collect();
    assert_eq!(plans[0].moves, Moves::Continue(BACKGROUND_PACE.0));
    let first_wait = plans.iter().position(|plan| plan.entries == Entries::Wait).expect("the cycle keeps its memory");
    for plan in &plans[first_wait - 5..] {
        assert_eq!(plan.moves, Moves::Continue(URGENT_PACE.0), "{plan:?}");
    }
}

/// A snapshot holds one version in every sparse span.
#[test]
fn a_cycle_that_views_have_hindered_is_repeated_without_them_c96() {
    let mut planner = Planner::default();
    let readings = fragmented(32, 20, 30);
    for _ in 0..100 {
        let plan = planner.plan(Time(0), &BUDGETS, &Readings { for_snapshot: 1, ..readings });
        assert!(plan.entries == Entries::Wait && plan.readers.is_snapshot_urgent, "{plan:?}");
    }
    assert!(matches!(planner.plan(Time(0), &BUDGETS, &readings).moves, Moves::Begin { .. }));

    // A snapshot of a quiet store holds no bytes, but it keeps the tables from being moved.
    let mut planner = Planner::default();
    planner.plan(Time(0), &BUDGETS, &Readings { shares_sessions: true, ..readings });
    planner.nothing_to_move(readings.store.unused);
    assert!(matches!(planner.plan(Time(0), &BUDGETS, &readings).moves, Moves::Begin { .. }));
}

#[test]
fn a_write_is_judged_with_the_entries_in_flight_at_their_worst_c95() {
    // The need, what entries in flight can add to it, their charges, and the decision. Of 20 free, the history has 15.
    let table = [
        ("a small write", 1, None, 0, Fit::Fits),
        ("a burst of appends", 1, Some(0), 5, Fit::AwaitsEntries),
        ("a range that fits without history", 10, None, 0, Fit::AwaitsTrim),
        ("4,000 values of 1 MB are kept", 4_000, None, 0, Fit::Refused),
        ("a removal in flight may make space", 4_000, Some(0), 1, Fit::AwaitsEntries),
        ("a write in flight may enlarge the values", 1, Some(4_000), 1, Fit::AwaitsEntries),
    ];
    for (counterexample, bytes, unseen, charged, expected) in table {
        let mut admission = Admission::default();
        assert!(admission.in_flight().is_some(), "a new leader knows nothing of its log");
        admission.settle(Index(0), Index(0), true);
        admission.free = 20;
        admission.history = 15;
        admission.small = 2;
        admission.charge(charged);
        assert_eq!(admission.fit(Need { bytes, unseen }, || false), expected, "{counterexample}");
        admission.settle(Index(1), Index(1), true);
        assert_eq!(admission.in_flight(), None);
    }
}

/// Otherwise each update would wait for the one before it, and a burst would keep all clients waiting.
#[test]
fn a_store_without_free_memory_still_batches_small_writes_c95() {
    let mut admission = Admission::default();
    admission.settle(Index(0), Index(0), true);
    admission.small = 2 * MIB;
    let need = Need { bytes: 1_024, unseen: Some(0) };
    let is_logged = |_: &u32| {
        let fits = admission.fit(need, || false) == Fit::Fits;
        admission.charge(need.bytes);
        fits
    };
    assert_eq!((0..10_000).take_while(is_logged).count(), 512);
}

#[test]
fn only_measured_reports_are_corrected_c98() {
    let report = |memory: u64, state: u64, keys: u64| MemoryReport {
        memory: memory * MIB,
        state: state * MIB,
        store: keys * MIB,
        keys: keys * MIB,
        is_disk_short: false,
    };
    let own = report(512, 360, 370);
    // The member's report, and the limit of the cluster's keys.
    let table =
        [("a member is small", report(128, 67, 70), 70), ("a member cannot hold the keys", report(16, 8, 8), 370)];
    for (counterexample, report, expected) in table {
        let members = std::iter::once(report);
        assert_eq!(smallest(own, members, &store(20, 0, 0).store).keys / MIB, expected, "{counterexample}");
    }
}

/// Otherwise one connected client would let a full node replay only its free memory in each `DELIVERY_MS`.
#[test]
fn a_replay_does_not_wait_for_the_io_threads_c97() {
    let mut planner = Planner::default();
    let mut unseen_at = |millis, applied, is_replaying| {
        let readings = Readings { applied: Index(applied), is_replaying, ..store(70, 2, 0) };
        planner.plan(Time(0) + Span::millis(millis), &BUDGETS, &readings).readers.unseen
    };
    assert_eq!([unseen_at(0, 10, true), unseen_at(1, 20, true)], [Index(11), Index(21)], "C-97");
    assert_eq!([unseen_at(2, 30, false), unseen_at(1 + DELIVERY_MS, 40, false)], [Index(21); 2], "later changes wait");
}

#[test]
fn a_raised_limit_allows_no_more_history_than_the_planner_expects_c97() {
    let readings = store(60, 9, 0);
    let own = Planner::default().plan(Time(0), &BUDGETS, &readings).own;
    let raised = MemoryReport { state: u64::MAX, ..own };
    assert_eq!(allowed_history(&raised, &BUDGETS, &readings), allowed_history(&own, &BUDGETS, &readings));
}

#[test]
fn a_plan_is_used_again_only_if_no_other_thread_can_change_it_c270() {
    let now = Time(0) + Span::secs(1);
    let mut planner = Planner::default();
    let plan = planner.plan(now, &BUDGETS, &store(40, 10, 0));
    assert_eq!(plan.valid_until, now + Span::millis(DELIVERY_MS));
    let later = Readings { lendable: 0, can_free: true, undelivered: MIB, ..store(40, 10, 0) };
    assert_eq!(planner.plan(Time(plan.valid_until.0 - 1), &BUDGETS, &later), plan);

    let unsteady = [
        ("the keys need a loan", store(79, 0, 0)),
        ("memory is short", store(60, 21, 0)),
        ("a step waits", blocked(40, 10, 0)),
        ("a snapshot holds versions", Readings { for_snapshot: 1, ..store(40, 10, 0) }),
        ("a snapshot shares the sessions", Readings { shares_sessions: true, ..store(40, 10, 0) }),
        ("a view holds versions", Readings { for_views: 1, ..store(40, 10, 0) }),
        ("an io thread is behind", Readings { undelivered: 17 * MIB, ..store(40, 10, 0) }),
        ("keys are being moved", Readings { is_defragmenting: true, ..store(40, 10, 0) }),
        ("the log is being replayed", Readings { is_replaying: true, ..store(40, 10, 0) }),
    ];
    for (why, readings) in unsteady {
        assert_eq!(Planner::default().plan(now, &BUDGETS, &readings).valid_until, now, "{why}");
    }
}
