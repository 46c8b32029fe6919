//! `raftkv role`: manages roles and their permissions.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use client::{Client, Error, Reason, Status};
use protocol::roles::{KeyRange, Permission, Role as UserRole};
use protocol::users::Rights;
use serde_json::{Value, json};
use terminal::table;

use crate::args::synonyms::REMOVE_ALIASES;
use crate::args::{Globals, examples};
use crate::output::report::Report;
use crate::output::{self};
use crate::security::user::view::{self, Listing};
use crate::security::user::{parse_name, parse_prefix, parse_rights};
use crate::text::{self, json};

#[derive(Subcommand, Clone, Debug)]
pub enum RoleVerb {
    /// Create a role, without permissions
    #[command(before_help = examples::ROLE)]
    Add(Named),
    /// Remove a role, and take it from all users
    #[command(before_help = examples::ROLE, aliases = REMOVE_ALIASES)]
    Remove(Named),
    /// Set a role's rights on a prefix, a key or a range
    #[command(before_help = examples::ROLE)]
    Grant {
        #[command(flatten)]
        role: Named,
        /// read, write or read,write
        #[arg(value_parser = parse_role_rights)]
        rights: Rights,
        #[command(flatten)]
        keys: Keys,
    },
    /// Remove a role's permission on exactly this prefix, key or range
    #[command(before_help = examples::ROLE)]
    Revoke {
        #[command(flatten)]
        role: Named,
        #[command(flatten)]
        keys: Keys,
    },
    /// Show the roles, their permissions and their users
    #[command(before_help = examples::ROLE)]
    List,
}

#[derive(Args, Clone, Debug)]
pub struct Named {
    /// Role name
    #[arg(value_parser = parse_name)]
    name: String,
}

/// The keys of a permission.
#[derive(Args, Clone, Debug)]
pub struct Keys {
    /// Key prefix, in any key notation; '' = all keys
    #[arg(conflicts_with_all = ["key", "from", "to"], required_unless_present_any = ["key", "from", "to"])]
    prefix: Option<String>,
    /// Only this key
    #[arg(long, conflicts_with_all = ["from", "to"])]
    key: Option<String>,
    /// First key of a range [default: the first of all keys]
    #[arg(long, value_name = "KEY")]
    from: Option<String>,
    /// End of the range, which is not included [default: no end]
    #[arg(long, value_name = "KEY")]
    to: Option<String>,
}

pub(crate) fn run(client: &mut Client, globals: &Globals, verb: &RoleVerb) -> Result<ExitCode, Report> {
    let (name, did, what, written) = match verb {
        RoleVerb::List => return list(client, globals),
        RoleVerb::Add(Named { name }) => (name, "added", "the role".to_owned(), client.admin().add_role(name)),
        RoleVerb::Remove(Named { name }) => (name, "removed", "the role".to_owned(), client.admin().remove_role(name)),
        RoleVerb::Grant { role: Named { name }, rights, keys } => {
            let keys = keys.parse()?;
            if keys.bounds().is_none() {
                return Err(
                    Report::usage("the range has no key").with_hint("--to must sort after --from, and no key is empty")
                );
            }
            let what = format!("{rights} on {} to the role", show_keys(&keys));
            (name, "granted", what, client.admin().grant_permission(name, *rights, &keys))
        }
        RoleVerb::Revoke { role: Named { name }, keys } => {
            let keys = keys.parse()?;
            let what = format!("the permission on {} from the role", show_keys(&keys));
            (name, "revoked", what, client.admin().revoke_permission(name, &keys))
        }
    };
    let revision = written.map_err(|error| refused(&error, name))?.revision;
    let object = json!({ "ok": true, "did": did, "role": name, "revision": revision.0 });
    output::done(globals, &format!("{did} {what} {name} (revision {revision})"), &object)
}

fn list(client: &mut Client, globals: &Globals) -> Result<ExitCode, Report> {
    let listing = Listing::fetch(client).map_err(|error| Report::of(&error, "role"))?;
    let mut notes = Vec::new();
    if !listing.is_administrator() {
        notes.push("only an administrator sees all roles".to_owned());
    }
    let mut rows = Vec::new();
    for role in &listing.roles {
        // A role has as many rows as it has permissions or users, so that neither list is cut.
        let permissions = show_permissions(role);
        let users = listing.holders(role);
        for row in 0..permissions.len().max(users.len()).max(1) {
            let nothing = || [if row == 0 { "-" } else { "" }.to_owned(), String::new()];
            let [rights, keys] = permissions.get(row).cloned().unwrap_or_else(nothing);
            rows.push(vec![role.name.clone(), rights, keys, users.get(row).copied().unwrap_or_default().to_owned()]);
        }
    }
    let text = match rows.is_empty() {
        true => "no roles".to_owned(),
        false => table::fitted(&["role", "rights", "keys", "users"], &[], rows),
    };
    let roles: Vec<Value> = listing.roles.iter().map(|role| as_json(role, &listing)).collect();
    output::show(globals, &view::noted(&text, &notes), &json!({ "roles": roles, "notes": notes }))
}

/// Returns the rights and the keys of each of a role's permissions.
pub(crate) fn show_permissions(role: &UserRole) -> Vec<[String; 2]> {
    if role.is_root() {
        return vec![[Rights::ALL.to_string(), view::keys(&[])]];
    }
    role.permissions.iter().map(|Permission { rights, keys }| [rights.to_string(), show_keys(keys)]).collect()
}

pub(crate) fn as_json(role: &UserRole, listing: &Listing) -> Value {
    let permission = |Permission { rights, keys }: &Permission| {
        let mut object = match (keys.as_prefix(), &keys.end[..]) {
            (Some(prefix), _) => json!({ "prefix": json::from_bytes(prefix) }),
            (None, []) => json!({ "key": json::from_bytes(&keys.key) }),
            (None, [0]) => json!({ "from": json::from_bytes(&keys.key), "to": null }),
            (None, end) => json!({ "from": json::from_bytes(&keys.key), "to": json::from_bytes(end) }),
        };
        object["rights"] = view::rights_as_json(*rights);
        object
    };
    let permissions: Vec<Value> = match role.is_root() {
        true => vec![permission(&Permission { rights: Rights::ALL, keys: KeyRange::prefix(&[]) })],
        false => role.permissions.iter().map(permission).collect(),
    };
    json!({ "name": role.name, "permissions": permissions, "users": listing.holders(role) })
}

/// Shows keys in the form of the arguments that name them.
pub(super) fn show_keys(keys: &KeyRange) -> String {
    let key = text::show(&keys.key);
    match (keys.as_prefix(), &keys.end[..]) {
        (Some(prefix), _) => view::keys(prefix),
        (None, []) => format!("--key {key}"),
        (None, [0]) => format!("--from {key}"),
        (None, end) => format!("--from {key} --to {}", text::show(end)),
    }
}

fn refused(error: &Error, name: &str) -> Report {
    let report = Report::of(error, name);
    let (what, hint) = match (error.status, error.reason) {
        (Status::Exists, _) => (format!("the role `{name}` exists"), "`raftkv role grant` changes its permissions"),
        (_, Reason::NoRole) => (format!("there is no role `{name}`"), NO_ROLE_HINT),
        (Status::ConditionFailed, reason) => (
            format!("the role `{name}` was not changed: {reason}"),
            "`raftkv role list` shows the roles and their permissions",
        ),
        _ => return report,
    };
    Report { what, ..report.with_hint(hint) }
}

pub(crate) const NO_ROLE_HINT: &str = "`raftkv role list` shows the roles, `raftkv role add` creates one";

impl Keys {
    fn parse(&self) -> Result<KeyRange, Report> {
        let key = |typed: &Option<String>| match typed {
            Some(typed) => text::parse_key(typed),
            None => Ok(Vec::new()),
        };
        Ok(match &self.prefix {
            Some(prefix) => KeyRange::prefix(&parse_prefix(prefix)?),
            None if self.key.is_some() => KeyRange::one(&key(&self.key)?),
            None => {
                let to = key(&self.to)?;
                // In a `KeyRange`, this end would mean that there is none.
                if to == [0] {
                    return Err(Report::usage("the range has no key").with_hint("omit --to for a range without an end"));
                }
                KeyRange::between(&key(&self.from)?, &to)
            }
        })
    }
}

fn parse_role_rights(text: &str) -> Result<Rights, String> {
    let rights = parse_rights(text).ok().filter(|rights| !rights.contains(Rights::ADMIN));
    rights.ok_or_else(|| "expected read, write or read,write; only the role `root` is admin".to_owned())
}
