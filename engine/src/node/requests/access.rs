//! The permission that each kind of request needs (C-61), logins on their way to verification (C-62), and audited requests (C-64).

use std::fmt;

use protocol::command::Command;
use protocol::members::MemberAction;
use protocol::reply::{Effect, Reason, Role, Status};
use protocol::request::{LogLevel, ReadMode, Request as Wire, RequestHeader};
use protocol::users::Rights;
use protocol::{Index, Kind, RequestId, UserId};

use super::{Connection, Owed, Read, RequestTable, Want};
use crate::audit::Audited;
use crate::kv::{Executed, Outcome, Users};
use crate::limits;
use crate::node::replies;
use crate::replica::{
    Completion, ConnectionId, KnownUsers, NotChanged, NotLed, Published, ReplyTo, Standing, WriteResult,
};
use crate::time::{Span, Time};

/// No connection has this name.
const AUDITED: ConnectionId = ConnectionId { slot: u32::MAX, generation: 0 };

/// The permission that a kind of request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// None.
    Nothing,
    /// A login, or any permission of `default`.
    User,
    /// Read on its key or range, in the state that it returns.
    Read,
    /// Whatever its command needs when it is applied.
    Command,
    /// Admin on all keys.
    Admin,
}

/// A name and a password, to be verified.
#[derive(Clone)]
pub struct Login {
    /// The connection, which is paused meanwhile.
    pub connection: ConnectionId,
    /// The request to answer.
    pub request: RequestId,
    /// The user's name, unchecked.
    pub name: String,
    /// The password.
    pub password: Box<[u8]>,
    /// A majority has confirmed that this node knows the current users.
    pub is_confirmed: bool,
}

impl Needs {
    /// The table of kinds; none for frames that clients do not send. It has no default, so a new kind has to be entered.
    pub const fn of(kind: Kind) -> Option<Needs> {
        use Kind::*;
        Some(match kind {
            Hello | Login | Users | Unwatch => Needs::Nothing,
            Status | Members | Leases | CloseView => Needs::User,
            Get | GetEnd | Scan | Watch => Needs::Read,
            Write => Needs::Command,
            SnapshotTake | SnapshotFetch | LogLevel | Lead | MemberChange => Needs::Admin,
            HelloReply | Refusal | Reply | Events | SnapshotChunk | SnapshotGone => return None,
            PreVote | PreVoteReply | RequestVote | RequestVoteReply | AppendEntries | AppendReply => return None,
            ReadIndex | ReadIndexReply | TimeoutNow | InstallSnapshot | Format | Watched => return None,
            Forward | ForwardReply => return None,
        })
    }
}

impl RequestTable {
    /// The newest users that this node knows of.
    #[inline]
    pub fn known_users(&mut self) -> &KnownUsers {
        self.published.users.refresh(&mut self.known);
        &self.known
    }

    /// The user for a connection's entries. None: this node cannot tell until it has applied its log; the write is not executed here.
    #[inline]
    pub fn writer(&mut self, owed: &mut Owed) -> Option<UserId> {
        let known = self.known_users();
        let user = (!known.are_foreseen).then(|| owed.caller.user(&known.users))?;
        // A new leader, which a candidate can be when the write reaches it, may not have applied the entry that adds the certificate's user.
        let is_unsure = user == UserId::ANONYMOUS
            && owed.caller.has_credentials()
            && (self.published.standing() == Standing::CatchesUp || self.published.role() == Role::Candidate);
        (!is_unsure).then_some(user)
    }

    /// Pauses the connection and takes a credit. The login appears in [`RequestTable::take_logins`] once this node knows the current
    /// users, or cannot learn them: an operator must be able to log in to a node without a majority.
    pub fn log_in(
        &mut self,
        now: Time,
        connection: &mut Connection<'_>,
        request: RequestId,
        name: &str,
        password: &[u8],
    ) {
        let (name, password) = (name.to_owned(), password.into());
        let login = Login { connection: connection.id, request, name, password, is_confirmed: false };
        connection.owed.caller.is_logging_in = true;
        if self.published.leader().is_none() {
            return self.logins.push(login);
        }
        let deadline = now + Span::millis(limits::LOGIN_CONFIRMATION_MS);
        self.lend_credit(connection.owed);
        self.next_deadline = self.next_deadline.min(deadline);
        self.collected.push(Read::new(connection.id, request, Want::Login(Box::new(login)), deadline));
    }

    /// Whether [`RequestTable::take_logins`] has any.
    pub fn has_logins(&self) -> bool {
        !self.logins.is_empty()
    }

    /// The logins that are ready to be verified.
    pub fn take_logins(&mut self) -> Vec<Login> {
        std::mem::take(&mut self.logins)
    }

    /// Decides what can be decided when a request arrives. Returns the connection's user; none if the request is answered.
    /// An audited request gets another `reply_to`, because a client may give two requests the same id.
    #[inline]
    pub(super) fn admit(
        &mut self,
        header: &RequestHeader,
        request: &Wire<'_>,
        connection: &mut Connection<'_>,
        reply_to: &mut ReplyTo,
    ) -> Option<UserId> {
        let is_data = match request {
            Wire::Write(command) => !matches!(command, Command::ChangeUsers(_)),
            _ => matches!(request, Wire::Get { .. }) && header.read_mode == ReadMode::Linearizable,
        };
        self.writer(connection.owed)
            .filter(|_| is_data)
            .or_else(|| self.admit_other(header, request, connection, reply_to))
    }

    fn admit_other(
        &mut self,
        header: &RequestHeader,
        request: &Wire<'_>,
        connection: &mut Connection<'_>,
        reply_to: &mut ReplyTo,
    ) -> Option<UserId> {
        let may_write = self.writer(connection.owed).is_some();
        let KnownUsers { users, are_foreseen, .. } = &self.known;
        let user = connection.owed.caller.user(users);
        let needs = Needs::of(request.kind()).unwrap_or(Needs::Admin);
        let is_new_leader = self.published.standing() == Standing::CatchesUp;
        if needs == Needs::Command && !may_write
            || is_new_leader && !users.are_initial() && matches!(request, Wire::Lead(_) | Wire::ChangeMembers(_))
        {
            let leader = self.published.leader().filter(|_| !is_new_leader);
            let reason = if leader.is_some() { Reason::NotLeader } else { Reason::NoLeader };
            replies::not_executed(connection.out, header.request, reason, leader, &self.published);
            return None;
        }
        let is_unconfirmed = header.read_mode == ReadMode::Local
            || matches!(request, Wire::Scan(scan) | Wire::ScanWithExpiry(scan) if scan.view.is_some());
        if (needs == Needs::Admin || needs == Needs::Read && header.read_mode == ReadMode::Local)
            && !users.is_restricted()
            && self.published.is_joining()
        {
            let text = "this node is new, and does not know the cluster's users before it has caught up";
            replies::refused(connection.out, header.request, Status::NotExecuted, Reason::Forming, text);
            return None;
        }
        let is_permitted = match needs {
            Needs::Read if *are_foreseen && is_unconfirmed => may_read(users, user, request),
            Needs::Nothing | Needs::Command | Needs::Read => true,
            Needs::User => !users.is_stranger(user),
            Needs::Admin => users.is_admin(user),
        };
        // Strangers could push all other lines out of the log.
        if let Some(action) = audited_action(request, &self.published).filter(|_| !users.is_stranger(user)) {
            let audited = Audited::begin(users.name_of(user), connection.owed.caller.address, action);
            match request {
                _ if !is_permitted => audited.end("denied", self.published.applied()),
                // Before the filter changes.
                Wire::LogLevel(_) => audited.end("permitted", self.published.applied()),
                _ => {
                    self.next_token += 1;
                    let alias = self.reply_to(AUDITED, RequestId(self.next_token));
                    self.audited.insert(alias.request, (std::mem::replace(reply_to, alias), audited));
                }
            }
        }
        if !is_permitted {
            deny(connection.out, header.request, users, user, needs);
        }
        is_permitted.then_some(user)
    }

    /// Writes the line of an audited request that has ended, also if its connection is closed, and gives it its own `reply_to` back.
    /// A redirect is no action.
    #[cold]
    pub(super) fn audit(&mut self, completion: &mut Completion) {
        let applied = self.published.applied();
        let of = |is_done| Some((if is_done { "done" } else { "refused" }, applied));
        let (reply_to, end) = match completion {
            Completion::Write { reply_to, result, .. } => (reply_to, end_of_write(result, applied)),
            Completion::Changed { reply_to, result: Err(NotChanged::NotLeader(_)) }
            | Completion::Led { reply_to, result: Err(NotLed::NotLeader(_)) } => (reply_to, None),
            Completion::Changed { reply_to, result: Err(NotChanged::Unknown) }
            | Completion::Led { reply_to, result: Err(NotLed::TooSlow) } => (reply_to, Some(("unknown", applied))),
            Completion::Changed { reply_to, result } => (reply_to, of(result.is_ok())),
            Completion::Led { reply_to, result } => (reply_to, of(result.is_ok())),
            Completion::Snapshot { reply_to, result } => (reply_to, of(result.is_ok())),
            _ => return,
        };
        if reply_to.connection != AUDITED {
            return;
        }
        let Some((own, audited)) = self.audited.remove(&reply_to.request) else { return };
        *reply_to = own;
        if let Some((result, revision)) = end {
            audited.end(result, revision);
        }
    }
}

impl Want {
    /// Whether the user may be shown this of a state that has these users.
    #[inline]
    pub(super) fn is_permitted(&self, users: &Users, user: UserId) -> bool {
        match self {
            Want::Get(key) | Want::End(key) => users.may(user, Rights::READ, key),
            Want::Scan(scan) => users.may_range(user, Rights::READ, &scan.from, &scan.to),
            Want::Watch(watch) => watch.0.is_permitted(users, user),
            Want::Leases(_) | Want::Users | Want::Login(_) | Want::Permit => true,
        }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("connection", &self.connection).finish_non_exhaustive()
    }
}

/// Refuses a request for want of a permission.
#[cold]
pub fn deny(out: &mut Vec<u8>, request: RequestId, users: &Users, user: UserId, needs: Needs) {
    let name = users.name_of(user);
    let text = match needs {
        _ if users.is_stranger(user) => "this cluster needs a login, or the certificate of a user".to_owned(),
        Needs::Read => format!("user {name} may not read this key, or not all of this range"),
        _ => format!("this needs admin on all keys, which user {name} lacks"),
    };
    replies::refused(out, request, Status::BadRequest, Reason::Denied, &text);
}

/// Refuses a stranger's frame of which only `received` is read. A numbered write may be the copy of one that was executed, and a
/// denial would pass for its result (C-59).
pub fn deny_unread(out: &mut Vec<u8>, received: &[u8], users: &Users) {
    const SESSION_AT: usize = protocol::frame::HEADER_BYTES + 8;
    let request = Wire::id_of_prefix(received).unwrap_or_default();
    if received.get(SESSION_AT..SESSION_AT + 8) == Some(&[0; 8]) {
        return deny(out, request, users, UserId::ANONYMOUS, Needs::User);
    }
    replies::refused(out, request, Status::NotExecuted, Reason::SessionExpired, "this cluster needs a login");
}

fn may_read(users: &Users, user: UserId, request: &Wire<'_>) -> bool {
    match request {
        Wire::Get { key } | Wire::GetEnd { key } => users.may(user, Rights::READ, key),
        Wire::Scan(scan) | Wire::ScanWithExpiry(scan) => users.may_range(user, Rights::READ, scan.from, scan.to),
        Wire::Watch(watch) => users.may_range(user, Rights::READ, watch.from, watch.to),
        _ => false,
    }
}

/// The request in the audit log's words; none if it changes nothing about the cluster.
fn audited_action(request: &Wire<'_>, published: &Published) -> Option<String> {
    Some(match request {
        Wire::Write(Command::ChangeUsers(change)) => change.to_string(),
        Wire::TakeSnapshot => "snapshot take".to_owned(),
        Wire::LogLevel(LogLevel::Change(filter)) => format!("log level {filter:.200}"),
        Wire::LogLevel(LogLevel::Reset) => "log level reset".to_owned(),
        Wire::Lead(Some(member)) => format!("member lead {member}"),
        Wire::Lead(None) => "member lead".to_owned(),
        Wire::ChangeMembers(change) if !change.is_rehearsal => {
            let verb = match change.action {
                MemberAction::Admit { .. } if published.client_address(change.node).is_some() => "replace",
                MemberAction::Admit { .. } => "add",
                MemberAction::Remove => "remove",
                MemberAction::Promote => "promote",
                _ => "move",
            };
            format!("member {verb} {}", change.node)
        }
        _ => return None,
    })
}

fn end_of_write(result: &WriteResult, applied: Index) -> Option<(&'static str, Index)> {
    match *result {
        WriteResult::NotExecuted { reason: Reason::NotLeader | Reason::NoLeader, .. } => None,
        WriteResult::Unknown { .. } => Some(("unknown", applied)),
        WriteResult::Done(Outcome::Denied, _) => Some(("denied", applied)),
        WriteResult::Done(outcome, revision) if (Executed { outcome, revision }).answer().effect == Effect::Applied => {
            Some(("done", revision))
        }
        _ => Some(("refused", applied)),
    }
}
