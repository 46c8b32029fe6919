//! One client operation: its request, its wire encoding, and the checks of its answer.

use client::internal::machine::{Kind, Number, Time};
use kv::{Executed, Fate, Outcome};
use protocol::command::{BatchBuilder, Command, Operation as Change};
use protocol::reply::{Page, Reply, ReplyBody, Status, Versioned};
use protocol::request::{ReadMode, Request, RequestHeader, Scan, ViewId};
use protocol::{Index, RequestId};

use crate::ends::{EXPIRING_PREFIX, EncodedCommand};
use crate::linearizability::history::Action;
use crate::model::Stored;
use crate::oracle::{Oracle, violated};
use crate::recorder;

/// Keys per page. The number is small so that scans need many pages.
pub const PAGE: u32 = 7;

pub struct Operation {
    pub ask: Ask,
    /// The lowest revision that the answer may have.
    pub floor: u64,
    /// The operation's number in the recorded history. `None` for an outcome query and for ballast.
    pub recorded: Option<usize>,
    /// When the operation was given to the client state machine.
    pub started: Time,
    /// Determines how the client state machine sends and retries the operation.
    pub kind: Kind,
    /// The session and sequence number of the latest attempt.
    pub number: Option<Number>,
    pub sent: bool,
    /// The operation was sent under more than one sequence number.
    pub renumbered: bool,
    /// A duplicate was sent without the client state machine's knowledge, so the result that it reports may be incomplete.
    pub copied: bool,
}

pub enum Ask {
    /// A plain read or write.
    Keys(Action),
    /// A later page of a scan.
    Page { from: Vec<u8>, view: ViewId },
    /// A query for the outcome of an earlier write (C-24).
    Outcome(IndeterminateWrite),
    /// A transaction on expiring keys or on ballast, or a lease command.
    Encoded(EncodedCommand),
}

/// A write whose outcome is unknown to its client.
#[derive(Clone)]
pub struct IndeterminateWrite {
    pub action: Action,
    pub recorded: usize,
    pub floor: u64,
    pub number: Number,
}

impl Operation {
    pub fn new(ask: Ask, floor: u64, kind: Kind) -> Self {
        Self {
            ask,
            floor,
            recorded: None,
            started: Time(0),
            kind,
            number: None,
            sent: false,
            renumbered: false,
            copied: false,
        }
    }

    /// Returns the operation as an action for the checkers. `None` for an outcome query and for ballast.
    pub fn action(&self) -> Option<Action> {
        match &self.ask {
            Ask::Keys(action) => Some(action.clone()),
            // A later page shows the revision at which its scan began, which is stored in `floor`.
            Ask::Page { from, .. } => Some(Action::Page {
                from: from[..].into(),
                to: Some(EXPIRING_PREFIX.into()),
                limit: PAGE as usize,
                view: Some(self.floor),
            }),
            Ask::Encoded(encoded_command) => recorder::asked(&encoded_command.command()),
            Ask::Outcome(_) => None,
        }
    }

    /// Whether the operation goes through the log and changes keys or leases.
    pub fn changes(&self) -> bool {
        self.write().is_some() || matches!(self.ask, Ask::Encoded(_))
    }

    /// Returns the action if the operation is a plain write.
    pub fn write(&self) -> Option<&Action> {
        match &self.ask {
            Ask::Keys(action) if action.writes() => Some(action),
            _ => None,
        }
    }

    pub fn encode(&self, request: RequestId, number: Option<Number>, forward: bool, deadline_ms: u32) -> Vec<u8> {
        let (session, sequence) = number.map(|number| (number.session, number.sequence)).unwrap_or_default();
        let read_mode = ReadMode::Linearizable;
        let header = RequestHeader { request, session, sequence, deadline_ms, read_mode, forward, explain: false };
        let mut frame = Vec::new();
        let scan = |view, from| {
            Request::Scan(Scan { view, from, to: EXPIRING_PREFIX, limit: PAGE, keys_only: false, count_only: false })
        };
        match &self.ask {
            Ask::Keys(Action::Get { key }) => Request::Get { key }.encode(&header, &mut frame),
            Ask::Keys(Action::Page { from, .. }) => scan(None, from).encode(&header, &mut frame),
            Ask::Page { from, view } => scan(Some(*view), from).encode(&header, &mut frame),
            Ask::Keys(write) => with_command(write, |command| Request::Write(command).encode(&header, &mut frame)),
            Ask::Encoded(encoded_command) => Request::Write(encoded_command.command()).encode(&header, &mut frame),
            Ask::Outcome(IndeterminateWrite { number: Number { session, sequence, .. }, .. }) => {
                let (session, sequence) = (*session, *sequence);
                Request::Write(Command::QueryOutcome { session, sequence }).encode(&header, &mut frame);
            }
        }
        frame
    }

    /// Checks that a read returned the value that the committed log gives at the reply's revision.
    pub fn check_read(key: &[u8], node: u32, reply: &Reply<'_>, oracle: &Oracle) {
        let expected = oracle.model.at(key, reply.header.revision.0);
        let same = match (&reply.body, expected) {
            (ReplyBody::Value(found), Some(stored)) => is_same(found, stored),
            (ReplyBody::Empty, None) => reply.header.status == Status::NotFound,
            _ => false,
        };
        if !same {
            violated(
                "values follow from the log",
                node,
                format!("{:?} at {}, not {expected:?}", reply.body, reply.header.revision),
            );
        }
    }

    /// Checks that a page holds the scan's next keys in the state at the reply's revision, and that it names the correct resume key
    /// (C-21). Returns the operation for the next page.
    pub fn check_page(&self, node: u32, reply: &Reply<'_>, oracle: &Oracle) -> Option<Operation> {
        let (from, view) = match &self.ask {
            Ask::Page { from, view } => (&from[..], Some(*view)),
            Ask::Keys(Action::Page { from, .. }) => (&from[..], None),
            _ => unreachable!("not a page"),
        };
        let ReplyBody::Page(Page { view: next_view, items, resume, .. }) = &reply.body else {
            violated("a scan is answered with a page", node, format!("{:?}", reply.body));
        };
        let revision = reply.header.revision;
        if view.is_some_and(|view| view.revision != revision) {
            violated("C-21: every page shows the same moment", node, format!("{revision}, the view is {view:?}"));
        }
        let mut expected =
            oracle.model.range_at(from, revision.0).take_while(|(key, _)| key.as_slice() < EXPIRING_PREFIX);
        for item in items {
            let (key, stored) = expected.next().unzip();
            if key.is_none_or(|key| key != item.key) || stored.is_none_or(|stored| !is_same(&item.versioned, stored)) {
                violated(
                    "C-21: a page shows its view",
                    node,
                    format!("{item:?}, expected {key:?} {stored:?} at {revision}"),
                );
            }
        }
        let next = expected.next().map(|(key, _)| key.clone());
        if next.as_deref().unwrap_or(&[]) != *resume || next_view.is_some() != next.is_some() {
            violated(
                "C-21: pages follow each other",
                node,
                format!("resume at {resume:?}, expected {next:?} at {revision}"),
            );
        }
        let (view, from) = next_view.zip(next)?;
        // The next page shows the revision at which the scan began, not the state at the time of its request.
        Some(Operation::new(Ask::Page { from, view }, revision.0, Kind::Read))
    }
}

/// Checks that the entry at the reply's revision is this write, and that the reply matches the entry's outcome.
pub fn check_write(action: &Action, node: u32, reply: &Reply<'_>, oracle: &Oracle) {
    let index = reply.header.revision;
    let executed = executed_at(action, node, index, oracle);
    let expected = match executed.outcome {
        Outcome::Created | Outcome::Number { created: true, .. } => Status::Created,
        Outcome::Updated | Outcome::Removed | Outcome::BatchApplied | Outcome::Number { .. } => Status::Ok,
        Outcome::Exists => Status::Exists,
        Outcome::NotFound => Status::NotFound,
        Outcome::Mismatch(_) | Outcome::NotANumber | Outcome::Overflow => Status::ConditionFailed,
        Outcome::BatchRefused { .. } => executed.answer().status,
        other => violated("outcomes follow from the log", node, format!("{other:?} at {index}")),
    };
    if reply.header.status != expected || reply.body != front::native::write_body(executed) {
        let text = format!("{:?} {:?} at {index}, not {expected:?}: {executed:?}", reply.header.status, reply.body);
        violated("outcomes follow from the log", node, text);
    }
}

/// Checks the reply to an outcome query against the log, and returns the outcome.
pub fn check_fate(indeterminate: &IndeterminateWrite, node: u32, reply: &Reply<'_>, oracle: &Oracle) -> kv::Fate {
    let index = reply.header.revision;
    let Some(kv::Reply::Fate(fate)) = oracle.model.reply(index.0) else {
        violated("a question about a write is an entry", node, format!("{reply:?}"));
    };
    if reply.body != ReplyBody::Fate(fate.into()) {
        violated("C-24: what became of a write follows from the log", node, format!("{:?}, not {fate:?}", reply.body));
    }
    if let Fate::Executed(executed) = fate
        && executed_at(&indeterminate.action, node, executed.revision, oracle) != executed
    {
        violated("C-24: a write has one result", node, format!("{executed:?} is told at {index}"));
    }
    fate
}

fn executed_at(action: &Action, node: u32, index: Index, oracle: &Oracle) -> Executed {
    let mut body = Vec::new();
    with_command(action, |command| command.encode(&mut body));
    if oracle.committed(index.0).body != body {
        violated("an answered write is the entry at its revision", node, format!("revision {index}"));
    }
    match oracle.model.reply(index.0) {
        Some(kv::Reply::Executed(executed)) => executed,
        _ => violated("an answered write is a command", node, format!("revision {index}")),
    }
}

/// Calls `f` with the command for a write.
fn with_command<R>(action: &Action, f: impl FnOnce(Command<'_>) -> R) -> R {
    match action {
        Action::Batch(actions) => {
            let mut builder = BatchBuilder::default();
            for action in actions {
                assert!(builder.push(change(action)), "batches are small");
            }
            f(Command::Batch(builder.batch().expect("batches are not empty")))
        }
        single => f(change(single).into()),
    }
}

fn change(action: &Action) -> Change<'_> {
    match action {
        Action::Put { key, value } => Change::Put { key, value },
        Action::Update { key, value } => Change::Update { key, value },
        Action::Remove { key } => Change::Remove { key },
        Action::CompareAndSet { key, expected, value } => {
            Change::CompareAndSet { key, expected: Index(*expected), value }
        }
        Action::Increment { key, by } => Change::Increment { key, by: *by },
        other => unreachable!("no command of one key: {other:?}"),
    }
}

fn is_same(found: &Versioned<'_>, stored: &Stored) -> bool {
    let numbers = (found.revision.0, found.create_revision.0, found.version);
    found.value == stored.value && numbers == (stored.revision, stored.create_revision, stored.version)
}
