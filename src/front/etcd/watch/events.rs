//! The events of one watch reply, which are measured and then written from the history.

use std::sync::Arc;

use etcd_wire::messages::{self, EventType, KeyValue, WatchResponse};
use etcd_wire::protobuf::{Encode, Sink};
use kv::{Cursor, History, LoggedChange, Window};
use protocol::Index;

use crate::etcd::call::context::{Context, Halt};
use crate::etcd::kv::keys::{Span, StoredKey};
use crate::etcd::limits::{LIVE_VISITS_MAX, VISITS_PER_STEP, WRITE_BYTES_MAX};
use crate::etcd::status::Status;

/// The most that the events of a fragment may take. Clients use etcd's limit for a request as their own limit, and the
/// reply has a header too.
const FRAGMENT_BYTES_MAX: usize = WRITE_BYTES_MAX - 128;

/// The changes that a watch wants.
#[derive(Clone, Debug)]
pub struct Filter {
    pub span: Span,
    pub has_puts: bool,
    pub has_deletes: bool,
    pub has_previous: bool,
    /// A large revision may be split over several replies.
    pub may_split: bool,
    /// The compaction revision when the watch was created. Later compactions do not end it while the store holds their
    /// changes (C-97).
    pub compacted: Index,
}

pub struct Events {
    filter: Arc<Filter>,
    /// The watch keeps up. Its reply then has one revision, and waits for no scan unless that revision is large.
    is_live: bool,
    /// No change outside of this concerns the watch.
    window: Option<Window>,
    /// The next change to write.
    next: Cursor,
    /// The end of the measured changes.
    pub end: Cursor,
    /// The revision of the last measured event.
    pub last: Index,
    /// The size of the events that are not written yet.
    pub bytes: usize,
    /// The size of the largest event.
    pub largest: usize,
    /// The number of measured events.
    pub count: usize,
}

struct Event<'a> {
    change: LoggedChange<'a>,
    has_previous: bool,
}

/// The `KeyValue` of a removal.
struct Removed<'a>(LoggedChange<'a>);

impl Events {
    pub fn after(start: Cursor, filter: Arc<Filter>, window: Option<Window>, is_live: bool) -> Events {
        Events { filter, is_live, window, next: start, end: start, last: Index(0), bytes: 0, largest: 0, count: 0 }
    }

    /// Adds the changes up to `up_to`, or fewer if they fill a reply. Yields if a revision has very many changes.
    pub fn measure(&mut self, context: &mut Context<'_>, up_to: Index) -> Result<(), Halt> {
        while !self.measure_step(context, up_to)? {}
        Ok(())
    }

    /// Measures as many changes as one step may visit. Returns false if another step must follow. A reply ends
    /// inside a revision only if it is a fragment, and a live watch must not get one free step after another.
    #[inline]
    fn measure_step(&mut self, context: &mut Context<'_>, up_to: Index) -> Result<bool, Halt> {
        // A live watch gets its first step at once. Its further steps take turns with scans.
        let is_continued = self.end != self.next;
        let is_scan = !self.is_live || is_continued;
        let visits_max = if is_scan { context.allowance()? } else { LIVE_VISITS_MAX };
        // No further revision is added to a reply of this size.
        let full_bytes = if self.is_live { 1 } else { context.piece_bytes() / 2 };
        let Events { filter, window, next, end, last, bytes, largest, count, .. } = self;
        let mut visited = 0;
        let mut is_complete = true;
        visit(context.history()?, filter, end, (up_to, *window), |change, before| {
            if *bytes >= full_bytes && !before.is_inside_revision() {
                return false;
            }
            if visited >= visits_max {
                is_complete = is_scan && !before.is_inside_revision();
                return false;
            }
            visited += 1;
            let Some(event) = filter.event(change) else { return true };
            let mut with_event = *bytes;
            WatchResponse::write(&mut with_event).events(&event);
            if *bytes == 0 {
                *next = before; // writing begins at the first event, and skips the unwanted changes before it
            } else if filter.may_split && with_event > FRAGMENT_BYTES_MAX {
                return false;
            }
            *largest = (with_event - *bytes).max(*largest);
            *count += 1;
            *bytes = with_event;
            *last = change.revision;
            true
        })?;
        if is_scan {
            context.scanned(visited + 1);
        }
        Ok(is_complete)
    }

    /// Whether the next piece takes its turn with scans. The first piece of a live revision does not, however large its
    /// event is.
    pub fn is_scan(&self) -> bool {
        !self.is_live || self.next.is_inside_revision()
    }

    /// Appends the next piece of the measured events.
    pub fn write(&mut self, context: &mut Context<'_>, out: &mut Vec<u8>) -> Result<(), Halt> {
        let (start, mut visited) = (out.len(), 0);
        let end = start + self.bytes.min(context.piece_bytes());
        visit(context.history()?, &self.filter, &mut self.next, (self.last, self.window), |change, _| {
            let fits = out.len() < end && visited < VISITS_PER_STEP;
            if let Some(event) = self.filter.event(change).filter(|_| fits) {
                WatchResponse::write(out).events(&event);
            }
            visited += 1;
            fits
        })?;
        if !self.is_live || visited >= VISITS_PER_STEP {
            context.scanned(visited);
        }
        // The measured size no longer holds if history was turned off and on meanwhile.
        let is_short = self.next.revision >= self.last && out.len() - start < self.bytes;
        self.bytes = self.bytes.checked_sub(out.len() - start).filter(|_| !is_short).ok_or(Status::COMPACTED)?;
        Ok(())
    }
}

/// Moves `cursor` through the history, as [`Cursor::walk`] does.
fn visit<'h>(
    history: History<'h>,
    filter: &Filter,
    cursor: &mut Cursor,
    (up_to, window): (Index, Option<Window>),
    accept: impl FnMut(LoggedChange<'h>, Cursor) -> bool,
) -> Result<(), Status> {
    let history = history.held_from(filter.compacted);
    // Only a watch that began at the compaction revision expects changes without their previous values.
    let has_lost_previous = history.oldest_state() > filter.compacted.max(cursor.revision);
    if filter.has_previous && has_lost_previous && history.compacted() > history.bounds().enabled_at {
        return Err(Status::COMPACTED);
    }
    // If the store was empty when its history began, a client that knows no key has missed nothing. Such a client
    // starts at the first revisions or at the compaction revision.
    let starts = history.compacted()..=history.compacted().max(Index(2));
    if starts.contains(&cursor.revision.next()) && cursor.revision.next() < history.first() {
        cursor.revision = history.first().previous();
    }
    *cursor = cursor.entering(window);
    let changes = history.changes_of([&filter.span.from, &filter.span.to], *cursor, up_to).ok_or(Status::COMPACTED)?;
    *cursor = cursor.walk(changes, (up_to, window), accept);
    Ok(())
}

impl Filter {
    #[inline]
    fn event<'a>(&self, change: LoggedChange<'a>) -> Option<Event<'a>> {
        let is_wanted = || {
            self.has_puts && self.has_deletes
                || if change.written().is_some() { self.has_puts } else { self.has_deletes }
        };
        (self.span.contains(change.key()) && is_wanted()).then_some(Event { change, has_previous: self.has_previous })
    }
}

impl Encode for Event<'_> {
    type Message = messages::Event;

    fn encode(&self, out: &mut impl Sink) {
        let key = self.change.key();
        let event = match self.change.written() {
            Some(found) => messages::Event::write(out).kv(&StoredKey { key, found }),
            None => messages::Event::write(out).kind(EventType::Delete).kv(&Removed(self.change)),
        };
        if let Some(found) = self.has_previous.then(|| self.change.previous()).flatten() {
            event.prev_kv(&StoredKey { key, found });
        }
    }
}

impl Encode for Removed<'_> {
    type Message = KeyValue;

    fn encode(&self, out: &mut impl Sink) {
        KeyValue::write(out).key(self.0.key()).mod_revision(self.0.revision);
    }
}
