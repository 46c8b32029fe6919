//! Results as reply frames: 503 for what is not executed, 504 for an unknown end, 302 where another node leads. Which of the first
//! two it is has been decided in `replica/pending.rs`.

use std::sync::Arc;

use protocol::reply::{
    Answer, Effect, KeyEnd, LeaderHint, Page, Reason, Reply, ReplyBody, ReplyHeader, Status, TakenSnapshot, Versioned,
};
use protocol::request::Request;
use protocol::transaction::{Decided, Ends, Results};
use protocol::{FrameError, Index, LogTime, NodeId, RequestId};

use crate::kv::Executed;
use crate::replica::{NotChanged, NotLed, Published, SnapshotFile, WriteResult};

/// An answer without a value.
struct Plain<'a> {
    status: Status,
    reason: Reason,
    effect: Effect,
    revision: Index,
    leader: Option<LeaderHint<'a>>,
    text: &'a str,
}

/// The end of a write.
pub fn write(out: &mut Vec<u8>, request: RequestId, result: &WriteResult, published: &Published, receipt: &[u8]) {
    match *result {
        WriteResult::Done(outcome, revision) => done(out, request, Executed { outcome, revision }, receipt),
        WriteResult::Fate(fate, revision) => body(out, request, revision, ReplyBody::Fate(fate.into())),
        WriteResult::NotExecuted { reason, leader } => not_executed(out, request, reason, leader, published),
        WriteResult::Unknown { reason } => {
            sabotage!(UnknownIsNotExecuted: { return not_executed(out, request, reason, None, published); });
            let text = match reason {
                Reason::LeaderChanged => "the leader changed while the request was under way; it may have taken effect",
                _ => "the deadline passed before a majority had confirmed the request; it may have taken effect",
            };
            let plain = Plain { reason, effect: Effect::Unknown, text, ..Plain::of(Status::Unknown) };
            plain.encode(out, request);
        }
    }
}

fn done(out: &mut Vec<u8>, request: RequestId, executed: Executed, receipt: &[u8]) {
    let Answer { status, reason, effect, revision, .. } = executed.answer();
    let header = ReplyHeader { request, status, reason, effect, revision };
    Reply { header, leader: None, body: executed.body(), trailer: receipt }.encode(out);
}

/// What a transaction did.
#[derive(Debug)]
pub struct Transacted {
    /// All conditions held.
    pub held: bool,
    /// The entry that executed it.
    pub revision: Index,
    /// What its steps brought, encoded as in the reply.
    pub results: Arc<[u8]>,
}

/// A transaction was executed.
pub fn decided(out: &mut Vec<u8>, request: RequestId, transacted: &Transacted) {
    let Transacted { held, revision, results } = transacted;
    let (status, reason, effect) = (Status::Ok, Reason::None, Effect::Applied);
    let header = ReplyHeader { request, status, reason, effect, revision: *revision };
    let results = Some(Results::decode(results).expect("the state machine has encoded them"));
    let body = ReplyBody::Decided(Decided { held: *held, results });
    Reply { header, leader: None, body, trailer: &[] }.encode(out);
}

/// When a key ends by itself; none: there is no such key.
pub fn key_end(out: &mut Vec<u8>, request: RequestId, ends: Option<Ends>, log_time: LogTime, applied: Index) {
    let Some(ends) = ends else {
        return Plain { revision: applied, ..Plain::of(Status::NotFound) }.encode(out, request);
    };
    body(out, request, applied, ReplyBody::KeyEnd(end_at(ends, log_time)));
}

/// A key's end as it is seen at `log_time`.
pub fn end_at(ends: Ends, log_time: LogTime) -> KeyEnd {
    let left_ms = match ends {
        Ends::At(time) => time.0.saturating_sub(log_time.0),
        _ => 0,
    };
    KeyEnd { ends, left_ms }
}

/// Certainly not executed: a redirect if somebody else leads, else 503.
pub fn not_executed(
    out: &mut Vec<u8>,
    request: RequestId,
    reason: Reason,
    leader: Option<NodeId>,
    published: &Published,
) {
    let address = leader.and_then(|node| published.client_address(node));
    let hint = leader.zip(address.as_deref()).map(|(node, address)| LeaderHint { node, address });
    let status = if reason == Reason::NotLeader && hint.is_some() { Status::Redirect } else { Status::NotExecuted };
    let why;
    let text = match reason {
        Reason::NotLeader => "this node is not the leader",
        Reason::NoLeader => "no leader is known: an election is under way, or no majority is reachable",
        Reason::Forming => {
            why = published.why_not_formed();
            &why
        }
        Reason::Replaced => "another leader's entry was committed in its place",
        Reason::Deadline => "the deadline passed before the request could begin",
        Reason::Overload => "too much is waiting",
        Reason::Stopping => "the server is stopping",
        Reason::Version => {
            "this needs a higher feature level: upgrade all members, and set `cluster-level = auto` where it is `hold`"
        }
        Reason::NoSpace => "there is no room for more data, on disks or in memory; removals go on",
        _ => "the request was not executed",
    };
    Plain { reason, leader: hint, text, ..Plain::of(status) }.encode(out, request);
}

/// A read got no permission. It is never redirected: any node can answer it once there is a leader.
pub fn read_refused(
    out: &mut Vec<u8>,
    request: RequestId,
    reason: Reason,
    leader: Option<NodeId>,
    published: &Published,
) {
    let reason = if reason == Reason::NotLeader { Reason::NoLeader } else { reason };
    not_executed(out, request, reason, leader, published);
}

/// The request is refused before anything is done.
pub fn refused(out: &mut Vec<u8>, request: RequestId, status: Status, reason: Reason, text: &str) {
    Plain { reason, text, ..Plain::of(status) }.encode(out, request);
}

/// `received` cannot be cut into frames: whom to tell may still stand in it.
pub fn broken_frame(out: &mut Vec<u8>, received: &[u8], error: &FrameError) {
    let request = Request::id_of_prefix(received).unwrap_or_default();
    let status = if error.reason() == Reason::FrameTooLarge { Status::TooLarge } else { Status::BadRequest };
    refused(out, request, status, error.reason(), &error.to_string());
}

/// Done, and there is nothing more to say.
pub fn ok(out: &mut Vec<u8>, request: RequestId) {
    Plain::of(Status::Ok).encode(out, request);
}

/// A key's value as of `applied`.
pub fn value(out: &mut Vec<u8>, request: RequestId, found: Option<Versioned<'_>>, applied: Index, receipt: &[u8]) {
    let Some(found) = found else {
        return Plain { revision: applied, ..Plain::of(Status::NotFound) }.encode(out, request);
    };
    with_body(out, request, applied, ReplyBody::Value(found), receipt);
}

/// A page of a scan as of `revision`.
pub fn page(out: &mut Vec<u8>, request: RequestId, page: Page<'_>, revision: Index, trailer: &[u8]) {
    with_body(out, request, revision, ReplyBody::Page(page), trailer);
}

/// A snapshot was taken, or why not: `failure` says what came in the way, if there was an attempt.
pub fn snapshot(
    out: &mut Vec<u8>,
    request: RequestId,
    node: NodeId,
    result: Result<SnapshotFile, Reason>,
    failure: Option<String>,
    published: &Published,
) {
    match result {
        Ok(SnapshotFile { position, bytes }) => {
            let taken = TakenSnapshot { node, last: position.id, bytes };
            body(out, request, position.id.index, ReplyBody::Snapshot(taken));
        }
        Err(reason @ (Reason::NoSpace | Reason::None)) => {
            let status = if reason == Reason::NoSpace { Status::NotExecuted } else { Status::Internal };
            let text = failure.as_deref().unwrap_or("no snapshot could be taken");
            refused(out, request, status, reason, text);
        }
        Err(reason) => not_executed(out, request, reason, None, published),
    }
}

/// Who leads now, or why nobody else does.
pub fn led(out: &mut Vec<u8>, request: RequestId, result: Result<NodeId, NotLed>, published: &Published) {
    let text = match result {
        Ok(node) => {
            let (address, text) = (published.client_address(node), format!("node {node} leads"));
            let leader = address.as_deref().map(|address| LeaderHint { node, address });
            return Plain { leader, text: &text, ..Plain::of(Status::Ok) }.encode(out, request);
        }
        Err(NotLed::NotLeader(leader)) => {
            let reason = if leader.is_some() { Reason::NotLeader } else { Reason::NoLeader };
            return not_executed(out, request, reason, leader, published);
        }
        Err(NotLed::Forming) => return not_executed(out, request, Reason::Forming, None, published),
        Err(NotLed::TooEarly) => {
            let text = "the leader is new, and the member has not caught up with it: try again in a moment";
            return refused(out, request, Status::NotExecuted, Reason::Overload, text);
        }
        Err(NotLed::NoMember) => "the cluster has no such other member",
        Err(NotLed::Unfit) => "no such member can lead now: it was not heard lately, is behind, or lacks room",
        Err(NotLed::OldVersion) => "the member's version cannot be told to lead: upgrade it first",
        Err(NotLed::Busy) => "another change of the leader is under way",
        Err(NotLed::TooSlow) => {
            let text = "the member did not take over in time; it may yet";
            let plain =
                Plain { reason: Reason::CannotLead, effect: Effect::Unknown, text, ..Plain::of(Status::Unknown) };
            return plain.encode(out, request);
        }
    };
    refused(out, request, Status::NotExecuted, Reason::CannotLead, text);
}

/// The members have changed, or why not.
pub fn changed(out: &mut Vec<u8>, request: RequestId, result: Result<(), NotChanged>, published: &Published) {
    let why;
    let text = match result {
        Ok(()) => return ok(out, request),
        Err(NotChanged::NotLeader(leader)) => {
            let reason = if leader.is_some() { Reason::NotLeader } else { Reason::NoLeader };
            return not_executed(out, request, reason, leader, published);
        }
        Err(NotChanged::Forming) => return not_executed(out, request, Reason::Forming, None, published),
        Err(NotChanged::Busy) => {
            let text = "another change of the members is under way, or the leader is new: try again in a moment";
            return refused(out, request, Status::NotExecuted, Reason::Overload, text);
        }
        Err(NotChanged::Unknown) => {
            let text = "the leader changed while the change was under way; it may have been made";
            let (reason, effect) = (Reason::LeaderChanged, Effect::Unknown);
            return Plain { reason, effect, text, ..Plain::of(Status::Unknown) }.encode(out, request);
        }
        Err(NotChanged::NoMember) => "the cluster has no such member",
        Err(NotChanged::IsHere) => {
            "the member's own disk is connected: there is nothing to replace. A new machine needs a number of its own"
        }
        Err(NotChanged::Removed) => "this disk was removed from the cluster: give the node a new data directory",
        Err(NotChanged::OtherDisk) => "the node has another disk by now: look at the members and ask again",
        Err(NotChanged::OldVersion(node)) => {
            why = format!(
                "node {node} runs a version that does not know of changed members: upgrade it first"
            );
            &why
        }
        Err(NotChanged::LevelHeld) => {
            "older versions would refuse the data after this change, and the leader has `cluster-level = hold`: set it to `auto`"
        }
        Err(NotChanged::NoQuorum) => {
            "of the members that would vote then, no majority is here and up to date: bring back those that are missing, or add \
             one first"
        }
        Err(NotChanged::Taken(node)) => {
            why = format!("node {node} is at one of these addresses: each needs its own");
            &why
        }
        Err(NotChanged::Behind) => {
            "the node is not connected, or has not caught up: with a vote it would only be missed. Try again when it has"
        }
        Err(NotChanged::TooMany) => "the cluster has as many members as it can have: remove one first",
        Err(NotChanged::LeadsAlone) => "this node leads, and no other can take over now",
    };
    refused(out, request, Status::NotExecuted, Reason::CannotChange, text);
}

/// 200 with a body.
pub fn body(out: &mut Vec<u8>, request: RequestId, revision: Index, body: ReplyBody<'_>) {
    with_body(out, request, revision, body, &[]);
}

fn with_body(out: &mut Vec<u8>, request: RequestId, revision: Index, body: ReplyBody<'_>, trailer: &[u8]) {
    let header = ReplyHeader { request, status: Status::Ok, reason: Reason::None, effect: Effect::None, revision };
    Reply { header, leader: None, body, trailer }.encode(out);
}

impl<'a> Plain<'a> {
    fn of(status: Status) -> Plain<'a> {
        Plain { status, reason: Reason::None, effect: Effect::None, revision: Index(0), leader: None, text: "" }
    }

    fn encode(self, out: &mut Vec<u8>, request: RequestId) {
        let Plain { status, reason, effect, revision, leader, text } = self;
        let header = ReplyHeader { request, status, reason, effect, revision };
        let body = if text.is_empty() { ReplyBody::Empty } else { ReplyBody::Message(text) };
        Reply { header, leader, body, trailer: &[] }.encode(out);
    }
}
