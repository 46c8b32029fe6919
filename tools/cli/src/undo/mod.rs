//! `raftkv undo`: reverts revisions, or makes keys what they were (C-154).
//!
//! | step | module |
//! |---|---|
//! | find the revisions that the words mean | `target` |
//! | decide on a write for each key, from the history or a backup | `planner`, with the `rules` that skip keys |
//! | save the plan with its values, which the undo's own writes may push out of the history | `plan` |
//! | or continue the plan of an earlier run, if it still fits | `origin` |
//! | sort the writes as Kubernetes needs them | `order` |
//! | make each write on the condition that its key is still as the planner saw it | `apply` |
//! | check that no controller has deleted the objects again | `recheck` |

mod apply;
mod archived;
mod backup;
mod cluster;
mod console;
mod kubernetes;
mod later;
#[cfg(test)]
mod model_tests;
mod order;
mod origin;
mod plan;
mod planner;
mod recheck;
mod rules;
mod target;
mod view;

use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;

use base::exit_code;
use clap::{ArgGroup, Args};
use client::{Client, Error, Index, Reason};
use notation::Point;
use protocol::history::HistoryStatus;
use protocol::timeline::Span;

use crate::args::Globals;
use crate::backup::{ArchiveArgs, ReaderRequest};
use crate::keys::scan;
use crate::output::report::Report;
use crate::text;
use apply::Applier;
use archived::Archived;
pub use backup::{BackupKeys, OpenBackup};
use cluster::{Cluster, Remote};
use console::{Console, Terminal};
use origin::Origin;
use plan::{PlanPaths, SavedPlan, Spool, Tally};
use planner::Planner;
use target::Target;
use view::View;

#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("what").args(["revisions", "to", "from", "namespace"]).multiple(true).required(true)))]
pub struct UndoArgs {
    /// Revert these revisions; FIRST..LAST is a run of them, and a time stands for those of its second
    #[arg(value_name = "REVISION", conflicts_with_all = ["to", "from"])]
    revisions: Vec<Revisions>,
    /// Only keys with this prefix
    #[arg(long, allow_negative_numbers = true)]
    prefix: Option<String>,
    /// Only this one key
    #[arg(id = "only_key", long = "key", value_name = "KEY", allow_negative_numbers = true, conflicts_with_all = ["prefix", "all", "namespace"])]
    key: Option<String>,
    /// All keys, instead of a prefix
    #[arg(long, conflicts_with_all = ["prefix", "namespace"])]
    all: bool,
    /// Only this Kubernetes namespace and its objects, under --prefix or /registry/; alone, it reverts their deletion
    #[arg(long, value_name = "NAME", value_parser = kubernetes::parse_name)]
    namespace: Option<String>,
    /// Make the keys what they were at this revision or time, such as 14:05 or '10m ago'; this overwrites later work
    #[arg(long, value_name = "WHEN")]
    to: Option<Point>,
    /// Take the keys from this backup, archive or snapshot of etcd; this overwrites later work
    #[arg(long, value_name = "BACKUP")]
    from: Option<PathBuf>,
    /// Take the history from this cluster's archive, which reaches further back
    #[arg(long, value_name = "ARCHIVE", conflicts_with = "from")]
    backup: Option<PathBuf>,
    #[command(flatten)]
    archive: ArchiveArgs,
    /// Also write keys with a lease or a TTL, and Lease objects of Kubernetes; a lock may get two holders
    #[arg(long)]
    leased: bool,
    /// Also write objects of Kubernetes whose encryption key or unknown encoding no current object has
    #[arg(long)]
    any_encryption_key: bool,
    /// List all that would be done, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Where the plan is kept until it is done [default: in ~/.local/state/raftkv]
    #[arg(long, value_name = "FILE")]
    plan: Option<PathBuf>,
    /// Finish the saved plan of this command, even if the command would now mean something else
    #[arg(long = "continue")]
    continues: bool,
    /// Drop the saved plan of this command, and plan anew
    #[arg(long, conflicts_with = "continues")]
    replan: bool,
}

/// A run of revisions as it was typed. Both ends are included.
#[derive(Clone, Debug)]
struct Revisions {
    first: Point,
    last: Point,
}

/// The keys that an undo may change.
#[derive(Debug)]
struct Selection {
    /// The range of the keys. It begins with their prefix, or with the only key.
    from: Vec<u8>,
    to: Vec<u8>,
    namespace: Option<String>,
}

/// One run of the command.
struct Undo<'a> {
    cluster: &'a mut dyn Cluster,
    view: View<'a>,
    arguments: &'a UndoArgs,
    selection: &'a Selection,
    servers: &'a kubernetes::ApiServers,
}

impl FromStr for Revisions {
    type Err = String;

    fn from_str(text: &str) -> Result<Revisions, String> {
        let (first, last) = text.split_once("..").unwrap_or((text, text));
        Ok(Revisions { first: first.parse()?, last: last.parse()? })
    }
}

impl UndoArgs {
    /// Whether this form overwrites later work on purpose.
    fn overwrites(&self) -> bool {
        self.to.is_some() || self.from.is_some()
    }

    /// The times among the words, in seconds since 1970.
    fn times(&self) -> Vec<u64> {
        let points = self.revisions.iter().flat_map(|run| [&run.first, &run.last]).chain(&self.to);
        points.filter_map(|point| if let Point::Time { seconds, .. } = point { Some(*seconds) } else { None }).collect()
    }
}

impl Selection {
    fn of(arguments: &UndoArgs) -> Result<Selection, Report> {
        if let Some(key) = &arguments.key {
            let key = text::parse_key(key)?;
            if key.is_empty() {
                return Err(Report::usage("the key is empty"));
            }
            return Ok(Selection { to: [&key[..], &[0]].concat(), from: key, namespace: None });
        }
        let typed = arguments.prefix.as_deref().map(text::parse_key).transpose()?;
        let prefix = match (typed, &arguments.namespace) {
            (Some(prefix), _) if prefix.is_empty() => {
                let hint = "to undo changes to all keys on purpose, write --all instead";
                return Err(Report::usage("the prefix is empty, which would mean all keys").with_hint(hint));
            }
            (prefix, Some(_)) => kubernetes::root(prefix.as_deref()),
            (Some(prefix), None) => prefix,
            (None, None) if arguments.all || !arguments.revisions.is_empty() => Vec::new(),
            (None, None) => return Err(Report::usage("name the keys with --key, --prefix, --namespace or --all")),
        };
        let (_, to) = scan::range(&prefix, None, None);
        Ok(Selection { from: prefix, to, namespace: arguments.namespace.clone() })
    }

    /// The changes to the range after the revision `after`, up to and including `up_to`.
    fn span(&self, after: Index, up_to: Index) -> Span<'_> {
        Span { from: &self.from, to: &self.to, after, up_to, skip: 0 }
    }

    /// Whether a key in the range is selected.
    fn includes(&self, key: &[u8]) -> bool {
        let in_namespace = |name: &String| key.get(self.from.len()..).is_some_and(|path| kubernetes::is_in(name, path));
        self.namespace.as_ref().is_none_or(in_namespace)
    }

    /// Whether a key is the selected namespace itself.
    fn is_namespace(&self, key: &[u8]) -> bool {
        self.namespace.as_ref().is_some_and(|name| kubernetes::key_of(self, name) == key)
    }

    /// Whether the undo is a success even without this key. That holds only for the Events of a namespace.
    fn can_spare(&self, key: &[u8]) -> bool {
        self.namespace.is_some() && key.get(self.from.len()..).is_some_and(|path| path.starts_with(b"events/"))
    }
}

pub(crate) fn run(
    client: &mut Client,
    globals: &Globals,
    arguments: &UndoArgs,
    program: crate::Program,
) -> Result<ExitCode, Report> {
    let mut remote = Remote { client, globals, archive: None };
    if let Some(path) = &arguments.backup {
        // The first answer reveals the cluster's id.
        remote.history().map_err(|error| Report::of(&error, "history"))?;
        let (settings, access) = crate::connection_of(globals)?;
        let cluster = Some((remote.id(), settings, access));
        let request =
            ReaderRequest { path, archive: &arguments.archive, point: None, reads_history: true, cluster, globals };
        let reader = (program.read_backup)(request)?;
        remote.archive = Some(Archived { reader, opened: std::time::Instant::now(), failure: None });
    }
    let result = undo(&mut remote, &mut Terminal(globals), arguments, program.open_backup);
    let failure = remote.archive.and_then(|archive| archive.failure);
    let cause = |report: Report| failure.filter(|cause| report.what.contains(&cause.what)).unwrap_or(report);
    result.map(ExitCode::from).map_err(cause)
}

/// Returns the exit code.
fn undo(
    cluster: &mut dyn Cluster,
    console: &mut dyn Console,
    arguments: &UndoArgs,
    open_backup: OpenBackup,
) -> Result<u8, Report> {
    let selection = &Selection::of(arguments)?;
    // Every later change counts as one after the plan. A plan from a backup needs no history.
    let history = cluster.history().map_err(|error| Report::of(&error, "history"))?;
    let origin = Origin::of(cluster, arguments, selection)?;
    let paths = PlanPaths::of(arguments.plan.as_deref(), &origin);
    let servers = &kubernetes::ApiServers::of(cluster, selection)?;
    let mut undo = Undo { cluster, view: View::new(console, arguments.dry_run), arguments, selection, servers };
    match SavedPlan::open(&paths)? {
        Some(plan) if !arguments.replan => undo.continue_plan(plan, &origin),
        None if arguments.continues => {
            let hint = "repeat its words exactly, also --plan; or leave --continue out to plan anew";
            Err(Report::new("NOT_FOUND", exit_code::NOT_FOUND, "this command has no saved plan", hint))
        }
        dropped => {
            dropped.as_ref().map(|plan| origin.check_same_command(plan)).transpose()?;
            undo.begin(&paths, origin, &history, dropped, open_backup)
        }
    }
}

impl Undo<'_> {
    /// Makes a plan and applies it. The plan that it replaces stays until the user has agreed.
    fn begin(
        &mut self,
        paths: &PlanPaths,
        origin: Origin,
        history: &HistoryStatus,
        dropped: Option<SavedPlan>,
        open_backup: OpenBackup,
    ) -> Result<u8, Report> {
        let target = Target::of(self.cluster, self.arguments, self.selection, history)?;
        let spool = if self.arguments.dry_run { Spool::without_file() } else { Spool::beside(paths)? };
        let spool = Planner::new(self, spool)?.run(&target, open_backup, &paths.scratch())?;
        // An archive only serves the plan. If the cluster has no history, none can be expected for the later changes.
        self.cluster.end_planning();
        let lacks_history = self.arguments.backup.is_some() && !self.cluster.history().map_err(failed)?.is_on;
        let revision = if lacks_history { 0 } else { history.revision.0 };
        let tally = Tally { revision, time: self.cluster.now_ms() / 1_000, ..spool.tally() };
        self.view.planned(&tally)?;
        if self.arguments.dry_run {
            return self.view.dry_run(&tally);
        }
        if tally.writes() > 0 {
            self.confirm()?;
        }
        dropped.map(SavedPlan::remove).transpose()?;
        if tally.writes() == 0 {
            return self.view.done(&tally, &apply::Applied::default());
        }
        let plan = spool.save(paths, &origin.resolved_to(&target), tally)?;
        Applier::new(self, plan).run()
    }

    fn continue_plan(&mut self, plan: SavedPlan, origin: &Origin) -> Result<u8, Report> {
        origin.check_same_command(&plan)?;
        let history = &self.cluster.history_since(Index(plan.tally.revision)).map_err(failed)?;
        if !self.arguments.continues {
            origin.check_fits(&plan, history, || Target::of(self.cluster, self.arguments, self.selection, history))?;
        }
        let tally = plan.tally.clone();
        let mut applier = Applier::new(self, plan);
        applier.preview()?;
        if applier.undo.arguments.dry_run {
            return self.view.dry_run(&tally);
        }
        applier.undo.confirm()?;
        applier.run()
    }

    fn confirm(&mut self) -> Result<(), Report> {
        if self.arguments.yes || self.view.is_confirmed() {
            return Ok(());
        }
        let hint = "answer `y`, or add --yes to undo without being asked";
        Err(Report::new("NOT_CONFIRMED", exit_code::OTHER, "the undo was not confirmed", hint))
    }
}

/// Reports a request that has failed.
fn failed(error: Error) -> Report {
    let report = Report::of(&error, "undo");
    match error.reason {
        Reason::Compacted | Reason::HistoryOff => {
            report.with_hint("an undo needs the revision before the first one that it reverts; try --backup or --from")
        }
        _ => report,
    }
}
