//! One connection to a node, and the watches that the node keeps for it.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::request::Request;
use protocol::{ClusterId, RequestId};

use super::WatchId;
use crate::limits::WATCHES_PER_CONNECTION_MAX;
use crate::link::Link;
use crate::watch::{Cursor, MEMBERS_INTERVAL, header};

/// Late replies to the dialer's requests may still arrive, and those have low ids.
const FIRST_REQUEST: RequestId = RequestId(1 << 48);

pub(super) struct Connection {
    pub(super) link: Link,
    pub(super) address: String,
    cluster: ClusterId,
    pub(super) registrations: Registrations,
    last_request: RequestId,
    pub(super) sharing: Sharing,
    /// Whether the socket or the link's buffer may hold frames.
    pub(super) is_readable: bool,
    /// The time from which the node's silence counts.
    pub(super) last_received: Duration,
    members_due: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sharing {
    /// Any watch may join.
    Open,
    /// The node has ended a watch, so new watches go to another node.
    Draining,
    /// The connection's only watch is receiving a large range.
    Reserved,
    /// Like `Reserved`, but the watch is full and the socket is not read.
    Blocked,
}

/// The watches that count towards the node's limit, by request id.
#[derive(Default)]
pub(super) struct Registrations(BTreeMap<RequestId, Registration>);

struct Registration {
    /// This is `None` if the watch was cancelled before it began. A node ignores the cancellation until then.
    watch: Option<WatchId>,
    has_begun: bool,
}

impl Connection {
    pub(super) fn new(link: Link, address: String, cluster: ClusterId, now: Duration) -> Self {
        Self {
            link,
            address,
            cluster,
            registrations: Registrations::default(),
            last_request: FIRST_REQUEST,
            sharing: Sharing::Open,
            is_readable: true,
            last_received: now,
            members_due: now + MEMBERS_INTERVAL,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.registrations.0.len()
    }

    pub(super) fn watches(&self) -> impl Iterator<Item = WatchId> + '_ {
        self.registrations.0.values().filter_map(|registration| registration.watch)
    }

    /// Returns whether a watch may join, which may need the connection for itself.
    pub(super) fn admits(&self, needs_whole: bool) -> bool {
        self.sharing == Sharing::Open && self.len() < if needs_whole { 1 } else { WATCHES_PER_CONNECTION_MAX }
    }

    pub(super) fn start(&mut self, watch: WatchId, cursor: &mut Cursor, now: Duration) -> RequestId {
        if self.registrations.0.is_empty() {
            self.last_received = now;
        }
        let request = self.send(cursor.resume(self.cluster));
        self.registrations.0.insert(request, Registration { watch: Some(watch), has_begun: false });
        request
    }

    /// Stops a watch. Its frames that are already on their way will be ignored.
    pub(super) fn cancel(&mut self, request: RequestId) {
        match self.registrations.0.get_mut(&request) {
            Some(registration) if registration.has_begun => {
                self.registrations.0.remove(&request);
                self.send(Request::Unwatch(request));
            }
            Some(registration) => registration.watch = None,
            None => return,
        }
        if matches!(self.sharing, Sharing::Reserved | Sharing::Blocked) {
            // The socket may be full of the watch's keys, which would delay the next watch.
            self.sharing = Sharing::Draining;
        }
    }

    /// Requests the node's status if that is due. The reply lists the members.
    pub(super) fn ask_for_members(&mut self, now: Duration) {
        if now >= self.members_due && !self.registrations.0.is_empty() {
            self.members_due = now + MEMBERS_INTERVAL;
            self.send(Request::Status);
        }
    }

    fn send(&mut self, request: Request<'_>) -> RequestId {
        self.last_request.0 += 1;
        let id = self.last_request;
        self.link.push(id, |out| request.encode(&header(id), out));
        id
    }
}

impl Registrations {
    /// Records a frame of events, and returns its watch unless that has been cancelled.
    pub(super) fn begin(&mut self, request: RequestId) -> Option<WatchId> {
        let registration = self.0.get_mut(&request)?;
        registration.has_begun = true;
        registration.watch
    }

    /// Forgets a watch that the node has ended, and returns it unless it has been cancelled.
    pub(super) fn end(&mut self, request: RequestId) -> Option<WatchId> {
        self.0.remove(&request)?.watch
    }
}
