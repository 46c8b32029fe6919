//! Encodes responses as reply frames. Status 503 means not executed, 504 an unknown outcome, and 302 that another node is the leader.

use engine::replica::{NotChanged, NotLed, Published, SnapshotFile, WriteResult};
use engine::service::{Events, Refusal, Response};
use kv::{Executed, Outcome};
use protocol::reply::{
    Answer, Detail, Effect, LeaderHint, Reason, Reply, ReplyBody, ReplyHeader, SessionTerms, Status, TakenSnapshot,
};
use protocol::transaction::{Results, TransactionResult};
use protocol::{Index, NodeId, RequestId, SessionId, watch};

use super::FrontEnd;
use crate::requests::ErrorKind;
use crate::{Host, RequestKind, limits};

/// A reply whose body is empty or only a message.
struct Plain<'a> {
    status: Status,
    reason: Reason,
    effect: Effect,
    revision: Index,
    leader: Option<LeaderHint<'a>>,
    text: &'a str,
}

impl FrontEnd {
    #[inline]
    pub(super) fn encode(&mut self, request: RequestId, response: Response<'_>, host: &dyn Host, out: &mut Vec<u8>) {
        match response {
            Response::Value { found: Some(found), revision, receipt } => {
                with_trailer(out, request, revision, ReplyBody::Value(found), receipt);
            }
            Response::Written { result, receipt } => {
                ErrorKind::of_write(&result)
                    .into_iter()
                    .for_each(|kind| self.counts.errors(RequestKind::Write, kind, 1));
                write(out, request, &result, &self.published, receipt);
            }
            Response::Value { found: None, revision, .. } | Response::Expiry { found: None, revision } => {
                Plain { revision, ..Plain::of(Status::NotFound) }.encode(out, request);
            }
            Response::Expiry { found: Some(expiry), revision } => {
                body(out, request, revision, ReplyBody::KeyEnd(expiry))
            }
            Response::Transaction { held, revision, results, effect } => {
                let header = ReplyHeader { effect, ..ok_header(request, revision) };
                let results = Some(Results::decode(results).expect("the state machine has encoded them"));
                let body = ReplyBody::Decided(TransactionResult { held, results });
                Reply { header, leader: None, body, trailer: &[] }.encode(out);
            }
            Response::Page { page, expiries, revision } => {
                let mut trailer = Vec::new();
                expiries.iter().for_each(|(position, expiry)| expiry.add_to_page(*position, &mut trailer));
                with_trailer(out, request, revision, ReplyBody::Page(page), &trailer);
            }
            Response::Events(events) => self.events(out, request, events),
            Response::Leases { leases, revision } => body(out, request, revision, ReplyBody::Leases(leases)),
            Response::Users { users, revision } => body(out, request, revision, ReplyBody::Users(users)),
            Response::Roles { roles, revision } => body(out, request, revision, ReplyBody::Roles(roles)),
            Response::Versions { versions, stamps, revision } => {
                with_trailer(out, request, revision, ReplyBody::Versions(versions), &stamps)
            }
            Response::RevisionAt { found, revision } => body(out, request, revision, ReplyBody::RevisionAt(found)),
            Response::Revisions { page, revision } => body(out, request, revision, ReplyBody::Revisions(page)),
            Response::Differences { page, revision } => {
                let trailer = page.trailer();
                with_trailer(out, request, revision, ReplyBody::Differences(page), &trailer);
            }
            Response::History { status, revision } => body(out, request, revision, ReplyBody::History(status)),
            Response::Login(Ok(())) => ok(out, request),
            Response::Diagnostics(Ok(json)) => body(out, request, Index(0), ReplyBody::Message(&json)),
            Response::Refused(refusal) => self.refuse(out, request, RequestKind::Read, &refusal),
            Response::Login(Err(refusal)) | Response::Diagnostics(Err(refusal)) => {
                self.refuse(out, request, RequestKind::Other, &refusal)
            }
            Response::Snapshot(result) => self.snapshot(out, request, result, host),
            Response::LeaderTransfer(result) => leader_transfer(out, request, result, &self.published),
            Response::MemberChange(result) => member_change(out, request, result, &self.published),
            Response::Permit
            | Response::Confirmation(_)
            | Response::Forwarded(_)
            | Response::MemberCall(_)
            | Response::NamedLeases(_)
            | Response::BackupPart(_)
            | Response::PasswordHash(_) => {
                unreachable!("the native protocol does not ask for this")
            }
        }
    }

    pub(super) fn refuse(&self, out: &mut Vec<u8>, request: RequestId, kind: RequestKind, refusal: &Refusal) {
        self.counts.errors(kind, ErrorKind::of(refusal.reason()), 1);
        let (status, text) = match refusal {
            Refusal::Invalid(
                Reason::KeyTooLarge | Reason::ValueTooLarge | Reason::FrameTooLarge | Reason::ResultsTooLarge,
                text,
            ) => (Status::TooLarge, &**text),
            Refusal::Invalid(_, text) => (Status::BadRequest, &**text),
            Refusal::Expired(_, text) => (Status::ViewExpired, &**text),
            Refusal::Unavailable { text: Some(text), .. } => (Status::NotExecuted, *text),
            Refusal::Unavailable { reason, leader, .. } => {
                return not_executed(out, request, *reason, *leader, &self.published);
            }
        };
        plain(out, request, status, refusal.reason(), text);
    }

    /// Encodes a batch of watch events. The checksum of a large batch that goes to many watches is computed only once.
    fn events(
        &mut self,
        out: &mut Vec<u8>,
        request: RequestId,
        Events { revision, part, count, changes, serial, .. }: Events<'_>,
    ) {
        let (last, frame) = &mut self.shared_events;
        if serial.is_some() && serial != *last {
            *last = serial;
            frame.clear(engine::limits::WATCH_FRAME_BYTES * 2);
        } else if serial.is_some() && changes.len() >= limits::WATCH_REPEATED_BYTES_MIN {
            if frame.is_empty() {
                frame.set(revision, part, count, changes);
            }
            return frame.encode(request, out);
        }
        watch::Events::encode_changes(request, revision, part, count, changes, out);
    }

    fn snapshot(&self, out: &mut Vec<u8>, request: RequestId, result: Result<SnapshotFile, Reason>, host: &dyn Host) {
        match result {
            Ok(SnapshotFile { position, bytes }) => {
                let taken = TakenSnapshot { node: self.node, last: position.id, bytes };
                body(out, request, position.id.index, ReplyBody::Snapshot(taken));
            }
            Err(reason @ (Reason::NoSpace | Reason::None)) => {
                let status = if reason == Reason::NoSpace { Status::NotExecuted } else { Status::Internal };
                plain(
                    out,
                    request,
                    status,
                    reason,
                    host.snapshot_failure().as_deref().unwrap_or("no snapshot could be taken"),
                );
            }
            Err(reason) => not_executed(out, request, reason, None, &self.published),
        }
    }
}

#[inline]
fn write(out: &mut Vec<u8>, request: RequestId, result: &WriteResult, published: &Published, receipt: &[u8]) {
    match *result {
        WriteResult::Done(outcome, revision) => done(out, request, Executed { outcome, revision }, receipt),
        WriteResult::Fate(fate, revision) => body(out, request, revision, ReplyBody::Fate(fate.into())),
        WriteResult::NotExecuted { reason, leader } => not_executed(out, request, reason, leader, published),
        WriteResult::Unknown { reason } => {
            let text = match reason {
                Reason::LeaderChanged => "the leader changed while the request was in flight; it may have taken effect",
                _ => "the deadline passed before a majority had confirmed the request; it may have taken effect",
            };
            unknown(out, request, reason, text);
        }
    }
}

/// The body of the reply to an executed write, without the results of a transaction's steps.
#[inline]
pub fn write_body(executed: Executed) -> ReplyBody<'static> {
    let session = |id, ttl_ms, window| ReplyBody::Session(SessionTerms { id, ttl_ms, window });
    let (id, window) = (SessionId(executed.revision.0), kv::limits::SESSION_WINDOW as u32);
    match (executed.outcome, executed.answer().detail) {
        (Outcome::SessionOpened, _) => session(id, kv::limits::SESSION_TTL_MS, window),
        (Outcome::SessionOffered, _) => session(SessionId::single(executed.revision), kv::limits::SESSION_TTL_MS, 1),
        (Outcome::LeaseOpened { ttl_ms }, _) => session(id, ttl_ms, window),
        (Outcome::Denied, _) => ReplyBody::Message(
            "the user lacks a permission that the request needs (on a key, or admin), or the session belongs to another user",
        ),
        (Outcome::SessionsFull, _) => ReplyBody::Message("too many sessions or leases are open"),
        (_, Detail::Held(held)) => ReplyBody::Decided(TransactionResult { held, results: None }),
        (_, Detail::Number(number)) => ReplyBody::Number(number),
        (_, Detail::Refused(refused)) => ReplyBody::Refused(refused),
        _ => ReplyBody::Empty,
    }
}

fn done(out: &mut Vec<u8>, request: RequestId, executed: Executed, receipt: &[u8]) {
    let Answer { status, reason, effect, revision, .. } = executed.answer();
    let header = ReplyHeader { request, status, reason, effect, revision };
    Reply { header, leader: None, body: write_body(executed), trailer: receipt }.encode(out);
}

/// Encodes the reply to a request that was definitely not executed: a redirect if another node is the leader, otherwise 503.
fn not_executed(out: &mut Vec<u8>, request: RequestId, reason: Reason, leader: Option<NodeId>, published: &Published) {
    let address = leader.and_then(|node| published.client_address(node)).filter(|address| !address.is_empty());
    let hint = leader.zip(address.as_deref()).map(|(node, address)| LeaderHint { node, address });
    let status = if reason == Reason::NotLeader && hint.is_some() { Status::Redirect } else { Status::NotExecuted };
    let why;
    let text = match reason {
        Reason::NotLeader => "this node is not the leader",
        Reason::NoLeader => "no leader is known: an election is in progress, or no majority is reachable",
        Reason::Forming => {
            why = published.why_not_formed();
            &why
        }
        Reason::Replaced => "another leader's entry was committed instead of this request",
        Reason::Deadline => "the deadline passed before the request could begin",
        Reason::Overload => "too many requests are waiting",
        Reason::Stopping => "the server is stopping",
        Reason::Version => "this needs a higher feature level: set `cluster-level = auto` where it is `hold`",
        Reason::NoSpace => "the disk, the memory or state-bytes-max allows no more data; keys can still be removed",
        Reason::TooManyLeases => {
            why = format!(
                "the cluster has reached its limit of {} leases and sessions: close leases, or let keys share one",
                kv::limits::LEASE_PLACES_MAX
            );
            &why
        }
        Reason::Frozen => "the cluster is frozen for a move back to etcd, and accepts no changes",
        Reason::RemovalTooLarge => {
            "not enough memory or time for so many keys at once; remove the range in parts, or split the transaction"
        }
        _ => "the request was not executed",
    };
    Plain { reason, leader: hint, text, ..Plain::of(status) }.encode(out, request);
}

/// Encodes the reply to a request that may have taken effect.
fn unknown(out: &mut Vec<u8>, request: RequestId, reason: Reason, text: &str) {
    Plain { reason, effect: Effect::Unknown, text, ..Plain::of(Status::Unknown) }.encode(out, request);
}

pub(super) fn plain(out: &mut Vec<u8>, request: RequestId, status: Status, reason: Reason, text: &str) {
    Plain { reason, text, ..Plain::of(status) }.encode(out, request);
}

pub(super) fn ok(out: &mut Vec<u8>, request: RequestId) {
    Plain::of(Status::Ok).encode(out, request);
}

fn leader_transfer(out: &mut Vec<u8>, request: RequestId, result: Result<NodeId, NotLed>, published: &Published) {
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
            return plain(out, request, Status::NotExecuted, Reason::Overload, text);
        }
        Err(NotLed::NoMember) => "the cluster has no such other member",
        Err(NotLed::Unfit) => {
            "the member cannot lead now: it has not responded recently, is behind, stalled or stopping, or is short of disk space or memory"
        }
        Err(NotLed::OtherMode) => {
            "only some members are frozen, so the leader chooses no successor: run `raftkv move cancel`, or name a member"
        }
        Err(NotLed::Busy) => "another leadership transfer is in progress",
        Err(NotLed::TooSlow) => {
            let text = "the member did not take over in time; it may still become the leader";
            return unknown(out, request, Reason::CannotLead, text);
        }
    };
    plain(out, request, Status::NotExecuted, Reason::CannotLead, text);
}

fn member_change(out: &mut Vec<u8>, request: RequestId, result: Result<(), NotChanged>, published: &Published) {
    let why;
    let text = match result {
        Ok(()) => return ok(out, request),
        Err(NotChanged::NotLeader(leader)) => {
            let reason = if leader.is_some() { Reason::NotLeader } else { Reason::NoLeader };
            return not_executed(out, request, reason, leader, published);
        }
        Err(NotChanged::Forming) => return not_executed(out, request, Reason::Forming, None, published),
        Err(NotChanged::Busy) => {
            let text = "another membership change is in progress, or the leader is new: try again in a moment";
            return plain(out, request, Status::NotExecuted, Reason::Overload, text);
        }
        Err(NotChanged::Unknown) => {
            let text = "the leader changed during the request; the membership change may have been made";
            return unknown(out, request, Reason::LeaderChanged, text);
        }
        Err(NotChanged::NoMember) => "the cluster has no such member",
        Err(NotChanged::IsHere) => {
            "the member is connected with its known data directory: there is nothing to replace. A new machine needs its own node id"
        }
        Err(NotChanged::Removed) => {
            "this data directory was removed from the cluster: give the node a new data directory"
        }
        Err(NotChanged::OtherDisk) => {
            "the node now has a different data directory: check the member list and try again"
        }
        Err(NotChanged::ReadOnly) => {
            "a frozen cluster admits no member or data directory, and keeps its feature level: run `raftkv move cancel` first"
        }
        Err(NotChanged::LevelHeld) => {
            "the leader has `cluster-level = hold`, and this change would raise the feature level: set it to `auto`"
        }
        Err(NotChanged::NotUpgraded(node)) => {
            why = format!("node {node} runs an older version, or is not connected: start it with this version");
            &why
        }
        Err(NotChanged::NoQuorum) => {
            "after this change, no majority of the voters would be connected and up to date: first repair the members that \
             are missing, stalled or short of disk space, or add a member"
        }
        Err(NotChanged::Taken(node)) => {
            why = format!("node {node} already uses one of these addresses: each node needs its own");
            &why
        }
        Err(NotChanged::Behind) => {
            "the node is not connected, is stalled or short of disk space, or has not caught up, so it cannot become a voter \
             yet: try again when it has caught up"
        }
        Err(NotChanged::TooMany) => "the cluster already has the maximum number of members: remove one first",
        Err(NotChanged::TooLarge) => {
            "the members' addresses, names and URLs would exceed their limit: use shorter ones"
        }
        Err(NotChanged::LeadsAlone) => "this node is the leader, and no other member can take over now",
    };
    plain(out, request, Status::NotExecuted, Reason::CannotChange, text);
}

/// Encodes a 200 reply with a body.
pub(super) fn body(out: &mut Vec<u8>, request: RequestId, revision: Index, body: ReplyBody<'_>) {
    with_trailer(out, request, revision, body, &[]);
}

fn with_trailer(out: &mut Vec<u8>, request: RequestId, revision: Index, body: ReplyBody<'_>, trailer: &[u8]) {
    Reply { header: ok_header(request, revision), leader: None, body, trailer }.encode(out);
}

fn ok_header(request: RequestId, revision: Index) -> ReplyHeader {
    ReplyHeader { request, status: Status::Ok, reason: Reason::None, effect: Effect::None, revision }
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
