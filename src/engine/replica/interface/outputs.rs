//! The outputs of the replica, and what the driver must do with each.

use std::sync::Arc;
use std::vec::Drain;

use kv::{Changes, Contents, Fate, NamedLeases, Outcome, Restored, Retired};
use protocol::configuration::Configuration;
use protocol::format::Member;
use protocol::forward::ForwardResult;
use protocol::member_calls::CallError;
use protocol::reply::{OpenLease, Reason};
use protocol::request::ViewId;
use protocol::{Chain, EntryId, Index, NodeId};

use super::{
    ClockRecord, Control, Enrolment, ForwardEnd, PeerMessage, RecentChanges, ReplyTo, Requester, Seen, SnapshotFile,
};

/// A request to take a snapshot of the published state.
#[derive(Clone, Debug)]
pub struct TakeSnapshot {
    /// Everything in the snapshot except the keys, as of the view's revision.
    pub contents: Contents,
    /// The view from which the keys are read. The replica closes it on [`Input::SnapshotTaken`].
    pub view: ViewId,
    /// The file is the safety copy, and the worker answers with [`Input::CopyEnded`] instead (C-201).
    pub is_copy: bool,
}

/// A request to fetch a snapshot from a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchSnapshot {
    /// The node that has the snapshot.
    pub from: NodeId,
    /// That node's peer address.
    pub address: String,
    /// The last entry that the snapshot covers.
    pub last: EntryId,
    /// The chain value of that entry.
    pub chain: Chain,
    /// The file size in bytes.
    pub bytes: u64,
    /// A configuration that precedes the snapshot in every rightful leader's history (C-38).
    pub settled: Arc<Configuration>,
}

/// The work that results from the inputs so far. The caller takes it with [`Effects::deliver`]. The vectors are reused
/// from batch to batch.
#[derive(Default)]
pub struct Effects {
    /// The next append for the wal. Its `waiting` envelopes come back with the completion and are sent only then.
    pub append: Option<raft::Append>,
    /// Messages that may be sent at once, in this order.
    pub messages: Vec<PeerMessage>,
    /// Replies, each with its io loop. The state that they refer to is already published.
    pub completions: Vec<(u16, Completion)>,
    /// Log reads for the bulk worker.
    pub read_log: Vec<raft::LogReadRequest>,
    /// A snapshot to take, while no other is taken or fetched. The worker answers with [`Input::SnapshotTaken`].
    pub take_snapshot: Option<TakeSnapshot>,
    /// A snapshot to fetch, while no other is taken or fetched. The worker answers with [`Input::SnapshotFetched`].
    pub fetch_snapshot: Option<FetchSnapshot>,
    /// The state that an installed snapshot has replaced. The bulk worker frees it once it has no readers (C-20).
    pub retired: Option<Retired>,
    /// A fetched state that is not needed. The bulk worker drops it, because dropping is slow.
    pub discarded: Option<Box<Restored>>,
    /// The new member list, including this node and the reservations. The caller keeps a connection to each other
    /// member.
    pub members: Option<Vec<Member>>,
    /// The newest run of each other member (C-38), to be written to the start history. The write need not be immediate.
    pub seen: Option<Vec<Seen>>,
    /// The node's changed measure of the time, to be stored (C-366). The write need not be immediate.
    pub clock: Option<ClockRecord>,
    /// Whether the data directory is now suspected to be a copy, to be stored (C-383).
    pub suspected_copy: Option<bool>,
    /// The node's changed record, to be stored (C-134). The write need not be immediate, unless `stop` is set.
    pub enrolment: Option<Enrolment>,
    /// Peers whose connections the caller must close, and then report with [`Input::Disconnected`].
    pub disconnect: Vec<NodeId>,
    /// Requests to the witness. The caller answers each with [`Input::Bucket`].
    pub bucket: Vec<super::BucketRequest>,
    /// Warnings for the server log, each reported once.
    pub warnings: Vec<String>,
    /// Notices for the server log, about changes that the cluster makes automatically.
    pub notices: Vec<String>,
    /// The beginnings and the ends of lasting conditions, for the server log. They keep
    /// their order and are never throttled, so that the last line about a condition is true.
    pub conditions: Vec<ConditionChange>,
    /// A fatal condition: the caller must report it and exit.
    pub stop: Option<Stop>,
    /// More work is possible without further input. Call again after handling these effects.
    pub more: bool,
    /// The forwarded writes that have ended. The batch turns them into messages, so the caller never gets any.
    pub(in crate::replica) forward_ends: Vec<ForwardEnd>,
}

/// A line for the server log about a lasting condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConditionChange {
    Begun(String),
    Ended(String),
}

/// One part of [`Effects`], whose fields say what to do with it. Match it without a wildcard, so that a new effect does
/// not compile until every caller handles it.
pub enum Effect<'a> {
    /// Comes with the node's changed record, which must be stored before a restart.
    Stop(Stop, Option<&'a Enrolment>),
    Notice(String),
    Warning(String),
    Condition(ConditionChange),
    Append(raft::Append),
    Messages(Drain<'a, PeerMessage>),
    Completions(Drain<'a, (u16, Completion)>),
    ReadLog(raft::LogReadRequest),
    TakeSnapshot(TakeSnapshot),
    Retired(Retired),
    Discarded(Box<Restored>),
    FetchSnapshot(FetchSnapshot),
    Seen(Vec<Seen>),
    Clock(ClockRecord),
    SuspectedCopy(bool),
    Enrolment(Enrolment),
    Members(Vec<Member>),
    Disconnect(NodeId),
    Bucket(super::BucketRequest),
}

/// The reason why the process must exit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stop {
    pub exit_code: i32,
    /// The message for the operator.
    pub text: String,
    /// The consequence for the data directory.
    pub mark: Option<Mark>,
}

/// The reason why a process cannot continue with its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// The state differs from the majority's. The directory stays unusable until its state is replaced (C-43).
    Diverged,
    /// The cluster has removed this data directory from its members (C-35). The completions must be sent before the
    /// exit.
    Removed,
    /// The cluster has replaced this data directory, and the node continues with a new disk id (C-33).
    Replaced,
    /// The data directory is a copy, or was rolled back (C-38).
    Stale,
    /// The log lacks acknowledged entries. The directory counts as damaged if a torn tail was truncated at this startup
    /// (C-34), and as stale otherwise.
    ShortLog,
    /// The directory is intact and holds a newer snapshot, which fits into memory only after a restart.
    Reload,
    /// The node has learnt its id, or that it has none. It must store [`Effects::enrolment`] and restart (C-130).
    Enrolled,
}

/// A reply or notification for an io loop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Completion {
    /// The final reply to a write.
    Write {
        reply_to: ReplyTo,
        result: WriteResult,
        /// Whether this reply returns the request's credit. If not, a later [`Completion::Credit`] returns it (C-26).
        credit: bool,
    },
    /// A transaction was executed. Returns the request's credit.
    TransactionResult {
        reply_to: ReplyTo,
        /// Whether all conditions held.
        held: bool,
        /// The index of the entry that executed the transaction.
        revision: Index,
        /// The results of the steps, encoded as in the reply.
        results: Arc<[u8]>,
    },
    /// The result of a [`Request::Relay`]. The io loop returns the credit when it replies.
    Relayed { reply_to: ReplyTo, result: ForwardResult },
    /// All key changes made by newly applied entries.
    Changes(Arc<Changes>),
    /// The buffer of recent changes, sent in reply to [`Request::Watch`] and after a snapshot is installed.
    RecentChanges(Box<RecentChanges>),
    /// Returns the given number of credits, for requests that timed out and were answered earlier (C-26).
    Credit(u32),
    /// The result of a [`Request::Read`]. The io loop holds the credits of reads, and returns them when it replies.
    Read {
        token: u64,
        /// On success, the read index. The published state is at or after this index and may be read.
        result: Result<Index, (Reason, Option<NodeId>)>,
    },
    /// The result of a [`Request::OpenView`].
    View {
        token: u64,
        /// The view, ready to be read by every io thread.
        result: Result<ViewId, (Reason, Option<NodeId>)>,
    },
    /// The result of a [`Request::TakeSnapshot`]. Returns the request's credit.
    Snapshot {
        reply_to: ReplyTo,
        /// The durable snapshot, or the error. [`Reason::None`] means that the file could not be written.
        result: Result<SnapshotFile, Reason>,
    },
    /// The result of a [`Request::Change`]. Returns the request's credit.
    Changed {
        reply_to: ReplyTo,
        /// `Ok` means that the change is committed.
        result: Result<(), NotChanged>,
    },
    /// The result of a [`Request::Call`]. Returns the request's credit.
    Called { reply_to: ReplyTo, result: Result<Called, CallError> },
    /// The result of a leadership transfer. Returns the request's credit.
    Led {
        reply_to: ReplyTo,
        /// The new leader, or the reason why the transfer failed.
        result: Result<NodeId, NotLed>,
    },
    /// The answer to [`Request::NamedLeases`]. Returns the credit of the read.
    NamedLeases { reply_to: ReplyTo, found: Box<NamedLeases> },
    /// The answer to [`Request::Leases`]; the read still holds its credit.
    Leases {
        reply_to: ReplyTo,
        /// The revision at which the leases were read.
        revision: Index,
        /// The leases, sorted by id.
        leases: Vec<OpenLease>,
    },
}

impl Completion {
    /// The bytes of the changes or results that applying has produced for this completion.
    #[inline]
    pub fn applied_bytes(&self) -> usize {
        match self {
            Completion::Changes(changes) => changes.bytes(),
            Completion::TransactionResult { results, .. } => results.len(),
            Completion::Relayed { result: ForwardResult::Many(results), .. } => results.len(),
            _ => 0,
        }
    }
}

/// A member call that has taken effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Called {
    /// The member that was added or changed.
    pub node: NodeId,
    /// The committed members. They include the change, unless it has removed this node.
    pub membership: Arc<Configuration>,
}

/// The reason why a membership change failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotChanged {
    /// This node is not the leader. Holds the leader, if known.
    NotLeader(Option<NodeId>),
    /// The cluster is not formed.
    Forming,
    /// There is no such member.
    NoMember,
    /// The member has a different disk id than the request names.
    OtherDisk,
    /// The member is still connected with its current data directory, so that directory cannot be replaced.
    IsHere,
    /// This data directory was removed from the cluster permanently.
    Removed,
    /// Another change is in progress, or the leader was only just elected.
    Busy,
    /// The change needs a higher feature level, and the leader has `cluster-level = hold`.
    LevelHeld,
    /// The change needs a higher feature level, and this member runs an older version or is not connected.
    NotUpgraded(NodeId),
    /// The cluster is read-only, which a new disk would not know (C-314).
    ReadOnly,
    /// A majority of the resulting voters is not connected and up to date.
    NoQuorum,
    /// This other member already uses one of the addresses.
    Taken(NodeId),
    /// The learner is not connected, or has not caught up.
    Behind,
    /// There would be more members than a cluster can have.
    TooMany,
    /// The members' addresses, names and URLs would not fit the header of a snapshot.
    TooLarge,
    /// The member is the leader, and no other member can take over.
    LeadsAlone,
    /// The leader changed during the request, so the change may or may not have been made.
    Unknown,
}

/// The reason why a leadership transfer failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotLed {
    /// This node is not the leader. Holds the leader, if known.
    NotLeader(Option<NodeId>),
    /// The cluster is not formed.
    Forming,
    /// There is no such member, or the cluster has no other member.
    NoMember,
    /// The target has not responded recently, is behind, or is short of disk space or memory.
    Unfit,
    /// No member was named, and those that could lead are read-only while the leader is not, or the reverse (C-314).
    OtherMode,
    /// This node has just been elected, and does not know yet which members can lead.
    TooEarly,
    /// Another transfer or change is in progress.
    Busy,
    /// The target did not take over in time, but still may. Meanwhile this node remains the leader, or another member
    /// has been elected.
    TooSlow,
}

/// The result of a write (C-23).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteResult {
    /// The write was committed, and the state machine executed or refused it at this revision. A repeated write gets
    /// the original result.
    Done(Outcome, Index),
    /// The answer to a query about an earlier write's outcome, as of this revision.
    Fate(Fate, Index),
    /// The write was not executed and never will be.
    NotExecuted {
        reason: Reason,
        /// The leader to retry at, if known.
        leader: Option<NodeId>,
    },
    /// The write may have been executed, or may still be executed.
    Unknown { reason: Reason },
}

impl Effects {
    /// Passes all effects to `handle`, and keeps the vectors' allocations. Returns [`Effects::more`].
    ///
    /// The server and all test clusters use this function, so they share its order. A stop comes first, because a
    /// process that exits must do nothing else. The append precedes the messages, so that its sync runs while they are
    /// sent. The messages precede the disconnects, so that a removed member still gets its reply.
    pub fn deliver(&mut self, mut handle: impl FnMut(Effect<'_>)) -> bool {
        let Effects {
            stop,
            notices,
            conditions,
            warnings,
            append,
            messages,
            completions,
            read_log,
            take_snapshot,
            retired,
            discarded,
            fetch_snapshot,
            seen,
            clock,
            suspected_copy,
            enrolment,
            members,
            disconnect,
            bucket,
            more,
            forward_ends,
        } = self;
        debug_assert!(forward_ends.is_empty(), "a batch answers the forwarded writes that have ended");
        take(stop, |stop| Effect::Stop(stop, enrolment.as_ref()), &mut handle);
        drain(notices, Effect::Notice, &mut handle);
        drain(warnings, Effect::Warning, &mut handle);
        drain(conditions, Effect::Condition, &mut handle);
        take(append, Effect::Append, &mut handle);
        handle(Effect::Messages(messages.drain(..)));
        handle(Effect::Completions(completions.drain(..)));
        drain(read_log, Effect::ReadLog, &mut handle);
        take(take_snapshot, Effect::TakeSnapshot, &mut handle);
        take(retired, Effect::Retired, &mut handle);
        take(discarded, Effect::Discarded, &mut handle);
        take(fetch_snapshot, Effect::FetchSnapshot, &mut handle);
        take(seen, Effect::Seen, &mut handle);
        take(clock, Effect::Clock, &mut handle);
        take(suspected_copy, Effect::SuspectedCopy, &mut handle);
        take(enrolment, Effect::Enrolment, &mut handle);
        take(members, Effect::Members, &mut handle);
        drain(disconnect, Effect::Disconnect, &mut handle);
        drain(bucket, Effect::Bucket, &mut handle);
        std::mem::take(more)
    }

    /// Queues a control message before the batch's envelopes. A peer thus knows of this node's start and memory before
    /// it acts on this node's entries or acknowledgements.
    pub(in crate::replica) fn send_control(&mut self, to: NodeId, message: Control) {
        let first_envelope = self.messages.partition_point(|queued| matches!(queued, PeerMessage::Control { .. }));
        self.messages.insert(first_envelope, PeerMessage::Control { to, message });
    }

    pub(in crate::replica) fn not_executed(&mut self, reply_to: Requester, reason: Reason, leader: Option<NodeId>) {
        self.answer_write(reply_to, WriteResult::NotExecuted { reason, leader });
    }

    /// Sends the result of a write, and returns its credit.
    #[inline]
    pub(in crate::replica) fn answer_write(&mut self, reply_to: Requester, result: WriteResult) {
        self.send_result(reply_to, result, true);
    }

    /// Sends the result of a write. Only a client's write has a credit to return.
    #[inline]
    pub(in crate::replica) fn send_result(&mut self, reply_to: Requester, result: WriteResult, credit: bool) {
        match reply_to {
            Requester::Client(reply_to) => {
                self.completions.push((reply_to.io_loop, Completion::Write { reply_to, result, credit }));
            }
            Requester::Relay(id) => self.forward_ends.push(ForwardEnd { id, result, results: None }),
        }
    }

    /// Sends the results of an executed transaction, and returns its credit.
    #[inline]
    pub(in crate::replica) fn answer_transaction(
        &mut self,
        reply_to: Requester,
        held: bool,
        revision: Index,
        results: Arc<[u8]>,
    ) {
        match reply_to {
            Requester::Client(reply_to) => {
                let completion = Completion::TransactionResult { reply_to, held, revision, results };
                self.completions.push((reply_to.io_loop, completion));
            }
            Requester::Relay(id) => {
                let result = WriteResult::Done(Outcome::TransactionResult { held }, revision);
                self.forward_ends.push(ForwardEnd { id, result, results: Some(results) });
            }
        }
    }
}

/// Passes the value of an optional field to `handle`, if there is one. Most fields are empty after most batches, and are
/// then neither moved nor written.
#[inline]
fn take<'a, T>(field: &mut Option<T>, effect: impl FnOnce(T) -> Effect<'a>, handle: &mut impl FnMut(Effect<'_>)) {
    if let Some(value) = field.take_if(|_| true) {
        handle(effect(value));
    }
}

/// Like [`take`], for a list.
#[inline]
fn drain<'a, T>(list: &mut Vec<T>, effect: impl FnMut(T) -> Effect<'a>, handle: &mut impl FnMut(Effect<'_>)) {
    if !list.is_empty() {
        list.drain(..).map(effect).for_each(handle);
    }
}

/// A leader in read-only mode (C-314).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadOnlyLeader {
    pub term: protocol::Term,
    /// The entry that it has just appended behind all writes.
    pub seal: Option<Index>,
    pub applied: Index,
    /// A key or a lease has expired before that mode began, and is not removed yet.
    pub has_overdue: bool,
    /// The members of its newest configuration, with their disk ids.
    pub members: Vec<(NodeId, protocol::Incarnation)>,
}
