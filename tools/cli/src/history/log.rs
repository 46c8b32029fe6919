//! `raftkv history log`: lists revisions, newest first, with what each did.

use std::process::ExitCode;

use base::exit_code;
use clap::Args;
use client::Index;
use notation::Point;
use protocol::timeline::{RevisionAt, RevisionSummary, Span};
use serde_json::{Value, json};
use terminal::ProgressLine;
use terminal::table;

use super::listing::Listing;
use crate::args::{Globals, Output};
use crate::backup::BackupArgs;
use crate::history::point;
use crate::history::source::Source;
use crate::keys::scan;
use crate::output;
use crate::output::report::Report;
use crate::text::{self, json};

/// The number of revisions on a terminal, unless the user says how far back to go.
const SCREEN_ROWS: usize = 40;

#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct LogArgs {
    /// Only changes to keys with this prefix [default: all keys that you may read]
    #[arg(allow_negative_numbers = true)]
    prefix: Option<String>,
    /// Go back to this revision or time, such as 14:05 or '10m ago'
    #[arg(long, value_name = "WHEN")]
    pub(super) since: Option<Point>,
    /// Only revisions that have removed keys
    #[arg(long)]
    removals: bool,
    /// Maximum number of revisions [default: 40 on a terminal without --since, otherwise all]
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    #[command(flatten)]
    pub(super) source: BackupArgs,
}

pub(super) fn run(source: &mut Source<'_>, globals: &Globals, arguments: &LogArgs) -> Result<ExitCode, Report> {
    let prefix = arguments.prefix.as_deref().map(text::parse_key).transpose()?;
    let (from, to) = scan::range(&prefix.unwrap_or_default(), None, None);
    let after = arguments.since.as_ref().map_or(Ok(Index(0)), |since| before(source, globals, since))?;
    if let (Some(since), Source::Cluster(client)) = (&arguments.since, &mut *source) {
        point::note_skew(client, globals, since);
    }
    let fits_screen = arguments.limit.is_none() && arguments.since.is_none() && table::is_shortened();
    let limit = arguments.limit.unwrap_or(if fits_screen { SCREEN_ROWS } else { usize::MAX });
    let span = Span { from: &from, to: &to, after, up_to: Index(u64::MAX), skip: 0 };
    let mut progress = ProgressLine::default();
    let mut listing = Listing::new(["keys", "prefix"]);
    let mut count = 0;
    let mut has_more = false;
    for summary in source.revisions(span) {
        let summary = match summary {
            Ok(summary) => summary,
            Err(report) => return listing.finish().and(Err(report)),
        };
        if arguments.removals && summary.removed == 0 {
            progress.update(|_| format!("looking at revision {}", summary.revision));
            continue;
        }
        has_more = count == limit;
        if has_more {
            break;
        }
        progress.clear();
        match globals.output {
            Output::Json => listing.line(&object(&summary).to_string())?,
            Output::Text => listing.row(summary.revision, &summary.stamp, keys(&summary))?,
        }
        count += 1;
    }
    progress.clear();
    listing.finish()?;
    if has_more && fits_screen {
        output::note(globals, "there are earlier revisions; --since or --limit shows them");
    } else if count == 0 && !has_more {
        output::note(globals, "no change in the history matches; `raftkv history status` shows how far it reaches");
    }
    Ok(ExitCode::from(exit_code::DONE))
}

/// Returns the revision before `since`. If the history begins later, all of it is listed after a note.
fn before(source: &mut Source<'_>, globals: &Globals, since: &Point) -> Result<Index, Report> {
    let (seconds, has_fraction) = match *since {
        Point::Revision(revision) => {
            let (oldest, _) = source.extent()?;
            if revision < oldest {
                output::note(globals, &format!("the history reaches back only to revision {oldest}"));
            }
            return Ok(revision.previous());
        }
        Point::Time { seconds, has_fraction, .. } => (seconds, has_fraction),
    };
    let mut look_up = |seconds| match source {
        Source::Cluster(client) => point::revision_at(client, seconds).map_err(|error| Report::of(&error, "history")),
        Source::Backup(reader) => match reader.first_time().filter(|first| seconds < *first) {
            Some(time) => Ok(RevisionAt::TooEarly { revision: reader.extent().0, time }),
            None => Ok(reader
                .date(seconds)
                .map(|dated| RevisionAt::Found { revision: dated.revision, time: dated.time })?),
        },
    };
    // A time with a fraction already stands for the second before its own.
    let start = seconds + u64::from(has_fraction);
    let previous = start.saturating_sub(1);
    let found = look_up(previous)?;
    if let RevisionAt::TooEarly { revision, time } = found {
        output::note(globals, &format!("the history reaches back only to {}", notation::full_time(time)));
        return Ok(revision.previous());
    }
    // An error should name the time that was typed, if that one has an error too.
    point::dated(start, look_up(start)?)?;
    let revision = point::dated(previous, found)?.revision;
    output::note(globals, &format!("{} follows revision {revision}", notation::full_time(start)));
    Ok(revision)
}

/// Says how many keys a revision has created, changed and removed.
pub(crate) fn counts(summary: &RevisionSummary) -> String {
    let counts = [(summary.created, "created"), (summary.changed, "changed"), (summary.removed, "removed")];
    let parts = counts.iter().filter(|(count, _)| *count > 0).map(|(count, did)| format!("{count} {did}"));
    parts.collect::<Vec<_>>().join(", ")
}

fn keys(summary: &RevisionSummary) -> [String; 2] {
    let prefix = if summary.prefix.is_empty() { "(various)".to_owned() } else { text::show(&summary.prefix) };
    [counts(summary), prefix]
}

fn object(summary: &RevisionSummary) -> Value {
    let object = json!({
        "revision": summary.revision.0, "created": summary.created, "changed": summary.changed,
        "removed": summary.removed, "prefix": json::from_bytes(&summary.prefix),
    });
    json::with_stamp(object, &summary.stamp)
}
