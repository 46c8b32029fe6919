//! `raftkv export`: writes one JSON object per key, sorted by key, as of a single revision.

use std::io::{self, BufWriter, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use base::exit_code;
use client::internal::ScanOptions;
use client::{Client, Error, Index};
use protocol::reply::NodeStatus;
use protocol::request::ReadMode;
use serde_json::json;
use terminal::ProgressLine;

use crate::args::{ExportArgs, Globals, Output};
use crate::history::point;
use crate::keys::scan::{note_pattern, range};
use crate::keys::ttl;
use crate::output;
use crate::output::progress::bar;
use crate::output::report::Report;
use crate::text::{self, json};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) fn run(client: &mut Client, globals: &Globals, arguments: &ExportArgs) -> Result<ExitCode, Report> {
    let prefix = arguments.prefix.as_deref().map(text::parse_key).transpose()?;
    let (from, to) = range(&prefix.unwrap_or_default(), None, None);
    let mut options = ScanOptions { from, to, ..ScanOptions::default() };
    let mut before = None;
    if arguments.local {
        let address = client.pipeline().settings().endpoints.first().cloned().expect("a client has an endpoint");
        // Fetch the status first: the export should contain everything that the node knows to be committed at this point.
        before = Some(caught_up(client, &address, globals.timeout()).map_err(|error| Report::of(&error, "export"))?);
        options.read_mode = ReadMode::Local;
        options.only = Some(address);
    }
    let at = point::resolve_some(client, globals, arguments.at.as_ref())?;
    let (count, revision) = write_all(client, options, at)?;
    if count == 0 {
        note_pattern(globals, arguments.prefix.as_deref());
    }
    let Some(status) = before else { return Ok(ExitCode::from(exit_code::DONE)) };
    if let Some(why) = why_incomplete(&status, revision) {
        let keys = text::counted(count, "key");
        let what = format!("exported {keys} as of revision {revision}, but writes may be missing: {why}");
        let hint = "for a complete export, run `raftkv export` without --local, which needs a majority; `raftkv status` shows which nodes are up";
        return Err(Report::new("UNCERTAIN", exit_code::PROBLEMS, what, hint));
    }
    match globals.output {
        Output::Text => eprintln!("keys in this node's local state: {count}; applied index {revision}"),
        Output::Json => eprintln!("{}", json!({ "ok": true, "keys": count, "applied_index": revision })),
    }
    Ok(ExitCode::from(exit_code::DONE))
}

/// The highest index that a node knows to be committed, even if its log does not reach it.
fn known_commit(status: &NodeStatus) -> Index {
    let of_leader = status.counters.iter().find(|(name, _)| name == health::LEADER_COMMIT_COUNTER);
    of_leader.map_or(status.commit_index, |(_, index)| Index(*index))
}

/// Reads the node's commit index, and waits at most `timeout` until the node has applied that index. Returns the node's status.
pub(crate) fn caught_up(client: &mut Client, address: &str, timeout: Duration) -> Result<NodeStatus, Error> {
    let begun = Instant::now();
    let mut status = client.status_of(address)?;
    let commit_index = known_commit(&status);
    // Without a leader, no further entry arrives.
    let awaited = if status.leader.is_some() { commit_index } else { status.commit_index };
    while status.applied_index < awaited && begun.elapsed() < timeout {
        std::thread::sleep(POLL_INTERVAL);
        status = client.status_of(address)?;
    }
    Ok(NodeStatus { commit_index, ..status })
}

/// Writes all keys to standard output. Returns the number of keys and the revision of the scan.
fn write_all(client: &mut Client, options: ScanOptions, at: Option<Index>) -> Result<(u64, u64), Report> {
    let mut progress = ProgressLine::default();
    let mut out = BufWriter::with_capacity(1 << 20, whole(output::data::open())?);
    let (mut count, mut bytes) = (0, 0);
    let mut scan = client.scan(options).map_err(|error| Report::of(&error, "export"))?.with_expiry();
    if let Some(revision) = at {
        scan = scan.at(revision);
    }
    while let Some(item) = scan.next() {
        let item = match item {
            Ok(item) => item,
            Err(error) => {
                whole(out.flush())?;
                let mut report = Report::of(&error, "export");
                let keys = text::counted(count, "key");
                report.what = format!("the export is not complete, it stopped after {keys}: {}", report.what);
                return Err(report);
            }
        };
        let record = json::record(&item.key, &item.entry.value, ttl::ttl_and_owner(scan.last_expiry()));
        whole(output::write_line(&mut out, &record))?;
        count += 1;
        bytes += item.entry.value.len() as u64;
        progress.update(|took| bar(count, bytes, None, took));
    }
    whole(out.flush().and_then(|()| output::data::settle(out.get_ref())))?;
    progress.clear();
    Ok((count, scan.revision().map_or(0, |revision| revision.0)))
}

/// Reports a write error as an incomplete export. A closed pipe is not an error.
pub(crate) fn whole<T>(written: io::Result<T>) -> Result<T, Report> {
    output::check(written)
        .map_err(|report| Report { what: format!("the export is not complete: {}", report.what), ..report })
}

/// Explains why a node's local state may lack acknowledged writes. Returns `None` if the node has a leader and has caught up.
pub(crate) fn why_incomplete(status: &NodeStatus, revision: u64) -> Option<String> {
    let committed = status.commit_index.0;
    if committed > revision {
        return Some(format!(
            "the node knows of committed writes up to revision {committed}, but has not applied them yet"
        ));
    }
    if status.leader.is_some() {
        return None;
    }
    let open = status.durable_index.0.saturating_sub(revision);
    let log = match open {
        0 => String::new(),
        1 => ", nor whether the last entry of its own log took effect".to_owned(),
        _ => format!(", nor whether the last {open} entries of its own log took effect"),
    };
    Some(format!("the node has no leader, so it cannot know what the others have committed{log}"))
}

#[cfg(test)]
mod tests {
    use protocol::{Index, NodeId};

    use super::*;

    /// Counterexample: a follower gets no entries for lack of space. It has applied its whole log, and has a leader.
    #[test]
    fn the_leaders_commit_index_counts_beyond_the_end_of_the_log() {
        let mut status = NodeStatus { commit_index: Index(7), ..NodeStatus::default() };
        assert_eq!(known_commit(&status), Index(7));
        status.counters.push((health::LEADER_COMMIT_COUNTER.to_owned(), 9));
        assert_eq!(known_commit(&status), Index(9));
    }

    #[test]
    fn only_a_node_that_follows_and_has_caught_up_is_certain() {
        let status = |leader, commit, durable| NodeStatus {
            leader,
            commit_index: Index(commit),
            durable_index: Index(durable),
            ..NodeStatus::default()
        };
        assert_eq!(why_incomplete(&status(Some(NodeId(1)), 7, 9), 7), None);
        for (status, word) in [
            (status(Some(NodeId(1)), 9, 9), "up to revision 9"),
            (status(None, 7, 7), "what the others have committed"),
            (status(None, 0, 12), "the last 5 entries"),
        ] {
            let why = why_incomplete(&status, 7).expect("doubtful");
            assert!(why.contains(word), "{why}");
        }
    }
}
