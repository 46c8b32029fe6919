//! Decides who may see a report, and audits denials and orders.

use std::sync::Arc;

use diagnostics::{Order, Query};
use engine::audit::{AuditResult, Audited};
use engine::service::{Caller, Keys, Refusal};
use kv::Users;
use protocol::UserId;
use protocol::reply::{Reason, Role};
use protocol::timeline::Stamp;

use super::Reported;
use crate::runtime::shared::process::Process;
use crate::system;

/// The client that has sent a query, with the newest users that this node knows.
pub(super) struct Asker {
    caller: Caller,
    pub(super) user: UserId,
    pub(super) users: Arc<Users>,
    /// The node is new, and has an empty user table that would allow everything (C-59).
    lacks_users: bool,
}

impl Asker {
    /// Refuses an unauthenticated client.
    pub(super) fn new(process: &Process, mut caller: Caller) -> Result<Asker, Refusal> {
        let published = &process.published;
        // A learner that knows no leader cannot tell how much it lacks.
        let is_behind = published.role() == Role::Learner && (published.leader().is_none() || published.is_joining());
        let (is_new, users) = (is_behind || published.needs_snapshot(), published.users.known().users);
        let user = caller.user(&users);
        if users.is_restricted() && users.is_unauthenticated(user) {
            return Err(Refusal::login_needed());
        }
        Ok(Asker { caller, user, lacks_users: is_new && !users.is_restricted(), users })
    }

    pub(super) fn check_knows_users(&self) -> Result<(), Refusal> {
        let text = "this node is catching up, and does not know the cluster's users yet: ask another node";
        (!self.lacks_users).then_some(()).ok_or(Refusal::not_now(Reason::Forming, text))
    }

    pub(super) fn check_admin(&self) -> Result<(), Refusal> {
        self.check_knows_users()?;
        self.check_admin_as_known()
    }

    /// Judges by the users that this node knows, even if it may lack later ones.
    pub(super) fn check_admin_as_known(&self) -> Result<(), Refusal> {
        self.users.is_admin(self.user).then_some(()).ok_or_else(|| Refusal::not_admin(&self.users, self.user))
    }

    /// Checks a read of `from..to` in a state whose users are `pinned`. As for any read without a permit, the newest users must allow it too (C-59).
    pub(super) fn check_read(&mut self, pinned: &Users, from: &[u8], to: &[u8]) -> Result<(), Refusal> {
        self.check_knows_users()?;
        [pinned, &self.users].into_iter().try_for_each(|users| self.caller.check_read(users, Keys::Range(from, to)))
    }

    /// Writes the audit line of an action of this client.
    pub(super) fn audit(&self, process: &Process, action: String, result: AuditResult) {
        let audited = Audited::begin(self.users.name_of(self.user), self.caller.address, action);
        process.live.logs.audit.write(system::now(), audited, result, process.published.applied());
    }

    /// Hides the author from a user who is no longer an administrator in the newest users (C-152).
    pub(super) fn shown(&self, mut stamp: Stamp) -> Stamp {
        stamp.author = stamp.author.filter(|_| self.users.is_admin(self.user));
        stamp
    }

    pub(super) fn may_read(&mut self, pinned: &Users, key: &[u8]) -> bool {
        !self.lacks_users && [pinned, &self.users].into_iter().all(|users| self.caller.may_read(users, Keys::One(key)))
    }
}

/// Writes the audit line of a query that was denied, or that has changed something (C-141).
pub(in crate::runtime) fn audit(process: &Process, query: &Query, mut caller: Caller, reported: &Reported) {
    let result = match (reported, query) {
        (Err(refusal), _) if refusal.reason() == Reason::Denied => AuditResult::Denied,
        (Ok(_), Query::Order(order)) if *order != Order::ShowLimits => AuditResult::Done,
        _ => return,
    };
    let action = match query {
        Query::Order(order) => order.to_string(),
        Query::Freeze(step) => format!("freeze {}", step.name()),
        Query::Witness(step) => format!("witness {}", step.name()),
        // The parameters of a report may be keys.
        _ => format!("report {}", query.to_string().split('?').next().unwrap_or_default()),
    };
    let users = process.published.users.known().users;
    let audited = Audited::begin(users.name_of(caller.user(&users)), caller.address, action);
    process.live.logs.audit.write(system::now(), audited, result, process.published.applied());
}
