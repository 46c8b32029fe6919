//! Turns a time into a revision, for every command that accepts either (C-153).

use client::{Client, Error, Index, RevisionAt, RevisionSummary, Span};
use notation::{Dated, Point, Undated};

use crate::args::Globals;
use crate::output;
use crate::report::Report;

/// The help of the option `--at`.
pub(crate) const AT: &str =
    "Read the past: a revision, or a time such as 14:05, '2027-01-31 14:05' or '10m ago' (needs `raftkv history on`)";

/// Returns the revision that a point stands for. For a time, a note says which one that is.
pub(crate) fn resolve(client: &mut Client, globals: &Globals, point: &Point) -> Result<Index, Report> {
    match point {
        Point::Revision(revision) => Ok(*revision),
        Point::Time { seconds, .. } => {
            let dated = look_up(client, *seconds)?;
            output::note(globals, &dated.to_string());
            Ok(dated.revision)
        }
    }
}

/// Like [`resolve`], for an option that may be absent.
pub(crate) fn resolve_some(
    client: &mut Client,
    globals: &Globals,
    at: Option<&Point>,
) -> Result<Option<Index>, Report> {
    at.map(|point| resolve(client, globals, point)).transpose()
}

/// Returns the revision that a conditional write expects. A time stands for the revision that the key had then.
pub(crate) fn expected(client: &mut Client, globals: &Globals, key: &[u8], point: &Point) -> Result<Index, Report> {
    let revision = resolve(client, globals, point)?;
    if matches!(point, Point::Revision(_)) || key.is_empty() {
        return Ok(revision);
    }
    let entry = client.get_at(key, revision).map_err(|error| Report::of(&error, "history"))?;
    Ok(entry.map_or(Index(0), |entry| entry.revision))
}

fn look_up(client: &mut Client, seconds: u64) -> Result<Dated, Report> {
    dated(seconds, revision_at(client, seconds).map_err(|error| Report::of(&error, "history"))?)
}

/// Looks up a time, for a note that also names the time of its revision.
pub(crate) fn revision_at(client: &mut Client, seconds: u64) -> Result<RevisionAt, Error> {
    let found = client.revision_at(seconds)?;
    with_own_time(found, |span| client.revisions(span).next().transpose())
}

/// Gives a revision the time that `history log` shows, if the user may see it there. A node answers with the time since
/// which the state has been current, and that is the time of a set-back of the clock if no write has followed it.
pub(crate) fn with_own_time(
    found: RevisionAt,
    summary: impl FnOnce(Span<'static>) -> Result<Option<RevisionSummary>, Error>,
) -> Result<RevisionAt, Error> {
    let RevisionAt::Found { revision, time } = found else { return Ok(found) };
    let own = summary(Span { after: revision.previous(), up_to: revision, ..Span::default() })?;
    Ok(RevisionAt::Found { revision, time: own.and_then(|own| own.stamp.time).unwrap_or(time) })
}

/// Interprets the result of looking up a time.
pub(crate) fn dated(seconds: u64, found: RevisionAt) -> Result<Dated, Report> {
    Dated::of(seconds, found).map_err(|Undated { name, exit, what, hint }| Report::new(name, exit, what, &hint))
}
