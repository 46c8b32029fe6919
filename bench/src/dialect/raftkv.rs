//! The raftkv protocol, without sessions: a lost request counts as failed and is not retried.

use protocol::command::Command;
use protocol::format::{negotiate, Hello, HelloReply};
use protocol::frame::{self, Frame};
use protocol::reply::{Reason, Reply, ReplyBody, Status};
use protocol::request::{Request as Frames, RequestHeader, Scan, ViewId};
use protocol::RequestId;

use super::{Answer, Dialect, ProtocolError, Request, Step};
use crate::workload::Kind;

/// The largest accepted frame, which holds a scan page or a value.
const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The id of requests whose replies are ignored. The id of any other request is its slot number plus one.
const IGNORED: RequestId = RequestId(u64::MAX);

/// The client state of one connection to raftkv.
pub(crate) struct Raftkv {
    welcome: bool,
    /// Whether the reply to LOGIN is outstanding. Requests wait for it, so that their latency excludes the login.
    logs_in: bool,
}

impl Dialect for Raftkv {
    const VALUE_BYTES_MAX: u32 = 1024 * 1024;

    fn new() -> Self {
        Self { welcome: false, logs_in: false }
    }

    fn greet(&mut self, out: &mut Vec<u8>) {
        Hello::client().encode(out);
    }

    fn greet_as(&mut self, access: &client::Access, out: &mut Vec<u8>) {
        access.greet(&Hello::client(), out);
        self.logs_in = access.user().is_some();
    }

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

    fn next(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<Step, ProtocolError> {
        let split = frame::split(input, FRAME_BYTES_MAX).map_err(|error| ProtocolError(error.to_string()))?;
        let Some((frame, bytes)) = split else { return Ok(Step::More) };
        if !self.welcome {
            self.welcome(&frame)?;
            return Ok(Step::Consumed { bytes });
        }
        let reply = Reply::decode(&frame).map_err(|error| ProtocolError(error.to_string()))?;
        if self.logs_in {
            if reply.header.status != Status::Ok {
                return Err(ProtocolError(error_text(&reply)));
            }
            self.logs_in = false;
            return Ok(Step::Consumed { bytes });
        }
        match reply.header.request {
            IGNORED => Ok(Step::Consumed { bytes }),
            RequestId(0) => Err(ProtocolError(error_text(&reply))),
            RequestId(id) => {
                if let Some(view) = opened_view(&reply) {
                    let header = RequestHeader { request: IGNORED, ..RequestHeader::default() };
                    Frames::CloseView(view).encode(&header, out);
                }
                let slot =
                    u32::try_from(id - 1).map_err(|_| ProtocolError("a reply that matches no request".into()))?;
                Ok(Step::Answered { bytes, slot, answer: answer(&reply) })
            }
        }
    }

    fn supports(_: Kind) -> bool {
        true
    }
}

impl Raftkv {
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

/// Returns the id of the point-in-time view that the server opened for a scan, so that the caller can close the view immediately.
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
        let mut dialect = Raftkv::new();
        let (mut incoming, mut out) = (Vec::new(), Vec::new());
        dialect.greet(&mut out);
        assert!(frame::split(&out, 1024).expect("a frame").is_some() && !dialect.is_ready());
        HelloReply::Accepted(Hello::client()).encode(&mut incoming);
        assert_eq!(dialect.next(&incoming[..incoming.len() - 1], &mut out), Ok(Step::More));
        assert_eq!(dialect.next(&incoming, &mut out), Ok(Step::Consumed { bytes: incoming.len() }));
        assert!(dialect.is_ready());
        dialect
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
        let next = |dialect: &mut Raftkv, bytes: &[u8]| match dialect.next(bytes, &mut Vec::new()) {
            Ok(Step::Answered { slot, answer, .. }) => (slot, answer),
            other => panic!("{other:?}"),
        };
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
        assert!(welcomed().next(&damaged, &mut Vec::new()).is_err());
        assert!(welcomed().next(&reply(0, Status::TooLarge, Reason::FrameTooLarge, None), &mut Vec::new()).is_err());
        assert!(Raftkv::new().next(b"HTTP/1.1 400 Bad Request\r\n", &mut Vec::new()).is_err());
    }
}
