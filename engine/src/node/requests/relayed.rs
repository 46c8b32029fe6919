//! The table's door for [`crate::node::redis`], which decodes requests and writes replies itself.

use protocol::forward::{Verdict, Write};
use protocol::reply::Reason;
use protocol::{Entry, RequestId, Sequence, SessionId, UserId};

use super::answers::Due;
use super::{Answer, Connection, Login, Owed, Read, RequestTable, Want};
use crate::node::checks::SizeLimits;
use crate::replica::{Published, Request};
use crate::time::Time;

/// An answer for a Redis connection.
#[derive(Debug)]
pub enum Heard {
    /// A state that is pinned from now on may be shown, or why not.
    Permit(Result<(), Reason>),
    /// The end of its oldest write.
    Verdict(Verdict),
    /// Its password was verified.
    Login(Result<(), Reason>),
}

impl RequestTable {
    /// The operator's limits.
    pub fn sizes(&self) -> SizeLimits {
        self.sizes
    }

    /// The replica's numbers.
    pub fn published(&self) -> &Published {
        &self.published
    }

    /// Whether a write may be taken now (C-26).
    #[inline]
    pub fn may_write(&self) -> bool {
        self.credits > 0 && !self.published.paused() && !self.is_batch_full()
    }

    /// False once this turn's scan budget is used up.
    pub fn may_scan(&self) -> bool {
        self.pages.may_scan()
    }

    /// Charges the scan budget.
    pub fn scanned(&mut self, keys: u64) {
        self.pages.charge(keys);
    }

    /// Joins this turn's read permission, and takes a credit.
    pub fn ask_permit(&mut self, now: Time, deadline: Time, connection: &mut Connection<'_>) {
        self.now = now;
        self.lend_credit(connection.owed);
        self.next_deadline = self.next_deadline.min(deadline);
        self.collected.push(Read::new(connection.id, RequestId(0), Want::Permit, deadline));
    }

    /// Takes an encoded command that waits for a leader until `deadline`, after [`RequestTable::may_write`] has allowed it.
    pub fn relay(
        &mut self,
        command: &[u8],
        user: UserId,
        (session, sequence): (SessionId, Sequence),
        deadline: Time,
        connection: &mut Connection<'_>,
        batch: &mut Vec<Request>,
    ) {
        let write = Write { user, session, sequence, body: self.commands.keep(command) };
        let reply_to = self.reply_to(connection.id, RequestId(0));
        batch.push(Request::Relay { reply_to, write, body_checksum: Entry::checksum(command), deadline });
        self.batch_bytes += command.len();
        self.lend_credit(connection.owed);
    }

    /// In place of [`RequestTable::answer`]. None: a login goes on to its verification.
    pub fn hear(&mut self, answer: Answer, owed: &mut Owed) -> Option<Heard> {
        self.return_credit(owed);
        let (read, result) = match answer.0 {
            Due::Relayed(_, verdict) => return Some(Heard::Verdict(verdict)),
            Due::Read(read, _) => (read, Ok(())),
            Due::Refused(read, reason, _) => (read, Err(reason)),
            other => unreachable!("a Redis connection does not ask for {other:?}"),
        };
        let Want::Login(login) = read.want else { return Some(Heard::Permit(result)) };
        self.logins.push(Login { is_confirmed: result.is_ok(), ..*login });
        None
    }
}
