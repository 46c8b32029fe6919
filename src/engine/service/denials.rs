//! Keeps a node that is behind from denying a request that the current users permit (C-394).
//!
//! A front end starts a request between [`Service::begin_judging`] and [`Service::end_judging`]. If this node's users
//! deny it, the request stays where it is, waits for a read permit, and is started again. Only that second denial is
//! sent and audited. A client without credentials is denied at once, so that it cannot make a node ask the leader.

use base::time::Span;
use protocol::UserId;
use protocol::command::Command;
use protocol::reply::Reason;

use super::answers::Due;
use super::reads::ReadKind;
use super::{Answer, Call, Connection, Identity, Refusal, Service, Tag};
use crate::limits;

/// The read permit for one request's denial. The front end keeps it, and resets it for the next request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Confirmation {
    #[default]
    None,
    /// [`Response::Confirmation`](super::Response::Confirmation) will have the next state.
    Asked,
    Granted,
    Refused,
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
    /// Whether a denial of the request that is being started would not be final.
    #[inline]
    pub fn doubts_denial(&self) -> bool {
        self.doubts_denial
    }
}

impl Service {
    #[inline]
    pub fn begin_judging(&mut self, connection: &mut Connection, confirmation: Confirmation) {
        let caller = &mut connection.caller;
        connection.doubts_denial = match confirmation {
            Confirmation::None => caller.login() != Identity::NONE || caller.has_certificate_name(),
            // A known user gets the answer of the known users, because local reads must work without a majority.
            Confirmation::Refused => {
                caller.login() == Identity::NONE && caller.user(&self.known_users().users) == UserId::ANONYMOUS
            }
            Confirmation::Asked | Confirmation::Granted => false,
        };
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
        if std::mem::take(&mut connection.doubts_denial) && is_denied {
            return Err(self.doubt(connection, tag, confirmation));
        }
        Ok(())
    }

    /// Fails only while a denial is doubted: if `user` stands for a certificate that this node has no user for, and the
    /// encoded command needs one. The final word on a write is the leader's.
    #[inline]
    pub fn check_anonymous_write(&self, connection: &Connection, user: UserId, body: &[u8]) -> Result<(), Refusal> {
        let users = &self.known.users;
        let needs_user = || Command::decode(body).is_ok_and(|command| !users.may_execute(user, &command));
        if connection.doubts_denial && user == UserId::ANONYMOUS && !users.are_initial() && needs_user() {
            return Err(Refusal::login_needed());
        }
        Ok(())
    }

    #[cold]
    fn doubt(&mut self, connection: &mut Connection, tag: Tag, confirmation: &mut Confirmation) -> Doubt {
        if *confirmation == Confirmation::Refused {
            let text = "this node knows no user for the certificate, but it cannot reach a majority to confirm that";
            return Doubt::Unconfirmed(Refusal::not_now(Reason::NoLeader, text));
        }
        if !self.may_read(connection) {
            return Doubt::Paused;
        }
        let call = Call::new(tag, self.now + Span::millis(limits::DENIAL_CONFIRMATION_MS));
        let read = self.begin_read(connection, call, ReadKind::Confirmation);
        if self.published.leader().is_some() {
            self.reads.collect(read);
        } else {
            self.due.push(Answer(Due::Refused(read, Reason::NoLeader, None)));
        }
        *confirmation = Confirmation::Asked;
        Doubt::Waits
    }
}
