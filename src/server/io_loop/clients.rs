//! An io loop's clients: reading, pausing, answering, sending, and losing patience.

mod backlog;
mod greeting;
mod logins;
mod redis;
#[cfg(test)]
mod tests;

use engine::limits;
use engine::metrics::Counter;
use engine::node::receipt::What;
use engine::node::replies;
use engine::node::requests::{self, Answer, Owed, Permitted, Taken};
use engine::replica::{Completion, ConnectionId};
use engine::time::{Span, Time};
use log::debug;
use protocol::{FrameError, Kind};

use super::{process, IoLoop};
use crate::net::connection::{Connection, Filled};
use crate::net::sockets::{Key, Socket};
use crate::net::stream::Stream;
use crate::net::timeout::timeout;
use crate::server::passwords::caller_of;
use crate::system;
pub(super) use backlog::Backlog;
pub(super) use logins::Verdicts;

/// One client.
pub(super) struct Client {
    pub(super) connection: Connection,
    stage: Stage,
    /// Of a connection at a Redis port.
    pub(super) redis: Option<Box<engine::node::redis::Client>>,
    /// A Redis client's socket was found empty, and no event has come since: a command that goes on after its wait need not read it.
    pub(super) is_drained: bool,
    opened: Time,
    /// Its requests without a reply.
    pub(super) owed: Owed,
    /// It is in the list of readable connections.
    pub(super) is_readable: bool,
    /// It is in the list of connections with replies.
    pub(super) is_unsent: bool,
    /// It is in the backlog's FIFO of connections with postponed answers.
    is_backlogged: bool,
    /// Bytes that its replies hold, as counted among those of its loop.
    pub(super) counted: usize,
    /// It is in the FIFO of paused connections.
    is_paused: bool,
    /// It waits there for a buffer, and may hold a smaller one: its patience runs on, or those that wait for each other's
    /// buffers would wait for ever.
    is_starved: bool,
    /// The poll has told of its end, or of an error: it is read until that is seen, since no other event follows.
    pub(super) ends: bool,
    /// It will send nothing more.
    read_closed: bool,
    /// When the HELLO, or the frame that has begun, must be complete.
    patience_end: Time,
    /// When some of the unsent replies must have been taken.
    silence_end: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The HELLO is missing.
    Greeting,
    /// Requests are welcome.
    Open,
    /// It wants a snapshot: the bulk worker takes the connection over, after its login if it has one.
    Fetching,
    /// Nothing more is read; closed when everything is sent.
    Closing,
}

/// Why the frames of a connection were not all taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stopped {
    /// All were.
    No,
    /// It waits in the FIFO, or for the verdict on its login.
    Paused,
    /// The others have their turn; it is in the list of readable connections.
    Turn,
    /// It is closed or about to be.
    Ended,
}

impl Socket for Client {
    fn stream(&mut self) -> &mut Stream {
        self.connection.stream()
    }
}

impl Client {
    pub(super) fn new(now: Time, stream: Stream) -> Client {
        Client {
            owed: Owed::to(caller_of(&stream)),
            connection: Connection::new(stream),
            stage: Stage::Greeting,
            redis: None,
            is_drained: false,
            opened: now,
            is_readable: false,
            is_unsent: false,
            is_backlogged: false,
            counted: 0,
            is_paused: false,
            is_starved: false,
            ends: false,
            read_closed: false,
            patience_end: now + timeout(limits::CLIENT_PATIENCE_MS),
            silence_end: Time::NEVER,
        }
    }

    /// An answer is missing or not sent.
    pub(super) fn is_owed_something(&self) -> bool {
        self.owed.replies() > 0 || self.connection.outgoing.unsent() > 0
    }

    /// There is no buffer for what it sends: a frame that has begun must be complete in time all the same.
    fn starve(&mut self, now: Time) {
        self.is_starved = true;
        if self.patience_end == Time::NEVER && !self.connection.incoming.untaken().is_empty() {
            self.patience_end = now + timeout(limits::CLIENT_PATIENCE_MS);
        }
    }

    /// It has used up its patience, or takes none of its replies; that ends sooner while others wait for it.
    fn is_late(&self, now: Time, others_wait: bool) -> bool {
        let waits_for_us = self.is_paused && !self.is_starved;
        let cut_short = limits::CLIENT_SILENCE_MS - limits::CLIENT_SILENCE_SPENT_MS;
        let silence_end_before = if others_wait { now + Span::millis(cut_short) } else { now };
        self.patience_end <= now && !waits_for_us || self.silence_end <= silence_end_before
    }

    /// `is_spent`: the loop's clients owe it too much already.
    fn has_room(&self, is_spent: bool) -> bool {
        self.owed.has_room(self.connection.outgoing.unsent(), is_spent)
    }

    /// It has taken all its replies, and others have not: no event tells when its postponed reads may go on.
    fn waits_for_others(&self) -> bool {
        self.owed.has_postponed() && self.connection.outgoing.unsent() == 0
    }

    /// As the request table sees it.
    fn asks_as(&mut self, key: Key) -> requests::Connection<'_> {
        requests::Connection { id: id_of(key), owed: &mut self.owed, out: self.connection.outgoing.out() }
    }

    /// Everything it asked for is answered and sent, and nothing more will come.
    fn is_done(&self) -> bool {
        (self.read_closed || self.stage == Stage::Closing) && !self.is_owed_something()
    }
}

impl IoLoop {
    pub(super) fn read_clients(&mut self, now: Time) {
        // Those that become readable meanwhile go behind them: their turn is the next one.
        let readable = self.readable.len();
        for position in 0..readable {
            let key = self.readable[position];
            if let Some(client) = self.clients.get_mut(key) {
                client.is_readable = false;
                self.read_client(now, key);
            }
        }
        self.readable.drain(..readable);
    }

    /// Lets paused connections go on, in their order: first what is buffered, then the socket.
    pub(super) fn resume_paused(&mut self, now: Time) {
        self.resumable = false;
        self.resuming = true;
        for _ in 0..self.paused.len() {
            let Some(key) = self.paused.pop_front() else { break };
            let Some(client) = self.clients.get_mut(key) else { continue };
            if client.waits_for_others() {
                self.unsent.note(key, client); // answers if there is room now
                self.paused.push_back(key);
                continue;
            }
            (client.is_paused, client.is_starved) = (false, false);
            self.read_client(now, key);
        }
        self.resuming = false;
    }

    /// Takes frames and reads the socket, in turns with the others.
    fn read_client(&mut self, now: Time, key: Key) {
        if self.clients[key].redis.is_some() {
            return self.read_redis(now, key);
        }
        let mut left = limits::CLIENT_FRAMES_PER_TURN;
        for _ in 0..limits::CLIENT_READS_PER_TURN {
            if self.take_frames(now, key, &mut left) != Stopped::No {
                return;
            }
            let Some(client) = self.clients.get_mut(key) else { return };
            let frame_bytes_max = client.frame_bytes_max_of(&self.table.known_users().users, self.frame_bytes_max);
            match client.connection.fill(&mut self.buffers, frame_bytes_max) {
                Ok(Filled::Some) => {}
                Ok(Filled::SomeAndDrained) if client.ends => {}
                Ok(Filled::SomeAndDrained) => {
                    if self.take_frames(now, key, &mut left) == Stopped::No {
                        self.drained(now, key);
                    }
                    return;
                }
                Ok(Filled::Drained) => return self.drained(now, key),
                Ok(Filled::Closed) => {
                    client.read_closed = true;
                    return self.close_if_done(key);
                }
                Ok(Filled::NoBuffer) => {
                    client.starve(now);
                    return self.pause(key, Counter::BuffersPaused);
                }
                Err(error) => {
                    debug!("lost a client: {error}");
                    return self.close(key);
                }
            }
        }
        if self.take_frames(now, key, &mut left) == Stopped::No {
            self.note_readable(key);
        }
    }

    /// The socket is empty: an idle connection holds no buffer, one that has begun a frame must go on.
    fn drained(&mut self, now: Time, key: Key) {
        let Some(client) = self.clients.get_mut(key) else { return };
        client.connection.incoming.release(&mut self.buffers);
        if client.stage == Stage::Greeting {
            return;
        }
        if !client.connection.holds_input() {
            client.patience_end = Time::NEVER;
        } else if client.patience_end == Time::NEVER {
            client.patience_end = now + timeout(limits::CLIENT_PATIENCE_MS);
        }
    }

    /// At most `left` of what is buffered.
    fn take_frames(&mut self, now: Time, key: Key, left: &mut u32) -> Stopped {
        loop {
            let Some(client) = self.clients.get_mut(key) else { return Stopped::Ended };
            if client.stage == Stage::Closing {
                return Stopped::Ended;
            }
            if client.owed.caller.is_logging_in {
                return Stopped::Paused;
            }
            if client.connection.incoming.untaken().is_empty() {
                return Stopped::No;
            }
            if *left == 0 {
                self.note_readable(key);
                return Stopped::Turn;
            }
            if !client.has_room(self.unsent.is_spent()) || !self.table.may_take(client.connection.incoming.untaken()) {
                self.pause(key, Counter::CreditsPaused);
                return Stopped::Paused;
            }
            if client.stage == Stage::Greeting {
                match self.take_hello(now, key) {
                    None => continue,
                    Some(stopped) => return stopped,
                }
            }
            if client.stage == Stage::Fetching
                && requests::kind_of(client.connection.incoming.untaken()) != Some(Ok(Kind::Login))
            {
                return self.admit_fetcher(key);
            }
            let frame_bytes_max = client.frame_bytes_max_of(&self.table.known_users().users, self.frame_bytes_max);
            let Client { connection: Connection { incoming, outgoing, .. }, owed, stage, .. } = client;
            let before = outgoing.unsent();
            match incoming.next_frame(frame_bytes_max) {
                Ok(None) => return Stopped::No,
                Err(error) => {
                    self.refuse_frame(key, &error);
                    return Stopped::Ended;
                }
                Ok(Some(frame)) => {
                    *left -= 1;
                    client.patience_end = Time::NEVER;
                    let mut asks = requests::Connection { id: id_of(key), owed, out: outgoing.out() };
                    let batch = self.links.requests.batch();
                    let taken = self.table.take(now, &frame, &mut asks, &mut self.reader, batch.requests());
                    if !matches!(taken, Taken::Undecodable { .. }) {
                        self.recorder.count(Counter::Requests);
                    }
                    match taken {
                        Taken::Done | Taken::Undecodable { ends: false } => {}
                        Taken::Undecodable { ends: true } => *stage = Stage::Closing,
                        Taken::Explain(reply_to) => batch.explain_last(reply_to, What::Write, now),
                        Taken::Status(request) => process::status(now, outgoing.out(), request, &self.process),
                        Taken::Members(request) => process::members(now, outgoing.out(), request, &self.process),
                        Taken::LogLevel(request, wanted) => process::log_level(outgoing.out(), request, wanted),
                    }
                }
            }
            // One that is refused without a word has nothing to send, and is closed where that shows: no event would end it.
            if outgoing.unsent() > before || client.stage == Stage::Closing {
                self.note_unsent(key);
            }
        }
    }

    /// The stream can no longer be cut into frames: say why, and close.
    fn refuse_frame(&mut self, key: Key, error: &FrameError) {
        self.recorder.count(Counter::ClientConnectionsRefused);
        let Some(client) = self.clients.get_mut(key) else { return };
        let Connection { incoming, outgoing, .. } = &mut client.connection;
        let users = &self.table.known_users().users;
        match client.owed.caller.user(users) {
            user if users.is_stranger(user) => requests::deny_unread(outgoing.out(), incoming.untaken(), users),
            _ => replies::broken_frame(outgoing.out(), incoming.untaken(), error),
        }
        client.stage = Stage::Closing;
        self.note_unsent(key);
    }

    /// Into the FIFO; counted when it is not there already.
    fn pause(&mut self, key: Key, why: Counter) {
        if !self.resuming {
            self.recorder.count(why);
        }
        let Some(client) = self.clients.get_mut(key) else { return };
        if !std::mem::replace(&mut client.is_paused, true) {
            self.paused.push_back(key);
        }
    }

    /// Answers from the raft thread.
    pub(super) fn take_completions(&mut self) {
        let credits = self.table.credits();
        while let Some(mut batch) = self.links.completions.take() {
            for completion in batch.completions.drain(..) {
                match completion {
                    Completion::Changes(changes) => self.backlog.take_changes(changes, &mut self.table),
                    other => self.table.complete(other, &mut self.due),
                }
            }
            if let Some(open) = batch.receipt.take() {
                self.table.set_receipt(open.reply_to, open.into_trailer(system::now()));
            }
        }
        self.write_answers();
        self.resumable |= self.table.credits() > credits && !self.paused.is_empty();
    }

    /// Answers this turn's reads at once, if the lease runs.
    pub(super) fn answer_by_lease(&mut self) {
        match self.table.permit_by_lease(system::now, &mut self.due) {
            None => {}
            Some(Permitted::ByRound(reads)) => self.recorder.add(Counter::ReadsByRound, reads as u64),
            Some(Permitted::ByLease(reads)) => {
                self.recorder.add(Counter::ReadsByLease, reads as u64);
                self.write_answers();
                self.resumable |= !self.paused.is_empty(); // credits have come back
            }
        }
    }

    pub(super) fn refuse_late_reads(&mut self, now: Time) {
        self.table.expire(now, &mut self.due);
        self.write_answers();
    }

    /// Writes the answers that are due, all at one pinned state; a client that has not taken its earlier replies gets its
    /// answer when it has.
    fn write_answers(&mut self) {
        if self.due.is_empty() {
            return;
        }
        let IoLoop { reader, clients, table, links, unsent, due, readable, process, .. } = self;
        let batch = links.requests.batch().requests();
        let pinned = reader.pin();
        pinned.warm(due.iter().filter_map(Answer::key));
        for answer in due.drain(..) {
            let key = key_of(&answer);
            let Some(client) = clients.get_mut(key) else {
                table.discard(answer, batch);
                continue;
            };
            let before = client.connection.outgoing.unsent();
            let has_room = client.has_room(unsent.is_spent());
            if let Some(redis) = &mut client.redis {
                let heard = table.hear(answer, &mut client.owed);
                let has_more = !client.is_drained || client.connection.holds_input();
                let goes_on = heard.is_some_and(|heard| redis.hear(heard, has_more, client.connection.outgoing.out()));
                if goes_on && !std::mem::replace(&mut client.is_readable, true) {
                    readable.push(key);
                }
            } else if let Some(end) = table.answer(answer, &mut client.asks_as(key), has_room, &pinned, batch) {
                process::snapshot(client.connection.outgoing.out(), end, process);
            }
            if client.connection.outgoing.unsent() > before || client.waits_for_others() || client.is_done() {
                unsent.note(key, client);
            }
        }
    }

    /// One write for every connection with replies; what was postponed follows with the backlog.
    pub(super) fn flush_clients(&mut self, now: Time) {
        let was_spent = self.unsent.is_spent();
        let mut keys = std::mem::take(&mut self.unsent.keys);
        for key in keys.drain(..) {
            let Some(client) = self.clients.get_mut(key) else { continue };
            client.is_unsent = false;
            self.flush_client(now, key);
        }
        // What was noted meanwhile has its turn in the next iteration; the capacity stays.
        keys.append(&mut self.unsent.keys);
        self.unsent.keys = keys;
        self.resumable |= was_spent && !self.unsent.is_spent() && !self.paused.is_empty();
    }

    fn flush_client(&mut self, now: Time, key: Key) {
        if !self.send_replies(now, key) {
            return;
        }
        let Some(client) = self.clients.get_mut(key) else { return };
        if client.owed.has_postponed() {
            if self.unsent.is_spent() {
                return self.pause(key, Counter::CreditsPaused);
            }
            // However fast it reads, the others have their turn before it gets more.
            return self.backlog.note_postponed(key, client);
        }
        self.resumable |= client.is_paused;
        self.close_if_done(key);
    }

    /// Sends what the socket takes. True: nothing is left; false: the connection goes on when its socket is writable, or is
    /// closed.
    fn send_replies(&mut self, now: Time, key: Key) -> bool {
        let Some(client) = self.clients.get_mut(key) else { return false };
        let before = client.connection.outgoing.unsent();
        let flushed = client.connection.flush();
        self.unsent.count(client);
        match flushed {
            Ok(true) => {
                client.silence_end = Time::NEVER;
                true
            }
            Ok(false) => {
                if client.silence_end == Time::NEVER || client.connection.outgoing.unsent() < before {
                    client.silence_end = now + Span::millis(limits::CLIENT_SILENCE_MS);
                }
                false
            }
            Err(error) => {
                debug!("lost a client: {error}");
                self.close(key);
                false
            }
        }
    }

    fn close_if_done(&mut self, key: Key) {
        if self.clients.get_mut(key).is_some_and(|client| client.is_done()) {
            self.close(key);
        }
    }

    /// Once a second: closes connections that have used up their patience.
    pub(super) fn sweep(&mut self, now: Time) {
        if now < self.next_sweep {
            return;
        }
        self.next_sweep = now + Span::millis(limits::SWEEP_MS);
        let others_wait = self.unsent.is_spent();
        let is_late = |(key, client): (Key, &mut Client)| client.is_late(now, others_wait).then_some(key);
        let late: Vec<Key> = self.clients.iter_mut().filter_map(is_late).collect();
        for key in late.into_iter().chain(self.late_strangers(now)) {
            self.recorder.count(Counter::ClientConnectionsRefused);
            self.close(key);
        }
        self.buffers.settle();
        self.table.settle();
    }
}

/// A connection's name in the replica's answers.
pub(super) fn id_of(key: Key) -> ConnectionId {
    ConnectionId { slot: key.slot, generation: key.generation }
}

/// The connection that an answer is for.
fn key_of(answer: &Answer) -> Key {
    let ConnectionId { slot, generation } = answer.connection();
    Key { slot, generation }
}
