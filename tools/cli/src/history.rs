//! `raftkv history`: shows the versions of a key, and turns history on, off or compacts it.

use std::io::{BufWriter, Write};
use std::process::ExitCode;

use clap::Subcommand;
use client::{Client, Error, HistoryAction, HistoryStatus, Index, Reason, Version};
use protocol::history::EVERYTHING;
use serde_json::{json, Value};

use crate::args::{Globals, Output};
use crate::report::Report;
use crate::{examples, exit, json, output, status, text, watch};

#[derive(Subcommand, Clone, Debug, PartialEq, Eq)]
pub enum HistoryVerb {
    /// List a key's values and removals with their revisions, newest first
    #[command(before_help = examples::HISTORY_SHOW)]
    Show {
        /// The key, in any notation that `raftkv get` accepts
        #[arg(allow_negative_numbers = true)]
        key: String,
        /// Maximum number of versions
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
    },
    /// Show whether history is on, and how far back it reaches
    #[command(before_help = examples::HISTORY_STATUS)]
    Status,
    /// Keep the changes from now on, up to the setting history-bytes-max
    #[command(before_help = examples::HISTORY_ON)]
    On,
    /// Discard the history, and stop keeping it
    #[command(before_help = examples::HISTORY_OFF)]
    Off,
    /// Discard the history before a revision
    #[command(before_help = examples::HISTORY_COMPACT)]
    Compact {
        /// The oldest revision to keep
        #[arg(required_unless_present = "all", value_parser = clap::value_parser!(u64).range(..u64::MAX))]
        revision: Option<u64>,
        /// Keep only the current state
        #[arg(long, conflicts_with = "revision")]
        all: bool,
    },
}

pub(crate) fn run(client: &mut Client, globals: &Globals, verb: &HistoryVerb) -> Result<ExitCode, Report> {
    let failed = |error: Error| Report::of(&error, "history");
    let action = match *verb {
        HistoryVerb::On | HistoryVerb::Off if client.history().map_err(failed)?.is_on == (*verb == HistoryVerb::On) => {
            // An entry would raise the feature level, even though it changed nothing.
            let text = if *verb == HistoryVerb::On { "history is already on" } else { "history is already off" };
            return output::done(globals, text, &json!({ "ok": true, "did": "nothing" }));
        }
        HistoryVerb::Show { ref key, limit } => return show(client, globals, key, limit.unwrap_or(usize::MAX)),
        HistoryVerb::Status => {
            let status = client.history().map_err(failed)?;
            return output::show(globals, &describe(&status), &object(&status));
        }
        HistoryVerb::On => HistoryAction::On,
        HistoryVerb::Off => HistoryAction::Off,
        HistoryVerb::Compact { revision, .. } => HistoryAction::Compact(revision.map_or(EVERYTHING, Index)),
    };
    let revision = client.change_history(action).map_err(|error| match error.reason {
        Reason::Compacted => Report { what: "the history is already compacted that far".to_owned(), ..failed(error) },
        _ => failed(error),
    })?;
    let (did, text) = match action {
        HistoryAction::On => ("turned_on", format!("history is on (revision {revision})")),
        HistoryAction::Compact(oldest) => {
            ("compacted", format!("compacted the history before revision {}", oldest.min(revision)))
        }
        _ => {
            ("turned_off", format!("history is off (revision {revision}); a node with the etcd port turns it on again"))
        }
    };
    output::done(globals, &text, &json!({ "ok": true, "did": did, "revision": revision.0 }))
}

fn show(client: &mut Client, globals: &Globals, key: &str, limit: usize) -> Result<ExitCode, Report> {
    let key = text::parse_key(key)?.bytes;
    let (mut versions, mut out) = (client.versions(&key), BufWriter::new(std::io::stdout().lock()));
    // The first revision is the highest, so it decides the width of the column.
    let (mut width, mut oldest) = (None, None);
    for version in versions.by_ref().take(limit) {
        let version = match version {
            Ok(version) => version,
            Err(error) => return output::check(out.flush()).and(Err(Report::of(&error, &text::name(&key)))),
        };
        let revision = version.revision();
        let line = match (globals.output, &version) {
            (Output::Json, Version::Written(entry)) => json::with_entry(json!({ "event": "written", "key": json::from_bytes(&key) }), entry).to_string(),
            (Output::Json, Version::Removed { why, .. }) => {
                json!({ "event": "removed", "key": json::from_bytes(&key), "revision": revision.0, "why": watch::cause(*why) }).to_string()
            }
            (_, version) => {
                let heading = if width.is_none() { "revision" } else { "" };
                let width = *width.get_or_insert(revision.to_string().len().max(heading.len()));
                let heading = if heading.is_empty() { String::new() } else { format!("{heading:>width$}  change\n") };
                format!("{heading}{:>width$}  {}", revision.0, change(version))
            }
        };
        output::check(output::write_line(&mut out, &line))?;
        oldest = Some(version);
    }
    output::check(out.flush())?;
    if oldest.is_none() && limit > 0 {
        let what = format!("there has been no key `{}` since revision {}", text::name(&key), versions.compacted());
        return Err(Report::new("NOT_FOUND", exit::NOT_FOUND, what, "`raftkv scan` lists keys"));
    }
    let is_creation = matches!(&oldest, Some(Version::Written(entry)) if entry.version == 1);
    if !is_creation && limit > 0 && versions.next().is_none() {
        output::note(globals, &format!("the history begins at revision {}", versions.compacted()));
    }
    Ok(ExitCode::from(exit::DONE))
}

fn change(version: &Version) -> String {
    match version {
        Version::Written(entry) => {
            format!("{}  {}", if entry.version == 1 { "created" } else { "updated" }, text::show(&entry.value))
        }
        Version::Removed { why, .. } => format!("removed{}", watch::reason(*why)),
        _ => String::new(),
    }
}

fn describe(status: &HistoryStatus) -> String {
    if !status.is_on {
        return "history is off; `raftkv history on` turns it on".to_owned();
    }
    [
        "history is on".to_owned(),
        format!("oldest revision  {}", status.compacted),
        format!("last change      {}", status.revision),
        format!("reaches back     {}", status::span(status.seconds * 1_000)),
        format!("changes          {}", status.changes),
        format!(
            "size             {} of {}",
            crate::reports::bytes(status.bytes),
            crate::reports::bytes(status.bytes_max)
        ),
    ]
    .join("\n")
}

fn object(status: &HistoryStatus) -> Value {
    json!({
        "ok": true, "on": status.is_on, "compaction_revision": status.compacted.0, "store_revision": status.revision.0,
        "seconds": status.seconds, "changes": status.changes, "bytes": status.bytes, "bytes_max": status.bytes_max,
    })
}
