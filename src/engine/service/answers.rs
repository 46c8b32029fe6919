//! Turns the replica's completions into responses.
//!
//! Completions are collected first and answered later, so that the front end can pin the store and prefetch keys once for a whole batch,
//! and look up each answer's connection.

use std::sync::Arc;

use bytes::Bytes;
use kv::{NamedLeases, Outcome, Pinned, expiry_at};
use protocol::forward::ForwardResult;
use protocol::member_calls::CallError;
use protocol::reply::{Effect, OpenLease, Reason};
use protocol::request::ViewId;
use protocol::{Index, NodeId, SessionId};

use super::logs::SlowRead;
use super::overdue::{OVERDUE, is_overdue};
use super::reads::{Read, ReadKind};
use super::transactions::Continue;
use super::watches::WatchId;
use super::{Connection, Login, PendingLogin, Refusal, Respond, Response, Service};
use crate::limits;
use crate::replica::{
    Called, Completion, ConnectionId, NotChanged, NotLed, ReplyTo, Request, SnapshotFile, WriteResult,
};
use crate::slow::{Ending, Phase};

/// A result that is ready for [`Service::answer`].
#[derive(Debug)]
pub struct Answer(pub(super) Due);

#[derive(Debug)]
pub(super) enum Due {
    /// The replica has finished the request and returned its credit.
    Finished(ReplyTo, Finished),
    /// The read has its permit, and may see any state from this index on.
    Read(Read, Index),
    /// The view for a permitted scan is open.
    View(Read, ViewId),
    Refused(Read, Reason, Option<NodeId>),
    /// The watch has changes to deliver.
    Watch(WatchId),
    /// A majority has confirmed that this node knows all committed changes.
    Progress(WatchId),
    /// This node cannot confirm that the watch is complete.
    Unconfirmed(WatchId, Reason),
}

#[derive(Debug)]
pub(super) enum Finished {
    Written(WriteResult),
    Transaction { held: bool, revision: Index, results: Arc<[u8]> },
    Forwarded(ForwardResult),
    Snapshot(Result<SnapshotFile, Reason>),
    LeaderTransfer(Result<NodeId, NotLed>),
    MemberChange(Result<(), NotChanged>),
    MemberCall(Result<Called, CallError>),
    Leases { leases: Vec<OpenLease>, revision: Index },
    NamedLeases(Box<NamedLeases>),
}

impl Service {
    /// Takes a completion from the replica. The answers that follow from it appear in [`Service::take_due`].
    pub fn complete(&mut self, mut completion: Completion) {
        if !self.audited.is_empty() {
            self.audit(&mut completion);
        }
        let mut credits = 1;
        let (reply_to, finished) = match completion {
            Completion::Credit(credits) => return self.credits.give_back(credits),
            Completion::Write { reply_to, result, credit } => {
                credits = credit.into();
                (reply_to, Finished::Written(result))
            }
            Completion::TransactionResult { reply_to, held, revision, results } => {
                (reply_to, Finished::Transaction { held, revision, results })
            }
            Completion::Relayed { reply_to, .. } if reply_to.connection == OVERDUE => {
                return self.removed_overdue(reply_to.request);
            }
            Completion::Relayed { reply_to, result } => (reply_to, Finished::Forwarded(result)),
            Completion::Snapshot { reply_to, result } => (reply_to, Finished::Snapshot(result)),
            Completion::Changed { reply_to, result } => (reply_to, Finished::MemberChange(result)),
            Completion::Called { reply_to, result } => (reply_to, Finished::MemberCall(result)),
            Completion::Led { reply_to, result } => (reply_to, Finished::LeaderTransfer(result)),
            Completion::Leases { reply_to, revision, leases } => {
                self.reads.lease_pages -= 1;
                (reply_to, Finished::Leases { leases, revision })
            }
            Completion::NamedLeases { reply_to, found } => {
                self.end_lease_query(reply_to);
                (reply_to, Finished::NamedLeases(found))
            }
            Completion::Changes(changes) => {
                let due = self.notify_watches(changes);
                return self.due.extend(due);
            }
            Completion::RecentChanges(recent) => return self.take_recent(*recent),
            Completion::Read { token, result } if self.progress.is_awaiting(token) => {
                return self.report_progress(result.err().map(|(reason, _)| reason));
            }
            Completion::Read { token, result } => return self.reads.complete(token, result, &mut self.due),
            Completion::View { token, result } => {
                let answer = self.reads.views.remove(&token).map(|read| match result {
                    Ok(view) => Answer(Due::View(read, view)),
                    Err((reason, leader)) => Answer(Due::Refused(read, reason, leader)),
                });
                return self.due.extend(answer);
            }
        };
        self.credits.give_back(credits);
        if finished.is_of_write() {
            self.credits.end_write();
        }
        self.due.push(Answer(Due::Finished(reply_to, finished)));
    }

    /// Attaches an encoded receipt to an answer that is due.
    pub fn set_receipt(&mut self, reply_to: ReplyTo, receipt: Vec<u8>) {
        self.receipt = Some((reply_to, receipt));
    }

    /// Makes an answer that [`Service::read`] has returned due with the others.
    pub fn answer_later(&mut self, answer: Answer) {
        self.due.push(answer);
    }

    /// Moves the ready answers into `due`, which must be empty. Pass each to [`Service::answer`] or [`Service::discard`].
    pub fn take_due(&mut self, due: &mut Vec<Answer>) {
        if !self.due.is_empty() {
            std::mem::swap(&mut self.due, due);
        }
    }

    /// Sends an answer to the client. `pinned` must have been pinned after the answer became ready.
    ///
    /// Reads and watches are postponed unless the connection `has_capacity` for more output. Scans also wait for the scan budget.
    pub fn answer(
        &mut self,
        answer: Answer,
        connection: &mut Connection,
        has_capacity: bool,
        pinned: &Pinned<'_>,
        respond: Respond<'_>,
    ) {
        match answer.0 {
            Due::Finished(reply_to, finished) => {
                connection.in_flight -= 1;
                if finished.is_of_write() {
                    self.finish_write(connection, reply_to.request, &finished);
                }
                if let Finished::Written(WriteResult::Done(Outcome::LeaseOpened { .. }, revision)) = finished {
                    connection.note_lease(SessionId(revision.0));
                }
                self.respond_finished(reply_to, finished, respond);
            }
            Due::Read(mut read, index) => {
                let applied = pinned.applied();
                assert!(applied >= index, "a read was permitted at {index}, but only {applied} is published");
                if read.kind.has_output() && !has_capacity || read.is_scan() && !self.may_scan(connection) {
                    base::mark!("service: read postponed");
                    read.timer.enter(if has_capacity { Phase::Scan } else { Phase::Send }, self.now);
                    read.kind.detach_keys();
                    self.postpone_read(connection, read, index);
                } else {
                    self.look_up(read, connection, pinned, respond);
                }
            }
            Due::Watch(id) if has_capacity && (self.may_scan(connection) || !self.watches.scans(id)) => {
                self.deliver(id, connection, pinned, respond)
            }
            Due::Watch(id) => {
                self.watches.postpone(id);
                connection.postponed.push_back(Answer(Due::Watch(id)));
            }
            Due::Progress(id) if has_capacity && self.may_watch(id, connection, pinned, respond) => {
                self.watches.send_progress(id, respond);
            }
            Due::Progress(_) => {}
            Due::Unconfirmed(id, reason) => {
                let is_permitted = self.may_watch(id, connection, pinned, respond);
                if is_permitted && (self.watches.is_of_revisions(id) || self.end_watch(id)) {
                    respond(id.tag(), Response::Refused(read_refusal(reason, None)));
                }
            }
            // The view was abandoned, or its state was replaced. No page of it was sent yet, so the scan can use another one.
            Due::View(read, view) if pinned.at_view(view).is_none() => self.look_up(read, connection, pinned, respond),
            // The view is newer than the state that authorised the scan, so its first page is authorised again.
            Due::View(mut read, view) => {
                let user = connection.caller.user_of(read.login, pinned.users());
                let is_permitted = read.kind.is_permitted(pinned.users(), user);
                match &mut read.kind {
                    ReadKind::Transaction(pending) => pending.view = Some(view),
                    ReadKind::Permit => self.lend_view(connection, view),
                    ReadKind::Scan(scan) if is_permitted => scan.view = Some(view),
                    _ => self.push_uncredited(Request::CloseView { view }),
                }
                self.look_up(read, connection, pinned, respond);
            }
            Due::Refused(mut read, reason, leader) => {
                self.release_read(&mut read);
                self.return_credit(connection);
                if self.is_slow(read.timer.arrived()) {
                    SlowRead::of(&read).report(self, connection, (Ending::Failed, 0));
                }
                match read.kind {
                    ReadKind::Login(login) => self.logins.push(*login),
                    ReadKind::Confirmation(mut doubted) => {
                        respond(
                            read.tag,
                            Response::Confirmation(self.end_doubt(&mut doubted, Some(connection), false)),
                        );
                    }
                    _ => respond(read.tag, Response::Refused(read_refusal(reason, leader))),
                }
            }
        }
    }

    /// Takes the connection's oldest postponed answer. Returns `None` if that answer has to wait for the scan budget.
    pub fn next_postponed(&mut self, connection: &mut Connection) -> Option<Answer> {
        let scans = match &connection.postponed.front()?.0 {
            Due::Read(read, _) => read.is_scan(),
            Due::Watch(id) => self.watches.scans(*id),
            _ => false,
        };
        if scans && !self.may_scan(connection) {
            return None;
        }
        self.take_postponed(connection)
    }

    /// Queues a read that waits for its client, for memory or for the scan budget. It holds no credit meanwhile,
    /// because a client that does not read could otherwise take them all. Its connection is charged for it instead
    /// (C-26).
    #[cold]
    fn postpone_read(&mut self, connection: &mut Connection, read: Read, index: Index) {
        self.credits.postpone_read();
        connection.postponed.push_back(Answer(Due::Read(read, index)));
    }

    pub(super) fn take_postponed(&mut self, connection: &mut Connection) -> Option<Answer> {
        let answer = connection.postponed.pop_front()?;
        if let Due::Read(..) = answer.0 {
            self.credits.resume_read();
        }
        Some(answer)
    }

    /// Releases the credit and the view of an answer whose connection is closed.
    pub fn discard(&mut self, answer: Answer) {
        match answer.0 {
            Due::Finished(reply_to, finished) if finished.is_of_write() => self.end_orphan(reply_to.connection),
            Due::Finished(..) | Due::Watch(_) | Due::Progress(_) | Due::Unconfirmed(..) => {}
            Due::Read(mut read, _) | Due::Refused(mut read, ..) => {
                if let ReadKind::Confirmation(doubted) = &mut read.kind {
                    self.end_doubt(doubted, None, false);
                }
                self.credits.give_back(1);
                self.release_read(&mut read);
                self.close_own_view(&read);
            }
            Due::View(mut read, view) => {
                self.credits.give_back(1);
                self.release_read(&mut read);
                self.push_uncredited(Request::CloseView { view });
            }
        }
    }

    #[inline]
    fn respond_finished(&mut self, reply_to: ReplyTo, finished: Finished, respond: Respond<'_>) {
        let tag = reply_to.request;
        match finished {
            Finished::Written(result) => {
                respond(tag, Response::Written { result, receipt: &self.receipt_of(reply_to) })
            }
            Finished::Transaction { held, revision, results } => {
                respond(tag, Response::Transaction { held, revision, results: &results, effect: Effect::Applied });
            }
            Finished::Forwarded(result) => respond(tag, Response::Forwarded(result)),
            Finished::Snapshot(result) => respond(tag, Response::Snapshot(result)),
            Finished::LeaderTransfer(result) => respond(tag, Response::LeaderTransfer(result)),
            Finished::MemberChange(result) => respond(tag, Response::MemberChange(result)),
            Finished::MemberCall(result) => respond(tag, Response::MemberCall(result)),
            Finished::NamedLeases(found) => respond(tag, Response::NamedLeases(found)),
            Finished::Leases { leases, revision } => respond(tag, Response::Leases { leases, revision }),
        }
    }

    #[inline]
    fn look_up(&mut self, read: Read, connection: &mut Connection, pinned: &Pinned<'_>, respond: Respond<'_>) {
        if self.is_slow(read.timer.arrived()) {
            return self.look_up_slow(read, connection, pinned, respond);
        }
        self.execute_read(read, connection, pinned, respond);
    }

    /// Reports the read if this step ends it.
    #[cold]
    fn look_up_slow(&mut self, read: Read, connection: &mut Connection, pinned: &Pinned<'_>, respond: Respond<'_>) {
        let slow = SlowRead::of(&read);
        let mut summary = None;
        self.execute_read(read, connection, pinned, &mut |tag, response| {
            summary = Some(response.summary());
            respond(tag, response);
        });
        if let Some(summary) = summary {
            slow.report(self, connection, summary);
        }
    }

    /// Executes a read that has its permit or needs none. Some reads need another round trip to the replica, and keep their credit.
    #[inline]
    fn execute_read(&mut self, read: Read, connection: &mut Connection, pinned: &Pinned<'_>, respond: Respond<'_>) {
        if !read.is_scan() {
            return self.execute(read, connection, pinned, respond);
        }
        let before = self.scans.visited;
        self.execute(read, connection, pinned, respond);
        self.charge_scan(connection, self.scans.visited - before);
    }

    fn execute(&mut self, mut read: Read, connection: &mut Connection, pinned: &Pinned<'_>, respond: Respond<'_>) {
        let users = pinned.users();
        let user = connection.caller.user_of(read.login, users);
        if read.login.is_unconfirmed() && read.needs_permit {
            connection.caller.confirm(&mut read.login, users);
        }
        let (revision, tag) = (pinned.applied(), read.tag);
        match &mut read.kind {
            kind if !kind.is_permitted(users, user) => {
                respond(tag, Response::Refused(Refusal::may_not_read(users, user)));
                self.audit_denial_of(read.login, connection, "read", kind.keys());
            }
            ReadKind::Permit => respond(tag, Response::Permit),
            ReadKind::Confirmation(doubted) => {
                respond(tag, Response::Confirmation(self.end_doubt(doubted, Some(connection), true)));
            }
            ReadKind::Get(key) | ReadKind::Expiry(key) => {
                let (found, clock) = (pinned.found(key), || self.published.key_clock(self.now));
                if read.removes_overdue && is_overdue(found, clock) {
                    let key = key.clone();
                    return self.await_removal(read, [key]);
                }
                if let ReadKind::Expiry(_) = read.kind {
                    respond(
                        tag,
                        Response::Expiry { found: found.map(|found| expiry_at(found.ends, clock())), revision },
                    );
                } else {
                    let receipt = &self.receipt_of(self.reply_to(read.connection, tag));
                    respond(tag, Response::Value { found: found.map(|found| found.versioned), revision, receipt });
                }
            }
            ReadKind::Scan(scan) => {
                if !self.respond_page(tag, scan, pinned, respond) {
                    return self.open_view_for(read);
                }
            }
            ReadKind::Past(read) => respond(tag, self.read_past(read, user, pinned)),
            ReadKind::History => respond(tag, Response::History { status: self.history_status(pinned), revision }),
            ReadKind::Transaction(pending) => {
                let keys = pending.command().accesses().filter(|access| access.to.is_none()).map(|access| access.key);
                let clock = || self.published.key_clock(self.now);
                let may_wait = read.removes_overdue && pending.view.is_none();
                let overdue = keys.filter(|key| may_wait && is_overdue(pinned.found(key), clock));
                let overdue: Vec<Bytes> = overdue.map(Bytes::copy_from_slice).collect();
                if !overdue.is_empty() {
                    return self.await_removal(read, overdue);
                }
                match self.continue_transaction((tag, read.deadline), pending, pinned, respond) {
                    Continue::Done => {}
                    Continue::OpenView => return self.open_view_for(read),
                    Continue::NextIteration => {
                        read.timer.enter(Phase::Scan, self.now);
                        return self.postpone_read(connection, read, Index(0));
                    }
                }
            }
            ReadKind::Watch(watch) => {
                let (id, (range, start)) = (WatchId::new(read.connection, tag), &**watch);
                // Other watches may have begun while this one waited for its permit.
                match self.check_watch(id, range) {
                    Ok(()) => {
                        let user = connection.caller.user_of(read.login, pinned.users());
                        self.begin_watch(id, (read.login, user), range.clone(), *start, pinned);
                        self.deliver(id, connection, pinned, respond);
                    }
                    Err(refusal) => respond(tag, Response::Refused(refusal)),
                }
            }
            ReadKind::Leases(after) if self.reads.lease_pages < limits::LEASE_PAGES_MAX => {
                self.reads.lease_pages += 1;
                let reply_to = self.reply_to(read.connection, tag);
                return self.batch.requests.push(Request::Leases { reply_to, after: *after, user });
            }
            ReadKind::Leases(_) => respond(tag, Response::Refused(read_refusal(Reason::Overload, None))),
            ReadKind::NamedLeases(query) => {
                let (reply_to, query) = (self.reply_to(read.connection, tag), query.clone());
                return self.batch.requests.push(Request::NamedLeases { reply_to, query });
            }
            ReadKind::Users => {
                // Listing other users is administration, so the newest users decide.
                let users = &self.known_users().users;
                let users = users.list(connection.caller.user_of(read.login, users));
                respond(tag, Response::Users { users, revision });
            }
            ReadKind::Roles => {
                let users = &self.known_users().users;
                let roles = users.list_roles(connection.caller.user_of(read.login, users));
                respond(tag, Response::Roles { roles, revision });
            }
            ReadKind::Login(login) => {
                let pending = PendingLogin { is_confirmed: true, ..login.pending };
                self.logins.push(Login { pending, ..Login::clone(login) });
            }
        }
        self.close_own_view(&read);
        self.release_read(&mut read);
        self.return_credit(connection);
    }

    fn open_view_for(&mut self, read: Read) {
        let token = self.next_token();
        self.batch.requests.push(Request::OpenView { io_loop: self.io_loop, token });
        self.reads.views.insert(token, read);
    }

    #[inline]
    fn close_own_view(&mut self, read: &Read) {
        if let Some(view) = read.own_view() {
            self.push_uncredited(Request::CloseView { view });
        }
    }

    #[inline]
    fn receipt_of(&mut self, reply_to: ReplyTo) -> Vec<u8> {
        self.receipt.take_if(|(to, _)| *to == reply_to).map_or_else(Vec::new, |(_, receipt)| receipt)
    }
}

impl Finished {
    #[inline]
    fn is_of_write(&self) -> bool {
        matches!(self, Finished::Written(_) | Finished::Transaction { .. } | Finished::Forwarded(_))
    }
}

impl Answer {
    #[inline]
    pub fn connection(&self) -> ConnectionId {
        match &self.0 {
            Due::Finished(reply_to, _) => reply_to.connection,
            Due::Read(read, _) | Due::View(read, _) | Due::Refused(read, ..) => read.connection,
            Due::Watch(id) | Due::Progress(id) | Due::Unconfirmed(id, _) => id.connection(),
        }
    }

    /// The key of a `Get`, for [`Pinned::warm`].
    #[inline]
    pub fn key(&self) -> Option<&[u8]> {
        match &self.0 {
            Due::Read(Read { kind: ReadKind::Get(key), .. }, _) => Some(key),
            _ => None,
        }
    }
}

/// A read is never redirected, because any node can answer it once there is a leader.
fn read_refusal(reason: Reason, leader: Option<NodeId>) -> Refusal {
    Refusal::unavailable(if reason == Reason::NotLeader { Reason::NoLeader } else { reason }, leader)
}
