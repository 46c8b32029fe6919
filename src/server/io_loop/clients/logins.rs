//! Logins of an io loop's clients (C-62), the bounds on those that have not logged in, and who may save a snapshot.

use crossbeam_channel::{Receiver, Sender};
use engine::audit::Audited;
use engine::kv::Users;
use engine::limits;
use engine::node::replies;
use engine::node::requests::{deny, kind_of, Heard, Login, Needs};
use engine::time::Time;
use protocol::reply::{Reason, Status};
use protocol::RequestId;

use super::{Client, IoLoop, Stage, Stopped};
use crate::net::sockets::Key;
use crate::net::timeout::timeout;
use crate::server::passwords::{Attempt, Verdict};

/// Verdicts on their way back from the passwords thread; at most one per login that waited there.
pub(in crate::server::io_loop) struct Verdicts {
    sender: Sender<(Asker, Verdict)>,
    receiver: Receiver<(Asker, Verdict)>,
}

/// A [`Login`] without its secret.
#[derive(Clone, Copy)]
struct Asker {
    key: Key,
    request: RequestId,
    is_confirmed: bool,
}

impl Default for Verdicts {
    fn default() -> Verdicts {
        let (sender, receiver) = crossbeam_channel::unbounded();
        Verdicts { sender, receiver }
    }
}

impl Verdicts {
    pub(in crate::server::io_loop) fn is_empty(&self) -> bool {
        self.receiver.is_empty()
    }
}

impl Client {
    /// The longest request that is buffered for it.
    #[inline]
    pub(super) fn frame_bytes_max_of(&mut self, users: &Users, usual: usize) -> usize {
        if self.is_stranger(users) {
            usual.min(limits::STRANGER_BYTES_MAX)
        } else {
            usual
        }
    }

    #[inline]
    fn is_stranger(&mut self, users: &Users) -> bool {
        users.is_restricted() && users.is_stranger(self.owed.caller.user(users))
    }
}

impl IoLoop {
    /// Hands this turn's logins over, and answers those that have a verdict.
    pub(in crate::server::io_loop) fn verify_logins(&mut self, now: Time) {
        for Login { connection, request, name, password, is_confirmed } in self.table.take_logins() {
            let key = Key { slot: connection.slot, generation: connection.generation };
            let Some(client) = self.clients.get_mut(key) else { continue };
            let (asker, address) = (Asker { key, request, is_confirmed }, client.owed.caller.address);
            let (verdicts, parking) = (self.verdicts.sender.clone(), self.place.parking.clone());
            let tell = move |verdict| {
                if verdicts.send((asker, verdict)).is_ok() {
                    parking.notify();
                }
            };
            if let Some(verdict) = self.process.passwords.verify(now, Attempt { name, password, address }, tell) {
                self.finish_login(asker, verdict);
            }
        }
        while !self.verdicts.is_empty() {
            if let Ok((asker, verdict)) = self.verdicts.receiver.try_recv() {
                self.finish_login(asker, verdict);
            }
        }
    }

    fn finish_login(&mut self, Asker { key, request, is_confirmed }: Asker, verdict: Verdict) {
        self.note_readable(key);
        let Some(client) = self.clients.get_mut(key) else { return };
        client.owed.caller.is_logging_in = false;
        let out = client.connection.outgoing.out();
        let (status, reason, text) = match verdict {
            Verdict::Accepted(login) => {
                client.owed.caller.set_login(login);
                (Status::Ok, Reason::None, "")
            }
            Verdict::Wrong if is_confirmed => {
                (Status::BadRequest, Reason::LoginFailed, "the user name or the password is wrong")
            }
            Verdict::Wrong => (
                Status::NotExecuted,
                Reason::NoLeader,
                "the user name or the password is wrong as far as this node knows, which reaches no majority",
            ),
            Verdict::Busy => (Status::NotExecuted, Reason::Overload, "too many logins wait: try again in a moment"),
        };
        if let Some(redis) = &mut client.redis {
            let has_more = true; // AUTH or HELLO itself is not taken yet
            redis.hear(Heard::Login(if status == Status::Ok { Ok(()) } else { Err(reason) }), has_more, out);
            return;
        }
        replies::refused(out, request, status, reason, text);
        if status != Status::Ok {
            client.stage = Stage::Closing;
        }
        self.note_unsent(key);
    }

    /// Hands a connection that wants a snapshot to the bulk worker, or refuses it.
    pub(super) fn admit_fetcher(&mut self, key: Key) -> Stopped {
        let Some(client) = self.clients.get_mut(key) else { return Stopped::Ended };
        if kind_of(client.connection.incoming.untaken()).is_none() {
            return Stopped::No; // it may be a login
        }
        let users = &self.table.known_users().users;
        let user = client.owed.caller.user(users);
        if !users.is_stranger(user) {
            let audited = Audited::begin(users.name_of(user), client.owed.caller.address, "snapshot save");
            audited.end(if users.is_admin(user) { "permitted" } else { "denied" }, self.process.published.applied());
        }
        if users.is_admin(user) {
            self.hand_over(key);
        } else {
            deny(client.connection.outgoing.out(), RequestId(0), users, user, Needs::Admin);
            client.stage = Stage::Closing;
            self.note_unsent(key);
        }
        Stopped::Ended
    }

    /// The connections that had to log in and have not in time, the oldest of the others if they are too many, and those that are barred by now.
    pub(super) fn late_strangers(&mut self, now: Time) -> Vec<Key> {
        let users = &self.table.known_users().users;
        let stranger = |(key, client): (Key, &mut Client)| client.is_stranger(users).then_some((client.opened, key));
        let mut strangers: Vec<(Time, Key)> = self.clients.iter_mut().filter_map(stranger).collect();
        strangers.sort_unstable_by_key(|(opened, _)| *opened);
        let late = strangers.partition_point(|(opened, _)| *opened + timeout(limits::STRANGER_PATIENCE_MS) <= now);
        let beyond = strangers.len().saturating_sub(limits::STRANGERS_MAX);
        let barred = |(key, client): (Key, &mut Client)| {
            (client.stage != Stage::Greeting && self.process.is_barred(client.connection.stream(), users))
                .then_some(key)
        };
        let barred = self.clients.iter_mut().filter_map(barred);
        strangers.into_iter().take(late.max(beyond)).map(|(_, key)| key).chain(barred).collect()
    }
}
