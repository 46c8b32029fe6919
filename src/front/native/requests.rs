//! Turns request frames into calls of the service.

use base::time::Span;
use engine::limits;
use engine::service::{
    Answer, Call, Confirmation, Connection, PastQuery, Query, Refusal, Response, Route, Service, Write,
};
use kv::Reader;
use protocol::command::Command;
use protocol::reply::{Reason, ReplyBody, Status};
use protocol::request::{Incoming, LogLevel, Request, RequestHeader};
use protocol::{Frame, Index, Kind, RequestId};

use super::{Client, FrontEnd, replies};
use crate::protocols::Step;
use crate::sampler::Sampler;
use crate::{Host, Protocol, RequestKind};

/// The parts of a [`Turn`](crate::protocols::Turn) that a request may use while it borrows the input.
pub(super) struct Context<'a> {
    pub(super) client: &'a mut Client,
    pub(super) service: &'a mut Service,
    pub(super) reader: &'a mut Reader,
    pub(super) sampler: &'a mut Sampler,
    pub(super) host: &'a mut dyn Host,
    pub(super) connection: &'a mut Connection,
    /// The bytes of earlier replies that the client may not have received yet.
    pub(super) pending: usize,
    pub(super) out: &'a mut Vec<u8>,
}

impl FrontEnd {
    /// Starts or refuses one request, unless it returns [`Step::Paused`] or [`Step::Waits`]. A frame that is not a
    /// request closes the connection, and so does a failed login (C-62).
    #[inline]
    pub(super) fn take_request(&mut self, frame: &Frame<'_>, context: &mut Context<'_>) -> Result<(), Step> {
        let decoded = Request::decode(frame);
        let result_bytes = match &decoded {
            Ok(Incoming { request: Request::Write(command), command: body, .. }) => {
                context.admit_write(command, body.len()).ok_or(Step::Paused)?
            }
            Ok(Incoming { request: Request::Users | Request::Roles, .. }) => {
                context.admit_list_of_users().ok_or(Step::Paused)?;
                0
            }
            _ => 0,
        };
        if let (Ok(Incoming { request, .. }), Confirmation::None) = (&decoded, context.client.confirmation) {
            self.counts.requests(kind_of(request), 1);
            if context.sampler.is_due() {
                context.sampler.add(
                    context.service,
                    context.connection,
                    Protocol::Native,
                    kind_of(request),
                    first_key(request),
                );
            }
        }
        let (id, kind, refusal) = match decoded {
            Ok(incoming) => match context.judge(&incoming)? {
                Ok(None) => {
                    context.service.charge_result(context.connection, result_bytes);
                    return Ok(());
                }
                // Answer local reads at once, so that the output limit stops a deep pipeline of them before it uses many credits.
                Ok(Some(answer)) => {
                    let Context { service, connection, reader, host, pending, out, .. } = context;
                    let pinned = reader.pin();
                    let has_capacity = service.admits_reply(&answer, connection, *pending, &pinned);
                    let respond = &mut |tag, response: Response<'_>| self.encode(tag, response, *host, out);
                    service.answer(answer, connection, has_capacity, &pinned, respond);
                    return Ok(());
                }
                Err(refusal) => (Some(incoming.header.request), kind_of(&incoming.request), refusal),
            },
            Err(error) => (Request::id(frame), RequestKind::Other, Refusal::invalid(error.reason(), error.to_string())),
        };
        self.refuse(context.out, id.unwrap_or_default(), kind, &refusal);
        if id.is_none() || frame.number() == Kind::Login as u8 {
            return Err(Step::Close);
        }
        Ok(())
    }
}

impl Context<'_> {
    /// Returns the bytes to charge for the write's result, or `None` if the write has to wait.
    #[inline]
    fn admit_write(&mut self, command: &Command<'_>, command_bytes: usize) -> Option<usize> {
        match command {
            Command::KeepLeases(_) => return self.service.admits_write(self.connection, 0).then_some(0),
            Command::Transaction(_) | Command::Program(_) | Command::DatedProgram(_) => {}
            Command::ChangeUsers(_) | Command::ChangeAuth(_) => {}
            _ => return self.service.admits_write(self.connection, command_bytes).then_some(0),
        }
        let pinned = self.reader.pin();
        let weight = command_bytes + self.service.stored_weight(self.connection, command, &pinned);
        self.service.admits_write(self.connection, weight).then_some(())?;
        let value_len = |key: &[u8]| pinned.get(key).map_or(0, |found| found.value.len());
        let bytes = Service::returned_bytes(self.connection, command, value_len);
        self.service.admits_result(self.connection, bytes).then_some(bytes)
    }

    /// Charges a list of the users or roles as a report. Returns `None` if it has to wait.
    #[cold]
    fn admit_list_of_users(&mut self) -> Option<()> {
        self.service.may_report(self.connection).then_some(())?;
        let users = &self.service.known_users().users;
        let rows = users.table().accounts.len() + users.roles().len();
        self.service.reported(self.connection, rows);
        Some(())
    }

    #[inline]
    fn judge(&mut self, incoming: &Incoming<'_>) -> Result<Result<Option<Answer>, Refusal>, Step> {
        self.service.begin_judging(self.connection, self.client.confirmation);
        let started = self.start(incoming);
        self.client.end_judging(self.service, self.connection, started)
    }

    #[inline]
    fn start(&mut self, incoming: &Incoming<'_>) -> Result<Option<Answer>, Refusal> {
        let RequestHeader { request: tag, session, sequence, explain, forward, read_mode, deadline_ms } =
            incoming.header;
        let deadline = self.service.now() + timeout(deadline_ms);
        let call = Call { explain, operation: operation_of(&incoming.request), ..Call::new(tag, deadline) };
        let query = match incoming.request {
            Request::Write(ref command) => {
                let (body, checksum) = (incoming.command, incoming.command_checksum);
                // Only the leader can give a receipt.
                let route = if forward && !explain { Route::Attempt } else { Route::Redirect };
                let write = Write { body, checksum, session, sequence, route };
                return self.service.submit(self.connection, call, command, write, self.reader).map(|()| None);
            }
            _ if session.0 != 0 || sequence.0 != 0 => {
                return Err(Refusal::invalid(Reason::Malformed, "only writes have a session and a sequence"));
            }
            Request::Get { key } => Query::Get(key),
            Request::GetEnd { key } => Query::Expiry(key),
            Request::Scan(scan) => Query::Scan { scan, with_expiry: false, revision: None, ends_at_limit: false },
            Request::ScanWithExpiry(scan) => {
                Query::Scan { scan, with_expiry: true, revision: None, ends_at_limit: false }
            }
            Request::ScanToLimit { scan, with_expiry } => {
                Query::Scan { scan, with_expiry, revision: None, ends_at_limit: true }
            }
            Request::ScanAt { scan, revision, with_expiry } => {
                Query::Scan { scan, with_expiry, revision: Some(revision), ends_at_limit: false }
            }
            Request::Versions { key, revision } | Request::VersionsWithStamps { key, revision } => {
                let with_stamps = matches!(incoming.request, Request::VersionsWithStamps { .. });
                Query::Past(PastQuery::Versions { key, newest: revision, with_stamps })
            }
            Request::RevisionAt { time } => Query::Past(PastQuery::RevisionAt(time)),
            Request::Revisions(span) => Query::Past(PastQuery::Revisions(span)),
            Request::Differences(span) => Query::Past(PastQuery::Differences(span)),
            Request::NextDifference(span) => Query::Past(PastQuery::NextDifference(span)),
            Request::History => Query::History,
            Request::ReadTransaction(transaction) => Query::Transaction(transaction),
            Request::Watch(watch) => Query::Watch { watch, with_previous: false },
            Request::WatchWithPrevious(watch) => Query::Watch { watch, with_previous: true },
            Request::Leases { after } => Query::Leases(after),
            Request::Users => Query::Users,
            Request::Roles => Query::Roles,
            ref other => return self.start_other(call, other).map(|()| None),
        };
        self.service.read(self.connection, call, query, read_mode)
    }

    /// Starts a request that neither reads nor writes the store.
    fn start_other(&mut self, call: Call, request: &Request<'_>) -> Result<(), Refusal> {
        let (Context { service, connection, out, host, .. }, tag) = (&mut *self, call.tag);
        match *request {
            Request::TakeSnapshot => service.take_snapshot(connection, call)?,
            Request::Lead(member) => service.transfer_leader(connection, tag, member)?,
            Request::ChangeMembers(change) => service.change_members(connection, tag, change)?,
            Request::CloseView(view) => service.close_view(connection, view).map(|()| replies::ok(out, tag))?,
            Request::Unwatch(watch) if service.unwatch(connection, watch) => {
                replies::ok(out, watch);
                replies::ok(out, tag);
            }
            Request::Unwatch(_) => replies::plain(out, tag, Status::NotFound, Reason::None, ""),
            Request::Login { user, password } => {
                service.log_in(connection, tag, user, password.0)?;
                self.client.is_waiting = true;
            }
            Request::Status => {
                service.check_logged_in(connection)?;
                service.reported(connection, 1);
                let status = host.status();
                replies::body(out, tag, status.applied_index, ReplyBody::Status(Box::new(status)));
            }
            Request::Members => {
                service.check_logged_in(connection)?;
                let members = host.members();
                replies::body(out, tag, members.commit, ReplyBody::Members(Box::new(members)));
            }
            Request::Diagnostics { query } => {
                service.check_logged_in(connection)?;
                host.diagnose(connection.id, tag, &connection.caller, query)?;
                self.client.is_waiting = true;
            }
            Request::LogLevel(request) => self.log_level(tag, request)?,
            _ => return Err(Refusal::invalid(Reason::UnknownKind, "this server does not know the request")),
        }
        Ok(())
    }

    /// Shows or changes the filter of the server log. The audit line is written before the change, because the new filter could suppress the line.
    fn log_level(&mut self, tag: RequestId, request: LogLevel<'_>) -> Result<(), Refusal> {
        let action = match request {
            LogLevel::Show => None,
            LogLevel::Change(filter) => Some(format!("log level {filter:.200}")),
            LogLevel::Reset => Some("log level reset".to_owned()),
        };
        self.service.check_knows_users()?;
        self.service.authorise(self.connection, action)?;
        let filter = self.host.log_level(request).map_err(|error| Refusal::invalid(Reason::Malformed, error))?;
        replies::body(self.out, tag, Index(0), ReplyBody::Message(&filter));
        Ok(())
    }
}

#[inline]
fn kind_of(request: &Request<'_>) -> RequestKind {
    use {Command::*, Request::*};
    match request {
        Get { .. }
        | GetEnd { .. }
        | Scan(_)
        | ScanWithExpiry(_)
        | ScanToLimit { .. }
        | ScanAt { .. }
        | Versions { .. }
        | VersionsWithStamps { .. }
        | Revisions(_)
        | Differences(_)
        | NextDifference(_)
        | ReadTransaction(_) => RequestKind::Read,
        Write(OpenSession | OfferSession | CloseSession | KeepAlive | QueryOutcome { .. }) => RequestKind::Lease,
        Write(OpenLease { .. } | OpenNamedLease { .. } | KeepLeases(_) | CloseLease { .. }) | Leases { .. } => {
            RequestKind::Lease
        }
        Write(_) => RequestKind::Write,
        Watch(_) | WatchWithPrevious(_) => RequestKind::Watch,
        _ => RequestKind::Other,
    }
}

/// The name of a request that can be slow. Watches and administration may take any time.
#[inline]
fn operation_of(request: &Request<'_>) -> Option<&'static str> {
    use {Command::*, Request::*};
    Some(match request {
        Get { .. } | GetEnd { .. } => "get",
        Scan(_) | ScanWithExpiry(_) | ScanToLimit { .. } | ScanAt { .. } => "scan",
        Versions { .. } => "history",
        ReadTransaction(_) | Write(Transaction(_)) => "txn",
        Write(Put { .. }) => "put",
        Write(Update { .. }) => "update",
        Write(Remove { .. }) => "remove",
        Write(CompareAndSet { .. }) => "cas",
        Write(Increment { .. }) => "increment",
        Write(Batch(_)) => "batch",
        Write(OpenSession | OfferSession | CloseSession | KeepAlive | QueryOutcome { .. }) => "session",
        Write(OpenLease { .. } | OpenNamedLease { .. } | KeepLeases(_) | CloseLease { .. }) => "lease",
        Write(_) => "admin",
        _ => return None,
    })
}

/// Whether no rate limit applies to a request. Renewals keep locks alive, and an operator who shares the limit needs the
/// others to lift it.
pub(super) fn is_exempt(request: &Request<'_>) -> bool {
    use {Command::*, Request::*};
    matches!(request, Write(KeepLeases(_) | KeepAlive) | Status | Members | Login { .. } | Diagnostics { .. })
}

#[cold]
fn first_key<'a>(request: &Request<'a>) -> &'a [u8] {
    let of = |command: Command<'a>| command.accesses().next().map_or(&[][..], |access| access.key);
    match *request {
        Request::Write(command) => of(command),
        Request::ReadTransaction(transaction) => of(Command::Transaction(transaction)),
        Request::Get { key } | Request::GetEnd { key } | Request::Versions { key, .. } => key,
        Request::VersionsWithStamps { key, .. } => key,
        Request::Revisions(span) | Request::Differences(span) | Request::NextDifference(span) => span.from,
        Request::Scan(scan) | Request::ScanWithExpiry(scan) | Request::ScanAt { scan, .. } => scan.from,
        Request::ScanToLimit { scan, .. } => scan.from,
        _ => &[],
    }
}

/// Converts a request's deadline to a timeout. A deadline of 0 means the longest timeout that the server allows.
#[inline]
fn timeout(deadline_ms: u32) -> Span {
    Span::millis(match deadline_ms {
        0 => limits::REQUEST_DEADLINE_MS_MAX,
        ms => u64::from(ms).min(limits::REQUEST_DEADLINE_MS_MAX),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_a_minute_at_most() {
        assert_eq!(timeout(1_500), Span::millis(1_500));
        assert_eq!([0, 60_000, 60_001, u32::MAX].map(timeout), [Span::secs(60); 4]);
    }
}
