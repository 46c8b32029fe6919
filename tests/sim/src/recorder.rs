//! Records client requests and replies for the two linearizability checkers, which run at the end of a seed.

use kv::{Executed, Outcome};
use protocol::Entry;
use protocol::command::{Command, Operation};
use protocol::reply::{Reason, Reply, ReplyBody, Status, Versioned};
use protocol::transaction::{self, CompareTarget, Comparison, StepResult, TransactionResult};

use crate::ballast;
use crate::ends::EXPIRING_PREFIX;
use crate::linearizability::by_index::{self, Log};
use crate::linearizability::history::{Action, Answer, Condition, Found, History, Step, Ttl};
use crate::linearizability::wgl::{self, SearchResult};
use crate::oracle::violated;
use crate::tenant::TENANT_KEY;

/// Maximum number of operations per key to search. The history is truncated when any key reaches this number.
const SEARCHED_PER_KEY: usize = 5_000;
/// Maximum number of search steps per key. A search that needs more counts as a failure.
const STEPS_MAX: usize = 30_000_000;
/// Maximum number of search steps for all expiring keys together. It is lower because each step may keep a whole state in memory.
const EXPIRING_STEPS_MAX: usize = 1_000_000;

#[derive(Default)]
pub struct Recorder {
    history: History,
}

impl Recorder {
    /// Records an invocation and returns the operation's number.
    pub fn asked(&mut self, client: u32, action: Action) -> usize {
        self.history.begin(client, action)
    }

    /// Records the retry of an indeterminate operation that can be executed more than once. Each attempt counts as a separate operation.
    pub fn asked_again(&mut self, operation: usize) {
        self.history.asked_again(operation);
    }

    pub fn answered(&mut self, operation: usize, reply: &Reply<'_>) {
        let answer = answer(&self.history.operations[operation].action, reply);
        self.history.answered(operation, Some(reply.header.revision.0), answer);
    }

    pub fn not_executed(&mut self, operation: usize) {
        self.history.not_executed(operation);
    }

    /// Checks the answers against the log, and then searches independently for an order that explains them.
    pub fn check(&self, log: &Log) {
        let settled = by_index::check(&self.history, log).and_then(|()| by_index::settled(&self.history, log));
        // Transactions force one search over all expiring keys. Hundreds of unknown outcomes would be too slow, so resolve them from the log.
        let mut ending = settled.unwrap_or_else(|text| violated("linearizable by log index", u32::MAX, text));
        ending.operations.retain(|operation| concerns_expiry(&operation.action));
        let mut plain = self.history.clone();
        plain.operations.retain(|operation| !concerns_expiry(&operation.action));
        for (searched, steps_max) in [(plain.up_to(SEARCHED_PER_KEY), STEPS_MAX), (ending, EXPIRING_STEPS_MAX)] {
            match wgl::check(&searched, steps_max) {
                SearchResult::Linearizable => {}
                SearchResult::Not(text) => violated("linearizable", u32::MAX, text),
                SearchResult::Undecided => violated("linearizable", u32::MAX, "the search was not finished"),
            }
        }
    }
}

fn concerns_expiry(action: &Action) -> bool {
    action.concerns_lifetimes() || action.keys().iter().any(|key| key.starts_with(EXPIRING_PREFIX))
}

/// Returns the action that a committed entry performed on keys and leases. `None` if the entry was a duplicate or came too late.
pub fn executed(entry: &Entry, answered: kv::Reply) -> Option<Action> {
    let kv::Reply::Executed(Executed { outcome, revision }) = answered else { return None };
    let too_late = matches!(outcome, Outcome::SessionExpired | Outcome::Forgotten | Outcome::Never);
    if too_late || revision != entry.header.id.index {
        return None;
    }
    match Command::decode(&entry.body).expect("only commands are committed") {
        Command::KeepLeases(leases) => Some(Action::Renew(leases.map(|lease| lease.0).collect())),
        Command::RemoveEnded => Some(Action::Expire),
        // The client in `tenant.rs` checks its own answers.
        Command::Update { key: TENANT_KEY, .. } => None,
        // So do the clients in `historian.rs` and `etcd.rs`.
        command
            if command.accesses().any(|access| {
                [crate::historian::PREFIX, crate::etcd::FROM].iter().any(|prefix| access.key.starts_with(prefix))
            }) =>
        {
            None
        }
        command => asked(&command),
    }
}

/// Converts a client command to an action for the checkers. `None` for commands that the checkers ignore, such as session management.
pub fn asked(command: &Command<'_>) -> Option<Action> {
    match *command {
        // The answers and the states are compared with the model. A search would have to cover all these keys at once.
        Command::Transaction(transaction) if transaction.keys().any(|key| key.starts_with(ballast::PREFIX)) => None,
        Command::Transaction(transaction) => Some(Action::Transaction {
            conditions: transaction.conditions().map(condition).collect(),
            then: transaction.then().map(step).collect(),
            otherwise: transaction.otherwise().map(step).collect(),
        }),
        Command::OpenLease { ttl_ms } => Some(Action::Open { ttl_ms }),
        Command::KeepLeases(mut leases) => leases.next().map(|lease| Action::KeepAlive(lease.0)),
        Command::CloseLease { lease } => Some(Action::Close(lease.0)),
        Command::Batch(_) => Some(Action::Batch(command.operations().map(|operation| single(&operation)).collect())),
        _ => command.operation().as_ref().map(single),
    }
}

fn condition(condition: transaction::Condition<'_>) -> Condition {
    let (revision, equal) = match (condition.fact, condition.is) {
        (CompareTarget::Version(0), Comparison::Greater) => (0, false),
        (CompareTarget::Version(0), Comparison::Equal) => (0, true),
        (CompareTarget::Revision(revision), Comparison::Equal) => (revision.0, true),
        other => unreachable!("no client asks for {other:?}"),
    };
    Condition { key: condition.key.into(), revision, equal }
}

fn step(step: transaction::Step<'_>) -> Step {
    let action = match step.action {
        transaction::Action::Change(operation) => single(&operation),
        transaction::Action::Get { key } => Action::Get { key: key.into() },
        other => unreachable!("no client asks for {other:?}"),
    };
    let lasts = match step.lasts {
        transaction::Ttl::AsBefore => Ttl::AsBefore,
        transaction::Ttl::Forever => Ttl::Forever,
        transaction::Ttl::For(ms) => Ttl::For(ms),
        transaction::Ttl::CountingOutages(ms) => Ttl::CountingOutages(ms),
        transaction::Ttl::With(session) => Ttl::With(session.0),
        other => unreachable!("no client asks for {other:?}"),
    };
    Step { action, lasts, may_be_refused: step.may_be_refused }
}

fn single(operation: &Operation<'_>) -> Action {
    match *operation {
        Operation::Put { key, value } => Action::Put { key: key.into(), value: value.into() },
        Operation::Update { key, value } => Action::Update { key: key.into(), value: value.into() },
        Operation::Remove { key } => Action::Remove { key: key.into() },
        Operation::CompareAndSet { key, expected, value } => {
            Action::CompareAndSet { key: key.into(), expected: expected.0, value: value.into() }
        }
        Operation::Increment { key, by } => Action::Increment { key: key.into(), by },
    }
}

fn answer(action: &Action, reply: &Reply<'_>) -> Answer {
    match (&reply.body, action) {
        (ReplyBody::Value(versioned), _) => Answer::Found(found(versioned)),
        (ReplyBody::Number(number), _) => Answer::Number(*number),
        (ReplyBody::Page(page), _) => {
            let items = page.items.iter().map(|item| (item.key.into(), found(&item.versioned))).collect();
            Answer::Page { items, resume: page.view.map(|_| page.resume.into()) }
        }
        (ReplyBody::Refused(refused), Action::Batch(actions)) => {
            let position = refused.position as usize;
            let answer = Box::new(by_status(&actions[position], reply.header.status));
            Answer::Refused { position, answer }
        }
        (ReplyBody::Refused(refused), Action::Transaction { .. }) => {
            let why = match reply.header.reason {
                Reason::OwnerEnded => Answer::Ended,
                _ => by_status(action, reply.header.status),
            };
            Answer::Refused { position: refused.position as usize, answer: Box::new(why) }
        }
        (ReplyBody::Decided(TransactionResult { held, results }), _) => {
            Answer::TransactionResult { held: *held, results: results.map(|results| results.map(result).collect()) }
        }
        (ReplyBody::Session(terms), _) => Answer::Opened(terms.id.0),
        _ => by_status(action, reply.header.status),
    }
}

fn result(result: StepResult<'_>) -> Answer {
    match result {
        StepResult::Created => Answer::Created,
        StepResult::Updated => Answer::Updated,
        StepResult::Removed => Answer::Removed,
        StepResult::Number { sum, .. } => Answer::Number(sum),
        StepResult::Found { versioned, .. } => Answer::Found(found(&versioned)),
        StepResult::Missing => Answer::NotFound,
        StepResult::Exists => Answer::Exists,
        StepResult::Mismatch(_) | StepResult::NotANumber | StepResult::Overflow => Answer::Mismatch,
        other => unreachable!("no step of a client brings {other:?}"),
    }
}

fn by_status(action: &Action, status: Status) -> Answer {
    match (status, action) {
        (Status::Exists, _) => Answer::Exists,
        (Status::NotFound, _) => Answer::NotFound,
        (Status::ConditionFailed, _) => Answer::Mismatch,
        (_, Action::Batch(_) | Action::KeepAlive(_) | Action::Close(_)) => Answer::Done,
        (_, Action::Remove { .. }) => Answer::Removed,
        (Status::Created, _) => Answer::Created,
        _ => Answer::Updated,
    }
}

fn found(versioned: &Versioned<'_>) -> Found {
    Found {
        value: versioned.value.into(),
        revision: Some(versioned.revision.0),
        create_revision: Some(versioned.create_revision.0),
        version: Some(versioned.version),
    }
}
