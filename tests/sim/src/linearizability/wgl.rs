//! Checks linearizability by searching for *any* order that explains the answers and respects real time (Wing and Gong 1993, with Lowe's
//! memoisation 2017). Log indexes are not trusted: a revision is an opaque token that is only compared for equality.
//!
//! A history is linearizable if its parts over disjoint keys are (Herlihy and Wing). Each key is therefore searched separately, except
//! that keys named by one batch are searched together. Pages are ignored; omitting reads never causes a false failure.
//!
//! An operation with an unknown outcome (an *unknown operation*) may be linearized at any time after its invocation, or never. Two
//! paths may reach the same state after the same answered operations. If the first used a subset of the second's unknown operations,
//! the second is dropped, because the first can continue in all the same ways. A path is also dropped if it loses a value that a later
//! read returns ([`Needed`]).
//!
//! All transactions and lease commands, with all keys connected to them, form one part. Keys in that part can expire without an
//! operation. The pruning in this module assumes that no key does, so [`lifetimes`] searches that part.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use fixedbitset::FixedBitSet;

use super::history::{Action, Answer, History, Key, Moment, Operation, Outcome, Value};
use super::lifetimes;
use super::needed::{Needed, Writer};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SearchResult {
    Linearizable,
    /// No order explains the answers. The text describes how far the best order got.
    Not(String),
    /// The search hit its step limit. Callers must treat this as a failure.
    Undecided,
}

/// Searches a whole history, with at most `steps_max` steps for each independent part.
pub fn check(history: &History, steps_max: usize) -> SearchResult {
    let mut result = SearchResult::Linearizable;
    for part in parts(history) {
        let found = match part.iter().any(|operation| operation.action.concerns_lifetimes()) {
            true => lifetimes::search(&part, steps_max),
            false => Search::new(&part).run(steps_max),
        };
        match found {
            SearchResult::Linearizable => {}
            not @ SearchResult::Not(_) => return not,
            SearchResult::Undecided => result = SearchResult::Undecided,
        }
    }
    result
}

/// The state of one key on one search path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cell {
    value: Value,
    /// `None` if no reply has revealed the revision yet.
    pub revision: Option<u64>,
}

/// The keys that have a value.
pub type State = BTreeMap<Key, Cell>;

/// Returns the state after an operation, or `None` if its answer is impossible in `state`. Without an answer, returns the state that
/// results if the operation takes effect.
pub fn step(state: &State, action: &Action, index: Option<u64>, answer: Option<&Answer>) -> Option<State> {
    match (action, answer) {
        (Action::Get { key }, answer) => read(state, key, answer?),
        (Action::Batch(actions), answer) => batch(state, actions, index, answer),
        (_, Some(Answer::Exists | Answer::NotFound | Answer::Mismatch)) => {
            let refusal = refusal(state, action)?;
            (refusal.is_none() || refusal.as_ref() == answer).then(|| state.clone())
        }
        _ => write(state, action, index, answer),
    }
}

fn read(state: &State, key: &Key, answer: &Answer) -> Option<State> {
    let Answer::Found(found) = answer else {
        return (*answer == Answer::NotFound && !state.contains_key(key)).then(|| state.clone());
    };
    let held = state.get(key).filter(|held| held.value == found.value)?;
    match (held.revision, found.revision) {
        (Some(held), Some(reported)) => (held == reported).then(|| state.clone()),
        (Some(_), None) | (None, None) => Some(state.clone()),
        (None, reported) => {
            let mut state = state.clone();
            state.insert(key.clone(), Cell { value: found.value.clone(), revision: reported });
            Some(state)
        }
    }
}

/// Predicts a write's result: `None` if it succeeds, `Some(Some(answer))` if it is refused, and `Some(None)` if that depends on a revision
/// that is unknown.
fn refusal(state: &State, action: &Action) -> Option<Option<Answer>> {
    let held = state.get(action.keys()[0]);
    let refused = match action {
        Action::Put { .. } => held.is_some().then_some(Answer::Exists),
        Action::Remove { .. } => held.is_none().then_some(Answer::NotFound),
        Action::CompareAndSet { expected, .. } => match held {
            Some(Cell { revision: None, .. }) if *expected != 0 => return Some(None),
            _ => (held.map_or(Some(0), |held| held.revision) != Some(*expected)).then_some(Answer::Mismatch),
        },
        Action::Increment { by, .. } => sum(held, *by).is_none().then_some(Answer::Mismatch),
        Action::Replace { expected, .. } => held.is_none_or(|held| held.value != *expected).then_some(Answer::Mismatch),
        _ => None,
    };
    refused.map(Some)
}

fn sum(held: Option<&Cell>, by: i64) -> Option<i64> {
    let number = match held {
        None => 0,
        Some(held) => number(&held.value)?,
    };
    number.checked_add(by)
}

fn number(value: &Value) -> Option<i64> {
    std::str::from_utf8(value).ok()?.parse().ok()
}

fn write(state: &State, action: &Action, index: Option<u64>, answer: Option<&Answer>) -> Option<State> {
    if let Some(Some(_)) = refusal(state, action) {
        return None;
    }
    let key = action.keys()[0];
    let held = state.get(key);
    let (made, value) = match action {
        Action::Put { value, .. }
        | Action::Update { value, .. }
        | Action::CompareAndSet { value, .. }
        | Action::Replace { value, .. } => (created_or_updated(held), Some(value.clone())),
        Action::Append { value, .. } => {
            let whole = [held.map_or(&[][..], |held| &held.value), value].concat();
            (created_or_updated(held), Some(whole.into()))
        }
        Action::Remove { .. } => (Answer::Removed, None),
        Action::Increment { by, .. } => {
            let sum = sum(held, *by)?;
            (Answer::Number(sum), Some(sum.to_string().into()))
        }
        _ => return None,
    };
    if answer.is_some_and(|answer| *answer != made && *answer != Answer::Done) {
        return None;
    }
    let mut state = state.clone();
    match value {
        Some(value) => state.insert(key.clone(), Cell { value, revision: index }),
        None => state.remove(key),
    };
    Some(state)
}

fn created_or_updated(held: Option<&Cell>) -> Answer {
    if held.is_some() { Answer::Updated } else { Answer::Created }
}

fn batch(state: &State, actions: &[Action], index: Option<u64>, answer: Option<&Answer>) -> Option<State> {
    let done = match answer {
        Some(Answer::Refused { position, answer }) => {
            let before = batch(state, actions.get(..*position)?, index, None)?;
            step(&before, actions.get(*position)?, index, Some(answer))?;
            return Some(state.clone());
        }
        Some(Answer::Done) | None => actions,
        Some(_) => return None,
    };
    done.iter().try_fold(state.clone(), |state, action| write(&state, action, index, None))
}

/// A piece of the state on which an operation depends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Subject<'a> {
    Key(&'a Key),
    Leases,
}

fn subjects(action: &Action) -> impl Iterator<Item = Subject<'_>> {
    action.keys().into_iter().map(Subject::Key).chain(action.concerns_lifetimes().then_some(Subject::Leases))
}

/// Splits the relevant operations into independent parts, one per group of connected keys. Each part keeps the order of the history.
fn parts(history: &History) -> Vec<Vec<&Operation>> {
    let mut group_of: BTreeMap<Subject<'_>, usize> = BTreeMap::new();
    let mut groups: Vec<BTreeSet<Subject<'_>>> = Vec::new();
    let counts = |operation: &&Operation| match operation.end {
        Outcome::NotExecuted => false,
        Outcome::Unknown => operation.action.writes(),
        Outcome::Answered { .. } => subjects(&operation.action).next().is_some(),
    };
    for operation in history.operations.iter().filter(counts) {
        let mut joint: BTreeSet<Subject<'_>> = subjects(&operation.action).collect();
        for key in joint.clone() {
            if let Some(group) = group_of.get(&key) {
                joint.append(&mut groups[*group]);
            }
        }
        group_of.extend(joint.iter().map(|key| (*key, groups.len())));
        groups.push(joint);
    }
    let mut parts: BTreeMap<usize, Vec<&Operation>> = BTreeMap::new();
    for operation in history.operations.iter().filter(counts) {
        let key = subjects(&operation.action).next();
        if let Some(group) = key.and_then(|key| group_of.get(&key)) {
            parts.entry(*group).or_default().push(operation);
        }
    }
    parts.into_values().collect()
}

/// Returns the values that reads returned, or `None` if a value can affect the history without being read.
fn values_seen<'a>(part: &[&'a Operation]) -> Option<BTreeSet<&'a Value>> {
    let by_value = |action: &Action| matches!(action, Action::Append { .. } | Action::Replace { .. });
    if part.iter().any(|operation| by_value(&operation.action)) {
        return None;
    }
    let reported = |operation: &&'a Operation| match &operation.end {
        Outcome::Answered { answer: Answer::Found(found), .. } => Some(&found.value),
        _ => None,
    };
    Some(part.iter().filter_map(reported).collect())
}

/// Normalises writes of non-numeric values that no read returned. Such writes are interchangeable, since only the key's existence matters.
fn without_unseen_value(action: &Action, seen: Option<&BTreeSet<&Value>>) -> Action {
    match (action, seen) {
        (Action::Put { value, .. } | Action::Update { value, .. }, Some(seen)) if !seen.contains(value) => {
            plain(action)
        }
        _ => action.clone(),
    }
}

/// Replaces the value of a put or update with a placeholder, unless the value is a number.
fn plain(action: &Action) -> Action {
    let mut action = action.clone();
    if let Action::Put { value, .. } | Action::Update { value, .. } = &mut action
        && number(value).is_none()
    {
        *value = Value::from("\0 not seen by anybody");
    }
    action
}

/// The search through one independent part of a history.
struct Search<'a> {
    /// Answered operations, sorted by completion time.
    answered: Vec<Call<'a>>,
    /// Operations with an unknown outcome, grouped by equal action.
    unknown: Vec<Unknown>,
    needed: Needed,
    /// For each answered operation, the operations that were in progress when it completed. Each list begins with the operation itself.
    open: Vec<Vec<usize>>,
    /// The visited search states, each with the sets of unknown operations that were used to reach it.
    visited: BTreeMap<SearchState, Vec<Rc<Used>>>,
    /// The search state that has linearized the longest prefix.
    best: Option<SearchState>,
    /// Number of operations tried so far.
    steps: usize,
}

struct Call<'a> {
    operation: &'a Operation,
    index: Option<u64>,
    answer: Option<&'a Answer>,
    end: Moment,
}

/// A group of equal operations with an unknown outcome.
struct Unknown {
    action: Action,
    /// The action with a placeholder value, used once no remaining read returns the real value. `None` if the value always matters.
    plain: Option<Action>,
    /// The invocation time and number of each operation, in ascending order.
    each: Vec<(Moment, usize)>,
}

impl Unknown {
    /// Returns the group's earliest unused operation. It can be linearized wherever a later one can, so the group is used in order.
    fn first_left(&self, used: &Used) -> Option<(Moment, usize)> {
        self.each.iter().find(|(_, number)| !used.contains(*number)).copied()
    }

    fn any_left(&self, used: &Used) -> bool {
        self.each.last().is_some_and(|(_, number)| !used.contains(*number))
    }
}

impl SearchState {
    fn is_linearized(&self, position: usize) -> bool {
        position < self.next || self.ahead.contains(&position)
    }

    /// Returns the search state after linearizing the answered operation at `position`, which leads to `state`.
    fn after_linearizing(&self, position: usize, state: Rc<State>) -> SearchState {
        let mut place = SearchState { state, ..self.clone() };
        let ahead = Rc::make_mut(&mut place.ahead);
        ahead.insert(position);
        while ahead.remove(&place.next) {
            place.next += 1;
        }
        place
    }
}

impl Call<'_> {
    /// Whether the operation leaves the state unchanged, as a read or a refused write does.
    fn is_read_only(&self) -> bool {
        let refused =
            matches!(self.answer, Some(Answer::Exists | Answer::NotFound | Answer::Mismatch | Answer::Refused { .. }));
        refused || !self.operation.action.writes()
    }
}

/// The numbers of the operations with an unknown outcome that have been linearized. Most of a long search is spent on
/// comparing these sets.
type Used = FixedBitSet;

/// A search state: the answered operations linearized so far, and the resulting store state.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SearchState {
    /// The position of the first answered operation that is not linearized yet.
    next: usize,
    /// The positions after `next` that are already linearized.
    ahead: Rc<BTreeSet<usize>>,
    state: Rc<State>,
}

/// One frame of the search stack: a search state and its untried successors.
struct Stage {
    place: SearchState,
    /// The untried successors, taken from the end.
    left: Vec<(SearchState, Rc<Used>)>,
    /// The states reached by linearizing n operations with an unknown outcome in a row. Whenever `left` runs out, n grows by one.
    unknown: Vec<(Rc<State>, Rc<Used>)>,
}

fn equal(action: Action, mut each: Vec<(Moment, usize)>, seen: &Option<BTreeSet<&Value>>) -> Unknown {
    each.sort();
    let can_be_plain = |value: &Value| seen.is_some() && number(value).is_none();
    let plain = match &action {
        Action::Put { value, .. } | Action::Update { value, .. } if can_be_plain(value) => Some(plain(&action)),
        _ => None,
    };
    Unknown { action, plain, each }
}

impl<'a> Search<'a> {
    fn new(part: &[&'a Operation]) -> Self {
        let mut answered = Vec::new();
        let mut unknown: BTreeMap<Action, Vec<(Moment, usize)>> = BTreeMap::new();
        let seen = values_seen(part);
        for (position, operation) in part.iter().enumerate() {
            match &operation.end {
                Outcome::Answered { at, index, answer } => {
                    answered.push(Call { operation, index: *index, answer: Some(answer), end: *at });
                }
                _ => {
                    let action = without_unseen_value(&operation.action, seen.as_ref());
                    unknown.entry(action).or_default().push((operation.begin, position - answered.len()));
                }
            }
        }
        answered.sort_by_key(|call| call.end);
        let unknown: Vec<Unknown> = unknown.into_iter().map(|(action, each)| equal(action, each, &seen)).collect();
        let actions: Vec<&Action> = unknown.iter().map(|equal| &equal.action).collect();
        let needed = Needed::new(answered.iter().map(|call| call.operation), &actions);
        let open_at = |position: usize| {
            let end = answered[position].end;
            (position..answered.len()).filter(|later| answered[*later].operation.begin < end).collect()
        };
        let open = (0..answered.len()).map(open_at).collect();
        Self { answered, unknown, needed, open, visited: BTreeMap::new(), best: None, steps: 0 }
    }

    /// Runs the depth-first search.
    fn run(mut self, steps_max: usize) -> SearchResult {
        let mut path: Vec<Stage> = Vec::new();
        self.enter(&mut path, SearchState { next: 0, ahead: Rc::default(), state: Rc::default() }, Rc::default());
        loop {
            let Some(stage) = path.last_mut() else {
                return SearchResult::Not(self.describe_failure());
            };
            if stage.place.next == self.answered.len() {
                return SearchResult::Linearizable;
            }
            if self.steps > steps_max {
                return SearchResult::Undecided;
            }
            if let Some((place, used)) = stage.left.pop() {
                self.enter(&mut path, place, used);
            } else if stage.unknown.is_empty() {
                path.pop();
            } else {
                self.one_more_unknown(stage);
            }
        }
    }

    /// Pushes a search state, unless it was already visited with a subset of `used`.
    fn enter(&mut self, path: &mut Vec<Stage>, place: SearchState, used: Rc<Used>) {
        let visited = self.visited.entry(place.clone()).or_default();
        if visited.iter().any(|earlier| earlier.is_subset(&used)) {
            return;
        }
        visited.push(used.clone());
        if self.best.as_ref().is_none_or(|best| best.next < place.next) {
            self.best = Some(place.clone());
        }
        let mut left = Vec::new();
        let alone = self.answered_next(&place, &place.state, &used, &mut left);
        left.reverse();
        let unknown = if alone { Vec::new() } else { vec![(place.state.clone(), used.clone())] };
        path.push(Stage { place, left, unknown });
    }

    /// Adds to `left` a successor for each answered operation that may come next in `state`. If a read-only operation matches the state
    /// and reveals nothing new about it, that operation gives the only successor and the function returns true. This is safe because any
    /// valid order of the remaining operations stays valid when the read-only operation is moved to the front.
    fn answered_next(
        &mut self,
        place: &SearchState,
        state: &Rc<State>,
        used: &Rc<Used>,
        left: &mut Vec<(SearchState, Rc<Used>)>,
    ) -> bool {
        let Some(open) = self.open.get(place.next) else { return true };
        for position in open.iter().copied().filter(|position| !place.ahead.contains(position)) {
            self.steps += 1;
            let call = &self.answered[position];
            let Some(after) = step(state, &call.operation.action, call.index, call.answer) else { continue };
            let same = after == **state;
            let before = state;
            let state = if same { state.clone() } else { Rc::new(after) };
            let next = place.after_linearizing(position, state);
            if same && call.is_read_only() {
                left.clear();
                left.push((next, used.clone()));
                return true;
            }
            if !self.loses(before, &call.operation.action, &next, used) {
                left.push((next, used.clone()));
            }
        }
        false
    }

    /// Whether `action`, which leads to `place`, overwrites a value that a remaining read needs.
    fn loses(&self, before: &State, action: &Action, place: &SearchState, used: &Used) -> bool {
        action.keys().into_iter().any(|key| {
            let held = before.get(key);
            let stays = |held: &Cell| place.state.get(key).is_some_and(|cell| cell.value == held.value);
            held.is_some_and(|held| !stays(held) && self.must_stay(key, held, place, used))
        })
    }

    /// Whether a remaining read returns the value in `held`, and no remaining operation can write that value again.
    fn must_stay(&self, key: &Key, held: &Cell, place: &SearchState, used: &Used) -> bool {
        let left = |writer| match writer {
            Writer::Answered(position) => !place.is_linearized(position),
            Writer::Unknown(kind) => self.unknown[kind].any_left(used),
        };
        self.needed.is_lost(key, &held.value, |position| !place.is_linearized(position), left)
    }

    /// Tries one more unknown operation after each state in `stage.unknown`, followed by an answered operation. Skips a path if an earlier
    /// path reached the same state using a subset of this path's unknown operations.
    fn one_more_unknown(&mut self, stage: &mut Stage) {
        let mut reached: BTreeMap<State, Vec<Rc<Used>>> = BTreeMap::new();
        for (state, used) in std::mem::take(&mut stage.unknown) {
            let place = SearchState { state, ..stage.place.clone() };
            for (after, number) in self.unknown_next(&place, &used) {
                let sets = reached.entry(after).or_default();
                let mut used = Used::clone(&used);
                used.grow_and_insert(number);
                if !sets.iter().any(|earlier| earlier.is_subset(&used)) {
                    sets.push(Rc::new(used));
                }
            }
        }
        let mut left = Vec::new();
        for (state, sets) in reached {
            let place = SearchState { state: Rc::new(state), ..stage.place.clone() };
            for used in sets {
                let before = self.visited.entry(place.clone()).or_default();
                if before.iter().any(|earlier| earlier.is_subset(&used)) {
                    continue;
                }
                before.push(used.clone());
                let mut next = Vec::new();
                self.answered_next(&place, &place.state, &used, &mut next);
                left.append(&mut next);
                stage.unknown.push((place.state.clone(), used));
            }
        }
        left.reverse();
        stage.left = left;
    }

    /// Returns the resulting state and the number of each unknown operation that may come next. Writes whose values no remaining read
    /// returns are interchangeable, so only one of them is tried.
    fn unknown_next(&mut self, place: &SearchState, used: &Used) -> Vec<(State, usize)> {
        let end = self.answered[place.next].end;
        let stay = |(key, held): &(&Key, &Cell)| self.must_stay(key, held, place, used);
        let bound: Vec<&Key> = place.state.iter().filter(stay).map(|(key, _)| key).collect();
        let (mut next, mut alike, mut steps) = (Vec::new(), BTreeSet::new(), 0);
        for equal in &self.unknown {
            let Some((_, number)) = equal.first_left(used).filter(|(begin, _)| *begin < end) else { continue };
            if equal.action.keys().iter().any(|key| bound.contains(key)) {
                continue;
            }
            let spent = equal.plain.as_ref().filter(|_| self.is_spent(&equal.action, place));
            if spent.is_some_and(|plain| !alike.insert(plain)) {
                continue;
            }
            steps += 1;
            let Some(after) = step(&place.state, spent.unwrap_or(&equal.action), None, None) else { continue };
            let mut taken = used.clone();
            taken.grow_and_insert(number);
            if self.can_continue(&equal.action, &after, place, &taken) {
                next.push((after, number));
            }
        }
        self.steps += steps;
        next
    }

    /// Whether no remaining read returns the value that `action` writes.
    fn is_spent(&self, action: &Action, place: &SearchState) -> bool {
        let (Action::Put { key, value } | Action::Update { key, value }) = action else { return false };
        self.needed.readers(key, value).iter().rev().all(|reader| place.is_linearized(*reader))
    }

    /// Whether the search can continue after a write with an unknown outcome. The written value may have to stay until it is read. If the
    /// next operation completes before any such read begins, that operation sees the value. Its answer must then match the value, and it must
    /// not overwrite the value.
    fn can_continue(&self, action: &Action, state: &State, place: &SearchState, used: &Used) -> bool {
        let (Action::Put { key, value } | Action::Update { key, value }) = action else { return true };
        let first = &self.answered[place.next];
        let Some(held) = state.get(key).filter(|held| held.value == *value) else { return true };
        if first.operation.action.keys() != [key] || !self.must_stay(key, held, place, used) {
            return true;
        }
        let to_come = |reader: &&usize| !place.is_linearized(**reader);
        let is_open = |reader: &usize| self.answered[*reader].operation.begin < first.end;
        let mut readers = self.needed.readers(key, value).iter().filter(to_come);
        readers.any(is_open) || step(state, &first.operation.action, first.index, first.answer).as_ref() == Some(state)
    }

    fn describe_failure(&self) -> String {
        let Some(best) = &self.best else { return "no operation".to_owned() };
        let Operation { client, action, end, .. } = &self.answered[best.next].operation;
        format!(
            "after {} of {} operations nothing explains client {client}'s {action:?}, {end:?}; one state there: {:?}",
            best.next,
            self.answered.len(),
            best.state
        )
    }
}
