//! A naive model of a store with history: a copy of all keys for every revision, and a list of all changes.

use std::collections::BTreeMap;

use protocol::history::{HistoryAction, EVERYTHING};
use protocol::reply::Item;
use protocol::transaction::{CompareTarget, Comparison, Condition, RangeItemsBuilder, RangeRead, StepResult};
use protocol::watch::Happened;

use super::*;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stored {
    value: Vec<u8>,
    revisions: [u64; 3],
    ends: Expiry,
}

pub(super) type Keys = BTreeMap<Vec<u8>, Stored>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) revision: u64,
    pub(super) key: Vec<u8>,
    /// The new value, or the kind of removal.
    pub(super) new: Result<Stored, Happened<'static>>,
    pub(super) previous: Option<Stored>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    /// The keys after each revision so far.
    pub(super) states: Vec<Keys>,
    pub(super) keys: Keys,
    pub(super) changes: Vec<Change>,
    /// The compaction revision, and the revision at which history was turned on.
    pub(super) bounds: Option<(u64, u64)>,
    /// The id of each open lease, by name.
    pub(super) leases: BTreeMap<u64, u64>,
}

impl Stored {
    pub(super) fn of(Found { versioned, ends }: Found<'_>) -> Stored {
        let revisions = [versioned.revision.0, versioned.create_revision.0, versioned.version];
        Stored { value: versioned.value.to_vec(), revisions, ends }
    }

    pub(super) fn versioned(&self) -> Versioned<'_> {
        let [revision, create_revision, version] = self.revisions;
        Versioned { value: &self.value, revision: Index(revision), create_revision: Index(create_revision), version }
    }
}

fn within<'k>(keys: &'k Keys, from: &'k [u8], to: &'k [u8]) -> impl Iterator<Item = (&'k Vec<u8>, &'k Stored)> {
    keys.iter().filter(move |(key, _)| &key[..] >= from && (to.is_empty() || &key[..] < to))
}

impl Model {
    /// The revision of the entry being executed.
    pub(super) fn revision(&self) -> u64 {
        self.states.len() as u64
    }

    pub(super) fn at(&self, revision: u64) -> Result<Keys, Refusal> {
        match self.bounds {
            _ if revision >= self.revision() => Err(Refusal::FutureRevision),
            None => Err(Refusal::HistoryOff),
            Some((compacted, _)) if revision < compacted => Err(Refusal::Compacted),
            Some((_, enabled_at)) if revision < enabled_at => Ok(Keys::new()),
            Some(_) => Ok(self.states[revision as usize].clone()),
        }
    }

    /// Executes a command at the next revision. Returns its outcome and its encoded results.
    pub(super) fn execute(&mut self, command: &Command<'_>, now: LogTime) -> (Outcome, Option<Vec<u8>>) {
        let mut results = None;
        let outcome = match *command {
            Command::History(action) => self.change_history(action),
            Command::OpenNamedLease { name, .. } if self.leases.contains_key(&name) => Outcome::Exists,
            Command::OpenNamedLease { name, ttl_ms } => {
                self.leases.insert(name, self.revision());
                Outcome::LeaseOpened { ttl_ms }
            }
            Command::CloseLease { lease } if self.leases.values().all(|id| *id != lease.0) => Outcome::SessionExpired,
            Command::CloseLease { lease } => {
                self.leases.retain(|_, id| *id != lease.0);
                self.remove(Happened::OwnerEnded, |_, stored| (stored.ends.lease() == Some(lease)).then_some(0));
                Outcome::SessionClosed
            }
            Command::Transaction(transaction) => {
                let deadline = |stored: &Stored| {
                    if let Expiry::At(time) = stored.ends {
                        Some(time.0).filter(|time| *time <= now.0)
                    } else {
                        None
                    }
                };
                let position = |key: &[u8]| transaction.keys().position(|named| named == key).map(|at| at as u64);
                self.remove(Happened::Expired, |key, stored| {
                    deadline(stored).and_then(|time| if transaction.is_extended() { Some(time) } else { position(key) })
                });
                let (before, mut encoded) = (self.clone(), Vec::new());
                match self.transact(&transaction, &before, now, &mut encoded) {
                    Ok(held) => {
                        results = Some(encoded);
                        Outcome::TransactionResult { held }
                    }
                    Err((position, why)) => {
                        *self = before;
                        Outcome::TransactionRefused { position, why }
                    }
                }
            }
            _ => unreachable!("the test does not generate {command:?}"),
        };
        self.states.push(self.keys.clone());
        (outcome, results)
    }

    fn change_history(&mut self, action: HistoryAction) -> Outcome {
        let revision = self.revision();
        self.bounds = match (action, self.bounds) {
            (HistoryAction::On, None) => Some((if self.keys.is_empty() { 0 } else { revision }, revision)),
            (HistoryAction::On, bounds) => bounds,
            (HistoryAction::Off, _) => None,
            (_, None) => return Outcome::HistoryRefused(Refusal::HistoryOff),
            (HistoryAction::Compact(EVERYTHING), Some((_, enabled_at))) => Some((revision, enabled_at)),
            (HistoryAction::Compact(to), Some((compacted, _))) if to.0 <= compacted => {
                return Outcome::HistoryRefused(Refusal::Compacted)
            }
            (HistoryAction::Compact(to), Some((_, enabled_at))) if to.0 <= revision => Some((to.0, enabled_at)),
            _ => return Outcome::HistoryRefused(Refusal::FutureRevision),
        };
        Outcome::Updated
    }

    /// Removes the keys for which `order` gives a number, in the order of those numbers. Returns how many there were.
    fn remove(&mut self, kind: fn(Index) -> Happened<'static>, order: impl Fn(&[u8], &Stored) -> Option<u64>) -> u64 {
        let mut keys: Vec<_> =
            self.keys.iter().filter_map(|(key, stored)| Some((order(key, stored)?, key.clone()))).collect();
        keys.sort();
        for (_, key) in &keys {
            let (revision, previous) = (self.revision(), self.keys.remove(key));
            self.changes.push(Change { revision, key: key.clone(), new: Err(kind(Index(revision))), previous });
        }
        keys.len() as u64
    }

    pub(super) fn transact(
        &mut self,
        transaction: &Transaction<'_>,
        before: &Model,
        now: LogTime,
        results: &mut Vec<u8>,
    ) -> Result<bool, (u16, Refusal)> {
        let held = transaction.conditions().all(|condition| before.holds(condition));
        let (first, steps) =
            if held { (0, transaction.then()) } else { (transaction.then_count(), transaction.otherwise()) };
        for (position, step) in (first..).zip(steps) {
            self.step(step, before, now, results).map_err(|why| (position, why))?;
        }
        Ok(held)
    }

    fn holds(&self, Condition { key, fact, is }: Condition<'_>) -> bool {
        let test = |stored: Option<&Stored>, fact| match fact {
            CompareTarget::Version(version) => is.holds(&stored.map_or(0, |stored| stored.revisions[2]), &version),
            CompareTarget::LeaseName(name) => is.holds(&stored.map_or(0, |stored| stored.ends.lease_name()), &name),
            CompareTarget::Value(value) => {
                stored.map_or(is == Comparison::Unequal, |stored| is.holds(&stored.value[..], value))
            }
            _ => unreachable!("the test does not generate {fact:?}"),
        };
        match fact {
            CompareTarget::Range(range) if within(&self.keys, key, range.to).count() == 0 => test(None, range.each()),
            CompareTarget::Range(range) => {
                within(&self.keys, key, range.to).all(|(_, stored)| test(Some(stored), range.each()))
            }
            _ => test(self.keys.get(key), fact),
        }
    }

    fn step(&mut self, step: Step<'_>, before: &Model, now: LogTime, results: &mut Vec<u8>) -> Result<(), Refusal> {
        let mut items = RangeItemsBuilder::default();
        let result = match step.action {
            Action::Nested(nested) => {
                StepResult::Nested { held: nested.conditions().all(|condition| before.holds(condition)) }
                    .encode(results);
                return self.transact(&nested, before, now, results).map(drop).map_err(|(_, why)| why);
            }
            Action::RemoveRange { from, to } => StepResult::RemovedRange(
                self.remove(Happened::Removed, |key, _| (key >= from && (to.is_empty() || key < to)).then_some(0)),
            ),
            Action::ReadRange(RangeRead { from, to, revision, limit, keys_only, count_only }) => {
                let keys = if revision.0 == 0 { self.keys.clone() } else { self.at(revision.0)? };
                let shown = if count_only {
                    0
                } else if limit == 0 {
                    usize::MAX
                } else {
                    limit as usize
                };
                for (key, stored) in within(&keys, from, to).take(shown) {
                    let value = if keys_only { &[] } else { &stored.value[..] };
                    items.push(&Item { key, versioned: Versioned { value, ..stored.versioned() } }, stored.ends);
                }
                StepResult::Range { count: within(&keys, from, to).count() as u64, items: items.items() }
            }
            Action::Get { key } => self.keys.get(key).map_or(StepResult::Missing, |stored| StepResult::Found {
                versioned: stored.versioned(),
                ends: stored.ends,
            }),
            Action::Change(Operation::Remove { key }) => {
                match self.remove(Happened::Removed, |other, _| (other == key).then_some(0)) {
                    0 if step.may_be_refused => StepResult::Missing,
                    0 => return Err(Refusal::NotFound),
                    _ => StepResult::Removed,
                }
            }
            Action::Change(Operation::Update { key, value }) => self.update(key, value, step.lasts, now)?,
            other => unreachable!("the test does not generate {other:?}"),
        };
        result.encode(results);
        Ok(())
    }

    fn update(&mut self, key: &[u8], value: &[u8], ttl: Ttl, now: LogTime) -> Result<StepResult<'static>, Refusal> {
        let (revision, previous) = (self.revision(), self.keys.get(key).cloned());
        let ends = match ttl {
            Ttl::Named(name) => {
                Expiry::Named { lease: SessionId(*self.leases.get(&name).ok_or(Refusal::OwnerEnded)?), name }
            }
            Ttl::For(ms) => Expiry::At(LogTime(now.0 + ms)),
            Ttl::Forever => Expiry::Never,
            _ => previous.as_ref().map_or(Expiry::Never, |previous| previous.ends),
        };
        let [_, created, version] = previous.as_ref().map_or([0, revision, 0], |previous| previous.revisions);
        let stored = Stored { value: value.to_vec(), revisions: [revision, created, version + 1], ends };
        let result = if previous.is_some() { StepResult::Updated } else { StepResult::Created };
        self.keys.insert(key.to_vec(), stored.clone());
        self.changes.push(Change { revision, key: key.to_vec(), new: Ok(stored), previous });
        Ok(result)
    }
}
