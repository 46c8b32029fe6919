//! The calls that list and manage users. Their passwords are hashed with bcrypt, so that etcd can take them back.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use etcd_wire::messages::{
    AuthNameRequest, AuthRolesResponse, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserGrantRoleRequest,
    AuthUserListResponse, AuthUserRevokeRoleRequest, UserAddOptions,
};
use protocol::UserId;
use protocol::command::Command;
use protocol::password::{BCRYPT_PASSWORD_BYTES_MAX, PasswordHash};
use protocol::roles::AuthChange;
use protocol::users::{UserAction, UserChange};
use ring::rand::SystemRandom;

use super::admin::{check_admin, execute, name, user_name};
use crate::NewPassword;
use crate::etcd::call::context::{Context, Halt, Operation};
use crate::etcd::call::reply::Reply;
use crate::etcd::call::work::{Task, Work};
use crate::etcd::status::Status;

/// The password that a request sets.
#[derive(Clone, Copy)]
enum Password<'a> {
    None,
    Hashed(PasswordHash),
    Plain(&'a [u8]),
}

/// A request that sets a password.
struct Credentials<'a> {
    name: &'a str,
    password: Password<'a>,
    is_new_user: bool,
}

pub fn add(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = AuthUserAddRequest::decode(request)?;
    let options = UserAddOptions::decode(request.options.unwrap_or_default())?;
    let credentials = || {
        let name = match name(request.name) {
            None if request.name.is_empty() => return Err(Status::USER_EMPTY),
            None => return Err(Status::INVALID_NAME),
            Some(_) => user_name(request.name)?,
        };
        let password = match Password::of(request.password, request.hashed_password)? {
            _ if options.no_password => Password::None,
            // Without that option, etcd takes the empty text for the password.
            Password::None => Password::Plain(b""),
            password => password,
        };
        Ok(Credentials { name, password, is_new_user: true })
    };
    set_password(context, credentials(), work, reply)
}

pub fn change_password(
    context: &mut Context<'_>,
    request: &[u8],
    work: &mut Work,
    reply: &mut Reply,
) -> Result<(), Halt> {
    let request = AuthUserChangePasswordRequest::decode(request)?;
    let credentials = Password::of(request.password, request.hashed_password)
        .and_then(|password| Ok(Credentials { name: user_name(request.name)?, password, is_new_user: false }));
    set_password(context, credentials, work, reply)
}

pub fn delete(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let name = user_name(AuthNameRequest::decode(request)?.name);
    let change = name.map(|name| Command::ChangeUsers(UserChange { name, action: UserAction::Remove }));
    execute(context, change, work, reply)
}

pub fn grant_role(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = AuthUserGrantRoleRequest::decode(request)?;
    let names = user_and_role(context, request.user, name(request.role).ok_or(Status::ROLE_NOT_FOUND));
    execute(context, names.map(|(user, role)| Command::ChangeAuth(AuthChange::GrantRole { role, user })), work, reply)
}

pub fn revoke_role(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = AuthUserRevokeRoleRequest::decode(request)?;
    let names = user_and_role(context, request.name, name(request.role).ok_or(Status::ROLE_NOT_GRANTED));
    execute(context, names.map(|(user, role)| Command::ChangeAuth(AuthChange::RevokeRole { role, user })), work, reply)
}

/// Lists the roles of a user, for an administrator or for that user.
pub fn get(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let name = user_name(AuthNameRequest::decode(request)?.name);
    work.confirm(context)?;
    let users = context.pinned.users();
    let user = name.and_then(|name| users.named(name).map(|account| account.user.id).ok_or(Status::USER_NOT_FOUND));
    if user != Ok(context.user()) {
        check_admin(context, None)?;
    }
    let user = user?;
    let response = AuthRolesResponse::write(&mut reply.bytes).header(&context.header());
    let held = users.roles().iter().filter(|role| role.is_held_by(user));
    held.fold(response, |response, role| response.roles(&role.name));
    Ok(())
}

pub fn list(context: &mut Context<'_>, _: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    work.confirm(context)?;
    check_admin(context, None)?;
    context.begin_report(context.pinned.users().table().accounts.len())?;
    let users = context.pinned.users().table().accounts.iter().map(|account| &account.user);
    let mut names: Vec<&str> = users.filter(|user| user.id != UserId::DEFAULT).map(|user| &*user.name).collect();
    names.sort_unstable();
    let response = AuthUserListResponse::write(&mut reply.bytes).header(&context.header());
    names.into_iter().fold(response, |response, name| response.users(name));
    Ok(())
}

/// An unknown user is reported before a role with an impossible name.
fn user_and_role<'a>(
    context: &Context<'_>,
    user: &'a [u8],
    role: Result<&'a str, Status>,
) -> Result<(&'a str, &'a str), Status> {
    let user = user_name(user)?;
    let is_unknown = role.is_err() && context.pinned.users().named(user).is_none();
    if is_unknown {
        return Err(Status::USER_NOT_FOUND);
    }
    Ok((user, role?))
}

fn set_password(
    context: &mut Context<'_>,
    credentials: Result<Credentials<'_>, Status>,
    work: &mut Work,
    reply: &mut Reply,
) -> Result<(), Halt> {
    let credentials = match credentials {
        Ok(credentials) => credentials,
        Err(fault) => return execute(context, Err(fault), work, reply),
    };
    let hash = match (credentials.password, &work.task) {
        (Password::None, _) => None,
        (Password::Hashed(hash), _) => Some(hash),
        (Password::Plain(_), Task::PasswordHashed(hash)) => Some(**hash),
        (Password::Plain(password), _) => {
            work.confirm(context)?;
            // Hashing is slow, so only an administrator may cause it.
            check_admin(context, Some(&credentials.command(Some(&PasswordHash::decoy()))))?;
            let hash = hash(context, &mut work.operation, password)?;
            work.task = Task::PasswordHashed(Box::new(hash));
            Some(hash)
        }
    };
    execute(context, Ok(credentials.command(hash.as_ref())), work, reply)
}

/// Has another thread hash a password.
fn hash(context: &mut Context<'_>, operation: &mut Operation, password: &[u8]) -> Result<PasswordHash, Halt> {
    let start = || {
        let salt = ring::rand::generate(&SystemRandom::new()).map_err(|_| Status::NO_RANDOMNESS)?.expose();
        context.host.hash_password(NewPassword {
            connection: context.connection.id,
            call: context.call(0),
            password: password.into(),
            cost: context.shared.settings.bcrypt_cost,
            salt,
        });
        Ok(())
    };
    match operation.result(start)? {
        Operation::PasswordHashed(hash) => hash.map(|hash| *hash).ok_or(Status::TOO_MANY_REQUESTS.into()),
        other => Err(other.failure()),
    }
}

impl<'a> Password<'a> {
    /// `hashed` is bcrypt's text form in base64. It counts only if the password itself is empty.
    fn of(plain: &'a [u8], hashed: &[u8]) -> Result<Password<'a>, Status> {
        match (plain.len(), hashed) {
            (0, []) => Ok(Password::None),
            (0, _) => {
                let text = BASE64_STANDARD.decode(hashed).ok().and_then(|text| String::from_utf8(text).ok());
                let hash = text.and_then(|text| PasswordHash::from_bcrypt(&text));
                hash.map(Password::Hashed).ok_or(Status::INVALID_HASH)
            }
            (..=BCRYPT_PASSWORD_BYTES_MAX, _) => Ok(Password::Plain(plain)),
            _ => Err(Status::PASSWORD_TOO_LONG),
        }
    }
}

impl Credentials<'_> {
    fn command<'a>(&'a self, hash: Option<&'a PasswordHash>) -> Command<'a> {
        let hash = hash.map(PasswordHash::as_bytes);
        let action = if self.is_new_user { UserAction::Add(hash) } else { UserAction::SetPassword(hash) };
        Command::ChangeUsers(UserChange { name: self.name, action })
    }
}
