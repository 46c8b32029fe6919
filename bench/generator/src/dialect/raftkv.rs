//! The raftkv protocol, without sessions: a lost request counts as failed and is not retried.

use client::Access;
use protocol::RequestId;
use protocol::command::Command;
use protocol::format::{Hello, HelloReply, negotiate};
use protocol::frame::{self, Frame};
use protocol::reply::{Reason, Reply, ReplyBody, Status};
use protocol::request::{Request as Frames, RequestHeader, Scan, ViewId};

use super::{Answer, Dialect, Protocol, ProtocolError, Replies, Request};
use crate::load::workload::Kind;

pub static RAFTKV: Protocol = Protocol {
    kinds: &Kind::ALL,
    value_bytes_max: 1024 * 1024,
    open: |access, out| Box::new(Raftkv::new(access, out)),
};

/// The largest accepted frame, which holds a scan page or a value.
pub(super) const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The id of requests whose replies are ignored. The id of any other request is its slot number plus one.
const IGNORED: RequestId = RequestId(u64::MAX);

/// The client state of one connection to raftkv.
pub(super) struct Raftkv {
    welcome: bool,
    /// Whether the reply to LOGIN is outstanding. Requests wait for it, so that their latency excludes the login.
    logs_in: bool,
}

impl Dialect for Raftkv {
    fn is_ready(&self) -> bool {
        self.welcome && !self.logs_in
    }

    fn ask(&mut self, slot: u32, request: &Request<'_>, out: &mut Vec<u8>) {
        let header = RequestHeader { request: RequestId(u64::from(slot) + 1), ..RequestHeader::default() };
        let Request { kind, key, value, keys } = *request;
        let asked = match kind {
            Kind::Create => Frames::Write(Command::Put { key, value }),
            Kind::Update => Frames::Write(Command::Update { key, value }),
            Kind::Read | Kind::ReadThenUpdate => Frames::Get { key },
            Kind::Scan => {
                Frames::Scan(Scan { view: None, from: key, to: &[], limit: keys, keys_only: false, count_only: false })
            }
        };
        asked.encode(&header, out);
    }

    fn take(&mut self, input: &[u8], out: &mut Vec<u8>, replies: &mut Replies) -> Result<usize, ProtocolError> {
        let split = frame::split(input, FRAME_BYTES_MAX).map_err(|error| ProtocolError(error.to_string()))?;
        let Some((frame, bytes)) = split else { return Ok(0) };
        if !self.welcome {
            self.welcome(&frame)?;
            return Ok(bytes);
        }
        let reply = Reply::decode(&frame).map_err(|error| ProtocolError(error.to_string()))?;
        if self.logs_in {
            if reply.header.status != Status::Ok {
                return Err(ProtocolError(error_text(&reply)));
            }
            self.logs_in = false;
            return Ok(bytes);
        }
        match reply.header.request {
            IGNORED => Ok(bytes),
            RequestId(0) => Err(ProtocolError(error_text(&reply))),
            RequestId(id) => {
                if let Some(view) = opened_view(&reply) {
                    let header = RequestHeader { request: IGNORED, ..RequestHeader::default() };
                    Frames::CloseView(view).encode(&header, out);
                }
                let slot =
                    u32::try_from(id - 1).map_err(|_| ProtocolError("a reply that matches no request".into()))?;
                replies.push((slot, answer(&reply)));
                Ok(bytes)
            }
        }
    }
}

impl Raftkv {
    pub(super) fn new(access: &Access, out: &mut Vec<u8>) -> Self {
        access.greet(&Hello::client(), out);
        Self { welcome: false, logs_in: access.user().is_some() }
    }

    fn welcome(&mut self, frame: &Frame<'_>) -> Result<(), ProtocolError> {
        match HelloReply::decode(frame) {
            Ok(HelloReply::Accepted(theirs)) if negotiate(&Hello::client(), &theirs).is_ok() => {
                self.welcome = true;
                Ok(())
            }
            Ok(HelloReply::Refused(refusal)) => Err(ProtocolError(refusal.text)),
            _ => Err(ProtocolError("it does not speak this protocol".into())),
        }
    }
}

/// Returns the id of the point-in-time view that the server opened for a scan, so that the caller can close the view
/// immediately.
fn opened_view(reply: &Reply<'_>) -> Option<ViewId> {
    match &reply.body {
        ReplyBody::Page(page) => page.view,
        _ => None,
    }
}

fn answer(reply: &Reply<'_>) -> Answer {
    match (reply.header.status, reply.header.reason) {
        (Status::Ok | Status::Created, _) => Answer::Done,
        (Status::NotFound, _) => Answer::Missing,
        (Status::Redirect, _) | (_, Reason::NoLeader | Reason::Stopping) => {
            Answer::Redirect { why: error_text(reply), leader: reply.leader.map(|leader| leader.address.to_owned()) }
        }
        _ => Answer::Failed(error_text(reply)),
    }
}

fn error_text(reply: &Reply<'_>) -> String {
    match (&reply.body, reply.header.reason) {
        (ReplyBody::Message(text), _) => (*text).to_owned(),
        (_, Reason::None) => reply.header.status.to_string(),
        (_, reason) => format!("{}: {reason}", reply.header.status),
    }
}

#[cfg(test)]
mod tests {
    use protocol::reply::{Effect, LeaderHint, ReplyHeader};
    use protocol::{Index, NodeId};

    use super::*;

    fn welcomed() -> Raftkv {
        let (mut incoming, mut out) = (Vec::new(), Vec::new());
        let mut dialect = Raftkv::new(&Access::default(), &mut out);
        assert!(frame::split(&out, 1024).expect("a frame").is_some() && !dialect.is_ready());
        HelloReply::Accepted(Hello::client()).encode(&mut incoming);
        assert_eq!(dialect.take(&incoming[..incoming.len() - 1], &mut out, &mut Vec::new()), Ok(0));
        assert_eq!(dialect.take(&incoming, &mut out, &mut Vec::new()), Ok(incoming.len()));
        assert!(dialect.is_ready());
        dialect
    }

    fn take(dialect: &mut Raftkv, bytes: &[u8]) -> Result<Replies, ProtocolError> {
        let mut replies = Vec::new();
        dialect.take(bytes, &mut Vec::new(), &mut replies).map(|_| replies)
    }

    fn reply(request: u64, status: Status, reason: Reason, leader: Option<LeaderHint<'_>>) -> Vec<u8> {
        let header =
            ReplyHeader { request: RequestId(request), status, reason, effect: Effect::None, revision: Index(0) };
        let mut bytes = Vec::new();
        Reply { header, leader, body: ReplyBody::Empty, trailer: &[] }.encode(&mut bytes);
        bytes
    }

    #[test]
    fn replies_carry_their_slot_and_the_leader_hint() {
        let mut dialect = welcomed();
        let mut out = Vec::new();
        let next = |dialect: &mut Raftkv, bytes: &[u8]| take(dialect, bytes).expect("it is valid").remove(0);
        dialect.ask(6, &Request { kind: Kind::Create, key: b"k", value: b"v", keys: 0 }, &mut out);
        let (frame, _) = frame::split(&out, 1024).expect("a frame").expect("whole");
        assert_eq!(Frames::id(&frame), Some(RequestId(7)));
        assert_eq!(next(&mut dialect, &reply(7, Status::Created, Reason::None, None)), (6, Answer::Done));
        assert_eq!(next(&mut dialect, &reply(1, Status::NotFound, Reason::None, None)), (0, Answer::Missing));
        let hint = LeaderHint { node: NodeId(1), address: "127.0.0.1:7410" };
        let (_, elsewhere) = next(&mut dialect, &reply(1, Status::Redirect, Reason::NotLeader, Some(hint)));
        assert!(
            matches!(&elsewhere, Answer::Redirect { leader: Some(leader), .. } if leader == hint.address),
            "{elsewhere:?}"
        );
        let (_, failed) = next(&mut dialect, &reply(1, Status::Exists, Reason::None, None));
        assert_eq!(failed, Answer::Failed("409 exists".to_owned()));
    }

    #[test]
    fn corrupt_frames_and_other_protocols_break_the_connection() {
        let mut damaged = reply(1, Status::Ok, Reason::None, None);
        *damaged.last_mut().expect("not empty") ^= 1;
        assert!(take(&mut welcomed(), &damaged).is_err());
        assert!(take(&mut welcomed(), &reply(0, Status::TooLarge, Reason::FrameTooLarge, None)).is_err());
        let mut greeting = Raftkv::new(&Access::default(), &mut Vec::new());
        assert!(take(&mut greeting, b"HTTP/1.1 400 Bad Request\r\n").is_err());
    }
}
