//! Output that can be far larger than its requests: watch events, and answers that were postponed until clients read their earlier output.
//!
//! Each iteration sends the other responses first, and then a limited number of backlog bytes, so that writers do not wait for watchers.
//! A delayed watch receives more changes in its next batch. Each change that is examined counts too, because
//! thousands of watches may each search one large revision for a single event.

use std::collections::VecDeque;
use std::sync::Arc;

use base::metrics::Counter;
use engine::replica::ConnectionId;
use engine::service::{Answer, Service};
use kv::Changes;

use super::life::{Pause, Queue};
use super::{Client, Connections};
use crate::protocols::After;
use crate::{Host, limits};

/// The watches and connections that have output to produce. The changes themselves stay in the store's history until they are sent (C-47).
#[derive(Default)]
pub(super) struct Backlog {
    /// Watches with changes to deliver. Between iterations, there are at most twice as many as are open.
    watches: VecDeque<Answer>,
    /// Connections that have postponed answers and whose earlier output has all been sent. Each connection is listed at most once.
    postponed: VecDeque<ConnectionId>,
    /// The bytes of the changes that arrived in this iteration.
    changed_bytes: usize,
    /// A reused buffer in which one connection's output is assembled before it is sent. The connection's own buffer is not used for this,
    /// because each of many watchers would then grow a buffer for the same events.
    staged: Vec<u8>,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.watches.is_empty() && self.postponed.is_empty()
    }

    /// Queues the watches that these changes concern. The watches of one connection are adjacent, so that they share a write.
    pub(super) fn take_changes(&mut self, changes: Arc<Changes>, service: &mut Service) {
        self.changed_bytes += changes.changed_bytes();
        let mut due = service.notify_watches(changes);
        due.sort_by_key(|answer| answer.connection().slot);
        self.watches.extend(due);
    }

    pub(super) fn note_postponed(&mut self, client: &mut Client) {
        if client.queues.enter(Queue::Backlog) {
            self.postponed.push_back(client.id());
        }
    }

    /// The memory that is kept for later. The charges of the watches cover their queue while they are in it.
    #[inline]
    pub(super) fn buffer_bytes(&self) -> usize {
        let unused_places = if self.watches.is_empty() { self.watches.capacity() } else { 0 };
        self.staged.capacity() + unused_places * size_of::<Answer>()
    }

    pub(super) fn release_buffers(&mut self) {
        self.staged.shrink_to_fit();
        if self.watches.is_empty() {
            self.watches = VecDeque::new();
        }
    }
}

impl Connections {
    /// Wakes a few etcd watches before their connections have their turn. Their events then share the iteration, and
    /// often the write, of the reply that has caused them. More watches wait, so that they delay no writer.
    #[inline]
    pub(super) fn wake_few_watches(&mut self, host: &dyn Host) {
        if self.backlog.watches.len() > limits::WATCHES_WITH_REPLIES_MAX {
            return;
        }
        while let Some(id) = self.backlog.watches.front().map(Answer::connection) {
            let Some(client) = self.clients.get_mut(id).filter(|client| !client.state.encodes_answers()) else {
                return;
            };
            // The flush takes up an answer that is postponed.
            self.unsent.note(client);
            self.stage_events(id, host);
            debug_assert!(self.backlog.staged.is_empty(), "the call encodes its events in its own turn");
        }
    }

    /// Sends this iteration's part of the backlog. Each of the two queues gets the whole budget, so that neither starves the other.
    pub(super) fn send_backlog(&mut self, host: &mut dyn Host) {
        let changed_bytes = std::mem::take(&mut self.backlog.changed_bytes);
        let budget = limits::WATCH_BYTES_PER_TURN + limits::WATCH_COPIES_PER_TURN * changed_bytes;
        let mut sent = 0;
        // The queue can exceed its bound only because it still lists watches that have ended.
        while sent < budget || self.backlog.watches.len() > 2 * self.service.open_watches() {
            let Some(id) = self.backlog.watches.front().map(Answer::connection) else { break };
            sent += self.stage_events(id, host);
            sent += self.send_staged(id, host);
        }
        let (mut sent, mut waiting) = (0, self.backlog.postponed.len());
        while sent < budget && waiting > 0 {
            let Some(id) = self.backlog.postponed.pop_front() else { break };
            if self.stage_postponed(id, host) {
                sent += self.service.take_search_cost() + self.send_staged(id, host);
            } else {
                self.recorder.count(Counter::CreditsPaused);
                self.pause(id, Pause::ForNode);
            }
            waiting -= 1;
        }
    }

    /// Encodes one batch of events into `staged` for each of this connection's watches at the front of the queue.
    /// Returns the cost of the search for them.
    fn stage_events(&mut self, id: ConnectionId, host: &dyn Host) -> usize {
        let (Backlog { watches, staged, .. }, pinned) = (&mut self.backlog, self.reader.pin());
        let mut cost = 0;
        while staged.len() + cost < limits::WATCH_BYTES_PER_TURN && watches.front().map(Answer::connection) == Some(id)
        {
            let answer = watches.pop_front().expect("the queue has a front");
            let Some(client) = self.clients.get_mut(id) else {
                self.service.discard(answer);
                continue;
            };
            let lengths = [staged.len(), self.settings.unsent_bytes_max];
            let has_capacity = client.has_capacity(&answer, lengths, &mut self.service, &pinned);
            let mut after = After::Nothing;
            self.service.answer(answer, &mut client.connection, has_capacity, &pinned, &mut |tag, response| {
                after = self.front_ends.respond(&mut client.state, tag, response, true, host, staged);
            });
            client.apply(after, &mut self.readable);
            cost += self.service.take_search_cost();
        }
        cost
    }

    /// Encodes a connection's oldest postponed answers into `staged`. Does nothing if the connection has unsent output
    /// again. Returns false if the first answer has to wait for memory.
    fn stage_postponed(&mut self, id: ConnectionId, host: &dyn Host) -> bool {
        let Some(client) = self.clients.get_mut(id) else { return true };
        client.queues.leave(Queue::Backlog);
        if !client.output.unsent().is_empty() {
            return true;
        }
        let (staged, pinned) = (&mut self.backlog.staged, self.reader.pin());
        for _ in 0..limits::CLIENT_POSTPONED_PER_TURN {
            let pending = client.output.pending() + staged.len();
            if client.state.encodes_answers()
                && !self.service.admits_postponed(&mut client.connection, pending, &pinned)
            {
                return !staged.is_empty();
            }
            let Some(answer) = self.service.next_postponed(&mut client.connection) else { break };
            let mut after = After::Nothing;
            self.service.answer(answer, &mut client.connection, true, &pinned, &mut |tag, response| {
                after = self.front_ends.respond(&mut client.state, tag, response, true, host, staged);
            });
            client.apply(after, &mut self.readable);
            self.may_resume = true; // A credit has come back.
            if staged.len() >= limits::CLIENT_OUT_BYTES_MAX {
                break;
            }
        }
        true
    }

    /// Sends the staged bytes, and moves any unsent rest to the connection's buffer. Returns the number of bytes to charge to the budget.
    fn send_staged(&mut self, id: ConnectionId, host: &mut dyn Host) -> usize {
        let Some(client) = self.clients.get_mut(id) else { return 0 };
        let (staged, mut sent) = (&mut self.backlog.staged, 0);
        if !staged.is_empty() && client.output.unsent().is_empty() {
            // The flush below meets a full or broken socket again, and deals with it.
            sent = host.send(id, staged).unwrap_or(0);
            client.count_sent(self.service.now(), sent);
            self.unmeasured.note_sent(client, sent);
        }
        client.output.out().extend_from_slice(&staged[sent..]);
        let cost = staged.len().max(limits::WATCH_WRITE_BYTES_MIN);
        staged.clear();
        self.flush_client(id, host);
        self.settle_buffers();
        cost
    }
}
