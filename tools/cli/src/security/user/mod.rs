//! `raftkv user`: manages users and their permissions.

pub(crate) mod view;

use std::path::PathBuf;
use std::process::ExitCode;

use base::exit_code;
use clap::{Args, Subcommand};
use client::{Client, Error, Reason, Status};
use notation::items;
use protocol::users::{NAME_BYTES_MAX, Rights, is_name};
use serde_json::json;

use crate::args::synonyms::REMOVE_ALIASES;
use crate::args::{Globals, examples};
use crate::connection::password;
use crate::output;
use crate::output::report::Report;
use crate::security::{certificate, role};
use crate::text;
use view::Listing;

#[derive(Subcommand, Clone, Debug)]
pub enum UserVerb {
    /// Create a user, without permissions
    #[command(before_help = examples::USER_PASSWORD)]
    Add(Credentials),
    /// Remove a user
    #[command(before_help = examples::USER, aliases = REMOVE_ALIASES)]
    Remove {
        /// User name
        #[arg(value_parser = parse_name)]
        name: String,
    },
    /// Replace or remove a user's password
    #[command(before_help = examples::USER_PASSWORD)]
    Password(Credentials),
    /// Grant rights on the keys with a prefix
    #[command(before_help = examples::USER)]
    Grant(Permission),
    /// Revoke rights on a prefix and on all longer prefixes that start with it
    #[command(before_help = examples::USER)]
    Revoke(Permission),
    /// Give a user a role; the role `root` is admin on all keys
    #[command(before_help = examples::GRANT_ROLE)]
    GrantRole(Assignment),
    /// Take a role from a user
    #[command(before_help = examples::REVOKE_ROLE)]
    RevokeRole(Assignment),
    /// Show the users and their permissions
    #[command(before_help = examples::USER)]
    List,
    /// Show this client's user and permissions
    #[command(before_help = examples::USER)]
    Whoami,
}

/// Arguments of `user add` and `user password`.
#[derive(Args, Clone, Debug)]
pub struct Credentials {
    /// User name
    #[arg(value_parser = parse_name)]
    name: String,
    /// File with the user's new password; - = standard input [default: a prompt]
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
    /// No password: only a certificate identifies the user
    #[arg(long, conflicts_with = "new_password_file")]
    no_password: bool,
    /// Captures a password typed after the name, which clap would otherwise echo in its error.
    #[arg(hide = true)]
    stray: Option<String>,
}

/// Arguments of `user grant` and `user revoke`.
#[derive(Args, Clone, Debug)]
pub struct Permission {
    /// User name
    #[arg(value_parser = parse_name)]
    name: String,
    /// read, write, admin, separated by commas; admin includes the others
    #[arg(value_parser = parse_rights)]
    rights: Rights,
    /// Key prefix, in any key notation; '' = all keys
    prefix: String,
}

/// Arguments of `user grant-role` and `user revoke-role`.
#[derive(Args, Clone, Debug)]
pub struct Assignment {
    /// User name
    #[arg(value_parser = parse_name)]
    name: String,
    /// Role name
    #[arg(value_parser = parse_name)]
    role: String,
}

pub(crate) fn run(client: &mut Client, globals: &Globals, verb: &UserVerb) -> Result<ExitCode, Report> {
    let (name, did, what, written) = match verb {
        UserVerb::List | UserVerb::Whoami => {
            let list = Listing::fetch(client).map_err(|error| Report::of(&error, "user"))?;
            let show = if matches!(verb, UserVerb::List) { view::list } else { view::caller };
            return output::line(&show(&list, globals.output)).map(|()| ExitCode::from(exit_code::DONE));
        }
        UserVerb::Add(new) => (
            &new.name,
            "added",
            "the user".to_owned(),
            client.admin().add_user(&new.name, new.password(globals)?.as_deref()),
        ),
        UserVerb::Remove { name } => (name, "removed", "the user".to_owned(), client.admin().remove_user(name)),
        UserVerb::Password(new) => {
            let did = if new.no_password { "cleared" } else { "set" };
            (
                &new.name,
                did,
                "the password of".to_owned(),
                client.admin().set_password(&new.name, new.password(globals)?.as_deref()),
            )
        }
        UserVerb::Grant(Permission { name, rights, prefix }) => {
            let prefix = parse_prefix(prefix)?;
            (
                name,
                "granted",
                format!("{rights} on {} to", view::keys(&prefix)),
                client.admin().grant(name, *rights, &prefix),
            )
        }
        UserVerb::Revoke(Permission { name, rights, prefix }) => {
            let prefix = parse_prefix(prefix)?;
            (
                name,
                "revoked",
                format!("{rights} on {} from", view::keys(&prefix)),
                client.admin().revoke(name, *rights, &prefix),
            )
        }
        UserVerb::GrantRole(Assignment { name, role }) => {
            (name, "granted", format!("the role {role} to"), client.admin().grant_role(name, role))
        }
        UserVerb::RevokeRole(Assignment { name, role }) => {
            (name, "revoked", format!("the role {role} from"), client.admin().revoke_role(name, role))
        }
    };
    let revision = written.map_err(|error| refused(&error, name))?.revision;
    let notes = match verb {
        UserVerb::Remove { .. } => Vec::from_iter(certificate::notes_on_removal(name)),
        UserVerb::Grant(_) | UserVerb::Revoke(_) | UserVerb::GrantRole(_) | UserVerb::RevokeRole(_) => {
            on_default(client)
        }
        // Without its password, `default` gives its permissions to every client.
        UserVerb::Password(_) if name == "default" => on_default(client),
        _ => Vec::new(),
    };
    let text = view::noted(&format!("{did} {what} {name} (revision {revision})"), &notes);
    let object = json!({ "ok": true, "did": did, "user": name, "revision": revision.0, "notes": notes });
    output::done(globals, &text, &object)
}

/// The note on an unrestricted `default`. A change has been applied even if the users cannot be fetched.
fn on_default(client: &mut Client) -> Vec<String> {
    let list = Listing::fetch(client).ok();
    Vec::from_iter(list.as_ref().and_then(view::note_on_default))
}

impl Credentials {
    /// Reads the new password. Prints a note if it has leading or trailing whitespace, which is kept but rarely intended.
    fn password(&self, globals: &Globals) -> Result<Option<Vec<u8>>, Report> {
        let password = self.read_password()?;
        if password.as_ref().is_some_and(|password| password.trim_ascii() != &password[..]) {
            output::note(globals, "the password begins or ends with whitespace, which is part of the password");
        }
        Ok(password)
    }

    fn read_password(&self) -> Result<Option<Vec<u8>>, Report> {
        let hint = "give it with --new-password-file FILE (- = standard input), or use --no-password";
        if self.stray.is_some() {
            return Err(Report::usage("a password is not accepted on the command line, where others can read it")
                .with_hint(hint));
        }
        match &self.new_password_file {
            Some(file) if file.as_os_str() == "-" => password::from_input().map(Some),
            Some(file) => password::from_file("--new-password-file", file).map(Some),
            None if self.no_password => Ok(None),
            None => {
                let typed = password::prompt(&format!("New password for {}: ", self.name), hint)?;
                if password::prompt("Repeat the password: ", hint)? != typed {
                    return Err(Report::usage("the two passwords differ").with_hint("run it again"));
                }
                Ok(Some(typed))
            }
        }
    }
}

fn refused(error: &Error, name: &str) -> Report {
    let report = Report::of(error, name);
    let (what, hint) = match (error.status, error.reason) {
        (Status::NotFound, _) => {
            (format!("there is no user `{name}`"), "`raftkv user list` shows the users, `raftkv user add` creates one")
        }
        (Status::Exists, _) => (format!("the user `{name}` exists"), "`raftkv user password` changes its password"),
        (Status::ConditionFailed, reason) => {
            let hint = match reason {
                Reason::LastAdministrator => {
                    "first run `raftkv user add NAME` with a password, then `raftkv user grant NAME admin ''`"
                }
                Reason::NoRole => role::NO_ROLE_HINT,
                Reason::BuiltIn => "`raftkv user revoke default read,write ''` removes its permissions",
                _ => "`raftkv user list` shows the users and their permissions",
            };
            (format!("the user `{name}` was not changed: {reason}"), hint)
        }
        _ => return report,
    };
    Report { what, ..report.with_hint(hint) }
}

pub(crate) fn parse_name(text: &str) -> Result<String, String> {
    is_name(text)
        .then(|| text.to_owned())
        .ok_or_else(|| format!("a name has 1 to {NAME_BYTES_MAX} characters from A-Z a-z 0-9 . _ - @ : / +"))
}

pub(crate) fn parse_rights(text: &str) -> Result<Rights, String> {
    let right =
        |word: &str| Rights::NAMED.iter().find(|(_, name)| name.eq_ignore_ascii_case(word)).map(|named| named.0);
    let rights = items(text).into_iter().try_fold(Rights::NONE, |all, word| Some(all.with(right(word)?)));
    rights
        .filter(|rights| *rights != Rights::NONE)
        .ok_or_else(|| "expected read, write, read,write or admin".to_owned())
}

/// Parses a key prefix. A trailing `*`, as in Redis or shell patterns, is rejected because it would silently match almost no keys.
pub(crate) fn parse_prefix(typed: &str) -> Result<Vec<u8>, Report> {
    if let Some(meant) = typed.strip_suffix('*').filter(|_| !typed.starts_with("text:")) {
        let hint = format!("write '{meant}'; 'text:{typed}' matches keys with a literal `*`");
        return Err(Report::usage("a prefix is not a pattern and needs no `*`").with_hint(&hint));
    }
    text::parse_key(typed)
}
