//! Samples of every kind of frame.
//!
//! The crate's types borrow their keys and values, but a strategy must own what it generates. The generators therefore
//! leak these few bytes, and a sample is the crate's own type with the lifetime `'static`.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use raftkv_protocol::UserId;
use raftkv_protocol::command::{Batch, BatchBuilder, Command, Operation};
use raftkv_protocol::error::{ChainError, DecodeError, FrameError};
use raftkv_protocol::format::{ClusterIdentity, Hello, HelloReply, Life, Member, Purpose, Refusal};
use raftkv_protocol::frame::{Frame, split};
use raftkv_protocol::history::{HistoryAction, HistoryStatus, Versions};
use raftkv_protocol::kind::{Group, Kind};
use raftkv_protocol::members::{MemberAction, MemberChange, MemberState, Members, Vote, WaitingNode};
use raftkv_protocol::message::{AppendEntries, AppendReply, Envelope, Message, RejectHint, SnapshotOffer};
use raftkv_protocol::password::Password;
use raftkv_protocol::reply::{
    Answer, Build, Detail, Effect, Fate, Item, KeyExpiry, LeaderHint, MemberStatus, NodeStatus, OpenLease, Page,
    Reason, RefusedOperation, Reply, ReplyBody, ReplyHeader, Role, SessionTerms, Status, TakenSnapshot, Versioned,
};
use raftkv_protocol::request::{LogLevel, ReadMode, Request, RequestHeader, Scan, ViewId};
use raftkv_protocol::snapshot::{Chunk, Fetch, Gone, GoneReason, Transfer};
use raftkv_protocol::transaction::{
    Action, CompareTarget, Comparison, Condition, Expiry, RangeItemsBuilder, RangeRead, Results, Step, StepResult,
    Transaction, TransactionBuilder, TransactionResult, Ttl,
};
use raftkv_protocol::users::{Grant, Rights, User, UserList};
use raftkv_protocol::watch::{Change, Events, Happened, Part, Start, Watch};
use raftkv_protocol::*;

mod changes;
mod clients;
mod peers;
mod plain;
pub mod writer;

pub use changes::results;
use changes::{events, history_action, history_status, start, step_result, transaction, version};
use clients::*;
use peers::{envelope, transfer};
pub use plain::Plain;
use writer::chained;

pub const MAX: usize = 16 * 1024 * 1024;

/// A frame of any kind.
#[derive(Clone, Debug, PartialEq)]
pub enum Sample<'a> {
    Hello(Hello),
    HelloReply(HelloReply),
    Request(RequestHeader, Request<'a>),
    Reply(Reply<'a>),
    Events(Events<'a>),
    Envelope(Envelope),
    Transfer(Transfer<'a>),
    Plain(Plain<'a>),
}

/// Any error in received bytes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Refused {
    NeedMore,
    Frame(FrameError),
    Decode(DecodeError),
    Chain(ChainError),
}

impl<'a> Sample<'a> {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode_to(&mut out);
        out
    }

    pub fn encode_to(&self, out: &mut Vec<u8>) {
        match self {
            Self::Hello(hello) => hello.encode(out),
            Self::HelloReply(reply) => reply.encode(out),
            Self::Request(header, request) => request.encode(header, out),
            Self::Reply(reply) => reply.encode(out),
            Self::Events(events) => events.encode(out),
            Self::Envelope(envelope) => envelope.encode(out),
            Self::Transfer(transfer) => transfer.encode(out),
            Self::Plain(plain) => plain.encode(out),
        }
    }

    pub fn encoded_len(&self) -> usize {
        match self {
            Self::Hello(hello) => hello.encoded_len(),
            Self::HelloReply(reply) => reply.encoded_len(),
            Self::Request(_, request) => request.encoded_len(),
            Self::Reply(reply) => reply.encoded_len(),
            Self::Events(events) => events.encoded_len(),
            Self::Envelope(envelope) => envelope.encoded_len(),
            Self::Transfer(transfer) => transfer.encoded_len(),
            Self::Plain(_) => self.encode().len(),
        }
    }

    /// Decodes a frame with the decoder for its kind.
    pub fn decode(frame: &Frame<'a>) -> Result<Self, DecodeError> {
        if let Some(plain) = Plain::decode(frame) {
            return plain.map(Self::Plain);
        }
        match Group::of(frame.number()) {
            Some(Group::Hello) if frame.number() == Kind::Hello as u8 => Hello::decode(frame).map(Self::Hello),
            Some(Group::Hello) => HelloReply::decode(frame).map(Self::HelloReply),
            Some(Group::Reply) if frame.number() == Kind::Events as u8 => Events::decode(frame).map(Self::Events),
            Some(Group::Reply) => Reply::decode(frame).map(Self::Reply),
            Some(Group::Peer | Group::Control) => Envelope::decode(frame, Bytes::copy_from_slice).map(Self::Envelope),
            Some(Group::Snapshot) => Transfer::decode(frame).map(Self::Transfer),
            Some(Group::Request) | None => {
                let incoming = Request::decode(frame)?;
                Ok(Self::Request(incoming.header, incoming.request))
            }
        }
    }

    /// Splits, decodes and verifies one frame as a receiver would, including the chain hashes.
    pub fn receive(bytes: &'a [u8]) -> Result<Self, Refused> {
        let (frame, _) = split(bytes, MAX).map_err(Refused::Frame)?.ok_or(Refused::NeedMore)?;
        let sample = Self::decode(&frame).map_err(Refused::Decode)?;
        if let Self::Envelope(Envelope { message: Message::AppendEntries(append), .. }) = &sample {
            append.verify_chain().map_err(Refused::Chain)?;
        }
        Ok(sample)
    }
}

impl Sample<'static> {
    /// Generates samples of one kind. The match is exhaustive, so a new kind does not compile until it has samples.
    pub fn any(kind: Kind) -> BoxedStrategy<Self> {
        match kind {
            Kind::Hello => hello().prop_map(Self::Hello).boxed(),
            Kind::HelloReply => hello().prop_map(|hello| Self::HelloReply(HelloReply::Accepted(hello))).boxed(),
            Kind::Refusal => refusal().prop_map(|refusal| Self::HelloReply(HelloReply::Refused(refusal))).boxed(),
            Kind::Write
            | Kind::Get
            | Kind::GetEnd
            | Kind::Leases
            | Kind::Login
            | Kind::Users
            | Kind::Watch
            | Kind::Unwatch
            | Kind::Scan
            | Kind::CloseView
            | Kind::Status
            | Kind::SnapshotTake
            | Kind::LogLevel
            | Kind::Lead
            | Kind::Members
            | Kind::MemberChange => {
                (request_header(), request(kind)).prop_map(|(header, request)| Self::Request(header, request)).boxed()
            }
            Kind::Reply => reply().prop_map(Self::Reply).boxed(),
            Kind::Events => events().prop_map(Self::Events).boxed(),
            Kind::PreVote
            | Kind::PreVoteReply
            | Kind::RequestVote
            | Kind::RequestVoteReply
            | Kind::AppendEntries
            | Kind::AppendReply
            | Kind::ReadIndex
            | Kind::ReadIndexReply
            | Kind::InstallSnapshot
            | Kind::TimeoutNow
            | Kind::Watched
            | Kind::Forward
            | Kind::ForwardNative
            | Kind::ForwardReply
            | Kind::Format => envelope(kind).prop_map(Self::Envelope).boxed(),
            Kind::SnapshotFetch | Kind::SnapshotChunk | Kind::SnapshotGone => {
                transfer(kind).prop_map(Self::Transfer).boxed()
            }
            Kind::StartReport
            | Kind::MemberMessage
            | Kind::MemoryReport
            | Kind::DiskReport
            | Kind::PairReport
            | Kind::ClockReport
            | Kind::LogFetch
            | Kind::LogPage => any::<[u64; 4]>().prop_map(move |numbers| Self::Plain(Plain::of(kind, numbers))).boxed(),
        }
    }
}

pub fn encoded_command(command: Command<'_>) -> Vec<u8> {
    let mut encoded = Vec::new();
    command.encode(&mut encoded);
    encoded
}

/// Returns the first `count` samples of a kind, which are the same in each run.
pub fn samples(kind: Kind, count: usize) -> impl Iterator<Item = Sample<'static>> {
    let strategy = Sample::any(kind);
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    (0..count).map(move |_| strategy.new_tree(&mut runner).unwrap().current())
}

/// Encodes a sample, and checks the announced length and that a receiver gets the same sample.
#[track_caller]
pub fn round_trip(sample: &Sample<'_>) -> Vec<u8> {
    let bytes = sample.encode();
    assert_eq!(bytes.len(), sample.encoded_len(), "the length is known before encoding");
    assert_eq!(Sample::receive(&bytes).as_ref(), Ok(sample));
    bytes
}

pub fn leak<T>(value: T) -> &'static mut T {
    Box::leak(Box::new(value))
}

/// Builds a transaction that is within the limits.
pub fn built(conditions: &[Condition<'_>], then: &[Step<'_>], otherwise: &[Step<'_>]) -> Transaction<'static> {
    let builder = leak(TransactionBuilder::default());
    assert!(conditions.iter().all(|condition| builder.condition(*condition)));
    assert!(then.iter().all(|step| builder.then(*step)));
    assert!(otherwise.iter().all(|step| builder.otherwise(*step)));
    builder.transaction()
}

/// Builds a batch, and checks that it yields its operations again.
pub fn batch(operations: &[Operation<'_>]) -> Batch<'static> {
    let builder = leak(BatchBuilder::default());
    assert!(operations.iter().all(|operation| builder.push(*operation)));
    let batch = builder.batch().expect("it is not empty");
    assert_eq!(batch.operations().collect::<Vec<_>>(), operations);
    assert_eq!(batch.count() as usize, operations.len());
    batch
}

/// Returns a reply to request 1, without a leader hint or a trailer.
pub fn reply_of(status: Status, reason: Reason, effect: Effect, revision: u64, body: ReplyBody<'_>) -> Reply<'_> {
    let header = ReplyHeader { request: RequestId(1), status, reason, effect, revision: Index(revision) };
    Reply { header, leader: None, body, trailer: &[] }
}

/// Returns the reply to a successful read.
pub fn found(revision: u64, body: ReplyBody<'_>) -> Sample<'_> {
    Sample::Reply(reply_of(Status::Ok, Reason::None, Effect::None, revision, body))
}

/// Returns the reply to a write that was applied.
pub fn applied(status: Status, revision: u64, body: ReplyBody<'_>) -> Sample<'_> {
    Sample::Reply(reply_of(status, Reason::None, Effect::Applied, revision, body))
}

/// Returns the reply to a request that failed and had no effect.
pub fn failed(status: Status, reason: Reason, revision: u64, body: ReplyBody<'_>) -> Sample<'_> {
    Sample::Reply(reply_of(status, reason, Effect::None, revision, body))
}

/// Returns the second version of a key that was created at revision 41.
pub fn second_version(value: &[u8], revision: u64) -> Versioned<'_> {
    Versioned { value, revision: Index(revision), create_revision: Index(41), version: 2 }
}

/// Returns events of the watch that request 7 began.
pub fn events_of<'a>(revision: u64, part: Part, changes: Vec<Change<'a>>) -> Sample<'a> {
    Sample::Events(Events { request: RequestId(7), revision: Index(revision), part, changes })
}
