//! The steps that all calls which manage users and roles share, and the calls that turn authentication on and off.
//!
//! etcd checks the caller first, then the request, and then the state. The calls here keep that order (C-112).

use engine::replica::WriteResult;
use etcd_wire::messages::HeaderResponse;
use kv::{Outcome, UsersRefusal};
use protocol::command::Command;
use protocol::roles::AuthChange;
use protocol::users::{DEFAULT_NAME, is_name};

use crate::etcd::call::context::{Context, Halt, Operation};
use crate::etcd::call::reply::Reply;
use crate::etcd::call::work::Work;
use crate::etcd::status::Status;

/// The command that a request stands for, or the request's fault.
pub type Change<'a> = Result<Command<'a>, Status>;

pub fn enable(context: &mut Context<'_>, _: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    execute(context, Ok(Command::ChangeAuth(AuthChange::Enable)), work, reply)
}

pub fn disable(context: &mut Context<'_>, _: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    execute(context, Ok(Command::ChangeAuth(AuthChange::Disable)), work, reply)
}

/// Makes a change for an administrator, and replies once this node has applied it.
pub fn execute(context: &mut Context<'_>, change: Change<'_>, work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    work.confirm(context)?;
    // The change may take the caller's own permission, so the caller is checked only before it.
    if let Operation::None = work.operation {
        check_admin(context, change.as_ref().ok())?;
    }
    let command = change?;
    let is_of_role = matches!(command, Command::ChangeAuth(_));
    let status = match context.write(&mut work.operation, &command)? {
        Operation::Written(WriteResult::Done(Outcome::Created | Outcome::Updated | Outcome::Removed, _)) => {
            HeaderResponse::write(&mut reply.bytes).header(&context.header());
            return Ok(());
        }
        Operation::Written(WriteResult::Done(Outcome::Exists, _)) if is_of_role => Status::ROLE_EXISTS,
        Operation::Written(WriteResult::Done(Outcome::Exists, _)) => Status::USER_EXISTS,
        Operation::Written(WriteResult::Done(Outcome::NotFound, _)) => Status::USER_NOT_FOUND,
        Operation::Written(WriteResult::Done(Outcome::UsersRefused(why), _)) => status_of(why),
        other => return Err(other.failure()),
    };
    Err(status.into())
}

/// Refuses a caller who is no administrator. The audit log gets the refusal of a `command`.
pub fn check_admin(context: &mut Context<'_>, command: Option<&Command<'_>>) -> Result<(), Status> {
    if context.pinned.users().is_admin(context.user()) {
        return Ok(());
    }
    Ok(context.service.authorise_command(context.connection, command)?)
}

/// Returns the name of a user or role, or `None` if none can have it.
pub fn name(name: &[u8]) -> Option<&str> {
    str::from_utf8(name).ok().filter(|name| is_name(name))
}

/// Returns the name of a user that may exist. etcd's clients do not see `default`, which is no user to them.
pub fn user_name(user: &[u8]) -> Result<&str, Status> {
    match name(user) {
        Some(DEFAULT_NAME) => Err(Status::DEFAULT_USER),
        name => name.ok_or(Status::USER_NOT_FOUND),
    }
}

fn status_of(refusal: UsersRefusal) -> Status {
    match refusal {
        UsersRefusal::LastAdministrator => Status::LAST_ADMINISTRATOR,
        UsersRefusal::TooMany => Status::TOO_MANY_USERS,
        UsersRefusal::BuiltIn => Status::DEFAULT_USER,
        UsersRefusal::NoRole => Status::ROLE_NOT_FOUND,
        UsersRefusal::RoleNotGranted => Status::ROLE_NOT_GRANTED,
        UsersRefusal::NotGranted | UsersRefusal::PermissionNotGranted => Status::PERMISSION_NOT_GRANTED,
        UsersRefusal::NoRootUser => Status::NO_ROOT_USER,
        UsersRefusal::NoRootRole => Status::NO_ROOT_ROLE,
        UsersRefusal::RootNeeded => Status::INVALID_AUTH_MANAGEMENT,
    }
}
