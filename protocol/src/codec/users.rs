//! Encoding of user changes, user lists and user tables.

use bytes::BufMut;

use crate::error::DecodeError;
use crate::ids::{Index, UserId};
use crate::password::{PASSWORD_HASH_BYTES, PasswordHash};
use crate::users::{
    Account, DEFAULT_NAME, Grant, PREFIX_BYTES_MAX, Rights, User, UserAction, UserChange, UserList, UserTable, is_name,
};
use crate::wire::{Fields, bytes_len, put_bytes, put_list};

const ADD: u8 = 1;
const REMOVE: u8 = 2;
const SET_PASSWORD: u8 = 3;
const GRANT: u8 = 4;
const REVOKE: u8 = 5;
const ADD_TOKEN: u8 = 6;
const ADD_TOKEN_WITH_TTL: u8 = 7;

/// The size of a user with an empty name and no grants. `GRANT_BYTES_MIN` is the size of a grant with an empty prefix.
const USER_BYTES_MIN: usize = 13;
const GRANT_BYTES_MIN: usize = 5;

impl<'a> UserChange<'a> {
    pub(super) fn encoded_len(&self) -> usize {
        let of_ttl = if let UserAction::AddTokenWithTtl(..) = self.action { 8 } else { 0 };
        4 + bytes_len(self.name) + bytes_len(self.parts().2) + of_ttl
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        let (action, rights, argument) = self.parts();
        out.put_slice(&[action, rights.0, 0, 0]);
        put_bytes(out, self.name.as_bytes());
        put_bytes(out, argument);
        if let UserAction::AddTokenWithTtl(_, ttl_ms) = self.action {
            out.put_u64_le(ttl_ms);
        }
    }

    #[cold]
    pub(super) fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        let action = fields.u8("user action")?;
        let rights = match action {
            GRANT | REVOKE => rights(fields)?,
            _ => Rights(fields.flags(0, "rights")?),
        };
        fields.zeroes(2, "user change reserved")?;
        let name = name(fields)?;
        let action = match action {
            ADD => UserAction::Add(hash(fields)?),
            REMOVE => fields.zeroes(4, "argument of a removal").map(|()| UserAction::Remove)?,
            SET_PASSWORD => UserAction::SetPassword(hash(fields)?),
            GRANT => UserAction::Grant(rights, prefix(fields)?),
            REVOKE => UserAction::Revoke(rights, prefix(fields)?),
            ADD_TOKEN => UserAction::AddToken(token_hash(fields)?),
            ADD_TOKEN_WITH_TTL => UserAction::AddTokenWithTtl(token_hash(fields)?, fields.u64("lifetime of a token")?),
            other => return Err(DecodeError::Value { field: "user action", value: other.into() }),
        };
        Ok(Self { name, action })
    }

    fn parts(&self) -> (u8, Rights, &'a [u8]) {
        match self.action {
            UserAction::Add(hash) => (ADD, Rights::NONE, hash.map_or(&[], |hash| hash)),
            UserAction::Remove => (REMOVE, Rights::NONE, &[]),
            UserAction::SetPassword(hash) => (SET_PASSWORD, Rights::NONE, hash.map_or(&[], |hash| hash)),
            UserAction::Grant(rights, prefix) => (GRANT, rights, prefix),
            UserAction::Revoke(rights, prefix) => (REVOKE, rights, prefix),
            UserAction::AddToken(hash) => (ADD_TOKEN, Rights::NONE, hash),
            UserAction::AddTokenWithTtl(hash, _) => (ADD_TOKEN_WITH_TTL, Rights::NONE, hash),
        }
    }
}

impl User {
    fn encoded_len(&self) -> usize {
        let grants = self.grants.iter().map(|grant| GRANT_BYTES_MIN + grant.prefix.len());
        USER_BYTES_MIN + self.name.len() + grants.sum::<usize>()
    }

    fn encode(&self, out: &mut impl BufMut) {
        out.put_u32_le(self.id.0);
        out.put_u8(self.has_password.into());
        put_bytes(out, self.name.as_bytes());
        put_list(out, &self.grants, |out, grant| {
            out.put_u8(grant.rights.0);
            put_bytes(out, &grant.prefix);
        });
    }

    fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        let (id, has_password) = (UserId(fields.u32("user")?), fields.boolean("has a password")?);
        let name = name(fields)?.to_owned();
        let grant = |fields: &mut Fields<'_>| Ok(Grant { rights: rights(fields)?, prefix: prefix(fields)?.to_vec() });
        Ok(Self { id, name, has_password, grants: fields.list(GRANT_BYTES_MIN, "grants", grant)? })
    }
}

impl UserList {
    pub(super) fn encoded_len(&self) -> usize {
        8 + self.users.iter().map(User::encoded_len).sum::<usize>()
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u32_le(self.caller.0);
        put_list(out, &self.users, |out, user| user.encode(out));
    }

    pub(super) fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        let caller = UserId(fields.u32("caller")?);
        Ok(Self { caller, users: fields.list(USER_BYTES_MIN, "users", User::decode)? })
    }
}

impl UserTable {
    /// Appends revision (8), next id (4), number of users (4), and each user as in a reply, followed by its hash as `bytes`.
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.revision.0);
        out.put_u32_le(self.next.0);
        put_list(out, &self.accounts, |out, Account { user, password }| {
            user.encode(out);
            put_bytes(out, password.as_ref().map_or(&[], |hash| hash.as_bytes()));
        });
    }

    /// Reads a whole table, and checks its order.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let fields = &mut Fields::new(bytes);
        let (revision, next) = (Index(fields.u64("revision of the users")?), UserId(fields.u32("next user")?));
        let mut accounts: Vec<Account> = Vec::new();
        for _ in 0..fields.count(USER_BYTES_MIN, "users")?.max(1) {
            let (user, password) = (User::decode(fields)?, hash(fields)?.and_then(PasswordHash::from_bytes));
            let is_in_place = match accounts.last() {
                None => user.id == UserId::DEFAULT && user.name == DEFAULT_NAME,
                Some(last) => last.user.id < user.id,
            };
            let are_sorted = user.grants.is_sorted_by(|first, second| first.prefix < second.prefix);
            if !is_in_place || !are_sorted || user.id >= next || user.has_password != password.is_some() {
                return Err(DecodeError::Value { field: "user", value: user.id.0.into() });
            }
            accounts.push(Account { user, password });
        }
        fields.end()?;
        Ok(Self { revision, next, accounts })
    }
}

pub(super) fn name<'a>(fields: &mut Fields<'a>) -> Result<&'a str, DecodeError> {
    let name = fields.text("user name")?;
    let wrong = DecodeError::Value { field: "length or characters of a user name", value: name.len() as u64 };
    is_name(name).then_some(name).ok_or(wrong)
}

fn token_hash<'a>(fields: &mut Fields<'a>) -> Result<&'a [u8; 32], DecodeError> {
    let hash = fields.bytes("hash of a token")?;
    hash.try_into().map_err(|_| DecodeError::Value { field: "length of a token's hash", value: hash.len() as u64 })
}

fn rights(fields: &mut Fields<'_>) -> Result<Rights, DecodeError> {
    match fields.flags(Rights::ALL.0, "rights")? {
        0 => Err(DecodeError::Value { field: "rights", value: 0 }),
        rights => Ok(Rights(rights)),
    }
}

fn prefix<'a>(fields: &mut Fields<'a>) -> Result<&'a [u8], DecodeError> {
    let prefix = fields.bytes("prefix")?;
    let wrong = DecodeError::Value { field: "length of a prefix", value: prefix.len() as u64 };
    (prefix.len() <= PREFIX_BYTES_MAX).then_some(prefix).ok_or(wrong)
}

fn hash<'a>(fields: &mut Fields<'a>) -> Result<Option<&'a [u8; PASSWORD_HASH_BYTES]>, DecodeError> {
    let bytes = fields.bytes("password hash")?;
    match bytes.try_into() {
        Ok(hash) if PasswordHash::from_bytes(hash).is_some() => Ok(Some(hash)),
        _ if bytes.is_empty() => Ok(None),
        _ => Err(DecodeError::Value { field: "length or cost of a password hash", value: bytes.len() as u64 }),
    }
}
