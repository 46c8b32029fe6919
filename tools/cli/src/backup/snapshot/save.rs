//! `raftkv snapshot save`: backs up the running cluster through one node's client port.
//!
//! A linearizable read on that node returns a revision that covers every write acknowledged so far. Any of the node's snapshots at
//! that revision or later contains those writes. The snapshot is downloaded over a separate connection.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use base::exit_code;
use client::admin::{FetchError, SnapshotFetch, SnapshotFile};
use client::internal::ScanOptions;
use client::{Access, Cause, Client};
use protocol::reply::{Effect, NodeStatus, Reason, Role};
use protocol::snapshot::GoneReason;
use protocol::{ClusterId, Index};
use serde_json::json;
use terminal::ProgressLine;

use super::retention;
use super::target::Target;
use crate::args::{Globals, Output};
use crate::output::report::Report;
use crate::transfer::export;
use crate::{output, text};

#[derive(clap::Args, Clone, Debug)]
pub struct SaveArgs {
    /// File to write; an existing file is replaced only when the new one is complete; - = standard output
    #[arg(required_unless_present = "to")]
    pub file: Option<PathBuf>,
    /// Write a file with the date and time in its name to this directory, which is created if missing
    #[arg(long, value_name = "DIR", conflicts_with = "file", value_parser = crate::args::directory())]
    pub to: Option<PathBuf>,
    /// With --to: after a successful save, remove all but the newest N backups [default: keep all]
    #[arg(long, value_name = "N", requires = "to", conflicts_with_all = ["file", "local"], value_parser = clap::value_parser!(u32).range(1..))]
    pub keep: Option<u32>,
    /// Id of the node to save from [default: a follower, and another node if that one fails; without --to, the endpoint if only one is given]
    #[arg(long, value_name = "N")]
    pub node: Option<u32>,
    /// Save the node's local state without consulting the others, for a cluster that has lost its majority
    #[arg(long)]
    pub local: bool,
}

/// Validates a snapshot file incrementally: accepts the next bytes, and describes the file once it is complete.
pub type SnapshotCheck = Box<dyn FnMut(&[u8]) -> Result<Option<WholeSnapshot>, String>>;

/// A file that has passed a [`SnapshotCheck`].
pub struct WholeSnapshot {
    /// The hash of the bytes that have arrived.
    pub hash: u64,
    /// A description of the file's format if it is too new for its records to be checked.
    pub newer_format: Option<String>,
}

/// The time without a reply after which a connection is considered broken.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an interrupted download is retried without making progress.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for resuming when another node can be tried instead.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(250);
/// The maximum number of download attempts when the node keeps replacing the snapshot file.
const ATTEMPTS_MAX: u32 = 3;

/// One attempt to save a backup from one node.
struct Download<'a> {
    client: &'a mut Client,
    address: &'a str,
    target: &'a mut Target,
    check: fn() -> SnapshotCheck,
    progress: ProgressLine,
    resume_timeout: Duration,
}

/// A backup that has arrived.
struct Saved {
    file: SnapshotFile,
    newer_format: Option<String>,
}

enum Failure {
    /// The source failed, so another node can be tried.
    OfNode(Report),
    OfTarget(Report),
}

impl From<Report> for Failure {
    fn from(report: Report) -> Failure {
        Failure::OfNode(report)
    }
}

pub(crate) fn save(
    client: &mut Client,
    globals: &Globals,
    arguments: &SaveArgs,
    check: fn() -> SnapshotCheck,
) -> Result<ExitCode, Report> {
    let sources = sources(client, globals, arguments)?;
    let before = if arguments.local { Some(local(client, globals, &sources[0])?) } else { None };
    let dated =
        arguments.to.as_ref().map(|dir| cluster_of(client, &sources).map(|cluster| (dir, cluster))).transpose()?;
    let (path, target) = match (dated, &arguments.file) {
        (Some((dir, cluster)), _) => retention::open_dated(dir, cluster)?,
        (None, Some(file)) => (file.clone(), Target::open(file)?),
        (None, None) => unreachable!("one of the two is required"),
    };
    let (address, saved) =
        download(client, globals, &sources, target, before.as_ref().map(|status| status.applied_index), check)?;
    if let Some(format) = &saved.newer_format {
        let note = format!(
            "the backup has arrived intact, but its contents were not checked: {format}; upgrade raftkv on this \
             machine to verify or restore it"
        );
        output::note(globals, &note);
    }
    if let Some(why) = before.and_then(|status| export::why_incomplete(&status, saved.file.index.0)) {
        return Err(uncertain(&path, address, &saved.file, &why));
    }
    let pruned = arguments
        .keep
        .zip(dated)
        .map(|(keep, (_, cluster))| retention::prune(&path, cluster, keep as usize))
        .transpose()
        .map_err(|error| {
            let what = format!("the backup {} was saved, but older ones could not be removed: {error}", path.display());
            saved_with_problem("NOT_PRUNED", what, "check the permissions of the directory and its files")
        })?
        .unwrap_or_default();
    if let Some(earliest) = pruned.future.first() {
        let note = format!(
            "--keep neither counts nor removes {} dated in the future, from {} on; check the clocks of the machines \
             that save here, and remove the files that you do not need",
            text::counted(pruned.future.len() as u64, "backup"),
            earliest.display()
        );
        output::note(globals, &note);
    }
    print_result(globals, &path, address, &saved, &pruned.removed)
}

/// Saves every write that was acknowledged before this call, and prints nothing. Returns the backup's last index.
pub fn save_quietly(
    client: &mut Client,
    globals: &Globals,
    path: &Path,
    check: fn() -> SnapshotCheck,
) -> Result<Index, Report> {
    let sources = sources(client, globals, &SaveArgs { file: None, to: None, keep: None, node: None, local: false })?;
    download(client, globals, &sources, Target::open(path)?, None, check).map(|(_, saved)| saved.file.index)
}

/// Saves from the first of `sources` that works, and returns it. For `revision`, see [`Download::run`].
fn download<'s>(
    client: &mut Client,
    globals: &Globals,
    sources: &'s [String],
    mut target: Target,
    revision: Option<Index>,
    check: fn() -> SnapshotCheck,
) -> Result<(&'s String, Saved), Report> {
    target.give_up_on_signals();
    let mut sources = sources.iter().peekable();
    let saved = loop {
        let address = sources.next().expect("there is a source, and the last one ends the loop");
        let resume_timeout = if sources.peek().is_some() && matches!(target, Target::File { .. }) {
            FAILOVER_TIMEOUT
        } else {
            RESUME_TIMEOUT
        };
        let mut download =
            Download { client, address, target: &mut target, check, progress: ProgressLine::default(), resume_timeout };
        let copied = download.run(revision);
        download.progress.clear();
        match (copied, sources.peek()) {
            (Ok(saved), _) => break target.finish().map(|()| (address, saved)),
            (Err(Failure::OfNode(report)), Some(next))
                if report.exit != exit_code::DENIED && matches!(target.restart(), Ok(true)) =>
            {
                output::note(globals, &format!("{}; trying the node at {next}", report.what));
            }
            (Err(Failure::OfNode(report) | Failure::OfTarget(report)), _) => break Err(report),
        }
    };
    saved.inspect_err(|_| target.give_up())
}

/// Returns the nodes to save from, in the order in which to try them. Followers come first, because they have the least load.
fn sources(client: &mut Client, globals: &Globals, arguments: &SaveArgs) -> Result<Vec<String>, Report> {
    match (arguments.node, globals.given_endpoints().as_slice()) {
        (Some(node), _) => return Ok(vec![super::address_of(client, node)?]),
        (None, [only]) if arguments.to.is_none() || arguments.local => return Ok(vec![only.clone()]),
        (None, _) => {}
    }
    let reports = client.status_all();
    let mut nodes: Vec<(&NodeStatus, &String)> =
        reports.iter().filter_map(|report| Some((report.status.as_ref().ok()?, &report.address))).collect();
    let rank = |status: &NodeStatus, address: &str| match status.role {
        // The other nodes may deny what the admin socket allows.
        _ if arguments.local || address.starts_with("unix:") => 0,
        Role::Follower => 1,
        Role::Leader => 2,
        _ => 3,
    };
    nodes.sort_by_key(|(status, address)| (rank(status, address), Reverse(status.applied_index)));
    // The endpoints may reach several clusters, whose backups must not be mistaken for each other.
    let cluster = nodes.first().map(|(status, _)| status.cluster);
    nodes.retain(|(status, _)| Some(status.cluster) == cluster);
    nodes.truncate(if arguments.local { 1 } else { usize::MAX });
    // If no node answers, the error of the first endpoint explains why nothing can be saved.
    let first = reports.first().filter(|_| nodes.is_empty()).map(|report| &report.address);
    let addresses: Vec<String> = nodes.into_iter().map(|(_, address)| address).chain(first).cloned().collect();
    Some(addresses)
        .filter(|addresses| !addresses.is_empty())
        .ok_or_else(|| Report::usage("no node is known; give their addresses with --endpoints"))
}

/// Returns the cluster of the first source that answers.
fn cluster_of(client: &mut Client, sources: &[String]) -> Result<ClusterId, Report> {
    let first = client.status_of(&sources[0]);
    let status = sources[1..].iter().fold(first, |status, address| status.or_else(|_| client.status_of(address)));
    status.map(|status| status.cluster).map_err(|error| Report::of(&error, "snapshot"))
}

/// Fetches the node's status before the snapshot is taken. The snapshot should contain everything that this status shows as committed.
fn local(client: &mut Client, globals: &Globals, address: &str) -> Result<NodeStatus, Report> {
    let status =
        export::caught_up(client, address, globals.timeout()).map_err(|error| Report::of(&error, "snapshot"))?;
    match export::why_incomplete(&status, 0) {
        // A node that has applied nothing never takes a snapshot, so waiting would not help.
        Some(why) if status.applied_index == Index(0) => {
            Err(failed(address, &format!("the node has not applied any entries: {why}"), exit_code::NOT_APPLIED))
        }
        _ => Ok(status),
    }
}

/// Performs a linearizable read and returns the revision that the backup must include.
fn read_index(client: &mut Client, address: &str) -> Result<Index, Report> {
    let only = Some(address.to_owned());
    let options = ScanOptions { limit: 1, keys_only: true, only, ..ScanOptions::default() };
    let mut scan = client.scan(options).map_err(|error| Report::of(&error, "snapshot"))?;
    match scan.next() {
        Some(Err(error)) => Err(Report::of(&error, "snapshot")),
        _ => Ok(scan.revision().unwrap_or_default()),
    }
}

/// Returns the node's newest snapshot once it includes `revision`, asking the node to take one if needed. If that request times out,
/// the node still finishes the snapshot, and a later attempt finds it.
fn newest_since(
    client: &mut Client,
    address: &str,
    revision: Index,
    progress: &mut ProgressLine,
) -> Result<(SnapshotFetch, SnapshotFile), Report> {
    loop {
        let mut fetch = SnapshotFetch::open_with(address, client.pipeline().access(), READ_TIMEOUT)
            .map_err(|error| not_fetched(address, &error))?;
        match fetch.describe(Index(0)) {
            Ok(file) if file.index >= revision => return Ok((fetch, file)),
            Ok(_) | Err(FetchError::Gone { reason: GoneReason::NotHere, .. }) => {}
            Err(error) => return Err(not_fetched(address, &error)),
        }
        drop(fetch);
        progress.say(&format!("the node at {address} is writing a snapshot ..."));
        progress.restart();
        match client.admin().take_snapshot(Some(address)) {
            Ok(_) => {}
            Err(error) if error.cause == Cause::Deadline || error.reason == Reason::Deadline => {}
            Err(error) => return Err(super::not_taken(&error)),
        }
    }
}

enum Pulled {
    Complete(Saved),
    /// The node no longer has the file.
    Gone,
}

impl Download<'_> {
    /// Downloads a snapshot at `revision` or later, making the node take one if needed. Without a revision, the snapshot has every write
    /// that was acknowledged before this call.
    fn run(&mut self, revision: Option<Index>) -> Result<Saved, Failure> {
        let revision =
            revision.map_or_else(|| read_index(self.client, self.address), Ok).map_err(|report| match report.exit {
                exit_code::DENIED => {
                    Report { what: format!("{}; a backup needs admin on all keys", report.what), ..report }
                }
                _ => report,
            })?;
        for _ in 0..ATTEMPTS_MAX {
            let (fetch, file) = newest_since(self.client, self.address, revision, &mut self.progress)?;
            match self.pull(fetch, &file)? {
                Pulled::Complete(saved) => return Ok(saved),
                Pulled::Gone if self.target.restart().map_err(Failure::OfTarget)? => {}
                Pulled::Gone => {
                    return Err(failed(
                        self.address,
                        "a newer snapshot replaced it during the download",
                        exit_code::OTHER,
                    )
                    .into());
                }
            }
        }
        Err(failed(self.address, "newer snapshots kept replacing it during the download", exit_code::OTHER).into())
    }

    /// Downloads the file, reconnecting and resuming if the connection breaks.
    fn pull(&mut self, fetch: SnapshotFetch, file: &SnapshotFile) -> Result<Pulled, Failure> {
        let (address, mut check) = (self.address, (self.check)());
        let (mut fetch, mut offset, mut moved) = (Some(fetch), 0, Instant::now());
        loop {
            let read = match &mut fetch {
                Some(fetch) => fetch.read(file, offset),
                None => reopen(address, self.client.pipeline().access(), file)
                    .and_then(|opened| fetch.insert(opened).read(file, offset)),
            };
            match read {
                Ok(bytes) if bytes.is_empty() => return Err(damaged(address, "the file is truncated").into()),
                Ok(bytes) => {
                    let whole = check(&bytes).map_err(|why| damaged(address, &why))?;
                    // This precedes the last write, so that a pipe never gets a wrong file in full.
                    if whole.as_ref().is_some_and(|whole| whole.hash != file.hash) {
                        return Err(damaged(address, "its hash is not the one that the node announced").into());
                    }
                    self.target.write(&bytes).map_err(Failure::OfTarget)?;
                    offset += bytes.len() as u64;
                    moved = Instant::now();
                    self.progress.update(|took| bar(offset, file.bytes, took));
                    if let Some(WholeSnapshot { newer_format, .. }) = whole {
                        return Ok(Pulled::Complete(Saved { file: *file, newer_format }));
                    }
                }
                Err(FetchError::Gone { reason: GoneReason::NotHere, .. }) => return Ok(Pulled::Gone),
                // `Busy` is retried too, because the node may still count this client's broken connections as active transfers.
                Err(FetchError::Broken(_) | FetchError::Gone { reason: GoneReason::Busy, .. })
                    if moved.elapsed() < self.resume_timeout =>
                {
                    fetch = None;
                    std::thread::sleep(PAUSE);
                }
                Err(error) => return Err(not_fetched(address, &error).into()),
            }
        }
    }
}

fn reopen(address: &str, access: &Access, file: &SnapshotFile) -> Result<SnapshotFetch, FetchError> {
    let mut fetch = SnapshotFetch::open_with(address, access, READ_TIMEOUT)?;
    if fetch.describe(file.index)? != *file {
        let text = "the file was replaced".to_owned();
        return Err(FetchError::Gone { reason: GoneReason::NotHere, text });
    }
    Ok(fetch)
}

fn print_result(
    globals: &Globals,
    path: &Path,
    address: &str,
    saved: &Saved,
    removed: &[PathBuf],
) -> Result<ExitCode, Report> {
    let SnapshotFile { index, bytes, hash, .. } = saved.file;
    let removed = Vec::from_iter(removed.iter().map(|path| path.to_string_lossy()));
    let pruned: String = removed.iter().map(|path| format!("\nremoved {path}")).collect();
    let said = match globals.output {
        Output::Text => format!(
            "saved everything up to revision {index} from {address}: {bytes} bytes in {}{pruned}",
            path.display()
        ),
        Output::Json => json!({
            "ok": true, "index": index.0, "bytes": bytes, "hash": format!("{hash:016x}"),
            "endpoint": address, "file": path.to_string_lossy(), "removed": removed,
            "contents_checked": saved.newer_format.is_none(),
        })
        .to_string(),
    };
    if path == Path::new("-") {
        eprintln!("{said}");
    } else {
        output::applied(&said)?;
    }
    Ok(ExitCode::from(exit_code::DONE))
}

/// Reports that the saved file is valid but may lack acknowledged writes.
fn uncertain(path: &Path, address: &str, file: &SnapshotFile, why: &str) -> Report {
    let (index, path) = (file.index, path.display());
    let what = format!("saved up to revision {index} from {address} in {path}, and later writes may be missing: {why}");
    let hint = "save without --local once a majority runs, at a node that is not behind; if the other nodes are lost, this file is all that can be saved from this node";
    saved_with_problem("UNCERTAIN", what, hint)
}

/// Reports a problem of a save that has written its file all the same.
fn saved_with_problem(name: &str, what: String, hint: &str) -> Report {
    Report { effect: Effect::Applied, ..Report::new(name, exit_code::PROBLEMS, what, hint) }
}

fn failed(address: &str, why: &str, exit: u8) -> Report {
    let what = format!("the snapshot of the node at {address} was not saved: {why}");
    let hint = "try again, or choose another node with --node N; `raftkv status` lists the nodes";
    Report::new("NOT_SAVED", exit, what, hint)
}

fn damaged(address: &str, why: &str) -> Report {
    Report {
        name: "DAMAGED".to_owned(),
        ..failed(address, &format!("the data that it sent is damaged: {why}"), exit_code::PROBLEMS)
    }
}

fn not_fetched(address: &str, error: &FetchError) -> Report {
    let report = |exit| failed(address, &error.to_string(), exit);
    match error {
        FetchError::Denied(denial, why) => Report::denied(*denial, failed(address, why, exit_code::DENIED).what),
        FetchError::Gone { reason: GoneReason::Busy, .. } => report(exit_code::LIMIT),
        FetchError::Broken(_) | FetchError::Refused(_) | FetchError::Gone { .. } => report(exit_code::NOT_APPLIED),
        _ => report(exit_code::OTHER),
    }
}

fn bar(bytes: u64, of: u64, took: Duration) -> String {
    let mib = |bytes: f64| bytes / f64::from(1 << 20);
    let (part, rate) = (bytes as f64 / of.max(1) as f64, bytes as f64 / took.as_secs_f64().max(1e-9));
    let left = (of - bytes) as f64 / rate.max(1.0);
    format!(
        "{:3.0} %  {:.1} of {:.1} MiB  {:.1} MiB/s  {left:.0} s left",
        part * 100.0,
        mib(bytes as f64),
        mib(of as f64),
        mib(rate)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_shows_part_rate_and_time_left() {
        let shown = bar(50 << 20, 200 << 20, Duration::from_secs(10));
        assert_eq!(shown, " 25 %  50.0 of 200.0 MiB  5.0 MiB/s  30 s left");
    }

    #[test]
    fn a_busy_node_is_reported_as_a_limit() {
        let busy = FetchError::Gone { reason: GoneReason::Busy, text: "as many as may be".to_owned() };
        assert_eq!(not_fetched("h:1", &busy).exit, exit_code::LIMIT);
    }
}
