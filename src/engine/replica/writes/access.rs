//! Keeps unauthorised writes out of the log (C-62, C-87).

use kv::sessions::Origin;
use kv::{Outcome, Store};
use protocol::command::Command;
use protocol::users::Rights;
use protocol::{EntryId, Index, SessionId, UserId};
use raft::Proposal;

use crate::replica::appender::Appender;
use crate::replica::{KnownUsers, WriteResult};

/// Refuses a write from a user who has no permissions at all, before the write uses log space. A write in the user's
/// own session is let through: it may be a retry of an executed write, and that is detected only when its entry is
/// applied. If the session is gone or belongs to another user, the reply is "session expired".
#[inline]
pub fn screen(proposal: &Proposal, appender: &Appender<'_>) -> Option<WriteResult> {
    let Proposal { user, session, sequence, .. } = *proposal;
    if appender.store.users().is_restricted() && would_renew_foreign_lease(user, session, appender) {
        return Some(WriteResult::Done(Outcome::SessionExpired, Index(0)));
    }
    if appender.store.users().may_somewhere(user, Rights::ALL) || !appender.has_applied_its_term() {
        return None;
    }
    let is_own = |session, sequence| {
        user != UserId::ANONYMOUS && appender.store.sessions().owner(session, sequence) == Some(user)
    };
    let outcome = match Command::decode(&proposal.body) {
        _ if session != SessionId(0) => (!is_own(session, sequence)).then_some(Outcome::SessionExpired),
        Ok(Command::QueryOutcome { session, sequence }) if is_own(session, sequence) => None,
        _ => Some(Outcome::Denied),
    };
    outcome.map(|outcome| WriteResult::Done(outcome, Index(0)))
}

/// Whether a command in this session would renew a named lease whose keys the user may not write (C-87). Only a
/// client without a login can use such a lease as its session.
fn would_renew_foreign_lease(user: UserId, session: SessionId, appender: &Appender<'_>) -> bool {
    user == UserId::ANONYMOUS
        && appender.has_applied_its_term()
        && !appender.store.has_right_on_keys(user, Rights::WRITE, session)
}

/// Whether the write must wait because it renews a lease. Only the leader checks the permission for that, so it
/// must first know the users and keys that earlier leaders have committed (C-87).
#[inline]
pub fn must_wait_for_permissions(proposal: &Proposal, known: &KnownUsers, appender: &Appender<'_>) -> bool {
    let Proposal { user, session, .. } = *proposal;
    if Command::keeps_leases(&proposal.body) {
        return appender.is_new_leader();
    }
    let may_be_foreign = || known.users.is_restricted() || appender.store.sessions().is_named_lease(session);
    session != SessionId(0) && user == UserId::ANONYMOUS && appender.is_new_leader() && may_be_foreign()
}

/// Whether this leader has applied every entry of its log that may change a password. Its users then have the
/// passwords that hold for its next entry (C-62).
pub fn knows_passwords(password_change: Option<EntryId>, appender: &Appender<'_>) -> bool {
    let is_pending = |change: EntryId| change.term == appender.raft.term() && change.index > appender.store.applied();
    appender.has_applied_its_term() && !password_change.is_some_and(is_pending)
}

/// Whether the applied state refuses the write for a reason that depends on its user.
#[cold]
pub fn would_refuse_user(proposal: &Proposal, store: &Store) -> bool {
    let Proposal { user, session, sequence, .. } = *proposal;
    let origin = Origin { user, session, sequence, ..Origin::default() };
    Command::decode(&proposal.body).is_ok_and(|command| store.refuses_user(origin, &command))
}
