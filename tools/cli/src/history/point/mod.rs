//! Turns a time into a revision, for every command that accepts either (C-153).

mod skew;
#[cfg(test)]
mod tests;

use std::time::{SystemTime, UNIX_EPOCH};

use client::{Client, Error, Index};
use notation::{Dated, Point};
use protocol::timeline::RevisionAt;

use crate::args::Globals;
use crate::output;
use crate::output::report::Report;
pub(crate) use skew::Skew;

/// The help of the option `--at`.
pub(crate) const AT: &str =
    "Read the past: a revision, or a time such as 14:05, '2027-01-31 14:05' or '10m ago' (needs `raftkv history on`)";

/// Returns the revision that a point stands for. For a time, a note says which one that is.
pub(crate) fn resolve(client: &mut Client, globals: &Globals, point: &Point) -> Result<Index, Report> {
    let revision = resolve_unless(client, globals, point, None)?;
    note_skew(client, globals, point);
    Ok(revision)
}

/// Like [`resolve`], for a command that changes something. A warning would come too late for that.
pub(crate) fn resolve_for_change(client: &mut Client, globals: &Globals, point: &Point) -> Result<Index, Report> {
    // The clocks are compared through the node that has answered last. Before any answer, that is the first endpoint,
    // which may be down.
    if let Point::Time { seconds, .. } = point {
        client.revision_at(*seconds).map_err(|error| Report::of(&error, "history"))?;
    }
    let skew = skew_for(client, point);
    resolve_unless(client, globals, point, skew)
}

/// Warns if a point is a time and the clocks disagree.
pub(crate) fn note_skew(client: &mut Client, globals: &Globals, point: &Point) {
    if let Some(skew) = skew_for(client, point) {
        output::note(globals, &skew.to_string());
    }
}

fn skew_for(client: &mut Client, point: &Point) -> Option<Skew> {
    matches!(point, Point::Time { .. }).then(|| Skew::measure(client)).flatten()
}

/// Resolves a point, unless it is a time whose revision depends on `skew`.
fn resolve_unless(client: &mut Client, globals: &Globals, point: &Point, skew: Option<Skew>) -> Result<Index, Report> {
    match point {
        Point::Revision(revision) => Ok(*revision),
        Point::Time { seconds, .. } => {
            let look_up = |seconds| revision_at(client, seconds).map_err(|error| Report::of(&error, "history"));
            let dated = dated_by_both_clocks(*seconds, skew, look_up)?;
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
    let revision = resolve_for_change(client, globals, point)?;
    if matches!(point, Point::Revision(_)) || key.is_empty() {
        return Ok(revision);
    }
    let entry = client.get_at(key, revision).map_err(|error| Report::of(&error, "history"))?;
    Ok(entry.map_or(Index(0), |entry| entry.revision))
}

/// Looks up a time, which may be from the leader's clock or from this machine's. It is refused if that matters.
pub(crate) fn dated_by_both_clocks(
    seconds: u64,
    skew: Option<Skew>,
    mut look_up: impl FnMut(u64) -> Result<RevisionAt, Report>,
) -> Result<Dated, Report> {
    let found = look_up(seconds)?;
    match skew {
        Some(skew) if look_up(skew.leader_time(seconds))? != found => Err(skew.refusal()),
        _ => dated(seconds, found),
    }
}

/// Looks up a time. A leader's clock that was set back by mistake gives later writes earlier times, and the cluster
/// learns of that only from a clock that is right. So a time after the set-back is refused if this machine's time is.
pub(crate) fn revision_at(client: &mut Client, seconds: u64) -> Result<RevisionAt, Error> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    match client.revision_at(now)? {
        doubt @ RevisionAt::Ambiguous { time, set_back_to, .. } if time < now && set_back_to <= seconds => Ok(doubt),
        _ => client.revision_at(seconds),
    }
}

/// Interprets the result of looking up a time.
pub(crate) fn dated(seconds: u64, found: RevisionAt) -> Result<Dated, Report> {
    Dated::of(seconds, found).map_err(Report::from)
}
