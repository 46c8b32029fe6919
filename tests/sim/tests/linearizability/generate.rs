//! Generates linearizable histories from a reference store, which executes each operation at one point between invocation and reply.

use base::random::SplitMix64;
use raftkv_sim::linearizability::by_index::{Log, Model};
use raftkv_sim::linearizability::history::{Action, Answer, Condition, Found, History, Key, Lease, Step, Ttl, Value};

/// A generated history and the log of the executed actions.
pub struct Generated {
    pub history: History,
    pub log: Log,
}

/// The parameters of a generated history.
#[derive(Clone, Debug)]
pub struct Shape {
    clients: usize,
    operations: usize,
    keys: u64,
    /// Number of distinct values. If 0, every write has a unique value.
    values: u64,
    verbs: &'static [Verb],
    /// Whether reads return revisions.
    revisions: bool,
    /// Rate (per mille) at which requests are lost before execution. Replies are lost at the same rate.
    lost: u64,
    /// Whether a resent write can be executed a second time.
    copies: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Put,
    Update,
    Remove,
    CompareAndSet,
    Increment,
    Batch,
    Get,
    Page,
    Transaction,
    /// Opens, renews or closes a lease.
    Lease,
}

impl Shape {
    /// A long history with all plain operations.
    pub fn broad() -> Self {
        use Verb::{Batch, CompareAndSet, Get, Increment, Page, Put, Remove, Update};
        let verbs = &[Put, Update, Update, Remove, CompareAndSet, Increment, Batch, Get, Get, Get, Page];
        Self { clients: 6, operations: 120, keys: 5, values: 0, verbs, revisions: true, lost: 80, copies: true }
    }

    /// Updates, removals and reads with unique values, so that each value identifies its writer.
    pub fn unique_values() -> Self {
        let verbs = &[Verb::Update, Verb::Update, Verb::Remove, Verb::Get, Verb::Get, Verb::Get];
        Self { clients: 5, operations: 200, keys: 3, values: 0, verbs, revisions: false, lost: 50, copies: false }
    }

    /// A long history on one key, in which about a quarter of the outcomes are unknown.
    pub fn many_unknown_outcomes() -> Self {
        use Verb::{Get, Put, Remove, Update};
        let verbs = &[Put, Update, Update, Remove, Get, Get, Get];
        Self { clients: 8, operations: 3_000, keys: 1, values: 0, verbs, revisions: true, lost: 150, copies: false }
    }

    /// A history small enough to try every order.
    pub fn tiny() -> Self {
        use Verb::{Batch, CompareAndSet, Get, Increment, Put, Remove, Update};
        let verbs = &[Put, Update, Update, Remove, CompareAndSet, Increment, Batch, Get, Get, Get];
        Self { clients: 3, operations: 7, keys: 2, values: 2, verbs, revisions: true, lost: 120, copies: true }
    }

    /// Like [`Self::tiny`], but no operation depends on revisions.
    pub fn tiny_without_revisions() -> Self {
        use Verb::{Batch, Get, Increment, Put, Remove, Update};
        let verbs = &[Put, Update, Update, Remove, Increment, Batch, Get, Get, Get];
        Self { revisions: false, verbs, ..Self::tiny() }
    }

    /// Transactions and lease commands mixed with plain operations, on expiring keys.
    pub fn expiring(clients: usize, operations: usize, keys: u64) -> Self {
        use Verb::{Batch, Get, Lease, Transaction, Update};
        let verbs = &[Transaction, Transaction, Transaction, Transaction, Lease, Lease, Update, Batch, Get, Get];
        Self { clients, operations, keys, values: 0, verbs, revisions: true, lost: 80, copies: true }
    }
}

/// The reference store. It uses its log index as its log time.
#[derive(Default)]
struct ReferenceStore {
    log: Log,
    model: Model,
    index: u64,
}

impl ReferenceStore {
    fn execute(&mut self, action: &Action) -> Answer {
        if let Action::KeepAlive(lease) = action {
            self.execute(&Action::Renew(vec![*lease]));
        }
        if !action.writes() {
            return self.model.read(action, self.index);
        }
        self.index += 1;
        self.log.entries.insert(self.index, action.clone());
        self.log.times.insert(self.index, self.index);
        self.model.execute(self.index, self.index, action)
    }
}

/// The state of a client's current operation.
enum Client {
    Idle,
    Asked(usize),
    Executed(usize, u64, Answer),
}

pub fn generate(seed: u64, shape: &Shape) -> Generated {
    let mut random = Random::new(seed);
    let mut clients: Vec<Client> = (0..shape.clients).map(|_| Client::Idle).collect();
    let (mut history, mut store) = (History::default(), ReferenceStore::default());
    // The leases whose ids a client has received.
    let mut leases: Vec<Lease> = Vec::new();
    // Duplicated writes. Each may be executed, but no client gets the reply.
    let mut copies: Vec<Action> = Vec::new();
    while history.operations.len() < shape.operations {
        if !copies.is_empty() && random.below(1000) < shape.lost {
            let action = copies.swap_remove(random.below(copies.len() as u64) as usize);
            store.execute(&action);
        }
        if shape.verbs.contains(&Verb::Transaction) && random.below(8) == 0 {
            store.execute(&Action::Expire);
        }
        let number = random.below(clients.len() as u64) as usize;
        let client = &mut clients[number];
        *client = match std::mem::replace(client, Client::Idle) {
            Client::Idle => {
                Client::Asked(history.begin(number as u32, action(&mut random, shape, store.index, &leases)))
            }
            // The request is lost. The client gets a definite failure, retries, or gives up.
            Client::Asked(operation) if random.below(1000) < shape.lost => match random.below(3) {
                0 => {
                    history.not_executed(operation);
                    Client::Idle
                }
                1 => {
                    history.asked_again(operation);
                    let action = &history.operations[operation].action;
                    copies.extend((shape.copies && action.writes()).then(|| action.clone()));
                    if shape.copies { Client::Asked(operation) } else { Client::Idle }
                }
                _ => Client::Idle,
            },
            Client::Asked(operation) => {
                let answer = store.execute(&history.operations[operation].action);
                Client::Executed(operation, store.index, as_received(answer, &mut random, shape))
            }
            Client::Executed(operation, index, answer) => {
                if random.below(1000) >= shape.lost {
                    if let Answer::Opened(lease) = answer {
                        leases.push(lease);
                    }
                    history.answered(operation, Some(index), answer);
                }
                Client::Idle
            }
        };
    }
    Generated { history, log: store.log }
}

fn as_received(answer: Answer, random: &mut Random, shape: &Shape) -> Answer {
    match answer {
        Answer::Found(found) if !shape.revisions => Answer::Found(Found::bare(found.value)),
        Answer::TransactionResult { held, .. } if random.below(1000) < shape.lost => {
            Answer::TransactionResult { held, results: None }
        }
        answer => answer,
    }
}

fn action(random: &mut Random, shape: &Shape, index: u64, leases: &[Lease]) -> Action {
    let verb = random.pick(shape.verbs);
    let lease = (!leases.is_empty()).then(|| random.pick(&leases[leases.len().saturating_sub(2)..]));
    match verb {
        Verb::Transaction => Action::Transaction {
            conditions: (0..random.below(3)).map(|_| condition(random, shape, index)).collect(),
            then: (0..1 + random.below(3)).map(|_| step(random, shape, index, lease)).collect(),
            otherwise: (0..random.below(3)).map(|_| step(random, shape, index, lease)).collect(),
        },
        Verb::Lease => match (random.below(4), lease) {
            (0, Some(lease)) => Action::KeepAlive(lease),
            (1, Some(lease)) => Action::Close(lease),
            _ => Action::Open { ttl_ms: lifetime(random, shape) * 2 },
        },
        Verb::Batch => {
            let writes = [Verb::Put, Verb::Update, Verb::Update, Verb::Remove, Verb::Increment];
            let count = 1 + random.below(3);
            Action::Batch((0..count).map(|_| single(random.pick(&writes), random, shape, index)).collect())
        }
        Verb::Page => {
            Action::Page { from: key(random, shape), to: None, limit: 1 + random.below(4) as usize, view: None }
        }
        verb => single(verb, random, shape, index),
    }
}

fn condition(random: &mut Random, shape: &Shape, index: u64) -> Condition {
    let recent = index.saturating_sub(random.below(3));
    Condition { key: key(random, shape), revision: random.pick(&[0, 0, recent]), equal: random.below(2) == 0 }
}

fn step(random: &mut Random, shape: &Shape, index: u64, lease: Option<Lease>) -> Step {
    use Verb::{CompareAndSet, Get, Increment, Put, Remove, Update};
    let verb = random.pick(&[Put, Update, Update, Update, Remove, CompareAndSet, Increment, Get]);
    let lasts = match (random.below(6), lease) {
        _ if matches!(verb, Remove | Get) => Ttl::AsBefore,
        (0, _) => Ttl::AsBefore,
        (1, _) => Ttl::Forever,
        (2..5, Some(lease)) => Ttl::With(lease),
        _ => Ttl::For(lifetime(random, shape)),
    };
    Step { action: single(verb, random, shape, index), lasts, may_be_refused: random.below(3) > 0 }
}

/// Draws a TTL so short that each client issues only a few operations within it.
fn lifetime(random: &mut Random, shape: &Shape) -> u64 {
    1 + random.below(2 * shape.clients as u64)
}

fn single(verb: Verb, random: &mut Random, shape: &Shape, index: u64) -> Action {
    let (key, value) = (key(random, shape), value(random, shape));
    match verb {
        Verb::Put => Action::Put { key, value },
        Verb::Update => Action::Update { key, value },
        Verb::Remove => Action::Remove { key },
        Verb::CompareAndSet => Action::CompareAndSet { key, expected: random.below(index.min(8) + 1), value },
        Verb::Increment => Action::Increment { key, by: random.below(5) as i64 - 2 },
        Verb::Get => Action::Get { key },
        Verb::Batch | Verb::Page | Verb::Transaction | Verb::Lease => unreachable!("not of one key"),
    }
}

fn key(random: &mut Random, shape: &Shape) -> Key {
    format!("key-{}", random.below(shape.keys)).into()
}

fn value(random: &mut Random, shape: &Shape) -> Value {
    let number = if shape.values == 0 { random.next() >> 16 } else { random.below(shape.values) };
    // Two thirds of the values are non-numeric. The rest can be incremented.
    let prefix = if number % 3 == 0 { "" } else { "v" };
    format!("{prefix}{number}").into()
}

/// A seeded generator, so that histories are reproducible.
pub struct Random(SplitMix64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    pub fn next(&mut self) -> u64 {
        self.0.draw()
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.below(bound)
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }
}
