//! A naive model of the state machine that keeps the state at every revision.

use std::collections::{BTreeMap, BTreeSet};

use kv::{Executed, Fate, Outcome, Refusal, Reply, limits};
use protocol::command::{Command, Operation, SINGLE_WRITE_LEVEL};
use protocol::configuration::Configuration;
use protocol::entry::{Entry, EntryHeader, EntryKind};
use protocol::program::{Instruction, Op};
use protocol::reply::Versioned;
use protocol::transaction::{Action, CompareTarget, Expiry, Step, StepResult, Transaction, Ttl};
use protocol::{Index, LogTime, SessionId};

use crate::historian::HistoryModel;
use crate::oracle::violated;
use crate::tenant::Permissions;

#[derive(Default)]
pub struct Model {
    keys: BTreeMap<Vec<u8>, Vec<(u64, Option<Stored>)>>,
    sessions: BTreeMap<u64, Session>,
    /// Results of single writes (writes without an open session, C-53), by session id and sequence number. `singles_by_time` orders them
    /// by log time.
    singles: BTreeMap<(u64, u64), Executed>,
    singles_by_time: BTreeSet<(u64, u64, u64)>,
    /// A new single write is refused as expired if the revision in its session id is lower than this. `None` until the cluster's feature
    /// level allows single writes.
    singles_from: Option<u64>,
    /// The expiry of each existing key that has a TTL or a lease.
    ends: BTreeMap<Vec<u8>, Expiry>,
    /// The sum of the counted outages, by which key time is ahead of log time.
    downtime_ms: u64,
    /// The feature level of the last configuration.
    level: u32,
    /// The encoded step results of each transaction, by revision.
    results: BTreeMap<u64, Vec<u8>>,
    replies: Vec<Option<Reply>>,
    /// How often each (unique) value was written by put, update or compare-and-set.
    pub executed: BTreeMap<Vec<u8>, u32>,
    /// Number of entries that were duplicates and had no effect.
    pub copies: u64,
    pub permissions: Permissions,
    pub history: HistoryModel,
    /// The revision of each value that a Redis or etcd client has written.
    pub written_once: BTreeMap<Vec<u8>, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    pub value: Vec<u8>,
    pub revision: u64,
    pub create_revision: u64,
    pub version: u64,
}

/// A session or lease. The model keeps all results and decides on lookup whether the real store would have dropped them.
struct Session {
    last_use: u64,
    /// The TTL, if this is a lease.
    lease_ms: Option<u64>,
    results: BTreeMap<u64, Executed>,
}

/// The changes that the operations of one entry have made so far.
type Written = BTreeMap<Vec<u8>, Option<Stored>>;

impl Model {
    /// Returns the reply to the entry at `index`, or `None` if the entry is not a command.
    pub fn reply(&self, index: u64) -> Option<Reply> {
        self.replies[index as usize - 1]
    }

    /// A key's value at a revision.
    pub fn at(&self, key: &[u8], revision: u64) -> Option<&Stored> {
        let versions = self.keys.get(key)?;
        let after = versions.partition_point(|(written, _)| *written <= revision);
        versions[..after].last()?.1.as_ref()
    }

    /// Iterates over the keys at or after `from`, as they were at `revision`.
    pub fn range_at<'a>(&'a self, from: &'a [u8], revision: u64) -> impl Iterator<Item = (&'a Vec<u8>, &'a Stored)> {
        let keys = self.keys.range(from.to_vec()..).map(|(key, _)| key);
        keys.filter_map(move |key| Some((key, self.at(key, revision)?)))
    }

    /// Iterates over the changes to keys in `from..to` with revisions in `after + 1..=up_to`. Each item is (key, revision).
    pub fn changed<'a>(
        &'a self,
        from: &'a [u8],
        to: &'a [u8],
        after: u64,
        up_to: u64,
    ) -> impl Iterator<Item = (&'a [u8], u64)> {
        let keys = self.keys.range(from.to_vec()..).take_while(move |(key, _)| to.is_empty() || &key[..] < to);
        keys.flat_map(move |(key, versions)| {
            let first = versions.partition_point(|(revision, _)| *revision <= after);
            let changes = versions[first..].iter().take_while(move |(revision, _)| *revision <= up_to);
            changes.map(|(revision, _)| (&key[..], *revision))
        })
    }

    /// Iterates over all keys in the latest state.
    pub fn all(&self) -> impl Iterator<Item = (&Vec<u8>, &Stored)> {
        self.keys.iter().filter_map(|(key, versions)| Some((key, versions.last()?.1.as_ref()?)))
    }

    pub fn apply(&mut self, entry: &Entry) {
        let EntryHeader { id, log_time, kind, .. } = entry.header;
        assert_eq!(self.replies.len() as u64 + 1, id.index.0, "the model is applied in order");
        self.sessions.retain(|_, session| session.lease_ms.is_some() || !session.is_overdue(log_time.0));
        self.forget_singles(log_time.0);
        if kind == EntryKind::Configuration {
            self.level = Configuration::decode(&entry.body).expect("it is committed").level;
        }
        if self.level >= SINGLE_WRITE_LEVEL {
            self.singles_from.get_or_insert(id.index.0);
        }
        let reply = (kind == EntryKind::Command).then(|| {
            let command = Command::decode(&entry.body).expect("only commands are committed");
            self.execute(&entry.header, &command)
        });
        self.replies.push(reply);
    }

    fn execute(&mut self, header: &EntryHeader, command: &Command<'_>) -> Reply {
        let (revision, id, now) = (header.id.index, header.session.0, header.log_time.0);
        if self.sessions.get(&id).is_some_and(|session| session.is_overdue(now)) {
            self.remove_lease(revision.0, id);
        }
        let outcome = match command {
            _ if self.permissions.deny(header.user, command) => Outcome::Denied,
            Command::ChangeUsers(change) => {
                self.permissions.change(revision.0, header.user, change);
                Outcome::Updated
            }
            Command::ChangeAuth(change) => {
                self.permissions.change_roles(revision.0, header.user, change);
                Outcome::Updated
            }
            Command::QueryOutcome { session, sequence } if session.is_single() => {
                return Reply::Fate(match self.single(*session, sequence.0, header, |_| Outcome::Never) {
                    Executed { outcome: Outcome::Never, .. } => Fate::Never,
                    Executed { outcome: Outcome::SessionExpired, .. } => Fate::SessionExpired,
                    executed => Fate::Executed(executed),
                });
            }
            Command::QueryOutcome { session, sequence } => {
                return Reply::Fate(self.fate(session.0, sequence.0, header));
            }
            Command::OpenSession | Command::OpenLease { .. } if self.sessions.len() == limits::SESSIONS_MAX => {
                Outcome::SessionsFull
            }
            Command::OpenSession => {
                self.sessions.insert(revision.0, Session { last_use: now, lease_ms: None, results: BTreeMap::new() });
                Outcome::SessionOpened
            }
            Command::OpenLease { ttl_ms } => {
                let lease_ms = Some(*ttl_ms);
                self.sessions.insert(revision.0, Session { last_use: now, lease_ms, results: BTreeMap::new() });
                Outcome::LeaseOpened { ttl_ms: *ttl_ms }
            }
            Command::KeepLeases(leases) => {
                let kept = leases.map(|lease| match self.sessions.get_mut(&lease.0) {
                    Some(session) if session.lease_ms.is_some() && !session.is_overdue(now) => {
                        session.last_use = now;
                        1
                    }
                    _ => 0,
                });
                let kept = kept.collect();
                self.results.insert(revision.0, kept);
                Outcome::SessionKept
            }
            Command::CloseLease { lease } => match self.sessions.get(&lease.0) {
                Some(session) if session.lease_ms.is_some() => {
                    self.remove_lease(revision.0, lease.0);
                    Outcome::SessionClosed
                }
                _ => Outcome::SessionExpired,
            },
            Command::Program(program) => {
                let mut reported = None;
                for instruction in program.instructions().filter(|instruction| instruction.op.writes()) {
                    let Instruction { key, op: Op::Set(value, _), .. } = instruction else {
                        unreachable!("Redis clients only set and get")
                    };
                    self.write_once(value, revision.0);
                    reported.get_or_insert(self.operate(revision.0, now, &Command::Update { key, value }));
                }
                let is_list = program.instructions().any(|instruction| !instruction.op.writes());
                reported.filter(|_| !is_list).unwrap_or(Outcome::TransactionResult { held: true })
            }
            Command::History(action) => {
                let is_empty = self.all().next().is_none();
                self.history.change(revision.0, *action, is_empty)
            }
            Command::CountDowntime { total_ms } => {
                self.downtime_ms = self.downtime_ms.max(*total_ms);
                Outcome::Ended
            }
            Command::RemoveEnded => {
                self.remove_ended(revision.0, now);
                Outcome::Ended
            }
            _ if header.session.is_single() => {
                let operate = |model: &mut Self| model.operate(revision.0, now, command);
                return Reply::Executed(self.single(header.session, header.sequence.0, header, operate));
            }
            _ if id == 0 => self.operate(revision.0, now, command),
            _ => match self.sessions.get_mut(&id) {
                None => Outcome::SessionExpired,
                Some(_) if *command == Command::CloseSession => {
                    self.remove_lease(revision.0, id);
                    Outcome::SessionClosed
                }
                Some(session) => {
                    session.last_use = now;
                    let known = session.known(header.sequence.0);
                    match (command, known) {
                        (Command::KeepAlive, _) => Outcome::SessionKept,
                        (_, Some(known)) => {
                            self.copies += 1;
                            return Reply::Executed(known);
                        }
                        (_, None) if session.forgets(header.sequence.0) => Outcome::Forgotten,
                        _ => {
                            let executed = Executed { outcome: self.operate(revision.0, now, command), revision };
                            let session = self.sessions.get_mut(&id).expect("it was there");
                            session.results.insert(header.sequence.0, executed);
                            return Reply::Executed(executed);
                        }
                    }
                }
            },
        };
        Reply::Executed(Executed { outcome, revision })
    }

    /// Returns the stored result of a write without an open session, or calls `first` to execute the write if it is new.
    fn single(
        &mut self,
        session: SessionId,
        sequence: u64,
        header: &EntryHeader,
        first: impl FnOnce(&mut Self) -> Outcome,
    ) -> Executed {
        let (named, revision) = (session.revision().0, header.id.index);
        if let Some(executed) = self.singles.get(&(named, sequence)) {
            return *executed;
        }
        if self.singles_from.is_none_or(|from| named < from) {
            return Executed { outcome: Outcome::SessionExpired, revision };
        }
        let executed = Executed { outcome: first(self), revision };
        self.singles.insert((named, sequence), executed);
        self.singles_by_time.insert((header.log_time.0, named, sequence));
        executed
    }

    fn forget_singles(&mut self, now: u64) {
        for _ in 0..limits::SINGLES_EXPIRED_PER_ENTRY {
            let oldest = self.singles_by_time.first().filter(|(kept, ..)| kept + limits::SESSION_TTL_MS < now);
            let Some(&(_, named, sequence)) = oldest else { return };
            self.singles_by_time.pop_first();
            self.singles.remove(&(named, sequence));
            self.singles_from = self.singles_from.max(Some(named + 1));
        }
    }

    fn fate(&mut self, session: u64, sequence: u64, header: &EntryHeader) -> Fate {
        let Some(session) = self.sessions.get_mut(&session) else { return Fate::SessionExpired };
        match session.known(sequence) {
            Some(Executed { outcome: Outcome::Never, .. }) => Fate::Never,
            Some(executed) => Fate::Executed(executed),
            None if session.forgets(sequence) => Fate::Forgotten,
            None if sequence > session.highest() + limits::SESSION_WINDOW as u64 => Fate::Forgotten,
            None => {
                let revision = header.id.index;
                session.results.insert(sequence, Executed { outcome: Outcome::Never, revision });
                Fate::Never
            }
        }
    }

    /// Executes a command's operations on a copy of the keys they touch, and keeps the changes only if all operations succeed.
    fn operate(&mut self, revision: u64, now: u64, command: &Command<'_>) -> Outcome {
        if let Command::Transaction(transaction) = command {
            return self.transact(revision, now, transaction);
        }
        command.operations().for_each(|operation| self.expire_if_due(revision, now, operation.key()));
        let mut written = Written::new();
        let mut last = Outcome::BatchApplied;
        for (position, operation) in (0..).zip(command.operations()) {
            match (self.change(revision, &mut written, &operation), command) {
                (Ok(_), Command::Batch(_)) => {}
                (Ok(outcome), _) => last = outcome,
                (Err(why), Command::Batch(_)) => return Outcome::BatchRefused { position, why },
                (Err(why), _) => return why.into(),
            }
        }
        self.write(revision, written);
        for operation in command.operations() {
            if !operation.value().is_empty() {
                *self.executed.entry(operation.value().to_vec()).or_default() += 1;
            }
        }
        last
    }

    fn write_once(&mut self, value: &[u8], revision: u64) {
        if let Some(first) = self.written_once.insert(value.to_vec(), revision) {
            violated("C-69: a forwarded write is executed once", u32::MAX, format!("at {first} and {revision}"));
        }
    }

    fn write(&mut self, revision: u64, written: Written) {
        for (key, stored) in written {
            if let Some(stored) =
                stored.as_ref().filter(|stored| stored.value.starts_with(crate::etcd::VALUE_PREFIX.as_bytes()))
            {
                self.write_once(&stored.value, revision);
            }
            if stored.is_none() {
                self.ends.remove(&key);
            }
            self.keys.entry(key).or_default().push((revision, stored));
        }
    }

    fn remove(&mut self, revision: u64, key: Vec<u8>) {
        self.write(revision, BTreeMap::from_iter([(key, None)]));
    }

    fn expire_if_due(&mut self, revision: u64, now: u64, key: &[u8]) {
        if self.ends.get(key).is_some_and(|ends| self.place_if_due(*ends, now).is_some()) {
            self.remove(revision, key.to_vec());
        }
    }

    /// The place of a deadline that has passed, in the order of removal.
    fn place_if_due(&self, ends: Expiry, now: u64) -> Option<(u8, u64)> {
        match ends {
            Expiry::At(time) if time.0 <= now + self.downtime_ms => Some((0, time.0)),
            Expiry::AtLogTime(time) if time.0 <= now => Some((1, time.0)),
            _ => None,
        }
    }

    /// Removes a lease or session together with all its keys.
    fn remove_lease(&mut self, revision: u64, id: u64) {
        self.sessions.remove(&id);
        for key in self.owned_by(id) {
            self.remove(revision, key);
        }
    }

    fn owned_by(&self, id: u64) -> Vec<Vec<u8>> {
        let owned = self.ends.iter().filter(|(_, ends)| **ends == Expiry::With(SessionId(id)));
        owned.map(|(key, _)| key.clone()).collect()
    }

    fn remove_ended(&mut self, revision: u64, now: u64) {
        let due_at = |(key, ends): (&Vec<u8>, &Expiry)| Some((self.place_if_due(*ends, now)?, key.clone()));
        let mut due = Vec::from_iter(self.ends.iter().filter_map(due_at));
        due.sort();
        due.truncate(limits::KEYS_EXPIRED_PER_ENTRY);
        let mut left = limits::KEYS_EXPIRED_PER_ENTRY - due.len();
        due.into_iter().for_each(|(_, key)| self.remove(revision, key));
        let leases = self.sessions.iter().filter(|(_, session)| session.is_overdue(now));
        let mut leases: Vec<(u64, u64)> = leases.map(|(id, session)| (session.expiry(), *id)).collect();
        leases.sort();
        for (_, id) in leases {
            let count = self.owned_by(id).len().max(1);
            if count > left {
                return;
            }
            left -= count;
            self.remove_lease(revision, id);
        }
    }

    /// Returns the encoded step results of the transaction at `index`.
    pub fn results(&self, index: u64) -> Option<&[u8]> {
        self.results.get(&index).map(|results| &results[..])
    }

    fn transact(&mut self, revision: u64, now: u64, transaction: &Transaction<'_>) -> Outcome {
        if let Some(Action::RemoveRange { from, to }) = transaction.then().next().map(|step| step.action) {
            let keys: Vec<Vec<u8>> =
                self.range_at(from, revision).map(|(key, _)| key.clone()).filter(|key| &key[..] < to).collect();
            self.results.insert(revision, encoded(StepResult::RemovedRange(keys.len() as u64)));
            keys.into_iter().for_each(|key| self.remove(revision, key));
            return Outcome::TransactionResult { held: true };
        }
        let keys: Vec<Vec<u8>> = transaction.keys().map(<[u8]>::to_vec).collect();
        keys.iter().for_each(|key| self.expire_if_due(revision, now, key));
        let held = transaction.conditions().all(|condition| {
            let found = self.at(condition.key, revision);
            match condition.fact {
                CompareTarget::Revision(at) => condition.is.holds(&found.map_or(0, |found| found.revision), &at.0),
                CompareTarget::Version(version) => {
                    condition.is.holds(&found.map_or(0, |found| found.version), &version)
                }
                other => unreachable!("no client asks for {other:?}"),
            }
        });
        let (first, steps) = match held {
            true => (0, transaction.then()),
            false => (transaction.then_count(), transaction.otherwise()),
        };
        let (mut written, mut ends, mut results) = (Written::new(), self.ends.clone(), Vec::new());
        for (position, step) in (first..).zip(steps) {
            match self.step(revision, now, &mut written, &mut ends, &step) {
                Ok(mut result) => results.append(&mut result),
                Err(why) => return Outcome::TransactionRefused { position, why },
            }
        }
        self.write(revision, written);
        self.ends = ends;
        self.results.insert(revision, results);
        Outcome::TransactionResult { held }
    }

    fn step(
        &self,
        revision: u64,
        now: u64,
        written: &mut Written,
        ends: &mut BTreeMap<Vec<u8>, Expiry>,
        step: &Step<'_>,
    ) -> Result<Vec<u8>, Refusal> {
        let key = step.key().to_vec();
        let before = ends.get(&key).copied().unwrap_or_default();
        let Action::Change(operation) = step.action else {
            let found = written.get(&key).cloned().unwrap_or_else(|| self.at(&key, revision).cloned());
            let found = found.as_ref().map(|found| StepResult::Found { versioned: found.versioned(), ends: before });
            return Ok(encoded(found.unwrap_or(StepResult::Missing)));
        };
        let outcome = match self.change(revision, written, &operation) {
            Ok(outcome) => outcome,
            Err(why) if !step.may_be_refused => return Err(why),
            Err(Refusal::NotFound) => return Ok(encoded(StepResult::Missing)),
            Err(Refusal::NotANumber) => return Ok(encoded(StepResult::NotANumber)),
            Err(other) => unreachable!("no client bears {other:?}"),
        };
        let after = match step.lasts {
            _ if outcome == Outcome::Removed => Expiry::Never,
            Ttl::For(ms) if self.level >= 12 => Expiry::AtLogTime(LogTime(now + ms)),
            Ttl::For(ms) | Ttl::CountingOutages(ms) => Expiry::At(LogTime(now + self.downtime_ms + ms)),
            Ttl::With(session) => Expiry::With(session),
            Ttl::Forever => Expiry::Never,
            _ => before,
        };
        if let (Expiry::With(session), true) = (after, after != before) {
            if self.sessions.get(&session.0).is_none_or(|session| session.lease_ms.is_none()) {
                return Err(Refusal::OwnerEnded);
            }
            let stored = written.get_mut(&key).and_then(Option::as_mut).expect("just written");
            (stored.create_revision, stored.version) = (revision, 1);
        }
        ends.remove(&key);
        if after != Expiry::Never {
            ends.insert(key, after);
        }
        Ok(encoded(match outcome {
            Outcome::Created => StepResult::Created,
            Outcome::Removed => StepResult::Removed,
            Outcome::Number { sum, created } => StepResult::Number { sum, created },
            _ => StepResult::Updated,
        }))
    }

    fn change(&self, revision: u64, written: &mut Written, operation: &Operation<'_>) -> Result<Outcome, Refusal> {
        let key = operation.key();
        let old = written.get(key).cloned().unwrap_or_else(|| self.at(key, revision).cloned());
        let found = old.as_ref().map_or(0, |old| old.revision);
        let is_new = old.is_none();
        let text = match operation {
            Operation::Put { .. } if !is_new => return Err(Refusal::Exists),
            Operation::Remove { .. } if is_new => return Err(Refusal::NotFound),
            Operation::CompareAndSet { expected, .. } if expected.0 != found => {
                return Err(Refusal::Mismatch(protocol::Index(found)));
            }
            Operation::Increment { by, .. } => Some(sum(old.as_ref(), *by)?.to_string()),
            _ => None,
        };
        let value = text.as_ref().map_or(operation.value(), |text| text.as_bytes());
        let stored = Stored {
            value: value.to_vec(),
            revision,
            create_revision: old.as_ref().map_or(revision, |old| old.create_revision),
            version: old.as_ref().map_or(1, |old| old.version + 1),
        };
        let removes = matches!(operation, Operation::Remove { .. });
        written.insert(key.to_vec(), (!removes).then_some(stored));
        Ok(match (removes, text) {
            (true, _) => Outcome::Removed,
            (_, Some(text)) => Outcome::Number { sum: text.parse().expect("a sum"), created: is_new },
            _ if is_new => Outcome::Created,
            _ => Outcome::Updated,
        })
    }
}

fn sum(old: Option<&Stored>, by: i64) -> Result<i64, Refusal> {
    let text = old.map_or("0".into(), |old| String::from_utf8_lossy(&old.value));
    let number: i64 = text.parse().map_err(|_| Refusal::NotANumber)?;
    i64::try_from(i128::from(number) + i128::from(by)).map_err(|_| Refusal::Overflow)
}

fn encoded(result: StepResult<'_>) -> Vec<u8> {
    let mut encoded = Vec::new();
    result.encode(&mut encoded);
    encoded
}

impl Stored {
    pub fn versioned(&self) -> Versioned<'_> {
        let Self { value, revision, create_revision, version } = self;
        Versioned { value, revision: Index(*revision), create_revision: Index(*create_revision), version: *version }
    }
}

impl Session {
    /// The last log time at which the session is guaranteed to exist.
    fn expiry(&self) -> u64 {
        self.last_use + self.lease_ms.unwrap_or(limits::SESSION_TTL_MS)
    }

    fn is_overdue(&self, now: u64) -> bool {
        self.expiry() < now
    }

    fn highest(&self) -> u64 {
        self.results.keys().next_back().copied().unwrap_or(0)
    }

    fn forgets(&self, sequence: u64) -> bool {
        sequence == 0 || sequence + limits::SESSION_WINDOW as u64 <= self.highest()
    }

    fn known(&self, sequence: u64) -> Option<Executed> {
        (!self.forgets(sequence)).then(|| self.results.get(&sequence).copied()).flatten()
    }
}
