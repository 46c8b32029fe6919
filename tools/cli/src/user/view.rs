//! Formats users as tables and as JSON.

use client::{Grant, Rights, User, UserId, UserList};
use serde_json::{json, Value};

use crate::args::Output;
use crate::{json, table, text};

/// Formats the output of `user list`.
pub(super) fn list(list: &UserList, output: Output) -> String {
    let mut notes = notes(list, None);
    if !is_administrator(list) {
        notes.push("only an administrator sees all users".to_owned());
    }
    if output == Output::Json {
        let user = |user: &User| {
            let permissions: Vec<Value> = user.grants.iter().map(grant_as_json).collect();
            json!({ "name": user.name, "id": user.id.0, "password": user.has_password, "permissions": permissions })
        };
        return json!({ "users": list.users.iter().map(user).collect::<Vec<_>>(), "notes": notes }).to_string();
    }
    let mut rows = Vec::new();
    for user in &list.users {
        let password = if user.has_password { "yes" } else { "no" };
        let row = |rights, keys| vec![user.name.clone(), password.to_owned(), rights, keys];
        rows.extend(user.grants.iter().map(|grant| row(grant.rights.to_string(), keys(&grant.prefix))));
        if user.grants.is_empty() {
            rows.push(row("-".to_owned(), String::new()));
        }
    }
    noted(table::render(&["user", "password", "rights", "prefix"], &[], &rows).trim_end(), &notes)
}

/// Formats the output of `user whoami`.
pub(super) fn caller(list: &UserList, output: Output) -> String {
    let name = list.users.iter().find(|user| user.id == list.caller).map(|user| user.name.as_str());
    let (kind, who) = match (list.caller, name) {
        (UserId::LOCAL, _) => ("socket", "an administrator, through the node's socket"),
        (UserId::ANONYMOUS, _) => ("anonymous", "anonymous: no login, and no certificate that names a user"),
        (_, name) => ("user", name.unwrap_or("a user that has been removed")),
    };
    if output == Output::Json {
        let permissions: Vec<Value> = held(list).map(|(_, grant)| grant_as_json(grant)).collect();
        return json!({ "kind": kind, "user": name, "administrator": is_administrator(list), "permissions": permissions }).to_string();
    }
    let rows: Vec<_> = held(list)
        .map(|(user, grant)| vec![grant.rights.to_string(), keys(&grant.prefix), user.name.clone()])
        .collect();
    match (list.caller, rows.is_empty()) {
        (UserId::LOCAL, _) => who.to_owned(),
        (_, true) => format!("{who}\nno permissions"),
        (_, false) => format!("{who}\n{}", table::render(&["rights", "prefix", "granted to"], &[], &rows).trim_end()),
    }
}

/// Returns suggested next steps for the cluster and for the user that was just changed.
pub(super) fn notes(list: &UserList, changed: Option<&str>) -> Vec<String> {
    let others = || list.users.iter().filter(|user| user.id != UserId::DEFAULT);
    let mut notes = Vec::new();
    if let Some(User { name, .. }) = others().find(|user| Some(user.name.as_str()) == changed && user.grants.is_empty())
    {
        notes.push(format!("{name} has no permissions of its own: `raftkv user grant {name} read,write PREFIX`"));
    }
    let mut public = list.users.iter().filter(|user| is_public(user)).flat_map(|user| &user.grants);
    if let Some(Grant { rights, .. }) =
        public.find(|grant| grant.prefix.is_empty() && grant.rights.contains(Rights::WRITE))
    {
        notes.push(format!("`default` is unrestricted: every client has {rights} on all keys"));
        notes.push(match others().any(|user| user.grants.iter().any(administers)) {
            true => "to restrict it: `raftkv user revoke default read,write ''`".to_owned(),
            false => "to restrict it, first run `raftkv user grant NAME admin ''`".to_owned(),
        });
    }
    notes
}

pub(super) fn noted(text: &str, notes: &[String]) -> String {
    notes.iter().fold(text.to_owned(), |text, note| format!("{text}\nnote: {note}"))
}

pub(super) fn keys(prefix: &[u8]) -> String {
    if prefix.is_empty() {
        "'' (all keys)".to_owned()
    } else {
        text::show(prefix)
    }
}

/// The caller's permissions, each with the user to whom it was granted.
fn held(list: &UserList) -> impl Iterator<Item = (&User, &Grant)> {
    let users = list.users.iter().filter(|user| user.id == list.caller || is_public(user));
    users.flat_map(|user| user.grants.iter().map(move |grant| (user, grant)))
}

/// Whether every client has this user's permissions.
fn is_public(user: &User) -> bool {
    user.id == UserId::DEFAULT && !user.has_password
}

fn is_administrator(list: &UserList) -> bool {
    list.caller == UserId::LOCAL || held(list).any(|(_, grant)| administers(grant))
}

fn administers(grant: &Grant) -> bool {
    grant.prefix.is_empty() && grant.rights.contains(Rights::ADMIN)
}

fn grant_as_json(grant: &Grant) -> Value {
    let rights = Rights::NAMED.iter().filter(|(right, _)| grant.rights.contains(*right)).map(|(_, name)| *name);
    json!({ "rights": rights.collect::<Vec<_>>(), "prefix": json::from_bytes(&grant.prefix) })
}
