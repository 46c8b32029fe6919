//! Encoding of role changes and role lists.

use bytes::BufMut;

use super::users::name;
use crate::error::DecodeError;
use crate::ids::UserId;
use crate::roles::{AuthChange, BOUND_BYTES_MAX, KeyRange, Permission, Role};
use crate::users::Rights;
use crate::wire::{Fields, bytes_len, put_bytes, put_list};

const ADD_ROLE: u8 = 1;
const REMOVE_ROLE: u8 = 2;
const GRANT_PERMISSION: u8 = 3;
const REVOKE_PERMISSION: u8 = 4;
const GRANT_ROLE: u8 = 5;
const REVOKE_ROLE: u8 = 6;
const ENABLE: u8 = 7;
const DISABLE: u8 = 8;

/// The size of a role with an empty name, and without permissions and users.
const ROLE_BYTES_MIN: usize = 13;
/// The size of a permission with empty bounds.
const PERMISSION_BYTES_MIN: usize = 9;
const USER_BYTES: usize = 4;

impl<'a> AuthChange<'a> {
    pub(super) fn encoded_len(&self) -> usize {
        4 + self.parts().2.into_iter().flatten().map(bytes_len).sum::<usize>()
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        let (action, rights, arguments) = self.parts();
        out.put_slice(&[action, rights.0, 0, 0]);
        arguments.into_iter().flatten().for_each(|argument| put_bytes(out, argument));
    }

    #[cold]
    pub(super) fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        let action = fields.u8("auth action")?;
        let rights = match action {
            GRANT_PERMISSION => rights(fields)?,
            _ => Rights(fields.flags(0, "rights")?),
        };
        fields.zeroes(2, "auth change reserved")?;
        Ok(match action {
            ADD_ROLE => Self::AddRole { role: name(fields)? },
            REMOVE_ROLE => Self::RemoveRole { role: name(fields)? },
            GRANT_PERMISSION => {
                Self::GrantPermission { role: name(fields)?, rights, key: bound(fields)?, end: bound(fields)? }
            }
            REVOKE_PERMISSION => {
                Self::RevokePermission { role: name(fields)?, key: bound(fields)?, end: bound(fields)? }
            }
            GRANT_ROLE => Self::GrantRole { role: name(fields)?, user: name(fields)? },
            REVOKE_ROLE => Self::RevokeRole { role: name(fields)?, user: name(fields)? },
            ENABLE => Self::Enable,
            DISABLE => Self::Disable,
            other => return Err(DecodeError::Value { field: "auth action", value: other.into() }),
        })
    }

    /// Returns the action's number, its rights and its arguments.
    fn parts(&self) -> (u8, Rights, [Option<&'a [u8]>; 3]) {
        let text = |name: &'a str| Some(name.as_bytes());
        match *self {
            Self::AddRole { role } => (ADD_ROLE, Rights::NONE, [text(role), None, None]),
            Self::RemoveRole { role } => (REMOVE_ROLE, Rights::NONE, [text(role), None, None]),
            Self::GrantPermission { role, rights, key, end } => {
                (GRANT_PERMISSION, rights, [text(role), Some(key), Some(end)])
            }
            Self::RevokePermission { role, key, end } => {
                (REVOKE_PERMISSION, Rights::NONE, [text(role), Some(key), Some(end)])
            }
            Self::GrantRole { role, user } => (GRANT_ROLE, Rights::NONE, [text(role), text(user), None]),
            Self::RevokeRole { role, user } => (REVOKE_ROLE, Rights::NONE, [text(role), text(user), None]),
            Self::Enable => (ENABLE, Rights::NONE, [None; 3]),
            Self::Disable => (DISABLE, Rights::NONE, [None; 3]),
        }
    }
}

impl Role {
    /// Appends the number of roles (4), and each role as in a reply.
    pub fn encode_list(roles: &[Role], out: &mut impl BufMut) {
        put_list(out, roles, |out, role| {
            out.put_u8(role.is_implicit.into());
            put_bytes(out, role.name.as_bytes());
            put_list(out, &role.permissions, |out, Permission { rights, keys }| {
                out.put_u8(rights.0);
                put_bytes(out, &keys.key);
                put_bytes(out, &keys.end);
            });
            put_list(out, &role.users, |out, user| out.put_u32_le(user.0));
        });
    }

    /// Takes the output of [`Role::encode_list`] from the start of `bytes`, and checks its order.
    pub fn take_list(bytes: &mut &[u8]) -> Result<Vec<Role>, DecodeError> {
        let mut fields = Fields::new(bytes);
        let roles = Role::decode_list(&mut fields)?;
        *bytes = fields.rest();
        Ok(roles)
    }

    pub(super) fn list_len(roles: &[Role]) -> usize {
        let permission_len =
            |Permission { keys, .. }: &Permission| PERMISSION_BYTES_MIN + keys.key.len() + keys.end.len();
        let role_len = |role: &Role| {
            let permissions: usize = role.permissions.iter().map(permission_len).sum();
            ROLE_BYTES_MIN + role.name.len() + permissions + role.users.len() * USER_BYTES
        };
        4 + roles.iter().map(role_len).sum::<usize>()
    }

    pub(super) fn decode_list(fields: &mut Fields<'_>) -> Result<Vec<Role>, DecodeError> {
        let roles = fields.list(ROLE_BYTES_MIN, "roles", Role::decode)?;
        let are_sorted =
            roles.is_sorted_by(|first, second| first.name < second.name) && roles.iter().all(Role::is_sorted);
        let wrong = DecodeError::Value { field: "order of roles", value: roles.len() as u64 };
        are_sorted.then_some(roles).ok_or(wrong)
    }

    fn decode(fields: &mut Fields<'_>) -> Result<Role, DecodeError> {
        let permission = |fields: &mut Fields<'_>| {
            let rights = rights(fields)?;
            Ok(Permission { rights, keys: KeyRange { key: bound(fields)?.to_vec(), end: bound(fields)?.to_vec() } })
        };
        Ok(Role {
            is_implicit: fields.boolean("is implicit")?,
            name: name(fields)?.to_owned(),
            permissions: fields.list(PERMISSION_BYTES_MIN, "permissions", permission)?,
            users: fields.list(USER_BYTES, "users of a role", |fields| fields.u32("user").map(UserId))?,
        })
    }

    fn is_sorted(&self) -> bool {
        self.permissions.is_sorted_by_key(|permission| &permission.keys.key)
            && self.users.is_sorted_by(|first, second| first < second)
    }
}

fn rights(fields: &mut Fields<'_>) -> Result<Rights, DecodeError> {
    match fields.flags(Rights::READ.with(Rights::WRITE).0, "rights of a role")? {
        0 => Err(DecodeError::Value { field: "rights of a role", value: 0 }),
        rights => Ok(Rights(rights)),
    }
}

fn bound<'a>(fields: &mut Fields<'a>) -> Result<&'a [u8], DecodeError> {
    let bound = fields.bytes("bound of a permission")?;
    let wrong = DecodeError::Value { field: "length of a permission's bound", value: bound.len() as u64 };
    (bound.len() <= BOUND_BYTES_MAX).then_some(bound).ok_or(wrong)
}
