//! One call, from its request to its status. gRPC and the gateway differ only in how messages are framed.

pub mod admission;
pub mod charges;
pub mod context;
mod conversion;
pub mod headers;
pub mod inbox;
pub mod open;
pub mod pool;
pub mod reply;
mod timing;
pub mod work;

use base::account::{PREPAID_BYTES, Reservation, Share};
use base::time::Time;
use engine::service::{Confirmation, Denial, Doubt, Identity};
use engine::slow::{Ending, Timer};
use etcd_wire::protobuf::{Fields, Value};
use protocol::Index;

use self::charges::Charges;
use self::context::{Context, Halt, Operation};
use self::conversion::Conversion;
use self::headers::Headers;
use self::inbox::{Inbox, PREFIX_BYTES};
use self::reply::Reply;
use self::work::{Task, Work};
use crate::RequestKind;
use crate::etcd::json;
use crate::etcd::methods::{Method, Shape};
use crate::etcd::status::{Code, Status};
use crate::etcd::{metrics, pages};
use crate::http::{ErrorCode, Head, StreamId, Transport};
use crate::pace::Pace;
use crate::rates::Pass;
use timing::Ration;

const GRPC: Head = Head { status: 200, content_type: "application/grpc", length: None };
const JSON: &str = "application/json";

#[derive(Default)]
pub struct Call {
    pub stream: StreamId,
    pub headers: Headers,
    /// `None` only for a call that has failed from the start.
    pub method: Option<&'static Method>,
    /// The reason for which the call is to be ended.
    pub failure: Option<Status>,
    /// The time at which the client stops waiting. The call does nothing after it.
    pub deadline: Option<Time>,
    /// The call's operation is its wait for a leader.
    is_held: bool,
    pub inbox: Inbox,
    pub work: Work,
    /// The login of the call's token, once the token has been checked.
    pub login: Option<Identity>,
    /// The compaction revision when the call first ran. Its reply reads no earlier revision.
    pub compacted: Option<Index>,
    /// The store's revision when the call began to wait for its client or its connection.
    waits_from: Option<Index>,
    reply: Reply,
    /// The reply is being converted to JSON.
    conversion: Option<Box<Conversion>>,
    /// The reply is the call's last.
    is_answered: bool,
    has_head: bool,
    /// Some bytes of the reply have been sent.
    is_mid_message: bool,
    /// The reservation is that of this one message, whose largest piece exceeds the largest claim.
    has_large_reply: bool,
    /// The time since which the call has waited for its client.
    pub stalled_since: Option<Time>,
    pub opened: Time,
    /// The code of the call's status, once it has one.
    pub code: Option<u8>,
    charges: Charges,
    /// The memory for a reply that the call collects. The context has it while the call runs.
    pub reservation: Reservation,
    /// The bytes that the client has sent and received on this stream.
    moved: u64,
    pace: Pace,
    pub is_ready: bool,
    /// The timer runs from the end of the request.
    pub timer: Timer,
    pub ending: Ending,
    /// The call was reported as pending.
    is_reported: bool,
    reply_bytes: usize,
    pub pass: Pass,
    ration: Ration,
}

/// The sending side of a connection, through which a call writes its reply.
pub struct Outlet<'a> {
    pub transport: &'a mut Transport,
    pub out: &'a mut Vec<u8>,
    /// The length of `out` at which calls must pause.
    pub out_max: usize,
}

impl Call {
    /// Prepares a call that has ended for the next one.
    #[inline]
    pub fn clear(&mut self) {
        self.headers.clear();
        self.inbox.clear();
        self.reply.clear();
        (self.code, self.has_large_reply) = (None, false);
        (self.failure, self.login, self.conversion, self.stalled_since, self.moved) = Default::default();
        (self.is_answered, self.has_head, self.is_mid_message, self.is_ready, self.is_held) = Default::default();
        self.pace = Pace::default();
        self.compacted = None;
        self.waits_from = None;
        (self.timer, self.ending, self.is_reported, self.reply_bytes, self.pass) = Default::default();
    }

    #[inline]
    pub fn kind(&self) -> RequestKind {
        self.method.map_or(RequestKind::Other, |method| method.kind)
    }

    /// The first key of the request of a call that has ended, or nothing.
    #[cold]
    pub fn first_key(&mut self) -> &[u8] {
        let key = self
            .method
            .and_then(|method| Some(method.first_key(self.inbox.first(method, self.headers.is_grpc).ok()??)));
        key.unwrap_or_default()
    }

    /// Whether the call may stay open for any time.
    pub fn is_open_ended(&self) -> bool {
        self.method.is_some_and(Method::is_stream) || matches!(self.work.task, Task::Waiting(_))
    }

    /// The key that the call will probably read, if it has just got its read permit.
    #[inline]
    pub fn permitted_key(&self) -> Option<&[u8]> {
        if !matches!(self.work.operation, Operation::Done) || !self.headers.is_grpc {
            return None;
        }
        // Clients write the key first, so the rest of the request need not be decoded for a guess.
        let (_, Value::Bytes(key)) = Fields(self.inbox.peek()?).next()? else { return None };
        Some(key)
    }

    /// The lowest compaction revision from `floor` on that the call needs in order to finish a reply (C-97).
    pub fn history_needed_after(&self, floor: Index) -> Option<Index> {
        let reads_at = match &self.work.task {
            Task::Watching(watches) => return watches.history_needed_after(self.has_output(), floor),
            // These can last for any time, and never read a past revision.
            Task::Renewing(_) | Task::Reporting(_) | Task::Saving(_) => return None,
            // A search whose revision is compacted begins again.
            Task::Waiting(_) if !self.has_output() => return None,
            Task::Observing(observer) if !self.has_output() => {
                return observer.history_needed_after().filter(|needed| *needed >= floor);
            }
            Task::Streaming(listing, _) => Some(listing.oldest_revision()),
            _ => self.reply.oldest_revision(),
        };
        // The call may read much later revisions than the compaction revision at its start.
        let is_overtaken = reads_at.or(self.waits_from).is_some_and(|revision| revision < floor);
        self.compacted.filter(|_| !is_overtaken).map(|compacted| compacted.max(floor))
    }

    /// Whether the call waits for flow control.
    pub fn has_output(&self) -> bool {
        !self.reply.is_empty()
    }

    /// Runs an admitted call until it halts, or has ended well.
    #[inline]
    pub fn run(&mut self, context: &mut Context<'_>, outlet: &mut Outlet<'_>) -> Result<(), Halt> {
        if self.headers.is_grpc && self.method.is_some_and(Method::is_stream) {
            self.send_head(GRPC, outlet);
        }
        loop {
            if self.conversion.is_some() {
                self.convert(context)?;
            }
            self.send(context, outlet)?;
            if self.is_answered {
                self.end(outlet);
                return Ok(());
            }
            if outlet.out.len() >= outlet.out_max {
                return Err(Halt::Paused);
            }
            self.next_reply(context, self.method.expect("a call without a method has failed"), outlet)?;
        }
    }

    /// Ends the call with an error. The gateway sends an error as a last reply, which may halt like any other.
    #[cold]
    pub fn fail(&mut self, status: &Status, context: &mut Context<'_>, outlet: &mut Outlet<'_>) -> Result<(), Halt> {
        self.code.get_or_insert(status.code as u8);
        let has_promised_length = self.has_head && !self.headers.is_grpc && !self.method.is_some_and(Method::is_stream);
        if self.is_mid_message || has_promised_length {
            outlet.transport.reset(self.stream, ErrorCode::Internal, outlet.out);
            return Ok(());
        }
        if self.headers.is_grpc {
            let (code, text) = ((status.code as u8).to_string(), status.trailer());
            let trailers = [("grpc-status", code.as_bytes()), ("grpc-message", &text)];
            outlet.transport.finish(self.stream, (!self.has_head).then_some(GRPC), &trailers, outlet.out);
            return Ok(());
        }
        let (content_type, body) = if self.has_head {
            (JSON, json::stream_error(status))
        } else if status.code == Code::NotFound && self.headers.path.starts_with(b"/v2/") {
            // Clients of the v2 API take a 404 with JSON for a missing key.
            ("text/plain; charset=utf-8", "404 page not found".to_owned())
        } else {
            (JSON, json::error(status, &pages::failure_fields(&self.headers.path, status)))
        };
        let body = body + "\n";
        self.send_head(Head { status: status.http(), content_type, length: Some(body.len()) }, outlet);
        self.reply.clear();
        self.reply.bytes.extend(body.bytes());
        self.deadline = None;
        // A further error can only reset the stream.
        self.login.get_or_insert(Identity::NONE);
        (self.conversion, self.is_answered, self.is_mid_message) = (None, true, true);
        self.run(context, outlet)
    }

    /// Makes the next reply, if there is one, and frames it.
    #[inline]
    fn next_reply(&mut self, context: &mut Context<'_>, method: &Method, outlet: &mut Outlet<'_>) -> Result<(), Halt> {
        let prefix = if self.headers.is_grpc { PREFIX_BYTES } else { 0 };
        self.reply.bytes.resize(prefix, 0);
        let handled = self.judge(context, method, outlet);
        // A handler that waits for memory may have dropped the reply, with its prefix.
        if handled.is_err() || self.reply.len() == prefix {
            self.reply.clear();
            return handled;
        }
        let length = self.reply.len() - prefix;
        self.reply_bytes += length;
        if method.is_stream() {
            context.scratch.counts.stream_sent(method);
        }
        if self.headers.is_grpc {
            let length = u32::try_from(length)
                .ok()
                .filter(|length| *length <= i32::MAX as u32)
                .ok_or(Status::REPLY_ABOVE_2_GIB)?;
            self.reply.bytes[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
        } else if !matches!(method.shape, Shape::Page(..)) {
            self.conversion = Some(Box::default());
        }
        Ok(())
    }

    /// Like [`Call::handle`], but a request that this node denies waits to be handled again (C-394).
    #[inline]
    fn judge(&mut self, context: &mut Context<'_>, method: &Method, outlet: &mut Outlet<'_>) -> Result<(), Halt> {
        if self.work.confirmation == Confirmation::Asked {
            // The other watches of a stream go on.
            let Task::Watching(watches) = &mut self.work.task else { return Err(Halt::Wait) };
            return watches.next(context, &mut self.reply);
        }
        // A stream begins to judge when it takes a request.
        if self.work.is_untouched() && !method.takes_stream() {
            context.service.begin_judging(context.connection, self.work.confirmation);
        }
        let handled = self.handle(context, method, outlet);
        let is_denied = matches!(&handled, Err(Halt::Failed(status)) if status.is_denial());
        let tag = context.call(0).tag;
        match context.service.end_judging(context.connection, tag, &mut self.work.confirmation, is_denied) {
            Ok(()) => handled,
            Err(Doubt::Waits) => Err(Halt::Wait),
            Err(Doubt::Paused) => Err(Halt::Paused),
            Err(Doubt::Unconfirmed(refusal)) => Err(refusal.into()),
        }
    }

    /// Runs the method's handler once.
    #[inline]
    fn handle(&mut self, context: &mut Context<'_>, method: &Method, outlet: &mut Outlet<'_>) -> Result<(), Halt> {
        if method.takes_stream() && self.inbox.has_changed && self.inbox.first(method, self.headers.is_grpc)?.is_none()
        {
            self.await_messages(outlet)?;
        }
        let (is_ended, work, reply) = (self.inbox.is_ended, &mut self.work, &mut self.reply);
        let request = self.inbox.first(method, self.headers.is_grpc)?.filter(|_| self.ration != Ration::None);
        match (method.shape, &work.task) {
            (Shape::Unary(handler) | Shape::Repeated(handler) | Shape::Page(_, handler), _) => {
                let Some(request) = request else { return self.await_request(context, outlet) };
                let is_page = matches!(method.shape, Shape::Page(..));
                self.stalled_since = None;
                handler(context, if is_page { &self.headers.path } else { request }, work, reply)?;
                self.is_answered = !method.is_stream() || matches!(work.task, Task::Finished);
                return Ok(());
            }
            (Shape::Watch, Task::New) => work.task = Task::Watching(Box::default()),
            (Shape::KeepAlive, Task::New) => work.task = Task::Renewing(Box::default()),
            _ => {}
        }
        match (&mut work.task, request) {
            (Task::Watching(watches), _) if watches.has_lost_leader && self.headers.needs_leader => {
                return Err(Status::NO_LEADER.into());
            }
            (Task::Watching(watches), Some(request)) if !watches.is_between_fragments() => {
                context.service.begin_judging(context.connection, work.confirmation);
                watches.request(context, request, reply)?
            }
            (Task::Watching(watches), _) => return watches.next(context, reply),
            (Task::Renewing(renewals), Some(request)) if renewals.has_capacity(&context.service.ledger) => {
                context.service.begin_judging(context.connection, work.confirmation);
                if context.connection.denial() != Denial::Final {
                    context.service.check_logged_in(context.connection)?;
                }
                renewals.request(context, request)?
            }
            (Task::Renewing(renewals), None) if renewals.is_empty() && is_ended => self.is_answered = true,
            (Task::Renewing(renewals), _) => return renewals.next(context, reply),
            _ => unreachable!("the task was set above"),
        }
        if let Some(length) = request.map(<[u8]>::len) {
            self.inbox.pop(length);
            self.work.confirmation = Confirmation::None;
            context.scratch.counts.stream_received(method);
            self.ration.take();
            // One run may create many watches, and each must see the charges of those before it.
            self.count(&mut context.holder());
        }
        Ok(())
    }

    /// Replaces the reply with its JSON.
    fn convert(&mut self, context: &mut Context<'_>) -> Result<(), Halt> {
        let Some((conversion, method)) = self.conversion.as_mut().zip(self.method) else { return Ok(()) };
        conversion.run(context, method, &mut self.reply)?;
        self.conversion = None;
        self.reservation = Reservation::default();
        self.count(&mut context.holder());
        context.end_reservation();
        Ok(())
    }

    /// Sends the reply, as far as flow control and the connection's output limit allow.
    #[inline]
    fn send(&mut self, context: &mut Context<'_>, outlet: &mut Outlet<'_>) -> Result<(), Halt> {
        if self.reply.is_empty() {
            return Ok(());
        }
        if self.headers.is_grpc && !self.is_mid_message {
            let needed = self.reply.bytes_to_send(context);
            if needed > PREPAID_BYTES && needed > context.service.ledger.largest(Share::Replies) {
                context.claim_beyond_largest(needed)?;
                self.has_large_reply = true;
            }
        }
        self.send_head(self.head(), outlet);
        while !self.headers.is_head && !self.reply.is_empty() {
            let window = outlet.transport.window(self.stream);
            self.stalled_since = (window == 0).then(|| self.stalled_since.unwrap_or(context.service.now()));
            if window == 0 || outlet.out.len() >= outlet.out_max {
                return Err(if window == 0 { Halt::Wait } else { Halt::Paused });
            }
            let bytes = self.reply.next(context).map_err(Halt::while_replying)?;
            // Clients of the gateway expect each message of an HTTP/1.1 stream in one chunk.
            let is_chunk = !outlet.transport.is_http2() && self.method.is_some_and(Method::is_stream);
            let sent =
                if is_chunk { bytes.len() } else { bytes.len().min(window).min(outlet.out_max - outlet.out.len()) };
            outlet.transport.send_data(self.stream, &bytes[..sent], outlet.out);
            self.reply.take(sent);
            self.moved += sent as u64;
            self.is_mid_message = true;
        }
        self.is_mid_message = false;
        self.reply.clear();
        if std::mem::take(&mut self.has_large_reply) {
            context.end_reservation();
        }
        Ok(())
    }

    #[inline]
    fn end(&mut self, outlet: &mut Outlet<'_>) {
        self.code.get_or_insert(metrics::OK);
        self.send_head(self.head(), outlet);
        let trailers: &[(&str, &[u8])] = if self.headers.is_grpc { &[("grpc-status", b"0")] } else { &[] };
        outlet.transport.finish(self.stream, None, trailers, outlet.out);
    }

    #[inline]
    fn head(&self) -> Head {
        let content_type = match self.method.map(|method| method.shape) {
            _ if self.headers.is_grpc => return GRPC,
            Some(Shape::Page(content_type, _)) => content_type,
            _ => JSON,
        };
        Head {
            status: 200,
            content_type,
            length: (!self.method.is_some_and(Method::is_stream)).then(|| self.reply.len()),
        }
    }

    #[inline]
    fn send_head(&mut self, head: Head, outlet: &mut Outlet<'_>) {
        if !std::mem::replace(&mut self.has_head, true) {
            outlet.transport.send_head(self.stream, head, outlet.out);
        }
    }
}
