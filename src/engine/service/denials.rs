//! Keeps a node that is behind from denying a request that the current users permit (C-394).
//!
//! A front end starts a request between [`Service::begin_judging`] and [`Service::end_judging`]. If this node's users
//! deny it, the request stays where it is, waits for a read permit, and is started again. Only that second denial is
//! sent. A client without credentials is denied at once, so that it cannot make a node ask the leader.
//!
//! The audit line of the first denial waits with the permit, because the client may not stay for the second. It is
//! dropped only if the users have changed meanwhile.

use base::time::{Span, Time};
use protocol::command::Command;
use protocol::reply::Reason;
use protocol::{Index, UserId};

use super::answers::Due;
use super::reads::ReadKind;
use super::{Answer, Call, Connection, Identity, Refusal, Service, Tag};
use crate::audit::{AuditResult, Audited};
use crate::limits;

/// The read permit for one request's denial. The front end keeps it, and resets it for the next request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Confirmation {
    #[default]
    None,
    /// [`Response::Confirmation`](super::Response::Confirmation) will have the next state.
    Asked,
    Ended {
        has_permit: bool,
        /// The request's denial is in the audit log.
        is_audited: bool,
    },
}

/// The meaning of a denial of the request that is being started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Denial {
    #[default]
    Final,
    /// The request waits for a permit, and is started again.
    Doubted,
    /// There was no permit, and the certificate has no user. The request is refused for now.
    Unconfirmed,
}

/// A connection's part in this.
#[derive(Debug, Default)]
pub(super) struct Judging {
    denial: Denial,
    is_audited: bool,
    /// The audit line of a doubted denial.
    held: Option<Box<Audited>>,
    /// The result of the last request for a permit, and the time of the last input that it covers.
    shared: Option<(Time, bool)>,
}

/// A denial that waits for its permit.
#[derive(Debug)]
pub(super) struct Doubted {
    line: Option<Box<Audited>>,
    /// The revision of the users that have denied the request.
    users: Index,
    received: Time,
}

/// The reason for which a denial is not sent.
#[derive(Debug)]
pub enum Doubt {
    /// The request is to be started again after the confirmation.
    Waits,
    /// The request is to be started again once there is a credit.
    Paused,
    /// The request gets this refusal instead.
    Unconfirmed(Refusal),
}

impl Connection {
    /// The meaning of a denial of the request that is being started.
    #[inline]
    pub fn denial(&self) -> Denial {
        self.judging.denial
    }
}

impl Service {
    #[inline]
    pub fn begin_judging(&mut self, connection: &mut Connection, confirmation: Confirmation) {
        let Connection { caller, judging, received, .. } = connection;
        if caller.login() == Identity::NONE && !caller.has_certificate_name() {
            return;
        }
        // The denials of a pipeline share one permit.
        let shared = judging.shared.filter(|(covered, _)| covered == received).map(|(_, has_permit)| has_permit);
        let has_permit =
            if let Confirmation::Ended { has_permit, .. } = confirmation { Some(has_permit) } else { shared };
        let mut lacks_user =
            || caller.login() == Identity::NONE && caller.user(&self.known_users().users) == UserId::ANONYMOUS;
        judging.denial = match has_permit {
            None => Denial::Doubted,
            // A known user gets the answer of the known users, because local reads must work without a majority.
            Some(false) if lacks_user() => Denial::Unconfirmed,
            Some(_) => Denial::Final,
        };
        judging.is_audited = matches!(confirmation, Confirmation::Ended { is_audited: true, .. });
    }

    /// Fails if the request `is_denied`, but that denial must not be sent.
    #[inline]
    pub fn end_judging(
        &mut self,
        connection: &mut Connection,
        tag: Tag,
        confirmation: &mut Confirmation,
        is_denied: bool,
    ) -> Result<(), Doubt> {
        connection.judging.is_audited = false;
        let line = connection.judging.held.take();
        match std::mem::take(&mut connection.judging.denial) {
            Denial::Doubted if is_denied => Err(self.doubt(connection, tag, confirmation, line)),
            Denial::Unconfirmed if is_denied => {
                let text =
                    "this node knows no user for the certificate, but it cannot reach a majority to confirm that";
                Err(Doubt::Unconfirmed(Refusal::not_now(Reason::NoLeader, text)))
            }
            _ => Ok(()),
        }
    }

    /// Fails only while a denial is not final: if `user` stands for a certificate that this node has no user for, and the
    /// encoded command needs one. The final word on a write is the leader's.
    #[inline]
    pub fn check_anonymous_write(&self, connection: &Connection, user: UserId, body: &[u8]) -> Result<(), Refusal> {
        let users = &self.known.users;
        let needs_user = || Command::decode(body).is_ok_and(|command| !users.may_execute(user, &command));
        if connection.denial() != Denial::Final && user == UserId::ANONYMOUS && !users.are_initial() && needs_user() {
            return Err(Refusal::login_needed());
        }
        Ok(())
    }

    /// Writes the audit line of a denial, unless it must wait or was written already.
    pub(super) fn audit_or_hold(&mut self, connection: &mut Connection, line: Audited) {
        if connection.denial() == Denial::Doubted {
            connection.judging.held = Some(Box::new(line));
        } else if !connection.judging.is_audited {
            self.end_audit(line, AuditResult::Denied, self.published.applied());
        }
    }

    /// Ends the wait of a denial. Its connection may be closed.
    pub(super) fn end_doubt(
        &mut self,
        doubted: &mut Doubted,
        connection: Option<&mut Connection>,
        has_permit: bool,
    ) -> Confirmation {
        let is_judged_anew = connection.is_some() && self.known_users().users.auth_revision() != doubted.users;
        let line = doubted.line.take().filter(|_| !is_judged_anew);
        let is_audited = line.is_some();
        if let Some(line) = line {
            self.end_audit(*line, AuditResult::Denied, self.published.applied());
        }
        if let Some(connection) = connection {
            connection.judging.shared = Some((doubted.received, has_permit));
        }
        Confirmation::Ended { has_permit, is_audited }
    }

    #[cold]
    fn doubt(
        &mut self,
        connection: &mut Connection,
        tag: Tag,
        confirmation: &mut Confirmation,
        line: Option<Box<Audited>>,
    ) -> Doubt {
        if !self.may_read(connection) {
            return Doubt::Paused;
        }
        let call = Call::new(tag, self.now + Span::millis(limits::DENIAL_CONFIRMATION_MS));
        let doubted = Doubted { line, users: self.known_users().users.auth_revision(), received: connection.received };
        let read = self.begin_read(connection, call, ReadKind::Confirmation(Box::new(doubted)));
        if self.published.leader().is_some() {
            self.reads.collect(read);
        } else {
            self.due.push(Answer(Due::Refused(read, Reason::NoLeader, None)));
        }
        *confirmation = Confirmation::Asked;
        Doubt::Waits
    }
}
