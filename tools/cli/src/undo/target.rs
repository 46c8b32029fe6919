//! The state that the words of a command mean, with their times and namespaces resolved to revisions.

use std::path::PathBuf;

use base::exit_code;
use client::Index;
use notation::{Dated, Point};
use protocol::history::HistoryStatus;

use super::cluster::Cluster;
use super::kubernetes::{self, Deletion};
use super::{Revisions, Selection, UndoArgs, failed};
use crate::history::point::{self, Skew};
use crate::output::report::Report;

/// The revisions after the first, up to and including the second.
pub(super) type Run = (Index, Index);

pub(super) struct Target {
    pub(super) form: Form,
    /// The times that were typed, with their revisions.
    pub(super) dated: Vec<Dated>,
}

pub(super) enum Form {
    /// Reverts these runs, which ascend and do not touch.
    Revisions(Vec<Run>),
    Deletion(Deletion),
    /// Reverts this run, which ends at the present.
    Past(Run),
    Backup(PathBuf),
}

struct Resolver<'a> {
    cluster: &'a mut dyn Cluster,
    skew: Option<Skew>,
    dated: Vec<Dated>,
}

impl Target {
    pub(super) fn of(
        cluster: &mut dyn Cluster,
        arguments: &UndoArgs,
        selection: &Selection,
        history: &HistoryStatus,
    ) -> Result<Target, Report> {
        // The times of a backup are not from the present leader's clock.
        let depends_on_clocks = arguments.from.is_none() && !arguments.times().is_empty();
        let skew = depends_on_clocks.then(|| cluster.skew()).flatten();
        let mut resolver = Resolver { cluster, skew, dated: Vec::new() };
        let form = match (&arguments.from, &arguments.to, &selection.namespace) {
            (Some(file), ..) => Form::Backup(file.clone()),
            (None, Some(to), namespace) => {
                let revision = resolver.last_of(to)?;
                if let Some(name) = namespace {
                    kubernetes::check_existed(resolver.cluster, selection, name, revision)?;
                }
                Form::Past((revision, history.revision.max(revision)))
            }
            (None, None, Some(name)) if arguments.revisions.is_empty() => {
                Form::Deletion(kubernetes::last_deletion(resolver.cluster, selection, name, history.revision)?)
            }
            (None, None, _) => {
                let runs = arguments.revisions.iter().map(|typed| resolver.run(typed));
                Form::Revisions(merged(runs.collect::<Result<_, _>>()?))
            }
        };
        Ok(Target { form, dated: resolver.dated })
    }

    /// The revisions that identify the target. They exclude an end that moves with the present.
    pub(super) fn revisions(&self) -> Vec<u64> {
        match &self.form {
            Form::Revisions(runs) => runs.iter().flat_map(|(after, up_to)| [after.next().0, up_to.0]).collect(),
            Form::Deletion(deletion) => vec![deletion.first.0],
            Form::Past((revision, _)) => vec![revision.0],
            Form::Backup(_) => Vec::new(),
        }
    }
}

impl Resolver<'_> {
    fn run(&mut self, Revisions { first, last }: &Revisions) -> Result<Run, Report> {
        if [first, last].iter().any(|end| matches!(end, Point::Time { has_fraction: true, .. })) {
            let hint = "leave the fraction out, or name the revisions, which `raftkv history log` lists";
            return Err(
                Report::usage("times are recorded in whole seconds, so a run cannot have a fraction").with_hint(hint)
            );
        }
        if first.begins_ambiguous_run(last) {
            let what = format!("in {first}..{last}, only one end has a date, a zone, or AM or PM");
            return Err(Report::usage(what).with_hint("write it at both ends, because each is read by itself"));
        }
        let up_to = self.last_of(last)?;
        let after = match first {
            Point::Revision(revision) => Index(revision.0.saturating_sub(1)),
            Point::Time { seconds, .. } => {
                // An error should name the time that was typed, if that one has an error too.
                self.look_up(*seconds)?;
                self.look_up(seconds.saturating_sub(1))?.revision
            }
        };
        if after < up_to {
            return Ok((after, up_to));
        }
        let hint = "`raftkv history log` lists the revisions with their times; --to returns to the state at a time";
        Err(match (first, last) {
            (Point::Time { seconds: start, .. }, Point::Time { seconds: end, .. }) if start <= end => {
                Report::new("NOT_FOUND", exit_code::NOT_FOUND, "no revision was made at that time", hint)
            }
            _ if first == last => Report::usage("revisions begin at 1"),
            _ => Report::usage(format!("in {first}..{last}, the later revision comes first"))
                .with_hint(&format!("write {last}..{first}")),
        })
    }

    fn last_of(&mut self, point: &Point) -> Result<Index, Report> {
        match point {
            Point::Revision(revision) => Ok(*revision),
            Point::Time { seconds, .. } => {
                let dated = self.look_up(*seconds)?;
                self.dated.push(dated);
                Ok(dated.revision)
            }
        }
    }

    fn look_up(&mut self, seconds: u64) -> Result<Dated, Report> {
        point::dated_by_both_clocks(seconds, self.skew, |seconds| self.cluster.revision_at(seconds).map_err(failed))
    }
}

/// Sorts runs, and joins those that overlap or touch.
fn merged(mut runs: Vec<Run>) -> Vec<Run> {
    runs.sort_unstable();
    runs.dedup_by(|(after, up_to), (_, end)| {
        let touches = after <= end;
        *end = if touches { *up_to.max(end) } else { *end };
        touches
    });
    runs
}
