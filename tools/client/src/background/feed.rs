//! The events of one watch on their way from the thread to the task that reads them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use protocol::ClusterId;
use protocol::reply::Effect;

use super::inbox::{Inbox, Message};
use super::watches::{Command, WatchId};
use super::{Background, lock, stopped};
use crate::error::Error;
use crate::limits::{UNREAD_BYTES_MAX, WATCH_BOUNDS_BYTES_MAX};
use crate::watch::{Cursor, Event, WatchOptions};

/// The task's end of a watch. Dropping it ends the watch.
pub(crate) struct Subscription {
    id: WatchId,
    unread: Arc<Mutex<Unread>>,
    inbox: Arc<Inbox>,
}

/// The thread's end of a watch. Dropping it ends the subscription with an error.
pub(super) struct Feed {
    unread: Arc<Mutex<Unread>>,
    pub(super) reader: Reader,
}

/// The reader of a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    /// The program, which learns of a wrong address from an error.
    Program,
    /// The client itself, such as a lock's waiter.
    Client,
    /// A blocking [`Watch`](crate::Watch), which gets an error for each failure and the progress of an idle watch too.
    Blocking,
}

#[derive(Default)]
struct Unread {
    events: VecDeque<Event>,
    /// The memory of `events`.
    bytes: usize,
    /// Whether the thread waits for [`Command::Resume`].
    is_full: bool,
    /// Whether a node serves the watch, and has sent a whole revision since it began to.
    is_connected: bool,
    has_ended: bool,
    /// The error that has ended the watch, until it is delivered.
    error: Option<Error>,
    /// An error after which the watch goes on, until it is delivered or events arrive.
    outage: Option<Error>,
    /// Whether any such error has been reported.
    has_reported_outage: bool,
    /// Whether the thread waits for [`Command::Resume`] after an error.
    is_interrupted: bool,
    waker: Option<Waker>,
}

impl Background {
    pub(crate) fn subscribe(&self, options: WatchOptions, cluster: ClusterId, reader: Reader) -> Subscription {
        static LAST_ID: AtomicU64 = AtomicU64::new(0);
        let id = WatchId(LAST_ID.fetch_add(1, Ordering::Relaxed));
        let unread = Arc::default();
        let feed = Feed { unread: Arc::clone(&unread), reader };
        // An oversized frame would make the node close the connection, which other watches share.
        if options.from.len() + options.to.len() > WATCH_BOUNDS_BYTES_MAX {
            feed.fail(Error::invalid("the key, prefix or range of the watch is longer than any key"));
        } else {
            self.inbox.send(Message::Watch(Command::Start(id, Cursor::new(options, cluster), feed)));
        }
        Subscription { id, unread, inbox: Arc::clone(&self.inbox) }
    }
}

impl Subscription {
    /// Waits for the first event of a watch that has not been read, and drops it if it only reports the start.
    pub(crate) fn poll_begun(&self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let mut unread = lock(&self.unread);
        match unread.events.front() {
            Some(Event::Complete(_)) => unread.bytes -= unread.events.pop_front().as_ref().map_or(0, size),
            Some(_) => {}
            None if unread.has_ended => return Poll::Ready(unread.error.take().map_or(Ok(()), Err)),
            None => {
                unread.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// A change of the result wakes the reader.
    pub(crate) fn is_connected(&self) -> bool {
        lock(&self.unread).is_connected
    }

    pub(crate) fn poll_next(&self, context: &mut Context<'_>) -> Poll<Option<Result<Event, Error>>> {
        let mut unread = lock(&self.unread);
        let Some(event) = unread.events.pop_front() else {
            if unread.has_ended {
                return Poll::Ready(unread.error.take().map(Err));
            }
            if let Some(error) = unread.outage.take() {
                return Poll::Ready(Some(Err(error)));
            }
            // A burst must not keep its memory for the life of the watch.
            unread.events.shrink_to(8);
            unread.waker = Some(context.waker().clone());
            let was_interrupted = std::mem::take(&mut unread.is_interrupted);
            drop(unread);
            if was_interrupted {
                self.inbox.send(Message::Watch(Command::Resume(self.id)));
            }
            return Poll::Pending;
        };
        unread.bytes -= size(&event);
        if unread.is_full && unread.bytes <= UNREAD_BYTES_MAX / 2 {
            unread.is_full = false;
            drop(unread);
            self.inbox.send(Message::Watch(Command::Resume(self.id)));
        }
        Poll::Ready(Some(Ok(event)))
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.inbox.send(Message::Watch(Command::Stop(self.id)));
    }
}

impl Feed {
    /// Moves `events` to the subscription. Returns whether it is full, so that the watch must pause until it is resumed.
    pub(super) fn deliver(&self, events: &mut VecDeque<Event>, wakers: &mut Vec<Waker>) -> bool {
        let bytes: usize = events.iter().map(size).sum();
        let mut unread = lock(&self.unread);
        unread.outage = None;
        unread.events.append(events);
        unread.bytes += bytes;
        unread.is_full = unread.bytes >= UNREAD_BYTES_MAX;
        wakers.extend(unread.waker.take());
        unread.is_full
    }

    pub(super) fn set_connected(&self, is_connected: bool, wakers: &mut Vec<Waker>) {
        let mut unread = lock(&self.unread);
        if std::mem::replace(&mut unread.is_connected, is_connected) != is_connected {
            wakers.extend(unread.waker.take());
        }
    }

    /// Reports that no node serves the watch for now, if the reader wants to know that.
    pub(super) fn report_outage(&self, error: &Error, has_reached: bool, wakers: &mut Vec<Waker>) {
        let mut unread = lock(&self.unread);
        let is_wanted = match self.reader {
            Reader::Program => !has_reached && !unread.has_reported_outage,
            Reader::Client => false,
            Reader::Blocking => true,
        };
        if is_wanted {
            unread.outage = Some(error.clone());
            unread.has_reported_outage = true;
            wakers.extend(unread.waker.take());
        }
    }

    /// Reports an error, which follows the unread events. The watch pauses until it is read after that error.
    pub(super) fn interrupt(&self, error: Error, wakers: &mut Vec<Waker>) {
        let mut unread = lock(&self.unread);
        unread.outage = Some(error);
        unread.is_interrupted = true;
        wakers.extend(unread.waker.take());
    }

    /// Ends the subscription with an error, which follows the unread events.
    pub(super) fn fail(self, error: Error) {
        lock(&self.unread).error = Some(error);
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        let mut unread = lock(&self.unread);
        unread.has_ended = true;
        unread.error.get_or_insert_with(|| stopped(Effect::None));
        let waker = unread.waker.take();
        drop(unread);
        waker.into_iter().for_each(Waker::wake);
    }
}

fn size(event: &Event) -> usize {
    let owned = match event {
        Event::Written { key, entry } => key.len() + entry.value.len(),
        Event::Removed { key, .. } => key.len(),
        Event::Previous(entry) => entry.value.len(),
        Event::Reset | Event::Complete(_) => 0,
    };
    size_of::<Event>() + owned
}
