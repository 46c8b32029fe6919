//! The sockets that the connection loop has given back while their clients were still sending (C-251). They count as
//! open clients until they are closed.

use std::collections::VecDeque;

use base::time::{Span, Time};
use front::limits::DISCARD_MS;

use super::host::IoHost;
use crate::net::discard::{Discard, Turn};
use crate::net::sockets::Key;
use crate::net::stream::Stream;
use crate::{limits, system};

/// The sockets, oldest first.
#[derive(Default)]
pub(super) struct Discarding(VecDeque<Finished>);

struct Finished {
    key: Key,
    discard: Discard,
    deadline: Time,
}

impl Discarding {
    #[inline]
    pub(super) fn next_deadline(&self) -> Time {
        self.0.front().map_or(Time::NEVER, |oldest| oldest.deadline)
    }
}

impl IoHost {
    /// Takes a stream that has sent its last reply. The next poll reports the input that it already has.
    pub(super) fn begin_discarding(&mut self, stream: Stream) {
        let key = stream.into_finished().ok().and_then(|stream| self.sockets.insert(None, stream).ok());
        let Some(key) = key else { return self.count_closed() };
        if self.discarding.0.len() == limits::DISCARDED_CONNECTIONS_MAX {
            self.end_discarding(0);
        }
        let discard = Discard::up_to(self.process.etcd.settings().discarded_bytes_max());
        self.discarding.0.push_back(Finished { key, discard, deadline: system::now() + Span::millis(DISCARD_MS) });
    }

    /// Discards the input of a readable socket, if it is one of these.
    #[inline]
    pub(super) fn discard_input(&mut self, key: Key) {
        let Some(position) = self.discarding.0.iter().position(|finished| finished.key == key) else { return };
        match self.discarding.0[position].discard.turn(&self.sockets[key]) {
            Turn::Waits => {}
            Turn::More if self.sockets.poll_again(key).is_ok() => {}
            Turn::More | Turn::Over => self.end_discarding(position),
        }
    }

    #[inline]
    pub(super) fn end_late_discarding(&mut self, now: Time) {
        while self.discarding.next_deadline() <= now {
            self.end_discarding(0);
        }
    }

    fn end_discarding(&mut self, position: usize) {
        let finished = self.discarding.0.remove(position).expect("the caller has found it");
        drop(self.sockets.take(finished.key));
        self.count_closed();
    }
}
