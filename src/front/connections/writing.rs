//! Encodes responses and sends them, with one write per connection and iteration.

use base::account::Share;
use base::metrics::Counter;
use engine::node::download::BackupPart;
use engine::replica::ConnectionId;
use engine::service::{Answer, PendingLogin, Refusal, Response, Service, Tag, Verification};
use log::debug;
use protocol::password::PasswordHash;

use super::life::{Life, Queue};
use super::{Client, Connections};
use crate::protocols::After;
use crate::{BackupRead, Host};

/// The connections that may have something to send, each at most once.
#[derive(Default)]
pub(super) struct Unsent {
    ids: Vec<ConnectionId>,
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
        client.count_output(&mut self.service);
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
        let Connections { service, front_ends, clients, unsent, readable, due, settings, .. } = self;
        service.take_due(due);
        if due.is_empty() {
            return;
        }
        let pinned = self.reader.pin();
        let mut answers = due.drain(..);
        for position in 0.. {
            if position % kv::limits::WARM_KEYS_KEPT == 0 {
                pinned.warm(answers.as_slice().iter().take(kv::limits::WARM_KEYS_KEPT).filter_map(Answer::key));
            }
            let Some(answer) = answers.next() else { break };
            let Some(client) = clients.get_mut(answer.connection()) else {
                service.discard(answer);
                continue;
            };
            let before = client.output.unsent().len();
            let has_capacity = client.has_capacity(&answer, [0, settings.unsent_bytes_max], service, &pinned);
            let has_input = !client.readiness.is_drained || client.holds_input();
            let mut after = After::Nothing;
            service.answer(answer, &mut client.connection, has_capacity, &pinned, &mut |tag, response| {
                after = front_ends.respond(&mut client.state, tag, response, has_input, host, client.output.out());
            });
            client.apply(after, readable);
            if client.output.unsent().len() > before || client.waits_for_others() || client.is_finished() {
                client.count_output(service);
                unsent.note(client);
            }
            if client.connection.has_postponed() {
                service.count_queues(&mut client.connection);
            }
        }
        self.may_resume = true; // Credits have come back.
    }

    pub(super) fn flush_clients(&mut self, host: &mut dyn Host) {
        let count = self.unsent.ids.len();
        for position in 0..count {
            let id = self.unsent.ids[position];
            let Some(client) = self.clients.get_mut(id) else { continue };
            client.queues.leave(Queue::Unsent);
            self.flush_client(id, host);
        }
        self.unsent.ids.drain(..count);
    }

    /// Sends what the socket accepts. If that is not everything, the connection continues when its socket is writable.
    pub(super) fn flush_client(&mut self, id: ConnectionId, host: &mut dyn Host) {
        let Some(client) = self.clients.get_mut(id) else { return };
        if client.life == Life::Lost {
            return self.close(id, host);
        }
        let before = client.output.unsent().len();
        let flushed = client.output.flush(|bytes| host.send(id, bytes));
        let sent = before - client.output.unsent().len();
        client.count_sent(self.service.now(), sent);
        self.unmeasured.note_sent(client, sent);
        if !self.service.ledger.is_ample(Share::Replies, 0) {
            client.output.release();
        }
        client.count_output(&mut self.service);
        self.service.count_queues(&mut client.connection);
        match flushed {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => {
                debug!("lost a client: {error}");
                return self.close(id, host);
            }
        }
        if !client.connection.has_postponed() {
            self.may_resume |= client.pause.is_some();
            self.close_if_finished(id, host);
        } else {
            // However fast this client reads, the others are served before it gets more.
            self.backlog.note_postponed(client);
        }
    }
}

impl Unsent {
    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Queues a connection for the next flush.
    #[inline]
    pub(super) fn note(&mut self, client: &mut Client) {
        if client.queues.enter(Queue::Unsent) {
            self.ids.push(client.id());
        }
    }
}
