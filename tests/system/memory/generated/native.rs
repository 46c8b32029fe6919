//! Generates each request and each command of the native protocol.

use protocol::command::{BATCH_OPERATIONS_MAX, BatchBuilder, Command, Leases, Operation};
use protocol::history::HistoryAction;
use protocol::members::{MemberAction, MemberChange};
use protocol::password::Password;
use protocol::program::{INSTRUCTIONS_MAX, Instruction, Op, ProgramBuilder, Property, UNIX_TIME, When};
use protocol::request::{LogLevel, ReadMode, Request, RequestHeader, Scan, ViewId};
use protocol::roles::AuthChange;
use protocol::timeline::Span;
use protocol::transaction::{Action, Condition, RangeRead, STEPS_MAX, Step, TransactionBuilder, Ttl};
use protocol::users::{UserAction, UserChange};
use protocol::watch::{Start, Watch};
use protocol::{Incarnation, Index, NodeId, RequestId, Sequence, SessionId};

use super::draw::Draw;

const REPORTS: [&str; 8] =
    ["overview", "clients?each=1", "slow", "top", "leases", "locks", "usage?depth=3", "keys?prefix=k%2F"];

/// The names of all variants of `Request` and `Command`. They are read from the source, because neither enum can be
/// matched exhaustively outside its crate.
pub fn names() -> Vec<String> {
    let requests = variants(include_str!("../../../../protocol/src/request.rs"), "Request");
    let commands = variants(include_str!("../../../../protocol/src/command.rs"), "Command");
    requests.filter(|name| name != "Write").chain(commands).collect()
}

fn variants(source: &'static str, name: &str) -> impl Iterator<Item = String> {
    let (_, rest) = source.split_once(&format!("pub enum {name}<'a> {{\n")).expect("the enum is in this file");
    let lines = rest.lines().take_while(|line| *line != "}").filter_map(|line| line.strip_prefix("    "));
    lines
        .filter(|line| line.starts_with(char::is_uppercase))
        .map(|line| line.chars().take_while(char::is_ascii_alphanumeric).collect())
}

/// Whether the request belongs to a session, which the caller must open.
pub fn needs_session(name: &str, draw: &mut Draw<'_>) -> bool {
    let may_have_one = matches!(name, "Put" | "Update" | "Remove" | "Increment" | "Batch" | "Transaction");
    matches!(name, "KeepAlive" | "CloseSession") || may_have_one && draw.one_in(2)
}

/// Encodes the request with this name. `number` counts from 1, and `session` is 0 unless [`needs_session`] holds.
pub fn encode(name: &str, draw: &mut Draw<'_>, number: u64, session: SessionId) -> Vec<u8> {
    let is_numbered = session.0 != 0 && !matches!(name, "KeepAlive" | "CloseSession");
    let sequence = Sequence(if is_numbered { number } else { 0 });
    let mut header = RequestHeader { request: RequestId(number), session, sequence, ..RequestHeader::default() };
    let key = &draw.key()[..];
    let value = &draw.value()[..];
    let [from, to] = &draw.range();
    let revision = Index(draw.past_revision());
    let other = &draw.name();
    let scan = Scan { view: None, from, to, limit: draw.limit(), keys_only: draw.one_in(4), count_only: false };
    let start = draw.pick(&[Start::Now, Start::State, Start::After(revision)]);
    let watch = Watch { from, to, start, ..Watch::default() };
    let span = Span { from, to, after: revision, up_to: Index(draw.known.revision), skip: 0 };
    // A lease's id is the index of the entry that opened it, so a recent revision is often one.
    let lease = SessionId((revision.0 + number).max(super::steady::LEASE_ID_MAX + 1));
    let lease_bytes = lease.0.to_le_bytes();
    let mut batch = BatchBuilder::default();
    let mut transaction = TransactionBuilder::default();
    let mut program = ProgramBuilder::default();
    let request = match name {
        "Get" => Request::Get { key },
        "GetEnd" => Request::GetEnd { key },
        "Scan" => Request::Scan(scan),
        "ScanWithExpiry" => Request::ScanWithExpiry(scan),
        "ScanToLimit" => Request::ScanToLimit { scan, with_expiry: draw.one_in(2) },
        "ScanAt" => Request::ScanAt { scan, revision, with_expiry: draw.one_in(2) },
        "Versions" => Request::Versions { key, revision: Index(0) },
        "VersionsWithStamps" => Request::VersionsWithStamps { key, revision: Index(0) },
        "RevisionAt" => Request::RevisionAt { time: u64::from(u32::MAX) },
        "Revisions" => Request::Revisions(span),
        "Differences" => Request::Differences(span),
        "NextDifference" => Request::NextDifference(span),
        "History" if draw.one_in(2) => Request::History,
        "ReadTransaction" => {
            fill_transaction(&mut transaction, draw, false);
            Request::ReadTransaction(transaction.transaction())
        }
        "Watch" => Request::Watch(watch),
        "WatchWithPrevious" => Request::WatchWithPrevious(watch),
        "Unwatch" => Request::Unwatch(RequestId(number + 1)),
        "CloseView" => Request::CloseView(ViewId { boot: 1, revision, serial: number }),
        "Status" => Request::Status,
        "TakeSnapshot" => Request::TakeSnapshot,
        "LogLevel" => Request::LogLevel(LogLevel::Show),
        // This node leads already, and the other node is no member.
        "Lead" => Request::Lead(Some(NodeId(0))),
        "ChangeMembers" => Request::ChangeMembers(MemberChange {
            action: MemberAction::Remove,
            is_rehearsal: true,
            node: NodeId(9),
            incarnation: Incarnation(1),
        }),
        "Members" => Request::Members,
        "Leases" => Request::Leases { after: SessionId(0) },
        "Login" => Request::Login { user: other, password: Password(b"a wrong password") },
        "Users" => Request::Users,
        "Roles" => Request::Roles,
        "Diagnostics" => Request::Diagnostics { query: draw.pick(&REPORTS) },
        _ => Request::Write(match name {
            "Put" => Command::Put { key, value },
            "Update" => Command::Update { key, value },
            "Remove" => Command::Remove { key },
            "CompareAndSet" => Command::CompareAndSet { key, expected: Index(0), value },
            "Increment" => Command::Increment { key, by: 1 },
            "Batch" => {
                draw.repeat();
                draw.list(BATCH_OPERATIONS_MAX, |draw| {
                    batch.push(Operation::Update { key: &draw.key(), value: &draw.value() });
                });
                Command::Batch(batch.batch().expect("a list is never empty"))
            }
            "Transaction" => {
                fill_transaction(&mut transaction, draw, true);
                Command::Transaction(transaction.transaction())
            }
            "Program" | "DatedProgram" => {
                fill_program(&mut program, draw, name == "DatedProgram");
                let command = if program.is_dated() { Command::DatedProgram } else { Command::Program };
                command(program.program().expect("a list is never empty"))
            }
            "OpenSession" => Command::OpenSession,
            "OfferSession" => Command::OfferSession,
            "CloseSession" => Command::CloseSession,
            "KeepAlive" => Command::KeepAlive,
            "QueryOutcome" => Command::QueryOutcome { session: lease, sequence: Sequence(1) },
            "OpenLease" => Command::OpenLease { ttl_ms: 1_000 * draw.ttl_seconds() },
            "OpenNamedLease" => Command::OpenNamedLease { name: draw.lease(), ttl_ms: 1_000 * draw.ttl_seconds() },
            "KeepLeases" => Command::KeepLeases(Leases::one(&lease_bytes)),
            "CloseLease" => Command::CloseLease { lease },
            "RemoveEnded" => Command::RemoveEnded,
            "CountDowntime" => Command::CountDowntime { total_ms: u64::MAX },
            "History" => Command::History(HistoryAction::Compact(revision)),
            "ChangeUsers" => Command::ChangeUsers(UserChange { name: other, action: UserAction::Add(None) }),
            "ChangeAuth" => Command::ChangeAuth(AuthChange::AddRole { role: other }),
            _ => panic!("the native request {name} has no generator"),
        }),
    };
    if matches!(request, Request::Get { .. } | Request::Scan(_)) {
        header.read_mode = draw.pick(&[ReadMode::Linearizable, ReadMode::Local]);
    }
    let mut frame = Vec::new();
    request.encode(&header, &mut frame);
    frame
}

fn fill_transaction(transaction: &mut TransactionBuilder, draw: &mut Draw<'_>, writes: bool) {
    draw.repeat();
    if draw.one_in(4) {
        let [from, to] = draw.range();
        transaction.condition(Condition::exists(&from).up_to(&to));
    }
    draw.list(STEPS_MAX, |draw| {
        let ttls = [Ttl::AsBefore, Ttl::Forever, Ttl::For(1_000 * draw.ttl_seconds()), Ttl::Named(draw.lease())];
        let ttl = draw.pick(&ttls);
        match draw.below(if writes { 8 } else { 2 }) {
            0 => transaction.then(Step::get(&draw.key())),
            1 => {
                let [from, to] = &draw.range();
                let range = RangeRead { from, to, limit: draw.limit(), ..RangeRead::default() };
                transaction.then(Step::new(Action::ReadRange(range)))
            }
            2 => {
                let [from, to] = &draw.range();
                transaction.then(Step::new(Action::RemoveRange { from, to }))
            }
            3 => transaction.then(Step::change(Operation::Remove { key: &draw.key() }).or_not()),
            4 | 5 => transaction.then(Step::new(Action::Keep { key: &draw.key() }).with_ttl(ttl).or_not()),
            _ => {
                let update = Operation::Update { key: &draw.key(), value: &draw.value() };
                transaction.then(Step::change(update).with_ttl(ttl))
            }
        };
    });
}

fn fill_program(program: &mut ProgramBuilder, draw: &mut Draw<'_>, is_dated: bool) {
    draw.repeat();
    draw.list(INSTRUCTIONS_MAX, |draw| {
        let key = draw.key();
        let value = draw.value();
        let ttl = 1_000 * draw.ttl_seconds();
        let op = match draw.below(5) {
            _ if is_dated => Op::Expire(UNIX_TIME + (1 << 42)),
            0 => Op::Get(Property::Value),
            1 => Op::Set(&value, ttl),
            2 => Op::Append(&value, base::limits::VALUE_BYTES_MAX as u64),
            3 => Op::Expire(ttl),
            _ => Op::Rename(super::draw::ALL_KEYS[0]),
        };
        program.push(Instruction { key: &key, op, when: When::Always, reports: true });
    });
}
