//! A real store in virtual time, the applications that use it, and a record of every state that it has had.

use std::collections::BTreeMap;
use std::time::Duration;

use base::random::SplitMix64;
use client::internal::owned;
use client::{Effect, Entry, Error, Expiry, Index, Reason, SessionId, Status};
use kv::sessions::Origin;
use kv::{Outcome, Refusal, Reply, Store, Timeline, expiry_at, upper_bound};
use protocol::command::{Command, Operation};
use protocol::history::{HistoryAction, HistoryStatus};
use protocol::keys::prefix_end;
use protocol::timeline::{RevisionAt, RevisionSummary, Span};
use protocol::transaction::{Action, Step, TransactionBuilder, Ttl};
use protocol::users::{Rights, UserAction, UserChange};
use protocol::{ClusterId, LogTime, Sequence, UserId};

use crate::history::point::Skew;
use crate::output::report::Report;
use crate::undo::cluster::{ChangePage, Cluster, Stored, VersionPage, local_error};

pub const ROOT: UserId = UserId(2);
/// This user may read and write only the keys under `app/`.
pub const ANN: UserId = UserId(3);
/// The wall clock at log time 0.
pub const START_MS: u64 = 1_700_000_000_000;
pub const NAMESPACE: &str = "/registry/namespaces/shop";
pub const CLAIM: &str = "/registry/persistentvolumeclaims/shop/data";
pub const LEASE_OBJECT: &str = "/registry/leases/shop/leader";
pub const EVENT: &str = "/registry/events/shop/started";
pub const TTL_LOCK: &str = "app/lock";
pub const ELECTION: &str = "app/leader/";
pub const MARK: &str = r#""deletionTimestamp":"2023-11-14T22:13:20Z","#;
/// A page of versions is short, so that many keys need several.
const PAGE_VERSIONS_MAX: usize = 3;
const SECRETS: [&str; 3] = ["/registry/secrets/shop/a", "/registry/secrets/shop/b", "/registry/secrets/other/a"];

/// A key's value, its expiry, and the revision of its last write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub text: String,
    pub expiry: Expiry,
    pub revision: Index,
}

pub type Keys = BTreeMap<String, Value>;

/// The state after a revision that has changed a key.
pub struct Moment {
    pub revision: Index,
    pub seconds: u64,
    pub is_undo: bool,
    pub keys: Keys,
}

pub struct World {
    store: Store,
    random: SplitMix64,
    log_time: LogTime,
    leases: Vec<SessionId>,
    /// The number of the key with which Secrets are encrypted. The API server has no other.
    pub encryption_key: u64,
    pub moments: Vec<Moment>,
    /// The difference between the leader's clock and that of the user.
    pub skew: Option<Skew>,
    /// The user who runs the undo.
    pub user: UserId,
    /// Applications write before each request of an undo with this chance, in percent.
    pub writers_percent: u64,
    /// The undo is killed after this many further requests.
    pub requests_left: u64,
    /// The whole history is compacted as soon as `requests_left` has this value.
    pub compacts_at: Option<u64>,
    /// The store revisions that the undo has been given.
    pub revisions_seen: Vec<Index>,
    /// The number of times that the undo has waited for replies.
    pub round_trips: u64,
    /// Requests that were sent together take effect in reverse, as they may after a change of the leader.
    pub reverses: bool,
    /// The store revisions at which the undo has waited for the controllers.
    pub waits: Vec<Index>,
    /// A controller deletes this key when the undo next waits.
    pub doomed: Option<String>,
    /// The garbage collector has deleted an object that the undo had written.
    pub has_collected: bool,
}

impl World {
    pub fn new(seed: u64) -> World {
        let mut world = World {
            store: Store::new(),
            random: SplitMix64::new(seed),
            log_time: LogTime(0),
            leases: Vec::new(),
            encryption_key: 1,
            moments: Vec::new(),
            skew: None,
            user: ROOT,
            writers_percent: 0,
            requests_left: u64::MAX,
            compacts_at: None,
            revisions_seen: Vec::new(),
            round_trips: 0,
            reverses: false,
            waits: Vec::new(),
            doomed: None,
            has_collected: false,
        };
        world.store.reach_level(Index(1), protocol::FEATURE_LEVEL);
        let both = Rights::READ.with(Rights::WRITE);
        let changes = [
            ("root", UserAction::Add(None)),
            ("root", UserAction::Grant(Rights::ADMIN.with(both), b"")),
            ("ann", UserAction::Add(None)),
            ("ann", UserAction::Grant(both, b"app/")),
            ("default", UserAction::Revoke(both, b"")),
        ];
        for (name, action) in changes {
            world.execute(UserId::LOCAL, &Command::ChangeUsers(UserChange { name, action }), false);
        }
        world.pass(0);
        world.run(&Command::History(HistoryAction::On));
        world.replace_lease();
        world.replace_lease();
        world.deploy();
        world
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    pub fn keys(&self) -> &Keys {
        &self.moments.last().expect("the world begins with a moment").keys
    }

    pub fn revision(&self) -> Index {
        self.moments.last().expect("the world begins with a moment").revision
    }

    pub fn compacted(&self) -> Index {
        self.store.history_status().compacted
    }

    /// Does one thing that an application, a controller or an operator does.
    pub fn step(&mut self) {
        let unique = self.store.applied();
        let data = format!("{}/{}", ["app", "app", "app", "other"][self.below(4) as usize], self.below(4));
        let position = self.below(2) as usize;
        let lease = self.leases[position];
        match self.below(32) {
            0..=7 => self.put(&data, &format!("v{unique}"), Ttl::Forever),
            8..=10 => self.remove(&data),
            11 => {
                self.put(&data, &format!("v{unique}"), Ttl::Forever);
                self.remove(&data);
            }
            12..=14 => self.toggle(TTL_LOCK, &format!("holder {unique}"), Ttl::For(20_000)),
            15 | 16 => self.toggle(&format!("{ELECTION}{:016x}", lease.0), "candidate", Ttl::With(lease)),
            17 => self.toggle("app/service", &format!("address {unique}"), Ttl::With(lease)),
            18 => self.replace_lease(),
            19 => self.remove_prefix("app/"),
            20..=22 => self.pass(3_000),
            23 | 24 => self.deploy(),
            25 => self.delete_object(CLAIM),
            26 => self.delete_namespace(),
            27 | 28 => self.put_secret(SECRETS[position]),
            29 if self.keys().contains_key(LEASE_OBJECT) => self.put_object(LEASE_OBJECT, "Lease"),
            30 if self.below(3) == 0 => {
                let oldest = self.revision().0.saturating_sub(self.below(30));
                self.run(&Command::History(HistoryAction::Compact(Index(oldest))));
            }
            _ => self.put(EVENT, &object("Event", unique), Ttl::With(lease)),
        }
    }

    /// Rewrites all Secrets with a new encryption key, and drops the old one.
    pub fn rotate_encryption_key(&mut self) {
        self.encryption_key += 1;
        for secret in SECRETS {
            if self.keys().contains_key(secret) {
                self.put_secret(secret);
            }
        }
    }

    /// Lets time pass, and logs it as a leader does.
    pub fn pass(&mut self, millis: u64) {
        self.log_time.0 += millis;
        self.log_clock(self.now_ms());
    }

    pub fn log_clock(&mut self, unix_ms: u64) {
        let origin = Origin { sequence: Sequence(unix_ms), log_time: self.log_time, ..Origin::default() };
        self.append(origin, &Command::RemoveEnded, false);
    }

    /// Creates the namespace and some of its missing objects, as a pipeline does.
    pub fn deploy(&mut self) {
        let objects = [(NAMESPACE, "Namespace"), (CLAIM, "PersistentVolumeClaim"), (LEASE_OBJECT, "Lease")];
        for (key, kind) in objects {
            if !self.keys().contains_key(key) && (key == NAMESPACE || self.below(4) > 0) {
                self.put_object(key, kind);
            }
        }
        let secret = SECRETS[self.below(3) as usize];
        self.put_secret(secret);
    }

    pub fn delete_namespace(&mut self) {
        let Some(namespace) = self.keys().get(NAMESPACE) else { return };
        self.put(NAMESPACE, &marked(&namespace.text).replace("Active", "Terminating"), Ttl::Forever);
        // A terminating namespace accepts updates of its objects.
        if self.keys().contains_key(SECRETS[0]) && self.below(4) == 0 {
            self.put_secret(SECRETS[0]);
        }
        self.update_sometimes(CLAIM, 2);
        self.delete_object(CLAIM);
        for key in [SECRETS[0], SECRETS[1], LEASE_OBJECT, EVENT, NAMESPACE] {
            self.remove(key);
        }
    }

    /// Creates claims, and begins to delete their namespace. Each claim is updated and then marked.
    pub fn mark_namespace_with(&mut self, claims: &[String]) {
        for claim in claims {
            self.put_object(claim, "PersistentVolumeClaim");
        }
        self.mark(NAMESPACE);
        for claim in claims {
            self.put_object(claim, "PersistentVolumeClaim");
            self.mark(claim);
        }
    }

    /// Creates claims, each of which owns the next.
    pub fn put_chain_of_owners(&mut self, claims: &[String]) {
        for claim in claims {
            let previous = self.store.applied().previous();
            let metadata = format!(r#""metadata":{{"ownerReferences":[{{"uid":"{previous}"}}],"#);
            let text = object("PersistentVolumeClaim", self.store.applied());
            self.put(claim, &text.replace(r#""metadata":{"#, &metadata), Ttl::Forever);
        }
    }

    pub fn mark(&mut self, key: &str) {
        self.put(key, &marked(&self.keys()[key].text), Ttl::Forever);
    }

    /// Deletes an object with a finalizer: one revision marks it, and another removes it.
    fn delete_object(&mut self, key: &str) {
        let Some(object) = self.keys().get(key) else { return };
        self.put(key, &marked(&object.text), Ttl::Forever);
        self.update_sometimes(key, 4);
        self.remove(key);
    }

    /// Changes the spec of an object in one of `one_in` calls. Its mark stays.
    fn update_sometimes(&mut self, key: &str, one_in: u64) {
        if let Some(object) = self.keys().get(key).cloned().filter(|_| self.below(one_in) == 0) {
            self.put(key, &object.text.replace(r#""spec":""#, r#""spec":"+"#), Ttl::Forever);
        }
    }

    pub fn put_object(&mut self, key: &str, kind: &str) {
        self.put(key, &object(kind, self.store.applied()), Ttl::Forever);
    }

    fn put_secret(&mut self, key: &str) {
        let value = format!("k8s:enc:aescbc:v1:key{}:{}", self.encryption_key, self.store.applied());
        self.put(key, &value, Ttl::Forever);
    }

    /// Opens a lease, and closes the oldest if there are three.
    fn replace_lease(&mut self) {
        self.run(&Command::OpenLease { ttl_ms: 3_600_000 });
        let open = self.store.leases(ROOT, SessionId(0), self.log_time);
        self.leases = open.map(|lease| lease.id).collect();
        if self.leases.len() > 2 {
            let lease = self.leases.remove(0);
            self.run(&Command::CloseLease { lease });
        }
    }

    /// Acquires a key that is free, or releases it.
    fn toggle(&mut self, key: &str, value: &str, ttl: Ttl) {
        if self.keys().contains_key(key) {
            self.remove(key);
        } else {
            self.put(key, value, ttl);
        }
    }

    pub fn put(&mut self, key: &str, value: &str, ttl: Ttl) {
        self.transact(Step::change(Operation::Update { key: key.as_bytes(), value: value.as_bytes() }).with_ttl(ttl));
    }

    pub fn remove(&mut self, key: &str) {
        self.run(&Command::Remove { key: key.as_bytes() });
    }

    fn remove_prefix(&mut self, prefix: &str) {
        self.transact(Step::new(Action::RemoveRange { from: prefix.as_bytes(), to: &prefix_end(prefix.as_bytes()) }));
    }

    fn transact(&mut self, step: Step<'_>) {
        let mut builder = TransactionBuilder::default();
        assert!(builder.then(step));
        let outcome = self.execute(ROOT, &Command::Transaction(builder.transaction()), false);
        assert_eq!(outcome, Outcome::TransactionResult { held: true });
    }

    fn run(&mut self, command: &Command<'_>) {
        self.execute(ROOT, command, false);
    }

    fn execute(&mut self, user: UserId, command: &Command<'_>, is_undo: bool) -> Outcome {
        self.append(Origin { user, log_time: self.log_time, ..Origin::default() }, command, is_undo)
    }

    fn append(&mut self, origin: Origin, command: &Command<'_>, is_undo: bool) -> Outcome {
        let revision = self.store.applied().next();
        let reply = self.store.execute(revision, origin, command);
        self.store.publish(revision);
        self.store.take_results();
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("the model writes text");
        let value = |Stored { entry, expiry }| Value {
            text: text(&entry.value),
            expiry: expiry.ends,
            revision: entry.revision,
        };
        let keys: Keys = self.range(b"", b"").into_iter().map(|(key, stored)| (text(&key), value(stored))).collect();
        if self.moments.last().is_none_or(|last| last.keys != keys) {
            self.moments.push(Moment { revision, seconds: self.now_ms() / 1_000, is_undo, keys });
        }
        let Reply::Executed(executed) = reply else { panic!("no query was sent") };
        executed.outcome
    }

    fn range(&self, from: &[u8], to: &[u8]) -> Vec<(Vec<u8>, Stored)> {
        let mut reader = self.store.reader();
        let pinned = reader.pin();
        let stored = |versioned, ends| Stored {
            entry: owned(&versioned),
            expiry: expiry_at(ends, self.store.clock(self.log_time)),
        };
        let items = pinned.range(from, upper_bound(to)).with_expiry();
        items.map(|(item, ends)| (item.key.to_vec(), stored(item.versioned, ends))).collect()
    }

    /// Begins a request of the undo for the keys from `from` on. Applications may get ahead of it.
    fn request(&mut self, from: &[u8]) -> Result<(), Error> {
        self.round_trips += 1;
        self.requests_left = self.requests_left.checked_sub(1).ok_or_else(|| local_error("killed".to_owned()))?;
        if self.below(100) < self.writers_percent {
            self.step();
        }
        if self.compacts_at == Some(self.requests_left) {
            self.run(&Command::History(HistoryAction::Compact(protocol::history::EVERYTHING)));
        }
        let is_denied = self.user == ANN && !from.is_empty() && !from.starts_with(b"app/");
        if is_denied {
            return Err(refused(Status::BadRequest, Reason::Denied));
        }
        Ok(())
    }

    /// Answers requests that were sent together, and so share a round trip.
    fn at_once<R, T>(&mut self, requests: impl Iterator<Item = R>, answer: impl Fn(&mut World, R) -> T) -> Vec<T> {
        let before = self.round_trips;
        let mut requests: Vec<R> = requests.collect();
        if self.reverses {
            requests.reverse();
        }
        let mut results: Vec<T> = requests.into_iter().map(|request| answer(self, request)).collect();
        if self.reverses {
            results.reverse();
        }
        self.round_trips = before + u64::from(!results.is_empty());
        results
    }

    fn read<T>(&self, read: impl FnOnce(&mut Timeline<'_>) -> Result<T, Refusal>) -> Result<T, Error> {
        let mut reader = self.store.reader();
        let pinned = reader.pin();
        let mut timeline = Timeline::new(&pinned, pinned.history().expect("history is on"), self.user);
        read(&mut timeline).map_err(|refusal| {
            let (status, reason) = refusal.status().expect("a read is refused with a status");
            refused(status, reason)
        })
    }
}

impl Cluster for World {
    fn id(&mut self) -> ClusterId {
        ClusterId(1)
    }

    fn now_ms(&self) -> u64 {
        START_MS + self.log_time.0
    }

    fn log_time_offset_ms(&mut self) -> Option<i64> {
        Some(START_MS.cast_signed())
    }

    fn has_ttl_rules(&mut self) -> bool {
        true
    }

    /// The history is as old as that of an archive whose replay takes a minute.
    fn history_age_ms(&self) -> u64 {
        self.log_time.0.min(60_000)
    }

    fn wait(&mut self, _: Duration) {
        self.waits.push(self.revision());
        if let Some(key) = self.doomed.take() {
            self.remove(&key);
        }
        // An encrypted Secret may have an owner that is gone, and a controller may then create another.
        let Some(written) = self.keys().get(SECRETS[0]).map(|secret| secret.revision) else { return };
        let is_by_undo = self.moments.iter().any(|moment| moment.is_undo && moment.revision == written);
        if is_by_undo && written > self.revisions_seen[0] && self.writers_percent > 0 {
            self.has_collected = true;
            self.remove(SECRETS[0]);
            if self.below(2) == 0 {
                self.put_secret(SECRETS[0]);
            }
        }
    }

    fn skew(&mut self) -> Option<Skew> {
        self.skew
    }

    fn user(&mut self) -> Result<String, Error> {
        self.request(b"").map(|()| self.user.0.to_string())
    }

    fn history(&mut self) -> Result<HistoryStatus, Error> {
        self.request(b"")?;
        self.revisions_seen.push(self.revision());
        Ok(self.store.history_status())
    }

    fn revision_at(&mut self, seconds: u64) -> Result<RevisionAt, Error> {
        self.request(b"")?;
        self.read(|timeline| Ok(timeline.revision_at(seconds, self.log_time)))
    }

    fn summary(&mut self, span: Span<'_>) -> Result<Option<RevisionSummary>, Error> {
        self.request(span.from)?;
        self.read(|timeline| Ok(timeline.revisions(&span)?.revisions.into_iter().next()))
    }

    fn change_pages(&mut self, spans: &[Span<'_>]) -> Vec<Result<ChangePage, Error>> {
        self.at_once(spans.iter(), |world, span| {
            world.request(span.from)?;
            let then = world.store.clock(LogTime(world.log_time.0 - world.history_age_ms()));
            world.read(|timeline| Ok(ChangePage::of(&timeline.differences(span, then)?)))
        })
    }

    fn version_pages(&mut self, starts: &[(&[u8], Index)]) -> Vec<Result<VersionPage, Error>> {
        self.at_once(starts.iter(), |world, &(key, start)| {
            world.request(key)?;
            let mut reader = world.store.reader();
            let pinned = reader.pin();
            let history = pinned.history().expect("history is on");
            let newest = if start == Index(0) { pinned.applied() } else { start };
            let mut rest = history.versions(key, newest).map_err(|_| refused(Status::BadRequest, Reason::Compacted))?;
            let versions: Vec<_> = rest.by_ref().take(PAGE_VERSIONS_MAX).collect();
            let resume = rest.next().map_or(Index(0), |next| next.revision().max(history.bounds().first()));
            Ok(VersionPage::of(&versions, resume))
        })
    }

    fn get_at(&mut self, key: &[u8], revision: Index) -> Result<Option<Entry>, Error> {
        self.request(key)?;
        let mut reader = self.store.reader();
        let pinned = reader.pin();
        let state = pinned.history().expect("history is on").at(revision);
        Ok(state.map_err(|_| refused(Status::BadRequest, Reason::Compacted))?.get(key).as_ref().map(owned))
    }

    fn scan(&mut self, from: &[u8], to: &[u8]) -> Result<Vec<(Vec<u8>, Stored)>, Error> {
        self.request(if from.is_empty() { b"all keys" } else { from })?;
        Ok(self.range(from, to).into_iter().take(3).collect())
    }

    fn leases(&mut self) -> Result<Vec<SessionId>, Error> {
        self.request(b"").map(|()| self.leases.clone())
    }

    fn named_leases(&mut self) -> Result<BTreeMap<u64, SessionId>, Report> {
        Ok(BTreeMap::new())
    }

    fn get_all(&mut self, keys: &[&[u8]]) -> Vec<Result<Option<Entry>, Error>> {
        self.at_once(keys.iter(), |world, key| world.request(key).map(|()| world.store.get(key).as_ref().map(owned)))
    }

    fn expiries(&mut self, keys: &[&[u8]]) -> Vec<Result<Option<client::KeyExpiry>, Error>> {
        self.at_once(keys.iter(), |world, key| {
            world.request(key)?;
            Ok(world.range(key, &[*key, &[0]].concat()).pop().map(|(_, stored)| stored.expiry))
        })
    }

    fn transact_all(&mut self, transactions: &mut [TransactionBuilder]) -> Vec<Result<Option<Index>, Error>> {
        self.at_once(transactions.iter_mut(), |world, builder| {
            world.request(b"")?;
            match world.execute(world.user, &Command::Transaction(builder.transaction()), true) {
                // The last request of a killed undo takes effect, but its reply is lost.
                _ if world.requests_left == 0 => Err(local_error("killed".to_owned())),
                Outcome::TransactionResult { held } => Ok(held.then_some(world.store.applied())),
                Outcome::TransactionRefused { position, why } => {
                    let (status, reason) = why.status().unwrap_or((Status::ConditionFailed, Reason::RevisionMismatch));
                    let step = client::RefusedOperation { position: position.into(), revision: Index(0) };
                    let mut error = refused(status, reason);
                    error.more = client::More::Refused(step);
                    Err(error)
                }
                _ => Err(refused(Status::BadRequest, Reason::Denied)),
            }
        })
    }
}

fn refused(status: Status, reason: Reason) -> Error {
    client::internal::error(status, reason, Effect::None, client::Cause::Answered)
}

fn object(kind: &str, unique: Index) -> String {
    let version = if kind == "Lease" { "coordination.k8s.io/v1" } else { "v1" };
    let rest = format!(r#""metadata":{{"uid":"{unique}"}},"spec":"","status":{{"phase":"Active"}}"#);
    format!(r#"{{"apiVersion":"{version}","kind":"{kind}",{rest}}}"#)
}

fn marked(object: &str) -> String {
    object.replace(MARK, "").replace(r#""uid""#, &format!(r#"{MARK}"uid""#))
}
