//! The native protocol: length-prefixed frames with checksums. A client starts with a HELLO, and replies may arrive in any order.

mod greeting;
mod replies;
mod requests;

use std::sync::Arc;

use base::metrics::Counter;
use engine::replica::Published;
use engine::service::{Confirmation, Connection, Doubt, Refusal, Response, SHORT_READ_BYTES, Service, Tag};
use protocol::command::{Command, LEASES_KEPT_MAX};
use protocol::frame::{self, FrameError};
use protocol::repeated::RepeatedEvents;
use protocol::reply::{Reason, Status};
use protocol::request::Request;
use protocol::{Kind, NodeId, RequestId};

use crate::protocols::{After, Step, Turn};
use crate::rates::Pass;
use crate::requests::Counts;
use crate::{Host, RequestKind, limits};
pub use replies::write_body;

/// The position of a frame's kind.
const KIND_AT: usize = 12;
/// The position of the session id in a request.
const SESSION_AT: usize = frame::HEADER_BYTES + 8;
/// The offset of the command in a WRITE frame.
const COMMAND_AT: usize = frame::HEADER_BYTES + protocol::request::WRITE_HEAD_BYTES;

pub(crate) struct FrontEnd {
    node: NodeId,
    published: Arc<Published>,
    counts: Counts,
    /// The serial number and encoded frame of the last event batch that went to several watches. The frame is not cached until the batch
    /// is sent to a second watch (C-47).
    shared_events: (Option<u64>, RepeatedEvents),
}

#[derive(Debug, Default)]
pub(crate) struct Client {
    stage: Stage,
    /// Another thread verifies a login (C-62) or builds a report. No further input is processed until the result is known.
    is_waiting: bool,
    /// The state of the next request, if this node has denied it (C-394).
    confirmation: Confirmation,
    /// The state of the next request under a rate limit.
    pass: Pass,
    /// The bytes of watch events that were encoded and are not known to be sent.
    event_bytes: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The HELLO has not arrived yet.
    #[default]
    Greeting,
    Open,
    /// The client wants a snapshot. It may log in before the host takes the connection over.
    Backup,
}

impl Client {
    pub(crate) fn is_greeting(&self) -> bool {
        self.stage == Stage::Greeting
    }

    /// Sends the connection error of a client that is closed for memory. The status is 503 even if writes are in
    /// flight, because released clients take a 504 for the end of a watch, or for a wrong password.
    pub(crate) fn fail_connection(&self, why: &str, out: &mut Vec<u8>) {
        if self.stage == Stage::Open {
            let text = format!("{why}; the connection is closed, and its unanswered writes may have taken effect");
            replies::plain(out, RequestId(0), Status::NotExecuted, Reason::Overload, &text);
        }
    }

    /// Returns the final result of starting a request, or the step with which it waits to be started again (C-394).
    #[inline]
    fn end_judging<T>(
        &mut self,
        service: &mut Service,
        connection: &mut Connection,
        result: Result<T, Refusal>,
    ) -> Result<Result<T, Refusal>, Step> {
        let is_denied = result.as_ref().is_err_and(|refusal| refusal.reason() == Reason::Denied);
        match service.end_judging(connection, Tag::default(), &mut self.confirmation, is_denied) {
            Ok(()) => Ok(result),
            Err(Doubt::Unconfirmed(refusal)) => Ok(Err(refusal)),
            Err(Doubt::Waits) => Err(Step::Waits),
            Err(Doubt::Paused) => Err(Step::Paused),
        }
    }

    /// Returns the part of `sent` bytes that were not events.
    #[inline]
    pub(crate) fn without_events(&mut self, sent: usize) -> usize {
        let events = sent.min(self.event_bytes);
        self.event_bytes -= events;
        sent - events
    }
}

impl FrontEnd {
    pub(crate) fn new(node: NodeId, published: Arc<Published>, counts: Counts) -> FrontEnd {
        FrontEnd { node, published, counts, shared_events: Default::default() }
    }

    pub(crate) fn take(&mut self, client: &mut Client, turn: &mut Turn<'_>) -> Step {
        loop {
            if let Err(step) = self.take_frame(client, turn) {
                return step;
            }
        }
    }

    #[inline]
    pub(crate) fn respond(
        &mut self,
        client: &mut Client,
        tag: Tag,
        response: Response<'_>,
        host: &dyn Host,
        out: &mut Vec<u8>,
    ) -> After {
        let after = match &response {
            Response::Login(result) => {
                client.is_waiting = false;
                result.as_ref().map_or(After::Close, |()| After::Read)
            }
            Response::Confirmation(confirmation) => {
                client.confirmation = *confirmation;
                return After::Read;
            }
            Response::Diagnostics(_) => {
                client.is_waiting = false;
                After::Read
            }
            Response::Events(_) => {
                let before = out.len();
                self.encode(tag, response, host, out);
                client.event_bytes += out.len() - before;
                return After::Nothing;
            }
            _ => After::Nothing,
        };
        self.encode(tag, response, host, out);
        after
    }

    #[inline]
    pub(crate) fn buffer_bytes(&self) -> usize {
        self.shared_events.1.capacity()
    }

    pub(crate) fn release_buffers(&mut self) {
        self.shared_events = Default::default();
    }

    #[inline]
    fn take_frame(&mut self, client: &mut Client, turn: &mut Turn<'_>) -> Result<(), Step> {
        let bytes = turn.input.untaken();
        if client.is_waiting || client.confirmation == Confirmation::Asked {
            return Err(Step::Waits);
        }
        if bytes.is_empty() {
            return Err(Step::Needs(frame::HEADER_BYTES));
        }
        if turn.requests_left == 0 {
            return Err(Step::Again);
        }
        let kind = bytes.get(KIND_AT).map(|kind| Kind::from_wire(*kind).ok());
        // A renewal does not wait behind the connection's postponed reads, because its leases would expire.
        let may_renew = || turn.output.unsent().len() < turn.unsent_max && begins_with_renewal(bytes);
        if !(turn.may_reply() || may_renew()) || !may_take(turn.service, turn.connection, kind.flatten(), bytes) {
            return Err(Step::Paused);
        }
        match (client.stage, kind) {
            (Stage::Greeting, _) => return greeting::take_hello(client, turn),
            (Stage::Backup, Some(kind)) if kind != Some(Kind::Login) => return Err(self.authorise_backup(client, turn)),
            _ => {}
        }
        let sizes = turn.service.sizes();
        let value_bytes_max = match kind {
            None | Some(Some(Kind::Write)) if may_be_large(bytes) => sizes.large_value_bytes_max(),
            None | Some(Some(Kind::Write)) => sizes.extended_value_bytes_max(),
            Some(_) => sizes.value_bytes_max,
        };
        let mut bytes_max = frame::client_frame_bytes_max(base::limits::KEY_BYTES_MAX, value_bytes_max);
        if turn.service.must_log_in(turn.connection) {
            bytes_max = bytes_max.min(limits::UNAUTHENTICATED_REQUEST_BYTES_MAX);
        }
        let is_gated = turn.gate.is_on();
        if is_gated {
            pass_gate(client, turn, bytes_max)?;
        }
        let bytes = turn.input.untaken();
        match frame::split(bytes, bytes_max) {
            Ok(Some((frame, length))) => {
                let is_long_read = length > SHORT_READ_BYTES && kind != Some(Some(Kind::Write));
                if is_long_read && !turn.service.admits_read(turn.connection, length) {
                    return Err(Step::Paused);
                }
                let Turn { service, reader, sampler, host, connection, output, requests_left, .. } = turn;
                let host = &mut **host;
                let pending = output.pending();
                let out = output.out();
                let mut call = requests::Context { client, service, reader, sampler, host, connection, pending, out };
                let taken = self.take_request(&frame, &mut call);
                if matches!(taken, Err(Step::Paused | Step::Waits)) {
                    return taken;
                }
                client.confirmation = Confirmation::None;
                *requests_left -= 1;
                turn.input.take(length);
                if is_gated {
                    turn.gate.finish(turn.service.now(), &mut client.pass, 1, length);
                }
                taken
            }
            // The limit may be lower once the command's kind has arrived, so no large buffer is taken before that.
            Ok(None) if bytes.len() <= COMMAND_AT => Err(Step::Needs(
                frame::needed(bytes, bytes_max).map_or(frame::HEADER_BYTES, |whole| whole.min(COMMAND_AT + 1)),
            )),
            Ok(None) => Err(Step::Needs(frame::needed(bytes, bytes_max).unwrap_or(frame::HEADER_BYTES))),
            Err(error) => Err(self.refuse_stream(&error, client, turn)),
        }
    }

    fn authorise_backup(&self, client: &mut Client, turn: &mut Turn<'_>) -> Step {
        turn.service.begin_judging(turn.connection, client.confirmation);
        let authorised = turn.service.authorise(turn.connection, Some("snapshot save".to_owned()));
        let refusal = match client.end_judging(turn.service, turn.connection, authorised) {
            Ok(Ok(())) => return Step::Backup,
            Ok(Err(refusal)) => refusal,
            Err(step) => return step,
        };
        self.refuse(turn.output.out(), RequestId(0), RequestKind::Other, &refusal);
        Step::Close
    }

    /// Refuses input that cannot be split into frames any more.
    #[cold]
    fn refuse_stream(&self, error: &FrameError, client: &mut Client, turn: &mut Turn<'_>) -> Step {
        // The limit of a frame is lower without a user.
        turn.service.begin_judging(turn.connection, client.confirmation);
        let checked = turn.service.check_logged_in(turn.connection);
        let checked = match client.end_judging(turn.service, turn.connection, checked) {
            Ok(checked) => checked,
            Err(step) => return step,
        };
        turn.recorder.count(Counter::ClientConnectionsRefused);
        let bytes = turn.input.untaken();
        let refusal = match checked {
            Ok(()) => Refusal::invalid(error.reason(), error.to_string()),
            Err(refusal) if bytes.get(SESSION_AT..SESSION_AT + 8) == Some(&[0; 8]) => refusal,
            // A write in a session may be a retry of an executed write. The client would mistake a denial for that write's result (C-59).
            Err(_) => Refusal::not_now(Reason::SessionExpired, "this cluster needs a login"),
        };
        self.refuse(turn.output.out(), Request::id_of_prefix(bytes).unwrap_or_default(), RequestKind::Other, &refusal);
        Step::Close
    }
}

/// Makes the next request wait for its rate limit, if it must. A large request waits before it is read, so that it holds
/// no buffer meanwhile (C-143).
#[cold]
fn pass_gate(client: &mut Client, turn: &mut Turn<'_>, bytes_max: usize) -> Result<(), Step> {
    let bytes = turn.input.untaken();
    let Ok(length) = frame::needed(bytes, bytes_max) else { return Ok(()) };
    let is_limited = match frame::split(bytes, bytes_max) {
        Ok(Some((frame, _))) => !Request::decode(&frame).is_ok_and(|incoming| requests::is_exempt(&incoming.request)),
        // The largest renewal is read before it is judged.
        _ => length > frame::HEADER_BYTES + 64 + 8 * LEASES_KEPT_MAX,
    };
    if is_limited && !turn.gate.admit(turn.service, turn.connection, (&mut client.pass, 0), length) {
        return Err(Step::Limited);
    }
    Ok(())
}

/// Whether the service can accept a request of this kind now (C-26). Kinds that are cheap and are answered at once
/// are always accepted.
#[inline]
fn may_take(service: &Service, connection: &Connection, kind: Option<Kind>, input: &[u8]) -> bool {
    use Kind::*;
    match kind {
        Some(Write) => {
            let bytes = frame::needed(input, usize::MAX).unwrap_or(0);
            service.may_write() && service.admits_offered_write(connection, bytes)
                || service.may_renew() && begins_with_renewal(input)
        }
        Some(Get | GetEnd | Watch | SnapshotTake | Lead | MemberChange | Leases | Users | Login) => {
            service.may_read(connection) && service.may_pipeline(connection)
        }
        Some(Scan) => {
            let may_read = service.may_read(connection) && service.may_pipeline(connection);
            may_read && service.may_scan(connection) && !service.is_batch_full()
        }
        Some(Status) => service.may_report(connection),
        Some(CloseView) => !service.is_batch_full(),
        _ => true,
    }
}

/// Whether the write at the start of `input` is a large transaction, or is too incomplete to tell. Any other write
/// keeps the usual limit of its frame, because its entry needs no higher feature level (C-260).
#[inline]
fn may_be_large(input: &[u8]) -> bool {
    input.len() <= COMMAND_AT || Command::is_large(&input[COMMAND_AT..])
}

#[cold]
fn begins_with_renewal(input: &[u8]) -> bool {
    let bytes_max = frame::client_frame_bytes_max(0, LEASES_KEPT_MAX * size_of::<u64>());
    let Ok(Some((frame, _))) = frame::split(input, bytes_max) else { return false };
    Request::decode(&frame).is_ok_and(|incoming| matches!(incoming.request, Request::Write(Command::KeepLeases(_))))
}
