//! Tests of the two linearizability checkers. They are run on histories with known results and on deliberately corrupted histories, and
//! are compared with a brute-force search and with each other.
//!
//! `RAFTKV_HISTORIES=DIR` also runs the search on histories of other systems, in the format of porcupine's test data:
//! `DIR/jepsen/*.log` with `results.tsv`, and `DIR/kv/*-ok.txt`, `*-bad.txt`.

mod brute_force;
mod external;
mod generate;
mod mutations;
mod text;

use std::path::Path;

use proptest::prelude::*;
use raftkv_sim::linearizability::by_index::{self, Log};
use raftkv_sim::linearizability::history::{Answer, History, Operation, Outcome};
use raftkv_sim::linearizability::wgl::{self, SearchResult};

use generate::{Generated, Shape};

/// The step limit for each part of a history in these tests.
const STEPS_MAX: usize = 20_000_000;

/// Builds the log implied by a history's answers. Unanswered operations are not included.
fn claimed_log(history: &History) -> Log {
    let claim = |operation: &Operation| match operation.end {
        Outcome::Answered { index: Some(index), .. } if operation.action.writes() => {
            Some((index, operation.action.clone()))
        }
        _ => None,
    };
    Log { entries: history.operations.iter().filter_map(claim).collect(), ..Log::default() }
}

#[test]
fn histories_with_known_results() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/linearizability/histories");
    let mut counts = [0, 0];
    for item in std::fs::read_dir(folder).expect("the histories are committed") {
        let path = item.expect("the folder can be listed").path();
        let told = text::parse(&std::fs::read_to_string(&path).expect("it can be read"));
        let mut log = Log { times: told.log.times, ..claimed_log(&told.history) };
        log.entries.extend(told.log.entries);
        let (by_index, search) = (by_index::check(&told.history, &log), wgl::check(&told.history, STEPS_MAX));
        println!("{}: {by_index:?}, {search:?}", path.display());
        assert_eq!(by_index.is_ok(), told.fits_log, "{}: {by_index:?}", path.display());
        assert_eq!(search == SearchResult::Linearizable, told.linearizable, "{}: {search:?}", path.display());
        assert_ne!(search, SearchResult::Undecided, "{}", path.display());
        counts[usize::from(told.linearizable)] += 1;
    }
    assert!(counts[0] >= 5 && counts[1] >= 5, "{counts:?}");
}

/// Checks `wgl` against porcupine's test data. Put its files into `DIR/jepsen` and `DIR/kv`. Add
/// `DIR/jepsen/verdicts.tsv`, with a file name, a tab and `true` or `false` on each line. Then run
/// `RAFTKV_HISTORIES=DIR cargo test --workspace --test sim external_histories -- --ignored --nocapture`.
#[test]
#[ignore = "it needs porcupine's histories: see the test's comment"]
fn external_histories() {
    let folder = std::env::var_os("RAFTKV_HISTORIES").expect("RAFTKV_HISTORIES names a folder");
    let cases = external::cases(Path::new(&folder));
    assert!(!cases.is_empty(), "no histories in {}", Path::new(&folder).display());
    let mut wrong = Vec::new();
    for case in cases {
        let result = wgl::check(&case.history, STEPS_MAX);
        let (count, expected) = (case.history.operations.len(), case.linearizable);
        println!("{}: {count} operations, linearizable {expected}; {result:?}", case.name);
        let agrees = match result {
            SearchResult::Linearizable => expected,
            SearchResult::Not(_) => !expected,
            SearchResult::Undecided => false,
        };
        if !agrees {
            wrong.push(case.name);
        }
    }
    assert!(wrong.is_empty(), "wrong or undecided: {wrong:?}");
}

#[test]
fn both_accept_what_was_executed_in_order() {
    let mut seen = [0_usize; 3];
    for seed in 0..200 {
        let Generated { history, log } = generate::generate(seed, &Shape::broad());
        assert_eq!(by_index::check(&history, &log), Ok(()), "seed {seed}: {history:#?}\n{log:#?}");
        assert_eq!(wgl::check(&history, STEPS_MAX), SearchResult::Linearizable, "seed {seed}: {history:#?}");
        let beginning = history.up_to(8);
        assert!(beginning.operations.len() < history.operations.len(), "five keys are named more often");
        assert_eq!(wgl::check(&beginning, STEPS_MAX), SearchResult::Linearizable, "seed {seed}: {beginning:#?}");
        for operation in &history.operations {
            seen[match operation.end {
                Outcome::Answered { .. } => 0,
                Outcome::Unknown => 1,
                Outcome::NotExecuted => 2,
            }] += 1;
        }
    }
    assert!(seen.iter().all(|count| *count > 500), "{seen:?}");
}

#[test]
fn mutated_histories_are_rejected() {
    let (mut swapped, mut dropped, mut missed) = (0, 0, Vec::new());
    let (seeds, each_min) = testkit::amount((15, 50), (60, 200));
    for seed in 0..seeds {
        let Generated { history, log } = generate::generate(seed, &Shape::unique_values());
        for (mutated, kind) in mutations::provably_illegal(seed, &history) {
            match kind {
                mutations::Kind::Swapped => swapped += 1,
                mutations::Kind::Dropped => dropped += 1,
            }
            let (by_index, search) = (by_index::check(&mutated, &log), wgl::check(&mutated, STEPS_MAX));
            if by_index.is_ok() || !matches!(search, SearchResult::Not(_)) {
                missed.push((seed, kind, by_index, search));
            }
        }
    }
    println!("{swapped} pairs of reads swapped, {dropped} writes dropped; missed: {missed:?}");
    assert!(swapped >= each_min && dropped >= each_min, "swapped {swapped}, dropped {dropped}");
    assert!(missed.len() * 100 <= swapped + dropped, "{missed:?}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: testkit::amount(400, 4_000), failure_persistence: None, ..ProptestConfig::default() })]

    /// The search agrees with brute force on tiny histories, both valid and invalid.
    #[test]
    fn the_search_agrees_with_brute_force(seed: u64) {
        let Generated { mut history, .. } = generate::generate(seed, &Shape::tiny());
        mutations::disturb(seed, &mut history);
        let order = brute_force::order(&history);
        let result = wgl::check(&history, STEPS_MAX);
        prop_assert_eq!(result == SearchResult::Linearizable, order.is_some(), "{:?}: {:#?}", result, history);
    }

    /// The search accepts every history that the index check accepts. The index check accepts the log of every order that brute
    /// force finds.
    #[test]
    fn the_checkers_agree(seed: u64) {
        let Generated { mut history, log } = generate::generate(seed, &Shape::tiny_without_revisions());
        mutations::disturb(seed, &mut history);
        if by_index::check(&history, &log).is_ok() {
            prop_assert_eq!(wgl::check(&history, STEPS_MAX), SearchResult::Linearizable, "{:#?}", history);
        }
        match brute_force::order(&history) {
            Some(order) => {
                let log = brute_force::number(&mut history, &order);
                prop_assert_eq!(by_index::check(&history, &log), Ok(()), "{:#?}", history);
            }
            None => prop_assert!(by_index::check(&history, &log).is_err(), "{:#?}", history),
        }
    }
}

#[test]
fn disturbed_histories_are_of_both_kinds() {
    let mut counts = [0, 0];
    for seed in 0..1_000_u64 {
        let Generated { mut history, .. } = generate::generate(seed, &Shape::tiny());
        mutations::disturb(seed, &mut history);
        counts[usize::from(brute_force::order(&history).is_some())] += 1;
    }
    assert!(counts.iter().all(|count| *count >= 100), "the properties above need both kinds: {counts:?}");
}

/// The search finishes on valid and invalid histories even with hundreds of indeterminate writes.
#[test]
fn many_unknown_outcomes_do_not_slow_the_search() {
    const STEPS: usize = 1_000_000;
    for seed in 0..4 {
        let Generated { mut history, .. } = generate::generate(seed, &Shape::many_unknown_outcomes());
        let unknown = history.operations.iter().filter(|op| op.end == Outcome::Unknown && op.action.writes()).count();
        assert!(unknown > 150, "seed {seed}: {unknown}");
        assert_eq!(wgl::check(&history, STEPS), SearchResult::Linearizable, "seed {seed}");
        // Give the last read the answer of the first. Values are unique, so an old value cannot return.
        let told = |op: &&mut Operation| matches!(op.end, Outcome::Answered { answer: Answer::Found(_), .. });
        let first = history.operations.iter_mut().find(told).expect("reads find values").end.clone();
        let last = history.operations.iter_mut().rev().find(told).expect("reads find values");
        if let (Outcome::Answered { answer, .. }, Outcome::Answered { answer: stale, .. }) = (&mut last.end, first) {
            *answer = stale;
        }
        let result = wgl::check(&history, STEPS);
        assert!(matches!(result, SearchResult::Not(_)), "seed {seed}: {result:?}");
    }
}

/// The search gets no help from the log here: unknown outcomes and lost results are not filled in.
#[test]
fn both_checkers_accept_expiring_keys() {
    for seed in 0..300 {
        let Generated { history, log } = generate::generate(seed, &Shape::expiring(3, 30, 3));
        assert_eq!(by_index::check(&history, &log), Ok(()), "seed {seed}");
        assert_eq!(wgl::check(&history, STEPS_MAX), SearchResult::Linearizable, "seed {seed}: {history:#?}");
    }
}

/// Deferring expiries accepts exactly the same histories as allowing them at any time.
#[test]
fn the_search_agrees_with_brute_force_on_expiring_keys() {
    let mut counts = [0, 0];
    let seeds = testkit::amount(1_500, 6_000);
    for seed in 0..seeds {
        let Generated { mut history, log } = generate::generate(seed, &Shape::expiring(2, 10, 2));
        mutations::disturb_expiry(seed, &mut history);
        let is_linear = brute_force::order(&history).is_some();
        let result = wgl::check(&history, STEPS_MAX);
        assert_eq!(result == SearchResult::Linearizable, is_linear, "seed {seed}: {result:?}: {history:#?}");
        if !is_linear {
            assert!(by_index::check(&history, &log).is_err(), "seed {seed}: {history:#?}");
            let settled = by_index::settled(&history, &log).expect("no index was changed");
            assert!(
                matches!(wgl::check(&settled, STEPS_MAX), SearchResult::Not(_)),
                "seed {seed}: settling hides nothing"
            );
        }
        counts[usize::from(is_linear)] += 1;
    }
    assert!(counts.iter().all(|count| *count >= seeds / 4), "both kinds are needed: {counts:?}");
}

/// The search needs at most ten steps per operation on a history that was completed from the log. The simulator relies on this bound,
/// because its clients have up to 32 concurrent operations on six keys. A search that runs out of steps is undecided.
#[test]
fn a_settled_history_takes_few_steps_for_each_operation() {
    const OPERATIONS: usize = 2_000;
    for seed in 0..testkit::amount(4, 10) {
        let Generated { history, log } = generate::generate(seed, &Shape::expiring(32, OPERATIONS, 6));
        assert_eq!(by_index::check(&history, &log), Ok(()), "seed {seed}");
        let settled = by_index::settled(&history, &log).expect("it has passed the check");
        assert_eq!(wgl::check(&settled, 10 * OPERATIONS), SearchResult::Linearizable, "seed {seed}");
        assert_eq!(wgl::check(&settled, 10), SearchResult::Undecided, "seed {seed}");
    }
}
