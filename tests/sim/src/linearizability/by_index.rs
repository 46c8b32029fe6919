//! Checks linearizability in linear time. The checker takes the log as the order of operations, and verifies these conditions:
//!
//! * Replaying the log on a model reproduces each answer at the index given in its reply.
//! * An operation that completed before another began precedes it in the log. Two writes never share an index.
//! * A client requested every entry, except those that the leader creates itself. The entry belongs either to the operation that was
//!   answered with its index, or to an operation with an unknown outcome, which may appear in the log at most once. An operation
//!   reported as not executed does not appear.
//! * Keys and leases expire at exactly the entry that log time dictates (C-50, C-52). The limits of 1,024 keys per entry and per
//!   lease are not modelled, because histories have fewer keys.
//!
//! A history that passes is linearizable, with the log as the witness.

use std::collections::BTreeMap;

use super::history::{
    Action, Answer, Condition, Found, History, Key, Lease, Moment, Operation, Outcome, Step, Ttl, Value,
};

/// The executed actions and their log times.
#[derive(Debug, Default)]
pub struct Log {
    /// The action of each entry, by index.
    pub entries: BTreeMap<u64, Action>,
    /// Maps an index to the log time, in milliseconds, of that entry and later ones. Entries before the first key have log time 0.
    pub times: BTreeMap<u64, u64>,
    /// Maps an index to the downtime from that entry on, in milliseconds.
    pub downtimes: BTreeMap<u64, u64>,
    /// The last index at which every new TTL counts outages.
    pub one_ttl_rule_until: u64,
}

/// Checks a history against the log. The error describes the first mismatch.
pub fn check(history: &History, log: &Log) -> Result<(), String> {
    let mut owners = answered_entries(history, log)?;
    unanswered_entries(history, log, &mut owners)?;
    let (model, answers) = replay(log);
    for operation in &history.operations {
        let Outcome::Answered { index, answer, .. } = &operation.end else { continue };
        let index = index.ok_or("an answer without an index")?;
        let expected = match answers.get(&index) {
            Some(expected) if operation.action.writes() => expected.clone(),
            _ => model.read(&operation.action, index),
        };
        if !matches_answer(answer, &expected) {
            return Err(format!("{} at {index}, where it is {expected:?}", brief(operation)));
        }
    }
    real_time(history, &owners)
}

/// Completes a history that passed [`check`] with information from the log. An operation with an unknown outcome is either marked as
/// not executed, or given an answer that arrives after all other answers. A transaction gets its lost results. These changes add
/// constraints and remove none. An order that explains the completed history therefore also explains the original, even if the log or
/// the model is wrong.
pub fn settled(history: &History, log: &Log) -> Result<History, String> {
    let mut owners = answered_entries(history, log)?;
    unanswered_entries(history, log, &mut owners)?;
    let (_, answers) = replay(log);
    let mut settled = history.clone();
    for (index, number) in owners {
        match (&mut settled.operations[number].end, &answers[&index]) {
            (Outcome::Unknown, answer) => settled.answered(number, Some(index), answer.clone()),
            (
                Outcome::Answered { answer: Answer::TransactionResult { results: lost @ None, .. }, .. },
                Answer::TransactionResult { results, .. },
            ) => lost.clone_from(results),
            _ => {}
        }
    }
    for operation in settled.operations.iter_mut().filter(|operation| operation.end == Outcome::Unknown) {
        operation.end = Outcome::NotExecuted;
    }
    Ok(settled)
}

fn brief(operation: &Operation) -> String {
    format!("client {} asked {:?} and was told {:?}", operation.client, operation.action, operation.end)
}

/// Maps log indexes to the answered writes whose replies name them.
fn answered_entries(history: &History, log: &Log) -> Result<BTreeMap<u64, usize>, String> {
    let mut owners = BTreeMap::new();
    for (number, operation) in history.operations.iter().enumerate().filter(|(_, op)| op.action.writes()) {
        let Outcome::Answered { index: Some(index), .. } = operation.end else { continue };
        if log.entries.get(&index) != Some(&operation.action) {
            return Err(format!("{} at {index}, where the log holds {:?}", brief(operation), log.entries.get(&index)));
        }
        if let Some(other) = owners.insert(index, number) {
            let other = brief(&history.operations[other]);
            return Err(format!("two operations executed at {index}: {}, and {other}", brief(operation)));
        }
    }
    Ok(owners)
}

/// Assigns the remaining entries to operations with an unknown outcome. Equal actions are assigned in order of invocation. This
/// assignment respects real-time order if any assignment does.
fn unanswered_entries(history: &History, log: &Log, owners: &mut BTreeMap<u64, usize>) -> Result<(), String> {
    let mut unknown: BTreeMap<&Action, Vec<usize>> = BTreeMap::new();
    for (number, operation) in history.by_begin().into_iter().rev() {
        if operation.end == Outcome::Unknown {
            unknown.entry(&operation.action).or_default().push(number);
        }
    }
    for (index, action) in &log.entries {
        // A read of a key past its deadline makes the node write an empty transaction (C-50).
        let has_no_steps =
            matches!(action, Action::Transaction { then, otherwise, .. } if then.is_empty() && otherwise.is_empty());
        if owners.contains_key(index) || has_no_steps || matches!(action, Action::Renew(_) | Action::Expire) {
            continue;
        }
        let Some(owner) = unknown.get_mut(action).and_then(Vec::pop) else {
            return Err(format!("{action:?} was executed at {index}: not asked for, or once too often, or denied"));
        };
        owners.insert(*index, owner);
    }
    Ok(())
}

/// An operation's position in the order, as (index, is a read). A read sorts after the write with the same index.
type Position = (u64, bool);

/// Checks that no operation is ordered before an operation that completed before it began.
fn real_time(history: &History, owners: &BTreeMap<u64, usize>) -> Result<(), String> {
    let mut positions: Vec<Option<Position>> = history.operations.iter().map(read_position).collect();
    for (index, owner) in owners {
        positions[*owner] = Some((*index, false));
    }
    let mut ends: Vec<(Moment, Position, usize)> = Vec::new();
    for (number, operation) in history.operations.iter().enumerate() {
        ends.extend(operation.ended().zip(positions[number]).map(|(at, position)| (at, position, number)));
    }
    ends.sort();
    let mut ends = ends.into_iter().peekable();
    let mut floor: Option<(Position, usize)> = None;
    for (number, operation) in history.by_begin() {
        let position = positions[number];
        while let Some((_, ended, before)) = ends.next_if(|(at, ..)| *at < operation.begin) {
            floor = floor.max(Some((ended, before)));
        }
        // A later page of a scan shows the revision at which the scan began, not the state at the time of the request.
        let bound = !matches!(operation.action, Action::Page { view: Some(_), .. });
        if let (true, Some(position), Some((floor, before))) = (bound, position, floor)
            && position < floor
        {
            let before = brief(&history.operations[before]);
            return Err(format!("{} at {}, after an end at {}: {before}", brief(operation), position.0, floor.0));
        }
    }
    Ok(())
}

fn read_position(operation: &Operation) -> Option<Position> {
    match operation.end {
        Outcome::Answered { index: Some(index), .. } if !operation.action.writes() => Some((index, true)),
        _ => None,
    }
}

/// Whether an answer matches the expected answer in all the details that it contains.
fn matches_answer(answer: &Answer, expected: &Answer) -> bool {
    match (answer, expected) {
        (Answer::Done, expected) => {
            matches!(expected, Answer::Created | Answer::Updated | Answer::Removed | Answer::Number(_) | Answer::Done)
        }
        (
            Answer::TransactionResult { held, results },
            Answer::TransactionResult { held: branch, results: Some(expected) },
        ) => {
            let same = |results: &Vec<Answer>| {
                results.len() == expected.len()
                    && results.iter().zip(expected).all(|(reported, is)| matches_answer(reported, is))
            };
            held == branch && results.as_ref().is_none_or(same)
        }
        (Answer::Found(found), Answer::Found(expected)) => is_same(found, expected),
        (Answer::Page { items, resume }, Answer::Page { items: expected, resume: next }) => {
            let same = |(found, expected): (&(Key, Found), &(Key, Found))| {
                found.0 == expected.0 && is_same(&found.1, &expected.1)
            };
            items.len() == expected.len() && resume == next && items.iter().zip(expected).all(same)
        }
        _ => answer == expected,
    }
}

fn is_same(found: &Found, expected: &Found) -> bool {
    let fits = |reported: Option<u64>, is: Option<u64>| reported.is_none() || reported == is;
    found.value == expected.value
        && fits(found.revision, expected.revision)
        && fits(found.create_revision, expected.create_revision)
        && fits(found.version, expected.version)
}

/// A naive model of the store that keeps the state at every index.
#[derive(Default)]
pub struct Model {
    keys: BTreeMap<Key, Vec<(u64, Option<Found>)>>,
    /// The expiry of each existing key that has a TTL or a lease.
    ends: BTreeMap<Key, Expiry>,
    leases: BTreeMap<Lease, Open>,
    /// The answers to lease renewals, by index and lease.
    renewals: BTreeMap<(u64, Lease), Answer>,
    /// The log time of the entry being executed.
    now: u64,
    downtime: u64,
    has_one_ttl_rule: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Expiry {
    AtKeyTime(u64),
    AtLogTime(u64),
    With(Lease),
}

/// A lease that no entry has closed or expired yet.
struct Open {
    ttl_ms: u64,
    /// The last log time at which the lease can be renewed.
    until: u64,
}

fn replay(log: &Log) -> (Model, BTreeMap<u64, Answer>) {
    let mut model = Model::default();
    let time = |index: u64| log.times.range(..=index).next_back().map_or(0, |(_, time)| *time);
    let execute = |(index, action): (&u64, &Action)| {
        model.downtime = log.downtimes.range(..=index).next_back().map_or(0, |(_, downtime)| *downtime);
        model.has_one_ttl_rule = *index <= log.one_ttl_rule_until;
        (*index, model.execute(*index, time(*index), action))
    };
    let answers = log.entries.iter().map(execute).collect();
    (model, answers)
}

impl Model {
    /// Returns the correct answer to a read at `index`.
    pub fn read(&self, action: &Action, index: u64) -> Answer {
        match action {
            Action::Get { key } => self.at(key, index).map_or(Answer::NotFound, Answer::Found),
            Action::Page { from, to, limit, view } => {
                let at = view.unwrap_or(index);
                let keys = self.keys.range(from.clone()..).map(|(key, _)| key);
                let keys = keys.take_while(|key| to.as_ref().is_none_or(|to| *key < to));
                let mut all = keys.filter_map(|key| Some((key.clone(), self.at(key, at)?)));
                let items = all.by_ref().take(*limit).collect();
                Answer::Page { items, resume: all.next().map(|(key, _)| key) }
            }
            Action::KeepAlive(lease) if self.renewals.contains_key(&(index, *lease)) => {
                self.renewals[&(index, *lease)].clone()
            }
            // A write or a renewal without an entry has no correct answer, so return a value that matches none.
            _ => Answer::Page { items: Vec::new(), resume: None },
        }
    }

    fn at(&self, key: &Key, index: u64) -> Option<Found> {
        let versions = self.keys.get(key)?;
        let after = versions.partition_point(|(written, _)| *written <= index);
        versions[..after].last()?.1.clone()
    }

    /// Executes an entry at log time `now`. `index` must be higher than all earlier indexes.
    pub fn execute(&mut self, index: u64, now: u64, action: &Action) -> Answer {
        self.now = now;
        let named = action.keys();
        let removes = |key: &Key| *action == Action::Expire || named.contains(&key);
        let key_time = now + self.downtime;
        let is_due = |ends| match ends {
            Expiry::AtKeyTime(time) => time <= key_time,
            Expiry::AtLogTime(time) => time <= now,
            Expiry::With(_) => false,
        };
        self.expire_keys(index, |key, ends| is_due(ends) && removes(key));
        let done = match action {
            Action::Batch(actions) => {
                let steps: Vec<Step> = actions.iter().map(Step::plain).collect();
                self.all_or_none(index, 0, &steps).map(|_| Answer::Done)
            }
            Action::Transaction { conditions, then, otherwise } => {
                let held = conditions.iter().all(|condition| self.holds(condition));
                let (first, steps) = if held { (0, then) } else { (then.len(), otherwise) };
                self.all_or_none(index, first, steps)
                    .map(|results| Answer::TransactionResult { held, results: Some(results) })
            }
            Action::Open { ttl_ms } => {
                self.leases.insert(index, Open { ttl_ms: *ttl_ms, until: now + ttl_ms });
                Ok(Answer::Opened(index))
            }
            Action::Close(lease) if !self.leases.contains_key(lease) => Err(Answer::Ended),
            Action::Close(lease) => {
                self.close(index, *lease);
                Ok(Answer::Done)
            }
            Action::Renew(leases) => {
                leases.iter().for_each(|lease| self.renew(index, *lease));
                Ok(Answer::Done)
            }
            Action::Expire => {
                while let Some((overdue, _)) = self.leases.iter().find(|(_, open)| open.until < now) {
                    self.close(index, *overdue);
                }
                Ok(Answer::Done)
            }
            single => self.step(index, &Step::plain(single)),
        };
        done.unwrap_or_else(|refusal| refusal)
    }

    fn holds(&self, condition: &Condition) -> bool {
        let revision = self.at(&condition.key, u64::MAX).and_then(|found| found.revision).unwrap_or(0);
        (revision == condition.revision) == condition.equal
    }

    /// Executes steps atomically and returns their results, or the refusal that aborted them. Positions are counted from `first`.
    fn all_or_none(&mut self, index: u64, first: usize, steps: &[Step]) -> Result<Vec<Answer>, Answer> {
        let touched = steps.iter().flat_map(|step| step.action.keys());
        let lengths: Vec<_> = touched.map(|key| (key, self.keys.get(key).map_or(0, Vec::len))).collect();
        let (ends, mut results) = (self.ends.clone(), Vec::new());
        for (position, step) in (first..).zip(steps) {
            match self.step(index, step) {
                Ok(result) => results.push(result),
                Err(refusal) if step.may_be_refused && refusal != Answer::Ended => results.push(refusal),
                Err(refusal) => {
                    for (key, length) in lengths {
                        self.keys.entry(key.clone()).or_default().truncate(length);
                    }
                    self.ends = ends;
                    return Err(Answer::Refused { position, answer: Box::new(refusal) });
                }
            }
        }
        Ok(results)
    }

    /// Executes one step. An error means that the step was refused and changed nothing.
    fn step(&mut self, index: u64, step: &Step) -> Result<Answer, Answer> {
        if !step.action.writes() {
            return Ok(self.read(&step.action, index));
        }
        let key = step.action.keys()[0];
        let (old, before) = (self.at(key, index), self.ends.get(key).copied());
        let (answer, value) = outcome(&step.action, old.as_ref())?;
        let ends = match step.lasts {
            _ if value.is_none() => None,
            Ttl::AsBefore => before,
            Ttl::Forever => None,
            Ttl::For(ms) if !self.has_one_ttl_rule => Some(Expiry::AtLogTime(self.now + ms)),
            Ttl::For(ms) | Ttl::CountingOutages(ms) => Some(Expiry::AtKeyTime(self.now + self.downtime + ms)),
            Ttl::With(lease) if self.leases.contains_key(&lease) => Some(Expiry::With(lease)),
            Ttl::With(_) => return Err(Answer::Ended),
        };
        // C-52: attaching a key to a different lease creates the key anew.
        let is_taken_over = matches!(ends, Some(Expiry::With(_))) && ends != before;
        self.write(index, key, old.filter(|_| !is_taken_over), value);
        self.ends.remove(key);
        self.ends.extend(ends.map(|ends| (key.clone(), ends)));
        Ok(answer)
    }

    fn renew(&mut self, index: u64, lease: Lease) {
        let answer = match self.leases.get_mut(&lease) {
            Some(open) if self.now <= open.until => {
                open.until = self.now + open.ttl_ms;
                Answer::Done
            }
            _ => Answer::Ended,
        };
        self.renewals.insert((index, lease), answer);
    }

    fn close(&mut self, index: u64, lease: Lease) {
        self.leases.remove(&lease);
        self.expire_keys(index, |_, ends| ends == Expiry::With(lease));
    }

    fn expire_keys(&mut self, index: u64, is_due: impl Fn(&Key, Expiry) -> bool) {
        let due = self.ends.iter().filter(|(key, ends)| is_due(key, **ends));
        for key in due.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.ends.remove(&key);
            self.write(index, &key, None, None);
        }
    }

    fn write(&mut self, index: u64, key: &Key, old: Option<Found>, value: Option<Value>) {
        let found = value.map(|value| Found {
            value,
            revision: Some(index),
            create_revision: old.as_ref().map_or(Some(index), |old| old.create_revision),
            version: Some(old.as_ref().and_then(|old| old.version).unwrap_or(0) + 1),
        });
        self.keys.entry(key.clone()).or_default().push((index, found));
    }
}

/// Returns the answer and the new value of a single-key write, or the reason why it is refused.
fn outcome(action: &Action, old: Option<&Found>) -> Result<(Answer, Option<Value>), Answer> {
    let made = |value: &Value| (if old.is_some() { Answer::Updated } else { Answer::Created }, Some(value.clone()));
    match action {
        Action::Put { .. } if old.is_some() => Err(Answer::Exists),
        Action::Put { value, .. } | Action::Update { value, .. } => Ok(made(value)),
        Action::Remove { .. } if old.is_none() => Err(Answer::NotFound),
        Action::Remove { .. } => Ok((Answer::Removed, None)),
        Action::CompareAndSet { expected, value, .. } => {
            let held = old.and_then(|old| old.revision).unwrap_or(0);
            if held == *expected { Ok(made(value)) } else { Err(Answer::Mismatch) }
        }
        Action::Increment { by, .. } => {
            let number = old.map_or(Some(0), |old| std::str::from_utf8(&old.value).ok()?.parse::<i64>().ok());
            let sum = number.and_then(|number| number.checked_add(*by)).ok_or(Answer::Mismatch)?;
            Ok((Answer::Number(sum), Some(sum.to_string().into())))
        }
        Action::Append { value, .. } => {
            let held = old.map_or(&[][..], |old| &old.value);
            Ok(made(&[held, value].concat().into()))
        }
        Action::Replace { expected, value, .. } => match old {
            Some(old) if old.value == *expected => Ok(made(value)),
            _ => Err(Answer::Mismatch),
        },
        _ => unreachable!("not a single-key write"),
    }
}
