//! The single-key commands: `put`, `update`, `get`, `remove`, `cas` and `increment`. `remove` can also take a prefix.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;

use base::exit_code;
use client::internal::ScanOptions;
use client::{Client, Error, Written};
use notation::Point;
use protocol::command::{Command, Operation};
use protocol::reply::Status;
use protocol::roles::KeyRange;
use protocol::transaction::Ttl;
use protocol::users::Rights;
use serde_json::json;

use crate::args::{Globals, Output};
use crate::history::point;
use crate::history::source::Source;
use crate::keys::{scan, ttl};
use crate::output;
use crate::output::report::Report;
use crate::security::denied;
use crate::text::{self, json};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Verb {
    Put,
    Update,
    Remove,
}

pub(crate) fn write(
    client: &mut Client,
    globals: &Globals,
    verb: Verb,
    key: &str,
    value: Option<&str>,
    lasts: Ttl,
) -> Result<ExitCode, Report> {
    let (key, value) = text::parse_both(key, value.unwrap_or_default())?;
    let written = match verb {
        Verb::Put if lasts != Ttl::AsBefore => ttl::change(client, Operation::Put { key: &key, value: &value }, lasts),
        Verb::Update if lasts != Ttl::AsBefore => {
            ttl::change(client, Operation::Update { key: &key, value: &value }, lasts)
        }
        Verb::Put => client.put(&key, &value),
        Verb::Update => client.update(&key, &value),
        Verb::Remove => client.remove(&key),
    };
    let written = written.map_err(|error| denied::explain_write(client, error, &key));
    let written: Written = written.map_err(|error: Error| match Report::of(&error, &text::name(&key)) {
        report if error.status == Status::NotFound && key.ends_with(b"/") => {
            report.with_hint("to remove all keys that begin with it, add --prefix")
        }
        report => report,
    })?;
    let did = match (verb, written.created) {
        (Verb::Put, _) | (Verb::Update, true) => "created",
        (Verb::Update, false) => "updated",
        (Verb::Remove, _) => "removed",
    };
    show_written(globals, did, &key, written)
}

/// Removes a key if it is still at `revision`.
pub(crate) fn remove_unchanged(
    client: &mut Client,
    globals: &Globals,
    key: &str,
    revision: &Point,
) -> Result<ExitCode, Report> {
    let key = text::parse_key(key)?;
    let expected = point::expected(client, globals, &key, revision)?;
    let removed = ttl::remove_unchanged(client, &key, expected);
    let needs = [Rights::WRITE, Rights::READ].map(|right| (right, KeyRange::one(&key)));
    let removed = removed.map_err(|error| denied::explain_needs(client, error, &needs));
    let revision = removed.map_err(|error| Report::of(&error, &text::name(&key)))?;
    show_written(globals, "removed", &key, client::internal::written(false, revision))
}

/// Removes all keys with a prefix at one revision, or only counts them.
pub(crate) fn remove_prefix(
    client: &mut Client,
    globals: &Globals,
    typed: &str,
    dry_run: bool,
) -> Result<ExitCode, Report> {
    let prefix = text::parse_key(typed)?;
    if prefix.is_empty() {
        let hint = "to remove all keys on purpose, use a \"remove_range\" step in `raftkv transaction`";
        return Err(Report::usage("the prefix is empty, which would remove all keys").with_hint(hint));
    }
    let ((from, to), shown) = (scan::range(&prefix, None, None), text::show(&prefix));
    let done = match dry_run {
        true => client
            .count(&ScanOptions { from, to, ..ScanOptions::default() })
            .map(|(count, revision)| (Some(count), revision)),
        false => client
            .remove_range(&from, &to)
            .map_err(|error| denied::explain_needs(client, error, &[(Rights::WRITE, KeyRange::prefix(&prefix))])),
    };
    let (count, revision) = done.map_err(|error| Report::of(&error, &text::name(&prefix)))?;
    if count == Some(0) {
        scan::note_pattern(globals, Some(typed));
    }
    let keys = count.map_or("all keys".to_owned(), |count| text::counted(count, "key"));
    let (did, text) = match dry_run {
        true => ("counted", format!("would remove {keys} with the prefix {shown}")),
        false => ("removed", format!("removed {keys} with the prefix {shown} (revision {revision})")),
    };
    let object =
        json!({ "ok": true, "did": did, "prefix": json::from_bytes(&prefix), "count": count, "revision": revision.0 });
    if dry_run {
        return output::show(globals, &text, &object);
    }
    output::done(globals, &text, &object)
}

pub(crate) fn cas(
    client: &mut Client,
    globals: &Globals,
    key: &str,
    revision: &Point,
    value: &str,
) -> Result<ExitCode, Report> {
    let (key, value) = text::parse_both(key, value)?;
    let expected = point::expected(client, globals, &key, revision)?;
    let command = Command::CompareAndSet { key: &key, expected, value: &value };
    let written =
        client.compare_and_set(&key, expected, &value).map_err(|error| denied::explain(client, error, &command));
    let written = written.map_err(|error| Report::of(&error, &text::name(&key)))?;
    show_written(globals, if written.created { "created" } else { "updated" }, &key, written)
}

pub(crate) fn increment(client: &mut Client, globals: &Globals, key: &str, by: i64) -> Result<ExitCode, Report> {
    let key = text::parse_key(key)?;
    let command = Command::Increment { key: &key, by };
    let added = client.increment(&key, by).map_err(|error| denied::explain(client, error, &command));
    let (sum, written) = added.map_err(|error| Report::of(&error, &text::name(&key)))?;
    let revision = written.revision.0;
    // `sum_text` is for JSON readers, such as jq, that lose precision above 2^53.
    let object = json!({
        "ok": true, "did": "incremented", "key": json::from_bytes(&key), "sum": sum, "sum_text": sum.to_string(),
        "revision": revision,
    });
    output::done(globals, &sum.to_string(), &object)
}

pub(super) fn show_written(globals: &Globals, did: &str, key: &[u8], written: Written) -> Result<ExitCode, Report> {
    let object = json!({ "ok": true, "did": did, "key": json::from_bytes(key), "revision": written.revision.0 });
    output::done(globals, &format!("{did} {} (revision {})", text::show(key), written.revision), &object)
}

pub(crate) fn get(
    source: &mut Source<'_>,
    globals: &Globals,
    key: &str,
    at: Option<&Point>,
) -> Result<ExitCode, Report> {
    let key = text::parse_key(key)?;
    let at = at.map(|point| source.resolve(globals, point)).transpose()?;
    let entry = match globals.output {
        Output::Json if !key.is_empty() => source.get_with_expiry(&key, at)?,
        _ => source.get(&key, at)?.map(|entry| (entry, None)),
    };
    let Some((entry, expiry)) = entry else {
        let (what, hint) = match at {
            None => (format!("there is no key `{}`", text::name(&key)), "`raftkv scan` lists keys"),
            Some(revision) => (
                format!("there was no key `{}` at revision {revision}", text::name(&key)),
                "`raftkv history show KEY` lists a key's versions",
            ),
        };
        return Err(Report::new("NOT_FOUND", exit_code::NOT_FOUND, what, hint));
    };
    match globals.output {
        Output::Text if std::io::stdout().is_terminal() => output::line(&text::on_terminal(&entry.value))?,
        // A pipe gets the exact bytes, without a newline.
        Output::Text => {
            let mut out = std::io::stdout().lock();
            output::check(out.write_all(&entry.value).and_then(|()| out.flush()))?;
        }
        Output::Json => {
            let object = json::with_entry(json!({ "ok": true, "key": json::from_bytes(&key) }), &entry);
            output::line(&ttl::with_expiry_fields(object, expiry).to_string())?;
        }
    }
    Ok(ExitCode::from(exit_code::DONE))
}
