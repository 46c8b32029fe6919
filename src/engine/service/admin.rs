//! Administrative requests, and their lines in the audit log (C-64).

use kv::{Executed, Outcome, Users};
use protocol::command::Command;
use protocol::forward::ForwardResult;
use protocol::member_calls::{CallError, MemberCall};
use protocol::members::{MemberAction, MemberChange};
use protocol::reply::{Effect, Reason};
use protocol::roster::peer_address;
use protocol::transaction::{Results, StepResult};
use protocol::{Index, NodeId, RequestId};

use super::{Call, Connection, Refusal, Service, Tag, checks};
use crate::audit::{self, AuditResult, Audited};
use crate::replica::{Change, Completion, ConnectionId, NotChanged, NotLed, ReplyTo, Request, Standing, WriteResult};

/// The connection id that marks a `ReplyTo` as an alias for an audited request. No real connection has this id.
const AUDITED: ConnectionId = ConnectionId { slot: u32::MAX, generation: 0 };

impl Service {
    /// Takes a snapshot of everything that this node has applied.
    pub fn take_snapshot(&mut self, connection: &mut Connection, call: Call) -> Result<(), Refusal> {
        let reply_to = self.begin_admin(connection, call.tag, Some("snapshot take".to_owned()))?;
        self.batch.requests.push(Request::TakeSnapshot { reply_to, deadline: call.deadline });
        Ok(())
    }

    /// Transfers leadership to `member`, or to the fittest follower.
    pub fn transfer_leader(
        &mut self,
        connection: &mut Connection,
        tag: Tag,
        member: Option<NodeId>,
    ) -> Result<(), Refusal> {
        self.check_caught_up()?;
        let action = member.map_or("member lead".to_owned(), |member| format!("member lead {member}"));
        let reply_to = self.begin_admin(connection, tag, Some(action))?;
        self.batch.requests.push(Request::Lead { reply_to, member });
        Ok(())
    }

    pub fn change_members(
        &mut self,
        connection: &mut Connection,
        tag: Tag,
        change: MemberChange<'_>,
    ) -> Result<(), Refusal> {
        checks::check_addresses(&change)?;
        self.check_caught_up()?;
        let of_member = |verb| format!("member {verb} {}", change.node);
        let action = (!change.is_rehearsal).then(|| match change.action {
            MemberAction::Admit { .. } if self.published.client_address(change.node).is_some() => of_member("replace"),
            MemberAction::Admit { .. } => of_member("add"),
            MemberAction::Remove => of_member("remove"),
            MemberAction::Promote => of_member("promote"),
            MemberAction::RaiseLevel => "upgrade finish".to_owned(),
            _ => of_member("move"),
        });
        let reply_to = self.begin_admin(connection, tag, action)?;
        self.batch.requests.push(Request::Change { reply_to, change: Change::from(change) });
        Ok(())
    }

    /// Has the leader make a change of the members. The caller must have had a read permit, because only this node checks
    /// its permission.
    pub fn call_members(&mut self, connection: &mut Connection, call: Call, wanted: MemberCall) -> Result<(), Refusal> {
        let action = match &wanted {
            MemberCall::Add { peer_urls, .. } => format!("member add {}", peer_address(peer_urls).unwrap_or_default()),
            MemberCall::Remove(node) => format!("member remove {node}"),
            MemberCall::Update(node, _) => format!("member move {node}"),
            MemberCall::Promote(node) => format!("member promote {node}"),
            MemberCall::Publish(_) => unreachable!("only a node publishes itself"),
        };
        let reply_to = self.begin_admin(connection, call.tag, Some(action))?;
        self.batch.requests.push(Request::Call { reply_to, call: Box::new(wanted), deadline: call.deadline });
        Ok(())
    }

    /// Authorises an administrative action that the front end carries out itself, and audits it under the name `action`, if there is one.
    pub fn authorise(&mut self, connection: &mut Connection, action: Option<String>) -> Result<(), Refusal> {
        if let Some(audited) = self.check_admin(connection, action)? {
            self.end_audit(audited, AuditResult::Permitted, self.published.applied());
        }
        Ok(())
    }

    /// Like [`Service::authorise`], but with users that are newer than those which this node has applied.
    pub fn authorise_by(&mut self, connection: &mut Connection, users: &Users, action: &str) -> Result<(), Refusal> {
        let user = connection.caller.user(users);
        let is_admin = users.is_admin(user);
        let audited = Audited::begin(users.name_of(user), connection.caller.address, action);
        let result = if is_admin { AuditResult::Permitted } else { AuditResult::Denied };
        self.end_audit(audited, result, self.published.applied());
        is_admin.then_some(()).ok_or_else(|| Refusal::not_admin(users, user))
    }

    /// Like [`Service::authorise`], for a front end that checks its caller before it submits a command, if it has one.
    pub fn authorise_command(
        &mut self,
        connection: &mut Connection,
        command: Option<&Command<'_>>,
    ) -> Result<(), Refusal> {
        self.authorise(connection, command.and_then(audit::action_of))
    }

    pub(super) fn begin_audit(&mut self, connection: &mut Connection, action: &str) -> Audited {
        let users = &self.known_users().users;
        let user = connection.caller.user(users);
        Audited::begin(users.name_of(user), connection.caller.address, action).by_admin(users.is_admin(user))
    }

    pub(super) fn end_audit(&self, audited: Audited, result: AuditResult, revision: Index) {
        let logs = &self.logs.shared;
        logs.audit.write(self.now, audited.name_keys(logs.log_keys()), result, revision);
    }

    /// The `ReplyTo` for a request's completion. An audited request gets a unique alias, because a client may use one tag for two requests.
    #[inline(always)]
    pub(super) fn audited_reply_to(&mut self, connection: &Connection, tag: Tag, audited: Option<Audited>) -> ReplyTo {
        let reply_to = self.reply_to(connection.id, tag);
        audited.map_or(reply_to, |audited| self.alias_of(reply_to, audited))
    }

    #[cold]
    fn alias_of(&mut self, reply_to: ReplyTo, audited: Audited) -> ReplyTo {
        let alias = RequestId(self.next_token());
        self.audited.insert(alias, (reply_to, audited));
        self.reply_to(AUDITED, alias)
    }

    /// Writes the audit line of a completed request, even if its connection is closed, and restores its real `ReplyTo`. Redirects are not audited.
    #[cold]
    pub(super) fn audit(&mut self, completion: &mut Completion) {
        let applied = self.published.applied();
        let of = |is_done| Some((if is_done { AuditResult::Done } else { AuditResult::Refused }, applied));
        let unknown = Some((AuditResult::Unknown, applied));
        let (reply_to, result) = match completion {
            Completion::Write { reply_to, result, .. } => (reply_to, audited_result(result, applied)),
            Completion::Changed { reply_to, result: Err(NotChanged::NotLeader(_)) }
            | Completion::Led { reply_to, result: Err(NotLed::NotLeader(_)) } => (reply_to, None),
            Completion::Changed { reply_to, result: Err(NotChanged::Unknown) }
            | Completion::Called { reply_to, result: Err(CallError::Unknown) }
            | Completion::Led { reply_to, result: Err(NotLed::TooSlow) } => (reply_to, unknown),
            Completion::Changed { reply_to, result } => (reply_to, of(result.is_ok())),
            Completion::Called { reply_to, result } => (reply_to, of(result.is_ok())),
            Completion::Led { reply_to, result } => (reply_to, of(result.is_ok())),
            Completion::Relayed { reply_to, result: ForwardResult::Unknown(_) } => (reply_to, unknown),
            Completion::Relayed {
                reply_to,
                result: ForwardResult::NotExecuted(Reason::Denied | Reason::LoginFailed),
            } => (reply_to, Some((AuditResult::Denied, applied))),
            Completion::TransactionResult { reply_to, revision, results, .. } if reply_to.connection == AUDITED => {
                (reply_to, removed_keys(results).map(|keys| (AuditResult::Removed(keys), *revision)))
            }
            Completion::Relayed { reply_to, result: ForwardResult::Many(results) }
                if reply_to.connection == AUDITED =>
            {
                (reply_to, Some((removed_keys(results).map_or(AuditResult::Done, AuditResult::Removed), applied)))
            }
            Completion::Relayed { reply_to, result } => {
                (reply_to, of(!matches!(result, ForwardResult::NotExecuted(_))))
            }
            Completion::Snapshot { reply_to, result } => (reply_to, of(result.is_ok())),
            _ => return,
        };
        if reply_to.connection != AUDITED {
            return;
        }
        let Some((own, audited)) = self.audited.remove(&reply_to.request) else { return };
        *reply_to = own;
        if let Some((result, revision)) = result {
            self.end_audit(audited, result, revision);
        }
    }

    /// Authorises a request that the replica carries out, and reserves a credit for it.
    fn begin_admin(
        &mut self,
        connection: &mut Connection,
        tag: Tag,
        action: Option<String>,
    ) -> Result<ReplyTo, Refusal> {
        self.check_knows_users()?;
        let audited = self.check_admin(connection, action)?;
        self.take_credit(connection);
        Ok(self.audited_reply_to(connection, tag, audited))
    }

    fn check_admin(&mut self, connection: &mut Connection, action: Option<String>) -> Result<Option<Audited>, Refusal> {
        let users = &self.known_users().users;
        let user = connection.caller.user(users);
        if users.is_admin(user) {
            return Ok(action.map(|action| self.begin_audit(connection, &action)));
        }
        let refusal = Refusal::not_admin(users, user);
        self.audit_denial(connection, action.as_deref().unwrap_or("administration"), None);
        Err(refusal)
    }

    /// Refuses the request on a new leader that is still applying earlier entries, because one of them may revoke the caller's permission.
    fn check_caught_up(&mut self) -> Result<(), Refusal> {
        if self.published.standing() == Standing::CatchesUp && !self.known_users().users.are_initial() {
            return Err(Refusal::unavailable(Reason::NoLeader, None));
        }
        Ok(())
    }
}

fn audited_result(result: &WriteResult, applied: Index) -> Option<(AuditResult, Index)> {
    match *result {
        WriteResult::NotExecuted { reason: Reason::NotLeader | Reason::NoLeader, .. } => None,
        WriteResult::Unknown { .. } => Some((AuditResult::Unknown, applied)),
        WriteResult::Done(Outcome::Denied, _)
        | WriteResult::NotExecuted { reason: Reason::Denied | Reason::LoginFailed, .. } => {
            Some((AuditResult::Denied, applied))
        }
        WriteResult::Done(outcome, revision) if (Executed { outcome, revision }).answer().effect == Effect::Applied => {
            Some((AuditResult::Done, revision))
        }
        _ => Some((AuditResult::Refused, applied)),
    }
}

/// The number of keys in the ranges that a transaction has removed, or `None` if its branch had no such step.
fn removed_keys(results: &[u8]) -> Option<u64> {
    let removed = |result| if let StepResult::RemovedRange(keys) = result { Some(keys) } else { None };
    Results::decode(results).ok()?.filter_map(removed).reduce(u64::saturating_add)
}
