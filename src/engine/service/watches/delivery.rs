//! Starts and ends watches, authorises each delivery, and confirms periodically that the watches have missed no change.

use std::sync::Arc;

use base::time::{Span, Time};
use kv::{Changes, History, Pinned};
use protocol::reply::Reason;
use protocol::watch::Start;
use protocol::{Index, UserId};

use super::{Next, WatchId, WatchedRange};
use crate::limits;
use crate::replica::{RecentChanges, Request};
use crate::service::answers::Due;
use crate::service::{Answer, Connection, Identity, Refusal, Respond, Response, Service, Tag};

/// The state of a periodic check, made with a read permit, that this node has not missed any committed change.
#[derive(Debug, Default)]
pub(in crate::service) struct Progress {
    /// The token of the permit in flight.
    token: Option<u64>,
    /// The time of the next request, while there are watches.
    next: Option<Time>,
    /// The last check has succeeded.
    is_confirmed: bool,
    /// The digest of the users against which all watches were last checked.
    users: u64,
}

impl Progress {
    pub(in crate::service) fn next_check(&self) -> Time {
        self.next.filter(|_| self.token.is_none()).unwrap_or(Time::NEVER)
    }

    pub(in crate::service) fn is_awaiting(&self, token: u64) -> bool {
        self.token == Some(token)
    }
}

impl Service {
    pub fn open_watches(&self) -> usize {
        self.watches.watches.len()
    }

    /// Returns the cost, in bytes of events, of the changes that deliveries have examined since the last call. A watch
    /// examines all changes of a revision, however few it gets.
    #[inline]
    pub fn take_search_cost(&mut self) -> usize {
        self.watches.shared.take_visits() as usize * limits::WATCH_VISIT_BYTES
    }

    /// Ends the watch with this tag. Returns false if there is none.
    pub fn unwatch(&mut self, connection: &Connection, tag: Tag) -> bool {
        self.end_watch(WatchId::new(connection.id, tag))
    }

    /// The revision up to which the watch with this tag has received all changes, or `None` if there is no such watch.
    pub fn watch_position(&self, connection: &Connection, tag: Tag) -> Option<Index> {
        self.watches.position(WatchId::new(connection.id, tag))
    }

    /// Whether a majority has recently confirmed that the watches lag by no more than a large entry (C-45).
    pub fn are_watches_confirmed(&self) -> bool {
        self.progress.is_confirmed
    }

    /// The revision after which the watches that are not behind `floor` may still need changes from the history.
    pub fn history_needed_after(&self, floor: Index) -> Option<Index> {
        self.watches.needed_after(floor)
    }

    /// Takes applied changes, and returns an answer for each watch that they concern. The front end may delay these answers.
    pub fn notify_watches(&mut self, changes: Arc<Changes>) -> Vec<Answer> {
        let mut ids = Vec::new();
        self.watches.take_changes(changes, &mut ids);
        ids.into_iter().map(|id| Answer(Due::Watch(id))).collect()
    }

    pub(in crate::service) fn take_recent(&mut self, recent: RecentChanges) {
        let mut ids = Vec::new();
        self.watches.take_recent(recent, &mut ids);
        self.due.extend(ids.into_iter().map(|id| Answer(Due::Watch(id))));
    }

    pub(in crate::service) fn check_watch(&self, id: WatchId, range: &WatchedRange) -> Result<(), Refusal> {
        self.watches.check_capacity(id, range, &self.ledger)
    }

    pub(in crate::service) fn begin_watch(
        &mut self,
        id: WatchId,
        (login, user): (Identity, UserId),
        range: WatchedRange,
        start: Start,
        pinned: &Pinned<'_>,
    ) {
        if !range.revisions_only && !std::mem::replace(&mut self.watches.has_asked_for_values, true) {
            self.push_uncredited(Request::RecordValues);
        }
        if self.watches.is_empty() {
            self.push_uncredited(Request::Watch { io_loop: self.io_loop, is_on: true });
            self.progress.next = Some(self.now);
        }
        let compacted = pinned.history().map_or(Index(0), |history| history.bounds().compacted);
        self.watches.begin(id, login, range, permitted_start(start, user, pinned), [pinned.applied(), compacted]);
        self.count_watches();
    }

    pub(in crate::service) fn end_watch(&mut self, id: WatchId) -> bool {
        let existed = self.watches.end(id);
        self.count_watches();
        if existed && self.watches.is_empty() {
            self.progress.next = None;
            self.push_uncredited(Request::Watch { io_loop: self.io_loop, is_on: false });
        }
        existed
    }

    /// Delivers the watch's next batch. If there is more, the watch is postponed until the client has read this one.
    pub(in crate::service) fn deliver(
        &mut self,
        id: WatchId,
        connection: &mut Connection,
        pinned: &Pinned<'_>,
        respond: Respond<'_>,
    ) {
        if !self.may_watch(id, connection, pinned, respond) {
            return;
        }
        let mut visited = 0;
        let next = self.watches.send(id, pinned, &mut visited, respond);
        self.scanned(connection, visited);
        match next {
            Next::Wait => {}
            Next::Continue => connection.postponed.push_back(Answer(Due::Watch(id))),
            Next::ExceedsFrame => {
                self.end_watch(id);
                respond(id.tag(), Response::Refused(Refusal::values_exceed_frame()));
            }
            Next::NeedsHistory => {
                self.end_watch(id);
                respond(
                    id.tag(),
                    Response::Refused(Refusal::Expired(
                        Reason::HistoryOff,
                        "previous values need history, which is off".into(),
                    )),
                );
            }
        }
    }

    /// Returns whether the user may still read the watched range, and ends the watch if not. The permissions in `pinned` are at least as new as
    /// any change to deliver, so a change made after a revocation is never delivered (C-59).
    pub(in crate::service) fn may_watch(
        &mut self,
        id: WatchId,
        connection: &mut Connection,
        pinned: &Pinned<'_>,
        respond: Respond<'_>,
    ) -> bool {
        let users = pinned.users();
        let denied = self.watches.denied_user(id, &mut connection.caller, users);
        let Some(user) = denied else { return true };
        self.end_watch(id);
        self.audit_denial(connection, "watch", None);
        respond(id.tag(), Response::Refused(Refusal::may_not_read(users, user)));
        false
    }

    pub(in crate::service) fn check_watch_progress(&mut self) {
        if self.now >= self.progress.next_check() {
            let (token, deadline) = (self.next_token(), self.now + Span::millis(limits::WATCH_SILENCE_MS));
            self.batch.requests.push(Request::Read { io_loop: self.io_loop, token, deadline, is_for_watches: true });
            self.progress.token = Some(token);
            self.progress.next = Some(self.now + Span::millis(limits::WATCH_PROGRESS_MS));
        }
    }

    /// Queues the progress reports. If the read permit was refused, queues a refusal for every watch instead.
    ///
    /// A watch of revisions gets a report only after a change of the users, which may have to end it. Its front end asks
    /// for its position when it needs that, so such a watch costs nothing while it is idle.
    pub(in crate::service) fn report_progress(&mut self, refusal: Option<Reason>) {
        let known = self.known_users();
        let users = if known.are_foreseen { 0 } else { known.users.digest() };
        let have_users_changed = std::mem::replace(&mut self.progress.users, users) != users;
        (self.progress.token, self.progress.is_confirmed) = (None, refusal.is_none());
        let answer = |id| Answer(refusal.map_or(Due::Progress(id), |reason| Due::Unconfirmed(id, reason)));
        if refusal.is_some() || have_users_changed {
            self.due.extend(self.watches.ids().map(answer));
        } else {
            self.due.extend(self.watches.of_events.iter().copied().map(answer));
        }
    }
}

/// Keeps a new watch from reading more of the past from the buffer of recent changes than its user may know (C-46).
pub(super) fn permitted_start(start: Start, user: UserId, pinned: &Pinned<'_>) -> Start {
    let revision = match start {
        Start::After(revision) if revision < pinned.applied() => revision,
        _ => return start,
    };
    let has_changes = |history: &History<'_>| history.changes_after(revision, 0, pinned.applied()).is_some();
    if let Some(history) = pinned.history().filter(has_changes) {
        return Start::After(revision.max(history.bounds().first().previous()));
    }
    let may_use_buffer = revision.next() >= pinned.forgotten() && revision >= pinned.users().permissions_since(user);
    if may_use_buffer { start } else { Start::State }
}
