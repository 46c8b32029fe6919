//! Encodes responses and sends them, with one write per connection and iteration.

use engine::limits;
use engine::metrics::Counter;
use engine::node::download::BackupPart;
use engine::replica::ConnectionId;
use engine::service::{Answer, PendingLogin, Refusal, Response, Service, Tag, Verification};
use engine::time::{Span, Time};
use log::debug;
use protocol::password::PasswordHash;

use super::{Client, Connections};
use crate::protocols::{After, Pressure};
use crate::{BackupRead, Host};

/// The connections that have output, and the memory that all of their output holds.
pub(super) struct Unsent {
    /// Connections that may have something to send, each at most once.
    ids: Vec<ConnectionId>,
    bytes: usize,
    bytes_max: usize,
}

impl Connections {
    /// Delivers the result of a password check for which [`Host::verify`] returned `None`.
    pub fn finish_login(&mut self, login: PendingLogin, result: Verification, host: &dyn Host) {
        self.recorder.add(Counter::LoginsRefused, matches!(result, Verification::Wrong).into());
        let Some(client) = self.clients.get_mut(login.connection) else { return };
        let mut after = After::Nothing;
        Service::finish_login(&mut client.connection, login, result, &mut |tag, response| {
            after = self.front_ends.respond(&mut client.state, tag, response, true, host, client.output.out());
        });
        client.apply(after, &mut self.readable);
        self.unsent.note(client);
    }

    /// Delivers the result of [`Host::hash_password`], which is `None` if the host was too busy.
    pub fn finish_hashing(&mut self, id: ConnectionId, tag: Tag, hash: Option<PasswordHash>, host: &dyn Host) {
        self.respond(id, tag, Response::PasswordHash(hash), host);
    }

    /// Delivers the result of [`Host::read_backup`].
    pub fn finish_backup_read(&mut self, read: BackupRead, part: Result<BackupPart, String>, host: &dyn Host) {
        self.respond(read.connection, read.tag, Response::BackupPart(part), host);
    }

    /// Delivers the result of [`Host::diagnose`].
    pub fn finish_diagnostics(&mut self, id: ConnectionId, tag: Tag, report: Result<String, Refusal>, host: &dyn Host) {
        self.respond(id, tag, Response::Diagnostics(report), host);
    }

    fn respond(&mut self, id: ConnectionId, tag: Tag, response: Response<'_>, host: &dyn Host) {
        let Some(client) = self.clients.get_mut(id) else { return };
        let after = self.front_ends.respond(&mut client.state, tag, response, true, host, client.output.out());
        client.apply(after, &mut self.readable);
        self.unsent.note(client);
    }

    pub(super) fn verify_logins(&mut self, host: &mut dyn Host) {
        for login in self.service.take_logins() {
            let pending = login.pending;
            if let Some(result) = self.clients.get_mut(pending.connection).and_then(|_| host.verify(login)) {
                self.finish_login(pending, result, host);
            }
        }
    }

    /// Encodes the answers that are due, all from the same consistent view of the store.
    pub(super) fn encode_answers(&mut self, host: &dyn Host) {
        let Connections { service, front_ends, clients, unsent, readable, due, .. } = self;
        service.take_due(due);
        if due.is_empty() {
            return;
        }
        let pinned = self.reader.pin();
        let mut answers = due.drain(..);
        for position in 0.. {
            if position % limits::WARM_KEYS_KEPT == 0 {
                pinned.warm(answers.as_slice().iter().take(limits::WARM_KEYS_KEPT).filter_map(Answer::key));
            }
            let Some(answer) = answers.next() else { break };
            let Some(client) = clients.get_mut(answer.connection()) else {
                service.discard(answer);
                continue;
            };
            let (before, has_capacity) = (client.output.unsent().len(), client.has_capacity(0, unsent.pressure()));
            let (has_input, mut after) = (!client.is_drained || client.holds_input(), After::Nothing);
            service.answer(answer, &mut client.connection, has_capacity, &pinned, &mut |tag, response| {
                after = front_ends.respond(&mut client.state, tag, response, has_input, host, client.output.out());
            });
            client.apply(after, readable);
            if client.output.unsent().len() > before || client.waits_for_others() || client.is_finished() {
                unsent.note(client);
            }
        }
        self.may_resume = true; // Credits have come back.
    }

    pub(super) fn flush_clients(&mut self, host: &mut dyn Host) {
        let was_full = self.unsent.pressure() == Pressure::Full;
        let count = self.unsent.ids.len();
        for position in 0..count {
            let id = self.unsent.ids[position];
            let Some(client) = self.clients.get_mut(id) else { continue };
            client.is_unsent = false;
            self.flush_client(id, host);
        }
        self.unsent.ids.drain(..count);
        self.may_resume |= was_full && self.unsent.pressure() != Pressure::Full;
    }

    /// Sends what the socket accepts. If that is not everything, the connection continues when its socket is writable.
    pub(super) fn flush_client(&mut self, id: ConnectionId, host: &mut dyn Host) {
        let Some(client) = self.clients.get_mut(id) else { return };
        let before = client.output.unsent().len();
        let flushed = client.output.flush(|bytes| host.send(id, bytes));
        client.count_sent(self.service.now(), before - client.output.unsent().len());
        self.unsent.count(client);
        match flushed {
            Ok(true) => client.output_deadline = Time::NEVER,
            Ok(false) => {
                if client.output_deadline == Time::NEVER || client.output.unsent().len() < before {
                    client.output_deadline = self.service.now() + Span::millis(limits::CLIENT_SILENCE_MS);
                }
                return;
            }
            Err(error) => {
                debug!("lost a client: {error}");
                return self.close(id, host);
            }
        }
        if !client.connection.has_postponed() {
            self.may_resume |= client.is_paused;
            self.close_if_finished(id, host);
        } else if self.unsent.pressure() == Pressure::Full {
            self.recorder.count(Counter::CreditsPaused);
            self.pause(id);
        } else {
            // However fast this client reads, the others are served before it gets more.
            self.backlog.note_postponed(client);
        }
    }
}

impl Unsent {
    pub(super) fn new(bytes_max: usize) -> Unsent {
        Unsent { ids: Vec::new(), bytes: 0, bytes_max }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    #[inline]
    pub(super) fn pressure(&self) -> Pressure {
        match self.bytes {
            bytes if bytes >= self.bytes_max => Pressure::Full,
            bytes if bytes >= self.bytes_max / 2 => Pressure::High,
            _ => Pressure::Low,
        }
    }

    /// Queues a connection for the next flush.
    #[inline]
    pub(super) fn note(&mut self, client: &mut Client) {
        self.count(client);
        if !std::mem::replace(&mut client.is_unsent, true) {
            self.ids.push(client.id());
        }
    }

    /// Stops counting a closed connection.
    pub(super) fn forget(&mut self, client: &Client) {
        self.bytes -= client.counted;
    }

    #[inline]
    fn count(&mut self, client: &mut Client) {
        let held = client.output.held();
        self.bytes = self.bytes + held - std::mem::replace(&mut client.counted, held);
    }
}
