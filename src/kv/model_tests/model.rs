//! A naive model of the store: a copy of all keys for every revision, and a list of all changes.

use std::collections::BTreeMap;

use protocol::command::{Batch, Operation};
use protocol::transaction::{
    CompareTarget, Comparison, Condition, RangeItemsBuilder, RangeRead, StepResult, Transaction, Ttl,
};

use super::*;

/// A key's state. The default value is how conditions see a missing key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stored {
    value: Vec<u8>,
    revision: Index,
    create_revision: Index,
    version: u64,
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

pub(super) struct Lease {
    /// The name, or 0 if the lease has none.
    name: u64,
    ttl_ms: u64,
    /// The last log time at which the lease can be renewed.
    until: u64,
}

#[derive(Default)]
pub(super) struct Model {
    /// The keys after each revision so far.
    pub(super) states: Vec<Keys>,
    pub(super) keys: Keys,
    pub(super) changes: Vec<Change>,
    /// The compaction revision, and the revision at which history was turned on.
    pub(super) bounds: Option<(u64, u64)>,
    pub(super) leases: BTreeMap<SessionId, Lease>,
    /// The log time of the entry being executed.
    now: u64,
}

impl Stored {
    pub(super) fn of(Found { versioned, ends }: Found<'_>) -> Stored {
        let Versioned { value, revision, create_revision, version } = versioned;
        Stored { value: value.to_vec(), revision, create_revision, version, ends }
    }

    pub(super) fn versioned(&self) -> Versioned<'_> {
        let Stored { revision, create_revision, version, .. } = *self;
        Versioned { value: &self.value, revision, create_revision, version }
    }

    fn deadline(&self) -> Option<u64> {
        let Expiry::At(time) = self.ends else { return None };
        Some(time.0)
    }

    fn meets(&self, fact: CompareTarget<'_>, is: Comparison) -> bool {
        let order = match fact {
            CompareTarget::Revision(revision) => self.revision.cmp(&revision),
            CompareTarget::CreateRevision(revision) => self.create_revision.cmp(&revision),
            CompareTarget::Version(version) => self.version.cmp(&version),
            CompareTarget::Value(_) if self.version == 0 => return is == Comparison::Unequal,
            CompareTarget::Value(value) => self.value[..].cmp(value),
            CompareTarget::Owner(lease) => self.ends.lease().unwrap_or(SessionId(0)).cmp(&lease),
            CompareTarget::LeaseName(name) => self.ends.lease_name().cmp(&name),
            _ => unreachable!("the test does not generate {fact:?}"),
        };
        match is {
            Comparison::Equal => order.is_eq(),
            Comparison::Unequal => order.is_ne(),
            Comparison::Less => order.is_lt(),
            Comparison::Greater => order.is_gt(),
        }
    }
}

fn is_within(key: &[u8], from: &[u8], to: &[u8]) -> bool {
    key >= from && (to.is_empty() || key < to)
}

fn within<'k>(keys: &'k Keys, from: &'k [u8], to: &'k [u8]) -> impl Iterator<Item = (&'k Vec<u8>, &'k Stored)> {
    keys.iter().filter(move |(key, _)| is_within(key, from, to))
}

fn holds(keys: &Keys, Condition { key, fact, is }: Condition<'_>) -> bool {
    let missing = Stored::default();
    match fact {
        CompareTarget::Range(range) if within(keys, key, range.to).count() == 0 => missing.meets(range.each(), is),
        CompareTarget::Range(range) => within(keys, key, range.to).all(|(_, stored)| stored.meets(range.each(), is)),
        _ => keys.get(key).unwrap_or(&missing).meets(fact, is),
    }
}

impl Model {
    pub(super) fn new() -> Model {
        Model { states: vec![Keys::new()], ..Model::default() }
    }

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

    pub(super) fn next_expiry(&self) -> Option<LogTime> {
        let overdue = self.leases.values().map(|lease| lease.until + 1);
        self.keys.values().filter_map(Stored::deadline).chain(overdue).min().map(LogTime)
    }

    /// Executes a command at the next revision. Returns its outcome and its encoded results.
    pub(super) fn execute(&mut self, command: &Command<'_>, now: LogTime) -> (Outcome, Option<Vec<u8>>) {
        self.now = now.0;
        let reply = match *command {
            Command::History(action) => (self.change_history(action), None),
            Command::OpenNamedLease { name, .. } if self.named(name).is_some() => (Outcome::Exists, None),
            Command::OpenNamedLease { name, ttl_ms } => (self.open_lease(name, ttl_ms), None),
            Command::OpenLease { ttl_ms } => (self.open_lease(0, ttl_ms), None),
            Command::CloseLease { lease } => (self.close_lease(lease), None),
            Command::KeepLeases(leases) => {
                let kept = leases.map(|lease| u8::from(self.keep_lease(lease)));
                (Outcome::SessionKept, Some(kept.collect()))
            }
            Command::RemoveEnded => {
                self.expire_keys(|_| true);
                self.expire_leases();
                (Outcome::Ended, None)
            }
            Command::Transaction(transaction) => {
                if transaction.is_extended() {
                    self.expire_keys(|_| true);
                }
                transaction.keys().for_each(|named| self.expire_keys(|key| key == named));
                self.transaction(&transaction)
            }
            Command::Batch(batch) => (self.batch(&batch), None),
            _ => {
                let step = Step::change(command.operation().expect("the others are plain writes"));
                self.expire_keys(|key| key == step.key());
                (self.write(&step).unwrap_or_else(Outcome::from), None)
            }
        };
        self.states.push(self.keys.clone());
        reply
    }

    pub(super) fn transaction(&mut self, transaction: &Transaction<'_>) -> (Outcome, Option<Vec<u8>>) {
        let before = self.keys.clone();
        let mut results = Vec::new();
        match self.all_or_nothing(|model| model.branch(transaction, &before, &mut results)) {
            Ok(held) => (Outcome::TransactionResult { held }, Some(results)),
            Err((position, why)) => (Outcome::TransactionRefused { position, why }, None),
        }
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
                return Outcome::HistoryRefused(Refusal::Compacted);
            }
            (HistoryAction::Compact(to), Some((_, enabled_at))) if to.0 <= revision => Some((to.0, enabled_at)),
            _ => return Outcome::HistoryRefused(Refusal::FutureRevision),
        };
        Outcome::Updated
    }

    fn named(&self, name: u64) -> Option<Expiry> {
        let (lease, _) = self.leases.iter().find(|(_, lease)| lease.name == name)?;
        Some(Expiry::Named { lease: *lease, name })
    }

    fn open_lease(&mut self, name: u64, ttl_ms: u64) -> Outcome {
        self.leases.insert(SessionId(self.revision()), Lease { name, ttl_ms, until: self.now + ttl_ms });
        Outcome::LeaseOpened { ttl_ms }
    }

    fn keep_lease(&mut self, lease: SessionId) -> bool {
        let Some(lease) = self.leases.get_mut(&lease).filter(|lease| self.now <= lease.until) else { return false };
        lease.until = self.now + lease.ttl_ms;
        true
    }

    fn close_lease(&mut self, lease: SessionId) -> Outcome {
        self.remove(Happened::OwnerEnded, |_, stored| (stored.ends.lease() == Some(lease)).then_some(0));
        self.leases.remove(&lease).map_or(Outcome::SessionExpired, |_| Outcome::SessionClosed)
    }

    fn expire_leases(&mut self) {
        let mut overdue: Vec<_> = self.leases.iter().map(|(id, lease)| (lease.until, *id)).collect();
        overdue.retain(|(until, _)| *until < self.now);
        overdue.sort();
        for (_, lease) in overdue {
            self.close_lease(lease);
        }
    }

    /// Removes the chosen keys whose deadline has passed, in the order of their deadlines.
    fn expire_keys(&mut self, is_chosen: impl Fn(&[u8]) -> bool) {
        let now = self.now;
        self.remove(Happened::Expired, |key, stored| stored.deadline().filter(|time| *time <= now && is_chosen(key)));
    }

    /// Removes the keys for which `order` gives a number, in the order of those numbers. Returns how many there were.
    fn remove(&mut self, kind: fn(Index) -> Happened<'static>, order: impl Fn(&[u8], &Stored) -> Option<u64>) -> u64 {
        let mut keys: Vec<_> =
            self.keys.iter().filter_map(|(key, stored)| Some((order(key, stored)?, key.clone()))).collect();
        keys.sort();
        let revision = self.revision();
        for (_, key) in &keys {
            let previous = self.keys.remove(key);
            self.changes.push(Change { revision, key: key.clone(), new: Err(kind(Index(revision))), previous });
        }
        keys.len() as u64
    }

    fn all_or_nothing<T, E>(&mut self, change: impl FnOnce(&mut Model) -> Result<T, E>) -> Result<T, E> {
        let keys = self.keys.clone();
        let changes = self.changes.len();
        change(self).inspect_err(|_| {
            self.keys = keys;
            self.changes.truncate(changes);
        })
    }

    fn batch(&mut self, batch: &Batch<'_>) -> Outcome {
        batch.operations().for_each(|operation| self.expire_keys(|key| key == operation.key()));
        let applied = self.all_or_nothing(|model| {
            for (position, operation) in (0..).zip(batch.operations()) {
                model.write(&Step::change(operation)).map_err(|why| Outcome::BatchRefused { position, why })?;
            }
            Ok(Outcome::BatchApplied)
        });
        applied.unwrap_or_else(|refused| refused)
    }

    /// Runs the steps that the conditions choose. All conditions, even nested ones, see the keys `before` the entry.
    fn branch(&mut self, of: &Transaction<'_>, before: &Keys, results: &mut Vec<u8>) -> Result<bool, (u16, Refusal)> {
        let held = of.conditions().all(|condition| holds(before, condition));
        let (first, steps) = if held { (0, of.then()) } else { (of.then_count(), of.otherwise()) };
        for (position, step) in (first..).zip(steps) {
            self.step(step, before, results).map_err(|why| (position, why))?;
        }
        Ok(held)
    }

    fn step(&mut self, step: Step<'_>, before: &Keys, results: &mut Vec<u8>) -> Result<(), Refusal> {
        let mut items = RangeItemsBuilder::default();
        let result = match step.action {
            Action::Nested(nested) => {
                let held = nested.conditions().all(|condition| holds(before, condition));
                StepResult::Nested { held }.encode(results);
                return self.branch(&nested, before, results).map(drop).map_err(|(_, why)| why);
            }
            Action::RemoveRange { from, to } => {
                StepResult::RemovedRange(self.remove(Happened::Removed, |key, _| is_within(key, from, to).then_some(0)))
            }
            Action::ReadRange(RangeRead { from, to, revision, limit, keys_only, count_only }) => {
                let keys = if revision.0 == 0 { self.keys.clone() } else { self.at(revision.0)? };
                let shown = match limit {
                    _ if count_only => 0,
                    0 => usize::MAX,
                    _ => limit as usize,
                };
                for (key, stored) in within(&keys, from, to).take(shown) {
                    let value = if keys_only { &[] } else { &stored.value[..] };
                    items.push(&Item { key, versioned: Versioned { value, ..stored.versioned() } }, stored.ends);
                }
                StepResult::Range { count: within(&keys, from, to).count() as u64, items: items.items() }
            }
            Action::Get { key } => match self.keys.get(key) {
                Some(stored) => StepResult::Found { versioned: stored.versioned(), ends: stored.ends },
                None => StepResult::Missing,
            },
            _ => match (self.write(&step), step.may_be_refused) {
                (Ok(Outcome::Created), _) => StepResult::Created,
                (Ok(Outcome::Removed), _) => StepResult::Removed,
                (Ok(Outcome::Number { sum, created }), _) => StepResult::Number { sum, created },
                (Ok(_), _) => StepResult::Updated,
                (Err(Refusal::Exists), true) => StepResult::Exists,
                (Err(Refusal::NotFound), true) => StepResult::Missing,
                (Err(Refusal::Mismatch(revision)), true) => StepResult::Mismatch(revision),
                (Err(Refusal::NotANumber), true) => StepResult::NotANumber,
                (Err(Refusal::Overflow), true) => StepResult::Overflow,
                (Err(why), _) => return Err(why),
            },
        };
        result.encode(results);
        Ok(())
    }

    fn write(&mut self, step: &Step<'_>) -> Result<Outcome, Refusal> {
        let key = step.key();
        let previous = self.keys.get(key).cloned();
        let old = previous.clone().unwrap_or_default();
        let created = previous.is_none();
        let written = if created { Outcome::Created } else { Outcome::Updated };
        // A name is resolved before the operation is tried, and a lease's id afterwards.
        let ends = match step.lasts {
            Ttl::Forever => Expiry::Never,
            Ttl::For(ms) => Expiry::At(LogTime(self.now + ms)),
            Ttl::Named(name) => self.named(name).ok_or(Refusal::OwnerEnded)?,
            Ttl::With(lease) => match self.leases.get(&lease) {
                Some(&Lease { name, .. }) if name != 0 => Expiry::Named { lease, name },
                _ => Expiry::With(lease),
            },
            _ => old.ends,
        };
        let (outcome, value) = match step.action {
            Action::Change(Operation::Remove { .. }) | Action::Keep { .. } if created => return Err(Refusal::NotFound),
            Action::Change(Operation::Remove { .. }) => {
                self.remove(Happened::Removed, |other, _| (other == key).then_some(0));
                return Ok(Outcome::Removed);
            }
            Action::Change(Operation::Put { .. }) if !created => return Err(Refusal::Exists),
            Action::Change(Operation::CompareAndSet { expected, .. }) if expected != old.revision => {
                return Err(Refusal::Mismatch(old.revision));
            }
            Action::Change(Operation::Increment { by, .. }) => {
                let number = if created { Ok(0) } else { String::from_utf8_lossy(&old.value).parse::<i64>() };
                let sum = number.or(Err(Refusal::NotANumber))?.checked_add(by).ok_or(Refusal::Overflow)?;
                (Outcome::Number { sum, created }, sum.to_string().into_bytes())
            }
            Action::Change(operation) => (written, operation.value().to_vec()),
            _ => (written, old.value),
        };
        if ends.lease().is_some_and(|lease| !self.leases.contains_key(&lease)) {
            return Err(Refusal::OwnerEnded);
        }
        // The create revision is a lock's fencing token, so each new holder must get a different one (C-52).
        let has_new_owner = matches!(step.lasts, Ttl::With(_)) && ends != old.ends;
        let revision = Index(self.revision());
        let stored = if created || has_new_owner {
            Stored { value, revision, create_revision: revision, version: 1, ends }
        } else {
            Stored { value, revision, create_revision: old.create_revision, version: old.version + 1, ends }
        };
        self.keys.insert(key.to_vec(), stored.clone());
        self.changes.push(Change { revision: revision.0, key: key.to_vec(), new: Ok(stored), previous });
        Ok(outcome)
    }
}
