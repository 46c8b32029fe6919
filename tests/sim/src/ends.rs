//! The workload and checks for keys with a TTL or a lease (C-48, C-50, C-52). The workload has its own key range. Every answer is
//! compared with the model, which applies the log, and is recorded for the linearizability checkers.

use client::internal::machine::Time;
use protocol::command::{Command, Leases as Kept, Operation as Change};
use protocol::reply::{Reply, ReplyBody};
use protocol::transaction::{Condition, Step, TransactionBuilder, TransactionResult, Ttl};
use protocol::{Index, SessionId};

use crate::oracle::{Oracle, violated};
use crate::profile::Profile;
use crate::random::Random;

/// The prefix of all expiring keys. Scans stop before it.
pub const EXPIRING_PREFIX: &[u8] = b"~";
/// Number of expiring keys, shared by all clients.
const KEYS: u64 = 6;
/// Maximum number of leases per client.
const LEASES_MAX: usize = 3;
/// A late renewal is sent up to this many nanoseconds before or after the end of its lease's TTL. It is about the time
/// for which an expired lease waits for its removal.
const LATE_SPREAD: u64 = engine::limits::KEYS_EXPIRED_WAIT_MS * 1_000_000;

/// An encoded transaction or lease command.
#[derive(Clone, Debug)]
pub struct EncodedCommand(Vec<u8>);

/// One client's leases.
#[derive(Debug)]
pub struct Leases {
    random: Random,
    open: Vec<SessionId>,
    /// Draws the leases that are renewed late, in seeds that have such renewals.
    late: Option<Random>,
    /// Those leases, each with the time of its only renewal. They are not in `open`.
    neglected: Vec<(Time, SessionId)>,
    /// The run has long entries. No key then gets a TTL of its own, because a removal of a range would expire it.
    has_long_entries: bool,
    /// The cluster has a rule for each kind of TTL.
    has_ttl_rules: bool,
}

/// Draws one of the expiring keys.
pub fn expiring_key(random: &mut Random) -> Vec<u8> {
    [EXPIRING_PREFIX, random.below(KEYS).to_string().as_bytes()].concat()
}

impl EncodedCommand {
    pub fn new(command: &Command<'_>) -> Self {
        let mut encoded = Vec::new();
        command.encode(&mut encoded);
        Self(encoded)
    }

    fn renewal(lease: SessionId) -> Self {
        Self::new(&Command::KeepLeases(Kept::one(&lease.0.to_le_bytes())))
    }

    pub fn command(&self) -> Command<'_> {
        Command::decode(&self.0).expect("it was encoded")
    }

    /// Whether the command is sent with a sequence number, and is therefore executed at most once.
    pub fn is_numbered(&self) -> bool {
        matches!(self.command(), Command::Transaction(_))
    }

    /// Checks the reply against the model's result for the committed entry.
    pub fn check(&self, node: u32, reply: &Reply<'_>, oracle: &Oracle) {
        let index = reply.header.revision;
        if let Command::KeepLeases(mut own) = self.command() {
            return check_kept(own.next().expect("there is one"), node, reply, oracle);
        }
        let Some(kv::Reply::Executed(executed)) = oracle.model.reply(index.0) else {
            violated("an answered write is a command", node, format!("{:?} at {index}", self.command()));
        };
        if oracle.committed(index.0).body != self.0 {
            violated("an answered write is the entry at its revision", node, format!("revision {index}"));
        }
        let body = match &reply.body {
            ReplyBody::Decided(TransactionResult { held, results: Some(results) }) => {
                let mut encoded = Vec::new();
                (*results).for_each(|result| result.encode(&mut encoded));
                if oracle.model.results(index.0) != Some(&encoded[..]) {
                    let results: Vec<_> = results.collect();
                    violated("C-48: results follow from the log", node, format!("{results:?} at {index}"));
                }
                ReplyBody::Decided(TransactionResult { held: *held, results: None })
            }
            body => body.clone(),
        };
        if (reply.header.status, &body) != (executed.answer().status, &front::native::write_body(executed)) {
            let text = format!("{:?} {body:?} at {index}: {executed:?}", reply.header.status);
            violated("outcomes follow from the log", node, text);
        }
    }
}

/// Checks that the entry at the reply's revision renews the lease `own`, and that the lease was still alive.
fn check_kept(own: SessionId, node: u32, reply: &Reply<'_>, oracle: &Oracle) {
    let index = reply.header.revision.0;
    let Ok(Command::KeepLeases(mut leases)) = Command::decode(&oracle.committed(index).body) else {
        violated("C-44: leases are kept by an entry", node, format!("{own} at {index}"));
    };
    let place = leases.position(|lease| lease == own);
    let was_there = oracle.model.results(index).zip(place).map(|(kept, place)| kept[place]);
    if was_there != Some(1) {
        violated("C-44: who is told that a lease lasts has one that does", node, format!("{own} at {index}"));
    }
}

impl Leases {
    pub fn new(profile: &Profile, client: u32) -> Self {
        Self {
            random: Random::of(profile.seed, &format!("leases {client}")),
            open: Vec::new(),
            late: profile.late_renewals.then(|| Random::of(profile.seed, &format!("late renewals {client}"))),
            neglected: Vec::new(),
            has_ttl_rules: !profile.begins_at_base_level(),
            has_long_entries: profile.slice.0 > 0,
        }
    }

    pub fn draw(&mut self) -> EncodedCommand {
        let lease = (!self.open.is_empty()).then(|| self.random.pick(&self.open));
        match (self.random.below(10), lease) {
            (0 | 1, _) | (_, None) if self.open.len() < LEASES_MAX => {
                // Log time pauses when the leader changes, so a client can predict only an expiry that comes soon.
                let ttl_ms_max = if self.late.is_some() { 4_000 } else { 20_000 };
                let ttl_ms = self.random.between(2_000, ttl_ms_max);
                EncodedCommand::new(&Command::OpenLease { ttl_ms })
            }
            (2 | 3, Some(lease)) => EncodedCommand::renewal(lease),
            (4, Some(lease)) => {
                self.open.retain(|open| *open != lease);
                // The renewal follows at once, so that both may wait behind one entry.
                self.neglected.extend(self.has_long_entries.then_some((Time(0), lease)));
                EncodedCommand::new(&Command::CloseLease { lease })
            }
            _ => self.transaction(lease),
        }
    }

    /// The time of the next late renewal.
    pub fn next_deadline(&self) -> Option<Time> {
        self.neglected.iter().map(|(due, _)| *due).min()
    }

    /// Returns a late renewal that is due, and forgets its lease.
    pub fn take_late_renewal(&mut self, now: Time) -> Option<EncodedCommand> {
        let place = self.neglected.iter().position(|(due, _)| *due <= now)?;
        let (_, lease) = self.neglected.swap_remove(place);
        Some(EncodedCommand::renewal(lease))
    }

    /// The next request of a client that holds one lease.
    pub fn keep_alive(&self) -> EncodedCommand {
        match self.open.first() {
            Some(lease) => EncodedCommand::renewal(*lease),
            None => EncodedCommand::new(&Command::OpenLease { ttl_ms: 10_000 }),
        }
    }

    fn transaction(&mut self, lease: Option<SessionId>) -> EncodedCommand {
        let mut builder = TransactionBuilder::default();
        for _ in 0..self.random.below(3) {
            let key = expiring_key(&mut self.random);
            let condition = match self.random.below(3) {
                0 => Condition::exists(&key),
                1 => Condition::missing(&key),
                _ => Condition::unchanged(&key, Index(self.random.below(2_000))),
            };
            assert!(builder.condition(condition));
        }
        for _ in 0..self.random.between(1, 5) {
            let (key, value) = (expiring_key(&mut self.random), self.random.next().to_string());
            let (key, value) = (&key[..], value.as_bytes());
            let change = match self.random.below(6) {
                0 => Step::get(key),
                1 => Step::change(Change::Remove { key }).or_not(),
                2 => Step::change(Change::Put { key, value }),
                3 => Step::change(Change::Increment { key, by: 1 }).or_not(),
                _ => Step::change(Change::Update { key, value }),
            };
            let can_last = !matches!(change.action, protocol::transaction::Action::Get { .. })
                && !matches!(change.action, protocol::transaction::Action::Change(Change::Remove { .. }));
            let lasts = match (self.random.below(4), lease) {
                (0, Some(lease)) => Ttl::With(lease),
                (1, _) if !self.has_long_entries => match self.random.between(1, 15_000) {
                    ms if self.has_ttl_rules && ms % 2 == 0 => Ttl::CountingOutages(ms),
                    ms => Ttl::For(ms),
                },
                (2, _) => Ttl::Forever,
                _ => Ttl::AsBefore,
            };
            let step = if can_last { change.with_ttl(lasts) } else { change };
            assert!(if self.random.chance(700) { builder.then(step) } else { builder.otherwise(step) });
        }
        EncodedCommand::new(&Command::Transaction(builder.transaction()))
    }

    /// Remembers the new lease if the reply is to an `OpenLease`, which began at `started`.
    pub fn answered(&mut self, encoded_command: &EncodedCommand, started: Time, reply: &Reply<'_>) {
        let (Command::OpenLease { ttl_ms }, ReplyBody::Session(terms)) = (encoded_command.command(), &reply.body)
        else {
            return;
        };
        // Both requests take about as long to reach the log, so the TTL is counted from the start of the first.
        let earliest = started.0 + ttl_ms * 1_000_000 - LATE_SPREAD;
        let due = self.late.as_mut().and_then(|late| late.chance(500).then(|| earliest + late.below(2 * LATE_SPREAD)));
        match due {
            Some(due) => self.neglected.push((Time(due), terms.id)),
            None => self.open.push(terms.id),
        }
    }

    /// Handles a failed request. A lease whose renewal failed is no longer used.
    pub fn lost(&mut self, encoded_command: &EncodedCommand) {
        if let Command::KeepLeases(mut leases) = encoded_command.command() {
            let lease = leases.next();
            self.open.retain(|open| Some(*open) != lease);
        }
    }
}
