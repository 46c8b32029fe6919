//! Prunes the search using the values that reads returned. Until a read is linearized, its value must either be in the store or be
//! written by an operation that is not linearized yet. A search path on which neither is true can never succeed.

use std::collections::BTreeMap;

use super::history::{Action, Answer, Key, Operation, Outcome, Value};

/// The readers and writers of each value that was read in one part of a history.
#[derive(Debug, Default)]
pub struct Needed {
    uses: BTreeMap<(Key, Value), Uses>,
}

/// The operations that read and write one value.
#[derive(Debug, Default)]
struct Uses {
    /// The positions of the reads among the answered operations, in ascending order.
    readers: Vec<usize>,
    writers: Vec<Writer>,
}

/// An operation that may write a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// The answered operation at this position.
    Answered(usize),
    /// Any operation from this group of equal operations with an unknown outcome.
    Unknown(usize),
}

impl Needed {
    /// Indexes the answered operations by position and the indeterminate operations by group. Values that can arise without appearing in
    /// a request (the results of increments and appends) are left out.
    pub fn new<'a>(answered: impl Iterator<Item = &'a Operation> + Clone, unknown: &[&Action]) -> Self {
        let named = answered.clone().map(|operation| &operation.action).chain(unknown.iter().copied());
        let (mut sums, mut appends) = (false, false);
        for action in named.flat_map(singles) {
            sums |= matches!(action, Action::Increment { .. });
            appends |= matches!(action, Action::Append { .. });
        }
        let mut needed = Self::default();
        for (place, operation) in answered.clone().enumerate() {
            let Outcome::Answered { answer: Answer::Found(found), .. } = &operation.end else { continue };
            let Action::Get { key } = &operation.action else { continue };
            let unnamed = appends || (sums && is_number(&found.value));
            if !unnamed {
                needed.uses.entry((key.clone(), found.value.clone())).or_default().readers.push(place);
            }
        }
        for (place, operation) in answered.enumerate() {
            needed.add_writer(&operation.action, Writer::Answered(place));
        }
        for (kind, action) in unknown.iter().enumerate() {
            needed.add_writer(action, Writer::Unknown(kind));
        }
        needed
    }

    fn add_writer(&mut self, action: &Action, writer: Writer) {
        for written in singles(action).filter_map(written) {
            if let Some(uses) = self.uses.get_mut(&written) {
                uses.writers.push(writer);
            }
        }
    }

    /// Whether a read of `value` has yet to be linearized, but no writer of `value` remains. `to_come` tests whether an answered operation
    /// has yet to be linearized. `left` tests whether a writer remains.
    pub fn is_lost(
        &self,
        key: &Key,
        value: &Value,
        to_come: impl Fn(usize) -> bool,
        left: impl Fn(Writer) -> bool,
    ) -> bool {
        self.uses.get(&(key.clone(), value.clone())).is_some_and(|uses| {
            uses.readers.iter().rev().any(|reader| to_come(*reader)) && !uses.writers.iter().any(|writer| left(*writer))
        })
    }

    /// Returns the positions of the reads of a value, in ascending order.
    pub fn readers(&self, key: &Key, value: &Value) -> &[usize] {
        self.uses.get(&(key.clone(), value.clone())).map_or(&[], |uses| &uses.readers)
    }
}

/// Splits an action into its single-key actions.
fn singles(action: &Action) -> impl Iterator<Item = &Action> {
    match action {
        Action::Batch(actions) => actions.iter(),
        single => std::slice::from_ref(single).iter(),
    }
}

fn written(action: &Action) -> Option<(Key, Value)> {
    match action {
        Action::Put { key, value }
        | Action::Update { key, value }
        | Action::CompareAndSet { key, value, .. }
        | Action::Replace { key, value, .. } => Some((key.clone(), value.clone())),
        _ => None,
    }
}

fn is_number(value: &Value) -> bool {
    std::str::from_utf8(value).is_ok_and(|text| text.parse::<i64>().is_ok())
}
