//! Samples of every kind of frame.
#![allow(dead_code, reason = "each test binary uses a part of it")]

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use raftkv_protocol::command::{BatchBuilder, Command, Operation};
use raftkv_protocol::error::{ChainError, DecodeError, FrameError};
use raftkv_protocol::format::{ClusterIdentity, Hello, HelloReply, Life, Member, Purpose, Refusal};
use raftkv_protocol::frame::{split, Frame};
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
use raftkv_protocol::UserId;
use raftkv_protocol::*;

mod changes;
mod clients;
mod peers;
pub mod writer;

pub use changes::OwnedEvents;
use changes::{
    encoded_results, events, history_action, history_status, owned_happened, start, transaction, version, OwnedHappened,
};
use clients::*;
use peers::{envelope, transfer};
use writer::chained;

pub const MAX: usize = 16 * 1024 * 1024;

/// An owned sample of any frame kind.
#[derive(Clone, Debug, PartialEq)]
pub enum Sample {
    Hello(Hello),
    HelloReply(HelloReply),
    Request(RequestHeader, OwnedRequest),
    Reply(OwnedReply),
    Events(OwnedEvents),
    Envelope(Envelope),
    Transfer(OwnedTransfer),
}

#[derive(Clone, Debug, PartialEq)]
pub enum OwnedTransfer {
    Fetch(Fetch),
    Chunk { index: u64, offset: u64, total: u64, hash: u64, bytes: Vec<u8> },
    Gone(GoneReason, String),
}

#[derive(Clone, Debug, PartialEq)]
pub enum OwnedRequest {
    Put(Vec<u8>, Vec<u8>),
    Update(Vec<u8>, Vec<u8>),
    Remove(Vec<u8>),
    CompareAndSet(Vec<u8>, u64, Vec<u8>),
    Increment(Vec<u8>, i64),
    Batch(BatchBuilder),
    OpenSession,
    CloseSession,
    KeepAlive,
    QueryOutcome(u64, u64),
    Get(Vec<u8>),
    GetEnd(Vec<u8>),
    /// Any other command, in encoded form.
    Command(Vec<u8>),
    /// The fields are the start and end of the range, the starting point, the cluster id and the keys-only flag.
    Watch(Vec<u8>, Vec<u8>, Start, u64, bool),
    /// The fields are those of `Watch`.
    WatchWithPrevious(Vec<u8>, Vec<u8>, Start, u64, bool),
    Unwatch(u64),
    Leases(u64),
    Login(String, Vec<u8>),
    Users,
    Scan {
        view: Option<ViewId>,
        from: Vec<u8>,
        to: Vec<u8>,
        limit: u32,
        keys_only: bool,
        count_only: bool,
    },
    /// A `Scan` that also asks for expiries.
    ScanWithExpiry(Box<OwnedRequest>),
    /// A `Scan` without a view, the revision to read, and whether to report expiries.
    ScanAt(Box<OwnedRequest>, u64, bool),
    Versions(Vec<u8>, u64),
    History,
    Diagnostics(String),
    Roles,
    /// The transaction is encoded as a command.
    ReadTransaction(Vec<u8>),
    CloseView(ViewId),
    Status,
    TakeSnapshot,
    ShowLogLevel,
    ChangeLogLevel(String),
    ResetLogLevel,
    Lead(Option<u32>),
    Members,
    /// The fields are the action, the dry-run flag, whether the node is to vote, the node id, the disk id and both addresses.
    ChangeMembers(u8, bool, bool, u32, u64, [String; 2]),
}

#[derive(Clone, Debug, PartialEq)]
pub struct OwnedReply {
    pub header: ReplyHeader,
    pub leader: Option<(NodeId, String)>,
    pub body: OwnedBody,
    pub trailer: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum OwnedBody {
    Empty,
    Message(String),
    Value(OwnedVersioned),
    Page {
        view: Option<ViewId>,
        count: u64,
        items: Vec<(Vec<u8>, OwnedVersioned)>,
        resume: Vec<u8>,
    },
    Status(Box<NodeStatus>),
    Number(i64),
    Session(SessionTerms),
    Refused(RefusedOperation),
    Fate(Fate),
    Snapshot(TakenSnapshot),
    Members(Box<Members>),
    /// Whether the conditions were met, and the encoded results.
    TransactionResult(bool, Option<Vec<u8>>),
    KeyExpiry(KeyExpiry),
    Leases(Vec<OpenLease>),
    Users(UserList),
    /// The compaction revision, the start of the next page, and the versions.
    Versions(u64, u64, Vec<OwnedHappened>),
    History(HistoryStatus),
    Roles(Vec<raftkv_protocol::roles::Role>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct OwnedVersioned {
    pub value: Vec<u8>,
    pub revision: u64,
    pub create_revision: u64,
    pub version: u64,
}

/// Any error in received bytes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Refused {
    NeedMore,
    Frame(FrameError),
    Decode(DecodeError),
    Chain(ChainError),
}

impl Sample {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode_to(&mut out);
        out
    }

    pub fn encode_to(&self, out: &mut Vec<u8>) {
        match self {
            Self::Hello(hello) => hello.encode(out),
            Self::HelloReply(reply) => reply.encode(out),
            Self::Request(header, request) => request.borrow().encode(header, out),
            Self::Reply(reply) => reply.borrow().encode(out),
            Self::Events(events) => events.with(|events| events.encode(out)),
            Self::Envelope(envelope) => envelope.encode(out),
            Self::Transfer(transfer) => transfer.borrow().encode(out),
        }
    }

    pub fn encoded_len(&self) -> usize {
        match self {
            Self::Hello(hello) => hello.encoded_len(),
            Self::HelloReply(reply) => reply.encoded_len(),
            Self::Request(_, request) => request.borrow().encoded_len(),
            Self::Reply(reply) => reply.borrow().encoded_len(),
            Self::Events(events) => events.with(|events| events.encoded_len()),
            Self::Envelope(envelope) => envelope.encoded_len(),
            Self::Transfer(transfer) => transfer.borrow().encoded_len(),
        }
    }

    /// Decodes a frame with the decoder for its kind.
    pub fn decode(frame: &Frame<'_>) -> Result<Self, DecodeError> {
        match Group::of(frame.number()) {
            Some(Group::Hello) if frame.number() == Kind::Hello as u8 => Hello::decode(frame).map(Self::Hello),
            Some(Group::Hello) => HelloReply::decode(frame).map(Self::HelloReply),
            Some(Group::Reply) if frame.number() == Kind::Events as u8 => {
                Events::decode(frame).map(|events| Self::Events(OwnedEvents::of(&events)))
            }
            Some(Group::Reply) => Reply::decode(frame).map(|reply| Self::Reply(OwnedReply::of(&reply))),
            Some(Group::Peer) => Envelope::decode(frame, Bytes::copy_from_slice).map(Self::Envelope),
            Some(Group::Snapshot) => {
                Transfer::decode(frame).map(|transfer| Self::Transfer(OwnedTransfer::of(&transfer)))
            }
            Some(Group::Request) | None => {
                let incoming = Request::decode(frame)?;
                Ok(Self::Request(incoming.header, OwnedRequest::of(&incoming.request)))
            }
        }
    }

    /// Splits, decodes and verifies one frame as a receiver would, including the chain hashes.
    pub fn receive(bytes: &[u8]) -> Result<Self, Refused> {
        let (frame, _) = split(bytes, MAX).map_err(Refused::Frame)?.ok_or(Refused::NeedMore)?;
        let sample = Self::decode(&frame).map_err(Refused::Decode)?;
        if let Self::Envelope(Envelope { message: Message::AppendEntries(append), .. }) = &sample {
            append.verify_chain().map_err(Refused::Chain)?;
        }
        Ok(sample)
    }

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
            | Kind::ForwardReply
            | Kind::Format => envelope(kind).prop_map(Self::Envelope).boxed(),
            Kind::SnapshotFetch | Kind::SnapshotChunk | Kind::SnapshotGone => {
                transfer(kind).prop_map(Self::Transfer).boxed()
            }
        }
    }
}

impl OwnedTransfer {
    pub fn borrow(&self) -> Transfer<'_> {
        match self {
            Self::Fetch(fetch) => Transfer::Fetch(*fetch),
            Self::Chunk { index, offset, total, hash, bytes } => {
                Transfer::Chunk(Chunk { index: Index(*index), offset: *offset, total: *total, hash: *hash, bytes })
            }
            Self::Gone(reason, text) => Transfer::Gone(Gone { reason: *reason, text }),
        }
    }

    pub fn of(transfer: &Transfer<'_>) -> Self {
        match *transfer {
            Transfer::Fetch(fetch) => Self::Fetch(fetch),
            Transfer::Chunk(Chunk { index, offset, total, hash, bytes }) => {
                Self::Chunk { index: index.0, offset, total, hash, bytes: bytes.to_vec() }
            }
            Transfer::Gone(Gone { reason, text }) => Self::Gone(reason, text.to_owned()),
        }
    }
}

pub fn encoded_command(command: Command<'_>) -> Vec<u8> {
    let mut encoded = Vec::new();
    command.encode(&mut encoded);
    encoded
}

fn decoded_transaction(encoded: &[u8]) -> Transaction<'_> {
    let Ok(Command::Transaction(transaction)) = Command::decode(encoded) else {
        panic!("{encoded:?} is not a transaction")
    };
    transaction
}

impl OwnedRequest {
    fn scan(&self) -> Scan<'_> {
        let Request::Scan(scan) = self.borrow() else { panic!("{self:?} is not a scan") };
        scan
    }

    pub fn borrow(&self) -> Request<'_> {
        match self {
            Self::Put(key, value) => Request::Write(Command::Put { key, value }),
            Self::Update(key, value) => Request::Write(Command::Update { key, value }),
            Self::Remove(key) => Request::Write(Command::Remove { key }),
            Self::CompareAndSet(key, expected, value) => {
                Request::Write(Command::CompareAndSet { key, expected: Index(*expected), value })
            }
            Self::Increment(key, by) => Request::Write(Command::Increment { key, by: *by }),
            Self::Batch(operations) => Request::Write(Command::Batch(operations.batch().expect("it is not empty"))),
            Self::OpenSession => Request::Write(Command::OpenSession),
            Self::CloseSession => Request::Write(Command::CloseSession),
            Self::KeepAlive => Request::Write(Command::KeepAlive),
            Self::QueryOutcome(session, sequence) => {
                Request::Write(Command::QueryOutcome { session: SessionId(*session), sequence: Sequence(*sequence) })
            }
            Self::Get(key) => Request::Get { key },
            Self::GetEnd(key) => Request::GetEnd { key },
            Self::Login(user, password) => Request::Login { user, password: Password(password) },
            Self::Users => Request::Users,
            Self::Leases(after) => Request::Leases { after: SessionId(*after) },
            Self::Command(encoded) => Request::Write(Command::decode(encoded).expect("it is a command")),
            Self::Watch(from, to, start, cluster, keys_only) => {
                Request::Watch(Watch { from, to, start: *start, cluster: ClusterId(*cluster), keys_only: *keys_only })
            }
            Self::WatchWithPrevious(from, to, start, cluster, keys_only) => Request::WatchWithPrevious(Watch {
                from,
                to,
                start: *start,
                cluster: ClusterId(*cluster),
                keys_only: *keys_only,
            }),
            Self::Unwatch(request) => Request::Unwatch(RequestId(*request)),
            Self::Scan { view, from, to, limit, keys_only, count_only } => Request::Scan(Scan {
                view: *view,
                from,
                to,
                limit: *limit,
                keys_only: *keys_only,
                count_only: *count_only,
            }),
            Self::ScanWithExpiry(scan) => Request::ScanWithExpiry(scan.scan()),
            Self::ScanAt(scan, revision, with_expiry) => {
                Request::ScanAt { scan: scan.scan(), revision: Index(*revision), with_expiry: *with_expiry }
            }
            Self::Versions(key, revision) => Request::Versions { key, revision: Index(*revision) },
            Self::History => Request::History,
            Self::Roles => Request::Roles,
            Self::Diagnostics(query) => Request::Diagnostics { query },
            Self::ReadTransaction(encoded) => Request::ReadTransaction(decoded_transaction(encoded)),
            Self::CloseView(view) => Request::CloseView(*view),
            Self::Status => Request::Status,
            Self::TakeSnapshot => Request::TakeSnapshot,
            Self::ShowLogLevel => Request::LogLevel(LogLevel::Show),
            Self::ChangeLogLevel(filter) => Request::LogLevel(LogLevel::Change(filter)),
            Self::ResetLogLevel => Request::LogLevel(LogLevel::Reset),
            Self::Lead(member) => Request::Lead(member.map(NodeId)),
            Self::Members => Request::Members,
            Self::ChangeMembers(action, is_rehearsal, is_to_vote, node, disk, [client_address, peer_address]) => {
                let action = match action {
                    0 => MemberAction::Admit { is_to_vote: *is_to_vote, client_address, peer_address },
                    1 => MemberAction::Remove,
                    2 => MemberAction::Promote,
                    _ => MemberAction::Move { client_address, peer_address },
                };
                let (node, incarnation) = (NodeId(*node), Incarnation(*disk));
                Request::ChangeMembers(MemberChange { action, is_rehearsal: *is_rehearsal, node, incarnation })
            }
        }
    }

    pub fn of(request: &Request<'_>) -> Self {
        match *request {
            Request::Write(Command::Put { key, value }) => Self::Put(key.to_vec(), value.to_vec()),
            Request::Write(Command::Update { key, value }) => Self::Update(key.to_vec(), value.to_vec()),
            Request::Write(Command::Remove { key }) => Self::Remove(key.to_vec()),
            Request::Write(Command::CompareAndSet { key, expected, value }) => {
                Self::CompareAndSet(key.to_vec(), expected.0, value.to_vec())
            }
            Request::Write(Command::Increment { key, by }) => Self::Increment(key.to_vec(), by),
            Request::Write(Command::Batch(batch)) => {
                let mut operations = BatchBuilder::default();
                assert_eq!(batch.operations().filter(|it| operations.push(*it)).count(), batch.count() as usize);
                Self::Batch(operations)
            }
            Request::Write(Command::OpenSession) => Self::OpenSession,
            Request::Write(Command::CloseSession) => Self::CloseSession,
            Request::Write(Command::KeepAlive) => Self::KeepAlive,
            Request::Write(Command::QueryOutcome { session, sequence }) => Self::QueryOutcome(session.0, sequence.0),
            Request::Write(command) => Self::Command(encoded_command(command)),
            Request::GetEnd { key } => Self::GetEnd(key.to_vec()),
            Request::Login { user, password: Password(password) } => Self::Login(user.to_owned(), password.to_vec()),
            Request::Users => Self::Users,
            Request::Leases { after } => Self::Leases(after.0),
            Request::Watch(Watch { from, to, start, cluster, keys_only }) => {
                Self::Watch(from.to_vec(), to.to_vec(), start, cluster.0, keys_only)
            }
            Request::WatchWithPrevious(Watch { from, to, start, cluster, keys_only }) => {
                Self::WatchWithPrevious(from.to_vec(), to.to_vec(), start, cluster.0, keys_only)
            }
            Request::Unwatch(request) => Self::Unwatch(request.0),
            Request::Get { key } => Self::Get(key.to_vec()),
            Request::Scan(scan) => Self::Scan {
                view: scan.view,
                from: scan.from.to_vec(),
                to: scan.to.to_vec(),
                limit: scan.limit,
                keys_only: scan.keys_only,
                count_only: scan.count_only,
            },
            Request::ScanWithExpiry(scan) => Self::ScanWithExpiry(Self::of(&Request::Scan(scan)).into()),
            Request::ScanAt { scan, revision, with_expiry } => {
                Self::ScanAt(Self::of(&Request::Scan(scan)).into(), revision.0, with_expiry)
            }
            Request::Versions { key, revision } => Self::Versions(key.to_vec(), revision.0),
            Request::History => Self::History,
            Request::Roles => Self::Roles,
            Request::Diagnostics { query } => Self::Diagnostics(query.to_owned()),
            Request::ReadTransaction(transaction) => {
                Self::ReadTransaction(encoded_command(Command::Transaction(transaction)))
            }
            Request::CloseView(view) => Self::CloseView(view),
            Request::Status => Self::Status,
            Request::TakeSnapshot => Self::TakeSnapshot,
            Request::LogLevel(LogLevel::Show) => Self::ShowLogLevel,
            Request::LogLevel(LogLevel::Change(filter)) => Self::ChangeLogLevel(filter.to_owned()),
            Request::LogLevel(LogLevel::Reset) => Self::ResetLogLevel,
            Request::Lead(member) => Self::Lead(member.map(|member| member.0)),
            Request::Members => Self::Members,
            Request::ChangeMembers(MemberChange { action, is_rehearsal, node, incarnation }) => {
                let (action, is_to_vote, addresses) = match action {
                    MemberAction::Admit { is_to_vote, client_address, peer_address } => {
                        (0, is_to_vote, [client_address, peer_address])
                    }
                    MemberAction::Remove => (1, false, [""; 2]),
                    MemberAction::Promote => (2, false, [""; 2]),
                    MemberAction::Move { client_address, peer_address } => (3, false, [client_address, peer_address]),
                    other => panic!("{other:?} has no sample"),
                };
                let addresses = addresses.map(str::to_owned);
                Self::ChangeMembers(action, is_rehearsal, is_to_vote, node.0, incarnation.0, addresses)
            }
            other => panic!("{other:?} has no sample"),
        }
    }
}

impl OwnedReply {
    pub fn borrow(&self) -> Reply<'_> {
        let body = match &self.body {
            OwnedBody::Empty => ReplyBody::Empty,
            OwnedBody::Message(text) => ReplyBody::Message(text),
            OwnedBody::Value(versioned) => ReplyBody::Value(versioned.borrow()),
            OwnedBody::Page { view, count, items, resume } => ReplyBody::Page(Page {
                view: *view,
                count: *count,
                items: items.iter().map(|(key, value)| Item { key, versioned: value.borrow() }).collect(),
                resume,
            }),
            OwnedBody::Status(status) => ReplyBody::Status(status.clone()),
            OwnedBody::Number(number) => ReplyBody::Number(*number),
            OwnedBody::Session(terms) => ReplyBody::Session(*terms),
            OwnedBody::Refused(refused) => ReplyBody::Refused(*refused),
            OwnedBody::Fate(fate) => ReplyBody::Fate(*fate),
            OwnedBody::Snapshot(taken) => ReplyBody::Snapshot(*taken),
            OwnedBody::Members(members) => ReplyBody::Members(members.clone()),
            OwnedBody::TransactionResult(held, results) => {
                let results = results.as_ref().map(|results| Results::decode(results).expect("they are results"));
                ReplyBody::Decided(TransactionResult { held: *held, results })
            }
            OwnedBody::KeyExpiry(end) => ReplyBody::KeyEnd(*end),
            OwnedBody::Users(users) => ReplyBody::Users(users.clone()),
            OwnedBody::Versions(compacted, resume, changes) => ReplyBody::Versions(Versions {
                compacted: Index(*compacted),
                resume: Index(*resume),
                changes: changes.iter().map(|(kind, versioned)| changes::happened(*kind, versioned)).collect(),
            }),
            OwnedBody::Roles(roles) => ReplyBody::Roles(roles.clone()),
            OwnedBody::History(status) => ReplyBody::History(*status),
            OwnedBody::Leases(leases) => ReplyBody::Leases(leases.clone()),
        };
        let leader = self.leader.as_ref().map(|(node, address)| LeaderHint { node: *node, address });
        Reply { header: self.header, leader, body, trailer: &self.trailer }
    }

    pub fn of(reply: &Reply<'_>) -> Self {
        let body = match &reply.body {
            ReplyBody::Empty => OwnedBody::Empty,
            ReplyBody::Message(text) => OwnedBody::Message((*text).to_owned()),
            ReplyBody::Value(versioned) => OwnedBody::Value(OwnedVersioned::of(versioned)),
            ReplyBody::Page(page) => OwnedBody::Page {
                view: page.view,
                count: page.count,
                items: page.items.iter().map(|i| (i.key.to_vec(), OwnedVersioned::of(&i.versioned))).collect(),
                resume: page.resume.to_vec(),
            },
            ReplyBody::Status(status) => OwnedBody::Status(status.clone()),
            ReplyBody::Number(number) => OwnedBody::Number(*number),
            ReplyBody::Session(terms) => OwnedBody::Session(*terms),
            ReplyBody::Refused(refused) => OwnedBody::Refused(*refused),
            ReplyBody::Fate(fate) => OwnedBody::Fate(*fate),
            ReplyBody::Snapshot(taken) => OwnedBody::Snapshot(*taken),
            ReplyBody::Members(members) => OwnedBody::Members(members.clone()),
            ReplyBody::Decided(decided) => {
                let encoded = |results: Results<'_>| {
                    let mut encoded = Vec::new();
                    results.for_each(|result| result.encode(&mut encoded));
                    encoded
                };
                OwnedBody::TransactionResult(decided.held, decided.results.map(encoded))
            }
            ReplyBody::KeyEnd(end) => OwnedBody::KeyExpiry(*end),
            ReplyBody::Users(users) => OwnedBody::Users(users.clone()),
            ReplyBody::Versions(page) => {
                OwnedBody::Versions(page.compacted.0, page.resume.0, page.changes.iter().map(owned_happened).collect())
            }
            ReplyBody::Roles(roles) => OwnedBody::Roles(roles.clone()),
            ReplyBody::History(status) => OwnedBody::History(*status),
            ReplyBody::Leases(leases) => OwnedBody::Leases(leases.clone()),
            other => panic!("{other:?} has no sample"),
        };
        let leader = reply.leader.map(|hint| (hint.node, hint.address.to_owned()));
        Self { header: reply.header, leader, body, trailer: reply.trailer.to_vec() }
    }
}

impl OwnedVersioned {
    pub fn borrow(&self) -> Versioned<'_> {
        Versioned {
            value: &self.value,
            revision: Index(self.revision),
            create_revision: Index(self.create_revision),
            version: self.version,
        }
    }

    fn of(versioned: &Versioned<'_>) -> Self {
        Self {
            value: versioned.value.to_vec(),
            revision: versioned.revision.0,
            create_revision: versioned.create_revision.0,
            version: versioned.version,
        }
    }
}
