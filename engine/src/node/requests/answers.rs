//! Answers that are due: what the replica has completed, written as replies or postponed.

use protocol::forward::Verdict;
use protocol::reply::{OpenLease, Reason, ReplyBody};
use protocol::request::ViewId;
use protocol::{Index, NodeId, RequestId};

use super::overdue::{is_overdue, OVERDUE};
use super::{deny, Connection, Login, Needs, Owed, Postponed, Read, RequestTable, Want};
use crate::kv::Pinned;
use crate::limits;
use crate::node::pages::PendingScan;
use crate::node::replies::{self, Transacted};
use crate::node::watches::{Next, WatchId};
use crate::replica::{Completion, ConnectionId, NotChanged, NotLed, ReplyTo, Request, SnapshotFile, WriteResult};
use crate::time::Time;

/// An answer that is due to a connection.
#[derive(Debug)]
pub struct Answer(pub(super) Due);

#[derive(Debug)]
pub(super) enum Due {
    /// It still holds its credit.
    Relayed(ReplyTo, Verdict),
    Write(ReplyTo, WriteResult),
    Decided(ReplyTo, Transacted),
    Snapshot(ReplyTo, Result<SnapshotFile, Reason>),
    Led(ReplyTo, Result<NodeId, NotLed>),
    Changed(ReplyTo, Result<(), NotChanged>),
    Leases(ReplyTo, Index, Vec<OpenLease>),
    /// The permission is there: what is published at this index or later may be shown.
    Read(Read, Index),
    /// The view of a permitted scan is open.
    View(Read, ViewId),
    Refused(Read, Reason, Option<NodeId>),
    /// A watch has something to be told.
    Watch(WatchId),
    /// A watch is to know up to where it is complete.
    Progress(WatchId),
    /// Nobody knows any more whether a watch is complete.
    Unwatched(WatchId, Reason),
}

/// What became of a snapshot that a client asked for; [`replies::snapshot`] takes it.
pub type SnapshotEnd = (RequestId, Result<SnapshotFile, Reason>);

impl RequestTable {
    /// Takes a completion of the replica, and appends the answers that are due by it.
    pub fn complete(&mut self, mut completion: Completion, due: &mut Vec<Answer>) {
        if !self.audited.is_empty() {
            self.audit(&mut completion);
        }
        match completion {
            Completion::Credit(credits) => self.credits += credits,
            Completion::Relayed { reply_to, .. } if reply_to.connection == OVERDUE => {
                self.removed_overdue(reply_to.request)
            }
            Completion::Relayed { reply_to, verdict } => due.push(Answer(Due::Relayed(reply_to, verdict))),
            Completion::Write { reply_to, result, credit } => {
                self.credits += u32::from(credit);
                due.push(Answer(Due::Write(reply_to, result)));
            }
            Completion::Decided { reply_to, held, revision, results } => {
                self.credits += 1;
                due.push(Answer(Due::Decided(reply_to, Transacted { held, revision, results })));
            }
            Completion::Snapshot { reply_to, result } => {
                self.credits += 1;
                due.push(Answer(Due::Snapshot(reply_to, result)));
            }
            Completion::Changed { reply_to, result } => {
                self.credits += 1;
                due.push(Answer(Due::Changed(reply_to, result)));
            }
            Completion::Led { reply_to, result } => {
                self.credits += 1;
                due.push(Answer(Due::Led(reply_to, result)));
            }
            Completion::Leases { reply_to, revision, leases } => {
                self.lease_pages -= 1;
                due.push(Answer(Due::Leases(reply_to, revision, leases)));
            }
            Completion::Changes(changes) => {
                let mut ids = Vec::new();
                self.watches.take_changes(changes, &mut ids);
                due.extend(ids.into_iter().map(|id| Answer(Due::Watch(id))));
            }
            Completion::History(history) => {
                let mut ids = Vec::new();
                self.watches.take_history(*history, &mut ids);
                due.extend(ids.into_iter().map(|id| Answer(Due::Watch(id))));
            }
            Completion::Read { token, result } if self.progress.0 == Some(token) => {
                self.progress.0 = None;
                due.extend(self.watches.ids().map(|id| match result {
                    Ok(_) => Answer(Due::Progress(id)),
                    Err((reason, _)) => Answer(Due::Unwatched(id, reason)),
                }));
            }
            Completion::Read { token, result } => {
                let Some(mut reads) = self.waiting.remove(&token) else { return };
                due.extend(reads.drain(..).map(|read| match result {
                    Ok(index) => Answer(Due::Read(read, index)),
                    Err((reason, leader)) => Answer(Due::Refused(read, reason, leader)),
                }));
                if self.spare.len() < 8 {
                    self.spare.push(reads);
                }
            }
            Completion::View { token, result } => {
                let Some(read) = self.views.remove(&token) else { return };
                due.push(match result {
                    Ok(view) => Answer(Due::View(read, view)),
                    Err((reason, leader)) => Answer(Due::Refused(read, reason, leader)),
                });
            }
        }
    }

    /// One of the answers that are due has this encoded receipt.
    pub fn set_receipt(&mut self, reply_to: ReplyTo, receipt: Vec<u8>) {
        self.receipt = Some((reply_to, receipt));
    }

    /// When [`RequestTable::expire`] has something to refuse at the earliest.
    pub fn next_deadline(&self) -> Time {
        let progress = if self.progress.0.is_some() { Time::NEVER } else { self.progress.1 };
        self.next_deadline.min(progress)
    }

    /// Refuses the reads whose deadline has passed: one permission stands for all reads of a turn, and is asked for until
    /// the latest of their deadlines (C-26: each request has its own).
    pub fn expire(&mut self, now: Time, due: &mut Vec<Answer>) {
        if now < self.next_deadline {
            return;
        }
        let reason = if self.published.leader().is_some() { Reason::Deadline } else { Reason::NoLeader };
        for reads in self.waiting.values_mut().chain(self.overdue.reads()) {
            let late = reads.extract_if(.., |read| read.deadline <= now);
            due.extend(late.map(|read| Answer(Due::Refused(read, reason, None))));
        }
        let waiting = self
            .waiting
            .values()
            .flatten()
            .chain(&self.collected)
            .chain(self.overdue.reads().flat_map(|reads| &*reads));
        self.next_deadline = waiting.map(|read| read.deadline).min().unwrap_or(Time::NEVER);
    }

    /// Writes an answer. Without `has_room` a read is postponed, and so is a scan once this turn's scan budget is used up.
    /// `pinned` was pinned after the answer was due. Returned is what only the process can put into words.
    pub fn answer(
        &mut self,
        answer: Answer,
        connection: &mut Connection<'_>,
        has_room: bool,
        pinned: &Pinned<'_>,
        batch: &mut Vec<Request>,
    ) -> Option<SnapshotEnd> {
        match answer.0 {
            Due::Relayed(..) => unreachable!("answers to Redis connections go through `hear`"),
            Due::Write(reply_to, result) => {
                connection.owed.replies -= 1;
                let receipt = self.receipt_of(reply_to);
                replies::write(connection.out, reply_to.request, &result, &self.published, &receipt);
            }
            Due::Decided(reply_to, transacted) => {
                connection.owed.replies -= 1;
                replies::decided(connection.out, reply_to.request, &transacted);
            }
            Due::Snapshot(reply_to, result) => {
                connection.owed.replies -= 1;
                return Some((reply_to.request, result));
            }
            Due::Changed(reply_to, result) => {
                connection.owed.replies -= 1;
                replies::changed(connection.out, reply_to.request, result, &self.published);
            }
            Due::Led(reply_to, result) => {
                connection.owed.replies -= 1;
                replies::led(connection.out, reply_to.request, result, &self.published);
            }
            Due::Leases(reply_to, revision, leases) => {
                replies::body(connection.out, reply_to.request, revision, ReplyBody::Leases(leases));
                self.return_credit(connection.owed);
            }
            Due::Read(read, index) => {
                // Nothing is shown that is older than the permission (C-18).
                let applied = pinned.applied();
                assert!(applied >= index, "a read was permitted at {index}, but only {applied} is published");
                if has_room && (self.pages.may_scan() || !read.is_scan()) {
                    self.look_up(read, connection, pinned, batch);
                } else {
                    connection.owed.postponed.push_back(Postponed::Read(read));
                }
            }
            Due::Watch(id) if has_room => self.tell(id, connection, pinned, batch),
            Due::Watch(id) => {
                self.watches.postpone(id);
                connection.owed.postponed.push_back(Postponed::Watch(id));
            }
            Due::Progress(id) if has_room && self.may_watch(id, connection, pinned, batch) => {
                self.watches.tell_progress(id, connection.out)
            }
            Due::Progress(_) => {}
            Due::Unwatched(id, reason) => {
                if self.end_watch(id, batch) {
                    replies::read_refused(connection.out, id.request(), reason, None, &self.published);
                }
            }
            // The state that it showed was replaced meanwhile, or it held too much. Nothing was sent of it: any other will do.
            Due::View(read, view) if pinned.at_view(view).is_none() => self.look_up(read, connection, pinned, batch),
            // The view is newer than the state that permitted the scan, so its first page is authorised like any other.
            Due::View(mut read, view) => {
                if !read.want.is_permitted(pinned.users(), connection.owed.caller.user(pinned.users())) {
                    self.push_uncredited(Request::CloseView { view }, batch);
                }
                if let Want::Scan(scan) = &mut read.want {
                    scan.view = Some(view);
                }
                self.look_up(read, connection, pinned, batch);
            }
            Due::Refused(Read { want: Want::Login(login), .. }, ..) => {
                self.logins.push(*login);
                self.return_credit(connection.owed);
            }
            Due::Refused(read, reason, leader) => {
                replies::read_refused(connection.out, read.request, reason, leader, &self.published);
                self.return_credit(connection.owed);
            }
        }
        None
    }

    /// Answers postponed reads: as many as there is room for, and as one turn may have. All earlier replies must be sent.
    pub fn answer_postponed(&mut self, connection: &mut Connection<'_>, pinned: &Pinned<'_>, batch: &mut Vec<Request>) {
        for _ in 0..limits::CLIENT_POSTPONED_PER_TURN {
            let may_scan = self.pages.may_scan();
            let postponed = &mut connection.owed.postponed;
            let waits = |next: &Postponed| matches!(next, Postponed::Read(read) if read.is_scan() && !may_scan);
            if postponed.front().is_some_and(waits) {
                return;
            }
            match postponed.pop_front() {
                Some(Postponed::Read(read)) => self.look_up(read, connection, pinned, batch),
                Some(Postponed::Watch(id)) => self.tell(id, connection, pinned, batch),
                None => return,
            }
            if connection.out.len() >= limits::CLIENT_OUT_BYTES_MAX {
                return;
            }
        }
    }

    /// An answer whose connection is closed: only its credit, or its view, is given back.
    pub fn discard(&mut self, answer: Answer, batch: &mut Vec<Request>) {
        match answer.0 {
            Due::Write(..) | Due::Decided(..) | Due::Snapshot(..) | Due::Led(..) | Due::Changed(..) => {}
            Due::Watch(_) | Due::Progress(_) | Due::Unwatched(..) => {}
            Due::Read(..) | Due::Refused(..) | Due::Leases(..) => self.credits += sabotage!(CreditLost, 1, 0),
            Due::Relayed(..) => self.credits += 1,
            Due::View(_, view) => {
                self.credits += 1;
                self.push_uncredited(Request::CloseView { view }, batch);
            }
        }
    }

    /// Answers a permitted or local read, or asks for a view.
    pub(super) fn look_up(
        &mut self,
        read: Read,
        connection: &mut Connection<'_>,
        pinned: &Pinned<'_>,
        batch: &mut Vec<Request>,
    ) {
        let users = sabotage!(ReadAuthorisedEarly, pinned.users(), &*self.known.users);
        let user = connection.owed.caller.user(users);
        match &read.want {
            want if !want.is_permitted(users, user) => deny(connection.out, read.request, users, user, Needs::Read),
            Want::Users => {
                // Who may see the others is administration: the newest table decides.
                let users = &self.known_users().users;
                let list = users.list(connection.owed.caller.user(users));
                replies::body(connection.out, read.request, pinned.applied(), ReplyBody::Users(list));
            }
            Want::Login(login) => self.logins.push(Login { is_confirmed: true, ..Login::clone(login) }),
            Want::Get(key) | Want::End(key) => {
                let (found, log_time) = (pinned.found(key), || self.published.log_time(self.now));
                if read.minds_deadline && is_overdue(found, log_time) {
                    let key = key.clone();
                    return self.await_removal(read, [key]);
                }
                if let Want::End(_) = read.want {
                    replies::key_end(
                        connection.out,
                        read.request,
                        found.map(|found| found.ends),
                        log_time(),
                        pinned.applied(),
                    );
                } else {
                    let receipt = self.receipt_of(self.reply_to(read.connection, read.request));
                    replies::value(
                        connection.out,
                        read.request,
                        found.map(|found| found.versioned),
                        pinned.applied(),
                        &receipt,
                    );
                }
            }
            Want::Watch(watch) => {
                let (id, (range, start)) = (WatchId::new(read.connection, read.request), &**watch);
                if self.watches.is_empty() {
                    self.push_uncredited(Request::Watch { io_loop: self.io_loop, is_on: true }, batch);
                    self.progress.1 = Time(0);
                }
                self.watches.begin(id, range.clone(), *start, pinned.applied());
                self.tell(id, connection, pinned, batch);
            }
            Want::Leases(after) if self.lease_pages < limits::LEASE_PAGES_MAX => {
                self.lease_pages += 1;
                return batch.push(Request::Leases {
                    reply_to: self.reply_to(read.connection, read.request),
                    after: *after,
                    user,
                });
            }
            Want::Leases(_) => {
                replies::read_refused(connection.out, read.request, Reason::Overload, None, &self.published)
            }
            Want::Permit => unreachable!("answers to Redis connections go through `hear`"),
            Want::Scan(scan) => match scan.view {
                Some(view) => self.answer_view(&read, scan, view, connection, pinned, batch),
                None if self.pages.answer_whole(connection.out, read.request, scan, pinned) => {}
                None => {
                    let token = self.token();
                    batch.push(Request::OpenView { io_loop: self.io_loop, token });
                    self.views.insert(token, read);
                    return;
                }
            },
        }
        self.return_credit(connection.owed);
    }

    /// Writes the next frame of a watch; what comes behind waits until this one has left.
    fn tell(&mut self, id: WatchId, connection: &mut Connection<'_>, pinned: &Pinned<'_>, batch: &mut Vec<Request>) {
        if self.may_watch(id, connection, pinned, batch) && self.watches.write(id, connection.out, pinned) == Next::GoOn
        {
            connection.owed.postponed.push_back(Postponed::Watch(id));
        }
    }

    /// Ends a watch that has lost its permission. The pinned state is as new as any change that is known, so none from behind the
    /// revocation is told (C-59).
    fn may_watch(
        &mut self,
        id: WatchId,
        connection: &mut Connection<'_>,
        pinned: &Pinned<'_>,
        batch: &mut Vec<Request>,
    ) -> bool {
        let user = connection.owed.caller.user(pinned.users());
        let is_denied = sabotage!(WatchOutlivesPermission, self.watches.is_denied(id, pinned.users(), user), false);
        if is_denied {
            self.end_watch(id, batch);
            deny(connection.out, id.request(), pinned.users(), user, Needs::Read);
        }
        !is_denied
    }

    fn answer_view(
        &mut self,
        read: &Read,
        scan: &PendingScan,
        view: ViewId,
        connection: &mut Connection<'_>,
        pinned: &Pinned<'_>,
        batch: &mut Vec<Request>,
    ) {
        if let Some(told) = self.pages.answer_view(connection.out, read.request, scan, view, pinned) {
            self.push_uncredited(told, batch);
        }
    }

    /// Of a read that is answered.
    pub(super) fn return_credit(&mut self, owed: &mut Owed) {
        self.credits += 1;
        owed.replies -= 1;
    }

    /// Empty without one, as a rule.
    fn receipt_of(&mut self, reply_to: ReplyTo) -> Vec<u8> {
        self.receipt.take_if(|(to, _)| *to == reply_to).map_or_else(Vec::new, |(_, receipt)| receipt)
    }
}

impl Answer {
    /// A read under the lease: whatever is published may be shown.
    pub(super) fn leased(read: Read) -> Answer {
        Answer(Due::Read(read, Index(0)))
    }

    /// Whom it is for.
    pub fn connection(&self) -> ConnectionId {
        match &self.0 {
            Due::Write(reply_to, _) | Due::Decided(reply_to, _) | Due::Snapshot(reply_to, _) => reply_to.connection,
            Due::Led(reply_to, _) | Due::Changed(reply_to, _) | Due::Leases(reply_to, ..) => reply_to.connection,
            Due::Relayed(reply_to, _) => reply_to.connection,
            Due::Read(read, _) | Due::View(read, _) | Due::Refused(read, ..) => read.connection,
            Due::Watch(id) | Due::Progress(id) | Due::Unwatched(id, _) => id.connection(),
        }
    }

    /// Of a look-up: its key, to be warmed ([`Pinned::warm`]).
    pub fn key(&self) -> Option<&[u8]> {
        match &self.0 {
            Due::Read(Read { want: Want::Get(key), .. }, _) => Some(key),
            _ => None,
        }
    }
}
