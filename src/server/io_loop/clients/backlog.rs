//! Output that can be far larger than the requests that cause it: events of watches, and postponed answers. It is written after a turn's
//! replies and up to a budget, so that writers do not wait for watchers. A watch that has to wait gets more changes in one frame.

use std::collections::VecDeque;
use std::io::Write as _;
use std::sync::Arc;

use engine::kv::Changes;
use engine::limits;
use engine::node::requests::{Answer, Connection, RequestTable};
use engine::replica::Completion;
use engine::time::{Span, Time};

use super::{id_of, key_of, Client, IoLoop};
use crate::net::sockets::Key;
use crate::system;

/// Watches and connections that wait for their turn. It holds no changes: those stay in the history until they are written (C-47).
#[derive(Default)]
pub(in crate::server::io_loop) struct Backlog {
    /// Watches with changes to be told; at most [`limits::WATCHES_MAX`] between turns.
    watches: VecDeque<Answer>,
    /// Connections that have taken all their replies and have postponed answers, each once.
    postponed: VecDeque<Key>,
    /// Bytes of the changes that came in this turn.
    changed_bytes: usize,
    /// One connection's frames on their way to its socket. A connection's own buffer shrinks whenever it is empty, and would have its
    /// pages mapped anew for each write.
    staged: Vec<u8>,
    /// The thread does not give way again before this.
    next_yield: Time,
}

impl Backlog {
    pub(in crate::server::io_loop) fn is_empty(&self) -> bool {
        self.watches.is_empty() && self.postponed.is_empty()
    }

    /// Queues the watches that these changes are for, those of one connection together: they share a write.
    pub(super) fn take_changes(&mut self, changes: Arc<Changes>, table: &mut RequestTable) {
        self.changed_bytes += changes.bytes();
        let mut due = Vec::new();
        table.complete(Completion::Changes(changes), &mut due);
        due.sort_by_key(|answer| answer.connection().slot);
        self.watches.extend(due);
    }

    /// A thread with a backlog never sleeps, and the kernel would let a commit's threads wait for the end of its time slice, at each of
    /// their wakes. Where it loses the core for long, to a busy neighbour, it takes its share before it gives way again.
    fn give_way(&mut self) {
        let begun = system::now();
        if begun >= self.next_yield {
            std::thread::yield_now();
            let now = system::now();
            self.next_yield = now + Span(now.since(begun).0 / limits::WATCH_YIELDED_PER_KEPT);
        }
    }

    pub(super) fn note_postponed(&mut self, key: Key, client: &mut Client) {
        if !std::mem::replace(&mut client.is_backlogged, true) {
            self.postponed.push_back(key);
        }
    }
}

impl IoLoop {
    /// Writes one turn's part of the backlog. Each of its queues has the budget, so that neither starves the other.
    pub(in crate::server::io_loop) fn send_backlog(&mut self, now: Time) {
        let changed_bytes = std::mem::take(&mut self.backlog.changed_bytes);
        let budget = limits::WATCH_BYTES_PER_TURN + limits::WATCH_COPIES_PER_TURN * changed_bytes;
        let mut sent = 0;
        // The queue exceeds its bound only by watches that ended while they were in it.
        while sent < budget || self.backlog.watches.len() > limits::WATCHES_MAX {
            let Some(key) = self.backlog.watches.front().map(key_of) else { break };
            self.stage_events(key);
            sent += self.send_staged(now, key);
        }
        let (mut sent, mut waiting) = (0, self.backlog.postponed.len());
        while sent < budget && waiting > 0 {
            let Some(key) = self.backlog.postponed.pop_front() else { break };
            self.stage_postponed(key);
            sent += self.send_staged(now, key);
            waiting -= 1;
        }
        if !self.backlog.is_empty() {
            self.backlog.give_way();
        }
    }

    /// Stages a frame for each of this connection's watches at the front of the queue.
    fn stage_events(&mut self, key: Key) {
        let IoLoop { backlog: Backlog { watches, staged, .. }, clients, table, links, reader, unsent, .. } = self;
        let (batch, pinned) = (links.requests.batch().requests(), reader.pin());
        while staged.len() < limits::WATCH_BYTES_PER_TURN && watches.front().map(key_of) == Some(key) {
            let answer = watches.pop_front().expect("it was looked at");
            let Some(Client { connection, owed, .. }) = clients.get_mut(key) else {
                table.discard(answer, batch);
                continue;
            };
            let has_room = owed.has_room(connection.outgoing.unsent() + staged.len(), unsent.is_spent()); // C-47
            let has_room = engine::sabotage!(UnreadWatchIsTold, has_room, true);
            table.answer(answer, &mut Connection { id: id_of(key), owed, out: staged }, has_room, &pinned, batch);
        }
    }

    /// Stages the first of a connection's postponed answers, unless it has lost its room while it waited.
    fn stage_postponed(&mut self, key: Key) {
        let Some(client) = self.clients.get_mut(key) else { return };
        client.is_backlogged = false;
        if client.connection.outgoing.unsent() == 0 && !self.unsent.is_spent() {
            let mut connection = Connection { id: id_of(key), owed: &mut client.owed, out: &mut self.backlog.staged };
            self.table.answer_postponed(&mut connection, &self.reader.pin(), self.links.requests.batch().requests());
        }
    }

    /// Hands the staged bytes to the socket, and those that it does not take to the connection. Returns what that costs of the budget.
    fn send_staged(&mut self, now: Time, key: Key) -> usize {
        let Some(Client { connection, .. }) = self.clients.get_mut(key) else { return 0 };
        let (staged, mut taken) = (&mut self.backlog.staged, 0);
        if !staged.is_empty() && connection.outgoing.unsent() == 0 {
            // The flush below meets a full or broken socket again, and deals with it.
            taken = connection.stream().write(staged).unwrap_or(0);
        }
        connection.outgoing.out().extend_from_slice(&staged[taken..]);
        let cost = staged.len().max(limits::WATCH_WRITE_BYTES_MIN);
        staged.clear();
        staged.shrink_to(limits::WATCH_BUFFER_BYTES_KEPT);
        self.flush_client(now, key);
        cost
    }
}
