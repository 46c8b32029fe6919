//! Changes to the roles, and to whether clients must log in (C-110, C-111).

use protocol::UserId;
use protocol::roles::{AuthChange, KeyRange, Permission, ROOT_NAME, Role};
use protocol::users::{Grant, Rights};

use super::changes::Draft;
use super::{Users, UsersRefusal};
use crate::Outcome;

impl Draft {
    /// Applies `change` to this copy of `before`. The checks come in etcd's order, so that the errors are the same.
    pub(super) fn change_auth(&mut self, before: &Users, change: &AuthChange<'_>) -> Result<Outcome, Outcome> {
        let user_named = |name| before.named(name).map(|account| account.user.id).ok_or(Outcome::NotFound);
        match *change {
            AuthChange::AddRole { role } => return self.add_role(role),
            AuthChange::RemoveRole { role: ROOT_NAME } if before.is_restricted() => Err(UsersRefusal::RootNeeded)?,
            AuthChange::RemoveRole { role } => {
                self.role(role)?;
                self.roles.retain(|other| other.name != role);
                return Ok(Outcome::Removed);
            }
            AuthChange::GrantPermission { role, rights, key, end } => {
                let keys = KeyRange { key: key.to_vec(), end: end.to_vec() };
                grant_permission(&mut self.role(role)?.permissions, Permission { rights, keys });
            }
            AuthChange::RevokePermission { role, key, end } => {
                let permissions = &mut self.role(role)?.permissions;
                let place = permissions.iter().position(|Permission { keys, .. }| keys.key == key && keys.end == end);
                permissions.remove(place.ok_or(UsersRefusal::PermissionNotGranted)?);
            }
            AuthChange::GrantRole { role, user } => self.grant_role(role, user_named(user)?)?,
            AuthChange::RevokeRole { role, user } => {
                let user = user_named(user)?;
                if role == ROOT_NAME && before.is_needed_root(user) {
                    Err(UsersRefusal::RootNeeded)?;
                }
                before.role(role).filter(|role| role.is_held_by(user)).ok_or(UsersRefusal::RoleNotGranted)?;
                self.revoke_roles(user, |held| held.name == role);
            }
            AuthChange::Enable if before.is_unauthenticated(UserId::ANONYMOUS) => {}
            AuthChange::Enable => {
                let root = user_named(ROOT_NAME).map_err(|_| UsersRefusal::NoRootUser)?;
                if !before.is_root(root) {
                    Err(UsersRefusal::NoRootRole)?;
                }
                self.table.accounts[0].user.grants.clear();
                self.revoke_roles(UserId::DEFAULT, |_| true);
            }
            AuthChange::Disable => self.disable(),
            _ => unreachable!("every change that can be decoded is listed"),
        }
        Ok(Outcome::Updated)
    }

    /// Takes the chosen roles from a user.
    pub(super) fn revoke_roles(&mut self, user: UserId, is_chosen: impl Fn(&Role) -> bool) {
        for role in self.roles.iter_mut().filter(|role| is_chosen(role)) {
            role.users.retain(|other| *other != user);
        }
        self.roles.retain(|role| !role.is_implicit || !role.users.is_empty());
    }

    fn add_role(&mut self, name: &str) -> Result<Outcome, Outcome> {
        match self.place_of(name) {
            Ok(place) if self.roles[place].is_implicit => self.roles[place].is_implicit = false,
            Ok(_) => return Err(Outcome::Exists),
            Err(place) => self.roles.insert(place, Role::new(name)),
        }
        Ok(Outcome::Created)
    }

    fn grant_role(&mut self, name: &str, user: UserId) -> Result<(), UsersRefusal> {
        let place = match self.place_of(name) {
            Ok(place) => place,
            Err(place) if name == ROOT_NAME => {
                self.roles.insert(place, Role::new(name));
                self.roles[place].is_implicit = true;
                place
            }
            Err(_) => return Err(UsersRefusal::NoRole),
        };
        let users = &mut self.roles[place].users;
        if let Err(place) = users.binary_search(&user) {
            users.insert(place, user);
        }
        Ok(())
    }

    fn disable(&mut self) {
        let default = &mut self.table.accounts[0];
        default.password = None;
        default.user.has_password = false;
        default.user.grants = vec![Grant { prefix: Vec::new(), rights: Rights::ALL }];
    }

    /// Returns a role that has been added.
    fn role(&mut self, name: &str) -> Result<&mut Role, UsersRefusal> {
        let role = self.place_of(name).ok().map(|place| &mut self.roles[place]);
        role.filter(|role| !role.is_implicit).ok_or(UsersRefusal::NoRole)
    }

    fn place_of(&self, name: &str) -> Result<usize, usize> {
        self.roles.binary_search_by_key(&name, |role| &role.name)
    }
}

/// Permissions with the same first key stay in the order of their grants, as in etcd.
fn grant_permission(permissions: &mut Vec<Permission>, new: Permission) {
    match permissions.iter_mut().find(|old| old.keys == new.keys) {
        Some(old) => old.rights = new.rights,
        None => permissions.insert(permissions.partition_point(|old| old.keys.key <= new.keys.key), new),
    }
}
