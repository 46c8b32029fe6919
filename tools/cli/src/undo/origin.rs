//! The circumstances in which a plan was made, which decide whether a later run may continue it (C-158).

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use base::exit_code;
use notation::Point;
use protocol::Entry;
use protocol::history::HistoryStatus;
use serde::{Deserialize, Serialize};

use super::cluster::Cluster;
use super::plan::SavedPlan;
use super::target::Target;
use super::{Selection, UndoArgs, failed};
use crate::output::report::Report;
use crate::text;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Origin {
    cluster: u64,
    words: Words,
    user: String,
    /// The seconds since 1970 that the times among the words have meant.
    times: Vec<u64>,
    /// See [`Target::revisions`]. This is empty until the words are resolved.
    revisions: Vec<u64>,
    /// The backup, if that is a regular file.
    backup: Option<FileStamp>,
}

/// The origin as a plan's file has it.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum SavedOrigin {
    Fields(Origin),
    /// Earlier versions have saved only the cluster and the words, as [`Origin::as_text`].
    Text(String),
}

/// The words of a command as they were typed, so that a repetition finds the plan although `10m ago` has moved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Words {
    revisions: Vec<String>,
    /// The prefix, or the only key.
    keys: String,
    is_one_key: bool,
    namespace: Option<String>,
    to: Option<String>,
    from: Option<String>,
    /// The lines of an archive have different keys at the same revision.
    line: Option<String>,
    leased: bool,
    any_encryption_key: bool,
}

/// The size and the modification time of a file, which show whether it has been replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FileStamp {
    bytes: u64,
    modified: (i64, i64),
}

impl Origin {
    pub(super) fn of(cluster: &mut dyn Cluster, arguments: &UndoArgs, selection: &Selection) -> Result<Origin, Report> {
        let absolute = |file: &Path| std::path::absolute(file).as_deref().unwrap_or(file).display().to_string();
        let words = Words {
            revisions: arguments.revisions.iter().map(|run| format!("{}..{}", run.first, run.last)).collect(),
            keys: text::show(&selection.from),
            is_one_key: arguments.key.is_some(),
            namespace: arguments.namespace.clone(),
            to: arguments.to.as_ref().map(Point::to_string),
            from: arguments.from.as_deref().map(absolute),
            line: arguments.archive.line.clone(),
            leased: arguments.leased,
            any_encryption_key: arguments.any_encryption_key,
        };
        Ok(Origin {
            user: cluster.user().map_err(failed)?,
            cluster: cluster.id().0,
            words,
            times: arguments.times(),
            revisions: Vec::new(),
            backup: arguments.from.as_deref().and_then(FileStamp::of),
        })
    }

    pub(super) fn resolved_to(self, target: &Target) -> Origin {
        Origin { revisions: target.revisions(), ..self }
    }

    /// The default name of the plan's file, and the name that earlier versions have used.
    pub(super) fn file_names(&self) -> [String; 2] {
        let fields = serde_json::to_string(&(self.cluster, &self.words)).expect("words can be encoded");
        [fields, self.as_text()].map(|identity| format!("undo-{:08x}.plan", Entry::checksum(identity.as_bytes())))
    }

    /// Refuses the plan of another command, which this one may neither continue nor drop.
    pub(super) fn check_same_command(&self, plan: &SavedPlan) -> Result<(), Report> {
        let other = match &plan.origin {
            SavedOrigin::Fields(saved) if saved.cluster != self.cluster => "for another cluster",
            SavedOrigin::Fields(saved) if saved.words != self.words => "of another undo",
            SavedOrigin::Text(saved) if *saved != self.as_text() => "of another undo, or for another cluster",
            _ => return Ok(()),
        };
        let hint = "repeat that command to finish it, or name another file with --plan";
        Err(Report::usage(format!("{} is the plan {other}", plan.path().display())).with_hint(hint))
    }

    /// Refuses a plan if the same words now mean something else. `resolve` finds their present meaning.
    pub(super) fn check_fits(
        &self,
        plan: &SavedPlan,
        history: &HistoryStatus,
        resolve: impl FnOnce() -> Result<Target, Report>,
    ) -> Result<(), Report> {
        let has_gap = !history.is_on || history.compacted.0 > plan.tally.revision;
        let difference = match &plan.origin {
            SavedOrigin::Fields(saved) => self.difference(saved, has_gap, resolve)?,
            SavedOrigin::Text(_) => {
                Some("an earlier version made it under weaker rules, whose risks --continue --dry-run shows".into())
            }
        };
        let Some(difference) = difference else { return Ok(()) };
        let made = notation::full_time(plan.tally.time);
        let what = format!("the unfinished undo of {made} does not fit this command: {difference}");
        let hint = format!(
            "add --replan to drop it and plan anew, or --continue to finish it; its plan is {}",
            plan.path().display()
        );
        Err(Report::new("PLAN_OUTDATED", exit_code::CONFLICT, what, &hint))
    }

    /// A plan has its values, so it still fits if its backup or its part of the history is gone. `has_gap` says
    /// that the history also lacks revisions after the plan.
    fn difference(
        &self,
        saved: &Origin,
        has_gap: bool,
        resolve: impl FnOnce() -> Result<Target, Report>,
    ) -> Result<Option<String>, Report> {
        if saved.user != self.user {
            return Ok(Some(format!("it was planned by `{}`, and you are `{}`", saved.user, self.user)));
        }
        if self.backup.is_some() && self.backup != saved.backup {
            return Ok(Some(format!("{} has changed", self.words.from.as_deref().unwrap_or_default())));
        }
        let moved = saved.times.iter().zip(&self.times).find(|(then, now)| then != now);
        // Only a time or a namespace can name other revisions later.
        let is_deletion = self.words.revisions.is_empty() && self.words.to.is_none() && self.words.from.is_none();
        if moved.is_none() && !is_deletion {
            return Ok(None);
        }
        let namespace = self.words.namespace.as_deref().unwrap_or_default();
        let is_same = match resolve().map(|target| target.revisions()) {
            Ok(revisions) => !revisions.is_empty() && revisions == saved.revisions,
            Err(report) if ["NOT_FOUND", "COMPACTED", "HISTORY_OFF"].contains(&&*report.name) => {
                if is_deletion && has_gap {
                    return Ok(Some(format!("the history no longer shows whether `{namespace}` was deleted again")));
                }
                is_deletion
            }
            Err(report) => return Err(report),
        };
        Ok((!is_same).then(|| match moved {
            Some((then, now)) => {
                format!("its time meant {}, and now means {}", notation::full_time(*then), notation::full_time(*now))
            }
            None => format!("`{namespace}` was deleted again"),
        }))
    }

    /// The cluster and the words as earlier versions have saved them. Those had no further options.
    fn as_text(&self) -> String {
        let Words { revisions, keys, is_one_key, namespace, to, from, line, leased, any_encryption_key } = &self.words;
        let newer = if *is_one_key || line.is_some() || *any_encryption_key { " and newer options" } else { "" };
        format!(
            "{:016x} {:?}{newer}",
            self.cluster,
            (revisions, keys, namespace, to, from.as_ref().map(Path::new), leased)
        )
    }
}

impl FileStamp {
    fn of(path: &Path) -> Option<FileStamp> {
        let file = path.metadata().ok().filter(|file| file.is_file())?;
        Some(FileStamp { bytes: file.len(), modified: (file.mtime(), file.mtime_nsec()) })
    }
}
