//! Idle timeouts of the read views that clients have open for paged scans (C-21). The state machine pins the data; this
//! module only tracks the time, and the requests that wait for a view.

use std::collections::VecDeque;

use base::time::{Span, Time};
use kv::Store;
use kv::limits::VIEWS_MAX;
use protocol::NodeId;
use protocol::reply::Reason;
use protocol::request::ViewId;

use crate::limits::VIEW_IDLE_MS;
use crate::replica::{Completion, Effects, Settings};

/// Requests that can wait leave the other views to those that cannot.
const OPEN_FOR_WAITING_MAX: usize = VIEWS_MAX - 4;
/// The store frees a closed view once its readers have left, and no input tells of that.
const RETRY_INTERVAL: Span = Span::millis(10);

/// The open views; at most [`VIEWS_MAX`].
#[derive(Debug, Default)]
pub struct Views {
    open: Vec<(ViewId, Time)>,
    /// The requests that wait, oldest first. Each holds a credit (C-26).
    waiting: VecDeque<Waiting>,
    last_attempt: Time,
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    io_loop: u16,
    token: u64,
    deadline: Time,
}

impl Views {
    pub fn opened(&mut self, now: Time, view: ViewId) {
        assert!(self.open.len() < VIEWS_MAX, "the store opens no more");
        self.open.push((view, now + Span::millis(VIEW_IDLE_MS)));
    }

    /// Restarts a view's idle timeout. Does nothing if the view is closed.
    pub fn touched(&mut self, now: Time, view: ViewId) {
        if let Some((_, expiry)) = self.open.iter_mut().find(|(open, _)| *open == view) {
            *expiry = now + Span::millis(VIEW_IDLE_MS);
        }
    }

    /// Forgets the views that the store has closed because they pinned too many bytes.
    pub fn keep(&mut self, is_open: impl Fn(ViewId) -> bool) {
        self.open.retain(|(view, _)| is_open(*view));
    }

    /// Forgets all views, after the state that they showed has been replaced.
    pub fn clear(&mut self) {
        self.open.clear();
    }

    /// Forgets a view. Returns whether it was open.
    pub fn closed(&mut self, view: ViewId) -> bool {
        let before = self.open.len();
        self.open.retain(|(open, _)| *open != view);
        self.open.len() < before
    }

    /// Removes and returns one view whose idle timeout has expired.
    pub fn expired(&mut self, now: Time) -> Option<ViewId> {
        let position = self.open.iter().position(|(_, expiry)| *expiry <= now)?;
        Some(self.open.swap_remove(position).0)
    }

    pub fn next_deadline(&self) -> Time {
        let retry = self.waiting.front().map_or(Time::NEVER, |_| self.last_attempt + RETRY_INTERVAL);
        self.open.iter().map(|(_, expiry)| *expiry).fold(retry, Time::min)
    }

    pub fn enqueue(&mut self, io_loop: u16, token: u64, deadline: Time) {
        self.waiting.push_back(Waiting { io_loop, token, deadline });
    }

    /// Answers the waiting requests that get a view, or whose deadline has passed. Returns whether any were waiting.
    #[inline]
    pub fn serve_waiting(&mut self, now: Time, store: &mut Store, settings: &Settings, effects: &mut Effects) -> bool {
        if self.waiting.is_empty() {
            return false;
        }
        self.last_attempt = now;
        self.keep(|open| store.view_is_open(open));
        while let Some(&Waiting { io_loop, token, deadline }) = self.waiting.front() {
            let is_scarce = self.open.len() >= OPEN_FOR_WAITING_MAX;
            let result = if is_scarce { Err((Reason::Overload, None)) } else { self.open(now, store, settings) };
            if result.is_err() && now < deadline {
                break;
            }
            self.waiting.pop_front();
            effects.completions.push((io_loop, Completion::View { token, result }));
        }
        true
    }

    /// Opens a view of the published state, which is at or after the index of every read permit delivered so far.
    pub fn open(
        &mut self,
        now: Time,
        store: &mut Store,
        settings: &Settings,
    ) -> Result<ViewId, (Reason, Option<NodeId>)> {
        let view = store.open_view(settings.boot).map_err(|_| (Reason::Overload, None))?;
        self.keep(|open| store.view_is_open(open));
        self.opened(now, view);
        Ok(view)
    }

    pub fn close(&mut self, view: ViewId, store: &mut Store) {
        if self.closed(view) {
            store.close_view(view);
        }
    }

    pub fn close_idle(&mut self, now: Time, store: &mut Store) {
        while let Some(view) = self.expired(now) {
            store.close_view(view);
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::Index;

    use super::*;

    #[test]
    fn a_view_expires_after_thirty_idle_seconds_c21() {
        let view = ViewId { boot: 1, revision: Index(3), serial: 0 };
        let mut views = Views::default();
        let start = Time(0);
        views.opened(start, view);
        views.touched(start + Span::secs(20), view);
        assert_eq!(views.expired(start + Span::millis(49_999)), None);
        assert_eq!(views.next_deadline(), start + Span::secs(50));
        assert_eq!(views.expired(start + Span::secs(50)), Some(view));
        assert!(!views.closed(view));
        assert_eq!(views.next_deadline(), Time::NEVER);
    }
}
