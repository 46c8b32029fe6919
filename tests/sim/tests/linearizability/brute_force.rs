//! A slow but obviously correct checker. It tries every order of a tiny history, with every key or lease expiry at every position.

use raftkv_sim::linearizability::by_index::Log;
use raftkv_sim::linearizability::history::{History, Operation, Outcome};
use raftkv_sim::linearizability::lifetimes::Keyspace;

/// Returns operation numbers in an order that explains all answers. Indeterminate operations without an effect are omitted.
pub fn order(history: &History) -> Option<Vec<usize>> {
    let mut order = Vec::new();
    extend(history, &Keyspace::default(), &mut order).then_some(order)
}

fn extend(history: &History, store: &Keyspace, order: &mut Vec<usize>) -> bool {
    let left = |number: &usize| !order.contains(number);
    let all = 0..history.operations.len();
    let waiting: Vec<usize> =
        all.clone().filter(left).filter(|number| answered(&history.operations[*number])).collect();
    if waiting.is_empty() {
        return true;
    }
    let first_end = waiting.iter().filter_map(|number| history.operations[*number].ended()).min();
    let next: Vec<usize> = all.filter(left).collect();
    for number in next {
        let operation = &history.operations[number];
        if operation.end == Outcome::NotExecuted || first_end.is_some_and(|end| end < operation.begin) {
            continue;
        }
        // An operation without an answer that changes nothing can be left out.
        for after in store.after(operation).iter().filter(|after| answered(operation) || *after != store) {
            order.push(number);
            if extend(history, after, order) {
                return true;
            }
            order.pop();
        }
    }
    store.expiries().iter().any(|expiry| extend(history, &store.clone().ended(expiry), order))
}

fn answered(operation: &Operation) -> bool {
    matches!(operation.end, Outcome::Answered { .. })
}

/// Gives the answered operations the indexes that an order implies, and returns the log of that order.
pub fn number(history: &mut History, order: &[usize]) -> Log {
    let mut log = Log::default();
    let mut last = 0;
    for number in order {
        let operation = &mut history.operations[*number];
        if operation.action.writes() {
            last += 1;
            log.entries.insert(last, operation.action.clone());
        }
        if let Outcome::Answered { index, .. } = &mut operation.end {
            *index = Some(last);
        }
    }
    log
}
