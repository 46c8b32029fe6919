//! The formats of feature level 6: history, extended transactions and named leases.
//!
//! `vectors/history.txt` was computed from the documented layouts without this crate's encoder, so `RAFTKV_WRITE_VECTORS` does not rewrite it.

use raftkv_protocol::command::{Command, Operation, level_of};
use raftkv_protocol::history::{EVERYTHING, HISTORY_LEVEL, HistoryAction, HistoryStatus, Versions};
use raftkv_protocol::kind::Kind;
use raftkv_protocol::reply::{Item, Reason, ReplyBody, Status};
use raftkv_protocol::request::{Request, RequestHeader, Scan};
use raftkv_protocol::transaction::{
    Action, CompareTarget, Comparison, Condition, Expiry, NESTING_MAX, RangeItemsBuilder, RangeRead, STEPS_MAX, Step,
    StepResult, TransactionResult, Ttl,
};
use raftkv_protocol::watch::{Change, Happened, Part, Start, Watch};
use raftkv_protocol::{ClusterId, DecodeError, Index, RequestId, SessionId};

use crate::common::{
    Refused, Sample, applied, built, encoded_command, events_of, failed, found, leak, results, round_trip,
    second_version,
};
use crate::refusals;
use crate::vectors::{hex, read};

/// The offset of the command in a WRITE frame.
const COMMAND_AT: usize = 16 + 36;

fn equal<'a>(key: &'a [u8], fact: CompareTarget<'a>) -> Condition<'a> {
    Condition { key, fact, is: Comparison::Equal }
}

fn requests() -> Vec<(&'static str, Sample<'static>)> {
    let is_old = Condition { key: b"a", fact: CompareTarget::Revision(Index(43)), is: Comparison::Less }.up_to(b"b");
    let count = Action::ReadRange(RangeRead { from: b"a", count_only: true, ..RangeRead::default() });
    let removal = built(&[is_old], &[Step::new(Action::RemoveRange { from: b"a", to: b"b" })], &[Step::new(count)]);
    let update = Step::change(Operation::Update { key: b"k", value: b"v" }).with_ttl(Ttl::Named(7));
    let inner = built(&[equal(b"k", CompareTarget::LeaseName(7))], &[update], &[]);
    let outer = built(&[], &[Step::new(Action::Nested(inner))], &[]);
    let past = RangeRead { from: b"a", to: b"b", revision: Index(42), limit: 10, keys_only: true, count_only: false };
    let reading =
        built(&[equal(b"a", CompareTarget::Value(b"v")).up_to(b"b")], &[Step::new(Action::ReadRange(past))], &[]);
    let scan = Scan { view: None, from: b"a", to: b"b", limit: 100, keys_only: true, count_only: false };
    let watch = Watch { from: b"a", to: b"b", start: Start::After(Index(42)), cluster: ClusterId(0), keys_only: false };
    let history = |action| Request::Write(Command::History(action));
    let requests = [
        ("history_on", history(HistoryAction::On)),
        ("history_off", history(HistoryAction::Off)),
        ("history_compact", history(HistoryAction::Compact(Index(42)))),
        ("history_compact_all", history(HistoryAction::Compact(EVERYTHING))),
        ("history_trim", history(HistoryAction::Trim(Index(42)))),
        ("open_named_lease", Request::Write(Command::OpenNamedLease { name: 7, ttl_ms: 10_000 })),
        ("remove_range", Request::Write(Command::Transaction(removal))),
        ("nested", Request::Write(Command::Transaction(outer))),
        ("scan_at", Request::ScanAt { scan, revision: Index(42), with_expiry: true }),
        ("versions", Request::Versions { key: b"hello", revision: Index(42) }),
        ("history_status", Request::History),
        ("read_transaction", Request::ReadTransaction(reading)),
        ("watch_previous", Request::WatchWithPrevious(watch)),
        ("diagnostics", Request::Diagnostics { query: "usage?depth=2" }),
    ];
    let header = RequestHeader { request: RequestId(1), deadline_ms: 5000, ..RequestHeader::default() };
    requests.map(|(name, request)| (name, Sample::Request(header, request))).to_vec()
}

fn replies() -> Vec<(&'static str, Sample<'static>)> {
    let refused = |status, reason| failed(status, reason, 0, ReplyBody::Empty);
    let value = |value| second_version(value, 42);
    let changes = vec![Happened::Removed(Index(43)), Happened::Written(value(b"raftkv"))];
    let versions = Versions { compacted: Index(30), resume: Index(41), changes };
    let mut status = HistoryStatus::default();
    (status.is_on, status.compacted, status.revision) = (true, Index(30), Index(43));
    (status.changes, status.bytes, status.bytes_max, status.seconds) = (5, 640, 65_536, 90);
    let range = leak(RangeItemsBuilder::default());
    range.push(&Item { key: b"a", versioned: value(b"1") }, Expiry::Named { lease: SessionId(9), name: 7 });
    let range = StepResult::Range { count: 3, items: range.items() };
    let results = Some(results(&[StepResult::Nested { held: true }, range, StepResult::RemovedRange(3)]));
    let previous = Change { key: b"", what: Happened::Previous(value(b"1")) };
    let removal = |key, revision| Change { key, what: Happened::Removed(Index(revision)) };
    vec![
        ("versions_page", found(50, ReplyBody::Versions(versions))),
        ("history_extent", found(50, ReplyBody::History(status))),
        ("range_results", applied(Status::Ok, 51, ReplyBody::Decided(TransactionResult { held: true, results }))),
        ("compacted", refused(Status::ViewExpired, Reason::Compacted)),
        ("future_revision", refused(Status::BadRequest, Reason::FutureRevision)),
        ("no_history", refused(Status::ViewExpired, Reason::HistoryOff)),
        ("events_previous", events_of(45, Part::Changes, vec![previous, removal(b"a", 43)])),
        ("events_split", events_of(45, Part::More, vec![removal(b"b", 46)])),
    ]
}

fn vector(name: &str) -> Vec<u8> {
    read("history.txt").into_iter().find(|(own, _)| own == name).expect(name).1
}

/// Returns the error for a vector's payload in which one byte is replaced.
fn refused_payload(name: &str, at: usize, byte: u8) -> DecodeError {
    match refusals::damaged(&vector(name), |payload| payload[at] = byte) {
        Err(Refused::Decode(error)) => error,
        other => panic!("{name}, offset {at}: {other:?}"),
    }
}

/// Returns the error for the command of a WRITE vector in which one byte is replaced.
fn refused_command(name: &str, at: usize, byte: u8) -> DecodeError {
    refusals::refused_command(&vector(name)[COMMAND_AT..], at, byte)
}

fn invalid(field: &'static str, value: u64) -> DecodeError {
    DecodeError::Value { field, value }
}

/// Wraps an encoded transaction command in another one, `copies` times and without the builder's checks.
fn nest(command: &[u8], copies: u8) -> Vec<u8> {
    let nested = &command[12..];
    let length = u32::try_from(nested.len()).unwrap().to_le_bytes();
    let step = [&[68, 0, 0, 0, 0, 0, 0, 0], &length[..], &[0; 16], nested].concat();
    let heads = [22, 0, 0, 0, copies, 0, 0, 0, 0, 0, 0, 0, 0, 0, copies, 0, 0, 0, 0, 0];
    [&heads[..], &step.repeat(copies.into())].concat()
}

#[test]
fn frames_match_the_vectors() {
    let (committed, samples) = (read("history.txt"), [requests(), replies()].concat());
    assert!(committed.iter().map(|(name, _)| name.as_str()).eq(samples.iter().map(|(name, _)| *name)));
    for ((name, bytes), (_, sample)) in committed.iter().zip(&samples) {
        assert_eq!(hex(&round_trip(sample)), hex(bytes), "{name}");
    }
}

#[test]
fn the_new_commands_need_the_level_of_history_and_have_an_exact_length() {
    for (name, frame) in read("history.txt").iter().filter(|(_, frame)| frame[12] == Kind::Write as u8) {
        let command = &frame[COMMAND_AT..];
        assert_eq!(
            (level_of(command), Command::decode(command).unwrap().level()),
            (HISTORY_LEVEL, HISTORY_LEVEL),
            "{name}"
        );
        assert!((0..command.len()).all(|end| Command::decode(&command[..end]).is_err()), "{name}");
        assert_eq!(Command::decode(&[command, &[0]].concat()), Err(DecodeError::Trailing(1)), "{name}");
    }
}

#[test]
fn a_transaction_has_kind_22_exactly_if_it_is_extended() {
    let (get, keep) = (Step::get(b"k"), Step::new(Action::Keep { key: b"k" }));
    let plain =
        built(&[equal(b"k", CompareTarget::Owner(SessionId(1)))], &[keep.with_ttl(Ttl::With(SessionId(1)))], &[get]);
    let transactions = [
        (22, built(&[Condition::exists(b"a").up_to(b"")], &[get], &[])),
        (22, built(&[equal(b"k", CompareTarget::LeaseName(0))], &[get], &[])),
        (22, built(&[], &[keep.with_ttl(Ttl::Named(1))], &[])),
        (22, built(&[], &[], &[Step::new(Action::ReadRange(RangeRead::default()))])),
        (22, built(&[], &[Step::new(Action::RemoveRange { from: b"", to: b"" })], &[])),
        (22, built(&[], &[Step::new(Action::Nested(plain))], &[])),
        (11, plain),
    ];
    for (kind, transaction) in transactions {
        let mut command = encoded_command(Command::Transaction(transaction));
        assert_eq!((command[0], level_of(&command)), (kind, if kind == 22 { HISTORY_LEVEL } else { 3 }));
        command[0] = if kind == 22 { 11 } else { 22 };
        assert_eq!(Command::decode(&command), Err(invalid("kind of transaction", command[0].into())));
    }
}

#[test]
fn invalid_commands_are_refused() {
    assert_eq!(refused_command("history_on", 12, 0), invalid("history action", 0));
    assert_eq!(refused_command("history_on", 12, 5), invalid("history action", 5));
    assert_eq!(refused_command("history_on", 16, 1), DecodeError::Reserved("compaction revision"));
    assert_eq!(refused_command("history_off", 16, 1), DecodeError::Reserved("compaction revision"));
    assert_eq!(refused_command("open_named_lease", 12, 0), invalid("lease name", 0));
    assert_eq!(refused_command("open_named_lease", 0, 99), DecodeError::UnknownCommand(99));
}

#[test]
fn invalid_conditions_and_steps_are_refused() {
    let (condition, removal, count) = (20, 46, 76);
    let refused = |at, byte| refused_command("remove_range", at, byte);
    assert_eq!(refused(4, 3), invalid("number of steps", 3));
    assert_eq!(refused(condition, 7), invalid("compare target", 7));
    assert_eq!(refused(condition + 2, 2), DecodeError::Reserved("condition reserved"));
    assert_eq!(refused(removal + 1, 1), DecodeError::Reserved("TTL kind"));
    assert_eq!(refused(removal + 3, 1), DecodeError::Reserved("step reserved"));
    assert_eq!(refused(removal + 12, 1), DecodeError::Reserved("value of a step without one"));
    assert_eq!(refused(count + 1, 1), DecodeError::Reserved("TTL kind"));
    assert_eq!(refused(count + 3, 4), DecodeError::Reserved("step reserved"));
    assert_eq!(refused(count + 24, 1), invalid("limit", 1 << 32));

    let (nested, update) = (20, 77);
    let refused = |at, byte| refused_command("nested", at, byte);
    assert_eq!(refused(nested + 1, 1), DecodeError::Reserved("TTL kind"));
    assert_eq!(refused(nested + 12, 1), DecodeError::Reserved("value of a step without one"));
    assert_eq!(refused(update + 1, 5), invalid("kind of transaction", 22), "its header lacks the flag");
    assert_eq!(refused(update + 1, 6), invalid("TTL kind", 6));
    assert_eq!(refused(update + 20, 0), invalid("TTL", 0));
}

#[test]
fn the_decoder_limits_depth_steps_and_conditions_over_all_levels() {
    let command = |conditions, steps| {
        let transaction = built(&vec![Condition::exists(b"k"); conditions], &vec![Step::get(b"k"); steps], &[]);
        encoded_command(Command::Transaction(transaction))
    };
    let error = |command: Vec<u8>| Command::decode(&command).err();
    let deep = |depth| (0..depth).fold(command(0, 1), |inner, _| nest(&inner, 1));
    assert_eq!(error(deep(NESTING_MAX)), None);
    for depth in [NESTING_MAX + 1, 1000] {
        assert_eq!(error(deep(depth)), Some(invalid("depth of nested transactions", NESTING_MAX as u64 + 1)));
    }
    // A nested transaction counts as a step itself.
    let half = STEPS_MAX / 2;
    assert_eq!(error(nest(&command(half, half - 1), 2)), None);
    assert_eq!(error(nest(&command(half, half), 2)), Some(invalid("number of steps", 2)));
    assert_eq!(error(nest(&command(half + 1, 1), 2)), Some(invalid("number of steps", 2)));
}

#[test]
fn unknown_forms_and_flags_of_reads_are_refused_as_unsupported() {
    let (flags, form) = (32, 33);
    let reserved = DecodeError::Reserved("scan reserved");
    assert_eq!(reserved.reason(), Reason::Unsupported);
    assert_eq!(refused_payload("history_status", form, 99), reserved);
    assert_eq!(refused_payload("history_status", form + 1, 1), reserved);
    assert_eq!(refused_payload("scan_at", flags, 1), reserved, "a scan at a revision has no view");
    for name in ["versions", "history_status", "read_transaction"] {
        for flag in [1, 2, 4, 8] {
            assert_eq!(refused_payload(name, flags, flag), reserved, "{name}");
        }
    }
    assert_eq!(refused_payload("watch_previous", 33, 4), DecodeError::Reserved("watch flags"));
}

#[test]
fn invalid_replies_and_events_are_refused() {
    let (nested, range, item) = (32, 36, 52);
    let refused = |at, byte| refused_payload("range_results", at, byte);
    assert_eq!(refused(nested, 14), DecodeError::Reserved("result flag"));
    assert_eq!(refused(nested + 1, 2), DecodeError::Reserved("result flag"));
    assert_eq!(refused(range, 14), invalid("result", 14));
    assert_eq!(refused(range + 1, 1), DecodeError::Reserved("result flag"));
    assert_eq!(refused(item, 1), DecodeError::Reserved("lease name"), "only a key with a lease has a lease name");
    assert_eq!(refused(item, 3), invalid("expiry", 3));
    assert_eq!(refused(item + 1, 1), DecodeError::Reserved("item reserved"));
    assert_eq!(refused_payload("versions_page", 48, 1), DecodeError::Reserved("key of a version"));
    assert_eq!(refused_payload("events_previous", 24, 6), invalid("change kind", 6));
}
