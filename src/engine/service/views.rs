//! Views for front ends that walk the store themselves, over several iterations (C-21).
//!
//! All ports share the node's few views, and a thread's walks share its budget for scans. More views would therefore
//! finish no more walks, so a thread lends only a few, and further connections wait for them.

use kv::{Pinned, ViewPinned};
use protocol::request::ViewId;

use super::reads::ReadKind;
use super::{Call, Connection, Service};
use crate::limits::LENT_VIEWS_MAX;
use crate::replica::{ConnectionId, Request};

/// A connection that has asked for a view, and that view once it is open.
#[derive(Debug)]
pub(super) struct LentView {
    connection: ConnectionId,
    view: Option<ViewId>,
}

impl Service {
    /// Whether the connection may call [`Service::open_view`] now.
    pub fn may_open_view(&self, connection: &Connection) -> bool {
        self.lent_views.len() < LENT_VIEWS_MAX && self.may_read(connection)
    }

    /// Requests a view for a connection that has a read permit and no view. The response is that of
    /// [`Service::permit`]. Whatever it is, the front end must call [`Service::release_view`] afterwards.
    pub fn open_view(&mut self, connection: &mut Connection, call: Call) {
        assert!(self.lent_views.iter().all(|lent| lent.connection != connection.id), "a connection has one view");
        self.lent_views.push(LentView { connection: connection.id, view: None });
        let read = self.begin_read(connection, call, ReadKind::Permit);
        let token = self.next_token();
        self.batch.requests.push(Request::AwaitView { io_loop: self.io_loop, token, deadline: read.deadline });
        self.reads.views.insert(token, read);
    }

    /// The state at the connection's view, unless it has none or the store has closed it.
    pub fn read_view<'p>(&mut self, connection: &Connection, pinned: &'p Pinned<'_>) -> Option<ViewPinned<'p>> {
        let view = self.lent_views.iter().find(|lent| lent.connection == connection.id)?.view?;
        self.push_uncredited(Request::TouchView { view });
        pinned.at_view(view)
    }

    /// Closes the connection's view, if it has one.
    #[inline]
    pub fn release_view(&mut self, connection: &Connection) {
        let Some(position) = self.lent_views.iter().position(|lent| lent.connection == connection.id) else { return };
        if let Some(view) = self.lent_views.swap_remove(position).view {
            self.push_uncredited(Request::CloseView { view });
        }
    }

    /// Hands a view over to the connection that has asked for it.
    pub(super) fn lend_view(&mut self, connection: &Connection, view: ViewId) {
        match self.lent_views.iter_mut().find(|lent| lent.connection == connection.id) {
            Some(lent) => lent.view = Some(view),
            None => self.push_uncredited(Request::CloseView { view }),
        }
    }
}
