//! `raftkv history`: shows the versions of a key and the timeline, and turns history on, off or compacts it.

mod diff;
mod listing;
mod log;
pub(crate) mod point;
mod readable;
mod show;
pub(crate) mod source;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use client::{Client, Error, Index, Reason};
use notation::{Point, Secrets};
use protocol::history::{EVERYTHING, HistoryAction, HistoryStatus};
use protocol::timeline::RevisionAt;
use serde_json::{Value, json};

use crate::args::{Globals, examples};
use crate::backup::BackupArgs;
use crate::cluster::status;
use crate::history::source::Source;
use crate::output;
use crate::output::report::Report;
pub(crate) use log::counts;

const NO_TIMES: &str = "none yet; they need feature level 7";

#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct HistoryArgs {
    /// Short for `history show KEY`, unless the key is the name of a command
    #[arg(allow_negative_numbers = true)]
    key: Option<String>,
    /// With KEY: maximum number of versions
    #[arg(long, value_name = "N", requires = "key")]
    limit: Option<usize>,
    /// With KEY: show the data of a Kubernetes Secret, which `-o json` always has
    #[arg(long, requires = "key")]
    show_secrets: bool,
    #[command(flatten)]
    source: BackupArgs,
    #[command(subcommand)]
    verb: Option<HistoryVerb>,
}

#[derive(Subcommand, Clone, Debug, PartialEq, Eq)]
pub enum HistoryVerb {
    /// List a key's values and removals with their times and authors, newest first
    #[command(before_help = examples::HISTORY_SHOW)]
    Show {
        /// The key, in any notation that `raftkv get` accepts
        #[arg(allow_negative_numbers = true)]
        key: String,
        /// Maximum number of versions
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
        /// Show the data of a Kubernetes Secret, which `-o json` always has
        #[arg(long)]
        show_secrets: bool,
        #[command(flatten)]
        source: BackupArgs,
    },
    /// List the revisions with their times, authors and keys, newest first
    #[command(before_help = examples::HISTORY_LOG)]
    Log(log::LogArgs),
    /// Show how the keys of a prefix differ between two revisions or times
    #[command(before_help = examples::HISTORY_DIFF)]
    Diff(diff::DiffArgs),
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
        /// The oldest revision to keep, or its time, such as '1h ago'
        #[arg(required_unless_present = "all", value_parser = oldest)]
        revision: Option<Point>,
        /// Keep only the current state
        #[arg(long, conflicts_with = "revision")]
        all: bool,
    },
}

impl HistoryArgs {
    /// The options for a backup, which may also precede the command, and the point that the command begins with.
    pub(crate) fn backup(&self) -> (&BackupArgs, Option<&Point>) {
        let (own, point) = match &self.verb {
            Some(HistoryVerb::Show { source, .. }) => (source, None),
            Some(HistoryVerb::Log(arguments)) => (&arguments.source, arguments.since.as_ref()),
            Some(HistoryVerb::Diff(arguments)) => (&arguments.source, Some(&arguments.from)),
            _ => (&self.source, None),
        };
        (if *own == BackupArgs::default() { &self.source } else { own }, point)
    }
}

/// Runs a command of `history`. A backup has only those that read.
pub(crate) fn run(source: &mut Source<'_>, globals: &Globals, arguments: &HistoryArgs) -> Result<ExitCode, Report> {
    match (&arguments.key, &arguments.verb, source) {
        (Some(key), None, source) => show::run(source, globals, key, arguments.limit, secrets(arguments.show_secrets)),
        (None, Some(HistoryVerb::Show { key, limit, show_secrets, .. }), source) => {
            show::run(source, globals, key, *limit, secrets(*show_secrets))
        }
        (None, Some(HistoryVerb::Log(arguments)), source) => log::run(source, globals, arguments),
        (None, Some(HistoryVerb::Diff(arguments)), source) => diff::run(source, globals, arguments),
        (None, Some(verb), Source::Cluster(client)) => run_verb(client, globals, verb),
        (None, Some(_), Source::Backup(_)) => {
            Err(Report::usage("--backup is only for `history show`, `log` and `diff`"))
        }
        _ => Err(Report::usage("`history` takes either a key or a command")),
    }
}

fn run_verb(client: &mut Client, globals: &Globals, verb: &HistoryVerb) -> Result<ExitCode, Report> {
    let failed = |error: Error| Report::of(&error, "history");
    let action = match *verb {
        HistoryVerb::On | HistoryVerb::Off if client.history().map_err(failed)?.is_on == (*verb == HistoryVerb::On) => {
            // An entry would raise the feature level, even though it changed nothing.
            let text = if *verb == HistoryVerb::On { "history is already on" } else { "history is already off" };
            return output::done(globals, text, &json!({ "ok": true, "did": "nothing" }));
        }
        HistoryVerb::Show { .. } | HistoryVerb::Log(_) | HistoryVerb::Diff(_) => unreachable!("`run` has these"),
        HistoryVerb::Status => {
            let status = client.history().map_err(failed)?;
            // The history may have no times, and the status is shown without them.
            let dated_from = match status.is_on.then(|| client.revision_at(0)) {
                Some(Ok(RevisionAt::TooEarly { time, .. })) => Some(time),
                _ => None,
            };
            return output::show(globals, &describe(&status, dated_from), &object(&status, dated_from));
        }
        HistoryVerb::On => HistoryAction::On,
        HistoryVerb::Off => HistoryAction::Off,
        HistoryVerb::Compact { revision: None, .. } => HistoryAction::Compact(EVERYTHING),
        HistoryVerb::Compact { revision: Some(ref oldest), .. } => {
            HistoryAction::Compact(point::resolve_for_change(client, globals, oldest)?)
        }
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

fn secrets(are_shown: bool) -> Secrets {
    if are_shown { Secrets::Shown } else { Secrets::Hidden }
}

fn oldest(text: &str) -> Result<Point, String> {
    match text.parse()? {
        Point::Revision(Index(u64::MAX)) => {
            Err("no revision is that high; --all keeps only the current state".to_owned())
        }
        point => Ok(point),
    }
}

fn describe(status: &HistoryStatus, dated_from: Option<u64>) -> String {
    if !status.is_on {
        return "history is off; `raftkv history on` turns it on".to_owned();
    }
    [
        "history is on".to_owned(),
        format!("oldest revision  {}", status.compacted),
        format!("last change      {}", status.revision),
        format!("reaches back     {}", status::span(status.seconds * 1_000)),
        format!("times from       {}", dated_from.map_or(NO_TIMES.to_owned(), notation::full_time)),
        format!("changes          {}", status.changes),
        format!("size             {} of {}", terminal::size(status.bytes), terminal::size(status.bytes_max)),
    ]
    .join("\n")
}

fn object(status: &HistoryStatus, dated_from: Option<u64>) -> Value {
    json!({
        "ok": true, "on": status.is_on, "compaction_revision": status.compacted.0, "store_revision": status.revision.0,
        "seconds": status.seconds, "changes": status.changes, "bytes": status.bytes, "bytes_max": status.bytes_max,
        "times_from": dated_from.map(notation::rfc_3339),
    })
}
