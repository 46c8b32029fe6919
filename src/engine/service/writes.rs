//! Submitting writes.

use kv::Reader;
use protocol::command::{Command, LEASE_QUERY};
use protocol::{Sequence, SessionId, UserId, forward};

use super::logs::{Submitted, with_keys};
use super::{Call, Connection, Keys, Refusal, Service};
use crate::audit::{self, Audited};
use crate::limits;
use crate::node::receipt::What;
use crate::replica::{AWAITED_RENEWAL, Credential, ReplyTo, Request};

/// An encoded command.
#[derive(Clone, Copy, Debug)]
pub struct Write<'a> {
    pub body: &'a [u8],
    /// The CRC-32C of `body` (C-8).
    pub checksum: u32,
    /// The session that makes the write exactly-once, or 0.
    pub session: SessionId,
    pub sequence: Sequence,
    pub route: Route,
}

/// The way in which a write reaches the leader if this node is a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The write is refused with the leader's id, and the client sends it there.
    Redirect,
    /// Like `Redirect`, but this node makes one attempt to forward the write, if it can (C-391).
    Attempt,
    /// This node forwards the write, and waits for a leader until the deadline. Forwarded writes complete in order (C-69).
    Forward,
    /// Like `Forward`, but the response is that of `Redirect`, and comes once this node has applied the write (C-89). Needs history.
    ForwardAndApply,
}

impl Service {
    /// Whether there is a credit for a write. A client's write also needs [`Service::admits_write`] (C-26).
    #[inline]
    pub fn may_write(&self) -> bool {
        self.credits.has_free()
    }

    /// Whether a renewal of leases may be submitted now. Renewals do not wait for other writes, because their leases would expire (C-95).
    #[inline]
    pub fn may_renew(&self) -> bool {
        self.credits.may_overdraw() && !self.is_batch_full()
    }

    /// Checks a command that a client has composed, and submits it as the connection's user. `command` is the decoded `write.body`.
    #[inline]
    pub fn submit(
        &mut self,
        connection: &mut Connection,
        call: Call,
        command: &Command<'_>,
        write: Write<'_>,
        reader: &mut Reader,
    ) -> Result<(), Refusal> {
        self.check_write(connection, command, &write, reader)?;
        let user = self.writer(connection).ok_or_else(|| self.refuse_while_catching_up())?;
        // A follower leaves a write that it redirects to the leader.
        if write.route != Route::Redirect {
            self.check_anonymous_write(connection, user, write.body)?;
        }
        if let Command::KeepLeases(leases) = command {
            leases.take(limits::LEASES_PER_CONNECTION_MAX).for_each(|lease| connection.note_lease(lease));
        }
        let reply_to = self.submit_audited(connection, call, user, write, Some(command));
        // The replica does not trace these commands.
        if call.explain
            && !matches!(
                command,
                Command::Transaction(_)
                    | Command::OfferSession
                    | Command::ChangeUsers(_)
                    | Command::ChangeAuth(_)
                    | Command::History(_)
            )
        {
            self.explain_last(reply_to, What::Write, self.now);
        }
        Ok(())
    }

    /// Submits a command that the front end has built within [`Service::sizes`]. `user` comes from [`Service::writer`].
    #[inline]
    pub fn submit_as(&mut self, connection: &mut Connection, call: Call, user: UserId, write: Write<'_>) {
        self.enqueue(connection, call, user, write, None);
    }

    /// Like [`Service::submit_as`], and audits the decoded `command` if it is administrative or removes a range. Returns
    /// the address of its completion.
    #[inline]
    pub fn submit_audited(
        &mut self,
        connection: &mut Connection,
        call: Call,
        user: UserId,
        write: Write<'_>,
        command: Option<&Command<'_>>,
    ) -> ReplyTo {
        let audited = match (command.and_then(audit::action_of), command.and_then(audit::removal_of)) {
            (Some(action), _) => Some(self.begin_audit(connection, &action)),
            (_, Some((first, 1))) => Some(self.begin_removal_audit(connection, first.into())),
            (_, Some((first, ranges))) => {
                Some(self.begin_removal_audit(connection, first.into()).with("ranges", ranges))
            }
            (None, None) => None,
        };
        self.enqueue(connection, call, user, write, audited)
    }

    /// Like [`Service::submit_as`], for a write that is audited as the removal of `range`.
    pub fn submit_removal(
        &mut self,
        connection: &mut Connection,
        call: Call,
        user: UserId,
        write: Write<'_>,
        range: Keys<'_>,
    ) {
        let audited = self.begin_removal_audit(connection, range);
        self.enqueue(connection, call, user, write, Some(audited));
    }

    #[cold]
    fn begin_removal_audit(&mut self, connection: &mut Connection, range: Keys<'_>) -> Audited {
        with_keys(self.begin_audit(connection, "remove range"), range)
    }

    #[inline(always)]
    fn enqueue(
        &mut self,
        connection: &mut Connection,
        call: Call,
        user: UserId,
        write: Write<'_>,
        audited: Option<Audited>,
    ) -> ReplyTo {
        let Write { body, checksum: body_checksum, session, sequence, route } = write;
        let login = connection.caller.login();
        let is_renewal = Command::keeps_leases(body);
        let is_awaited = is_renewal && connection.renewals.submit(self.now, body_checksum, call.stream);
        let sequence = if is_awaited && sequence != LEASE_QUERY { AWAITED_RENEWAL } else { sequence };
        let credential = if user == UserId::ANONYMOUS && route != Route::Redirect && connection.caller.has_credentials()
        {
            Credential::of_users(&self.known.users)
        } else if is_renewal {
            // A change of the password must not make the leases of open connections and streams expire.
            Credential::NONE
        } else {
            login.credential_as(user)
        };
        let (sent, body) = if credential == Credential::NONE || matches!(route, Route::Redirect | Route::Attempt) {
            let body = self.commands.keep(body);
            (body.clone(), body)
        } else {
            let prefix = credential.prefix();
            let sent = self.commands.keep_joined([&prefix, body]);
            let body = sent.slice(prefix.len()..);
            (sent, body)
        };
        let deadline = call.deadline;
        let timer = self.timer_of(connection, call);
        let weight = self.window.charge(connection, body.len());
        connection.note_write(Submitted {
            tag: call.tag,
            operation: call.operation.unwrap_or_default(),
            login,
            timer,
            body,
            is_renewal,
            is_audited: audited.is_some(),
            is_reported: false,
            charged: 0,
            weight,
        });
        let reply_to = self.audited_reply_to(connection, call.tag, audited);
        let body = sent;
        self.batch.bytes += body.len();
        self.batch.requests.push(match route {
            Route::Redirect | Route::Attempt => {
                // The admin socket gives its rights only on its own node.
                // A node that has not applied its log may not know the users, and would forward as `default`.
                let knows_users = self.published.replayed_at().is_some();
                let may_forward = route == Route::Attempt && user != UserId::LOCAL && knows_users;
                Request::Propose {
                    reply_to,
                    body,
                    body_checksum,
                    session,
                    sequence,
                    user,
                    credential,
                    deadline,
                    may_forward,
                }
            }
            Route::Forward | Route::ForwardAndApply => {
                let write = forward::Write { user, session, sequence, body, timeout_ms: 0 };
                Request::Relay {
                    reply_to,
                    write,
                    body_checksum,
                    deadline,
                    waits_for_apply: route == Route::ForwardAndApply,
                }
            }
        });
        self.take_credit(connection);
        self.credits.begin_write();
        reply_to
    }
}
