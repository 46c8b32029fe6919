//! A variant of the [`wgl`] search for histories with transactions and leases.
//!
//! The search has no clock. A key with a TTL may expire at any time, and so may a lease, together with all its keys. No other key
//! vanishes, and an expiry is never undone. Each expiry is deferred until an operation can observe it. If an answer does not reveal
//! which expiries have happened, the search keeps every keyspace that fits the answer. It therefore never backtracks because of an expiry.
//!
//! Log indexes decide which order is tried first, but exclude no order. If the indexes are correct and all operations were answered,
//! the search never backtracks. With operations whose outcome is unknown, the search can take exponential time.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{Action, Answer, Condition, Key, Lease, Moment, Operation, Outcome, Step, Ttl};
use super::wgl::{self, SearchResult, State};

/// The refusals of a write that depend only on its key.
const REFUSALS: [Answer; 3] = [Answer::Exists, Answer::NotFound, Answer::Mismatch];

/// Searches one independent part of a history, depth first. Trying one operation on one keyspace counts as a step.
pub fn search(part: &[&Operation], steps_max: usize) -> SearchResult {
    let mut part = part.to_vec();
    part.sort_by_key(|operation| {
        (reply_of(operation).0.unwrap_or(u64::MAX), !operation.action.writes(), operation.begin)
    });
    // The search stack. Each element is a search state and the first operation not yet tried from that state.
    let mut path = vec![(SearchState { taken: vec![false; part.len()], keyspaces: vec![Keyspace::default()] }, 0)];
    let mut dead_ends = BTreeSet::new();
    // The farthest point reached: the time and number of its first unexplained answer, and one of its keyspaces.
    let mut farthest: ((Moment, usize), Keyspace) = Default::default();
    let mut steps = 0;
    while let Some((place, untried)) = path.pop() {
        let left = (0..part.len()).filter(|number| !place.taken[*number]);
        let Some(first_end) = left.clone().filter_map(|number| Some((part[number].ended()?, number))).min() else {
            return SearchResult::Linearizable;
        };
        if steps > steps_max {
            return SearchResult::Undecided;
        }
        if first_end > farthest.0 {
            farthest = (first_end, place.keyspaces[0].clone());
        }
        let Some(number) = left.clone().find(|number| *number >= untried && part[*number].begin < first_end.0) else {
            dead_ends.insert(place);
            continue;
        };
        let before: Vec<Keyspace> = place
            .keyspaces
            .iter()
            .flat_map(|keyspace| keyspace.with_observable_expiries(&part[number].action))
            .collect();
        steps += before.len();
        let keyspaces = least_expired(&before.iter().flat_map(|keyspace| keyspace.after(part[number])).collect());
        let mut next = SearchState { taken: place.taken.clone(), keyspaces };
        next.taken[number] = true;
        path.push((place, number + 1));
        if !next.keyspaces.is_empty() && !dead_ends.contains(&next) {
            path.push((next, 0));
        }
    }
    let ((_, number), keyspace) = farthest;
    let Operation { client, action, end, .. } = part[number];
    SearchResult::Not(format!("nothing explains client {client}'s {action:?}, {end:?}; one state there: {keyspace:?}"))
}

/// A search state: the operations linearized so far, and the keyspaces that they may have produced.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SearchState {
    taken: Vec<bool>,
    keyspaces: Vec<Keyspace>,
}

/// The keys and leases that result from one order of operations and expiries.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Keyspace {
    keys: State,
    /// For each key with a TTL or a lease, the expiry that removes it.
    ends: BTreeMap<Key, Expiry>,
    leases: BTreeSet<Lease>,
}

/// The expiry of a key or a lease. It happens without a client request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Expiry {
    Key(Key),
    Lease(Lease),
}

impl Keyspace {
    /// Returns the expiries that can happen next.
    pub fn expiries(&self) -> BTreeSet<Expiry> {
        self.ends.values().cloned().chain(self.leases.iter().copied().map(Expiry::Lease)).collect()
    }

    /// Returns the keyspace after an expiry.
    pub fn ended(mut self, expiry: &Expiry) -> Keyspace {
        self.keys.retain(|key, _| self.ends.get(key) != Some(expiry));
        self.ends.retain(|_, ends| ends != expiry);
        if let Expiry::Lease(lease) = expiry {
            self.leases.remove(lease);
        }
        self
    }

    /// Returns the keyspaces that an operation may produce if nothing expires meanwhile. Empty if its answer is inconsistent with this keyspace.
    pub fn after(&self, operation: &Operation) -> Vec<Keyspace> {
        let (index, answer) = reply_of(operation);
        let is_open = |lease| self.leases.contains(lease);
        match (&operation.action, answer) {
            (Action::Open { .. }, Some(Answer::Opened(lease))) if index == Some(*lease) && !is_open(lease) => {
                let mut keyspace = self.clone();
                keyspace.leases.insert(*lease);
                vec![keyspace]
            }
            (Action::KeepAlive(lease), Some(Answer::Done)) if is_open(lease) => vec![self.clone()],
            (Action::KeepAlive(_), Some(Answer::Ended)) => vec![self.clone()],
            (Action::Close(lease), Some(Answer::Ended)) if !is_open(lease) => vec![self.clone()],
            (Action::Close(lease), Some(Answer::Done) | None) if is_open(lease) => {
                vec![self.clone().ended(&Expiry::Lease(*lease))]
            }
            // This includes an unanswered `Open`, which can be ignored because no client knows the id of its lease.
            (Action::Open { .. } | Action::KeepAlive(_) | Action::Close(_), _) => Vec::new(),
            (Action::Transaction { conditions, then, otherwise }, _) => {
                let mut keyspaces = Vec::new();
                if conditions.iter().all(|condition| self.may_be(condition, true)) {
                    keyspaces.extend(self.branch(true, 0, then, operation));
                }
                if conditions.iter().any(|condition| self.may_be(condition, false)) {
                    keyspaces.extend(self.branch(false, then.len(), otherwise, operation));
                }
                keyspaces
            }
            (Action::Batch(actions), _) => {
                let steps: Vec<Step> = actions.iter().map(Step::plain).collect();
                match answer {
                    Some(Answer::Done) | None => self.steps(&steps, index, None),
                    Some(Answer::Refused { position, answer }) => self.refused(&steps, index, *position, answer),
                    Some(_) => Vec::new(),
                }
            }
            (single, _) => self.step(&Step { may_be_refused: true, ..Step::plain(single) }, index, answer),
        }
    }

    /// Returns one keyspace for each subset of the expiries that `action` can observe. All other expiries can be deferred until after it.
    fn with_observable_expiries(&self, action: &Action) -> Vec<Keyspace> {
        let owner = |step: &Step| if let Ttl::With(lease) = step.lasts { Some(lease) } else { None };
        let named = match action {
            Action::Transaction { then, otherwise, .. } => then.iter().chain(otherwise).filter_map(owner).collect(),
            Action::Close(lease) => vec![*lease],
            _ => Vec::new(),
        };
        let of_leases = named.into_iter().filter(|lease| self.leases.contains(lease)).map(Expiry::Lease);
        let of_keys = action.keys().into_iter().filter_map(|key| self.ends.get(key).cloned());
        let mut keyspaces = vec![self.clone()];
        for expiry in of_keys.chain(of_leases).collect::<BTreeSet<_>>().iter() {
            keyspaces.extend(keyspaces.clone().into_iter().map(|keyspace| keyspace.ended(expiry)));
        }
        keyspaces
    }

    /// Whether expiries alone can turn this keyspace into `other`.
    fn can_become(&self, other: &Keyspace) -> bool {
        let remaining = other.expiries();
        self.expiries().iter().filter(|expiry| !remaining.contains(expiry)).fold(self.clone(), Keyspace::ended)
            == *other
    }

    /// Whether a condition may evaluate to `truth`. A revision that no client has seen may have any value except 0.
    fn may_be(&self, condition: &Condition, truth: bool) -> bool {
        let revision = self.keys.get(&condition.key).map_or(Some(0), |cell| cell.revision);
        let holds = (revision == Some(condition.revision)) == condition.equal;
        holds == truth || (revision.is_none() && condition.revision != 0)
    }

    /// Returns the possible keyspaces after one branch of a transaction, whose step positions start at `first`.
    fn branch(&self, held: bool, first: usize, steps: &[Step], operation: &Operation) -> Vec<Keyspace> {
        let (index, answer) = reply_of(operation);
        match answer {
            None => self.steps(steps, index, None),
            Some(Answer::TransactionResult { held: said, results }) if *said == held => {
                self.steps(steps, index, results.as_deref())
            }
            Some(Answer::Refused { position, answer }) if *position >= first => {
                self.refused(steps, index, position - first, answer)
            }
            Some(_) => Vec::new(),
        }
    }

    /// Returns the possible keyspaces after `steps`, given that no step aborts the transaction.
    fn steps(&self, steps: &[Step], index: Option<u64>, results: Option<&[Answer]>) -> Vec<Keyspace> {
        if results.is_some_and(|results| results.len() != steps.len()) {
            return Vec::new();
        }
        steps.iter().enumerate().fold(vec![self.clone()], |keyspaces, (position, step)| {
            let result = results.map(|results| &results[position]);
            keyspaces.iter().flat_map(|keyspace| keyspace.step(step, index, result)).collect()
        })
    }

    /// Returns the unchanged keyspace if the step at `position` may be the first that aborts the transaction. Otherwise returns no keyspace.
    fn refused(&self, steps: &[Step], index: Option<u64>, position: usize, why: &Answer) -> Vec<Keyspace> {
        let Some(step) = steps.get(position).filter(|step| step.action.writes()) else { return Vec::new() };
        let refuses = |keyspace: &Keyspace| match why {
            Answer::Ended => {
                keyspace.lacks_lease(step) && wgl::step(&keyspace.keys, &step.action, index, None).is_some()
            }
            why => !step.may_be_refused && keyspace.refuses(step, why),
        };
        Vec::from_iter(self.steps(&steps[..position], index, None).iter().any(refuses).then(|| self.clone()))
    }

    /// Returns the possible keyspaces after one step with the given result, or with any result if `result` is `None`.
    fn step(&self, step: &Step, index: Option<u64>, result: Option<&Answer>) -> Vec<Keyspace> {
        if !step.action.writes() {
            let keys = result.map_or(Some(self.keys.clone()), |_| wgl::step(&self.keys, &step.action, index, result));
            return Vec::from_iter(keys.map(|keys| Keyspace { keys, ..self.clone() }));
        }
        let mut keyspaces = Vec::new();
        let fits = |why: &Answer| result.is_none_or(|result| result == why) && self.refuses(step, why);
        if step.may_be_refused && REFUSALS.iter().any(fits) {
            keyspaces.push(self.clone());
        }
        if result.is_none_or(|result| !REFUSALS.contains(result)) && !self.lacks_lease(step) {
            keyspaces.extend(wgl::step(&self.keys, &step.action, index, result).map(|keys| self.written(keys, step)));
        }
        keyspaces
    }

    fn refuses(&self, step: &Step, why: &Answer) -> bool {
        REFUSALS.contains(why) && wgl::step(&self.keys, &step.action, None, Some(why)).is_some()
    }

    fn lacks_lease(&self, step: &Step) -> bool {
        matches!(step.lasts, Ttl::With(lease) if !self.leases.contains(&lease))
    }

    /// Returns a keyspace with `keys` as its contents, and with the step's TTL or lease applied to the written key.
    fn written(&self, keys: State, step: &Step) -> Keyspace {
        let (key, mut ends) = (step.action.keys()[0], self.ends.clone());
        match step.lasts {
            Ttl::AsBefore if keys.contains_key(key) => None,
            Ttl::AsBefore | Ttl::Forever => ends.remove(key),
            Ttl::For(_) | Ttl::CountingOutages(_) => ends.insert(key.clone(), Expiry::Key(key.clone())),
            Ttl::With(lease) => ends.insert(key.clone(), Expiry::Lease(lease)),
        };
        Keyspace { keys, ends, leases: self.leases.clone() }
    }
}

/// Returns the keyspaces that cannot be derived from another keyspace in the set by expiries alone.
fn least_expired(keyspaces: &BTreeSet<Keyspace>) -> Vec<Keyspace> {
    let is_least =
        |keyspace: &&Keyspace| !keyspaces.iter().any(|other| other != *keyspace && other.can_become(keyspace));
    keyspaces.iter().filter(is_least).cloned().collect()
}

/// Returns the index and the answer that the operation's client received, if any.
fn reply_of(operation: &Operation) -> (Option<u64>, Option<&Answer>) {
    match &operation.end {
        Outcome::Answered { index, answer, .. } => (*index, Some(answer)),
        Outcome::Unknown | Outcome::NotExecuted => (None, None),
    }
}
