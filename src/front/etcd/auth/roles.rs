//! The calls that list and manage roles.

use etcd_wire::messages::{
    AuthNameRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest, AuthRoleRequest,
    AuthRoleRevokePermissionRequest, AuthRolesResponse, Permission, PermissionType,
};
use protocol::command::Command;
use protocol::roles::{AuthChange, KeyRange};

use super::admin::{check_admin, execute, name};
use crate::etcd::call::context::{Context, Halt};
use crate::etcd::call::reply::Reply;
use crate::etcd::call::work::Work;
use crate::etcd::status::Status;

pub fn add(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let role = AuthNameRequest::decode(request)?.name;
    let role = name(role).ok_or(if role.is_empty() { Status::ROLE_EMPTY } else { Status::INVALID_NAME });
    execute(context, role.map(|role| Command::ChangeAuth(AuthChange::AddRole { role })), work, reply)
}

pub fn delete(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let role = role_name(AuthRoleRequest::decode(request)?.role);
    execute(context, role.map(|role| Command::ChangeAuth(AuthChange::RemoveRole { role })), work, reply)
}

pub fn grant(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = AuthRoleGrantPermissionRequest::decode(request)?;
    let change = || {
        let permission = Permission::decode(request.perm.ok_or(Status::PERMISSION_NOT_GIVEN)?)?;
        let (key, end) = (permission.key, permission.range_end);
        let keys = KeyRange { key: key.to_vec(), end: end.to_vec() };
        keys.bounds().ok_or(Status::INVALID_AUTH_MANAGEMENT)?;
        keys.is_within_limit().then_some(()).ok_or(Status::KEY_TOO_LONG)?;
        let rights = permission.perm_type.ok_or(Status::INVALID_AUTH_MANAGEMENT)?.rights();
        Ok(Command::ChangeAuth(AuthChange::GrantPermission { role: role_name(request.name)?, rights, key, end }))
    };
    execute(context, change(), work, reply)
}

pub fn revoke(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = AuthRoleRevokePermissionRequest::decode(request)?;
    let (key, end) = (request.key, request.range_end);
    let change = role_name(request.role).and_then(|role| {
        let keys = KeyRange { key: key.to_vec(), end: end.to_vec() };
        keys.is_within_limit().then_some(()).ok_or(Status::KEY_TOO_LONG)?;
        Ok(Command::ChangeAuth(AuthChange::RevokePermission { role, key, end }))
    });
    execute(context, change, work, reply)
}

/// Lists the permissions of a role, for an administrator or for a user who holds it.
pub fn get(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let name = name(AuthRoleRequest::decode(request)?.role);
    work.confirm(context)?;
    let role = name.and_then(|name| context.pinned.users().role(name));
    if !role.is_some_and(|role| role.is_held_by(context.user())) {
        check_admin(context, None)?;
    }
    let role = role.filter(|role| !role.is_implicit).ok_or(Status::ROLE_NOT_FOUND)?;
    let response = AuthRoleGetResponse::write(&mut reply.bytes).header(&context.header());
    if role.is_root() {
        response.perm(&Permission::build(|all| all.perm_type(PermissionType::ReadWrite).range_end(&[0])));
    } else {
        role.permissions.iter().fold(response, |response, permission| response.perm(permission));
    }
    Ok(())
}

pub fn list(context: &mut Context<'_>, _: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    work.confirm(context)?;
    check_admin(context, None)?;
    context.begin_report(context.pinned.users().roles().len())?;
    let response = AuthRolesResponse::write(&mut reply.bytes).header(&context.header());
    let added = context.pinned.users().roles().iter().filter(|role| !role.is_implicit);
    added.fold(response, |response, role| response.roles(&role.name));
    Ok(())
}

/// Returns the name of a role that may exist.
fn role_name(role: &[u8]) -> Result<&str, Status> {
    name(role).ok_or(Status::ROLE_NOT_FOUND)
}
