//! `raftkv undo`: reverts revisions, or makes a prefix what it was (C-154).
//!
//! An undo has two phases. The `planner` reads the history or a backup, and decides on a write for each key. The `plan`
//! is saved with its values before the first write, because the undo's own writes may push those values out of the
//! history. Then `apply` makes each write on the condition that its key is still as the planner saw it.

mod apply;
mod backup;
mod kubernetes;
mod plan;
mod planner;
mod view;

use std::io::{BufRead as _, Read as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;

use clap::{ArgGroup, Args};
use client::Client;
use notation::Point;

use crate::args::{Globals, Output};
use crate::report::Report;
use crate::{exit, output, scan, text};
pub use backup::{BackupError, BackupKeys, OpenBackup};
use plan::{FileStamp, Place, SavedPlan, Spool, Tally};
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
    /// All keys, instead of a prefix
    #[arg(long, conflicts_with_all = ["prefix", "namespace"])]
    all: bool,
    /// Only this Kubernetes namespace and its objects, under --prefix or /registry/; alone, it reverts their deletion
    #[arg(long, value_name = "NAME", value_parser = kubernetes::parse_name)]
    namespace: Option<String>,
    /// Make the keys what they were at this revision or time, such as 14:05 or '10m ago'
    #[arg(long, value_name = "WHEN")]
    to: Option<Point>,
    /// Take the keys from this backup or snapshot of etcd, instead of from the cluster's history
    #[arg(long, value_name = "BACKUP")]
    from: Option<PathBuf>,
    /// Also bring back keys that had a lease, if that lease still lives
    #[arg(long)]
    leased: bool,
    /// List all that would be done, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Where the plan is kept until it is done [default: in ~/.local/state/raftkv]
    #[arg(long, value_name = "FILE")]
    plan: Option<PathBuf>,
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
    prefix: Vec<u8>,
    from: Vec<u8>,
    to: Vec<u8>,
    namespace: Option<String>,
}

impl FromStr for Revisions {
    type Err = String;

    fn from_str(text: &str) -> Result<Revisions, String> {
        let (first, last) = text.split_once("..").unwrap_or((text, text));
        Ok(Revisions { first: first.parse()?, last: last.parse()? })
    }
}

impl Selection {
    fn of(arguments: &UndoArgs) -> Result<Selection, Report> {
        let typed = arguments.prefix.as_deref().map(text::parse_key).transpose()?.map(|key| key.bytes);
        let prefix = match (typed, &arguments.namespace) {
            (Some(prefix), _) if prefix.is_empty() => {
                let hint = "to undo changes to all keys on purpose, write --all instead";
                return Err(Report::usage("the prefix is empty, which would mean all keys").with_hint(hint));
            }
            (prefix, Some(_)) => kubernetes::root(prefix),
            (Some(prefix), None) => prefix,
            (None, None) if arguments.all || !arguments.revisions.is_empty() => Vec::new(),
            (None, None) => return Err(Report::usage("name the keys with --prefix, --namespace or --all")),
        };
        let (from, to) = scan::range(&prefix, None, None);
        Ok(Selection { prefix, from, to, namespace: arguments.namespace.clone() })
    }

    /// Whether a key with the prefix is selected.
    fn includes(&self, key: &[u8]) -> bool {
        let in_namespace =
            |name: &String| key.get(self.prefix.len()..).is_some_and(|path| kubernetes::is_in(name, path));
        self.namespace.as_ref().is_none_or(in_namespace)
    }
}

impl UndoArgs {
    /// Describes the command by its words, so that a repetition finds the saved plan although `10m ago` has moved.
    fn identity(&self, selection: &Selection) -> String {
        let revisions: Vec<String> = self.revisions.iter().map(|run| format!("{}..{}", run.first, run.last)).collect();
        let to = self.to.as_ref().map(Point::to_string);
        let from = self.from.as_ref().map(|file| std::path::absolute(file).unwrap_or_else(|_| file.clone()));
        let parts = (revisions, text::show(&selection.prefix), &self.namespace, to, from, self.leased);
        format!("{parts:?}")
    }
}

pub(crate) fn run(
    client: &mut Client,
    globals: &Globals,
    arguments: &UndoArgs,
    open_backup: OpenBackup,
) -> Result<ExitCode, Report> {
    let selection = Selection::of(arguments)?;
    // Any request reveals the cluster's id. A plan from a backup needs no history.
    let history = client.history().map_err(|error| Report::of(&error, "history"))?;
    let identity = format!("{:016x} {}", client.pipeline().cluster().0, arguments.identity(&selection));
    let place = Place::of(arguments.plan.as_deref(), identity);
    let mut view = View::new(globals, arguments.dry_run);
    let plan = match SavedPlan::open(&place)? {
        Some(mut plan) => {
            check_same_source(client, arguments, &selection, &plan)?;
            let is_covered = history.is_on && history.compacted.0 <= plan.tally.revision + 1;
            view.resumed(&mut plan, is_covered)?;
            if arguments.dry_run {
                return view.dry_run(&plan.tally);
            }
            confirm(globals, arguments)?;
            plan
        }
        None => {
            let backup = arguments.from.as_deref().and_then(FileStamp::of);
            let mut spool = if arguments.dry_run { Spool::without_file() } else { Spool::beside(&place)? };
            let mut planner = planner::Planner::new(globals, arguments, &selection, &mut spool, &mut view);
            planner.run(client, &history, open_backup, &place)?;
            let tally = Tally { backup, ..spool.tally(history.revision, selection.namespace.is_some()) };
            view.planned(&tally)?;
            if arguments.dry_run {
                return view.dry_run(&tally);
            } else if tally.writes() == 0 {
                return view.done(&tally, &apply::Applied::default());
            }
            confirm(globals, arguments)?;
            spool.save(&place, tally)?
        }
    };
    let tally = plan.tally.clone();
    let applied = apply::run(client, globals, plan, &mut view)?;
    place.remove()?;
    view.done(&tally, &applied)
}

/// Refuses to continue a plan if the same words now name another backup or another deletion. A plan has its values, so
/// it does not matter if either is gone.
fn check_same_source(
    client: &mut Client,
    arguments: &UndoArgs,
    selection: &Selection,
    plan: &SavedPlan,
) -> Result<(), Report> {
    let change = match (&arguments.from, &selection.namespace) {
        (Some(file), _) => FileStamp::of(file)
            .filter(|stamp| Some(*stamp) != plan.tally.backup)
            .map(|_| format!("{} has changed", file.display())),
        (None, Some(name)) if arguments.to.is_none() && arguments.revisions.is_empty() => {
            let deletion = kubernetes::last_deletion(client, selection, name).ok();
            deletion
                .filter(|deletion| deletion.first.0 > plan.tally.revision)
                .map(|_| format!("`{name}` was deleted again"))
        }
        _ => None,
    };
    let Some(change) = change else { return Ok(()) };
    let what = format!("{change} since the unfinished undo of {}", notation::full_time(plan.tally.time));
    let hint = format!("remove {} and repeat the command to plan anew", plan.path().display());
    Err(Report::new("PLAN_OUTDATED", exit::CONFLICT, what, &hint))
}

fn confirm(globals: &Globals, arguments: &UndoArgs) -> Result<(), Report> {
    if arguments.yes {
        return Ok(());
    }
    let mut answer = String::new();
    // A script that reads JSON cannot answer.
    if globals.output == Output::Text {
        eprint!("Go ahead? [y/N] ");
        let _ = std::io::stdin().lock().take(64).read_line(&mut answer);
        if !answer.ends_with('\n') || !output::is_screen(&std::io::stdin()) {
            eprintln!();
        }
    }
    if ["y", "yes"].contains(&&*answer.trim().to_lowercase()) {
        return Ok(());
    }
    let hint = "answer `y`, or add --yes to undo without being asked";
    Err(Report::new("NOT_CONFIRMED", exit::OTHER, "the undo was not confirmed", hint))
}
