//! export: one JSON object per line, sorted by key, as of one moment.

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::fd::AsFd as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use client::{Client, Error, ScanOptions};
use protocol::reply::{Effect, NodeStatus};
use protocol::request::ReadMode;
use serde_json::json;

use crate::args::{ExportArgs, Globals, Output};
use crate::progress::Progress;
use crate::report::Report;
use crate::scan::{note_pattern, range};
use crate::{exit, json, lasting, output, text};

const BETWEEN_LOOKS: Duration = Duration::from_millis(20);

pub(crate) fn run(client: &mut Client, globals: &Globals, arguments: &ExportArgs) -> Result<ExitCode, Report> {
    let prefix = arguments.prefix.as_deref().map(text::parse_key).transpose().map_err(Report::usage)?;
    let (from, to) = range(&prefix.unwrap_or_default().bytes, None, None);
    let mut options = ScanOptions { from, to, ..ScanOptions::default() };
    let mut before = None;
    if arguments.local {
        let address = client.pipeline().settings().endpoints.first().cloned().expect("a client has an endpoint");
        // Asked first: what the node knows to be committed by now has to be in what it shows.
        before = Some(caught_up(client, &address, globals.timeout()).map_err(|error| Report::of(&error, "export"))?);
        options.read_mode = ReadMode::Local;
        options.only = Some(address);
    }
    let (count, revision) = write_all(client, options, globals)?;
    if count == 0 {
        note_pattern(globals, arguments.prefix.as_deref());
    }
    let Some(status) = before else { return Ok(ExitCode::from(exit::DONE)) };
    if let Some(why) = doubt(&status, revision) {
        return Err(Report {
            name: "UNCERTAIN".to_owned(),
            exit: exit::PROBLEMS,
            effect: Effect::None,
            what: format!("{count} keys were exported as of revision {revision}, and writes may be missing: {why}"),
            hint: "once a majority of the nodes runs again, `raftkv export` shows everything; `raftkv status` shows which are there"
                .to_owned(),
            leader: None,
        });
    }
    match globals.output {
        Output::Text => eprintln!("keys of this node's own state: {count}; applied index {revision}"),
        Output::Json => eprintln!("{}", json!({ "ok": true, "keys": count, "applied_index": revision })),
    }
    Ok(ExitCode::from(exit::DONE))
}

/// The node's status once it has applied what it knew to be committed, or when `patience` ends.
pub(crate) fn caught_up(client: &mut Client, address: &str, patience: Duration) -> Result<NodeStatus, Error> {
    let begun = Instant::now();
    let mut status = client.status_of(address)?;
    let commit_index = status.commit_index;
    while status.applied_index < commit_index && begun.elapsed() < patience {
        std::thread::sleep(BETWEEN_LOOKS);
        status = client.status_of(address)?;
    }
    Ok(NodeStatus { commit_index, ..status })
}

/// Writes all keys to standard output; gives their number and the revision that they show.
fn write_all(client: &mut Client, options: ScanOptions, globals: &Globals) -> Result<(u64, u64), Report> {
    let mut progress = Progress::new(None);
    let mut out = BufWriter::with_capacity(1 << 20, io::stdout().lock());
    let (mut count, mut bytes) = (0, 0);
    let mut scan = client.scan(options).map_err(|error| Report::of(&error, "export"))?.with_expiry();
    while let Some(item) = scan.next() {
        let item = match item {
            Ok(item) => item,
            Err(error) => {
                whole(out.flush())?;
                let mut report = Report::of(&error, "export");
                report.what = format!("the export is not complete, it ends after {count} keys: {}", report.what);
                return Err(report);
            }
        };
        whole(writeln!(
            out,
            "{}",
            json::record(&item.key, &item.entry.value, lasting::ttl_and_owner(scan.last_expiry()))
        ))?;
        count += 1;
        bytes += item.entry.value.len() as u64;
        progress.show(count, || bytes);
    }
    whole(out.flush().and_then(|()| settle()))?;
    progress.clear();
    if count > 0 && scan.last_expiry().is_none() {
        output::note(
            globals,
            "this node's version does not tell which keys expire, so the export has no times to live",
        );
    }
    Ok((count, scan.revision().map_or(0, |revision| revision.0)))
}

/// Some file systems only tell at the end that what was written did not arrive.
fn settle() -> io::Result<()> {
    let out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    if !out.metadata()?.is_file() {
        return Ok(());
    }
    match out.sync_all() {
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

/// Half an export is no success, unless its reader went away, who wants no more of it.
fn whole<T>(written: io::Result<T>) -> Result<T, Report> {
    output::check(written)
        .map_err(|report| Report { what: format!("the export is not complete: {}", report.what), ..report })
}

/// Why a node's own state may lack writes that clients were told of; none if it follows a leader and has caught up.
pub(crate) fn doubt(status: &NodeStatus, revision: u64) -> Option<String> {
    let committed = status.commit_index.0;
    if committed > revision {
        return Some(format!("the node knows of committed ones up to revision {committed}, and has yet to apply them"));
    }
    if status.leader.is_some() {
        return None;
    }
    let open = status.durable_index.0.saturating_sub(revision);
    let log = if open == 0 {
        String::new()
    } else {
        format!(", nor whether the last {open} entries of its own log took effect")
    };
    Some(format!("the node has no leader, so that it cannot know what the others have committed{log}"))
}

#[cfg(test)]
mod tests {
    use protocol::{Index, NodeId};

    use super::*;

    #[test]
    fn only_a_node_that_follows_and_has_caught_up_is_certain() {
        let status = |leader, commit, durable| NodeStatus {
            leader,
            commit_index: Index(commit),
            durable_index: Index(durable),
            ..NodeStatus::default()
        };
        assert_eq!(doubt(&status(Some(NodeId(1)), 7, 9), 7), None);
        for (status, word) in [
            (status(Some(NodeId(1)), 9, 9), "up to revision 9"),
            (status(None, 7, 7), "what the others have committed"),
            (status(None, 0, 12), "the last 5 entries"),
        ] {
            let why = doubt(&status, 7).expect("doubtful");
            assert!(why.contains(word), "{why}");
        }
    }
}
