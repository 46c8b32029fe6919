//! Formats users as tables and as JSON.

use client::{Client, Error};
use protocol::UserId;
use protocol::roles::{KeyRange, Role as UserRole};
use protocol::users::{Grant, Rights, User, UserList};
use serde_json::{Value, json};
use terminal::table;

use crate::args::Output;
use crate::security::role;
use crate::text::{self, json};

/// The users and roles that the caller may see.
pub(crate) struct Listing {
    caller: UserId,
    users: Vec<User>,
    pub(crate) roles: Vec<UserRole>,
}

/// Formats the output of `user list`.
pub(super) fn list(list: &Listing, output: Output) -> String {
    let mut notes = Vec::from_iter(note_on_default(list));
    if !list.is_administrator() {
        notes.push("only an administrator sees all users".to_owned());
    }
    if output == Output::Json {
        let user = |user: &User| {
            let permissions: Vec<Value> = user.grants.iter().map(grant_as_json).collect();
            let roles: Vec<&str> = list.roles_of(user).map(|role| &*role.name).collect();
            json!({
                "name": user.name, "id": user.id.0, "password": user.has_password, "permissions": permissions,
                "roles": roles,
            })
        };
        return json!({ "users": list.users.iter().map(user).collect::<Vec<_>>(), "notes": notes }).to_string();
    }
    let mut rows = Vec::new();
    for user in &list.users {
        let password = if user.has_password { "yes" } else { "no" };
        let row = |rights, keys| vec![user.name.clone(), password.to_owned(), rights, keys];
        rows.extend(user.grants.iter().map(|grant| row(grant.rights.to_string(), keys(&grant.prefix))));
        rows.extend(list.roles_of(user).map(|role| row(format!("role {}", role.name), String::new())));
        if list.has_nothing(user) {
            rows.push(row("-".to_owned(), String::new()));
        }
    }
    noted(table::render(&["user", "password", "rights", "prefix"], &[], &rows).trim_end(), &notes)
}

/// Formats the output of `user whoami`.
pub(super) fn caller(list: &Listing, output: Output) -> String {
    let name = list.caller_name();
    let (kind, who) = match (list.caller, name) {
        (UserId::LOCAL, _) => ("socket", "an administrator, through the node's socket"),
        (UserId::ANONYMOUS, _) => ("anonymous", "anonymous: no login, and no certificate that names a user"),
        (_, name) => ("user", name.unwrap_or("a user that has been removed")),
    };
    let grants = || list.applying().flat_map(|user| user.grants.iter().map(move |grant| (user, grant)));
    let roles = || list.roles.iter().filter(|role| list.applying().any(|user| role.is_held_by(user.id)));
    if output == Output::Json {
        let permissions: Vec<Value> = grants().map(|(_, grant)| grant_as_json(grant)).collect();
        let roles: Vec<Value> = roles().map(|role| role::as_json(role, list)).collect();
        let object = json!({
            "kind": kind, "user": name, "administrator": list.is_administrator(), "permissions": permissions,
            "roles": roles,
        });
        return object.to_string();
    }
    let mut rows: Vec<_> =
        grants().map(|(user, grant)| vec![grant.rights.to_string(), keys(&grant.prefix), user.name.clone()]).collect();
    for role in roles() {
        let permissions = role::show_permissions(role).into_iter();
        rows.extend(permissions.map(|[rights, keys]| vec![rights, keys, format!("role {}", role.name)]));
    }
    match (list.caller, rows.is_empty()) {
        (UserId::LOCAL, _) => who.to_owned(),
        (_, true) => format!("{who}\nno permissions"),
        (_, false) => format!("{who}\n{}", table::render(&["rights", "prefix", "granted to"], &[], &rows).trim_end()),
    }
}

/// Says so if `default` may write all keys, because the permissions of other users then protect nothing.
pub(super) fn note_on_default(list: &Listing) -> Option<String> {
    let public = list.users.iter().find(|user| is_public(user))?;
    let rights = list.rights_on_all_keys(public);
    if !rights.contains(Rights::WRITE) {
        return None;
    }
    let mut others = list.users.iter().filter(|user| user.id != UserId::DEFAULT);
    let has_administrator = others.any(|user| list.rights_on_all_keys(user).contains(Rights::ADMIN));
    let open_role = list.roles_of(public).find(|role| role_on_all_keys(role).contains(Rights::WRITE));
    let step = match (has_administrator, open_role) {
        (true, None) => "run `raftkv user revoke default read,write ''`".to_owned(),
        (true, Some(role)) => format!("run `raftkv user revoke-role default {}`", role.name),
        (false, _) => "first run `raftkv user grant NAME admin ''`".to_owned(),
    };
    Some(format!("`default` is unrestricted: every client has {rights} on all keys; to restrict it, {step}"))
}

pub(crate) fn noted(text: &str, notes: &[String]) -> String {
    let wrapped = |note| text::wrap(&format!("note: {note}"), table::COLUMNS);
    notes.iter().fold(text.to_owned(), |text, note| format!("{text}\n{}", wrapped(note)))
}

pub(crate) fn keys(prefix: &[u8]) -> String {
    if prefix.is_empty() { "'' (all keys)".to_owned() } else { text::show(prefix) }
}

pub(crate) fn rights_as_json(rights: Rights) -> Value {
    Rights::NAMED.iter().filter(|(right, _)| rights.contains(*right)).map(|(_, name)| *name).collect()
}

impl Listing {
    pub(crate) fn fetch(client: &mut Client) -> Result<Listing, Error> {
        let UserList { caller, users } = client.admin().users()?;
        Ok(Listing { caller, users, roles: client.admin().roles()? })
    }

    pub(crate) fn is_administrator(&self) -> bool {
        self.caller == UserId::LOCAL
            || self.applying().any(|user| self.rights_on_all_keys(user).contains(Rights::ADMIN))
    }

    pub(crate) fn caller_name(&self) -> Option<&str> {
        self.users.iter().find(|user| user.id == self.caller).map(|user| user.name.as_str())
    }

    /// The ranges in which the caller has `right`. They may overlap.
    pub(crate) fn keys_with(&self, right: Rights) -> Vec<KeyRange> {
        if self.is_administrator() {
            return vec![KeyRange::prefix(&[])];
        }
        let grants = self.applying().flat_map(|user| &user.grants).filter(|grant| grant.rights.contains(right));
        let of_roles = self.applying().flat_map(|user| self.roles_of(user)).flat_map(|role| &role.permissions);
        let of_roles = of_roles.filter(|permission| permission.rights.contains(right));
        grants
            .map(|grant| KeyRange::prefix(&grant.prefix))
            .chain(of_roles.map(|permission| permission.keys.clone()))
            .collect()
    }

    /// The names of a role's users.
    pub(crate) fn holders(&self, role: &UserRole) -> Vec<&str> {
        self.users.iter().filter(|user| role.is_held_by(user.id)).map(|user| &*user.name).collect()
    }

    /// The users whose permissions the caller has.
    fn applying(&self) -> impl Iterator<Item = &User> {
        self.users.iter().filter(|user| user.id == self.caller || is_public(user))
    }

    fn roles_of(&self, &User { id, .. }: &User) -> impl Iterator<Item = &UserRole> {
        self.roles.iter().filter(move |role| role.is_held_by(id))
    }

    fn has_nothing(&self, user: &User) -> bool {
        user.grants.is_empty() && self.roles_of(user).next().is_none()
    }

    fn rights_on_all_keys(&self, user: &User) -> Rights {
        let own = user.grants.iter().filter(|grant| grant.prefix.is_empty()).map(|grant| grant.rights);
        own.chain(self.roles_of(user).map(role_on_all_keys)).fold(Rights::NONE, Rights::with)
    }
}

fn role_on_all_keys(role: &UserRole) -> Rights {
    if role.is_root() {
        return Rights::ALL;
    }
    let on_all_keys = role.permissions.iter().find(|permission| permission.keys == KeyRange::prefix(&[]));
    on_all_keys.map_or(Rights::NONE, |permission| permission.rights)
}

/// Whether every client has this user's permissions.
fn is_public(user: &User) -> bool {
    user.id == UserId::DEFAULT && !user.has_password
}

fn grant_as_json(grant: &Grant) -> Value {
    json!({ "rights": rights_as_json(grant.rights), "prefix": json::from_bytes(&grant.prefix) })
}
