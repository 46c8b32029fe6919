//! Turns users and roles into etcd's. There a user has only roles, a password is a bcrypt hash, and a client without a
//! login has either all permissions or none.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use etcd_format::bolt::Writer;
use etcd_wire::messages::{self, UserAddOptions};
use kv::Users;
use protocol::UserId;
use protocol::password::PasswordHash;
use protocol::roles::{KeyRange, Permission, ROOT_NAME};
use protocol::users::{Account, Grant, Rights, is_name};

use super::ConvertError;

pub(super) struct Auth {
    is_enabled: bool,
    /// etcd needs a revision above 0. It tells by it whether a JWT is older than the last change.
    revision: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Vec<Permission>>,
    warnings: Vec<&'static str>,
}

struct User {
    password: Option<PasswordHash>,
    roles: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) struct Summary {
    pub(super) is_enabled: bool,
    pub(super) users: usize,
    pub(super) roles: usize,
    /// The users whose passwords etcd cannot check.
    pub(super) without_password: Vec<String>,
    pub(super) warnings: Vec<&'static str>,
}

impl Auth {
    /// Fails if authentication is on and etcd would have no root who can log in.
    pub(super) fn of(users: &Users) -> Result<Auth, ConvertError> {
        let added = users.roles().iter().filter(|role| !role.is_implicit);
        let mut auth = Auth {
            is_enabled: users.is_restricted(),
            revision: users.auth_revision().0.max(1),
            users: BTreeMap::new(),
            roles: added.map(|role| (role.name.clone(), role.permissions.clone())).collect(),
            warnings: Vec::new(),
        };
        let (default, others) = users.table().accounts.split_first().expect("`default` is built in");
        let mut shared = BTreeSet::new();
        if default.password.is_some() {
            auth.warnings.push("the user `default` is left out, so its clients need another user");
        } else if auth.is_enabled && !users.is_unauthenticated(UserId::ANONYMOUS) {
            auth.warnings.push("only users keep the permissions of `default`; other clients get none");
            shared = auth.roles_for(users, default);
        }
        for account in others {
            let roles = &auth.roles_for(users, account) | &shared;
            auth.users.insert(account.user.name.clone(), User { password: account.password, roles });
        }
        if auth.is_enabled {
            auth.check_root()?;
        }
        Ok(auth)
    }

    pub(super) fn summary(&self) -> Summary {
        let without_password = self.users.iter().filter(|(_, user)| user.has_foreign_password());
        Summary {
            is_enabled: self.is_enabled,
            users: self.users.len(),
            roles: self.roles.len(),
            without_password: without_password.map(|(name, _)| name.clone()).collect(),
            warnings: self.warnings.clone(),
        }
    }

    pub(super) fn write(&self, writer: &mut Writer<'_>) -> io::Result<()> {
        writer.bucket("auth", |bucket| {
            bucket.put(b"authEnabled", &[self.is_enabled.into()])?;
            bucket.put(b"authRevision", &self.revision.to_be_bytes())
        })?;
        writer.bucket("authRoles", |bucket| {
            self.roles.iter().try_for_each(|(name, permissions)| {
                let mut record = Vec::new();
                let role = messages::Role::write(&mut record).name(name);
                permissions.iter().fold(role, |role, permission| role.key_permission(permission));
                bucket.put(name.as_bytes(), &record)
            })
        })?;
        writer.bucket("authUsers", |bucket| {
            self.users.iter().try_for_each(|(name, user)| bucket.put(name.as_bytes(), &user.record(name)))
        })
    }

    /// Returns the roles that give a user its permissions, and adds one for those that it has of its own.
    fn roles_for(&mut self, users: &Users, Account { user, .. }: &Account) -> BTreeSet<String> {
        let held = users.roles().iter().filter(|role| role.is_held_by(user.id));
        let mut roles: BTreeSet<String> = held.map(|role| role.name.clone()).collect();
        match user.grants.first() {
            None => {}
            Some(Grant { prefix, rights }) if prefix.is_empty() && rights.contains(Rights::ADMIN) => {
                roles.insert(ROOT_NAME.to_owned());
            }
            Some(_) => {
                let permission = |Grant { prefix, rights }: &Grant| Permission {
                    rights: rights.without(Rights::ADMIN),
                    keys: KeyRange::prefix(prefix),
                };
                let numbered = (1..).map(|number| format!("user:{}:{number}", user.id.0));
                let mut names = [format!("user:{}", user.name)].into_iter().chain(numbered);
                let name = names.find(|name| is_name(name) && !self.roles.contains_key(name)).expect("few are taken");
                self.roles.insert(name.clone(), user.grants.iter().map(permission).collect());
                roles.insert(name);
            }
        }
        roles
    }

    fn check_root(&mut self) -> Result<(), ConvertError> {
        let root = self.users.get(ROOT_NAME).filter(|root| root.roles.contains(ROOT_NAME));
        let root = root.ok_or(ConvertError::NoRoot)?;
        if root.has_foreign_password() {
            return Err(ConvertError::RootPassword);
        }
        if root.password.is_none() {
            self.warnings.push("root has no password, so etcd needs --client-cert-auth to admit it");
        }
        Ok(())
    }
}

impl User {
    fn has_foreign_password(&self) -> bool {
        self.password.is_some_and(|hash| hash.to_bcrypt().is_none())
    }

    /// A foreign password becomes an empty hash, which nothing matches. The option `no_password` would keep the user
    /// from ever getting a new one.
    fn record(&self, name: &str) -> Vec<u8> {
        let hash = self.password.and_then(|hash| hash.to_bcrypt()).unwrap_or_default();
        let mut record = Vec::new();
        let user = messages::User::write(&mut record).name(name).password(&hash);
        let user = self.roles.iter().fold(user, |user, role| user.roles(role));
        user.options(&UserAddOptions::build(|options| options.no_password(self.password.is_none())));
        record
    }
}
