//! The formats of feature level 6: history, extended transactions and named leases.
//!
//! `vectors/history.txt` was computed from the documented layouts without this crate's encoder, so `RAFTKV_WRITE_VECTORS` does not rewrite it.

use raftkv_protocol::command::{level_of, Command, Operation};
use raftkv_protocol::history::{HistoryAction, HistoryStatus, EVERYTHING, HISTORY_LEVEL};
use raftkv_protocol::kind::Kind;
use raftkv_protocol::reply::{Effect, Item, Reason, ReplyHeader, Status};
use raftkv_protocol::request::{Request, RequestHeader, Scan};
use raftkv_protocol::transaction::{
    Action, CompareTarget, Comparison, Condition, Expiry, RangeItemsBuilder, RangeRead, Step, StepResult,
    TransactionBuilder, Ttl, NESTING_MAX, STEPS_MAX,
};
use raftkv_protocol::watch::{Part, Start, Watch};
use raftkv_protocol::{ClusterId, DecodeError, Index, RequestId, SessionId};

use crate::common::writer::raw_frame;
use crate::common::{
    encoded_command, OwnedBody, OwnedEvents, OwnedReply, OwnedRequest, OwnedVersioned, Refused, Sample,
};
use crate::vectors::{hex, read};

/// The offset of the command in a WRITE frame.
const COMMAND_AT: usize = 16 + 36;

fn built(conditions: &[Condition<'_>], then: &[Step<'_>], otherwise: &[Step<'_>]) -> TransactionBuilder {
    let mut builder = TransactionBuilder::default();
    assert!(conditions.iter().all(|condition| builder.condition(*condition)));
    assert!(then.iter().all(|step| builder.then(*step)) && otherwise.iter().all(|step| builder.otherwise(*step)));
    builder
}

fn equal<'a>(key: &'a [u8], fact: CompareTarget<'a>) -> Condition<'a> {
    Condition { key, fact, is: Comparison::Equal }
}

fn requests() -> Vec<(&'static str, Sample)> {
    let is_old = Condition { key: b"a", fact: CompareTarget::Revision(Index(43)), is: Comparison::Less }.up_to(b"b");
    let count = Action::ReadRange(RangeRead { from: b"a", count_only: true, ..RangeRead::default() });
    let mut removal = built(&[is_old], &[Step::new(Action::RemoveRange { from: b"a", to: b"b" })], &[Step::new(count)]);
    let update = Step::change(Operation::Update { key: b"k", value: b"v" }).with_ttl(Ttl::Named(7));
    let mut inner = built(&[equal(b"k", CompareTarget::LeaseName(7))], &[update], &[]);
    let mut outer = built(&[], &[Step::new(Action::Nested(inner.transaction()))], &[]);
    let past = RangeRead { from: b"a", to: b"b", revision: Index(42), limit: 10, keys_only: true, count_only: false };
    let mut reading =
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
        ("remove_range", Request::Write(Command::Transaction(removal.transaction()))),
        ("nested", Request::Write(Command::Transaction(outer.transaction()))),
        ("scan_at", Request::ScanAt { scan, revision: Index(42), with_expiry: true }),
        ("versions", Request::Versions { key: b"hello", revision: Index(42) }),
        ("history_status", Request::History),
        ("read_transaction", Request::ReadTransaction(reading.transaction())),
        ("watch_previous", Request::WatchWithPrevious(watch)),
        ("diagnostics", Request::Diagnostics { query: "usage?depth=2" }),
    ];
    let header = RequestHeader { request: RequestId(1), deadline_ms: 5000, ..RequestHeader::default() };
    requests.iter().map(|(name, request)| (*name, Sample::Request(header, OwnedRequest::of(request)))).collect()
}

fn replies() -> Vec<(&'static str, Sample)> {
    let reply = |status, reason, effect, revision, body| {
        let header = ReplyHeader { request: RequestId(1), status, reason, effect, revision: Index(revision) };
        Sample::Reply(OwnedReply { header, leader: None, body, trailer: Vec::new() })
    };
    let found = |body| reply(Status::Ok, Reason::None, Effect::None, 50, body);
    let refused = |status, reason| reply(status, reason, Effect::None, 0, OwnedBody::Empty);
    let value = |value: &[u8]| OwnedVersioned { value: value.to_vec(), revision: 42, create_revision: 41, version: 2 };
    let gone = |revision| OwnedVersioned { value: Vec::new(), revision, create_revision: 0, version: 0 };
    let mut status = HistoryStatus::default();
    (status.is_on, status.compacted, status.revision) = (true, Index(30), Index(43));
    (status.changes, status.bytes, status.bytes_max, status.seconds) = (5, 640, 65_536, 90);
    let (mut range, mut results) = (RangeItemsBuilder::default(), Vec::new());
    range.push(&Item { key: b"a", versioned: value(b"1").borrow() }, Expiry::Named { lease: SessionId(9), name: 7 });
    StepResult::Nested { held: true }.encode(&mut results);
    StepResult::Range { count: 3, items: range.items() }.encode(&mut results);
    StepResult::RemovedRange(3).encode(&mut results);
    let results = OwnedBody::TransactionResult(true, Some(results));
    let events = |part, changes| Sample::Events(OwnedEvents(7, 45, part, changes));
    vec![
        ("versions_page", found(OwnedBody::Versions(30, 41, vec![(2, gone(43)), (1, value(b"raftkv"))]))),
        ("history_extent", found(OwnedBody::History(status))),
        ("range_results", reply(Status::Ok, Reason::None, Effect::Applied, 51, results)),
        ("compacted", refused(Status::ViewExpired, Reason::Compacted)),
        ("future_revision", refused(Status::BadRequest, Reason::FutureRevision)),
        ("no_history", refused(Status::ViewExpired, Reason::HistoryOff)),
        ("events_previous", events(Part::Changes, vec![(Vec::new(), 5, value(b"1")), (b"a".to_vec(), 2, gone(43))])),
        ("events_split", events(Part::More, vec![(b"b".to_vec(), 2, gone(46))])),
    ]
}

fn vector(name: &str) -> Vec<u8> {
    read("history.txt").into_iter().find(|(own, _)| own == name).expect(name).1
}

/// Returns the error for a vector's payload in which one byte is replaced.
fn refused_payload(name: &str, at: usize, byte: u8) -> DecodeError {
    let mut frame = vector(name);
    frame[16 + at] = byte;
    match Sample::receive(&raw_frame(frame[12], None, &frame[16..])) {
        Err(Refused::Decode(error)) => error,
        other => panic!("{name}, offset {at}: {other:?}"),
    }
}

/// Returns the error for the command of a WRITE vector in which one byte is replaced.
fn refused_command(name: &str, at: usize, byte: u8) -> DecodeError {
    let mut command = vector(name).split_off(COMMAND_AT);
    command[at] = byte;
    Command::decode(&command).expect_err(name)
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
        assert_eq!((hex(&sample.encode()), sample.encoded_len()), (hex(bytes), bytes.len()), "{name}");
        assert_eq!(Sample::receive(bytes).as_ref(), Ok(sample), "{name}");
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
    let mut plain =
        built(&[equal(b"k", CompareTarget::Owner(SessionId(1)))], &[keep.with_ttl(Ttl::With(SessionId(1)))], &[get]);
    let transactions = [
        (22, built(&[Condition::exists(b"a").up_to(b"")], &[get], &[])),
        (22, built(&[equal(b"k", CompareTarget::LeaseName(0))], &[get], &[])),
        (22, built(&[], &[keep.with_ttl(Ttl::Named(1))], &[])),
        (22, built(&[], &[], &[Step::new(Action::ReadRange(RangeRead::default()))])),
        (22, built(&[], &[Step::new(Action::RemoveRange { from: b"", to: b"" })], &[])),
        (22, built(&[], &[Step::new(Action::Nested(plain.transaction()))], &[])),
        (11, plain),
    ];
    for (kind, mut builder) in transactions {
        let mut command = encoded_command(Command::Transaction(builder.transaction()));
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
    assert_eq!(refused(update + 1, 5), invalid("TTL kind", 5));
    assert_eq!(refused(update + 20, 0), invalid("TTL", 0));
}

#[test]
fn the_decoder_limits_depth_steps_and_conditions_over_all_levels() {
    let command = |conditions, steps| {
        let mut builder = built(&vec![Condition::exists(b"k"); conditions], &vec![Step::get(b"k"); steps], &[]);
        encoded_command(Command::Transaction(builder.transaction()))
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
