//! Mutations that deliberately corrupt a history.

use raftkv_sim::linearizability::history::{Action, Answer, Found, History, Key, Operation, Outcome, Value};

use super::generate::Random;

/// Number of mutations of each kind that are tried on one history.
const TRIED: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Two reads were given each other's answers.
    Swapped,
    /// A write was left out.
    Dropped,
}

/// Returns mutations that no order can explain. Every value in `history` must be written by only one operation.
///
/// * Drop a write whose value was read. The read then returns a value that was never written.
/// * Swap the answers of two reads of a key. The first read must have completed before the second began, and the same must hold for
///   the writes of their values. After the swap, the older value is read after the newer value, which would need a second write of
///   the older value.
pub fn provably_illegal(seed: u64, history: &History) -> Vec<(History, Kind)> {
    let (mut swaps, mut drops) = (Vec::new(), Vec::new());
    let reads: Vec<(usize, &Key, &Value)> = history.operations.iter().enumerate().filter_map(read).collect();
    for (first, key, value) in &reads {
        let Some(write) = writer(history, key, value) else { continue };
        drops.push(write);
        for (second, other, later) in &reads {
            let Some(overwrite) = writer(history, other, later) else { continue };
            let [first_read, second_read] = [*first, *second].map(|number| &history.operations[number]);
            let [write, overwrite] = [write, overwrite].map(|number| &history.operations[number]);
            if key == other && before(first_read, second_read) && before(write, overwrite) {
                swaps.push((*first, *second));
            }
        }
    }
    let mut random = Random::new(seed);
    let mut mutated = Vec::new();
    for _ in 0..TRIED {
        if !swaps.is_empty() {
            mutated.push((swapped(history, random.pick(&swaps)), Kind::Swapped));
        }
        if !drops.is_empty() {
            let mut history = history.clone();
            history.operations.remove(random.pick(&drops));
            mutated.push((history, Kind::Dropped));
        }
    }
    mutated
}

/// Changes the answers of some operations; the history may stay linearizable.
pub fn disturb(seed: u64, history: &mut History) {
    let mut random = Random::new(!seed);
    for _ in 0..random.below(3) {
        let answers: Vec<Answer> = history.operations.iter().filter_map(answer).collect();
        let number = random.below(history.operations.len() as u64) as usize;
        let reads = matches!(history.operations[number].action, Action::Get { .. });
        let others: Vec<Answer> = answers
            .into_iter()
            .filter(|answer| reads == matches!(answer, Answer::Found(_)) || *answer == Answer::NotFound)
            .collect();
        if let (Outcome::Answered { answer, .. }, false) = (&mut history.operations[number].end, others.is_empty()) {
            *answer = others[random.below(others.len() as u64) as usize].clone();
        }
    }
}

/// Changes one answer so that a key or lease wrongly appears expired or alive. The history may stay linearizable.
pub fn disturb_expiry(seed: u64, history: &mut History) {
    let mut random = Random::new(!seed);
    let number = random.below(history.operations.len() as u64) as usize;
    if let Outcome::Answered { answer, .. } = &mut history.operations[number].end {
        invert(answer, &mut random);
    }
}

fn invert(answer: &mut Answer, random: &mut Random) {
    match answer {
        Answer::TransactionResult { results: Some(results), .. } if !results.is_empty() => {
            let position = random.below(results.len() as u64) as usize;
            invert(&mut results[position], random);
        }
        Answer::TransactionResult { held, .. } => *answer = Answer::TransactionResult { held: !*held, results: None },
        Answer::Refused { .. } => *answer = Answer::TransactionResult { held: true, results: None },
        Answer::Found(_) | Answer::Removed => *answer = Answer::NotFound,
        Answer::Created => *answer = Answer::Updated,
        Answer::Updated | Answer::Exists => *answer = Answer::Created,
        Answer::Done => *answer = Answer::Ended,
        Answer::Ended => *answer = Answer::Done,
        _ => {}
    }
}

fn answer(operation: &Operation) -> Option<Answer> {
    match &operation.end {
        Outcome::Answered { answer, .. } => Some(answer.clone()),
        _ => None,
    }
}

fn read((number, operation): (usize, &Operation)) -> Option<(usize, &Key, &Value)> {
    match (&operation.action, &operation.end) {
        (Action::Get { key }, Outcome::Answered { answer: Answer::Found(Found { value, .. }), .. }) => {
            Some((number, key, value))
        }
        _ => None,
    }
}

fn writer(history: &History, key: &Key, value: &Value) -> Option<usize> {
    let mut writers = history.operations.iter().enumerate().filter(|(_, operation)| {
        matches!(&operation.action, Action::Update { key: of, value: written } if of == key && written == value)
    });
    let (writer, _) = writers.next()?;
    assert!(writers.next().is_none(), "values are unique");
    Some(writer)
}

fn before(first: &Operation, second: &Operation) -> bool {
    first.ended().is_some_and(|end| end < second.begin)
}

fn swapped(history: &History, (first, second): (usize, usize)) -> History {
    let mut history = history.clone();
    let answers = [second, first].map(|number| answer(&history.operations[number]).expect("it was answered"));
    for (number, new) in [first, second].into_iter().zip(answers) {
        if let Outcome::Answered { answer, .. } = &mut history.operations[number].end {
            *answer = new;
        }
    }
    history
}
