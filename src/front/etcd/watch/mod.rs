//! The watches of one stream (C-91).
//!
//! The service reports only at which revisions a range has changed. The events are read from the history when the stream can take them, so a
//! stream that is not read holds no events, and delays no other stream of its connection.

pub mod backlog;
pub mod events;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use base::time::{Span, Time};
use engine::limits::FAR_BEHIND_REVISIONS;
use engine::service::{Denial, Refusal, Response};
use etcd_wire::messages::{self, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use kv::Cursor;
use protocol::Index;
use protocol::reply::Reason;

use self::backlog::Backlog;
use self::events::{Events, Filter};
use crate::etcd::call::context::{Context, Halt, tag};
use crate::etcd::call::reply::{List, Reply};
use crate::etcd::kv::keys::KeyRange;
use crate::etcd::status::{Code, Status};
use crate::limits::SWEEP_MS;

/// The id in replies that are about the whole stream, or about a watch that was refused.
const NO_WATCH: i64 = -1;
/// The memory of a watch here, without the bounds of its range. The service has a charge of its own.
const WATCH_BYTES: usize = 384;
const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
const INVALID_TOKEN: &str = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";

#[derive(Default)]
pub struct Watches {
    /// The events in the reply that is being sent.
    pub pending_events: usize,
    /// The stream's token was invalid from the start.
    has_invalid_token: bool,
    /// The watches by the number in their tags, which is never reused, and that number by the id that the client knows.
    watches: BTreeMap<u32, Watch>,
    numbers: BTreeMap<i64, u32>,
    /// The size of the bounds of all watched ranges.
    key_bytes: usize,
    last_number: u32,
    next_id: i64,
    /// The watches that may have something to send.
    due: VecDeque<u32>,
    /// The events of the first due watch, while they are being measured up to this revision.
    measuring: Option<(Events, Index)>,
    /// The watches that want progress notifications, each by a time that is not after that of its next one.
    quiet: BTreeSet<(Time, u32)>,
    /// The revision after which the events of the last reply begin.
    replied_after: Index,
    wants_progress: bool,
    /// The highest revision that a header has told the client to resume after.
    announced: Index,
    /// The node knows a leader, but has been unable to reach it.
    pub has_lost_leader: bool,
}

struct Watch {
    id: i64,
    filter: Arc<Filter>,
    /// The revision before the first one that the client wants.
    before_start: Index,
    /// The store revision when the watch was created. Earlier revisions may share a reply.
    created: Index,
    backlog: Backlog,
    /// The time of the next progress notification unless an event comes first, and the watch's time in `quiet`.
    notify_at: Time,
    listed_at: Time,
    /// The service has ended the watch, because its user may no longer read the range.
    is_denied: bool,
    is_due: bool,
}

impl Watches {
    pub fn with_invalid_token() -> Watches {
        Watches { has_invalid_token: true, ..Watches::default() }
    }

    /// The lowest revision from `floor` on after which the stream has events to send. `is_replying` says that the last
    /// reply is unfinished.
    pub fn history_needed_after(&self, is_replying: bool, floor: Index) -> Option<Index> {
        let due = self.due.iter().filter_map(|number| self.watches.get(number));
        let behind = due.map(|watch| watch.backlog.sent.revision.max(watch.filter.compacted));
        behind.chain(is_replying.then_some(self.replied_after)).filter(|needed| *needed >= floor).min()
    }

    pub fn held(&self) -> usize {
        self.watches.len() * WATCH_BYTES + self.key_bytes
    }

    pub fn numbers(&self) -> impl Iterator<Item = u32> + '_ {
        self.watches.keys().copied()
    }

    /// Whether the last reply was a fragment. Clients join fragments only if no other reply comes between them.
    pub fn is_between_fragments(&self) -> bool {
        self.due
            .front()
            .and_then(|number| self.watches.get(number))
            .is_some_and(|watch| watch.backlog.sent.is_inside_revision())
    }

    /// The time from which the stream may have a progress reply to send.
    pub fn timer(&self) -> Time {
        if self.wants_progress {
            return Time(0);
        }
        self.quiet.first().map_or(Time::NEVER, |(at, _)| *at)
    }

    /// Takes a `WatchRequest`, which may have a reply.
    pub fn request(&mut self, context: &mut Context<'_>, request: &[u8], reply: &mut Reply) -> Result<(), Halt> {
        let request = WatchRequest::decode(request)?;
        if let Some(create) = request.create_request {
            return self.create(context, create, reply);
        }
        let cancel = request.cancel_request.map(WatchCancelRequest::decode).transpose()?;
        if let Some(&number) = cancel.and_then(|cancel| self.numbers.get(&cancel.watch_id)) {
            let revision = context.revision();
            self.cancel(context, number, revision, reply);
        }
        self.wants_progress |= request.progress_request.is_some();
        Ok(())
    }

    /// Takes a response of the service for a watch. Returns whether the stream may have something to send.
    pub fn respond(&mut self, number: u32, response: &Response<'_>) -> bool {
        let Some(watch) = self.watches.get_mut(&number) else { return false };
        match response {
            Response::Events(events) => watch.backlog.add(events),
            Response::Refused(Refusal::Unavailable { reason, .. }) => {
                self.has_lost_leader |= *reason == Reason::Deadline;
                return true;
            }
            Response::Refused(_) => watch.is_denied = true,
            _ => {}
        }
        if watch.has_work() && !std::mem::replace(&mut watch.is_due, true) {
            self.due.push_back(number);
        }
        watch.is_due || self.wants_progress
    }

    /// Writes the next reply, or waits if there is none.
    pub fn next(&mut self, context: &mut Context<'_>, reply: &mut Reply) -> Result<(), Halt> {
        context.scratch.counts.remove_pending_events(std::mem::take(&mut self.pending_events));
        let empty = reply.len();
        while let Some(&number) = self.due.front() {
            match self.serve(context, number, reply) {
                Err(Halt::Failed(status)) if status == Status::COMPACTED => {
                    reply.bytes.truncate(empty);
                    let sent = self.watches.get(&number).map_or(Index(0), |watch| watch.backlog.sent.revision);
                    self.cancel(context, number, Index(0), reply);
                    let bounds = context.history()?.bounds();
                    // The two differ only if the history began on an empty store.
                    let compacted = if sent.next() < bounds.compacted { bounds.compacted } else { bounds.first() };
                    WatchResponse::write(&mut reply.bytes).compact_revision(compacted);
                }
                Err(Halt::Failed(status)) if status.code == Code::PermissionDenied => {
                    let revision = context.revision();
                    self.cancel(context, number, revision, reply);
                    WatchResponse::write(&mut reply.bytes).cancel_reason(DENIED);
                }
                other => other?,
            }
            self.due.pop_front();
            if let Some(watch) = self.watches.get_mut(&number) {
                watch.is_due = watch.has_work();
                match watch.backlog.sent.skip {
                    0 => self.due.extend(watch.is_due.then_some(number)),
                    _ => self.due.push_front(number),
                }
            }
            if reply.len() > empty {
                return Ok(());
            }
        }
        while self.quiet.first().is_some_and(|(at, _)| *at <= context.service.now()) {
            self.notify_first(context, reply)?;
            if reply.len() > empty {
                return Ok(());
            }
        }
        self.progress(context, reply)
    }

    /// Sends the first of the quiet watches its progress, unless it has had an event since it was listed.
    fn notify_first(&mut self, context: &mut Context<'_>, reply: &mut Reply) -> Result<(), Halt> {
        let history = context.history()?;
        let Some((_, number)) = self.quiet.pop_first() else { return Ok(()) };
        let watch = self.watches.get_mut(&number).expect("a cancelled watch is not listed");
        if watch.notify_at <= context.service.now() {
            watch.notify_at = next_notification(context);
            let position = context.service.watch_position(context.connection, tag(context.stream, number));
            let position = position.filter(|_| context.service.are_watches_confirmed()).unwrap_or_default();
            let revision = history.store_revision_at(position);
            if revision >= watch.before_start.max(history.bounds().first()) {
                begin(context, revision, watch.id, reply);
                self.announced = self.announced.max(revision);
            }
        }
        watch.listed_at = watch.notify_at;
        self.quiet.insert((watch.listed_at, number));
        Ok(())
    }

    fn create(&mut self, context: &mut Context<'_>, request: &[u8], reply: &mut Reply) -> Result<(), Halt> {
        let request = WatchCreateRequest::decode(request)?;
        let current = context.revision();
        // No key is empty, so the first possible key stands in for an empty one.
        let range = KeyRange { key: if request.key.is_empty() { &[0] } else { request.key }, end: request.range_end };
        let span = range.span();
        let number = self.last_number.checked_add(1).ok_or(Status::TOO_MANY_REQUESTS)?;
        let compacted = context.history()?.bounds().compacted;
        // The stream outlives the expiry of its token, but creates no watch after a change of the password.
        let has_password = context.connection.caller.login().has_password_in(context.pinned.users());
        let refusal = match request.watch_id {
            _ if self.has_invalid_token || !has_password => Some(INVALID_TOKEN.into()),
            _ if request.start_revision < 0 => Some(Status::COMPACTED.text),
            _ if let Err(denial) = context.check_read(range) => match context.connection.denial() {
                Denial::Final => Some(DENIED.into()),
                Denial::Doubted => return Err(denial.into()),
                Denial::Unconfirmed => Some(Status::NO_LEADER.text),
            },
            _ if !span.contains(&span.from) => Some("mvcc: watcher range is empty".into()),
            id if id != 0 && self.numbers.contains_key(&id) => {
                Some("mvcc: duplicate watch ID provided on the WatchStream".into())
            }
            _ => match context.subscribe(number, &span.from, &span.to) {
                Err(Halt::Failed(status)) => Some(status.text),
                other => other.map(|()| None)?,
            },
        };
        if let Some(reason) = refusal {
            begin(context, current, NO_WATCH, reply);
            WatchResponse::write(&mut reply.bytes).created(true).canceled(true).cancel_reason(&reason);
            return Ok(());
        }
        let id = if request.watch_id != 0 { request.watch_id } else { self.unused_id() };
        let before_start = match request.start_revision {
            0 => current,
            start => Index(start.cast_unsigned() - 1),
        };
        self.key_bytes += span.key_bytes();
        let filter = Filter {
            span,
            has_puts: !request.filters.contains(messages::Filter::NoPut),
            has_deletes: !request.filters.contains(messages::Filter::NoDelete),
            has_previous: request.prev_kv,
            may_split: request.fragment,
            compacted,
        };
        let notify_at = next_notification(context);
        self.quiet.extend(request.progress_notify.then_some((notify_at, number)));
        let watch = Watch {
            id,
            filter: Arc::new(filter),
            before_start,
            created: current,
            backlog: Backlog { sent: Cursor::after(before_start), changed: current, window: None },
            notify_at,
            listed_at: notify_at,
            is_denied: false,
            is_due: true,
        };
        self.watches.insert(number, watch);
        self.numbers.insert(id, number);
        self.due.push_back(number);
        self.last_number = number;
        self.announced = self.announced.max(before_start.min(current));
        begin(context, before_start.min(current).max(Index(1)), id, reply);
        WatchResponse::write(&mut reply.bytes).created(true);
        Ok(())
    }

    fn unused_id(&mut self) -> i64 {
        let id = (self.next_id..).find(|id| !self.numbers.contains_key(id)).expect("there are more ids than watches");
        self.next_id = id + 1;
        id
    }

    fn cancel(&mut self, context: &mut Context<'_>, number: u32, revision: Index, reply: &mut Reply) {
        let Some(Watch { id, listed_at, filter, .. }) = self.watches.remove(&number) else { return };
        self.key_bytes -= filter.span.key_bytes();
        self.quiet.remove(&(listed_at, number));
        self.numbers.remove(&id);
        self.measuring.take_if(|_| self.due.front() == Some(&number));
        context.unsubscribe(number);
        begin(context, revision, id, reply);
        WatchResponse::write(&mut reply.bytes).canceled(true);
    }

    /// Does one step for a due watch, which may write a reply.
    fn serve(&mut self, context: &mut Context<'_>, number: u32, reply: &mut Reply) -> Result<(), Halt> {
        let Some(watch) = self.watches.get_mut(&number) else { return Ok(()) };
        context.check_read(watch.filter.span.key_range())?;
        if watch.is_denied {
            return Err(Status::PERMISSION_DENIED.into());
        }
        if !watch.backlog.is_behind() {
            return Ok(());
        }
        let is_continued = watch.backlog.sent.is_inside_revision();
        let (events, up_to) = self.measuring.get_or_insert_with(|| watch.next_events());
        events.measure(context, *up_to)?;
        let (events, _) = self.measuring.take().expect("inserted above");
        self.replied_after = watch.backlog.sent.revision;
        watch.backlog.sent = events.end;
        if events.bytes > 0 || is_continued {
            // A client may resume after the header's revision, so the header must not name a revision that has further events.
            let revision = if events.bytes > 0 { events.last.min(events.end.revision) } else { events.end.revision };
            self.announced = self.announced.max(revision);
            watch.notify_at = next_notification(context);
            begin(context, revision, watch.id, reply);
            WatchResponse::write(&mut reply.bytes).fragment(events.end.is_inside_revision());
            self.pending_events += events.count;
            context.scratch.counts.add_pending_events(events.count);
            reply.append(context, List::Events(Box::new(events)))?;
        }
        Ok(())
    }

    /// Answers a request for progress, once all watches have sent all events up to a revision that is not before any start or any earlier header.
    fn progress(&mut self, context: &mut Context<'_>, reply: &mut Reply) -> Result<(), Halt> {
        if !self.wants_progress {
            return Err(Halt::Wait);
        }
        let position = |number| {
            context.service.watch_position(context.connection, tag(context.stream, number)).unwrap_or_default()
        };
        let known = self.numbers().map(position).min().unwrap_or(context.pinned.applied());
        let history = context.history()?;
        let revision = history.store_revision_at(known);
        if revision < self.announced.max(history.bounds().first())
            || self.watches.values().any(|watch| watch.before_start > revision)
        {
            return Err(Halt::Wait);
        }
        (self.wants_progress, self.announced) = (false, revision);
        begin(context, revision, NO_WATCH, reply);
        Ok(())
    }
}

impl Watch {
    /// Begins the next reply, and returns the last revision that it may have. A watch that keeps up gets one revision
    /// in each reply, because some programs read only a reply's first event.
    fn next_events(&self) -> (Events, Index) {
        let Backlog { sent, changed, window } = self.backlog;
        let is_resuming = sent.revision < self.created;
        let is_far_behind = changed.0 - sent.revision.0 > FAR_BEHIND_REVISIONS;
        let events = Events::after(sent, self.filter.clone(), window, !is_resuming && !is_far_behind);
        (events, if is_resuming { self.created } else { changed })
    }

    fn has_work(&self) -> bool {
        self.backlog.is_behind() || self.is_denied
    }
}

/// Timers are checked once a second, so the check that is nearest to the end of the interval must find this one due.
fn next_notification(context: &Context<'_>) -> Time {
    context.service.now() + Span(context.shared.settings.progress_interval.0 - Span::millis(SWEEP_MS / 2).0)
}

fn begin(context: &Context<'_>, revision: Index, id: i64, reply: &mut Reply) {
    WatchResponse::write(&mut reply.bytes).header(&context.header_at(revision)).watch_id(id);
}
